//! Decides whether there is enough space to re-encode stripes, whose new chunks are written before garbage collection frees the
//! old ones. [`limit`] checks one plan, and [`forecast`] all the work that a change of geometry would cause.
//!
//! Each drive reserves some free space for clients, called its margin here. While every drive has more free space than that, any
//! stripe may use the excess. Otherwise re-encoding may borrow up to half of a drive's margin, for stripes that free at least as
//! much on that drive afterwards. So a nearly full disk can still be mirrored or widened.
//!
//! Adding parity to data that has none is more urgent. It may permanently use part of the margin, provided that all data without
//! parity then fits, and it does not wait for a full drive if enough other drives have space.
//!
//! In a profile for nodes or zones, the geometry is instead fitted to the drives that are not nearly full, so that one full node
//! delays nothing. That work stops before another drive becomes nearly full.

use std::time::Duration;

use cairn_core::chunk_store::DriveHealth;
use cairn_core::units::MIB;
use cairn_core::{DriveId, Geometry};
use cairn_state_machine::rows::stripe::StripeRow;

use super::{Plan, Reshape};
use crate::throttle::headroom::{margin_bytes, room_bytes};

/// The space of a drive that may receive chunks.
#[derive(Debug, Clone, Copy)]
pub struct DriveHeadroom {
    pub drive: DriveId,
    pub available_bytes: u64,
    /// The part of `available_bytes` that is reserved for clients.
    pub margin_bytes: u64,
    pub garbage_bytes: u64,
    /// How much can be added before the drive reaches its margin, or is nearly full.
    pub room_bytes: u64,
}

impl DriveHeadroom {
    pub fn new(drive: DriveId, health: &DriveHealth, garbage_bytes: u64) -> Self {
        Self {
            drive,
            available_bytes: health.available_bytes,
            margin_bytes: margin_bytes(health),
            garbage_bytes,
            room_bytes: room_bytes(health),
        }
    }

    fn spare_bytes(&self) -> u64 {
        self.available_bytes.saturating_sub(self.margin_bytes)
    }

    pub(crate) fn lendable_bytes(&self) -> u64 {
        self.available_bytes.saturating_sub(self.garbage_bytes)
    }

    /// The most free space that re-encoding may use up permanently.
    fn growth_bytes_max(&self, is_urgent: bool) -> u64 {
        if is_urgent { self.lendable_bytes() } else { self.spare_bytes() }
    }

    /// Whether a new chunk fits beside the old one.
    fn can_start(&self, chunk_bytes: u64) -> bool {
        self.spare_bytes() > 0 || self.lendable_bytes() >= chunk_bytes
    }
}

/// Removes and returns the re-encodings that must wait. The fullest drive sets the budget, which is conservative for separate
/// filesystems and exact for a shared one.
pub fn limit(plan: &mut Plan, drives: &[DriveHeadroom]) -> Vec<Reshape> {
    let reshapes = plan.reshapes.extract_if(.., |reshape| reshape.fitted_for.is_some()).collect();
    let mut fitted = Plan { reshapes, ..Plan::default() };
    let mut left = limit_on_all_drives(plan, drives);
    if !fitted.reshapes.is_empty() {
        left.extend(limit_on_drives_with_room(&mut fitted, drives));
        plan.reshapes.extend(fitted.reshapes);
        plan.reshapes.sort_by_key(|reshape| reshape.margin);
    }
    left
}

fn limit_on_drives_with_room(plan: &mut Plan, drives: &[DriveHeadroom]) -> Vec<Reshape> {
    let mut budget = u64::MAX;
    for drive in drives {
        if drive.room_bytes > 0 {
            budget = budget.min(drive.room_bytes);
        } else if plan.reshapes.iter().any(|reshape| may_borrow(&reshape.row, reshape.to, drive.drive)) {
            budget = budget.min(drive.lendable_bytes() / 2);
        }
    }
    // The first stripe was fitted to drives that can take it, and may exceed the budget, so that the work never stalls.
    let first = plan.reshapes.first().map_or(0, Reshape::peak_bytes);
    plan.truncate_reshapes(budget.max(first))
}

/// Whether a stripe that is re-encoded as `to` may use a nearly full drive, because it frees a larger chunk there.
pub(crate) fn may_borrow(row: &StripeRow, to: Geometry, drive: DriveId) -> bool {
    to.k() > row.shape.geometry.k() && row.positions.iter().any(|placed| placed.drive == drive)
}

fn limit_on_all_drives(plan: &mut Plan, drives: &[DriveHeadroom]) -> Vec<Reshape> {
    let positions = plan.reshapes.iter().map(|reshape| reshape.to.positions()).max().unwrap_or(0);
    let drives = limiting_drives(drives, positions, plan.reshapes.iter().all(gains_first_parity));
    let low: Vec<&DriveHeadroom> = drives.iter().filter(|drive| drive.spare_bytes() == 0).collect();
    let urgent_bytes: u64 = plan.reshapes.iter().filter(|reshape| gains_first_parity(reshape)).map(chunk_bytes).sum();
    let is_complete = !plan.truncated;
    let may_use = |reshape: &Reshape, drive: &DriveHeadroom| {
        frees_as_much(reshape, drive.drive)
            || (gains_first_parity(reshape) && is_complete && urgent_bytes <= drive.growth_bytes_max(true))
    };
    let mut left: Vec<Reshape> =
        plan.reshapes.extract_if(.., |reshape| !low.iter().all(|it| may_use(reshape, it))).collect();
    let budgets = drives
        .iter()
        .map(|drive| if drive.spare_bytes() > 0 { drive.spare_bytes() } else { drive.lendable_bytes() / 2 });
    // Let the first stripe exceed the budget. Otherwise the work could stall just short of a drive's margin, and only at the
    // margin does garbage collection become urgent.
    let has_space = |reshape: &&Reshape| drives.iter().all(|drive| drive.can_start(chunk_bytes(reshape)));
    let first = plan.reshapes.first().filter(has_space).map_or(0, Reshape::peak_bytes);
    left.extend(plan.truncate_reshapes(budgets.min().map_or(0, |budget| budget.max(first))));
    if !left.is_empty() && low.iter().any(|drive| drive.garbage_bytes > 0) {
        plan.schedule_reshape(Duration::ZERO);
    }
    left
}

/// The drives whose free space limits re-encoding. Urgent work ignores full drives if enough others have space.
fn limiting_drives(drives: &[DriveHeadroom], positions: usize, is_urgent: bool) -> Vec<DriveHeadroom> {
    let with_spare: Vec<DriveHeadroom> = drives.iter().copied().filter(|drive| drive.spare_bytes() > 0).collect();
    if is_urgent && positions <= with_spare.len() { with_spare } else { drives.to_vec() }
}

/// The stripes that a change of geometry would re-encode.
#[derive(Debug, Clone, Copy)]
pub struct Reencoding {
    pub to: Geometry,
    /// Their data, without parity.
    pub data_bytes: u64,
    /// The data bytes of the largest stripe.
    pub stripe_bytes_max: u64,
    /// Whether any of the stripes has parity already.
    pub has_parity: bool,
}

/// The predicted space on a drive's filesystem, once its garbage is collected.
#[derive(Debug, Clone, Copy)]
pub struct DriveOutlook {
    pub headroom: DriveHeadroom,
    /// The size of the old chunks on the filesystem, which re-encoding would free.
    pub replaced_bytes: u64,
    /// The number of drives on the filesystem.
    pub drives: u64,
}

/// Why re-encoding would not finish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// The drives cannot hold the result.
    Capacity,
    /// This drive has no space for the first new chunk.
    FullDrive(DriveId),
}

/// Predicts whether all of `work` can finish within the space that [`limit`] allows, assuming the best placement.
pub fn forecast(work: &Reencoding, drives: &[DriveOutlook]) -> Result<(), Shortage> {
    let is_urgent = !work.has_parity && work.to.tolerance() > 0;
    let position_bytes = work.data_bytes.div_ceil(work.to.k() as u64);
    let capacity = |drive: &DriveOutlook| {
        let bytes = drive.replaced_bytes.saturating_add(drive.headroom.growth_bytes_max(is_urgent));
        // A drive holds at most one chunk of each stripe.
        (bytes / drive.drives).min(position_bytes)
    };
    if drives.iter().map(capacity).sum::<u64>() < position_bytes * work.to.positions() as u64 {
        return Err(Shortage::Capacity);
    }
    let headroom: Vec<DriveHeadroom> = drives.iter().map(|drive| drive.headroom).collect();
    let limiting = limiting_drives(&headroom, work.to.positions(), is_urgent);
    let full = limiting.iter().find(|drive| !drive.can_start(work.stripe_bytes_max / work.to.k() as u64));
    full.map_or(Ok(()), |full| Err(Shortage::FullDrive(full.drive)))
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

/// The message for the operator: why the re-encodings in `left` are waiting, and how to unblock them.
pub(crate) fn wait_reason(left: &[Reshape], drives: &[DriveHeadroom]) -> String {
    let Some(fullest) = drives.iter().min_by_key(|drive| (drive.spare_bytes(), drive.available_bytes)) else {
        return "no drive accepts writes".to_owned();
    };
    let drive = fullest.drive;
    let remedy = if left.iter().all(|reshape| frees_as_much(reshape, drive)) {
        // Ask for twice the chunk size: the free space is split between the open segment and the filesystem, and a chunk must fit
        // into one of the two.
        let mebibytes = 2 * left.iter().map(chunk_bytes).max().unwrap_or(0).div_ceil(MIB);
        format!(
            "delete objects until `cairn drive ls` shows at least {mebibytes} MiB free on it (more makes it faster)"
        )
    } else {
        "delete objects or add a drive".to_owned()
    };
    // Suggest a rebalance only if the new stripes are wider, and so take less of each drive. Otherwise the data would have to
    // return to the drive that the rebalance has relieved.
    let rebalance = match left.iter().any(|reshape| reshape.to.k() > reshape.row.shape.geometry.k()) {
        true => ". If another drive is much emptier, `cairn rebalance apply` also helps",
        false => "",
    };
    format!(
        "{drive} has too little free space for the new chunks, which are written before the old ones are freed. If that persists, \
         {remedy}, and run `cairn repair run`{rebalance}"
    )
}
