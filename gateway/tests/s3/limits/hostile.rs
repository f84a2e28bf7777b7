//! Clients that misbehave, each from a loopback address of its own choice.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::within;
use crate::support::Server;
use crate::support::client::RequestBuilder;

/// Connects from the loopback address with this number, which is never 127.0.0.1. The receive buffer is small.
pub async fn connect(server: &Server, source: usize) -> TcpStream {
    let address = Ipv4Addr::new(127, 0, u8::try_from(source / 250).unwrap(), (source % 250) as u8 + 2);
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    // Use small TCP segments. With loopback's large ones and without `TCP_NOTSENT_LOWAT`, the kernel would buffer 3 MB of an
    // unread response.
    SockRef::from(&socket).set_tcp_mss(1400).unwrap();
    socket.bind(SocketAddr::from((address, 0))).unwrap();
    within("a connection is established", socket.connect(server.address)).await.unwrap()
}

/// The HTTP/1 head of a request that declares a body of `length` bytes.
pub fn head(request: RequestBuilder<'_>, length: usize) -> Vec<u8> {
    signed_head(request.payload_hash("UNSIGNED-PAYLOAD"), length)
}

/// Like [`head`], with the request's own payload hash.
pub fn signed_head(request: RequestBuilder<'_>, length: usize) -> Vec<u8> {
    let request = request.header("content-length", &length.to_string());
    let request = request.signed().0.body(()).unwrap();
    let mut head = format!("{} {} HTTP/1.1\r\n", request.method(), request.uri().path_and_query().unwrap());
    for (name, value) in request.headers() {
        head += &format!("{name}: {}\r\n", value.to_str().unwrap());
    }
    (head + "\r\n").into_bytes()
}

/// Connects, sends these bytes, and reads nothing.
pub async fn send(server: &Server, source: usize, bytes: &[u8]) -> TcpStream {
    let mut stream = connect(server, source).await;
    stream.write_all(bytes).await.unwrap();
    stream
}

/// Sends one byte per `interval` until the server responds or closes the connection. Returns the start of the response.
pub async fn drip(mut stream: TcpStream, interval: Duration) -> String {
    let mut response = vec![0; 2048];
    loop {
        match tokio::time::timeout(interval, stream.read(&mut response)).await {
            Ok(read) => return String::from_utf8_lossy(&response[..read.unwrap_or(0)]).into_owned(),
            Err(_) if stream.write_all(b"a").await.is_ok() => {}
            Err(_) => return String::new(),
        }
    }
}

/// Reads until the server closes or resets the connection.
pub async fn read_until_closed(stream: &mut TcpStream) -> Vec<u8> {
    let mut received = Vec::new();
    if let Err(error) = within("the server closes the connection", stream.read_to_end(&mut received)).await {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
    received
}

/// Sends a request without a body on a new connection. The kernel buffers about 200 kB of the response, and the rest stalls until
/// its body is read.
pub async fn request(server: &Server, source: usize, request: RequestBuilder<'_>) -> http::Response<Incoming> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(connect(server, source).await)).await.unwrap();
    tokio::spawn(connection);
    let mut request = request.signed().0.body(Full::<Bytes>::default()).unwrap();
    *request.uri_mut() = request.uri().path_and_query().unwrap().clone().into();
    within("the response begins", sender.send_request(request)).await.unwrap()
}
