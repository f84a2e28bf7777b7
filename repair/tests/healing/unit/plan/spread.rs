//! Tests of how stripes are made to survive the failure domain of their profile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::entropy::{Entropy, SeededEntropy};
use cairn_core::{
    DriveId, FailureDomain, Geometry, LogIndex, NodeId, Scheme, SessionId, StripeId, StripeShape, WallTime, WriteId,
};
use cairn_placement::Layout;
use cairn_repair::RepairConfig;
use cairn_repair::plan::geometry::{Exposure, GeometryPolicy, ReshapeTarget, StripeAction};
use cairn_repair::plan::relocation::{PositionMove, Relocator};
use cairn_repair::plan::spread::{FreeSpace, Obstacle, Spreader};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::rows::topology::{DriveRow, DriveState, NodeRow};
use cairn_state_machine::{MapRows, Row};

const WRITE: WriteId = WriteId { session: SessionId(1), counter: 1 };
const STRIPE: StripeId = StripeId(WRITE);

/// Node N has the drives 100 N, 100 N + 1 and so on. All have entered their states at the time 0, which is now.
struct Cluster {
    profile: ProfileRow,
    drives: BTreeMap<DriveId, DriveRow>,
    /// The zone of each node, as one letter.
    zones: &'static str,
    full_node: Option<u64>,
    nearly_full_drive: Option<DriveId>,
    is_nearly_full: bool,
}

impl Cluster {
    fn new(geometry: &str, nodes: &[u64]) -> Self {
        let profile = ProfileRow::new("STANDARD", geometry.parse().unwrap());
        let mut drives = BTreeMap::new();
        for drive in on(nodes) {
            let (node, state, since, changed) = (NodeId(drive.0 / 100), DriveState::Active, LogIndex(1), WallTime(0));
            drives
                .insert(drive, DriveRow { node, weight: 1, state, since, changed, label: String::new(), class: None });
        }
        Self {
            profile: ProfileRow { domain: Some(FailureDomain::Node), ..profile },
            drives,
            zones: "",
            full_node: None,
            nearly_full_drive: None,
            is_nearly_full: false,
        }
    }

    fn with_state(mut self, drives: std::ops::Range<u64>, state: DriveState) -> Self {
        drives.for_each(|drive| self.drives.get_mut(&DriveId(drive)).unwrap().state = state);
        self
    }

    fn spreader(&self) -> Spreader {
        let mut rows = MapRows::default();
        rows.0.insert(ProfileRow::key(&ProfileId::STANDARD), self.profile.encode());
        rows.0.extend(self.drives.iter().map(|(drive, row)| (DriveRow::key(drive), row.encode())));
        for (node, zone) in (0..).zip(self.zones.chars()) {
            let row = NodeRow {
                zone: zone.into(),
                joined: WallTime(0),
                voter: None,
                no_vote_since: None,
                address: None,
                name: None,
            };
            rows.0.insert(NodeRow::key(&NodeId(node)), row.encode());
        }
        let layout = Layout::read(&rows).unwrap();
        let space = |drive: DriveId| {
            let spare_bytes = if Some(drive.0 / 100) == self.full_node { 0 } else { u64::MAX };
            let is_nearly_full = self.is_nearly_full || self.nearly_full_drive == Some(drive);
            (drive, FreeSpace { spare_bytes, room_bytes: if is_nearly_full { 0 } else { spare_bytes } })
        };
        let space = layout.active_drives().iter().map(space).collect();
        Spreader::new(Arc::new(layout), space)
    }

    fn policy(&self) -> GeometryPolicy {
        GeometryPolicy::new(self.spreader(), &self.drives, |_| true, WallTime(0), &RepairConfig::default())
    }

    fn decide(&self, row: &StripeRow) -> (Exposure, StripeAction) {
        let policy = self.policy();
        let exposure = policy.exposure(STRIPE, row, &[]);
        (exposure, policy.action(row, &[], &[], exposure, false))
    }
}

/// The first drives of each node, as many as `counts` says.
fn on(counts: &[u64]) -> Vec<DriveId> {
    (0..).zip(counts).flat_map(|(node, &count)| (100 * node..100 * node + count).map(DriveId)).collect()
}

fn stripe(geometry: &str, drives: Vec<DriveId>) -> StripeRow {
    let shape = StripeShape { geometry: geometry.parse().unwrap(), chunk_bytes: 4096, block_bytes: 4096 };
    let positions = drives.into_iter().map(|drive| PlacedChunk { drive, write: WRITE }).collect();
    StripeRow { shape, positions, profile: None }
}

fn for_nodes(geometry: &str) -> Scheme {
    Scheme { geometry: geometry.parse().unwrap(), domain: FailureDomain::Node }
}

fn reshape(geometry: &str) -> StripeAction {
    StripeAction::Reshape(ReshapeTarget::on_drives_with_room(for_nodes(geometry)))
}

fn nodes_survived(row: &StripeRow) -> usize {
    row.shape.geometry.domains_survived(row.positions.iter().map(|placed| Some(placed.drive.0 / 100)))
}

/// Returns the number of moves.
fn apply(row: &mut StripeRow, moves: Vec<PositionMove>) -> usize {
    for PositionMove { position, to } in &moves {
        assert!(row.positions.iter().all(|placed| Some(placed.drive) != *to), "the target is free");
        let before = nodes_survived(row);
        row.positions[usize::from(*position)].drive = to.unwrap();
        assert!(nodes_survived(row) >= before, "no step makes the stripe less safe");
    }
    moves.len()
}

#[test]
fn only_the_chunks_that_are_too_many_are_copied() {
    let (cluster, mut row) = (Cluster::new("8+4", &[6, 6, 6]), stripe("8+4", on(&[6, 6])));
    assert_eq!(cluster.decide(&row), (Exposure::Copy, StripeAction::Keep));
    let moves = cluster.spreader().required_moves(STRIPE, &row).unwrap();
    assert_eq!((apply(&mut row, moves), nodes_survived(&row)), (4, 1));
    assert_eq!(cluster.decide(&row), (Exposure::None, StripeAction::Keep));
}

#[test]
fn node_that_is_down_is_no_reason_to_reencode() {
    let cluster = Cluster::new("8+4", &[6, 6, 6]).with_state(200..206, DriveState::Lost);
    assert_eq!(
        cluster.decide(&stripe("8+4", on(&[6, 6]))),
        (Exposure::Blocked(Obstacle::NodeDown), StripeAction::Keep)
    );
    assert_eq!(cluster.decide(&stripe("4+4", on(&[4, 4]))), (Exposure::None, StripeAction::Keep));
}

#[test]
fn stripe_that_is_too_wide_for_the_nodes_is_narrowed_with_its_own_parity() {
    let cluster = Cluster::new("4+2", &[4, 4, 2]);
    assert_eq!(cluster.decide(&stripe("6+3", on(&[4, 3, 2]))), (Exposure::Reencode(for_nodes("5+3")), reshape("5+3")));
}

#[test]
fn upgrade_narrows_nothing_without_a_command() {
    let mut cluster = Cluster::new("4+2", &[4, 4, 2]);
    cluster.profile.is_domain_inferred = Some(true);
    assert_eq!(cluster.decide(&stripe("6+3", on(&[4, 3, 2]))), (Exposure::NeedsConsent, StripeAction::Keep));
    assert_eq!(cluster.decide(&stripe("4+2", on(&[3, 3]))).0, Exposure::Copy);
}

#[test]
fn full_node_gets_time_to_free_its_obsolete_chunks_before_stripes_are_narrowed() {
    let cluster = Cluster { full_node: Some(2), ..Cluster::new("4+2", &[4, 4, 2]) };
    let later = StripeAction::Deferred { after: Duration::from_secs(3600), rebuild: false };
    assert_eq!(cluster.decide(&stripe("4+2", on(&[3, 3]))), (Exposure::Reencode(for_nodes("2+2")), later));
    let two_servers = Cluster { full_node: Some(1), ..Cluster::new("1+1", &[2, 2]) };
    assert_eq!(two_servers.decide(&stripe("1+1", on(&[2]))).0, Exposure::Blocked(Obstacle::Space));
}

#[test]
fn nearly_full_drives_receive_only_the_copies_that_the_domain_requires() {
    let nearly_full = |geometry, nodes| Cluster { is_nearly_full: true, ..Cluster::new(geometry, nodes) };
    assert_eq!(nearly_full("4+2", &[3, 3, 3]).decide(&stripe("4+2", on(&[3, 3]))).0, Exposure::Copy);
    let too_wide = nearly_full("4+2", &[4, 4, 2]).decide(&stripe("6+3", on(&[4, 3, 2])));
    assert_eq!(too_wide, (Exposure::Blocked(Obstacle::Space), StripeAction::Keep));
    let spreader = nearly_full("4+2", &[2; 6]).spreader();
    assert_eq!(spreader.optional_moves(STRIPE, &stripe("4+2", on(&[2, 1, 1, 1, 1]))), None);
}

#[test]
fn drain_reencodes_a_stripe_only_if_the_other_drives_of_the_node_are_full() {
    let cluster = Cluster::new("4+2", &[3, 3, 3]).with_state(200..201, DriveState::Draining);
    let row = stripe("4+2", on(&[2, 2, 2]));
    assert_eq!(cluster.decide(&row).1, StripeAction::Keep);
    assert_eq!(Cluster { full_node: Some(2), ..cluster }.decide(&row).1, reshape("2+2"));
}

#[test]
fn widening_does_not_start_while_the_smallest_node_is_full() {
    let cluster = Cluster { full_node: Some(2), ..Cluster::new("4+2", &[4, 4, 2]) };
    assert_eq!(cluster.decide(&stripe("2+2", on(&[2, 2]))), (Exposure::None, StripeAction::Keep));
}

#[test]
fn widening_does_not_wait_a_day_when_space_is_short() {
    let (cluster, row) = (Cluster::new("4+2", &[2, 2, 2]), stripe("2+2", on(&[2, 2])));
    let action = |is_short| cluster.policy().with_space(&[], is_short).decide(&row, &[], &[]);
    assert_eq!(action(false), StripeAction::Deferred { after: Duration::from_secs(24 * 3600), rebuild: false });
    assert_eq!(action(true), reshape("4+2"));
}

#[test]
fn drain_reencodes_a_stripe_that_it_would_expose() {
    let cluster = Cluster::new("8+4", &[6, 6, 4]).with_state(203..204, DriveState::Draining);
    assert_eq!(cluster.decide(&stripe("8+4", on(&[4, 4, 4]))).1, reshape("7+4"));
}

#[test]
fn stripe_is_spread_until_it_survives_as_many_nodes_as_a_new_one() {
    let (spreader, mut row) = (Cluster::new("4+2", &[2; 6]).spreader(), stripe("4+2", on(&[2, 1, 1, 1, 1])));
    assert_eq!(spreader.required_moves(STRIPE, &row), None);
    let moves = spreader.optional_moves(STRIPE, &row).unwrap();
    assert_eq!((apply(&mut row, moves), nodes_survived(&row)), (1, 2));
    assert_eq!(spreader.optional_moves(STRIPE, &row), None);
}

#[test]
fn copying_is_found_whenever_the_nodes_can_hold_a_reed_solomon_stripe() {
    let random = SeededEntropy::new(134);
    let below = |bound: u64| random.next_u64() % bound;
    let mut spread = 0;
    for _ in 0..300 {
        let nodes: Vec<u64> = (0..2 + below(5)).map(|_| 1 + below(8)).collect();
        let text = ["2+1", "4+2", "6+3", "8+4", "6+2+2"][below(5) as usize];
        let geometry: Geometry = text.parse().unwrap();
        let mut drives = on(&nodes);
        drives.truncate(geometry.positions());
        let mut row = stripe(text, drives);
        if row.positions.len() < geometry.positions() || nodes_survived(&row) > 0 {
            continue;
        }
        let width: u64 = nodes.iter().map(|&count| count.min(geometry.parity() as u64)).sum();
        match Cluster::new(text, &nodes).spreader().required_moves(STRIPE, &row) {
            Some(moves) => {
                spread += apply(&mut row, moves).min(1);
                assert!(nodes_survived(&row) > 0, "{text} on {nodes:?}");
            }
            None => assert!(width < geometry.positions() as u64 || geometry.local_groups() > 0, "{text} on {nodes:?}"),
        }
    }
    assert!(spread > 50, "{spread}");
}

#[test]
fn rebalance_ends_although_optional_moves_prefer_another_placement() {
    let nearly_full_drive = Some(DriveId(101));
    let cluster = Cluster { zones: "aabbbb", nearly_full_drive, ..Cluster::new("4+2", &[1, 2, 1, 2, 2, 2]) };
    let spreader = cluster.spreader();
    let relocator = Relocator {
        states: &cluster.drives,
        draining: &BTreeSet::new(),
        usable: &cluster.drives.keys().copied().collect(),
        spreader: Some(&spreader),
        may_improve: true,
        rebalances: true,
    };
    let mut disputed = 0;
    for counter in 0..20 {
        let id = StripeId(WriteId { counter, ..WRITE });
        let mut row = stripe("4+2", on(&[1; 6]));
        if let Some((_, moves)) = relocator.moves(id, &row) {
            moves.iter().for_each(|step| row.positions[usize::from(step.position)].drive = step.to.unwrap());
        }
        assert_eq!(relocator.moves(id, &row), None, "stripe {counter}");
        disputed += usize::from(spreader.optional_moves(id, &row).is_some());
    }
    assert!(disputed > 0);
}
