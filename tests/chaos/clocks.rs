//! Real processes whose wall clocks are wrong, and the commands that repair the log's time.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::format::timestamp;
use cairn_core::clock::SystemClock;
use cairn_core::{Clock as _, WallTime};
use cairn_harness::server::{Launch, Server};
use cairn_harness::{Cluster, S3, Testbed};
use tempfile::TempDir;

use crate::CAIRN;
use crate::recover::FAST_BACKUPS;

const DAY: i64 = 86_400;
const YEAR: i64 = 365 * DAY;

const WEEK_OF_COMPLIANCE: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
                                  <Mode>COMPLIANCE</Mode><Days>7</Days></DefaultRetention></Rule></ObjectLockConfiguration>";

/// A machine on which the servers' wall clock can be set. Commands and clients keep the true time.
struct Machine {
    testbed: Testbed,
    offset: File,
    home: TempDir,
}

impl Machine {
    fn new(offset_seconds: i64) -> Self {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join("clock.c"), include_str!("network/clock.c")).unwrap();
        let compiled =
            Command::new("cc").args(["-shared", "-fPIC", "-o", "clock.so", "clock.c"]).current_dir(&home).status();
        assert!(compiled.unwrap().success());
        let offset = File::create(home.path().join("offset")).unwrap();
        let machine = Self { testbed: Testbed::new(CAIRN, home.path()), offset, home };
        machine.set_clock(offset_seconds);
        machine
    }

    fn set_clock(&self, offset_seconds: i64) {
        self.offset.write_all_at(&offset_seconds.to_ne_bytes(), 0).unwrap();
    }

    fn with_clock(&self, launch: Launch) -> Launch {
        let path = |name| self.home.path().join(name).display().to_string();
        launch.env("LD_PRELOAD", &path("clock.so")).env("CLOCK_OFFSET_FILE", &path("offset"))
    }

    fn start(&self) -> Server {
        let drives = [1, 2, 3].map(|number| self.testbed.path("one", &format!("/srv/disk-{number}")));
        self.with_clock(Launch::server(CAIRN, &self.testbed.path("one", "/etc/cairn"), &drives))
            .args(FAST_BACKUPS)
            .start()
    }

    /// Checks that the status reports and `cairn doctor` advise `command`, runs it, and checks that the advice is gone.
    fn follow_advice(&mut self, command: &str) {
        let reports = ["cairn status", "cairn doctor", "cairn raft status"];
        self.testbed.run_ok("one", &format!("{command} --dry-run"));
        for report in reports {
            let (text, _) = self.testbed.run("one", report);
            assert!(text.contains(&format!("`{command}`")), "{report}: {text}");
        }
        self.testbed.run_ok("one", &format!("{command} --yes"));
        for report in reports {
            let (text, _) = self.testbed.run("one", report);
            assert!(!text.contains("confirm-clock"), "{report}: {text}");
        }
    }

    /// Runs a command that must refuse a time because a clock was wrong. Returns the later log index that the error suggests.
    fn later_index(&mut self, command: &str) -> String {
        let (text, code) = self.testbed.run("one", command);
        assert!(code != 0 && text.contains("a clock was wrong"), "{text}");
        text.split(" for that after").next().unwrap().rsplit(' ').next().unwrap().trim_end_matches('`').to_owned()
    }
}

fn in_seconds(seconds: i64) -> String {
    timestamp(WallTime(SystemClock::start().wall().0.saturating_add_signed(seconds * 1000)))
}

async fn make_locked_bucket(s3: &S3) {
    s3.request("PUT", "/locked", "", &[("x-amz-bucket-object-lock-enabled", "true")], Bytes::new()).await.ok();
    s3.request("PUT", "/locked", "object-lock=", &[], WEEK_OF_COMPLIANCE.into()).await.ok();
}

/// Returns the query that names the new version.
async fn put_locked(s3: &S3, headers: &[(&str, &str)]) -> String {
    let response = s3.exchange("PUT", "/locked/key", "", headers, Bytes::new()).await.unwrap();
    assert!(response.status().is_success(), "{response:?}");
    format!("versionId={}", response.headers()["x-amz-version-id"].to_str().unwrap())
}

async fn delete(s3: &S3, version: &str) -> Option<u16> {
    s3.request("DELETE", "/locked/key", version, &[], Bytes::new()).await.status()
}

async fn assert_retained_until(s3: &S3, version: &str, seconds: i64) {
    let response = s3.exchange("HEAD", "/locked/key", version, &[], Bytes::new()).await.unwrap();
    let until = response.headers()["x-amz-object-lock-retain-until-date"].to_str().unwrap().to_owned();
    let expected = in_seconds(seconds - 600)..in_seconds(seconds + 600);
    assert!(expected.contains(&until), "retained until {until} instead of {expected:?}");
}

#[tokio::test]
async fn lock_holds_after_a_first_start_a_year_ahead() {
    let mut machine = Machine::new(YEAR);
    let server = machine.start();
    machine.set_clock(0);
    let (s3, until) = (server.s3(), in_seconds(90 * DAY));
    make_locked_bucket(&s3).await;
    let version =
        put_locked(&s3, &[("x-amz-object-lock-mode", "COMPLIANCE"), ("x-amz-object-lock-retain-until-date", &until)])
            .await;
    assert_eq!(delete(&s3, &version).await, Some(403));
    machine.follow_advice("cairn raft confirm-clock");
    assert_eq!(delete(&s3, &version).await, Some(403));
    assert_retained_until(&s3, &put_locked(&s3, &[]).await, 7 * DAY).await;
}

#[tokio::test]
async fn gap_after_a_first_start_a_year_behind_needs_its_cause() {
    for (cause, status) in [("--was-behind", 403), ("--was-off", 204)] {
        let mut machine = Machine::new(-YEAR);
        let server = machine.start();
        let early = server.s3().with_clock_offset(-YEAR);
        make_locked_bucket(&early).await;
        let version = put_locked(&early, &[]).await;
        let launch = server.kill();
        machine.set_clock(0);
        let server = launch.start();
        machine.testbed.assert_fails("one", "cairn raft confirm-clock", &["would end early", cause]);
        machine.follow_advice(&format!("cairn raft confirm-clock {cause}"));
        assert_eq!(delete(&server.s3(), &version).await, Some(status));
        if status == 403 {
            assert_retained_until(&server.s3(), &version, 7 * DAY).await;
        }
    }
}

#[tokio::test]
async fn healthy_server_that_was_off_for_a_day_says_nothing() {
    let mut machine = Machine::new(0);
    let server = machine.start();
    machine.testbed.run_ok("one", "cairn backup enable /srv/backup --key-file /srv/key");
    let receiver = crate::alerts::Receiver::add(|args| server.cli(args));
    // The server is killed before this change has reached a restore point.
    server.s3().make_bucket("films").await.ok();
    let launch = server.kill();
    machine.set_clock(DAY);
    let server = launch.start();
    receiver.wait_for_two_heartbeats();
    assert_eq!(receiver.messages(), [""; 0]);
    let status = server.s3().with_clock_offset(DAY).get(".cairn", "v1/status").await.ok();
    let status: cairn_admin_api::api::status::ClusterStatus = serde_json::from_slice(&status).unwrap();
    assert_eq!((status.clock.warning(), status.verdict().lapses), (None, Vec::new()));
}

#[tokio::test]
async fn write_after_a_step_of_all_clocks_is_not_backdated() {
    let machine = Machine::new(0);
    let cluster = Cluster::from_launch(machine.with_clock(Launch::dev(CAIRN, &machine.home.path().join("dev"))), 3);
    crate::recover::wait_for("there are three voters", || cluster.status()["metadata"]["voters"] == 3);
    let leader = cluster.leader();
    let follower = cluster.nodes().into_iter().find(|node| *node != leader).unwrap();
    let s3 = cluster.s3(&follower);
    make_locked_bucket(&s3).await;
    machine.set_clock(30 * DAY);
    let resumed = s3.clone().with_clock_offset(30 * DAY);
    assert_retained_until(&resumed, &put_locked(&resumed, &[]).await, 37 * DAY).await;

    machine.set_clock(0);
    let (text, code) = cluster.cli_on(&follower, &["raft", "confirm-clock", "--yes"]);
    assert!(code == 0 && text.contains("set back by"), "{text}");
    assert_retained_until(&s3, &put_locked(&s3, &[]).await, 7 * DAY).await;
}

#[tokio::test]
async fn rewind_and_restore_refuse_a_time_that_a_wrong_clock_has_obscured() {
    let mut machine = Machine::new(0);
    let server = machine.start();
    server.s3().make_bucket("films").await.ok();
    machine.testbed.run_ok(
        "one",
        "cairn bucket history films --window 7d && cairn backup enable /srv/backup --no-data --key-file /srv/key",
    );
    machine.testbed.run_until_ok("one", "cairn backup status --wait");
    machine.set_clock(YEAR);
    server.s3().with_clock_offset(YEAR).put("films", "ahead", Bytes::new()).await.ok();
    machine.set_clock(0);
    let server = server.kill().start();
    server.s3().put("films", "held", Bytes::new()).await.ok();
    let obscured = in_seconds(0);
    let index = machine.later_index(&format!("cairn bucket rewind films --to {obscured} --yes --wait"));
    machine.testbed.run_ok("one", &format!("cairn bucket rewind films --to {index} --yes --wait"));
    server.s3().get("films", "held").await.ok();

    machine.follow_advice("cairn raft confirm-clock");
    server.s3().put("films", "repaired", Bytes::new()).await.ok();
    let clear = in_seconds(0);
    machine.testbed.run_until_ok("one", "cairn backup status --wait");
    server.s3().put("films", "later", Bytes::new()).await.ok();
    machine.testbed.run_until_ok("one", "cairn backup status --wait");
    let launch = server.kill();
    let restore =
        "cairn restore '/srv/disk-{1..3}' --state /etc/cairn --from /srv/backup --key-file /srv/key --yes --to";
    let index = machine.later_index(&format!("{restore} {obscured}"));
    machine.testbed.run_ok("one", &format!("{restore} {index}"));
    machine.testbed.run_ok("one", &format!("{restore} {clear}"));
    let server = launch.start();
    for (key, status) in [("held", 200), ("repaired", 200), ("later", 404)] {
        assert_eq!(server.s3().get("films", key).await.status(), Some(status), "{key}");
    }
}

#[tokio::test]
async fn replica_gets_the_corrected_retention() {
    let mut machine = Machine::new(-YEAR);
    let server = machine.start();
    let replica = machine.with_clock(Launch::dev(CAIRN, &machine.home.path().join("replica"))).start();
    let early = server.s3().with_clock_offset(-YEAR);
    let early_replica = replica.s3().with_clock_offset(-YEAR);
    make_locked_bucket(&early).await;
    make_locked_bucket(&early_replica).await;
    put_locked(&early, &[]).await;
    let key = replica.credentials();
    let url = format!("{}/locked", replica.endpoint().trim_end_matches('/'));
    let target =
        serde_json::json!({"name": "copy", "kind": "s3", "url": url, "user": key.access_key, "secret": key.secret_key});
    early.post_admin("targets", &target).await;
    let rules = "<ReplicationConfiguration><Role/><Rule><Status>Enabled</Status><Prefix/><Destination>\
                 <Bucket>arn:aws:s3:::copy</Bucket></Destination></Rule></ReplicationConfiguration>";
    early.request("PUT", "/locked", "replication=", &[], rules.into()).await.ok();
    let replicated = async {
        loop {
            let head = early_replica.exchange("HEAD", "/locked/key", "", &[], Bytes::new()).await.unwrap();
            if let Some(version) = head.headers().get("x-amz-version-id") {
                break format!("versionId={}", version.to_str().unwrap());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let version = tokio::time::timeout(Duration::from_secs(120), replicated).await.unwrap();

    let (launch, _) = server.stop();
    machine.set_clock(0);
    let _server = launch.start();
    machine.testbed.run_ok("one", "cairn raft confirm-clock --was-behind --yes && cairn replication status --wait");
    assert_retained_until(&replica.s3(), &version, 7 * DAY).await;
    machine.testbed.run_ok("one", "cairn replication verify locked copy --wait");
}

#[tokio::test]
async fn replica_is_compared_after_a_day_and_left_unchanged() {
    let machine = Machine::new(-2 * DAY);
    let server = machine.start();
    let replica = machine.with_clock(Launch::dev(CAIRN, &machine.home.path().join("replica"))).start();
    let early = server.s3().with_clock_offset(-2 * DAY);
    let early_replica = replica.s3().with_clock_offset(-2 * DAY);
    early.make_bucket("data").await.ok();
    early_replica.make_bucket("data").await.ok();
    early_replica.put("data", "extra", "text".into()).await.ok();
    let key = replica.credentials();
    let url = format!("{}/data", replica.endpoint().trim_end_matches('/'));
    let target =
        serde_json::json!({"name": "copy", "kind": "s3", "url": url, "user": key.access_key, "secret": key.secret_key});
    early.post_admin("targets", &target).await;
    let rules = "<ReplicationConfiguration><Role/><Rule><Status>Enabled</Status><Prefix/><Destination>\
                 <Bucket>arn:aws:s3:::copy</Bucket></Destination></Rule></ReplicationConfiguration>";
    early.request("PUT", "/data", "replication=", &[], rules.into()).await.ok();
    let compared = async |s3: &S3, is_daily: bool| loop {
        let page = s3.request("GET", "/.cairn/v1/consumers", "", &[], Bytes::new()).await.ok();
        let pass = serde_json::from_slice::<serde_json::Value>(&page).unwrap()["consumers"][0]["comparison"].take();
        if pass["finished"] == true && pass["requested"] == is_daily {
            break pass;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    tokio::time::timeout(Duration::from_secs(120), compared(&early, false)).await.unwrap();

    let (launch, _) = server.stop();
    machine.set_clock(0);
    let server = launch.start();
    let daily = tokio::time::timeout(Duration::from_secs(120), compared(&server.s3(), true)).await.unwrap();
    assert_eq!(daily["extra"], 1, "{daily}");
    assert_eq!(replica.s3().get("data", "extra").await.ok(), "text");
}

#[tokio::test]
async fn migration_finds_a_late_write_to_a_source_whose_clock_was_behind() {
    let machine = Machine::new(-600);
    let (old, new) = (machine.start(), Launch::dev(CAIRN, &machine.home.path().join("new")).start());
    old.s3().make_bucket("data").await.ok();
    let key = old.credentials();
    let target = serde_json::json!({
        "name": "old", "kind": "s3", "url": old.endpoint(), "user": key.access_key, "secret": key.secret_key,
    });
    new.s3().post_admin("targets", &target).await;
    assert_eq!(new.cli_async(&["migrate", "start", "old", "--yes", "--wait"]).await.1, 0);
    for server in [&new, &old] {
        server.s3().put("data", "key", Bytes::new()).await.ok();
    }
    machine.set_clock(0);
    let (text, code) = new.cli_async(&["migrate", "verify", "--wait"]).await;
    assert!(code == 3 && text.contains("1 different"), "{text}");
}
