//! Drive operations that must run on the owning node: add a drive, start or inspect a scrub, identify the physical disk, measure its space.
//!
//! Any node accepts the requests, and forwards them to the live nodes concerned.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::drive::{
    AddDriveRequest, AddedDrive, ClearedDrive, DriveLocation, DriveReport, DriveReports, DriveRequest, IdentifyRequest,
    Mount, PhysicalDisk, StartScrubRequest,
};
use cairn_admin_api::api::profile::SurvivalChange;
use cairn_admin_api::format::safety;
use cairn_admin_api::{ApiError, Empty, ErrorCode};
use cairn_cluster::Liveness;
use cairn_cluster::service::{Declined, Reply, Request, ServiceError};
use cairn_core::{ChunkStore as _, DriveId, NodeId};
use cairn_jobs::error_chain;
use cairn_metadata::trail::quote;
use cairn_metadata::{Client, MetadataNode};
use cairn_placement::Layout;
use cairn_repair::scan::drive_states;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_storage_node::device;
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use crate::api_error::{AdminError, Result, conflict, invalid, unavailable};
use crate::drives::local::LocalDrives;
use crate::drives::names::Names;
use crate::drives::replacement::{AddDriveError, DriveAdder};
use crate::drives::usage;
use crate::peers::forward::{self, RpcError};
use crate::peers::rpc::{ADD_DRIVE, CLEAR_DRIVE, DRIVE_OPERATION, FIND_UNREAD_DRIVE};
use crate::peers::view::ClusterView;
use crate::status::nodes::NodeDirectory;
use crate::status::{engine, survival};
use crate::trail::record_request;

const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// Long enough to format a drive and commit it.
const ADD_TIMEOUT: Duration = Duration::from_secs(120);

type Owners = (Client, Arc<LocalDrives>, Option<Arc<ClusterView>>);

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum DriveCommand {
    ScrubStatus,
    /// Without a drive, scrubs all of them.
    StartScrub {
        drive: Option<DriveId>,
        bytes_per_second: u64,
    },
    Identify(DriveId),
    Measure,
}

pub(super) async fn add(
    (adder, nodes): (Option<Arc<DriveAdder>>, Arc<NodeDirectory>),
    request: AddDriveRequest,
) -> Result<AddedDrive> {
    if nodes.cluster.is_none() {
        return add_on_its_node(adder, &nodes, request).await;
    }
    let before = Layout::read(&nodes.client.read_stale())?;
    let mut added = add_on_its_node(adder, &nodes, request).await?;
    // The drive has been added, so the request must not fail any more.
    match lowered_survival(&nodes.client, &before).await {
        Ok(notes) => added.notes.extend(notes),
        Err(error) => added.notes.push(format!("cannot check what new data survives: {}", error.0)),
    }
    Ok(added)
}

/// Says what STANDARD survives before and after, if that is now fewer nodes or zones. A node that has become the largest may get more
/// chunks of each stripe.
async fn lowered_survival(client: &Client, before: &Layout) -> Result<Vec<String>> {
    let after = survival::of(&Layout::read(&client.read().await?)?, ProfileId::STANDARD);
    let before = survival::of(before, ProfileId::STANDARD);
    if after.nodes >= before.nodes && after.zones.unwrap_or(usize::MAX) >= before.zones.unwrap_or(0) {
        return Ok(Vec::new());
    }
    Ok(safety::change_lines(&SurvivalChange { class: "STANDARD".to_owned(), before: Some(before), after }))
}

async fn add_on_its_node(
    adder: Option<Arc<DriveAdder>>,
    nodes: &NodeDirectory,
    request: AddDriveRequest,
) -> Result<AddedDrive> {
    if let Some(name) = &request.node {
        let (id, node) = nodes.find(name).await?;
        if let Some(cluster) = nodes.cluster.as_ref().filter(|cluster| cluster.local.node != id) {
            let text = format!("a drive at {} on node {}", quote(&request.path.to_string_lossy()), quote(node.name()));
            record_request(&nodes.client, "AddDrive", text).await;
            return forward::call(&cluster.pool, id, ADD_DRIVE, &request, ADD_TIMEOUT).await.map_err(
                |error| match error {
                    RpcError::Remote(error) => error,
                    error => unavailable(format_args!(
                        "node {} did not confirm the drive ({error}): `cairn drive ls` shows whether it was added",
                        node.name()
                    )),
                },
            );
        }
    }
    add_locally(adder.as_deref(), request).await
}

pub(super) async fn add_locally(adder: Option<&DriveAdder>, request: AddDriveRequest) -> Result<AddedDrive> {
    let adder = adder.ok_or_else(|| {
        conflict("the node stores no chunks: add the role `storage` to its configuration, and restart it")
    })?;
    if !request.path.is_absolute() {
        return Err(invalid("path must be the absolute path of a directory"));
    }
    adder.add(request.replaces.as_deref(), &request.path).await.map_err(|error| match error {
        AddDriveError::Restarting => AdminError(ApiError::new(ErrorCode::Restarting, error)),
        AddDriveError::Unavailable(_) => unavailable(error),
        error => conflict(error_chain(&error)),
    })
}

pub(super) async fn scrub_status(owners: Owners, _: Empty) -> Result<DriveReports> {
    broadcast(owners, DriveCommand::ScrubStatus, None).await
}

/// `turn` allows one scan of the stripes at a time.
pub(super) async fn usage((owners, turn): (Owners, Arc<tokio::sync::Mutex<()>>), _: Empty) -> Result<DriveReports> {
    let _turn = turn.lock().await;
    let contents = usage::count_chunks(&owners.0.read().await?.into_rows_only()).await?;
    let mut reports = broadcast(owners, DriveCommand::Measure, None).await?;
    for report in &mut reports.drives {
        let chunks = report.drive.parse().ok().and_then(|drive| contents.get(&drive));
        if let Some((usage, chunks)) = report.usage.as_mut().zip(chunks) {
            chunks.explain(usage);
        }
    }
    Ok(reports)
}

pub(super) async fn start_scrub(
    owners: Owners,
    StartScrubRequest { bytes_per_second, drive }: StartScrubRequest,
) -> Result<DriveReports> {
    if bytes_per_second == 0 {
        return Err(invalid("bytes_per_second must be greater than zero"));
    }
    let drive = drive.map(|name| find(&owners.0, &name)).transpose()?.map(|(drive, _)| drive);
    broadcast(owners, DriveCommand::StartScrub { drive, bytes_per_second }, None).await
}

pub(super) async fn identify(owners: Owners, request: IdentifyRequest) -> Result<DriveReports> {
    let (drive, node) = find(&owners.0, &request.drive)?;
    broadcast(owners, DriveCommand::Identify(drive), Some(node)).await
}

pub(super) async fn clear(
    ((client, local, cluster), metadata): (Owners, MetadataNode),
    request: DriveRequest,
) -> Result<ClearedDrive> {
    // Do not clear a drive's error counts while a metadata run is damaged: they make the next start check the runs at once.
    if let Some(error) = metadata.unrepairable_run() {
        return Err(conflict(format_args!(
            "the metadata is still damaged: {error}. If you have removed the cause, restart the server"
        )));
    }
    record_request(&client, "ClearDrive", format!("that the errors of drive {} be cleared", quote(&request.drive)))
        .await;
    // A metadata drive has no row in which to look up its node, so it can be cleared only on that node.
    if let Ok(drive) = request.drive.parse::<DriveId>()
        && local.faults().errors().contains_key(&drive)
        && !drive_states(&client.read_stale())?.contains_key(&drive)
    {
        return Ok(ClearedDrive { label: request.drive, reopening: clear_locally(&local, drive).await? });
    }
    let (drive, node) = find(&client, &request.drive)?;
    let reopening = match cluster.filter(|cluster| cluster.local.node != node) {
        None => clear_locally(&local, drive).await?,
        Some(cluster) => {
            forward::call(&cluster.pool, node, CLEAR_DRIVE, &drive, ADD_TIMEOUT).await.map_err(|error| match error {
                RpcError::Remote(error) => error,
                error => unavailable(format_args!(
                    "the drive's node did not confirm the request ({error}): see `cairn drive ls`"
                )),
            })?
        }
    };
    Ok(ClearedDrive { label: Names::read(&client.read_stale())?.drive(drive), reopening })
}

/// Serves the requests of other nodes about the local drives.
pub(super) async fn serve(local: &LocalDrives, request: Request) -> Result<Reply, ServiceError> {
    match request.method {
        CLEAR_DRIVE => forward::reply(&clear_locally(local, forward::decode(&request.head)?).await),
        DRIVE_OPERATION => forward::reply(&Ok(run_locally(local, &forward::decode(&request.head)?).await)),
        FIND_UNREAD_DRIVE => {
            let (drive, path): (DriveId, PathBuf) = forward::decode(&request.head)?;
            forward::reply(&Ok(local.is_attached_but_unread(drive, &path).await))
        }
        _ => Err(Declined::NoMethod.into()),
    }
}

async fn clear_locally(local: &LocalDrives, drive: DriveId) -> Result<bool> {
    local.clear(drive).await.map_err(conflict)
}

fn find(client: &Client, name: &str) -> Result<(DriveId, NodeId)> {
    Ok(Names::read(&client.read_stale())?.find_drive(name, None).map(|(drive, row)| (drive, row.node))?)
}

/// Runs a command on this node and on all other nodes. If `only` is set, no other node but that one is called.
async fn broadcast(
    (client, local, cluster): Owners,
    command: DriveCommand,
    only: Option<NodeId>,
) -> Result<DriveReports> {
    let mut reports = DriveReports { drives: run_locally(&local, &command).await, ..DriveReports::default() };
    let mut replies = Vec::new();
    if let Some(cluster) = cluster.as_deref() {
        let members = cluster.members.borrow().clone();
        let selected = members.0.iter().filter(|(node, _)| only.is_none_or(|only| only == **node));
        let calls = selected.map(|(&node, member)| async move {
            let reply: Result<Vec<DriveReport>> = match member.liveness {
                Liveness::Alive => forward::call(&cluster.pool, node, DRIVE_OPERATION, &command, RPC_TIMEOUT)
                    .await
                    .map_err(unavailable),
                _ if member.is_loading() => Err(unavailable("it is still opening its drives")),
                liveness => Err(unavailable(format!("it is {liveness}"))),
            };
            (node, reply)
        });
        replies = join_all(calls).await;
    }
    let view = client.read_stale();
    let (states, names) = (drive_states(&view)?, Names::read(&view)?);
    for (node, reply) in replies {
        match reply {
            Ok(drives) => reports.drives.extend(drives),
            Err(error) => drop(reports.unreachable.insert(names.node(node), names.replace_ids(&error.to_string()))),
        }
    }
    for report in &mut reports.drives {
        if let Some((drive, row)) = report.drive.parse().ok().and_then(|drive| states.get_key_value(&drive)) {
            (report.label, report.node) = (names.drive(*drive), names.node(row.node));
        }
    }
    reports.drives.sort_by(|a, b| (a.label.len(), &a.label, &a.drive).cmp(&(b.label.len(), &b.label, &b.drive)));
    Ok(reports)
}

/// Runs a command on the local drives. The requesting node fills in the names.
async fn run_locally(local: &LocalDrives, command: &DriveCommand) -> Vec<DriveReport> {
    if matches!(command, DriveCommand::Measure) {
        return usage::measure_all(local).await;
    }
    let mut reports = Vec::new();
    for drive in local.opened() {
        let (id, mut disk) = (drive.drive(), None);
        match *command {
            DriveCommand::ScrubStatus => {}
            DriveCommand::StartScrub { drive: only, bytes_per_second } if only.is_none_or(|only| only == id) => {
                drive.scrub_now(bytes_per_second);
            }
            DriveCommand::Identify(only) if only == id => disk = Some(locate(id, drive.dir().path().to_owned()).await),
            DriveCommand::StartScrub { .. } | DriveCommand::Identify(_) | DriveCommand::Measure => continue,
        }
        let stats = engine::stats(&drive);
        reports.push(DriveReport {
            drive: id.to_string(),
            scrub: stats.scrub,
            live_bytes: stats.live_bytes,
            disk,
            ..DriveReport::default()
        });
    }
    // The disk that an operator looks for is usually one that failed to open.
    if let DriveCommand::Identify(id) = *command
        && reports.is_empty()
        && let Some((_, path)) = local.failed().into_iter().find(|(drive, _)| *drive == id)
    {
        reports.push(DriveReport {
            drive: id.to_string(),
            disk: Some(locate(id, path).await),
            ..DriveReport::default()
        });
    }
    reports
}

/// Runs on a blocking thread, because the disk may hang.
async fn locate(drive: DriveId, directory: PathBuf) -> DriveLocation {
    let path = directory.clone();
    let location = tokio::task::spawn_blocking(move || device::locate(drive, &path)).await;
    let device::DeviceLocation { problem, mount, disks } = location
        .unwrap_or_else(|error| device::DeviceLocation { problem: Some(error.to_string()), ..Default::default() });
    let mount =
        mount.map(|device::Mount { mount_point, filesystem, device, .. }| Mount { mount_point, filesystem, device });
    let disks = disks.into_iter().map(|device::Disk { name, model, serial, bytes, .. }| PhysicalDisk {
        name,
        model,
        serial,
        bytes,
    });
    DriveLocation { directory, problem, mount, disks: disks.collect() }
}
