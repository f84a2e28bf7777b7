//! A semaphore whose waiters are in a [`FairQueue`]. A free permit goes to the account, and then the user, that holds the fewest.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::channel::oneshot;

use super::{FairQueue, Holdings, Share, Ticket};
use crate::lock::{Mutex, MutexGuard};

/// In a semaphore with a reserve, how many permits an account, a user and a source may hold for each permit that is still free. A
/// lone account can thus take 5/6 of all permits, a user 4/5 and a source 3/4.
const HELD_PER_FREE: [u64; 3] = [5, 4, 3];

/// Clones share the permits.
#[derive(Debug, Clone)]
pub struct FairSemaphore(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    free: u64,
    has_reserve: bool,
    account_limit: u64,
    held: Holdings,
    granted: BTreeMap<Ticket, u64>,
    waiting: FairQueue<Waiter>,
}

#[derive(Debug)]
struct Waiter {
    count: u64,
    granted: oneshot::Sender<()>,
}

/// Returns its permits when it is dropped.
#[derive(Debug)]
#[must_use]
pub struct FairPermit {
    semaphore: FairSemaphore,
    ticket: Ticket,
}

impl FairSemaphore {
    pub fn new(permits: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            free: permits as u64,
            has_reserve: false,
            account_limit: u64::MAX,
            held: Holdings::default(),
            granted: BTreeMap::new(),
            waiting: FairQueue::new(usize::MAX),
        })))
    }

    /// Makes a client that holds many permits wait, so that some stay free for others. Use it where permits can be held for long,
    /// because they are never revoked.
    #[must_use]
    pub fn with_reserve(self) -> Self {
        self.state().has_reserve = true;
        self
    }

    /// Makes an account wait while it holds this many permits or more.
    #[must_use]
    pub fn with_account_limit(self, permits: u64) -> Self {
        self.state().account_limit = permits;
        self
    }

    /// Limits how many callers wait in [`Self::acquire_bounded`].
    #[must_use]
    pub fn with_queue(self, waiting_max: usize) -> Self {
        self.state().waiting = FairQueue::new(waiting_max);
        self
    }

    /// Waits for `count` permits, which must not be more than there are. The caller must bound the number of waiters.
    pub async fn acquire(&self, share: Share, count: u64) -> FairPermit {
        self.acquire_bounded(share, count).await.expect("a semaphore with a bounded queue needs `acquire_bounded`")
    }

    /// Returns `None` if the caller is dropped from a full queue, which drops the newest waiter of its largest user.
    pub async fn acquire_bounded(&self, share: Share, count: u64) -> Option<FairPermit> {
        let (granted, wait) = oneshot::channel();
        let (ticket, _) = self.state().waiting.push(share, 1, Waiter { count, granted });
        // Create the guard before waiting. If this future is dropped, the guard leaves the queue or returns the granted permits.
        let permit = FairPermit { semaphore: self.clone(), ticket };
        self.state().grant();
        wait.await.ok().map(|()| permit)
    }

    /// Takes one permit, if that needs no wait.
    pub fn try_acquire(&self, share: Share) -> Option<FairPermit> {
        self.acquire_bounded(share, 1).now_or_never().flatten()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    fn is_eligible(&self, share: Share) -> bool {
        if self.held.of_account(share) >= self.account_limit {
            return false;
        }
        let is_within = |(held, factor)| held < self.free.saturating_mul(factor);
        !self.has_reserve || self.held.rank(share).into_iter().zip(HELD_PER_FREE).all(is_within)
    }

    /// Grants permits in turn. It stops at a waiter that needs more than are free, so that small requests cannot starve it.
    fn grant(&mut self) {
        while self.free > 0
            && let Some(ticket) = self.waiting.next(&self.held, |share| self.is_eligible(share))
            && self.waiting.get(ticket).is_some_and(|waiter| waiter.count <= self.free)
            && let Some(Waiter { count, granted }) = self.waiting.serve(ticket)
        {
            if granted.send(()).is_ok() {
                self.free -= count;
                self.held.add(ticket.share, count);
                self.granted.insert(ticket, count);
            }
        }
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        let mut state = self.semaphore.state();
        state.waiting.remove(self.ticket);
        if let Some(count) = state.granted.remove(&self.ticket) {
            state.free += count;
            state.held.remove(self.ticket.share, count);
        }
        state.grant();
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;

    use super::*;

    fn wait(semaphore: &FairSemaphore, share: Share, count: u64) -> BoxFuture<'_, Option<FairPermit>> {
        let mut waiter = semaphore.acquire_bounded(share, count).boxed();
        assert!((&mut waiter).now_or_never().is_none());
        waiter
    }

    #[test]
    fn smaller_account_displaces_a_waiter_and_gets_the_next_permit() {
        let semaphore = FairSemaphore::new(2).with_queue(2);
        let [first, _second] = [1, 2].map(|user| semaphore.try_acquire(Share::new(1, user)).unwrap());
        let [older, newer] = [3, 3].map(|user| wait(&semaphore, Share::new(1, user), 1));
        let other = wait(&semaphore, Share::new(2, 9), 1);
        assert!(matches!(newer.now_or_never(), Some(None)));
        drop(first);
        assert!(matches!(other.now_or_never(), Some(Some(_))));
        assert!(matches!(older.now_or_never(), Some(Some(_))));
    }

    #[test]
    fn reserve_leaves_permits_for_other_users_and_accounts() {
        let semaphore = FairSemaphore::new(60).with_reserve();
        let take_all = |user| Vec::from_iter(std::iter::from_fn(|| semaphore.try_acquire(Share::new(user / 10, user))));
        let held = [11, 12, 13, 21].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [45, 5, 0, 8]);
    }

    #[test]
    fn cancelled_waiters_keep_nothing() {
        let semaphore = FairSemaphore::new(2);
        let held = semaphore.try_acquire(Share::SERVER);
        let large = wait(&semaphore, Share::SERVER, 2);
        let small = wait(&semaphore, Share::SERVER, 1);
        drop(large);
        assert_eq!(semaphore.state().free, 0);
        drop(small);
        drop(held);
        assert!(semaphore.acquire(Share::SERVER, 2).now_or_never().is_some());
    }
}
