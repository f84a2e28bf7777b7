//! The Raft group and its clock, as the local member sees them.

use cairn_admin_api::api::clock::ClockStatus;
use cairn_admin_api::api::raft::{RaftMember, RaftRole, RaftStatus, SnapshotTransfer};
use cairn_metadata::{ClockOffsets, MemberStatus, MetadataNode, SnapshotProgress};
use cairn_state_machine::RowError;

use crate::control::voters;
use crate::drives::names::Names;

/// The local member's view of the Raft group. It needs no quorum.
pub fn status(node: &MetadataNode) -> RaftStatus {
    let (status, rows) = (node.status(), node.local_rows());
    let read = || Ok::<_, RowError>((voters::excluded(&rows)?, Names::read(&rows)?));
    let (excluded, names) = read().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the nodes from the metadata");
        Default::default()
    });
    let describe = |member: &MemberStatus| RaftMember {
        member: member.member,
        node: member.node.to_string(),
        address: names.address(member.node).map(str::to_owned),
        name: names.name(member.node).filter(|name| Some(*name) != names.address(member.node)).map(str::to_owned),
        role: match (status.leader == Some(member.member), member.is_voter) {
            (true, _) => RaftRole::Leader,
            (false, true) => RaftRole::Voter,
            (false, false) => RaftRole::Learner,
        },
        matched_index: member.matched.map(|index| index.0),
        lag: status.lag(member.member),
        last_contact_ms: status
            .member_contact_ages
            .get(&member.member)
            .and_then(|ago| u64::try_from(ago.as_millis()).ok()),
        diverged: status.diverged.contains(&member.member),
        excluded_from_voting: excluded.contains(&member.node),
        snapshot: status.outgoing_snapshots.get(&member.member).copied().map(snapshot_transfer),
    };
    RaftStatus {
        member: status.voter,
        leader: status.leader,
        term: status.term,
        last_index: status.last_index.0,
        applied_index: status.applied_index.0,
        checkpoint_index: status.run_index.0,
        purged_index: status.purged_index.0,
        state_machine_version: status.state_machine_version,
        lock_clock_lag_ms: u64::try_from(status.confirmed_time_lag.as_millis()).unwrap_or(u64::MAX),
        clock: clock(node),
        state_hash: hex::encode(status.effects_hash),
        members: status.members.iter().map(describe).collect(),
    }
}

pub fn snapshot_transfer(progress: SnapshotProgress) -> SnapshotTransfer {
    let SnapshotProgress { bytes_done, bytes_total, runs_done, runs_total } = progress;
    SnapshotTransfer { bytes_done, bytes_total, runs_done, runs_total }
}

pub fn clock(node: &MetadataNode) -> ClockStatus {
    let ClockOffsets { ahead_ms, late_ms, is_disputed } = node.clock_offsets();
    ClockStatus { ahead_seconds: ahead_ms / 1000, late_seconds: late_ms / 1000, disputed: is_disputed }
}
