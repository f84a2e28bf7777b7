//! Runs many seeds of a simulation in parallel, one per core.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::panics;

/// A whole cluster is a single future, which needs a large stack.
const STACK_BYTES: usize = 64 << 20;

pub struct Seeds {
    /// The test name, for the replay command.
    pub test: &'static str,
    pub default_count: u64,
    /// The number of seeds with `CAIRN_LONG=1`.
    pub long_count: u64,
}

impl Seeds {
    /// `CAIRN_SEED` replays one seed and prints its trace. `CAIRN_SEEDS` and `CAIRN_FIRST` set the count and the first
    /// seed. `CAIRN_LONG=1` starts from a random seed.
    pub fn run(&self, simulate: impl Fn(u64) -> Vec<String> + Sync) {
        let number = |name: &str| -> Option<u64> {
            std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
        };
        if let Some(seed) = number("CAIRN_SEED") {
            with_large_stack(|| drop(simulate(seed)));
            return;
        }
        let long = std::env::var_os("CAIRN_LONG").is_some_and(|value| value == "1");
        let count = number("CAIRN_SEEDS").unwrap_or(if long { self.long_count } else { self.default_count });
        let first =
            number("CAIRN_FIRST").unwrap_or_else(|| if long { cairn_harness::Seed::take(self.test).0 } else { 1 });
        let (next, failed) = (AtomicU64::new(0), Mutex::new(Vec::new()));
        let work = || {
            loop {
                let seed = first + next.fetch_add(1, Ordering::Relaxed);
                if seed >= first + count || !failed.lock().unwrap().is_empty() {
                    return;
                }
                if catch_unwind(AssertUnwindSafe(|| simulate(seed))).is_err() {
                    failed.lock().unwrap().push((seed, panics::first()));
                }
            }
        };
        std::thread::scope(|scope| {
            let workers = std::thread::available_parallelism().map_or(1, usize::from);
            let named = || std::thread::Builder::new().stack_size(STACK_BYTES);
            let running: Vec<_> = (0..workers).map(|_| named().spawn_scoped(scope, work).unwrap()).collect();
            running.into_iter().for_each(|worker| worker.join().unwrap());
        });
        let failed = failed.into_inner().unwrap();
        let describe = |(seed, what): &(u64, String)| {
            format!("{what}\nCAIRN_SEED={seed} cargo verify -p cairn --test sim {} replays it", self.test)
        };
        assert!(failed.is_empty(), "{}", failed.iter().map(describe).collect::<Vec<_>>().join("\n\n"));
    }
}

pub fn with_large_stack(run: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, run).unwrap();
        if thread.join().is_err() {
            panic!("the simulation failed");
        }
    });
}
