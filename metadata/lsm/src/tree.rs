//! The LSM tree: all levels as of one log index. It is replaced as a whole, never modified.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::LogIndex;

use crate::bloom::KeyHash;
use crate::error::LsmError;
use crate::level::Level;
use crate::manifest::Manifest;
use crate::run::blocking::ReadClass;
use crate::run::reader::Run;
use crate::run_set::{Merge, RunRef, RunSet};

#[derive(Debug, Default)]
pub(crate) struct Tree {
    /// The levels, newest first. Each has at least one run.
    pub levels: Vec<Arc<Level>>,
    pub manifest: Option<Arc<Manifest>>,
    /// Describes this tree for a checkpoint.
    pub set: RunSet,
}

/// A modifiable copy of a [`Tree`]'s contents, from which the next tree and its run set are made.
#[derive(Debug)]
pub(crate) struct Draft {
    pub index: LogIndex,
    pub levels: Vec<Arc<Level>>,
    pub merges: Vec<Merge>,
}

impl Tree {
    pub fn index(&self) -> LogIndex {
        self.set.index
    }

    pub fn draft(&self) -> Draft {
        Draft { index: self.index(), levels: self.levels.clone(), merges: self.set.merges.clone() }
    }

    /// Every file that the tree needs, including its manifest.
    pub fn runs(&self) -> impl Iterator<Item = &Arc<Run>> {
        let parts = self.levels.iter().flat_map(|level| &level.runs);
        self.manifest.iter().map(|manifest| &manifest.run).chain(parts.map(|part| &part.run))
    }

    pub fn get(&self, key: &[u8], hash: KeyHash, class: ReadClass) -> Result<Option<Bytes>, LsmError> {
        for run in self.levels.iter().filter_map(|level| level.run_for(key)) {
            if let Some(found) = run.get(key, hash, class)? {
                return Ok(found);
            }
        }
        Ok(None)
    }
}

/// Whether one of the levels may have an entry for the key. If not, a newer tombstone hides nothing.
pub(crate) fn may_contain(levels: &[Arc<Level>], key: &[u8]) -> bool {
    let mut hash = None;
    let mut runs = levels.iter().filter_map(|level| level.run_for(key));
    // Keeping a tombstone is always safe, so a filter that cannot be read now counts as a match.
    runs.any(|run| run.may_contain(*hash.get_or_insert_with(|| KeyHash::of(key)), ReadClass::Essential).unwrap_or(true))
}

impl Draft {
    /// Asserts that the draft still has the levels that a compaction has read. A flush may have added newer ones.
    pub fn assert_extends(&self, read: &Tree) {
        let mut levels = self.levels.iter().rev();
        let is_kept = |level| levels.next().is_some_and(|current| Arc::ptr_eq(current, level));
        assert!(read.levels.iter().rev().all(is_kept), "the inputs of a compaction do not change during a step");
    }

    /// Replaces the levels with the same ids, and forgets empty levels and finished merges.
    pub fn replace(&mut self, changed: Vec<Arc<Level>>) {
        for level in changed {
            let old = self.levels.iter_mut().find(|old| old.id == level.id);
            *old.expect("only compactions remove levels, and one runs at a time") = level;
        }
        self.levels.retain(|level| !level.runs.is_empty());
        let levels = &self.levels;
        self.merges.retain(|merge| {
            let inputs: Vec<_> = levels.iter().filter(|level| merge.includes(level.id)).collect();
            inputs.len() > 1 || inputs.iter().flat_map(|level| &level.runs).any(|part| part.trimmed)
        });
    }
}

/// Keeps the files of a run set from being removed. The caller holds one for its latest durable checkpoint, and for each
/// checkpoint that it is sending to another member. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PinnedRuns(pub(crate) Arc<Tree>);

impl PinnedRuns {
    pub fn set(&self) -> &RunSet {
        &self.0.set
    }

    /// Every file of the set, including its manifest.
    pub fn runs(&self) -> Vec<RunRef> {
        self.0.runs().map(|run| *run.name()).collect()
    }
}
