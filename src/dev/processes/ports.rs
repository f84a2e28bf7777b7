//! Ports for the nodes of a cluster on one machine, chosen here and listened on by other processes.
//!
//! A port is free until its node has started, and again while that node is killed. So it is also *claimed*, by a name that the kernel
//! forgets with this process: neither this cluster nor another one chooses it a second time.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};

use cairn_core::entropy::SystemEntropy;

use crate::dev::processes::layout::LayoutError;

/// Where ports are taken from that nobody has asked for. Not those that the system gives away by itself: while a node is away,
/// somebody's outgoing connection may take one of these, and the node could not come back.
const PORTS: std::ops::Range<u16> = 10_000..32_000;

/// How often other ports are tried where a person asked for any.
const ATTEMPTS: usize = 64;

/// An address that was free, and is claimed until this is dropped.
#[derive(Debug)]
pub struct Port {
    /// Which.
    pub address: SocketAddr,
    _claim: UnixDatagram,
}

impl Port {
    /// This one.
    fn claim(address: SocketAddr) -> Result<Self, LayoutError> {
        let claimed = || -> io::Result<Self> {
            let claim = UnixDatagram::bind_addr(&net::SocketAddr::from_abstract_name(format!("cairn-dev {address}"))?)?;
            // Behind the claim: to try a port takes it for a moment.
            TcpListener::bind(address)?;
            Ok(Self { address, _claim: claim })
        };
        claimed().map_err(|source| LayoutError::Port { address, source })
    }

    /// So many beside each other, from this one on; where port 0 asks for any, from any.
    pub fn consecutive(first: SocketAddr, count: u16) -> Result<Vec<Self>, LayoutError> {
        let from = |port: u16| {
            (0..count).map(|number| Self::claim(SocketAddr::new(first.ip(), port.saturating_add(number)))).collect()
        };
        if first.port() == 0 { at_random(from) } else { from(first.port()) }
    }

    /// The one from before where that can be had, or else any.
    pub fn again(before: Option<SocketAddr>, ip: IpAddr) -> Result<Self, LayoutError> {
        match before.filter(|before| before.ip() == ip).map(Self::claim) {
            Some(Ok(kept)) => Ok(kept),
            Some(Err(_)) | None => at_random(|port| Self::claim(SocketAddr::new(ip, port))),
        }
    }
}

/// Tries ports until one will do.
fn at_random<T>(take: impl Fn(u16) -> Result<T, LayoutError>) -> Result<T, LayoutError> {
    let entropy = SystemEntropy::shared();
    let mut attempts = 1;
    loop {
        let port = PORTS.start + u16::try_from(entropy.next_u64() % PORTS.len() as u64).unwrap_or_default();
        match take(port) {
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
    fn a_taken_port_among_those_asked_for_is_named() {
        let taken = TcpListener::bind(ANY).unwrap();
        let address = taken.local_addr().unwrap();
        let refused = Port::consecutive(address, 1);
        assert!(matches!(refused, Err(LayoutError::Port { address: named, .. }) if named == address));
    }

    #[test]
    fn a_port_on_which_nobody_listens_yet_is_not_chosen_twice() {
        let chosen = Port::consecutive(ANY.parse().unwrap(), 6).unwrap();
        let address = chosen[5].address;
        assert_ne!(Port::again(Some(address), address.ip()).unwrap().address, address);
        Port::consecutive(address, 1).unwrap_err();
    }
}
