//! Moves one position of a stripe. The chunk is decoded from any k others, or read from its own drive if intact; it is
//! written under a new name, verified by reading it back from the device, and only then proposed. The move is complete
//! when the log commits it (invariant 10).

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use cairn_core::chunk::ChunkRecord;
use cairn_core::{ChunkName, DriveId, StripeId};
use cairn_erasure::{ChunkPlace, ChunkSource, StripePlaces};
use cairn_placement::{Layout, Stripes};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::{Operation, Outcome};
use tokio_util::sync::CancellationToken;

use crate::daemon::RepairParts;
use crate::error::RepairError;
use crate::moments::Moment;
use crate::pace::Urgency;
use crate::plan::relocation::Leaving;
use crate::plan::{Rebuild, Relocation};
use crate::room::spare_bytes;

/// Maximum number of target drives tried per position.
const TARGETS_MAX: usize = 4;

/// Moves positions using one snapshot of the topology.
#[derive(Debug)]
pub struct Mover<'a> {
    parts: &'a RepairParts,
    stripes: &'a Stripes,
    layout: Arc<Layout>,
    /// Timeout for reading a chunk from its own drive before decoding it from the others.
    patience: std::time::Duration,
    /// Drives that failed during this plan and are not tried again.
    failed: Mutex<BTreeSet<DriveId>>,
    /// Cancelled when the plan is abandoned. Moves that are waiting for the rate limiter are then planned again.
    over: CancellationToken,
}

/// Why a position moves, which determines its source and the eligible targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    /// The chunk is unreadable. If the stripe has no redundancy left, it may use the headroom reserved for clients.
    Missing(Urgency),
    /// The chunk is intact but should be on another drive. It never uses the headroom.
    Elsewhere,
}

impl<'a> Mover<'a> {
    /// Loads the current topology.
    pub async fn new(
        parts: &'a RepairParts,
        stripes: &'a Stripes,
        patience: std::time::Duration,
    ) -> Result<Self, RepairError> {
        // A read barrier: afterwards the local rows are at least as new as the plan's.
        drop(parts.client.read().await?);
        let (layout, failed, over) = (stripes.topology.layout()?, Mutex::default(), CancellationToken::new());
        Ok(Self { parts, stripes, layout, patience, failed, over })
    }

    /// Sets the token that cancels the plan.
    pub fn until(self, over: &CancellationToken) -> Self {
        Self { over: over.clone(), ..self }
    }

    /// Rebuilds a stripe's missing positions and returns the result of each.
    pub async fn rebuild(&self, rebuild: Rebuild) -> Vec<Result<u64, RepairError>> {
        let urgency = if rebuild.margin() <= 0 { Urgency::WithoutMargin } else { Urgency::Usual };
        let Rebuild { stripe, row, missing } = rebuild;
        let positions: Vec<Leaving> = missing.into_iter().map(|position| Leaving { position, to: None }).collect();
        self.move_positions(stripe, row, &positions, Need::Missing(urgency)).await
    }

    /// Moves a stripe's intact positions to other drives and returns the result of each.
    pub async fn relocate(&self, relocation: Relocation) -> Vec<Result<u64, RepairError>> {
        let Relocation { stripe, row, positions, .. } = relocation;
        self.move_positions(stripe, row, &positions, Need::Elsewhere).await
    }

    /// Moves positions sequentially, because each choice of target depends on the previous ones.
    async fn move_positions(
        &self,
        stripe: StripeId,
        mut row: StripeRow,
        positions: &[Leaving],
        need: Need,
    ) -> Vec<Result<u64, RepairError>> {
        let mut results = Vec::with_capacity(positions.len());
        for &leaving in positions {
            let moved = self.move_past_failing_drives(stripe, &row, leaving, need).await;
            results.push(moved.map(|(to, bytes)| {
                row.positions[usize::from(leaving.position)] = to;
                bytes
            }));
        }
        results
    }

    /// Tries other targets if a drive fails the write or the verification. Leaving this to the next plan would not
    /// help, since that would choose the same drive.
    async fn move_past_failing_drives(
        &self,
        stripe: StripeId,
        row: &StripeRow,
        leaving: Leaving,
        need: Need,
    ) -> Result<(PlacedChunk, u64), RepairError> {
        for _ in 1..TARGETS_MAX {
            match self.move_position(stripe, row, leaving, need).await {
                Err(error @ (RepairError::Drive(_) | RepairError::ReadBack(_))) => {
                    tracing::warn!(%stripe, error = &error as &dyn std::error::Error, "a repair write failed; trying another drive");
                    self.parts.meter.failed(&error);
                }
                moved => return moved,
            }
        }
        self.move_position(stripe, row, leaving, need).await
    }

    /// Moves one position and returns its new location and size.
    async fn move_position(
        &self,
        stripe: StripeId,
        row: &StripeRow,
        leaving: Leaving,
        need: Need,
    ) -> Result<(PlacedChunk, u64), RepairError> {
        let position = leaving.position;
        let urgency = if let Need::Missing(urgency) = need { urgency } else { Urgency::Usual };
        // Fail before waiting for the rate limiter if there is no target.
        self.target(stripe, row, leaving, need)?;
        let admitted = self.parts.pace.admit(u64::from(row.shape.chunk_bytes), urgency);
        self.over.run_until_cancelled(admitted).await.ok_or(RepairError::Halted)??;
        let target = self.target(stripe, row, leaving, need)?;
        let drives = &self.parts.drives;
        // The ticket prevents the new chunk from being condemned as an orphan before it is committed.
        let ticket = self.parts.client.begin_write();
        let to = PlacedChunk { drive: target, write: ticket.id() };
        let record = self.read(stripe, row, position, to, need).await?;
        Moment::ChunkMade.comes();
        let name = ChunkName { stripe, position, write: to.write };
        let head = record.head.clone();
        let store = drives.get(target)?;
        if let Err(error) = store.put(record).await {
            self.give_up_on(target);
            return Err(error.into());
        }
        Moment::ChunkWritten.comes();
        match store.read_back(name).await {
            Ok(found) if *found == *head => Moment::ChunkReadBack.comes(),
            Ok(_) | Err(_) => {
                self.give_up_on(target);
                return Err(RepairError::ReadBack(target));
            }
        }
        let from = row.positions[usize::from(position)];
        let proposal = Operation::MovePosition { stripe, position, from, to };
        match self.parts.client.propose(vec![proposal]).await?.into_iter().next() {
            Some(Outcome::Refused(refusal)) => Err(RepairError::Refused(refusal)),
            _ => {
                Moment::ChunkMoved.comes();
                Ok((to, u64::from(head.length())))
            }
        }
    }

    /// Produces the position's chunk under its new name.
    async fn read(
        &self,
        stripe: StripeId,
        row: &StripeRow,
        position: u8,
        to: PlacedChunk,
        need: Need,
    ) -> Result<ChunkRecord, RepairError> {
        let positions = row.positions.iter().map(|placed| ChunkPlace { drive: placed.drive, write: placed.write });
        let places = StripePlaces { id: stripe, shape: row.shape, positions: positions.collect() };
        let (reader, now) = (&self.stripes.reader, self.parts.clock.wall());
        if need == Need::Elsewhere {
            // This falls back to decoding if the drive fails, but would wait forever if it hangs.
            let itself = reader.chunk_anew(&places, position, ChunkSource::ItselfFirst, to.write, now);
            if let Ok(Ok(record)) = tokio::time::timeout(self.patience, itself).await {
                return Ok(record);
            }
        }
        let others = reader.chunk_anew(&places, position, ChunkSource::Others, to.write, now).await;
        others.map_err(|error| RepairError::Undecodable { stripe, what: error.to_string() })
    }

    /// Chooses a target by the ring, among drives that hold no other position of the stripe. The position's own drive
    /// is eligible if it is active, since then only the chunk was damaged.
    fn target(&self, stripe: StripeId, row: &StripeRow, leaving: Leaving, need: Need) -> Result<DriveId, RepairError> {
        let Leaving { position, to } = leaving;
        let others: Vec<DriveId> =
            (0u8..).zip(&row.positions).filter(|(at, _)| *at != position).map(|(_, placed)| placed.drive).collect();
        let failed = self.failed.lock().unwrap_or_else(PoisonError::into_inner);
        let takes = |drive: DriveId| {
            let health = self.parts.drives.get(drive).map(|store| store.health());
            health.is_ok_and(|health| {
                let last = need == Need::Missing(Urgency::WithoutMargin);
                let room = last || spare_bytes(&health) >= u64::from(row.shape.chunk_bytes);
                health.writable.is_ok() && room
            })
        };
        let usable = |drive: DriveId| self.layout.is_active(drive) && !failed.contains(&drive) && takes(drive);
        let target = match to {
            Some(to) => Some(to).filter(|to| !others.contains(to) && usable(*to)),
            None => self.layout.ring.next(stripe, &others, &usable),
        };
        target.ok_or(RepairError::NoDrive(stripe))
    }

    fn give_up_on(&self, drive: DriveId) {
        self.failed.lock().unwrap_or_else(PoisonError::into_inner).insert(drive);
    }
}
