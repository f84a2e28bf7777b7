//! The interface through which a gateway reaches the objects that a migration has not copied yet.

use core::fmt::Debug;
use core::ops::Range;

use cairn_core::{BucketId, ObjectKey, WallTime};
use cairn_metadata::View;
use cairn_metadata::query::{VersionPage, VersionRequest};
use cairn_state_machine::rows::object::{Attributes, Etag};
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use crate::encryption::EncryptionStatus;
use crate::upload::ByteStream;

/// The most memory that a [`RemoteBody`] buffers.
pub const BODY_BUFFER_BYTES: u64 = 12 << 20;

/// The source of a migration did not respond, or its response cannot be used. The text is for the operator.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct RemoteError(pub String);

#[derive(Debug, Clone, Copy)]
pub struct RemoteRef<'a> {
    pub key: &'a ObjectKey,
    /// The version to read. Only a file-based source can read a noncurrent version.
    pub version: Option<&'a str>,
}

/// A version at the source.
#[derive(Debug, Clone)]
pub struct RemoteObject {
    pub attributes: Attributes,
    pub modified: WallTime,
    /// The version id that the object will have in Cairn. `None` if the import assigns the id, and in a listing.
    pub version_id: Option<String>,
    pub encryption: EncryptionStatus,
}

#[derive(Debug, Clone)]
pub enum RemoteSelection {
    Range(Range<u64>),
    Part(u16),
}

pub struct RemoteBody {
    pub range: Range<u64>,
    /// Yields exactly the bytes of `range`, or an error.
    pub bytes: ByteStream,
}

cairn_core::opaque_debug!(RemoteBody, range);

/// An entry of the source's listing.
#[derive(Debug, Clone)]
pub struct RemoteEntry {
    pub name: String,
    /// `None` for a common prefix. The attributes have only the size and the ETag.
    pub object: Option<RemoteObject>,
}

#[derive(Debug, Clone)]
pub struct RemoteListing {
    pub prefix: String,
    pub delimiter: Option<String>,
    pub start_after: Option<String>,
    /// How many entries the caller expects to need.
    pub first_page: usize,
}

/// Which versions of a key to import.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ImportScope {
    Newest,
    All,
}

pub type RemoteResult<'a, T> = BoxFuture<'a, Result<T, RemoteError>>;

/// Reads from the sources of all migrations. Each `BucketId` names the destination bucket. The caller must apply a timeout.
pub trait MigrationSource: Debug + Send + Sync {
    /// `None` if the key is absent or has a delete marker at the source. Without `needs_tags`, tags may be missing.
    fn head<'a>(
        &'a self,
        bucket: BucketId,
        wanted: RemoteRef<'a>,
        needs_tags: bool,
    ) -> RemoteResult<'a, Option<RemoteObject>>;

    /// Reads a range or a part of an object. Fails if the object no longer has the ETag `etag`.
    fn read<'a>(
        &'a self,
        bucket: BucketId,
        wanted: RemoteRef<'a>,
        etag: Etag,
        selection: RemoteSelection,
    ) -> RemoteResult<'a, RemoteBody>;

    /// The current versions and common prefixes, in ascending order. Pages are requested as the stream is read.
    fn list(&self, bucket: BucketId, listing: RemoteListing) -> BoxStream<'_, Result<RemoteEntry, RemoteError>>;

    /// Merges the versions that have not been copied yet into `page`, which was listed from `view`. Only a migration from files
    /// supports this.
    fn extend_versions<'a>(
        &'a self,
        view: &'a View,
        request: &'a VersionRequest<'a>,
        page: VersionPage,
    ) -> RemoteResult<'a, VersionPage>;

    /// Copies a key ahead of the migration job, if the source has it. The copy continues if the future is dropped.
    fn import(&self, bucket: BucketId, key: ObjectKey, scope: ImportScope) -> RemoteResult<'_, ()>;

    /// Whether the S3 target `target` is known to replicate its own objects below `prefix`. This has nothing to do with
    /// migration, but this trait is the gateway's only way to contact a target.
    fn is_replication_source<'a>(&'a self, target: &'a str, prefix: &'a str) -> RemoteResult<'a, bool>;
}
