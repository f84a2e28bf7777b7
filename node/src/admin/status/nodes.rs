//! The nodes, and what their log survives.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use cairn_cluster::{Members, Profile, Standing};
use cairn_core::NodeId;
use cairn_metadata::{MemberStatus, MetadataStatus};
use cairn_state_machine::row::{Row, Table, table_end};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::topology::{DriveState, NodeRow};
use cairn_state_machine::{RowError, RowSource};

use crate::admin::Outlook;
use crate::admin::status::{Metadata, Node};
use crate::config::tls;
use crate::control::voters;

/// How safe the metadata is, and who keeps it.
pub fn look(
    rows: &impl RowSource,
    log: &MetadataStatus,
    outlook: Option<&Outlook>,
) -> Result<(Metadata, Vec<Node>), RowError> {
    let heard = outlook.map(|outlook| outlook.members.borrow().clone()).unwrap_or_default();
    let parity = ProfileRow::get(rows, &ProfileId::STANDARD)?.map_or(0, |row| row.geometry.m());
    let members = &log.members;
    let leader = members.iter().find(|member| Some(member.member) == log.leader).map(|member| member.node);
    let mut drives: BTreeMap<NodeId, usize> = BTreeMap::new();
    for row in cairn_repair::census::drive_states(rows)?.values().filter(|row| row.state != DriveState::Removed) {
        *drives.entry(row.node).or_default() += 1;
    }
    let mut nodes = Vec::new();
    let known = registered(rows)?;
    let wanted = outlook.map_or(1, |outlook| voters::wanted(members, outlook.me, parity, &heard, &known));
    for (id, row) in known {
        let me = outlook.filter(|outlook| outlook.me.node == id);
        // A process that is alone is the only node there is.
        let standing = if outlook.is_none() || me.is_some() { Standing::Alive } else { heard.standing(id) };
        let profile = me.map(|outlook| &outlook.profile).or_else(|| heard.0.get(&id)?.profile.as_ref());
        let taking_part =
            members.iter().filter(|member| member.node == id).max_by_key(|member| (member.votes, member.member));
        nodes.push(node(id, row, standing, profile, taking_part, leader));
        if let Some(node) = nodes.last_mut() {
            node.drives = drives.get(&id).copied().unwrap_or(0);
        }
    }
    nodes.sort_by(|a, b| {
        // By machine first: the S3 address of a node that is down may be unknown.
        let place = |node: &Node| {
            let address = node.address.as_ref().and_then(|address| address.parse::<SocketAddr>().ok());
            (address.map(|address| address.ip()), node.s3.as_ref().map(|s3| (s3.len(), s3.clone())), address)
        };
        (place(a), &a.id).cmp(&(place(b), &b.id))
    });
    let metadata = metadata(log, members, outlook, &heard, wanted, leader);
    Ok((Metadata { survives_zones: zones_survived(&nodes), ..metadata }, nodes))
}

/// How many zones may go, those with the most voters first, while a majority is left. None where there is only one zone.
pub(super) fn zones_survived(nodes: &[Node]) -> Option<u8> {
    let mut voters: BTreeMap<&str, usize> = BTreeMap::new();
    for node in nodes {
        let counts = node.votes && node.standing == Standing::Alive.to_string();
        *voters.entry(&node.zone).or_default() += usize::from(counts);
    }
    if voters.len() < 2 {
        return None;
    }
    let majority = nodes.iter().filter(|node| node.votes).count() / 2 + 1;
    let mut left: usize = voters.values().sum();
    let mut zones: Vec<usize> = voters.into_values().collect();
    zones.sort_unstable_by(|a, b| b.cmp(a));
    let survived = zones.into_iter().take_while(|voters| {
        left -= voters;
        left >= majority
    });
    Some(u8::try_from(survived.count()).unwrap_or(u8::MAX))
}

fn metadata(
    log: &MetadataStatus,
    members: &[MemberStatus],
    outlook: Option<&Outlook>,
    heard: &Members,
    wanted: usize,
    leader: Option<NodeId>,
) -> Metadata {
    let voters: Vec<&MemberStatus> = members.iter().filter(|member| member.votes).collect();
    let here = |node: NodeId| outlook.is_none_or(|outlook| outlook.me.node == node);
    let alive = voters.iter().filter(|voter| here(voter.node) || heard.standing(voter.node) == Standing::Alive).count();
    let majority = voters.len() / 2 + 1;
    let survives_nodes = u8::try_from(alive.saturating_sub(majority)).unwrap_or(u8::MAX);
    let quorum = &log.log.epoch.quorum;
    // A start needs all but copies - 1 drives of the roster; those that are gone already use that up.
    let gone = quorum.roster.len().saturating_sub(log.log.healthy.len());
    let own = quorum.copies.saturating_sub(1).saturating_sub(u8::try_from(gone).unwrap_or(u8::MAX));
    // Each further node has to lose as many drives as its log has copies.
    let survives_drives = survives_nodes.saturating_mul(quorum.copies.max(1)).saturating_add(own);
    Metadata {
        survives_drives,
        survives_nodes,
        survives_zones: None,
        voters: voters.len(),
        voters_wanted: wanted,
        leader: leader.map(|node| node.to_string()),
        copies: quorum.copies,
        roster: quorum.roster.iter().map(ToString::to_string).collect(),
        drives_left: log.log.left.iter().map(|left| (left.drive.to_string(), left.source.to_string())).collect(),
        parts_short: log.log.short as u64,
        applied_index: log.applied_index.0,
        run_index: log.run_index.0,
    }
}

fn node(
    id: NodeId,
    row: NodeRow,
    standing: Standing,
    profile: Option<&Profile>,
    member: Option<&MemberStatus>,
    leader: Option<NodeId>,
) -> Node {
    Node {
        id: id.to_string(),
        standing: standing.to_string(),
        address: profile.map(|profile| profile.address.to_string()).or(row.address),
        s3: profile.and_then(|profile| Some(tls::endpoint(profile.s3?, profile.tls))),
        zone: row.zone,
        member: member.map(|member| member.member),
        votes: member.is_some_and(|member| member.votes),
        leads: leader == Some(id),
        matched_index: member.and_then(|member| member.matched).map(|index| index.0),
        drives: 0,
    }
}

/// The nodes that the log knows.
pub fn registered(rows: &impl RowSource) -> Result<Vec<(NodeId, NodeRow)>, RowError> {
    let table = Table::Node;
    let mut found = Vec::new();
    rows.scan(&[table as u8], Some(&table_end(table)), &mut |key, value| {
        let id = key[1..].try_into().map(NodeId::from_bytes);
        found.push((id, NodeRow::decode(key, value)));
        std::ops::ControlFlow::Continue(())
    })?;
    let mut nodes = Vec::new();
    for (id, row) in found {
        let row = row?;
        if let Ok(id) = id {
            nodes.push((id, row));
        }
    }
    Ok(nodes)
}
