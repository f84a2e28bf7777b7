//! The LSM store: one writer applies log entries, and readers take snapshots.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_core::{Entropy, LogIndex};
use cairn_journal::files::FileSystem;

use crate::bounds::{EFFECTS_MAX, assert_row};
use crate::error::LsmError;
use crate::memtable::{MemtableFactory, Row};
use crate::run::cache::BlockCache;
use crate::run::copies::{DamageReports, RunDamage};
use crate::run::reader::Run;
use crate::run_set::{RunId, RunSet};
use crate::tracked_memtable::{DropQueue, TrackedMemtable};
use crate::view::{Levels, View};

#[derive(Debug, Clone)]
pub struct LsmOptions {
    pub files: Arc<dyn FileSystem>,
    /// Creates memtables. Simulations use the in-memory implementation.
    pub memtable_factory: Arc<dyn MemtableFactory>,
    pub entropy: Arc<dyn Entropy>,
    /// The size of the block cache, shared by all runs.
    pub cache_bytes: usize,
}

/// The state visible to readers. One lock covers both fields, so a view's levels always contain its index.
#[derive(Debug)]
pub(crate) struct Published {
    pub index: LogIndex,
    pub levels: Arc<Levels>,
}

/// Statistics for monitoring and flush scheduling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LsmStats {
    pub applied: LogIndex,
    /// The size of the keys and values in the active memtable.
    pub memtable_bytes: u64,
    pub memtable_versions: u64,
    pub flush_pending: bool,
    /// The size of the keys and values in the frozen memtable.
    pub frozen_bytes: u64,
    pub runs: usize,
    /// The total size of one copy of each run.
    pub run_bytes: u64,
    /// Entries in all runs, including tombstones and shadowed rows.
    pub run_entries: u64,
    /// Memory used by footers and Bloom filters.
    pub pinned_bytes: usize,
    pub cached_bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Writer {
    /// Set while an index is being applied. If it stays set, the memtable holds part of an index, which publishing a
    /// later index would expose.
    partly_applied: bool,
}

pub(crate) struct Shared {
    pub options: LsmOptions,
    pub published: Mutex<Published>,
    /// Held while applying an index and while swapping the memtable.
    pub writer: Mutex<Writer>,
    /// Serializes flushes and repairs.
    pub maintenance: Mutex<()>,
    pub compacting: AtomicBool,
    /// Set when a memtable is found to be corrupt. Further applies are rejected.
    memtable_corrupt: AtomicBool,
    /// Runs whose files are being written and must not be removed.
    pub pending_runs: Mutex<BTreeSet<RunId>>,
    pub cache: Arc<BlockCache>,
    pub reports: Arc<DamageReports>,
    pub drop_queue: Arc<DropQueue>,
}

cairn_core::opaque_debug!(Shared, published);

/// Ignores poisoning, because the guarded data is consistent even after a panic.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    pub fn new_memtable(&self) -> Result<Arc<TrackedMemtable>, LsmError> {
        let memtable = self.options.memtable_factory.create()?;
        Ok(Arc::new(TrackedMemtable::new(memtable, self.drop_queue.clone())))
    }

    pub fn levels(&self) -> Arc<Levels> {
        lock(&self.published).levels.clone()
    }

    pub fn run_set(&self) -> RunSet {
        run_set_of(&self.levels().runs)
    }

    /// Marks the memtable as corrupt.
    pub fn stop(&self) {
        self.memtable_corrupt.store(true, Ordering::SeqCst);
    }

    /// Whether the memtable is corrupt or partly applied. Waits for the writer.
    pub fn is_stopped(&self) -> bool {
        lock(&self.writer).partly_applied || self.memtable_corrupt.load(Ordering::SeqCst)
    }

    /// Replaces the published levels. The old ones are dropped outside the lock, because that may close files.
    pub fn publish(&self, change: impl FnOnce(&Published) -> Levels) {
        let mut published = lock(&self.published);
        let levels = Arc::new(change(&published));
        let replaced = std::mem::replace(&mut published.levels, levels);
        drop(published);
        drop(replaced);
    }
}

pub(crate) fn run_set_of(runs: &[Arc<Run>]) -> RunSet {
    let index = runs.first().map_or(LogIndex(0), |run| run.name().index);
    RunSet::new(index, runs.iter().map(|run| *run.name()).collect()).expect("open runs are contiguous")
}

/// Protects a run's files from removal while it is written.
#[derive(Debug)]
pub(crate) struct PendingRun {
    shared: Arc<Shared>,
    pub id: RunId,
}

impl PendingRun {
    pub fn begin(shared: &Arc<Shared>) -> Self {
        let id = RunId(shared.options.entropy.next_u64());
        assert!(lock(&shared.pending_runs).insert(id), "random run ids are unique");
        Self { shared: shared.clone(), id }
    }
}

impl Drop for PendingRun {
    fn drop(&mut self) {
        lock(&self.shared.pending_runs).remove(&self.id);
    }
}

/// The metadata rows of one voter. Clones share the same store.
#[derive(Debug, Clone)]
pub struct LsmStore {
    pub(crate) shared: Arc<Shared>,
}

impl LsmStore {
    /// Opens the runs of a checkpoint, using every intact copy, with an empty memtable. The caller then replays the log
    /// after the set's index.
    pub fn open(options: LsmOptions, set: &RunSet, directories: &[PathBuf]) -> Result<Self, LsmError> {
        let cache = Arc::new(BlockCache::new(options.cache_bytes));
        let reports = Arc::new(DamageReports::default());
        let mut runs = Vec::with_capacity(set.runs().len());
        for name in set.runs() {
            let run = Run::open(options.files.as_ref(), *name, directories, cache.clone(), reports.clone())?;
            runs.push(Arc::new(run));
        }
        let drop_queue = Arc::new(DropQueue::default());
        let active = Arc::new(TrackedMemtable::new(options.memtable_factory.create()?, drop_queue.clone()));
        let levels = Arc::new(Levels { active, frozen: None, runs });
        let shared = Shared {
            options,
            published: Mutex::new(Published { index: set.index(), levels }),
            writer: Mutex::default(),
            maintenance: Mutex::default(),
            compacting: AtomicBool::new(false),
            memtable_corrupt: AtomicBool::new(false),
            pending_runs: Mutex::default(),
            cache,
            reports,
            drop_queue,
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Atomically applies the changes of one log index. Keys must be distinct, and indexes increasing. Indexes without
    /// changes may be skipped.
    pub fn apply(&self, index: LogIndex, effects: &[Row]) -> Result<(), LsmError> {
        assert!(effects.len() <= EFFECTS_MAX, "{} effects of one log index", effects.len());
        let mut writer = lock(&self.shared.writer);
        if writer.partly_applied || self.shared.memtable_corrupt.load(Ordering::SeqCst) {
            return Err(LsmError::Stopped);
        }
        let active = {
            let published = lock(&self.shared.published);
            assert!(index > published.index, "index {index} is applied after {}", published.index);
            published.levels.active.clone()
        };
        for (key, value) in effects {
            assert_row(key, value.as_deref());
        }
        writer.partly_applied = true;
        active.apply(index, effects)?;
        writer.partly_applied = false;
        lock(&self.shared.published).index = index;
        Ok(())
    }

    pub fn applied(&self) -> LogIndex {
        lock(&self.shared.published).index
    }

    /// Returns a snapshot at the last applied index.
    pub fn view(&self) -> View {
        let published = lock(&self.shared.published);
        View::new(published.index, published.levels.clone())
    }

    /// The current runs, which can be checkpointed at any time. The previous checkpoint's runs must be kept until the
    /// new one is durable.
    pub fn run_set(&self) -> RunSet {
        self.shared.run_set()
    }

    /// Returns and clears the corruption that reads have encountered. [`Self::repair_run`] repairs it.
    pub fn take_damage(&self) -> Vec<RunDamage> {
        self.shared.reports.take()
    }

    pub fn stats(&self) -> LsmStats {
        let (applied, levels) = {
            let published = lock(&self.shared.published);
            (published.index, published.levels.clone())
        };
        let stats = levels.active.stats();
        LsmStats {
            applied,
            memtable_bytes: stats.content_bytes,
            memtable_versions: stats.digest.count,
            flush_pending: levels.frozen.is_some(),
            frozen_bytes: levels.frozen.as_ref().map_or(0, |frozen| frozen.memtable.stats().content_bytes),
            runs: levels.runs.len(),
            run_bytes: levels.runs.iter().map(|run| run.name().file_bytes).sum(),
            run_entries: levels.runs.iter().map(|run| run.name().entries).sum(),
            pinned_bytes: levels.runs.iter().map(|run| run.footer().memory_bytes()).sum(),
            cached_bytes: self.shared.cache.cached_bytes(),
        }
    }
}
