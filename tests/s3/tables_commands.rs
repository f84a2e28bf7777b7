//! `cairn tables` against a real server.

mod proxy;
mod warehouse;

use bytes::Bytes;
use cairn_s3_client::xml::Element;
use futures::future::join_all;
use serde_json::{Value, json};

use self::warehouse::{Warehouse, run_at};
use crate::encryption::SSE_C;

const RESTORE: &str = "tables restore lake --to monday --yes";

/// Returns the arguments of the `cairn` command that is quoted after `label` in `output`, up to `--endpoint`.
fn command_after<'a>(output: &'a str, label: &str) -> &'a str {
    let (_, rest) = output.split_once(&format!("{label} `cairn ")).unwrap_or_else(|| panic!("{output}"));
    rest.split_once(" --endpoint ").unwrap().0
}

#[tokio::test]
async fn restore_brings_back_purged_tables_and_can_be_undone() {
    let lake = Warehouse::with_tables(&["purged", "changed", "same"]).await;
    let monday = lake.snapshot("monday").await;
    lake.drop_and_purge("purged").await;
    lake.append("changed").await;
    lake.create("added").await;
    lake.rest("POST", "namespaces", json!({ "namespace": ["added", "inner"] })).await;
    let tuesday = lake.tables().await;
    assert!(!lake.expect("tables ls lake--monday-s3alias", 0, "sales.purged").await.contains("added"));

    let report = lake.restore("monday");
    let effects = report["entries"].as_array().unwrap().iter();
    let effects = Value::from_iter(effects.map(|it| json!([it["identifier"]["name"], it["effect"], it["files"]])));
    assert_eq!(effects, json!([["added", "drop", 0], ["changed", "revert", 0], ["purged", "recreate", 3]]));
    assert_eq!(report["is_atomic"], true);
    assert_eq!(lake.tables().await, monday);
    lake.append("purged").await;

    lake.restore(report["undo"].as_str().unwrap());
    assert_eq!(lake.tables().await, tuesday);
}

#[tokio::test]
async fn restore_repairs_overwritten_deleted_and_encrypted_objects() {
    let lake = Warehouse::with_tables(&["orders"]).await;
    let monday = lake.snapshot("monday").await;
    for part in ["/data/", "/metadata/", "/@tables/", "/owners/", "/@namespace", ".iceberg/"] {
        for attack in ["overwrite", "delete", "encrypt"] {
            for key in lake.keys_containing(part).await {
                let path = format!("/lake/{key}");
                let content = lake.s3.get("lake", &key).await.ok();
                let response = match attack {
                    "overwrite" => lake.s3.put("lake", &key, vec![b'x'; content.len()].into()).await,
                    "delete" => lake.s3.delete("lake", &key).await,
                    _ => lake.s3.request("PUT", &path, "", &SSE_C, content).await,
                };
                response.ok();
            }
            assert!(lake.restore("monday")["undo"].is_string(), "{attack} {part}");
            assert_eq!(lake.tables().await, monday, "{attack} {part}");
        }
    }
    lake.append("orders").await;
}

#[tokio::test]
async fn restore_of_one_table_and_its_undo_change_only_the_names_that_renames_link() {
    let lake = Warehouse::with_tables(&["left", "right", "old", "other"]).await;
    let monday = lake.snapshot("monday").await;
    for (from, to) in [("left", "spare"), ("right", "left"), ("spare", "right"), ("old", "new")] {
        lake.rename(from, to).await;
    }
    for linked in [["left", "right"], ["old", "new"], ["new", "old"]] {
        let mut before = lake.tables().await;
        let mut expected = before.clone();
        expected.retain(|name, _| !linked.contains(&name.as_str()));
        expected.extend(monday.clone().into_iter().filter(|(name, _)| linked.contains(&name.as_str())));
        let output = lake.expect(&format!("{RESTORE} --table sales.{}", linked[0]), 0, linked[1]).await;
        assert_eq!(lake.tables().await, expected);

        lake.append("other").await;
        before.extend(lake.tables().await.remove_entry("other"));
        lake.json(&format!("{} --yes", command_after(&output, "To undo the restore:")));
        assert_eq!(lake.tables().await, before);
    }
    lake.expect(&format!("{RESTORE} --table sales.typo"), 1, "no table or view sales.typo").await;
}

#[tokio::test]
async fn restore_of_more_keys_than_one_commit_holds_warns_that_it_is_not_atomic() {
    let names = Vec::from_iter((0..51).map(|number| format!("t{number}")));
    let lake = Warehouse::with_tables(&Vec::from_iter(names.iter().map(String::as_str))).await;
    let directory = lake.directory("t0").await;
    let files = Vec::from_iter((100..220).map(|number| format!(".iceberg/files/{directory}/extra/{number}")));
    join_all(files.iter().map(|key| lake.s3.put("lake", key, "rows".into()))).await;
    let monday = lake.snapshot("monday").await;
    join_all(names.iter().map(|name| lake.drop_and_purge(name))).await;
    lake.rest("DELETE", "namespaces/sales", Value::Null).await;
    assert!(lake.keys_containing("/extra/").await.is_empty());

    lake.expect(RESTORE, 0, "too large for one atomic commit").await;
    assert_eq!(lake.tables().await, monday);
    assert_eq!(lake.keys_containing("/extra/").await, files);
}

#[tokio::test]
async fn restore_works_in_a_versioned_bucket_whose_default_encryption_has_changed() {
    let lake = Warehouse::with_tables(&["orders"]).await;
    lake.enable_versioning().await;
    for (snapshot, algorithm) in [("monday", "AES256"), ("tuesday", "aws:kms")] {
        lake.encrypt_by_default(algorithm).await;
        lake.append("orders").await;
        let before = lake.snapshot(snapshot).await;
        lake.drop_and_purge("orders").await;
        // Do not use `Warehouse::restore`, which expects a second restore to do nothing. The restored files are encrypted
        // differently from the originals, so a second restore would copy them again.
        lake.json(&format!("tables restore lake --to {snapshot} --yes"));
        assert_eq!(lake.tables().await, before);
    }
    lake.s3.request("DELETE", "/lake", "encryption=", &[], Bytes::new()).await.ok();
    lake.drop_and_purge("orders").await;
    lake.restore("tuesday");
    let newest = format!("/lake/{}", lake.keys_containing("/data/").await[2]);
    let head = lake.s3.exchange("HEAD", &newest, "", &[], Bytes::new()).await.unwrap();
    assert_eq!(head.headers()["x-amz-server-side-encryption"], "aws:kms");
}

#[tokio::test]
async fn restore_encrypts_a_multipart_file_only_once() {
    let lake = Warehouse::with_tables(&["orders"]).await;
    let key = format!(".iceberg/files/{}/multipart", lake.directory("orders").await);
    let path = format!("/lake/{key}");
    let upload = Element::parse(&lake.s3.request("POST", &path, "uploads=", &[], Bytes::new()).await.ok()).unwrap();
    let upload = format!("uploadId={}", upload.text("UploadId").unwrap());
    let part = lake.s3.exchange("PUT", &path, &format!("partNumber=1&{upload}"), &[], "rows".into()).await.unwrap();
    let parts = format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part></CompleteMultipartUpload>",
        part.headers()["etag"].to_str().unwrap()
    );
    lake.s3.request("POST", &path, &upload, &[], parts.into()).await.ok();
    lake.snapshot("monday").await;
    lake.drop_and_purge("orders").await;
    lake.enable_versioning().await;
    lake.encrypt_by_default("AES256").await;

    lake.json(RESTORE);
    assert_eq!(lake.s3.get("lake", &key).await.ok(), "rows");
    let versions = Element::parse(&lake.s3.request("GET", "/lake", "versions=", &[], Bytes::new()).await.ok()).unwrap();
    assert_eq!(versions.all("Version").filter(|it| it.text("Key") == Some(key.as_str())).count(), 1);
}

#[tokio::test]
async fn dry_unconfirmed_empty_and_impossible_restores_change_nothing() {
    let lake = Warehouse::with_tables(&["orders"]).await;
    lake.snapshot("monday").await;
    lake.drop_and_purge("orders").await;
    lake.snapshot("tuesday").await;
    lake.expect(&format!("{RESTORE} --dry-run"), 0, "recreate").await;
    lake.expect("tables restore lake --to monday", 1, "use --yes").await;
    lake.expect("tables restore lake --to tuesday --yes", 0, "nothing to restore").await;
    assert_eq!(lake.expect("bucket diff lake tuesday", 0, "").await, "");
    assert_eq!(lake.json("bucket history lake")["snapshots"], 2);

    lake.s3.make_bucket("plain").await.ok();
    lake.expect("tables restore plain --to 1h --yes", 1, "`cairn bucket history plain --window").await;
}

#[tokio::test]
async fn damaged_table_is_reported_without_control_characters_and_is_not_restored() {
    let lake = Warehouse::with_tables(&["broken", "orders"]).await;
    let entry = json!({ "format": 1, "directory": lake.directory("broken").await, "metadata": "\u{9b}2J" });
    lake.s3.put("lake", ".iceberg/catalog/sales/@tables/broken", entry.to_string().into()).await.ok();
    lake.json("snapshot add lake monday");
    let monday = lake.metadata("orders").await;
    lake.append("orders").await;
    for command in ["tables ls lake", RESTORE] {
        let output = lake.expect(command, 3, "- sales.broken: ").await;
        assert!(output.contains("sales.orders") && output.contains(r"\u{9b}2J"), "{output}");
    }
    assert_eq!(lake.metadata("orders").await, monday);
}

#[tokio::test]
async fn restore_keeps_a_commit_that_follows_its_plan() {
    let lake = Warehouse::with_tables(&["orders"]).await;
    let monday = lake.snapshot("monday").await;
    lake.append("orders").await;
    let (endpoint, mut commits) = proxy::start(lake.server.endpoint()).await;
    let key = lake.server.credentials();
    let mut restore = Box::pin(run_at(&endpoint, &key, RESTORE));
    let held = tokio::select! {
        held = commits.recv() => held.unwrap(),
        ended = &mut restore => panic!("{ended:?}"),
    };
    drop(commits);
    lake.append("orders").await;
    held.send(()).unwrap();
    let (code, output) = restore.await;
    assert_eq!(code, 1, "{output}");
    assert_eq!(lake.metadata("orders").await["last-sequence-number"], 3);

    lake.json(&format!("{} --yes", command_after(&output, "Stop its writers, and run")));
    assert_eq!(lake.tables().await, monday);
}

#[tokio::test]
async fn restore_does_not_repeat_a_commit_without_a_response_and_can_be_completed() {
    let lake = Warehouse::with_tables(&["orders"]).await;
    let monday = lake.snapshot("monday").await;
    // Interrupt each of the restore's three commits in turn: claiming the directory, copying the files, adding the entry.
    for completed_commits in 0..3 {
        lake.drop_and_purge("orders").await;
        let (endpoint, mut commits) = proxy::start(lake.server.endpoint()).await;
        tokio::spawn(async move {
            for _ in 0..completed_commits {
                commits.recv().await.unwrap().send(()).unwrap();
            }
            drop(commits.recv().await);
        });
        let (code, output) = run_at(&endpoint, &lake.server.credentials(), RESTORE).await;
        assert!(code == 1 && output.contains("may or may not have been committed"), "{output}");
        assert_eq!(output.matches("To undo the restore").count(), 2, "{output}");
        lake.json(&format!("{} --yes", command_after(&output, "To complete it:")));
        assert_eq!(lake.tables().await, monday);
    }
}

#[tokio::test]
async fn undo_snapshot_is_protected_only_for_an_administrator() {
    let lake = Warehouse::with_tables(&["orders"]).await;
    lake.snapshot("monday").await;
    for (key, is_protected) in [(lake.add_restorer("analyst"), false), (lake.server.credentials(), true)] {
        lake.drop_and_purge("orders").await;
        let (code, output) = run_at(lake.server.endpoint(), &key, RESTORE).await;
        assert_eq!(code, 0, "{output}");
        assert_eq!(lake.json("snapshot ls lake").as_array().unwrap().last().unwrap()["protected"], is_protected);
    }
}

#[tokio::test]
async fn restore_waits_for_a_rate_limit() {
    let lake = Warehouse::with_tables(&["orders"]).await;
    let monday = lake.snapshot("monday").await;
    lake.drop_and_purge("orders").await;
    let key = lake.add_restorer("analyst");
    lake.json("limit set --user analyst --requests 8");
    let (code, output) = run_at(lake.server.endpoint(), &key, RESTORE).await;
    assert_eq!(code, 0, "{output}");
    assert_eq!(lake.tables().await, monday);
}

#[tokio::test]
async fn purge_deletes_only_the_directory_of_a_dropped_table() {
    let lake = Warehouse::with_tables(&["dropped", "kept"]).await;
    let directory = lake.directory("dropped").await;
    let purge = format!("tables purge lake {directory}");
    lake.expect(&format!("{purge} --yes"), 1, "belongs to a table").await;
    lake.s3.delete("lake", &format!(".iceberg/files/{}", directory.replace('/', "/owners/"))).await.ok();
    lake.expect(&format!("{purge} --yes"), 1, "belongs to a table").await;
    assert_eq!(lake.json("tables ls lake --dropped"), json!([]));

    lake.rest("DELETE", "namespaces/sales/tables/dropped", Value::Null).await;
    let kept = lake.tables().await;
    lake.expect(&format!("{purge} --dry-run --yes"), 0, "deletes 3 files").await;
    lake.expect(&purge, 1, "use --yes").await;
    lake.expect("tables ls lake --dropped", 0, &directory).await;
    assert_eq!(lake.json(&format!("{purge} --yes"))["files"], 3);
    assert!(lake.keys_containing(&directory).await.is_empty());
    assert_eq!(lake.tables().await, kept);
}

#[tokio::test]
async fn rewind_warns_about_tables_that_are_not_in_its_sample() {
    let lake = Warehouse::with_tables(&["orders"]).await;
    lake.snapshot("monday").await;
    let earlier_keys = Vec::from_iter((0..25).map(|number| format!(".a/{number}")));
    join_all(earlier_keys.iter().map(|key| lake.s3.put("lake", key, Bytes::new()))).await;
    let rewind = "bucket rewind lake --to monday --dry-run";
    assert!(!lake.expect(rewind, 0, "deletes 25 keys").await.contains("Iceberg"));
    lake.append("orders").await;
    assert!(!lake.expect(rewind, 0, "`cairn tables restore lake --to i").await.contains(".iceberg/"));
}

#[tokio::test]
async fn hostile_objects_do_not_stop_a_restore() {
    let lake = Warehouse::with_tables(&["headers", "planted", "renamed"]).await;
    let monday = lake.tables().await;
    let entry = |name| format!("/lake/.iceberg/catalog/sales/@tables/{name}");
    let planted = format!("/lake/.iceberg/files/{}/secret", lake.directory("planted").await);
    lake.s3.request("PUT", &planted, "", &SSE_C, "x".into()).await.ok();
    lake.s3.request("PUT", &entry("junk"), "", &[], "x".into()).await.ok();
    lake.json("snapshot add lake monday");
    lake.drop_and_purge("planted").await;
    lake.rest("DELETE", "namespaces/sales/tables/junk", Value::Null).await;
    lake.rename("renamed", "junk").await;
    let names = Vec::from_iter((0..200).map(|number| format!("x-amz-meta-{number}")));
    let headers = Vec::from_iter(names.iter().map(|name| (name.as_str(), "x")));
    lake.s3.request("PUT", &entry("headers"), "", &headers, "x".into()).await.ok();

    lake.expect("tables ls lake --dropped", 1, "@tables/headers is damaged").await;
    lake.expect(RESTORE, 3, "/secret").await;
    assert_eq!(lake.tables().await, monday);
}

#[tokio::test]
async fn restore_repairs_a_file_whose_etag_is_unchanged() {
    let lake = Warehouse::with_tables(&["orders"]).await;
    lake.snapshot("monday").await;
    let key = &lake.keys_containing("/data/").await[0];
    let content = lake.s3.get("lake", key).await.ok();
    lake.s3.request("PUT", &format!("/lake/{key}"), "", &[("content-encoding", "gzip")], content).await.ok();
    assert_eq!(lake.restore("monday")["entries"][0]["effect"], "repair");
}

#[tokio::test]
async fn restore_warns_a_user_who_cannot_see_locked_versions() {
    let lake = Warehouse::with_tables(&["orders"]).await;
    lake.enable_versioning().await;
    let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";
    lake.s3.request("PUT", "/lake", "object-lock=", &[], lock.into()).await.ok();
    lake.snapshot("monday").await;
    lake.expect(RESTORE, 0, "nothing to restore").await;
    let (code, output) = run_at(lake.server.endpoint(), &lake.add_restorer("analyst"), RESTORE).await;
    assert!(code == 3 && output.contains("only an administrator"), "{output}");
}
