//! Memory that requests may hold, counted before it is taken.
//!
//! A reservation is granted whole or waited for. No request waits here while it holds memory of the same budget (invariant 14): a
//! stream hands its reservation to work that ends by itself, and only then requests the next one. Reading, writing, parsing and
//! buffered responses have a budget each, so that none starves another.
//!
//! - `usage`: the share of an access key, and the smaller one of all anonymous requests
//! - `state`: waiting requests are served in order of how little their key holds, then their source address; those of one client in
//!   order of arrival
//! - `eviction`: memory is taken back from slow clients when others wait for it

mod eviction;
mod state;
mod usage;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_core::units::MIB;
use cairn_metadata::authorship;
use tokio::sync::oneshot;

use self::state::{Claim, State};
use self::usage::Client;
use crate::transfer;

/// A budget of bytes. Cheap to clone.
#[derive(Debug, Clone)]
pub struct MemoryBudget {
    state: Arc<Mutex<State>>,
    patience: Duration,
}

/// Bytes that were reserved. They go back when it is dropped.
pub struct Reservation {
    state: Arc<Mutex<State>>,
    id: u64,
}

impl core::fmt::Debug for Reservation {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "Reservation({})", self.id)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        lock(&self.state).remove(self.id);
    }
}

/// Nothing became free for as long as a request is kept waiting. Nothing happened yet: the client may try again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no memory became free in time")]
pub struct OutOfMemory;

/// The least that a budget has: room for several extents of the smallest size, which is what a full budget still gives, and
/// for a request that is taken whole.
pub const BUDGET_BYTES_MIN: u64 = 32 * MIB;

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A claim on behalf of the request that this task is handling.
fn claim(bytes: u64) -> Claim {
    let transfer = transfer::current();
    let client = Client { key: authorship::author(), source: transfer.as_ref().and_then(|transfer| transfer.source()) };
    Claim { client, bytes, transfer: transfer.as_ref().map(Arc::downgrade).unwrap_or_default() }
}

impl MemoryBudget {
    /// A budget of so many bytes, at least [`BUDGET_BYTES_MIN`]. A request waits no longer than `patience`.
    pub fn new(total: u64, patience: Duration) -> Self {
        Self { state: Arc::new(Mutex::new(State::new(total.max(BUDGET_BYTES_MIN)))), patience }
    }

    /// Reserves bytes, waiting if necessary. More than the share of the request's key is cut down to that share, or it could never
    /// be granted.
    pub async fn reserve(&self, bytes: u64) -> Result<Reservation, OutOfMemory> {
        let mut claim = claim(bytes);
        let (reservation, granted) = {
            let mut state = lock(&self.state);
            claim.bytes = bytes.min(state.usage.share(&claim.client.key));
            if state.is_available(&claim) {
                return Ok(self.reservation(state.grant(claim)));
            }
            let (grant, granted) = oneshot::channel();
            (self.reservation(state.enqueue(claim, grant)), granted)
        };
        match tokio::time::timeout(self.patience, granted).await {
            Ok(Ok(())) => Ok(reservation),
            Ok(Err(_)) | Err(_) => Err(OutOfMemory),
        }
    }

    /// Like [`Self::reserve`], but returns `None` instead of waiting.
    pub fn try_reserve(&self, bytes: u64) -> Option<Reservation> {
        let mut claim = claim(bytes);
        let mut state = lock(&self.state);
        claim.bytes = bytes.min(state.usage.share(&claim.client.key));
        state.is_available(&claim).then(|| self.reservation(state.grant(claim)))
    }

    /// Reserves bytes for what only makes a request quicker: none unless half of the budget stays free for those who cannot do
    /// without. Never waits, so whoever holds memory already may ask as well.
    pub fn spare(&self, bytes: u64) -> Option<Reservation> {
        let claim = claim(bytes);
        let mut state = lock(&self.state);
        let available = state.is_available(&claim) && state.usage.free - bytes >= state.usage.total / 2;
        available.then(|| self.reservation(state.grant(claim)))
    }

    fn reservation(&self, id: u64) -> Reservation {
        Reservation { state: Arc::clone(&self.state), id }
    }

    /// Cancels requests whose memory other clients are waiting for, and returns their number. Called once per `interval`.
    pub fn reclaim(&self, interval: Duration) -> u64 {
        let victims = lock(&self.state).victims(interval, self.patience / 4);
        victims.iter().for_each(|victim| victim.cancel());
        victims.len() as u64
    }

    /// How much is free at the moment: a hint, for choosing a size.
    pub fn free(&self) -> u64 {
        lock(&self.state).usage.free
    }

    /// How much is reserved at the moment.
    pub fn reserved(&self) -> u64 {
        let usage = &lock(&self.state).usage;
        usage.total - usage.free
    }

    /// A size between two bounds that leaves room for others: one of so many shares of what is free, in whole multiples
    /// of the smaller bound.
    pub fn share(&self, shares: u64, least: u64, most: u64) -> u64 {
        let (key, usage) = (authorship::author(), &lock(&self.state).usage);
        let free = if usage::is_anonymous(&key) { usage.free.min(usage.allowance(&key)) } else { usage.free };
        let share = free / shares;
        (share - share % least).clamp(least, most)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn reserve_as(
        budget: &MemoryBudget,
        key: &'static str,
        bytes: u64,
    ) -> impl Future<Output = Result<Reservation, OutOfMemory>> {
        authorship::of_request(async move {
            authorship::sign(key);
            budget.reserve(bytes).await
        })
    }

    #[tokio::test]
    async fn anonymous_requests_exceed_their_small_share_only_while_half_is_free() {
        let budget = MemoryBudget::new(64 * MIB, Duration::from_secs(60));
        let anonymous = || std::iter::from_fn(|| reserve_as(&budget, "", MIB).now_or_never()).collect::<Vec<_>>();
        assert_eq!(anonymous().len(), 32);
        let _held = reserve_as(&budget, "user", 40 * MIB).await.unwrap();
        assert_eq!(anonymous().len(), 8);
    }

    #[tokio::test]
    async fn the_key_that_holds_least_is_served_first() {
        let budget = MemoryBudget::new(64 * MIB, Duration::from_secs(60));
        let _held = (reserve_as(&budget, "a", 30 * MIB).await, reserve_as(&budget, "b", 30 * MIB).await);
        let last = reserve_as(&budget, "b", 4 * MIB).await;
        let mut earlier = Box::pin(reserve_as(&budget, "a", 4 * MIB));
        let mut later = Box::pin(reserve_as(&budget, "c", 4 * MIB));
        assert!((&mut earlier).now_or_never().is_none() && (&mut later).now_or_never().is_none());
        drop(last);
        let granted = later.now_or_never().unwrap().unwrap();
        assert!((&mut earlier).now_or_never().is_none());
        drop(granted);
        earlier.now_or_never().unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn reservations_are_whole_and_come_back() {
        let budget = MemoryBudget::new(64 * MIB, Duration::from_secs(1));
        let held = budget.reserve(40 * MIB).await.unwrap();
        assert_eq!(budget.reserve(30 * MIB).await.unwrap_err(), OutOfMemory);
        assert_eq!(budget.free(), 24 * MIB, "who gave up holds nothing");
        drop(held);
        drop(budget.reserve(1 << 40).await.unwrap());
        assert_eq!(budget.free(), 64 * MIB);
    }

    #[tokio::test(start_paused = true)]
    async fn one_who_asks_for_everything_leaves_room_for_the_others() {
        let budget = MemoryBudget::new(64 * MIB, Duration::from_secs(1));
        let asked = |key: &'static str, bytes| {
            let budget = budget.clone();
            authorship::of_request(async move {
                authorship::sign(key);
                budget.reserve(bytes).await
            })
        };
        let greedy = asked("greedy", 1 << 40).await.unwrap();
        assert_eq!(asked("greedy", MIB).await.unwrap_err(), OutOfMemory, "its share is used up");
        let modest = asked("modest", 16 * MIB).await.unwrap();
        assert_eq!(budget.free(), 0);
        drop((greedy, modest));
        drop(asked("greedy", 48 * MIB).await.unwrap());
        assert_eq!(budget.free(), 64 * MIB);
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_request_is_not_overtaken() {
        let budget = MemoryBudget::new(64 * MIB, Duration::from_secs(60));
        let first = budget.reserve(40 * MIB).await.unwrap();
        let large = tokio::spawn({
            let budget = budget.clone();
            async move { budget.reserve(30 * MIB).await.map(|_| ()) }
        });
        tokio::task::yield_now().await;
        let small = tokio::spawn({
            let budget = budget.clone();
            async move { budget.reserve(MIB).await.map(|_| ()) }
        });
        tokio::task::yield_now().await;
        assert!(!small.is_finished(), "the small one came later and waits its turn");
        drop(first);
        large.await.unwrap().unwrap();
        small.await.unwrap().unwrap();
    }

    #[test]
    fn what_can_be_spared_leaves_half_to_others() {
        let budget = MemoryBudget::new(64 * MIB, Duration::ZERO);
        let spared = budget.spare(20 * MIB).unwrap();
        assert!(budget.spare(13 * MIB).is_none());
        assert_eq!(budget.free(), 44 * MIB, "who was refused holds nothing");
        let rest = budget.spare(12 * MIB).unwrap();
        assert!(budget.spare(1).is_none());
        drop((spared, rest));
        assert!(budget.spare(1 << 40).is_none());
        assert_eq!(budget.free(), 64 * MIB);
    }

    #[tokio::test]
    async fn a_share_shrinks_as_the_budget_fills() {
        let budget = MemoryBudget::new(256 * MIB, Duration::ZERO);
        assert_eq!(budget.share(8, MIB, 16 * MIB), 16 * MIB);
        let _held = (reserve_as(&budget, "a", 100 * MIB).await, reserve_as(&budget, "b", 100 * MIB).await);
        assert_eq!(budget.share(8, MIB, 16 * MIB), 7 * MIB);
        let _more = reserve_as(&budget, "c", 55 * MIB).await;
        assert_eq!(budget.share(8, MIB, 16 * MIB), MIB);
    }
}
