//! `cairn log tail`, `cairn audit` and `cairn raft` against real processes, including after crashes and chunk loss.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{Cluster, Seed, seed};
use rand::RngExt;

use crate::CAIRN;
use crate::workload::{BUCKET, Model};

/// Time allowed for `--follow` to print a new entry on a loaded machine.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(20);

type Change = serde_json::Value;

fn changes(server: &Server, args: &[&str]) -> Vec<Change> {
    let (text, code) = server.cli(&[&["log", "tail", "--json"], args].concat());
    assert_eq!(code, 0, "{text}");
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn audit(server: &Server, args: &[&str]) -> (serde_json::Value, i32) {
    let (text, code) = server.cli(&[&["audit", "--json"], args].concat());
    (serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}")), code)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_tail_attributes_changes_and_follows() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let (s3, key) = (server.s3(), server.credentials().access_key);
    s3.make_bucket(BUCKET).await.ok();
    s3.make_bucket("another").await.ok();
    s3.put(BUCKET, "small", Bytes::from_static(b"one")).await.ok();
    s3.put("another", "elsewhere", Bytes::from_static(b"two")).await.ok();
    // Large enough for its own stripe, which a separate task commits.
    s3.put(BUCKET, "large", Bytes::from(vec![7; 3 << 20])).await.ok();
    let twice = s3.request("PUT", &format!("/{BUCKET}/small"), "", &[("if-none-match", "*")], Bytes::new()).await;
    assert_eq!(twice.status(), Some(412));
    s3.delete(BUCKET, "small").await.ok();

    let found = changes(&server, &["--from", "0", "--bucket", BUCKET]);
    let operations: Vec<(&str, &str, &str)> = found
        .iter()
        .map(|change| {
            assert_eq!(change["access_key"].as_str(), Some(&*key), "{change:#}");
            assert_eq!(change["bucket"].as_str(), Some(BUCKET), "{change:#}");
            assert!(change["time"].as_str().is_some_and(|time| time.ends_with('Z')), "{change:#}");
            let text = |name: &str| change[name].as_str().unwrap_or_default();
            (text("operation"), text("object"), text("outcome"))
        })
        .collect();
    let expected = [
        ("CreateBucket", "", "done"),
        ("PutObject", "small", "done"),
        ("PutObject", "large", "done"),
        ("PutObject", "small", "refused"),
        ("DeleteObject", "small", "done"),
    ];
    assert_eq!(operations, expected);
    let all = changes(&server, &["--from", "0", "--all"]);
    let indexes: Vec<u64> = all.iter().map(|change| change["index"].as_u64().unwrap()).collect();
    assert!(indexes.is_sorted() && indexes[0] == 0, "{indexes:?}");
    assert!(all.iter().any(|change| change["operation"] == "RegisterSession" && change["access_key"].is_null()));

    // `--follow` prints new entries for the selected bucket only.
    let mut follower = Command::new(CAIRN);
    follower.args(["log", "tail", "--follow", "--json", "--bucket", "another"]).arg("--dir").arg(server.dir());
    let mut follower = follower.stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    let (sender, receiver) = mpsc::channel::<String>();
    std::thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
    let next = |what: &str| {
        let line = receiver.recv_timeout(FOLLOW_TIMEOUT).unwrap_or_else(|error| panic!("{what}: {error}"));
        serde_json::from_str::<Change>(&line).unwrap()
    };
    assert_eq!(next("the bucket")["operation"], "CreateBucket");
    assert_eq!(next("the existing object")["object"], "elsewhere");
    s3.put(BUCKET, "not for it", Bytes::from_static(b"x")).await.ok();
    s3.put("another", "new", Bytes::from_static(b"x")).await.ok();
    assert_eq!(next("the new object")["object"], "new");
    follower.kill().unwrap();
    follower.wait().unwrap();

    // The output comes from the log, so it survives a crash.
    let server = server.kill().start();
    let again = changes(&server, &["--from", "0", "--bucket", BUCKET]);
    // A session's role is known only while the session is alive.
    let without_role = |mut change: Change| {
        change["role"].take();
        change
    };
    let again: Vec<Change> =
        again.into_iter().filter(|change| change["object"] != "not for it").map(without_role).collect();
    assert_eq!(again, found.into_iter().map(without_role).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_passes_after_crashes_and_reports_missing_chunks() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let mut generator = Seed::take("audits").generator();
    let mut launch = Launch::dev(CAIRN, &dir);
    let mut model = Model::default();
    for round in 0..4 {
        let server = launch.start();
        let s3 = server.s3();
        if round == 0 {
            s3.make_bucket(BUCKET).await.ok();
        }
        let time_limit = Duration::from_millis(generator.random_range(200..900));
        let killer = tokio::spawn(async move {
            tokio::time::sleep(time_limit).await;
            server.kill()
        });
        model.write(&s3, &mut generator, 8, 10_000).await;
        launch = killer.await.unwrap();
    }
    let server = launch.start();
    model.verify(&server.s3()).await;
    server.wait_until_redundant(Duration::from_secs(60));
    // An audit reads one log index, so concurrent writes must not affect it.
    let s3 = server.s3();
    let audited = tokio::task::spawn_blocking({
        let server = std::sync::Arc::new(server);
        move || {
            let found = audit(&server, &["--physical"]);
            (server, found)
        }
    });
    model.write(&s3, &mut generator, 4, 30).await;
    let (server, (report, code)) = audited.await.unwrap();
    assert_eq!((report["consistent"].as_bool(), code), (Some(true), 0), "{report:#}");
    assert_eq!(report["drives"].as_array().map(Vec::len), Some(6));
    let (report, code) = audit(&server, &[]);
    assert_eq!((report["consistent"].as_bool(), code), (Some(true), 0), "{report:#}");
    let bucket = &report["buckets"][0];
    assert_eq!(bucket["name"], BUCKET);
    assert_eq!(bucket["objects"].as_u64(), Some(model.acknowledged() as u64), "exactly what was acknowledged");

    // Three of six drives lose their chunks. The object cannot be rebuilt, so the audit must report it.
    s3.put(BUCKET, "large", seed::bytes(&mut generator, 8 << 20)).await.ok();
    let server = std::sync::Arc::into_inner(server).unwrap();
    let (launch, _) = server.stop();
    for number in 1..=3 {
        for file in fs::read_dir(dir.join(format!("drive-{number}/chunks"))).unwrap() {
            fs::remove_file(file.unwrap().path()).unwrap();
        }
    }
    let server = launch.start();
    let (report, code) = audit(&server, &["--physical"]);
    assert_eq!((report["consistent"].as_bool(), code), (Some(false), 3), "{report:#}");
    let missing = |drive: &serde_json::Value| drive["inventory"]["missing"].as_u64().unwrap();
    let short = report["drives"].as_array().unwrap().iter().filter(|drive| missing(drive) > 0).count();
    assert_eq!(short, 3, "{report:#}");
    let named = report["mismatches"].as_array().unwrap();
    assert!(named.iter().any(|imbalance| imbalance["subject"].as_str().is_some_and(|of| of.starts_with("chunk "))));
    // An audit without `--physical` checks only the rows, which are still consistent.
    assert_eq!(audit(&server, &[]).1, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_keeps_the_cluster_consistent() {
    let home = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let mut generator = Seed::take("a cluster's audit").generator();
    let mut model = Model::default();
    cluster.s3(&cluster.nodes()[0]).make_bucket(BUCKET).await.ok();
    let all_vote = |status: &serde_json::Value| {
        status["nodes"].as_array().is_some_and(|nodes| nodes.iter().all(|node| node["is_voter"] == true))
    };
    cluster.wait_until("all vote", Duration::from_secs(120), all_vote);
    let gateways: Vec<_> = cluster.nodes().iter().map(|node| cluster.s3(node)).collect();
    model.write_through(&gateways, &mut generator, 6, 20).await;
    let members = |text: &str| -> serde_json::Value { serde_json::from_str(text).unwrap() };
    let (text, code) = cluster.cli(&["raft", "status", "--json"]);
    assert_eq!(code, 0, "{text}");
    let status = members(&text);
    assert_eq!(status["leader"], status["member"], "the request must reach the leader: {status:#}");
    let voters: Vec<u64> =
        status["members"].as_array().unwrap().iter().map(|m| m["member"].as_u64().unwrap()).collect();
    assert_eq!(voters.len(), 3);
    let to = voters.into_iter().find(|voter| Some(*voter) != status["leader"].as_u64()).unwrap();
    let (text, code) = cluster.cli(&["raft", "transfer", &to.to_string(), "--json"]);
    assert_eq!(code, 0, "{text}");
    assert_eq!(members(&text)["leader"].as_u64(), Some(to));
    let (_, code) = cluster.cli(&["raft", "transfer", "424242"]);
    assert_eq!(code, 1, "no member has this id");
    // Removing the voter fails, because no node could replace it. Adding it, as it is already a voter, does nothing.
    for (command, expected) in [("remove", 1), ("add", 0)] {
        let (text, code) = cluster.cli(&["raft", command, &to.to_string()]);
        assert_eq!(code, expected, "{command}: {text}");
    }
    model.write_through(&gateways, &mut generator, 6, 10).await;
    let (text, code) = cluster.cli(&["audit", "--physical", "--json"]);
    assert_eq!(code, 0, "{text}");
    // Any node reports the access key of every request, whichever gateway received it.
    let (text, code) = cluster.cli(&["log", "tail", "--from", "0", "--json", "--bucket", BUCKET]);
    assert_eq!(code, 0, "{text}");
    let lines: Vec<Change> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(lines.len() > 20 && lines.iter().all(|change| change["access_key"].is_string()), "{text}");
    assert!(cluster.stop().success());
}
