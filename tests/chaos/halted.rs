//! A log entry whose application panics: the nodes stay up and name it, and the command that they print continues without it.

use std::path::Path;

use bytes::Bytes;
use cairn_harness::s3::unsigned;
use cairn_harness::server::Launch;
use cairn_harness::{S3, Testbed};

use crate::CAIRN;
use crate::recover::{FAST_BACKUPS, body, s3, wait_for};

const BUG: (&str, &str) = ("CAIRN_TEST_PANIC_ON_KEY", "poison");

const MACHINES: [&str; 3] = ["one", "two", "three"];

const CONFIG: &str = "--config /etc/cairn/node.toml --yes";

const STANDALONE: &str = "'/srv/disk-{1..3}' --state /etc/cairn --yes";

fn testbed_with_bug(home: &Path) -> Testbed {
    let mut testbed = Testbed::new(CAIRN, home).with_grace(600);
    testbed.env.push(BUG);
    testbed
}

fn standalone(testbed: &Testbed) -> Launch {
    let drives = [1, 2, 3].map(|number| testbed.path("one", &format!("/srv/disk-{number}")));
    Launch::server(CAIRN, &testbed.path("one", "/etc/cairn"), &drives)
}

fn quoted(text: &str, start: &str) -> Option<String> {
    text.split('`').find(|part| part.starts_with(start)).map(str::to_owned)
}

/// The command that `cairn status` and `cairn doctor` advise, once they name the entry.
fn advice(testbed: &mut Testbed, machine: &str) -> String {
    let [status, doctor] = ["cairn status", "cairn doctor"].map(|command| {
        let mut result = (String::new(), 0);
        wait_for("the entry is named", || {
            result = testbed.run(machine, command);
            result.0.contains("has halted, because applying log entry")
        });
        let (text, code) = result;
        assert!(code != 0 && !text.starts_with("SAFE"), "{text}");
        quoted(&text, "cairn recover --before").unwrap_or_else(|| panic!("{text}"))
    });
    assert_eq!(status, doctor);
    status
}

/// Waits until the node has replayed its log. Before that, another node serves `cairn status`, and stopping the node counts as a
/// crash.
fn wait_for_replay(testbed: &mut Testbed, machine: &str) {
    wait_for("the node has replayed its log", || {
        let (health, _) = testbed.run(machine, "cairn health");
        health.contains("has halted") || health.contains("quorum")
    });
}

fn assert_refused(testbed: &mut Testbed, machine: &str, command: &str, reason: &str) -> String {
    let (text, code) = testbed.run(machine, command);
    assert!(code == 1 && text.contains(reason), "{command}: {text}");
    text
}

async fn write_kept(s3: &S3) {
    s3.make_bucket("films").await.ok();
    s3.put("films", "kept", body(1)).await.ok();
}

async fn assert_continues(s3: &S3) {
    assert!(s3.get("films", "kept").await.ok() == body(1));
    assert_eq!(s3.get("films", "poison").await.status(), Some(404));
    s3.put("films", "new", body(3)).await.ok();
}

async fn halt_and_continue(mut testbed: Testbed, launch: Launch, settings: &str) {
    let server = launch.env(BUG.0, BUG.1).start();
    write_kept(&server.s3()).await;
    assert!(!server.s3().put("films", "poison", body(2)).await.is_success());
    let command = advice(&mut testbed, "one");
    let server = server.kill().start();
    assert_eq!(advice(&mut testbed, "one"), command);
    for (check, status) in [("live", 200), ("ready", 503)] {
        let url = format!("{}/health/{check}", server.endpoint());
        assert_eq!(unsigned("GET", &url, Bytes::new()).await.status(), Some(status));
    }
    let (launch, _) = server.stop();

    assert_refused(
        &mut testbed,
        "one",
        &format!("cairn recover --before 3 --accept-loss {settings}"),
        "the entry that panics is",
    );
    assert!(testbed.run_ok("one", &format!("{command} {settings}")).contains("no acknowledged change is lost"));
    let server = launch.start();
    assert_continues(&server.s3()).await;
    testbed.run_until_ok("one", "cairn recover salvage saved && find saved -name 'poison*' | grep .");
    testbed.run_until_ok("one", "cairn recover finish --yes");
    testbed.run_ok("one", "head -n 1 /etc/cairn/dropped-*.jsonl | grep key=poison");
}

#[tokio::test]
async fn standalone_server_continues_before_an_entry_that_panics() {
    let home = tempfile::tempdir().unwrap();
    let testbed = testbed_with_bug(home.path());
    let launch = standalone(&testbed);
    halt_and_continue(testbed, launch, STANDALONE).await;
}

#[tokio::test]
async fn dev_server_continues_before_an_entry_that_panics() {
    if !crate::long() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let testbed = testbed_with_bug(home.path());
    let launch = Launch::dev(CAIRN, &testbed.path("one", "/etc/cairn"));
    halt_and_continue(testbed, launch, "/etc/cairn/drive-* --state /etc/cairn --yes").await;
}

#[tokio::test]
async fn entry_that_another_release_has_applied_is_dropped_only_with_accept_loss() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = testbed_with_bug(home.path());
    let fixed = standalone(&testbed);
    let broken = fixed.clone().env(BUG.0, BUG.1);
    let server = broken.start();
    write_kept(&server.s3()).await;
    assert!(!server.s3().put("films", "poison", body(2)).await.is_success());
    let command = format!("{} {STANDALONE}", advice(&mut testbed, "one"));
    server.stop();

    // The fixed server applies the entry and is killed, so the record which says that the node halted before that entry is stale.
    let server = fixed.start();
    assert!(server.s3().get("films", "poison").await.ok() == body(2));
    server.s3().put("films", "later", body(2)).await.ok();
    server.kill();
    broken.start().stop();
    assert_refused(&mut testbed, "one", &command, "this node may have applied it");
    testbed.run_ok("one", &format!("{command} --accept-loss && grep key=later /etc/cairn/dropped-*.jsonl"));
    assert_continues(&broken.start().s3()).await;
}

#[tokio::test]
async fn restore_names_the_point_before_an_entry_that_panics() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = testbed_with_bug(home.path());
    let server = standalone(&testbed).args(FAST_BACKUPS).start();
    write_kept(&server.s3()).await;
    testbed.run_ok("one", "cairn backup enable /srv/backup --no-data --key-file key && cairn backup status --wait");
    server.s3().put("films", "poison", body(2)).await.ok();
    testbed.run_ok("one", "cairn backup status --wait");
    let launch = server.kill();
    let restore = format!("cairn restore {STANDALONE} --from /srv/backup --key-file key");
    let refusal = assert_refused(&mut testbed, "one", &restore, "panicked: injected fault");
    testbed.run_ok("one", &format!("{restore} {}", quoted(&refusal, "--to").unwrap()));
    assert_continues(&launch.env(BUG.0, BUG.1).start().s3()).await;
}

#[tokio::test]
async fn cluster_continues_before_an_entry_that_panics() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = testbed_with_bug(home.path());
    testbed.form(&MACHINES, "/srv/disk", &[]);
    write_kept(&s3(&testbed, "one")).await;
    testbed.stop("three");
    assert!(!s3(&testbed, "one").put("films", "poison", "small".into()).await.is_success());
    let command = format!("{} {CONFIG}", advice(&mut testbed, "one"));
    wait_for_replay(&mut testbed, "one");
    testbed.stop("one");
    assert_refused(&mut testbed, "one", &command, "10.0.0.3:7000 is down");

    // Nodes that do not yet know that the entry is committed still form a quorum, until one of them learns it and halts.
    testbed.start_without_waiting("one");
    testbed.start_without_waiting("three");
    wait_for("two nodes have halted", || {
        MACHINES.iter().filter(|machine| testbed.run(machine, "cairn health").0.contains("has halted")).count() >= 2
    });
    advice(&mut testbed, "three");
    for machine in MACHINES {
        wait_for_replay(&mut testbed, machine);
    }
    testbed.stop("three");
    testbed.run_ok("three", &command);
    testbed.start("three");
    for machine in MACHINES {
        testbed.run_until_ok(machine, "cairn health");
    }
    for machine in MACHINES {
        assert_continues(&s3(&testbed, machine)).await;
    }
    testbed.run_until_ok("one", "cairn recover finish --yes");
}

#[tokio::test]
async fn node_that_halts_alone_is_named_and_rejoins() {
    if !crate::long() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    testbed.form(&MACHINES, "/srv/disk", &[]);
    write_kept(&s3(&testbed, "one")).await;
    testbed.stop("three");
    s3(&testbed, "one").put("films", "poison", "small".into()).await.ok();
    testbed.env.push(BUG);
    testbed.start("three");
    testbed.run_until_ok("one", "! cairn status >status && grep '10.0.0.3:7000 has halted' status");
    testbed.run_until_ok("one", "(cairn doctor; true) | grep 'cairn recover rejoin'");
    let (health, _) = testbed.run("three", "cairn health");
    let command = format!("{} {CONFIG}", quoted(&health, "cairn recover --before").expect(&health));
    testbed.stop("three");
    assert_refused(&mut testbed, "three", &format!("{command} --accept-loss"), "the cluster has a quorum");
    testbed.stop("two");
    assert_refused(&mut testbed, "three", &command, "10.0.0.1:7000 may have applied it");

    testbed.env.clear();
    testbed.start("two");
    testbed.run_ok("three", &format!("{}={} cairn recover rejoin {CONFIG}", BUG.0, BUG.1));
    testbed.start("three");
    assert_eq!(s3(&testbed, "three").get("films", "poison").await.ok(), "small");
}
