//! Moves one position of a stripe. The chunk is decoded from any k others, or read from its own drive if intact; it is
//! written under a new name, verified by reading it back from the device, and only then proposed. The move is complete
//! when the log commits it (invariant 10).

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use cairn_core::chunk::ChunkRecord;
use cairn_core::{ChunkName, DriveId, StripeId};
use cairn_erasure::{ChunkSource, StripePlacement};
use cairn_placement::{Layout, StripePlacer, placement_of};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::{Operation, Outcome};
use tokio_util::sync::CancellationToken;

use crate::daemon::RepairDeps;
use crate::error::RepairError;
use crate::execute::failpoints::Failpoint;
use crate::plan::relocation::PositionMove;
use crate::plan::{Rebuild, Relocation};
use crate::throttle::Urgency;
use crate::throttle::headroom::spare_bytes;

/// Maximum number of target drives tried per position.
const TARGETS_MAX: usize = 4;

/// Moves positions using one snapshot of the topology.
#[derive(Debug)]
pub struct Mover<'a> {
    deps: &'a RepairDeps,
    stripes: &'a StripePlacer,
    layout: Arc<Layout>,
    /// Timeout for reading a chunk from its own drive before decoding it from the others.
    read_timeout: std::time::Duration,
    /// Drives that failed during this plan and are not tried again.
    failed: Mutex<BTreeSet<DriveId>>,
    /// Cancelled when the plan is abandoned. Moves that are waiting for the rate limiter are then planned again.
    cancel: CancellationToken,
}

/// Why a position moves, which determines its source and the eligible targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MoveReason<'s> {
    /// The chunk is unreadable. If the stripe has no redundancy left, it may use the headroom reserved for clients.
    Missing(Urgency),
    /// The chunk is intact but should be on another drive. It never uses the headroom.
    Relocate,
    /// The chunk is missing, but was moved after the recovered index to where this placement says. That may be its only copy.
    Adopt(&'s StripePlacement),
}

impl MoveReason<'_> {
    fn urgency(self) -> Urgency {
        match self {
            Self::Missing(urgency) => urgency,
            Self::Relocate => Urgency::Normal,
            Self::Adopt(_) => Urgency::Critical,
        }
    }
}

impl<'a> Mover<'a> {
    pub async fn new(
        deps: &'a RepairDeps,
        stripes: &'a StripePlacer,
        read_timeout: std::time::Duration,
    ) -> Result<Self, RepairError> {
        // A read barrier: afterwards the local rows are at least as new as the plan's.
        drop(deps.client.read().await?);
        let (layout, failed, cancel) = (stripes.topology.layout()?, Mutex::default(), CancellationToken::new());
        Ok(Self { deps, stripes, layout, read_timeout, failed, cancel })
    }

    pub fn with_cancellation(self, cancel: &CancellationToken) -> Self {
        Self { cancel: cancel.clone(), ..self }
    }

    /// Rebuilds a stripe's missing positions and returns the result of each.
    pub async fn rebuild(&self, rebuild: Rebuild) -> Vec<Result<u64, RepairError>> {
        let urgency = if rebuild.margin() <= 0 { Urgency::Critical } else { Urgency::Normal };
        let Rebuild { stripe, row, missing } = rebuild;
        let positions: Vec<PositionMove> =
            missing.into_iter().map(|position| PositionMove { position, to: None }).collect();
        self.move_positions(stripe, row, &positions, MoveReason::Missing(urgency)).await
    }

    /// Moves a stripe's intact positions to other drives and returns the result of each.
    pub async fn relocate(&self, relocation: Relocation) -> Vec<Result<u64, RepairError>> {
        let Relocation { stripe, row, positions, .. } = relocation;
        self.move_positions(stripe, row, &positions, MoveReason::Relocate).await
    }

    /// Copies positions from the chunks in `sources`, each to its `to` if that is eligible, and returns the result of each.
    pub(crate) async fn adopt(
        &self,
        row: StripeRow,
        sources: &StripePlacement,
        positions: &[PositionMove],
    ) -> Vec<Result<u64, RepairError>> {
        self.move_positions(sources.id, row, positions, MoveReason::Adopt(sources)).await
    }

    /// Moves positions sequentially, because each choice of target depends on the previous ones.
    async fn move_positions(
        &self,
        stripe: StripeId,
        mut row: StripeRow,
        positions: &[PositionMove],
        reason: MoveReason<'_>,
    ) -> Vec<Result<u64, RepairError>> {
        let mut results = Vec::with_capacity(positions.len());
        for &movement in positions {
            let moved = self.move_with_fallback(stripe, &row, movement, reason).await;
            results.push(moved.map(|(to, bytes)| {
                row.positions[usize::from(movement.position)] = to;
                bytes
            }));
        }
        results
    }

    /// Tries other targets if a drive fails the write or the verification. Leaving this to the next plan would not
    /// help, since that would choose the same drive.
    async fn move_with_fallback(
        &self,
        stripe: StripeId,
        row: &StripeRow,
        movement: PositionMove,
        reason: MoveReason<'_>,
    ) -> Result<(PlacedChunk, u64), RepairError> {
        for _ in 1..TARGETS_MAX {
            match self.move_position(stripe, row, movement, reason).await {
                Err(error @ (RepairError::Drive(_) | RepairError::ReadBack(_))) => {
                    tracing::warn!(%stripe, error = &error as &dyn std::error::Error, "a repair write failed; trying another drive");
                    self.deps.status.record_failure(&error);
                }
                moved => return moved,
            }
        }
        self.move_position(stripe, row, movement, reason).await
    }

    async fn move_position(
        &self,
        stripe: StripeId,
        row: &StripeRow,
        movement: PositionMove,
        reason: MoveReason<'_>,
    ) -> Result<(PlacedChunk, u64), RepairError> {
        let position = movement.position;
        // Fail before waiting for the rate limiter if there is no target.
        self.target(stripe, row, movement, reason)?;
        let admitted = self.deps.limiter.admit(u64::from(row.shape.chunk_bytes), reason.urgency());
        self.cancel.run_until_cancelled(admitted).await.ok_or(RepairError::Halted)??;
        let target = self.target(stripe, row, movement, reason)?;
        let drives = &self.deps.drives;
        // The ticket prevents the new chunk from being condemned as an orphan before it is committed.
        let ticket = self.deps.client.begin_write();
        let to = PlacedChunk { drive: target, write: ticket.id() };
        let record = self.read(stripe, row, position, to, reason).await?;
        Failpoint::ChunkMade.hit();
        let name = ChunkName { stripe, position, write: to.write };
        let head = record.header.clone();
        let store = drives.get(target)?;
        if let Err(error) = store.put(record).await {
            self.exclude(target);
            return Err(error.into());
        }
        Failpoint::ChunkWritten.hit();
        match store.read_back(name).await {
            Ok(found) if *found == *head => Failpoint::ChunkReadBack.hit(),
            Ok(_) | Err(_) => {
                self.exclude(target);
                return Err(RepairError::ReadBack(target));
            }
        }
        let from = row.positions[usize::from(position)];
        let proposal = Operation::MovePosition { stripe, position, from, to };
        match self.deps.client.propose(vec![proposal]).await?.into_iter().next() {
            Some(Outcome::Rejected(rejection)) => Err(RepairError::Rejected(rejection)),
            _ => {
                Failpoint::ChunkMoved.hit();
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
        reason: MoveReason<'_>,
    ) -> Result<ChunkRecord, RepairError> {
        let places = if let MoveReason::Adopt(sources) = reason { sources.clone() } else { placement_of(stripe, row) };
        let (reader, now) = (&self.stripes.reader, self.deps.clock.wall());
        if !matches!(reason, MoveReason::Missing(_)) {
            // This falls back to decoding if the drive fails, but would wait forever if it hangs.
            let itself = reader.rebuild_chunk(&places, position, ChunkSource::CopyOrDecode, to.write, now);
            if let Ok(Ok(record)) = tokio::time::timeout(self.read_timeout, itself).await {
                return Ok(record);
            }
        }
        let others = reader.rebuild_chunk(&places, position, ChunkSource::Decode, to.write, now).await;
        others.map_err(|error| RepairError::Undecodable { stripe, reason: error.to_string() })
    }

    /// Chooses a target by the ring, among drives that hold no other position of the stripe. The position's own drive
    /// is eligible if it is active, since then only the chunk was damaged.
    fn target(
        &self,
        stripe: StripeId,
        row: &StripeRow,
        movement: PositionMove,
        reason: MoveReason<'_>,
    ) -> Result<DriveId, RepairError> {
        let PositionMove { position, to } = movement;
        let others: Vec<DriveId> =
            (0u8..).zip(&row.positions).filter(|(at, _)| *at != position).map(|(_, placed)| placed.drive).collect();
        let failed = self.failed.lock().unwrap_or_else(PoisonError::into_inner);
        let has_space = |drive: DriveId| {
            let health = self.deps.drives.get(drive).map(|store| store.health());
            health.is_ok_and(|health| {
                let critical = reason.urgency() == Urgency::Critical;
                let fits = critical || spare_bytes(&health) >= u64::from(row.shape.chunk_bytes);
                health.writable.is_ok() && fits
            })
        };
        let usable = |drive: DriveId| self.layout.is_active(drive) && !failed.contains(&drive) && has_space(drive);
        let target = match to.filter(|to| !others.contains(to) && usable(*to)) {
            None if to.is_none() || matches!(reason, MoveReason::Adopt(_)) => {
                self.layout.ring.next(stripe, &others, &usable)
            }
            requested => requested,
        };
        target.ok_or(RepairError::NoDrive(stripe))
    }

    fn exclude(&self, drive: DriveId) {
        self.failed.lock().unwrap_or_else(PoisonError::into_inner).insert(drive);
    }
}
