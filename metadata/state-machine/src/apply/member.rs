//! Nodes and their Raft member ids.
//!
//! ```text
//! (unknown) --RegisterNode--> node --AddMember--> member (id = log index) --PromoteToVoter--> voter
//!                              ^                     |                                          |
//!                              +---------------------+-------------- RemoveMember --------------+
//!                              |
//!                              +--RemoveNode, once it is unused--> (unknown)
//! ```
//!
//! A member id is never reused. A node that loses its log has forgotten the votes and acknowledgements given under its
//! id, so it rejoins under a new one. Promoting the new id replaces the old one.
//!
//! Raft's own membership decides who votes. These rows decide whose checkpoints count for garbage collection. A member is
//! promoted in the rows before Raft promotes it, and is removed from them only after Raft has removed it. The voters in the rows
//! therefore always include the real voters.

use cairn_core::NodeId;

use crate::apply::capacity::set_full;
use crate::apply::context::Context;
use crate::apply::topology::{
    DRIVES_MAX, NAME_BYTES_MAX, NO_CHECKPOINT, adapting_standard, add_drives, set_drive_state,
};
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::batch::RELEASE_0_5_VERSION;
use crate::operation::NewDrive;
use crate::outcome::{Outcome, Rejection};
use crate::row::{Row, Table};
use crate::rows::cluster::ClusterRow;
use crate::rows::topology::{DriveRow, DriveState, NodeDriveRow, NodeRow, VoterRow};

pub(crate) fn register_node(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    node: NodeId,
    zone: &str,
    drives: &[NewDrive],
) -> Result<Outcome, Stop> {
    if zone.len() > NAME_BYTES_MAX {
        return Err(malformed("the zone name is too long"));
    }
    adapting_standard(rows, context, |rows| {
        add_node(rows, context, node, zone)?;
        add_drives(rows, context, node, drives)
    })?;
    Ok(Outcome::Done)
}

/// Does nothing if the node is known.
fn add_node(rows: &mut Transaction<'_>, context: &Context<'_>, node: NodeId, zone: &str) -> Result<(), Stop> {
    if rows.get::<NodeRow>(&node)?.is_some() {
        return Ok(());
    }
    // Voters are found by scanning the node table, so one operation must be able to read all of it.
    if rows.first::<NodeRow>(&[Table::Node as u8], DRIVES_MAX)?.len() >= DRIVES_MAX {
        return Err(Rejection::TooLarge.into());
    }
    let row = NodeRow {
        zone: zone.to_owned(),
        joined: context.time,
        voter: None,
        no_vote_since: None,
        address: None,
        name: None,
    };
    rows.put(&node, row)
}

pub(crate) fn set_zone(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    node: NodeId,
    zone: &str,
) -> Result<Outcome, Stop> {
    if zone.len() > NAME_BYTES_MAX {
        return Err(malformed("the zone name is too long"));
    }
    let row = rows.get::<NodeRow>(&node)?.ok_or_else(|| unknown("node"))?;
    let change = |rows: &mut Transaction<'_>| rows.put(&node, NodeRow { zone: zone.to_owned(), ..(*row).clone() });
    if context.machine_version < RELEASE_0_5_VERSION {
        change(rows)?;
    } else {
        adapting_standard(rows, context, change)?;
    }
    Ok(Outcome::Done)
}

pub(crate) fn set_leader_zone(rows: &mut Transaction<'_>, leader_zone: Option<String>) -> Result<Outcome, Stop> {
    if leader_zone.as_ref().is_some_and(|zone| zone.is_empty() || zone.len() > NAME_BYTES_MAX) {
        return Err(malformed("the zone name is empty or too long"));
    }
    let cluster = rows.require::<ClusterRow>(&())?;
    rows.put(&(), ClusterRow { leader_zone, ..(*cluster).clone() })?;
    Ok(Outcome::Done)
}

/// Records the operator's choice. An excluded voter keeps its vote until the leader replaces it.
pub(crate) fn set_voter_eligibility(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    node: NodeId,
    eligible: bool,
) -> Result<Outcome, Stop> {
    let row = rows.get::<NodeRow>(&node)?.ok_or_else(|| unknown("node"))?;
    let no_vote_since = (!eligible).then(|| row.no_vote_since.unwrap_or(context.index));
    rows.put(&node, NodeRow { no_vote_since, ..(*row).clone() })?;
    Ok(Outcome::Done)
}

/// Removes a node. Its drives stay in the `Removed` state so that their ids can never return.
pub(crate) fn remove_node(rows: &mut Transaction<'_>, context: &Context<'_>, node: NodeId) -> Result<Outcome, Stop> {
    if rows.get::<NodeRow>(&node)?.is_none() {
        return Err(unknown("node"));
    }
    let in_use = |what: String| Err(Rejection::NodeInUse { what }.into());
    let members = rows.all::<VoterRow>(&[Table::Voter as u8])?;
    let voter = rows.require::<NodeRow>(&node)?.voter;
    if voter.is_some() || members.iter().any(|(_, member)| member.node == Some(node)) {
        return in_use("it is a Raft member".to_owned());
    }
    for (key, _) in rows.all::<NodeDriveRow>(&NodeDriveRow::node_prefix(node))? {
        let (_, id) = NodeDriveRow::parse_key(&key)?;
        let drive = rows.require::<DriveRow>(&id)?;
        if drive.state == DriveState::Active {
            return in_use(format!("its drive {} is active", drive.label));
        }
        set_drive_state(rows, context, id, drive.state, DriveState::Removed)?;
    }
    set_full(rows, node, false)?;
    rows.remove::<NodeRow>(&node)?;
    Ok(Outcome::Done)
}

pub(crate) fn add_member(rows: &mut Transaction<'_>, context: &Context<'_>, node: NodeId) -> Result<Outcome, Stop> {
    if rows.get::<NodeRow>(&node)?.is_none() {
        return Err(unknown("node"));
    }
    let member = context.index.0;
    // A second member in the same entry would get the same id, so its proposer must retry.
    if rows.get::<VoterRow>(&member)?.is_some() {
        return Err(Rejection::Conflict.into());
    }
    rows.put(&member, VoterRow { node: Some(node), ..NO_CHECKPOINT })?;
    Ok(Outcome::MemberAdded { member })
}

pub(crate) fn promote(rows: &mut Transaction<'_>, voter: u64) -> Result<Outcome, Stop> {
    let row = rows.get::<VoterRow>(&voter)?.ok_or_else(|| unknown("member"))?;
    let Some(node) = row.node else {
        // Only the bootstrap voter's row names no node, and that member is already a voter.
        return Ok(Outcome::Done);
    };
    let node_row = rows.require::<NodeRow>(&node)?;
    if let Some(before) = node_row.voter.filter(|before| *before != voter) {
        rows.remove::<VoterRow>(&before)?;
    }
    rows.put(&node, NodeRow { voter: Some(voter), ..(*node_row).clone() })?;
    Ok(Outcome::Done)
}

pub(crate) fn remove_member(rows: &mut Transaction<'_>, member: u64) -> Result<Outcome, Stop> {
    // Clear the node's full flag, because a non-member stores no rows. If the node still runs under another member id, it will
    // report its state again.
    if let Some(node) = rows.get::<VoterRow>(&member)?.ok_or_else(|| unknown("member"))?.node {
        set_full(rows, node, false)?;
    }
    let nodes = rows.all::<NodeRow>(&[Table::Node as u8])?;
    let voters = nodes.iter().filter(|(_, node)| node.voter.is_some()).count();
    for (key, node) in nodes {
        if node.voter == Some(member) {
            if voters < 2 {
                return Err(malformed("the last voter cannot be removed"));
            }
            set_full(rows, NodeRow::parse_key(&key)?, false)?;
            rows.put_at(&key, NodeRow { voter: None, ..(*node).clone() })?;
        }
    }
    rows.remove::<VoterRow>(&member)?;
    Ok(Outcome::Done)
}
