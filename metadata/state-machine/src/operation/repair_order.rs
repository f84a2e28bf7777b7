//! What an operator can order of repair. Each order says how something is to be, not how it is to change, so that one that comes
//! twice changes nothing more.

use cairn_core::LogIndex;
use minicbor::{Decode, Encode};

/// One order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum RepairOrder {
    /// Move nothing, or go on.
    #[n(0)]
    Pause(#[n(0)] bool),
    /// Move so fast.
    #[n(1)]
    Throttle {
        /// At most so many bytes in a second; none for no such bound, never zero.
        #[n(0)]
        bytes_per_second: Option<u64>,
        /// Whether clients need not be given way to.
        #[n(1)]
        regardless: bool,
    },
    /// Look at everything now.
    #[n(2)]
    Run,
    /// Move data to where the ring would put it, until all of it is there.
    #[n(3)]
    Rebalance,
    /// Do so no more. With an index, only if it was asked for there: the last request may be a newer one.
    #[n(4)]
    StopRebalancing(#[n(0)] Option<LogIndex>),
}
