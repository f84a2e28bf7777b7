//! Evaluates a batch without side effects: computes the changed rows and the outcomes from the entry and the rows at
//! the preceding index.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::{LogIndex, checks};
use cairn_lsm::{LsmStore, View};
use cairn_state_machine::operation::{Received, RoundStep};
use cairn_state_machine::{ApplyError, Batch, Operation, Outcome, RowError, apply};
use futures::FutureExt as _;

use crate::apply::prefetch::EntryRows;
use crate::apply::state::{Applied, Effect, HashLink};
use crate::apply::{rows_failed, unsupported_version};
use crate::config::MetadataConfig;
use crate::error::NodeFailure;
use crate::leader::clock::Timestamps;

/// Each round of prefetching evaluates the entry again. An overwrite needs about eight rounds if nothing is cached.
const PREFETCH_ROUNDS_MAX: usize = 16;

/// Bounds the size of the later entries whose rows are prefetched along with an entry: a few thousand operations.
const FOLLOWING_BYTES_MAX: usize = 256 << 10;

const STALLED_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The result of evaluating an entry. Empty for an entry without operations.
#[derive(Debug, Default)]
pub struct Evaluation {
    pub(crate) effects: Vec<Effect>,
    pub(crate) outcomes: Vec<Vec<Outcome>>,
    pub(crate) times: Option<Timestamps>,
    /// The state hash after this entry.
    pub(crate) hash_link: Option<HashLink>,
    pub(crate) needs_backup: bool,
    pub(crate) sets_retain_until: bool,
}

/// The tombstones in the memtable that one entry may step over, which takes about a millisecond. A scan normally begins after the
/// rows that were deleted, so the simulator fails at this limit. But a client can delete the middle versions of a key, and then write
/// and delete its newest version again and again, or delete a hundred snapshots that lie before a hundred others. A flush ends that,
/// because the tree purges the tombstones that scans meet in runs.
const TOMBSTONES_MAX: u64 = 8192;

/// Evaluates entries. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Evaluator {
    pub rows: LsmStore,
    pub applied: Arc<Applied>,
    pub config: Arc<MetadataConfig>,
}

impl Evaluator {
    /// Evaluates an encoded batch against the rows at the preceding index. Returns `None` if that needs a disk read, fails or
    /// panics. The entry may never be committed, so only [`Self::evaluate`] may stop the node for it.
    pub fn evaluate_from_memory(&self, rows: View, index: LogIndex, bytes: &[u8]) -> Option<Evaluation> {
        let attempt = || self.attempt(&EntryRows::new(rows), index, &self.decode(index, bytes).ok()?).ok()?.ok();
        catch_unwind(AssertUnwindSafe(attempt)).ok()?
    }

    /// Evaluates the next entry. If that needs a disk read, it also prefetches the rows of the later `committed` entries.
    /// `prefetched` is the last entry whose rows have already been prefetched.
    pub(crate) async fn evaluate(
        &self,
        index: LogIndex,
        bytes: &[u8],
        committed: &[(LogIndex, Bytes)],
        prefetched: &mut LogIndex,
    ) -> Result<Evaluation, NodeFailure> {
        let (batch, mut rows) = (self.decode(index, bytes)?, EntryRows::new(self.rows.view()));
        // Ignore a panic here: it may come from a later entry or from incomplete rows. A panic caused by this entry recurs below.
        let prefetching = AssertUnwindSafe(self.prefetch(&mut rows, index, &batch, committed, prefetched));
        if let Some(evaluation) = prefetching.catch_unwind().await.unwrap_or(Ok(None))? {
            return Ok(evaluation);
        }
        rows.allow_waiting();
        loop {
            match self.attempt(&rows, index, &batch)? {
                Ok(evaluation) => return Ok(evaluation),
                // The read could not be served in time. Retry, because stopping the node would mark rows as corrupt that may be
                // intact.
                Err(error) => tracing::warn!(%index, %error, "cannot apply a log entry; retrying. Check the drives"),
            }
            tokio::time::sleep(STALLED_RETRY_INTERVAL).await;
        }
    }

    /// Prefetches rows in rounds and evaluates the entry. Returns `None` if rows are still uncached after the last round.
    async fn prefetch(
        &self,
        rows: &mut EntryRows,
        index: LogIndex,
        batch: &Batch,
        committed: &[(LogIndex, Bytes)],
        prefetched: &mut LogIndex,
    ) -> Result<Option<Evaluation>, NodeFailure> {
        let mut evaluation = match self.attempt(rows, index, batch)? {
            Ok(evaluation) => return Ok(Some(evaluation)),
            busy => busy,
        };
        let mut following = if index < *prefetched { Vec::new() } else { self.decode_after(index, committed) };
        *prefetched = following.last().map_or(*prefetched, |(last, _)| *last);
        for _ in 0..PREFETCH_ROUNDS_MAX {
            // Evaluate the following entries only to learn which rows they read. `rows` lacks the changes of the entries before
            // them, but that rarely changes what they read.
            following.retain(|(index, batch)| matches!(self.attempt(rows, *index, batch), Ok(Err(_))));
            if !rows.fetch_missed(self.config.blocking).await {
                break;
            }
            if evaluation.is_err() {
                evaluation = self.attempt(rows, index, batch)?;
            }
        }
        Ok(evaluation.ok())
    }

    fn decode(&self, index: LogIndex, bytes: &[u8]) -> Result<Batch, NodeFailure> {
        let batch =
            Batch::decode(bytes).map_err(|error| NodeFailure::Entry { index: index.0, reason: error.to_string() })?;
        if batch.machine_version > self.config.version_max {
            return Err(unsupported_version(index, batch.machine_version, self.config.version_max));
        }
        super::outdated::check_version(batch.machine_version)?;
        Ok(batch)
    }

    /// Decodes the `committed` entries after `index`, up to `FOLLOWING_BYTES_MAX`. It stops at an invalid entry, whose error is
    /// reported when that entry is applied.
    fn decode_after(&self, index: LogIndex, committed: &[(LogIndex, Bytes)]) -> Vec<(LogIndex, Batch)> {
        let mut room = FOLLOWING_BYTES_MAX;
        let decode = |(index, bytes): &(LogIndex, Bytes)| {
            room = room.checked_sub(bytes.len())?;
            Some((*index, self.decode(*index, bytes).ok()?))
        };
        committed.iter().filter(|(other, _)| *other > index).map_while(decode).collect()
    }

    /// The inner error is a [`RowError::Busy`], after which another attempt can succeed.
    fn attempt(
        &self,
        rows: &EntryRows,
        index: LogIndex,
        batch: &Batch,
    ) -> Result<Result<Evaluation, RowError>, NodeFailure> {
        if let Some(key) = &self.config.panic_on_key {
            let mut operations = batch.proposals.iter().flat_map(|proposal| &proposal.operations);
            let writes_key = operations.any(|it| it.unguarded().describe().key.is_some_and(|it| it.as_str() == key));
            assert!(!writes_key, "injected fault");
        }
        rows.take_tombstone_count();
        let applied = match apply(rows, index, batch) {
            Ok(applied) => applied,
            Err(ApplyError::Rows { source: busy @ RowError::Busy(_), .. }) => return Ok(Err(busy)),
            Err(ApplyError::Rows { index, source }) => return Err(rows_failed(index, &source)),
            Err(error) => return Err(NodeFailure::Entry { index: index.0, reason: error.to_string() }),
        };
        let tombstones = rows.take_tombstone_count();
        if tombstones > TOMBSTONES_MAX {
            assert!(!checks::is_expensive_enabled(), "entry {index} has stepped over {tombstones} tombstones");
            self.applied.request_flush();
        }
        assert_eq!(applied.outcomes.len(), batch.proposals.len(), "one list of outcomes per proposal");
        let hash_link = HashLink::extend(self.applied.effects_hash(), index, &applied.effects);
        let times = Timestamps { date: batch.time, confirmed: batch.lock_time() };
        let (effects, outcomes) = (applied.effects, applied.outcomes);
        Ok(Ok(Evaluation {
            effects,
            outcomes,
            times: Some(times),
            hash_link: Some(hash_link),
            needs_backup: batch.needs_backup(),
            sets_retain_until: batch.proposals.iter().flat_map(|it| &it.operations).any(sets_retain_until),
        }))
    }
}

/// Whether the operation carries an explicit retain-until date. A default retention is counted from the entry's date instead.
fn sets_retain_until(operation: &Operation) -> bool {
    match operation.unguarded() {
        Operation::PutObject { attributes, .. } => attributes.lock.is_some_and(|lock| lock.retention.is_some()),
        Operation::CreateUpload { lock, .. } => lock.is_some_and(|lock| lock.retention.is_some()),
        Operation::SetRetention { retention, .. } => retention.is_some(),
        Operation::Receive(_, Received::Round(round)) => {
            matches!(&round.step, RoundStep::Put(.., version) | RoundStep::Amend(.., version) if version.attributes().is_some_and(|it| it.lock.is_some()))
        }
        Operation::Import(_, imported) => sets_retain_until(imported),
        _ => false,
    }
}
