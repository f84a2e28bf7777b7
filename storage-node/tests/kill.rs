//! Repeatedly sends SIGKILL to a real process that is putting and deleting chunks on a real disk.
//!
//! The child is this test binary, selected by environment variables, and prints each acknowledgement. After each kill,
//! acknowledged puts must exist, acknowledged deletes must not, and every chunk must be intact.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_core::{ChunkName, ChunkStore as _, Clock as _, ClusterId, DriveId, NodeId};
use cairn_journal::files::real::RealFs;
use cairn_storage_node::{Drive, DriveClass, DriveDir, DriveIdentity, DriveOptions, Formation};
use cairn_test_support::chunk_conformance::{assert_holds, name, record};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

const DIRECTORY: &str = "CAIRN_KILL_DIRECTORY";
const SEED: &str = "CAIRN_KILL_SEED";

/// Uses small segments, so that kills also interrupt sealing and segment creation.
fn options() -> DriveOptions {
    DriveOptions { segment_bytes: Some(1 << 20), reserve_bytes: Some(0), ..DriveOptions::default() }
}

fn open(path: &Path) -> Arc<Drive> {
    let dir = DriveDir::open(RealFs::shared(), path).unwrap();
    Drive::open(Arc::new(dir), &options(), SystemClock::start(), SystemEntropy::shared()).unwrap()
}

/// The length of chunk `counter`, which both processes compute.
fn length(counter: u64) -> usize {
    match counter % 16 {
        0 => 300_000,
        1..4 => 40_000,
        _ => (counter * 997 % 9000) as usize,
    }
}

fn chunk(counter: u64) -> ChunkName {
    name(counter, (counter % 6) as u8)
}

/// The body of the child process, which runs until it is killed. It does nothing in a normal test run.
#[test]
fn writer() {
    let Some(path) = std::env::var_os(DIRECTORY).map(PathBuf::from) else { return };
    let seed: u64 = std::env::var(SEED).unwrap().parse().unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    runtime.block_on(async {
        let drive = open(&path);
        // Each line is one write, so a kill never truncates it.
        let print_line = |line: String| std::io::stdout().write_all(line.as_bytes()).unwrap();
        // The test harness has printed this test's name without a newline, which would hide the first line.
        print_line("\n".to_owned());
        let tasks: Vec<_> = (0..8u64)
            .map(|task| {
                let drive = drive.clone();
                tokio::spawn(async move {
                    let mut random = StdRng::seed_from_u64(seed * 8 + task);
                    let mut mine = Vec::new();
                    for turn in 0.. {
                        let counter = seed << 32 | turn << 3 | task;
                        print_line(format!("try {counter:x}\n"));
                        drive.put(record(chunk(counter), length(counter))).await.unwrap();
                        print_line(format!("put {counter:x}\n"));
                        mine.push(counter);
                        if random.random_bool(0.4) {
                            let gone = mine.swap_remove(random.random_range(0..mine.len()));
                            print_line(format!("trydel {gone:x}\n"));
                            assert!(drive.delete(chunk(gone)).await.unwrap());
                            print_line(format!("del {gone:x}\n"));
                        }
                    }
                })
            })
            .collect();
        for task in tasks {
            task.await.unwrap();
        }
    });
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expectation {
    Stored,
    Deleted,
    Unknown,
}

/// The longest wait for output. The child only opens a small drive or waits for one sync.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a child until it has printed `until` acknowledgements and kills it. Updates `known` and returns the total
/// number of acknowledgements.
fn run_and_kill(path: &Path, seed: u64, until: usize, known: &mut BTreeMap<u64, Expectation>) -> usize {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "writer", "--nocapture", "--test-threads", "1"])
        .env(DIRECTORY, path)
        .env(SEED, seed.to_string())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let (sender, output) = std::sync::mpsc::channel();
    let reader = std::thread::spawn(move || lines.map_while(Result::ok).for_each(|line| sender.send(line).unwrap()));
    let mut acknowledged = 0;
    let mut record_line = |line: &str| {
        let Some((what, counter)) = line.split_once(' ') else { return 0 };
        let Ok(counter) = u64::from_str_radix(counter, 16) else { return 0 };
        let expected_state = match what {
            "put" => Expectation::Stored,
            "del" => Expectation::Deleted,
            "try" | "trydel" => Expectation::Unknown,
            _ => return 0,
        };
        known.insert(counter, expected_state);
        usize::from(expected_state != Expectation::Unknown)
    };
    while acknowledged < until {
        match output.recv_timeout(OUTPUT_TIMEOUT) {
            Ok(line) => acknowledged += record_line(&line),
            Err(error) => {
                child.kill().unwrap();
                panic!("no output from the child after {acknowledged} acknowledgements: {error}");
            }
        }
    }
    child.kill().unwrap();
    child.wait().unwrap();
    acknowledged += output.iter().map(|line| record_line(&line)).sum::<usize>();
    reader.join().unwrap();
    acknowledged
}

#[test]
fn acknowledged_operations_survive_sigkill() {
    let rounds = if std::env::var_os("CAIRN_LONG").is_some_and(|value| value == "1") { 200 } else { 20 };
    let seed = std::env::var("CAIRN_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed: u64 = seed.unwrap_or_else(|| u64::from(std::process::id()));
    println!("replay with CAIRN_SEED={seed} (timing may differ)");
    let mut random = StdRng::seed_from_u64(seed);
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = home.path().join("drive");
    let identity = DriveIdentity {
        cluster: ClusterId(1),
        node: NodeId(2),
        drive: DriveId(3),
        state: Formation::Formed,
        created: SystemClock::start().wall(),
        slot: None,
        class: DriveClass::Data,
    };
    drop(DriveDir::format(RealFs::shared(), &path, identity).unwrap());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    let mut known = BTreeMap::new();
    let mut acknowledged = 0;
    for round in 0..rounds {
        let until = random.random_range(0..300);
        acknowledged += run_and_kill(&path, round, until, &mut known);
        runtime.block_on(async {
            let drive = open(&path);
            assert_eq!(drive.report().damaged, [], "round {round}");
            let listed = drive.list(None, usize::MAX).await.unwrap();
            let present: BTreeMap<ChunkName, ()> = listed.into_iter().map(|stat| (stat.name, ())).collect();
            for (&counter, expected_state) in &mut known {
                match (*expected_state, present.contains_key(&chunk(counter))) {
                    (Expectation::Stored, false) => panic!("round {round}: {counter:x} was acknowledged and is lost"),
                    (Expectation::Deleted, true) => panic!("round {round}: {counter:x} was deleted but reappeared"),
                    (_, true) => {
                        assert_holds(&*drive, &record(chunk(counter), length(counter))).await;
                        *expected_state = Expectation::Stored;
                    }
                    (_, false) => *expected_state = Expectation::Deleted,
                }
            }
            assert!(present.len() <= known.len(), "round {round}: unexpected chunks exist");
            // Delete most chunks to keep verification fast. Only every other round closes the drive cleanly.
            let stored: Vec<u64> = known
                .iter()
                .filter(|(_, expected_state)| **expected_state == Expectation::Stored)
                .map(|(&c, _)| c)
                .collect();
            for &counter in stored.iter().rev().skip(40) {
                assert!(drive.delete(chunk(counter)).await.unwrap());
                known.insert(counter, Expectation::Deleted);
            }
            if round % 2 == 0 {
                drive.close().await.unwrap();
            }
        });
    }
    println!("verified {acknowledged} acknowledgements");
}
