//! Corrupt chunks are rebuilt whichever node finds them, and are tracked until then.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_core::FaultReporter;
use cairn_core::{ChunkError, ChunkName, ChunkStore as _, DriveId, NodeId, StripeId};
use cairn_placement::BlockSize;
use cairn_repair::execute::worker::rewrite::{RewriteReport, RewriteTask};
use cairn_repair::execute::worker::{BatchReport, MoveTask};
use cairn_repair::scan::damage::{DamageReport, DamageSet, ReportKind};
use cairn_repair::status::jobs::Amount;
use cairn_repair::throttle::peers::WorkerError;
use cairn_repair::{
    DamageReporter, FaultQueue, Leadership, NodeLiveness, RepairConfig, RepairDaemon, RepairPeers, ReportingDeps,
};
use cairn_state_machine::operation::RepairCommand;
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::rows::topology::DriveState;
use cairn_test_support::memory_drives::DriveFault;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::cluster::{Daemon, NODE, TestCluster, run};
use crate::settings::order;

/// Fake peers: the leader's damage table, if it is reachable, and the nodes that are unreachable.
#[derive(Debug, Default)]
struct FakePeers(Mutex<Option<Arc<DamageSet>>>, Vec<NodeId>);

impl RepairPeers for FakePeers {
    fn poll(&self, _: bool) -> BoxFuture<'_, (bool, Amount)> {
        async { Default::default() }.boxed()
    }

    fn report_damage<'a>(&'a self, leader: NodeId, damaged: &'a [DamageReport]) -> BoxFuture<'a, bool> {
        assert_eq!(leader, NODE);
        let note = |leader: &Arc<DamageSet>| damaged.iter().all(|report| leader.record(*report));
        async move { self.0.lock().unwrap().as_ref().is_some_and(note) }.boxed()
    }

    fn move_chunks<'a>(&'a self, _: NodeId, _: &'a [MoveTask]) -> BoxFuture<'a, Result<BatchReport, WorkerError>> {
        async { Err(WorkerError::RunLocally) }.boxed()
    }

    fn rewrite<'a>(&'a self, _: NodeId, _: &'a RewriteTask) -> BoxFuture<'a, Result<RewriteReport, WorkerError>> {
        async { Err(WorkerError::RunLocally) }.boxed()
    }

    fn is_reachable(&self, node: NodeId) -> BoxFuture<'_, bool> {
        let reached = !self.1.contains(&node);
        async move { reached }.boxed()
    }
}

async fn daemon(cluster: &TestCluster, peers: Option<Arc<FakePeers>>) -> (Daemon, Arc<FaultQueue>, Arc<DamageSet>) {
    let mut deps = cluster.deps().await;
    deps.peers = peers.map(|peers| peers as Arc<dyn RepairPeers>);
    let (status, config) = (deps.status.clone(), RepairConfig::for_dev());
    let reporting = ReportingDeps {
        client: cluster.client.clone(),
        drives: deps.drives.clone(),
        faults: deps.faults.clone(),
        damage: deps.damage.clone(),
        jobs: status.jobs().clone(),
        clock: deps.clock.clone(),
        peers: deps.peers.clone(),
    };
    let (faults, damage) = (deps.faults.clone(), deps.damage.clone());
    // The tasks end with the runtime.
    DamageReporter::start(reporting, config.retry_delay);
    (Daemon { status, daemon: RepairDaemon::start(deps, config) }, faults, damage)
}

fn corrupt_chunk(cluster: &TestCluster, faults: &FaultQueue) -> (StripeId, PlacedChunk) {
    let (stripe, row) = cluster.rows().pop_first().unwrap();
    let (chunk, drive) = (row.chunk(stripe, 0).unwrap(), row.positions[0].drive);
    assert!(cluster.drives.drive(drive).damage(chunk, 0));
    faults.report(stripe, 0, drive, &ChunkError::Damaged { chunk, drive, reason: "block 0".to_owned() });
    (stripe, row.positions[0])
}

async fn rebuilt(cluster: &TestCluster, (stripe, corrupt): (StripeId, PlacedChunk), within: Duration) -> bool {
    let other = async {
        while cluster.rows()[&stripe].positions[0] == corrupt {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(within, other).await.is_ok()
}

const SOON: Duration = Duration::from_secs(30);

#[test]
fn damage_found_by_follower_is_rebuilt_by_leader() {
    run(async |cluster| {
        cluster.fill().await;
        let (leader, _, damage) = daemon(cluster, None).await;
        cluster.until(&leader, "the first scan", |_, found| found.stripes_degraded == 0).await;
        let peers = Arc::new(FakePeers::default());
        let (other, readers, _) = daemon(cluster, Some(peers.clone())).await;
        let corrupt = corrupt_chunk(cluster, &readers);
        assert!(!rebuilt(cluster, corrupt, SOON).await, "the leader is unreachable");
        *peers.0.lock().unwrap() = Some(damage);
        assert!(rebuilt(cluster, corrupt, SOON).await, "{:?}", leader.status);
        assert!(matches!(other.status.leadership(), Leadership::Following(_)));
        cluster.read_all().await;
        other.daemon.stop().await;
        leader.daemon.stop().await;
    });
}

#[test]
fn damage_survives_leader_change() {
    run(async |cluster| {
        cluster.fill().await;
        // The leader records the damage but stops before repairing it.
        order(cluster, RepairCommand::Pause(true)).await;
        let (leader, _, damage) = daemon(cluster, None).await;
        cluster.until(&leader, "the first scan", |_, found| found.stripes_degraded == 0).await;
        let (other, readers, _) =
            daemon(cluster, Some(Arc::new(FakePeers(Mutex::new(Some(damage)), Vec::new())))).await;
        let corrupt = corrupt_chunk(cluster, &readers);
        cluster.until(&leader, "the leader has the report", |_, found| found.stripes_degraded == 1).await;
        leader.daemon.stop().await;
        order(cluster, RepairCommand::Pause(false)).await;
        assert!(rebuilt(cluster, corrupt, SOON).await, "{:?}", other.status);
        cluster.read_all().await;
        other.daemon.stop().await;
    });
}

#[test]
fn damage_found_while_paused_is_rebuilt_after_resume() {
    run(async |cluster| {
        cluster.fill().await;
        order(cluster, RepairCommand::Pause(true)).await;
        let (daemon, readers, _) = daemon(cluster, None).await;
        let corrupt = corrupt_chunk(cluster, &readers);
        assert!(!rebuilt(cluster, corrupt, 4 * SOON).await);
        assert_eq!(daemon.status.redundancy().stripes_degraded, 1, "the stripe stays reported as degraded");
        order(cluster, RepairCommand::Pause(false)).await;
        assert!(rebuilt(cluster, corrupt, SOON).await, "{:?}", daemon.status);
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn only_missing_or_corrupt_chunks_count_as_damage() {
    run(async |cluster| {
        cluster.put(BlockSize::Large, &[("large", 900_000)]).await;
        order(cluster, RepairCommand::Pause(true)).await;
        let (daemon, readers, damage) = daemon(cluster, None).await;
        let (stripe, row) = cluster.rows().pop_first().unwrap();
        let at = |position: u8| (row.positions[usize::from(position)].drive, row.chunk(stripe, position).unwrap());
        assert!(cluster.drives.drive(at(0).0).damage(at(0).1, 0) && cluster.drives.drive(at(1).0).lose(at(1).1));
        cluster.set_fault(&[at(2).0.0], Some(DriveFault::Unavailable));
        cluster.set_fault(&[at(3).0.0], Some(DriveFault::Busy));
        for position in 0..5 {
            let (drive, chunk) = at(position);
            readers.report(stripe, position, drive, &ChunkError::NotFound(chunk, drive));
        }
        let known = async |cluster: &TestCluster| {
            let view = cluster.client.read().await.unwrap();
            damage
                .retain_referenced(&view, view.index())
                .unwrap()
                .into_iter()
                .map(|chunk| chunk.position)
                .collect::<Vec<_>>()
        };
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(known(cluster).await, [0, 1]);
        assert_eq!(readers.waiting(), 2, "the verdict must still count the reports that could not be checked");
        // The reports for positions 2 and 3 are checked once their drives respond again. Hide chunk 2 first, so that its report
        // is confirmed.
        let (drive, chunk) = (cluster.drives.drive(at(2).0), at(2).1);
        let hidden = ChunkName { position: 9, ..chunk };
        assert!(drive.misdirect(chunk, hidden) && drive.lose(chunk));
        cluster.set_fault(&[at(2).0.0, at(3).0.0], None);
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!((known(cluster).await, readers.waiting()), (vec![0, 1, 2], 0));
        // A chunk that reappears at once is cleared within a minute, and one that reappears later within ten minutes.
        assert!(drive.misdirect(hidden, chunk));
        tokio::time::sleep(Duration::from_secs(65)).await;
        assert_eq!(known(cluster).await, [0, 1]);
        assert!(drive.lose(chunk));
        readers.report(stripe, 2, at(2).0, &ChunkError::NotFound(chunk, at(2).0));
        tokio::time::sleep(Duration::from_secs(200)).await;
        assert_eq!(known(cluster).await, [0, 1, 2]);
        assert!(drive.misdirect(hidden, chunk));
        tokio::time::sleep(Duration::from_secs(600)).await;
        assert_eq!(known(cluster).await, [0, 1]);
        order(cluster, RepairCommand::Pause(false)).await;
        cluster.until(&daemon, "full redundancy", |_, found| found.stripes_degraded == 0).await;
        assert!(known(cluster).await.is_empty());
        cluster.read_all().await;
        daemon.daemon.stop().await;
    });
}

/// The chunks of one drive, ordered by stripe.
fn chunks_on(cluster: &TestCluster, drive: DriveId) -> Vec<ChunkName> {
    let on_drive = |(stripe, row): (StripeId, StripeRow)| {
        let position = row.positions.iter().position(|placed| placed.drive == drive)?;
        row.chunk(stripe, u8::try_from(position).unwrap())
    };
    cluster.rows().into_iter().filter_map(on_drive).collect()
}

fn report(faults: &FaultQueue, drive: DriveId, chunk: ChunkName) {
    faults.report(chunk.stripe, chunk.position, drive, &ChunkError::NotFound(chunk, drive));
}

/// Pauses repair, and damages all chunks of a drive that then has `fault`. Such a fault affects only the search for bad blocks.
async fn failing_drive(cluster: &mut TestCluster, drive: DriveId, fault: DriveFault) -> Vec<ChunkName> {
    cluster.fill().await;
    order(cluster, RepairCommand::Pause(true)).await;
    let chunks = chunks_on(cluster, drive);
    assert!(chunks.len() >= 8 && chunks.iter().all(|&chunk| cluster.drives.drive(drive).damage(chunk, 0)));
    cluster.set_fault(&[drive.0], Some(fault));
    chunks
}

const MINUTE: Duration = Duration::from_secs(60);

/// A survey reads a damaged chunk block by block, so each one takes longer than a round, and all of them about twenty minutes.
const SLOW: DriveFault = DriveFault::Slow(Duration::from_secs(15));

#[test]
fn repeated_reports_do_not_starve_others_on_a_slow_drive() {
    run(async |cluster| {
        let chunks = failing_drive(cluster, DriveId(2), SLOW).await;
        let (daemon, readers, damage) = daemon(cluster, None).await;
        chunks.iter().for_each(|&chunk| report(&readers, DriveId(2), chunk));
        for _ in 0..120 {
            report(&readers, DriveId(2), chunks[0]);
            tokio::time::sleep(MINUTE).await;
        }
        assert_eq!(damage.snapshot().into_values().flatten().count(), chunks.len());
        daemon.daemon.stop().await;
    });
}

#[test]
fn known_damage_does_not_delay_a_new_report_on_a_slow_drive() {
    run(async |cluster| {
        let mut chunks = failing_drive(cluster, DriveId(2), SLOW).await;
        let (daemon, readers, damage) = daemon(cluster, None).await;
        let new = chunks.pop().unwrap();
        for chunk in chunks {
            damage.record(DamageReport::new(chunk, None));
        }
        tokio::time::sleep(3 * MINUTE).await;
        report(&readers, DriveId(2), new);
        tokio::time::sleep(5 * MINUTE).await;
        assert!(damage.snapshot().contains_key(&new));
        // The known damage is not starved either, although the new chunk is reported again and again.
        for _ in 0..120 {
            report(&readers, DriveId(2), new);
            tokio::time::sleep(MINUTE).await;
        }
        assert!(damage.snapshot().values().all(Option::is_some), "some bad blocks were not located");
        daemon.daemon.stop().await;
    });
}

/// Makes a chunk unreadable for ten seconds, and expects its damage to be cleared within two minutes.
async fn brief_damage_is_cleared(cluster: &TestCluster, readers: &FaultQueue, damage: &DamageSet) {
    let (drive, chunk) = (cluster.drives.drive(DriveId(2)), chunks_on(cluster, DriveId(2))[0]);
    let hidden = ChunkName { position: 9, ..chunk };
    assert!(drive.misdirect(chunk, hidden) && drive.lose(chunk));
    report(readers, DriveId(2), chunk);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(damage.snapshot().contains_key(&chunk));
    assert!(drive.misdirect(hidden, chunk) && drive.lose(hidden));
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert!(!damage.snapshot().contains_key(&chunk));
}

#[test]
fn hung_drive_delays_no_check_on_other_drives() {
    run(async |cluster| {
        let chunks = failing_drive(cluster, DriveId(3), DriveFault::HoldingReads).await;
        let (daemon, readers, damage) = daemon(cluster, None).await;
        chunks.into_iter().for_each(|chunk| report(&readers, DriveId(3), chunk));
        tokio::time::sleep(MINUTE).await;
        brief_damage_is_cleared(cluster, &readers, &damage).await;
        cluster.set_fault(&[3], None);
        daemon.daemon.stop().await;
    });
}

#[test]
fn damage_found_just_before_a_periodic_check_is_checked_again_early() {
    run(async |cluster| {
        cluster.fill().await;
        order(cluster, RepairCommand::Pause(true)).await;
        let (daemon, readers, damage) = daemon(cluster, None).await;
        tokio::time::sleep(Duration::from_secs(595)).await;
        brief_damage_is_cleared(cluster, &readers, &damage).await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn reports_are_answered_before_the_search_for_bad_blocks() {
    run(async |cluster| {
        let chunks = failing_drive(cluster, DriveId(2), DriveFault::HoldingReads).await;
        let (daemon, readers, damage) = daemon(cluster, None).await;
        chunks.iter().for_each(|&chunk| report(&readers, DriveId(2), chunk));
        tokio::time::sleep(MINUTE).await;
        assert_eq!((readers.waiting(), damage.snapshot()), (0, chunks.iter().map(|&chunk| (chunk, None)).collect()));
        // A report that waits behind the hung survey ends when its chunk is deleted.
        report(&readers, DriveId(2), *chunks.last().unwrap());
        tokio::time::sleep(MINUTE).await;
        assert_eq!(readers.waiting(), 1);
        cluster.delete("large-2").await;
        tokio::time::sleep(MINUTE).await;
        assert_eq!(readers.waiting(), 0);
        cluster.set_fault(&[2], None);
        daemon.daemon.stop().await;
    });
}

#[test]
fn report_that_cannot_be_checked_ends_when_its_chunk_is_rebuilt() {
    run(async |cluster| {
        cluster.add_nodes(1).await;
        cluster.fill().await;
        let (daemon, readers, _) = daemon(cluster, None).await;
        cluster.set_fault(&[2], Some(DriveFault::Unavailable));
        report(&readers, DriveId(2), chunks_on(cluster, DriveId(2))[0]);
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(readers.waiting(), 1);
        cluster.set_liveness(&[2], NodeLiveness::Dead);
        cluster.until(&daemon, "the rebuild", |cluster, _| chunks_on(cluster, DriveId(2)).is_empty()).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(readers.waiting(), 0);
        daemon.daemon.stop().await;
    });
}

#[test]
fn rechecks_reach_all_of_a_large_damage_set() {
    run(async |cluster| {
        cluster.fill().await;
        order(cluster, RepairCommand::Pause(true)).await;
        let (daemon, readers, damage) = daemon(cluster, None).await;
        let mut hidden = Vec::new();
        for drive in &cluster.drives.each {
            for chunk in chunks_on(cluster, drive.drive()) {
                let other = ChunkName { position: 9, ..chunk };
                assert!(drive.misdirect(chunk, other) && drive.lose(chunk));
                report(&readers, drive.drive(), chunk);
                hidden.push((chunk, other, drive));
            }
        }
        tokio::time::sleep(5 * MINUTE).await;
        assert!(damage.snapshot().len() == hidden.len() && hidden.len() > 65, "{}", hidden.len());
        // Only the last chunk reappears, so the checks must get past a full page that stays damaged.
        hidden.sort_by_key(|(chunk, ..)| (chunk.stripe, chunk.position));
        for count in [1, hidden.len() - 1] {
            for (chunk, other, drive) in hidden.split_off(hidden.len() - count) {
                assert!(drive.misdirect(other, chunk) && drive.lose(other));
            }
            tokio::time::sleep(25 * MINUTE).await;
            assert_eq!(damage.snapshot().len(), hidden.len());
        }
        daemon.daemon.stop().await;
    });
}

#[test]
fn many_chunks_that_recover_together_are_cleared_within_minutes() {
    run(async |cluster| {
        for number in 0..120 {
            cluster.put(BlockSize::Large, &[(&format!("object-{number}"), 5000)]).await;
        }
        order(cluster, RepairCommand::Pause(true)).await;
        let (daemon, readers, damage) = daemon(cluster, None).await;
        let mut hidden = Vec::new();
        for drive in &cluster.drives.each {
            for chunk in chunks_on(cluster, drive.drive()) {
                let other = ChunkName { position: 9, ..chunk };
                assert!(drive.misdirect(chunk, other) && drive.lose(chunk));
                report(&readers, drive.drive(), chunk);
                hidden.push((chunk, other, drive));
            }
        }
        tokio::time::sleep(SOON).await;
        assert!(damage.snapshot().len() == hidden.len() && hidden.len() > 600, "{}", hidden.len());
        assert!(hidden.into_iter().all(|(chunk, other, drive)| drive.misdirect(other, chunk) && drive.lose(other)));
        tokio::time::sleep(4 * MINUTE).await;
        assert_eq!(damage.snapshot().len(), 0);
        daemon.daemon.stop().await;
    });
}

#[test]
fn request_that_arrives_during_a_survey_causes_another() {
    run(async |cluster| {
        let chunk = failing_drive(cluster, DriveId(2), SLOW).await[0];
        let (daemon, readers, damage) = daemon(cluster, None).await;
        report(&readers, DriveId(2), chunk);
        tokio::time::sleep(Duration::from_secs(10)).await;
        damage.request_survey(chunk);
        while damage.snapshot()[&chunk].is_none() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert!(!damage.is_complete());
        tokio::time::sleep(10 * MINUTE).await;
        assert!(damage.is_complete());
        daemon.daemon.stop().await;
    });
}

#[test]
fn new_report_causes_another_survey_and_a_repeated_one_does_not() {
    run(async |cluster| {
        cluster.fill().await;
        order(cluster, RepairCommand::Pause(true)).await;
        let (leader, _, damage) = daemon(cluster, None).await;
        cluster.until(&leader, "the first scan", |_, found| found.stripes_degraded == 0).await;
        let peers = Arc::new(FakePeers(Mutex::new(Some(damage.clone())), Vec::new()));
        let (other, readers, _) = daemon(cluster, Some(peers.clone())).await;
        corrupt_chunk(cluster, &readers);
        tokio::time::sleep(SOON).await;
        let [chunk] = Vec::from_iter(damage.snapshot().into_keys())[..] else { panic!("{damage:?}") };
        assert!(damage.is_complete());
        // The index of a new report can equal the known one, because the log of an idle cluster stands still.
        damage.record(DamageReport::new(chunk, damage.get(chunk).unwrap().referenced_at));
        assert!(!damage.is_complete());
        // A leader that has lost the report gets it again, marked as a repetition.
        let received = Arc::new(DamageSet::default());
        *peers.0.lock().unwrap() = Some(received.clone());
        tokio::time::sleep(11 * MINUTE).await;
        assert_eq!((received.snapshot().len(), received.get(chunk).unwrap().referenced_at), (1, None));
        damage.record(DamageReport { chunk, kind: ReportKind::Repeated });
        assert!(damage.is_complete());
        other.daemon.stop().await;
        leader.daemon.stop().await;
    });
}

#[test]
fn further_finding_is_forwarded_before_it_is_surveyed() {
    run(async |cluster| {
        let chunk = failing_drive(cluster, DriveId(2), SLOW).await[0];
        let peers = Arc::new(FakePeers(Mutex::new(Some(Arc::default())), Vec::new()));
        let (daemon, readers, damage) = daemon(cluster, Some(peers.clone())).await;
        report(&readers, DriveId(2), chunk);
        tokio::time::sleep(30 * MINUTE).await;
        assert!(damage.is_complete());
        let received = Arc::new(DamageSet::default());
        *peers.0.lock().unwrap() = Some(received.clone());
        // This is how a member records the finding of a storage-only node.
        damage.record(DamageReport::new(chunk, None));
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert!(!damage.is_complete());
        assert!(received.snapshot().len() == 1 && received.get(chunk).unwrap().referenced_at.is_some(), "{received:?}");
        daemon.daemon.stop().await;
    });
}

#[test]
fn node_without_rows_forgets_only_the_chunks_that_are_intact() {
    run(async |cluster| {
        cluster.fill().await;
        let (damage, chunks) = (DamageSet::default(), chunks_on(cluster, DriveId(2)));
        for chunk in &chunks {
            damage.record(DamageReport::new(*chunk, None));
        }
        assert!(cluster.drives.drive(DriveId(2)).damage(chunks[1], 0));
        damage.remove_intact(|| cluster.drives.each.clone()).await;
        assert_eq!(damage.snapshot().into_keys().collect::<Vec<_>>(), [chunks[1]]);
    });
}

#[test]
fn drive_unreachable_only_from_leader_is_not_lost() {
    run(async |cluster| {
        cluster.add_nodes(1).await;
        cluster.fill().await;
        let (first, ..) = daemon(cluster, Some(Arc::new(FakePeers(Mutex::default(), vec![NodeId(3)])))).await;
        cluster.until(&first, "the first scan", |_, found| found.stripes_degraded == 0).await;
        let removed = cluster.drives.drives.remove(DriveId(3)).unwrap();
        tokio::time::sleep(4 * SOON).await;
        assert_eq!(cluster.state(3), DriveState::Active, "the drive's health is unknown");
        first.daemon.stop().await;
        // Now the node is reachable but does not have the drive.
        let (next, ..) = daemon(cluster, Some(Arc::default())).await;
        cluster
            .until(&next, "rebuilt", |cluster, found| {
                found.stripes_degraded == 0 && cluster.state(3) != DriveState::Active
            })
            .await;
        cluster.drives.drives.insert(removed);
        cluster.until(&next, "back", |cluster, _| cluster.state(3) == DriveState::Active).await;
        cluster.read_all().await;
        next.daemon.stop().await;
    });
}
