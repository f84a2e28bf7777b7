//! The rebalance plan, one page of stripes at a time.

use std::sync::Arc;

use cairn_admin_api::api::rebalance::{DriveShare, RebalancePlan, RebalanceRequest};
use cairn_core::StripeId;
use cairn_repair::plan::rebalance;

use crate::api_error::{Result, invalid};
use crate::drives::names::Names;
use crate::status::StatusService;

pub(super) async fn plan(service: Arc<StatusService>, request: RebalanceRequest) -> Result<RebalancePlan> {
    let StatusService { client, drives, repair_status, clock, .. } = &*service;
    let after = request.after.filter(|after| !after.is_empty()).map(|after| after.parse().map(StripeId));
    let page = rebalance::plan(client, drives, after.transpose().map_err(invalid)?).await?;
    let names = Names::read(&client.read_stale())?;
    let shares = page.drives.iter().map(|(drive, share)| DriveShare {
        id: drive.to_string(),
        label: names.drive(*drive),
        bytes: share.bytes,
        incoming_bytes: share.gains,
        outgoing_bytes: share.loses,
        headroom_bytes: share.free_bytes,
    });
    let mut drives: Vec<_> = shares.collect();
    drives.sort_by(|a, b| (a.label.len(), &a.label).cmp(&(b.label.len(), &b.label)));
    Ok(RebalancePlan {
        chunks: page.all.chunks,
        chunks_moving: page.moving.chunks,
        bytes_moving: page.moving.bytes,
        bytes_per_second: repair_status.jobs().bytes_per_second(clock.elapsed()),
        drives,
        next: page.next.map(|next| next.to_string()),
    })
}
