//! Drives by numbers. Several things are asked about the drive of each position of each stripe: it is looked for once, and what is known of
//! drives stands in lists.

use std::collections::BTreeMap;

use cairn_core::DriveId;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveRow;

/// The drives that the log knows, numbered in the order of their ids.
#[derive(Debug)]
pub(crate) struct DriveNumbers(Vec<DriveId>);

impl DriveNumbers {
    pub fn new(drives: &BTreeMap<DriveId, DriveRow>) -> Self {
        Self(drives.keys().copied().collect())
    }

    /// Where the positions of a stripe are. A drive that the log does not know has the number behind the last.
    pub fn of<'a>(&'a self, row: &'a StripeRow) -> impl Iterator<Item = usize> + 'a {
        row.positions.iter().map(move |placed| self.0.binary_search(&placed.drive).unwrap_or(self.0.len()))
    }
}
