//! The row that says what the cluster is.

use cairn_core::{ClusterId, NodeId, WallTime};
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::source::{RowError, RowSource};

/// What the cluster is. Written when it is formed, changed by operations that concern all of it.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ClusterRow {
    /// Its id, as on every drive.
    #[n(0)]
    pub id: ClusterId,
    /// The version of the state machine's function that entries are proposed for.
    #[n(1)]
    pub function: u8,
    /// When it was formed.
    #[n(2)]
    pub formed: WallTime,
    /// How often a bucket was made, ever: the first one ends the time in which STANDARD follows the drives.
    #[n(3)]
    pub buckets_made: u64,
    /// The nodes whose metadata drives are full, in ascending order; absent if there are none.
    #[n(4)]
    pub full: Option<Vec<NodeId>>,
}

impl ClusterRow {
    /// The nodes whose metadata drives are full. While there is one, operations that add rows are refused.
    pub fn full_nodes(&self) -> &[NodeId] {
        self.full.as_deref().unwrap_or_default()
    }

    /// Whether all members know a version of the function, as far as these rows go.
    pub fn knows<S: RowSource + ?Sized>(rows: &S, function: u8) -> Result<bool, RowError> {
        Ok(Self::get(rows, &())?.is_some_and(|cluster| cluster.function >= function))
    }
}

impl Row for ClusterRow {
    const TABLE: Table = Table::Cluster;
    type Key = ();

    fn write_key((): &(), _out: &mut Vec<u8>) {}

    fn read_key(bytes: &[u8]) -> Option<()> {
        bytes.is_empty().then_some(())
    }

    fn weight(&self) -> usize {
        64 + 9 * self.full_nodes().len()
    }

    cbor_row!();
}
