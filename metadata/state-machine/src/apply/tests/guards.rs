//! A guarded operation is applied only while the inputs of its authorization decision are unchanged.

use super::*;
use crate::operation::{Guard, ObjectGuard};
use crate::rows::config::{BucketConfig, ConfigKind};
use crate::rows::object::ObjectRow;

const STALE: Outcome = Outcome::Refused(Refusal::AuthorizationChanged);

fn guard(lab: &Lab, bucket: BucketId) -> Guard {
    Guard { decided_at: lab.index, access_key: None, bucket: Some(bucket), object: None }
}

fn put_empty(bucket: BucketId) -> Operation {
    put_with(bucket, "k", 0, NewContent::Extents(Vec::new()), Conditions::default())
}

/// Whether an operation with this guard is applied.
fn passes(lab: &mut Lab, guard: &Guard) -> bool {
    let operation = Operation::RemoveBucketConfig { id: guard.bucket.unwrap(), kind: ConfigKind::Cors };
    let outcome = lab.one(GATE, guard.clone().protect(operation));
    assert!(outcome == STALE || outcome == Outcome::Done, "{outcome:?}");
    outcome == Outcome::Done
}

#[test]
fn only_a_changed_access_configuration_invalidates_a_guard() {
    let (mut lab, id) = Lab::formed();
    let policy = |text: &str| Operation::PutBucketConfig { id, config: BucketConfig::Policy(text.into()) };
    let remove = Operation::RemoveBucketConfig { id, kind: ConfigKind::Policy };
    for (change, valid) in [
        (remove.clone(), true),
        (policy("a"), false),
        (policy("a"), true),
        (policy("b"), false),
        (Operation::PutBucketConfig { id, config: BucketConfig::Tags(vec![("a".into(), "b".into())]) }, true),
        (remove, false),
    ] {
        let before = guard(&lab, id);
        assert_eq!(lab.one(GATE, change.clone()), Outcome::Done);
        let after = guard(&lab, id);
        assert_eq!(passes(&mut lab, &before), valid, "{change:?}");
        assert!(passes(&mut lab, &after));
    }
}

#[test]
fn guard_requires_its_access_key() {
    let (mut lab, bucket) = Lab::formed();
    lab.one(GATE, Operation::PutAccessKey { id: "user".into(), sealed_secret: vec![1].into(), root: false });
    let guard = Guard { access_key: Some("user".into()), ..guard(&lab, bucket) };
    assert!(passes(&mut lab, &guard));
    lab.one(GATE, Operation::RemoveAccessKey { id: "user".into() });
    assert!(!passes(&mut lab, &guard));
}

#[test]
fn object_guard_compares_existence_and_the_attributes_that_were_read() {
    let (mut lab, bucket) = Lab::formed();
    let version = VersionChoice::Newest;
    let of_object = |lab: &Lab, with_tags| {
        let row = lab.get::<ObjectRow>(&(bucket, key("k")));
        Guard {
            object: Some(Box::new(ObjectGuard::new(key("k"), version, with_tags, row.as_ref()))),
            ..guard(lab, bucket)
        }
    };
    let absent = of_object(&lab, false);
    assert!(passes(&mut lab, &absent));
    lab.one(GATE, put_empty(bucket));
    assert!(!passes(&mut lab, &absent));
    let (without_tags, with_tags) = (of_object(&lab, false), of_object(&lab, true));
    lab.one(GATE, put_empty(bucket));
    assert!(passes(&mut lab, &with_tags), "the new version has the same attributes");
    let tags = Some(vec![("a".into(), "b".into())]);
    lab.one(GATE, Operation::SetObjectTags { bucket, key: key("k"), version, tags });
    assert!(passes(&mut lab, &without_tags) && !passes(&mut lab, &with_tags));
    let acl = Some(crate::rows::acl::Acl { owner: Some("someone".into()), grants: Vec::new() });
    lab.one(GATE, Operation::SetObjectAcl { bucket, key: key("k"), version, acl });
    assert!(!passes(&mut lab, &without_tags));
}

#[test]
fn stripes_after_rejected_first_stripe_can_be_committed_later() {
    let (mut lab, bucket) = Lab::formed();
    let stale = Guard { access_key: Some("revoked".into()), ..guard(&lab, bucket) };
    let stripes = [StripeId(lab.write(GATE)), StripeId(lab.write(GATE))];
    let commit = |(stripe, name)| packed(stripe, vec![put_in(bucket, name, stripe, 0)]);
    let proposal: Vec<_> = stripes.into_iter().zip(["a", "b"]).flat_map(commit).collect();
    let mut guarded = proposal.clone();
    guarded[0] = stale.protect(proposal[0].clone());
    assert_eq!(lab.propose(GATE, guarded)[0], STALE);
    let outcomes = lab.propose(GATE, proposal);
    assert!(outcomes.iter().all(|outcome| refusal(outcome).is_none()), "{outcomes:?}");
}

#[test]
fn guards_do_not_nest() {
    let (mut lab, bucket) = Lab::formed();
    let guard = guard(&lab, bucket);
    let outcome = lab.one(GATE, guard.clone().protect(guard.protect(put_empty(bucket))));
    assert!(matches!(refusal(&outcome), Some(Refusal::Malformed { .. })), "{outcome:?}");
}
