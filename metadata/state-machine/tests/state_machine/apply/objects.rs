//! Conditional writes, copies and malformed PUTs.

use cairn_state_machine::operation::EtagCondition;
use cairn_state_machine::rows::bucket::BucketLedgerRow;
use cairn_state_machine::rows::extent::ExtentRow;
use cairn_state_machine::rows::object::ObjectRow;

use super::*;

fn put_if(harness: &mut Harness, bucket: BucketId, name: &str, conditions: Conditions) -> Outcome {
    let stripe = StripeId(harness.write(GATEWAY));
    let content = NewContent::Extents(vec![in_stripe(stripe, 0)]);
    let put = put_with(bucket, name, u64::from(LENGTH), content, conditions);
    harness.propose(GATEWAY, batched(stripe, vec![put])).remove(1)
}

fn one_of(tag: u8) -> Option<EtagCondition> {
    Some(EtagCondition::OneOf(vec![Etag { md5: [0xEE; 16], parts: None }, Etag { md5: [tag; 16], parts: None }]))
}

#[test]
fn conditions_are_evaluated_at_apply_time() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let absent = || Conditions { if_none_match: Some(EtagCondition::Any), ..Default::default() };
    let present = || Conditions { if_match: Some(EtagCondition::Any), ..Default::default() };
    assert_eq!(rejection(&put_if(&mut harness, bucket, "a", present())), Some(&Rejection::NoSuchKey));
    assert!(matches!(put_if(&mut harness, bucket, "a", absent()), Outcome::Put { .. }));
    let modified = harness.get::<ObjectRow>(&(bucket, key("a"))).unwrap().modified.displayed();
    assert_eq!(rejection(&put_if(&mut harness, bucket, "a", absent())), Some(&Rejection::PreconditionFailed));
    let cases = [
        (Conditions { if_match: one_of(b'a'), ..Default::default() }, true),
        (Conditions { if_match: one_of(b'x'), ..Default::default() }, false),
        (Conditions { if_none_match: one_of(b'a'), ..Default::default() }, false),
        (Conditions { if_none_match: one_of(b'x'), ..Default::default() }, true),
        (Conditions { size: Some(100), ..Default::default() }, true),
        (Conditions { size: Some(101), ..Default::default() }, false),
        (Conditions { modified: Some(WallTime(modified.0 / 1000 * 1000 + 999)), ..Default::default() }, true),
        (Conditions { modified: Some(WallTime(modified.0 + 1000)), ..Default::default() }, false),
    ];
    for (conditions, holds) in cases {
        let (mut harness, conditions) = (harness.clone(), conditions);
        let put = put_if(&mut harness.clone(), bucket, "a", conditions.clone());
        assert_eq!(rejection(&put).is_none(), holds, "{conditions:?}: {put:?}");
        let delete =
            Operation::DeleteObject { bucket, key: key("a"), version: VersionChoice::Newest, conditions, bypass: None };
        let deleted = harness.one(GATEWAY, delete);
        assert_eq!(rejection(&deleted).is_none(), holds, "{deleted:?}");
    }
    // Within one entry, the second write sees the first.
    let (one, two) = (StripeId(harness.write(GATEWAY)), StripeId(harness.write(GATEWAY)));
    let proposals = [one, two].map(|stripe| {
        let content = NewContent::Extents(vec![in_stripe(stripe, 0)]);
        let operations = batched(stripe, vec![put_with(bucket, "b", 100, content, absent())]);
        Proposal { request: Some(harness.request(GATEWAY)), operations, authors: None }
    });
    let outcomes = harness.entry(proposals.to_vec());
    assert!(matches!(outcomes[0][1], Outcome::Put { .. }));
    assert_eq!(rejection(&outcomes[1][1]), Some(&Rejection::PreconditionFailed));
}

#[test]
fn copy_shares_extents_of_its_source_version() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (_, extent) = harness.put(bucket, "a");
    let version = harness.get::<ObjectRow>(&(bucket, key("a"))).unwrap().version;
    let copy = |to: &str| {
        let source = NewContent::Shared { bucket, key: key("a"), version, range: None, at: None };
        put_with(bucket, to, 100, source, Conditions::default())
    };
    assert!(matches!(harness.one(GATEWAY, copy("b")), Outcome::Put { .. }));
    assert_eq!(harness.get::<ExtentRow>(&extent).unwrap().references, 2);
    // A copy onto itself, as used to change metadata, keeps the data.
    assert!(matches!(harness.one(GATEWAY, copy("a")), Outcome::Put { .. }));
    assert_eq!(harness.get::<ExtentRow>(&extent).unwrap().references, 2);
    assert_eq!(
        rejection(&harness.one(GATEWAY, copy("c"))),
        Some(&Rejection::Conflict),
        "the source version was replaced"
    );
    harness.one(GATEWAY, delete(bucket, "a"));
    assert_eq!(harness.get::<ExtentRow>(&extent).unwrap().references, 1);
    harness.one(GATEWAY, delete(bucket, "b"));
    assert!(harness.get::<ExtentRow>(&extent).is_none());
    assert_eq!(harness.get::<BucketLedgerRow>(&bucket).unwrap(), BucketLedgerRow::default());
}

#[test]
fn extent_may_have_exactly_the_largest_size() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let stripe = StripeId(harness.write(GATEWAY));
    let largest = cairn_core::units::EXTENT_BYTES_MAX as u32;
    let put = |length: u32| {
        let content = NewContent::Extents(vec![NewExtent { length, ..in_stripe(stripe, 0) }]);
        put_with(bucket, "large", length.into(), content, Conditions::default())
    };
    let mut operations = batched(stripe, vec![put(largest + 1), put(largest)]);
    let Operation::CreateStripe { shape, .. } = &mut operations[0] else { unreachable!() };
    (shape.chunk_bytes, shape.block_bytes) = (largest / 2 + (1 << 16), 1 << 16);
    let outcomes = harness.propose(GATEWAY, operations);
    assert!(is_malformed(&outcomes[1]) && matches!(outcomes[2], Outcome::Put { .. }), "{outcomes:?}");
}

#[test]
fn malformed_put_is_rejected() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (_, taken) = harness.put(bucket, "a");
    let stripe = StripeId(harness.write(GATEWAY));
    let with = |size, extents| put_with(bucket, "b", size, NewContent::Extents(extents), Conditions::default());
    let at = |offset, length| NewExtent { length, place: NewPlace::Stripe { stripe, offset }, ..in_stripe(stripe, 9) };
    let inline = |length| NewExtent { length, place: NewPlace::Inline(vec![0; 5].into()), ..in_stripe(stripe, 9) };
    let wrong = vec![
        with(99, vec![in_stripe(stripe, 1)]),
        with(0, vec![at(0, 0)]),
        with(100, vec![at(12_701, 100)]),
        with(100, vec![at(u64::MAX, 100)]),
        with(4, vec![inline(4)]),
        with(100, vec![NewExtent { id: taken, ..in_stripe(stripe, 1) }]),
        with(900, (0..9).map(|ordinal| in_stripe(stripe, ordinal)).collect()),
        with(200, vec![in_stripe(stripe, 1), in_stripe(stripe, 1)]),
    ];
    let count = wrong.len();
    let mut operations = wrong;
    operations.push(put_in(bucket, "right", stripe, 0));
    let outcomes = harness.propose(GATEWAY, batched(stripe, operations));
    for (at, outcome) in outcomes[1..=count].iter().enumerate() {
        assert!(is_malformed(outcome), "{at}: {outcome:?}");
    }
    assert!(matches!(outcomes[count + 1], Outcome::Put { .. }));
    let Operation::PutObject { mut attributes, .. } = put_in(bucket, "b", stripe, 0) else { unreachable!() };
    attributes.metadata = vec![("k".into(), "v".repeat(40_000))];
    attributes.size = 0;
    let oversized = Operation::PutObject {
        bucket,
        key: key("b"),
        attributes,
        content: NewContent::Extents(vec![]),
        conditions: Conditions::default(),
        session: GATEWAY,
    };
    assert!(is_malformed(&harness.one(GATEWAY, oversized)));
    let empty = put_with(bucket, "empty", 0, NewContent::Extents(vec![]), Conditions::default());
    assert!(matches!(harness.one(GATEWAY, empty), Outcome::Put { .. }));
}
