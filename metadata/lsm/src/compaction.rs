//! Executes a compaction in steps of a size that the caller chooses. Readers and the writer are unaffected until the
//! output atomically replaces the inputs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::bloom::BloomFilterBuilder;
use crate::compaction_plan::{CompactionPlan, CompactionPolicy, check, plan};
use crate::error::LsmError;
use crate::merge_iterator::{MergeIterator, Source};
use crate::run::build::{ReadBack, RunBuilder};
use crate::run::cursor::{CacheMode, RunCursor};
use crate::run::format::Header;
use crate::run::reader::Run;
use crate::run_set::RunRef;
use crate::store::{LsmStore, PendingRun, Shared, run_set_of};
use crate::view::Levels;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompactionProgress {
    InProgress {
        /// Bytes merged or read back so far.
        done_bytes: u64,
        /// An upper bound on `done_bytes`.
        total_bytes: u64,
    },
    /// The output has replaced the inputs. The caller should write a checkpoint.
    Done(RunRef),
}

#[derive(Debug)]
enum Stage {
    Writing(MergeIterator, RunBuilder),
    ReadingBack(ReadBack),
    /// Finished or failed. A failed compaction must be restarted from its plan.
    Finished,
}

/// Ensures that only one compaction runs at a time.
#[derive(Debug)]
struct CompactionGuard(Arc<Shared>);

impl Drop for CompactionGuard {
    fn drop(&mut self) {
        self.0.compacting.store(false, Ordering::SeqCst);
    }
}

/// A compaction in progress. Dropping it changes nothing; [`LsmStore::remove_obsolete_runs`] removes its files.
#[derive(Debug)]
pub struct Compaction {
    guard: CompactionGuard,
    pending_run: PendingRun,
    plan: CompactionPlan,
    copies: u64,
    stage: Stage,
    done_bytes: u64,
}

impl LsmStore {
    /// Plans the next compaction, if one is due. The output's footer size is estimated from the inputs.
    pub fn plan_compaction(&self, policy: &CompactionPolicy) -> Option<CompactionPlan> {
        let levels = self.shared.levels();
        let index_bytes: BTreeMap<_, _> =
            levels.runs.iter().map(|run| (run.name().id, run.footer().index_bytes())).collect();
        plan(&run_set_of(&levels.runs), policy, |inputs| {
            let filter_bytes = BloomFilterBuilder::bytes_for(inputs.iter().map(|run| run.entries).sum());
            (filter_bytes + inputs.iter().map(|run| index_bytes[&run.id]).sum::<usize>()) as u64
        })
    }

    /// Starts a compaction that writes one copy to each directory. Fails if another is in progress.
    pub fn begin_compaction(&self, plan: CompactionPlan, directories: &[PathBuf]) -> Result<Compaction, LsmError> {
        if self.shared.compacting.swap(true, Ordering::SeqCst) {
            return Err(LsmError::CompactionInProgress);
        }
        let guard = CompactionGuard(self.shared.clone());
        // Only compactions remove runs, so the plan stays valid until this one ends.
        let levels = self.shared.levels();
        check(&plan, &self.run_set())?;
        let mut sources = Vec::with_capacity(plan.inputs.len());
        for run in levels.runs.iter().filter(|run| plan.inputs.contains(&run.name().id)) {
            sources.push(Source::Run(RunCursor::seek_in(run.clone(), &[], CacheMode::Uncached)?));
        }
        assert_eq!(sources.len(), plan.inputs.len(), "the plan was checked against these runs");
        let pending_run = PendingRun::begin(&self.shared);
        let header = Header { id: pending_run.id, after: plan.after, index: plan.index };
        let files = self.shared.options.files.clone();
        let builder = RunBuilder::create(files, directories, header, plan.input_entries)?;
        let stage = Stage::Writing(MergeIterator::new(sources), builder);
        Ok(Compaction { guard, pending_run, plan, copies: directories.len() as u64, stage, done_bytes: 0 })
    }
}

impl Compaction {
    /// Does about `budget_bytes` of merging or read-back. An error ends the compaction; restart it without the
    /// directory that failed.
    pub fn step(&mut self, budget_bytes: u64) -> Result<CompactionProgress, LsmError> {
        match std::mem::replace(&mut self.stage, Stage::Finished) {
            Stage::Writing(mut merged, mut builder) => {
                let mut worked_bytes = 0;
                while worked_bytes < budget_bytes {
                    let Some((key, value)) = merged.next_row()? else {
                        self.done_bytes = self.plan.input_bytes;
                        self.stage = Stage::ReadingBack(builder.finish()?);
                        return Ok(self.progress());
                    };
                    worked_bytes += (key.len() + value.as_ref().map_or(0, Bytes::len)) as u64;
                    if value.is_some() || !self.plan.drops_tombstones {
                        builder.add(&key, value.as_ref())?;
                    }
                }
                self.done_bytes = (self.done_bytes + worked_bytes).min(self.plan.input_bytes);
                self.stage = Stage::Writing(merged, builder);
                Ok(self.progress())
            }
            Stage::ReadingBack(mut read_back) => {
                let Some(footer) = read_back.step(budget_bytes)? else {
                    self.done_bytes += budget_bytes;
                    self.stage = Stage::ReadingBack(read_back);
                    return Ok(self.progress());
                };
                let shared = &self.guard.0;
                let (name, copies) = read_back.into_parts();
                assert_eq!(name.id, self.pending_run.id, "the run that was read back is the one that was written");
                let run = Run::from_parts(name, footer, copies, shared.cache.clone(), shared.reports.clone());
                publish(shared, &self.plan, run);
                Ok(CompactionProgress::Done(name))
            }
            Stage::Finished => Err(LsmError::CompactionFinished),
        }
    }

    fn progress(&self) -> CompactionProgress {
        let total_bytes = self.plan.input_bytes * (1 + self.copies);
        CompactionProgress::InProgress { done_bytes: self.done_bytes.min(total_bytes), total_bytes }
    }
}

fn publish(shared: &Shared, plan: &CompactionPlan, run: Run) {
    shared.publish(|published| {
        let old = &published.levels;
        let start = old.runs.iter().position(|run| run.name().id == plan.inputs[0]);
        let start = start.expect("the inputs exist, because no other compaction can remove them");
        let end = start + plan.inputs.len();
        let same = old.runs[start..end].iter().zip(&plan.inputs).all(|(run, id)| run.name().id == *id);
        assert!(same, "flushes add runs only at the front");
        let mut runs = old.runs.clone();
        runs.splice(start..end, [Arc::new(run)]);
        Levels { active: old.active.clone(), frozen: old.frozen.clone(), runs }
    });
}
