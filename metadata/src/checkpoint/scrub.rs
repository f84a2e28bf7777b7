//! Periodically reads every copy of every run at a limited rate, and repairs corrupt copies from intact ones.
//!
//! If all copies of a run are corrupt, a sole voter reports the error and continues. A voter in a larger group stops,
//! so that it can be restored from the other members. A run in which a read found no intact copy is scrubbed at once.
//!
//! A pass reads the runs in the order of their ids. It begins after the saved position and wraps around, so that a node that restarts
//! during every pass still verifies all runs.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_journal::files::FileSystem;
use cairn_lsm::{LsmError, RunId};
use tokio::time::Instant;

use crate::checkpoint::RunStore;
use crate::device_reads::DeviceReads;
use crate::error::NodeFailure;
use crate::raft::Raft;

/// Pause after scrubbing the runs that reads found corrupt. On a sole voter, reads report the same run again and again.
const REPORTED_INTERVAL: Duration = Duration::from_secs(60);

const STEP_BYTES: u64 = 1 << 20;

/// Pause after each step, which limits the rate to about 50 MiB/s.
const STEP_INTERVAL: Duration = Duration::from_millis(20);

/// The file in the first run directory that stores the scrub's position. It needs no checksum, because a pass can begin at any
/// run id.
const POSITION_FILE: &str = "scrubbed";

/// The position is saved after this many runs, so a restart repeats about a minute of work at most.
const RUNS_PER_SAVE: usize = 32;

pub(crate) struct Scrubber {
    pub(crate) store: Arc<RunStore>,
    pub(crate) files: Arc<dyn FileSystem>,
    pub(crate) device_reads: Arc<DeviceReads>,
    pub(crate) raft: Raft,
}

impl Scrubber {
    /// Runs until the node is closed or fails.
    pub(crate) async fn run(self) {
        tokio::select! {
            biased;
            () = self.store.stopping.cancelled() => {}
            _ = self.store.failure.wait() => {}
            () = self.scrub_forever() => {}
            () = self.scrub_reported() => {}
            () = self.retry_unrepairable() => {}
        }
    }

    async fn scrub_forever(&self) {
        tokio::time::sleep(self.store.config.scrub_delay.min(self.store.config.scrub_interval)).await;
        loop {
            let started = Instant::now();
            self.scrub_all().await;
            tokio::time::sleep_until(started + self.store.config.scrub_interval).await;
        }
    }

    async fn scrub_all(&self) {
        let position = self.access_position(load_position).await.flatten();
        let mut runs: Vec<RunId> = self.store.rows.runs().iter().map(|run| run.id).collect();
        runs.sort_by_key(|run| (Some(*run) <= position, *run));
        for batch in runs.chunks(RUNS_PER_SAVE) {
            self.scrub_runs(batch.to_vec()).await;
            if runs.len() > RUNS_PER_SAVE
                && let Some(&last) = batch.last()
            {
                self.access_position(move |files, directory| save_position(files, directory, last)).await;
            }
        }
    }

    async fn access_position<T: Send + 'static>(
        &self,
        access: impl FnOnce(&dyn FileSystem, &Path) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let files = self.files.clone();
        let directory = self.store.locations.borrow().directories.first()?.clone();
        let path = directory.join(POSITION_FILE);
        let result = self.store.blocking(move || access(&*files, &directory)).await;
        if let Err(error) = &result {
            tracing::warn!(path = %path.display(), %error, "cannot access the position of the metadata scrub; it may repeat some work");
        }
        result.ok()
    }

    async fn scrub_reported(&self) {
        loop {
            self.scrub_runs(self.device_reads.take_unreadable().await.into_iter().collect()).await;
            tokio::time::sleep(REPORTED_INTERVAL).await;
        }
    }

    async fn retry_unrepairable(&self) {
        loop {
            tokio::time::sleep(REPORTED_INTERVAL).await;
            let runs = self.store.report.unrepaired.lock().keys().copied().collect();
            self.scrub_runs(runs).await;
        }
    }

    async fn scrub_runs(&self, runs: Vec<RunId>) {
        for run in runs {
            match self.scrub(run).await {
                Ok(()) => _ = self.store.report.unrepaired.lock().remove(&run),
                Err(error @ LsmError::Stalled { .. }) => tracing::warn!(%run, %error, "cannot scrub a metadata run"),
                Err(error) => {
                    if error.lacks_intact_copy() && self.raft.leadership().borrow().voters > 1 {
                        // Other voters have the rows, so stopping this node is safer than serving with missing data.
                        let index = self.store.rows.applied().0;
                        self.store.failure.fail(NodeFailure::Rows { index, reason: error.to_string() });
                    }
                    self.store.report.unrepaired.lock().insert(run, error);
                }
            }
        }
    }

    /// Scrubs one run and repairs it if necessary. An error means that the repair failed.
    async fn scrub(&self, run: RunId) -> Result<(), LsmError> {
        let Some(mut scrub) = self.store.rows.begin_scrub(run) else { return Ok(()) };
        loop {
            let (back, step) = self
                .store
                .blocking(move || {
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
                    if let LsmError::ReadBack(copy) = error
                        && copy.is_corrupt()
                    {
                        self.store.report.damaged_copies.lock().insert(copy.path);
                    }
                    return self.store.repair(run).await;
                }
            }
        }
    }
}

fn load_position(files: &dyn FileSystem, directory: &Path) -> io::Result<Option<RunId>> {
    let mut bytes = [0; 8];
    match files.open_read_only(&directory.join(POSITION_FILE)).and_then(|file| file.read_exact_at(&mut bytes, 0)) {
        Ok(()) => Ok(Some(RunId(u64::from_be_bytes(bytes)))),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => Ok(None),
        Err(error) => Err(error),
    }
}

fn save_position(files: &dyn FileSystem, directory: &Path, last: RunId) -> io::Result<()> {
    let path = directory.join(POSITION_FILE);
    let file = match files.open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => files.create(&path)?,
        opened => opened?,
    };
    file.write_all_vectored_at(&[Bytes::copy_from_slice(&last.0.to_be_bytes())], 0)?;
    file.sync_data()?;
    files.sync_dir(directory)
}
