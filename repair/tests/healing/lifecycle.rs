//! Lifecycle rules delete exactly what has expired.

use std::time::Duration;

use cairn_core::units::KIB;
use cairn_core::{ObjectKey, WallTime};
use cairn_metadata::query::{self, UploadsRequest, VersionEntry, VersionRequest};
use cairn_placement::BlockSize;
use cairn_repair::{RepairConfig, RepairDaemon};
use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::bucket::Versioning;
use cairn_state_machine::rows::config::BucketConfig;
use cairn_state_machine::rows::lifecycle::{Day, Expiration, LifecycleFilter, LifecycleRule, NoncurrentExpiration};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Outcome, rows::object::ContentHeaders};

use crate::cluster::{TestCluster, run, start_daemon};

/// A short day keeps the test fast, since other tasks poll four times per simulated second.
const DAY_SECONDS: u32 = 60;

pub fn rule(prefix: &str) -> LifecycleRule {
    LifecycleRule {
        id: prefix.to_owned(),
        enabled: true,
        filter: LifecycleFilter { prefix: Some(prefix.to_owned()), ..LifecycleFilter::default() },
        expiration: None,
        noncurrent: None,
        abort_uploads_days: None,
        transitions: None,
    }
}

pub async fn propose(cluster: &TestCluster, operation: Operation) {
    let outcomes = cluster.client.propose(vec![operation]).await.unwrap();
    assert!(!matches!(outcomes[0], Outcome::Rejected(_)), "{outcomes:?}");
}

async fn daemon(cluster: &TestCluster) -> RepairDaemon {
    let config = RepairConfig { lifecycle_day: Day::from_seconds(DAY_SECONDS), ..RepairConfig::for_dev() };
    start_daemon(cluster.deps().await, config)
}

pub async fn configure(cluster: &TestCluster, rules: Vec<LifecycleRule>) {
    let config = BucketConfig::Lifecycle(rules);
    propose(cluster, Operation::PutBucketConfig { id: cluster.bucket, config }).await;
}

/// All versions in the bucket, newest first, with their sizes. Delete markers have none.
async fn versions(cluster: &TestCluster) -> Vec<(String, Option<u64>)> {
    let view = cluster.client.read().await.unwrap();
    let (bucket, limit) = (cluster.bucket, usize::MAX);
    let request = VersionRequest { bucket, prefix: "", delimiter: None, start_after: None, limit };
    let listed = |entry| match entry {
        VersionEntry::Version { key, row, .. } => {
            (key.as_str().to_owned(), row.object().map(|(attributes, _)| attributes.size))
        }
        other => panic!("{other:?}"),
    };
    query::list_versions(&view, &request).unwrap().entries.into_iter().map(listed).collect()
}

fn listed(versions: &[(&str, Option<u64>)]) -> Vec<(String, Option<u64>)> {
    versions.iter().map(|(key, size)| ((*key).to_owned(), *size)).collect()
}

async fn days(count: u32) {
    tokio::time::sleep(Duration::from_secs(u64::from(DAY_SECONDS * count))).await;
}

#[test]
fn objects_expire_after_their_days() {
    run(async |cluster| {
        cluster.put(BlockSize::Small, &[("logs/old", KIB), ("kept", KIB)]).await;
        configure(cluster, vec![LifecycleRule { expiration: Some(Expiration::Days(3)), ..rule("logs/") }]).await;
        let daemon = daemon(cluster).await;
        days(2).await;
        cluster.put(BlockSize::Small, &[("logs/young", 2 * KIB)]).await;
        assert_eq!(versions(cluster).await.len(), 3, "nothing expires early");
        days(2).await;
        assert_eq!(versions(cluster).await, listed(&[("kept", Some(KIB)), ("logs/young", Some(2 * KIB))]));
        days(3).await;
        assert_eq!(versions(cluster).await, listed(&[("kept", Some(KIB))]));
        cluster.objects.retain(|key, _| key == "kept");
        cluster.read_all().await;
        daemon.stop().await;
    });
}

#[test]
fn files_of_tables_are_exempt_only_in_a_bucket_with_a_catalog() {
    run(async |cluster| {
        let tables = [(".iceberg/catalog/sales/@namespace", KIB), (".iceberg/files/sales/data", KIB)];
        cluster.put(BlockSize::Small, &[(".iceberg/file", KIB)]).await;
        configure(cluster, vec![LifecycleRule { expiration: Some(Expiration::Days(1)), ..rule("") }]).await;
        let daemon = daemon(cluster).await;
        days(3).await;
        assert_eq!(versions(cluster).await, []);
        cluster.put(BlockSize::Small, &[tables[0], tables[1], ("file", KIB)]).await;
        days(3).await;
        assert_eq!(versions(cluster).await, listed(&tables.map(|(key, size)| (key, Some(size)))));
        cluster.objects.retain(|key, _| tables.iter().any(|(kept, _)| kept == key));
        daemon.stop().await;
    });
}

#[test]
fn versions_expire_in_stages() {
    run(async |cluster| {
        propose(cluster, Operation::SetVersioning { id: cluster.bucket, versioning: Versioning::Enabled }).await;
        for size in 1..=3 {
            cluster.put(BlockSize::Small, &[("a", size)]).await;
        }
        let noncurrent = Some(NoncurrentExpiration { days: Some(4), newer_versions: Some(1) });
        let rules = vec![LifecycleRule { expiration: Some(Expiration::Days(1)), noncurrent, ..rule("") }];
        configure(cluster, rules).await;
        let daemon = daemon(cluster).await;
        days(3).await;
        let marked = [("a", None), ("a", Some(3)), ("a", Some(2)), ("a", Some(1))];
        assert_eq!(versions(cluster).await, listed(&marked), "a delete marker was added");
        days(4).await;
        // The newest noncurrent version is retained regardless of age, so the delete marker stays too.
        assert_eq!(versions(cluster).await, listed(&marked[..2]));
        configure(
            cluster,
            vec![LifecycleRule {
                noncurrent: Some(NoncurrentExpiration { days: Some(1), newer_versions: None }),
                ..rule("")
            }],
        )
        .await;
        days(2).await;
        assert_eq!(versions(cluster).await, listed(&marked[..1]));
        configure(cluster, vec![LifecycleRule { expiration: Some(Expiration::ExpiredDeleteMarkers), ..rule("") }])
            .await;
        days(2).await;
        assert_eq!(versions(cluster).await, []);
        cluster.objects.clear();
        daemon.stop().await;
    });
}

#[test]
fn incomplete_uploads_are_aborted() {
    run(async |cluster| {
        let begin = |key: &str| Operation::CreateUpload {
            bucket: cluster.bucket,
            key: ObjectKey::new(key).unwrap(),
            initiator: "root".into(),
            profile: ProfileId::STANDARD,
            headers: ContentHeaders::default(),
            metadata: vec![],
            tags: None,
            checksum: None,
            lock: None,
            acl: None,
            encryption: None,
        };
        for key in ["a/1", "b/1"] {
            propose(cluster, begin(key)).await;
        }
        let dated = LifecycleRule { expiration: Some(Expiration::Date(WallTime(0))), ..rule("b/") };
        configure(cluster, vec![LifecycleRule { abort_uploads_days: Some(2), ..rule("a/") }, dated]).await;
        let daemon = daemon(cluster).await;
        days(4).await;
        let view = cluster.client.read().await.unwrap();
        let (bucket, limit) = (cluster.bucket, usize::MAX);
        let request = UploadsRequest { bucket, prefix: "", delimiter: None, start_after: None, limit };
        assert_eq!(query::list_uploads(&view, &request).unwrap().entries.len(), 1, "the one below b/");
        drop(view);
        daemon.stop().await;
    });
}
