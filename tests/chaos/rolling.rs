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
struct Seen {
    requests: AtomicU64,
    /// Requests that needed a retry.
    again: AtomicU64,
    slowest_ms: AtomicU64,
    over: AtomicBool,
}

/// Sends puts, gets and deletes for its own keys until stopped. Panics if a request fails on two nodes.
async fn client(through: Arc<[S3]>, number: usize, mut generator: StdRng, seen: Arc<Seen>) {
    let mut held: Vec<Option<Bytes>> = vec![None; 16];
    let mut at = number;
    while !seen.over.load(Ordering::Relaxed) {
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
        let began = Instant::now();
        let mut tries = Vec::new();
        for attempt in 0..2 {
            let s3 = &through[(at + attempt) % through.len()];
            let answer = match choice {
                0..4 => s3.put(BUCKET, &key, body.clone()).await,
                4 => s3.delete(BUCKET, &key).await,
                _ => s3.get(BUCKET, &key).await,
            };
            let answered = match (choice, answer.status()) {
                // 404 is correct only for an absent key.
                (5.., Some(404)) => held[slot].is_none(),
                (5.., Some(200)) => {
                    assert_eq!(Some(answer.clone().ok()), held[slot], "{key}");
                    true
                }
                _ => answer.happened(),
            };
            tries.push(answer);
            if answered {
                break;
            }
        }
        let last = tries.last().expect("at least one attempt");
        let went_well = last.happened() || (choice >= 5 && last.status() == Some(404));
        assert!(went_well, "{key} failed on two nodes after {:?}: {tries:?}", began.elapsed());
        match choice {
            0..4 => held[slot] = Some(body),
            4 => held[slot] = None,
            _ => {}
        }
        seen.requests.fetch_add(1, Ordering::Relaxed);
        seen.again.fetch_add(tries.len() as u64 - 1, Ordering::Relaxed);
        seen.slowest_ms.fetch_max(began.elapsed().as_millis() as u64, Ordering::Relaxed);
    }
}

/// Restarts each node in turn as documented, waiting for `can-stop` first.
fn restart_all(cluster: &mut Cluster) {
    for number in 1..=NODES {
        let nodes = cluster.nodes();
        let node: Node = nodes.iter().find(|node| node.number == number).expect("six nodes are listed").clone();
        let (said, code) = cluster.ask(&["node", "can-stop", &node.id, "--wait"]);
        assert_eq!(code, 0, "{said}");
        let began = Instant::now();
        cluster.terminate(&node);
        let ended = began.elapsed();
        let back = cluster.restart(&node);
        assert_eq!(back.id, node.id);
        println!("node {number}: ended after {ended:?}, served again after {:?}", began.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_fails_no_request() {
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("a rolling restart").generator();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), NODES);
    let through: Arc<[S3]> = cluster.nodes().iter().map(|node| cluster.s3(node)).collect();
    through[0].make_bucket(BUCKET).await.ok();
    let seen = Arc::new(Seen::default());
    // Spawn the clients, because the restarts block this thread.
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        clients.spawn(client(through.clone(), number, StdRng::seed_from_u64(generator.random()), seen.clone()));
    }
    for _ in 0..if long() { 5 } else { 1 } {
        restart_all(&mut cluster);
    }
    seen.over.store(true, Ordering::Relaxed);
    clients.join_all().await;
    println!("{seen:?}");
    assert!(seen.requests.load(Ordering::Relaxed) > 100);
    assert!(cluster.stop().success());
}
