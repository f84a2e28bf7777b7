//! Periodically reads every copy of every run at a limited rate, and repairs corrupt copies from intact ones.
//!
//! If all copies of a run are corrupt, a sole voter reports the error and continues. A voter in a larger group stops,
//! so that it can be restored from the other members.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::follow::Receiver;
use cairn_lsm::{Rows, RowsError, RunId};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::config::{NodeConfig, RunPlaces};
use crate::error::NodeFailure;
use crate::failure::Failure;
use crate::raft::Raft;
use crate::runs::KeeperReport;

/// Delay before the first scrub after startup.
const FIRST_AFTER: Duration = Duration::from_secs(60);

/// Bytes read per step.
const STEP_BYTES: u64 = 1 << 20;

/// Pause after each step, which limits the rate to about 50 MiB/s.
const REST: Duration = Duration::from_millis(20);

pub(crate) struct Scrubber {
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) rows: Rows,
    pub(crate) raft: Raft,
    pub(crate) failure: Failure,
    pub(crate) report: Arc<KeeperReport>,
    pub(crate) places: Receiver<RunPlaces>,
    pub(crate) stopping: CancellationToken,
}

impl Scrubber {
    /// Runs until the node is closed or fails.
    pub(crate) async fn run(self) {
        let stopping = self.stopping.clone();
        tokio::select! {
            biased;
            () = stopping.cancelled() => {}
            _ = self.failure.happened() => {}
            () = self.round_after_round() => {}
        }
    }

    async fn round_after_round(&self) {
        tokio::time::sleep(FIRST_AFTER.min(self.config.scrub_every)).await;
        loop {
            let began = Instant::now();
            let mut unreadable = None;
            for run in self.rows.run_set().runs() {
                if let Err(error) = self.scrub(run.id).await {
                    unreadable = Some(error);
                }
            }
            self.report.set_damage(unreadable.as_ref().map(RowsError::to_string));
            if let Some(error) = unreadable
                && self.raft.leadership().borrow().voters > 1
            {
                // Other voters have the rows, so stopping this node is safer than serving with missing data.
                let index = self.rows.applied().0;
                self.failure.fail(NodeFailure::Rows { index, reason: error.to_string() });
            }
            tokio::time::sleep_until(began + self.config.scrub_every).await;
        }
    }

    /// Scrubs one run and repairs it if necessary. An error means that the repair failed.
    async fn scrub(&self, run: RunId) -> Result<(), RowsError> {
        let Some(mut scrub) = self.rows.begin_scrub(run) else { return Ok(()) };
        loop {
            let (back, step) = self
                .config
                .work
                .run(move || {
                    let step = scrub.step(STEP_BYTES);
                    (scrub, step)
                })
                .await;
            scrub = back;
            match step {
                Ok(true) => return Ok(()),
                Ok(false) => tokio::time::sleep(REST).await,
                Err(error) => {
                    tracing::warn!(%run, %error, "a copy of a metadata run is corrupt; repairing it");
                    let rows = self.rows.clone();
                    // Use the current locations, since drives can be added and removed at runtime.
                    let RunPlaces { directories, copies } = self.places.borrow().clone();
                    let directories: Vec<_> = directories.into_iter().take(copies).collect();
                    self.config.work.run(move || rows.mend(run, &directories)).await?;
                    return Ok(());
                }
            }
        }
    }
}
