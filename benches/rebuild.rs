//! Rebuild speed, CPU cost and effect on client latency, on a server with seven drives. A plain file copy on the same
//! disk is the baseline.
//!
//! ```text
//! cargo measure -p cairn --bench rebuild
//! CAIRN_BENCH_DIR=/mnt/disk CAIRN_BENCH_MIB=4096 cargo measure ...
//! CAIRN_BENCH_DISKS=/mnt/1,/mnt/2,... cargo measure ...    # ten disks, three of them spares
//! ```
//!
//! A rebuild reads from four disks, writes to one and reads that back. On a single device it therefore transfers six
//! bytes per rebuilt byte, where a copy transfers two.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::server::{Launch, Server};
use futures::{StreamExt, stream};
use serde_json::Value;

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

const MIB: f64 = 1024.0 * 1024.0;

/// The default amount of object data.
const STORED_MIB: u64 = 3072;

/// Seven data disks and three spares.
const DISKS: usize = 10;

const READERS: usize = 4;

/// The duration of each client measurement.
const ROUND: &str = "10s";

fn main() {
    let parent = std::env::var_os("CAIRN_BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    let home = tempfile::Builder::new().prefix("cairn-rebuild").tempdir_in(parent).expect("a directory to work in");
    let stored = std::env::var("CAIRN_BENCH_MIB").ok().and_then(|text| text.parse().ok()).unwrap_or(STORED_MIB);
    let all = disks(home.path());
    let (disks, fresh) = all.split_at(7);
    let server = Launch::server(CAIRN, &home.path().join("state"), disks).args(&["--form"]).start();
    let objects = stored / 16;
    server.bench(&format!("put --size 16MiB --concurrency 4 --objects {objects} --bucket kept --keep"));
    println!("{stored} MiB in objects of 16 MiB on seven disks, 4+2");

    copy(&disks[0].join("chunks"), &fresh[0].with_file_name("copied"));
    reads(&server, "while healthy");
    lose(&server, &disks[2]);
    reads(&server, "while a disk is missing");
    let rebuilt = replace(&server, &disks[2], &fresh[0]);
    println!("rebuilt without load: {}", rebuilt.wait(&server));
    clients(&server, "before");
    lose(&server, &disks[3]);
    let rebuilding = replace(&server, &disks[3], &fresh[1]);
    under_load(&server, rebuilding, || clients(&server, "while another disk is rebuilt"));
    clients(&server, "afterwards");
    lose(&server, &disks[4]);
    let rebuilding = replace(&server, &disks[4], &fresh[2]);
    under_load(&server, rebuilding, || reads(&server, "while a third disk is rebuilt"));
}

/// The drive paths: on `CAIRN_BENCH_DISKS`, or else below `home`.
fn disks(home: &Path) -> Vec<PathBuf> {
    let named = std::env::var("CAIRN_BENCH_DISKS").ok();
    let mounts: Vec<&Path> = match &named {
        Some(named) => named.split(',').map(Path::new).collect(),
        None => vec![home; DISKS],
    };
    assert!(mounts.len() >= DISKS, "{DISKS} disks are needed");
    (1..=DISKS).zip(mounts).map(|(number, mount)| mount.join(format!("disk-{number}"))).collect()
}

/// Runs clients during a rebuild. The reported CPU time includes the rebuild and the clients' requests.
fn under_load(server: &Server, rebuilding: Rebuild, clients: impl FnOnce()) {
    std::thread::scope(|scope| {
        let rebuilt = scope.spawn(|| rebuilding.wait(server));
        clients();
        println!("rebuilt under load: {}", rebuilt.join().expect("the rebuild finishes"));
    });
}

/// Measures the latency of range reads and whole-object reads.
fn reads(server: &Server, when: &str) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let s3 = server.s3();
        let page = s3.request("GET", "/kept", "list-type=2&max-keys=1000", &[], Bytes::new()).await.ok();
        let page = String::from_utf8(page.to_vec()).expect("a listing is text");
        let keys: Vec<&str> =
            page.split("<Key>").skip(1).map(|rest| rest.split("</Key>").next().expect("an end")).collect();
        for (what, bytes, times) in [("64 KiB", 64 << 10, 2000), ("16 MiB", 16 << 20, 100)] {
            let read = async |number: usize| {
                // Vary the offset so that every chunk is read.
                let from = (number * 1_300_021) % ((16 << 20) - bytes + 1);
                let range = format!("bytes={from}-{}", from + bytes - 1);
                let started = Instant::now();
                let path = format!("/kept/{}", keys[number % keys.len()]);
                let body = s3.request("GET", &path, "", &[("range", &range)], Bytes::new()).await.ok();
                assert_eq!(body.len(), bytes);
                started.elapsed()
            };
            let mut elapsed: Vec<Duration> = stream::iter(0..times).map(read).buffer_unordered(READERS).collect().await;
            elapsed.sort_unstable();
            let of = |hundredth: usize| elapsed[elapsed.len() * hundredth / 100].as_secs_f64() * 1e3;
            println!("reads of {what} {when}: p50 {:.2} p99 {:.2} ms", of(50), of(99));
        }
    });
}

/// Measures the latency of small-object operations.
fn clients(server: &Server, when: &str) {
    let report = server.bench(&format!("mixed --size 4KiB --concurrency 8 --duration {ROUND}"));
    let of = |operation: &str| {
        let of = |name: &str| report["by_operation"][operation][name].as_f64().unwrap_or_default();
        format!("{operation} p50 {:.2} p99 {:.2} ms", of("p50_ms"), of("p99_ms"))
    };
    let rate = report["operations_per_second"].as_f64().unwrap_or_default();
    println!("clients {when}: {rate:.0} operations/s, {}, {}", of("get"), of("put"));
}

/// Copies and syncs one drive's files, as a baseline.
fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).expect("a directory beside the disks");
    let (started, mut bytes, mut buffer) = (Instant::now(), 0u64, vec![0; 1 << 20]);
    for entry in fs::read_dir(from).expect("a drive has chunks") {
        let entry = entry.expect("an entry");
        if !entry.file_type().expect("its kind").is_file() {
            continue;
        }
        let mut source = File::open(entry.path()).expect("a segment");
        let mut target = File::create(to.join(entry.file_name())).expect("its copy");
        loop {
            let read = source.read(&mut buffer).expect("read succeeds");
            if read == 0 {
                break;
            }
            target.write_all(&buffer[..read]).expect("write succeeds");
            bytes += read as u64;
        }
        target.sync_all().expect("sync succeeds");
    }
    let seconds = started.elapsed().as_secs_f64();
    println!(
        "copied as files: {:.2} GiB/min ({:.0} MiB)",
        bytes as f64 / MIB / 1024.0 / seconds * 60.0,
        bytes as f64 / MIB
    );
    fs::remove_dir_all(to).expect("the copy is removed");
}

struct Rebuild {
    started: Instant,
    bytes: u64,
    cpu: f64,
}

fn name(disk: &Path) -> &str {
    disk.file_name().and_then(|name| name.to_str()).expect("a name")
}

/// Removes a disk and waits until the server detects that.
fn lose(server: &Server, disk: &Path) {
    fs::remove_dir_all(disk).expect("the disk is removed");
    while !server.cli(&["status"]).0.contains("[drive-failed]") {
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn replace(server: &Server, disk: &Path, fresh: &Path) -> Rebuild {
    let bytes = rebuilt_bytes(&status(server));
    fs::create_dir(fresh).expect("a fresh disk");
    let (started, cpu) = (Instant::now(), server.cpu_seconds());
    let (output, code) = server.cli(&["drive", "replace", name(disk), fresh.to_str().expect("a path")]);
    assert_eq!(code, 0, "{output}");
    Rebuild { started, bytes, cpu }
}

impl Rebuild {
    /// Waits for full redundancy and formats the rebuild rate.
    fn wait(self, server: &Server) -> String {
        server.wait_until_redundant(Duration::from_secs(1800));
        let (seconds, cpu) = (self.started.elapsed().as_secs_f64(), server.cpu_seconds() - self.cpu);
        let gib = (rebuilt_bytes(&status(server)) - self.bytes) as f64 / MIB / 1024.0;
        format!("{:.2} GiB/min ({gib:.2} GiB in {seconds:.1} s), {:.1} s of CPU a GiB", gib / seconds * 60.0, cpu / gib)
    }
}

fn status(server: &Server) -> Value {
    serde_json::from_str(&server.cli(&["status", "--json"]).0).expect("a status")
}

fn rebuilt_bytes(status: &Value) -> u64 {
    status["repair"]["bytes_rebuilt"].as_u64().expect("a number")
}
