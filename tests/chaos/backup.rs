//! `cairn backup` with real servers: enabling, listing and verifying a backup, and locations that are wrong or down.

mod copies;
mod offsite;
mod promises;
mod stores;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use cairn_admin_api::api::backup::{BackupContents, BackupStatus, Backups};
use cairn_harness::server::Launch;
use cairn_harness::{Cluster, Server};

use crate::CAIRN;

const TIMEOUT: Duration = Duration::from_secs(120);

fn launch(dir: &Path) -> Launch {
    Launch::dev(CAIRN, dir).args(&["--backup-interval-seconds", "1"])
}

/// Runs `cairn backup` with the words of `line`, and with the root key of `target` for S3. Returns all output and the exit code.
fn run_with(server: &Path, line: &str, target: Option<&Server>) -> (String, i32) {
    let mut command = Command::new(CAIRN);
    command.arg("backup").args(line.split(' ')).arg("--dir").arg(server).env("CAIRN_DIR", server).stdin(Stdio::null());
    command.current_dir(server.parent().unwrap()).env_remove("AWS_SESSION_TOKEN");
    if let Some(key) = target.map(Server::credentials) {
        command.env("AWS_ACCESS_KEY_ID", key.access_key).env("AWS_SECRET_ACCESS_KEY", key.secret_key);
    }
    let output = command.output().unwrap();
    (String::from_utf8([output.stdout, output.stderr].concat()).unwrap(), output.status.code().unwrap())
}

fn run(server: &Server, line: &str) -> (String, i32) {
    run_with(server.dir(), line, None)
}

#[track_caller]
fn expect((text, code): (String, i32), expected_code: i32, part: &str) -> String {
    assert!(code == expected_code && text.contains(part), "expected {expected_code} and {part:?}, got {code}: {text}");
    text
}

fn enable(dir: &Path, key: &str) -> String {
    format!("enable {} --key-file {key} --no-data", dir.display())
}

fn status(server: &Server) -> Vec<BackupStatus> {
    serde_json::from_str::<Backups>(&server.cli(&["backup", "status", "--json"]).0).unwrap().backups
}

fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < TIMEOUT, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Waits until both backups are current. A failure from before may still be reported for a moment.
fn catch_up(server: &Server) {
    wait_for("the backups are current", || run(server, "status --wait").1 == 0);
}

fn contents(server: &Server) -> Vec<BackupContents> {
    let (text, code) = server.cli(&["backup", "ls", "--json"]);
    assert_eq!(code, 0, "{text}");
    serde_json::from_str(&text).unwrap()
}

/// Reads the files of a backup directory, except for the hidden and `owner-` files, which a running server replaces.
fn files(dir: &Path) -> BTreeSet<(String, Vec<u8>)> {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names
        .filter(|name| !name.starts_with('.') && !name.starts_with("owner-"))
        .map(|name| (name.clone(), fs::read(dir.join(name)).unwrap()))
        .collect()
}

#[tokio::test]
async fn directory_backup_follows_changes_and_verify_finds_tampering() {
    let home = tempfile::tempdir().unwrap();
    let (server, dir) = (launch(&home.path().join("server")).start(), home.path().join("backup"));
    expect(run(&server, &enable(&dir, "key")), 0, "Store a copy off this machine");
    assert_eq!(fs::metadata(home.path().join("key")).unwrap().permissions().mode() & 0o777, 0o600);
    expect(run(&server, "status --wait"), 0, "with a restore window of 24 hours");

    server.s3().make_bucket("confidential").await.ok();
    let committed = serde_json::from_str::<Backups>(&server.cli(&["backup", "status", "--json"]).0).unwrap();
    expect(run(&server, "status --wait"), 0, "contains the metadata up to index");
    let listed = contents(&server);
    assert_eq!(listed.len(), 2);
    for backup in listed {
        assert!(backup.ranges[0].last.index >= committed.last_change_index, "{backup:?} lacks {committed:?}");
    }
    expect(run(&server, "verify"), 0, "INTACT: external backup");
    let (text, _) = server.cli(&["status", "--verbose"]);
    assert!(text.lines().any(|line| line.contains("external: ") && line.ends_with(" ago")), "{text}");

    let (key, log) =
        (fs::read_to_string(home.path().join("key")).unwrap(), server.cli(&["log", "tail", "--all", "--json"]).0);
    assert!(log.contains("SetExternalBackup") && !log.contains(key.trim()), "{log}");
    let stored = files(&dir);
    assert!(stored.iter().all(|(_, bytes)| memchr::memmem::find(bytes, b"confidential").is_none()));

    let (name, mut bytes) = stored.into_iter().rfind(|(name, _)| name.starts_with("log-")).unwrap();
    bytes[60] ^= 1;
    fs::write(dir.join(&name), bytes).unwrap();
    expect(run(&server, "verify"), 3, &format!("{name} is truncated, damaged or was modified"));
}

#[tokio::test]
async fn idle_server_adds_no_files() {
    let home = tempfile::tempdir().unwrap();
    let (server, dir) = (launch(&home.path().join("server")).start(), home.path().join("backup"));
    expect(run(&server, &enable(&dir, "key")), 0, "");
    server.s3().make_bucket("photos").await.ok();
    catch_up(&server);
    let wait_for_age = |seconds| {
        wait_for("both backups age", || status(&server).iter().all(|backup| backup.age_seconds >= Some(seconds)));
    };
    wait_for_age(3);
    let before = contents(&server);
    // Let three more backup rounds pass, which must add nothing to the backup.
    wait_for_age(6);
    assert_eq!(contents(&server), before);
    assert!(status(&server).iter().all(|backup| !backup.pending));
}

#[tokio::test]
async fn wrong_locations_and_keys_are_refused_without_a_change() {
    let home = tempfile::tempdir().unwrap();
    let [owner, other] = ["owner", "other"].map(|name| launch(&home.path().join(name)).start());
    let dir = home.path().join("backup");
    expect(run(&owner, &enable(&dir, "key")), 0, "");
    catch_up(&owner);
    expect(run(&owner, "disable"), 1, "deleted data is no longer kept");
    expect(run(&owner, "disable --yes"), 0, "is disabled");
    let label = || fs::read(dir.join(cairn_backup::LABEL_NAME)).unwrap();
    let before = label();

    expect(run(&owner, &enable(&dir, "other-key")), 1, "encrypted with another key");
    assert!(!home.path().join("other-key").exists());
    expect(run(&other, &enable(&dir, "key")), 1, "belongs to cluster");
    expect(run(&other, &enable(&other.dir().join("drive-1/backup"), "key")), 1, "is inside the drive");
    expect(run(&other, &enable(home.path(), "key")), 1, "contains other files");
    expect(run(&other, &enable(&home.path().join("unmounted/backup"), "key")), 1, "parent directory");
    expect(run(&other, "enable backup --key-file key"), 1, "absolute path");
    other.s3().make_bucket("backups").await.ok();
    let itself = format!("enable s3://backups --key-file key --s3-endpoint {}", other.endpoint());
    expect(run_with(other.dir(), &itself, Some(&other)), 1, "is in this cluster");
    assert!(label() == before && !status(&owner)[1].enabled && !status(&other)[1].enabled);

    expect(run(&owner, "disable --drives --yes"), 0, "cairn recover --scan");
    expect(run(&owner, "status --wait"), 1, "no backup is enabled");
    expect(run(&owner, "enable --drives"), 0, "is enabled");
    expect(run(&owner, &enable(&dir, "key")), 0, "");
    catch_up(&owner);
}

#[tokio::test]
async fn unmounted_directory_stops_no_write_and_catches_up() {
    let home = tempfile::tempdir().unwrap();
    let server = launch(&home.path().join("server")).args(&["--metrics", "127.0.0.1:0"]).start();
    let (dir, away, metrics) = (home.path().join("backup"), home.path().join("away"), server.metrics());
    expect(run(&server, &enable(&dir, "key")), 0, "");
    catch_up(&server);

    fs::rename(&dir, &away).unwrap();
    fs::create_dir(&dir).unwrap();
    server.s3().make_bucket("photos").await.ok();
    wait_for("the backup fails", || status(&server)[1].failure.is_some());
    server.s3().put("photos", "cat", "meow".into()).await.ok();
    expect(run(&server, "status --wait --timeout 1s"), 3, "did not reach index");
    let (text, _) = server.cli(&["status"]);
    for part in ["the external backup has been failing since", "mounted on this node"] {
        assert!(text.contains(part), "{text}");
    }
    let (text, _) = server.cli(&["doctor"]);
    assert!(text.contains("Note      the external backup has been failing"), "{text}");
    let metrics = cairn_harness::s3::unsigned("GET", &metrics, "".into()).await.ok();
    assert!(String::from_utf8_lossy(&metrics).contains("cairn_backup_failing{target=\"external\"} 1"), "{metrics:?}");

    // The rename also checks that nothing was written to the mount point: it fails on a non-empty directory.
    fs::rename(&away, &dir).unwrap();
    catch_up(&server);
    expect(run(&server, "verify"), 0, "INTACT: external backup");
}

#[tokio::test]
async fn s3_backup_survives_restarts_and_an_outage_of_its_server() {
    let home = tempfile::tempdir().unwrap();
    let server = launch(&home.path().join("server")).start();
    let target = Launch::dev(CAIRN, &home.path().join("target")).start();
    let enable = |server: &Server, target: &Server, key_of: &Server| {
        let line =
            format!("enable s3://backups/a+b --key-file key --no-data --yes --s3-endpoint {}", target.endpoint());
        run_with(server.dir(), &line, Some(key_of))
    };
    expect(enable(&server, &target, &target), 1, "create the bucket first");
    target.s3().make_bucket("backups").await.ok();
    expect(enable(&server, &target, &server), 1, "check the S3 credentials");
    expect(enable(&server, &target, &target), 0, "s3://backups/a+b/ at http://127.0.0.1");
    catch_up(&server);
    let first = contents(&server)[1].ranges[0].first;
    for command in [&["status", "--json"][..], &["backup", "status", "--json"], &["log", "tail", "--all", "--json"]] {
        assert!(!server.cli(command).0.contains(&target.credentials().secret_key));
    }

    let server = server.kill().start();
    server.s3().make_bucket("photos").await.ok();
    catch_up(&server);

    let target = target.kill();
    server.s3().put("photos", "before", "meow".into()).await.ok();
    wait_for("the backup fails", || status(&server)[1].failure.is_some());
    server.s3().put("photos", "during", "meow".into()).await.ok();
    // The target returns on another port.
    let target = target.start();
    expect(enable(&server, &target, &target), 0, "this replaces the backup in");
    catch_up(&server);
    assert_eq!(contents(&server)[1].ranges.iter().map(|range| range.first).collect::<Vec<_>>(), [first]);
    expect(run(&server, "verify"), 0, "INTACT: external backup");
}

#[test]
fn cluster_accepts_only_a_directory_that_its_nodes_share() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("cluster");
    let cluster = Cluster::from_launch(launch(&dir), 3);
    wait_for("all nodes are alive", || {
        cluster.status()["nodes"]
            .as_array()
            .is_some_and(|nodes| nodes.len() == 3 && nodes.iter().all(|node| node["liveness"] == "alive"))
    });
    // This path exists only in the process of the first node, which receives the request.
    let private = Path::new("/proc/self/task").join(cluster.nodes()[0].pid.to_string()).join("root");
    let private = private.join(home.path().strip_prefix("/").unwrap()).join("private");
    let key = home.path().join("key");
    let args = ["backup", "enable", private.to_str().unwrap(), "--key-file", key.to_str().unwrap()];
    expect(cluster.cli_on(&cluster.nodes()[0], &args), 1, "must mount the same directory");
    assert!(!key.exists() && !private.join(cairn_backup::LABEL_NAME).exists());

    expect(run_with(&dir, &enable(&home.path().join("shared"), "key"), None), 0, "is now backed up");
    expect(run_with(&dir, "status --wait", None), 0, "with a restore window");
    for node in cluster.nodes() {
        expect(cluster.cli_on(&node, &["backup", "verify"]), 0, "INTACT: external backup");
    }
    assert!(cluster.stop().success());
}

#[tokio::test]
async fn lost_files_on_the_drives_are_replaced() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("server");
    let server = launch(&dir).args(&["--drives", "6"]).start();
    for bucket in ["first", "second"] {
        server.s3().make_bucket(bucket).await.ok();
        catch_up(&server);
    }
    let (stopped, _) = server.stop();
    for number in 1..=6 {
        for file in fs::read_dir(dir.join(format!("drive-{number}/chunks"))).unwrap() {
            fs::remove_file(file.unwrap().path()).unwrap();
        }
    }
    let server = stopped.start();
    wait_for("the backup is intact", || run(&server, "verify").1 == 0);
    wait_for("no stripe is lost", || {
        let found: serde_json::Value = serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap();
        found["degraded"]["counted_at_index"].is_u64() && found["data"]["stripes_degraded"] == 0
    });
}
