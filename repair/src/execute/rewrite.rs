//! What the low-priority jobs share that rewrite or release intact data.

use std::sync::Arc;

use cairn_core::Clock;
use cairn_placement::StripePlacer;
use cairn_state_machine::RowError;
use cairn_state_machine::rows::profile::ProfileId;

use crate::config::RepairConfig;
use crate::error::RepairError;
use crate::lease;
use crate::recovery::is_recovering;
use crate::status::StatusTracker;
use crate::status::jobs::{Amount, RepairJobKind};
use crate::throttle::headroom::Headroom;
use crate::throttle::{RateLimiter, Urgency};

#[derive(Clone)]
pub struct RewriteContext {
    pub stripes: Arc<StripePlacer>,
    pub status: StatusTracker,
    pub limiter: Arc<RateLimiter>,
    pub clock: Arc<dyn Clock>,
    pub config: RepairConfig,
}

cairn_core::opaque_debug!(RewriteContext);

impl RewriteContext {
    /// Whether this daemon is the leader and no more urgent work is pending.
    pub(crate) fn is_idle_leader(&self) -> Result<bool, RepairError> {
        Ok(self.status.redundancy().stripes_to_reshape == 0 && self.is_leader_with_intact_data()?)
    }

    /// Whether this daemon is the leader and no chunk is missing or unreachable. During a recovery a rewrite would free no space.
    pub(crate) fn is_leader_with_intact_data(&self) -> Result<bool, RepairError> {
        let intact = self.status.redundancy().as_of_index.is_some() && self.status.unavailable().is_empty();
        Ok(intact && lease::is_held(&self.stripes.client)? && !is_recovering(&self.stripes.client)?)
    }

    /// Waits for the rate limiter. Returns `false` if repair is paused or stopping.
    pub async fn admit(&self, bytes: u64) -> bool {
        self.limiter.admit(bytes, Urgency::Normal).await.is_ok()
    }

    /// Whether some of a profile's drives are low on space, and fewer than `drives` are not.
    pub fn lacks_space(&self, profile: ProfileId, drives: usize) -> Result<bool, RowError> {
        Ok(Headroom::of_profile(&self.stripes, profile, 0)?.is_exhausted(drives))
    }

    /// Shows the remaining work in `cairn repair status`.
    pub fn publish(&self, kind: RepairJobKind, left: Amount, blocked: Option<&str>) {
        self.status.jobs().set_remaining(kind, left, self.clock.elapsed());
        if let Some(reason) = blocked {
            self.status.jobs().set_wait_reason(kind, reason.to_owned());
        }
    }
}
