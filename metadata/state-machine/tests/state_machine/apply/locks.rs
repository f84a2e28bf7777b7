//! Invariant 12: no operation removes a locked version.

use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::lock::{
    BucketLock, Bypass, DefaultRetention, Period, Retention, RetentionMode, VersionLock,
};
use cairn_state_machine::rows::object::{ObjectRow, VersionKind};

use super::*;

const BYPASS: Option<Bypass> = Some(Bypass::Governance);
const DAY: u64 = 24 * 60 * 60 * 1000;

fn locked_bucket(harness: &mut Harness, default: Option<DefaultRetention>) -> BucketId {
    let (name, lock) = (BucketName::new("locked").unwrap(), Some(BucketLock { default }));
    match harness.one(GATEWAY, Operation::CreateBucket { name, owner: "root".into(), lock, acl: None }) {
        Outcome::BucketCreated(id) => id,
        other => panic!("{other:?}"),
    }
}

fn put_locked(harness: &mut Harness, bucket: BucketId, name: &str, lock: Option<VersionLock>) -> VersionId {
    match harness.one(GATEWAY, put_empty(bucket, name, lock)) {
        Outcome::Put { version, .. } => version,
        other => panic!("{other:?}"),
    }
}

fn put_empty(bucket: BucketId, name: &str, lock: Option<VersionLock>) -> Operation {
    let (attributes, content) = (Attributes { lock, ..attributes(0, 1) }, NewContent::Extents(vec![]));
    Operation::PutObject {
        bucket,
        key: key(name),
        attributes,
        content,
        conditions: Conditions::default(),
        session: GATEWAY,
    }
}

fn delete_exactly(bucket: BucketId, name: &str, version: VersionId, bypass: Option<Bypass>) -> Operation {
    let (version, conditions) = (VersionChoice::Exactly(version), Conditions::default());
    Operation::DeleteObject { bucket, key: key(name), version, conditions, bypass }
}

fn retain(bucket: BucketId, version: VersionId, retention: Option<Retention>, bypass: Option<Bypass>) -> Operation {
    Operation::SetRetention { bucket, key: key("k"), version: VersionChoice::Exactly(version), retention, bypass }
}

fn hold(bucket: BucketId, version: VersionId, held: bool) -> Operation {
    Operation::SetLegalHold { bucket, key: key("k"), version: VersionChoice::Exactly(version), held }
}

fn later(harness: &Harness, millis: u64) -> WallTime {
    WallTime(1_700_000_000_000 + harness.index.0 * 1000 + millis)
}

fn lock_of(harness: &Harness, bucket: BucketId, name: &str) -> Option<VersionLock> {
    let row = harness.get::<ObjectRow>(&(bucket, key(name))).unwrap();
    let VersionKind::Object { attributes, .. } = row.kind else { panic!("a delete marker") };
    attributes.lock
}

const LOCKED: Outcome = Outcome::Rejected(Rejection::Locked);

#[test]
fn locked_version_cannot_be_removed() {
    let (mut harness, _) = Harness::bootstrapped();
    let bucket = locked_bucket(&mut harness, None);
    let version = put_locked(&mut harness, bucket, "k", None);
    for mode in [RetentionMode::Governance, RetentionMode::Compliance] {
        let until = later(&harness, 1_000_000);
        let outcome = harness.one(GATEWAY, retain(bucket, version, Some(Retention { mode, until }), BYPASS));
        assert_eq!(outcome, Outcome::AttributesUpdated { version, null: false, foreign_id: None });
        assert_eq!(harness.one(GATEWAY, delete_exactly(bucket, "k", version, None)), LOCKED);
    }
    // Compliance retention cannot be bypassed, shortened or removed.
    let shorter = Retention { mode: RetentionMode::Compliance, until: later(&harness, 5_000) };
    assert_eq!(harness.one(GATEWAY, delete_exactly(bucket, "k", version, BYPASS)), LOCKED);
    assert_eq!(harness.one(GATEWAY, retain(bucket, version, Some(shorter), BYPASS)), LOCKED);
    assert_eq!(harness.one(GATEWAY, retain(bucket, version, None, BYPASS)), LOCKED);
    // Newer versions and delete markers can be added. The locked version remains and keeps the bucket from being
    // deleted.
    put_locked(&mut harness, bucket, "k", None);
    let Outcome::Deleted { version: Some(marker), marker: true, .. } = harness.one(GATEWAY, delete(bucket, "k")) else {
        panic!("a delete without a version leaves a marker")
    };
    assert_eq!(harness.one(GATEWAY, delete_exactly(bucket, "k", version, BYPASS)), LOCKED);
    assert!(matches!(harness.one(GATEWAY, delete_exactly(bucket, "k", marker, None)), Outcome::Deleted { .. }));
    assert_eq!(
        harness.one(GATEWAY, Operation::DeleteBucket { id: bucket }),
        Outcome::Rejected(Rejection::BucketNotEmpty)
    );
    for versioning in [Versioning::Suspended, Versioning::Off] {
        let rejected = harness.one(GATEWAY, Operation::SetVersioning { id: bucket, versioning });
        assert!(rejection(&rejected).is_some(), "{versioning:?}");
    }
}

#[test]
fn legal_hold_is_independent_of_retention() {
    let (mut harness, _) = Harness::bootstrapped();
    let bucket = locked_bucket(&mut harness, None);
    let version = put_locked(&mut harness, bucket, "k", None);
    let updated = Outcome::AttributesUpdated { version, null: false, foreign_id: None };
    assert_eq!(harness.one(GATEWAY, hold(bucket, version, true)), updated);
    assert_eq!(harness.one(GATEWAY, delete_exactly(bucket, "k", version, BYPASS)), LOCKED);
    let retention = Retention { mode: RetentionMode::Governance, until: later(&harness, 60_000) };
    assert_eq!(harness.one(GATEWAY, retain(bucket, version, Some(retention), None)), updated);
    assert_eq!(harness.one(GATEWAY, hold(bucket, version, false)), updated);
    let lock = VersionLock { retention: Some(retention), legal_hold: Some(false) };
    assert_eq!(lock_of(&harness, bucket, "k"), Some(lock), "hold and retention are independent");
    assert_eq!(harness.one(GATEWAY, delete_exactly(bucket, "k", version, None)), LOCKED);
    assert!(matches!(harness.one(GATEWAY, delete_exactly(bucket, "k", version, BYPASS)), Outcome::Deleted { .. }));
}

#[test]
fn retention_expires() {
    let (mut harness, _) = Harness::bootstrapped();
    let bucket = locked_bucket(&mut harness, None);
    let until = later(&harness, 3_000);
    let lock = VersionLock { retention: Some(Retention { mode: RetentionMode::Compliance, until }), legal_hold: None };
    let version = put_locked(&mut harness, bucket, "k", Some(lock));
    assert_eq!(harness.one(GATEWAY, delete_exactly(bucket, "k", version, None)), LOCKED);
    assert!(matches!(harness.one(GATEWAY, delete_exactly(bucket, "k", version, None)), Outcome::Deleted { .. }));
}

#[test]
fn default_retention_applies_when_none_is_requested() {
    let (mut harness, _) = Harness::bootstrapped();
    let period = Period::Days(1);
    let bucket = locked_bucket(&mut harness, Some(DefaultRetention { mode: RetentionMode::Governance, period }));
    put_locked(&mut harness, bucket, "default", None);
    let default = Retention { mode: RetentionMode::Governance, until: later(&harness, DAY) };
    let retained = |retention, legal_hold| Some(VersionLock { retention: Some(retention), legal_hold });
    assert_eq!(lock_of(&harness, bucket, "default"), retained(default, None));
    put_locked(&mut harness, bucket, "held", Some(VersionLock { retention: None, legal_hold: Some(true) }));
    let default = Retention { mode: RetentionMode::Governance, until: later(&harness, DAY) };
    assert_eq!(lock_of(&harness, bucket, "held"), retained(default, Some(true)));
    let own = Retention { mode: RetentionMode::Compliance, until: later(&harness, 9_000) };
    put_locked(&mut harness, bucket, "own", retained(own, None));
    assert_eq!(lock_of(&harness, bucket, "own"), retained(own, None));
    // For a multipart upload, the default retention starts at completion.
    let upload = harness.upload(bucket, "upload");
    let part = harness.part(bucket, "upload", upload, 1);
    let manifest = ManifestId(harness.write(GATEWAY));
    let page = parts_page(bucket, "upload", upload, manifest, 0, &[part]);
    assert_eq!(harness.one(GATEWAY, page), Outcome::Done);
    let done = harness.one(GATEWAY, complete(bucket, "upload", upload, manifest, Conditions::default()));
    assert!(matches!(done, Outcome::Put { .. }), "{done:?}");
    let default = Retention { mode: RetentionMode::Governance, until: later(&harness, DAY) };
    assert_eq!(lock_of(&harness, bucket, "upload"), retained(default, None));
    // Changing the default does not affect existing versions.
    assert_eq!(harness.one(GATEWAY, Operation::LockBucket { id: bucket, lock: BucketLock::default() }), Outcome::Done);
    put_locked(&mut harness, bucket, "free", None);
    assert_eq!(lock_of(&harness, bucket, "free"), None);
    assert_eq!(lock_of(&harness, bucket, "upload"), retained(default, None));
}

#[test]
fn object_lock_requires_versioning() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let lock = |default| Operation::LockBucket { id: bucket, lock: BucketLock { default } };
    let required = Outcome::Rejected(Rejection::VersioningRequired);
    let versioning = |versioning| Operation::SetVersioning { id: bucket, versioning };
    assert_eq!(harness.one(GATEWAY, lock(None)), required);
    harness.one(GATEWAY, versioning(Versioning::Suspended));
    assert_eq!(harness.one(GATEWAY, lock(None)), required);
    harness.one(GATEWAY, versioning(Versioning::Enabled));
    let version = put_locked(&mut harness, bucket, "k", None);
    let no_lock = Outcome::Rejected(Rejection::ObjectLockNotEnabled);
    let retention = Some(Retention { mode: RetentionMode::Governance, until: later(&harness, 9_000) });
    assert_eq!(harness.one(GATEWAY, retain(bucket, version, retention, None)), no_lock);
    assert_eq!(harness.one(GATEWAY, hold(bucket, version, true)), no_lock);
    assert_eq!(harness.one(GATEWAY, put_empty(bucket, "k", Some(VersionLock::default()))), no_lock);
    for period in [Period::Days(0), Period::Years(101)] {
        let default = DefaultRetention { mode: RetentionMode::Governance, period };
        assert!(is_malformed(&harness.one(GATEWAY, lock(Some(default)))), "{period:?}");
    }
    assert_eq!(harness.one(GATEWAY, lock(None)), Outcome::Done);
    assert_eq!(harness.get::<BucketRow>(&bucket).unwrap().lock, Some(BucketLock::default()));
    assert_eq!(
        harness.one(GATEWAY, hold(bucket, version, true)),
        Outcome::AttributesUpdated { version, null: false, foreign_id: None }
    );
    assert_eq!(harness.one(GATEWAY, delete_exactly(bucket, "k", version, BYPASS)), LOCKED);
}

#[test]
fn lock_expires_by_confirmed_time_not_wall_clock() {
    let (mut harness, _) = Harness::bootstrapped();
    let bucket = locked_bucket(&mut harness, None);
    let until = later(&harness, 60_000);
    let lock = VersionLock { retention: Some(Retention { mode: RetentionMode::Compliance, until }), legal_hold: None };
    let version = put_locked(&mut harness, bucket, "k", Some(lock));
    let mut at = |confirmed, operation| {
        harness.index.0 += 1;
        let request = Some(harness.request(GATEWAY));
        let proposals = vec![Proposal { request, operations: vec![operation], authors: None }];
        let machine_version = cairn_state_machine::STATE_MACHINE_VERSION;
        let batch =
            Batch { machine_version, time: WallTime(until.0 + 10 * 365 * DAY), proposals, confirmed_time: confirmed };
        let mut applied = apply(&harness.rows, harness.index, &batch).unwrap();
        (applied.outcomes.remove(0).remove(0), applied.effects)
    };
    let before = Some(WallTime(until.0 - 1));
    assert_eq!(at(before, delete_exactly(bucket, "k", version, BYPASS)).0, LOCKED);
    assert_eq!(at(before, retain(bucket, version, None, BYPASS)).0, LOCKED);
    for confirmed in [Some(until), None] {
        let (outcome, _) = at(confirmed, delete_exactly(bucket, "k", version, None));
        assert!(matches!(outcome, Outcome::Deleted { .. }), "{confirmed:?} {outcome:?}");
    }
}
