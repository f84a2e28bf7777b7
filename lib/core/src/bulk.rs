//! The rule by which small and large transfers share a link or a drive (ADR 0159).
//!
//! ```text
//! small  ------------------------------------> |
//! medium --> queue --> at most one window ---> | the link or the drive
//! large  --> queue --> at most one window ---> |
//! ```
//! A link or a drive serves its work in order, so whatever it has been handed delays every later request. A [`BulkQueue`] therefore
//! hands it only one *window* of bulk work: as many bytes as it has been measured to transfer in a few round trips. The rest waits in
//! the process, where smaller work overtakes it. Each size class has its own window, so none can starve another.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::lock::Mutex;
use crate::units::{KIB, MIB};
use crate::waits::{self, Queue};

/// The smallest window of a drive: two chunks of the usual largest size, so that one can be queued while the other is synced. A
/// background writer that has no queue, such as a compaction or the backup, syncs its file after this many bytes.
pub const BURST_BYTES: u64 = 8 * MIB + 64 * KIB;

/// A window lasts for this long, plus [`WINDOW_LATENCIES`] times the latency of the idle resource. It must outlast that latency
/// several times, or the resource would be idle for much of the time, and the measured rate could never rise.
const WINDOW_TIME: Duration = Duration::from_millis(4);
const WINDOW_LATENCIES: u32 = 4;

/// The rate is measured over this many windows.
const WINDOWS_PER_SAMPLE: u32 = 4;

/// For how long after the last small request the windows stay narrow.
const SMALL_WORK_MEMORY: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SizeClass {
    /// The chunks of one small object.
    Small,
    /// The chunks of a batch of small objects, and the steps of a download.
    Medium,
    /// The chunks of a large upload or of a repair.
    Large,
}

impl SizeClass {
    pub const ALL: [Self; 3] = [Self::Small, Self::Medium, Self::Large];

    pub const SMALL_BYTES_MAX: u64 = 128 * KIB;
    pub const MEDIUM_BYTES_MAX: u64 = MIB;

    pub const fn of(bytes: u64) -> Self {
        if bytes <= Self::SMALL_BYTES_MAX {
            Self::Small
        } else if bytes <= Self::MEDIUM_BYTES_MAX {
            Self::Medium
        } else {
            Self::Large
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub struct BulkLimits {
    /// Where the waits are recorded.
    pub queue: Queue,
    /// The window of a resource that is slow or has not been measured. One transfer is admitted even if it is larger.
    pub window_bytes_min: u64,
    /// The largest window. Small transfers always have this one.
    pub window_bytes_max: u64,
    /// How many times larger the windows are while there is no small work. More than 1 suits a resource with a fixed cost for each
    /// window, such as a drive that must sync it.
    pub undisturbed_factor: u64,
    /// The most transfers of one size class that may wait.
    pub waiting_max: usize,
}

/// Admits transfers to one link or drive, in order within each size class. Clones share the queue.
#[derive(Debug, Clone)]
pub struct BulkQueue(Arc<Mutex<State>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueFull;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BulkLoad {
    pub admitted_bytes: u64,
    pub waiting: usize,
}

/// A transfer's position in the order of a queue.
#[derive(Debug, Clone)]
pub struct Place {
    queue: BulkQueue,
    class: SizeClass,
    ticket: u64,
    bytes: u64,
}

/// A transfer's part of a window. Dropping it admits the next transfers.
#[derive(Debug)]
#[must_use]
pub struct BulkPermit(Place);

#[derive(Debug)]
struct State {
    limits: BulkLimits,
    lanes: [Lane; 3],
    next_ticket: u64,
    latency_min: Option<Duration>,
    bytes_per_second: f64,
    sample: RateSample,
    last_small_work: Option<Instant>,
}

#[derive(Debug, Default)]
struct Lane {
    admitted_bytes: u64,
    /// The sizes of the waiting transfers, by ticket.
    waiting: BTreeMap<u64, (u64, oneshot::Sender<()>)>,
}

/// The bulk bytes that were transferred, and for how long the resource had bulk work meanwhile.
#[derive(Debug, Default)]
struct RateSample {
    bytes: u64,
    busy: Duration,
    busy_since: Option<Instant>,
}

impl BulkQueue {
    pub fn new(limits: BulkLimits) -> Self {
        Self(Arc::new(Mutex::new(State {
            limits,
            lanes: Default::default(),
            next_ticket: 0,
            latency_min: None,
            bytes_per_second: 0.0,
            sample: RateSample::default(),
            last_small_work: None,
        })))
    }

    /// Waits until `bytes` fit in the window of `class`. A caller that stops polling keeps only its own part of the window.
    pub async fn admit(&self, class: SizeClass, bytes: u64) -> Result<BulkPermit, QueueFull> {
        self.place(class, bytes).admit().await
    }

    /// The place after all earlier transfers. It occupies nothing until it is admitted.
    pub fn place(&self, class: SizeClass, bytes: u64) -> Place {
        let mut state = self.0.lock();
        state.next_ticket += 1;
        Place { queue: self.clone(), class, ticket: state.next_ticket, bytes }
    }

    /// Records how long a request to the resource has taken. Only the shortest time matters.
    pub fn record_latency(&self, latency: Duration) {
        let mut state = self.0.lock();
        state.latency_min = Some(state.latency_min.map_or(latency, |min| min.min(latency)));
    }

    /// Replaces the shortest latency, if the resource has become slower to respond.
    pub fn reset_latency(&self, latency: Duration) {
        self.0.lock().latency_min = Some(latency);
    }

    /// For how long the resource needs to transfer one window.
    pub fn window_time(&self) -> Duration {
        self.0.lock().window_time()
    }

    /// Records small work that uses the resource without passing through this queue.
    pub fn record_small_work(&self) {
        self.0.lock().last_small_work = Some(Instant::now());
    }

    /// The current window of medium and of large transfers.
    pub fn window_bytes(&self) -> u64 {
        self.0.lock().window_bytes(SizeClass::Large, Instant::now())
    }

    pub fn load(&self) -> BulkLoad {
        let state = self.0.lock();
        BulkLoad {
            admitted_bytes: state.lanes.iter().map(|lane| lane.admitted_bytes).sum(),
            waiting: state.lanes.iter().map(|lane| lane.waiting.len()).sum(),
        }
    }
}

impl Place {
    /// See [`BulkQueue::admit`]. A transfer that has dropped its permit can be admitted again, ahead of all later ones.
    pub async fn admit(self) -> Result<BulkPermit, QueueFull> {
        let (admitted, queue) = {
            let (mut state, now) = (self.queue.0.lock(), Instant::now());
            if self.class == SizeClass::Small {
                state.last_small_work = Some(now);
            }
            let waiting = state.lanes[self.class as usize].waiting.len();
            if waiting == 0 && state.fits(self.class, self.bytes, now) {
                state.lanes[self.class as usize].admitted_bytes += self.bytes;
                state.update_busy_time(now);
                drop(state);
                return Ok(BulkPermit(self));
            }
            if waiting >= state.limits.waiting_max {
                return Err(QueueFull);
            }
            let (admit, admitted) = oneshot::channel();
            let earlier = state.lanes[self.class as usize].waiting.insert(self.ticket, (self.bytes, admit));
            assert!(earlier.is_none(), "a place is used by one transfer at a time");
            (admitted, state.limits.queue)
        };
        // If this future is dropped, the permit leaves the queue, or returns what it has been granted.
        let permit = BulkPermit(self);
        let _wait = waits::begin(queue);
        admitted.await.expect("only its permit removes a transfer without admitting it");
        Ok(permit)
    }
}

impl BulkPermit {
    /// Records that the resource has transferred `bytes` for this permit.
    pub fn record_progress(&self, bytes: u64) {
        if self.0.class == SizeClass::Small {
            return;
        }
        let (mut state, now) = (self.0.queue.0.lock(), Instant::now());
        state.update_busy_time(now);
        state.sample.bytes += bytes;
        if state.sample.busy >= state.window_time() * WINDOWS_PER_SAMPLE {
            let rate = state.sample.bytes as f64 / state.sample.busy.as_secs_f64();
            state.bytes_per_second = f64::midpoint(state.bytes_per_second, rate);
            (state.sample.bytes, state.sample.busy) = (0, Duration::ZERO);
            state.admit_waiting(now);
        }
    }
}

impl Drop for BulkPermit {
    fn drop(&mut self) {
        let Place { queue, class, ticket, bytes } = &self.0;
        let mut state = queue.0.lock();
        let lane = &mut state.lanes[*class as usize];
        if lane.waiting.remove(ticket).is_none() {
            lane.admitted_bytes -= bytes;
        }
        state.admit_waiting(Instant::now());
    }
}

impl State {
    fn window_time(&self) -> Duration {
        WINDOW_TIME + self.latency_min.unwrap_or_default() * WINDOW_LATENCIES
    }

    fn window_bytes(&self, class: SizeClass, now: Instant) -> u64 {
        let BulkLimits { window_bytes_min, window_bytes_max, undisturbed_factor, .. } = self.limits;
        if class == SizeClass::Small {
            return window_bytes_max;
        }
        let measured = (self.bytes_per_second * self.window_time().as_secs_f64()) as u64;
        let has_small_work = self.last_small_work.is_some_and(|last| now - last < SMALL_WORK_MEMORY);
        let factor = if has_small_work { 1 } else { undisturbed_factor };
        measured.max(window_bytes_min).saturating_mul(factor).min(window_bytes_max)
    }

    fn fits(&self, class: SizeClass, bytes: u64, now: Instant) -> bool {
        let admitted = self.lanes[class as usize].admitted_bytes;
        admitted == 0 || admitted + bytes <= self.window_bytes(class, now)
    }

    fn admit_waiting(&mut self, now: Instant) {
        for class in SizeClass::ALL {
            while let Some((_, &(bytes, _))) = self.lanes[class as usize].waiting.first_key_value()
                && self.fits(class, bytes, now)
                && let Some((_, (_, admit))) = self.lanes[class as usize].waiting.pop_first()
            {
                self.lanes[class as usize].admitted_bytes += bytes;
                // The send fails if the caller is being cancelled. Its permit then returns the bytes.
                let _ = admit.send(());
            }
        }
        self.update_busy_time(now);
    }

    fn update_busy_time(&mut self, now: Instant) {
        if let Some(since) = self.sample.busy_since.take() {
            self.sample.busy += now - since;
        }
        if self.lanes[SizeClass::Medium as usize..].iter().any(|lane| lane.admitted_bytes > 0) {
            self.sample.busy_since = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::join_all;
    use tokio::time::{sleep, sleep_until};

    use super::SizeClass::{Large, Medium, Small};
    use super::*;

    const LIMITS: BulkLimits = BulkLimits {
        queue: Queue::Link,
        window_bytes_min: 2 * MIB,
        window_bytes_max: 1024 * MIB,
        undisturbed_factor: 1,
        waiting_max: 1000,
    };

    fn admit_now(queue: &BulkQueue, class: SizeClass, bytes: u64) -> Option<BulkPermit> {
        queue.admit(class, bytes).now_or_never().map(Result::unwrap)
    }

    #[tokio::test(start_paused = true)]
    async fn smaller_classes_overtake_a_full_window() {
        let queue = BulkQueue::new(LIMITS);
        let _large = admit_now(&queue, Large, 8 * MIB).expect("one transfer is admitted whatever its size");
        assert!(admit_now(&queue, Large, 2 * MIB).is_none());
        let _medium = [(); 2].map(|()| admit_now(&queue, Medium, MIB).unwrap());
        assert!(admit_now(&queue, Medium, MIB).is_none());
        assert!(admit_now(&queue, Small, KIB).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn flood_of_smaller_work_leaves_large_transfers_their_window() {
        let queue = BulkQueue::new(LIMITS);
        let fill = |class, bytes| Vec::from_iter(std::iter::from_fn(|| admit_now(&queue, class, bytes)));
        let _flood = (fill(Small, 128 * KIB), fill(Medium, MIB));
        assert!(admit_now(&queue, Large, 2 * MIB).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_are_bounded_served_in_order_and_removed_on_cancellation() {
        let queue = BulkQueue::new(BulkLimits { waiting_max: 3, ..LIMITS });
        let held = admit_now(&queue, Large, 2 * MIB);
        let mut waiting = [(); 3].map(|()| Box::pin(queue.admit(Large, 2 * MIB)));
        assert!(waiting.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        assert_eq!(queue.admit(Large, 2 * MIB).await.unwrap_err(), QueueFull);
        let [cancelled_waiting, cancelled_admitted, mut last] = waiting;
        drop((cancelled_waiting, held));
        assert!((&mut last).now_or_never().is_none());
        drop(cancelled_admitted);
        drop(last.now_or_never().unwrap().unwrap());
        assert_eq!(queue.load(), BulkLoad::default());
    }

    #[tokio::test(start_paused = true)]
    async fn window_is_wider_while_there_is_no_small_work() {
        let queue = BulkQueue::new(BulkLimits { undisturbed_factor: 4, ..LIMITS });
        let admitted = || Vec::from_iter(std::iter::from_fn(|| admit_now(&queue, Large, 2 * MIB))).len();
        assert_eq!(admitted(), 4);
        queue.record_small_work();
        assert_eq!(admitted(), 1);
        sleep(SMALL_WORK_MEMORY).await;
        assert_eq!(admitted(), 4);
    }

    /// The resource serves one transfer at a time, and each response takes `latency` to arrive.
    #[tokio::test(start_paused = true)]
    async fn window_fills_the_resource_and_bounds_its_backlog() {
        for (mebibytes_per_second, latency_ms) in [(100, 1), (1000, 1), (1000, 50), (100, 25)] {
            let (queue, latency) = (BulkQueue::new(LIMITS), Duration::from_millis(latency_ms));
            let (started, transfer_time) = (Instant::now(), Duration::from_secs(1) / mebibytes_per_second);
            let (idle_at, backlog_max) = (Mutex::new(started), Mutex::new(Duration::ZERO));
            queue.record_latency(latency);
            let client = async |_| {
                for _ in 0..50 {
                    let permit = queue.admit(Medium, MIB).await.unwrap();
                    let begin = (*idle_at.lock()).max(Instant::now());
                    *idle_at.lock() = begin + transfer_time;
                    let backlog = (begin - Instant::now()).max(*backlog_max.lock());
                    *backlog_max.lock() = backlog;
                    sleep_until(begin + transfer_time + latency).await;
                    permit.record_progress(MIB);
                }
            };
            join_all((0..1000).map(client)).await;
            let case = format!("{mebibytes_per_second} MiB/s, {latency:?}: {:?}, {backlog_max:?}", started.elapsed());
            assert!(started.elapsed() < transfer_time * 55_000, "{case}");
            assert!(*backlog_max.lock() <= (WINDOW_TIME + 4 * latency).max(2 * transfer_time), "{case}");
        }
    }
}
