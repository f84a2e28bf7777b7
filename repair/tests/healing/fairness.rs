//! An account with many buckets does not delay the background work of another.

use std::time::Duration;

use bytes::Bytes;
use cairn_core::{BucketId, BucketName, ObjectKey, WallTime};
use cairn_metadata::query;
use cairn_state_machine::operation::{HistoryChange, NewContent};
use cairn_state_machine::rows::bucket::BucketLedgerRow;
use cairn_state_machine::rows::config::BucketConfig;
use cairn_state_machine::rows::history::{HistorySettings, SnapshotSchedule};
use cairn_state_machine::rows::job::{JobRow, JobState};
use cairn_state_machine::rows::lifecycle::{Expiration, LifecycleRule};
use cairn_state_machine::{Conditions, Operation, Outcome, Row};

use crate::cluster::{TestCluster, attributes, run};
use crate::history::{propose, until};
use crate::lifecycle::rule;

const MANY: usize = 100;

/// Creates many buckets in one account, and then the last one in another.
async fn create_buckets(cluster: &TestCluster, history: Option<HistorySettings>) -> Vec<BucketId> {
    propose(cluster, vec![Operation::SetDefaultHistory(history)]).await;
    let create = |number| Operation::CreateBucket {
        name: BucketName::new(format!("bucket-{number}")).unwrap(),
        owner: if number < MANY { "100000000001" } else { "100000000002" }.into(),
        lock: None,
        acl: None,
    };
    let id = |outcome| match outcome {
        Outcome::BucketCreated(id) => id,
        other => panic!("{other:?}"),
    };
    cluster.client.propose((0..=MANY).map(create).collect()).await.unwrap().into_iter().map(id).collect()
}

/// Checks that the last bucket is among the first to be served, and that all are served in the end.
async fn assert_fair(cluster: &TestCluster, buckets: &[BucketId], is_served: impl Fn(BucketId) -> bool) {
    let daemon = cluster.daemon().await;
    let served = || buckets.iter().filter(|bucket| is_served(**bucket)).count();
    until(cluster, "the small account is served", || is_served(buckets[MANY])).await;
    assert!(served() < 10, "{} buckets were served first", served());
    until(cluster, "all are served", || buckets.iter().rev().all(|bucket| is_served(*bucket))).await;
    daemon.daemon.stop().await;
}

fn every_second() -> Option<HistorySettings> {
    let schedule = Some(SnapshotSchedule { every: 1, keep: 1, protected: false });
    Some(HistorySettings { schedule, ..HistorySettings::default() })
}

#[test]
fn accounts_take_turns_in_jobs() {
    run(async |cluster| {
        let buckets = create_buckets(cluster, Some(HistorySettings::default())).await;
        let index = cluster.client.applied_index();
        let rewind = HistoryChange::StartRewind { index, prefix: String::new(), administrator: false };
        propose(cluster, buckets.iter().map(|bucket| Operation::History(*bucket, rewind.clone())).collect()).await;
        let job = |bucket| JobRow::get(&cluster.client.read_stale(), &bucket).unwrap().unwrap();
        assert_fair(cluster, &buckets, |bucket| job(bucket).state == JobState::Finished).await;
    });
}

#[test]
fn accounts_take_turns_in_scheduled_snapshots() {
    run(async |cluster| {
        let buckets = create_buckets(cluster, every_second()).await;
        let snapshots = |bucket| query::snapshots(&cluster.client.read_stale(), bucket).unwrap();
        assert_fair(cluster, &buckets, |bucket| !snapshots(bucket).is_empty()).await;
    });
}

#[test]
fn schedules_of_an_account_have_a_bounded_rate() {
    run(async |cluster| {
        create_buckets(cluster, every_second()).await;
        let daemon = cluster.daemon().await;
        let before = cluster.client.applied_index().0;
        // Schedules follow the time of the log, which advances only with its entries.
        for _ in 0..20 {
            tokio::time::sleep(Duration::from_millis(500)).await;
            propose(cluster, vec![Operation::SetDefaultHistory(None)]).await;
        }
        let entries = cluster.client.applied_index().0 - before;
        assert!((100..650).contains(&entries), "{entries} log entries in ten simulated seconds");
        daemon.daemon.stop().await;
    });
}

#[test]
fn accounts_take_turns_in_lifecycle_expiration() {
    run(async |cluster| {
        let buckets = create_buckets(cluster, None).await;
        let rules = vec![LifecycleRule { expiration: Some(Expiration::Date(WallTime(86_400_000))), ..rule("key") }];
        let prepare = |&bucket: &BucketId| {
            let put = Operation::PutObject {
                bucket,
                key: ObjectKey::new("key").unwrap(),
                attributes: attributes(&Bytes::new()),
                content: NewContent::Extents(Vec::new()),
                conditions: Conditions::default(),
                session: cluster.client.session(),
            };
            [put, Operation::PutBucketConfig { id: bucket, config: BucketConfig::Lifecycle(rules.clone()) }]
        };
        propose(cluster, buckets.iter().flat_map(prepare).collect()).await;
        let ledger = |bucket| BucketLedgerRow::get(&cluster.client.read_stale(), &bucket).unwrap().unwrap();
        assert_fair(cluster, &buckets, |bucket| ledger(bucket).versions == 0).await;
    });
}
