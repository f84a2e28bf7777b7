//! One simulated machine: its disks, its clocks, and the loop that runs and restarts its node.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_cluster::Detection;
use cairn_cluster::network::simulated::SimulatedNetwork;
use cairn_core::ClusterId;
use cairn_core::entropy::SeededEntropy;
use cairn_core::follow;
use cairn_gateway::GatewayConfig;
use cairn_journal::Shell;
use cairn_journal::files::faulty::{FaultPlan, FaultyFiles, Operation, Snapshot};
use cairn_lsm::MemoryOverlays;
use cairn_metadata::{MetadataNode, SessionPolicy};
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::cluster_secret::ClusterSecret;
use cairn_node::config::credentials::Credentials;
use cairn_node::config::log_retention::History;
use cairn_node::environment::Parts;
use cairn_node::peers::Hearing;
use cairn_node::peers::secret_manager::Doorkeeper;
use cairn_node::runtime::Assembly;
use cairn_node::runtime::member::{MemberOptions, Roles};
use cairn_repair::RepairConfig;
use sha2::{Digest, Sha256};
use tokio::time::sleep;

use super::clock::MachineClock;
use super::disks::Disks;
use super::power::{Power, PoweredFiles, PoweredNetwork};
use super::trace::Trace;
use crate::client::Client;

/// Delay before a failed node restarts.
const REBOOT: Duration = Duration::from_secs(1);

/// Time allowed for the tasks of a powered-off node to exit.
const LAST_BREATH: Duration = Duration::from_secs(60);

/// An unreachable node is declared dead after this long.
const GRACE: Duration = Duration::from_secs(6);

/// The production value of [`GRACE`].
const GRACE_IN_EARNEST: Duration = Duration::from_secs(15 * 60);

/// The mount point of each machine's first drive.
const DRIVE: &str = "/drive";

/// State shared by all machines.
#[derive(Debug)]
pub struct Site {
    pub seed: u64,
    pub machines: usize,
    /// Use production timeouts instead of shortened ones.
    pub in_earnest: bool,
    pub network: SimulatedNetwork,
    pub trace: Trace,
}

/// Handles to a running node.
#[derive(Debug, Clone)]
pub struct Running {
    pub s3: Client,
    /// A metadata client, as admin operations use it.
    pub log: cairn_metadata::Client,
    pub metadata: MetadataNode,
    pub power: Power,
}

pub struct Machine {
    pub number: usize,
    pub clock: Arc<MachineClock>,
    /// Disks other than the first.
    pub disks: Disks,
    /// The drive directories in the node's configuration.
    drives: RefCell<Vec<PathBuf>>,
    site: Rc<Site>,
    disk: RefCell<FaultyFiles>,
    disks_made: Cell<u64>,
    lives: Cell<u64>,
    has_formed: Cell<bool>,
    power: RefCell<Power>,
    wanted: follow::Sender<bool>,
    running: follow::Sender<Option<Running>>,
}

enum End {
    PowerCut,
    Failed(String),
    Stopped,
}

pub fn ip(number: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, u8::try_from(number + 1).unwrap()))
}

fn address(number: usize) -> SocketAddr {
    SocketAddr::new(ip(number), 7000)
}

/// Derives an independent seed for one component.
fn own_seed(seed: u64, kind: &str, numbers: [u64; 2]) -> u64 {
    let digest = Sha256::digest(format!("{kind} {seed} {numbers:?}"));
    u64::from_be_bytes(digest[..8].try_into().expect("eight bytes"))
}

impl Machine {
    /// Creates a powered-off machine whose disk is empty or restored from a snapshot.
    pub fn new(number: usize, site: Rc<Site>, clock: Arc<MachineClock>, holds: Option<Snapshot>) -> Self {
        let (has_formed, off) = (holds.is_some(), Power::default());
        off.cut();
        let seed = own_seed(site.seed, "disk", [number as u64, 0]);
        let disk = FaultyFiles::from_snapshot(seed, FaultPlan::default(), holds.unwrap_or_default());
        Self {
            number,
            clock,
            disks: Disks::default(),
            drives: RefCell::new(vec![PathBuf::from(DRIVE)]),
            site,
            disk: RefCell::new(disk),
            disks_made: Cell::new(1),
            lives: Cell::new(0),
            has_formed: Cell::new(has_formed),
            power: RefCell::new(off),
            wanted: follow::Sender::default(),
            running: follow::Sender::default(),
        }
    }

    pub fn running(&self) -> Option<Running> {
        self.running.borrow().clone()
    }

    pub async fn runs(&self) -> Running {
        let mut running = self.running.subscribe();
        let running = running.wait_for(Option::is_some).await.expect("the machine owns the sender").clone();
        running.expect("the wait checked for Some")
    }

    pub fn disk(&self) -> FaultyFiles {
        self.disk.borrow().clone()
    }

    /// Whether the machine is switched on. Its node may not be running yet.
    pub fn is_wanted(&self) -> bool {
        *self.wanted.borrow()
    }

    pub fn start(&self) {
        self.wanted.replace(true);
    }

    /// Shuts the node down gracefully.
    pub fn stop(&self) {
        self.wanted.replace(false);
    }

    /// Cuts power immediately. A write in progress may be torn.
    pub fn cut(&self) {
        self.wanted.replace(false);
        if !self.power.borrow().is_gone() {
            self.disk().power_off_after(0);
            self.disks.cut();
            self.site.network.crash(ip(self.number));
            self.power.borrow().cut();
        }
    }

    /// Cuts power during a write or sync, after `operations` others have completed.
    pub fn cut_after(&self, operations: u64) {
        let left = AtomicU64::new(operations);
        let (disk, power, network, at) =
            (self.disk(), self.power.borrow().clone(), self.site.network.clone(), ip(self.number));
        let wanted = self.wanted.clone();
        self.disk().before_each(move |operation, _| {
            if operation == Operation::Read || power.is_gone() {
                return;
            }
            if left.load(Ordering::Relaxed) > 0 {
                left.fetch_sub(1, Ordering::Relaxed);
                return;
            }
            wanted.replace(false);
            disk.power_off_after(0);
            network.crash(at);
            power.cut();
        });
    }

    /// Replaces the first disk with an empty one. The machine must be off.
    pub fn replace_disk(&self) {
        assert!(!self.is_wanted(), "the machine is off");
        self.disk().stop_faults();
        self.disk.replace(FaultyFiles::new(self.disk_seed(), FaultPlan::default()));
    }

    fn disk_seed(&self) -> u64 {
        let number = self.disks_made.replace(self.disks_made.get() + 1);
        own_seed(self.site.seed, "disk", [self.number as u64, number])
    }

    /// Adds an empty disk and returns its mount point.
    pub fn put_in(&self) -> PathBuf {
        let at = PathBuf::from(format!("/disk-{}", self.disks_made.get()));
        self.disks.put_in(&at, self.disk_seed());
        at
    }

    /// Adds a drive to the node's configuration, replacing `old` if given.
    pub fn name_drives(&self, old: Option<&Path>, fresh: &Path) {
        let mut drives = self.drives.borrow_mut();
        drives.retain(|drive| Some(&**drive) != old);
        drives.push(fresh.to_owned());
    }

    /// Runs the node while the machine is switched on, and restarts it after a failure.
    pub async fn live(&self) {
        let mut wanted = self.wanted.subscribe();
        loop {
            wanted.wait_for(|wanted| *wanted).await.expect("the machine owns the sender");
            let power = Power::default();
            self.power.replace(power.clone());
            let life = self.lives.replace(self.lives.get() + 1);
            let end = self.one_life(life, &power).await;
            self.running.replace(None);
            let told = match &end {
                End::PowerCut => "loses its power".to_owned(),
                End::Failed(why) => format!("fails: {why}"),
                End::Stopped => "has stopped".to_owned(),
            };
            self.site.trace.note(&format!("machine {} {told}", self.number));
            power.cut();
            if matches!(end, End::Stopped) {
                continue;
            }
            self.site.network.crash(ip(self.number));
            self.disk().crash();
            self.disks.crash();
            if matches!(end, End::Failed(_)) {
                sleep(REBOOT).await;
            }
        }
    }

    async fn one_life(&self, life: u64, power: &Power) -> End {
        let joining = Box::pin(Assembly::join(
            self.parts(life, power),
            self.options(power),
            self.repair_config(),
            GatewayConfig::default(),
        ));
        let assembly = tokio::select! {
            biased;
            () = power.gone() => return End::PowerCut,
            () = self.unwanted() => return End::PowerCut,
            joined = joining => match joined {
                Ok(assembly) => assembly,
                Err(error) => return End::Failed(format!("{error:#}")),
            }
        };
        self.has_formed.set(true);
        self.site.trace.note(&format!("machine {} serves", self.number));
        let s3 = Client { gateway: assembly.gateway().clone(), credentials: assembly.credentials().clone() };
        let (log, metadata) = (assembly.client().clone(), assembly.metadata().clone());
        self.running.replace(Some(Running { s3, log, metadata, power: power.clone() }));
        let end = tokio::select! {
            biased;
            () = power.gone() => End::PowerCut,
            failure = assembly.failed() => End::Failed(failure.to_string()),
            // The node was removed as a voter while it was unreachable.
            dismissed = assembly.dismissed() => End::Failed(dismissed.to_string()),
            () = self.unwanted() => End::Stopped,
        };
        self.running.replace(None);
        if !matches!(end, End::Stopped) {
            power.cut();
            self.abandon(assembly);
            return end;
        }
        let stopping = Box::pin(assembly.stop());
        tokio::select! {
            biased;
            () = power.gone() => End::PowerCut,
            stopped = stopping => match stopped {
                Ok(()) => End::Stopped,
                Err(error) => End::Failed(format!("{error:#}")),
            }
        }
    }

    fn repair_config(&self) -> RepairConfig {
        if self.site.in_earnest {
            return RepairConfig::default();
        }
        RepairConfig { unheard_grace: GRACE, ..RepairConfig::for_dev() }
    }

    async fn unwanted(&self) {
        self.wanted.subscribe().wait_for(|wanted| !*wanted).await.expect("the machine owns the sender");
    }

    /// Stops the tasks of a powered-off node in the background, so that they no longer use CPU time.
    fn abandon(&self, assembly: Assembly) {
        tokio::spawn(async move { drop(tokio::time::timeout(LAST_BREATH, Box::pin(assembly.stop())).await) });
    }

    fn parts(&self, life: u64, power: &Power) -> Parts {
        let seed = own_seed(self.site.seed, "life", [self.number as u64, life]);
        Parts {
            files: Arc::new(PoweredFiles { files: self.disk(), disks: self.disks.clone(), power: power.clone() }),
            overlays: Arc::new(MemoryOverlays),
            index_cache_mib: None,
            clock: self.clock.clone(),
            entropy: SeededEntropy::new(seed),
            shell: Shell::Task,
            log_retention: History::default(),
        }
    }

    fn options(&self, power: &Power) -> MemberOptions {
        let term = Duration::from_secs(12);
        MemberOptions {
            dirs: self.drives.borrow().clone(),
            cluster: ClusterId(0xCA18),
            secret: ClusterSecret::from_bytes([7; 32]),
            doorkeeper: Doorkeeper::new(
                &ClusterFile::begin(ClusterId(0xCA18), ClusterSecret::from_bytes([7; 32])),
                None,
                SeededEntropy::new(own_seed(self.site.seed, "door", [self.number as u64, 0])),
            ),
            // A node that has lost its disk must not bootstrap a second cluster.
            form: self.number == 0 && !self.has_formed.get(),
            listen: address(self.number),
            seeds: (0..self.site.machines).map(address).collect(),
            s3: None,
            zone: String::new(),
            roles: Roles { storage: true, metadata: true, repair: true },
            detection: Detection::new(
                Duration::from_millis(500),
                if self.site.in_earnest { GRACE_IN_EARNEST } else { GRACE },
            ),
            sessions: SessionPolicy { term, renew_at_least: term / 6, renew_at_most: term / 12 },
            hearing: Hearing::Heartbeats,
            startup: Arc::default(),
            network: Arc::new(PoweredNetwork {
                network: self.site.network.endpoint(ip(self.number)),
                power: power.clone(),
            }),
            demanded: Some(Credentials { access_key: "simulated".into(), secret_key: "simulated-secret".into() }),
            first_key: None,
            function: cairn_state_machine::FUNCTION_VERSION,
            tls: false,
        }
    }

    /// Sets the fault plan of the first disk.
    pub fn plan(&self, plan: FaultPlan) {
        self.disk().set_plan(plan);
    }

    pub fn used_bytes(&self) -> u64 {
        use cairn_journal::Files as _;
        let space = self.disk().space(Path::new(DRIVE));
        space.map_or(0, |space| space.total_bytes - space.available_bytes)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // The `before_each` hook holds a reference to its disk, which would leak.
        self.disk().stop_faults();
    }
}
