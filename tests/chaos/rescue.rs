//! The rescue of a dying disk on real filesystems. Every object that could be read before is afterwards readable without that disk.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::cluster::Cluster;
use cairn_harness::disks::{in_mount_namespace, mount, with_loop_devices};
use cairn_harness::long_or_selected;
use cairn_harness::server::{Launch, Server};
use serde_json::Value;

use crate::CAIRN;
use crate::standalone::{cli_ok, disks, until_node};
use crate::workload::BUCKET;

const OBJECTS: u64 = 60;
const OBJECTS_WITH_BAD_SECTORS: u64 = 20;
const DISK_BYTES: u64 = 600 << 20;
const TIMEOUT: Duration = Duration::from_secs(240);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The filesystem is btrfs, whose own checksums turn changed bytes of its device into `EIO`.
    BadSectors,
    /// The device below ext4 rejects every write.
    FailingWrites,
    /// ext4 reacts to an error by becoming read-only.
    ReadOnly,
}

fn shell(script: &str, path: &Path) {
    assert!(Command::new("sh").args(["-ec", script, "sh"]).arg(path).status().unwrap().success(), "{script}");
}

fn body(number: u64) -> Bytes {
    let mut bytes = vec![0; 200_000];
    blake3::Hasher::new().update(&number.to_be_bytes()).finalize_xof().fill(&mut bytes);
    bytes.into()
}

/// Retries as an S3 client would.
async fn put(server: &Server, number: u64) {
    let is_stored = async || server.s3().put(BUCKET, &number.to_string(), body(number)).await.is_success();
    until_node("a write succeeds", is_stored).await;
}

/// The objects below `end` that a GET returns. None may have wrong bytes.
async fn readable(server: &Server, end: u64) -> BTreeSet<u64> {
    let mut readable = BTreeSet::new();
    for number in 0..end {
        let response = server.s3().get(BUCKET, &number.to_string()).await;
        if response.is_success() {
            assert!(response.ok() == body(number), "object {number} differs");
            readable.insert(number);
        }
    }
    readable
}

async fn until_status(server: &Server, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let started = Instant::now();
    loop {
        let status: Value = serde_json::from_str(&server.cli_async(&["status", "--json"]).await.0).unwrap_or_default();
        if status["drives"].is_array() && holds(&status) {
            return status;
        }
        assert!(started.elapsed() < TIMEOUT, "{what}: {}{status:#}", server.cli(&["status"]).0);
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

fn drive<'a>(status: &'a Value, dir: &Path) -> Option<&'a Value> {
    status["drives"].as_array().unwrap().iter().find(|drive| drive["path"].as_str() == dir.to_str())
}

/// A filesystem in the file `MOUNT_POINT.img`.
struct DyingDisk(PathBuf);

impl DyingDisk {
    fn new(at: PathBuf, fault: Fault) -> Self {
        let mkfs = if fault == Fault::BadSectors { "mkfs.btrfs -q" } else { "mkfs.ext4 -q -e remount-ro" };
        shell(&format!(r#"mkdir "$1"; truncate -s {DISK_BYTES} "$1.img"; {mkfs} "$1.img" >/dev/null"#), &at);
        shell(r#"mount -o loop "$1.img" "$1""#, &at);
        Self(at)
    }

    /// Damages the first objects wherever this disk has a part of them. The server must be stopped.
    fn make_bad_sectors(&self) {
        shell(r#"umount "$1""#, &self.0);
        let path = self.0.with_extension("img");
        let (image, file) = (fs::read(&path).unwrap(), fs::File::options().write(true).open(&path).unwrap());
        let mut damaged = 0;
        for body in (0..OBJECTS_WITH_BAD_SECTORS).map(body) {
            // Each of up to four data chunks has one of these samples.
            let find = |start: usize| memchr::memmem::find(&image, &body[start..][..16]);
            if let Some(offset) = [25_000, 75_000, 125_000, 175_000].into_iter().find_map(find) {
                file.write_all_at(&[!image[offset]], offset as u64).unwrap();
                damaged += 1;
            }
        }
        shell(r#"mount -o loop "$1.img" "$1""#, &self.0);
        assert!(damaged > 0);
    }

    fn make_unwritable(&self, fault: Fault) {
        match fault {
            Fault::BadSectors => {}
            Fault::FailingWrites => shell(r#"chattr +i "$1.img""#, &self.0),
            Fault::ReadOnly => {
                let script =
                    r#"echo test > "/sys/fs/ext4/$(basename "$(findmnt -n -o SOURCE "$1")")/trigger_fs_error""#;
                shell(script, &self.0);
            }
        }
    }
}

impl Drop for DyingDisk {
    fn drop(&mut self) {
        shell(r#"chattr -i "$1.img"; umount -l "$1"; rm "$1.img""#, &self.0);
    }
}

async fn rescue(home: &Path, count: usize, fault: Fault, command: &str) {
    fs::create_dir(home).unwrap();
    let disk = DyingDisk::new(home.join("dying"), fault);
    let (old, new) = (disk.0.join("cairn"), home.join("new"));
    // The disks have the same size, so that the dying one receives its share of the chunks.
    let other_disks: Vec<PathBuf> = (2..=count).map(|number| home.join(format!("disk-{number}"))).collect();
    other_disks.iter().for_each(|disk| mount(disk, DISK_BYTES));
    let others: Vec<PathBuf> = other_disks.iter().map(|disk| disk.join("cairn")).collect();
    let state = home.join("state");
    let mut server = Launch::server(CAIRN, &state, &[vec![old.clone()], others.clone()].concat()).start();
    server.s3().make_bucket(BUCKET).await.ok();
    for number in 0..OBJECTS {
        put(&server, number).await;
    }
    let old_path = old.to_str().unwrap();
    if fault == Fault::BadSectors {
        let (launch, _) = server.stop();
        disk.make_bad_sectors();
        server = launch.start();
        cli_ok(&server, &["scrub", "start"]);
    } else {
        disk.make_unwritable(fault);
        // This write reveals the failure, and may be refused.
        server.s3().put(BUCKET, "first", body(OBJECTS)).await;
    }
    until_status(&server, "the failure is noticed", |status| {
        let is_stopped = || status["verdict"]["findings"].to_string().contains("No disk accepts writes");
        let is_noticed = drive(status, &old).is_none_or(|drive| drive["condition"] != "healthy");
        is_noticed && (count > 1 || fault == Fault::BadSectors || is_stopped())
    })
    .await;
    if count > 1 {
        put(&server, OBJECTS).await;
    }
    let before = readable(&server, OBJECTS).await;
    let lost = if count == 1 && fault == Fault::BadSectors { OBJECTS_WITH_BAD_SECTORS } else { 0 };
    assert_eq!(before, (lost..OBJECTS).collect());

    fs::create_dir(&new).unwrap();
    if command == "replace" {
        cli_ok(&server, &["drive", "replace", old_path, new.to_str().unwrap()]);
    } else {
        cli_ok(&server, &["drive", "add", new.to_str().unwrap()]);
    }
    put(&server, OBJECTS).await;
    // Repair empties a failed drive by itself. One that still works must be drained.
    if command == "add" && fault == Fault::BadSectors {
        cli_ok(&server, &["drive", "drain", old_path, "--yes"]);
    }
    let is_emptied = |status: &Value| drive(status, &old).is_none_or(|it| it["chunks"] == 0 || it["stranded"] == true);
    let status = until_status(&server, "the old drive is emptied", is_emptied).await;
    match drive(&status, &old) {
        Some(drive) if drive["stranded"] == true => _ = cli_ok(&server, &["drive", "abandon", old_path, "--yes"]),
        Some(drive) if drive["state"] == "active" && command == "add" => {
            cli_ok(&server, &["drive", "drain", old_path, "--yes"]);
        }
        _ => {}
    }
    server.wait_until_closed(&disk.0, TIMEOUT);
    server.kill();
    drop(disk);
    let server = Launch::server(CAIRN, &state, &[others, vec![new]].concat()).start();
    assert_eq!(readable(&server, OBJECTS + 1).await, (lost..=OBJECTS).collect());
    server.kill();
    other_disks.iter().for_each(|disk| shell(r#"umount -l "$1"; rm "$1.img""#, disk));
}

/// The rows of the table for one fault: one, two and six disks, and both commands.
fn rescue_all(name: &str, fault: Fault) {
    if !long_or_selected() {
        return;
    }
    with_loop_devices(name, |home| {
        for (count, command) in [1, 2, 6].into_iter().flat_map(|count| [(count, "add"), (count, "replace")]) {
            eprintln!("--- {count} disks, {fault:?}, drive {command}");
            let home = home.join(format!("{count}-{command}"));
            tokio::runtime::Runtime::new().unwrap().block_on(rescue(&home, count, fault, command));
        }
    });
}

#[test]
fn disk_with_bad_sectors_is_rescued() {
    rescue_all("rescue::disk_with_bad_sectors_is_rescued", Fault::BadSectors);
}

#[test]
fn disk_that_fails_writes_is_rescued() {
    rescue_all("rescue::disk_that_fails_writes_is_rescued", Fault::FailingWrites);
}

#[test]
fn disk_that_becomes_read_only_is_rescued() {
    rescue_all("rescue::disk_that_becomes_read_only_is_rescued", Fault::ReadOnly);
}

fn run(name: &str, test: impl AsyncFnOnce(&Path)) {
    in_mount_namespace(name, |home| tokio::runtime::Runtime::new().unwrap().block_on(test(home)));
}

async fn with_one_object(launch: &Launch) {
    let server = launch.start();
    server.s3().make_bucket(BUCKET).await.ok();
    put(&server, 0).await;
    server.kill();
}

#[test]
fn read_only_disk_of_a_mirror_supplies_what_the_other_has_lost() {
    run("rescue::read_only_disk_of_a_mirror_supplies_what_the_other_has_lost", async |home| {
        let drives = disks(home, 1..=2);
        let launch = Launch::server(CAIRN, &home.join("state"), &drives);
        with_one_object(&launch).await;
        // Confirm the last chunk, so that its damage is not taken for a torn write.
        launch.start().stop();
        crate::scrubbing::try_corrupt(&drives[1], &body(0)[..64]).unwrap();
        shell(r#"mount --bind -o ro "$1" "$1""#, &drives[0]);
        let server = launch.start();
        put(&server, 1).await;
        assert_eq!(readable(&server, 2).await, [0, 1].into());
        assert!(server.cli(&["status"]).0.contains("NEW DATA HAS NO REDUNDANCY"));
    });
}

#[test]
fn only_disk_is_read_while_it_is_read_only_and_written_again_afterwards() {
    run("rescue::only_disk_is_read_while_it_is_read_only_and_written_again_afterwards", async |home| {
        let drives = disks(home, 1..=1);
        let launch = Launch::server(CAIRN, &home.join("state"), &drives);
        with_one_object(&launch).await;
        shell(r#"mount --bind -o ro "$1" "$1""#, &drives[0]);
        let server = launch.start();
        assert_eq!(readable(&server, 1).await, [0].into());
        let (status, code) = server.cli(&["status"]);
        assert!(code == 3 && status.starts_with("AT RISK") && status.contains("cairn drive add"), "{status}");
        let report = server.cli(&["doctor"]).0 + &status;
        assert!(!report.contains("unreadable") && !report.contains("damaged"), "{report}");
        shell(r#"mount -o remount,bind,rw "$1""#, &drives[0]);
        put(&server, 1).await;
    });
}

#[test]
fn old_disk_is_stale_after_its_rescue() {
    run("rescue::old_disk_is_stale_after_its_rescue", async |home| {
        let (old, new) = (disks(home, 1..=1), home.join("new"));
        let launch = Launch::server(CAIRN, &home.join("state"), &old);
        with_one_object(&launch).await;
        shell(r#"mount --bind -o ro "$1" "$1""#, &old[0]);
        let server = launch.start();
        fs::create_dir(&new).unwrap();
        cli_ok(&server, &["drive", "add", new.to_str().unwrap()]);
        put(&server, 1).await;
        server.kill();
        shell(r#"umount "$1""#, &old[0]);
        let aside = home.join("aside");
        fs::rename(&new, &aside).unwrap();
        crate::standalone::assert_start_fails(&launch, &["are stale"]);
        shell(r#"mv "$1/state" "$1/original"; cp -a "$1/original" "$1/state""#, home);
        crate::standalone::assert_start_fails(&launch, &["are stale"]);
        fs::rename(&aside, &new).unwrap();
        assert_eq!(readable(&launch.start(), 2).await, [0, 1].into());
    });
}

#[test]
fn server_with_its_state_on_the_dying_disk_serves_reads_and_gives_the_steps() {
    run("rescue::server_with_its_state_on_the_dying_disk_serves_reads_and_gives_the_steps", async |home| {
        let (disk, new, copy) = (home.join("disk"), home.join("new"), home.join("state"));
        mount(&disk, DISK_BYTES);
        let old = [disk.join("cairn")];
        let launch = Launch::server(CAIRN, &disk.join("state"), &old);
        with_one_object(&launch).await;
        shell(r#"mount --bind -o ro "$1" "$1""#, &disk);
        let server = launch.start();
        assert_eq!(readable(&server, 1).await, [0].into());
        fs::create_dir(&new).unwrap();
        let add = ["drive", "add", new.to_str().unwrap()];
        let key = server.credentials();
        let mut command = Command::new(CAIRN);
        command.env("AWS_ACCESS_KEY_ID", key.access_key).env("AWS_SECRET_ACCESS_KEY", key.secret_key);
        let refusal = command.args(add).args(["--endpoint", server.endpoint()]).output().unwrap().stderr;
        let refusal = String::from_utf8_lossy(&refusal);
        assert!(refusal.contains("copy that directory"), "{refusal}");
        server.kill();

        shell(r#"cp -a "$1/disk/state" "$1/state""#, home);
        let server = Launch::server(CAIRN, &copy, &old).start();
        cli_ok(&server, &add);
        put(&server, 1).await;
        assert_eq!(readable(&server, 2).await, [0, 1].into());
    });
}

#[test]
fn filesystem_that_has_not_replayed_its_journal_is_refused() {
    if !long_or_selected() {
        return;
    }
    with_loop_devices("rescue::filesystem_that_has_not_replayed_its_journal_is_refused", |home| {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let disk = DyingDisk::new(home.join("dying"), Fault::ReadOnly);
            let launch = Launch::server(CAIRN, &home.join("state"), &[disk.0.join("cairn")]);
            launch.start().stop();
            // Only the object is to be in the filesystem's journal.
            shell(r#"umount "$1"; mount -o loop "$1.img" "$1""#, &disk.0);
            with_one_object(&launch).await;
            disk.make_unwritable(Fault::ReadOnly);
            shell(r#"umount "$1"; mount -o loop,ro,norecovery "$1.img" "$1""#, &disk.0);
            crate::standalone::assert_start_fails(&launch, &["hides its latest writes", "`-o ro`"]);
            // The option `ro` would also make a new loop device read-only, unlike a real disk.
            shell(r#"umount "$1"; mount -o loop "$1.img" "$1"; mount -o remount,ro "$1""#, &disk.0);
            assert_eq!(readable(&launch.start(), 1).await, [0].into());
        });
    });
}

/// Restarts a node of a cluster with one of its two drives read-only, and then with both writable.
fn restart_node_with_a_read_only_drive(home: &Path, has_witness: bool) {
    let mut cluster = Cluster::start(CAIRN, home, 3);
    let node = cluster.nodes().remove(2);
    let entry = |status: &Value| {
        let mut nodes = status["nodes"].as_array().into_iter().flatten();
        nodes.find(|it| it["id"] == node.id).cloned().unwrap_or_default()
    };
    let drive = cluster.dir(&node).join("second");
    fs::create_dir(&drive).unwrap();
    assert_eq!(cluster.cli_on(&node, &["drive", "add", drive.to_str().unwrap()]).1, 0);
    cluster.wait_until("the log is on both drives", TIMEOUT, |status| entry(status)["metadata"]["copies"] == 2);
    let member = entry(&cluster.status())["member"].as_u64().unwrap();
    for (script, wanted) in [(r#"mount --bind -o ro "$1" "$1""#, 1), (r#"umount "$1""#, 2)] {
        cluster.kill(&cluster.nodes().into_iter().find(|it| it.id == node.id).unwrap());
        shell(script, &drive);
        if !has_witness {
            fs::remove_file(home.join(format!("log-witness-{}.json", node.id))).unwrap();
        }
        cluster.restart(&node);
        cluster.wait_until("the log has its copies", TIMEOUT, |status| entry(status)["metadata"]["copies"] == wanted);
    }
    if has_witness {
        assert_eq!(entry(&cluster.status())["member"], member);
    } else {
        cluster.wait_until("it has a new member id", TIMEOUT, |status| entry(status)["member"].as_u64() > Some(member));
    }
}

#[test]
fn drive_that_was_read_only_while_its_node_rejoined_gets_the_log_again() {
    in_mount_namespace("rescue::drive_that_was_read_only_while_its_node_rejoined_gets_the_log_again", |home| {
        restart_node_with_a_read_only_drive(home, false);
    });
}

#[test]
fn drive_that_was_read_only_while_its_node_continued_gets_the_log_again() {
    in_mount_namespace("rescue::drive_that_was_read_only_while_its_node_continued_gets_the_log_again", |home| {
        restart_node_with_a_read_only_drive(home, true);
    });
}

#[test]
fn replaced_disk_is_still_copied_if_its_mirror_dies() {
    run("rescue::replaced_disk_is_still_copied_if_its_mirror_dies", async |home| {
        let (drives, new) = (disks(home, 1..=2), home.join("new"));
        let launch = Launch::server(CAIRN, &home.join("state"), &drives);
        with_one_object(&launch).await;
        shell(r#"mount --bind -o ro "$1" "$1""#, &drives[0]);
        let server = launch.start();
        put(&server, 1).await;
        cli_ok(&server, &["repair", "pause"]);
        fs::create_dir(&new).unwrap();
        cli_ok(&server, &["drive", "replace", drives[0].to_str().unwrap(), new.to_str().unwrap()]);
        until_status(&server, "the log is on the new drive", |status| status["metadata"]["copies"] == 2).await;
        server.s3().delete(BUCKET, "1").await.ok();
        server.kill();
        fs::remove_dir_all(&drives[1]).unwrap();
        let server = launch.start();
        until_node("repair resumes", async || server.cli(&["repair", "resume"]).1 == 0).await;
        // The old drive is not emptied, because the second copy has no drive to go to.
        let is_copied = |status: &Value| drive(status, &new).is_some_and(|it| it["chunks"] == 1);
        until_status(&server, "the new drive has a copy", is_copied).await;
        until_status(&server, "the copy is committed", |status| status["repair"]["chunks_rebuilt"] == 1).await;
        server.kill();
        shell(r#"umount "$1" && rm -r "$1""#, &drives[0]);
        assert_eq!(readable(&launch.start(), 1).await, [0].into());
    });
}
