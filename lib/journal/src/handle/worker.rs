//! The writer's side of the queue: gathers what is there, writes it as one group, answers everyone.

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

/// How many controls are taken between two groups, so that a long list of deletes does not hold up appends.
const CONTROLS_MAX: usize = 32;

/// From so many answers on it is a crowd, whose return is worth looking out for.
const CROWD_MIN: usize = 16;

/// How long a crowd is looked out for at most, and how often. The second bound is for clocks that stand still.
const LOOKOUT_MAX: Duration = Duration::from_micros(800);
const LOOKS_MAX: usize = 1000;

/// What is done with the journal between two groups.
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

/// Answers exactly once: if nobody completes it, dropping it says that the journal is closed.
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

/// Those who were answered last. Most callers that wait for their answer come back with the next record, one after the
/// other; the first of them alone would cost the others a sync.
#[derive(Debug, Clone, Copy, Default)]
struct Crowd {
    /// How many there were.
    answered: usize,
    /// How long they had waited for the device.
    took: Duration,
}

impl Crowd {
    /// Whether to look on, after so long in all and so long since the last one came: while they keep coming, and for no longer than
    /// a sync more would cost.
    fn may_still_come(self, waited: Duration, silence: Duration) -> bool {
        let lookout = self.took.min(LOOKOUT_MAX);
        waited < lookout && silence < lookout / 4
    }

    /// Whether so many may go without the others.
    fn suffices(self, appends: usize) -> bool {
        appends == 0 || self.answered < CROWD_MIN || appends >= self.answered
    }
}

/// Since when the writer has been at one batch.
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
    /// Whether it has a thread of its own, which may look out for a crowd.
    patient: bool,
    /// Last, so that whoever learns of it finds the queue closed.
    _alarm: Alarm,
}

/// Says why nothing more is acknowledged when a failed assertion has ended the writer: else its journal would pass for one
/// that somebody closed.
struct Alarm(Arc<OnceLock<Arc<str>>>);

impl Drop for Alarm {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.get_or_init(|| Arc::from("its writer failed an assertion"));
        }
    }
}

/// What was taken off the queue, to be done together.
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

    /// Takes what is queued, up to one group's worth, and does it: appends first, since somebody waits for each. An
    /// order between appends and controls has no meaning: a control names places, and those are known only after.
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

    /// Lets others run until the last crowd is back, for a moment at most.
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
                    assert!(places.len() <= waiting.len(), "every append has somebody waiting");
                    let answered = waiting.drain(..places.len());
                    answered.zip(places).for_each(|(done, place)| done.complete(Ok(place)));
                }
                Err(error) => {
                    // Published before the answers, so that whoever gets one finds the cause.
                    self.publish_poison();
                    let error = Arc::new(error);
                    return waiting.into_iter().for_each(|done| done.complete(Err(error.clone())));
                }
            }
        }
        assert!(waiting.is_empty(), "everybody was answered");
    }

    fn publish_poison(&self) {
        if let Some(cause) = self.journal.poisoned() {
            self.poisoned.get_or_init(|| cause.clone());
        }
    }

    /// The queue is closed before the mark is written, so that nothing can be written behind it. Commands that are
    /// still queued are dropped, and with that answered.
    fn close(mut self, done: oneshot::Sender<Shared<()>>) {
        self.room.close();
        self.queue.close();
        let result = self.journal.close().map_err(Arc::new);
        // An asker that went away needs no answer.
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
    fn a_crowd_is_looked_out_for_while_it_comes_and_a_few_are_not() {
        let crowd = |answered| Crowd { answered, took: Duration::from_micros(400) };
        assert!(!crowd(64).suffices(1) && !crowd(64).suffices(63));
        assert!(crowd(64).suffices(64) && crowd(64).suffices(500));
        assert!((1..CROWD_MIN).all(|few| crowd(few).suffices(1)), "a lone append waits for nobody");
        assert!(crowd(64).suffices(0), "a control alone is not held up");
        for (waited, silence, looks_on) in [(99, 99, true), (100, 100, false), (399, 5, true), (400, 5, false)] {
            assert_eq!(
                crowd(64).may_still_come(Duration::from_micros(waited), Duration::from_micros(silence)),
                looks_on
            );
        }
        assert!(!Crowd { answered: 64, took: Duration::from_secs(1) }.may_still_come(LOOKOUT_MAX, Duration::ZERO));
    }
}
