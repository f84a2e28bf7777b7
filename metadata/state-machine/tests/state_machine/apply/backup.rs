//! Garbage collection waits for backups and for an unfinished recovery.

use cairn_core::ChunkName;
use cairn_state_machine::operation::{BackupChange, RecoveryStart};
use cairn_state_machine::rows::backup::{
    BackupDestination, BackupProgress, BackupRow, BackupTarget, LogPoint, OWNER_TOKENS_MAX,
};
use cairn_state_machine::rows::quarantine::quarantine_reason;
use cairn_state_machine::rows::session::{Lease, SessionRow};
use cairn_state_machine::rows::topology::{NodeRow, VoterRow};

use super::*;

const SURVIVOR: NodeId = NodeId(0x0B);

fn report(harness: &mut Harness, session: SessionId, target: BackupTarget, hold: Option<LogIndex>) -> Outcome {
    let configured = BackupRow::of(&harness.rows, target).unwrap().configured;
    let progress = BackupProgress { hold, ..BackupProgress::default() };
    harness.one(session, Operation::Backup(BackupChange::Report { target, configured, progress }))
}

/// Moves the garbage collection hold of the backup on the drives, and returns the resulting hold.
fn hold(harness: &mut Harness, at: Option<LogIndex>) -> Option<LogIndex> {
    assert_eq!(harness.one(REPAIR, Operation::TakeLease { lease: Lease::Repair, session: REPAIR }), Outcome::Done);
    assert_eq!(report(harness, REPAIR, BackupTarget::Drives, at), Outcome::Done);
    BackupRow::of(&harness.rows, BackupTarget::Drives).unwrap().progress.hold
}

fn set_external(harness: &mut Harness, url: Option<&str>) {
    let destination = url.map(|url| BackupDestination {
        url: url.into(),
        encrypted_secrets: vec![1].into(),
        window_seconds: 0,
        options: None,
    });
    assert_eq!(harness.one(GATEWAY, Operation::Backup(BackupChange::SetExternal(destination))), Outcome::Done);
}

/// Creates garbage, and returns its index.
fn put_and_delete(harness: &mut Harness, bucket: BucketId) -> LogIndex {
    harness.put(bucket, "a");
    harness.one(GATEWAY, delete(bucket, "a"));
    harness.index
}

/// Whether the state machine lets all garbage be collected. Also checks that `due_until` predicts that result.
fn is_collectable(harness: &Harness) -> bool {
    let mut harness = harness.clone();
    harness.make_garbage_due();
    let (garbage, until) = (harness.garbage(), due_until(&harness.rows).unwrap());
    let predicted = garbage.iter().all(|key| key.index < until);
    assert_eq!(harness.one(REPAIR, Operation::GarbageCollected { garbage }) == Outcome::Done, predicted);
    predicted
}

pub(super) fn begin_recovery(harness: &mut Harness, node: NodeId) -> LogIndex {
    let recovered = LogPoint { index: harness.index, time: WallTime(1) };
    harness.index.0 += 1 << 36;
    let start = RecoveryStart { node, recovered, source: "a test".into(), began: WallTime(2), drill: None };
    assert_eq!(harness.without_session(Operation::BeginRecovery(start)), Outcome::Done);
    harness.index
}

/// Checks two rules for claims of the external backup: however many claims fail, the token of the last claim file stays recorded;
/// and a change of owner invalidates earlier requests.
fn claim_and_take_over(harness: &mut Harness) {
    set_external(harness, Some("/backup"));
    let configured = harness.index;
    let claim = |token| Operation::Backup(BackupChange::Claim { configured, token, follows: vec![0] });
    let conflict = Outcome::Rejected(Rejection::Conflict);
    assert_eq!(harness.one(GATEWAY, claim(0)), conflict);
    assert_eq!(harness.propose(REPAIR, (0..20).map(claim).collect()), [const { Outcome::Done }; 20]);
    let take_over = || Operation::Backup(BackupChange::TakeOver { configured, timeline: LogIndex(1) });
    assert_eq!(harness.one(GATEWAY, take_over()), Outcome::Done);
    assert_eq!(harness.one(GATEWAY, take_over()), conflict);
    assert_eq!(harness.one(REPAIR, claim(20)), conflict);
    let disabled = harness.one(GATEWAY, Operation::Backup(BackupChange::SetExternal(None)));
    assert_eq!(
        disabled == Outcome::Done,
        harness.copy_ledger().totals.remote_bytes == 0,
        "remote data needs the backup"
    );
    let owner = BackupRow::of(&harness.rows, BackupTarget::External).unwrap().owner.unwrap();
    assert_eq!((owner.timeline, owner.tokens.len()), (LogIndex(1), OWNER_TOKENS_MAX));
    assert!(owner.tokens.contains(&0) && owner.tokens.contains(&19));
}

/// A step of the model test, on a copy of its rows: writes, replaces and removes a backup file, holds garbage, and recovers.
pub(super) fn exercise(harness: &Harness, drives: &[u64]) {
    let mut harness = harness.clone();
    let held = hold(&mut harness, Some(LogIndex(0)));
    for _ in 0..2 {
        let stripe = StripeId(harness.write(REPAIR));
        let mut operations =
            batched(stripe, vec![Operation::Backup(BackupChange::PutFile("f".into(), in_stripe(stripe, 0)))]);
        operations[0] = create_stripe_on(stripe, drives);
        assert_eq!(harness.propose(REPAIR, operations), [const { Outcome::Done }; 3]);
    }
    assert_eq!(harness.one(REPAIR, Operation::Backup(BackupChange::RemoveFile("f".into()))), Outcome::Done);
    harness.make_garbage_due();
    assert_eq!(Some(due_until(&harness.rows).unwrap().0 - 1), held.map(|held| held.0));
    claim_and_take_over(&mut harness);
    let generation = begin_recovery(&mut harness, NODE);
    assert_eq!(due_until(&harness.rows).unwrap(), LogIndex(0));
    assert_eq!(harness.one(REPAIR, Operation::FinishRecovery(generation)), Outcome::Done);
}

#[test]
fn garbage_waits_for_the_hold_until_it_moves_or_is_released() {
    let (mut harness, bucket) = Harness::bootstrapped();
    hold(&mut harness, Some(LogIndex(0)));
    let deleted = put_and_delete(&mut harness, bucket);
    hold(&mut harness, Some(LogIndex(deleted.0 - 1)));
    assert!(!is_collectable(&harness));
    hold(&mut harness, Some(deleted));
    assert!(is_collectable(&harness));
    put_and_delete(&mut harness, bucket);
    assert!(!is_collectable(&harness));
    hold(&mut harness, None);
    assert!(is_collectable(&harness));
}

#[test]
fn hold_never_claims_garbage_that_may_be_gone() {
    let (mut harness, _) = Harness::bootstrapped();
    let first = hold(&mut harness, Some(LogIndex(1)));
    assert_eq!(first, Some(harness.index), "a new hold begins now");
    assert_eq!(hold(&mut harness, Some(LogIndex(1))), first);
    assert_eq!(hold(&mut harness, Some(LogIndex(u64::MAX))), Some(harness.index));
}

#[test]
fn report_needs_the_lease_and_the_current_settings() {
    let (mut harness, _) = Harness::bootstrapped();
    let (conflict, at) = (Outcome::Rejected(Rejection::Conflict), Some(LogIndex(1)));
    hold(&mut harness, None);
    assert_eq!(report(&mut harness, GATEWAY, BackupTarget::Drives, at), conflict);
    assert_eq!(report(&mut harness, REPAIR, BackupTarget::External, at), conflict, "it is disabled");
    set_external(&mut harness, Some("/a"));
    let stale =
        BackupChange::Report { target: BackupTarget::External, configured: LogIndex(0), progress: Default::default() };
    assert_eq!(harness.one(REPAIR, Operation::Backup(stale)), conflict);
}

#[test]
fn external_hold_survives_new_credentials_but_not_a_new_location() {
    let (mut harness, bucket) = Harness::bootstrapped();
    hold(&mut harness, None);
    set_external(&mut harness, Some("/a"));
    assert_eq!(report(&mut harness, REPAIR, BackupTarget::External, Some(LogIndex(1))), Outcome::Done);
    put_and_delete(&mut harness, bucket);
    set_external(&mut harness, Some("/a"));
    assert!(!is_collectable(&harness));
    set_external(&mut harness, Some("/b"));
    assert!(is_collectable(&harness));
}

#[test]
fn recovery_replaces_the_voters_and_registers_an_unknown_node() {
    let (mut harness, _) = Harness::bootstrapped();
    let generation = begin_recovery(&mut harness, SURVIVOR);
    assert_eq!(harness.get::<NodeRow>(&NODE).unwrap().voter, None);
    assert_eq!(harness.get::<NodeRow>(&SURVIVOR).unwrap().voter, Some(generation.0));
    assert!(harness.get::<VoterRow>(&VOTER).is_none() && harness.get::<VoterRow>(&generation.0).is_some());
}

#[test]
fn nothing_is_condemned_or_collected_until_the_recovery_is_finished() {
    let (mut harness, bucket) = Harness::bootstrapped();
    put_and_delete(&mut harness, bucket);
    let orphan = harness.write(GATEWAY);
    harness.renew(GATEWAY, orphan.counter + 1);
    let generation = begin_recovery(&mut harness, NODE);
    harness.make_garbage_due_with(generation.0);
    let chunk = ChunkName { stripe: StripeId(orphan), position: 0, write: orphan };
    let steps =
        [Operation::Condemn { chunk, drive: DriveId(0) }, Operation::GarbageCollected { garbage: harness.garbage() }];
    assert!(harness.propose(REPAIR, steps.to_vec()).iter().all(|outcome| rejection(outcome).is_some()));
    assert_eq!(harness.one(REPAIR, Operation::FinishRecovery(LogIndex(1))), Outcome::Rejected(Rejection::Conflict));
    assert_eq!(harness.one(REPAIR, Operation::FinishRecovery(generation)), Outcome::Done);
    assert_eq!(harness.propose(REPAIR, steps.to_vec()), [Outcome::Done, Outcome::Done]);
}

#[test]
fn later_writes_of_old_sessions_stay_quarantined_after_the_recovery() {
    let (mut harness, _) = Harness::bootstrapped();
    let generation = begin_recovery(&mut harness, NODE);
    let last_renewal = Some(harness.get::<SessionRow>(&GATEWAY).unwrap().renewed);
    assert_eq!(harness.without_session(Operation::EndSession { id: GATEWAY, last_renewal }), Outcome::Done);
    assert_eq!(harness.one(REPAIR, Operation::FinishRecovery(generation)), Outcome::Done);
    let later = harness.write(GATEWAY);
    assert!(quarantine_reason(&harness.rows, later).unwrap().is_some());
}

#[test]
fn only_changes_need_a_backup() {
    let needs_backup = |operations: Vec<Operation>| {
        let proposals = vec![Proposal { request: None, operations, authors: None }];
        Batch { machine_version: STATE_MACHINE_VERSION, time: WallTime(0), proposals, confirmed_time: None }
            .needs_backup()
    };
    let stripe = StripeId(WriteId { session: REPAIR, counter: 1 });
    let renewal = Operation::RenewSession { id: GATEWAY, write_watermark: 0, read_watermark: LogIndex(0) };
    let file = Operation::Backup(BackupChange::PutFile("f".into(), in_stripe(stripe, 0)));
    assert!(!needs_backup(vec![renewal.clone()]) && !needs_backup(batched(stripe, vec![file])));
    assert!(needs_backup(vec![renewal, delete(BucketId(1), "a")]));
    assert!(needs_backup(batched(stripe, vec![put_in(BucketId(1), "a", stripe, 0)])));
    assert!(needs_backup(vec![Operation::Backup(BackupChange::RemoveFile("f".into()))]), "it creates garbage");
}
