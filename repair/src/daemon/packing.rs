//! The packing job: moves inline extents out of the metadata as soon as they fill a stripe, regardless of other repair
//! work.
//!
//! Packing is part of the write path, so it is not rate limited. Pausing repair does stop it; once the inline limit is
//! reached, writers then erasure-code small objects themselves.

use cairn_jobs::{Context, Job, JobError, Step};
use cairn_state_machine::Row;
use cairn_state_machine::rows::repair::RepairSettingsRow;

use crate::error::RepairError;
use crate::execute::inline;
use crate::execute::rewrite::RewriteContext;
use crate::status::jobs::{Amount, RepairJobKind};

pub(super) struct Packing(pub RewriteContext);

impl Job for Packing {
    type Cursor = ();

    async fn step(&mut self, _: &Context, _: &mut ()) -> Result<Step, JobError> {
        Ok(self.pack().await.inspect_err(|error| self.0.status.record_failure(error))?)
    }

    async fn wait(&mut self) {
        self.0.stripes.client.idle().sleep(self.0.config.inline_interval).await;
    }
}

impl Packing {
    async fn pack(&self) -> Result<Step, RepairError> {
        let RewriteContext { stripes, status, clock, rewriter, .. } = &self.0;
        let rows = stripes.client.read_stale();
        let paused = RepairSettingsRow::get(&rows, &())?.unwrap_or_default().paused;
        status.jobs().set_remaining(RepairJobKind::Pack, inline::due(&rows)?, clock.elapsed());
        drop(rows);
        if paused {
            return Ok(Step::Idle);
        }
        let mut step = Step::Idle;
        let mut failures = Vec::new();
        for done in inline::fill_stripes(rewriter).await? {
            // No extent was packed if all were moved or deleted concurrently, and the local rows do not show that yet.
            if done.extents > 0 {
                let packed = Amount { chunks: done.extents, bytes: done.bytes };
                status.jobs().record_done(RepairJobKind::Pack, packed, clock.elapsed());
                status.update(|progress| progress.inline_extents_moved += done.extents);
                step = Step::More;
            }
            failures.extend(done.failures);
        }
        failures.into_iter().next().map_or(Ok(step), Err)
    }
}
