//! The sliding window of a session's request numbers. The state machine keeps 1,024 outcomes per session, so a request
//! waits if its number would be that far above the lowest outstanding one.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use cairn_core::lock::Mutex;
use cairn_state_machine::rows::session::SESSION_SLOTS;
use tokio::sync::Semaphore;

/// Tracks which numbers are allocated and completed. Pure.
#[derive(Debug, Default)]
struct Numbers {
    next: u64,
    /// All lower numbers are complete.
    lowest: u64,
    /// Completed numbers above `lowest`.
    completed: BTreeSet<u64>,
}

impl Numbers {
    fn begin(&mut self) -> u64 {
        assert!(self.next < self.lowest + SESSION_SLOTS, "a permit guarantees a free slot");
        let number = self.next;
        self.next += 1;
        number
    }

    /// Completes a number and returns how many slots that frees.
    fn end(&mut self, number: u64) -> usize {
        assert!(
            number >= self.lowest && number < self.next && self.completed.insert(number),
            "a request must complete exactly once"
        );
        let before = self.lowest;
        while self.completed.remove(&self.lowest) {
            self.lowest += 1;
        }
        usize::try_from(self.lowest - before).expect("bounded by the number of slots")
    }
}

/// Maximum number of requests waiting for a number: four windows. Any more would wait too long.
pub const WAITING_MAX: usize = 4096;

/// A thread-safe window of request numbers.
#[derive(Debug)]
pub struct Window {
    numbers: Mutex<Numbers>,
    /// One permit per free slot.
    free: Semaphore,
    waiting: AtomicUsize,
}

/// Too many requests are waiting for a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WindowFull;

/// Counts a waiter until dropped.
struct WaiterGuard<'a>(&'a AtomicUsize);

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Default for Window {
    fn default() -> Self {
        let slots = usize::try_from(SESSION_SLOTS).expect("the slot count fits in usize");
        Self { numbers: Mutex::default(), free: Semaphore::new(slots), waiting: AtomicUsize::new(0) }
    }
}

impl Window {
    /// Allocates the next number when a slot is free, in FIFO order.
    pub async fn begin(&self) -> Result<u64, WindowFull> {
        let before = self.waiting.fetch_add(1, Ordering::Relaxed);
        let waiter = WaiterGuard(&self.waiting);
        if before >= WAITING_MAX {
            return Err(WindowFull);
        }
        let permit = self.free.acquire().await.expect("the window is never closed");
        permit.forget();
        drop(waiter);
        Ok(self.numbers.lock().begin())
    }

    /// Releases a number because its request completed or was cancelled. A cancelled request may still be in flight, which is
    /// safe: once a later request has reported the number as complete, the state machine no longer applies it.
    pub fn end(&self, number: u64) {
        let freed = self.numbers.lock().end(number);
        self.free.add_permits(freed);
    }

    pub fn lowest_outstanding(&self) -> u64 {
        self.numbers.lock().lowest
    }
}
