//! Chunk writes, and the check of whether a drive is writable.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::{ChunkError, ChunkHead, ChunkName, ChunkRecord};
use cairn_journal::{Append, JournalError, Place};
use tokio::sync::OwnedSemaphorePermit;

use super::{Core, blocks};
use crate::head_cache::Known;
use crate::line::TooLong;
use crate::name_locks::NameGuard;
use crate::verify::record_name;

/// A healthy disk writes one group, at most 64 MiB, in far less time.
const HANGS_AFTER: Duration = Duration::from_secs(30);

impl Core {
    pub(super) async fn put(self: &Arc<Self>, chunk: ChunkRecord) -> Result<(), ChunkError> {
        let body_bytes: usize = chunk.body.iter().map(bytes::Bytes::len).sum();
        assert_eq!(body_bytes, chunk.head.length() as usize, "the chunk length matches its head");
        self.writable()?;
        let name = *chunk.head.name();
        let held = self.names.lock(name).await;
        if self.lookup(&name)?.is_some() {
            return self.is_the_same(name, &chunk.head).await;
        }
        let head_bytes = chunk.head.encode();
        let append = Append::new(record_name(&name), head_bytes.clone(), chunk.body);
        // Cache a copy of the head. The caller's may be a slice of a large buffer, which it would keep alive.
        let head = ChunkHead::decode(&head_bytes).expect("an encoded head can be decoded");
        let room = self.room_for(&append).await?;
        let core = self.clone();
        self.finished(tokio::spawn(core.append(append, Arc::new(head), held, room)).await)?
    }

    async fn append(
        self: Arc<Self>,
        append: Append,
        head: Arc<ChunkHead>,
        held: NameGuard,
        room: OwnedSemaphorePermit,
    ) -> Result<(), ChunkError> {
        let place = self.journal.append(append).await.map_err(|error| self.write_error(&error))?;
        drop(room);
        let name = *head.name();
        // The record is already durable, so an index error means an unknown outcome for the caller.
        let before = self.index.insert(&name, place).map_err(|error| self.index_error(&error))?;
        assert_eq!(before, None, "the name has been locked since the lookup");
        self.enter(place);
        self.heads.insert(name, Known { place, head });
        drop(held);
        Ok(())
    }

    /// Reserves all of a chunk's queue space in one step (invariant 14). A chunk larger than the queue takes the whole
    /// queue.
    async fn room_for(&self, append: &Append) -> Result<OwnedSemaphorePermit, ChunkError> {
        let wanted = blocks(append.stored_bytes()).min(self.room_blocks);
        self.room.enter(wanted).await.map_err(|TooLong| ChunkError::Busy(self.id))
    }

    /// Handles a put of an existing name. An identical chunk is a retry and succeeds. Names are never reused, so a
    /// different chunk indicates a bug and must fail.
    async fn is_the_same(self: &Arc<Self>, name: ChunkName, head: &ChunkHead) -> Result<(), ChunkError> {
        let here = self.head(name).await?;
        if *here == *head {
            return Ok(());
        }
        Err(self.damaged(name, "a different chunk with this name already exists".to_owned()))
    }

    pub(super) fn enter(&self, place: Place) {
        let mut ledger = self.ledger();
        ledger.chunks += 1;
        ledger.live_bytes += place.stored_bytes();
    }

    /// Returns the reason if the drive is not writable. A failure is permanent, but a hung write counts only until it
    /// completes.
    pub(super) fn takes_writes(&self) -> Result<(), Arc<str>> {
        self.condition.writable()?;
        match self.journal.busy_since().map(|since| self.clock.elapsed().since(since)) {
            Some(busy) if busy >= HANGS_AFTER => Err(format!("a write has hung for {} s", busy.as_secs()).into()),
            _ => Ok(()),
        }
    }

    pub(super) fn writable(&self) -> Result<(), ChunkError> {
        self.takes_writes().map_err(|why| ChunkError::ReadOnly(self.id, why))
    }

    /// Converts a journal write error to a chunk error.
    pub(super) fn write_error(&self, error: &JournalError) -> ChunkError {
        if let (JournalError::Closed, Some(why)) = (error, self.journal.poisoned()) {
            // The journal closed because its writer failed.
            return self.write_error(&JournalError::Poisoned(why));
        }
        match error {
            JournalError::Full { .. } => ChunkError::Full(self.id),
            JournalError::Busy => ChunkError::Busy(self.id),
            JournalError::Closed | JournalError::TooLarge { .. } => self.unavailable(error.to_string()),
            JournalError::Poisoned(why) => {
                self.condition.write_failed(error);
                ChunkError::ReadOnly(self.id, why.clone())
            }
            JournalError::Io { .. }
            | JournalError::Gone(_)
            | JournalError::Damaged { .. }
            | JournalError::WrongName { .. }
            | JournalError::Newer { .. }
            | JournalError::Foreign { .. } => {
                self.condition.write_failed(error);
                self.unavailable(error.to_string())
            }
        }
    }
}
