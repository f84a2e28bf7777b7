//! One simulated machine: its disks, its clocks, and the loop that runs and restarts its node.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_cluster::DetectorConfig;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{ChunkStore, ClusterId, NodeId, watch};
use cairn_events::WebhookSink;
use cairn_gateway::GatewayConfig;
use cairn_journal::WriterMode;
use cairn_journal::files::reserve::Reserve;
use cairn_lsm::LsmSizes;
use cairn_metadata::{MetadataNode, SessionPolicy};
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::cluster_secret::ClusterSecret;
use cairn_node::config::credentials::Credentials;
use cairn_node::config::join_token::SharedSecret;
use cairn_node::config::log_retention::LogRetention;
use cairn_node::config::node::MetadataDriveSettings;
use cairn_node::environment::Environment;
use cairn_node::peers::MembershipProtocol;
use cairn_node::peers::secret_manager::PeerSecretManager;
use cairn_node::recovery::RecoveryOptions;
use cairn_node::start::NodeRuntime;
use cairn_node::start::member::{MemberOptions, Roles};
use cairn_node::start::storage_only::StorageNode;
use cairn_repair::RepairConfig;
use cairn_state_machine::rows::lifecycle::Day;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, FileOperation, Snapshot};
use cairn_test_support::simulated_network::SimulatedNetwork;
use sha2::{Digest, Sha256};
use tokio::time::sleep;

use super::clock::MachineClock;
use super::disks::Disks;
use super::key_service::KeyServiceLink;
use super::latency::Latency;
use super::power::{Power, PoweredFiles, PoweredNetwork};
use super::trace::Trace;
use crate::client::Client;

/// Delay before a failed node restarts.
const REBOOT_DELAY: Duration = Duration::from_secs(1);

/// Time allowed for the tasks of a powered-off node to exit.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(60);

/// An unreachable node is declared dead after this long.
const GRACE: Duration = Duration::from_secs(6);

/// The production value of [`GRACE`].
const PRODUCTION_GRACE: Duration = Duration::from_secs(15 * 60);

pub const CLUSTER_SECRET: [u8; 32] = [7; 32];

/// The mount point of each machine's first drive.
pub const DRIVE: &str = "/drive";

/// The mount point of the disk that holds the witness. The other files of a state directory are not simulated.
const STATE: &str = "/state";

#[derive(Debug)]
pub struct SharedState {
    pub seed: u64,
    pub machines: usize,
    /// Use production timeouts instead of shortened ones.
    pub production_timeouts: bool,
    pub network: SimulatedNetwork,
    pub trace: Trace,
    pub webhook: Arc<dyn WebhookSink>,
    pub remote_site: Arc<dyn cairn_s3_client::S3Transport>,
}

#[derive(Debug, Clone)]
pub struct RunningNode {
    pub s3: Client,
    /// A metadata client, as admin operations use it.
    pub log: cairn_metadata::Client,
    pub metadata: MetadataNode,
    pub power: Power,
    pub repair: cairn_repair::StatusTracker,
    /// The node's own drives.
    pub drives: Vec<Weak<dyn ChunkStore>>,
}

pub struct Machine {
    pub number: usize,
    pub clock: Arc<MachineClock>,
    /// Disks other than the first.
    pub disks: Disks,
    pub latency: Latency,
    /// A lost machine cannot be started.
    pub is_lost: Cell<bool>,
    /// If set, the next start uses buffers so small that even a short run flushes, compacts, purges the log and misses the
    /// caches.
    pub has_small_buffers: Cell<bool>,
    /// If set, the next start uses runs so small that a few hundred rows form several LSM levels, with a manifest.
    pub has_small_runs: Cell<bool>,
    pub key_service: KeyServiceLink,
    /// The name of the default key in `key_service`. Takes effect at the next start.
    pub default_key: Cell<Option<&'static str>>,
    pub has_key_file: Cell<bool>,
    /// Takes effect at the next start.
    pub lifecycle_day: Cell<Day>,
    /// Whether the node starts as a storage-only node next time.
    pub storage_only: Cell<bool>,
    /// Cleared for a voter without chunks. Takes effect at the next start.
    pub stores_chunks: Cell<bool>,
    /// The zone with which the node registers.
    pub zone: Cell<&'static str>,
    /// Set while a storage-only node runs and is registered.
    pub storage_node: Cell<Option<NodeId>>,
    drives: RefCell<Vec<PathBuf>>,
    /// Takes effect at the next start.
    pub metadata_drives: RefCell<Vec<PathBuf>>,
    /// Takes effect at the next start.
    pub backup: Cell<cairn_backup::BackupConfig>,
    /// The highest state machine version that the node supports. Takes effect at the next start.
    pub state_machine_version: Cell<u8>,
    env: Rc<SharedState>,
    disk: RefCell<FaultyFs>,
    disks_created: Cell<u64>,
    boots: Cell<u64>,
    is_bootstrapped: Cell<bool>,
    power: RefCell<Power>,
    switched_on: watch::Sender<bool>,
    running: watch::Sender<Option<RunningNode>>,
}

enum ExitReason {
    PowerCut,
    Failed(String),
    Stopped,
}

pub fn ip(number: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, u8::try_from(number + 1).unwrap()))
}

pub fn address(number: usize) -> SocketAddr {
    SocketAddr::new(ip(number), 7000)
}

fn derive_seed(seed: u64, kind: &str, numbers: [u64; 2]) -> u64 {
    let digest = Sha256::digest(format!("{kind} {seed} {numbers:?}"));
    u64::from_be_bytes(digest[..8].try_into().expect("eight bytes"))
}

impl Machine {
    /// Creates a powered-off machine whose disk is empty or restored from a snapshot.
    pub fn new(number: usize, env: Rc<SharedState>, clock: Arc<MachineClock>, snapshot: Option<Snapshot>) -> Self {
        let (is_bootstrapped, off) = (snapshot.is_some(), Power::default());
        off.cut();
        let seed = derive_seed(env.seed, "disk", [number as u64, 0]);
        let disk = FaultyFs::from_snapshot(seed, FaultPlan::default(), snapshot.unwrap_or_default());
        let disks = Disks::default();
        disks.mount(Path::new(STATE), derive_seed(env.seed, "state", [number as u64, 0]));
        Self {
            number,
            clock,
            disks,
            latency: Latency::new(derive_seed(env.seed, "latency", [number as u64, 0])),
            is_lost: Cell::new(false),
            has_small_buffers: Cell::new(false),
            has_small_runs: Cell::new(false),
            key_service: KeyServiceLink::default(),
            default_key: Cell::new(None),
            has_key_file: Cell::new(true),
            lifecycle_day: Cell::default(),
            storage_only: Cell::new(false),
            stores_chunks: Cell::new(true),
            zone: Cell::new(""),
            storage_node: Cell::new(None),
            drives: RefCell::new(vec![PathBuf::from(DRIVE)]),
            metadata_drives: RefCell::default(),
            backup: Cell::new(crate::rare_backups()),
            state_machine_version: Cell::new(cairn_state_machine::STATE_MACHINE_VERSION),
            env,
            disk: RefCell::new(disk),
            disks_created: Cell::new(1),
            boots: Cell::new(0),
            is_bootstrapped: Cell::new(is_bootstrapped),
            power: RefCell::new(off),
            switched_on: watch::Sender::default(),
            running: watch::Sender::default(),
        }
    }

    pub fn running(&self) -> Option<RunningNode> {
        self.running.borrow().clone()
    }

    pub async fn wait_until_running(&self) -> RunningNode {
        let mut running = self.running.subscribe();
        let running = running.wait_for(Option::is_some).await.expect("the machine owns the sender").clone();
        running.expect("the wait checked for Some")
    }

    pub fn disk(&self) -> FaultyFs {
        self.disk.borrow().clone()
    }

    /// Whether the machine is switched on. Its node may not be running yet.
    pub fn is_switched_on(&self) -> bool {
        *self.switched_on.borrow()
    }

    pub fn start(&self) {
        self.switched_on.replace(!self.is_lost.get());
    }

    /// The number of boots so far if the power is off, and otherwise `None`.
    pub fn off_since_boot(&self) -> Option<u64> {
        self.power.borrow().is_off().then(|| self.boots.get())
    }

    /// Shuts the node down gracefully.
    pub fn stop(&self) {
        self.switched_on.replace(false);
    }

    /// Cuts power immediately. A write in progress may be torn.
    pub fn cut_power(&self) {
        self.switched_on.replace(false);
        if !self.power.borrow().is_off() {
            self.disk().power_off_after(0);
            self.disks.cut_power();
            self.env.network.crash(ip(self.number));
            self.power.borrow().cut();
        }
    }

    /// Cuts power during a write or sync, after `operations` others have completed.
    pub fn cut_power_after(&self, operations: u64) {
        let left = AtomicU64::new(operations);
        let (disk, power, network, at) =
            (self.disk(), self.power.borrow().clone(), self.env.network.clone(), ip(self.number));
        let switched_on = self.switched_on.clone();
        self.disk().before_each(move |operation, _| {
            if operation == FileOperation::Read || power.is_off() {
                return;
            }
            if left.load(Ordering::Relaxed) > 0 {
                left.fetch_sub(1, Ordering::Relaxed);
                return;
            }
            switched_on.replace(false);
            disk.power_off_after(0);
            network.crash(at);
            power.cut();
        });
    }

    /// Replaces the first disk with an empty one. The machine must be off.
    pub fn replace_disk(&self) {
        self.restore_disk(Snapshot::default());
    }

    /// Replaces the first disk with one that has this content. The machine must be off.
    pub fn restore_disk(&self, snapshot: Snapshot) {
        assert!(!self.is_switched_on(), "the machine is off");
        self.disk().stop_faults();
        self.disk.replace(FaultyFs::from_snapshot(self.disk_seed(), FaultPlan::default(), snapshot));
    }

    fn disk_seed(&self) -> u64 {
        let number = self.disks_created.replace(self.disks_created.get() + 1);
        derive_seed(self.env.seed, "disk", [self.number as u64, number])
    }

    /// Adds an empty disk and returns its mount point.
    pub fn add_disk(&self) -> PathBuf {
        let at = PathBuf::from(format!("/disk-{}", self.disks_created.get()));
        self.disks.mount(&at, self.disk_seed());
        at
    }

    /// The disk of each drive.
    pub fn all_disks(&self) -> Vec<FaultyFs> {
        self.drives.borrow().iter().map(|drive| self.disks.disk_for(drive).unwrap_or_else(|| self.disk())).collect()
    }

    pub fn has_several_drives(&self) -> bool {
        self.drives.borrow().len() > 1
    }

    /// Adds a drive to the node's configuration, replacing `old` if given.
    pub fn configure_drive(&self, old: Option<&Path>, fresh: &Path) {
        let mut drives = self.drives.borrow_mut();
        drives.retain(|drive| Some(&**drive) != old);
        drives.push(fresh.to_owned());
    }

    /// Runs the node while the machine is switched on, and restarts it after a failure.
    pub async fn run(&self) {
        let mut switched_on = self.switched_on.subscribe();
        loop {
            switched_on.wait_for(|switched_on| *switched_on).await.expect("the machine owns the sender");
            let power = Power::default();
            self.power.replace(power.clone());
            let boot = self.boots.replace(self.boots.get() + 1);
            let end = match self.storage_only.get() {
                true => Box::pin(self.run_storage_only(boot, &power)).await,
                false => self.run_once(boot, &power).await,
            };
            self.running.replace(None);
            let description = match &end {
                ExitReason::PowerCut => "loses its power".to_owned(),
                ExitReason::Failed(reason) => format!("fails: {reason}"),
                ExitReason::Stopped => "has stopped".to_owned(),
            };
            self.env.trace.note(&format!("machine {} {description}", self.number));
            power.cut();
            if matches!(end, ExitReason::Stopped) {
                continue;
            }
            self.env.network.crash(ip(self.number));
            self.disk().crash();
            self.disks.crash();
            if matches!(end, ExitReason::Failed(_)) {
                sleep(REBOOT_DELAY).await;
            }
        }
    }

    async fn run_once(&self, boot: u64, power: &Power) -> ExitReason {
        let joining = Box::pin(NodeRuntime::join(
            self.environment(boot, power),
            self.options(power),
            self.repair_config(),
            GatewayConfig {
                master_keys: self.key_service.master_keys(
                    self.has_key_file.get(),
                    self.default_key.get(),
                    self.clock.clone(),
                ),
                ..GatewayConfig::default()
            },
        ));
        let node_runtime = tokio::select! {
            biased;
            () = power.wait_until_off() => return ExitReason::PowerCut,
            () = self.wait_until_switched_off() => return ExitReason::PowerCut,
            joined = joining => match joined {
                Ok(node_runtime) => node_runtime,
                Err(error) => return ExitReason::Failed(format!("{error:#}")),
            }
        };
        self.is_bootstrapped.set(true);
        self.env.trace.note(&format!("machine {} serves", self.number));
        let s3 = Client { gateway: node_runtime.gateway().clone(), credentials: node_runtime.credentials().clone() };
        let (log, metadata) = (node_runtime.client().clone(), node_runtime.metadata().clone());
        // After an injected read error, continue with an empty list of drives.
        let registered = cairn_repair::scan::drive_states(&log.read_stale()).unwrap_or_default();
        let own = registered.into_iter().filter(|(_, row)| row.node == node_runtime.node());
        let drives =
            own.filter_map(|(drive, _)| Some(Arc::downgrade(&node_runtime.drives().get(drive).ok()?))).collect();
        let repair = node_runtime.repair_status().clone();
        self.running.replace(Some(RunningNode { s3, log, metadata, power: power.clone(), repair, drives }));
        let end = tokio::select! {
            biased;
            () = power.wait_until_off() => ExitReason::PowerCut,
            failure = node_runtime.failed() => ExitReason::Failed(failure.to_string()),
            // The node was removed as a voter while it was unreachable.
            dismissed = node_runtime.removed() => ExitReason::Failed(dismissed.to_string()),
            () = self.wait_until_switched_off() => ExitReason::Stopped,
        };
        self.running.replace(None);
        if !matches!(end, ExitReason::Stopped) {
            power.cut();
            self.abandon(node_runtime);
            return end;
        }
        let stopping = Box::pin(node_runtime.stop());
        tokio::select! {
            biased;
            () = power.wait_until_off() => ExitReason::PowerCut,
            stopped = stopping => match stopped {
                Ok(()) => ExitReason::Stopped,
                Err(error) => ExitReason::Failed(format!("{error:#}")),
            }
        }
    }

    async fn run_storage_only(&self, boot: u64, power: &Power) -> ExitReason {
        let failed = |error: anyhow::Error| ExitReason::Failed(format!("{error:#}"));
        let options = MemberOptions { roles: Roles::STORAGE_ONLY, ..self.options(power) };
        let (node, unregistered) = match StorageNode::start(self.environment(boot, power), options).await {
            Ok(started) => started,
            Err(error) => return failed(error),
        };
        let serving = async {
            node.register(unregistered).await?;
            self.env.trace.note(&format!("machine {} stores chunks", self.number));
            self.storage_node.set(Some(node.node()));
            Err::<Infallible, _>(node.maintain().await)
        };
        let end = tokio::select! {
            biased;
            () = power.wait_until_off() => ExitReason::PowerCut,
            Err(error) = serving => failed(error.into()),
            () = self.wait_until_switched_off() => ExitReason::Stopped,
        };
        self.storage_node.set(None);
        if !matches!(end, ExitReason::Stopped) {
            power.cut();
            tokio::spawn(async move { drop(tokio::time::timeout(ABANDON_TIMEOUT, node.stop()).await) });
            return end;
        }
        tokio::select! {
            biased;
            () = power.wait_until_off() => ExitReason::PowerCut,
            stopped = node.stop() => stopped.map_or_else(|error| failed(error.into()), |()| end),
        }
    }

    /// Runs an offline command while the node is stopped. Returns `None` if the power is cut after `writes` disk operations.
    pub async fn run_offline<T>(
        &self,
        writes: Option<u64>,
        command: impl AsyncFnOnce(&Environment, RecoveryOptions) -> T,
    ) -> Option<T> {
        assert!(!self.is_switched_on(), "the node is stopped");
        let (power, boot) = (Power::default(), self.boots.replace(self.boots.get() + 1));
        self.power.replace(power.clone());
        writes.into_iter().for_each(|writes| self.cut_power_after(writes));
        let MemberOptions { dirs, metadata_drives, cluster, secret, network, .. } = self.options(&power);
        let secret = Some(SharedSecret::Token(ClusterFile::new(cluster, secret)));
        let options = RecoveryOptions {
            is_drill: false,
            dirs,
            metadata_drives,
            secret,
            peers: (0..self.env.machines).map(address).collect(),
            network,
        };
        let env = self.environment(boot, &power);
        let result = tokio::select! {
            biased;
            () = power.wait_until_off() => None,
            result = Box::pin(command(&env, options)) => (!power.is_off()).then_some(result),
        };
        // Cut the power, to check that everything that the command reported as done is durable.
        self.cut_power();
        sleep(REBOOT_DELAY).await;
        self.disk().crash();
        self.disks.crash();
        self.disk().stop_faults();
        result
    }

    /// Deletes the log and the runs, including those that a full disk has put into its reserve. The machine must be off.
    pub fn destroy_metadata(&self) {
        use cairn_journal::FileSystem as _;
        for drive in self.drives.borrow().iter() {
            let disk = self.disks.disk_for(drive).unwrap_or_else(|| self.disk());
            let files = Reserve::load(disk.shared(), drive).unwrap();
            for dir in ["log", "runs"].map(|dir| drive.join(dir)) {
                files.list(&dir).unwrap().iter().for_each(|entry| files.remove(&dir.join(&entry.name)).unwrap());
                files.sync_dir(&dir).unwrap();
            }
        }
    }

    /// The number of log and run files on the first disk.
    pub fn metadata_files(&self) -> usize {
        use cairn_journal::FileSystem as _;
        ["log", "runs"].iter().map(|dir| self.disk().list(&Path::new(DRIVE).join(dir)).unwrap().len()).sum()
    }

    fn repair_config(&self) -> RepairConfig {
        if self.env.production_timeouts {
            return RepairConfig::default();
        }
        // Some seeds compact stripes during the faults.
        let compact_interval = Duration::from_secs(if matches!(self.env.seed % 7, 1..4) { 3 } else { 60 });
        let lifecycle_day = self.lifecycle_day.get();
        RepairConfig { unseen_node_grace: GRACE, compact_interval, lifecycle_day, ..RepairConfig::for_dev() }
    }

    async fn wait_until_switched_off(&self) {
        self.switched_on.subscribe().wait_for(|switched_on| !*switched_on).await.expect("the machine owns the sender");
    }

    /// Stops the tasks of a powered-off node in the background, so that they no longer use CPU time.
    fn abandon(&self, node_runtime: NodeRuntime) {
        tokio::spawn(async move { drop(tokio::time::timeout(ABANDON_TIMEOUT, Box::pin(node_runtime.stop())).await) });
    }

    fn environment(&self, boot: u64, power: &Power) -> Environment {
        let seed = derive_seed(self.env.seed, "life", [self.number as u64, boot]);
        let (mut memory, mut log_retention) = (cairn_node::memory::MemoryPlan::standard(), LogRetention::default());
        if self.has_small_buffers.get() {
            (memory.memtable, memory.log_cache) = (64 << 10, 16 << 10);
            (memory.block_cache, memory.head_cache) = (128 << 10, 4 << 10);
            log_retention.mib = Some(0);
        }
        if self.has_small_runs.get() {
            memory.memtable = 32 << 10;
            memory.tree = LsmSizes { run_bytes: 16 << 10, open_files: 8, run_set_bytes: 600, ..memory.tree };
        }
        Environment {
            imports: Default::default(),
            faults: Default::default(),
            jobs: Default::default(),
            state_dir: None,
            files: Arc::new(PoweredFiles {
                files: self.disk(),
                disks: self.disks.clone(),
                latency: self.latency.clone(),
                power: power.clone(),
            }),
            index_cache_mib: None,
            memory,
            clock: self.clock.clone(),
            entropy: SeededEntropy::new(seed),
            writer_mode: WriterMode::Task,
            log_retention,
            backup: self.backup.get(),
            webhooks: Some(self.env.webhook.clone()),
            s3_transport: Some(self.env.remote_site.clone()),
            coding_pool: None,
            host: Default::default(),
            is_temporary: false,
        }
    }

    fn options(&self, power: &Power) -> MemberOptions {
        let term = Duration::from_secs(12);
        MemberOptions {
            dirs: self.drives.borrow().clone(),
            metadata_drives: MetadataDriveSettings { dirs: self.metadata_drives.borrow().clone(), cache_only: false },
            witness_dir: Some(STATE.into()),
            cluster: ClusterId(0xCA18),
            secret: ClusterSecret::from_bytes(CLUSTER_SECRET),
            peer_secrets: PeerSecretManager::new(
                &ClusterFile::new(ClusterId(0xCA18), ClusterSecret::from_bytes([7; 32])),
                None,
                SeededEntropy::new(derive_seed(self.env.seed, "door", [self.number as u64, 0])),
            ),
            // A node that has lost its disk must not bootstrap a second cluster.
            form: self.number == 0 && !self.is_bootstrapped.get(),
            listen: address(self.number),
            advertised: address(self.number),
            seeds: cairn_node::peers::seeds::Seeds::fixed((0..self.env.machines).map(address)),
            expected_nodes: 0,
            s3: None,
            zone: self.zone.get().to_owned(),
            roles: Roles { storage: self.stores_chunks.get(), ..Roles::ALL },
            detector_config: DetectorConfig::new(
                Duration::from_millis(500),
                if self.env.production_timeouts { PRODUCTION_GRACE } else { GRACE },
            ),
            sessions: SessionPolicy { timeout: term, renew_interval_max: term / 6, renew_interval_min: term / 12 },
            protocol: MembershipProtocol::Heartbeats,
            startup: Arc::default(),
            network: Arc::new(PoweredNetwork {
                network: self.env.network.endpoint(ip(self.number)),
                power: power.clone(),
            }),
            root_key: cairn_node::start::root_key::RootKeySources {
                from_env: Some(Credentials { access_key: "simulated".into(), secret_key: "simulated-secret".into() }),
                ..Default::default()
            },
            state_machine_version: self.state_machine_version.get(),
            tls: false,
        }
    }

    /// Sets the fault plan of the first disk.
    pub fn plan(&self, plan: FaultPlan) {
        self.disk().set_plan(plan);
    }

    pub fn used_bytes(&self) -> u64 {
        use cairn_journal::FileSystem as _;
        let space = self.disk().space(Path::new(DRIVE));
        space.map_or(0, |space| space.total_bytes - space.available_bytes)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // Remove the `before_each` hook. It holds a reference to its own disk, so the disk would never be freed.
        self.disk().stop_faults();
    }
}
