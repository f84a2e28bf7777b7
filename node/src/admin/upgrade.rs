//! Finalizes an upgrade.
//!
//! The metadata crate checks only that the Raft members support the new version. This handler also checks storage-only nodes,
//! because they too decode rows and chunks whose format depends on that version.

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
