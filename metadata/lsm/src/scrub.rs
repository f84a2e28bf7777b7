//! Verifies runs on disk, to find a corrupt copy while others are intact, and to confirm that the store is readable
//! after a read error.

use std::sync::Arc;

use crate::error::RowsError;
use crate::rows::Rows;
use crate::run::build::ReadBack;
use crate::run::reader::Run;
use crate::run_set::RunId;

/// An incremental verification of every copy of a run.
#[derive(Debug)]
pub struct Scrub {
    /// Keeps the files open even if the run is compacted away.
    _run: Arc<Run>,
    reading: ReadBack,
}

impl Scrub {
    /// Verifies about `budget_bytes` more and returns whether the scrub is complete. Blocks. An error names the copy to
    /// repair.
    pub fn step(&mut self, budget_bytes: u64) -> Result<bool, RowsError> {
        Ok(self.reading.step(budget_bytes)?.is_some())
    }
}

impl Rows {
    /// Returns `None` if the run is no longer in the set.
    pub fn begin_scrub(&self, run: RunId) -> Option<Scrub> {
        let levels = self.shared.levels();
        let run = levels.runs.iter().find(|open| open.name().id == run)?.clone();
        let reading = ReadBack::new(*run.name(), run.copies().all().to_vec());
        Some(Scrub { _run: run, reading })
    }

    /// Checks that every block of every run is readable from some copy. Blocks.
    pub fn read_whole(&self) -> Result<(), RowsError> {
        let levels = self.shared.levels();
        levels.runs.iter().try_for_each(|run| readable(run))
    }
}

/// Checks that every block of the run is readable from some copy.
pub(crate) fn readable(run: &Run) -> Result<(), RowsError> {
    (0..run.footer().blocks()).try_for_each(|block| run.block_uncached(block).map(drop))
}
