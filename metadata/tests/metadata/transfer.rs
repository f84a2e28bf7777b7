//! The cost of a snapshot transfer: its duration, and the bytes that interruptions and concurrent writes add.

use std::time::Duration;

use cairn_core::DriveId;
use cairn_lsm::RunId;
use cairn_metadata::{Client, StartMode};
use cairn_state_machine::Operation;
use cairn_state_machine::operation::NewDrive;
use cairn_state_machine::rows::session::SessionKind;
use cairn_test_support::faulty_fs::FileOperation as Disk;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, DRIVES, NetworkFaults, node_id};
use super::world::{dir, small_runs, until, value_of, within, write};

const ROWS: u64 = 4000;

/// A round trip takes 100 ms on average.
const SLOW: NetworkFaults = NetworkFaults { loss_per_mille: 0, delay_max: Duration::from_millis(100) };

async fn write_rows(client: &Client, value: u64) {
    for first in (0..ROWS).step_by(200) {
        client.propose((first..first + 200).map(|n| write(&format!("row{n:05}"), value)).collect()).await.unwrap();
    }
}

/// One voter with over a hundred runs, and no log from which a new member could catch up.
async fn load(cluster: &mut Cluster) -> Client {
    (cluster.history_bytes, cluster.sizes) = (0, small_runs());
    let client = cluster.bootstrap(1).await;
    write_rows(&client, 1).await;
    sleep(Duration::from_secs(30)).await;
    assert!(cluster.node(0).status().rows.runs > 100);
    client
}

/// Starts a new member on a slow network, without waiting for it to catch up.
async fn add_member(cluster: &mut Cluster, client: &Client) -> usize {
    let machine = cluster.add_machine();
    let drives = vec![NewDrive { id: DriveId(100 + machine as u64), weight: 1, label: String::new() }];
    client
        .propose(vec![Operation::RegisterNode { node: node_id(machine), zone: String::new(), drives }])
        .await
        .unwrap();
    cluster.machines[machine].member = client.admit(node_id(machine)).await.unwrap();
    cluster.machines[machine].start_mode = StartMode::Join;
    cluster.net.set_faults(SLOW);
    cluster.start(machine).await.unwrap();
    machine
}

async fn wait_for_half(cluster: &Cluster, machine: usize) {
    let node = cluster.node(machine);
    within(cluster.seed, "half of the runs", async {
        while node.incoming_snapshot().is_none_or(|progress| progress.runs_done <= progress.runs_total / 2) {
            sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

async fn assert_catches_up(cluster: &Cluster, machine: usize, value: u64) {
    let node = cluster.node(machine);
    within(cluster.seed, "the new member", node.ready()).await.unwrap();
    let client = node.client(SessionKind::Gateway).await.unwrap();
    let view = client.read().await.unwrap();
    assert!((0..ROWS).all(|n| value_of(&view, &format!("row{n:05}")) == Some(value)));
}

/// Waits until a machine has two copies of each current run and of the manifest, and no other file.
async fn wait_for_exact_files(cluster: &Cluster, machine: usize) {
    let node = cluster.node(machine);
    until(cluster.seed, &node, "the cleanup", |_| files(cluster, machine) == 2 * node.inner.rows.runs().len()).await;
}

fn files(cluster: &Cluster, machine: usize) -> usize {
    let files = cluster.machines[machine].files.shared();
    let entries = (0..DRIVES).flat_map(|drive| files.list(&dir(drive).join("runs")).unwrap());
    entries.filter(|entry| entry.name != "scrubbed").count()
}

/// The bytes transferred to a new member that is interrupted halfway, as a percentage of the snapshot's size.
fn percent_transferred(what: &str, voters: usize, interrupt: impl AsyncFnOnce(&mut Cluster, usize)) -> u64 {
    Cluster::run(70, async |cluster| {
        let client = load(cluster).await;
        for _ in 1..voters {
            let voter = cluster.join(&client).await;
            client.promote(cluster.machines[voter].member).await.unwrap();
        }
        let before = cluster.net.run_bytes();
        let machine = add_member(cluster, &client).await;
        wait_for_half(cluster, machine).await;
        let size = cluster.node(machine).incoming_snapshot().unwrap().bytes_total;
        let reported = cluster.node(0).status().outgoing_snapshots[&cluster.machines[machine].member];
        assert!(reported.bytes_total == size && (1..size).contains(&reported.bytes_done), "{reported:?}");
        interrupt(cluster, machine).await;
        assert_catches_up(cluster, machine, 1).await;
        wait_for_exact_files(cluster, machine).await;
        assert_eq!(cluster.node(machine).incoming_snapshot(), None);
        assert!(cluster.node(0).status().outgoing_snapshots.is_empty());
        let bytes = cluster.net.run_bytes() - before;
        println!("{what}: {bytes} bytes transferred for a snapshot of {size}");
        100 * bytes / size
    })
}

#[test]
fn parallel_transfer_hides_the_latency() {
    let [serial, parallel] = [1, 8].map(|runs_in_flight| {
        Cluster::run(71, async |cluster| {
            let client = load(cluster).await;
            cluster.runs_in_flight = runs_in_flight;
            let machine = add_member(cluster, &client).await;
            let started = Instant::now();
            until(71, &cluster.node(machine), "the snapshot", |status| status.run_index.0 > 0).await;
            started.elapsed()
        })
    });
    println!("one request at a time: {serial:?}; eight: {parallel:?}");
    assert!(parallel * 5 < serial, "{parallel:?} and {serial:?}");
}

#[test]
fn uninterrupted_transfer_fetches_each_byte_once() {
    assert_eq!(percent_transferred("no interruption", 1, async |_, _| {}), 100);
}

#[test]
fn partition_loses_only_the_runs_in_flight() {
    let percent = percent_transferred("partition", 1, async |cluster, machine| {
        cluster.net.partition(&[machine]);
        sleep(Duration::from_secs(200)).await;
        assert_eq!(cluster.node(machine).incoming_snapshot(), None, "the transfer is suspended");
        cluster.net.partition(&[]);
    });
    assert!(percent < 108, "{percent}%");
}

#[test]
fn power_failure_of_the_receiver_loses_only_the_runs_in_flight() {
    let percent = percent_transferred("power failure", 1, async |cluster, machine| {
        cluster.kill(machine).await;
        sleep(Duration::from_secs(200)).await;
        cluster.start(machine).await.unwrap();
    });
    assert!(percent < 108, "{percent}%");
}

#[test]
fn failing_drive_of_the_receiver_loses_only_the_runs_in_flight() {
    let percent = percent_transferred("failed write", 1, async |cluster, machine| {
        let files = cluster.machines[machine].files.clone();
        cluster.machines[machine].files.before_each(move |operation, path| {
            if operation == Disk::Sync && path.starts_with(dir(0).join("runs")) {
                files.fail_next(Disk::Sync, path.to_str().unwrap());
            }
        });
    });
    assert!(percent < 108, "{percent}%");
}

#[test]
fn runs_that_a_new_leader_shares_are_not_fetched_again() {
    let percent = percent_transferred("leader change", 3, async |cluster, _| {
        cluster.node(0).transfer_leadership(cluster.machines[1].member, Duration::from_secs(10)).await.unwrap();
    });
    assert!(percent < 108, "{percent}%");
}

#[test]
fn transfer_converges_while_writes_purge_the_log_past_the_offer() {
    Cluster::run(72, async |cluster| {
        let client = load(cluster).await;
        let size = cluster.node(0).status().rows.run_bytes;
        cluster.runs_in_flight = 2;
        let machine = add_member(cluster, &client).await;
        let node = cluster.node(machine);
        let writes = async {
            for value in 0..u64::MAX {
                client.propose((0..50).map(|n| write(&format!("hot{n}"), value)).collect()).await.unwrap();
                sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::select! {
            biased;
            () = assert_catches_up(cluster, machine, 1) => {}
            () = writes => unreachable!(),
        }
        let (snapshots, bytes) = (node.inner.applied.snapshots_installed(), cluster.net.run_bytes());
        println!("under writes: {bytes} bytes transferred in {snapshots} snapshots of about {size}");
        assert!(snapshots > 1, "the log was not purged during the transfer");
        // Each later snapshot costs only its manifest and the new runs. A second full transfer would exceed this bound.
        assert!(bytes < 2 * size, "{bytes} bytes for snapshots of {size}");
    });
}

#[test]
fn leader_keeps_the_offered_runs_until_the_transfer_stalls() {
    Cluster::run(73, async |cluster| {
        let client = load(cluster).await;
        let machine = add_member(cluster, &client).await;
        wait_for_half(cluster, machine).await;
        cluster.kill(machine).await;
        let leader = cluster.node(0);
        let offered: Vec<RunId> = leader.inner.rows.runs().iter().map(|run| run.id).collect();
        for value in 2..5 {
            write_rows(&client, value).await;
        }
        sleep(Duration::from_secs(300)).await;
        let is_served = |run: &RunId| leader.inner.rows.read_piece(*run, 0, 1).unwrap().is_some();
        // Compaction keeps the runs that overlap no other run, so check only the offered runs that it has replaced.
        let current = leader.inner.rows.runs();
        let replaced: Vec<_> = offered.iter().copied().filter(|id| current.iter().all(|run| run.id != *id)).collect();
        assert!(replaced.len() > offered.len() / 2, "only {} of {} runs are replaced", replaced.len(), offered.len());
        assert!(replaced.iter().all(is_served));
        wait_for_exact_files(cluster, 0).await;
        assert!(!replaced.iter().any(is_served));
        // The member deletes what it has received of the previously offered snapshot.
        cluster.start(machine).await.unwrap();
        assert_catches_up(cluster, machine, 4).await;
        wait_for_exact_files(cluster, machine).await;
    });
}

#[test]
fn new_member_gets_a_snapshot_in_place_of_an_unreadable_entry() {
    Cluster::run(1, async |cluster| {
        let client = cluster.bootstrap(1).await;
        write_rows(&client, 1).await;
        sleep(Duration::from_secs(30)).await;
        // Restart to empty the cache of log entries. Damage the log only after the scrub that follows the restart, so that the
        // damage is still unknown.
        cluster.kill(0).await;
        cluster.start(0).await.unwrap().ready().await.unwrap();
        let client = cluster.node(0).client(SessionKind::Gateway).await.unwrap();
        sleep(Duration::from_secs(30)).await;
        damage_all_copies_of_the_log(cluster);
        let joined = cluster.join(&client).await;
        assert!(cluster.net.run_bytes() > 0);
        client.promote(cluster.machines[joined].member).await.unwrap();
        write_rows(&client, 2).await;
    });
}

fn damage_all_copies_of_the_log(cluster: &Cluster) {
    for (drive, block) in (0..DRIVES).flat_map(|drive| (5..16).map(move |block| (drive, block))) {
        let segment = dir(drive).join("log/0000000001.segment");
        let files = &cluster.machines[0].files;
        // Skip the drives whose segment is too short to hold a copy of the entries.
        if files.shared().open(&segment).unwrap().len().unwrap() > 16 * 4096 {
            files.flip_bit(&segment, block * 4096 + 100, 0).unwrap();
        }
    }
}

#[test]
fn stop_waits_for_the_purge_of_an_unreadable_entry() {
    Cluster::run(1, async |cluster| {
        let client = cluster.bootstrap(1).await;
        write_rows(&client, 1).await;
        cluster.kill(0).await;
        let node = cluster.start(0).await.unwrap();
        node.ready().await.unwrap();
        damage_all_copies_of_the_log(cluster);
        while node.status().log.under_replicated == 0 {
            sleep(Duration::from_millis(100)).await;
        }
        let applied = node.status().applied_index;
        node.close().await.unwrap();
        cluster.kill(0).await;
        cluster.start(0).await.unwrap().ready().await.unwrap();
        assert!(cluster.node(0).status().applied_index >= applied);
    });
}
