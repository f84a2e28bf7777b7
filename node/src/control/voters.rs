//! The voter reconciler: a task on the Raft leader that changes the membership one step at a time. `plan` chooses the step.

mod leader_zone;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::{Liveness, Members, Pool};
use cairn_core::NodeId;
use cairn_core::watch;
use cairn_metadata::{Client, MemberStatus, MetadataNode, MetadataStatus};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::topology::{NodeRow, VoterRow};
use cairn_state_machine::{Row, RowError, RowSource};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::control::voters::leader_zone::Handover;
use crate::control::voters::plan::{Snapshot, Step, ends_quorum, next_step, unfinished_removal};
use crate::drives::names::registered_nodes;
use crate::drives::report::is_silent;
use crate::peers::view::LocalNode;
use crate::peers::{links, node_info};

const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// When planning a demotion, a voter that has been silent for this long does not count toward the quorum. The time is short,
/// because a mistake only delays the demotion.
const DEMOTION_SILENCE_MAX: Duration = Duration::from_secs(2);

pub fn target(
    members: &[MemberStatus],
    local: LocalNode,
    parity: usize,
    gossip: &Members,
    nodes: &[(NodeId, NodeRow)],
) -> usize {
    Snapshot::new(members, local, parity, gossip, excluded_nodes(nodes)).target()
}

/// The target number of voters now, and after `node` is excluded from voting.
pub fn target_without(
    node: NodeId,
    client: &Client,
    members: &[MemberStatus],
    local: LocalNode,
    gossip: &Members,
) -> Result<(usize, usize), RowError> {
    let Some((parity, nodes)) = read_topology(client)? else { return Ok((1, 1)) };
    Ok(Snapshot::new(members, local, parity, gossip, excluded_nodes(&nodes)).target_without(node))
}

pub fn excluded(rows: &impl RowSource) -> Result<BTreeSet<NodeId>, RowError> {
    Ok(excluded_nodes(&registered_nodes(rows)?))
}

/// The member ids that the rows record for a node.
pub fn member_ids(rows: &impl RowSource, node: NodeId) -> Result<BTreeSet<u64>, RowError> {
    // The bootstrap voter was not added by `AddMember`, so only its node's row records it.
    let mut members = BTreeSet::from_iter(NodeRow::get(rows, &node)?.and_then(|row| row.voter));
    for (member, row) in VoterRow::all(rows)? {
        members.extend((row.node == Some(node)).then_some(member));
    }
    Ok(members)
}

fn excluded_nodes(nodes: &[(NodeId, NodeRow)]) -> BTreeSet<NodeId> {
    nodes.iter().filter(|(_, row)| row.no_vote_since.is_some()).map(|(node, _)| *node).collect()
}

type RegisteredNodes = Vec<(NodeId, NodeRow)>;

/// Reads the parity of the standard profile and the registered nodes. Returns `None` before the cluster is
/// bootstrapped.
fn read_topology(client: &Client) -> Result<Option<(usize, RegisteredNodes)>, RowError> {
    let view = client.read_stale();
    let Some(standard) = ProfileRow::get(&view, &ProfileId::STANDARD)? else { return Ok(None) };
    Ok(Some((standard.geometry.tolerance(), registered_nodes(&view)?)))
}

/// Reconciles the voters whenever this node is the leader, until `stop` is cancelled. A voter that gossip has not listed for
/// `grace` counts as dead.
pub async fn reconcile(
    node: MetadataNode,
    client: Client,
    pool: Arc<Pool>,
    local: LocalNode,
    members: watch::Receiver<Arc<Members>>,
    grace: Duration,
    stop: CancellationToken,
) {
    let mut unseen = UnseenVoters::default();
    let mut handover = Handover::default();
    let mut ticks = tokio::time::interval(RECONCILE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        let (status, gossip) = (node.status(), members.borrow().clone());
        unseen.update(&status.members, &gossip);
        if status.leader != Some(status.voter) {
            continue;
        }
        let is_alive = |id| id == local.node || gossip.liveness(id) == Liveness::Alive;
        match stop.run_until_cancelled(node.finish_voter_change(is_alive)).await {
            Some(Ok(false)) => {}
            Some(Ok(true)) => {
                tracing::info!("completed an interrupted change of the voters");
                continue;
            }
            Some(Err(error)) => {
                tracing::debug!(%error, "cannot complete an interrupted change of the voters yet");
                continue;
            }
            None => return,
        }
        let (parity, nodes) = match read_topology(&client) {
            Ok(Some(found)) => found,
            Ok(None) => continue,
            Err(error) => {
                tracing::warn!(%error, "cannot read the metadata; the voters are left unchanged");
                continue;
            }
        };
        let snapshot = Snapshot::new(&status.members, local, parity, &gossip, excluded_nodes(&nodes))
            .with_zones(nodes.iter().map(|(node, row)| (*node, row.zone.clone())).collect())
            .with_dead(unseen.longer_than(grace));
        let recorded = nodes.iter().filter_map(|(_, row)| row.voter);
        let mut step = unfinished_removal(recorded, &status.members).or_else(|| next_step(&snapshot));
        if step.is_none() {
            let successor = successor_in_preferred_zone(&mut handover, &client, &pool, &status, &snapshot);
            step = stop.run_until_cancelled(successor).await.flatten().map(Step::TransferLeadership);
        }
        let Some(step) = step else { continue };
        if ends_quorum(step, &status.members, |member| is_silent(&status, member, DEMOTION_SILENCE_MAX)) {
            tracing::debug!(?step, "too few of the remaining voters acknowledge entries");
            continue;
        }
        let change = async {
            match step {
                Step::Promote(member) => client.promote(member).await,
                Step::Demote(member) => client.demote(member).await,
                Step::Remove(member) => client.remove_member(member).await,
                Step::TransferLeadership(member) => node.transfer_leadership(member, TRANSFER_TIMEOUT).await,
            }
        };
        // Abandon the step if this node loses the leadership, because `client` would forward it to the new leader. The step may
        // then be wrong: an isolated leader considers the other voters dead, and has not seen its successor's changes.
        let result = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = node.leadership_lost(status.term), if !matches!(step, Step::TransferLeadership(_)) => continue,
            result = change => result,
        };
        match result {
            Ok(()) => tracing::info!(?step, "changed the Raft membership"),
            // The next tick retries. A learner may have caught up by then.
            Err(error) => tracing::debug!(%error, ?step, "cannot change the Raft membership yet"),
        }
    }
}

async fn successor_in_preferred_zone(
    handover: &mut Handover,
    client: &Client,
    pool: &Pool,
    status: &MetadataStatus,
    snapshot: &Snapshot<'_>,
) -> Option<u64> {
    let unreadable = |error: &RowError| tracing::warn!(%error, "cannot read the preferred zone of the leader");
    let zone = ClusterRow::get(&client.read_stale(), &()).inspect_err(unreadable).ok()??.leader_zone?;
    let voters = snapshot.successors_in(&zone);
    let member = handover.successor(&zone, status.term, status.last_index, &voters, Instant::now())?;
    let successor = voters.iter().find(|voter| voter.member == member)?.node;
    let members = status.members.iter().map(|member| member.node).collect();
    // The successor must reach as many nodes as this leader, because a node that cannot reach the leader serves nothing.
    if !links::reaches_as_many(pool, successor, members).await {
        tracing::warn!(
            zone,
            "the leader stays outside its preferred zone, which cannot reach all nodes; check the network"
        );
        return None;
    }
    // The successor must be ready. Otherwise leadership could return to a node that just gave it up to shut down.
    let info = node_info::request(pool, successor).await;
    info.is_ok_and(|info| info.ready).then_some(member)
}

/// The voters that gossip does not list, and since when. Gossip forgets a failed node when all other nodes restart.
#[derive(Debug, Default)]
struct UnseenVoters(BTreeMap<NodeId, Instant>);

impl UnseenVoters {
    fn update(&mut self, members: &[MemberStatus], gossip: &Members) {
        let unseen = members.iter().filter(|member| member.is_voter && !gossip.0.contains_key(&member.node));
        let since = |node| self.0.get(&node).copied().unwrap_or_else(Instant::now);
        self.0 = unseen.map(|member| (member.node, since(member.node))).collect();
    }

    fn longer_than(&self, grace: Duration) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(move |(_, since)| since.elapsed() > grace).map(|(node, _)| *node)
    }
}
