//! The release of each node, and the state machine version in use.

use std::collections::BTreeMap;

use cairn_admin_api::api::node::Node;
use cairn_admin_api::api::upgrade::{NodeRelease, UpgradeStatus};
use cairn_admin_api::format::bytes;
use cairn_core::{DriveId, FailureDomain, Scheme};
use cairn_placement::{DriveSpace, Layout};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::standby::{Pairing, Site};
use cairn_state_machine::{Row, RowSource};

use super::StatusService;
use super::probe::Probes;
use crate::api_error::Result;

pub fn describe(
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
    let mut status = UpgradeStatus::new(version, nodes.iter().map(describe_node).collect());
    let has_standby = Site::read(rows)?.is_some_and(|site| site.is_primary() && site.pairing == Pairing::Paired);
    if status.target.is_some() && has_standby {
        status.warnings.push(
            "finalize the upgrade at the standby site first, unless you have done so. While this site has a later version \
             than the standby, the standby copies nothing, not even revocations"
                .to_owned(),
        );
    }
    Ok(status)
}

/// Warns of each profile whose failure domain, which the finalization stores, leaves less room than release 0.4.0 had.
pub fn warn_of_refused_writes(status: &mut UpgradeStatus, layout: &Layout, space: &BTreeMap<DriveId, DriveSpace>) {
    if status.target.is_none() {
        return;
    }
    for (id, row) in layout.profiles().filter(|(_, row)| row.domain.is_none()) {
        let scheme @ Scheme { geometry, domain } = layout.scheme(id);
        if domain == FailureDomain::Drive {
            continue;
        }
        let room = |scheme| layout.capacity(id, scheme, space).usable_bytes;
        let before = room(Scheme { geometry, domain: FailureDomain::Drive });
        let after = room(scheme);
        // The estimates have an error of a few percent.
        if after < before - before / 20 {
            status.warnings.push(format!(
                "{} has room for {} instead of {}, because it now refuses data that would not survive the loss of a {domain}. To \
                 accept such data again, change the profile with --survives drive after the finalization",
                row.class,
                bytes(after),
                bytes(before)
            ));
        }
    }
}
