//! Drills, clones and repeated recoveries that share one external backup, and restore points whose data is gone.

use std::path::PathBuf;

use cairn_harness::server::Launch;
use cairn_harness::trail::{self, assert_recorded};
use cairn_harness::{Server, Testbed};
use serde_json::Value;

use super::{catch_up, expect, files, run, status, wait_for};
use crate::CAIRN;
use crate::recover::{FAST_BACKUPS, body, destroy_metadata};

const SETTINGS: &str = "'/srv/disk-{1..3}' --state /etc/cairn";

/// The machines `real` and `copy`, and the backup of `real`.
struct Site {
    testbed: Testbed,
    home: tempfile::TempDir,
}

impl Site {
    /// The server has the object `shared`, and has backed it up.
    async fn new(window: &str) -> (Self, Server) {
        let home = tempfile::tempdir().unwrap();
        let mut site = Self { testbed: Testbed::new(CAIRN, home.path()), home };
        let server = site.launch("real").start();
        let enable =
            format!("cairn backup enable {} --key-file ../key --no-data --window {window}", site.backup().display());
        site.testbed.run_ok("real", &enable);
        server.s3().make_bucket("films").await.ok();
        put(&server, "shared").await;
        catch_up(&server);
        (site, server)
    }

    fn backup(&self) -> PathBuf {
        self.home.path().join("backup")
    }

    fn drives(&self, machine: &str) -> [PathBuf; 3] {
        [1, 2, 3].map(|number| self.testbed.path(machine, &format!("/srv/disk-{number}")))
    }

    fn launch(&self, machine: &str) -> Launch {
        let launch = Launch::server(CAIRN, &self.testbed.path(machine, "/etc/cairn"), &self.drives(machine));
        launch.args(FAST_BACKUPS).args(&["--metrics", "127.0.0.1:0"])
    }

    fn stop_and_copy(&mut self, server: Server) {
        server.stop();
        self.testbed.run_ok("real", "cp -a --sparse=always . ../copy");
    }

    fn restore(&mut self, machine: &str, flags: &str) -> (String, i32) {
        self.testbed.run(machine, &format!("cairn restore {SETTINGS} --from ../backup --key-file ../key {flags}"))
    }
}

async fn put(server: &Server, key: &str) {
    server.s3().put("films", key, body(1)).await.ok();
}

async fn assert_has_only(server: &Server, present: &str, absent: &str) {
    for key in ["shared", present] {
        assert!(server.s3().get("films", key).await.ok() == body(1), "{key}");
    }
    assert_eq!(server.s3().get("films", absent).await.status(), Some(404));
}

/// Waits for two rounds of the backup on the drives. The external backup has the same interval, so it has then had a round too.
async fn put_for_two_rounds(server: &Server, key: &str) {
    for _ in 0..2 {
        put(server, key).await;
        wait_for("the backup on the drives is current", || !status(server)[0].pending);
    }
}

#[tokio::test]
async fn rehearsal_leaves_the_backup_to_production() {
    let (mut site, server) = Site::new("1d").await;
    site.stop_and_copy(server);
    let before = files(&site.backup());
    expect(site.restore("copy", "--yes"), 0, "Recovered");
    let copy = site.launch("copy").start();
    put_for_two_rounds(&copy, "rehearsed").await;
    assert!(files(&site.backup()) == before, "the unfinished recovery has written to the backup");
    expect(run(&copy, "status --wait"), 3, "before `cairn recover finish`");
    expect(run(&copy, "take-over --yes"), 1, "run `cairn recover finish` first");
    copy.kill();

    expect(site.restore("copy", "--yes --drill"), 0, "It cannot be finished");
    let copy = site.launch("copy").start();
    assert_has_only(&copy, "shared", "rehearsed").await;
    expect(site.testbed.run("copy", "cairn recover status --wait"), 0, "DRILL");
    let enable = format!("backup enable {} --key-file ../key", site.backup().display());
    for command in ["recover finish --yes --force", "backup take-over --yes", "target test any", &enable] {
        expect(site.testbed.run("copy", &format!("cairn {command}")), 1, "repeat the recovery without --drill");
    }
    let report: Value = serde_json::from_str(&copy.cli(&["recover", "status", "--json"]).0).unwrap();
    let finish = serde_json::json!({"token": report["token"]}).to_string().into();
    assert_eq!(copy.s3().request("POST", "/.cairn/v1/recovery/finish", "", &[], finish).await.status(), Some(409));
    copy.kill();
    assert!(files(&site.backup()) == before, "the drill has written to the backup");

    // Once its recovery is finished, the copy takes over the location. Production notices, and a restore does not use the copy's
    // timeline unless asked to.
    expect(site.restore("copy", "--yes"), 0, "Recovered");
    let (copy, real) = (site.launch("copy").start(), site.launch("real").start());
    put(&real, "later").await;
    catch_up(&real);
    site.testbed.run_until_ok("copy", "cairn recover finish --yes");
    wait_for("the copy is backed up", || !status(&copy)[1].pending);
    wait_for("production notices", || status(&real)[1].displaced);
    real.kill();
    let timeline = super::contents(&copy)[1].ranges[1].timeline;
    expect(site.restore("real", "--yes"), 1, &format!("timeline {timeline}: index"));
    expect(site.restore("real", &format!("--dry-run --timeline {timeline}")), 0, "goes further");
    expect(site.restore("real", "--yes --timeline 0"), 0, "has a later timeline");
    assert_has_only(&site.launch("real").start(), "later", "rehearsed").await;
}

#[tokio::test]
async fn repeated_recovery_does_not_return_the_first_attempt() {
    let (mut site, server) = Site::new("1d").await;
    let early = status(&server)[1].last.unwrap().index;
    put(&server, "later").await;
    catch_up(&server);
    server.kill();
    expect(site.restore("real", &format!("--yes --to {early}")), 0, "Recovered");
    let server = site.launch("real").start();
    put_for_two_rounds(&server, "attempt").await;
    server.kill();
    expect(site.restore("real", "--yes"), 0, "Recovered");
    assert_has_only(&site.launch("real").start(), "later", "attempt").await;

    let scan = format!("cairn recover {SETTINGS} --dry-run --scan");
    expect(site.testbed.run("real", &scan), 1, "--timeline NUMBER");
    expect(site.testbed.run("real", &format!("{scan} --timeline 0")), 0, "up to index");
}

/// Clones a running server, and lets the clone write to their backup first, after the original has listed the backup's files.
async fn lose_the_location_to_a_clone() -> (Site, Server, Server) {
    let (mut site, real) = Site::new("1d").await;
    real.stop();
    let real = site.launch("real").start();
    put(&real, "shared").await;
    catch_up(&real);
    site.testbed.run_ok("real", &format!("kill -STOP {} && cp -a --sparse=always . ../copy", real.pid()));
    let copy = site.launch("copy").start();
    put(&copy, "cloned").await;
    catch_up(&copy);
    site.testbed.run_ok("real", &format!("kill -CONT {}", real.pid()));
    put(&real, "later").await;
    expect(run(&real, "status --wait"), 3, "run `cairn backup take-over`");
    (site, real, copy)
}

#[tokio::test]
async fn production_reports_a_clone_and_takes_the_location_back() {
    let (mut site, real, copy) = lose_the_location_to_a_clone().await;
    for command in [&["status"][..], &["doctor"], &["backup", "verify"]] {
        let (text, code) = real.cli(command);
        assert!(text.contains("NOT BACKED UP") && (code == 3 || command[0] == "status"), "{text}");
    }
    let metrics = cairn_harness::s3::unsigned("GET", &real.metrics(), "".into()).await.ok();
    assert!(String::from_utf8_lossy(&metrics).contains("cairn_backup_displaced{target=\"external\"} 1"), "{metrics:?}");
    wait_for("the clone warns", || status(&copy)[1].rival_index.is_some());

    let taken: Value = serde_json::from_str(&real.cli(&["backup", "take-over", "--yes", "--json"]).0).unwrap();
    wait_for("the clone stops", || status(&copy)[1].displaced && status(&real)[1].rival_index.is_some());
    expect(run(&copy, "disable --yes"), 0, "is disabled");
    copy.kill();
    expect(run(&real, "take-over --yes"), 0, "owns the location");
    assert_recorded(&real.cli(&trail::COMMAND).0, "POST backup/take-over", "took over the location");
    expect(run(&real, "status --wait"), 0, "contains the metadata");
    expect(run(&real, "verify"), 0, "INTACT: external backup");
    real.kill();

    expect(site.restore("real", "--yes"), 1, "another copy of the cluster was refused here");
    expect(site.restore("real", &format!("--yes --timeline {}", taken["timeline"])), 0, "Recovered");
    assert_has_only(&site.launch("real").start(), "later", "cloned").await;
    expect(site.restore("copy", "--yes --timeline 0"), 0, "Recovered");
    assert_has_only(&site.launch("copy").start(), "cloned", "later").await;

    // The guide removes a timeline in this way.
    site.testbed.run_ok("real", "for kind in base log owner; do rm ../backup/$kind-000000000000000-*; done");
    expect(site.restore("real", "--dry-run"), 0, "up to index");
}

#[tokio::test]
async fn verify_finds_the_segments_of_another_history() {
    let (mut site, server) = Site::new("1d").await;
    site.stop_and_copy(server);
    site.testbed.run_ok("real", "cp -a ../backup ../before");
    let copy = site.launch("copy").start();
    put(&copy, "cloned").await;
    catch_up(&copy);
    copy.kill();
    site.testbed.run_ok("real", "mv ../backup ../other && mv ../before ../backup");
    let real = site.launch("real").start();
    put(&real, "later").await;
    catch_up(&real);
    site.testbed.run_ok("real", "cp ../other/log-* ../backup");
    expect(run(&real, "verify"), 3, "two copies of the cluster have written them");
}

#[tokio::test]
async fn point_whose_data_is_no_longer_kept_is_refused() {
    let (mut site, server) = Site::new("0").await;
    let early = status(&server)[1].last.unwrap().index;
    server.s3().delete("films", "shared").await.ok();
    catch_up(&server);
    server.kill();
    site.drives("real").iter().for_each(|drive| destroy_metadata(drive));
    expect(site.restore("real", &format!("--yes --to {early}")), 1, "accept the loss with --force");
    expect(site.restore("real", "--dry-run"), 0, "up to index");
    expect(site.restore("real", &format!("--yes --to {early} --force")), 0, "Objects may be unreadable");
}

#[tokio::test]
async fn drives_that_missed_a_restore_do_not_start_without_the_others() {
    let (mut site, server) = Site::new("1d").await;
    site.stop_and_copy(server);
    let restore = "cairn restore --state /etc/cairn --from ../backup --key-file ../key --yes";
    // A rehearsal on copies does not stop production, although it shares the state directory.
    site.testbed.run_ok("real", &format!("{restore} ../copy/sr?/disk-[12]"));
    site.launch("real").start().stop();

    site.testbed.run_ok("real", &format!("{restore} /srv/disk-1"));
    let missed = Launch { drives: Some(site.drives("real")[1..].to_vec()), ..site.launch("real") };
    assert!(!missed.run_until_exit(std::time::Duration::from_secs(30)).success());
    let (_, error) = missed.start_expecting_failure();
    assert!(error.contains("has continued on other drives"), "{error}");
    assert_has_only(&site.launch("real").start(), "shared", "other").await;
}
