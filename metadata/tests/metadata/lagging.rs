//! A member that needs purged log entries receives a snapshot of the leader's runs and continues from the log.

use std::time::Duration;

use cairn_lsm::RunId;
use cairn_metadata::Client;
use cairn_state_machine::rows::session::SessionKind;
use cairn_test_support::faulty_fs::FileOperation;

use super::cluster::{Cluster, LOSSY};
use super::world::{small_runs, until, value_of, within, write};

/// Writes until the leader purges more of its log.
async fn fill(cluster: &Cluster, client: &Client, from: u64) -> u64 {
    let mut value = from;
    within(cluster.seed, "a log purge", async {
        let leader = cluster.leader().await;
        let before = cluster.node(leader).status().purged_index;
        while cluster.node(cluster.leader().await).status().purged_index <= before {
            for _ in 0..50 {
                value += 1;
                client.propose(vec![write(&format!("k{}", value % 120), value), write("last", value)]).await.unwrap();
            }
        }
    })
    .await;
    value
}

async fn wait_for_convergence(cluster: &Cluster, machines: &[usize]) {
    within(cluster.seed, "convergence of the rows", async {
        loop {
            let all: std::collections::BTreeSet<_> = machines
                .iter()
                .map(|&machine| cluster.node(machine).status())
                .map(|status| (status.applied_index, status.effects_hash))
                .collect();
            if all.len() == 1 {
                return;
            }
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
    })
    .await;
}

#[test]
fn new_member_receives_snapshot_after_log_purge() {
    for (seed, lossy) in [(40, false), (41, true)] {
        Cluster::run(seed, async |cluster| {
            (cluster.history_bytes, cluster.sizes) = (0, small_runs());
            let client = cluster.bootstrap(3).await;
            let value = fill(cluster, &client, 0).await;
            if lossy {
                cluster.net.set_faults(LOSSY);
            }
            let learner = cluster.join(&client).await;
            cluster.net.set_faults(super::cluster::RELIABLE);
            let remote = cluster.node(learner).client(SessionKind::Gateway).await.unwrap();
            assert_eq!(value_of(&remote.read().await.unwrap(), "last"), Some(value));
            let status = cluster.node(learner).status();
            assert!(status.run_index > status.purged_index || status.run_index.0 > 0, "{status:?}");
            client.promote(cluster.machines[learner].member).await.unwrap();
            wait_for_convergence(cluster, &[0, 1, 2, learner]).await;
            // The new member then flushes on its own and restarts from its own disk.
            let value = fill(cluster, &client, value).await;
            drop(remote);
            cluster.kill(learner).await;
            let node = cluster.start(learner).await.unwrap();
            within(seed, "a start", node.ready()).await.unwrap();
            let remote = node.client(SessionKind::Gateway).await.unwrap();
            assert_eq!(value_of(&remote.read().await.unwrap(), "last"), Some(value));
            wait_for_convergence(cluster, &[0, 1, 2, learner]).await;
        });
    }
}

#[test]
fn lagging_voter_replaces_its_runs_with_snapshot() {
    for seed in 42..46 {
        Cluster::run(seed, async |cluster| {
            (cluster.history_bytes, cluster.sizes) = (0, small_runs());
            let client = cluster.bootstrap(3).await;
            let value = fill(cluster, &client, 0).await;
            let lagging = (1 + cluster.leader().await) % 3;
            let at = cluster.node(lagging).status().applied_index;
            let client =
                if lagging == 0 { cluster.node(1).client(SessionKind::Gateway).await.unwrap() } else { client };
            // The voter is either partitioned or powered off.
            let off = seed % 2 == 0;
            if off {
                cluster.kill(lagging).await
            } else {
                cluster.net.partition(&[lagging])
            }
            let value = fill(cluster, &client, value).await;
            if off {
                drop(cluster.start(lagging).await.unwrap())
            } else {
                cluster.net.partition(&[])
            }
            let node = cluster.node(lagging);
            until(seed, &node, "the snapshot", |status| status.purged_index > at).await;
            let remote = node.client(SessionKind::Gateway).await.unwrap();
            assert_eq!(value_of(&remote.read().await.unwrap(), "last"), Some(value));
            remote.propose(vec![write("last", value + 1)]).await.unwrap();
            wait_for_convergence(cluster, &[0, 1, 2]).await;
        });
    }
}

#[test]
fn snapshot_transfer_survives_power_failure() {
    for operations in (0..60).step_by(3) {
        let seed = 50;
        Cluster::run(seed, async |cluster| {
            (cluster.history_bytes, cluster.sizes) = (0, small_runs());
            let client = cluster.bootstrap(3).await;
            let value = fill(cluster, &client, 0).await;
            let lagging = (1 + cluster.leader().await) % 3;
            let client = cluster.node((lagging + 1) % 3).client(SessionKind::Gateway).await.unwrap();
            cluster.kill(lagging).await;
            let value = fill(cluster, &client, value).await;
            cluster.start(lagging).await.unwrap();
            cluster.machines[lagging].files.power_off_after(operations);
            tokio::time::sleep(Duration::from_secs(4)).await;
            cluster.kill(lagging).await;
            let node = cluster.start(lagging).await.unwrap_or_else(|error| panic!("after {operations}: {error}"));
            within(seed, "a start", node.ready()).await.unwrap_or_else(|error| panic!("after {operations}: {error}"));
            let remote = node.client(SessionKind::Gateway).await.unwrap();
            assert_eq!(value_of(&remote.read().await.unwrap(), "last"), Some(value), "after {operations}");
            wait_for_convergence(cluster, &[0, 1, 2]).await;
        });
    }
}

#[test]
fn follower_whose_flushes_fail_stops_accepting_entries() {
    Cluster::run(47, async |cluster| {
        cluster.sizes.memtable_bytes = 16 << 10;
        let client = cluster.bootstrap(3).await;
        let (follower, files) = (cluster.node(1), cluster.machines[1].files.clone());
        cluster.machines[1].files.before_each(move |operation, path| {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if operation == FileOperation::Sync && RunId::from_file_name(name).is_some() {
                files.fail_next(FileOperation::Sync, name);
            }
        });
        // Write enough rows to fill about 40 memtables.
        for round in 0..80 {
            client.propose((0..56).map(|n| write(&format!("{round:04}-{n:0120}"), round)).collect()).await.unwrap();
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        let rows = follower.status().rows;
        let memtables = (rows.memtable_bytes + rows.frozen_bytes) / cluster.sizes.memtable_bytes;
        assert!((16..18).contains(&memtables), "{rows:?}");
        cluster.machines[1].files.stop_faults();
        wait_for_convergence(cluster, &[0, 1, 2]).await;
    });
}

#[test]
fn snapshot_transfer_completes_while_the_leader_compacts_its_runs() {
    Cluster::run(51, async |cluster| {
        (cluster.history_bytes, cluster.sizes) = (0, small_runs());
        cluster.runs_in_flight = 1;
        let client = cluster.bootstrap(3).await;
        let leader = cluster.leader().await;
        let lagging = (leader + 1) % 3;
        drop(client);
        let client = cluster.node(leader).client(SessionKind::Gateway).await.unwrap();
        cluster.kill(lagging).await;
        let overwrite = async |value| {
            client.propose((0..600).map(|n| write(&format!("wide{n}"), value)).collect()).await.unwrap();
        };
        overwrite(0).await;
        fill(cluster, &client, 0).await;
        let offered = cluster.node(leader).status().run_index;
        let node = cluster.start(lagging).await.unwrap();
        // Wait for the transfer to start, because the leader's backoff can last nearly as long as all the rounds below.
        within(cluster.seed, "the start of the transfer", async {
            while node.incoming_snapshot().is_none() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        })
        .await;
        // Keep overwriting the rows. A few rounds replace every run of the leader, which takes less time than the transfer.
        for value in 1.. {
            overwrite(value).await;
            tokio::time::sleep(Duration::from_millis(15)).await;
            if node.status().run_index >= offered {
                return assert!(value > 8, "the transfer took only {value} rounds, which is too few for this test");
            }
            assert!(value < 60, "the transfer does not complete");
        }
    });
}
