//! The witness of a standalone server or a cluster node: a file in its state directory (ADRs 0115 and 0162, `docs/formats/oplog.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_core::lock::Mutex;
use cairn_core::{ClusterId, DriveId, EpochId, NodeId};
use cairn_journal::FileSystem;
use cairn_journal::files::FileIdentity;
use cairn_oplog::{GroupNumber, LogIdentity, LogState, VoterId, Witness, WitnessRecord};
use cairn_storage_node::{DriveDir, device};
use serde::{Deserialize, Serialize};

use crate::config::checksum;
use crate::config::state_dir::WITNESS_FILE;
use crate::drives::report::{UNKNOWN_DISK, local_disk_names};
use crate::drives::watchdog::Watchdog;

const VERSION: u8 = 1;
const FILE_BYTES_MAX: u64 = 64 << 10;

/// A write that takes longer is reported as a problem.
const WRITE_HANG_TIMEOUT: Duration = Duration::from_secs(8);

/// Held while the witness file is written. The lock is static, so that a slow write from before an in-process restart cannot
/// overwrite a later vote.
static WRITING: std::sync::Mutex<()> = std::sync::Mutex::new(());

#[derive(Debug, Serialize, Deserialize)]
struct Contents {
    version: u8,
    cluster: ClusterId,
    node: NodeId,
    member: u64,
    epoch: EpochId,
    drives: BTreeSet<DriveId>,
    copies: u8,
    acknowledged: u64,
    limit: Option<u64>,
    #[serde(with = "StoredState")]
    state: LogState,
    /// Unused, and written empty. Release 0.3.0 requires the field.
    #[serde(default)]
    exact_ends: Vec<EpochId>,
    /// False if this file shares a disk with some of the drives, but not with all. That disk could fail and later return with
    /// both a stale drive and a stale witness that confirms it.
    independent: bool,
    /// The inode of the witness file itself, so that a copy restored from a backup is invalid.
    inode: u64,
    created: Option<(i64, u32)>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "LogState", rename_all = "snake_case")]
enum StoredState {
    Open,
    Closed,
    Torn,
}

impl Contents {
    fn record(&self) -> WitnessRecord {
        let log = LogIdentity { cluster: self.cluster, node: self.node, voter: VoterId(self.member) };
        WitnessRecord {
            log,
            epoch: self.epoch,
            drives: self.drives.clone(),
            acknowledged: GroupNumber(self.acknowledged),
            copies: self.copies,
            limit: self.limit.map(GroupNumber),
            state: self.state,
        }
    }
}

/// Why the witness would not let the server continue on half of its drives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WitnessProblem {
    NotWritten,
    SharesDisk(DriveId),
    Unwritable(String),
}

impl WitnessProblem {
    /// The cause and the remedy.
    pub fn describe(&self) -> (String, &'static str) {
        match self {
            Self::NotWritten => {
                ("the witness has not been written yet".to_owned(), "Run `cairn status` again in a minute.")
            }
            Self::SharesDisk(drive) => (
                format!("the state directory, which holds the witness, shares a disk with {drive}"),
                "Stop the server, move its state directory to a disk that holds no drive, and name the new place with --state. \
             Or add a disk with `cairn drive add DIR` (DIR is an empty directory on a new disk).",
            ),
            Self::Unwritable(error) => (
                format!("the witness cannot be written ({error})"),
                "Make the state directory writable, and free some space there.",
            ),
        }
    }
}

#[derive(Debug)]
pub struct WitnessFile {
    files: Arc<dyn FileSystem>,
    dir: PathBuf,
    name: String,
    own_disks: Vec<String>,
    drive_disks: Mutex<BTreeMap<DriveId, Vec<String>>>,
    /// A missing or invalid file is replaced only once the metadata has started, so that a refused start does not create one.
    is_enabled: AtomicBool,
    writing_since: Mutex<Option<Instant>>,
    watchdog: Option<Arc<Watchdog>>,
    problem: Mutex<Option<WitnessProblem>>,
}

impl WitnessFile {
    /// The witness of a standalone server.
    pub fn new(files: Arc<dyn FileSystem>, dir: &Path) -> Self {
        Self {
            files,
            dir: dir.to_owned(),
            name: WITNESS_FILE.to_owned(),
            own_disks: local_disk_names(device::locate_directory(dir), dir),
            drive_disks: Mutex::default(),
            is_enabled: AtomicBool::new(false),
            watchdog: None,
            writing_since: Mutex::default(),
            problem: Mutex::new(Some(WitnessProblem::NotWritten)),
        }
    }

    /// The witness of a cluster node. Its name contains the node's id, because nodes on one machine may share a state directory.
    pub fn for_member(files: Arc<dyn FileSystem>, dir: &Path, node: NodeId) -> Self {
        Self { name: format!("log-witness-{node}.json"), ..Self::new(files, dir) }
    }

    pub fn is_standalone(&self) -> bool {
        self.name == WITNESS_FILE
    }

    pub fn path(&self) -> PathBuf {
        self.dir.join(&self.name)
    }

    fn temporary_path(&self) -> PathBuf {
        self.dir.join(format!("{}.new", self.name))
    }

    /// Records which disks a drive is on. Call it before the drive can join the log.
    pub fn add_drive(&self, dir: &DriveDir) {
        let drive = dir.identity().drive;
        let disks = local_disk_names(device::locate(drive, dir.path()), dir.path());
        self.drive_disks.lock().insert(drive, disks);
    }

    /// The witness's problem as of its last write, if any. Needs no I/O.
    pub fn problem(&self) -> Option<WitnessProblem> {
        let pending = self.writing_since.lock().map_or(Duration::ZERO, |since| since.elapsed());
        if pending >= WRITE_HANG_TIMEOUT {
            let reason = format!("{}: a write has hung for {} s", self.path().display(), pending.as_secs());
            return Some(WitnessProblem::Unwritable(reason));
        }
        self.problem.lock().clone()
    }

    /// The drives on which the server last ran. Empty if there is no valid witness file.
    pub fn drives(&self) -> BTreeSet<DriveId> {
        self.load().map(|contents| contents.drives).unwrap_or_default()
    }

    /// The stored record, if it could let the server continue without some drives.
    pub fn independent_record(&self) -> Option<WitnessRecord> {
        self.load().ok().filter(|contents| contents.independent).map(|contents| contents.record())
    }

    /// Passes each new record to the watchdog.
    pub fn with_watchdog(self, watchdog: Option<Arc<Watchdog>>) -> Self {
        Self { watchdog, ..self }
    }

    /// Allows the file to be written.
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// A drive that shares a disk with the witness file, while another drive does not. `None` if all drives share that disk.
    fn tied_drive(&self, drives: &BTreeSet<DriveId>) -> Option<DriveId> {
        let known = self.drive_disks.lock();
        let members = || known.iter().filter(|(drive, _)| drives.contains(*drive));
        if self.own_disks.iter().any(|disk| disk == UNKNOWN_DISK) {
            // The disks are unknown. Unless all drives are on one filesystem, assume that one shares the witness file's disk.
            let (first, first_disks) = members().next()?;
            return members().any(|(_, disks)| disks != first_disks).then_some(*first);
        }
        let mut partial = self.own_disks.iter().filter(|disk| members().any(|(_, disks)| !disks.contains(disk)));
        partial.find_map(|disk| members().find(|(_, disks)| disks.contains(disk)).map(|(drive, _)| *drive))
    }

    fn load(&self) -> io::Result<Contents> {
        match self.load_even_if_copied()? {
            (contents, false) => Ok(contents),
            (_, true) => Err(io::Error::other("it is a copy")),
        }
    }

    /// Also returns whether the file is a copy.
    fn load_even_if_copied(&self) -> io::Result<(Contents, bool)> {
        let file = self.files.open_read_only(&self.path())?;
        let mut bytes = vec![0; file.len()?.min(FILE_BYTES_MAX) as usize];
        file.read_exact_at(&mut bytes, 0)?;
        let contents: Contents = checksum::decode(&bytes)?;
        let FileIdentity { inode, created, .. } = file.identity()?;
        if contents.version != VERSION {
            return Err(io::Error::other("it has another format version"));
        }
        let is_copy = contents.inode != inode || contents.created != created;
        Ok((contents, is_copy))
    }

    /// A copied witness that names none of the attached drives. A copy may be outdated, so it must not confirm that drives are
    /// current, and this one cannot. It can still prove that a rescued disk is stale, which has a write quorum of its own.
    fn copy_for_other_drives(&self) -> Option<Contents> {
        let (contents, _) = self.load_even_if_copied().ok()?;
        let attached: BTreeSet<DriveId> = self.drive_disks.lock().keys().copied().collect();
        (!attached.is_empty() && attached.is_disjoint(&contents.drives)).then_some(contents)
    }

    fn store(&self, record: &WitnessRecord) -> io::Result<()> {
        let temporary = self.temporary_path();
        self.remove_if_present(&temporary)?;
        let file = self.files.create(&temporary)?;
        let FileIdentity { inode, created, .. } = file.identity()?;
        let contents = Contents {
            version: VERSION,
            cluster: record.log.cluster,
            node: record.log.node,
            member: record.log.voter.0,
            epoch: record.epoch,
            drives: record.drives.clone(),
            acknowledged: record.acknowledged.0,
            copies: record.copies,
            limit: record.limit.map(|limit| limit.0),
            state: record.state,
            exact_ends: Vec::new(),
            independent: self.tied_drive(&record.drives).is_none(),
            inode,
            created,
        };
        file.write_all_vectored_at(&[checksum::encode(&contents)?.into()], 0)?;
        file.sync_data()?;
        self.files.rename(&temporary, &self.path())?;
        self.files.sync_dir(&self.dir)
    }

    fn remove_if_present(&self, path: &Path) -> io::Result<()> {
        match self.files.remove(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

impl Witness for WitnessFile {
    fn read(&self, log: &LogIdentity) -> Option<WitnessRecord> {
        let loaded = self.load().or_else(|error| self.copy_for_other_drives().ok_or(error)).inspect_err(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, path = %self.path().display(), "ignoring the witness");
            }
        });
        let record = loaded.ok().map(|contents| contents.record()).filter(|record| record.log == *log);
        self.is_enabled.store(record.is_some(), Ordering::Relaxed);
        record
    }

    fn vote(&self, record: &WitnessRecord) -> io::Result<()> {
        let _writing = WRITING.lock();
        if self.is_enabled.load(Ordering::Relaxed) {
            let Err(error) = self.store(record) else { return Ok(()) };
            tracing::warn!(%error, path = %self.path().display(), "cannot update the witness; removing it");
        }
        // If the vote cannot be stored, remove the witness instead, which needs no space. That has the same effect: without a
        // witness, the other half of the drives cannot start on its own.
        self.remove_if_present(&self.path())?;
        self.files.sync_dir(&self.dir)
    }

    fn record(&self, record: &WitnessRecord) {
        if !self.is_enabled.load(Ordering::Relaxed) {
            return;
        }
        let _writing = WRITING.lock();
        let has_failed = matches!(self.problem(), Some(WitnessProblem::Unwritable(_)));
        *self.writing_since.lock() = Some(Instant::now());
        let is_current = !has_failed && self.load().is_ok_and(|contents| contents.record() == *record);
        let stored = if is_current { Ok(()) } else { self.store(record) };
        *self.writing_since.lock() = None;
        *self.problem.lock() = match stored {
            Ok(()) => {
                self.tied_drive(&record.drives).filter(|_| record.limit.is_some()).map(WitnessProblem::SharesDisk)
            }
            Err(error) => Some(WitnessProblem::Unwritable(format!("{}: {error}", self.path().display()))),
        };
        if let Some(watchdog) = &self.watchdog {
            watchdog.set_witness(self.problem().is_none().then(|| record.clone()));
        }
    }

    fn is_independent(&self) -> bool {
        self.load().is_ok_and(|contents| contents.independent)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use cairn_journal::files::real::RealFs;

    use super::*;

    const LOG: LogIdentity = LogIdentity { cluster: ClusterId(1), node: NodeId(2), voter: VoterId(3) };

    fn record(epoch: u64) -> WitnessRecord {
        WitnessRecord {
            log: LOG,
            epoch: EpochId(epoch),
            acknowledged: GroupNumber(7),
            copies: 2,
            limit: Some(GroupNumber(8)),
            state: LogState::Closed,
            drives: [DriveId(1), DriveId(2)].into(),
        }
    }

    #[test]
    fn every_bit_flip_makes_the_witness_count_as_missing() {
        let home = tempfile::tempdir().unwrap();
        let witness = WitnessFile::new(RealFs::shared(), home.path());
        witness.enable();
        witness.record(&record(1));
        let file = std::fs::File::options().write(true).open(witness.path()).unwrap();
        for flipped in checksum::bit_flips(&std::fs::read(witness.path()).unwrap()) {
            file.write_all_at(&flipped, 0).unwrap();
            assert_eq!(witness.read(&LOG), None);
        }
    }

    #[test]
    fn copy_and_record_of_another_generation_are_invalid() {
        let home = tempfile::tempdir().unwrap();
        let witness = WitnessFile::new(RealFs::shared(), home.path());
        witness.enable();
        witness.record(&record(1));
        assert_eq!(witness.read(&LOG), Some(record(1)));
        assert_eq!(witness.read(&LogIdentity { voter: VoterId(4), ..LOG }), None);
        let backup = std::fs::read(witness.path()).unwrap();
        witness.enable();
        witness.record(&record(2));
        std::fs::write(witness.path(), backup).unwrap();
        assert_eq!(witness.read(&LOG), None);
    }

    #[test]
    fn vote_that_cannot_be_written_removes_the_record() {
        let home = tempfile::tempdir().unwrap();
        let witness = WitnessFile::new(RealFs::shared(), home.path());
        witness.enable();
        witness.record(&record(1));
        std::fs::create_dir_all(witness.temporary_path().join("obstacle")).unwrap();
        witness.record(&record(2));
        assert!(matches!(witness.problem(), Some(WitnessProblem::Unwritable(_))));
        witness.vote(&record(2)).unwrap();
        assert_eq!(witness.read(&LOG), None);
    }

    #[test]
    fn witness_is_tied_only_if_some_drive_would_outlive_it() {
        let tied = |own: &[&str], first: &str, second: &str| {
            let mut witness = WitnessFile::new(RealFs::shared(), Path::new("/"));
            witness.own_disks = own.iter().map(ToString::to_string).collect();
            *witness.drive_disks.lock() = [(DriveId(1), vec![first.into()]), (DriveId(2), vec![second.into()])].into();
            witness.tied_drive(&record(1).drives)
        };
        assert_eq!(tied(&["sdc"], "sda", "sdb"), None);
        assert_eq!(tied(&["sda"], "sda", "sda"), None);
        assert_eq!(tied(&["sdb"], "sda", "sdb"), Some(DriveId(2)));
        assert_eq!(tied(&["sda", "sdb"], "sda", "sdb"), Some(DriveId(1)), "half of a RAID 1 can be stale too");
        assert_eq!(tied(&[UNKNOWN_DISK, "3"], "1", "2"), Some(DriveId(1)), "filesystems may share an unknown disk");
        assert_eq!(tied(&[UNKNOWN_DISK, "3"], "1", "1"), None);
    }
}
