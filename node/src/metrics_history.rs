//! This node's metrics history.
//!
//! ```text
//! gateway -> counters -> a sample every five seconds -> store thread -> sled
//! ```
//!
//! Nothing waits for the store thread without a timeout, so a slow or failed disk delays neither requests nor a shutdown.

mod bottleneck;
mod counters;
mod database;
mod sample;
mod store;
mod tier;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_admin_api::api::metrics::Bottleneck;
use cairn_core::lock::Mutex;
use cairn_core::task::restarting_thread;
use cairn_core::{ChunkStore as _, Clock};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use self::bottleneck::Reading;
use self::counters::Counters;
pub use self::sample::Sample;
use self::store::{Series, Store};
use self::tier::Tier;
pub use self::tier::{RANGE_SECONDS_MAX, Range};
use crate::drives::local::LocalDrives;

const QUEUE_LENGTH: usize = 64;

/// A sample is taken this long after the end of its interval, so that an early timer does not split the interval.
const TIMER_MARGIN_MS: u64 = 20;

#[derive(Debug)]
enum Command {
    Record { time: u64, sample: Sample },
    RecordInMemory { time: u64, sample: Sample },
    Read { range: Range, now: u64, reply: oneshot::Sender<Series> },
}

#[derive(Debug)]
pub struct History {
    pub counters: Arc<Counters>,
    drives: Arc<LocalDrives>,
    clock: Arc<dyn Clock>,
    /// Of the latest sample. It is not stored.
    bottleneck: Mutex<Option<Bottleneck>>,
    /// Weak, so that the thread ends and unlocks the database when [`Self::record`] is dropped.
    store: OnceLock<mpsc::WeakSender<Command>>,
}

/// One node's reply to a query.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NodeHistory {
    pub series: Series,
    pub used_bytes: u64,
    pub drives: u64,
    /// The free bytes of each filesystem. Nodes on one machine use the same key for it, so that it is not counted twice.
    pub filesystems: BTreeMap<String, u64>,
    #[serde(default)]
    pub bottleneck: Option<Bottleneck>,
}

impl History {
    pub fn new(drives: Arc<LocalDrives>, clock: Arc<dyn Clock>) -> Self {
        Self { counters: Arc::default(), drives, clock, bottleneck: Mutex::default(), store: OnceLock::new() }
    }

    /// Records samples until dropped, in `directory` or else in memory. It uses a thread and real files, so only the main loop of a
    /// process may call it. Panics if called twice.
    pub async fn record(&self, directory: Option<PathBuf>) -> Infallible {
        let (sender, mut receiver) = mpsc::channel(QUEUE_LENGTH);
        self.store.set(sender.downgrade()).expect("the history is recorded only once");
        // Not `spawn_blocking`, for which the runtime would wait at exit.
        let thread = std::thread::Builder::new().name("metrics-history".to_owned());
        let serving = move || serve(Store::new(directory.clone()), &mut receiver);
        if let Err(error) = thread.spawn(|| restarting_thread("metrics history", serving)) {
            tracing::warn!(%error, "cannot start the metrics history");
        }
        let (interval_ms, mut previous) = (Tier::Raw.step() * 1000, self.clock.elapsed());
        let mut reading = Reading::take();
        loop {
            let delay_ms = interval_ms - self.clock.wall().as_millis() % interval_ms + TIMER_MARGIN_MS;
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            // Measure the interval with the monotonic clock, so that a jump of the wall clock does not distort rates.
            let now = self.clock.elapsed();
            let interval = now.since(std::mem::replace(&mut previous, now));
            let earlier = std::mem::replace(&mut reading, Reading::take());
            *self.bottleneck.lock() = reading.bottleneck_since(&earlier, interval);
            let seconds = interval.as_secs_f64().round().max(1.0) as u64;
            let sample = Sample { seconds, used_bytes: self.used_bytes(), ..self.counters.take() };
            let time = self.now().saturating_sub(1);
            // Do not wake idle disks for an empty sample: the state directory may be on a data disk.
            let command = match self.drives.idle().is_dormant() && sample.counts.iter().all(|count| *count == 0) {
                true => Command::RecordInMemory { time, sample },
                false => Command::Record { time, sample },
            };
            if let Err(error) = sender.try_send(command) {
                tracing::debug!(%error, "dropped a sample of the metrics history");
            }
        }
    }

    /// The wall clock, in seconds.
    pub fn now(&self) -> u64 {
        self.clock.wall().as_millis() / 1000
    }

    fn used_bytes(&self) -> u64 {
        self.drives.opened().iter().map(|drive| drive.stats().space.live_bytes).sum()
    }

    /// Reads the samples in `range`. The series is empty unless [`Self::record`] is running. The caller must set a timeout,
    /// because the store thread may hang on its disk.
    pub async fn read(&self, range: Range) -> NodeHistory {
        let (reply, series) = oneshot::channel();
        if let Some(store) = self.store.get().and_then(mpsc::WeakSender::upgrade) {
            drop(store.send(Command::Read { range, now: self.now(), reply }).await);
        } else {
            drop(reply);
        }
        let series = series.await.unwrap_or_default();
        let bottleneck = *self.bottleneck.lock();
        let mut history = NodeHistory { series, used_bytes: self.used_bytes(), bottleneck, ..NodeHistory::default() };
        // Device numbers are unique only within one running kernel, so qualify them with the kernel's id.
        let kernel = cairn_platform::device::kernel_id();
        for drive in self.drives.opened() {
            let (health, Ok(directory)) = (drive.health(), std::fs::metadata(drive.dir().path())) else { continue };
            let machine = kernel.clone().unwrap_or_else(|| drive.dir().identity().node.to_string());
            let free = history.filesystems.entry(format!("{machine}/{}", directory.dev())).or_default();
            *free = health.available_bytes.max(*free);
            history.drives += 1;
        }
        history
    }
}

fn serve(mut store: Store, commands: &mut mpsc::Receiver<Command>) {
    while let Some(command) = commands.blocking_recv() {
        match command {
            Command::Record { time, sample } => store.record(time, sample),
            Command::RecordInMemory { time, sample } => store.record_in_memory(time, sample),
            Command::Read { reply, .. } if reply.is_closed() => {}
            Command::Read { range, now, reply } => drop(reply.send(store.read(range, now))),
        }
    }
}
