//! Crashes the repair process at each failpoint of a chunk move or a stripe rewrite. After a restart all data must be
//! readable, fully redundant and present on the drives.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{Seed, seed};
use cairn_repair::execute::failpoints::Failpoint;

use crate::CAIRN;
use crate::workload::{BUCKET, Model};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Checks that the process aborted at the failpoint and did not exit for another reason.
fn assert_aborted(status: std::process::ExitStatus, failpoint: Failpoint) {
    let aborted = rustix::process::Signal::ABORT.as_raw();
    assert_eq!(status.signal(), Some(aborted), "{}: {status:?}", failpoint.name());
}

fn with_failpoint(launch: &Launch, failpoint: Failpoint) -> Launch {
    launch.clone().args(&["--crash-at", failpoint.name()])
}

/// Checks that the rows are consistent and match the drives.
fn audit(server: &Server, when: &str) {
    let (cli_output, code) = server.cli(&["audit", "--physical"]);
    assert_eq!(code, 0, "{when}: {cli_output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuild_resumes_after_crash_at_each_failpoint() {
    let mut generator = Seed::take("interrupted rebuilds").generator();
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let launch = Launch::dev(CAIRN, &dir);
    let mut model = Model::default();
    let server = launch.start();
    server.s3().make_bucket(BUCKET).await.ok();
    model.write(&server.s3(), &mut generator, 4, 60).await;
    server.wait_until_redundant(TIMEOUT);
    server.stop();
    let failpoints = [Failpoint::ChunkMade, Failpoint::ChunkWritten, Failpoint::ChunkReadBack, Failpoint::ChunkMoved];
    for (failpoint, lost) in failpoints.into_iter().zip(1..) {
        fs::remove_dir_all(dir.join(format!("drive-{lost}"))).unwrap();
        assert_aborted(with_failpoint(&launch, failpoint).run_until_exit(TIMEOUT), failpoint);
        let server = launch.start();
        model.verify(&server.s3()).await;
        let elapsed = server.wait_until_redundant(TIMEOUT);
        eprintln!("{}: fully redundant after {elapsed:?}", failpoint.name());
        audit(&server, failpoint.name());
        server.stop();
    }
    let server = launch.start();
    model.verify(&server.s3()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuild_continues_after_its_task_has_panicked() {
    let home = tempfile::tempdir().unwrap();
    let launch = Launch::dev(CAIRN, home.path());
    let mut model = Model::default();
    let server = launch.start();
    server.s3().make_bucket(BUCKET).await.ok();
    model.write(&server.s3(), &mut Seed::take("panics in a rebuild").generator(), 4, 60).await;
    server.wait_until_redundant(TIMEOUT);
    server.stop();
    for (lost, failpoint, task) in [(1, "chunk-moved", "rebuild"), (2, "chunk-written", "chunk moves")] {
        fs::remove_dir_all(home.path().join(format!("drive-{lost}"))).unwrap();
        let server = launch.clone().args(&["--panic-at", failpoint, "--metrics", "127.0.0.1:0"]).start();
        server.wait_until_redundant(TIMEOUT);
        let parts =
            [format!("\"{task}\" was restarted after a panic"), format!("1 so far; last: failpoint {failpoint}")];
        for (command, expected_code) in [(&["repair", "status"][..], 0), (&["doctor"], 3)] {
            let (output, code) = server.cli(command);
            assert!(code == expected_code && parts.iter().all(|part| output.contains(part)), "{output}");
        }
        let metrics = cairn_harness::s3::unsigned("GET", &server.metrics(), Bytes::new()).await.ok();
        assert!(String::from_utf8_lossy(&metrics).contains("\ncairn_tasks_restarted 1\n"));
        model.verify(&server.s3()).await;
        audit(&server, failpoint);
        server.stop();
    }
}

/// Whether the whole bucket has been re-encoded to this class.
fn is_reencoded(server: &Server, class: &str) -> bool {
    let found: serde_json::Value =
        serde_json::from_str(&server.cli(&["profile", "ls", "--json"]).0).unwrap_or_default();
    let buckets = found["buckets"].as_array().cloned().unwrap_or_default();
    buckets.iter().any(|of| of["bucket"] == BUCKET && of["reencoded"] == true && of["class"] == class)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn profile_change_resumes_after_crash_at_each_failpoint() {
    if !crate::long() {
        return;
    }
    let mut generator = Seed::take("interrupted profile change").generator();
    let home = tempfile::tempdir().unwrap();
    let launch = Launch::dev(CAIRN, &home.path().join("data"));
    let mut model = Model::default();
    let server = launch.start();
    server.s3().make_bucket(BUCKET).await.ok();
    model.write(&server.s3(), &mut generator, 4, 60).await;
    assert_eq!(server.cli(&["profile", "add", "NARROW", "2+2"]).1, 0);
    server.stop();
    let failpoints =
        [Failpoint::ExtentsRead, Failpoint::StripeWritten, Failpoint::StripeReadBack, Failpoint::ExtentsMoved];
    for (failpoint, class) in failpoints.into_iter().zip(["NARROW", "STANDARD"].into_iter().cycle()) {
        let server = with_failpoint(&launch, failpoint).start();
        // Ignore the result: the server may crash before it responds, but it commits the change before it starts re-encoding.
        server.cli(&["profile", "apply", BUCKET, class, "--yes"]);
        assert_aborted(server.wait_for_exit(TIMEOUT), failpoint);
        let server = launch.start();
        model.verify(&server.s3()).await;
        let started = Instant::now();
        while !is_reencoded(&server, class) {
            assert!(started.elapsed() < TIMEOUT, "{}: {}", failpoint.name(), server.cli(&["profile", "ls"]).0);
            std::thread::sleep(Duration::from_millis(100));
        }
        model.verify(&server.s3()).await;
        server.wait_until_redundant(TIMEOUT);
        audit(&server, failpoint.name());
        server.stop();
    }
}

/// The number of stripes whose geometry differs from their profile's. `None` before the first scan.
fn narrow_stripes(server: &Server) -> Option<u64> {
    let status: serde_json::Value = serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap_or_default();
    status["data"]["as_of_index"].as_u64().and(status["data"]["stripes_narrow"].as_u64())
}

/// Widening re-encodes stripes for more drives. Stripe compaction uses the same steps.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn widening_resumes_after_crash_at_each_failpoint() {
    let mut generator = Seed::take("interrupted re-encoding").generator();
    let home = tempfile::tempdir().unwrap();
    let launch = Launch::dev(CAIRN, &home.path().join("data"));
    let server = launch.start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    assert_eq!(server.cli(&["profile", "set-default", "2+2", "--yes"]).1, 0);
    let mut written = BTreeMap::new();
    for number in 0..16 {
        let length = if number % 4 == 0 { 2 << 20 } else { 200_000 };
        let (key, body) = (number.to_string(), seed::bytes(&mut generator, length));
        s3.put(BUCKET, &key, body.clone()).await.ok();
        written.insert(key, body);
    }
    server.stop();
    let server = with_failpoint(&launch, Failpoint::ExtentsRead).start();
    // Re-encoding starts at once, so the server may crash before it responds.
    server.cli(&["profile", "set-default", "4+2", "--yes"]);
    assert_aborted(server.wait_for_exit(TIMEOUT), Failpoint::ExtentsRead);
    for failpoint in [Failpoint::StripeWritten, Failpoint::StripeReadBack, Failpoint::ExtentsMoved] {
        assert_aborted(with_failpoint(&launch, failpoint).run_until_exit(TIMEOUT), failpoint);
    }
    let server = launch.start();
    let s3 = server.s3();
    let started = Instant::now();
    while narrow_stripes(&server) != Some(0) {
        assert!(started.elapsed() < TIMEOUT, "{:?} stripes are still narrow", narrow_stripes(&server));
        std::thread::sleep(Duration::from_millis(200));
    }
    for (key, body) in &written {
        assert!(s3.get(BUCKET, key).await.ok() == *body, "{key} has the wrong content");
    }
    server.wait_until_redundant(TIMEOUT);
    audit(&server, "after re-encoding");
}

/// Small objects are stored inline until there are enough to pack into a stripe.
async fn crash_while_packing(dir: &Path, failpoint: Failpoint) {
    let mut generator = Seed::take("interrupted packing").generator();
    let launch = Launch::dev(CAIRN, dir);
    let server = with_failpoint(&launch, failpoint).start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    let (mut written, mut maybe): (BTreeMap<String, Bytes>, Option<String>) = (BTreeMap::new(), None);
    // Write two stripes' worth. The last writes fail because the server has crashed.
    for number in 0..300 {
        let (key, body) = (format!("small {number}"), seed::bytes(&mut generator, 60_000));
        if !s3.put(BUCKET, &key, body.clone()).await.is_success() {
            maybe = Some(key);
            break;
        }
        written.insert(key, body);
    }
    assert_aborted(server.wait_for_exit(TIMEOUT), failpoint);
    assert!(written.len() > 100, "the server exited before there was anything to pack: {maybe:?}");
    let server = launch.start();
    let s3 = server.s3();
    for (key, body) in &written {
        assert!(s3.get(BUCKET, key).await.ok() == *body, "{key} after {}", failpoint.name());
    }
    server.wait_until_redundant(TIMEOUT);
    audit(&server, failpoint.name());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn packing_resumes_after_crash_at_each_failpoint() {
    let home = tempfile::tempdir().unwrap();
    for failpoint in
        [Failpoint::ExtentsRead, Failpoint::StripeWritten, Failpoint::StripeReadBack, Failpoint::ExtentsMoved]
    {
        crash_while_packing(&home.path().join(failpoint.name()), failpoint).await;
    }
}
