//! Stress tests of the pools that requests share: many threads reserve, wait, cancel and release.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_core::share::{FairSemaphore, Share};
use cairn_core::units::{KIB, MIB};
use cairn_dev_deps::stress::{self, Thread, wait};

use crate::budget::{MemoryBudget, Reservation};
use crate::transfer::{self, Transfer};

const BUDGET_BYTES: u64 = 64 * MIB;

/// Much longer than the timeout of a round, so that a lost wake-up is a hang and not an ordinary timeout.
const BUDGET_TIMEOUT: Duration = Duration::from_secs(3600);

const PERMITS: u64 = 8;

/// What the threads hold by their own count. They add after a grant and subtract before a release, so it is never too high.
#[derive(Default)]
struct Held(AtomicU64);

impl Held {
    fn during_pause(&self, thread: &mut Thread, amount: u64, limit: u64) {
        let held = self.0.fetch_add(amount, Ordering::SeqCst) + amount;
        assert!(held <= limit, "{held} are held, but the limit is {limit}");
        thread.pause();
        self.0.fetch_sub(amount, Ordering::SeqCst);
    }
}

/// One of two users in one of three accounts, or anonymous.
fn random_share(thread: &mut Thread) -> Share {
    if thread.one_in(8) { Share::ANONYMOUS } else { Share::new(thread.below(3), thread.below(2)) }
}

/// Reserves in one of the four ways that requests use. Returns `None` if the request was refused, cancelled or timed out.
fn reserve(budget: &MemoryBudget, thread: &mut Thread, transfer: &Arc<Transfer>, bytes: u64) -> Option<Reservation> {
    let scope = transfer::scope(transfer.clone());
    match thread.below(6) {
        0 => wait(scope.run(async { budget.try_reserve(bytes) })),
        1 => wait(scope.run(async { budget.try_reserve_optional(bytes) })),
        2 => wait(scope.run(budget.reserve_within(bytes, Duration::from_millis(1)))).ok(),
        _ => thread.wait_or_cancel(scope.run(budget.reserve(bytes))).map(Result::unwrap),
    }
}

fn run_request(budget: &MemoryBudget, held: &Held, thread: &mut Thread) {
    let share = random_share(thread);
    let transfer = Arc::new(Transfer::default());
    wait(transfer::scope(transfer.clone()).run(async { transfer::set_share(share) }));
    // Small amounts can come from the small pool. No amount exceeds the limit of its share, to which it would be reduced.
    let bytes_max = match thread.one_in(4) {
        true => 400 * KIB,
        false if share == Share::ANONYMOUS => 8 * MIB,
        false => 24 * MIB,
    };
    let bytes = thread.below(bytes_max);
    let Some(reservation) = reserve(budget, thread, &transfer, bytes) else { return };
    let usage = budget.state.lock().usage.clone();
    assert!(usage.total - usage.free <= usage.capacity(), "the main pool is overcommitted: {usage:?}");
    // Only a request that waits for its client can be evicted.
    transfer.set_waiting(true);
    held.during_pause(thread, bytes, BUDGET_BYTES);
    if thread.one_in(4) {
        reservation.shrink(bytes / 2);
        held.during_pause(thread, bytes / 2, BUDGET_BYTES);
    }
    // If `reclaim` examines the transfer when the request ends, the thread that reclaims releases the memory.
    if thread.one_in(2) {
        transfer.hold(reservation);
        thread.pause();
    }
}

#[test]
fn budget_shared_by_many_threads_is_never_exceeded_and_wakes_every_waiter() {
    let timers = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    for round in stress::rounds(40) {
        let budget = MemoryBudget::new(BUDGET_BYTES, BUDGET_TIMEOUT);
        let (shared, held, timers) = (budget.clone(), Held::default(), timers.handle().clone());
        round.run(move |thread| {
            let _timers = timers.enter();
            for _ in 0..10 {
                if thread.one_in(4) {
                    shared.reclaim(BUDGET_TIMEOUT / 8);
                }
                run_request(&shared, &held, thread);
                thread.pause();
            }
        });
        assert_eq!(budget.free(), BUDGET_BYTES, "all memory is returned");
        assert!(!budget.has_waiters());
    }
}

#[test]
fn semaphore_shared_by_many_threads_is_never_exceeded_and_wakes_every_waiter() {
    for round in stress::rounds(40) {
        let semaphore = FairSemaphore::new(PERMITS as usize).with_queue(32);
        let semaphore = if round.seed.is_multiple_of(2) { semaphore.with_reserve() } else { semaphore };
        let (shared, held) = (semaphore.clone(), Held::default());
        round.run(move |thread| {
            for _ in 0..10 {
                let share = random_share(thread);
                let count = 1 + thread.below(3);
                if let Some(Some(_permit)) = thread.wait_or_cancel(shared.acquire_bounded(share, count)) {
                    held.during_pause(thread, count, PERMITS);
                }
                thread.pause();
            }
        });
        // Each permit goes to another account, so that the reserve holds none back.
        let free = Vec::from_iter((0..=PERMITS).map_while(|account| semaphore.try_acquire(Share::of_account(account))));
        assert_eq!(free.len() as u64, PERMITS, "all permits are returned");
    }
}
