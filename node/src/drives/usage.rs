//! Accounts for every byte in the filesystem of a drive, for `cairn du`.
//!
//! The drive's node measures its files, and counts all chunks as overhead. The node that serves the request then moves to data,
//! parity and garbage what the rows explain. The two steps see different moments, so the rows never explain more than was measured.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::drive::DriveReport;
use cairn_admin_api::api::space::DriveUsage;
use cairn_core::{ChunkStore as _, DriveId};
use cairn_repair::scan::PAGE;
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::rows::topology::DriveLedgerRow;
use cairn_state_machine::{Row as _, RowError, RowSource};
use cairn_storage_node::{Drive, DriveDir};
use futures::future::join_all;

use crate::drives::local::LocalDrives;
use crate::drives::topology::label;

/// Shorter than the timeout of the call from another node.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(4);

/// Measures the data drives and the metadata drives of this node. A drive that fails or hangs is reported without its usage.
pub(crate) async fn measure_all(local: &LocalDrives) -> Vec<DriveReport> {
    let data = local.opened().into_iter().map(|drive| (drive.dir().clone(), Some(drive)));
    let metadata = local.metadata().usable().into_iter().map(|dir| (dir, None));
    let mut reports = join_all(data.chain(metadata).map(|(dir, drive)| report(dir, drive))).await;
    for (drive, _) in local.failed() {
        reports.push(DriveReport { drive: drive.to_string(), ..DriveReport::default() });
    }
    reports
}

async fn report(dir: Arc<DriveDir>, drive: Option<Arc<Drive>>) -> DriveReport {
    let mut report =
        DriveReport { drive: dir.identity().drive.to_string(), label: label(&dir), ..DriveReport::default() };
    if drive.as_ref().is_some_and(|drive| drive.is_hung()) {
        return report;
    }
    let measuring = tokio::task::spawn_blocking(move || measure(&dir, drive.as_deref()));
    match tokio::time::timeout(MEASURE_TIMEOUT, measuring).await {
        Ok(Ok(Ok(usage))) => report.usage = Some(usage),
        failed => tracing::warn!(path = report.label, ?failed, "cannot measure the space of a drive"),
    }
    report
}

/// `drive` is `None` for a metadata drive. Blocks.
fn measure(dir: &DriveDir, drive: Option<&Drive>) -> io::Result<DriveUsage> {
    let space = dir.files().space(dir.path())?;
    let mut usage = DriveUsage {
        total_bytes: space.total_bytes,
        free_bytes: space.available_bytes,
        log_bytes: allocated_bytes(&dir.log())?,
        reserve_bytes: dir.reserve().usage().size_bytes,
        ..DriveUsage::default()
    };
    for path in [dir.runs(), dir.run_cache(), dir.index()] {
        usage.metadata_bytes += allocated_bytes(&path)?;
    }
    if let Some(drive) = drive {
        let chunks = drive.stats().space;
        usage.overhead_bytes = chunks.live_bytes + chunks.dead_bytes;
        // Chunks may use the preallocated rest of their segment, but must leave some of the filesystem free.
        let preallocated_bytes = if drive.filesystem().preallocates { chunks.free_bytes } else { 0 };
        let unused_bytes = space.available_bytes + preallocated_bytes;
        usage.free_bytes = drive.health().available_bytes.min(unused_bytes);
        usage.reserve_bytes += unused_bytes - usage.free_bytes;
    }
    usage.other_bytes = space.total_bytes.saturating_sub(usage.parts().into_iter().sum());
    Ok(usage)
}

/// The space of a file, or of the files below a directory. A file that is deleted meanwhile has none.
fn allocated_bytes(path: &Path) -> io::Result<u64> {
    let measure = || {
        let metadata = path.symlink_metadata()?;
        if !metadata.is_dir() {
            return Ok(metadata.blocks() * 512);
        }
        path.read_dir()?.map(|entry| allocated_bytes(&entry?.path())).sum::<io::Result<u64>>()
    };
    match measure() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        measured => measured,
    }
}

/// What the rows say about the chunks of one drive.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ChunkBytes {
    data: u64,
    parity: u64,
    garbage: u64,
}

impl ChunkBytes {
    /// Moves these bytes out of the overhead of a measured drive.
    pub(crate) fn explain(&self, usage: &mut DriveUsage) {
        let mut take = |bytes: u64| {
            let taken = bytes.min(usage.overhead_bytes);
            usage.overhead_bytes -= taken;
            taken
        };
        (usage.data_bytes, usage.parity_bytes, usage.garbage_bytes) =
            (take(self.data), take(self.parity), take(self.garbage));
    }
}

/// Reads all stripe rows. Each chunk counts with its share of the stripe's live bytes.
pub(crate) async fn count_chunks(rows: &(impl RowSource + Sync)) -> Result<BTreeMap<DriveId, ChunkBytes>, RowError> {
    let mut drives = BTreeMap::<DriveId, ChunkBytes>::new();
    for (drive, ledger) in DriveLedgerRow::all(rows)? {
        drives.entry(drive).or_default().garbage = ledger.garbage_bytes;
    }
    let mut page = StripeRow::page(rows, None, PAGE)?;
    while let Some(&(last, _)) = page.last() {
        for (id, row) in page {
            let data_chunks = row.shape.geometry.k();
            let share = StripeLiveRow::get(rows, &id)?.map_or(0, |live| live.bytes) / data_chunks as u64;
            for (position, placed) in row.positions.iter().enumerate() {
                let bytes = drives.entry(placed.drive).or_default();
                if position < data_chunks {
                    bytes.data += share;
                } else {
                    bytes.parity += share;
                }
            }
        }
        tokio::task::yield_now().await;
        page = StripeRow::page(rows, Some(&last), PAGE)?;
    }
    Ok(drives)
}
