//! Plans and executes compactions, one step at a time. A step writes at most one run and then replaces its inputs atomically.
//! Readers, the writer and flushes continue meanwhile.

use std::path::PathBuf;

use crate::compaction_plan::{CompactionPolicy, LevelSize, plan_merge};
use crate::error::LsmError;
use crate::merge;
use crate::purge::{self, Purge, dense_range};
use crate::run_set::Merge;
use crate::store::LsmStore;

/// The next step of a compaction. Any plan is safe to execute at any time: one that is out of date only wastes work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompactionPlan {
    pub work: CompactionWork,
    /// An upper bound on what this step and the following ones read.
    pub input_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CompactionWork {
    Merge(Merge),
    Purge(Purge),
}

impl LsmStore {
    /// Plans the next step, if one is due. Tombstone purges go before merges, unless levels are piling up. No I/O.
    pub fn plan_compaction(&self, policy: &CompactionPolicy) -> Option<CompactionPlan> {
        let tree = self.shared.tree();
        let sizes: Vec<LevelSize> = tree.levels.iter().map(|level| LevelSize::of(level)).collect();
        let merge = plan_merge(&sizes, &tree.set.merges, policy)
            .map(|(merge, input_bytes)| CompactionPlan { work: CompactionWork::Merge(merge), input_bytes });
        let input_bytes = sizes.iter().map(|level| level.bytes).sum();
        if input_bytes > policy.input_bytes_max || (merge.is_some() && sizes.len() > 2 * policy.levels_max) {
            return merge;
        }
        let tombstones_min = self.shared.options.sizes.purge_tombstones();
        let due = self.shared.purges.lock().due(tombstones_min);
        let purge = due.or_else(|| dense_range(&tree, tombstones_min).map(Purge::of));
        purge.map(|purge| CompactionPlan { work: CompactionWork::Purge(purge), input_bytes }).or(merge)
    }

    /// Executes one step, with a copy of its output in each directory. Blocks. Returns whether the run set has changed; the
    /// caller then writes a checkpoint, so that a restart continues from here and the replaced runs can be removed.
    ///
    /// On error nothing has changed. [`LsmStore::remove_obsolete_runs`] removes any partial files.
    pub fn compact(&self, work: &CompactionWork, directories: &[PathBuf]) -> Result<bool, LsmError> {
        let shared = &self.shared;
        let _compacting = shared.compacting.lock();
        let tree = shared.tree();
        match work {
            CompactionWork::Merge(merge) => {
                let changed = merge::step(shared, &tree, *merge, directories)?;
                if changed.is_empty() {
                    return Ok(false);
                }
                shared.commit(directories, |draft| {
                    draft.assert_extends(&tree);
                    draft.merges.retain(|other| other.oldest > merge.newest || other.newest < merge.oldest);
                    draft.merges.insert(draft.merges.partition_point(|other| other.oldest > merge.newest), *merge);
                    draft.replace(changed);
                })?;
                Ok(true)
            }
            CompactionWork::Purge(purge) => {
                let step = purge::step(shared, &tree, purge, directories)?;
                let has_changed = step.changed.is_some();
                if let Some(level) = step.changed {
                    shared.commit(directories, |draft| {
                        draft.assert_extends(&tree);
                        draft.replace(vec![level]);
                    })?;
                }
                shared.purges.lock().advance(purge, step.next);
                Ok(has_changed)
            }
        }
    }
}
