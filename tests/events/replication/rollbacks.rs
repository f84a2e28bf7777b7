//! Rollbacks and clones that leave no trace at the source, and that only the replica marker or a witness reveals.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::{Bucket, Launch, Method, Minio, Proxy, Site};
use crate::{CAIRN, eventually, long};

impl Site {
    fn start_in(home: tempfile::TempDir) -> Self {
        let drives = ["1", "2", "3"].map(|name| home.path().join(name));
        let server = Launch::server(CAIRN, &home.path().join("state"), &drives).start();
        Self { bucket: Bucket::open(server.endpoint(), server.credentials(), ""), server, home }
    }

    fn stop_and_copy(self, to: &Path) -> tempfile::TempDir {
        self.server.stop();
        let from = self.home.path().join(".");
        assert!(Command::new("cp").args(["-a", "--sparse=always"]).arg(from).arg(to).status().unwrap().success());
        self.home
    }

    /// Waits for a comparison that no command has started.
    async fn notice(&self, code: i32) -> Value {
        eventually("the source notices", async || {
            let (text, _) = self.server.cli_async(&["replication", "status", "--json"]).await;
            (serde_json::from_str::<Value>(&text).unwrap()[0]["gaps"] != 0).then_some(())
        })
        .await;
        self.catch_up(code).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rolled_back_replica_is_filled_again_while_writes_continue() {
    roll_back_the_replica(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn witness_reveals_the_rollback_of_a_replica_without_markers() {
    roll_back_the_replica(false).await;
}

async fn roll_back_the_replica(is_upgraded: bool) {
    let site = Site::start(false).await;
    let replica = Site::standalone(true, is_upgraded).await;
    let proxy = Proxy::start(replica.server.endpoint()).await;
    site.bucket.put("overwritten", "old", &[]).await;
    site.bucket.put("deleted", "old", &[]).await;
    site.replicate_to("copy", &format!("{}/data", proxy.endpoint), &replica.bucket, "").await;
    site.catch_up(0).await;
    let snapshot = tempfile::tempdir().unwrap();
    let replica = Site::start_in(replica.stop_and_copy(snapshot.path()));
    proxy.redirect(replica.server.endpoint());
    site.bucket.put("overwritten", "new", &[]).await;
    site.bucket.put("created", "new", &[]).await;
    site.bucket.delete("deleted").await;
    assert_eq!(site.catch_up(0).await["gaps"], 0, "a restart is no rollback");

    let replica = Site::start_in(snapshot);
    proxy.redirect(replica.server.endpoint());
    site.bucket.put("later", "new", &[]).await;
    assert_eq!(site.notice(3).await["comparison"]["differences"], json!([{"key": "deleted", "kind": "extra"}]));
    let mut contents = replica.bucket.contents().await;
    assert!(contents.remove("deleted").is_some());
    assert_eq!(contents, site.bucket.contents().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_source_fills_a_recreated_minio_bucket() {
    let Some(minio) = long().then(Minio::start).flatten() else { return };
    let site = Site::start(false).await;
    let replica = Bucket::open(&minio.endpoint(), minio.credentials(), "").create(false).await;
    site.bucket.put("key", "text", &[]).await;
    site.replicate_to("copy", &format!("{}/data", minio.endpoint()), &replica, "").await;
    site.catch_up(0).await;
    let delete = replica.s3.request(Method::DELETE).headers([("x-minio-force-delete", "true".to_owned())]);
    replica.s3.client().send(delete).await.unwrap();
    let replica = replica.create(false).await;
    site.notice(0).await;
    assert_eq!(replica.contents().await, site.bucket.contents().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_source_fills_a_recreated_cairn_bucket() {
    let site = Site::start(false).await;
    let replica = Site::start(false).await;
    site.bucket.put("key", "text", &[]).await;
    let url = format!("{}/data", replica.server.endpoint().trim_end_matches('/'));
    site.replicate_to("copy", &url, &replica.bucket, "").await;
    site.catch_up(0).await;
    replica.bucket.delete("key").await;
    replica.bucket.s3.client().send(replica.bucket.s3.request(Method::DELETE)).await.unwrap();
    let bucket = replica.bucket.create(false).await;
    site.notice(0).await;
    assert_eq!(bucket.contents().await, site.bucket.contents().await);
}

/// To the copy that did not write, this is the same as a rollback of all its drives.
#[tokio::test(flavor = "multi_thread")]
async fn changes_by_another_copy_of_the_source_are_reported_and_kept() {
    let site = Site::standalone(false, true).await;
    let replica = Site::start(false).await;
    for key in ["deleted", "overwritten", "untouched"] {
        site.bucket.put(key, "old", &[]).await;
    }
    let url = format!("{}/data", replica.server.endpoint().trim_end_matches('/'));
    site.replicate_to("copy", &url, &replica.bucket, "").await;
    site.catch_up(0).await;
    let copy = tempfile::tempdir().unwrap();
    let home = site.stop_and_copy(copy.path());
    let clone = Site::start_in(copy);
    clone.bucket.delete("deleted").await;
    clone.bucket.put("overwritten", "new", &[]).await;
    clone.bucket.put("created", "new", &[]).await;
    clone.catch_up(0).await;

    let site = Site::start_in(home);
    assert_eq!(site.notice(3).await["comparison"]["different"], 3);
    assert_eq!([site.bucket.status("deleted").await, site.bucket.status("untouched").await], ["FAILED", "COMPLETED"]);
    site.bucket.delete("overwritten").await;
    site.catch_up(3).await;
    assert_eq!(replica.bucket.contents().await, clone.bucket.contents().await);
    clone.server.kill();
    site.verify(" --repair", 0).await;
    site.catch_up(0).await;
    assert_eq!(replica.bucket.contents().await, site.bucket.contents().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn repair_that_a_rollback_brings_back_discards_nothing() {
    let site = Site::standalone(false, true).await;
    let replica = Site::start(false).await;
    let proxy = Proxy::start(replica.server.endpoint()).await;
    site.bucket.put("overwritten", "old", &[]).await;
    site.replicate_to("copy", &format!("{}/data", proxy.endpoint), &replica.bucket, "").await;
    site.catch_up(0).await;
    // The repair cannot end while the replica is unreachable.
    proxy.redirect("127.0.0.1:1");
    site.cli("replication verify data copy --repair", 0).await;
    let snapshot = tempfile::tempdir().unwrap();
    let home = site.stop_and_copy(snapshot.path());
    proxy.redirect(replica.server.endpoint());
    let site = Site::start_in(home);
    site.catch_up(0).await;
    site.bucket.put("overwritten", "new", &[]).await;
    site.bucket.put("created", "new", &[]).await;
    site.catch_up(0).await;
    let lost = site.bucket.contents().await;
    site.server.kill();

    Site::start_in(snapshot).notice(3).await;
    assert_eq!(replica.bucket.contents().await, lost);
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_is_not_up_to_date_while_its_checks_are_paused() {
    let site = Site::start(false).await;
    let replica = Site::start(false).await;
    let url = format!("{}/data", replica.server.endpoint().trim_end_matches('/'));
    site.replicate_to("copy", &url, &replica.bucket, "").await;
    site.catch_up(0).await;
    site.cli("jobs pause replication", 0).await;
    assert!(site.catch_up(3).await["last_error"].as_str().unwrap().contains("cairn jobs resume replication"));
    site.cli("jobs resume replication", 0).await;
    site.catch_up(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_marker_is_reported_and_stops_no_object() {
    let site = Site::start(false).await;
    let replica = Site::start(false).await;
    let user = serde_json::from_value(replica.cli("user add sender --policy AmazonS3FullAccess", 0).await).unwrap();
    let deny = json!({"Effect": "Deny", "Principal": "*", "Action": "s3:ReplicateObject", "Resource": "arn:aws:s3:::data/cairn-*"});
    let policy = json!({"Version": "2012-10-17", "Statement": [deny]}).to_string();
    site.bucket.put("key", "text", &[]).await;
    let url = format!("{}/data", replica.server.endpoint().trim_end_matches('/'));
    site.replicate_to("copy", &url, &Bucket::open(replica.server.endpoint(), user, ""), "").await;
    site.catch_up(0).await;
    replica.server.s3().request("PUT", "/data", "policy=", &[], policy.into()).await.ok();
    site.bucket.put("meanwhile", "text", &[]).await;
    assert!(site.catch_up(3).await["last_error"].as_str().unwrap().contains("would go unnoticed"));
    assert_eq!(replica.bucket.contents().await, site.bucket.contents().await);

    replica.server.s3().request("DELETE", "/data", "policy=", &[], "".into()).await.ok();
    site.bucket.put("later", "text", &[]).await;
    assert_eq!(site.catch_up(0).await["gaps"], 0);
}
