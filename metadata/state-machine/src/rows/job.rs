//! Rewinds and forks. The repair daemon performs them in steps, and this row lets another daemon continue.

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId, WallTime};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::rows::history::UNDO_PREFIX;
use crate::rows::identity::EntityId;
use crate::rows::recovery::RecoveryRow;
use crate::source::{RowError, RowSource};

/// Large enough for a key and a version.
pub const JOB_CURSOR_BYTES_MAX: usize = 2048;

/// How many skipped and refused keys a job remembers.
pub const JOB_EXCEPTIONS_MAX: usize = 10;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum JobKind {
    #[n(0)]
    Rewind {
        #[n(0)]
        prefix: String,
    },
    #[n(1)]
    Fork {
        #[n(0)]
        source: BucketId,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum JobState {
    #[n(0)]
    Running,
    #[n(1)]
    Finished,
    #[n(2)]
    Cancelled,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct JobCounts {
    /// The objects that a rewind restored, or the versions that a fork copied.
    #[n(0)]
    pub written: u64,
    /// Their total size.
    #[n(1)]
    pub bytes: u64,
    #[n(2)]
    pub deleted: u64,
    /// Keys that a client changed after the rewind had started.
    #[n(3)]
    pub skipped: u64,
    /// Keys or versions that a quota, the history limit or Object Lock refused.
    #[n(4)]
    pub refused: u64,
}

/// The latest rewind or fork that writes to a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct JobRow {
    /// The position of the operation that started the job. A rewind also pins this index.
    #[n(0)]
    pub id: VersionId,
    #[n(1)]
    pub kind: JobKind,
    /// The past index that the job reads from. It is pinned while the job runs.
    #[n(2)]
    pub index: LogIndex,
    /// Whether an administrator started the job. If so, it can read removed versions that had an Object Lock, and a rewind
    /// ignores a lack of space.
    #[n(3)]
    pub administrator: bool,
    #[n(4)]
    pub state: JobState,
    #[n(5)]
    pub started: WallTime,
    #[n(6)]
    pub ended: Option<WallTime>,
    /// The position of the operation that last set `cursor`. The next step must carry this value, so no step is applied twice.
    #[n(7)]
    pub step: VersionId,
    /// Only the daemon interprets it. Empty at the start.
    #[n(8)]
    pub cursor: ByteVec,
    #[n(9)]
    pub counts: JobCounts,
    /// The first skipped or refused keys, each with the reason.
    #[n(10)]
    pub exceptions: Vec<(ObjectKey, String)>,
    /// The user who started the job, and who counts as the writer of the versions that it creates.
    #[n(11)]
    pub writer: Option<EntityId>,
}

impl JobRow {
    /// Whether the job must wait because it began before a recovery that is not finished. The operator gets a chance to cancel
    /// it: its next step may be what halted the cluster, or the recovery may have lost its cancellation.
    pub fn awaits_recovery(&self, rows: &impl RowSource) -> Result<bool, RowError> {
        Ok(self.state == JobState::Running
            && RecoveryRow::unfinished(rows)?.is_some_and(|recovery| self.id.index < recovery.generation))
    }

    /// The bucket that the job reads, given the bucket that it writes.
    pub fn source(&self, bucket: BucketId) -> BucketId {
        match self.kind {
            JobKind::Rewind { .. } => bucket,
            JobKind::Fork { source } => source,
        }
    }

    /// The indexes of the source bucket that the job keeps readable while it runs.
    pub fn pins(&self) -> Vec<LogIndex> {
        match self.kind {
            JobKind::Rewind { .. } => vec![self.index, self.id.index],
            JobKind::Fork { .. } => vec![self.index],
        }
    }

    /// The name of the snapshot that was taken at the start of a rewind.
    pub fn undo_snapshot(&self) -> Option<String> {
        matches!(self.kind, JobKind::Rewind { .. }).then(|| format!("{UNDO_PREFIX}{}", self.id.index.0))
    }
}

impl Row for JobRow {
    const TABLE: Table = Table::Job;
    type Key = BucketId;

    fn weight(&self) -> usize {
        let exceptions = self.exceptions.iter().map(|(key, reason)| 8 + key.as_str().len() + reason.len());
        1280 + self.cursor.len() + exceptions.sum::<usize>()
    }

    cbor_row!();
}
