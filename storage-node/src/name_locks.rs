//! Per-chunk locks. They make a retried put wait for the first attempt instead of appending a duplicate, and keep a
//! delete from racing with the put of the same chunk.
//!
//! A lock is handed to the next waiter by sending it the guard. If that waiter was cancelled, the guard is dropped with
//! the message and passes to the following one, so a lock is never leaked.

use std::collections::hash_map::{Entry, HashMap};
use std::sync::Arc;

use cairn_core::ChunkName;
use cairn_core::lock::Mutex;
use tokio::sync::oneshot;

type Waiters = std::collections::VecDeque<oneshot::Sender<NameGuard>>;

/// The locked names and their waiters. The size is bounded by the number of calls in progress.
#[derive(Debug, Clone, Default)]
pub(crate) struct NameLocks(Arc<Mutex<HashMap<ChunkName, Waiters>>>);

#[derive(Debug)]
pub(crate) struct NameGuard {
    locks: NameLocks,
    name: ChunkName,
}

impl NameLocks {
    /// Locks without waiting, for callers that already hold other locks (invariant 14).
    pub(crate) fn try_lock(&self, name: ChunkName) -> Option<NameGuard> {
        let mut held = self.0.lock();
        let Entry::Vacant(free) = held.entry(name) else { return None };
        free.insert(Waiters::new());
        Some(NameGuard { locks: self.clone(), name })
    }

    /// Waiters are served in FIFO order.
    pub(crate) async fn lock(&self, name: ChunkName) -> NameGuard {
        let handoff = {
            let mut held = self.0.lock();
            match held.entry(name) {
                Entry::Vacant(free) => {
                    free.insert(Waiters::new());
                    return NameGuard { locks: self.clone(), name };
                }
                Entry::Occupied(mut taken) => {
                    let (send, handoff) = oneshot::channel();
                    taken.get_mut().push_back(send);
                    handoff
                }
            }
        };
        handoff.await.expect("every waiter receives the guard before the entry is removed")
    }
}

impl Drop for NameGuard {
    fn drop(&mut self) {
        let next = {
            let mut held = self.locks.0.lock();
            let waiters = held.get_mut(&self.name).expect("a held name has an entry");
            let next = waiters.pop_front();
            if next.is_none() {
                held.remove(&self.name);
            }
            next
        };
        if let Some(next) = next {
            // If the waiter was cancelled, `send` returns the guard, and dropping it repeats this for the next waiter.
            drop(next.send(NameGuard { locks: self.locks.clone(), name: self.name }));
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{SessionId, StripeId, WriteId};
    use futures::FutureExt as _;

    use super::*;

    fn name(counter: u64) -> ChunkName {
        let write = WriteId { session: SessionId(1), counter };
        ChunkName { stripe: StripeId(write), position: 0, write }
    }

    #[test]
    fn lock_is_exclusive_and_skips_cancelled_waiters() {
        let locks = NameLocks::default();
        let first = locks.lock(name(1)).now_or_never().unwrap();
        assert!(locks.lock(name(2)).now_or_never().is_some(), "another name is free");
        let mut gone = Box::pin(locks.lock(name(1)));
        let mut waiting = Box::pin(locks.lock(name(1)));
        assert!((&mut gone).now_or_never().is_none());
        assert!((&mut waiting).now_or_never().is_none());
        drop(gone);
        drop(first);
        let second = waiting.now_or_never().expect("the cancelled waiter is skipped");
        drop(second);
        assert!(locks.0.lock().is_empty(), "no entry remains");
    }

    #[test]
    fn waiter_cancelled_after_handoff_releases_lock() {
        let locks = NameLocks::default();
        let first = locks.lock(name(1)).now_or_never().unwrap();
        let mut handed = Box::pin(locks.lock(name(1)));
        assert!((&mut handed).now_or_never().is_none());
        drop(first);
        drop(handed);
        assert!(locks.lock(name(1)).now_or_never().is_some());
    }
}
