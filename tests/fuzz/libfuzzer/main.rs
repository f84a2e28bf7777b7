//! Connects the target that `FUZZ_TARGET` names to libFuzzer. `tests/fuzz/run` builds and starts this program.
//!
//! A failure does not end the run, so that one bug does not hide others. The shortest input for each kind of failure is saved.

#![no_main]
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod mutate;
#[path = "../targets/mod.rs"]
#[expect(dead_code, reason = "the formats are read only by the tests")]
mod targets;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{LazyLock, Mutex};

use libfuzzer_sys::{Corpus, fuzz_mutator, fuzz_target, fuzzer_mutate};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use targets::search::{Failure, Search};
use targets::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
    TARGETS.iter().find(|target| target.name == name).unwrap_or_else(|| {
        TARGETS.iter().for_each(|target| println!("{}", target.name));
        std::process::exit(if name.is_empty() { 0 } else { 2 })
    })
});

static SAMPLES: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| (TARGET.samples)());

static SEARCH: LazyLock<Mutex<Search>> = LazyLock::new(Mutex::default);

/// The length of the shortest input for each kind of failure.
static FAILURES: Mutex<BTreeMap<String, usize>> = Mutex::new(BTreeMap::new());

/// The path for a new file in the directory that the environment variable names, or `None` if it is unset.
fn file_in(variable: &str, key: &[u8]) -> Option<PathBuf> {
    let name = format!("{}-{}", TARGET.name, &blake3::hash(key).to_hex()[..12]);
    Some(PathBuf::from(std::env::var_os(variable)?).join(name))
}

/// Classifies a failure by its place and the start of its message, without numbers. Failures of one kind probably have one cause.
fn kind_of(failure: &str) -> String {
    let (place, message) = failure.split_once('\n').unwrap_or(("", failure));
    place.chars().chain(message.chars().filter(|c| !c.is_ascii_hexdigit()).take(32)).collect()
}

fn start() {
    // Remove the panic hook of libfuzzer-sys, which would abort the process.
    drop(std::panic::take_hook());
    for input in SAMPLES.iter().chain(&TARGET.corpus()) {
        file_in("FUZZ_SEEDS", input).inspect(|path| std::fs::write(path, input).unwrap());
    }
}

fuzz_target!(init: start(), |input: &[u8]| -> Corpus {
    let Err(Failure { message, input }) = SEARCH.lock().unwrap().check(&TARGET, input) else { return Corpus::Keep };
    let (kind, mut failures) = (kind_of(&message), FAILURES.lock().unwrap());
    let path = file_in("FUZZ_FAILURES", kind.as_bytes()).unwrap_or_else(|| {
        eprintln!("{message}");
        std::process::abort()
    });
    if failures.get(&kind).is_none_or(|&shortest| input.len() < shortest) {
        failures.insert(kind, input.len());
        std::fs::write(&path, input).unwrap();
        std::fs::write(path.with_extension("txt"), message + "\n").unwrap();
    }
    Corpus::Reject
});

fuzz_mutator!(|data: &mut [u8], size: usize, size_max: usize, seed: u32| {
    let mut rng = StdRng::seed_from_u64(seed.into());
    if rng.random_ratio(1, 3) {
        return fuzzer_mutate(data, size, size_max);
    }
    let mut input = data[..size].to_vec();
    mutate::mutate(&mut input, &SAMPLES, &mut rng);
    input.truncate(size_max);
    data[..input.len()].copy_from_slice(&input);
    input.len()
});
