//! Installs the leader's latest checkpoint as a snapshot on a member whose missing entries have been purged. The leader
//! repeats its offer until the member has fetched and installed the runs, so every RPC is short and a lost one costs
//! nothing.
//!
//! ```text
//! leader: offer -> member: Fetching ... -> leader: offer -> member: Installed
//! ```

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::NodeId;
use cairn_lsm::RunSet;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use super::Raft;
use super::format::{CheckpointRecord, Position, StoredRecord, StoredVote};
use super::membership::stored;
use super::snapshot::RunSetSnapshot;
use super::type_config::{LogId, Snapshot, SnapshotMeta};
use crate::apply::active_version;
use crate::checkpoint::RunStore;
use crate::client::view::RowsAt;
use crate::error::NodeFailure;
use crate::peers::PeerError;
use crate::status::SnapshotProgress;
use crate::wire::{Message, WireError};

/// The leader's offer of its latest checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SnapshotOffer {
    #[n(0)]
    pub(crate) to: u64,
    #[n(1)]
    pub(crate) from: u64,
    /// The leader's node, from which the runs are fetched.
    #[n(2)]
    pub(crate) node: NodeId,
    #[n(3)]
    pub(super) vote: StoredVote,
    #[n(4)]
    checkpoint: ByteVec,
}

impl Message for SnapshotOffer {
    const WHAT: &'static str = "snapshot offer";
}

impl SnapshotOffer {
    pub fn new(to: u64, (from, node): (u64, NodeId), vote: StoredVote, checkpoint: &Bytes) -> Self {
        Self { to, from, node, vote, checkpoint: checkpoint.to_vec().into() }
    }

    pub fn decode(&self) -> Result<(CheckpointRecord, RunSet), WireError> {
        let checkpoint = CheckpointRecord::from_bytes(&self.checkpoint).map_err(Self::malformed)?;
        let set = RunSet::decode(&checkpoint.run_set).map_err(Self::malformed)?;
        if checkpoint.applied.last.map(|last| last.index) != Some(set.index().0) {
            return Err(Self::malformed("checkpoint and run set are at different indexes"));
        }
        Ok((checkpoint, set))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SnapshotOfferResponse {
    /// The transfer is in progress.
    #[n(0)]
    Fetching(#[n(0)] SnapshotProgress),
    /// The snapshot is installed, or the member's rows were already newer. Carries the member's vote.
    #[n(1)]
    Installed(#[n(0)] StoredVote),
    /// The attempt failed. The transfer resumes when the leader offers the snapshot again.
    #[n(2)]
    Failed(#[n(0)] String),
}

impl Message for SnapshotOfferResponse {
    const WHAT: &'static str = "snapshot offer response";
}

impl Raft {
    /// Installs a snapshot whose runs have all been fetched.
    pub(crate) async fn install(
        &self,
        offer: &SnapshotOffer,
        checkpoint: &CheckpointRecord,
    ) -> Result<SnapshotOfferResponse, PeerError> {
        let meta = SnapshotMeta {
            last_log_id: checkpoint.applied.last.map(LogId::from),
            last_membership: stored(checkpoint.applied.membership.as_ref()),
        };
        let snapshot = Snapshot { meta, snapshot: RunSetSnapshot { checkpoint: checkpoint.to_bytes(), runs: None } };
        let response = self.raft.install_full_snapshot(offer.vote.into(), snapshot).await;
        let response = response.map_err(|error| PeerError::Rejected(error.to_string()))?;
        Ok(SnapshotOfferResponse::Installed(StoredVote::from(&response.vote)))
    }
}

impl RunStore {
    /// Replaces this node's rows with fetched runs.
    ///
    /// Opens the runs, then logs the checkpoint, and only then serves reads from them. After a crash, startup finds
    /// either the old or the new checkpoint with all its files, because unreferenced runs are deleted later.
    pub(super) async fn install_snapshot(&self, checkpoint: CheckpointRecord) -> Result<(), NodeFailure> {
        let _compaction_guard = self.compaction_lock.lock().await;
        let _checkpoint_guard = self.checkpoint_lock.lock().await;
        let last = checkpoint.applied.last.expect("a validated offer has an index");
        let failed =
            |reason: &dyn std::fmt::Display| NodeFailure::Rows { index: last.index, reason: reason.to_string() };
        let set = RunSet::decode(&checkpoint.run_set).map_err(|error| failed(&error))?;
        let (rows, directories) = (self.rows.clone(), self.locations.borrow().all());
        let open = self.config.blocking.run(move || rows.open_set(&set, &directories)).await;
        let open = open.map_err(|error| failed(&error))?;
        // This node has no entries before the snapshot, so its log starts here.
        let checkpoint = checkpoint.without_history();
        let record = cairn_oplog::LogRecord::Checkpoint { payload: checkpoint.to_bytes() };
        let acknowledged = self.log.append(vec![record]).map_err(|error| NodeFailure::Log(error.to_string()))?;
        acknowledged.await.map_err(|error| NodeFailure::Log(error.to_string()))?;
        self.applied.replace(checkpoint.applied.clone(), || self.rows.install(open)).map_err(|error| failed(&error))?;
        let version = active_version(&RowsAt(self.rows.view()), &self.config).map_err(|error| failed(&error))?;
        self.applied.set_version(version);
        self.latest_checkpoint.set(Arc::new(checkpoint), self.rows.pin());
        tracing::info!(index = last.index, "installed a metadata snapshot from the leader");
        Ok(())
    }
}

impl CheckpointRecord {
    /// Drops all purge points except the checkpoint's own.
    pub fn without_history(mut self) -> Self {
        let own = |last: Position| move |point: &super::format::PurgePoint| point.last == last;
        if let Some(last) = self.applied.last {
            self.purge_points.retain(own(last));
        }
        self
    }
}
