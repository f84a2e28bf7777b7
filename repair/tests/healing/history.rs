//! Bucket history beside the repair daemon: what it keeps is repaired like live data, and what expires is freed.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::units::{GIB, KIB};
use cairn_core::{BucketId, BucketName, DriveId, LogIndex, NodeId, ObjectKey, WallTime};
use cairn_metadata::query::{self, ListRequest, Moment, StoredAs, VersionEntry, VersionRequest};
use cairn_objects::encryption::rewrap::KeyScan;
use cairn_placement::BlockSize;
use cairn_repair::status::health::walk::VersionWalk;
use cairn_repair::{Health, NodeLiveness, Unavailable};
use cairn_state_machine::operation::{
    Atomic, HistoryChange, NewContent, ProfileChange, RepairCommand, Rewrap, VersionChoice,
};
use cairn_state_machine::rows::bucket::{Quota, Versioning};
use cairn_state_machine::rows::commit_token::{CommitToken, CommitTokenRow};
use cairn_state_machine::rows::config::{BucketConfig, BucketProfile};
use cairn_state_machine::rows::encryption::{Encryption, KeyHolder};
use cairn_state_machine::rows::history::{DeletedBucketRow, HistoryRow, HistorySettings, SnapshotSchedule};
use cairn_state_machine::rows::job::{JobCounts, JobRow, JobState};
use cairn_state_machine::rows::object::Attributes;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Conditions, Operation, Outcome, Row};
use cairn_test_support::memory_drives::DriveFault;
use tokio::time::{sleep, timeout};

use crate::cluster::{TestCluster, attributes, run};
use crate::compaction::{limit_drives, stored_bytes, until_stored_at_most};

/// Keeps only snapshots.
const NO_WINDOW: HistorySettings = HistorySettings { window: 0, guaranteed: 0, limit: None, schedule: None };

const DAY: u64 = 86_400;

/// The objects of the cluster's bucket at a log index.
pub struct State {
    index: LogIndex,
    objects: BTreeMap<String, Bytes>,
}

impl State {
    pub fn now(cluster: &TestCluster) -> Self {
        Self { index: cluster.client.applied_index(), objects: cluster.objects.clone() }
    }

    pub fn is_readable(&self, cluster: &TestCluster) -> bool {
        let (view, moment) = (cluster.client.read_stale(), Moment::Index(self.index));
        query::resolve_moment((&view, view.index()), cluster.bucket, &moment, cluster.clock.wall()).is_ok()
    }

    pub async fn verify(&self, cluster: &TestCluster) {
        assert!(self.is_readable(cluster));
        let view = cluster.client.read().await.unwrap().at(cluster.bucket, self.index, false);
        cluster.read_objects(&view, cluster.bucket, &self.objects).await;
    }

    /// Checks that a bucket now has exactly these objects.
    pub async fn verify_present(&self, cluster: &TestCluster, bucket: BucketId) {
        let view = cluster.client.read().await.unwrap();
        let request = ListRequest { bucket, prefix: "", delimiter: None, start_after: None, limit: usize::MAX };
        assert_eq!(query::list(&view, &request).unwrap().entries.len(), self.objects.len());
        cluster.read_objects(&view, bucket, &self.objects).await;
    }
}

/// Proposes operations, asserts that none is rejected, and returns the first outcome.
pub async fn propose(cluster: &TestCluster, operations: Vec<Operation>) -> Outcome {
    let mut outcomes = cluster.client.propose(operations).await.unwrap();
    assert!(outcomes.iter().all(|outcome| !matches!(outcome, Outcome::Rejected(_))), "{outcomes:?}");
    outcomes.remove(0)
}

async fn change(cluster: &TestCluster, change: HistoryChange) -> Outcome {
    propose(cluster, vec![Operation::History(cluster.bucket, change)]).await
}

fn history(cluster: &TestCluster) -> Option<HistoryRow> {
    HistoryRow::get(&cluster.client.read_stale(), &cluster.bucket).unwrap()
}

pub async fn configure(cluster: &TestCluster, to: HistorySettings) {
    let from = history(cluster).and_then(|row| row.settings);
    change(cluster, HistoryChange::Configure { from, to: Some(to), administrator: true }).await;
}

pub async fn snapshot(cluster: &TestCluster, name: &str) -> State {
    let (name, index) = (name.to_owned(), None);
    let create =
        HistoryChange::CreateSnapshot { name, index, protected: false, administrator: false, scheduled: false };
    let Outcome::SnapshotCreated(index) = change(cluster, create).await else { panic!("no snapshot was created") };
    State { index, ..State::now(cluster) }
}

pub async fn start_fork(cluster: &TestCluster, of: &State) -> BucketId {
    let name = BucketName::new("fork").unwrap();
    match change(cluster, HistoryChange::Fork { name, index: Some(of.index), administrator: false }).await {
        Outcome::JobStarted { bucket, .. } => bucket,
        other => panic!("{other:?}"),
    }
}

async fn start_rewind(cluster: &TestCluster, index: LogIndex) {
    change(cluster, HistoryChange::StartRewind { index, prefix: String::new(), administrator: false }).await;
}

pub fn job(cluster: &TestCluster, bucket: BucketId) -> JobRow {
    JobRow::get(&cluster.client.read_stale(), &bucket).unwrap().unwrap()
}

/// Waits until `holds` is true, checking it after each log entry.
pub async fn until(cluster: &TestCluster, what: &str, holds: impl Fn() -> bool) {
    let mut applied = cluster.client.watch_applied();
    let wait = async {
        while !holds() {
            applied.changed().await.unwrap();
        }
    };
    assert!(timeout(Duration::from_secs(3 * 3600), wait).await.is_ok(), "{what}: {:?}", history(cluster));
}

/// Runs a job to its end, and replaces the daemon after each completed step, so that the next step is interrupted.
async fn finish_with_many_daemons(cluster: &TestCluster, bucket: BucketId) -> JobCounts {
    let mut daemons = 0;
    while let before @ JobRow { state: JobState::Running, .. } = job(cluster, bucket) {
        let daemon = cluster.daemon().await;
        until(cluster, "the job advances", || job(cluster, bucket) != before).await;
        daemon.daemon.stop().await;
        daemons += 1;
    }
    assert!(daemons > 1, "the job was never interrupted");
    job(cluster, bucket).counts
}

async fn put_many(cluster: &mut TestCluster, prefix: &str, count: usize, length: u64) {
    let names: Vec<String> = (0..count).map(|number| format!("{prefix}{number}")).collect();
    for names in names.chunks(600) {
        cluster.put(BlockSize::Small, &names.iter().map(|name| (name.as_str(), length)).collect::<Vec<_>>()).await;
    }
}

async fn delete_bucket(cluster: &mut TestCluster) {
    for key in cluster.objects.clone().keys() {
        cluster.delete(key).await;
    }
    propose(cluster, vec![Operation::DeleteBucket { id: cluster.bucket }]).await;
}

fn put_empty(cluster: &TestCluster, key: &str, encryption: Option<Encryption>) -> Operation {
    Operation::PutObject {
        bucket: cluster.bucket,
        key: ObjectKey::new(key).unwrap(),
        attributes: Attributes { encryption, ..attributes(&Bytes::new()) },
        content: NewContent::Extents(Vec::new()),
        conditions: Conditions::default(),
        session: cluster.client.session(),
    }
}

#[test]
fn snapshot_is_repaired_like_live_data_and_freed_when_it_is_deleted() {
    run(async |cluster| {
        configure(cluster, HistorySettings { window: 30, ..NO_WINDOW }).await;
        for stripe in 0..4 {
            put_many(cluster, &format!("{stripe}/"), 10, 16 * KIB).await;
            for number in 2..10 {
                cluster.delete(&format!("{stripe}/{number}")).await;
            }
        }
        let (kept, sparse_bytes) = (snapshot(cluster, "kept").await, stored_bytes(cluster));
        for stripe in 0..4 {
            put_many(cluster, &format!("{stripe}/"), 2, 16 * KIB).await;
        }
        delete_bucket(cluster).await;
        let daemon = cluster.daemon().await;
        // The snapshot keeps a fifth of the data, so shrinking to a quarter needs expiry, compaction and garbage collection.
        until_stored_at_most(cluster, sparse_bytes / 4).await;
        kept.verify(cluster).await;

        cluster.set_fault(&[5, 6], Some(DriveFault::Unavailable));
        cluster.set_liveness(&[5, 6], NodeLiveness::Dead);
        cluster.until(&daemon, "all stripes are 2+2", |cluster, _| cluster.geometries().keys().eq(["2+2"])).await;
        cluster.set_fault(&[1, 2], Some(DriveFault::Unavailable));
        kept.verify(cluster).await;
        cluster.set_fault(&[1, 2, 5, 6], None);
        cluster.set_liveness(&[5, 6], NodeLiveness::Alive);

        change(cluster, HistoryChange::DeleteSnapshot { name: "kept".into(), administrator: false }).await;
        until_stored_at_most(cluster, 0).await;
        assert_eq!(DeletedBucketRow::get(&cluster.client.read_stale(), &cluster.bucket).unwrap(), None);
        daemon.daemon.stop().await;
    });
}

#[test]
fn history_yields_to_full_drives_except_for_its_guaranteed_age() {
    run(async |cluster| {
        let capacity = limit_drives(cluster, 100 * GIB);
        configure(cluster, HistorySettings { window: DAY, guaranteed: 100, ..NO_WINDOW }).await;
        propose(cluster, vec![Operation::ControlRepair(RepairCommand::Pause(true))]).await;
        let daemon = cluster.daemon().await;
        let mut overwritten = Vec::new();
        for pause in [120, 0] {
            cluster.put(BlockSize::Small, &[("key", KIB)]).await;
            overwritten.push(State::now(cluster));
            cluster.delete("key").await;
            sleep(Duration::from_secs(pause)).await;
        }
        overwritten[0].verify(cluster).await;
        capacity.store(1, Ordering::Relaxed);
        sleep(Duration::from_secs(60)).await;
        assert!(!overwritten[0].is_readable(cluster));
        overwritten[1].verify(cluster).await;
        start_rewind(cluster, overwritten[1].index).await;
        until(cluster, "the rewind ends", || job(cluster, cluster.bucket).state == JobState::Finished).await;
        overwritten[1].verify_present(cluster, cluster.bucket).await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn fork_waits_while_metadata_is_full_and_an_administrators_rewind_does_not() {
    run(async |cluster| {
        configure(cluster, NO_WINDOW).await;
        cluster.put(BlockSize::Small, &[("key", KIB)]).await;
        let good = snapshot(cluster, "good").await;
        cluster.delete("key").await;
        let fork = start_fork(cluster, &good).await;
        propose(cluster, vec![Operation::ReportFull(NodeId(2), true)]).await;
        change(cluster, HistoryChange::StartRewind { index: good.index, prefix: String::new(), administrator: true })
            .await;
        let daemon = cluster.daemon().await;
        sleep(Duration::from_secs(30)).await;
        good.verify_present(cluster, cluster.bucket).await;
        assert_eq!(job(cluster, fork).state, JobState::Running);
        propose(cluster, vec![Operation::ReportFull(NodeId(2), false)]).await;
        until(cluster, "the fork ends", || job(cluster, fork).state == JobState::Finished).await;
        good.verify_present(cluster, fork).await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn idle_bucket_with_history_adds_no_log_entries() {
    run(async |cluster| {
        let daemon = cluster.daemon().await;
        let mut entries = Vec::new();
        for has_history in [false, true] {
            if has_history {
                let schedule = Some(SnapshotSchedule { every: DAY, keep: 1, protected: false });
                configure(cluster, HistorySettings { window: 5, schedule, ..NO_WINDOW }).await;
            }
            propose(cluster, vec![put_empty(cluster, "key", None)]).await;
            sleep(Duration::from_secs(60)).await;
            let before = cluster.client.applied_index().0;
            sleep(Duration::from_secs(120)).await;
            entries.push(cluster.client.applied_index().0 - before);
        }
        // The entries are session renewals. Their count may vary by one for each of the two sessions.
        assert!(entries[1] <= entries[0] + 2, "{entries:?}");
        daemon.daemon.stop().await;
    });
}

#[test]
fn interrupted_rewind_resumes_within_a_full_quota_and_can_be_undone() {
    run(async |cluster| {
        configure(cluster, NO_WINDOW).await;
        put_many(cluster, "a/", 1100, 10).await;
        cluster.put(BlockSize::Small, &[("deleted", 5000)]).await;
        let good = snapshot(cluster, "good").await;
        cluster.delete("deleted").await;
        put_many(cluster, "a/", 1100, 20).await;
        put_many(cluster, "new/", 5, 1000).await;
        // The quota fits the `good` or the `bad` state, but not the `bad` state plus the deleted object.
        let quota = Quota { bytes: Some(1100 * 20 + 5000), objects: None };
        propose(cluster, vec![Operation::SetQuota(cluster.bucket, quota)]).await;
        let bad = State::now(cluster);

        start_rewind(cluster, good.index).await;
        let counts = finish_with_many_daemons(cluster, cluster.bucket).await;
        assert_eq!(counts, JobCounts { written: 1101, bytes: 16_000, deleted: 5, skipped: 0, refused: 0 });
        good.verify_present(cluster, cluster.bucket).await;
        start_rewind(cluster, job(cluster, cluster.bucket).id.index).await;
        finish_with_many_daemons(cluster, cluster.bucket).await;
        bad.verify_present(cluster, cluster.bucket).await;
    });
}

#[test]
fn snapshot_before_a_rewind_is_deleted_after_a_week() {
    run(async |cluster| {
        configure(cluster, NO_WINDOW).await;
        let good = snapshot(cluster, "good").await;
        start_rewind(cluster, good.index).await;
        let daemon = cluster.daemon().await;
        until(cluster, "the rewind ends", || job(cluster, cluster.bucket).state != JobState::Running).await;
        daemon.daemon.stop().await;
        let snapshots = || query::snapshots(&cluster.client.read_stale(), cluster.bucket).unwrap();
        // Skip most of the week, in which only sessions would be renewed.
        tokio::time::advance(Duration::from_secs(7 * DAY - 600)).await;
        let daemon = cluster.daemon().await;
        sleep(Duration::from_secs(300)).await;
        assert_eq!(snapshots().len(), 2);
        until(cluster, "the snapshot expires", || snapshots().len() == 1).await;
        assert_eq!(snapshots()[0].1, "good");
        daemon.daemon.stop().await;
    });
}

#[test]
fn interrupted_fork_resumes_writes_no_chunk_and_outlives_its_source() {
    run(async |cluster| {
        configure(cluster, NO_WINDOW).await;
        cluster.put(BlockSize::Large, &[("large", 2048 * KIB)]).await;
        propose(cluster, vec![Operation::SetVersioning { id: cluster.bucket, versioning: Versioning::Enabled }]).await;
        // Give one key so many versions that a step of the job ends in the middle of them.
        propose(cluster, vec![put_empty(cluster, "dir/hot", None); 1200]).await;
        cluster.objects.insert("dir/hot".into(), Bytes::new());
        let versions = |cluster: &TestCluster, bucket| {
            let request = VersionRequest { bucket, prefix: "", delimiter: None, start_after: None, limit: usize::MAX };
            let entries = query::list_versions(&cluster.client.read_stale(), &request).unwrap().entries.into_iter();
            let ids = entries.map(|entry| match entry {
                VersionEntry::Version { key, row, .. } => (key, row.version),
                other => panic!("{other:?}"),
            });
            ids.collect::<Vec<_>>()
        };
        let (source, expected, stripes) = (State::now(cluster), versions(cluster, cluster.bucket), cluster.rows());
        let fork = start_fork(cluster, &source).await;
        let delete = |(key, version)| Operation::DeleteObject {
            bucket: cluster.bucket,
            key,
            version: VersionChoice::Exactly(version),
            conditions: Conditions::default(),
            bypass: None,
        };
        let deletes = expected.iter().cloned().map(delete);
        propose(cluster, deletes.chain([Operation::DeleteBucket { id: cluster.bucket }]).collect()).await;

        finish_with_many_daemons(cluster, fork).await;
        let daemon = cluster.daemon().await;
        until(cluster, "the source's history is gone", || history(cluster).is_none()).await;
        assert!(versions(cluster, fork) == expected);
        assert_eq!(cluster.rows(), stripes);
        source.verify_present(cluster, fork).await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn small_job_starts_promptly_and_overtakes_a_large_one() {
    run(async |cluster| {
        configure(cluster, NO_WINDOW).await;
        let empty = snapshot(cluster, "empty").await;
        put_many(cluster, "", 1200, 1).await;
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "the first scan", |_, _| true).await;
        let (started, name) = (tokio::time::Instant::now(), BucketName::new("fork").unwrap());
        let fork = HistoryChange::Fork { name, index: Some(empty.index), administrator: false };
        let rewind = HistoryChange::StartRewind { index: empty.index, prefix: String::new(), administrator: false };
        let both = [fork, rewind].map(|change| Operation::History(cluster.bucket, change));
        let Outcome::JobStarted { bucket, .. } = propose(cluster, both.into()).await else { panic!("no job") };
        until(cluster, "the fork ends", || job(cluster, bucket).state == JobState::Finished).await;
        assert!(started.elapsed() <= Duration::from_millis(200), "{:?} of simulated time", started.elapsed());
        assert_eq!(job(cluster, cluster.bucket).state, JobState::Running);
        daemon.daemon.stop().await;
    });
}

#[test]
fn schedule_keeps_its_newest_snapshots_and_deletes_no_others() {
    run(async |cluster| {
        let schedule = |keep, protected| HistorySettings {
            schedule: Some(SnapshotSchedule { every: 60, keep, protected }),
            ..NO_WINDOW
        };
        let names = || {
            let snapshots = query::snapshots(&cluster.client.read_stale(), cluster.bucket).unwrap();
            // Cut the seconds off each name, because they depend on the time of the next log entry.
            snapshots.into_iter().map(|(_, name, _)| name.chars().take(18).collect()).collect::<Vec<String>>()
        };
        configure(cluster, schedule(2, true)).await;
        snapshot(cluster, "manual").await;
        let daemon = cluster.daemon().await;
        // The clock starts at 22:13:20.
        sleep(Duration::from_secs(190)).await;
        assert_eq!(names(), ["manual", "auto-20231114t2215", "auto-20231114t2216"]);
        configure(cluster, schedule(1, false)).await;
        sleep(Duration::from_secs(120)).await;
        assert_eq!(names(), ["manual", "auto-20231114t2215", "auto-20231114t2216", "auto-20231114t2218"]);
        daemon.daemon.stop().await;
    });
}

#[test]
fn commit_token_is_removed_after_more_than_an_hour() {
    run(async |cluster| {
        let token = CommitToken { id: [1; 32].into(), request: [2; 32].into() };
        let group = Operation::Atomic(Atomic { bucket: cluster.bucket, members: 1, token: Some(token) });
        propose(cluster, vec![group, put_empty(cluster, "key", None)]).await;
        let (committed, daemon) = (cluster.clock.wall(), cluster.daemon().await);
        let find = || CommitTokenRow::find(&cluster.client.read_stale(), token.id, committed, committed).unwrap();
        until(cluster, "the token is removed", || find().is_none()).await;
        assert!(cluster.clock.wall().0 > committed.0 + 3_600_000);
        daemon.daemon.stop().await;
    });
}

#[test]
fn profile_change_and_health_walk_include_history() {
    run(async |cluster| {
        configure(cluster, HistorySettings { window: DAY, ..NO_WINDOW }).await;
        cluster.put(BlockSize::Large, &[("gone", 300 * KIB)]).await;
        let before = State::now(cluster);
        cluster.delete("gone").await;

        let (mut unavailable, mut visited) = (Unavailable::default(), Vec::new());
        (1..=3).for_each(|drive| unavailable.add_lost_drive(DriveId(drive), WallTime(1)));
        let walked = VersionWalk::new(None).step(&cluster.client.read_stale(), &unavailable, 100, &mut |version| {
            visited.push((version.stored_as, version.health));
            ControlFlow::Continue(())
        });
        assert!(walked.unwrap() && matches!(visited[..], [(StoredAs::Removed(_), Health::Lost)]), "{visited:?}");

        let (id, class, geometry) = (ProfileId(7), "SAFER".into(), "3+3".parse().unwrap());
        let put = ProfileChange::Put { id, class, geometry, from: None, allow_lower_redundancy: false, domain: None };
        let config =
            BucketConfig::Profile(BucketProfile { profile: id, reencoded: false, allow_lower_redundancy: false });
        propose(cluster, vec![Operation::Profile(put), Operation::PutBucketConfig { id: cluster.bucket, config }])
            .await;
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "all stripes are 3+3", |cluster, _| cluster.geometries().keys().eq(["3+3"])).await;
        before.verify(cluster).await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn rewrap_reaches_the_history_of_a_deleted_bucket() {
    run(async |cluster| {
        let under = |master: &str| Encryption {
            holder: KeyHolder::Server,
            master: Some(master.into()),
            wrapped_key: vec![1; 60].into(),
        };
        configure(cluster, HistorySettings { window: DAY, ..NO_WINDOW }).await;
        propose(cluster, vec![put_empty(cluster, "key", Some(under("old")))]).await;
        cluster.objects.insert("key".into(), Bytes::new());
        delete_bucket(cluster).await;
        let stored_keys = || {
            let (mut scan, mut found) = (KeyScan::default(), Vec::new());
            while !scan.is_finished() {
                found.extend(scan.step(&cluster.client.read_stale(), 1).unwrap());
            }
            found
        };
        let [stored] = &stored_keys()[..] else { panic!("{:?}", stored_keys()) };
        let (bucket, key, target) = (stored.bucket, stored.key.clone(), stored.target);
        propose(
            cluster,
            vec![Operation::RewrapKey(Rewrap { bucket, key, target, from: under("old"), to: under("new") })],
        )
        .await;
        assert!(stored_keys().iter().map(|stored| &stored.master.name).eq(["new"]));
    });
}
