//! The part of the metadata that a node reads and changes to manage its own drives. A Raft member uses its local rows, and a
//! storage-only node asks a member.

use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::ops::ControlFlow;

use cairn_core::{DriveId, NodeId};
use cairn_metadata::Client;
use cairn_repair::scan::{drive_states, stripes_needing};
use cairn_state_machine::rows::pack::CopyLedgerRow;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState, NodeDriveRow, NodeRow};
use cairn_state_machine::{MapRows, Operation, Outcome, Row, RowError, RowSource};
use minicbor::{Decode, Encode};

/// Selects the row of a node, the STANDARD profile, and the rows and ledgers of the node's drives that are not removed.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Selection {
    #[n(0)]
    pub node: NodeId,
    /// Additional drives to select, even if they are removed or belong to another node.
    #[n(1)]
    pub drives: Vec<DriveId>,
    /// Also selects the lost drives of all nodes, which scans the table.
    #[n(2)]
    pub with_lost: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum RegistryError {
    /// Retry. The outcome of a change is unknown.
    #[n(0)]
    #[error("the metadata is unavailable: {0}")]
    Unavailable(#[n(0)] String),
    #[n(1)]
    #[error("{0}")]
    Rejected(#[n(0)] String),
}

impl RegistryError {
    pub fn unavailable(error: impl Display) -> Self {
        Self::Unavailable(error.to_string())
    }
}

#[async_trait::async_trait]
pub trait DriveRegistry: Debug + Send + Sync {
    /// A linearizable copy of the selected rows.
    async fn select(&self, selection: Selection) -> Result<MapRows, RegistryError>;

    /// Commits the operations in one proposal, and returns the first rejection.
    async fn commit(&self, operations: Vec<Operation>) -> Result<(), RegistryError>;

    /// Whether a stripe with a chunk on this drive cannot be decoded from the `working` drives alone. The default is for a
    /// storage-only node, which cannot read the stripe rows and so assumes that the drive is needed.
    async fn is_needed(&self, _drive: DriveId, _working: BTreeSet<DriveId>) -> Result<bool, RegistryError> {
        Ok(true)
    }

    /// If the metadata is read-only until the next start, the reason.
    fn read_only_reason(&self) -> Option<String> {
        None
    }
}

#[async_trait::async_trait]
impl DriveRegistry for Client {
    async fn select(&self, selection: Selection) -> Result<MapRows, RegistryError> {
        let view = self.read().await.map_err(RegistryError::unavailable)?;
        selection.copy_from(&view).map_err(RegistryError::unavailable)
    }

    async fn commit(&self, operations: Vec<Operation>) -> Result<(), RegistryError> {
        for outcome in self.propose(operations).await.map_err(RegistryError::unavailable)? {
            if let Outcome::Rejected(rejection) = outcome {
                return Err(RegistryError::Rejected(rejection.to_string()));
            }
        }
        Ok(())
    }

    async fn is_needed(&self, drive: DriveId, working: BTreeSet<DriveId>) -> Result<bool, RegistryError> {
        let view = self.read().await.map_err(RegistryError::unavailable)?;
        let stripes = stripes_needing(&view, &BTreeSet::from([drive]), |other| working.contains(&other));
        Ok(stripes.map_err(RegistryError::unavailable)? > 0)
    }

    fn read_only_reason(&self) -> Option<String> {
        self.read_only().map(ToString::to_string)
    }
}

impl Selection {
    pub fn new(node: NodeId, drives: impl IntoIterator<Item = DriveId>) -> Self {
        Self { node, drives: drives.into_iter().collect(), with_lost: false }
    }

    fn copy_from(&self, rows: &impl RowSource) -> Result<MapRows, RowError> {
        let mut drives: BTreeSet<DriveId> = self.drives.iter().copied().collect();
        NodeDriveRow::scan(rows, &NodeDriveRow::node_prefix(self.node), |(_, drive), _| {
            drives.insert(drive);
            ControlFlow::Continue(())
        })?;
        if self.with_lost {
            let lost = drive_states(rows)?.into_iter().filter(|(_, row)| row.state == DriveState::Lost);
            drives.extend(lost.map(|(drive, _)| drive));
        }
        let of_drives = drives.iter().flat_map(|drive| [DriveRow::key(drive), DriveLedgerRow::key(drive)]);
        let mut copy = MapRows::default();
        for key in
            of_drives.chain([NodeRow::key(&self.node), ProfileRow::key(&ProfileId::STANDARD), CopyLedgerRow::key(&())])
        {
            let value = rows.get(&key)?;
            copy.apply([(key, value)]);
        }
        Ok(copy)
    }
}
