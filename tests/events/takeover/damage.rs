//! Missing drives and flipped bytes, within MinIO's parity and beyond it. Four drives are coded as 2+2.

use std::fs;
use std::path::Path;

use super::content::{self, LARGE, body};
use super::{COPYING, PAUSED, Site, assert_same, files, is_finished, migrations, prune, stop};
use crate::migration::{VERSIONING, cli, send};

/// Flips one bit in the middle of a file. A second call restores the file.
fn flip(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
}

async fn take_over_with_two_damaged_drives(damage: impl Fn(&Path)) {
    let Some(mut site) = Site::for_long_test(&[4]) else { return };
    content::add_objects(&site).await;
    content::add_settings(&site);
    let expected = site.stop_minio().await;
    site.drives[..2].iter().for_each(|drive| damage(drive));
    let server = site.cairn(PAUSED).start();
    expected.assert_current(&server, "before the copy").await;
    content::assert_settings(&server).await;
    stop(server);
    let server = site.cairn(COPYING).start();
    migrations(&server, is_finished).await;
    assert_eq!(prune(&server).await, [""; 0]);
    expected.assert_all(&server, "after pruning").await;
}

#[tokio::test]
async fn missing_drives_are_decoded_around() {
    take_over_with_two_damaged_drives(|drive| fs::remove_dir_all(drive).unwrap()).await;
}

#[tokio::test]
async fn flipped_bytes_are_decoded_around() {
    let is_object = |file: &Path| ["xl.meta", "part.1", "part.2"].iter().any(|name| file.ends_with(name));
    take_over_with_two_damaged_drives(|drive| files(drive).iter().filter(|it| is_object(it)).for_each(|it| flip(it)))
        .await;
}

#[tokio::test]
async fn unreadable_keys_answer_503_and_are_reported_and_kept() {
    const UNREADABLE: [&str; 3] = ["metadata", "shards", "sse-c"];
    let Some(mut site) = Site::for_long_test(&[4]) else { return };
    content::add_keys(&site, &["intact", "metadata", "sse-c"]).await;
    let s3 = site.minio.s3();
    send(&s3, "PUT", "/data", "versioning=", VERSIONING).await;
    s3.put("data", "shards", "an older version, which stays readable".into()).await.ok();
    s3.put("data", "shards", body(LARGE)).await.ok();
    let expected = site.stop_minio().await;
    let toggle_damage = || {
        for drive in &site.drives[..3] {
            flip(&drive.join("data/metadata/xl.meta"));
            flip(files(&drive.join("data/shards")).iter().find(|file| file.ends_with("part.1")).unwrap());
        }
    };
    toggle_damage();
    let mut damaged = site.fingerprints("data");
    damaged.retain(|file, _| !file.contains("/intact/"));

    let mut launch = site.cairn(COPYING);
    launch.env.retain(|(name, _)| name != "CAIRN_CUSTOMER_KEYS");
    let server = launch.start();
    migrations(&server, |it| it["state"] == "verified").await;
    let (report, code) = server.cli(&["migrate", "report", "data"]);
    assert!(code == 3 && report.contains("--customer-keys"), "{report}");
    assert_eq!(prune(&server).await, UNREADABLE);
    assert_same(&damaged, &site.fingerprints("data"), "the files of unreadable keys");
    for key in UNREADABLE {
        assert!(report.contains(&format!("failed    {key}: ")), "{report}");
        assert_eq!(server.s3().get("data", key).await.status(), Some(503), "{key}");
    }
    assert_eq!(send(&server.s3(), "GET", "/data", "", "").await.all("Contents").count(), 4);
    stop(server);

    toggle_damage();
    let server = site.cairn(COPYING).start();
    assert_eq!(cli(&server, "migrate verify data --repair").await.1, 0);
    migrations(&server, is_finished).await;
    assert_eq!(prune(&server).await, [""; 0]);
    expected.assert_all(&server, "after the repair").await;
}
