//! How the packing of small objects scales, in simulated time. Run with `--nocapture` for the figures.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::clock::SimulatedClock;
use cairn_erasure::CodingPool;
use cairn_node::environment::Environment;
use cairn_repair::RepairConfig;
use cairn_test_support::faulty_fs::FileOperation;
use futures::future::join_all;
use serde_json::json;
use tokio::time::Instant;

use super::World;
use super::healing::{disk, post, start_server};
use crate::cluster::disks::Disks;
use crate::cluster::latency::Latency;
use crate::cluster::power::{Power, PoweredFiles};
use crate::seeds::with_large_stack;

/// These are ten times the real durations, because the timer's resolution is 1 ms. In reality, hashing and encoding a MiB takes
/// about 1 ms, and a synced write to flash up to 1 ms.
const CODING_TIME_PER_MIB: Duration = Duration::from_millis(10);
const WRITE_TIME_MAX: Duration = Duration::from_millis(10);

struct Load {
    cores: usize,
    clients: usize,
    object_bytes: usize,
    /// The clients use these storage classes in turn.
    classes: &'static [&'static str],
}

/// Each client stores four objects. Returns how long that took, and the number of syncs.
fn run(load: Load) -> (Duration, u64) {
    let mut result = Default::default();
    with_large_stack(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        result = runtime.block_on(async {
            let (world, latency) = (World::new(1), Latency::new(1));
            let files = PoweredFiles {
                files: world.files.clone(),
                disks: Disks::default(),
                latency: latency.clone(),
                power: Power::default(),
            };
            let env = Environment {
                files: Arc::new(files),
                coding_pool: Some(CodingPool::simulated(load.cores.try_into().unwrap(), CODING_TIME_PER_MIB)),
                ..world.environment(SimulatedClock::at(world.wall))
            };
            let paths: Vec<_> = (1..=6).map(disk).collect();
            let (_server, client) = start_server(env, &paths, true, RepairConfig::default()).await;
            assert_eq!(client.send("PUT", "/bucket", "", Bytes::new()).await.0, 200);
            post(&client, "profiles", json!({"class": "NARROW", "geometry": "3+3"})).await;

            let syncs = Arc::new(AtomicU64::new(0));
            let counter = syncs.clone();
            world.files.before_each(move |operation, _| {
                counter.fetch_add(u64::from(operation == FileOperation::Sync), Ordering::Relaxed);
            });
            latency.set_longest(WRITE_TIME_MAX);
            let (started, body) = (Instant::now(), Bytes::from(vec![1; load.object_bytes]));
            let write = async |(number, class): (usize, &&str)| {
                let (path, class) = (format!("/bucket/{number}"), Some(("x-amz-storage-class", *class)));
                for _ in 0..4 {
                    assert_eq!(client.exchange_conditional("PUT", &path, "", class, body.clone()).await.0, 200);
                }
            };
            join_all((0..load.clients).zip(load.classes.iter().cycle()).map(write)).await;
            (started.elapsed(), syncs.load(Ordering::Relaxed))
        });
    });
    result
}

#[test]
fn puts_of_256_kib_are_five_times_as_fast_on_16_cores_as_on_2() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    let time = |cores| run(Load { cores, clients: 512, object_bytes: 256 << 10, classes: &["STANDARD"] }).0;
    let gain = time(2).div_duration_f64(time(16));
    println!("16 cores are {gain:.1} times as fast as 2");
    assert!(gain >= 5.0);
}

#[test]
fn two_profiles_take_about_twice_the_syncs_of_one() {
    let syncs = |classes| run(Load { cores: 2, clients: 64, object_bytes: 16 << 10, classes }).1;
    let ratio = syncs(&["STANDARD", "NARROW"]) as f64 / syncs(&["STANDARD"]) as f64;
    println!("two profiles take {ratio:.2} times the syncs of one");
    assert!(ratio <= 2.2);
}
