//! The policy for outgoing connections: a node connects to a private address only if an administrator has named it (`docs/design/gateway.md#admission`).
//!
//! The addresses are filtered at the moment of connecting. An earlier check could be evaded by a DNS name that later resolves to
//! a private address.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};

use http::Response;
use hyper_util::client::legacy::connect::HttpInfo;
use hyper_util::client::legacy::connect::dns::Name;

pub(crate) const NOT_PUBLIC: &str = "the host has no public address, and no administrator has named it";

/// The addresses to which a client may connect. This type also serves as the client's DNS resolver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// No loopback, link-local, private or reserved address.
    Public,
    /// Any address. Use it only for a URL from the process's configuration, or from a caller who is allowed a `cairn:` action.
    /// The tidy test lists all uses.
    Any,
}

impl tower::Service<Name> for Reach {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let reach = *self;
        Box::pin(async move {
            let addresses = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let allowed: Vec<_> = addresses.filter(|address| reach.allows(address.ip())).collect();
            if allowed.is_empty() { Err(io::Error::other(NOT_PUBLIC)) } else { Ok(allowed.into_iter()) }
        })
    }
}

impl Reach {
    /// The addresses that a URL taken from `response` may reach: private ones only if the response itself came from a private
    /// address.
    pub fn referred_by<B>(response: &Response<B>) -> Self {
        Self::referred_from(response.extensions().get::<HttpInfo>().map(|connection| connection.remote_addr().ip()))
    }

    fn referred_from(server: Option<IpAddr>) -> Self {
        if server.is_none_or(is_public) { Self::Public } else { Self::Any }
    }

    /// Checks a host that is a literal IP address, because the connector does not pass those to the resolver, which checks all
    /// other hosts.
    pub(crate) fn allows_host(self, host: &str) -> bool {
        match host.trim_matches(['[', ']']).parse() {
            Ok(address) => self.allows(address),
            Err(_) => self == Self::Any || !host.contains('['),
        }
    }

    fn allows(self, address: IpAddr) -> bool {
        self == Self::Any || is_public(address)
    }
}

/// Excludes the special-purpose ranges of RFC 6890, and the IPv6 ranges that embed an IPv4 address.
fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let is_reserved = matches!(
                address.octets(),
                [0 | 224..=255, ..] | [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18..=19, ..]
            );
            !(is_reserved || address.is_loopback() || address.is_private() || address.is_link_local())
        }
        IpAddr::V6(address) => match address.segments() {
            [0x2001, 0..0x200, ..] | [0x2002, ..] => false,
            [first, ..] => (0x2000..0x4000).contains(&first),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_server_cannot_refer_to_a_private_address() {
        let may_refer = |server: &str| Reach::referred_from(server.parse().ok()).allows_host("10.0.0.1");
        assert_eq!(["1.1.1.1", "unknown", "10.96.0.1"].map(may_refer), [false, false, true]);
    }

    #[test]
    fn internal_addresses_are_not_public() {
        let internal = "0.0.0.0 10.0.0.1 100.100.100.200 127.0.0.2 169.254.169.254 172.16.0.1 192.168.0.1 255.255.255.255 \
            :: ::1 ::ffff:10.0.0.1 64:ff9b::a00:1 2002:a00:1:: fd00:ec2::254 fe80::1";
        for address in internal.split(' ') {
            assert!(!is_public(address.parse().unwrap()), "{address}");
        }
        assert!(is_public("1.1.1.1".parse().unwrap()) && is_public("2001:4860:4860::8888".parse().unwrap()));
    }
}
