//! The configured peer addresses, with host names resolved repeatedly, and the choice of this node's advertised address.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::task::essential;
use cairn_core::watch;
use futures::future::join_all;
use tokio_util::task::AbortOnDropHandle;

use crate::config::address::Address;
use crate::terminal;

/// The shortest time between two lookups of a name.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// Lengthens the interval for long lists, so that a node makes at most ten lookups per second.
const INTERVAL_PER_NAME: Duration = Duration::from_millis(100);

/// How long a start waits for the first lookups. Slower ones continue in the background.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The limit on the addresses that are used for one name.
const ADDRESSES_PER_NAME_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seed {
    pub name: Address,
    /// Empty while the name does not resolve.
    pub addresses: Vec<SocketAddr>,
}

/// A handle to the current addresses. The lookups stop when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct Seeds {
    current: watch::Receiver<Vec<Seed>>,
    lookups: Option<Arc<AbortOnDropHandle<()>>>,
}

impl Seeds {
    pub fn fixed(addresses: impl IntoIterator<Item = SocketAddr>) -> Self {
        let seed = |address: SocketAddr| Seed { name: address.into(), addresses: vec![address] };
        Self { current: watch::channel(addresses.into_iter().map(seed).collect()).1, lookups: None }
    }

    pub async fn resolve(names: Vec<Address>) -> Self {
        let seed = |name: &Address| Seed { name: name.clone(), addresses: name.literal().into_iter().collect() };
        let (sender, current) = watch::channel(names.iter().map(seed).collect());
        let names: Vec<(usize, Address)> =
            names.into_iter().enumerate().filter(|(_, it)| it.literal().is_none()).collect();
        if names.is_empty() {
            return Self { current, lookups: None };
        }
        let interval = REFRESH_INTERVAL.max(INTERVAL_PER_NAME * names.len() as u32);
        let (remaining, mut first_lookups) = watch::channel(names.len());
        let lookups = tokio::spawn(essential("seed lookup", async move {
            join_all(names.into_iter().map(|(at, name)| refresh(at, name, interval, &sender, &remaining))).await;
        }));
        let seeds = Self { current, lookups: Some(Arc::new(AbortOnDropHandle::new(lookups))) };
        if tokio::time::timeout(FIRST_LOOKUP_TIMEOUT, first_lookups.wait_for(|count| *count == 0)).await.is_err() {
            terminal::notice("resolving the host names of the peers is slow; check this machine's DNS");
        }
        seeds
    }

    pub fn can_change(&self) -> bool {
        self.lookups.is_some()
    }

    pub fn current(&self) -> Vec<Seed> {
        self.current.borrow().clone()
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.current.borrow().iter().flat_map(|seed| seed.addresses.iter().copied()).collect()
    }
}

/// Resolves one name again and again. It waits for each lookup without a timeout: a lookup cannot be cancelled, so abandoned ones
/// would pile up.
async fn refresh(
    at: usize,
    name: Address,
    interval: Duration,
    seeds: &watch::Sender<Vec<Seed>>,
    first_lookups: &watch::Sender<usize>,
) {
    let mut resolved = None;
    loop {
        let lookup = name.clone();
        let found =
            tokio::task::spawn_blocking(move || lookup.resolve()).await.unwrap_or_else(|error| Err(error.into()));
        if let (Err(error), None | Some(true)) = (&found, resolved) {
            terminal::notice(format_args!("cannot resolve {name}, and will keep trying: {error}"));
        }
        let is_first = resolved.replace(found.is_ok()).is_none();
        let addresses = found.into_iter().flatten().take(ADDRESSES_PER_NAME_MAX).collect();
        seeds.send_if_modified(|seeds| {
            seeds[at].addresses = addresses;
            true
        });
        first_lookups.send_if_modified(|remaining| {
            *remaining -= usize::from(is_first);
            is_first
        });
        tokio::time::sleep(interval).await;
    }
}

/// Where a node's advertised address comes from.
#[derive(Debug)]
pub enum Advertised {
    Configured(Seeds),
    /// The local address from which the peers are reached, with the port of the listener.
    Routed {
        peers: Seeds,
        listen: SocketAddr,
    },
}

impl Advertised {
    /// The usable addresses, best first.
    fn candidates(&self) -> Vec<SocketAddr> {
        let mut candidates = match self {
            Self::Configured(name) => name.addresses(),
            Self::Routed { peers, listen } => {
                let reachable = peers.addresses().into_iter().filter(|peer| peer.is_ipv4() || listen.is_ipv6());
                let mut routes: Vec<_> = reachable.filter_map(|peer| Some((route_source(peer)?, peer))).collect();
                // Prefer this node's own entry in the peer list, whose source and destination addresses are equal.
                routes.sort_by_key(|(source, peer)| *source != peer.ip());
                routes.into_iter().map(|(source, _)| SocketAddr::new(source, listen.port())).collect()
            }
        };
        // Put loopback addresses last, because many systems map their own host name to one.
        candidates.sort_by_key(|address| address.ip().is_loopback());
        candidates
    }

    /// Waits until there is an address.
    pub async fn current(&self) -> SocketAddr {
        let mut attempts = 0_u64;
        loop {
            if let Some(address) = self.candidates().first() {
                return *address;
            }
            attempts += 1;
            if attempts == 2 {
                terminal::notice("waiting for a name that resolves, or a route to a peer, to find this node's address");
            }
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    }

    /// Waits until this node should advertise another address than `current`, and returns it. Never switches to a loopback
    /// address, which may be all that remains after a failed lookup.
    pub async fn changed(&self, current: SocketAddr) -> SocketAddr {
        loop {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            let candidates = self.candidates();
            let is_current_usable = candidates.contains(&current) && !current.ip().is_loopback();
            if let Some(best) = candidates.first().filter(|best| !is_current_usable && !best.ip().is_loopback()) {
                return *best;
            }
        }
    }
}

/// The source address that the kernel selects for this destination. No packet is sent.
fn route_source(destination: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if destination.is_ipv4() { [0_u8; 4].into() } else { [0_u8; 16].into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(destination).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}
