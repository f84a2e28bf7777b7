//! A node whose metadata drives are full blocks the writes of the cluster, but not after it has died.

use std::time::Duration;

use cairn_core::NodeId;
use cairn_placement::BlockSize;
use cairn_repair::NodeLiveness;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::{Operation, Row};

use crate::cluster::run;
use crate::history::propose;

#[test]
fn report_of_a_full_node_is_withdrawn_when_it_is_dead() {
    run(async |cluster| {
        let daemon = cluster.daemon().await;
        propose(cluster, vec![Operation::ReportFull(NodeId(2), true)]).await;
        for (liveness, is_reported) in [(NodeLiveness::Suspect, true), (NodeLiveness::Dead, false)] {
            cluster.set_liveness(&[2], liveness);
            tokio::time::sleep(Duration::from_secs(30)).await;
            let row = ClusterRow::get(&cluster.client.read_stale(), &()).unwrap().unwrap();
            assert_eq!(row.full_nodes().contains(&NodeId(2)), is_reported, "{liveness:?}");
        }
        cluster.put(BlockSize::Small, &[("key", 5000)]).await;
        daemon.daemon.stop().await;
    });
}

#[test]
fn report_of_a_dead_node_without_drives_is_withdrawn() {
    run(async |cluster| {
        let daemon = cluster.daemon().await;
        let node = NodeId(99);
        propose(cluster, vec![Operation::RegisterNode { node, zone: String::new(), drives: Vec::new() }]).await;
        propose(cluster, vec![Operation::ReportFull(node, true)]).await;
        cluster.set_liveness(&[99], NodeLiveness::Dead);
        tokio::time::sleep(Duration::from_secs(30)).await;
        let row = ClusterRow::get(&cluster.client.read_stale(), &()).unwrap().unwrap();
        assert!(row.full_nodes().is_empty());
        daemon.daemon.stop().await;
    });
}
