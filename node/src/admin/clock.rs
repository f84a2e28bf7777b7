//! `cairn raft confirm-clock`: an operator confirms that the clocks are right. The request runs on the Raft leader.

use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::clock::{ClockPlan, ConfirmClockRequest};
use cairn_admin_api::format::duration::elapsed;
use cairn_core::WallTime;
use cairn_metadata::{CLOCK_TOLERANCE_MS, ClockError, Confirmation, Gap, MetadataNode};

use crate::api_error::{AdminError, Result, conflict, invalid, unavailable};
use crate::peers::forward::{self, RpcError};
use crate::peers::rpc::CONFIRM_CLOCK;
use crate::status::StatusService;
use crate::trail::record_request;

/// Enough for several probes and commits.
const RPC_TIMEOUT: Duration = Duration::from_secs(30);

impl From<ClockError> for AdminError {
    fn from(error: ClockError) -> Self {
        match error {
            ClockError::Disputed => conflict(error),
            ClockError::NotLeader | ClockError::Propose(_) => unavailable(error),
        }
    }
}

pub(super) async fn confirm(service: Arc<StatusService>, request: ConfirmClockRequest) -> Result<ClockPlan> {
    if !request.dry_run {
        record_request(&service.client, "ConfirmClock", "that the clocks be taken as right").await;
    }
    let raft = service.node.status();
    let remote_leader = raft.members.iter().find(|it| Some(it.member) == raft.leader && it.member != raft.voter);
    let Some((leader, cluster)) = remote_leader.zip(service.cluster_view.as_ref()) else {
        return confirm_locally(&service.node, request).await;
    };
    forward::call(&cluster.pool, leader.node, CONFIRM_CLOCK, &request, RPC_TIMEOUT).await.map_err(|error| match error {
        RpcError::Remote(error) => error,
        error => unavailable(format_args!("the leader did not take the request: {error}; see `cairn status`")),
    })
}

pub(super) async fn confirm_locally(node: &MetadataNode, request: ConfirmClockRequest) -> Result<ClockPlan> {
    let gap = match (request.was_off, request.was_behind_since_ms) {
        (true, Some(_)) => return Err(invalid("`was_off` and `was_behind_since_ms` exclude each other")),
        (true, None) => Some(Gap::WasOff),
        (false, since) => since.map(|since| Gap::WasBehind { since: WallTime(since) }),
    };
    let plan = node.plan_clock().await?;
    // If the clock has jumped forward, the operator must say why. Setting the log's date back needs no such reason, and
    // `cairn status` keeps reporting the jump afterwards.
    if gap.is_none() && plan.gap_ms > CLOCK_TOLERANCE_MS && plan.ahead_ms == 0 {
        return Err(conflict(format_args!(
            "the server was off for {}, or its clock jumped. Object locks would end early if that time has not really passed. Run `cairn raft \
             confirm-clock --was-off` if the server was off, or `cairn raft confirm-clock --was-behind` if it was paused, the clock was \
             wrong or you are not sure",
            elapsed(plan.gap_ms / 1000)
        )));
    }
    if !request.dry_run {
        node.confirm_clock(Confirmation { set_back: plan.ahead_ms > 0, gap }).await?;
    }
    Ok(ClockPlan {
        time_ms: plan.time.as_millis(),
        set_back_ms: plan.ahead_ms,
        advance_ms: gap.map_or(0, |_| plan.gap_ms),
    })
}
