//! The repair leader's side of moving a position: it chooses the target, has the target's node produce the chunk under a new name
//! and read it back (`worker`), and only then proposes it. The move is complete when the log commits it (invariant 10).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::{DriveId, NodeId, Ring, Scheme, StripeId};
use cairn_erasure::StripePlacement;
use cairn_placement::{Layout, StripePlacer, placement_of};
use cairn_state_machine::rows::stripe::{PlacedChunk, StripeRow};
use cairn_state_machine::{Operation, Outcome};
use tokio::time::Instant;

use super::dispatch::{Dispatcher, NODE_TASKS_MAX};
use super::worker::{MoveTask, TaskError};
use crate::daemon::RepairDeps;
use crate::error::RepairError;
use crate::execute::failpoints::Failpoint;
use crate::plan::relocation::{PositionMove, Priority, StripeMove};
use crate::plan::spread::keeps_limit;
use crate::scan::drive_states;
use crate::supervise::zones;
use crate::throttle::Urgency;
use crate::throttle::headroom::{room_bytes, spare_bytes};

/// Maximum number of target drives tried per position.
const TARGETS_MAX: usize = 4;

/// How long a drive that failed a write is not chosen again.
const EXCLUSION: Duration = Duration::from_secs(300);

/// Bounds the leader's memory, and the delay before more urgent work starts.
const WINDOW_MAX: usize = 4096;

/// Moves positions using one snapshot of the topology.
#[derive(Debug)]
pub struct Mover {
    deps: RepairDeps,
    dispatcher: Arc<Dispatcher>,
    pub(crate) layout: Arc<Layout>,
    /// The zone and node of each drive.
    places: BTreeMap<DriveId, (String, NodeId)>,
    nodes: usize,
    /// Timeout for reading a chunk from its own drive before decoding it from the others.
    copy_timeout: Duration,
    excluded_until: Mutex<BTreeMap<DriveId, Instant>>,
}

/// Why a position moves, which determines its source and the eligible targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MoveReason<'s> {
    Planned(Priority),
    /// Adoption: the chunk is missing because it was moved after the log index to which the metadata was recovered. The placement
    /// says where the chunk is now, which may be its only copy.
    Adopt(&'s StripePlacement),
}

impl MoveReason<'_> {
    fn urgency(self) -> Urgency {
        if let Self::Planned(priority) = self { priority.urgency() } else { Urgency::Critical }
    }
}

impl Mover {
    pub async fn new(deps: &RepairDeps, stripes: &StripePlacer, copy_timeout: Duration) -> Result<Self, RepairError> {
        // This linearizable read also ensures that the local rows are at least as new as those from which the plan was made.
        let view = deps.client.read().await?;
        let (layout, zones) = (stripes.topology.layout()?, zones(&view)?);
        let place = |node| (zones.get(&node).cloned().unwrap_or_default(), node);
        let places = drive_states(&view)?.into_iter().map(|(drive, row)| (drive, place(row.node))).collect();
        let dispatcher = Dispatcher::new(deps);
        let (deps, nodes) = (deps.clone(), zones.len());
        Ok(Self { deps, dispatcher, layout, places, nodes, copy_timeout, excluded_until: Mutex::default() })
    }

    /// Takes over the per-node task queues of an `earlier` mover, whose moves may still be in flight.
    pub(crate) fn succeeding(self, earlier: &Self) -> Self {
        Self { dispatcher: earlier.dispatcher.clone(), ..self }
    }

    /// The number of concurrent moves that keeps every node's worker busy.
    pub(crate) fn window(&self) -> usize {
        (2 * NODE_TASKS_MAX * self.nodes).min(WINDOW_MAX)
    }

    /// Whether a target drive is available for any of the planned positions.
    pub(crate) fn can_start(&self, planned: &StripeMove) -> bool {
        let reason = MoveReason::Planned(planned.priority);
        planned.positions.iter().any(|&movement| self.target(planned.stripe, &planned.row, movement, reason).is_ok())
    }

    /// Moves a stripe's positions and returns the result of each. The caller applies the rate limit.
    pub async fn run(&self, planned: StripeMove) -> Vec<Result<u64, RepairError>> {
        let StripeMove { stripe, row, positions, priority } = planned;
        self.move_positions(stripe, row, &positions, MoveReason::Planned(priority)).await
    }

    /// Copies each position from `sources`, to the move's `to` drive if that is eligible. Returns one result per position.
    pub(crate) async fn adopt(
        &self,
        row: StripeRow,
        sources: &StripePlacement,
        positions: &[PositionMove],
    ) -> Vec<Result<u64, RepairError>> {
        let bytes = positions.len() as u64 * u64::from(row.shape.chunk_bytes);
        if let Err(halted) = self.deps.limiter.admit(bytes).await {
            return vec![Err(halted.into())];
        }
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
            results.push(moved.map(|to| {
                row.positions[usize::from(movement.position)] = to;
                u64::from(row.shape.chunk_bytes)
            }));
        }
        results
    }

    /// Moves a position, and tries other targets if a drive or its node fails. Leaving the retry to the repair stream's next
    /// round would not help, because that round would choose the same drive again.
    async fn move_with_fallback(
        &self,
        stripe: StripeId,
        row: &StripeRow,
        movement: PositionMove,
        reason: MoveReason<'_>,
    ) -> Result<PlacedChunk, RepairError> {
        for _ in 1..TARGETS_MAX {
            match self.move_position(stripe, row, movement, reason).await {
                Err(error @ (RepairError::Write { .. } | RepairError::ReadBack(_))) => {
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
    ) -> Result<PlacedChunk, RepairError> {
        let (position, drive) = (movement.position, self.target(stripe, row, movement, reason)?);
        // The ticket prevents the new chunk from being condemned as an orphan before it is committed. Each attempt has its own
        // ticket, so a late write from an abandoned attempt is never committed.
        let ticket = self.deps.client.begin_write();
        let to = PlacedChunk { drive, write: ticket.id() };
        let sources = if let MoveReason::Adopt(sources) = reason { sources.clone() } else { placement_of(stripe, row) };
        let nodes = sources.positions.iter().map(|source| self.node(source.drive)).collect();
        let source = self.deps.drives.get(row.positions[usize::from(position)].drive);
        let is_missing = matches!(reason, MoveReason::Planned(Priority::Rebuild { .. }))
            && !source.is_ok_and(|store| store.is_detached());
        let task = MoveTask { sources, nodes, position, to, copy_timeout: (!is_missing).then_some(self.copy_timeout) };
        if let Err(error) = self.dispatcher.submit(self.node(drive), task, reason.urgency()).await {
            let error = match error {
                TaskError::Undecodable(reason) => return Err(RepairError::Undecodable { stripe, reason }),
                TaskError::Write(reason) => RepairError::Write { drive, reason },
                TaskError::ReadBack => RepairError::ReadBack(drive),
            };
            self.excluded_until.lock().insert(drive, Instant::now() + EXCLUSION);
            return Err(error);
        }
        // The proposals of concurrent moves share a log entry.
        let proposal = Operation::MovePosition { stripe, position, from: row.positions[usize::from(position)], to };
        match self.deps.client.propose(vec![proposal]).await?.into_iter().next() {
            Some(Outcome::Rejected(rejection)) => Err(RepairError::Rejected(rejection)),
            _ => {
                Failpoint::ChunkMoved.hit();
                Ok(to)
            }
        }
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
        let placed = (0u8..).zip(row.positions.iter().map(|placed| placed.drive));
        let others: Vec<(u8, DriveId)> = placed.filter(|(at, _)| *at != position).collect();
        // A stripe with no redundancy left may use the headroom that is reserved for clients.
        let is_critical = reason.urgency() == Urgency::Critical;
        let has_space = |drive: DriveId| {
            let health = self.deps.drives.get(drive).map(|store| store.health());
            health.is_ok_and(|health| {
                health.writable.is_ok() && (is_critical || spare_bytes(&health) >= u64::from(row.shape.chunk_bytes))
            })
        };
        let (excluded, now) = (self.excluded_until.lock().clone(), Instant::now());
        let usable = |drive: DriveId| {
            self.layout.is_active(drive) && excluded.get(&drive).is_none_or(|until| *until <= now) && has_space(drive)
        };
        let has_room = |drive: DriveId| {
            let store = self.deps.drives.get(drive);
            store.is_ok_and(|store| room_bytes(&store.health()) >= u64::from(row.shape.chunk_bytes))
        };
        let is_within = |drive: DriveId| keeps_limit(&self.layout, row, position, drive);
        let choose = |usable: &dyn Fn(DriveId) -> bool| self.choose(stripe, row, (position, &others), usable);
        let requested = to.filter(|to| others.iter().all(|(_, other)| other != to) && usable(*to));
        let target = match (reason, to) {
            (MoveReason::Adopt(_), _) => requested.or_else(|| choose(&usable)),
            // Any drive of the planned node spreads the stripe equally well.
            (MoveReason::Planned(Priority::Spread), Some(to)) => {
                let is_equal = |drive| self.node(drive) == self.node(to) && usable(drive);
                requested.or_else(|| choose(&is_equal)).filter(|&drive| is_within(drive))
            }
            // Check the limit again, because an earlier move of the plan may have failed.
            (MoveReason::Planned(_), Some(_)) => requested.filter(|&to| is_within(to)),
            (MoveReason::Planned(priority), None) => choose(&usable).filter(|&drive| is_within(drive)).or_else(|| {
                // Chunks beyond the limit must move again later, so they never make a drive nearly full.
                let may_exceed = self.may_exceed_limit(row, position, priority);
                choose(&|drive| usable(drive) && (is_within(drive) || (may_exceed && has_room(drive))))
            }),
        };
        target.ok_or(RepairError::NoDrive(stripe))
    }

    /// Whether a chunk may go to a node or zone that holds as many as the stripe can lose, if no other drive can take it. A
    /// missing or endangered chunk may, because the stripe is then still safer than without it. A drain waits instead, unless
    /// no geometry could keep the limit.
    fn may_exceed_limit(&self, row: &StripeRow, position: u8, priority: Priority) -> bool {
        if priority != Priority::Drain || !self.layout.is_draining(row.positions[usize::from(position)].drive) {
            return true;
        }
        let scheme = Scheme { geometry: row.shape.geometry, domain: self.layout.scheme(row.profile()).domain };
        self.layout.shape(self.layout.expected_drives_of(row.profile())).fit(scheme).is_none()
    }

    /// Like [`Self::next_drive`], but bypasses an overloaded node, unless the stripe would then tolerate fewer failures.
    fn choose(
        &self,
        stripe: StripeId,
        row: &StripeRow,
        (position, others): (u8, &[(u8, DriveId)]),
        usable: &dyn Fn(DriveId) -> bool,
    ) -> Option<DriveId> {
        let first = self.next_drive(stripe, row, (position, others), usable)?;
        let overloaded = self.dispatcher.overloaded();
        let is_free = |drive: DriveId| !overloaded.contains(&self.node(drive));
        if is_free(first) {
            return Some(first);
        }
        let other = self.next_drive(stripe, row, (position, others), &|drive| is_free(drive) && usable(drive));
        let risks = |drive| self.risks(row, position, drive);
        let other = other.filter(|&other| self.layout.belongs(row.profile(), other));
        other.filter(|&other| risks(other).iter().zip(risks(first)).all(|(a, b)| *a <= b)).or(Some(first))
    }

    /// Chooses a drive from the ring of the stripe's drive class. Falls back to the ring of all drives if the class has no usable
    /// drive left, or if the drive from the class would make the stripe more vulnerable to the loss of a zone or node.
    fn next_drive(
        &self,
        stripe: StripeId,
        row: &StripeRow,
        (position, others): (u8, &[(u8, DriveId)]),
        usable: &dyn Fn(DriveId) -> bool,
    ) -> Option<DriveId> {
        let next = |ring: &Ring| ring.next(stripe, row.shape.geometry, position, others, usable);
        let any = next(self.layout.ring())?;
        let ring = self.layout.drive_class(row.profile()).and_then(|_| self.layout.ring_of(row.profile()));
        let is_as_safe = |own: &DriveId| self.risks(row, position, *own)[2..] <= self.risks(row, position, any)[2..];
        Some(ring.and_then(next).filter(is_as_safe).unwrap_or(any))
    }

    /// Rates a move of `position` to `drive`; lower is safer. Returns the number of the stripe's chunks in that drive's zone and
    /// on its node, followed by the stripe's `Ring::exposure` to the loss of a zone and of a node.
    fn risks(&self, row: &StripeRow, position: u8, drive: DriveId) -> [u32; 4] {
        let mut drives: Vec<DriveId> = row.positions.iter().map(|placed| placed.drive).collect();
        drives[usize::from(position)] = drive;
        let active = drives.iter().filter(|other| self.layout.is_active(**other));
        let pairs = active.filter_map(|other| self.places.get(other).zip(self.places.get(&drive)));
        let (in_zone, on_node) = (pairs.clone().filter(|(a, b)| a.0 == b.0), pairs.filter(|(a, b)| a.1 == b.1));
        let [zones, nodes] = self.layout.ring().exposure(row.shape.geometry, &drives);
        [in_zone.count() as u32, on_node.count() as u32, zones, nodes]
    }

    /// The drive's node, or the unused id 0 if the drive is newer than the topology snapshot.
    fn node(&self, drive: DriveId) -> NodeId {
        self.places.get(&drive).map_or(NodeId(0), |(_, node)| *node)
    }
}
