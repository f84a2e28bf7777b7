//! Drives that a machine takes in while it runs: a fresh one in the place of one that is lost, or one more.
//!
//! ```text
//! an empty directory -> formatted -> opened -> the log: the old one is lost, the fresh one is registered -> it takes chunks
//!                                                                                  -> the log lies on it, not on the old one
//! ```
//! A crash in between leaves a formatted drive that the log does not know; the next start that is given it registers it.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_core::{ClusterId, DriveId, Drives, Geometry, NodeId};
use cairn_metadata::Client;
use cairn_repair::census::drive_states;
use cairn_repair::damage::Damage;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveState};
use cairn_state_machine::{Operation, Outcome};
use cairn_storage_node::{DirError, Drive, DriveDir, Enlistment, FailedDrive, Formation, Identity, Inspect, OpenError};
use serde::{Deserialize, Serialize};

use crate::drives::local::{OwnDrives, options};
use crate::drives::log_drives::LogDrives;
use crate::drives::names::{FindDriveError, Names};
use crate::drives::topology::{label, new_drive};
use crate::runtime::Parts;
use crate::runtime::storage::Rooms;

/// Why a drive is not taken in. Unless it says otherwise, nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum TakeInError {
    /// The name of the old drive does not identify one drive of this machine.
    #[error("on this machine, {0}")]
    Find(FindDriveError),
    /// The old drive is well, and may hold the only copy of something.
    #[error("{0} answers and takes writes: a drive that is well is not given up")]
    Well(String),
    /// Calling one more drive lost would give up what those that are only away still hold.
    #[error(
        "{lost} drives are lost and not rebuilt yet, and the data survives the loss of {most}: wait, or bring one back"
    )]
    TooManyLost {
        /// How many are.
        lost: usize,
        /// How many may be.
        most: usize,
    },
    /// The directory is not there: a disk that is not mounted looks like that.
    #[error("{0} is not there: mount the fresh disk first")]
    NotThere(PathBuf),
    /// It cannot be made a drive of.
    #[error(transparent)]
    Dir(#[from] DirError),
    /// It was made a drive, and cannot be opened: take another disk.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The log did not take it. The directory is a drive now that nobody knows: empty it, or start with it.
    #[error("the log refuses: {0}")]
    Refused(String),
    /// The log does not answer; whether the drive was taken in is seen in `cairn drive ls`.
    #[error("the log does not answer: {0}")]
    Unavailable(String),
}

/// What was done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenIn {
    /// The fresh drive's id.
    pub drive: String,
    /// What people call it.
    pub label: String,
    /// The drive whose place it took.
    pub replaced: Option<String>,
    /// What a person should know.
    pub notes: Vec<String>,
}

impl fmt::Display for TakenIn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.replaced {
            Some(old) => {
                writeln!(f, "{} is drive {} and takes the place of {old}, which is lost", self.label, self.drive)?
            }
            None => writeln!(f, "{} is drive {}", self.label, self.drive)?,
        }
        self.notes.iter().try_for_each(|note| writeln!(f, "  {note}"))
    }
}

/// Takes drives in.
#[derive(Debug)]
pub struct Newcomers {
    parts: Parts,
    cluster: ClusterId,
    node: NodeId,
    client: Client,
    own: Arc<OwnDrives>,
    drives: Arc<Drives>,
    /// The node's part in the log, which its drives must know. None where the process is alone.
    enlistment: Option<Enlistment>,
    damage: Arc<Damage>,
    log_drives: Arc<LogDrives>,
    /// One at a time: each counts what is lost before it calls one more lost.
    turn: tokio::sync::Mutex<()>,
}

impl Newcomers {
    /// For the machine of these directories.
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

    /// Makes a drive of an empty directory and has the cluster use it. The old one, where there is one, is lost from then on.
    pub async fn take_in(&self, old: Option<&str>, new: &Path) -> Result<TakenIn, TakeInError> {
        let _one = self.turn.lock().await;
        if let Some(covered) = self.client.covered() {
            return Err(TakeInError::Refused(covered.to_string()));
        }
        let unavailable = |error: &dyn fmt::Display| TakeInError::Unavailable(error.to_string());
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
            // It may still answer, and a node's lost drive that answers is believed again.
            let error = OpenError::Directory { drive: old, why: "another drive has taken its place".to_owned() };
            self.own.stand_in(Arc::new(FailedDrive::new(old, Path::new(&row.label), error)));
        }
        self.log_drives.add(&dir);
        let mut notes = Vec::new();
        if let Err(error) = self.log_drives.settle().await {
            notes.push(format!("{error}; it is tried again"));
        }
        let place = if old.is_some() { "in the place of the old directory" } else { "among the directories" };
        notes.push(format!("name {} {place} at the next start", new.display()));
        let is_other_in_service = |drive: DriveId| {
            old.is_none_or(|(old, _)| old != drive)
                && known.get(&drive).is_some_and(|row| matches!(row.state, DriveState::Active | DriveState::Draining))
        };
        let others = self.own.opened().into_iter().filter(|open| is_other_in_service(open.dir().identity().drive));
        // The chunk directory, because a drive's own directory may remain on the parent filesystem after an unmount.
        notes.extend(shared_device_note(new, others.map(|open| open.dir().chunks())));
        Ok(TakenIn {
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
            // A start that saw nothing but replacements would otherwise take them for the beginning of a cluster.
            state: Formation::Formed,
            created: self.parts.clock.wall(),
            slot: None,
        };
        let dir = DriveDir::format(self.parts.files.clone(), path, identity)?;
        if let Some(enlistment) = self.enlistment {
            // It may be all that is left of the node one day.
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
