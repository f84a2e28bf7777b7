//! Plans a drain: how much data must move, and whether the other drives have space for it.
//! Used for the preview, and again by the server before it changes the drives' states.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::geometry::POSITIONS_MAX;
use cairn_core::{Clock, DriveId, Drives, FailureDomain, Geometry};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState};
use cairn_state_machine::{Row, RowError, RowSource};

use crate::plan::spread::Spreader;
use crate::scan::{drive_states, standard_geometry, stripe_page};
use crate::throttle::headroom::spare_bytes;

/// Number of chunks read per drive to estimate its speed.
const SAMPLED_CHUNKS: usize = 16;

const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Each byte that moves is read, written and read back.
const IO_AMPLIFICATION: u64 = 3;

/// Maps each drive to its device number, so that the free space of a shared device is counted once. A drive that is not listed is
/// assumed to have its own device.
pub type Devices = BTreeMap<DriveId, u64>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrainPlan {
    pub drives: BTreeSet<DriveId>,
    pub chunks: u64,
    pub bytes: u64,
    pub drives_left: usize,
    /// The usable free space on the remaining drives.
    pub free_bytes: u64,
    /// Number of drive failures tolerated, which a drain does not change.
    pub survives_drives: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DrainPlanError {
    /// Each position of a stripe needs a drive of its own.
    #[error(
        "the {geometry} geometry needs {} drives, but only {left} would remain; add drives first (cairn \
         drive add)",
        geometry.positions()
    )]
    TooFewDrives { geometry: Geometry, left: usize },
    #[error("{bytes} bytes must move, but the other drives have only {free_bytes} free; delete objects or add drives")]
    InsufficientSpace {
        bytes: u64,
        /// The free space on the other drives, excluding the headroom for clients.
        free_bytes: u64,
    },
    /// A lost drive is rebuilt automatically, and a removed one is empty.
    #[error("drive {drive} is {}: only a drive that is in use can be drained", format!("{state:?}").to_lowercase())]
    NotInUse { drive: DriveId, state: DriveState },
}

/// Plans draining the `leaving` drives, which may include some that are already draining.
pub async fn plan(
    rows: &(impl RowSource + Sync),
    drives: &Drives,
    devices: &Devices,
    leaving: &BTreeSet<DriveId>,
) -> Result<Result<DrainPlan, DrainPlanError>, RowError> {
    let states = drive_states(rows)?;
    let mut moving = DriveLedgerRow::default();
    for drive in leaving {
        let state = states.get(drive).map_or(DriveState::Removed, |row| row.state);
        if !matches!(state, DriveState::Active | DriveState::Draining) {
            return Ok(Err(DrainPlanError::NotInUse { drive: *drive, state }));
        }
        let ledger = DriveLedgerRow::get(rows, drive)?.unwrap_or_default();
        (moving.chunks, moving.bytes) = (moving.chunks + ledger.chunks, moving.bytes + ledger.bytes);
    }
    let stays = |(drive, row): &(&DriveId, &DriveRow)| row.state == DriveState::Active && !leaving.contains(drive);
    let staying: BTreeSet<DriveId> = states.iter().filter(stays).map(|(drive, _)| *drive).collect();
    // With `POSITIONS_MAX` drives or more, every geometry fits and no stripe needs to be read.
    if staying.len() < POSITIONS_MAX {
        let geometry = widest(rows, leaving).await?;
        if staying.len() < geometry.positions() {
            return Ok(Err(DrainPlanError::TooFewDrives { geometry, left: staying.len() }));
        }
    }
    let free_bytes = free_space(drives, devices, &staying);
    if free_bytes < moving.bytes {
        return Ok(Err(DrainPlanError::InsufficientSpace { bytes: moving.bytes, free_bytes }));
    }
    Ok(Ok(DrainPlan {
        drives: leaving.clone(),
        chunks: moving.chunks,
        bytes: moving.bytes,
        drives_left: staying.len(),
        free_bytes,
        survives_drives: standard_geometry(rows)?.tolerance(),
    }))
}

/// Describes the contents of drives that stay in use, without checking whether they could be drained.
pub fn describe(rows: &impl RowSource, drives: &BTreeSet<DriveId>) -> Result<DrainPlan, RowError> {
    let mut total = DriveLedgerRow::default();
    for drive in drives {
        let ledger = DriveLedgerRow::get(rows, drive)?.unwrap_or_default();
        (total.chunks, total.bytes) = (total.chunks + ledger.chunks, total.bytes + ledger.bytes);
    }
    let active = drive_states(rows)?.values().filter(|row| row.state == DriveState::Active).count();
    Ok(DrainPlan {
        drives: drives.clone(),
        chunks: total.chunks,
        bytes: total.bytes,
        drives_left: active,
        free_bytes: 0,
        survives_drives: standard_geometry(rows)?.tolerance(),
    })
}

/// The part of a drain that re-encodes whole stripes, because their chunks have no other drive within their failure domain's limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reencoding {
    pub stripes: u64,
    /// The size of their chunks on the draining drives, which are not copied.
    pub draining_bytes: u64,
    /// The size of the narrower stripes that replace them.
    pub written_bytes: u64,
}

/// Finds the stripes that repair would re-encode, given a `spreader` in whose layout the drives are already draining.
pub async fn reencoding(rows: &(impl RowSource + Sync), spreader: &Spreader) -> Result<Reencoding, RowError> {
    let layout = spreader.layout();
    let mut found = Reencoding::default();
    if layout.profiles().all(|(id, _)| layout.scheme(id).domain == FailureDomain::Drive) {
        return Ok(found);
    }
    let mut after = None;
    loop {
        let page = stripe_page(rows, after)?;
        for (_, row) in &page {
            let Some(narrowed) = spreader.narrowed_for_drain(row) else { continue };
            let draining = row.positions.iter().filter(|placed| layout.is_draining(placed.drive)).count();
            let chunk_bytes = row.shape.data_bytes().div_ceil(narrowed.geometry.k() as u64);
            found.stripes += 1;
            found.draining_bytes += draining as u64 * u64::from(row.shape.chunk_bytes);
            found.written_bytes += narrowed.geometry.positions() as u64 * chunk_bytes;
        }
        after = match page.last() {
            Some((last, _)) => Some(*last),
            None => return Ok(found),
        };
        tokio::task::yield_now().await;
    }
}

/// The widest geometry among the stripes on these drives and the STANDARD profile.
async fn widest(rows: &(impl RowSource + Sync), leaving: &BTreeSet<DriveId>) -> Result<Geometry, RowError> {
    let mut widest = standard_geometry(rows)?;
    let mut after = None;
    loop {
        let page = stripe_page(rows, after)?;
        let is_affected = |row: &StripeRow| row.positions.iter().any(|placed| leaving.contains(&placed.drive));
        for (_, row) in page.iter().filter(|(_, row)| is_affected(row)) {
            if row.shape.geometry.positions() > widest.positions() {
                widest = row.shape.geometry;
            }
        }
        after = match page.last() {
            Some((last, _)) => Some(*last),
            None => return Ok(widest),
        };
        tokio::task::yield_now().await;
    }
}

/// The usable free space of these drives, counting each device once.
fn free_space(drives: &Drives, devices: &Devices, staying: &BTreeSet<DriveId>) -> u64 {
    let (mut shared, mut own) = (BTreeMap::new(), 0u64);
    for drive in staying {
        let Ok(health) = drives.get(*drive).map(|store| store.health()) else { continue };
        if health.writable.is_err() {
            continue;
        }
        let spare = spare_bytes(&health);
        match devices.get(drive) {
            Some(device) => {
                shared.insert(*device, spare);
            }
            None => own = own.saturating_add(spare),
        }
    }
    shared.into_values().fold(own, u64::saturating_add)
}

/// Estimates the drain rate in bytes per second by reading a sample of chunks. Returns `None` if nothing could be read
/// in time.
pub async fn estimate_rate(drives: &Drives, leaving: &BTreeSet<DriveId>, clock: &dyn Clock) -> Option<u64> {
    let started = clock.elapsed();
    let mut read = 0u64;
    let sampling = async {
        for drive in leaving {
            let Ok(store) = drives.get(*drive) else { continue };
            let sample = store.list(None, SAMPLED_CHUNKS).await.unwrap_or_default();
            for chunk in sample {
                if let Ok(head) = store.read_back(chunk.name).await {
                    read += u64::from(head.length());
                }
            }
        }
    };
    // On a timeout, use what was read so far.
    drop(tokio::time::timeout(SAMPLE_TIMEOUT, sampling).await);
    let millis = u64::try_from(clock.elapsed().since(started).as_millis()).unwrap_or(u64::MAX).max(1);
    Some(read.saturating_mul(1000) / millis / IO_AMPLIFICATION).filter(|&rate| rate > 0)
}
