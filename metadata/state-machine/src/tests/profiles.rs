//! Examples of profile operations and rows.

use cairn_core::{BucketId, ExtentId, StripeId};

use super::{Examples, placed, shape, write};
use crate::operation::{Operation, ProfileChange};
use crate::rows::config::{BucketConfig, BucketConfigRow, BucketProfile};
use crate::rows::profile::ProfileId;
use crate::rows::stripe::StripeRow;

const COLD: ProfileId = ProfileId(7);

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    let geometry = shape().geometry;
    let put = ProfileChange::Put {
        id: COLD,
        class: "COLD".into(),
        geometry,
        from: Some(geometry),
        allow_lower_redundancy: true,
    };
    let (stripe, extent) = (StripeId(write(9)), ExtentId { write: write(9), ordinal: 1 });
    let changes = [
        ("put_profile", put),
        ("profile_of_stripe", ProfileChange::SetForStripe { stripe, profile: COLD }),
        ("profile_of_extent", ProfileChange::SetForExtent { extent, stripe, profile: COLD }),
        ("reencoded", ProfileChange::Reencoded { bucket: BucketId(9 << 16), profile: COLD }),
    ];
    changes.map(|(name, change)| (name, Operation::Profile(change))).to_vec()
}

pub(super) fn rows(on: &mut impl Examples) {
    let row = StripeRow { shape: shape(), positions: placed(), profile: Some(COLD) };
    on.row("stripe_of_profile", &StripeId(write(9)), row);
    let config = BucketConfig::Profile(BucketProfile { profile: COLD, reencoded: true, allow_lower_redundancy: false });
    on.row("bucket_config_profile", &(BucketId(9 << 16), config.kind()), BucketConfigRow { config });
}
