//! The places where backup files are kept. A store knows nothing about their contents.

mod directory;
mod drives;
mod location;
mod s3;
mod scan;

use std::fmt::Debug;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::WallTime;
use cairn_core::units::EXTENT_BYTES_MAX;
use cairn_state_machine::rows::pack::PackFile;
use futures::future::BoxFuture;

pub use directory::{DirectoryStore, StoreContext};
pub use drives::{DriveStore, RedundancyScan};
pub use location::{Location, LocationError, Protection, S3Access, S3Location};
pub use s3::S3Store;
pub use scan::ScannedDrives;

/// The size limit of every file except packs. A store must refuse to read a larger file.
pub const FILE_BYTES_MAX: u64 = EXTENT_BYTES_MAX;

/// A store must refuse to list more files than this. That many hold several terabytes of metadata, and their catalog takes 300
/// MB.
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

/// Appended to the error message when a location is full.
const FULL_ADVICE: &str = "Delete no file there by hand (docs/how-to/backup.md)";

/// A flat set of named files. The caller applies the timeouts, and may drop a call at any time.
pub trait BackupStore: Send + Sync + Debug {
    /// Creates or replaces a file atomically. `Ok` means that it is durable.
    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> BoxFuture<'a, Result<(), StoreError>>;

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, StoreError>>;

    /// The name and size of every file, in any order. Files that a backup would not have written may be omitted.
    fn list(&self) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>>;

    /// Like [`Self::list`], for the names that begin with `prefix`.
    fn list_prefix(&self, prefix: &'static str) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>> {
        Box::pin(
            async move { Ok(self.list().await?.into_iter().filter(|(name, _)| name.starts_with(prefix)).collect()) },
        )
    }

    /// Deletes files in this order. Those that do not exist are ignored.
    fn delete<'a>(&'a self, names: &'a [String]) -> BoxFuture<'a, Result<(), StoreError>>;

    fn as_external(&self) -> Option<&dyn ExternalStore> {
        None
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedPack {
    pub file: PackFile,
    /// Whether a delete marker hides the pack. A hidden pack stays readable until its Object Lock ends.
    pub is_deleted: bool,
}

/// What a store needs to hold packs. They are written and deleted like other files, but are not part of [`BackupStore::list`].
pub trait ExternalStore: Send + Sync {
    /// Reads a range of a file. If the file is too short, the call may return fewer bytes or fail.
    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>>;

    /// The next packs after this name. The page is empty only at the end.
    fn list_packs<'a>(&'a self, after: Option<&'a str>) -> BoxFuture<'a, Result<Vec<ListedPack>, StoreError>>;

    /// How long ago a file was written. `None` if the store has no clock of its own.
    fn age<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Duration>, StoreError>>;

    fn time(&self) -> BoxFuture<'_, Result<WallTime, StoreError>>;

    /// Gives a file the lock that a new file would get, unless its lock already lasts to `until`.
    fn renew_lock<'a>(&'a self, name: &'a str, until: WallTime) -> BoxFuture<'a, Result<(), StoreError>>;
}
