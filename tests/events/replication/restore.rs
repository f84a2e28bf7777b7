//! Replication from a source that is restored to an earlier log index.

use std::process::Command;

use super::{Bucket, Proxy, Site};
use crate::long;

/// An address that refuses connections.
const UNREACHABLE: &str = "127.0.0.1:1";

impl Site {
    async fn text(&self, key: &str) -> Option<String> {
        let response = self.server.s3().get("data", key).await;
        (response.status() != Some(404)).then(|| String::from_utf8(response.ok().to_vec()).unwrap())
    }

    /// Restores the site to log index `index` from the external backup. The recovery is left unfinished.
    fn restore(self, index: u64) -> Self {
        let (launch, _) = self.server.stop();
        let mut command = Command::new(&launch.program);
        command.current_dir(self.home.path()).arg("restore").args(launch.drives.iter().flatten());
        let options = format!("--state state --from backup --key-file backup.key --to {index} --yes");
        let output = command.args(options.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let server = launch.start();
        Self { bucket: Bucket::open(server.endpoint(), server.credentials(), ""), server, home: self.home }
    }
}

async fn restore_the_source(is_replica_versioned: bool) {
    let site = Site::standalone().await;
    let replica = Site::start(is_replica_versioned).await;
    let proxy = Proxy::start(replica.server.endpoint()).await;
    let home = site.home.path().display();
    site.cli(&format!("backup enable {home}/backup --no-data --key-file {home}/backup.key"), 0).await;
    for key in ["deleted", "overwritten", "discarded", "recreated"] {
        site.bucket.put(key, "old", &[]).await;
    }
    site.replicate_to("copy", &format!("{}/data", proxy.endpoint), &replica.bucket, "").await;
    tokio::join!(site.catch_up(0), site.cli("backup status --wait", 0));
    // Block replication, so that this delete is still undelivered at the log index to which the site is restored.
    proxy.redirect(UNREACHABLE);
    site.bucket.delete("recreated").await;
    let consumers = site.server.s3().request("GET", "/.cairn/v1/consumers", "", &[], "".into()).await.ok();
    let point = serde_json::from_slice::<serde_json::Value>(&consumers).unwrap()["index"].as_u64().unwrap();
    proxy.redirect(replica.server.endpoint());
    let lost = ["overwritten", "discarded", "recreated", "created"];
    for key in lost {
        site.bucket.put(key, "only copy", &[]).await;
    }
    site.bucket.delete("deleted").await;
    tokio::join!(site.catch_up(0), site.cli("backup status --wait", 0));

    let site = site.restore(point);
    let meanwhile = (site.bucket.status("deleted").await, site.server.cli_async(&["replication", "status"]).await);
    site.server.cli_async(&["recover", "status", "--wait"]).await;
    site.cli("recover finish --yes", 0).await;
    let (report, code) = site.server.cli_async(&["replication", "status", "--wait"]).await;
    let found = (replica.text("deleted").await, futures::future::join_all(lost.map(|key| replica.text(key))).await);
    assert_eq!(found, (Some("old".into()), vec![Some("only copy".into()); 4]), "{report}");
    assert!(meanwhile.0 == "PENDING" && meanwhile.1.0.contains("comparing"), "{meanwhile:?}");
    assert!(code == 3 && report.contains("left 4 differences"), "{report}");
    assert_eq!([site.bucket.status("deleted").await, site.bucket.status("overwritten").await], ["COMPLETED", "FAILED"]);

    // Change the restored objects, as a lifecycle rule might. That must not affect the replica's newer copies.
    site.bucket.set_tag("overwritten", "changed").await;
    site.bucket.delete("discarded").await;
    site.server.cli_async(&["replication", "status", "--wait"]).await;
    for key in lost {
        assert_eq!(replica.text(key).await.as_deref(), Some("only copy"), "{key}");
    }

    // Do what an operator is advised to: copy the needed objects back to the source, and let `--repair` discard the rest.
    site.bucket.put("overwritten", "only copy", &[]).await;
    site.verify(" --repair --yes", 0).await;
    site.catch_up(0).await;
    assert_eq!(replica.bucket.contents().await, site.bucket.contents().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_site_fills_its_replica_and_keeps_the_only_copies() {
    restore_the_source(true).await;
    if long() {
        restore_the_source(false).await;
    }
}
