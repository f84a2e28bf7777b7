//! `cairn rebalance`: what would move if data went to where the ring would put it, and the order to move it.

use std::collections::BTreeMap;

use cairn_core::ids::InvalidId;
use cairn_core::{DriveId, StripeId};
use cairn_repair::jobs::Amount;
use cairn_repair::rebalance;
use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::admin::Admin;
use crate::drives::names::Names;

/// Where the plan is asked for, part by part: there may be millions of stripes.
pub const REBALANCE_PATH: &str = "/.cairn/v1/rebalance";

/// What would move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalancePlan {
    /// All chunks there are.
    pub chunks: u64,
    /// Those that would move.
    pub chunks_moving: u64,
    /// Their bytes.
    pub bytes_moving: u64,
    /// How long that takes, by how fast data was moved lately; none where none was.
    pub seconds: Option<u64>,
    /// What each drive gains and loses.
    pub drives: Vec<Share>,
}

/// One drive's part in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// What people call it.
    pub label: String,
    /// Bytes on it now.
    pub bytes: u64,
    /// Bytes that come.
    pub gains: u64,
    /// Bytes that go.
    pub loses: u64,
    /// Whether there is room for what comes; if not, as much comes as fits.
    pub has_room: bool,
}

/// What a server answers: the plan for some stripes, and where to go on.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Part {
    pub all: Amount,
    pub moving: Amount,
    pub drives: BTreeMap<DriveId, rebalance::Share>,
    /// What the next part is asked for with; none where this is the last one.
    pub next: Option<String>,
    /// How fast data was moved lately.
    pub bytes_per_second: Option<u64>,
}

/// What a server answers, and with which status it does not.
pub async fn answer(admin: &Admin, query: &str) -> Result<Part, (StatusCode, String)> {
    let after = form_urlencoded::parse(query.as_bytes()).find(|(name, after)| name == "after" && !after.is_empty());
    let after = after.map(|(_, after)| after.parse().map(StripeId)).transpose();
    let after = after.map_err(|error: InvalidId| (StatusCode::BAD_REQUEST, error.to_string()))?;
    let part = rebalance::plan(&admin.client, &admin.drives, after).await;
    let rebalance::RebalancePlan { all, moving, mut drives, next } =
        part.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
    let names = Names::read(&admin.client.read_stale());
    let names = names.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
    drives.iter_mut().for_each(|(drive, share)| share.label = names.drive(*drive));
    let bytes_per_second = admin.meter.jobs().bytes_per_second(admin.clock.elapsed());
    Ok(Part { all, moving, drives, next: next.map(|next| next.to_string()), bytes_per_second })
}
