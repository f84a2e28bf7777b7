//! Implements openraft's state machine interface by delegating to the applier.

use std::io;
use std::sync::Arc;

use cairn_core::LogIndex;
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};

use super::format::{CheckpointRecord, ENTRY_HEADER_BYTES, Position, StoredRecord};
use super::membership::{stored, to_record};
use super::snapshot::{LatestCheckpoint, RunSetSnapshot};
use super::type_config::{EntryOutcomes, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use crate::apply::{Applier, EntryContent};
use crate::checkpoint::RunStore;

/// How many committed entries the applier sees at once, so that it can prefetch their rows together.
const WINDOW_ENTRIES: usize = 64;

/// Applies committed entries. An entry is never skipped: a failure stops the node.
#[derive(Debug)]
pub(crate) struct StateMachine {
    pub(super) applier: Applier,
    pub(super) store: Arc<RunStore>,
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = RunSetSnapshot;
    type SnapshotBuilder = LatestCheckpoint;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let state = self.applier.applied().state();
        Ok((state.last.map(LogId::from), stored(state.membership.as_ref())))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut windows = entries.try_ready_chunks(WINDOW_ENTRIES);
        while let Some(window) = windows.try_next().await.map_err(|error| error.1)? {
            let mut following = Vec::new();
            for (entry, _) in &window[1..] {
                if let EntryPayload::Normal(batch) = &entry.payload {
                    following.push((LogIndex(Position::from(entry.log_id).index), batch.0.slice(ENTRY_HEADER_BYTES..)));
                }
            }
            for (entry, responder) in window {
                let position = Position::from(entry.log_id);
                let content = match &entry.payload {
                    EntryPayload::Blank => EntryContent::Blank,
                    EntryPayload::Normal(batch) => EntryContent::Batch(&batch.0[ENTRY_HEADER_BYTES..]),
                    EntryPayload::Membership(membership) => EntryContent::Membership(to_record(membership)),
                };
                let outcomes = self.applier.apply(position, content, &following).await.map_err(|failure| {
                    self.store.failure.fail(failure.clone());
                    io::Error::other(failure)
                })?;
                if let Some(responder) = responder {
                    responder.send(EntryOutcomes(outcomes));
                }
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<LatestCheckpoint> {
        (force || self.store.latest_checkpoint.get().is_some()).then(|| self.store.latest_checkpoint.clone())
    }

    async fn get_snapshot_builder(&mut self) -> LatestCheckpoint {
        self.store.latest_checkpoint.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: RunSetSnapshot) -> Result<(), io::Error> {
        // This is never the local checkpoint, because the rows already include that at startup. It is a leader's snapshot, whose
        // runs have been fetched.
        let checkpoint = CheckpointRecord::from_bytes(&snapshot.checkpoint).map_err(io::Error::other)?;
        assert_eq!(
            checkpoint.applied.last.map(LogId::from),
            meta.last_log_id,
            "the checkpoint must be at the offered index"
        );
        self.store.install_snapshot(checkpoint).await.map_err(|failure| {
            self.store.failure.fail(failure.clone());
            io::Error::other(failure)
        })
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.store.latest_checkpoint.snapshot())
    }
}
