//! The phase of a pass that moves intact chunks for draining and rebalancing. It runs after all work that restores
//! redundancy, and in limited time slices, so that new failures are detected promptly.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::working::work;
use super::{Done, Loop};
use crate::error::RepairError;
use crate::execute::move_position::Mover;
use crate::jobs::{Amount, JobKind};
use crate::plan::Relocation;

/// Minimum length of a time slice.
const STRETCH: Duration = Duration::from_secs(30);

/// A slice lasts at least this many times the duration of the last scan, which bounds the scanning overhead.
const STRETCH_FACTOR: u32 = 10;

/// Minimum time before new damage may end a slice. Otherwise a drive with continual corruption would end every slice
/// before any chunk has moved.
const UNDISTURBED: Duration = Duration::from_secs(5);

impl Loop {
    /// Executes relocations until the time slice ends.
    pub(super) async fn relocate(&self, planned: Vec<Relocation>, done: &mut Done) -> Result<(), RepairError> {
        if planned.is_empty() {
            return Ok(());
        }
        let (parts, over) = (&self.parts, CancellationToken::new());
        let mover = Mover::new(parts, &self.stripes, self.config.drive_patience).await?.until(&over);
        let kinds: BTreeSet<JobKind> = planned.iter().map(|relocation| relocation.job).collect();
        kinds.into_iter().for_each(|job| parts.meter.jobs().begin(job, parts.clock.elapsed()));
        let reported = async {
            tokio::time::sleep(UNDISTURBED.max(self.counting)).await;
            parts.damage.news().await;
        };
        let ends = async {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => {}
                () = self.wake.notified() => {}
                () = reported => {}
                () = tokio::time::sleep(STRETCH.max(self.counting * STRETCH_FACTOR)) => {}
            }
        };
        let relocate = async |relocation: Relocation| {
            let _memory = self.memory.take(relocation.memory_bytes()).await;
            (relocation.job, mover.relocate(relocation).await)
        };
        work(planned, self.config.stripes_at_once, &over, ends, relocate, |(job, moved)| {
            for moved in moved {
                match moved {
                    Ok(bytes) => {
                        done.relocated += 1;
                        let amount = Amount { chunks: 1, bytes };
                        parts.meter.jobs().did(job, amount, parts.clock.elapsed());
                    }
                    Err(RepairError::Halted) => {}
                    Err(RepairError::NoDrive(_)) => {
                        let why =
                            "no other eligible drive has free space for these stripes; add one with `cairn drive add`"
                                .to_owned();
                        parts.meter.jobs().waits(job, why);
                    }
                    Err(error) => {
                        done.failed += 1;
                        self.failed(&error);
                    }
                }
            }
        })
        .await;
        done.interrupted |= over.is_cancelled();
        Ok(())
    }
}
