//! What the backup reports must be true of its location and of its restore window.

use std::fs;
use std::path::{Path, PathBuf};

use cairn_admin_api::api::backup::BackupStatus;
use cairn_harness::disks::{in_mount_namespace, leave_free, mount};
use cairn_harness::server::Launch;
use cairn_harness::{Server, Testbed, long_or_selected};

use super::offsite::REMOTE_RULES;
use super::{catch_up, expect, launch, run, run_with, status, wait_for};
use crate::CAIRN;
use crate::recover::{FAST_BACKUPS, body};

/// The machine `one` has a server with the bucket `films`. The machine `two` is empty.
struct Site {
    testbed: Testbed,
    location: PathBuf,
}

impl Site {
    async fn start(home: &Path, options: &str) -> (Self, Server) {
        let mut site = Self { testbed: Testbed::new(CAIRN, home), location: home.join("backup") };
        let server = site.launch("one").start();
        server.s3().make_bucket("films").await.ok();
        server.s3().put("films", "first", body(1)).await.ok();
        expect(site.enable(options), 0, "");
        catch_up(&server);
        (site, server)
    }

    fn launch(&self, machine: &str) -> Launch {
        let drives = [1, 2, 3].map(|number| self.testbed.path(machine, &format!("/srv/disk-{number}")));
        Launch::server(CAIRN, &self.testbed.path(machine, "/etc/cairn"), &drives).args(FAST_BACKUPS)
    }

    fn run(&mut self, line: &str) -> (String, i32) {
        self.testbed.run("one", line)
    }

    fn enable(&mut self, options: &str) -> (String, i32) {
        self.run(&format!("cairn backup enable {} --key-file ../key {options}", self.location.display()))
    }

    /// Returns the restored server, and the output of the command.
    fn restore(&mut self, old: Server, machine: &str, options: &str) -> (Server, String) {
        old.stop();
        let source = format!("--from {} --key-file ../key", self.location.display());
        let line = format!("cairn restore '/srv/disk-{{1..3}}' --state /etc/cairn {source} --yes {options}");
        let output = expect(self.testbed.run(machine, &line), 0, "Recovered");
        (self.launch(machine).start(), output)
    }

    /// Simulates an unmounted backup disk by replacing the backup directory with an empty one.
    fn unmount(&self) {
        fs::rename(&self.location, self.location.with_extension("away")).unwrap();
        fs::create_dir(&self.location).unwrap();
    }

    /// Makes writes of packs fail. The metadata can still be backed up.
    fn obstruct_packs(&mut self) {
        expect(self.run("mv ../backup/packs ../packs && touch ../backup/packs"), 0, "");
    }
}

fn external(server: &Server) -> BackupStatus {
    status(server).remove(1)
}

/// Waits until the external backup has the last metadata change, and returns that change's index. Ignores object data.
fn shipped(server: &Server) -> u64 {
    let (text, _) = server.cli(&["backup", "status", "--json"]);
    let index = serde_json::from_str::<serde_json::Value>(&text).unwrap()["last_change_index"].as_u64().unwrap();
    wait_for("the metadata is shipped", || external(server).last.is_some_and(|last| last.index >= index));
    index
}

/// Runs three more backup rounds, so that the backup has time to record which data the drives no longer keep.
async fn pass_rounds(server: &Server) {
    for _ in 0..3 {
        server.s3().put("films", "note", "text".into()).await.ok();
        shipped(server);
    }
}

#[tokio::test]
async fn adding_the_objects_keeps_the_restore_window() {
    let home = tempfile::tempdir().unwrap();
    let (mut site, server) = Site::start(home.path(), "--no-data --window 30d").await;
    let before = shipped(&server);
    server.s3().delete("films", "first").await.ok();
    expect(site.enable("--data"), 0, "");
    catch_up(&server);
    pass_rounds(&server).await;
    let (server, _) = site.restore(server, "one", &format!("--to {before}"));
    assert!(server.s3().get("films", "first").await.ok() == body(1));
}

#[tokio::test]
async fn data_that_was_never_uploaded_stays_for_the_restore_window() {
    let home = tempfile::tempdir().unwrap();
    let (mut site, server) = Site::start(home.path(), "--data --window 7d").await;
    site.obstruct_packs();
    server.s3().put("films", "brief", body(2)).await.ok();
    let before = shipped(&server);
    server.s3().delete("films", "brief").await.ok();
    pass_rounds(&server).await;
    expect(site.run("rm ../backup/packs && mv ../packs ../backup"), 0, "");
    let (server, _) = site.restore(server, "one", &format!("--to {before}"));
    assert!(server.s3().get("films", "brief").await.ok() == body(2));
}

#[tokio::test]
async fn empty_mount_point_is_written_to_only_after_start_over() {
    let home = tempfile::tempdir().unwrap();
    let (mut site, server) = Site::start(home.path(), "--data").await;
    site.unmount();
    let refusal = site.enable("");
    assert_eq!(fs::read_dir(&site.location).unwrap().count(), 0);
    expect(refusal, 1, "--start-over");
    expect(run(&server, "status --wait --timeout 2s"), 3, "");
    expect(site.enable("--start-over"), 1, "--yes");
    assert_eq!(fs::read_dir(&site.location).unwrap().count(), 0);

    expect(site.enable("--start-over --yes"), 0, "");
    catch_up(&server);
    assert!(site.restore(server, "two", "").0.s3().get("films", "first").await.ok() == body(1));
}

#[tokio::test]
async fn remote_class_needs_consent_and_never_moves_data_below_a_mount_point() {
    let home = tempfile::tempdir().unwrap();
    let server = launch(&home.path().join("server")).start();
    let (dir, away) = (home.path().join("backup"), home.path().join("away"));
    server.s3().make_bucket("films").await.ok();
    server.s3().put("films", "cold", body(1)).await.ok();
    expect(run(&server, &super::enable(&dir, "key")), 0, "");
    let put_rules = async || server.s3().request("PUT", "/films", "lifecycle=", &[], REMOTE_RULES.into()).await;
    for (command, refusal) in
        [(&["profile", "add", "CLOUD", "--remote"][..], 400), (&["profile", "allow-remote", "films"], 403)]
    {
        assert_eq!(server.cli(command).1, 1);
        assert_eq!(put_rules().await.status(), Some(refusal));
        assert_eq!(server.cli(&[command, &["--yes"]].concat()).1, 0);
    }
    put_rules().await.ok();
    wait_for("the object is remote", || external(&server).data.is_some_and(|data| data.remote_bytes > 0));

    fs::rename(&dir, &away).unwrap();
    fs::create_dir(&dir).unwrap();
    expect(run(&server, &super::enable(&dir, "key")), 1, "mounted");
    wait_for("the backup fails", || external(&server).failure.is_some());
    // The rename also checks that nothing was written to the mount point: it fails on a non-empty directory.
    fs::rename(&away, &dir).unwrap();
    assert!(server.s3().get("films", "cold").await.ok() == body(1));
}

#[tokio::test]
async fn location_that_was_rolled_back_is_completed_again() {
    let home = tempfile::tempdir().unwrap();
    let (mut site, server) = Site::start(home.path(), "--data").await;
    let launch = server.stop().0;
    expect(site.run("cp -a ../backup ../snapshot"), 0, "");
    let server = launch.start();
    server.s3().put("films", "second", body(2)).await.ok();
    catch_up(&server);
    expect(site.run("mv ../backup ../lost && mv ../snapshot ../backup"), 0, "");
    server.s3().put("films", "third", body(3)).await.ok();
    catch_up(&server);
    let (server, _) = site.restore(server, "two", "");
    for (key, number) in [("first", 1), ("second", 2), ("third", 3)] {
        assert!(server.s3().get("films", key).await.ok() == body(number), "{key}");
    }
}

#[tokio::test]
async fn upload_after_the_loss_of_the_packs_is_not_a_first_upload() {
    let home = tempfile::tempdir().unwrap();
    let (mut site, server) = Site::start(home.path(), "").await;
    expect(site.enable("--rate 64KiB"), 0, "");
    server.s3().make_bucket("scratch").await.ok();
    // After each start, the rate limit lets one extent pass at once. The object needs a third.
    server.s3().put("films", "slow", vec![1; 33 << 20].into()).await.ok();
    expect(site.run("rm ../backup/packs/* && cairn backup verify"), 3, "");
    expect(site.run("cairn status"), 3, "has lost files");
    expect(site.run("cairn backup exclude scratch --yes && cairn status"), 3, "has lost files");
    let launch = server.stop().0;
    expect(site.run("rm ../backup/point-*"), 0, "");
    let server = launch.start();
    pass_rounds(&server).await;
    expect(site.run("cairn status"), 3, "has lost files");
}

#[tokio::test]
async fn uploader_that_never_makes_a_cut_is_behind() {
    let home = tempfile::tempdir().unwrap();
    let (mut site, server) = Site::start(home.path(), "--data").await;
    let launch = server.stop().0;
    site.obstruct_packs();
    let server = launch.start();
    server.s3().put("films", "second", body(2)).await.ok();
    wait_for("the delay is reported", || external(&server).data.unwrap().behind_seconds > 2);
    expect(site.run("cairn alert threshold backup 2s"), 0, "");
    expect(run(&server, "status"), 3, "");
    // A restart must not reset how far behind the backup is reported to be.
    let _server = server.stop().0.start();
    expect(site.run("cairn status"), 3, "a backup is behind");
}

#[tokio::test]
async fn backup_has_the_objects_unless_it_was_told_otherwise() {
    let home = tempfile::tempdir().unwrap();
    let (mut site, server) = Site::start(home.path(), "").await;
    assert!(external(&server).data.is_some_and(|data| data.enabled));
    for options in ["--no-data --yes", "--window 2d"] {
        expect(site.enable(options), 0, "--data");
        expect(run(&server, "status"), 0, "METADATA ONLY");
        assert!(site.run("cairn status").0.contains("the objects are not backed up"));
    }
}

#[tokio::test]
async fn copies_from_an_excluded_bucket_are_restored() {
    let home = tempfile::tempdir().unwrap();
    let (mut site, server) = Site::start(home.path(), "--no-data").await;
    let s3 = server.s3();
    s3.make_bucket("scratch").await.ok();
    let put_and_copy = async |key: &str, number| {
        s3.put("scratch", key, body(number)).await.ok();
        let source = format!("scratch/{key}");
        s3.request("PUT", &format!("/films/{key}"), "", &[("x-amz-copy-source", &source)], "".into()).await.ok();
    };
    put_and_copy("before", 2).await;
    expect(run(&server, "exclude scratch --yes"), 0, "");
    expect(site.enable("--data"), 0, "");
    catch_up(&server);
    put_and_copy("after", 3).await;
    let created =
        String::from_utf8(s3.request("POST", "/scratch/unfinished", "uploads=", &[], "".into()).await.ok().to_vec())
            .unwrap();
    let upload = created.split_once("<UploadId>").unwrap().1.split_once('<').unwrap().0;
    s3.request("PUT", "/scratch/unfinished", &format!("partNumber=1&uploadId={upload}"), &[], body(4)).await.ok();
    catch_up(&server);
    expect(run(&server, "status"), 0, "excluded buckets: scratch");

    let (server, output) = site.restore(server, "two", "");
    assert!(output.contains("EXCLUDED") && output.contains("scratch"), "{output}");
    for (key, number) in [("first", 1), ("before", 2), ("after", 3)] {
        assert!(server.s3().get("films", key).await.ok() == body(number), "{key}");
    }
    assert!(server.s3().get("scratch", "after").await.status() >= Some(500));
    // The unreadable object `scratch/after` must not keep the other buckets from getting restore points.
    site.testbed.run_until_ok("two", "cairn recover finish --force --yes");
    wait_for("the upload is listed", || {
        server.cli(&["unreadable"]).0.contains(&format!("scratch/unfinished (multipart upload {upload}"))
    });
    catch_up(&server);
}

#[tokio::test]
async fn fork_that_began_before_an_exclusion_is_restored() {
    if !long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let (mut site, server) = Site::start(home.path(), "--no-data").await;
    for command in [
        "bucket history films --window 1d",
        "jobs pause rewind-and-fork",
        "bucket fork films forked",
        "backup exclude films --yes",
    ] {
        expect(site.run(&format!("cairn {command}")), 0, "");
    }
    expect(site.enable("--data"), 0, "");
    wait_for("the uploader waits", || site.run("cairn jobs").0.contains("a fork of an excluded bucket"));
    expect(site.run("cairn alert threshold backup 10s"), 0, "");
    server.s3().make_bucket("busy").await.ok();
    let started = std::time::Instant::now();
    while !external(&server).lapsed {
        assert!(started.elapsed().as_secs() < 90, "other uploads hide that the first one is blocked");
        server.s3().put("busy", "key", body(2)).await.ok();
        shipped(&server);
    }
    expect(site.run("cairn jobs resume rewind-and-fork"), 0, "");
    catch_up(&server);
    assert!(site.restore(server, "two", "").0.s3().get("forked", "first").await.ok() == body(1));
}

#[tokio::test]
async fn sites_that_back_each_other_up_are_told_what_to_exclude() {
    if !long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let sites = ["one", "two"].map(|name| launch(&home.path().join(name)).start());
    for (site, other) in sites.iter().zip(sites.iter().rev()) {
        other.s3().make_bucket("backups").await.ok();
        site.s3().make_bucket("films").await.ok();
        site.s3().put("films", "first", body(1)).await.ok();
        let line = format!("enable s3://backups --data --key-file key --s3-endpoint {}", other.endpoint());
        expect(run_with(site.dir(), &line, Some(other)), 0, "");
    }
    for site in &sites {
        wait_for("the status names the bucket", || site.cli(&["status"]).0.contains("cairn backup exclude backups"));
        expect(run(site, "exclude backups --yes"), 0, "");
    }
    let stored = || -> u64 {
        sites.iter().for_each(catch_up);
        sites.iter().map(|site| external(site).data.unwrap().stored_bytes).sum()
    };
    let before = stored();
    assert!(stored() < before + body(1).len() as u64, "the packs are still copied back and forth");
}

#[tokio::test]
async fn standby_cannot_back_up_into_its_primary() {
    let home = tempfile::tempdir().unwrap();
    let [primary, standby] = ["one", "two"].map(|name| launch(&home.path().join(name)).start());
    primary.s3().make_bucket("backups").await.ok();
    let invitation = primary.cli(&["standby", "allow", standby.endpoint(), "--json"]).0;
    let invitation: serde_json::Value = serde_json::from_str(&invitation).unwrap();
    let follow = || standby.cli(&["standby", "follow", invitation["token"].as_str().unwrap()]).1;
    let enable = format!("enable s3://backups --key-file key --s3-endpoint {}", primary.endpoint());
    expect(run_with(standby.dir(), &enable, Some(&primary)), 0, "");
    assert_eq!(follow(), 1);
    expect(run(&standby, "disable --yes"), 0, "");
    assert_eq!(follow(), 0);
    wait_for("the bucket is copied", || standby.cli(&["bucket", "show", "backups"]).1 == 0);
    expect(run_with(standby.dir(), &enable, Some(&primary)), 1, "seems to be at the paired site");
}

#[test]
fn full_location_names_a_way_out_that_works() {
    if long_or_selected() {
        let name = "backup::promises::full_location_names_a_way_out_that_works";
        in_mount_namespace(name, |home| tokio::runtime::Runtime::new().unwrap().block_on(fill_location(home)));
    }
}

async fn fill_location(home: &Path) {
    let contents = |mib: usize| cairn_test_support::memory_drives::seeded_bytes(1, mib << 20);
    let server = launch(&home.join("server")).args(&["--memory", "512MiB"]).start();
    mount(&home.join("disk"), 256 << 20);
    let enable = |options: &str| {
        expect(run(&server, &format!("enable {}/disk/backup --key-file key {options}", home.display())), 0, "")
    };
    server.s3().make_bucket("films").await.ok();
    server.s3().put("films", "film", contents(48)).await.ok();
    enable("--data --window 1s");
    catch_up(&server);
    // The backup keeps 160 MiB of this filesystem free, so only 6 MiB remain for packs.
    leave_free(&home.join("disk"), 166 << 20);
    server.s3().put("films", "film", contents(12)).await.ok();
    wait_for("the way out is shown", || run(&server, "status").0.contains("--no-data --window 0"));
    assert!(run(&server, "status").0.contains("of that is deleted data"));

    enable("--no-data --window 0 --yes");
    // A pack is deleted after the next checkpoint, which these writes bring forward.
    for _ in 0..200 {
        server.s3().put("films", "inline", vec![0; 60_000].into()).await.ok();
        server.s3().delete("films", "inline").await.ok();
    }
    wait_for("the space is free", || external(&server).data.is_none_or(|data| data.stored_bytes == 0));
    enable("--data");
    catch_up(&server);
}
