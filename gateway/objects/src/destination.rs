//! What bytes are stored for: to be an object, or a part of one.

use std::sync::Arc;

use cairn_core::{BucketId, DataKey, ObjectKey, SessionId};
use cairn_state_machine::FUNCTION_NEVER_RAISED;
use cairn_state_machine::operation::{Conditions, Guard, NewContent, Operation};
use cairn_state_machine::rows::acl::Acl;
use cairn_state_machine::rows::object::{Attributes, Checksum, Etag};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::upload::UploadId;
use futures::future::BoxFuture;

use crate::error::ObjectError;

/// Where bytes go: known before they come.
#[derive(Debug, Clone)]
pub struct Destination {
    /// The bucket.
    pub bucket: BucketId,
    /// The key.
    pub key: ObjectKey,
    /// The profile that was asked for.
    pub profile: ProfileId,
    /// The number of the part, for a part of an upload.
    pub part: Option<u16>,
    /// What they are encrypted with on their way; none lie there as they came.
    pub cipher: Option<DataKey>,
    /// About how many bytes their operation takes in the log beside the key and what every operation takes.
    pub weight: usize,
    /// The precondition of their operation.
    pub guard: Guard,
    /// The new object's ACL, which depends on the same bucket configuration as the guard. Parts have none.
    pub acl: Option<Acl>,
}

/// The caller's authorization of a write (ADR 0055).
///
/// The state machine refuses a write whose [`Guard`] is stale. The store then calls this trait and repeats the commit, without
/// receiving the body again.
pub trait Reauthorize: Send {
    /// Authorizes the write again, and updates the guard and the ACL of its destination.
    fn reauthorize<'a>(&'a mut self, to: &'a mut Destination) -> BoxFuture<'a, Result<(), ObjectError>>;
    /// Returns a copy for a commit that may outlive its caller.
    fn to_boxed(&self) -> Box<dyn Reauthorize>;
}

/// Says what they are there, from their length, ETag and checksum.
pub type EntryBuilder = Arc<dyn Fn(u64, Etag, Option<Checksum>) -> NewEntry + Send + Sync>;

/// What they are there: known when they have come.
#[expect(
    clippy::large_enum_variant,
    reason = "the large one is the common one; a box would cost each PUT one more allocation"
)]
#[derive(Debug, Clone)]
pub enum NewEntry {
    /// An object.
    Object {
        /// What it is.
        attributes: Attributes,
        /// What must hold.
        conditions: Conditions,
    },
    /// A part of an upload.
    Part {
        /// The upload.
        upload: UploadId,
        /// The part's number.
        number: u16,
        /// How many bytes.
        size: u64,
        /// What clients compare.
        md5: [u8; 16],
        /// The checksum that was verified.
        checksum: Option<Checksum>,
    },
}

impl NewEntry {
    /// The first version of the state machine's function that knows it.
    pub fn since(&self) -> u8 {
        match self {
            Self::Object { attributes, .. } => attributes.since(),
            Self::Part { checksum, .. } => {
                checksum.as_ref().map_or(FUNCTION_NEVER_RAISED, |checksum| checksum.kind.since())
            }
        }
    }

    /// What makes it so.
    pub fn operation(self, to: Destination, content: NewContent, session: SessionId) -> Operation {
        let Destination { bucket, key, guard, acl, .. } = to;
        guard.protect(match self {
            Self::Object { attributes, conditions } => {
                let attributes = Attributes { acl, ..attributes };
                Operation::PutObject { bucket, key, attributes, content, conditions, session }
            }
            Self::Part { upload, number, size, md5, checksum } => {
                Operation::PutPart { bucket, key, upload, number, size, md5, checksum, content, session }
            }
        })
    }
}
