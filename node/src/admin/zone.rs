//! `cairn zone`: what fails together above a node, and what is left when one of it does.
//!
//! The log says in which zone a node is. Its file says so only when it joins; from then on it is changed here, and data that is written
//! goes by it at once.

use cairn_core::NodeId;
use cairn_state_machine::{Operation, Outcome};
use http::StatusCode;

use crate::admin::Admin;
use crate::admin::node_lookup::find;
use crate::admin::status::Node;

/// Where a node gets another zone: `POST`, with `node` and `zone`.
pub const ZONE_PATH: &str = "/.cairn/v1/nodes/zone";

/// The longest name: it stands in nodes' files, too.
const NAME_BYTES_MAX: usize = 64;

/// Puts a node into a zone. Its new state, or how it is said that there is none.
pub async fn set(admin: &Admin, query: &str) -> Result<Node, (StatusCode, String)> {
    let of = |name: &str| form_urlencoded::parse(query.as_bytes()).find(|(known, _)| known == name);
    let (Some((_, asked)), Some((_, zone))) = (of("node"), of("zone")) else {
        return Err((StatusCode::BAD_REQUEST, "node and zone are to be said".to_owned()));
    };
    if zone.len() > NAME_BYTES_MAX {
        return Err((StatusCode::BAD_REQUEST, format!("zone: at most {NAME_BYTES_MAX} bytes")));
    }
    let unavailable = |error: String| (StatusCode::SERVICE_UNAVAILABLE, error);
    let nodes = admin.own_status().await.map_err(unavailable)?.nodes;
    let found = find(&nodes, &asked).map_err(|error| (StatusCode::NOT_FOUND, error.to_string()))?;
    let node: NodeId = found.id.parse().map_err(|_| unavailable("a node without an id".to_owned()))?;
    let operation = Operation::SetZone(node, zone.clone().into_owned());
    let outcomes = admin.client.propose(vec![operation]).await.map_err(|error| unavailable(error.to_string()))?;
    match outcomes.into_iter().next() {
        Some(Outcome::Refused(refusal)) => Err((StatusCode::CONFLICT, refusal.to_string())),
        _ => Ok(Node { zone: zone.into_owned(), ..found.clone() }),
    }
}
