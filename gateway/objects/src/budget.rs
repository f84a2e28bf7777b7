//! Memory budgets: a request reserves memory before it allocates it.
//!
//! A reservation is granted in full or waits. No request waits here while it holds memory of the same budget (invariant
//! 14): a stream hands its reservation to work that completes independently, and only then requests the next one.
//! Downloads, large uploads, other request bodies, parsing and buffered responses have a budget each, so that none
//! starves another.
//!
//! - `usage`: the limits of an account, of a user or role, and of all anonymous requests; the pool for small requests
//! - `state`: the wait queue, ordered by how little the request's [`Share`] holds, then by arrival
//! - `eviction`: reclaims memory from slow clients when others wait for it
//! - `overdue`: reclaims it from any large holder when a request would otherwise time out

mod eviction;
mod overdue;
mod state;
mod usage;

use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::share::{Share, ShareAccount};
use cairn_core::units::MIB;
use cairn_core::waits::{self, Queue};
use tokio::sync::oneshot;

pub use self::state::Contention;
use self::state::{Claim, Pool, State};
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

cairn_core::opaque_debug!(Reservation, id);

impl Reservation {
    /// Releases all but `bytes`. A reservation never grows.
    pub fn shrink(&self, bytes: u64) {
        self.state.lock().shrink(self.id, bytes);
    }

    pub(crate) fn contention(&self) -> Contention {
        self.state.lock().contention(self.id)
    }

    /// Sets whether the owning request may be cancelled to reclaim this memory. Pass false while the memory is about to be
    /// released anyway.
    pub(crate) fn set_evictable(&self, is_evictable: bool) {
        self.state.lock().set_evictable(self.id, is_evictable);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.state.lock().remove(self.id);
    }
}

/// The reservation timed out. Nothing has been changed, so the client may retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("timed out waiting for memory")]
pub struct OutOfMemory;

/// The smallest budget. It holds two full extents with their parity, or one fully buffered request.
pub const BUDGET_BYTES_MIN: u64 = 32 * MIB;

/// Describes a request for `bytes`, with the share and the transfer of the S3 request that this task is handling.
fn claim(bytes: u64) -> Claim {
    let transfer = transfer::current();
    let client = transfer.as_ref().map_or(Share::SERVER, |transfer| transfer.share());
    Claim { client, bytes, transfer: transfer.as_ref().map(transfer::Transfer::owner).unwrap_or_default() }
}

impl MemoryBudget {
    /// Creates a budget of `total` bytes, at least [`BUDGET_BYTES_MIN`]. Reservations wait for at most `timeout`.
    pub fn new(total: u64, timeout: Duration) -> Self {
        Self { state: Arc::new(Mutex::new(State::new(total.max(BUDGET_BYTES_MIN), timeout))), timeout }
    }

    /// Reserves bytes, waiting if necessary. An amount above the limit of a user or role could never be granted, so it is reduced
    /// to that limit.
    pub async fn reserve(&self, bytes: u64) -> Result<Reservation, OutOfMemory> {
        self.reserve_within(bytes, self.timeout).await
    }

    pub(crate) async fn reserve_within(&self, bytes: u64, timeout: Duration) -> Result<Reservation, OutOfMemory> {
        let mut claim = claim(bytes);
        let (reservation, granted) = {
            let mut state = self.state.lock();
            claim.bytes = bytes.min(state.usage.entity_limit(claim.client));
            if let Some(pool) = state.available(&claim) {
                return Ok(self.reservation(state.grant(claim, pool)));
            }
            let (grant, granted) = oneshot::channel();
            (self.reservation(state.enqueue(claim, grant)), granted)
        };
        let _wait = waits::begin(Queue::Memory);
        match tokio::time::timeout(timeout, granted).await {
            Ok(Ok(())) => Ok(reservation),
            Ok(Err(_)) | Err(_) => Err(OutOfMemory),
        }
    }

    /// Like [`Self::reserve`], but returns `None` instead of waiting.
    pub fn try_reserve(&self, bytes: u64) -> Option<Reservation> {
        let mut claim = claim(bytes);
        let mut state = self.state.lock();
        claim.bytes = bytes.min(state.usage.entity_limit(claim.client));
        state.available(&claim).map(|pool| self.reservation(state.grant(claim, pool)))
    }

    /// Reserves bytes for optional work such as read-ahead, but only if half of the budget stays free. It never waits,
    /// so the caller may already hold a reservation.
    pub fn try_reserve_optional(&self, bytes: u64) -> Option<Reservation> {
        let claim = claim(bytes);
        let mut state = self.state.lock();
        let fits = !state.is_contended(claim.client) && state.usage.fits(claim.client, bytes);
        let available = fits && state.usage.free - bytes >= state.usage.total / 2;
        available.then(|| self.reservation(state.grant(claim, Pool::Main)))
    }

    fn reservation(&self, id: u64) -> Reservation {
        Reservation { state: Arc::clone(&self.state), id }
    }

    /// Cancels requests whose memory other clients are waiting for, and returns their number. Called once per `interval`.
    pub fn reclaim(&self, interval: Duration) -> u64 {
        let mut examined = Vec::new();
        let victims = self.state.lock().victims(interval, &mut examined);
        victims.iter().for_each(|victim| victim.cancel());
        victims.len() as u64
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The most bytes that the current request can reserve.
    pub(crate) fn share(&self) -> u64 {
        self.state.lock().usage.entity_limit(transfer::share())
    }

    /// The number of free bytes. Only a hint, because it can change at any time.
    pub fn free(&self) -> u64 {
        self.state.lock().free()
    }

    /// Whether three quarters of the budget are free. Only a hint, like [`Self::free`].
    pub fn is_mostly_free(&self) -> bool {
        let usage = &self.state.lock().usage;
        usage.free >= usage.total / 4 * 3
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.state.lock().has_waiters()
    }

    pub fn reserved(&self) -> u64 {
        let state = self.state.lock();
        state.usage.total - state.free()
    }

    /// Suggests a buffer size: the free memory divided by `shares`, rounded down to a multiple of `min` and clamped to
    /// `min..=max`.
    pub fn suggested_size(&self, shares: u64, min: u64, max: u64) -> u64 {
        let share = transfer::share();
        let usage = &self.state.lock().usage;
        let is_anonymous = share.account == ShareAccount::Anonymous;
        let free = if is_anonymous { usage.free.min(usage.entity_allowance(share)) } else { usage.free };
        let size = free / shares;
        (size - size % min).clamp(min, max)
    }
}

#[cfg(test)]
mod tests {
    mod threads;

    use futures::FutureExt;

    use super::*;

    /// The first letter of a name is the account, and the last one is the user. The empty name is anonymous.
    fn reserve_as(
        budget: &MemoryBudget,
        name: &'static str,
        bytes: u64,
    ) -> impl Future<Output = Result<Reservation, OutOfMemory>> {
        transfer::scope(Arc::default()).run(async move {
            if let Some((account, user)) = name.bytes().next().zip(name.bytes().next_back()) {
                transfer::set_share(Share::new(account.into(), user.into()));
            }
            budget.reserve(bytes).await
        })
    }

    #[tokio::test]
    async fn memory_of_a_subrequest_is_reclaimed_from_its_slow_parent() {
        let budget = MemoryBudget::new(64 * MIB, Duration::from_secs(60));
        let parent = Arc::new(transfer::Transfer::default());
        let reserving = transfer::scope(Arc::new(parent.subrequest())).run(async {
            transfer::set_share(Share::new(b'a'.into(), b'a'.into()));
            budget.reserve(48 * MIB).await
        });
        let _held = reserving.await.unwrap();
        parent.begin_response();
        parent.sample(Duration::from_secs(5), Duration::from_secs(60));
        let mut waiting = Box::pin(reserve_as(&budget, "b", 20 * MIB));
        assert!((&mut waiting).now_or_never().is_none());
        budget.reclaim(Duration::from_secs(1));
        budget.reclaim(Duration::from_secs(1));
        assert!(parent.is_cancelled());
    }

    #[tokio::test]
    async fn accounts_take_turns_however_many_users_wait() {
        let budget = MemoryBudget::new(64 * MIB, Duration::from_secs(60));
        let held = reserve_as(&budget, "a", 40 * MIB).await;
        let mut waiting = ["ax", "ay", "b"].map(|name| Box::pin(reserve_as(&budget, name, 40 * MIB)));
        assert!(waiting.iter_mut().all(|request| request.now_or_never().is_none()));
        drop(held);
        for next in [0, 2, 1] {
            drop((&mut waiting[next]).now_or_never().unwrap().unwrap());
        }
    }

    #[tokio::test]
    async fn users_of_one_account_share_its_limit_and_do_not_delay_other_accounts() {
        let budget = MemoryBudget::new(64 * MIB, Duration::from_secs(60));
        let _most = reserve_as(&budget, "ax", 40 * MIB).await.unwrap();
        let rest = reserve_as(&budget, "ay", 10 * MIB).await.unwrap();
        let mut waiting = Box::pin(reserve_as(&budget, "az", 4 * MIB));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(reserve_as(&budget, "ax", MIB).now_or_never().is_none(), "the smaller user is not overtaken");
        let _other = reserve_as(&budget, "b", 10 * MIB).now_or_never().unwrap().unwrap();
        drop(rest);
        waiting.now_or_never().unwrap().unwrap();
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
    async fn account_with_least_usage_is_served_first() {
        let budget = MemoryBudget::new(64 * MIB, Duration::from_secs(60));
        let _held = (reserve_as(&budget, "a", 28 * MIB).await, reserve_as(&budget, "b", 28 * MIB).await);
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
    async fn one_user_cannot_exhaust_budget() {
        let budget = MemoryBudget::new(64 * MIB, Duration::from_secs(1));
        let reserve = |name, bytes| reserve_as(&budget, name, bytes);
        let greedy = reserve("greedy", 1 << 40).await.unwrap();
        assert_eq!(reserve("greedy", MIB).await.unwrap_err(), OutOfMemory, "its share is used up");
        let modest = reserve("modest", 12 * MIB).await.unwrap();
        assert_eq!(budget.free(), 4 * MIB, "only the small pool is left");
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

    #[tokio::test]
    async fn shrinking_serves_a_waiter_and_never_grows() {
        let budget = MemoryBudget::new(64 * MIB, Duration::from_secs(60));
        let held = reserve_as(&budget, "a", 40 * MIB).await.unwrap();
        let mut waiting = Box::pin(reserve_as(&budget, "b", 40 * MIB));
        assert!((&mut waiting).now_or_never().is_none());
        held.shrink(MIB);
        drop(waiting.now_or_never().unwrap().unwrap());
        held.shrink(2 * MIB);
        assert_eq!(budget.reserved(), MIB);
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
        let _more = reserve_as(&budget, "c", 40 * MIB).await;
        assert_eq!(budget.suggested_size(32, MIB, 16 * MIB), MIB);
    }
}
