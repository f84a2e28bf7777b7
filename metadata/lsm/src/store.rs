//! The LSM store: one writer applies log entries, and readers take snapshots.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_core::lock::{Mutex, ShardedRwLock};
use cairn_core::{Entropy, LogIndex};
use cairn_journal::files::FileSystem;

use crate::bounds::{EFFECTS_MAX, assert_row};
use crate::disposable::CacheDirectories;
use crate::error::LsmError;
use crate::manifest;
use crate::memtable::Row;
use crate::purge::Purges;
use crate::run::blocking::RuntimeHooks;
use crate::run::context::RunContext;
use crate::run::copies::RunDamage;
use crate::run_set::{RunId, RunRef, RunSet};
use crate::sizes::LsmSizes;
use crate::tracked_memtable::{DropQueue, TrackedMemtable};
use crate::tree::{Draft, PinnedRuns, Tree};
use crate::view::{Sources, View};

#[derive(Debug, Clone)]
pub struct LsmOptions {
    pub files: Arc<dyn FileSystem>,
    pub entropy: Arc<dyn Entropy>,
    pub sizes: LsmSizes,
}

/// The state visible to readers. One lock covers both fields, so the memtables and runs in `sources` always have all changes up
/// to `index`.
#[derive(Debug)]
pub(crate) struct Published {
    pub index: LogIndex,
    pub sources: Arc<Sources>,
}

/// Statistics for monitoring and flush scheduling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LsmStats {
    pub applied: LogIndex,
    /// The size of the keys and values in the active memtable.
    pub memtable_bytes: u64,
    pub flush_pending: bool,
    /// The size of the keys and values in the frozen memtable.
    pub frozen_bytes: u64,
    pub levels: usize,
    /// The number of runs in all levels.
    pub runs: usize,
    /// The total size of one copy of each run.
    pub run_bytes: u64,
    /// Entries in all runs, including tombstones and shadowed rows.
    pub run_entries: u64,
    /// Memory used by cached footers, index blocks and filter blocks.
    pub cached_index_bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Writer {
    /// Set while a log entry is being applied. If a panic leaves it set, the memtable holds only some of that entry's rows, and
    /// publishing a later log index would expose them.
    partly_applied: bool,
}

pub(crate) struct Shared {
    pub options: LsmOptions,
    pub published: ShardedRwLock<Published>,
    /// Held while applying an index and while swapping the memtable.
    pub writer: Mutex<Writer>,
    /// Serializes flushes and repairs.
    pub maintenance: Mutex<()>,
    /// Held during a step of a compaction. Acquired before `maintenance`.
    pub compacting: Mutex<()>,
    /// Held by [`Self::commit`] from reading the current tree until the changed one is published. Acquired after the locks above.
    committing: Mutex<()>,
    /// Set when a memtable is found to be corrupt. Further applies are rejected.
    memtable_corrupt: AtomicBool,
    /// Runs whose files are being written and must not be removed.
    pub pending_runs: Mutex<BTreeSet<RunId>>,
    pub cache_directories: Mutex<CacheDirectories>,
    pub context: Arc<RunContext>,
    pub purges: Arc<Mutex<Purges>>,
    pub drop_queue: Arc<DropQueue>,
}

cairn_core::opaque_debug!(Shared, published);

impl Shared {
    pub fn new_memtable(&self) -> Arc<TrackedMemtable> {
        Arc::new(TrackedMemtable::new(self.options.sizes.memtable_bytes, self.drop_queue.clone()))
    }

    pub fn sources(&self) -> Arc<Sources> {
        self.published.read().sources.clone()
    }

    pub fn tree(&self) -> Arc<Tree> {
        self.published.read().sources.tree.clone()
    }

    /// Marks the memtable as corrupt.
    pub fn stop(&self) {
        self.memtable_corrupt.store(true, Ordering::SeqCst);
    }

    /// Whether the memtable is corrupt or partly applied. Waits for the writer.
    pub fn is_stopped(&self) -> bool {
        self.writer.lock().partly_applied || self.memtable_corrupt.load(Ordering::SeqCst)
    }

    /// Replaces the published sources. The old ones are dropped outside the lock, because that may close files.
    pub fn publish(&self, change: impl FnOnce(&Published) -> Sources) {
        let mut published = self.published.write();
        let sources = Arc::new(change(&published));
        let replaced = std::mem::replace(&mut published.sources, sources);
        drop(published);
        drop(replaced);
    }

    /// Changes the tree, and drops the frozen memtable once the tree contains it. A new manifest is written first, so the
    /// published tree can always be checkpointed. On error nothing has changed.
    pub fn commit(&self, directories: &[PathBuf], change: impl FnOnce(&mut Draft)) -> Result<(), LsmError> {
        let _committing = self.committing.lock();
        let old = self.tree();
        let mut draft = old.draft();
        change(&mut draft);
        assert!(draft.index >= old.index(), "the index of the tree never moves back");
        let tree = Arc::new(manifest::complete(self, &old, draft, directories)?);
        self.publish(|Published { index, sources }| {
            assert!(Arc::ptr_eq(&sources.tree, &old), "a tree replaces the one from which it was derived");
            assert!(tree.index() <= *index, "the runs contain only applied log indexes");
            let frozen = sources.frozen.clone().filter(|frozen| frozen.index > tree.index());
            Sources { frozen, tree, ..Sources::clone(sources) }
        });
        Ok(())
    }
}

/// The metadata rows of one voter. Clones share the same store.
#[derive(Debug, Clone)]
pub struct LsmStore {
    pub(crate) shared: Arc<Shared>,
}

impl LsmStore {
    /// Opens the runs of a checkpoint with an empty memtable. The caller then replays the log after `set.index()`.
    pub fn open(options: LsmOptions, set: &RunSet, directories: &[PathBuf]) -> Result<Self, LsmError> {
        options.sizes.validate();
        let context = Arc::new(RunContext::new(options.files.clone(), &options.sizes));
        let tree = Arc::new(manifest::open(&context, set, directories)?);
        let drop_queue = Arc::new(DropQueue::default());
        let purges = Arc::new(Mutex::default());
        let active = TrackedMemtable::new(options.sizes.memtable_bytes, drop_queue.clone());
        let sources = Arc::new(Sources { active: Arc::new(active), frozen: None, tree, purges: purges.clone() });
        let shared = Shared {
            options,
            published: ShardedRwLock::new(Published { index: set.index(), sources }),
            writer: Mutex::default(),
            maintenance: Mutex::default(),
            compacting: Mutex::default(),
            committing: Mutex::default(),
            memtable_corrupt: AtomicBool::new(false),
            pending_runs: Mutex::default(),
            cache_directories: Mutex::default(),
            context,
            purges,
            drop_queue,
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Sets the hooks for the reads of all views. Call it at most once.
    pub fn set_hooks(&self, hooks: Arc<dyn RuntimeHooks>) {
        assert!(self.shared.context.hooks.set(hooks).is_ok(), "the read hooks are set only once");
    }

    /// Atomically applies the changes of one log index. Keys must be distinct, and indexes increasing. Indexes without
    /// changes may be skipped.
    pub fn apply(&self, index: LogIndex, effects: &[Row]) -> Result<(), LsmError> {
        assert!(effects.len() <= EFFECTS_MAX, "{} effects of one log index", effects.len());
        let mut writer = self.shared.writer.lock();
        if writer.partly_applied || self.shared.memtable_corrupt.load(Ordering::SeqCst) {
            return Err(LsmError::Stopped);
        }
        let active = {
            let published = self.shared.published.read();
            assert!(index > published.index, "index {index} is applied after {}", published.index);
            published.sources.active.clone()
        };
        for (key, value) in effects {
            assert_row(key, value.as_deref());
        }
        writer.partly_applied = true;
        active.apply(index, effects);
        writer.partly_applied = false;
        self.shared.published.write().index = index;
        Ok(())
    }

    pub fn applied(&self) -> LogIndex {
        self.shared.published.read().index
    }

    /// Returns a snapshot at the last applied index.
    pub fn view(&self) -> View {
        let published = self.shared.published.read();
        View::new(published.index, published.sources.clone())
    }

    /// Returns the current runs, whose files are kept for as long as the result is held. They can be checkpointed at any time.
    /// Hold the result for the previous checkpoint until the new one is durable.
    pub fn pin(&self) -> PinnedRuns {
        PinnedRuns(self.shared.tree())
    }

    /// The current runs, including the manifest.
    pub fn runs(&self) -> Vec<RunRef> {
        self.shared.tree().runs().map(|run| *run.name()).collect()
    }

    /// The ids of the current levels, newest first.
    pub fn levels(&self) -> Vec<LogIndex> {
        self.shared.tree().levels.iter().map(|level| level.id).collect()
    }

    /// Returns and clears the corruption that reads have encountered. [`Self::repair_run`] repairs it.
    pub fn take_damage(&self) -> Vec<RunDamage> {
        self.shared.context.reports.take()
    }

    pub fn sizes(&self) -> &LsmSizes {
        &self.shared.options.sizes
    }

    pub fn stats(&self) -> LsmStats {
        let (applied, sources) = {
            let published = self.shared.published.read();
            (published.index, published.sources.clone())
        };
        let (stats, levels) = (sources.active.stats(), &sources.tree.levels);
        LsmStats {
            applied,
            memtable_bytes: stats.content_bytes,
            flush_pending: sources.frozen.is_some(),
            frozen_bytes: sources.frozen.as_ref().map_or(0, |frozen| frozen.memtable.stats().content_bytes),
            levels: levels.len(),
            runs: levels.iter().map(|level| level.runs.len()).sum(),
            run_bytes: levels.iter().map(|level| level.bytes).sum(),
            run_entries: levels.iter().map(|level| level.entries).sum(),
            cached_index_bytes: self.shared.context.cached_index_bytes(),
        }
    }
}
