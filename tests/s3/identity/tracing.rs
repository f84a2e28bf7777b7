//! `cairn trace`, the JSON access log, and S3 server access logging.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use bytes::Bytes;
use cairn_harness::{Cluster, Server};

use crate::{CAIRN, clients, fresh, run};

/// Runs a script of this directory, which finds the access log in `ACCESS_LOG`.
fn script(name: &str, server: &Server, access_log: &Path) {
    let Some(clients) = clients() else { return };
    let key = server.credentials();
    let printed = run(clients
        .python()
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/s3/identity").join(name))
        .arg(server.endpoint())
        .env("CAIRN", CAIRN)
        .env("ACCESS_LOG", access_log)
        .env("METRICS", server.metrics())
        .env("AWS_ACCESS_KEY_ID", key.access_key)
        .env("AWS_SECRET_ACCESS_KEY", key.secret_key)
        .env("AWS_DEFAULT_REGION", "us-east-1")
        .env("AWS_CONFIG_FILE", "/dev/null")
        .env("PYTHONDONTWRITEBYTECODE", "1"));
    assert!(printed.trim_end().ends_with("all checks passed"), "{printed}");
}

fn start(home: &tempfile::TempDir, access_log: &Path) -> Server {
    let args =
        ["--access-log", access_log.to_str().unwrap(), "--bucket-logging-seconds", "1", "--metrics", "127.0.0.1:0"];
    fresh(home).args(&args).start()
}

#[test]
fn requests_are_recorded_with_reasons_and_without_secrets() {
    let home = tempfile::tempdir().unwrap();
    let log = home.path().join("access.log");
    script("tracing.py", &start(&home, &log), &log);
}

#[test]
fn space_clients_and_changes_are_attributed_to_their_users() {
    let home = tempfile::tempdir().unwrap();
    let log = home.path().join("access.log");
    script("usage.py", &start(&home, &log), &log);
}

#[test]
fn blocked_consumers_drop_records_and_delay_neither_requests_nor_shutdown() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let pipe = home.path().join("access.pipe");
    run(Command::new("mkfifo").arg(&pipe));
    let server = start(&home, &pipe);
    script("tracing_blocked.py", &server, &pipe);
    assert!(server.stop().1.success());

    // This time the pipe never has a reader.
    let server = start(&home, &pipe);
    server.cli(&["status"]);
    assert!(server.stop().1.success());
}

#[tokio::test]
async fn logs_are_flushed_at_shutdown() {
    let home = tempfile::tempdir().unwrap();
    let log = home.path().join("access.log");
    let server =
        fresh(&home).args(&["--access-log", log.to_str().unwrap(), "--bucket-logging-seconds", "3600"]).start();
    let s3 = server.s3();
    s3.make_bucket("photos").await.ok();
    let policy = r#"{"Statement": {"Effect": "Allow", "Principal": {"Service": "logging.s3.amazonaws.com"},
        "Action": "s3:PutObject", "Resource": "arn:aws:s3:::photos/logs/*"}}"#;
    s3.request("PUT", "/photos", "policy=", &[], Bytes::from(policy)).await.ok();
    let enable = "<BucketLoggingStatus><LoggingEnabled><TargetBucket>photos</TargetBucket>\
        <TargetPrefix>logs/</TargetPrefix></LoggingEnabled></BucketLoggingStatus>";
    s3.request("PUT", "/photos", "logging=", &[], Bytes::from(enable)).await.ok();
    s3.put("photos", "last", Bytes::from_static(b"x")).await.ok();
    let (launch, _) = server.stop();
    assert!(std::fs::read_to_string(&log).unwrap().contains(r#""key":"last""#));

    let server = launch.start();
    let listing = server.s3().request("GET", "/photos", "prefix=logs", &[], Bytes::new()).await.ok();
    let listing = String::from_utf8_lossy(&listing);
    let key = listing.split_once("<Key>").and_then(|(_, rest)| rest.split_once('<')).expect("a log object").0;
    let lines = server.s3().get("photos", key).await.ok();
    assert!(String::from_utf8_lossy(&lines).contains(" REST.PUT.OBJECT last "), "{lines:?}");
}

#[tokio::test]
async fn trace_shows_other_nodes_and_names_unreachable_ones() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let (nodes, leader) = (cluster.nodes(), cluster.leader());
    let followers: Vec<_> = nodes.iter().filter(|node| node.id != leader.id).collect();
    cluster.kill(followers[1]);

    let key = cairn_node::config::credentials::Credentials::read(&home.path().join("data")).unwrap().unwrap();
    let mut trace = Command::new(CAIRN)
        .args(["trace", "--json", "--bucket", "missing", "--count", "1", "--for", "60s", "--endpoint", &leader.s3])
        .envs([("CAIRN_ROOT_ACCESS_KEY", &key.access_key), ("CAIRN_ROOT_SECRET_KEY", &key.secret_key)])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut notices = BufReader::new(trace.stderr.take().unwrap()).lines().map(Result::unwrap);
    let (first, second) = (notices.next().unwrap(), notices.next().unwrap());
    assert!(first.contains("is not traced") && second.ends_with("on 2 of 3 nodes"), "{first}\n{second}");

    assert_eq!(cluster.s3(followers[0]).get("missing", "key").await.status(), Some(404));
    let record: serde_json::Value = serde_json::from_slice(&trace.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!(record["node"], followers[0].id.as_str(), "{record}");
    assert_eq!(record["error_code"], "NoSuchBucket", "{record}");
}
