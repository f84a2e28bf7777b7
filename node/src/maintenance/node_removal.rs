//! Removes a permanently failed node once nothing depends on it.
//!
//! ```text
//! node is down -> declare its drives lost -> wait for the rebuild -> remove its Raft members -> remove the node
//! ```
//! Each step is an operation in the log, so the request can be repeated at any point. The state machine refuses to remove a node
//! while its drives have chunks (invariant 6). The drives stay recorded as removed, so that a node that reappears with old data is
//! rejected.

use std::sync::Arc;

use cairn_admin_api::api::node::{Liveness, NodeRemoval, RemoveNodeRequest};
use cairn_admin_api::format::shell::quote;
use cairn_placement::Layout;
use cairn_repair::scan::drive_states;
use cairn_state_machine::Operation;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveState};

use crate::api_error::{Result, commit, conflict, unavailable};
use crate::control::voters;
use crate::status::nodes::NodeDirectory;
use crate::status::survival::Departure;

/// Performs as many steps as are possible now. If the metadata refuses a step, the error is `unavailable`, because a retry may
/// succeed.
pub async fn remove(nodes: Arc<NodeDirectory>, request: RemoveNodeRequest) -> Result<NodeRemoval> {
    let (id, node) = nodes.find(&request.node).await?;
    let (client, name) = (&nodes.client, node.name().to_owned());
    if nodes.cluster.is_none() {
        return Err(conflict("it is the only node"));
    }
    if matches!(node.liveness, Liveness::Alive | Liveness::NotReady) {
        let drain = match node.drives {
            0 => String::new(),
            _ => format!(
                ". To keep full redundancy, first move its data with `cairn node drain {} --wait`",
                quote(&name)
            ),
        };
        return Err(conflict(format_args!("node {name} is alive: stop it before removing it{drain}")));
    }
    let view = client.read().await?;
    let mut drives = drive_states(&view)?;
    drives.retain(|_, row| row.node == id && row.state != DriveState::Removed);
    let mut chunks_left = 0;
    for drive in drives.keys() {
        chunks_left += DriveLedgerRow::get(&view, drive)?.map_or(0, |ledger| ledger.chunks);
    }
    let departure = Departure::of(&Layout::read(&view)?, &drives.keys().copied().collect());
    let profiles = departure.changes.clone();
    if request.plan_only {
        return Ok(NodeRemoval { node: node.id, name, removed: false, chunks_left, profiles });
    }
    // The failure domains are lowered only at the end, because the node may return until then.
    let mut last_step = departure.confirm(request.allow_lower_redundancy)?;
    last_step.push(Operation::RemoveNode(id));
    let in_use = drives.iter().filter(|(_, row)| row.state != DriveState::Lost);
    let declare_lost: Vec<_> =
        in_use.map(|(&drive, row)| Operation::SetDriveState { drive, from: row.state, to: DriveState::Lost }).collect();
    if !declare_lost.is_empty() {
        if !request.gone {
            return Err(conflict(format_args!(
                "the drives of node {name} have not been declared lost yet: wait for the grace period to end, or use --gone"
            )));
        }
        commit(client, declare_lost).await.map_err(unavailable)?;
    }
    if chunks_left == 0 {
        for member in voters::member_ids(&view, id)? {
            client.remove_member(member).await.map_err(unavailable)?;
        }
        drop(view);
        commit(client, last_step).await.map_err(unavailable)?;
    }
    Ok(NodeRemoval { node: node.id, name, removed: chunks_left == 0, chunks_left, profiles })
}
