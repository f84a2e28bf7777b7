//! A guarded operation is applied only while the inputs of its authorization decision are unchanged.

use cairn_state_machine::operation::{Guard, ObjectGuard};
use cairn_state_machine::rows::config::{BucketConfig, BucketProfile, ConfigKind};
use cairn_state_machine::rows::object::ObjectRow;

use super::*;

const STALE: Outcome = Outcome::Rejected(Rejection::AuthorizationChanged);

pub(super) fn guard(harness: &Harness, bucket: BucketId) -> Guard {
    Guard { decided_at: harness.index, access_key: None, bucket: Some(bucket), object: None, entities: Vec::new() }
}

fn put_empty(bucket: BucketId) -> Operation {
    put_with(bucket, "k", 0, NewContent::Extents(Vec::new()), Conditions::default())
}

pub(super) fn passes(harness: &mut Harness, guard: &Guard) -> bool {
    let operation = Operation::RemoveBucketConfig { id: guard.bucket.unwrap(), kind: ConfigKind::Cors };
    let outcome = harness.one(GATEWAY, guard.clone().protect(operation));
    assert!(outcome == STALE || outcome == Outcome::Done, "{outcome:?}");
    outcome == Outcome::Done
}

#[test]
fn only_a_changed_setting_that_a_write_reads_invalidates_a_guard() {
    let (mut harness, id) = Harness::bootstrapped();
    let policy = |text: &str| Operation::PutBucketConfig { id, config: BucketConfig::Policy(text.into()) };
    let remove = Operation::RemoveBucketConfig { id, kind: ConfigKind::Policy };
    let profile = BucketProfile { profile: ProfileId::STANDARD, reencoded: false, allow_lower_redundancy: false };
    for (change, valid) in [
        (remove.clone(), true),
        (policy("a"), false),
        (policy("a"), true),
        (policy("b"), false),
        (Operation::PutBucketConfig { id, config: BucketConfig::Tags(vec![("a".into(), "b".into())]) }, true),
        (remove, false),
        (Operation::PutBucketConfig { id, config: BucketConfig::Profile(profile) }, false),
    ] {
        let before = guard(&harness, id);
        assert_eq!(harness.one(GATEWAY, change.clone()), Outcome::Done);
        let after = guard(&harness, id);
        assert_eq!(passes(&mut harness, &before), valid, "{change:?}");
        assert!(passes(&mut harness, &after));
    }
}

#[test]
fn object_guard_compares_existence_and_the_attributes_that_were_read() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let version = VersionChoice::Newest;
    let of_object = |harness: &Harness, with_tags| {
        let row = harness.get::<ObjectRow>(&(bucket, key("k")));
        Guard {
            object: Some(Box::new(ObjectGuard::new(key("k"), version, with_tags, row.as_ref()))),
            ..guard(harness, bucket)
        }
    };
    let absent = of_object(&harness, false);
    assert!(passes(&mut harness, &absent));
    harness.one(GATEWAY, put_empty(bucket));
    assert!(!passes(&mut harness, &absent));
    let (without_tags, with_tags) = (of_object(&harness, false), of_object(&harness, true));
    harness.one(GATEWAY, put_empty(bucket));
    assert!(passes(&mut harness, &with_tags), "the new version has the same attributes");
    let tags = Some(vec![("a".into(), "b".into())]);
    harness.one(GATEWAY, Operation::SetObjectTags { bucket, key: key("k"), version, tags });
    assert!(passes(&mut harness, &without_tags) && !passes(&mut harness, &with_tags));
    let acl = Some(cairn_state_machine::rows::acl::Acl { owner: Some("someone".into()), grants: Vec::new() });
    harness.one(GATEWAY, Operation::SetObjectAcl { bucket, key: key("k"), version, acl });
    assert!(!passes(&mut harness, &without_tags));
}

#[test]
fn stripes_after_rejected_first_stripe_can_be_committed_later() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let stale = Guard { access_key: Some("revoked".into()), ..guard(&harness, bucket) };
    let stripes = [StripeId(harness.write(GATEWAY)), StripeId(harness.write(GATEWAY))];
    let commit = |(stripe, name)| batched(stripe, vec![put_in(bucket, name, stripe, 0)]);
    let proposal: Vec<_> = stripes.into_iter().zip(["a", "b"]).flat_map(commit).collect();
    let mut guarded = proposal.clone();
    guarded[0] = stale.protect(proposal[0].clone());
    assert_eq!(harness.propose(GATEWAY, guarded)[0], STALE);
    let outcomes = harness.propose(GATEWAY, proposal);
    assert!(outcomes.iter().all(|outcome| rejection(outcome).is_none()), "{outcomes:?}");
}

#[test]
fn guards_do_not_nest() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let guard = guard(&harness, bucket);
    let outcome = harness.one(GATEWAY, guard.clone().protect(guard.protect(put_empty(bucket))));
    assert!(matches!(rejection(&outcome), Some(Rejection::Malformed { .. })), "{outcome:?}");
}
