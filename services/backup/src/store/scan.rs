//! Finds the files of [`super::DriveStore`] when there is no metadata, in the tables of contents of the stripes that repair
//! sessions wrote. It also finds files that were deleted or never committed; their contents are as valid as any others.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::{ChunkError, DriveId, Drives, WallTime};
use cairn_erasure::{FoundStripe, StripePlacement, StripeReader, StripeWalk, TocEntry};
use cairn_state_machine::rows::backup::BACKUP_BUCKET;
use cairn_state_machine::rows::session::REPAIR_SESSION_MIN;
use futures::StreamExt;
use futures::future::BoxFuture;

use super::{BackupStore, FILES_MAX, StoreError};

const READ_CONCURRENCY: usize = 32;

const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// An unreadable stripe that was written at most this long after the end of the backup, by the log's time, is taken for a write
/// that the disaster interrupted.
const INTERRUPTED_WRITE_AGE_MAX_MS: u64 = 300_000;

/// A stripe, and a range of its data.
type FilePlace = (Arc<StripePlacement>, Range<u64>);

/// A read-only backup store that holds the files found by a scan of the drives.
#[derive(Debug)]
pub struct ScannedDrives {
    reader: StripeReader,
    /// The places of each file. There can be several, because repair may have copied a file into another stripe.
    files: BTreeMap<String, Vec<FilePlace>>,
    /// The drives that could not be listed.
    pub failed: BTreeMap<DriveId, ChunkError>,
    /// The number of stripes that could hold backup files, but have too few chunks here. A write or a deletion that was
    /// interrupted leaves such a stripe too. If one held the newest entries, the recovery ends before them.
    pub unreadable_stripes: u64,
    /// When the newest of the unreadable stripes was written.
    newest_unreadable: Option<WallTime>,
}

impl ScannedDrives {
    /// `reader` must read from `drives`. `progress` receives the number of stripes examined so far.
    pub async fn scan(
        drives: &Drives,
        reader: StripeReader,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<Self, StoreError> {
        let (mut walk, mut files) = (StripeWalk::from_session(REPAIR_SESSION_MIN), BTreeMap::<_, Vec<_>>::new());
        let (mut examined, mut unreadable_stripes, mut newest_unreadable) = (0, 0, None);
        loop {
            let page = walk.next_page(drives).await;
            if page.is_empty() {
                return Ok(Self { reader, files, failed: walk.failed, unreadable_stripes, newest_unreadable });
            }
            examined += page.len() as u64;
            let tables = futures::stream::iter(page.clone()).map(|stripe| read_table(drives, &reader, stripe));
            for (found, table) in page.iter().zip(tables.buffered(READ_CONCURRENCY).collect::<Vec<_>>().await) {
                let Some((stripe, entries)) = table else {
                    unreadable_stripes += 1;
                    newest_unreadable = newest_unreadable.max(written_at(drives, found).await);
                    continue;
                };
                for entry in entries {
                    let place = (stripe.clone(), entry.offset..entry.offset + entry.length);
                    files.entry(entry.key.as_str().to_owned()).or_default().push(place);
                }
            }
            if files.len() > FILES_MAX {
                return Err(StoreError::Unavailable(format!("the drives hold more than {FILES_MAX} backup files")));
            }
            progress(examined);
        }
    }

    /// Whether unreadable stripes probably hold backup files from well after `time`. Old stripes can be narrower than new ones,
    /// so a few drives may hold a complete but outdated backup.
    pub fn misses_files_after(&self, time: WallTime) -> bool {
        self.newest_unreadable.is_some_and(|newest| newest.0.saturating_sub(time.0) > INTERRUPTED_WRITE_AGE_MAX_MS)
    }
}

async fn written_at(drives: &Drives, stripe: &FoundStripe) -> Option<WallTime> {
    // Prefer an original chunk, which has the log's time. A rebuilt chunk has the local time of the node that rebuilt it.
    let (drive, chunk) = stripe.chunks.iter().min_by_key(|(_, chunk)| chunk.name.write != stripe.id.0)?;
    let header = tokio::time::timeout(HEADER_TIMEOUT, drives.get(*drive).ok()?.header(chunk.name)).await;
    Some(header.ok()?.ok()?.written_at())
}

/// The backup files in a stripe, or `None` if it cannot be read.
async fn read_table(
    drives: &Drives,
    reader: &StripeReader,
    stripe: FoundStripe,
) -> Option<(Arc<StripePlacement>, Vec<TocEntry>)> {
    let placement = stripe.placement(drives).await?;
    let entries = reader.read_toc(&placement).await;
    let mut entries = entries.inspect_err(|error| tracing::debug!(%error, "cannot read a table of contents")).ok()?;
    entries
        .retain(|entry| entry.bucket == BACKUP_BUCKET && entry.offset + entry.length <= placement.shape.data_bytes());
    Some((Arc::new(placement), entries))
}

fn read_only<'a>() -> BoxFuture<'a, Result<(), StoreError>> {
    Box::pin(async { Err(StoreError::Unavailable("scanned drives are read-only".into())) })
}

impl BackupStore for ScannedDrives {
    fn put<'a>(&'a self, _name: &'a str, _contents: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        read_only()
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        Box::pin(async move {
            let mut failure = StoreError::NotFound(name.to_owned());
            for (stripe, range) in self.files.get(name).into_iter().flatten() {
                match self.reader.read(stripe, range.clone()).await {
                    Ok(parts) => return Ok(parts.concat().into()),
                    Err(error) => failure = StoreError::Unreadable(format!("backup file {name}: {error}")),
                }
            }
            Err(failure)
        })
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>> {
        let files = self.files.iter().map(|(name, places)| (name.clone(), places[0].1.end - places[0].1.start));
        Box::pin(std::future::ready(Ok(files.collect())))
    }

    fn delete<'a>(&'a self, _names: &'a [String]) -> BoxFuture<'a, Result<(), StoreError>> {
        read_only()
    }
}
