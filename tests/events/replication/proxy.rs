//! A TCP proxy that gives a restarted server a stable address, and can delay one request.

use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// The body of the request that is delayed.
pub const DELAYED_BODY: &str = "stale contents";

#[derive(Default)]
struct State {
    upstream: String,
    delayed: Option<Vec<u8>>,
}

pub struct Proxy {
    pub endpoint: String,
    state: Arc<Mutex<State>>,
}

impl Proxy {
    pub async fn start(upstream: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Self { endpoint: format!("http://{}", listener.local_addr().unwrap()), state: Arc::default() };
        proxy.redirect(upstream);
        let state = proxy.state.clone();
        tokio::spawn(async move {
            loop {
                tokio::spawn(forward(listener.accept().await.unwrap().0, state.clone()));
            }
        });
        proxy
    }

    /// Forwards new connections to `upstream`. Each open connection is closed at its next request.
    pub fn redirect(&self, upstream: &str) {
        self.state.lock().unwrap().upstream = upstream.trim_start_matches("http://").trim_end_matches('/').to_owned();
    }

    /// Delivers the delayed request, and returns the status of its response.
    pub async fn release(&self) -> u16 {
        let (upstream, request) = {
            let mut state = self.state.lock().unwrap();
            (state.upstream.clone(), state.delayed.take().expect("a request was delayed"))
        };
        let (mut server, mut status) = (BufReader::new(TcpStream::connect(upstream).await.unwrap()), String::new());
        server.write_all(&request).await.unwrap();
        server.read_line(&mut status).await.unwrap();
        status.split(' ').nth(1).unwrap().parse().unwrap()
    }
}

/// Holds back the first request with [`DELAYED_BODY`], and closes that request's connection.
async fn forward(mut client: TcpStream, state: Arc<Mutex<State>>) -> std::io::Result<()> {
    let upstream = state.lock().unwrap().upstream.clone();
    let mut server = TcpStream::connect(&upstream).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let ((from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
    let requests = async {
        let mut from_client = BufReader::new(from_client);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if from_client.read_line(&mut head).await? == 0 {
                    return Ok(());
                }
            }
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap_or(0)];
            from_client.read_exact(&mut body).await?;
            let request = [head.as_bytes(), &body].concat();
            if state.lock().unwrap().upstream != upstream {
                return Ok(());
            }
            if body == DELAYED_BODY.as_bytes() && state.lock().unwrap().delayed.is_none() {
                state.lock().unwrap().delayed = Some(request);
                return Ok(());
            }
            to_server.write_all(&request).await?;
        }
    };
    tokio::select! {
        result = requests => result,
        result = tokio::io::copy(&mut from_server, &mut to_client) => result.map(drop),
    }
}
