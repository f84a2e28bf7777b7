//! The places where backup files are kept. A store knows nothing about their contents.

mod directory;
mod drives;
mod location;
mod s3;
mod scan;

use std::fmt::Debug;

use bytes::Bytes;
use cairn_core::units::EXTENT_BYTES_MAX;
use futures::future::BoxFuture;

pub use directory::{DirectoryStore, StoreContext};
pub use drives::{DriveStore, RedundancyScan};
pub use location::{Location, LocationError, S3Access, S3Location};
pub use s3::S3Store;
pub use scan::ScannedDrives;

/// No file is larger. A store must refuse to read one that is.
pub const FILE_BYTES_MAX: u64 = EXTENT_BYTES_MAX;

/// A store must refuse to list more files. That many hold several terabytes of metadata, and their catalog takes 300 MB.
pub const FILES_MAX: usize = 2_000_000;

#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    #[error("the backup file {0} is missing")]
    NotFound(String),
    /// The store works, but this file cannot be read. The text names it.
    #[error("{0}")]
    Unreadable(String),
    /// The text names the location and the cause, and contains no secret.
    #[error("{0}")]
    Unavailable(String),
}

/// A flat set of named files. The caller applies the timeouts, and may drop a call at any time.
pub trait BackupStore: Send + Sync + Debug {
    /// Creates or replaces a file atomically. `Ok` means that it is durable.
    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> BoxFuture<'a, Result<(), StoreError>>;

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, StoreError>>;

    /// The name and size of every file, in any order. Files that a backup would not have written may be omitted.
    fn list(&self) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>>;

    /// The same for the names that begin with `prefix`.
    fn list_prefix(&self, prefix: &'static str) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>> {
        Box::pin(
            async move { Ok(self.list().await?.into_iter().filter(|(name, _)| name.starts_with(prefix)).collect()) },
        )
    }

    /// Deletes files in this order. Those that do not exist are ignored.
    fn delete<'a>(&'a self, names: &'a [String]) -> BoxFuture<'a, Result<(), StoreError>>;
}
