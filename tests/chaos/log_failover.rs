//! Three nodes of two disks, whose logs continue on one disk (ADR 0162).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::Testbed;
use cairn_harness::disks::in_mount_namespace;
use serde_json::Value;

use crate::recover::{body, s3, wait_for};
use crate::{CAIRN, destroy};

const MACHINES: [&str; 3] = ["one", "two", "three"];

const BUCKET: &str = "films";

async fn cluster_with_an_object(home: &Path) -> Testbed {
    let mut testbed = Testbed::new(CAIRN, home).with_grace(600);
    testbed.form(&MACHINES, "/srv/disk-1 /srv/disk-2", &[]);
    s3(&testbed, "one").make_bucket(BUCKET).await.ok();
    s3(&testbed, "one").put(BUCKET, "before", body(1)).await.ok();
    testbed
}

/// Waits until the logs of the three voters have these numbers of copies. Returns their member ids.
fn wait_for_copies(testbed: &mut Testbed, copies: [u64; 3]) -> [u64; 3] {
    let addresses = [1, 2, 3].map(|number| format!("10.0.0.{number}:7000"));
    let mut members = [0; 3];
    wait_for(&format!("the logs have {copies:?} copies"), || {
        let status: Value = serde_json::from_str(&testbed.run("three", "cairn status --json").0).unwrap_or_default();
        for (at, address) in addresses.iter().enumerate() {
            let mut nodes = status["nodes"].as_array().into_iter().flatten();
            let Some(node) = nodes.find(|node| node["address"] == **address) else { return false };
            if node["is_voter"] != true || node["metadata"]["copies"] != copies[at] {
                return false;
            }
            members[at] = node["member"].as_u64().unwrap();
        }
        true
    });
    members
}

async fn assert_serves(testbed: &mut Testbed) {
    for machine in MACHINES {
        testbed.run_until_ok(machine, "cairn health");
    }
    for machine in MACHINES {
        let s3 = s3(testbed, machine);
        assert_eq!(s3.get(BUCKET, "before").await.ok(), body(1));
        s3.put(BUCKET, machine, body(2)).await.ok();
        assert_eq!(s3.get(BUCKET, machine).await.ok(), body(2));
    }
}

/// The witness of the only node that uses this state directory.
pub fn witness(state: &Path) -> PathBuf {
    let mut names = fs::read_dir(state).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    state.join(names.find(|name| name.starts_with("log-witness-") && name.ends_with(".json")).unwrap())
}

#[tokio::test]
async fn cluster_serves_after_a_disk_fails_in_two_nodes_at_once() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = cluster_with_an_object(home.path()).await;
    let members = wait_for_copies(&mut testbed, [2, 2, 2]);
    destroy(testbed.path("one", "/srv/disk-1"));
    destroy(testbed.path("two", "/srv/disk-2"));
    assert_eq!(wait_for_copies(&mut testbed, [1, 1, 2]), members);
    assert_serves(&mut testbed).await;

    testbed.run_ok("one", "mkdir /srv/disk-3 && cairn drive replace /srv/disk-1 /srv/disk-3");
    assert_eq!(wait_for_copies(&mut testbed, [2, 1, 2]), members);
}

#[tokio::test]
async fn cluster_restarts_without_two_disks() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = cluster_with_an_object(home.path()).await;
    let members = wait_for_copies(&mut testbed, [2, 2, 2]);
    MACHINES.into_iter().for_each(|machine| testbed.kill(machine));
    destroy(testbed.path("one", "/srv/disk-1"));
    destroy(testbed.path("two", "/srv/disk-2"));
    MACHINES.into_iter().for_each(|machine| testbed.start_without_waiting(machine));
    assert_eq!(wait_for_copies(&mut testbed, [1, 1, 2]), members);
    assert_serves(&mut testbed).await;
}

#[tokio::test]
async fn stale_disk_that_returns_alone_gets_a_new_member_id() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut testbed = cluster_with_an_object(home.path()).await;
    let members = wait_for_copies(&mut testbed, [2, 2, 2]);
    testbed.kill("one");
    testbed.run_ok("one", "mv /srv/disk-1 /srv/pulled");
    testbed.start("one");
    assert_eq!(wait_for_copies(&mut testbed, [1, 2, 2]), members);

    testbed.kill("one");
    testbed.run_ok("one", "mv /srv/pulled /srv/disk-1 && mv /srv/disk-2 /srv/pulled");
    testbed.start("one");
    wait_for("a new member has replaced the voter", || wait_for_copies(&mut testbed, [1, 2, 2])[0] > members[0]);
    assert_serves(&mut testbed).await;
}

#[tokio::test]
async fn status_names_a_voter_whose_witness_cannot_be_written() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut testbed = cluster_with_an_object(home.path()).await;
    assert!(!testbed.run("two", "cairn status --verbose").0.contains("no-witness"));
    let obstacle = witness(&testbed.path("two", "/etc/cairn")).with_extension("json.new").join("obstacle");
    wait_for("the witness is obstructed", || fs::create_dir_all(&obstacle).is_ok());
    testbed.run_until_ok("two", "cairn status | grep 'on node 10.0.0.2:7000, the loss of 1 drive would end'");
}

#[test]
fn status_names_a_drive_that_takes_chunks_but_not_the_log() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    in_mount_namespace("log_failover::status_names_a_drive_that_takes_chunks_but_not_the_log", |home| {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let mut testbed = runtime.block_on(cluster_with_an_object(home));
        wait_for_copies(&mut testbed, [2, 2, 2]);
        testbed.kill("one");
        let log = testbed.path("one", "/srv/disk-1/log");
        assert!(Command::new("mount").args(["-t", "tmpfs", "-o", "ro", "tmpfs"]).arg(&log).status().unwrap().success());
        testbed.start("one");
        wait_for_copies(&mut testbed, [1, 2, 2]);
        testbed.run_until_ok("two", "cairn status | grep 'of node 10.0.0.1:7000 does not use .*disk-1'");

        // Follow the advice.
        testbed.stop("one");
        assert!(Command::new("umount").arg(&log).status().unwrap().success());
        testbed.start("one");
        wait_for_copies(&mut testbed, [2, 2, 2]);
        testbed.run_until_ok("two", "cairn status");
    });
}
