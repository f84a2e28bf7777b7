//! Space efficiency after packing. One client sequentially writes 100,000 objects of 1 KiB, or a million with
//! `CAIRN_LONG=1`, to a server with six drives.
//!
//! ```text
//! cargo measure -p cairn --bench packing
//! CAIRN_BENCH_DIR=/mnt/disk CAIRN_LONG=1 cargo measure ...
//! ```

use std::time::{Duration, Instant};

use cairn_core::units::{KIB, STRIPE_EXTENTS_MAX};
use cairn_harness::measure::on_six_drives;
use cairn_harness::server::Server;
use serde_json::Value;

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

/// The total size of as many 1 KiB objects as one stripe can hold.
const STRIPE_BYTES: u64 = STRIPE_EXTENTS_MAX as u64 * KIB;

/// Time allowed for packing after the last write.
const TIMEOUT: Duration = Duration::from_secs(600);

fn main() {
    let long = std::env::var_os("CAIRN_LONG").is_some_and(|value| value == "1");
    let objects = if long { 1_000_000 } else { 100_000 };
    let (_home, launch) = on_six_drives(CAIRN, &std::env::temp_dir());
    let server = launch.start();
    let load = format!("put --size 1KiB --concurrency 1 --objects {objects} --duration 24h --bucket tiny --keep");
    let report = server.bench(&load);
    println!("{objects} objects of 1 KiB by one client, {:.0}/s", number(&report["objects_per_second"]));
    println!("packing finished {:.1} s after the last write", wait_until_packed(&server).as_secs_f64());

    let audit = cli_json(&server, &["audit", "--json"]);
    let packed = number(&audit["extents"]) - number(&audit["extents_in_metadata"]);
    let stripes = number(&audit["stripes"]);
    println!("{stripes} stripes with {:.1} objects each; a full one has {STRIPE_EXTENTS_MAX}", packed / stripes);
    println!(
        "{:.4} chunks per object; {} objects remain inline",
        chunks(&audit) / packed,
        audit["extents_in_metadata"]
    );
    let status = cli_json(&server, &["status", "--json"]);
    let on_drives = |what: &str| sum(&status["drives"], |drive| &drive["engine"][what]);
    let (taken, live) = (on_drives("live_bytes") + on_drives("dead_bytes"), packed * KIB as f64);
    println!("{:.3} bytes on disk per live byte; 1.5 are data and parity", taken / live);
}

/// Waits until too few objects remain inline to fill a stripe. Returns the elapsed time.
fn wait_until_packed(server: &Server) -> Duration {
    let started = Instant::now();
    while number(&cli_json(server, &["status", "--json"])["stored"]["bytes_in_metadata"]) >= STRIPE_BYTES as f64 {
        assert!(started.elapsed() < TIMEOUT, "packing did not finish");
        std::thread::sleep(Duration::from_millis(100));
    }
    started.elapsed()
}

fn chunks(audit: &Value) -> f64 {
    sum(&audit["drives"], |drive| &drive["chunks"])
}

fn sum(list: &Value, of: impl Fn(&Value) -> &Value) -> f64 {
    list.as_array().expect("a list").iter().map(|one| number(of(one))).sum()
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("{value} is not a number"))
}

/// Runs a command and parses its JSON output, ignoring the exit code.
fn cli_json(server: &Server, args: &[&str]) -> Value {
    let (text, _) = server.cli(args);
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
}
