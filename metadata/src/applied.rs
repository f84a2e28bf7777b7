//! What is applied: the rows, and beside them what a start must know to go on behind them. Both change together, under
//! one lock, so that a cut finds them at the same index.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_core::follow::{Receiver, Sender};
use cairn_state_machine::{Outcome, Table};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::calendar::Times;
use crate::config::CutPolicy;
use crate::familiar::Familiar;
use crate::landmarks::{Landmark, Landmarks};
use crate::raft::{AppliedState, KeptMembership, Position};
use crate::refusals::{Refusals, Refused};
use crate::space::{APPEND_OVERHEAD_BYTES, SpaceState};

/// How long garbage waits to be in a run while drives are short of room: somebody deletes in order to write.
const GARBAGE_AGE_SHORT: Duration = Duration::from_secs(10);

/// While a drive is low on space, a run is cut when the log has grown by this much on disk, so that it can be purged.
const LOW_SPACE_LOG_BYTES: u64 = 4 << 20;

/// What is applied at the moment. One task changes it; everyone may look.
#[derive(Debug)]
pub(crate) struct Applied {
    inner: Mutex<Inner>,
    index: Sender<LogIndex>,
    familiar: Arc<Familiar>,
    policy: CutPolicy,
    /// The version of the state machine's function that entries are of.
    function: AtomicU8,
    /// Whether drives are short of room.
    short_of_room: AtomicBool,
    /// What the space monitor found last.
    pub(crate) space: SpaceState,
    /// Told when a cut has become due, or when its time has become known.
    cut_wanted: Notify,
}

#[derive(Debug)]
struct Inner {
    state: AppliedState,
    pressure: Pressure,
    refusals: Refusals,
    landmarks: Landmarks,
    /// How often other rows have taken the place of these.
    replaced: u64,
    /// Whether one of this node's drives is low on space.
    low_space: bool,
}

/// What speaks for cutting a run.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Pressure {
    /// Bytes of rows that were written since the last run: the overlay keeps every version.
    pub(crate) overlay_bytes: u64,
    /// Bytes of entries since the last run: a start applies them again.
    pub(crate) log_bytes: u64,
    /// Since when there has been garbage that no run contains: it cannot be collected before one does.
    pub(crate) garbage_since: Option<Instant>,
    /// Entries since the last run. Each may have been an append of its own.
    entries: u64,
    /// Whether a cut is due now because space is low.
    urgent: bool,
}

/// A row that changed; none for one that went.
pub(crate) type Effect = (Bytes, Option<Bytes>);

/// What all effects come to behind an entry: blake3 over the hash before, the index and the entry's own.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Chained {
    before: [u8; 32],
    now: [u8; 32],
}

impl Chained {
    /// With an entry's effects behind those before it.
    pub(crate) fn behind(before: [u8; 32], index: LogIndex, effects: &[Effect]) -> Self {
        let row_bytes = |(key, value): &Effect| 9 + key.len() + value.as_ref().map_or(0, Bytes::len);
        // In one piece: blake3 takes several times as long for what comes a few bytes at a time.
        let mut bytes = Vec::with_capacity(40 + effects.iter().map(row_bytes).sum::<usize>());
        bytes.extend_from_slice(&before);
        bytes.extend_from_slice(&index.0.to_be_bytes());
        for (key, value) in effects {
            let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("rows are bounded").to_be_bytes();
            bytes.extend_from_slice(&length(key));
            bytes.extend_from_slice(key);
            match value {
                Some(value) => {
                    bytes.push(1);
                    bytes.extend_from_slice(&length(value));
                    bytes.extend_from_slice(value);
                }
                None => bytes.push(0),
            }
        }
        Self { before, now: *blake3::hash(&bytes).as_bytes() }
    }
}

/// What applying one entry did.
pub(crate) struct Step<'a> {
    /// The entry.
    pub(crate) position: Position,
    /// How long it is.
    pub(crate) entry_bytes: usize,
    /// The rows that it changed.
    pub(crate) effects: &'a [Effect],
    /// The times of its batch.
    pub(crate) times: Option<Times>,
    /// The membership that it brought.
    pub(crate) membership: Option<KeptMembership>,
    /// What came of its operations.
    pub(crate) outcomes: &'a [Vec<Outcome>],
    /// What all effects come to with its own, where somebody has worked that out.
    pub(crate) chained: Option<Chained>,
}

impl Applied {
    /// What the newest mark says is in the runs.
    pub(crate) fn new(state: AppliedState, policy: CutPolicy, function: u8) -> Self {
        let index = state.last.map_or(LogIndex(0), |last| LogIndex(last.index));
        let (pressure, refusals) = (Pressure::default(), Refusals::behind(index));
        let inner = Inner { state, pressure, refusals, landmarks: Landmarks::default(), replaced: 0, low_space: false };
        let function = AtomicU8::new(function);
        let (index, short_of_room, cut_wanted) = (Sender::new(index), AtomicBool::new(false), Notify::new());
        let familiar = Arc::default();
        Self {
            inner: Mutex::new(inner),
            index,
            familiar,
            policy,
            function,
            short_of_room,
            space: SpaceState::default(),
            cut_wanted,
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What is applied, as a copy.
    pub(crate) fn state(&self) -> AppliedState {
        self.inner().state.clone()
    }

    /// The times of the last batch.
    pub(crate) fn times(&self) -> Times {
        let inner = self.inner();
        Times { date: inner.state.time, sure: inner.state.sure_time() }
    }

    /// What all effects came to.
    pub(crate) fn effects_hash(&self) -> [u8; 32] {
        self.inner().state.effects_hash
    }

    /// The version of the state machine's function that entries are of.
    pub(crate) fn function(&self) -> u8 {
        self.function.load(Ordering::Acquire)
    }

    /// The rows say that entries are of another version from here on.
    pub(crate) fn raised(&self, function: u8) {
        self.function.store(function, Ordering::Release);
    }

    /// Where the rows are.
    pub(crate) fn index(&self) -> LogIndex {
        *self.index.borrow()
    }

    /// What is remembered of rows that seldom change.
    pub(crate) fn familiar(&self) -> &Arc<Familiar> {
        &self.familiar
    }

    /// What of an entry was refused; none where that is not known.
    pub(crate) fn refused(&self, index: LogIndex) -> Option<Refused> {
        self.inner().refusals.of(index)
    }

    /// What all effects came to at the newest entry at which members are compared.
    pub(crate) fn landmark(&self) -> Option<Landmark> {
        self.inner().landmarks.newest()
    }

    /// Whether it is the same here; none where that entry is not applied yet, or forgotten.
    pub(crate) fn agrees(&self, other: &Landmark) -> Option<bool> {
        self.inner().landmarks.agree(other)
    }

    /// From here on the rows are not what the log amounts to, as far as anybody can tell.
    #[cfg(test)]
    pub(crate) fn go_astray(&self) {
        self.inner().state.effects_hash[0] ^= 1;
    }

    /// Follows where the rows are.
    pub(crate) fn watch(&self) -> Receiver<LogIndex> {
        self.index.subscribe()
    }

    /// Runs `change`, which changes the rows, and takes over what it did; nobody cuts between the two.
    pub(crate) fn advance<'a, E>(&self, change: impl FnOnce() -> Result<Step<'a>, E>) -> Result<(), E> {
        let mut inner = self.inner();
        let step = change()?;
        let index = LogIndex(step.position.index);
        inner.state.take(&step);
        let effects_hash = inner.state.effects_hash;
        inner.landmarks.pass(index, effects_hash);
        inner.refusals.take(index, step.outcomes);
        let was_due = self.policy.is_due(&inner.pressure);
        let had_garbage = inner.pressure.garbage_since.is_some();
        inner.pressure.take(&step);
        if inner.low_space {
            inner.pressure.limit_log();
        }
        if inner.low_space || self.short_of_room.load(Ordering::Relaxed) {
            inner.pressure.count_tombstones_as_garbage(&step);
        }
        if (!was_due && self.policy.is_due(&inner.pressure)) || (!had_garbage && inner.pressure.garbage_since.is_some())
        {
            self.cut_wanted.notify_one();
        }
        drop(inner);
        self.index.replace(index);
        Ok(())
    }

    /// Runs `install`, which takes other rows in place of these, and takes over what is known at their index. What was begun
    /// before, a cut for instance, is of the rows before.
    pub(crate) fn replace<E>(&self, state: AppliedState, install: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        let mut inner = self.inner();
        let index = LogIndex(state.last.map_or(0, |last| last.index));
        self.familiar.forget(index);
        install()?;
        assert!(inner.state.last < state.last, "rows are not taken back");
        inner.state = state;
        inner.pressure = Pressure::default();
        inner.refusals = Refusals::behind(index);
        inner.landmarks = Landmarks::default();
        inner.replaced += 1;
        drop(inner);
        self.index.replace(index);
        Ok(())
    }

    /// How often other rows have taken the place of these.
    pub(crate) fn replaced(&self) -> u64 {
        self.inner().replaced
    }

    /// Runs `begin` while nothing is applied, and gives it what is applied. What comes later speaks for the next cut.
    pub(crate) fn cut<T>(&self, begin: impl FnOnce(&AppliedState) -> T) -> T {
        let mut inner = self.inner();
        let begun = begin(&inner.state);
        inner.pressure = Pressure::default();
        begun
    }

    /// What speaks for a cut now.
    pub(crate) fn pressure(&self) -> Pressure {
        self.inner().pressure
    }

    /// Whether drives are short of room, so that garbage is to be collected as soon as can be.
    pub(crate) fn be_short_of_room(&self, short: bool) {
        if self.short_of_room.swap(short, Ordering::Relaxed) != short {
            // The flush also starts a compaction, which drops the tombstones that exist already.
            self.inner().pressure.urgent |= short;
            self.cut_wanted.notify_one();
        }
    }

    /// Sets whether one of this node's drives is low on space. When that begins, a cut is due, which purges the log's history.
    pub(crate) fn set_low_space(&self, low: bool) {
        let mut inner = self.inner();
        if !std::mem::replace(&mut inner.low_space, low) && low {
            inner.pressure.urgent = true;
            self.cut_wanted.notify_one();
        }
    }

    pub(crate) fn is_low_on_space(&self) -> bool {
        self.inner().low_space
    }

    pub(crate) fn is_short_of_room(&self) -> bool {
        self.short_of_room.load(Ordering::Relaxed) || self.is_low_on_space()
    }

    fn garbage_age(&self) -> Duration {
        let usual = self.policy.garbage_age;
        if self.is_short_of_room() { usual.min(GARBAGE_AGE_SHORT) } else { usual }
    }

    /// Waits until a cut is due.
    pub(crate) async fn cut_due(&self) {
        loop {
            let wanted = self.cut_wanted.notified();
            let pressure = self.pressure();
            if self.policy.is_due(&pressure) {
                return;
            }
            match pressure.garbage_since.and_then(|since| since.checked_add(self.garbage_age())) {
                Some(due) => {
                    tokio::select! {
                        biased;
                        () = tokio::time::sleep_until(due) => return,
                        () = wanted => {}
                    }
                }
                None => wanted.await,
            }
        }
    }
}

impl AppliedState {
    fn take(&mut self, step: &Step<'_>) {
        let before = self.last.map_or(0, |last| last.index + 1);
        assert!(step.position.index >= before, "entries are applied in order: {:?} behind {before}", step.position);
        self.last = Some(step.position);
        let times = step.times.unwrap_or_default();
        let sure = self.sure_time().max(times.sure);
        self.time = self.time.max(times.date);
        self.sure = (sure != self.time).then_some(sure);
        self.log_bytes += step.entry_bytes as u64;
        if let Some(membership) = &step.membership {
            self.membership = Some((step.position, membership.clone()));
        }
        let before = self.effects_hash;
        let chained = step.chained.filter(|chained| chained.before == before);
        let chained = chained.unwrap_or_else(|| Chained::behind(before, LogIndex(step.position.index), step.effects));
        self.effects_hash = chained.now;
    }
}

impl Pressure {
    pub(crate) fn is_urgent(&self) -> bool {
        self.urgent
    }

    /// While space is low, the log must stay short enough to fit into the reserve.
    fn limit_log(&mut self) {
        self.urgent |= self.log_bytes + self.entries * APPEND_OVERHEAD_BYTES >= LOW_SPACE_LOG_BYTES;
    }

    /// A deleted row frees its space, and its share of the reserve, only after a flush and a compaction.
    fn count_tombstones_as_garbage(&mut self, step: &Step<'_>) {
        if self.garbage_since.is_none() && step.effects.iter().any(|(_, value)| value.is_none()) {
            self.garbage_since = Some(Instant::now());
        }
    }

    fn take(&mut self, step: &Step<'_>) {
        self.entries += 1;
        let row_bytes = |(key, value): &Effect| key.len() + value.as_ref().map_or(0, Bytes::len);
        self.overlay_bytes += step.effects.iter().map(row_bytes).sum::<usize>() as u64;
        self.log_bytes += step.entry_bytes as u64;
        let garbage = |(key, value): &Effect| value.is_some() && key.first() == Some(&(Table::Garbage as u8));
        if self.garbage_since.is_none() && step.effects.iter().any(garbage) {
            self.garbage_since = Some(Instant::now());
        }
    }
}
