//! Rolling restart of six nodes under load. A client that retries once on another node sees no failure.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use cairn_harness::cluster::Node;
use cairn_harness::{Cluster, S3, Seed, seed};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use crate::workload::BUCKET;
use crate::{CAIRN, long};

const NODES: usize = 6;

/// Two per node.
const CLIENTS: usize = 12;

#[derive(Debug, Default)]
struct Stats {
    requests: AtomicU64,
    retries: AtomicU64,
    slowest_ms: AtomicU64,
    stop: AtomicBool,
}

/// Sends puts, gets and deletes for its own keys until stopped. Panics if a request fails on two nodes.
async fn client(gateways: Arc<[S3]>, number: usize, mut generator: StdRng, stats: Arc<Stats>) {
    let mut held: Vec<Option<Bytes>> = vec![None; 16];
    let mut at = number;
    while !stats.stop.load(Ordering::Relaxed) {
        at += 1;
        let slot = generator.random_range(0..held.len());
        let key = format!("c{number}/{slot}");
        let choice = generator.random_range(0..10);
        let length = if generator.random_ratio(1, 8) {
            generator.random_range(0..3 << 20)
        } else {
            generator.random_range(0..20_000)
        };
        let body = seed::bytes(&mut generator, length);
        let started = Instant::now();
        let mut tries = Vec::new();
        for attempt in 0..2 {
            let s3 = &gateways[(at + attempt) % gateways.len()];
            let response = match choice {
                0..4 => s3.put(BUCKET, &key, body.clone()).await,
                4 => s3.delete(BUCKET, &key).await,
                _ => s3.get(BUCKET, &key).await,
            };
            let is_valid = match (choice, response.status()) {
                // 404 is correct only for an absent key.
                (5.., Some(404)) => held[slot].is_none(),
                (5.., Some(200)) => {
                    assert_eq!(Some(response.clone().ok()), held[slot], "{key}");
                    true
                }
                _ => response.is_success(),
            };
            tries.push(response);
            if is_valid {
                break;
            }
        }
        let last = tries.last().expect("at least one attempt");
        let succeeded = last.is_success() || (choice >= 5 && last.status() == Some(404));
        assert!(succeeded, "{key} failed on two nodes after {:?}: {tries:?}", started.elapsed());
        match choice {
            0..4 => held[slot] = Some(body),
            4 => held[slot] = None,
            _ => {}
        }
        stats.requests.fetch_add(1, Ordering::Relaxed);
        stats.retries.fetch_add(tries.len() as u64 - 1, Ordering::Relaxed);
        stats.slowest_ms.fetch_max(started.elapsed().as_millis() as u64, Ordering::Relaxed);
    }
}

/// Restarts each node in turn as documented, waiting for `can-stop` first.
fn restart_all(cluster: &mut Cluster) {
    for number in 1..=NODES {
        let nodes = cluster.nodes();
        let node: Node = nodes.iter().find(|node| node.number == number).expect("six nodes are listed").clone();
        let (cli_output, code) = cluster.cli(&["node", "can-stop", &node.id, "--wait"]);
        assert_eq!(code, 0, "{cli_output}");
        let started = Instant::now();
        cluster.terminate(&node);
        let ended = started.elapsed();
        let back = cluster.restart(&node);
        assert_eq!(back.id, node.id);
        println!("node {number}: ended after {ended:?}, served again after {:?}", started.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_fails_no_request() {
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("a rolling restart").generator();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), NODES);
    let gateways: Arc<[S3]> = cluster.nodes().iter().map(|node| cluster.s3(node)).collect();
    gateways[0].make_bucket(BUCKET).await.ok();
    let stats = Arc::new(Stats::default());
    // Spawn the clients, because the restarts block this thread.
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        clients.spawn(client(gateways.clone(), number, StdRng::seed_from_u64(generator.random()), stats.clone()));
    }
    for _ in 0..if long() { 5 } else { 1 } {
        restart_all(&mut cluster);
    }
    stats.stop.store(true, Ordering::Relaxed);
    clients.join_all().await;
    println!("{stats:?}");
    assert!(stats.requests.load(Ordering::Relaxed) > 100);
    assert!(cluster.stop().success());
}
