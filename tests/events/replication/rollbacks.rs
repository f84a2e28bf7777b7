//! Rollbacks and clones that leave no trace at the source, and that only a comparison reveals.

use std::path::Path;
use std::process::Command;

use super::{Bucket, Launch, Proxy, Site};
use crate::CAIRN;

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
}

#[tokio::test(flavor = "multi_thread")]
async fn rolled_back_replica_receives_new_writes_and_is_repaired() {
    let site = Site::start(false).await;
    let replica = Site::standalone().await;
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
    site.catch_up(0).await;

    let replica = Site::start_in(snapshot);
    proxy.redirect(replica.server.endpoint());
    site.bucket.put("later", "new", &[]).await;
    site.catch_up(0).await;
    let differences = ["missing created", "extra deleted", "different overwritten"];
    assert_eq!(site.verify(" --repair --yes", 0).await, differences);
    assert_eq!(replica.bucket.contents().await, site.bucket.contents().await);
}

/// The original source cannot tell its clone's changes at the replica from its own writes that a rollback has undone.
#[tokio::test(flavor = "multi_thread")]
async fn changes_by_another_copy_of_the_source_are_reported_and_kept() {
    let site = Site::standalone().await;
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
    assert_eq!(site.verify("", 3).await, ["extra created", "missing deleted", "different overwritten"]);
    let of_clone = clone.bucket.contents().await;
    assert_eq!(replica.bucket.contents().await, of_clone);
    clone.server.kill();

    // Adding a rule starts a comparison that also sends objects to the replica.
    site.cli("replication add data copy --prefix unused/", 0).await;
    site.catch_up(3).await;
    assert_eq!([site.bucket.status("overwritten").await, site.bucket.status("deleted").await], ["FAILED", "COMPLETED"]);
    let mut kept = replica.bucket.contents().await;
    assert!(kept.remove("deleted").is_some());
    assert_eq!(kept, of_clone);

    site.verify(" --repair --yes", 0).await;
    site.catch_up(0).await;
    assert_eq!(replica.bucket.contents().await, site.bucket.contents().await);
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
