//! What all runs of a store share: the caches, the open files and the list of runs that are in use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_journal::files::FileSystem;

use super::block::Block;
use super::blocking::RuntimeHooks;
use super::cache::Cache;
use super::copies::{DamageReports, OpenFiles};
use super::format::BlockIndex;
use super::reader::Run;
use crate::run_set::RunId;
use crate::sizes::LsmSizes;

/// An entry of the index cache.
#[derive(Debug, Clone)]
pub(super) enum IndexPart {
    /// An index block or a footer.
    Index(Arc<BlockIndex>),
    Filter(Bytes),
}

#[derive(Debug)]
pub(crate) struct RunContext {
    pub(crate) files: Arc<dyn FileSystem>,
    pub(crate) reports: DamageReports,
    pub(crate) hooks: OnceLock<Arc<dyn RuntimeHooks>>,
    pub(super) open_files: OpenFiles,
    pub(super) block_cache: Cache<Block>,
    /// Separate from the block cache, so that data blocks do not evict the filters that every lookup needs.
    pub(super) index_cache: Cache<IndexPart>,
    /// Every run that the store, a view or a `PinnedRuns` refers to. Their files must not be removed, because they are opened
    /// only on demand.
    pub(super) in_use: Mutex<BTreeMap<RunId, Weak<Run>>>,
}

impl RunContext {
    pub(crate) fn new(files: Arc<dyn FileSystem>, sizes: &LsmSizes) -> Self {
        Self {
            files,
            reports: DamageReports::default(),
            hooks: OnceLock::new(),
            open_files: OpenFiles::new(sizes.open_files),
            block_cache: Cache::new(sizes.block_cache_bytes),
            index_cache: Cache::new(sizes.index_cache_bytes),
            in_use: Mutex::default(),
        }
    }

    pub(crate) fn run(&self, id: RunId) -> Option<Arc<Run>> {
        self.in_use.lock().get(&id)?.upgrade()
    }

    pub(crate) fn runs_in_use(&self) -> BTreeSet<RunId> {
        self.in_use.lock().keys().copied().collect()
    }

    pub(crate) fn cached_index_bytes(&self) -> usize {
        self.index_cache.cached_bytes()
    }
}
