//! Raft membership changes. Only one runs at a time, and changes to the voters use joint consensus, so that the old and
//! new majorities cannot decide independently.
//!
//! ```text
//! (admitted) --AddLearner--> learner --Promote, once caught up--> voter --Remove--> (removed)
//!                               ^-------------Demote----------------+
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::{LogIndex, NodeId};
use minicbor::{Decode, Encode};
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft_rt::Instant as _;

use super::type_config::Voter;
use super::{MEMBERS_MAX, Raft};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum MemberChange {
    /// Adds a member that receives the log but does not vote.
    #[n(0)]
    AddLearner {
        #[n(0)]
        member: u64,
        #[n(1)]
        node: NodeId,
    },
    /// Makes a caught-up learner a voter, replacing any other voter on its node.
    #[n(1)]
    Promote {
        #[n(0)]
        member: u64,
    },
    #[n(3)]
    Demote {
        #[n(0)]
        member: u64,
    },
    /// Removes a member. A leader that is removed transfers leadership.
    #[n(2)]
    Remove {
        #[n(0)]
        member: u64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberStatus {
    pub member: u64,
    pub node: NodeId,
    pub is_voter: bool,
    /// The last index known to be replicated to it. Only the leader knows this.
    pub matched: Option<LogIndex>,
}

/// Why a membership change did not complete.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum ChangeFailure {
    /// Retry on the leader.
    #[n(0)]
    #[error("this member is not the leader")]
    NotLeader,
    /// Not possible now: another change is in progress, or the member is unknown or has not caught up.
    #[n(1)]
    #[error("{0}")]
    Rejected(#[n(0)] String),
}

impl Raft {
    pub(crate) fn members(&self) -> Vec<MemberStatus> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
        let matched = |id: &u64| metrics.replication.as_ref()?.get(id)?.as_ref().map(|last| LogIndex(last.index));
        let member = |(id, voter): (&u64, &Voter)| MemberStatus {
            member: *id,
            node: voter.node,
            is_voter: voters.contains(id),
            matched: matched(id),
        };
        metrics.membership_config.nodes().map(member).collect()
    }

    /// On the leader, the time since each other member last responded.
    pub(crate) fn member_contact_ages(&self) -> BTreeMap<u64, Duration> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let others = metrics.heartbeat.iter().flatten().filter(|(member, _)| **member != self.id);
        others.filter_map(|(member, contact)| Some((*member, contact.as_ref()?.elapsed()))).collect()
    }

    /// On a follower, the time since the last message from the leader.
    pub(crate) fn leader_contact_age(&self) -> Option<Duration> {
        let contact = *self.last_leader_contact.lock();
        contact.filter(|_| !self.is_leader()).map(|contact| contact.elapsed())
    }

    /// Makes a change if this member is the leader. Idempotent. `timeout` limits the wait for a learner to catch up.
    pub(crate) async fn change_members(&self, change: MemberChange, timeout: Duration) -> Result<(), ChangeFailure> {
        let _running = self.running_changes.read().await;
        let members = self.members();
        let known = |id: u64| members.iter().find(|status| status.member == id);
        // A demoted voter stays in the group as a learner.
        let retain = matches!(change, MemberChange::Demote { .. });
        let change = match change {
            MemberChange::AddLearner { member, .. } if known(member).is_some() => return Ok(()),
            MemberChange::AddLearner { .. } if members.len() >= MEMBERS_MAX => {
                return Err(ChangeFailure::Rejected(format!(
                    "the group already has the maximum of {MEMBERS_MAX} members"
                )));
            }
            MemberChange::AddLearner { member, node } => {
                ChangeMembers::AddNodes(BTreeMap::from([(member, Voter { node })]))
            }
            MemberChange::Promote { member } => {
                let status = known(member).ok_or_else(|| unknown(member))?;
                let replaced: BTreeSet<u64> = members
                    .iter()
                    .filter(|other| other.node == status.node && other.is_voter && other.member != member)
                    .map(|other| other.member)
                    .collect();
                if status.is_voter && replaced.is_empty() {
                    return Ok(());
                }
                if member != self.id {
                    self.wait_caught_up(member, timeout).await?;
                }
                ChangeMembers::Batch(vec![
                    ChangeMembers::AddVoterIds(BTreeSet::from([member])),
                    ChangeMembers::RemoveVoters(replaced),
                ])
            }
            MemberChange::Demote { member } => match known(member) {
                Some(status) if status.is_voter => ChangeMembers::RemoveVoters(BTreeSet::from([member])),
                Some(_) => return Ok(()),
                None => return Err(unknown(member)),
            },
            MemberChange::Remove { member } => match known(member) {
                None => return Ok(()),
                Some(status) if status.is_voter => ChangeMembers::RemoveVoters(BTreeSet::from([member])),
                Some(_) => ChangeMembers::RemoveNodes(BTreeSet::from([member])),
            },
        };
        self.commit_change(change, retain).await
    }

    /// Completes a membership change that was interrupted in its joint configuration, and returns whether there was one. openraft
    /// does not resume such a change by itself, and until it is complete a quorum needs a majority of both the old and the new
    /// voters.
    pub(crate) async fn finish_joint_change(&self, is_alive: impl Fn(NodeId) -> bool) -> Result<bool, ChangeFailure> {
        let stored = self.raft.metrics().borrow_watched().membership_config.clone();
        let [old, new] = &stored.membership().get_joint_config()[..] else { return Ok(false) };
        let Ok(_exclusive) = self.running_changes.try_write() else { return Ok(false) };
        // The joint configuration does not say whether the leaving voters were to be demoted or removed. Demote them if all are
        // alive, and otherwise remove them.
        let retain = stored.nodes().all(|(id, voter)| !old.contains(id) || new.contains(id) || is_alive(voter.node));
        self.commit_change(ChangeMembers::AddVoterIds(BTreeSet::new()), retain).await.map(|()| true)
    }

    async fn commit_change(&self, change: ChangeMembers<u64, Voter>, retain: bool) -> Result<(), ChangeFailure> {
        match self.raft.change_membership(change, retain).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => Err(match error {
                ChangeMembershipError::InProgress(_) => {
                    ChangeFailure::Rejected("another membership change is in progress".into())
                }
                other => ChangeFailure::Rejected(other.to_string()),
            }),
            Err(RaftError::APIError(ClientWriteError::PreconditionFailed(error))) => {
                Err(ChangeFailure::Rejected(error.to_string()))
            }
            Err(RaftError::APIError(_)) => Err(ChangeFailure::NotLeader),
            Err(RaftError::Fatal(error)) => Err(ChangeFailure::Rejected(error.to_string())),
        }
    }

    /// Starts a leadership transfer without waiting for the result.
    pub(crate) async fn transfer(&self, to: u64) -> Result<(), String> {
        self.raft.trigger().transfer_leader(to).await.map_err(|error| error.to_string())
    }

    /// Waits until a member has replicated the current end of the log. Promoting a lagging member would weaken the
    /// quorum.
    async fn wait_caught_up(&self, member: u64, timeout: Duration) -> Result<(), ChangeFailure> {
        let wanted = self.last_index();
        let mut metrics = self.raft.metrics();
        let caught_up = async {
            loop {
                {
                    let now = metrics.borrow_watched();
                    let replication = now.replication.as_ref().ok_or(ChangeFailure::NotLeader)?;
                    let matched = replication.get(&member).ok_or_else(|| unknown(member))?;
                    if matched.as_ref().map(|last| last.index) >= wanted {
                        return Ok(());
                    }
                }
                metrics.changed().await.map_err(|_| ChangeFailure::Rejected("raft has stopped".into()))?;
            }
        };
        let timed_out = || ChangeFailure::Rejected(format!("member {member} has not caught up within {timeout:?}"));
        tokio::time::timeout(timeout, caught_up).await.unwrap_or_else(|_| Err(timed_out()))
    }
}

fn unknown(member: u64) -> ChangeFailure {
    ChangeFailure::Rejected(format!("member {member} does not exist"))
}
