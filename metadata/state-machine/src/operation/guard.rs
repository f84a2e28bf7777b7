//! The preconditions under which a request was authorized. The state machine applies a guarded operation only while they hold.

use cairn_core::{BucketId, LogIndex, ObjectKey};
use minicbor::{Decode, Encode};

use super::{Operation, VersionChoice};
use crate::row::write_cbor;
use crate::rows::identity::EntityId;
use crate::rows::object::ObjectRow;

/// Everything in the metadata that an authorization decision depended on.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Guard {
    /// The index of the rows from which the decision was made.
    #[n(0)]
    pub decided_at: LogIndex,
    /// The access key that signed the request, or from which its temporary credentials derive. It must still exist, and
    /// neither it nor its user may have changed after `decided_at`.
    #[n(1)]
    pub access_key: Option<String>,
    /// The bucket. It must still exist, and its access configuration must not have changed after `decided_at`.
    #[n(2)]
    pub bucket: Option<BucketId>,
    /// The object in that bucket, if the decision read one.
    #[n(3)]
    pub object: Option<Box<ObjectGuard>>,
    /// The accounts whose policies the decision read, and the entities that the operation was derived from. They must still
    /// exist, and must not have changed after `decided_at`.
    #[n(4)]
    pub entities: Vec<EntityId>,
}

/// The attributes of an object version that an authorization decision depended on.
///
/// The attributes are compared instead of the version id for two reasons. An ACL or a tag can change without a new version,
/// and a request for a key that is overwritten continuously would otherwise never commit.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ObjectGuard {
    #[n(0)]
    pub key: ObjectKey,
    #[n(1)]
    pub version: VersionChoice,
    /// Whether the decision depended on the tags, in addition to the ACL.
    #[n(2)]
    pub with_tags: bool,
    #[cbor(n(3), with = "minicbor::bytes")]
    digest: [u8; 32],
}

impl ObjectGuard {
    pub fn new(key: ObjectKey, version: VersionChoice, with_tags: bool, row: Option<&ObjectRow>) -> Self {
        Self { key, version, with_tags, digest: digest(row, with_tags) }
    }

    /// Whether the decision is also valid for `row`.
    pub fn matches(&self, row: Option<&ObjectRow>) -> bool {
        self.digest == digest(row, self.with_tags)
    }
}

/// Hashes the ACL and, with `with_tags`, the tags. A delete marker hashes like an absent object.
fn digest(row: Option<&ObjectRow>, with_tags: bool) -> [u8; 32] {
    let attributes = row.and_then(ObjectRow::object).map(|(attributes, _)| attributes);
    let relevant = attributes.map(|attributes| (&attributes.acl, attributes.tags.as_ref().filter(|_| with_tags)));
    let mut bytes = Vec::new();
    write_cbor(&relevant, &mut bytes);
    blake3::hash(&bytes).into()
}

impl Guard {
    pub fn protect(self, operation: Operation) -> Operation {
        Operation::Guarded(self, Box::new(operation))
    }

    /// An upper bound of its encoded size.
    pub fn weight(&self) -> usize {
        let object = self.object.as_ref().map_or(0, |object| 64 + object.key.as_str().len());
        32 + self.access_key.as_ref().map_or(0, String::len) + object + 9 * self.entities.len()
    }
}

impl Operation {
    pub fn unguarded(&self) -> &Self {
        match self {
            Self::Guarded(_, operation) => operation,
            operation => operation,
        }
    }
}
