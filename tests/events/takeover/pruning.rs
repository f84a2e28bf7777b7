//! Pruning frees the space of what was copied, and never deletes the only copy (invariant 34).

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use cairn_harness::disks::{in_mount_namespace, leave_free, mount};
use cairn_harness::long_or_selected;
use cairn_harness::server::Launch;
use cairn_harness::trail::{self, assert_recorded};
use cairn_journal::FileSystem as _;
use cairn_journal::files::real::RealFs;

use super::content::{LARGE, SMALL, add_keys, body};
use super::{COPYING, PAUSED, Site, Snapshot, assert_same, files, is_finished, is_paused, migrations, prune, stop};
use crate::CAIRN;
use crate::migration::{VERSIONING, assert_refused, cli, send};

#[tokio::test]
async fn plain_tree_is_migrated_and_only_equal_files_are_pruned() {
    let home = tempfile::tempdir().unwrap();
    let tree = home.path().join("tree");
    let file = |key: &str| tree.join("data").join(key);
    fs::create_dir_all(file("dir")).unwrap();
    fs::create_dir_all(file("nested/.minio.sys")).unwrap();
    for key in ["altered", "dir/equal", "nested/xl.meta", "replaced"] {
        fs::write(file(key), body(LARGE)).unwrap();
    }
    std::os::unix::fs::symlink(home.path().join("state/cluster.json"), file("link")).unwrap();
    let server = Launch::server(CAIRN, &home.path().join("state"), &[home.path().join("drive")])
        .args(&["--import-dir", tree.to_str().unwrap(), "--import-reserve-percent", COPYING])
        .args(&["--backup-interval-seconds", "1"])
        .start();
    let s3 = server.s3();
    fs::hard_link(server.dir().join("cluster.json"), file("hard-link")).unwrap();
    assert_refused(&server, &format!("target add old files {}/..", tree.display()), "--import-dir");
    assert_eq!(cli(&server, &format!("target add old files {}", tree.display())).await.1, 0);
    assert_eq!(cli(&server, "migrate start old --yes").await.1, 0);
    assert_eq!(migrations(&server, |it| it["state"] == "verified").await[0]["failed"], 3);
    for key in ["hard-link", "link", "nested/xl.meta"] {
        assert_eq!(s3.get("data", key).await.status(), Some(503), "{key}");
    }

    s3.put("data", "replaced", "by a client".into()).await.ok();

    // The source file `late` is newer than the client's write, but is imported as the older version. Only the file's modification
    // time still shows that conflict, so pruning must keep the file.
    send(&s3, "PUT", "/data", "versioning=", VERSIONING).await;
    s3.put("data", "late", "by a client".into()).await.ok();
    let late = fs::File::create(file("late")).unwrap();
    late.set_modified(late.metadata().unwrap().modified().unwrap() + Duration::from_secs(60)).unwrap();
    assert_eq!(cli(&server, "migrate verify data --repair --wait").await.1, 3);
    s3.request("GET", "/data/late", "versionId=null", &[], "".into()).await.ok();

    // Change a file but keep its size and modification time, so that only a comparison of the bytes detects it.
    let modified = file("altered").metadata().unwrap().modified().unwrap();
    fs::write(file("altered"), vec![0; LARGE]).unwrap();
    fs::File::open(file("altered")).unwrap().set_modified(modified).unwrap();
    fs::write(file("new"), "after the copy").unwrap();
    let kept = ["altered", "hard-link", "late", "link", "nested/xl.meta", "new", "replaced"];
    assert_eq!(prune(&server).await, kept);
    assert_eq!(files(&tree), kept.map(file));
    assert_refused(&server, "migrate verify data --repair --delete", "pruned");
    assert!(s3.get("data", "dir/equal").await.ok() == body(LARGE));
}

#[tokio::test]
async fn versions_that_clients_have_removed_are_not_pruned() {
    let Some(mut site) = Site::for_long_test(&[1]) else { return };
    add_keys(&site, &["deleted", "replaced", "unchanged"]).await;
    site.minio.kill();
    let server = site.cairn(PAUSED).start();
    server.s3().delete("data", "deleted").await.ok();
    server.s3().put("data", "replaced", "in Cairn".into()).await.ok();
    server.kill();
    let server = site.cairn(COPYING).start();
    migrations(&server, is_finished).await;
    assert_eq!(prune(&server).await, ["deleted", "replaced"]);
    assert_eq!(server.s3().get("data", "deleted").await.status(), Some(404));
    assert_eq!(server.s3().get("data", "replaced").await.ok(), "in Cairn");
}

#[tokio::test]
async fn later_writes_of_minio_survive_pruning() {
    let Some(mut site) = Site::for_long_test(&[4]) else { return };
    add_keys(&site, &["replaced", "unchanged"]).await;
    let expected = site.stop_minio().await;
    let server = site.cairn_without_state(COPYING).start();
    migrations(&server, is_finished).await;
    stop(server);

    site.minio.restart();
    assert!(Snapshot::take(&site.minio.s3()).await == expected, "MinIO serves something else after the takeover");
    let later = ["added", "replaced"];
    for key in later {
        site.minio.s3().put("data", key, "later".into()).await.ok();
    }
    site.minio.kill();

    let server = site.cairn(COPYING).start();
    assert!(server.cli(&["status"]).0.contains("MinIO has run"));
    assert_eq!(prune(&server).await, later);
    expected.assert_all(&server, "after pruning").await;
    assert_eq!(cli(&server, "migrate start minio data=later --yes").await.1, 0);
    for key in later {
        assert_eq!(server.s3().get("later", key).await.ok(), "later");
    }
}

#[tokio::test]
async fn pruning_waits_for_full_redundancy() {
    let Some(mut site) = Site::for_long_test(&[4]) else { return };
    add_keys(&site, &["key"]).await;
    site.minio.kill();
    let original = site.fingerprints("");
    let server = site.cairn(COPYING).start();
    migrations(&server, is_finished).await;
    stop(server);
    let unmounted = site.home.path().join("unmounted");
    fs::rename(&site.drives[3], &unmounted).unwrap();
    let server = site.cairn(COPYING).start();
    assert_eq!(cli(&server, "migrate prune data --yes").await.1, 0);
    assert_recorded(&server.cli_async(&trail::COMMAND).await.0, "POST migrations/prune", "deleting the source files");
    migrations(&server, |it| it["pruning"]["last_error"].to_string().contains("not fully redundant")).await;
    stop(server);
    fs::rename(&unmounted, &site.drives[3]).unwrap();
    assert_same(&original, &site.fingerprints(""), "MinIO's files");
    migrations(&site.cairn(COPYING).start(), |it| it["pruning"]["pruned_keys"] == 1).await;
}

#[test]
fn full_filesystem_is_taken_over_despite_kills_during_pruning() {
    if long_or_selected() {
        in_mount_namespace("takeover::pruning::full_filesystem_is_taken_over_despite_kills_during_pruning", |home| {
            let runtime = tokio::runtime::Runtime::new().unwrap();
            // A fifth of the disk is left free, and each drive's metadata reserve takes a part of that.
            runtime.block_on(take_over_full(&home.join("one"), 2 << 30, 1));
            runtime.block_on(take_over_full(&home.join("four"), 4 << 30, 4));
        });
    }
}

async fn take_over_full(disk: &Path, disk_bytes: u64, drives: usize) {
    mount(disk, disk_bytes);
    leave_free(disk, disk_bytes / 5 + (900 << 20));
    let Some(mut site) = Site::start(&[drives], Some(disk)) else { return };
    let s3 = site.minio.s3();
    s3.make_bucket("data").await.ok();
    for number in (0..).take_while(|_| RealFs.space(disk).unwrap().available_bytes > disk_bytes / 5) {
        s3.put("data", &format!("{number:04}"), body([4 << 20, SMALL][number % 2] + number)).await.ok();
    }
    let expected = site.stop_minio().await;
    let mut launch = site.cairn(COPYING);
    launch.env.retain(|(name, _)| name != "CAIRN_IMPORT_RESERVE_PERCENT");
    let mut server = launch.start();
    migrations(&server, is_paused).await;
    expected.assert_current(&server, "while the copy is paused").await;

    assert_eq!(cli(&server, "migrate prune data --yes").await.1, 0);
    for _ in 0..4 {
        // Keys are pruned in order. Wait until the first remaining file is gone, to kill the server early in a batch.
        let next = files(&site.drives[0].join("data")).remove(0);
        let deadline = Instant::now() + Duration::from_secs(120);
        while next.exists() {
            assert!(Instant::now() < deadline, "{}", server.cli(&["migrate", "status"]).0);
            std::thread::sleep(Duration::from_micros(100));
        }
        server = server.kill().start();
    }
    expected.assert_current(&server, "during pruning").await;
    migrations(&server, |it| is_finished(it) && it["pruning"]["is_complete"] == true).await;
    assert_eq!(site.fingerprints("data"), [].into());
    expected.assert_all(&server, "after pruning").await;
    assert_eq!(cli(&server, "audit").await.1, 0);
}
