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
use cairn_lsm::{Rows, RunSet};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use tokio::sync::Mutex;

use super::Raft;
use super::format::{Kept, KeptVote, Mark, Position};
use super::membership::stored;
use super::snapshot::{NewestMark, RunSetSnapshot};
use super::type_config::{LogId, Snapshot, SnapshotMeta};
use crate::applied::Applied;
use crate::applier::entries_of;
use crate::config::NodeConfig;
use crate::error::NodeFailure;
use crate::peers::PeerError;
use crate::view::RowsAt;
use crate::wire::{Message, WireError};

/// The leader's offer of its latest checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Offer {
    /// The target member.
    #[n(0)]
    pub(crate) to: u64,
    /// The leader's member id.
    #[n(1)]
    pub(crate) from: u64,
    /// The leader's node, from which the runs are fetched.
    #[n(2)]
    pub(crate) node: NodeId,
    #[n(3)]
    pub(super) vote: KeptVote,
    /// The encoded checkpoint.
    #[n(4)]
    mark: ByteVec,
}

impl Message for Offer {
    const WHAT: &'static str = "snapshot offer";
}

impl Offer {
    pub(super) fn new(to: u64, (from, node): (u64, NodeId), vote: KeptVote, mark: &Bytes) -> Self {
        Self { to, from, node, vote, mark: mark.to_vec().into() }
    }

    /// Decodes and validates the checkpoint.
    pub(crate) fn read(&self) -> Result<(Mark, RunSet), WireError> {
        let mark = Mark::from_bytes(&self.mark).map_err(Self::malformed)?;
        let set = RunSet::decode(&mark.run_set).map_err(Self::malformed)?;
        if mark.applied.last.map(|last| last.index) != Some(set.index().0) {
            return Err(Self::malformed("checkpoint and run set are at different indexes"));
        }
        Ok((mark, set))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum OfferReply {
    /// The transfer is in progress; this many bytes have arrived.
    #[n(0)]
    Fetching(#[n(0)] u64),
    /// The snapshot is installed, or the member's rows were already newer. Carries the member's vote.
    #[n(1)]
    Installed(#[n(0)] KeptVote),
    /// The transfer failed. The leader should offer its latest checkpoint again.
    #[n(2)]
    Failed(#[n(0)] String),
}

impl Message for OfferReply {
    const WHAT: &'static str = "snapshot offer response";
}

impl Raft {
    /// Installs a snapshot whose runs have all been fetched.
    pub(crate) async fn install(&self, offer: &Offer, mark: &Mark) -> Result<OfferReply, PeerError> {
        let meta = SnapshotMeta {
            last_log_id: mark.applied.last.map(LogId::from),
            last_membership: stored(mark.applied.membership.as_ref()),
        };
        let snapshot = Snapshot { meta, snapshot: RunSetSnapshot(mark.to_bytes()) };
        let response = self.raft.install_full_snapshot(offer.vote.into(), snapshot).await;
        let response = response.map_err(|error| PeerError::Refused(error.to_string()))?;
        Ok(OfferReply::Installed(KeptVote::from(&response.vote)))
    }
}

/// Replaces this node's rows with fetched runs.
#[derive(Debug, Clone)]
pub(crate) struct Installer {
    pub(crate) places: cairn_core::follow::Receiver<crate::config::RunPlaces>,
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) rows: Rows,
    pub(crate) applied: Arc<Applied>,
    pub(crate) log: cairn_oplog::OpLog,
    pub(crate) newest: NewestMark,
    /// Held during a compaction or an installation. Acquired before `checkpoint_lock`.
    pub(crate) compacting: Arc<Mutex<()>>,
    /// Held during a flush or an installation, until the log has acknowledged the checkpoint.
    pub(crate) turn: Arc<Mutex<()>>,
}

impl Installer {
    /// Opens the runs, then logs the checkpoint, and only then serves reads from them. After a crash, startup finds
    /// either the old or the new checkpoint with all its files, because unreferenced runs are deleted later.
    pub(super) async fn install(&self, mark: Mark) -> Result<(), NodeFailure> {
        let _compacting = self.compacting.lock().await;
        let _turn = self.turn.lock().await;
        let last = mark.applied.last.expect("a validated offer has an index");
        let failed =
            |reason: &dyn std::fmt::Display| NodeFailure::Rows { index: last.index, reason: reason.to_string() };
        let set = RunSet::decode(&mark.run_set).map_err(|error| failed(&error))?;
        let (rows, directories) = (self.rows.clone(), self.places.borrow().directories.clone());
        let open = self.config.work.run(move || rows.open_set(&set, &directories)).await;
        let open = open.map_err(|error| failed(&error))?;
        // This node has no entries before the snapshot, so its log starts here.
        let mark = mark.alone();
        let record = cairn_oplog::LogRecord::Mark { payload: mark.to_bytes() };
        let acknowledged = self.log.append(vec![record]).map_err(|error| NodeFailure::Log(error.to_string()))?;
        acknowledged.await.map_err(|error| NodeFailure::Log(error.to_string()))?;
        self.applied.replace(mark.applied.clone(), || self.rows.install(open)).map_err(|error| failed(&error))?;
        let entries = entries_of(&RowsAt(self.rows.view()), &self.config).map_err(|error| failed(&error))?;
        self.applied.raised(entries);
        self.newest.set(Arc::new(mark));
        tracing::info!(index = last.index, "installed a metadata snapshot from the leader");
        Ok(())
    }
}

impl Mark {
    /// Drops all purge points except the checkpoint's own.
    fn alone(mut self) -> Self {
        let own = |last: Position| move |checkpoint: &super::format::Checkpoint| checkpoint.last == last;
        if let Some(last) = self.applied.last {
            self.checkpoints.retain(own(last));
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{AppliedState, Checkpoint};

    fn mark(index: u64) -> Mark {
        let last = Position { term: 2, index };
        let checkpoint = |last| Checkpoint { last, time: cairn_core::WallTime(1), log_bytes: 9 };
        Mark {
            run_set: RunSet::empty().encode().into(),
            applied: AppliedState { last: Some(last), ..AppliedState::default() },
            checkpoints: vec![checkpoint(Position { term: 0, index: 0 }), checkpoint(last)],
        }
    }

    #[test]
    fn offer_round_trips_and_is_validated() {
        let vote = KeptVote { term: 2, voted_for: 1, committed: true };
        let offer = |mark: &Mark| Offer::new(9, (1, NodeId(4)), vote, &mark.to_bytes());
        let read = Offer::from_body(&offer(&mark(7)).to_body()).unwrap();
        assert_eq!(read, offer(&mark(7)));
        // The run set is at index 0, but the checkpoint is at 7.
        assert!(read.read().is_err());
        for reply in [OfferReply::Fetching(7), OfferReply::Installed(vote), OfferReply::Failed("gone".into())] {
            assert_eq!(OfferReply::from_body(&reply.to_body()).unwrap(), reply);
        }
        assert_eq!(mark(7).alone().checkpoints.len(), 1);
    }
}
