//! The writer loop: takes a batch from the queue, commits it as one group and completes its appends.

use std::collections::VecDeque;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use cairn_core::clock::Elapsed;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::Shared;
use crate::error::JournalError;
use crate::journal::Journal;
use crate::place::Place;
use crate::record::Append;
use crate::writer::{GROUP_BYTES_MAX, GROUP_RECORDS_MAX};

/// Limits the control commands per batch, so that many deletes do not delay appends.
const CONTROLS_MAX: usize = 32;

/// The writer lingers only after a group of at least this many appends.
const CROWD_MIN: usize = 16;

/// Limits on lingering. The poll count bounds it if the clock does not advance.
const LOOKOUT_MAX: Duration = Duration::from_micros(800);
const LOOKS_MAX: usize = 1000;

/// An operation on the journal that runs between groups.
type Control = Box<dyn FnOnce(&mut Journal) + Send>;

pub(super) enum Command {
    Append { append: Append, done: Completion },
    Control { act: Control },
    Close { done: oneshot::Sender<Shared<()>> },
}

impl Command {
    pub fn append(
        append: Append,
        room: OwnedSemaphorePermit,
        done: impl FnOnce(Shared<Place>) + Send + 'static,
    ) -> Self {
        Self::Append { append, done: Completion { done: Some(Box::new(done)), _room: room } }
    }
}

/// Completes an append exactly once. If dropped, it completes with `Closed`.
pub(super) struct Completion {
    done: Option<Box<dyn FnOnce(Shared<Place>) + Send>>,
    _room: OwnedSemaphorePermit,
}

impl Completion {
    fn complete(mut self, result: Shared<Place>) {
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

/// Adaptive linger, based on the previous group. Its callers usually return one by one with their next records;
/// committing the first alone would make the others wait for an extra sync.
#[derive(Debug, Clone, Copy, Default)]
struct Crowd {
    answered: usize,
    /// The duration of its write and sync.
    took: Duration,
}

impl Crowd {
    /// Keep lingering while appends keep arriving, but no longer than another sync would take. `silence` is the time
    /// since the last arrival.
    fn may_still_come(self, waited: Duration, silence: Duration) -> bool {
        let lookout = self.took.min(LOOKOUT_MAX);
        waited < lookout && silence < lookout / 4
    }

    /// Whether a batch of this size should be committed without lingering.
    fn suffices(self, appends: usize) -> bool {
        appends == 0 || self.answered < CROWD_MIN || appends >= self.answered
    }
}

/// The start time of the batch in progress.
#[derive(Debug, Default)]
pub(super) struct Busy(Mutex<Option<Elapsed>>);

impl Busy {
    pub fn since(&self) -> MutexGuard<'_, Option<Elapsed>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) struct Worker {
    journal: Journal,
    queue: UnboundedReceiver<Command>,
    room: Arc<Semaphore>,
    poisoned: Arc<OnceLock<Arc<str>>>,
    busy: Arc<Busy>,
    crowd: Crowd,
    /// Only a dedicated thread may linger.
    patient: bool,
    /// Declared last, so that the queue is closed before the poison becomes visible.
    _alarm: Alarm,
}

/// Poisons the journal if the writer panics. Otherwise it would appear to have been closed normally.
struct Alarm(Arc<OnceLock<Arc<str>>>);

impl Drop for Alarm {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.get_or_init(|| Arc::from("the journal writer panicked"));
        }
    }
}

/// Commands that are processed together.
#[derive(Default)]
struct Batch {
    appends: VecDeque<Append>,
    waiting: VecDeque<Completion>,
    controls: Vec<Control>,
    bytes: u64,
    closing: Option<oneshot::Sender<Shared<()>>>,
}

impl Batch {
    fn add(&mut self, command: Command) {
        match command {
            Command::Append { append, done } => {
                self.bytes += append.stored_bytes();
                self.appends.push_back(append);
                self.waiting.push_back(done);
            }
            Command::Control { act } => self.controls.push(act),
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
        room: Arc<Semaphore>,
        poisoned: Arc<OnceLock<Arc<str>>>,
        busy: Arc<Busy>,
    ) -> Self {
        let alarm = Alarm(poisoned.clone());
        Self { journal, queue, room, poisoned, busy, crowd: Crowd::default(), patient: false, _alarm: alarm }
    }

    pub fn run_blocking(mut self) {
        self.patient = true;
        while let Some(first) = self.queue.blocking_recv() {
            match self.serve(first) {
                ControlFlow::Continue(()) => {}
                ControlFlow::Break(done) => return self.close(done),
            }
        }
    }

    pub async fn run(mut self) {
        while let Some(first) = self.queue.recv().await {
            match self.serve(first) {
                ControlFlow::Continue(()) => {}
                ControlFlow::Break(done) => return self.close(done),
            }
        }
    }

    /// Processes up to one group of queued commands. Appends go first, because callers wait for them. Reordering is
    /// safe: a control command can refer only to records that were already acknowledged.
    fn serve(&mut self, first: Command) -> ControlFlow<oneshot::Sender<Shared<()>>> {
        let mut batch = Batch::default();
        batch.add(first);
        self.drain(&mut batch);
        if self.patient && !self.crowd.suffices(batch.appends.len()) {
            self.look_out(&mut batch);
        }
        let Batch { appends, waiting, controls, closing, .. } = batch;
        let (answered, began) = (appends.len(), self.now());
        *self.busy.since() = Some(began);
        if answered > 0 {
            self.append(appends, waiting);
            self.crowd = Crowd { answered, took: self.now().since(began) };
        }
        for act in controls {
            act(&mut self.journal);
        }
        *self.busy.since() = None;
        self.publish_poison();
        closing.map_or(ControlFlow::Continue(()), ControlFlow::Break)
    }

    fn drain(&mut self, batch: &mut Batch) {
        while !batch.is_full()
            && let Ok(command) = self.queue.try_recv()
        {
            batch.add(command);
        }
    }

    /// Yields until the previous group's callers have returned or the linger limit is reached.
    fn look_out(&mut self, batch: &mut Batch) {
        let began = self.now();
        let mut last_came = began;
        for _ in 0..LOOKS_MAX {
            std::thread::yield_now();
            let (before, now) = (batch.appends.len(), self.now());
            self.drain(batch);
            if batch.appends.len() > before {
                last_came = now;
            }
            let enough = batch.is_full() || self.crowd.suffices(batch.appends.len());
            if enough || !self.crowd.may_still_come(now.since(began), now.since(last_came)) {
                break;
            }
        }
    }

    fn now(&self) -> Elapsed {
        self.journal.writer.clock().elapsed()
    }

    fn append(&mut self, mut appends: VecDeque<Append>, mut waiting: VecDeque<Completion>) {
        while !appends.is_empty() {
            match self.journal.writer.append_some(&mut appends) {
                Ok(places) => {
                    assert!(places.len() <= waiting.len(), "every append has a completion");
                    let answered = waiting.drain(..places.len());
                    answered.zip(places).for_each(|(done, place)| done.complete(Ok(place)));
                }
                Err(error) => {
                    // Publish the poison first, so that a caller that sees the error also sees the cause.
                    self.publish_poison();
                    let error = Arc::new(error);
                    return waiting.into_iter().for_each(|done| done.complete(Err(error.clone())));
                }
            }
        }
        assert!(waiting.is_empty(), "every append was completed");
    }

    fn publish_poison(&self) {
        if let Some(cause) = self.journal.poisoned() {
            self.poisoned.get_or_init(|| cause.clone());
        }
    }

    /// Closes the queue before writing the clean shutdown marker, so that nothing follows it. Commands still queued
    /// complete with `Closed`.
    fn close(mut self, done: oneshot::Sender<Shared<()>>) {
        self.room.close();
        self.queue.close();
        let result = self.journal.close().map_err(Arc::new);
        // The caller may have been cancelled.
        drop(done.send(result));
    }
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("journal", &self.journal).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_commit_lingers_only_after_large_group() {
        let crowd = |answered| Crowd { answered, took: Duration::from_micros(400) };
        assert!(!crowd(64).suffices(1) && !crowd(64).suffices(63));
        assert!(crowd(64).suffices(64) && crowd(64).suffices(500));
        assert!((1..CROWD_MIN).all(|few| crowd(few).suffices(1)), "no linger after a small group");
        assert!(crowd(64).suffices(0), "control commands do not linger");
        for (waited, silence, looks_on) in [(99, 99, true), (100, 100, false), (399, 5, true), (400, 5, false)] {
            assert_eq!(
                crowd(64).may_still_come(Duration::from_micros(waited), Duration::from_micros(silence)),
                looks_on
            );
        }
        assert!(!Crowd { answered: 64, took: Duration::from_secs(1) }.may_still_come(LOOKOUT_MAX, Duration::ZERO));
    }
}
