//! Tests of when drives are declared lost, held back and reactivated.

use cairn_core::{LogIndex, WallTime};

use super::*;

/// A test cluster. Nodes are numbered from 1, and drive ids are node * 10 + n.
struct Cluster {
    standings: Standings,
    zones: BTreeMap<NodeId, String>,
    drives: BTreeMap<DriveId, DriveRow>,
    answering: BTreeSet<DriveId>,
    failing: BTreeSet<DriveId>,
    failed: BTreeSet<DriveId>,
    standard: Geometry,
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
        };
        let places = (1..=nodes).flat_map(|node| (0..drives_each).map(move |drive| (node, drive)));
        Self {
            standings: (1..=nodes).map(|node| (NodeId(node), NodeStanding::Alive)).collect(),
            zones: (1..=nodes).map(|node| (NodeId(node), String::new())).collect(),
            drives: places.map(|(node, drive)| (DriveId(node * 10 + drive), row(NodeId(node)))).collect(),
            answering: BTreeSet::new(),
            failing: BTreeSet::new(),
            failed: BTreeSet::new(),
            standard: standard.parse().unwrap(),
        }
    }

    fn stands(&mut self, nodes: &[u64], standing: NodeStanding) {
        self.standings.extend(nodes.iter().map(|&node| (NodeId(node), standing)));
    }

    fn judge(&self) -> Verdict {
        let Self { standings, zones, drives, answering, failing, failed, standard } = self;
        judge(&Picture { standings, zones, drives, failing, failed, answering, standard: *standard })
    }

    /// Decides and applies the changes.
    fn step(&mut self) -> Vec<(u64, DriveState)> {
        let verdict = self.judge();
        for change in &verdict.changes {
            self.drives.get_mut(&change.drive).unwrap().state = change.to;
        }
        verdict.changes.iter().map(|change| (change.drive.0, change.to)).collect()
    }
}

#[test]
fn drives_of_dead_nodes_are_lost_but_not_of_suspect_nodes() {
    let mut cluster = Cluster::new(6, 1, "4+2");
    cluster.stands(&[2, 5], NodeStanding::Suspect);
    assert_eq!(cluster.judge(), Verdict::default(), "suspect nodes cause no change");
    cluster.stands(&[2], NodeStanding::Dead);
    assert_eq!(cluster.step(), [(20, DriveState::Lost)]);
    cluster.stands(&[5], NodeStanding::Dead);
    assert_eq!(cluster.step(), [(50, DriveState::Lost)]);
    assert_eq!(cluster.judge(), Verdict::default(), "a change is not repeated");
}

#[test]
fn too_many_simultaneous_failures_hold_all_losses() {
    let mut cluster = Cluster::new(6, 1, "4+2");
    cluster.stands(&[1, 2, 3], NodeStanding::Dead);
    let nodes = vec![NodeId(1), NodeId(2), NodeId(3)];
    let held = Held::TooManySilent { nodes: nodes.clone(), domains: 3, most: 2 };
    assert_eq!(cluster.judge(), Verdict { changes: Vec::new(), held: Some(held.clone()) });
    // The hold also applies if one of the three is only suspect so far.
    cluster.stands(&[3], NodeStanding::Suspect);
    assert_eq!(cluster.judge().held, Some(held));
    // One node returns, so the failures are within tolerance.
    cluster.stands(&[3], NodeStanding::Alive);
    assert_eq!(cluster.step(), [(10, DriveState::Lost), (20, DriveState::Lost)]);
    assert_eq!(cluster.judge().held, None);
}

#[test]
fn unreadable_drive_on_live_node_is_lost_after_grace() {
    let mut cluster = Cluster::new(6, 2, "4+2");
    cluster.failing.insert(DriveId(21));
    assert_eq!(cluster.judge(), Verdict::default(), "it is within the grace period");
    cluster.failed.insert(DriveId(21));
    assert_eq!(cluster.step(), [(21, DriveState::Lost)], "the node's other drive is unaffected");
    // Two dead nodes and a failing drive on a third may have a common cause.
    cluster.failing.insert(DriveId(31));
    cluster.stands(&[4, 5], NodeStanding::Dead);
    let nodes = vec![NodeId(3), NodeId(4), NodeId(5)];
    assert_eq!(cluster.judge().held, Some(Held::TooManySilent { nodes, domains: 3, most: 2 }));
    cluster.failing.remove(&DriveId(31));
    assert_eq!(cluster.step().len(), 4);
}

#[test]
fn drives_already_lost_do_not_count_as_simultaneous_failures() {
    let mut cluster = Cluster::new(7, 1, "4+2");
    cluster.stands(&[1, 2], NodeStanding::Dead);
    assert_eq!(cluster.step().len(), 2);
    cluster.stands(&[3], NodeStanding::Dead);
    assert_eq!(cluster.step(), [(30, DriveState::Lost)]);
    cluster.stands(&[4], NodeStanding::Dead);
    assert_eq!(cluster.step(), [(40, DriveState::Lost)]);
    cluster.stands(&[5], NodeStanding::Dead);
    let held = cluster.judge().held;
    assert_eq!(held, Some(Held::TooFewLeft { left: 2, least: 3 }), "1+2 needs three drives");
}

#[test]
fn failures_are_counted_per_node_or_zone() {
    let mut cluster = Cluster::new(4, 3, "4+2");
    cluster.stands(&[1, 4], NodeStanding::Dead);
    assert_eq!(cluster.step().len(), 6);
    let mut cluster = Cluster::new(9, 1, "6+2");
    for node in 1..=9 {
        cluster.zones.insert(NodeId(node), format!("zone {}", (node - 1) / 3));
    }
    cluster.stands(&[1, 2, 3], NodeStanding::Dead);
    assert_eq!(cluster.step().len(), 3, "one zone");
    let mut cluster = Cluster::new(9, 1, "6+2");
    cluster.stands(&[1, 2, 3], NodeStanding::Dead);
    assert!(cluster.step().is_empty(), "with a single zone, each node counts");
}

#[test]
fn lost_drive_is_reactivated_when_node_is_alive_and_drive_readable() {
    let mut cluster = Cluster::new(6, 1, "4+2");
    cluster.stands(&[2, 3], NodeStanding::Dead);
    cluster.step();
    cluster.answering.insert(DriveId(20));
    assert!(cluster.step().is_empty(), "its node is still dead");
    cluster.stands(&[2, 3], NodeStanding::Alive);
    assert_eq!(cluster.step(), [(20, DriveState::Active)], "the other drive is not readable yet");
    cluster.answering.insert(DriveId(30));
    assert_eq!(cluster.step(), [(30, DriveState::Active)]);
    for row in cluster.drives.values_mut() {
        row.state = DriveState::Removed;
    }
    assert!(cluster.step().is_empty(), "a removed drive is never reactivated");
}

#[test]
fn reactivation_proceeds_while_losses_are_held() {
    let mut cluster = Cluster::new(6, 1, "4+2");
    cluster.stands(&[2], NodeStanding::Dead);
    cluster.step();
    cluster.stands(&[2], NodeStanding::Alive);
    cluster.stands(&[4, 5, 6], NodeStanding::Dead);
    cluster.answering.insert(DriveId(20));
    let verdict = cluster.judge();
    assert_eq!(verdict.changes.len(), 1);
    assert!(verdict.held.unwrap().to_string().contains("3 nodes or zones"));
}

#[test]
fn unseen_node_gets_grace_and_local_node_is_alive() {
    let cluster = Cluster::new(3, 1, "2+1");
    let (own, grace) = (NodeId(1), Duration::from_secs(10));
    let heard = Standings::from([(NodeId(2), NodeStanding::Alive), (NodeId(9), NodeStanding::Dead)]);
    let after = |seconds| complete(&heard, &cluster.drives, own, Duration::from_secs(seconds), grace);
    let expected =
        |third| Standings::from([(own, NodeStanding::Alive), (NodeId(2), NodeStanding::Alive), (NodeId(3), third)]);
    assert_eq!(after(9), expected(NodeStanding::Suspect));
    assert_eq!(after(10), expected(NodeStanding::Dead));
}
