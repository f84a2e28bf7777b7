//! The table of decisions, and its agreement with the design page.

use std::io;
use std::sync::Arc;

use cairn_core::{EpochId, LogIndex, NodeId, WallTime};
use cairn_journal::JournalError;
use cairn_oplog::{DriveFailure, GroupNumber};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};

use super::*;
use crate::drives::topology::MissingDrive;
use crate::start::evidence::{Dirs, MissingDrivePolicy, Registry, Round};

struct Case {
    description: &'static str,
    evidence: Evidence,
    expected: Decision,
}

fn case(description: &'static str, mut evidence: Evidence, change: fn(&mut Evidence), expected: Decision) -> Case {
    change(&mut evidence);
    Case { description, evidence, expected }
}

#[expect(clippy::too_many_lines, reason = "a table")]
fn cases() -> Vec<Case> {
    use Decision::*;
    use ReadOnlyReason::*;
    use StartRefusal::*;
    vec![
        case("The markers have not been read", mirror(), |e| e.round = Round::default(), Observe(Fact::Marker)),
        case(
            "The server has continued on other drives",
            mirror(),
            |e| e.round.marker = Some(Some(Marker::Abandoned("file".into()))),
            Refuse(Abandoned("file".into())),
        ),
        case("The log has not been opened", mirror(), |e| e.round.log = None, Observe(Fact::Log)),
        case(
            "The log is rejected",
            mirror(),
            |e| reject(e, RecoveryRejection::Shortened { last: GroupNumber(3) }),
            Fail,
        ),
        case(
            "The log is rejected, with `--accept-loss`",
            mirror(),
            |e| {
                reject(e, RecoveryRejection::Shortened { last: GroupNumber(3) });
                e.policy.directives.accept_loss = true;
            },
            CopyRemainder,
        ),
        case(
            "The copy is rejected too",
            mirror(),
            |e| {
                reject(e, RecoveryRejection::Shortened { last: GroupNumber(3) });
                e.policy.directives.accept_loss = true;
                e.round.is_copy = true;
            },
            Fail,
        ),
        case(
            "No drive has any of the log, with `--accept-loss`",
            mirror(),
            |e| {
                reject(e, RecoveryRejection::LogLost { drives: Vec::new() });
                e.policy.directives.accept_loss = true;
            },
            Fail,
        ),
        case(
            "The log has two histories, with `--accept-loss`",
            mirror(),
            |e| {
                reject(e, RecoveryRejection::DivergentHistories { epochs: Vec::new() });
                e.policy.directives.accept_loss = true;
            },
            Fail,
        ),
        case(
            "The log is damaged and a drive is absent, with `--accept-loss`",
            mirror(),
            |e| {
                reject(e, RecoveryRejection::DamagedStructure { drives: vec![DriveId(1)] });
                e.policy.directives.accept_loss = true;
                e.round.absent = Some(ids([2]));
            },
            Refuse(AbsentNotGivenUp(ids([2]))),
        ),
        case(
            "The same, and `--without` names that drive",
            mirror(),
            |e| {
                reject(e, RecoveryRejection::DamagedStructure { drives: vec![DriveId(1)] });
                e.policy.directives.accept_loss = true;
                e.round.absent = Some(ids([2]));
                e.policy.directives.declared_lost = ids([2]);
            },
            CopyRemainder,
        ),
        case(
            "One of two present drives fails while the log opens",
            mirror(),
            |e| fail_to_start(e, [1, 2]),
            ExcludeFailed,
        ),
        case(
            "The same, with `--accept-loss`",
            mirror(),
            |e| {
                fail_to_start(e, [1, 2]);
                e.policy.directives.accept_loss = true;
            },
            Fail,
        ),
        case(
            "The same, at the first start",
            mirror(),
            |e| {
                fail_to_start(e, [1, 2]);
                e.may_fail_over = false;
            },
            Fail,
        ),
        case("The only data drive fails while the log opens", mirror(), |e| fail_to_start(e, [1]), Fail),
        case(
            "The witness cannot vote for a failover",
            mirror(),
            |e| {
                fail_to_vote(e);
                e.dropped = ids([2]);
            },
            CancelFailover("no space".to_owned()),
        ),
        case("The witness cannot vote for `--without`", mirror(), fail_to_vote, Fail),
        case("An entry panics", mirror(), |e| log(e).is_halted = true, Halt),
        case(
            "`--without` has forced an epoch that no witness confirms",
            mirror(),
            |e| {
                log(e).is_read_only = false;
                log(e).was_forced = true;
                log(e).is_witnessed = false;
            },
            UseUnconfirmedLog,
        ),
        case(
            "This start has failed over",
            mirror(),
            |e| {
                log(e).is_read_only = false;
                log(e).was_forced = true;
                log(e).is_witnessed = false;
                e.dropped = ids([2]);
            },
            UseLog,
        ),
        case("The log is writable", mirror(), |e| log(e).is_read_only = false, UseLog),
        case(
            "The log is read-only although `--without` names the other drive",
            mirror(),
            |e| e.policy.directives.declared_lost = ids([2]),
            UseLog,
        ),
        case(
            "The other drive is only full, and no witness confirms the log",
            mirror(),
            |e| {
                log(e).full = ids([2]);
                log(e).is_witnessed = false;
            },
            ReadOnly(Full),
        ),
        case(
            "No witness confirms the log",
            mirror(),
            |e| log(e).is_witnessed = false,
            Refuse(MayBeStale { missing: vec![DriveId(2)], is_torn: false, last_change: WallTime(7) }),
        ),
        case(
            "The witness shares a disk with a drive",
            mirror(),
            |e| log(e).is_witness_independent = false,
            Refuse(MayBeStale { missing: vec![DriveId(2)], is_torn: false, last_change: WallTime(7) }),
        ),
        case(
            "Of two missing drives, one is only full",
            mirror(),
            |e| {
                log(e).missing.push(DriveId(3));
                log(e).full = ids([3]);
            },
            ReadOnly(Full),
        ),
        case(
            "The drive was moved, and the other is intact at its old path",
            mirror(),
            |e| e.round.left_behind = Some(Some("old".to_owned())),
            Refuse(LeftBehind { path: "old".to_owned(), missing: vec![DriveId(2)] }),
        ),
        case(
            "The stripes have not been scanned",
            mirror(),
            |e| e.round.stripes.clear(),
            Observe(Fact::Stripes(ids([2]))),
        ),
        case(
            "Stripes need the other drive, even if it is being replaced",
            mirror(),
            |e| {
                scanned(e, [2], 3);
                e.policy.previous_run.given_up = ids([2]);
            },
            ReadOnly(Unreadable { stripes: 3 }),
        ),
        case(
            "The witness could not vote, even if the other drive is being replaced",
            mirror(),
            |e| {
                e.vote_error = Some("no space".to_owned());
                e.policy.previous_run.given_up = ids([2]);
            },
            ReadOnly(VoteFailed("no space".to_owned())),
        ),
        case(
            "No witness confirms the log, but this process saw the other drive fail, and it is being replaced",
            mirror(),
            |e| {
                log(e).is_witnessed = false;
                e.policy.previous_run.epoch = log(e).epoch;
                e.policy.previous_run.given_up = ids([2]);
            },
            FailOver,
        ),
        case(
            "No witness confirms the log, but this process saw the other drive fail",
            mirror(),
            |e| {
                log(e).is_witnessed = false;
                e.policy.previous_run.epoch = log(e).epoch;
            },
            ReadOnly(NoWitness),
        ),
        case("Auto-heal is off", mirror(), |e| e.auto_heal = false, ReadOnly(AutoHealOff)),
        case("Nothing else", mirror(), |_| (), FailOver),
        case("Nothing else: both stay registered", six_drives(), |_| (), serve(vec![], needed([5, 6]), 2)),
        case(
            "`--without` names one: it is declared lost",
            six_drives(),
            |e| e.policy.directives.declared_lost = ids([6]),
            serve(needed([6]), needed([5]), 2),
        ),
        case(
            "`cairn dev`: both are declared lost",
            six_drives(),
            |e| e.policy.missing_drives = MissingDrivePolicy::DeclareLost,
            serve(needed([5, 6]), vec![], 2),
        ),
        case(
            "`cairn dev`, and a directory cannot be identified: neither is declared lost",
            six_drives(),
            |e| {
                e.policy.missing_drives = MissingDrivePolicy::DeclareLost;
                e.dirs.unusable.push(None);
            },
            serve(vec![], vec![], 2),
        ),
        case(
            "The log has dropped both, and no stripe needs them: both are declared lost",
            six_drives(),
            |e| {
                log(e).was_forced = true;
                scanned(e, [5, 6], 0);
            },
            serve(unneeded([5, 6]), vec![], 2),
        ),
        case(
            "The log is read-only and waits for both: neither counts as a failure",
            six_drives(),
            |e| {
                log(e).is_read_only = true;
                log(e).missing = vec![DriveId(5), DriveId(6)];
                scanned(e, [5, 6], 0);
                e.auto_heal = false;
            },
            serve(vec![], unneeded([5, 6]), 2),
        ),
        case(
            "A third is missing, and holds no chunks",
            six_drives(),
            |e| {
                detach_fourth(e);
                registry(e).empty = ids([4]);
            },
            serve(vec![], [unneeded([4]), needed([5, 6])].concat(), 2),
        ),
        case(
            "A third is missing, during a recovery",
            six_drives(),
            |e| {
                detach_fourth(e);
                registry(e).is_recovering = true;
            },
            serve(vec![], unneeded([4, 5, 6]), 2),
        ),
        case(
            "A third is missing, with `--accept-loss`",
            six_drives(),
            |e| {
                detach_fourth(e);
                e.policy.directives.accept_loss = true;
            },
            serve(vec![], needed([4, 5, 6]), 6),
        ),
        case(
            "A third is missing, under `cairn dev`",
            six_drives(),
            |e| {
                detach_fourth(e);
                e.policy.missing_drives = MissingDrivePolicy::DeclareLost;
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
                e.dirs.unusable.push(Some(DriveId(4)));
                scanned(e, [5, 6], 1);
            },
            too_many(&["disk-5", "disk-6"]),
        ),
        case(
            "A third is lost and not yet rebuilt, and a stripe needs the two",
            six_drives(),
            |e| {
                detach_fourth(e);
                registry(e).drives.get_mut(&DriveId(4)).unwrap().state = DriveState::Lost;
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
            member(),
            |e| {
                e.record.superseded_by = Some(50);
                e.kind = Kind::StorageOnly;
            },
            Adopt(50),
        ),
        case(
            "The cluster was recovered, and the node has consented",
            member(),
            |e| {
                e.record.superseded_by = Some(50);
                e.record.consent = Some(50);
            },
            Adopt(50),
        ),
        case(
            "The cluster was recovered, and the node has consented to another generation",
            member(),
            |e| {
                e.record.superseded_by = Some(50);
                e.record.consent = Some(40);
            },
            Observe(Fact::OwnMetadata),
        ),
        case(
            "The cluster was recovered, and the node has metadata",
            member(),
            |e| {
                e.record.superseded_by = Some(50);
                e.own_metadata = Some(Some("a log".to_owned()));
            },
            Refuse(Superseded { newer: 50, metadata: "a log".to_owned() }),
        ),
        case(
            "The cluster was recovered, and the node has no metadata",
            member(),
            |e| {
                e.record.superseded_by = Some(50);
                e.own_metadata = Some(None);
            },
            Adopt(50),
        ),
        case("The node is storage-only", member(), |e| e.kind = Kind::StorageOnly, ServeChunks),
        case(
            "An operator has allowed the node to rejoin",
            member(),
            |e| e.round.marker = Some(Some(Marker::Rejoin)),
            DiscardLog,
        ),
        case(
            "The member has diverged",
            member(),
            |e| e.round.marker = Some(Some(Marker::Diverged { index: 9 })),
            WaitForOperator(9),
        ),
        case(
            "The peers have not been asked about the member id",
            member(),
            |e| {
                e.new_id = None;
                e.round.log = None;
            },
            Observe(Fact::NewId),
        ),
        case(
            "The disks of the log are full",
            member(),
            |e| e.round.log = Some(Err(OpLogError::Full { failed: Vec::new() }.into())),
            Fail,
        ),
        case(
            "The log is lost, and a drive has returned",
            member(),
            |e| {
                reject(e, RecoveryRejection::LogLost { drives: Vec::new() });
                e.round.returned_drive = Some(Some("disk".into()));
            },
            Reopen,
        ),
        case(
            "The same, for the second time",
            member(),
            |e| {
                reject(e, RecoveryRejection::LogLost { drives: Vec::new() });
                e.round.returned_drive = Some(Some("disk".into()));
                e.has_reopened = true;
            },
            Refuse(DriveReturned("disk".into())),
        ),
        case(
            "The log is lost",
            member(),
            |e| {
                reject(e, RecoveryRejection::LogLost { drives: Vec::new() });
                e.round.returned_drive = Some(None);
            },
            AskForReadmission,
        ),
        case(
            "The member was removed, even if an entry panics",
            member(),
            |e| {
                e.new_id = Some(Some(8));
                log(e).is_halted = true;
            },
            Rejoin(8),
        ),
        case("An entry panics", member(), |e| log(e).is_halted = true, Halt),
        case("Nothing else", member(), |_| (), CatchUp),
    ]
}

#[test]
fn each_case_has_its_decision() {
    for Case { description, evidence, expected } in cases() {
        assert_eq!(decide(&evidence), expected, "{description}");
    }
}

#[test]
fn design_page_lists_exactly_these_cases() {
    let row = |case: &Case| {
        let debug = format!("{:?}", case.expected);
        let variants = debug.split([' ', '{', '"']).next().unwrap().split(['(', ')']);
        let variants = variants.filter(|name| name.starts_with(char::is_uppercase) && *name != "DrivePlan");
        format!("| {} | `{}` |", case.description, variants.collect::<Vec<_>>().join(": "))
    };
    let (_, tables) = include_str!("../../../../docs/design/start.md").split_once("## The table").unwrap();
    let listed: Vec<&str> = tables.lines().filter(|line| line.ends_with("` |")).collect();
    assert_eq!(listed, cases().iter().map(row).collect::<Vec<_>>());
}

fn mirror() -> Evidence {
    let log = OpenLog {
        epoch: Some(EpochId(1)),
        drive_set: ids([1, 2]),
        missing: vec![DriveId(2)],
        is_read_only: true,
        is_witnessed: true,
        is_witness_independent: true,
        ..OpenLog::default()
    };
    let round = Round {
        marker: Some(None),
        log: Some(Ok(log)),
        last_change: Some(WallTime(7)),
        left_behind: Some(None),
        stripes: [(ids([2]), 0)].into(),
        ..Round::default()
    };
    Evidence { round, auto_heal: true, may_fail_over: true, dirs: dirs(ids([1]), 2), ..Evidence::default() }
}

fn six_drives() -> Evidence {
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
    let mut evidence = Evidence { dirs: dirs(ids([1, 2, 3, 4]), 6), ..mirror() };
    evidence.round.registry = Some(Registry { drives, tolerance: 2, parity: 2, ..Registry::default() });
    let log = log(&mut evidence);
    log.drive_set = ids([1, 2, 3]);
    log.missing.clear();
    log.is_read_only = false;
    evidence
}

fn member() -> Evidence {
    let round = Round { marker: Some(None), log: Some(Ok(OpenLog::default())), ..Round::default() };
    Evidence { kind: Kind::Member, new_id: Some(None), round, ..Evidence::default() }
}

fn dirs(present: BTreeSet<DriveId>, total: usize) -> Dirs {
    Dirs { node: Some(NodeId(1)), for_log: present.clone(), present, unusable: Vec::new(), total }
}

fn ids<const N: usize>(numbers: [u64; N]) -> BTreeSet<DriveId> {
    numbers.map(DriveId).into()
}

fn log(evidence: &mut Evidence) -> &mut OpenLog {
    evidence.round.log.as_mut().unwrap().as_mut().unwrap()
}

fn registry(evidence: &mut Evidence) -> &mut Registry {
    evidence.round.registry.as_mut().unwrap()
}

fn reject(evidence: &mut Evidence, rejection: RecoveryRejection) {
    evidence.round.log = Some(Err(OpLogError::Rejected { rejection, failed: Vec::new() }.into()));
}

/// Drive 1 fails while the new epoch is written.
fn fail_to_start<const N: usize>(evidence: &mut Evidence, present: [u64; N]) {
    let failed = vec![DriveFailure { drive: DriveId(1), source: Arc::new(JournalError::Closed) }];
    evidence.round.log = Some(Err(OpLogError::NotStarted { epoch: EpochId(2), failed }.into()));
    evidence.dirs = dirs(ids(present), 2);
}

fn fail_to_vote(evidence: &mut Evidence) {
    evidence.round.log = Some(Err(OpLogError::Witness(Arc::new(io::Error::other("no space"))).into()));
}

fn scanned<const N: usize>(evidence: &mut Evidence, failed: [u64; N], stripes: u64) {
    evidence.round.stripes.insert(ids(failed), stripes);
}

fn detach_fourth(evidence: &mut Evidence) {
    evidence.dirs = dirs(ids([1, 2, 3]), 6);
}

fn needed<const N: usize>(numbers: [u64; N]) -> Vec<MissingDrive> {
    let missing =
        |number: u64| MissingDrive { drive: DriveId(number), label: format!("disk-{number}"), is_needed: true };
    numbers.map(missing).into()
}

fn unneeded<const N: usize>(numbers: [u64; N]) -> Vec<MissingDrive> {
    needed(numbers).into_iter().map(|drive| MissingDrive { is_needed: false, ..drive }).collect()
}

fn serve(lost: Vec<MissingDrive>, absent: Vec<MissingDrive>, failing_max: usize) -> Decision {
    Decision::Serve(DrivePlan { lost, absent, failing_max })
}

fn too_many(missing: &[&str]) -> Decision {
    let missing = missing.iter().map(ToString::to_string).collect();
    Decision::Refuse(StartRefusal::TooManyMissing { missing, tolerated: 2 })
}
