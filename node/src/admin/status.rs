//! Reports the cluster status.

use std::sync::Arc;

use cairn_admin_api::Empty;
use cairn_admin_api::api::status::ClusterStatus;

use crate::api_error::Result;
use crate::status::{self, StatusService};

pub(super) async fn get(service: Arc<StatusService>, _: Empty) -> Result<ClusterStatus> {
    status::for_operator(&service).await
}
