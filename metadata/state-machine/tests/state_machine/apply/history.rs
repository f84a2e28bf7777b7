//! Invariant 23: the races and attacks that history must withstand. The harness's clock advances one second per index.

mod model;
mod quotas;

use core::ops::ControlFlow;

use cairn_state_machine::operation::{HistoryChange, KeyRestore, RestoreSource};
use cairn_state_machine::past::{AsOf, PastRows};
use cairn_state_machine::rows::acl::{Acl, Grant, Grantee, Permission};
use cairn_state_machine::rows::bucket::{Quota, Versioning};
use cairn_state_machine::rows::change::ChangeRow;
use cairn_state_machine::rows::config::{BucketConfig, PublicAccessBlock};
use cairn_state_machine::rows::extent::ExtentRow;
use cairn_state_machine::rows::history::{
    HistoryRow, HistorySettings, PastRow, SNAPSHOTS_MAX, SnapshotNameRow, SnapshotSchedule,
};
use cairn_state_machine::rows::job::{JobRow, JobState};
use cairn_state_machine::rows::lock::{BucketLock, Retention, RetentionMode};
use cairn_state_machine::rows::object::ObjectRow;

use super::model::all;
use super::*;

fn settings(window: u64, guaranteed: u64) -> HistorySettings {
    HistorySettings { window, guaranteed, limit: None, schedule: None }
}

pub(super) fn with_history(window: u64, guaranteed: u64) -> (Harness, BucketId) {
    let (mut harness, bucket) = Harness::bootstrapped();
    assert_eq!(harness.configure(bucket, Some(settings(window, guaranteed)), false), Outcome::Done);
    (harness, bucket)
}

pub(super) fn snapshot(name: &str, index: Option<LogIndex>) -> HistoryChange {
    HistoryChange::CreateSnapshot { name: name.into(), index, protected: false, administrator: false, scheduled: false }
}

pub(super) fn fork(name: &str, index: Option<LogIndex>, administrator: bool) -> HistoryChange {
    HistoryChange::Fork { name: BucketName::new(name).unwrap(), index, administrator }
}

pub(super) fn rewind(index: LogIndex, administrator: bool) -> HistoryChange {
    HistoryChange::StartRewind { index, prefix: String::new(), administrator }
}

fn restore(name: &str, source: RestoreSource, current: Option<ObjectRow>) -> HistoryChange {
    let replaces = current.map(|row| row.revision());
    HistoryChange::RestoreKey(KeyRestore { key: key(name), source, replaces, administrator: false })
}

pub(super) fn tag(bucket: BucketId, name: &str, version: VersionChoice, value: &str) -> Operation {
    Operation::SetObjectTags { bucket, key: key(name), version, tags: Some(vec![("tag".into(), value.into())]) }
}

pub(super) fn put_empty(bucket: BucketId, name: &str) -> Operation {
    put_with(bucket, name, 0, NewContent::Extents(Vec::new()), Conditions::default())
}

fn needs_administrator(outcome: &Outcome) -> bool {
    matches!(rejection(outcome), Some(Rejection::AdministratorRequired { .. }))
}

impl Harness {
    fn change(&mut self, bucket: BucketId, change: HistoryChange) -> Outcome {
        self.one(GATEWAY, Operation::History(bucket, change))
    }

    #[track_caller]
    pub(super) fn accept(&mut self, bucket: BucketId, change: HistoryChange) {
        assert_eq!(rejection(&self.change(bucket, change)), None);
    }

    fn state(&self, bucket: BucketId) -> HistoryRow {
        self.get(&bucket).unwrap()
    }

    fn configure(&mut self, bucket: BucketId, to: Option<HistorySettings>, administrator: bool) -> Outcome {
        let from = self.get::<HistoryRow>(&bucket).and_then(|history| history.settings);
        self.change(bucket, HistoryChange::Configure { from, to, administrator })
    }

    pub(super) fn expire(&mut self, bucket: BucketId, low_on_space: bool) {
        let last = (0..100)
            .map(|_| self.change(bucket, HistoryChange::Expire { low_on_space }))
            .find(|it| *it != Outcome::Unfinished);
        assert_eq!(last, Some(Outcome::Done));
    }

    fn at(&self, bucket: BucketId, name: &str, index: LogIndex, administrator: bool) -> Option<ObjectRow> {
        ObjectRow::get(&PastRows(&self.rows, AsOf { bucket, index, administrator }), &(bucket, key(name))).unwrap()
    }

    pub(super) fn newest(&self, bucket: BucketId, name: &str) -> Option<ObjectRow> {
        self.get(&(bucket, key(name)))
    }

    /// Reverts the keys and finishes the rewind.
    pub(super) fn revert(&mut self, bucket: BucketId, names: &[&str]) -> JobRow {
        let step = self.get::<JobRow>(&bucket).unwrap().step;
        names.iter().for_each(|name| self.accept(bucket, HistoryChange::RevertKey { step, key: key(name) }));
        self.accept(bucket, HistoryChange::AdvanceJob { step, cursor: None });
        self.get(&bucket).unwrap()
    }
}

#[test]
fn snapshot_keeps_expired_rows_only_if_it_commits_first() {
    let (mut harness, bucket) = with_history(5, 5);
    let ((_, extent), index, row) = (harness.put(bucket, "a"), harness.index, harness.newest(bucket, "a"));
    harness.put(bucket, "a");
    let oldest = harness.index;
    harness.index.0 += 10;
    let mut operations = [snapshot("s", Some(index)), HistoryChange::Expire { low_on_space: false }]
        .map(|it| Operation::History(bucket, it));
    let mut late = harness.clone();
    assert_eq!(harness.propose(GATEWAY, operations.to_vec()), [Outcome::SnapshotCreated(index), Outcome::Done]);
    assert_eq!((harness.at(bucket, "a", index, false), harness.state(bucket).horizon), (row, oldest));
    operations.reverse();
    assert_eq!(late.propose(GATEWAY, operations.to_vec())[1], Outcome::Rejected(Rejection::HistoryExpired { oldest }));
    assert_eq!(late.get::<ExtentRow>(&extent), None);
}

#[test]
fn version_that_a_snapshot_keeps_stays_counted() {
    let (mut harness, bucket) = with_history(0, 0);
    let (_, extent) = harness.put(bucket, "a");
    harness.accept(bucket, snapshot("s", None));
    harness.one(GATEWAY, tag(bucket, "a", VersionChoice::Newest, "later"));
    harness.one(GATEWAY, delete(bucket, "a"));
    let bytes = harness.state(bucket).past_bytes;
    harness.expire(bucket, true);
    assert_eq!(harness.state(bucket).bytes(), bytes);
    harness.accept(bucket, HistoryChange::DeleteSnapshot { name: "s".into(), administrator: false });
    harness.expire(bucket, false);
    assert_eq!((harness.state(bucket).bytes(), harness.get::<ExtentRow>(&extent)), (0, None));
}

#[test]
fn rewind_skips_later_writes_and_can_be_undone() {
    let (mut harness, bucket) = with_history(5, 0);
    let put_all = |harness: &mut Harness, names: &[&str]| names.iter().for_each(|name| _ = harness.put(bucket, name));
    let objects = |harness: &Harness| ["a", "b", "c"].map(|name| harness.newest(bucket, name).map(|row| row.kind));
    put_all(&mut harness, &["a", "b"]);
    let (index, [a, ..]) = (harness.index, objects(&harness));
    put_all(&mut harness, &["a", "b", "c"]);
    let before = objects(&harness);
    harness.accept(bucket, rewind(index, false));
    assert_eq!(rejection(&harness.change(bucket, rewind(index, true))), Some(&Rejection::JobRunning));
    put_all(&mut harness, &["b"]);
    let [_, b, _] = objects(&harness);
    harness.expire(bucket, true);
    let job = harness.revert(bucket, &["a", "a", "b", "c"]);
    assert_eq!(objects(&harness), [a, b, None]);
    assert_eq!(
        (job.counts.written, job.counts.skipped, job.counts.deleted, &job.exceptions[0].0),
        (1, 1, 1, &key("b"))
    );
    let late = HistoryChange::RevertKey { step: job.step, key: key("b") };
    assert_eq!(rejection(&harness.change(bucket, late)), Some(&Rejection::Conflict));
    harness.expire(bucket, true);
    let undo = harness.get::<SnapshotNameRow>(&(bucket, job.undo_snapshot().unwrap())).unwrap();
    harness.accept(bucket, rewind(undo.index, false));
    harness.revert(bucket, &["a", "b", "c"]);
    assert_eq!(objects(&harness), before);
}

#[test]
fn restore_does_not_replace_a_write_that_its_plan_has_not_seen() {
    let (mut harness, bucket) = with_history(100, 100);
    harness.put(bucket, "a");
    let (source, first) = (RestoreSource::History(harness.index), harness.newest(bucket, "a").unwrap());
    harness.put(bucket, "a");
    let planned = harness.newest(bucket, "a");
    harness.put(bucket, "a");
    for stale in [None, planned] {
        assert_eq!(rejection(&harness.change(bucket, restore("a", source, stale))), Some(&Rejection::Conflict));
    }
    harness.accept(bucket, restore("a", source, harness.newest(bucket, "a")));
    assert_eq!(harness.newest(bucket, "a").unwrap().kind, first.kind);
}

#[test]
fn restore_replaces_only_an_object_that_the_bucket_keeps() {
    let (mut harness, bucket) = with_history(100, 0);
    harness.put(bucket, "a");
    let source = RestoreSource::History(harness.index);
    harness.put(bucket, "a");
    assert!(is_malformed(&harness.change(bucket, restore("a", source, harness.newest(bucket, "a")))));
    harness.one(GATEWAY, delete(bucket, "a"));
    let mut suspended = harness.clone();
    harness.accept(bucket, restore("a", source, None));
    suspended.one(GATEWAY, Operation::SetVersioning { id: bucket, versioning: Versioning::Suspended });
    assert!(is_malformed(&suspended.change(bucket, restore("a", source, None))));
}

#[test]
fn snapshot_before_a_rewind_has_a_lifetime_from_version_13_on() {
    use cairn_state_machine::batch::{RELEASE_0_3_VERSION, RELEASE_0_4_VERSION};
    use cairn_state_machine::rows::history::SnapshotRow;

    const WEEK: u64 = 7 * 86_400;
    for (version, window, lifetime) in [
        (RELEASE_0_3_VERSION, 1000, None),
        (RELEASE_0_4_VERSION, 1000, Some(WEEK)),
        (RELEASE_0_4_VERSION, 4 * WEEK, Some(4 * WEEK)),
    ] {
        let (mut harness, bucket) = Harness::bootstrapped();
        harness.machine_version = version;
        harness.configure(bucket, Some(HistorySettings { window, ..HistorySettings::default() }), true);
        harness.accept(bucket, rewind(harness.index, false));
        let snapshot = (bucket, harness.index, format!("before-rewind-{}", harness.index.0));
        assert_eq!(harness.get::<SnapshotRow>(&snapshot).unwrap().lifetime, lifetime);
    }
}

#[test]
fn owner_cannot_destroy_guaranteed_history() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let schedule = Some(SnapshotSchedule { every: 60, keep: 5, protected: true });
    let strong = HistorySettings { window: 1000, guaranteed: 100, limit: Some(1 << 20), schedule };
    // Setting a protected schedule needs an administrator, because the schedule deletes older protected snapshots.
    assert!(needs_administrator(&harness.configure(bucket, Some(strong), false)));
    harness.configure(bucket, Some(strong), true);
    let (_, index, row) = (harness.put(bucket, "a"), harness.index, harness.newest(bucket, "a").unwrap());
    for weaker in [
        None,
        Some(HistorySettings { guaranteed: 99, ..strong }),
        Some(HistorySettings { limit: None, ..strong }),
        Some(HistorySettings { schedule: None, ..strong }),
    ] {
        assert!(needs_administrator(&harness.configure(bucket, weaker, false)), "{weaker:?}");
    }
    assert!(is_malformed(&harness.configure(bucket, Some(HistorySettings { window: 99, ..strong }), false)));
    // The owner tries to destroy the history: it overwrites the object, exhausts the limits, deletes the bucket and fills the
    // drives.
    harness.put(bucket, "a");
    let smallest = HistorySettings { window: 100, limit: Some(1), ..strong };
    assert_eq!(harness.configure(bucket, Some(smallest), false), Outcome::Done);
    assert_eq!(rejection(&harness.one(GATEWAY, put_empty(bucket, "b"))), Some(&Rejection::HistoryFull { limit: 1 }));
    let snapshots = (0..=SNAPSHOTS_MAX).map(|number| Operation::History(bucket, snapshot(&format!("s{number}"), None)));
    let outcomes = harness.propose(GATEWAY, snapshots.collect());
    assert_eq!(outcomes.iter().position(|it| rejection(it).is_some()), Some(SNAPSHOTS_MAX as usize));
    let removals = vec![delete(bucket, "a"), Operation::DeleteBucket { id: bucket }, Operation::ReportFull(NODE, true)];
    assert!(harness.propose(GATEWAY, removals).iter().all(|outcome| rejection(outcome).is_none()));
    // The leader's clock jumps a year ahead, which the other voters do not confirm.
    harness.index.0 += 1;
    let operations = vec![Operation::History(bucket, HistoryChange::Expire { low_on_space: true })];
    let proposals = vec![Proposal { request: Some(harness.request(REPAIR)), operations, authors: None }];
    let (time, confirmed_time) = (WallTime(harness.time().0 + 365 * 86_400_000), Some(harness.time()));
    let batch = Batch { machine_version: STATE_MACHINE_VERSION, time, proposals, confirmed_time };
    let applied = apply(&harness.rows, harness.index, &batch).unwrap();
    assert_eq!(applied.outcomes, [[Outcome::Done]]);
    harness.rows.apply(applied.effects);

    harness.accept(bucket, HistoryChange::Undelete(BucketName::new("recovered").unwrap()));
    assert_eq!(rejection(&harness.change(bucket, rewind(index, false))), Some(&Rejection::InsufficientCapacity));
    harness.accept(bucket, rewind(index, true));
    let job = harness.get::<JobRow>(&bucket).unwrap();
    assert!(needs_administrator(
        &harness.change(bucket, HistoryChange::CancelJob { id: job.id, administrator: false })
    ));
    let undo = HistoryChange::DeleteSnapshot { name: job.undo_snapshot().unwrap(), administrator: false };
    assert!(needs_administrator(&harness.change(bucket, undo)));
    harness.revert(bucket, &["a"]);
    assert_eq!(harness.newest(bucket, "a").unwrap().kind, row.kind);
    assert_eq!(rejection(&harness.configure(bucket, None, true)), Some(&Rejection::HistoryInUse));
}

#[test]
fn history_yields_to_pressure_down_to_the_guaranteed_age() {
    for (limit, low_on_space, age) in [(None, false, 50), (None, true, 20), (Some(1), false, 20)] {
        let (mut harness, bucket) = with_history(50, 20);
        let ((_, extent), _, replaced) = (harness.put(bucket, "a"), harness.put(bucket, "a"), harness.index);
        harness.configure(bucket, Some(HistorySettings { limit, ..settings(50, 20) }), false);
        harness.index.0 = replaced.0 + age - 2;
        for is_kept in [true, false] {
            harness.expire(bucket, low_on_space);
            assert_eq!(harness.get::<ExtentRow>(&extent).is_some(), is_kept, "{limit:?} {low_on_space}");
        }
    }
}

#[test]
fn history_and_forks_do_not_evade_quotas() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.one(GATEWAY, Operation::SetQuota(bucket, Quota { bytes: None, objects: Some(1) }));
    assert!(needs_administrator(&harness.configure(bucket, Some(settings(99, 0)), false)));
    harness.configure(bucket, Some(settings(99, 0)), true);
    let (_, index) = (harness.put(bucket, "a"), harness.index);
    harness.one(GATEWAY, delete(bucket, "a"));
    harness.accept(bucket, rewind(index, true));
    harness.put(bucket, "b");
    assert_eq!((harness.revert(bucket, &["a"]).counts.refused, harness.newest(bucket, "a")), (1, None));
    harness.one(GATEWAY, Operation::SetBucketLimit("root".into(), Some(1)));
    let too_many = Some(&Rejection::TooManyBuckets { limit: 1 });
    assert_eq!(rejection(&harness.change(bucket, fork("fork", None, false))), too_many);
    assert_eq!(
        harness.propose(GATEWAY, vec![delete(bucket, "b"), Operation::DeleteBucket { id: bucket }])[1],
        Outcome::Done
    );
    let create =
        Operation::CreateBucket { name: BucketName::new("new").unwrap(), owner: "root".into(), lock: None, acl: None };
    assert_eq!(rejection(&harness.one(GATEWAY, create)), too_many);
}

#[test]
fn only_an_administrator_reads_or_restores_a_disposed_record() {
    let (mut harness, bucket) = with_history(99, 99);
    harness.one(GATEWAY, Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled });
    harness.one(GATEWAY, Operation::LockBucket { id: bucket, lock: BucketLock::default() });
    let hold = |held| Operation::SetLegalHold { bucket, key: key("record"), version: VersionChoice::Newest, held };
    harness.propose(GATEWAY, vec![put_empty(bucket, "plain"), put_empty(bucket, "record"), hold(true)]);
    let (index, names) = (harness.index, ["plain", "record"]);
    let visible =
        |harness: &Harness, administrator| names.map(|name| harness.at(bucket, name, index, administrator).is_some());
    harness.one(GATEWAY, hold(false));
    assert_eq!(visible(&harness, false), [true, true]);
    let versions = names.map(|name| harness.newest(bucket, name).unwrap().version);
    harness.propose(
        GATEWAY,
        (0..2).map(|at| delete_version(bucket, names[at], VersionChoice::Exactly(versions[at]))).collect(),
    );
    assert_eq!((visible(&harness, false), visible(&harness, true)), ([true, false], [true, true]));
    for administrator in [false, true] {
        let (mut harness, outcome) = (harness.clone(), fork("fork", Some(index), administrator));
        let Outcome::JobStarted { bucket: copy, id: step } = harness.change(bucket, outcome) else { panic!("no job") };
        assert_eq!(rejection(&harness.one(GATEWAY, put_empty(copy, "a"))), Some(&Rejection::BucketFilling));
        harness.accept(copy, HistoryChange::CopyVersion { step, key: key("record"), version: versions[1] });
        harness.accept(bucket, rewind(index, administrator));
        harness.revert(bucket, &names);
        assert_eq!([bucket, copy].map(|id| harness.newest(id, "record").is_some()), [administrator; 2]);
    }
}

#[test]
fn large_history_is_expired_swept_and_purged_in_steps() {
    let (mut harness, bucket) = with_history(5, 5);
    let name = |number| format!("{number:0>900}");
    harness.propose(GATEWAY, (0..600).map(|number| put_empty(bucket, &name(number))).collect());
    harness.accept(bucket, snapshot("s", None));
    harness.propose(GATEWAY, (0..600).map(|number| delete(bucket, &name(number))).collect());
    for number in 0..40 {
        harness.measured(GATEWAY, put_empty(bucket, "hot"));
        harness.measured(GATEWAY, tag(bucket, "hot", VersionChoice::Newest, &format!("{number:0>30000}")));
    }
    let purges =
        (0..10).take_while(|_| harness.change(bucket, HistoryChange::PurgeKey(key("hot"))) == Outcome::Unfinished);
    assert!((1..10).contains(&purges.count()));
    harness.index.0 += 5;
    assert_eq!(harness.change(bucket, HistoryChange::Expire { low_on_space: false }), Outcome::Unfinished);
    harness.expire(bucket, false);
    assert_eq!((all::<PastRow>(&harness.rows).len(), all::<ChangeRow>(&harness.rows).len()), (600, 0));
    harness.accept(bucket, HistoryChange::DeleteSnapshot { name: "s".into(), administrator: false });
    assert_eq!(harness.change(bucket, HistoryChange::Expire { low_on_space: false }), Outcome::Unfinished);
    harness.expire(bucket, false);
    assert_eq!(harness.state(bucket).bytes(), 0);
}

#[test]
fn lock_can_be_strengthened_but_not_toggled_without_room_for_history() {
    for refusal in [Rejection::HistoryFull { limit: 1 }, Rejection::InsufficientCapacity] {
        let (mut harness, bucket) = with_history(100, 100);
        harness.one(GATEWAY, Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled });
        harness.one(GATEWAY, Operation::LockBucket { id: bucket, lock: BucketLock::default() });
        harness.put(bucket, "a");
        if refusal == Rejection::InsufficientCapacity {
            assert_eq!(harness.without_session(Operation::ReportFull(NODE, true)), Outcome::Done);
        } else {
            harness.configure(bucket, Some(HistorySettings { limit: Some(1), ..settings(100, 100) }), false);
        }
        let (version, start) = (VersionChoice::Newest, harness.newest(bucket, "a").unwrap().modified.displayed());
        let hold = |held| Operation::SetLegalHold { bucket, key: key("a"), version, held };
        let retain = |days: u64| {
            let until = WallTime(start.0 + days * 86_400_000);
            let retention = Some(Retention { mode: RetentionMode::Compliance, until });
            Operation::SetRetention { bucket, key: key("a"), version, retention, bypass: None }
        };
        for (operation, is_accepted) in
            [(hold(true), true), (hold(false), false), (retain(10), true), (retain(11), false), (retain(22), true)]
        {
            assert_eq!(rejection(&harness.one(GATEWAY, operation)), (!is_accepted).then_some(&refusal));
        }
    }
}

#[test]
fn fork_is_private_and_rewind_obeys_the_public_access_block() {
    let (mut harness, bucket) = with_history(99, 99);
    let grants = [Grantee::Everyone, Grantee::User("ada".into())];
    let grants = grants.map(|grantee| Grant { grantee, permission: Permission::Read }).to_vec();
    let acl = Some(Acl { owner: None, grants: grants.clone() });
    harness.one(GATEWAY, put_empty(bucket, "a"));
    harness.one(GATEWAY, Operation::SetObjectAcl { bucket, key: key("a"), version: VersionChoice::Newest, acl });
    let (index, version) = (harness.index, harness.newest(bucket, "a").unwrap().version);
    harness.one(GATEWAY, delete(bucket, "a"));
    let config = BucketConfig::PublicAccess(PublicAccessBlock { block_acls: true, ..PublicAccessBlock::default() });
    assert_eq!(rejection(&harness.one(GATEWAY, Operation::PutBucketConfig { id: bucket, config })), None);
    let Outcome::JobStarted { bucket: copy, id: step } = harness.change(bucket, fork("fork", Some(index), false))
    else {
        panic!("no job")
    };
    harness.accept(copy, HistoryChange::CopyVersion { step, key: key("a"), version });
    harness.accept(bucket, rewind(index, false));
    harness.revert(bucket, &["a"]);
    let acl_in = |id| harness.newest(id, "a").unwrap().object().unwrap().0.acl.clone();
    assert_eq!((acl_in(copy), acl_in(bucket).unwrap().grants), (None, grants[1..].to_vec()));
}
