//! Chunk reads. Data in the page cache is read inline, and other reads run on blocking threads.
//!
//! Blocks are returned unverified, because the reader verifies them in any case. Only [`DriveInner::read_back`]
//! verifies data here.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_core::chunk_store::ChunkStat;
use cairn_core::{ChunkError, ChunkHead, ChunkName, ChunkSlice};
use cairn_journal::{JournalError, Place, Record, RecordHead, Shell};
use tokio_util::task::AbortOnDropHandle;

use super::Core;
use super::streams::{LONG_BYTES_MIN, STEP_BYTES_MIN};
use crate::head_cache::Known;
use crate::line::TooLong;
use crate::verify::{self, Unsound, record_name};

/// Longer reads use a blocking thread even if they are cached. The copy would stall the async thread, and costs much
/// more than the handoff.
const INLINE_BYTES_MAX: u32 = 1024 * 1024;

/// Shorter reads do not bypass the page cache, since the data may be cached.
const ONCE_BYTES_MIN: usize = 256 * 1024;

/// The read-ahead for sequential reads, which saves seeks on rotating disks.
const AHEAD_BYTES: u64 = 4 * 1024 * 1024;

/// How often an unreadable location is tried before it counts as damaged. A single error may be transient.
const ATTEMPTS: usize = 2;

/// Where a read may get its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// Only from the page cache, without blocking.
    Memory,
    /// From the page cache or the device.
    Device,
    /// From the device, without keeping the data in the page cache.
    DeviceOnce,
}

/// Why a read returned no data.
enum Missed {
    NotInMemory,
    Failed(ChunkError),
}

impl From<ChunkError> for Missed {
    fn from(error: ChunkError) -> Self {
        Self::Failed(error)
    }
}

impl Core {
    pub(super) async fn get(self: &Arc<Self>, name: ChunkName, range: Range<u32>) -> Result<ChunkSlice, ChunkError> {
        match self.slice(name, &range, Reach::Memory) {
            Ok(slice) => Ok(slice),
            Err(Missed::Failed(error)) => Err(error),
            Err(Missed::NotInMemory) => {
                self.on_a_reading_thread(move |core| on_device(core.slice(name, &range, Reach::Device))).await
            }
        }
    }

    pub(super) async fn get_once(
        self: &Arc<Self>,
        name: ChunkName,
        range: Range<u32>,
    ) -> Result<ChunkSlice, ChunkError> {
        if range.len() < ONCE_BYTES_MIN {
            return self.get(name, range).await;
        }
        self.on_a_reading_thread(move |core| on_device(core.slice(name, &range, Reach::DeviceOnce))).await
    }

    pub(super) async fn head(self: &Arc<Self>, name: ChunkName) -> Result<Arc<ChunkHead>, ChunkError> {
        match self.known(name, Reach::Memory) {
            Ok(known) => Ok(known.head),
            Err(Missed::Failed(error)) => Err(error),
            Err(Missed::NotInMemory) => {
                self.on_a_reading_thread(move |core| on_device(core.known(name, Reach::Device)).map(|k| k.head)).await
            }
        }
    }

    pub(super) async fn read_back(self: &Arc<Self>, name: ChunkName) -> Result<Arc<ChunkHead>, ChunkError> {
        let verified = self.on_a_reading_thread(move |core| core.verify_on_device(name)).await;
        if let Err(ChunkError::Damaged { .. }) = verified {
            self.condition.note_damaged(name);
        }
        verified
    }

    /// Runs on a blocking thread. Reconciliation scans read large pages, which would stall other tasks.
    pub(super) async fn list(
        self: &Arc<Self>,
        after: Option<ChunkName>,
        limit: usize,
    ) -> Result<Vec<ChunkStat>, ChunkError> {
        self.on_a_reading_thread(move |core| {
            let page = core.index.page(after.as_ref(), limit).map_err(|error| core.index_error(&error))?;
            let stat = |(name, place): (ChunkName, Place)| ChunkStat { name, stored_bytes: place.stored_bytes() };
            Ok(page.into_iter().map(stat).collect())
        })
        .await
    }

    /// Reads the blocks that cover a range.
    fn slice(&self, name: ChunkName, range: &Range<u32>, reach: Reach) -> Result<ChunkSlice, Missed> {
        let deletes = self.deletes.load(Ordering::SeqCst);
        let Known { place, head } = self.known(name, reach)?;
        if range.start > range.end || range.end > head.length() {
            let what = format!("requested bytes {} to {}, but the chunk has {}", range.start, range.end, head.length());
            return Err(Missed::Failed(self.damaged(name, what)));
        }
        let wanted = head.aligned(range.clone());
        let blocks = if wanted.is_empty() {
            Bytes::new()
        } else {
            let body_start = place.length - u64::from(head.length());
            let within = body_start + u64::from(wanted.start)..body_start + u64::from(wanted.end);
            let length = wanted.end - wanted.start;
            let is_step = length >= STEP_BYTES_MIN;
            match reach {
                Reach::Memory if length > INLINE_BYTES_MAX => return Err(Missed::NotInMemory),
                Reach::Memory => {
                    let blocks = self.reader().read_cached(place, within).ok_or(Missed::NotInMemory)?;
                    if is_step {
                        self.streams.reads(&name, range);
                    }
                    blocks
                }
                Reach::Device => {
                    let ahead = if is_step && self.streams.goes_on(&name, range) { AHEAD_BYTES } else { 0 };
                    if ahead > 0 || length >= LONG_BYTES_MIN {
                        self.reader().will_read(place, within.start..(within.end + ahead).min(place.length));
                    }
                    self.reader().read(place, within).map_err(|error| self.read_error(name, place, &error))?
                }
                Reach::DeviceOnce => {
                    self.reader().read_once(place, within).map_err(|error| self.read_error(name, place, &error))?
                }
            }
        };
        if self.deletes.load(Ordering::SeqCst) != deletes {
            self.still_there(name, place)?;
        }
        Ok(ChunkSlice::new(head, range.clone(), blocks))
    }

    /// Returns a chunk's location and head, from the cache or the journal.
    fn known(&self, name: ChunkName, reach: Reach) -> Result<Known, Missed> {
        if let Some(known) = self.heads.get(&name) {
            return Ok(known);
        }
        let deletes = self.deletes.load(Ordering::SeqCst);
        let place = self.lookup(&name)?.ok_or(ChunkError::NotFound(name, self.id))?;
        let read = match reach {
            Reach::Memory => self.reader().read_head_cached(place, &record_name(&name)).ok_or(Missed::NotInMemory)?,
            Reach::Device | Reach::DeviceOnce => self.reader().read_head(place, &record_name(&name)),
        };
        let record = read.map_err(|error| self.read_error(name, place, &error))?;
        let known = Known { place, head: self.sound_head(name, &record)? };
        self.heads.insert(name, known.clone());
        if self.deletes.load(Ordering::SeqCst) != deletes {
            self.still_there(name, place)?;
        }
        Ok(known)
    }

    /// Returns `NotFound` if the chunk was deleted during a read.
    fn still_there(&self, name: ChunkName, place: Place) -> Result<(), ChunkError> {
        if self.lookup(&name)? == Some(place) {
            return Ok(());
        }
        self.heads.remove(&name);
        Err(ChunkError::NotFound(name, self.id))
    }

    fn sound_head(&self, name: ChunkName, record: &RecordHead) -> Result<Arc<ChunkHead>, ChunkError> {
        verify::chunk_head(record).map_err(|unsound| self.unsound(name, unsound))
    }

    fn unsound(&self, name: ChunkName, unsound: Unsound) -> ChunkError {
        match unsound {
            Unsound::Damaged(what) => self.damaged(name, what),
            Unsound::Newer { found } => self.unavailable(format!("{name} has unsupported head version {found}")),
            Unsound::Read(error) => {
                self.condition.fault(Some(name), &error);
                self.unavailable(error.to_string())
            }
        }
    }

    /// Reads the whole record with direct I/O, bypassing all caches, and verifies its head and every block.
    fn verify_on_device(&self, name: ChunkName) -> Result<Arc<ChunkHead>, ChunkError> {
        let place = self.lookup(&name)?.ok_or(ChunkError::NotFound(name, self.id))?;
        let mut attempt = 1;
        let record = loop {
            match self.read_on_device(name, place) {
                Ok(record) => break record,
                Err(error) if error.is_bad_place() && attempt < ATTEMPTS => attempt += 1,
                Err(error) => {
                    let said = self.read_error(name, place, &error);
                    // If the whole device is unresponsive, the error may be transient. If other reads succeed, the
                    // chunk is lost.
                    if !error.is_bad_place() || !self.reader().answers(place) {
                        return Err(said);
                    }
                    self.still_there(name, place)?;
                    return Err(self.damaged(name, format!("it cannot be read: {error}")));
                }
            }
        };
        let head = self.sound_head(name, &record.head)?;
        let judged = verify::body(&head, |range| Ok(record.body.slice(range.start as usize..range.end as usize)));
        match judged {
            Ok(()) => Ok(head),
            Err(unsound) => {
                // A concurrent delete leaves zeros, which are not damage.
                self.still_there(name, place)?;
                Err(self.unsound(name, unsound))
            }
        }
    }

    fn read_on_device(&self, name: ChunkName, place: Place) -> Result<Record, JournalError> {
        match self.reader().read_record_device(place, &record_name(&name)) {
            Err(JournalError::Io { source, .. }) if source.kind() == io::ErrorKind::Unsupported => {
                // The file system does not support direct I/O, as in some containers. This was logged when the drive
                // was opened.
                self.reader().read_record(place, &record_name(&name))
            }
            read => read,
        }
    }

    /// Converts a journal read error to a chunk error.
    fn read_error(&self, name: ChunkName, place: Place, error: &JournalError) -> ChunkError {
        match error {
            JournalError::Gone(_) | JournalError::WrongName { .. } | JournalError::Damaged { .. } => {
                // The index shows whether the chunk was deleted concurrently or is damaged.
                match self.still_there(name, place) {
                    Ok(()) => {
                        tracing::warn!(drive = %self.id, %name, %error, "chunk is corrupt");
                        self.damaged(name, error.to_string())
                    }
                    Err(gone) => gone,
                }
            }
            JournalError::Io { source, .. } => {
                self.condition.fault(Some(name), source);
                self.unavailable(error.to_string())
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
    pub(super) async fn on_a_reading_thread<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Self) -> Result<T, ChunkError> + Send + 'static,
    ) -> Result<T, ChunkError> {
        if self.shell == Shell::Task {
            return read(self);
        }
        let core = self.clone();
        let reading = |slot| {
            tokio::task::spawn_blocking(move || {
                let answer = read(&core);
                drop(slot);
                answer
            })
        };
        if let Some(slot) = self.reads.walk_in(1) {
            return self.finished(reading(slot).await)?;
        }
        // Wait in a separate task. A caller that reads from several drives may not be polling this future when the
        // permit is granted.
        let core = self.clone();
        let waiting = tokio::spawn(async move {
            let slot = core.reads.enter(1).await.map_err(|TooLong| ChunkError::Busy(core.id))?;
            core.finished(reading(slot).await)?
        });
        self.finished(AbortOnDropHandle::new(waiting).await)?
    }
}

/// Converts the result of a blocking read, which cannot miss.
fn on_device<T>(read: Result<T, Missed>) -> Result<T, ChunkError> {
    read.map_err(|missed| match missed {
        Missed::Failed(error) => error,
        Missed::NotInMemory => unreachable!("a blocking read cannot miss"),
    })
}
