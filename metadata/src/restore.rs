//! Rebuilds the metadata offline from a copy, as the first state of a new generation of the cluster.
//!
//! ```text
//! copy the base's runs -> replay the entries, checking the state hash -> Restored (the caller shows it, and asks)
//!     -> skip to the generation's index -> BeginRecovery, end all sessions, one voter -> flush -> write the new log
//! ```
//!
//! Everything is written to directories that the running cluster does not use, so a failure at any step changes nothing. The
//! caller makes the result effective by recording the generation on the node's drives.

mod time;

use std::sync::Arc;

use cairn_core::{LogIndex, WallTime};
use cairn_lsm::{CompactionPolicy, LsmError, LsmOptions, LsmStore, RunSet};
use cairn_oplog::{OpLog, OpLogError};
use cairn_state_machine::batch::{RELEASE_0_4_VERSION, RequestId};
use cairn_state_machine::operation::RecoveryStart;
use cairn_state_machine::rows::backup::{BACKUP_TEXT_BYTES_MAX, LogPoint};
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::session::{SessionKind, SessionRow};
use cairn_state_machine::{Batch, Operation, Outcome, Proposal, Row, RowError, RowSource};

use crate::apply::state::Applied;
use crate::apply::{Applier, EntryContent, active_version, outdated};
use crate::client::view::RowsAt;
use crate::config::MetadataConfig;
use crate::error::NodeFailure;
use crate::export::{MetadataSource, SourceError};
use crate::raft::{
    AppliedState, CheckpointRecord, FormatError, MembershipRecord, Position, PurgePoint, StoredEntry, StoredRecord,
    decode_entry,
};
use crate::trail;

/// A generation begins at least this many indexes after the last one that is known to have been used.
pub const GENERATION_GAP: u64 = 1 << 36;

/// More entries per millisecond than any cluster commits on average.
const INDEXES_PER_MS: u64 = 32;

/// The time from which [`next_generation`] counts: 2026-01-01. Bucket ids have room for a 48-bit index, and the indexes derived
/// from the clock stay in the lower half of that range until 2165.
pub const GENERATION_EPOCH: WallTime = WallTime(1_767_225_600_000);
const CLOCK_INDEX_MAX: u64 = 1 << 47;

/// The number of a new generation, which is also its first log index and the member id of its first voter. Version ids, bucket
/// ids and member ids are log indexes, so it must be above every index of the lost history. `known` is the highest index or
/// generation that any survivor or backup mentions. The result also grows with the clock, in case a later generation was lost
/// without a trace.
pub fn next_generation(known: LogIndex, now: WallTime) -> LogIndex {
    let by_clock = now.0.saturating_sub(GENERATION_EPOCH.0).saturating_mul(INDEXES_PER_MS).min(CLOCK_INDEX_MAX);
    LogIndex(known.0.max(by_clock) + GENERATION_GAP)
}

/// The last entry to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreTarget {
    Latest,
    Index(LogIndex),
    /// The last entry that is not later than this.
    Time(WallTime),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreProgress {
    Copying { bytes: u64, total: u64 },
    Replaying { index: LogIndex },
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Source(SourceError),
    #[error("the copy of the metadata is inconsistent: {0}")]
    Inconsistent(String),
    #[error("the rows after entry {0} differ from those that the cluster had; use the release that wrote the backup")]
    Diverged(LogIndex),
    #[error(
        "a clock was wrong around that time, so the restore could lack earlier changes or include later ones: use `--to {}` for the \
         state before the uncertain changes, `--to {}` for that after them, or an index in between",
        before.0, after.0
    )]
    UncertainTime { before: LogIndex, after: LogIndex },
    #[error("there is nothing to restore: the cluster did not exist yet at that point")]
    Empty,
    #[error("cannot write the restored metadata: {0}")]
    Runs(#[from] LsmError),
    #[error("cannot write the new operation log: {0}")]
    Log(#[from] OpLogError),
    #[error(transparent)]
    Rows(#[from] RowError),
    #[error(transparent)]
    Format(#[from] FormatError),
    #[error(
        "this point needs state machine version {found}, which this release cannot restore. Restore it with release 0.3.0 (for version \
         10, with 0.2.0), and then upgrade as docs/how-to/upgrade.md describes"
    )]
    Outdated { found: u8 },
    #[error(transparent)]
    Apply(NodeFailure),
}

impl From<NodeFailure> for RestoreError {
    fn from(failure: NodeFailure) -> Self {
        match failure {
            NodeFailure::Outdated { found } => Self::Outdated { found },
            other => Self::Apply(other),
        }
    }
}

/// The rows at the restored point. No node uses them yet.
#[derive(Debug)]
pub struct Restored {
    config: Arc<MetadataConfig>,
    rows: LsmStore,
    applied: Arc<Applied>,
    applier: Applier,
    /// See [`Self::amend`].
    amendments: Vec<Vec<Operation>>,
}

/// Rebuilds the rows in the first `config.run_copies` run directories, which must exist and be empty. `config.voter` is the new
/// generation, from [`next_generation`].
pub async fn restore(
    source: &dyn MetadataSource,
    target: RestoreTarget,
    mut config: MetadataConfig,
    options: LsmOptions,
    progress: &(dyn Fn(RestoreProgress) + Sync),
) -> Result<Restored, RestoreError> {
    config.run_directories.truncate(config.run_copies);
    let config = Arc::new(config);
    let base = source.base();
    let checkpoint = base.checkpoint.as_ref().map(|bytes| CheckpointRecord::from_bytes(bytes)).transpose()?;
    let (set, state) = match checkpoint {
        Some(checkpoint) => (RunSet::decode(&checkpoint.run_set).map_err(LsmError::from)?, checkpoint.applied),
        None => (RunSet::empty(), AppliedState::default()),
    };
    if state.last.map_or((0, 0), |last| (last.index, last.index + 1)) != (set.index().0, base.next.0) {
        return Err(RestoreError::Inconsistent("the base and its checkpoint are at different indexes".into()));
    }
    copy_runs(source, &config, options.clone(), progress).await?;
    let rows = LsmStore::open(options, &set, &config.run_directories)?;
    let version = active_version(&RowsAt(rows.view()), &config)?;
    outdated::check_version(version)?;
    let applied = Arc::new(Applied::new(state, config.flush, version));
    let applier = Applier::new(rows.clone(), applied.clone(), config.clone());
    let mut restored = Restored { config, rows, applied, applier, amendments: Vec::new() };
    restored.replay(source, target, progress).await?;
    match cairn_state_machine::rows::cluster::ClusterRow::get(&restored.rows(), &())? {
        Some(_) => Ok(restored),
        None => Err(RestoreError::Empty),
    }
}

async fn copy_runs(
    source: &dyn MetadataSource,
    config: &MetadataConfig,
    options: LsmOptions,
    progress: &(dyn Fn(RestoreProgress) + Sync),
) -> Result<(), RestoreError> {
    let (runs, directories) = (&source.base().runs, &config.run_directories);
    let receiver = Arc::new(LsmStore::open(options, &RunSet::empty(), directories)?.receiver(directories));
    let (mut bytes, total) = (0, runs.iter().map(|run| run.file_bytes).sum());
    for run in runs {
        let (mut incoming, mut next) = (receiver.begin(run, directories)?, Some(0));
        while let Some(block) = next {
            let piece = source.piece(*run, block).await.map_err(RestoreError::Source)?;
            if piece.bytes.is_empty() {
                return Err(RestoreError::Inconsistent(format!("{:?} has an empty piece", run.id)));
            }
            (next, bytes) = (piece.next, bytes + piece.bytes.len() as u64);
            incoming = config.blocking.run(move || incoming.write(&piece.bytes).map(|()| incoming)).await?;
            progress(RestoreProgress::Copying { bytes, total });
        }
        let receiver = receiver.clone();
        config.blocking.run(move || receiver.finish(incoming)).await?;
    }
    Ok(())
}

impl Restored {
    pub fn rows(&self) -> impl RowSource + use<> {
        RowsAt(self.rows.view())
    }

    /// The last entry that was restored.
    pub fn point(&self) -> LogPoint {
        LogPoint { index: self.applied.index(), time: self.applied.times().date }
    }

    /// Adds a proposal that is applied when the generation begins. It must not be rejected.
    pub fn amend(&mut self, operations: Vec<Operation>) {
        self.amendments.push(operations);
    }

    async fn replay(
        &mut self,
        source: &dyn MetadataSource,
        target: RestoreTarget,
        progress: &(dyn Fn(RestoreProgress) + Sync),
    ) -> Result<(), RestoreError> {
        let last = match target {
            RestoreTarget::Latest => LogIndex(u64::MAX),
            RestoreTarget::Index(last) => last,
            RestoreTarget::Time(time) => {
                let clock = ClockRow::read(&self.rows())?;
                time::last_index_at(source, self.point(), clock, time).await?
            }
        };
        let mut next = source.base().next;
        loop {
            if next > last {
                return Ok(());
            }
            let entries = source.entries(next).await.map_err(RestoreError::Source)?;
            if entries.frames.is_empty() {
                return Ok(());
            }
            for frame in &entries.frames {
                let (position, entry) = decode_entry(frame)?;
                if position.index != next.0 || next.0 >= self.config.voter {
                    return Err(RestoreError::Inconsistent(format!(
                        "found entry {} in place of {next}",
                        position.index
                    )));
                }
                if next > last {
                    return Ok(());
                }
                let content = match entry {
                    StoredEntry::Blank => EntryContent::Blank,
                    StoredEntry::Batch(bytes) => EntryContent::Batch(bytes),
                    StoredEntry::Membership(members) => EntryContent::Membership(members),
                };
                self.apply(position, content).await?;
                next = LogIndex(next.0 + 1);
            }
            if entries.hash.is_some_and(|hash| *hash != self.applied.effects_hash()) {
                return Err(RestoreError::Diverged(self.applied.index()));
            }
            if self.applied.pressure().memtable_bytes >= self.config.flush.memtable_bytes {
                self.flush().await?;
            }
            progress(RestoreProgress::Replaying { index: self.applied.index() });
        }
    }

    async fn apply(&mut self, position: Position, content: EntryContent<'_>) -> Result<Vec<Vec<Outcome>>, NodeFailure> {
        self.applier.apply(position, content, &[]).await
    }

    /// Writes the memtable, and compacts as a running node would.
    async fn flush(&self) -> Result<(), LsmError> {
        self.applied.begin_flush(|_| ());
        let (rows, directories) = (self.rows.clone(), self.config.run_directories.clone());
        let work = move || {
            rows.flush(&directories)?;
            while let Some(plan) = rows.plan_compaction(&CompactionPolicy::default()) {
                rows.compact(&plan.work, &directories)?;
                // A file that cannot be removed is logged, and the node removes it later.
                rows.remove_obsolete_runs(&rows.pin(), &directories);
            }
            Ok(())
        };
        self.config.blocking.run(work).await
    }

    /// Begins the new generation, and writes its first checkpoint to `log`, which must be new. The node then starts from that log
    /// as the only voter. `source` tells operators where the metadata came from.
    pub async fn begin_generation(
        mut self,
        log: &OpLog,
        mut source: String,
        is_drill: bool,
        now: WallTime,
    ) -> Result<(), RestoreError> {
        let drill = Some(is_drill);
        source.truncate(source.floor_char_boundary(BACKUP_TEXT_BYTES_MAX));
        let (generation, node, before) = (self.config.voter, self.config.node, self.applied.state());
        let mut operations =
            vec![Operation::BeginRecovery(RecoveryStart { node, recovered: self.point(), source, began: now, drill })];
        for (id, row) in SessionRow::all(&self.rows())? {
            operations.push(Operation::EndSession { id, last_renewal: Some(row.renewed) });
        }
        let mut proposals: Vec<_> = operations.into_iter().map(|operation| (None, vec![operation])).collect();
        if !self.amendments.is_empty() {
            let kind = SessionKind::Gateway;
            let session = kind.session_id(generation);
            let last_renewal = Some(LogIndex(generation + proposals.len() as u64));
            proposals.push((None, vec![Operation::RegisterSession { id: session, kind, node }]));
            let requests = (1..).map(|number| Some(RequestId { session, number, lowest_pending: number }));
            proposals.extend(requests.zip(std::mem::take(&mut self.amendments)));
            proposals.push((None, vec![Operation::EndSession { id: session, last_renewal }]));
        }
        let mut position = Position { term: before.last.map_or(0, |last| last.term) + 1, index: generation };
        for (request, operations) in proposals {
            // The amendments are steps of the recovery, so one record covers them.
            let is_recorded = self.applied.version() >= RELEASE_0_4_VERSION
                && matches!(operations[..], [Operation::BeginRecovery(_)]);
            let authors =
                if is_recorded { trail::add_notes(&self.rows(), self.config.trail, &operations, None) } else { None };
            let batch = Batch {
                machine_version: self.applied.version(),
                time: before.time.max(now),
                proposals: vec![Proposal { request, operations, authors }],
                // Keep the previous confirmed time, so that one machine's clock cannot expire object locks.
                confirmed_time: Some(before.confirmed_time()),
            };
            let outcomes = self.apply(position, EntryContent::Batch(&batch.encode())).await?;
            if let Some(outcome) = outcomes.iter().flatten().find(|outcome| **outcome != Outcome::Done) {
                return Err(RestoreError::Inconsistent(format!("the recovery was rejected: {outcome:?}")));
            }
            if self.applied.pressure().memtable_bytes >= self.config.flush.memtable_bytes {
                self.flush().await?;
            }
            position.index += 1;
        }
        self.apply(position, EntryContent::Membership(MembershipRecord::sole_voter(generation, node))).await?;
        self.flush().await?;
        let applied = self.applied.state();
        let start = PurgePoint { last: position, time: applied.confirmed_time(), log_bytes: applied.log_bytes };
        let run_set = self.rows.pin().set().encode().into();
        let checkpoint = CheckpointRecord { run_set, applied, purge_points: vec![start] };
        Ok(log.append(checkpoint.initial_records(generation))?.await?)
    }
}
