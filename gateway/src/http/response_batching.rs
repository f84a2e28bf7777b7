//! Batches the sending of responses under high concurrency (ADR 0054).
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

/// Batch if at least this many other requests arrived between two requests of a connection.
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

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use futures::future::try_join_all;

    use super::*;

    /// The order of work (`w`) and send (`s`) steps when all connections receive a request at once.
    async fn order(connections: &[BatchedConnection]) -> String {
        let order = Arc::new(Mutex::new(String::new()));
        let respond = |connection: &BatchedConnection| {
            let (yield_point, order) = (connection.yield_point(), Arc::clone(&order));
            tokio::spawn(async move {
                order.lock().unwrap().push('w');
                yield_point.await;
                order.lock().unwrap().push('s');
            })
        };
        try_join_all(connections.iter().map(respond)).await.unwrap();
        order.lock().unwrap().clone()
    }

    #[tokio::test]
    async fn responses_are_batched_only_under_high_concurrency() {
        let batcher = ResponseBatcher::default();
        let connections: Vec<BatchedConnection> = (0..12).map(|_| batcher.register()).collect();
        order(&connections).await;
        assert_eq!(order(&connections).await, "w".repeat(12) + &"s".repeat(12));
        // Idle connections do not count.
        order(&connections[..3]).await;
        assert_eq!(order(&connections[..3]).await, "ws".repeat(3));
    }
}
