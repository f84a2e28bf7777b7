//! Periodically reads every copy of every run at a limited rate, and repairs corrupt copies from intact ones.
//!
//! If all copies of a run are corrupt, a sole voter reports the error and continues. A voter in a larger group stops,
//! so that it can be restored from the other members. A run in which a read found no intact copy is scrubbed at once.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::watch::Receiver;
use cairn_lsm::{LsmError, LsmStore, RunId};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::checkpoint::MaintenanceReport;
use crate::config::{MetadataConfig, RunLocations};
use crate::device_reads::DeviceReads;
use crate::error::NodeFailure;
use crate::failure::FailureSignal;
use crate::raft::Raft;

/// Delay before the first scrub after startup.
const INITIAL_DELAY: Duration = Duration::from_secs(60);

/// Pause after scrubbing the runs that reads reported. On a sole voter, reads report a corrupt run again and again.
const REPORTED_INTERVAL: Duration = Duration::from_secs(60);

const STEP_BYTES: u64 = 1 << 20;

/// Pause after each step, which limits the rate to about 50 MiB/s.
const STEP_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct Scrubber {
    pub(crate) config: Arc<MetadataConfig>,
    pub(crate) rows: LsmStore,
    pub(crate) device_reads: Arc<DeviceReads>,
    pub(crate) raft: Raft,
    pub(crate) failure: FailureSignal,
    pub(crate) report: Arc<MaintenanceReport>,
    pub(crate) locations: Receiver<RunLocations>,
    pub(crate) stopping: CancellationToken,
}

impl Scrubber {
    /// Runs until the node is closed or fails.
    pub(crate) async fn run(self) {
        let stopping = self.stopping.clone();
        tokio::select! {
            biased;
            () = stopping.cancelled() => {}
            _ = self.failure.wait() => {}
            () = self.scrub_forever() => {}
            () = self.scrub_reported() => {}
        }
    }

    async fn scrub_forever(&self) {
        tokio::time::sleep(INITIAL_DELAY.min(self.config.scrub_interval)).await;
        loop {
            let started = Instant::now();
            if self.scrub_runs(self.rows.runs().iter().map(|run| run.id).collect()).await {
                self.report.set_damage(None);
            }
            tokio::time::sleep_until(started + self.config.scrub_interval).await;
        }
    }

    async fn scrub_reported(&self) {
        loop {
            self.scrub_runs(self.device_reads.take_unreadable().await.into_iter().collect()).await;
            tokio::time::sleep(REPORTED_INTERVAL).await;
        }
    }

    /// Returns false if one of the runs is beyond repair.
    async fn scrub_runs(&self, runs: Vec<RunId>) -> bool {
        let mut intact = true;
        for run in runs {
            match self.scrub(run).await {
                Ok(()) => {}
                Err(error @ LsmError::Stalled { .. }) => tracing::warn!(%run, %error, "cannot scrub a metadata run"),
                Err(error) => {
                    intact = false;
                    self.report.set_damage(Some(error.to_string()));
                    if self.raft.leadership().borrow().voters > 1 {
                        // Other voters have the rows, so stopping this node is safer than serving with missing data.
                        let index = self.rows.applied().0;
                        self.failure.fail(NodeFailure::Rows { index, reason: error.to_string() });
                    }
                }
            }
        }
        intact
    }

    /// Scrubs one run and repairs it if necessary. An error means that the repair failed.
    async fn scrub(&self, run: RunId) -> Result<(), LsmError> {
        let Some(mut scrub) = self.rows.begin_scrub(run) else { return Ok(()) };
        loop {
            let (back, step) = self
                .config
                .blocking
                .run(move || {
                    let step = scrub.step(STEP_BYTES);
                    (scrub, step)
                })
                .await;
            scrub = back;
            match step {
                Ok(true) => return Ok(()),
                Ok(false) => tokio::time::sleep(STEP_INTERVAL).await,
                Err(error) => {
                    tracing::warn!(%run, %error, "a copy of a metadata run is corrupt; repairing it");
                    let rows = self.rows.clone();
                    // Use the current locations, since drives can be added and removed at runtime.
                    let RunLocations { directories, copies, .. } = self.locations.borrow().clone();
                    let directories: Vec<_> = directories.into_iter().take(copies).collect();
                    self.config.blocking.run(move || rows.repair_run(run, &directories)).await?;
                    return Ok(());
                }
            }
        }
    }
}
