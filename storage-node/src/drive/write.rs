//! Putting, and whether a drive takes writes at all.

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

/// No disk that is well takes so long over one group, which is 64 MiB at most.
const HANGS_AFTER: Duration = Duration::from_secs(30);

impl Core {
    pub(super) async fn put(self: &Arc<Self>, chunk: ChunkRecord) -> Result<(), ChunkError> {
        let body_bytes: usize = chunk.body.iter().map(bytes::Bytes::len).sum();
        assert_eq!(body_bytes, chunk.head.length() as usize, "a chunk is as long as its head says");
        self.writable()?;
        let name = *chunk.head.name();
        let held = self.names.lock(name).await;
        if self.lookup(&name)?.is_some() {
            return self.is_the_same(name, &chunk.head).await;
        }
        let head_bytes = chunk.head.encode();
        let append = Append::new(record_name(&name), head_bytes.clone(), chunk.body);
        // The head is remembered in a buffer of its own: the caller's may be a part of a large one, which would stay
        // in memory with it.
        let head = ChunkHead::decode(&head_bytes).expect("what was just encoded can be decoded");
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
        // The record is durable whatever comes now, so a failing index makes this "maybe happened".
        let before = self.index.insert(&name, place).map_err(|error| self.index_error(&error))?;
        assert_eq!(before, None, "the name was locked since it was looked up");
        self.enter(place);
        self.heads.insert(name, Known { place, head });
        drop(held);
        Ok(())
    }

    /// All of a chunk's room at once, as invariant 14 asks. A chunk longer than the queue takes all of it.
    async fn room_for(&self, append: &Append) -> Result<OwnedSemaphorePermit, ChunkError> {
        let wanted = blocks(append.stored_bytes()).min(self.room_blocks);
        self.room.enter(wanted).await.map_err(|TooLong| ChunkError::Busy(self.id))
    }

    /// A chunk of that name is here. A retry is answered as the first attempt was; a name is never used twice, so
    /// anything else is a mistake elsewhere that must not pass for success.
    async fn is_the_same(self: &Arc<Self>, name: ChunkName, head: &ChunkHead) -> Result<(), ChunkError> {
        let here = self.head(name).await?;
        if *here == *head {
            return Ok(());
        }
        Err(self.damaged(name, "another chunk of that name is here already".to_owned()))
    }

    pub(super) fn enter(&self, place: Place) {
        let mut ledger = self.ledger();
        ledger.chunks += 1;
        ledger.live_bytes += place.stored_bytes();
    }

    /// Whether it takes writes, and if not, why. One that has failed never does again; one that hangs does as soon as it goes on.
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

    /// What a failure of the journal's writer means to whoever asked.
    pub(super) fn write_error(&self, error: &JournalError) -> ChunkError {
        if let (JournalError::Closed, Some(why)) = (error, self.journal.poisoned()) {
            // Nobody closed it: its writer failed.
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
