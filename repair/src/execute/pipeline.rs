//! Keeps a job's rewrites in flight, within the rate limit and the concurrency limit that all jobs share.

use std::time::Duration;

use cairn_core::BucketId;
use tokio::task::{JoinError, JoinSet};

use crate::error::RepairError;
use crate::execute::rewrite::RewriteContext;
use crate::execute::rewriter::{Rewrite, Rewritten};
use crate::plan::Reshape;
use crate::status::jobs::{Amount, RepairJobKind};
use crate::stream::STOP_TIMEOUT;
use crate::throttle::Urgency;

/// A job's step should take about this long. It ends with an empty pipeline, so that the cursor can be stored.
const STEP_DURATION: Duration = Duration::from_secs(30);

/// The rewrites that one job has in flight. Dropping the pipeline abandons them, which at worst leaves orphans.
#[derive(Debug)]
pub struct Pipeline<'a> {
    pub(super) context: &'a RewriteContext,
    job: RepairJobKind,
    tasks: JoinSet<Rewritten>,
    /// The next rewrite's bucket, if that rewrite moves data off a drive class that is nearly full.
    pub(super) urgent_bucket: Option<BucketId>,
    pub(crate) moved: Amount,
    pub(crate) failures: Vec<RepairError>,
}

impl<'a> Pipeline<'a> {
    pub fn new(context: &'a RewriteContext, job: RepairJobKind) -> Self {
        Self {
            context,
            job,
            tasks: JoinSet::new(),
            urgent_bucket: None,
            moved: Amount::default(),
            failures: Vec::new(),
        }
    }

    /// Starts to rewrite whole stripes. Returns `false` if repair is paused or stopping.
    pub(crate) async fn start_stripes(&mut self, batch: &[Reshape], urgency: Urgency) -> Result<bool, RepairError> {
        self.start(Rewrite::of_stripes(batch), batch.iter().map(Reshape::peak_bytes).sum(), urgency).await
    }

    /// Starts a rewrite once `bytes` may be written. Returns `false` if repair is paused or stopping.
    pub(crate) async fn start(&mut self, rewrite: Rewrite, bytes: u64, urgency: Urgency) -> Result<bool, RepairError> {
        let context = self.context.clone();
        let slot = context
            .stop
            .run_until_cancelled(context.rewriter.slot(context.limiter.share_divisor(urgency)))
            .await
            .transpose()?;
        if slot.is_none() || context.limiter.admit(bytes).await.is_err() {
            return Ok(false);
        }
        let job = self.job;
        let urgent_bucket = self.urgent_bucket;
        self.tasks.spawn(async move {
            let done = context.rewriter.run(&rewrite).await;
            drop(slot);
            if done.extents > 0
                && let Some(bucket) = urgent_bucket
            {
                context.precedence.claim_for_full_class(bucket);
            }
            record_progress(&context, job, &rewrite, &done);
            done
        });
        while let Some(done) = self.tasks.try_join_next() {
            self.add(done);
        }
        Ok(true)
    }

    /// Waits for the rewrites in flight, but only briefly if the daemon is stopping. Returns the extents moved so far.
    pub(crate) async fn drain(&mut self) -> Amount {
        let stop = self.context.stop.clone();
        let stopped = async {
            stop.cancelled().await;
            tokio::time::sleep(STOP_TIMEOUT).await;
        };
        let finished = async {
            while let Some(done) = self.tasks.join_next().await {
                self.add(done);
            }
        };
        tokio::select! {
            biased;
            () = finished => {}
            () = stopped => {}
        }
        self.moved
    }

    /// Drains the pipeline, and fails unless every rewrite has succeeded.
    pub async fn finish(mut self) -> Result<Amount, RepairError> {
        let moved = self.drain().await;
        if let Some(first_failure) = self.failures.into_iter().next() {
            return Err(first_failure);
        }
        if !self.tasks.is_empty() {
            // The daemon is stopping, and the remaining rewrites are abandoned.
            return Err(RepairError::Halted);
        }
        Ok(moved)
    }

    fn add(&mut self, done: Result<Rewritten, JoinError>) {
        match done.map_err(JoinError::try_into_panic) {
            Ok(done) => {
                self.moved.add(Amount { chunks: done.extents, bytes: done.bytes });
                self.failures.extend(done.failures);
            }
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(Err(_)) => self.failures.push(RepairError::Halted),
        }
    }
}

fn record_progress(context: &RewriteContext, job: RepairJobKind, rewrite: &Rewrite, done: &Rewritten) {
    let RewriteContext { status, clock, .. } = context;
    let record_stripes =
        |bytes| status.jobs().record_done(job, Amount { chunks: done.stripes, bytes }, clock.elapsed());
    match job {
        RepairJobKind::Recode => {
            record_stripes(done.bytes);
            status.update(|progress| {
                progress.reshapes_planned = progress.reshapes_planned.saturating_sub(rewrite.selections.len() as u64);
                progress.stripes_reshaped += done.stripes;
            });
        }
        RepairJobKind::Compact => {
            record_stripes(done.stripe_bytes);
            status.update(|progress| {
                progress.stripes_compacted += done.stripes;
                progress.bytes_compacted += done.stripe_bytes.saturating_sub(done.bytes);
            });
        }
        // Only update the totals. A job that walks a bucket reports its own progress, in versions.
        _ => status.update(|progress| progress.extents_recoded += done.extents),
    }
}

/// The size of a job's next step, after one of `size` took `duration`. Large steps keep the pipeline full, and short ones let the
/// buckets take turns.
pub fn next_step_size(size: usize, duration: Duration) -> usize {
    if duration < STEP_DURATION { size * 2 } else { size.div_ceil(2) }
}
