//! Forwards admin requests between nodes. A request is JSON, and its reply is a JSON `Result` with an API error.

use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::service::{Declined, Reply, ServiceError};
use cairn_cluster::{Call, CallError, Class, Method, Payload, Pool, ServiceId};
use cairn_core::NodeId;
use cairn_repair::{Leadership, StatusTracker};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::api_error::{AdminError, Result};
use crate::peers::view::ClusterView;

/// The largest request. A listing cursor contains an object key of up to 1 KiB in hexadecimal.
const REQUEST_BYTES_MAX: usize = 16 * 1024;

/// Why a forwarded request failed.
#[derive(Debug, thiserror::Error)]
pub enum RpcError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("invalid JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("its reply is not authenticated")]
    Unauthenticated,
    #[error("it is unreachable")]
    Unreachable,
    #[error(transparent)]
    Remote(#[from] AdminError),
}

/// The repair leader, if it is another node. Only the repair leader knows the redundancy of the data.
pub fn remote_repair_leader<'a>(
    repair_status: &StatusTracker,
    cluster: Option<&'a ClusterView>,
) -> Option<(&'a ClusterView, NodeId)> {
    let Leadership::Following(leader) = repair_status.leadership() else { return None };
    cluster.filter(|cluster| cluster.local.node != leader.node).map(|cluster| (cluster, leader.node))
}

pub async fn call<R: DeserializeOwned>(
    pool: &Pool,
    node: NodeId,
    method: Method,
    request: &impl Serialize,
    timeout: Duration,
) -> Result<R, RpcError> {
    let call = Call::new(ServiceId::CONTROL, method, serde_json::to_vec(request)?);
    let reply = pool.call(node, Class::Control, call, timeout).await?;
    let Payload::Authenticated(body) = reply.body else { return Err(RpcError::Unauthenticated) };
    Ok(serde_json::from_slice::<Result<R>>(&body)??)
}

pub fn decode<Q: DeserializeOwned>(request: &[u8]) -> Result<Q, Declined> {
    if request.len() > REQUEST_BYTES_MAX {
        return Err(Declined::InvalidArguments);
    }
    serde_json::from_slice(request).map_err(|_| Declined::InvalidArguments)
}

pub fn reply(result: &Result<impl Serialize>) -> Result<Reply, ServiceError> {
    let body = serde_json::to_vec(result).map_err(|_| Declined::NotReady)?;
    Ok(Reply { head: Bytes::new(), body: Payload::Authenticated(body.into()) })
}
