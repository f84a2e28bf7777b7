//! The cost of history on a real server: small PUTs, snapshots, listings of the past, and forks. Each figure is a ratio of
//! alternating measurements.
//!
//! ```text
//! cargo measure -p cairn --bench history
//! ```
//! `CAIRN_BENCH_OBJECTS` sets the size of the large bucket. `CAIRN_BASELINE` names a program from before history, with which PUTs
//! without history are compared.

use std::time::Instant;

use bytes::Bytes;
use cairn_harness::S3;
use cairn_harness::measure::{on_six_drives, spread};
use cairn_harness::server::Server;
use futures::{StreamExt, stream};
use memchr::memmem;
use serde_json::{Value, json};

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

const ROUNDS: usize = 7;
const CLIENTS: usize = 64;
const LISTED: usize = 1000;
const OVERWRITES: usize = 100_000;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let (_home, launch) = on_six_drives(CAIRN, &std::env::temp_dir());
    let server = launch.start();
    let s3 = &server.s3();
    s3.make_bucket("plain").await.ok();
    for bucket in ["kept", "listed", "ten", "large"] {
        s3.make_bucket(bucket).await.ok();
        cli(&server, &format!("bucket history {bucket} --window 1d"));
    }
    listings(&server).await;
    puts(&server).await;

    let objects = std::env::var("CAIRN_BENCH_OBJECTS").map_or(1_000_000, |text| text.parse().expect("a number"));
    let fill = |bucket: &str, objects: u64| {
        let load =
            format!("put --size 1KiB --concurrency 256 --duration 1h --keep --bucket {bucket} --objects {objects}");
        server.bench(&load)["objects_per_second"].as_f64().expect("a number")
    };
    fill("ten", 10);
    let put_rate = fill("large", objects);
    let mut ratios = Vec::new();
    for round in 0..101 {
        let snapshot = async |bucket| {
            let request = json!({"bucket": bucket, "name": format!("round-{round}")});
            seconds(s3.post_admin("history/snapshots", &request)).await
        };
        ratios.push(snapshot("large").await / snapshot("ten").await);
    }
    println!("a snapshot of {objects} objects: {} times one of ten (target 2)", spread(ratios, 2));

    let stripes = || cli(&server, "audit")["stripes"].as_u64().expect("a number");
    let (before, started) = (stripes(), Instant::now());
    let copied = cli(&server, "bucket fork large fork --wait")["done"].as_f64().expect("a number");
    let rate = copied / started.elapsed().as_secs_f64();
    println!(
        "a fork of {copied} versions: {rate:.0}/s, {:.2} times the PUTs that wrote them (target 1)",
        rate / put_rate
    );
    println!("stripes before and after the fork: {before}, {}", stripes());
}

fn cli(server: &Server, command: &str) -> Value {
    let (text, code) = server.cli(&command.split(' ').chain(["--json"]).collect::<Vec<_>>());
    assert_eq!(code, 0, "{text}");
    serde_json::from_str(&text).expect("the output is JSON")
}

async fn seconds<T>(work: impl Future<Output = T>) -> f64 {
    let started = Instant::now();
    work.await;
    started.elapsed().as_secs_f64()
}

async fn puts(server: &Server) {
    let rate = |server: &Server, bucket: &str| {
        let load = format!("put --size 4KiB --concurrency {CLIENTS} --duration 3s --keep --bucket {bucket}");
        server.bench(&load)["objects_per_second"].as_f64().expect("a number")
    };
    let ratios = (0..ROUNDS).map(|_| rate(server, "kept") / rate(server, "plain"));
    println!("4 KiB PUTs of new keys with history: {} times those without (target 0.85)", spread(ratios, 2));

    let (s3, mut ratios) = (&server.s3(), Vec::new());
    for _ in 0..=ROUNDS {
        let overwrite = |bucket| seconds(put_all(s3, bucket, (0..10_000).map(|number| number % LISTED), &[7; 4096]));
        ratios.push(overwrite("plain").await / overwrite("kept").await);
    }
    println!("4 KiB overwrites with history: {} times those without (target 0.85)", spread(ratios.split_off(1), 2));

    let Ok(baseline) = std::env::var("CAIRN_BASELINE") else { return };
    let [(_old_home, old), (_new_home, new)] = [&baseline, CAIRN].map(|it| on_six_drives(it, &std::env::temp_dir()));
    let (old, new) = (old.start(), new.start());
    let ratios = (0..ROUNDS).map(|_| rate(&new, "plain") / rate(&old, "plain"));
    println!("4 KiB PUTs without history: {} times the baseline (target 0.97)", spread(ratios, 2));
}

async fn put_all(s3: &S3, bucket: &str, keys: impl Iterator<Item = usize>, body: &'static [u8]) {
    let put = async |number| drop(s3.put(bucket, &format!("{number:05}"), Bytes::from_static(body)).await.ok());
    stream::iter(keys).for_each_concurrent(CLIENTS, put).await;
}

async fn listings(server: &Server) {
    let s3 = &server.s3();
    let compare = async |state: &str| {
        let list = async |bucket: &str| {
            let page = s3.request("GET", bucket, "list-type=2", &[], Bytes::new()).await.ok();
            assert_eq!(memmem::find_iter(&page, "<Key>").count(), LISTED);
        };
        let mut ratios = Vec::new();
        for _ in 0..201 {
            ratios.push(seconds(list("/listed--first-s3alias")).await / seconds(list("/plain")).await);
        }
        println!("listing the past, {state}: {} times a bucket without history (target 2)", spread(ratios, 2));
    };
    for bucket in ["plain", "listed"] {
        put_all(s3, bucket, 0..LISTED, b"first").await;
    }
    cli(server, "snapshot create listed first");
    compare("unchanged").await;
    put_all(s3, "listed", std::iter::repeat_n(LISTED / 2, OVERWRITES), b"later").await;
    compare(&format!("after {OVERWRITES} overwrites of one key")).await;
    put_all(s3, "listed", 0..LISTED, b"later").await;
    compare("after every key was overwritten").await;
}
