//! The guides for a standalone server. Each test stores the objects and causes the faults that its guide describes, and then follows the guide.

use std::fs;

use cairn_core::units::{KIB, MIB};
use cairn_harness::disks::{in_mount_namespace, mount};
use cairn_harness::guide::Outcome;
use cairn_harness::{Guide, S3, Testbed};
use cairn_node::config::credentials::Credentials;

use crate::problems::site::body;
use crate::recover::wait_for;
use crate::scrubbing::try_corrupt;
use crate::{CAIRN, destroy};

const PHOTOS: usize = 12;

/// Starts a server on the machine `one`, as the package does.
pub fn start_server(testbed: &mut Testbed, disks: usize) -> S3 {
    testbed.install_standalone("one", "10.0.0.1", disks);
    testbed.start("one");
    testbed.run_until_ok("one", "cairn health");
    root_client(testbed)
}

pub fn root_key(testbed: &Testbed) -> Credentials {
    Credentials::read(&testbed.path("one", "/var/lib/cairn")).unwrap().unwrap()
}

pub fn root_client(testbed: &Testbed) -> S3 {
    S3::new(&testbed.address("http://10.0.0.1:9000"), root_key(testbed))
}

fn photo(number: usize) -> String {
    format!("2026/IMG_{:04}.jpg", 1200 + number)
}

pub async fn store_photos(s3: &S3, count: usize) {
    s3.make_bucket("photos").await.ok();
    for key in (0..count).map(photo) {
        s3.put("photos", &key, body(&key, 2 * MIB)).await.ok();
    }
}

async fn check_photos(s3: &S3) {
    for key in (0..PHOTOS).map(photo) {
        assert!(s3.get("photos", &key).await.ok() == body(&key, 2 * MIB), "{key} differs");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_disk_becomes_a_mirror_and_is_replaced() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let s3 = start_server(&mut testbed, 1);
    store_photos(&s3, PHOTOS).await;
    let mut guide = Guide::open("how-to/few-disks.md");
    guide.follow(&mut testbed, "Start with one disk");
    guide.follow(&mut testbed, "Add a disk");
    destroy(testbed.path("one", "/srv/disk-1/cairn"));
    guide.follow(&mut testbed, "Replace a failed disk");
    check_photos(&s3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_six_disks_is_replaced() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let s3 = start_server(&mut testbed, 6);
    store_photos(&s3, PHOTOS).await;
    destroy(testbed.path("one", "/srv/disk-3/cairn"));
    Guide::open("how-to/one-machine.md").follow(&mut testbed, "A disk fails");
    check_photos(&s3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_with_bad_blocks_is_replaced() {
    const DAMAGED: usize = 6;
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let s3 = start_server(&mut testbed, 2);
    store_photos(&s3, PHOTOS).await;
    for key in (0..DAMAGED).map(photo) {
        try_corrupt(&testbed.path("one", "/srv/disk-2"), &body(&key, 2 * MIB)[..64]).expect("the object is in a file");
    }
    testbed.run_ok("one", "cairn scrub start");
    wait_for("the chunks are rebuilt", || {
        let status: serde_json::Value = testbed.run("one", "cairn status --json").0.parse().unwrap();
        status["repair"]["chunks_rebuilt"] == DAMAGED
    });
    let mut guide = Guide::open("how-to/disk-errors.md");
    guide.follow(&mut testbed, "See which disk has errors");
    guide.follow(&mut testbed, "Rescue a dying disk");
    check_photos(&s3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drive_is_drained_and_another_is_filled() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let s3 = start_server(&mut testbed, 7);
    store_photos(&s3, PHOTOS).await;
    let mut guide = Guide::open("how-to/repair.md");
    // These commands also list the jobs that have run, and say whether clients are active.
    wait_for("the clients count as idle", || !testbed.run_ok("one", "cairn repair status").contains("clients"));
    guide.follow(&mut testbed, "Throttle or pause repair");
    guide.follow_block(&mut testbed, "Drain a drive", 1, Outcome::Success);
    guide.follow_block(&mut testbed, "Drain a drive", 2, Outcome::Refusal);
    guide.follow(&mut testbed, "Add a drive and rebalance");
    check_photos(&s3).await;
}

#[test]
fn disk_that_history_has_filled_is_relieved() {
    in_mount_namespace("pages::disk_that_history_has_filled_is_relieved", |home| {
        let mut testbed = Testbed::new(CAIRN, home);
        mount(&testbed.path("one", "/srv/disk-1"), 400 * MIB);
        let s3 = start_server(&mut testbed, 1);
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(store_photos(&s3, PHOTOS));
        testbed.run_ok("one", "cairn bucket add backups && cairn bucket history backups --window 7d");
        let back_up = || runtime.block_on(s3.put("backups", "laptop.tar", body("laptop", 8 * MIB)));
        wait_for("the disk is full", || back_up().status() == Some(507));
        Guide::open("how-to/capacity.md").follow(&mut testbed, "Free space");
        back_up().ok();
        runtime.block_on(check_photos(&s3));
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_examples_match_real_output() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    testbed.env.extend([("APP_SECRET", "5ec2e7f05ec2e7f05ec2e7f0"), ("CAIRN_BACKUP_INTERVAL_SECONDS", "1")]);
    let s3 = start_server(&mut testbed, 2);
    let mut apply = Guide::open("how-to/apply.md");
    fs::write(testbed.path("one", "setup.toml"), apply.code("Apply a file", "toml")).unwrap();
    apply.follow(&mut testbed, "Apply a file");

    let key = Credentials { access_key: "app-key".into(), secret_key: testbed.env[0].1.into() };
    let app = S3::new(&testbed.address("http://10.0.0.1:9000"), key);
    for key in ["cat.jpg", "dog.jpg"] {
        app.put("photos", key, body(key, 3 * MIB)).await.ok();
    }
    app.delete("photos", "cat.jpg").await.ok();
    for bucket in ["logs", "site"] {
        s3.make_bucket(bucket).await.ok();
    }
    s3.put("logs", "today", body("today", 700 * KIB)).await.ok();
    s3.put("site", "index.html", body("index", 2 * KIB)).await.ok();
    testbed.run_ok("one", "mkdir /srv/backup");
    for (page, heading) in [
        ("compression", "Compress a bucket"),
        ("rate-limits", "Storage quotas"),
        ("identity", "Why was this denied?"),
        ("usage", "What uses the space?"),
        ("usage", "Who deleted this?"),
        ("usage", "Who changed keys and settings?"),
        ("websites", "Publish a website"),
        ("websites", "See what is public"),
        ("backup", "Back up to a directory"),
        ("troubleshooting", "Report a bug"),
    ] {
        let mut guide = Guide::open(&format!("how-to/{page}.md"));
        guide.substitute("/mnt/backup", "/srv/backup");
        guide.substitute("10.0.0.7", "127.0.0.1");
        guide.follow(&mut testbed, heading);
    }
}
