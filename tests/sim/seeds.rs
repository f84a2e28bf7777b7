//! Runs many seeds of a simulation in parallel: seeds that once failed (`kept-seeds.txt`), and then a range.

use std::fs::File;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use cairn_loadgen::quantity::parse_duration;

use crate::{coverage, panics};

/// A whole cluster is a single future, which needs a large stack.
const STACK_BYTES: usize = 64 << 20;

const KEPT_SEEDS: &str = include_str!("kept-seeds.txt");

/// How many seeds from `kept-seeds.txt` each simulation replays by default.
const KEPT_SEEDS_DEFAULT: usize = 2;

pub struct Seeds {
    /// The test's name, as used in the replay command and in `kept-seeds.txt`.
    pub test: &'static str,
    pub default_count: u64,
    /// The number of seeds with `CAIRN_LONG=1`.
    pub long_count: u64,
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// The share of the seeds that one part of the long suite runs. `cargo verify` sets `CAIRN_SHARE` to `NUMBER/OF`, starting at 1.
struct Share {
    number: usize,
    of: usize,
}

impl Share {
    fn from_environment() -> Self {
        let Ok(text) = std::env::var("CAIRN_SHARE") else { return Self { number: 1, of: 1 } };
        let (number, of) = text.split_once('/').expect("CAIRN_SHARE is like 3/16");
        Self { number: number.parse().unwrap(), of: of.parse().unwrap() }
    }
}

impl Seeds {
    /// `CAIRN_SEED` replays one seed and prints its trace. `CAIRN_SEEDS` and `CAIRN_FIRST` set the count and the first
    /// seed. `CAIRN_LONG=1` starts from a random seed, and so does `CAIRN_DURATION`, which continues until the time is up.
    /// `CAIRN_THREADS` defaults to the number of cores. A failure does not end the run.
    pub fn run(&self, simulate: impl Fn(u64) -> Vec<String> + Sync) {
        if let Some(seed) = number("CAIRN_SEED") {
            with_large_stack(|| drop(simulate(seed)));
            return;
        }
        let long = cairn_harness::long();
        let duration = std::env::var("CAIRN_DURATION").ok();
        let duration = duration.map(|text| parse_duration(&text).expect("CAIRN_DURATION is like 30m"));
        let share = Share::from_environment();
        let count = if long { self.long_count.div_ceil(share.of as u64) } else { self.default_count };
        let count = number("CAIRN_SEEDS").unwrap_or(if duration.is_some() { u64::MAX } else { count });
        let is_fresh = long || duration.is_some();
        let first = number("CAIRN_FIRST");
        let kept = if first.is_some() || (is_fresh && !long) { 0 } else { KEPT_SEEDS_DEFAULT };
        let kept = self.kept_seeds().take(if long { usize::MAX } else { kept });
        let kept = kept.skip(share.number - 1).step_by(share.of);
        let first = first.unwrap_or_else(|| if is_fresh { cairn_harness::Seed::take(self.test).0 } else { 1 });

        let seeds = Mutex::new(kept.chain(first..first.saturating_add(count)));
        let (started, done, failed) = (Instant::now(), AtomicU64::new(0), Mutex::new(Vec::new()));
        let next = || seeds.lock().unwrap().next().filter(|_| duration.is_none_or(|limit| started.elapsed() < limit));
        let work = || {
            while let Some(seed) = next() {
                if catch_unwind(AssertUnwindSafe(|| simulate(seed))).is_err() {
                    let replay = format!("CAIRN_SEED={seed} cargo verify -p cairn --test sim {} replays it", self.test);
                    eprintln!("{replay}");
                    failed.lock().unwrap().push(format!("{}\n{replay}", panics::first()));
                }
                done.fetch_add(1, Ordering::Relaxed);
            }
        };
        std::thread::scope(|scope| {
            let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
            let spawn = |_| std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work).unwrap();
            let running: Vec<_> = (0..number("CAIRN_THREADS").unwrap_or(cores).max(1)).map(spawn).collect();
            running.into_iter().for_each(|worker| worker.join().unwrap());
        });
        let (done, failed) = (done.into_inner(), failed.into_inner().unwrap());
        let summary = format!("{}: {} of {done} seeds failed in {:.0?}", self.test, failed.len(), started.elapsed());
        eprintln!("{summary}; coverage: {}", coverage::write_report().display());
        if duration.is_some() {
            record(&format!("{summary}, from seed {first}"));
        }
        assert!(failed.is_empty(), "{summary}\n\n{}", failed.join("\n\n"));
    }

    /// The seeds of this test in `kept-seeds.txt`, newest first.
    fn kept_seeds(&self) -> impl Iterator<Item = u64> + Send {
        let lines = KEPT_SEEDS.lines().rev().filter(|line| !line.is_empty() && !line.starts_with('#'));
        lines.filter_map(|line| {
            let [test, seed, _finding] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
                panic!("a kept seed needs a test, a seed and a finding: {line}")
            };
            (test == self.test).then(|| seed.parse().expect("a kept seed is a number"))
        })
    }
}

/// Appends the result of a timed run to `reports/seeds.txt`, with the commit that is checked out.
fn record(summary: &str) {
    let git = Command::new("git").args(["describe", "--always", "--dirty", "--abbrev=12"]).output();
    let commit = git.ok().filter(|git| git.status.success()).and_then(|git| String::from_utf8(git.stdout).ok());
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("reports/seeds.txt");
    let mut file = File::options().create(true).append(true).open(path).unwrap();
    writeln!(file, "{} {summary}", commit.as_deref().map_or("(no commit)", str::trim)).unwrap();
}

pub fn with_large_stack(run: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, run).unwrap();
        if thread.join().is_err() {
            panic!("the simulation failed");
        }
    });
}
