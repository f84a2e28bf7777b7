//! Repair after a disaster recovery: moved data is adopted, newer objects can be salvaged, and nothing is deleted until the
//! recovery is finished.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::units::{KIB, MIB};
use cairn_core::{BucketId, ChunkName, DriveId, LogIndex, NodeId, ObjectKey, StripeId, WriteId};
use cairn_erasure::{CodingPool, Origin};
use cairn_metadata::export::Export;
use cairn_metadata::restore::RestoreTarget;
use cairn_placement::{BlockSize, PendingExtent, placement_of};
use cairn_repair::execute::remove_drive;
use cairn_repair::recovery::AdoptionReport;
use cairn_repair::recovery::assembler::{Assembled, Assembler, Fragment};
use cairn_repair::recovery::salvage::{ListedStripe, Salvager};
use cairn_state_machine::operation::{BackupChange, NewDrive, RepairCommand};
use cairn_state_machine::rows::backup::BACKUP_BUCKET;
use cairn_state_machine::rows::config::BucketConfig;
use cairn_state_machine::rows::lifecycle::{Expiration, LifecycleFilter, LifecycleRule};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::rows::topology::DriveLedgerRow;
use cairn_state_machine::rows::topology::DriveState::{Active, Draining, Lost, Removed};
use cairn_state_machine::{Operation, Outcome, Row};
use cairn_test_support::memory_drives::{DriveFault, seeded_bytes};
use tokio::time::{Instant, sleep};

use crate::cluster::{Daemon, TestCluster, run};

/// Long enough for a flush, and for garbage collection after it.
const COLLECTION_TIME: Duration = Duration::from_secs(700);

/// The state to recover. The log must not be purged before the recovery, so at most ten minutes may pass.
struct Point {
    export: Export,
    index: LogIndex,
    objects: BTreeMap<String, Bytes>,
}

impl Point {
    async fn take(cluster: &TestCluster) -> Self {
        // Wait for the next renewal of each session, which moves its write watermark past its writes so far.
        sleep(Duration::from_secs(60)).await;
        let (export, index) = (cluster.node.export(1 << 20), cluster.client.applied_index());
        Self { export, index, objects: cluster.objects.clone() }
    }

    async fn recover(self, cluster: &mut TestCluster) {
        cluster.recover(&self.export, RestoreTarget::Index(self.index)).await.unwrap();
        cluster.objects = self.objects;
    }
}

async fn propose(cluster: &TestCluster, operations: Vec<Operation>) {
    let outcomes = cluster.client.propose(operations).await.unwrap();
    assert!(outcomes.iter().all(|outcome| !matches!(outcome, Outcome::Rejected(_))), "{outcomes:?}");
}

fn stored(cluster: &TestCluster) -> BTreeSet<(DriveId, ChunkName)> {
    let drives = cluster.drives.each.iter().zip(1..);
    drives.flat_map(|(drive, id)| drive.names().into_iter().map(move |name| (DriveId(id), name))).collect()
}

fn referenced(cluster: &TestCluster) -> BTreeSet<(DriveId, ChunkName)> {
    let mut chunks = BTreeSet::new();
    for (id, row) in cluster.rows() {
        chunks.extend((0..).zip(&row.positions).map(|(at, placed)| (placed.drive, row.chunk(id, at).unwrap())));
    }
    chunks
}

/// Deletes all unreferenced chunks now, as garbage collection would do ten minutes later.
fn delete_garbage(cluster: &TestCluster) {
    for (drive, name) in &stored(cluster) - &referenced(cluster) {
        cluster.drives.drive(drive).lose(name);
    }
}

/// Waits for a complete adoption pass that satisfies `holds`, and for the scan after it.
async fn adopted(cluster: &TestCluster, daemon: &Daemon, holds: impl Fn(&AdoptionReport) -> bool) -> AdoptionReport {
    let is_done = |scanned: Option<LogIndex>| {
        daemon.status.adoption().is_some_and(|it| it.completed_at.is_some() && it.completed_at <= scanned && holds(&it))
    };
    cluster.until(daemon, "an adoption pass", |_, scan| is_done(scan.as_of_index)).await;
    daemon.status.adoption().unwrap()
}

async fn finish(cluster: &TestCluster, report: &AdoptionReport) {
    let generation = RecoveryRow::get(&cluster.client.read_stale(), &()).unwrap().unwrap().generation;
    let sessions = report.quarantine.sessions.iter();
    let purges =
        sessions.map(|(&session, found)| Operation::PurgeQuarantine(WriteId { session, counter: found.last_counter }));
    propose(cluster, purges.chain([Operation::FinishRecovery(generation)]).collect()).await;
}

fn pending(bucket: BucketId, key: &str, offset: u64, data: Bytes, origin: Option<Origin>) -> PendingExtent {
    PendingExtent {
        id: None,
        bucket,
        key: ObjectKey::new(key).unwrap(),
        part: None,
        offset,
        data,
        cipher: None,
        origin,
        frames: None,
    }
}

/// Writes a file of the backup on the drives, as a repair session does.
async fn put_backup_file(cluster: &TestCluster, name: &str) -> StripeId {
    let placer = cluster.placer(cluster.node.client(SessionKind::Repair).await.unwrap());
    let file = [pending(BACKUP_BUCKET, name, 0, seeded_bytes(99, 5000), None)];
    let placed = placer.place(ProfileId::STANDARD, BlockSize::Small, &file).await.unwrap();
    let put = placed.extents().map(|extent| Operation::Backup(BackupChange::PutFile(name.into(), extent))).collect();
    let stripe = placed.stripe();
    assert_eq!(placer.commit(&mut [placed], put).await.unwrap(), [Outcome::Done]);
    placer.client.clone().close().await;
    stripe
}

/// Leaves four stripes of which only a fifth is live.
async fn write_sparse_stripes(cluster: &mut TestCluster) {
    for stripe in 0..4 {
        let names: Vec<String> = (0..10).map(|n| format!("{stripe}/{n}")).collect();
        let named: Vec<(&str, u64)> = names.iter().map(|name| (name.as_str(), 16 * KIB)).collect();
        cluster.put(BlockSize::Small, &named).await;
        for name in &names[2..] {
            cluster.delete(name).await;
        }
    }
}

#[test]
fn moved_chunks_are_adopted_when_fewer_than_k_originals_remain() {
    run(async |cluster| {
        cluster.fill().await;
        let point = Point::take(cluster).await;
        cluster.add_nodes(3).await;
        let daemon = cluster.daemon().await;
        cluster.set_drive_state(&[2, 3, 4], Active, Draining).await;
        cluster.until(&daemon, "the drain", |cluster, _| (2..=4).all(|drive| cluster.state(drive) == Removed)).await;
        daemon.daemon.stop().await;
        // The drained drives are detached, and the new nodes have not joined yet.
        for drive in [2, 3, 4, 7, 8, 9] {
            cluster.drives.drives.remove(DriveId(drive));
        }
        point.recover(cluster).await;
        let (stripes, daemon) = (cluster.rows().len() as u64, cluster.daemon().await);
        let report = adopted(cluster, &daemon, |_| true).await;
        assert!(report.listed.iter().eq(&[1, 5, 6].map(DriveId)), "{report:?}");
        assert_eq!((report.adopted.chunks, daemon.status.redundancy().stripes_unreachable), (0, stripes));

        let joins = [7, 8, 9].map(|number| {
            cluster.drives.drives.insert(cluster.drives.drive(DriveId(number)).clone());
            let drives = vec![NewDrive { id: DriveId(number), weight: 1, label: String::new() }];
            Operation::RegisterNode { node: NodeId(number), zone: String::new(), drives }
        });
        propose(cluster, joins.into()).await;
        let report = adopted(cluster, &daemon, |report| report.listed.len() == 6).await;
        assert_eq!(
            (report.adopted.chunks, report.failures, report.unknown.copies.chunks),
            (3 * stripes, 0, 3 * stripes)
        );
        assert_eq!(daemon.status.redundancy().stripes_degraded, 0);
        cluster.read_all().await;
        let places = |chunks: BTreeSet<(DriveId, ChunkName)>| -> BTreeSet<_> {
            chunks.into_iter().map(|(drive, name)| (drive, name.stripe, name.position)).collect()
        };
        let mut sources = &stored(cluster) - &referenced(cluster);
        sources.retain(|(drive, _)| drive.0 >= 7);
        assert!(places(sources).is_subset(&places(referenced(cluster))), "each copy is on the drive of its source");
        daemon.daemon.stop().await;

        let successor = cluster.daemon().await;
        let repeated = adopted(cluster, &successor, |_| true).await;
        assert_eq!((repeated.adopted.chunks, repeated.unknown), (0, report.unknown));
        cluster.set_drive_state(&[2, 3, 4], Active, Draining).await;
        cluster
            .until(&successor, "retirement", |cluster, _| (2..=4).all(|drive| cluster.state(drive) == Removed))
            .await;
        successor.daemon.stop().await;
    });
}

#[test]
fn extents_of_compacted_stripes_are_adopted() {
    run(async |cluster| {
        write_sparse_stripes(cluster).await;
        let point = Point::take(cluster).await;
        cluster.delete("0/0").await;
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "compaction", |_, _| daemon.status.progress().stripes_compacted == 4).await;
        daemon.daemon.stop().await;
        delete_garbage(cluster);
        point.recover(cluster).await;

        propose(cluster, vec![Operation::ControlRepair(RepairCommand::Pause(true))]).await;
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "the first scan", |_, scan| scan.stripes_lost == 4).await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(daemon.status.adoption(), None, "repair is paused");
        propose(cluster, vec![Operation::ControlRepair(RepairCommand::Pause(false))]).await;
        let report = adopted(cluster, &daemon, |_| true).await;
        assert_eq!((report.adopted.extents, report.failures), (7, 0), "{report:?}");
        assert_eq!((report.unknown.copies.stripes, report.unknown.new.stripes), (1, 0));
        let lost = || daemon.status.health_report().map(|health| health.total.lost.versions);
        cluster.until(&daemon, "only the object that was deleted later is lost", |_, _| lost() == Some(1)).await;
        cluster.delete("0/0").await;
        cluster.read_all().await;
        for (id, row) in cluster.rows() {
            let entries = cluster.stripes.reader.read_toc(&placement_of(id, &row)).await.unwrap();
            assert!(entries.iter().all(|entry| entry.origin == Some(Origin::whole(false))), "rewrites keep the origin");
        }
        daemon.daemon.stop().await;
    });
}

/// Writes some of the three extents of an object, each in its own stripe. Returns the whole object.
async fn stream(cluster: &TestCluster, key: &str, extents: &[usize], is_encrypted: bool) -> Bytes {
    // For a complete, unencrypted object, make each extent so large that salvage needs several reads for it.
    let length = if extents.len() == 3 && !is_encrypted { 4 * MIB as usize + 7 } else { 1000 };
    let (body, write) = (seeded_bytes(77, 3 * length), Some(cluster.client.begin_write().id()));
    for &nth in extents {
        let (data, origin) = (
            body.slice(nth * length..(nth + 1) * length),
            Origin { is_last: nth == 2, is_encrypted, write, logical_length: None },
        );
        let extent = pending(cluster.bucket, key, (nth * length) as u64, data, Some(origin));
        cluster.stripes.place(ProfileId::STANDARD, BlockSize::Large, &[extent]).await.unwrap();
    }
    body
}

/// The complete unencrypted objects, and the keys of the incomplete ones.
async fn salvage(salvager: &Salvager) -> (BTreeMap<String, Bytes>, Vec<String>) {
    let (mut assembler, mut objects, mut cursor) = (Assembler::default(), BTreeMap::new(), None);
    loop {
        let listing = salvager.list(cursor).await.unwrap();
        for stripe in listing.stripes.into_iter().map(Arc::<ListedStripe>::new) {
            for entry in stripe.entries.iter().filter(|entry| !entry.is_encrypted()) {
                let (offset, length, payload) = (entry.object_offset, entry.length, (stripe.clone(), entry.clone()));
                let fragment = Fragment { offset, length, is_last: entry.is_last(), payload };
                let Assembled::Complete(extents) = assembler.add(entry.write_id(), fragment) else { continue };
                let mut body = Vec::new();
                for (stripe, entry) in extents {
                    while (body.len() as u64) < entry.object_offset + entry.length {
                        let at = entry.offset + body.len() as u64 - entry.object_offset;
                        let pieces = salvager.read(stripe.id, &stripe.positions, at).await.unwrap();
                        assert_eq!(pieces[0].0, at);
                        body.extend_from_slice(&pieces[0].1);
                    }
                }
                objects.insert(entry.key.as_str().to_owned(), body.into());
            }
        }
        cursor = listing.next;
        if cursor.is_none() {
            return (objects, assembler.into_incomplete().map(|(_, entry)| entry.key.as_str().to_owned()).collect());
        }
    }
}

#[test]
fn only_complete_objects_from_after_the_recovered_point_are_salvaged() {
    run(async |cluster| {
        write_sparse_stripes(cluster).await;
        let point = Point::take(cluster).await;
        // Compaction moves "new" and "../new" into a stripe with the older objects. Their original stripe also stays on the
        // drives.
        cluster.put(BlockSize::Small, &[("new", 100), ("deleted", 60 * KIB), ("../new", 7000)]).await;
        let deleted = cluster.objects["deleted"].clone();
        cluster.delete("deleted").await;
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "compaction", |_, _| daemon.status.progress().stripes_compacted == 5).await;
        daemon.daemon.stop().await;
        let mut expected = cluster.objects.clone();
        expected.retain(|key, _| !point.objects.contains_key(key));
        expected.insert("deleted".into(), deleted);
        expected.insert("large".into(), stream(cluster, "large", &[2, 0, 1], false).await);
        stream(cluster, "gap", &[0, 2], false).await;
        stream(cluster, "unfinished", &[0, 1], false).await;
        stream(cluster, "secret", &[0, 1, 2], true).await;
        put_backup_file(cluster, "log").await;
        point.recover(cluster).await;
        cluster.put(BlockSize::Small, &[("after the recovery", 100)]).await;

        let salvager = Salvager::new(cluster.client.clone(), cluster.drives.drives.clone(), CodingPool::inline());
        let (objects, incomplete) = salvage(&salvager).await;
        assert!(objects.keys().eq(expected.keys()), "{:?}", objects.keys());
        assert!(objects == expected);
        assert_eq!(incomplete, ["gap", "unfinished"]);
        for (id, row) in cluster.rows() {
            let pieces = salvager.read(id, &placement_of(id, &row).positions, 0).await.unwrap();
            assert!(pieces.is_empty(), "the objects in buckets cannot be read this way");
        }
        let daemon = cluster.daemon().await;
        let AdoptionReport { unknown, adopted, quarantine, .. } = adopted(cluster, &daemon, |_| true).await;
        assert_eq!((unknown.complete_objects, unknown.encrypted_objects, unknown.incomplete_objects), (4, 1, 2));
        assert_eq!((unknown.new.stripes, unknown.backup.stripes, unknown.unreadable.stripes), (12, 1, 0));
        assert_eq!((quarantine.chunks(), adopted.extents), (13 * 6, 0), "the older stripes are still readable");
        daemon.daemon.stop().await;
    });
}

#[test]
fn nothing_is_deleted_or_rewritten_until_the_recovery_is_finished() {
    run(async |cluster| {
        write_sparse_stripes(cluster).await;
        cluster.put(BlockSize::Large, &[("garbage", 9000)]).await;
        cluster.delete("garbage").await;
        cluster.put(BlockSize::Large, &[("expired", 9000)]).await;
        let orphan = [pending(cluster.bucket, "orphan", 0, seeded_bytes(5, 100), None)];
        cluster.stripes.place(ProfileId::STANDARD, BlockSize::Small, &orphan).await.unwrap();
        let rule = LifecycleRule {
            id: "old".to_owned(),
            enabled: true,
            filter: LifecycleFilter { prefix: Some("expired".to_owned()), ..LifecycleFilter::default() },
            expiration: Some(Expiration::Date(cairn_core::WallTime(0))),
            noncurrent: None,
            abort_uploads_days: None,
            transitions: None,
        };
        let config = BucketConfig::Lifecycle(vec![rule]);
        propose(cluster, vec![Operation::PutBucketConfig { id: cluster.bucket, config }]).await;
        let point = Point::take(cluster).await;
        cluster.put(BlockSize::Large, &[("unknown", 9000)]).await;
        point.recover(cluster).await;
        cluster.add_nodes(2).await;
        propose(cluster, vec![Operation::ControlRepair(RepairCommand::Rebalance)]).await;

        let (before, rows, daemon) = (stored(cluster), cluster.rows(), cluster.daemon().await);
        sleep(COLLECTION_TIME).await;
        assert!(stored(cluster) == before && cluster.rows() == rows);
        cluster.read_all().await;
        let report = adopted(cluster, &daemon, |_| true).await;
        assert_eq!((report.quarantine.chunks(), daemon.status.progress().failures), (6, 0));

        finish(cluster, &report).await;
        cluster.objects.remove("expired");
        let started = Instant::now();
        while cluster.rows().len() > 1 || stored(cluster) != referenced(cluster) {
            assert!(started.elapsed() < 3 * COLLECTION_TIME, "{:?}", daemon.status.progress());
            sleep(Duration::from_secs(10)).await;
        }
        assert_eq!(daemon.status.adoption(), None);
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn lost_file_of_the_old_backup_is_not_reported_as_lost_data() {
    run(async |cluster| {
        cluster.put(BlockSize::Small, &[("object", 100)]).await;
        put_backup_file(cluster, "log").await;
        let point = Point::take(cluster).await;
        propose(cluster, vec![Operation::Backup(BackupChange::RemoveFile("log".into()))]).await;
        delete_garbage(cluster);
        point.recover(cluster).await;
        let daemon = cluster.daemon().await;
        let scan = cluster.until(&daemon, "the first scan", |_, _| true).await;
        assert_eq!((cluster.rows().len(), scan.stripes, scan.stripes_lost, scan.stripes_degraded), (2, 1, 0, 0));
        daemon.daemon.stop().await;
    });
}

#[test]
fn lost_file_of_the_current_backup_is_not_reported_as_lost_data() {
    run(async |cluster| {
        put_backup_file(cluster, "log").await;
        for (drive, name) in stored(cluster) {
            cluster.drives.drive(drive).lose(name);
        }
        let daemon = cluster.daemon().await;
        let scan = cluster.until(&daemon, "the first scan", |_, _| true).await;
        assert_eq!((scan.stripes_lost, scan.backup_stripes_lost), (0, 1));
        daemon.daemon.stop().await;
    });
}

#[test]
fn backup_stripe_gets_more_parity_as_soon_as_the_drives_allow() {
    run(async |cluster| {
        propose(cluster, vec![cluster.change_standard("1+0")]).await;
        put_backup_file(cluster, "base").await;
        propose(cluster, vec![cluster.change_standard("4+2")]).await;
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "the first scan", |_, _| true).await;
        // Wait less than the delay after which other stripes are re-encoded.
        sleep(Duration::from_secs(2)).await;
        assert_eq!(cluster.geometries(), [("4+2".to_owned(), 1)].into());
        daemon.daemon.stop().await;
    });
}

#[test]
fn removal_of_a_replaced_drive_does_not_wait_for_its_garbage() {
    run(async |cluster| {
        cluster.put(BlockSize::Large, &[("garbage", 9000)]).await;
        cluster.delete("garbage").await;
        // Drive 3 is lost too, but gets no replacement, so it must not be removed.
        cluster.set_drive_state(&[3], Active, Lost).await;
        let drives = vec![NewDrive { id: DriveId(20), weight: 1, label: String::new() }];
        let lose = Operation::SetDriveState { drive: DriveId(2), from: Active, to: Lost };
        cluster.client.propose(vec![Operation::RegisterDrives { node: NodeId(2), drives }, lose]).await.unwrap();
        assert_eq!(DriveLedgerRow::get(&cluster.client.read_stale(), &DriveId(2)).unwrap().unwrap().garbage_chunks, 1);
        assert_eq!(remove_drive::remove(&cluster.client).await.unwrap(), 1);
        assert_eq!([2, 3].map(|drive| cluster.state(drive)), [Removed, Lost]);
    });
}

#[test]
fn cluster_removes_a_replaced_drive_but_not_one_that_was_lost_when_another_node_got_a_drive() {
    run(async |cluster| {
        cluster.set_fault(&[2, 3], Some(DriveFault::Unavailable));
        let drives = vec![NewDrive { id: DriveId(20), weight: 1, label: String::new() }];
        let lose = |drive| Operation::SetDriveState { drive: DriveId(drive), from: Active, to: Lost };
        propose(cluster, vec![Operation::RegisterDrives { node: NodeId(2), drives }, lose(2), lose(3)]).await;
        let daemon = cluster.daemon().await;
        sleep(Duration::from_secs(120)).await;
        assert_eq!([2, 3].map(|drive| cluster.state(drive)), [Removed, Lost]);
        daemon.daemon.stop().await;
    });
}
