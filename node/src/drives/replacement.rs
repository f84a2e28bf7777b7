//! Adds or replaces a drive while the process runs.
//!
//! ```text
//! empty directory -> format -> open -> metadata: register it, declare the old drive lost -> it stores chunks
//!                                                                                        -> the log moves to it
//! ```
//!
//! A crash in between leaves a formatted drive that is not registered. The next start that lists it registers it.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_admin_api::api::drive::AddedDrive;
use cairn_core::{ClusterId, DriveId, Drives, Geometry, NodeId};
use cairn_metadata::Client;
use cairn_repair::census::drive_states;
use cairn_repair::damage::Damage;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveState};
use cairn_state_machine::{Operation, Outcome};
use cairn_storage_node::{DirError, Drive, DriveDir, Enlistment, FailedDrive, Formation, Identity, Inspect, OpenError};

use crate::drives::local::{OwnDrives, options};
use crate::drives::locked::Rooms;
use crate::drives::log_drives::LogDrives;
use crate::drives::names::{FindDriveError, Names};
use crate::drives::topology::{label, new_drive};
use crate::environment::Parts;

/// A drive was not added. Nothing was changed unless the variant says so.
#[derive(Debug, thiserror::Error)]
pub enum TakeInError {
    /// The name of the old drive does not identify one drive of this machine.
    #[error("on this machine, {0}")]
    Find(FindDriveError),
    /// The old drive is healthy and may hold the only copy of some data.
    #[error(
        "{0} is healthy and accepts writes, so it cannot be replaced: use `cairn drive add` and `cairn drive drain`"
    )]
    Well(String),
    /// Declaring another drive lost could discard data that unreachable drives still hold.
    #[error(
        "{lost} drives would be lost and not yet rebuilt, but the data survives the loss of only {most}: \
         wait for repair, or restore a drive"
    )]
    TooManyLost { lost: usize, most: usize },
    /// The directory does not exist, possibly because its disk is not mounted.
    #[error("{0} does not exist: mount the new disk first")]
    NotThere(PathBuf),
    /// The directory cannot be formatted.
    #[error(transparent)]
    Dir(#[from] DirError),
    /// The directory was formatted but cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The state machine refused the drive. The directory stays formatted: empty it, or restart with it.
    #[error("the drive was refused: {0}")]
    Refused(String),
    /// The outcome is unknown. `cairn drive ls` shows whether the drive was added.
    #[error("the metadata is unavailable: {0}")]
    Unavailable(String),
}

/// Adds and replaces the drives of this node.
#[derive(Debug)]
pub struct Newcomers {
    parts: Parts,
    cluster: ClusterId,
    node: NodeId,
    client: Client,
    own: Arc<OwnDrives>,
    drives: Arc<Drives>,
    /// The member record to store on each new drive. `None` on a standalone server.
    enlistment: Option<Enlistment>,
    damage: Arc<Damage>,
    log_drives: Arc<LogDrives>,
    /// Serializes replacements, because each one counts the lost drives before it declares another one lost.
    turn: tokio::sync::Mutex<()>,
}

impl Newcomers {
    pub fn new(
        parts: &Parts,
        rooms: &Rooms,
        client: Client,
        (own, drives): (Arc<OwnDrives>, Arc<Drives>),
        enlistment: Option<Enlistment>,
        damage: Arc<Damage>,
        log_drives: Arc<LogDrives>,
    ) -> Self {
        Self {
            parts: parts.clone(),
            cluster: rooms.cluster(),
            node: rooms.node(),
            client,
            own,
            drives,
            enlistment,
            damage,
            log_drives,
            turn: tokio::sync::Mutex::new(()),
        }
    }

    /// Formats an empty directory and puts it into service. `old`, if given, is declared lost.
    pub async fn take_in(&self, old: Option<&str>, new: &Path) -> Result<AddedDrive, TakeInError> {
        let _one = self.turn.lock().await;
        if let Some(covered) = self.client.covered() {
            return Err(TakeInError::Refused(covered.to_string()));
        }
        let unavailable = |error: &dyn std::fmt::Display| TakeInError::Unavailable(error.to_string());
        let view = self.client.read().await.map_err(|error| unavailable(&error))?;
        let known = drive_states(&view).map_err(|error| unavailable(&error))?;
        let names = Names::read(&view).map_err(|error| unavailable(&error))?;
        let old = old.map(|name| names.find_drive(name, Some(self.node))).transpose().map_err(TakeInError::Find)?;
        if let Some((old, row)) = old.filter(|(_, row)| row.state != DriveState::Lost) {
            let mut lost = 1;
            for (drive, _) in known.iter().filter(|(drive, row)| **drive != old && row.state == DriveState::Lost) {
                let ledger = DriveLedgerRow::get(&view, drive).map_err(|error| unavailable(&error))?;
                lost += usize::from(ledger.is_some_and(|ledger| ledger.chunks > 0));
            }
            let standard = ProfileRow::get(&view, &ProfileId::STANDARD).map_err(|error| unavailable(&error))?;
            let most = standard.map_or(0, |row| Geometry::m(row.geometry));
            if lost > most {
                return Err(TakeInError::TooManyLost { lost, most });
            }
            if self.drives.get(old).is_ok_and(|store| store.writable().is_ok()) {
                return Err(TakeInError::Well(row.label.clone()));
            }
        }
        drop(view);
        let dir = self.format(new)?;
        let drive =
            Drive::open(dir.clone(), &options(&self.parts), self.parts.clock.clone(), self.parts.entropy.clone())?;
        let register = Operation::RegisterDrives { node: self.node, drives: vec![new_drive(&dir)] };
        let write_off = old
            .filter(|(_, row)| row.state != DriveState::Lost)
            .map(|(drive, row)| Operation::SetDriveState { drive, from: row.state, to: DriveState::Lost });
        let operations = std::iter::once(register).chain(write_off).collect();
        for outcome in self.client.propose(operations).await.map_err(|error| unavailable(&error))? {
            if let Outcome::Refused(refusal) = outcome {
                return Err(TakeInError::Refused(refusal.to_string()));
            }
        }
        self.own.take_in(drive, &self.parts, &self.damage);
        if let Some((old, row)) = old.filter(|_| self.enlistment.is_some()) {
            // The old drive may still respond, and in a cluster a lost drive that responds would return to service.
            let error = OpenError::Directory { drive: old, why: "the drive has been replaced".to_owned() };
            self.own.stand_in(Arc::new(FailedDrive::new(old, Path::new(&row.label), error)));
        }
        self.log_drives.add(&dir);
        let mut notes = Vec::new();
        if let Err(error) = self.log_drives.settle().await {
            notes.push(format!("{error}; will retry"));
        }
        let place = if old.is_some() { "instead of the old directory" } else { "with the other drives" };
        notes.push(format!("list {} {place} at the next start", new.display()));
        let is_other_in_service = |drive: DriveId| {
            old.is_none_or(|(old, _)| old != drive)
                && known.get(&drive).is_some_and(|row| matches!(row.state, DriveState::Active | DriveState::Draining))
        };
        let others = self.own.opened().into_iter().filter(|open| is_other_in_service(open.dir().identity().drive));
        // The chunk directory, because a drive's own directory may remain on the parent filesystem after an unmount.
        notes.extend(shared_device_note(new, others.map(|open| open.dir().chunks())));
        Ok(AddedDrive {
            drive: dir.identity().drive.to_string(),
            label: label(&dir),
            replaced: old.map(|(drive, row)| format!("{} (drive {drive})", row.label)),
            notes,
        })
    }

    fn format(&self, path: &Path) -> Result<Arc<DriveDir>, TakeInError> {
        if DriveDir::inspect(&*self.parts.files, path)? == Inspect::Missing {
            return Err(TakeInError::NotThere(path.to_owned()));
        }
        cairn_storage_node::require_capacity(&*self.parts.files, path)?;
        let identity = Identity {
            cluster: self.cluster,
            node: self.node,
            drive: DriveId(self.parts.entropy.next_u64()),
            // Otherwise a start that finds only replacements would bootstrap a new cluster on them.
            state: Formation::Formed,
            created: self.parts.clock.wall(),
            slot: None,
        };
        let dir = DriveDir::format(self.parts.files.clone(), path, identity)?;
        if let Some(enlistment) = self.enlistment {
            // This drive may one day be the only one that the node has left.
            dir.enlist(enlistment)?;
        }
        Ok(Arc::new(dir))
    }
}

/// A warning if the new drive is on the same device as one of `others`. `cairn doctor` applies the same rule.
fn shared_device_note(new: &Path, mut others: impl Iterator<Item = PathBuf>) -> Option<String> {
    let device = |path: &Path| std::fs::metadata(path).ok().map(|found| found.dev());
    let mine = device(new)?;
    let is_shared = others.any(|other| device(&other) == Some(mine));
    is_shared.then(|| format!("{} shares a device with another drive: see `cairn doctor`", new.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_drive_on_the_device_causes_a_note() {
        let home = tempfile::tempdir().unwrap();
        let [new, other, unmounted] = ["new", "other", "unmounted"].map(|name| home.path().join(name));
        std::fs::create_dir(&new).unwrap();
        std::fs::create_dir(&other).unwrap();
        assert_eq!(shared_device_note(&new, [unmounted, "/dev".into()].into_iter()), None);
        assert!(shared_device_note(&new, [other].into_iter()).is_some());
    }
}
