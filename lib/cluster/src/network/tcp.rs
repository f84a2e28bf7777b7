//! The [`Network`] implementation for TCP.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::net::{TcpListener, TcpStream};

use super::{Acceptor, BoxStream, ByteStream, Network};

#[derive(Debug, Clone, Copy, Default)]
pub struct TcpNetwork;

impl TcpNetwork {
    pub fn shared() -> Arc<dyn Network> {
        Arc::new(Self)
    }
}

/// Disables Nagle's algorithm, which would delay the end of each message while the peer is waiting for it.
fn configure(stream: TcpStream) -> io::Result<BoxStream> {
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

impl ByteStream for TcpStream {
    fn limit_send_buffer(&self, bytes: usize) -> io::Result<bool> {
        cairn_platform::network::limit_send_buffer(self, bytes)
    }
}

impl Network for TcpNetwork {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        async move { configure(TcpStream::connect(to).await?) }.boxed()
    }

    fn listen(&self, at: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Acceptor>>> {
        async move {
            let listener = TcpListener::bind(at).await?;
            let address = listener.local_addr()?;
            Ok(Box::new(TcpAcceptor { listener, address }) as Box<dyn Acceptor>)
        }
        .boxed()
    }
}

#[derive(Debug)]
struct TcpAcceptor {
    listener: TcpListener,
    address: SocketAddr,
}

impl Acceptor for TcpAcceptor {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
        async move {
            let (stream, from) = self.listener.accept().await?;
            Ok((configure(stream)?, from))
        }
        .boxed()
    }
}
