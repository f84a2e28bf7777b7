//! What an operator wishes of repair. One row, so that the wish outlives whoever repairs at the moment.

use cairn_core::LogIndex;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};

/// The wishes; no row means that nobody has any.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct RepairWishesRow {
    /// Nothing is moved, whatever that costs in safety.
    #[n(0)]
    pub paused: bool,
    /// The most bytes that are moved in a second; none for no such bound.
    #[n(1)]
    pub bytes_per_second: Option<u64>,
    /// Moving does not give way to clients.
    #[n(2)]
    pub regardless: bool,
    /// Since when data is to be moved to where the ring would put it; none when it is not.
    #[n(3)]
    pub rebalance: Option<LogIndex>,
    /// When somebody last asked for a look at everything.
    #[n(4)]
    pub called: Option<LogIndex>,
}

impl Row for RepairWishesRow {
    const TABLE: Table = Table::RepairWishes;
    type Key = ();

    fn write_key(_: &(), _: &mut Vec<u8>) {}

    fn read_key(bytes: &[u8]) -> Option<()> {
        bytes.is_empty().then_some(())
    }

    cbor_row!();
}
