//! `cairn server`: crashes, lost and renamed drives, a lost state directory, drive replacement, and invalid
//! configurations.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{Response, S3, Seed};
use rand::RngExt;
use rand::seq::SliceRandom;

use crate::divergence::applied_index;
use crate::scrubbing::try_corrupt;
use crate::workload::{BUCKET, Model};
use crate::{CAIRN, destroy, long};

/// Time allowed to restore full redundancy.
pub const TIMEOUT: Duration = Duration::from_secs(90);

pub fn disks(home: &Path, numbers: std::ops::RangeInclusive<usize>) -> Vec<PathBuf> {
    numbers.map(|number| home.join(format!("disk-{number}"))).collect()
}

/// The first page of the bucket's keys.
async fn listed(s3: &S3) -> Vec<String> {
    let query = "list-type=2&max-keys=1000";
    let page = s3.request("GET", &format!("/{BUCKET}"), query, &[], Bytes::new()).await.ok();
    let page = String::from_utf8(page.to_vec()).unwrap();
    page.split("<Key>").skip(1).map(|rest| rest.split("</Key>").next().unwrap().to_owned()).collect()
}

/// Runs a command that must succeed, and returns its output.
pub fn cli_ok(server: &Server, args: &[&str]) -> String {
    let (cli_output, code) = server.cli(args);
    assert_eq!(code, 0, "{args:?}: {cli_output}");
    cli_output
}

/// Runs a command and ignores its exit code.
fn cli_unchecked(server: &Server, args: &[&str]) -> String {
    server.cli(args).0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_survives_loss_of_two_disks_and_its_state_directory() {
    let mut generator = Seed::take("two of six disks").generator();
    let mut pairs: Vec<(usize, usize)> = (0..6).flat_map(|a| (a + 1..6).map(move |b| (a, b))).collect();
    pairs.shuffle(&mut generator);
    if !long() {
        pairs.truncate(3);
    }
    let home = tempfile::tempdir().unwrap();
    let state = home.path().join("state");
    let mut drives = disks(home.path(), 1..=6);
    let server = Launch::server(CAIRN, &state, &drives).args(&["--form"]).start();
    server.s3().make_bucket(BUCKET).await.ok();
    server.stop();
    let mut model = Model::default();
    let mut created = 6;
    for (a, b) in pairs {
        let server = Launch::server(CAIRN, &state, &drives).start();
        let s3 = server.s3();
        let time_limit = Duration::from_millis(generator.random_range(800..2000));
        let killer = tokio::spawn(async move {
            tokio::time::sleep(time_limit).await;
            server.kill()
        });
        model.write(&s3, &mut generator, 8, 10_000).await;
        killer.await.unwrap();

        // Delete two drives and the state directory. Rename and shuffle the other drives.
        fs::remove_dir_all(&state).unwrap();
        let mut left = Vec::new();
        for (position, path) in drives.drain(..).enumerate() {
            if position == a || position == b {
                fs::remove_dir_all(path).unwrap();
            } else {
                created += 1;
                let moved = home.path().join(format!("moved-{created}"));
                fs::rename(path, &moved).unwrap();
                left.push(moved);
            }
        }
        left.shuffle(&mut generator);
        let server = Launch::server(CAIRN, &state, &left).start();
        model.verify(&server.s3()).await;
        assert_eq!(listed(&server.s3()).await, model.keys());
        let (_, code) = server.cli(&["status"]);
        assert_eq!(code, 3, "status must report the missing drives");

        // The operator names the drive that each new one replaces.
        let status: serde_json::Value = serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap();
        let missing_drives = status["drives"].as_array().unwrap().iter().filter(|drive| drive["problem"].is_string());
        let missing_drives: Vec<String> =
            missing_drives.map(|drive| drive["id"].as_str().unwrap().to_owned()).collect();
        assert_eq!(missing_drives.len(), 2, "{status}");
        for old in &missing_drives {
            created += 1;
            let fresh = home.path().join(format!("fresh-{created}"));
            fs::create_dir(&fresh).unwrap();
            let cli_output = cli_ok(&server, &["drive", "replace", old, fresh.to_str().unwrap()]);
            assert!(cli_output.contains(old.as_str()), "{cli_output}");
            left.push(fresh);
        }
        // Data and log move to the new drives without a restart.
        let elapsed = server.wait_until_redundant(TIMEOUT);
        eprintln!("places {a} and {b}: fully redundant after {elapsed:?}, {} objects", model.acknowledged());
        let status: serde_json::Value = serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap();
        assert_eq!(status["metadata"]["survives_drives"], 2, "{status}");
        let log_drives = status["metadata"]["log_drives"].as_array().unwrap();
        assert!(
            log_drives.len() == 6 && missing_drives.iter().all(|old| !log_drives.contains(&old.as_str().into())),
            "{status}"
        );
        model.verify(&server.s3()).await;
        server.kill();
        drives = left;
    }
    assert!(model.acknowledged() > 20, "too few writes for a meaningful check");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drive_is_replaced_under_load() {
    let mut generator = Seed::take("a fresh disk").generator();
    let home = tempfile::tempdir().unwrap();
    let state = home.path().join("state");
    let mut drives = disks(home.path(), 1..=6);
    let server = Launch::server(CAIRN, &state, &drives).args(&["--form"]).start();
    server.s3().make_bucket(BUCKET).await.ok();
    let mut model = Model::default();
    model.write(&server.s3(), &mut generator, 4, 30).await;
    let fresh = home.path().join("disk-7");
    let assert_start_fails = server.cli(&["drive", "replace", "disk-3", fresh.to_str().unwrap()]);
    assert_ne!(assert_start_fails.1, 0, "a healthy drive must not be replaced");
    server.stop();

    // Delete a drive under the running server. Syncs of its unlinked files still succeed, but it must soon detect the loss.
    let server = Launch::server(CAIRN, &state, &drives).start();
    destroy(&drives[2]);
    let started = std::time::Instant::now();
    while !cli_unchecked(&server, &["status"]).contains("[drive-failed]") {
        assert!(started.elapsed() < Duration::from_secs(20), "the missing drive was not detected");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    server.stop();
    let server = Launch::server(CAIRN, &state, &drives).start();
    let assert_start_fails = server.cli(&["drive", "replace", "disk-3", fresh.to_str().unwrap()]);
    assert_ne!(assert_start_fails.1, 0, "a missing directory may be an unmounted disk");
    fs::create_dir(&fresh).unwrap();
    let s3 = server.s3();
    let writes = model.write(&s3, &mut generator, 4, 30);
    let replace = ["drive", "replace", "disk-3", fresh.to_str().unwrap()];
    let (_, (cli_output, code)) = tokio::join!(writes, server.cli_async(&replace));
    assert_eq!(code, 0, "{cli_output}");
    assert!(cli_output.contains("disk-7") && cli_output.contains("disk-3"), "{cli_output}");
    let drives_of = |server: &Server| {
        let status: serde_json::Value = serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap();
        status["drives"]
            .as_array()
            .unwrap()
            .iter()
            .find(|drive| drive["label"].as_str().is_some_and(|path| path.ends_with("disk-7")))
            .cloned()
            .unwrap()
    };
    assert_eq!(drives_of(&server)["state"], "active");
    server.stop();
    drives[2] = fresh;
    let server = Launch::server(CAIRN, &state, &drives).start();
    server.wait_until_redundant(TIMEOUT);
    model.verify(&server.s3()).await;
    let (cli_output, code) = server.cli(&["doctor"]);
    assert_eq!(code, 0, "advice must not fail the command: {cli_output}");
    assert!(cli_output.contains("share one disk"), "{cli_output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_heals_by_itself_and_accepts_a_new_disk_at_the_same_path() {
    let mut generator = Seed::take("healing").generator();
    let home = tempfile::tempdir().unwrap();
    let drives = disks(home.path(), 1..=7);
    let launch = Launch::server(CAIRN, &home.path().join("state"), &drives).args(&["--grace-seconds", "2"]);
    let server = launch.start();
    server.s3().make_bucket(BUCKET).await.ok();
    let mut model = Model::default();
    model.write(&server.s3(), &mut generator, 4, 10).await;
    destroy(&drives[2]);
    until_node("the drive is rebuilt", async || {
        let (text, code) = server.cli(&["status", "--verbose"]);
        // The lost drive needs attention until it is replaced.
        code == 3
            && text.starts_with("NEEDS ATTENTION")
            && text.contains("disk-3 is lost")
            && text.contains("3 copies of the log on 6 drives")
    })
    .await;
    server.wait_until_closed(&drives[2], TIMEOUT);
    server.kill();

    fs::create_dir(&drives[2]).unwrap();
    let server = launch.start();
    server.wait_until_redundant(TIMEOUT);
    assert!(cli_unchecked(&server, &["doctor"]).contains("slow without a spare drive"));
    cli_ok(&server, &["drive", "replace", "disk-3", drives[2].to_str().unwrap()]);
    until_node("the old drive is removed", async || {
        let text = cli_unchecked(&server, &["status", "--verbose"]);
        text.contains("rebuilt on the others after 2 s")
            && text.contains("1 nine of durability")
            && !text.contains("is lost")
    })
    .await;
    model.verify(&server.s3()).await;
}

/// Checks that startup fails with a one-line error containing `fragments`, and returns that line.
pub fn assert_start_fails(launch: &Launch, fragments: &[&str]) -> String {
    let (status, cli_output) = launch.start_expecting_failure();
    assert!(!status.success(), "the server started");
    for fragment in fragments {
        assert!(cli_output.contains(fragment), "{fragment:?} is missing in: {cli_output}");
    }
    let lines: Vec<&str> = cli_output.lines().filter(|line| line.starts_with("cairn: ")).collect();
    assert_eq!(lines.len(), 1, "expected one error line: {cli_output}");
    lines[0].to_owned()
}

pub fn copy_dir(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap().success());
}

#[test]
fn invalid_drives_fail_startup_with_one_line() {
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name);
    let drives = disks(home.path(), 1..=4);
    let server = |drives: &[PathBuf]| Launch::server(CAIRN, &at("state"), drives);
    server(&drives).start().stop();
    // A server that has had drives refuses empty directories, because they may be unmounted disks.
    let unmounted = disks(&at("unmounted"), 1..=4);
    assert_start_fails(&server(&unmounted), &["disk-1", "--form"]);
    assert!(!unmounted[0].exists(), "a failed start must not create directories");
    assert_start_fails(&server(&drives).args(&["--form"]), &["without --form"]);

    let other = disks(&at("other"), 1..=3);
    Launch::server(CAIRN, &at("other-state"), &other).args(&["--form"]).start().stop();
    let with = |more: PathBuf| server(&[&drives[..], &[more]].concat());
    assert_start_fails(&with(other[0].clone()), &["disk-1", "different clusters"]);
    copy_dir(&drives[1], &at("copy"));
    assert_start_fails(&with(at("copy")), &["disk-2", "copy"]);
    std::os::unix::fs::symlink(&drives[0], at("link")).unwrap();
    assert_start_fails(&with(at("link")), &["link", "the same directory"]);
    fs::create_dir(at("foreign")).unwrap();
    fs::write(at("foreign").join("holiday.jpg"), b"mine").unwrap();
    assert_start_fails(&with(at("foreign")), &["foreign", "holiday.jpg"]);
    assert_eq!(fs::read(at("foreign").join("holiday.jpg")).unwrap(), b"mine");
    fs::create_dir(at("empty")).unwrap();
    assert_start_fails(&server(&[at("empty")]), &["empty", "mounted"]);

    let running = server(&drives).start();
    assert_start_fails(&Launch::server(CAIRN, &at("second"), &drives), &["in use"]);
    running.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn starting_without_log_quorum_requires_accept_loss() {
    let mut generator = Seed::take("three of six disks").generator();
    let home = tempfile::tempdir().unwrap();
    let state = home.path().join("state");
    let drives = disks(home.path(), 1..=6);
    let server = Launch::server(CAIRN, &state, &drives).args(&["--form"]).start();
    server.s3().make_bucket(BUCKET).await.ok();
    let mut model = Model::default();
    server.s3().put(BUCKET, "striped", vec![7; 1 << 20].into()).await.ok();
    model.write(&server.s3(), &mut generator, 4, 20).await;
    server.stop();
    let cli_output =
        assert_start_fails(&Launch::server(CAIRN, &state, &drives[..3]), &["missing", "--accept-loss", "lost"]);
    let names = cli_output.split("--without ").nth(1).unwrap().split(' ').next().unwrap().to_owned();
    assert_eq!(names.split(',').count(), 3, "{cli_output}");
    assert_start_fails(&Launch::server(CAIRN, &state, &drives[..3]).args(&["--accept-loss"]), &["--without"]);
    // The failed starts changed nothing.
    let server = Launch::server(CAIRN, &state, &drives).start();
    model.verify(&server.s3()).await;
    server.stop();
    // Make sure that the first three drives together have every log group, since hedged writes may have put a group only on the
    // last three. When one drive's log is blank, a start copies each group to three of these five drives, which includes at least
    // one of the first three.
    for segment in fs::read_dir(drives[4].join("log")).unwrap() {
        fs::remove_file(segment.unwrap().path()).unwrap();
    }
    Launch::server(CAIRN, &state, &drives[..5]).start().stop();
    // With `--accept-loss` the server starts.
    let server = Launch::server(CAIRN, &state, &drives[..3]).args(&["--without", &names, "--accept-loss"]).start();
    let (text, _) = server.cli(&["status", "--verbose"]);
    assert!(text.contains("disk-1"), "{text}");
    // At least one of the four data chunks is gone. A retry cannot help, so the status is not 503.
    let mut statuses = Vec::new();
    for quarter in 0..4 {
        let (path, range) = (format!("/{BUCKET}/striped"), format!("bytes={0}-{0}", (2 * quarter + 1) << 17));
        statuses.push(server.s3().request("GET", &path, "", &[("range", &range)], Bytes::new()).await.status());
    }
    assert!(statuses.contains(&Some(500)) && !statuses.contains(&Some(503)), "{statuses:?}");
    assert!(applied_index(&server) > 1 << 36, "invariant 22 (no index is issued twice)");
    server.stop();
    assert_start_fails(&Launch::server(CAIRN, &state, &drives[3..]), &["has continued on other drives"]);
    // If the lost drives return, their chunks are usable again, but the rollback is not undone.
    let server = Launch::server(CAIRN, &state, &drives).start();
    until_node("all drives are in service", async || {
        let text = cli_unchecked(&server, &["status", "--verbose"]);
        text.matches(" active ").count() == 6 && text.contains("of the log on 6 drives")
    })
    .await;
    assert!(applied_index(&server) > 1 << 36);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_accept_loss_leaves_the_log_intact() {
    let home = tempfile::tempdir().unwrap();
    let (state, drives) = (home.path().join("state"), disks(home.path(), 1..=6));
    let server = Launch::server(CAIRN, &state, &drives).args(&["--form"]).start();
    server.s3().make_bucket(BUCKET).await.ok();
    server.s3().put(BUCKET, "key", Bytes::from_static(b"kept")).await.ok();
    server.stop();
    // The log's first group commit is never hedged, so only the first three drives have it.
    let remaining = || Launch::server(CAIRN, &state, &drives[3..]);
    let error = assert_start_fails(&remaining(), &["--accept-loss"]);
    let names = error.split("--without ").nth(1).unwrap().split(' ').next().unwrap();
    let error = assert_start_fails(&remaining().args(&["--without", names, "--accept-loss"]), &["cannot copy"]);

    let server = Launch::server(CAIRN, &state, &drives).start();
    assert_eq!(server.s3().get(BUCKET, "key").await.ok(), "kept");
    assert!(applied_index(&server) < 1 << 36, "the old generation continues");
    assert!(error.contains("Reattach") && error.contains("cairn restore"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overwritten_log_is_recovered_as_the_error_advises() {
    let home = tempfile::tempdir().unwrap();
    let (state, drives) = (home.path().join("state"), disks(home.path(), 1..=3));
    let launch = || Launch::server(CAIRN, &state, &drives).args(&["--backup-interval-seconds", "1"]);
    let server = launch().start();
    server.s3().make_bucket(BUCKET).await.ok();
    // After a crash, the log continues in a new segment.
    server.kill();
    let server = launch().start();
    server.s3().put(BUCKET, "kept", Bytes::from_static(b"in the newest segment")).await.ok();
    cli_ok(&server, &["backup", "status", "--wait"]);
    server.stop();
    for drive in &drives {
        let newest = fs::read_dir(drive.join("log")).unwrap().map(|entry| entry.unwrap().path()).max().unwrap();
        fs::write(newest, vec![0x55; 1 << 20]).unwrap();
    }
    let error = assert_start_fails(&launch(), &["missing or damaged", "cairn recover --scan"]);
    assert!(!error.contains("--accept-loss"), "{error}");
    let mut recover = Command::new(CAIRN);
    let output =
        recover.args(["recover", "--yes", "--state"]).arg(&state).arg("--scan").args(&drives).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(launch().start().s3().get(BUCKET, "kept").await.ok(), "in the newest segment");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_disk_starts_with_damaged_entries_after_a_clean_stop() {
    let home = tempfile::tempdir().unwrap();
    let (state, drives) = (home.path().join("state"), disks(home.path(), 1..=1));
    let launch = || Launch::server(CAIRN, &state, &drives);
    let server = launch().start();
    server.s3().make_bucket(BUCKET).await.ok();
    // Write enough entries that one of those corrupted below is read at startup, when Raft searches the log for its terms.
    let bodies = Vec::from_iter((0..40).map(|number| format!("the body of object {number:02}")));
    for (number, body) in bodies.iter().enumerate() {
        server.s3().put(BUCKET, &number.to_string(), body.clone().into()).await.ok();
    }
    server.s3().delete(BUCKET, "0").await.ok();
    server.stop();
    for body in &bodies {
        try_corrupt(&drives[0].join("log"), body.as_bytes()).expect("the body is in the log");
    }
    for _ in 0..2 {
        let server = launch().start();
        assert_eq!(server.s3().get(BUCKET, "0").await.status(), Some(404));
        for (number, body) in bodies.iter().enumerate().skip(1) {
            assert_eq!(server.s3().get(BUCKET, &number.to_string()).await.ok(), *body);
        }
        server.s3().put(BUCKET, "new", Bytes::new()).await.ok();
        server.stop();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_disk_is_refused_with_a_damaged_entry_after_its_checkpoint() {
    const BODY: &[u8] = b"only in the log";
    let home = tempfile::tempdir().unwrap();
    let (state, drives) = (home.path().join("state"), disks(home.path(), 1..=1));
    let server = Launch::server(CAIRN, &state, &drives).start();
    server.s3().make_bucket(BUCKET).await.ok();
    server.s3().put(BUCKET, "damaged", Bytes::from_static(BODY)).await.ok();
    server.s3().put(BUCKET, "later", Bytes::new()).await.ok();
    let launch = server.kill();
    try_corrupt(&drives[0].join("log"), BODY).expect("the body is in the log");
    assert_start_fails(&launch, &["cairn recover"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_loses_no_write_with_both_epoch_records() {
    let home = tempfile::tempdir().unwrap();
    let (state, drives) = (home.path().join("state"), disks(home.path(), 1..=2));
    let launch = || Launch::server(CAIRN, &state, &drives);
    let server = launch().start();
    server.s3().make_bucket(BUCKET).await.ok();
    server.s3().put(BUCKET, "kept", Bytes::from_static(b"in no backup")).await.ok();
    server.kill();
    for drive in &drives {
        let segment = drive.join("log/0000000001.segment");
        let mut bytes = fs::read(&segment).unwrap();
        // Overwrite the first group of the journal, which consists of its header and the epoch record.
        bytes[4096..3 * 4096].fill(0x55);
        fs::write(segment, bytes).unwrap();
    }
    let aside = home.path().join("aside");
    fs::rename(&drives[1], &aside).unwrap();
    assert_start_fails(&launch().args(&["--accept-loss"]), &["may have continued on them", "--without"]);
    fs::rename(&aside, &drives[1]).unwrap();
    assert_start_fails(&launch(), &["No entry appears to be missing", "disk-1", "--accept-loss"]);
    launch().args(&["--accept-loss"]).start().stop();
    assert_eq!(launch().start().s3().get(BUCKET, "kept").await.ok(), "in no backup");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_drive_server_without_auto_heal_is_read_only_until_missing_drive_is_excluded() {
    let home = tempfile::tempdir().unwrap();
    let state = home.path().join("state");
    let drives = disks(home.path(), 1..=2);
    let server = Launch::server(CAIRN, &state, &drives).args(&["--form"]).start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    s3.put(BUCKET, "kept", Bytes::from_static(b"on both")).await.ok();
    server.stop();
    // The remaining drive has all the data, so reads work. Without auto-heal, writes need both drives and are refused.
    let server = Launch::server(CAIRN, &state, &drives[..1]).args(&["--auto-heal=false"]).start();
    let s3 = server.s3();
    assert_eq!(s3.get(BUCKET, "kept").await.ok(), Bytes::from_static(b"on both"));
    assert_eq!(listed(&s3).await, ["kept"]);
    let assert_start_fails = s3.put(BUCKET, "new", Bytes::from_static(b"on one")).await;
    let Response::Received(status, reason) = assert_start_fails else { panic!("{assert_start_fails:?}") };
    let reason = String::from_utf8(reason.to_vec()).unwrap();
    assert!(
        status == 503 && reason.contains("metadata is read-only"),
        "the error must give the reason: {status} {reason}"
    );
    let (status_text, code) = server.cli(&["status"]);
    assert!(code == 3 && status_text.contains("metadata is read-only"), "{status_text}");
    let fresh = home.path().join("disk-3");
    fs::create_dir(&fresh).unwrap();
    let (cli_output, code) = server.cli(&["drive", "replace", "disk-1", fresh.to_str().unwrap()]);
    assert!(
        code != 0 && fs::read_dir(&fresh).unwrap().next().is_none(),
        "the new drive must stay unformatted: {cli_output}"
    );
    let missing = status_text.split("Missing or failed drives: ").nth(1).unwrap();
    let names: String = missing.chars().take_while(char::is_ascii_hexdigit).collect();
    assert!(status_text.starts_with("AT RISK"), "{status_text}");
    assert!(server.cli(&["doctor"]).0.contains(&format!("`--without {names}`")));
    server.stop();
    let server = Launch::server(CAIRN, &state, &drives[..1]).args(&["--without", &names]).start();
    let s3 = server.s3();
    assert_eq!(s3.get(BUCKET, "kept").await.ok(), Bytes::from_static(b"on both"));
    cli_ok(&server, &["drive", "add", fresh.to_str().unwrap()]);
    server.wait_until_redundant(TIMEOUT);
    s3.put(BUCKET, "new", Bytes::from_static(b"on two again")).await.ok();
    server.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_drive_server_without_auto_heal_serves_reads_until_the_failed_drive_is_replaced() {
    let home = tempfile::tempdir().unwrap();
    let drives = disks(home.path(), 1..=2);
    let server =
        Launch::server(CAIRN, &home.path().join("state"), &drives).args(&["--form", "--auto-heal=false"]).start();
    let s3 = server.s3();
    s3.make_bucket(BUCKET).await.ok();
    s3.put(BUCKET, "kept", Bytes::from_static(b"on both")).await.ok();
    let address = server.dir().join("nodes.json");
    let address_removed = tokio::spawn(async move {
        while address.exists() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    destroy(&drives[1]);
    // The server restarts in-process and keeps its address, so requests wait instead of failing.
    let started = std::time::Instant::now();
    let reason = loop {
        match s3.put(BUCKET, "new", Bytes::from_static(b"on one")).await {
            Response::Received(status, reason) if status == 503 => {
                let reason = String::from_utf8(reason.to_vec()).unwrap();
                if reason.contains("metadata is read-only") {
                    break reason;
                }
            }
            _ => assert!(started.elapsed() < TIMEOUT, "the failed drive was not detected"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    eprintln!("after {:?}: {reason}", started.elapsed());
    assert_eq!(s3.get(BUCKET, "kept").await.ok(), Bytes::from_static(b"on both"));
    let (cli_output, code) = server.cli(&["status"]);
    assert!(code == 3 && cli_output.contains("metadata is read-only"), "{cli_output}");
    fs::create_dir(&drives[1]).unwrap();
    cli_ok(&server, &["drive", "replace", "disk-2", drives[1].to_str().unwrap()]);
    server.s3().put(BUCKET, "new", vec![7; 1 << 20].into()).await.ok();
    server.wait_until_redundant(TIMEOUT);
    assert!(!address_removed.is_finished(), "nodes.json must exist throughout");
    assert!(server.stop().1.success());
    tokio::time::timeout(TIMEOUT, address_removed).await.expect("nodes.json is removed on exit").unwrap();
}

/// A node process that is killed on drop.
struct Node(std::process::Child);

impl Node {
    fn start(config: &Path) -> Self {
        let mut command = Command::new(CAIRN);
        // Turn the console off: its default port could be one of the free ports that the other node is about to use.
        command.args(["server", "--console", "off", "--config"]).arg(config).stdout(std::process::Stdio::null());
        Self(command.spawn().expect("the program starts"))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // It may already have exited.
        let _ = self.0.kill();
        self.0.wait().expect("a killed child ends");
    }
}

/// No other test binds or connects from this address, so a free port stays free.
const OWN_HOST: &str = "127.0.0.77";

fn free_ports(count: usize) -> Vec<u16> {
    let taken: Vec<_> = (0..count).map(|_| std::net::TcpListener::bind((OWN_HOST, 0)).unwrap()).collect();
    taken.iter().map(|listener| listener.local_addr().unwrap().port()).collect()
}

pub async fn until_node(what: &str, mut ready: impl AsyncFnMut() -> bool) {
    let started = std::time::Instant::now();
    while !ready().await {
        assert!(started.elapsed() < TIMEOUT, "timed out after {TIMEOUT:?}: {what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standalone_server_converts_to_a_cluster_node() {
    let mut generator = Seed::take("from one machine to a cluster").generator();
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name);
    let drives = disks(home.path(), 1..=3);
    let server = Launch::server(CAIRN, &at("state"), &drives).args(&["--form"]).start();
    server.s3().make_bucket(BUCKET).await.ok();
    let mut model = Model::default();
    model.write(&server.s3(), &mut generator, 4, 30).await;
    let key = server.credentials();
    let ports = free_ports(4);
    let address = |port: u16| format!("{OWN_HOST}:{port}");
    let convert = || {
        let mut command = Command::new(CAIRN);
        command
            .args(["node", "convert", "--peer-listen", &address(ports[0]), "--listen", &address(ports[1]), "--dir"])
            .arg(at("etc"));
        command.arg("--state").arg(at("state")).args(&drives).output().unwrap()
    };
    assert!(!convert().status.success(), "conversion must fail while the server runs");
    server.stop();
    let created = convert();
    assert!(created.status.success(), "{created:?}");
    assert_start_fails(&Launch::server(CAIRN, &at("state"), &drives), &["cluster node", "--peers"]);

    let first = Node::start(&at("etc/node.toml"));
    let s3 = S3::new(&format!("http://{}", address(ports[1])), key.clone());
    until_node("the first node serves", async || s3.get(BUCKET, &model.keys()[0]).await.is_success()).await;
    model.verify(&s3).await;
    assert_eq!(listed(&s3).await, model.keys());
    model.write(&s3, &mut generator, 4, 20).await;

    // Another machine joins it.
    let text = format!(
        "state = '.'\ndrives = ['{}']\npeer_listen = '{}'\npeers = ['{}']\nlisten = '{}'\n",
        at("other-disk").display(),
        address(ports[2]),
        address(ports[0]),
        address(ports[3])
    );
    fs::write(at("etc/other.toml"), text).unwrap();
    let other = Node::start(&at("etc/other.toml"));
    let second_s3 = S3::new(&format!("http://{}", address(ports[3])), key);
    until_node("the second node serves", async || second_s3.get(BUCKET, &model.keys()[0]).await.is_success()).await;
    model.verify(&second_s3).await;
    assert_eq!(listed(&second_s3).await, model.keys());
    drop((other, first));
    // The first node restarts alone. Its membership is stored on its drives.
    let first = Node::start(&at("etc/node.toml"));
    until_node("the first node serves again", async || s3.get(BUCKET, &model.keys()[0]).await.is_success()).await;
    model.verify(&s3).await;
    assert!(!convert().status.success(), "the drives already belong to a node");
    drop(first);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chunk_index_switches_between_disk_and_memory() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    let mut generator = Seed::take("indexes").generator();
    let home = tempfile::tempdir().unwrap();
    let (state, drives) = (home.path().join("state"), disks(home.path(), 1..=3));
    let server = Launch::server(CAIRN, &state, &drives).args(&["--form"]).start();
    server.s3().make_bucket(BUCKET).await.ok();
    server.stop();
    let mut model = Model::default();
    for args in [&["--index-cache-mib", "1"][..], &[], &["--index-cache-mib", "1"]] {
        let server = Launch::server(CAIRN, &state, &drives).args(args).start();
        let is_index =
            |open: fs::DirEntry| fs::read_link(open.path()).is_ok_and(|path| path.starts_with(drives[0].join("index")));
        let on_the_drive = fs::read_dir(format!("/proc/{}/fd", server.pid())).unwrap().flatten().any(is_index);
        assert_eq!(on_the_drive, !args.is_empty());
        model.write(&server.s3(), &mut generator, 4, 20).await;
        model.verify(&server.s3()).await;
        server.kill();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_starts_without_as_many_drives_as_its_profile_tolerates() {
    let home = tempfile::tempdir().unwrap();
    let drives = disks(home.path(), 1..=7);
    let server = Launch::server(CAIRN, &home.path().join("state"), &drives).start();
    cli_ok(&server, &["profile", "set-default", "4+3", "--yes"]);
    server.s3().make_bucket(BUCKET).await.ok();
    let body = Bytes::from(vec![7; 1 << 20]);
    server.s3().put(BUCKET, "object", body.clone()).await.ok();
    until_node("the metadata has four copies", async || server.cli_async(&["status"]).await.1 == 0).await;
    let launch = server.kill();
    drives[..3].iter().for_each(|drive| fs::remove_dir_all(drive).unwrap());
    let server = launch.start();
    assert!(server.s3().get(BUCKET, "object").await.ok() == body);
}

#[test]
fn added_drive_records_a_clean_shutdown() {
    let home = tempfile::tempdir().unwrap();
    let drives = disks(home.path(), 1..=2);
    let server = Launch::server(CAIRN, &home.path().join("state"), &drives[..1]).start();
    fs::create_dir(&drives[1]).unwrap();
    cli_ok(&server, &["drive", "add", drives[1].to_str().unwrap()]);
    server.stop();
    let mut files = fs::read_dir(drives[1].join("runs")).unwrap();
    assert!(files.any(|file| file.unwrap().file_name().to_string_lossy().starts_with("closed-")));
}
