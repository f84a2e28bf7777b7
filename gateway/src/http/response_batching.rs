//! Batches the sending of responses under high concurrency.
//!
//! ```text
//! low concurrency:   read, work, send
//! high concurrency:  read, work | read, work | read, work | send | send | send
//! ```
//! A finished response yields once to the other runnable tasks, without a timer. The core then switches between gateway
//! and kernel code once for many requests, and a client that is woken finds several responses.

use core::future::poll_fn;
use core::task::Poll;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A response yields before it is sent if at least this many other requests have arrived since its connection's previous one.
const CONCURRENCY_MIN: u64 = 8;

/// Counts the requests on all connections of one listener.
#[derive(Debug, Default)]
pub struct ResponseBatcher {
    requests: Arc<AtomicU64>,
}

#[derive(Debug)]
pub struct BatchedConnection {
    requests: Arc<AtomicU64>,
    /// The request count at this connection's previous request.
    seen: AtomicU64,
}

impl ResponseBatcher {
    pub fn register(&self) -> BatchedConnection {
        BatchedConnection { requests: Arc::clone(&self.requests), seen: self.requests.load(Ordering::Relaxed).into() }
    }
}

impl BatchedConnection {
    /// Counts a new request. Returns the future to await before its response is sent.
    pub fn yield_point(&self) -> impl Future<Output = ()> + use<> {
        let before = self.requests.fetch_add(1, Ordering::Relaxed);
        let mut should_yield = before >= self.seen.swap(before + 1, Ordering::Relaxed) + CONCURRENCY_MIN;
        poll_fn(move |cx| {
            if !std::mem::take(&mut should_yield) {
                return Poll::Ready(());
            }
            // Move to the end of the current run queue. `yield_now` would also wait for tasks that become runnable
            // later.
            cx.waker().wake_by_ref();
            Poll::Pending
        })
    }
}
