//! Members whose rows or committed entries differ from those of the others.

use std::time::Duration;

use cairn_metadata::NodeFailure;
use cairn_state_machine::rows::session::SessionKind;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use tokio::time::sleep;

use super::cluster::Cluster;
use super::world::{value_of, within, write};

async fn write_through(cluster: &Cluster, machine: usize, values: std::ops::Range<u64>) {
    let client = cluster.node(machine).client(SessionKind::Gateway).await.unwrap();
    for value in values {
        client.propose(vec![write("a", value)]).await.unwrap();
    }
    client.close().await;
}

async fn assert_only_one_stops(cluster: &Cluster, odd: usize) {
    let failure = within(cluster.seed, "the divergence", cluster.node(odd).failed()).await;
    assert!(matches!(failure, NodeFailure::Diverged { .. }), "{failure}");
    sleep(Duration::from_secs(15)).await;
    for other in [(odd + 1) % 3, (odd + 2) % 3] {
        write_through(cluster, other, 0..1).await;
    }
}

#[test]
fn member_with_other_rows_stops_even_if_it_leads() {
    for offset in [0, 1] {
        Cluster::run(12, async |cluster| {
            cluster.bootstrap(3).await;
            let odd = (cluster.leader().await + offset) % 3;
            let client = cluster.node(odd).client(SessionKind::Gateway).await.unwrap();
            cluster.node(odd).inner.applied.corrupt_state_hash();
            assert_only_one_stops(cluster, odd).await;
            assert!(client.read().await.is_err());
        });
    }
}

#[test]
fn follower_refuses_reads_until_a_majority_decides() {
    Cluster::run(13, async |cluster| {
        cluster.bootstrap(3).await;
        let leader = cluster.leader().await;
        let (follower, absent) = ((leader + 1) % 3, (leader + 2) % 3);
        let client = cluster.node(follower).client(SessionKind::Gateway).await.unwrap();
        cluster.net.partition(&[absent]);
        cluster.node(leader).inner.applied.corrupt_state_hash();
        sleep(Duration::from_secs(10)).await;
        write_through(cluster, leader, 0..1).await;
        assert!(client.read().await.unwrap_err().to_string().contains("differs from the leader"));
        assert_eq!(Vec::from_iter(cluster.node(leader).status().diverged), [cluster.machines[follower].member]);
        cluster.net.partition(&[]);
        assert_only_one_stops(cluster, leader).await;
        client.read().await.unwrap();
    });
}

/// With hash comparisons disabled, the log positions in the leader's messages must still reveal the divergence.
#[test]
fn rolled_back_majority_replaces_no_entry() {
    // After the rollback, the majority writes fewer entries than were lost, more entries, or so many that it can only send a
    // snapshot.
    for (lost, new, history_bytes) in [(20, 2, 1 << 30), (20, 60, 1 << 30), (20, 1000, 0)] {
        Cluster::run(new, async |cluster| {
            cluster.history_bytes = history_bytes;
            cluster.net.empty_comparisons();
            cluster.bootstrap(3).await.close().await;
            let snapshots = [1, 2].map(|machine| (machine, cluster.machines[machine].files.snapshot()));
            write_through(cluster, 0, 0..lost).await;
            cluster.kill(0).await;
            for (machine, snapshot) in snapshots {
                cluster.kill(machine).await;
                cluster.machines[machine].files = FaultyFs::from_snapshot(0, FaultPlan::default(), snapshot);
            }
            cluster.start(1).await.unwrap();
            cluster.start(2).await.unwrap().ready().await.unwrap();
            write_through(cluster, 2, 5000..5000 + new).await;
            let node = cluster.start(0).await.unwrap();
            let end = node.status().log.next_index;
            assert_only_one_stops(cluster, 0).await;
            assert_eq!(node.status().log.next_index, end);
            assert_eq!(value_of(&node.local_rows(), "a"), Some(lost - 1));
        });
    }
}
