//! Drives, as operations make them known and move them.

use cairn_core::{DriveId, NodeId};
use minicbor::{Decode, Encode};

/// A drive that is to be known.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NewDrive {
    /// Its id, as on the drive.
    #[n(0)]
    pub id: DriveId,
    /// How much of the ring it gets; at least 1.
    #[n(1)]
    pub weight: u32,
    /// What a person calls it.
    #[n(2)]
    pub label: String,
}

/// A drive that a person has put into another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct DriveMove {
    /// Which drive.
    #[n(0)]
    pub drive: DriveId,
    /// The node that it was in.
    #[n(1)]
    pub from: NodeId,
    /// The node that it is in.
    #[n(2)]
    pub to: NodeId,
}

/// Where a node and its drives are.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Location {
    /// The node.
    #[n(0)]
    pub node: NodeId,
    /// The address on which it listens for other nodes; none for a standalone server.
    #[n(1)]
    pub address: Option<String>,
    /// Drives of this node and their paths. Drives that are not listed keep their paths.
    #[n(2)]
    pub drives: Vec<(DriveId, String)>,
}
