//! Examples of profile operations and rows.

use cairn_core::{
    BucketId, DriveId, ExtentId, FailureDomain, LogIndex, NodeId, ObjectKey, StripeId, VersionId, WallTime,
};
use cairn_state_machine::operation::{Operation, ProfileChange};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, BucketProfile};
use cairn_state_machine::rows::lifecycle::{LifecycleRule, Transition, TransitionTime};
use cairn_state_machine::rows::profile::{ProfileId, ProfileLedgerRow, ProfileRow};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};

use super::{Examples, placed, shape, write};

const COLD: ProfileId = ProfileId(7);

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    let geometry = shape().geometry;
    let put = ProfileChange::Put {
        id: COLD,
        class: "COLD".into(),
        geometry,
        from: Some(geometry),
        allow_lower_redundancy: true,
        domain: None,
    };
    let put_for_nodes = ProfileChange::Put {
        id: COLD,
        class: "COLD".into(),
        geometry,
        from: None,
        allow_lower_redundancy: false,
        domain: Some(FailureDomain::Node),
    };
    let (stripe, extent) = (StripeId(write(9)), ExtentId { write: write(9), ordinal: 1 });
    let (key, version) = (ObjectKey::new("k").unwrap(), VersionId { index: LogIndex(12), ordinal: 1 });
    let changes = [
        ("put_profile", put),
        ("put_profile_for_nodes", put_for_nodes),
        ("profile_of_stripe", ProfileChange::SetForStripe { stripe, profile: COLD }),
        ("profile_of_extent", ProfileChange::SetForExtent { extent, stripe, profile: COLD }),
        ("reencoded", ProfileChange::Reencoded { bucket: BucketId(9 << 16), profile: COLD }),
        ("set_drive_class", ProfileChange::SetDriveClass { drive: DriveId(1), drive_class: Some("hdd".into()) }),
        ("set_profile_drives", ProfileChange::SetDrives { class: "COLD".into(), drive_class: Some("hdd".into()) }),
        ("transition", ProfileChange::Transition { bucket: BucketId(9 << 16), key, version, profile: COLD }),
    ];
    changes.map(|(name, change)| (name, Operation::Profile(change))).to_vec()
}

pub(super) fn rows(on: &mut impl Examples) {
    let row = StripeRow { shape: shape(), positions: placed(), profile: Some(COLD) };
    on.row("stripe_of_profile", &StripeId(write(9)), row);
    let config = BucketConfig::Profile(BucketProfile { profile: COLD, reencoded: true, allow_lower_redundancy: false });
    on.row("bucket_config_profile", &(BucketId(9 << 16), config.kind()), BucketConfigRow { config });
    let hdd = Some("hdd".to_owned());
    on.row(
        "profile_on_drives",
        &COLD,
        ProfileRow {
            class: "COLD".into(),
            geometry: shape().geometry,
            drive_class: hdd.clone(),
            remote: None,
            domain: None,
            is_domain_inferred: None,
        },
    );
    let (domain, is_domain_inferred) = (Some(FailureDomain::Zone), Some(true));
    on.row(
        "profile_for_zones",
        &COLD,
        ProfileRow { domain, is_domain_inferred, ..ProfileRow::new("COLD", shape().geometry) },
    );
    on.row("profile_ledger", &COLD, ProfileLedgerRow { stripes: 2, bytes: 49_152 });
    let (state, since, changed, label) = (DriveState::Active, LogIndex(8), WallTime(3), "/mnt/b".into());
    on.row(
        "drive_of_class",
        &DriveId(2),
        DriveRow { node: NodeId(10), weight: 1, state, since, changed, label, class: hdd },
    );
    let noncurrent = TransitionTime::Noncurrent { days: 3, newer_versions: Some(2) };
    let times = [TransitionTime::Days(30), TransitionTime::Date(WallTime(86_400_000)), noncurrent];
    let transitions = Some(times.map(|time| Transition { class: "COLD".into(), time, bytes_min: 131_072 }).into());
    let config =
        BucketConfig::Lifecycle(vec![LifecycleRule { transitions, ..super::lifecycle::lifecycle().remove(0) }]);
    on.row("bucket_config_transitions", &(BucketId(9 << 16), config.kind()), BucketConfigRow { config });
}
