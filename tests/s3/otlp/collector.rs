//! A minimal OTLP/HTTP receiver that decodes the spans that it is sent.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone)]
pub struct Span {
    pub trace: String,
    pub id: String,
    pub parent: String,
    pub name: String,
    pub nanos: (u64, u64),
    /// The attributes of the span, together with those of its OpenTelemetry resource.
    pub attributes: BTreeMap<String, String>,
    pub error: Option<String>,
}

#[derive(Debug, Default)]
pub struct Received {
    /// The head and the body of every request.
    pub text: String,
    pub spans: Vec<Span>,
}

pub struct Collector {
    pub endpoint: String,
    received: Arc<(Mutex<Received>, Condvar)>,
}

impl Collector {
    /// Responds to every request with `status`.
    pub fn start(status: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let collector =
            Self { endpoint: format!("http://{}", listener.local_addr().unwrap()), received: Arc::default() };
        let received = Arc::clone(&collector.received);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // Ignore errors, because the Cairn server may be killed while it sends a request.
                drop(receive(stream, status, &received));
            }
        });
        collector
    }

    /// Waits until `find` returns a value.
    pub fn wait<T>(&self, find: impl Fn(&Received) -> Option<T>) -> T {
        let (received, changed) = &*self.received;
        let waited = changed.wait_timeout_while(received.lock().unwrap(), TIMEOUT, |received| find(received).is_none());
        let (received, _) = waited.unwrap();
        find(&received).unwrap_or_else(|| panic!("not among the received spans: {:#?}", received.spans))
    }
}

fn receive(
    mut stream: TcpStream,
    status: u16,
    (received, changed): &(Mutex<Received>, Condvar),
) -> std::io::Result<()> {
    let (mut reader, mut head) = (BufReader::new(&stream), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap_or("0");
    let mut body = vec![0; length.parse().unwrap()];
    reader.read_exact(&mut body)?;
    let mut received = received.lock().unwrap();
    received.text += &(head + &String::from_utf8_lossy(&body));
    received.spans.extend(decode(&body));
    changed.notify_all();
    write!(stream, "HTTP/1.1 {status} Status\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
}

fn varint(bytes: &mut &[u8]) -> u64 {
    let length = bytes.iter().position(|byte| byte & 0x80 == 0).unwrap() + 1;
    bytes.split_off(..length).unwrap().iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f))
}

/// The values of one field of a Protocol Buffers message. Numbers are returned as decimal text.
fn all(mut message: &[u8], field: u64) -> Vec<Vec<u8>> {
    let mut values = Vec::new();
    while !message.is_empty() {
        let tag = varint(&mut message);
        let value = match tag & 7 {
            0 => varint(&mut message).to_string().into(),
            1 => u64::from_le_bytes(message.split_off(..8).unwrap().try_into().unwrap()).to_string().into(),
            2 => {
                let length = varint(&mut message) as usize;
                message.split_off(..length).unwrap().to_vec()
            }
            other => panic!("wire type {other}"),
        };
        values.extend((tag >> 3 == field).then_some(value));
    }
    values
}

fn one(message: &[u8], field: u64) -> Vec<u8> {
    all(message, field).concat()
}

fn text(message: &[u8], field: u64) -> String {
    String::from_utf8(one(message, field)).unwrap()
}

fn decode(request: &[u8]) -> Vec<Span> {
    let attribute = |pair: Vec<u8>| (text(&pair, 1), (1..=3).map(|kind| text(&one(&pair, 2), kind)).collect());
    let mut spans = Vec::new();
    for resource_spans in all(request, 1) {
        let resource = all(&one(&resource_spans, 1), 1);
        spans.extend(all(&one(&resource_spans, 2), 2).iter().map(|span| Span {
            trace: hex::encode(one(span, 1)),
            id: hex::encode(one(span, 2)),
            parent: hex::encode(one(span, 4)),
            name: text(span, 5),
            nanos: (text(span, 7).parse().unwrap(), text(span, 8).parse().unwrap()),
            attributes: all(span, 9).into_iter().chain(resource.clone()).map(attribute).collect(),
            error: all(span, 15).first().map(|status| text(status, 2)),
        }));
    }
    spans
}
