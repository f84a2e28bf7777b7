//! The offline commands of a disaster recovery, with real processes: `cairn recover`, its `--scan` and `rejoin`, and `cairn restore`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::server::Launch;
use cairn_harness::trail::{self, assert_recorded};
use cairn_harness::{S3, Testbed};
use cairn_node::config::credentials::Credentials;
use cairn_node::config::state_dir::read_nodes;
use serde_json::Value;

use crate::log_failover::witness;
use crate::{CAIRN, destroy};

const TIMEOUT: Duration = Duration::from_secs(120);

const CONFIG: &str = "--config /etc/cairn/node.toml";

pub const FAST_BACKUPS: &[&str] = &["--backup-interval-seconds", "1"];

pub fn body(fill: u8) -> Bytes {
    vec![fill; 300_000].into()
}

pub fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < TIMEOUT, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

pub fn s3(testbed: &Testbed, machine: &str) -> S3 {
    let state = testbed.path(machine, "/etc/cairn");
    S3::new(&read_nodes(&state).unwrap().pop().unwrap().s3, Credentials::read(&state).unwrap().unwrap())
}

/// Runs a command with `--json`. Log lines may precede the document.
fn json(testbed: &mut Testbed, machine: &str, command: &str) -> Value {
    let text = testbed.run_ok(machine, &format!("{command} --json"));
    serde_json::from_str(&text[text.find("{\n").unwrap()..]).unwrap()
}

fn generations(drive: &Path) -> usize {
    let names = fs::read_dir(drive).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.starts_with("generation-")).count()
}

pub fn destroy_metadata(drive: &Path) {
    ["log", "runs"].into_iter().for_each(|dir| destroy(drive.join(dir)));
}

#[tokio::test]
async fn lost_majority_is_recovered_from_the_best_survivor_and_an_old_voter_is_fenced() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    testbed.form(&["one", "two", "three", "four", "five"], "/srv/disk", &[]);
    wait_for("there are five voters", || {
        let status: Option<Value> = serde_json::from_str(&testbed.run("one", "cairn status --json").0).ok();
        status.is_some_and(|status| status["metadata"]["voters"] == 5)
    });
    let (recover, disk) = (format!("cairn recover {CONFIG}"), testbed.path("five", "/srv/disk"));
    s3(&testbed, "two").make_bucket("films").await.ok();
    s3(&testbed, "two").put("films", "early", body(1)).await.ok();
    testbed.assert_fails(
        "five",
        &format!("{recover} --yes --json"),
        &["in use by another process", "stop the server first"],
    );
    testbed.kill("five");
    testbed.assert_fails("five", &format!("{recover} --yes --json"), &["has a quorum", "10.0.0.2:7000"]);

    // Only `two` survives with this object's row. `three` will return, and the others lose their metadata.
    s3(&testbed, "two").put("films", "late", body(2)).await.ok();
    assert_eq!(s3(&testbed, "two").get("films", "late").await.ok(), body(2));
    ["one", "three", "four"].into_iter().for_each(|machine| testbed.kill(machine));
    ["one", "four"].into_iter().for_each(|machine| destroy_metadata(&testbed.path(machine, "/srv/disk")));
    let plan = json(&mut testbed, "five", &format!("{recover} --dry-run"));
    assert_eq!(plan["source"], "the log of 10.0.0.2:7000", "{plan:#}");
    assert_eq!((plan["silent_voters"].as_array().unwrap().len(), &plan["committed"]), (3, &Value::Bool(false)));
    let (text, code) = testbed.run("five", &recover);
    assert!(code == 1 && text.contains("is lost") && text.contains("use --yes"), "{text}");
    assert_eq!(generations(&disk), 0);

    let done = json(&mut testbed, "five", &format!("{recover} --yes"));
    assert!(done["committed"] == true && done["without_consent"].is_null(), "{done:#}");
    testbed.assert_fails("five", &format!("{recover} --yes --json"), &["as soon as this node runs"]);
    ["five", "one", "four"].into_iter().for_each(|machine| testbed.start(machine));
    for _ in 0..2 {
        let text = testbed.start_expecting_failure("three");
        assert!(text.contains("may be newer") && text.contains("cairn recover rejoin"), "{text}");
    }
    testbed.assert_fails("three", &format!("{recover} --yes --json"), &["already recovered"]);
    let rejoined = json(&mut testbed, "three", &format!("cairn recover rejoin {CONFIG} --yes"));
    assert_eq!(rejoined["generation"], done["generation"]);
    testbed.start("three");

    // `two` consented to the recovery, so it has rejoined without a restart of its process.
    testbed.run_until_ok("two", "cairn recover status --wait");
    for (machine, (key, fill)) in [("two", ("early", 1)), ("three", ("late", 2))] {
        assert_eq!(s3(&testbed, machine).get("films", key).await.ok(), body(fill));
    }
    let old_log = || fs::read_dir(disk.join("log")).unwrap().count();
    assert!(old_log() > 0 && generations(&disk) == 1);
    let token = testbed.run_ok("five", "cairn node token");
    testbed.configure("six", "/srv/disk --peer-listen 10.0.0.6:7000", Some(token.trim()));
    testbed.start("six");
    testbed.run_until_ok("five", "cairn recover finish --yes");
    assert_recorded(&testbed.run_ok("five", trail::COMMAND_LINE), "POST recovery/finish", "finished the recovery");
    wait_for("the old log is deleted", || old_log() == 0);
}

#[tokio::test]
async fn recovery_copies_the_log_of_a_peer_that_has_lost_one_of_two_drives() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    testbed.form(&["one", "two", "three"], "/srv/disk-1 /srv/disk-2", &[]);
    testbed.kill("three");
    s3(&testbed, "one").make_bucket("late").await.ok();
    s3(&testbed, "one").put("late", "empty", Bytes::new()).await.ok();
    ["one", "two"].into_iter().for_each(|machine| testbed.kill(machine));
    for machine in ["one", "two"] {
        destroy(testbed.path(machine, "/srv/disk-2"));
        // With its witness, the node would continue on the other drive.
        fs::remove_file(witness(&testbed.path(machine, "/etc/cairn"))).unwrap();
        testbed.start_without_waiting(machine);
    }
    let recover = format!("cairn recover {CONFIG}");
    testbed.run_until_ok("three", &format!("{recover} --dry-run --json | grep -c '\"term\"' | grep -x 3"));
    testbed.run_until_ok("three", &format!("{recover} --yes"));
    testbed.start("three");
    assert_eq!(s3(&testbed, "three").get("late", "empty").await.ok(), Bytes::new());
}

#[tokio::test]
async fn drill_on_copies_of_a_cluster_leaves_production_running() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    let machines = ["one", "two", "three"];
    testbed.form(&machines, "/srv/disk", &[]);
    s3(&testbed, "one").make_bucket("films").await.ok();
    s3(&testbed, "one").put("films", "shared", body(1)).await.ok();
    for machine in machines {
        testbed.stop(machine);
        testbed.run_ok("drill", &format!("cp -a --sparse=always ../{machine}/srv'/disk' /srv/{machine}"));
        testbed.start(machine);
    }
    testbed.run_ok("drill", "mkdir -p /etc/cairn && cp -a ../one/etc'/cairn'/c*.json /etc/cairn");
    let drives = machines.map(|machine| testbed.path("drill", &format!("/srv/{machine}")));
    let state = testbed.path("drill", "/etc/cairn");
    let addresses = testbed.address("listen = '10.0.0.9:9000'\npeers = ['10.0.0.2:7000', '10.0.0.3:7000']");
    fs::write(state.join("node.toml"), format!("drives = {drives:?}\nstate = {state:?}\n{addresses}")).unwrap();

    testbed.run_ok("drill", &format!("cairn recover {CONFIG} --drill --yes"));
    testbed.start("drill");
    assert_eq!(s3(&testbed, "drill").get("films", "shared").await.ok(), body(1));
    s3(&testbed, "drill").put("films", "shared", body(2)).await.ok();
    let report = testbed.run_ok("drill", "cairn recover status --wait");
    assert!(report.contains("DRILL") && report.contains("all are readable"), "{report}");
    testbed.stop("drill");
    testbed.assert_fails("drill", &format!("cairn recover {CONFIG} --yes --json"), &["is a copy"]);
    for machine in machines {
        s3(&testbed, machine).put("films", machine, body(3)).await.ok();
        assert_eq!(s3(&testbed, machine).get("films", "shared").await.ok(), body(1));
    }
}

/// A standalone server on the six drives of machine `one`.
fn standalone(testbed: &Testbed) -> (Launch, Vec<PathBuf>) {
    let drives: Vec<PathBuf> = (1..=6).map(|number| testbed.path("one", &format!("/srv/disk-{number}"))).collect();
    (Launch::server(CAIRN, &testbed.path("one", "/etc/cairn"), &drives).args(FAST_BACKUPS), drives)
}

#[tokio::test]
async fn restore_returns_to_an_earlier_index_with_the_cluster_secret() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let (launch, drives) = standalone(&testbed);
    let server = launch.start();
    let root_key = server.credentials();
    testbed.run_ok("one", "cairn backup enable /srv/backup --no-data --key-file /srv/key");
    server.s3().make_bucket("films").await.ok();
    server.s3().put("films", "kept", body(1)).await.ok();
    let index = json(&mut testbed, "one", "cairn backup status --wait")["last_change_index"].clone();
    server.s3().delete("films", "kept").await.ok();
    server.s3().put("films", "later", body(2)).await.ok();
    testbed.run_until_ok("one", "cairn backup status --wait");
    let launch = server.kill();
    destroy(testbed.path("one", "/etc/cairn"));

    let settings = "'/srv/disk-{1..6}' --state /etc/cairn";
    testbed.assert_fails(
        "one",
        &format!("cairn recover {settings} --yes"),
        &["--accept-loss", "--scan", "cairn restore"],
    );
    fs::write(testbed.path("one", "/srv/other"), "ab".repeat(32)).unwrap();
    let restore = format!("cairn restore {settings} --from /srv/backup --yes --to {index} --key-file");
    testbed.assert_fails("one", &format!("{restore} /srv/other --json"), &["another key"]);
    assert!(generations(&drives[0]) == 0 && !testbed.path("one", "/etc/cairn").exists());
    // The second restore replaces the first.
    for _ in 0..2 {
        let done = json(&mut testbed, "one", &format!("{restore} /srv/key"));
        assert!(done["index"] == index && done["warnings"].to_string().contains("goes further"), "{done:#}");
    }

    let server = launch.start();
    assert_eq!(server.credentials(), root_key);
    assert_eq!(server.s3().get("films", "kept").await.ok(), body(1));
    assert_eq!(server.s3().get("films", "later").await.status(), Some(404));
    server.s3().put("films", "new", body(3)).await.ok();
    drop(server.kill());
    testbed.run_ok("one", &format!("cairn node convert {settings} --peer-listen 10.0.0.1:7000"));
    testbed.start("one");
    assert_eq!(s3(&testbed, "one").get("films", "new").await.ok(), body(3));
}

#[tokio::test]
async fn scan_recovers_a_standalone_server_from_k_drives_and_no_key() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let (launch, drives) = standalone(&testbed);
    let server = launch.start();
    server.s3().make_bucket("films").await.ok();
    server.s3().put("films", "kept", body(1)).await.ok();
    testbed.run_until_ok("one", "cairn backup status --wait");
    let launch = server.kill();
    drives.iter().for_each(|drive| destroy_metadata(drive));
    [&drives[0], &drives[1], &testbed.path("one", "/etc/cairn")].into_iter().for_each(destroy);

    let scan = "cairn recover --state /etc/cairn --yes --scan";
    testbed.assert_fails(
        "one",
        &format!("{scan} '/srv/disk-{{4..6}}' --json"),
        &["3 drives scanned", "unreadable stripe"],
    );
    let text = testbed.run_ok("one", &format!("{scan} '/srv/disk-{{1..6}}'"));
    assert!(text.contains("not scanned: /srv/disk-1") && text.contains("a new root key"), "{text}");
    let server = launch.start();
    assert_eq!(server.s3().get("films", "kept").await.ok(), body(1));
    server.s3().put("films", "new", body(2)).await.ok();
}

#[tokio::test]
async fn drive_that_was_lost_at_the_recovered_index_returns_to_service() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let (launch, drives) = standalone(&testbed);
    let server = launch.args(&["--grace-seconds", "1"]).start();
    server.s3().make_bucket("films").await.ok();
    server.s3().put("films", "kept", body(1)).await.ok();
    let (launch, away) = (server.kill(), home.path().join("away"));
    fs::rename(&drives[2], &away).unwrap();
    let server = launch.start();
    testbed.run_until_ok("one", "cairn drive ls | grep 'disk-3 .* lost '");
    testbed.run_until_ok("one", "cairn backup status --wait");
    let launch = server.kill();
    fs::rename(&away, &drives[2]).unwrap();
    drives.iter().for_each(|drive| destroy_metadata(drive));

    testbed.run_ok("one", "cairn recover --state /etc/cairn --yes --scan '/srv/disk-{1..6}'");
    let server = launch.start();
    testbed.run_until_ok("one", "cairn drive ls | grep 'disk-3 .* active '");
    assert!(
        server.cli(&["log", "tail", "--all"]).0.contains("SetDriveState"),
        "the drive must have been lost after the recovery"
    );
    assert_eq!(server.s3().get("films", "kept").await.ok(), body(1));
}

#[tokio::test]
async fn scan_reads_running_and_stopped_nodes_and_needs_no_cluster_file() {
    const MACHINES: [&str; 3] = ["one", "two", "three"];
    if !crate::long() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    testbed.form(&MACHINES, "/srv/disk-1 /srv/disk-2", FAST_BACKUPS);
    s3(&testbed, "one").make_bucket("films").await.ok();
    s3(&testbed, "one").put("films", "kept", body(1)).await.ok();
    testbed.run_until_ok("one", "cairn backup status --wait");
    MACHINES.into_iter().for_each(|machine| testbed.kill(machine));
    for (machine, disk) in MACHINES.into_iter().flat_map(|machine| [(machine, 1), (machine, 2)]) {
        destroy_metadata(&testbed.path(machine, &format!("/srv/disk-{disk}")));
    }

    ["one", "two"].into_iter().for_each(|machine| testbed.start_without_waiting(machine));
    testbed.run_until_ok("three", &format!("cairn recover {CONFIG} --dry-run --scan | grep '6 drives scanned'"));
    testbed.assert_fails("three", &format!("cairn recover {CONFIG} --yes --json"), &["its log is lost", "--scan"]);
    for (machine, file) in MACHINES.into_iter().flat_map(|it| [(it, "cluster.json"), (it, "credentials.json")]) {
        fs::remove_file(testbed.path(machine, "/etc/cairn").join(file)).unwrap();
    }
    testbed.assert_fails("three", &format!("cairn recover {CONFIG} --yes --json --scan"), &["cannot be asked"]);
    ["one", "two"].into_iter().for_each(|machine| testbed.kill(machine));

    let done =
        json(&mut testbed, "three", "cairn recover --state /etc/cairn --yes --scan ../one/sr?/disk-* ../t*/sr?/disk-*");
    assert!(done["scan"]["drives"] == 6 && done["next_steps"].to_string().contains("--accept-new-secret"), "{done:#}");
    let file = |name: &str, text: &str| {
        fs::write(testbed.path("one", name), text).unwrap();
        testbed.path("one", name).display().to_string()
    };
    let (secret, access_key) = (file("secret", &"new secret ".repeat(4)), file("access", "recovered"));
    let (secret, secret_key) = (["--cluster-secret-file", &secret], file("key", "recovered-secret"));
    let root_key =
        ["--accept-new-secret", "--root-access-key-file", &access_key, "--root-secret-key-file", &secret_key];
    testbed.start_with("one", &[&secret[..], &root_key].concat());
    ["two", "three"].into_iter().for_each(|machine| testbed.start_with(machine, &secret));
    assert_eq!(s3(&testbed, "three").get("films", "kept").await.ok(), body(1));
}
