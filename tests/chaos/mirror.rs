//! A standalone server loses half of its drives: it keeps writing, and never serves a stale drive as current.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use cairn_harness::Seed;
use cairn_harness::disks::{in_mount_namespace, mount, with_loop_devices};
use cairn_harness::server::{Launch, Server};
use serde_json::Value;

use crate::standalone::{TIMEOUT, assert_start_fails, cli_ok, copy_dir, disks, until_node};
use crate::workload::{BUCKET, Model};
use crate::{CAIRN, destroy, long};

struct Machine {
    state: PathBuf,
    drives: Vec<PathBuf>,
}

impl Machine {
    fn new(home: &Path, drives: usize) -> Self {
        Self { state: home.join("state"), drives: disks(home, 1..=drives) }
    }

    fn all(&self) -> Launch {
        Launch::server(CAIRN, &self.state, &self.drives)
    }

    fn only(&self, drive: usize) -> Launch {
        Launch::server(CAIRN, &self.state, &self.drives[drive..=drive])
    }

    fn witness(&self) -> PathBuf {
        self.state.join("log-witness.json")
    }
}

async fn form(launch: Launch) -> Server {
    let server = launch.start();
    server.s3().make_bucket(BUCKET).await.ok();
    put(&server, "before").await;
    server
}

/// Returns a body that is too large to be stored inline.
fn body(key: &str) -> Bytes {
    key.repeat(50_000).into()
}

/// Retries as an S3 client would.
async fn put(server: &Server, key: &str) {
    until_node("a write succeeds", async || {
        let response = server.s3().put(BUCKET, key, body(key)).await;
        assert!(matches!(response.status(), None | Some(200 | 503)), "{response:?}");
        response.is_success()
    })
    .await;
}

async fn assert_has(server: &Server, keys: &[&str]) {
    for key in keys {
        assert!(server.s3().get(BUCKET, key).await.ok() == body(key), "{key} differs");
    }
}

fn finding(server: &Server, kind: &str) -> Option<Value> {
    let status: Value = serde_json::from_str(&server.cli(&["status", "--json"]).0).ok()?;
    status["verdict"]["findings"].as_array().unwrap().iter().find(|finding| finding["kind"] == kind).cloned()
}

fn word_after<'a>(text: &'a str, prefix: &str) -> &'a str {
    text.split(prefix).nth(1).unwrap_or_else(|| panic!("{text}")).split(' ').next().unwrap()
}

/// Runs the `cairn drive replace` that the finding `kind` suggests, with `new` as the replacement.
fn replace(server: &Server, kind: &str, new: &Path) {
    let remedy = finding(server, kind).unwrap()["remedy"].to_string();
    fs::create_dir(new).unwrap();
    cli_ok(server, &["drive", "replace", word_after(&remedy, "cairn drive replace "), new.to_str().unwrap()]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_keeps_writing_and_is_replaced_online() {
    let mut generator = Seed::take("a mirror under load").generator();
    let home = tempfile::tempdir().unwrap();
    let machine = Machine::new(home.path(), 2);
    let server = form(machine.all()).await;
    assert_eq!(finding(&server, "no_witness"), None);
    let mut model = Model::default();
    for drive in &machine.drives {
        let s3 = server.s3();
        let fail = async {
            put(&server, "during").await;
            destroy(drive);
        };
        tokio::join!(model.write(&s3, &mut generator, 3, 8), fail);
        put(&server, "after").await;
        let (text, code) = server.cli(&["status"]);
        assert!(code == 3 && text.starts_with("AT RISK") && text.contains("NEW DATA HAS NO REDUNDANCY"), "{text}");
        model.verify(&server.s3()).await;
        replace(&server, "reduced_writes", drive);
        server.wait_until_redundant(TIMEOUT);
    }
    server.kill();
    let server = machine.only(1).start();
    model.verify(&server.s3()).await;
    assert_has(&server, &["before", "during", "after"]).await;
}

/// The file `trigger` decides which syncs below `dir` fail.
#[cfg(target_os = "linux")]
fn with_failing_syncs(machine: &Machine, dir: &Path, trigger: &Path) -> Launch {
    let library = trigger.with_file_name("failing_sync.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/chaos/failing_sync.c");
    assert!(Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library).status().unwrap().success());
    let variables = [("LD_PRELOAD", &*library), ("FAILING_DIR", dir), ("FAILING_TRIGGER", trigger)];
    variables.into_iter().fold(machine.all(), |launch, (name, path)| launch.env(name, path.to_str().unwrap()))
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_disk_keeps_serving_after_errors_that_also_hit_the_restart() {
    for (dir, distances) in [("log", 0..10), ("chunks", 0..1)] {
        let home = tempfile::tempdir().unwrap();
        let machine = Machine::new(&home.path().canonicalize().unwrap(), 1);
        let trigger = home.path().join("trigger");
        let server = form(with_failing_syncs(&machine, &machine.drives[0].join(dir), &trigger)).await;
        for distance in distances {
            fs::write(&trigger, format!("x{}x", "-".repeat(distance))).unwrap();
            while fs::metadata(&trigger).unwrap().len() > 0 {
                put(&server, "during").await;
            }
        }
        put(&server, "after").await;
        assert_has(&server, &["before", "during", "after"]).await;
    }
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_disk_that_accepts_no_write_is_named_and_can_be_copied() {
    let home = tempfile::tempdir().unwrap();
    let machine = Machine::new(&home.path().canonicalize().unwrap(), 1);
    form(machine.all()).await.kill();
    let trigger = home.path().join("trigger");
    fs::write(&trigger, "x".repeat(1000)).unwrap();
    let failing = with_failing_syncs(&machine, &machine.drives[0].join("log"), &trigger);
    let error = assert_start_fails(&failing, &["cannot be written", "Input/output error", "cp -a"]);
    assert!(!error.contains("cairn recover"), "{error}");
    let copy = home.path().join("copy");
    copy_dir(&machine.drives[0], &copy);
    destroy(&machine.drives[0]);
    assert_has(&Launch::server(CAIRN, &machine.state, &[copy]).start(), &["before"]).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flaky_disk_is_dropped_and_returns_when_it_is_cleared() {
    let home = tempfile::tempdir().unwrap();
    let machine = Machine::new(&home.path().canonicalize().unwrap(), 2);
    let trigger = home.path().join("trigger");
    let flaky = machine.drives[1].to_str().unwrap();
    let server = form(with_failing_syncs(&machine, &machine.drives[1].join("log"), &trigger)).await;
    let condition = |server: &Server| {
        let drives: Value = serde_json::from_str(&server.cli(&["drive", "ls", "--json"]).0).unwrap();
        drives.as_array().unwrap().iter().find(|drive| drive["path"] == flaky).unwrap()["condition"].clone()
    };
    for expected in ["suspect", "failed"] {
        fs::write(&trigger, "x").unwrap();
        put(&server, expected).await;
        assert_eq!(condition(&server), expected);
        assert!(server.cli(&["doctor"]).0.contains("cairn drive clear"));
    }
    server.kill();
    let server = machine.all().start();
    assert_eq!(condition(&server), "failed");
    cli_ok(&server, &["drive", "clear", flaky]);
    server.wait_until_redundant(TIMEOUT);
    assert_eq!(condition(&server), "healthy");
    server.kill();
    assert_has(&machine.only(1).start(), &["before", "suspect", "failed"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn four_drives_keep_writing_after_losing_two() {
    let home = tempfile::tempdir().unwrap();
    let machine = Machine::new(home.path(), 4);
    let server = form(machine.all()).await;
    machine.drives[..2].iter().for_each(destroy);
    put(&server, "after").await;
    assert!(finding(&server, "reduced_writes").unwrap()["message"].to_string().contains("1+1"));
    replace(&server, "reduced_writes", &machine.drives[0]);
    fs::create_dir(&machine.drives[1]).unwrap();
    cli_ok(&server, &["drive", "add", machine.drives[1].to_str().unwrap()]);
    server.wait_until_redundant(TIMEOUT);
    server.kill();
    machine.drives[2..].iter().for_each(destroy);
    assert_has(&machine.all().start(), &["before", "after"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_drive_is_refused_until_it_has_rejoined() {
    let home = tempfile::tempdir().unwrap();
    let machine = Machine::new(home.path(), 2);
    form(machine.all()).await.kill();
    put(&machine.only(0).start(), "first").await;
    let error = assert_start_fails(&machine.only(1), &["are stale", "--accept-loss"]);
    assert_start_fails(&machine.only(1).args(&["--without", word_after(&error, "--without ")]), &["are stale"]);

    machine.all().start().wait_until_redundant(TIMEOUT);
    let server = machine.only(1).start();
    assert_has(&server, &["before", "first"]).await;
    put(&server, "second").await;
    server.kill();

    let error = assert_start_fails(&machine.only(0), &["are stale"]);
    let server = machine.only(0).args(&["--without", word_after(&error, "--without "), "--accept-loss"]).start();
    assert_has(&server, &["before", "first"]).await;
    assert_eq!(server.s3().get(BUCKET, "second").await.status(), Some(404));
    put(&server, "third").await;
    server.kill();
    assert_start_fails(&machine.only(1), &["has continued on other drives"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn witness_from_a_backup_does_not_confirm_a_drive() {
    let home = tempfile::tempdir().unwrap();
    let machine = Machine::new(home.path(), 2);
    form(machine.all()).await.kill();
    let backup = home.path().join("backup");
    copy_dir(&machine.state, &backup);
    put(&machine.only(0).start(), "first").await;
    destroy(&machine.state);
    copy_dir(&backup, &machine.state);
    let error = assert_start_fails(&machine.only(1), &["may have continued", "The last change"]);
    put(&machine.only(1).args(&["--without", word_after(&error, "--without ")]).start(), "second").await;
    // Each drive has now accepted writes while the other was absent, so their logs have diverged.
    assert_start_fails(&machine.only(0), &["are stale"]);
    assert_start_fails(&machine.all(), &["divergent histories", "disk-1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drive_that_has_the_only_copy_of_some_data_is_not_dropped() {
    if !long() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let machine = Machine::new(home.path(), 2);
    form(machine.all()).await.kill();
    let server = machine.only(0).start();
    put(&server, "first").await;
    cli_ok(&server, &["repair", "pause"]);
    server.kill();
    let server = machine.all().start();
    until_node("the log is on both drives", async || {
        let status: Value = serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap();
        status["metadata"]["survives_drives"] == 1 && status["nodes"][0]["metadata"]["copies"] == 2
    })
    .await;
    server.stop();
    let server = machine.only(1).start();
    assert!(finding(&server, "read_only").unwrap()["remedy"].to_string().contains("that gives up"));
    server.kill();
    assert_has(&machine.only(0).start(), &["before", "first"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_server_with_two_drives_keeps_writing() {
    if !long() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let server = form(Launch::dev(CAIRN, home.path()).args(&["--drives", "2"])).await;
    destroy(home.path().join("drive-2"));
    put(&server, "after").await;
    let server = server.kill().start();
    server.wait_until_redundant(TIMEOUT);
    let launch = server.kill();
    destroy(home.path().join("drive-1"));
    assert_has(&launch.start(), &["before", "after"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_whose_log_is_not_affected_continues_without_the_grace_period() {
    let home = tempfile::tempdir().unwrap();
    let machine = Machine::new(home.path(), 2);
    let flash = format!("{}/flash-{{1..2}}", home.path().display());
    let args = ["--metadata-drives", &flash];
    let server = form(machine.all().args(&args)).await;
    let aside = home.path().join("aside");
    fs::rename(&machine.drives[1], &aside).unwrap();
    put(&server, "after").await;
    assert!(finding(&server, "reduced_writes").is_some());
    assert_has(&server, &["before", "after"]).await;
    server.stop();

    if !long() {
        return;
    }
    // The first drive now has the only copy of an object.
    fs::rename(&aside, &machine.drives[1]).unwrap();
    let server = machine.only(1).args(&args).start();
    until_node("the drive is not declared lost", async || {
        finding(&server, "repair_blocked").is_some_and(|it| it["message"].to_string().contains("only 1 would remain"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drive_that_has_lost_the_end_of_its_log_does_not_overrule_the_complete_one() {
    let home = tempfile::tempdir().unwrap();
    let machine = Machine::new(home.path(), 2);
    let server = form(machine.all()).await;
    let snapshot = home.path().join("snapshot");
    // Save the witness file as a hard link, because the server would not trust a copy, which has another inode.
    let earlier_witness = home.path().join("witness");
    fs::hard_link(machine.witness(), &earlier_witness).unwrap();
    copy_dir(&machine.drives[0].join("log"), &snapshot);
    put(&server, "first").await;
    put(&server, "second").await;
    let recorded =
        || serde_json::from_slice::<Value>(&fs::read(machine.witness()).unwrap()).unwrap()["acknowledged"].clone();
    let before = recorded();
    put(&server, "third").await;
    until_node("the witness has advanced", async || recorded() != before).await;
    server.kill();
    destroy(machine.drives[0].join("log"));
    copy_dir(&snapshot, &machine.drives[0].join("log"));
    assert_start_fails(&machine.only(0), &["are stale"]);

    // As if the server had crashed before it updated the witness file.
    fs::rename(&earlier_witness, machine.witness()).unwrap();
    machine.only(0).start().kill();
    assert_start_fails(&machine.all().args(&["--accept-loss"]), &["divergent histories"]);
    assert_start_fails(&machine.only(1), &["are stale"]);
    let error = assert_start_fails(&machine.all(), &["divergent histories", "disk-1 (where the server last ran"]);
    let other = word_after(&error, "disk-2, unmount the other drives and start with --without ");
    let server = machine.only(1).args(&["--without", other, "--accept-loss"]).start();
    assert_has(&server, &["before", "first", "second", "third"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_one_drive_does_not_drop_the_intact_other() {
    let home = tempfile::tempdir().unwrap();
    let machine = Machine::new(home.path(), 2);
    form(machine.all()).await.kill();
    let copy = home.path().join("copy");
    copy_dir(&machine.drives[0], &copy);
    assert_start_fails(&Launch::server(CAIRN, &machine.state, &[copy]), &["disk-2 is intact but not listed"]);
}

#[test]
fn witness_on_the_disk_of_one_drive_does_not_count() {
    in_mount_namespace("mirror::witness_on_the_disk_of_one_drive_does_not_count", |home| {
        mount(&home.join("other"), 512 << 20);
        let machine = Machine { state: home.join("state"), drives: vec![home.join("one"), home.join("other/two")] };
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let server = form(machine.only(0)).await;
            fs::create_dir(&machine.drives[1]).unwrap();
            let (text, code) = server.cli(&["drive", "add", machine.drives[1].to_str().unwrap(), "--yes"]);
            assert!(code == 0 && text.contains("holds the witness, shares a disk"), "{text}");
            server.wait_until_redundant(TIMEOUT);
            for command in ["status", "doctor"] {
                let text = server.cli(&[command]).0;
                assert!(text.contains("writes would stop") && text.contains("--state"), "{text}");
            }
            server.kill();
            let aside = home.join("other/aside");
            fs::rename(&machine.drives[1], &aside).unwrap();
            assert_start_fails(&machine.all(), &["may have continued"]);
            fs::rename(&aside, &machine.drives[1]).unwrap();

            // A server that is running when a drive fails knows that the other drive is current, so it keeps serving reads.
            let server = machine.all().start();
            destroy(&machine.drives[1]);
            until_node("it is read-only", async || finding(&server, "read_only").is_some()).await;
            assert_has(&server, &["before"]).await;
            replace(&server, "read_only", &machine.drives[1]);
            put(&server, "after").await;
        });
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_last_write_is_given_up_only_on_request() {
    const KEY: &str = "the-very-last-write";
    let home = tempfile::tempdir().unwrap();
    let machine = Machine::new(home.path(), 2);
    let server = form(machine.all()).await;
    let earlier_witness = home.path().join("witness");
    fs::hard_link(machine.witness(), &earlier_witness).unwrap();
    server.s3().put(BUCKET, KEY, Bytes::new()).await.ok();
    server.kill();
    // Simulate a crash right after that write: restore the earlier witness, and erase what background tasks logged later.
    fs::rename(&earlier_witness, machine.witness()).unwrap();
    for drive in &machine.drives {
        for segment in fs::read_dir(drive.join("log")).unwrap().map(|entry| entry.unwrap().path()) {
            let bytes = fs::read(&segment).unwrap();
            let Some(offset) = bytes.windows(KEY.len()).position(|it| it == KEY.as_bytes()) else { continue };
            let end = if *drive == machine.drives[0] { offset } else { offset.next_multiple_of(4096) };
            let file = fs::OpenOptions::new().write(true).open(segment).unwrap();
            file.write_all_at(&vec![0; 1 << 20], end as u64).unwrap();
        }
    }
    assert_start_fails(&machine.only(0), &["was damaged"]);
    let error = assert_start_fails(&machine.only(0), &["was damaged"]);
    put(&machine.only(0).args(&["--without", word_after(&error, "--without ")]).start(), "after").await;

    // `--without` has declared the damaged write lost, so the other drive can return without `--accept-loss`.
    machine.all().start().wait_until_redundant(TIMEOUT);
    assert_has(&machine.all().start(), &["before", "after"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_of_the_state_directory_never_overwrites_the_current_drive() {
    let home = tempfile::tempdir().unwrap();
    let machine = Machine::new(home.path(), 2);
    let server = form(machine.all()).await;
    // Save the witness file as a hard link, which keeps its inode, as a filesystem snapshot would.
    let [running, stopped] = ["running", "stopped"].map(|name| home.path().join(name));
    fs::hard_link(machine.witness(), &running).unwrap();
    let record: Value = serde_json::from_slice(&fs::read(&running).unwrap()).unwrap();
    for _ in record["acknowledged"].as_u64().unwrap()..=record["limit"].as_u64().unwrap() {
        server.s3().put(BUCKET, "small", Bytes::new()).await.ok();
    }
    server.stop();
    fs::hard_link(machine.witness(), &stopped).unwrap();
    put(&machine.only(0).start(), "first").await;
    fs::rename(&running, machine.witness()).unwrap();
    assert_start_fails(&machine.only(1), &["may have continued"]);

    // The witness file and the drive are now exactly as they were after the shutdown.
    fs::rename(&stopped, machine.witness()).unwrap();
    put(&machine.only(1).start(), "second").await;
    let error = assert_start_fails(&machine.all(), &["divergent histories"]);
    let other = word_after(&error, "disk-1, unmount the other drives and start with --without ");
    assert_has(&machine.only(0).args(&["--without", other, "--accept-loss"]).start(), &["before", "first"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_server_that_has_seen_the_failure_needs_no_witness() {
    let home = tempfile::tempdir().unwrap();
    let server = form(Launch::dev(CAIRN, home.path()).args(&["--drives", "2"])).await;
    until_node("the witness is unwritable", async || {
        fs::create_dir_all(home.path().join("log-witness.json.new/obstacle")).is_ok()
    })
    .await;
    fs::remove_file(home.path().join("log-witness.json")).unwrap();
    destroy(home.path().join("drive-2"));
    until_node("it is read-only", async || finding(&server, "read_only").is_some()).await;
    replace(&server, "read_only", &home.path().join("drive-2"));
    put(&server, "after").await;
}

/// Every write to the filesystem blocks until this is dropped.
struct Frozen<'a>(&'a Path);

impl<'a> Frozen<'a> {
    fn new(disk: &'a Path) -> Self {
        assert!(Command::new("fsfreeze").arg("--freeze").arg(disk).status().unwrap().success());
        Self(disk)
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        assert!(Command::new("fsfreeze").arg("--unfreeze").arg(self.0).status().unwrap().success());
    }
}

#[test]
fn mirror_continues_while_a_disk_hangs() {
    if !long() {
        return;
    }
    with_loop_devices("mirror::mirror_continues_while_a_disk_hangs", |home| {
        let machine = Machine::new(home, 2);
        machine.drives.iter().for_each(|disk| mount(disk, 1 << 30));
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let mut server = form(machine.all()).await;
            let frozen = Frozen::new(&machine.drives[1]);
            put(&server, "running").await;
            drop(frozen);
            server.stop();
            server = machine.all().start();
            server.wait_until_redundant(TIMEOUT);
            server.stop();

            let _frozen = Frozen::new(&machine.drives[0]);
            server = machine.all().start();
            put(&server, "starting").await;
            assert_has(&server, &["before", "running", "starting"]).await;
        });
    });
}

#[test]
fn mirror_with_metadata_drives_continues_while_a_data_disk_hangs() {
    if !long() {
        return;
    }
    with_loop_devices("mirror::mirror_with_metadata_drives_continues_while_a_data_disk_hangs", |home| {
        let machine = Machine::new(home, 2);
        machine.drives.iter().for_each(|disk| mount(disk, 1 << 30));
        let flash = format!("{}/flash-{{1..2}}", home.display());
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let server = form(machine.all().args(&["--metadata-drives", &flash])).await;
            let _frozen = Frozen::new(&machine.drives[1]);
            put(&server, "after").await;
            assert_has(&server, &["before", "after"]).await;
        });
    });
}
