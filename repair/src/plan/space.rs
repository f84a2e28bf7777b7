//! Limits the re-encodings of a plan to the free space. New chunks are written before garbage collection frees the old ones.
//!
//! While every drive has space beyond the clients' margin, any stripe may use it. Otherwise a stripe may borrow up to half of a
//! margin, if it frees as much on that drive afterwards. So a nearly full disk can still be mirrored or widened.

use std::time::Duration;

use cairn_core::DriveId;

use super::{Plan, Reshape};

/// The space of a drive that may receive chunks.
#[derive(Debug, Clone, Copy)]
pub struct DriveHeadroom {
    pub drive: DriveId,
    pub available_bytes: u64,
    /// The part of that which is beyond the margin.
    pub spare_bytes: u64,
    pub garbage_bytes: u64,
}

/// Removes and returns the re-encodings that must wait. The fullest drive sets the budget, which is conservative for separate
/// filesystems and exact for a shared one.
pub fn limit(plan: &mut Plan, drives: &[DriveHeadroom]) -> Vec<Reshape> {
    let low: Vec<&DriveHeadroom> = drives.iter().filter(|drive| drive.spare_bytes == 0).collect();
    let grows = |reshape: &mut Reshape| !low.iter().all(|it| frees_as_much(reshape, it.drive));
    let mut left: Vec<Reshape> = plan.reshapes.extract_if(.., grows).collect();
    let lendable = |drive: &DriveHeadroom| drive.available_bytes.saturating_sub(drive.garbage_bytes);
    let budgets =
        drives.iter().map(|drive| if drive.spare_bytes > 0 { drive.spare_bytes } else { lendable(drive) / 2 });
    // One stripe may exceed the budget. Garbage collection is not urgent until a drive has reached its margin.
    let has_space =
        |reshape: &&Reshape| low.iter().all(|drive| lendable(drive) >= reshape.bytes / reshape.to.k() as u64);
    let first = plan.reshapes.first().filter(has_space).map_or(0, Reshape::peak_bytes);
    left.extend(plan.truncate_reshapes(budgets.min().map_or(0, |budget| budget.max(first))));
    if !left.is_empty() && low.iter().any(|drive| drive.garbage_bytes > 0) {
        plan.schedule_reshape(Duration::ZERO);
    }
    left
}

/// Whether the drive has a chunk of the stripe that is at least as large as a new one.
fn frees_as_much(reshape: &Reshape, drive: DriveId) -> bool {
    reshape.to.k() >= reshape.row.shape.geometry.k() && reshape.row.positions.iter().any(|placed| placed.drive == drive)
}

/// Why these re-encodings wait, and what helps.
pub(crate) fn wait_reason(left: &[Reshape]) -> String {
    // Only a wider stripe takes less of each drive. Other data would have to return to the drive that a rebalance has relieved.
    let rebalance = match left.iter().any(|reshape| reshape.to.k() > reshape.row.shape.geometry.k()) {
        true => ". If another drive is much emptier, `cairn rebalance apply` also helps",
        false => "",
    };
    format!("a drive has too little free space. If that persists, delete objects or add a drive{rebalance}")
}
