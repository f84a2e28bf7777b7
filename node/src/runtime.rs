//! Starts the components of a process in order, and stops them in reverse order.
//!
//! ```text
//! lock directories -> open drives -> operation log -> Raft and LSM store -> bootstrap or reconcile drives -> repair -> gateway
//!                         |                ^
//!                         +-> peer network +-- member id                    (cluster nodes only)
//! ```
//!
//! Startup registers new drives and, if instructed, declares missing drives lost. A drive leaves the operation log only
//! after that change is committed.
//!
//! `node_process` and `server_process` are the main loops of `cairn node` and `cairn server`. `member` starts a cluster
//! node.

pub mod file_limit;
pub mod member;
mod metadata_store;
pub mod node_process;
mod not_ready;
pub mod restart;
pub mod root_key;
pub mod server_process;
mod shutdown;
pub mod standalone;
pub mod startup;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::status::undecryptable_keys_advice;
use cairn_cluster::Standing;
use cairn_core::{Drives, Geometry, NodeId};
use cairn_gateway::{Gateway, GatewayConfig, GatewayDeps};
use cairn_iam::SecretCipher;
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

use crate::admin::{Admin, AdminParts};
use crate::config::cluster_file::ClusterFile;
use crate::config::credentials::Credentials;
use crate::drives::dev_layout::Plan;
use crate::drives::local::OwnDrives;
use crate::drives::locked::Rooms;
use crate::drives::log_drives::LogDrives;
use crate::drives::replacement::Newcomers;
use crate::drives::topology::{self, Absent, Beginning};
use crate::environment::Parts;
use crate::metrics::Metrics;
use crate::peers::Ties;
use crate::peers::certificates::Certificates;
use crate::peers::registration::Question;
use crate::peers::repair::{OtherNodes, RepairService};
use crate::peers::view::Outlook;
use crate::runtime::metadata_store::{Core, Seat};
use crate::runtime::root_key::RootKeySources;
use crate::runtime::shutdown::LeftBehind;

/// How long a cluster node tries to close its sessions at shutdown.
const FAREWELL_PATIENCE: Duration = Duration::from_secs(2);

/// How long a leader that is shutting down waits for the leadership transfer.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(3);

/// The running components of one process.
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
    /// The request that checks this node's membership. `None` on a standalone server.
    question: Option<Question>,
}

/// The task that reconciles the drives of the operation log.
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
            tracing::error!(%error, "the log drive reconciler failed");
        }
    }
}

/// What repair and the gateway are built on, available once the metadata is ready.
struct Ground {
    core: Core,
    own: Arc<OwnDrives>,
    log_drives: Arc<LogDrives>,
    /// All drives, local and remote.
    drives: Arc<Drives>,
    ties: Option<Ties>,
    intake: Intake,
    /// `None` on a standalone server.
    outlook: Option<Outlook>,
    client: Client,
    credentials: Credentials,
    notices: Vec<String>,
}

/// Whether and how drives can be added while the process runs.
enum Intake {
    /// The node has no storage role.
    Closed,
    Alone,
    /// A cluster node, which stores its member record on each new drive.
    OfNode(Enlistment),
}

impl Assembly {
    /// Starts the single process of `cairn dev` according to `plan`. Missing drives are declared lost.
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

    /// Starts a standalone server on locked directories.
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
        let changes = topology::settle(&client, &rooms, &beginning).await?;
        topology::record_location(&client, &rooms, None).await;
        rooms.mark_formed()?;
        let log_drives = log_drives(&rooms, &core, &client, None);
        let mut notices = changes.notices;
        match core.node.covered() {
            Some(covered) => notices.push(format!("serving reads only: {covered}")),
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

    /// Starts repair, if it is configured, the admin API and the gateway.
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
        // Repair cannot run while the metadata is read-only.
        let writable = core.node.covered().is_none();
        let elsewhere = outlook.as_ref().map(|outlook| OtherNodes::new(outlook) as Arc<dyn Elsewhere>);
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
        let sealer = SecretCipher::new(rooms.secret().expose());
        notices.extend(undecryptable_keys_advice(sealer.count_undecryptable(&client.read_stale())?));
        let repair_service = RepairService { meter: meter.clone(), pace: pace.clone(), damage: damage.clone() };
        let admin = Arc::new(Admin::new(AdminParts {
            cluster: rooms.cluster(),
            entropy: parts.entropy.clone(),
            certificates: certificates.clone(),
            newcomers,
            client: client.clone(),
            node: core.node.clone(),
            drives: drives.clone(),
            own: own.clone(),
            meter: meter.clone(),
            pace: pace.clone(),
            faults: faults.clone(),
            clock: parts.clock.clone(),
            sealer,
            outlook,
        }));
        if let Some(ties) = &ties {
            ties.admin.set(admin.clone());
            ties.repair.set(Arc::new(repair_service));
            ties.introducing.show(certificates, drives.clone(), own.clone());
            ties.introducing.be_ready(true);
        }
        let surroundings = GatewayDeps {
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
        let connections_max = file_limit::connections_max(gateway.connections_max);
        let gateway = Gateway::new(GatewayConfig { connections_max, ..gateway }, surroundings)?;
        pace.give_way_to(gateway.metrics().foreground().clone());
        let standard = topology::standard(&client).await?;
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

    /// Serves S3 on `listener` in the background.
    pub fn serve(&self, listener: TcpListener) -> Serving {
        let (gateway, stop) = (self.gateway.clone(), CancellationToken::new());
        let task = tokio::spawn(gateway.serve(listener, stop.clone().cancelled_owned()));
        Serving { gateway, stop, task }
    }

    pub fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    /// The metrics collector of this process.
    pub fn metrics(&self) -> Metrics {
        Metrics::new(self.admin.status().clone(), self.gateway.clone())
    }

    /// The redundancy status and the progress of repair.
    pub fn meter(&self) -> &Meter {
        &self.meter
    }

    /// The metadata client, with the gateway's session.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The local Raft member.
    pub fn metadata(&self) -> &MetadataNode {
        &self.core.node
    }

    /// All drives, local and remote.
    pub fn drives(&self) -> &Drives {
        self.admin.drives()
    }

    /// The other nodes as gossip reports them; none for a standalone server.
    pub fn members(&self) -> Option<cairn_core::follow::Receiver<Arc<cairn_cluster::Members>>> {
        self.ties.as_ref().map(Ties::members)
    }

    pub fn node(&self) -> NodeId {
        self.core.identity.node
    }

    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Messages for the operator from this start.
    pub fn notices(&self) -> &[String] {
        &self.notices
    }

    /// The geometry of the STANDARD profile.
    pub fn standard(&self) -> Geometry {
        self.standard
    }

    pub fn drive_count(&self) -> usize {
        self.own.count()
    }

    /// The directories of drives added since startup, which are not in the configuration yet.
    pub fn taken_in(&self) -> Vec<PathBuf> {
        self.own.taken_in().iter().map(|drive| drive.dir().path().to_owned()).collect()
    }

    /// Waits for a failure that requires a restart.
    pub async fn failed(&self) -> NodeFailure {
        self.core.node.failed().await
    }

    /// Stops serving S3 and returns the number of connections that had to be closed forcibly.
    ///
    /// If the process is `exiting`, it first reports itself as not ready and gives load balancers time to notice, until
    /// `interrupt` completes. Before an in-process restart there is no such delay, and new connections wait in the
    /// listen queue.
    pub async fn begin_shutdown(
        &self,
        serving: Option<Serving>,
        ends: bool,
        hurried: impl Future<Output = ()>,
    ) -> usize {
        if ends {
            self.gateway.begin_shutdown();
            self.hand_over().await;
        } else {
            self.gateway.skip_drain_delay();
        }
        match serving {
            Some(serving) => serving.stop(hurried).await,
            None => 0,
        }
    }

    /// Transfers leadership to another voter if this node is the leader, to avoid an election timeout. If the transfer
    /// fails, the other voters hold an election.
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
            tracing::info!(%error, to = next.member, "leadership transfer failed; the other voters will hold an election");
        }
    }

    /// Stops the components in reverse order, letting each finish its work. A component that exceeds its timeout is
    /// abandoned.
    pub async fn stop(self) -> anyhow::Result<()> {
        let Self { core, own, keeping, ties, reporting, repair, client, gateway, admin, .. } = self;
        let mut left = LeftBehind::nothing();
        if let Some(ties) = &ties {
            ties.say_farewell().await;
        }
        drop((gateway, admin));
        if let Some(keeping) = keeping {
            left.unless("the log drive reconciler", keeping.stop()).await;
        }
        let ending = async {
            if let Some(reporting) = reporting {
                left.unless("the damage reporter", reporting.stop()).await;
            }
            if let Some(repair) = repair {
                left.unless("the repair daemon", repair.stop()).await;
            }
            left.unless("the gateway's session", client.close()).await;
        };
        if ties.is_none() {
            ending.await;
        } else if tokio::time::timeout(FAREWELL_PATIENCE, ending).await.is_err() {
            // Closing a session needs a quorum, which is lost when all nodes stop at once.
            tracing::info!("could not close this node's sessions; they will expire");
        }
        let stopped = left.unless("the metadata", core.stop()).await;
        // The peer network stops last, because the components above use it.
        if let Some(ties) = ties {
            left.unless("the peer network", ties.stop()).await;
        }
        // Close the drives even after an error. The first error is reported, because it probably caused the later ones.
        let own = left.unless("the drives", own.close()).await;
        left.verdict(stopped.unwrap_or(Ok(())).and(own.unwrap_or(Ok(()))))
    }
}

/// Creates the reconciler for the local drives that can hold this member's log.
fn log_drives(rooms: &Rooms, core: &Core, client: &Client, parity_least: Option<u8>) -> Arc<LogDrives> {
    let log_drives = LogDrives::new(
        core.log.clone(),
        core.node.clone(),
        core.reserves.clone(),
        rooms.node(),
        client.clone(),
        parity_least,
    );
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
    /// Stops accepting connections after the shutdown delay or `interrupt`, and waits a bounded time for running
    /// requests. Returns the number of connections closed forcibly.
    async fn stop(self, hurried: impl Future<Output = ()>) -> usize {
        let Self { gateway, stop, mut task } = self;
        stop.cancel();
        let ended = tokio::select! {
            ended = &mut task => ended,
            () = hurried => {
                gateway.skip_drain_delay();
                task.await
            }
        };
        ended.unwrap_or_else(|error| {
            tracing::error!(%error, "the gateway task failed");
            0
        })
    }
}
