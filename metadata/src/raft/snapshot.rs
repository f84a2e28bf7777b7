//! Presents the latest checkpoint to Raft as its snapshot. The checkpointer creates checkpoints on its own schedule;
//! Raft only reads them to learn how much of the log may be purged.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use openraft::RaftSnapshotBuilder;

use super::format::{CheckpointRecord, StoredRecord};
use super::membership::stored;
use super::type_config::{LogId, Snapshot, SnapshotMeta, TypeConfig};

/// The snapshot data: an encoded checkpoint. The receiver fetches the runs that it names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RunSetSnapshot(pub(crate) Bytes);

/// The latest checkpoint that the log has acknowledged. Written by the checkpointer and read by Raft.
#[derive(Debug, Clone, Default)]
pub(crate) struct LatestCheckpoint(Arc<Mutex<Option<Arc<CheckpointRecord>>>>);

impl LatestCheckpoint {
    /// Starts with the checkpoint recovered from the log.
    pub(crate) fn new(checkpoint: Option<CheckpointRecord>) -> Self {
        Self(Arc::new(Mutex::new(checkpoint.map(Arc::new))))
    }

    pub(crate) fn get(&self) -> Option<Arc<CheckpointRecord>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Call only after the log has acknowledged the checkpoint.
    pub(crate) fn set(&self, checkpoint: Arc<CheckpointRecord>) {
        let mut newest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let follows = newest.as_ref().is_none_or(|old| old.applied.last <= checkpoint.applied.last);
        assert!(follows, "checkpoints must not move backwards");
        *newest = Some(checkpoint);
    }

    pub(super) fn snapshot(&self) -> Option<Snapshot> {
        let checkpoint = self.get()?;
        let meta = SnapshotMeta {
            last_log_id: checkpoint.applied.last.map(LogId::from),
            last_membership: stored(checkpoint.applied.membership.as_ref()),
        };
        Some(Snapshot { meta, snapshot: RunSetSnapshot(checkpoint.to_bytes()) })
    }
}

impl RaftSnapshotBuilder<TypeConfig> for LatestCheckpoint {
    type SnapshotData = RunSetSnapshot;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        // Raft needs a snapshot only after a purge, and a purge always follows a checkpoint.
        self.snapshot().ok_or_else(|| io::Error::other("no checkpoint exists yet"))
    }
}
