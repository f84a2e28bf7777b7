//! Flushes the memtable to a new level.
//!
//! ```text
//! active --(swapped for an empty one)--> frozen --(written, synced, read back)--> level
//! ```
//!
//! The writer is blocked only while the memtable is swapped for an empty one. If a flush fails, the frozen memtable stays
//! readable and the next flush writes it.

use std::path::PathBuf;

use cairn_core::LogIndex;

use crate::digest::EntryDigest;
use crate::error::LsmError;
use crate::level::{Level, LevelRun};
use crate::memtable::Version;
use crate::run_set::LEVELS_MAX;
use crate::run_writer::RunWriter;
use crate::store::{LsmStore, Shared};
use crate::tree::{Tree, may_contain};
use crate::view::{FrozenMemtable, Sources};

const VERSIONS_PER_PAGE: usize = 512;

impl LsmStore {
    /// Freezes the memtable without writing it, and returns its last index; the next [`LsmStore::flush`] writes it. If
    /// a failed flush left a frozen memtable, returns that one's index. Returns `None` if there is nothing to flush.
    ///
    /// To record other state at exactly the returned index, call this while no entry is being applied. Must not run concurrently
    /// with a flush.
    pub fn freeze(&self) -> Option<LogIndex> {
        freeze(&self.shared).map(|frozen| frozen.index)
    }

    /// Writes the memtable as new runs into each directory. The directories must exist and be on distinct drives.
    /// Returns the new index of the run set, or `None` if there is nothing to flush. Blocks.
    ///
    /// On error, readers and the run set are unaffected. [`LsmStore::remove_obsolete_runs`] removes any partial files.
    pub fn flush(&self, directories: &[PathBuf]) -> Result<Option<LogIndex>, LsmError> {
        let _maintenance = self.shared.maintenance.lock();
        self.shared.drop_queue.drain();
        if self.shared.is_stopped() {
            return Err(LsmError::Stopped);
        }
        let tree = self.shared.tree();
        if tree.levels.len() == LEVELS_MAX {
            return Err(LsmError::TooManyLevels);
        }
        let Some(frozen) = freeze(&self.shared) else { return Ok(None) };
        let index = frozen.index;
        let runs = write_runs(&self.shared, &frozen, &tree, directories)?;
        self.shared.commit(directories, |draft| {
            assert_eq!(draft.index, tree.index(), "only flushes advance the tree, and one runs at a time");
            if !runs.is_empty() {
                draft.levels.insert(0, Level::new(draft.index, runs));
            }
            draft.index = index;
        })?;
        drop((tree, frozen));
        self.shared.drop_queue.drain();
        Ok(Some(index))
    }
}

/// Swaps in an empty memtable, unless a frozen one is still waiting to be flushed.
fn freeze(shared: &Shared) -> Option<FrozenMemtable> {
    let sources = shared.sources();
    if sources.frozen.is_some() {
        return sources.frozen.clone();
    }
    if shared.published.read().index == sources.tree.index() {
        return None;
    }
    // Allocate the new memtable before taking the lock that blocks the writer.
    let fresh = shared.new_memtable();
    // The lock prevents one log index from being split across two memtables.
    let _writer = shared.writer.lock();
    shared.publish(|published| {
        let frozen = FrozenMemtable { memtable: published.sources.active.clone(), index: published.index };
        Sources { active: fresh, frozen: Some(frozen), ..Sources::clone(&published.sources) }
    });
    shared.sources().frozen.clone()
}

/// Writes the newest version of each key in `frozen` as runs, and omits tombstones for keys that `older` cannot contain. That is
/// safe even if a compaction replaces `older` meanwhile, because a compaction never makes a row appear.
fn write_runs(
    shared: &Shared,
    frozen: &FrozenMemtable,
    older: &Tree,
    directories: &[PathBuf],
) -> Result<Vec<LevelRun>, LsmError> {
    let applied = frozen.memtable.stats().digest;
    let mut writer = RunWriter::new(shared, directories, older.index(), frozen.index);
    let mut runs = Vec::new();
    let mut added = 0;
    let mut found = EntryDigest::default();
    let mut page: Vec<Version> = Vec::with_capacity(VERSIONS_PER_PAGE);
    let mut last: Option<Version> = None;
    loop {
        page.clear();
        let after = last.as_ref().map(|version| (version.key.as_ref(), version.index));
        frozen.memtable.inner().versions(after, VERSIONS_PER_PAGE, &mut page);
        let more = page.len() == VERSIONS_PER_PAGE;
        for version in page.drain(..) {
            // Corruption of the memtable is normally found by the digest at the end. Keys out of order must be caught now,
            // because the run writer requires sorted keys.
            let key_is_new = last.as_ref().is_none_or(|last| last.key != version.key);
            if last.as_ref().is_some_and(|last| last.key > version.key) || version.index > frozen.index {
                shared.stop();
                return Err(LsmError::MemtableCorrupt { applied, found });
            }
            found.add(&version.key, version.index, version.value.as_ref());
            if key_is_new && (version.value.is_some() || may_contain(&older.levels, &version.key)) {
                if writer.is_full() {
                    runs.extend(writer.finish()?);
                }
                writer.add(&version.key, version.value.as_ref())?;
                added += 1;
            }
            last = Some(version);
        }
        if !more {
            break;
        }
    }
    if found != applied {
        shared.stop();
        return Err(LsmError::MemtableCorrupt { applied, found });
    }
    runs.extend(writer.finish()?);
    let written: u64 = runs.iter().map(|part| part.run.name().entries).sum();
    assert_eq!(written, added, "the new level has every row that the flush kept");
    Ok(runs)
}
