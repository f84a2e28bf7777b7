//! The cost of notifications on a real server: small PUTs with and without delivery to a webhook, in alternating measurements, and
//! the time until the backlog has drained.
//!
//! ```text
//! cargo measure -p cairn --bench events
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::measure::{on_six_drives, spread};
use cairn_harness::webhook::{self, Reply};
use memchr::memmem;
use serde_json::json;

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

const ROUNDS: usize = 7;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let (_home, launch) = on_six_drives(CAIRN, &std::env::temp_dir());
    let (server, counts) = (launch.start(), Arc::<[AtomicU64; 3]>::default());
    let (s3, shared, [events, batches, markers]) = (server.s3(), counts.clone(), &*counts);
    let url = webhook::serve(move |request| {
        let ([events, batches, markers], body) = (&*shared, request.body.as_bytes());
        events.fetch_add(memmem::find_iter(body, "\"sequencer\"").count() as u64, Relaxed);
        batches.fetch_add(1, Relaxed);
        markers.fetch_add(u64::from(memmem::find(body, b"end-of-round").is_some()), Relaxed);
        Reply::Status(200)
    });
    s3.post_admin("targets", &json!({"name": "hook", "kind": "webhook", "url": url, "secret": "bench"})).await;
    for bucket in ["plain", "notifying"] {
        s3.make_bucket(bucket).await.ok();
    }
    let (text, code) = server.cli(&["notification", "add", "notifying", "hook"]);
    assert_eq!(code, 0, "{text}");

    let rate = |bucket: &str| {
        let load = format!("put --size 4KiB --concurrency 64 --duration 3s --keep --bucket {bucket}");
        server.bench(&load)["objects_per_second"].as_f64().expect("a number")
    };
    let (mut ratios, mut drains) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS as u64 {
        let (plain, notifying, stopped) = (rate("plain"), rate("notifying"), Instant::now());
        // Events arrive in order, so the backlog has drained when this one arrives.
        s3.put("notifying", "end-of-round", Bytes::new()).await.ok();
        while markers.load(Relaxed) <= round {
            assert!(stopped.elapsed() < Duration::from_secs(60), "the backlog does not drain");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        ratios.push(notifying / plain);
        drains.push(stopped.elapsed().as_secs_f64());
        // Give the server time to delete the delivered changes, so that this work does not slow the next round's plain PUTs.
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    println!("4 KiB PUTs with a webhook: {} times those without (target 0.85)", spread(ratios, 2));
    println!("seconds until the backlog has drained: {}", spread(drains, 2));
    println!("{} events in {} requests", events.load(Relaxed), batches.load(Relaxed));
}
