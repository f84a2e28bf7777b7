//! Version selectors and preconditions of conditional requests.

use cairn_core::{VersionId, WallTime};
use minicbor::{Decode, Encode};

use crate::rows::object::Etag;
use crate::rows::replication::Stamp;

/// Preconditions on a version. They are evaluated when the operation is applied, which makes conditional writes atomic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Conditions {
    /// `If-Match`.
    #[n(0)]
    pub if_match: Option<EtagCondition>,
    /// `If-None-Match`.
    #[n(1)]
    pub if_none_match: Option<EtagCondition>,
    /// `x-amz-if-match-size`.
    #[n(2)]
    pub size: Option<u64>,
    /// `x-amz-if-match-last-modified-time`, to the second.
    #[n(3)]
    pub modified: Option<WallTime>,
    /// The exact [revision](crate::rows::object::ObjectRow::revision).
    #[n(4)]
    pub revision: Option<VersionId>,
    /// Marks the new version or the delete as a replica. It is rejected with `Superseded` if the key's newest version, which
    /// may be a delete marker, has a greater stamp. Only a source of release 0.2.0 sends one.
    #[n(5)]
    pub replica: Option<Stamp>,
}

impl Conditions {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The ETags that a precondition matches.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum EtagCondition {
    /// `*`: any existing object.
    #[n(0)]
    Any,
    #[n(1)]
    OneOf(#[n(0)] Vec<Etag>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum VersionChoice {
    /// In a versioned bucket, deleting `Newest` adds a delete marker.
    #[n(0)]
    Newest,
    /// The S3 null version.
    #[n(1)]
    Null,
    #[n(2)]
    Exactly(#[n(0)] VersionId),
}
