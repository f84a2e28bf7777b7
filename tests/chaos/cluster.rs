//! Node failures in a cluster of real processes. No acknowledged write may be lost.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::cluster::Node;
use cairn_harness::{Cluster, S3, Seed};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rustix::process::Signal;

use crate::workload::{BUCKET, Model};
use crate::{CAIRN, long};

const NODES: usize = 6;

/// The longest allowed write stall after a node failure: failure detection plus an election.
const STALL_MAX: Duration = Duration::from_secs(10);

/// Time allowed to restore full redundancy.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// Picks the leader and one other node. Returns them and the remaining nodes.
fn pair(cluster: &Cluster, generator: &mut StdRng) -> (Vec<Node>, Vec<Node>) {
    let leader = cluster.leader();
    let others: Vec<Node> = cluster.nodes().into_iter().filter(|node| *node != leader).collect();
    let other = others.choose(generator).unwrap().clone();
    let left = others.into_iter().filter(|node| *node != other).collect();
    (vec![leader, other], left)
}

/// Retries a write through each gateway until it succeeds. Returns the total time.
async fn wait_for_writes(gateways: &[S3]) -> Duration {
    let started = Instant::now();
    for (number, s3) in gateways.iter().enumerate() {
        while !s3.put(BUCKET, &format!("again/{number}"), Bytes::from_static(b"on")).await.is_success() {
            assert!(started.elapsed() < STALL_MAX * 6, "writes through surviving node {number} keep failing");
        }
    }
    started.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_survives_two_killed_nodes_under_load() {
    let rounds = if long() { 10 } else { 1 };
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("two nodes").generator();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), NODES);
    cluster.s3(&cluster.nodes()[0]).make_bucket(BUCKET).await.ok();
    let mut model = Model::default();
    for _ in 0..rounds {
        let (killed, left) = pair(&cluster, &mut generator);
        let gateways: Vec<S3> = left.iter().map(|node| cluster.s3(node)).collect();
        let delay = Duration::from_millis(generator.random_range(200..1500));
        let (clients, writes) = (gateways.clone(), model.write_through(&gateways, &mut generator, 8, 150));
        let killing = async {
            tokio::time::sleep(delay).await;
            for node in &killed {
                cluster.kill(node);
            }
            wait_for_writes(&clients).await
        };
        let (acknowledged, stall) = tokio::join!(writes, killing);
        println!("killed {killed:?}: writes stalled for {stall:?}, {acknowledged} were acknowledged");
        assert!(stall < STALL_MAX, "writes stalled for {stall:?}");
        model.verify(gateways.choose(&mut generator).unwrap()).await;
        let elapsed = cluster.wait_until("fully redundant", REPAIR_TIMEOUT, cairn_harness::cluster::is_rebuilt);
        println!("fully redundant without them after {elapsed:?}: {}", cluster.status()["data"]);
        for s3 in &gateways {
            model.verify(s3).await;
        }
        for node in &killed {
            cluster.restart(node);
        }
        let elapsed = cluster.wait_until("the original geometry is restored", REPAIR_TIMEOUT, |status| {
            status["fully_redundant"] == true
                && status["nodes"].as_array().is_some_and(|nodes| nodes.iter().all(|node| node["liveness"] == "alive"))
                && status["drives"]
                    .as_array()
                    .is_some_and(|drives| drives.iter().all(|drive| drive["state"] == "active"))
                && status["data"]["stripes_narrow"] == 0
        });
        println!("fully restored after {elapsed:?}");
        for node in cluster.nodes() {
            model.verify(&cluster.s3(&node)).await;
        }
    }
    assert!(model.acknowledged() > 0);
    assert!(cluster.stop().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_minority_is_tolerated_and_lost_quorum_fails_fast() {
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("paused nodes").generator();
    let cluster = Cluster::start(CAIRN, &home.path().join("data"), NODES);
    cluster.s3(&cluster.nodes()[0]).make_bucket(BUCKET).await.ok();
    let (paused, left) = pair(&cluster, &mut generator);
    let gateways: Vec<S3> = left.iter().map(|node| cluster.s3(node)).collect();
    paused.iter().for_each(|node| cluster.signal(node, Signal::STOP));
    let stall = wait_for_writes(&gateways).await;
    println!("paused {paused:?}: writes stalled for {stall:?}");
    assert!(stall < STALL_MAX, "writes stalled for {stall:?}");
    // Pausing two more loses the quorum. A write must fail within the proposal deadline instead of hanging.
    left[..2].iter().for_each(|node| cluster.signal(node, Signal::STOP));
    let sent_at = Instant::now();
    let response = gateways[2].put(BUCKET, "minority", Bytes::from_static(b"no")).await;
    assert_eq!(response.status(), Some(503), "{response:?}");
    assert!(sent_at.elapsed() < Duration::from_secs(15), "the response took {:?}", sent_at.elapsed());
    paused.iter().chain(&left[..2]).for_each(|node| cluster.signal(node, Signal::CONT));
    wait_for_writes(&cluster.nodes().iter().map(|node| cluster.s3(node)).collect::<Vec<_>>()).await;
    assert!(cluster.stop().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_recovers_from_power_loss_with_one_wiped_node() {
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("all nodes").generator();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 4);
    cluster.s3(&cluster.nodes()[0]).make_bucket(BUCKET).await.ok();
    let mut model = Model::default();
    let gateways: Vec<S3> = cluster.nodes().iter().map(|node| cluster.s3(node)).collect();
    model.write_through(&gateways, &mut generator, 4, 60).await;
    let nodes = cluster.nodes();
    nodes.iter().for_each(|node| cluster.kill(node));
    // The last node restarts with an empty disk. It must get a new id and must not vote under the old one.
    let gone = &nodes[3];
    let dir = home.path().join("data").join("node-4");
    std::fs::remove_dir_all(dir.join("drive-4")).unwrap();
    let launches: Vec<Node> = cluster.restart_all(&nodes);
    assert_eq!(
        launches.iter().filter(|node| nodes.iter().any(|before| before.id == node.id)).count(),
        3,
        "{launches:?}"
    );
    assert!(launches.iter().all(|node| node.id != gone.id));
    for node in &launches {
        model.verify(&cluster.s3(node)).await;
    }
    assert!(model.acknowledged() > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_without_its_log_rejoins_with_a_new_member_id() {
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("a lost log").generator();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    cluster.s3(&cluster.nodes()[0]).make_bucket(BUCKET).await.ok();
    let mut model = Model::default();
    let gateways: Vec<S3> = cluster.nodes().iter().map(|node| cluster.s3(node)).collect();
    model.write_through(&gateways, &mut generator, 4, 40).await;
    let members = |status: &serde_json::Value| -> BTreeMap<String, u64> {
        let nodes = status["nodes"].as_array().cloned().unwrap_or_default();
        let member = |node: serde_json::Value| Some((node["id"].as_str()?.to_owned(), node["member"].as_u64()?));
        nodes.into_iter().filter_map(member).collect()
    };
    cluster.wait_until("three voters", REPAIR_TIMEOUT, |status| status["metadata"]["voters"] == 3);
    let before = members(&cluster.status());
    let victim = cluster.leader();
    cluster.kill(&victim);
    let drive = home.path().join("data").join(format!("node-{0}/drive-{0}", victim.number));
    for subdir in ["log", "runs"] {
        for entry in std::fs::read_dir(drive.join(subdir)).unwrap() {
            std::fs::remove_file(entry.unwrap().path()).unwrap();
        }
    }
    let back = cluster.restart(&victim);
    assert_eq!(back.id, victim.id, "the node id must not change while its drive exists");
    cluster.wait_until("three voters, one with a new member id", REPAIR_TIMEOUT, |status| {
        let now = members(status);
        let kept = now.iter().filter(|(node, member)| before.get(*node) == Some(member)).count();
        status["metadata"]["voters"] == 3 && now.len() == 3 && kept == 2 && now[&victim.id] > before[&victim.id]
    });
    for node in cluster.nodes() {
        model.verify(&cluster.s3(&node)).await;
    }
    assert!(model.acknowledged() > 0);
    assert!(cluster.stop().success());
}
