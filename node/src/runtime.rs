//! The roles of one process, started in order and stopped in reverse.
//!
//! ```text
//! directories (locked) -> drives -> operation log -> rows and Raft -> [form | declare lost] -> repair -> gateway
//!                           |                          ^
//!                           +-> ties to other nodes -> part in the log        (a node of a cluster)
//! ```
//!
//! A start that finds drives missing declares them lost in the log if it was told so, and registers the fresh ones. Then the
//! log's roster changes, as it does while the process runs: a drive leaves it only after the log has said so.
//!
//! - [`core`]: directories, the log on them, the metadata behind it; [`root_key`], [`topology`]: what the log is told at a start
//! - [`own_drives`]: the drives of this process; [`newcomers`]: those that it takes in while it runs; [`log_drives`]: which of
//!   them the operation log lies on
//! - [`part`]: under which id a node takes part in the log; [`member`]: the start of a node of a cluster
//! - [`left_behind`]: what does not end in time

pub mod file_limit;
pub mod member;
pub mod node_process;
pub mod not_ready;
pub mod raft_identity;
pub mod restart;
pub mod root_key;
pub mod server_process;
pub mod shutdown;
pub mod standalone;
pub mod startup;
pub mod storage;

use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::Standing;
use cairn_core::{Clock, Drives, Entropy, Geometry, NodeId};
use cairn_erasure::CodingPool;
use cairn_gateway::{Gateway, GatewayConfig, SecretSealer, Surroundings};
use cairn_journal::{Files, Shell};
use cairn_lsm::Overlays;
use cairn_metadata::{Client, MemberStatus, MetadataNode, NodeFailure};
use cairn_oplog::Orders;
use cairn_repair::daemon::RepairParts;
use cairn_repair::damage::Damage;
use cairn_repair::{Elsewhere, FaultQueue, Meter, Pace, RepairConfig, RepairDaemon, Reporting, ReportingParts};
use cairn_state_machine::rows::session::SessionKind;
use cairn_storage_node::{DriveDir, Enlistment};
use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::admin::status::certificates::Certificates;
use crate::admin::{Admin, Outlook};
use crate::config::cluster_file::ClusterFile;
use crate::config::credentials::Credentials;
use crate::config::log_retention::History;
use crate::config::permissions;
use crate::drives::dev_layout::Plan;
use crate::drives::local::OwnDrives;
use crate::drives::log_drives::LogDrives;
use crate::drives::replacement::Newcomers;
use crate::drives::topology::Absent;
use crate::metrics::Metrics;
use crate::peers::Ties;
use crate::peers::latency_report::OtherNodes;
use crate::peers::registration::Question;
use crate::runtime::root_key::RootKeySources;
use crate::runtime::shutdown::LeftBehind;
use crate::runtime::storage::{Core, Rooms, Seat};

/// How long a node of a cluster tries to take its leave before it goes without.
const FAREWELL_PATIENCE: Duration = Duration::from_secs(2);

/// How long a node that stops waits until another one leads.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(3);

/// What an assembly is made on: the machine's own in production, simulated ones in a simulation.
#[derive(Debug, Clone)]
pub struct Parts {
    /// The filesystem.
    pub files: Arc<dyn Files>,
    /// Where overlays of rows come from.
    pub overlays: Arc<dyn Overlays>,
    /// Drives keep their indexes of chunks in sled, each with a cache of so many MiB. In memory where none is said.
    pub index_cache_mib: Option<NonZeroU16>,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub entropy: Arc<dyn Entropy>,
    /// Threads, or tasks in a simulation.
    pub shell: Shell,
    /// How much of the log is kept.
    pub history: History,
}

impl Parts {
    /// Where coding runs.
    fn pool(&self) -> CodingPool {
        match self.shell {
            Shell::Thread => CodingPool::per_core(),
            Shell::Task => CodingPool::inline(),
        }
    }
}

/// What a process that is alone is told about its drives.
#[derive(Debug, Clone)]
pub struct Beginning {
    /// Whether the cluster exists, so that an empty log would be a lost one.
    pub formed: bool,
    /// What becomes of drives that the log knows and that are not here.
    pub absent: Absent,
    /// What a person has said about drives that never come back.
    pub orders: Orders,
}

/// A running process with its roles.
#[derive(Debug)]
pub struct Assembly {
    core: Core,
    own: Arc<OwnDrives>,
    keeping: Option<Keeping>,
    ties: Option<Ties>,
    reporting: Option<Reporting>,
    repair: Option<RepairDaemon>,
    client: Client,
    gateway: Gateway,
    admin: Arc<Admin>,
    meter: Meter,
    credentials: Credentials,
    notices: Vec<String>,
    standard: Geometry,
    /// What this node asked to get its part in the log, where it is not alone.
    question: Option<Question>,
}

/// The task that keeps the log on the drives that it should lie on.
#[derive(Debug)]
struct Keeping {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Keeping {
    fn start(log_drives: Arc<LogDrives>, own: Arc<OwnDrives>) -> Self {
        let stop = CancellationToken::new();
        Self { task: tokio::spawn(log_drives.keep(own, stop.clone())), stop }
    }

    async fn stop(self) {
        self.stop.cancel();
        if let Err(error) = self.task.await {
            tracing::error!(%error, "whoever kept the log's drives did not end by itself");
        }
    }
}

/// What the roles of a process stand on, once the log is ready.
struct Ground {
    core: Core,
    own: Arc<OwnDrives>,
    log_drives: Arc<LogDrives>,
    /// All drives that can be reached, its own among them.
    drives: Arc<Drives>,
    ties: Option<Ties>,
    intake: Intake,
    /// Who else there is, where there can be anybody.
    outlook: Option<Outlook>,
    client: Client,
    credentials: Credentials,
    notices: Vec<String>,
}

/// Whether fresh drives are taken in while the process runs.
enum Intake {
    /// None: no data lies here.
    Closed,
    /// By a machine that is alone.
    Alone,
    /// By a node of a cluster.
    OfNode(Enlistment),
}

impl Assembly {
    /// Starts every role of a process that is alone, on what the plan says. What the plan does not allow has been refused
    /// before. Drives that are missing are declared lost.
    pub fn start<'a>(
        parts: Parts,
        dir: &'a Path,
        plan: &'a Plan,
        cluster: &'a ClusterFile,
        root_key: RootKeySources,
        repair: RepairConfig,
        gateway: GatewayConfig,
    ) -> BoxFuture<'a, anyhow::Result<Self>> {
        Box::pin(Self::start_alone(parts, dir, plan, cluster, root_key, repair, gateway))
    }

    async fn start_alone(
        parts: Parts,
        dir: &Path,
        plan: &Plan,
        cluster: &ClusterFile,
        root_key: RootKeySources,
        repair: RepairConfig,
        gateway: GatewayConfig,
    ) -> anyhow::Result<Self> {
        let rooms = Rooms::open(&parts, dir, plan, cluster)?;
        let beginning = Beginning { formed: plan.formed, absent: Absent::WrittenOff, orders: Orders::default() };
        Self::alone(parts, rooms, beginning, root_key, repair, gateway).await
    }

    /// Starts every role of a process that is alone, on directories that are open.
    pub async fn alone(
        parts: Parts,
        rooms: Rooms,
        beginning: Beginning,
        root_key: RootKeySources,
        repair: RepairConfig,
        gateway: GatewayConfig,
    ) -> anyhow::Result<Self> {
        let seat = Seat::alone(&rooms, beginning.formed);
        let core = Core::start(&parts, &rooms, seat, beginning.orders.clone()).await?;
        // No other node could set a root key. A new cluster does not inherit the key of an earlier one.
        let saved = root_key.saved.filter(|_| beginning.formed).unwrap_or_else(|| Credentials::draw(&*parts.entropy));
        let root_key = RootKeySources { demanded: root_key.demanded, saved: Some(saved) };
        let credentials = root_key::settle(&parts, &core, &rooms, root_key, String::new()).await?;
        let client = core.node.client(SessionKind::Gateway).await?;
        if beginning.orders.accept_loss && core.node.covered().is_none() {
            cairn_repair::quarantine::suspect_rollback(&client).await?;
        }
        let changes = crate::drives::topology::settle(&client, &rooms, &beginning).await?;
        crate::drives::topology::record_location(&client, &rooms, None).await;
        rooms.mark_formed()?;
        let log_drives = log_drives(&rooms, &core, &client, None);
        let mut notices = changes.notices;
        match core.node.covered() {
            Some(covered) => notices.push(format!("reads are served, and {covered}")),
            None => notices.extend(log_drives.settle().await.err().map(|error| error.to_string())),
        }
        let most = if beginning.orders.accept_loss {
            usize::from(rooms.of())
        } else {
            Geometry::standard_for(usize::from(rooms.of())).m()
        };
        let own = Arc::new(OwnDrives::open(&parts, &rooms, &changes.absent, most)?);
        let drives = own.stores();
        let intake = Intake::Alone;
        let ground =
            Ground { core, own, log_drives, drives, ties: None, intake, outlook: None, client, credentials, notices };
        Self::roles(&parts, &rooms, ground, Some(repair), gateway).await
    }

    /// Starts what stands on the log: repair, where it is wanted, and what serves S3.
    async fn roles(
        parts: &Parts,
        rooms: &Rooms,
        ground: Ground,
        repair: Option<RepairConfig>,
        gateway: GatewayConfig,
    ) -> anyhow::Result<Self> {
        let Ground { core, own, log_drives, drives, ties, intake, outlook, client, credentials, mut notices } = ground;
        notices.extend(own.notices().iter().cloned());
        let (faults, damage, meter) = (Arc::new(FaultQueue::default()), Arc::new(Damage::default()), Meter::default());
        let pace = Pace::new(parts.clock.clone());
        own.start_scrubs(parts, &damage);
        let standings = ties.as_ref().map(Ties::standings);
        // Where nothing can be written nothing can be mended.
        let writable = core.node.covered().is_none();
        let elsewhere = outlook.as_ref().map(|outlook| OtherNodes::of(outlook) as Arc<dyn Elsewhere>);
        let reporting = ReportingParts {
            client: client.clone(),
            drives: drives.clone(),
            faults: faults.clone(),
            damage: damage.clone(),
            clock: parts.clock.clone(),
            elsewhere: elsewhere.clone(),
        };
        let rest = repair.as_ref().map_or_else(|| RepairConfig::default().retry_delay, |config| config.retry_delay);
        let reporting = writable.then(|| Reporting::start(reporting, rest));
        let daemon = match repair.filter(|_| writable) {
            Some(config) => {
                let repairing = RepairParts {
                    client: core.node.client(SessionKind::Repair).await?,
                    drives: drives.clone(),
                    pool: parts.pool(),
                    faults: faults.clone(),
                    damage: damage.clone(),
                    meter: meter.clone(),
                    pace: pace.clone(),
                    clock: parts.clock.clone(),
                    standings,
                    elsewhere,
                };
                Some(RepairDaemon::start(repairing, config))
            }
            None => None,
        };
        let newcomers = match intake {
            Intake::Closed => None,
            Intake::Alone => Some(None),
            Intake::OfNode(enlistment) => Some(Some(enlistment)),
        };
        let newcomers = newcomers.map(|enlistment| {
            let (client, known, damage) = (client.clone(), (own.clone(), drives.clone()), damage.clone());
            Arc::new(Newcomers::new(parts, rooms, client, known, enlistment, damage, log_drives.clone()))
        });
        let certificates =
            Certificates { s3: gateway.tls.clone(), nodes: outlook.as_ref().map(|outlook| outlook.pool.clone()) };
        let sealer = SecretSealer::new(rooms.secret().expose());
        notices.extend(permissions::undecryptable_keys_advice(sealer.count_undecryptable(&client.read_stale())?));
        let admin = Arc::new(Admin {
            certificates: certificates.clone(),
            newcomers,
            client: client.clone(),
            node: core.node.clone(),
            drives: drives.clone(),
            own: own.clone(),
            meter: meter.clone(),
            pace: pace.clone(),
            faults: faults.clone(),
            damage,
            clock: parts.clock.clone(),
            audits: Default::default(),
            sealer,
            outlook,
        });
        if let Some(ties) = &ties {
            ties.telling.serve(admin.clone());
            ties.introducing.show(certificates, drives.clone(), own.clone());
            ties.introducing.be_ready(true);
        }
        let surroundings = Surroundings {
            cluster: rooms.cluster(),
            node: rooms.node(),
            secret: *rooms.secret().expose(),
            client: client.clone(),
            drives,
            pool: parts.pool(),
            faults,
            admin: admin.clone(),
            clock: parts.clock.clone(),
            entropy: parts.entropy.clone(),
        };
        let connections_max = crate::runtime::file_limit::connections_max(gateway.connections_max);
        let gateway = Gateway::new(GatewayConfig { connections_max, ..gateway }, surroundings)?;
        pace.give_way_to(gateway.traffic().foreground().clone());
        let standard = crate::drives::topology::standard(&client).await?;
        let keeping = writable.then(|| Keeping::start(log_drives, own.clone()));
        Ok(Self {
            core,
            own,
            keeping,
            ties,
            reporting,
            repair: daemon,
            client,
            gateway,
            admin,
            meter,
            credentials,
            notices,
            standard,
            question: None,
        })
    }

    /// Serves S3 on a socket, in the background.
    pub fn serve(&self, listener: TcpListener) -> Serving {
        let (gateway, stop) = (self.gateway.clone(), CancellationToken::new());
        let task = tokio::spawn(gateway.serve(listener, stop.clone().cancelled_owned()));
        Serving { gateway, stop, task }
    }

    /// What serves S3.
    pub fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// What Prometheus is told of this process.
    pub fn metrics(&self) -> Metrics {
        Metrics::new(self.admin.clone(), self.gateway.clone())
    }

    /// What the repair daemon found and did.
    pub fn meter(&self) -> &Meter {
        &self.meter
    }

    /// The metadata, under the gateway's session.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The log and the rows of this process: how they are doing.
    pub fn metadata(&self) -> &MetadataNode {
        &self.core.node
    }

    /// The drives that it reaches.
    pub fn drives(&self) -> &Drives {
        &self.admin.drives
    }

    /// The other nodes as gossip reports them; none for a standalone server.
    pub fn members(&self) -> Option<cairn_core::follow::Receiver<Arc<cairn_cluster::Members>>> {
        self.ties.as_ref().map(Ties::members)
    }

    /// Which node this is.
    pub fn node(&self) -> NodeId {
        self.core.identity.node
    }

    /// The root key.
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// What a person should know of this start.
    pub fn notices(&self) -> &[String] {
        &self.notices
    }

    /// What STANDARD is.
    pub fn standard(&self) -> Geometry {
        self.standard
    }

    /// How many drives this process has.
    pub fn drive_count(&self) -> usize {
        self.own.count()
    }

    /// The directories of drives that were taken in since the start, which the list of the next start lacks.
    pub fn taken_in(&self) -> Vec<PathBuf> {
        self.own.taken_in().iter().map(|drive| drive.dir().path().to_owned()).collect()
    }

    /// Waits until something fails that only a restart mends.
    pub async fn failed(&self) -> NodeFailure {
        self.core.node.failed().await
    }

    /// Ends what serves S3; how many connections had to be cut. A process that `ends` says so first, to balancers and to other nodes, and leaves
    /// them time to notice until it is `hurried`. Before another start nobody is told: whoever connects waits for that.
    pub async fn take_leave(&self, serving: Option<Serving>, ends: bool, hurried: impl Future<Output = ()>) -> usize {
        if ends {
            self.gateway.take_leave();
            self.hand_over().await;
        } else {
            self.gateway.hurry();
        }
        match serving {
            Some(serving) => serving.stop(hurried).await,
            None => 0,
        }
    }

    /// Hands the lead of the log to another voter, if this process has it, so that nobody has to wait for an election when it stops.
    /// Where that does not come about in time there is an election.
    async fn hand_over(&self) {
        let Some(ties) = &self.ties else { return };
        ties.introducing.be_ready(false);
        let status = self.core.node.status();
        if status.leader != Some(status.voter) {
            return;
        }
        let members = ties.members().borrow().clone();
        let fit = |member: &&MemberStatus| {
            member.votes && member.member != status.voter && members.standing(member.node) == Standing::Alive
        };
        let Some(next) = status.members.iter().filter(fit).max_by_key(|member| member.matched) else { return };
        if let Err(error) = self.core.node.hand_lead(next.member, HAND_OVER_PATIENCE).await {
            tracing::info!(%error, to = next.member, "the lead was not handed over: the others elect");
        }
    }

    /// Stops every role, in reverse, each after what it had begun. What does not end in time is [left behind](LeftBehind).
    pub async fn stop(self) -> anyhow::Result<()> {
        let Self { core, own, keeping, ties, reporting, repair, client, gateway, admin, .. } = self;
        let mut left = LeftBehind::nothing();
        if let Some(ties) = &ties {
            ties.say_farewell().await;
        }
        drop((gateway, admin));
        if let Some(keeping) = keeping {
            left.unless("whoever keeps the log's drives", keeping.stop()).await;
        }
        let ending = async {
            if let Some(reporting) = reporting {
                left.unless("reports of damage", reporting.stop()).await;
            }
            if let Some(repair) = repair {
                left.unless("the repair daemon", repair.stop()).await;
            }
            left.unless("the gateway's session", client.close()).await;
        };
        if ties.is_none() {
            ending.await;
        } else if tokio::time::timeout(FAREWELL_PATIENCE, ending).await.is_err() {
            // Sessions end in the log, which needs a majority; where all nodes stop at once there is none in the end.
            tracing::info!("nobody takes this node's leave: its sessions end by themselves");
        }
        let stopped = left.unless("the metadata", core.stop()).await;
        // Until here others could be asked, and could ask.
        if let Some(ties) = ties {
            left.unless("the ties to other nodes", ties.stop()).await;
        }
        // What failed first is the cause of the rest, and keeps no drive from being closed.
        let own = left.unless("the drives", own.close()).await;
        left.verdict(stopped.unwrap_or(Ok(())).and(own.unwrap_or(Ok(()))))
    }
}

/// The log's drives among those of a process.
fn log_drives(rooms: &Rooms, core: &Core, client: &Client, parity_least: Option<u8>) -> Arc<LogDrives> {
    let log_drives = LogDrives::new(core, client.clone(), parity_least);
    let takes_part = |dir: &&Arc<DriveDir>| !core.foreign.contains(&dir.identity().drive);
    rooms.dirs().iter().filter(takes_part).for_each(|dir| log_drives.add(dir));
    Arc::new(log_drives)
}

/// A gateway that serves in the background.
#[derive(Debug)]
pub struct Serving {
    gateway: Gateway,
    stop: CancellationToken,
    task: JoinHandle<usize>,
}

impl Serving {
    /// Takes no more connections once balancers have noticed, or it is `hurried`, and lets running requests finish, within the gateway's bounds;
    /// how many were cut.
    async fn stop(self, hurried: impl Future<Output = ()>) -> usize {
        let Self { gateway, stop, mut task } = self;
        stop.cancel();
        let ended = tokio::select! {
            ended = &mut task => ended,
            () = hurried => {
                gateway.hurry();
                task.await
            }
        };
        ended.unwrap_or_else(|error| {
            tracing::error!(%error, "the gateway did not end by itself");
            0
        })
    }
}
