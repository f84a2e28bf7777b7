//! In a crowd, answers leave together.
//!
//! ```text
//! alone:       read, work, send
//! in a crowd:  read, work | read, work | read, work | send | send | send
//! ```
//! An answer that is ready lets those tasks go first that are ready, too: once, and without a timer. The gateway's code and the
//! kernel's then take a core from each other once for many requests, and whoever is woken by an answer finds several. See
//! `docs/adr/0054-a-crowd-takes-each-step-together.md`.

use core::future::poll_fn;
use core::task::Poll;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// It is a crowd where so many requests of others have come between two of a connection.
const CROWD_MIN: u64 = 8;

/// The connections of one listener.
#[derive(Debug, Default)]
pub struct ResponseBatcher {
    requests: Arc<AtomicU64>,
}

/// One of them.
#[derive(Debug)]
pub struct BatchedConnection {
    requests: Arc<AtomicU64>,
    /// How many there had been with its last one.
    seen: AtomicU64,
}

impl ResponseBatcher {
    /// For one more.
    pub fn register(&self) -> BatchedConnection {
        BatchedConnection { requests: Arc::clone(&self.requests), seen: self.requests.load(Ordering::Relaxed).into() }
    }
}

impl BatchedConnection {
    /// A request has come. What its answer waits for before it is sent.
    pub fn yield_point(&self) -> impl Future<Output = ()> + use<> {
        let before = self.requests.fetch_add(1, Ordering::Relaxed);
        let mut gives_way = before >= self.seen.swap(before + 1, Ordering::Relaxed) + CROWD_MIN;
        poll_fn(move |cx| {
            if !std::mem::take(&mut gives_way) {
                return Poll::Ready(());
            }
            // To the end of the line as it is now. `yield_now` would let those go first, too, who come meanwhile.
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

    /// In which order these work (`w`) and send (`s`) when all are asked at once.
    async fn order(seats: &[BatchedConnection]) -> String {
        let order = Arc::new(Mutex::new(String::new()));
        let answer = |seat: &BatchedConnection| {
            let (turn, order) = (seat.yield_point(), Arc::clone(&order));
            tokio::spawn(async move {
                order.lock().unwrap().push('w');
                turn.await;
                order.lock().unwrap().push('s');
            })
        };
        try_join_all(seats.iter().map(answer)).await.unwrap();
        order.lock().unwrap().clone()
    }

    #[tokio::test]
    async fn a_few_are_answered_at_once_and_a_crowd_when_all_of_it_was_heard() {
        let turns = ResponseBatcher::default();
        let seats: Vec<BatchedConnection> = (0..12).map(|_| turns.register()).collect();
        order(&seats).await;
        assert_eq!(order(&seats).await, "w".repeat(12) + &"s".repeat(12));
        // Connections that are silent are no crowd.
        order(&seats[..3]).await;
        assert_eq!(order(&seats[..3]).await, "ws".repeat(3));
    }
}
