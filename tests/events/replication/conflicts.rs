//! Sites whose histories differ, because they were apart or because one was restored.

use std::process::Command;

use cairn_core::{Clock as _, LogIndex, VersionId};

use super::{Bucket, Proxy, Site, SystemClock};
use crate::long;

/// An address that refuses connections.
const UNREACHABLE: &str = "127.0.0.1:1";

/// The subresources of an object, each with a new value. That of the ACL is in a header.
const AMENDMENTS: [(&str, &str); 4] = [
    ("acl", ""),
    ("tagging", "<Tagging><TagSet><Tag><Key>t</Key><Value>v</Value></Tag></TagSet></Tagging>"),
    ("legal-hold", "<LegalHold><Status>ON</Status></LegalHold>"),
    (
        "retention",
        "<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>2100-01-01T00:00:00Z</RetainUntilDate></Retention>",
    ),
];

impl Site {
    async fn text(&self, key: &str) -> Option<String> {
        let response = self.server.s3().get("data", key).await;
        (response.status() != Some(404)).then(|| String::from_utf8(response.ok().to_vec()).unwrap())
    }

    async fn amend(&self, key: &str, subresource: &str, body: &'static str) {
        let acl = body.is_empty().then(|| ("x-amz-acl", "authenticated-read".to_owned()));
        let request =
            self.bucket.s3.object_request(http::Method::PUT, key).query(subresource, "").headers(acl).body(body);
        self.bucket.s3.client().send(request).await.unwrap();
    }

    /// Returns to a log index, from the external backup. The recovery is left unfinished.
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

/// While the sites are apart, B overwrites or deletes each key, and then A changes an attribute of its older object. The sites
/// must converge. Returns A.
async fn amend_while_apart(is_a_upgraded: bool, is_b_upgraded: bool) -> Site {
    let a = Site::standalone(true, is_a_upgraded).await;
    let b = Site::standalone(true, is_b_upgraded).await;
    let to_a = Proxy::start(a.server.endpoint()).await;
    let to_b = Proxy::start(b.server.endpoint()).await;
    let keys = |subresource| ["overwritten", "deleted", "kept"].map(|fate| format!("{fate}-{subresource}"));
    for key in AMENDMENTS.iter().flat_map(|(subresource, _)| keys(*subresource)) {
        a.bucket.put(&key, "old", &[]).await;
    }
    a.bucket.put("removed", "old", &[]).await;
    // Equal objects are not sent, so each keeps its own stamp.
    a.bucket.put("seeded", "same", &[]).await;
    b.bucket.put("seeded", "same", &[]).await;
    a.replicate_to("copy", &format!("{}/data", to_b.endpoint), &b.bucket, "").await;
    b.replicate_to("copy", &format!("{}/data", to_a.endpoint), &a.bucket, "").await;
    tokio::join!(a.catch_up(0), b.catch_up(0));

    to_a.redirect(UNREACHABLE);
    to_b.redirect(UNREACHABLE);
    for (subresource, body) in AMENDMENTS {
        let keys = keys(subresource);
        b.bucket.put(&keys[0], "new", &[]).await;
        b.bucket.delete(&keys[1]).await;
        for key in keys {
            a.amend(&key, subresource, body).await;
        }
    }
    a.bucket.set_tag("seeded", "changed").await;
    b.bucket.put("removed", "new", &[]).await;
    let version = format!("versionId={}", a.bucket.head("removed").await.headers["x-amz-version-id"].to_str().unwrap());
    a.server.s3().request("DELETE", "/data/removed", &version, &[], "".into()).await.ok();
    to_a.redirect(a.server.endpoint());
    to_b.redirect(b.server.endpoint());

    tokio::join!(a.catch_up(0), b.catch_up(0));
    assert_eq!(a.bucket.contents().await, b.bucket.contents().await);
    assert_eq!(a.text("removed").await.as_deref(), Some("new"));
    assert_eq!(b.bucket.head("kept-tagging").await.tag_count, Some(1));
    assert_eq!(b.bucket.head("kept-legal-hold").await.legal_hold, Some(true));
    assert!(b.bucket.head("kept-retention").await.retention.is_some());
    a
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_content_wins_over_a_later_change_of_attributes() {
    for is_b_upgraded in [true].into_iter().chain(long().then_some(false)) {
        let a = amend_while_apart(true, is_b_upgraded).await;
        for (subresource, _) in AMENDMENTS {
            assert_eq!(a.text(&format!("overwritten-{subresource}")).await.as_deref(), Some("new"), "{subresource}");
            assert_eq!(a.text(&format!("deleted-{subresource}")).await, None, "{subresource}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sites_converge_before_the_upgrade_is_finalized() {
    if long() {
        amend_while_apart(false, false).await;
        amend_while_apart(false, true).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_win_over_a_removed_version_from_a_faster_clock() {
    let (a, b) = tokio::join!(Site::start(true), Site::start(true));
    a.replicate_to("copy", &format!("{}/data", b.server.endpoint().trim_end_matches('/')), &b.bucket, "").await;
    let stamp =
        format!("{}-{}", SystemClock::start().wall().0 + 1_800_000, VersionId { index: LogIndex(1), ordinal: 0 });
    for (key, is_marked_first) in [("removed", false), ("marked", true)] {
        for site in [&a, &b] {
            site.bucket.put(key, "ahead", &[("x-cairn-replica", &stamp)]).await;
        }
        a.cli("jobs pause replication", 0).await;
        let s3 = a.server.s3();
        let path = format!("/data/{key}");
        let mut versions = vec![a.bucket.head(key).await.version.unwrap()];
        if is_marked_first {
            let response = s3.exchange("DELETE", &path, "", &[], "".into()).await.unwrap();
            versions.push(response.headers()["x-amz-version-id"].to_str().unwrap().to_owned());
        }
        for version in versions {
            s3.request("DELETE", &path, &format!("versionId={version}"), &[], "".into()).await.ok();
        }
        a.cli("jobs resume replication", 0).await;
        a.catch_up(0).await;
        assert_eq!(b.text(key).await, None, "{key}");
        a.bucket.put(key, "new", &[]).await;
        a.catch_up(0).await;
        assert_eq!(b.text(key).await.as_deref(), Some("new"), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn key_with_a_replica_at_both_sites_is_failed_until_it_is_written() {
    let (a, b) = tokio::join!(Site::start(true), Site::start(true));
    a.replicate_to("copy", &format!("{}/data", b.server.endpoint().trim_end_matches('/')), &b.bucket, "").await;
    a.bucket.put("other", "", &[]).await;
    a.catch_up(0).await;
    let (_, source) = b.bucket.head("other").await.metadata.remove(0);
    let cluster = source.split('/').next().unwrap();

    // The state after a worker has delivered its write and stopped, while that of the other site arrived.
    a.cli("jobs pause replication", 0).await;
    a.bucket.put("key", "from a", &[]).await;
    let version = a.bucket.head("key").await.version.unwrap();
    let stamp = format!("{}-{version}", SystemClock::start().wall().0 + 1000);
    let source = format!("{cluster}/{version}/{version}");
    b.bucket.put("key", "from a", &[("x-cairn-replica", &stamp), ("x-amz-meta-cairn-source", &source)]).await;
    a.bucket.put("key", "from b", &[("x-cairn-replica", &stamp)]).await;
    a.cli("jobs resume replication", 0).await;
    assert_eq!(a.catch_up(3).await["failures"], 1);
    assert_eq!(a.verify(" --repair", 3).await, ["different key"]);

    a.bucket.put("key", "resolved", &[]).await;
    a.server.cli_async(&["replication", "status", "--wait"]).await;
    a.verify("", 0).await;
    assert_eq!(b.text("key").await.as_deref(), Some("resolved"));

    // A marker that is a replica will not come back to replace the write that it rejects.
    let ahead = format!("{}-{version}", SystemClock::start().wall().0 + 1_800_000);
    b.bucket.s3.delete("key", vec![("x-cairn-replica".into(), ahead)]).await.unwrap();
    a.bucket.put("key", "rejected", &[]).await;
    assert_eq!(a.catch_up(3).await["failures"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_changes_of_received_objects_are_reported() {
    let a = Site::standalone(true, true).await;
    let b = Site::start(true).await;
    let home = a.home.path().display();
    a.cli(&format!("backup enable {home}/backup --key-file {home}/backup.key"), 0).await;
    b.bucket.put("key", "old", &[]).await;
    b.bucket.put("lost-delete", "old", &[]).await;
    for (from, to) in [(&b, &a), (&a, &b)] {
        let url = format!("{}/data", to.server.endpoint().trim_end_matches('/'));
        from.replicate_to("copy", &url, &to.bucket, "").await;
        from.catch_up(0).await;
    }
    let point = a.cli("backup status --wait", 0).await["backups"][1]["last"]["index"].as_u64().unwrap();
    a.bucket.put("key", "only copy", &[]).await;
    a.bucket.delete("lost-delete").await;
    a.catch_up(0).await;

    let a = a.restore(point);
    a.server.cli_async(&["recover", "status", "--wait"]).await;
    a.cli("recover finish --yes", 0).await;
    a.catch_up(3).await;
    assert_eq!(a.verify("", 3).await, ["different key", "missing lost-delete"]);
    a.bucket.put("key", "only copy", &[]).await;
    a.bucket.delete("lost-delete").await;
    a.server.cli_async(&["replication", "status", "--wait"]).await;
    a.verify("", 0).await;
}

async fn restore_the_source(is_upgraded: bool, is_replica_versioned: bool) {
    let site = Site::standalone(false, is_upgraded).await;
    let replica = Site::start(is_replica_versioned).await;
    let proxy = Proxy::start(replica.server.endpoint()).await;
    let home = site.home.path().display();
    site.cli(&format!("backup enable {home}/backup --key-file {home}/backup.key"), 0).await;
    for key in ["deleted", "overwritten", "discarded", "recreated"] {
        site.bucket.put(key, "old", &[]).await;
    }
    site.replicate_to("copy", &format!("{}/data", proxy.endpoint), &replica.bucket, "").await;
    tokio::join!(site.catch_up(0), site.cli("backup status --wait", 0));
    // This delete is still in the feed at the point to which the site returns.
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

    // These changes are meant for the restored objects, as those of a lifecycle rule would be.
    site.bucket.set_tag("overwritten", "changed").await;
    site.bucket.delete("discarded").await;
    site.server.cli_async(&["replication", "status", "--wait"]).await;
    for key in lost {
        assert_eq!(replica.text(key).await.as_deref(), Some("only copy"), "{key}");
    }

    // The advice: copy back what is needed, and discard the rest.
    site.bucket.put("overwritten", "only copy", &[]).await;
    site.verify(" --repair", 0).await;
    site.catch_up(0).await;
    assert_eq!(replica.bucket.contents().await, site.bucket.contents().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_site_fills_its_replica_and_keeps_the_only_copies() {
    restore_the_source(true, true).await;
    if long() {
        restore_the_source(true, false).await;
        restore_the_source(false, true).await;
        restore_the_source(false, false).await;
    }
}
