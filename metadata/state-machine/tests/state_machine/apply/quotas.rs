//! Quotas are exact and never prevent a bucket from shrinking.

use cairn_state_machine::outcome::QuotaUnit;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, Quota, Versioning};
use cairn_state_machine::rows::owner::{BUCKET_LIMIT_DEFAULT, DEFAULT_OWNER, EVERY_OWNER, OwnerRow};

use super::*;

fn limit(harness: &mut Harness, bucket: BucketId, bytes: Option<u64>, objects: Option<u64>) {
    assert_eq!(harness.one(GATEWAY, Operation::SetQuota(bucket, Quota { bytes, objects })), Outcome::Done);
}

fn exceeds(outcome: &Outcome, limit: u64, unit: QuotaUnit) -> bool {
    rejection(outcome) == Some(&Rejection::QuotaExceeded { limit, unit })
}

/// Puts one object of [`LENGTH`] bytes.
fn put(harness: &mut Harness, bucket: BucketId, name: &str) -> Outcome {
    let stripe = StripeId(harness.write(GATEWAY));
    harness.propose(GATEWAY, batched(stripe, vec![put_in(bucket, name, stripe, 0)])).remove(1)
}

#[test]
fn byte_quota_is_exact() {
    let (mut harness, bucket) = Harness::bootstrapped();
    limit(&mut harness, bucket, Some(3 * u64::from(LENGTH)), None);
    // All in one entry: the third fits, the fourth does not.
    let stripe = StripeId(harness.write(GATEWAY));
    let puts = ["a", "b", "c", "d"].iter().zip(0..).map(|(name, at)| put_in(bucket, name, stripe, at)).collect();
    let outcomes = harness.propose(GATEWAY, batched(stripe, puts));
    assert!(matches!(outcomes[3], Outcome::Put { .. }), "{outcomes:?}");
    assert!(exceeds(&outcomes[4], 300, QuotaUnit::Bytes), "{outcomes:?}");
    assert_eq!(harness.get::<BucketLedgerRow>(&bucket).unwrap().bytes, 300, "a rejected write is not counted");
    // A copy shares its extents but still counts.
    let Outcome::Put { version, .. } = outcomes[1] else { panic!("{outcomes:?}") };
    let shared = NewContent::Shared { bucket, key: key("a"), version, range: None, at: None };
    let copy = put_with(bucket, "copy", u64::from(LENGTH), shared, Conditions::default());
    assert!(exceeds(&harness.one(GATEWAY, copy), 300, QuotaUnit::Bytes));
    assert!(matches!(put(&mut harness, bucket, "a"), Outcome::Put { .. }), "an overwrite of the same size fits");
    assert!(matches!(harness.one(GATEWAY, delete(bucket, "b")), Outcome::Deleted { .. }));
    assert!(matches!(put(&mut harness, bucket, "d"), Outcome::Put { .. }));
    limit(&mut harness, bucket, None, None);
    assert!(matches!(put(&mut harness, bucket, "e"), Outcome::Put { .. }));
}

#[test]
fn overwrite_does_not_count_as_new_object() {
    let (mut harness, bucket) = Harness::bootstrapped();
    limit(&mut harness, bucket, None, Some(1));
    assert!(matches!(put(&mut harness, bucket, "a"), Outcome::Put { .. }));
    assert!(matches!(put(&mut harness, bucket, "a"), Outcome::Put { .. }));
    assert!(exceeds(&put(&mut harness, bucket, "b"), 1, QuotaUnit::Objects));
    // Over a lowered quota, writes that do not increase usage are accepted.
    assert_eq!(
        harness.one(GATEWAY, Operation::SetQuota(bucket, Quota { bytes: Some(10), objects: Some(0) })),
        Outcome::Done
    );
    assert!(matches!(put(&mut harness, bucket, "a"), Outcome::Put { .. }), "no more than before");
    assert!(matches!(harness.one(GATEWAY, delete(bucket, "a")), Outcome::Deleted { .. }));
    assert!(exceeds(&put(&mut harness, bucket, "a"), 0, QuotaUnit::Objects));
}

#[test]
fn parts_count_once_through_completion() {
    let (mut harness, bucket) = Harness::bootstrapped();
    limit(&mut harness, bucket, Some(2 * u64::from(LENGTH)), None);
    let upload = harness.upload(bucket, "long");
    let parts = [harness.part(bucket, "long", upload, 1), harness.part(bucket, "long", upload, 2)];
    assert!(exceeds(&put(&mut harness, bucket, "beside"), 200, QuotaUnit::Bytes), "the parts use up the quota");
    let stripe = StripeId(harness.write(GATEWAY));
    let content = NewContent::Extents(vec![in_stripe(stripe, 0)]);
    let third = put_part(bucket, "long", upload, 3, u64::from(LENGTH), content);
    assert!(exceeds(&harness.propose(GATEWAY, batched(stripe, vec![third]))[1], 200, QuotaUnit::Bytes));
    let manifest = ManifestId(harness.write(GATEWAY));
    assert_eq!(harness.one(GATEWAY, parts_page(bucket, "long", upload, manifest, 0, &parts)), Outcome::Done);
    let completed = harness.one(GATEWAY, complete(bucket, "long", upload, manifest, Conditions::default()));
    assert!(matches!(completed, Outcome::Put { .. }), "{completed:?}");
    assert!(exceeds(&put(&mut harness, bucket, "beside"), 200, QuotaUnit::Bytes));
    assert!(matches!(harness.one(GATEWAY, delete(bucket, "long")), Outcome::Deleted { .. }));
    assert!(matches!(put(&mut harness, bucket, "beside"), Outcome::Put { .. }));
}

#[test]
fn a_quota_needs_a_bucket() {
    let (mut harness, _) = Harness::bootstrapped();
    let set = Operation::SetQuota(BucketId(12345), Quota::default());
    assert_eq!(rejection(&harness.one(GATEWAY, set)), Some(&Rejection::NoSuchBucket));
}

fn versioned(objects: u64) -> (Harness, BucketId) {
    let (mut harness, bucket) = Harness::bootstrapped();
    assert_eq!(
        harness.one(GATEWAY, Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled }),
        Outcome::Done
    );
    limit(&mut harness, bucket, None, Some(objects));
    (harness, bucket)
}

#[test]
fn versions_and_delete_markers_count_as_objects() {
    let (mut harness, bucket) = versioned(3);
    for _ in 0..2 {
        assert!(matches!(put(&mut harness, bucket, "a"), Outcome::Put { .. }));
    }
    assert!(matches!(harness.one(GATEWAY, delete(bucket, "absent")), Outcome::Deleted { marker: true, .. }));
    assert!(exceeds(&put(&mut harness, bucket, "a"), 3, QuotaUnit::Objects));
    assert!(exceeds(&harness.one(GATEWAY, delete(bucket, "absent")), 3, QuotaUnit::Objects));
}

#[test]
fn full_versioned_bucket_can_be_emptied() {
    let (mut harness, bucket) = versioned(1);
    let Outcome::Put { version, .. } = put(&mut harness, bucket, "a") else { panic!("the bucket is empty") };
    let Outcome::Deleted { version: Some(marker), .. } = harness.one(GATEWAY, delete(bucket, "a")) else {
        panic!("an object can be deleted at the quota")
    };
    assert!(exceeds(&harness.one(GATEWAY, delete(bucket, "a")), 1, QuotaUnit::Objects), "a marker on top of a marker");
    for version in [marker, version] {
        let deleted = harness.one(GATEWAY, delete_version(bucket, "a", VersionChoice::Exactly(version)));
        assert!(matches!(deleted, Outcome::Deleted { .. }), "{deleted:?}");
    }
    assert!(matches!(put(&mut harness, bucket, "b"), Outcome::Put { .. }));
}

#[test]
fn uploads_and_empty_parts_count_as_objects_until_completion() {
    let (mut harness, bucket) = versioned(3);
    let upload = harness.upload(bucket, "long");
    let empty = |number| put_part(bucket, "long", upload, number, 0, NewContent::Extents(vec![]));
    let parts = [harness.part(bucket, "long", upload, 1)];
    assert!(matches!(harness.one(GATEWAY, empty(2)), Outcome::PartPut { .. }));
    assert!(exceeds(&harness.one(GATEWAY, empty(3)), 3, QuotaUnit::Objects));
    assert!(exceeds(&harness.one(GATEWAY, create_upload(bucket, "other")), 3, QuotaUnit::Objects));
    assert!(matches!(harness.one(GATEWAY, empty(2)), Outcome::PartPut { .. }), "a part may be replaced");
    let manifest = ManifestId(harness.write(GATEWAY));
    assert_eq!(harness.one(GATEWAY, parts_page(bucket, "long", upload, manifest, 0, &parts)), Outcome::Done);
    let completed = harness.one(GATEWAY, complete(bucket, "long", upload, manifest, Conditions::default()));
    assert!(matches!(completed, Outcome::Put { .. }), "{completed:?}");
    harness.upload(bucket, "other");
}

#[test]
fn byte_quota_alone_limits_empty_objects() {
    let (mut harness, bucket) = Harness::bootstrapped();
    limit(&mut harness, bucket, Some(1000), None);
    let mut put_empty = |number: u64| {
        let put = put_with(bucket, &number.to_string(), 0, NewContent::Extents(vec![]), Conditions::default());
        harness.measured(GATEWAY, put).0
    };
    assert!((0..20_000).all(|number| matches!(put_empty(number), Outcome::Put { .. })));
    assert!(exceeds(&put_empty(20_000), 20_000, QuotaUnit::Objects));
}

fn create_bucket(harness: &mut Harness, owner: &str) -> Outcome {
    let name = BucketName::new(format!("bucket-{}", harness.index.0)).unwrap();
    harness.one(GATEWAY, Operation::CreateBucket { name, owner: owner.into(), lock: None, acl: None })
}

fn limit_buckets(harness: &mut Harness, owner: &str, limit: Option<u64>) {
    assert_eq!(harness.one(GATEWAY, Operation::SetBucketLimit(owner.into(), limit)), Outcome::Done);
}

#[test]
fn bucket_limit_applies_to_each_user_and_not_to_root() {
    let (mut harness, _) = Harness::bootstrapped();
    let rejected = |limit| Outcome::Rejected(Rejection::TooManyBuckets { limit });
    limit_buckets(&mut harness, EVERY_OWNER, Some(1));
    let Outcome::BucketCreated(id) = create_bucket(&mut harness, "ada") else { panic!("the first bucket fits") };
    assert_eq!(create_bucket(&mut harness, "ada"), rejected(1));
    for owner in ["bob", DEFAULT_OWNER, DEFAULT_OWNER] {
        assert!(matches!(create_bucket(&mut harness, owner), Outcome::BucketCreated(_)));
    }
    limit_buckets(&mut harness, "ada", Some(2));
    assert!(matches!(create_bucket(&mut harness, "ada"), Outcome::BucketCreated(_)));
    assert_eq!(create_bucket(&mut harness, "ada"), rejected(2));
    assert_eq!(harness.one(GATEWAY, Operation::DeleteBucket { id }), Outcome::Done);
    assert!(matches!(create_bucket(&mut harness, "ada"), Outcome::BucketCreated(_)));
    limit_buckets(&mut harness, "ada", None);
    assert_eq!(create_bucket(&mut harness, "ada"), rejected(1));
}

#[test]
fn bucket_limit_has_a_default() {
    let (mut harness, _) = Harness::bootstrapped();
    let full = OwnerRow { buckets: BUCKET_LIMIT_DEFAULT, bucket_limit: None };
    harness.rows.apply([(OwnerRow::key(&"ada".to_owned()), Some(full.encode()))]);
    let name = BucketName::new("one-more").unwrap();
    let (outcome, _) =
        harness.measured(GATEWAY, Operation::CreateBucket { name, owner: "ada".into(), lock: None, acl: None });
    assert_eq!(outcome, Outcome::Rejected(Rejection::TooManyBuckets { limit: BUCKET_LIMIT_DEFAULT }));
}
