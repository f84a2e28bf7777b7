//! Reports the progress of an upgrade, and finalizes it.
//!
//! The metadata checks only Raft members. Storage-only nodes are checked here, because they also decode rows, and chunks whose
//! format depends on the state machine version.

use std::sync::Arc;

use cairn_admin_api::api::node::Node;
use cairn_admin_api::api::upgrade::{FinalizeUpgradeRequest, NodeRelease, UpgradeStatus};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::{Row, RowSource};

use super::error::{Result, conflict};
use super::status::probe::Probes;
use super::status::{StatusService, nodes};

pub(super) fn describe(
    service: &StatusService,
    rows: &impl RowSource,
    nodes: &[Node],
    probes: &Probes,
) -> Result<UpgradeStatus> {
    let describe_node = |node: &Node| {
        let is_local = service.cluster_view.as_ref().is_none_or(|cluster| cluster.local.node.to_string() == node.id);
        let (release, version_max) = match probes.get(node) {
            _ if is_local => Some((env!("CARGO_PKG_VERSION").to_owned(), service.node.version_max())),
            Some(Ok(info)) => Some((info.version.clone(), info.version_max)),
            Some(Err(_)) | None => None,
        }
        .unzip();
        NodeRelease { node: node.id.clone(), name: node.name().to_owned(), release, version_max }
    };
    let version = ClusterRow::get(rows, &())?.map_or(0, |cluster| cluster.machine_version);
    Ok(UpgradeStatus::new(version, nodes.iter().map(describe_node).collect()))
}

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
