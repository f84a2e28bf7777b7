//! Raft membership, replication progress and leadership.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::clock::ClockStatus;
use crate::format::{bytes, counted};

/// One member's view of the Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RaftStatus {
    /// The id of the reporting member.
    pub member: u64,
    /// The id of the leader, if known.
    pub leader: Option<u64>,
    /// The current term.
    pub term: u64,
    /// The last index in its log.
    pub last_index: u64,
    /// The last applied index.
    pub applied_index: u64,
    /// The index of the last checkpoint.
    pub checkpoint_index: u64,
    /// The last index that has been purged from the log.
    pub purged_index: u64,
    /// The state machine version. It is raised once all members support a later one.
    pub state_machine_version: u8,
    /// How far the confirmed time is behind the wall clock. Object locks expire by that time, which a quorum must confirm.
    pub lock_clock_lag_ms: u64,
    /// How the time in the operation log differs from the nodes' clocks.
    pub clock: ClockStatus,
    /// A hash of all applied changes. Members with the same applied index must have the same hash.
    pub state_hash: String,
    /// All known members.
    pub members: Vec<RaftMember>,
}

/// One member of the Raft group. Only the leader reports replication progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RaftMember {
    /// The member id. Ids are never reused.
    pub member: u64,
    /// The node id.
    pub node: String,
    /// The address of the node, if known.
    pub address: Option<String>,
    /// The node's name, if it has one that is unique.
    pub name: Option<String>,
    /// Its role.
    pub role: RaftRole,
    /// The last index known to be replicated to it.
    pub matched_index: Option<u64>,
    /// The number of entries that it lacks.
    pub lag: Option<u64>,
    /// Milliseconds since its last response to the leader.
    pub last_contact_ms: Option<u64>,
    /// Whether its state hash differed from the leader's at the same index.
    pub diverged: bool,
    /// Whether an operator has excluded its node from voting.
    pub excluded_from_voting: bool,
    /// The snapshot that the member is receiving, because the entries that it lacks are no longer in the log.
    pub snapshot: Option<SnapshotTransfer>,
}

/// How much of a metadata snapshot a member has. The totals are zero until it has listed the snapshot's runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotTransfer {
    /// The bytes that it has.
    pub bytes_done: u64,
    /// The size of the snapshot.
    pub bytes_total: u64,
    /// The runs that it has verified.
    pub runs_done: u64,
    /// The number of runs in the snapshot.
    pub runs_total: u64,
}

impl std::fmt::Display for SnapshotTransfer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (done, total) = (bytes(self.bytes_done), bytes(self.bytes_total));
        let percent = self.bytes_done.saturating_mul(100) / self.bytes_total.max(1);
        write!(f, "{done} of {total} ({percent}%), {} of {}", self.runs_done, counted(self.runs_total, "run"))
    }
}

/// The role of a Raft member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RaftRole {
    /// It replicates the log without voting.
    #[default]
    Learner,
    /// It votes.
    Voter,
    /// It is the leader.
    Leader,
}

display_as_json!(RaftRole);

/// A change of membership or leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "action", rename_all = "snake_case", deny_unknown_fields)]
pub enum RaftCommand {
    /// Transfers leadership to a voter. Must be sent to the leader.
    TransferLeadership {
        /// The member id.
        member: u64,
    },
    /// Promotes a learner to voter once it has caught up.
    AddVoter {
        /// The member id.
        member: u64,
    },
    /// Excludes the member's node from voting until it is added again.
    RemoveVoter {
        /// The member id.
        member: u64,
        /// Proceed even if no other node can replace it.
        #[serde(default)]
        allow_fewer_voters: bool,
    },
    /// Confirms that the wall clock of the only voter is correct, like `was_off` in `POST clock`. It never sets the date back.
    ConfirmClock,
}

/// An argument does not identify exactly one member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FindMemberError {
    #[error("no member matches {0:?}: `cairn raft status` lists them")]
    Unknown(String),
    #[error("{0} matches several members; use one of the ids {1:?}")]
    Ambiguous(String, Vec<u64>),
}

impl RaftStatus {
    pub fn is_leader(&self) -> bool {
        self.leader == Some(self.member)
    }

    /// Finds a member by its id, or by the name, address or id of its node.
    pub fn find(&self, name: &str) -> Result<u64, FindMemberError> {
        let is_match = |member: &&RaftMember| {
            member.node == name || member.name.iter().chain(&member.address).any(|known| known == name)
        };
        let found: Vec<u64> = self.members.iter().filter(is_match).map(|member| member.member).collect();
        match (&found[..], name.parse()) {
            (&[member], _) | (&[], Ok(member)) => Ok(member),
            ([], Err(_)) => Err(FindMemberError::Unknown(name.to_owned())),
            _ => Err(FindMemberError::Ambiguous(name.to_owned(), found)),
        }
    }
}
