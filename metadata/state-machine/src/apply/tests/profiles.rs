//! Profiles change by compare-and-set, and lowering redundancy requires confirmation.

use super::*;
use crate::operation::ProfileChange;
use crate::rows::config::{BucketConfig, BucketConfigRow, BucketProfile, ConfigKind};
use crate::rows::profile::{ProfileId, ProfileRow};
use crate::rows::stripe::StripeRow;

const NARROW: ProfileId = ProfileId(1);

fn profile(id: ProfileId, class: &str, geometry: &str, from: Option<&str>, lowers: bool) -> Operation {
    let (geometry, from) = (geometry.parse().unwrap(), from.map(|from| from.parse().unwrap()));
    Operation::Profile(ProfileChange::Put { id, class: class.into(), geometry, from, lowers })
}

fn is_malformed(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Refused(Refusal::Malformed { .. }))
}

#[test]
fn profiles_are_added_and_changed_by_compare_and_set() {
    let (mut lab, _) = Lab::formed();
    let standard = lab.get::<ProfileRow>(&ProfileId::STANDARD).unwrap().geometry.to_string();
    assert_eq!(lab.one(GATE, profile(NARROW, "NARROW", "2+2", None, false)), Outcome::Done);
    assert_eq!(lab.one(GATE, profile(NARROW, "NARROW", "2+2", None, false)), Outcome::Refused(Refusal::Changed));
    assert_eq!(lab.one(GATE, profile(ProfileId(2), "NARROW", "2+1", None, false)), Outcome::Refused(Refusal::Changed));
    assert_eq!(lab.one(GATE, profile(NARROW, "NARROW", "3+2", Some("4+2"), false)), Outcome::Refused(Refusal::Changed));
    assert!(
        is_malformed(&lab.one(GATE, profile(NARROW, "WIDE", "3+2", Some("2+2"), false))),
        "the class name is immutable"
    );
    for class in ["", "narrow", "A B"] {
        assert!(is_malformed(&lab.one(GATE, profile(ProfileId(3), class, "2+2", None, false))), "{class:?}");
    }
    // Lower redundancy requires confirmation.
    assert!(is_malformed(&lab.one(GATE, profile(NARROW, "NARROW", "3+1", Some("2+2"), false))));
    assert_eq!(lab.one(GATE, profile(NARROW, "NARROW", "3+1", Some("2+2"), true)), Outcome::Done);
    let other = if standard == "2+2" { "3+2" } else { "2+2" };
    assert_eq!(lab.one(GATE, profile(ProfileId::STANDARD, "STANDARD", other, Some(&standard), true)), Outcome::Done);
    assert_eq!(lab.get::<ProfileRow>(&ProfileId::STANDARD).unwrap().geometry.to_string(), other);
}

#[test]
fn bucket_profile_is_assigned_and_marked_reencoded() {
    let (mut lab, bucket) = Lab::formed();
    let give = |profile, lowers| Operation::PutBucketConfig {
        id: bucket,
        config: BucketConfig::Profile(BucketProfile { profile, recoded: false, lowers }),
    };
    assert!(matches!(lab.one(GATE, give(NARROW, false)), Outcome::Refused(Refusal::Unknown { .. })));
    let m = lab.get::<ProfileRow>(&ProfileId::STANDARD).unwrap().geometry.m();
    assert_eq!(lab.one(GATE, profile(NARROW, "NARROW", &format!("1+{m}"), None, false)), Outcome::Done);
    assert_eq!(lab.one(GATE, give(NARROW, false)), Outcome::Done);
    let recoded = |profile| Operation::Profile(ProfileChange::Recoded { bucket, profile });
    assert_eq!(lab.one(GATE, recoded(ProfileId::STANDARD)), Outcome::Refused(Refusal::Changed));
    assert_eq!(lab.one(GATE, recoded(NARROW)), Outcome::Done);
    let row = lab.get::<BucketConfigRow>(&(bucket, ConfigKind::Profile)).unwrap();
    let BucketConfig::Profile(now) = row.config else { panic!("{row:?}") };
    assert!(now.recoded && now.profile == NARROW);
    // Lower redundancy requires confirmation.
    if m > 0 {
        let less = format!("1+{}", m - 1);
        assert_eq!(lab.one(GATE, profile(ProfileId(2), "LESS", &less, None, false)), Outcome::Done);
        assert!(is_malformed(&lab.one(GATE, give(ProfileId(2), false))));
        assert_eq!(lab.one(GATE, give(ProfileId(2), true)), Outcome::Done);
    }
    assert_eq!(lab.one(GATE, Operation::DeleteBucket { id: bucket }), Outcome::Done);
    assert!(lab.get::<BucketConfigRow>(&(bucket, ConfigKind::Profile)).is_none(), "it is deleted with the bucket");
}

#[test]
fn profile_of_finalized_stripe_cannot_be_set() {
    let (mut lab, bucket) = Lab::formed();
    let (stripe, extent) = lab.put(bucket, "a");
    assert_eq!(lab.get::<StripeRow>(&stripe).unwrap().profile(), ProfileId::STANDARD);
    let of_stripe = ProfileChange::OfStripe { stripe, profile: ProfileId::STANDARD };
    let of_extent = ProfileChange::OfExtent { extent, stripe, profile: ProfileId::STANDARD };
    for change in [of_stripe, of_extent] {
        assert!(is_malformed(&lab.one(GATE, Operation::Profile(change))));
    }
}
