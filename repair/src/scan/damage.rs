//! Tracks chunks that are confirmed to be corrupt or missing, until the log replaces them.
//!
//! ```text
//! readers ─> FaultQueue ─> verify on the device ─> Damage ─> on the leader: rebuilt at once, counted by scans
//!                                                    ^     └ on a follower: forwarded to the leader
//! scrubs (already verified) ─────────────────────────┘
//! ```
//! Damage is therefore not forgotten when it cannot be rebuilt, for example while repair is paused or no drive is
//! free. The verifier also surveys each chunk for its bad blocks, and the node stores the set on its drives.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::{ChunkName, ChunkStore, DriveId, LogIndex, StripeId, WriteId};
use cairn_metadata::View;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Row, RowError, RowSource};
use tokio::sync::Notify;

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
    is_truncated: bool,
}

#[derive(Debug)]
struct Entry {
    /// See [`DamageRecord::index`].
    index: LogIndex,
    blocks: Option<Arc<BadBlocks>>,
    survey: Survey,
    /// The chunk is due for a routine survey, in case the disk has recovered.
    needs_recheck: bool,
    /// See [`DamageSet::take_findings`].
    is_new_finding: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Survey {
    /// There is reason to think that the known bad blocks are incomplete.
    Requested,
    /// A read of the chunk has begun since the last request. A read that began earlier may have passed the block in question.
    Begun,
    Done,
}

impl State {
    fn remove(&mut self, chunk: ChunkName) -> bool {
        let was_present = self.entries.remove(&chunk).is_some();
        self.version += u64::from(was_present);
        self.is_truncated &= !self.entries.is_empty();
        was_present
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DamageRecord {
    pub write: WriteId,
    /// A log index at which the stripe referenced the damaged chunk. Zero if none is known, or if the report only repeats an earlier
    /// one. Such a report causes no further survey of a known chunk. A storage-only node knows no index, and sends 1 for a new finding.
    pub index: LogIndex,
}

impl DamageSet {
    /// Records a missing or corrupt chunk. Returns `false` if the table is full.
    pub fn record(&self, (stripe, position): Position, DamageRecord { write, index }: DamageRecord) -> bool {
        let chunk = ChunkName { stripe, position, write };
        let state = &mut *self.state.lock();
        let is_full = state.entries.len() >= ENTRIES_MAX;
        match state.entries.get_mut(&chunk) {
            // The chunk is already known to be damaged. A new report may concern another of its blocks, so survey it again.
            Some(entry) => {
                if index > LogIndex(0) {
                    (entry.survey, entry.is_new_finding) = (Survey::Requested, true);
                    entry.index = entry.index.max(index);
                }
            }
            None if is_full => {
                state.is_truncated = true;
                return false;
            }
            None => {
                let survey = Survey::Requested;
                let entry = Entry { index, blocks: None, survey, needs_recheck: false, is_new_finding: true };
                state.entries.insert(chunk, entry);
                state.version += 1;
                self.changed.notify_one();
            }
        }
        self.survey_requested.notify_one();
        true
    }

    /// Adds the damage that was stored before a restart. The chunks count as damaged at once, and are verified again in the
    /// background.
    pub fn restore(&self, chunks: DamagedChunks, is_truncated: bool) {
        let state = &mut *self.state.lock();
        state.is_truncated |= is_truncated;
        for (chunk, blocks) in chunks.into_iter().take(ENTRIES_MAX.saturating_sub(state.entries.len())) {
            let survey = if blocks.is_none() { Survey::Requested } else { Survey::Done };
            let entry = Entry { index: LogIndex(0), blocks, survey, needs_recheck: true, is_new_finding: true };
            state.entries.insert(chunk, entry);
        }
    }

    /// Requests another survey of a damaged chunk, because more of its blocks may be bad now.
    pub fn request_survey(&self, chunk: ChunkName) {
        if let Some(entry) = self.state.lock().entries.get_mut(&chunk) {
            (entry.survey, entry.is_new_finding) = (Survey::Requested, true);
            self.survey_requested.notify_one();
        }
    }

    /// The chunks that were found damaged for the first time or again, or whose bad blocks have changed, since the last call. The only
    /// caller is the node's forwarder or relay, which reports these as new.
    pub(super) fn take_findings(&self) -> BTreeSet<ChunkName> {
        let entries = &mut self.state.lock().entries;
        entries.iter_mut().filter_map(|(chunk, it)| std::mem::take(&mut it.is_new_finding).then_some(*chunk)).collect()
    }

    /// Requests a routine survey of up to `count` chunks that follow `after`. Returns the last of them, if others remain.
    pub(crate) fn request_rechecks(&self, after: Option<ChunkName>, count: usize) -> Option<ChunkName> {
        let mut state = self.state.lock();
        let mut entries = state.entries.range_mut((after.map_or(Unbounded, Excluded), Unbounded));
        let mut last = None;
        for (chunk, entry) in entries.by_ref().take(count) {
            (entry.needs_recheck, last) = (true, Some(*chunk));
        }
        last.filter(|_| entries.next().is_some())
    }

    pub(crate) async fn survey_requested(&self) {
        self.survey_requested.notified().await;
    }

    /// Whether the set has all damaged chunks that were found, and the bad blocks of each have been located.
    pub fn is_complete(&self) -> bool {
        let state = self.state.lock();
        !state.is_truncated && state.entries.values().all(|entry| entry.survey == Survey::Done)
    }

    /// The chunks for which a search for bad blocks was requested and has not finished, each with whether it is merely routine.
    pub(crate) fn to_survey(&self) -> Vec<(ChunkName, bool)> {
        let state = self.state.lock();
        let waiting = state.entries.iter().filter(|(_, entry)| entry.survey != Survey::Done || entry.needs_recheck);
        waiting.map(|(chunk, entry)| (*chunk, entry.survey == Survey::Done)).collect()
    }

    /// Called before a chunk is read back. The result of that read answers only the requests made so far.
    pub(crate) fn begin_check(&self, chunk: ChunkName) {
        if let Some(entry) = self.state.lock().entries.get_mut(&chunk).filter(|it| it.survey == Survey::Requested) {
            entry.survey = Survey::Begun;
        }
    }

    /// Removes a chunk that was read back intact, unless it was found damaged again meanwhile. Returns whether it has recovered, that
    /// is, whether it was removed although a survey had confirmed its damage.
    pub(crate) fn set_intact(&self, chunk: ChunkName) -> bool {
        let state = &mut *self.state.lock();
        let Some(entry) = state.entries.get(&chunk).filter(|it| it.survey != Survey::Requested) else { return false };
        let has_recovered = entry.blocks.is_some();
        state.remove(chunk);
        self.changed.notify_one();
        has_recovered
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

    /// Records the result of a survey.
    pub(crate) fn set_bad_blocks(&self, chunk: ChunkName, blocks: BadBlocks) {
        let state = &mut *self.state.lock();
        let Some(entry) = state.entries.get_mut(&chunk) else { return };
        entry.needs_recheck = false;
        if entry.survey == Survey::Begun {
            entry.survey = Survey::Done;
        }
        if entry.blocks.as_deref() != Some(&blocks) {
            (entry.blocks, entry.is_new_finding) = (Some(Arc::new(blocks)), true);
            state.version += 1;
            self.changed.notify_one();
        }
    }

    /// Removes a chunk that is readable again or no longer referenced.
    pub fn remove(&self, chunk: ChunkName) {
        if self.state.lock().remove(chunk) {
            self.changed.notify_one();
        }
    }

    pub fn contains(&self, chunk: ChunkName) -> bool {
        self.state.lock().entries.contains_key(&chunk)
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
        self.state.lock().entries.iter().map(|(chunk, entry)| (*chunk, entry.blocks.clone())).collect()
    }

    /// Waits until a verification or a report has changed the set since the last call.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    pub fn all(&self) -> Vec<(Position, DamageRecord)> {
        let record = |(&ChunkName { stripe, position, write }, entry): (&ChunkName, &Entry)| {
            ((stripe, position), DamageRecord { write, index: entry.index })
        };
        self.state.lock().entries.iter().map(record).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.state.lock().entries.is_empty()
    }

    /// Returns the damaged chunks that `rows`, which are at `index`, still reference. Entries for chunks that have been
    /// replaced are dropped.
    pub fn current(
        &self,
        rows: &impl RowSource,
        index: LogIndex,
    ) -> Result<BTreeMap<Position, DamageRecord>, RowError> {
        let mut damaged = BTreeMap::new();
        for (position, found) in self.all() {
            if chunk_at(rows, position)?.is_some_and(|(_, chunk)| chunk.write == found.write) {
                damaged.insert(position, found);
            } else if found.index <= index {
                let chunk = ChunkName { stripe: position.0, position: position.1, write: found.write };
                let mut state = self.state.lock();
                if state.entries.get(&chunk).is_some_and(|entry| entry.index == found.index) {
                    state.remove(chunk);
                }
            }
        }
        Ok(damaged)
    }

    /// Like [`Self::current`], but keyed by chunk name and with the bad blocks of each chunk.
    pub(crate) fn chunks(&self, view: &View) -> Result<DamagedChunks, RowError> {
        let current = self.current(view, view.index())?;
        let mut chunks = self.snapshot();
        chunks
            .retain(|chunk, _| current.get(&(chunk.stripe, chunk.position)).is_some_and(|it| it.write == chunk.write));
        Ok(chunks)
    }
}

/// The drive and chunk that the rows have at a position.
pub(crate) fn chunk_at(
    rows: &impl RowSource,
    (stripe, position): Position,
) -> Result<Option<(DriveId, ChunkName)>, RowError> {
    let Some(row) = StripeRow::get(rows, &stripe)? else { return Ok(None) };
    Ok(row.positions.get(usize::from(position)).map(|placed| placed.drive).zip(row.chunk(stripe, position)))
}
