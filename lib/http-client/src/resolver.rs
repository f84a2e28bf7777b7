//! Name resolution that can be restricted to public addresses, for URLs that an untrusted user has chosen.
//!
//! The addresses are filtered where the connection is made, so a name cannot resolve differently after a check.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper_util::client::legacy::connect::dns::Name;

pub(crate) const NOT_PUBLIC: &str = "the host has no public address";

#[derive(Debug, Clone, Copy)]
pub(crate) struct Resolver {
    pub public_only: bool,
}

impl tower::Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let resolver = *self;
        Box::pin(async move {
            let addresses = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let allowed: Vec<_> = addresses.filter(|address| resolver.allows(address.ip())).collect();
            if allowed.is_empty() { Err(io::Error::other(NOT_PUBLIC)) } else { Ok(allowed.into_iter()) }
        })
    }
}

impl Resolver {
    /// Checks a host that is an IP address, which the connector does not pass to the resolver.
    pub fn allows_host(self, host: &str) -> bool {
        match host.trim_matches(['[', ']']).parse() {
            Ok(address) => self.allows(address),
            Err(_) => !(self.public_only && host.contains('[')),
        }
    }

    fn allows(self, address: IpAddr) -> bool {
        !self.public_only || is_public(address)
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
    fn internal_addresses_are_not_public() {
        let internal = "0.0.0.0 10.0.0.1 100.100.100.200 127.0.0.2 169.254.169.254 172.16.0.1 192.168.0.1 255.255.255.255 \
            :: ::1 ::ffff:10.0.0.1 64:ff9b::a00:1 2002:a00:1:: fd00:ec2::254 fe80::1";
        for address in internal.split(' ') {
            assert!(!is_public(address.parse().unwrap()), "{address}");
        }
        assert!(is_public("1.1.1.1".parse().unwrap()) && is_public("2001:4860:4860::8888".parse().unwrap()));
    }
}
