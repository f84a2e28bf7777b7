//! Operator commands for the repair daemon. Each sets an absolute state, so repeating it is harmless.

use cairn_core::LogIndex;
use minicbor::{Decode, Encode};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum RepairCommand {
    /// Pauses or resumes all data movement.
    #[n(0)]
    Pause(#[n(0)] bool),
    #[n(1)]
    Throttle {
        /// `None` means unlimited. Zero is rejected.
        #[n(0)]
        bytes_per_second: Option<u64>,
        /// Disables the throttle that yields to client traffic.
        #[n(1)]
        ignore_client_load: bool,
    },
    /// Starts a repair scan now.
    #[n(2)]
    Run,
    /// Starts moving data to the drives that the placement ring selects.
    #[n(3)]
    Rebalance,
    /// Stops rebalancing. With an index, only if the rebalance was requested at that index, so that a newer request
    /// survives.
    #[n(4)]
    StopRebalancing(#[n(0)] Option<LogIndex>),
}

impl core::fmt::Display for RepairCommand {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Pause(paused) => f.write_str(if *paused { "pause" } else { "resume" }),
            Self::Throttle { bytes_per_second, ignore_client_load } => {
                let limit = bytes_per_second.map_or("unlimited".to_owned(), |limit| limit.to_string());
                write!(f, "throttle bytes_per_second={limit} automatic={}", !ignore_client_load)
            }
            Self::Run => f.write_str("scan"),
            Self::Rebalance => f.write_str("start rebalance"),
            Self::StopRebalancing(_) => f.write_str("stop rebalance"),
        }
    }
}
