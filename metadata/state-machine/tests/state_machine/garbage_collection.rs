//! An exhaustive model of garbage collection (invariants 4, 6, 7, 20 and 23). `docs/testing.md` states its bounds.
//!
//! The decisions are the real ones: [`apply`] on real rows, and [`due_until`]. The model restates only what the actors do outside
//! the log, and assumes little of them: a commit can arrive at any time, repeatedly or never, and the orphan scan proposes to
//! condemn chunks without reading the stripes.
//!
//! The bucket has one key, and a stripe has one chunk. The writer, the mover and the reader use the session `GATEWAY`, which can
//! expire. The other actors use `REPAIR`.
//!
//! Garbage collection compares indexes only with those of entries that change references, add garbage or begin a hold. To keep the
//! states few, only those entries advance the index. Any other proposal is applied as the first part of the next such entry.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash, Hasher};
use std::iter::successors;
use std::rc::Rc;

use cairn_core::{
    BucketId, ChunkName, DriveId, ExtentId, Geometry, LogIndex, NodeId, SessionId, StripeId, StripeShape, VersionId,
    WallTime, WriteId,
};
use cairn_state_machine::operation::{BackupChange, HistoryChange, NewContent};
use cairn_state_machine::past::{AsOf, PastRows};
use cairn_state_machine::rows::backup::{BackupProgress, BackupRow, BackupTarget};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::garbage::{GarbageKey, GarbageRow};
use cairn_state_machine::rows::history::{HistoryRow, HistorySettings, SnapshotRow};
use cairn_state_machine::rows::object::{Content, ObjectRow};
use cairn_state_machine::rows::session::{Lease, SessionRow};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::rows::topology::VoterRow;
use cairn_state_machine::{
    Batch, Conditions, MapRows, Operation, Outcome, Proposal, Rejection, RequestId, Row, STATE_MACHINE_VERSION, Table,
    apply, due_until,
};

use crate::apply::{GATEWAY, Harness, LENGTH, REPAIR, delete, key, put_in, put_with, rejection, shape};
use Case::*;
use Step::*;

const KEY: &str = "a";

/// A set of chunks. Writes are numbered in the order in which they begin, and write n stores its chunk on drive n, which is bit n.
type Chunks = u8;

/// A chunk that no drive has. It stands for data that the rows should locate, but do not.
const MISSING: Chunks = 1 << 7;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Step {
    // These three take a ticket and write a chunk. The mover's source is the oldest chunk that the rows refer to.
    Put,
    MovePosition,
    Rewrite,
    Commit(usize),
    /// The writer knows the outcome of its commit, or no longer waits for it.
    DropTicket(usize),
    Delete,
    /// Copies the first version from history.
    Restore,
    /// The snapshot shows the first version.
    CreateSnapshot,
    DeleteSnapshot,
    ExpireHistory,
    OpenView,
    CloseView,
    Renew(SessionId),
    ExpireSession,
    Checkpoint(usize),
    BeginHold,
    /// The backup drops its oldest restore point.
    AdvanceHold,
    ReleaseHold,
    /// As a request, this is the proposal of an outdated scan, whose chunk may already be garbage.
    Condemn(usize),
    // The collector's three steps for one garbage row.
    SelectGarbage(LogIndex, usize),
    DeleteChunk,
    RemoveGarbageRow,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Defect {
    WriterIgnoresFailedWrite,
    WriterKeepsTicket,
    WatermarkIgnoresView,
    MoverDeletesSource,
    ScanDeletesOrphan,
    ScanSkipsExistingStripes,
    CollectorIsOneIndexEarly,
    CheckpointIsNotWritten,
    ExpiryPurgesKey,
    HoldPassesRestorePoint,
}

/// What can need a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Object,
    History,
    View,
    Checkpoints,
    Backup,
}

#[derive(Debug, PartialEq, Eq)]
enum Violation {
    /// A chunk that is needed is not on its drive.
    Lost(Holder),
    /// The background work has ended, and has left a garbage row or an unreferenced chunk.
    Leak,
    EndlessBackgroundWork,
}

/// The races that a test requires its model to reach, so that it cannot pass by omitting them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Case {
    KeptOnlyFor(Holder),
    ScanMeetsWriteInFlight,
    OrphanCondemned,
    CondemnedTwice,
    /// A commit is repeated after its chunk was deleted, and before the write watermark has passed it.
    SpentWriteCommittedAgain,
    LateCommitOfDeletedChunk,
    CommitOfExpiredSession,
    MoveLosesRace,
    RestoredFromHistory,
    HistoryExpiredFirst,
    ViewOfExpiredSessionLosesChunk,
    MinorityCheckpointLosesChunk,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Write {
    kind: Step,
    chunk: ChunkName,
    extent: ExtentId,
    /// The write whose chunk a move replaces.
    source: usize,
    has_ticket: bool,
}

/// What the rows at one index refer to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct References {
    version: Option<VersionId>,
    object: Chunks,
    history: Chunks,
}

#[derive(Clone, PartialEq, Eq)]
struct Rows(Rc<MapRows>);

impl Hash for Rows {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.0.0.hash(hasher);
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct State {
    rows: Rows,
    bucket: BucketId,
    /// The references at each log index so far.
    log: Vec<References>,
    /// The remaining steps of [`Model::requests`].
    requests: Vec<Step>,
    writes: Vec<Write>,
    on_drives: Chunks,
    view: Option<LogIndex>,
    /// The index of each voter's checkpoint on its drives.
    checkpoints: Vec<LogIndex>,
    /// The backup can restore this index and all later ones.
    oldest_restore_point: Option<LogIndex>,
    /// The index and the write of the collector's garbage row, and whether the chunk has been deleted.
    collecting: Option<(LogIndex, usize, bool)>,
}

impl State {
    fn rows(&self) -> &MapRows {
        &self.rows.0
    }

    fn index(&self) -> LogIndex {
        LogIndex(self.log.len() as u64 - 1)
    }

    fn session(&self, id: SessionId) -> Option<SessionRow> {
        SessionRow::get(self.rows(), &id).unwrap()
    }

    fn referenced_at(&self, index: LogIndex) -> Chunks {
        let references = self.log[index.0 as usize];
        references.object | references.history
    }

    fn garbage(&self) -> Vec<(LogIndex, usize)> {
        let parse = |(key, row): (GarbageKey, GarbageRow)| {
            assert_eq!(key.chunk, self.writes[row.drive.0 as usize].chunk, "the drive never had this chunk");
            (key.index, row.drive.0 as usize)
        };
        GarbageRow::all(self.rows()).unwrap().into_iter().map(parse).collect()
    }

    /// Applies a proposal, and returns its first rejection. Its outcomes are not stored, so a repeated commit is evaluated again.
    fn propose(&mut self, session: SessionId, operations: Vec<Operation>) -> Option<Rejection> {
        let advances = match operations[0] {
            Operation::RenewSession { .. } | Operation::EndSession { .. } => false,
            Operation::ReportCheckpoint { .. } | Operation::GarbageCollected { .. } => false,
            Operation::Backup(_) => self.oldest_restore_point.is_none(),
            _ => true,
        };
        // The number is above those that the harness has used.
        let request = Some(RequestId { session, number: 100, lowest_pending: 100 });
        let proposals = vec![Proposal { request, operations, authors: None }];
        let time = WallTime(1_800_000_000_000);
        let batch = Batch { machine_version: STATE_MACHINE_VERSION, time, proposals, confirmed_time: None };
        let mut applied = apply(self.rows(), LogIndex(self.index().0 + 1), &batch).unwrap();
        applied.effects.retain(|(key, value)| key[0] != Table::Slot as u8 || value.is_none());
        if applied.effects.iter().any(|(key, value)| self.rows().0.get(key) != value.as_ref()) {
            Rc::make_mut(&mut self.rows.0).apply(applied.effects);
            if advances {
                self.log.push(self.references());
            }
        }
        applied.outcomes[0].iter().find_map(rejection).cloned()
    }

    /// Reads the object as a client does: in the present, and at each earlier index that history promises to be readable.
    fn references(&self) -> References {
        let name = (self.bucket, key(KEY));
        let horizon = HistoryRow::get(self.rows(), &self.bucket).unwrap().map_or(u64::MAX, |row| row.horizon.0);
        let snapshots = SnapshotRow::all(self.rows()).unwrap().into_iter().map(|((_, index, _), _)| index);
        let mut history = 0;
        for index in (horizon..=self.index().0).map(LogIndex).chain(snapshots) {
            let past = PastRows(self.rows(), AsOf { bucket: self.bucket, index, administrator: false });
            let row = ObjectRow::get(&past, &name).unwrap();
            let is_exact = row.as_ref().map(|row| row.version) == self.log[index.0 as usize].version;
            history |= if is_exact { row.map_or(0, |row| self.locate(&row).unwrap_or(MISSING)) } else { MISSING };
        }
        let row = ObjectRow::get(self.rows(), &name).unwrap();
        let object = row.as_ref().map_or(0, |row| self.locate(row).unwrap_or(MISSING));
        References { version: row.map(|row| row.version), object, history }
    }

    fn locate(&self, version: &ObjectRow) -> Option<Chunks> {
        let (_, Content::Ranges(ranges)) = version.object()? else { return None };
        let extent = ExtentRow::get(self.rows(), &ranges[0].extent).unwrap()?;
        let ExtentPlace::Stripe { stripe, .. } = extent.place else { return None };
        let row = StripeRow::get(self.rows(), &stripe).unwrap()?;
        let drive = row.positions[0].drive.0 as usize;
        (row.chunk(stripe, 0)? == self.writes[drive].chunk).then_some(1 << drive)
    }

    fn begin_write(&mut self, kind: Step) -> Option<()> {
        let id = WriteId { session: GATEWAY, counter: self.writes.len() as u64 };
        let source = if kind == Put { 0 } else { self.referenced_at(self.index()).trailing_zeros() as usize };
        let extent = if kind == Put { ExtentId { write: id, ordinal: 0 } } else { self.writes.get(source)?.extent };
        let stripe = if kind == MovePosition { self.writes[source].chunk.stripe } else { StripeId(id) };
        let chunk = ChunkName { stripe, position: 0, write: id };
        self.on_drives |= 1 << self.writes.len();
        self.writes.push(Write { kind, chunk, extent, source, has_ticket: true });
        Some(())
    }

    fn commit(&mut self, number: usize) -> Option<Rejection> {
        let Write { kind, chunk: ChunkName { stripe, .. }, extent, source, .. } = self.writes[number];
        let placed = |n: usize| PlacedChunk { drive: DriveId(n as u64), write: self.writes[n].chunk.write };
        let in_new_stripe = |operation| {
            let shape = StripeShape { geometry: Geometry::new(1, 0).unwrap(), ..shape() };
            let create = Operation::CreateStripe { id: stripe, shape, positions: vec![placed(number)] };
            vec![create, operation, Operation::FinalizeStripe { id: stripe }]
        };
        let from = Some(self.writes[source].chunk.stripe);
        let operations = match kind {
            Put => in_new_stripe(put_in(self.bucket, KEY, stripe, 0)),
            Rewrite => in_new_stripe(Operation::MoveExtent { extent, from, stripe, offset: 0 }),
            _ => vec![Operation::MovePosition { stripe, position: 0, from: placed(source), to: placed(number) }],
        };
        self.propose(GATEWAY, operations)
    }

    /// Publishes the watermarks as `WriteTracker` and `ViewTracker` compute them, if they have changed.
    fn renew(&mut self, id: SessionId, view: Option<LogIndex>) -> Option<Rejection> {
        let row = self.session(id)?;
        let oldest_ticket = self.writes.iter().position(|write| write.has_ticket).unwrap_or(self.writes.len());
        let write_watermark = if id == GATEWAY { oldest_ticket as u64 } else { 0 };
        let read_watermark = view.filter(|_| id == GATEWAY).unwrap_or(self.index());
        if (write_watermark, read_watermark) == (row.write_watermark, row.read_watermark) {
            return None;
        }
        self.propose(id, vec![Operation::RenewSession { id, write_watermark, read_watermark }])
    }

    /// Returns the hold that the state machine has recorded.
    fn report_hold(&mut self, hold: Option<LogIndex>) -> Option<LogIndex> {
        let (target, progress) = (BackupTarget::Drives, BackupProgress { hold, ..BackupProgress::default() });
        let report = BackupChange::Report { target, configured: LogIndex(0), progress };
        assert_eq!(self.propose(REPAIR, vec![Operation::Backup(report)]), None);
        BackupRow::of(self.rows(), target).unwrap().progress.hold
    }

    fn change_history(&mut self, change: HistoryChange) -> Option<Rejection> {
        self.propose(REPAIR, vec![Operation::History(self.bucket, change)])
    }

    fn report_checkpoint(&mut self, number: usize) -> Option<Rejection> {
        let (voter, _) = VoterRow::all(self.rows()).unwrap()[number];
        self.propose(REPAIR, vec![Operation::ReportCheckpoint { voter, index: self.index() }])
    }

    /// Returns the rejection of the step's proposal, if there is one. A step that is not possible changes nothing.
    fn take(&mut self, step: Step) -> Option<Rejection> {
        let (bucket, now) = (self.bucket, self.index());
        let first_version = self.log.iter().find_map(|references| references.version);
        match step {
            Put | MovePosition | Rewrite => self.begin_write(step)?,
            Commit(n) => return self.commit(n),
            DropTicket(n) => self.writes[n].has_ticket = false,
            Delete => return self.propose(GATEWAY, vec![delete(bucket, KEY)]),
            Restore => {
                let version = first_version?;
                let copy = NewContent::Shared { bucket, key: key(KEY), version, range: None, at: Some(version.index) };
                return self.propose(GATEWAY, vec![put_with(bucket, KEY, LENGTH.into(), copy, Conditions::default())]);
            }
            CreateSnapshot => return self.change_history(snapshot("s", Some(first_version?.index))),
            DeleteSnapshot => {
                return self.change_history(HistoryChange::DeleteSnapshot { name: "s".into(), administrator: false });
            }
            ExpireHistory => return self.change_history(HistoryChange::Expire { low_on_space: false }),
            OpenView => self.view = self.view.or(Some(now)),
            CloseView => self.view = None,
            Renew(id) => return self.renew(id, self.view),
            ExpireSession => {
                let last_renewal = Some(self.session(GATEWAY)?.renewed);
                return self.propose(REPAIR, vec![Operation::EndSession { id: GATEWAY, last_renewal }]);
            }
            Checkpoint(n) => {
                self.checkpoints[n] = now;
                return self.report_checkpoint(n);
            }
            // The backup asks for the whole log, and promises as much as the state machine grants.
            BeginHold => self.oldest_restore_point = self.report_hold(Some(LogIndex(0))),
            AdvanceHold => {
                self.oldest_restore_point.as_mut().filter(|oldest| **oldest < now)?.0 += 1;
                self.report_hold(self.oldest_restore_point);
            }
            ReleaseHold => self.oldest_restore_point = self.oldest_restore_point.and_then(|_| self.report_hold(None)),
            Condemn(n) => {
                let condemn = Operation::Condemn { chunk: self.writes[n].chunk, drive: DriveId(n as u64) };
                return self.propose(REPAIR, vec![condemn]);
            }
            SelectGarbage(index, n) => self.collecting = Some((index, n, false)),
            DeleteChunk => {
                let (index, n, _) = self.collecting?;
                self.on_drives &= !(1 << n);
                self.collecting = Some((index, n, true));
            }
            RemoveGarbageRow => {
                let (index, n, _) = self.collecting.take()?;
                let garbage = vec![GarbageKey { index, chunk: self.writes[n].chunk }];
                return self.propose(REPAIR, vec![Operation::GarbageCollected { garbage }]);
            }
        }
        None
    }

    /// The chunks that must be on the drives. The view of an expired session and a minority of the checkpoints have no such guarantee.
    fn needs(&self) -> [(Holder, Chunks); 5] {
        let union = |all: Chunks, index| all | self.referenced_at(index);
        let now = self.log[self.log.len() - 1];
        let view = self.view.filter(|_| self.session(GATEWAY).is_some());
        let mut checkpoints = self.checkpoints.clone();
        checkpoints.sort();
        let newest_majority = checkpoints.into_iter().rev().take(self.checkpoints.len() / 2 + 1);
        let restore_points = self.oldest_restore_point.map_or(u64::MAX, |index| index.0)..=self.index().0;
        [
            (Holder::Object, now.object),
            (Holder::History, now.history),
            (Holder::View, view.into_iter().fold(0, union)),
            (Holder::Checkpoints, newest_majority.fold(0, union)),
            (Holder::Backup, restore_points.map(LogIndex).fold(0, union)),
        ]
    }

    /// Checks that every needed chunk is on its drive, and records the cases that this state is an instance of.
    fn check_needs(&self, reached: &mut BTreeSet<Case>) -> Result<(), Violation> {
        let needs = self.needs();
        for (holder, chunks) in needs {
            if chunks & !self.on_drives != 0 {
                return Err(Violation::Lost(holder));
            }
            let others = needs.iter().filter(|other| other.0 != holder).fold(0, |all, other| all | other.1);
            reached.extend((chunks & !others != 0).then_some(KeptOnlyFor(holder)));
        }
        let lacks_chunk = |index: &LogIndex| self.referenced_at(*index) & !self.on_drives != 0;
        reached.extend(self.view.filter(lacks_chunk).map(|_| ViewOfExpiredSessionLosesChunk));
        reached.extend(self.checkpoints.iter().any(lacks_chunk).then_some(MinorityCheckpointLosesChunk));
        Ok(())
    }

    /// The case that a step from this state is an instance of.
    fn case_of(&self, step: Step, rejection: Option<Rejection>) -> Option<Case> {
        Some(match (step, rejection) {
            (Commit(n), Some(Rejection::StaleWrite)) if self.on_drives & (1 << n) == 0 => {
                if self.writes[n].has_ticket {
                    SpentWriteCommittedAgain
                } else {
                    LateCommitOfDeletedChunk
                }
            }
            (Commit(_), Some(Rejection::SessionEnded)) => CommitOfExpiredSession,
            (Commit(n), Some(Rejection::Conflict)) if self.log.iter().all(|at| at.object != 1 << n) => MoveLosesRace,
            (Condemn(_), Some(Rejection::NotDue { .. })) => ScanMeetsWriteInFlight,
            (Condemn(n), None) if self.garbage().iter().any(|row| row.1 == n) => CondemnedTwice,
            (Condemn(_), None) => OrphanCondemned,
            (Restore, None) if self.log[self.log.len() - 1].object == 0 => RestoredFromHistory,
            (_, Some(Rejection::HistoryExpired { .. })) => HistoryExpiredFirst,
            _ => return None,
        })
    }
}

#[derive(Debug, Clone, Copy)]
struct Model {
    /// The bound of the model: each of these steps takes effect at most once, in any order. Commits and background steps are unlimited.
    requests: &'static [Step],
    voters: u64,
    has_history: bool,
    defect: Option<Defect>,
}

fn model(requests: &'static [Step]) -> Model {
    Model { requests, voters: 1, has_history: false, defect: None }
}

fn with_history(requests: &'static [Step]) -> Model {
    Model { has_history: true, ..model(requests) }
}

impl Model {
    /// One object, and no background work left.
    fn initial_state(&self) -> State {
        let (mut harness, bucket) = Harness::bootstrapped();
        let mut setup = vec![Operation::TakeLease { lease: Lease::Repair, session: REPAIR }];
        for node in (1..self.voters).map(NodeId) {
            harness.one(REPAIR, Operation::RegisterNode { node, zone: String::new(), drives: Vec::new() });
            let added = harness.one(REPAIR, Operation::AddMember { node });
            let Outcome::MemberAdded { member } = added else { panic!("{added:?}") };
            setup.push(Operation::PromoteToVoter { voter: member });
        }
        // With a window of zero, a replaced version stays until the next `ExpireHistory`.
        let history =
            HistoryChange::Configure { from: None, to: Some(HistorySettings::default()), administrator: true };
        setup.extend(self.has_history.then_some(Operation::History(bucket, history)));
        assert_eq!(harness.propose(REPAIR, setup).iter().find_map(rejection), None);
        let mut state = State {
            rows: Rows(Rc::new(harness.rows)),
            bucket,
            log: vec![References::default(); harness.index.0 as usize + 1],
            requests: self.requests.to_vec(),
            writes: Vec::new(),
            on_drives: 0,
            view: None,
            checkpoints: vec![LogIndex(0); self.voters as usize],
            oldest_restore_point: None,
            collecting: None,
        };
        let steps = [Put, Commit(0), DropTicket(0), ExpireHistory, Renew(GATEWAY), Renew(REPAIR)];
        for step in steps.into_iter().chain((0..state.checkpoints.len()).map(Checkpoint)) {
            assert_eq!(state.take(step), None, "{step:?}");
        }
        state
    }

    /// The steps that continue after the clients, the writer and the mover have stopped.
    fn background_steps(&self, state: &State) -> Vec<Step> {
        let garbage = state.garbage();
        let mut steps = vec![CloseView, Renew(GATEWAY), Renew(REPAIR), AdvanceHold];
        steps.extend(self.has_history.then_some(ExpireHistory));
        steps.extend((0..state.checkpoints.len()).filter(|n| state.checkpoints[*n] < state.index()).map(Checkpoint));
        for (n, write) in state.writes.iter().enumerate() {
            let is_scanned = state.on_drives & (1 << n) != 0 && garbage.iter().all(|row| row.1 != n);
            steps.extend(write.has_ticket.then_some(DropTicket(n)));
            steps.extend(is_scanned.then_some(Condemn(n)));
        }
        if let Some((_, _, is_deleted)) = state.collecting {
            steps.push(if is_deleted { RemoveGarbageRow } else { DeleteChunk });
        } else if !garbage.is_empty() {
            let error = u64::from(self.defect == Some(Defect::CollectorIsOneIndexEarly));
            let until = due_until(state.rows()).unwrap().0 + error;
            steps.extend(garbage.into_iter().filter(|row| row.0.0 < until).map(|(index, n)| SelectGarbage(index, n)));
        }
        steps
    }

    /// Like [`State::take`], with the planted defect.
    fn take(&self, state: &mut State, step: Step) -> Option<Rejection> {
        match (self.defect, step) {
            (Some(Defect::WriterIgnoresFailedWrite), Put) => {
                state.take(Put);
                state.on_drives &= !(1 << (state.writes.len() - 1));
            }
            (Some(Defect::WriterKeepsTicket), DropTicket(_)) => {}
            (Some(Defect::WatermarkIgnoresView), Renew(id)) => return state.renew(id, None),
            (Some(Defect::MoverDeletesSource), Commit(n)) => {
                if state.take(step).is_none() {
                    state.on_drives &= !(1 << state.writes[n].source);
                }
            }
            (Some(Defect::ScanDeletesOrphan), Condemn(n)) => {
                state.on_drives &= state.referenced_at(state.index()) | !(1 << n);
            }
            (Some(Defect::ScanSkipsExistingStripes), Condemn(n))
                if StripeRow::get(state.rows(), &state.writes[n].chunk.stripe).unwrap().is_some() => {}
            (Some(Defect::CheckpointIsNotWritten), Checkpoint(n)) => return state.report_checkpoint(n),
            (Some(Defect::ExpiryPurgesKey), ExpireHistory) => {
                state.take(step);
                return state.change_history(HistoryChange::PurgeKey(key(KEY)));
            }
            (Some(Defect::HoldPassesRestorePoint), AdvanceHold) if state.oldest_restore_point.is_some() => {
                state.report_hold(Some(state.index()));
            }
            _ => return state.take(step),
        }
        None
    }

    /// Searches breadth first, and returns the cases that it has reached, or a violation with the shortest trace that leads to it.
    ///
    /// No chunk leaks if background steps alone lead from every state to one in which they have ended, and each such state is clean.
    fn explore(&self) -> Result<BTreeSet<Case>, (Violation, Vec<Step>)> {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let start = self.initial_state();
        let mut ids = HashMap::from([(hasher.hash_one(&start), 0)]);
        let mut queue = VecDeque::from([(0, start)]);
        // For each state: the state and step that first led to it, and the state after its first background step.
        let mut parents: Vec<Option<(usize, Step)>> = vec![None];
        let mut after_background: Vec<Option<usize>> = Vec::new();
        let mut reached = BTreeSet::new();
        let trace = |parents: &[Option<(usize, Step)>], id: usize| -> Vec<Step> {
            let backwards: Vec<_> = successors(parents[id], |(parent, _)| parents[*parent]).collect();
            backwards.into_iter().rev().map(|(_, step)| step).collect()
        };
        while let Some((id, state)) = queue.pop_front() {
            state.check_needs(&mut reached).map_err(|violation| (violation, trace(&parents, id)))?;
            after_background.push(None);
            let foreground = state.requests.iter().copied().chain((1..state.writes.len()).map(Commit));
            let background = self.background_steps(&state);
            for (position, step) in background.iter().copied().chain(foreground).enumerate() {
                let mut next = state.clone();
                reached.extend(state.case_of(step, self.take(&mut next, step)));
                if next == state {
                    continue;
                }
                let is_background = position < background.len();
                if let Some(request) = next.requests.iter().position(|request| *request == step && !is_background) {
                    next.requests.remove(request);
                }
                let next_id = match ids.entry(hasher.hash_one(&next)) {
                    Entry::Occupied(known) => *known.get(),
                    Entry::Vacant(new) => {
                        queue.push_back((parents.len(), next));
                        parents.push(Some((id, step)));
                        *new.insert(parents.len() - 1)
                    }
                };
                after_background[id] = after_background[id].or(is_background.then_some(next_id));
            }
            if after_background[id].is_none() {
                if state.on_drives != state.referenced_at(state.index()) || !state.garbage().is_empty() {
                    return Err((Violation::Leak, trace(&parents, id)));
                }
                assert_eq!(cairn_invariants::check(state.rows()).unwrap(), [], "after {:?}", trace(&parents, id));
            }
        }
        println!("{self:?}: {} states", ids.len());
        let never_ends = |id: &usize| successors(Some(*id), |id| after_background[*id]).nth(ids.len()).is_some();
        match (0..ids.len()).find(never_ends) {
            Some(id) => Err((Violation::EndlessBackgroundWork, trace(&parents, id))),
            None => Ok(reached),
        }
    }

    fn assert_holds(&self, cases: &[Case]) {
        let reached = self.explore().unwrap_or_else(|(violation, trace)| panic!("{violation:?} after {trace:?}"));
        assert!(cases.iter().all(|case| reached.contains(case)), "{self:?} reaches only {reached:?}");
    }
}

fn snapshot(name: &str, index: Option<LogIndex>) -> HistoryChange {
    HistoryChange::CreateSnapshot { name: name.into(), index, protected: false, administrator: false, scheduled: false }
}

#[test]
fn collection_is_safe_and_complete_with_a_writer() {
    let orphans = [ScanMeetsWriteInFlight, OrphanCondemned, LateCommitOfDeletedChunk];
    let others = [SpentWriteCommittedAgain, CommitOfExpiredSession, KeptOnlyFor(Holder::View)];
    model(&[Put, Delete, OpenView, ExpireSession]).assert_holds(&[orphans, others].concat());
}

#[test]
fn collection_is_safe_and_complete_with_moves() {
    let cases = [MoveLosesRace, CommitOfExpiredSession, KeptOnlyFor(Holder::View), ViewOfExpiredSessionLosesChunk];
    model(&[MovePosition, Delete, OpenView, ExpireSession]).assert_holds(&cases);
    for requests in [&[MovePosition, MovePosition], &[MovePosition, Rewrite], &[MovePosition, Put]] {
        model(requests).assert_holds(&[MoveLosesRace, OrphanCondemned, LateCommitOfDeletedChunk]);
    }
}

#[test]
fn collection_is_safe_and_complete_with_history() {
    with_history(&[Put, CreateSnapshot, DeleteSnapshot]).assert_holds(&[HistoryExpiredFirst]);
    with_history(&[Delete, Restore, OpenView]).assert_holds(&[RestoredFromHistory, HistoryExpiredFirst]);
    with_history(&[Delete, Rewrite]).assert_holds(&[KeptOnlyFor(Holder::History), MoveLosesRace]);
}

#[test]
fn collection_is_safe_and_complete_with_a_backup() {
    model(&[MovePosition, Delete, BeginHold, ReleaseHold]).assert_holds(&[KeptOnlyFor(Holder::Backup)]);
}

#[test]
fn collection_is_safe_and_complete_with_several_voters() {
    let model = model(&[Delete, Condemn(0)]);
    Model { voters: 2, ..model }.assert_holds(&[KeptOnlyFor(Holder::Checkpoints), CondemnedTwice]);
    Model { voters: 3, ..model }.assert_holds(&[KeptOnlyFor(Holder::Checkpoints), MinorityCheckpointLosesChunk]);
}

#[test]
fn collection_is_safe_and_complete_within_larger_bounds() {
    if std::env::var_os("CAIRN_LONG").is_none_or(|value| value.is_empty()) {
        return;
    }
    let holders = [Holder::History, Holder::View, Holder::Checkpoints, Holder::Backup];
    with_history(&[MovePosition, Delete, OpenView, BeginHold]).assert_holds(&holders.map(KeptOnlyFor));
    with_history(&[Delete, Restore, CreateSnapshot, DeleteSnapshot]).assert_holds(&[RestoredFromHistory]);
    model(&[Put, Rewrite, Delete, OpenView]).assert_holds(&[MoveLosesRace, SpentWriteCommittedAgain]);
    Model { voters: 3, ..model(&[Put, Delete, ExpireSession]) }.assert_holds(&[MinorityCheckpointLosesChunk]);
}

#[test]
fn model_finds_planted_defects() {
    use Violation::{Leak, Lost};
    for (defect, model, expected) in [
        (Defect::WriterIgnoresFailedWrite, model(&[Put]), Lost(Holder::Object)),
        (Defect::WriterKeepsTicket, model(&[Put]), Leak),
        (Defect::WatermarkIgnoresView, model(&[OpenView, Delete]), Lost(Holder::View)),
        (Defect::MoverDeletesSource, model(&[MovePosition]), Lost(Holder::Checkpoints)),
        (Defect::ScanDeletesOrphan, model(&[Put]), Lost(Holder::Object)),
        (Defect::ScanSkipsExistingStripes, model(&[MovePosition]), Leak),
        (Defect::CollectorIsOneIndexEarly, model(&[Delete]), Lost(Holder::Checkpoints)),
        (Defect::CheckpointIsNotWritten, model(&[Delete]), Lost(Holder::Checkpoints)),
        (Defect::ExpiryPurgesKey, with_history(&[CreateSnapshot, Delete]), Lost(Holder::History)),
        (Defect::HoldPassesRestorePoint, model(&[BeginHold, Delete]), Lost(Holder::Backup)),
    ] {
        assert!(model.explore().is_ok(), "{model:?} fails without a defect");
        let (violation, trace) = Model { defect: Some(defect), ..model }.explore().unwrap_err();
        assert_eq!(violation, expected, "{defect:?} after {trace:?}");
    }
}
