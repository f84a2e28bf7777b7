//! Adds and removes voters at an operator's request.
//!
//! The leader keeps the number of voters at its target (`control::voters`), so it would undo a plain demotion. An operator's
//! exclusion is therefore stored in the node's row, where every later leader finds it.

use std::time::Duration;

use cairn_admin_api::format::counted;
use cairn_cluster::Liveness;
use cairn_core::NodeId;
use cairn_metadata::{MemberStatus, MembershipError, MetadataNode, ProposeError};

use crate::api_error::{Result, conflict, unavailable};
use crate::control::voters;
use crate::drives::names::Names;
use crate::peers::view::ClusterView;
use crate::status::nodes::NodeDirectory;

/// How long to wait for a removed voter's demotion, which may need a leadership transfer and the promotion of a replacement.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(20);

const DEMOTION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time within which a newly started process learns of every live node through gossip.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);

fn find(node: &MetadataNode, member: u64) -> Option<MemberStatus> {
    node.status().members.into_iter().find(|known| known.member == member)
}

pub async fn add(NodeDirectory { raft, client, .. }: &NodeDirectory, member: u64) -> Result<(), MembershipError> {
    if let Some(known) = find(raft, member) {
        match client.set_voter_eligibility(known.node, true).await {
            // The state machine version does not support exclusions yet, so there is none to lift.
            Err(MembershipError::Propose(ProposeError::UnsupportedVersion { .. })) => {}
            result => result?,
        }
    }
    client.promote(member).await
}

/// A live member becomes a learner. A dead one is removed from the group, and its id is retired.
pub async fn remove(
    NodeDirectory { raft, client, cluster }: &NodeDirectory,
    member: u64,
    allow_fewer: bool,
) -> Result<()> {
    let cluster = cluster.as_ref().ok_or_else(|| conflict("a standalone server is its own only voter"))?;
    let Some(known) = find(raft, member) else {
        // The member has already left the Raft group. Remove it again, in case an earlier removal was interrupted.
        return Ok(client.remove_member(member).await?);
    };
    let dead = is_dead(cluster, known.node).await;
    let gossip = cluster.members.borrow().clone();
    let (before, after) = voters::target_without(known.node, client, &raft.status().members, cluster.local, &gossip)
        .map_err(unavailable)?;
    if after < before && !allow_fewer {
        let name = Names::read(&client.read_stale())?.node(known.node);
        return Err(conflict(format_args!(
            "no other node can replace node {name}: there would be {} instead of {before}, so fewer failures would \
             be tolerated. The number of voters is kept odd, because {} voters tolerate no more failures than {after}. \
             Use --allow-fewer-voters to proceed",
            counted(after, "voter"),
            after + 1
        )));
    }
    match client.set_voter_eligibility(known.node, false).await {
        // The state machine version does not support exclusions yet. Remove a dead member regardless, because it may be what
        // prevents the upgrade to such a version.
        Err(MembershipError::Propose(ProposeError::UnsupportedVersion { .. })) if dead => {}
        result => result?,
    }
    if dead {
        return Ok(client.remove_member(member).await?);
    }
    let demoted = async {
        while find(raft, member).is_some_and(|known| known.is_voter) {
            tokio::time::sleep(DEMOTION_POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(DEMOTION_TIMEOUT, demoted).await.is_err() {
        tracing::info!(member, "the member remains a voter until another node can replace it");
    }
    Ok(())
}

async fn is_dead(cluster: &ClusterView, node: NodeId) -> bool {
    if node == cluster.local.node {
        return false;
    }
    let mut members = cluster.members.clone();
    let discovered = members.wait_for(|members| members.0.contains_key(&node));
    match tokio::time::timeout(DISCOVERY_TIMEOUT, discovered).await {
        // A storage-only node runs no Raft member, so it counts like a dead node here.
        Ok(Ok(members)) => members.liveness(node) == Liveness::Dead || members.is_storage_only(node),
        Ok(Err(_)) | Err(_) => true,
    }
}
