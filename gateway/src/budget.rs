//! Memory that requests may hold, counted before it is taken.
//!
//! A reservation is taken whole or waited for, first come, first served; nobody holds part of one. Nobody waits here
//! while holding memory of the same budget (invariant 14): a stream hands its reservation to the work that ends by
//! itself, and only then asks for the next one. Reading and writing have a budget each, so that neither starves the
//! other; and no access key has more than its share of one, so that somebody's thousand uploads leave room for everybody else.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use cairn_core::units::MIB;
use cairn_metadata::authorship;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A budget of bytes. Cheap to clone.
#[derive(Debug, Clone)]
pub struct MemoryBudget {
    bytes: Arc<Semaphore>,
    shares: Arc<Shares>,
    total: u64,
    patience: Duration,
}

/// What each access key may still take of its share. Of those who hold and want nothing nothing is kept.
#[derive(Debug, Default)]
struct Shares(Mutex<BTreeMap<Arc<str>, Weak<Semaphore>>>);

/// Bytes that were reserved. They go back when it is dropped.
#[derive(Debug)]
pub struct Reservation {
    _bytes: OwnedSemaphorePermit,
    _share: OwnedSemaphorePermit,
}

/// Nothing became free for as long as a request is kept waiting. Nothing happened yet: the client may try again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no memory became free in time")]
pub struct OutOfMemory;

/// The least that a budget has: room for several extents of the smallest size, which is what a full budget still gives, and
/// for a request that is taken whole.
pub const BUDGET_BYTES_MIN: u64 = 32 * MIB;

/// The most: what the counter below can hand out in one piece.
pub const BUDGET_BYTES_MAX: u64 = u32::MAX as u64;

/// How much of a budget one access key may hold: all but a quarter, in which the largest single request of somebody else
/// finds room as soon as the budget is larger than the least.
const SHARE_OF_FOUR: u64 = 3;

/// From so many keys on, those that hold nothing any more are forgotten.
const SHARES_KEPT: usize = 1024;

impl Shares {
    /// The share of a key, whoever else uses it now.
    fn of(&self, key: Arc<str>, bytes: u64) -> Arc<Semaphore> {
        let mut shares = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(share) = shares.get(&key).and_then(Weak::upgrade) {
            return share;
        }
        if shares.len() >= SHARES_KEPT {
            shares.retain(|_, share| share.strong_count() > 0);
        }
        let share = Arc::new(Semaphore::new(bytes as usize));
        shares.insert(key, Arc::downgrade(&share));
        share
    }
}

impl MemoryBudget {
    /// A budget of so many bytes, within [`BUDGET_BYTES_MIN`] and [`BUDGET_BYTES_MAX`]. A request waits no longer than
    /// `patience`.
    pub fn new(total: u64, patience: Duration) -> Self {
        let total = total.clamp(BUDGET_BYTES_MIN, BUDGET_BYTES_MAX);
        Self { bytes: Arc::new(Semaphore::new(total as usize)), shares: Arc::default(), total, patience }
    }

    /// Reserves bytes, waiting behind those who came first. More than the whole budget, or than the share of whoever's request
    /// this is, is cut down to it, or it would never be there.
    pub async fn reserve(&self, bytes: u64) -> Result<Reservation, OutOfMemory> {
        let of_one = self.of_one();
        let wanted = u32::try_from(bytes.min(of_one)).expect("a budget is at most what a u32 counts");
        // Requests without a signature, and what the server does by itself, share one share.
        let share = self.shares.of(authorship::author().unwrap_or_default(), of_one);
        if let Ok(share) = Arc::clone(&share).try_acquire_many_owned(wanted)
            && let Ok(bytes) = Arc::clone(&self.bytes).try_acquire_many_owned(wanted)
        {
            return Ok(Reservation { _bytes: bytes, _share: share });
        }
        // First of the share: who waits for that stands in nobody else's way.
        let waiting = async {
            let share = share.acquire_many_owned(wanted).await.expect("the semaphore is never closed");
            let bytes = Arc::clone(&self.bytes).acquire_many_owned(wanted).await;
            Reservation { _bytes: bytes.expect("the semaphore is never closed"), _share: share }
        };
        tokio::time::timeout(self.patience, waiting).await.map_err(|_| OutOfMemory)
    }

    /// Reserves bytes for what only makes a request quicker: none unless half of the budget stays free for those who cannot do
    /// without. Never waits, so whoever holds memory already may ask as well.
    pub fn spare(&self, bytes: u64) -> Option<Reservation> {
        let wanted = u32::try_from(bytes).ok()?;
        let share = self.shares.of(authorship::author().unwrap_or_default(), self.of_one());
        let _share = share.try_acquire_many_owned(wanted).ok()?;
        let _bytes = Arc::clone(&self.bytes).try_acquire_many_owned(wanted).ok()?;
        (self.free() >= self.total / 2).then_some(Reservation { _bytes, _share })
    }

    /// How much of it one access key may hold.
    fn of_one(&self) -> u64 {
        self.total / 4 * SHARE_OF_FOUR
    }

    /// How much is free at the moment: a hint, for choosing a size.
    pub fn free(&self) -> u64 {
        self.bytes.available_permits() as u64
    }

    /// A size between two bounds that leaves room for others: one of so many shares of what is free, in whole multiples
    /// of the smaller bound.
    pub fn share(&self, shares: u64, least: u64, most: u64) -> u64 {
        let share = self.free() / shares;
        (share - share % least).clamp(least, most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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

    #[test]
    fn a_share_shrinks_as_the_budget_fills() {
        let budget = MemoryBudget::new(256 * MIB, Duration::ZERO);
        assert_eq!(budget.share(8, MIB, 16 * MIB), 16 * MIB);
        let _held = Arc::clone(&budget.bytes).try_acquire_many_owned(200 << 20).unwrap();
        assert_eq!(budget.share(8, MIB, 16 * MIB), 7 * MIB);
        let _more = Arc::clone(&budget.bytes).try_acquire_many_owned(55 << 20).unwrap();
        assert_eq!(budget.share(8, MIB, 16 * MIB), MIB);
    }
}
