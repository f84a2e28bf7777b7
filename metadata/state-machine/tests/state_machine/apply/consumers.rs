//! Invariants 26 and 27: targets, consumers and replicas. The harness's clock advances one second per index.

use cairn_state_machine::operation::{
    ComparisonStep, ConsumerChange, ConsumerProgress, HistoryChange, PROGRESS_KEYS_MAX, TargetChange,
};
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::change::{ChangeRow, end_of};
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use cairn_state_machine::rows::consumer::{
    BUCKET_FAILURES_MAX, CONSUMERS_MAX, ComparisonCause, ConsumerRow, DIFFERENCES_MAX, Difference, DifferenceKind,
    FAILURES_MAX, FailureRow, ReplicaUpload, UPLOADS_MAX,
};
use cairn_state_machine::rows::history::{HistoryRow, HistorySettings, LISTEN_SECONDS, UNCONSUMED_SECONDS};
use cairn_state_machine::rows::notification::NotificationRule;
use cairn_state_machine::rows::object::{ObjectRow, VersionKind};
use cairn_state_machine::rows::replica_marker::{MARKERS_MAX, MarkerToken, StoredMarker};
use cairn_state_machine::rows::replication::Origin;
use cairn_state_machine::rows::replication::{Replication, ReplicationRule, Stamp};
use cairn_state_machine::rows::session::Lease;
use cairn_state_machine::rows::target::{TargetKind, TargetRow};
use proptest::prelude::*;

use super::history::{put_empty, tag};
use super::model::all;
use super::*;

const HOOKS: [&str; 2] = ["hook-0", "hook-1"];

fn add(name: &str, kind: TargetKind) -> Operation {
    Operation::Target(name.into(), TargetChange::Add(TargetRow::new(kind, "http://host/path".into(), vec![1])))
}

fn notify(id: BucketId, targets: &[&str]) -> Operation {
    let rule = |target: &&str| NotificationRule { target: (*target).into(), ..NotificationRule::default() };
    Operation::PutBucketConfig { id, config: BucketConfig::Notification(targets.iter().map(rule).collect()) }
}

fn replicate(id: BucketId, target: &str) -> Operation {
    let rules = vec![ReplicationRule { enabled: true, target: target.into(), ..ReplicationRule::default() }];
    Operation::PutBucketConfig { id, config: BucketConfig::Replication(Replication { role: String::new(), rules }) }
}

fn expire(bucket: BucketId) -> Operation {
    Operation::History(bucket, HistoryChange::Expire { low_on_space: false })
}

/// Two webhooks and the S3 target `site`. The gateway holds the lease.
fn with_targets() -> (Harness, BucketId) {
    let (mut harness, bucket) = Harness::bootstrapped();
    let lease = Operation::TakeLease { lease: Lease::Events, session: GATEWAY };
    let [first, second] = HOOKS.map(|name| add(name, TargetKind::Webhook));
    harness.succeed(vec![first, second, add("site", TargetKind::S3), lease]);
    (harness, bucket)
}

impl Harness {
    #[track_caller]
    pub(super) fn succeed(&mut self, operations: Vec<Operation>) {
        assert_eq!(self.propose(GATEWAY, operations).iter().find_map(rejection), None);
    }

    fn refusal(&mut self, operation: Operation) -> Option<Rejection> {
        rejection(&self.one(GATEWAY, operation)).cloned()
    }

    fn consumer(&self, bucket: BucketId, target: &str) -> ConsumerRow {
        self.get(&(bucket, target.to_owned())).unwrap()
    }

    /// A consumer's progress report that moves its cursor to the present.
    fn advance(&self, bucket: BucketId, target: &str, change: impl FnOnce(&mut ConsumerProgress)) -> Operation {
        let mut progress =
            ConsumerProgress { to: end_of(self.index), ..ConsumerProgress::new(&self.consumer(bucket, target)) };
        change(&mut progress);
        Operation::Consumer(bucket, target.into(), ConsumerChange::Advance(Box::new(progress)))
    }

    fn changes(&self) -> usize {
        all::<ChangeRow>(&self.rows).len()
    }
}

#[test]
fn missing_foreign_and_unsuitable_targets_are_refused_alike() {
    let (mut harness, bucket) = with_targets();
    let name = "hook-1".to_owned();
    let row = harness.get::<TargetRow>(&name).unwrap();
    let narrowed = TargetRow { buckets: vec![BucketName::new("other").unwrap()], ..row };
    let replace = Operation::Target(name, TargetChange::Replace(narrowed.changed, narrowed));
    harness.succeed(vec![replace.clone()]);
    assert_eq!(harness.refusal(replace), Some(Rejection::Conflict));
    let (name, owner) =
        (BucketName::new("foreign").unwrap(), cairn_state_machine::rows::identity::EntityId(77).to_string());
    let create = Operation::CreateBucket { name, owner, lock: None, acl: None };
    let (Outcome::BucketCreated(foreign), _) = harness.measured(GATEWAY, create) else { panic!("not created") };
    for (operation, name) in [
        (notify(bucket, &["hook-0", "none"]), "none"),
        (notify(bucket, &["hook-1"]), "hook-1"),
        (notify(bucket, &["site"]), "site"),
        (replicate(bucket, "hook-0"), "hook-0"),
        (notify(foreign, &["hook-0"]), "hook-0"),
    ] {
        let unavailable = Rejection::TargetUnavailable { name: name.into() };
        assert_eq!(harness.measured(GATEWAY, operation).0, Outcome::Rejected(unavailable));
    }
    assert_eq!(all::<ConsumerRow>(&harness.rows), []);
}

#[test]
fn target_holds_the_replica_of_one_bucket_until_its_address_changes() {
    let (mut harness, first) = with_targets();
    let (name, owner) = (BucketName::new("second").unwrap(), harness.get::<BucketRow>(&first).unwrap().owner);
    let create = Operation::CreateBucket { name, owner, lock: None, acl: None };
    let Outcome::BucketCreated(second) = harness.one(GATEWAY, create) else { panic!("not created") };
    let move_to = |harness: &mut Harness, address: &str| {
        let changed = harness.get::<TargetRow>(&"site".to_owned()).unwrap().changed;
        let row = TargetRow::new(TargetKind::S3, address.into(), vec![2]);
        harness.refusal(Operation::Target("site".into(), TargetChange::Replace(changed, row)))
    };
    let assert_refused = |harness: &mut Harness, reason: &str| {
        let expected = Rejection::TargetUnsuitable { name: "site".into(), reason: reason.into() };
        assert_eq!(harness.refusal(replicate(second, "site")), Some(expected));
    };
    harness.succeed(vec![replicate(first, "site")]);
    assert_refused(&mut harness, "it holds the replica of another bucket");
    assert!(matches!(move_to(&mut harness, "http://host"), Some(Rejection::Malformed { .. })));
    assert_eq!(move_to(&mut harness, "http://host/moved"), None);
    harness.succeed(vec![Operation::RemoveBucketConfig { id: first, kind: ConfigKind::Replication }]);
    assert_eq!(move_to(&mut harness, "http://host/moved"), None);
    assert_refused(&mut harness, "it holds the replica of another bucket");
    assert_eq!(move_to(&mut harness, "http://host/"), None);
    assert_refused(&mut harness, "its URL names no bucket");
    assert_eq!(move_to(&mut harness, "http://host/other"), None);
    harness.succeed(vec![replicate(second, "site")]);
}

#[test]
fn target_in_use_can_be_replaced_but_not_removed() {
    let (mut harness, bucket) = with_targets();
    harness.succeed(vec![notify(bucket, &["hook-0"])]);
    let (name, changed) = ("hook-0".to_owned(), harness.get::<TargetRow>(&"hook-0".to_owned()).unwrap().changed);
    let replace = |kind| TargetChange::Replace(changed, TargetRow::new(kind, "http://other".into(), vec![2]));
    for change in [TargetChange::Remove, replace(TargetKind::S3)] {
        assert!(matches!(
            harness.refusal(Operation::Target(name.clone(), change)),
            Some(Rejection::EntityInUse { .. })
        ));
    }
    assert_eq!(harness.refusal(add(&name, TargetKind::Webhook)), Some(Rejection::NameTaken));
    harness.succeed(vec![Operation::Target(name.clone(), replace(TargetKind::Webhook))]);
    harness.succeed(vec![notify(bucket, &[]), Operation::Target(name, TargetChange::Remove)]);
}

#[test]
fn only_the_lease_holder_advances_a_cursor_and_only_from_where_it_is() {
    let (mut harness, bucket) = with_targets();
    harness.succeed(vec![notify(bucket, &["hook-0"]), put_empty(bucket, "a")]);
    let advance = harness.advance(bucket, "hook-0", |_| {});
    assert_eq!(harness.one(REPAIR, advance.clone()), Outcome::Rejected(Rejection::LeaseHeld));
    let ahead = harness.advance(bucket, "hook-0", |progress| progress.to.index.0 += 1);
    assert!(is_malformed(&harness.one(GATEWAY, ahead)));
    harness.succeed(vec![advance.clone()]);
    assert_eq!(harness.refusal(advance), Some(Rejection::Conflict));
    harness.succeed(vec![Operation::EndSession { id: GATEWAY, last_renewal: None }]);
    assert_eq!(harness.one(REPAIR, Operation::TakeLease { lease: Lease::Events, session: REPAIR }), Outcome::Done);
}

#[test]
fn unconsumed_changes_yield_to_the_history_limit() {
    let (mut harness, bucket) = with_targets();
    let to = Some(HistorySettings { limit: Some(1000), ..HistorySettings::default() });
    let configure = Operation::History(bucket, HistoryChange::Configure { from: None, to, administrator: true });
    harness.succeed(vec![notify(bucket, &["hook-0"]), configure]);
    for number in 0..20 {
        harness.succeed(vec![put_empty(bucket, &number.to_string()), expire(bucket)]);
    }
    assert!(harness.consumer(bucket, "hook-0").cursor < harness.get::<HistoryRow>(&bucket).unwrap().feed_start());
}

#[test]
fn listener_mark_records_changes_until_it_lapses() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.succeed(vec![Operation::History(bucket, HistoryChange::Listen), put_empty(bucket, "a"), expire(bucket)]);
    assert_eq!(harness.changes(), 1);
    harness.index.0 += LISTEN_SECONDS;
    harness.succeed(vec![expire(bucket), put_empty(bucket, "b")]);
    assert_eq!((harness.changes(), harness.get::<HistoryRow>(&bucket)), (0, None));
}

#[test]
fn failures_are_bounded_and_removed_with_their_bucket() {
    let (mut harness, bucket) = with_targets();
    let names: Vec<_> = (0..=CONSUMERS_MAX).map(|number| format!("{number:063}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    harness.succeed(names.iter().map(|name| add(name, TargetKind::Nats)).collect());
    assert!(matches!(harness.refusal(notify(bucket, &names)), Some(Rejection::LimitExceeded { .. })));
    harness.succeed(vec![notify(bucket, &names[1..])]);
    let failure = |number| FailureRow::new(key(&format!("{number:01024}")), end_of(LogIndex(1)), "é".repeat(999));
    for name in &names[1..5] {
        for first in (0..4).map(|page| page * PROGRESS_KEYS_MAX) {
            let failed = (first..first + PROGRESS_KEYS_MAX).map(failure).collect();
            let advance = harness.advance(bucket, name, |progress| progress.failed = failed);
            assert_eq!(harness.measured(GATEWAY, advance).0, Outcome::Done);
        }
    }
    let counts = |row: ConsumerRow| (row.failures, row.unlisted_failures);
    assert_eq!(counts(harness.consumer(bucket, names[1])), (FAILURES_MAX, 24));
    assert_eq!(all::<FailureRow>(&harness.rows).len(), BUCKET_FAILURES_MAX as usize);
    harness.succeed(vec![harness.advance(bucket, names[1], |progress| progress.succeeded = vec![failure(0).key])]);
    assert_eq!(counts(harness.consumer(bucket, names[1])), (FAILURES_MAX - 1, 24));
    assert_eq!(harness.measured(GATEWAY, Operation::DeleteBucket { id: bucket }).0, Outcome::Done);
    harness.check();
    assert_eq!(all::<FailureRow>(&harness.rows), []);
}

#[test]
fn gap_during_a_repairing_comparison_repeats_it() {
    let (mut harness, bucket) = with_targets();
    harness.succeed(vec![replicate(bucket, "site")]);
    let pass = |harness: &Harness| harness.consumer(bucket, "site").comparison.unwrap();
    let report = |harness: &mut Harness, id, after: Option<&str>, gap| {
        let differences = vec![Difference { key: "a".into(), kind: DifferenceKind::Missing, repaired: false }; 101];
        let comparison = Some(ComparisonStep { id, after: after.map(Into::into), compared: 200, differences });
        harness.succeed(vec![harness.advance(bucket, "site", |it| (it.comparison, it.gap) = (comparison, gap))]);
    };
    let (first, verify) =
        (pass(&harness).id, Operation::Consumer(bucket, "site".into(), ConsumerChange::Compare { repair: false }));
    report(&mut harness, first, Some("m"), true);
    assert_eq!((pass(&harness).id, pass(&harness).missing), (first, 101));
    assert_eq!(pass(&harness).differences.len(), DIFFERENCES_MAX);
    assert_eq!(harness.refusal(verify.clone()), Some(Rejection::ComparisonRunning));
    // The first report ends the comparison. The second repeats its id, so it is stale and must be ignored.
    (0..2).for_each(|_| report(&mut harness, first, None, false));
    let second = pass(&harness);
    assert_eq!((second.id > first, second.repair, second.finished, second.compared), (true, true, None, 0));
    assert!(harness.consumer(bucket, "site").last_gap.is_some());
    report(&mut harness, second.id, None, false);
    assert_eq!(harness.consumer(bucket, "site").last_gap, None);
    harness.succeed(vec![verify]);
}

#[test]
fn keys_that_a_repair_would_discard_take_the_place_of_missing_ones() {
    let (mut harness, bucket) = with_targets();
    harness.succeed(vec![replicate(bucket, "site")]);
    let id = harness.consumer(bucket, "site").comparison.unwrap().id;
    let extra = Difference { key: "z".into(), kind: DifferenceKind::Extra, repaired: false };
    let mut differences = vec![Difference { kind: DifferenceKind::Missing, ..extra.clone() }; DIFFERENCES_MAX];
    differences.push(extra.clone());
    let step = ComparisonStep { id, after: None, compared: 101, differences };
    harness.succeed(vec![harness.advance(bucket, "site", |progress| progress.comparison = Some(step))]);
    assert_eq!(harness.consumer(bucket, "site").comparison.unwrap().differences, [extra]);
}

#[test]
fn retry_of_unlisted_failures_starts_no_verification() {
    let (mut harness, bucket) = with_equal_replica();
    let id = (bucket, "site".to_owned());
    let row = ConsumerRow { unlisted_failures: 1, ..harness.consumer(bucket, "site") };
    harness.rows.0.insert(ConsumerRow::key(&id), row.encode());
    harness.succeed(vec![to_site(bucket, ConsumerChange::RetryFailures)]);
    assert_eq!(harness.consumer(bucket, "site").running_comparison().unwrap().cause, ComparisonCause::Gap);
}

#[test]
fn only_received_stamps_are_kept() {
    let (mut stamped, bucket) = with_targets();
    let versioning = Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled };
    stamped.succeed(vec![replicate(bucket, "site"), versioning, put_empty(bucket, "a")]);
    let newest = |harness: &Harness| harness.get::<ObjectRow>(&(bucket, key("a")));
    let first = newest(&stamped).unwrap();
    let ahead = ObjectRow { modified: WallTime(first.stamp().time.0 + 60_000).into(), ..first.clone() };
    stamped.succeed(vec![replica_of(bucket, &ahead)]);
    assert_eq!(stamped.clone().refusal(replica_of(bucket, &first)), Some(Rejection::Superseded));
    let remove = |row: &ObjectRow| delete_version(bucket, "a", VersionChoice::Exactly(row.version));
    let received = newest(&stamped).unwrap();
    for (operations, expected) in [
        (vec![replica_of(bucket, &ahead)], received.origin),
        (vec![tag(bucket, "a", VersionChoice::Newest, "tag")], received.origin),
        (vec![put_empty(bucket, "a")], None),
        (vec![delete(bucket, "a")], None),
        (vec![remove(&received)], None),
        (vec![remove(&first), remove(&received)], None),
    ] {
        let mut harness = stamped.clone();
        harness.succeed(operations.clone());
        let (_, change) = all::<ChangeRow>(&harness.rows).pop().unwrap();
        let floor = harness.get::<BucketRow>(&bucket).unwrap().stamp_floor;
        let origin = newest(&harness).and_then(|row| row.origin);
        assert_eq!((origin, change.replica, change.stamp_time, floor), (expected, None, None, None), "{operations:?}");
    }
    let mut harness = stamped;
    for by_client in [put_empty(bucket, "a"), delete(bucket, "a")] {
        harness.succeed(vec![by_client]);
        assert_eq!(harness.refusal(replica_of(bucket, &first)), Some(Rejection::Superseded));
    }
}

/// Sends a version as a replication worker of release 0.2.0 does.
fn replica_of(bucket: BucketId, row: &ObjectRow) -> Operation {
    let (key, conditions) = (key("a"), Conditions { replica: Some(row.stamp()), ..Conditions::default() });
    match row.kind.clone() {
        VersionKind::Object { attributes, .. } => {
            let content = NewContent::Extents(Vec::new());
            Operation::PutObject { bucket, key, attributes, content, conditions, session: GATEWAY }
        }
        VersionKind::DeleteMarker => {
            Operation::DeleteObject { bucket, key, version: VersionChoice::Newest, conditions, bypass: None }
        }
    }
}

#[test]
fn completed_upload_is_a_replica_unless_it_is_superseded() {
    let (mut harness, bucket) = with_targets();
    harness.succeed(vec![replicate(bucket, "site"), put_empty(bucket, "a")]);
    let local = harness.get::<ObjectRow>(&(bucket, key("a"))).unwrap().stamp();
    let (upload, manifest) = (harness.upload(bucket, "a"), ManifestId(harness.write(GATEWAY)));
    let part = harness.part(bucket, "a", upload, 1);
    harness.succeed(vec![parts_page(bucket, "a", upload, manifest, 0, &[part])]);
    let at = |millis| Some(Stamp { time: WallTime(millis), ..local });
    let sent = |replica| complete(bucket, "a", upload, manifest, Conditions { replica, ..Conditions::default() });
    assert_eq!(harness.refusal(sent(at(local.time.0 - 1))), Some(Rejection::Superseded));
    harness.succeed(vec![sent(at(local.time.0 + 1))]);
    let row = harness.get::<ObjectRow>(&(bucket, key("a"))).unwrap();
    assert_eq!(row.origin, at(local.time.0 + 1).map(Origin::Replica));
}

fn found_marker(bucket: BucketId, token: Option<MarkerToken>) -> Operation {
    Operation::Consumer(bucket, "site".into(), ConsumerChange::FoundMarker { token, is_explained: false })
}

fn announce_marker(bucket: BucketId, token: MarkerToken) -> Operation {
    Operation::Consumer(bucket, "site".into(), ConsumerChange::AnnounceMarker(token))
}

#[test]
fn unexpected_marker_is_a_mismatch_until_a_later_comparison_finds_no_difference() {
    let token = |sequence, random| MarkerToken { sequence, random };
    for (found, is_foreign) in [
        (Some(token(5, 0)), None),
        (Some(token(6, 0)), None),
        (None, Some(false)),
        (Some(token(4, 0)), Some(false)),
        (Some(token(5, 1)), Some(true)),
        (Some(token(6, 1)), Some(true)),
    ] {
        let (mut harness, bucket) = with_targets();
        harness.succeed(vec![replicate(bucket, "site"), announce_marker(bucket, token(5, 0))]);
        harness.succeed(vec![found_marker(bucket, Some(token(5, 0))), announce_marker(bucket, token(6, 0))]);
        harness.succeed(vec![found_marker(bucket, found)]);
        // The first comparison began before the mismatch was found, so only the second can clear the mismatch.
        for expected in [is_foreign, None] {
            let id = harness.consumer(bucket, "site").comparison.unwrap().id;
            let end = ComparisonStep { id, after: None, compared: 0, differences: Vec::new() };
            harness.succeed(vec![harness.advance(bucket, "site", |progress| progress.comparison = Some(end))]);
            assert_eq!(harness.consumer(bucket, "site").mismatch().map(|it| it.is_foreign), expected, "{found:?}");
        }
    }
}

const VERIFY: ConsumerChange = ConsumerChange::CompareListings { repair: false };

fn to_site(bucket: BucketId, change: ConsumerChange) -> Operation {
    Operation::Consumer(bucket, "site".into(), change)
}

fn uploads(count: usize) -> ConsumerChange {
    ConsumerChange::SetUploads(vec![ReplicaUpload { key: key("a"), id: "id".into(), fingerprint: [0; 32] }; count])
}

impl Harness {
    /// Returns the id of the comparison.
    fn finish_comparison(&mut self, bucket: BucketId, left: Option<DifferenceKind>) -> VersionId {
        let id = self.consumer(bucket, "site").comparison.unwrap().id;
        let differences = Vec::from_iter(left.map(|kind| Difference { key: "a".into(), kind, repaired: false }));
        let end = ComparisonStep { id, after: None, compared: 1, differences };
        self.succeed(vec![self.advance(bucket, "site", |progress| progress.comparison = Some(end))]);
        id
    }

    fn delivered_through(&self, bucket: BucketId) -> Option<VersionId> {
        self.consumer(bucket, "site").comparison.unwrap().delivered_through
    }
}

fn with_equal_replica() -> (Harness, BucketId) {
    let (mut harness, bucket) = with_targets();
    let token = MarkerToken { sequence: 5, random: 0 };
    harness.succeed(vec![replicate(bucket, "site"), announce_marker(bucket, token), found_marker(bucket, Some(token))]);
    assert_eq!(harness.delivered_through(bucket), None);
    harness.finish_comparison(bucket, None);
    (harness, bucket)
}

#[test]
fn comparison_after_a_gap_trusts_only_what_preceded_the_gap() {
    let (mut harness, bucket) = with_equal_replica();
    let cursor = harness.consumer(bucket, "site").cursor;
    for _ in 0..2 {
        harness.succeed(vec![harness.advance(bucket, "site", |progress| progress.gap = true)]);
        assert_eq!(harness.delivered_through(bucket), Some(cursor));
    }
    let first = harness.finish_comparison(bucket, None);
    assert_eq!(harness.delivered_through(bucket), Some(first));
}

#[test]
fn comparison_is_deep_whenever_listings_could_hide_a_difference() {
    let (equal, bucket) = with_equal_replica();
    let is_deep_after = |operations, left: Option<DifferenceKind>| {
        let mut harness = equal.clone();
        harness.succeed(operations);
        if left.is_some() {
            harness.finish_comparison(bucket, left);
        }
        harness.succeed(vec![to_site(bucket, VERIFY)]);
        harness.delivered_through(bucket).is_none()
    };
    let deep = to_site(bucket, ConsumerChange::Compare { repair: false });
    assert!(!is_deep_after(vec![deep.clone()], Some(DifferenceKind::Extra)));
    assert!(is_deep_after(vec![deep.clone()], Some(DifferenceKind::Different)));
    let foreign = Some(MarkerToken { sequence: 6, random: 1 });
    assert!(is_deep_after(vec![found_marker(bucket, foreign)], Some(DifferenceKind::Extra)));

    let failed = vec![FailureRow::new(key("a"), end_of(equal.index), String::new())];
    let target = equal.get::<TargetRow>(&"site".to_owned()).unwrap();
    for operations in [
        vec![deep],
        vec![equal.advance(bucket, "site", |it| it.failed = failed), to_site(bucket, ConsumerChange::Clear)],
        vec![equal.advance(bucket, "site", |it| it.error = Some("refused".into()))],
        vec![Operation::Target("site".into(), TargetChange::Replace(target.changed, target))],
    ] {
        assert!(is_deep_after(operations.clone(), None), "{operations:?}");
    }
}

#[test]
fn comparison_by_listings_needs_no_replica_marker() {
    let (mut harness, bucket) = with_targets();
    harness.succeed(vec![replicate(bucket, "site")]);
    harness.finish_comparison(bucket, None);
    harness.succeed(vec![to_site(bucket, VERIFY)]);
    assert!(harness.delivered_through(bucket).is_some());
}

#[test]
fn comparison_after_a_rollback_of_the_source_is_deep() {
    let (mut harness, bucket) = with_equal_replica();
    let id = SessionId(77);
    harness.without_session(Operation::RegisterSession { id, kind: SessionKind::Repair, node: NODE });
    assert_eq!(harness.one(id, Operation::SuspectRollback), Outcome::Done);
    harness.succeed(vec![harness.advance(bucket, "site", |progress| progress.gap = true)]);
    assert_eq!(harness.delivered_through(bucket), None);
}

#[test]
fn claim_fences_the_previous_worker() {
    let (mut harness, bucket) = with_equal_replica();
    for (worker, previous) in [(REPAIR, GATEWAY), (GATEWAY, REPAIR)] {
        assert_eq!(harness.one(worker, to_site(bucket, ConsumerChange::Claim)), Outcome::Done);
        for report in
            [harness.advance(bucket, "site", |_| {}), found_marker(bucket, None), to_site(bucket, uploads(UPLOADS_MAX))]
        {
            assert_eq!(harness.one(previous, report.clone()), Outcome::Rejected(Rejection::LeaseHeld));
            assert_eq!(harness.one(worker, report), Outcome::Done);
        }
    }
}

#[test]
fn marker_is_replaced_conditionally_and_the_oldest_is_dropped() {
    let (mut harness, id) = Harness::bootstrapped();
    let token = MarkerToken { sequence: 1, random: 2 };
    let marker = |number: usize| StoredMarker { name: (number as u128).to_be_bytes(), token };
    let put = |number, expected| Operation::PutReplicaMarker(id, marker(number), expected);
    let config = BucketConfig::ReplicaMarkers((1..=MARKERS_MAX).map(marker).collect());
    harness.succeed(vec![Operation::PutBucketConfig { id, config }, put(0, None), put(1, Some(token))]);
    for stale in [put(0, None), put(1, Some(MarkerToken { random: 3, ..token })), put(MARKERS_MAX, Some(token))] {
        assert_eq!(harness.refusal(stale), Some(Rejection::PreconditionFailed));
    }
    harness.succeed(vec![Operation::DeleteBucket { id }]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if std::env::var_os("CAIRN_LONG").is_some() { 2000 } else { 50 }))]

    /// Every change after a consumer's cursor keeps its row, unless it is seven days old or the metadata was full. In those cases
    /// the cursor is before the feed's start, which shows the gap. In the end no rows remain.
    #[test]
    fn consumers_miss_no_change_without_a_gap(steps in prop::collection::vec((0..21, 0usize..12), 1..50)) {
        let (mut harness, bucket) = with_targets();
        let (mut written, mut may_be_lost) = (Vec::new(), LogIndex(0));
        let on_history = |change| Operation::History(bucket, change);
        for (kind, number) in steps {
            let (name, target) = (["a", "b"][number % 2], ["hook-0", "hook-1", "site"][number % 3]);
            let history = harness.get::<HistoryRow>(&bucket);
            let operations = match kind {
                0..5 => vec![put_empty(bucket, name), delete(bucket, "b")],
                5..8 => vec![notify(bucket, &HOOKS[number % 2..(number / 2).clamp(1, 2)])],
                8 if number < 8 => vec![replicate(bucket, "site")],
                8 => vec![Operation::RemoveBucketConfig { id: bucket, kind: ConfigKind::Replication }],
                9..12 if harness.get::<ConsumerRow>(&(bucket, target.into())).is_some() => {
                    let failed = vec![FailureRow::new(key(name), end_of(harness.index), String::new())];
                    vec![harness.advance(bucket, target, |progress| progress.failed = failed)]
                }
                12 => {
                    let to = (number < 8).then_some(HistorySettings { window: 9, ..HistorySettings::default() });
                    let from = history.and_then(|history| history.settings);
                    vec![on_history(HistoryChange::Configure { from, to, administrator: true })]
                }
                13 => vec![on_history([HistoryChange::Listen, HistoryChange::SetFeed(None)][number % 2].clone())],
                14 if number < 4 => vec![delete(bucket, "a"), delete(bucket, "b"), Operation::DeleteBucket { id: bucket }],
                14 => vec![on_history(HistoryChange::Undelete(BucketName::new("photos").unwrap()))],
                15 if number < 6 => {
                    may_be_lost = harness.index;
                    harness.index.0 += if number < 3 { 0 } else { UNCONSUMED_SECONDS };
                    vec![Operation::ReportFull(NODE, number < 3), expire(bucket), Operation::ReportFull(NODE, false)]
                }
                16 if number < 8 => vec![announce_marker(bucket, MarkerToken { sequence: 1, random: 1 }); number + 1],
                16 => vec![found_marker(bucket, Some(MarkerToken { sequence: 1, random: number as u64 % 2 }))],
                17 => [ConsumerChange::Claim, uploads(2 * number), VERIFY]
                    .map(|change| Operation::Consumer(bucket, target.into(), change))
                    .into(),
                _ => vec![expire(bucket)],
            };
            let before = all::<ConsumerRow>(&harness.rows);
            for (ordinal, outcome) in (0..).zip(harness.propose(GATEWAY, operations)) {
                let is_change = matches!(outcome, Outcome::Put { .. } | Outcome::Deleted { version: Some(_), .. });
                written.extend(is_change.then_some(VersionId { index: harness.index, ordinal }));
            }
            for (id, row) in before.into_iter().filter(|(id, _)| kind == 14 && id.1 != "site") {
                let is_behind = written.last().is_some_and(|last| *last > row.cursor);
                prop_assert!(!is_behind || harness.get::<ConsumerRow>(&id).is_some(), "events went with the bucket");
            }
            for (_, row) in all::<ConsumerRow>(&harness.rows) {
                let lost: Vec<_> = written
                    .iter()
                    .filter(|at| **at > row.cursor && harness.get::<ChangeRow>(&(bucket, **at)).is_none())
                    .collect();
                prop_assert!(lost.iter().all(|at| at.index <= may_be_lost), "{lost:?} were trimmed too early");
                prop_assert_eq!(row.cursor < harness.get::<HistoryRow>(&bucket).unwrap().feed_start(), !lost.is_empty());
            }
        }
        harness.propose(GATEWAY, vec![delete(bucket, "a"), delete(bucket, "b"), Operation::DeleteBucket { id: bucket }]);
        for ((_, target), _) in all::<ConsumerRow>(&harness.rows) {
            harness.succeed(vec![Operation::Consumer(bucket, target, ConsumerChange::Clear)]);
        }
        harness.index.0 += 10;
        harness.succeed(vec![expire(bucket)]);
        let is_left = |table: &u8| (Table::History as u8..=Table::Failure as u8).contains(table) && *table != Table::Target as u8;
        prop_assert!(!harness.rows.0.keys().map(|key| key[0]).any(|table| is_left(&table)));
    }
}
