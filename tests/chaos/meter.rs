//! The meter, beside what the drives say themselves: for every stripe each drive is asked for its chunk, at every step from two lost drives
//! to none, of a drive that is drained, and of a bucket that is written anew.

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

/// How long each step may take.
const PATIENCE: Duration = Duration::from_secs(90);

const OBJECTS: usize = 48;

/// How many steps must have been seen before all is whole again: between them the rebuild is held.
const STEPS_MIN: usize = 4;

async fn asked(s3: &S3, path: &str, query: &str) -> Value {
    serde_json::from_slice(&s3.request("GET", path, query, &[], Bytes::new()).await.ok()).unwrap()
}

/// A server with objects that fill stripes.
async fn filled(launch: &Launch, generator: &mut StdRng) -> Server {
    let server = launch.start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    for number in 0..OBJECTS {
        let length = generator.random_range(150_000..600_000);
        s3.put(BUCKET, &number.to_string(), seed::bytes(generator, length)).await.ok();
    }
    server
}

/// Every stripe that the objects lie in, and what each drive says of its chunk.
async fn stripes(s3: &S3) -> BTreeMap<String, Stripe> {
    let mut stripes = BTreeMap::new();
    for number in 0..OBJECTS {
        let query = format!("subject={BUCKET}%2F{number}");
        let found: Placement = serde_json::from_value(asked(s3, "/.cairn/v1/placement", &query).await).unwrap();
        assert!(found.next.is_none());
        let found = found.extents.into_iter().filter_map(|extent| extent.stripe);
        stripes.extend(found.map(|stripe| (stripe.id.clone(), stripe)));
    }
    stripes
}

/// Each stripe by how many losses it survives: as many as it has chunks beyond k that their drives have.
async fn by_drives(s3: &S3) -> BTreeMap<String, usize> {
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

/// What the meter says by a count that began after this was called. Where repair is paused, what was begun before has ended by then.
async fn counted_anew(server: &Server, s3: &S3) -> Value {
    assert_eq!(server.ask(&["repair", "run"]).1, 0);
    let audit: Value = serde_json::from_str(&server.ask(&["audit", "--json"]).0).unwrap();
    let began = Instant::now();
    loop {
        let status = asked(s3, STATUS_PATH, "").await;
        if status["data"]["as_of_index"].as_u64() >= audit["index"].as_u64() {
            return status;
        }
        assert!(began.elapsed() < PATIENCE, "nothing is counted: {status:#}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// What the meter says, and what the drives say, once nothing moves any more.
async fn compare(server: &Server, s3: &S3) -> BTreeMap<String, u64> {
    loop {
        let before = by_drives(s3).await;
        let status = counted_anew(server, s3).await;
        if before != by_drives(s3).await {
            // What was begun before the pause has ended only now.
            continue;
        }
        let (data, found) = (&status["data"], counted(&before));
        let told: BTreeMap<String, u64> = serde_json::from_value(data["stripes_by_margin"].clone()).unwrap();
        assert_eq!(told, found, "{data:#}");
        let missing: usize = before.values().map(|margin| 2 - margin).sum();
        assert_eq!(data["chunks_missing"], missing, "{data:#}");
        assert_eq!(data["stripes_degraded"], before.values().filter(|margin| **margin < 2).count());
        assert_eq!(status["fully_redundant"], missing == 0, "{:#}", status["reasons"]);
        return found;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_meter_says_what_the_drives_say_at_every_step_of_a_rebuild() {
    let mut generator = Seed::take("a meter").generator();
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let launch = Launch::dev(CAIRN, &dir).args(&["--drives", "8"]);
    let server = filled(&launch, &mut generator).await;
    let s3 = server.s3();
    assert_eq!(compare(&server, &s3).await.keys().collect::<Vec<_>>(), ["2"]);
    assert_eq!(server.ask(&["repair", "pause"]).1, 0);
    assert_eq!(server.ask(&["repair", "throttle", "--bytes-per-second", "512KiB"]).1, 0);
    // The two that one stripe does without, so that this one stays whole: of eight drives and six chunks few stripes miss a given pair.
    let whole = stripes(&s3).await.into_values().next().unwrap();
    server.stop();
    let mut lost = 0;
    for number in 1..=8 {
        let directory = dir.join(format!("drive-{number}"));
        let identity: Value = serde_json::from_slice(&fs::read(directory.join("drive.json")).unwrap()).unwrap();
        if whole.chunks.iter().all(|chunk| identity["drive"] != chunk.drive.as_str()) {
            fs::remove_dir_all(directory).unwrap();
            lost += 1;
        }
    }
    assert_eq!(lost, 2);
    let server = launch.start();
    let s3 = server.s3();
    let (began, mut steps) = (Instant::now(), 0);
    loop {
        let found = compare(&server, &s3).await;
        eprintln!("step {steps}: stripes by margin: {found:?}");
        if steps == 0 {
            assert_eq!(found.len(), 3, "some have lost two chunks, some one, some none");
        }
        if found.keys().all(|margin| margin == "2") {
            break;
        }
        steps += 1;
        assert!(began.elapsed() < PATIENCE * 2, "it is never whole");
        let rebuilt = async || asked(&s3, STATUS_PATH, "").await["repair"]["chunks_rebuilt"].as_u64().unwrap();
        let before = rebuilt().await;
        assert_eq!(server.ask(&["repair", "resume"]).1, 0);
        while rebuilt().await == before && asked(&s3, STATUS_PATH, "").await["fully_redundant"] == false {
            assert!(began.elapsed() < PATIENCE * 2, "nothing is rebuilt");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(server.ask(&["repair", "pause"]).1, 0);
    }
    assert!(steps >= STEPS_MIN, "it was looked at {steps} times only");
    let (audit, code) = server.ask(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
}

/// Lets repair go on until something is so, and halts it again.
async fn go_on_until(server: &Server, s3: &S3, holds: impl AsyncFn() -> bool) {
    assert_eq!(server.ask(&["repair", "resume"]).1, 0);
    let began = Instant::now();
    while !holds().await {
        assert!(began.elapsed() < PATIENCE, "nothing moves: {}", server.ask(&["repair", "status"]).0);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(server.ask(&["repair", "pause"]).1, 0);
    counted_anew(server, s3).await;
}

/// The meter and the drives agree, and nothing is less safe than promised.
async fn must_be_safe(server: &Server, s3: &S3) {
    assert_eq!(compare(server, s3).await.keys().collect::<Vec<_>>(), ["2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_meter_says_what_the_drives_say_at_every_step_of_a_drain() {
    let mut generator = Seed::take("a meter of a drain").generator();
    let home = tempfile::tempdir().unwrap();
    let launch = Launch::dev(CAIRN, &home.path().join("data")).args(&["--drives", "8"]);
    let server = filled(&launch, &mut generator).await;
    let s3 = server.s3();
    assert_eq!(server.ask(&["repair", "pause"]).1, 0);
    assert_eq!(server.ask(&["repair", "throttle", "--bytes-per-second", "512KiB"]).1, 0);
    assert_eq!(server.ask(&["drive", "drain", "drive-3", "--yes"]).1, 0);
    let left = async || {
        let stripes = stripes(&s3).await;
        let chunks = stripes.values().flat_map(|stripe| &stripe.chunks);
        chunks.filter(|chunk| chunk.label.ends_with("drive-3") && chunk.presence == Presence::Present).count()
    };
    let mut steps = 0;
    while left().await > 0 {
        must_be_safe(&server, &s3).await;
        let now = left().await;
        let status = asked(&s3, STATUS_PATH, "").await;
        let jobs = status["repair"]["jobs"].as_array().unwrap();
        let told = jobs.iter().find(|job| job["kind"] == "drain").map(|job| &job["chunks_left"]);
        assert_eq!(told, Some(&Value::from(now)), "{:#}", status["repair"]);
        eprintln!("step {steps}: {now} chunks are left on the drive");
        steps += 1;
        go_on_until(&server, &s3, async || left().await <= now.saturating_sub(6)).await;
    }
    assert!(steps > 1, "it was empty at once");
    let began = Instant::now();
    let is_drive = |status: &Value| {
        status["drives"]
            .as_array()
            .unwrap()
            .iter()
            .any(|of| of["label"].as_str().is_some_and(|path| path.ends_with("drive-3")))
    };
    while is_drive(&asked(&s3, STATUS_PATH, "").await) {
        assert!(began.elapsed() < PATIENCE, "an empty drive is still in use");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    server.wait_until_redundant(PATIENCE);
    must_be_safe(&server, &s3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_meter_says_what_the_drives_say_while_a_bucket_is_written_anew() {
    let mut generator = Seed::take("a meter of another profile").generator();
    let home = tempfile::tempdir().unwrap();
    let server = filled(&Launch::dev(CAIRN, &home.path().join("data")), &mut generator).await;
    let s3 = server.s3();
    assert_eq!(server.ask(&["profile", "add", "NARROW", "2+2"]).1, 0);
    // Some MiB are written together, and then nothing for some seconds.
    assert_eq!(server.ask(&["repair", "throttle", "--bytes-per-second", "4MiB"]).1, 0);
    assert_eq!(server.ask(&["profile", "apply", BUCKET, "NARROW", "--yes"]).1, 0);
    let anew = async || {
        let stripes = stripes(&s3).await;
        let narrow = stripes.values().filter(|stripe| stripe.geometry == "2+2");
        narrow.map(|stripe| stripe.live_extents as usize).sum::<usize>()
    };
    let (mut steps, mut before) = (0, 0);
    while before < OBJECTS {
        go_on_until(&server, &s3, async || anew().await > before).await;
        must_be_safe(&server, &s3).await;
        before = anew().await;
        eprintln!("{before} of {OBJECTS} objects are written anew");
        steps += 1;
    }
    assert!(steps > 1, "nobody looked in the midst of it");
    let (audit, code) = server.ask(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
}
