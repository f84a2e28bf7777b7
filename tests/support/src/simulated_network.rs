//! An in-memory network for tests that injects delays, resets, partitions and corruption from a seed.
//!
//! Each machine is identified by its IP address and has its own [endpoint](SimulatedNetwork::endpoint). Delays use
//! tokio's clock, so the network is deterministic when that clock is paused.

mod link;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_core::Entropy as _;
use cairn_core::entropy::SeededEntropy;
use cairn_core::lock::Mutex;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tokio::time::sleep;

use cairn_cluster::network::{Acceptor, BoxStream, Network};
use link::{End, Link};

/// The listen backlog. Further connections are refused.
const BACKLOG_MAX: usize = 128;

/// The faults to inject. The default is none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Faults {
    pub delay: RangeInclusive<Duration>,
    /// One in this many streams is reset partway; 0 disables resets.
    pub reset_one_in: u64,
    /// A stream that is chosen for a reset is reset before this many bytes have passed in either direction.
    pub reset_bytes_max: u64,
    /// One in this many writes has a bit flipped; 0 disables corruption.
    pub flip_one_in: u64,
}

impl Default for Faults {
    fn default() -> Self {
        Self { delay: Duration::ZERO..=Duration::ZERO, reset_one_in: 0, reset_bytes_max: 100_000, flip_one_in: 0 }
    }
}

#[derive(Debug, Clone)]
pub struct SimulatedNetwork(Arc<World>);

type Arrival = (BoxStream, SocketAddr);

#[derive(Debug)]
struct World {
    entropy: Arc<SeededEntropy>,
    state: Mutex<State>,
    /// Notified when partitions are removed.
    healed: Notify,
}

#[derive(Debug)]
struct State {
    faults: Faults,
    listeners: BTreeMap<SocketAddr, mpsc::Sender<Arrival>>,
    /// Blocked (source, destination) pairs.
    blocked: BTreeSet<(IpAddr, IpAddr)>,
    /// The latency for each (source, destination) pair, in addition to the delay from [`Faults`].
    latencies: BTreeMap<(IpAddr, IpAddr), Duration>,
    /// For each machine with a limited rate: its bytes per second, and when it will have sent all that it has been given.
    rates: BTreeMap<IpAddr, (u64, Instant)>,
    links: Vec<Weak<Link>>,
    next_port: u16,
}

impl World {
    fn one_in(&self, n: u64) -> bool {
        n > 0 && self.entropy.next_u64().is_multiple_of(n)
    }

    fn is_blocked(&self, from: IpAddr, to: IpAddr) -> bool {
        self.state.lock().blocked.contains(&(from, to))
    }

    /// Queues bytes at a machine's interface, and returns when they will have left it.
    fn transmit(&self, from: IpAddr, bytes: usize) -> Instant {
        let mut state = self.state.lock();
        let Some((rate, idle_at)) = state.rates.get_mut(&from) else { return Instant::now() };
        *idle_at = (*idle_at).max(Instant::now()) + Duration::from_secs_f64(bytes as f64 / *rate as f64);
        *idle_at
    }

    fn delay(&self, from: IpAddr, to: IpAddr) -> Duration {
        let latency = self.state.lock().latencies.get(&(from, to)).copied().unwrap_or_default();
        let delay = self.state.lock().faults.delay.clone();
        let spread = delay.end().saturating_sub(*delay.start()).as_nanos() as u64;
        if spread == 0 {
            return latency + *delay.start();
        }
        latency + *delay.start() + Duration::from_nanos(self.entropy.next_u64() % (spread + 1))
    }
}

impl SimulatedNetwork {
    pub fn new(seed: u64) -> Self {
        let state = State {
            faults: Faults::default(),
            listeners: BTreeMap::new(),
            blocked: BTreeSet::new(),
            latencies: BTreeMap::new(),
            rates: BTreeMap::new(),
            links: Vec::new(),
            next_port: 10_000,
        };
        Self(Arc::new(World { entropy: SeededEntropy::new(seed), state: Mutex::new(state), healed: Notify::new() }))
    }

    pub fn endpoint(&self, machine: IpAddr) -> Arc<dyn Network> {
        Arc::new(Endpoint { world: self.0.clone(), machine })
    }

    /// Changes the faults. Resets already scheduled for open streams remain.
    pub fn set_faults(&self, faults: Faults) {
        self.0.state.lock().faults = faults;
    }

    /// Sets the time that data takes in one direction.
    pub fn set_latency(&self, from: IpAddr, to: IpAddr, latency: Duration) {
        self.0.state.lock().latencies.insert((from, to), latency);
    }

    /// Makes all streams of a machine share one interface, which sends their bytes in order and has an unlimited queue.
    pub fn set_rate(&self, machine: IpAddr, bytes_per_second: u64) {
        self.0.state.lock().rates.insert(machine, (bytes_per_second, Instant::now()));
    }

    /// Blocks traffic from `from` to `to`. Data in flight is delayed rather than lost, as with TCP retransmission.
    pub fn block(&self, from: IpAddr, to: IpAddr) {
        self.0.state.lock().blocked.insert((from, to));
    }

    /// Blocks traffic between two machines in both directions.
    pub fn partition(&self, one: IpAddr, other: IpAddr) {
        self.block(one, other);
        self.block(other, one);
    }

    /// Removes all partitions and delivers the delayed data.
    pub fn heal(&self) {
        self.0.state.lock().blocked.clear();
        self.0.healed.notify_waiters();
        self.each_link(|link| link.wake());
    }

    /// Simulates a power failure: resets the machine's streams and removes its listeners.
    pub fn crash(&self, machine: IpAddr) {
        self.0.state.lock().listeners.retain(|address, _| address.ip() != machine);
        self.reset(machine);
    }

    /// Resets the machine's streams but keeps its listeners.
    pub fn reset(&self, machine: IpAddr) {
        self.each_link(|link| {
            if link.touches(machine) {
                link.reset();
            }
        });
    }

    fn each_link(&self, act: impl Fn(&Link)) {
        let links: Vec<_> = {
            let mut state = self.0.state.lock();
            state.links.retain(|link| link.strong_count() > 0);
            state.links.iter().filter_map(Weak::upgrade).collect()
        };
        links.iter().for_each(|link| act(link));
    }
}

#[derive(Debug)]
struct Endpoint {
    world: Arc<World>,
    machine: IpAddr,
}

impl Endpoint {
    async fn open(&self, to: SocketAddr) -> io::Result<BoxStream> {
        loop {
            let healed = self.world.healed.notified();
            if !self.world.is_blocked(self.machine, to.ip()) && !self.world.is_blocked(to.ip(), self.machine) {
                break;
            }
            healed.await;
        }
        sleep(self.world.delay(self.machine, to.ip())).await;
        let faults = self.world.state.lock().faults.clone();
        let should_reset = self.world.one_in(faults.reset_one_in);
        let allowance = || should_reset.then(|| self.world.entropy.next_u64() % faults.reset_bytes_max.max(1));
        let link = Link::new(self.world.clone(), self.machine, to.ip(), [allowance(), allowance()]);
        let mut state = self.world.state.lock();
        let from = SocketAddr::new(self.machine, state.next_port);
        state.next_port = state.next_port.checked_add(1).unwrap_or(10_000);
        let listener = state.listeners.get(&to).ok_or(io::ErrorKind::ConnectionRefused)?;
        let (ours, theirs) = (End::new(link.clone(), true), End::new(link.clone(), false));
        listener.try_send((Box::new(theirs), from)).map_err(|_| io::ErrorKind::ConnectionRefused)?;
        state.links.push(Arc::downgrade(&link));
        if state.links.len().is_power_of_two() {
            state.links.retain(|link| link.strong_count() > 0);
        }
        Ok(Box::new(ours))
    }
}

impl Network for Endpoint {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<BoxStream>> {
        self.open(to).boxed()
    }

    fn listen(&self, at: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Acceptor>>> {
        async move {
            let mut state = self.world.state.lock();
            let mut address = SocketAddr::new(self.machine, at.port());
            while at.port() == 0 {
                address.set_port(state.next_port);
                state.next_port = state.next_port.checked_add(1).unwrap_or(10_000);
                if !state.listeners.contains_key(&address) {
                    break;
                }
            }
            if state.listeners.get(&address).is_some_and(|listener| !listener.is_closed()) {
                return Err(io::ErrorKind::AddrInUse.into());
            }
            let (sender, arrivals) = mpsc::channel(BACKLOG_MAX);
            state.listeners.insert(address, sender);
            Ok(Box::new(Listening { address, arrivals }) as Box<dyn Acceptor>)
        }
        .boxed()
    }
}

#[derive(Debug)]
struct Listening {
    address: SocketAddr,
    arrivals: mpsc::Receiver<Arrival>,
}

impl Acceptor for Listening {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Arrival>> {
        async move {
            match self.arrivals.recv().await {
                Some(arrival) => Ok(arrival),
                // The machine crashed. The simulation stops its tasks separately.
                None => std::future::pending().await,
            }
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests;
