//! Implements openraft's log storage on the operation log.
//!
//! Votes, appends, truncations and purges all go into the operation log's single sequence, so a crash cannot reorder
//! them. In particular, an entry never survives without the vote of its term. An append is queued and its callback runs
//! when its group commit is acknowledged. Only saving a vote waits for the disk, as Raft requires.
//!
//! ```text
//! append -> [committed?, append] -> operation log -> group acknowledged -> callback
//! ```

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_core::lock::{Mutex, MutexGuard};
use cairn_oplog::{LogRecord, OpLog, OpLogError, Recovered};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use tokio::sync::oneshot;

use super::commit_guard::{CommitGuard, LogBounds};
use super::format::{
    AppliedState, ENTRY_HEADER_BYTES, EntryKind, FormatError, MembershipRecord, Position, StoredPosition, StoredRecord,
    StoredVote, begin_entry, finish_entry, has_header, read_entry_header,
};
use super::membership::{from_record, to_record};
use super::sole_member::SoleMember;
use super::type_config::{EncodedBatch, Entry, LogId, TypeConfig, Vote};
use super::volatile::{self, VolatileEntries};
use crate::apply::speculate::Speculator;
use crate::checkpoint::space::{DELAY_MAX, append_delay};
use crate::config::MetadataConfig;
use crate::error::NodeFailure;
use crate::failure::FailureSignal;
use crate::tasks::Tasks;
use crate::wire::PAYLOAD_BYTES_MAX;

/// Maximum bytes of entries per read.
const READ_BYTES_MAX: usize = 4 << 20;

const UNREADABLE_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Raft's log. It has a single writer; readers use [`LogReader`].
#[derive(Debug)]
pub(super) struct LogStore {
    reader: LogReader,
    failure: FailureSignal,
    tasks: Tasks,
    purged: Option<Position>,
    /// A commit index that is not yet logged. It is written with the next append, so that it needs no group commit of
    /// its own. Losing it is harmless: after a restart, a leader is elected before anything is served and
    /// re-establishes it.
    committed_unlogged: Option<Position>,
    hooks: WriteHooks,
}

/// Components that take part in each write.
#[derive(Debug)]
pub(super) struct WriteHooks {
    /// Holds the bounds of the log, and checks each truncation.
    pub(super) guard: Arc<CommitGuard>,
    /// Invalidated before a vote or membership is written.
    pub(super) sole_member: SoleMember,
    /// Receives locally proposed entries as soon as they are queued.
    pub(super) speculator: Arc<Speculator>,
    /// Consulted before each append, which is delayed while the log is filling its share of a reserve.
    pub(super) reserves: Option<Arc<cairn_journal::files::reserve::Reserves>>,
    /// Consulted before each append, which is also delayed while flushes or compactions are behind.
    pub(super) rows: cairn_lsm::LsmStore,
}

impl LogStore {
    pub(super) async fn open(
        log: OpLog,
        recovered: &Recovered,
        failure: FailureSignal,
        tasks: Tasks,
        read_only: bool,
        hooks: WriteHooks,
        checkpointed: Weak<AppliedState>,
    ) -> Result<Self, OpenError> {
        let position = |payload: &Bytes| StoredPosition::from_bytes(payload).map(|stored| stored.last);
        let vote = recovered.vote.as_ref().map(|payload| StoredVote::from_bytes(payload)).transpose()?;
        let committed = recovered.committed.as_ref().map(position).transpose()?;
        let purged = recovered.purged.as_ref().map(|(_, payload)| position(payload)).transpose()?;
        let last = match recovered.last_index {
            None => purged,
            Some(index) => match checkpointed.upgrade().and_then(|state| state.position_of(index)) {
                None => Some(read_position(&log, index).await?),
                known => known,
            },
        };
        let volatile = read_only.then(|| Arc::new(Mutex::new(BTreeMap::new())));
        let guard = hooks.guard.clone();
        let reader = LogReader {
            log,
            vote: Arc::new(Mutex::new(vote)),
            volatile,
            failure: failure.clone(),
            guard,
            checkpointed,
        };
        *hooks.guard.bounds() = LogBounds { term: vote.map_or(0, |vote| vote.term), committed, last };
        Ok(Self { reader, failure, tasks, purged, committed_unlogged: None, hooks })
    }

    /// Overrides the commit position, up to which Raft replays the log at startup. A halted member stops before the entry that
    /// panicked, and a member whose whole log is committed replays all of it.
    pub(super) async fn choose_replay_end(&self, config: &MetadataConfig, applied: LogIndex) -> Result<(), OpenError> {
        let end = match &config.halted {
            Some(panic) if panic.index.0 > applied.0 + 1 => Some(read_position(self.log(), panic.index.0 - 1).await?),
            Some(_) => None,
            None if config.is_log_committed => self.bounds().last,
            None => return Ok(()),
        };
        self.bounds().committed = end;
        Ok(())
    }

    fn bounds(&self) -> MutexGuard<'_, LogBounds> {
        self.hooks.guard.bounds()
    }

    fn log(&self) -> &OpLog {
        &self.reader.log
    }

    /// Queues records, waiting for queue capacity. `done` runs when they are durable. A write failure stops the node.
    async fn queue(
        &self,
        records: Vec<LogRecord>,
        done: impl FnOnce(Result<(), io::Error>) + Send + 'static,
    ) -> Result<(), io::Error> {
        if let Some(volatile) = &self.reader.volatile {
            done(volatile::append(volatile, records));
            return Ok(());
        }
        let failure = self.failure.clone();
        let stop = move |error: OpLogError| {
            failure.fail(NodeFailure::Log(error.to_string()));
            io::Error::other(error)
        };
        // Only Raft waits for room in the log's queue. It is the only heavy writer, so room remains for the others, such as the
        // checkpointer.
        self.log().wait_for_capacity().await;
        let failed = stop.clone();
        self.log().append_with(records, move |result| done(result.map_err(failed))).map_err(stop)
    }
}

/// Encodes an entry for storage. An entry that was read from a log, here or on another member, is passed through
/// unchanged.
pub fn frame(entry: Entry) -> (Position, Bytes) {
    let position = Position::from(entry.log_id);
    let (kind, frame) = match entry.payload {
        EntryPayload::Blank => (EntryKind::Blank, begin_entry(0).into()),
        EntryPayload::Normal(EncodedBatch(frame)) => (EntryKind::Batch, frame),
        EntryPayload::Membership(membership) => {
            let mut frame = begin_entry(64);
            minicbor::encode(to_record(&membership), &mut frame).expect("writing to a Vec cannot fail");
            (EntryKind::Membership, frame.into())
        }
    };
    (position, finish_entry(frame, kind, position))
}

/// The operation log was opened, but Raft's state in it cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error(transparent)]
    Format(#[from] FormatError),
    #[error(transparent)]
    Read(#[from] OpLogError),
}

async fn read_position(log: &OpLog, index: u64) -> Result<Position, OpenError> {
    let entries = log.read(index..index + 1, READ_BYTES_MAX).await?;
    let (_, position) = read_entry_header(&entries[0])?;
    if position.index != index {
        let reason = format!("the log has entry {} in place of {index}", position.index);
        return Err(FormatError::Malformed { what: "log entry", reason }.into());
    }
    Ok(position)
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        Ok(LogState {
            last_purged_log_id: self.purged.map(LogId::from),
            last_log_id: self.bounds().last.map(LogId::from),
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.hooks.sole_member.invalidate();
        let stored = StoredVote::from(vote);
        self.bounds().term = stored.term;
        let (done, acknowledged) = oneshot::channel();
        self.queue(vec![LogRecord::Vote { payload: stored.to_bytes() }], move |result| drop(done.send(result))).await?;
        acknowledged
            .await
            .map_err(|_| io::Error::other("the operation log closed before acknowledging the vote"))??;
        *self.reader.vote.lock() = Some(stored);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.committed_unlogged = committed.map(Position::from);
        self.bounds().committed = self.committed_unlogged;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        // The commit position needs no clamping to the last entry, because the operation log never loses an acknowledged entry.
        Ok(self.bounds().committed.map(LogId::from))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut proposed_locally = false;
        let note = |entry: &Entry| match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(EncodedBatch(frame)) => proposed_locally = !has_header(frame),
            EntryPayload::Membership(_) => self.hooks.sole_member.invalidate(),
        };
        let framed: Vec<(Position, Bytes)> = entries.into_iter().inspect(note).map(frame).collect();
        let (Some(first), Some(last)) = (framed.first(), framed.last()) else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let next = self.bounds().last.map_or(0, |last| last.index + 1);
        assert_eq!(first.0.index, next, "entries must be consecutive");
        let first_index = first.0.index;
        self.bounds().last = Some(last.0);
        // Do not speculate on replicated entries: no local caller waits for their outcomes, and the leader is waiting
        // for this write.
        let own = (proposed_locally && framed.len() == 1).then(|| first.1.clone());
        let mut records = Vec::with_capacity(2);
        if let Some(last) = self.committed_unlogged.take() {
            records.push(LogRecord::Committed { payload: StoredPosition { last }.to_bytes() });
        }
        let bytes = framed.iter().map(|(_, frame)| frame.len() as u64).sum();
        let reserved = self.hooks.reserves.as_ref().map_or(0, |reserves| reserves.log_bytes_max());
        if let Some(delay) = append_delay(reserved, bytes).max(self.hooks.rows.backlog().delay(bytes)) {
            tokio::time::sleep(delay.min(DELAY_MAX)).await;
        }
        let entries = framed.into_iter().map(|(_, frame)| frame).collect();
        records.push(LogRecord::Append { first_index, entries });
        self.queue(records, move |result| callback.io_completed(result)).await?;
        if let Some(entry) = own {
            self.hooks.speculator.submit(entry);
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from_index = last.map_or(0, |last| last.index + 1);
        self.hooks.guard.check_truncation(from_index).map_err(io::Error::other)?;
        self.bounds().last = last.map(Position::from);
        // Later appends follow this record in the same sequence, so there is no need to wait.
        self.queue(vec![LogRecord::Truncate { from_index }], drop).await
    }

    async fn purge(&mut self, up_to: LogId) -> Result<(), io::Error> {
        let last = Position::from(up_to);
        self.purged = Some(last);
        let end = self.bounds().last.max(self.purged);
        self.bounds().last = end;
        let payload = StoredPosition { last }.to_bytes();
        let (log, tasks) = (self.log().clone(), self.tasks.clone());
        let reclaim = move |result: Result<(), io::Error>| {
            if result.is_ok() {
                tasks.spawn(async move { log.reclaim().await });
            }
        };
        self.queue(vec![LogRecord::Purge { up_to_index: last.index, payload }], reclaim).await
    }
}

#[derive(Debug, Clone)]
pub(super) struct LogReader {
    log: OpLog,
    vote: Arc<Mutex<Option<StoredVote>>>,
    /// In read-only mode, the entries that a sole voter keeps in memory so that it can serve reads.
    volatile: Option<VolatileEntries>,
    failure: FailureSignal,
    guard: Arc<CommitGuard>,
    /// The state at the latest checkpoint, only during the start.
    checkpointed: Weak<AppliedState>,
}

impl LogReader {
    /// Raft stops on any log error without reporting the cause. An entry with no intact copy is therefore recorded as a
    /// log failure here, so that the next startup can try to recover it from another member.
    fn report_error(&self, error: OpLogError) -> io::Error {
        if let OpLogError::Unreadable { .. } = &error {
            self.failure.fail(NodeFailure::Log(error.to_string()));
        }
        io::Error::other(error)
    }

    fn is_committed(&self, index: u64) -> bool {
        self.guard.bounds().committed.is_some_and(|committed| index <= committed.index)
    }

    async fn read(&self, range: Range<u64>) -> Result<Vec<Entry>, io::Error> {
        let mut entries = Vec::new();
        let mut next = range.start;
        while next < range.end {
            let (end, in_memory) = match &self.volatile {
                Some(volatile) => volatile::read_from(volatile, next, range.end),
                None => (range.end, Vec::new()),
            };
            let frames = match in_memory.is_empty() {
                true => self.log.read(next..end, READ_BYTES_MAX).await.map_err(|error| self.report_error(error))?,
                false => in_memory,
            };
            assert!(!frames.is_empty(), "a successful read returns at least one entry");
            for frame in frames {
                let entry = read_entry(frame).map_err(io::Error::other)?;
                if entry.index() != next {
                    return Err(io::Error::other(format!("the log has entry {} in place of {next}", entry.index())));
                }
                entries.push(entry);
                next += 1;
            }
        }
        Ok(entries)
    }
}

/// The inverse of [`frame`]. A batch is left encoded.
pub(super) fn read_entry(frame: Bytes) -> Result<Entry, FormatError> {
    let (kind, position) = read_entry_header(&frame)?;
    let payload = match kind {
        EntryKind::Blank => EntryPayload::Blank,
        EntryKind::Batch => EntryPayload::Normal(EncodedBatch(frame)),
        EntryKind::Membership => {
            EntryPayload::Membership(from_record(&MembershipRecord::decode_body(&frame[ENTRY_HEADER_BYTES..])?))
        }
    };
    Ok(Entry { log_id: position.into(), payload })
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let start = match range.start_bound() {
            Bound::Included(&start) => start,
            Bound::Excluded(&before) => before + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&last) => last + 1,
            Bound::Excluded(&end) => end,
            Bound::Unbounded => {
                let in_memory = self.volatile.as_ref().and_then(volatile::end);
                in_memory.or(self.log.stats().next_index).unwrap_or(0)
            }
        };
        // At startup, Raft reads single retained entries to find where each term begins, and uses only their positions. The
        // checkpoint knows these, so return a blank entry with that position, and a damaged entry cannot prevent the start. The
        // blank is never applied or sent, because the replay begins after the checkpoint, and replication uses `limited_get_log_entries`.
        if end == start + 1
            && let Some(position) = self.checkpointed.upgrade().and_then(|state| state.position_of(start))
        {
            return Ok(vec![Entry { log_id: position.into(), payload: EntryPayload::Blank }]);
        }
        self.read(start..end).await
    }

    // Reads the entries for one AppendEntries request. They may have been truncated or purged in the meantime, if this
    // voter lost leadership or must send a snapshot. Raft detects both cases by itself.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        match self.log.read(start..end, PAYLOAD_BYTES_MAX).await {
            Ok(frames) => frames.into_iter().map(|frame| read_entry(frame).map_err(io::Error::other)).collect(),
            Err(OpLogError::NotFound { index }) => {
                tracing::debug!(index, "an entry to replicate is no longer in the log");
                Ok(Vec::new())
            }
            // Wait until the checkpointer purges the unreadable entry; the follower then gets a snapshot. Stopping this node
            // instead would lose its copy of the rows.
            Err(OpLogError::Unreadable { .. }) if self.is_committed(start) => {
                tokio::time::sleep(UNREADABLE_RETRY_DELAY).await;
                Ok(Vec::new())
            }
            Err(error) => Err(self.report_error(error)),
        }
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let stored = *self.vote.lock();
        Ok(stored.map(Vote::from))
    }
}
