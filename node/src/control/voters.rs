//! The voter reconciler: a task on the Raft leader that changes the membership one step at a time. `plan` chooses the step.

mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::Members;
use cairn_core::NodeId;
use cairn_core::follow;
use cairn_metadata::{Client, MemberStatus, MetadataNode};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::topology::NodeRow;
use cairn_state_machine::{Row, RowError};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::control::voters::plan::{Seen, Step, next};
use crate::drives::names::registered;
use crate::peers::view::Me;

const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Timeout for a leadership transfer.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(3);

/// The target number of voters, as seen from this node.
pub fn wanted(members: &[MemberStatus], me: Me, parity: usize, heard: &Members, nodes: &[(NodeId, NodeRow)]) -> usize {
    Seen::new(members, me, parity, heard, kept_from_voting(nodes)).wanted()
}

/// The target number of voters now, and after `node` is excluded from voting.
pub fn wanted_without(
    node: NodeId,
    client: &Client,
    members: &[MemberStatus],
    me: Me,
    heard: &Members,
) -> Result<(usize, usize), RowError> {
    let Some((parity, nodes)) = look(client)? else { return Ok((1, 1)) };
    Ok(Seen::new(members, me, parity, heard, kept_from_voting(&nodes)).wanted_without(node))
}

/// The nodes that an operator has excluded from voting.
pub fn kept(rows: &impl cairn_state_machine::RowSource) -> Result<BTreeSet<NodeId>, RowError> {
    Ok(kept_from_voting(&registered(rows)?))
}

fn kept_from_voting(nodes: &[(NodeId, NodeRow)]) -> BTreeSet<NodeId> {
    nodes.iter().filter(|(_, row)| row.no_vote_since.is_some()).map(|(node, _)| *node).collect()
}

type Registered = Vec<(NodeId, NodeRow)>;

/// Reads the parity of the standard profile and the registered nodes. Returns `None` before the cluster is
/// bootstrapped.
fn look(client: &Client) -> Result<Option<(usize, Registered)>, RowError> {
    let view = client.read_stale();
    let Some(standard) = ProfileRow::get(&view, &ProfileId::STANDARD)? else { return Ok(None) };
    Ok(Some((standard.geometry.m(), registered(&view)?)))
}

/// Reconciles the voters whenever this node is the leader, until `stop` is cancelled.
pub async fn look_after(
    node: MetadataNode,
    client: Client,
    me: Me,
    members: follow::Receiver<Arc<Members>>,
    stop: CancellationToken,
) {
    let mut ticks = tokio::time::interval(LOOK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        let status = node.status();
        if status.leader != Some(status.voter) {
            continue;
        }
        let (parity, nodes) = match look(&client) {
            Ok(Some(found)) => found,
            Ok(None) => continue,
            Err(error) => {
                tracing::warn!(%error, "cannot read the metadata; the voters are left unchanged");
                continue;
            }
        };
        let heard = members.borrow().clone();
        let kept = kept_from_voting(&nodes);
        let zones = nodes.into_iter().map(|(node, row)| (node, row.zone)).collect();
        let step = next(&Seen::new(&status.members, me, parity, &heard, kept).with_zones(zones));
        let Some(step) = step else { continue };
        let done = match step {
            Step::Seat(member) => stop.run_until_cancelled(client.seat(member)).await,
            Step::Unseat(member) => stop.run_until_cancelled(client.unseat(member)).await,
            Step::Dismiss(member) => stop.run_until_cancelled(client.dismiss(member)).await,
            Step::Lead(member) => stop.run_until_cancelled(node.hand_lead(member, HAND_OVER_PATIENCE)).await,
        };
        match done {
            Some(Ok(())) => tracing::info!(?step, "changed the Raft membership"),
            // The next tick retries. A learner may have caught up by then.
            Some(Err(error)) => tracing::debug!(%error, ?step, "cannot change the Raft membership yet"),
            None => return,
        }
    }
}
