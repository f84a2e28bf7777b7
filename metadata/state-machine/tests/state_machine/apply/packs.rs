//! Copies of extents in packs: the guards of the operations, and their steps in the model test.

use cairn_state_machine::operation::{BackupChange, ByteRange, PACK_CHANGE_EXTENTS_MAX, PackChange, ProfileChange};
use cairn_state_machine::rows::backup::{
    BackupDestination, BackupFailure, BackupFailureKind, BackupOptions, BackupProgress, BackupRow, BackupTarget,
    BucketBackup, KeptPoints,
};
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::lock::BucketLock;
use cairn_state_machine::rows::manifest::ManifestRow;
use cairn_state_machine::rows::object::{ExtentRange, ObjectRow};
use cairn_state_machine::rows::pack::{CopyLedgerRow, CopyQueueRow, PackFile, PackRow};
use cairn_state_machine::rows::session::Lease;
use cairn_state_machine::rows::stripe::StripeLiveRow;
use proptest::prelude::*;

use super::model::all;
use super::*;

const CONFLICT: Outcome = Outcome::Rejected(Rejection::Conflict);
const UNLIMITED_CUT: PackChange = PackChange::Cut { kept_bytes_max: u64::MAX };

impl Harness {
    pub(super) fn copy_ledger(&self) -> CopyLedgerRow {
        CopyLedgerRow::read(&self.rows).unwrap()
    }

    pub(super) fn set_copies_data(&mut self, copies_data: bool) {
        let options = Some(BackupOptions { copies_data, ..BackupOptions::default() });
        let to =
            BackupDestination { url: "/packs".into(), encrypted_secrets: vec![].into(), window_seconds: 0, options };
        assert_eq!(self.one(REPAIR, Operation::Backup(BackupChange::SetExternal(Some(to)))), Outcome::Done);
    }

    fn configured(&self) -> LogIndex {
        BackupRow::of(&self.rows, BackupTarget::External).unwrap().configured
    }

    /// Returns the last outcome.
    fn change_packs(&mut self, changes: impl IntoIterator<Item = PackChange>) -> Outcome {
        let configured = self.configured();
        let operations = changes.into_iter().map(|change| Operation::Backup(BackupChange::Pack { configured, change }));
        self.propose(REPAIR, operations.collect()).pop().unwrap()
    }

    fn add_pack(&mut self, extents: &[ExtentId], was_read_back: bool) -> WriteId {
        let pack = self.write(REPAIR);
        assert_eq!(
            self.change_packs([add(pack, Some(LogIndex(0))), copy(pack, extents, was_read_back)]),
            Outcome::Done
        );
        pack
    }

    fn report_external(&mut self, progress: BackupProgress) {
        let report = BackupChange::Report { target: BackupTarget::External, configured: self.configured(), progress };
        let lease = Operation::TakeLease { lease: Lease::Repair, session: REPAIR };
        assert_eq!(self.propose(REPAIR, vec![lease, Operation::Backup(report)])[1], Outcome::Done);
    }

    fn publish_point(&mut self) {
        let points = Some(KeptPoints { published: self.index, ..KeptPoints::default() });
        self.report_external(BackupProgress { points, ..BackupProgress::default() });
    }

    /// Builds an offload of the current version of the object "a".
    fn offload(&self, pack: WriteId, extents: Vec<ExtentId>, bucket: BucketId) -> PackChange {
        let version = self.get::<ObjectRow>(&(bucket, key("a"))).unwrap().version;
        PackChange::Offload(pack, extents, bucket, key("a"), version)
    }

    /// Whether these bytes may be in a remote storage class. If so, the state machine may reject a copy of them.
    pub(super) fn may_be_remote(&self, ranges: &[ExtentRange]) -> bool {
        ranges
            .iter()
            .filter_map(|range| self.get::<ExtentRow>(&range.extent))
            .any(|row| row.place == ExtentPlace::Remote)
            || all::<ManifestRow>(&self.rows).iter().any(|(_, row)| row.has_offloaded.is_some())
    }

    fn pack_of(&self, extent: ExtentId) -> Option<WriteId> {
        Some(self.get::<ExtentRow>(&extent)?.packed()?.pack)
    }
}

fn add(id: WriteId, timeline: Option<LogIndex>) -> PackChange {
    PackChange::Add { file: PackFile { id, salt: [1; 16], bytes: 1 << 20 }, timeline }
}

fn copy(pack: WriteId, extents: &[ExtentId], was_read_back: bool) -> PackChange {
    let extents = extents.iter().zip(0..).map(|(id, nth)| (*id, nth * LENGTH)).collect();
    PackChange::Copy { pack, extents, was_read_back }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Action {
    Configure,
    Cut,
    Abandon,
    Defer,
    Skip,
    Exclude,
    Upload,
    Offload,
    SetLost,
    Remove,
    EndSweep,
}

/// An action, and random bits that choose its extents, its pack and its flag.
pub(super) fn step() -> impl Strategy<Value = (Action, u32)> {
    use Action::*;
    let actions = vec![
        Configure, Cut, Cut, Abandon, Defer, Skip, Exclude, Upload, Upload, Upload, Offload, Offload, SetLost, Remove,
        EndSweep,
    ];
    (prop::sample::select(actions), any::<u32>())
}

pub(super) fn exercise(harness: &mut Harness, action: Action, bits: u32) {
    if harness.configured() == LogIndex(0) {
        harness.set_copies_data(true);
    }
    let chosen =
        all::<ExtentRow>(&harness.rows).into_iter().zip(0..).filter(|(_, nth)| bits.rotate_right(*nth) & 3 > 0);
    let extents: Vec<_> = chosen.map(|((id, _), _)| id).take(PACK_CHANGE_EXTENTS_MAX).collect();
    let packs = all::<PackRow>(&harness.rows);
    let flag = bits >> 31 == 1;
    let ledger = harness.copy_ledger();
    let (change, is_accepted) = match (action, packs.get(bits as usize % packs.len().max(1))) {
        (Action::Configure, _) => return harness.set_copies_data(flag),
        (Action::Cut, _) => {
            let is_finished = ledger.cut.is_none_or(|cut| cut.pending_bytes == 0);
            if is_finished {
                harness.publish_point();
            }
            let cut = PackChange::Cut { kept_bytes_max: (bits % 4 * LENGTH).into() };
            (cut, is_finished && ledger.is_enabled && ledger.kept_bytes == 0)
        }
        (Action::Abandon, _) => (PackChange::Abandon, true),
        (Action::Defer, _) => (PackChange::Defer(extents), true),
        (Action::Skip, _) => (PackChange::Skip(extents), true),
        (Action::Exclude, _) => {
            // Include each bucket in the backup again at once, because other steps expect copies between buckets to succeed.
            for (id, _) in all::<BucketRow>(&harness.rows) {
                let changes = [
                    BackupChange::SetBucket(id, BucketBackup::Excluded),
                    BackupChange::SetBucket(id, BucketBackup::Included),
                    BackupChange::AllowRemote(id, true),
                ];
                harness.propose(GATEWAY, changes.map(Operation::Backup).into());
            }
            return;
        }
        (Action::EndSweep, _) => (PackChange::EndSweep(ledger.sweep.unwrap_or_default()), true),
        (Action::Upload, _) | (_, None) => {
            harness.add_pack(&extents, flag);
            return;
        }
        (Action::Offload, Some((id, pack))) => {
            let Some(((bucket, name), object)) = all::<ObjectRow>(&harness.rows).pop() else { return };
            let Some(row) = harness.get::<BucketRow>(&bucket) else { return };
            (PackChange::Offload(*id, extents, bucket, name, object.version), !pack.is_lost && row.lock.is_none())
        }
        (Action::SetLost, Some((id, pack))) => (PackChange::SetLost(*id, !pack.is_lost), true),
        (Action::Remove, Some((id, pack))) => {
            harness.make_garbage_due();
            (PackChange::Remove(*id), pack.live_bytes == 0)
        }
    };
    assert_eq!(harness.change_packs([change]), if is_accepted { Outcome::Done } else { CONFLICT });
}

/// Frees the deleted extents that are kept for a cut, and removes all packs. No pack may still hold a live extent.
pub(super) fn remove_all(harness: &mut Harness) {
    for ((_, extent), _) in all::<CopyQueueRow>(&harness.rows) {
        assert_eq!(harness.change_packs([PackChange::Defer(vec![extent])]), Outcome::Done);
    }
    harness.make_garbage_due();
    for (pack, _) in all::<PackRow>(&harness.rows) {
        assert_eq!(harness.change_packs([PackChange::Remove(pack)]), Outcome::Done);
    }
}

/// Returns a state in which the sweep has ended, and the extent of the object "a" is queued.
fn queued() -> (Harness, BucketId, ExtentId) {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.set_copies_data(true);
    harness.change_packs([PackChange::EndSweep(harness.index)]);
    let (_, extent) = harness.put(bucket, "a");
    (harness, bucket, extent)
}

#[test]
fn cut_is_abandoned_rather_than_keep_more_than_its_limit() {
    let (mut harness, bucket, kept) = queued();
    harness.put(bucket, "b");
    harness.change_packs([PackChange::Cut { kept_bytes_max: LENGTH.into() }]);
    harness.put(bucket, "later");
    harness.propose(GATEWAY, vec![delete(bucket, "later"), delete(bucket, "a")]);
    assert_eq!(harness.copy_ledger().cut.unwrap().pending_bytes, u64::from(2 * LENGTH));
    harness.one(GATEWAY, delete(bucket, "b"));
    assert_eq!((harness.copy_ledger().cut, harness.copy_ledger().kept_bytes), (None, LENGTH.into()));
    assert_eq!(harness.change_packs([UNLIMITED_CUT]), CONFLICT);
    assert_eq!(harness.change_packs([PackChange::Defer(vec![kept]), UNLIMITED_CUT]), Outcome::Done);
    assert_eq!(all::<ExtentRow>(&harness.rows), []);
}

#[test]
fn finished_cut_stays_until_its_point_is_published() {
    let (mut harness, _, extent) = queued();
    harness.change_packs([UNLIMITED_CUT]);
    let pack = harness.add_pack(&[extent], false);
    assert_eq!(harness.change_packs([PackChange::Abandon, UNLIMITED_CUT]), CONFLICT);
    let cut = harness.copy_ledger().cut.unwrap();
    assert_eq!((cut.pending_bytes, cut.is_complete, cut.packs), (0, true, Some((pack, pack))));
    harness.publish_point();
    assert_eq!(harness.change_packs([UNLIMITED_CUT]), Outcome::Done);
}

#[test]
fn deferral_or_lost_pack_makes_a_cut_incomplete() {
    let (mut harness, bucket, extent) = queued();
    let loss = PackChange::SetLost(harness.add_pack(&[extent], false), true);
    let deferral = PackChange::Defer(vec![harness.put(bucket, "b").1]);
    let earlier_sweep = PackChange::EndSweep(harness.configured());
    for changes in
        [vec![UNLIMITED_CUT, deferral], vec![UNLIMITED_CUT, loss.clone()], vec![loss, earlier_sweep, UNLIMITED_CUT]]
    {
        let mut harness = harness.clone();
        harness.change_packs(changes);
        assert!(!harness.copy_ledger().cut.unwrap().is_complete);
    }
}

#[test]
fn skipped_extent_leaves_a_cut_complete_only_while_its_bucket_is_excluded() {
    let (mut harness, bucket, extent) = queued();
    let set = |state| Operation::Backup(BackupChange::SetBucket(bucket, state));
    harness.one(GATEWAY, set(BucketBackup::Excluded));
    harness.change_packs([PackChange::EndSweep(harness.index), UNLIMITED_CUT, PackChange::Skip(vec![extent])]);
    harness.one(GATEWAY, set(BucketBackup::HoldsBackup));
    assert!(harness.copy_ledger().cut.is_some_and(|cut| cut.is_complete && cut.pending_bytes == 0));

    let late = BackupChange::Pack { configured: harness.configured(), change: PackChange::Skip(vec![extent]) };
    harness.one(GATEWAY, set(BucketBackup::Included));
    assert!(harness.copy_ledger().sweep.is_some() && !harness.copy_ledger().cut.unwrap().is_complete);
    assert_eq!(harness.one(REPAIR, Operation::Backup(late)), CONFLICT);
}

#[test]
fn copy_needs_a_pack_that_its_entry_adds() {
    let (mut harness, _, extent) = queued();
    let dead = harness.add_pack(&[], false);
    assert_eq!(harness.change_packs([add(dead, Some(LogIndex(0))), copy(dead, &[extent], true)]), CONFLICT);
    let late = harness.write(REPAIR);
    harness.renew(REPAIR, late.counter + 1);
    assert_eq!(harness.change_packs([add(late, Some(LogIndex(0))), copy(late, &[extent], true)]), CONFLICT);
}

#[test]
fn only_a_recovery_adopts_an_unknown_pack() {
    let (mut harness, _, extent) = queued();
    let pack = harness.write(REPAIR);
    assert_eq!(harness.change_packs([add(pack, None)]), CONFLICT, "its writer can still commit it");
    harness.renew(REPAIR, pack.counter + 1);
    let adoption = [add(pack, None), copy(pack, &[extent], false)];
    assert_eq!(harness.clone().change_packs(adoption.clone()), CONFLICT);
    backup::begin_recovery(&mut harness, NODE);
    harness.change_packs(adoption);
    assert_eq!(harness.pack_of(extent), Some(pack));
}

#[test]
fn intact_copy_is_replaced_only_by_one_that_was_read_back() {
    let (mut harness, _, extent) = queued();
    let first = harness.add_pack(&[extent], false);
    harness.add_pack(&[extent], false);
    assert_eq!(harness.pack_of(extent), Some(first));
    let read_back = harness.add_pack(&[extent], true);
    assert_eq!(harness.pack_of(extent), Some(read_back));
    harness.change_packs([PackChange::SetLost(read_back, true)]);
    assert_eq!(Some(harness.add_pack(&[extent], false)), harness.pack_of(extent));
}

#[test]
fn offload_keeps_the_local_copy_unless_it_is_safe() {
    let (mut harness, bucket, extent) = queued();
    let version = VersionId { index: harness.index, ordinal: 1 };
    let pack = harness.add_pack(&[extent], false);
    let is_offloaded_after = |event: &dyn Fn(&mut Harness)| {
        let mut harness = harness.clone();
        let offload = BackupChange::Pack {
            configured: harness.configured(),
            change: harness.offload(pack, vec![extent], bucket),
        };
        event(&mut harness);
        harness.one(REPAIR, Operation::Backup(offload));
        harness.get::<ExtentRow>(&extent).unwrap().place == ExtentPlace::Remote
    };
    let shared = NewContent::Shared { bucket, key: key("a"), version, range: None, at: None };
    let share = put_with(bucket, "b", LENGTH.into(), shared, Conditions::default());
    assert!(is_offloaded_after(&|_| ()));
    assert!(!is_offloaded_after(&|harness| _ = harness.one(GATEWAY, share.clone())));
    assert!(!is_offloaded_after(&|harness| _ = harness.propose(GATEWAY, vec![share.clone(), delete(bucket, "a")])));
    assert!(!is_offloaded_after(&|harness| _ = harness.change_packs([PackChange::SetLost(pack, true)])));
    assert!(!is_offloaded_after(&|harness| _ = harness.add_pack(&[extent], true)));
    assert!(!is_offloaded_after(&|harness| _ = backup::begin_recovery(harness, NODE)));
    let failure = BackupFailure::new(WallTime(0), BackupFailureKind::Displaced, "any words".into());
    let reason = "another copy of this cluster has written to the backup location".into();
    let of_release_0_2 = BackupFailure { since: WallTime(0), reason, kind: None };
    for failure in [Some(failure), Some(of_release_0_2)] {
        let displaced = BackupProgress { failure, ..BackupProgress::default() };
        assert!(!is_offloaded_after(&|harness| harness.report_external(displaced.clone())));
    }
    assert!(!is_offloaded_after(&|harness| harness.set_copies_data(true)));
    assert!(!is_offloaded_after(
        &|harness| _ = harness.one(GATEWAY, Operation::Backup(BackupChange::AllowRemote(bucket, false)))
    ));
    assert!(!is_offloaded_after(&|harness| assert_eq!(enable_object_lock(harness, bucket), Outcome::Done)));
}

#[test]
fn only_a_version_in_a_remote_class_shares_remote_data() {
    for has_manifest in [false, true] {
        let (mut harness, bucket, mut extent) = queued();
        if has_manifest {
            let manifest = ManifestId(harness.write(GATEWAY));
            let stripe = StripeId(harness.write(GATEWAY));
            let put = put_with(bucket, "a", LENGTH.into(), NewContent::Manifest(manifest), Conditions::default());
            harness.propose(GATEWAY, batched(stripe, vec![page(manifest, 0, vec![in_stripe(stripe, 0)]), put]));
            extent = in_stripe(stripe, 0).id;
        }
        let version = harness.get::<ObjectRow>(&(bucket, key("a"))).unwrap().version;
        let pack = harness.add_pack(&[extent], false);
        harness.change_packs([harness.offload(pack, vec![extent], bucket)]);
        let share = |range| {
            let content = NewContent::Shared { bucket, key: key("a"), version, range, at: None };
            put_with(bucket, "b", LENGTH.into(), content, Conditions::default())
        };
        let range = ByteRange { from: 0, length: LENGTH.into() };
        let manifest = ManifestId(harness.write(GATEWAY));
        let part = Operation::AddSharedPage { manifest, page: 0, bucket, key: key("a"), version, range, at: None };
        for operation in [share(None), share(Some(range)), part] {
            assert_eq!(harness.one(GATEWAY, operation), CONFLICT);
        }
        harness.one(GATEWAY, Operation::Profile(ProfileChange::AddRemote { id: ProfileId(1), class: "CLOUD".into() }));
        let mut rename = share(None);
        if let Operation::PutObject { attributes, .. } = &mut rename {
            attributes.profile = ProfileId(1);
        }
        assert!(matches!(harness.one(GATEWAY, rename), Outcome::Put { .. }));
    }
}

fn enable_object_lock(harness: &mut Harness, id: BucketId) -> Outcome {
    harness.one(GATEWAY, Operation::SetVersioning { id, versioning: Versioning::Enabled });
    harness.one(GATEWAY, Operation::LockBucket { id, lock: BucketLock { default: None } })
}

#[test]
fn remote_data_prevents_object_lock_and_outdates_a_check_of_the_location() {
    let (mut harness, bucket, extent) = queued();
    let pack = harness.add_pack(&[extent], false);
    let checked = harness.index;
    harness.change_packs([harness.offload(pack, vec![extent], bucket)]);
    assert_eq!(enable_object_lock(&mut harness, bucket), Outcome::Rejected(Rejection::RemoteDataNotLocked));
    let mut locked = BackupRow::of(&harness.rows, BackupTarget::External).unwrap().destination.unwrap();
    locked.options = Some(BackupOptions { lock_seconds: Some(60), ..BackupOptions::default() });
    let replace = |checked| Operation::Backup(BackupChange::ReplaceExternal(locked.clone(), checked));
    assert_eq!(harness.one(GATEWAY, replace(checked)), CONFLICT);
    assert_eq!(harness.one(GATEWAY, replace(harness.index)), Outcome::Done);
    assert_eq!(enable_object_lock(&mut harness, bucket), Outcome::Done);
}

#[test]
fn shorter_lock_clears_the_date_until_which_all_files_are_locked() {
    let (mut harness, ..) = queued();
    let until = cairn_core::WallTime(1);
    for (seconds, expected) in [(600, Some(until)), (600, Some(until)), (60, None)] {
        harness.change_packs([PackChange::SetLockedUntil(until)]);
        let mut destination = BackupRow::of(&harness.rows, BackupTarget::External).unwrap().destination.unwrap();
        destination.options = Some(BackupOptions { lock_seconds: Some(seconds), ..destination.options() });
        harness.one(GATEWAY, Operation::Backup(BackupChange::SetExternal(Some(destination))));
        assert_eq!(harness.copy_ledger().locked_until, expected);
    }
}

#[test]
fn largest_change_can_drop_a_stripe_for_each_extent() {
    let (mut harness, bucket, one_more) = queued();
    let extents: Vec<_> = (0..PACK_CHANGE_EXTENTS_MAX).map(|nth| harness.put(bucket, &nth.to_string()).1).collect();
    let pack = harness.add_pack(&extents, false);
    let too_many = harness.offload(pack, [&extents[..], &[one_more]].concat(), bucket);
    assert_eq!(harness.change_packs([too_many]), Outcome::Rejected(Rejection::TooLarge));
    harness.change_packs([harness.offload(pack, extents, bucket)]);
    assert_eq!(harness.garbage().len(), 3 * PACK_CHANGE_EXTENTS_MAX);
}

#[test]
fn pack_is_removed_only_when_it_is_dead_and_due() {
    let (mut harness, bucket, extent) = queued();
    let remove = [PackChange::Remove(harness.add_pack(&[extent], false))];
    harness.make_garbage_due();
    assert_eq!(harness.change_packs(remove.clone()), CONFLICT);
    harness.one(GATEWAY, delete(bucket, "a"));
    assert_eq!(harness.change_packs(remove.clone()), CONFLICT);
    harness.make_garbage_due();
    assert_eq!(harness.change_packs(remove), Outcome::Done);
}

#[test]
fn audit_and_checkers_find_each_wrong_count() {
    fn changed<R: Row>(harness: &Harness, key: &R::Key, change: fn(&mut R)) -> (Bytes, Option<Bytes>) {
        let mut row = harness.get::<R>(key).unwrap();
        change(&mut row);
        (R::key(key), Some(row.encode()))
    }
    let (mut harness, bucket, extent) = queued();
    let entry = (harness.index, extent);
    let (stripe, copied) = harness.put(bucket, "b");
    let pack = harness.add_pack(&[copied], false);
    let ledger = |change| changed::<CopyLedgerRow>(&harness, &(), change);
    let pack_row = |change| changed::<PackRow>(&harness, &pack, change);
    let (packs, queue) = ("packs_balance", "copy_queue_balances");
    for (checker, subject, effect) in [
        (packs, "live bytes in pack", (PackRow::key(&pack), None)),
        (packs, "live bytes in pack", pack_row(|row| row.live_bytes += 1)),
        (packs, "remote bytes in pack", pack_row(|row| row.remote_bytes += 1)),
        (packs, "copies in the backup", pack_row(|row| row.dead_since = Some(LogIndex(1)))),
        (packs, "copies in the backup", pack_row(|row| row.is_lost = true)),
        (packs, "copied extents", changed::<StripeLiveRow>(&harness, &stripe, |row| row.copied = None)),
        (queue, "copies in the backup", ledger(|row| row.queued_bytes += 1)),
        (queue, "copies in the backup", ledger(|row| row.kept_bytes += 1)),
        (queue, "queue rows", (CopyQueueRow::key(&entry), None)),
        (queue, "queue rows", changed::<ExtentRow>(&harness, &extent, |row| row.copy = None)),
        (queue, "references to extent", changed::<CopyQueueRow>(&harness, &entry, |row| row.is_kept = true)),
    ] {
        let mut rows = harness.rows.clone();
        rows.apply([effect]);
        assert!(check(&rows).unwrap().iter().any(|violation| violation.checker == checker), "{subject}");
        let found = crate::audit::audit(&rows, 2).mismatches;
        assert!(found.iter().any(|mismatch| mismatch.subject.starts_with(subject)), "{subject}: {found:?}");
    }
}
