//! Copies the metadata out of a running node, for a backup or for a recovery on another node. It needs no quorum.
//!
//! A copy is a **base**, which is a checkpoint with its runs, and the log entries that follow it. Runs differ between members,
//! but committed entries are the same on all of them, so one member's entries can follow another member's base.

use std::ops::Range;

use cairn_core::{LogIndex, WallTime};
use cairn_lsm::{LsmError, PinnedRuns};
pub use cairn_lsm::{RunPiece, RunRef};
use cairn_oplog::OpLogError;
use cairn_state_machine::operation::HistoryChange;
use cairn_state_machine::rows::backup::LogPoint;
use cairn_state_machine::{Batch, Operation, STATE_MACHINE_VERSION_MIN};
use futures::future::BoxFuture;
use minicbor::bytes::{ByteArray, ByteVec};
use minicbor::{Decode, Encode};

use crate::node::MetadataNode;
use crate::raft::{FormatError, StoredEntry, StoredRecord, decode_entry};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Base {
    /// The encoded checkpoint; `None` if the rows were never flushed.
    #[n(0)]
    pub checkpoint: Option<ByteVec>,
    #[n(1)]
    pub runs: Vec<RunRef>,
    /// The first entry that the runs do not contain.
    #[n(2)]
    pub next: LogIndex,
    /// The time of the last entry that the runs contain.
    #[n(3)]
    pub time: WallTime,
    /// No entry after the runs has an older state machine version than this. Release 0.3.0 does not write it.
    #[n(4)]
    pub version_min: Option<u8>,
}

impl Base {
    /// Whether a restore from it may need entries that this release cannot apply (ADR 0140).
    pub fn may_be_outdated(&self) -> bool {
        self.version_min.is_none_or(|version| version < STATE_MACHINE_VERSION_MIN)
    }
}

/// Consecutive log entries, as the log stores them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Entries {
    #[n(0)]
    pub frames: Vec<ByteVec>,
    /// The state hash after the last of these entries, if it is known.
    #[n(1)]
    pub hash: Option<ByteArray<32>>,
}

impl Entries {
    /// The position in `frames` of the first entry that a backup needs, or that cannot be decoded.
    pub fn first_change(&self) -> Option<usize> {
        self.frames.iter().position(|frame| is_change(frame))
    }
}

/// Whether a backup needs a stored entry. An entry that cannot be decoded counts as needed.
fn is_change(frame: &[u8]) -> bool {
    match decode_entry(frame) {
        Ok((_, StoredEntry::Batch(bytes))) => Batch::decode(bytes).map_or(true, |batch| batch.needs_backup()),
        other => other.is_err(),
    }
}

/// Whether a stored entry is a change other than the expiration of history, which can follow the last backup before a clean stop.
pub fn may_change_objects(frame: &[u8]) -> bool {
    let is_expiration =
        |operation: &Operation| matches!(operation, Operation::History(_, HistoryChange::Expire { .. }));
    let Ok((_, StoredEntry::Batch(bytes))) = decode_entry(frame) else { return is_change(frame) };
    let Ok(mut batch) = Batch::decode(bytes) else { return true };
    batch.proposals.retain(|proposal| !proposal.operations.iter().all(is_expiration));
    batch.needs_backup()
}

/// One line for each operation of a stored entry, without secrets. `None` if it is no batch, or if reading it fails or panics.
pub fn describe_operations(frame: &[u8]) -> Option<Vec<String>> {
    let describe = || {
        let (_, StoredEntry::Batch(bytes)) = decode_entry(frame).ok()? else { return None };
        let mut lines = Vec::new();
        for proposal in Batch::decode(bytes).ok()?.proposals {
            for (position, operation) in proposal.operations.iter().enumerate() {
                let described = operation.unguarded().describe();
                let mut words = vec![described.name.to_owned()];
                words.extend(described.bucket.map(|bucket| format!("bucket={bucket}")));
                words.extend(described.key.map(|key| format!("key={}", key.as_str())));
                words.extend(proposal.author(position).map(|key| format!("access_key={key}")));
                words.push(described.detail);
                lines.push(words.join(" "));
            }
        }
        Some(lines)
    };
    std::panic::catch_unwind(describe).ok()?
}

pub type SourceError = Box<dyn std::error::Error + Send + Sync>;

/// A copy of the metadata, from which [`crate::restore`] rebuilds the rows.
pub trait MetadataSource: Send + Sync {
    fn base(&self) -> &Base;

    /// The piece of one of the base's runs that begins with this block.
    fn piece(&self, run: RunRef, block: u32) -> BoxFuture<'_, Result<RunPiece, SourceError>>;

    /// Some entries that begin at `from`, or none at the end of the copy.
    fn entries(&self, from: LogIndex) -> BoxFuture<'_, Result<Entries, SourceError>>;
}

#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("cannot read the operation log: {0}")]
    Log(#[from] OpLogError),
    #[error("cannot read a metadata run: {0}")]
    Run(#[from] LsmError),
    #[error("raft has stopped: {0}")]
    Raft(String),
    #[error("the checkpoint has no such run or block")]
    NoSuchPiece,
    #[error(transparent)]
    Format(#[from] FormatError),
}

/// What a node has applied.
#[derive(Debug, Clone, Copy)]
pub struct AppliedPoint {
    pub last: LogPoint,
    /// A backup that contains this index is up to date. Later entries only renew sessions and the like.
    pub last_change: LogIndex,
    hash: [u8; 32],
}

/// How far a member's copy of the metadata goes. By Raft's election rule, the copy with the highest `(term, index)` contains
/// every committed entry that any of the other copies has.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CopyStatus {
    #[n(0)]
    pub member: u64,
    /// The term of the last entry in the member's log.
    #[n(1)]
    pub term: u64,
    #[n(2)]
    pub index: LogIndex,
    /// The last entry that the member knows to be committed.
    #[n(3)]
    pub applied: LogPoint,
    /// The member ids of the voters, according to its log. During a change there are two sets, and a quorum needs both.
    #[n(4)]
    pub voters: Vec<Vec<u64>>,
    /// The entry that the member cannot apply, if any. A halted member does not vote.
    #[n(5)]
    pub halted_at: Option<LogIndex>,
    /// See [`MetadataNode::applied_max`].
    #[n(6)]
    pub applied_max: LogIndex,
}

/// A node's latest checkpoint and its whole log. The runs stay on the node's drives until this is dropped.
#[derive(Debug)]
pub struct Export {
    node: MetadataNode,
    base: Base,
    /// The target size of one run piece or one page of log entries. Either can exceed it by one block or entry.
    page_bytes: usize,
    _runs: PinnedRuns,
}

impl MetadataNode {
    pub fn export(&self, page_bytes: usize) -> Export {
        let (checkpoint, runs) = self.inner.latest_checkpoint.pinned();
        let applied = checkpoint.as_ref().map(|checkpoint| &checkpoint.applied);
        let base = Base {
            checkpoint: checkpoint.as_ref().map(|checkpoint| checkpoint.to_bytes().to_vec().into()),
            runs: runs.runs(),
            next: LogIndex(applied.and_then(|applied| applied.last).map_or(0, |last| last.index + 1)),
            time: applied.map_or(WallTime(0), |applied| applied.time),
            // The node would not have started otherwise.
            version_min: Some(STATE_MACHINE_VERSION_MIN),
        };
        Export { node: self.clone(), base, page_bytes, _runs: runs }
    }

    /// Starts a flush, after which [`Self::export`] has a newer base.
    pub fn request_checkpoint(&self) {
        self.inner.applied.request_flush();
    }

    pub fn applied_point(&self) -> AppliedPoint {
        let state = self.inner.applied.state();
        let last = LogPoint { index: LogIndex(state.last.map_or(0, |last| last.index)), time: state.time };
        AppliedPoint { last, last_change: LogIndex(state.last_change.unwrap_or(0)), hash: state.effects_hash }
    }

    /// An upper bound on the indexes that this member has ever applied, including before a restart.
    pub fn applied_max(&self) -> LogIndex {
        self.inner.applied.index().max(self.inner.config.applied_earlier_max)
    }

    /// About `bytes_max` of the committed entries from `from` through `until`.
    pub async fn applied_entries(
        &self,
        from: LogIndex,
        until: &AppliedPoint,
        bytes_max: usize,
    ) -> Result<Entries, ExportError> {
        let end = until.last.index.0 + 1;
        let frames = self.frames(from.0..end, bytes_max).await?;
        let hash = (from.0 + frames.len() as u64 == end).then(|| until.hash.into());
        Ok(Entries { frames, hash })
    }

    pub async fn copy_status(&self) -> Result<CopyStatus, ExportError> {
        let inner = &self.inner;
        let (applied, end) = (inner.applied.state().last, self.log_end());
        let last = match end.checked_sub(1).filter(|index| applied.is_none_or(|applied| applied.index < *index)) {
            Some(index) => Some(decode_entry(&self.frames(index..end, 0).await?[0])?.0),
            None => applied,
        };
        Ok(CopyStatus {
            member: inner.config.voter,
            term: last.map_or(0, |last| last.term),
            index: LogIndex(last.map_or(0, |last| last.index)),
            applied: self.applied_point().last,
            voters: inner.raft.voter_sets().await.map_err(ExportError::Raft)?,
            halted_at: self.halted().map(|panic| panic.index),
            applied_max: self.applied_max(),
        })
    }

    fn log_end(&self) -> u64 {
        self.inner.log.stats().next_index.unwrap_or(0)
    }

    /// At least one entry, unless the range is empty.
    async fn frames(&self, mut range: Range<u64>, bytes_max: usize) -> Result<Vec<ByteVec>, OpLogError> {
        let (mut frames, mut bytes) = (Vec::new(), 0);
        while !range.is_empty() && (frames.is_empty() || bytes < bytes_max) {
            for frame in self.inner.log.read(range.clone(), bytes_max.saturating_sub(bytes).max(1)).await? {
                (range.start, bytes) = (range.start + 1, bytes + frame.len());
                frames.push(frame.to_vec().into());
            }
        }
        Ok(frames)
    }
}

impl MetadataSource for Export {
    fn base(&self) -> &Base {
        &self.base
    }

    fn piece(&self, run: RunRef, block: u32) -> BoxFuture<'_, Result<RunPiece, SourceError>> {
        Box::pin(async move {
            let (rows, bytes) = (self.node.inner.rows.clone(), self.page_bytes);
            let piece = self.node.inner.config.blocking.run(move || rows.read_piece(run.id, block, bytes)).await;
            Ok(piece.map_err(ExportError::Run)?.ok_or(ExportError::NoSuchPiece)?)
        })
    }

    /// Includes the entries that are not known to be committed, because a lost majority may have acknowledged them.
    fn entries(&self, from: LogIndex) -> BoxFuture<'_, Result<Entries, SourceError>> {
        Box::pin(async move {
            let frames = self.node.frames(from.0..self.node.log_end(), self.page_bytes).await;
            Ok(Entries { frames: frames.map_err(ExportError::Log)?, hash: None })
        })
    }
}
