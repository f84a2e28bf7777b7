//! Limits the re-encodings of a plan to the free space. New chunks are written before garbage collection frees the old ones.
//!
//! While every drive has space beyond the clients' margin, any stripe may use it. Otherwise a stripe may borrow up to half of a
//! margin, if it frees as much on that drive afterwards. So a nearly full disk can still be mirrored or widened.
//!
//! Data without parity is more urgent. It may keep a part of a margin if all of it fits there, and does not wait for a drive that
//! it can do without.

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
    let drives = limiting_drives(plan, drives);
    let low: Vec<&DriveHeadroom> = drives.iter().filter(|drive| drive.spare_bytes == 0).collect();
    let lendable = |drive: &DriveHeadroom| drive.available_bytes.saturating_sub(drive.garbage_bytes);
    let urgent_bytes: u64 = plan.reshapes.iter().filter(|reshape| gains_first_parity(reshape)).map(chunk_bytes).sum();
    let is_complete = !plan.truncated;
    let may_use = |reshape: &Reshape, drive: &DriveHeadroom| {
        frees_as_much(reshape, drive.drive)
            || (gains_first_parity(reshape) && is_complete && urgent_bytes <= lendable(drive))
    };
    let mut left: Vec<Reshape> =
        plan.reshapes.extract_if(.., |reshape| !low.iter().all(|it| may_use(reshape, it))).collect();
    let budgets =
        drives.iter().map(|drive| if drive.spare_bytes > 0 { drive.spare_bytes } else { lendable(drive) / 2 });
    // One stripe may exceed the budget. Garbage collection is not urgent until a drive has reached its margin.
    let has_space = |reshape: &&Reshape| low.iter().all(|drive| lendable(drive) >= chunk_bytes(reshape));
    let first = plan.reshapes.first().filter(has_space).map_or(0, Reshape::peak_bytes);
    left.extend(plan.truncate_reshapes(budgets.min().map_or(0, |budget| budget.max(first))));
    if !left.is_empty() && low.iter().any(|drive| drive.garbage_bytes > 0) {
        plan.schedule_reshape(Duration::ZERO);
    }
    left
}

/// The drives whose free space limits the plan. A write goes around a full drive if enough others have space.
fn limiting_drives(plan: &Plan, drives: &[DriveHeadroom]) -> Vec<DriveHeadroom> {
    let with_spare: Vec<DriveHeadroom> = drives.iter().copied().filter(|drive| drive.spare_bytes > 0).collect();
    let suffice = plan.reshapes.iter().all(|it| gains_first_parity(it) && it.to.positions() <= with_spare.len());
    if suffice { with_spare } else { drives.to_vec() }
}

pub(crate) fn gains_first_parity(reshape: &Reshape) -> bool {
    reshape.row.shape.geometry.tolerance() == 0 && reshape.to.tolerance() > 0
}

/// The size of one new chunk.
fn chunk_bytes(reshape: &Reshape) -> u64 {
    reshape.bytes / reshape.to.k() as u64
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
