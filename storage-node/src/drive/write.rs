//! Chunk writes, and the check of whether a drive is writable.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_core::bulk::{BURST_BYTES, BulkLimits, BulkPermit, BulkQueue, QueueFull, SizeClass};
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::waits::Queue;
use cairn_core::{ChunkError, ChunkHeader, ChunkName, ChunkRecord};
use cairn_journal::files::capabilities::FsCapabilities;
use cairn_journal::files::is_full;
use cairn_journal::{Append, JournalError, RecordLocation};

use super::DriveInner;
use crate::head_cache::CachedHead;
use crate::name_locks::NameGuard;
use crate::options::DriveOptions;
use crate::verify::record_name;

/// A write that is pending for this long counts as hung. A healthy disk writes one group, at most 64 MiB, in far less time.
const WRITE_HANG_TIMEOUT: Duration = Duration::from_secs(30);

/// The space that a drive must find before it accepts chunks again, after it has hit a filesystem quota.
const QUOTA_ROOM_BYTES: u64 = 32 << 20;

/// The queue in front of the journal. It bounds the groups for which a small chunk, a read or the log has to wait.
pub(super) fn new_queue(options: &DriveOptions) -> BulkQueue {
    BulkQueue::new(BulkLimits {
        queue: Queue::DriveWrite,
        window_bytes_min: BURST_BYTES,
        window_bytes_max: options.queue_bytes,
        // Each sync costs a hard disk two seeks, so narrow windows can halve its rate.
        undisturbed_factor: 4,
        waiting_max: options.waiting_max,
    })
}

impl DriveInner {
    pub(super) async fn put(self: &Arc<Self>, chunk: ChunkRecord) -> Result<(), ChunkError> {
        let body_bytes: usize = chunk.body.iter().map(bytes::Bytes::len).sum();
        assert_eq!(body_bytes, chunk.header.length() as usize, "the chunk length matches its header");
        self.ensure_writable()?;
        let name = *chunk.header.name();
        let held = self.names.lock(name).await;
        if self.lookup(&name)?.is_some() {
            return self.check_retry(name, &chunk.header).await;
        }
        if self.is_over_quota.load(Ordering::Relaxed) {
            self.run_blocking(Self::ensure_within_quota).await?;
        }
        let head_bytes = chunk.header.encode();
        let append = Append::new(record_name(&name), head_bytes.clone(), chunk.body);
        // Cache a copy of the header. The caller's may be a slice of a large buffer, which it would keep alive.
        let head = ChunkHeader::decode(&head_bytes).expect("an encoded header can be decoded");
        let permit = self.admit(SizeClass::of(body_bytes as u64), &append).await?;
        let inner = self.clone();
        self.join_result(tokio::spawn(inner.append(append, Arc::new(head), held, permit)).await)?
    }

    async fn append(
        self: Arc<Self>,
        append: Append,
        head: Arc<ChunkHeader>,
        held: NameGuard,
        permit: BulkPermit,
    ) -> Result<(), ChunkError> {
        let started = self.clock.elapsed();
        let location = self.journal.append(append).await.map_err(|error| self.write_error(&error))?;
        self.write_queue.record_latency(self.clock.elapsed().since(started));
        permit.record_progress(location.stored_bytes());
        drop(permit);
        let name = *head.name();
        // The record is already durable, so if the index fails now, the caller gets an error although the chunk is stored.
        let before = self.index.insert(&name, location).map_err(|error| self.index_error(&error))?;
        assert_eq!(before, None, "the name has been locked since the lookup");
        self.add_to_totals(location);
        self.heads.insert(name, CachedHead { location, head });
        drop(held);
        Ok(())
    }

    /// Reserves all of a chunk's queue space in one step (invariant 14). As in the journal, a chunk counts as at least one block.
    async fn admit(&self, size: SizeClass, append: &Append) -> Result<BulkPermit, ChunkError> {
        let bytes = append.stored_bytes().max(cairn_journal::BLOCK_BYTES);
        self.write_queue.admit(size, bytes).await.map_err(|QueueFull| ChunkError::Busy(self.id))
    }

    /// Handles a put of an existing name. An identical chunk is a retry and succeeds. Names are never reused, so a
    /// different chunk indicates a bug and must fail.
    async fn check_retry(self: &Arc<Self>, name: ChunkName, head: &ChunkHeader) -> Result<(), ChunkError> {
        let existing = self.head(name).await?;
        if *existing == *head {
            return Ok(());
        }
        Err(self.damaged(name, "a different chunk with this name already exists".to_owned()))
    }

    pub(super) fn add_to_totals(&self, location: RecordLocation) {
        let mut totals = self.totals.lock();
        totals.chunks += 1;
        totals.added_bytes += location.stored_bytes();
        totals.live_bytes += location.stored_bytes();
    }

    /// Returns the reason if the drive is not writable. A failure is permanent, but a hung write counts only until it
    /// completes.
    pub(super) fn write_status(&self) -> Result<(), Fault> {
        self.dir
            .detached()
            .map_or_else(|| self.faults.writable(), |reason| Err(Fault::new(FaultKind::Detached, reason)))?;
        self.dir.dropped().cloned().map_or(Ok(()), Err)?;
        let hung = |busy: Duration| Fault::new(FaultKind::Hung, format!("a write has hung for {} s", busy.as_secs()));
        self.hung_for().map(hung).map_or(Ok(()), Err)
    }

    /// After a write has hit a filesystem quota, fails until a test allocation succeeds. Chunks are refused meanwhile, so that
    /// what is left of the quota stays available for the metadata.
    pub(super) fn ensure_within_quota(&self) -> Result<(), ChunkError> {
        let _probing = self.quota_probe.lock();
        if self.is_over_quota.load(Ordering::Relaxed) {
            let bytes = QUOTA_ROOM_BYTES.min(self.headroom_bytes).max(1);
            FsCapabilities::with_probe_file(&**self.dir.files(), self.dir.path(), |file| file.allocate(bytes))
                .map_err(|error| {
                    if is_full(&error) { ChunkError::Full(self.id) } else { self.unavailable(error.to_string()) }
                })?;
            self.is_over_quota.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(super) fn hung_for(&self) -> Option<Duration> {
        let busy = self.clock.elapsed().since(self.journal.busy_since()?);
        (busy >= WRITE_HANG_TIMEOUT).then_some(busy)
    }

    pub(super) fn ensure_writable(&self) -> Result<(), ChunkError> {
        self.write_status().map_err(|fault| ChunkError::ReadOnly(self.id, fault.message))
    }

    pub(super) fn write_error(&self, error: &JournalError) -> ChunkError {
        if let (JournalError::Closed, Some(reason)) = (error, self.journal.poisoned()) {
            // The journal closed because its writer failed.
            return self.write_error(&JournalError::Poisoned(reason));
        }
        if let Some(reason) = self.dir.detached() {
            return ChunkError::Unavailable(self.id, reason);
        }
        match error {
            JournalError::Full { required_bytes, .. } => {
                let space = self.dir.files().space(&self.dir.chunks());
                if space.is_ok_and(|space| space.available_bytes / 2 > *required_bytes) {
                    self.is_over_quota.store(true, Ordering::Relaxed);
                }
                ChunkError::Full(self.id)
            }
            JournalError::Busy => ChunkError::Busy(self.id),
            JournalError::Closed | JournalError::TooLarge { .. } => self.unavailable(error.to_string()),
            JournalError::Poisoned(reason) => {
                self.faults.record_write_failure(error.fault());
                ChunkError::ReadOnly(self.id, reason.message.clone())
            }
            JournalError::Io { .. }
            | JournalError::Gone(_)
            | JournalError::Damaged { .. }
            | JournalError::WrongName { .. }
            | JournalError::Newer { .. }
            | JournalError::Foreign { .. } => {
                self.faults.record_write_failure(error.fault());
                self.unavailable(error.to_string())
            }
        }
    }
}
