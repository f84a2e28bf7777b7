//! Assigns dense numbers to drives, so that the scan looks up each position's drive once and keeps per-drive data in
//! vectors.

use std::collections::BTreeMap;

use cairn_core::DriveId;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveRow;

/// The known drives, numbered in id order.
#[derive(Debug)]
pub(crate) struct DriveNumbers(Vec<DriveId>);

impl DriveNumbers {
    pub fn new(drives: &BTreeMap<DriveId, DriveRow>) -> Self {
        Self(drives.keys().copied().collect())
    }

    /// The drive number of each position. An unknown drive gets the number after the last.
    pub fn of<'a>(&'a self, row: &'a StripeRow) -> impl Iterator<Item = usize> + 'a {
        row.positions.iter().map(move |placed| self.0.binary_search(&placed.drive).unwrap_or(self.0.len()))
    }
}
