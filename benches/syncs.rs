//! Syncs per 4 KiB PUT at several concurrency levels, on a server with six drives. Counts all syncs: log copies, runs,
//! chunks and packing.
//!
//! ```text
//! cargo measure -p cairn --bench syncs
//! CAIRN_BENCH_DIR=/mnt/disk cargo measure ...
//! ```

use std::time::Duration;

use cairn_harness::measure::{metric, on_six_drives};

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

/// The duration of each concurrency level.
const ROUND: &str = "10s";

fn main() {
    let (_home, launch) = on_six_drives(CAIRN, &std::env::temp_dir());
    let server = launch.start();
    let metrics = server.metrics();
    // The number of log copies is exported after the first scan.
    server.wait_until_redundant(Duration::from_secs(60));
    let copies = metric(&metrics, "cairn_log_copies");
    println!("PUT of 4 KiB, the log on {copies} of six directories");
    // With one client, an object costs one sync per log copy.
    for (clients, target) in [(1, copies), (64, 0.35), (256, 0.1)] {
        let before = metric(&metrics, "cairn_disk_syncs_total");
        let report = server.bench(&format!("put --size 4KiB --concurrency {clients} --duration {ROUND} --keep"));
        let syncs = metric(&metrics, "cairn_disk_syncs_total") - before;
        let figure = |name: &str| report[name].as_f64().expect("a number");
        let (objects, rate) = (figure("objects"), figure("objects_per_second"));
        println!(
            "{clients:>4} clients: {:.3} syncs per object (target {target}), {rate:.0} objects/s",
            syncs / objects
        );
    }
}
