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
use cairn_repair::moments::Moment;

use crate::CAIRN;
use crate::workload::{BUCKET, Memory};

const PATIENCE: Duration = Duration::from_secs(90);

/// Checks that the process aborted at the failpoint and did not exit for another reason.
fn must_have_died(status: std::process::ExitStatus, moment: Moment) {
    let aborted = rustix::process::Signal::ABORT.as_raw();
    assert_eq!(status.signal(), Some(aborted), "{}: {status:?}", moment.name());
}

/// The same launch with a failpoint enabled.
fn mortal(launch: &Launch, moment: Moment) -> Launch {
    launch.clone().args(&["--crash-at", moment.name()])
}

/// Checks that the rows are consistent and match the drives.
fn audit(server: &Server, when: &str) {
    let (said, code) = server.ask(&["audit", "--physical"]);
    assert_eq!(code, 0, "{when}: {said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuild_resumes_after_crash_at_each_failpoint() {
    let mut generator = Seed::take("rebuilds cut off").generator();
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let launch = Launch::dev(CAIRN, &dir);
    let mut memory = Memory::default();
    let server = launch.start();
    server.s3().make_bucket(BUCKET).await.ok();
    memory.write(&server.s3(), &mut generator, 4, 60).await;
    server.wait_until_redundant(PATIENCE);
    server.stop();
    let moments = [Moment::ChunkMade, Moment::ChunkWritten, Moment::ChunkReadBack, Moment::ChunkMoved];
    for (moment, lost) in moments.into_iter().zip(1..) {
        fs::remove_dir_all(dir.join(format!("drive-{lost}"))).unwrap();
        must_have_died(mortal(&launch, moment).start_to_end(PATIENCE), moment);
        let server = launch.start();
        memory.verify(&server.s3()).await;
        let took = server.wait_until_redundant(PATIENCE);
        eprintln!("{}: fully redundant after {took:?}", moment.name());
        audit(&server, moment.name());
        server.stop();
    }
    let server = launch.start();
    memory.verify(&server.s3()).await;
}

/// Whether the whole bucket has been re-encoded to this class.
fn is_recoded(server: &Server, class: &str) -> bool {
    let found: serde_json::Value =
        serde_json::from_str(&server.ask(&["profile", "ls", "--json"]).0).unwrap_or_default();
    let buckets = found["buckets"].as_array().cloned().unwrap_or_default();
    buckets.iter().any(|of| of["bucket"] == BUCKET && of["reencoded"] == true && of["class"] == class)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn profile_change_resumes_after_crash_at_each_failpoint() {
    let mut generator = Seed::take("recoding cut off").generator();
    let home = tempfile::tempdir().unwrap();
    let launch = Launch::dev(CAIRN, &home.path().join("data"));
    let mut memory = Memory::default();
    let server = launch.start();
    server.s3().make_bucket(BUCKET).await.ok();
    memory.write(&server.s3(), &mut generator, 4, 60).await;
    assert_eq!(server.ask(&["profile", "add", "NARROW", "2+2"]).1, 0);
    server.stop();
    let moments = [Moment::ExtentsRead, Moment::StripeWritten, Moment::StripeReadBack, Moment::ExtentsMoved];
    for (moment, class) in moments.into_iter().zip(["NARROW", "STANDARD"].into_iter().cycle()) {
        let server = mortal(&launch, moment).start();
        // The server may crash before it responds. The request is committed before any work starts.
        server.ask(&["profile", "apply", BUCKET, class, "--yes"]);
        must_have_died(server.wait_for_end(PATIENCE), moment);
        let server = launch.start();
        memory.verify(&server.s3()).await;
        let began = Instant::now();
        while !is_recoded(&server, class) {
            assert!(began.elapsed() < PATIENCE, "{}: {}", moment.name(), server.ask(&["profile", "ls"]).0);
            std::thread::sleep(Duration::from_millis(100));
        }
        memory.verify(&server.s3()).await;
        server.wait_until_redundant(PATIENCE);
        audit(&server, moment.name());
        server.stop();
    }
}

/// The number of stripes whose geometry differs from their profile's. `None` before the first scan.
fn reshaped(server: &Server) -> Option<u64> {
    let status: serde_json::Value = serde_json::from_str(&server.ask(&["status", "--json"]).0).unwrap_or_default();
    status["data"]["as_of_index"].as_u64().and(status["data"]["stripes_narrow"].as_u64())
}

/// Widening re-encodes stripes for more drives. Stripe compaction uses the same steps.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn widening_resumes_after_crash_at_each_failpoint() {
    let mut generator = Seed::take("reshaping cut off").generator();
    let home = tempfile::tempdir().unwrap();
    let launch = Launch::dev(CAIRN, &home.path().join("data"));
    let server = launch.start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    assert_eq!(server.ask(&["profile", "set-default", "2+2", "--yes"]).1, 0);
    let mut written = BTreeMap::new();
    for number in 0..16 {
        let length = if number % 4 == 0 { 2 << 20 } else { 200_000 };
        let (key, body) = (number.to_string(), seed::bytes(&mut generator, length));
        s3.put(BUCKET, &key, body.clone()).await.ok();
        written.insert(key, body);
    }
    assert_eq!(server.ask(&["profile", "set-default", "4+2", "--yes"]).1, 0);
    server.stop();
    for moment in [Moment::ExtentsRead, Moment::StripeWritten, Moment::StripeReadBack, Moment::ExtentsMoved] {
        must_have_died(mortal(&launch, moment).start_to_end(PATIENCE), moment);
    }
    let server = launch.start();
    let s3 = server.s3();
    let began = Instant::now();
    while reshaped(&server) != Some(0) {
        assert!(began.elapsed() < PATIENCE, "{:?} stripes are still narrow", reshaped(&server));
        std::thread::sleep(Duration::from_millis(200));
    }
    for (key, body) in &written {
        assert!(s3.get(BUCKET, key).await.ok() == *body, "{key} has the wrong content");
    }
    server.wait_until_redundant(PATIENCE);
    audit(&server, "after re-encoding");
}

/// Small objects are stored inline until there are enough to pack into a stripe.
async fn packed(dir: &Path, moment: Moment) {
    let mut generator = Seed::take("packing cut off").generator();
    let launch = Launch::dev(CAIRN, dir);
    let server = mortal(&launch, moment).start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    let (mut written, mut maybe): (BTreeMap<String, Bytes>, Option<String>) = (BTreeMap::new(), None);
    // Write two stripes' worth. The last writes fail because the server has crashed.
    for number in 0..300 {
        let (key, body) = (format!("small {number}"), seed::bytes(&mut generator, 60_000));
        if !s3.put(BUCKET, &key, body.clone()).await.happened() {
            maybe = Some(key);
            break;
        }
        written.insert(key, body);
    }
    must_have_died(server.wait_for_end(PATIENCE), moment);
    assert!(written.len() > 100, "the server exited before there was anything to pack: {maybe:?}");
    let server = launch.start();
    let s3 = server.s3();
    for (key, body) in &written {
        assert!(s3.get(BUCKET, key).await.ok() == *body, "{key} after {}", moment.name());
    }
    server.wait_until_redundant(PATIENCE);
    audit(&server, moment.name());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn packing_resumes_after_crash_at_each_failpoint() {
    let home = tempfile::tempdir().unwrap();
    for moment in [Moment::ExtentsRead, Moment::StripeWritten, Moment::StripeReadBack, Moment::ExtentsMoved] {
        packed(&home.path().join(moment.name()), moment).await;
    }
}
