//! A man-in-the-middle proxy for tests.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use cairn_cluster::handshake::HANDSHAKE_BYTES;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::loopback;

/// The hello, and the confirmation that follows the server's welcome.
const CLIENT_HANDSHAKE_BYTES: usize = HANDSHAKE_BYTES + 32;

/// Forwards bytes, records both directions and optionally modifies them.
pub struct Proxy {
    pub address: SocketAddr,
    recorded: Arc<Mutex<[Vec<u8>; 2]>>,
}

pub type Tamper = Arc<dyn Fn(usize, usize, &mut Vec<u8>) -> bool + Send + Sync>;

impl Proxy {
    /// `change` receives the direction (0 is from the client), the offset in that direction and the bytes. It returns
    /// whether to keep the connection open.
    pub async fn start(server: SocketAddr, change: Tamper) -> Self {
        let listener = TcpListener::bind(loopback()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let recorded = Arc::new(Mutex::new([Vec::new(), Vec::new()]));
        let record = recorded.clone();
        tokio::spawn(async move {
            while let Ok((caller, _)) = listener.accept().await {
                let (from_caller, to_caller) = caller.into_split();
                let (from_server, to_server) = TcpStream::connect(server).await.unwrap().into_split();
                tokio::spawn(forward(0, from_caller, to_server, record.clone(), change.clone()));
                tokio::spawn(forward(1, from_server, to_caller, record.clone(), change.clone()));
            }
        });
        Self { address, recorded }
    }

    pub fn recorded(&self, direction: usize) -> Vec<u8> {
        self.recorded.lock().unwrap()[direction].clone()
    }
}

async fn forward(
    direction: usize,
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    record: Arc<Mutex<[Vec<u8>; 2]>>,
    change: Tamper,
) {
    let mut passed = 0;
    let mut buffer = vec![0; 64 * 1024];
    loop {
        // TCP may join the end of the client's handshake with its first request. Pass them to `change` separately.
        let is_handshake = direction == 0 && passed < CLIENT_HANDSHAKE_BYTES;
        let limit = if is_handshake { CLIENT_HANDSHAKE_BYTES - passed } else { buffer.len() };
        let Ok(length @ 1..) = from.read(&mut buffer[..limit]).await else { break };
        let mut bytes = buffer[..length].to_vec();
        record.lock().unwrap()[direction].extend_from_slice(&bytes);
        let on = change(direction, passed, &mut bytes);
        passed += length;
        if to.write_all(&bytes).await.is_err() || !on {
            break;
        }
    }
}

pub fn unchanged() -> Tamper {
    Arc::new(|_, _, _| true)
}
