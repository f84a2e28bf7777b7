//! The status of a metadata node, for operators and metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::{LogIndex, NodeId};
use minicbor::{Decode, Encode};

use crate::device_reads::DeviceReadStats;
use crate::error::NodeFailure;
use crate::raft::MemberStatus;

#[derive(Debug, Clone)]
pub struct MetadataStatus {
    pub voter: u64,
    pub leader: Option<u64>,
    pub term: u64,
    pub last_index: LogIndex,
    pub applied_index: LogIndex,
    /// The index of the latest checkpoint.
    pub run_index: LogIndex,
    pub purged_index: LogIndex,
    pub rows: cairn_lsm::LsmStats,
    pub device_reads: DeviceReadStats,
    pub members: Vec<MemberStatus>,
    /// The time since each other member last responded. Empty unless this node is the leader.
    pub member_contact_ages: BTreeMap<u64, Duration>,
    /// The time since the last message from the leader. `None` on the leader, or if none has arrived since startup.
    pub leader_contact_age: Option<Duration>,
    /// The members that are fetching a snapshot from this node, the leader.
    pub outgoing_snapshots: BTreeMap<u64, SnapshotProgress>,
    pub log: cairn_oplog::Stats,
    pub state_machine_version: u8,
    /// How far the quorum-confirmed time, by which object locks expire, lags behind the date.
    pub confirmed_time_lag: Duration,
    /// The state hash. Members at the same applied index must have the same value.
    pub effects_hash: [u8; 32],
    /// Members whose state hash differs from this node's. Empty unless this node is the leader.
    pub diverged: BTreeSet<u64>,
    /// The unresolved error of the last flush or scrub, if any.
    pub run_error: Option<String>,
    /// Failed flushes and compactions.
    pub maintenance: MaintenanceFailures,
    pub failure: Option<NodeFailure>,
}

/// How much of a snapshot a member has, including runs that it did not need to fetch. All zero until it has listed them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct SnapshotProgress {
    #[n(0)]
    pub bytes_done: u64,
    #[n(1)]
    pub bytes_total: u64,
    #[n(2)]
    pub runs_done: u64,
    #[n(3)]
    pub runs_total: u64,
}

/// Failures of the background work on this node's runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MaintenanceFailures {
    /// Flushes that failed since the start.
    pub flushes: u64,
    /// Compactions that failed since the start.
    pub compactions: u64,
    /// The error of the last failed compaction, until compactions of any size work again.
    pub compaction_error: Option<String>,
    /// Runs of which a copy was missing from its directory at the last check, which is repeated every minute.
    pub runs_with_deleted_files: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftRole {
    /// It believes that it is the leader.
    Leader,
    Voter,
    /// It receives the log but does not vote.
    Learner,
    /// It is not in the membership that it knows: it has not received one yet, or has been removed.
    NonMember,
}

impl MetadataStatus {
    pub fn role(&self) -> RaftRole {
        match self.members.iter().find(|member| member.member == self.voter) {
            None => RaftRole::NonMember,
            Some(_) if self.leader == Some(self.voter) => RaftRole::Leader,
            Some(own) if own.is_voter => RaftRole::Voter,
            Some(_) => RaftRole::Learner,
        }
    }

    pub fn diverged_nodes(&self) -> BTreeSet<NodeId> {
        self.members.iter().filter(|status| self.diverged.contains(&status.member)).map(|status| status.node).collect()
    }

    /// The number of entries by which a member lags. `None` if unknown or if this node is not the leader.
    pub fn lag(&self, member: u64) -> Option<u64> {
        let status = self.members.iter().find(|status| status.member == member)?;
        Some(self.last_index.0.saturating_sub(status.matched?.0))
    }
}
