//! Plans rebalancing by comparing each stripe's placement with the ring's. Only positions on drives that the ring does
//! not choose are moved, so adding one drive to N moves about 1/N of the data.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::{DriveId, Drives, Geometry, NodeId, Ring, StripeId};
use cairn_metadata::Client;
use cairn_placement::{Layout, Topology};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use cairn_state_machine::{RowError, RowSource};

use crate::error::RepairError;
use crate::plan::relocation::PositionMove;
use crate::scan::{drive_states, stripe_page};
use crate::status::jobs::Amount;
use crate::throttle::headroom::spare_bytes;

/// The moves that bring a stripe to the ring's placement. They are ordered so that no node ever holds more chunks than
/// it does at the start or the end, and so no step reduces fault tolerance. The exception is [`swap`].
pub fn moves(
    ring: &Ring,
    states: &BTreeMap<DriveId, DriveRow>,
    usable: &dyn Fn(DriveId) -> bool,
    stripe: StripeId,
    row: &StripeRow,
) -> Vec<PositionMove> {
    // With fewer drives than positions, leave the stripe alone.
    let Ok(wanted) = ring.place(stripe, row.shape.geometry, usable) else { return Vec::new() };
    let holds = |drive: &DriveId| row.positions.iter().any(|placed| placed.drive == *drive);
    let mut leaving: Vec<u8> = (0u8..)
        .zip(&row.positions)
        .filter(|(_, placed)| !wanted.contains(&placed.drive))
        .map(|(position, _)| position)
        .collect();
    let geometry = row.shape.geometry;
    let mut drives: Vec<DriveId> = row.positions.iter().map(|placed| placed.drive).collect();
    let is_local = geometry.local_groups() > 0;
    if leaving.is_empty() {
        let is_exposed =
            is_local && ring.exposure(geometry, &drives) > ring.exposure(geometry, &ring.arrange(geometry, wanted));
        return is_exposed.then(|| swap(ring, usable, stripe, geometry, &drives)).flatten().unwrap_or_default();
    }
    let mut targets: Vec<DriveId> = wanted.into_iter().filter(|drive| !holds(drive)).collect();
    assert_eq!(leaving.len(), targets.len(), "both placements have one distinct drive per position");
    let node = |drive: &DriveId| states.get(drive).map(|row| row.node);
    let mut load: BTreeMap<Option<NodeId>, usize> = BTreeMap::new();
    for placed in &row.positions {
        *load.entry(node(&placed.drive)).or_default() += 1;
    }
    let mut moves = Vec::with_capacity(leaving.len());
    while !leaving.is_empty() {
        // The number of chunks that the target's node would hold after the move.
        let gains = |from: usize, to: usize| {
            let (from, to) = (node(&row.positions[usize::from(leaving[from])].drive), node(&targets[to]));
            load.get(&to).copied().unwrap_or(0) + usize::from(from != to)
        };
        let exposure = |from: usize, to: usize| {
            let mut after = drives.clone();
            after[usize::from(leaving[from])] = targets[to];
            ring.exposure(geometry, &after)
        };
        let cost = |&(from, to): &(usize, usize)| (exposure(from, to), gains(from, to));
        let pairs = (0..leaving.len()).flat_map(|from| (0..targets.len()).map(move |to| (from, to)));
        let (from, to) = pairs.min_by_key(cost).expect("there is one target per moving position");
        let (position, target) = (leaving.remove(from), targets.remove(to));
        *load.entry(node(&row.positions[usize::from(position)].drive)).or_default() -= 1;
        *load.entry(node(&target)).or_default() += 1;
        drives[usize::from(position)] = target;
        moves.push(PositionMove { position, to: Some(target) });
    }
    moves
}

/// Plans the first half of an exchange of two chunks between their drives. It is needed if a stripe is on the drives that the
/// ring chooses, but one node or zone holds too many chunks of the same local group.
///
/// A drive may hold only one chunk of a stripe, so the first chunk moves to a spare drive. The next rebalancing pass moves it to
/// the drive that the second chunk has left.
fn swap(
    ring: &Ring,
    usable: &dyn Fn(DriveId) -> bool,
    stripe: StripeId,
    geometry: Geometry,
    drives: &[DriveId],
) -> Option<Vec<PositionMove>> {
    let taken: Vec<(u8, DriveId)> = (0..).zip(drives.iter().copied()).collect();
    if ring.count(usable) == drives.len() {
        return None;
    }
    let exposure = ring.exposure(geometry, drives);
    let mut pairs = (0..drives.len() as u8).flat_map(|first| (0..first).map(move |second| (first, second)));
    let (first, second) = pairs.find(|&(first, second)| {
        let mut swapped = drives.to_vec();
        swapped.swap(first.into(), second.into());
        ring.exposure(geometry, &swapped) < exposure
    })?;
    let spare = ring.next(stripe, geometry, first, &taken, usable)?;
    let moves = [(first, spare), (second, drives[usize::from(first)])];
    Some(moves.map(|(position, to)| PositionMove { position, to: Some(to) }).into())
}

/// Pages of stripes examined per call: few enough to respond quickly even with a thousand drives.
const PAGES_MAX: usize = 128;

/// A preview of rebalancing for a range of stripes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RebalancePlan {
    /// All chunks in the range.
    pub all: Amount,
    /// The chunks that would move.
    pub moving: Amount,
    pub drives: BTreeMap<DriveId, DriveDelta>,
    /// The last stripe examined, if there may be more.
    pub next: Option<StripeId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DriveDelta {
    pub label: String,
    /// Bytes on it now.
    pub bytes: u64,
    pub gains: u64,
    /// Bytes that would move off it.
    pub loses: u64,
    pub free_bytes: u64,
}

impl DriveDelta {
    /// Whether all incoming data fits. If not, the drive receives as much as fits.
    pub fn has_space(&self) -> bool {
        self.gains <= self.free_bytes
    }
}

/// Previews the next range of stripes after `after`. The preview is paginated so that no call takes long or holds a
/// view for long.
pub async fn plan(
    client: &Client,
    drives: &Arc<Drives>,
    after: Option<StripeId>,
) -> Result<RebalancePlan, RepairError> {
    let view = client.read().await?;
    let topology = Topology::new(client.clone(), drives.clone());
    let layout = topology.layout()?;
    let usable = topology.usable(&layout);
    survey(&view, &layout, &|drive| usable.contains(drive), drives, after).await.map_err(RepairError::from)
}

async fn survey(
    rows: &(impl RowSource + Sync),
    layout: &Layout,
    usable: &(dyn Fn(DriveId) -> bool + Sync),
    drives: &Drives,
    mut after: Option<StripeId>,
) -> Result<RebalancePlan, RowError> {
    let states = drive_states(rows)?;
    let mut plan = RebalancePlan::default();
    for (&drive, row) in states.iter().filter(|(_, row)| row.state == DriveState::Active) {
        let free_bytes = drives.get(drive).map_or(0, |store| spare_bytes(&store.health()));
        plan.drives.insert(drive, DriveDelta { label: row.label.clone(), free_bytes, ..DriveDelta::default() });
    }
    for _ in 0..PAGES_MAX {
        let page = stripe_page(rows, after)?;
        let Some((last, _)) = page.last() else { return Ok(plan) };
        after = Some(*last);
        for (stripe, row) in &page {
            let found = layout.ring_of(row.profile()).map(|ring| moves(ring, &states, usable, *stripe, row));
            plan.count(row, &found.unwrap_or_default());
        }
        tokio::task::yield_now().await;
    }
    Ok(RebalancePlan { next: after, ..plan })
}

impl RebalancePlan {
    /// Merges in the preview of the following range.
    pub fn add(&mut self, later: Self) {
        let Self { all, moving, drives, next } = later;
        self.all.add(all);
        self.moving.add(moving);
        for (drive, delta) in drives {
            let known = self.drives.entry(drive).or_default();
            known.bytes += delta.bytes;
            known.gains += delta.gains;
            known.loses += delta.loses;
            (known.label, known.free_bytes) = (delta.label, delta.free_bytes);
        }
        self.next = next;
    }

    fn count(&mut self, row: &StripeRow, moves: &[PositionMove]) {
        let bytes = u64::from(row.shape.chunk_bytes);
        for placed in &row.positions {
            (self.all.chunks, self.all.bytes) = (self.all.chunks + 1, self.all.bytes + bytes);
            self.drives.entry(placed.drive).or_default().bytes += bytes;
        }
        for PositionMove { position, to } in moves {
            (self.moving.chunks, self.moving.bytes) = (self.moving.chunks + 1, self.moving.bytes + bytes);
            self.drives.entry(row.positions[usize::from(*position)].drive).or_default().loses += bytes;
            if let Some(to) = to {
                self.drives.entry(*to).or_default().gains += bytes;
            }
        }
    }
}
