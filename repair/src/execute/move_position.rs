//! Moving one position of a stripe: read any k and code the lost one, or read a sound one from its own drive; write it under
//! a new name, read it back from the device, and only then propose it. Done is what the log answered (invariant 10).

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

/// How many drives are tried for one position.
const TARGETS_MAX: usize = 4;

/// Moves positions by one picture of the topology.
#[derive(Debug)]
pub struct Mover<'a> {
    parts: &'a RepairParts,
    stripes: &'a Stripes,
    layout: Arc<Layout>,
    /// How long a drive that is to be left may take for its chunk before the others are read instead.
    patience: std::time::Duration,
    /// Drives that failed during this plan: the next position does not try them again.
    failed: Mutex<BTreeSet<DriveId>>,
    /// Cancelled when the plan is over: what waits for leave to write is planned again.
    over: CancellationToken,
}

/// Why a position moves, which decides from where it is read and which drives may take it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    /// It cannot be read. Where the next loss would cost data, it may take room that is kept for writers.
    Missing(Urgency),
    /// It can be read where it is, and should not be there. It goes only where there is room to spare.
    Elsewhere,
}

impl<'a> Mover<'a> {
    /// Reads the topology.
    pub async fn new(
        parts: &'a RepairParts,
        stripes: &'a Stripes,
        patience: std::time::Duration,
    ) -> Result<Self, RepairError> {
        // Read for its own sake: from here on this node's rows are as new as the plan's.
        drop(parts.client.read().await?);
        let (layout, failed, over) = (stripes.topology.layout()?, Mutex::default(), CancellationToken::new());
        Ok(Self { parts, stripes, layout, patience, failed, over })
    }

    /// The same, until somebody says that the plan is over.
    pub fn until(self, over: &CancellationToken) -> Self {
        Self { over: over.clone(), ..self }
    }

    /// Rebuilds a stripe's missing positions; what came of each.
    pub async fn rebuild(&self, rebuild: Rebuild) -> Vec<Result<u64, RepairError>> {
        let urgency = if rebuild.margin() <= 0 { Urgency::WithoutMargin } else { Urgency::Usual };
        let Rebuild { stripe, row, missing } = rebuild;
        let positions: Vec<Leaving> = missing.into_iter().map(|position| Leaving { position, to: None }).collect();
        self.move_positions(stripe, row, &positions, Need::Missing(urgency)).await
    }

    /// Moves a stripe's positions away from drives that are to be left; what came of each.
    pub async fn relocate(&self, relocation: Relocation) -> Vec<Result<u64, RepairError>> {
        let Relocation { stripe, row, positions, .. } = relocation;
        self.move_positions(stripe, row, &positions, Need::Elsewhere).await
    }

    /// One after the other: each choice of a drive must see the one before it.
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

    /// Tries other drives where one does not take the chunk, or does not keep it. To wait for the next plan would not do: that one
    /// begins with the same drive again.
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
                    tracing::warn!(%stripe, error = &error as &dyn std::error::Error, "a chunk is put elsewhere");
                    self.parts.meter.failed(&error);
                }
                moved => return moved,
            }
        }
        self.move_position(stripe, row, leaving, need).await
    }

    /// Puts one position elsewhere: where it is now, and how many bytes that were.
    async fn move_position(
        &self,
        stripe: StripeId,
        row: &StripeRow,
        leaving: Leaving,
        need: Need,
    ) -> Result<(PlacedChunk, u64), RepairError> {
        let position = leaving.position;
        let urgency = if let Need::Missing(urgency) = need { urgency } else { Urgency::Usual };
        // Whoever has nowhere to go waits for nothing.
        self.target(stripe, row, leaving, need)?;
        let admitted = self.parts.pace.admit(u64::from(row.shape.chunk_bytes), urgency);
        self.over.run_until_cancelled(admitted).await.ok_or(RepairError::Halted)??;
        let target = self.target(stripe, row, leaving, need)?;
        let drives = &self.parts.drives;
        // While the ticket lives, nobody takes the new chunk for an orphan: its session may still commit it.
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

    /// The position's chunk under its new name.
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
            // Where the drive itself fails this decodes from the others, but it would wait for ever for one that hangs.
            let itself = reader.chunk_anew(&places, position, ChunkSource::ItselfFirst, to.write, now);
            if let Ok(Ok(record)) = tokio::time::timeout(self.patience, itself).await {
                return Ok(record);
            }
        }
        let others = reader.chunk_anew(&places, position, ChunkSource::Others, to.write, now).await;
        others.map_err(|error| RepairError::Undecodable { stripe, what: error.to_string() })
    }

    /// The ring's choice among drives that hold no other position of the stripe. The position's own drive may take it
    /// again, if the log calls it active: only the chunk was damaged then.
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
