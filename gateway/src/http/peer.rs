//! The client of a request, which the server stores in the request's extensions: the remote end of the connection, or the client
//! that a trusted proxy names.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use cairn_core::WallTime;
use http::{Extensions, HeaderMap};
use ipnet::IpNet;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    pub address: IpAddr,
    /// Whether the client's connection is encrypted.
    pub secure: bool,
    /// `1.2` or `1.3`. `None` without TLS, and behind a proxy, where the client's version is unknown.
    pub tls_version: Option<&'static str>,
    /// How the client has signed this request. Authentication sets it.
    pub signature: Option<Signature>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Signature {
    pub is_version_2: bool,
    pub place: SignaturePlace,
    /// When a URL or a form was signed. `None` for SigV2, which has no signing time.
    pub signed_at: Option<WallTime>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignaturePlace {
    Header,
    Query,
    Form,
}

pub fn set_signature(extensions: &mut Extensions, signature: Option<Signature>) {
    if let Some(peer) = extensions.get_mut::<Peer>() {
        peer.signature = signature;
    }
}

impl Peer {
    pub fn new(address: IpAddr, secure: bool) -> Self {
        Self { address, secure, tls_version: None, signature: None }
    }

    /// The client behind this peer if it is a trusted proxy, and otherwise the peer itself.
    ///
    /// Each proxy appends the address of its own peer to `X-Forwarded-For`. The client is the rightmost address that is not a
    /// trusted proxy; everything before it is the client's own claim.
    pub fn behind(self, trusted: &[IpNet], headers: &HeaderMap) -> Self {
        let is_trusted = |address: IpAddr| trusted.iter().any(|network| network.contains(&address.to_canonical()));
        if !is_trusted(self.address) {
            return self;
        }
        let mut address = self.address;
        for hop in from_right(headers, "x-forwarded-for") {
            let Some(parsed) = parse_address(hop) else {
                // An unknown client must not inherit the address of the proxy, which a policy may trust.
                address = Ipv4Addr::UNSPECIFIED.into();
                break;
            };
            address = parsed;
            if !is_trusted(address) {
                break;
            }
        }
        let protocol = from_right(headers, "x-forwarded-proto").next();
        Self::new(address, protocol.map_or(self.secure, |protocol| protocol.eq_ignore_ascii_case(b"https")))
    }
}

/// The elements of a comma-separated header, last first.
fn from_right<'h>(headers: &'h HeaderMap, name: &'static str) -> impl Iterator<Item = &'h [u8]> {
    let values = headers.get_all(name).into_iter().rev();
    values.flat_map(|value| value.as_bytes().rsplit(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

/// Parses an IP address with or without a port, because some proxies include the client's port.
fn parse_address(text: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(text).ok()?;
    let address = text.parse::<IpAddr>().or_else(|_| text.parse::<SocketAddr>().map(|address| address.ip()));
    address.ok().map(|address| address.to_canonical())
}

pub fn scheme(extensions: &Extensions) -> &'static str {
    if extensions.get::<Peer>().is_some_and(|peer| peer.secure) { "https" } else { "http" }
}
