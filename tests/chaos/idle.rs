//! An idle standalone server as a real process. `tests/sim/world/idle.rs` simulates hours of idleness.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use cairn_harness::s3::unsigned;
use cairn_harness::server::{Launch, Server};

use crate::workload::BUCKET;
use crate::{CAIRN, long};

const TIMEOUT: Duration = Duration::from_secs(180);

async fn start(home: &Path) -> Server {
    let drives = ["d1", "d2", "d3"].map(|name| home.join(name));
    let server = Launch::server(CAIRN, &home.join("state"), &drives).args(&["--metrics", "127.0.0.1:0"]).start();
    server.s3().make_bucket(BUCKET).await.ok();
    server.s3().put(BUCKET, "object", Bytes::from(vec![7; 300_000])).await.ok();
    server.wait_until_redundant(TIMEOUT);
    server
}

/// The number of voluntary context switches of the server's current threads.
fn wake_ups(server: &Server) -> u64 {
    let threads = std::fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap();
    let status: String =
        threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("status")).ok()).collect();
    let counts = status.lines().filter_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
    counts.map(|count| count.trim().parse::<u64>().unwrap()).sum()
}

fn modification_times(path: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let mut times = BTreeMap::from([(path.to_owned(), path.metadata().unwrap().modified().unwrap())]);
    if path.is_dir() {
        times.extend(path.read_dir().unwrap().flat_map(|entry| modification_times(&entry.unwrap().path())));
    }
    times
}

#[tokio::test]
async fn idle_server_stops_polling_and_still_reports_a_removed_drive() {
    let home = tempfile::tempdir().unwrap();
    let server = start(home.path()).await;
    let started = Instant::now();
    loop {
        let before = wake_ups(&server);
        tokio::time::sleep(Duration::from_secs(2)).await;
        let count = wake_ups(&server).abs_diff(before);
        // If Raft were still ticking, that alone would cause 40 wake-ups in two seconds.
        if count < 30 {
            break;
        }
        assert!(started.elapsed() < TIMEOUT, "{count} wake-ups in two seconds");
    }
    std::fs::rename(home.path().join("d3"), home.path().join("removed")).unwrap();
    let (text, code) = server.cli(&["status"]);
    assert_eq!(code, 3, "{text}");
}

#[tokio::test]
async fn monitored_idle_server_changes_no_file() {
    if !long() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let server = start(home.path()).await;
    let urls = [server.metrics(), format!("{}/health/ready", server.endpoint())];
    let started = Instant::now();
    loop {
        let before = modification_times(home.path());
        for url in urls.iter().cycle().take(30) {
            unsigned("GET", url, Bytes::new()).await.ok();
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let mut changed = modification_times(home.path());
        changed.retain(|path, time| before.get(path) != Some(&*time));
        if changed.is_empty() {
            return;
        }
        assert!(started.elapsed() < TIMEOUT, "{changed:#?}");
    }
}
