//! Finalizes an upgrade.
//!
//! The metadata checks only Raft members. Storage-only nodes are checked here, because they also decode rows, and chunks whose
//! format depends on the state machine version.

use std::sync::Arc;

use cairn_admin_api::api::upgrade::{FinalizeUpgradeRequest, UpgradeStatus};

use crate::api_error::{Result, conflict};
use crate::status::probe::Probes;
use crate::status::upgrade::describe;
use crate::status::{StatusService, nodes};

pub(super) async fn finalize(
    service: Arc<StatusService>,
    FinalizeUpgradeRequest { version }: FinalizeUpgradeRequest,
) -> Result<UpgradeStatus> {
    let cluster = service.cluster_view.as_ref();
    let probes = Probes::of_alive(cluster).await;
    let read = async || {
        let view = service.client.read().await?;
        describe(&service, &view, &nodes::read(&view, &service.node.status(), cluster)?.1, &probes)
    };
    let before = read().await?;
    if version <= before.version {
        return Ok(before);
    }
    let blockers = before.blockers_of(version);
    if !blockers.is_empty() {
        return Err(conflict(format_args!(
            "cannot finalize the upgrade to version {version}: {}",
            blockers.join("; ")
        )));
    }
    service.client.finalize_upgrade(version).await?;
    tracing::info!(version, "finalized the upgrade: earlier state machine versions can no longer be used");
    read().await
}
