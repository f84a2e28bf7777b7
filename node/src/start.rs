//! Starts the components of a process in order, and stops them in reverse order.
//!
//! ```text
//! lock directories -> open drives -> operation log -> Raft and LSM store -> bootstrap or reconcile drives -> repair -> gateway -> backup, events
//!                         |                ^
//!                         +-> peer network +-- member id                    (cluster nodes only)
//! ```
//!
//! Startup registers new drives and, if instructed, declares missing drives lost. A drive leaves the operation log only
//! after that change is committed.
//!
//! `decision` determines whether and how the drives may start. `standalone` and `member` carry out
//! the decision and start the metadata. `services` then starts the components that need the metadata. `storage_only` starts a
//! node without metadata.

mod decision;
mod diverged;
pub mod evidence;
pub mod failure;
pub mod halted;
pub mod member;
mod member_id;
pub mod phase;
mod readmission;
pub mod root_key;
mod services;
pub mod shutdown;
mod standalone;
pub mod storage_only;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_backup::BackupDaemon;
use cairn_cluster::Liveness;
use cairn_core::task::essential;
use cairn_core::{Drives, Geometry, NodeId};
use cairn_gateway::Gateway;
use cairn_identity::Directory;
use cairn_jobs::Runner;
use cairn_metadata::{Client, MemberStatus, MetadataNode, NodeFailure};
use cairn_repair::{DamageReporter, RepairDaemon, StatusTracker};
use cairn_storage_node::{DriveDir, MemberRecord};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::admin::Admin;
use crate::config::credentials::Credentials;
use crate::drives::local::LocalDrives;
use crate::drives::locked::LockedDrives;
use crate::drives::log_drives::LogDrives;
use crate::environment::Environment;
use crate::memory::MemoryPlan;
use crate::metadata_store::MetadataStore;
use crate::metrics::Metrics;
use crate::peers::PeerNetwork;
use crate::peers::registration::RegistrationRequest;
use crate::peers::view::ClusterView;
use crate::start::shutdown::{ShutdownTimeouts, StopError};
use crate::threads::client_runtime;

/// How long a cluster node tries to close its sessions at shutdown.
const SESSION_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a leader that is shutting down waits for the leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub struct NodeRuntime {
    pub(crate) store: MetadataStore,
    pub(crate) local_drives: Arc<LocalDrives>,
    log_drive_task: Option<LogDriveTask>,
    peers: Option<PeerNetwork>,
    damage_reporter: Option<DamageReporter>,
    repair: Option<RepairDaemon>,
    backup: Option<BackupDaemon>,
    events: Option<Runner>,
    alerts: Runner,
    client: Client,
    gateway: Gateway,
    pub(crate) admin: Arc<Admin>,
    pub(crate) directory: Arc<Directory>,
    credentials: Credentials,
    notices: Vec<String>,
    standard_geometry: Geometry,
    /// The request that checks this node's membership. `None` on a standalone server.
    registration: Option<RegistrationRequest>,
}

#[derive(Debug)]
struct LogDriveTask {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl LogDriveTask {
    fn start(log_drives: Arc<LogDrives>, local_drives: Arc<LocalDrives>) -> Self {
        let stop = CancellationToken::new();
        Self { task: tokio::spawn(essential("log drives", log_drives.run(local_drives, stop.clone()))), stop }
    }

    async fn stop(self) {
        self.stop.cancel();
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the log drive reconciler failed");
        }
    }
}

/// What repair and the gateway are built on, available once the metadata is ready.
struct CoreComponents {
    store: MetadataStore,
    local_drives: Arc<LocalDrives>,
    log_drives: Arc<LogDrives>,
    drives: Arc<Drives>,
    peers: Option<PeerNetwork>,
    drive_addition: DriveAddition,
    /// `None` on a standalone server.
    cluster_view: Option<ClusterView>,
    client: Client,
    root_key: root_key::RootKey,
    notices: Vec<String>,
}

/// Whether and how drives can be added while the process runs.
enum DriveAddition {
    /// The node has no storage role.
    Disabled,
    Standalone,
    /// A cluster node, which stores its member record on each new drive.
    Member(MemberRecord),
}

impl NodeRuntime {
    pub fn serve(&self, listener: TcpListener) -> ServerHandle {
        let (gateway, stop) = (self.gateway.clone(), CancellationToken::new());
        let serving = gateway.serve(listener, stop.clone().cancelled_owned());
        let task = client_runtime().spawn(essential("S3 listener", serving));
        ServerHandle { gateway, stop, task }
    }

    pub fn gateway(&self) -> &Gateway {
        &self.gateway
    }

    pub fn metrics(&self, console: Option<Arc<cairn_console::Console>>) -> Metrics {
        Metrics::new(self.admin.status().clone(), self.gateway.clone(), console)
    }

    pub fn repair_status(&self) -> &StatusTracker {
        &self.admin.status().repair_status
    }

    /// The metadata client, with the gateway's session.
    pub fn client(&self) -> &Client {
        &self.client
    }

    pub fn metadata(&self) -> &MetadataNode {
        &self.store.node
    }

    pub fn drives(&self) -> &Drives {
        &self.admin.status().drives
    }

    /// The other nodes as gossip reports them; none for a standalone server.
    pub fn members(&self) -> Option<cairn_core::watch::Receiver<Arc<cairn_cluster::Members>>> {
        self.peers.as_ref().map(PeerNetwork::members)
    }

    pub fn node(&self) -> NodeId {
        self.store.identity.node
    }

    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Keeps a usable root key in the `credentials.json` of a state directory. Never completes.
    pub async fn keep_root_key_saved(&self, state: &Path) -> std::convert::Infallible {
        root_key::keep_saved(&self.client, &self.admin.status().secret_cipher, state).await
    }

    /// Records the metrics history in a state directory. Never completes.
    pub async fn record_metrics_history(&self, state: &Path) -> std::convert::Infallible {
        self.admin.history().record(Some(metrics_history_dir(state, self.node()))).await
    }

    /// Checks the key files and the master keys, for the status. Never completes.
    pub async fn inspect(&self, config: &crate::config::node::NodeConfig) -> std::convert::Infallible {
        self.admin.inspect(config).await
    }

    /// Messages for the operator from this start.
    pub fn notices(&self) -> &[String] {
        &self.notices
    }

    pub fn standard_geometry(&self) -> Geometry {
        self.standard_geometry
    }

    pub fn memory(&self) -> &MemoryPlan {
        &self.admin.status().memory.plan
    }

    pub fn drive_count(&self) -> usize {
        self.local_drives.count()
    }

    /// The directories of drives added since startup, which are not in the configuration yet.
    pub fn added_drives(&self) -> Vec<PathBuf> {
        self.local_drives.added().iter().map(|drive| drive.dir().path().to_owned()).collect()
    }

    /// Waits for a failure that requires a restart.
    pub async fn failed(&self) -> NodeFailure {
        self.store.failed().await
    }

    /// Stops serving S3 and returns the number of connections that had to be closed forcibly.
    ///
    /// If the process is `exiting`, it first reports itself as not ready, and waits so that load balancers can notice;
    /// `interrupt` ends that wait. Before an in-process restart there is no such delay, and new connections wait in the listen
    /// queue.
    pub async fn begin_shutdown(
        &self,
        serving: Option<ServerHandle>,
        exiting: bool,
        interrupt: impl Future<Output = ()>,
    ) -> usize {
        self.admin.tracer().stopping.cancel();
        if exiting {
            self.gateway.begin_shutdown();
            self.transfer_leadership().await;
        } else {
            self.gateway.skip_drain_delay();
        }
        match serving {
            Some(serving) => serving.stop(interrupt).await,
            None => 0,
        }
    }

    /// Transfers leadership to another voter if this node is the leader, to avoid an election timeout. If the transfer
    /// fails, the other voters hold an election.
    async fn transfer_leadership(&self) {
        let Some(peers) = &self.peers else { return };
        peers.node_info.set_ready(false);
        let status = self.store.node.status();
        if status.leader != Some(status.voter) {
            return;
        }
        let members = peers.members().borrow().clone();
        let is_candidate = |member: &&MemberStatus| {
            member.is_voter && member.member != status.voter && members.liveness(member.node) == Liveness::Alive
        };
        let Some(next) = status.members.iter().filter(is_candidate).max_by_key(|member| member.matched) else { return };
        if let Err(error) = self.store.node.transfer_leadership(next.member, TRANSFER_TIMEOUT).await {
            tracing::info!(%error, to = next.member, "leadership transfer failed; the other voters will hold an election");
        }
    }

    /// Stops the components in reverse order, letting each finish its work. A component that exceeds its timeout is
    /// abandoned.
    pub async fn stop(self) -> Result<(), StopError> {
        let mut shutdown = ShutdownTimeouts::default();
        if let Some(peers) = &self.peers {
            peers.announce_shutdown().await;
        }
        shutdown.wait_for("the alerts", self.alerts.stop()).await;
        if let Some(events) = self.events {
            shutdown.wait_for("the events daemon", events.stop()).await;
        }
        drop((self.gateway, self.admin, self.directory));
        if let Some(log_drive_task) = self.log_drive_task {
            shutdown.wait_for("the log drive reconciler", log_drive_task.stop()).await;
        }
        // Stop the backup before the repair daemon's session is closed, because it ships its last entries with that session.
        if let Some(backup) = self.backup {
            shutdown.wait_for("the backup", backup.stop()).await;
        }
        let close_sessions = async {
            if let Some(damage_reporter) = self.damage_reporter {
                shutdown.wait_for("the damage reporter", damage_reporter.stop()).await;
            }
            if let Some(repair) = self.repair {
                shutdown.wait_for("the repair daemon", repair.stop()).await;
            }
            shutdown.wait_for("the gateway's session", self.client.close()).await;
        };
        if self.peers.is_none() {
            close_sessions.await;
        } else if tokio::time::timeout(SESSION_CLOSE_TIMEOUT, close_sessions).await.is_err() {
            // Closing a session needs a quorum, which is lost when all nodes stop at once.
            tracing::info!("could not close this node's sessions; they will expire");
        }
        let stopped = shutdown.wait_for("the metadata", self.store.stop()).await;
        // The peer network stops last, because the components above use it.
        if let Some(peers) = self.peers {
            shutdown.wait_for("the peer network", peers.stop()).await;
        }
        // Close the drives even after an error. The first error is reported, because it probably caused the later ones.
        let local_drives = shutdown.wait_for("the drives", self.local_drives.close()).await;
        shutdown.into_result(stopped.unwrap_or(Ok(())).and(local_drives.unwrap_or(Ok(()))))
    }
}

/// Stops what a failed start has left running, so that the next attempt can lock the drives. Returns the `cause`.
fn undo_start(
    cause: anyhow::Error,
    store: Option<MetadataStore>,
    peers: Option<PeerNetwork>,
    local_drives: &LocalDrives,
) -> std::pin::Pin<Box<impl Future<Output = anyhow::Error>>> {
    Box::pin(async move {
        let mut shutdown = ShutdownTimeouts::default();
        let mut stopped = None;
        if let Some(store) = store {
            stopped = shutdown.wait_for("the metadata", store.stop()).await;
        }
        if let Some(peers) = peers {
            shutdown.wait_for("the peer network", peers.stop()).await;
        }
        let closed = shutdown.wait_for("the drives", local_drives.close()).await;
        if let Err(error) = shutdown.into_result(stopped.into_iter().chain(closed).collect()) {
            tracing::info!(error = format!("{error:#}"), "errors while stopping after a failed start");
        }
        cause
    })
}

/// The path includes the node id, because several nodes can share a state directory.
fn metrics_history_dir(state: &Path, node: NodeId) -> PathBuf {
    state.join("metrics-history").join(node.to_string())
}

/// Creates the reconciler for the local drives that can hold this member's log.
fn log_drives(
    env: &Environment,
    locked: &LockedDrives,
    store: &MetadataStore,
    client: &Client,
    min_parity: Option<u8>,
) -> Arc<LogDrives> {
    let log_drives = LogDrives::new(
        store.log.clone(),
        store.node.clone(),
        store.reserves.clone(),
        (locked, env.writer_mode),
        client.clone(),
        min_parity,
    );
    let holds_own_log = |dir: &&Arc<DriveDir>| !store.foreign.contains(&dir.identity().drive);
    locked.dirs().iter().filter(holds_own_log).for_each(|dir| log_drives.add(dir));
    log_drives.publish_initial_location();
    Arc::new(log_drives)
}

/// A gateway that serves in the background.
#[derive(Debug)]
pub struct ServerHandle {
    gateway: Gateway,
    stop: CancellationToken,
    task: JoinHandle<usize>,
}

impl ServerHandle {
    /// Stops accepting connections after the shutdown delay or `interrupt`, and waits a bounded time for running
    /// requests. Returns the number of connections closed forcibly.
    async fn stop(self, interrupt: impl Future<Output = ()>) -> usize {
        let Self { gateway, stop, mut task } = self;
        stop.cancel();
        let result = tokio::select! {
            result = &mut task => result,
            () = interrupt => {
                gateway.skip_drain_delay();
                task.await
            }
        };
        result.unwrap_or_else(|error| {
            tracing::error!(%error, "the gateway task failed");
            0
        })
    }
}
