//! Runs a test on 64 threads with random pauses, to find the races that the single-threaded simulator cannot reach.
//!
//! A test consists of short rounds, and all threads finish at the end of each. A later operation usually hides a lost wake-up, but
//! at the end of a round there is none, so the waiter hangs and the round times out.
//!
//! The seed determines what each thread does. The operating system determines the interleaving, so a replay may not fail.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::{Arc, Barrier, mpsc};
use std::time::Duration;

use futures::FutureExt as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

pub const THREADS: u64 = 64;

/// A wait that lasts this long is a hang. A whole round normally takes a fraction of a second.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns `count` rounds, or twenty times as many with `CAIRN_LONG=1`. `CAIRN_SEED` sets the seed of the first one.
pub fn rounds(count: u64) -> impl Iterator<Item = Round> {
    let first = std::env::var("CAIRN_SEED").map_or(1, |seed| seed.parse().expect("CAIRN_SEED is a number"));
    let is_long = std::env::var_os("CAIRN_LONG").is_some_and(|value| value == "1");
    let count = if is_long { 20 * count } else { count };
    (first..first + count).map(|seed| Round { seed })
}

#[derive(Debug)]
pub struct Round {
    pub seed: u64,
}

impl Round {
    /// Runs `work` once on each thread. Panics if a thread panics or hangs.
    pub fn run(&self, work: impl Fn(&mut Thread) + Send + Sync + 'static) {
        let work = Arc::new(work);
        let start = Arc::new(Barrier::new(THREADS as usize));
        let (done, results) = mpsc::channel();
        // The threads are not scoped, because a scope would wait forever for one that hangs.
        for number in 0..THREADS {
            let (work, start, done) = (work.clone(), start.clone(), done.clone());
            let mut thread = Thread::new(self.seed, number);
            std::thread::spawn(move || {
                start.wait();
                let result = catch_unwind(AssertUnwindSafe(|| work(&mut thread)));
                // The receiver is gone if another thread has already failed the test.
                done.send(result).unwrap_or_default();
            });
        }
        for finished in 0..THREADS {
            match results.recv_timeout(TIMEOUT) {
                Ok(Ok(())) => {}
                Ok(Err(panic)) => resume_unwind(panic),
                Err(_) => panic!("{} threads hang: a wake-up was lost, or they are deadlocked", THREADS - finished),
            }
        }
    }
}

impl Drop for Round {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("replay with CAIRN_SEED={}", self.seed);
        }
    }
}

/// The random choices of one thread in one round.
#[derive(Debug)]
pub struct Thread {
    pub number: u64,
    random: StdRng,
}

impl Thread {
    pub fn new(seed: u64, number: u64) -> Self {
        Self { number, random: StdRng::seed_from_u64(seed.rotate_left(32) ^ number) }
    }

    pub fn below(&mut self, limit: u64) -> u64 {
        self.random.random_range(0..limit)
    }

    pub fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    /// Yields, spins, sleeps briefly, or does nothing.
    pub fn pause(&mut self) {
        match self.below(4) {
            0 => std::thread::yield_now(),
            1 => (0..self.below(500)).for_each(|_| std::hint::spin_loop()),
            2 => std::thread::sleep(Duration::from_micros(self.below(200))),
            _ => {}
        }
    }

    /// Usually waits for the future. Otherwise it polls the future once, pauses, and drops it, so that the cancellation races with
    /// the completion.
    pub fn wait_or_cancel<F: Future>(&mut self, future: F) -> Option<F::Output> {
        if !self.one_in(4) {
            return Some(wait(future));
        }
        let mut future = pin!(future);
        let output = future.as_mut().now_or_never();
        self.pause();
        output
    }
}

/// Blocks the thread until the future completes. The future is polled again only after a wake-up.
pub fn wait<F: Future>(future: F) -> F::Output {
    futures::executor::block_on(future)
}
