//! A simulated cluster with seeded message delay, message loss, partitions and power failures.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicI64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{ClusterId, DriveId, NodeId};
use cairn_lsm::LsmSizes;
use cairn_metadata::fixture::VoterFixture;
use cairn_metadata::{
    BlockingMode, Client, FlushPolicy, MetadataNode, PeerCall, PeerError, Peers, RetentionPolicy, StartError, StartMode,
};
use cairn_oplog::{LogIdentity, VoterId};
use cairn_state_machine::operation::NewDrive;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::{Operation, Outcome, STATE_MACHINE_VERSION};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use futures::future::BoxFuture;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::world::{PausedClock, bootstrap, dir};

pub(super) const DRIVES: u64 = 3;
const COPIES: usize = 2;

pub(super) fn node_id(machine: usize) -> NodeId {
    NodeId(0xA0 + machine as u64)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NetworkFaults {
    pub(super) loss_per_mille: u32,
    pub(super) delay_max: Duration,
}

pub(super) const RELIABLE: NetworkFaults = NetworkFaults { loss_per_mille: 0, delay_max: Duration::from_millis(2) };
pub(super) const LOSSY: NetworkFaults = NetworkFaults { loss_per_mille: 100, delay_max: Duration::from_millis(60) };

#[derive(Debug)]
struct State {
    nodes: BTreeMap<NodeId, MetadataNode>,
    partitions: BTreeMap<NodeId, u8>,
    faults: NetworkFaults,
    random: StdRng,
    calls: BTreeMap<PeerCall, u64>,
    run_bytes: u64,
    declined: Option<PeerCall>,
    has_empty_comparisons: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Net(Arc<Mutex<State>>);

#[derive(Debug)]
struct Endpoint {
    from: NodeId,
    net: Net,
}

impl Net {
    fn new(seed: u64) -> Self {
        let random = StdRng::seed_from_u64(seed ^ 0x006e_6574);
        let (nodes, partitions) = (BTreeMap::new(), BTreeMap::new());
        Self(Arc::new(Mutex::new(State {
            nodes,
            partitions,
            faults: RELIABLE,
            random,
            calls: BTreeMap::new(),
            run_bytes: 0,
            declined: None,
            has_empty_comparisons: false,
        })))
    }

    pub(super) fn set_faults(&self, faults: NetworkFaults) {
        self.0.lock().unwrap().faults = faults;
    }

    /// Separates the named machines from all others. An empty list heals the partition.
    pub(super) fn partition(&self, isolated: &[usize]) {
        self.0.lock().unwrap().partitions = isolated.iter().map(|&machine| (node_id(machine), 1)).collect();
    }

    /// Makes all nodes respond to a comparison as if they had nothing left to compare.
    pub(super) fn empty_comparisons(&self) {
        self.0.lock().unwrap().has_empty_comparisons = true;
    }

    /// Makes all nodes decline a call, as a release does that does not know it.
    pub(super) fn decline(&self, call: PeerCall) {
        self.0.lock().unwrap().declined = Some(call);
    }

    pub(super) fn calls(&self) -> u64 {
        self.0.lock().unwrap().calls.values().sum()
    }

    pub(super) fn calls_of(&self, call: PeerCall) -> u64 {
        self.0.lock().unwrap().calls.get(&call).copied().unwrap_or(0)
    }

    /// The bytes of runs that have been sent.
    pub(super) fn run_bytes(&self) -> u64 {
        self.0.lock().unwrap().run_bytes
    }

    fn sample_delivery(&self, from: NodeId, to: NodeId) -> (Duration, bool) {
        let mut state = self.0.lock().unwrap();
        let delay = u64::try_from(state.faults.delay_max.as_millis()).unwrap();
        let delay = state.random.random_range(0..=delay);
        let lost = state.faults.loss_per_mille;
        let lost = state.random.random_range(0..1000) < lost;
        let partition = |node| state.partitions.get(&node).copied().unwrap_or(0);
        (Duration::from_millis(delay), !lost && partition(from) == partition(to))
    }

    fn node(&self, id: NodeId) -> Option<MetadataNode> {
        self.0.lock().unwrap().nodes.get(&id).cloned()
    }
}

impl Peers for Endpoint {
    fn call(
        &self,
        to: NodeId,
        call: PeerCall,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let (from, net) = (self.from, self.net.clone());
        let lost = |what: &str| PeerError::Unreachable(format!("{what} was lost"));
        Box::pin(async move {
            let begin = Instant::now();
            // Tasks that are still running on a powered-off machine cannot send.
            net.node(from).ok_or_else(|| lost("the connection"))?;
            *net.0.lock().unwrap().calls.entry(call).or_default() += 1;
            let (delay, arrives) = net.sample_delivery(from, to);
            tokio::time::sleep(delay).await;
            if !arrives {
                tokio::time::sleep_until(begin + deadline).await;
                return Err(lost("a call"));
            }
            let node = net.node(to).ok_or_else(|| lost("the connection"))?;
            if net.0.lock().unwrap().declined == Some(call) {
                return Err(PeerError::Rejected("no such method".into()));
            }
            if call == PeerCall::Compare && net.0.lock().unwrap().has_empty_comparisons {
                // Fake the response: the format version, the length of the header, and a fingerprint that has only the index 0.
                return Ok(Bytes::from(vec![body[0], 0, 0, 0, 2, 0x81, 0]));
            }
            let (reply, response) = oneshot::channel();
            let target = node.clone();
            // A delivered request is handled even if the caller has stopped waiting.
            node.inner.tasks.spawn(async move { drop(reply.send(target.handle_rpc(call, body).await)) });
            drop(node);
            let response = match tokio::time::timeout_at(begin + deadline, response).await {
                Ok(Ok(response)) => response?,
                Ok(Err(_)) | Err(_) => return Err(lost("a response")),
            };
            if call == PeerCall::Run {
                let header_bytes = 5 + u32::from_be_bytes(response[1..5].try_into().unwrap());
                net.0.lock().unwrap().run_bytes += response.len() as u64 - u64::from(header_bytes);
            }
            let (delay, arrives) = net.sample_delivery(to, from);
            tokio::time::sleep(delay).await;
            if !arrives {
                tokio::time::sleep_until(begin + deadline).await;
                return Err(lost("a reply"));
            }
            Ok(response)
        })
    }
}

/// A disk and, while it is running, its node.
pub(super) struct Machine {
    pub(super) files: FaultyFs,
    pub(super) member: u64,
    pub(super) start_mode: StartMode,
    pub(super) running: Option<MetadataNode>,
    pub(super) machine_version: u8,
    /// The wall clock offset in milliseconds.
    pub(super) clock_ahead: Arc<AtomicI64>,
    starts: u64,
}

pub(super) struct Cluster {
    /// If set, all clocks are synchronized, and had this reading at this instant. Otherwise the clocks differ, and jump at each
    /// restart.
    pub(super) synchronized: Option<(Instant, u64)>,
    pub(super) founder_clock_ahead: i64,
    pub(super) seed: u64,
    pub(super) net: Net,
    pub(super) machines: Vec<Machine>,
    pub(super) history_bytes: u64,
    /// The state machine version of machines that are added later.
    pub(super) machine_version: u8,
    pub(super) scrub_interval: Duration,
    pub(super) sizes: LsmSizes,
    pub(super) runs_in_flight: usize,
    expect_empty_log: bool,
    entropy: Arc<SeededEntropy>,
}

fn blank_disk(seed: u64) -> FaultyFs {
    let files = FaultyFs::new(seed, FaultPlan::default());
    for drive in 0..DRIVES {
        files.shared().create_dir_all(&dir(drive).join("runs")).unwrap();
        files.shared().sync_dir(&dir(drive)).unwrap();
        files.shared().sync_dir(&PathBuf::from("/")).unwrap();
    }
    files
}

impl Cluster {
    /// Runs a seeded test on simulated time.
    pub(super) fn run<T>(seed: u64, body: impl AsyncFnOnce(&mut Self) -> T) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let mut cluster = Self {
            seed,
            net: Net::new(seed),
            synchronized: None,
            founder_clock_ahead: 0,
            machines: Vec::new(),
            history_bytes: 1 << 30,
            machine_version: STATE_MACHINE_VERSION,
            scrub_interval: Duration::from_secs(24 * 3600),
            sizes: LsmSizes::default(),
            runs_in_flight: 8,
            expect_empty_log: false,
            entropy: SeededEntropy::new(seed),
        };
        runtime.block_on(async {
            let result = body(&mut cluster).await;
            // Break the reference cycle between the nodes and the network, which would keep the disks of every seed in memory.
            cluster.net.0.lock().unwrap().nodes.clear();
            result
        })
    }

    pub(super) fn add_machine(&mut self) -> usize {
        let files = blank_disk(self.seed + self.machines.len() as u64);
        let machine = Machine {
            files,
            member: 0,
            start_mode: StartMode::Bootstrap,
            running: None,
            machine_version: self.machine_version,
            clock_ahead: Arc::default(),
            starts: 0,
        };
        self.machines.push(machine);
        self.machines.len() - 1
    }

    /// Starts a machine's node without waiting for it to be ready.
    pub(super) async fn start(&mut self, number: usize) -> Result<MetadataNode, StartError> {
        let node = node_id(number);
        let (history_bytes, expect_empty_log, scrub_interval) =
            (self.history_bytes, self.expect_empty_log, self.scrub_interval);
        let machine = &mut self.machines[number];
        assert!(machine.running.is_none(), "machine {number} is already running");
        machine.starts += 1;
        let files = machine.files.shared();
        let wall = 1_000_000 + machine.starts * 1_000_000 + number as u64 * 77_000;
        let (start, wall) = self.synchronized.unwrap_or((Instant::now(), wall));
        let clock = Arc::new(PausedClock { start, wall, ahead: machine.clock_ahead.clone() });
        let identity = LogIdentity { cluster: ClusterId(7), node, voter: VoterId(machine.member) };
        let mut fixture =
            VoterFixture::new(identity, files, Path::new("/"), DRIVES, COPIES, clock, self.entropy.clone());
        fixture.log.initialized = machine.start_mode == StartMode::Restart && !expect_empty_log;
        fixture.log.segment_bytes = 8 << 20;
        fixture.rows.sizes = self.sizes;
        let config = &mut fixture.config;
        // As in `World`, each write of a register is one small row.
        config.trail.keep_days = 0;
        config.blocking = BlockingMode::Inline;
        config.start_mode = machine.start_mode;
        config.peers = Arc::new(Endpoint { from: node, net: self.net.clone() });
        config.flush =
            FlushPolicy { memtable_bytes: 16 << 10, log_bytes: 2 << 20, garbage_age: Duration::from_secs(600) };
        config.retention = RetentionPolicy { age: Duration::from_secs(3600), bytes: history_bytes };
        config.request_timeout = Duration::from_secs(5);
        (config.piece_bytes, config.runs_in_flight) = (1, self.runs_in_flight);
        config.version_max = machine.machine_version;
        config.scrub_interval = scrub_interval;
        let (started, _) = fixture.start().await?;
        machine.running = Some(started.clone());
        self.net.0.lock().unwrap().nodes.insert(node, started.clone());
        Ok(started)
    }

    /// Starts a wiped machine under its old member id, with the operation log's own check for lost data disabled. Returns whether
    /// the metadata node still detects the loss.
    pub(super) async fn start_with_lost_log(&mut self, number: usize) -> bool {
        self.expect_empty_log = true;
        let started = self.start(number).await;
        self.expect_empty_log = false;
        matches!(started, Err(StartError::LogLost { member }) if member == self.machines[number].member)
    }

    pub(super) fn node(&self, number: usize) -> MetadataNode {
        self.machines[number].running.clone().unwrap_or_else(|| panic!("seed {}: {number} is down", self.seed))
    }

    /// Bootstraps machine 0 and adds the others as voters.
    pub(super) async fn bootstrap(&mut self, voters: usize) -> Client {
        let first = self.add_machine();
        self.machines[first].clock_ahead = Arc::new(self.founder_clock_ahead.into());
        self.machines[first].member = super::world::VOTER;
        let node = self.start(first).await.unwrap();
        assert!(matches!(node.ready().await, Err(StartError::NotBootstrapped)));
        node.bootstrap(bootstrap()).await.unwrap();
        node.ready().await.unwrap();
        self.machines[first].start_mode = StartMode::Restart;
        let client = node.client(SessionKind::Gateway).await.unwrap();
        for _ in 1..voters {
            let machine = self.join(&client).await;
            client.promote(self.machines[machine].member).await.unwrap();
        }
        client
    }

    /// Adds a new machine as a learner.
    pub(super) async fn join(&mut self, client: &Client) -> usize {
        let machine = self.add_machine();
        let drives = vec![NewDrive { id: DriveId(100 + machine as u64), weight: 1, label: String::new() }];
        let register = Operation::RegisterNode { node: node_id(machine), zone: String::new(), drives };
        assert_eq!(client.propose(vec![register]).await.unwrap(), [Outcome::Done]);
        self.rejoin(client, machine).await;
        machine
    }

    /// Adds a machine with an empty disk under a new member id.
    pub(super) async fn rejoin(&mut self, client: &Client, machine: usize) {
        self.machines[machine].member = client.admit(node_id(machine)).await.unwrap();
        self.machines[machine].start_mode = StartMode::Join;
        let node = self.start(machine).await.unwrap();
        super::world::within(self.seed, "a new member", node.ready()).await.unwrap();
        self.machines[machine].start_mode = StartMode::Restart;
    }

    /// Simulates a power failure.
    pub(super) async fn kill(&mut self, number: usize) {
        let Some(node) = self.machines[number].running.take() else { return };
        self.net.0.lock().unwrap().nodes.remove(&node_id(number));
        // From here on, no remaining task can write to the disk.
        self.machines[number].files.power_off_after(0);
        node.inner.tasks.stopping().cancel();
        drop(node.inner.raft.shutdown().await);
        super::world::within(self.seed, "a power cut", node.inner.tasks.stop()).await;
        self.machines[number].files.crash();
    }

    /// Replaces the machine's drives with empty ones.
    pub(super) fn wipe(&mut self, number: usize) {
        assert!(self.machines[number].running.is_none());
        self.machines[number].files = blank_disk(self.seed + 1000 + number as u64);
    }

    /// Waits for a leader that a quorum confirms, and returns its machine.
    pub(super) async fn leader(&self) -> usize {
        super::world::within(self.seed, "a leader", async {
            loop {
                let running = || self.machines.iter().enumerate().filter_map(|(n, m)| Some((n, m.running.clone()?)));
                for (number, node) in running() {
                    let status = node.status();
                    if status.leader == Some(status.voter) && node.inner.leader.read_index().await.is_ok() {
                        return number;
                    }
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        })
        .await
    }
}
