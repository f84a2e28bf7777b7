//! Membership changes: removed nodes, swapped drives, replaced voters and clock skew.

use std::time::{Duration, Instant};

use cairn_harness::{Response, S3, Testbed};
use cairn_node::config::credentials::Credentials;
use rustix::process::Signal;
use serde_json::Value;

use crate::CAIRN;

/// Time allowed for failure detection and voter replacement.
const TIMEOUT: Duration = Duration::from_secs(90);

const DISKS: &str = "/srv/disk-1 /srv/disk-2";

fn nodes(testbed: &mut Testbed) -> Vec<Value> {
    let (text, _) = testbed.run("one", "cairn node ls --json");
    serde_json::from_str::<Value>(&text).ok().and_then(|nodes| nodes.as_array().cloned()).unwrap_or_default()
}

/// Waits until the node at `address` satisfies the condition.
fn wait_for(testbed: &mut Testbed, address: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let started = Instant::now();
    loop {
        let nodes = nodes(testbed);
        if let Some(node) = nodes.iter().find(|node| node["address"] == address && condition(node)) {
            return node.clone();
        }
        assert!(started.elapsed() < TIMEOUT, "{address} is not {what}: {nodes:#?}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn removed_node_cannot_rejoin_with_its_old_drives() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let testbed = &mut testbed;
    testbed.form(&["one", "two", "three", "four"], DISKS, &[]);
    testbed.run_ok("one", "cairn bench put --size 100KiB --concurrency 4 --duration 1s --keep");
    let (cli_output, code) = testbed.run("one", "cairn node rm 10.0.0.4:7000 --gone --yes");
    assert!(code == 1 && cli_output.contains("is alive"), "{cli_output}");
    testbed.kill("four");
    let (cli_output, code) = testbed.run("one", "cairn node rm 10.0.0.4:7000 --gone");
    assert!(
        code == 1 && (cli_output.contains("--yes") || cli_output.contains("is alive")),
        "removal requires confirmation: {cli_output}"
    );
    let started = Instant::now();
    // Retry until the failure is detected.
    while testbed.run("one", "cairn node rm 10.0.0.4:7000 --gone --wait --yes").1 != 0 {
        assert!(started.elapsed() < TIMEOUT, "the node was not removed");
        std::thread::sleep(Duration::from_millis(500));
    }
    assert_eq!(nodes(testbed).len(), 3);
    let cli_output = testbed.start_expecting_failure("four");
    assert!(cli_output.contains("was removed from the cluster"), "{cli_output}");
    // With empty disks it joins as a new node.
    for disk in ["/srv/disk-1", "/srv/disk-2"] {
        std::fs::remove_dir_all(testbed.path("four", disk)).unwrap();
    }
    testbed.start("four");
    wait_for(testbed, "10.0.0.4:7000", "alive", |node| node["liveness"] == "alive");
    assert_eq!(nodes(testbed).len(), 4);
}

#[test]
fn drives_swapped_between_nodes_are_served() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let testbed = &mut testbed;
    testbed.form(&["one", "two", "three", "four"], DISKS, &[]);
    // Each swapped disk holds half of a node's log. Swap between a voter and a non-voter, because two affected voters
    // would lose the quorum.
    let voter = ["two", "three", "four"].into_iter().zip(2..).find(|(_, number)| {
        let address = format!("10.0.0.{number}:7000");
        nodes(testbed).iter().any(|node| node["address"] == address && node["is_voter"] != true)
    });
    let (other, number) = voter.expect("only three of four nodes vote");
    let (voter, voters) = if other == "two" { ("three", 3) } else { ("two", 2) };
    testbed.stop(voter);
    testbed.stop(other);
    let [one, another] = [voter, other].map(|machine| testbed.path(machine, "/srv/disk-2"));
    let aside = home.path().join("aside");
    std::fs::rename(&one, &aside).unwrap();
    std::fs::rename(&another, &one).unwrap();
    std::fs::rename(&aside, &another).unwrap();
    [voter, other].iter().for_each(|machine| testbed.start(machine));
    // A moved drive changes owner only when its new node has registered it.
    for number in [voters, number] {
        let address = format!("10.0.0.{number}:7000");
        wait_for(testbed, &address, "alive", |node| node["liveness"] == "alive" && node["drives"] == 2);
    }
}

/// Whether the read succeeded. A read may fail, but must never return a stale value.
fn read_succeeded(response: &Response, last: &str) -> bool {
    match response {
        Response::Received(status, body) if status.is_success() => {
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
    let mut testbed = Testbed::new(CAIRN, home.path());
    let testbed = &mut testbed;
    // The fourth node can replace a voter.
    testbed.form(&["one", "two", "three", "four"], DISKS, &[]);
    wait_for(testbed, "10.0.0.2:7000", "a voter", |node| node["is_voter"] == true);
    let before = wait_for(testbed, "10.0.0.2:7000", "a member", |node| node["member"].is_u64());
    let key = Credentials::read(&testbed.path("one", "/etc/cairn")).unwrap().unwrap();
    let [running, paused] =
        [1, 2].map(|at| S3::new(&testbed.address(&format!("http://10.0.0.{at}:9000")), key.clone()));
    running.make_bucket("films").await.ok();
    running.put("films", "title", "before".into()).await.ok();
    // Make node two the leader before it is paused, so that it still believes it leads when it resumes.
    let (lead, started) = (format!("cairn raft transfer {}", before["member"]), Instant::now());
    while !["one", "two", "three", "four"].iter().any(|machine| testbed.run(machine, &lead).1 == 0) {
        assert!(started.elapsed() < TIMEOUT, "the leadership transfer failed");
    }
    testbed.signal("two", Signal::STOP);
    wait_for(testbed, "10.0.0.4:7000", "the replacement voter", |node| node["is_voter"] == true);
    // Wait until the paused node is removed from the Raft membership.
    let started = Instant::now();
    while !nodes(testbed).iter().any(|node| node["id"] == before["id"] && !node["member"].is_u64()) {
        assert!(started.elapsed() < TIMEOUT, "it is still a member: {:#?}", nodes(testbed));
        std::thread::sleep(Duration::from_millis(200));
    }
    while !running.put("films", "title", "after".into()).await.is_success() {
        assert!(started.elapsed() < TIMEOUT, "writes fail without the paused node");
    }
    // Queue reads while node two is paused, so that it handles them first on resuming.
    let spawn_read = |_| {
        let s3 = paused.clone();
        tokio::spawn(async move { s3.get("films", "title").await })
    };
    let pending: Vec<_> = (0..8).map(spawn_read).collect();
    tokio::time::sleep(Duration::from_millis(200)).await;
    testbed.signal("two", Signal::CONT);
    for response in pending {
        read_succeeded(&response.await.unwrap(), "after");
    }
    let started = Instant::now();
    while !read_succeeded(&paused.get("films", "title").await, "after") {
        assert!(started.elapsed() < TIMEOUT, "the node does not serve");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let after = wait_for(testbed, "10.0.0.2:7000", "another member", |node| {
        node["liveness"] == "alive" && node["member"].as_u64() > before["member"].as_u64()
    });
    // Retry, because the node appears alive before it has caught up with the log.
    let started = Instant::now();
    while testbed.run("two", "cairn bucket ls").1 != 0 {
        assert!(started.elapsed() < TIMEOUT, "the node does not serve");
        std::thread::sleep(Duration::from_millis(200));
    }
    assert_eq!(after["id"], before["id"], "the node id must not change");
}

#[test]
fn doctor_reports_clock_skew() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let testbed = &mut testbed;
    testbed.form(&["one", "two", "three"], DISKS, &[]);
    let (cli_output, _) = testbed.run("one", "cairn doctor");
    assert!(!cli_output.contains("clock"), "{cli_output}");
    testbed.stop("two");
    testbed.start_with("two", &["--clock-ahead", "3600"]);
    wait_for(testbed, "10.0.0.2:7000", "alive", |node| node["liveness"] == "alive");
    let (cli_output, code) = testbed.run("one", "cairn doctor");
    let clock =
        cli_output.lines().find(|line| line.contains("the clock of node")).unwrap_or_else(|| panic!("{cli_output}"));
    assert!(
        code == 3
            && clock.contains("10.0.0.2:7000")
            && clock.contains("s ahead of the others")
            && cli_output.contains("Next      Synchronize the clock on node 10.0.0.2:7000 with NTP"),
        "{cli_output}"
    );
    assert_eq!(cli_output.matches("the clock of node").count(), 1, "{cli_output}");
    // The `Date` header must come from the node's clock. hyper's cached date would not follow a clock that steps back.
    let date = r#"date +%s -d "$(curl -sI http://10.0.0.2:9000/bucket | sed -n 's/^date: //Ip' | tr -d '\r')""#;
    testbed.run_until_ok("one", &format!("test $({date}) -gt $(($(date +%s) + 3000))"));
}
