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
use cairn_state_machine::{Operation, Outcome, Refusal};
use futures::future::BoxFuture;

use crate::client::Client;
use crate::error::{ChangeError, ProposeError};
use crate::node::Inner as Node;
use crate::raft::{ChangeRefused, MemberChange};

impl Client {
    /// Assigns a member id to a node and adds it as a learner. The node must already be registered with
    /// [`Operation::RegisterNode`], and can be started under the id afterwards. Each call assigns a new id.
    pub fn admit(&self, node: NodeId) -> BoxFuture<'_, Result<u64, ChangeError>> {
        Box::pin(async move {
            let member = match self.one(Operation::AdmitMember { node }).await? {
                Outcome::Admitted { member } => member,
                other => return Err(unexpected(&other)),
            };
            change(self.node(), MemberChange::Learn { member, node }).await?;
            Ok(member)
        })
    }

    /// Promotes a learner to voter once it has caught up. Any other voter on the same node is removed, which is how a
    /// node that lost its log regains its place.
    pub fn seat(&self, member: u64) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            match self.one(Operation::SeatVoter { voter: member }).await? {
                Outcome::Done => change(self.node(), MemberChange::Seat { member }).await,
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Records whether a node is eligible to vote. This changes no membership by itself; the voter reconciler acts on
    /// it.
    pub fn let_vote(&self, node: NodeId, may: bool) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            match self.one(Operation::LetVote(node, may)).await? {
                Outcome::Done => Ok(()),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Demotes a voter to learner. Its checkpoints are still tracked, because it may be promoted again.
    pub fn unseat(&self, member: u64) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(change(self.node(), MemberChange::Unseat { member }))
    }

    /// Removes a voter or learner. Call this on another node if there is one: a removed member does not learn the
    /// outcomes of its proposals.
    pub fn dismiss(&self, member: u64) -> BoxFuture<'_, Result<(), ChangeError>> {
        Box::pin(async move {
            change(self.node(), MemberChange::Leave { member }).await?;
            match self.one(Operation::DismissMember { member }).await? {
                // Already removed.
                Outcome::Done | Outcome::Refused(Refusal::Unknown { .. }) => Ok(()),
                other => Err(unexpected(&other)),
            }
        })
    }

    async fn one(&self, operation: Operation) -> Result<Outcome, ProposeError> {
        let mut outcomes = self.propose(vec![operation]).await?;
        assert_eq!(outcomes.len(), 1, "one outcome per operation");
        Ok(outcomes.remove(0))
    }
}

fn unexpected(outcome: &Outcome) -> ChangeError {
    match outcome {
        Outcome::Refused(refusal) => ChangeError::Refused(refusal.to_string()),
        other => ChangeError::Refused(format!("unexpected outcome {other:?}")),
    }
}

/// Has the current leader make a change, retrying until the request timeout.
async fn change(node: &Node, change: MemberChange) -> Result<(), ChangeError> {
    let attempt = async {
        let mut pause = crate::leader::Pause::new(&node.leader);
        loop {
            match node.leader.change_members(change).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(ChangeRefused::Refused(reason))) => return Err(ChangeError::Refused(reason)),
                Ok(Err(ChangeRefused::NotLeader)) => {}
                Err(error) => tracing::debug!(%error, "membership change failed; retrying"),
            }
            if pause.wait().await.is_none() {
                return Err(ChangeError::Unavailable("the metadata node has stopped".into()));
            }
        }
    };
    let deadline = node.config.deadline;
    let late = || ChangeError::Unavailable(format!("no quorum confirmed it within {deadline:?}; run `cairn status`"));
    tokio::time::timeout(deadline, attempt).await.unwrap_or_else(|_| Err(late()))
}
