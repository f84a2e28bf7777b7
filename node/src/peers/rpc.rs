//! The control service: all RPCs between nodes other than chunks, Raft and gossip.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_cluster::service::{Declined, Reply, Request, ServiceError};
use cairn_cluster::{Method, Pool, Service};
use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::peers::leave::Departures;
use crate::peers::links;
use crate::peers::node_info::NodeInfoService;
use crate::peers::recovery::RecoveryService;
use crate::peers::registration::RegistrationService;
use crate::peers::secret_manager::PeerSecretManager;

/// Registers a node and assigns its Raft member id.
pub const REGISTER: Method = Method(1);

// Method 2 is retired.

/// Returns the repair leader's status, without the verdict, and the damaged chunks that it knows of.
pub const REPAIR_REPORT: Method = Method(70);

/// Returns the status of a node's background jobs.
pub const JOBS: Method = Method(71);

/// Lists unreadable objects, from the repair leader.
pub const UNREADABLE: Method = Method(6);

pub const DRIVE_OPERATION: Method = Method(7);

/// Returns a node's version, clock and known peers.
pub const NODE_INFO: Method = Method(9);

/// Announces the sender's shutdown.
pub const LEAVE: Method = Method(10);

pub const CLIENT_LATENCY: Method = Method(11);

pub const PEER_SECRETS: Method = Method(12);

/// Reports damaged chunks to the repair leader.
pub const REPORT_DAMAGE: Method = Method(13);

/// Returns the node's cluster, or that it has none yet.
pub const FORMATION: Method = Method(14);

/// Describes, reloads or verifies a node's master keys.
pub const MASTER_KEYS: Method = Method(20);

/// Returns the new records in a node's trace buffer.
pub const TRACE: Method = Method(21);

/// Takes a sample of a node's requests.
pub const CLIENTS: Method = Method(74);

/// Returns a node's files for a bug report.
pub const REPORT: Method = Method(75);

/// Returns a range of a node's metrics history.
pub const METRICS_HISTORY: Method = Method(22);

/// Tells the Raft leader that an operator has confirmed the clocks.
pub const CONFIRM_CLOCK: Method = Method(23);

/// Reports a gateway's demand for rate limits.
pub const RATE_DEMAND: Method = Method(31);

/// Registers a storage-only node, and removes the Raft members that it had.
pub const REGISTER_STORAGE: Method = Method(40);

/// Returns the rows of a storage-only node's drives.
pub const SELECT_DRIVES: Method = Method(41);

/// Commits a change to a storage-only node's drives.
pub const COMMIT_DRIVES: Method = Method(42);

/// Reports damaged chunks to any node with metadata, which forwards them to the repair leader.
pub const RELAY_DAMAGE: Method = Method(43);

/// Adds or replaces a drive of the receiving node.
pub const ADD_DRIVE: Method = Method(44);

/// Resets the error counts of one of the node's own drives.
pub const CLEAR_DRIVE: Method = Method(47);

/// Returns whether a drive is still attached to the receiving node, although that node does not read from it.
pub const FIND_UNREAD_DRIVE: Method = Method(73);

/// Returns which alerts the receiving node knows to have been sent.
pub const ALERT_STATE: Method = Method(72);

/// Has the receiving node rebuild or copy chunks onto its own drives.
pub const MOVE_CHUNKS: Method = Method(45);

/// Has the receiving node write extents as a new stripe.
pub const REWRITE: Method = Method(46);

/// Returns the hash of a backup directory's label file, as the receiving node sees it.
pub const BACKUP_LABEL: Method = Method(59);

/// Returns a node's generation, the position of its log, and its drives.
pub const RECOVERY_SURVEY: Method = Method(50);

/// Opens an export of a node's metadata.
pub const RECOVERY_EXPORT: Method = Method(51);

pub const RECOVERY_PIECE: Method = Method(52);

pub const RECOVERY_ENTRIES: Method = Method(53);

/// Allows a node to adopt a newer generation.
pub const RECOVERY_CONSENT: Method = Method(54);

/// Like [`RECOVERY_EXPORT`], for the next base of a backup.
pub const BACKUP_EXPORT: Method = Method(55);

/// Returns those of the listed nodes that the receiving node can reach.
pub const PROBE_LINKS: Method = Method(56);

/// A service that starts after the listener. Until then its requests are declined as not ready.
#[derive(Default)]
pub struct DeferredService(OnceLock<Arc<dyn Service>>);

impl DeferredService {
    /// Starts serving. Panics if called twice.
    pub fn set(&self, service: Arc<dyn Service>) {
        assert!(self.0.set(service).is_ok(), "the service is already set");
    }

    fn get(&self) -> Result<&dyn Service, Declined> {
        self.0.get().map(Arc::as_ref).ok_or(Declined::NotReady)
    }
}

cairn_core::opaque_debug!(DeferredService);

/// Dispatches each method to its handler.
#[derive(Debug)]
pub struct ControlService {
    /// The response to `FORMATION`.
    pub membership: Bytes,
    pub registration: Arc<RegistrationService>,
    pub recovery: Arc<RecoveryService>,
    /// Serves the requests that the admin API forwards between nodes.
    pub admin: Arc<DeferredService>,
    pub repair: Arc<DeferredService>,
    pub moves: Arc<DeferredService>,
    pub rate_demand: Arc<DeferredService>,
    pub storage_nodes: Arc<DeferredService>,
    pub node_info: Arc<NodeInfoService>,
    pub pool: Arc<Pool>,
    pub departures: Arc<Departures>,
    pub secrets: Arc<PeerSecretManager>,
}

impl Service for ControlService {
    fn handle(&self, request: Request) -> BoxFuture<'_, Result<Reply, ServiceError>> {
        async move {
            match request.method {
                REGISTER => self.registration.handle(request).await,
                MASTER_KEYS | DRIVE_OPERATION | ADD_DRIVE | CLEAR_DRIVE | UNREADABLE | TRACE | METRICS_HISTORY => {
                    self.admin.get()?.handle(request).await
                }
                ALERT_STATE | FIND_UNREAD_DRIVE | BACKUP_LABEL | REPAIR_REPORT | CONFIRM_CLOCK | JOBS | CLIENTS => {
                    self.admin.get()?.handle(request).await
                }
                REPORT => super::forward::reply(&Ok(crate::report::local_files().await)),
                FORMATION => Ok(Reply::head(self.membership.clone())),
                PROBE_LINKS => links::handle(&self.pool, &request.head).await,
                NODE_INFO => self.node_info.handle(),
                CLIENT_LATENCY | REPORT_DAMAGE | RELAY_DAMAGE => self.repair.get()?.handle(request).await,
                REGISTER_STORAGE | SELECT_DRIVES | COMMIT_DRIVES => self.storage_nodes.get()?.handle(request).await,
                MOVE_CHUNKS | REWRITE => self.moves.get()?.handle(request).await,
                RATE_DEMAND => self.rate_demand.get()?.handle(request).await,
                PEER_SECRETS => self.secrets.handle(&request.head).await,
                RECOVERY_SURVEY | RECOVERY_EXPORT | RECOVERY_PIECE | RECOVERY_ENTRIES | RECOVERY_CONSENT
                | BACKUP_EXPORT => self.recovery.handle(request).await,
                LEAVE => self.departures.handle(&request),
                _ => Err(Declined::NoMethod.into()),
            }
        }
        .boxed()
    }
}
