//! Checks whether a drive still returns its chunks.

use std::time::Duration;

use cairn_core::fault::FaultKind;
use cairn_core::{ChunkStore, DriveId, Drives};

/// A drive counts as readable if any of `SAMPLE_CHUNKS` sampled chunks can be read. The samples are spread over its first
/// `SAMPLE_RANGE` chunks, because one bad area may cover adjacent chunks.
const SAMPLE_CHUNKS: usize = 4;
const SAMPLE_RANGE: usize = 1024;

/// Whether a drive can list its chunks and read one back from the device. A listing alone proves nothing, because it
/// comes from memory even if the disk was pulled.
pub async fn is_readable(store: &dyn ChunkStore, timeout: Duration) -> bool {
    let reading = async {
        let Ok(page) = store.list(None, SAMPLE_RANGE).await else { return false };
        for stat in page.iter().step_by(page.len().div_ceil(SAMPLE_CHUNKS).max(1)) {
            if store.read_back(stat.name).await.is_ok() {
                return true;
            }
        }
        page.is_empty()
    };
    tokio::time::timeout(timeout, reading).await.unwrap_or(false)
}

/// Whether a drive is open and its filesystem responds. Readers use such a drive even if it is lost or accepts no writes.
pub fn is_attached(drives: &Drives, drive: DriveId) -> bool {
    drives.get(drive).is_ok_and(|store| {
        let is_silent =
            store.writable().is_err_and(|fault| matches!(fault.kind, FaultKind::Unreachable | FaultKind::Hung));
        !is_silent && store.health().total_bytes > 0
    })
}

/// Whether a drive has reported an error and returns no chunks. Its listing must then not be trusted.
pub(super) async fn is_dead(drives: &Drives, drive: DriveId, timeout: Duration) -> bool {
    let Ok(store) = drives.get(drive) else { return false };
    store.has_failed() && !is_readable(&*store, timeout).await
}
