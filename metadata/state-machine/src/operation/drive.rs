//! Arguments of the operations that register, move and locate drives.

use cairn_core::{DriveId, NodeId};
use minicbor::{Decode, Encode};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NewDrive {
    #[n(0)]
    pub id: DriveId,
    /// Its share of the placement ring; at least 1.
    #[n(1)]
    pub weight: u32,
    /// The name shown to operators.
    #[n(2)]
    pub label: String,
}

/// A drive that was physically moved to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct DriveMove {
    #[n(0)]
    pub drive: DriveId,
    #[n(1)]
    pub from: NodeId,
    #[n(2)]
    pub to: NodeId,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Location {
    #[n(0)]
    pub node: NodeId,
    /// The address on which it listens for other nodes; none for a standalone server.
    #[n(1)]
    pub address: Option<String>,
    /// Drives of this node and their paths. Drives that are not listed keep their paths.
    #[n(2)]
    pub drives: Vec<(DriveId, String)>,
    /// The node's name, from version 12.
    #[n(3)]
    pub name: Option<String>,
}
