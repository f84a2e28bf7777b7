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

    pub(crate) fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        match self.permits.clone().try_acquire_owned() {
            Ok(permit) => Some(permit),
            Err(TryAcquireError::NoPermits) => None,
            Err(TryAcquireError::Closed) => unreachable!("the semaphore is never closed"),
        }
    }

    /// Permits are granted in FIFO order, also to a waiter that is not polled. Reads therefore wait in their own task.
    pub(crate) async fn acquire(&self) -> Result<OwnedSemaphorePermit, QueueFull> {
        if let Some(permit) = self.try_acquire() {
            return Ok(permit);
        }
        let waiting = WaiterGuard(&self.waiting);
        if self.waiting.fetch_add(1, Ordering::SeqCst) >= self.waiting_max {
            return Err(QueueFull);
        }
        let permit = self.permits.clone().acquire_owned().await.expect("the semaphore is never closed");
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
        let queue = AdmissionQueue::new(1, 2);
        let held = queue.acquire().now_or_never().unwrap().unwrap();
        let mut first = Box::pin(queue.acquire());
        let mut second = Box::pin(queue.acquire());
        assert!((&mut first).now_or_never().is_none());
        assert!((&mut second).now_or_never().is_none());
        assert_eq!((queue.waiting(), queue.available()), (2, 0));
        assert_eq!(queue.acquire().now_or_never().unwrap().unwrap_err(), QueueFull);
        assert_eq!(queue.waiting(), 2, "a rejected caller is not counted");
        drop(first);
        assert_eq!(queue.waiting(), 1);
        let mut third = Box::pin(queue.acquire());
        assert!((&mut third).now_or_never().is_none());
        drop(held);
        let second = second.now_or_never().expect("first come, first served").unwrap();
        assert!((&mut third).now_or_never().is_none());
        drop(second);
        drop(third.now_or_never().unwrap().unwrap());
        assert_eq!((queue.waiting(), queue.available()), (0, 1));
    }
}
