//! Quotas are exact and never prevent a bucket from shrinking.

use super::*;
use crate::outcome::QuotaUnit;
use crate::rows::bucket::{BucketLedgerRow, Quota, Versioning};
use crate::rows::owner::{BUCKET_LIMIT_DEFAULT, EVERY_OWNER, OwnerRow, cluster_owner};

fn limit(lab: &mut Lab, bucket: BucketId, bytes: Option<u64>, objects: Option<u64>) {
    assert_eq!(lab.one(GATE, Operation::SetQuota(bucket, Quota { bytes, objects })), Outcome::Done);
}

fn exceeds(outcome: &Outcome, most: u64, unit: QuotaUnit) -> bool {
    refusal(outcome) == Some(&Refusal::QuotaExceeded { most, unit })
}

/// Puts one object of [`LENGTH`] bytes.
fn put(lab: &mut Lab, bucket: BucketId, name: &str) -> Outcome {
    let stripe = StripeId(lab.write(GATE));
    lab.propose(GATE, packed(stripe, vec![put_in(bucket, name, stripe, 0)])).remove(1)
}

#[test]
fn byte_quota_is_exact() {
    let (mut lab, bucket) = Lab::formed();
    limit(&mut lab, bucket, Some(3 * u64::from(LENGTH)), None);
    // All in one entry: the third fits, the fourth does not.
    let stripe = StripeId(lab.write(GATE));
    let puts = ["a", "b", "c", "d"].iter().zip(0..).map(|(name, at)| put_in(bucket, name, stripe, at)).collect();
    let outcomes = lab.propose(GATE, packed(stripe, puts));
    assert!(matches!(outcomes[3], Outcome::Put { .. }), "{outcomes:?}");
    assert!(exceeds(&outcomes[4], 300, QuotaUnit::Bytes), "{outcomes:?}");
    assert_eq!(lab.get::<BucketLedgerRow>(&bucket).unwrap().bytes, 300, "a rejected write is not counted");
    // A copy shares its extents but still counts.
    let Outcome::Put { version, .. } = outcomes[1] else { panic!("{outcomes:?}") };
    let shared = NewContent::Shared { bucket, key: key("a"), version, range: None };
    let copy = put_with(bucket, "copy", u64::from(LENGTH), shared, Conditions::default());
    assert!(exceeds(&lab.one(GATE, copy), 300, QuotaUnit::Bytes));
    assert!(matches!(put(&mut lab, bucket, "a"), Outcome::Put { .. }), "an overwrite of the same size fits");
    assert!(matches!(lab.one(GATE, delete(bucket, "b")), Outcome::Deleted { .. }));
    assert!(matches!(put(&mut lab, bucket, "d"), Outcome::Put { .. }));
    limit(&mut lab, bucket, None, None);
    assert!(matches!(put(&mut lab, bucket, "e"), Outcome::Put { .. }));
}

#[test]
fn overwrite_does_not_count_as_new_object() {
    let (mut lab, bucket) = Lab::formed();
    limit(&mut lab, bucket, None, Some(1));
    assert!(matches!(put(&mut lab, bucket, "a"), Outcome::Put { .. }));
    assert!(matches!(put(&mut lab, bucket, "a"), Outcome::Put { .. }));
    assert!(exceeds(&put(&mut lab, bucket, "b"), 1, QuotaUnit::Objects));
    // Over a lowered quota, writes that do not increase usage are accepted.
    assert_eq!(lab.one(GATE, Operation::SetQuota(bucket, Quota { bytes: Some(10), objects: Some(0) })), Outcome::Done);
    assert!(matches!(put(&mut lab, bucket, "a"), Outcome::Put { .. }), "no more than before");
    assert!(matches!(lab.one(GATE, delete(bucket, "a")), Outcome::Deleted { .. }));
    assert!(exceeds(&put(&mut lab, bucket, "a"), 0, QuotaUnit::Objects));
}

#[test]
fn parts_count_once_through_completion() {
    let (mut lab, bucket) = Lab::formed();
    limit(&mut lab, bucket, Some(2 * u64::from(LENGTH)), None);
    let upload = lab.upload(bucket, "long");
    let parts = [lab.part(bucket, "long", upload, 1), lab.part(bucket, "long", upload, 2)];
    assert!(exceeds(&put(&mut lab, bucket, "beside"), 200, QuotaUnit::Bytes), "the parts use up the quota");
    let stripe = StripeId(lab.write(GATE));
    let content = NewContent::Extents(vec![in_stripe(stripe, 0)]);
    let third = put_part(bucket, "long", upload, 3, u64::from(LENGTH), content);
    assert!(exceeds(&lab.propose(GATE, packed(stripe, vec![third]))[1], 200, QuotaUnit::Bytes));
    let manifest = ManifestId(lab.write(GATE));
    assert_eq!(lab.one(GATE, parts_page(bucket, "long", upload, manifest, 0, &parts)), Outcome::Done);
    let completed = lab.one(GATE, complete(bucket, "long", upload, manifest, Conditions::default()));
    assert!(matches!(completed, Outcome::Put { .. }), "{completed:?}");
    assert!(exceeds(&put(&mut lab, bucket, "beside"), 200, QuotaUnit::Bytes));
    assert!(matches!(lab.one(GATE, delete(bucket, "long")), Outcome::Deleted { .. }));
    assert!(matches!(put(&mut lab, bucket, "beside"), Outcome::Put { .. }));
}

#[test]
fn a_quota_needs_a_bucket() {
    let (mut lab, _) = Lab::formed();
    let set = Operation::SetQuota(BucketId(12345), Quota::default());
    assert_eq!(refusal(&lab.one(GATE, set)), Some(&Refusal::NoSuchBucket));
}

/// A versioned bucket with an object quota.
fn versioned(objects: u64) -> (Lab, BucketId) {
    let (mut lab, bucket) = Lab::formed();
    assert_eq!(lab.one(GATE, Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled }), Outcome::Done);
    limit(&mut lab, bucket, None, Some(objects));
    (lab, bucket)
}

#[test]
fn versions_and_delete_markers_count_as_objects() {
    let (mut lab, bucket) = versioned(3);
    for _ in 0..2 {
        assert!(matches!(put(&mut lab, bucket, "a"), Outcome::Put { .. }));
    }
    assert!(matches!(lab.one(GATE, delete(bucket, "absent")), Outcome::Deleted { marker: true, .. }));
    assert!(exceeds(&put(&mut lab, bucket, "a"), 3, QuotaUnit::Objects));
    assert!(exceeds(&lab.one(GATE, delete(bucket, "absent")), 3, QuotaUnit::Objects));
}

#[test]
fn full_versioned_bucket_can_be_emptied() {
    let (mut lab, bucket) = versioned(1);
    let Outcome::Put { version, .. } = put(&mut lab, bucket, "a") else { panic!("the bucket is empty") };
    let Outcome::Deleted { version: Some(marker), .. } = lab.one(GATE, delete(bucket, "a")) else {
        panic!("an object can be deleted at the quota")
    };
    assert!(exceeds(&lab.one(GATE, delete(bucket, "a")), 1, QuotaUnit::Objects), "a marker on top of a marker");
    for version in [marker, version] {
        let deleted = lab.one(GATE, delete_version(bucket, "a", VersionChoice::Exactly(version)));
        assert!(matches!(deleted, Outcome::Deleted { .. }), "{deleted:?}");
    }
    assert!(matches!(put(&mut lab, bucket, "b"), Outcome::Put { .. }));
}

#[test]
fn uploads_and_empty_parts_count_as_objects_until_completion() {
    let (mut lab, bucket) = versioned(3);
    let upload = lab.upload(bucket, "long");
    let empty = |number| put_part(bucket, "long", upload, number, 0, NewContent::Extents(vec![]));
    let parts = [lab.part(bucket, "long", upload, 1)];
    assert!(matches!(lab.one(GATE, empty(2)), Outcome::PartPut { .. }));
    assert!(exceeds(&lab.one(GATE, empty(3)), 3, QuotaUnit::Objects));
    assert!(exceeds(&lab.one(GATE, create(bucket, "other")), 3, QuotaUnit::Objects));
    assert!(matches!(lab.one(GATE, empty(2)), Outcome::PartPut { .. }), "a part may be replaced");
    let manifest = ManifestId(lab.write(GATE));
    assert_eq!(lab.one(GATE, parts_page(bucket, "long", upload, manifest, 0, &parts)), Outcome::Done);
    let completed = lab.one(GATE, complete(bucket, "long", upload, manifest, Conditions::default()));
    assert!(matches!(completed, Outcome::Put { .. }), "{completed:?}");
    lab.upload(bucket, "other");
}

#[test]
fn byte_quota_alone_limits_empty_objects() {
    let (mut lab, bucket) = Lab::formed();
    limit(&mut lab, bucket, Some(1000), None);
    let mut put_empty = |number: u64| {
        let put = put_with(bucket, &number.to_string(), 0, NewContent::Extents(vec![]), Conditions::default());
        lab.measured(GATE, put).0
    };
    assert!((0..20_000).all(|number| matches!(put_empty(number), Outcome::Put { .. })));
    assert!(exceeds(&put_empty(20_000), 20_000, QuotaUnit::Objects));
}

fn create_bucket(lab: &mut Lab, owner: &str) -> Outcome {
    let name = BucketName::new(format!("bucket-{}", lab.index.0)).unwrap();
    lab.one(GATE, Operation::CreateBucket { name, owner: owner.into(), lock: None, acl: None })
}

fn limit_buckets(lab: &mut Lab, owner: &str, limit: Option<u64>) {
    assert_eq!(lab.one(GATE, Operation::SetBucketLimit(owner.into(), limit)), Outcome::Done);
}

#[test]
fn bucket_limit_applies_to_each_user_and_not_to_root() {
    let (mut lab, _) = Lab::formed();
    let refused = |limit| Outcome::Refused(Refusal::TooManyBuckets { limit });
    limit_buckets(&mut lab, EVERY_OWNER, Some(1));
    let Outcome::BucketCreated(id) = create_bucket(&mut lab, "ada") else { panic!("the first bucket fits") };
    assert_eq!(create_bucket(&mut lab, "ada"), refused(1));
    for owner in ["bob", &cluster_owner(ClusterId(7)), &cluster_owner(ClusterId(7))] {
        assert!(matches!(create_bucket(&mut lab, owner), Outcome::BucketCreated(_)));
    }
    limit_buckets(&mut lab, "ada", Some(2));
    assert!(matches!(create_bucket(&mut lab, "ada"), Outcome::BucketCreated(_)));
    assert_eq!(create_bucket(&mut lab, "ada"), refused(2));
    assert_eq!(lab.one(GATE, Operation::DeleteBucket { id }), Outcome::Done);
    assert!(matches!(create_bucket(&mut lab, "ada"), Outcome::BucketCreated(_)));
    limit_buckets(&mut lab, "ada", None);
    assert_eq!(create_bucket(&mut lab, "ada"), refused(1));
}

#[test]
fn bucket_limit_has_a_default() {
    let (mut lab, _) = Lab::formed();
    let full = OwnerRow { buckets: BUCKET_LIMIT_DEFAULT, bucket_limit: None };
    lab.rows.apply([(OwnerRow::key(&"ada".to_owned()), Some(full.encode()))]);
    let name = BucketName::new("one-more").unwrap();
    let (outcome, _) = lab.measured(GATE, Operation::CreateBucket { name, owner: "ada".into(), lock: None, acl: None });
    assert_eq!(outcome, Outcome::Refused(Refusal::TooManyBuckets { limit: BUCKET_LIMIT_DEFAULT }));
}
