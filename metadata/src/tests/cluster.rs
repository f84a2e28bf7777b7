//! A simulated cluster with seeded message delay, message loss, partitions and power failures.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{ClusterId, DriveId, Entropy, NodeId};
use cairn_journal::files::faulty::{FaultPlan, FaultyFiles};
use cairn_lsm::{MemoryOverlays, RowsOptions};
use cairn_oplog::{LogDrive, LogIdentity, OpLog, Options, Shell, VoterId};
use cairn_state_machine::operation::NewDrive;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::{FUNCTION_VERSION, Operation, Outcome};
use futures::future::BoxFuture;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::world::{PausedClock, dir, form};
use crate::{
    Client, CutPolicy, HistoryPolicy, MetadataNode, NodeConfig, PeerCall, PeerError, Peers, Standing, StartError, Work,
};

const DRIVES: u64 = 3;
const COPIES: usize = 2;

pub(super) fn node_id(machine: usize) -> NodeId {
    NodeId(0xA0 + machine as u64)
}

/// The current behavior of the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Weather {
    pub(super) lost: u32,
    pub(super) late: Duration,
}

pub(super) const CALM: Weather = Weather { lost: 0, late: Duration::from_millis(2) };
pub(super) const STORM: Weather = Weather { lost: 100, late: Duration::from_millis(60) };

#[derive(Debug)]
struct State {
    nodes: BTreeMap<NodeId, MetadataNode>,
    parts: BTreeMap<NodeId, u8>,
    weather: Weather,
    random: StdRng,
    calls: BTreeMap<PeerCall, u64>,
}

#[derive(Debug, Clone)]
pub(super) struct Net(Arc<Mutex<State>>);

#[derive(Debug)]
struct End {
    from: NodeId,
    net: Net,
}

impl Net {
    fn new(seed: u64) -> Self {
        let random = StdRng::seed_from_u64(seed ^ 0x006e_6574);
        let (nodes, parts) = (BTreeMap::new(), BTreeMap::new());
        Self(Arc::new(Mutex::new(State { nodes, parts, weather: CALM, random, calls: BTreeMap::new() })))
    }

    pub(super) fn set_faults(&self, weather: Weather) {
        self.0.lock().unwrap().weather = weather;
    }

    /// Separates the named machines from all others. An empty list heals the partition.
    pub(super) fn part(&self, apart: &[usize]) {
        self.0.lock().unwrap().parts = apart.iter().map(|&machine| (node_id(machine), 1)).collect();
    }

    pub(super) fn calls(&self) -> u64 {
        self.0.lock().unwrap().calls.values().sum()
    }

    pub(super) fn calls_of(&self, call: PeerCall) -> u64 {
        self.0.lock().unwrap().calls.get(&call).copied().unwrap_or(0)
    }

    fn fate(&self, from: NodeId, to: NodeId) -> (Duration, bool) {
        let mut state = self.0.lock().unwrap();
        let late = u64::try_from(state.weather.late.as_millis()).unwrap();
        let late = state.random.random_range(0..=late);
        let lost = state.weather.lost;
        let lost = state.random.random_range(0..1000) < lost;
        let part = |node| state.parts.get(&node).copied().unwrap_or(0);
        (Duration::from_millis(late), !lost && part(from) == part(to))
    }

    fn node(&self, id: NodeId) -> Option<MetadataNode> {
        self.0.lock().unwrap().nodes.get(&id).cloned()
    }
}

impl Peers for End {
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
            let (late, arrives) = net.fate(from, to);
            tokio::time::sleep(late).await;
            if !arrives {
                tokio::time::sleep_until(begin + deadline).await;
                return Err(lost("a call"));
            }
            let node = net.node(to).ok_or_else(|| lost("the connection"))?;
            let (reply, answer) = oneshot::channel();
            let asked = node.clone();
            // A delivered request is handled even if the caller has stopped waiting.
            node.inner.tasks.spawn(async move { drop(reply.send(asked.answer(call, body).await)) });
            drop(node);
            let answer = match tokio::time::timeout_at(begin + deadline, answer).await {
                Ok(Ok(answer)) => answer?,
                Ok(Err(_)) | Err(_) => return Err(lost("a response")),
            };
            let (late, arrives) = net.fate(to, from);
            tokio::time::sleep(late).await;
            if !arrives {
                tokio::time::sleep_until(begin + deadline).await;
                return Err(lost("a reply"));
            }
            Ok(answer)
        })
    }
}

/// A disk and, while it is running, its node.
pub(super) struct Machine {
    pub(super) files: FaultyFiles,
    pub(super) member: u64,
    pub(super) standing: Standing,
    pub(super) running: Option<MetadataNode>,
    pub(super) function: u8,
    /// The wall clock offset in milliseconds.
    pub(super) clock_ahead: Arc<AtomicU64>,
    lives: u64,
}

pub(super) struct Cluster {
    pub(super) seed: u64,
    pub(super) net: Net,
    pub(super) machines: Vec<Machine>,
    pub(super) history_bytes: u64,
    /// The state machine version of machines that are added later.
    pub(super) function: u8,
    pub(super) scrub_every: Duration,
    forgetful: bool,
    entropy: Arc<SeededEntropy>,
}

fn blank_disk(seed: u64) -> FaultyFiles {
    let files = FaultyFiles::new(seed, FaultPlan::default());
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
            machines: Vec::new(),
            history_bytes: 1 << 30,
            function: FUNCTION_VERSION,
            scrub_every: Duration::from_secs(24 * 3600),
            forgetful: false,
            entropy: SeededEntropy::new(seed),
        };
        runtime.block_on(body(&mut cluster))
    }

    /// Adds a machine with empty drives.
    pub(super) fn add_machine(&mut self) -> usize {
        let files = blank_disk(self.seed + self.machines.len() as u64);
        let machine = Machine {
            files,
            member: 0,
            standing: Standing::Founder,
            running: None,
            function: self.function,
            clock_ahead: Arc::default(),
            lives: 0,
        };
        self.machines.push(machine);
        self.machines.len() - 1
    }

    /// Starts a machine's node without waiting for it to be ready.
    pub(super) async fn start(&mut self, number: usize) -> Result<MetadataNode, StartError> {
        let node = node_id(number);
        let (history_bytes, forgetful, scrub_every) = (self.history_bytes, self.forgetful, self.scrub_every);
        let machine = &mut self.machines[number];
        assert!(machine.running.is_none(), "machine {number} is already running");
        machine.lives += 1;
        let files = machine.files.shared();
        let wall = 1_000_000 + machine.lives * 1_000_000 + number as u64 * 77_000;
        let clock = Arc::new(PausedClock { start: Instant::now(), wall, ahead: machine.clock_ahead.clone() });
        let drives = (0..DRIVES).map(|n| LogDrive { id: DriveId(n), dir: dir(n), files: files.clone() }).collect();
        let identity = LogIdentity { cluster: ClusterId(7), node, voter: VoterId(machine.member) };
        let mut options = Options::new(clock.clone());
        options.formed = machine.standing == Standing::Member && !forgetful;
        options.copies_wanted = COPIES as u8;
        options.segment_bytes = 8 << 20;
        let entropy: Arc<dyn Entropy> = self.entropy.clone();
        let (log, recovered) = OpLog::open(drives, identity, options, entropy.clone(), Shell::Task)
            .await
            .map_err(|error| StartError::Log(error.into()))?;
        let rows =
            RowsOptions { files, overlays: Arc::new(MemoryOverlays), entropy: entropy.clone(), cache_bytes: 1 << 20 };
        let directories = (0..DRIVES).map(|drive| dir(drive).join("runs")).collect();
        let mut config = NodeConfig::new(node, machine.member, directories, COPIES);
        config.work = Work::Inline;
        config.standing = machine.standing;
        config.peers = Arc::new(End { from: node, net: self.net.clone() });
        config.cut = CutPolicy { overlay_bytes: 16 << 10, log_bytes: 32 << 10, garbage_age: Duration::from_secs(600) };
        config.history = HistoryPolicy { age: Duration::from_secs(3600), bytes: history_bytes };
        config.deadline = Duration::from_secs(5);
        config.piece_bytes = 1;
        config.function = machine.function;
        config.scrub_every = scrub_every;
        let started = MetadataNode::start(config, log, recovered, rows, clock, entropy).await?;
        machine.running = Some(started.clone());
        self.net.0.lock().unwrap().nodes.insert(node, started.clone());
        Ok(started)
    }

    /// Starts a wiped machine under its old member id with the log's own check disabled. Returns whether the node
    /// detects the lost log.
    pub(super) async fn start_forgetful(&mut self, number: usize) -> bool {
        self.forgetful = true;
        let started = self.start(number).await;
        self.forgetful = false;
        matches!(started, Err(StartError::Forgotten { member }) if member == self.machines[number].member)
    }

    pub(super) fn node(&self, number: usize) -> MetadataNode {
        self.machines[number].running.clone().unwrap_or_else(|| panic!("seed {}: {number} is down", self.seed))
    }

    /// Bootstraps machine 0 and adds the others as voters.
    pub(super) async fn form(&mut self, voters: usize) -> Client {
        let first = self.add_machine();
        self.machines[first].member = super::world::VOTER;
        let node = self.start(first).await.unwrap();
        assert!(matches!(node.ready().await, Err(StartError::NotFormed)));
        node.form(form()).await.unwrap();
        node.ready().await.unwrap();
        self.machines[first].standing = Standing::Member;
        let client = node.client(SessionKind::Gateway).await.unwrap();
        for _ in 1..voters {
            let machine = self.join(&client).await;
            client.seat(self.machines[machine].member).await.unwrap();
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
        self.machines[machine].standing = Standing::Newcomer;
        let node = self.start(machine).await.unwrap();
        super::world::within(self.seed, "a new member", node.ready()).await.unwrap();
        self.machines[machine].standing = Standing::Member;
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
