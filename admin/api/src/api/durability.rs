//! Automatic healing and the durability estimate.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The cap on the durability estimate. Beyond 11 nines, data is far more likely to be lost to a cause that the estimate ignores
/// than to the independent drive failures that it counts.
pub const NINES_MAX: u8 = 11;

/// An estimate of the risk from independent drive failures. It ignores correlated failures, such as the loss of a whole
/// machine, and mistakes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Durability {
    /// N means that the probability of losing any data or metadata within a year is at most 10^-N. Capped at 11.
    pub nines: u8,
    /// The same for the stripes alone.
    pub data_nines: u8,
    /// The same for the metadata alone.
    pub metadata_nines: u8,
    /// The assumed annual failure rate of a drive.
    pub annual_failure_percent: u8,
    /// What follows the next drive failure.
    pub healing: Healing,
    /// How long a drive may be unavailable before it is declared lost; null if automatic healing is off.
    pub grace_seconds: Option<u64>,
    /// The time from the next drive failure to the start of its repair. If that repair needs an operator, this is an assumed
    /// response time.
    pub delay_seconds: u64,
    /// The time from the start of the repair until the data is fully redundant.
    pub rebuild_seconds: u64,
    /// The rate at which repair writes chunks. It never exceeds the rate limit that the operator has set.
    pub rebuild_bytes_per_second: u64,
    /// Whether the repair leader has measured that rate. Otherwise it is an assumption.
    pub rate_is_measured: bool,
    /// Whether writes continue when too few drives remain for their profile. Each remaining drive then gets a full copy of the
    /// data.
    pub plain_copies: bool,
}

/// What follows a drive failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Healing {
    /// The failed drive's chunks are rebuilt on the other drives.
    Rebuild,
    /// The data is re-encoded in narrower stripes, because the other drives are too few for a geometry in use.
    Reencode,
    /// Nothing: too few drives would remain.
    NeedsDrive,
    /// The other drives have too little free space for a complete repair.
    NeedsSpace,
    /// Nothing: automatic healing is switched off.
    Off,
    /// Nothing: repair is paused.
    Paused,
}

impl Healing {
    /// Whether redundancy is restored without an operator.
    pub fn is_automatic(self) -> bool {
        matches!(self, Self::Rebuild | Self::Reencode)
    }
}
