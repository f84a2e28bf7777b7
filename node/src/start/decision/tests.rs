//! The table of decisions, and its agreement with the design page.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use cairn_core::{DriveId, EpochId, LogIndex, NodeId, WallTime};
use cairn_journal::JournalError;
use cairn_metadata::StartError;
use cairn_oplog::{DriveFailure, GroupNumber, OpLogError, RecoveryRejection};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use cairn_storage_node::MemberRecord;

use super::drives::{self, NoPlan};
use super::member::{self, Generation};
use super::standalone::{self, MissingDrives, WithLog, WithoutLog, WithoutQuorum};
use crate::drives::read_only::ReadOnlyReason;
use crate::drives::topology::{DrivePlan, MissingDrive};
use crate::metadata_store::StoreError;
use crate::start::evidence::{Dirs, Evidence, MissingDrivePolicy, OpenLog, Registry};
use crate::start::failure::StartRefusal;

/// The arguments of all decisions.
#[derive(Default)]
struct Facts {
    evidence: Evidence,
    log: OpenLog,
    error: Option<StoreError>,
    is_copy: bool,
    absent: BTreeSet<DriveId>,
    left_behind: Option<String>,
    registry: Registry,
    record: MemberRecord,
    is_storage_only: bool,
    own_metadata: Option<String>,
    returned_drive: Option<PathBuf>,
    has_reopened: bool,
    new_id: Option<u64>,
}

/// The result of one step. Each implementation also asserts that the earlier steps lead to it.
trait Decision: Debug + PartialEq {
    fn decide(facts: &Facts) -> Self;
}

impl Decision for WithoutLog {
    fn decide(facts: &Facts) -> Self {
        standalone::without_log(&facts.evidence, facts.error.as_ref().unwrap(), facts.is_copy)
    }
}

#[derive(Debug, PartialEq)]
struct Absent(Result<(), StartRefusal>);

impl Decision for Absent {
    fn decide(facts: &Facts) -> Self {
        assert_eq!(WithoutLog::decide(facts), WithoutLog::CopyDamagedLog);
        Self(standalone::check_absent(&facts.evidence, &facts.absent))
    }
}

impl Decision for WithLog {
    fn decide(facts: &Facts) -> Self {
        standalone::with_log(&facts.evidence, &facts.log)
    }
}

impl Decision for WithoutQuorum {
    fn decide(facts: &Facts) -> Self {
        assert_eq!(WithLog::decide(facts), WithLog::LacksQuorum);
        let missing = match &facts.left_behind {
            Some(path) => MissingDrives::LeftBehind(path.clone()),
            None => MissingDrives::NeededBy { stripes: facts.evidence.stripes[&facts.evidence.unreadable(&facts.log)] },
        };
        standalone::without_quorum(&facts.evidence, &facts.log, missing)
    }
}

impl Decision for Result<DrivePlan, NoPlan> {
    fn decide(facts: &Facts) -> Self {
        let is_waiting = WithLog::decide(facts) != WithLog::Use;
        assert!(!is_waiting || matches!(WithoutQuorum::decide(facts), WithoutQuorum::ReadOnly(_)));
        drives::plan(&facts.evidence, &facts.log, &facts.registry, is_waiting)
    }
}

impl Decision for Generation {
    fn decide(facts: &Facts) -> Self {
        member::generation(facts.record, facts.is_storage_only)
    }
}

#[derive(Debug, PartialEq)]
struct OwnMetadata(Result<(), StartRefusal>);

impl Decision for OwnMetadata {
    fn decide(facts: &Facts) -> Self {
        let Generation::AdoptIfEmpty(newer) = Generation::decide(facts) else { panic!("the metadata is not examined") };
        Self(member::check_own_metadata(newer, facts.own_metadata.clone()))
    }
}

impl Decision for member::WithoutLog {
    fn decide(facts: &Facts) -> Self {
        member::without_log(facts.error.as_ref().unwrap(), || facts.returned_drive.clone(), facts.has_reopened)
    }
}

impl Decision for member::WithLog {
    fn decide(facts: &Facts) -> Self {
        member::with_log(facts.new_id, facts.log.is_halted)
    }
}

/// Checks one case, and returns its row for the design page.
fn case<D: Decision>(description: &str, mut facts: Facts, change: fn(&mut Facts), expected: D) -> String {
    change(&mut facts);
    assert_eq!(D::decide(&facts), expected, "{description}");
    let debug = format!("{expected:?}");
    let variants = debug.split([' ', '{', '"']).next().unwrap().split(['(', ')']);
    let variants = variants.filter(|name| name.starts_with(char::is_uppercase) && *name != "DrivePlan");
    format!("| {description} | `{}` |", variants.collect::<Vec<_>>().join(": "))
}

#[test]
fn each_case_has_its_decision_and_its_row_in_the_design_page() {
    let (_, tables) = include_str!("../../../../docs/design/start.md").split_once("## The table").unwrap();
    let listed: Vec<&str> = tables.lines().filter(|line| line.ends_with("` |")).collect();
    assert_eq!(listed, cases());
}

#[expect(clippy::too_many_lines, reason = "a table")]
fn cases() -> Vec<String> {
    use ReadOnlyReason::*;
    use StartRefusal::*;
    vec![
        case(
            "The log is rejected",
            mirror(),
            |e| reject(e, RecoveryRejection::Shortened { last: GroupNumber(3) }),
            WithoutLog::Fail,
        ),
        case(
            "The log is rejected, with `--accept-loss`",
            mirror(),
            |e| {
                reject(e, RecoveryRejection::Shortened { last: GroupNumber(3) });
                e.evidence.policy.directives.accept_loss = true;
            },
            WithoutLog::CopyRemainder,
        ),
        case(
            "The copy is rejected too",
            mirror(),
            |e| {
                reject(e, RecoveryRejection::Shortened { last: GroupNumber(3) });
                e.evidence.policy.directives.accept_loss = true;
                e.is_copy = true;
            },
            WithoutLog::Fail,
        ),
        case(
            "No drive has any of the log, with `--accept-loss`",
            mirror(),
            |e| {
                reject(e, RecoveryRejection::LogLost { drives: Vec::new() });
                e.evidence.policy.directives.accept_loss = true;
            },
            WithoutLog::Fail,
        ),
        case(
            "The log has two histories, with `--accept-loss`",
            mirror(),
            |e| {
                reject(e, RecoveryRejection::DivergentHistories { epochs: Vec::new() });
                e.evidence.policy.directives.accept_loss = true;
            },
            WithoutLog::Fail,
        ),
        case(
            "The log is damaged and a drive is absent, with `--accept-loss`",
            mirror(),
            |e| {
                reject(e, RecoveryRejection::DamagedStructure { drives: vec![DriveId(1)] });
                e.evidence.policy.directives.accept_loss = true;
                e.absent = ids([2]);
            },
            Absent(Err(AbsentNotGivenUp(ids([2])))),
        ),
        case(
            "The same, and `--without` names that drive",
            mirror(),
            |e| {
                reject(e, RecoveryRejection::DamagedStructure { drives: vec![DriveId(1)] });
                e.evidence.policy.directives.accept_loss = true;
                e.absent = ids([2]);
                e.evidence.policy.directives.declared_lost = ids([2]);
            },
            Absent(Ok(())),
        ),
        case(
            "One of two present drives fails while the log opens",
            mirror(),
            |e| fail_to_start(e, [1, 2]),
            WithoutLog::ExcludeFailed,
        ),
        case(
            "The same, with `--accept-loss`",
            mirror(),
            |e| {
                fail_to_start(e, [1, 2]);
                e.evidence.policy.directives.accept_loss = true;
            },
            WithoutLog::Fail,
        ),
        case(
            "The same, at the first start",
            mirror(),
            |e| {
                fail_to_start(e, [1, 2]);
                e.evidence.may_fail_over = false;
            },
            WithoutLog::Fail,
        ),
        case("The only data drive fails while the log opens", mirror(), |e| fail_to_start(e, [1]), WithoutLog::Fail),
        case(
            "The witness cannot vote for a failover",
            mirror(),
            |e| {
                fail_to_vote(e);
                e.evidence.dropped = ids([2]);
            },
            WithoutLog::CancelFailover("no space".to_owned()),
        ),
        case("The witness cannot vote for `--without`", mirror(), fail_to_vote, WithoutLog::Fail),
        case("An entry panics", mirror(), |e| e.log.is_halted = true, WithLog::Halt),
        case(
            "`--without` has forced an epoch that no witness confirms",
            mirror(),
            |e| {
                e.log.is_read_only = false;
                e.log.was_forced = true;
                e.log.is_witnessed = false;
            },
            WithLog::UseUnconfirmed,
        ),
        case(
            "This start has failed over",
            mirror(),
            |e| {
                e.log.is_read_only = false;
                e.log.was_forced = true;
                e.log.is_witnessed = false;
                e.evidence.dropped = ids([2]);
            },
            WithLog::Use,
        ),
        case("The log is writable", mirror(), |e| e.log.is_read_only = false, WithLog::Use),
        case(
            "The log is read-only although `--without` names the other drive",
            mirror(),
            |e| e.evidence.policy.directives.declared_lost = ids([2]),
            WithLog::Use,
        ),
        case(
            "The other drive is only full, and no witness confirms the log",
            mirror(),
            |e| {
                e.log.full = ids([2]);
                e.log.is_witnessed = false;
            },
            WithLog::ReadOnlyWhileFull,
        ),
        case("No witness confirms the log", mirror(), |e| e.log.is_witnessed = false, WithLog::MayBeStale),
        case(
            "The witness shares a disk with a drive",
            mirror(),
            |e| e.log.is_witness_independent = false,
            WithLog::MayBeStale,
        ),
        case(
            "Of two missing drives, one is only full",
            mirror(),
            |e| {
                e.log.missing.push(DriveId(3));
                e.log.full = ids([3]);
            },
            WithLog::ReadOnlyWhileFull,
        ),
        case(
            "The drive was moved, and the other is intact at its old path",
            mirror(),
            |e| e.left_behind = Some("old".to_owned()),
            WithoutQuorum::Refuse(LeftBehind { path: "old".to_owned(), missing: vec![DriveId(2)] }),
        ),
        case(
            "Stripes need the other drive, even if it is being replaced",
            mirror(),
            |e| {
                scanned(e, [2], 3);
                e.evidence.policy.previous_run.given_up = ids([2]);
            },
            WithoutQuorum::ReadOnly(Unreadable { stripes: 3 }),
        ),
        case(
            "The witness could not vote, even if the other drive is being replaced",
            mirror(),
            |e| {
                e.evidence.vote_error = Some("no space".to_owned());
                e.evidence.policy.previous_run.given_up = ids([2]);
            },
            WithoutQuorum::ReadOnly(VoteFailed("no space".to_owned())),
        ),
        case(
            "No witness confirms the log, but this process saw the other drive fail, and it is being replaced",
            mirror(),
            |e| {
                e.log.is_witnessed = false;
                e.evidence.policy.previous_run.epoch = e.log.epoch;
                e.evidence.policy.previous_run.given_up = ids([2]);
            },
            WithoutQuorum::FailOver,
        ),
        case(
            "No witness confirms the log, but this process saw the other drive fail",
            mirror(),
            |e| {
                e.log.is_witnessed = false;
                e.evidence.policy.previous_run.epoch = e.log.epoch;
            },
            WithoutQuorum::ReadOnly(NoWitness),
        ),
        case(
            "No witness confirms the log, but the other drive is unwritable, and its log was read",
            mirror(),
            |e| make_unwritable(e, [2]),
            WithoutQuorum::FailOver,
        ),
        case(
            "The same, but a part of its log is unreadable",
            mirror(),
            |e| {
                make_unwritable(e, [2]);
                e.log.only_read.clear();
            },
            WithLog::MayBeStale,
        ),
        case(
            "Both drives are unwritable",
            mirror(),
            |e| make_unwritable(e, [1, 2]),
            WithoutQuorum::ReadOnly(Unwritable),
        ),
        case(
            "The same, and a third drive was added",
            mirror(),
            |e| {
                make_unwritable(e, [1, 2]);
                e.evidence.dirs.present.insert(DriveId(3));
            },
            WithoutQuorum::FailOver,
        ),
        case("Auto-heal is off", mirror(), |e| e.evidence.auto_heal = false, WithoutQuorum::ReadOnly(AutoHealOff)),
        case("Nothing else", mirror(), |_| (), WithoutQuorum::FailOver),
        case("Nothing else: both stay registered", six_drives(), |_| (), serve(vec![], needed([5, 6]), 2)),
        case(
            "`--without` names one: it is declared lost",
            six_drives(),
            |e| e.evidence.policy.directives.declared_lost = ids([6]),
            serve(needed([6]), needed([5]), 2),
        ),
        case(
            "`cairn dev`: both are declared lost",
            six_drives(),
            |e| e.evidence.policy.missing_drives = MissingDrivePolicy::DeclareLost,
            serve(needed([5, 6]), vec![], 2),
        ),
        case(
            "`cairn dev`, and a directory cannot be identified: neither is declared lost",
            six_drives(),
            |e| {
                e.evidence.policy.missing_drives = MissingDrivePolicy::DeclareLost;
                e.evidence.dirs.unusable.push(None);
            },
            serve(vec![], vec![], 2),
        ),
        case(
            "The log has dropped both, and no stripe needs them: both are declared lost",
            six_drives(),
            |e| {
                e.log.was_forced = true;
                scanned(e, [5, 6], 0);
            },
            serve(unneeded([5, 6]), vec![], 2),
        ),
        case(
            "The log is read-only and waits for both: neither counts as a failure",
            six_drives(),
            |e| {
                e.log.is_read_only = true;
                e.log.missing = vec![DriveId(5), DriveId(6)];
                scanned(e, [5, 6], 0);
                e.evidence.auto_heal = false;
            },
            serve(vec![], unneeded([5, 6]), 2),
        ),
        case(
            "A third is missing, and holds no chunks",
            six_drives(),
            |e| {
                detach_fourth(e);
                e.registry.empty = ids([4]);
            },
            serve(vec![], [unneeded([4]), needed([5, 6])].concat(), 2),
        ),
        case(
            "A third is missing, during a recovery",
            six_drives(),
            |e| {
                detach_fourth(e);
                e.registry.is_recovering = true;
            },
            serve(vec![], unneeded([4, 5, 6]), 2),
        ),
        case(
            "A third is missing, with `--accept-loss`",
            six_drives(),
            |e| {
                detach_fourth(e);
                e.evidence.policy.directives.accept_loss = true;
            },
            serve(vec![], needed([4, 5, 6]), 6),
        ),
        case(
            "A third is missing, under `cairn dev`",
            six_drives(),
            |e| {
                detach_fourth(e);
                e.evidence.policy.missing_drives = MissingDrivePolicy::DeclareLost;
            },
            too_many(&["disk-4", "disk-5", "disk-6"]),
        ),
        case(
            "A third is missing, and no stripe needs the three",
            six_drives(),
            |e| {
                detach_fourth(e);
                scanned(e, [4, 5, 6], 0);
            },
            serve(vec![], needed([4, 5, 6]), 3),
        ),
        case(
            "A third is missing, and a stripe needs them",
            six_drives(),
            |e| {
                detach_fourth(e);
                scanned(e, [4, 5, 6], 1);
            },
            too_many(&["disk-4", "disk-5", "disk-6"]),
        ),
        case(
            "A third is unusable, and a stripe needs the two",
            six_drives(),
            |e| {
                detach_fourth(e);
                e.evidence.dirs.unusable.push(Some(DriveId(4)));
                scanned(e, [5, 6], 1);
            },
            too_many(&["disk-5", "disk-6"]),
        ),
        case(
            "A third is lost and not yet rebuilt, and a stripe needs the two",
            six_drives(),
            |e| {
                detach_fourth(e);
                e.registry.drives.get_mut(&DriveId(4)).unwrap().state = DriveState::Lost;
                scanned(e, [5, 6], 1);
            },
            too_many(&[
                "disk-5",
                "disk-6",
                &format!("disk-4 (drive {}, lost earlier and not yet rebuilt)", DriveId(4)),
            ]),
        ),
        case(
            "The cluster was recovered, and the node is storage-only",
            Facts::default(),
            |e| {
                e.record.superseded_by = Some(50);
                e.is_storage_only = true;
            },
            Generation::Adopt(50),
        ),
        case(
            "The cluster was recovered, and the node has consented",
            Facts::default(),
            |e| {
                e.record.superseded_by = Some(50);
                e.record.consent = Some(50);
            },
            Generation::Adopt(50),
        ),
        case(
            "The cluster was recovered, and the node has consented to another generation",
            Facts::default(),
            |e| {
                e.record.superseded_by = Some(50);
                e.record.consent = Some(40);
            },
            Generation::AdoptIfEmpty(50),
        ),
        case(
            "The cluster was recovered, and the node has metadata",
            Facts::default(),
            |e| {
                e.record.superseded_by = Some(50);
                e.own_metadata = Some("a log".to_owned());
            },
            OwnMetadata(Err(Superseded { newer: 50, metadata: "a log".to_owned() })),
        ),
        case(
            "The cluster was recovered, and the node has no metadata",
            Facts::default(),
            |e| {
                e.record.superseded_by = Some(50);
                e.own_metadata = None;
            },
            OwnMetadata(Ok(())),
        ),
        case(
            "The disks of the log are full",
            Facts::default(),
            |e| e.error = Some(OpLogError::Full { failed: Vec::new() }.into()),
            member::WithoutLog::Fail,
        ),
        case(
            "The log is lost, and a drive has returned",
            Facts::default(),
            |e| {
                reject(e, RecoveryRejection::LogLost { drives: Vec::new() });
                e.returned_drive = Some("disk".into());
            },
            member::WithoutLog::Reopen,
        ),
        case(
            "The same, for the second time",
            Facts::default(),
            |e| {
                reject(e, RecoveryRejection::LogLost { drives: Vec::new() });
                e.returned_drive = Some("disk".into());
                e.has_reopened = true;
            },
            member::WithoutLog::Refuse(DriveReturned("disk".into())),
        ),
        case(
            "The log is lost",
            Facts::default(),
            |e| {
                reject(e, RecoveryRejection::LogLost { drives: Vec::new() });
                e.returned_drive = None;
            },
            member::WithoutLog::AskForReadmission,
        ),
        case(
            "The node is joining, and its drives have only the log of another member id",
            Facts::default(),
            |e| reject(e, RecoveryRejection::NoDrives),
            member::WithoutLog::AskForReadmission,
        ),
        case(
            "The log has no write quorum, and the witness does not allow a failover",
            Facts::default(),
            |e| e.error = Some(StartError::ReadOnly { missing: vec![DriveId(2)] }.into()),
            member::WithoutLog::AskForReadmission,
        ),
        case(
            "The witness allows it, but cannot vote",
            Facts::default(),
            fail_to_vote,
            member::WithoutLog::AskForReadmission,
        ),
        case(
            "The member was removed, even if an entry panics",
            Facts::default(),
            |e| {
                e.new_id = Some(8);
                e.log.is_halted = true;
            },
            member::WithLog::Rejoin(8),
        ),
        case("An entry panics", Facts::default(), |e| e.log.is_halted = true, member::WithLog::Halt),
        case("Nothing else", Facts::default(), |_| (), member::WithLog::CatchUp),
    ]
}

fn mirror() -> Facts {
    let log = OpenLog {
        epoch: Some(EpochId(1)),
        drive_set: ids([1, 2]),
        missing: vec![DriveId(2)],
        is_read_only: true,
        is_witnessed: true,
        is_witness_independent: true,
        ..OpenLog::default()
    };
    let (dirs, stripes) = (dirs(ids([1]), 2), [(ids([2]), 0)].into());
    let evidence = Evidence { auto_heal: true, may_fail_over: true, dirs, stripes, ..Evidence::default() };
    Facts { evidence, log, ..Facts::default() }
}

fn six_drives() -> Facts {
    let row = |number: u64| DriveRow {
        node: NodeId(1),
        weight: 1,
        state: DriveState::Active,
        since: LogIndex(1),
        changed: WallTime(0),
        label: format!("disk-{number}"),
        class: None,
    };
    let drives = (1..=6).map(|number| (DriveId(number), row(number))).collect();
    let mut facts = Facts { registry: Registry { drives, tolerance: 2, parity: 2, ..Registry::default() }, ..mirror() };
    facts.evidence.dirs = dirs(ids([1, 2, 3, 4]), 6);
    facts.log.drive_set = ids([1, 2, 3]);
    facts.log.missing.clear();
    facts.log.is_read_only = false;
    facts
}

fn dirs(present: BTreeSet<DriveId>, total: usize) -> Dirs {
    Dirs { node: Some(NodeId(1)), for_log: present.clone(), present, total, ..Dirs::default() }
}

fn ids<const N: usize>(numbers: [u64; N]) -> BTreeSet<DriveId> {
    numbers.map(DriveId).into()
}

fn reject(facts: &mut Facts, rejection: RecoveryRejection) {
    facts.error = Some(OpLogError::Rejected { rejection, failed: Vec::new() }.into());
}

/// Drive 1 fails while the new epoch is written.
fn fail_to_start<const N: usize>(facts: &mut Facts, present: [u64; N]) {
    let failed = vec![DriveFailure { drive: DriveId(1), source: Arc::new(JournalError::Closed) }];
    facts.error = Some(OpLogError::NotStarted { epoch: EpochId(2), failed }.into());
    facts.evidence.dirs = dirs(ids(present), 2);
}

/// Both drives of the mirror are present, these are unwritable, and there is no witness.
fn make_unwritable<const N: usize>(facts: &mut Facts, drives: [u64; N]) {
    facts.evidence.dirs = Dirs { unwritable: ids(drives), ..dirs(ids([1, 2]), 2) };
    facts.log.missing = drives.map(DriveId).into();
    facts.log.only_read = ids(drives);
    facts.log.is_witnessed = false;
    scanned(facts, [], 0);
}

fn fail_to_vote(facts: &mut Facts) {
    facts.error = Some(OpLogError::Witness(Arc::new(io::Error::other("no space"))).into());
}

fn scanned<const N: usize>(facts: &mut Facts, failed: [u64; N], stripes: u64) {
    facts.evidence.stripes.insert(ids(failed), stripes);
}

fn detach_fourth(facts: &mut Facts) {
    facts.evidence.dirs = dirs(ids([1, 2, 3]), 6);
}

fn needed<const N: usize>(numbers: [u64; N]) -> Vec<MissingDrive> {
    let missing =
        |number: u64| MissingDrive { drive: DriveId(number), label: format!("disk-{number}"), is_needed: true };
    numbers.map(missing).into()
}

fn unneeded<const N: usize>(numbers: [u64; N]) -> Vec<MissingDrive> {
    needed(numbers).into_iter().map(|drive| MissingDrive { is_needed: false, ..drive }).collect()
}

fn serve(lost: Vec<MissingDrive>, absent: Vec<MissingDrive>, failing_max: usize) -> Result<DrivePlan, NoPlan> {
    Ok(DrivePlan { lost, absent, failing_max })
}

fn too_many(missing: &[&str]) -> Result<DrivePlan, NoPlan> {
    let missing = missing.iter().map(ToString::to_string).collect();
    Err(NoPlan::Refuse(StartRefusal::TooManyMissing { missing, tolerated: 2 }))
}
