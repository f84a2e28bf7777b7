//! The destination of a write, and the metadata entry (object or part) that the write creates.

use std::sync::Arc;

use cairn_core::{BucketId, DataKey, ObjectKey, SessionId};
use cairn_state_machine::operation::{Conditions, Guard, Import, NewContent, Operation};
use cairn_state_machine::rows::acl::Acl;
use cairn_state_machine::rows::object::{Attributes, Checksum, Etag};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::upload::UploadId;
use futures::future::BoxFuture;

use crate::encryption::digests::DigestKey;
use crate::error::ObjectError;

/// The parameters of a write that are known before its body arrives.
#[derive(Debug, Clone)]
pub struct Destination {
    pub bucket: BucketId,
    pub key: ObjectKey,
    pub profile: ProfileId,
    pub part: Option<u16>,
    /// The data key, or `None` to store plaintext.
    pub cipher: Option<DataKey>,
    /// The approximate size of the operation in the log, excluding the key and the fixed overhead.
    pub weight: usize,
    pub guard: Guard,
    /// The new object's ACL, which depends on the same bucket configuration as the guard. Parts have none.
    pub acl: Option<Acl>,
}

impl Destination {
    /// Returns the ETag and checksum as they are stored: encrypted if the object is, and otherwise unchanged.
    pub(crate) fn stored_digests(&self, etag: Etag, checksum: Option<Checksum>) -> (Etag, Option<Checksum>) {
        let Some(key) = self.cipher.as_ref().map(DigestKey::derive) else { return (etag, checksum) };
        (key.encrypt_etag(etag), checksum.map(|checksum| key.encrypt_checksum(checksum)))
    }
}

/// The caller's authorization of a write (ADR 0055).
///
/// The state machine refuses a write whose [`Guard`] is stale. The store then calls this trait and repeats the commit, without
/// receiving the body again.
pub trait Reauthorize: Send {
    /// Authorizes the write again from current rows, and updates `plan`. A [provisional](Self::is_plan_provisional) plan may be
    /// replaced entirely; otherwise only its guard and ACL may change. Implementations must fail after a bounded number of calls.
    fn reauthorize<'a>(&'a mut self, plan: &'a mut WritePlan) -> BoxFuture<'a, Result<(), ObjectError>>;
    /// Returns a copy for a commit that may outlive its caller.
    fn to_boxed(&self) -> Box<dyn Reauthorize>;
    /// Whether the `WritePlan` comes from rows that may be stale. If so, the body must not exceed
    /// [`BATCHED_BYTES_MAX`](crate::BATCHED_BYTES_MAX), because it may have to be stored again.
    fn is_plan_provisional(&self) -> bool {
        false
    }
}

/// Everything about a write but its body.
pub struct WritePlan {
    pub to: Destination,
    pub entry: EntryBuilder,
}

cairn_core::opaque_debug!(WritePlan);

/// Builds a write's metadata from the length of the received body, and its ETag and checksum in their stored form.
pub type EntryBuilder = Arc<dyn Fn(u64, Etag, Option<Checksum>) -> NewEntry + Send + Sync>;

/// The metadata of a write, known once its body has been received.
#[derive(Debug, Clone)]
pub enum NewEntry {
    Object {
        attributes: Attributes,
        conditions: Conditions,
    },
    /// A version from the source of a migration.
    Imported(Import, Attributes),
    Part {
        upload: UploadId,
        number: u16,
        size: u64,
        /// The part's ETag.
        md5: [u8; 16],
        checksum: Option<Checksum>,
    },
}

impl NewEntry {
    pub fn operation(self, to: Destination, content: NewContent, session: SessionId) -> Operation {
        let Destination { bucket, key, guard, acl, .. } = to;
        guard.protect(match self {
            Self::Object { attributes, conditions } => {
                let attributes = Attributes { acl, ..attributes };
                Operation::PutObject { bucket, key, attributes, content, conditions, session }
            }
            Self::Imported(import, attributes) => {
                let conditions = Conditions::default();
                import.of(Operation::PutObject { bucket, key, attributes, content, conditions, session })
            }
            Self::Part { upload, number, size, md5, checksum } => {
                Operation::PutPart { bucket, key, upload, number, size, md5, checksum, content, session }
            }
        })
    }
}
