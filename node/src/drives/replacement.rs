//! Adds or replaces a drive while the process runs.
//!
//! ```text
//! empty directory -> format -> open -> metadata: register it, declare the old drive lost -> it stores chunks
//!                                                                                        -> the log moves to it
//! ```
//!
//! An old drive that can still be read is drained instead, if data needs it or if it still accepts writes.
//!
//! The path is first written to `drives.json`. If a crash leaves a formatted drive that is not registered, the next start
//! therefore finds and registers it.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::drive::AddedDrive;
use cairn_admin_api::format::shell::quote;
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::{ChunkStore, ClusterId, DriveId, Drives, Geometry, NodeId};
use cairn_repair::scan::drive_states;
use cairn_state_machine::operation::ProfileChange;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::pack::CopyLedgerRow;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState};
use cairn_state_machine::{MapRows, Operation};
use cairn_storage_node::{DirError, DirState, Drive, DriveDir, FailedDrive, Formation, MemberRecord, OpenError};

use crate::drives::local::{LocalDrives, drive_options};
use crate::drives::locked::{AddedDirs, LockedDrives};
use crate::drives::log_drives::LogDrives;
use crate::drives::metadata_drives;
use crate::drives::names::{FindDriveError, Names};
use crate::drives::read_only::{MOVE_STATE, ReadOnlyMode, ReadOnlyReason};
use crate::drives::registry::{DriveRegistry, RegistryError, Selection};
use crate::drives::remembered::Change;
use crate::drives::topology::{label, new_drive};
use crate::environment::Environment;
use crate::faults::DriveErrors;

/// An old drive that returns no chunk within this time counts as unreadable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// A drive was not added. Nothing was changed unless the variant says so.
#[derive(Debug, thiserror::Error)]
pub enum AddDriveError {
    /// The old drive does not exist, or belongs to another node.
    #[error(
        "no drive matches {0:?} on this node: name the node that owns the drive with --node (see `cairn drive ls`)"
    )]
    NotOnThisNode(String),
    /// The name of the old drive matches several drives of this node.
    #[error("on this machine, {0}")]
    Find(FindDriveError),
    /// The old drive is healthy and may hold the only copy of some data.
    #[error(
        "{0} accepts writes, so it cannot be replaced: run `cairn drive add DIR` (DIR is an empty directory on a new disk), keep the geometry, and run `cairn drive drain {1}`"
    )]
    Healthy(String, DriveId),
    #[error(
        "{0} can still be read, and some data may be readable only with it: run `cairn drive add DIR` (DIR is an empty directory on a new disk), keep the geometry, and run `cairn drive drain {1}`"
    )]
    StillNeeded(String, DriveId),
    /// Declaring another drive lost could discard data that unreachable drives still hold.
    #[error(
        "{lost} drives would be lost and not yet rebuilt, but the data survives the loss of only {tolerated}: \
         wait for repair, or restore a drive"
    )]
    TooManyLost { lost: usize, tolerated: usize },
    #[error("{0} does not exist: mount the new disk first")]
    MissingDirectory(PathBuf),
    #[error(
        "{0} already holds a drive of this server; `cairn drive ls` shows whether it is in use. If it had failed and works again, restart the server to use it; list the \
         directory in the settings if its path has changed. A drive that was drained or replaced must be emptied first"
    )]
    OwnDrive(PathBuf),
    #[error("{0} is listed in --metadata-drives, so it cannot replace a drive: format it with `cairn drive add {path}`", path = quote(&.0.to_string_lossy()))]
    MetadataPath(PathBuf),
    #[error(transparent)]
    Dir(#[from] DirError),
    /// The directory was formatted but cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The state machine refused the drive. The directory stays formatted: empty it, or restart with it.
    #[error("the drive was refused: {0}")]
    Rejected(String),
    /// The outcome is unknown. `cairn drive ls` shows whether the drive was added.
    #[error("the metadata is unavailable: {0}")]
    Unavailable(String),
    #[error("the server is restarting without the failed drives; repeat the request")]
    Restarting,
}

impl From<RegistryError> for AddDriveError {
    fn from(error: RegistryError) -> Self {
        match error {
            RegistryError::Unavailable(reason) => Self::Unavailable(reason),
            RegistryError::Rejected(reason) => Self::Rejected(reason),
        }
    }
}

#[derive(Debug)]
pub struct DriveAdder {
    env: Environment,
    cluster: ClusterId,
    node: NodeId,
    generation: u64,
    added: AddedDirs,
    registry: Arc<dyn DriveRegistry>,
    local: Arc<LocalDrives>,
    drives: Arc<Drives>,
    /// The member record to store on each new drive. `None` on a standalone server.
    member_record: Option<MemberRecord>,
    /// `None` on a storage-only node.
    log_drives: Option<Arc<LogDrives>>,
    /// Serializes replacements, because each one counts the lost drives before it declares another one lost.
    lock: tokio::sync::Mutex<()>,
}

impl DriveAdder {
    pub fn new(
        env: &Environment,
        locked: &LockedDrives,
        registry: Arc<dyn DriveRegistry>,
        (local, drives): (Arc<LocalDrives>, Arc<Drives>),
        member_record: Option<MemberRecord>,
        log_drives: Option<Arc<LogDrives>>,
    ) -> Self {
        Self {
            env: env.clone(),
            cluster: locked.cluster(),
            node: locked.node(),
            generation: locked.generation(),
            added: locked.added().clone(),
            registry,
            local,
            drives,
            member_record,
            log_drives,
            lock: tokio::sync::Mutex::new(()),
        }
    }

    /// Formats an empty directory and puts it into service. `old`, if given, is declared lost or drained.
    pub async fn add(&self, old: Option<&str>, new: &Path) -> Result<AddedDrive, AddDriveError> {
        let _guard = self.lock.lock().await;
        if let Some((log_drives, path)) = self.log_drives.as_ref().zip(self.local.metadata().find(new)) {
            return match old {
                None => self.add_metadata_drive(log_drives, &path).await,
                Some(_) => Err(AddDriveError::MetadataPath(path)),
            };
        }
        if let Some(read_only) = self.registry.read_only_reason() {
            if let Some(mode) = self.local.read_only().filter(|mode| mode.reason == ReadOnlyReason::Unwritable) {
                return self.add_beside_unwritable(mode, old, new).await;
            }
            self.give_up_missing(old, new, &read_only).await?;
            return Err(AddDriveError::Restarting);
        }
        let view = self.registry.select(Selection { with_lost: true, ..Selection::new(self.node, []) }).await?;
        let rows = drive_states(&view).map_err(unavailable)?;
        let names = Names::read(&view).map_err(unavailable)?;
        let old = old.map(|name| names.find_drive(name, Some(self.node))).transpose().map_err(|error| match error {
            FindDriveError::Unknown(name) => AddDriveError::NotOnThisNode(name),
            FindDriveError::Ambiguous { .. } => AddDriveError::Find(error),
        })?;
        if let Some((drive, row)) = old.filter(|(_, row)| row.state == DriveState::Active)
            && let Some(dir) = self.successor(&rows, drive, new)
        {
            self.registry.commit(self.registration(&dir, old, DriveState::Draining)).await?;
            return Ok(describe(&dir, old, vec![keep_attached(row)]));
        }
        let mut old_state = DriveState::Lost;
        if let Some((old, row)) = old.filter(|(_, row)| row.state != DriveState::Lost) {
            old_state = self.state_after_replacement(&view, &rows, old, row).await?;
        }
        self.require_formattable(new)?;
        // Continue if the path cannot be recorded: a full state directory must not prevent the replacement of a drive.
        let remembered = self.local.remember(Change::Add(new.to_owned())).await;
        let dir = self.format(new)?;
        let options = drive_options(&self.env, self.local.count() + 1);
        let drive = Drive::open(dir.clone(), &options, self.env.clock.clone(), self.env.entropy.clone())?;
        self.registry.commit(self.registration(&dir, old, old_state)).await?;
        self.added.lock().push(Arc::downgrade(&dir));
        self.local.add(drive, &self.env);
        if let Some((old, row)) = old.filter(|_| old_state == DriveState::Lost) {
            // Treat the old drive as failed from now on. Otherwise it would return to service if it worked again.
            let error = OpenError::Directory {
                drive: old,
                reason: Fault::new(FaultKind::Missing, "the drive has been replaced"),
            };
            self.local.substitute(Arc::new(FailedDrive::new(old, Path::new(&row.label), error)));
            self.local.retire_path(old, &row.label).await;
        }
        let mut notes = Vec::from_iter(old.is_none().then(|| "It is a data drive, which stores chunks".to_owned()));
        if let Some((_, row)) = old.filter(|_| old_state == DriveState::Draining) {
            notes.push(keep_attached(row));
        }
        if let Some(log_drives) = &self.log_drives {
            log_drives.allocate_reserve(&dir).await;
            log_drives.add(&dir);
            notes.extend(log_drives.reconcile().await.err().map(|error| format!("{error}; will retry")));
        }
        notes.extend(self.local.witness_warning());
        notes.extend(remembered.err().map(|error| {
            format!(
                "The state directory cannot record the drive ({error}). Before the next start, list {} with the other drives",
                new.display()
            )
        }));
        notes.extend(self.local.mounts().notices());
        notes.extend(shared_device_note(new, self.other_chunk_dirs(&rows, old.map(|(old, _)| old))));
        Ok(describe(&dir, old, notes))
    }

    /// The chunk directories of the local drives in service, except `old`. A drive's own directory would not identify its
    /// filesystem, because it may remain on the parent filesystem after an unmount.
    fn other_chunk_dirs(
        &self,
        rows: &BTreeMap<DriveId, DriveRow>,
        old: Option<DriveId>,
    ) -> impl Iterator<Item = PathBuf> {
        let mut others = self.local.opened();
        others.retain(|open| {
            let state = rows.get(&open.drive()).map(|row| row.state);
            Some(open.drive()) != old && matches!(state, Some(DriveState::Active | DriveState::Draining))
        });
        others.into_iter().map(|open| open.dir().chunks())
    }

    /// Adds a drive to a server on which no drive can be written. Nothing can be committed, so the server restarts, moves its log
    /// to the new drive, and registers that. After a crash, the next start does the same. The caller must then repeat a request for a
    /// replacement, which drains the old drive.
    async fn add_beside_unwritable(
        &self,
        mode: &ReadOnlyMode,
        old: Option<&str>,
        new: &Path,
    ) -> Result<AddedDrive, AddDriveError> {
        if mode.given_up.is_cancelled() {
            return Err(AddDriveError::Restarting);
        }
        let view = self.registry.select(Selection::new(self.node, [])).await?;
        let names = Names::read(&view).map_err(unavailable)?;
        let old = old.map(|name| names.find_drive(name, Some(self.node))).transpose().map_err(AddDriveError::Find)?;
        self.require_formattable(new)?;
        if let Err(error) = self.local.remember(Change::Add(new.to_owned())).await {
            return Err(AddDriveError::Rejected(format!(
                "the state directory cannot record it ({error}). {MOVE_STATE}"
            )));
        }
        let dir = self.format(new)?;
        mode.given_up.cancel();
        if old.is_some() {
            return Err(AddDriveError::Restarting);
        }
        let note = "The server continues on it, and copies the data to it. Keep the old disk attached until `cairn status` says \
                    that it has no data left, and how to remove it";
        Ok(describe(&dir, None, vec![note.to_owned()]))
    }

    /// If `old` is unwritable and `new` is in service already, returns the directory of `new`. That is the state in which the request
    /// of [`Self::add_beside_unwritable`] is repeated.
    fn successor(&self, rows: &BTreeMap<DriveId, DriveRow>, old: DriveId, new: &Path) -> Option<Arc<DriveDir>> {
        let opened = self.local.opened();
        opened.iter().find(|drive| drive.drive() == old)?.dir().unwritable()?;
        let new = opened.iter().find(|drive| drive.dir().path() == new && drive.writable().is_ok())?;
        (rows.get(&new.drive())?.state == DriveState::Active).then(|| new.dir().clone())
    }

    /// Whether the drive that is being replaced is drained or declared lost. Refuses to replace a healthy drive, and to make data
    /// unreadable.
    async fn state_after_replacement(
        &self,
        view: &MapRows,
        rows: &BTreeMap<DriveId, DriveRow>,
        old: DriveId,
        row: &DriveRow,
    ) -> Result<DriveState, AddDriveError> {
        let mut working = self.drives.writable();
        working.retain(|drive| rows.get(drive).is_none_or(|row| row.state != DriveState::Lost));
        // A storage-only node is not allowed to drain a drive.
        let may_drain = self.log_drives.is_some();
        if self.drives.get(old).is_ok_and(|store| store.writable().is_ok()) {
            let has_errors = self.local.faults().errors().get(&old).is_some_and(|it| *it != DriveErrors::default());
            if has_errors && may_drain {
                return Ok(DriveState::Draining);
            }
            return Err(AddDriveError::Healthy(row.label.clone(), old));
        }
        let ledger = DriveLedgerRow::get(view, &old).map_err(unavailable)?;
        if ledger.is_some_and(|ledger| ledger.chunks > 0)
            && let Ok(store) = self.drives.get(old)
            && must_be_drained(&*self.registry, &*store, working.clone()).await?
        {
            if may_drain {
                return Ok(DriveState::Draining);
            }
            return Err(AddDriveError::StillNeeded(row.label.clone(), old));
        }
        let mut lost = 1;
        for (drive, _) in
            rows.iter().filter(|(drive, row)| **drive != old && row.state == DriveState::Lost && !row.is_former())
        {
            let ledger = DriveLedgerRow::get(view, drive).map_err(unavailable)?;
            lost += usize::from(ledger.is_some_and(|ledger| ledger.chunks > 0));
        }
        let standard = ProfileRow::get(view, &ProfileId::STANDARD).map_err(unavailable)?;
        let tolerated = standard.map_or(0, |row| Geometry::tolerance(row.geometry));
        // If the external backup has a copy of all data, more drives may be declared lost than the geometry tolerates, because
        // repair fetches a stripe from the backup only once its drives are lost. For data that is newer than the backup, a lost
        // drive that returns is still read.
        let copies = CopyLedgerRow::read(view).map_err(unavailable)?;
        // The stripes on this drive may have more parity than STANDARD, so refuse only if a stripe really needs the drive.
        if lost > tolerated
            && !(copies.is_enabled && copies.sweep.is_none())
            && self.registry.is_needed(old, working).await?
        {
            return Err(AddDriveError::TooManyLost { lost, tolerated });
        }
        Ok(DriveState::Lost)
    }

    /// The operations that register `dir`, and put the drive that it replaces into `old_state`.
    fn registration(&self, dir: &DriveDir, old: Option<(DriveId, &DriveRow)>, old_state: DriveState) -> Vec<Operation> {
        let register = Operation::RegisterDrives { node: self.node, drives: vec![new_drive(dir)] };
        let mut operations = vec![register];
        if let Some((drive, row)) = old {
            if row.class.is_some() {
                let inherit =
                    ProfileChange::SetDriveClass { drive: dir.identity().drive, drive_class: row.class.clone() };
                operations.push(Operation::Profile(inherit));
            }
            let change = |from, to| Operation::SetDriveState { drive, from, to };
            operations.extend(match row.state {
                // A storage-only node is not allowed to return a drive to service, so it skips the two state changes below.
                DriveState::Lost if self.log_drives.is_none() => Vec::new(),
                // The old drive is already lost, but it counts as replaced only if it is declared lost in the entry that
                // registers the new drive. So make it active, and declare it lost again.
                DriveState::Lost => vec![change(row.state, DriveState::Active), change(DriveState::Active, row.state)],
                state if state == old_state => Vec::new(),
                state => vec![change(state, old_state)],
            });
        }
        operations
    }

    /// Makes a read-only server restart without its missing drives, if `old` is one of them and that loses nothing.
    async fn give_up_missing(&self, old: Option<&str>, new: &Path, read_only: &str) -> Result<(), AddDriveError> {
        let refused =
            || AddDriveError::Rejected(format!("{read_only}. {}", self.local.read_only_remedy().unwrap_or_default()));
        let (mode, old) = self.local.read_only().filter(|mode| mode.can_give_up()).zip(old).ok_or_else(refused)?;
        let view = self.registry.select(Selection::new(self.node, [])).await?;
        let names = Names::read(&view).map_err(unavailable)?;
        let (old, _) = names.find_drive(old, Some(self.node)).map_err(AddDriveError::Find)?;
        if !mode.missing.contains(&old) {
            return Err(refused());
        }
        match DriveDir::inspect(&*self.env.files, new)? {
            DirState::Empty => cairn_storage_node::require_capacity(&*self.env.files, new)?,
            DirState::Missing => return Err(AddDriveError::MissingDirectory(new.to_owned())),
            _ => return Err(AddDriveError::Rejected(format!("{} is not empty", new.display()))),
        }
        mode.given_up.cancel();
        Ok(())
    }

    /// Formats a directory in `--metadata-drives`. This needs no commit, so it also works while the log is read-only.
    async fn add_metadata_drive(&self, log_drives: &LogDrives, path: &Path) -> Result<AddedDrive, AddDriveError> {
        match DriveDir::inspect(&*self.env.files, path)? {
            DirState::Missing => return Err(AddDriveError::MissingDirectory(path.to_owned())),
            DirState::Empty => log_drives.retire_metadata_drive(path).await,
            // In any other state, `format` below refuses the directory and gives the reason.
            _ => {}
        }
        let dir = Arc::new(metadata_drives::format(&self.env, path, self.cluster, self.node)?);
        dir.use_generation(self.generation)?;
        self.local.record_metadata_disks(&dir, &self.env);
        self.env.faults.watch(&dir);
        log_drives.add_metadata_drive(dir.clone());
        let error = match self.registry.read_only_reason() {
            Some(reason) => Some(format!("It is not used yet, because {reason}")),
            None => log_drives.reconcile().await.err().map(|error| format!("{error}; will retry")),
        };
        let note = self.local.metadata().location().map(|location| format!("Metadata: {}", location.summary()));
        let class = "It is a metadata drive, because it is listed in --metadata-drives".to_owned();
        let notes = [Some(class), error.or(note), self.local.read_only_remedy(), self.local.witness_warning()]
            .into_iter()
            .flatten()
            .collect();
        Ok(describe(&dir, None, notes))
    }

    fn require_formattable(&self, path: &Path) -> Result<(), AddDriveError> {
        match DriveDir::inspect(&*self.env.files, path)? {
            DirState::Missing => return Err(AddDriveError::MissingDirectory(path.to_owned())),
            DirState::Drive { identity, .. } if identity.node == self.node => {
                return Err(AddDriveError::OwnDrive(path.to_owned()));
            }
            found => found.require_formattable(path)?,
        }
        Ok(cairn_storage_node::require_capacity(&*self.env.files, path)?)
    }

    fn format(&self, path: &Path) -> Result<Arc<DriveDir>, AddDriveError> {
        // Mark the drive as formed. Otherwise a start that finds only replacements would bootstrap a new cluster.
        let identity = self.env.new_drive_identity(self.cluster, self.node, Formation::Formed);
        let dir = DriveDir::format(self.env.files.clone(), path, identity)?;
        let record =
            MemberRecord { generation: self.generation, consent: None, ..self.member_record.unwrap_or_default() };
        if record != MemberRecord::default() {
            // Copy the member record, because this drive may one day be the only one that the node has left.
            dir.set_member_record(record)?;
        }
        dir.use_generation(self.generation)?;
        Ok(Arc::new(dir))
    }
}

fn describe(dir: &DriveDir, old: Option<(DriveId, &DriveRow)>, notes: Vec<String>) -> AddedDrive {
    let replaced = old.map(|(drive, row)| format!("{} (drive {drive})", row.label));
    AddedDrive { drive: dir.identity().drive.to_string(), label: label(dir), replaced, notes }
}

fn keep_attached(old: &DriveRow) -> String {
    format!(
        "{} can still be read. Keep it attached until `cairn drive ls` no longer lists it and `cairn status` exits with 0",
        old.label
    )
}

fn unavailable(error: impl std::fmt::Display) -> AddDriveError {
    AddDriveError::Unavailable(error.to_string())
}

/// Whether the drive must be drained instead of declared lost: it is attached and readable, and stripes need it.
async fn must_be_drained(
    registry: &dyn DriveRegistry,
    store: &dyn ChunkStore,
    working: BTreeSet<DriveId>,
) -> Result<bool, RegistryError> {
    Ok(!store.is_detached()
        && cairn_repair::is_readable(store, PROBE_TIMEOUT).await
        && registry.is_needed(store.drive(), working).await?)
}

/// A warning if the new drive is on the same device as one of `others`. `cairn status` applies the same rule.
fn shared_device_note(new: &Path, mut others: impl Iterator<Item = PathBuf>) -> Option<String> {
    let device = |path: &Path| std::fs::metadata(path).ok().map(|found| found.dev());
    let new_device = device(new)?;
    let is_shared = others.any(|other| device(&other) == Some(new_device));
    is_shared.then(|| format!("{} shares a device with another drive: see `cairn status`", new.display()))
}

#[cfg(test)]
mod tests {
    use cairn_test_support::memory_drives::{DriveFault, MemoryDrive};

    use super::*;

    /// Cannot read the stripes, like the registry of a storage-only node.
    #[derive(Debug)]
    struct WithoutStripes;

    #[async_trait::async_trait]
    impl DriveRegistry for WithoutStripes {
        async fn select(&self, _selection: Selection) -> Result<MapRows, RegistryError> {
            Err(RegistryError::unavailable("no rows"))
        }

        async fn commit(&self, _operations: Vec<Operation>) -> Result<(), RegistryError> {
            Err(RegistryError::unavailable("no rows"))
        }
    }

    #[tokio::test]
    async fn drive_that_may_be_needed_must_be_drained_while_it_is_readable() {
        let store = MemoryDrive::new(DriveId(1));
        for (fault, expected) in [(DriveFault::ReadOnly, true), (DriveFault::Unavailable, false)] {
            store.set_fault(fault);
            assert_eq!(must_be_drained(&WithoutStripes, &*store, BTreeSet::new()).await, Ok(expected));
        }
    }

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
