//! Chooses the ports on which the node processes will listen.
//!
//! A node's TCP port is unbound until the node starts, and again while it is down, so another `cairn dev` could choose it too. To
//! prevent that, this process claims each port by binding the UDP port of the same number. Nodes do not use UDP, and the kernel
//! releases the claim when this process exits.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};

use cairn_core::entropy::SystemEntropy;

use crate::dev::processes::layout::LayoutError;

/// The range for random ports. It excludes the ephemeral range, where an outgoing connection could take the port of a
/// node that is down.
const PORTS: std::ops::Range<u16> = 10_000..32_000;

const ATTEMPTS: usize = 64;

/// A free address, claimed until this is dropped.
#[derive(Debug)]
pub struct Port {
    pub address: SocketAddr,
    _claim: UdpSocket,
}

impl Port {
    fn claim(address: SocketAddr) -> Result<Self, LayoutError> {
        let claimed = || -> io::Result<Self> {
            let claim = UdpSocket::bind(address)?;
            // Check that the TCP port is free only after claiming it. The check binds the port briefly, which could otherwise
            // make a node of another cluster fail to start.
            TcpListener::bind(address)?;
            Ok(Self { address, _claim: claim })
        };
        claimed().map_err(|source| LayoutError::Port { address, source })
    }

    /// Claims `count` consecutive ports starting at `first`, or at a random port if that is 0.
    pub fn consecutive(first: SocketAddr, count: u16) -> Result<Vec<Self>, LayoutError> {
        let from = |port: u16| {
            (0..count).map(|number| Self::claim(SocketAddr::new(first.ip(), port.saturating_add(number)))).collect()
        };
        if first.port() == 0 { at_random(from) } else { from(first.port()) }
    }

    /// Claims the previous address if it is free, and otherwise a random port.
    pub fn reuse(previous: Option<SocketAddr>, ip: IpAddr) -> Result<Self, LayoutError> {
        match previous.filter(|previous| previous.ip() == ip).map(Self::claim) {
            Some(Ok(reused)) => Ok(reused),
            Some(Err(_)) | None => at_random(|port| Self::claim(SocketAddr::new(ip, port))),
        }
    }
}

/// Tries random ports until `claim` succeeds.
fn at_random<T>(claim: impl Fn(u16) -> Result<T, LayoutError>) -> Result<T, LayoutError> {
    let entropy = SystemEntropy::shared();
    let mut attempts = 1;
    loop {
        let port = PORTS.start + u16::try_from(entropy.next_u64() % PORTS.len() as u64).unwrap_or_default();
        match claim(port) {
            Err(_) if attempts < ATTEMPTS => attempts += 1,
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANY: &str = "127.0.0.1:0";

    #[test]
    fn error_names_the_port_in_use() {
        let taken = TcpListener::bind(ANY).unwrap();
        let address = taken.local_addr().unwrap();
        let result = Port::consecutive(address, 1);
        assert!(matches!(result, Err(LayoutError::Port { address: named, .. }) if named == address));
    }

    #[test]
    fn claimed_port_is_not_chosen_twice() {
        let chosen = Port::consecutive(ANY.parse().unwrap(), 6).unwrap();
        let address = chosen[5].address;
        assert_ne!(Port::reuse(Some(address), address.ip()).unwrap().address, address);
        Port::consecutive(address, 1).unwrap_err();
    }
}
