//! The quotas of users and accounts are exact, and only `SetLimits` changes limits.

use core::num::NonZeroU64;

use cairn_state_machine::operation::{Guard, IdentityChange};
use cairn_state_machine::outcome::QuotaUnit;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::bucket::{BucketRow, Quota, Usage, Versioning};
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId};
use cairn_state_machine::rows::limit::{LimitRow, LimitScope, RateLimit};

use super::*;

pub(super) const ANN: EntityId = EntityId(1 << 63 | 1);
pub(super) const BOB: EntityId = EntityId(1 << 63 | 2);
pub(super) const TENANT: EntityId = EntityId(100_000_000_001);

/// Creates a user of the default account, or an account, with an access key that is named after its id.
pub(super) fn create(harness: &mut Harness, id: EntityId) {
    let entity = match id.is_account() {
        true => Entity::new(id, id.to_string(), Detail::Account),
        false => Entity::new(EntityId::DEFAULT_ACCOUNT, id.to_string(), Detail::User),
    };
    let (created, encrypted_secret) = (WallTime(1), vec![1].into());
    let key = IdentityChange::AddKey {
        id: id.to_string(),
        owner: id,
        encrypted_secret,
        expires: None,
        created,
        policy: None,
    };
    let changes = vec![IdentityChange::Create(id, Box::new(entity), created), key];
    assert_eq!(harness.one(GATEWAY, Operation::Identity(changes)), Outcome::Done);
}

pub(super) fn signed(harness: &Harness, by: EntityId, operation: Operation) -> Operation {
    let access_key = Some(by.to_string());
    Guard { decided_at: harness.index, access_key, bucket: None, object: None, entities: vec![] }.protect(operation)
}

/// Whether an operation can add to a user's usage.
pub(super) fn is_counted(operation: &Operation) -> bool {
    use Operation::{CompleteUpload, CreateUpload, DeleteObject, PutObject, PutPart};
    matches!(
        operation,
        PutObject { .. } | DeleteObject { .. } | CreateUpload { .. } | PutPart { .. } | CompleteUpload { .. }
    )
}

pub(super) fn run(harness: &mut Harness, by: EntityId, operation: Operation) -> Outcome {
    let operation = signed(harness, by, operation);
    harness.one(GATEWAY, operation)
}

fn inline(harness: &mut Harness, length: u32) -> NewContent {
    let id = ExtentId { write: harness.write(GATEWAY), ordinal: 0 };
    NewContent::Extents(vec![NewExtent {
        id,
        length,
        place: NewPlace::Inline(vec![7; length as usize].into()),
        frames: None,
    }])
}

pub(super) fn put(harness: &mut Harness, by: EntityId, bucket: BucketId, name: &str, length: u32) -> Outcome {
    let content = inline(harness, length);
    run(harness, by, put_with(bucket, name, length.into(), content, Conditions::default()))
}

pub(super) fn set_quota(harness: &mut Harness, id: EntityId, bytes: Option<u64>, objects: Option<u64>) -> Outcome {
    let limits = LimitRow { quota: Quota { bytes, objects }, ..LimitRow::default() };
    harness.one(GATEWAY, Operation::SetLimits(LimitScope::Entity(id), limits))
}

pub(super) fn usage(harness: &Harness, id: EntityId) -> (u64, u64) {
    harness.get::<Usage>(&id).map_or((0, 0), |usage| (usage.bytes, usage.objects))
}

fn exceeded(id: EntityId, limit: u64, unit: QuotaUnit) -> Outcome {
    Outcome::Rejected(Rejection::quota_exceeded(LimitScope::Entity(id), limit, unit))
}

fn with_users() -> (Harness, BucketId) {
    let (mut harness, bucket) = Harness::bootstrapped();
    create(&mut harness, ANN);
    create(&mut harness, BOB);
    (harness, bucket)
}

#[test]
fn user_quota_counts_earlier_writes_and_copies_in_all_buckets() {
    let (mut harness, bucket) = with_users();
    let second = harness.bucket("second");
    let Outcome::Put { version, .. } = put(&mut harness, ANN, bucket, "a", 60) else { panic!() };
    assert_eq!(set_quota(&mut harness, ANN, Some(100), None), Outcome::Done);
    assert_eq!(put(&mut harness, ANN, second, "b", 41), exceeded(ANN, 100, QuotaUnit::Bytes));
    assert!(matches!(put(&mut harness, ANN, second, "b", 40), Outcome::Put { .. }));
    let shared = NewContent::Shared { bucket, key: key("a"), version, range: None, at: None };
    let copy = put_with(bucket, "copy", 60, shared, Conditions::default());
    assert_eq!(run(&mut harness, ANN, copy.clone()), exceeded(ANN, 100, QuotaUnit::Bytes));
    assert!(matches!(run(&mut harness, BOB, copy), Outcome::Put { .. }));
    assert_eq!((usage(&harness, ANN), usage(&harness, BOB)), ((100, 2), (60, 1)));
}

#[test]
fn overwrite_by_another_user_moves_the_usage() {
    let (mut harness, bucket) = with_users();
    put(&mut harness, ANN, bucket, "a", 60);
    set_quota(&mut harness, BOB, Some(10), None);
    assert_eq!(put(&mut harness, BOB, bucket, "a", 11), exceeded(BOB, 10, QuotaUnit::Bytes));
    put(&mut harness, BOB, bucket, "a", 10);
    assert_eq!((usage(&harness, ANN), usage(&harness, BOB)), ((0, 0), (10, 1)));
}

#[test]
fn user_over_quota_can_shrink_and_delete() {
    let (mut harness, bucket) = with_users();
    put(&mut harness, ANN, bucket, "a", 60);
    set_quota(&mut harness, ANN, Some(1), Some(0));
    assert!(matches!(put(&mut harness, ANN, bucket, "a", 50), Outcome::Put { .. }));
    harness.one(GATEWAY, Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled });
    assert!(matches!(run(&mut harness, ANN, delete(bucket, "a")), Outcome::Deleted { marker: true, .. }));
    assert_eq!(run(&mut harness, ANN, delete(bucket, "absent")), exceeded(ANN, 0, QuotaUnit::Objects));
    run(&mut harness, ANN, delete_version(bucket, "a", VersionChoice::Null));
    assert_eq!(usage(&harness, ANN), (0, 1));
}

#[test]
fn upload_counts_against_the_user_who_started_it() {
    let (mut harness, bucket) = with_users();
    set_quota(&mut harness, ANN, Some(50), None);
    set_quota(&mut harness, BOB, Some(1000), None);
    let Outcome::UploadCreated(upload) = run(&mut harness, ANN, create_upload(bucket, "a")) else { panic!() };
    let mut part = |by, length: u32| {
        let content = inline(&mut harness, length);
        run(&mut harness, by, put_part(bucket, "a", upload, 1, length.into(), content))
    };
    assert_eq!(part(ANN, 51), exceeded(ANN, 50, QuotaUnit::Bytes));
    assert_eq!(part(BOB, 1), Outcome::Rejected(Rejection::ForeignUpload));
    assert!(matches!(part(ANN, 50), Outcome::PartPut { .. }));
    let parts = [CompletedPart { number: 1, version: VersionId { index: harness.index, ordinal: 0 } }];
    assert_eq!(usage(&harness, ANN), (50, 2));
    let manifest = ManifestId(harness.write(GATEWAY));
    assert_eq!(harness.one(GATEWAY, parts_page(bucket, "a", upload, manifest, 0, &parts)), Outcome::Done);
    let completed = run(&mut harness, BOB, complete(bucket, "a", upload, manifest, Conditions::default()));
    assert!(matches!(completed, Outcome::Put { .. }), "{completed:?}");
    assert_eq!((usage(&harness, ANN), usage(&harness, BOB)), ((50, 1), (0, 0)));
}

#[test]
fn ledger_of_deleted_user_ends_with_its_data() {
    let (mut harness, bucket) = with_users();
    set_quota(&mut harness, ANN, Some(100), None);
    put(&mut harness, ANN, bucket, "a", 60);
    assert_eq!(harness.one(GATEWAY, IdentityChange::Delete(ANN).into()), Outcome::Done);
    assert_eq!((harness.get::<LimitRow>(&ANN), usage(&harness, ANN)), (None, (60, 1)));
    // This delete has no guard and so names no user, like a delete by a lifecycle rule.
    harness.one(REPAIR, delete(bucket, "a"));
    assert_eq!(harness.get::<Usage>(&ANN), None);
}

#[test]
fn account_quota_covers_every_writer_of_its_buckets() {
    let (mut harness, elsewhere) = with_users();
    create(&mut harness, TENANT);
    let (name, owner) = (BucketName::new("tenant").unwrap(), TENANT.to_string());
    let created = harness.one(GATEWAY, Operation::CreateBucket { name, owner, lock: None, acl: None });
    let Outcome::BucketCreated(bucket) = created else { panic!("{created:?}") };
    put(&mut harness, TENANT, bucket, "a", 10);
    put(&mut harness, TENANT, elsewhere, "a", 10);
    let upload = harness.upload(bucket, "b");
    set_quota(&mut harness, TENANT, None, Some(2));
    assert_eq!(put(&mut harness, ANN, bucket, "c", 1), exceeded(TENANT, 2, QuotaUnit::Objects));
    harness.one(GATEWAY, abort(bucket, "b", upload));
    put(&mut harness, ANN, bucket, "c", 1);
    assert_eq!((usage(&harness, TENANT), usage(&harness, ANN)), ((11, 2), (1, 1)));
}

#[test]
fn default_account_cannot_have_a_quota() {
    let (mut harness, _) = Harness::bootstrapped();
    assert!(is_malformed(&set_quota(&mut harness, EntityId::DEFAULT_ACCOUNT, Some(1), None)));
}

#[test]
fn renaming_a_user_keeps_its_limits() {
    let (mut harness, _) = with_users();
    set_quota(&mut harness, ANN, Some(1), None);
    let renamed = Box::new(Entity::new(EntityId::DEFAULT_ACCOUNT, "other", Detail::User));
    assert_eq!(harness.one(GATEWAY, IdentityChange::Update(ANN, renamed).into()), Outcome::Done);
    assert!(harness.get::<LimitRow>(&ANN).is_some());
}

#[test]
fn new_rate_limit_reaches_the_rows_that_each_request_reads() {
    let (mut harness, bucket) = with_users();
    create(&mut harness, TENANT);
    let rate = RateLimit { requests: NonZeroU64::new(5), bytes: None };
    let limits = LimitRow { rate, ..LimitRow::default() };
    for id in [ANN, TENANT] {
        harness.one(GATEWAY, Operation::SetLimits(LimitScope::Entity(id), limits));
        assert_eq!(harness.get::<AccessKeyRow>(&id.to_string()).unwrap().changed, harness.index);
    }
    harness.one(GATEWAY, Operation::SetLimits(LimitScope::Bucket(bucket), limits));
    assert_eq!(harness.get::<BucketRow>(&bucket).unwrap().rate_limit, Some(rate));
}
