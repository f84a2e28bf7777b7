//! The shared context of the low-priority jobs that rewrite or release intact data.

use std::sync::Arc;

use cairn_core::Clock;
use cairn_jobs::Context;
use cairn_placement::StripePlacer;
use cairn_state_machine::RowError;
use cairn_state_machine::rows::profile::ProfileId;
use tokio_util::sync::CancellationToken;

use crate::config::RepairConfig;
use crate::error::RepairError;
use crate::execute::rewriter::Rewriter;
use crate::recovery::{RECOVERING, is_recovering};
use crate::status::StatusTracker;
use crate::status::jobs::{Amount, RepairJobKind};
use crate::throttle::RateLimiter;
use crate::throttle::headroom::Headroom;
use crate::throttle::precedence::Precedence;

pub(crate) const DEGRADED: &str =
    "the remaining stripes are degraded, and wait for their drives or for repair; see `cairn status`";

const INTERRUPTED: &str = "the job was interrupted; see `cairn jobs`";
const NOT_SCANNED: &str = "waiting for the first scan of the drives";

#[derive(Clone)]
pub struct RewriteContext {
    pub stripes: Arc<StripePlacer>,
    pub status: StatusTracker,
    pub limiter: Arc<RateLimiter>,
    pub clock: Arc<dyn Clock>,
    pub config: RepairConfig,
    pub rewriter: Arc<Rewriter>,
    pub(crate) precedence: Arc<Precedence>,
    pub(crate) stop: CancellationToken,
}

cairn_core::opaque_debug!(RewriteContext);

impl RewriteContext {
    /// Why rewrites must wait, or `None` if they may run. They wait during a disaster recovery, because the old stripes would not
    /// be freed until it is finished.
    pub fn wait_reason(&self, cx: &Context) -> Result<Option<&'static str>, RepairError> {
        Ok(if !cx.may_continue() {
            Some(INTERRUPTED)
        } else if is_recovering(&self.stripes.client)? {
            Some(RECOVERING)
        } else {
            self.status.redundancy().as_of_index.is_none().then_some(NOT_SCANNED)
        })
    }

    /// Whether some of a profile's drives are low on space, and fewer than `drives` have space to spare.
    pub fn lacks_space(&self, profile: ProfileId, drives: usize) -> Result<bool, RowError> {
        Ok(Headroom::of_profile(&self.stripes, profile, 0)?.is_exhausted(drives))
    }

    /// Shows the remaining work in `cairn repair status`.
    pub fn publish(&self, kind: RepairJobKind, left: Amount, blocked: Option<&str>) {
        self.status.jobs().set_remaining(kind, left, self.clock.elapsed());
        match blocked {
            Some(_) if self.limiter.is_paused() => self.status.jobs().pause_all(),
            Some(reason) => self.status.jobs().set_wait_reason(kind, reason.to_owned()),
            None => {}
        }
    }
}
