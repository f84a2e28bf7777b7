//! Verifies runs on disk, to find a corrupt copy while others are intact, and to confirm that the store is readable
//! after a read error.

use std::sync::Arc;

use crate::error::LsmError;
use crate::run::build::ReadBack;
use crate::run::reader::Run;
use crate::run_set::RunId;
use crate::store::LsmStore;

/// An incremental verification of every copy of a run.
#[derive(Debug)]
pub struct Scrub {
    /// Keeps the files open even if the run is compacted away.
    _run: Arc<Run>,
    read_back: ReadBack,
}

impl Scrub {
    /// Verifies about `budget_bytes` more and returns whether the scrub is complete. Blocks. An error names the copy to
    /// repair.
    pub fn step(&mut self, budget_bytes: u64) -> Result<bool, LsmError> {
        Ok(self.read_back.step(budget_bytes)?.is_some())
    }
}

impl LsmStore {
    /// Returns `None` if the run is no longer in the set.
    pub fn begin_scrub(&self, run: RunId) -> Option<Scrub> {
        let levels = self.shared.levels();
        let run = levels.runs.iter().find(|open| open.name().id == run)?.clone();
        let read_back = ReadBack::new(*run.name(), run.copies().all().to_vec());
        Some(Scrub { _run: run, read_back })
    }

    /// Checks that every block of every run is readable from some copy. Blocks.
    pub fn verify_readable(&self) -> Result<(), LsmError> {
        let levels = self.shared.levels();
        levels.runs.iter().try_for_each(|run| check_readable(run))
    }
}

/// Checks that every block of the run is readable from some copy.
pub(crate) fn check_readable(run: &Run) -> Result<(), LsmError> {
    (0..run.footer().blocks()).try_for_each(|block| run.block_uncached(block).map(drop))
}
