//! The scrubber's loop: waits until a pass is due, verifies each chunk at a limited rate and reports damage.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cairn_core::chunk_store::ChunkStat;
use cairn_core::{ChunkError, ChunkStore as _, Clock};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::{DamageSink, Pace, Position, ScrubConfig, ScrubProgress};
use crate::drive::Drive;

/// The number of chunks listed at a time.
const PAGE: usize = 256;

/// The delay before retrying a read that the drive rejected as busy.
const BUSY_REST: Duration = Duration::from_secs(1);

/// The delay after the drive fails to list its chunks. That failure is reported elsewhere.
const FAILED_REST: Duration = Duration::from_secs(600);

/// A drive's scrubber. It runs until it is stopped or dropped.
#[derive(Debug)]
pub struct Scrub {
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

struct Loop {
    drive: Arc<Drive>,
    config: ScrubConfig,
    sink: Arc<dyn DamageSink>,
    clock: Arc<dyn Clock>,
    stop: watch::Receiver<bool>,
    progress: Arc<Mutex<ScrubProgress>>,
    /// Requests for a manual pass, with their rate.
    calls: watch::Receiver<Option<u64>>,
    /// The rate of the manual pass in progress.
    pace: Option<u64>,
}

/// Why a wait ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Woken {
    Slept,
    /// A manual pass was requested.
    Called,
    Stopped,
}

/// Why a pass ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Done,
    /// The drive could not list its chunks.
    Failed,
    /// A manual pass was requested.
    Called,
    Stopped,
}

impl Scrub {
    /// Must be called within a tokio runtime. Progress is reported in the drive's [statistics](crate::DriveStats).
    pub fn start(drive: Arc<Drive>, config: ScrubConfig, sink: Arc<dyn DamageSink>, clock: Arc<dyn Clock>) -> Self {
        let (stop, stopped) = watch::channel(false);
        let (progress, calls) = (drive.scrub_progress(), drive.scrub_calls());
        let looped = Loop { drive, config, sink, clock, stop: stopped, progress, calls, pace: None };
        Self { stop, task: tokio::spawn(looped.run()) }
    }

    /// Stops after the current chunk and saves the position.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "scrub task failed");
        }
    }
}

impl Loop {
    async fn run(mut self) {
        let mut position = match self.drive.load_scrub_position().await {
            Ok(position) => position,
            Err(error) => {
                tracing::warn!(drive = %self.drive.drive(), %error, "cannot load the scrub position; starting a new pass");
                Position::default()
            }
        };
        // Damage reports from before the restart may have been lost. Run another pass immediately, rather than weeks
        // later.
        let mut owed = position.damaged > 0;
        loop {
            self.publish(&position);
            let rest = if owed { Duration::ZERO } else { self.config.rest(&position, self.clock.wall()) };
            let woken = self.wait(rest).await;
            match woken {
                Woken::Stopped => return,
                Woken::Called => self.pace = *self.calls.borrow_and_update(),
                Woken::Slept => {}
            }
            if woken == Woken::Called || position.finished || position.began.is_none() {
                owed = false;
                position = Position { pass: position.pass + 1, began: Some(self.clock.wall()), ..Position::default() };
            }
            let end = self.pass(&mut position).await;
            if end == End::Done {
                position = Position { finished: true, after: None, ..position };
                self.pace = None;
                tracing::info!(drive = %self.drive.drive(), ?position, "scrub pass completed");
            }
            self.note(&position).await;
            match end {
                End::Done | End::Called => {}
                End::Failed if self.wait(FAILED_REST).await != Woken::Stopped => {}
                End::Failed | End::Stopped => return,
            }
        }
    }

    async fn pass(&mut self, position: &mut Position) -> End {
        let scheduled = self.config.bytes_per_second(self.drive.health().live_bytes);
        let rate = self.pace.unwrap_or(scheduled);
        let mut pace = Pace::from(self.clock.elapsed().0);
        let mut noted = self.clock.elapsed();
        loop {
            let page = match self.drive.list(position.after, PAGE).await {
                Ok(page) => page,
                Err(error) => {
                    tracing::warn!(drive = %self.drive.drive(), %error, "scrub paused: cannot list chunks");
                    return End::Failed;
                }
            };
            for stat in &page {
                match self.judge(stat, position).await {
                    Ok(sound) => position.damaged += u64::from(!sound),
                    Err(end) => return end,
                }
                position.after = Some(stat.name);
                position.chunks += 1;
                position.bytes += stat.stored_bytes;
                self.publish(position);
                let wait = pace.after(stat.stored_bytes, rate, self.clock.elapsed().0);
                if let Err(end) = self.pause(wait).await {
                    return end;
                }
                if self.clock.elapsed().since(noted) >= self.config.note_every {
                    noted = self.clock.elapsed();
                    self.note(position).await;
                }
            }
            if page.len() < PAGE {
                return End::Done;
            }
        }
    }

    /// Returns whether the chunk is intact or deleted. Retries while the drive is busy, so that no chunk is skipped.
    async fn judge(&mut self, stat: &ChunkStat, position: &Position) -> Result<bool, End> {
        loop {
            if let Some(sound) = self.read_back(stat, position).await {
                return Ok(sound);
            }
            self.pause(BUSY_REST).await?;
        }
    }

    /// Returns whether the chunk is intact or deleted, and reports it otherwise. Returns `None` if the drive is busy.
    async fn read_back(&self, stat: &ChunkStat, position: &Position) -> Option<bool> {
        let error = match self.drive.read_back(stat.name).await {
            // Deleted since it was listed.
            Ok(_) | Err(ChunkError::NotFound(..)) => return Some(true),
            Err(ChunkError::Busy(_)) => return None,
            Err(error) => error,
        };
        tracing::warn!(pass = position.pass, %error, "scrub found a damaged chunk");
        self.sink.damaged(stat.name, self.drive.drive(), &error);
        Some(false)
    }

    /// Waits during a pass, and returns an error if the pass must end.
    async fn pause(&mut self, long: Duration) -> Result<(), End> {
        match self.wait(long).await {
            Woken::Slept => Ok(()),
            Woken::Called => Err(End::Called),
            Woken::Stopped => Err(End::Stopped),
        }
    }

    /// Waits for `duration` or an interruption. A manual request stays pending until its pass starts.
    async fn wait(&mut self, long: Duration) -> Woken {
        if *self.stop.borrow() {
            return Woken::Stopped;
        }
        let called = |calls: &watch::Receiver<Option<u64>>| calls.has_changed().unwrap_or(false);
        if called(&self.calls) {
            return Woken::Called;
        }
        if long.is_zero() {
            return Woken::Slept;
        }
        tokio::select! {
            biased;
            // This also fires when the handle is dropped.
            _ = self.stop.changed() => Woken::Stopped,
            // The drive owns the sender, so the channel cannot close.
            _ = self.calls.changed() => {
                self.calls.mark_changed();
                Woken::Called
            }
            () = tokio::time::sleep(long) => Woken::Slept,
        }
    }

    async fn note(&self, position: &Position) {
        if let Err(error) = self.drive.store_scrub_position(*position).await {
            // The only cost is that some chunks are read again after a restart.
            tracing::warn!(drive = %self.drive.drive(), %error, "cannot save the scrub position");
        }
    }

    fn publish(&self, position: &Position) {
        *self.progress.lock().unwrap_or_else(PoisonError::into_inner) = *position;
    }
}
