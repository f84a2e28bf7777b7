//! Limits how much of a drive background jobs may fill.
//!
//! Background jobs stop before client writes would be rejected. Otherwise moving data could use up the clients' space: rebuilding
//! the data of two machines that were switched off by accident could fill all the others.

use cairn_core::capacity::Fullness;
use cairn_core::chunk_store::DriveHealth;
use cairn_core::units::{GIB, MIB};
use cairn_core::{DriveId, Drives};
use cairn_placement::StripePlacer;
use cairn_state_machine::RowError;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::topology::DriveState;

/// This fraction of each drive is left to clients, who need space while old chunks wait for garbage collection.
const MARGIN_DIVISOR: u64 = 16;

const MARGIN_BYTES_MIN: u64 = 48 * MIB;

/// More than clients can write in the time that garbage takes to become due.
const MARGIN_BYTES_MAX: u64 = 3 * GIB;

pub(crate) fn margin_bytes(health: &DriveHealth) -> u64 {
    (health.total_bytes / MARGIN_DIVISOR).clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX)
}

/// The free space of a drive beyond the margin that is left to clients.
pub(crate) fn spare_bytes(health: &DriveHealth) -> u64 {
    health.available_bytes.saturating_sub(margin_bytes(health))
}

/// The part of the spare bytes that a drive can receive before it is nearly full.
pub(crate) fn room_bytes(health: &DriveHealth) -> u64 {
    spare_bytes(health).min(health.bytes_until_nearly_full())
}

/// The space of the active drives that respond and accept writes.
pub(crate) struct Headroom(Vec<DriveHealth>);

impl Headroom {
    pub(crate) fn measure(states: impl Iterator<Item = (DriveId, DriveState)>, drives: &Drives) -> Self {
        let active = states.filter(|(_, state)| *state == DriveState::Active);
        let healths = active.filter_map(|(drive, _)| Some(drives.get(drive).ok()?.health()));
        Self(healths.filter(|health| health.writable.is_ok() && health.total_bytes > 0).collect())
    }

    /// Measures the drives that a new stripe of the profile would use, if it needs at least `drives_min`.
    pub(crate) fn of_profile(stripes: &StripePlacer, profile: ProfileId, drives_min: usize) -> Result<Self, RowError> {
        let layout = stripes.topology.layout()?;
        let (_, usable) = layout.select(profile, stripes.topology.usable(&layout), drives_min);
        Ok(Self::measure(usable.iter().map(|drive| (drive, DriveState::Active)), &stripes.drives))
    }

    /// Whether a drive has nothing free beyond the margin.
    pub(crate) fn is_low(&self) -> bool {
        self.0.iter().any(|health| spare_bytes(health) == 0)
    }

    pub(crate) fn is_nearly_full(&self) -> bool {
        self.is_low() || self.0.iter().any(|health| health.fullness() != Fullness::Normal)
    }

    /// Whether some drives are low on space, and fewer than `drives` have space to spare.
    pub(crate) fn is_exhausted(&self, drives: usize) -> bool {
        self.is_low() && self.0.iter().filter(|health| spare_bytes(health) > 0).count() < drives
    }

    /// The largest chunk size for which at least `drives` drives have space, if they may also use the margin left to clients.
    pub(crate) fn chunk_bytes_max(&self, drives: usize) -> u64 {
        let mut free: Vec<u64> = self.0.iter().map(|health| health.available_bytes).collect();
        free.sort_unstable();
        free.len().checked_sub(drives).and_then(|at| free.get(at).copied()).unwrap_or(0)
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.0.iter().fold(0, |sum, health| sum.saturating_add(health.available_bytes))
    }
}
