//! Compares the redundancy status with the chunks actually on the drives, at every step of a rebuild, a drain and a
//! profile change.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_admin_api::api::placement::{Placement, Presence, Stripe};
use cairn_core::Geometry;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{S3, Seed, seed};
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::Value;

use crate::CAIRN;
use crate::workload::BUCKET;

const STATUS_PATH: &str = "/.cairn/v1/status";

const TIMEOUT: Duration = Duration::from_secs(90);

const OBJECTS: usize = 48;

/// The minimum number of intermediate states to check. The rebuild is paused at each.
const STEPS_MIN: usize = 4;

async fn get_json(s3: &S3, path: &str, query: &str) -> Value {
    serde_json::from_slice(&s3.request("GET", path, query, &[], Bytes::new()).await.ok()).unwrap()
}

/// Starts a server and writes objects large enough for stripes.
async fn start_with_objects(launch: &Launch, generator: &mut StdRng) -> Server {
    let server = launch.start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    for number in 0..OBJECTS {
        let length = generator.random_range(150_000..600_000);
        s3.put(BUCKET, &number.to_string(), seed::bytes(generator, length)).await.ok();
    }
    server
}

/// All stripes of the objects, with the presence of each chunk on its drive.
async fn stripes(s3: &S3) -> BTreeMap<String, Stripe> {
    let mut stripes = BTreeMap::new();
    for number in 0..OBJECTS {
        let query = format!("subject={BUCKET}%2F{number}");
        let found: Placement = serde_json::from_value(get_json(s3, "/.cairn/v1/placement", &query).await).unwrap();
        assert!(found.next.is_none());
        let found = found.extents.into_iter().filter_map(|extent| extent.stripe);
        stripes.extend(found.map(|stripe| (stripe.id.clone(), stripe)));
    }
    stripes
}

/// The margin of each stripe: the number of present chunks minus k.
async fn actual_margins(s3: &S3) -> BTreeMap<String, usize> {
    let margin = |stripe: &Stripe| {
        let geometry: Geometry = stripe.geometry.parse().unwrap();
        stripe.chunks.iter().filter(|chunk| chunk.presence == Presence::Present).count() - geometry.k()
    };
    stripes(s3).await.into_iter().map(|(id, stripe)| (id, margin(&stripe))).collect()
}

fn counted(margins: &BTreeMap<String, usize>) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    margins.values().for_each(|margin| *counts.entry(margin.to_string()).or_default() += 1);
    counts
}

/// Returns the status from a reconciliation scan that started after this call. Repairs that were in flight at a pause are done by
/// then.
async fn status_after_scan(server: &Server, s3: &S3) -> Value {
    assert_eq!(server.cli(&["repair", "run"]).1, 0);
    let audit: Value = serde_json::from_str(&server.cli(&["audit", "--json"]).0).unwrap();
    let started = Instant::now();
    loop {
        let status = get_json(s3, STATUS_PATH, "").await;
        if status["data"]["as_of_index"].as_u64() >= audit["index"].as_u64() {
            return status;
        }
        assert!(started.elapsed() < TIMEOUT, "no scan completed: {status:#}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Compares the status with the drives once they are stable. Returns the stripe counts by margin.
async fn compare(server: &Server, s3: &S3) -> BTreeMap<String, u64> {
    loop {
        let before = actual_margins(s3).await;
        let status = status_after_scan(server, s3).await;
        if before != actual_margins(s3).await {
            // A repair that began before the pause has changed the drives meanwhile, so compare again.
            continue;
        }
        let (data, found) = (&status["data"], counted(&before));
        let reported: BTreeMap<String, u64> = serde_json::from_value(data["stripes_by_margin"].clone()).unwrap();
        assert_eq!(reported, found, "{data:#}");
        let missing: usize = before.values().map(|margin| 2 - margin).sum();
        assert_eq!(data["chunks_missing"], missing, "{data:#}");
        assert_eq!(data["stripes_degraded"], before.values().filter(|margin| **margin < 2).count());
        assert_eq!(status["fully_redundant"], missing == 0, "{:#}", status["reasons"]);
        return found;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_matches_drives_during_rebuild() {
    let mut generator = Seed::take("redundancy status").generator();
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let launch = Launch::dev(CAIRN, &dir).args(&["--drives", "8"]);
    let server = start_with_objects(&launch, &mut generator).await;
    let s3 = server.s3();
    assert_eq!(compare(&server, &s3).await.keys().collect::<Vec<_>>(), ["2"]);
    assert_eq!(server.cli(&["repair", "pause"]).1, 0);
    assert_eq!(server.cli(&["repair", "throttle", "--bytes-per-second", "512KiB"]).1, 0);
    // Remove the two drives that one stripe does not use, so that at least one stripe stays intact.
    let intact = stripes(&s3).await.into_values().next().unwrap();
    server.stop();
    let mut lost = 0;
    for number in 1..=8 {
        let directory = dir.join(format!("drive-{number}"));
        let identity: Value = serde_json::from_slice(&fs::read(directory.join("drive.json")).unwrap()).unwrap();
        if intact.chunks.iter().all(|chunk| identity["drive"] != chunk.drive.as_str()) {
            fs::remove_dir_all(directory).unwrap();
            lost += 1;
        }
    }
    assert_eq!(lost, 2);
    let server = launch.start();
    let s3 = server.s3();
    let (started, mut steps) = (Instant::now(), 0);
    loop {
        let found = compare(&server, &s3).await;
        eprintln!("step {steps}: stripes by margin: {found:?}");
        if steps == 0 {
            assert_eq!(found.len(), 3, "expected stripes with zero, one and two lost chunks");
        }
        if found.keys().all(|margin| margin == "2") {
            break;
        }
        steps += 1;
        assert!(started.elapsed() < TIMEOUT * 2, "the rebuild did not finish");
        let rebuilt = async || get_json(&s3, STATUS_PATH, "").await["repair"]["chunks_rebuilt"].as_u64().unwrap();
        let before = rebuilt().await;
        assert_eq!(server.cli(&["repair", "resume"]).1, 0);
        while rebuilt().await == before && get_json(&s3, STATUS_PATH, "").await["fully_redundant"] == false {
            assert!(started.elapsed() < TIMEOUT * 2, "nothing is rebuilt");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(server.cli(&["repair", "pause"]).1, 0);
    }
    assert!(steps >= STEPS_MIN, "only {steps} intermediate states were checked");
    let (audit, code) = server.cli(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
}

/// Resumes repair until the condition holds, then pauses it.
async fn repair_until(server: &Server, s3: &S3, holds: impl AsyncFn() -> bool) {
    assert_eq!(server.cli(&["repair", "resume"]).1, 0);
    let started = Instant::now();
    while !holds().await {
        assert!(started.elapsed() < TIMEOUT, "no progress: {}", server.cli(&["repair", "status"]).0);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(server.cli(&["repair", "pause"]).1, 0);
    status_after_scan(server, s3).await;
}

/// Checks that the status matches the drives and that no stripe is degraded.
async fn assert_fully_redundant(server: &Server, s3: &S3) {
    assert_eq!(compare(server, s3).await.keys().collect::<Vec<_>>(), ["2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_matches_drives_during_drain() {
    let mut generator = Seed::take("redundancy status during a drain").generator();
    let home = tempfile::tempdir().unwrap();
    let launch = Launch::dev(CAIRN, &home.path().join("data")).args(&["--drives", "8"]);
    let server = start_with_objects(&launch, &mut generator).await;
    let s3 = server.s3();
    assert_eq!(server.cli(&["repair", "pause"]).1, 0);
    // The drain must last long enough for a busy machine to count the chunks and pause it.
    assert_eq!(server.cli(&["repair", "throttle", "--bytes-per-second", "192KiB"]).1, 0);
    assert_eq!(server.cli(&["drive", "drain", "drive-3", "--yes"]).1, 0);
    let left = async || {
        let stripes = stripes(&s3).await;
        let chunks = stripes.values().flat_map(|stripe| &stripe.chunks);
        chunks.filter(|chunk| chunk.label.ends_with("drive-3") && chunk.presence == Presence::Present).count()
    };
    let mut steps = 0;
    while left().await > 0 {
        assert_fully_redundant(&server, &s3).await;
        let now = left().await;
        let status = get_json(&s3, STATUS_PATH, "").await;
        let jobs = status["repair"]["jobs"].as_array().unwrap();
        let reported = jobs.iter().find(|job| job["kind"] == "drain").map(|job| &job["chunks_left"]);
        assert_eq!(reported, Some(&Value::from(now)), "{:#}", status["repair"]);
        eprintln!("step {steps}: {now} chunks are left on the drive");
        steps += 1;
        repair_until(&server, &s3, async || left().await <= now.saturating_sub(6)).await;
    }
    assert!(steps > 1, "the drain finished in one step");
    let started = Instant::now();
    let is_drive = |status: &Value| {
        status["drives"]
            .as_array()
            .unwrap()
            .iter()
            .any(|of| of["label"].as_str().is_some_and(|path| path.ends_with("drive-3")))
    };
    while is_drive(&get_json(&s3, STATUS_PATH, "").await) {
        assert!(started.elapsed() < TIMEOUT, "an empty drive is still in use");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    server.wait_until_redundant(TIMEOUT);
    assert_fully_redundant(&server, &s3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_matches_drives_during_profile_change() {
    let mut generator = Seed::take("redundancy status during a profile change").generator();
    let home = tempfile::tempdir().unwrap();
    let server = start_with_objects(&Launch::dev(CAIRN, &home.path().join("data")), &mut generator).await;
    let s3 = server.s3();
    assert_eq!(server.cli(&["profile", "add", "NARROW", "2+2"]).1, 0);
    // The throttle admits the first batch at once. At this rate, the second cannot start before even a busy machine has paused repair.
    assert_eq!(server.cli(&["repair", "throttle", "--bytes-per-second", "64KiB"]).1, 0);
    // The daemon reads its settings periodically and at each scan. Until then, it would work without a limit.
    status_after_scan(&server, &s3).await;
    assert_eq!(server.cli(&["profile", "apply", BUCKET, "NARROW", "--yes"]).1, 0);
    let reencoded = async || {
        let stripes = stripes(&s3).await;
        let narrow = stripes.values().filter(|stripe| stripe.geometry == "2+2");
        narrow.map(|stripe| stripe.live_extents as usize).sum::<usize>()
    };
    let (mut steps, mut before) = (0, 0);
    while before < OBJECTS {
        repair_until(&server, &s3, async || reencoded().await > before).await;
        assert_fully_redundant(&server, &s3).await;
        before = reencoded().await;
        eprintln!("{before} of {OBJECTS} objects are re-encoded");
        steps += 1;
        // At this rate, the remaining batches of a few MiB are separated by pauses of about a second.
        assert_eq!(server.cli(&["repair", "throttle", "--bytes-per-second", "4MiB"]).1, 0);
    }
    assert!(steps > 1, "no intermediate state was checked");
    let (audit, code) = server.cli(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
}
