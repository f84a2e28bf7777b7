//! The main loads on simulated hard disks. With `--nocapture`, the tests print the figures of docs/design/measurements.md.

mod model;

use std::cell::Cell;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::Clock as _;
use cairn_core::clock::SimulatedClock;
use cairn_node::environment::Environment;
use cairn_test_support::memory_drives::seeded_bytes;
use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, stream};
use serde_json::json;
use tokio::time::{Instant, sleep};

use self::model::{BYTES_PER_SECOND, HardDisks};
use super::healing::{disk, post, start_server, status};
use super::{BUCKET, Client, World};
use crate::cluster::disks::Disks;
use crate::cluster::latency::Latency;
use crate::cluster::power::{Power, PoweredFiles};
use crate::seeds::with_large_stack;

const LARGE_BYTES: usize = 128 << 20;
const SMALL_BYTES: usize = 16 << 10;
const SMALL_OBJECTS: usize = 4000;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

struct Machine {
    world: World,
    disks: Disks,
    paths: Vec<PathBuf>,
}

struct Server {
    client: Client,
    disks: HardDisks,
}

impl Machine {
    /// Starts with an empty page cache, runs `work` and stops.
    fn boot<T>(&mut self, work: impl AsyncFnOnce(&Server) -> T) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let clock = SimulatedClock::at(self.world.wall);
            let files = PoweredFiles {
                files: self.world.files.clone(),
                disks: self.disks.clone(),
                latency: Latency::new(0),
                power: Power::default(),
            };
            let disks = HardDisks::new(Arc::new(files));
            let mut env = Environment {
                files: Arc::new(disks.clone()),
                backup: Default::default(),
                ..self.world.environment(clock.clone())
            };
            // Use a small memtable, so that most rows are in runs on the disks.
            env.memory.memtable = 256 << 10;
            let is_new = !std::mem::replace(&mut self.world.has_bucket, true);
            let (node, client) =
                disks.charge(Box::pin(start_server(env, &self.paths, is_new, Default::default()))).await;
            println!("  start, one disk after another: {:.1?}; seeks {:?}", clock.elapsed().0, disks.take_seeks());
            sleep(Duration::from_secs(15)).await;
            let result = work(&Server { client, disks }).await;
            node.stop().await.unwrap();
            self.world.wall = clock.wall();
            result
        })
    }

    /// Replaces the last disk, and returns the rate of the rebuild while clients send `requests_per_second`.
    fn rebuild(&mut self, requests_per_second: u32, automatic: bool) -> f64 {
        self.boot(async |server| _ = post(&server.client, "repair", json!({ "action": "pause" })).await);
        let old = self.paths.pop().unwrap();
        let new = disk(100 + u64::from(requests_per_second) + u64::from(automatic));
        self.disks.mount(&new, 0);
        let rate = self.boot(async |server| {
            let client = &server.client;
            post(client, "repair", json!({ "action": "throttle", "automatic": automatic })).await;
            post(client, "drives", json!({ "path": new, "replaces": old })).await;
            sleep(Duration::from_secs(60)).await;
            let before = server.beside_requests(requests_per_second, 0, sleep(Duration::from_secs(5))).await.1;
            post(client, "repair", json!({ "action": "resume" })).await;
            let rebuilt_bytes = async || status(client).await.repair.bytes_rebuilt as usize;
            while rebuilt_bytes().await == 0 {
                sleep(POLL_INTERVAL).await;
            }
            let rebuild = async {
                let before = rebuilt_bytes().await;
                while status(client).await.drives.iter().any(|it| old.as_os_str() == &*it.path && it.chunks > 0) {
                    sleep(10 * POLL_INTERVAL).await;
                }
                rebuilt_bytes().await - before
            };
            let what = format!("rebuild beside {requests_per_second} requests/s, throttle {automatic}");
            let (rate, during) =
                server.beside_requests(requests_per_second, 1000, server.measure(&what, rebuild)).await;
            println!("  p99 of the clients: {during:.0?}, and before it {before:.0?}");
            sleep(Duration::from_secs(60)).await;
            rate
        });
        self.paths.push(new);
        rate
    }
}

impl Server {
    /// Returns the bytes that were transferred.
    async fn send(&self, method: &str, key: String, query: &str, bytes: usize) -> usize {
        let body = if bytes == 0 { Bytes::new() } else { seeded_bytes(0, bytes) };
        let (status, body) =
            self.disks.charge(Box::pin(self.client.send(method, &format!("/{BUCKET}/{key}"), query, body))).await;
        assert_eq!(status, 200, "{method} {key}: {body:?}");
        bytes + body.len()
    }

    /// Runs `work`, which returns how many bytes it moved. Returns its rate as a multiple of the sequential rate of one disk.
    async fn measure(&self, what: &str, work: impl Future<Output = usize>) -> f64 {
        self.disks.take_seeks();
        let started = Instant::now();
        let rate = work.await as f64 / started.elapsed().as_secs_f64();
        println!("{what}: {:.1?}, {:.1} MB/s; seeks {:?}", started.elapsed(), rate / 1e6, self.disks.take_seeks());
        rate / BYTES_PER_SECOND
    }

    /// Sends `count` requests from concurrent clients, and returns their rate like [`Self::measure`]. Reads visit the objects out
    /// of order.
    async fn load(&self, method: &str, prefix: &str, count: usize, clients: usize, bytes: usize) -> f64 {
        let requests = stream::iter(0..count).map(|number| {
            self.send(method, format!("{prefix}-{}", if bytes == 0 { number * 997 % count } else { number }), "", bytes)
        });
        let total = requests.buffer_unordered(clients).fold(0, async |sum, bytes| sum + bytes);
        self.measure(&format!("{count} {prefix} {method}s by {clients} clients"), total).await
    }

    /// Runs `work` while a client alternates writes and uncached reads at a fixed rate. Also returns their p99 latency.
    async fn beside_requests<T>(&self, per_second: u32, first: usize, work: impl Future<Output = T>) -> (T, Duration) {
        let request = async |number: usize| {
            let started = Instant::now();
            match number % 2 {
                0 => self.send("PUT", format!("new-{number}"), "", SMALL_BYTES).await,
                _ => self.send("GET", format!("small-{}", number * 997 % SMALL_OBJECTS), "", 0).await,
            };
            started.elapsed()
        };
        let mut work = Box::pin(work);
        let mut ticker = tokio::time::interval(Duration::from_secs(1) / per_second.max(1));
        let mut running = FuturesUnordered::new();
        let mut latencies = Vec::new();
        let result = loop {
            tokio::select! {
                biased;
                result = &mut work => break result,
                Some(latency) = running.next() => latencies.push(latency),
                _ = ticker.tick(), if per_second > 0 => running.push(request(first + latencies.len() + running.len())),
            }
        };
        latencies.extend(running.collect::<Vec<_>>().await);
        latencies.sort();
        (result, latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default())
    }

    /// Runs `work` while a client writes a small object four times a second. Also returns the longest time that one took.
    async fn beside_writes<T>(&self, prefix: &str, work: impl Future<Output = T>) -> (T, Duration) {
        let slowest = Cell::new(Duration::ZERO);
        let writes = async {
            let mut ticker = tokio::time::interval(Duration::from_millis(250));
            for number in 0..u64::MAX {
                ticker.tick().await;
                let started = Instant::now();
                self.send("PUT", format!("{prefix}-{number}"), "", SMALL_BYTES).await;
                slowest.set(slowest.get().max(started.elapsed()));
            }
        };
        // The uploads begin when the drives have seen small writes.
        let work = async {
            sleep(Duration::from_secs(1)).await;
            work.await
        };
        tokio::select! {
            biased;
            result = Box::pin(work) => (result, slowest.get()),
            () = Box::pin(writes) => unreachable!("the client never stops"),
        }
    }

    /// Runs a scrub of all disks, and returns the live bytes of one of them.
    async fn scrub(&self) -> usize {
        let reports = async || -> Vec<serde_json::Value> {
            let body = self.client.send("GET", "/.cairn/v1/scrub", "", Bytes::new()).await.1;
            serde_json::from_slice::<serde_json::Value>(&body).unwrap()["drives"].as_array().unwrap().clone()
        };
        let before = reports().await;
        post(&self.client, "scrub", json!({ "bytes_per_second": 1_u64 << 40 })).await;
        loop {
            sleep(POLL_INTERVAL).await;
            let drives = reports().await;
            let mut passes = drives.iter().zip(&before).map(|(now, before)| (&now["scrub"], &before["scrub"]));
            if passes.all(|(now, before)| now["finished"] == true && now["pass"] != before["pass"]) {
                return drives[0]["live_bytes"].as_u64().unwrap() as usize;
            }
        }
    }
}

fn run_loads(data_disks: usize, all_disks: u64, read_share_min: f64) {
    if !cairn_harness::long_or_selected() {
        return;
    }
    with_large_stack(|| {
        let mut machine =
            Machine { world: World::new(1), disks: Disks::default(), paths: (1..=all_disks).map(disk).collect() };
        machine.paths.iter().for_each(|path| machine.disks.mount(path, 0));
        machine.boot(async |server| {
            assert!(status(&server.client).await.standard.starts_with(&format!("{data_disks}+")));
            server.send("PUT", String::new(), "", 0).await;
            server.load("PUT", "small", SMALL_OBJECTS, 32, SMALL_BYTES).await;
            server.load("PUT", "large", data_disks, 1, LARGE_BYTES).await;
            server.load("PUT", "interleaved", data_disks, 4, LARGE_BYTES).await;
            sleep(Duration::from_secs(600)).await;
        });
        let (read, scrub) = machine.boot(async |server| {
            server.disks.evict_runs();
            server.measure("listing", server.send("GET", String::new(), "list-type=2", 0)).await;
            server.load("GET", "small", 500, 32, 0).await;
            server.load("GET", "interleaved", data_disks, 4, 0).await;
            (server.load("GET", "large", data_disks, 1, 0).await, server.measure("scrub", server.scrub()).await)
        });
        machine.rebuild(0, true);
        let shares = [20, 100].map(|rate| machine.rebuild(rate, true) / machine.rebuild(rate, false));
        assert!(shares.iter().all(|share| *share >= 0.4), "{shares:?}");
        // Divide the read rate by `data_disks` and not by all disks, because the heads also spend time passing over parity
        // chunks.
        assert!(read / data_disks as f64 >= read_share_min && scrub >= 0.7, "reads {read:.2}, scrub {scrub:.2}");
    });
}

#[test]
fn six_disks_keep_their_rates() {
    run_loads(4, 6, 0.7);
}

#[test]
fn twelve_disks_keep_their_rates() {
    // With twelve disks, reads miss the target of 0.7 of the sequential rate: see docs/design/measurements.md.
    run_loads(8, 12, 0.6);
}

/// Twenty clients upload 10 MiB at 8+4, while another writes four small objects a second.
#[test]
fn small_writes_overtake_uploads_that_saturate_twelve_disks() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    with_large_stack(|| {
        let mut machine =
            Machine { world: World::new(1), disks: Disks::default(), paths: (1..=12).map(disk).collect() };
        machine.paths.iter().for_each(|path| machine.disks.mount(path, 0));
        machine.boot(async |server| {
            server.send("PUT", String::new(), "", 0).await;
            let quiet = server.beside_writes("quiet", sleep(Duration::from_secs(10))).await.1;
            sleep(Duration::from_secs(10)).await;
            let alone = server.load("PUT", "alone", 200, 20, 10 << 20).await;
            let (shared, beside) =
                server.beside_writes("beside", server.load("PUT", "shared", 400, 20, 10 << 20)).await;
            println!("slowest small PUT: {quiet:?} alone, {beside:?} beside uploads, which keep {:.2}", shared / alone);
            assert!(beside <= 4 * quiet && shared >= 0.75 * alone);
        });
    });
}

#[test]
fn object_that_is_read_in_a_loop_is_soon_served_without_the_disk() {
    with_large_stack(|| {
        let mut machine = Machine { world: World::new(1), disks: Disks::default(), paths: vec![disk(1)] };
        machine.disks.mount(&disk(1), 0);
        machine.boot(async |server| {
            server.send("PUT", String::new(), "", 0).await;
            server.load("PUT", "large", 1, 1, LARGE_BYTES).await;
            sleep(Duration::from_secs(600)).await;
            let mut rates = Vec::new();
            for _ in 0..5 {
                rates.push(server.load("GET", "large", 1, 1, 0).await);
            }
            assert!(
                rates[0] < 1.0 && rates.iter().all(|rate| *rate >= 0.9 * rates[0]) && rates[4] > 100.0,
                "{rates:?}"
            );
        });
    });
}

#[test]
fn server_is_not_ready_while_its_only_disk_hangs() {
    with_large_stack(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let world = World::new(1);
            let latency = Latency::new(0);
            let files = PoweredFiles {
                files: world.files.clone(),
                disks: Disks::default(),
                latency: latency.clone(),
                power: Power::default(),
            };
            let env = Environment { files: Arc::new(files), ..world.environment(SimulatedClock::at(world.wall)) };
            let (_node, client) = start_server(env, &[disk(1)], true, Default::default()).await;
            latency.hang_until(Instant::now() + Duration::from_secs(45));
            for is_ready in [false, true] {
                sleep(Duration::from_secs(35)).await;
                assert_eq!(client.gateway.ready().await.is_ok(), is_ready);
            }
        });
    });
}
