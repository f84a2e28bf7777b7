//! The remote end of a connection, which the server stores in the extensions of each request.

use std::net::IpAddr;

use http::Extensions;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    pub address: IpAddr,
    /// Whether the connection is encrypted.
    pub secure: bool,
}

pub fn scheme(extensions: &Extensions) -> &'static str {
    if extensions.get::<Peer>().is_some_and(|peer| peer.secure) { "https" } else { "http" }
}
