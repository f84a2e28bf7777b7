//! What the margin of a stripe depends on besides its row: the known failures, and which drives fail together.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::{ChunkName, DriveId, NodeId, StripeId, WriteId};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveState};
use cairn_state_machine::{Row, RowError, RowSource};
use serde::{Deserialize, Serialize};

use crate::scan::damage::{DamageSet, chunk_at};
use crate::scan::drive_states;
use crate::supervise::zones;

/// Once this many chunks of a drive are damaged, all its chunks count as missing. That bounds the list that nodes exchange.
pub const DRIVE_DAMAGE_MAX: usize = 256;

/// The chunks that are missing or corrupt on drives that respond. A rebuilt chunk has a new name, so an old entry is harmless.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage(BTreeMap<DriveId, BTreeSet<DamagedChunk>>);

/// The position is omitted: a drive holds only one position of a stripe, so the stripe and the write id identify the chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct DamagedChunk {
    stripe: u128,
    write: u128,
}

impl DamagedChunk {
    fn new(stripe: StripeId, write: WriteId) -> Self {
        Self { stripe: u128::from_be_bytes(stripe.0.to_bytes()), write: u128::from_be_bytes(write.to_bytes()) }
    }
}

impl Damage {
    /// The damage that this node's readers and scrubs have found, and that `rows` still refer to.
    pub async fn reported(reports: &DamageSet, rows: &(impl RowSource + Sync)) -> Result<Self, RowError> {
        let mut damage = Self::default();
        for chunk in reports.snapshot().into_keys() {
            if let Some((drive, current)) = chunk_at(rows, (chunk.stripe, chunk.position))?
                && current == chunk
            {
                damage.add(drive, chunk);
            }
            tokio::task::consume_budget().await;
        }
        Ok(damage)
    }

    pub fn add(&mut self, drive: DriveId, chunk: ChunkName) {
        self.insert(drive, DamagedChunk::new(chunk.stripe, chunk.write));
    }

    pub fn merge(&mut self, other: &Self) {
        for (&drive, chunks) in &other.0 {
            chunks.iter().for_each(|&chunk| self.insert(drive, chunk));
        }
    }

    fn insert(&mut self, drive: DriveId, chunk: DamagedChunk) {
        let chunks = self.0.entry(drive).or_default();
        if chunks.len() < DRIVE_DAMAGE_MAX {
            chunks.insert(chunk);
        }
    }

    fn contains(&self, drive: DriveId, chunk: DamagedChunk) -> bool {
        self.0.get(&drive).is_some_and(|chunks| chunks.contains(&chunk))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Conditions {
    /// The drives whose chunks all count as missing.
    pub failed: BTreeSet<DriveId>,
    pub damage: Damage,
    /// Maps the drives that share a physical disk to one of them, which identifies that disk.
    pub disks: BTreeMap<DriveId, DriveId>,
    pub nodes: BTreeMap<DriveId, NodeId>,
    /// Empty if there is only one zone.
    pub zones: BTreeMap<NodeId, String>,
    pub is_recovering: bool,
}

impl Conditions {
    /// The conditions as far as the rows record them.
    pub fn read(rows: &impl RowSource) -> Result<Self, RowError> {
        let is_recovering = RecoveryRow::unfinished(rows)?.is_some();
        let mut conditions = Self { zones: zones(rows)?, is_recovering, ..Self::default() };
        if conditions.zones.values().collect::<BTreeSet<_>>().len() < 2 {
            conditions.zones.clear();
        }
        for (drive, row) in drive_states(rows)? {
            conditions.nodes.insert(drive, row.node);
            // A lost drive counts as failed only while it has chunks. The end of its rebuild thus changes the conditions, which
            // makes the tracker count the margins again.
            if matches!(row.state, DriveState::Lost | DriveState::Removed)
                && DriveLedgerRow::get(rows, &drive)?.is_some_and(|it| it.chunks > 0)
            {
                conditions.failed.insert(drive);
            }
        }
        Ok(conditions)
    }

    pub(super) fn has_failed(&self, drive: DriveId) -> bool {
        self.failed.contains(&drive) || self.damage.0.get(&drive).is_some_and(|chunks| chunks.len() >= DRIVE_DAMAGE_MAX)
    }

    pub fn missing_positions(&self, id: StripeId, row: &StripeRow) -> Vec<u8> {
        let missing = (0..).zip(&row.positions).filter(|(_, placed)| {
            self.has_failed(placed.drive) || self.damage.contains(placed.drive, DamagedChunk::new(id, placed.write))
        });
        missing.map(|(position, _)| position).collect()
    }

    pub(super) fn is_readable(&self, id: StripeId, row: &StripeRow) -> bool {
        row.shape.geometry.is_decodable(self.missing_positions(id, row))
    }

    /// The most chunks of one stripe that have been damaged since `before`, on drives that have not failed.
    pub(super) fn new_damage_max(&self, before: &Self) -> usize {
        let mut by_stripe = BTreeMap::<u128, usize>::new();
        for (&drive, chunks) in self.damage.0.iter().filter(|(drive, _)| !self.has_failed(**drive)) {
            for chunk in chunks.iter().filter(|chunk| !before.damage.contains(drive, **chunk)) {
                *by_stripe.entry(chunk.stripe).or_default() += 1;
            }
        }
        by_stripe.into_values().max().unwrap_or(0)
    }

    pub fn disk(&self, drive: DriveId) -> DriveId {
        self.disks.get(&drive).copied().unwrap_or(drive)
    }

    pub(super) fn node(&self, drive: DriveId) -> Option<NodeId> {
        self.nodes.get(&drive).copied()
    }

    pub(super) fn zone(&self, drive: DriveId) -> Option<&str> {
        self.zones.get(&self.node(drive)?).map(String::as_str)
    }
}
