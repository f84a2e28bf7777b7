//! Parses the `HOST:PORT` arguments of listeners.

use std::net::SocketAddr;

/// Parses a socket address. The only host name accepted is `localhost`.
pub fn parse(text: &str) -> Result<SocketAddr, String> {
    let text = match text.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => text.to_owned(),
    };
    text.parse().map_err(|_| "expected an address such as 127.0.0.1:9000 or [::1]:9000".to_owned())
}
