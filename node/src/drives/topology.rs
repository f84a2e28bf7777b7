//! Reconciles the drives registered in the metadata with those found at startup.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::RemoteDrive;
use cairn_core::units::GIB;
use cairn_core::{ChunkStore as _, DriveId, Geometry, NodeId};
use cairn_metadata::Client;
use cairn_repair::census::drive_states;
use cairn_state_machine::operation::{DriveMove, Location, NewDrive};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState, NodeRow};
use cairn_state_machine::{Operation, Outcome, Row};
use cairn_storage_node::DriveDir;

use crate::drives::locked::Rooms;
use crate::drives::raft_identity::Part;
use cairn_cluster::Pool;
use cairn_oplog::Orders;

/// How long to wait for the previous owner of a moved drive to show that it still serves it.
const ANSWER_PATIENCE: Duration = Duration::from_secs(2);

/// The longest drive label that the state machine accepts.
const PATH_BYTES_MAX: usize = 512;

/// The drives found do not match the metadata.
#[derive(Debug, thiserror::Error)]
pub enum TopologyError {
    /// The drive was declared lost, and its chunks are being rebuilt.
    #[error("{path} holds drive {drive}, which was declared lost and replaced: move it away")]
    Returned { path: String, drive: DriveId },
    /// More drives are missing than the data survives.
    #[error("{} drives are missing, but the data survives the loss of only {most}: {}", missing.len(), missing.join(", "))]
    TooManyMissing { missing: Vec<String>, most: usize },
    /// The state machine refused the change.
    #[error("cannot register the drive changes: {0}")]
    Refused(String),
}

/// What to do about registered drives that are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absent {
    /// Declare them lost.
    WrittenOff,
    /// Run without them until they return or an operator declares them lost.
    GoneWithout,
}

/// A registered drive that is missing but not declared lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Away {
    pub drive: DriveId,
    /// Its path.
    pub label: String,
}

/// The result of the reconciliation.
#[derive(Debug, Default)]
pub struct Changes {
    /// Drives that are missing but not declared lost.
    pub absent: Vec<Away>,
    /// Messages for the operator.
    pub notices: Vec<String>,
}

/// Reconciles a standalone server: declares missing drives lost if the policy says so, and registers new drives.
/// Idempotent.
pub async fn settle(client: &Client, rooms: &Rooms, beginning: &Beginning) -> anyhow::Result<Changes> {
    let view = client.read().await?;
    let known = drive_states(&view)?;
    let geometry = ProfileRow::get(&view, &ProfileId::STANDARD)?.map(|row| row.geometry);
    let mut still_missed = Vec::new();
    for (drive, row) in known.iter().filter(|(_, row)| row.state == DriveState::Lost) {
        if DriveLedgerRow::get(&view, drive)?.is_some_and(|ledger| ledger.chunks > 0) {
            still_missed.push(format!("{} (drive {drive}, lost earlier and not yet rebuilt)", row.label));
        }
    }
    drop(view);
    let here: BTreeMap<DriveId, &DriveDir> = rooms.dirs().iter().map(|dir| (dir.identity().drive, &**dir)).collect();
    let gone = |row: &DriveRow| matches!(row.state, DriveState::Lost | DriveState::Removed);
    let state = |drive: &DriveId| known.get(drive).map(|row| row.state);
    if let Some((&drive, dir)) = here.iter().find(|(drive, _)| state(drive) == Some(DriveState::Lost)) {
        return Err(TopologyError::Returned { path: dir.path().display().to_string(), drive }.into());
    }
    // Drained drives that are still attached. They hold nothing that is needed and receive no writes.
    let unused = here.iter().filter(|(drive, _)| state(drive) == Some(DriveState::Removed));
    let unused = unused.map(|(drive, dir)| format!("{} (drive {drive}) is no longer used: detach it", label(dir)));
    let unused: Vec<String> = unused.collect();
    let fails = |drive: &DriveId| rooms.failing().iter().any(|failing| failing.drive == Some(*drive));
    let mut missing: Vec<(DriveId, &DriveRow)> = known
        .iter()
        .filter(|(drive, row)| row.node == rooms.node() && !gone(row) && !here.contains_key(drive) && !fails(drive))
        .map(|(&drive, row)| (drive, row))
        .collect();
    let most = geometry.map_or(0, Geometry::m);
    // Lost drives that are still being rebuilt count too. Declaring more drives lost than the data survives would
    // discard data that the missing drives still hold.
    let failing = known.keys().filter(|drive| fails(drive)).count();
    let too_many = missing.len() + still_missed.len() + failing > most && !beginning.orders.accept_loss;
    if !missing.is_empty() && too_many {
        let missing = missing.iter().map(|(_, row)| row.label.clone()).chain(still_missed).collect();
        return Err(TopologyError::TooManyMissing { missing, most }.into());
    }
    let mut absent = Vec::new();
    let away = |(drive, row): (DriveId, &DriveRow)| Away { drive, label: row.label.clone() };
    if client.covered().is_some() {
        // The log is read-only, so run without the missing drives and leave new ones unregistered.
        return Ok(Changes { absent: missing.into_iter().map(away).collect(), notices: unused });
    }
    if beginning.absent == Absent::GoneWithout {
        let (lost, gone): (Vec<_>, Vec<_>) =
            missing.into_iter().partition(|(drive, _)| beginning.orders.given_up.contains(drive));
        missing = lost;
        absent.extend(gone.into_iter().map(away));
    } else if rooms.failing().iter().any(|failing| failing.drive.is_none()) {
        // A drive whose identity is unreadable may be any of the missing ones, so none of them is declared lost.
        missing.clear();
    }
    let mut operations: Vec<Operation> = missing
        .iter()
        .map(|(drive, row)| Operation::SetDriveState { drive: *drive, from: row.state, to: DriveState::Lost })
        .collect();
    let fresh: Vec<&DriveDir> =
        here.iter().filter(|(drive, _)| !known.contains_key(drive)).map(|(_, dir)| *dir).collect();
    if !fresh.is_empty() {
        operations.push(Operation::RegisterDrives {
            node: rooms.node(),
            drives: fresh.iter().map(|dir| new_drive(dir)).collect(),
        });
    }
    for outcome in client.propose(operations).await? {
        if let Outcome::Refused(refusal) = outcome {
            return Err(TopologyError::Refused(refusal.to_string()).into());
        }
    }
    let mut changes = Changes { absent, notices: unused };
    for (drive, row) in &missing {
        changes.notices.push(format!("{} (drive {drive}) is missing and was declared lost", row.label));
    }
    for dir in fresh {
        changes.notices.push(format!("{} was added as drive {}", label(dir), dir.identity().drive));
    }
    Ok(changes)
}

/// Reconciles a cluster node: registers new and moved drives, and reports missing ones. The repair coordinator decides
/// whether a drive is lost.
pub async fn agree(client: &Client, rooms: &Rooms, part: &Part, pool: &Arc<Pool>) -> anyhow::Result<Vec<String>> {
    let view = client.read().await?;
    let known = drive_states(&view)?;
    drop(view);
    let here: BTreeSet<DriveId> = rooms.dirs().iter().map(|dir| dir.identity().drive).collect();
    let fresh: Vec<NewDrive> = rooms
        .dirs()
        .iter()
        .filter(|dir| !known.contains_key(&dir.identity().drive))
        .map(|dir| new_drive(dir))
        .collect();
    let mut notices: Vec<String> =
        fresh.iter().map(|drive| format!("{} was added as drive {}", drive.label, drive.id)).collect();
    if !fresh.is_empty() {
        let register = Operation::RegisterDrives { node: rooms.node(), drives: fresh };
        for outcome in client.propose(vec![register]).await? {
            if let Outcome::Refused(refusal) = outcome {
                return Err(TopologyError::Refused(refusal.to_string()).into());
            }
        }
    }
    for dir in rooms.moved() {
        notices.push(take_over(client, rooms.node(), dir, &known, part, pool).await?);
    }
    let unused = known.iter().filter(|(drive, row)| row.state == DriveState::Removed && here.contains(drive));
    notices.extend(unused.map(|(drive, row)| format!("{} (drive {drive}) is no longer used", row.label)));
    let missing = known
        .iter()
        .filter(|(drive, row)| row.node == rooms.node() && row.state != DriveState::Removed && !here.contains(drive));
    notices.extend(missing.map(|(drive, row)| format!("{} (drive {drive}) of this node is missing", row.label)));
    Ok(notices)
}

/// Adopts a drive that was moved here from another node; its chunks stay in place. The metadata is updated before the
/// drive, so an interrupted adoption is repeated at the next start.
async fn take_over(
    client: &Client,
    me: NodeId,
    dir: &DriveDir,
    known: &BTreeMap<DriveId, DriveRow>,
    part: &Part,
    pool: &Arc<Pool>,
) -> anyhow::Result<String> {
    let (drive, path) = (dir.identity().drive, dir.path().display());
    let operation = match known.get(&drive) {
        Some(row) if row.node == me => None,
        Some(row) => {
            let there = RemoteDrive::new(pool.clone(), row.node, drive);
            let answer = tokio::time::timeout(ANSWER_PATIENCE, there.list(None, 1)).await;
            let twice = answer.is_ok_and(|listed| listed.is_ok());
            anyhow::ensure!(
                !twice,
                "{path} holds drive {drive}, which node {} serves: one of them is a copy",
                row.node
            );
            Some(Operation::MoveDrive(DriveMove { drive, from: row.node, to: me }))
        }
        None => Some(Operation::RegisterDrives { node: me, drives: vec![new_drive(dir)] }),
    };
    if let Some(operation) = operation {
        for outcome in client.propose(vec![operation]).await? {
            if let Outcome::Refused(refusal) = outcome {
                return Err(TopologyError::Refused(refusal.to_string()).into());
            }
        }
        // Wait until the move is applied locally, so that the drive is not looked up on its old node.
        drop(client.read().await?);
    }
    let before = dir.identity().node;
    dir.move_to(me, part.enlistment())?;
    Ok(format!("{path} holds drive {drive} of node {before}: this node now serves its chunks"))
}

/// The geometry of the STANDARD profile.
pub async fn standard(client: &Client) -> anyhow::Result<Geometry> {
    let view = client.read().await?;
    let row = ProfileRow::get(&view, &ProfileId::STANDARD)?;
    row.map(|row| row.geometry).ok_or_else(|| anyhow::anyhow!("the cluster has no STANDARD profile"))
}

/// The description with which a drive is registered.
pub fn new_drive(dir: &DriveDir) -> NewDrive {
    NewDrive { id: dir.identity().drive, weight: weight(dir), label: label(dir) }
}

/// The absolute path of the directory; its end, if the metadata cannot store all of it.
pub fn label(dir: &DriveDir) -> String {
    let path = std::path::absolute(dir.path()).unwrap_or_else(|_| dir.path().to_owned());
    let path = path.components().as_path().to_string_lossy();
    path[path.ceil_char_boundary(path.len().saturating_sub(PATH_BYTES_MAX))..].to_owned()
}

/// Stores this node's address and the paths of its drives in the metadata, if they have changed since its last start. They are
/// only names, so a failure is logged and does not stop the start.
pub async fn record_location(client: &Client, rooms: &Rooms, address: Option<SocketAddr>) {
    let record = async {
        let view = client.read_stale();
        let (node, address, known) = (rooms.node(), address.map(|address| address.to_string()), drive_states(&view)?);
        let paths = rooms.dirs().iter().chain(rooms.moved()).map(|dir| (dir.identity().drive, label(dir)));
        let has_moved = |(drive, path): &(DriveId, String)| {
            known.get(drive).is_some_and(|row| row.node == node && row.label != *path)
        };
        let drives: Vec<_> = paths.filter(has_moved).collect();
        let unchanged = drives.is_empty() && NodeRow::get(&view, &node)?.is_some_and(|row| row.address == address);
        drop(view);
        if unchanged || client.covered().is_some() {
            return Ok(());
        }
        match client.propose(vec![Operation::SetLocation(Location { node, address, drives })]).await?.pop() {
            Some(Outcome::Refused(refusal)) => Err(anyhow::anyhow!("{refusal}")),
            _ => Ok(()),
        }
    };
    if let Err(error) = record.await {
        tracing::warn!(%error, "cannot record this node's address and drive paths; the previous ones are shown until the next start");
    }
}

/// The size of the filesystem in GiB, and at least 1. If the size cannot be queried, the weight is 1.
fn weight(dir: &DriveDir) -> u32 {
    let gibibytes = dir.files().space(dir.path()).map_or(1, |space| space.total_bytes / GIB);
    u32::try_from(gibibytes).unwrap_or(u32::MAX).max(1)
}

/// How a standalone server treats its drives at startup.
#[derive(Debug, Clone)]
pub struct Beginning {
    /// Whether the cluster exists. If so, an empty log means that it was lost.
    pub formed: bool,
    pub absent: Absent,
    /// The operator's instructions about permanently lost drives.
    pub orders: Orders,
}
