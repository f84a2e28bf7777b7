//! Metadata backups beside the repair daemon: what they can restore, what they cost, and how garbage collection waits for them.

mod wrong_bytes;

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_backup::store::{BackupStore, DirectoryStore, DriveStore, ScannedDrives, StoreContext};
use cairn_backup::{BackupConfig, BackupDaemon, BackupDeps, BackupKey, DRIVES_HOLD_LIMIT, Repository};
use cairn_core::clock::{ManualClock, SimulatedClock};
use cairn_core::entropy::SeededEntropy;
use cairn_core::units::KIB;
use cairn_core::{LogIndex, ObjectKey, WallTime};
use cairn_journal::WriterMode;
use cairn_lsm::LsmSizes;
use cairn_metadata::Client;
use cairn_metadata::restore::{RestoreTarget, Restored, restore};
use cairn_placement::BlockSize;
use cairn_repair::{RepairConfig, RepairDaemon};
use cairn_state_machine::operation::{BackupChange, NewContent};
use cairn_state_machine::rows::backup::{BackupDestination, BackupProgress, BackupRow, BackupTarget};
use cairn_state_machine::rows::history::HistorySettings;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::session::Lease;
use cairn_state_machine::{Conditions, MapRows, Operation, Outcome, RowSource};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use cairn_test_support::memory_drives::DriveFault;
use tokio::time::sleep;

use crate::cluster::{CLUSTER, TestCluster, attributes, metadata_drives, run, start_daemon};
use crate::history;

const SECRET: [u8; 32] = *b"the cluster secret, 32 bytes....";
pub const DIR: &str = "/backup";

/// Uses small files and frequent bases, so that a short test produces many of both.
const CONFIG: BackupConfig = BackupConfig {
    interval: Duration::from_secs(10),
    file_bytes: 4096,
    base_after_bytes: u64::MAX,
    base_after_segments: 6,
};

/// Long enough for a flush, and for garbage collection after it.
pub const COLLECTION_TIME: Duration = Duration::from_secs(700);

/// A directory on a simulated filesystem.
pub struct External {
    pub files: FaultyFs,
    store: Arc<DirectoryStore>,
    pub repository: Repository,
}

impl External {
    fn on(cluster: &TestCluster, files: FaultyFs) -> Self {
        let context = StoreContext::new(files.shared(), WriterMode::Task, cluster.clock.clone(), SeededEntropy::new(8));
        let store = Arc::new(DirectoryStore::new(context, PathBuf::from(DIR)));
        let repository = Repository::new(store.clone(), CLUSTER, Some(BackupKey::from_bytes([7; 32])));
        Self { files, store, repository }
    }

    pub async fn enable(cluster: &TestCluster, window_seconds: u64) -> Self {
        let external = Self::on(cluster, FaultyFs::new(3, FaultPlan::default()));
        external.files.shared().create_dir_all(Path::new(DIR)).unwrap();
        external.files.shared().sync_dir(Path::new("/")).unwrap();
        external.repository.initialize(&*SeededEntropy::new(9)).await.unwrap();
        let destination =
            BackupDestination { url: DIR.into(), encrypted_secrets: vec![].into(), window_seconds, options: None };
        change(cluster, BackupChange::SetExternal(Some(destination))).await;
        external
    }

    /// A copy of the backup as it is now. No daemon writes to the copy.
    pub fn copy(&self, cluster: &TestCluster) -> Self {
        Self::on(cluster, FaultyFs::from_snapshot(4, FaultPlan::default(), self.files.snapshot()))
    }

    async fn names(&self, prefix: &str) -> Vec<String> {
        let mut names: Vec<String> = self.store.list().await.unwrap().into_iter().map(|(name, _)| name).collect();
        names.retain(|name| name.starts_with(prefix));
        names.sort();
        names
    }
}

struct Daemons(BackupDaemon, RepairDaemon);

pub fn backup_daemon(cluster: &TestCluster, client: Client, external: &External, config: BackupConfig) -> BackupDaemon {
    let repository = external.repository.clone();
    let deps = BackupDeps {
        jobs: Default::default(),
        node: cluster.node.clone(),
        entropy: SeededEntropy::new(client.session().0),
        stripes: Arc::new(cluster.placer(client)),
        cluster: CLUSTER,
        cluster_secret: SECRET,
        peers: None,
        open_external: Arc::new(move |_| Ok(repository.clone())),
    };
    BackupDaemon::start(&deps, config)
}

impl Daemons {
    async fn start(cluster: &TestCluster, external: &External, config: BackupConfig) -> Self {
        let repair = cluster.deps().await;
        let backup = backup_daemon(cluster, repair.client.clone(), external, config);
        Self(backup, start_daemon(repair, RepairConfig::default()))
    }

    async fn stop(self) {
        self.0.stop().await;
        self.1.stop().await;
    }
}

pub async fn change(cluster: &TestCluster, change: BackupChange) {
    assert_eq!(cluster.client.propose(vec![Operation::Backup(change)]).await.unwrap(), [Outcome::Done]);
}

pub fn progress(cluster: &TestCluster, target: BackupTarget) -> BackupProgress {
    BackupRow::of(&cluster.client.read_stale(), target).unwrap().progress
}

/// Waits until a backup contains every change so far, which must take less than a minute.
pub async fn shipped(cluster: &TestCluster, target: BackupTarget) {
    let change = cluster.node.applied_point().last_change;
    for _ in 0..60 {
        if progress(cluster, target).last.is_some_and(|last| last.index >= change) {
            return;
        }
        sleep(Duration::from_secs(1)).await;
    }
    panic!("{change:?} was not backed up: {:?}", progress(cluster, target));
}

/// Writes one object per round of the backup.
async fn write_for(cluster: &mut TestCluster, rounds: u64) {
    for _ in 0..rounds {
        let key = format!("key-{}", cluster.client.applied_index().0);
        cluster.put(BlockSize::Small, &[(&key, 5 * KIB)]).await;
        sleep(CONFIG.interval).await;
    }
}

fn all_rows(rows: &impl RowSource) -> MapRows {
    let mut all = MapRows::default();
    let mut add = |key: &[u8], value: &Bytes| {
        all.0.insert(Bytes::copy_from_slice(key), value.clone());
        ControlFlow::Continue(())
    };
    rows.scan(&[], None, &mut add).unwrap();
    all
}

async fn try_restore(repository: &Repository, target: RestoreTarget) -> Result<Restored, Box<dyn std::error::Error>> {
    let point = repository.restore_point(repository.catalog().await?, target).await?;
    let (drives, _) = metadata_drives(1 << 40, LsmSizes::default(), 1, SimulatedClock::at(WallTime(0)));
    Ok(restore(&point, target, drives.config, drives.rows, &|_| ()).await?)
}

pub async fn recover(cluster: &mut TestCluster, repository: &Repository, target: RestoreTarget) {
    let point = repository.restore_point(repository.catalog().await.unwrap(), target).await.unwrap();
    cluster.recover(&point, target).await.unwrap();
}

async fn scan(cluster: &TestCluster) -> Repository {
    let store = ScannedDrives::scan(&cluster.drives.drives, cluster.stripes.reader.clone(), &|_| ()).await.unwrap();
    Repository::new(Arc::new(store), CLUSTER, None)
}

fn chunk_count(cluster: &TestCluster) -> usize {
    cluster.drives.each.iter().map(|drive| drive.names().len()).sum()
}

#[test]
fn every_point_in_the_window_restores_the_exact_rows() {
    run(async |cluster| {
        let external = External::enable(cluster, 3600).await;
        let mut daemons = Daemons::start(cluster, &external, CONFIG).await;
        let mut points = Vec::new();
        for round in 0..12 {
            write_for(cluster, 2).await;
            let view = cluster.client.read_stale();
            points.push((view.index(), cluster.node.applied_point().last.time, all_rows(&view)));
            drop(view);
            sleep(Duration::from_millis(1)).await;
            if round % 4 == 3 {
                daemons.stop().await;
                daemons = Daemons::start(cluster, &external, CONFIG).await;
            }
        }
        write_for(cluster, 1).await;
        shipped(cluster, BackupTarget::External).await;
        assert!(external.names("run-").await.len() > 1, "the later points need runs");
        for (index, time, rows) in points {
            let restored = try_restore(&external.repository, RestoreTarget::Index(index)).await.unwrap();
            assert!(all_rows(&restored.rows()) == rows, "{index:?}");
            let by_time = try_restore(&external.repository, RestoreTarget::Time(time)).await.unwrap().point();
            assert!(by_time.index >= index && by_time.time == time, "{by_time:?} for {index:?}");
        }
        daemons.stop().await;
    });
}

#[test]
fn k_drives_alone_recover_every_shipped_object() {
    run(async |cluster| {
        let external = External::enable(cluster, 0).await;
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        cluster.fill().await;
        write_for(cluster, 40).await;
        // Compaction moves backup files to other stripes, and garbage collection removes the old ones.
        sleep(Duration::from_secs(3600) + COLLECTION_TIME).await;
        write_for(cluster, 1).await;
        shipped(cluster, BackupTarget::Drives).await;
        daemons.stop().await;
        let before = cluster.client.applied_index();
        cluster.set_fault(&[2, 5], Some(DriveFault::Unavailable));
        let repository = scan(cluster).await;
        let point = repository.restore_point(repository.catalog().await.unwrap(), RestoreTarget::Latest).await.unwrap();
        assert_eq!(point.cluster_secret(), None);
        cluster.recover(&point, RestoreTarget::Latest).await.unwrap();
        cluster.read_all().await;
        assert!(cluster.client.applied_index().0 > before.0 + (1 << 35), "no index is issued twice");
    });
}

#[test]
fn history_and_a_running_fork_survive_a_restore_and_wait_until_it_is_finished() {
    run(async |cluster| {
        let external = External::enable(cluster, 0).await;
        history::configure(cluster, HistorySettings { window: 60, ..HistorySettings::default() }).await;
        cluster.fill().await;
        let snapshot = history::snapshot(cluster, "kept").await;
        cluster.put(BlockSize::Small, &[("small-1", KIB)]).await;
        let recent = history::State::now(cluster);
        cluster.delete("small-1").await;
        let fork = history::start_fork(cluster, &snapshot).await;
        // Take the lease to ship the backup, but run no repair daemon, so that the fork does not begin.
        let client = cluster.deps().await.client;
        client.propose(vec![Operation::TakeLease { lease: Lease::Repair, session: client.session() }]).await.unwrap();
        let backup = backup_daemon(cluster, client, &external, CONFIG);
        shipped(cluster, BackupTarget::External).await;
        backup.stop().await;

        recover(cluster, &external.repository, RestoreTarget::Latest).await;
        let daemon = cluster.daemon().await;
        sleep(Duration::from_secs(120)).await;
        recent.verify(cluster).await;
        assert_eq!(history::job(cluster, fork).counts.written, 0, "its next step may have halted the cluster");
        let generation = RecoveryRow::unfinished(&cluster.client.read_stale()).unwrap().unwrap().generation;
        history::propose(cluster, vec![Operation::FinishRecovery(generation)]).await;
        history::until(cluster, "history expires", || !recent.is_readable(cluster)).await;
        history::until(cluster, "the fork ends", || history::job(cluster, fork).ended.is_some()).await;
        snapshot.verify_present(cluster, fork).await;
        snapshot.verify(cluster).await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn scan_of_too_few_drives_notices_that_it_found_an_outdated_backup() {
    run(async |cluster| {
        let external = External::enable(cluster, 0).await;
        cluster.set_fault(&[4, 5, 6], Some(DriveFault::ReadOnly));
        let daemons = Daemons::start(cluster, &external, BackupConfig::default()).await;
        shipped(cluster, BackupTarget::Drives).await;
        cluster.set_fault(&[4, 5, 6], None);
        sleep(Duration::from_secs(400)).await;
        write_for(cluster, 1).await;
        daemons.stop().await;
        for (missing, is_outdated) in [(&[5, 6][..], false), (&[4], true)] {
            cluster.set_fault(missing, Some(DriveFault::Unavailable));
            let scanned = ScannedDrives::scan(&cluster.drives.drives, cluster.stripes.reader.clone(), &|_| ()).await;
            let scanned = Arc::new(scanned.unwrap());
            let ranges = Repository::new(scanned.clone(), CLUSTER, None).catalog().await.unwrap().ranges();
            assert_eq!(scanned.misses_files_after(ranges[0].last.time), is_outdated);
        }
    });
}

#[test]
fn scan_dates_unreadable_stripes_independently_of_the_writers_clock() {
    for skew_ms in [3_600_000_i64, -3_600_000] {
        run(async |cluster| {
            let now = cluster.clock.wall();
            let mut placer = cluster.placer(cluster.deps().await.client);
            placer.clock = ManualClock::at(WallTime(now.0.saturating_add_signed(skew_ms)));
            let store = DriveStore(Arc::new(placer));
            store.put("file", Bytes::from_static(b"contents")).await.unwrap();
            cluster.set_fault(&[4, 5, 6], Some(DriveFault::Unavailable));
            let scanned = ScannedDrives::scan(&cluster.drives.drives, cluster.stripes.reader.clone(), &|_| ()).await;
            let scanned = scanned.unwrap();
            assert_eq!(scanned.unreadable_stripes, 1);
            assert!(!scanned.misses_files_after(now), "a current backup is refused");
            assert!(scanned.misses_files_after(WallTime(now.0 - 400_000)), "an outdated backup is accepted");
        });
    }
}

#[test]
fn deleted_objects_are_kept_for_the_window_and_then_collected() {
    run(async |cluster| {
        let window = 2 * COLLECTION_TIME;
        let external = External::enable(cluster, window.as_secs()).await;
        change(cluster, BackupChange::SetDrives(false)).await;
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        cluster.put(BlockSize::Large, &[("a", 300 * KIB)]).await;
        shipped(cluster, BackupTarget::External).await;
        cluster.delete("a").await;
        sleep(window - Duration::from_secs(60)).await;
        assert_eq!(chunk_count(cluster), 6);
        sleep(Duration::from_secs(120)).await;
        assert_eq!(chunk_count(cluster), 0);
        daemons.stop().await;
    });
}

#[test]
fn unreachable_target_holds_garbage_and_its_last_point_is_complete() {
    run(async |cluster| {
        let external = External::enable(cluster, 0).await;
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        cluster.fill().await;
        shipped(cluster, BackupTarget::External).await;
        let (copy, objects) = (external.copy(cluster), cluster.objects.clone());
        external.files.power_off_after(0);
        for key in objects.keys() {
            cluster.delete(key).await;
        }
        sleep(COLLECTION_TIME).await;
        assert!(progress(cluster, BackupTarget::External).failure.is_some());
        daemons.stop().await;
        recover(cluster, &copy.repository, RestoreTarget::Latest).await;
        cluster.objects = objects;
        cluster.read_all().await;
    });
}

#[test]
fn hold_of_a_failing_backup_is_released_and_taken_again() {
    run(async |cluster| {
        let external = External::enable(cluster, 0).await;
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        write_for(cluster, 2).await;
        shipped(cluster, BackupTarget::Drives).await;
        cluster.set_fault(&[1, 2, 3, 4, 5, 6], Some(DriveFault::ReadOnly));
        cluster.delete(&cluster.objects.keys().next().unwrap().clone()).await;
        sleep(DRIVES_HOLD_LIMIT - Duration::from_secs(60)).await;
        assert!(matches!(
            progress(cluster, BackupTarget::Drives),
            BackupProgress { hold: Some(_), failure: Some(_), .. }
        ));
        sleep(Duration::from_secs(120)).await;
        assert_eq!(progress(cluster, BackupTarget::Drives).hold, None);
        cluster.set_fault(&[1, 2, 3, 4, 5, 6], None);
        shipped(cluster, BackupTarget::Drives).await;
        assert!(matches!(progress(cluster, BackupTarget::Drives), BackupProgress { hold: Some(_), failure: None, .. }));
        daemons.stop().await;
    });
}

#[test]
fn idle_cluster_writes_nothing_and_a_busy_one_keeps_few_files() {
    run(async |cluster| {
        let external = External::enable(cluster, 0).await;
        // The session renewals of an idle hour must fit into one log segment of the backup, as they do in production.
        let daemons = Daemons::start(cluster, &external, BackupConfig { file_bytes: 1 << 20, ..CONFIG }).await;
        write_for(cluster, 60).await;
        assert!(external.names("log-").await.len() < 20 && external.names("base-").await.len() == 1);
        sleep(3 * Duration::from_secs(3600)).await;
        let on_drives = DriveStore(Arc::new(cluster.placer(cluster.client.clone())));
        let state =
            async || (external.files.changes(), on_drives.list().await.unwrap(), cluster.rows(), chunk_count(cluster));
        let before = state().await;
        sleep(2 * Duration::from_secs(3600)).await;
        let after = state().await;
        assert_eq!((after.0, &after.1, after.3), (before.0, &before.1, before.3));
        assert!(after.2 == before.2, "the stripe rows have changed");
        assert_eq!(before.3, 6 * before.2.len(), "no garbage is left");
        daemons.stop().await;
    });
}

#[test]
fn disabling_the_backup_on_the_drives_frees_its_space() {
    run(async |cluster| {
        let external = External::enable(cluster, 0).await;
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        shipped(cluster, BackupTarget::Drives).await;
        assert!(chunk_count(cluster) > 0);
        change(cluster, BackupChange::SetDrives(false)).await;
        sleep(COLLECTION_TIME).await;
        assert_eq!(chunk_count(cluster), 0);
        daemons.stop().await;
    });
}

#[test]
fn any_damaged_or_missing_file_is_refused() {
    run(async |cluster| {
        let external = External::enable(cluster, 0).await;
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        write_for(cluster, 20).await;
        daemons.stop().await;
        assert_eq!(external.repository.verify(&|_| ()).await.unwrap().problems, [""; 0]);
        let names =
            [external.names("base-").await, external.names("run-").await, external.names("log-").await].concat();
        for name in &names {
            let (copy, contents) = (external.copy(cluster), external.store.get(name).await.unwrap());
            copy.store.put(name, contents.slice(..contents.len() - 1)).await.unwrap();
            assert!(try_restore(&copy.repository, RestoreTarget::Latest).await.is_err(), "{name}");
            assert!(copy.repository.verify(&|_| ()).await.unwrap().problems[0].contains(name), "{name}");
            copy.store.delete(std::slice::from_ref(name)).await.unwrap();
            // Only the loss of the newest segment goes unnoticed: the backup then looks as if it had ended earlier.
            assert_eq!(
                try_restore(&copy.repository, RestoreTarget::Latest).await.is_ok(),
                Some(name) == names.last(),
                "{name}"
            );
        }
    });
}

#[test]
fn lost_files_and_a_purged_log_are_replaced() {
    run(async |cluster| {
        let external = External::enable(cluster, 0).await;
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        write_for(cluster, 20).await;
        external.store.delete(&external.names("run-").await[..1]).await.unwrap();
        sleep(COLLECTION_TIME).await;
        assert_eq!(external.repository.verify(&|_| ()).await.unwrap().problems, [""; 0]);
        daemons.stop().await;
        cluster.fill().await;
        cluster.node.request_checkpoint();
        sleep(CONFIG.interval).await;
        assert!(cluster.node.first_log_index() > progress(cluster, BackupTarget::External).last.unwrap().index);
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        shipped(cluster, BackupTarget::External).await;
        daemons.stop().await;
        recover(cluster, &external.repository, RestoreTarget::Latest).await;
        cluster.read_all().await;
    });
}

#[test]
fn forged_or_damaged_end_of_the_log_is_written_again() {
    run(async |cluster| {
        let external = External::enable(cluster, 3600).await;
        let daemons = Daemons::start(cluster, &external, BackupConfig::default()).await;
        write_for(cluster, 3).await;
        daemons.stop().await;
        let forged = "log-000000000000000-000000000000001-000000099999999-1700000000000".to_owned();
        for name in [external.names("log-").await.pop().unwrap(), forged] {
            external.store.put(&name, Bytes::new()).await.unwrap();
        }
        let daemons = Daemons::start(cluster, &external, BackupConfig::default()).await;
        write_for(cluster, 2).await;
        daemons.stop().await;
        assert_eq!(external.repository.verify(&|_| ()).await.unwrap().problems, [""; 0]);
        recover(cluster, &external.repository, RestoreTarget::Latest).await;
        cluster.read_all().await;
    });
}

/// The second cluster has the same id and first entries, as if all drives had been reverted to a snapshot.
#[test]
fn reverted_cluster_stops_until_a_change_of_owner_and_keeps_the_old_timeline() {
    for later_writes in [0, 30] {
        let mut saved = None;
        run(async |cluster| {
            let external = External::enable(cluster, 0).await;
            let daemons = Daemons::start(cluster, &external, BackupConfig::default()).await;
            write_for(cluster, 3).await;
            daemons.stop().await;
            saved = Some(external.files.snapshot());
        });
        run(async |cluster| {
            External::enable(cluster, 0).await;
            let external = External::on(cluster, FaultyFs::from_snapshot(5, FaultPlan::default(), saved.unwrap()));
            for number in 0..later_writes {
                cluster.put(BlockSize::Small, &[(&format!("other-{number}"), KIB)]).await;
            }
            let (old_log, timeline) = (external.names("log-").await, LogIndex(1000));
            let daemons = Daemons::start(cluster, &external, CONFIG).await;
            sleep(COLLECTION_TIME).await;
            let row = BackupRow::of(&cluster.client.read_stale(), BackupTarget::External).unwrap();
            assert!(row.progress.is_displaced() && external.names("log-").await == old_log, "{row:?}");
            change(cluster, BackupChange::TakeOver { configured: row.configured, timeline }).await;
            write_for(cluster, 20).await;
            daemons.stop().await;
            assert!(external.names("log-").await.starts_with(&old_log));
            let catalog = external.repository.catalog().await.unwrap();
            assert!(matches!(catalog.ranges()[..], [old, new] if old.timeline < new.timeline), "{catalog:?}");
            let point = external.repository.restore_point(catalog.choose(timeline).unwrap(), RestoreTarget::Latest);
            cluster.recover(&point.await.unwrap(), RestoreTarget::Latest).await.unwrap();
            cluster.read_all().await;
        });
    }
}

#[test]
fn owner_deletes_nothing_while_a_rival_is_marked() {
    run(async |cluster| {
        let external = External::enable(cluster, 0).await;
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        write_for(cluster, 2).await;
        external.store.put("owner-000000000000000-rival-000000000000020", Bytes::new()).await.unwrap();
        let shared = external.names("log-").await;
        write_for(cluster, 20).await;
        assert!(external.names("log-").await.starts_with(&shared));
        external.repository.dismiss_rivals(&external.repository.ownership().await.unwrap()).await.unwrap();
        write_for(cluster, 2).await;
        assert!(!external.names("log-").await.contains(&shared[0]));
        daemons.stop().await;
    });
}

#[test]
fn verify_finds_a_missing_segment_before_the_newest_base() {
    run(async |cluster| {
        let external = External::enable(cluster, 3600).await;
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        write_for(cluster, 20).await;
        daemons.stop().await;
        let log = external.names("log-").await;
        external.store.delete(&log[1..2]).await.unwrap();
        let problems = external.repository.verify(&|_| ()).await.unwrap().problems;
        assert!(matches!(&problems[..], [gap] if gap.contains(&log[2])), "{problems:?}");
    });
}

#[test]
fn low_space_shortens_the_window_visibly_until_it_has_passed() {
    run(async |cluster| {
        let external = External::enable(cluster, 600).await;
        // Run no repair daemon, because it would reset `set_reclaim_urgent`.
        let client = cluster.deps().await.client;
        client.propose(vec![Operation::TakeLease { lease: Lease::Repair, session: client.session() }]).await.unwrap();
        let daemon = backup_daemon(cluster, client.clone(), &external, BackupConfig::default());
        let mut shortened = Vec::new();
        for is_urgent in [false, true, false] {
            client.set_reclaim_urgent(is_urgent);
            write_for(cluster, 3).await;
            shortened.push(progress(cluster, BackupTarget::External).shortened_to);
        }
        let catalog = external.repository.catalog().await.unwrap();
        let hold = external.repository.restore_point(catalog, RestoreTarget::Latest).await.unwrap().hold();
        assert!(matches!(shortened[..], [None, Some(_), Some(index)] if hold == Some(index)), "{shortened:?} {hold:?}");
        sleep(Duration::from_secs(660)).await;
        assert_eq!(progress(cluster, BackupTarget::External).shortened_to, None);
        daemon.stop().await;
    });
}

#[test]
fn stuck_backup_releases_its_hold_when_space_is_needed() {
    run(async |cluster| {
        let external = External::enable(cluster, 0).await;
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        write_for(cluster, 2).await;
        daemons.stop().await;
        // Run no repair daemon, because it would reset `set_reclaim_urgent`.
        let client = cluster.deps().await.client;
        let lease = Operation::TakeLease { lease: Lease::Repair, session: client.session() };
        assert_eq!(client.propose(vec![lease]).await.unwrap(), [Outcome::Done]);
        cluster.set_fault(&[1, 2, 3, 4, 5, 6], Some(DriveFault::HoldingReads));
        let daemon = backup_daemon(cluster, client.clone(), &external, CONFIG);
        sleep(3 * CONFIG.interval).await;
        assert!(progress(cluster, BackupTarget::Drives).hold.is_some());
        client.set_reclaim_urgent(true);
        sleep(Duration::from_secs(2)).await;
        assert_eq!(progress(cluster, BackupTarget::Drives).hold, None);
        daemon.stop().await;
    });
}

#[test]
fn power_failure_of_the_target_at_any_step_keeps_what_was_reported() {
    for steps in (0..400).step_by(23) {
        run(async |cluster| {
            let external = External::enable(cluster, 0).await;
            let daemons = Daemons::start(cluster, &external, CONFIG).await;
            shipped(cluster, BackupTarget::External).await;
            external.files.power_off_after(steps);
            while progress(cluster, BackupTarget::External).failure.is_none() {
                write_for(cluster, 1).await;
            }
            daemons.stop().await;
            external.files.crash();
            let restored = try_restore(&external.copy(cluster).repository, RestoreTarget::Latest).await.unwrap();
            assert!(restored.point().index >= progress(cluster, BackupTarget::External).last.unwrap().index, "{steps}");
        });
    }
}

#[test]
fn old_history_stays_restorable_until_the_recovery_is_finished() {
    run(async |cluster| {
        let external = External::enable(cluster, 3600).await;
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        write_for(cluster, 3).await;
        let (early, early_objects) = (cluster.client.applied_index(), cluster.objects.clone());
        write_for(cluster, 3).await;
        daemons.stop().await;
        let (late, late_objects) =
            (progress(cluster, BackupTarget::External).last.unwrap().index, cluster.objects.clone());
        recover(cluster, &external.repository, RestoreTarget::Index(early)).await;
        cluster.objects = early_objects;
        let daemons = Daemons::start(cluster, &external, CONFIG).await;
        write_for(cluster, 20).await;
        sleep(Duration::from_secs(3600) + COLLECTION_TIME).await;
        daemons.stop().await;
        let generation = RecoveryRow::unfinished(&cluster.client.read_stale()).unwrap().unwrap().generation;
        let on_drives = scan(cluster).await.catalog().await.unwrap().ranges();
        assert!(matches!(on_drives[..], [old, .., new] if old.timeline.0 == 0 && new.last.index > generation));
        assert_eq!(try_restore(&external.repository, RestoreTarget::Latest).await.unwrap().point().index, late);
        recover(cluster, &external.repository, RestoreTarget::Index(late)).await;
        cluster.objects = late_objects;
        cluster.read_all().await;
    });
}

pub async fn put_empty_objects(cluster: &TestCluster, numbers: impl Iterator<Item = u64>) {
    let put = |number: u64| Operation::PutObject {
        bucket: cluster.bucket,
        key: ObjectKey::new(&blake3::hash(&number.to_be_bytes()).to_hex()[..32]).unwrap(),
        attributes: attributes(&Bytes::new()),
        content: NewContent::Extents(Vec::new()),
        conditions: Conditions::default(),
        session: cluster.client.session(),
    };
    for batch in numbers.map(put).collect::<Vec<_>>().chunks(1000) {
        assert!(
            cluster.client.propose(batch.to_vec()).await.unwrap().iter().all(|it| matches!(it, Outcome::Put { .. }))
        );
    }
}

/// With `CAIRN_LONG=1` and `--nocapture`, this prints the sizes and times.
#[test]
fn backup_copies_only_what_changed() {
    let sizes: &[u64] =
        if std::env::var_os("CAIRN_LONG").is_some() { &[250_000, 500_000, 1_000_000] } else { &[20_000] };
    for &objects in sizes {
        run(async |cluster| {
            let external = External::enable(cluster, 86_400).await;
            put_empty_objects(cluster, 0..objects).await;
            cluster.node.request_checkpoint();
            sleep(CONFIG.interval).await;
            let daemons = Daemons::start(cluster, &external, BackupConfig::default()).await;
            shipped(cluster, BackupTarget::External).await;
            let full = external.repository.catalog().await.unwrap().bytes();
            put_empty_objects(cluster, (0..objects).step_by(100)).await;
            shipped(cluster, BackupTarget::External).await;
            let added = external.repository.catalog().await.unwrap().bytes() - full;
            daemons.stop().await;
            let started = std::time::Instant::now();
            let restored = try_restore(&external.repository, RestoreTarget::Latest).await.unwrap();
            println!(
                "{objects} objects: {full} bytes, {added} more after 1 % changed; restored in {:?}",
                started.elapsed()
            );
            assert!(added * 20 < full && restored.point().index > LogIndex(objects / 1000), "{added} of {full}");
        });
    }
}
