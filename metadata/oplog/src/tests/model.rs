//! An exhaustive model of the operation log with its witness. `docs/testing.md` states its bounds.
//!
//! The decisions are the real ones: [`decide`], [`check_proven_loss`], [`failover::plan`] and the methods of [`WitnessRecord`]. The model
//! restates the order of the writes in `start.rs`, and a standalone server's rule that only confirmed drives fail over (`with_log`).
//! Each durable write is one step, and the process can crash between any two. A failed write is a crash before it.
//!
//! The log of a cluster member has no operator, and meets three more faults: a drive is unwritable at a start, the witness fails to
//! record an epoch, and the witness is rolled back. Raft's votes are records in groups like its entries, so the properties cover both.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use cairn_core::{DriveId, EpochId};
use stateright::{Checker, HasDiscoveries, Model, Property};

use super::fixture::identity;
use crate::epoch::EpochRecord;
use crate::group::{GroupDigest, GroupName, GroupNumber};
use crate::recover::{Decision, KeptGroups, RecoveryDirectives, RecoveryParams, StartPlan, decide};
use crate::scan::{DriveScan, ScannedGroup};
use crate::witness::{LogState, WitnessRecord, check_proven_loss, failover};

const NO_LOSS: &str = "no acknowledged entry is lost";
const NOT_STALE: &str = "no stale drive is served";
const RESUMES: &str = "writes resume without a flag";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Defect {
    /// Release 0.1.0 accepted a log that had lost its end after a clean shutdown.
    CloseNotRecorded,
    NoVote,
    TornEndForgotten,
    FailoverWithoutConfirmation,
    /// A member fails over whenever the witness confirms its drives, even if those that it drops are a write quorum.
    WriteQuorumDropped,
    /// A limit of the design, and not a defect: a rollback of the witness undoes a vote, and the stale drive ends within the lease.
    VoteRolledBack,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Owner {
    Standalone,
    Member,
}

#[derive(Debug, Clone, Copy)]
struct LogModel {
    owner: Owner,
    drives: u64,
    budget: Budget,
    defect: Option<Defect>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Hash)]
struct Budget {
    starts: u8,
    appends: u8,
    /// The remaining number of faults: interrupted starts, torn or lost last groups, and faults of the witness. Other crashes, and
    /// absent or unwritable drives, do not count.
    faults: u8,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Start {
    present: Vec<DriveId>,
    replaced: Option<DriveId>,
    unwritable: Option<DriveId>,
    /// The operator passes `--without` for the missing drives.
    is_overridden: bool,
}

#[derive(Debug, Clone, PartialEq)]
enum Action {
    Start(Start),
    /// Begins to write a group to these drives.
    Append(Vec<DriveId>),
    /// Completes this step of the first pending stage.
    Step(usize),
    Close,
    Crash,
    /// A crash that tears a write in flight to this drive, or else damages its last acknowledged group.
    Tear(DriveId),
    /// A shutdown, after which all drives lose the last group without a trace.
    LoseEnd,
    LoseWitness,
    /// The witness fails to record the new epoch, and the start continues.
    SkipRecord,
    /// The witness returns to this element of `State::restorable`.
    RollBackWitness(usize),
}

#[derive(Debug, Clone, PartialEq)]
enum Step {
    Group(DriveId, ScannedGroup),
    Epoch(DriveId),
    Vote(WitnessRecord),
    Record(WitnessRecord),
    Open,
    Acknowledge(GroupName),
}

#[derive(Debug, Clone, PartialEq)]
struct Process {
    epoch: Arc<EpochRecord>,
    members: Vec<DriveId>,
    last: GroupNumber,
    /// The stages complete in order, and the steps of one stage in any order.
    pending: Vec<Vec<Step>>,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct State {
    /// Indexed by drive id.
    disks: Vec<Arc<DriveScan>>,
    torn: BTreeSet<DriveId>,
    witness: Option<WitnessRecord>,
    process: Option<Process>,
    left: Budget,
    // The remaining fields are the model's own bookkeeping, which the protocol cannot see.
    acknowledged: Vec<GroupName>,
    last_opened: Option<Arc<EpochRecord>>,
    /// No fault has occurred since the log was last opened.
    is_settled: bool,
    has_lost_end: bool,
    /// The records to which a member's witness can be rolled back: the first one of each epoch, which confirms the most.
    restorable: Vec<WitnessRecord>,
}

fn hash_record(record: &WitnessRecord, hasher: &mut impl Hasher) {
    (record.epoch, &record.drives, record.copies, record.acknowledged, record.limit, record.state as u8).hash(hasher);
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        for disk in &self.disks {
            (disk.epochs.len(), disk.groups.len()).hash(hasher);
            disk.epochs.iter().for_each(|epoch| epoch.encode().hash(hasher));
            disk.groups.iter().for_each(|group| group.name.hash(hasher));
        }
        self.witness.iter().for_each(|record| hash_record(record, hasher));
        if let Some(process) = &self.process {
            (process.epoch.encode(), &process.members, process.last).hash(hasher);
            for step in process.pending.iter().flatten() {
                std::mem::discriminant(step).hash(hasher);
                match step {
                    Step::Group(drive, group) => (drive, group.name).hash(hasher),
                    Step::Epoch(drive) => drive.hash(hasher),
                    Step::Vote(record) | Step::Record(record) => hash_record(record, hasher),
                    Step::Open | Step::Acknowledge(_) => {}
                }
            }
        }
        self.last_opened.as_ref().map(|epoch| epoch.id).hash(hasher);
        self.restorable.iter().for_each(|record| record.epoch.hash(hasher));
        (&self.torn, self.left, &self.acknowledged, self.is_settled, self.has_lost_end).hash(hasher);
    }
}

fn subsets(drives: &[DriveId]) -> Vec<Vec<DriveId>> {
    let subset = |mask: u32| (0..drives.len()).filter(|bit| (mask >> bit) & 1 == 1).map(|bit| drives[bit]).collect();
    (1..1 << drives.len()).map(subset).collect()
}

/// One group is in flight at a time, so each one records that its predecessor was acknowledged.
fn write_group(drive: DriveId, name: GroupName) -> Step {
    let acknowledged = name.number.previous();
    Step::Group(
        drive,
        ScannedGroup { name, acknowledged, floor: GroupNumber(1), replay_from: None, digest: GroupDigest([0; 16]) },
    )
}

fn keeps(kept: &KeptGroups, name: GroupName) -> bool {
    kept.groups.iter().any(|group| group.name == name)
}

impl State {
    fn disk(&mut self, drive: DriveId) -> &mut DriveScan {
        Arc::make_mut(&mut self.disks[drive.0 as usize])
    }

    fn epochs(&self) -> impl Iterator<Item = &EpochRecord> {
        self.disks.iter().flat_map(|disk| &disk.epochs)
    }

    fn is_open(&self) -> bool {
        self.process.as_ref().zip(self.last_opened.as_ref()).is_some_and(|(process, last)| process.epoch.id == last.id)
    }

    fn spend_fault(&mut self) -> Option<()> {
        self.left.faults = self.left.faults.checked_sub(1)?;
        self.is_settled = false;
        Some(())
    }

    fn crash(&mut self) -> Option<Process> {
        if !self.is_open() {
            self.spend_fault()?;
        }
        self.process.take()
    }

    fn step(&mut self, index: usize, model: &LogModel) -> Option<()> {
        let process = self.process.as_mut()?;
        let step = process.pending.first_mut()?.remove(index);
        process.pending.retain(|stage| !stage.is_empty());
        let epoch = process.epoch.clone();
        match step {
            Step::Group(drive, group) => self.disk(drive).groups.push(group),
            Step::Epoch(drive) => self.disk(drive).epochs.push((*epoch).clone()),
            Step::Vote(record) => {
                if model.defect != Some(Defect::VoteRolledBack) {
                    self.restorable.retain(|earlier| earlier.epoch != record.epoch);
                }
                self.witness = Some(record);
            }
            Step::Record(record) => {
                if model.owner == Owner::Member {
                    self.restorable.push(record.clone());
                }
                self.witness = Some(record);
            }
            Step::Open => {
                self.is_settled = self.torn.is_empty() && self.witness.as_ref().is_some_and(|it| it.epoch == epoch.id);
                self.last_opened = Some(epoch);
            }
            Step::Acknowledge(name) => {
                process.last = name.number;
                self.acknowledged.push(name);
            }
        }
        Some(())
    }

    fn skip_record(&mut self) -> Option<()> {
        let pending = &mut self.process.as_mut()?.pending;
        if !matches!(pending.first()?[..], [Step::Record(_)]) {
            return None;
        }
        pending.remove(0);
        self.spend_fault()
    }

    /// The last acknowledged group, if no write is pending and the log is a mirror: one that fewer drives than a write quorum can
    /// hold completely. Only a mirror guarantees to detect the loss of its last group.
    fn end_of_mirror(&self) -> Option<GroupName> {
        let process = self.process.as_ref().filter(|process| process.pending.is_empty())?;
        self.witness.as_ref().filter(|record| record.epoch == process.epoch.id)?.limit?;
        self.acknowledged.last().copied().filter(|name| name.epoch == process.epoch.id)
    }

    fn tear(&mut self, drive: DriveId) -> Option<()> {
        if let Some(name) = self.end_of_mirror() {
            self.disk(drive).groups.pop_if(|group| group.name == name)?;
            // The witness records a torn end with a vote, which a rollback must not undo.
            self.restorable.retain(|record| record.epoch != name.epoch);
        } else {
            let stage = self.process.as_ref()?.pending.first()?;
            stage.iter().find(|step| matches!(step, Step::Group(to, _) | Step::Epoch(to) if *to == drive))?;
        }
        self.torn.insert(drive);
        self.process = None;
        self.spend_fault()
    }

    /// The witness as `Recovery::read_witness` returns it.
    fn read_witness(&self, present: &[DriveId]) -> Option<WitnessRecord> {
        let mut record = self.witness.clone()?;
        if self.torn.iter().any(|drive| present.contains(drive) && record.must_record_torn_end(*drive)) {
            record.state = LogState::Torn;
        }
        Some(record)
    }
}

impl LogModel {
    fn all(&self) -> Vec<DriveId> {
        (0..self.drives).map(DriveId).collect()
    }

    /// Every start without an operator's command.
    fn unattended_starts(&self) -> Vec<Start> {
        let mut starts = Vec::new();
        for present in subsets(&self.all()) {
            if self.owner == Owner::Member {
                for drive in &present {
                    starts.push(Start { present: present.clone(), unwritable: Some(*drive), ..Start::default() });
                }
            }
            starts.push(Start { present, ..Start::default() });
        }
        starts
    }

    fn params(&self, state: &State, start: &Start) -> RecoveryParams {
        RecoveryParams {
            identity: identity(),
            initialized: state.last_opened.is_some(),
            failing: start.unwritable.into_iter().collect(),
            copies_wanted: match self.owner {
                Owner::Standalone => self.drives as u8 / 2 + 1,
                // A member starts with three copies, if it has that many drives.
                Owner::Member => 3,
            },
            new_epoch: EpochId(state.epochs().map(|epoch| epoch.id.0).max().unwrap_or(0) + 1),
            directives: RecoveryDirectives { replaced: start.replaced.into_iter().collect(), ..Default::default() },
        }
    }

    /// `None` if the log does not open for writing.
    fn plan(&self, state: &State, start: &Start) -> Option<Box<StartPlan>> {
        let scans: Vec<_> = start.present.iter().map(|drive| (*state.disks[drive.0 as usize]).clone()).collect();
        match self.owner {
            Owner::Standalone => self.plan_standalone(state, start, &scans),
            Owner::Member => self.plan_member(state, start, &scans),
        }
    }

    fn plan_member(&self, state: &State, start: &Start, scans: &[DriveScan]) -> Option<Box<StartPlan>> {
        let mut params = self.params(state, start);
        let plan = match decide(scans, &params) {
            Decision::Reject(_) => return None,
            // The marker of a clean shutdown, which the model omits, rejects this log.
            Decision::Start(_) if state.has_lost_end => return None,
            Decision::Start(plan) => plan,
            Decision::ReadOnly(log) => {
                let mut record = state.read_witness(&start.present)?;
                if self.defect == Some(Defect::FailoverWithoutConfirmation) {
                    record = WitnessRecord::of(&log.base);
                }
                if self.defect == Some(Defect::WriteQuorumDropped)
                    && record.confirms(scans, &log.base, log.kept.last) == Ok(true)
                {
                    params.directives.declared_lost.extend(&log.missing);
                    let Decision::Start(plan) = decide(scans, &params) else { return None };
                    return Some(plan);
                }
                failover::plan(scans, &params, &log, &record)?
            }
        };
        if let Some(base) = state.epochs().find(|epoch| Some(epoch.id) == plan.base) {
            check_proven_loss(scans, base).ok()?;
        }
        Some(plan)
    }

    fn plan_standalone(&self, state: &State, start: &Start, scans: &[DriveScan]) -> Option<Box<StartPlan>> {
        let record = state.read_witness(&start.present);
        let confirms = |base: &EpochRecord, last| {
            check_proven_loss(scans, base).ok()?;
            record.as_ref().map_or(Some(false), |record| record.confirms(scans, base, last).ok())
        };
        let mut params = self.params(state, start);
        let skips_confirmation = start.is_overridden || self.defect == Some(Defect::FailoverWithoutConfirmation);
        loop {
            match decide(scans, &params) {
                Decision::Reject(_) => return None,
                Decision::Start(plan) => {
                    if let Some(base) = state.epochs().find(|epoch| Some(epoch.id) == plan.base) {
                        confirms(base, plan.kept.last)?;
                        // Refuse a failover that would keep no drive of the previous epoch. The witness's vote would then name no
                        // drive, and after a crash every drive would be refused as stale.
                        if plan.epoch.forced && WitnessRecord::vote_for(&plan.epoch, base, None).drives.is_empty() {
                            return None;
                        }
                    }
                    return Some(plan);
                }
                Decision::ReadOnly(log) => {
                    let may_force = confirms(&log.base, log.kept.last)? || skips_confirmation;
                    let mut missing = log.base.missing(|drive| start.present.contains(&drive));
                    missing.extend(log.missing.iter().filter(|drive| !log.base.quorum.contains(**drive)));
                    let dropped = &mut params.directives.declared_lost;
                    if !may_force || missing.iter().all(|drive| dropped.contains(drive)) {
                        return None;
                    }
                    dropped.extend(missing);
                }
            }
        }
    }

    fn start(&self, state: &mut State, start: &Start) -> Option<()> {
        state.left.starts -= 1;
        let plan = self.plan(state, start);
        if start.is_overridden {
            // The model's operator uses `--without` only if the server refuses to start otherwise, and has not already continued
            // on the other drives.
            let plan = plan.as_ref()?;
            let has_rival = state.epochs().any(|epoch| epoch.forced && !plan.epoch.descends_from(epoch.id));
            if has_rival || self.plan(state, &Start { is_overridden: false, ..start.clone() }).is_some() {
                return None;
            }
            state.acknowledged.retain(|name| keeps(&plan.kept, *name));
        }
        // A refused start changes the state only by truncating torn writes, so skip it if there are none.
        if plan.is_none() && state.torn.is_empty() {
            return None;
        }
        if self.defect != Some(Defect::TornEndForgotten) {
            state.witness = state.read_witness(&start.present);
        }
        state.torn.retain(|drive| !start.present.contains(drive));
        state.process = plan.map(|plan| self.schedule(state, start, *plan));
        Some(())
    }

    /// Orders the writes of a start as `start.rs` does.
    fn schedule(&self, state: &State, start: &Start, mut plan: StartPlan) -> Process {
        let present = &start.present;
        let writable = || present.iter().copied().filter(|drive| Some(*drive) != start.unwritable);
        let epoch = plan.epoch;
        let mut pending = Vec::new();
        if epoch.forced && self.defect != Some(Defect::NoVote) {
            let base = state.epochs().find(|base| Some(base.id) == plan.base).unwrap();
            pending.push(vec![Step::Vote(WitnessRecord::vote_for(&epoch, base, state.witness.as_ref()))]);
        }
        plan.copies.sort_by_key(|copy| copy.to);
        pending.extend(plan.copies.iter().map(|copy| vec![write_group(present[copy.to], copy.name)]));
        // `start.rs` first writes the epoch to drives that join. The model omits that stage, because no drive is blank after the
        // first start.
        let quorums = || epoch.prior_quorums.iter().chain([&epoch.quorum]);
        let targets = writable().filter(|drive| quorums().any(|quorum| quorum.contains(*drive)));
        pending.push(targets.map(Step::Epoch).collect());
        let members: Vec<_> = writable().filter(|drive| epoch.quorum.contains(*drive)).collect();
        let first = GroupName { epoch: epoch.id, number: epoch.kept.next() };
        pending.push(members[..epoch.quorum.copies_len()].iter().map(|drive| write_group(*drive, first)).collect());
        pending.extend([vec![Step::Record(WitnessRecord::of(&epoch))], vec![Step::Open]]);
        Process { epoch: Arc::new(epoch), members, last: first.number, pending }
    }

    fn close(&self, state: &mut State) -> Option<()> {
        let process = state.process.take()?;
        let record = state.witness.as_mut().filter(|it| it.epoch == process.epoch.id && it.limit.is_some())?;
        if self.defect != Some(Defect::CloseNotRecorded) {
            record.state = LogState::Closed;
            record.acknowledged = process.last;
            record.limit = Some(if process.pending.is_empty() { process.last } else { process.last.next() });
        }
        Some(())
    }

    /// Whether `holds` is true of every start that a stopped server would accept without `--without`, on any subset of its
    /// drives.
    fn every_start(&self, state: &State, holds: impl Fn(&StartPlan) -> bool) -> bool {
        let plan = |start| self.plan(state, &start);
        state.process.is_some() || self.unattended_starts().into_iter().filter_map(plan).all(|plan| holds(&plan))
    }

    /// Checks that the log starts with all drives present, even if one is being replaced. Without a recent fault, it must also
    /// start on any subset that has the complete log.
    fn resumes(&self, state: &State) -> bool {
        if state.process.is_some() || state.has_lost_end {
            return true;
        }
        let starts = |present, replaced| self.plan(state, &Start { present, replaced, ..Start::default() }).is_some();
        let epoch = state.last_opened.as_ref().unwrap();
        let suffices = |present: &Vec<DriveId>| {
            state.is_settled && epoch.missing(|drive| present.contains(&drive)).len() <= epoch.missing_max()
        };
        self.all().into_iter().map(Some).chain([None]).all(|replaced| starts(self.all(), replaced))
            && subsets(&self.all()).into_iter().filter(suffices).all(|present| starts(present, None))
    }
}

impl Model for LogModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let disks = self.all().into_iter().map(DriveScan::empty).map(Arc::new).collect();
        let mut state = State { disks, left: self.budget, ..State::default() };
        self.start(&mut state, &Start { present: self.all(), ..Start::default() }).unwrap();
        while state.step(0, self).is_some() {}
        vec![State { left: self.budget, ..state }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if let Some(process) = &state.process {
            actions.push(Action::Crash);
            actions.extend(self.all().into_iter().map(Action::Tear));
            if state.is_open() {
                actions.extend([Action::Close, Action::LoseEnd]);
            }
            if let Some(stage) = process.pending.first() {
                actions.extend((0..stage.len()).map(Action::Step));
                if self.owner == Owner::Member {
                    actions.push(Action::SkipRecord);
                }
            } else if state.left.appends > 0 {
                let is_quorum = |drives: &Vec<DriveId>| drives.len() == process.epoch.quorum.copies_len();
                actions.extend(subsets(&process.members).into_iter().filter(is_quorum).map(Action::Append));
            }
        } else if !state.has_lost_end {
            actions.push(Action::LoseWitness);
            actions.extend((0..state.restorable.len()).map(Action::RollBackWitness));
            for start in self.unattended_starts().into_iter().filter(|_| state.left.starts > 0) {
                for drive in &start.present {
                    actions.push(Action::Start(Start { replaced: Some(*drive), ..start.clone() }));
                }
                if self.owner == Owner::Standalone {
                    actions.push(Action::Start(Start { is_overridden: true, ..start.clone() }));
                }
                actions.push(Action::Start(start));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Start(start) => self.start(&mut state, &start)?,
            Action::Append(drives) => {
                state.left.appends -= 1;
                let process = state.process.as_mut()?;
                let name = GroupName { epoch: process.epoch.id, number: process.last.next() };
                let writes = drives.into_iter().map(|drive| write_group(drive, name)).collect();
                process.pending = vec![writes, vec![Step::Acknowledge(name)]];
            }
            Action::Step(index) => state.step(index, self)?,
            Action::Close => self.close(&mut state)?,
            Action::Crash => drop(state.crash()?),
            Action::Tear(drive) => state.tear(drive)?,
            Action::LoseEnd => {
                let name = state.end_of_mirror()?;
                state.spend_fault()?;
                self.close(&mut state)?;
                self.all().into_iter().for_each(|drive| state.disk(drive).groups.retain(|group| group.name != name));
                state.has_lost_end = true;
            }
            Action::LoseWitness => {
                state.spend_fault()?;
                state.witness.take()?;
            }
            Action::SkipRecord => state.skip_record()?,
            Action::RollBackWitness(index) => {
                state.spend_fault()?;
                state.witness = Some(state.restorable[index].clone());
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(NO_LOSS, |model, state| {
                state.acknowledged.is_empty()
                    || model.every_start(state, |plan| state.acknowledged.iter().all(|name| keeps(&plan.kept, *name)))
            }),
            Property::<Self>::always(NOT_STALE, |model, state| {
                let last = state.last_opened.as_ref().unwrap();
                model.every_start(state, |plan| {
                    keeps(&plan.kept, GroupName { epoch: last.id, number: last.kept.next() })
                })
            }),
            Property::always(RESUMES, Self::resumes),
        ]
    }
}

fn is_long() -> bool {
    std::env::var_os("CAIRN_LONG").is_some_and(|value| !value.is_empty())
}

fn exhaust(owner: Owner, drives: u64, starts: u8, appends: u8, faults: u8) {
    let model = LogModel { owner, drives, budget: Budget { starts, appends, faults }, defect: None };
    let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    println!("{model:?}: {} states", checker.unique_state_count());
    if let Some((property, path)) = checker.discoveries().into_iter().next() {
        panic!("\"{property}\" is violated after {:?}", path.into_actions());
    }
}

fn assert_found(owner: Owner, defect: Defect, property: &'static str, budget: Budget) {
    let checker = LogModel { owner, drives: 2, budget, defect: Some(defect) }.checker();
    checker.finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join().assert_any_discovery(property);
}

#[test]
fn properties_hold_in_every_reachable_state() {
    exhaust(Owner::Standalone, 2, 2, 1, 2);
    exhaust(Owner::Standalone, 3, 1, 1, 2);
    exhaust(Owner::Standalone, 4, 1, 1, 1);
    if is_long() {
        exhaust(Owner::Standalone, 2, 2, 2, 2);
        exhaust(Owner::Standalone, 2, 3, 1, 1);
        exhaust(Owner::Standalone, 3, 2, 1, 1);
        exhaust(Owner::Standalone, 4, 1, 1, 2);
    }
}

#[test]
fn model_finds_a_shutdown_that_does_not_record_the_end() {
    assert_found(Owner::Standalone, Defect::CloseNotRecorded, NO_LOSS, Budget { starts: 1, appends: 1, faults: 1 });
}

#[test]
fn model_finds_an_epoch_that_is_forced_without_a_vote() {
    assert_found(Owner::Standalone, Defect::NoVote, RESUMES, Budget { starts: 2, appends: 0, faults: 1 });
}

#[test]
fn model_finds_a_torn_end_that_is_forgotten() {
    assert_found(Owner::Standalone, Defect::TornEndForgotten, NO_LOSS, Budget { starts: 1, appends: 1, faults: 1 });
}

#[test]
fn model_finds_a_failover_without_confirmation() {
    assert_found(
        Owner::Standalone,
        Defect::FailoverWithoutConfirmation,
        NOT_STALE,
        Budget { starts: 1, appends: 0, faults: 1 },
    );
}

#[test]
fn properties_hold_for_a_cluster_member() {
    exhaust(Owner::Member, 2, 2, 1, 1);
    exhaust(Owner::Member, 3, 1, 1, 1);
    if is_long() {
        exhaust(Owner::Member, 2, 2, 1, 2);
        exhaust(Owner::Member, 2, 3, 1, 1);
        exhaust(Owner::Member, 3, 2, 1, 1);
        exhaust(Owner::Member, 4, 1, 1, 1);
    }
}

#[test]
fn model_finds_a_member_that_fails_over_without_a_vote() {
    assert_found(Owner::Member, Defect::NoVote, NO_LOSS, Budget { starts: 1, appends: 1, faults: 1 });
}

#[test]
fn model_finds_a_member_that_fails_over_without_confirmation() {
    let budget = Budget { starts: 1, appends: 1, faults: 0 };
    assert_found(Owner::Member, Defect::FailoverWithoutConfirmation, NO_LOSS, budget);
}

#[test]
fn model_finds_a_member_that_drops_a_write_quorum() {
    assert_found(Owner::Member, Defect::WriteQuorumDropped, NO_LOSS, Budget { starts: 2, appends: 1, faults: 0 });
}

#[test]
fn stale_drive_of_a_member_starts_if_a_rollback_undoes_the_vote() {
    assert_found(Owner::Member, Defect::VoteRolledBack, NO_LOSS, Budget { starts: 1, appends: 1, faults: 1 });
}
