//! A proxy that lets a test act just before each atomic commit reaches the server.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};

/// A commit that the proxy holds. Send `()` to forward it, or drop the sender to close the connection without a response.
pub type HeldCommit = oneshot::Sender<()>;

/// Returns the proxy's endpoint. Commits pass freely once the receiver is dropped.
pub async fn start(endpoint: &str) -> (String, mpsc::Receiver<HeldCommit>) {
    let upstream = endpoint.strip_prefix("http://").unwrap().to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (sender, commits) = mpsc::channel(1);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, TcpStream::connect(&upstream).await.unwrap(), sender.clone()));
        }
    });
    (endpoint, commits)
}

async fn relay(mut client: TcpStream, mut server: TcpStream, commits: mpsc::Sender<HeldCommit>) {
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let requests = async {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
            let (held, released) = oneshot::channel();
            let is_commit = buffer[..length].starts_with(b"POST /lake");
            if is_commit && commits.send(held).await.is_ok() && released.await.is_err() {
                return;
            }
            to_server.write_all(&buffer[..length]).await.unwrap();
        }
    };
    tokio::select! {
        () = requests => {}
        _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
    }
}
