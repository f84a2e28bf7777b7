//! A storage-only node: it serves and rebuilds chunks, and has no Raft member, log, rows, session or gateway (`docs/design/cluster.md#members-and-voters`).
//!
//! ```text
//! open drives -> peer network: chunks are served from here on
//!             -> register through a member -> delete the log of a former member -> report damage, follow the drive states
//! ```

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_cluster::Members;
use cairn_core::idle::IdleTracker;
use cairn_core::units::MIB;
use cairn_core::{ChunkStore as _, NodeId, watch};
use cairn_repair::MoveWorker;
use cairn_repair::scan::damage::DamageSet;
use cairn_repair::scan::sender::send_to_member;
use cairn_state_machine::Row as _;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState, NodeRow};
use futures::future::LocalBoxFuture;
use tokio::time::sleep;

use crate::admin::storage_only::StorageAdmin;
use crate::control::storage_nodes::RemoteRegistry;
use crate::drives::local::LocalDrives;
use crate::drives::locked::LockedDrives;
use crate::drives::raft_identity::RaftIdentity;
use crate::drives::registry::{DriveRegistry as _, RegistryError, Selection};
use crate::drives::replacement::DriveAdder;
use crate::drives::topology::{self, TopologyError};
use crate::environment::Environment;
use crate::memory::MemoryPlan;
use crate::memory_monitor::MemoryMonitor;
use crate::metrics::storage_only::StorageMetrics;
use crate::metrics_history::History;
use crate::peers::PeerNetwork;
use crate::peers::certificates::Certificates;
use crate::peers::move_chunks::{MoveService, SourceDrives};
use crate::peers::registration::{self, RegistrationError, RegistrationRequest};
use crate::start::diverged::check_start_counter;
use crate::start::failure::StartFailure;
use crate::start::member::{self, MemberOptions, RETRY_INTERVAL};
use crate::start::shutdown::{ShutdownTimeouts, StopError};
use crate::terminal;

/// How often the node reads the states of its drives. It needs the states only to decide when to close a drive.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

const DAMAGE_RECHECK_INTERVAL: Duration = Duration::from_secs(600);

/// A registration that takes longer is explained to the operator.
const NOTICE_AFTER: Duration = Duration::from_secs(5);

/// Enough to write `member.json`, and so to start, while a filesystem is full.
const RESERVE_BYTES: u64 = 4 * MIB;

#[derive(Debug)]
pub struct StorageNode {
    env: Environment,
    peers: PeerNetwork,
    local_drives: Arc<LocalDrives>,
    registry: Arc<RemoteRegistry>,
    damage: Arc<DamageSet>,
    admin: Arc<StorageAdmin>,
    memory: Arc<MemoryMonitor>,
}

/// What [`StorageNode::register`] needs. It keeps all directories locked, even those of drives that are closed.
#[derive(Debug)]
pub struct Unregistered {
    locked: LockedDrives,
    identity: RaftIdentity,
    request: RegistrationRequest,
}

impl StorageNode {
    /// Returns as soon as the node serves its chunks, which needs no other node. Call [`Self::register`] next.
    pub fn start(
        env: Environment,
        options: MemberOptions,
    ) -> LocalBoxFuture<'static, anyhow::Result<(Self, Unregistered)>> {
        assert!(options.roles.is_storage_only(), "the node has another role");
        Box::pin(async move {
            let (locked, identity, local_drives, peers) = loop {
                let (locked, mut identity) = member::lock_drives(&env, &options).await?;
                let (local_drives, peers) = member::open_drives_and_network(&env, &options, &locked, &identity).await?;
                if check_start_counter(&locked, &mut identity, &peers).await? {
                    break (locked, identity, local_drives, peers);
                }
                peers.stop().await;
                local_drives.close().await?;
            };
            let damage = env.faults.damage.clone();
            local_drives.start_scrubs(&env, IdleTracker::default());
            let history = History::new(local_drives.clone(), env.clock.clone());
            let admin = Arc::new(StorageAdmin {
                local_drives: local_drives.clone(),
                history,
                jobs: env.jobs.clone(),
                drive_adder: OnceLock::new(),
            });
            peers.control.admin.set(admin.clone());
            let (drives, local) = (local_drives.stores(), local_drives.stores());
            let worker = MoveWorker::new(drives.clone(), env.coding_pool(), env.clock.clone(), env.memory.repair);
            let sources = Some(SourceDrives { drives, local, pool: peers.pool.clone(), members: peers.members() });
            peers.control.moves.set(Arc::new(MoveService { worker, sources }));
            peers.recovery.set_without_log();
            let memory = Arc::new(MemoryMonitor::new(&env, local_drives.clone(), None));
            peers.node_info.set_jobs(env.jobs.clone());
            peers.node_info.set_memory(memory.clone());
            peers.node_info.set_local_state(certificates(&peers), None, local_drives.clone());
            peers.node_info.set_ready(locked.is_formed() && identity.membership().is_none());
            let registry = Arc::new(RemoteRegistry::new(peers.pool.clone(), peers.members()));
            let request = member::registration_request(&options, &locked);
            Ok((
                Self { env, peers, local_drives, registry, damage, admin, memory },
                Unregistered { locked, identity, request },
            ))
        })
    }

    /// Registers the node and its drives, and returns messages for the operator. Without a quorum it keeps waiting.
    pub async fn register(&self, mut pending: Unregistered) -> Result<Vec<String>, StartFailure> {
        let (was_member, last_error) =
            (pending.identity.membership().is_some(), RefCell::new("no response".to_owned()));
        let explain = async {
            sleep(NOTICE_AFTER).await;
            let reason = last_error.take();
            terminal::notice(match was_member {
                false => format!("this node serves its chunks, and waits for a quorum to register ({reason})"),
                true => format!(
                    "this node keeps its log until a quorum has removed it from the Raft group ({reason}). It does not \
                     vote meanwhile: if the cluster needs its vote, start it with its previous roles"
                ),
            });
            std::future::pending::<Infallible>().await
        };
        let retry = async {
            loop {
                match self.peers.recovery.unless_superseded(self.try_register(&mut pending)).await? {
                    Err(TopologyError::Registry(error @ RegistryError::Unavailable(_))) => {
                        last_error.replace(error.to_string());
                    }
                    decided => return decided.map_err(|error| StartFailure::Other(error.into())),
                }
                sleep(RETRY_INTERVAL).await;
            }
        };
        let mut notices = tokio::select! {
            biased;
            decided = retry => decided?,
            never = explain => match never {},
        };
        let Unregistered { locked, identity, .. } = pending;
        topology::record_location(&self.env, &*self.registry, &locked, Some(self.peers.info().address)).await;
        let drive_sets = (self.local_drives.clone(), self.local_drives.stores());
        let (registry, record) = (self.registry.clone(), Some(identity.record()));
        let adder = DriveAdder::new(&self.env, &locked, registry, drive_sets, record, None);
        assert!(self.admin.drive_adder.set(adder).is_ok(), "the node is already registered");
        self.peers.node_info.set_ready(true);
        notices.extend(self.local_drives.notices().iter().cloned());
        notices.extend(self.memory.warning().map(|warning| format!("this node {warning}")));
        Ok(notices)
    }

    async fn try_register(&self, pending: &mut Unregistered) -> Result<Vec<String>, TopologyError> {
        let Unregistered { locked, identity, request } = pending;
        self.registry.register(request).await.map_err(|error| match error {
            RegistryError::Rejected(reason) => TopologyError::Other(RegistrationError::Rejected(reason).into()),
            unavailable => unavailable.into(),
        })?;
        identity.leave(locked)?;
        locked.mark_formed()?;
        topology::reconcile_member(&*self.registry, locked, identity, &self.peers.pool).await
    }

    /// Keeps a registered node running: follows the states of its drives, and reports damage. Returns only when the node was
    /// removed from the cluster, or has learned of a newer generation.
    pub async fn maintain(&self) -> StartFailure {
        let follow = async {
            loop {
                match self.follow_drive_states().await {
                    Ok(true) => {}
                    Ok(false) => return RegistrationError::Rejected(registration::REMOVED.to_owned()).into(),
                    Err(error) => tracing::debug!(%error, "cannot read the states of this node's drives; will retry"),
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            newer = self.peers.recovery.superseded() => newer.into(),
            error = follow => StartFailure::Other(error),
            never = send_to_member(&self.damage, |batch| self.registry.relay_damage(batch)) => match never {},
            never = self.recheck_damage() => match never {},
            never = self.keep_reserves() => match never {},
        }
    }

    /// Closes the drives that are no longer needed. Returns whether the node is still registered.
    async fn follow_drive_states(&self) -> anyhow::Result<bool> {
        let open: Vec<_> = self.local_drives.opened().iter().map(|drive| drive.drive()).collect();
        let rows = self.registry.select(Selection::new(self.node(), open.clone())).await?;
        for drive in open {
            let is_unused = match DriveRow::get(&rows, &drive)?.map(|row| row.state) {
                Some(DriveState::Removed) => true,
                // Release a lost drive only if it was replaced. Otherwise it returns to service when it responds again.
                Some(DriveState::Lost) if self.local_drives.is_replaced(drive) => {
                    DriveLedgerRow::get(&rows, &drive)?.is_none_or(|ledger| ledger.chunks == 0)
                }
                _ => false,
            };
            if is_unused {
                self.local_drives.release(drive).await;
            }
        }
        Ok(NodeRow::get(&rows, &self.node())?.is_some())
    }

    /// Forgets the findings whose chunks are intact again. Repair does not replace those, so they would be reported forever.
    async fn recheck_damage(&self) -> Infallible {
        loop {
            sleep(DAMAGE_RECHECK_INTERVAL).await;
            self.damage.remove_intact(|| self.local_drives.opened()).await;
        }
    }

    /// Gives each drive a small space reserve. On a former Raft member, this shrinks the large metadata reserve.
    async fn keep_reserves(&self) -> Infallible {
        let mut done = BTreeSet::new();
        loop {
            for drive in self.local_drives.opened().into_iter().filter(|drive| done.insert(drive.drive())) {
                let (reserve, path) = (drive.dir().reserve().clone(), drive.dir().path().to_owned());
                let resize = move || {
                    if let Err(error) = reserve.resize(RESERVE_BYTES, RESERVE_BYTES) {
                        tracing::warn!(%error, path = %path.display(), "cannot resize the reserve of a drive");
                    }
                };
                match self.env.writer_mode {
                    cairn_journal::WriterMode::Task => resize(),
                    // Not awaited, because the disk may hang.
                    cairn_journal::WriterMode::Thread => drop(std::thread::spawn(resize)),
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub fn node(&self) -> NodeId {
        self.peers.pool.node()
    }

    /// Whether the node is registered as storage-only, by this start or an earlier one.
    pub fn is_ready(&self) -> bool {
        self.peers.node_info.is_ready()
    }

    pub fn members(&self) -> watch::Receiver<Arc<Members>> {
        self.peers.members()
    }

    pub fn memory(&self) -> &MemoryPlan {
        &self.memory.plan
    }

    pub(crate) fn metrics(&self) -> StorageMetrics {
        StorageMetrics {
            jobs: self.env.jobs.clone(),
            memory: self.memory.clone(),
            local_drives: self.local_drives.clone(),
            node_info: self.peers.node_info.clone(),
            members: self.peers.members(),
            listener: self.peers.listener_metrics(),
            certificates: certificates(&self.peers),
            clock: self.env.clock.clone(),
        }
    }

    /// Records the metrics history in a state directory. Never completes.
    pub async fn record_metrics_history(&self, state: &Path) -> Infallible {
        self.admin.history.record(Some(super::metrics_history_dir(state, self.node()))).await
    }

    /// The directories of drives added since startup, which are not in the configuration yet.
    pub fn added_drives(&self) -> Vec<PathBuf> {
        self.local_drives.added().iter().map(|drive| drive.dir().path().to_owned()).collect()
    }

    pub async fn stop(self) -> Result<(), StopError> {
        let mut shutdown = ShutdownTimeouts::default();
        self.peers.node_info.set_ready(false);
        self.peers.announce_shutdown().await;
        shutdown.wait_for("the peer network", self.peers.stop()).await;
        let closed = shutdown.wait_for("the drives", self.local_drives.close()).await;
        shutdown.into_result(closed.unwrap_or(Ok(())))
    }
}

fn certificates(peers: &PeerNetwork) -> Certificates {
    Certificates { s3: None, nodes: Some(peers.pool.clone()) }
}
