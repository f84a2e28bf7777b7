//! Startup with invalid arguments or directories: one clear error line, a non-zero exit code, and no damage.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use cairn_harness::server::Launch;

use crate::CAIRN;
use crate::workload::BUCKET;

/// Checks that startup fails with a one-line error containing `fragments`.
fn assert_start_fails(launch: &Launch, fragments: &[&str]) {
    let (status, cli_output) = launch.start_expecting_failure();
    assert!(!status.success(), "the server started");
    for fragment in fragments {
        assert!(cli_output.contains(fragment), "{fragment:?} is missing in: {cli_output}");
    }
    assert_eq!(cli_output.trim_end().lines().count(), 1, "more than one line: {cli_output}");
}

#[test]
fn startup_takes_under_a_second() {
    // This test measures speed and would fail on a slow machine, so it runs only in the long mode.
    if !crate::long() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let launch = Launch::dev(CAIRN, &home.path().join("data"));
    // Take the best of many attempts, because the machine may be loaded.
    let quick = (0..20).any(|_| {
        let server = launch.start();
        let elapsed = server.startup_time();
        let (_, status) = server.stop();
        assert!(status.success(), "a graceful stop must succeed: {status}");
        eprintln!("ready after {elapsed:?}");
        elapsed < Duration::from_secs(1)
    });
    assert!(quick);
}

#[test]
fn invalid_flags_are_usage_errors() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let (status, cli_output) = Launch::dev(CAIRN, &dir).args(&["--no-such-flag"]).start_expecting_failure();
    assert_eq!(status.code(), Some(2), "{cli_output}");
    let (status, cli_output) = Launch::dev(CAIRN, &dir).args(&["--drives", "0"]).start_expecting_failure();
    assert_eq!(status.code(), Some(2), "{cli_output}");
    assert!(!dir.exists(), "a usage error must not create files");
}

#[test]
fn directory_in_use_is_rejected() {
    let home = tempfile::tempdir().unwrap();
    let launch = Launch::dev(CAIRN, &home.path().join("data"));
    let server = launch.start();
    assert_start_fails(&launch, &["in use"]);
    drop(server);
}

#[test]
fn foreign_and_damaged_directories_are_rejected() {
    let home = tempfile::tempdir().unwrap();
    let foreign = home.path().join("foreign");
    fs::create_dir_all(foreign.join("drive-1")).unwrap();
    fs::write(foreign.join("drive-1/holiday.jpg"), b"mine").unwrap();
    assert_start_fails(&Launch::dev(CAIRN, &foreign), &["drive-1", "holiday.jpg"]);
    assert_eq!(fs::read(foreign.join("drive-1/holiday.jpg")).unwrap(), b"mine");
    assert!(!foreign.join("drive-2").exists(), "a failed start must not create directories");

    let file = home.path().join("file");
    fs::write(&file, b"").unwrap();
    assert_start_fails(&Launch::dev(CAIRN, &file), &["file"]);

    let dir = home.path().join("damaged");
    let launch = Launch::dev(CAIRN, &dir);
    launch.start().stop();
    let json = dir.join("drive-3/drive.json");
    let original = fs::read(&json).unwrap();
    fs::write(&json, b"{\"format\": ").unwrap();
    assert_start_fails(&launch, &["drive-3"]);
    fs::write(&json, r#"{"format": 999}"#).unwrap();
    assert_start_fails(&launch, &["drive-3", "999"]);
    fs::write(&json, r#"{"format": 4}"#).unwrap();
    assert_start_fails(&launch, &["drive-3", "format 4, which is no longer supported"]);
    fs::write(&json, &original).unwrap();
    launch.start().stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_key_is_restored_from_the_log_or_set_by_environment() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let launch = Launch::dev(CAIRN, &dir);
    let server = launch.start();
    let first = server.credentials();
    server.s3().make_bucket(BUCKET).await.ok();
    server.stop();
    let file = dir.join("credentials.json");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    fs::remove_file(&file).unwrap();
    let server = launch.start();
    assert_eq!(server.credentials(), first, "the key must be restored from the log");
    server.stop();
    let chosen =
        launch.clone().env("CAIRN_ROOT_ACCESS_KEY", "chosen-key").env("CAIRN_ROOT_SECRET_KEY", "chosen-secret-key");
    let server = chosen.start();
    assert_eq!(server.credentials().access_key, "chosen-key");
    server.s3().request("HEAD", &format!("/{BUCKET}"), "", &[], bytes::Bytes::new()).await.ok();
    let replaced = cairn_harness::S3::new(server.endpoint(), first);
    assert_eq!(replaced.get(BUCKET, "x").await.status(), Some(403), "the replaced key must be rejected");
    server.stop();
    assert_start_fails(&launch.clone().env("CAIRN_ROOT_ACCESS_KEY", "half"), &["CAIRN_ROOT_SECRET_KEY"]);
}

#[test]
fn status_has_text_and_json_output() {
    let home = tempfile::tempdir().unwrap();
    let launch = Launch::dev(CAIRN, &home.path().join("data"));
    let server = launch.start();
    server.wait_until_redundant(Duration::from_secs(60));
    let (text, code) = server.cli(&["status"]);
    assert_eq!(code, 0, "{text}");
    assert!(text.contains("4+2"), "{text}");
    let (json, _) = server.cli(&["status", "--json"]);
    let status: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(status["fully_redundant"], true);
    let started = Instant::now();
    while server.cli(&["drive", "ls"]).0.matches("pass 1 done").count() < 6 {
        assert!(started.elapsed() < Duration::from_secs(30), "empty drives must be scrubbed immediately");
        std::thread::sleep(Duration::from_millis(50));
    }
    let (json, code) = server.cli(&["drive", "ls", "--json"]);
    let drives: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!((drives.as_array().map(Vec::len), code), (Some(6), 0));
    for drive in drives.as_array().unwrap() {
        let engine = &drive["engine"];
        let of = |name: &str| engine[name].as_u64().unwrap();
        assert_eq!(of("live_bytes") + of("dead_bytes") + of("free_bytes"), drive["allocated_bytes"].as_u64().unwrap());
        assert!(
            engine["latencies"]["list"]["count"].as_u64().unwrap() > 0,
            "the reconciliation scan must have listed the drive: {engine}"
        );
        assert_eq!(engine["scrub"]["pass"], 1, "an empty drive must be scrubbed immediately: {engine}");
    }
    let (text, _) = server.cli(&["drive", "ls"]);
    assert!(text.contains("SCRUB") && text.contains("pass 1 done"), "{text}");
}
