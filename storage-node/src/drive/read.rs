//! Chunk reads. Data in the page cache is read inline, and other reads run on blocking threads. A long read
//! bypasses the page cache until its data has proved to be hot (`cache_policy`).
//!
//! Blocks are returned unverified, because the reader verifies them in any case. Only [`DriveInner::read_back`]
//! verifies data here.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::bulk::SizeClass;
use cairn_core::chunk::BLOCK_HASH_BYTES;
use cairn_core::chunk_store::ChunkStat;
use cairn_core::stripe::{LARGE_BLOCK_BYTES, SMALL_BLOCK_BYTES};
use cairn_core::waits::{self, Queue};
use cairn_core::{ChunkError, ChunkHeader, ChunkName, ChunkSlice};
use cairn_journal::{JournalError, Record, RecordHeader, RecordLocation, WriterMode};
use tokio_util::task::AbortOnDropHandle;

use super::DriveInner;
use super::cache_policy::{CacheUse, LONG_READ_BYTES_MIN};
use crate::admission::QueueFull;
use crate::head_cache::CachedHead;
use crate::index::IndexError;
use crate::verify::{self, VerifyError, record_name};

/// Longer reads use a blocking thread even if they are cached. The copy would stall the async thread, and costs much
/// more than the handoff.
const INLINE_BYTES_MAX: u32 = 1024 * 1024;

/// The journal's envelope and the fixed part of a chunk's header are shorter than this.
const FIXED_HEADER_BYTES_MAX: u64 = 256;

/// Chunks up to this size may hold small objects, and so have small blocks. Longer chunks nearly always have large blocks.
const SHARED_CHUNK_BYTES: u64 = 2 * 1024 * 1024;

/// Retries for a read whose chunk has moved. A chunk rarely moves twice, but concurrent readers can put its old location back
/// into the cache, which costs further retries.
const MOVES_PER_READ_MAX: usize = 32;

const INDEX_PAGE: usize = 1024;

/// Where a read may get its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadMode {
    /// Only from the page cache, without blocking.
    CacheOnly,
    /// From the page cache or the device.
    Blocking,
    /// From the device, without keeping the data in the page cache.
    Uncached,
}

/// Why a read returned no data.
enum ReadMiss {
    NotCached,
    /// The chunk's header is not in the page cache, which does not show that its data was evicted: a header that was read with
    /// direct I/O never entered that cache.
    HeaderNotCached,
    Failed(ChunkError),
}

impl From<ChunkError> for ReadMiss {
    fn from(error: ChunkError) -> Self {
        Self::Failed(error)
    }
}

impl DriveInner {
    pub(super) async fn get(self: &Arc<Self>, name: ChunkName, range: Range<u32>) -> Result<ChunkSlice, ChunkError> {
        let is_long = range.len() >= LONG_READ_BYTES_MIN as usize;
        let mut cache_use = if is_long { self.cache_policy.lock().decide(name, &range) } else { CacheUse::Hit };
        if cache_use == CacheUse::Hit {
            // If the range is too long to read inline, read only its first block, to test whether the range is still cached.
            let inline =
                if range.len() <= INLINE_BYTES_MAX as usize { range.clone() } else { range.start..range.start + 1 };
            match self.read_slice(name, &inline, ReadMode::CacheOnly) {
                Ok(slice) => {
                    if is_long && !self.has_cache_hits.load(Ordering::Relaxed) {
                        self.has_cache_hits.store(true, Ordering::Relaxed);
                    }
                    if inline == range {
                        return Ok(slice);
                    }
                }
                Err(ReadMiss::Failed(error)) => return Err(error),
                Err(ReadMiss::NotCached) if is_long && self.has_cache_hits.load(Ordering::Relaxed) => {
                    self.cache_policy.lock().record_eviction(&name);
                    cache_use = CacheUse::Bypass;
                }
                Err(ReadMiss::NotCached | ReadMiss::HeaderNotCached) => {}
            }
        }
        if let CacheUse::FillAfter(delay) = cache_use {
            self.fill_cache_after(delay, name, range.clone());
        }
        let mode = if matches!(cache_use, CacheUse::Hit | CacheUse::FillNow) {
            ReadMode::Blocking
        } else {
            ReadMode::Uncached
        };
        let started = self.clock.elapsed();
        let bytes = range.len();
        if SizeClass::of(bytes as u64) == SizeClass::Small {
            self.write_queue.record_small_work();
        }
        let read = move |inner: &Self| {
            let started = inner.clock.elapsed();
            Ok((expect_hit(inner.read_slice(name, &range, mode))?, inner.clock.elapsed().since(started)))
        };
        let (slice, in_calls) = self.run_blocking(read).await?;
        if mode == ReadMode::Uncached {
            // Count only the time in the read calls, not the wait for a thread. A simulated disk's delay occurs outside the
            // calls, so in simulation count the total time.
            let time =
                if self.writer_mode == WriterMode::Task { self.clock.elapsed().since(started) } else { in_calls };
            self.cache_policy.lock().record_device_read(bytes, time);
        }
        Ok(slice)
    }

    fn fill_cache_after(self: &Arc<Self>, delay: Duration, name: ChunkName, range: Range<u32>) {
        // Hold a weak reference, so that the delay does not keep the drive open.
        let inner = Arc::downgrade(self);
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            let Some(inner) = inner.upgrade() else { return };
            let end = range.end;
            let mut steps = range
                .clone()
                .step_by(INLINE_BYTES_MAX as usize)
                .map(move |at| at..end.min(at.saturating_add(INLINE_BYTES_MAX)));
            let fill = move |inner: &Self| {
                steps.try_for_each(|step| expect_hit(inner.read_slice(name, &step, ReadMode::Blocking)).map(drop))
            };
            // An error can be dropped here: the drive has counted it, and the next reader will report it.
            let is_filled = inner.run_blocking(fill).await.is_ok();
            inner.cache_policy.lock().end_fill(name, &range, is_filled);
        });
    }

    pub(super) async fn get_once(
        self: &Arc<Self>,
        name: ChunkName,
        range: Range<u32>,
    ) -> Result<ChunkSlice, ChunkError> {
        if range.len() < LONG_READ_BYTES_MIN as usize {
            return self.get(name, range).await;
        }
        self.run_blocking(move |inner| expect_hit(inner.read_slice(name, &range, ReadMode::Uncached))).await
    }

    pub(super) async fn head(self: &Arc<Self>, name: ChunkName) -> Result<Arc<ChunkHeader>, ChunkError> {
        let locate = move |inner: &Self, mode| {
            inner.following_move(name, || inner.locate(name, &(0..0), mode)).map(|(entry, _)| entry.head)
        };
        match locate(self, ReadMode::CacheOnly) {
            Ok(head) => Ok(head),
            Err(ReadMiss::Failed(error)) => Err(error),
            Err(ReadMiss::NotCached | ReadMiss::HeaderNotCached) => {
                self.run_blocking(move |inner| expect_hit(locate(inner, ReadMode::Blocking))).await
            }
        }
    }

    pub(super) async fn read_back(self: &Arc<Self>, name: ChunkName) -> Result<Arc<ChunkHeader>, ChunkError> {
        let verified = self
            .run_blocking(move |inner| expect_hit(inner.following_move(name, || Ok(inner.verify_on_device(name)?))))
            .await;
        if let Err(ChunkError::Damaged { .. }) = verified
            && self.faults.record_damaged(name)
        {
            self.dir.errors().count_damaged_chunk();
        }
        verified
    }

    /// Runs on a blocking thread. Reconciliation scans read large pages, which would stall other tasks.
    pub(super) async fn list(
        self: &Arc<Self>,
        after: Option<ChunkName>,
        limit: usize,
    ) -> Result<Vec<ChunkStat>, ChunkError> {
        self.run_blocking(move |inner| {
            let page = inner.index.page(after.as_ref(), limit).map_err(|error| inner.index_error(&error))?;
            let stat = |(name, location): (ChunkName, RecordLocation)| ChunkStat {
                name,
                stored_bytes: location.stored_bytes(),
            };
            Ok(page.into_iter().map(stat).collect())
        })
        .await
    }

    pub(super) fn chunks_in(&self, segment: u32) -> Result<Vec<(ChunkName, RecordLocation)>, IndexError> {
        let mut chunks = Vec::new();
        match self.reader().sealed_records(segment) {
            Ok(records) if !records.is_empty() => {
                for name in records.iter().filter_map(|record| verify::chunk_name(&record.name)) {
                    chunks.extend(self.index.get(&name)?.filter(|at| at.segment == segment).map(|at| (name, at)));
                }
            }
            Err(JournalError::Gone(_)) if !self.reader().segments().contains(&segment) => {}
            // The segment's footer cannot list its chunks: it is not written yet, or is unreadable. Scan the whole index instead.
            footer => {
                tracing::debug!(segment, error = ?footer.err(), "listing a segment's chunks from the index");
                let mut page = self.index.page(None, INDEX_PAGE)?;
                while let Some(&(last, _)) = page.last() {
                    chunks.extend(page.into_iter().filter(|(_, at)| at.segment == segment));
                    page = self.index.page(Some(&last), INDEX_PAGE)?;
                }
            }
        }
        chunks.sort_unstable_by_key(|(_, location)| *location);
        chunks.dedup();
        Ok(chunks)
    }

    /// Repeats a read that missed a chunk because its segment was being rewritten.
    fn following_move<T>(&self, name: ChunkName, read: impl Fn() -> Result<T, ReadMiss>) -> Result<T, ReadMiss> {
        for _ in 0..MOVES_PER_READ_MAX {
            match read() {
                Err(ReadMiss::Failed(ChunkError::NotFound(..)))
                    if !self.filesystem.punches && self.lookup(&name)?.is_some() => {}
                result => return result,
            }
        }
        Err(ChunkError::Busy(self.id).into())
    }

    fn read_slice(&self, name: ChunkName, range: &Range<u32>, mode: ReadMode) -> Result<ChunkSlice, ReadMiss> {
        self.following_move(name, || self.try_read_slice(name, range, mode))
    }

    fn try_read_slice(&self, name: ChunkName, range: &Range<u32>, mode: ReadMode) -> Result<ChunkSlice, ReadMiss> {
        let deletes = self.deletes.load(Ordering::SeqCst);
        let (CachedHead { location, head }, front) = self.locate(name, range, mode)?;
        if range.start > range.end || range.end > head.length() {
            let reason =
                format!("requested bytes {} to {}, but the chunk has {}", range.start, range.end, head.length());
            return Err(ReadMiss::Failed(self.damaged(name, reason)));
        }
        let wanted = head.aligned(range.clone());
        let blocks = if wanted.is_empty() {
            Bytes::new()
        } else if wanted.end as usize <= front.len() {
            front.slice(wanted.start as usize..wanted.end as usize)
        } else {
            let body_start = location.length - u64::from(head.length());
            let within = body_start + u64::from(wanted.start)..body_start + u64::from(wanted.end);
            let read = match mode {
                ReadMode::CacheOnly => Ok(self.reader().read_cached(location, within).ok_or(ReadMiss::NotCached)?),
                ReadMode::Blocking => with_retry(|| self.reader().read(location, within.clone())),
                ReadMode::Uncached => with_retry(|| self.reader().read_uncached(location, within.clone())),
            };
            read.map_err(|error| self.read_error(name, location, &error))?
        };
        // Check that the chunk is still at `location` if a delete has overlapped the read. Without hole punching, always check:
        // segment rewrites then move chunks, and they update the index before they delete the old record.
        if !self.filesystem.punches || self.deletes.load(Ordering::SeqCst) != deletes {
            self.ensure_not_deleted(name, location)?;
        }
        Ok(ChunkSlice::new(head, range.clone(), blocks))
    }

    /// Finds a chunk and its header. If the header is not cached and this is a direct read from the start of the chunk, one read
    /// fetches both the header and the data of `range`. Otherwise the returned data is empty.
    fn locate(&self, name: ChunkName, range: &Range<u32>, mode: ReadMode) -> Result<(CachedHead, Bytes), ReadMiss> {
        if let Some(entry) = self.heads.get(&name) {
            return Ok((entry, Bytes::new()));
        }
        let deletes = self.deletes.load(Ordering::SeqCst);
        let location = self.lookup(&name)?.ok_or(ChunkError::NotFound(name, self.id))?;
        let (reader, expected, header_bytes) = (self.reader(), record_name(&name), likely_header_bytes(location));
        let without_data = |header| Record { header, body: Bytes::new() };
        let read = match mode {
            ReadMode::CacheOnly => {
                reader.read_header_cached(location, &expected).ok_or(ReadMiss::HeaderNotCached)?.map(without_data)
            }
            ReadMode::Uncached if range.start == 0 => {
                let data_bytes = u64::from(range.end).next_multiple_of(LARGE_BLOCK_BYTES.into());
                reader.read_front_uncached(location, &expected, header_bytes + data_bytes)
            }
            ReadMode::Uncached => reader.read_front_uncached(location, &expected, header_bytes),
            ReadMode::Blocking => reader.read_header_within(location, &expected, header_bytes).map(without_data),
        };
        // The reads above extend into the data. After a media error, read the header alone, so that one bad data block does not
        // make the whole chunk unreadable.
        let read = match read {
            Err(error) if error.is_media_error() => reader.read_header_within(location, &expected, 0).map(without_data),
            read => read,
        };
        let Record { mut header, body } = read.map_err(|error| self.read_error(name, location, &error))?;
        // Copy the header, so that the cache entry does not keep the buffer with the chunk's data alive.
        header.header = Bytes::copy_from_slice(&header.header);
        let entry = CachedHead { location, head: self.verified_head(name, &header)? };
        self.heads.insert(name, entry.clone());
        if self.deletes.load(Ordering::SeqCst) != deletes {
            self.ensure_not_deleted(name, location)?;
        }
        Ok((entry, body))
    }

    /// Returns `NotFound` if the chunk was deleted or moved during a read.
    fn ensure_not_deleted(&self, name: ChunkName, location: RecordLocation) -> Result<(), ChunkError> {
        if self.lookup(&name)? == Some(location) {
            return Ok(());
        }
        self.heads.remove(&name);
        Err(ChunkError::NotFound(name, self.id))
    }

    fn verified_head(&self, name: ChunkName, record: &RecordHeader) -> Result<Arc<ChunkHeader>, ChunkError> {
        verify::chunk_head(record).map_err(|error| self.verification_error(name, error))
    }

    fn verification_error(&self, name: ChunkName, verify_error: VerifyError) -> ChunkError {
        match verify_error {
            VerifyError::Damaged(reason) => self.damaged(name, reason),
            VerifyError::Newer { found } => self.unavailable(format!("{name} has unsupported header version {found}")),
            VerifyError::Read(error) => {
                self.faults.record_fault(Some(name), super::io_fault(&error));
                self.unavailable(error.to_string())
            }
        }
    }

    /// Reads the whole record with direct I/O, bypassing all caches, and verifies its header and every block.
    fn verify_on_device(&self, name: ChunkName) -> Result<Arc<ChunkHeader>, ChunkError> {
        let location = self.lookup(&name)?.ok_or(ChunkError::NotFound(name, self.id))?;
        let record = with_retry(|| self.read_on_device(name, location)).map_err(|error| {
            let chunk_error = self.read_error(name, location, &error);
            if !matches!(chunk_error, ChunkError::NotFound(..)) {
                // Make the next start scan this segment. Otherwise it would trust the journal's index file, and list the
                // unreadable chunk as present again.
                self.journal.inspect_at_next_start(location.segment);
            }
            chunk_error
        })?;
        let head = self.verified_head(name, &record.header)?;
        let verdict = verify::body(&head, |range| Ok(record.body.slice(range.start as usize..range.end as usize)));
        match verdict {
            Ok(()) => Ok(head),
            Err(verify_error) => {
                // A concurrent delete leaves zeros, which are not damage.
                self.ensure_not_deleted(name, location)?;
                Err(self.verification_error(name, verify_error))
            }
        }
    }

    pub(super) fn read_on_device(&self, name: ChunkName, location: RecordLocation) -> Result<Record, JournalError> {
        match self.reader().read_record_direct(location, &record_name(&name)) {
            Err(JournalError::Io { source, .. }) if source.kind() == io::ErrorKind::Unsupported => {
                // The filesystem does not support direct I/O, as in some containers. This was logged when the drive
                // was opened.
                self.reader().read_record(location, &record_name(&name))
            }
            read => read,
        }
    }

    fn read_error(&self, name: ChunkName, location: RecordLocation, error: &JournalError) -> ChunkError {
        match error {
            JournalError::Gone(_) | JournalError::WrongName { .. } | JournalError::Damaged { .. } => {
                // The index shows whether the chunk was deleted concurrently or is damaged.
                match self.ensure_not_deleted(name, location) {
                    Ok(()) => {
                        tracing::warn!(drive = %self.id, %name, %error, "chunk is corrupt");
                        self.damaged(name, error.to_string())
                    }
                    Err(gone) => gone,
                }
            }
            JournalError::Io { source, .. } => {
                // Report the chunk as damaged only if the error is confined to its blocks. If other parts of the device cannot be
                // read either, the error may be transient, so report the drive as unavailable.
                let is_local = error.is_media_error() || source.kind() == io::ErrorKind::UnexpectedEof;
                if !is_local || !self.reader().is_device_readable(location) {
                    self.faults.record_fault(Some(name), super::io_fault(source));
                    return self.unavailable(error.to_string());
                }
                self.faults.record_bad_block(name, &super::io_fault(source));
                let deleted = self.ensure_not_deleted(name, location).err();
                deleted.unwrap_or_else(|| self.damaged(name, format!("it cannot be read: {error}")))
            }
            JournalError::Newer { .. }
            | JournalError::Foreign { .. }
            | JournalError::Poisoned(_)
            | JournalError::Full { .. }
            | JournalError::TooLarge { .. }
            | JournalError::Busy
            | JournalError::Closed => self.unavailable(error.to_string()),
        }
    }

    /// Runs a read that may block. Each drive has its own queue, so a slow disk does not delay reads from others.
    pub(super) async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> Result<T, ChunkError> + Send + 'static,
    ) -> Result<T, ChunkError> {
        if self.writer_mode == WriterMode::Task {
            return self.reader().simulate(|| read(self)).await;
        }
        let inner = self.clone();
        let reading = |slot| {
            tokio::task::spawn_blocking(move || {
                let result = read(&inner);
                drop(slot);
                result
            })
        };
        if let Some(slot) = self.reads.try_acquire() {
            return self.join_result(reading(slot).await)?;
        }
        // No slot is free, so wait for one in a separate task. Slots are granted in order, so if the caller stopped polling this
        // future, as one that reads from several drives may, it would block all later reads.
        let (inner, wait) = (self.clone(), waits::begin(Queue::DriveRead));
        let waiting = tokio::spawn(async move {
            let slot = inner.reads.acquire().await.map_err(|QueueFull| ChunkError::Busy(inner.id))?;
            drop(wait);
            inner.join_result(reading(slot).await)?
        });
        self.join_result(AbortOnDropHandle::new(waiting).await)?
    }
}

/// A single error may be transient, so a location counts as unreadable only after a second one.
fn with_retry<T>(read: impl Fn() -> Result<T, JournalError>) -> Result<T, JournalError> {
    read().or_else(|error| if error.is_media_error() { read() } else { Err(error) })
}

/// An estimate of a record's header length that is enough for nearly all chunks. The header has one checksum per block, so its
/// exact length depends on the block size, which is known only once the header has been read.
fn likely_header_bytes(location: RecordLocation) -> u64 {
    let small_blocks = location.length.min(SHARED_CHUNK_BYTES).div_ceil(SMALL_BLOCK_BYTES.into());
    let blocks = small_blocks.max(location.length.div_ceil(LARGE_BLOCK_BYTES.into()));
    FIXED_HEADER_BYTES_MAX + blocks * BLOCK_HASH_BYTES as u64
}

/// Converts the result of a blocking read, which cannot miss.
fn expect_hit<T>(read: Result<T, ReadMiss>) -> Result<T, ChunkError> {
    read.map_err(|miss| match miss {
        ReadMiss::Failed(error) => error,
        ReadMiss::NotCached | ReadMiss::HeaderNotCached => unreachable!("a blocking read cannot miss"),
    })
}
