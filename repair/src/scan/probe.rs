//! Checks whether a drive still returns its chunks.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_core::fault::FaultKind;
use cairn_core::{ChunkStore, DriveId, Drives};

use super::blocks::BadBlocks;
use crate::config::RepairConfig;

/// A drive counts as readable if any of `SAMPLE_CHUNKS` sampled chunks can be read. The samples are spread over its first
/// `SAMPLE_RANGE` chunks, because one bad area may cover adjacent chunks.
const SAMPLE_CHUNKS: usize = 4;
const SAMPLE_RANGE: usize = 1024;

/// Whether a drive can list its chunks and read one back from the device, at least in part. A listing alone proves nothing, because
/// it comes from memory even if the disk was pulled.
pub async fn is_readable(store: &dyn ChunkStore, timeout: Duration) -> bool {
    let reading = async {
        let Ok(page) = store.list(None, SAMPLE_RANGE).await else { return false };
        let samples = || page.iter().step_by(page.len().div_ceil(SAMPLE_CHUNKS).max(1));
        for stat in samples() {
            if store.read_back(stat.name).await.is_ok() {
                return true;
            }
        }
        // Toward the end of a rescue only damaged chunks are left, and their intact blocks are still needed.
        for stat in samples() {
            if BadBlocks::survey(store, stat.name).await.is_ok_and(|blocks| blocks.is_partial()) {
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

/// The drives that are open and can be read, but accept no writes after an error. Repair empties the active ones among them like
/// draining drives, without a grace period, because their disks may soon fail entirely (ADR 0156).
pub(crate) fn to_evacuate(drives: &Drives, config: &RepairConfig) -> BTreeSet<DriveId> {
    if !config.auto_heal {
        return BTreeSet::new();
    }
    let has_write_error =
        |drive| drives.get(drive).is_ok_and(|store| store.writable().is_err_and(|it| it.kind == FaultKind::Failed));
    drives.ids().into_iter().filter(|&drive| has_write_error(drive) && is_attached(drives, drive)).collect()
}

/// Whether a drive has reported an error and returns no chunks. Its listing must then not be trusted.
pub(super) async fn is_dead(drives: &Drives, drive: DriveId, timeout: Duration) -> bool {
    let Ok(store) = drives.get(drive) else { return false };
    store.has_failed() && !is_readable(&*store, timeout).await
}
