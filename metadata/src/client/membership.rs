//! Membership changes. The rows record which members are admitted and whose checkpoints hold back garbage collection;
//! the Raft membership records who votes. Each step is idempotent and is retried until it is known to have succeeded.
//!
//! ```text
//! admit    rows: assign an id          -> Raft: add as learner
//! promote  rows: track its checkpoints -> Raft: wait for it to catch up, make it a voter
//! demote                                  Raft: make it a learner
//! remove   Raft: remove the member     -> rows: stop tracking it
//! ```
//! With this ordering the tracked members always include all voters, so garbage may be collected late but never early.

use cairn_core::NodeId;
use cairn_state_machine::{Operation, Outcome, Rejection};
use futures::future::BoxFuture;

use crate::client::Client;
use crate::error::{MembershipError, ProposeError};
use crate::node::Inner as Node;
use crate::raft::{ChangeFailure, MemberChange};

impl Client {
    /// Assigns a member id to a node and adds it as a learner. The node must already be registered with
    /// [`Operation::RegisterNode`], and can be started under the id afterwards. Each call assigns a new id.
    pub fn admit(&self, node: NodeId) -> BoxFuture<'_, Result<u64, MembershipError>> {
        Box::pin(async move {
            let member = match self.propose_one(Operation::AddMember { node }).await? {
                Outcome::MemberAdded { member } => member,
                other => return Err(unexpected(&other)),
            };
            change(self.node(), MemberChange::AddLearner { member, node }).await?;
            Ok(member)
        })
    }

    /// Promotes a learner to voter once it has caught up. Any other voter on the same node is removed, which is how a
    /// node that lost its log regains its place.
    pub fn promote(&self, member: u64) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            match self.propose_one(Operation::PromoteToVoter { voter: member }).await? {
                Outcome::Done => change(self.node(), MemberChange::Promote { member }).await,
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Records whether a node is eligible to vote. This changes no membership by itself; the voter reconciler acts on
    /// it.
    pub fn set_voter_eligibility(&self, node: NodeId, eligible: bool) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            match self.propose_one(Operation::SetVoterEligibility(node, eligible)).await? {
                Outcome::Done => Ok(()),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Demotes a voter to learner. Its checkpoints are still tracked, because it may be promoted again.
    pub fn demote(&self, member: u64) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(change(self.node(), MemberChange::Demote { member }))
    }

    /// Removes a voter or learner. Call this on another node if there is one: a removed member does not learn the
    /// outcomes of its proposals.
    pub fn remove_member(&self, member: u64) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            change(self.node(), MemberChange::Remove { member }).await?;
            match self.propose_one(Operation::RemoveMember { member }).await? {
                // `Unknown` means that the member has already been removed.
                Outcome::Done | Outcome::Rejected(Rejection::Unknown { .. }) => Ok(()),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Completes an interrupted removal: removes a member that has left Raft but is still in the rows. Returns whether it removed
    /// the member. The caller must first commit an entry and read linearizably, so that this node's list of Raft members is
    /// current.
    pub async fn finish_removal(&self, member: u64) -> Result<bool, MembershipError> {
        if self.node().raft.members().iter().any(|known| known.member == member) {
            return Ok(false);
        }
        self.remove_member(member).await.map(|()| true)
    }

    pub async fn propose_one(&self, operation: Operation) -> Result<Outcome, ProposeError> {
        let mut outcomes = self.propose(vec![operation]).await?;
        assert_eq!(outcomes.len(), 1, "one outcome per operation");
        Ok(outcomes.remove(0))
    }
}

fn unexpected(outcome: &Outcome) -> MembershipError {
    match outcome {
        Outcome::Rejected(rejection) => MembershipError::Rejected(rejection.to_string()),
        other => MembershipError::Rejected(format!("unexpected outcome {other:?}")),
    }
}

/// Has the current leader make a change, retrying until the request timeout.
async fn change(node: &Node, change: MemberChange) -> Result<(), MembershipError> {
    let attempt = async {
        let mut backoff = crate::leader::LeaderBackoff::new(&node.leader);
        loop {
            match node.leader.change_members(change).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(ChangeFailure::Rejected(reason))) => return Err(MembershipError::Rejected(reason)),
                Ok(Err(ChangeFailure::NotLeader)) => {}
                Err(error) => tracing::debug!(%error, "membership change failed; retrying"),
            }
            if backoff.wait().await.is_none() {
                return Err(MembershipError::Unavailable("the metadata node has stopped".into()));
            }
        }
    };
    let deadline = node.config.request_timeout;
    let timed_out =
        || MembershipError::Unavailable(format!("no quorum confirmed it within {deadline:?}; run `cairn status`"));
    tokio::time::timeout(deadline, attempt).await.unwrap_or_else(|_| Err(timed_out()))
}
