//! Listing latency on a real server with 20,000 keys: a page of 1,000 keys, and 500 common prefixes. Requests are
//! sequential and timed to the last byte.
//!
//! ```text
//! cargo measure -p cairn --bench listing
//! ```

use std::time::Instant;

use bytes::Bytes;
use cairn_harness::S3;
use cairn_harness::measure::{on_six_drives, spread};
use futures::{StreamExt, stream};
use memchr::memmem;

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

const KEYS: usize = 20_000;
const PREFIXES: usize = 500;
const REQUESTS: usize = 1000;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let (_home, launch) = on_six_drives(CAIRN, &std::env::temp_dir());
    let server = launch.start();
    let s3 = &server.s3();
    s3.make_bucket("listed").await.ok();
    let put = async |number| {
        s3.put("listed", &format!("{:03}/{number:05}", number % PREFIXES), Bytes::from_static(&[7; 100])).await.ok();
    };
    stream::iter(0..KEYS).for_each_concurrent(64, put).await;
    let page = latencies(s3, ("<Key>", 1000), |round| format!("list-type=2&start-after={:03}", round % 20 * 25)).await;
    println!("a page of 1,000 of {KEYS} keys: {page} ms (target 3)");
    let folded = latencies(s3, ("<CommonPrefixes>", PREFIXES), |_| "delimiter=%2F&list-type=2".to_owned()).await;
    println!("{PREFIXES} prefixes: {folded} ms (target 2.5)");
}

/// Latency in milliseconds. Each response must contain `element` exactly `count` times.
async fn latencies(s3: &S3, (element, count): (&str, usize), query: impl Fn(usize) -> String) -> String {
    let mut latencies = Vec::new();
    for round in 0..REQUESTS {
        let started = Instant::now();
        let page = s3.request("GET", "/listed", &query(round), &[], Bytes::new()).await.ok();
        latencies.push(started.elapsed().as_secs_f64() * 1000.0);
        assert_eq!(memmem::find_iter(&page, element).count(), count);
    }
    spread(latencies, 2)
}
