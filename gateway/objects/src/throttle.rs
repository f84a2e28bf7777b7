//! Keeps expensive requests from filling the scheduler's queues.
//!
//! Each policy evaluation has a bounded cost, but thousands of runnable evaluations would still delay every other task, including
//! Raft. If a client address has recently made an expensive request, its requests therefore take a lock one at a time, and yield
//! to the other runnable tasks while they hold it. On a server with spare CPU that costs one yield.
//!
//! Listings also take milliseconds, but their caller is already authenticated. They always wait for a semaphore that serves the
//! accounts in turn.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use cairn_core::admission::Source;
use cairn_core::share::{FairPermit, FairSemaphore, Share};

/// Source addresses are hashed into this many cells. After a collision, an innocent address is merely throttled too.
const CELLS: usize = 16_384;

/// How long a source address stays throttled, in calls of [`Throttle::tick`]: 30 seconds.
const THROTTLED_ROUNDS: u64 = 120;

/// The minimum number of threads for long computations. With fewer, one account could occupy them all.
const THREADS_MIN: usize = 8;

#[derive(Debug)]
pub struct Throttle {
    round: AtomicU64,
    /// The round in which each cell stops being throttled.
    until: Box<[AtomicU64]>,
    hasher: RandomState,
    gate: tokio::sync::Mutex<()>,
    /// One permit for each thread of the runtime, so that listings can use all idle cores.
    turns: FairSemaphore,
    /// Permits for long computations, which run outside the runtime's workers but compete with them for cores.
    threads: FairSemaphore,
}

#[derive(Debug)]
pub struct SourceThrottle {
    throttle: Arc<Throttle>,
    cell: usize,
}

impl Default for Throttle {
    fn default() -> Self {
        let until = (0..CELLS).map(|_| AtomicU64::new(0)).collect();
        let workers = tokio::runtime::Handle::current().metrics().num_workers();
        let turns = FairSemaphore::new(workers);
        let threads = FairSemaphore::new(workers.max(THREADS_MIN)).with_reserve();
        Self {
            round: AtomicU64::new(0),
            until,
            hasher: RandomState::new(),
            gate: tokio::sync::Mutex::new(()),
            turns,
            threads,
        }
    }
}

impl Throttle {
    /// Advances the throttle's time. The gateway's watchdog calls this four times per second.
    pub fn tick(&self) {
        self.round.fetch_add(1, Relaxed);
    }

    pub fn of(self: &Arc<Self>, source: Source) -> SourceThrottle {
        SourceThrottle { throttle: Arc::clone(self), cell: self.hasher.hash_one(source) as usize % CELLS }
    }
}

impl SourceThrottle {
    /// Throttles the source from now on.
    pub fn engage(&self) {
        self.throttle.until[self.cell].store(self.throttle.round.load(Relaxed) + THROTTLED_ROUNDS, Relaxed);
    }

    /// Waits until it is this client's turn to list, and then yields to the other runnable tasks. The permit is released before
    /// the caller continues, because the caller may wait for a drive.
    pub async fn take_turn(&self, share: Share) {
        let _turn = self.throttle.turns.acquire(share, 1).await;
        tokio::task::yield_now().await;
    }

    pub async fn reserve_thread(&self, share: Share) -> FairPermit {
        self.throttle.threads.acquire(share, 1).await
    }

    /// If the source is throttled, waits behind the other throttled requests and yields once. Otherwise returns at once.
    pub async fn pass(&self) {
        if self.throttle.until[self.cell].load(Relaxed) > self.throttle.round.load(Relaxed) {
            let _gate = self.throttle.gate.lock().await;
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn one_account_cannot_take_all_threads() {
        let source = Arc::new(Throttle::default()).of(IpAddr::from([10, 0, 0, 1]).into());
        let reserve = |account, user| source.reserve_thread(Share::new(account, user)).now_or_never();
        let held = Vec::from_iter((10..100).filter_map(|user| reserve(1, user)));
        assert!(held.len() < THREADS_MIN);
        assert!(reserve(2, 3).is_some());
    }

    #[tokio::test]
    async fn only_a_recently_expensive_source_waits() {
        let throttle = Arc::new(Throttle::default());
        let source = |host| throttle.of(IpAddr::from([10, 0, 0, host]).into());
        let expensive = source(0);
        let other = (1..).map(source).find(|other| other.cell != expensive.cell).unwrap();
        expensive.engage();
        assert_eq!((expensive.pass().now_or_never(), other.pass().now_or_never()), (None, Some(())));
        (0..THROTTLED_ROUNDS).for_each(|_| throttle.tick());
        assert_eq!(expensive.pass().now_or_never(), Some(()));
    }
}
