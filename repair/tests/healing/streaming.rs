//! The repair stream on nodes that each have a worker: how it scales, and failures in the middle of a rebuild.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cairn_core::DriveId;
use cairn_metadata::Client;
use cairn_placement::BlockSize;
use cairn_repair::scan::damage::DamageReport;
use cairn_repair::{NodeLiveness, RepairConfig, RepairDaemon};
use cairn_state_machine::Row;
use cairn_state_machine::operation::RepairCommand;
use cairn_state_machine::rows::topology::DriveLedgerRow;
use cairn_state_machine::rows::topology::DriveState::{Active, Lost};
use cairn_test_support::memory_drives::DriveFault;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{Daemon, NODE, TestCluster, run};
use crate::network::Network;
use crate::settings::order;

/// The stripes that fit into a worker's memory, as with 160 MiB and chunks of 2 MiB.
const TASKS_IN_MEMORY: u64 = 16;

/// Grows the cluster to `nodes`, and writes 4+2 stripes until each drive has about `chunks` chunks.
async fn prepare(cluster: &mut TestCluster, nodes: u64, chunks: u64) -> Arc<Network> {
    cluster.add_nodes(nodes - 6).await;
    for number in 0..nodes * chunks / 6 {
        cluster.put(BlockSize::Large, &[(&format!("{number:05}"), 1000)]).await;
    }
    Network::new(cluster, TASKS_IN_MEMORY * (5 * chunk_bytes(cluster)).next_multiple_of(1024))
}

fn chunk_bytes(cluster: &TestCluster) -> u64 {
    cluster.rows().pop_first().unwrap().1.shape.chunk_bytes.into()
}

/// Starts a daemon on the first node. It scans only on request.
async fn daemon(cluster: &TestCluster, network: &Arc<Network>) -> (Daemon, Client) {
    let mut deps = cluster.deps().await;
    deps.worker = network.0[&NODE].1.clone();
    deps.peers = Some(network.clone());
    let (status, client) = (deps.status.clone(), deps.client.clone());
    (Daemon { status, daemon: RepairDaemon::start(deps, config()) }, client)
}

fn config() -> RepairConfig {
    let never = Duration::from_secs(86_400);
    RepairConfig { scan_interval_min: never, compact_interval: never, ..RepairConfig::for_dev() }
}

pub fn chunks_on(cluster: &TestCluster, drive: u64) -> u64 {
    DriveLedgerRow::get(&cluster.client.read_stale(), &DriveId(drive)).unwrap().unwrap().chunks
}

/// Kills a node with its worker, and returns the number of chunks lost.
pub async fn kill(cluster: &TestCluster, network: &Network, node: u64) -> u64 {
    network.machine(node).dead.cancel();
    cluster.set_fault(&[node], Some(DriveFault::Unavailable));
    cluster.set_liveness(&[node], NodeLiveness::Suspect);
    cluster.set_drive_state(&[node], Active, Lost).await;
    chunks_on(cluster, node)
}

pub async fn until(what: &str, holds: impl Fn() -> bool) {
    let poll = async {
        while !holds() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(600), poll).await.expect(what);
}

#[test]
fn twice_the_nodes_share_the_load_and_rebuild_faster() {
    let rates = [12, 24].map(|nodes| {
        let mut rate = 0.0;
        run(async |cluster| {
            let network = prepare(cluster, nodes, 400).await;
            let lost = kill(cluster, &network, 2).await;
            let (started, (leader, _)) = (Instant::now(), daemon(cluster, &network).await);
            until("the rebuild", || chunks_on(cluster, 2) == 0).await;
            rate = lost as f64 / started.elapsed().as_secs_f64();
            let machines = || (1..=nodes).filter(|node| *node != 2).map(|node| network.machine(node));
            let carried: Vec<u64> = machines().map(|machine| machine.carried.load(Relaxed)).collect();
            let (most, mean) = (*carried.iter().max().unwrap(), carried.iter().sum::<u64>() / (nodes - 1));
            let (speed, reads) = (rate * 2.0, machines().map(|it| it.reads_max.load(Relaxed)).max().unwrap());
            println!("{nodes} nodes: {lost} chunks at {speed:.0} MiB/s; busiest link {most} chunks, mean {mean}");
            assert!(most <= 2 * mean, "{carried:?}");
            assert!(reads <= 5 * TASKS_IN_MEMORY, "{reads} chunks exceed the memory budget");
            cluster.until(&leader, "full redundancy", |_, found| found.stripes_degraded == 0).await;
            let progress = leader.status.progress();
            assert_eq!((progress.positions_moved, progress.failures), (lost, 0));
            leader.daemon.stop().await;
        });
        rate
    });
    assert!(rates[1] >= 1.6 * rates[0], "{rates:?}");
}

#[test]
fn three_nodes_and_the_leader_fail_during_a_rebuild() {
    run(async |cluster| {
        let network = prepare(cluster, 12, 150).await;
        let (cluster, before) = (&*cluster, cluster.rows());
        let bytes_per_second = Some(30 * chunk_bytes(cluster));
        order(cluster, RepairCommand::Throttle { bytes_per_second, ignore_client_load: true }).await;
        let (first, session) = daemon(cluster, &network).await;
        let missing = |count: usize| {
            let on_lost = |drive: DriveId| network.machine(drive.0).dead.is_cancelled();
            let rows = cluster.rows().into_values();
            rows.filter(|row| row.positions.iter().filter(|placed| on_lost(placed.drive)).count() == count).count()
        };
        let mut lost = kill(cluster, &network, 2).await;
        until("some progress", || first.status.progress().positions_moved > 10).await;
        // With 4+2, data survives a third loss only if the stripes that already miss two chunks are rebuilt first.
        lost += kill(cluster, &network, 3).await;
        assert!(missing(2) > 20);
        until("the critical stripes", || missing(2) == 0).await;
        assert!(missing(1) > 60, "{}", missing(1));
        lost += kill(cluster, &network, 4).await;
        sleep(Duration::from_secs(2)).await;
        // The leader's session ends with batches in flight, and the workers finish them.
        session.close().await;
        first.daemon.stop().await;
        assert!(missing(1) > 0);
        let (second, _) = daemon(cluster, &network).await;
        cluster.until(&second, "full redundancy", |_, found| found.stripes_degraded == 0).await;
        let moved = first.status.progress().positions_moved + second.status.progress().positions_moved;
        assert!(moved <= lost, "{moved} moves for {lost} lost chunks");
        for (old, new) in before.values().zip(cluster.rows().values()) {
            let mut both = old.positions.iter().zip(&new.positions);
            assert!(both.all(|(old, new)| (old != new) == (2..=4).contains(&old.drive.0)), "{old:?} {new:?}");
        }
        cluster.read_all().await;
        second.daemon.stop().await;
    });
}

#[test]
fn late_and_cut_off_workers_do_not_stall_the_others() {
    run(async |cluster| {
        let network = prepare(cluster, 12, 100).await;
        network.machine(5).is_late.store(true, Relaxed);
        network.machine(6).is_cut_off.store(true, Relaxed);
        let (lost, before) = (kill(cluster, &network, 2).await, [5, 6].map(|drive| chunks_on(cluster, drive)));
        let (leader, _) = daemon(cluster, &network).await;
        sleep(Duration::from_secs(10)).await;
        let waiting = chunks_on(cluster, 2);
        assert!((1..lost / 4).contains(&waiting) && leader.status.progress().failures == 0, "{waiting} of {lost}");
        assert!(chunks_on(cluster, 6) > before[1], "the leader rebuilds what a worker cannot read");
        until("other targets", || chunks_on(cluster, 2) == 0).await;
        // Wait until the late worker has written its chunks. They are orphans, because the leader has given up on them.
        sleep(Duration::from_secs(300)).await;
        leader.daemon.wake();
        until("the orphans", || leader.status.progress().orphans_condemned == waiting).await;
        assert_eq!((chunks_on(cluster, 5), leader.status.progress().positions_moved), (before[0], lost));
        cluster.read_all().await;
        leader.daemon.stop().await;
    });
}

#[test]
fn damaged_chunk_is_rebuilt_without_a_scan() {
    run(async |cluster| {
        cluster.fill().await;
        let deps = cluster.deps().await;
        let (status, damage, faults) = (deps.status.clone(), deps.damage.clone(), deps.faults.clone());
        let leader = Daemon { status, daemon: RepairDaemon::start(deps, config()) };
        cluster.until(&leader, "the first scan", |_, found| found.stripes_degraded == 0).await;
        let ((stripe, row), passes) = (cluster.rows().pop_first().unwrap(), leader.status.progress().passes);
        for (position, placed) in (0..2).zip(&row.positions) {
            assert!(cluster.drives.drive(placed.drive).damage(row.chunk(stripe, position).unwrap(), 0));
        }
        damage.record(DamageReport::new(row.chunk(stripe, 0).unwrap(), Some(cluster.client.applied_index())));
        sleep(Duration::from_millis(100)).await;
        assert_ne!(cluster.rows()[&stripe].positions[0], row.positions[0]);
        assert!(faults.take().contains(&(stripe, 1)), "the worker reports the corrupt source");
        sleep(Duration::from_secs(30)).await;
        assert_eq!(leader.status.progress().passes, passes);
        leader.daemon.stop().await;
    });
}
