//! A semaphore with a bounded number of waiters, which provides backpressure.
//!
//! Without the bound, a hung drive would accumulate callers and their buffers indefinitely.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError};

#[derive(Debug)]
pub(crate) struct AdmissionQueue {
    permits: Arc<Semaphore>,
    waiting: AtomicUsize,
    waiting_max: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct QueueFull;

/// Decrements the waiter count on drop, including when the caller is cancelled.
struct WaiterGuard<'a>(&'a AtomicUsize);

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl AdmissionQueue {
    pub(crate) fn new(permits: usize, waiting_max: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(permits)), waiting: AtomicUsize::new(0), waiting_max }
    }

    pub(crate) fn try_acquire(&self, permits: u32) -> Option<OwnedSemaphorePermit> {
        match self.permits.clone().try_acquire_many_owned(permits) {
            Ok(permit) => Some(permit),
            Err(TryAcquireError::NoPermits) => None,
            Err(TryAcquireError::Closed) => unreachable!("the semaphore is never closed"),
        }
    }

    /// Waits for `permits` permits, and takes them in one step, so that no caller holds some while it waits for more.
    ///
    /// Permits are granted in FIFO order, so a waiter that is not polled blocks those after it. Reads therefore wait in
    /// their own task, and writers poll all their writes until they complete.
    pub(crate) async fn acquire(&self, permits: u32) -> Result<OwnedSemaphorePermit, QueueFull> {
        if let Some(permit) = self.try_acquire(permits) {
            return Ok(permit);
        }
        let waiting = WaiterGuard(&self.waiting);
        if self.waiting.fetch_add(1, Ordering::SeqCst) >= self.waiting_max {
            return Err(QueueFull);
        }
        let permit = self.permits.clone().acquire_many_owned(permits).await.expect("the semaphore is never closed");
        drop(waiting);
        Ok(permit)
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiting.load(Ordering::SeqCst)
    }

    pub(crate) fn available(&self) -> usize {
        self.permits.available_permits()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn waiters_are_bounded_and_cancellation_frees_a_slot() {
        let queue = AdmissionQueue::new(2, 2);
        let held = queue.acquire(2).now_or_never().unwrap().unwrap();
        let mut first = Box::pin(queue.acquire(1));
        let mut second = Box::pin(queue.acquire(2));
        assert!((&mut first).now_or_never().is_none());
        assert!((&mut second).now_or_never().is_none());
        assert_eq!((queue.waiting(), queue.available()), (2, 0));
        assert_eq!(queue.acquire(1).now_or_never().unwrap().unwrap_err(), QueueFull);
        assert_eq!(queue.waiting(), 2, "a rejected caller is not counted");
        drop(first);
        assert_eq!(queue.waiting(), 1);
        let mut third = Box::pin(queue.acquire(1));
        assert!((&mut third).now_or_never().is_none());
        drop(held);
        let second = second.now_or_never().expect("first come, first served").unwrap();
        assert!((&mut third).now_or_never().is_none());
        drop(second);
        drop(third.now_or_never().unwrap().unwrap());
        assert_eq!((queue.waiting(), queue.available()), (0, 2));
    }
}
