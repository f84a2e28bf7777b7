//! The effect of wrong wall clocks on object locks and timestamps.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_core::{BucketId, BucketName, ObjectKey, VersionId, WallTime};
use cairn_state_machine::operation::{Conditions, NewContent, VersionChoice};
use cairn_state_machine::rows::lock::{BucketLock, Retention, RetentionMode, VersionLock};
use cairn_state_machine::rows::object::{Attributes, Etag};
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::{Operation, Outcome, Rejection};

use super::cluster::Cluster;
use super::world::{World, gateway};
use crate::Client;

const HOUR: Duration = Duration::from_secs(3600);
const TEN_YEARS_MS: u64 = 10 * 365 * 24 * 3_600_000;

async fn one(client: &Client, operation: Operation) -> Outcome {
    client.propose(vec![operation]).await.unwrap().remove(0)
}

async fn locked_bucket(client: &Client) -> BucketId {
    let lock = Some(BucketLock::default());
    let name = BucketName::new("locked").unwrap();
    match one(client, Operation::CreateBucket { name, owner: "root".into(), lock, acl: None }).await {
        Outcome::BucketCreated(bucket) => bucket,
        other => panic!("{other:?}"),
    }
}

fn key() -> ObjectKey {
    ObjectKey::new("k").unwrap()
}

/// Puts an empty object and returns its version and timestamp.
async fn put(client: &Client, bucket: BucketId, lock: Option<VersionLock>) -> (VersionId, WallTime) {
    let attributes = Attributes { lock, ..Attributes::new(0, Etag { md5: [7; 16], parts: None }) };
    let (content, conditions, session) = (NewContent::Extents(vec![]), Conditions::default(), client.session());
    let put = Operation::PutObject { bucket, key: key(), attributes, content, conditions, session };
    match one(client, put).await {
        Outcome::Put { version, modified, .. } => (version, modified),
        other => panic!("{other:?}"),
    }
}

/// Puts an object with one hour of compliance retention.
async fn put_for_an_hour(client: &Client, bucket: BucketId) -> (VersionId, WallTime) {
    let (_, now) = put(client, bucket, None).await;
    let until = WallTime(now.0 + 3_600_000);
    let retention = Some(Retention { mode: RetentionMode::Compliance, until });
    (put(client, bucket, Some(VersionLock { retention, legal_hold: None })).await.0, until)
}

/// Tries to delete the version and returns whether a lock prevented it.
async fn is_locked(client: &Client, bucket: BucketId, version: VersionId) -> bool {
    let (version, conditions) = (VersionChoice::Exactly(version), Conditions::default());
    match one(client, Operation::DeleteObject { bucket, key: key(), version, conditions, bypass: None }).await {
        Outcome::Rejected(Rejection::Locked) => true,
        Outcome::Deleted { .. } => false,
        other => panic!("{other:?}"),
    }
}

fn set(clock: &AtomicU64, ahead_ms: u64) {
    clock.store(ahead_ms, Ordering::Relaxed);
}

#[test]
fn leader_clock_far_ahead_affects_neither_locks_nor_timestamps() {
    Cluster::run(95, async |cluster| {
        cluster.bootstrap(3).await;
        let leader = cluster.leader().await;
        let client = cluster.node((leader + 1) % 3).client(SessionKind::Gateway).await.unwrap();
        let bucket = locked_bucket(&client).await;
        let (version, until) = put_for_an_hour(&client, bucket).await;
        set(&cluster.machines[leader].clock_ahead, TEN_YEARS_MS);
        for _ in 0..20 {
            tokio::time::sleep(Duration::from_secs(60)).await;
            assert!(is_locked(&client, bucket, version).await);
            let (_, date) = put(&client, bucket, None).await;
            assert!(date < until, "timestamp in the future: {date:?}, {until:?}");
        }
        assert_eq!(cluster.leader().await, leader, "the leader did not change");
        // Time keeps advancing under the next leader.
        cluster.kill(leader).await;
        let before = loop {
            if let Ok(view) = client.read().await {
                break view.index();
            }
        };
        tokio::time::sleep(Duration::from_secs(60)).await;
        let (_, first) = put(&client, bucket, None).await;
        tokio::time::sleep(Duration::from_secs(300)).await;
        let (_, second) = put(&client, bucket, None).await;
        assert!(second.0 - first.0 >= 200_000, "time does not advance: {first:?}, {second:?}, after {before}");
        assert!(is_locked(&client, bucket, version).await);
        tokio::time::sleep(HOUR).await;
        assert!(!is_locked(&client, bucket, version).await, "the retention has expired on every clock");
    });
}

#[test]
fn time_follows_majority_of_clocks() {
    Cluster::run(96, async |cluster| {
        cluster.bootstrap(3).await;
        let leader = cluster.leader().await;
        let client = cluster.node(leader).client(SessionKind::Gateway).await.unwrap();
        let bucket = locked_bucket(&client).await;
        let (version, _) = put_for_an_hour(&client, bucket).await;
        // Advance the clocks by two hours one at a time, as after a long suspension.
        for machine in 0..3 {
            assert!(is_locked(&client, bucket, version).await, "only {machine} clocks have advanced");
            set(&cluster.machines[(leader + machine) % 3].clock_ahead, 2 * 3_600_000);
            tokio::time::sleep(Duration::from_secs(30)).await;
            if machine == 1 {
                break;
            }
        }
        assert!(!is_locked(&client, bucket, version).await);
    });
}

#[test]
fn single_node_clock_jump_expires_no_lock_until_confirmed() {
    let mut world = World::new(97);
    let (bucket, version, until) = world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let bucket = locked_bucket(&client).await;
        let (version, until) = put_for_an_hour(&client, bucket).await;
        set(&world.clock_ahead, TEN_YEARS_MS);
        assert!(is_locked(&client, bucket, version).await);
        assert!(put(&client, bucket, None).await.1.0 > TEN_YEARS_MS, "timestamps follow the wall clock");
        client.close().await;
        node.close().await.unwrap();
        (bucket, version, until)
    });
    // A restart does not confirm the clock.
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        tokio::time::sleep(HOUR / 2).await;
        assert!(is_locked(&client, bucket, version).await);
        let confirmed = node.confirm_clock().unwrap();
        assert!(confirmed > until);
        assert!(!is_locked(&client, bucket, version).await);
        client.close().await;
        node.close().await.unwrap();
    });
}
