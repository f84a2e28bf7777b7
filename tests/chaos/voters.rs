//! Voter failures on real processes: a failed drive, corrupt metadata, removal by an operator, and a moved drive. Nodes
//! must recover without a process restart unless the test performs one.

use std::cell::Cell;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::cluster::Node;
use cairn_harness::{Cluster, S3, Seed};

use crate::workload::{BUCKET, Model};
use crate::{CAIRN, destroy};

/// Time allowed for automatic recovery on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(120);

fn node_status<'a>(status: &'a serde_json::Value, node: &Node) -> &'a serde_json::Value {
    let nodes = status["nodes"].as_array();
    nodes.and_then(|nodes| nodes.iter().find(|found| found["id"] == *node.id)).unwrap_or(&serde_json::Value::Null)
}

/// Waits until there are `voters` voters, including this node. Returns its member id.
fn wait_for_vote(cluster: &Cluster, what: &str, node: &Node, voters: u64) -> u64 {
    cluster.wait_until(what, TIMEOUT, |status| {
        status["metadata"]["voters"] == voters && node_status(status, node)["is_voter"] == true
    });
    member(cluster, node)
}

fn member(cluster: &Cluster, node: &Node) -> u64 {
    let status = cluster.status();
    node_status(&status, node)["member"].as_u64().unwrap_or_else(|| panic!("{node:?} is not a member: {status:#}"))
}

/// Adds a drive to a running node, replacing `old` if given.
fn add_drive(cluster: &Cluster, node: &Node, old: Option<&str>, name: &str) {
    let fresh = cluster.dir(node).join(name);
    fs::create_dir(&fresh).unwrap();
    let fresh = fresh.to_str().unwrap();
    let args = match old {
        Some(old) => vec!["drive", "replace", old, fresh],
        None => vec!["drive", "add", fresh],
    };
    let (cli_output, code) = cluster.cli_on(node, &args);
    assert!(code == 0 && cli_output.contains(name), "{cli_output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_survives_the_loss_of_one_drive() {
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("drives of voters").generator();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let nodes = cluster.nodes();
    let gateways: Vec<S3> = nodes.iter().map(|node| cluster.s3(node)).collect();
    gateways[0].make_bucket(BUCKET).await.ok();
    let (of_three, of_two) = (&nodes[0], &nodes[1]);
    for (node, name) in [(of_three, "second"), (of_three, "third"), (of_two, "second")] {
        wait_for_vote(&cluster, "all vote", node, 3);
        add_drive(&cluster, node, None, name);
    }
    let mut model = Model::default();
    model.write_through(&gateways, &mut generator, 6, 40).await;

    // One of three drives fails. The log continues on the other two under the same member id, also after a restart.
    let before = member(&cluster, of_three);
    let drive = format!("drive-{}", of_three.number);
    destroy(cluster.dir(of_three).join(&drive));
    model.write_through(&gateways, &mut generator, 6, 40).await;
    // Check the failed drives and not the redundancy, because on a slow machine the data may already be rebuilt.
    cluster.wait_until("the drive failure is detected", TIMEOUT, |it| it["verdict"]["failed_drives"][0].is_string());
    assert_eq!(wait_for_vote(&cluster, "the node still votes", of_three, 3), before);
    let dir = cluster.dir(of_three);
    cluster.configure(of_three, |config| config.drives.extend(["second", "third"].map(|name| dir.join(name))));
    cluster.kill(of_three);
    let back = cluster.restart(of_three);
    assert_eq!((&back.id, wait_for_vote(&cluster, "the node votes again", &back, 3)), (&of_three.id, before));
    assert!(!dir.join(&drive).exists(), "a missing drive must not be recreated");
    add_drive(&cluster, &back, Some(&drive), "fourth");
    cluster.wait_until("redundant without the first", TIMEOUT, |status| status["fully_redundant"] == true);
    for node in cluster.nodes() {
        model.verify(&cluster.s3(&node)).await;
    }

    // One of two drives fails, so the log loses its write quorum. It continues on the other, under the same member id.
    let before = member(&cluster, of_two);
    let drive = format!("drive-{}", of_two.number);
    let gateways: Vec<S3> = cluster.nodes().iter().map(|node| cluster.s3(node)).collect();
    destroy(cluster.dir(of_two).join(&drive));
    let started = Instant::now();
    cluster.wait_until("the log has one copy", TIMEOUT, |it| node_status(it, of_two)["metadata"]["copies"] == 1);
    println!("of two drives one was lost: the log continues after {:?}", started.elapsed());
    assert!(cluster.nodes().contains(of_two), "the process must not have restarted");
    model.write_through(&gateways, &mut generator, 6, 20).await;
    add_drive(&cluster, of_two, Some(&drive), "third");
    cluster.wait_until("all is redundant", TIMEOUT, |status| status["fully_redundant"] == true);
    assert_eq!(wait_for_vote(&cluster, "the node still votes", of_two, 3), before);
    for s3 in &gateways {
        model.verify(s3).await;
    }
    assert!(cluster.stop().success());
}

/// Flips bits throughout a drive's runs, sparing headers and footers.
fn corrupt_runs(runs: &Path) {
    for run in fs::read_dir(runs).unwrap() {
        let file = OpenOptions::new().read(true).write(true).open(run.unwrap().path()).unwrap();
        let end = file.metadata().unwrap().len().saturating_sub(16 << 10);
        for offset in (4100..end).step_by(1000) {
            let mut byte = [0];
            file.read_exact_at(&mut byte, offset).unwrap();
            file.write_all_at(&[byte[0] ^ 4], offset).unwrap();
        }
    }
}

async fn wait_until_serving(cluster: &Cluster, node: &Node, key: &str) -> S3 {
    let (s3, started) = (cluster.s3(node), Instant::now());
    while s3.get(BUCKET, key).await.status() == Some(503) {
        assert!(started.elapsed() < TIMEOUT, "the node votes but does not serve");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    s3
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_corrupt_runs_resyncs_from_peers() {
    let home = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let nodes = cluster.nodes();
    let s3 = cluster.s3(&nodes[0]);
    s3.make_bucket(BUCKET).await.ok();
    let leader = cluster.leader();
    let victim = nodes[1..].iter().find(|node| **node != leader).unwrap().clone();
    let before = wait_for_vote(&cluster, "all vote", &victim, 3);
    // Sequential small objects are stored inline, so a few hundred of them cause a flush.
    let has_run = || {
        let (cli_output, code) = cluster.cli_on(&victim, &["raft", "status", "--json"]);
        assert_eq!(code, 0, "{cli_output}");
        serde_json::from_str::<serde_json::Value>(&cli_output).unwrap()["checkpoint_index"].as_u64() > Some(0)
    };
    let body = |number: usize| Bytes::from(vec![number as u8; 60_000]);
    let mut written = 0;
    while written % 50 != 0 || !has_run() {
        assert!(written < 3000, "no run was flushed");
        s3.put(BUCKET, &format!("{written:05}"), body(written)).await.ok();
        written += 1;
    }
    corrupt_runs(&cluster.dir(&victim).join(format!("drive-{}/runs", victim.number)));
    // Overwrites make the node read its rows. It detects the corruption and restarts as a new member.
    let started = Instant::now();
    let other = |cluster: &Cluster| node_status(&cluster.status(), &victim)["member"].as_u64() > Some(before);
    let mut again = 0;
    while !other(&cluster) {
        assert!(started.elapsed() < TIMEOUT, "the corruption was not detected");
        for _ in 0..50 {
            s3.put(BUCKET, &format!("{:05}", again % written), body(again % written)).await.ok();
            again += 1;
        }
    }
    println!("corrupt rows: new member id after {:?}", started.elapsed());
    wait_for_vote(&cluster, "the new member votes", &victim, 3);
    assert!(cluster.nodes().contains(&victim), "the process must not have restarted");
    let target = wait_until_serving(&cluster, &victim, "00000").await;
    for number in 0..written {
        assert_eq!(target.get(BUCKET, &format!("{number:05}")).await.ok(), body(number), "{number}");
    }
    let (report, code) = cluster.cli(&["audit", "--json"]);
    assert_eq!(code, 0, "{report}");
    assert!(cluster.stop().success());
}

/// Flips bits in a logged object body that consists of one repeated byte.
fn corrupt_body(log: &Path, fill_byte: u8) {
    let mut flipped = 0;
    for segment in fs::read_dir(log).unwrap() {
        let path = segment.unwrap().path();
        let bytes = fs::read(&path).unwrap();
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        for (block, at) in bytes.chunks(4096).zip((0..).step_by(4096)) {
            if block.iter().all(|byte| *byte == fill_byte) {
                file.write_all_at(&[fill_byte ^ 4], at).unwrap();
                flipped += 1;
            }
        }
    }
    assert!(flipped > 0, "the body is not in the log");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_corrupt_log_resyncs_from_peers() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let leader = cluster.leader();
    let victim = cluster.nodes().into_iter().find(|node| *node != leader).unwrap();
    let before = wait_for_vote(&cluster, "all vote", &victim, 3);
    let s3 = cluster.s3(&leader);
    s3.make_bucket(BUCKET).await.ok();
    // The body is stored inline in a log entry. Append more entries, because a start verifies the tail of the log.
    let body = Bytes::from(vec![0xAB; 60_000]);
    s3.put(BUCKET, "rotten", body.clone()).await.ok();
    for number in 0..50 {
        s3.put(BUCKET, &format!("{number}"), Bytes::from_static(b"behind it")).await.ok();
    }
    cluster.kill(&victim);
    corrupt_body(&cluster.dir(&victim).join(format!("drive-{}/log", victim.number)), 0xAB);
    let back = cluster.restart(&victim);
    assert_eq!(back.id, victim.id, "the node id must not change while its drive exists");
    cluster.wait_until("the node votes under a new member id", TIMEOUT, |status| {
        let now = node_status(status, &back);
        status["metadata"]["voters"] == 3 && now["is_voter"] == true && now["member"].as_u64() > Some(before)
    });
    assert_eq!(wait_until_serving(&cluster, &back, "rotten").await.get(BUCKET, "rotten").await.ok(), body);
    assert!(cluster.stop().success());
}

fn excluded_members(cluster: &Cluster) -> Vec<u64> {
    let (cli_output, code) = cluster.cli(&["raft", "status", "--json"]);
    assert_eq!(code, 0, "{cli_output}");
    let status: serde_json::Value = serde_json::from_str(&cli_output).unwrap();
    let kept = status["members"].as_array().unwrap().iter().filter(|member| member["excluded_from_voting"] == true);
    kept.map(|member| member["member"].as_u64().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_voter_stays_excluded_until_added() {
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("a removed voter").generator();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 4);
    let nodes = cluster.nodes();
    cluster.s3(&nodes[0]).make_bucket(BUCKET).await.ok();
    cluster.wait_until("three of four vote", TIMEOUT, |status| status["metadata"]["voters"] == 3);
    // Remove the leader, which must transfer leadership first.
    let (status, victim) = (cluster.status(), cluster.leader());
    let fourth =
        nodes.iter().find(|node| node_status(&status, node)["is_voter"] == false).expect("the number of voters is odd");
    let other = nodes.iter().find(|node| **node != victim && *node != fourth).unwrap();
    let id = member(&cluster, &victim);
    let mut model = Model::default();
    let (gateways, removed) = (cluster.s3(&victim), Cell::new(false));
    let writing = async {
        while !removed.get() {
            model.write(&gateways, &mut generator, 4, 10).await;
        }
    };
    let removing = async {
        let started = Instant::now();
        loop {
            let (cli_output, code) = cluster.cli_on_async(&victim, &["raft", "remove", &id.to_string()]).await;
            if code == 0 {
                removed.set(true);
                return;
            }
            // Retry until the fourth node is known as a replacement.
            assert!(started.elapsed() < TIMEOUT, "{cli_output}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::join!(writing, removing);
    wait_for_vote(&cluster, "the fourth node is promoted", fourth, 3);
    cluster.wait_until("the removed node no longer votes", TIMEOUT, |status| {
        node_status(status, &victim)["is_voter"] == false
    });
    assert_eq!(excluded_members(&cluster), [id]);
    // No further replacement is available.
    let (cli_output, code) = cluster.cli_on(fourth, &["raft", "remove", &member(&cluster, other).to_string()]);
    assert!(code == 1 && cli_output.contains("--allow-fewer-voters"), "{cli_output}");

    // The node remains a learner, also after a restart.
    cluster.kill(&victim);
    let back = cluster.restart(&victim);
    wait_until_serving(&cluster, &back, "any").await;
    let status = cluster.status();
    assert_eq!((node_status(&status, &back)["is_voter"].as_bool(), member(&cluster, &back)), (Some(false), id));
    assert_eq!(excluded_members(&cluster), [id]);
    let (cli_output, code) = cluster.cli(&["raft", "add", &id.to_string()]);
    assert_eq!(code, 0, "{cli_output}");
    assert!(excluded_members(&cluster).is_empty());
    cluster.wait_until("three of four vote again", TIMEOUT, |status| status["metadata"]["voters"] == 3);
    for node in cluster.nodes() {
        model.verify(&cluster.s3(&node)).await;
    }
    assert!(model.acknowledged() > 0);
    assert!(cluster.stop().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moved_drive_is_served_by_its_new_node() {
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("a moved drive").generator();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 4);
    let nodes = cluster.nodes();
    let gateways: Vec<S3> = nodes.iter().map(|node| cluster.s3(node)).collect();
    gateways[0].make_bucket(BUCKET).await.ok();
    let mut model = Model::default();
    model.write_through(&gateways, &mut generator, 6, 60).await;
    cluster.wait_until("all is redundant", TIMEOUT, |status| status["fully_redundant"] == true);
    // One machine fails permanently, and its disk is moved to another.
    let (gone, recipient) = (&nodes[3], &nodes[1]);
    let drives = |status: &serde_json::Value, node: &Node| -> Vec<(String, u64)> {
        let of = |drive: &&serde_json::Value| drive["node"] == *node.id;
        let drives = status["drives"].as_array().unwrap().iter().filter(of);
        drives.map(|drive| (drive["id"].as_str().unwrap().to_owned(), drive["chunks"].as_u64().unwrap())).collect()
    };
    let before = drives(&cluster.status(), gone);
    assert!(before[0].1 > 0, "the drive must hold chunks: {before:?}");
    cluster.kill(gone);
    let target = cluster.dir(recipient).join("moved");
    fs::rename(cluster.dir(gone).join(format!("drive-{}", gone.number)), &target).unwrap();
    let log = names(&target.join("log"));
    cluster.kill(recipient);
    cluster.configure(recipient, |config| config.drives.push(target.clone()));
    let back = cluster.restart(recipient);
    assert_eq!(back.id, recipient.id, "the node id must not change");
    cluster.wait_until("its chunks are served", TIMEOUT, |status| {
        let now = drives(status, recipient);
        status["fully_redundant"] == true && now.len() == 2 && now.iter().any(|(id, _)| *id == before[0].0)
    });
    assert_eq!(names(&target.join("log")), log, "another member's log must not be modified");
    // The new ownership survives a restart.
    cluster.kill(&back);
    cluster.restart(recipient);
    for node in [&nodes[0], recipient, &nodes[2]] {
        model.verify(&cluster.s3(node)).await;
    }
    let (report, code) = cluster.cli(&["audit", "--physical", "--json"]);
    assert_eq!(code, 0, "{report}");
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<String> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}
