//! The chunks that a node knows to be corrupt or missing, until the log replaces them (`docs/design/repair.md#reports-of-damage`).
//!
//! ```text
//! readers -> FaultQueue -> verifier -+-> DamageSet -+-> on the leader: rebuilt at once, and counted by scans
//! scrubs, reports of other nodes ----+              +-> on other nodes: sent on, by `sender`
//! ```
//! [`transition`] decides what happens to each chunk. This module adds the lock, the bound and the notifications.
//!
//! Damage is not forgotten when it cannot be rebuilt, for example while repair is paused or no drive is free. The node also stores
//! the set on its drives.

pub mod transition;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::{ChunkName, ChunkStore, DriveId, LogIndex, StripeId};
use cairn_metadata::View;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Row, RowError, RowSource};
use tokio::sync::Notify;

pub use self::transition::ReportKind;
use self::transition::{Damage, Event, Survey, Transition, transition};
use super::blocks::BadBlocks;

/// Maximum number of entries, at about 100 bytes each and a bit for each block. Any excess is found again by a later read or scrub.
pub const ENTRIES_MAX: usize = 64 * 1024;

/// Timeout for reading one chunk back. A disk retries for a long time before it reports an error, and the read is attempted twice.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(150);

/// Limits how often [`DamageSet::remove_intact`] reads bad blocks, which is slow and can harm a dying disk.
const PAUSE_AFTER_DAMAGE: Duration = Duration::from_secs(10);

pub type Position = (StripeId, u8);

/// Damaged chunks with their bad blocks, which are `None` until `BadBlocks::survey` has located them.
pub type DamagedChunks = BTreeMap<ChunkName, Option<Arc<BadBlocks>>>;

/// A hash of each chunk with its bad blocks, by which two nodes compare what they know. The hashes of different releases may differ.
pub fn fingerprints(chunks: &DamagedChunks) -> BTreeSet<u64> {
    chunks.iter().map(|chunk| BuildHasherDefault::<DefaultHasher>::default().hash_one(chunk)).collect()
}

/// Says that a read of the device has found a chunk corrupt or missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DamageReport {
    pub chunk: ChunkName,
    pub kind: ReportKind,
}

impl DamageReport {
    pub fn new(chunk: ChunkName, referenced_at: Option<LogIndex>) -> Self {
        Self { chunk, kind: ReportKind::New { referenced_at } }
    }
}

#[derive(Debug, Default)]
pub struct DamageSet {
    state: Mutex<State>,
    changed: Notify,
    survey_requested: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Keyed by name, because a chunk and its replacement at the same position can both be damaged.
    entries: BTreeMap<ChunkName, Entry>,
    /// Rises when a chunk is added or removed, or its bad blocks change.
    version: u64,
    /// The number of findings so far. A finding is a transition that calls for a new report.
    findings: u64,
    is_truncated: bool,
}

#[derive(Debug)]
struct Entry {
    damage: Damage,
    /// The number of the chunk's latest finding.
    finding: u64,
}

impl DamageSet {
    /// Applies the [`transition`] of an event. Returns what was known before.
    fn apply(&self, state: &mut State, chunk: ChunkName, event: Event) -> Option<Damage> {
        // A chunk that was rebuilt or deleted leaves no work for repair, so its removal wakes nothing.
        let may_need_work = !matches!(event, Event::Unreferenced(_));
        let entry = state.entries.remove(&chunk);
        let mut finding = entry.as_ref().map_or(0, |entry| entry.finding);
        let before = entry.map(|entry| entry.damage);
        let after = match transition(before.clone(), event) {
            Transition::Forget => None,
            Transition::Keep(damage) => Some(damage),
            Transition::KeepAndReport(damage) => {
                state.findings += 1;
                finding = state.findings;
                Some(damage)
            }
        };
        if before.as_ref().map(|damage| &damage.blocks) != after.as_ref().map(|damage| &damage.blocks) {
            state.version += 1;
            if may_need_work {
                self.changed.notify_one();
            }
        }
        if let Some(damage) = after {
            if damage.survey == Survey::Requested {
                self.survey_requested.notify_one();
            }
            state.entries.insert(chunk, Entry { damage, finding });
        }
        if state.entries.is_empty() {
            state.is_truncated = false;
        }
        before
    }

    fn handle(&self, chunk: ChunkName, event: Event) {
        self.apply(&mut self.state.lock(), chunk, event);
    }

    /// Returns `false` if the chunk is new and the set is full.
    pub fn record(&self, DamageReport { chunk, kind }: DamageReport) -> bool {
        let state = &mut *self.state.lock();
        if state.entries.len() >= ENTRIES_MAX && !state.entries.contains_key(&chunk) {
            state.is_truncated = true;
            return false;
        }
        self.apply(state, chunk, Event::Reported(kind));
        true
    }

    /// Sets the initial state, from what was stored before a restart. The chunks count as damaged at once. They are reported again,
    /// and verified in the background.
    pub fn restore(&self, chunks: DamagedChunks, is_truncated: bool) {
        let state = &mut *self.state.lock();
        state.is_truncated |= is_truncated;
        state.findings += 1;
        for (chunk, blocks) in chunks.into_iter().take(ENTRIES_MAX.saturating_sub(state.entries.len())) {
            let survey = if blocks.is_none() { Survey::Requested } else { Survey::RecheckDue };
            let damage = Damage { survey, blocks, referenced_at: None };
            state.entries.insert(chunk, Entry { damage, finding: state.findings });
        }
    }

    /// Requests another survey of a damaged chunk, because more of its blocks may be bad now.
    pub fn request_survey(&self, chunk: ChunkName) {
        self.handle(chunk, Event::Suspected);
    }

    /// Requests a routine survey of up to `count` chunks that follow `after`. Returns the last of them, if others remain.
    pub(crate) fn request_rechecks(&self, after: Option<ChunkName>, count: usize) -> Option<ChunkName> {
        let state = &mut *self.state.lock();
        let mut following = state.entries.range((after.map_or(Unbounded, Excluded), Unbounded));
        let chunks = Vec::from_iter(following.by_ref().take(count).map(|(chunk, _)| *chunk));
        let has_more = following.next().is_some();
        for chunk in &chunks {
            self.apply(state, *chunk, Event::RecheckDue);
        }
        if has_more { chunks.last().copied() } else { None }
    }

    /// Called before a chunk is read back. The result of that read answers only the requests made so far.
    pub(crate) fn begin_check(&self, chunk: ChunkName) {
        self.handle(chunk, Event::ReadBegun);
    }

    /// Called after a chunk was read back intact. Returns whether it has recovered, that is, whether it was removed although a survey
    /// had confirmed its damage.
    pub(crate) fn set_intact(&self, chunk: ChunkName) -> bool {
        let state = &mut *self.state.lock();
        let before = self.apply(state, chunk, Event::ReadIntact);
        let was_confirmed = before.is_some_and(|damage| damage.blocks.is_some());
        was_confirmed && !state.entries.contains_key(&chunk)
    }

    /// Records the result of a survey.
    pub(crate) fn set_bad_blocks(&self, chunk: ChunkName, blocks: BadBlocks) {
        self.handle(chunk, Event::Surveyed(blocks));
    }

    /// Removes a chunk that the latest rows do not refer to.
    pub fn remove(&self, chunk: ChunkName) {
        self.handle(chunk, Event::Unreferenced(LogIndex(u64::MAX)));
    }

    /// Drops the chunks that have been rebuilt or deleted according to `rows`, which are at `index`. Returns the chunks that those
    /// rows refer to.
    pub fn retain_referenced(&self, rows: &impl RowSource, index: LogIndex) -> Result<BTreeSet<ChunkName>, RowError> {
        let mut referenced = BTreeSet::new();
        for chunk in self.snapshot().into_keys() {
            if is_referenced(rows, chunk)? {
                referenced.insert(chunk);
            } else {
                self.handle(chunk, Event::Unreferenced(index));
            }
        }
        Ok(referenced)
    }

    /// Like [`Self::retain_referenced`], with the bad blocks of each chunk.
    pub(crate) fn chunks(&self, view: &View) -> Result<DamagedChunks, RowError> {
        let referenced = self.retain_referenced(view, view.index())?;
        let mut chunks = self.snapshot();
        chunks.retain(|chunk, _| referenced.contains(chunk));
        Ok(chunks)
    }

    /// Reads each chunk back, and removes those that one of `drives` has intact. This is for a storage-only node, which has neither
    /// rows nor a verifier.
    pub async fn remove_intact<S: ChunkStore>(&self, drives: impl Fn() -> Vec<Arc<S>>) {
        'chunks: for chunk in self.snapshot().into_keys() {
            self.begin_check(chunk);
            for drive in drives() {
                if let Ok(Ok(_)) = tokio::time::timeout(READ_TIMEOUT, drive.read_back(chunk)).await {
                    self.set_intact(chunk);
                    continue 'chunks;
                }
            }
            tokio::time::sleep(PAUSE_AFTER_DAMAGE).await;
        }
    }

    /// The chunks with a finding after the first `count` findings, and the number of findings so far.
    pub(super) fn findings_after(&self, count: u64) -> (Vec<ChunkName>, u64) {
        let state = self.state.lock();
        let found = state.entries.iter().filter(|(_, entry)| entry.finding > count);
        (found.map(|(chunk, _)| *chunk).collect(), state.findings)
    }

    /// The chunks that must be read again, each with whether that is merely routine.
    pub(crate) fn to_survey(&self) -> Vec<(ChunkName, bool)> {
        let state = self.state.lock();
        let waiting = state.entries.iter().filter(|(_, entry)| entry.damage.survey != Survey::Done);
        waiting.map(|(chunk, entry)| (*chunk, entry.damage.survey == Survey::RecheckDue)).collect()
    }

    /// Whether the set has all damaged chunks that were found, and the bad blocks of each have been located.
    pub fn is_complete(&self) -> bool {
        let state = self.state.lock();
        !state.is_truncated && state.entries.values().all(|entry| entry.damage.survey.is_complete())
    }

    pub fn get(&self, chunk: ChunkName) -> Option<Damage> {
        self.state.lock().entries.get(&chunk).map(|entry| entry.damage.clone())
    }

    pub fn contains(&self, chunk: ChunkName) -> bool {
        self.state.lock().entries.contains_key(&chunk)
    }

    pub fn is_empty(&self) -> bool {
        self.state.lock().entries.is_empty()
    }

    /// Whether damage was left out for lack of room, since the set was last empty.
    pub fn is_truncated(&self) -> bool {
        self.state.lock().is_truncated
    }

    /// Changes whenever [`Self::snapshot`] does.
    pub fn version(&self) -> u64 {
        self.state.lock().version
    }

    pub fn snapshot(&self) -> DamagedChunks {
        self.state.lock().entries.iter().map(|(chunk, entry)| (*chunk, entry.damage.blocks.clone())).collect()
    }

    /// Waits until a verification or a report has changed the set since the last call.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    pub(crate) async fn survey_requested(&self) {
        self.survey_requested.notified().await;
    }
}

pub fn is_referenced(rows: &impl RowSource, chunk: ChunkName) -> Result<bool, RowError> {
    let current = chunk_at(rows, (chunk.stripe, chunk.position))?;
    Ok(current.is_some_and(|(_, current)| current == chunk))
}

/// The drive and chunk that the rows have at a position.
pub(crate) fn chunk_at(
    rows: &impl RowSource,
    (stripe, position): Position,
) -> Result<Option<(DriveId, ChunkName)>, RowError> {
    let Some(row) = StripeRow::get(rows, &stripe)? else { return Ok(None) };
    Ok(row.positions.get(usize::from(position)).map(|placed| placed.drive).zip(row.chunk(stripe, position)))
}
