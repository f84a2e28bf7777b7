//! The remote end of a connection, which the server stores in the extensions of each request.

use std::net::IpAddr;

use http::Extensions;

/// From where a request comes, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// The address at the other end of the connection.
    pub address: IpAddr,
    /// Whether the connection is encrypted.
    pub secure: bool,
}

/// What the addresses begin with under which the sender of a request finds us.
pub fn scheme(of_request: &Extensions) -> &'static str {
    if of_request.get::<Peer>().is_some_and(|peer| peer.secure) { "https" } else { "http" }
}
