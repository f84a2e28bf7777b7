//! The writer loop: takes a batch from the queue, commits it as one group and completes its appends.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_core::clock::MonotonicTime;
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::lock::{Mutex, MutexGuard};
use cairn_core::waits::{self, Queue as WaitQueue};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use super::SharedResult;
use crate::error::JournalError;
use crate::journal::Journal;
use crate::location::RecordLocation;
use crate::record::Append;
use crate::writer::{GROUP_BYTES_MAX, GROUP_RECORDS_MAX};

/// Limits the control commands per batch, so that many deletes do not delay appends.
const CONTROLS_MAX: usize = 32;

/// The writer lingers only after a group of at least this many appends.
const LINGER_GROUP_MIN: usize = 16;

/// Limits on lingering, in time and in polls of the queue. The second ends it even if a test clock does not advance.
const LINGER_MAX: Duration = Duration::from_micros(800);
const LINGER_POLLS_MAX: usize = 1000;

/// An operation on the journal that runs between groups.
type Control = Box<dyn FnOnce(&mut Journal) + Send>;

pub(super) enum Command {
    Append { append: Append, queued: Instant, done: Completion },
    Control { action: Control },
    Close { done: oneshot::Sender<SharedResult<()>> },
}

impl Command {
    pub fn append(
        append: Append,
        permits: OwnedSemaphorePermit,
        done: impl FnOnce(SharedResult<RecordLocation>) + Send + 'static,
    ) -> Self {
        Self::Append {
            append,
            queued: Instant::now(),
            done: Completion { done: Some(Box::new(done)), _permits: permits },
        }
    }
}

/// Completes an append exactly once. If dropped, it completes with `Closed`.
pub(super) struct Completion {
    done: Option<Box<dyn FnOnce(SharedResult<RecordLocation>) + Send>>,
    _permits: OwnedSemaphorePermit,
}

impl Completion {
    fn complete(mut self, result: SharedResult<RecordLocation>) {
        if let Some(done) = self.done.take() {
            done(result);
        }
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(Err(Arc::new(JournalError::Closed)));
        }
    }
}

/// The last group that was written, which decides whether the writer *lingers*: waits for more appends. That group's callers
/// usually come back one by one with their next records, and committing the first alone would make the others wait for an extra
/// sync.
#[derive(Debug, Clone, Copy, Default)]
struct PreviousGroup {
    size: usize,
    duration: Duration,
}

impl PreviousGroup {
    /// Keep lingering while appends keep arriving, but no longer than another sync would take. `silence` is the time
    /// since the last arrival.
    fn should_keep_lingering(self, waited: Duration, silence: Duration) -> bool {
        let limit = self.duration.min(LINGER_MAX);
        waited < limit && silence < limit / 4
    }

    /// Whether a batch of this size should be committed without lingering.
    fn is_enough(self, appends: usize) -> bool {
        appends == 0 || self.size < LINGER_GROUP_MIN || appends >= self.size
    }
}

/// The start time of the batch in progress.
#[derive(Debug, Default)]
pub(super) struct Busy(Mutex<Option<MonotonicTime>>);

impl Busy {
    pub fn since(&self) -> MutexGuard<'_, Option<MonotonicTime>> {
        self.0.lock()
    }
}

struct Queue(UnboundedReceiver<Command>);

impl Drop for Queue {
    /// Waits for the sends that other threads have begun. Their commands would otherwise stay in the channel until the last handle
    /// is dropped, and their callers would hang.
    fn drop(&mut self) {
        self.0.close();
        while !matches!(self.0.try_recv(), Err(TryRecvError::Disconnected)) {
            std::thread::yield_now();
        }
    }
}

pub(super) struct Worker {
    journal: Journal,
    queue: Queue,
    permits: Arc<Semaphore>,
    poisoned: Arc<OnceLock<Fault>>,
    busy: Arc<Busy>,
    previous: PreviousGroup,
    /// False for a writer that runs as a task, because lingering spins and would block the runtime.
    can_linger: bool,
    /// Declared last, and so dropped after `queue`: a caller that sees the journal poisoned by a panic finds the queue already
    /// closed.
    _panic_guard: PanicGuard,
}

/// Poisons the journal if the writer panics. Otherwise it would appear to have been closed normally.
struct PanicGuard(Arc<OnceLock<Fault>>);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.get_or_init(|| Fault::new(FaultKind::Failed, "the journal writer panicked"));
        }
    }
}

/// Commands that are processed together.
#[derive(Default)]
struct Batch {
    appends: VecDeque<Append>,
    waiting: VecDeque<Completion>,
    results: Vec<SharedResult<RecordLocation>>,
    controls: Vec<Control>,
    bytes: u64,
    closing: Option<oneshot::Sender<SharedResult<()>>>,
}

impl Batch {
    fn add(&mut self, command: Command) {
        match command {
            Command::Append { append, queued, done } => {
                waits::record(WaitQueue::Journal, queued.elapsed());
                self.bytes += append.stored_bytes();
                self.appends.push_back(append);
                self.waiting.push_back(done);
            }
            Command::Control { action } => self.controls.push(action),
            Command::Close { done } => self.closing = Some(done),
        }
    }

    fn is_full(&self) -> bool {
        self.closing.is_some()
            || self.appends.len() >= GROUP_RECORDS_MAX
            || self.bytes >= GROUP_BYTES_MAX
            || self.controls.len() >= CONTROLS_MAX
    }
}

impl Worker {
    pub fn new(
        journal: Journal,
        queue: UnboundedReceiver<Command>,
        permits: Arc<Semaphore>,
        poisoned: Arc<OnceLock<Fault>>,
        busy: Arc<Busy>,
    ) -> Self {
        let guard = PanicGuard(poisoned.clone());
        Self {
            journal,
            queue: Queue(queue),
            permits,
            poisoned,
            busy,
            previous: PreviousGroup::default(),
            can_linger: false,
            _panic_guard: guard,
        }
    }

    pub fn run_blocking(mut self) {
        self.can_linger = true;
        while let Some(first) = self.queue.0.blocking_recv() {
            let batch = self.write_batch(first);
            if let ControlFlow::Break(done) = self.finish_batch(batch) {
                return self.close(done);
            }
        }
    }

    pub async fn run(mut self) {
        while let Some(first) = self.queue.0.recv().await {
            *self.busy.since() = Some(self.now());
            let batch = self.journal.reader().clone().simulate(|| self.write_batch(first)).await;
            if let ControlFlow::Break(done) = self.finish_batch(batch) {
                return self.close(done);
            }
        }
    }

    /// Takes up to one group of commands from the queue, and writes the appends. The control commands run afterwards, in
    /// [`Self::finish_batch`]. That reordering is safe, because they can refer only to records that were already acknowledged.
    fn write_batch(&mut self, first: Command) -> Batch {
        let mut batch = Batch::default();
        batch.add(first);
        self.drain(&mut batch);
        if self.can_linger && !self.previous.is_enough(batch.appends.len()) {
            self.linger(&mut batch);
        }
        let (size, started) = (batch.appends.len(), self.now());
        *self.busy.since() = Some(started);
        while batch.results.len() < size {
            match self.journal.writer.append_some(&mut batch.appends) {
                Ok(locations) => batch.results.extend(locations.into_iter().map(Ok)),
                Err(error) => batch.results.resize(size, Err(Arc::new(error))),
            }
            self.previous = PreviousGroup { size, duration: self.now().since(started) };
        }
        batch
    }

    /// Completes the appends, and runs the control commands.
    fn finish_batch(&mut self, batch: Batch) -> ControlFlow<oneshot::Sender<SharedResult<()>>> {
        let Batch { waiting, results, controls, closing, .. } = batch;
        assert_eq!(waiting.len(), results.len(), "every append has a result");
        let is_durable = |location: &RecordLocation| self.journal.writer.is_durable(*location);
        assert!(results.iter().flatten().all(is_durable), "only records before the durable end are acknowledged");
        // If the write poisoned the journal, publish that first, so that a caller that sees the error can also see its cause.
        self.publish_poison();
        for (done, result) in waiting.into_iter().zip(results) {
            done.complete(result);
        }
        for action in controls {
            action(&mut self.journal);
        }
        *self.busy.since() = None;
        self.publish_poison();
        closing.map_or(ControlFlow::Continue(()), ControlFlow::Break)
    }

    fn drain(&mut self, batch: &mut Batch) {
        while !batch.is_full()
            && let Ok(command) = self.queue.0.try_recv()
        {
            batch.add(command);
        }
    }

    /// Waits until the batch has as many appends as the previous group, or until a linger limit is reached.
    fn linger(&mut self, batch: &mut Batch) {
        let started = self.now();
        let mut last_arrival = started;
        for _ in 0..LINGER_POLLS_MAX {
            std::thread::yield_now();
            let (before, now) = (batch.appends.len(), self.now());
            self.drain(batch);
            if batch.appends.len() > before {
                last_arrival = now;
            }
            let enough = batch.is_full() || self.previous.is_enough(batch.appends.len());
            if enough || !self.previous.should_keep_lingering(now.since(started), now.since(last_arrival)) {
                break;
            }
        }
    }

    fn now(&self) -> MonotonicTime {
        self.journal.writer.clock().elapsed()
    }

    fn publish_poison(&self) {
        if let Some(cause) = self.journal.poisoned() {
            self.poisoned.get_or_init(|| cause.clone());
        }
    }

    /// Closes the queue before writing the clean shutdown marker, so that nothing follows it. Commands still queued
    /// complete with `Closed`.
    fn close(mut self, done: oneshot::Sender<SharedResult<()>>) {
        self.permits.close();
        self.queue.0.close();
        let result = self.journal.close().map_err(Arc::new);
        // The send fails if the caller was cancelled.
        drop(done.send(result));
    }
}

cairn_core::opaque_debug!(Worker, journal);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_commit_lingers_only_after_large_group() {
        let previous = |size| PreviousGroup { size, duration: Duration::from_micros(400) };
        assert!(!previous(64).is_enough(1) && !previous(64).is_enough(63));
        assert!(previous(64).is_enough(64) && previous(64).is_enough(500));
        assert!((1..LINGER_GROUP_MIN).all(|few| previous(few).is_enough(1)), "no linger after a small group");
        assert!(previous(64).is_enough(0), "control commands do not linger");
        for (waited, silence, lingers) in [(99, 99, true), (100, 100, false), (399, 5, true), (400, 5, false)] {
            assert_eq!(
                previous(64).should_keep_lingering(Duration::from_micros(waited), Duration::from_micros(silence)),
                lingers
            );
        }
        assert!(
            !PreviousGroup { size: 64, duration: Duration::from_secs(1) }
                .should_keep_lingering(LINGER_MAX, Duration::ZERO)
        );
    }
}
