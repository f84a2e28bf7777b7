//! [`Drive`]: a chunk store made of a journal, an index and a cache of chunk headers.
//!
//! ```text
//! put     lock name -> reserve queue space -> journal (write, sync) -> index -> header cache -> acknowledge
//! get     header cache or index -> page cache inline, or a blocking thread -> unverified blocks (the reader verifies)
//! delete  lock name -> remove from index -> remove from header cache -> punch a hole in the journal
//! ```
//!
//! Once queued, a put or delete runs in its own task. A cancelled caller therefore cannot leave a durable record that
//! is missing from the index.

mod cache_policy;
mod delete;
mod read;
pub(crate) mod rewrite;
mod write;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use cairn_core::bulk::BulkQueue;
use cairn_core::chunk_store::{ChunkStat, DriveHealth};
use cairn_core::fault::Fault;
use cairn_core::latency::{Histogram, Latencies};
use cairn_core::lock::Mutex;
use cairn_core::{ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, Clock, DriveId, Entropy};
use cairn_journal::files::capabilities::FsCapabilities;
use cairn_journal::{
    IndexFileOptions, JournalError, JournalHandle, Options, OwnerKind, Reader, RecordLocation, WriterMode,
};
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinError;

use crate::admission::AdmissionQueue;
use crate::drive_dir::DriveDir;
use crate::faults::FaultTracker;
use crate::head_cache::HeadCache;
use crate::index::{ChunkIndex, IndexError};
use crate::name_locks::NameLocks;
use crate::options::{DriveOptions, IndexKind};
use crate::reconcile::{self, OpenError, OpenProgress, OpenReport, Reconciled};
use crate::scrub::ScrubProgress;
use crate::stats::{DriveStats, LatencyHistograms, Load};
use cache_policy::CachePolicy;

pub const CHUNK_JOURNAL_OWNER: OwnerKind = OwnerKind(*b"chunks\0\0");

/// An open drive. Its directory stays locked until it is dropped.
pub struct Drive {
    inner: Arc<DriveInner>,
    report: OpenReport,
}

/// State shared with the drive's tasks and blocking threads.
struct DriveInner {
    id: DriveId,
    /// Must be dropped before `dir`, because the index reaches its files through the descriptor of `dir`.
    index: Box<dyn ChunkIndex>,
    dir: Arc<DriveDir>,
    journal: JournalHandle,
    /// The space that chunks must leave free in the filesystem.
    headroom_bytes: u64,
    filesystem: FsCapabilities,
    /// Set when a write fails for lack of space although the filesystem reports enough, which indicates a quota. It is cleared
    /// when a test allocation succeeds.
    is_over_quota: AtomicBool,
    quota_probe: Mutex<()>,
    heads: HeadCache,
    cache_policy: Mutex<CachePolicy>,
    /// Whether a non-blocking read has ever succeeded. Some filesystems fail all such reads, even for cached data.
    has_cache_hits: AtomicBool,
    names: NameLocks,
    faults: FaultTracker,
    totals: Mutex<Totals>,
    /// Incremented by each delete, after it removes the index entry and before it evicts the header or punches the hole. A reader
    /// that sees a change during its read checks the index again, so that it neither reports a punched record as damaged nor
    /// caches the header of a deleted chunk.
    deletes: AtomicU64,
    writer_mode: WriterMode,
    reads: AdmissionQueue,
    reads_max: usize,
    /// Limits the journal blocks that are queued or being written.
    write_queue: BulkQueue,
    clock: Arc<dyn Clock>,
    histograms: LatencyHistograms,
    scrub: Arc<Mutex<ScrubProgress>>,
    /// The rate in bytes per second of the most recently requested manual scrub.
    scrub_requests: watch::Sender<Option<u64>>,
}

/// Totals over the index, updated with it.
#[derive(Debug, Clone, Copy)]
struct Totals {
    chunks: u64,
    live_bytes: u64,
    /// The bytes of all chunks that were stored since the drive was opened, including those deleted again.
    added_bytes: u64,
}

impl Drive {
    /// Opens the drive in a locked, validated directory. Blocks while it reads the journal's index file, scans
    /// unsealed segments and reconciles the chunk index. [`WriterMode::Task`] requires a tokio runtime.
    pub fn open(
        dir: Arc<DriveDir>,
        options: &DriveOptions,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Arc<Self>, OpenError> {
        Self::open_with_progress(dir, options, clock, entropy, &OpenProgress::default())
    }

    /// Like [`Self::open`], while another thread can watch `progress`.
    pub fn open_with_progress(
        dir: Arc<DriveDir>,
        options: &DriveOptions,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        progress: &OpenProgress,
    ) -> Result<Arc<Self>, OpenError> {
        let id = dir.identity().drive;
        let failed = |source| OpenError::Journal { drive: id, source: Box::new(source) };
        let space = dir.files().space(dir.path()).map_err(|source| OpenError::Space { drive: id, source })?;
        let timer = clock.clone();
        let journal_options = Options {
            segment_bytes: options.segment_bytes(space.total_bytes),
            initial_segment_bytes: options.segment_bytes_first(),
            reserve_bytes: options.reserve_bytes(space.total_bytes),
            open_files_max: options.open_segments_max,
            index_file: Some(IndexFileOptions::default()),
            filesystem: reconcile::probe_file_system(&dir),
            unwritable: dir.unwritable().cloned(),
            ..Options::new(CHUNK_JOURNAL_OWNER, clock, entropy)
        };
        let headroom_bytes = journal_options.reserve_bytes;
        // An on-disk index needs free space even for deletes, so use memory if the disk is nearly full.
        let can_store_index = dir.unwritable().is_none() && space.available_bytes >= headroom_bytes / 2;
        let index = if can_store_index { options.index } else { IndexKind::Memory };
        let Reconciled { journal, index, chunks, live_bytes, report } =
            reconcile::open(&dir, index, &journal_options, progress)?;
        let journal = JournalHandle::start(journal, options.writer_mode, &format!("drive-{id}"), options.queue_bytes)
            .map_err(failed)?;
        let inner = DriveInner {
            id,
            dir,
            journal,
            headroom_bytes,
            filesystem: journal_options.filesystem,
            is_over_quota: AtomicBool::new(false),
            quota_probe: Mutex::default(),
            index,
            heads: HeadCache::new(options.head_cache_bytes),
            cache_policy: Mutex::new(CachePolicy::new(options.page_cache_bytes)),
            has_cache_hits: AtomicBool::new(false),
            names: NameLocks::default(),
            faults: FaultTracker::new(id, options.faults_max),
            totals: Mutex::new(Totals { chunks, live_bytes, added_bytes: 0 }),
            deletes: AtomicU64::new(0),
            writer_mode: options.writer_mode,
            reads: AdmissionQueue::new(options.reads_max.max(1), options.waiting_max),
            reads_max: options.reads_max.max(1),
            write_queue: write::new_queue(options),
            clock: timer,
            histograms: LatencyHistograms::default(),
            scrub: Arc::default(),
            scrub_requests: watch::Sender::default(),
        };
        Ok(Arc::new(Self { inner: Arc::new(inner), report }))
    }

    pub fn report(&self) -> &OpenReport {
        &self.report
    }

    pub fn filesystem(&self) -> FsCapabilities {
        self.inner.filesystem
    }

    pub fn dir(&self) -> &Arc<DriveDir> {
        &self.inner.dir
    }

    /// Whether a write has been pending for so long that the drive does not count as writable.
    pub fn is_hung(&self) -> bool {
        self.inner.hung_for().is_some()
    }

    /// The number of chunks found damaged since the drive was opened, whether repaired or not. It is at least the count of the
    /// latest scrub pass, which survives a restart.
    pub fn damaged_chunks(&self) -> u64 {
        let scrub = *self.inner.scrub.lock();
        self.inner.faults.damaged().max(scrub.damaged)
    }

    /// Registers the damaged chunks that were counted before the drive was opened, so that they are not counted again.
    pub fn set_counted_damage(&self, chunks: impl Iterator<Item = ChunkName>) {
        self.inner.faults.set_counted(chunks);
    }

    pub fn stats(&self) -> DriveStats {
        let inner = &*self.inner;
        let scrub = *inner.scrub.lock();
        let writes = inner.write_queue.load();
        DriveStats {
            chunks: inner.totals.lock().chunks,
            space: inner.journal.usage().into(),
            errors: inner.faults.errors(),
            load: Load {
                queued_bytes: writes.admitted_bytes,
                puts_waiting: writes.waiting,
                reads_in_flight: inner.reads_max.saturating_sub(inner.reads.available()),
                reads_waiting: inner.reads.waiting(),
            },
            latencies: inner.histograms.latencies(),
            scrub: (scrub.pass > 0).then_some(scrub),
        }
    }

    pub fn chunks(&self) -> u64 {
        self.inner.totals.lock().chunks
    }

    /// Starts a new scrub pass immediately at the given rate, abandoning any pass in progress. Later passes follow the
    /// schedule. Has no effect if no scrubber is running.
    pub fn scrub_now(&self, bytes_per_second: u64) {
        self.inner.scrub_requests.send_replace(Some(bytes_per_second.max(1)));
    }

    pub(crate) fn segments(&self) -> Vec<u32> {
        self.inner.reader().segments()
    }

    /// The chunks of a segment, in their order on the disk.
    pub(crate) async fn chunks_in(&self, segment: u32) -> Result<Vec<(ChunkName, RecordLocation)>, ChunkError> {
        self.inner.run_blocking(move |inner| inner.chunks_in(segment).map_err(|error| inner.index_error(&error))).await
    }

    pub(crate) fn scrub_requests(&self) -> watch::Receiver<Option<u64>> {
        self.inner.scrub_requests.subscribe()
    }

    pub(crate) fn scrub_progress(&self) -> Arc<Mutex<ScrubProgress>> {
        self.inner.scrub.clone()
    }

    pub(crate) async fn load_scrub_position(&self) -> Result<ScrubProgress, ChunkError> {
        let loaded = self.inner.run_blocking(|inner| Ok(ScrubProgress::load(&inner.dir))).await?;
        loaded.map_err(|error| self.inner.unavailable(error.to_string()))
    }

    pub(crate) async fn store_scrub_position(&self, position: ScrubProgress) -> Result<(), ChunkError> {
        if self.inner.dir.unwritable().is_some() {
            return Ok(());
        }
        let stored = self.inner.run_blocking(move |inner| Ok(position.store(&inner.dir))).await?;
        stored.map_err(|error| self.inner.unavailable(error.to_string()))
    }

    /// Replaces this drive's copy of its node's fault record. Calls must not overlap.
    pub async fn store_fault_record(&self, bytes: Vec<u8>) -> Result<(), ChunkError> {
        let stored = self.inner.run_blocking(move |inner| Ok(inner.dir.write_fault_record(bytes))).await?;
        stored.map_err(|error| self.inner.unavailable(error.fault().to_string()))
    }

    /// See [`JournalHandle::confirm_if_idle`].
    pub async fn confirm_if_idle(&self) -> Result<(), ChunkError> {
        self.inner.journal.confirm_if_idle().await.map_err(|error| self.inner.write_error(&error))
    }

    /// Makes completed deletes durable. Puts are already durable when they are acknowledged.
    pub async fn sync(&self) -> Result<(), ChunkError> {
        self.inner.journal.sync().await.map_err(|error| self.inner.write_error(&error))
    }

    /// Checks whether the drive is detached or its journal's writer has failed, which an idle drive would not notice. Returns
    /// false once the journal is closed, so that the caller can stop checking.
    pub async fn check_files(&self) -> bool {
        self.check_dir().await;
        match self.inner.journal.check().await {
            Err(error) if matches!(*error, JournalError::Closed) => {
                // Called for its side effect: if the journal closed because its writer failed, it makes the drive read-only.
                drop(self.inner.write_error(&error));
                false
            }
            // Reads and writes will detect any other problem.
            _ => true,
        }
    }

    async fn check_dir(&self) {
        let checking = self.inner.run_blocking(|inner| {
            inner.dir.check();
            inner.ensure_within_quota()
        });
        if let Err(error) = checking.await {
            tracing::debug!(%error, "a check of a drive's files failed");
        }
    }

    /// Finishes queued writes and closes the journal, so that the next open needs no scan. Reads continue to work;
    /// writes return `Unavailable`.
    pub async fn close(&self) -> Result<(), ChunkError> {
        let closed = self.inner.journal.close().await;
        self.check_dir().await;
        match closed {
            // A detached or unwritable drive has reported its failure already.
            Err(error) if !self.is_detached() && self.inner.dir.unwritable().is_none() => {
                Err(self.inner.write_error(&error))
            }
            _ => Ok(()),
        }
    }
}

impl DriveInner {
    fn reader(&self) -> &Reader {
        self.journal.reader()
    }

    fn lookup(&self, name: &ChunkName) -> Result<Option<RecordLocation>, ChunkError> {
        self.index.get(name).map_err(|error| self.index_error(&error))
    }

    /// An index failure makes the drive read-only. The index is rebuilt at the next open.
    fn index_error(&self, error: &IndexError) -> ChunkError {
        self.faults.record_write_failure(Fault::new(error.kind, error.to_string()));
        self.unavailable(error.to_string())
    }

    fn unavailable(&self, reason: String) -> ChunkError {
        ChunkError::Unavailable(self.id, Arc::from(reason))
    }

    fn damaged(&self, chunk: ChunkName, reason: String) -> ChunkError {
        ChunkError::Damaged { chunk, drive: self.id, reason }
    }

    /// Returns the result of a task that is never cancelled, and propagates its panic.
    fn join_result<T>(&self, joined: Result<T, JoinError>) -> Result<T, ChunkError> {
        joined.map_err(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => self.unavailable("the process is stopping".to_owned()),
        })
    }

    /// Records the latency of `call` if it succeeds.
    async fn timed<T>(
        &self,
        histogram: &Histogram,
        call: impl Future<Output = Result<T, ChunkError>>,
    ) -> Result<T, ChunkError> {
        let started = self.clock.elapsed();
        let result = call.await;
        if result.is_ok() {
            histogram.record(self.clock.elapsed().since(started));
        }
        result
    }
}

impl ChunkStore for Drive {
    fn drive(&self) -> DriveId {
        self.inner.id
    }

    fn put(&self, chunk: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        Box::pin(self.inner.timed(&self.inner.histograms.put, self.inner.put(chunk)))
    }

    fn get(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        Box::pin(self.inner.timed(&self.inner.histograms.get, self.inner.get(name, range)))
    }

    fn get_uncached(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        Box::pin(self.inner.timed(&self.inner.histograms.get, self.inner.get_once(name, range)))
    }

    fn is_cached(&self, name: ChunkName, range: Range<u32>) -> bool {
        self.inner.cache_policy.lock().is_cached(&name, &range)
    }

    fn header(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        Box::pin(self.inner.timed(&self.inner.histograms.head, self.inner.head(name)))
    }

    fn read_back(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        Box::pin(self.inner.timed(&self.inner.histograms.read_back, self.inner.read_back(name)))
    }

    fn delete(&self, name: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        Box::pin(self.inner.timed(&self.inner.histograms.delete, self.inner.delete(name)))
    }

    fn delete_with_neighbors(
        &self,
        name: ChunkName,
        candidates: Vec<ChunkName>,
    ) -> BoxFuture<'_, Result<Vec<ChunkName>, ChunkError>> {
        Box::pin(self.inner.timed(&self.inner.histograms.delete, self.inner.delete_around(name, candidates)))
    }

    fn list(&self, after: Option<ChunkName>, limit: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        Box::pin(self.inner.timed(&self.inner.histograms.list, self.inner.list(after, limit)))
    }

    fn latencies(&self) -> Latencies {
        self.inner.histograms.latencies()
    }

    fn writable(&self) -> Result<(), Fault> {
        self.inner.write_status()
    }

    fn health(&self) -> DriveHealth {
        let inner = &*self.inner;
        let space = inner.dir.files().space(&inner.dir.chunks()).unwrap_or_else(|error| {
            // Do not count more errors for a drive that has already failed.
            if inner.write_status().is_ok() {
                inner.faults.record_fault(None, io_fault(&error));
            }
            cairn_journal::files::Space { available_bytes: 0, total_bytes: 0 }
        });
        let (totals, usage) = (*inner.totals.lock(), inner.journal.usage());
        DriveHealth {
            writable: inner.write_status(),
            chunks: totals.chunks,
            live_bytes: totals.live_bytes,
            allocated_bytes: usage.allocated_bytes(),
            available_bytes: space
                .available_bytes
                .saturating_add(if inner.filesystem.preallocates { usage.unused_bytes } else { 0 })
                .saturating_sub(inner.headroom_bytes)
                .min(if inner.is_over_quota.load(Ordering::Relaxed) { 0 } else { space.total_bytes }),
            total_bytes: space.total_bytes,
            errors: inner.faults.errors(),
        }
    }
}

fn io_fault(error: &std::io::Error) -> Fault {
    Fault::new(cairn_journal::files::fault_kind(error), error.to_string())
}

impl fmt::Debug for Drive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Drive")
            .field("id", &self.inner.id)
            .field("path", &self.inner.dir.path())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
