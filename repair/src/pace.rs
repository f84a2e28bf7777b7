//! How fast repair may move data. Whoever moves asks before it reads, with the bytes that it will write.
//!
//! A bucket of bytes fills at the lesser of two rates: what an operator allows, and what clients allow by how long they wait
//! ([`governor`]). Whoever finds it not empty goes on and may overdraw it, so that a chunk need not fit; the next one
//! waits until that is paid back.
//!
//! Where there are other nodes, their clients count like this one's ([`elsewhere`]).
//!
//! What survives no further loss has a floor below which clients are not given way to. An operator's bound holds for it too.

pub mod elsewhere;
pub mod governor;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use cairn_core::latency::{Foreground, Waits};
use cairn_core::{Clock, Elapsed};
use cairn_state_machine::rows::repair::RepairWishesRow;
use serde::{Deserialize, Serialize};

use self::governor::{ANSWERS_MIN, FLOOR_WITHOUT_MARGIN, Governor, Second};

/// So much of a second's bytes may be saved up.
const SAVED: Duration = Duration::from_millis(250);

/// The longest that somebody sleeps before the rates are looked at again.
const NAP: Duration = Duration::from_millis(100);

/// How often clients' waits are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How urgent it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// The next loss costs data.
    WithoutMargin,
    /// Everything else.
    Usual,
}

/// How fast it goes at the moment, and why.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throttle {
    /// What an operator allows in a second; none for no bound.
    pub bytes_per_second_max: Option<u64>,
    /// Whether clients are given way to.
    pub automatic: bool,
    /// What clients allow in a second; none for no bound.
    pub bytes_per_second_now: Option<u64>,
    /// How much longer than usual clients waited lately while data moved, in hundredths; none where that is not known.
    pub clients_wait_percent: Option<u64>,
}

/// Shared by everyone who moves data in this process.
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
    /// What may be written now; less than nothing when that was overdrawn.
    saved: i64,
    filled: Elapsed,
    looked: Elapsed,
    /// How many reads and writes clients of this node had had answered by then.
    answered: [u64; 2],
    moved: u64,
    /// What clients of this node waited in the last second that was looked at, for nodes that ask.
    own: Waits,
    /// What clients of others have waited since then, as far as was heard.
    others: Waits,
    ended: bool,
}

/// Nothing is moved: an operator has paused repair, or the daemon ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Halted;

impl Pace {
    /// As fast as it goes, until somebody says otherwise.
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

    /// From now on these clients are given way to. To be said once.
    pub fn give_way_to(&self, foreground: Arc<Foreground>) {
        assert!(self.foreground.set(foreground).is_ok(), "one process has one gateway");
    }

    /// What an operator wishes.
    pub(crate) fn obey(&self, wishes: RepairWishesRow) {
        self.state().wishes = wishes;
    }

    /// Waits until so many bytes may be written. Not while nothing is to move, and not behind the end: then what was planned is
    /// left, and planned again.
    pub async fn admit(&self, bytes: u64, urgency: Urgency) -> Result<(), Halted> {
        loop {
            match self.try_admit(bytes, urgency)? {
                None => return Ok(()),
                Some(nap) => tokio::time::sleep(nap).await,
            }
        }
    }

    /// Nobody waits any more: the daemon ends.
    pub(crate) fn end(&self) {
        self.state().ended = true;
    }

    /// Takes the bytes, or says when to ask again.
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

    /// Looks at how long clients wait, when it is time. To be called now and then, also while nothing moves.
    pub(crate) fn watch(&self) {
        let now = self.clock.elapsed();
        self.look(&mut self.state(), now);
    }

    fn look(&self, state: &mut State, now: Elapsed) {
        let Some(foreground) = self.foreground.get() else { return };
        let answered = || [&foreground.reads, &foreground.writes].map(|answers| answers.quantiles().count);
        // As many of one kind as the governor wants to see: a look at fewer would forget them.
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

    /// What clients of this node have waited lately: a second, or since somebody asked last.
    pub fn waits(&self) -> Waits {
        let now = self.clock.elapsed();
        let mut state = self.state();
        self.look(&mut state, now);
        state.own.clone()
    }

    /// Clients of another node have waited so long.
    fn hear(&self, others: &Waits) {
        self.state().others.add(others);
    }

    /// For people.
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
    /// Bytes in a second; none for no bound.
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
    async fn clients_of_other_nodes_are_given_way_to_as_well() {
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
        assert_eq!(pace.waits(), Waits::default(), "these are others, and nobody is told of them twice");
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_clients_who_read_and_write_are_seen() {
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
    async fn what_an_operator_allows_is_not_passed() {
        let pace = Pace::new(Arc::new(Paused(Instant::now())));
        assert_eq!(takes(&pace, 1000, Urgency::Usual).await, Duration::ZERO, "nobody has said anything");
        pace.obey(RepairWishesRow { bytes_per_second: Some(40 * MIB), ..RepairWishesRow::default() });
        for urgency in [Urgency::Usual, Urgency::WithoutMargin] {
            let took = takes(&pace, 100, urgency).await.as_secs_f64();
            assert!((9.0..=11.5).contains(&took), "400 MiB at 40 MiB/s took {took} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn clients_are_given_way_to_and_the_last_copy_is_not_kept_waiting() {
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
        assert_eq!(takes(&pace, 100, Urgency::Usual).await, Duration::ZERO, "an operator said so");
        pace.obey(RepairWishesRow { paused: true, ..RepairWishesRow::default() });
        assert_eq!(pace.admit(1, Urgency::WithoutMargin).await, Err(Halted));
    }
}
