//! Moves extents between stripes and packs, within one budget of memory and bandwidth. Stored bytes are copied as they are, so no
//! master key is needed.

mod fetch;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_backup::store::StoreError;
use cairn_backup::{BackupError, OpenExternal, PACK_DATA_BYTES_MAX};
use cairn_core::lock::Mutex;
use cairn_core::units::{EXTENT_BYTES_MAX, KIB};
use cairn_core::{BucketId, ExtentId, ObjectKey, WriteId};
use cairn_erasure::TocEntry;
use cairn_jobs::Context;
use cairn_metadata::Client;
use cairn_repair::RewriteContext;
use cairn_s3_client::Bandwidth;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::pack::{CopyLedgerRow, PackFile};
use cairn_state_machine::{Row, RowError, RowSource};
use tokio::sync::Semaphore;

use crate::copies::{Copies, unless_damaged};

const TRANSFERS_MAX: u64 = 4;

/// How often the jobs look for work, and check whether a transfer may go on.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How many rows a walk reads before it yields: about the extents of four full packs.
pub(crate) const ROWS_PER_PAGE: usize = 16_000;

/// Extents that are further apart are read separately.
const GAP_BYTES_MAX: u64 = 4 * KIB;

#[derive(Debug, Clone, Copy)]
pub struct OffsiteConfig {
    /// The time between two rounds of the metadata backup. The other intervals are multiples of it.
    pub interval: Duration,
    /// The memory budget for packs in transit. One pack of 16 MiB is always allowed.
    pub memory_bytes: u64,
}

pub struct Offsite {
    pub(crate) context: RewriteContext,
    pub(crate) interval: Duration,
    open_external: OpenExternal,
    pack_bytes_max: u64,
    /// A permit for each pack in memory.
    transfers: Semaphore,
    /// The rate limit, and the limiter that was created for that rate.
    bandwidth: Mutex<(Option<u64>, Bandwidth)>,
}

cairn_core::opaque_debug!(Offsite, pack_bytes_max);

/// The stored bytes of extents, each with its entry from the table of contents of the stripe or pack that it was read from.
type Extents = Vec<(TocEntry, Bytes)>;

impl Offsite {
    pub fn new(context: RewriteContext, open_external: OpenExternal, config: OffsiteConfig) -> Arc<Self> {
        let pack_bytes_max = (config.memory_bytes / TRANSFERS_MAX).clamp(EXTENT_BYTES_MAX, PACK_DATA_BYTES_MAX);
        let transfers = Semaphore::new((config.memory_bytes / pack_bytes_max).clamp(1, TRANSFERS_MAX) as usize);
        Arc::new(Self {
            context,
            interval: config.interval,
            open_external,
            pack_bytes_max,
            transfers,
            bandwidth: Mutex::default(),
        })
    }

    pub(crate) fn client(&self) -> &Client {
        &self.context.stripes.client
    }

    pub(crate) fn ledger(&self) -> Result<CopyLedgerRow, RowError> {
        CopyLedgerRow::read(&self.client().read_stale())
    }

    pub(crate) fn open(&self) -> Result<Option<Copies>, BackupError> {
        Copies::open(self.client(), &self.open_external)
    }

    pub(crate) async fn poll(&self) {
        self.client().idle().sleep(POLL_INTERVAL.min(self.interval)).await;
    }

    /// Visits one page of extents, or fewer if the visitor breaks. Returns the last one, or `None` at the end of the table.
    pub(crate) fn walk_extents(
        rows: &impl RowSource,
        after: Option<ExtentId>,
        mut visit: impl FnMut(ExtentId, ExtentRow) -> Result<ControlFlow<()>, RowError>,
    ) -> Result<Option<ExtentId>, RowError> {
        let (mut count, mut stopped) = (0, None);
        ExtentRow::scan_from(rows, &ExtentRow::successor(after.as_ref()), |id, row| {
            count += 1;
            match visit(id, row) {
                Ok(ControlFlow::Continue(())) if count < ROWS_PER_PAGE => return ControlFlow::Continue(()),
                result => stopped = Some(result.map(|_| id)),
            }
            ControlFlow::Break(())
        })?;
        stopped.transpose()
    }
}

/// Runs a job's long `work`, and cancels it when the job must stop, which at worst leaves orphans. There is no overall timeout:
/// each call within `work` has its own.
pub(crate) async fn while_allowed<T>(
    cx: &Context,
    work: impl Future<Output = Result<T, BackupError>>,
) -> Result<Option<T>, BackupError> {
    let stopped = async {
        while cx.may_continue() {
            cx.sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        result = Box::pin(work) => result.map(Some),
        () = stopped => Ok(None),
    }
}

/// Whether an extent is in no intact pack. An inline extent needs no pack, because the metadata backup contains it.
pub(crate) fn lacks_copy(rows: &impl RowSource, extent: &ExtentRow) -> Result<bool, RowError> {
    match extent.packed() {
        Some(position) => Ok(position.row(rows)?.is_lost),
        None => Ok(!matches!(extent.place, ExtentPlace::Inline { .. })),
    }
}

/// Groups extents by the pack that has their copy. Extents without a copy are omitted.
fn by_pack(rows: &impl RowSource, extents: &[ExtentId]) -> Result<BTreeMap<PackFile, BTreeSet<ExtentId>>, RowError> {
    let mut packs = BTreeMap::<PackFile, BTreeSet<_>>::new();
    for id in extents {
        if let Some(position) = ExtentRow::get(rows, id)?.and_then(|row| row.packed()) {
            packs.entry(position.row(rows)?.file).or_default().insert(*id);
        }
    }
    Ok(packs)
}

/// The row of an entry's extent, if its copy is in this pack.
pub(crate) fn row_in_pack(
    rows: &impl RowSource,
    pack: WriteId,
    entry: &TocEntry,
) -> Result<Option<ExtentRow>, RowError> {
    let is_here =
        |row: &ExtentRow| row.packed().is_some_and(|it| it.pack == pack && u64::from(it.offset) == entry.offset);
    Ok(ExtentRow::get(rows, &entry.extent)?.filter(|row| is_here(row) && u64::from(row.length) == entry.length))
}

/// Groups entries, which are in the order of their offsets, into those that are read together.
fn runs(entries: &[TocEntry]) -> Vec<&[TocEntry]> {
    entries.chunk_by(|first, second| second.offset - (first.offset + first.length) <= GAP_BYTES_MAX).collect()
}

fn span(run: &[TocEntry]) -> Range<u64> {
    let last = &run[run.len() - 1];
    run[0].offset..last.offset + last.length
}

/// Splits `data`, the bytes of the [`span`] of these entries, into their extents.
fn split(run: &[TocEntry], data: &Bytes) -> Extents {
    let slice = |entry: &TocEntry| data.slice((entry.offset - run[0].offset) as usize..).slice(..entry.length as usize);
    run.iter().map(|entry| (entry.clone(), slice(entry))).collect()
}

/// Reads extents from a pack, and omits those that are damaged.
async fn read_packed(copies: &Copies, file: &PackFile, entries: &[TocEntry]) -> Result<Extents, BackupError> {
    let mut extents = Vec::new();
    let mut pending = runs(entries);
    while let Some(run) = pending.pop() {
        let read = copies.read(file, span(run)).await;
        if let Err(BackupError::Store(StoreError::NotFound(_))) = read {
            break;
        }
        match unless_damaged(read)? {
            Some(data) => extents.extend(split(run, &data)),
            None if run.len() > 1 => pending.extend(run.chunks(run.len().div_ceil(2))),
            None => {}
        }
    }
    Ok(extents)
}

/// Reads a pack's table of contents. If the table is damaged, rebuilds the entries of `extents` from their rows. Rebuilt entries
/// lack the object names, which only a salvage without metadata needs.
async fn read_entries(
    copies: &Copies,
    file: &PackFile,
    extents: &BTreeSet<ExtentId>,
) -> Result<Vec<TocEntry>, BackupError> {
    if let Some(toc) = copies.read_toc(file).await? {
        return Ok(toc.entries);
    }
    let rows = &copies.client.read_stale();
    let key = ObjectKey::new("unknown").expect("it is a valid key");
    let mut entries = Vec::new();
    for &extent in extents {
        let Some(row) = ExtentRow::get(rows, &extent)? else { continue };
        entries.extend(row.packed().filter(|position| position.pack == file.id).map(|position| TocEntry {
            extent,
            bucket: BucketId(u64::MAX),
            key: key.clone(),
            version: None,
            part: None,
            object_offset: 0,
            offset: position.offset.into(),
            length: row.length.into(),
            origin: None,
        }));
    }
    entries.sort_by_key(|entry| entry.offset);
    Ok(entries)
}
