//! Finds the stripes whose positions must move, from the rows alone, and orders them. No drive is queried.
//!
//! A cursor sweeps the stripe table, once for each priority, which is called the sweep's level. The first level is the lowest
//! margin that the lost drives could cause. The sweep queues every stripe that is at least as urgent as its level, and pauses
//! while more than a page of those is queued. It queues less urgent stripes only while there is room, so that the workers are
//! busy from the start even if no stripe has the sweep's level. The most urgent stripe that did not fit sets the level of the
//! next sweep.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::{ChunkName, DriveId, StripeId};
use cairn_metadata::query;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState};
use cairn_state_machine::{Row, RowError, RowSource};

use crate::plan::relocation::{PositionMove, Priority, Relocator};
use crate::plan::spread::Spreader;
use crate::scan::blocks::{BadBlocks, Losses};
use crate::scan::damage::DamagedChunks;
use crate::scan::{PAGE, drive_states, stripe_page};
use crate::status::jobs::{Amount, Backlog, RepairJobKind};

/// A stripe that is less urgent than the sweep's level is queued only while the queue is shorter than this.
pub const QUEUE_LENGTH_MAX: usize = 8 * PAGE;

/// What is known about the drives and chunks.
#[derive(Debug, Default)]
pub struct Situation {
    pub states: BTreeMap<DriveId, DriveRow>,
    /// Detached drives. Their chunks count as missing, but stay readable through open files until the node restarts.
    pub detached: BTreeSet<DriveId>,
    /// The lost or detached drives that still hold positions. `draining` lists the draining and evacuated drives that do.
    pub lost: BTreeSet<DriveId>,
    pub draining: BTreeSet<DriveId>,
    /// Lost drives that are still attached, such as one that was dropped after write errors.
    pub attached: BTreeSet<DriveId>,
    /// The `attached` drives from which the last scan could read.
    pub readable: BTreeSet<DriveId>,
    /// The chunks to move off the `lost` and `draining` drives, according to their ledgers.
    pub backlog: Backlog,
    /// Active drives that accept writes.
    pub usable: BTreeSet<DriveId>,
    /// The lowest tolerance of any profile.
    pub tolerance: usize,
    /// Drives that did not respond to the last reconciliation scan. They lower the margin, but their chunks are not rebuilt.
    pub unresponsive: BTreeSet<DriveId>,
    /// Chunks that are missing or corrupt on drives in use.
    pub damaged: DamagedChunks,
    /// Set if the last scan has found stripes to spread, or a rebalance may run.
    pub spreader: Option<Spreader>,
    /// Whether the last scan has found stripes that copying would make survive their failure domain.
    pub has_exposed: bool,
    /// Whether moves that no failure domain requires may run now.
    pub may_improve: bool,
    pub rebalances: bool,
}

impl Situation {
    pub fn read(
        rows: &impl RowSource,
        accepts_writes: impl Fn(DriveId) -> bool,
        detached: BTreeSet<DriveId>,
        to_evacuate: &BTreeSet<DriveId>,
    ) -> Result<Self, RowError> {
        let tolerance = query::profiles(rows)?.into_iter().map(|(_, row)| row.geometry.tolerance()).min().unwrap_or(0);
        let mut found = Self { states: drive_states(rows)?, tolerance, detached, ..Self::default() };
        for (&drive, row) in &found.states {
            let (drives, job) = match row.state {
                _ if found.detached.contains(&drive) => (&mut found.lost, RepairJobKind::Rebuild),
                DriveState::Lost | DriveState::Removed => (&mut found.lost, RepairJobKind::Rebuild),
                DriveState::Draining => (&mut found.draining, RepairJobKind::Drain),
                DriveState::Active if to_evacuate.contains(&drive) => (&mut found.draining, RepairJobKind::Drain),
                DriveState::Active if accepts_writes(drive) => {
                    found.usable.insert(drive);
                    continue;
                }
                DriveState::Active => continue,
            };
            if let Some(ledger) = DriveLedgerRow::get(rows, &drive)?.filter(|ledger| ledger.chunks > 0) {
                drives.insert(drive);
                found.backlog.count(job, Amount { chunks: ledger.chunks, bytes: ledger.bytes });
            }
        }
        Ok(found)
    }

    /// The most urgent priority that a stripe can have, given the drives' states. `None` if no sweep of the stripes is needed.
    fn first_level(&self) -> Option<Priority> {
        if !self.lost.is_empty() {
            let margin = self.tolerance.saturating_sub(self.lost.union(&self.unresponsive).count());
            Some(Priority::Rebuild { margin: margin as u8 })
        } else if !self.draining.is_empty() {
            Some(Priority::Drain)
        } else if self.spreader.is_none() {
            None
        } else if self.has_exposed {
            Some(Priority::Spread)
        } else {
            Some(Priority::Rebalance)
        }
    }

    /// The positions of a stripe that must move, and their priority. `None` if there are none, if the stripe cannot be decoded
    /// now, or if every usable drive already has one of its chunks.
    pub fn moves(&self, stripe: StripeId, row: &StripeRow) -> Option<(Priority, Vec<PositionMove>)> {
        let placed = || (0u8..).zip(&row.positions);
        let is_missing = |position: u8| {
            let placed = row.positions[usize::from(position)];
            self.lost.contains(&placed.drive)
                || self.damaged.contains_key(&ChunkName { stripe, position, write: placed.write })
        };
        let missing: Vec<u8> =
            placed().map(|(position, _)| position).filter(|&position| is_missing(position)).collect();
        if missing.is_empty() {
            let relocator = Relocator {
                states: &self.states,
                draining: &self.draining,
                usable: &self.usable,
                spreader: self.spreader.as_ref(),
                may_improve: self.may_improve,
                rebalances: self.rebalances,
            };
            return relocator.moves(stripe, row);
        }
        let unreachable = placed().filter(|(_, placed)| self.unresponsive.contains(&placed.drive)).map(|(at, _)| at);
        let unavailable = unreachable.chain(missing.iter().copied());
        let margin = row.shape.geometry.margin(unavailable.clone());
        // If a chunk is damaged, also count on lost drives that are still attached: they may have the only good copy of a block.
        let has_damage = missing.iter().any(|&at| !self.lost.contains(&row.positions[usize::from(at)].drive));
        let may_be_read = |drive| {
            self.detached.contains(drive)
                || self.readable.contains(drive)
                || (has_damage && self.attached.contains(drive))
        };
        let is_gone = |position: &u8| !may_be_read(&row.positions[usize::from(*position)].drive);
        if margin < 0 && !self.losses(stripe, row, unavailable.filter(is_gone)).is_decodable() {
            return None;
        }
        let margin = margin.max(0) as u8;
        let taken =
            placed().filter(|(at, placed)| !missing.contains(at) && self.usable.contains(&placed.drive)).count();
        let moves = missing.into_iter().map(|position| PositionMove { position, to: None });
        (self.usable.len() > taken).then(|| (Priority::Rebuild { margin }, moves.collect()))
    }

    fn losses(&self, stripe: StripeId, row: &StripeRow, unavailable: impl Iterator<Item = u8>) -> Losses<'_> {
        let surveyed = |position: u8| {
            let drive = &row.positions[usize::from(position)].drive;
            let blocks = self.damaged.get(&row.chunk(stripe, position)?)?.as_deref();
            blocks.filter(|_| !self.lost.contains(drive) && !self.unresponsive.contains(drive))
        };
        let chunks = unavailable.map(|position| (position, surveyed(position).unwrap_or(&BadBlocks::All)));
        Losses { shape: row.shape, chunks: chunks.collect() }
    }
}

/// How a stripe was queued. At equal priority, one from `look_up` precedes one from a sweep of the stripe table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Lookup,
    Sweep,
}

#[derive(Debug)]
pub struct Sweep {
    level: Priority,
    after: Option<StripeId>,
    next_level: Option<Priority>,
}

/// The stripes with positions to move, most urgent first. It holds only their ids, and each row is read again when its turn
/// comes, so an entry cannot become stale.
#[derive(Debug, Default)]
pub struct WorkQueue {
    pub queued: BTreeSet<(Priority, Origin, StripeId)>,
    sweep: Option<Sweep>,
}

impl WorkQueue {
    /// An empty queue with the cursor at the start, if the situation needs a sweep.
    pub fn sweeping(situation: &Situation) -> Self {
        let sweep = situation.first_level().map(|level| Sweep { level, after: None, next_level: None });
        Self { queued: BTreeSet::new(), sweep }
    }

    pub fn is_finished(&self) -> bool {
        self.queued.is_empty() && self.sweep.is_none()
    }

    pub fn needs_page(&self) -> bool {
        let is_urgent = |level| self.queued.iter().nth(PAGE).is_some_and(|(priority, ..)| *priority <= level);
        self.sweep.as_ref().is_some_and(|sweep| !is_urgent(sweep.level))
    }

    /// Advances the cursor by one page of stripe rows. Each call may use a different view of the metadata.
    pub fn read_page(&mut self, rows: &impl RowSource, situation: &Situation) -> Result<(), RowError> {
        let Some(sweep) = &mut self.sweep else { return Ok(()) };
        let page = stripe_page(rows, sweep.after)?;
        for (stripe, row) in &page {
            let Some((priority, _)) = situation.moves(*stripe, row) else { continue };
            let entry = (priority, Origin::Sweep, *stripe);
            if priority <= sweep.level || self.queued.len() < QUEUE_LENGTH_MAX {
                self.queued.insert(entry);
            } else if !self.queued.contains(&entry) {
                sweep.next_level = Some(sweep.next_level.map_or(priority, |next| next.min(priority)));
            }
        }
        sweep.after = page.last().map(|(stripe, _)| *stripe);
        if page.len() < PAGE {
            self.sweep = sweep.next_level.map(|level| Sweep { level, after: None, next_level: None });
        }
        Ok(())
    }

    /// Queues one stripe if it needs work. A rebuild is queued with a margin of at most 1, so that only stripes with no
    /// redundancy left come before it.
    pub(super) fn look_up(
        &mut self,
        rows: &impl RowSource,
        situation: &Situation,
        stripe: StripeId,
    ) -> Result<(), RowError> {
        let priority = match StripeRow::get(rows, &stripe)?.and_then(|row| situation.moves(stripe, &row)) {
            Some((Priority::Rebuild { margin }, _)) => Priority::Rebuild { margin: margin.min(1) },
            Some((priority, _)) => priority,
            None => return Ok(()),
        };
        self.queued.insert((priority, Origin::Lookup, stripe));
        Ok(())
    }

    /// The most urgent stripe.
    pub fn first(&self) -> Option<StripeId> {
        self.queued.first().map(|(.., stripe)| *stripe)
    }

    pub fn remove_first(&mut self) {
        self.queued.pop_first();
    }
}
