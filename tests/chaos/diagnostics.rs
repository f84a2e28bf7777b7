//! What `status`, `doctor` and the listings report when nodes or drives fail, and how they name nodes and drives.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::s3::unsigned;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{Guide, S3, Testbed};
use cairn_node::config::credentials::Credentials;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::CAIRN;
use crate::log_failover::witness;

const TIMEOUT: Duration = Duration::from_secs(90);

/// Repeats a command until its output contains `text`, and returns that output.
fn wait_for(mut run: impl FnMut() -> String, text: &str) -> String {
    let started = Instant::now();
    loop {
        let output = run();
        if output.contains(text) {
            return output;
        }
        assert!(started.elapsed() < TIMEOUT, "{text:?} is missing in: {output}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Three voters, of which `one` is the leader. No drive is declared lost during a test.
fn three_nodes(home: &tempfile::TempDir) -> Testbed {
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    testbed.form(&["one", "two", "three"], "/srv/disk-1", &[]);
    wait_for(|| testbed.run("one", "cairn raft status --json").0.split_whitespace().collect(), r#""leader":1,"#);
    // Run a linearizable read on each node, so that every node has applied the latest log entries.
    for machine in ["one", "two", "three"] {
        wait_for(|| testbed.run(machine, "cairn status").0, "3 of 3 alive, 3 vote");
    }
    testbed
}

/// Every diagnostic command on `machine` reports the lost quorum, as text and as JSON.
fn assert_no_quorum(testbed: &mut Testbed, machine: &str, down: [&str; 2]) {
    let commands = ["status", "doctor", "node ls", "raft status", "drive ls"];
    // Each command waits for the unreachable voters, so they all run at once.
    let lines = commands.map(|command| [format!("cairn {command}"), format!("cairn {command} --json")]);
    let results = testbed.run_at_once(machine, lines.as_flattened());
    for (command, [(text, code), (json_text, json_code)]) in commands.iter().zip(results.as_chunks().0) {
        assert_eq!(*code, 3, "{command}: {text}");
        for expected in ["1 of 3 voters is reachable, 2 are required", down[0], down[1], "may be stale", "Start "] {
            assert!(text.contains(expected), "{command}: {expected:?} is missing in: {text}");
        }
        let quorum = &serde_json::from_str::<Value>(json_text).unwrap()["quorum"];
        let found = (*json_code, &quorum["reachable"], &quorum["required"], &quorum["down"]);
        assert_eq!(found, (3, &json!(1), &json!(2), &json!(down)), "{command}: {json_text}");
    }
}

/// Only a valid signature of a root key gets a report.
async fn assert_only_root_is_served(endpoint: &str, root: &Credentials, user: &Credentials) {
    let forged = Credentials { secret_key: user.secret_key.clone(), ..root.clone() };
    let (user, forged) = (S3::new(endpoint, user.clone()), S3::new(endpoint, forged));
    let rejections = ["status", "nodes", "raft"].map(async |path| {
        let path = format!("/.cairn/v1/{path}");
        let url = format!("{endpoint}{path}");
        let responses = tokio::join!(
            user.request("GET", &path, "", &[], Bytes::new()),
            forged.request("GET", &path, "", &[], Bytes::new()),
            unsigned("GET", &url, Bytes::new()),
        );
        for response in <[_; 3]>::from(responses) {
            assert_eq!(response.status(), Some(403), "{path}: {response:?}");
        }
    });
    futures::future::join_all(rejections).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_surviving_leader_reports_the_lost_quorum_before_and_after_its_restart() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = three_nodes(&home);
    let testbed = &mut testbed;
    let endpoint = testbed.address("http://10.0.0.1:9000");
    let root = Credentials::read(&testbed.path("one", "/etc/cairn")).unwrap().unwrap();
    let s3 = S3::new(&endpoint, root.clone());
    let user = s3.add_account("tenant").await;
    s3.make_bucket("films").await.ok();
    s3.put("films", "title", vec![7; 3_000_000].into()).await.ok();

    // Just after the kill, gossip still reports the node as alive. The status must count it as down nevertheless.
    testbed.kill("three");
    let (text, _) = testbed.run("one", "cairn status");
    assert!(text.contains("2 of 3 alive, 3 voters (target 3), writes stop if a voter fails"), "{text}");
    let mut guide = Guide::open("how-to/troubleshooting.md");
    guide.follow(testbed, "A node is down");

    testbed.kill("two");
    let down = ["10.0.0.2:7000", "10.0.0.3:7000"];
    assert_no_quorum(testbed, "one", down);
    guide.follow(testbed, "No quorum");
    assert_only_root_is_served(&endpoint, &root, &user).await;

    testbed.kill("one");
    testbed.launch("one", Stdio::inherit());
    wait_for(|| testbed.run("one", "cairn status").0, "NO QUORUM");
    assert_no_quorum(testbed, "one", down);
    assert_only_root_is_served(&endpoint, &root, &user).await;
    for (method, path) in [("GET", "/films"), ("GET", "/.cairn/v1/accounts"), ("POST", "/.cairn/v1/raft")] {
        let response = s3.request(method, path, "", &[], Bytes::new()).await;
        assert_eq!(response.status(), Some(503), "{method} {path}: {response:?}");
    }
    testbed.assert_fails("one", "cairn bucket ls", &["no quorum", "cairn status"]);

    // A node that returns with an empty disk has no vote.
    fs::remove_dir_all(testbed.path("two", "/srv/disk-1")).unwrap();
    let log = home.path().join("two/log");
    testbed.launch("two", fs::File::create(&log).unwrap().into());
    wait_for(|| fs::read_to_string(&log).unwrap(), "waiting does not help");
    let text = wait_for(|| testbed.run("two", "cairn status").0, "10.0.0.2:7000 now runs a new node with empty drives");
    assert!(text.contains("waiting does not help") && text.contains("1 of 3 voters"), "{text}");
}

#[test]
fn a_surviving_follower_reports_paused_voters_also_to_commands_on_their_machines() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = three_nodes(&home);
    let testbed = &mut testbed;
    for machine in ["one", "three"] {
        testbed.signal(machine, Signal::STOP);
    }
    let (text, code) = testbed.run("two", "cairn status");
    assert!(code == 3 && text.starts_with("NO QUORUM"), "{text}");
    assert_no_quorum(testbed, "one", ["10.0.0.1:7000", "10.0.0.3:7000"]);
    testbed.assert_fails("one", "cairn bucket ls", &["no quorum", "cairn status"]);

    testbed.signal("three", Signal::CONT);
    let text = wait_for(|| testbed.run("one", "cairn status").0, "2 of 3 alive");
    assert!(!text.contains("unknown or none"), "{text}");
    wait_for(|| testbed.run("one", "cairn raft add 10.0.0.3:7000").0, "is the leader in term");
}

#[test]
fn a_voter_with_a_missing_drive_and_no_witness_counts_as_down() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    testbed.form(&["one", "two", "three"], "/srv/disk-1 /srv/disk-2", &[]);
    for machine in ["one", "two", "three"] {
        wait_for(|| testbed.run(machine, "cairn status").0, "3 of 3 alive, 3 vote");
    }
    testbed.kill("three");
    testbed.kill("two");
    fs::rename(testbed.path("two", "/srv/disk-2"), home.path().join("detached")).unwrap();
    fs::remove_file(witness(&testbed.path("two", "/etc/cairn"))).unwrap();
    let log = home.path().join("two/log");
    testbed.launch("two", fs::File::create(&log).unwrap().into());
    wait_for(|| fs::read_to_string(&log).unwrap(), "missing or unmounted");
    let text =
        wait_for(|| testbed.run("one", "cairn status").0, "10.0.0.2:7000 is down: it responds, but has no usable log");
    assert!(text.contains("missing or unmounted"), "{text}");
    assert_no_quorum(&mut testbed, "one", ["10.0.0.2:7000", "10.0.0.3:7000"]);
}

/// Six drives whose directories all have the same name.
fn six_mounts(home: &tempfile::TempDir) -> (Server, Vec<PathBuf>) {
    let drives: Vec<PathBuf> = (1..=6).map(|number| home.path().join(format!("m{number}/c"))).collect();
    drives.iter().for_each(|drive| fs::create_dir_all(drive).unwrap());
    (Launch::server(CAIRN, &home.path().join("state"), &drives).args(&["--form"]).start(), drives)
}

fn drive_at(server: &Server, path: &std::path::Path) -> Value {
    let drives: Vec<Value> = serde_json::from_str(&server.cli(&["drive", "ls", "--json"]).0).unwrap();
    let found = drives.iter().find(|drive| drive["label"] == path.to_str().unwrap());
    found.unwrap_or_else(|| panic!("no drive at {}: {drives:#?}", path.display())).clone()
}

#[test]
fn drives_are_shown_and_accepted_by_their_current_path() {
    let home = tempfile::tempdir().unwrap();
    let (server, mut drives) = six_mounts(&home);
    let id = drive_at(&server, &drives[2])["id"].as_str().unwrap().to_owned();
    for name in [drives[2].to_str().unwrap(), "m3/c", &id] {
        let (text, code) = server.cli(&["drive", "identify", name]);
        assert!(code == 0 && text.contains(&id), "{name}: {text}");
    }
    assert_eq!(server.cli(&["drive", "identify", "c"]).1, 1, "six drives have that name");

    server.stop();
    fs::rename(home.path().join("m3"), home.path().join("m9")).unwrap();
    drives[2] = home.path().join("m9/c");
    let server = Launch::server(CAIRN, &home.path().join("state"), &drives).start();
    assert_eq!(drive_at(&server, &drives[2])["id"], id);
}

#[test]
fn an_unmounted_disk_has_no_free_space_and_a_remedy() {
    let home = tempfile::tempdir().unwrap();
    let (server, drives) = six_mounts(&home);
    // Simulate a lazy unmount, which leaves an empty directory at the drive's path.
    fs::rename(&drives[2], home.path().join("detached")).unwrap();
    fs::create_dir(&drives[2]).unwrap();
    let report = wait_for(|| server.cli(&["doctor"]).0, "was deleted, moved or unmounted");
    let replace = format!("cairn drive replace {} DIR", drives[2].display());
    assert!(report.contains("mounted") && report.contains(&replace), "{report}");
    assert_eq!(drive_at(&server, &drives[2])["available_bytes"], Value::Null);
    let (text, _) = server.cli(&["drive", "identify", "m3/c"]);
    assert!(text.contains("may be unmounted") && !text.contains("Filesystem"), "{text}");

    let old = drive_at(&server, &drives[2])["id"].as_str().unwrap().to_owned();
    wait_for(|| server.cli(&["drive", "replace", "m3/c", drives[2].to_str().unwrap()]).0, "and replaces");
    let (text, code) = server.cli(&["drive", "identify", "m3/c"]);
    assert!(code == 0 && !text.contains(&old), "{text}");
    let (text, _) = server.cli(&["drive", "identify", &old]);
    assert!(!text.contains("Filesystem"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_does_not_call_a_store_with_objects_empty() {
    let home = tempfile::tempdir().unwrap();
    let (server, _) = six_mounts(&home);
    wait_for(|| server.cli(&["status"]).0, "nothing is stored yet");
    server.s3().make_bucket("films").await.ok();
    server.s3().put("films", "title", Bytes::from(vec![7; 1 << 20])).await.ok();
    let (text, _) = server.cli(&["status"]);
    assert!(!text.contains("nothing is stored yet"), "{text}");
}

#[test]
fn the_documented_curl_command_works() {
    if Command::new("curl").arg("--version").output().is_err() {
        return cairn_harness::skip("it needs curl; install it with your package manager");
    }
    let home = tempfile::tempdir().unwrap();
    let (server, _) = six_mounts(&home);
    let page = include_str!("../../docs/reference/admin-api.md");
    let command = page.split_once("```sh\n").unwrap().1.split_once("```").unwrap().0;
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(server.cli(&["env"]).0 + command).env("no_proxy", "*");
    let text = String::from_utf8(shell.output().unwrap().stdout).unwrap();
    assert!(text.contains("\"fully_redundant\""), "{text}");
}

#[test]
fn env_prints_what_a_shell_needs_for_an_s3_client() {
    let home = tempfile::tempdir().unwrap();
    let secret = "a+secret/key=";
    let launch = Launch::dev(CAIRN, &home.path().join("data"));
    let server = launch.env("CAIRN_ROOT_ACCESS_KEY", "operator").env("CAIRN_ROOT_SECRET_KEY", secret).start();
    let script = server.cli(&["env"]).0
        + r#"printf %s "$AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY $AWS_ENDPOINT_URL$AWS_SESSION_TOKEN""#;
    let output = Command::new("sh").arg("-c").arg(script).env("AWS_SESSION_TOKEN", "stale").output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("operator {secret} {}", server.endpoint()));
}

#[test]
fn a_first_start_logs_no_warning() {
    // Start several times, because the warning that this test guards against came from a race between two threads.
    for _ in 0..4 {
        let home = tempfile::tempdir().unwrap();
        let mut command = Command::new(CAIRN);
        command.args(["dev", "--listen", "127.0.0.1:0", "--dir"]).arg(home.path().join("data"));
        let mut child = command.env_remove("CAIRN_LOG").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let served =
            BufReader::new(child.stdout.take().unwrap()).lines().any(|line| line.unwrap().contains("serves S3"));
        child.kill().unwrap();
        let log = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
        assert!(served && !log.contains("WARN cairn_metadata"), "{log}");
    }
}

#[test]
fn no_log_filter_reveals_a_new_secret_key() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let mut command = Command::new(CAIRN);
    command.args(["dev", "--listen", "127.0.0.1:0", "--log", "s3s::service=trace", "--dir"]).arg(&dir);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let served = lines.any(|line| line.unwrap().contains("serves S3"));
    let added = Command::new(CAIRN)
        .args(["user", "add", "app", "--bucket", "data", "--access", "read-only", "--json", "--dir"])
        .arg(&dir)
        .output();
    child.kill().unwrap();
    let log = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
    let user: Value = serde_json::from_slice(&added.unwrap().stdout).unwrap();
    assert!(served && !log.contains(user["secret_key"].as_str().unwrap()), "{log}");
}
