//! Which node replicates or migrates a bucket (`docs/design/replication.md`). Every node computes the same owner from its rows and gossip.

use std::collections::BTreeSet;
use std::fmt::Debug;

use cairn_core::{BucketId, NodeId};
use cairn_metadata::View;
use cairn_state_machine::rows::session::{SessionKind, SessionRow};
use cairn_state_machine::rows::target::TargetRow;
use cairn_state_machine::{Row, RowError};

use crate::Deps;

/// Decides which nodes may transfer objects. Having a gateway session is not enough: every member has one, but only the nodes
/// that serve S3 are sure to have the master keys.
pub trait NodeRoles: Debug + Send + Sync {
    fn may_transfer(&self, node: NodeId) -> bool;
}

/// The nodes that have a gateway session and may transfer objects.
#[derive(Debug, Default)]
pub(crate) struct Owners {
    nodes: BTreeSet<NodeId>,
    /// This node's id, or `None` if its session has ended.
    local: Option<NodeId>,
}

impl Owners {
    pub fn read(rows: &View, deps: &Deps) -> Result<Self, RowError> {
        let session = deps.client.session();
        let mut owners = Self::default();
        for (id, row) in SessionRow::all(rows)? {
            owners.nodes.extend((row.kind == SessionKind::Gateway).then_some(row.node));
            owners.local = owners.local.or((id == session).then_some(row.node));
        }
        owners.nodes.retain(|node| deps.roles.as_ref().is_none_or(|roles| roles.may_transfer(*node)));
        Ok(owners)
    }

    /// Whether this node owns the bucket. With rendezvous hashing, a node that joins or leaves moves only its own buckets.
    pub fn is_local(&self, name: &str, target: &TargetRow, bucket: BucketId) -> bool {
        let mut work = blake3::Hasher::new();
        work.update(name.as_bytes());
        // Each node enforces a bandwidth limit on its own, so all buckets of a target with a limit go to the same node.
        if target.bandwidth.is_none() {
            work.update(&bucket.to_bytes());
        }
        let owner = self.nodes.iter().max_by_key(|node| *work.clone().update(&node.to_bytes()).finalize().as_bytes());
        owner.is_some_and(|owner| Some(*owner) == self.local)
    }
}
