//! The applied state: the metadata that a restart needs in addition to the rows, and the counters that trigger a flush.
//! The rows and this state change under one lock, so a flush sees both at the same index.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_core::watch::{Receiver, Sender};
use cairn_core::{BucketId, LogIndex, WallTime};
use cairn_state_machine::rows::pack::PackRow;
use cairn_state_machine::{Outcome, Row, Table};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::apply::bucket_changes::BucketChanges;
use crate::apply::change_watchers::ChangeWatchers;
use crate::apply::hash_history::{HashHistory, HashSample};
use crate::apply::rejections::{RejectedOperations, RejectionHistory};
use crate::apply::row_cache::RowCache;
use crate::apply::stripe_observers::StripeObservers;
use crate::checkpoint::space::{SpaceState, log_bytes_on_disk};
use crate::config::FlushPolicy;
use crate::leader::clock::Timestamps;
use crate::raft::{AppliedState, MembershipRecord, Position};

/// Maximum time that garbage rows wait for a flush while drives are low on space. It is short because users are then waiting for
/// deleted data to be freed.
const LOW_SPACE_GARBAGE_AGE_MAX: Duration = Duration::from_secs(10);

/// While a drive is low on space, flush whenever the log has grown by this much on disk, so that it can be purged.
const LOW_SPACE_LOG_BYTES: u64 = 4 << 20;

/// This many tombstones trigger a timed flush, as a garbage row does. Until the flush, the deleted rows keep their space in the
/// runs and every scan reads them, so an idle node must not wait for the memtable to fill.
const TOMBSTONES_MAX: u64 = 256;

/// How many term starts are remembered. A member can miss this many elections and still check its log against a snapshot.
pub(crate) const TERM_STARTS_MAX: usize = 64;

/// The node's applied state. It has one writer task and any number of readers.
#[derive(Debug)]
pub struct Applied {
    inner: Mutex<Inner>,
    index: Sender<LogIndex>,
    /// A copy of `index` that requests can read without a lock.
    index_number: AtomicU64,
    row_cache: Arc<RowCache>,
    policy: FlushPolicy,
    version: AtomicU8,
    reclaim_urgent: AtomicBool,
    pub(crate) space: SpaceState,
    pub(crate) change_watchers: ChangeWatchers,
    pub(crate) stripe_observers: StripeObservers,
    /// Notified when a flush becomes due or its deadline changes.
    flush_wanted: Notify,
}

#[derive(Debug)]
struct Inner {
    state: AppliedState,
    /// The confirmed time of the last batch that this process has applied.
    confirmed: Option<WallTime>,
    pressure: FlushPressure,
    rejections: RejectionHistory,
    hash_history: HashHistory,
    bucket_changes: BucketChanges,
    snapshots_installed: u64,
    snapshot_index: LogIndex,
    low_space: bool,
}

/// What has accumulated since the last flush.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FlushPressure {
    pub(crate) memtable_bytes: u64,
    /// Bytes of log entries that a restart would replay.
    pub(crate) log_bytes: u64,
    /// When the oldest unflushed garbage row was written. Garbage cannot be collected until its row is in a run.
    pub(crate) garbage_since: Option<Instant>,
    /// Number of entries. Each may have been a separate append.
    entries: u64,
    tombstones: u64,
    /// Whether a flush is due now because space is low.
    urgent: bool,
}

/// A changed row: its key and new value, or `None` for a deletion.
pub type Effect = (Bytes, Option<Bytes>);

/// One link of the state hash chain: BLAKE3 over the previous hash, the entry's index and its effects.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HashLink {
    before: [u8; 32],
    now: [u8; 32],
}

impl HashLink {
    /// Extends the chain with an entry's effects.
    pub(crate) fn extend(before: [u8; 32], index: LogIndex, effects: &[Effect]) -> Self {
        let row_bytes = |(key, value): &Effect| 9 + key.len() + value.as_ref().map_or(0, Bytes::len);
        // Hash one contiguous buffer: BLAKE3 is several times slower on many small updates.
        let mut bytes = Vec::with_capacity(40 + effects.iter().map(row_bytes).sum::<usize>());
        bytes.extend_from_slice(&before);
        bytes.extend_from_slice(&index.0.to_be_bytes());
        for (key, value) in effects {
            let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("row sizes are bounded").to_be_bytes();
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

pub(crate) struct AppliedEntry<'a> {
    pub(crate) position: Position,
    pub(crate) entry_bytes: usize,
    pub(crate) effects: &'a [Effect],
    pub(crate) times: Option<Timestamps>,
    pub(crate) membership: Option<MembershipRecord>,
    pub(crate) outcomes: &'a [Vec<Outcome>],
    /// The state hash after this entry, if it has already been computed.
    pub(crate) hash_link: Option<HashLink>,
    pub(crate) needs_backup: bool,
    pub(crate) sets_retain_until: bool,
}

impl Applied {
    /// Starts from the state in the latest checkpoint.
    pub fn new(state: AppliedState, policy: FlushPolicy, version: u8) -> Self {
        let index = state.last.map_or(LogIndex(0), |last| LogIndex(last.index));
        let (pressure, rejections) = (FlushPressure::default(), RejectionHistory::starting_after(index));
        let inner = Inner {
            state,
            confirmed: None,
            pressure,
            rejections,
            hash_history: HashHistory::default(),
            bucket_changes: BucketChanges::starting_after(index),
            snapshots_installed: 0,
            snapshot_index: LogIndex(0),
            low_space: false,
        };
        let (version, index_number) = (AtomicU8::new(version), AtomicU64::new(index.0));
        let (index, reclaim_urgent, flush_wanted) = (Sender::new(index), AtomicBool::new(false), Notify::new());
        let row_cache = Arc::default();
        Self {
            index_number,
            inner: Mutex::new(inner),
            index,
            row_cache,
            policy,
            version,
            reclaim_urgent,
            space: SpaceState::default(),
            change_watchers: ChangeWatchers::default(),
            stripe_observers: StripeObservers::default(),
            flush_wanted,
        }
    }

    pub fn state(&self) -> AppliedState {
        self.inner.lock().state.clone()
    }

    /// The confirmed time, which decides when periods such as retention end. It decreases if the clocks are set back.
    /// `inner.confirmed` is set before any client calls this, because opening a session applies a batch.
    pub(crate) fn confirmed_time(&self) -> WallTime {
        let inner = self.inner.lock();
        inner.confirmed.unwrap_or(WallTime::LATEST).min(inner.state.confirmed_time())
    }

    /// The date of the last batch, and the stored confirmed time. The leader limits how far it advances the latter in new
    /// batches.
    pub(crate) fn times(&self) -> Timestamps {
        let inner = self.inner.lock();
        Timestamps { date: inner.state.time, confirmed: inner.state.confirmed_time() }
    }

    pub fn effects_hash(&self) -> [u8; 32] {
        self.inner.lock().state.effects_hash
    }

    pub(crate) fn version(&self) -> u8 {
        self.version.load(Ordering::Acquire)
    }

    /// Records a state machine upgrade.
    pub(crate) fn set_version(&self, version: u8) {
        self.version.store(version, Ordering::Release);
    }

    pub fn index(&self) -> LogIndex {
        LogIndex(self.index_number.load(Ordering::Acquire))
    }

    fn publish_index(&self, index: LogIndex) {
        // Store `index_number` first, so that it is never behind an index that a receiver has seen.
        self.index_number.store(index.0, Ordering::Release);
        self.index.replace(index);
    }

    pub(crate) fn row_cache(&self) -> &Arc<RowCache> {
        &self.row_cache
    }

    /// The rejected operations of an entry, or `None` if they are no longer known.
    pub(crate) fn rejected(&self, index: LogIndex) -> Option<RejectedOperations> {
        self.inner.lock().rejections.get(index)
    }

    pub(crate) fn last_change(&self) -> LogIndex {
        LogIndex(self.inner.lock().state.last_change.unwrap_or(0))
    }

    pub(crate) fn last_change_of(&self, bucket: BucketId) -> LogIndex {
        self.inner.lock().bucket_changes.last(bucket)
    }

    pub(crate) fn position(&self) -> Option<Position> {
        self.inner.lock().state.last
    }

    /// The index of the last snapshot that this process has installed, or 0.
    pub(crate) fn snapshot_index(&self) -> LogIndex {
        self.inner.lock().snapshot_index
    }

    /// The term of an applied entry, if it is still known.
    pub(crate) fn term_at(&self, index: LogIndex) -> Option<u64> {
        let inner = self.inner.lock();
        inner.state.term_starts.as_ref()?.iter().rfind(|start| start.index <= index.0).map(|start| start.term)
    }

    /// The state hash after an entry, if it is still known.
    pub(crate) fn hash_at(&self, index: LogIndex) -> Option<[u8; 32]> {
        let inner = self.inner.lock();
        let is_last = inner.state.last.is_some_and(|last| last.index == index.0);
        if is_last { Some(inner.state.effects_hash) } else { inner.hash_history.get(index) }
    }

    pub(crate) fn latest_hash_sample(&self) -> Option<HashSample> {
        self.inner.lock().hash_history.newest()
    }

    /// Compares another member's sample with ours. Returns `None` if that entry is not applied yet or its sample was
    /// evicted.
    pub(crate) fn matches_hash_sample(&self, other: &HashSample) -> Option<bool> {
        self.inner.lock().hash_history.matches(other)
    }

    /// Corrupts the state hash to simulate a diverged member.
    pub fn corrupt_state_hash(&self) {
        self.inner.lock().state.effects_hash[0] ^= 1;
    }

    pub(crate) fn watch(&self) -> Receiver<LogIndex> {
        self.index.subscribe()
    }

    /// Runs `change`, which modifies the rows, and records its result. No flush can start in between.
    pub(crate) fn advance<'a, E>(&self, change: impl FnOnce() -> Result<AppliedEntry<'a>, E>) -> Result<(), E> {
        let mut inner = self.inner.lock();
        let step = change()?;
        let index = LogIndex(step.position.index);
        inner.state.record_term(step.position);
        inner.state.record(&step);
        inner.confirmed = step.times.map(|times| times.confirmed).or(inner.confirmed);
        let effects_hash = inner.state.effects_hash;
        inner.hash_history.record(index, effects_hash);
        inner.rejections.record(index, step.outcomes);
        inner.bucket_changes.record(index, step.effects);
        let was_due = self.policy.is_due(&inner.pressure);
        let had_garbage = inner.pressure.garbage_since.is_some();
        inner.pressure.record(&step);
        if inner.low_space {
            inner.pressure.limit_log();
        }
        if inner.low_space || self.reclaim_urgent.load(Ordering::Relaxed) {
            inner.pressure.count_tombstones_as_garbage(&step);
        }
        if (!was_due && self.policy.is_due(&inner.pressure)) || (!had_garbage && inner.pressure.garbage_since.is_some())
        {
            self.flush_wanted.notify_one();
        }
        drop(inner);
        self.stripe_observers.notify(step.effects);
        self.publish_index(index);
        self.change_watchers.notify(step.effects);
        Ok(())
    }

    /// Runs `install`, which replaces the rows with a snapshot, and adopts the snapshot's state. Work that started
    /// earlier, such as a flush, still refers to the old rows.
    pub(crate) fn replace<E>(&self, state: AppliedState, install: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        let mut inner = self.inner.lock();
        let index = LogIndex(state.last.map_or(0, |last| last.index));
        self.row_cache.invalidate_all(index);
        install()?;
        assert!(inner.state.last < state.last, "a snapshot must be newer than the applied state");
        inner.state = state;
        inner.pressure = FlushPressure::default();
        inner.rejections = RejectionHistory::starting_after(index);
        inner.hash_history = HashHistory::default();
        inner.bucket_changes = BucketChanges::starting_after(index);
        inner.snapshots_installed += 1;
        inner.snapshot_index = index;
        drop(inner);
        self.stripe_observers.notify_replaced();
        self.publish_index(index);
        self.change_watchers.notify_all();
        Ok(())
    }

    pub fn snapshots_installed(&self) -> u64 {
        self.inner.lock().snapshots_installed
    }

    /// Runs `begin` with applying paused, then resets the flush triggers.
    pub(crate) fn begin_flush<T>(&self, begin: impl FnOnce(&AppliedState) -> T) -> T {
        let mut inner = self.inner.lock();
        let begun = begin(&inner.state);
        inner.pressure = FlushPressure::default();
        begun
    }

    pub(crate) fn pressure(&self) -> FlushPressure {
        self.inner.lock().pressure
    }

    /// Makes a flush due now.
    pub(crate) fn request_flush(&self) {
        self.inner.lock().pressure.urgent = true;
        self.flush_wanted.notify_one();
    }

    /// Sets whether data drives are low on space, which makes garbage collection urgent.
    pub(crate) fn set_reclaim_urgent(&self, urgent: bool) {
        if self.reclaim_urgent.swap(urgent, Ordering::Relaxed) != urgent {
            // Request a flush, because it is followed by a compaction, which frees the space of rows that are already deleted.
            self.inner.lock().pressure.urgent |= urgent;
            self.flush_wanted.notify_one();
        }
    }

    /// Sets whether one of this node's drives is low on space. Entering that state triggers a flush, which purges the
    /// log's history.
    pub(crate) fn set_low_space(&self, low: bool) {
        let mut inner = self.inner.lock();
        if !std::mem::replace(&mut inner.low_space, low) && low {
            inner.pressure.urgent = true;
            self.flush_wanted.notify_one();
        }
    }

    pub(crate) fn is_low_on_space(&self) -> bool {
        self.inner.lock().low_space
    }

    pub(crate) fn is_reclaim_urgent(&self) -> bool {
        self.reclaim_urgent.load(Ordering::Relaxed) || self.is_low_on_space()
    }

    fn garbage_age(&self) -> Duration {
        let configured = self.policy.garbage_age;
        if self.is_reclaim_urgent() { configured.min(LOW_SPACE_GARBAGE_AGE_MAX) } else { configured }
    }

    pub(crate) async fn wait_flush_due(&self) {
        loop {
            let wanted = self.flush_wanted.notified();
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
    /// The position of an applied entry, unless its term is no longer recorded.
    pub(crate) fn position_of(&self, index: u64) -> Option<Position> {
        let last = self.last.filter(|last| index <= last.index)?;
        if index == last.index {
            return Some(last);
        }
        let start = self.term_starts.as_ref()?.iter().rfind(|start| start.index <= index)?;
        Some(Position { term: start.term, index })
    }

    fn record_term(&mut self, position: Position) {
        let starts = self.term_starts.get_or_insert_default();
        if starts.last().is_none_or(|start| start.term != position.term) {
            starts.push(position);
            starts.drain(..starts.len().saturating_sub(TERM_STARTS_MAX));
        }
    }

    fn record(&mut self, step: &AppliedEntry<'_>) {
        let before = self.last.map_or(0, |last| last.index + 1);
        assert!(
            step.position.index >= before,
            "entries must be applied in order: got {:?}, expected at least {before}",
            step.position
        );
        self.last = Some(step.position);
        if step.needs_backup {
            self.last_change = Some(step.position.index);
        }
        if let Some(times) = step.times {
            // The confirmed time normally only grows, but an entry that sets a retain-until date may lower it. If the clocks were
            // set back, the older and higher time could otherwise end the new lock at once.
            let confirmed =
                if step.sets_retain_until { times.confirmed } else { self.confirmed_time().max(times.confirmed) };
            self.time = times.date;
            self.confirmed = (confirmed < self.time).then_some(confirmed);
        }
        self.log_bytes += step.entry_bytes as u64;
        if let Some(membership) = &step.membership {
            self.membership = Some((step.position, membership.clone()));
        }
        let before = self.effects_hash;
        let hash_link = step.hash_link.filter(|hash_link| hash_link.before == before);
        let hash_link =
            hash_link.unwrap_or_else(|| HashLink::extend(before, LogIndex(step.position.index), step.effects));
        self.effects_hash = hash_link.now;
    }
}

impl FlushPressure {
    pub(crate) fn is_urgent(&self) -> bool {
        self.urgent
    }

    pub(crate) fn log_bytes_on_disk(&self) -> u64 {
        log_bytes_on_disk(self.entries, self.log_bytes)
    }

    /// Makes a flush due once the log has grown by `LOW_SPACE_LOG_BYTES`, so that the log keeps fitting into the reserve.
    fn limit_log(&mut self) {
        self.urgent |= self.log_bytes_on_disk() >= LOW_SPACE_LOG_BYTES;
    }

    /// Starts the flush timer at the first deletion, because a deleted row frees its space only after a flush and a compaction.
    fn count_tombstones_as_garbage(&mut self, step: &AppliedEntry<'_>) {
        if self.garbage_since.is_none() && step.effects.iter().any(|(_, value)| value.is_none()) {
            self.garbage_since = Some(Instant::now());
        }
    }

    fn record(&mut self, step: &AppliedEntry<'_>) {
        self.entries += 1;
        let row_bytes = |(key, value): &Effect| key.len() + value.as_ref().map_or(0, Bytes::len);
        self.memtable_bytes += step.effects.iter().map(row_bytes).sum::<usize>() as u64;
        self.log_bytes += step.entry_bytes as u64;
        let garbage = |(key, value): &Effect| value.as_ref().is_some_and(|value| is_garbage(key, value));
        self.tombstones += step.effects.iter().filter(|(_, value)| value.is_none()).count() as u64;
        if self.garbage_since.is_none() && (self.tombstones >= TOMBSTONES_MAX || step.effects.iter().any(garbage)) {
            self.garbage_since = Some(Instant::now());
        }
    }
}

/// Whether a row stands for space that is freed only after the next checkpoint.
fn is_garbage(key: &[u8], value: &[u8]) -> bool {
    let is_in = |table: Table| key.first() == Some(&(table as u8));
    is_in(Table::Garbage)
        || (is_in(Table::Pack) && PackRow::decode(key, value).is_ok_and(|pack| pack.dead_since.is_some()))
}
