//! A steady mixed load on a bounded key space must not make a server's memory, descriptors, disk use or latency grow.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_harness::history::Request;
use cairn_harness::server::{Launch, RARE_BACKUPS};
use cairn_harness::{Seed, Server, seed};
use futures::FutureExt;
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::MissedTickBehavior;

use crate::CAIRN;
use crate::checked_client::{Client, Listed, PART_BYTES, etag};
use crate::report::{self, Chart, Points, Table};
use crate::timeline::{self, Failure, Timeline, percentile};
use crate::workload::BUCKET;

/// The shortest test run whose trends are checked. Each third must contain a checkpoint, after which deleted data is freed, and
/// checkpoints are up to ten minutes apart.
const TREND_DURATION_MIN: Duration = Duration::from_secs(30 * 60);

const CLIENTS: usize = 6;
const KEYS_PER_CLIENT: usize = 100;
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
const REQUESTS_PER_CONNECTION: usize = 200;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Upper bounds of object sizes, and their weights. The load writes about 0.5 MB/s.
const SIZES: [(usize, u32); 5] = [(500, 400), (8 << 10, 300), (64 << 10, 270), (512 << 10, 27), (3 << 20, 3)];

/// A quantity that must stay flat: it may exceed its earlier value by a tenth or by `noise`, whichever is more.
struct Gauge {
    title: &'static str,
    noise: f64,
    points: Points,
}

impl Gauge {
    /// Compares the last third of the run with the middle third. Only a rise of both the 10th and the 90th percentile counts as
    /// growth: a leak raises both, but a burst of other work on the machine raises only one.
    fn trend(&self, seconds: f64) -> (Vec<String>, bool) {
        let decile = |third: u32, percent: usize| {
            let within = self.points.iter().filter(|(at, _)| (at * 3.0 / seconds) as u32 == third);
            percentile(&mut within.map(|point| point.1).collect::<Vec<_>>(), percent).unwrap_or(f64::NAN)
        };
        let pairs = [10, 90].map(|percent| (decile(1, percent), decile(2, percent)));
        let allowed = (pairs[0].0 / 10.0).max(self.noise);
        let is_flat = pairs.iter().any(|(before, after)| after - before <= allowed);
        let [floor, peak] = pairs.map(|(before, after)| format!("{before:.1} to {after:.1}"));
        (vec![self.title.into(), floor, peak, if is_flat { "flat" } else { "grows" }.into()], is_flat)
    }
}

/// Each client owns its keys, so it knows the exact result of every request.
async fn client(
    server: &Server,
    timeline: &Arc<Timeline>,
    number: usize,
    mut generator: StdRng,
) -> Result<(), Failure> {
    let mut stored: BTreeMap<String, Listed> = BTreeMap::new();
    let mut ticks = tokio::time::interval(REQUEST_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        let client = Client::new(server.endpoint(), server.credentials(), TIMEOUT, timeline.clone());
        for _ in 0..REQUESTS_PER_CONNECTION {
            ticks.tick().await;
            let key = format!("{number}/{}", generator.random_range(0..KEYS_PER_CLIENT));
            let size_max = SIZES.choose_weighted(&mut generator, |size| size.1).unwrap().0;
            let mut size = generator.random_range(1..size_max);
            let choice = generator.random_range(0..4000);
            match choice {
                0..1240 => {
                    let multipart = choice < 60;
                    size += if choice == 0 { PART_BYTES } else { 0 };
                    let body = seed::bytes(&mut generator, size);
                    let etag = etag(&body, multipart);
                    if !multipart {
                        client.put(&key, body, &Request::Put(etag.clone())).await?;
                    } else if choice >= 40 && stored.contains_key(&key) {
                        assert_eq!(client.upload(&key, body, &Request::Create(etag)).await, Err(Failure::Condition));
                        continue;
                    } else {
                        client.upload(&key, body, &Request::Put(etag.clone())).await?;
                    }
                    stored.insert(key.clone(), Listed { key, etag, size });
                }
                1240..1640 => {
                    client.delete(&key).await?;
                    stored.remove(&key);
                }
                1640..1720 => {
                    assert_eq!(client.list(&format!("{number}/")).await?, Vec::from_iter(stored.values().cloned()));
                }
                _ => assert_eq!(client.get(&key).await?.as_ref(), stored.get(&key).map(|it| &it.etag), "{key}"),
            }
        }
    }
}

/// Allocated bytes. Files that the server deletes meanwhile count as empty.
fn disk_use(path: &Path) -> u64 {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let below: u64 = entries.map(|entry| disk_use(&entry.path())).sum();
    below + path.metadata().map_or(0, |metadata| metadata.blocks() * 512)
}

/// Resident MiB, open descriptors, and MiB on the disk.
fn sample(server: &Server, home: &Path) -> [f64; 3] {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("the server is running");
    let resident_kib: f64 = resident.trim_end_matches("kB").trim().parse().unwrap();
    let descriptors = std::fs::read_dir(format!("/proc/{}/fd", server.pid())).unwrap().count();
    [resident_kib / 1024.0, descriptors as f64, disk_use(home) as f64 / f64::from(1 << 20)]
}

#[tokio::test]
async fn resources_stay_flat_under_mixed_load() {
    let Some(duration) = timeline::duration("soak::resources_stay_flat_under_mixed_load", TREND_DURATION_MIN) else {
        return;
    };
    if !cfg!(feature = "jemalloc") {
        return cairn_harness::skip("it measures the allocator of the releases; add `--features jemalloc`");
    }
    let seed = Seed::take("soak");
    let (directory, home) = (report::directory("soak", seed.0), tempfile::tempdir().unwrap());
    let drives: Vec<_> = (1..=6).map(|number| home.path().join(format!("disk-{number}"))).collect();
    // Use small limits, so that the caches and the retained log stop growing within the first third of the run. The
    // metadata backup grows until it takes a new base, after 512 rounds. With one round a second, each third has a new base.
    let launch = Launch::server(CAIRN, &home.path().join("state"), &drives).env(RARE_BACKUPS.0, "1");
    let server = launch.args(&["--form", "--memory", "512MiB", "--log-retention-mib", "16"]).start();
    server.s3().make_bucket(BUCKET).await.ok();
    let timeline = Arc::new(Timeline::start(duration));
    let mut gauges = [("Resident memory (MiB)", 8.0), ("File descriptors", 8.0), ("Disk use (MiB)", 64.0)]
        .map(|(title, noise)| Gauge { title, noise, points: Vec::new() });

    let run = async {
        let mut generator = seed.generator();
        let clients = (0..CLIENTS).map(|number| {
            client(&server, &timeline, number, StdRng::seed_from_u64(generator.random())).map(Result::unwrap)
        });
        let sampler = async {
            while timeline.seconds() < duration.as_secs_f64() {
                for (gauge, value) in gauges.iter_mut().zip(sample(&server, home.path())) {
                    gauge.points.push((timeline.seconds(), value));
                }
                tokio::time::sleep(timeline.interval).await;
            }
        };
        tokio::select! { _ = join_all(clients) => {}, () = sampler => {} }
        let (audit, code) = server.cli(&["audit", "--physical"]);
        assert_eq!(code, 0, "{audit}");
    };
    let mut failure = AssertUnwindSafe(run).catch_unwind().await.err().map(report::message);

    let latency = Gauge { title: "p99 (ms)", noise: 10.0, points: timeline.p99() };
    let mut rows = vec![["Quantity", "First decile", "Ninth decile", "Trend"].map(String::from).to_vec()];
    let checks_trends = duration >= TREND_DURATION_MIN;
    for gauge in gauges.iter().chain([&latency]) {
        let (row, is_flat) = gauge.trend(duration.as_secs_f64());
        eprintln!("{}", row.join("; "));
        failure = failure.or((checks_trends && !is_flat).then(|| row.join("; ")));
        rows.push(row);
    }
    let caveat = if checks_trends { "" } else { "; too short to check trends" };
    let mut report = timeline.report("Soak test", &format!("CAIRN_SEED={}{caveat}", seed.0), failure);
    let chart = |Gauge { title, points, .. }| Chart { title, logarithmic: false, series: vec![(title, points)] };
    report.charts.splice(..0, gauges.map(chart));
    report.tables.insert(0, Table("From the second third of the run to the last", rows));
    report.finish(&directory);
}

#[test]
fn trend_tells_a_leak_from_a_sawtooth() {
    let is_flat = |value: &dyn Fn(f64) -> f64| {
        let points = (0..360).map(|step| f64::from(step) * 5.0).map(|at| (at, value(at))).collect();
        Gauge { title: "", noise: 8.0, points }.trend(1800.0).1
    };
    for phase in [0.0, 170.0, 599.0] {
        assert!(is_flat(&|at| 100.0 + (at + phase) % 600.0));
        assert!(!is_flat(&|at| 100.0 + (at + phase) % 600.0 + at / 10.0));
    }
    assert!(is_flat(&|at| at.min(600.0)), "growth during the warm-up is allowed");
    assert!(!Gauge { title: "", noise: 8.0, points: Vec::new() }.trend(1800.0).1, "no samples prove nothing");
}
