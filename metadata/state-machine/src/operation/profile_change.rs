//! Operations that define profiles and assign them to stored data.

use cairn_core::{BucketId, DriveId, ExtentId, FailureDomain, Geometry, ObjectKey, StripeId, VersionId};
use minicbor::{Decode, Encode};

use crate::rows::profile::ProfileId;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ProfileChange {
    /// Adds a profile or changes its geometry. Existing data keeps its geometry until it is re-encoded.
    #[n(0)]
    Put {
        #[n(0)]
        id: ProfileId,
        #[n(1)]
        class: String,
        #[n(2)]
        geometry: Geometry,
        /// The expected current geometry; `None` for a new profile.
        #[n(3)]
        from: Option<Geometry>,
        /// Confirms that the new geometry may tolerate fewer failures. Without it, such a change is rejected.
        #[n(4)]
        allow_lower_redundancy: bool,
        /// The failure domain that the profile survives, from version 14. With `None` it stays as it is.
        #[n(5)]
        domain: Option<FailureDomain>,
    },
    /// Sets the profile of a stripe created earlier in the same proposal. The default is STANDARD.
    #[n(1)]
    SetForStripe {
        #[n(0)]
        stripe: StripeId,
        #[n(1)]
        profile: ProfileId,
    },
    /// Sets the profile of an extent. A re-encode proposes this after `MoveExtent`.
    #[n(2)]
    SetForExtent {
        #[n(0)]
        extent: ExtentId,
        /// The target stripe of the move. The operation is rejected if the extent is elsewhere.
        #[n(1)]
        stripe: StripeId,
        #[n(2)]
        profile: ProfileId,
    },
    /// Records that all data in a bucket has been re-encoded to the bucket's profile.
    #[n(3)]
    Reencoded {
        #[n(0)]
        bucket: BucketId,
        /// The bucket's expected current profile.
        #[n(1)]
        profile: ProfileId,
    },
    /// Sets or removes the class of a drive. Its chunks stay until they are rebalanced.
    #[n(4)]
    SetDriveClass {
        #[n(0)]
        drive: DriveId,
        #[n(1)]
        drive_class: Option<String>,
    },
    /// Confines the profile of a storage class to a class of drives, or with `None` lets it use all.
    #[n(5)]
    SetDrives {
        #[n(0)]
        class: String,
        #[n(1)]
        drive_class: Option<String>,
    },
    /// Changes the storage class of a version whose extents have been moved to that profile. Nothing else in the row changes,
    /// and neither history nor the change feed records it.
    #[n(6)]
    Transition {
        #[n(0)]
        bucket: BucketId,
        #[n(1)]
        key: ObjectKey,
        #[n(2)]
        version: VersionId,
        #[n(3)]
        profile: ProfileId,
    },
    /// Defines a storage class whose data is only at the location of the external backup.
    #[n(7)]
    AddRemote {
        #[n(0)]
        id: ProfileId,
        #[n(1)]
        class: String,
    },
    /// Like [`Self::Transition`], but to one of the [instant access classes](crate::rows::profile::INSTANT_ACCESS_CLASSES) that has no
    /// profile. The version keeps its profile.
    #[n(8)]
    RenameClass {
        #[n(0)]
        bucket: BucketId,
        #[n(1)]
        key: ObjectKey,
        #[n(2)]
        version: VersionId,
        #[n(3)]
        class: String,
    },
}
