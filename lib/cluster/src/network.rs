//! The network interface: connecting and listening.
//!
//! All higher layers use this trait, so the whole protocol also runs in simulation. [`tcp`] is the real network,
//! [`tls`] adds encryption to another network, and [`isolated`] reaches no other process. The simulated network is in `tests/support`.

pub mod isolated;
pub mod tcp;
pub mod tls;

use std::fmt;
use std::io;
use std::net::SocketAddr;

use cairn_core::WallTime;
use futures::future::BoxFuture;
use minicbor::{Decode, Encode};
use tokio::io::{AsyncRead, AsyncWrite};

/// A reliable, ordered, bidirectional byte stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {
    /// Limits how much can be written that the peer has not received yet. Returns false if this stream cannot work with such a limit.
    fn limit_send_buffer(&self, bytes: usize) -> io::Result<bool>;
}

/// A stream of any network. The cost of a virtual call per read or write is negligible compared with the system call.
pub type BoxStream = Box<dyn ByteStream>;

/// Whether inter-node traffic is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Encode, Decode)]
#[cbor(index_only)]
pub enum TransportSecurity {
    #[default]
    #[n(0)]
    Plaintext,
    /// TLS is used with peers that support it.
    #[n(1)]
    Mixed,
    /// TLS is required.
    #[n(2)]
    Encrypted,
}

pub trait Network: Send + Sync + fmt::Debug + 'static {
    fn transport_security(&self) -> TransportSecurity {
        TransportSecurity::Plaintext
    }

    /// When the local TLS certificate expires, if there is one and its expiry is known.
    fn valid_until(&self) -> Option<WallTime> {
        None
    }

    /// Opens a stream. The caller is responsible for the timeout.
    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>>;

    /// Binds an address. Port 0 selects a free port.
    fn listen(&self, at: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Acceptor>>>;
}

/// A listening socket, closed on drop.
pub trait Acceptor: Send + fmt::Debug {
    /// The bound address, with the actual port.
    fn address(&self) -> SocketAddr;

    /// Returns the next stream and its source address. Errors are transient or affect one stream, so the caller should
    /// retry.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>>;
}
