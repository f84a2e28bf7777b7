//! Operations about profiles: what a storage class asks for, and what was written for which.

use cairn_core::{BucketId, ExtentId, Geometry, StripeId};
use minicbor::{Decode, Encode};

use crate::rows::profile::ProfileId;

/// One change. Each is an operation of its own, with its own outcome.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ProfileChange {
    /// Adds a profile, or changes what one asks for from now on. What was written before stays as it is until it is re-encoded.
    #[n(0)]
    Put {
        /// Which one.
        #[n(0)]
        id: ProfileId,
        /// The storage class that clients name.
        #[n(1)]
        class: String,
        /// What it is to ask for.
        #[n(2)]
        geometry: Geometry,
        /// What it must ask for now; none where it is new.
        #[n(3)]
        from: Option<Geometry>,
        /// That it may survive fewer losses than until now: somebody has seen what that means. Refused without.
        #[n(4)]
        lowers: bool,
    },
    /// Says for which profile a stripe was made, where that is not STANDARD. The stripe was made earlier in the same proposal.
    #[n(1)]
    OfStripe {
        /// Which stripe.
        #[n(0)]
        stripe: StripeId,
        /// The profile.
        #[n(1)]
        profile: ProfileId,
    },
    /// Says what is asked for an extent from now on: what a re-encoding commits behind its move.
    #[n(2)]
    OfExtent {
        /// Which extent.
        #[n(0)]
        extent: ExtentId,
        /// The stripe that it was moved to, made earlier in the same proposal. Refused where it is elsewhere.
        #[n(1)]
        stripe: StripeId,
        /// The profile.
        #[n(2)]
        profile: ProfileId,
    },
    /// Everything in a bucket has the profile that the bucket has now.
    #[n(3)]
    Recoded {
        /// Which bucket.
        #[n(0)]
        bucket: BucketId,
        /// The profile that it must still have.
        #[n(1)]
        profile: ProfileId,
    },
}
