//! A placeholder for a drive that could not be opened.
//!
//! One failed drive must not prevent the others from serving. Its chunks may be intact, so it remains active in the
//! cluster's metadata, while reads are degraded and writes skip it. `cairn status` shows the error. `cairn drive clear`
//! or a restart tries to open it again.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_core::chunk_store::{ChunkStat, DriveHealth};
use cairn_core::fault::Fault;
use cairn_core::{ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId};
use futures::future::BoxFuture;

use crate::reconcile::OpenError;

/// A [`ChunkStore`] that fails every operation with the error that prevented the drive from opening.
#[derive(Debug)]
pub struct FailedDrive {
    drive: DriveId,
    path: PathBuf,
    reason: Fault,
}

impl FailedDrive {
    /// Creates the placeholder, and logs `error`.
    pub fn new(drive: DriveId, path: &Path, error: OpenError) -> Self {
        let reason = error.fault();
        tracing::error!(%drive, path = %path.display(), %reason, "cannot open drive; continuing without it");
        Self { drive, path: path.to_owned(), reason }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Why the drive failed. The fault's message includes the causes of the error.
    pub fn reason(&self) -> &Fault {
        &self.reason
    }

    fn fail<T: Send + 'static>(&self) -> BoxFuture<'_, Result<T, ChunkError>> {
        let error = ChunkError::Unavailable(self.drive, self.reason.message.clone());
        Box::pin(std::future::ready(Err(error)))
    }
}

impl ChunkStore for FailedDrive {
    fn drive(&self) -> DriveId {
        self.drive
    }

    fn put(&self, _: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        self.fail()
    }

    fn get(&self, _: ChunkName, _: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        self.fail()
    }

    fn header(&self, _: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        self.fail()
    }

    fn read_back(&self, _: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        self.fail()
    }

    fn delete(&self, _: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        self.fail()
    }

    fn list(&self, _: Option<ChunkName>, _: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        self.fail()
    }

    /// The drive's contents are unknown, so all sizes are zero.
    fn health(&self) -> DriveHealth {
        DriveHealth {
            writable: Err(self.reason.clone()),
            chunks: 0,
            live_bytes: 0,
            allocated_bytes: 0,
            available_bytes: 0,
            total_bytes: 0,
            errors: 1,
        }
    }
}
