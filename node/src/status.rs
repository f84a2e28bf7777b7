//! Produces the cluster status.
//!
//! Every figure is measured: stripes by the repair daemon's reconciliation scan, drives by the ledgers, and copies of the log by
//! the log itself. Only the repair leader has the results of the scan, so other nodes fetch them from it (`observe`). The
//! responding node then decides whether the data is safe (`verdict`), and lists the problems (`problems`).

pub mod backup;
pub mod can_stop;
mod capacity;
pub mod classes;
mod degraded;
pub mod delays;
mod describe;
mod durability;
pub mod engine;
pub mod growth;
mod imports;
pub mod node_check;
pub mod nodes;
mod observe;
pub mod probe;
mod problems;
mod protections;
pub mod quarantine;
pub mod quorum;
pub mod raft;
pub mod recovery;
mod report;
pub mod standard;
pub mod standby;
pub mod survival;
pub mod transfers;
pub mod upgrade;
mod verdict;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use cairn_admin_api::api::alert::Alert;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::{ApiError, ErrorCode};
use cairn_core::lock::Mutex;
use cairn_core::{BucketId, Clock, DriveId, Drives, LogIndex};
use cairn_iam::SecretCipher;
use cairn_jobs::Jobs;
use cairn_metadata::{Client, MetadataNode};
use cairn_placement::Topology;
use cairn_repair::margins::{Damage, MarginTracker};
use cairn_repair::scan::damage::DamageSet;
use cairn_repair::{FaultQueue, RateLimiter, StatusTracker};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::{Row as _, RowError, RowSource};

use self::report::Sources;
pub use self::report::drive_state;
use crate::api_error::{AdminError, Result};
use crate::drives::local::{LOG_HANG_TIMEOUT, LocalDrives};
use crate::imports::Imports;
use crate::inspection::Inspector;
use crate::memory_monitor::MemoryMonitor;
use crate::peers::certificates::Certificates;
use crate::peers::forward;
use crate::peers::view::ClusterView;

const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// Longer than a disk takes to spin up, and shorter than the timeout of the client.
const WAKE_TIMEOUT: Duration = Duration::from_secs(20);

const SLOW_LOG_WRITE: Duration = Duration::from_secs(3);

/// Produces the status, for the admin API and for metrics.
#[derive(Debug)]
pub struct StatusService {
    pub node: MetadataNode,
    pub local_drives: Arc<LocalDrives>,
    pub clock: Arc<dyn Clock>,
    pub certificates: Certificates,
    pub jobs: Jobs,
    pub imports: Arc<Imports>,
    pub memory: Arc<MemoryMonitor>,
    pub root_key_warning: Option<String>,
    /// The other nodes; `None` on a standalone server.
    pub cluster_view: Option<ClusterView>,
    pub client: Client,
    pub drives: Arc<Drives>,
    pub topology: Topology,
    pub secret_cipher: SecretCipher,
    pub repair_status: StatusTracker,
    pub repair_limiter: Arc<RateLimiter>,
    pub faults: Arc<FaultQueue>,
    pub damage: Arc<DamageSet>,
    pub margins: MarginTracker,
    pub earlier: EarlierFindings,
    pub backup_interval: Duration,
    pub delays: Mutex<delays::Delays>,
    pub growth: Mutex<growth::Growth>,
    pub inspector: Arc<Inspector>,
    /// The state of the alerts, as the alert monitor last found it.
    pub alerts: Mutex<Vec<Alert>>,
}

/// Findings that one status request keeps for the next.
#[derive(Debug, Default)]
pub struct EarlierFindings {
    known_damage: Mutex<Damage>,
    /// The applied index at which waking the idle drives failed. Obsolete once another log entry is applied.
    stalled_at: Mutex<Option<LogIndex>>,
    /// The drives that could not be read after an idle period. Each status request tries them again.
    unreadable: Mutex<Vec<DriveId>>,
    /// What the last comparison with the files of a MinIO that was taken over has found.
    minio_differences: Mutex<Vec<String>>,
    pub has_unreadable_data: Arc<AtomicBool>,
}

/// The status for an operator. Unlike metrics and alerts, it wakes the disks of an idle server, and repeats the slow checks.
pub async fn for_operator(service: &StatusService) -> Result<ClusterStatus> {
    service.local_drives.check_if_delayed().await;
    let ((), woken, (), compared) = futures::join!(
        service.read_idle_drives(),
        service.wake_drives(),
        service.inspector.refresh(),
        service.compare_with_minio()
    );
    woken?;
    compared?;
    service.wait_for_slow_log().await;
    let status = service.cluster().await?;
    // Store the faults now, so that errors that an operator has seen survive a crash.
    service.local_drives.store_faults().await;
    Ok(status)
}

impl StatusService {
    async fn read_idle_drives(&self) {
        let has_suspects = !self.earlier.unreadable.lock().is_empty();
        if has_suspects || self.client.idle().is_dormant() {
            let unreadable = self.local_drives.unreadable(WAKE_TIMEOUT).await;
            *self.earlier.unreadable.lock() = unreadable;
        }
    }

    /// If a log write is slow, waits until it completes or its disk counts as hung, so that the verdict can tell which it is.
    async fn wait_for_slow_log(&self) {
        let (before, mut applied) = (self.client.applied_index(), self.client.watch_applied());
        let waited = self.node.status().log.awaited.into_iter().map(|(_, waited)| waited).max();
        if let Some(waited) = waited.filter(|waited| *waited >= SLOW_LOG_WRITE) {
            let recovers = applied.wait_for(|index| *index > before);
            drop(tokio::time::timeout(LOG_HANG_TIMEOUT.saturating_sub(waited), recovers).await);
        }
    }

    /// Wakes idle drives with a log write. If the write hangs, that is left for the verdict to report. If it fails and stops the
    /// log, the error says that the server is restarting.
    async fn wake_drives(&self) -> Result<()> {
        let before = self.client.applied_index();
        let waking = async {
            let Err(error) = self.client.resume().await else { return Ok(()) };
            tracing::warn!(%error, "cannot wake the drives");
            // Keep waiting, because the entry that wakes the drives may still be written after its proposal has timed out.
            let mut applied = self.client.watch_applied();
            tokio::select! {
                biased;
                failure = self.node.failed() => {
                    let message = format!("the server is restarting; repeat the request. The cause: {failure}");
                    Err(AdminError(ApiError::new(ErrorCode::Restarting, message)))
                }
                Ok(_) = applied.wait_for(|index| *index > before) => Ok(()),
            }
        };
        tokio::time::timeout(WAKE_TIMEOUT, waking).await.unwrap_or_else(|_| {
            *self.earlier.stalled_at.lock() = Some(before);
            self.client.idle().record_activity();
            Ok(())
        })
    }

    /// The status with its verdict and its problems.
    pub async fn cluster(&self) -> Result<ClusterStatus> {
        let leader = forward::remote_repair_leader(&self.repair_status, self.cluster_view.as_ref());
        Box::pin(self.assessed(leader)).await
    }

    /// The status from this node's rows and repair daemon, without a verdict.
    async fn local(&self) -> Result<ClusterStatus> {
        let view = self.client.read().await?;
        let (metadata, nodes) = nodes::read(&view, &self.node.status(), self.cluster_view.as_ref())?;
        let sources = Sources {
            drives: &self.drives,
            open: &self.local_drives.opened(),
            repair_status: &self.repair_status,
            throttle: self.repair_limiter.status(),
            now: self.clock.elapsed(),
            metadata,
            nodes,
            wall: self.clock.wall(),
        };
        let mut status = report::build(&view, &sources)?;
        status.undecryptable_access_keys = self.secret_cipher.count_undecryptable(&view)?;
        status.backups = backup::read(&view, &self.node, self.clock.wall())?.backups;
        backup::add_details(&mut status.backups, &view, &self.jobs)?;
        Ok(status)
    }
}

/// The name of a bucket, or its id if it has been deleted.
pub(crate) fn bucket_name(rows: &impl RowSource, id: BucketId) -> Result<String, RowError> {
    Ok(BucketRow::get(rows, &id)?.map_or_else(|| id.to_string(), |row| row.name.to_string()))
}
