//! How much of a drive background jobs may fill.
//!
//! They stop before clients are refused. Otherwise clients would find no space where data was moved to, and two machines that are
//! switched off by accident would fill up all others.

use cairn_core::chunk_store::DriveHealth;
use cairn_core::units::{GIB, MIB};

/// This fraction of each drive is left to clients, who need space while old chunks wait for garbage collection.
const MARGIN_PART: u64 = 16;

const MARGIN_BYTES_MIN: u64 = 48 * MIB;

/// More than clients fill while garbage becomes due.
const MARGIN_BYTES_MAX: u64 = 3 * GIB;

/// The free space of a drive beyond that margin.
pub fn spare_bytes(health: &DriveHealth) -> u64 {
    let margin = (health.total_bytes / MARGIN_PART).clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX);
    health.available_bytes.saturating_sub(margin)
}
