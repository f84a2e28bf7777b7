//! Planned moves of positions, for rebuilding, draining and rebalancing.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::{DriveId, StripeId};
use cairn_placement::Layout;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveRow;

use super::rebalance;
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
    Rebalance,
}

impl Priority {
    pub fn job(self) -> RepairJobKind {
        match self {
            Self::Rebuild { .. } => RepairJobKind::Rebuild,
            Self::Drain => RepairJobKind::Drain,
            Self::Rebalance => RepairJobKind::Rebalance,
        }
    }

    pub fn urgency(self) -> Urgency {
        match self {
            Self::Rebuild { margin: 0 } => Urgency::Critical,
            Self::Rebuild { .. } | Self::Drain => Urgency::Degraded,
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

/// Decides which chunks of a stripe without missing chunks must move, for a drain or for rebalancing.
pub(crate) struct Relocator<'a> {
    pub states: &'a BTreeMap<DriveId, DriveRow>,
    pub draining: &'a BTreeSet<DriveId>,
    pub usable: &'a BTreeSet<DriveId>,
    /// The layout to rebalance toward, if rebalancing is on.
    pub rebalance: Option<&'a Layout>,
}

impl Relocator<'_> {
    /// The moves off draining drives, or else those for rebalancing.
    pub fn moves(&self, stripe: StripeId, row: &StripeRow) -> Option<(Priority, Vec<PositionMove>)> {
        let leaving = (0u8..).zip(&row.positions).filter(|(_, placed)| self.draining.contains(&placed.drive));
        let leaving: Vec<PositionMove> = leaving.map(|(position, _)| PositionMove { position, to: None }).collect();
        if !leaving.is_empty() {
            return Some((Priority::Drain, leaving));
        }
        let ring = self.rebalance?.ring_of(row.profile())?;
        let moves = rebalance::moves(ring, self.states, &|drive| self.usable.contains(&drive), stripe, row);
        (!moves.is_empty()).then_some((Priority::Rebalance, moves))
    }
}
