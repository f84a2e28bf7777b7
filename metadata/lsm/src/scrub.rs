//! Verifies runs on disk, to find a corrupt copy while others are intact, and to confirm that the store is readable
//! after a read error.

use std::sync::Arc;

use crate::error::LsmError;
use crate::run::build::ReadBack;
use crate::run::reader::{BlockReader, CacheMode, Run};
use crate::run_set::RunId;
use crate::store::LsmStore;

/// An incremental verification of every copy of a run.
#[derive(Debug)]
pub struct Scrub {
    run: Arc<Run>,
    /// `None` until the first step has opened the copies.
    read_back: Option<ReadBack>,
}

impl Scrub {
    /// Verifies about `budget_bytes` more and returns whether the scrub is complete. Blocks. An error names the copy to
    /// repair.
    pub fn step(&mut self, budget_bytes: u64) -> Result<bool, LsmError> {
        let read_back = match &mut self.read_back {
            Some(read_back) => read_back,
            None => {
                let copies = self.run.reopen_copies().map_err(LsmError::ReadBack)?;
                self.read_back.insert(ReadBack::new(*self.run.name(), copies))
            }
        };
        read_back.step(budget_bytes)
    }
}

impl LsmStore {
    /// Returns `None` if the run is no longer in use.
    pub fn begin_scrub(&self, run: RunId) -> Option<Scrub> {
        self.shared.context.run(run).map(|run| Scrub { run, read_back: None })
    }

    /// Checks that every block of every run is readable from some copy. Blocks.
    pub fn verify_readable(&self) -> Result<(), LsmError> {
        self.shared.tree().runs().try_for_each(|run| check_readable(run))
    }
}

/// Checks that every block of the run is readable from some copy.
pub(crate) fn check_readable(run: &Run) -> Result<(), LsmError> {
    let mut reader = BlockReader::new(CacheMode::Uncached);
    (0..run.name().blocks()).try_for_each(|block| reader.raw_block(run, block).map(drop))
}
