//! The content that a write commits: new extents, a pending manifest, or a reference to an existing version.

use cairn_core::frames::Frames;
use cairn_core::{BucketId, ExtentId, LogIndex, ObjectKey, StripeId, VersionId};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

#[cfg(doc)]
use super::Operation;
use crate::rows::manifest::ManifestId;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NewExtent {
    #[n(0)]
    pub id: ExtentId,
    /// The stored length.
    #[n(1)]
    pub length: u32,
    #[n(2)]
    pub place: NewPlace,
    /// `None` if the extent is not compressed.
    #[n(3)]
    pub frames: Option<Frames>,
}

/// Where the data of a new extent is stored.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum NewPlace {
    /// In the operation itself, and afterwards in the extent's row.
    #[n(0)]
    Inline(#[n(0)] ByteVec),
    /// In a stripe created earlier in the same proposal.
    #[n(1)]
    Stripe {
        #[n(0)]
        stripe: StripeId,
        /// The offset in the stripe's data.
        #[n(1)]
        offset: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum NewContent {
    /// New extents in object order, each used in full. Empty for an empty object.
    #[n(0)]
    Extents(#[n(0)] Vec<NewExtent>),
    /// A pending manifest built by this session.
    #[n(1)]
    Manifest(#[n(0)] ManifestId),
    /// The extents of an existing version, for a copy. The source is resolved when the operation is applied.
    #[n(2)]
    Shared {
        #[n(0)]
        bucket: BucketId,
        #[n(1)]
        key: ObjectKey,
        /// The operation is rejected if this version no longer exists.
        #[n(2)]
        version: VersionId,
        /// `None` copies the whole version. A range must fit in a version's row; use [`Operation::AddSharedPage`] for
        /// longer ones.
        #[n(3)]
        range: Option<ByteRange>,
        /// If set, the version is looked up in the bucket's history at this index, which must still be readable.
        #[n(4)]
        at: Option<LogIndex>,
    },
}

/// A non-empty byte range of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ByteRange {
    #[n(0)]
    pub from: u64,
    #[n(1)]
    pub length: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct CompletedPart {
    #[n(0)]
    pub number: u16,
    /// The part version that the proposer read. It changes if the part is uploaded again.
    #[n(1)]
    pub version: VersionId,
}
