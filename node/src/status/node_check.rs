//! Probes every node: its release, clock, TLS mode, certificates and S3 endpoint.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::Empty;
use cairn_admin_api::api::node::{Node, NodeCheck, PeerTls};
use cairn_cluster::TransportSecurity;
use cairn_core::{Clock, NodeId};
use futures::future::join_all;
use tokio::net::TcpStream;

use super::nodes::NodeDirectory;
use super::probe::ProbeError;
use crate::api_error::Result;
use crate::peers::certificates::Certificates;
use crate::peers::node_info;
use crate::peers::view::ClusterView;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub async fn check_all(
    (nodes, certificates, clock): (Arc<NodeDirectory>, Certificates, Arc<dyn Clock>),
    _: Empty,
) -> Result<Vec<NodeCheck>> {
    let list = nodes.list().await?;
    Ok(join_all(list.iter().map(|node| check(nodes.cluster.as_ref(), &certificates, node, &*clock))).await)
}

async fn check(
    cluster: Option<&ClusterView>,
    certificates: &Certificates,
    node: &Node,
    clock: &dyn Clock,
) -> NodeCheck {
    let mut check = NodeCheck {
        node: node.id.clone(),
        address: node.address.clone(),
        name: node.name.clone(),
        ..NodeCheck::default()
    };
    let other = cluster.zip(node.id.parse::<NodeId>().ok()).filter(|(cluster, id)| *id != cluster.local.node);
    if let Some((cluster, id)) = other {
        let sent_ms = clock.wall().as_millis();
        let info = match node_info::request(&cluster.pool, id).await {
            Ok(info) => info,
            Err(error) => return NodeCheck { problem: Some(ProbeError::from(error).to_string()), ..check },
        };
        // The other node read its clock between the request and the response, so compare it with the midpoint.
        let local_ms = sent_ms.midpoint(clock.wall().as_millis());
        check.clock_offset_ms = (info.wall_ms > 0).then(|| info.wall_ms.cast_signed() - local_ms.cast_signed());
        check.tls = Some(peer_tls(info.transport_security));
        check.certificates = info.certificates.into();
        check.version = Some(info.version).filter(|version| !version.is_empty());
    } else {
        check.clock_offset_ms = Some(0);
        check.tls = cluster.map(|cluster| peer_tls(cluster.pool.transport_security()));
        check.certificates = certificates.expiry().into();
        check.version = Some(env!("CARGO_PKG_VERSION").to_owned());
    }
    if cluster.is_some() {
        check.s3_problem = s3_problem(node).await;
    }
    check
}

/// Why no connection can be made to the S3 endpoint of a node.
pub async fn s3_problem(node: &Node) -> Option<String> {
    let address = socket_address(node.s3.as_deref()?)?;
    match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => None,
        Ok(Err(error)) => Some(format!("{address}: {error}")),
        Err(_) => Some(format!("{address}: timed out after {CONNECT_TIMEOUT:?}")),
    }
}

fn socket_address(endpoint: &str) -> Option<SocketAddr> {
    endpoint.split_once("://")?.1.parse().ok()
}

pub(super) fn peer_tls(transport_security: TransportSecurity) -> PeerTls {
    match transport_security {
        TransportSecurity::Plaintext => PeerTls::Never,
        TransportSecurity::Mixed => PeerTls::Mixed,
        TransportSecurity::Encrypted => PeerTls::Always,
    }
}
