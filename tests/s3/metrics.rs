//! The Prometheus and health endpoints, and bucket usage reports.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use bytes::Bytes;
use cairn_harness::server::Launch;

use crate::fresh;

/// Sends an unsigned request. Returns the status, content type and body.
fn get(address: &str, method: &str, path: &str) -> (u16, String, String) {
    get_from_host(address, authority(address), method, path)
}

fn authority(address: &str) -> &str {
    address.trim_start_matches("http://").split('/').next().unwrap()
}

/// Like [`get`], with another `Host` header.
pub fn get_from_host(address: &str, host: &str, method: &str, path: &str) -> (u16, String, String) {
    let mut stream = TcpStream::connect(authority(address)).unwrap();
    write!(stream, "{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    let of_type = head.lines().find_map(|line| line.strip_prefix("content-type: ")).unwrap_or_default();
    (status, of_type.to_owned(), body.to_owned())
}

fn value(text: &str, line: &str) -> f64 {
    let found = text.lines().find_map(|exported| exported.strip_prefix(line)?.strip_prefix(' '));
    found.unwrap_or_else(|| panic!("no {line} in\n{text}")).parse().unwrap()
}

#[tokio::test]
async fn idle_connections_do_not_block_a_scraper() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).args(&["--metrics", "127.0.0.1:0"]).start();
    let address = server.metrics();
    let host = address.trim_start_matches("http://").split('/').next().unwrap();
    let mut idle = Vec::new();
    for number in 0..100 {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, number + 2], 0).into()).unwrap();
        idle.push(socket.connect(host.parse().unwrap()).await.unwrap().into_std().unwrap());
    }
    assert_eq!(get(&address, "GET", "/health/live").0, 200);
    // An idle connection is still open, so the request above was served without waiting for idle connections to time out.
    let still_open = idle.pop().unwrap().read(&mut [0]).unwrap_err();
    assert_eq!(still_open.kind(), std::io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn metrics_report_requests_and_redundancy() {
    let home = tempfile::tempdir().unwrap();
    // The portable fallback omits the `process_*` metrics, which the dashboard uses.
    let server = fresh(&home).env("CAIRN_PORTABLE", "0").args(&["--metrics", "127.0.0.1:0"]).start();
    let address = server.metrics();
    assert!(address.ends_with("/metrics"), "{address}");
    let s3 = server.s3();
    s3.request("PUT", "/stones", "", &[], Bytes::new()).await.ok();
    let quota = serde_json::json!({"bucket": "stones", "bytes": 1 << 20});
    s3.post_admin("buckets/quota", &quota).await;
    for key in 0..3 {
        s3.request("PUT", &format!("/stones/{key}"), "", &[], Bytes::from(vec![7; 1000])).await.ok();
    }
    s3.request("GET", "/stones/1", "", &[], Bytes::new()).await.ok();
    assert_eq!(s3.request("GET", "/stones/none", "", &[], Bytes::new()).await.status(), Some(404));

    let (status, of_type, text) = get(&address, "GET", "/metrics");
    assert_eq!(status, 200);
    assert!(of_type.starts_with("application/openmetrics-text"), "{of_type}");
    assert_eq!(text.lines().last(), Some("# EOF"));
    assert_eq!(value(&text, "cairn_requests_total{operation=\"PutObject\",status=\"200\"}"), 3.0);
    assert_eq!(value(&text, "cairn_requests_total{operation=\"GetObject\",status=\"404\"}"), 1.0);
    assert_eq!(value(&text, "cairn_request_seconds_count{operation=\"GetObject\"}"), 2.0);
    assert_eq!(value(&text, "cairn_received_bytes_total"), 3000.0 + quota.to_string().len() as f64);
    assert!(value(&text, "cairn_sent_bytes_total") >= 1000.0);
    let of_bucket = |name: &str| value(&text, &format!("cairn_bucket_{name}{{bucket=\"stones\"}}"));
    assert_eq!(["objects", "bytes", "received_bytes_total"].map(of_bucket), [3.0, 3000.0, 3000.0]);
    assert_eq!(["requests_total", "client_errors_total", "server_errors_total"].map(of_bucket), [5.0, 1.0, 0.0]);
    assert!(of_bucket("sent_bytes_total") >= 1000.0 && of_bucket("quota_bytes") == f64::from(1 << 20));
    assert!(!text.contains("{job=") && !text.contains(",job="), "Prometheus would rename this label");
    assert_eq!(value(&text, "cairn_requests_in_flight"), 0.0);
    assert_eq!((value(&text, "cairn_ready"), value(&text, "cairn_status_known")), (1.0, 1.0));
    assert_eq!((value(&text, "cairn_objects"), value(&text, "cairn_stored_bytes")), (3.0, 3000.0));
    assert_eq!(value(&text, "cairn_metadata_survives_drives"), 2.0);
    assert!(value(&text, "cairn_disk_syncs_total") >= 9.0, "each of three objects is synced on three drives");
    assert!(value(&text, "process_resident_memory_bytes") > 1e6);
    let healthy = |line: &&str| line.starts_with("cairn_drive_healthy{") && line.ends_with(" 1");
    assert_eq!(text.lines().filter(healthy).count(), 6);
    assert_eq!(text.lines().filter(|line| line.starts_with("cairn_engine_chunks{")).count(), 6);
    let key = server.credentials();
    assert!(!text.contains(&key.access_key) && !text.contains(&key.secret_key));
    every_name_is_documented(&text);
}

#[tokio::test]
async fn outgrown_memory_budget_is_reported() {
    let home = tempfile::tempdir().unwrap();
    let launch = fresh(&home).args(&["--metrics", "127.0.0.1:0", "--memory", "512MiB", "--index-cache-mib", "8"]);
    let drives = (1..=3).map(|number| home.path().join(format!("disk-{number}"))).collect();
    // Use three drives, so that their chunk index caches exceed the smallest memory budget.
    let server = Launch { drives: Some(drives), dir: home.path().join("state"), ..launch }.start();
    let (_, _, text) = get(&server.metrics(), "GET", "/metrics");
    assert_eq!(value(&text, "cairn_memory_budget_bytes"), f64::from(512 << 20));
    assert_eq!(value(&text, "cairn_memory_budget_exceeded"), 1.0);
    for command in [&["status"][..], &["doctor", "--json"]] {
        let (text, _) = server.cli(command);
        assert_eq!(text.matches("Restart it with --memory 1GiB").count(), 1, "{text}");
    }
}

#[tokio::test]
async fn bucket_listing_reports_usage() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let s3 = server.s3();
    let (nothing, code) = server.cli(&["bucket", "ls"]);
    assert_eq!((nothing.as_str(), code), ("there are no buckets\n", 0));
    for bucket in ["stones", "shells"] {
        s3.request("PUT", &format!("/{bucket}"), "", &[], Bytes::new()).await.ok();
    }
    let on = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    s3.request("PUT", "/shells", "versioning=", &[], Bytes::from(on)).await.ok();
    for body in [&b"one"[..], b"three"] {
        s3.request("PUT", "/shells/a", "", &[], Bytes::from(body)).await.ok();
    }
    s3.request("DELETE", "/shells/a", "", &[], Bytes::new()).await.ok();
    let (listed, code) = server.cli(&["bucket", "ls", "--json"]);
    assert_eq!(code, 0);
    let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
    let names: Vec<_> = listed.as_array().unwrap().iter().map(|bucket| bucket["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["shells", "stones"]);
    let (usage, code) = server.cli(&["bucket", "show", "shells", "--json"]);
    let usage: serde_json::Value = serde_json::from_str(&usage).unwrap();
    assert_eq!(code, 0);
    assert_eq!((&usage["objects"], &usage["versions"], &usage["bytes"]), (&0.into(), &3.into(), &8.into()), "{usage}");
    assert_eq!(usage["versioning"], "enabled");
    let (table, _) = server.cli(&["bucket", "ls"]);
    assert!(table.lines().nth(1).is_some_and(|line| line.contains("shells") && line.contains("8 B")), "{table}");
    assert_eq!(server.cli(&["bucket", "show", "none"]).1, 1, "a missing bucket is an error");
}

/// Checks the exported metrics against the documentation and the dashboard.
fn every_name_is_documented(text: &str) {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference");
    let page = fs::read_to_string(docs.join("metrics.md")).unwrap();
    let exported: BTreeSet<&str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
    let missing: Vec<_> = exported.iter().filter(|name| !page.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "docs/reference/metrics.md does not describe: {missing:?}");
    let dashboard = fs::read_to_string(docs.join("../../deploy/prometheus/dashboard.json")).unwrap();
    let dashboard: serde_json::Value = serde_json::from_str(&dashboard).unwrap();
    let mut shown = BTreeSet::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().unwrap() {
            shown.extend(names(target["expr"].as_str().unwrap()));
        }
    }
    for name in &shown {
        let base = ["_total", "_bucket", "_count", "_sum"]
            .iter()
            .fold(*name, |name, suffix| name.strip_suffix(suffix).unwrap_or(name));
        assert!(page.contains(&format!("`{base}`")), "the dashboard uses the undocumented metric {name}");
    }
    // Every metric with a recommended alert must be on the dashboard.
    let section = page.split("\n## ").find(|section| section.starts_with("Recommended alerts")).unwrap();
    let alarms: BTreeSet<&str> = section.lines().filter(|line| line.starts_with('|')).flat_map(names).collect();
    assert!(alarms.len() > 10, "{alarms:?}");
    let missing: Vec<_> = alarms.difference(&shown).collect();
    assert!(missing.is_empty(), "the dashboard does not show {missing:?}");
}

fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("cairn_") || word.starts_with("process_")).collect()
}

#[tokio::test]
async fn health_is_served_on_s3_and_metrics_ports() {
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).args(&["--metrics", "127.0.0.1:0"]).start();
    let metrics = server.metrics();
    for address in [server.endpoint(), &metrics] {
        assert_eq!(get(address, "GET", "/health/live").0, 200);
        let (status, _, printed) = get(address, "GET", "/health/ready");
        assert_eq!((status, printed.as_str()), (200, "ready\n"), "{address}");
    }
    assert_eq!(get(&metrics, "GET", "/").0, 404);
    assert_eq!(get(&metrics, "POST", "/metrics").0, 405);
    // The S3 port has no metrics: there, `/metrics` names a bucket.
    assert_eq!(get(server.endpoint(), "GET", "/metrics").0, 404);
    let program = server.program().to_owned();
    let script = std::process::Command::new(program).args(["completions", "bash"]).output().unwrap();
    assert!(String::from_utf8_lossy(&script.stdout).contains("_cairn"));
}
