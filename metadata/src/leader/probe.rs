//! Probes every member for its supported state machine version, its clock and its state hash.
//!
//! ```text
//! the leader, periodically    a majority of clocks agree?   it dates the entries (`clock`)
//!                             a hash differs?               report the divergence
//! any member, on request      all support a version?        the upgrade to it can be finalized
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::{NodeId, WallTime};
use futures::future::join_all;
use minicbor::{Decode, Encode};

use crate::apply::hash_history::HashSample;
use crate::node::Inner as Node;
use crate::peers::{PeerCall, PeerError};
use crate::raft::MemberStatus;
use crate::wire::Message;

const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Timeout for a probe. It is short, because a late response says little about the member's clock.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ProbeRequest {
    #[n(0)]
    pub to: u64,
}

impl Message for ProbeRequest {
    const WHAT: &'static str = "probe request";
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ProbeResponse {
    /// The newest state machine version that the member supports.
    #[n(0)]
    pub version_max: u8,
    #[n(1)]
    pub wall: WallTime,
    /// Its latest state hash sample. `None` if it has not reached a sample point since startup.
    #[n(2)]
    pub hash_sample: Option<HashSample>,
    /// How far the member's wall clock has stepped forward since the member started.
    #[n(3)]
    pub stepped_ms: u64,
}

impl Message for ProbeResponse {
    const WHAT: &'static str = "probe response";
}

impl ProbeResponse {
    fn local(node: &Node) -> Self {
        Self {
            version_max: node.config.version_max,
            wall: node.clock.wall(),
            stepped_ms: node.clock_readings.stepped_ms(&*node.clock),
            hash_sample: node.applied.latest_hash_sample(),
        }
    }
}

pub(crate) fn handle_probe(node: &Node, body: &Bytes) -> Result<Bytes, PeerError> {
    let request = ProbeRequest::from_body(body).map_err(|error| PeerError::Rejected(error.to_string()))?;
    node.raft.check_target(request.to)?;
    Ok(ProbeResponse::local(node).to_body())
}

pub(crate) async fn probe_members(node: Arc<Node>) {
    let mut leadership = node.raft.leadership();
    while leadership.wait_for(|known| known.leader == Some(node.config.voter)).await.is_ok() {
        while node.raft.is_leader() {
            probe_all(&node).await;
            tokio::select! {
                biased;
                () = node.config.idle.sleep(PROBE_INTERVAL) => {}
                changed = leadership.changed() => if changed.is_err() { return },
            }
        }
    }
}

async fn probe_all(node: &Node) {
    let members = node.raft.members();
    let responses = join_all(members.iter().map(|member| probe(node, member))).await;
    check_divergence(node, &members, &responses);
}

/// A member's wall clock, and the milliseconds by which that clock has stepped forward. `None` if the member does not respond.
pub(crate) async fn wall_clock(node: &Node, member: &MemberStatus) -> Option<(WallTime, u64)> {
    probe(node, member).await.map(|response| (response.wall, response.stepped_ms))
}

/// The nodes of the members that do not support this state machine version, or do not respond. Learners count, because they apply
/// the same entries.
pub(crate) async fn nodes_without_version(node: &Node, version: u8) -> Vec<NodeId> {
    let members = node.raft.members();
    let responses = join_all(members.iter().map(|member| probe(node, member))).await;
    let pairs = members.iter().zip(responses);
    let lacking = pairs.filter(|(_, response)| response.is_none_or(|response| response.version_max < version));
    lacking.map(|(member, _)| member.node).collect()
}

/// Updates the set of diverged members. A member leaves the set once its hash matches again, for example after a
/// snapshot.
fn check_divergence(node: &Node, members: &[MemberStatus], responses: &[Option<ProbeResponse>]) {
    let mut diverged = node.diverged.lock();
    diverged.retain(|known| members.iter().any(|member| member.member == *known));
    for (MemberStatus { member, node: place, .. }, response) in members.iter().zip(responses) {
        let hash_sample = response.as_ref().and_then(|response| response.hash_sample);
        match hash_sample.and_then(|hash_sample| node.applied.matches_hash_sample(&hash_sample)) {
            Some(true) => {
                diverged.remove(member);
            }
            Some(false) if diverged.insert(*member) => {
                tracing::error!(member, node = %place, "a member's metadata has diverged: its state hash differs from the leader's at the same log index");
            }
            Some(false) | None => {}
        }
    }
}

/// Probes one member. Returns `None` on a timeout or an invalid response.
async fn probe(node: &Node, member: &MemberStatus) -> Option<ProbeResponse> {
    if member.member == node.config.voter {
        return Some(ProbeResponse::local(node));
    }
    let request = ProbeRequest { to: member.member }.to_body();
    let call = node.config.peers.call(member.node, PeerCall::Probe, request, PROBE_TIMEOUT);
    match tokio::time::timeout(PROBE_TIMEOUT, call).await {
        Ok(Ok(body)) => ProbeResponse::from_body(&body).ok(),
        Ok(Err(_)) | Err(_) => None,
    }
}
