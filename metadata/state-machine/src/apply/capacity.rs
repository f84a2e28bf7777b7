//! Admission control while metadata drives are full. Every node stores all rows, so while one node reports that it is
//! full, operations that add rows are rejected for the whole cluster. Deletes, garbage collection, repair and
//! membership changes continue.

use cairn_core::NodeId;

use crate::apply::transaction::{Stop, Transaction, unknown};
use crate::batch::RELEASE_0_4_VERSION;
use crate::operation::{BackupChange, IdentityChange, Operation, TargetChange};
use crate::outcome::{Outcome, Rejection};
use crate::rows::cluster::ClusterRow;
use crate::rows::config::BucketConfig;
use crate::rows::identity::EntityId;
use crate::rows::topology::NodeRow;

/// Records a node's own report.
pub(crate) fn report(rows: &mut Transaction<'_>, node: NodeId, full: bool) -> Result<Outcome, Stop> {
    if rows.get::<NodeRow>(&node)?.is_none() {
        return Err(unknown("node"));
    }
    set_full(rows, node, full).map(|()| Outcome::Done)
}

/// Adds a node to the full nodes, or removes it.
pub(crate) fn set_full(rows: &mut Transaction<'_>, node: NodeId, full: bool) -> Result<(), Stop> {
    let cluster = rows.require::<ClusterRow>(&())?;
    let mut nodes = cluster.full_nodes().to_vec();
    match (nodes.binary_search(&node), full) {
        (Err(at), true) => nodes.insert(at, node),
        (Ok(at), false) => drop(nodes.remove(at)),
        _ => return Ok(()),
    }
    rows.put(&(), ClusterRow { full: (!nodes.is_empty()).then_some(nodes), ..(*cluster).clone() })
}

/// Rejects an operation that adds or enlarges rows. Called only while a node is full.
///
/// Stripes are allowed, because repair needs them, and a stripe that receives no extent is dropped when it is finalized.
/// Retention and legal holds are allowed because they protect data and are small. If a lock change adds rows, as it does in a bucket
/// with history, its own code checks the capacity. So does the update of an entity.
pub(crate) fn admit(operation: &Operation, machine_version: u8) -> Result<(), Stop> {
    let adds = match operation {
        Operation::Identity(changes) => changes.iter().any(|change| adds_identity(change, machine_version)),
        // These small settings make a bucket private, which the response to a leak may need.
        Operation::PutBucketConfig { config: BucketConfig::Ownership(_) | BucketConfig::PublicAccess(_), .. } => {
            machine_version < RELEASE_0_4_VERSION
        }
        Operation::CreateBucket { .. }
        | Operation::PutBucketConfig { .. }
        | Operation::PutReplicaMarker(..)
        | Operation::PutObject { .. }
        | Operation::AddManifestPage { .. }
        | Operation::AddSharedPage { .. }
        | Operation::CreateUpload { .. }
        | Operation::PutPart { .. }
        | Operation::AddPartsPage { .. }
        | Operation::CompleteUpload { .. }
        | Operation::RewrapKey(_)
        | Operation::Target(_, TargetChange::Add(_))
        | Operation::Backup(BackupChange::PutFile(..))
        | Operation::SetObjectTags { tags: Some(_), .. }
        | Operation::SetObjectAcl { acl: Some(_), .. } => true,
        _ => false,
    };
    if adds { Err(Rejection::InsufficientCapacity.into()) } else { Ok(()) }
}

fn adds_identity(change: &IdentityChange, machine_version: u8) -> bool {
    match change {
        IdentityChange::Create(..) => true,
        // There are only a few root keys, and the response to a leak needs a new one. A tenant could add 100,000 keys.
        IdentityChange::AddKey { owner, .. } => {
            machine_version >= RELEASE_0_4_VERSION && *owner != EntityId::DEFAULT_ACCOUNT
        }
        _ => false,
    }
}

/// Rejects the operation while a node is full. Operations that only sometimes add a row call it when they do.
pub(crate) fn admit_row(rows: &mut Transaction<'_>) -> Result<(), Stop> {
    match rows.require::<ClusterRow>(&())?.full_nodes() {
        [] => Ok(()),
        _ => Err(Rejection::InsufficientCapacity.into()),
    }
}
