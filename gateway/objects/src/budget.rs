//! Memory budgets: a request reserves memory before it allocates it.
//!
//! A reservation is granted in full or waits. No request waits here while it holds memory of the same budget (invariant
//! 14): a stream hands its reservation to work that completes independently, and only then requests the next one.
//! Downloads, large uploads, other request bodies, parsing and buffered responses have a budget each, so that none
//! starves another.
//!
//! - `usage`: the share of an access key, and the smaller share of all anonymous requests
//! - `state`: the wait queue, ordered by how little the key holds, then how little the source address holds, then
//!   arrival
//! - `eviction`: reclaims memory from slow clients when others wait for it

mod eviction;
mod state;
mod usage;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_core::units::MIB;
use cairn_metadata::principal;
use tokio::sync::oneshot;

pub use self::state::Contention;
use self::state::{Claim, State};
use self::usage::BudgetClient;
use crate::transfer;

/// A budget of bytes. Cheap to clone.
#[derive(Debug, Clone)]
pub struct MemoryBudget {
    state: Arc<Mutex<State>>,
    timeout: Duration,
}

/// Reserved bytes, which are released on drop.
pub struct Reservation {
    state: Arc<Mutex<State>>,
    id: u64,
}

impl core::fmt::Debug for Reservation {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "Reservation({})", self.id)
    }
}

impl Reservation {
    pub(crate) fn contention(&self) -> Contention {
        lock(&self.state).contention(self.id)
    }

    /// Sets whether its request may be cancelled to reclaim it. That is needless while it will be released soon anyway.
    pub(crate) fn set_evictable(&self, is_evictable: bool) {
        lock(&self.state).set_evictable(self.id, is_evictable);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        lock(&self.state).remove(self.id);
    }
}

/// The reservation timed out. Nothing has been changed, so the client may retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("timed out waiting for memory")]
pub struct OutOfMemory;

/// The smallest budget. It holds two full extents with their parity, or one fully buffered request.
pub const BUDGET_BYTES_MIN: u64 = 32 * MIB;

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A claim on behalf of the request that this task is handling.
fn claim(bytes: u64) -> Claim {
    let transfer = transfer::current();
    let client =
        BudgetClient { key: principal::current(), source: transfer.as_ref().and_then(|transfer| transfer.source()) };
    Claim { client, bytes, transfer: transfer.as_ref().map(Arc::downgrade).unwrap_or_default() }
}

impl MemoryBudget {
    /// Creates a budget of `total` bytes, at least [`BUDGET_BYTES_MIN`]. Reservations wait for at most `timeout`.
    pub fn new(total: u64, timeout: Duration) -> Self {
        Self { state: Arc::new(Mutex::new(State::new(total.max(BUDGET_BYTES_MIN)))), timeout }
    }

    /// Reserves bytes, waiting if necessary. More than the share of the request's key is cut down to that share, or it could never
    /// be granted.
    pub async fn reserve(&self, bytes: u64) -> Result<Reservation, OutOfMemory> {
        self.reserve_within(bytes, self.timeout).await
    }

    pub(crate) async fn reserve_within(&self, bytes: u64, timeout: Duration) -> Result<Reservation, OutOfMemory> {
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
        match tokio::time::timeout(timeout, granted).await {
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

    /// Reserves bytes for optional work such as read-ahead, but only if half of the budget stays free. It never waits,
    /// so the caller may already hold a reservation.
    pub fn try_reserve_optional(&self, bytes: u64) -> Option<Reservation> {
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
        let victims = lock(&self.state).victims(interval, self.timeout / 4);
        victims.iter().for_each(|victim| victim.cancel());
        victims.len() as u64
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The largest reservation of the current request's key.
    pub(crate) fn share(&self) -> u64 {
        lock(&self.state).usage.share(&principal::current())
    }

    /// The number of free bytes. Only a hint, because it can change at any time.
    pub fn free(&self) -> u64 {
        lock(&self.state).usage.free
    }

    pub fn reserved(&self) -> u64 {
        let usage = &lock(&self.state).usage;
        usage.total - usage.free
    }

    /// Suggests a buffer size: the free memory divided by `shares`, rounded down to a multiple of `min` and clamped to
    /// `min..=max`.
    pub fn suggested_size(&self, shares: u64, min: u64, max: u64) -> u64 {
        let (key, usage) = (principal::current(), &lock(&self.state).usage);
        let free = if usage::is_anonymous(&key) { usage.free.min(usage.allowance(&key)) } else { usage.free };
        let size = free / shares;
        (size - size % min).clamp(min, max)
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
        principal::request_scope(async move {
            principal::set(key);
            budget.reserve(bytes).await
        })
    }

    #[tokio::test]
    async fn anonymous_requests_exceed_share_only_while_half_is_free() {
        let budget = MemoryBudget::new(64 * MIB, Duration::from_secs(60));
        let anonymous = || std::iter::from_fn(|| reserve_as(&budget, "", MIB).now_or_never()).collect::<Vec<_>>();
        assert_eq!(anonymous().len(), 32);
        let _held = reserve_as(&budget, "user", 40 * MIB).await.unwrap();
        assert_eq!(anonymous().len(), 8);
    }

    #[tokio::test]
    async fn key_with_least_usage_is_served_first() {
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
    async fn reservations_are_atomic_and_released_on_drop() {
        let budget = MemoryBudget::new(64 * MIB, Duration::from_secs(1));
        let held = budget.reserve(40 * MIB).await.unwrap();
        assert_eq!(budget.reserve(30 * MIB).await.unwrap_err(), OutOfMemory);
        assert_eq!(budget.free(), 24 * MIB, "a timed-out reservation holds nothing");
        drop(held);
        drop(budget.reserve(1 << 40).await.unwrap());
        assert_eq!(budget.free(), 64 * MIB);
    }

    #[tokio::test(start_paused = true)]
    async fn one_key_cannot_exhaust_budget() {
        let budget = MemoryBudget::new(64 * MIB, Duration::from_secs(1));
        let reserve = |key: &'static str, bytes| {
            let budget = budget.clone();
            principal::request_scope(async move {
                principal::set(key);
                budget.reserve(bytes).await
            })
        };
        let greedy = reserve("greedy", 1 << 40).await.unwrap();
        assert_eq!(reserve("greedy", MIB).await.unwrap_err(), OutOfMemory, "its share is used up");
        let modest = reserve("modest", 16 * MIB).await.unwrap();
        assert_eq!(budget.free(), 0);
        drop((greedy, modest));
        drop(reserve("greedy", 48 * MIB).await.unwrap());
        assert_eq!(budget.free(), 64 * MIB);
    }

    #[tokio::test(start_paused = true)]
    async fn large_reservation_is_not_overtaken() {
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
        assert!(!small.is_finished(), "the later, smaller reservation waits in line");
        drop(first);
        large.await.unwrap().unwrap();
        small.await.unwrap().unwrap();
    }

    #[test]
    fn optional_reservations_leave_half_free() {
        let budget = MemoryBudget::new(64 * MIB, Duration::ZERO);
        let optional = budget.try_reserve_optional(20 * MIB).unwrap();
        assert!(budget.try_reserve_optional(13 * MIB).is_none());
        assert_eq!(budget.free(), 44 * MIB, "a rejected reservation holds nothing");
        let rest = budget.try_reserve_optional(12 * MIB).unwrap();
        assert!(budget.try_reserve_optional(1).is_none());
        drop((optional, rest));
        assert!(budget.try_reserve_optional(1 << 40).is_none());
        assert_eq!(budget.free(), 64 * MIB);
    }

    #[tokio::test]
    async fn suggested_size_shrinks_as_budget_fills() {
        let budget = MemoryBudget::new(256 * MIB, Duration::ZERO);
        assert_eq!(budget.suggested_size(8, MIB, 16 * MIB), 16 * MIB);
        let _held = (reserve_as(&budget, "a", 100 * MIB).await, reserve_as(&budget, "b", 100 * MIB).await);
        assert_eq!(budget.suggested_size(8, MIB, 16 * MIB), 7 * MIB);
        let _more = reserve_as(&budget, "c", 55 * MIB).await;
        assert_eq!(budget.suggested_size(8, MIB, 16 * MIB), MIB);
    }
}
