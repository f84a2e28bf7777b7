//! `GET report`. It reads no metadata, so it works without a quorum.

use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::Empty;
use cairn_admin_api::api::report::{ReportFiles, ReportRequest};
use cairn_core::NodeId;

use crate::api_error::{Result, invalid, unavailable};
use crate::peers::forward;
use crate::peers::rpc::REPORT;
use crate::status::StatusService;

const NODE_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn get(service: Arc<StatusService>, request: ReportRequest) -> Result<ReportFiles> {
    let node = request.node.map(|id| id.parse::<NodeId>()).transpose().map_err(invalid)?;
    match service.cluster_view.as_ref().zip(node).filter(|(cluster, node)| cluster.local.node != *node) {
        Some((cluster, node)) => {
            forward::call(&cluster.pool, node, REPORT, &Empty {}, NODE_TIMEOUT).await.map_err(unavailable)
        }
        None => Ok(crate::report::local_files().await),
    }
}
