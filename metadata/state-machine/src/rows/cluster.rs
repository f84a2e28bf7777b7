//! The single row of cluster-wide state.

use cairn_core::{ClusterId, LogIndex, NodeId, VersionId, WallTime};
use minicbor::bytes::ByteArray;
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::rows::history::HistorySettings;
use crate::rows::standby::Site;
use crate::source::{RowError, RowSource};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ClusterRow {
    #[n(0)]
    pub id: ClusterId,
    /// The state machine version of new entries.
    #[n(1)]
    pub machine_version: u8,
    #[n(2)]
    pub bootstrapped: WallTime,
    /// The number of buckets ever created. While it is zero, the STANDARD profile adapts to the number of drives.
    #[n(3)]
    pub buckets_created: u64,
    /// The nodes whose metadata drives are full, in ascending order; absent if there are none.
    #[n(4)]
    pub full: Option<Vec<NodeId>>,
    /// The history that new buckets get.
    #[n(5)]
    pub default_history: Option<HistorySettings>,
    /// The zone in which the Raft leader should be.
    #[n(6)]
    pub leader_zone: Option<String>,
    /// Set once the cluster has been paired with another site.
    #[n(7)]
    pub site: Option<Site>,
    /// The log position of the upgrade to version 13, if the cluster began with an earlier one. Uploads before it keep the form of
    /// their ids.
    #[n(8)]
    pub upgraded_to_13: Option<VersionId>,
    /// Absent until the first rotation, so that an upgrade ends no session.
    #[n(9)]
    pub credential_salt: Option<CredentialSalt>,
}

/// A random value from which, together with the cluster secret, temporary credentials and console logins are derived. Replacing it
/// ends all of them, and keeps the holder of a leaked cluster secret from forging new ones (ADR 0153).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct CredentialSalt {
    #[n(0)]
    pub random: ByteArray<32>,
    /// The index at which it was set.
    #[n(1)]
    pub since: LogIndex,
}

impl CredentialSalt {
    pub fn read(rows: &(impl RowSource + ?Sized)) -> Result<Option<Self>, RowError> {
        Ok(ClusterRow::get(rows, &())?.and_then(|cluster| cluster.credential_salt))
    }
}

impl ClusterRow {
    /// The state machine version in use, or 0 before the cluster is bootstrapped.
    pub fn version(rows: &impl RowSource) -> Result<u8, RowError> {
        Ok(Self::get(rows, &())?.map_or(0, |cluster| cluster.machine_version))
    }

    /// The nodes whose metadata drives are full. While there is one, operations that add rows are rejected.
    pub fn full_nodes(&self) -> &[NodeId] {
        self.full.as_deref().unwrap_or_default()
    }
}

impl Row for ClusterRow {
    const TABLE: Table = Table::Cluster;
    type Key = ();

    fn weight(&self) -> usize {
        128 + self.site.map_or(0, |_| 96)
            + self.credential_salt.map_or(0, |_| 48)
            + 9 * self.full_nodes().len()
            + self.leader_zone.as_ref().map_or(0, String::len)
    }

    cbor_row!();
}
