//! Drive registration and states, and checkpoint reports of voters.
//!
//! ```text
//! (unknown) --RegisterDrives--> Active <----> Draining
//!                                ^  |            |  \
//!                                |  |            |   \-- holds no chunk --> Removed
//!                                |  v            v                            ^
//!                                Lost <----------+-------- holds no chunk ----/
//! ```
//!
//! A lost drive can become active again, so that wrongly declaring intact drives lost does not destroy their data. Its
//! chunks that were rebuilt elsewhere or collected in the meantime are orphans, and the reconciliation scan condemns
//! them.
//!
//! `Removed` is final. It cannot be reached directly from `Active`, so a drive has stopped accepting new chunks before it is
//! removed.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use cairn_core::{DriveId, FailureDomain, Geometry, LogIndex, NodeId};

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::batch::RELEASE_0_5_VERSION;
use crate::operation::{DriveMove, Location, NewDrive};
use crate::outcome::{Outcome, Rejection};
use crate::row::{Row, Table};
use crate::rows::cluster::ClusterRow;
use crate::rows::profile::{ProfileId, ProfileRow, shape_of};
use crate::rows::topology::{DriveLedgerRow, DriveRow, DriveState, NodeDriveRow, NodeRow, VoterRow};

/// The maximum number of drives in one operation, and the most that are counted when STANDARD is adapted.
pub(crate) const DRIVES_MAX: usize = 1024;

/// The limit for zone names, drive labels and addresses.
pub(crate) const NAME_BYTES_MAX: usize = 512;

/// Adds active, empty drives. A drive that is already active on the same node is skipped.
pub(crate) fn add_drives(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    node: NodeId,
    drives: &[NewDrive],
) -> Result<(), Stop> {
    let ids: BTreeSet<DriveId> = drives.iter().map(|drive| drive.id).collect();
    if ids.len() != drives.len() || drives.len() > DRIVES_MAX {
        return Err(malformed("duplicate drive or too many drives"));
    }
    for drive in drives {
        if drive.weight == 0 || drive.label.len() > NAME_BYTES_MAX {
            return Err(malformed("a drive has zero weight or its label is too long"));
        }
        match rows.get::<DriveRow>(&drive.id)? {
            Some(row) if row.node == node && row.state == DriveState::Active => continue,
            Some(_) => return Err(Rejection::Conflict.into()),
            None => {}
        }
        let row = DriveRow {
            node,
            weight: drive.weight,
            state: DriveState::Active,
            since: context.index,
            changed: context.time,
            label: drive.label.clone(),
            class: None,
        };
        rows.put(&drive.id, row)?;
        rows.put(&drive.id, DriveLedgerRow::default())?;
        rows.put(&(node, drive.id), NodeDriveRow {})?;
    }
    Ok(())
}

pub(crate) fn register_drives(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    node: NodeId,
    drives: &[NewDrive],
) -> Result<Outcome, Stop> {
    if rows.get::<NodeRow>(&node)?.is_none() {
        return Err(unknown("node"));
    }
    adapting_standard(rows, context, |rows| add_drives(rows, context, node, drives))?;
    Ok(Outcome::Done)
}

/// Runs `change`, which adds drives or changes a zone. Then gives STANDARD the new default, if it has had the old default and no
/// bucket was ever created.
pub(crate) fn adapting_standard(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    change: impl FnOnce(&mut Transaction<'_>) -> Result<(), Stop>,
) -> Result<(), Stop> {
    if rows.require::<ClusterRow>(&())?.buckets_created > 0 {
        return change(rows);
    }
    let profile = rows.require::<ProfileRow>(&ProfileId::STANDARD)?;
    let is_default = (profile.geometry, profile.domain) == default_standard(rows, context)?;
    change(rows)?;
    if is_default {
        let (geometry, domain) = default_standard(rows, context)?;
        rows.put(&ProfileId::STANDARD, ProfileRow { geometry, domain, ..(*profile).clone() })?;
    }
    Ok(())
}

/// The default geometry and failure domain for the active drives. Before version 14, only their number counts.
fn default_standard(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
) -> Result<(Geometry, Option<FailureDomain>), Stop> {
    let drives = drive_rows(rows)?;
    let active = drives.iter().map(|row| &**row).filter(|row| row.state == DriveState::Active);
    if context.machine_version < RELEASE_0_5_VERSION {
        return Ok((Geometry::standard_for(active.count()), None));
    }
    let default = shape_of(&zones(rows)?, active).default_scheme();
    Ok((default.geometry, Some(default.domain)))
}

/// The zone of each node.
pub(crate) fn zones(rows: &mut Transaction<'_>) -> Result<BTreeMap<NodeId, String>, Stop> {
    let mut zones = BTreeMap::new();
    for (key, row) in rows.first::<NodeRow>(&[Table::Node as u8], DRIVES_MAX)? {
        zones.insert(NodeRow::parse_key(&key)?, row.zone.clone());
    }
    Ok(zones)
}

/// The rows of the drives. Drive ids are random, so in a cluster with more than [`DRIVES_MAX`] these are a sample of every node.
pub(crate) fn drive_rows(rows: &mut Transaction<'_>) -> Result<Vec<Rc<DriveRow>>, Stop> {
    Ok(rows.first::<DriveRow>(&[Table::Drive as u8], DRIVES_MAX)?.into_iter().map(|(_, row)| row).collect())
}

pub(crate) fn set_drive_state(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    drive: DriveId,
    from: DriveState,
    to: DriveState,
) -> Result<Outcome, Stop> {
    use DriveState::{Active, Draining, Lost, Removed};
    let key = DriveRow::key(&drive);
    let row = rows.get_at::<DriveRow>(&key)?.ok_or_else(|| unknown("drive"))?;
    if row.state != from {
        return Err(Rejection::Conflict.into());
    }
    match (from, to) {
        (Active, Draining | Lost) | (Draining, Active | Lost) | (Lost, Active) => {}
        (Draining | Lost, Removed) => {
            let DriveLedgerRow { chunks, abandoned, .. } = *rows.require::<DriveLedgerRow>(&drive)?;
            if chunks > 0 && abandoned.is_none() {
                return Err(Rejection::DriveInUse { chunks }.into());
            }
            rows.remove::<NodeDriveRow>(&(row.node, drive))?;
        }
        _ => return Err(malformed("this drive state transition is not allowed")),
    }
    rows.put_at(&key, DriveRow { state: to, since: context.index, changed: context.time, ..(*row).clone() })?;
    Ok(Outcome::Done)
}

pub(crate) fn abandon_drive(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    drive: DriveId,
    since: LogIndex,
) -> Result<Outcome, Stop> {
    let row = rows.get::<DriveRow>(&drive)?.ok_or_else(|| unknown("drive"))?;
    if row.since != since {
        return Err(Rejection::Conflict.into());
    }
    let ledger = *rows.require::<DriveLedgerRow>(&drive)?;
    rows.put(&drive, DriveLedgerRow { abandoned: Some(context.index), ..ledger })?;
    set_drive_state(rows, context, drive, row.state, DriveState::Removed)
}

/// Changes only the drive's node. Its ledger and the stripes on it are unaffected.
pub(crate) fn move_drive(
    rows: &mut Transaction<'_>,
    DriveMove { drive, from, to }: DriveMove,
) -> Result<Outcome, Stop> {
    if rows.get::<NodeRow>(&to)?.is_none() {
        return Err(unknown("node"));
    }
    let key = DriveRow::key(&drive);
    let row = rows.get_at::<DriveRow>(&key)?.ok_or_else(|| unknown("drive"))?;
    if row.node != from || row.state == DriveState::Removed {
        return Err(Rejection::Conflict.into());
    }
    rows.put_at(&key, DriveRow { node: to, ..(*row).clone() })?;
    rows.remove::<NodeDriveRow>(&(from, drive))?;
    rows.put(&(to, drive), NodeDriveRow {})?;
    Ok(Outcome::Done)
}

/// Updates a node's address and name, and the paths of its drives. Placement and repair depend on none of these.
pub(crate) fn set_location(
    rows: &mut Transaction<'_>,
    Location { node, address, drives, name }: &Location,
) -> Result<Outcome, Stop> {
    let mut names = address.iter().chain(name).chain(drives.iter().map(|(_, path)| path));
    if drives.len() > DRIVES_MAX || names.any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(malformed("too many drives, or an address or path that is too long"));
    }
    let row = rows.get::<NodeRow>(node)?.ok_or_else(|| unknown("node"))?;
    rows.put(node, NodeRow { address: address.clone(), name: name.clone(), ..(*row).clone() })?;
    for (drive, path) in drives {
        let row = rows.get::<DriveRow>(drive)?.ok_or_else(|| unknown("drive"))?;
        if row.node != *node {
            return Err(Rejection::Conflict.into());
        }
        rows.put(drive, DriveRow { label: path.clone(), ..(*row).clone() })?;
    }
    Ok(Outcome::Done)
}

pub(crate) const NO_CHECKPOINT: VoterRow = VoterRow { checkpoint_index: LogIndex(0), node: None };

pub(crate) fn report_checkpoint(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    voter: u64,
    index: LogIndex,
) -> Result<Outcome, Stop> {
    if index >= context.index {
        return Err(malformed("the checkpoint index is ahead of the log"));
    }
    let nodes = rows.all::<NodeRow>(&[Table::Node as u8])?;
    if !nodes.iter().any(|(_, node)| node.voter == Some(voter)) {
        return Err(unknown("voter"));
    }
    let known = rows.get::<VoterRow>(&voter)?.map_or(NO_CHECKPOINT, |row| *row);
    rows.put(&voter, VoterRow { checkpoint_index: known.checkpoint_index.max(index), ..known })?;
    Ok(Outcome::Done)
}
