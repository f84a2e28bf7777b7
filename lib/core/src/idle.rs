//! Tracks whether a standalone server has work, so that an idle one uses little CPU and lets its disks sleep.
//!
//! ```text
//! no wake-up for a second            all polling loops run together, once in ten seconds
//! idle: no activity for 30 s         sessions are renewed in the log once an hour
//! dormant: idle, no entry for 15 s   periodic work that may read a drive waits for the next entry
//! ```
//! Every log entry is a wake-up, and every change of the metadata is activity.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::lock::Mutex;

/// Polls are not delayed for this long after a wake-up. A loop that was busy during the wake-up thus still reacts to it.
const WAKE_DURATION: Duration = Duration::from_secs(1);

/// The longest that a polling loop is delayed while the server has no work.
const TICK_SECONDS: u64 = 10;

/// The time without activity after which the server is idle. It is long enough to back up the last change, and for the session
/// renewals that follow.
const IDLE_AFTER: Duration = Duration::from_secs(30);

/// An idle server is dormant after this long without a log entry. This exceeds [`TICK_SECONDS`], so that each polling loop runs
/// once after an entry, while the disks still spin.
const DORMANT_AFTER: Duration = Duration::from_secs(15);

/// Clones share state. The default is for a cluster node: it is never idle and delays nothing.
#[derive(Debug, Clone, Default)]
pub struct IdleTracker(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    first_tick: Instant,
    last: Mutex<LastEvents>,
    woken: Notify,
}

#[derive(Debug, Clone, Copy)]
struct LastEvents {
    wake: Instant,
    entry: Instant,
    activity: Instant,
}

impl IdleTracker {
    pub fn standalone() -> Self {
        let now = Instant::now();
        let last = Mutex::new(LastEvents { wake: now, entry: now, activity: now });
        Self(Some(Arc::new(Shared { first_tick: now, last, woken: Notify::new() })))
    }

    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Wakes all polling loops that are being delayed. This alone causes no disk I/O.
    pub fn wake(&self) {
        self.wake_and(|_| {});
    }

    /// Records that a log entry was applied. `is_change` is whether it changed the metadata, which counts as activity.
    pub fn record_entry(&self, is_change: bool) {
        self.wake_and(|last| {
            last.entry = last.wake;
            if is_change {
                last.activity = last.wake;
            }
        });
    }

    /// Ends the idle state, so that session renewals resume and keep the time in the operation log current.
    pub fn record_activity(&self) {
        self.wake_and(|last| last.activity = last.wake);
    }

    fn wake_and(&self, update: impl FnOnce(&mut LastEvents)) {
        let Some(shared) = &self.0 else { return };
        let mut last = shared.last.lock();
        last.wake = Instant::now();
        update(&mut last);
        drop(last);
        shared.woken.notify_waiters();
    }

    fn since(&self, event: fn(&LastEvents) -> Instant) -> Duration {
        self.0.as_ref().map_or(Duration::ZERO, |shared| event(&shared.last.lock()).elapsed())
    }

    /// The time since a log entry was last applied. Always zero on a cluster node, where session renewals never stop.
    pub fn since_last_entry(&self) -> Duration {
        self.since(|last| last.entry)
    }

    pub fn delays_polls(&self) -> bool {
        self.since(|last| last.wake) > WAKE_DURATION
    }

    pub fn is_idle(&self) -> bool {
        self.since(|last| last.activity) >= IDLE_AFTER
    }

    pub fn is_dormant(&self) -> bool {
        self.is_idle() && self.since_last_entry() >= DORMANT_AFTER
    }

    /// Pauses a polling loop for `interval`. While polls are delayed, the pause lasts until the next multiple of `TICK_SECONDS`,
    /// at which all loops run together, or until a wake-up.
    pub async fn sleep(&self, interval: Duration) {
        let Some(shared) = &self.0 else { return tokio::time::sleep(interval).await };
        let due = Instant::now() + interval;
        // Register before the check, so that no wake-up is lost.
        let woken = shared.woken.notified();
        if self.delays_polls() {
            let seconds = ((due - shared.first_tick).as_secs() + 1).next_multiple_of(TICK_SECONDS);
            timeout_at(shared.first_tick + Duration::from_secs(seconds), woken).await.unwrap_or_default();
        }
        sleep_until(due).await;
    }

    /// Waits only for the extra delay that [`Self::sleep`] adds. For a loop that has its own timer.
    pub async fn delay_poll(&self) {
        if self.delays_polls() {
            self.sleep(Duration::ZERO).await;
        }
    }

    pub async fn wait_while_dormant(&self) {
        while self.is_dormant() {
            self.sleep(WAKE_DURATION).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(2);

    async fn seconds_of_pause(idle: &IdleTracker) -> u64 {
        let started = Instant::now();
        idle.sleep(INTERVAL).await;
        started.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn polls_move_to_the_ticks() {
        let idle = IdleTracker::standalone();
        for expected in [2, 8, 10, 10] {
            assert_eq!(seconds_of_pause(&idle).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wake_up_ends_the_delay_but_not_the_interval() {
        for (wake_after, expected) in [(1, 2), (5, 5)] {
            let idle = IdleTracker::standalone();
            sleep(IDLE_AFTER).await;
            let waking = async {
                sleep(Duration::from_secs(wake_after)).await;
                idle.wake();
            };
            assert_eq!(tokio::join!(seconds_of_pause(&idle), waking).0, expected);
            assert!(idle.is_dormant());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn cluster_node_is_never_idle() {
        let idle = IdleTracker::default();
        sleep(2 * IDLE_AFTER).await;
        assert!(!idle.is_idle());
        assert_eq!(seconds_of_pause(&idle).await, 2);
    }
}
