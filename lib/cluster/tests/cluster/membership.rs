//! Tests of both membership implementations: gossip over loopback, and heartbeats on a simulated network.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::client::pool::Pool;
use cairn_cluster::membership::gossip::{GossipMembership, GossipOptions, GossipService};
use cairn_cluster::membership::heartbeats::{HeartbeatOptions, Heartbeats};
use cairn_cluster::membership::{DetectorConfig, DriveSummary, Liveness, Members, Membership, NodeInfo};
use cairn_cluster::network::tcp::TcpNetwork;
use cairn_cluster::server::{Listener, ListenerOptions};
use cairn_cluster::service::{Service, ServiceId, Services};
use cairn_core::clock::SystemClock;
use cairn_core::entropy::{SeededEntropy, SystemEntropy};
use cairn_core::{Clock, ClusterId, DriveId, MonotonicTime, NodeId, WallTime};
use cairn_test_support::simulated_network::{Faults, SimulatedNetwork};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{SECRET, key, loopback, machine};

/// Uses tokio's monotonic time, and a different, meaningless wall clock on each node.
#[derive(Debug)]
struct SkewedClock {
    started: Instant,
    skew: u64,
}

impl Clock for SkewedClock {
    fn wall(&self) -> WallTime {
        WallTime(self.skew.wrapping_mul(self.started.elapsed().as_millis() as u64))
    }

    fn elapsed(&self) -> MonotonicTime {
        MonotonicTime(self.started.elapsed())
    }
}

/// A running member, stopped on drop.
struct Member {
    id: NodeId,
    address: SocketAddr,
    membership: Box<dyn Membership>,
    _listener: Listener,
}

impl Member {
    async fn listen(id: NodeId, secret: &[u8; 32], at: SocketAddr, service: Arc<dyn Service>) -> Listener {
        let services = Services::default().with(ServiceId::MEMBERSHIP, service);
        let options = ListenerOptions {
            node: id,
            keys: key(secret).into(),
            address: at,
            services,
            memory_bytes: ListenerOptions::MEMORY_BYTES,
            links: Default::default(),
        };
        Listener::start(options, &TcpNetwork, SystemEntropy::shared()).await.unwrap()
    }

    async fn gossip(
        number: u64,
        generation: u64,
        secret: &[u8; 32],
        seeds: &[SocketAddr],
        detector_config: DetectorConfig,
    ) -> Self {
        let id = NodeId(number);
        let (service, inbox) = GossipService::new();
        let listener = Self::listen(id, secret, loopback(), service).await;
        let address = listener.address();
        let pool = Pool::new(id, key(secret), TcpNetwork::shared(), SystemEntropy::shared());
        let options = GossipOptions {
            cluster: ClusterId(5),
            generation,
            address,
            seeds: seeds.to_vec(),
            detector_config,
            info: NodeInfo::at(address),
        };
        let membership = GossipMembership::start(options, pool, inbox, SystemClock::start()).await.unwrap();
        Self { id, address, membership: Box::new(membership), _listener: listener }
    }

    async fn with_heartbeats(
        network: &SimulatedNetwork,
        number: u8,
        generation: u64,
        detector_config: DetectorConfig,
    ) -> Self {
        let id = NodeId(u64::from(number));
        let address = SocketAddr::new(machine(number), 9);
        let options = HeartbeatOptions {
            node: id,
            generation,
            seeds: vec![SocketAddr::new(machine(1), 9)],
            detector_config,
            info: NodeInfo::at(address),
        };
        let clock = Arc::new(SkewedClock { started: Instant::now(), skew: u64::MAX / u64::from(number) });
        let heartbeats = Heartbeats::new(options, clock).unwrap();
        let services = Services::default().with(ServiceId::MEMBERSHIP, heartbeats.service());
        let endpoint = network.endpoint(machine(number));
        let entropy = SeededEntropy::new(u64::from(number));
        let listening = ListenerOptions {
            node: id,
            keys: key(&SECRET).into(),
            address,
            services,
            memory_bytes: ListenerOptions::MEMORY_BYTES,
            links: Default::default(),
        };
        let listener = Listener::start(listening, &*endpoint, entropy.clone()).await.unwrap();
        let pool = Pool::new(id, key(&SECRET), endpoint, entropy);
        Self { id, address, membership: Box::new(heartbeats.start(pool)), _listener: listener }
    }

    fn liveness_of(&self, of: NodeId) -> Liveness {
        self.membership.members().liveness(of)
    }

    /// Waits until the member list satisfies `holds`, and fails after `bound`.
    async fn wait_until(&self, what: &str, bound: Duration, holds: impl Fn(&Members) -> bool) {
        let mut watch = self.membership.watch();
        let waited = timeout(bound, watch.wait_for(|members| holds(members))).await;
        assert!(waited.is_ok(), "node {}, {what}: {:?}", self.id, self.membership.members());
    }
}

fn all_alive(others: usize) -> impl Fn(&Members) -> bool {
    move |members| members.with_liveness(Liveness::Alive).filter(|member| member.info.is_some()).count() == others
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gossip_detects_failure_and_excludes_unauthenticated_node() {
    let detector_config = DetectorConfig::new(Duration::from_millis(200), Duration::from_secs(3));
    let first = Member::gossip(1, 1, &SECRET, &[], detector_config).await;
    let seeds = [first.address];
    let mut members = vec![first];
    for number in 2..=5 {
        members.push(Member::gossip(number, 1, &SECRET, &seeds, detector_config).await);
    }
    let outsider = Member::gossip(66, 1, &[8; 32], &seeds, detector_config).await;
    let bound = Duration::from_secs(30);
    for member in &members {
        member.wait_until("all nodes are discovered", bound, all_alive(4)).await;
    }
    // An announcement reaches all other nodes.
    let mut info = NodeInfo::at(members[1].address);
    info.drives = vec![DriveSummary { drive: DriveId(9), writable: false, available_bytes: 77 }];
    members[1].membership.announce(info.clone()).unwrap();
    for member in members.iter().filter(|member| member.id != NodeId(2)) {
        member
            .wait_until("the announcement is received", bound, |list| list.0[&NodeId(2)].info.as_ref() == Some(&info))
            .await;
    }
    let stopped = members.pop().unwrap();
    let (started, gone) = (Instant::now(), stopped.id);
    drop(stopped);
    for member in &members {
        member.wait_until("it is suspect", bound, |list| list.liveness(gone) != Liveness::Alive).await;
    }
    // Allow twice the detection time, since the machine may be busy.
    assert!(started.elapsed() < 2 * detector_config.silence_max() + Duration::from_secs(3), "{:?}", started.elapsed());
    for member in &members {
        member.wait_until("it is dead", bound, |list| list.liveness(gone) == Liveness::Dead).await;
        member.wait_until("the other nodes are alive", bound, all_alive(3)).await;
    }
    // Restart the node at a different address.
    let again = Member::gossip(gone.0, 2, &SECRET, &seeds, detector_config).await;
    for member in &members {
        member
            .wait_until("it is back", bound, |list| {
                list.liveness(gone) == Liveness::Alive
                    && list.0[&gone].info.as_ref().is_some_and(|info| info.address == again.address)
            })
            .await;
        assert!(!member.membership.members().0.contains_key(&outsider.id), "an unauthenticated node became a member");
    }
    assert!(outsider.membership.members().0.is_empty(), "an unauthenticated node discovered members");
}

const SECOND: Duration = Duration::from_secs(1);

fn simulated() -> DetectorConfig {
    DetectorConfig::new(SECOND, Duration::from_secs(30))
}

#[tokio::test(start_paused = true)]
async fn heartbeats_detect_failure_regardless_of_wall_clock() {
    let network = SimulatedNetwork::new(1);
    network.set_faults(Faults { delay: Duration::ZERO..=Duration::from_millis(80), ..Faults::default() });
    let mut members = Vec::new();
    for number in 1..=5 {
        members.push(Member::with_heartbeats(&network, number, 1, simulated()).await);
    }
    for member in &members {
        member.wait_until("all nodes are discovered", 10 * SECOND, all_alive(4)).await;
    }
    sleep(100 * SECOND).await;
    for member in &members {
        assert_eq!(member.membership.members().with_liveness(Liveness::Alive).count(), 4);
    }
    let gone = members.pop().unwrap().id;
    network.crash(machine(5));
    let bound = simulated().silence_max() + 2 * SECOND;
    for member in &members {
        member.wait_until("it is suspect", bound, |list| list.liveness(gone) == Liveness::Suspect).await;
    }
    for member in &members {
        member.wait_until("it is dead", 35 * SECOND, |list| list.liveness(gone) == Liveness::Dead).await;
        assert_eq!(member.membership.members().with_liveness(Liveness::Alive).count(), 3);
    }
    let _again = Member::with_heartbeats(&network, 5, 2, simulated()).await;
    for member in &members {
        member.wait_until("it is back", 10 * SECOND, |list| list.liveness(gone) == Liveness::Alive).await;
    }
}

#[tokio::test(start_paused = true)]
async fn partition_makes_peers_suspect_until_healed() {
    let network = SimulatedNetwork::new(2);
    let mut members = Vec::new();
    for number in 1..=5 {
        members.push(Member::with_heartbeats(&network, number, 1, simulated()).await);
    }
    for member in &members {
        member.wait_until("all nodes are discovered", 10 * SECOND, all_alive(4)).await;
    }
    for one in 1..=3 {
        for other in 4..=5 {
            network.partition(machine(one), machine(other));
        }
    }
    sleep(simulated().silence_max() + 5 * SECOND).await;
    for one in &members {
        for other in members.iter().filter(|other| other.id != one.id) {
            let same_side = (one.id.0 <= 3) == (other.id.0 <= 3);
            let expected = if same_side { Liveness::Alive } else { Liveness::Suspect };
            assert_eq!(one.liveness_of(other.id), expected, "{} of {}", one.id, other.id);
        }
    }
    network.heal();
    for member in &members {
        member.wait_until("all are back", 10 * SECOND, all_alive(4)).await;
    }
}

/// Returns every node's view of every other node, once per second, on a seeded faulty network.
async fn trace(seed: u64) -> String {
    let network = SimulatedNetwork::new(seed);
    let delay = Duration::ZERO..=Duration::from_millis(500);
    network.set_faults(Faults { delay, reset_one_in: 3, reset_bytes_max: 3000, flip_one_in: 50 });
    let mut members = Vec::new();
    for number in 1..=4 {
        members.push(Member::with_heartbeats(&network, number, 1, simulated()).await);
    }
    let mut history = String::new();
    for second in 0..120 {
        if second == 40 {
            network.crash(machine(4));
            members.truncate(3);
        }
        sleep(SECOND).await;
        for member in &members {
            for (node, other) in &member.membership.members().0 {
                let since = other.since.0.as_millis();
                write!(history, "{second} {} {node} {} {since}; ", member.id, other.liveness).unwrap();
            }
        }
    }
    // A running node can be a suspect at any moment while the faults last.
    network.set_faults(Faults::default());
    sleep(10 * SECOND).await;
    for member in &members {
        assert_eq!(member.liveness_of(NodeId(4)), Liveness::Dead, "seed {seed}");
        assert_eq!(member.membership.members().with_liveness(Liveness::Alive).count(), 2, "seed {seed}");
    }
    history
}

#[test]
fn heartbeats_are_deterministic_for_seed() {
    let run = |seed| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(trace(seed))
    };
    let traces: Vec<String> = (1..=4).map(run).collect();
    assert!(traces.iter().enumerate().all(|(at, recorded)| *recorded == run(at as u64 + 1)));
    assert_ne!(traces[0], traces[1]);
}
