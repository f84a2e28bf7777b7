//! The interface to the cluster's leases, pauses and cursors.

use cairn_core::idle::IdleTracker;
use futures::future::BoxFuture;

use crate::catalog::JobSpec;
use crate::job::JobError;

/// Whether a job may run on this node, with the reason for an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Gate {
    Open,
    /// The job runs, but is reported as paused.
    MovesNoData(&'static str),
    /// This node does not hold the job's lease.
    Standby,
    Paused(String),
    Blocked(&'static str),
}

impl Gate {
    pub fn admits_steps(&self) -> bool {
        matches!(self, Self::Open | Self::MovesNoData(_))
    }
}

pub trait JobStore: std::fmt::Debug + Send + Sync {
    /// Whether the job may run. A slightly stale result is harmless, because the state machine validates every change.
    fn gate(&self, job: &JobSpec) -> Result<Gate, JobError>;

    /// Returns the tracker that lengthens the interval between checks of [`Self::gate`] while a standalone server is idle.
    fn idle(&self) -> IdleTracker {
        IdleTracker::default()
    }

    /// Empty if none is stored.
    fn cursor(&self, job: &JobSpec) -> Result<Vec<u8>, JobError>;

    /// Writes nothing if the cursor is unchanged, or if the cluster cannot store cursors yet.
    fn save_cursor(&self, job: &'static JobSpec, cursor: Vec<u8>) -> BoxFuture<'_, Result<(), JobError>>;
}
