//! The phase of a pass that moves intact chunks for draining and rebalancing. It runs after all work that restores
//! redundancy, and in limited time slices, so that new failures are detected promptly.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::steps::run_steps;
use super::{MainLoop, PassStats};
use crate::error::RepairError;
use crate::execute::move_position::Mover;
use crate::plan::Relocation;
use crate::status::jobs::{Amount, JobKind};

const SLICE_MIN: Duration = Duration::from_secs(30);

/// A slice lasts at least this many times the duration of the last scan, which bounds the scanning overhead.
const SLICE_FACTOR: u32 = 10;

/// Minimum time before new damage may end a slice. Otherwise a drive with continual corruption would end every slice
/// before any chunk has moved.
const UNINTERRUPTED_MIN: Duration = Duration::from_secs(5);

impl MainLoop {
    /// Executes relocations until the time slice ends.
    pub(super) async fn relocate(&self, planned: Vec<Relocation>, done: &mut PassStats) -> Result<(), RepairError> {
        if planned.is_empty() {
            return Ok(());
        }
        let (deps, cancel) = (&self.deps, CancellationToken::new());
        let mover = Mover::new(deps, &self.stripes, self.config.drive_timeout).await?.with_cancellation(&cancel);
        let kinds: BTreeSet<JobKind> = planned.iter().map(|relocation| relocation.job).collect();
        kinds.into_iter().for_each(|job| deps.status.jobs().begin(job, deps.clock.elapsed()));
        let reported = async {
            tokio::time::sleep(UNINTERRUPTED_MIN.max(self.scan_duration)).await;
            deps.damage.changed().await;
        };
        let ends = async {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => {}
                () = self.wake.notified() => {}
                () = reported => {}
                () = tokio::time::sleep(SLICE_MIN.max(self.scan_duration * SLICE_FACTOR)) => {}
            }
        };
        let relocate = async |relocation: Relocation| {
            let _memory = self.memory.acquire(relocation.memory_bytes()).await;
            (relocation.job, mover.relocate(relocation).await)
        };
        run_steps(planned, self.config.concurrency_max, &cancel, ends, relocate, |(job, moved)| {
            for moved in moved {
                match moved {
                    Ok(bytes) => {
                        done.relocated += 1;
                        let amount = Amount { chunks: 1, bytes };
                        deps.status.jobs().record_done(job, amount, deps.clock.elapsed());
                    }
                    Err(RepairError::Halted) => {}
                    Err(RepairError::NoDrive(_)) => {
                        let reason =
                            "no other eligible drive has free space for these stripes; add one with `cairn drive add`"
                                .to_owned();
                        deps.status.jobs().set_wait_reason(job, reason);
                    }
                    Err(error) => {
                        done.failed += 1;
                        self.record_failure(&error);
                    }
                }
            }
        })
        .await;
        done.interrupted |= cancel.is_cancelled();
        Ok(())
    }
}
