//! The verdict on safety, as the commands and the metrics of real servers display it.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::S3;
use cairn_harness::cluster::Cluster;
use cairn_harness::disks::{in_mount_namespace, mount};
use cairn_harness::server::{Launch, Server};
use serde_json::Value;

use crate::workload::BUCKET;
use crate::{CAIRN, destroy};

const TIMEOUT: Duration = Duration::from_secs(90);

fn body() -> Bytes {
    Bytes::from(vec![7; 1 << 20])
}

async fn store_object(s3: &S3) {
    s3.make_bucket(BUCKET).await.ok();
    s3.put(BUCKET, "object", body()).await.ok();
}

fn disks(home: &Path, count: usize) -> Vec<PathBuf> {
    (1..=count).map(|number| home.join(format!("disk-{number}"))).collect()
}

#[track_caller]
fn expect(server: &Server, command: &str, code: i32, words: &str) {
    let found = server.cli(&command.split(' ').collect::<Vec<_>>());
    assert!(found.1 == code && found.0.contains(words), "{command} exits with {}:\n{}", found.1, found.0);
}

fn add_drive(server: &Server, dir: &Path) {
    fs::create_dir(dir).unwrap();
    expect(server, &format!("drive add {}", dir.display()), 0, "");
}

fn status_when(server: &Server, holds: impl Fn(&Value) -> bool) -> Value {
    let started = Instant::now();
    loop {
        let status: Value = serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap_or_default();
        if status["drives"].is_array() && holds(&status) {
            return status;
        }
        assert!(started.elapsed() < TIMEOUT, "{status:#}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn scrape(server: &Server) -> String {
    let mut stream = TcpStream::connect(server.metrics().split('/').nth(2).unwrap()).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: cairn\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_with_less_parity_than_its_profile_is_at_risk_until_it_is_re_encoded() {
    let home = tempfile::tempdir().unwrap();
    let (state, drives) = (home.path().join("state"), disks(home.path(), 3));
    let server = Launch::server(CAIRN, &state, &drives[..1]).start();
    store_object(&server.s3()).await;
    drives[1..].iter().for_each(|dir| add_drive(&server, dir));
    server.wait_until_redundant(TIMEOUT);
    let advice = server.cli(&["doctor"]).0;
    expect(&server, "repair pause", 0, "");
    expect(&server, "profile set-default 2+1 --yes", 0, "");

    expect(&server, "status", 3, "AT RISK");
    expect(&server, "top", 0, "Your data is at risk");
    expect(&server, "doctor", 3, "still stored as 1+0");
    expect(&server, "doctor", 3, "`cairn repair resume`");
    assert!(advice.contains("Run `cairn profile set-default 2+1`"), "{advice}");

    expect(&server, "repair resume", 0, "");
    status_when(&server, |it| it["fully_redundant"] == true && it["metadata"]["survives_drives"] == 1);
    server.stop();
    destroy(&drives[0]);
    let server = Launch::server(CAIRN, &state, &drives[1..]).start();
    assert_eq!(server.s3().get(BUCKET, "object").await.ok(), body());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_drive_is_one_cause_whose_remedy_can_be_pasted() {
    let home = tempfile::Builder::new().prefix("Jo's disks").tempdir().unwrap();
    let drives = disks(home.path(), 4);
    let server = Launch::server(CAIRN, &home.path().join("state"), &drives[..3]).start();
    let shell = |line: &str| {
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", &line.replacen("cairn", "\"$0\"", 1), CAIRN]).arg(server.dir()).arg(&drives[3]);
        shell.output().unwrap()
    };
    store_object(&server.s3()).await;
    server.wait_until_redundant(TIMEOUT);
    assert_eq!(server.cli(&["status"]).0.lines().count(), 5);

    destroy(&drives[0]);
    status_when(&server, |status| status["drives"][0]["failed_since_ms"].is_u64());
    let text = String::from_utf8(shell("cairn status --dir \"$1\"").stdout).unwrap();
    let causes: Vec<&str> = text.lines().filter(|it| it.starts_with("  - ")).collect();
    assert!(
        matches!(causes[..], [cause] if cause.contains("disk-1") && cause.ends_with(" ago) [drive-failed]")),
        "{text}"
    );

    fs::create_dir(&drives[3]).unwrap();
    let remedy = text.split('`').find(|piece| piece.starts_with("cairn drive replace")).unwrap();
    let output = shell(&remedy.replacen(" DIR", " \"$2\"", 1));
    assert!(output.status.success(), "{remedy}: {output:?}");
    let status = status_when(&server, |status| status["fully_redundant"] == true);
    assert_eq!(status["drives"].as_array().unwrap().len(), 3);
}

#[test]
fn mirror_is_safe_only_on_two_disks() {
    in_mount_namespace("verdict::mirror_is_safe_only_on_two_disks", move_mirror_to_two_disks);
}

fn move_mirror_to_two_disks(home: &Path) {
    let other_disk = home.join("other");
    mount(&other_disk, 1 << 30);
    // The witness file needs a disk that holds no drive.
    mount(&home.join("system"), 64 << 20);
    let server = Launch::server(CAIRN, &home.join("system/state"), &disks(home, 2)).start();
    tokio::runtime::Runtime::new().unwrap().block_on(async { store_object(&server.s3()).await });
    server.wait_until_redundant(TIMEOUT);
    expect(&server, "status", 0, "HEALTHY, but not protected against a disk failure\n");
    expect(&server, "status", 0, "Note      all 2 drives share one disk");
    expect(
        &server,
        "doctor",
        0,
        "`cairn drive add DIR` (DIR is an empty directory on a new disk), keep the geometry, and run `cairn drive drain ",
    );

    add_drive(&server, &other_disk.join("disk-3"));
    assert_ne!(status_when(&server, |_| true)["verdict"]["level"], "safe", "the object has not moved");
    expect(&server, "drive drain disk-2 --yes --wait", 0, "");
    status_when(&server, |status| status["verdict"]["level"] == "safe");
    expect(&server, "status", 0, "SAFE: fully redundant\n");
    // Allow findings about the filesystem, because the disks of this test are usually in memory.
    let status = server.cli(&["status"]).0;
    assert!(
        status.lines().filter(|line| line.starts_with("Note")).all(|line| line.contains("the filesystem ")),
        "{status}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_and_metrics_count_deleted_drives_at_once() {
    let home = tempfile::tempdir().unwrap();
    let drives = disks(home.path(), 6);
    let server = Launch::server(CAIRN, &home.path().join("state"), &drives).args(&["--metrics", "127.0.0.1:0"]).start();
    store_object(&server.s3()).await;
    expect(&server, "repair pause", 0, "");
    status_when(&server, |status| status["data"]["survives_drives"] == 2);
    drives[..3].iter().for_each(destroy);
    let status = status_when(&server, |status| (0..3).all(|at| status["drives"][at]["problem"].is_string()));
    assert_eq!(status["data"]["survives_drives"], Value::Null);
    assert_eq!(status["verdict"]["data"]["drives"], -1);
    let metrics = scrape(&server);
    for line in ["cairn_data_survives_drives 0", "cairn_safety_level{level=\"may_be_unreadable\"} 1"] {
        assert!(metrics.contains(line), "{line}: {}", status["verdict"]);
    }
    expect(&server, "status", 3, "TOO MANY DRIVES HAVE FAILED");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn margin_is_known_while_the_dead_repair_leader_holds_the_lease() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    store_object(&cluster.s3(&cluster.nodes()[0])).await;
    cluster.wait_until("full redundancy", TIMEOUT, |it| it["fully_redundant"] == true && it["metadata"]["voters"] == 3);
    let leader = cluster.status()["repair"]["node"].take();
    cluster.kill(&cluster.nodes().into_iter().find(|node| leader == node.id).unwrap());
    // The new repair leader's very first report on the data must already count the dead node.
    cluster.wait_until("a status", TIMEOUT, |status| {
        if status["data"].is_object() {
            assert_eq!(status["data"]["survives_drives"], 0, "{:#}", status["reasons"]);
            assert_eq!(status["verdict"]["level"], "at_risk");
            assert!(status["reasons"].to_string().contains(" is down\""), "{:#}", status["reasons"]);
        }
        status["data"].is_object()
    });
    cluster.wait_until("the time of the failure", TIMEOUT, |status| {
        status["nodes"].as_array().is_some_and(|nodes| nodes.iter().any(|node| node["down_since_ms"].is_u64()))
    });
    cluster.stop();
}
