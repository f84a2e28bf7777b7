//! The scrubber's loop: waits until a pass is due, verifies each chunk at a limited rate and reports damage.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::{ChunkError, ChunkName, ChunkStore as _, Clock};
use cairn_jobs::{Context, Jobs, Runner, Step, catalog};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{DamageSink, Position, ScrubConfig, ScrubPacer, ScrubProgress};
use crate::drive::Drive;
use crate::drive::rewrite::SegmentRewriter;

/// The delay before retrying a read that the drive rejected as busy.
const BUSY_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The delay after the drive fails to list its chunks. That failure is reported elsewhere.
const FAILURE_RETRY_DELAY: Duration = Duration::from_secs(600);

/// A drive's scrubber and, where needed, its segment rewriter. Both run until this handle is stopped or dropped.
#[derive(Debug)]
pub struct Scrub {
    runner: Runner,
    _stop: DropGuard,
}

#[derive(Clone)]
struct ScrubTask {
    drive: Arc<Drive>,
    config: ScrubConfig,
    sink: Arc<dyn DamageSink>,
    clock: Arc<dyn Clock>,
    cx: Context,
    stop: CancellationToken,
    progress: Arc<Mutex<ScrubProgress>>,
    /// Requests for a manual pass, with their rate.
    requests: watch::Receiver<Option<u64>>,
    /// The rate of the manual pass in progress.
    manual_rate: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wakeup {
    Elapsed,
    Requested,
    Stopped,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PassEnd {
    Done,
    /// The drive could not list its chunks.
    Failed,
    Requested,
    Stopped,
}

impl Scrub {
    /// Must be called within a tokio runtime. Progress is reported in the drive's [statistics](crate::DriveStats).
    pub fn start(
        jobs: &Jobs,
        drive: Arc<Drive>,
        config: ScrubConfig,
        sink: Arc<dyn DamageSink>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let runner = Runner::local(jobs);
        let shared_sink = sink.clone();
        runner
            .spawn(catalog::GARBAGE_COLLECTION, &drive, move |drive| SegmentRewriter::new(&drive, shared_sink.clone()));
        let cx = runner.register(catalog::SCRUB);
        let (progress, requests) = (drive.scrub_progress(), drive.scrub_requests());
        let task = ScrubTask {
            drive,
            config,
            sink,
            clock,
            cx: cx.clone(),
            stop: runner.stop_token(),
            progress,
            requests,
            manual_rate: None,
        };
        runner.supervise(cx, task, ScrubTask::run);
        Self { _stop: runner.stop_token().drop_guard(), runner }
    }

    /// Stops after the current chunk and saves the position.
    pub async fn stop(self) {
        self.runner.stop().await;
    }
}

impl ScrubTask {
    async fn run(mut self) {
        let mut position = match self.drive.load_scrub_position().await {
            Ok(position) => position,
            Err(error) => {
                tracing::warn!(drive = %self.drive.drive(), %error, "cannot load the scrub position; starting a new pass");
                Position::default()
            }
        };
        // If the last pass found damage, the reports may have been lost in the restart, because they are kept only in memory. Run
        // another pass immediately, rather than weeks later.
        let mut rescan_needed = position.damaged > 0;
        loop {
            self.publish(&position);
            if position.finished {
                self.cx.report(&Step::Idle);
            }
            let delay = if rescan_needed {
                Duration::ZERO
            } else {
                self.config.time_until_next_pass(&position, self.clock.wall())
            };
            let wakeup = self.wait(delay).await;
            match wakeup {
                Wakeup::Stopped => return,
                Wakeup::Requested => self.manual_rate = *self.requests.borrow_and_update(),
                Wakeup::Elapsed => {}
            }
            if wakeup == Wakeup::Requested || position.finished || position.started.is_none() {
                rescan_needed = false;
                position =
                    Position { pass: position.pass + 1, started: Some(self.clock.wall()), ..Position::default() };
            }
            let end = self.pass(&mut position).await;
            if end == PassEnd::Done {
                position = Position { finished: true, after: None, ..position };
                self.manual_rate = None;
                tracing::info!(drive = %self.drive.drive(), ?position, "scrub pass completed");
            }
            self.save_position(&position).await;
            match end {
                PassEnd::Done | PassEnd::Requested => {}
                PassEnd::Failed if self.wait(FAILURE_RETRY_DELAY).await != Wakeup::Stopped => {}
                PassEnd::Failed | PassEnd::Stopped => return,
            }
        }
    }

    async fn pass(&mut self, position: &mut Position) -> PassEnd {
        let scheduled = self.config.bytes_per_second(self.drive.health().live_bytes);
        let rate = self.manual_rate.unwrap_or(scheduled);
        let mut limiter = ScrubPacer::new(self.clock.elapsed().0);
        let mut last_saved = self.clock.elapsed();
        let resumed = position.after;
        for segment in self.drive.segments().into_iter().filter(|&it| resumed.is_none_or(|after| it >= after.segment)) {
            let chunks = match self.drive.chunks_in(segment).await {
                Ok(chunks) => chunks,
                Err(error) => {
                    tracing::warn!(drive = %self.drive.drive(), %error, "scrub paused: cannot list chunks");
                    self.cx.count_failure(&error.to_string());
                    return PassEnd::Failed;
                }
            };
            self.cx.report(&Step::More);
            for (name, location) in chunks.into_iter().filter(|(_, location)| Some(*location) > resumed) {
                match self.verify_chunk(name, position).await {
                    Ok(intact) => position.damaged += u64::from(!intact),
                    Err(end) => return end,
                }
                position.after = Some(location);
                position.chunks += 1;
                position.bytes += location.stored_bytes();
                self.publish(position);
                let wait = limiter.delay_after(location.stored_bytes(), rate, self.clock.elapsed().0);
                if let Err(end) = self.pause(wait).await {
                    return end;
                }
                if self.clock.elapsed().since(last_saved) >= self.config.save_interval {
                    last_saved = self.clock.elapsed();
                    self.save_position(position).await;
                }
            }
        }
        PassEnd::Done
    }

    /// Returns whether the chunk is intact or deleted, and reports it otherwise. Retries while the drive is busy, so
    /// that no chunk is skipped.
    async fn verify_chunk(&mut self, name: ChunkName, position: &Position) -> Result<bool, PassEnd> {
        let error = loop {
            match self.drive.read_back(name).await {
                // A chunk that is not found was deleted since it was listed.
                Ok(_) | Err(ChunkError::NotFound(..)) => return Ok(true),
                Err(ChunkError::Busy(_)) => {}
                Err(error) => break error,
            }
            self.pause(BUSY_RETRY_DELAY).await?;
        };
        tracing::warn!(pass = position.pass, %error, "scrub found a damaged chunk");
        self.sink.damaged(name, self.drive.drive(), &error);
        Ok(false)
    }

    /// Waits during a pass, and returns an error if the pass must end.
    async fn pause(&mut self, duration: Duration) -> Result<(), PassEnd> {
        match self.wait(duration).await {
            Wakeup::Elapsed => Ok(()),
            Wakeup::Requested => Err(PassEnd::Requested),
            Wakeup::Stopped => Err(PassEnd::Stopped),
        }
    }

    /// Waits for `duration`, a stop, or a request for a manual pass. That request stays marked as new until its pass starts.
    async fn wait(&mut self, duration: Duration) -> Wakeup {
        if self.stop.is_cancelled() {
            return Wakeup::Stopped;
        }
        let is_requested = |requests: &watch::Receiver<Option<u64>>| requests.has_changed().unwrap_or(false);
        if is_requested(&self.requests) {
            return Wakeup::Requested;
        }
        if duration.is_zero() {
            return Wakeup::Elapsed;
        }
        tokio::select! {
            biased;
            // This also fires when the handle is dropped.
            () = self.stop.cancelled() => Wakeup::Stopped,
            // The drive owns the sender, so the channel cannot close.
            _ = self.requests.changed() => {
                self.requests.mark_changed();
                Wakeup::Requested
            }
            () = tokio::time::sleep(duration) => Wakeup::Elapsed,
        }
    }

    async fn save_position(&self, position: &Position) {
        if let Err(error) = self.drive.store_scrub_position(*position).await {
            // The only cost is that some chunks are read again after a restart.
            tracing::warn!(drive = %self.drive.drive(), %error, "cannot save the scrub position");
        }
    }

    fn publish(&self, position: &Position) {
        *self.progress.lock() = *position;
    }
}
