//! The rebalance plan: what would move if every chunk went to the drive that the placement ring selects.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Selects a page of the plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RebalanceRequest {
    /// The `next` value of the previous page.
    pub after: Option<String>,
}

/// The plan for a range of stripes. There may be millions of stripes, so a client adds up pages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RebalancePlan {
    /// The number of chunks examined.
    pub chunks: u64,
    /// The number of chunks that would move.
    pub chunks_moving: u64,
    /// Their size.
    pub bytes_moving: u64,
    /// The recent rate of data movement, if any.
    pub bytes_per_second: Option<u64>,
    /// The effect on each drive, ordered by name.
    pub drives: Vec<DriveShare>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

/// The effect of a rebalance on one drive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DriveShare {
    /// The drive id.
    pub id: String,
    /// The drive name.
    pub label: String,
    /// The size of its chunks now.
    pub bytes: u64,
    /// The amount that would move to it.
    pub incoming_bytes: u64,
    /// The amount that would move off it.
    pub outgoing_bytes: u64,
    /// The space available for incoming chunks.
    pub headroom_bytes: u64,
}

impl DriveShare {
    /// Whether all incoming chunks fit. If not, a rebalance moves as many as fit.
    pub fn has_space(&self) -> bool {
        self.incoming_bytes <= self.headroom_bytes
    }

    pub fn bytes_after(&self) -> u64 {
        (self.bytes + self.incoming_bytes).saturating_sub(self.outgoing_bytes)
    }
}

impl RebalancePlan {
    /// Adds the next page to this plan.
    pub fn merge(&mut self, page: Self) {
        self.chunks += page.chunks;
        self.chunks_moving += page.chunks_moving;
        self.bytes_moving += page.bytes_moving;
        self.bytes_per_second = page.bytes_per_second.or(self.bytes_per_second);
        self.next = page.next;
        for share in page.drives {
            match self.drives.iter_mut().find(|known| known.id == share.id) {
                Some(known) => {
                    let incoming_bytes = known.incoming_bytes + share.incoming_bytes;
                    let outgoing_bytes = known.outgoing_bytes + share.outgoing_bytes;
                    *known = DriveShare { incoming_bytes, outgoing_bytes, ..share };
                }
                None => self.drives.push(share),
            }
        }
        self.drives.sort_by(|a, b| (a.label.len(), &a.label).cmp(&(b.label.len(), &b.label)));
    }

    /// The estimated duration at the recent rate of data movement.
    pub fn seconds(&self) -> Option<u64> {
        self.bytes_per_second.map(|rate| self.bytes_moving.div_ceil(rate.max(1)))
    }
}
