//! Raft membership changes. Only one runs at a time, and changes to the voters use joint consensus, so that the old and
//! new majorities cannot decide independently.
//!
//! ```text
//! (admitted) --AddLearner--> learner --Promote, once caught up--> voter --Remove--> (removed)
//!                               ^-------------Demote----------------+
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;
use std::time::Duration;

use cairn_core::{LogIndex, NodeId};
use minicbor::{Decode, Encode};
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft_rt::Instant as _;

use super::type_config::Voter;
use super::{MEMBERS_MAX, Raft};

/// A membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum MemberChange {
    /// Adds a member that receives the log but does not vote.
    #[n(0)]
    Learn {
        /// The member id.
        #[n(0)]
        member: u64,
        /// The node that it runs on.
        #[n(1)]
        node: NodeId,
    },
    /// Makes a caught-up learner a voter, replacing any other voter on its node.
    #[n(1)]
    Seat {
        /// The member id.
        #[n(0)]
        member: u64,
    },
    /// Makes a voter a learner.
    #[n(3)]
    Unseat {
        /// The member id.
        #[n(0)]
        member: u64,
    },
    /// Removes a member. A leader that is removed transfers leadership.
    #[n(2)]
    Leave {
        /// The member id.
        #[n(0)]
        member: u64,
    },
}

/// The status of a member, as seen by this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member id.
    pub member: u64,
    /// The node that it runs on.
    pub node: NodeId,
    /// Whether it votes.
    pub votes: bool,
    /// The last index known to be replicated to it. Only the leader knows this.
    pub matched: Option<LogIndex>,
}

/// Why a membership change did not complete.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub(crate) enum ChangeRefused {
    /// Retry on the leader.
    #[n(0)]
    #[error("this member is not the leader")]
    NotLeader,
    /// Not possible now: another change is in progress, or the member is unknown or has not caught up.
    #[n(1)]
    #[error("{0}")]
    Refused(#[n(0)] String),
}

impl Raft {
    /// The members in this node's latest membership.
    pub(crate) fn members(&self) -> Vec<MemberStatus> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
        let matched = |id: &u64| metrics.replication.as_ref()?.get(id)?.as_ref().map(|last| LogIndex(last.index));
        let member = |(id, voter): (&u64, &Voter)| MemberStatus {
            member: *id,
            node: voter.node,
            votes: voters.contains(id),
            matched: matched(id),
        };
        metrics.membership_config.nodes().map(member).collect()
    }

    /// On the leader, the time since each other member last responded.
    pub(crate) fn heard(&self) -> BTreeMap<u64, Duration> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let others = metrics.heartbeat.iter().flatten().filter(|(member, _)| **member != self.id);
        others.filter_map(|(member, heard)| Some((*member, heard.as_ref()?.elapsed()))).collect()
    }

    /// On a follower, the time since the last message from the leader.
    pub(crate) fn leader_heard(&self) -> Option<Duration> {
        let heard = *self.leader_heard.lock().unwrap_or_else(PoisonError::into_inner);
        heard.filter(|_| !self.leads()).map(|heard| heard.elapsed())
    }

    /// Makes a change if this member is the leader. Idempotent. `timeout` limits the wait for a learner to catch up.
    pub(crate) async fn change_members(&self, change: MemberChange, patience: Duration) -> Result<(), ChangeRefused> {
        let members = self.members();
        let known = |id: u64| members.iter().find(|status| status.member == id);
        // A demoted voter stays in the group as a learner.
        let retain = matches!(change, MemberChange::Unseat { .. });
        let change = match change {
            MemberChange::Learn { member, .. } if known(member).is_some() => return Ok(()),
            MemberChange::Learn { .. } if members.len() >= MEMBERS_MAX => {
                return Err(ChangeRefused::Refused(format!(
                    "the group already has the maximum of {MEMBERS_MAX} members"
                )));
            }
            MemberChange::Learn { member, node } => ChangeMembers::AddNodes(BTreeMap::from([(member, Voter { node })])),
            MemberChange::Seat { member } => {
                let status = known(member).ok_or_else(|| unknown(member))?;
                let replaced: BTreeSet<u64> = members
                    .iter()
                    .filter(|other| other.node == status.node && other.votes && other.member != member)
                    .map(|other| other.member)
                    .collect();
                if status.votes && replaced.is_empty() {
                    return Ok(());
                }
                if member != self.id {
                    self.caught_up(member, patience).await?;
                }
                ChangeMembers::Batch(vec![
                    ChangeMembers::AddVoterIds(BTreeSet::from([member])),
                    ChangeMembers::RemoveVoters(replaced),
                ])
            }
            MemberChange::Unseat { member } => match known(member) {
                Some(status) if status.votes => ChangeMembers::RemoveVoters(BTreeSet::from([member])),
                Some(_) => return Ok(()),
                None => return Err(unknown(member)),
            },
            MemberChange::Leave { member } => match known(member) {
                None => return Ok(()),
                Some(status) if status.votes => ChangeMembers::RemoveVoters(BTreeSet::from([member])),
                Some(_) => ChangeMembers::RemoveNodes(BTreeSet::from([member])),
            },
        };
        match self.raft.change_membership(change, retain).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => Err(match error {
                ChangeMembershipError::InProgress(_) => {
                    ChangeRefused::Refused("another membership change is in progress".into())
                }
                other => ChangeRefused::Refused(other.to_string()),
            }),
            Err(RaftError::APIError(ClientWriteError::PreconditionFailed(error))) => {
                Err(ChangeRefused::Refused(error.to_string()))
            }
            Err(RaftError::APIError(_)) => Err(ChangeRefused::NotLeader),
            Err(RaftError::Fatal(error)) => Err(ChangeRefused::Refused(error.to_string())),
        }
    }

    /// Starts a leadership transfer without waiting for the result.
    pub(crate) async fn transfer(&self, to: u64) -> Result<(), String> {
        self.raft.trigger().transfer_leader(to).await.map_err(|error| error.to_string())
    }

    /// Waits until a member has replicated the current end of the log. Promoting a lagging member would weaken the
    /// quorum.
    async fn caught_up(&self, member: u64, patience: Duration) -> Result<(), ChangeRefused> {
        let wanted = self.last_index();
        let mut metrics = self.raft.metrics();
        let caught_up = async {
            loop {
                {
                    let now = metrics.borrow_watched();
                    let replication = now.replication.as_ref().ok_or(ChangeRefused::NotLeader)?;
                    let matched = replication.get(&member).ok_or_else(|| unknown(member))?;
                    if matched.as_ref().map(|last| last.index) >= wanted {
                        return Ok(());
                    }
                }
                metrics.changed().await.map_err(|_| ChangeRefused::Refused("raft has stopped".into()))?;
            }
        };
        let late = || ChangeRefused::Refused(format!("member {member} has not caught up within {patience:?}"));
        tokio::time::timeout(patience, caught_up).await.unwrap_or_else(|_| Err(late()))
    }
}

fn unknown(member: u64) -> ChangeRefused {
    ChangeRefused::Refused(format!("member {member} does not exist"))
}
