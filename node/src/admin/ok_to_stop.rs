//! Is it safe to stop this node? Judged as if it were gone: whoever is away already counts against it, and so does a node that is back and has
//! not caught up yet. So nodes can be restarted one after the other, each as soon as the answer is yes.
//!
//! ```text
//! voters that are there without it   >= a majority                     else nothing is decided
//! drives that take data without it   >= what the profile's safety asks else writes are refused, by each node's own knowledge:
//!                                                                      one writes to a drive that was away once it has answered
//! each stripe, without its chunks     still has k                       else something cannot be read
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_cluster::Standing;
use cairn_core::{DriveId, Geometry, NodeId};
use cairn_metadata::View;
use cairn_repair::census::drive_states;
use cairn_state_machine::row::{Row, Table, table_end};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveState;
use cairn_state_machine::{RowError, RowSource};
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use crate::admin::node_lookup::{FindError, find};
use crate::admin::status::Node;
use crate::admin::{Admin, Outlook};
use crate::drives::names::Names;
use crate::format::counted;
use crate::peers::node_info;

/// Where it is asked: `GET`, with `node` in the query.
pub const CAN_STOP_PATH: &str = "/.cairn/v1/nodes/can-stop";

/// Stripes that are looked at in one step: some milliseconds of a thread that nobody waits for.
const STEP_STRIPES: usize = 4096;

/// The answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// Which node.
    pub node: String,
    /// Its address, or else its id.
    pub name: String,
    /// Whether everything stays readable and writable without it.
    pub safe: bool,
    /// What would not, in sentences; empty where it is safe.
    pub reasons: Vec<String>,
}

/// Nodes that do their part, and the drives that each would write to; an earlier release does not say.
type Present = BTreeMap<NodeId, Option<BTreeSet<DriveId>>>;

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum StoppingError {
    /// It is not clear which node is meant.
    #[error(transparent)]
    Find(#[from] FindError),
    /// The log or the rows cannot be asked.
    #[error("{0}")]
    Unavailable(String),
}

/// Judges.
pub async fn judge(admin: &Admin, asked: &str) -> Result<Verdict, StoppingError> {
    let unavailable = |error: &dyn std::fmt::Display| StoppingError::Unavailable(error.to_string());
    let status = admin.status().await.map_err(|error| unavailable(&error))?;
    let node = find(&status.nodes, asked)?;
    let verdict = |reasons: Vec<String>| Verdict {
        node: node.id.clone(),
        name: node.name().to_owned(),
        safe: reasons.is_empty(),
        reasons,
    };
    let Some(outlook) = &admin.outlook else {
        return Ok(verdict(vec!["it is the only node: nothing is served while it is stopped".to_owned()]));
    };
    let id: NodeId = node.id.parse().map_err(|_| StoppingError::Unavailable("a node without an id".to_owned()))?;
    let present = who_is_there(outlook, admin, &status.nodes, id).await;
    let there: BTreeSet<NodeId> = present.keys().copied().collect();
    let mut reasons = voters(&status.nodes, &there, node);
    let view = admin.client.read().await.map_err(|error| unavailable(&error))?;
    let states = drive_states(&view).map_err(|error| unavailable(&error))?;
    let stays = |owner: &NodeId| *owner != id && there.contains(owner);
    let gone: BTreeSet<DriveId> = states
        .iter()
        .filter(|(_, row)| row.state == DriveState::Lost || !stays(&row.node))
        .map(|(id, _)| *id)
        .collect();
    let left = states.iter().filter(|(id, row)| row.state == DriveState::Active && !gone.contains(id));
    let left: BTreeSet<DriveId> = left.map(|(id, _)| *id).collect();
    if let Some(standard) = ProfileRow::get(&view, &ProfileId::STANDARD).map_err(|error| unavailable(&error))? {
        let names = Names::read(&view).map_err(|error| unavailable(&error))?;
        reasons.extend(writers(standard.geometry, &left, &present).iter().map(|reason| names.in_text(reason)));
    }
    let unreadable = count_unreadable(view, gone).await.map_err(|error| unavailable(&error))?;
    if unreadable > 0 {
        reasons.push(format!("{unreadable} stripes could not be read without its drives"));
    }
    if status.data.chunks_missing > 0 {
        reasons.push(format!("{} chunks are missing and not rebuilt yet", status.data.chunks_missing));
    }
    Ok(verdict(reasons))
}

/// The nodes that do their part, in their own words, each with the drives that it writes to. One that has just been started has
/// to catch up first.
async fn who_is_there(outlook: &Outlook, admin: &Admin, nodes: &[Node], leaving: NodeId) -> Present {
    let members = outlook.members.borrow().clone();
    let others = nodes.iter().filter_map(|node| node.id.parse::<NodeId>().ok()).filter(|node| *node != leaving);
    let asked = others.map(async |node| {
        if node == outlook.me.node {
            return Some((node, Some(admin.drives.writable())));
        }
        if members.standing(node) != Standing::Alive {
            return None;
        }
        let introduced = node_info::ask(&outlook.pool, node).await.ok()?;
        introduced.ready.then_some((node, introduced.writes_to))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Whether every node that clients may turn to could still write, and if not, why.
fn writers(geometry: Geometry, left: &BTreeSet<DriveId>, present: &Present) -> Vec<String> {
    if geometry.fit(left.len()).is_none() {
        return vec![format!("{} would be left, and data of {geometry} needs more", counted(left.len(), "drive"))];
    }
    let short = present.iter().filter_map(|(node, writes_to)| {
        let reached = writes_to.as_ref()?.intersection(left).count();
        geometry.fit(reached).is_none().then(|| {
            format!(
                "node {node} writes to {reached} of the {} drives that would be left, and that is too few",
                left.len()
            )
        })
    });
    short.collect()
}

fn voters(nodes: &[Node], there: &BTreeSet<NodeId>, leaving: &Node) -> Vec<String> {
    let voters: Vec<&Node> = nodes.iter().filter(|node| node.votes).collect();
    let is_there = |node: &&&Node| node.id.parse().is_ok_and(|id| there.contains(&id));
    let left = voters.iter().filter(|node| node.id != leaving.id).filter(is_there).count();
    let majority = voters.len() / 2 + 1;
    if left >= majority {
        return Vec::new();
    }
    let away: Vec<&str> =
        nodes.iter().filter(|node| node.id != leaving.id && !is_there(&node)).map(Node::name).collect();
    let because =
        if away.is_empty() { String::new() } else { format!("; not there or still starting: {}", away.join(", ")) };
    vec![format!(
        "{left} of {} voters would be left, and nothing is decided by fewer than {majority}{because}",
        voters.len()
    )]
}

/// How many stripes have lost more than they can spare once these drives are gone.
async fn count_unreadable(view: View, gone: BTreeSet<DriveId>) -> Result<u64, RowError> {
    let (mut from, mut unreadable) = (vec![Table::Stripe as u8], 0);
    loop {
        let (rows, lost) = (view.clone(), gone.clone());
        // Runs are read from files: not on a thread that others wait for.
        let step = tokio::task::spawn_blocking(move || step(&rows, &from, &lost)).await;
        let (more, next) = step.map_err(|error| RowError::Storage(Box::new(error)))??;
        unreadable += more;
        match next {
            Some(next) => from = next,
            None => return Ok(unreadable),
        }
    }
}

fn step(rows: &impl RowSource, from: &[u8], gone: &BTreeSet<DriveId>) -> Result<(u64, Option<Vec<u8>>), RowError> {
    let (mut seen, mut unreadable, mut next, mut failure) = (0, 0, None, None);
    rows.scan(from, Some(&table_end(Table::Stripe)), &mut |key, value| {
        if seen == STEP_STRIPES {
            next = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        seen += 1;
        match StripeRow::decode(key, value) {
            Ok(row) => {
                let lost = row.positions.iter().filter(|placed| gone.contains(&placed.drive)).count();
                unreadable += u64::from(lost > row.shape.geometry.m());
                ControlFlow::Continue(())
            }
            Err(error) => {
                failure = Some(error);
                ControlFlow::Break(())
            }
        }
    })?;
    failure.map_or(Ok((unreadable, next)), Err)
}

#[cfg(test)]
mod tests {
    use cairn_core::{SessionId, StripeId, StripeShape, WriteId};
    use cairn_state_machine::MapRows;
    use cairn_state_machine::rows::stripe::PlacedChunk;

    use super::*;

    #[test]
    fn stripes_are_counted_that_would_lose_more_than_they_can_spare() {
        let mut rows = MapRows::default();
        let count = STEP_STRIPES as u64 + 10;
        for counter in 0..count {
            let write = WriteId { session: SessionId(1), counter };
            // Every other stripe has two of its chunks on drives 0 and 1.
            let first = counter % 2;
            let positions = (first..first + 3).map(|drive| PlacedChunk { drive: DriveId(drive), write }).collect();
            let shape = StripeShape { geometry: Geometry::new(2, 1).unwrap(), chunk_bytes: 6400, block_bytes: 4096 };
            rows.apply([(
                StripeRow::key(&StripeId(write)),
                Some(StripeRow { shape, positions, profile: None }.encode()),
            )]);
        }
        let mut total = 0;
        let mut from = vec![Table::Stripe as u8];
        loop {
            let (unreadable, next) = step(&rows, &from, &[DriveId(0), DriveId(1)].into()).unwrap();
            total += unreadable;
            let Some(next) = next else { break };
            from = next;
        }
        assert_eq!(total, count / 2);
    }

    fn node(id: u64, votes: bool) -> Node {
        serde_json::from_value(serde_json::json!({
            "id": NodeId(id).to_string(), "standing": "alive", "address": null, "s3": null, "zone": "", "member": id,
            "votes": votes, "leads": false, "matched_index": null, "drives": 1,
        }))
        .unwrap()
    }

    #[test]
    fn a_majority_has_to_be_left() {
        let nodes: Vec<Node> = (1..=4).map(|id| node(id, id <= 3)).collect();
        let there = |ids: &[u64]| ids.iter().map(|id| NodeId(*id)).collect::<BTreeSet<_>>();
        assert_eq!(voters(&nodes, &there(&[2, 3, 4]), &nodes[0]), Vec::<String>::new());
        assert_eq!(voters(&nodes, &there(&[1, 2, 3]), &nodes[3]), Vec::<String>::new());
        let why = voters(&nodes, &there(&[2, 4]), &nodes[0]);
        assert!(why[0].starts_with("1 of 3 voters") && why[0].contains(&NodeId(3).to_string()), "{why:?}");
    }

    #[test]
    fn every_node_that_stays_has_to_reach_enough_drives() {
        let (geometry, drives) =
            (Geometry::new(2, 1).unwrap(), |ids: &[u64]| ids.iter().copied().map(DriveId).collect());
        let present = |second: Option<&[u64]>| {
            Present::from([(NodeId(1), Some(drives(&[1, 2, 3]))), (NodeId(2), second.map(drives))])
        };
        let left = drives(&[1, 2]);
        assert_eq!(writers(geometry, &left, &present(Some(&[1, 2, 3]))), Vec::<String>::new());
        assert_eq!(writers(geometry, &left, &present(None)), Vec::<String>::new(), "an earlier release does not say");
        let why = writers(geometry, &left, &present(Some(&[2, 3])));
        assert!(why.len() == 1 && why[0].contains("1 of the 2 drives"), "{why:?}");
        let why = writers(geometry, &drives(&[1]), &present(None));
        assert!(why.len() == 1 && why[0].starts_with("1 drive would be left"), "{why:?}");
    }
}
