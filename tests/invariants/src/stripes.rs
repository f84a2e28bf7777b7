//! Checks stripe placement, and that no stripe references garbage.

use std::collections::BTreeSet;

use cairn_core::ChunkName;

use crate::Loaded;
use cairn_state_machine::rows::topology::DriveState;

/// A stripe has as many positions as its geometry, on distinct drives that are known, and not removed unless they were abandoned.
pub(crate) fn stripes_are_placed(rows: &Loaded, violations: &mut Vec<String>) {
    for (id, stripe) in &rows.stripes {
        let drives: BTreeSet<_> = stripe.positions.iter().map(|placed| placed.drive).collect();
        if drives.len() != stripe.shape.geometry.positions() || drives.len() != stripe.positions.len() {
            violations.push(format!("{id:?} with geometry {} is on {} drives", stripe.shape.geometry, drives.len()));
        }
        for drive in drives {
            if rows.drives.get(&drive).is_none_or(|row| row.state == DriveState::Removed) && !is_abandoned(rows, drive)
            {
                violations.push(format!("{id:?} is on unknown or removed {drive:?}"));
            }
        }
    }
}

fn is_abandoned(rows: &Loaded, drive: cairn_core::DriveId) -> bool {
    rows.drive_ledgers.get(&drive).is_some_and(|ledger| ledger.abandoned.is_some())
}

/// A drive is removed only when its ledger counts no chunk, or if it was abandoned.
pub(crate) fn removed_drives_hold_nothing(rows: &Loaded, violations: &mut Vec<String>) {
    for (id, drive) in &rows.drives {
        let chunks = rows.drive_ledgers.get(id).map(|ledger| ledger.chunks);
        if chunks.is_none() || drive.state == DriveState::Removed && chunks != Some(0) && !is_abandoned(rows, *id) {
            violations.push(format!("{id:?} is {:?} and counts {chunks:?} chunks", drive.state));
        }
    }
}

/// The index of drives by node has exactly the drives that are not removed.
pub(crate) fn drives_are_indexed_by_node(rows: &Loaded, violations: &mut Vec<String>) {
    let present = rows.drives.iter().filter(|(_, drive)| drive.state != DriveState::Removed);
    let present: BTreeSet<_> = present.map(|(id, drive)| (drive.node, *id)).collect();
    let indexed: BTreeSet<_> = rows.node_drives.keys().copied().collect();
    for (node, drive) in present.symmetric_difference(&indexed) {
        violations.push(format!("the index and the drive's row disagree on whether {node:?} has {drive:?}"));
    }
}

/// No chunk is both garbage and a position of a stripe.
pub(crate) fn garbage_is_unreferenced(rows: &Loaded, violations: &mut Vec<String>) {
    for (garbage, row) in &rows.garbage {
        let ChunkName { stripe, position, .. } = garbage.chunk;
        let named = rows.stripes.get(&stripe).and_then(|row| row.chunk(stripe, position));
        if named == Some(garbage.chunk) {
            violations.push(format!("{:?} is garbage but its stripe references it", garbage.chunk));
        }
        if !rows.drives.contains_key(&row.drive) {
            violations.push(format!("{:?} is garbage on unknown {:?}", garbage.chunk, row.drive));
        }
    }
}
