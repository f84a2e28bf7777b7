//! Limits the rate at which repair moves data. A job requests the bytes that it will write before it starts reading.
//!
//! A token bucket refills at the lower of two rates: the operator's limit, and an adaptive limit based on client
//! latency on all nodes ([`adaptive`], [`peers`]). A request is admitted whenever the bucket is not empty and may
//! overdraw it, so that a chunk need not fit; the next request waits until the debt is repaid.
//!
//! For stripes with no redundancy left, the adaptive limit has a higher floor. The operator's limit still applies.

pub mod elsewhere;
pub mod governor;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use cairn_core::latency::{Foreground, Waits};
use cairn_core::{Clock, Elapsed};
use cairn_state_machine::rows::repair::RepairWishesRow;
use serde::{Deserialize, Serialize};

use self::governor::{ANSWERS_MIN, FLOOR_WITHOUT_MARGIN, Governor, Second};

/// The bucket's capacity, as time at the current rate.
const SAVED: Duration = Duration::from_millis(250);

/// How long a waiter sleeps before it checks the bucket again.
const NAP: Duration = Duration::from_millis(100);

/// Interval between samples of client latency.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The priority of a data movement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// One more failure would lose data.
    WithoutMargin,
    /// Everything else.
    Usual,
}

/// The current limits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throttle {
    /// The operator's limit, if any.
    pub bytes_per_second_max: Option<u64>,
    /// Whether the adaptive limit is enabled.
    pub automatic: bool,
    /// The adaptive limit, if any.
    pub bytes_per_second_now: Option<u64>,
    /// Recent client latency during repair, as a percentage of the baseline, if known.
    pub clients_wait_percent: Option<u64>,
}

/// The rate limiter shared by all jobs in this process.
#[derive(Debug)]
pub struct Pace {
    clock: Arc<dyn Clock>,
    foreground: OnceLock<Arc<Foreground>>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    wishes: RepairWishesRow,
    governor: Governor,
    /// The bytes available now. Negative when overdrawn.
    saved: i64,
    filled: Elapsed,
    looked: Elapsed,
    /// The local clients' read and write counts after the last sample.
    answered: [u64; 2],
    moved: u64,
    /// The local clients' latencies in the last sample, for the repair leader to fetch.
    own: Waits,
    /// The latencies reported by other nodes since the last sample.
    others: Waits,
    ended: bool,
}

/// Repair is paused or the daemon is stopping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Halted;

impl Pace {
    /// Creates a limiter with no limit.
    pub fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        let now = clock.elapsed();
        let (wishes, governor) = (RepairWishesRow::default(), Governor::default());
        let (own, others) = (Waits::default(), Waits::default());
        let state = State {
            wishes,
            governor,
            saved: 0,
            filled: now,
            looked: now,
            answered: [0; 2],
            moved: 0,
            own,
            others,
            ended: false,
        };
        Arc::new(Self { clock, foreground: OnceLock::new(), state: Mutex::new(state) })
    }

    /// Sets the source of client latencies. Must be called at most once.
    pub fn give_way_to(&self, foreground: Arc<Foreground>) {
        assert!(self.foreground.set(foreground).is_ok(), "the latency source can be set only once");
    }

    /// Applies the operator's settings.
    pub(crate) fn obey(&self, wishes: RepairWishesRow) {
        self.state().wishes = wishes;
    }

    /// Waits until `bytes` may be written. Fails if repair is paused or stopping; the work is then planned again.
    pub async fn admit(&self, bytes: u64, urgency: Urgency) -> Result<(), Halted> {
        loop {
            match self.try_admit(bytes, urgency)? {
                None => return Ok(()),
                Some(nap) => tokio::time::sleep(nap).await,
            }
        }
    }

    /// Fails all current and future waiters, because the daemon is stopping.
    pub(crate) fn end(&self) {
        self.state().ended = true;
    }

    /// Takes the bytes, or returns how long to wait before trying again.
    fn try_admit(&self, bytes: u64, urgency: Urgency) -> Result<Option<Duration>, Halted> {
        let now = self.clock.elapsed();
        let mut state = self.state();
        if state.ended || state.wishes.paused {
            return Err(Halted);
        }
        self.look(&mut state, now);
        let Some(rate) = state.rate(urgency) else {
            (state.saved, state.filled) = (0, now);
            state.moved += bytes;
            return Ok(None);
        };
        let of = |time: Duration| i64::try_from(u128::from(rate) * time.as_millis() / 1000).unwrap_or(i64::MAX);
        let gained = of(now.since(state.filled));
        if gained > 0 {
            state.saved = state.saved.saturating_add(gained).min(of(SAVED).max(1));
            state.filled = now;
        }
        if state.saved <= 0 {
            return Ok(Some(NAP));
        }
        state.saved = state.saved.saturating_sub_unsigned(bytes);
        state.moved += bytes;
        Ok(None)
    }

    /// Samples client latency if a sample is due. Call this periodically, even when no data is moving.
    pub(crate) fn watch(&self) {
        let now = self.clock.elapsed();
        self.look(&mut self.state(), now);
    }

    fn look(&self, state: &mut State, now: Elapsed) {
        let Some(foreground) = self.foreground.get() else { return };
        let answered = || [&foreground.reads, &foreground.writes].map(|answers| answers.quantiles().count);
        // Sample early only once there are enough requests of one kind. The controller would discard a smaller sample.
        let enough = || answered().iter().zip(state.answered).any(|(&now, then)| now >= then + ANSWERS_MIN);
        let have_come = || state.governor.nobody() && enough();
        if now.since(state.looked) < LOOK_EVERY && !have_come() {
            return;
        }
        (state.looked, state.answered) = (now, answered());
        let (moved, mut waits) = (std::mem::take(&mut state.moved), std::mem::take(&mut state.others));
        let late = waits != Waits::default();
        state.own = foreground.take();
        waits.add(&state.own);
        let (reads, writes) = (waits.reads.quantiles(), waits.writes.quantiles());
        state.governor.look(Second { reads, writes, moved, late });
    }

    /// The local clients' latencies in the latest sample.
    pub fn waits(&self) -> Waits {
        let now = self.clock.elapsed();
        let mut state = self.state();
        self.look(&mut state, now);
        state.own.clone()
    }

    /// Adds latencies reported by other nodes.
    fn hear(&self, others: &Waits) {
        self.state().others.add(others);
    }

    /// The current limits, for status output.
    pub fn throttle(&self) -> Throttle {
        let state = self.state();
        let automatic = !state.wishes.regardless;
        Throttle {
            bytes_per_second_max: state.wishes.bytes_per_second,
            automatic,
            bytes_per_second_now: state.governor.bytes_per_second().filter(|_| automatic),
            clients_wait_percent: state.governor.slowness(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// The effective limit in bytes per second, if any.
    fn rate(&self, urgency: Urgency) -> Option<u64> {
        let clients = self.governor.bytes_per_second().filter(|_| !self.wishes.regardless);
        let clients = match urgency {
            Urgency::WithoutMargin => clients.map(|rate| rate.max(FLOOR_WITHOUT_MARGIN)),
            Urgency::Usual => clients,
        };
        [clients, self.wishes.bytes_per_second].into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::WallTime;
    use tokio::time::Instant;

    use super::*;

    #[derive(Debug)]
    struct Paused(Instant);

    impl Clock for Paused {
        fn wall(&self) -> WallTime {
            WallTime(0)
        }

        fn elapsed(&self) -> Elapsed {
            Elapsed(self.0.elapsed())
        }
    }

    const MIB: u64 = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn remote_client_latency_slows_repair() {
        let pace = Pace::new(Arc::new(Paused(Instant::now())));
        pace.give_way_to(Arc::default());
        let clients = Foreground::default();
        for (second, millis) in [5, 5, 500, 500, 500].into_iter().enumerate() {
            (0..100).for_each(|_| clients.writes.record(Duration::from_millis(millis)));
            pace.hear(&clients.take());
            if second > 1 {
                pace.admit(MIB, Urgency::Usual).await.unwrap();
            }
            tokio::time::sleep(LOOK_EVERY).await;
            pace.watch();
        }
        let throttle = pace.throttle();
        assert!(throttle.clients_wait_percent > Some(1000), "{throttle:?}");
        assert!(throttle.bytes_per_second_now.is_some_and(|now| now < 5 * MIB), "{throttle:?}");
        assert_eq!(pace.waits(), Waits::default(), "remote latencies are not reported as local");
    }

    #[tokio::test(start_paused = true)]
    async fn few_clients_with_mixed_requests_are_detected() {
        let pace = Pace::new(Arc::new(Paused(Instant::now())));
        let clients = Arc::new(Foreground::default());
        pace.give_way_to(clients.clone());
        for _ in 0..60 {
            for answers in [&clients.reads, &clients.writes] {
                (0..3).for_each(|_| answers.record(Duration::from_millis(5)));
            }
            pace.try_admit(1, Urgency::Usual).unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert!(pace.throttle().bytes_per_second_now.is_some(), "{:?}", pace.throttle());
    }

    async fn takes(pace: &Pace, chunks: u64, urgency: Urgency) -> Duration {
        let began = Instant::now();
        for _ in 0..chunks {
            pace.admit(4 * MIB, urgency).await.unwrap();
        }
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn operator_limit_is_enforced() {
        let pace = Pace::new(Arc::new(Paused(Instant::now())));
        assert_eq!(takes(&pace, 1000, Urgency::Usual).await, Duration::ZERO, "no limit is set");
        pace.obey(RepairWishesRow { bytes_per_second: Some(40 * MIB), ..RepairWishesRow::default() });
        for urgency in [Urgency::Usual, Urgency::WithoutMargin] {
            let took = takes(&pace, 100, urgency).await.as_secs_f64();
            assert!((9.0..=11.5).contains(&took), "400 MiB at 40 MiB/s took {took} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_clients_throttle_all_but_critical_repair() {
        let pace = Pace::new(Arc::new(Paused(Instant::now())));
        let clients = Arc::new(Foreground::default());
        pace.give_way_to(clients.clone());
        let answer = |millis| (0..100).for_each(|_| clients.reads.record(Duration::from_millis(millis)));
        answer(5);
        tokio::time::sleep(LOOK_EVERY).await;
        pace.watch();
        for _ in 0..20 {
            pace.admit(4 * MIB, Urgency::WithoutMargin).await.unwrap();
            answer(500);
            tokio::time::sleep(LOOK_EVERY).await;
            pace.watch();
        }
        let throttle = pace.throttle();
        assert!(throttle.automatic && throttle.clients_wait_percent > Some(1000), "{throttle:?}");
        assert!(throttle.bytes_per_second_now.is_some_and(|now| now < 5 * MIB), "{throttle:?}");
        assert!(takes(&pace, 16, Urgency::WithoutMargin).await < Duration::from_secs(3));
        pace.obey(RepairWishesRow { regardless: true, ..RepairWishesRow::default() });
        assert_eq!(takes(&pace, 100, Urgency::Usual).await, Duration::ZERO, "the adaptive limit is disabled");
        pace.obey(RepairWishesRow { paused: true, ..RepairWishesRow::default() });
        assert_eq!(pace.admit(1, Urgency::WithoutMargin).await, Err(Halted));
    }
}
