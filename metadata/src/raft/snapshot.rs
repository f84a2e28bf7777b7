//! Presents the latest checkpoint to Raft as its snapshot. The checkpointer creates checkpoints on its own schedule;
//! Raft only reads them to learn how much of the log may be purged.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_lsm::PinnedRuns;
use openraft::RaftSnapshotBuilder;

use super::format::{CheckpointRecord, StoredRecord};
use super::membership::stored;
use super::type_config::{LogId, Snapshot, SnapshotMeta, TypeConfig};

/// The snapshot data: an encoded checkpoint. The receiver fetches the runs that it names.
#[derive(Debug, Clone)]
pub(crate) struct RunSetSnapshot {
    pub(crate) checkpoint: Bytes,
    /// On the sender, keeps the runs until the transfer ends.
    pub(crate) runs: Option<PinnedRuns>,
}

/// The latest checkpoint that the log has acknowledged. Written by the checkpointer and read by Raft.
#[derive(Debug, Clone)]
pub(crate) struct LatestCheckpoint(Arc<Mutex<Latest>>);

#[derive(Debug)]
struct Latest {
    record: Option<Arc<CheckpointRecord>>,
    runs: PinnedRuns,
}

impl LatestCheckpoint {
    /// Starts with the checkpoint recovered from the log, and its runs.
    pub(crate) fn new(checkpoint: Option<CheckpointRecord>, runs: PinnedRuns) -> Self {
        Self(Arc::new(Mutex::new(Latest { record: checkpoint.map(Arc::new), runs })))
    }

    pub(crate) fn get(&self) -> Option<Arc<CheckpointRecord>> {
        self.0.lock().record.clone()
    }

    pub(crate) fn runs(&self) -> PinnedRuns {
        self.0.lock().runs.clone()
    }

    /// The checkpoint together with its own runs.
    pub(crate) fn pinned(&self) -> (Option<Arc<CheckpointRecord>>, PinnedRuns) {
        let latest = self.0.lock();
        (latest.record.clone(), latest.runs.clone())
    }

    /// Call only after the log has acknowledged the checkpoint.
    pub(crate) fn set(&self, checkpoint: Arc<CheckpointRecord>, runs: PinnedRuns) {
        let mut latest = self.0.lock();
        let follows = latest.record.as_ref().is_none_or(|old| old.applied.last <= checkpoint.applied.last);
        assert!(follows, "checkpoints must not move backwards");
        let replaced = std::mem::replace(&mut *latest, Latest { record: Some(checkpoint), runs });
        // Drop outside the lock, because this may close files.
        drop(latest);
        drop(replaced);
    }

    pub(super) fn snapshot(&self) -> Option<Snapshot> {
        let (checkpoint, runs) = self.pinned();
        let checkpoint = checkpoint?;
        let meta = SnapshotMeta {
            last_log_id: checkpoint.applied.last.map(LogId::from),
            last_membership: stored(checkpoint.applied.membership.as_ref()),
        };
        Some(Snapshot { meta, snapshot: RunSetSnapshot { checkpoint: checkpoint.to_bytes(), runs: Some(runs) } })
    }
}

impl RaftSnapshotBuilder<TypeConfig> for LatestCheckpoint {
    type SnapshotData = RunSetSnapshot;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        // Raft needs a snapshot only after a purge, and a purge always follows a checkpoint.
        self.snapshot().ok_or_else(|| io::Error::other("no checkpoint exists yet"))
    }
}
