//! Object data in the external backup: what is uploaded, kept, deleted and fetched, and the remote storage class.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_backup::{BackupConfig, BackupDaemon, EncodedPack, pack_name};
use cairn_core::units::{KIB, MIB};
use cairn_core::{LogIndex, ObjectKey, SessionId, WallTime, WriteId};
use cairn_metadata::query;
use cairn_metadata::restore::RestoreTarget;
use cairn_offsite::Copies;
use cairn_placement::BlockSize;
use cairn_repair::RepairConfig;
use cairn_state_machine::operation::{BackupChange, NewContent, ProfileChange};
use cairn_state_machine::rows::backup::{BackupOptions, BackupRow, BackupTarget};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::history::HistorySettings;
use cairn_state_machine::rows::lifecycle::{Day, LifecycleRule, Transition, TransitionTime};
use cairn_state_machine::rows::object::{Content, ObjectRow};
use cairn_state_machine::rows::pack::{CopyLedgerRow, PackFile};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::topology::DriveState::{Active, Lost};
use cairn_state_machine::{Conditions, Operation, Row};
use cairn_test_support::memory_drives::DriveFault;
use tokio::time::sleep;

use crate::backup::{COLLECTION_TIME, DIR, External, backup_daemon, change, progress, recover, shipped};
use crate::cluster::{Daemon, TestCluster, attributes, run, start_daemon_with_backup};
use crate::compaction::{limit_drives, stored_bytes, until_stored_at_most};
use crate::history::{self, until};
use crate::lifecycle::{configure, propose, rule};
use crate::tiers::COLD;

const MINUTE: Duration = Duration::from_secs(60);

/// Spans several blocks of a pack, so that reading the pack's table of contents does not read the first block.
const OBJECT_BYTES: u64 = 200 * KIB;

/// The external backup and all daemons. The backup on the drives is off, so all stripes hold objects.
struct Backup {
    external: External,
    shipper: BackupDaemon,
    repair: Daemon,
}

impl Backup {
    /// Enables the external backup, adds the remote storage class COLD, and starts the daemons.
    async fn enable(cluster: &TestCluster, window: Duration, copies_data: bool) -> Self {
        let external = External::enable(cluster, window.as_secs()).await;
        let mut destination = backup_row(cluster).destination.unwrap();
        destination.options = Some(BackupOptions { copies_data, ..BackupOptions::default() });
        change(cluster, BackupChange::SetExternal(Some(destination))).await;
        change(cluster, BackupChange::SetDrives(false)).await;
        propose(cluster, Operation::Profile(ProfileChange::AddRemote { id: COLD, class: "COLD".into() })).await;
        Self::start(cluster, external).await
    }

    /// Enables the backup with object data, and waits until the existing objects are uploaded.
    async fn with_data(cluster: &TestCluster) -> Self {
        let backup = Self::enable(cluster, Duration::ZERO, true).await;
        complete_point(cluster).await;
        backup
    }

    async fn start(cluster: &TestCluster, external: External) -> Self {
        let deps = cluster.deps().await;
        let status = deps.status.clone();
        let shipper = backup_daemon(cluster, deps.client.clone(), &external, BackupConfig::default());
        let config = RepairConfig { lifecycle_day: Day::from_seconds(60), ..RepairConfig::for_dev() };
        let daemon = start_daemon_with_backup(deps, config, Some(external.repository.clone()));
        Self { external, shipper, repair: Daemon { status, daemon } }
    }

    async fn stop(self) -> External {
        self.shipper.stop().await;
        self.repair.daemon.stop().await;
        self.external
    }

    async fn packs(&self) -> BTreeSet<PackFile> {
        self.external.repository.list_packs(None).await.unwrap().into_iter().map(|pack| pack.file).collect()
    }

    /// Compares each object's copy in the external backup with what was written.
    async fn read_copies(&self, cluster: &TestCluster) {
        for (key, expected) in &cluster.objects {
            let start = u64::from(extent(cluster, key).packed().unwrap().offset);
            let found =
                self.external.repository.read_pack(&pack_of(cluster, key), start..start + expected.len() as u64).await;
            assert!(found.unwrap() == expected, "the copy of {key} differs");
        }
    }

    fn set_mounted(&self, is_mounted: bool) {
        let (from, to) = if is_mounted { ("/unmounted", DIR) } else { (DIR, "/unmounted") };
        self.external.files.move_tree(Path::new(from), Path::new(to));
    }
}

fn backup_row(cluster: &TestCluster) -> BackupRow {
    BackupRow::of(&cluster.client.read_stale(), BackupTarget::External).unwrap()
}

fn ledger(cluster: &TestCluster) -> CopyLedgerRow {
    CopyLedgerRow::read(&cluster.client.read_stale()).unwrap()
}

fn object(cluster: &TestCluster, key: &str) -> ObjectRow {
    query::newest(&cluster.client.read_stale(), cluster.bucket, &ObjectKey::new(key).unwrap()).unwrap().unwrap()
}

fn class(cluster: &TestCluster, key: &str) -> ProfileId {
    object(cluster, key).object().unwrap().0.profile
}

fn extent(cluster: &TestCluster, key: &str) -> ExtentRow {
    let object = object(cluster, key);
    let Some((_, Content::Ranges(ranges))) = object.object() else { panic!("{object:?}") };
    ExtentRow::get(&cluster.client.read_stale(), &ranges[0].extent).unwrap().unwrap()
}

fn pack_of(cluster: &TestCluster, key: &str) -> PackFile {
    extent(cluster, key).packed().unwrap().row(&cluster.client.read_stale()).unwrap().file
}

async fn put(cluster: &mut TestCluster, key: &str) {
    cluster.put(BlockSize::Large, &[(key, OBJECT_BYTES)]).await;
}

async fn complete_point(cluster: &TestCluster) {
    let newest = || ledger(cluster).complete_point(&backup_row(cluster)).map(|point| point.index);
    until(cluster, "a complete point has every change", || newest() >= Some(cluster.client.last_change())).await;
}

async fn start_transition(cluster: &TestCluster, prefix: &str, class: &str) {
    let transition = Transition { class: class.into(), time: TransitionTime::Date(WallTime(0)), bytes_min: 0 };
    configure(cluster, vec![LifecycleRule { transitions: Some(vec![transition]), ..rule(prefix) }]).await;
}

async fn offload(cluster: &TestCluster, key: &str) {
    start_transition(cluster, key, "COLD").await;
    until(cluster, "the object is remote", || class(cluster, key) == COLD).await;
    assert_eq!(extent(cluster, key).place, ExtentPlace::Remote);
}

/// Advances the clocks by `days`, in two steps. The first gives the log a recent time, and the second triggers the daily
/// maintenance, which reads that time.
async fn pass_days(days: u32) {
    for step in [days - 1, 1] {
        tokio::time::advance(step * 24 * 60 * MINUTE).await;
        sleep(2 * MINUTE).await;
    }
}

#[test]
fn idle_cluster_uploads_nothing() {
    run(async |cluster| {
        put(cluster, "swept").await;
        let backup = Backup::with_data(cluster).await;
        put(cluster, "queued").await;
        complete_point(cluster).await;
        backup.read_copies(cluster).await;
        sleep(MINUTE).await;
        let before = backup.external.files.changes();
        sleep(COLLECTION_TIME).await;
        pass_days(2).await;
        assert_eq!(backup.external.files.changes(), before);
    });
}

#[test]
fn compaction_recoding_and_fork_upload_no_pack() {
    run(async |cluster| {
        cluster.put(BlockSize::Small, &[("a", OBJECT_BYTES), ("b", 4 * OBJECT_BYTES)]).await;
        let backup = Backup::with_data(cluster).await;
        let before = backup.packs().await;
        let place = extent(cluster, "a").place;
        cluster.delete("b").await;
        until(cluster, "the stripe is compacted", || extent(cluster, "a").place != place).await;
        propose(cluster, cluster.change_standard("3+3")).await;
        until(cluster, "the stripe is re-encoded", || cluster.geometries().keys().eq(["3+3"])).await;
        history::configure(cluster, HistorySettings::default()).await;
        let snapshot = history::snapshot(cluster, "forked").await;
        let fork = history::start_fork(cluster, &snapshot).await;
        until(cluster, "the fork ends", || history::job(cluster, fork).ended.is_some()).await;
        snapshot.verify_present(cluster, fork).await;
        complete_point(cluster).await;
        assert_eq!(backup.packs().await, before);
        backup.read_copies(cluster).await;
    });
}

/// Writes "kept", waits until a backup cut (a pending restore point) includes it, and deletes it while the backup is unmounted.
async fn keep_for_cut(cluster: &mut TestCluster, backup: &Backup) {
    put(cluster, "kept").await;
    until(cluster, "a cut is made", || ledger(cluster).cut.is_some_and(|cut| cut.pending_bytes > 0)).await;
    backup.set_mounted(false);
    cluster.delete("kept").await;
    sleep(MINUTE).await;
    assert_eq!(ledger(cluster).kept_bytes, OBJECT_BYTES);
}

#[test]
fn deleted_extent_is_uploaded_only_if_a_cut_has_it() {
    run(async |cluster| {
        let backup = Backup::with_data(cluster).await;
        keep_for_cut(cluster, &backup).await;
        put(cluster, "later").await;
        cluster.delete("later").await;
        assert_eq!(cluster.rows().len(), 1);
        let cut = ledger(cluster).cut.unwrap().point;
        backup.set_mounted(true);
        until(cluster, "the cut is a point", || ledger(cluster).complete_point(&backup_row(cluster)) == Some(cut))
            .await;
        let repository = &backup.external.repository;
        let point = repository.catalog().await.unwrap().points().pop().unwrap();
        let [pack] = repository.read_point(point).await.unwrap()[..] else { panic!("the point needs one pack") };
        assert_eq!(repository.verify_pack(&pack).await.unwrap().entries.len(), 1);
        assert!(cluster.rows().is_empty());
    });
}

#[test]
fn kept_extents_are_freed_beyond_the_limit_or_when_space_is_low() {
    for is_space_low in [false, true] {
        run(async |cluster| {
            // A cut may keep a tenth of the capacity of four drives: enough for one large object, but not for both.
            let capacity = limit_drives(cluster, 58 * MIB);
            let backup = Backup::with_data(cluster).await;
            for key in ["large-0", "large-1"] {
                cluster.put(BlockSize::Large, &[(key, 12 * MIB)]).await;
            }
            keep_for_cut(cluster, &backup).await;
            cluster.delete("large-0").await;
            assert!(ledger(cluster).cut.is_some());
            match is_space_low {
                true => capacity.store(7 * MIB, Ordering::Relaxed),
                false => cluster.delete("large-1").await,
            }
            until(cluster, "the extents are freed", || cluster.rows().len() == cluster.objects.len()).await;
            assert_eq!(ledger(cluster).cut, None);
            backup.set_mounted(true);
            complete_point(cluster).await;
            backup.read_copies(cluster).await;
        });
    }
}

#[test]
fn data_that_no_point_has_stays_on_the_drives_for_the_window() {
    run(async |cluster| {
        let window = 3 * COLLECTION_TIME;
        let _backup = Backup::enable(cluster, window, true).await;
        complete_point(cluster).await;
        sleep(window).await;
        let mut destination = backup_row(cluster).destination.unwrap();
        destination.options = Some(BackupOptions { bytes_per_second: Some(1), ..destination.options() });
        change(cluster, BackupChange::SetExternal(Some(destination))).await;
        for key in ["slow", "waiting"] {
            put(cluster, key).await;
            sleep(2 * MINUTE).await;
        }
        let before = stored_bytes(cluster);
        put(cluster, "brief").await;
        cluster.delete("brief").await;
        sleep(window - MINUTE).await;
        assert!(ledger(cluster).queued_bytes > 0, "the upload has caught up");
        assert!(stored_bytes(cluster) > before);
        until_stored_at_most(cluster, before).await;
    });
}

#[test]
fn loss_of_the_oldest_pack_is_noticed_without_a_write() {
    run(async |cluster| {
        let backup = Backup::with_data(cluster).await;
        for key in ["oldest", "older", "newest"] {
            put(cluster, key).await;
            complete_point(cluster).await;
        }
        backup.external.repository.delete_packs(&[pack_of(cluster, "oldest")]).await.unwrap();
        sleep(3 * MINUTE).await;
        backup.read_copies(cluster).await;
    });
}

#[test]
fn no_pack_remains_after_the_window() {
    for copies_data in [true, false] {
        run(async |cluster| {
            put(cluster, "local").await;
            put(cluster, "remote").await;
            let window = COLLECTION_TIME + 2 * MINUTE;
            let backup = Backup::enable(cluster, window, copies_data).await;
            offload(cluster, "remote").await;
            // Wait until restore points cover the whole window.
            sleep(window + 2 * MINUTE).await;
            let pack = pack_of(cluster, "remote");
            cluster.delete("local").await;
            cluster.delete("remote").await;
            sleep(window - MINUTE).await;
            assert!(backup.packs().await.contains(&pack));
            assert_eq!(stored_bytes(cluster) == 0, copies_data, "packs replace the local window");
            sleep(4 * MINUTE).await;
            assert_eq!(ledger(cluster).totals, Default::default());
            assert!(backup.packs().await.is_empty());
        });
    }
}

/// A pack is deleted only after a checkpoint. Deleting a remote object creates no garbage that would trigger one, so the unused
/// pack must do so itself.
#[test]
fn no_pack_remains_of_a_remote_object_on_a_quiet_cluster() {
    run(async |cluster| {
        put(cluster, "a").await;
        let backup = Backup::enable(cluster, Duration::ZERO, false).await;
        offload(cluster, "a").await;
        until_stored_at_most(cluster, 0).await;
        cluster.delete("a").await;
        sleep(COLLECTION_TIME).await;
        assert!(backup.packs().await.is_empty());
    });
}

#[test]
fn lost_stripes_are_healed_without_an_upload() {
    run(async |cluster| {
        cluster.fill().await;
        let backup = Backup::with_data(cluster).await;
        let packs = backup.packs().await;
        let stripes = cluster.rows();
        cluster.set_fault(&[2, 3, 4], Some(DriveFault::Unavailable));
        cluster.add_nodes(3).await;
        cluster.set_drive_state(&[2, 3, 4], Active, Lost).await;
        until(cluster, "all stripes are new", || cluster.rows().keys().all(|id| !stripes.contains_key(id))).await;
        cluster.read_all().await;
        cluster
            .until(&backup.repair, "none is lost", |_, found| found.stripes_lost + found.stripes_in_backup == 0)
            .await;
        complete_point(cluster).await;
        assert_eq!(backup.packs().await, packs);
    });
}

#[test]
fn unknown_pack_is_kept_for_a_week() {
    run(async |cluster| {
        let backup = Backup::with_data(cluster).await;
        let id = WriteId { session: SessionId(1), counter: 1 };
        let EncodedPack { file, bytes, .. } =
            backup.external.repository.pack_codec().unwrap().encode(id, LogIndex(0), Vec::new());
        backup.external.repository.write_pack(&file, bytes).await.unwrap();
        pass_days(1).await;
        assert_eq!(ledger(cluster).totals.dead_packs, 1);
        pass_days(6).await;
        assert_eq!(backup.packs().await, [file].into());
        pass_days(2).await;
        assert!(backup.packs().await.is_empty(), "{:?}", progress(cluster, BackupTarget::External));
    });
}

#[test]
fn sparse_and_small_packs_are_rewritten_after_thirty_days() {
    run(async |cluster| {
        let backup = Backup::with_data(cluster).await;
        for objects in [&[("sparse", KIB), ("dead", MIB)][..], &[("small", KIB)], &[("remote", KIB)], &[("full", MIB)]]
        {
            cluster.put(BlockSize::Small, objects).await;
            complete_point(cluster).await;
        }
        cluster.delete("dead").await;
        offload(cluster, "remote").await;
        let before = backup.packs().await;
        let full = pack_of(cluster, "full");
        pass_days(29).await;
        assert_eq!((before.len(), &before), (4, &backup.packs().await));
        pass_days(2).await;
        until(cluster, "the old packs are deleted", || ledger(cluster).totals.packs == 2).await;
        assert_eq!(&backup.packs().await & &before, [full].into());
        backup.read_copies(cluster).await;
    });
}

#[test]
fn local_copy_stays_until_a_pack_is_read_back() {
    run(async |cluster| {
        put(cluster, "a").await;
        let backup = Backup::with_data(cluster).await;
        backup.external.files.flip_bit(&Path::new(DIR).join(pack_name(&pack_of(cluster, "a"))), KIB, 0).unwrap();
        start_transition(cluster, "a", "COLD").await;
        until(cluster, "the pack is lost", || ledger(cluster).last_loss.is_some()).await;
        until(cluster, "the object is remote", || class(cluster, "a") == COLD).await;
        // Only the local copy can have supplied the new pack.
        backup.read_copies(cluster).await;
    });
}

#[test]
fn intact_remote_extent_is_moved_out_of_a_damaged_pack() {
    run(async |cluster| {
        cluster.put(BlockSize::Small, &[("a", OBJECT_BYTES), ("ab", OBJECT_BYTES)]).await;
        let backup = Backup::enable(cluster, Duration::ZERO, false).await;
        offload(cluster, "a").await;
        offload(cluster, "ab").await;
        let pack = pack_of(cluster, "a");
        assert_eq!(pack_of(cluster, "ab"), pack);
        backup.external.files.flip_bit(&Path::new(DIR).join(pack_name(&pack)), KIB, 0).unwrap();
        pass_days(2).await;
        until(cluster, "only one object is lost", || ledger(cluster).totals.lost_remote_bytes == OBJECT_BYTES).await;
        cluster.delete("a").await;
        backup.read_copies(cluster).await;
    });
}

#[test]
fn shared_extent_stays_local() {
    run(async |cluster| {
        put(cluster, "cold/shared").await;
        put(cluster, "cold/unshared").await;
        let (bucket, version) = (cluster.bucket, object(cluster, "cold/shared").version);
        let copy = Operation::PutObject {
            bucket,
            key: ObjectKey::new("copy").unwrap(),
            attributes: attributes(&cluster.objects["cold/shared"]),
            content: NewContent::Shared {
                bucket,
                key: ObjectKey::new("cold/shared").unwrap(),
                version,
                range: None,
                at: None,
            },
            conditions: Conditions::default(),
            session: cluster.client.session(),
        };
        propose(cluster, copy).await;
        let backup = Backup::enable(cluster, Duration::ZERO, false).await;
        start_transition(cluster, "cold/", "COLD").await;
        until(cluster, "the unshared object is remote", || class(cluster, "cold/unshared") == COLD).await;
        assert_eq!((class(cluster, "cold/shared"), cluster.rows().len()), (ProfileId::STANDARD, 1));
        cluster.delete("copy").await;
        until(cluster, "the other one follows", || class(cluster, "cold/shared") == COLD).await;
        backup.read_copies(cluster).await;
    });
}

#[test]
fn transition_to_standard_fetches_the_data() {
    run(async |cluster| {
        put(cluster, "a").await;
        let _backup = Backup::enable(cluster, Duration::ZERO, false).await;
        offload(cluster, "a").await;
        start_transition(cluster, "a", "STANDARD").await;
        until(cluster, "the object is local", || class(cluster, "a") == ProfileId::STANDARD).await;
        cluster.read_all().await;
        assert_eq!(ledger(cluster).totals.remote_bytes, 0);
    });
}

#[test]
fn transition_to_standard_fetches_the_data_of_an_interrupted_offload() {
    run(async |cluster| {
        put(cluster, "a").await;
        let backup = Backup::enable(cluster, Duration::ZERO, false).await;
        offload(cluster, "a").await;
        let external = backup.stop().await;
        let key = ObjectKey::new("a").unwrap();
        let version = object(cluster, "a").version;
        let undo = ProfileChange::Transition { bucket: cluster.bucket, key, version, profile: ProfileId::STANDARD };
        propose(cluster, Operation::Profile(undo)).await;
        start_transition(cluster, "a", "STANDARD").await;
        let _backup = Backup::start(cluster, external).await;
        until(cluster, "the object is local", || ledger(cluster).totals.remote_bytes == 0).await;
    });
}

#[test]
fn class_changes_if_the_rule_is_replaced_during_the_offload() {
    run(async |cluster| {
        put(cluster, "a").await;
        let _backup = Backup::enable(cluster, Duration::ZERO, false).await;
        start_transition(cluster, "a", "COLD").await;
        until(cluster, "the pack is written", || ledger(cluster).totals.packs > 0).await;
        start_transition(cluster, "other", "COLD").await;
        until(cluster, "the class is remote", || class(cluster, "a") == COLD).await;
    });
}

#[test]
fn recovery_to_before_an_offload_adopts_its_pack() {
    run(async |cluster| {
        put(cluster, "a").await;
        let backup = Backup::enable(cluster, Duration::ZERO, false).await;
        shipped(cluster, BackupTarget::External).await;
        let earlier = backup.external.copy(cluster);
        offload(cluster, "a").await;
        until_stored_at_most(cluster, 0).await;
        let external = backup.stop().await;
        recover(cluster, &earlier.repository, RestoreTarget::Latest).await;
        let recovered = extent(cluster, "a");
        assert_eq!(recovered.copy, None);

        let backup = Backup::start(cluster, external).await;
        until(cluster, "the pack is adopted", || extent(cluster, "a").packed().is_some()).await;
        backup.read_copies(cluster).await;
        let generation = RecoveryRow::unfinished(&cluster.client.read_stale()).unwrap().unwrap().generation;
        propose(cluster, Operation::FinishRecovery(generation)).await;
        until(cluster, "the stripe is healed", || extent(cluster, "a").place != recovered.place).await;
        cluster.read_all().await;
    });
}

#[test]
fn pack_is_lost_only_if_a_working_target_lacks_it() {
    run(async |cluster| {
        put(cluster, "a").await;
        let backup = Backup::with_data(cluster).await;
        let External { files, repository, .. } = &backup.external;
        let pack = pack_of(cluster, "a");
        let copies =
            Copies { client: cluster.client.clone(), repository: repository.clone(), backup: backup_row(cluster) };
        let assert_no_loss = async || {
            assert!(!copies.read(&pack, 0..1).await.unwrap_err().is_damage());
            pass_days(1).await;
            assert_eq!(ledger(cluster).last_loss, None);
        };
        backup.set_mounted(false);
        assert_no_loss().await;
        backup.set_mounted(true);
        files.power_off_after(0);
        files.shared().sync_dir(Path::new(DIR)).unwrap_err();
        assert_no_loss().await;
        files.crash();

        repository.delete_packs(&[pack]).await.unwrap();
        pass_days(1).await;
        assert!(ledger(cluster).last_loss.is_some());
        complete_point(cluster).await;
        backup.read_copies(cluster).await;
    });
}
