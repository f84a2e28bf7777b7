//! Profiles change by compare-and-set, and lowering redundancy requires confirmation.

use cairn_core::FailureDomain;
use cairn_state_machine::batch::{RELEASE_0_4_VERSION, RELEASE_0_5_VERSION};
use cairn_state_machine::operation::{NewDrive, ProfileChange};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, BucketProfile, ConfigKind};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::stripe::StripeRow;

use super::*;

const NARROW: ProfileId = ProfileId(1);

pub(super) fn profile(
    id: ProfileId,
    class: &str,
    geometry: &str,
    from: Option<&str>,
    allow_lower_redundancy: bool,
) -> Operation {
    let (geometry, from) = (geometry.parse().unwrap(), from.map(|from| from.parse().unwrap()));
    Operation::Profile(ProfileChange::Put {
        id,
        class: class.into(),
        geometry,
        from,
        allow_lower_redundancy,
        domain: None,
    })
}

#[test]
fn profiles_are_added_and_changed_by_compare_and_set() {
    let (mut harness, _) = Harness::bootstrapped();
    let standard = harness.get::<ProfileRow>(&ProfileId::STANDARD).unwrap().geometry.to_string();
    assert_eq!(harness.one(GATEWAY, profile(NARROW, "NARROW", "2+2", None, false)), Outcome::Done);
    assert_eq!(
        harness.one(GATEWAY, profile(NARROW, "NARROW", "2+2", None, false)),
        Outcome::Rejected(Rejection::Conflict)
    );
    assert_eq!(
        harness.one(GATEWAY, profile(ProfileId(2), "NARROW", "2+1", None, false)),
        Outcome::Rejected(Rejection::Conflict)
    );
    assert_eq!(
        harness.one(GATEWAY, profile(NARROW, "NARROW", "3+2", Some("4+2"), false)),
        Outcome::Rejected(Rejection::Conflict)
    );
    assert!(
        is_malformed(&harness.one(GATEWAY, profile(NARROW, "WIDE", "3+2", Some("2+2"), false))),
        "the class name is immutable"
    );
    for class in ["", "narrow", "A B"] {
        assert!(is_malformed(&harness.one(GATEWAY, profile(ProfileId(3), class, "2+2", None, false))), "{class:?}");
    }
    // Lower redundancy requires confirmation.
    assert!(is_malformed(&harness.one(GATEWAY, profile(NARROW, "NARROW", "3+1", Some("2+2"), false))));
    assert_eq!(harness.one(GATEWAY, profile(NARROW, "NARROW", "3+1", Some("2+2"), true)), Outcome::Done);
    let other = if standard == "2+2" { "3+2" } else { "2+2" };
    assert_eq!(
        harness.one(GATEWAY, profile(ProfileId::STANDARD, "STANDARD", other, Some(&standard), true)),
        Outcome::Done
    );
    assert_eq!(harness.get::<ProfileRow>(&ProfileId::STANDARD).unwrap().geometry.to_string(), other);
}

#[test]
fn local_reconstruction_code_counts_its_guaranteed_tolerance() {
    let (mut harness, _) = Harness::bootstrapped();
    let wide = |geometry, from, confirmed| profile(ProfileId(1), "WIDE", geometry, from, confirmed);
    assert_eq!(harness.one(GATEWAY, wide("12+4", None, false)), Outcome::Done);
    assert!(is_malformed(&harness.one(GATEWAY, wide("12+2+2", Some("12+4"), false))));
    assert_eq!(harness.one(GATEWAY, wide("12+2+2", Some("12+4"), true)), Outcome::Done);
    assert_eq!(harness.one(GATEWAY, wide("12+3", Some("12+2+2"), false)), Outcome::Done);
}

#[test]
fn bucket_profile_is_assigned_and_marked_reencoded() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let assign = |profile, allow_lower_redundancy| Operation::PutBucketConfig {
        id: bucket,
        config: BucketConfig::Profile(BucketProfile { profile, reencoded: false, allow_lower_redundancy }),
    };
    assert!(matches!(harness.one(GATEWAY, assign(NARROW, false)), Outcome::Rejected(Rejection::Unknown { .. })));
    let m = harness.get::<ProfileRow>(&ProfileId::STANDARD).unwrap().geometry.tolerance();
    assert_eq!(harness.one(GATEWAY, profile(NARROW, "NARROW", &format!("1+{m}"), None, false)), Outcome::Done);
    assert_eq!(harness.one(GATEWAY, assign(NARROW, false)), Outcome::Done);
    let reencoded = |profile| Operation::Profile(ProfileChange::Reencoded { bucket, profile });
    assert_eq!(harness.one(GATEWAY, reencoded(ProfileId::STANDARD)), Outcome::Rejected(Rejection::Conflict));
    assert_eq!(harness.one(GATEWAY, reencoded(NARROW)), Outcome::Done);
    let row = harness.get::<BucketConfigRow>(&(bucket, ConfigKind::Profile)).unwrap();
    let BucketConfig::Profile(now) = row.config else { panic!("{row:?}") };
    assert!(now.reencoded && now.profile == NARROW);
    // Lower redundancy requires confirmation.
    if m > 0 {
        let less = format!("1+{}", m - 1);
        assert_eq!(harness.one(GATEWAY, profile(ProfileId(2), "LESS", &less, None, false)), Outcome::Done);
        assert!(is_malformed(&harness.one(GATEWAY, assign(ProfileId(2), false))));
        assert_eq!(harness.one(GATEWAY, assign(ProfileId(2), true)), Outcome::Done);
    }
    assert_eq!(harness.one(GATEWAY, Operation::DeleteBucket { id: bucket }), Outcome::Done);
    assert!(harness.get::<BucketConfigRow>(&(bucket, ConfigKind::Profile)).is_none(), "it is deleted with the bucket");
}

#[test]
fn profile_of_finalized_stripe_cannot_be_set() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (stripe, extent) = harness.put(bucket, "a");
    assert_eq!(harness.get::<StripeRow>(&stripe).unwrap().profile(), ProfileId::STANDARD);
    let of_stripe = ProfileChange::SetForStripe { stripe, profile: ProfileId::STANDARD };
    let of_extent = ProfileChange::SetForExtent { extent, stripe, profile: ProfileId::STANDARD };
    for change in [of_stripe, of_extent] {
        assert!(is_malformed(&harness.one(GATEWAY, Operation::Profile(change))));
    }
}

#[test]
fn drive_classes_are_validated_and_survive_a_geometry_change() {
    let (mut harness, _) = Harness::bootstrapped();
    let of_drive =
        |drive, name: &str| ProfileChange::SetDriveClass { drive: DriveId(drive), drive_class: Some(name.into()) };
    let of_profile =
        |class: &str, name: &str| ProfileChange::SetDrives { class: class.into(), drive_class: Some(name.into()) };
    let mut apply = |change| harness.one(GATEWAY, Operation::Profile(change));
    for name in ["", "HDD", "a b", &"a".repeat(65)] {
        assert!(
            is_malformed(&apply(of_drive(1, name))) && is_malformed(&apply(of_profile("STANDARD", name))),
            "{name:?}"
        );
    }
    for change in [of_drive(999, "hdd"), of_profile("NARROW", "hdd")] {
        assert!(matches!(apply(change), Outcome::Rejected(Rejection::Unknown { .. })));
    }
    for operation in [
        profile(NARROW, "NARROW", "2+2", None, false),
        Operation::Profile(of_profile("NARROW", "hdd")),
        profile(NARROW, "NARROW", "3+2", Some("2+2"), false),
    ] {
        assert_eq!(harness.one(GATEWAY, operation), Outcome::Done);
    }
    assert_eq!(harness.get::<ProfileRow>(&NARROW).unwrap().drive_class.as_deref(), Some("hdd"));
}

/// A cluster without a bucket, whose first node has six drives and whose others have these numbers.
fn cluster(machine_version: u8, others: &[u64]) -> Harness {
    let mut harness = Harness { machine_version, ..Harness::empty() };
    assert_eq!(harness.without_session(bootstrap()), Outcome::Done);
    for (node, &count) in (1..).zip(others) {
        let drive = |number| NewDrive { id: DriveId(100 * node + number), weight: 1, label: String::new() };
        let drives = (0..count).map(drive).collect();
        let register = Operation::RegisterNode { node: NodeId(100 * node), zone: String::new(), drives };
        assert_eq!(harness.without_session(register), Outcome::Done);
    }
    harness
}

fn standard_of(harness: &Harness) -> (String, Option<FailureDomain>, Option<bool>) {
    let row = harness.get::<ProfileRow>(&ProfileId::STANDARD).unwrap();
    (row.geometry.to_string(), row.domain, row.is_domain_inferred)
}

#[test]
fn default_survives_a_node_only_from_version_14() {
    assert_eq!(standard_of(&cluster(RELEASE_0_4_VERSION, &[2, 2, 2])), ("8+4".into(), None, None));
    assert_eq!(standard_of(&cluster(RELEASE_0_5_VERSION, &[2, 2, 2])), ("6+3".into(), Some(FailureDomain::Node), None));
}

#[test]
fn upgrade_stores_the_domain_that_each_profile_survives_and_changes_no_geometry() {
    for (others, domain) in [(&[6, 6][..], FailureDomain::Node), (&[2, 2, 2], FailureDomain::Drive)] {
        let mut harness = Harness { machine_version: RELEASE_0_5_VERSION, ..cluster(RELEASE_0_4_VERSION, others) };
        assert_eq!(harness.without_session(Operation::UpgradeStateMachine { to: RELEASE_0_5_VERSION }), Outcome::Done);
        assert_eq!(standard_of(&harness), ("8+4".into(), Some(domain), Some(true)));
    }
}

#[test]
fn bucket_needs_confirmation_for_a_profile_with_a_smaller_failure_domain() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let geometry = harness.get::<ProfileRow>(&ProfileId::STANDARD).unwrap().geometry;
    let profiles = [
        (ProfileId::STANDARD, "STANDARD", Some(geometry), FailureDomain::Node),
        (NARROW, "NARROW", None, FailureDomain::Drive),
    ];
    for (id, class, from, domain) in profiles {
        let (class, domain) = (class.into(), Some(domain));
        let change = ProfileChange::Put { id, class, geometry, from, allow_lower_redundancy: true, domain };
        assert_eq!(harness.one(GATEWAY, Operation::Profile(change)), Outcome::Done);
    }
    let assign = |allow_lower_redundancy| Operation::PutBucketConfig {
        id: bucket,
        config: BucketConfig::Profile(BucketProfile { profile: NARROW, reencoded: false, allow_lower_redundancy }),
    };
    assert!(is_malformed(&harness.one(GATEWAY, assign(false))));
    assert_eq!(harness.one(GATEWAY, assign(true)), Outcome::Done);
}

#[test]
fn smaller_failure_domain_needs_confirmation() {
    let (mut harness, _) = Harness::bootstrapped();
    let geometry = harness.get::<ProfileRow>(&ProfileId::STANDARD).unwrap().geometry;
    let put = |domain, allow_lower_redundancy| {
        let (id, class, from) = (ProfileId::STANDARD, "STANDARD".into(), Some(geometry));
        Operation::Profile(ProfileChange::Put {
            id,
            class,
            geometry,
            from,
            allow_lower_redundancy,
            domain: Some(domain),
        })
    };
    assert_eq!(put(FailureDomain::Node, false).min_version(), RELEASE_0_5_VERSION);
    assert_eq!(harness.one(GATEWAY, put(FailureDomain::Zone, false)), Outcome::Done);
    assert!(is_malformed(&harness.one(GATEWAY, put(FailureDomain::Node, false))));
    assert_eq!(harness.one(GATEWAY, put(FailureDomain::Node, true)), Outcome::Done);
    assert_eq!(standard_of(&harness).1, Some(FailureDomain::Node));
}
