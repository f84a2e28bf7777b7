//! Reconciles the drives registered in the metadata with those found at startup.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::RemoteDrive;
use cairn_core::units::GIB;
use cairn_core::{ChunkStore as _, DriveId, EpochId, Geometry, NodeId};
use cairn_metadata::Client;
use cairn_repair::scan::{drive_states, stripes_needing};
use cairn_state_machine::operation::{DriveMove, Location, NewDrive};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState, NodeRow};
use cairn_state_machine::{Operation, Outcome, Row};
use cairn_storage_node::{DriveDir, MemberRecord};

use crate::drives::locked::LockedDrives;
use crate::drives::raft_identity::RaftIdentity;
use crate::drives::registry::{DriveRegistry, RegistryError, Selection};
use crate::drives::remembered::{self, Change};
use crate::environment::Environment;
use cairn_cluster::Pool;
use cairn_oplog::RecoveryDirectives;

/// How long to wait for the previous owner of a moved drive to show that it still serves it.
const OWNER_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest drive label that the state machine accepts.
pub(crate) const PATH_BYTES_MAX: usize = 512;

/// The drives found do not match the metadata.
#[derive(Debug, thiserror::Error)]
pub enum TopologyError {
    #[error("{} drives are missing, but the data survives the loss of only {tolerated}: {}. If they are permanently lost, see \"Too many disks are missing\" in docs/how-to/one-machine.md", missing.len(), missing.join(", "))]
    TooManyMissing { missing: Vec<String>, tolerated: usize },
    #[error("cannot register the drive changes: {0}")]
    Rejected(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissingDrivePolicy {
    DeclareLost,
    /// Run without them until they return, or repair or an operator declares them lost.
    Skip,
}

/// A registered drive that is missing but not declared lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingDrive {
    pub drive: DriveId,
    /// Its path.
    pub label: String,
    /// Whether it counts as a failure. It does not if it holds no chunks, or during a recovery.
    pub is_needed: bool,
}

#[derive(Debug, Default)]
pub struct Changes {
    /// Drives that are missing but not declared lost.
    pub absent: Vec<MissingDrive>,
    /// The number of attached drives that are lost or removed, and hold no data. A failure to open them does not matter.
    pub unneeded: usize,
    /// The number of other drives that may be missing or unusable, according to the rows.
    pub tolerated: usize,
    pub notices: Vec<String>,
}

/// Reconciles a standalone server: declares missing drives lost if the policy says so, and registers new drives.
/// Idempotent. The `dispensable` drives have failed, and do not count against the tolerance.
pub async fn reconcile_standalone(
    client: &Client,
    locked: &LockedDrives,
    policy: &StartPolicy,
    dispensable: &BTreeSet<DriveId>,
) -> anyhow::Result<Changes> {
    let view = client.read().await?;
    let registered = drive_states(&view)?;
    let geometry = ProfileRow::get(&view, &ProfileId::STANDARD)?.map(|row| row.geometry);
    let is_recovering = RecoveryRow::unfinished(&view)?.is_some();
    let present: BTreeMap<DriveId, &DriveDir> =
        locked.dirs().iter().map(|dir| (dir.identity().drive, &**dir)).collect();
    let (mut rebuilding, mut empty) = (Vec::new(), BTreeSet::new());
    for (drive, row) in &registered {
        if DriveLedgerRow::get(&view, drive)?.is_none_or(|ledger| ledger.chunks == 0) {
            empty.insert(*drive);
        } else if row.state == DriveState::Lost && !row.is_former() && !present.contains_key(drive) {
            rebuilding.push(format!("{} (drive {drive}, lost earlier and not yet rebuilt)", row.label));
        }
    }
    drop(view);
    let gone = |row: &DriveRow| matches!(row.state, DriveState::Lost | DriveState::Removed);
    let state = |drive: &DriveId| registered.get(drive).map(|row| row.state);
    let returned = present.iter().filter(|(drive, _)| state(drive) == Some(DriveState::Lost));
    let returned = returned.map(|(drive, dir)| {
        format!("{} (drive {drive}) was declared lost; it returns to service if it works", label(dir))
    });
    // Drained drives that are still attached. They hold nothing that is needed and receive no writes.
    let unused = present.iter().filter(|(drive, _)| state(drive) == Some(DriveState::Removed));
    let unused = unused.map(|(drive, dir)| format!("{} (drive {drive}) is no longer used: detach it", label(dir)));
    let notices: Vec<String> = returned.chain(unused).collect();
    let is_unusable = |drive: &DriveId| locked.unusable().iter().any(|failing| failing.drive == Some(*drive));
    let is_writable = client.read_only().is_none();
    let mut missing: Vec<(DriveId, &DriveRow)> = registered
        .iter()
        .filter(|(drive, row)| {
            row.node == locked.node()
                && !gone(row)
                && !present.contains_key(drive)
                && (!is_unusable(drive) || (is_writable && dispensable.contains(drive)))
        })
        .map(|(&drive, row)| (drive, row))
        .collect();
    let mut tolerated = geometry.map_or(0, Geometry::tolerance);
    // Lost drives that are still being rebuilt count too. Declaring more drives lost than the data survives would
    // discard data that the missing drives still hold.
    let failing = registered.iter().filter(|(drive, row)| !gone(row) && is_unusable(drive)).count();
    let is_attached = |drive: &DriveId| present.contains_key(drive) || is_unusable(drive);
    let unneeded = empty.iter().filter(|drive| gone(&registered[drive]) && is_attached(drive)).count()
        + dispensable.iter().filter(|drive| is_unusable(drive)).count();
    // Recovered rows may name any number of drives that were drained and detached later. Adoption finds their data, so they
    // do not prevent the start.
    let counts = |drive: &DriveId| {
        !empty.contains(drive)
            && !dispensable.contains(drive)
            && (!is_recovering || policy.directives.declared_lost.contains(drive))
    };
    let needed: Vec<_> = missing.iter().filter(|(drive, _)| counts(drive)).collect();
    let too_many = needed.len() + rebuilding.len() + failing > tolerated && !policy.directives.accept_loss;
    if !needed.is_empty() && too_many {
        // The stripes on these drives may have more parity than STANDARD, or be in different drive classes.
        let failed: BTreeSet<DriveId> = needed.iter().map(|(drive, _)| *drive).collect();
        let view = client.read().await?;
        if policy.missing_drives == MissingDrivePolicy::DeclareLost
            || stripes_needing(&view, &failed, |drive| locked.has(drive))? > 0
        {
            let missing = needed.iter().map(|(_, row)| row.label.clone()).chain(rebuilding).collect();
            return Err(TopologyError::TooManyMissing { missing, tolerated }.into());
        }
        tolerated = needed.len() + failing;
    }
    let mut absent = Vec::new();
    let missing_drive = |(drive, row): (DriveId, &DriveRow)| MissingDrive {
        drive,
        label: row.label.clone(),
        is_needed: counts(&drive),
    };
    if !is_writable {
        // The log is read-only, so run without the missing drives and leave new ones unregistered.
        return Ok(Changes { absent: missing.into_iter().map(missing_drive).collect(), unneeded, tolerated, notices });
    }
    if policy.missing_drives == MissingDrivePolicy::Skip || is_recovering {
        let (lost, gone): (Vec<_>, Vec<_>) = missing
            .into_iter()
            .partition(|(drive, _)| policy.directives.declared_lost.contains(drive) || dispensable.contains(drive));
        missing = lost;
        absent.extend(gone.into_iter().map(missing_drive));
    } else if locked.unusable().iter().any(|failing| failing.drive.is_none()) {
        // A drive whose identity is unreadable may be any of the missing ones, so none of them is declared lost.
        missing.retain(|(drive, _)| dispensable.contains(drive));
    }
    let mut operations: Vec<Operation> = missing
        .iter()
        .map(|(drive, row)| Operation::SetDriveState { drive: *drive, from: row.state, to: DriveState::Lost })
        .collect();
    let added: Vec<&DriveDir> =
        present.iter().filter(|(drive, _)| !registered.contains_key(drive)).map(|(_, dir)| *dir).collect();
    if !added.is_empty() {
        operations.push(Operation::RegisterDrives {
            node: locked.node(),
            drives: added.iter().map(|dir| new_drive(dir)).collect(),
        });
    }
    for outcome in client.propose(operations).await? {
        if let Outcome::Rejected(rejection) = outcome {
            return Err(TopologyError::Rejected(rejection.to_string()).into());
        }
    }
    let mut changes = Changes { absent, unneeded, tolerated, notices };
    for (drive, row) in &missing {
        changes.notices.push(format!("{} (drive {drive}) is missing and was declared lost", row.label));
    }
    for MissingDrive { drive, label, .. } in changes.absent.iter().filter(|absent| !absent.is_needed) {
        changes.notices.push(format!("if {label} was detached on purpose, retire it with `cairn drive drain {drive}`"));
    }
    for dir in added {
        changes.notices.push(format!("{} was added as drive {}", label(dir), dir.identity().drive));
    }
    Ok(changes)
}

/// Reconciles a cluster node: registers new and moved drives, and reports missing ones. The repair leader decides
/// whether a drive is lost.
pub async fn reconcile_member(
    registry: &dyn DriveRegistry,
    locked: &LockedDrives,
    identity: &RaftIdentity,
    pool: &Arc<Pool>,
) -> anyhow::Result<Vec<String>> {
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

async fn commit(registry: &dyn DriveRegistry, operation: Operation) -> anyhow::Result<()> {
    registry.commit(vec![operation]).await.map_err(|error| match error {
        RegistryError::Rejected(reason) => TopologyError::Rejected(reason).into(),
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
) -> anyhow::Result<String> {
    let (drive, path) = (dir.identity().drive, dir.path().display());
    let operation = match registered.get(&drive) {
        Some(row) if row.node == local => None,
        Some(row) => {
            let remote = RemoteDrive::new(pool.clone(), row.node, drive);
            let response = tokio::time::timeout(OWNER_PROBE_TIMEOUT, remote.list(None, 1)).await;
            let still_served = response.is_ok_and(|listed| listed.is_ok());
            anyhow::ensure!(
                !still_served,
                "{path} holds drive {drive}, which node {} serves: one of them is a copy",
                row.node
            );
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
    dir.move_to(local, MemberRecord { consent: None, ..identity.record() })?;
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

/// The absolute path of the directory; its end, if the metadata cannot store all of it.
pub fn label(dir: &DriveDir) -> String {
    let path = std::path::absolute(dir.path()).unwrap_or_else(|_| dir.path().to_owned());
    let path = path.components().as_path().to_string_lossy();
    path[path.ceil_char_boundary(path.len().saturating_sub(PATH_BYTES_MAX))..].to_owned()
}

/// Stores this node's address and the paths of its drives in the metadata, if they have changed since its last start. They are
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
        let unchanged = drives.is_empty() && NodeRow::get(&view, &node)?.is_some_and(|row| row.address == address);
        if !unchanged && registry.read_only_reason().is_none() {
            registry.commit(vec![Operation::SetLocation(Location { node, address, drives })]).await?;
        }
        anyhow::Ok(retire_unused_paths(env, locked, &registered).await?)
    };
    if let Err(error) = record.await {
        tracing::warn!(%error, "cannot record this node's address and drive paths; the previous ones are shown until the next start");
    }
}

/// Stops expecting drives at remembered paths if they have moved, were given up, or were never registered.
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

/// How a standalone server treats its drives at startup.
#[derive(Debug, Clone)]
pub struct StartPolicy {
    /// Whether the cluster exists. If so, an empty log means that it was lost.
    pub bootstrapped: bool,
    pub missing_drives: MissingDrivePolicy,
    /// The operator's instructions about permanently lost drives.
    pub directives: RecoveryDirectives,
    /// The highest supported state machine version. Only upgrade tests lower it.
    pub state_machine_version: u8,
    pub previous_run: PreviousRun,
}

impl StartPolicy {
    pub fn for_dev(bootstrapped: bool, previous_run: PreviousRun) -> Self {
        Self {
            bootstrapped,
            missing_drives: MissingDrivePolicy::DeclareLost,
            directives: RecoveryDirectives::default(),
            state_machine_version: cairn_state_machine::STATE_MACHINE_VERSION,
            previous_run,
        }
    }
}

/// What the process knows from before an in-process restart.
#[derive(Debug, Clone, Default)]
pub struct PreviousRun {
    /// The last epoch of the log in which it wrote. Drives that have it are current.
    pub epoch: Option<EpochId>,
    /// The missing drives, if an operator is replacing one of them.
    pub given_up: BTreeSet<DriveId>,
}
