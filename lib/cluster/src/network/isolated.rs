//! A network in memory, on which a process can reach only itself. A recovery drill uses it, so that it cannot contact the cluster
//! from which it was copied.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use cairn_core::lock::Mutex;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::mpsc;

use super::{Acceptor, BoxStream, ByteStream, Network};

/// Further connections are refused until the listener has accepted some.
const BACKLOG_MAX: usize = 128;

/// The bytes that a connection buffers in each direction.
const BUFFER_BYTES: usize = 256 * 1024;

#[derive(Debug)]
pub struct IsolatedNetwork {
    own_address: IpAddr,
    listeners: Mutex<BTreeMap<SocketAddr, mpsc::Sender<BoxStream>>>,
}

impl IsolatedNetwork {
    pub fn shared(own_address: IpAddr) -> Arc<dyn Network> {
        Arc::new(Self { own_address, listeners: Mutex::default() })
    }

    fn open(&self, to: SocketAddr) -> io::Result<BoxStream> {
        let listeners = self.listeners.lock();
        let listener = listeners.get(&to).ok_or(io::ErrorKind::ConnectionRefused)?;
        let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
        listener.try_send(Box::new(theirs)).map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(Box::new(ours))
    }

    fn bind(&self, port: u16) -> io::Result<Box<dyn Acceptor>> {
        let mut listeners = self.listeners.lock();
        listeners.retain(|_, listener| !listener.is_closed());
        let ports = if port == 0 { 1..=u16::MAX } else { port..=port };
        let mut addresses = ports.map(|port| SocketAddr::new(self.own_address, port));
        let address = addresses.find(|address| !listeners.contains_key(address)).ok_or(io::ErrorKind::AddrInUse)?;
        let (sender, arrivals) = mpsc::channel(BACKLOG_MAX);
        listeners.insert(address, sender);
        Ok(Box::new(Listening { address, arrivals }))
    }
}

impl ByteStream for tokio::io::DuplexStream {
    /// The buffer is in memory, and its size is fixed.
    fn limit_send_buffer(&self, _: usize) -> io::Result<bool> {
        Ok(false)
    }
}

impl Network for IsolatedNetwork {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        async move { self.open(to) }.boxed()
    }

    fn listen(&self, at: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Acceptor>>> {
        async move { self.bind(at.port()) }.boxed()
    }
}

#[derive(Debug)]
struct Listening {
    address: SocketAddr,
    arrivals: mpsc::Receiver<BoxStream>,
}

impl Acceptor for Listening {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
        async move {
            match self.arrivals.recv().await {
                Some(stream) => Ok((stream, self.address)),
                // The network was dropped, so no connection can arrive any more.
                None => std::future::pending().await,
            }
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn only_its_own_listeners_are_reachable() {
        let real = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = real.local_addr().unwrap();
        let network = IsolatedNetwork::shared(address.ip());
        assert!(network.connect(address).await.is_err());

        let mut listener = network.listen(address).await.unwrap();
        assert!(network.listen(address).await.is_err());
        let mut stream = network.connect(address).await.unwrap();
        stream.write_u8(7).await.unwrap();
        assert_eq!(listener.accept().await.unwrap().0.read_u8().await.unwrap(), 7);

        drop(listener);
        assert!(network.connect(address).await.is_err());
        assert!(network.listen(address).await.is_ok());
    }
}
