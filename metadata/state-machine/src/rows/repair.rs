//! The operator's repair settings. They are stored in a row so that they survive a change of the repair leader.

use cairn_core::LogIndex;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};

/// An absent row means the defaults.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct RepairSettingsRow {
    /// No data is moved, even if redundancy is reduced.
    #[n(0)]
    pub paused: bool,
    /// The rate limit; `None` means unlimited.
    #[n(1)]
    pub bytes_per_second: Option<u64>,
    /// Disables the throttle that yields to client traffic.
    #[n(2)]
    pub ignore_client_load: bool,
    /// The log index at which the current rebalance was requested, if any.
    #[n(3)]
    pub rebalance: Option<LogIndex>,
    /// The log index at which a repair scan was last requested.
    #[n(4)]
    pub scan_requested: Option<LogIndex>,
}

impl Row for RepairSettingsRow {
    const TABLE: Table = Table::RepairSettings;
    type Key = ();

    cbor_row!();
}
