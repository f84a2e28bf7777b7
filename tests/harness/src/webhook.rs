//! An HTTP server that receives webhook requests, and can misbehave. It runs on threads, so a blocked test does not stall it.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

#[derive(Debug)]
pub struct Request {
    /// The names are in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reply {
    Status(u16),
    /// Sends these bytes, and closes the connection.
    Raw(&'static [u8]),
}

/// Serves until the process exits. Returns the URL.
pub fn serve(respond: impl Fn(Request) -> Reply + Send + Sync + 'static) -> String {
    let (listener, respond) = (TcpListener::bind("127.0.0.1:0").expect("a free port"), Arc::new(respond));
    let url = format!("http://{}/events", listener.local_addr().expect("it is bound"));
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let respond = respond.clone();
            // An error means that the client has gone.
            std::thread::spawn(move || serve_connection(&stream, &*respond).unwrap_or_default());
        }
    });
    url
}

fn serve_connection(mut stream: &TcpStream, respond: &dyn Fn(Request) -> Reply) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let head = (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let header = |line: String| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()));
        let headers: BTreeMap<_, _> = head.filter_map(header).collect();
        if !headers.contains_key("host") {
            return Ok(());
        }
        let length = headers.get("content-length").and_then(|it| it.parse().ok()).unwrap_or(0);
        let mut body = vec![0; length];
        reader.read_exact(&mut body)?;
        match respond(Request { headers, body: String::from_utf8(body).expect("the body is JSON") }) {
            Reply::Status(status) => {
                stream.write_all(format!("HTTP/1.1 {status} Reply\r\ncontent-length: 0\r\n\r\n").as_bytes())?;
            }
            Reply::Raw(bytes) => return stream.write_all(bytes),
        }
    }
}
