//! A placeholder for a drive that could not be opened.
//!
//! One failed drive must not prevent the others from serving. Its chunks may be intact, so it remains active in the
//! cluster's metadata, while reads are degraded and writes skip it. `cairn status` shows the error. The next restart
//! tries to open it again.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_core::chunk_store::{ChunkStat, DriveHealth};
use cairn_core::{ChunkError, ChunkHead, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId};
use futures::future::BoxFuture;

use crate::reconcile::OpenError;

/// A [`ChunkStore`] that fails every operation with the error that prevented the drive from opening.
#[derive(Debug)]
pub struct FailedDrive {
    drive: DriveId,
    path: PathBuf,
    error: OpenError,
    why: Arc<str>,
}

impl FailedDrive {
    /// Logs the error.
    pub fn new(drive: DriveId, path: &Path, error: OpenError) -> Self {
        let mut why = error.to_string();
        let mut source = std::error::Error::source(&error);
        while let Some(cause) = source {
            why = format!("{why}: {cause}");
            source = cause.source();
        }
        tracing::error!(%drive, path = %path.display(), why, "cannot open drive; continuing without it");
        Self { drive, path: path.to_owned(), error, why: Arc::from(why) }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn error(&self) -> &OpenError {
        &self.error
    }

    /// The error and its causes as text.
    pub fn why(&self) -> &Arc<str> {
        &self.why
    }

    fn answer<T: Send + 'static>(&self) -> BoxFuture<'_, Result<T, ChunkError>> {
        let error = ChunkError::Unavailable(self.drive, self.why.clone());
        Box::pin(std::future::ready(Err(error)))
    }
}

impl ChunkStore for FailedDrive {
    fn drive(&self) -> DriveId {
        self.drive
    }

    fn put(&self, _: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        self.answer()
    }

    fn get(&self, _: ChunkName, _: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        self.answer()
    }

    fn head(&self, _: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHead>, ChunkError>> {
        self.answer()
    }

    fn read_back(&self, _: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHead>, ChunkError>> {
        self.answer()
    }

    fn delete(&self, _: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        self.answer()
    }

    fn list(&self, _: Option<ChunkName>, _: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        self.answer()
    }

    /// The drive's contents are unknown, so all sizes are zero.
    fn health(&self) -> DriveHealth {
        DriveHealth {
            writable: Err(self.why.clone()),
            chunks: 0,
            live_bytes: 0,
            allocated_bytes: 0,
            available_bytes: 0,
            total_bytes: 0,
            errors: 1,
        }
    }
}
