//! Commit throughput and latency with three voters in one process, over loopback TCP and real files. Each voter keeps
//! two copies of its log.
//!
//! ```text
//! cargo measure -p cairn --bench voters
//! CAIRN_BENCH_DIR=/mnt/disk cargo measure ...
//! ```

#[path = "../metadata/benches/node/mod.rs"]
#[expect(dead_code, reason = "other benchmarks use the single-voter helpers")]
mod node;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_cluster::network::tcp::TcpNetwork;
use cairn_cluster::{ConnectionKey, Listener, ListenerOptions, Pool, ServiceId, Services};
use cairn_core::entropy::SystemEntropy;
use cairn_core::{BucketId, ClusterId, DriveId, ExtentId, NodeId};
use cairn_journal::files::real::RealFs;
use cairn_metadata::{Client, MetadataNode, StartError, StartMode};
use cairn_node::peers::raft_transport::{RaftClient, RaftServer};
use cairn_state_machine::operation::{NewDrive, NewExtent, NewPlace};
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::{Operation, Outcome};

/// Log copies per voter, as configured for three voters and two parity chunks.
const COPIES: usize = 2;

const VOTERS: u64 = 3;

const ROUND: Duration = Duration::from_secs(4);

fn main() {
    let parent = std::env::var_os("CAIRN_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    let dir = tempfile::Builder::new().prefix("cairn-voters").tempdir_in(parent).expect("a directory to work in");
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("threads");
    println!("{VOTERS} voters, {COPIES} copies of the log each, in {}", dir.path().display());
    runtime.block_on(measure(dir.path()));
}

struct Voter {
    node: MetadataNode,
    calls: Arc<RaftServer>,
    _listener: Listener,
}

async fn measure(dir: &Path) {
    let (voters, clients) = form(dir).await;
    let bucket = node::bucket(&clients[0], "bench").await;
    for (what, clients) in [("all on the leader", &clients[..1]), ("on all three nodes", &clients[..])] {
        for count in [1, 8, 64, 512] {
            run_clients(&voters, clients, bucket, count, what).await;
        }
    }
    for client in clients {
        client.close().await;
    }
    for voter in voters {
        voter.calls.close();
        voter.node.close().await.expect("it closes");
    }
}

/// Forms a three-voter cluster with a client on each node. The first voter is the leader.
async fn form(dir: &Path) -> (Vec<Voter>, Vec<Client>) {
    let (mut pools, mut ends) = (Vec::new(), Vec::new());
    let key = ConnectionKey::derive(&[7; 32], ClusterId(1));
    for number in 1..=VOTERS {
        let calls = Arc::new(RaftServer::default());
        let options = ListenerOptions {
            node: NodeId(number),
            keys: key.clone().into(),
            address: SocketAddr::from(([127, 0, 0, 1], 0)),
            services: Services::default().with(ServiceId::RAFT, calls.clone()),
            memory_bytes: ListenerOptions::MEMORY_BYTES,
            links: Default::default(),
        };
        let listener = Listener::start(options, &TcpNetwork, SystemEntropy::shared()).await.expect("it listens");
        pools.push(Pool::new(NodeId(number), key.clone(), TcpNetwork::shared(), SystemEntropy::shared()));
        ends.push((calls, listener));
    }
    for pool in &pools {
        for (number, (_, listener)) in (1..).zip(&ends) {
            pool.set_address(NodeId(number), listener.address());
        }
    }
    let (mut voters, mut clients) = (Vec::<Voter>::new(), Vec::<Client>::new());
    for (number, ((calls, listener), pool)) in (1..).zip(ends.into_iter().zip(pools)) {
        let member = match clients.first() {
            None => 1,
            Some(client) => {
                let drives = vec![NewDrive { id: DriveId(100 + number), weight: 1, label: String::new() }];
                let register = Operation::RegisterNode { node: NodeId(number), zone: String::new(), drives };
                client.propose(vec![register]).await.expect("a response");
                client.admit(NodeId(number)).await.expect("a member")
            }
        };
        let node = start(&dir.join(format!("n{number}")), number, member, RaftClient::new(pool)).await;
        calls.serve(node.clone());
        if let Err(StartError::NotBootstrapped) = node.ready().await {
            node.bootstrap(node::bootstrap(NodeId(number), member)).await.expect("it forms");
            node.ready().await.expect("it is ready");
        }
        if let Some(client) = clients.first() {
            client.promote(member).await.expect("it votes");
        }
        clients.push(node.client(SessionKind::Gateway).await.expect("a session"));
        voters.push(Voter { node, calls, _listener: listener });
    }
    (voters, clients)
}

async fn start(dir: &Path, number: u64, member: u64, peers: Arc<RaftClient>) -> MetadataNode {
    let mut fixture = node::fixture(RealFs::shared(), dir, NodeId(number), member, COPIES);
    fixture.config.flush.memtable_bytes = node::MEMTABLE_BYTES;
    fixture.config.peers = peers;
    fixture.config.start_mode = if number == 1 { StartMode::Bootstrap } else { StartMode::Join };
    fixture.start().await.expect("the node starts").0
}

async fn put(client: &Client, bucket: BucketId, key: &str) {
    // Hold the ticket until the response arrives. A write whose ticket was dropped cannot be committed.
    let ticket = client.begin_write();
    let id = ExtentId { write: ticket.id(), ordinal: 0 };
    let extent = NewExtent { id, length: 64, place: NewPlace::Inline(vec![7; 64].into()), frames: None };
    let outcomes = client.propose(vec![node::put(bucket, key, extent, client.session())]).await.expect("a response");
    assert!(matches!(outcomes[..], [Outcome::Put { .. }]), "{outcomes:?}");
}

async fn run_clients(voters: &[Voter], clients: &[Client], bucket: BucketId, count: u64, what: &str) {
    let stop = Arc::new(AtomicBool::new(false));
    let before: Vec<_> = voters.iter().map(|voter| voter.node.status()).collect();
    let started = Instant::now();
    let tasks: Vec<_> = (0..count)
        .map(|n| {
            let client = clients[n as usize % clients.len()].clone();
            let (stop, what) = (stop.clone(), what.len());
            tokio::spawn(async move {
                let mut times = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let started = Instant::now();
                    put(&client, bucket, &format!("{what}/{count}/{n}/{}", times.len())).await;
                    times.push(started.elapsed());
                }
                times
            })
        })
        .collect();
    tokio::time::sleep(ROUND).await;
    stop.store(true, Ordering::Relaxed);
    let mut times = Vec::new();
    for task in tasks {
        times.extend(task.await.expect("a client"));
    }
    let elapsed = started.elapsed().as_secs_f64();
    times.sort_unstable();
    let at = |share: f64| times[((times.len() - 1) as f64 * share) as usize];
    let groups: Vec<String> = voters
        .iter()
        .zip(&before)
        .map(|(voter, before)| (voter.node.status().log.groups - before.log.groups) as f64 / times.len() as f64)
        .map(|groups| format!("{groups:.4}"))
        .collect();
    let (rate, entries) = (times.len() as f64 / elapsed, voters[0].node.status().last_index.0 - before[0].last_index.0);
    println!(
        "{count:>4} clients {what}: {rate:>8.0} commits/s, {:.1} an entry, syncs of each copy a commit {}, p50 {:.2?}, p99 {:.2?}",
        times.len() as f64 / entries as f64,
        groups.join(" "),
        at(0.5),
        at(0.99)
    );
}
