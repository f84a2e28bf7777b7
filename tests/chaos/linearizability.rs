//! Checks that client operations are linearizable while nodes are killed and paused.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_harness::cluster::Node;
use cairn_harness::history::{History, OpResult as Seen, Request};
use cairn_harness::s3::Response;
use cairn_harness::{Cluster, S3, Seed};
use futures::future::join_all;
use md5::{Digest, Md5};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;

use crate::workload::BUCKET;
use crate::{CAIRN, long};

/// Each client has one request in flight.
const CLIENTS: u64 = 6;

const OPERATIONS_PER_ROUND_MIN: usize = 100;

/// Few keys, so that conditions often fail. Each round uses new keys, so that unknown outcomes do not accumulate.
const KEYS: usize = 4;

/// State shared by the clients and the fault injector.
struct Shared {
    history: History,
    /// The nodes that are neither killed nor paused.
    available: Mutex<Vec<S3>>,
    round: AtomicU64,
    finished: AtomicBool,
}

impl Shared {
    fn any(&self, generator: &mut StdRng) -> S3 {
        let available = self.available.lock();
        available.choose(generator).unwrap().clone()
    }

    fn set_available(&self, nodes: Vec<S3>) {
        *self.available.lock() = nodes;
    }
}

fn tag(body: &[u8]) -> String {
    hex::encode(Md5::digest(body))
}

async fn client(shared: &Shared, number: u64, mut generator: StdRng) {
    let mut known: Option<String> = None;
    while !shared.finished.load(Ordering::Relaxed) {
        let round = shared.round.load(Ordering::Relaxed);
        let key = format!("{round}/{}", generator.random_range(0..KEYS));
        let body = Bytes::from(format!("{number} {}", generator.random::<u64>()));
        let request = match generator.random_range(0..10) {
            0..4 => Request::Get,
            4..6 => Request::Put(tag(&body)),
            6 => Request::Create(tag(&body)),
            7..9 => Request::Replace { expected: known.clone().unwrap_or_else(|| tag(b"never")), new: tag(&body) },
            _ => Request::Delete,
        };
        let s3 = shared.any(&mut generator);
        let operation_id = shared.history.begin(number, &key, request.clone());
        let response = send(&s3, &key, &request, body).await;
        if let Seen::Found(found) = &response {
            known.clone_from(found);
        }
        shared.history.end(operation_id, response);
        tokio::time::sleep(Duration::from_millis(generator.random_range(0..30))).await;
    }
}

async fn send(s3: &S3, key: &str, request: &Request, body: Bytes) -> Seen {
    let path = format!("/{BUCKET}/{key}");
    let put = async |headers: &[(&str, &str)]| s3.request("PUT", &path, "", headers, body.clone()).await;
    let response = match request {
        Request::Get => s3.get(BUCKET, key).await,
        Request::Put(_) => put(&[]).await,
        Request::Create(_) => put(&[("if-none-match", "*")]).await,
        Request::Replace { expected, .. } => put(&[("if-match", &format!("\"{expected}\""))]).await,
        Request::Delete => s3.delete(BUCKET, key).await,
    };
    match (request, response) {
        (Request::Get, Response::Received(status, body)) if status.is_success() => Seen::Found(Some(tag(&body))),
        (Request::Get, Response::Received(status, _)) if status.as_u16() == 404 => Seen::Found(None),
        (_, Response::Received(status, _)) if status.is_success() => Seen::Done,
        (Request::Create(_) | Request::Replace { .. }, Response::Received(status, _))
            if [404, 412].contains(&status.as_u16()) =>
        {
            Seen::ConditionFailed
        }
        // 409: a concurrent write conflicted, and this one had no effect.
        (_, Response::Received(status, _)) if status.as_u16() == 409 => Seen::Rejected,
        (_, Response::Received(status, _)) if status.is_server_error() => Seen::Unknown,
        (_, Response::Unknown(_)) => Seen::Unknown,
        (request, response) => panic!("{request:?} of {key} returned {response:?}"),
    }
}

/// Repeatedly kills or pauses a minority of the nodes, and then restores them.
async fn inject_faults(shared: &Shared, cluster: &mut Cluster, rounds: usize, generator: &mut StdRng) {
    for round in 0..10 * rounds {
        // A busy machine needs more rounds for the same number of operations.
        if round >= rounds && shared.history.len() > OPERATIONS_PER_ROUND_MIN * rounds {
            break;
        }
        let nodes = cluster.nodes();
        let count = generator.random_range(1..=(nodes.len() - 1) / 2);
        let mut chosen: Vec<Node> = nodes.sample(generator, count).cloned().collect();
        if generator.random_ratio(1, 2) {
            // Prefer the leader, whose failure is the hardest case.
            let leader = cluster.leader();
            if !chosen.contains(&leader) {
                chosen[0] = leader;
            }
        }
        let (killed, paused): (Vec<Node>, Vec<Node>) = chosen.into_iter().partition(|_| generator.random_ratio(1, 2));
        println!("killed {killed:?}, paused {paused:?}");
        // The leader lookup may have blocked the clients. Let them get requests in flight again.
        tokio::time::sleep(Duration::from_millis(generator.random_range(50..200))).await;
        for node in &killed {
            cluster.kill(node);
        }
        paused.iter().for_each(|node| cluster.signal(node, Signal::STOP));
        let left = nodes.iter().filter(|node| !killed.contains(node) && !paused.contains(node));
        shared.set_available(left.map(|node| cluster.s3(node)).collect());
        tokio::time::sleep(Duration::from_millis(generator.random_range(500..5000))).await;
        paused.iter().for_each(|node| cluster.signal(node, Signal::CONT));
        if !killed.is_empty() {
            cluster.restart_all_async(&killed).await;
        }
        shared.set_available(cluster.nodes().iter().map(|node| cluster.s3(node)).collect());
        tokio::time::sleep(Duration::from_millis(generator.random_range(500..2000))).await;
        shared.round.fetch_add(1, Ordering::Relaxed);
    }
    shared.finished.store(true, Ordering::Relaxed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_node_cluster_is_linearizable() {
    check_linearizability(5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_node_cluster_is_linearizable() {
    check_linearizability(3).await;
}

async fn check_linearizability(nodes: usize) {
    let rounds = if long() { 60 } else { 4 };
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("log retention").generator();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), nodes);
    cluster.s3(&cluster.nodes()[0]).make_bucket(BUCKET).await.ok();
    let available = cluster.nodes().iter().map(|node| cluster.s3(node)).collect();
    let shared = Shared {
        history: History::new(),
        available: Mutex::new(available),
        round: AtomicU64::new(0),
        finished: AtomicBool::new(false),
    };
    let clients: Vec<_> =
        (0..CLIENTS).map(|number| client(&shared, number, StdRng::seed_from_u64(generator.random()))).collect();
    tokio::join!(join_all(clients), inject_faults(&shared, &mut cluster, rounds, &mut generator));
    println!("{} operations on {} keys", shared.history.len(), shared.history.keys().len());
    assert!(shared.history.len() > OPERATIONS_PER_ROUND_MIN * rounds, "too few operations for a meaningful check");
    if let Err(violation) = shared.history.check() {
        panic!("{violation}");
    }
    // Despite rejections, retries and unknown outcomes, all counts must match and all referenced chunks must exist.
    let redundant = |status: &serde_json::Value| status["fully_redundant"] == true;
    cluster.wait_until("everything is redundant", Duration::from_secs(120), redundant);
    let (report, code) = tokio::task::block_in_place(|| cluster.cli(&["audit", "--physical", "--json"]));
    assert_eq!(code, 0, "{report}");
    assert!(cluster.stop().success());
}
