//! One test for each recovery rule, with hand-written scans.

use std::collections::BTreeSet;

use cairn_core::{ClusterId, DriveId, EpochId};

use super::world::identity;
use crate::epoch::{Ancestor, EpochRecord, LogIdentity};
use crate::group::{GroupDigest, GroupName, GroupNumber};
use crate::lineage::Lineage;
use crate::quorum::Quorum;
use crate::recover::{Decision, ReadOnlyLog, RecoveryDirectives, RecoveryParams, StartPlan, decide};
use crate::rejection::RecoveryRejection;
use crate::scan::{DriveScan, ScannedGroup};
use crate::witness::WitnessRecord;

fn drives(ids: &[u64]) -> Vec<DriveId> {
    ids.iter().map(|&id| DriveId(id)).collect()
}

fn quorum(epoch: u64, copies: u8, drive_set: &[u64]) -> Quorum {
    Quorum { epoch: EpochId(epoch), copies, drive_set: drives(drive_set) }
}

fn root(id: u64, copies: u8, drive_set: &[u64]) -> EpochRecord {
    EpochRecord {
        id: EpochId(id),
        identity: identity(),
        ancestors: Vec::new(),
        kept: GroupNumber(0),
        floor: GroupNumber(1),
        quorum: quorum(id, copies, drive_set),
        prior_quorums: Vec::new(),
        forced: false,
    }
}

fn child(id: u64, of: &EpochRecord, kept: u64, drive_set: &[u64]) -> EpochRecord {
    let last = GroupNumber(kept);
    let mut ancestors = of.ancestors.clone();
    ancestors.push(Ancestor { epoch: of.id, first: of.kept.next(), last, forced: false });
    EpochRecord {
        id: EpochId(id),
        ancestors,
        kept: last,
        quorum: quorum(id, of.quorum.copies, drive_set),
        prior_quorums: vec![of.quorum.clone()],
        ..of.clone()
    }
}

fn name(epoch: u64, number: u64) -> GroupName {
    GroupName { epoch: EpochId(epoch), number: GroupNumber(number) }
}

fn group(epoch: u64, number: u64, acknowledged: u64) -> ScannedGroup {
    ScannedGroup {
        replay_from: None,
        name: name(epoch, number),
        acknowledged: GroupNumber(acknowledged),
        floor: GroupNumber(1),
        digest: GroupDigest([number as u8; 16]),
    }
}

fn drive(id: u64, epochs: &[&EpochRecord], groups: &[ScannedGroup]) -> DriveScan {
    DriveScan {
        unread: Vec::new(),
        epochs: epochs.iter().map(|&epoch| epoch.clone()).collect(),
        groups: groups.to_vec(),
        ..DriveScan::empty(DriveId(id))
    }
}

fn params() -> RecoveryParams {
    RecoveryParams {
        identity: identity(),
        initialized: true,
        failing: BTreeSet::new(),
        copies_wanted: 3,
        new_epoch: EpochId(99),
        directives: RecoveryDirectives::default(),
    }
}

fn start(found: &[DriveScan], params: &RecoveryParams) -> StartPlan {
    match decide(found, params) {
        Decision::Start(plan) => *plan,
        other => panic!("{other:?}"),
    }
}

fn expect_read_only(found: &[DriveScan], params: &RecoveryParams) -> ReadOnlyLog {
    match decide(found, params) {
        Decision::ReadOnly(expect_read_only) => *expect_read_only,
        other => panic!("{other:?}"),
    }
}

fn expect_rejection(found: &[DriveScan], params: &RecoveryParams) -> RecoveryRejection {
    match decide(found, params) {
        Decision::Reject(expect_rejection) => expect_rejection,
        other => panic!("{other:?}"),
    }
}

const SIX: [u64; 6] = [1, 2, 3, 4, 5, 6];

/// Six drives, with groups 1 and 2 on the first three. Group 2 is not known to be acknowledged.
fn six() -> (EpochRecord, Vec<DriveScan>) {
    let epoch = root(10, 3, &SIX);
    let groups = [group(10, 1, 0), group(10, 2, 1)];
    let found = SIX.map(|id| drive(id, &[&epoch], if id <= 3 { &groups } else { &[] }));
    (epoch, found.to_vec())
}

#[test]
fn new_log_is_distinguished_from_lost_log() {
    let found: Vec<_> = SIX.iter().map(|&id| DriveScan::empty(DriveId(id))).collect();
    let fresh = RecoveryParams { initialized: false, ..params() };
    let plan = start(&found, &fresh);
    assert_eq!(plan.epoch.quorum, quorum(99, 3, &SIX));
    assert_eq!((plan.kept.groups.len(), plan.copies.len(), plan.base), (0, 0, None));
    assert_eq!(expect_rejection(&found, &params()), RecoveryRejection::LogLost { drives: drives(&SIX) });
    assert_eq!(expect_rejection(&[], &fresh), RecoveryRejection::NoDrives);
}

#[test]
fn interrupted_initialization_is_restarted() {
    let attempt = root(10, 3, &SIX);
    let mut found: Vec<_> = SIX.iter().map(|&id| DriveScan::empty(DriveId(id))).collect();
    found[2] = drive(3, &[&attempt], &[]);
    let plan = start(&found, &RecoveryParams { initialized: false, ..params() });
    assert_eq!(plan.epoch.ancestors, [Ancestor::void(EpochId(10), false)]);
    assert!(
        matches!(expect_rejection(&found, &params()), RecoveryRejection::TooManyMissing { .. }),
        "an initialized log is not recreated"
    );
}

#[test]
fn failed_drives_do_not_reduce_copies() {
    let two = [DriveScan::empty(DriveId(1)), DriveScan::empty(DriveId(2))];
    let failing =
        |ids: &[u64]| RecoveryParams { initialized: false, failing: drives(ids).into_iter().collect(), ..params() };
    assert_eq!(
        expect_rejection(&two, &failing(&[3])),
        RecoveryRejection::CannotInitialize { missing: drives(&[3]), missing_max: 2 }
    );
    let six: Vec<_> = SIX.iter().map(|&id| DriveScan::empty(DriveId(id))).collect();
    assert_eq!(start(&six, &failing(&[7, 8])).epoch.quorum, quorum(99, 3, &SIX));
    let rejection = expect_rejection(&six, &failing(&[7, 8, 9]));
    assert_eq!(rejection, RecoveryRejection::CannotInitialize { missing: drives(&[7, 8, 9]), missing_max: 2 });
}

#[test]
fn copies_are_capped_by_drive_count() {
    let one = [DriveScan::empty(DriveId(4))];
    let fresh = RecoveryParams { initialized: false, ..params() };
    assert_eq!(start(&one, &fresh).epoch.quorum, quorum(99, 1, &[4]));
    let two = [DriveScan::empty(DriveId(5)), DriveScan::empty(DriveId(4))];
    assert_eq!(start(&two, &fresh).epoch.quorum, quorum(99, 2, &[4, 5]));
}

#[test]
fn at_most_r_minus_one_drives_may_be_missing() {
    let (_, found) = six();
    for first in 0..6 {
        for second in first + 1..6 {
            let present: Vec<_> =
                (0..6).filter(|position| ![first, second].contains(position)).map(|p| found[p].clone()).collect();
            let plan = start(&present, &params());
            assert_eq!(plan.kept.last, GroupNumber(2));
            assert_eq!(plan.epoch.quorum.drive_set, drives(&SIX), "unavailable drives stay in the drive set");
            let held = plan.kept.groups[1].holders.len();
            let copies = plan.copies.iter().filter(|copy| copy.name == name(10, 2)).count();
            assert_eq!(held + copies, 3, "the tail is on three drives again");
        }
    }
    assert_eq!(
        expect_rejection(&found[..3], &params()),
        RecoveryRejection::TooManyMissing { epoch: EpochId(10), missing: drives(&[4, 5, 6]), missing_max: 2 }
    );
}

#[test]
fn gap_after_durable_end_voids_later_groups() {
    let (epoch, mut found) = six();
    found[0].groups.extend([group(10, 4, 1), group(10, 5, 1)]);
    let plan = start(&found, &params());
    assert_eq!(plan.kept.last, GroupNumber(2));
    let next = &plan.epoch;
    assert!(next.includes(name(10, 2)) && !next.includes(name(10, 4)) && next.includes(name(99, 3)));
    // The next recovery still finds the discarded groups on the drives, and must ignore them.
    let newer: Vec<_> = SIX
        .iter()
        .map(|&id| {
            let mut both = found[id as usize - 1].clone();
            both.epochs.push(next.clone());
            if id <= 3 {
                both.groups.extend([group(99, 3, 2), group(99, 4, 3)]);
            }
            both
        })
        .collect();
    let plan = start(&newer, &RecoveryParams { new_epoch: EpochId(100), ..params() });
    let names: Vec<_> = plan.kept.groups.iter().map(|group| group.name).collect();
    assert_eq!(names, [name(10, 1), name(10, 2), name(99, 3), name(99, 4)]);
    assert!(plan.epoch.descends_from(epoch.id));
}

#[test]
fn gap_before_durable_end_is_rejected() {
    let (_, mut found) = six();
    for scan in &mut found[..3] {
        scan.groups = vec![group(10, 1, 0), group(10, 3, 2)];
    }
    let hole =
        RecoveryRejection::Hole { number: GroupNumber(2), durable: GroupNumber(2), missing: vec![], damaged: vec![] };
    assert_eq!(expect_rejection(&found, &params()), hole);
    let accept = RecoveryDirectives { accept_loss: true, ..RecoveryDirectives::default() };
    let limited = RecoveryDirectives { keep_after_damage: true, ..accept.clone() };
    assert_eq!(expect_rejection(&found, &RecoveryParams { directives: limited, ..params() }), hole);
    let plan = start(&found, &RecoveryParams { directives: accept, ..params() });
    assert_eq!((plan.kept.last, plan.epoch.forced), (GroupNumber(1), true));
}

#[test]
fn purged_prefix_is_not_a_gap() {
    let (_, mut found) = six();
    let mut last = group(10, 9, 8);
    last.floor = GroupNumber(9);
    found.iter_mut().for_each(|scan| scan.groups.clear());
    found[5].groups = vec![last];
    let plan = start(&found, &params());
    assert_eq!((plan.kept.floor, plan.kept.last), (GroupNumber(9), GroupNumber(9)));
    // Group 9 follows a gap in the numbers, so it was never acknowledged. The floor (the oldest group to keep) that it records
    // has no effect.
    found[5].groups = vec![ScannedGroup { floor: GroupNumber(3), ..group(10, 9, 2) }];
    found[4].groups = vec![group(10, 1, 0), group(10, 2, 1)];
    let plan = start(&found, &params());
    assert_eq!((plan.kept.floor, plan.kept.last), (GroupNumber(1), GroupNumber(2)));
}

#[test]
fn corrupt_copy_is_replaced_from_another_drive() {
    let (_, mut found) = six();
    found[0].groups.remove(0);
    found[0].damaged = vec![name(10, 1)];
    let plan = start(&found, &params());
    let copied: Vec<_> = plan.copies.iter().filter(|copy| copy.name == name(10, 1)).collect();
    assert_eq!(copied.len(), 1);
    assert!(!copied[0].from.contains(0));
    // The only available copy of group 2 is corrupt. The two missing drives may have the other copies, so the group may have been
    // acknowledged, and recovery must refuse to start.
    for scan in &mut found[..3] {
        scan.groups.retain(|group| group.name != name(10, 2));
    }
    found[2].damaged = vec![name(10, 2)];
    let rejection = expect_rejection(&found[2..], &params());
    let damaged = RecoveryRejection::Damaged { name: name(10, 2), damaged: drives(&[3]), missing: drives(&[1, 2]) };
    assert_eq!(rejection, damaged);
    // With all drives present, recovery sees that group 2 had only one copy, so it was never acknowledged and can be dropped.
    assert_eq!(start(&found, &params()).kept.last, GroupNumber(1));
}

#[test]
fn drive_that_lost_data_counts_as_missing() {
    let (_, mut found) = six();
    found[0] = DriveScan::empty(DriveId(1));
    found[1].incomplete = true;
    let plan = start(&found, &params());
    let copied = plan.copies.iter().filter(|copy| copy.name == name(10, 1)).count();
    assert_eq!(copied, 1, "an acknowledged group with only two copies gets a third");
    found[5].incomplete = true;
    assert!(matches!(expect_rejection(&found, &params()), RecoveryRejection::TooManyMissing { .. }));
}

#[test]
fn log_without_write_quorum_is_read_only() {
    let epoch = root(10, 3, &[1, 2, 3]);
    let groups = [group(10, 1, 0), group(10, 2, 1)];
    let found = [drive(1, &[&epoch], &groups)];
    let reading = expect_read_only(&found, &params());
    assert_eq!((reading.kept.last, reading.missing), (GroupNumber(2), drives(&[2, 3])));
    // Two new drives do not make the log writable, because the next epoch must be written to three drives of the old drive set.
    let with_fresh = [found[0].clone(), DriveScan::empty(DriveId(7)), DriveScan::empty(DriveId(8))];
    let replaced = RecoveryDirectives { replaced: [DriveId(2), DriveId(3)].into(), ..RecoveryDirectives::default() };
    expect_read_only(&with_fresh, &RecoveryParams { directives: replaced, ..params() });
    // An operator declares the missing drives lost.
    let declared_lost =
        RecoveryDirectives { declared_lost: [DriveId(2), DriveId(3)].into(), ..RecoveryDirectives::default() };
    let plan = start(&with_fresh, &RecoveryParams { directives: declared_lost.clone(), ..params() });
    assert_eq!(plan.epoch.quorum, quorum(99, 3, &[1, 7, 8]));
    assert_eq!(plan.epoch.prior_quorums, [quorum(10, 1, &[1])]);
    assert_eq!((plan.copies.len(), plan.epoch.forced), (4, true));
    // Without new drives, the number of copies drops to the number of registered drives.
    assert_eq!(
        start(&found, &RecoveryParams { directives: declared_lost, ..params() }).epoch.quorum,
        quorum(99, 1, &[1])
    );
}

#[test]
fn replacing_drives_copies_all_groups() {
    let (_, found) = six();
    let present = [&found[2..], &[DriveScan::empty(DriveId(7)), DriveScan::empty(DriveId(8))]].concat();
    let directives = RecoveryDirectives { replaced: [DriveId(1), DriveId(2)].into(), ..RecoveryDirectives::default() };
    let plan = start(&present, &RecoveryParams { directives, ..params() });
    assert_eq!(plan.epoch.quorum, quorum(99, 3, &[3, 4, 5, 6, 7, 8]));
    assert_eq!(plan.copies.len(), 4, "groups 1 and 2 are only on drive 3");
    assert_eq!(plan.epoch.prior_quorums, [quorum(10, 3, &SIX)]);
}

#[test]
fn raising_copies_copies_all_groups() {
    let (_, found) = six();
    let plan = start(&found, &RecoveryParams { copies_wanted: 4, ..params() });
    assert_eq!((plan.epoch.quorum.copies, plan.copies.len()), (4, 2));
    let fewer = start(&found, &RecoveryParams { copies_wanted: 2, ..params() });
    assert_eq!((fewer.epoch.quorum.copies, fewer.copies.len()), (2, 0));
}

#[test]
fn raising_copies_waits_for_unavailable_drives() {
    let epoch = root(10, 2, &[1, 2, 3]);
    let groups = [group(10, 1, 0), group(10, 2, 1)];
    let found = [drive(1, &[&epoch], &groups), drive(2, &[&epoch], &groups), drive(3, &[&epoch], &[])];
    let plan = start(&found[..2], &params());
    assert_eq!(plan.epoch.quorum, quorum(99, 2, &[1, 2, 3]), "the log stays writable with the old number of copies");
    assert_eq!(start(&found, &params()).epoch.quorum, quorum(99, 3, &[1, 2, 3]));
}

#[test]
fn epoch_without_groups_is_dropped() {
    let (epoch, mut found) = six();
    let attempt = child(11, &epoch, 1, &[1, 2, 3, 4, 5, 7]);
    found[4].epochs.push(attempt.clone());
    let plan = start(&found, &params());
    assert_eq!((plan.base, plan.kept.last), (Some(EpochId(10)), GroupNumber(2)));
    assert!(plan.epoch.descends_from(EpochId(11)) && !plan.epoch.includes(name(11, 2)));
    assert_eq!(plan.epoch.prior_quorums.len(), 1, "an epoch on one of six drives cannot have begun");
    // `attempt` is the epoch of an interrupted recovery. If enough drives have it that it may have begun, the next epoch must be
    // written to a quorum of its drive set too.
    found[2].epochs.push(attempt.clone());
    let plan = start(&found[..5], &params());
    assert_eq!(plan.epoch.prior_quorums, [quorum(10, 3, &SIX), quorum(11, 3, &[1, 2, 3, 4, 5, 7])]);
    // If too many drives of an interrupted recovery's epoch are missing, it is unknown whether that epoch began, so recovery
    // refuses to start.
    let elsewhere = child(12, &epoch, 1, &[1, 2, 3, 21, 22, 23]);
    found[0].epochs.push(elsewhere.clone());
    found[1].epochs.push(elsewhere.clone());
    found[2].epochs.push(elsewhere);
    assert!(matches!(
        expect_rejection(&found, &params()),
        RecoveryRejection::TooManyMissing { epoch: EpochId(12), .. }
    ));
}

#[test]
fn divergent_histories_are_rejected() {
    let (epoch, mut found) = six();
    let one = child(11, &epoch, 2, &SIX);
    let other = child(12, &epoch, 2, &SIX);
    found[0].epochs.push(one.clone());
    found[0].groups.push(group(11, 3, 2));
    found[5].epochs.push(other);
    // Epoch 11 has a group, which proves that it began. Epoch 12 has none, so recovery continues from epoch 11.
    assert_eq!(start(&found, &params()).base, Some(EpochId(11)));
    found[5].groups.push(group(12, 3, 2));
    let epochs = vec![(EpochId(11), drives(&[1])), (EpochId(12), drives(&[6]))];
    let rejection = expect_rejection(&found, &params());
    assert_eq!(rejection, RecoveryRejection::DivergentHistories { epochs });
    assert!(rejection.to_string().contains("000000000000000b"), "{rejection}");
    let directives =
        RecoveryDirectives { accept_loss: true, abandoned: [EpochId(12)].into(), ..RecoveryDirectives::default() };
    let plan = start(&found, &RecoveryParams { directives, ..params() });
    assert_eq!((plan.base, plan.kept.last), (Some(EpochId(11)), GroupNumber(3)));
    assert!(!plan.epoch.includes(name(12, 3)) && plan.epoch.descends_from(EpochId(12)));
}

#[test]
fn forced_epoch_does_not_rule_out_rival() {
    let (epoch, mut found) = six();
    let forced = EpochRecord { forced: true, ..child(11, &epoch, 2, &[1, 2, 3]) };
    let rival = child(12, &epoch, 2, &[4, 5, 6, 7, 8, 9]);
    found[0].epochs.push(forced.clone());
    found[0].groups.push(group(11, 3, 2));
    for scan in &mut found[3..] {
        scan.epochs.push(rival.clone());
    }
    let rejection = expect_rejection(&found, &params());
    assert!(matches!(rejection, RecoveryRejection::TooManyMissing { epoch: EpochId(12), .. }), "{rejection}");
}

#[test]
fn foreign_log_is_ignored_and_unknown_epoch_is_rejected() {
    let (_, mut found) = six();
    let foreign = EpochRecord { identity: LogIdentity { cluster: ClusterId(77), ..identity() }, ..root(50, 1, &[9]) };
    found.push(drive(9, &[&foreign], &[group(50, 1, 0)]));
    let plan = start(&found, &params());
    assert!(!plan.epoch.quorum.contains(DriveId(9)), "a drive with another log is not used");
    assert!(plan.copies.iter().all(|copy| copy.to != 6));
    found[3].groups.push(group(77, 5, 4));
    assert_eq!(
        expect_rejection(&found, &params()),
        RecoveryRejection::UnknownEpoch { epoch: EpochId(77), drives: drives(&[4]) }
    );
}

#[test]
fn conflicting_copies_are_rejected() {
    let (epoch, mut found) = six();
    found[1].groups[0].digest = GroupDigest([99; 16]);
    assert!(matches!(expect_rejection(&found, &params()), RecoveryRejection::Conflict { .. }));
    let (_, mut found) = six();
    found[1].epochs = vec![EpochRecord { kept: GroupNumber(5), ..epoch }];
    assert!(matches!(expect_rejection(&found, &params()), RecoveryRejection::Conflict { .. }));
    let (_, mut found) = six();
    found.push(found[0].clone());
    assert_eq!(expect_rejection(&found, &params()), RecoveryRejection::DuplicateDrive { drive: DriveId(1) });
}

#[test]
fn missing_drive_causes_no_copies_of_acknowledged_groups() {
    let (_, found) = six();
    let copied: Vec<_> = start(&found[1..], &params()).copies.iter().map(|copy| copy.name).collect();
    assert_eq!(copied, [name(10, 2)]);
}

#[test]
fn groups_after_the_kept_ones_are_void_in_every_ancestor() {
    let base = child(11, &root(10, 3, &SIX), 5, &SIX);
    let ancestors = Lineage { base: Some(base), dropped: Vec::new() }.ancestors(GroupNumber(3));
    let shortened = Ancestor { epoch: EpochId(10), first: GroupNumber(1), last: GroupNumber(3), forced: false };
    assert_eq!(ancestors, [shortened, Ancestor::void(EpochId(11), false)]);
}

#[test]
fn older_epoch_counts_as_a_restore_unless_a_dropped_drive_is_present() {
    let old = root(10, 2, &[1, 2]);
    let found = [1, 2].map(|id| drive(id, &[&old], &[group(10, 1, 0)]));
    let confirms =
        |drive_set: &[u64]| WitnessRecord::of(&child(11, &old, 1, drive_set)).confirms(&found, &old, GroupNumber(1));
    assert_eq!(confirms(&[1, 2]), Ok(false));
    assert_eq!(confirms(&[1]), Err(RecoveryRejection::Shortened { last: GroupNumber(1) }));
}
