//! Classifies how full a drive is. The status command, the metrics and the log all use this one definition.

use crate::chunk_store::DriveHealth;
use crate::units::{GIB, MIB};

/// A drive with less free space than this cannot be relied on to take the chunk of a large extent.
const FULL_BELOW_BYTES: u64 = 16 * MIB;

/// A drive is nearly full from this percentage on.
const NEARLY_FULL_PERCENT: u8 = 90;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fullness {
    #[default]
    Normal,
    /// It takes writes, and more capacity should be planned.
    NearlyFull,
    /// It accepts no more data, but has not failed: reads and deletes work.
    Full,
}

impl DriveHealth {
    /// The share of the filesystem that is not free for data, in percent. `None` if the drive does not respond.
    pub fn used_percent(&self) -> Option<u8> {
        let used = u128::from(self.total_bytes.saturating_sub(self.available_bytes));
        u8::try_from((100 * used).checked_div(u128::from(self.total_bytes))?).ok()
    }

    /// How full the drive is. A high percentage alone is not "nearly full", because a large filesystem may mostly hold other
    /// data, as on a laptop. The free space must also be less than a GiB, or less than the drive already stores.
    pub fn fullness(&self) -> Fullness {
        match self.used_percent() {
            Some(_) if self.available_bytes < FULL_BELOW_BYTES => Fullness::Full,
            Some(NEARLY_FULL_PERCENT..) if self.available_bytes < self.allocated_bytes.max(GIB) => Fullness::NearlyFull,
            _ => Fullness::Normal,
        }
    }

    /// How many bytes can be added before the drive is nearly full.
    pub fn bytes_until_nearly_full(&self) -> u64 {
        let free_at_warning = self.total_bytes / 100 * u64::from(100 - NEARLY_FULL_PERCENT);
        let by_percentage = self.available_bytes.saturating_sub(free_at_warning);
        // Each added byte lowers the free space and also raises what the drive stores.
        let until_half_is_stored = self.available_bytes.saturating_sub(self.allocated_bytes) / 2;
        let by_size = until_half_is_stored.min(self.available_bytes.saturating_sub(GIB));
        by_percentage.max(by_size)
    }
}
