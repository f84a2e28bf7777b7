//! The process that repairs ends at each moment of a move and of a rewrite at which that leaves something else behind. The next one goes on
//! from there: everything reads as it was written, is fully redundant, and on the drives.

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

/// How long the process may take to its end, and the next one until all is well.
const PATIENCE: Duration = Duration::from_secs(90);

/// It has ended as it was told to, and not for any other reason.
fn must_have_died(status: std::process::ExitStatus, moment: Moment) {
    let aborted = rustix::process::Signal::ABORT.as_raw();
    assert_eq!(status.signal(), Some(aborted), "{}: {status:?}", moment.name());
}

/// The same server, which ends at a moment.
fn mortal(launch: &Launch, moment: Moment) -> Launch {
    launch.clone().args(&["--crash-at", moment.name()])
}

/// The rows agree with each other, and the drives with the rows.
fn audit(server: &Server, when: &str) {
    let (said, code) = server.ask(&["audit", "--physical"]);
    assert_eq!(code, 0, "{when}: {said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_that_ends_at_any_moment_is_gone_on_with() {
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

/// Whether everything in the bucket has this class now.
fn is_recoded(server: &Server, class: &str) -> bool {
    let found: serde_json::Value =
        serde_json::from_str(&server.ask(&["profile", "ls", "--json"]).0).unwrap_or_default();
    let buckets = found["buckets"].as_array().cloned().unwrap_or_default();
    buckets.iter().any(|of| of["bucket"] == BUCKET && of["reencoded"] == true && of["class"] == class)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_that_is_written_anew_outlives_an_end_at_any_moment() {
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
        // It may end before it has answered; the wish is in the log before anything is done about it.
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

/// How many stripes have another geometry than their profile's; none before they were counted.
fn reshaped(server: &Server) -> Option<u64> {
    let status: serde_json::Value = serde_json::from_str(&server.ask(&["status", "--json"]).0).unwrap_or_default();
    status["data"]["as_of_index"].as_u64().and(status["data"]["stripes_narrow"].as_u64())
}

/// Stripes are coded anew for more drives. Compaction takes the same steps, to the same geometry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stripes_that_are_coded_anew_outlive_an_end_at_any_moment() {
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
        assert!(began.elapsed() < PATIENCE, "{:?} stripes are as they were", reshaped(&server));
        std::thread::sleep(Duration::from_millis(200));
    }
    for (key, body) in &written {
        assert!(s3.get(BUCKET, key).await.ok() == *body, "{key} does not read as it was written");
    }
    server.wait_until_redundant(PATIENCE);
    audit(&server, "all is coded anew");
}

/// Small objects stand in the metadata, and move into a stripe once they fill one.
async fn packed(dir: &Path, moment: Moment) {
    let mut generator = Seed::take("packing cut off").generator();
    let launch = Launch::dev(CAIRN, dir);
    let server = mortal(&launch, moment).start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    let (mut written, mut maybe): (BTreeMap<String, Bytes>, Option<String>) = (BTreeMap::new(), None);
    // Twice as much as fills a stripe: the last ones are refused by nobody, because nobody is there any more.
    for number in 0..300 {
        let (key, body) = (format!("small {number}"), seed::bytes(&mut generator, 60_000));
        if !s3.put(BUCKET, &key, body.clone()).await.happened() {
            maybe = Some(key);
            break;
        }
        written.insert(key, body);
    }
    must_have_died(server.wait_for_end(PATIENCE), moment);
    assert!(written.len() > 100, "it ended before there was anything to pack: {maybe:?}");
    let server = launch.start();
    let s3 = server.s3();
    for (key, body) in &written {
        assert!(s3.get(BUCKET, key).await.ok() == *body, "{key} after {}", moment.name());
    }
    server.wait_until_redundant(PATIENCE);
    audit(&server, moment.name());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_objects_outlive_an_end_at_any_moment_of_their_packing() {
    let home = tempfile::tempdir().unwrap();
    for moment in [Moment::ExtentsRead, Moment::StripeWritten, Moment::StripeReadBack, Moment::ExtentsMoved] {
        packed(&home.path().join(moment.name()), moment).await;
    }
}
