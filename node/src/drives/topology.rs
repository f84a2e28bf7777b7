//! Reconciles the drives registered in the metadata with those found at startup.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::{Pool, RemoteDrive};
use cairn_core::units::GIB;
use cairn_core::{ChunkStore as _, DriveId, Geometry, NodeId};
use cairn_metadata::Client;
use cairn_repair::scan::drive_states;
use cairn_state_machine::operation::{DriveMove, Location, NewDrive};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::topology::{DriveRow, DriveState, NodeRow};
use cairn_state_machine::{Operation, Outcome, Row, RowError};
use cairn_storage_node::{DriveDir, MemberRecord};

use crate::drives::locked::LockedDrives;
use crate::drives::raft_identity::RaftIdentity;
use crate::drives::registry::{DriveRegistry, RegistryError, Selection};
use crate::drives::remembered::{self, Change};
use crate::environment::Environment;

/// How long to wait for the previous owner of a moved drive to show that it still serves it.
const OWNER_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest drive label that the state machine accepts.
pub(crate) const PATH_BYTES_MAX: usize = 512;

/// The drives found could not be recorded in the metadata.
#[derive(Debug, thiserror::Error)]
pub enum TopologyError {
    #[error("cannot register the drive changes: {0}")]
    Rejected(String),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error(transparent)]
    Row(#[from] RowError),
    #[error(transparent)]
    Other(#[from] anyhow::Error),
}

/// A registered drive that is missing, but has not been declared lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingDrive {
    pub drive: DriveId,
    /// The drive's path.
    pub label: String,
    /// Whether the drive's absence counts as a failure. False if the drive holds no chunks, or during a recovery.
    pub is_needed: bool,
}

/// What a standalone server does about the registered drives that it has not found.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DrivePlan {
    /// These are declared lost.
    pub lost: Vec<MissingDrive>,
    /// The server runs without these.
    pub absent: Vec<MissingDrive>,
    /// The start fails if more drives than this are absent, are unusable or cannot be opened.
    pub failing_max: usize,
}

/// Declares drives of a standalone server lost according to `plan`, and registers new ones, unless the log is read-only. Idempotent.
/// Returns messages for the operator.
pub async fn reconcile_standalone(
    client: &Client,
    locked: &LockedDrives,
    registered: &BTreeMap<DriveId, DriveRow>,
    plan: &DrivePlan,
) -> anyhow::Result<Vec<String>> {
    let present: BTreeMap<DriveId, &DriveDir> =
        locked.dirs().iter().map(|dir| (dir.identity().drive, &**dir)).collect();
    let in_state = |state: Option<DriveState>| {
        present.iter().filter(move |(drive, _)| registered.get(drive).map(|row| row.state) == state)
    };
    let mut notices = Vec::new();
    for (drive, dir) in in_state(Some(DriveState::Lost)) {
        notices.push(format!("{} (drive {drive}) was declared lost; it returns to service if it works", label(dir)));
    }
    // A drained drive that is still attached holds nothing that is needed, and receives no writes.
    for (drive, dir) in in_state(Some(DriveState::Removed)) {
        notices.push(format!("{} (drive {drive}) is no longer used: detach it", label(dir)));
    }
    if client.read_only().is_some() {
        return Ok(notices);
    }
    let mut operations = Vec::new();
    for MissingDrive { drive, label, .. } in &plan.lost {
        operations.push(Operation::SetDriveState {
            drive: *drive,
            from: registered[drive].state,
            to: DriveState::Lost,
        });
        notices.push(format!("{label} (drive {drive}) is missing and was declared lost"));
    }
    for MissingDrive { drive, label, .. } in plan.absent.iter().filter(|absent| !absent.is_needed) {
        notices.push(format!("if {label} was detached on purpose, retire it with `cairn drive drain {drive}`"));
    }
    let added: Vec<NewDrive> = in_state(None).map(|(_, dir)| new_drive(dir)).collect();
    notices.extend(added.iter().map(|drive| format!("{} was added as drive {}", drive.label, drive.id)));
    if !added.is_empty() {
        operations.push(Operation::RegisterDrives { node: locked.node(), drives: added });
    }
    for outcome in client.propose(operations).await? {
        if let Outcome::Rejected(rejection) = outcome {
            return Err(TopologyError::Rejected(rejection.to_string()).into());
        }
    }
    Ok(notices)
}

/// Reconciles a cluster node: registers new and moved drives, and reports missing ones. The repair leader decides
/// whether a drive is lost.
pub async fn reconcile_member(
    registry: &dyn DriveRegistry,
    locked: &LockedDrives,
    identity: &RaftIdentity,
    pool: &Arc<Pool>,
) -> Result<Vec<String>, TopologyError> {
    let registered = drive_states(&registry.select(selection(locked)).await?)?;
    let present: BTreeSet<DriveId> = locked.dirs().iter().map(|dir| dir.identity().drive).collect();
    let added: Vec<NewDrive> = locked
        .dirs()
        .iter()
        .filter(|dir| !registered.contains_key(&dir.identity().drive))
        .map(|dir| new_drive(dir))
        .collect();
    let mut notices: Vec<String> =
        added.iter().map(|drive| format!("{} was added as drive {}", drive.label, drive.id)).collect();
    if !added.is_empty() {
        commit(registry, Operation::RegisterDrives { node: locked.node(), drives: added }).await?;
    }
    for dir in locked.moved() {
        notices.push(adopt(registry, locked.node(), dir, &registered, identity, pool).await?);
    }
    let unused = registered.iter().filter(|(drive, row)| row.state == DriveState::Removed && present.contains(drive));
    notices.extend(unused.map(|(drive, row)| format!("{} (drive {drive}) is no longer used", row.label)));
    let missing = registered.iter().filter(|(drive, row)| {
        row.node == locked.node() && row.state != DriveState::Removed && !row.is_former() && !present.contains(drive)
    });
    notices.extend(missing.map(|(drive, row)| format!("{} (drive {drive}) of this node is missing", row.label)));
    Ok(notices)
}

fn selection(locked: &LockedDrives) -> Selection {
    Selection::new(locked.node(), locked.dirs().iter().chain(locked.moved()).map(|dir| dir.identity().drive))
}

async fn commit(registry: &dyn DriveRegistry, operation: Operation) -> Result<(), TopologyError> {
    registry.commit(vec![operation]).await.map_err(|error| match error {
        RegistryError::Rejected(reason) => TopologyError::Rejected(reason),
        unavailable => unavailable.into(),
    })
}

/// Adopts a drive that was moved here from another node; its chunks stay in place. The metadata is updated before the
/// drive, so an interrupted adoption is repeated at the next start.
async fn adopt(
    registry: &dyn DriveRegistry,
    local: NodeId,
    dir: &DriveDir,
    registered: &BTreeMap<DriveId, DriveRow>,
    identity: &RaftIdentity,
    pool: &Arc<Pool>,
) -> Result<String, TopologyError> {
    let (drive, path) = (dir.identity().drive, dir.path().display());
    let operation = match registered.get(&drive) {
        Some(row) if row.node == local => None,
        Some(row) if row.state == DriveState::Removed => {
            return Err(anyhow::anyhow!(
                "{path} holds drive {drive}, which was removed from the cluster and cannot be used again: \
                 start this node without that directory in its list of drives"
            )
            .into());
        }
        Some(row) => {
            let remote = RemoteDrive::new(pool.clone(), row.node, drive);
            let response = tokio::time::timeout(OWNER_PROBE_TIMEOUT, remote.list(None, 1)).await;
            let still_served = response.is_ok_and(|listed| listed.is_ok());
            if still_served {
                let node = row.node;
                return Err(anyhow::anyhow!(
                    "{path} holds drive {drive}, which node {node} serves: one of them is a copy"
                )
                .into());
            }
            Some(Operation::MoveDrive(DriveMove { drive, from: row.node, to: local }))
        }
        None => Some(Operation::RegisterDrives { node: local, drives: vec![new_drive(dir)] }),
    };
    if let Some(operation) = operation {
        commit(registry, operation).await?;
        // Wait until the move is applied locally, so that the drive is not looked up on its old node.
        registry.select(Selection::new(local, [])).await?;
    }
    let previous_node = dir.identity().node;
    if dir.unwritable().is_none() {
        dir.move_to(local, MemberRecord { consent: None, ..identity.record() }).map_err(anyhow::Error::from)?;
    }
    Ok(format!("{path} holds drive {drive} of node {previous_node}: this node now serves its chunks"))
}

pub async fn standard_geometry(client: &Client) -> anyhow::Result<Geometry> {
    let view = client.read().await?;
    let row = ProfileRow::get(&view, &ProfileId::STANDARD)?;
    row.map(|row| row.geometry).ok_or_else(|| anyhow::anyhow!("the cluster has no STANDARD profile"))
}

pub fn new_drive(dir: &DriveDir) -> NewDrive {
    NewDrive { id: dir.identity().drive, weight: weight(dir), label: label(dir) }
}

/// The absolute path of the directory. If it is longer than `PATH_BYTES_MAX`, its beginning is cut off.
pub fn label(dir: &DriveDir) -> String {
    let path = std::path::absolute(dir.path()).unwrap_or_else(|_| dir.path().to_owned());
    let path = path.components().as_path().to_string_lossy();
    path[path.ceil_char_boundary(path.len().saturating_sub(PATH_BYTES_MAX))..].to_owned()
}

/// Stores this node's name, its address and the paths of its drives in the metadata, if they have changed since its last start. They are
/// only names, so a failure is logged and does not stop the start.
pub async fn record_location(
    env: &Environment,
    registry: &dyn DriveRegistry,
    locked: &LockedDrives,
    address: Option<SocketAddr>,
) {
    let record = async {
        let view = registry.select(selection(locked)).await?;
        let (node, address, registered) =
            (locked.node(), address.map(|address| address.to_string()), drive_states(&view)?);
        let paths = locked.dirs().iter().chain(locked.moved()).map(|dir| (dir.identity().drive, label(dir)));
        let has_moved = |(drive, path): &(DriveId, String)| {
            registered.get(drive).is_some_and(|row| row.node == node && row.label != *path)
        };
        let drives: Vec<_> = paths.filter(has_moved).collect();
        let row = NodeRow::get(&view, &node)?;
        let name = env.host.name.clone().filter(|_| address.is_some());
        let is_known = row.is_some_and(|row| row.address == address && row.name == name) && drives.is_empty();
        if !is_known && registry.read_only_reason().is_none() {
            registry.commit(vec![Operation::SetLocation(Location { node, address, drives, name })]).await?;
        }
        anyhow::Ok(retire_unused_paths(env, locked, &registered).await?)
    };
    if let Err(error) = record.await {
        tracing::warn!(%error, "cannot record this node's address and drive paths; the previous ones are shown until the next start");
    }
}

/// Retires the paths in `drives.json` whose drives have moved, are lost or removed, or were never registered.
async fn retire_unused_paths(
    env: &Environment,
    locked: &LockedDrives,
    registered: &BTreeMap<DriveId, DriveRow>,
) -> std::io::Result<()> {
    let open: BTreeMap<DriveId, PathBuf> =
        locked.dirs().iter().chain(locked.moved()).map(|dir| (dir.identity().drive, label(dir).into())).collect();
    let mut in_use = BTreeSet::new();
    for (drive, row) in
        registered.iter().filter(|(_, row)| row.node == locked.node() && row.state != DriveState::Removed)
    {
        let expected = (row.state != DriveState::Lost).then(|| PathBuf::from(&row.label));
        in_use.extend(open.get(drive).cloned().or(expected));
    }
    remembered::record(env.state_dir.as_deref(), locked.node(), open.into_values().collect(), Change::InUse(in_use))
        .await
}

/// The size of the filesystem in GiB, and at least 1. If the size cannot be queried, the weight is 1.
fn weight(dir: &DriveDir) -> u32 {
    let gibibytes = dir.files().space(dir.path()).map_or(1, |space| space.total_bytes / GIB);
    u32::try_from(gibibytes).unwrap_or(u32::MAX).max(1)
}
