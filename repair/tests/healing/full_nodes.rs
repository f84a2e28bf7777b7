//! A node whose metadata drives are full blocks the writes of the cluster, but not after it has died.

use std::time::Duration;

use cairn_core::NodeId;
use cairn_placement::Packing;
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
        cluster.put(Packing::Packed, &[("key", 5000)]).await;
        daemon.daemon.stop().await;
    });
}
