//! Chunk deletion: remove the index entry, then punch a hole. Both steps run in a separate task that holds the name
//! locks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_core::{ChunkError, ChunkName};
use cairn_journal::{JournalError, PunchBatch, RecordLocation};

use super::DriveInner;
use crate::name_locks::NameGuard;
use crate::verify::record_name;

/// Adjacent chunks that are deleted with one hole punch, and their locks.
struct AdjacentChunks {
    batch: PunchBatch,
    locations: BTreeMap<ChunkName, RecordLocation>,
    _held: Vec<NameGuard>,
}

impl DriveInner {
    pub(super) async fn delete(self: &Arc<Self>, name: ChunkName) -> Result<bool, ChunkError> {
        self.ensure_writable()?;
        let held = self.names.lock(name).await;
        let Some(location) = self.lookup(&name)? else { return Ok(false) };
        let inner = self.clone();
        self.join_result(tokio::spawn(inner.punch(name, location, held)).await)?
    }

    async fn punch(
        self: Arc<Self>,
        name: ChunkName,
        location: RecordLocation,
        held: NameGuard,
    ) -> Result<bool, ChunkError> {
        self.unindex(&name, location)?;
        let punched = self.journal.punch(location, record_name(&name)).await;
        let deleted = match punched {
            Ok(true) => Ok(true),
            Ok(false) => {
                tracing::warn!(drive = %self.id, %name, %location, "the chunk to delete was already missing from the journal");
                Ok(true)
            }
            Err(error) => match &*error {
                // The record's header is damaged, so it may not be this chunk's, and is not punched. Its space is freed with its
                // segment. The delete still succeeds, because the next start would not index the record either.
                JournalError::Damaged { .. } | JournalError::WrongName { .. } => {
                    tracing::warn!(drive = %self.id, %name, %error, "deleted a chunk whose record is corrupt");
                    Ok(true)
                }
                _ => {
                    self.reindex(&name, location)?;
                    Err(self.punch_error(name, &error))
                }
            },
        };
        drop(held);
        deleted
    }

    pub(super) async fn delete_around(
        self: &Arc<Self>,
        name: ChunkName,
        candidates: Vec<ChunkName>,
    ) -> Result<Vec<ChunkName>, ChunkError> {
        self.ensure_writable()?;
        match self.lock_adjacent(name, candidates).await? {
            Some(adjacent) => self.join_result(tokio::spawn(self.clone().punch_adjacent(name, adjacent)).await)?,
            None => self.delete(name).await.map(|_| Vec::new()),
        }
    }

    /// Locks `name` and the candidates adjacent to it. Returns `None` if there are none, or if one of them is in use.
    async fn lock_adjacent(
        &self,
        name: ChunkName,
        candidates: Vec<ChunkName>,
    ) -> Result<Option<AdjacentChunks>, ChunkError> {
        let location = self.lookup(&name)?.filter(|location| self.journal.reader().can_batch_punch(*location));
        let Some(location) = location else { return Ok(None) };
        let mut names = BTreeMap::new();
        for other in candidates {
            names.extend(self.lookup(&other)?.map(|location| (location, other)));
        }
        names.insert(location, name);
        let records = names.iter().map(|(location, name)| (*location, record_name(name))).collect();
        let batch = self.journal.find_punch_batch(location, records).await.map_err(|error| self.write_error(&error))?;
        let Some(batch) = batch else { return Ok(None) };
        let locations: BTreeMap<ChunkName, RecordLocation> =
            batch.locations().iter().map(|location| (names[location], *location)).collect();
        let mut held = Vec::with_capacity(locations.len());
        for (name, location) in &locations {
            match self.names.try_lock(*name) {
                Some(guard) if self.lookup(name)? == Some(*location) => held.push(guard),
                _ => return Ok(None),
            }
        }
        Ok(Some(AdjacentChunks { batch, locations, _held: held }))
    }

    /// Returns the deleted chunks other than `name`.
    async fn punch_adjacent(
        self: Arc<Self>,
        name: ChunkName,
        all: AdjacentChunks,
    ) -> Result<Vec<ChunkName>, ChunkError> {
        let AdjacentChunks { batch, locations, _held } = all;
        locations.iter().try_for_each(|(name, location)| self.unindex(name, *location))?;
        if let Err(error) = self.journal.punch_batch(batch).await {
            locations.iter().try_for_each(|(name, location)| self.reindex(name, *location))?;
            return Err(self.punch_error(name, &error));
        }
        Ok(locations.into_keys().filter(|other| *other != name).collect())
    }

    fn unindex(&self, name: &ChunkName, location: RecordLocation) -> Result<(), ChunkError> {
        let before = self.index.remove(name).map_err(|error| self.index_error(&error))?;
        assert_eq!(before, Some(location), "the name has been locked since the lookup");
        // The order matters; see `DriveInner::deletes`.
        self.deletes.fetch_add(1, Ordering::SeqCst);
        self.heads.remove(name);
        let mut totals = self.totals.lock();
        totals.chunks -= 1;
        totals.live_bytes -= location.stored_bytes();
        Ok(())
    }

    /// Restores the index entry after a failed punch, so that the delete can be retried. The name is still locked.
    fn reindex(&self, name: &ChunkName, location: RecordLocation) -> Result<(), ChunkError> {
        self.index.insert(name, location).map_err(|error| self.index_error(&error))?;
        self.add_to_totals(location);
        Ok(())
    }

    /// A failed punch counts as a fault. It makes the drive read-only only if the journal now refuses all writes (is poisoned).
    pub(super) fn punch_error(&self, name: ChunkName, error: &JournalError) -> ChunkError {
        if let (JournalError::Io { .. }, None) = (error, self.journal.poisoned()) {
            self.faults.record_fault(Some(name), error.fault());
            return self.unavailable(error.to_string());
        }
        self.write_error(error)
    }
}
