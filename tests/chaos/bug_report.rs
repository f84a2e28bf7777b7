//! `cairn report` of a server that is full of secrets, of a stopped one, and of a cluster without a quorum.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::Cluster;
use cairn_harness::server::Launch;

use crate::CAIRN;

/// The files of a new report, by name.
fn report(dir: &Path) -> BTreeMap<String, String> {
    let home = tempfile::tempdir().unwrap();
    let archive = home.path().join("report.tar.gz");
    let output = Command::new(CAIRN).args(["report", "--output"]).arg(&archive).arg("--dir").arg(dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(fs::File::open(archive).unwrap()));
    let entries = archive.entries().unwrap().map(Result::unwrap);
    entries
        .map(|entry| (String::from_utf8_lossy(&entry.path_bytes()).into(), std::io::read_to_string(entry).unwrap()))
        .collect()
}

fn count(files: &BTreeMap<String, String>, name: &str, part: &str) -> usize {
    files.iter().filter(|(path, text)| path.ends_with(name) && text.contains(part)).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn report_has_no_secret_and_no_object_name() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let settings = "--log debug,openraft=off,sled=off --otlp-endpoint http://127.0.0.1:1/planted --otlp-headers key=planted \
        --root-access-key planted-id --root-secret-key planted-root-secret --default-buckets photos";
    let server = Launch::dev(CAIRN, &dir).args(&Vec::from_iter(settings.split(' '))).start();
    let run = |line: &str| {
        let (text, code) = server.cli(&Vec::from_iter(line.split(' ')));
        assert_eq!(code, 0, "{line}: {text}");
        text
    };
    let user: serde_json::Value = run("user add app --json").parse().unwrap();
    run(&format!("backup enable {0}/planted --key-file {0}/key", home.path().display()));
    run("bucket history photos --window 1d");
    let s3 = server.s3();
    let headers = [("x-amz-meta-note", "planted"), ("x-amz-tagging", "planted=planted")];
    s3.request("PUT", "/photos/planted/a", "", &headers, "planted".repeat(100_000).into()).await.ok();
    s3.request("POST", "/photos/planted/b", "uploads=", &headers, Bytes::new()).await.ok();
    s3.delete("photos", "planted/a").await.ok();
    assert_eq!(s3.request("GET", "/photos/planted/a", "", &[], Bytes::new()).await.status(), Some(404));

    // Wait for a logged error from the trace export. Such errors quote the collector's URL, so the report omits them.
    let deadline = Instant::now() + Duration::from_secs(60);
    while count(&report(&dir), "log.txt", "error=(omitted)") == 0 {
        assert!(Instant::now() < deadline, "no error was logged");
    }
    let running = report(&dir);
    for (name, part) in [
        ("status.json", "4+2"),
        ("jobs.json", "expiration"),
        ("metrics.txt", "cairn_ready 1"),
        ("settings.json", "otlp"),
    ] {
        assert_eq!(count(&running, name, part), 1, "{name}: {running:#?}");
    }
    server.stop();
    fs::create_dir_all(dir.join("drive-9/planted")).unwrap();
    let cluster: serde_json::Value = fs::read_to_string(dir.join("cluster.json")).unwrap().parse().unwrap();
    let backup_key = fs::read_to_string(home.path().join("key")).unwrap();
    let user_key = user["secret_key"].as_str().or(user["key"]["secret_key"].as_str()).unwrap();
    for files in [running, report(&dir)] {
        assert_eq!(count(&files, "drives.txt", "chunks: "), 1, "{files:#?}");
        for secret in ["planted", backup_key.trim(), user_key, cluster["secret"].as_str().unwrap()] {
            assert_eq!(count(&files, "", secret), 0, "{secret}: {files:#?}");
        }
    }
}

#[test]
fn report_covers_the_nodes_that_respond_also_without_a_quorum() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let mut cluster = Cluster::start(CAIRN, &dir, 3);
    assert_eq!(count(&report(&dir), "metrics.txt", "cairn_ready"), 3);
    let (clients, _) = cluster.cli(&["top", "--by", "user", "--json"]);
    assert!(clients.contains("\"missing_nodes\": []"), "{clients}");
    for node in &cluster.nodes()[1..] {
        cluster.kill(node);
    }
    let deadline = Instant::now() + Duration::from_secs(60);
    while !cluster.cli(&["status", "--json"]).0.contains("no_quorum") {
        assert!(Instant::now() < deadline, "the quorum was not lost");
    }
    let files = report(&dir);
    assert_eq!([count(&files, "status.json", "no_quorum"), count(&files, "log.txt", "")], [1, 1], "{files:#?}");
}
