//! The leader periodically probes every member for its supported state machine version, its clock and its state hash.
//!
//! ```text
//! leader --Probe--> every member --(version, clock, hash)--> all support a newer version?  propose the upgrade
//!                                                            a majority of clocks agree?   advance the confirmed time
//!                                                            a hash differs?               report the divergence
//! ```
//! A member that runs an older release or is unreachable blocks an upgrade until it is upgraded, returns or is removed.
//! Members are not consulted for each entry: an older release that joins later stops at the first entry that it does
//! not support.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::WallTime;
use cairn_state_machine::Operation;
use futures::future::join_all;
use minicbor::{Decode, Encode};

use crate::calendar;
use crate::landmarks::Landmark;
use crate::node::Inner as Node;
use crate::peers::{PeerCall, PeerError};
use crate::raft::MemberStatus;
use crate::wire::Message;

const ASK_EVERY: Duration = Duration::from_secs(10);

/// Timeout for a probe. An older clock reading would be useless.
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
struct Question {
    /// The target member.
    #[n(0)]
    to: u64,
}

impl Message for Question {
    const WHAT: &'static str = "probe request";
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
struct About {
    /// The newest state machine version that the member supports.
    #[n(0)]
    function: u8,
    #[n(1)]
    wall: WallTime,
    /// Its latest state hash sample. `None` if it has not reached a sample point since startup.
    #[n(2)]
    rows: Option<Landmark>,
}

impl Message for About {
    const WHAT: &'static str = "probe response";
}

impl About {
    fn this(node: &Node) -> Self {
        Self { function: node.config.function, wall: node.clock.wall(), rows: node.applied.landmark() }
    }
}

/// Handles a probe from the leader.
pub(crate) fn answer(node: &Node, body: &Bytes) -> Result<Bytes, PeerError> {
    let question = Question::from_body(body).map_err(|error| PeerError::Refused(error.to_string()))?;
    node.raft.check_meant(question.to)?;
    Ok(About::this(node).to_body())
}

/// Probes all members whenever this node is the leader.
pub(crate) async fn ask_members(node: Arc<Node>) {
    let stopping = node.tasks.stopping();
    let mut leadership = node.raft.leadership();
    loop {
        let leads = |known: &crate::raft::Leadership| known.leader == Some(node.config.voter);
        tokio::select! {
            biased;
            () = stopping.cancelled() => return,
            known = leadership.wait_for(leads) => if known.is_err() { return },
        }
        while node.raft.leads() {
            tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                () = ask(&node) => {}
            }
            tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                () = tokio::time::sleep(ASK_EVERY) => {}
                changed = leadership.changed() => if changed.is_err() { return },
            }
        }
    }
}

async fn ask(node: &Node) {
    let members = node.raft.members();
    let answers = join_all(members.iter().map(|member| about(node, member))).await;
    compare(node, &members, &answers);
    let voters = members.iter().filter(|member| member.votes).count();
    let said = members.iter().zip(&answers);
    let clocks = said.filter(|(member, _)| member.votes).filter_map(|(_, about)| Some(about.as_ref()?.wall)).collect();
    // A sole voter's clock would confirm itself.
    if let Some(time) = calendar::agreed(clocks, voters).filter(|_| voters > 1) {
        node.calendar.lock().unwrap_or_else(PoisonError::into_inner).agree(time, node.clock.elapsed());
    }
    let known = answers.iter().map(|about| about.as_ref().map(|about| about.function)).min().flatten();
    if let Some(to) = known.filter(|known| *known > node.applied.function()) {
        match node.proposer.without_session(&[Operation::RaiseFunction { to }]).await {
            Ok(_) => {
                tracing::info!(to, "upgraded the state machine to a version that all members support")
            }
            Err(error) => tracing::info!(%error, "cannot upgrade the state machine version; retrying"),
        }
    }
}

/// Updates the set of diverged members. A member leaves the set once its hash matches again, for example after a
/// snapshot.
fn compare(node: &Node, members: &[MemberStatus], answers: &[Option<About>]) {
    let mut astray = node.astray.lock().unwrap_or_else(PoisonError::into_inner);
    astray.retain(|known| members.iter().any(|member| member.member == *known));
    for (MemberStatus { member, node: place, .. }, about) in members.iter().zip(answers) {
        let rows = about.as_ref().and_then(|about| about.rows);
        match rows.and_then(|rows| node.applied.agrees(&rows)) {
            Some(true) => {
                astray.remove(member);
            }
            Some(false) if astray.insert(*member) => {
                tracing::error!(member, node = %place, "a member's metadata has diverged: its state hash differs from the leader's at the same log index");
            }
            Some(false) | None => {}
        }
    }
}

/// Probes one member. Returns `None` on a timeout or an invalid response.
async fn about(node: &Node, member: &MemberStatus) -> Option<About> {
    if member.member == node.config.voter {
        return Some(About::this(node));
    }
    let question = Question { to: member.member }.to_body();
    let answer = node.config.peers.call(member.node, PeerCall::About, question, PATIENCE);
    match tokio::time::timeout(PATIENCE, answer).await {
        Ok(Ok(body)) => About::from_body(&body).ok(),
        Ok(Err(_)) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::LogIndex;

    use super::*;
    use crate::landmarks::Landmarks;

    #[test]
    fn probe_messages_round_trip() {
        let question = Question { to: 7 };
        assert_eq!(Question::from_body(&question.to_body()).unwrap(), question);
        let mut landmarks = Landmarks::default();
        landmarks.pass(LogIndex(0), [7; 32]);
        for rows in [None, landmarks.newest()] {
            let about = About { function: 5, wall: WallTime(1_700_000_000_000), rows };
            assert_eq!(About::from_body(&about.to_body()).unwrap(), about);
        }
        assert!(About::from_body(&question.to_body()).is_err());
    }
}
