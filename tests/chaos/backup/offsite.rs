//! The backup of object data, with MinIO as its location, and the runbook "The site is lost".

mod site;

use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_admin_api::api::backup::DataBackupStatus;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_harness::disks::{in_mount_namespace, mount};
use cairn_harness::object_mix::ObjectMix;
use cairn_harness::{S3, long};
use futures::{StreamExt, stream};
use site::{CLUSTER, DRILL, Location as _, LockedTarget, ONE_MACHINE, READER, Site, Target, WRITER, settings};

use super::{TIMEOUT, expect, wait_for};
use crate::destroy;
use crate::recover::body;

/// With this memory limit, a pack holds 16 MiB and the memtable fills quickly.
const SMALL_MEMORY: &str = "memory = \"512MiB\"";

/// A short grace period also makes the server use the short intervals of `cairn dev` for compaction and lifecycle rules.
const SHORT_INTERVALS: &str = "timeouts.grace_seconds = 5";

pub(super) const REMOTE_RULES: &str = "<LifecycleConfiguration><Rule><Filter><Prefix>cold</Prefix></Filter><Status>Enabled</Status>\
    <Transition><Date>2020-01-01T00:00:00Z</Date><StorageClass>CLOUD</StorageClass></Transition></Rule></LifecycleConfiguration>";

fn target_of_long_test(options: &str) -> Option<Target> {
    if long() { Target::start(options) } else { None }
}

fn data(status: &ClusterStatus) -> DataBackupStatus {
    status.backups[1].data.unwrap_or_default()
}

fn count_on_packs(requests: &[String], method: &str) -> usize {
    requests.iter().filter(|request| request.starts_with(&format!("{method} /backups/cairn/packs/"))).count()
}

/// Returns `length` bytes that repeat `number`.
fn numbered(number: u32, length: usize) -> Bytes {
    number.to_le_bytes().repeat(length / 4).into()
}

#[tokio::test]
async fn runbook_rehearses_beside_production_and_restores_the_lost_site() {
    let Some(mut target) = Target::start("") else { return };
    let mut production = Site::server(&target, "");
    let mix = ObjectMix::write(&production.s3()).await;
    production.back_up("--data");

    let mut drill = Site::empty(&target, READER, settings(DRILL));
    let rehearsal = async {
        drill.follow(DRILL);
        production.s3().put("mix", "later", body(1)).await.ok();
        drill.s3().put("mix", "rehearsed", body(2)).await.ok();
        mix.verify(&drill.s3()).await;
        expect(drill.run("recover finish --yes"), 1, "drill");
        production.catch_up();
        drill.follow("End the drill");
    };
    let requests = target.requests(READER, rehearsal).await;
    assert!(count_on_packs(&requests, "GET") > 0 && requests.iter().all(|it| it.starts_with("GET ")), "{requests:?}");
    drop(production);

    let mut site = Site::empty(&target, WRITER, settings(ONE_MACHINE));
    site.follow(ONE_MACHINE);
    mix.verify(&site.s3()).await;
    site.follow("Fill the drives");
    site.wait_until_filled();
    target.minio.kill();
    mix.verify(&site.s3()).await;
    assert!(site.s3().get("mix", "later").await.ok() == body(1));
    assert_eq!(site.s3().get("mix", "rehearsed").await.status(), Some(404));
}

#[tokio::test]
async fn deleted_and_corrupted_packs_are_reported_and_uploaded_again() {
    let Some(target) = Target::start("") else { return };
    let mut site = Site::server(&target, SMALL_MEMORY);
    let contents: Bytes = (0..5_u32 << 20).flat_map(u32::to_le_bytes).collect();
    site.s3().make_bucket("films").await.ok();
    site.s3().put("films", "long", contents.clone()).await.ok();
    site.back_up("--data");
    expect(site.run("backup verify --all"), 0, "INTACT: external backup");

    let packs = Vec::from_iter(target.keys("packs/"));
    target.corrupt(&packs[1]).await;
    let report = expect(site.run("backup verify --all"), 3, "is missing or damaged");
    assert!(report.contains(packs[1].trim_start_matches("cairn/")), "{report}");
    site.catch_up();

    // Stop the server first, or it would replace the deleted pack before the restore finds it missing.
    site.testbed.stop("one");
    target.s3().delete("backups", &packs[0]).await.ok();
    expect(Site::empty(&target, READER, settings(DRILL)).restore("--drill"), 1, "the backup lacks");
    let before = target.keys("packs/");
    site.start();
    wait_for("the data is uploaded again", || !target.keys("packs/").is_subset(&before));
    site.catch_up();
    expect(site.run("backup verify --all"), 0, "INTACT: external backup");
    let drill = Site::drill(&target, "");
    assert!(drill.s3().get("films", "long").await.ok() == contents);
}

#[tokio::test]
async fn verify_has_a_corrupted_segment_of_the_log_replaced() {
    let Some(target) = target_of_long_test("") else { return };
    let mut site = Site::server(&target, "");
    site.s3().make_bucket("photos").await.ok();
    site.s3().put("photos", "cat", body(1)).await.ok();
    site.back_up("--data");
    target.corrupt(target.keys("log-").first().unwrap()).await;
    expect(site.run("backup verify"), 3, "is being made complete again");
    site.catch_up();
    expect(site.run("backup verify"), 0, "INTACT: external backup");
    let drill = Site::drill(&target, "");
    assert!(drill.s3().get("photos", "cat").await.ok() == body(1));
}

#[tokio::test]
async fn unfinished_restore_makes_a_running_old_cluster_keep_its_files() {
    let Some(target) = target_of_long_test("") else { return };
    let mut old = Site::server(&target, "");
    old.s3().make_bucket("photos").await.ok();
    old.s3().put("photos", "cat", body(1)).await.ok();
    old.back_up("--data");
    let mut new = Site::empty(&target, WRITER, settings(ONE_MACHINE));
    new.restore_and_start();
    let started = Instant::now();
    while old.status().backups[1].rival_index.is_none() {
        assert!(started.elapsed() < TIMEOUT, "the old cluster has not learned of the restore");
        old.s3().put("photos", "empty", Bytes::new()).await.ok();
    }
    drop(old);
    new.finish_recovery();
    new.wait_until_filled();
}

#[test]
fn interrupted_restore_is_repeated_or_completed() {
    let Some(target) = target_of_long_test("") else { return };
    Site::server(&target, "").back_up("--data");
    let mut site = Site::empty(&target, WRITER, settings(ONE_MACHINE));
    let interrupt = |site: &mut Site, marked: &str| {
        expect(site.restore(""), 0, "Recovered");
        site.testbed.run_ok("one", &format!("for n in {marked}; do touch /srv/disk-$n/cairn/cairn-restore; done"));
    };
    site.testbed.run_ok("one", "mkdir -p /srv/disk-2/cairn/drive.json.new/obstacle");
    expect(site.restore(""), 1, "cannot write");
    site.testbed.run_ok("one", "rm -r /srv/disk-2/cairn/drive.json.new");
    expect(site.testbed.run("one", "timeout 60 cairn server --config /etc/cairn/cairn.toml"), 1, "was interrupted");
    interrupt(&mut site, "1 2 3 4");
    expect(site.testbed.run("one", "timeout 60 cairn server --config /etc/cairn/cairn.toml"), 1, "was interrupted");
    interrupt(&mut site, "2 3 4");
    site.start();
    assert!(!site.testbed.path("one", "/srv/disk-4/cairn/cairn-restore").exists());
}

#[tokio::test]
async fn packs_of_an_earlier_key_are_uploaded_again() {
    let Some(target) = target_of_long_test("") else { return };
    let mut site = Site::server(&target, "");
    site.s3().make_bucket("photos").await.ok();
    site.s3().put("photos", "cat", body(1)).await.ok();
    site.testbed.run_ok("one", "mv /etc/cairn/backup.key /etc/cairn/later.key");
    site.back_up("--data");
    site.cairn("backup disable --yes");
    for key in target.keys("").difference(&target.keys("packs/")) {
        target.s3().delete("backups", key).await.ok();
    }
    site.testbed.run_ok("one", "mv /etc/cairn/later.key /etc/cairn/backup.key");
    site.back_up("--data");
    let drill = Site::drill(&target, "");
    assert!(drill.s3().get("photos", "cat").await.ok() == body(1));
}

#[tokio::test]
async fn cluster_is_restored_onto_one_machine_that_is_killed_during_the_fill() {
    const FILMS: u32 = 12;
    const FILM_BYTES: usize = 8 << 20;
    let Some(mut target) = target_of_long_test("") else { return };
    let mut production = Site::cluster(&target);
    production.back_up("--data");
    let s3 = production.s3();
    let mix = ObjectMix::write(&s3).await;
    s3.make_bucket("films").await.ok();
    production.cairn("bucket history films --window 7d");
    s3.put("films", "0", body(1)).await.ok();
    production.cairn("snapshot add films monday");
    s3.put("films", "0", body(2)).await.ok();
    production.cairn("bucket fork films forked --wait");
    for number in 0..FILMS {
        s3.put("films", &number.to_string(), numbered(number, FILM_BYTES)).await.ok();
    }
    let versions = async |s3: &S3| s3.request("GET", "/locked", "versions=", &[], Bytes::new()).await.ok();
    let listed = versions(&s3).await;
    let verify = async |s3: S3| {
        mix.verify(&s3).await;
        assert_eq!(versions(&s3).await, listed);
        assert!(s3.get("films--monday-s3alias", "0").await.ok() == body(1));
        assert!(s3.get("forked", "0").await.ok() == body(2));
        for number in 0..FILMS {
            assert!(s3.get("films", &number.to_string()).await.ok() == numbered(number, FILM_BYTES));
        }
    };
    production.catch_up();
    drop(production);

    let mut site = Site::empty(&target, WRITER, settings(ONE_MACHINE));
    site.restore_and_start();
    assert_eq!(site.status().standard, "2+2");
    verify(site.s3()).await;
    let total = site.status().data.bytes_in_backup;
    site.cairn("repair throttle --bytes-per-second 8MiB");
    site.finish_recovery();
    site.wait_until("the fill is under way", |status| status.data.bytes_in_backup < total * 9 / 10);
    site.testbed.kill("one");
    target.minio.kill();
    site.start();
    site.wait_until("the scan finds that the fill was interrupted", |status| status.data.stripes_in_backup > 0);
    target.minio.restart();
    site.cairn("repair throttle --bytes-per-second none");
    verify(site.s3()).await;
    site.wait_until_filled();
    target.minio.kill();
    verify(site.s3()).await;
}

#[tokio::test]
async fn runbook_restores_a_new_cluster_that_nodes_join() {
    let Some(mut target) = target_of_long_test("") else { return };
    let mut production = Site::cluster(&target);
    let mix = ObjectMix::write(&production.s3()).await;
    production.back_up("--data");
    drop(production);

    let mut site = Site::empty(&target, WRITER, settings(CLUSTER));
    site.follow(CLUSTER);
    mix.verify(&site.s3()).await;
    site.finish_recovery();
    site.wait_until_filled();
    target.minio.kill();
    site.testbed.kill("three");
    mix.verify(&site.s3()).await;
}

#[tokio::test]
async fn small_objects_share_requests_and_local_moves_upload_nothing() {
    let Some(mut target) = target_of_long_test("") else { return };
    let mut site = Site::server(&target, SHORT_INTERVALS);
    let s3 = site.s3();
    s3.make_bucket("small").await.ok();
    site.back_up("--data");
    // Stop MinIO, so that all objects are later uploaded in one backup round, however slowly they are written.
    target.minio.kill();
    let put = async |number: u32| drop(s3.put("small", &number.to_string(), numbered(number, 4096)).await.ok());
    stream::iter(0..10_000).for_each_concurrent(32, put).await;
    let reencode = |site: &mut Site, class: &str, geometry: &str| {
        site.cairn(&format!("profile add {class} {geometry}"));
        site.cairn(&format!("profile apply small {class} --yes"));
        wait_for("the bucket is re-encoded", || site.cairn("profile ls").contains("all objects are re-encoded"));
    };
    // This also moves the inline objects into stripes. Otherwise their first upload would come later.
    reencode(&mut site, "MEDIUM", "3+2");
    assert_eq!(site.status().stored.bytes_in_metadata, 0);
    site.testbed.stop("one");
    target.minio.restart();
    let upload = async {
        site.start();
        site.catch_up();
    };
    let requests = target.requests(WRITER, upload).await;
    assert!((1..=5).contains(&count_on_packs(&requests, "PUT")), "{requests:?}");

    let s3 = site.s3();
    let moves = async {
        let compacted = site.status().repair.stripes_compacted;
        let delete = async |number: u32| drop(s3.delete("small", &number.to_string()).await.ok());
        stream::iter((0..10_000).step_by(2)).for_each_concurrent(32, delete).await;
        let started = Instant::now();
        while site.status().repair.stripes_compacted == compacted {
            assert!(started.elapsed() < TIMEOUT, "no stripe was compacted");
            // An idle server postpones compaction.
            s3.put("small", "empty", Bytes::new()).await.ok();
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        reencode(&mut site, "NARROW", "2+2");
        site.cairn("bucket history small --window 1d");
        site.cairn("bucket fork small forked --wait");
        site.catch_up();
    };
    assert_eq!(count_on_packs(&target.requests(WRITER, moves).await, "PUT"), 0);

    let mut drill = Site::drill(&target, "");
    drill.wait_until("the drill is idle", |status| status.data.stripes_in_backup > 0);
    let read = async {
        let response = drill.s3().request("GET", "/forked/77", "", &[("range", "bytes=400-499")], Bytes::new()).await;
        assert_eq!(response.ok(), numbered(77, 100));
    };
    let requests = target.requests(READER, read).await;
    // Ignore the backup's label file, which the server reads regularly to report whether the location responds.
    assert_eq!(requests.iter().filter(|it| !it.ends_with(cairn_backup::LABEL_NAME)).count(), 1, "{requests:?}");
}

#[test]
fn overwrites_at_ten_times_the_rate_succeed_and_every_point_restores() {
    if long() {
        let name = "backup::offsite::overwrites_at_ten_times_the_rate_succeed_and_every_point_restores";
        in_mount_namespace(name, |home| tokio::runtime::Runtime::new().unwrap().block_on(overwrite(home)));
    }
}

async fn overwrite(home: &std::path::Path) {
    const KEYS: u32 = 8;
    const OBJECT_BYTES: usize = 512 << 10;
    const DRIVE_BYTES: u64 = 256 << 20;
    let Some(target) = Target::start("") else { return };
    (1..=4).for_each(|number| mount(&home.join(format!("disk-{number}")), DRIVE_BYTES));
    let mut site = Site::empty(&target, WRITER, &settings(ONE_MACHINE).replace("/srv", home.to_str().unwrap()));
    site.start();
    assert_eq!(site.status().standard, "2+2");
    let s3 = site.s3();
    s3.make_bucket("hot").await.ok();
    let mut pace = tokio::time::interval(Duration::from_millis(100));
    // In total, write more data than the drives can hold.
    for number in 0..(2 * DRIVE_BYTES / OBJECT_BYTES as u64) as u32 {
        if number == KEYS {
            site.back_up(&format!("--data --rate {OBJECT_BYTES}"));
            pace.reset();
        }
        pace.tick().await;
        s3.put("hot", &(number % KEYS).to_string(), numbered(number, OBJECT_BYTES)).await.ok();
    }
    drop(site);

    let mut states = std::collections::BTreeSet::new();
    for point in target.keys("point-").iter().filter(|key| !key.ends_with("-incomplete")) {
        let drill = Site::drill(&target, &format!("--to {}", point.split('-').nth(2).unwrap()));
        let mut numbers = Vec::new();
        for key in 0..KEYS {
            let contents = drill.s3().get("hot", &key.to_string()).await.ok();
            let number = u32::from_le_bytes(*contents.first_chunk().unwrap());
            assert!(number % KEYS == key && contents == numbered(number, OBJECT_BYTES), "{point}: {key}");
            numbers.push(number);
        }
        numbers.sort_unstable();
        assert!(numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{point} is not one moment: {numbers:?}");
        states.insert(numbers);
    }
    assert!(states.len() >= 3, "too few points were made during the writes: {states:?}");
}

#[tokio::test]
async fn remote_class_is_read_from_the_location_and_deletion_leaves_no_pack() {
    let Some(mut target) = target_of_long_test("") else { return };
    let mut site = Site::server(&target, &format!("{SMALL_MEMORY}\n{SHORT_INTERVALS}"));
    let s3 = site.s3();
    s3.make_bucket("photos").await.ok();
    s3.put("photos", "cold", body(1)).await.ok();
    s3.put("photos", "warm", body(2)).await.ok();
    site.back_up("--no-data --window 2s");
    site.cairn("profile add CLOUD --remote --yes");
    site.cairn("profile allow-remote photos --yes");
    s3.request("PUT", "/photos", "lifecycle=", &[], REMOTE_RULES.into()).await.ok();
    site.wait_until("the object is remote", |status| data(status).remote_bytes == body(1).len() as u64);
    expect(site.run("backup disable --yes"), 1, "the only copy");
    expect(site.run("backup enable /mnt/other --key-file /etc/cairn/other.key --yes"), 1, "present key file");
    site.back_up("--data");
    assert_eq!(target.keys("packs/").len(), 2);

    target.minio.kill();
    assert_eq!(s3.get("photos", "cold").await.status(), Some(503));
    assert!(s3.get("photos", "warm").await.ok() == body(2));
    target.minio.restart();
    assert!(s3.get("photos", "cold").await.ok() == body(1));

    s3.delete("photos", "cold").await.ok();
    s3.delete("photos", "warm").await.ok();
    // Garbage is deleted only after the next checkpoint. Force one by filling the memtable with inline objects, which create no
    // packs.
    for _ in 0..200 {
        s3.put("photos", "inline", numbered(0, 60_000)).await.ok();
        s3.delete("photos", "inline").await.ok();
    }
    wait_for("no pack remains", || target.keys("packs/").is_empty());
    site.cairn("audit --physical");
}

#[tokio::test]
async fn recovery_is_not_ready_while_remote_data_is_unreadable() {
    let Some(mut target) = target_of_long_test("") else { return };
    let mut site = Site::server(&target, SHORT_INTERVALS);
    site.s3().make_bucket("photos").await.ok();
    site.s3().put("photos", "cold", body(1)).await.ok();
    site.back_up("--no-data");
    site.cairn("profile add CLOUD --remote --yes");
    site.cairn("profile allow-remote photos --yes");
    site.s3().request("PUT", "/photos", "lifecycle=", &[], REMOTE_RULES.into()).await.ok();
    site.wait_until("the object is remote", |status| data(status).remote_bytes > 0);
    site.catch_up();
    site.testbed.stop("one");
    expect(site.restore(""), 0, "Recovered");
    for key in target.keys("packs/") {
        target.s3().delete("backups", &key).await.ok();
    }
    site.start();
    site.wait_until("the pack is missed", |status| data(status).lost_remote_bytes > 0);
    target.minio.kill();
    wait_for("the outage is reported", || site.run("recover status").0.contains("only in the backup"));
}

#[tokio::test]
async fn loss_of_more_drives_than_the_parity_heals_from_the_backup() {
    let Some(mut target) = target_of_long_test("") else { return };
    let mut site = Site::server(&target, "metadata_drives = [\"/srv/flash-{1..3}\"]");
    let mix = ObjectMix::write(&site.s3()).await;
    site.back_up("--data");
    // Truncate the files first, because the server could still read deleted files that it has open.
    site.testbed.run_ok("one", "truncate --no-create --size 0 /srv/disk-[123]/cairn/chunks/*");
    (1..=3).for_each(|number| destroy(site.testbed.path("one", &format!("/srv/disk-{number}"))));
    site.wait_until("the drives have failed", |status| status.drives.iter().filter(|it| it.has_failed()).count() == 3);
    mix.verify(&site.s3()).await;
    for number in 1..=3 {
        site.testbed.run_ok("one", &format!("mkdir /srv/new-{number}"));
        site.cairn(&format!("drive replace /srv/disk-{number}/cairn /srv/new-{number}"));
    }
    site.wait_until("the data has healed", |status| status.fully_redundant);
    site.cairn("audit --physical");
    target.minio.kill();
    mix.verify(&site.s3()).await;
}

#[tokio::test]
async fn lock_is_refused_where_a_client_can_backdate_files() {
    let Some(target) = Target::start("--with-lock") else { return };
    let mut site = Site::server(&target, "");
    // Try twice, because the second attempt finds the object versions that the first attempt's check left behind.
    for _ in 0..2 {
        expect(site.enable("--lock 1d"), 1, "lets a client backdate");
    }
    assert!(target.keys("").is_empty());
    site.back_up("--lock 0");
}

#[tokio::test]
async fn locked_backup_is_restored_as_of_before_an_attack() {
    if !long() {
        return;
    }
    let target = LockedTarget::start().await;
    let mut production = Site::server(&target, "");
    let mix = ObjectMix::write(&production.s3()).await;
    production.back_up("--data --lock 1d");
    // Edge case: the attack begins within the same second that is later given as the restore's time.
    let next_second = (production.status().as_of_ms / 1000 + 1) * 1000;
    production.wait_until("the next second has begun", |status| status.as_of_ms >= next_second);
    let before = cairn_admin_api::format::timestamp(cairn_core::WallTime(next_second));

    mix.delete_half(&production.s3()).await;
    production.catch_up();
    drop(production);
    let listing = target.s3().request("GET", "/backups", "list-type=2", &[], Bytes::new()).await.ok();
    let keys = str::from_utf8(&listing).unwrap().split("<Key>").skip(1).map(|rest| rest.split_once('<').unwrap().0);
    for (key, number) in keys.zip(0..) {
        target.s3().delete("backups", key).await.ok();
        target.s3().put("backups", key, "forged".into()).await.ok();
        if number % 2 == 0 {
            target.s3().delete("backups", key).await.ok();
        }
    }

    let mut site = Site::empty(&target, READER, settings(ONE_MACHINE));
    assert_eq!(site.restore("").1, 1);
    site.runbook.substitute("--as-of 2027-01-08T19:47:00Z", &format!("--as-of {before}"));
    site.follow("After an attack");
    drop(target);
    mix.verify(&site.s3()).await;
}
