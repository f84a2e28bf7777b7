//! Nodes, drives and Raft members.

use cairn_core::{DriveId, LogIndex, NodeId, WallTime};
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct NodeRow {
    /// Its failure domain; empty if none is configured.
    #[n(0)]
    pub zone: String,
    #[n(1)]
    pub joined: WallTime,
    /// Its Raft member id, if it is a voter.
    #[n(2)]
    pub voter: Option<u64>,
    /// The log index at which an operator excluded it from voting, if any.
    #[n(3)]
    pub no_vote_since: Option<LogIndex>,
    /// The address on which it listened for other nodes at its last start; none for a standalone server. Names the node in
    /// diagnostics while it is down. Replication and chunk traffic use the address from gossip.
    #[n(4)]
    pub address: Option<String>,
    /// The node's name, from state machine version 12 on. It need not be unique.
    #[n(5)]
    pub name: Option<String>,
}

impl Row for NodeRow {
    const TABLE: Table = Table::Node;
    type Key = NodeId;

    fn weight(&self) -> usize {
        48 + self.zone.len() + self.address.iter().chain(&self.name).map(String::len).sum::<usize>()
    }

    cbor_row!();
}

/// The committed state of a drive. Gossip can make a gateway avoid a drive, but only this state causes data to move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum DriveState {
    /// Accepts new chunks.
    #[n(0)]
    Active,
    /// Accepts no new chunks, and its chunks are being moved away.
    #[n(1)]
    Draining,
    /// Its chunks are being rebuilt elsewhere. If the drive reappears, it can become active again with the chunks that
    /// have not been rebuilt.
    #[n(2)]
    Lost,
    /// Final. Requires that the drive's ledger counts no chunks, or that they were abandoned (invariant 6).
    #[n(3)]
    Removed,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct DriveRow {
    #[n(0)]
    pub node: NodeId,
    /// Its share of the placement ring: the capacity in GiB, at least 1.
    #[n(1)]
    pub weight: u32,
    #[n(2)]
    pub state: DriveState,
    /// The log index of the last state change.
    #[n(3)]
    pub since: LogIndex,
    #[n(4)]
    pub changed: WallTime,
    /// The absolute path of its directory at the last start of its node. A name for operators, never used to open the drive.
    #[n(5)]
    pub label: String,
    /// The drive class that an operator has assigned, such as `flash`.
    #[n(6)]
    pub class: Option<String>,
}

/// A restore onto new drives declares the old ones lost, and puts this before their labels.
pub const FORMER_DRIVE_PREFIX: &str = "former drive ";

impl DriveRow {
    /// Whether a restore onto new drives has replaced this drive. Its data then comes from the backup.
    pub fn is_former(&self) -> bool {
        self.state == DriveState::Lost && self.label.starts_with(FORMER_DRIVE_PREFIX)
    }
}

impl Row for DriveRow {
    const TABLE: Table = Table::Drive;
    type Key = DriveId;

    fn weight(&self) -> usize {
        64 + self.label.len() + self.class.as_ref().map_or(0, String::len)
    }

    cbor_row!();
}

/// An index of drives by node. Drive rows are never deleted, so their table may exceed what one operation can read. This
/// index has a row for each drive that is not removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct NodeDriveRow {}

impl NodeDriveRow {
    pub fn node_prefix(node: NodeId) -> Vec<u8> {
        [&[Table::NodeDrive as u8][..], &node.to_bytes()].concat()
    }
}

impl Row for NodeDriveRow {
    const TABLE: Table = Table::NodeDrive;
    type Key = (NodeId, DriveId);

    cbor_row!();
}

/// A drive's usage counters, updated atomically with the rows that they count (invariant 11).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct DriveLedgerRow {
    #[n(0)]
    pub chunks: u64,
    #[n(1)]
    pub bytes: u64,
    #[n(2)]
    pub garbage_chunks: u64,
    #[n(3)]
    pub garbage_bytes: u64,
    /// The log index at which an operator removed the drive although stripes still had chunks on it.
    #[n(4)]
    pub abandoned: Option<LogIndex>,
}

impl Row for DriveLedgerRow {
    const TABLE: Table = Table::DriveLedger;
    type Key = DriveId;

    cbor_row!();
}

/// A Raft member, keyed by member id. [`NodeRow::voter`] says whether it is a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct VoterRow {
    /// The latest checkpoint that it reported as a voter.
    #[n(0)]
    pub checkpoint_index: LogIndex,
    /// `None` for the bootstrap voter, which was not added by `AddMember`.
    #[n(1)]
    pub node: Option<NodeId>,
}

impl Row for VoterRow {
    const TABLE: Table = Table::Voter;
    type Key = u64;

    cbor_row!();
}
