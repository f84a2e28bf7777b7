//! Small calls beside large ones, in simulated time: links, connections and the receiver's memory.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::{Call, ChunkService, Class, HealthReads, Listener, ListenerOptions, Method, Pool, RemoteDrive};
use cairn_cluster::{ServiceId, Services};
use cairn_core::entropy::SeededEntropy;
use cairn_core::units::{KIB, MIB};
use cairn_core::{ChunkRecord, ChunkStore as _, DriveId, NodeId};
use cairn_test_support::chunk_conformance::{name, record};
use cairn_test_support::memory_drives::{DriveFault, MemoryDrives};
use cairn_test_support::simulated_network::SimulatedNetwork;
use futures::future::{join_all, pending};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{Echo, SECRET, key, machine};

const OWNER: NodeId = NodeId(100);
const DRIVES: usize = 4;
const LARGE_BYTES: u64 = 2 * MIB;

/// One node with drives, and its peers.
struct Cluster {
    network: SimulatedNetwork,
    drives: MemoryDrives,
    listener: Listener,
    owner_pool: Arc<Pool>,
}

struct Peer {
    pool: Arc<Pool>,
    drives: Vec<Arc<RemoteDrive>>,
    _listener: Listener,
}

async fn start_node(network: &SimulatedNetwork, number: u8, services: Services) -> (Arc<Pool>, Listener) {
    let (node, endpoint) = (NodeId(number.into()), network.endpoint(machine(number)));
    let pool = Pool::new(node, key(&SECRET), endpoint.clone(), SeededEntropy::new(number.into()));
    let options = ListenerOptions {
        node,
        keys: key(&SECRET).into(),
        address: SocketAddr::new(machine(number), 9),
        services: services.with(ServiceId::CONTROL, Arc::new(Echo::default())),
        memory_bytes: ListenerOptions::MEMORY_BYTES_MIN,
        links: pool.links(),
    };
    let listener = Listener::start(options, &*endpoint, SeededEntropy::new(1000 + u64::from(number))).await.unwrap();
    (pool, listener)
}

async fn echo(pool: &Pool, to: NodeId, class: Class) {
    let call = Call::new(ServiceId::CONTROL, Method(Echo::ECHO), &b"x"[..]);
    pool.call(to, class, call, Duration::from_secs(20)).await.unwrap();
}

async fn time(work: impl Future) -> Duration {
    let started = Instant::now();
    work.await;
    started.elapsed()
}

fn chunk(number: u64, bytes: u64) -> ChunkRecord {
    record(name(number, 0), bytes as usize)
}

impl Cluster {
    async fn start() -> Self {
        let (network, drives) = (SimulatedNetwork::new(1), MemoryDrives::new(DRIVES));
        let chunks = ChunkService::new(drives.drives.clone(), &*SeededEntropy::new(1), HealthReads::Inline);
        let (owner_pool, listener) =
            start_node(&network, 100, Services::default().with(ServiceId::CHUNKS, chunks)).await;
        Self { network, drives, listener, owner_pool }
    }

    /// The two nodes have measured their link, as they do by gossip.
    async fn add_peer(&self, number: u8) -> Peer {
        let (pool, listener) = start_node(&self.network, number, Services::default()).await;
        pool.set_address(OWNER, self.listener.address());
        pool.set_drive_count(OWNER, DRIVES);
        self.owner_pool.set_address(pool.node(), listener.address());
        echo(&pool, OWNER, Class::Control).await;
        echo(&self.owner_pool, pool.node(), Class::Control).await;
        let drives = (1..=DRIVES as u64).map(|id| RemoteDrive::new(pool.clone(), OWNER, DriveId(id))).collect();
        Peer { pool, drives, _listener: listener }
    }

    /// Runs until it is dropped.
    async fn gossip_with(&self, peer: &Peer) {
        loop {
            echo(&self.owner_pool, peer.pool.node(), Class::Control).await;
            sleep(Duration::from_millis(200)).await;
        }
    }
}

impl Peer {
    /// Writes the same large chunk from `count` clients, which are divided among `drives`.
    async fn write_large(&self, count: usize, drives: std::ops::Range<usize>) {
        let large = chunk(1, LARGE_BYTES);
        let writes = self.drives[drives].iter().cycle().take(count).map(|drive| drive.put(large.clone()));
        join_all(writes).await.into_iter().for_each(Result::unwrap);
    }

    async fn read_large(&self, count: usize) {
        let reads = self.drives.iter().cycle().take(count).map(|drive| drive.get(name(1, 0), 0..LARGE_BYTES as u32));
        join_all(reads).await.into_iter().for_each(|read| drop(read.unwrap()));
    }

    /// Makes calls of every smaller kind until it is dropped, and checks how long each takes.
    async fn assert_smaller_calls_are_quick(&self, drive: usize, small_max: Duration, medium_max: Duration) {
        let (small, medium) = (chunk(2, 16 * KIB), chunk(3, 256 * KIB));
        loop {
            sleep(Duration::from_millis(50)).await;
            let times = [
                time(echo(&self.pool, OWNER, Class::Raft)).await,
                time(async { self.drives[drive].put(small.clone()).await.unwrap() }).await,
                time(async { self.drives[drive].get(name(2, 0), 0..4096).await.unwrap() }).await,
            ];
            assert!(times.iter().all(|time| *time <= small_max), "{times:?}");
            let time = time(async { self.drives[drive].put(medium.clone()).await.unwrap() }).await;
            assert!(time <= medium_max, "{time:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn small_calls_overtake_large_ones_that_fill_the_link_in_either_direction() {
    let cluster = Cluster::start().await;
    let peer = cluster.add_peer(1).await;
    for number in [1, 100] {
        cluster.network.set_rate(machine(number), 50 * MIB);
    }
    let transfers = async { [time(peer.write_large(50, 0..DRIVES)).await, time(peer.read_large(50)).await] };
    let times = tokio::select! {
        times = transfers => times,
        // A new connection takes three round trips.
        () = peer.assert_smaller_calls_are_quick(0, Duration::from_millis(25), Duration::from_millis(40)) => unreachable!(),
    };
    assert!(times.iter().all(|time| *time < Duration::from_millis(2400)), "two seconds at the link's rate: {times:?}");
}

#[tokio::test(start_paused = true)]
async fn fast_link_is_filled_whether_it_is_short_or_long() {
    for (latency_ms, mebibytes_per_second) in [(1, 1000), (25, 200)] {
        let cluster = Cluster::start().await;
        cluster.network.set_latency(machine(100), machine(1), Duration::from_millis(latency_ms));
        let peer = cluster.add_peer(1).await;
        // Responses need no memory at their receiver, so only the link limits them.
        peer.write_large(DRIVES, 0..DRIVES).await;
        cluster.network.set_rate(machine(100), mebibytes_per_second * MIB);
        peer.read_large(50).await;
        let time = time(peer.read_large(100)).await;
        let ideal = Duration::from_secs(200) / mebibytes_per_second as u32;
        assert!(time < ideal.mul_f64(1.5), "{latency_ms} ms: {time:?} instead of {ideal:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_drive_of_one_of_eight_nodes_delays_only_its_own_chunks() {
    let cluster = Cluster::start().await;
    let peers = join_all((1..8).map(|number| cluster.add_peer(number))).await;
    cluster.drives.each[0].set_fault(DriveFault::Holding);
    let stalled = async {
        join_all(peers.iter().map(|peer| peer.write_large(16, 0..1))).await;
        pending::<()>().await
    };
    let others = async {
        sleep(Duration::from_secs(1)).await;
        assert!(cluster.drives.each[0].held() > 0);
        let quick = peers[0].assert_smaller_calls_are_quick(1, Duration::ZERO, Duration::ZERO);
        timeout(Duration::from_secs(1), quick).await.unwrap_err();
        assert!(time(peers[0].write_large(8, 1..DRIVES)).await < Duration::from_millis(100));
    };
    tokio::select! {
        () = stalled => unreachable!(),
        () = others => {}
    }
}

#[tokio::test(start_paused = true)]
async fn two_hung_drives_leave_connections_for_the_others() {
    let cluster = Cluster::start().await;
    let peer = cluster.add_peer(1).await;
    peer.write_large(DRIVES, 0..DRIVES).await;
    let read = |drive: usize| peer.drives[drive].get(name(1, 0), 0..LARGE_BYTES as u32);
    cluster.drives.each[..2].iter().for_each(|drive| drive.set_fault(DriveFault::HoldingReads));
    let other = async {
        sleep(Duration::from_secs(1)).await;
        time(async { read(2).await.unwrap() }).await
    };
    tokio::select! {
        _ = join_all((0..64).map(|number| read(number % 2))) => unreachable!(),
        time = other => assert_eq!(time, Duration::ZERO),
    }
}

/// If they continued without one, all of them would be in the network at once, and would keep each other stalled.
#[tokio::test(start_paused = true)]
async fn messages_that_have_stalled_take_turns_again() {
    let cluster = Cluster::start().await;
    let peer = cluster.add_peer(1).await;
    peer.write_large(DRIVES, 0..DRIVES).await;
    cluster.network.set_rate(machine(100), 50 * MIB);
    let others = async {
        sleep(Duration::from_millis(100)).await;
        cluster.network.block(machine(100), machine(1));
        sleep(Duration::from_secs(1)).await;
        cluster.network.heal();
        sleep(Duration::from_millis(300)).await;
        peer.assert_smaller_calls_are_quick(0, Duration::from_millis(25), Duration::from_millis(40)).await
    };
    tokio::select! {
        () = peer.read_large(50) => {}
        () = others => unreachable!(),
    }
}

/// Other programs' traffic has the same effect as a longer route.
#[tokio::test(start_paused = true)]
async fn link_whose_round_trip_grows_is_filled_again() {
    for latency_ms in [4, 10, 50] {
        let cluster = Cluster::start().await;
        let peer = cluster.add_peer(1).await;
        peer.write_large(DRIVES, 0..DRIVES).await;
        cluster.network.set_rate(machine(100), 50 * MIB);
        cluster.network.set_latency(machine(100), machine(1), Duration::from_millis(latency_ms));
        let reads = async {
            let started = Instant::now();
            while started.elapsed() < Duration::from_secs(12) {
                peer.read_large(25).await;
            }
            time(peer.read_large(50)).await
        };
        let time = tokio::select! {
            time = reads => time,
            () = cluster.gossip_with(&peer) => unreachable!(),
        };
        assert!(time < Duration::from_secs(3), "{latency_ms} ms: {time:?} instead of 2 s");
    }
}

#[tokio::test(start_paused = true)]
async fn queued_messages_stop_taking_turns_when_the_link_has_become_long() {
    let cluster = Cluster::start().await;
    let peer = cluster.add_peer(1).await;
    peer.write_large(DRIVES, 0..DRIVES).await;
    cluster.network.set_rate(machine(100), 50 * MIB);
    cluster.network.set_latency(machine(100), machine(1), Duration::from_millis(50));
    let time = tokio::select! {
        time = time(peer.read_large(60)) => time,
        () = cluster.gossip_with(&peer) => unreachable!(),
    };
    assert!(time < Duration::from_secs(7), "{time:?} instead of two periods of 2 s, and 2.4 s at the link's rate");
}

#[tokio::test(start_paused = true)]
async fn small_calls_overtake_again_when_the_round_trip_has_shrunk_during_bulk_work() {
    for latency_ms in [10, 50] {
        let cluster = Cluster::start().await;
        let peer = cluster.add_peer(1).await;
        peer.write_large(DRIVES, 0..DRIVES).await;
        cluster.network.set_rate(machine(100), 10 * MIB);
        // Several clients, so that the link is never idle.
        let reads = join_all((0..16).map(async |_| {
            loop {
                peer.read_large(1).await;
            }
        }));
        let small_call = async {
            cluster.network.set_latency(machine(100), machine(1), Duration::from_millis(latency_ms));
            sleep(Duration::from_secs(10)).await;
            cluster.network.set_latency(machine(100), machine(1), Duration::ZERO);
            sleep(Duration::from_secs(70)).await;
            time(echo(&peer.pool, OWNER, Class::Raft)).await
        };
        let time = tokio::select! {
            time = small_call => time,
            _ = reads => unreachable!(),
            () = cluster.gossip_with(&peer) => unreachable!(),
        };
        assert!(time < Duration::from_millis(30), "{latency_ms} ms: {time:?}");
    }
}
