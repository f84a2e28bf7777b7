//! Where the ring would put data, against where it is. Only positions move whose drive is not among the ring's choice, so one
//! drive more among N takes about 1/N of the data, and nothing else goes anywhere.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::{DriveId, Drives, NodeId, Ring, StripeId};
use cairn_metadata::Client;
use cairn_placement::Topology;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use cairn_state_machine::{RowError, RowSource};
use serde::{Deserialize, Serialize};

use crate::census::{drive_states, stripe_page};
use crate::error::RepairError;
use crate::jobs::Amount;
use crate::plan::relocation::Leaving;
use crate::room::spare_bytes;

/// What the ring would have moved of one stripe: in an order in which no node ever holds more of it than it does now or will in the
/// end, so that no step makes it less safe.
pub fn moves(
    ring: &Ring,
    states: &BTreeMap<DriveId, DriveRow>,
    usable: &dyn Fn(DriveId) -> bool,
    stripe: StripeId,
    row: &StripeRow,
) -> Vec<Leaving> {
    // Fewer drives than positions: it stays as it is.
    let Ok(wanted) = ring.place(stripe, row.positions.len(), usable) else { return Vec::new() };
    let holds = |drive: &DriveId| row.positions.iter().any(|placed| placed.drive == *drive);
    let mut leaving: Vec<u8> = (0u8..)
        .zip(&row.positions)
        .filter(|(_, placed)| !wanted.contains(&placed.drive))
        .map(|(position, _)| position)
        .collect();
    if leaving.is_empty() {
        return Vec::new();
    }
    let mut targets: Vec<DriveId> = wanted.into_iter().filter(|drive| !holds(drive)).collect();
    assert_eq!(leaving.len(), targets.len(), "both are as many distinct drives as there are positions");
    let node = |drive: &DriveId| states.get(drive).map(|row| row.node);
    let mut load: BTreeMap<Option<NodeId>, usize> = BTreeMap::new();
    for placed in &row.positions {
        *load.entry(node(&placed.drive)).or_default() += 1;
    }
    let mut moves = Vec::with_capacity(leaving.len());
    while !leaving.is_empty() {
        // What the node that gains would hold behind the step.
        let gains = |from: usize, to: usize| {
            let (from, to) = (node(&row.positions[usize::from(leaving[from])].drive), node(&targets[to]));
            load.get(&to).copied().unwrap_or(0) + usize::from(from != to)
        };
        let pairs = (0..leaving.len()).flat_map(|from| (0..targets.len()).map(move |to| (from, to)));
        let (from, to) = pairs.min_by_key(|&(from, to)| gains(from, to)).expect("as many leave as there are targets");
        let (position, target) = (leaving.remove(from), targets.remove(to));
        *load.entry(node(&row.positions[usize::from(position)].drive)).or_default() -= 1;
        *load.entry(node(&target)).or_default() += 1;
        moves.push(Leaving { position, to: Some(target) });
    }
    moves
}

/// How many pages of stripes are looked at for one part of a plan: few enough that it is soon there, with a thousand drives, too.
const PAGES: usize = 128;

/// What rebalancing would move of some stripes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RebalancePlan {
    /// All chunks there are.
    pub all: Amount,
    /// Those that would move.
    pub moving: Amount,
    /// What each drive has now, gains, loses, and may be filled with.
    pub drives: BTreeMap<DriveId, Share>,
    /// The last stripe that was looked at, where there may be more.
    pub next: Option<StripeId>,
}

/// One drive's part in it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// What people call it.
    pub label: String,
    /// Bytes on it now.
    pub bytes: u64,
    /// Bytes that come.
    pub gains: u64,
    /// Bytes that go.
    pub loses: u64,
    /// What it may be filled with.
    pub room_bytes: u64,
}

impl Share {
    /// Whether all that would come has room; if not, as much comes as fits.
    pub fn has_room(&self) -> bool {
        self.gains <= self.room_bytes
    }
}

/// Looks at the next stripes behind one, and moves nothing. There may be millions: nobody should have to wait for all of them at
/// once, and no view should be held for so long.
pub async fn plan(
    client: &Client,
    drives: &Arc<Drives>,
    after: Option<StripeId>,
) -> Result<RebalancePlan, RepairError> {
    let view = client.read().await?;
    let topology = Topology::new(client.clone(), drives.clone());
    let layout = topology.layout()?;
    let usable = topology.usable(&layout);
    survey(&view, &layout.ring, &|drive| usable.contains(drive), drives, after).await.map_err(RepairError::from)
}

async fn survey(
    rows: &(impl RowSource + Sync),
    ring: &Ring,
    usable: &(dyn Fn(DriveId) -> bool + Sync),
    drives: &Drives,
    mut after: Option<StripeId>,
) -> Result<RebalancePlan, RowError> {
    let states = drive_states(rows)?;
    let mut plan = RebalancePlan::default();
    for (&drive, row) in states.iter().filter(|(_, row)| row.state == DriveState::Active) {
        let room_bytes = drives.get(drive).map_or(0, |store| spare_bytes(&store.health()));
        plan.drives.insert(drive, Share { label: row.label.clone(), room_bytes, ..Share::default() });
    }
    for _ in 0..PAGES {
        let page = stripe_page(rows, after)?;
        let Some((last, _)) = page.last() else { return Ok(plan) };
        after = Some(*last);
        for (stripe, row) in &page {
            plan.count(row, &moves(ring, &states, usable, *stripe, row));
        }
        // Others want to be served.
        tokio::task::yield_now().await;
    }
    Ok(RebalancePlan { next: after, ..plan })
}

impl RebalancePlan {
    /// Adds what was found among later stripes.
    pub fn add(&mut self, later: Self) {
        let Self { all, moving, drives, next } = later;
        self.all.add(all);
        self.moving.add(moving);
        for (drive, share) in drives {
            let known = self.drives.entry(drive).or_default();
            known.bytes += share.bytes;
            known.gains += share.gains;
            known.loses += share.loses;
            (known.label, known.room_bytes) = (share.label, share.room_bytes);
        }
        self.next = next;
    }

    fn count(&mut self, row: &StripeRow, moves: &[Leaving]) {
        let bytes = u64::from(row.shape.chunk_bytes);
        for placed in &row.positions {
            (self.all.chunks, self.all.bytes) = (self.all.chunks + 1, self.all.bytes + bytes);
            self.drives.entry(placed.drive).or_default().bytes += bytes;
        }
        for Leaving { position, to } in moves {
            (self.moving.chunks, self.moving.bytes) = (self.moving.chunks + 1, self.moving.bytes + bytes);
            self.drives.entry(row.positions[usize::from(*position)].drive).or_default().loses += bytes;
            if let Some(to) = to {
                self.drives.entry(*to).or_default().gains += bytes;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{Geometry, LogIndex, RingDrive, SessionId, StripeShape, WallTime, WriteId};
    use cairn_state_machine::rows::stripe::PlacedChunk;

    use super::*;

    const STRIPES: u64 = 3000;

    /// So many drives, some on each node.
    fn cluster(drives: u64, on_each: u64) -> (Ring, BTreeMap<DriveId, DriveRow>) {
        let row = |drive: u64| DriveRow {
            node: NodeId(drive / on_each),
            weight: 1,
            state: DriveState::Active,
            since: LogIndex(0),
            changed: WallTime(0),
            label: String::new(),
        };
        let states: BTreeMap<DriveId, DriveRow> = (0..drives).map(|drive| (DriveId(drive), row(drive))).collect();
        let member = |(&drive, row): (&DriveId, &DriveRow)| RingDrive {
            drive,
            node: row.node,
            zone: String::new(),
            weight: row.weight,
        };
        (Ring::new(states.iter().map(member)), states)
    }

    fn placed(ring: &Ring, geometry: Geometry, counter: u64) -> (StripeId, StripeRow) {
        let write = WriteId { session: SessionId(7), counter };
        let drives = ring.place(StripeId(write), geometry.positions(), &|_| true).unwrap();
        let positions = drives.into_iter().map(|drive| PlacedChunk { drive, write }).collect();
        let shape = StripeShape { geometry, chunk_bytes: 4096, block_bytes: 4096 };
        (StripeId(write), StripeRow { shape, positions, profile: None })
    }

    #[test]
    fn one_drive_more_takes_its_share_and_nothing_else_moves() {
        let geometry: Geometry = "4+2".parse().unwrap();
        for (before, on_each) in [(7, 1), (12, 1), (23, 4)] {
            let (old, _) = cluster(before, on_each);
            let (new, states) = cluster(before + 1, on_each);
            let (mut all, mut moved) = (0, 0);
            for counter in 0..STRIPES {
                let (stripe, row) = placed(&old, geometry, counter);
                let found = moves(&new, &states, &|_| true, stripe, &row);
                assert!(found.len() <= 1 || on_each > 1, "{found:?}");
                (all, moved) = (all + row.positions.len(), moved + found.len());
                let (again, unmoved) = placed(&new, geometry, counter);
                assert!(moves(&new, &states, &|_| true, again, &unmoved).is_empty(), "what is there stays");
            }
            let share = moved as f64 / all as f64 * (before + 1) as f64;
            assert!((0.8..=1.2).contains(&share), "{share} times 1/{} moves", before + 1);
        }
    }

    #[test]
    fn no_step_puts_more_on_a_node_than_before_or_in_the_end() {
        let geometry: Geometry = "4+2".parse().unwrap();
        let (old, _) = cluster(8, 2);
        let (new, states) = cluster(12, 2);
        let most = |row: &StripeRow| {
            let mut load: BTreeMap<NodeId, usize> = BTreeMap::new();
            row.positions.iter().for_each(|placed| *load.entry(states[&placed.drive].node).or_default() += 1);
            load.into_values().max().unwrap()
        };
        let mut steps = 0;
        for counter in 0..STRIPES {
            let (stripe, mut row) = placed(&old, geometry, counter);
            let found = moves(&new, &states, &|_| true, stripe, &row);
            let bound = most(&row).max(most(&placed(&new, geometry, counter).1));
            for Leaving { position, to } in found {
                row.positions[usize::from(position)].drive = to.unwrap();
                assert!(most(&row) <= bound, "{counter}");
                steps += 1;
            }
            assert!(moves(&new, &states, &|_| true, stripe, &row).is_empty());
        }
        assert!(steps > 1000);
    }
}
