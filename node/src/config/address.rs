//! Network addresses in settings: `HOST:PORT`, where the host is a name, an IPv4 address or an IPv6 address in brackets.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize};

const HOST_BYTES_MAX: usize = 253;

/// The address of a node. A host name is kept, so that it can be resolved again.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Address {
    host: String,
    port: Option<u16>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an address such as cairn-1:7000, 10.0.0.1:7000 or [fd00::1]:7000")]
pub struct InvalidAddress(String);

impl Address {
    pub fn port(&self) -> Option<u16> {
        self.port
    }

    #[must_use]
    pub fn with_default_port(&self, port: u16) -> Self {
        Self { host: self.host.clone(), port: self.port.or(Some(port)) }
    }

    /// The socket address, if the host is an IP address.
    pub fn literal(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.host.parse().ok()?, self.port?))
    }

    /// Resolves the host, which blocks. The result is sorted, IPv4 first, and is not empty.
    pub fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let mut found: Vec<SocketAddr> = (&*self.host, self.port.unwrap_or(0)).to_socket_addrs()?.collect();
        found.sort();
        found.dedup();
        if found.is_empty() { Err(io::Error::other("the name has no address")) } else { Ok(found) }
    }
}

impl FromStr for Address {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        let invalid = || InvalidAddress(text.chars().take(HOST_BYTES_MAX).collect());
        let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
            Some((host, port)) => (host, Some(port.parse().map_err(|_| invalid())?)),
            None => (text, None),
        };
        let is_name = (1..=HOST_BYTES_MAX).contains(&host.len())
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
            // Require a full IPv4 address or a letter, because the resolver would read `7000` or `10.1` as an IPv4 address.
            && (host.parse::<Ipv4Addr>().is_ok() || host.bytes().any(|byte| byte.is_ascii_alphabetic()));
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(ip) => ip.parse::<Ipv6Addr>().map_err(|_| invalid())?.to_string(),
            None if is_name => host.to_ascii_lowercase(),
            None => return Err(invalid()),
        };
        Ok(Self { host, port })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]") } else { f.write_str(host) }?;
        port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self { host: address.ip().to_string(), port: Some(address.port()) }
    }
}

impl TryFrom<String> for Address {
    type Error = InvalidAddress;

    fn try_from(text: String) -> Result<Self, InvalidAddress> {
        text.parse()
    }
}

impl From<Address> for String {
    fn from(address: Address) -> Self {
        address.to_string()
    }
}

/// The address that listens on all interfaces, for IPv4 and, if this machine has it, IPv6.
pub fn all_interfaces(port: u16) -> SocketAddr {
    let is_dual_stack = cairn_platform::network::is_dual_stack();
    SocketAddr::new(
        if is_dual_stack { IpAddr::from(Ipv6Addr::UNSPECIFIED) } else { Ipv4Addr::UNSPECIFIED.into() },
        port,
    )
}

/// Parses the address of a listener. `:PORT` means all interfaces. A host name is resolved once, now.
pub fn parse_listen(text: &str) -> Result<SocketAddr, String> {
    let invalid = || format!("{text:?} is not an address such as :9000, 127.0.0.1:9000, [::1]:9000 or localhost:9000");
    if let Some(port) = text.strip_prefix(':') {
        return port.parse().map(all_interfaces).map_err(|_| invalid());
    }
    let address = text.parse::<Address>().ok().filter(|address| address.port.is_some()).ok_or_else(invalid)?;
    Ok(address.resolve().map_err(|error| format!("cannot resolve {}: {error}", address.host))?[0])
}

pub fn deserialize_listen<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SocketAddr>, D::Error> {
    parse_listen(&String::deserialize(deserializer)?).map(Some).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_round_trip_as_text() {
        for text in ["cairn-0.cairn:7000", "cairn_0", "10.0.0.1:1", "10.0.0.1", "[fd00::1]:7000", "[::1]"] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
        assert_eq!("[FD00:0::1]:7".parse::<Address>().unwrap().literal(), "[fd00::1]:7".parse().ok());
        assert_eq!("Cairn:7".parse::<Address>(), "cairn".parse::<Address>().map(|it| it.with_default_port(7)));
        for text in ["", ":7000", "7000", "10.1:7", "a:", "a:65536", "fd00::1", "[a]:1", "http://a:1", "a b:1"] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }

    #[test]
    fn listener_accepts_names_and_an_empty_host() {
        assert!(parse_listen(":9000").is_ok_and(|address| address.ip().is_unspecified() && address.port() == 9000));
        assert!(parse_listen("localhost:0").unwrap().ip().is_loopback());
        assert!(parse_listen("localhost").is_err() && parse_listen(":x").is_err());
    }
}
