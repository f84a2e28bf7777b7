//! Planned moves of positions, for rebuilding, draining, spreading and rebalancing.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::{DriveId, StripeId};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveRow;

use super::rebalance;
use super::spread::{Spreader, keeps_limit};
use crate::status::jobs::RepairJobKind;
use crate::throttle::Urgency;

/// Why positions move. The most urgent sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// The positions are missing, and the stripe tolerates `margin` further losses.
    Rebuild {
        margin: u8,
    },
    Drain,
    /// The stripe does not survive the failure domain of its profile.
    Spread,
    /// A rebalance was requested, or the stripe survives fewer nodes or zones than a new one would.
    Rebalance,
}

impl Priority {
    pub fn job(self) -> RepairJobKind {
        match self {
            Self::Rebuild { .. } => RepairJobKind::Rebuild,
            Self::Drain => RepairJobKind::Drain,
            Self::Spread | Self::Rebalance => RepairJobKind::Rebalance,
        }
    }

    pub fn urgency(self) -> Urgency {
        match self {
            Self::Rebuild { margin: 0 } => Urgency::Critical,
            Self::Rebuild { .. } | Self::Drain | Self::Spread => Urgency::Degraded,
            Self::Rebalance => Urgency::Normal,
        }
    }
}

/// A stripe with positions to move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StripeMove {
    pub stripe: StripeId,
    /// Its row at planning time, which is the expected value for the compare-and-set.
    pub row: StripeRow,
    pub positions: Vec<PositionMove>,
    pub priority: Priority,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PositionMove {
    pub position: u8,
    /// The target drive, or `None` to let the ring choose.
    pub to: Option<DriveId>,
}

/// Decides which chunks of a stripe without missing chunks must move, for a drain, for spreading or for rebalancing.
#[derive(Debug)]
pub struct Relocator<'a> {
    pub states: &'a BTreeMap<DriveId, DriveRow>,
    pub draining: &'a BTreeSet<DriveId>,
    pub usable: &'a BTreeSet<DriveId>,
    /// `None` if only drains may run.
    pub spreader: Option<&'a Spreader>,
    /// Whether moves that no failure domain requires may run.
    pub may_improve: bool,
    /// Whether a rebalance was requested.
    pub rebalances: bool,
}

impl Relocator<'_> {
    /// The moves off draining drives, or else those that the failure domain requires, or else those for rebalancing.
    pub fn moves(&self, stripe: StripeId, row: &StripeRow) -> Option<(Priority, Vec<PositionMove>)> {
        let leaving = (0u8..).zip(&row.positions).filter(|(_, placed)| self.draining.contains(&placed.drive));
        let leaving: Vec<PositionMove> = leaving.map(|(position, _)| PositionMove { position, to: None }).collect();
        if !leaving.is_empty() {
            return Some((Priority::Drain, leaving));
        }
        let spreader = self.spreader?;
        if let Some(moves) = spreader.required_moves(stripe, row) {
            return Some((Priority::Spread, moves));
        }
        if !self.may_improve {
            return None;
        }
        // A rebalance also uses nearly full drives, and optional moves do not, so each could undo the other for ever.
        if self.rebalances {
            let moves = self.rebalancing_moves(spreader, stripe, row);
            return if moves.is_empty() { None } else { Some((Priority::Rebalance, moves)) };
        }
        Some((Priority::Rebalance, spreader.optional_moves(stripe, row)?))
    }

    /// The moves toward the ring's placement, up to the first that would exceed the limit of the stripe's failure domain.
    fn rebalancing_moves(&self, spreader: &Spreader, stripe: StripeId, row: &StripeRow) -> Vec<PositionMove> {
        let layout = spreader.layout();
        let Some(ring) = layout.ring_of(row.profile()) else { return Vec::new() };
        let mut moved = row.clone();
        let mut moves = Vec::new();
        for step in rebalance::moves(ring, self.states, &|drive| self.usable.contains(&drive), stripe, row) {
            let Some(to) = step.to.filter(|&to| keeps_limit(layout, &moved, step.position, to)) else { break };
            moved.positions[usize::from(step.position)].drive = to;
            moves.push(step);
        }
        moves
    }
}
