//! Helpers for benchmarks: load generation and CPU time.

use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;

use crate::server::{Launch, Server};

/// Forms and stops a six-drive server below `CAIRN_BENCH_DIR`, or else `parent`. Returns its directory and a launcher
/// with metrics enabled.
pub fn on_six_drives(program: &str, parent: &Path) -> (TempDir, Launch) {
    let parent = std::env::var_os("CAIRN_BENCH_DIR").map_or_else(|| parent.to_owned(), PathBuf::from);
    let home = tempfile::Builder::new().prefix("cairn-bench").tempdir_in(parent).expect("a directory to work in");
    let drives: Vec<PathBuf> = (1..=6).map(|number| home.path().join(format!("disk-{number}"))).collect();
    let launch = Launch::server(program, &home.path().join("state"), &drives);
    launch.clone().args(&["--form"]).start().stop();
    (home, launch.args(&["--metrics", "127.0.0.1:0"]))
}

impl Server {
    /// Runs `cairn bench` with these arguments and returns the report. Panics if any operation fails.
    pub fn bench(&self, load: &str) -> Value {
        let args: Vec<&str> = ["bench", "--json", "--quiet"].into_iter().chain(load.split_whitespace()).collect();
        let (text, code) = self.cli(&args);
        assert_eq!(code, 0, "{text}");
        serde_json::from_str(&text).expect("a report")
    }

    pub fn cpu_seconds(&self) -> f64 {
        cpu_seconds(&format!("/proc/{}/stat", self.pid()))
    }
}

/// User plus system CPU time from a `stat` file in `/proc`.
fn cpu_seconds(stat: &str) -> f64 {
    let text = std::fs::read_to_string(stat).expect("the process is running");
    // Split after the process name, which may contain any character. `utime` and `stime` are the 12th and 13th fields after it.
    let fields: Vec<&str> = text.rsplit(") ").next().expect("fields").split(' ').collect();
    let ticks: u64 = fields[11..13].iter().map(|field| field.parse::<u64>().expect("a number")).sum();
    ticks as f64 / rustix::param::clock_ticks_per_second() as f64
}

/// Formats the median, minimum and maximum of some samples.
pub fn spread(figures: impl IntoIterator<Item = f64>, decimals: usize) -> String {
    let mut sorted: Vec<f64> = figures.into_iter().collect();
    sorted.sort_by(f64::total_cmp);
    let [least, middle, greatest] = [0, sorted.len() / 2, sorted.len() - 1].map(|at| sorted[at]);
    format!("{middle:.decimals$} ({least:.decimals$} to {greatest:.decimals$})")
}
