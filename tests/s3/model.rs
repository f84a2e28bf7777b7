//! Model-based test: 10,000 random operations, or 100,000 with `CAIRN_LONG=1`, compared with an in-memory model.
//!
//! Workers run concurrently. Each owns two buckets: one unversioned, and one where versioning is enabled and suspended
//! at random. A worker's operations depend only on the seed and are checked one at a time, so the seed reproduces a
//! mismatch.
//!
//! - [`bucket`]: the model
//! - [`worker`]: operation selection and shared helpers
//! - [`objects`], [`copies`], [`uploads`], [`listings`]: the operations

mod bucket;
mod copies;
mod listings;
mod objects;
mod uploads;
mod worker;

use std::time::Instant;

use cairn_harness::Seed;

use crate::{fresh, sdk};
use worker::Worker;

const WORKERS: usize = 4;
const OPERATIONS: usize = 10_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_operations_match_the_model() {
    let seed = Seed::take("ten thousand operations");
    let long = cairn_harness::long();
    let operations = if long { 10 * OPERATIONS } else { OPERATIONS };
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let started = Instant::now();
    let workers: Vec<_> = (0..WORKERS)
        .map(|number| {
            let generator = Seed(seed.0.wrapping_add(number as u64)).generator();
            let worker = Worker::new(number, sdk::client(&server), generator);
            tokio::spawn(worker.run(operations / WORKERS))
        })
        .collect();
    let mut done = worker::Tally::default();
    for worker in workers {
        // Propagate a worker's panic.
        done.add(&worker.await.expect("the server matches the model"));
    }
    eprintln!("{operations} operations in {:.1?}: {done}", started.elapsed());
}
