//! Tests of when drives are declared lost, held back and reactivated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::{DriveId, Geometry, LogIndex, MonotonicTime, NodeId, WallTime};
use cairn_repair::status::jobs::{Amount, RepairJobKind, RepairJobs};
use cairn_repair::supervise::rebuild_meter::RebuildMeter;
use cairn_repair::supervise::{ClusterState, Decision, HoldReason, decide, fill_liveness};
use cairn_repair::{LivenessMap, NodeLiveness};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};

/// A test cluster. Nodes are numbered from 1, and drive ids are node * 10 + n.
struct Cluster {
    liveness: LivenessMap,
    zones: BTreeMap<NodeId, String>,
    drives: BTreeMap<DriveId, DriveRow>,
    recovered: BTreeSet<DriveId>,
    failing: BTreeSet<DriveId>,
    failed: BTreeSet<DriveId>,
    standard: Geometry,
    read_only: BTreeSet<DriveId>,
    margin: usize,
    rebuilding: usize,
    auto_heal: bool,
}

impl Cluster {
    fn new(nodes: u64, drives_each: u64, standard: &str) -> Self {
        let row = |node| DriveRow {
            node,
            weight: 1,
            state: DriveState::Active,
            since: LogIndex(1),
            changed: WallTime(0),
            label: String::new(),
            class: None,
        };
        let places = (1..=nodes).flat_map(|node| (0..drives_each).map(move |drive| (node, drive)));
        Self {
            liveness: (1..=nodes).map(|node| (NodeId(node), NodeLiveness::Alive)).collect(),
            zones: (1..=nodes).map(|node| (NodeId(node), String::new())).collect(),
            drives: places.map(|(node, drive)| (DriveId(node * 10 + drive), row(NodeId(node)))).collect(),
            recovered: BTreeSet::new(),
            failing: BTreeSet::new(),
            failed: BTreeSet::new(),
            standard: standard.parse().unwrap(),
            read_only: BTreeSet::new(),
            margin: 2,
            rebuilding: 0,
            auto_heal: true,
        }
    }

    fn set_liveness(&mut self, nodes: &[u64], state: NodeLiveness) {
        self.liveness.extend(nodes.iter().map(|&node| (NodeId(node), state)));
    }

    fn decide(&self) -> Decision {
        let Self { liveness, zones, drives, recovered, failing, failed, read_only, .. } = self;
        let Self { standard, margin, rebuilding, auto_heal, .. } = *self;
        decide(&ClusterState {
            liveness,
            zones,
            drives,
            failing,
            read_only,
            failed,
            recovered,
            standard,
            margin,
            rebuilding,
            auto_heal,
            plain_copies: false,
        })
    }

    /// Decides and applies the changes.
    fn step(&mut self) -> Vec<(u64, DriveState)> {
        let decision = self.decide();
        for change in &decision.changes {
            self.drives.get_mut(&change.drive).unwrap().state = change.to;
        }
        decision.changes.iter().map(|change| (change.drive.0, change.to)).collect()
    }
}

#[test]
fn drives_of_dead_nodes_are_lost_but_not_of_suspect_nodes() {
    let mut cluster = Cluster::new(6, 1, "4+2");
    cluster.set_liveness(&[2, 5], NodeLiveness::Suspect);
    assert_eq!(cluster.decide(), Decision::default(), "suspect nodes cause no change");
    cluster.set_liveness(&[2], NodeLiveness::Dead);
    assert_eq!(cluster.step(), [(20, DriveState::Lost)]);
    cluster.set_liveness(&[5], NodeLiveness::Dead);
    assert_eq!(cluster.step(), [(50, DriveState::Lost)]);
    assert_eq!(cluster.decide(), Decision::default(), "a change is not repeated");
}

#[test]
fn too_many_simultaneous_failures_hold_all_losses() {
    let mut cluster = Cluster::new(6, 1, "4+2");
    cluster.set_liveness(&[1, 2, 3], NodeLiveness::Dead);
    let nodes = vec![NodeId(1), NodeId(2), NodeId(3)];
    let held = HoldReason::TooManyFailures { nodes: nodes.clone(), domains: 3, tolerated: 2 };
    assert_eq!(cluster.decide(), Decision { changes: Vec::new(), hold_reason: Some(held.clone()) });
    // Declaring drives lost is held back even if one of the three nodes is only suspect so far.
    cluster.set_liveness(&[3], NodeLiveness::Suspect);
    assert_eq!(cluster.decide().hold_reason, Some(held));
    // One node returns, so the failures are within tolerance.
    cluster.set_liveness(&[3], NodeLiveness::Alive);
    assert_eq!(cluster.step(), [(10, DriveState::Lost), (20, DriveState::Lost)]);
    assert_eq!(cluster.decide().hold_reason, None);
}

#[test]
fn unreadable_drive_on_live_node_is_lost_after_grace() {
    let mut cluster = Cluster::new(6, 2, "4+2");
    cluster.failing.insert(DriveId(21));
    assert_eq!(cluster.decide(), Decision::default(), "it is within the grace period");
    cluster.failed.insert(DriveId(21));
    assert_eq!(cluster.step(), [(21, DriveState::Lost)], "the node's other drive is unaffected");
    // Two dead nodes and a failing drive on a third may have a common cause.
    cluster.failing.insert(DriveId(31));
    cluster.set_liveness(&[4, 5], NodeLiveness::Dead);
    let nodes = vec![NodeId(3), NodeId(4), NodeId(5)];
    assert_eq!(cluster.decide().hold_reason, Some(HoldReason::TooManyFailures { nodes, domains: 3, tolerated: 2 }));
    cluster.failing.remove(&DriveId(31));
    assert_eq!(cluster.step().len(), 4);
}

#[test]
fn single_machine_counts_failed_and_unrebuilt_drives() {
    let mut cluster = Cluster::new(1, 9, "4+2");
    cluster.failing = [10, 11, 12].map(DriveId).into();
    cluster.failed.insert(DriveId(10));
    let held =
        Decision { changes: Vec::new(), hold_reason: Some(HoldReason::TooManyDrives { drives: 3, tolerated: 2 }) };
    assert_eq!(cluster.decide(), held);
    cluster.failing.remove(&DriveId(12));
    cluster.rebuilding = 1;
    assert_eq!(cluster.decide(), held);
    cluster.rebuilding = 0;
    assert_eq!(cluster.step(), [(10, DriveState::Lost)]);
}

#[test]
fn read_only_drives_are_lost_only_if_every_stripe_can_spare_them() {
    let mut cluster = Cluster::new(6, 2, "4+2");
    cluster.read_only = [10, 20].map(DriveId).into();
    (cluster.failed, cluster.margin) = (cluster.read_only.clone(), 1);
    assert_eq!(cluster.decide(), Decision { changes: Vec::new(), hold_reason: Some(HoldReason::StillNeeded) });
    cluster.set_liveness(&[6], NodeLiveness::Dead);
    assert_eq!(cluster.step(), [(60, DriveState::Lost), (61, DriveState::Lost)], "they do not delay other repairs");
    (cluster.margin, cluster.rebuilding) = (2, 1);
    assert!(cluster.step().is_empty(), "the margin may predate the last loss");
    cluster.rebuilding = 0;
    assert_eq!(cluster.step(), [(10, DriveState::Lost), (20, DriveState::Lost)]);
}

#[test]
fn without_auto_heal_drives_are_only_reactivated() {
    let mut cluster = Cluster::new(7, 1, "4+2");
    cluster.set_liveness(&[1], NodeLiveness::Dead);
    cluster.step();
    cluster.auto_heal = false;
    cluster.set_liveness(&[1], NodeLiveness::Alive);
    cluster.set_liveness(&[2], NodeLiveness::Dead);
    cluster.recovered.insert(DriveId(10));
    assert_eq!(cluster.step(), [(10, DriveState::Active)]);
    assert!(matches!(cluster.decide().hold_reason, Some(HoldReason::Disabled)));
}

#[test]
fn rebuild_rate_is_measured_after_a_minute_and_ignores_idle_time() {
    let (jobs, mut meter) = (RepairJobs::default(), RebuildMeter::default());
    let mut rebuild = |seconds: std::ops::Range<u64>| {
        let at = |second| MonotonicTime(Duration::from_secs(second));
        jobs.set_remaining(RepairJobKind::Rebuild, Amount::of(seconds.clone().count(), 1000), at(seconds.start));
        seconds.fold(None, |_, second| {
            jobs.record_done(RepairJobKind::Rebuild, Amount::of(1, 1000), at(second + 1));
            meter.observe(&jobs.all(at(second + 1)), at(second + 1))
        })
    };
    assert_eq!([rebuild(0..40), rebuild(5000..5040)], [None, Some(1000)]);
}

#[test]
fn drives_already_lost_do_not_count_as_simultaneous_failures() {
    let mut cluster = Cluster::new(7, 1, "4+2");
    cluster.set_liveness(&[1, 2], NodeLiveness::Dead);
    assert_eq!(cluster.step().len(), 2);
    cluster.set_liveness(&[3], NodeLiveness::Dead);
    assert_eq!(cluster.step(), [(30, DriveState::Lost)]);
    cluster.set_liveness(&[4], NodeLiveness::Dead);
    assert_eq!(cluster.step(), [(40, DriveState::Lost)]);
    cluster.set_liveness(&[5], NodeLiveness::Dead);
    let held = cluster.decide().hold_reason;
    assert_eq!(held, Some(HoldReason::TooFewLeft { left: 2, required: 3 }), "1+2 needs three drives");
}

#[test]
fn failures_are_counted_per_node_or_zone() {
    let mut cluster = Cluster::new(4, 3, "4+2");
    cluster.set_liveness(&[1, 4], NodeLiveness::Dead);
    assert_eq!(cluster.step().len(), 6);
    let mut cluster = Cluster::new(9, 1, "6+2");
    for node in 1..=9 {
        cluster.zones.insert(NodeId(node), format!("zone {}", (node - 1) / 3));
    }
    cluster.set_liveness(&[1, 2, 3], NodeLiveness::Dead);
    assert_eq!(cluster.step().len(), 3, "one zone");
    let mut cluster = Cluster::new(9, 1, "6+2");
    cluster.set_liveness(&[1, 2, 3], NodeLiveness::Dead);
    assert!(cluster.step().is_empty(), "with a single zone, each node counts");
}

#[test]
fn lost_drive_is_reactivated_when_node_is_alive_and_drive_readable() {
    let mut cluster = Cluster::new(6, 1, "4+2");
    cluster.set_liveness(&[2, 3], NodeLiveness::Dead);
    cluster.step();
    cluster.recovered.insert(DriveId(20));
    assert!(cluster.step().is_empty(), "its node is still dead");
    cluster.set_liveness(&[2, 3], NodeLiveness::Alive);
    assert_eq!(cluster.step(), [(20, DriveState::Active)], "the other drive is not readable yet");
    cluster.recovered.insert(DriveId(30));
    assert_eq!(cluster.step(), [(30, DriveState::Active)]);
    for row in cluster.drives.values_mut() {
        row.state = DriveState::Removed;
    }
    assert!(cluster.step().is_empty(), "a removed drive is never reactivated");
}

#[test]
fn reactivation_proceeds_while_losses_are_held() {
    let mut cluster = Cluster::new(6, 1, "4+2");
    cluster.set_liveness(&[2], NodeLiveness::Dead);
    cluster.step();
    cluster.set_liveness(&[2], NodeLiveness::Alive);
    cluster.set_liveness(&[4, 5, 6], NodeLiveness::Dead);
    cluster.recovered.insert(DriveId(20));
    let decision = cluster.decide();
    assert_eq!(decision.changes.len(), 1);
    assert!(decision.hold_reason.unwrap().to_string().contains("3 nodes or zones"));
}

#[test]
fn unseen_node_gets_grace_and_local_node_is_alive() {
    let cluster = Cluster::new(3, 1, "2+1");
    let (own, grace) = (NodeId(1), Duration::from_secs(10));
    let observed = LivenessMap::from([(NodeId(2), NodeLiveness::Alive), (NodeId(9), NodeLiveness::Dead)]);
    let after = |seconds| fill_liveness(&observed, &cluster.drives, own, Duration::from_secs(seconds), grace);
    let expected =
        |third| LivenessMap::from([(own, NodeLiveness::Alive), (NodeId(2), NodeLiveness::Alive), (NodeId(3), third)]);
    assert_eq!(after(9), expected(NodeLiveness::Suspect));
    assert_eq!(after(10), expected(NodeLiveness::Dead));
}
