//! Membership changes: removed nodes, swapped drives, replaced voters, clock skew and version upgrades.

use std::time::{Duration, Instant};

use cairn_harness::{Answer, S3, Site};
use cairn_node::config::credentials::Credentials;
use rustix::process::Signal;
use serde_json::Value;

use crate::CAIRN;

/// Time allowed for failure detection and voter replacement.
const PATIENCE: Duration = Duration::from_secs(90);

const DISKS: &str = "/srv/disk-1 /srv/disk-2";

fn nodes(site: &mut Site) -> Vec<Value> {
    let (text, _) = site.run("one", "cairn node ls --json");
    serde_json::from_str::<Value>(&text).ok().and_then(|nodes| nodes.as_array().cloned()).unwrap_or_default()
}

/// Waits until the node at `address` satisfies the condition.
fn wait_for(site: &mut Site, address: &str, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
    let began = Instant::now();
    loop {
        let nodes = nodes(site);
        if let Some(node) = nodes.iter().find(|node| node["address"] == address && is_so(node)) {
            return node.clone();
        }
        assert!(began.elapsed() < PATIENCE, "{address} is not {what}: {nodes:#?}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn removed_node_cannot_rejoin_with_its_old_drives() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::new(CAIRN, home.path());
    let site = &mut site;
    site.form(&["one", "two", "three", "four"], DISKS, &[]);
    site.must("one", "cairn bench put --size 100KiB --concurrency 4 --duration 1s --keep");
    let (said, code) = site.run("one", "cairn node remove 10.0.0.4:7000 --gone --yes");
    assert!(code == 1 && said.contains("is alive"), "{said}");
    site.kill("four");
    let (said, code) = site.run("one", "cairn node remove 10.0.0.4:7000 --gone");
    assert!(
        code == 1 && (said.contains("--yes") || said.contains("is alive")),
        "removal requires confirmation: {said}"
    );
    let began = Instant::now();
    // Retry until the failure is detected.
    while site.run("one", "cairn node remove 10.0.0.4:7000 --gone --wait --yes").1 != 0 {
        assert!(began.elapsed() < PATIENCE, "the node was not removed");
        std::thread::sleep(Duration::from_millis(500));
    }
    assert_eq!(nodes(site).len(), 3);
    let said = site.start_refused("four");
    assert!(said.contains("was removed from the cluster"), "{said}");
    // With empty disks it joins as a new node.
    for disk in ["/srv/disk-1", "/srv/disk-2"] {
        std::fs::remove_dir_all(site.path("four", disk)).unwrap();
    }
    site.start("four");
    wait_for(site, "10.0.0.4:7000", "alive", |node| node["liveness"] == "alive");
    assert_eq!(nodes(site).len(), 4);
}

#[test]
fn drives_swapped_between_nodes_are_served() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::new(CAIRN, home.path());
    let site = &mut site;
    site.form(&["one", "two", "three", "four"], DISKS, &[]);
    // Each swapped disk holds half of a node's log. Swap between a voter and a non-voter, because two affected voters
    // would lose the quorum.
    let voter = ["two", "three", "four"].into_iter().zip(2..).find(|(_, number)| {
        let address = format!("10.0.0.{number}:7000");
        nodes(site).iter().any(|node| node["address"] == address && node["is_voter"] != true)
    });
    let (other, number) = voter.expect("only three of four nodes vote");
    let (voter, voters) = if other == "two" { ("three", 3) } else { ("two", 2) };
    site.stop(voter);
    site.stop(other);
    let [one, another] = [voter, other].map(|machine| site.path(machine, "/srv/disk-2"));
    let aside = home.path().join("aside");
    std::fs::rename(&one, &aside).unwrap();
    std::fs::rename(&another, &one).unwrap();
    std::fs::rename(&aside, &another).unwrap();
    [voter, other].iter().for_each(|machine| site.start(machine));
    // A moved drive changes owner only when its new node has registered it.
    for number in [voters, number] {
        let address = format!("10.0.0.{number}:7000");
        wait_for(site, &address, "alive", |node| node["liveness"] == "alive" && node["drives"] == 2);
    }
}

/// Whether the read succeeded. A read may fail, but must never return a stale value.
fn reads(answer: &Answer, last: &str) -> bool {
    match answer {
        Answer::Said(status, body) if status.is_success() => {
            assert_eq!(body, last);
            true
        }
        other => {
            assert!(other.status().is_none_or(|status| status >= 500), "{other:?}");
            false
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_voter_serves_no_stale_reads_and_rejoins() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::new(CAIRN, home.path());
    let site = &mut site;
    // The fourth node can replace a voter.
    site.form(&["one", "two", "three", "four"], DISKS, &[]);
    wait_for(site, "10.0.0.2:7000", "a voter", |node| node["is_voter"] == true);
    let before = wait_for(site, "10.0.0.2:7000", "a member", |node| node["member"].is_u64());
    let key = Credentials::read(&site.path("one", "/etc/cairn")).unwrap().unwrap();
    let [awake, asleep] = [1, 2].map(|at| S3::new(&site.address(&format!("http://10.0.0.{at}:9000")), key.clone()));
    awake.make_bucket("films").await.ok();
    awake.put("films", "title", "before".into()).await.ok();
    // Make it the leader, so that it still believes it leads when it resumes.
    let (lead, began) = (format!("cairn raft transfer {}", before["member"]), Instant::now());
    while !["one", "two", "three", "four"].iter().any(|machine| site.run(machine, &lead).1 == 0) {
        assert!(began.elapsed() < PATIENCE, "the leadership transfer failed");
    }
    site.signal("two", Signal::STOP);
    wait_for(site, "10.0.0.4:7000", "the replacement voter", |node| node["is_voter"] == true);
    // Wait until it is removed from the Raft membership.
    let began = Instant::now();
    while !nodes(site).iter().any(|node| node["id"] == before["id"] && !node["member"].is_u64()) {
        assert!(began.elapsed() < PATIENCE, "it is still a member: {:#?}", nodes(site));
        std::thread::sleep(Duration::from_millis(200));
    }
    while !awake.put("films", "title", "after".into()).await.happened() {
        assert!(began.elapsed() < PATIENCE, "writes fail without the paused node");
    }
    // Queue reads while it is paused, so that it handles them first on resuming.
    let ask = |_| {
        let s3 = asleep.clone();
        tokio::spawn(async move { s3.get("films", "title").await })
    };
    let asked: Vec<_> = (0..8).map(ask).collect();
    tokio::time::sleep(Duration::from_millis(200)).await;
    site.signal("two", Signal::CONT);
    for answer in asked {
        reads(&answer.await.unwrap(), "after");
    }
    let began = Instant::now();
    while !reads(&asleep.get("films", "title").await, "after") {
        assert!(began.elapsed() < PATIENCE, "the node does not serve");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let after = wait_for(site, "10.0.0.2:7000", "another member", |node| {
        node["liveness"] == "alive" && node["member"].as_u64() > before["member"].as_u64()
    });
    // It appears alive before it has caught up with the log.
    let began = Instant::now();
    while site.run("two", "cairn bucket ls").1 != 0 {
        assert!(began.elapsed() < PATIENCE, "the node does not serve");
        std::thread::sleep(Duration::from_millis(200));
    }
    assert_eq!(after["id"], before["id"], "the node id must not change");
}

#[test]
fn doctor_reports_clock_skew() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::new(CAIRN, home.path());
    let site = &mut site;
    site.form(&["one", "two", "three"], DISKS, &[]);
    let (said, _) = site.run("one", "cairn doctor");
    assert!(!said.contains("clock"), "{said}");
    site.stop("two");
    site.start_with("two", &["--clock-ahead", "3600"]);
    wait_for(site, "10.0.0.2:7000", "alive", |node| node["liveness"] == "alive");
    let (said, code) = site.run("one", "cairn doctor");
    let clock = said.lines().find(|line| line.contains("the clock of node")).unwrap_or_else(|| panic!("{said}"));
    assert!(
        code == 3
            && clock.contains("10.0.0.2:7000")
            && clock.contains("s ahead of the others")
            && clock.contains("NTP"),
        "{said}"
    );
    assert_eq!(said.matches("the clock of node").count(), 1, "{said}");
}

/// The cluster's state machine version.
fn function(site: &mut Site) -> u64 {
    let (text, _) = site.run("one", "cairn raft status --json");
    serde_json::from_str::<Value>(&text)
        .ok()
        .and_then(|status| status["state_machine_version"].as_u64())
        .unwrap_or_default()
}

/// A command that requires a newer state machine version.
const ZONE: &str = "cairn zone set 10.0.0.3:7000 east";

/// The version that introduced it.
const ZONE_SINCE: u8 = 7;

#[test]
fn old_release_blocks_new_features_and_cannot_rejoin_after_upgrade() {
    let (now, before) = (u64::from(cairn_state_machine::FUNCTION_VERSION), ZONE_SINCE - 1);
    let (earlier, home) = (["--state-machine-version", &before.to_string()], tempfile::tempdir().unwrap());
    let mut site = Site::new(CAIRN, home.path());
    let site = &mut site;
    let machines = ["one", "two", "three"];
    site.form(&machines, DISKS, &earlier);
    site.must("one", "cairn bench put --bucket photos --size 4KiB --duration 500ms --keep");
    for machine in machines {
        let (said, code) = site.run("one", ZONE);
        assert!(
            code == 1 && said.contains(&format!("not all members support state machine version {ZONE_SINCE}")),
            "{said}"
        );
        let number = machines.iter().position(|other| *other == machine).unwrap() + 1;
        site.must("one", &format!("cairn node can-stop 10.0.0.{number}:7000 --wait"));
        site.stop(machine);
        site.start(machine);
    }
    let began = Instant::now();
    while function(site) != now {
        assert!(began.elapsed() < PATIENCE, "entries are still of version {}", function(site));
        std::thread::sleep(Duration::from_millis(200));
    }
    site.must("one", ZONE);
    // The previous release can no longer apply the log, and must report that.
    site.stop("three");
    let said = site.start_refused_with("three", &earlier);
    assert!(said.contains(&format!("up to {before}")), "{said}");
    site.start("three");
}
