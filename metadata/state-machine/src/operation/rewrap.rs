//! The replacement of a wrapped data key, for master key rotation.

use cairn_core::{BucketId, ObjectKey, VersionId};
use minicbor::{Decode, Encode};

use crate::rows::encryption::Encryption;
use crate::rows::history::PastId;
use crate::rows::upload::UploadId;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Rewrap {
    #[n(0)]
    pub bucket: BucketId,
    #[n(1)]
    pub key: ObjectKey,
    #[n(2)]
    pub target: RewrapTarget,
    /// The expected current value.
    #[n(3)]
    pub from: Encryption,
    /// The same data key under another master key. The state machine has no key with which to verify that.
    #[n(4)]
    pub to: Encryption,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum RewrapTarget {
    #[n(0)]
    Version(#[n(0)] VersionId),
    #[n(1)]
    Upload(#[n(0)] UploadId),
    #[n(2)]
    Past(#[n(0)] PastId),
}
