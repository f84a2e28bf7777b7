//! The async interface to a journal: a bounded queue in front of one writer, with group commit.
//!
//! ```text
//! append ---+                                     +--> location
//! append ---+--> bounded queue --> one group,  ---+--> location
//! append ---+                      one sync       +--> location
//! ```
//!
//! The next group accumulates while the current one is synced. There is no commit timer, so a single append is written
//! immediately; only after a large group does the writer linger briefly (see `worker`). For backpressure the queue is
//! bounded in bytes, and each record counts as at least one block.

use std::fmt;
use std::sync::{Arc, OnceLock};

use cairn_core::MonotonicTime;
use cairn_core::fault::Fault;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError, oneshot};

use crate::error::JournalError;
use crate::format::BLOCK_BYTES;
use crate::journal::Journal;
use crate::location::RecordLocation;
use crate::name::RecordName;
use crate::punch_batch::{DeleteCandidates, PunchBatch, has_adjacent_candidate};
use crate::reader::Reader;
use crate::record::Append;
use crate::usage::Usage;

mod worker;

use worker::{Busy, Command, Worker};

/// A result whose error is shared, because one failed sync fails every append of its group.
pub type SharedResult<T> = Result<T, Arc<JournalError>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriterMode {
    Thread,
    /// As a task on the current tokio runtime, for deterministic simulations with non-blocking disks.
    Task,
}

/// A cloneable handle to a running journal.
///
/// Dropping the last handle writes the queued records but no clean shutdown marker. Use [`Self::close`] for that.
#[derive(Clone)]
pub struct JournalHandle {
    inner: Arc<Inner>,
}

struct Inner {
    reader: Reader,
    commands: UnboundedSender<Command>,
    /// One permit per block of queued or in-flight records.
    permits: Arc<Semaphore>,
    capacity_blocks: u32,
    record_bytes_max: u64,
    poisoned: Arc<OnceLock<Fault>>,
    busy: Arc<Busy>,
}

impl JournalHandle {
    /// The default queue limit: two maximum-size groups, one being written and one accumulating.
    pub const QUEUE_BYTES: u64 = 2 * crate::writer::GROUP_BYTES_MAX;

    /// Starts the writer. `name` names the thread, and `queue_bytes` limits queued and in-flight data.
    ///
    /// Fails with [`JournalError::Io`] if the thread cannot be spawned. [`WriterMode::Task`] requires a tokio runtime.
    pub fn start(journal: Journal, mode: WriterMode, name: &str, queue_bytes: u64) -> Result<Self, JournalError> {
        let capacity_blocks = (queue_bytes / BLOCK_BYTES).clamp(1, u64::from(u32::MAX >> 4)) as u32;
        let (commands, queue) = unbounded_channel();
        let poisoned = Arc::new(OnceLock::new());
        let permits = Arc::new(Semaphore::new(capacity_blocks as usize));
        let inner = Inner {
            reader: journal.reader().clone(),
            commands,
            permits: permits.clone(),
            capacity_blocks,
            record_bytes_max: journal.record_bytes_max(),
            poisoned: poisoned.clone(),
            busy: Arc::default(),
        };
        let dir = journal.reader().dir().to_owned();
        let worker = Worker::new(journal, queue, permits, poisoned, inner.busy.clone());
        match mode {
            WriterMode::Thread => {
                let thread = std::thread::Builder::new().name(name.to_owned());
                thread
                    .spawn(move || worker.run_blocking())
                    .map_err(|source| JournalError::io("spawn the writer thread for", &dir, source))?;
            }
            WriterMode::Task => {
                tokio::spawn(worker.run());
            }
        }
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Appends a record and returns when it is durable. Waits if the queue is full.
    ///
    /// If the future is dropped, the record may or may not be written. Fails like
    /// [`Journal::append_group`](crate::Journal::append_group), or with [`JournalError::Closed`].
    pub async fn append(&self, append: Append) -> SharedResult<RecordLocation> {
        self.check_length(&append)?;
        let permits = self.acquire_permits(append.stored_bytes()).await?;
        let (done, receiver) = oneshot::channel();
        // The send fails if the caller was cancelled.
        let done = move |result| drop(done.send(result));
        self.send(Command::append(append, permits, done));
        receiver.await.unwrap_or_else(|_| Err(Arc::new(JournalError::Closed)))
    }

    /// Queues a record without waiting. `done` is called exactly once on the writer's thread and must not block. One
    /// caller's records are written in call order.
    ///
    /// Fails with [`JournalError::Busy`], [`JournalError::TooLarge`] or [`JournalError::Closed`] without calling
    /// `done`.
    pub fn submit(
        &self,
        append: Append,
        done: impl FnOnce(SharedResult<RecordLocation>) + Send + 'static,
    ) -> Result<(), JournalError> {
        self.check_length(&append)?;
        let permits = match self.inner.permits.clone().try_acquire_many_owned(self.blocks(append.stored_bytes())) {
            Ok(permits) => permits,
            Err(TryAcquireError::NoPermits) => return Err(JournalError::Busy),
            Err(TryAcquireError::Closed) => return Err(JournalError::Closed),
        };
        self.send(Command::append(append, permits, done));
        Ok(())
    }

    /// Appends copies of records that are about to be deleted. The copies may use the reserved space, because otherwise a full
    /// drive could free nothing.
    pub async fn append_copies(&self, copies: Vec<Append>) -> SharedResult<Vec<RecordLocation>> {
        self.control(|journal| journal.writer.append_copies(copies.into())).await
    }

    /// As [`Journal::punch`](crate::Journal::punch).
    pub async fn punch(&self, location: RecordLocation, expected: RecordName) -> SharedResult<bool> {
        self.control(move |journal| journal.punch(location, &expected)).await
    }

    /// See [`Journal::find_punch_batch`](crate::Journal::find_punch_batch). Returns without queueing if no candidate is
    /// adjacent.
    pub async fn find_punch_batch(
        &self,
        location: RecordLocation,
        candidates: DeleteCandidates,
    ) -> SharedResult<Option<PunchBatch>> {
        if !has_adjacent_candidate(location, &candidates) {
            return Ok(None);
        }
        self.control(move |journal| Ok(journal.find_punch_batch(location, &candidates))).await
    }

    /// See [`Journal::punch_batch`](crate::Journal::punch_batch).
    pub async fn punch_batch(&self, batch: PunchBatch) -> SharedResult<()> {
        self.control(move |journal| journal.punch_batch(batch)).await
    }

    /// As [`Journal::remove_segment`](crate::Journal::remove_segment).
    pub async fn remove_segment(&self, ordinal: u32) -> SharedResult<bool> {
        self.control(move |journal| journal.remove_segment(ordinal)).await
    }

    /// As [`Journal::start_segment`](crate::Journal::start_segment).
    pub async fn start_segment(&self) -> SharedResult<()> {
        self.control(Journal::start_segment).await
    }

    /// As [`Journal::remove_segments_below`](crate::Journal::remove_segments_below).
    pub async fn remove_segments_below(&self, ordinal: u32) -> SharedResult<usize> {
        self.control(move |journal| journal.remove_segments_below(ordinal)).await
    }

    /// As [`Journal::inspect_at_next_start`](crate::Journal::inspect_at_next_start), without waiting. Does nothing if the
    /// queue is full or closed; the next failed read repeats the request.
    pub fn inspect_at_next_start(&self, ordinal: u32) {
        let Ok(permit) = self.inner.permits.clone().try_acquire_owned() else { return };
        self.send(Command::Control {
            action: Box::new(move |journal| {
                journal.inspect_at_next_start(ordinal);
                drop(permit);
            }),
        });
    }

    /// As [`Journal::sync`](crate::Journal::sync).
    pub async fn sync(&self) -> SharedResult<()> {
        self.control(Journal::sync).await
    }

    /// As [`Journal::check`](crate::Journal::check).
    pub async fn check(&self) -> SharedResult<()> {
        self.control(|journal| journal.check()).await
    }

    /// If nothing was appended since the previous call, writes an empty group to record that the last group was synced. Until a
    /// later group says so, recovery mistakes a bad block in the last group for a torn write, and discards the affected record.
    pub async fn confirm_if_idle(&self) -> SharedResult<()> {
        self.control(|journal| journal.writer.confirm_if_idle()).await
    }

    /// Writes the queued records and the clean shutdown marker, and stops the writer. Later calls fail with
    /// [`JournalError::Closed`].
    pub async fn close(&self) -> SharedResult<()> {
        let (done, receiver) = oneshot::channel();
        self.send(Command::Close { done });
        receiver.await.unwrap_or_else(|_| Err(Arc::new(JournalError::Closed)))
    }

    pub fn reader(&self) -> &Reader {
        &self.inner.reader
    }

    pub fn usage(&self) -> Usage {
        self.inner.reader.usage()
    }

    /// The reason why writes are rejected, if the journal is poisoned.
    pub fn poisoned(&self) -> Option<Fault> {
        self.inner.poisoned.get().cloned()
    }

    /// When the writer started its current batch, if it is busy. Used to detect a hung disk.
    pub fn busy_since(&self) -> Option<MonotonicTime> {
        *self.inner.busy.since()
    }

    /// The maximum [`Append::stored_bytes`].
    pub fn record_bytes_max(&self) -> u64 {
        self.inner.record_bytes_max
    }

    fn check_length(&self, append: &Append) -> Result<(), JournalError> {
        let length_max = self.inner.record_bytes_max;
        if append.stored_bytes() > length_max {
            return Err(JournalError::TooLarge { length: append.length(), length_max });
        }
        Ok(())
    }

    /// The number of permits for `bytes`. A record larger than the whole queue needs only all of them, so that it does not wait
    /// forever.
    fn blocks(&self, bytes: u64) -> u32 {
        (bytes / BLOCK_BYTES).clamp(1, u64::from(self.inner.capacity_blocks)) as u32
    }

    /// Acquires the permits for `bytes` in one step. Two callers that each held a part of theirs could deadlock.
    async fn acquire_permits(&self, bytes: u64) -> Result<OwnedSemaphorePermit, JournalError> {
        let permits = self.inner.permits.clone().acquire_many_owned(self.blocks(bytes)).await;
        permits.map_err(|_| JournalError::Closed)
    }

    async fn control<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut Journal) -> Result<T, JournalError> + Send + 'static,
    ) -> SharedResult<T> {
        let permits = self.acquire_permits(BLOCK_BYTES).await?;
        let (done, receiver) = oneshot::channel();
        self.send(Command::Control {
            action: Box::new(move |journal| {
                let result = action(journal).map_err(Arc::new);
                drop(permits);
                // The send fails if the caller was cancelled.
                drop(done.send(result));
            }),
        });
        receiver.await.unwrap_or_else(|_| Err(Arc::new(JournalError::Closed)))
    }

    /// Queues a command. If the writer has exited, the command is dropped, and its caller receives `Closed`.
    fn send(&self, command: Command) {
        drop(self.inner.commands.send(command));
    }
}

impl fmt::Debug for JournalHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JournalHandle").field("reader", &self.inner.reader).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
