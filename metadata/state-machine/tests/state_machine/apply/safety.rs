//! One test for each race or failure that the safety rules prevent.

use DriveState::{Active, Draining, Lost, Removed};
use cairn_core::ChunkName;
use cairn_state_machine::operation::StandbyChange;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::garbage::{GarbageKey, GarbageRow};
use cairn_state_machine::rows::manifest::{ManifestRow, ManifestState, RetirementRow};
use cairn_state_machine::rows::role::{RoleEvent, RoleState, SiteRole};
use cairn_state_machine::rows::spent::SpentWriteRow;
use cairn_state_machine::rows::standby::{Pairing, PeerAddress, PeerRow, Site, SyncReport, Tokens};
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};

use super::*;

#[test]
fn write_to_draining_drive_is_rejected_and_can_be_retried() {
    let (mut harness, bucket) = Harness::bootstrapped();
    assert_eq!(harness.set_state(1, Active, Draining), Outcome::Done);
    let stripe = StripeId(harness.write(GATEWAY));
    let before = harness.rows.clone();
    let outcomes = harness.propose(GATEWAY, batched(stripe, vec![put_in(bucket, "a", stripe, 0)]));
    assert_eq!(rejection(&outcomes[0]), Some(&Rejection::DriveNotActive { positions: vec![1] }));
    assert_eq!(rejection(&outcomes[1]), Some(&Rejection::DependencyRejected));
    assert_eq!(rejection(&outcomes[2]), Some(&Rejection::DependencyRejected));
    let (kept, slot) = (before.0.len(), 1);
    assert_eq!(harness.rows.0.len(), kept + slot, "only the deduplication slot was added");
    // The same stripe is accepted with that position on another drive.
    let write = harness.write(GATEWAY);
    let mut again = batched(stripe, vec![put_in(bucket, "a", stripe, 0)]);
    let Operation::CreateStripe { positions, .. } = &mut again[0] else { unreachable!() };
    positions[1] = PlacedChunk { drive: DriveId(3), write };
    assert!(harness.propose(GATEWAY, again).iter().all(|outcome| rejection(outcome).is_none()));
    assert_eq!(harness.ledger(3).chunks, 1);
    assert_eq!(harness.ledger(1), DriveLedgerRow::default());
}

#[test]
fn rejected_stripe_leaves_other_stripes_retryable() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.set_state(5, Active, Lost);
    let (first, second) = (StripeId(harness.write(GATEWAY)), StripeId(harness.write(GATEWAY)));
    let content = NewContent::Extents(vec![in_stripe(first, 0), in_stripe(second, 0)]);
    let put = put_with(bucket, "a", 200, content, Conditions::default());
    let proposal = |drives: &[u64]| {
        let finalize = |id| Operation::FinalizeStripe { id };
        vec![create_stripe(first), create_stripe_on(second, drives), put.clone(), finalize(first), finalize(second)]
    };
    let outcomes = harness.propose(GATEWAY, proposal(&[3, 4, 5]));
    let rejections: Vec<_> = outcomes.iter().map(|outcome| rejection(outcome).cloned().unwrap()).collect();
    assert_eq!(rejections[..2], [Rejection::DependencyRejected, Rejection::DriveNotActive { positions: vec![2] }]);
    assert!(rejections[2..].iter().all(|other| *other == Rejection::DependencyRejected));
    assert!(harness.garbage().is_empty());
    assert!(harness.propose(GATEWAY, proposal(&[3, 4, 0])).iter().all(|outcome| rejection(outcome).is_none()));
}

#[test]
fn ended_session_cannot_commit() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let stripe = StripeId(harness.write(GATEWAY));
    let renewed = harness.get::<cairn_state_machine::rows::session::SessionRow>(&GATEWAY).unwrap().renewed;
    assert_eq!(
        harness.without_session(Operation::EndSession { id: GATEWAY, last_renewal: Some(renewed) }),
        Outcome::Done
    );
    // The ended session's stripe cannot be committed, either by that session or by another.
    for session in [GATEWAY, REPAIR] {
        let outcomes = harness.propose(session, batched(stripe, vec![put_in(bucket, "a", stripe, 0)]));
        assert_eq!(rejection(&outcomes[0]), Some(&Rejection::SessionEnded));
        assert!(outcomes.iter().all(|outcome| rejection(outcome).is_some()));
    }
    assert_eq!(harness.ledger(0), DriveLedgerRow::default());
}

#[test]
fn stripe_with_position_from_ended_session_is_rejected() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (stripe, unknown_write) = (StripeId(harness.write(GATEWAY)), WriteId { session: SessionId(99), counter: 1 });
    let mut operations = batched(stripe, vec![put_in(bucket, "a", stripe, 0)]);
    let Operation::CreateStripe { positions, .. } = &mut operations[0] else { unreachable!() };
    positions[2].write = unknown_write;
    assert_eq!(rejection(&harness.propose(GATEWAY, operations)[0]), Some(&Rejection::SessionEnded));
}

#[test]
fn orphan_is_condemned_only_when_uncommittable() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let stripe = StripeId(harness.write(GATEWAY));
    let chunk = ChunkName { stripe, position: 0, write: stripe.0 };
    let condemn = Operation::Condemn { chunk, drive: DriveId(0) };
    let outcome = harness.one(REPAIR, condemn.clone());
    assert!(matches!(rejection(&outcome), Some(Rejection::NotDue { .. })), "the write may still be in flight");
    // Once the write watermark passes the write, it can be condemned and can no longer be committed.
    harness.renew(GATEWAY, stripe.0.counter + 1);
    assert_eq!(harness.one(REPAIR, condemn), Outcome::Done);
    let outcomes = harness.propose(GATEWAY, batched(stripe, vec![put_in(bucket, "a", stripe, 0)]));
    assert_eq!(rejection(&outcomes[0]), Some(&Rejection::StaleWrite));
    assert_eq!(harness.garbage().len(), 1);
    assert_eq!(harness.ledger(0), DriveLedgerRow { garbage_chunks: 1, ..Default::default() });
}

#[test]
fn referenced_chunk_is_never_condemned() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (stripe, _) = harness.put(bucket, "a");
    harness.renew(GATEWAY, 1000);
    let chunk = ChunkName { stripe, position: 0, write: stripe.0 };
    let condemn = |chunk| Operation::Condemn { chunk, drive: DriveId(0) };
    assert_eq!(rejection(&harness.one(REPAIR, condemn(chunk))), Some(&Rejection::Conflict));
    // Another write of the same position is an orphan (invariant 5).
    let other = ChunkName { write: WriteId { counter: 999, ..stripe.0 }, ..chunk };
    assert_eq!(harness.one(REPAIR, condemn(other)), Outcome::Done);
    assert_eq!(harness.garbage(), [GarbageKey { index: harness.index, chunk: other }]);
}

#[test]
fn only_one_concurrent_position_move_succeeds() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (stripe, _) = harness.put(bucket, "a");
    let from = PlacedChunk { drive: DriveId(0), write: stripe.0 };
    let attempt = |harness: &mut Harness, drive| {
        let to = PlacedChunk { drive: DriveId(drive), write: harness.write(REPAIR) };
        (to, harness.one(REPAIR, Operation::MovePosition { stripe, position: 0, from, to }))
    };
    let (won, outcome) = attempt(&mut harness, 4);
    assert_eq!(outcome, Outcome::Done);
    let moved_at = harness.index;
    let (lost, outcome) = attempt(&mut harness, 5);
    assert_eq!(rejection(&outcome), Some(&Rejection::Conflict));
    assert_eq!(harness.get::<StripeRow>(&stripe).unwrap().positions[0], won);
    let old = ChunkName { stripe, position: 0, write: stripe.0 };
    assert_eq!(harness.garbage(), [GarbageKey { index: moved_at, chunk: old }]);
    assert_eq!((harness.ledger(0).chunks, harness.ledger(4).chunks, harness.ledger(5).chunks), (0, 1, 0));
    // Only the loser's chunk can be condemned.
    harness.renew(REPAIR, 1000);
    let chunk = |write| ChunkName { stripe, position: 0, write };
    let condemn = |write| Operation::Condemn { chunk: chunk(write), drive: DriveId(5) };
    assert_eq!(harness.one(REPAIR, condemn(lost.write)), Outcome::Done);
    assert_eq!(rejection(&harness.one(REPAIR, condemn(won.write))), Some(&Rejection::Conflict));
}

#[test]
fn position_move_is_validated_like_a_write() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (stripe, _) = harness.put(bucket, "a");
    let from = PlacedChunk { drive: DriveId(0), write: stripe.0 };
    let to = |harness: &mut Harness, drive| PlacedChunk { drive: DriveId(drive), write: harness.write(REPAIR) };
    let move_to = |to| Operation::MovePosition { stripe, position: 0, from, to };
    harness.set_state(4, Active, Draining);
    let target = to(&mut harness, 4);
    assert_eq!(
        rejection(&harness.one(REPAIR, move_to(target))),
        Some(&Rejection::DriveNotActive { positions: vec![0] })
    );
    let target = to(&mut harness, 1);
    assert!(is_malformed(&harness.one(REPAIR, move_to(target))), "the drive holds another position");
    let target = PlacedChunk { drive: DriveId(5), write: stripe.0 };
    assert!(is_malformed(&harness.one(REPAIR, move_to(target))), "a move needs a new write id");
    let stale = to(&mut harness, 5);
    harness.renew(REPAIR, 1000);
    assert_eq!(rejection(&harness.one(REPAIR, move_to(stale))), Some(&Rejection::StaleWrite));
    let unknown_write = PlacedChunk { drive: DriveId(5), write: WriteId { session: SessionId(9), counter: 5 } };
    assert_eq!(rejection(&harness.one(REPAIR, move_to(unknown_write))), Some(&Rejection::SessionEnded));
}

#[test]
fn stripe_with_only_rejected_puts_becomes_garbage() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.put(bucket, "a");
    let stripe = StripeId(harness.write(GATEWAY));
    let absent =
        Conditions { if_none_match: Some(cairn_state_machine::operation::EtagCondition::Any), ..Default::default() };
    let content = NewContent::Extents(vec![in_stripe(stripe, 0)]);
    let put = put_with(bucket, "a", u64::from(LENGTH), content, absent);
    let outcomes = harness.propose(GATEWAY, batched(stripe, vec![put]));
    assert_eq!(rejection(&outcomes[1]), Some(&Rejection::PreconditionFailed));
    assert_eq!((&outcomes[0], &outcomes[2]), (&Outcome::Done, &Outcome::Done));
    assert!(harness.get::<StripeRow>(&stripe).is_none());
    assert_eq!(harness.garbage().len(), 3);
    assert_eq!(harness.ledger(0).garbage_bytes, 6400);
}

#[test]
fn dropped_stripe_cannot_be_committed_again() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (stripe, _) = harness.put(bucket, "a");
    harness.one(GATEWAY, delete(bucket, "a"));
    assert_eq!(harness.garbage().len(), 3);
    let again = batched(stripe, vec![put_in(bucket, "a", stripe, 0)]);
    assert_eq!(rejection(&harness.propose(GATEWAY, again.clone())[0]), Some(&Rejection::StaleWrite));
    assert!(harness.get::<SpentWriteRow>(&stripe.0).is_some());
    // The `SpentWriteRow` prevents a second commit of the write. Once the write watermark has passed the write, the watermark
    // prevents that, and the row is removed.
    harness.renew(GATEWAY, stripe.0.counter + 1);
    assert!(harness.get::<SpentWriteRow>(&stripe.0).is_none());
    assert_eq!(rejection(&harness.propose(GATEWAY, again)[0]), Some(&Rejection::StaleWrite));
}

#[test]
fn garbage_is_collected_only_when_due() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.put(bucket, "a");
    harness.one(GATEWAY, delete(bucket, "a"));
    let garbage = harness.garbage();
    let at = garbage[0].index;
    let collect = Operation::GarbageCollected { garbage: garbage.clone() };
    let not_due = Rejection::NotDue { until: at };
    assert_eq!(rejection(&harness.one(REPAIR, collect.clone())), Some(&not_due), "sessions may still read");
    let renew = |id| Operation::RenewSession { id, write_watermark: 0, read_watermark: at };
    harness.one(GATEWAY, renew(GATEWAY));
    assert_eq!(rejection(&harness.one(REPAIR, collect.clone())), Some(&not_due), "one session may still read");
    harness.one(REPAIR, renew(REPAIR));
    assert_eq!(rejection(&harness.one(REPAIR, collect.clone())), Some(&not_due), "there is no checkpoint");
    harness.without_session(Operation::ReportCheckpoint { voter: VOTER, index: LogIndex(at.0 - 1) });
    assert_eq!(rejection(&harness.one(REPAIR, collect.clone())), Some(&not_due), "the checkpoint is too old");
    harness.without_session(Operation::ReportCheckpoint { voter: VOTER, index: at });
    assert_eq!(due_until(&harness.rows).unwrap(), LogIndex(at.0 + 1));
    assert_eq!(harness.one(REPAIR, collect.clone()), Outcome::Done);
    assert!(harness.garbage().is_empty());
    assert_eq!(harness.ledger(0), DriveLedgerRow::default());
    assert_eq!(harness.one(REPAIR, collect), Outcome::Done, "collection is idempotent");
}

#[test]
fn one_row_not_due_rejects_whole_collection() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.put(bucket, "a");
    harness.one(GATEWAY, delete(bucket, "a"));
    harness.make_garbage_due();
    harness.put(bucket, "b");
    harness.one(GATEWAY, delete(bucket, "b"));
    let garbage = harness.garbage();
    assert_eq!(garbage.len(), 6);
    let outcome = harness.one(REPAIR, Operation::GarbageCollected { garbage });
    assert_eq!(rejection(&outcome), Some(&Rejection::NotDue { until: LogIndex(harness.index.0 - 1) }));
    assert_eq!(harness.garbage().len(), 6);
}

#[test]
fn drive_is_abandoned_only_if_it_has_stayed_out_of_service() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.put(bucket, "a");
    let abandon = |harness: &Harness| {
        let row = harness.get::<cairn_state_machine::rows::topology::DriveRow>(&DriveId(0)).unwrap();
        Operation::AbandonDrive(DriveId(0), row.since)
    };
    let while_active = abandon(&harness);
    assert!(is_malformed(&harness.one(REPAIR, while_active.clone())));
    harness.set_state(0, Active, Lost);
    assert_eq!(rejection(&harness.one(REPAIR, while_active)), Some(&Rejection::Conflict));
    assert_eq!(harness.ledger(0).abandoned, None);
    assert_eq!(harness.one(REPAIR, abandon(&harness)), Outcome::Done);
    assert!(is_malformed(&harness.set_state(0, Removed, Active)));
    harness.one(GATEWAY, delete(bucket, "a"));
    assert_eq!(harness.ledger(0).chunks, 0);
}

#[test]
fn standby_does_not_abandon_a_drive() {
    let (mut harness, _) = Harness::bootstrapped();
    let site = Site {
        pairing: Pairing::Paired,
        state: RoleState { role: SiteRole::Primary, term: 1 },
        has_odd_terms: true,
        tokens: Tokens { epoch: 1, current: 1, previous: None, has_diverged: false },
        hold: LogIndex(0),
        keep: 0,
        settings_changed: LogIndex(0),
        forced: None,
        handed_over: None,
    };
    let peer = PeerRow {
        address: PeerAddress { url: "https://b".into(), ca_pem: None },
        encrypted_key: vec![1].into(),
        report: SyncReport::new(cairn_core::WallTime(1), false, None),
    };
    let change = |change| Operation::Standby(Box::new(change));
    assert_eq!(harness.one(REPAIR, change(StandbyChange::Pair(site, peer))), Outcome::Done);
    harness.set_state(0, Active, Lost);
    let since = harness.get::<cairn_state_machine::rows::topology::DriveRow>(&DriveId(0)).unwrap().since;
    let promoted = RoleEvent::Peer(RoleState { role: SiteRole::Primary, term: 2 });
    assert_eq!(harness.one(REPAIR, change(StandbyChange::Role(None, promoted))), Outcome::Done);
    let outcome = harness.one(REPAIR, Operation::AbandonDrive(DriveId(0), since));
    assert_eq!(rejection(&outcome), Some(&Rejection::NotPrimary("https://b".into())));
}

#[test]
fn lost_drive_is_removable_once_empty() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (stripe, _) = harness.put(bucket, "a");
    harness.set_state(0, Active, Lost);
    assert_eq!(rejection(&harness.set_state(0, Lost, Removed)), Some(&Rejection::DriveInUse { chunks: 1 }));
    let from = PlacedChunk { drive: DriveId(0), write: stripe.0 };
    let to = PlacedChunk { drive: DriveId(3), write: harness.write(REPAIR) };
    assert_eq!(harness.one(REPAIR, Operation::MovePosition { stripe, position: 0, from, to }), Outcome::Done);
    harness.make_garbage_due();
    let garbage = harness.garbage();
    assert_eq!(harness.one(REPAIR, Operation::GarbageCollected { garbage }), Outcome::Done);
    assert_eq!(harness.set_state(0, Lost, Removed), Outcome::Done);
    assert!(is_malformed(&harness.set_state(0, Removed, Active)));
}

#[test]
fn rewrite_moves_live_extents_and_drops_old_stripe() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (old, extent) = harness.put(bucket, "a");
    let (gone, dead) = harness.put(bucket, "b");
    harness.one(GATEWAY, delete(bucket, "b"));
    let full = StripeId(harness.write(REPAIR));
    let move_extent = |extent, from, offset| Operation::MoveExtent { extent, from: Some(from), stripe: full, offset };
    let outcomes =
        harness.propose(REPAIR, batched(full, vec![move_extent(extent, old, 0), move_extent(dead, gone, 100)]));
    assert_eq!((&outcomes[1], rejection(&outcomes[2])), (&Outcome::Done, Some(&Rejection::Conflict)));
    let row = harness.get::<ExtentRow>(&extent).unwrap();
    assert_eq!(row.place, ExtentPlace::Stripe { stripe: full, offset: 0 });
    assert!(harness.get::<StripeRow>(&old).is_none(), "its last extent has moved");
    assert_eq!(harness.get::<StripeLiveRow>(&full).unwrap(), StripeLiveRow { extents: 1, bytes: 100, copied: None });
    // Rewriting an extent that has already moved changes nothing.
    let late = StripeId(harness.write(REPAIR));
    let again = Operation::MoveExtent { extent, from: Some(old), stripe: late, offset: 0 };
    let outcomes = harness.propose(REPAIR, batched(late, vec![again]));
    assert_eq!(rejection(&outcomes[1]), Some(&Rejection::Conflict));
    assert!(harness.get::<StripeRow>(&late).is_none());
}

#[test]
fn inline_extent_moves_into_stripe() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let extent = ExtentId { write: harness.write(GATEWAY), ordinal: 0 };
    let inline = NewExtent { id: extent, length: 3, place: NewPlace::Inline(vec![1, 2, 3].into()), frames: None };
    let put = put_with(bucket, "a", 3, NewContent::Extents(vec![inline]), Conditions::default());
    assert!(matches!(harness.one(GATEWAY, put), Outcome::Put { .. }));
    assert!(matches!(harness.get::<ExtentRow>(&extent).unwrap().place, ExtentPlace::Inline { .. }));
    let stripe = StripeId(harness.write(REPAIR));
    let rewrite = Operation::MoveExtent { extent, from: None, stripe, offset: 0 };
    assert_eq!(harness.propose(REPAIR, batched(stripe, vec![rewrite]))[1], Outcome::Done);
    assert_eq!(harness.get::<StripeLiveRow>(&stripe).unwrap().extents, 1);
    harness.one(GATEWAY, delete(bucket, "a"));
    assert!(harness.get::<ExtentRow>(&extent).is_none());
}

#[test]
fn large_object_is_built_and_retired_in_steps() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let manifest = ManifestId(harness.write(GATEWAY));
    for pages in 0..3 {
        let stripe = StripeId(harness.write(GATEWAY));
        let extents = (0..64).map(|ordinal| in_stripe(stripe, ordinal)).collect();
        let outcomes = harness.propose(GATEWAY, batched(stripe, vec![page(manifest, pages, extents)]));
        assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done), "{outcomes:?}");
    }
    let put = |size| put_with(bucket, "long", size, NewContent::Manifest(manifest), Conditions::default());
    assert!(is_malformed(&harness.one(GATEWAY, put(1))), "the size does not match the pages");
    assert!(matches!(harness.one(GATEWAY, put(3 * 6400)), Outcome::Put { .. }));
    assert_eq!(harness.get::<ManifestRow>(&manifest).unwrap().state, ManifestState::Referenced(1));
    // A copy shares the manifest. Deleting one of the two objects keeps the manifest, and deleting the other retires it.
    let version = harness.get::<cairn_state_machine::rows::object::ObjectRow>(&(bucket, key("long"))).unwrap().version;
    let source = NewContent::Shared { bucket, key: key("long"), version, range: None, at: None };
    assert!(matches!(
        harness.one(GATEWAY, put_with(bucket, "copy", 3 * 6400, source, Conditions::default())),
        Outcome::Put { .. }
    ));
    assert_eq!(harness.get::<ManifestRow>(&manifest).unwrap().state, ManifestState::Referenced(2));
    harness.one(GATEWAY, delete(bucket, "long"));
    assert_eq!(harness.get::<ManifestRow>(&manifest).unwrap().state, ManifestState::Referenced(1));
    harness.one(GATEWAY, delete(bucket, "copy"));
    assert_eq!(harness.get::<RetirementRow>(&manifest).unwrap().next_page, 0);
    assert_eq!(harness.garbage().len(), 0);
    for page in 0..3 {
        assert_eq!(harness.one(REPAIR, Operation::RetirePage { manifest, page }), Outcome::Done);
        assert_eq!(harness.garbage().len(), 3 * (page as usize + 1));
        let again = harness.one(REPAIR, Operation::RetirePage { manifest, page });
        assert!(rejection(&again).is_some(), "each page is retired once");
    }
    assert!(harness.get::<ManifestRow>(&manifest).is_none());
    assert!(harness.get::<RetirementRow>(&manifest).is_none());
}

#[test]
fn pending_manifest_of_ended_session_can_be_abandoned() {
    let (mut harness, _) = Harness::bootstrapped();
    let (manifest, stripe) = (ManifestId(harness.write(GATEWAY)), StripeId(harness.write(GATEWAY)));
    harness.propose(GATEWAY, batched(stripe, vec![page(manifest, 0, vec![in_stripe(stripe, 0)])]));
    let abandon = Operation::AbandonManifest { manifest, session: REPAIR };
    assert_eq!(rejection(&harness.one(REPAIR, abandon.clone())), Some(&Rejection::Conflict), "its session is alive");
    assert_eq!(harness.one(GATEWAY, Operation::EndSession { id: GATEWAY, last_renewal: None }), Outcome::Done);
    assert_eq!(harness.one(REPAIR, abandon), Outcome::Done);
    assert_eq!(harness.one(REPAIR, Operation::RetirePage { manifest, page: 0 }), Outcome::Done);
    assert!(harness.get::<StripeRow>(&stripe).is_none());
    assert_eq!(harness.garbage().len(), 3);
}

#[test]
fn rejected_page_rejects_dependent_operations() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.set_state(0, Active, Draining);
    let (manifest, stripe) = (ManifestId(harness.write(GATEWAY)), StripeId(harness.write(GATEWAY)));
    let put = put_with(bucket, "a", 100, NewContent::Manifest(manifest), Conditions::default());
    let outcomes = harness.propose(GATEWAY, batched(stripe, vec![page(manifest, 0, vec![in_stripe(stripe, 0)]), put]));
    assert!(
        outcomes[1..].iter().all(|outcome| rejection(outcome) == Some(&Rejection::DependencyRejected)),
        "{outcomes:?}"
    );
}

#[test]
fn unfinalized_or_duplicate_stripe_is_rejected() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let stripe = StripeId(harness.write(GATEWAY));
    let outcomes = harness.propose(GATEWAY, vec![create_stripe(stripe), put_in(bucket, "a", stripe, 0)]);
    assert!(is_malformed(&outcomes[0]));
    assert_eq!(rejection(&outcomes[1]), Some(&Rejection::DependencyRejected));
    let finalize = Operation::FinalizeStripe { id: stripe };
    let outcomes = harness.propose(
        GATEWAY,
        vec![create_stripe(stripe), create_stripe(stripe), put_in(bucket, "a", stripe, 0), finalize.clone(), finalize],
    );
    assert!(is_malformed(&outcomes[1]), "duplicate CreateStripe");
    assert!(is_malformed(&outcomes[4]), "already finalized");
    assert_eq!((&outcomes[0], &outcomes[3]), (&Outcome::Done, &Outcome::Done));
    assert_eq!(harness.ledger(0).chunks, 1);
    let finalized = batched(stripe, vec![put_in(bucket, "a", stripe, 0)]);
    assert!(is_malformed(&harness.propose(GATEWAY, finalized)[0]), "already exists");
    assert!(is_malformed(&harness.one(GATEWAY, put_in(bucket, "b", stripe, 1))), "already finalized");
}

#[test]
fn stripe_survives_overwrite_within_its_proposal() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let stripe = StripeId(harness.write(GATEWAY));
    let twice = vec![put_in(bucket, "a", stripe, 0), put_in(bucket, "a", stripe, 1)];
    assert!(harness.propose(GATEWAY, batched(stripe, twice)).iter().all(|outcome| rejection(outcome).is_none()));
    assert_eq!(harness.get::<StripeLiveRow>(&stripe).unwrap(), StripeLiveRow { extents: 1, bytes: 100, copied: None });
    let garbage: Option<GarbageRow> = harness.garbage().first().and_then(|key| harness.get(key));
    assert!(garbage.is_none());
}

#[test]
fn open_stripe_survives_without_live_extents() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let stripe = StripeId(harness.write(GATEWAY));
    let between = vec![put_in(bucket, "a", stripe, 0), delete(bucket, "a"), put_in(bucket, "b", stripe, 1)];
    assert!(harness.propose(GATEWAY, batched(stripe, between)).iter().all(|outcome| rejection(outcome).is_none()));
    assert_eq!(harness.get::<StripeLiveRow>(&stripe).unwrap(), StripeLiveRow { extents: 1, bytes: 100, copied: None });
    assert!(harness.garbage().is_empty());
}

#[test]
fn lost_drive_returns_with_remaining_chunks() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (stripe, _) = harness.put(bucket, "a");
    for drive in [0, 1] {
        harness.set_state(drive, Active, Lost);
    }
    let from = PlacedChunk { drive: DriveId(0), write: stripe.0 };
    let to = PlacedChunk { drive: DriveId(3), write: harness.write(REPAIR) };
    assert_eq!(harness.one(REPAIR, Operation::MovePosition { stripe, position: 0, from, to }), Outcome::Done);
    for drive in [0, 1] {
        assert_eq!(harness.set_state(drive, Lost, Active), Outcome::Done);
    }
    let row = harness.get::<StripeRow>(&stripe).unwrap();
    assert_eq!((row.positions[0], row.positions[1].drive), (to, DriveId(1)), "rebuilt chunks stay on their new drive");
    assert_eq!((harness.ledger(0).chunks, harness.ledger(0).garbage_chunks, harness.ledger(1).chunks), (0, 1, 1));
}
