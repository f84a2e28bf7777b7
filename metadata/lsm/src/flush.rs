//! Flushes the memtable to a new run.
//!
//! ```text
//! active --(swapped for an empty one)--> frozen --(written, synced, read back)--> run
//! ```
//!
//! The writer is blocked only during the swap. If a flush fails, the frozen memtable stays readable and the next flush
//! writes it.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_core::LogIndex;

use crate::digest::EntryDigest;
use crate::error::LsmError;
use crate::memtable::Version;
use crate::run::build::RunBuilder;
use crate::run::format::Header;
use crate::run::reader::Run;
use crate::run_set::{RUNS_MAX, RunRef};
use crate::store::{LsmStore, PendingRun, Shared, lock};
use crate::tracked_memtable::TrackedMemtable;
use crate::view::{FrozenMemtable, Levels};

/// The memtable size that triggers a flush. It bounds memory use (about three times this with sled) and log replay at
/// startup.
pub const FLUSH_BYTES: u64 = 64 * 1024 * 1024;

const VERSIONS_PER_PAGE: usize = 512;

impl LsmStore {
    /// Freezes the memtable without writing it, and returns its last index; the next [`LsmStore::flush`] writes it. If
    /// a failed flush left a frozen memtable, returns that one's index. Returns `None` if there is nothing to flush.
    ///
    /// A caller that records other state for the same index calls this while it applies nothing. Must not run
    /// concurrently with a flush.
    pub fn freeze(&self) -> Result<Option<LogIndex>, LsmError> {
        Ok(freeze(&self.shared)?.map(|frozen| frozen.index))
    }

    /// Writes the memtable as a new run into each directory. The directories must exist and be on distinct drives.
    /// Returns `None` if there is nothing to flush. Blocks.
    ///
    /// On error, readers and the run set are unaffected. [`LsmStore::remove_obsolete_runs`] removes any partial files.
    pub fn flush(&self, directories: &[PathBuf]) -> Result<Option<RunRef>, LsmError> {
        let _maintenance = lock(&self.shared.maintenance);
        self.shared.drop_queue.drain();
        if self.shared.is_stopped() {
            return Err(LsmError::Stopped);
        }
        let levels = self.shared.levels();
        if levels.runs.len() == RUNS_MAX {
            return Err(LsmError::TooManyRuns);
        }
        let Some(frozen) = freeze(&self.shared)? else { return Ok(None) };
        let after = levels.runs.first().map_or(LogIndex(0), |run| run.name().index);
        let building = PendingRun::begin(&self.shared);
        let header = Header { id: building.id, after, index: frozen.index };
        let run = write_run(&self.shared, &frozen.memtable, header, directories)?;
        let name = *run.name();
        publish(&self.shared, run);
        drop((building, levels, frozen));
        self.shared.drop_queue.drain();
        Ok(Some(name))
    }
}

/// Swaps in an empty memtable, unless a frozen one is still waiting to be flushed.
fn freeze(shared: &Shared) -> Result<Option<FrozenMemtable>, LsmError> {
    let levels = shared.levels();
    if levels.frozen.is_some() {
        return Ok(levels.frozen.clone());
    }
    let base = levels.runs.first().map_or(LogIndex(0), |run| run.name().index);
    if lock(&shared.published).index == base {
        return Ok(None);
    }
    // Create it before blocking the writer.
    let fresh = shared.new_memtable()?;
    // The lock prevents one log index from being split across two memtables.
    let _writer = lock(&shared.writer);
    shared.publish(|published| {
        let frozen = FrozenMemtable { memtable: published.levels.active.clone(), index: published.index };
        Levels { active: fresh, frozen: Some(frozen), runs: published.levels.runs.clone() }
    });
    Ok(shared.levels().frozen.clone())
}

fn write_run(
    shared: &Shared,
    from: &TrackedMemtable,
    header: Header,
    directories: &[PathBuf],
) -> Result<Run, LsmError> {
    let applied = from.stats().digest;
    let files = shared.options.files.clone();
    let mut builder = RunBuilder::create(files, directories, header, applied.count)?;
    let mut found = EntryDigest::default();
    let mut page: Vec<Version> = Vec::with_capacity(VERSIONS_PER_PAGE);
    let mut last: Option<Version> = None;
    loop {
        page.clear();
        let after = last.as_ref().map(|version| (version.key.as_ref(), version.index));
        from.inner().versions(after, VERSIONS_PER_PAGE, &mut page)?;
        let more = page.len() == VERSIONS_PER_PAGE;
        for version in page.drain(..) {
            // The digest is compared at the end, but an ordering violation must be caught before it reaches the
            // builder.
            let key_is_new = last.as_ref().is_none_or(|last| last.key != version.key);
            if last.as_ref().is_some_and(|last| last.key > version.key) || version.index > header.index {
                shared.stop();
                return Err(LsmError::MemtableCorrupt { applied, found });
            }
            found.add(&version.key, version.index, version.value.as_ref());
            if key_is_new {
                builder.add(&version.key, version.value.as_ref())?;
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
    let mut read_back = builder.finish()?;
    let footer = read_back.step(u64::MAX)?.expect("an unlimited step reads to the end");
    let (name, copies) = read_back.into_parts();
    Ok(Run::from_parts(name, footer, copies, shared.cache.clone(), shared.reports.clone()))
}

fn publish(shared: &Shared, run: Run) {
    shared.publish(|published| {
        let old = &published.levels;
        assert_eq!(
            old.frozen.as_ref().map(|frozen| frozen.index),
            Some(run.name().index),
            "the run replaces the memtable that it was flushed from"
        );
        let mut runs = Vec::with_capacity(old.runs.len() + 1);
        runs.push(Arc::new(run));
        runs.extend(old.runs.iter().cloned());
        Levels { active: old.active.clone(), frozen: None, runs }
    });
}
