//! Voters on real processes, and what befalls them: a drive of several dies, rows rot, a person takes a vote away. Nobody starts a
//! process again here but who says so.

use std::cell::Cell;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::cluster::Node;
use cairn_harness::{Cluster, S3, Seed};

use crate::workload::{BUCKET, Memory};
use crate::{CAIRN, destroy};

/// How long anything may take that the cluster does by itself, on cores that others use too.
const PATIENCE: Duration = Duration::from_secs(120);

/// What the cluster says of a node.
fn seen<'a>(status: &'a serde_json::Value, node: &Node) -> &'a serde_json::Value {
    let nodes = status["nodes"].as_array();
    nodes.and_then(|nodes| nodes.iter().find(|found| found["id"] == *node.id)).unwrap_or(&serde_json::Value::Null)
}

/// Waits until so many vote, and this node among them.
fn wait_for_vote(cluster: &Cluster, what: &str, node: &Node, voters: u64) -> u64 {
    cluster.wait_until(what, PATIENCE, |status| {
        status["metadata"]["voters"] == voters && seen(status, node)["is_voter"] == true
    });
    member(cluster, node)
}

/// The id under which a node takes part.
fn member(cluster: &Cluster, node: &Node) -> u64 {
    let status = cluster.status();
    seen(&status, node)["member"].as_u64().unwrap_or_else(|| panic!("{node:?} takes no part: {status:#}"))
}

/// Gives a node one drive more while it runs, or one in the place of another.
fn give_drive(cluster: &Cluster, node: &Node, old: Option<&str>, name: &str) {
    let fresh = cluster.dir(node).join(name);
    fs::create_dir(&fresh).unwrap();
    let fresh = fresh.to_str().unwrap();
    let args = match old {
        Some(old) => vec!["drive", "replace", old, fresh],
        None => vec!["drive", "add", fresh],
    };
    let (said, code) = cluster.ask_node(node, &args);
    assert!(code == 0 && said.contains(name), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drive_costs_no_voter_whose_node_has_others() {
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("drives of voters").generator();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let nodes = cluster.nodes();
    let through: Vec<S3> = nodes.iter().map(|node| cluster.s3(node)).collect();
    through[0].make_bucket(BUCKET).await.ok();
    let (of_three, of_two) = (&nodes[0], &nodes[1]);
    for (node, name) in [(of_three, "second"), (of_three, "third"), (of_two, "second")] {
        wait_for_vote(&cluster, "all vote", node, 3);
        give_drive(&cluster, node, None, name);
    }
    let mut memory = Memory::default();
    memory.write_through(&through, &mut generator, 6, 40).await;

    // One of three: the log goes on with the two others, under the same id, and so does the next start.
    let before = member(&cluster, of_three);
    let drive = format!("drive-{}", of_three.number);
    destroy(cluster.dir(of_three).join(&drive));
    memory.write_through(&through, &mut generator, 6, 40).await;
    cluster.wait_until("the drive is missed", PATIENCE, |status| status["fully_redundant"] == false);
    assert_eq!(wait_for_vote(&cluster, "it votes on", of_three, 3), before);
    let dir = cluster.dir(of_three);
    cluster.configure(of_three, |config| config.drives.extend(["second", "third"].map(|name| dir.join(name))));
    cluster.kill(of_three);
    let back = cluster.restart(of_three);
    assert_eq!((&back.id, wait_for_vote(&cluster, "it votes again", &back, 3)), (&of_three.id, before));
    assert!(!dir.join(&drive).exists(), "no drive is made where one is missing");
    give_drive(&cluster, &back, Some(&drive), "fourth");
    cluster.wait_until("redundant without the first", PATIENCE, |status| status["fully_redundant"] == true);
    for node in cluster.nodes() {
        memory.verify(&cluster.s3(&node)).await;
    }

    // One of two: the log would need both. The node goes on by itself with what the others have, under another id.
    let before = member(&cluster, of_two);
    let drive = format!("drive-{}", of_two.number);
    let through: Vec<S3> = cluster.nodes().iter().map(|node| cluster.s3(node)).collect();
    destroy(cluster.dir(of_two).join(&drive));
    let begun = Instant::now();
    cluster.wait_until("it votes under another id", PATIENCE, |status| {
        let now = seen(status, of_two);
        status["metadata"]["voters"] == 3 && now["is_voter"] == true && now["member"].as_u64() > Some(before)
    });
    println!("of two drives one was lost: the node votes again after {:?}", begun.elapsed());
    assert!(cluster.nodes().contains(of_two), "it is the process that it was");
    memory.write_through(&through, &mut generator, 6, 20).await;
    give_drive(&cluster, of_two, Some(&drive), "third");
    cluster.wait_until("all is redundant", PATIENCE, |status| status["fully_redundant"] == true);
    for s3 in &through {
        memory.verify(s3).await;
    }
    assert!(cluster.stop().success());
}

/// Flips bits all over the runs of a drive, between their headers and their ends.
fn rot(runs: &Path) {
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

/// A node that votes again serves S3 as soon as it has applied what the others have.
async fn served(cluster: &Cluster, node: &Node, key: &str) -> S3 {
    let (s3, began) = (cluster.s3(node), Instant::now());
    while s3.get(BUCKET, key).await.status() == Some(503) {
        assert!(began.elapsed() < PATIENCE, "it votes and does not serve");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    s3
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_rows_rot_takes_those_of_the_others() {
    let home = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let nodes = cluster.nodes();
    let s3 = cluster.s3(&nodes[0]);
    s3.make_bucket(BUCKET).await.ok();
    let leader = cluster.leader();
    let victim = nodes[1..].iter().find(|node| **node != leader).unwrap().clone();
    let before = wait_for_vote(&cluster, "all vote", &victim, 3);
    // Bodies of small objects that come alone stand in the rows: some hundreds of them are a run.
    let has_run = || {
        let (said, code) = cluster.ask_node(&victim, &["raft", "status", "--json"]);
        assert_eq!(code, 0, "{said}");
        serde_json::from_str::<serde_json::Value>(&said).unwrap()["checkpoint_index"].as_u64() > Some(0)
    };
    let body = |number: usize| Bytes::from(vec![number as u8; 60_000]);
    let mut written = 0;
    while written % 50 != 0 || !has_run() {
        assert!(written < 3000, "no run was cut");
        s3.put(BUCKET, &format!("{written:05}"), body(written)).await.ok();
        written += 1;
    }
    rot(&cluster.dir(&victim).join(format!("drive-{}/runs", victim.number)));
    // Everything is written over, so its rows are read; what it finds there stops it, and its next start is another member's.
    let begun = Instant::now();
    let other = |cluster: &Cluster| seen(&cluster.status(), &victim)["member"].as_u64() > Some(before);
    let mut again = 0;
    while !other(&cluster) {
        assert!(begun.elapsed() < PATIENCE, "its rows are believed");
        for _ in 0..50 {
            s3.put(BUCKET, &format!("{:05}", again % written), body(again % written)).await.ok();
            again += 1;
        }
    }
    println!("rows rotted: another id after {:?}", begun.elapsed());
    wait_for_vote(&cluster, "it votes under it", &victim, 3);
    assert!(cluster.nodes().contains(&victim), "it is the process that it was");
    let there = served(&cluster, &victim, "00000").await;
    for number in 0..written {
        assert_eq!(there.get(BUCKET, &format!("{number:05}")).await.ok(), body(number), "{number}");
    }
    let (report, code) = cluster.ask(&["audit", "--json"]);
    assert_eq!(code, 0, "{report}");
    assert!(cluster.stop().success());
}

/// Flips bits in the midst of a body that stands in a drive's log, and is made of one byte.
fn rot_body(log: &Path, made_of: u8) {
    let mut flipped = 0;
    for segment in fs::read_dir(log).unwrap() {
        let path = segment.unwrap().path();
        let bytes = fs::read(&path).unwrap();
        let file = OpenOptions::new().write(true).open(&path).unwrap();
        for (block, at) in bytes.chunks(4096).zip((0..).step_by(4096)) {
            if block.iter().all(|byte| *byte == made_of) {
                file.write_all_at(&[made_of ^ 4], at).unwrap();
                flipped += 1;
            }
        }
    }
    assert!(flipped > 0, "the body does not stand in the log");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_log_rots_takes_that_of_the_others() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let leader = cluster.leader();
    let victim = cluster.nodes().into_iter().find(|node| *node != leader).unwrap();
    let before = wait_for_vote(&cluster, "all vote", &victim, 3);
    let s3 = cluster.s3(&leader);
    s3.make_bucket(BUCKET).await.ok();
    // It comes alone, so its bytes stand in the log; and far enough from the end that no start looks at them before it needs them.
    let body = Bytes::from(vec![0xAB; 60_000]);
    s3.put(BUCKET, "rotten", body.clone()).await.ok();
    for number in 0..50 {
        s3.put(BUCKET, &format!("{number}"), Bytes::from_static(b"behind it")).await.ok();
    }
    cluster.kill(&victim);
    rot_body(&cluster.dir(&victim).join(format!("drive-{}/log", victim.number)), 0xAB);
    let back = cluster.restart(&victim);
    assert_eq!(back.id, victim.id, "it is the same node: its drive and its chunks are there");
    cluster.wait_until("it votes under another id", PATIENCE, |status| {
        let now = seen(status, &back);
        status["metadata"]["voters"] == 3 && now["is_voter"] == true && now["member"].as_u64() > Some(before)
    });
    assert_eq!(served(&cluster, &back, "rotten").await.get(BUCKET, "rotten").await.ok(), body);
    assert!(cluster.stop().success());
}

/// The members whose nodes an operator keeps from voting.
fn kept_from_voting(cluster: &Cluster) -> Vec<u64> {
    let (said, code) = cluster.ask(&["raft", "status", "--json"]);
    assert_eq!(code, 0, "{said}");
    let status: serde_json::Value = serde_json::from_str(&said).unwrap();
    let kept = status["members"].as_array().unwrap().iter().filter(|member| member["excluded_from_voting"] == true);
    kept.map(|member| member["member"].as_u64().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_is_removed_votes_no_more_until_it_is_added() {
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("a removed voter").generator();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 4);
    let nodes = cluster.nodes();
    cluster.s3(&nodes[0]).make_bucket(BUCKET).await.ok();
    cluster.wait_until("three of four vote", PATIENCE, |status| status["metadata"]["voters"] == 3);
    // The one that leads has to hand the lead over first.
    let (status, victim) = (cluster.status(), cluster.leader());
    let fourth =
        nodes.iter().find(|node| seen(&status, node)["is_voter"] == false).expect("the number of voters is odd");
    let other = nodes.iter().find(|node| **node != victim && *node != fourth).unwrap();
    let id = member(&cluster, &victim);
    let mut memory = Memory::default();
    let (through, removed) = (cluster.s3(&victim), Cell::new(false));
    let writing = async {
        while !removed.get() {
            memory.write(&through, &mut generator, 4, 10).await;
        }
    };
    let removing = async {
        let begun = Instant::now();
        loop {
            let (said, code) = cluster.ask_node_beside(&victim, &["raft", "remove", &id.to_string()]).await;
            if code == 0 {
                removed.set(true);
                return;
            }
            // Until the fourth is heard of nobody can take the seat.
            assert!(begun.elapsed() < PATIENCE, "{said}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::join!(writing, removing);
    wait_for_vote(&cluster, "the fourth has taken the seat", fourth, 3);
    cluster.wait_until("it votes no more", PATIENCE, |status| seen(status, &victim)["is_voter"] == false);
    assert_eq!(kept_from_voting(&cluster), [id]);
    // Now there is nobody left to take another seat.
    let (said, code) = cluster.ask_node(fourth, &["raft", "remove", &member(&cluster, other).to_string()]);
    assert!(code == 1 && said.contains("--allow-fewer-voters"), "{said}");

    // It follows the log as before, and a new start gives it no vote.
    cluster.kill(&victim);
    let back = cluster.restart(&victim);
    served(&cluster, &back, "any").await;
    let status = cluster.status();
    assert_eq!((seen(&status, &back)["is_voter"].as_bool(), member(&cluster, &back)), (Some(false), id));
    assert_eq!(kept_from_voting(&cluster), [id]);
    let (said, code) = cluster.ask(&["raft", "add", &id.to_string()]);
    assert_eq!(code, 0, "{said}");
    assert!(kept_from_voting(&cluster).is_empty());
    cluster.wait_until("three of four vote again", PATIENCE, |status| status["metadata"]["voters"] == 3);
    for node in cluster.nodes() {
        memory.verify(&cluster.s3(&node)).await;
    }
    assert!(memory.acknowledged() > 0);
    assert!(cluster.stop().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drive_that_was_moved_to_another_node_is_served_there() {
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("a moved drive").generator();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 4);
    let nodes = cluster.nodes();
    let through: Vec<S3> = nodes.iter().map(|node| cluster.s3(node)).collect();
    through[0].make_bucket(BUCKET).await.ok();
    let mut memory = Memory::default();
    memory.write_through(&through, &mut generator, 6, 60).await;
    cluster.wait_until("all is redundant", PATIENCE, |status| status["fully_redundant"] == true);
    // One machine is gone for good, its disk is not: it is put into another one.
    let (gone, heir) = (&nodes[3], &nodes[1]);
    let drives = |status: &serde_json::Value, node: &Node| -> Vec<(String, u64)> {
        let of = |drive: &&serde_json::Value| drive["node"] == *node.id;
        let drives = status["drives"].as_array().unwrap().iter().filter(of);
        drives.map(|drive| (drive["id"].as_str().unwrap().to_owned(), drive["chunks"].as_u64().unwrap())).collect()
    };
    let before = drives(&cluster.status(), gone);
    assert!(before[0].1 > 0, "it holds something: {before:?}");
    cluster.kill(gone);
    let there = cluster.dir(heir).join("moved");
    fs::rename(cluster.dir(gone).join(format!("drive-{}", gone.number)), &there).unwrap();
    let log = names(&there.join("log"));
    cluster.kill(heir);
    cluster.configure(heir, |config| config.drives.push(there.clone()));
    let back = cluster.restart(heir);
    assert_eq!(back.id, heir.id, "it is the node that it was");
    cluster.wait_until("its chunks are served", PATIENCE, |status| {
        let now = drives(status, heir);
        status["fully_redundant"] == true && now.len() == 2 && now.iter().any(|(id, _)| *id == before[0].0)
    });
    assert_eq!(names(&there.join("log")), log, "the log of another member is left alone");
    // And once more: it is this node's now.
    cluster.kill(&back);
    cluster.restart(heir);
    for node in [&nodes[0], heir, &nodes[2]] {
        memory.verify(&cluster.s3(node)).await;
    }
    let (report, code) = cluster.ask(&["audit", "--physical", "--json"]);
    assert_eq!(code, 0, "{report}");
}

/// What lies in a directory, in order.
fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<String> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}
