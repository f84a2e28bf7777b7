//! An in-memory chunk store with fault injection.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::chunk_store::{ChunkStat, DriveHealth};
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::lock::{Mutex, MutexGuard};
use cairn_core::{ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId};
use futures::future::BoxFuture;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// The reported capacity. It is not enforced; inject [`DriveFault::Full`] instead.
const CAPACITY_BYTES: u64 = 1 << 40;

/// A fault that lasts until it is cleared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DriveFault {
    Unavailable,
    /// Writes take effect but return `Unavailable`.
    LosesReplies,
    Full,
    /// Like `Full`, but the drive still reports that it is writable, as a real one does.
    OutOfSpace,
    ReadOnly,
    Busy,
    /// Writes block.
    Holding,
    /// Reads block.
    HoldingReads,
    /// Reads are delayed.
    Slow(Duration),
    /// Deletes are delayed.
    SlowToDelete(Duration),
}

#[derive(Debug)]
pub struct MemoryDrive {
    drive: DriveId,
    state: Mutex<State>,
    /// Notified when the fault changes.
    changed: Notify,
    /// Counts the blocked calls by its reference count. Each holds a clone, which is also dropped if the call is cancelled.
    held: Arc<()>,
}

#[derive(Debug, Default)]
struct State {
    chunks: BTreeMap<ChunkName, (Arc<ChunkHeader>, Bytes)>,
    fault: Option<DriveFault>,
    errors: u64,
    gets: u64,
    got_bytes: u64,
    /// The read rate in bytes per second, and the time at which all queued reads will have finished.
    read_limit: Option<(u64, Instant)>,
}

impl MemoryDrive {
    pub fn new(drive: DriveId) -> Arc<Self> {
        Arc::new(Self { drive, state: Mutex::default(), changed: Notify::new(), held: Arc::default() })
    }

    pub fn set_fault(&self, fault: impl Into<Option<DriveFault>>) {
        self.state().fault = fault.into();
        self.changed.notify_waiters();
    }

    /// Makes the drive serve reads one at a time, at this rate.
    pub fn limit_reads(&self, bytes_per_second: u64) {
        self.state().read_limit = Some((bytes_per_second, Instant::now()));
    }

    /// The number of calls that are [blocked](DriveFault::Holding).
    pub fn held(&self) -> usize {
        Arc::strong_count(&self.held) - 1
    }

    async fn hold(&self, during: DriveFault) {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            if self.state().fault != Some(during) {
                return;
            }
            let _held = Arc::clone(&self.held);
            changed.await;
        }
    }

    /// Flips a bit in a block. Returns whether the block exists.
    pub fn damage(&self, name: ChunkName, block: u32) -> bool {
        let mut state = self.state();
        let Some((head, body)) = state.chunks.get_mut(&name) else { return false };
        let at = (block * head.block_bytes()) as usize;
        if at >= body.len() {
            return false;
        }
        let mut bytes = body.to_vec();
        bytes[at] ^= 0x10;
        *body = Bytes::from(bytes);
        true
    }

    /// Removes a chunk silently. Returns whether it existed.
    pub fn lose(&self, name: ChunkName) -> bool {
        self.state().chunks.remove(&name).is_some()
    }

    /// Copies a chunk to another name, like a misdirected write.
    pub fn misdirect(&self, from: ChunkName, to: ChunkName) -> bool {
        let mut state = self.state();
        let Some(record) = state.chunks.get(&from).cloned() else { return false };
        state.chunks.insert(to, record);
        true
    }

    pub fn names(&self) -> Vec<ChunkName> {
        self.state().chunks.keys().copied().collect()
    }

    /// Returns and resets the number of reads and of bytes read.
    pub fn take_reads(&self) -> (u64, u64) {
        let mut state = self.state();
        (std::mem::take(&mut state.gets), std::mem::take(&mut state.got_bytes))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Locks the state, unless the fault prevents reads.
    fn readable(&self) -> Result<MutexGuard<'_, State>, ChunkError> {
        let mut state = self.state();
        let error = match state.fault {
            Some(DriveFault::Unavailable) => self.unreachable(),
            Some(DriveFault::Busy) => ChunkError::Busy(self.drive),
            _ => return Ok(state),
        };
        state.errors += 1;
        Err(error)
    }

    /// Locks the state, unless the fault prevents writes.
    fn writable(&self) -> Result<MutexGuard<'_, State>, ChunkError> {
        let mut state = self.readable()?;
        let error = match state.fault {
            Some(DriveFault::Full | DriveFault::OutOfSpace) => ChunkError::Full(self.drive),
            Some(DriveFault::ReadOnly) => ChunkError::ReadOnly(self.drive, Arc::from("injected fault")),
            _ => return Ok(state),
        };
        state.errors += 1;
        Err(error)
    }

    fn unreachable(&self) -> ChunkError {
        ChunkError::Unavailable(self.drive, Arc::from("injected fault"))
    }

    /// Returns the result of a write, unless replies are being lost.
    fn reply<T>(&self, state: &mut State, reply: T) -> Result<T, ChunkError> {
        if state.fault == Some(DriveFault::LosesReplies) {
            state.errors += 1;
            return Err(self.unreachable());
        }
        Ok(reply)
    }

    fn put_now(&self, chunk: ChunkRecord) -> Result<(), ChunkError> {
        let mut state = self.writable()?;
        let body = chunk.body.concat();
        assert_eq!(body.len(), chunk.header.length() as usize, "the body has the length in the header");
        state.chunks.entry(*chunk.header.name()).or_insert((chunk.header, Bytes::from(body)));
        self.reply(&mut state, ())
    }

    fn get_now(&self, name: ChunkName, range: Range<u32>) -> Result<ChunkSlice, ChunkError> {
        let mut state = self.readable()?;
        state.gets += 1;
        let (head, body) = state.chunks.get(&name).cloned().ok_or(ChunkError::NotFound(name, self.drive))?;
        if range.end > head.length() {
            let reason = format!("range {range:?} exceeds the chunk's {} bytes", head.length());
            return Err(ChunkError::Damaged { chunk: name, drive: self.drive, reason });
        }
        let aligned = head.aligned(range.clone());
        state.got_bytes += aligned.len() as u64;
        Ok(ChunkSlice::new(head, range, body.slice(aligned.start as usize..aligned.end as usize)))
    }

    fn header_now(&self, name: ChunkName) -> Result<Arc<ChunkHeader>, ChunkError> {
        let state = self.readable()?;
        state.chunks.get(&name).map(|(head, _)| head.clone()).ok_or(ChunkError::NotFound(name, self.drive))
    }

    fn read_back_now(&self, name: ChunkName) -> Result<Arc<ChunkHeader>, ChunkError> {
        let head = self.header_now(name)?;
        let slice = self.get_now(name, 0..head.length())?;
        slice.without_cache().verify(&name).map_err(|bad| ChunkError::damaged(self.drive, bad))?;
        Ok(head)
    }

    fn delete_now(&self, name: ChunkName) -> Result<bool, ChunkError> {
        let mut state = self.readable()?;
        let existed = state.chunks.remove(&name).is_some();
        self.reply(&mut state, existed)
    }

    fn list_now(&self, after: Option<ChunkName>, limit: usize) -> Result<Vec<ChunkStat>, ChunkError> {
        let state = self.readable()?;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let stat = |(name, (_, body)): (&ChunkName, &(Arc<ChunkHeader>, Bytes))| ChunkStat {
            name: *name,
            stored_bytes: body.len() as u64,
        };
        Ok(state.chunks.range((from, Bound::Unbounded)).map(stat).take(limit).collect())
    }
}

impl ChunkStore for MemoryDrive {
    fn drive(&self) -> DriveId {
        self.drive
    }

    fn put(&self, chunk: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        Box::pin(async move {
            self.hold(DriveFault::Holding).await;
            self.put_now(chunk)
        })
    }

    fn get(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        Box::pin(async move {
            let fault = self.state().fault;
            if let Some(DriveFault::Slow(by)) = fault {
                tokio::time::sleep(by).await;
            }
            self.hold(DriveFault::HoldingReads).await;
            let done = self.state().read_limit.as_mut().filter(|_| fault.is_none()).map(|(rate, done)| {
                *done = Instant::now().max(*done) + Duration::from_secs_f64(range.len() as f64 / *rate as f64);
                *done
            });
            if let Some(done) = done {
                sleep_until(done).await;
            }
            self.get_now(name, range)
        })
    }

    fn header(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        Box::pin(async move { self.header_now(name) })
    }

    fn read_back(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        Box::pin(async move { self.read_back_now(name) })
    }

    fn delete(&self, name: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        Box::pin(async move {
            let fault = self.state().fault;
            if let Some(DriveFault::SlowToDelete(by)) = fault {
                tokio::time::sleep(by).await;
            }
            self.delete_now(name)
        })
    }

    /// Memory has no physical neighbors. A healthy drive deletes the second of the `candidates` anyway, so that tests see both a
    /// deleted and a surviving candidate.
    fn delete_with_neighbors(
        &self,
        name: ChunkName,
        candidates: Vec<ChunkName>,
    ) -> BoxFuture<'_, Result<Vec<ChunkName>, ChunkError>> {
        Box::pin(async move {
            self.delete(name).await?;
            let is_healthy = self.state().fault.is_none();
            Ok(candidates.get(1).copied().filter(|other| is_healthy && self.lose(*other)).into_iter().collect())
        })
    }

    fn list(&self, after: Option<ChunkName>, limit: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        Box::pin(async move { self.list_now(after, limit) })
    }

    fn health(&self) -> DriveHealth {
        let state = self.state();
        let live_bytes = state.chunks.values().map(|(_, body)| body.len() as u64).sum();
        let writable = match state.fault {
            None
            | Some(DriveFault::LosesReplies | DriveFault::Holding | DriveFault::Slow(_) | DriveFault::OutOfSpace) => {
                Ok(())
            }
            Some(fault) => Err(Fault::new(FaultKind::Failed, format!("{fault:?}"))),
        };
        DriveHealth {
            writable,
            chunks: state.chunks.len() as u64,
            live_bytes,
            allocated_bytes: live_bytes,
            available_bytes: CAPACITY_BYTES.saturating_sub(live_bytes),
            total_bytes: CAPACITY_BYTES,
            errors: state.errors,
        }
    }
}
