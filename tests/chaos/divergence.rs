//! Logs that are rolled back: those of most nodes of a cluster, and that of a standalone server.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::s3::{Response, unsigned};
use cairn_harness::server::{Launch, Server};
use cairn_harness::{S3, Testbed};
use cairn_node::config::state_dir::read_nodes;
use rustix::process::Signal;
use serde_json::Value;

use crate::recover::{s3, wait_for};
use crate::rollback::copy;
use crate::{CAIRN, destroy};

const TIMEOUT: Duration = Duration::from_secs(120);

const MACHINES: [&str; 3] = ["one", "two", "three"];

fn status(testbed: &mut Testbed, machine: &str) -> Value {
    serde_json::from_str(&testbed.run(machine, "cairn status --json").0).unwrap_or_default()
}

fn diverged_nodes(testbed: &mut Testbed, machine: &str) -> Vec<Value> {
    let nodes = status(testbed, machine)["nodes"].as_array().cloned().unwrap_or_default();
    nodes.iter().filter(|node| node["diverged"].is_string()).map(|node| node["address"].clone()).collect()
}

fn restore(saved: &Path, live: &Path) {
    destroy(live);
    fs::rename(saved, live).unwrap();
}

async fn assert_refuses(s3: &S3) {
    let started = Instant::now();
    loop {
        if let Response::Received(status, body) = s3.get("films", "key").await {
            assert_eq!(status, 503, "the diverged node serves {body:?}");
            if String::from_utf8_lossy(&body).contains("This node has diverged") {
                return;
            }
        }
        assert!(started.elapsed() < TIMEOUT, "the node does not report the divergence");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn node_that_is_ahead_of_a_restored_majority_serves_nothing_until_it_rejoins() {
    roll_back_two_nodes(false).await;
}

#[tokio::test]
async fn node_that_was_paused_while_a_majority_was_restored_stops_serving() {
    if crate::long() {
        roll_back_two_nodes(true).await;
    }
}

async fn roll_back_two_nodes(is_paused: bool) {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    testbed.form(&MACHINES, "/srv/disk", &[]);
    wait_for("there are three voters", || status(&mut testbed, "one")["metadata"]["voters"] == 3);
    let first = s3(&testbed, "one");
    let endpoint = read_nodes(&testbed.path("one", "/etc/cairn")).unwrap().pop().unwrap().s3;
    s3(&testbed, "three").make_bucket("films").await.ok();
    let (disk, saved) = (testbed.path("two", "/srv/disk"), home.path().join("saved"));
    testbed.kill("two");
    copy(&disk, &saved);
    testbed.start("two");
    testbed.kill("three");
    for _ in 0..20 {
        first.put("films", "key", "lost".into()).await.ok();
    }
    if is_paused {
        testbed.signal("one", Signal::STOP);
    } else {
        testbed.kill("one");
    }
    testbed.kill("two");
    restore(&saved, &disk);
    testbed.start_without_waiting("three");
    testbed.start("two");
    s3(&testbed, "two").put("films", "key", "new".into()).await.ok();

    for resumes in [is_paused, false] {
        if resumes {
            testbed.signal("one", Signal::CONT);
        } else {
            testbed.start_without_waiting("one");
        }
        assert_refuses(&first).await;
        assert_eq!(unsigned("GET", &format!("{endpoint}/health/ready"), Bytes::new()).await.status(), Some(503));
        for machine in ["two", "three"] {
            wait_for("the node is named", || diverged_nodes(&mut testbed, machine) == ["10.0.0.1:7000"]);
            testbed.run_until_ok(machine, "(cairn status; true) | grep '10.0.0.1:7000 has diverged'");
            for command in ["doctor", "raft status"] {
                testbed.run_until_ok(machine, &format!("(cairn {command}; true) | grep 'cairn recover rejoin'"));
            }
        }
        testbed.kill("one");
    }

    testbed.run_ok("one", "cairn recover rejoin --config /etc/cairn/node.toml --yes");
    testbed.start("one");
    assert_eq!(first.get("films", "key").await.ok(), "new");
    wait_for("the cluster is healthy", || status(&mut testbed, "two")["fully_redundant"] == true);
}

pub fn applied_index(server: &Server) -> u64 {
    let status: Value = serde_json::from_str(&server.cli(&["raft", "status", "--json"]).0).unwrap();
    status["applied_index"].as_u64().unwrap()
}

#[tokio::test]
async fn log_that_lost_its_end_after_a_shutdown_continues_only_in_a_new_generation() {
    let home = tempfile::tempdir().unwrap();
    let drives: Vec<PathBuf> = (1..=3).map(|number| home.path().join(format!("disk-{number}"))).collect();
    let launch = Launch::server(CAIRN, &home.path().join("state"), &drives);
    let server = launch.start();
    server.s3().make_bucket("films").await.ok();
    server.s3().put("films", "key", "kept".into()).await.ok();
    // After a crash, the log continues in a new segment.
    let server = server.kill().start();
    server.s3().put("films", "key", "lost".into()).await.ok();
    let lost_index = applied_index(&server);
    server.stop();
    for drive in &drives {
        let newest = fs::read_dir(drive.join("log")).unwrap().map(|entry| entry.unwrap().path()).max().unwrap();
        fs::remove_file(newest).unwrap();
    }
    assert!(!launch.run_until_exit(TIMEOUT / 4).success());
    let (_, error) = launch.start_expecting_failure();
    assert!(error.contains("has lost its end") && error.contains("start with --accept-loss"), "{error}");

    let server = launch.args(&["--accept-loss"]).start();
    assert_eq!(server.s3().get("films", "key").await.ok(), "kept");
    let index = applied_index(&server);
    assert!(index > lost_index + (1 << 35), "invariant 22 (no index is issued twice)");
    wait_for("the recovery is finished", || server.cli(&["recover", "finish", "--yes"]).1 == 0);
    let server = server.stop().0.start();
    assert!(applied_index(&server) < index + (1 << 35), "a complete log needs no new generation");
}

#[tokio::test]
async fn diverged_member_that_was_replaced_while_it_was_down_keeps_its_log() {
    if !crate::long() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    testbed.form(&MACHINES, "/srv/disk", &[]);
    let third = s3(&testbed, "three");
    third.make_bucket("films").await.ok();
    let nodes = status(&mut testbed, "one")["nodes"].as_array().cloned().unwrap();
    let old_member = nodes.iter().find(|node| node["address"] == "10.0.0.3:7000").unwrap()["member"].clone();
    let disk = testbed.path("two", "/srv/disk");
    let saved = home.path().join("saved");
    testbed.kill("two");
    copy(&disk, &saved);
    testbed.start("two");
    testbed.stop("one");
    for _ in 0..5 {
        third.put("films", "key", "lost".into()).await.ok();
    }
    testbed.kill("three");
    testbed.kill("two");
    restore(&saved, &disk);

    // Make `three` discard its log and rejoin, so that the cluster removes its old member. The old log is then put back.
    let disk = testbed.path("three", "/srv/disk");
    copy(&disk, &saved);
    fs::write(disk.join(format!("runs/rejoin-{old_member}-0")), "").unwrap();
    testbed.start_without_waiting("one");
    testbed.start("two");
    testbed.start("three");
    wait_for("the member is replaced", || {
        let raft: Value = serde_json::from_str(&testbed.run("one", "cairn raft status --json").0).unwrap_or_default();
        raft["members"].as_array().is_some_and(|members| members.iter().all(|it| it["member"] != old_member))
    });
    testbed.kill("three");
    restore(&saved, &disk);

    testbed.start_without_waiting("three");
    assert_refuses(&third).await;
    testbed.kill("three");
    let plan = testbed.run_ok("three", "cairn recover rejoin --config /etc/cairn/node.toml --yes");
    assert!(plan.contains("generation 0, term"), "{plan}");
    testbed.start("three");
    assert_eq!(third.get("films", "key").await.status(), Some(404));
}
