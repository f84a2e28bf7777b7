//! Local reconstruction codes: re-encoding, placement over zones, and rebuilds.

use std::collections::BTreeMap;

use cairn_core::{DriveId, NodeId};
use cairn_repair::Redundancy;
use cairn_repair::margins::{Conditions, Margin, MarginTracker};
use cairn_state_machine::rows::config::{BucketConfig, BucketProfile};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::topology::DriveState::{Active, Lost};
use cairn_state_machine::{Operation, Outcome};
use cairn_test_support::memory_drives::DriveFault;

use crate::cluster::{TestCluster, run};

const UNAVAILABLE: Option<DriveFault> = Some(DriveFault::Unavailable);

/// Four zones of five nodes. Node n is in zone n % 4.
async fn add_zones(cluster: &mut TestCluster) {
    cluster.add_nodes(14).await;
    let zones = (1..=20).map(|node| Operation::SetZone(NodeId(node), format!("zone-{}", node % 4))).collect();
    assert_eq!(cluster.client.propose(zones).await.unwrap(), vec![Outcome::Done; 20]);
}

/// Changes STANDARD, and asks for the bucket to be re-encoded.
async fn change_to(cluster: &TestCluster, geometry: &str) {
    let id = ProfileId::STANDARD;
    let config = BucketConfig::Profile(BucketProfile { profile: id, reencoded: false, allow_lower_redundancy: false });
    let operations = vec![cluster.change_standard(geometry), Operation::PutBucketConfig { id: cluster.bucket, config }];
    assert_eq!(cluster.client.propose(operations).await.unwrap(), [Outcome::Done, Outcome::Done]);
}

/// Whether every stripe has this geometry, and the daemon reports a margin of `tolerance` for each.
fn all(geometry: &'static str, tolerance: u8) -> impl Fn(&TestCluster, &Redundancy) -> bool {
    move |cluster, found| {
        let counted = found.stripes_by_margin == BTreeMap::from([(tolerance, cluster.rows().len() as u64)]);
        counted && cluster.geometries().keys().eq([geometry])
    }
}

async fn margin(cluster: &TestCluster) -> Margin {
    let conditions = Conditions::read(&cluster.client.read_stale()).unwrap();
    let margins = MarginTracker::start(cluster.client.clone()).margins(&conditions).await.unwrap();
    margins.unwrap().into_values().reduce(Margin::least).unwrap()
}

async fn read_without_each_zone(cluster: &TestCluster) {
    for zone in 0..4 {
        let drives: Vec<u64> = (1..=20).filter(|node| node % 4 == zone).collect();
        cluster.set_fault(&drives, UNAVAILABLE);
        cluster.read_all().await;
        cluster.set_fault(&drives, None);
    }
}

#[test]
fn bucket_is_reencoded_to_local_groups_and_back() {
    run(async |cluster| {
        add_zones(cluster).await;
        change_to(cluster, "12+4").await;
        cluster.fill().await;
        let daemon = cluster.daemon().await;
        for (geometry, tolerance) in [("12+2+2", 3), ("12+4", 4)] {
            change_to(cluster, geometry).await;
            cluster.until(&daemon, geometry, all(geometry, tolerance)).await;
            let found = margin(cluster).await;
            assert_eq!((found.nodes, found.zones), (Some(tolerance.into()), Some(1)));
            read_without_each_zone(cluster).await;
        }
        daemon.daemon.stop().await;
    });
}

#[test]
fn four_lost_drives_are_rebuilt_so_that_a_zone_can_still_fail() {
    run(async |cluster| {
        add_zones(cluster).await;
        change_to(cluster, "12+2+2").await;
        cluster.put(cairn_placement::BlockSize::Large, &[("object", 300_000)]).await;
        let row = cluster.rows().into_values().next().unwrap();
        // Lose one drive in each zone. That is four, although the geometry guarantees only three.
        let lost = [0, 8, 4, 14].map(|position| row.positions[position].drive).map(|DriveId(number)| number);
        cluster.set_fault(&lost, UNAVAILABLE);
        cluster.set_drive_state(&lost, Active, Lost).await;
        cluster.set_liveness(&lost, cairn_repair::NodeLiveness::Dead);
        let daemon = cluster.daemon().await;
        cluster.until(&daemon, "the stripe is rebuilt", all("12+2+2", 3)).await;
        assert_eq!(margin(cluster).await.zones, Some(1));
        daemon.daemon.stop().await;
        read_without_each_zone(cluster).await;
    });
}
