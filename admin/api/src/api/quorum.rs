//! The report that a node gives from its local state when it has no quorum. It replaces the responses of `status`,
//! `nodes` and `raft`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{drive::Drive, node::Node, problem::Problem, raft::RaftStatus};
use crate::ErrorCode;

/// An error body with the code `no_quorum`, extended with what the node knows locally.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NoQuorumReport {
    /// Always `no_quorum`.
    pub code: ErrorCode,
    /// A one-line summary.
    pub message: String,
    /// A notice that this report may be stale. It names the reporting node and the log index of its state.
    pub stale: String,
    /// The problem `no-quorum`, in the form that the status has.
    #[serde(default)]
    pub problems: Vec<Problem>,
    /// The voter counts.
    pub quorum: Quorum,
    /// Why each voter in `quorum.down` counts as down.
    pub reasons: Vec<String>,
    /// What an operator can do.
    pub remedies: Vec<String>,
    /// The nodes, as of the last applied entry.
    pub nodes: Vec<Node>,
    /// The drives, as of the last applied entry.
    pub drives: Vec<Drive>,
    /// The reporting node's view of Raft.
    pub raft: RaftStatus,
}

/// How many voters a node can reach.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Quorum {
    /// The number of voters.
    pub voters: usize,
    /// How many of them respond and have a usable log, including the reporting node if it votes.
    pub reachable: usize,
    /// How many form a majority.
    pub required: usize,
    /// The addresses of the remaining voters.
    pub down: Vec<String>,
}

impl Quorum {
    /// Whether fewer than a majority of the voters are reachable. Even a reachable majority may fail to elect a leader.
    pub fn is_lost(&self) -> bool {
        self.reachable < self.required
    }

    /// The counts as a clause for a message.
    pub fn summary(&self) -> String {
        let Self { voters, reachable, required, .. } = self;
        let verb = |count: &usize| if *count == 1 { "is" } else { "are" };
        let leader = if self.is_lost() { "" } else { ", but no leader responds" };
        format!(
            "{reachable} of {voters} voters {} reachable, {required} {} required{leader}",
            verb(reachable),
            verb(required)
        )
    }
}
