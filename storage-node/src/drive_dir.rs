//! A drive's directory: its layout, formatting, identity checks and the lock that excludes other processes.
//!
//! ```text
//! DIR/drive.json   drive identity          DIR/chunks/   chunk journal
//! DIR/member.json  Raft member record      DIR/log/      operation log journal (managed by cairn-oplog)
//! DIR/lock         held while open         DIR/runs/     LSM tree runs (managed by the metadata crates)
//!                                          DIR/index/    chunk index generations; can be rebuilt
//!                                          DIR/cache/    disposable copies of runs; only on a metadata drive
//!                                          DIR/generation-G/  log/ and runs/ after a recovery
//! ```
//!
//! A drive stores no secrets. Formatting writes `drive.json` last and atomically, so a directory becomes a drive only
//! when everything else is durable. Unknown files are reported and never modified.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_core::chunk_store::REPLACED_MARKER;
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::lock::Mutex;
use cairn_core::{ClusterId, DriveId, NodeId};
use cairn_journal::files::capabilities::FsCapabilities;
use cairn_journal::files::reserve::{RESERVE_FILE, Reserve};
use cairn_journal::files::{File, FileSystem, is_housekeeping, is_read_only};

use crate::capacity::{DRIVE_BYTES_MIN, FREE_BYTES_MIN};
use crate::drive_files::{DriveFiles, open_as_allowed};
use crate::error_counter::ErrorCounter;
use crate::generation_dirs::{self, GenerationDirs, LOG, RUNS};
use crate::identity::{
    DRIVE_FORMAT_VERSION, DRIVE_JSON_BYTES_MAX, DriveClass, DriveIdentity, Formation, InvalidIdentity,
};
use crate::member_record::{InvalidMemberRecord, MemberRecord};
use crate::write_probe;

pub(crate) const IDENTITY: &str = "drive.json";
pub(crate) const MEMBER: &str = "member.json";
pub(crate) const LOCK: &str = "lock";
const CHUNKS: &str = "chunks";
pub(crate) const INDEX: &str = "index";
const FAULTS: &str = "faults";
const SCRUB: &str = "scrub.position";
pub(crate) const CACHE: &str = "cache";

/// An empty marker file on a data drive. It exists while the node's log or durable runs are on metadata drives.
pub const METADATA_ELSEWHERE: &str = "metadata.elsewhere";
/// An empty file that marks each drive used in a cluster's restore drill.
pub const DRILL_MARKER: &str = "cairn-drill";
/// An empty file on each drive that a restore formats. It exists until the restore is committed.
pub const RESTORE_MARKER: &str = "cairn-restore";
/// An empty file that is created and removed to test whether a disk responds.
pub const WRITE_PROBE: &str = "write.probe";

/// All names that may appear in a drive's directory, including `.new` files from interrupted writes.
const KNOWN: &[&str] = &[
    IDENTITY,
    "drive.json.new",
    MEMBER,
    "member.json.new",
    LOCK,
    CHUNKS,
    LOG,
    RUNS,
    INDEX,
    CACHE,
    METADATA_ELSEWHERE,
    DRILL_MARKER,
    RESTORE_MARKER,
    WRITE_PROBE,
    SCRUB,
    "scrub.position.new",
    FAULTS,
    "faults.new",
    FsCapabilities::PROBE_FILE,
    RESERVE_FILE,
];

/// The most file names listed in a message.
const NAMES_REPORTED_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DirState {
    /// The directory does not exist and may be created.
    Missing,
    /// The directory contains no data and may be formatted.
    Empty,
    /// The directory contains other files and must not be formatted.
    Foreign(Vec<String>),
    Drive {
        identity: DriveIdentity,
        /// Files that this release does not know. They are ignored.
        unknown: Vec<String>,
    },
    /// A drive with a corrupt or missing identity, or an outdated copy. It must not be formatted, because its chunks may be intact.
    Corrupt(Fault),
    Newer(u32),
}

impl DirState {
    /// Fails unless the directory is missing or empty.
    pub fn require_formattable(self, path: &Path) -> Result<(), DirError> {
        let path = path.to_owned();
        match self {
            Self::Missing | Self::Empty => Ok(()),
            Self::Drive { identity, .. } => {
                Err(DirError::AlreadyADrive { path, drive: identity.drive, cluster: identity.cluster })
            }
            Self::Foreign(names) => Err(DirError::Foreign { path, names }),
            Self::Corrupt(reason) => Err(DirError::Corrupt { file: path, reason }),
            Self::Newer(found) => Err(DirError::Newer { path, found }),
        }
    }
}

/// Why a drive's directory could not be used. Existing contents were not modified.
#[derive(Debug, thiserror::Error)]
pub enum DirError {
    /// An I/O error. The state of the drive is unknown.
    #[error("{path}: cannot {operation}", path = path.display())]
    Io { operation: &'static str, path: PathBuf, source: io::Error },
    /// The filesystem is too small or too full for a new drive. Use a larger one.
    #[error(
        "{path} is too small for a drive: its filesystem has {total_mib} MiB, of which {free_mib} MiB are free; \
         the minimum is {} MiB, with {} MiB free",
        DRIVE_BYTES_MIN >> 20,
        FREE_BYTES_MIN >> 20,
        path = path.display()
    )]
    TooSmall { path: PathBuf, total_mib: u64, free_mib: u64 },
    #[error(
        "the filesystem of {path} is mounted with {option}, which hides its latest writes. Unmount it, and mount it with `-o ro`. If \
         that fails, copy the whole device to a new disk with `ddrescue`, and mount the copy",
        path = path.display()
    )]
    JournalSkipped { path: PathBuf, option: String },
    #[error("{} is in use by another process", .0.display())]
    Locked(PathBuf),
    #[error("{} does not exist; check that the disk is mounted", .0.display())]
    Missing(PathBuf),
    #[error("{} is not a drive: it is empty; check that the disk is mounted", .0.display())]
    NotADrive(PathBuf),
    #[error("{path} is not a drive and contains other files: {names}; use an empty directory", path = path.display(), names = list(names))]
    Foreign { path: PathBuf, names: Vec<String> },
    #[error("{path} already holds {drive:?} of {cluster:?}", path = path.display())]
    AlreadyADrive { path: PathBuf, drive: DriveId, cluster: ClusterId },
    /// Restore the file or replace the drive.
    #[error("{file} is damaged: {reason}", file = file.display())]
    Corrupt {
        /// The corrupt file, or its directory if the file is missing.
        file: PathBuf,
        reason: Fault,
    },
    #[error("{path} has drive format {found}, but this release supports up to {DRIVE_FORMAT_VERSION}; run a newer release", path = path.display())]
    Newer { path: PathBuf, found: u32 },
    #[error("{file} was written by a newer release", file = file.display())]
    NewerRecord { file: PathBuf, source: InvalidMemberRecord },
    /// Written by an earlier build whose format is no longer read.
    #[error(
        "{path} has drive format {found}, which is no longer supported (this release uses {DRIVE_FORMAT_VERSION}). Nothing was \
         changed. Copy the objects out with the build that wrote it, and start this one on empty directories",
        path = path.display()
    )]
    Older { path: PathBuf, found: u32 },
    #[error("{path} belongs to {found:?}, not to {expected:?}", path = path.display())]
    OtherCluster { path: PathBuf, found: ClusterId, expected: ClusterId },
    #[error("{} is a data drive and may hold chunks: list it with the other drives, not in --metadata-drives", .0.display())]
    DataDrive(PathBuf),
    #[error("{} is a metadata drive and takes no chunks: list it in --metadata-drives, not with the other drives", .0.display())]
    MetadataDrive(PathBuf),
}

impl DirError {
    /// The fault to report for a drive when the node starts without it because of this error.
    pub fn fault(&self) -> Fault {
        let kind = match self {
            Self::Io { source, .. } => cairn_journal::files::fault_kind(source),
            Self::Corrupt { reason, .. } => reason.kind,
            _ => FaultKind::Failed,
        };
        Fault::with_causes(kind, self)
    }
}

fn list(names: &[String]) -> String {
    let listed: Vec<&str> = names.iter().take(NAMES_REPORTED_MAX).map(String::as_str).collect();
    let rest = names.len() - listed.len();
    if rest == 0 { listed.join(", ") } else { format!("{} and {rest} more", listed.join(", ")) }
}

/// A drive's directory, locked by this process until it is dropped.
#[derive(Debug)]
pub struct DriveDir {
    files: Arc<dyn FileSystem>,
    /// The same object as `files`, with its concrete type.
    drive_files: Arc<DriveFiles>,
    reserve: Arc<Reserve>,
    path: PathBuf,
    identity: Mutex<DriveIdentity>,
    /// The generation whose log and runs are in use.
    generation: AtomicU64,
    /// Held while the member record is changed.
    record_lock: Mutex<()>,
    dropped: OnceLock<Fault>,
    /// Closing this file releases the lock.
    _lock: Arc<dyn File>,
}

impl DriveDir {
    /// The path of `drive.json`, whose presence makes a directory a drive.
    pub fn identity_path(dir: &Path) -> PathBuf {
        dir.join(IDENTITY)
    }

    /// Classifies a directory without locking or modifying it.
    pub fn inspect(files: &dyn FileSystem, path: &Path) -> Result<DirState, DirError> {
        let entries = match files.list(path) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(DirState::Missing),
            Err(error) => return Err(io("list the directory", path, error)),
        };
        let names = entries
            .iter()
            .map(|e| e.name.clone())
            .filter(|name| !KNOWN.contains(&name.as_str()) && !is_housekeeping(name));
        let (generations, unknown): (Vec<String>, Vec<String>) =
            names.partition(|name| generation_dirs::parse_name(name).is_some());
        if entries.iter().any(|entry| entry.name == REPLACED_MARKER) {
            let message = format!(
                "its files were replaced by a copy while the server was running, so it may lack acknowledged writes. With \
                 the server stopped, put the original back or copy it again. After that, or if the original is gone, run \
                 `rm -f '{}'`",
                path.join(REPLACED_MARKER).to_string_lossy().replace('\'', r"'\''")
            );
            return Ok(DirState::Corrupt(Fault::new(FaultKind::OutdatedCopy, message)));
        }
        let damaged = |message: String| DirState::Corrupt(Fault::new(FaultKind::Damaged, message));
        if entries.iter().any(|entry| entry.name == IDENTITY) {
            let file = path.join(IDENTITY);
            return Ok(match read_small(files, &file, DRIVE_JSON_BYTES_MAX)? {
                None => damaged(format!("{IDENTITY} is longer than {DRIVE_JSON_BYTES_MAX} bytes")),
                Some(bytes) => match DriveIdentity::decode(&bytes) {
                    Ok(identity) => DirState::Drive { identity, unknown },
                    Err(InvalidIdentity::Corrupt(reason)) => {
                        damaged(format!("{IDENTITY}: {reason}{}", correction(&bytes).unwrap_or_default()))
                    }
                    Err(InvalidIdentity::Newer { found }) => DirState::Newer(found),
                    Err(InvalidIdentity::Older { found }) => {
                        return Err(DirError::Older { path: path.to_owned(), found });
                    }
                },
            });
        }
        if !unknown.is_empty() {
            return Ok(DirState::Foreign(unknown));
        }
        // An interrupted format leaves only empty directories. Any data in them belongs to a drive that lost its
        // identity file, and may be the only copy.
        for data_dir in [CHUNKS, LOG, RUNS].into_iter().chain(generations.iter().map(String::as_str)) {
            if entries.iter().any(|entry| entry.name == data_dir) {
                let inside = path.join(data_dir);
                if !files.list(&inside).map_err(|e| io("list the directory", &inside, e))?.is_empty() {
                    return Ok(damaged(format!("{data_dir}/ holds data and {IDENTITY} is missing")));
                }
            }
        }
        Ok(DirState::Empty)
    }

    /// Creates the directory if it is missing. Fails if it exists and [`Self::format`] would not accept it.
    pub fn create_empty(files: &dyn FileSystem, path: &Path) -> Result<(), DirError> {
        Self::inspect(files, path)?.require_formattable(path)?;
        create_dir_durably(files, path)
    }

    /// Formats a missing or empty directory. Any other directory is left unchanged.
    pub fn format(files: Arc<dyn FileSystem>, path: &Path, identity: DriveIdentity) -> Result<Self, DirError> {
        // Check before the first write, so that a rejected directory does not even get a lock file. Check again under
        // the lock, since another process may have been formatting it.
        Self::create_empty(&*files, path)?;
        let root = files.open_dir(path).map_err(|error| io("open the directory", path, error))?;
        let lock = lock(&*root, path)?;
        Self::inspect(&*root, path)?.require_formattable(path)?;
        let dir = Self::locked(files, root, path, identity, lock, None)?;
        write_atomically(&*dir.files, path, IDENTITY, identity.encode())?;
        Ok(dir)
    }

    /// Also opens a drive whose disk accepts no writes; see [`Self::unwritable`].
    pub fn open(files: Arc<dyn FileSystem>, path: &Path) -> Result<Self, DirError> {
        // As in `format`, write nothing until the directory is known to be a drive.
        expect_drive(Self::inspect(&*files, path)?, path)?;
        let root = files.open_dir(path).map_err(|error| io("open the directory", path, error))?;
        let lock = lock(&*root, path)?;
        let (identity, unknown) = expect_drive(Self::inspect(&*root, path)?, path)?;
        if !unknown.is_empty() {
            tracing::warn!(drive = %identity.drive, path = %path.display(), names = list(&unknown),
                "ignoring unknown files in the drive directory");
        }
        let unwritable = write_probe::probe(&*root, path).err();
        if let Some(reason) = &unwritable {
            if let Some(option) = write_probe::option_that_skips_the_journal(path) {
                return Err(DirError::JournalSkipped { path: path.to_owned(), option });
            }
            tracing::error!(drive = %identity.drive, path = %path.display(), %reason, "a drive accepts no writes");
        }
        Self::locked(files, root, path, identity, lock, unwritable)
    }

    fn locked(
        by_path: Arc<dyn FileSystem>,
        root: Arc<dyn FileSystem>,
        path: &Path,
        identity: DriveIdentity,
        lock: Arc<dyn File>,
        unwritable: Option<Fault>,
    ) -> Result<Self, DirError> {
        let drive_files = DriveFiles::new(by_path, root, path, identity.drive, &lock, unwritable)
            .map_err(|error| io("list the directory", path, error))?;
        let files: Arc<dyn FileSystem> = drive_files.clone();
        if drive_files.unwritable.is_none() {
            create_subdirs(&*files, path, identity.class)?;
        }
        Ok(Self {
            reserve: load_reserve(&files, path)?,
            drive_files,
            files,
            path: path.to_owned(),
            identity: Mutex::new(identity),
            generation: AtomicU64::new(0),
            record_lock: Mutex::default(),
            dropped: OnceLock::new(),
            _lock: lock,
        })
    }

    /// Why the drive is detached, if it is known to be. Does not block.
    pub fn detached(&self) -> Option<Arc<str>> {
        self.drive_files.detached()
    }

    pub fn errors(&self) -> &Arc<ErrorCounter> {
        &self.drive_files.errors
    }

    /// Makes the drive refuse new chunks until its directory is opened again. It can still be read.
    pub fn set_dropped(&self, reason: Fault) {
        self.dropped.get_or_init(|| reason);
    }

    /// Why the drive is no longer written to, if it is not. That includes an unwritable drive.
    pub fn dropped(&self) -> Option<&Fault> {
        self.unwritable().or(self.dropped.get())
    }

    /// The error, if the disk accepted no write when the directory was opened. Its chunks, log and runs can be read, but every
    /// change fails until the directory is opened again.
    pub fn unwritable(&self) -> Option<&Fault> {
        self.drive_files.unwritable.as_ref()
    }

    /// Whether an unwritable drive would be writable if it were opened again. Blocks.
    pub fn has_become_writable(&self) -> bool {
        self.unwritable().is_some() && self.drive_files.probe_writes().is_ok()
    }

    /// This drive's copy of its node's fault record. Returns `None` if there is none, and an empty vector if it exceeds
    /// `bytes_max`.
    pub fn read_fault_record(&self, bytes_max: u64) -> Result<Option<Vec<u8>>, DirError> {
        match read_small(&*self.reserve, &self.path.join(FAULTS), bytes_max) {
            Err(DirError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
            read => Ok(Some(read?.unwrap_or_default())),
        }
    }

    pub(crate) fn write_fault_record(&self, bytes: Vec<u8>) -> Result<(), DirError> {
        write_atomically(&*self.reserve, &self.path, FAULTS, bytes)
    }

    /// Detaches the drive if its paths no longer lead to its directories and files. Each call checks the next batch of files.
    /// Blocks.
    pub fn check(&self) {
        self.drive_files.check();
    }

    /// Fails unless the drive belongs to `cluster`.
    pub fn require(&self, cluster: ClusterId) -> Result<(), DirError> {
        let found = self.identity();
        if found.cluster != cluster {
            return Err(DirError::OtherCluster { path: self.path.clone(), found: found.cluster, expected: cluster });
        }
        Ok(())
    }

    /// Durably records that the cluster has been initialized. Idempotent.
    pub fn mark_formed(&self) -> Result<(), DirError> {
        let mut identity = self.identity.lock();
        if identity.state == Formation::Formed {
            return Ok(());
        }
        let formed = DriveIdentity { state: Formation::Formed, ..*identity };
        write_atomically(&*self.files, &self.path, IDENTITY, formed.encode())?;
        *identity = formed;
        Ok(())
    }

    /// Durably assigns the drive to another node, with that node's member record. The previous node's operation log
    /// remains on the drive and is not used.
    pub fn move_to(&self, node: NodeId, member_record: MemberRecord) -> Result<(), DirError> {
        // Replace the member record before the identity, so that after a crash the new node cannot find the old node's member id.
        self.set_member_record(member_record)?;
        self.forget_metadata_drives()?;
        let mut identity = self.identity.lock();
        let moved = DriveIdentity { node, ..*identity };
        write_atomically(&*self.files, &self.path, IDENTITY, moved.encode())?;
        *identity = moved;
        Ok(())
    }

    /// Reads the member record, or returns the default if the drive has none.
    pub fn member_record(&self) -> Result<MemberRecord, DirError> {
        let file = self.path.join(MEMBER);
        let corrupt =
            |reason: String| DirError::Corrupt { file: file.clone(), reason: Fault::new(FaultKind::Damaged, reason) };
        match read_small(&*self.reserve, &file, DRIVE_JSON_BYTES_MAX) {
            Ok(Some(text)) => MemberRecord::decode(&text).map_err(|error| match error {
                InvalidMemberRecord::Corrupt(reason) => corrupt(reason),
                source @ InvalidMemberRecord::Newer { .. } => DirError::NewerRecord { file: file.clone(), source },
            }),
            Ok(None) => Err(corrupt("too long".to_owned())),
            Err(DirError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(MemberRecord::default()),
            Err(error) => Err(error),
        }
    }

    pub fn set_member_record(&self, member_record: MemberRecord) -> Result<(), DirError> {
        write_atomically(&*self.reserve, &self.path, MEMBER, member_record.encode())
    }

    /// Changes the member record atomically, also with respect to other callers of this method.
    pub fn update_member_record(&self, change: impl FnOnce(&mut MemberRecord)) -> Result<(), DirError> {
        let _changing = self.record_lock.lock();
        let mut record = self.member_record()?;
        change(&mut record);
        self.set_member_record(record)
    }

    pub fn generations(&self) -> GenerationDirs {
        GenerationDirs(self.reserve.clone())
    }

    /// The generation to which [`Self::log`] and [`Self::runs`] belong. It is 0 until [`Self::use_generation`] is called.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Selects a generation and creates its directories. It is selected even if that fails, so that no other log is read.
    pub fn use_generation(&self, generation: u64) -> Result<(), DirError> {
        self.generation.store(generation, Ordering::Release);
        if self.unwritable().is_some() {
            return Ok(());
        }
        let dirs = self.generations();
        dirs.create(generation).map_err(|error| io("create the directory", &dirs.root(generation), error))
    }

    /// Deletes the operation log and the runs on this drive. This is safe only if the node has left the Raft group or
    /// is rejoining with a new id, so that its earlier votes and acknowledgements no longer count.
    pub fn delete_log(&self) -> Result<(), DirError> {
        let (dirs, generation) = (self.generations(), self.generation());
        let failed = |error| io("delete the log and the runs", &dirs.root(generation), error);
        dirs.empty(generation).map_err(failed)?;
        // If the directory was replaced by a copy, the deletion seems to succeed, but the next start would find the log in the
        // copy. Fail in that case.
        self.check();
        if let Some(reason) = self.detached() {
            return Err(failed(io::Error::other(reason.to_string())));
        }
        self.forget_metadata_drives()
    }

    /// Removes the [`METADATA_ELSEWHERE`] marker, which says that the node's metadata is on metadata drives.
    pub fn forget_metadata_drives(&self) -> Result<(), DirError> {
        match self.reserve.remove(&self.path.join(METADATA_ELSEWHERE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| self.reserve.sync_dir(&self.path)),
        }
        .map_err(|error| io("remove a file", &self.path, error))
    }

    pub fn identity(&self) -> DriveIdentity {
        *self.identity.lock()
    }

    pub fn files(&self) -> &Arc<dyn FileSystem> {
        &self.files
    }

    /// The filesystem backed by the drive's metadata reserve. `log/`, `runs/`, `member.json` and `scrub.position` must
    /// be accessed through this, because they may be stored in the reserve.
    pub fn reserve(&self) -> &Arc<Reserve> {
        &self.reserve
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn chunks(&self) -> PathBuf {
        self.path.join(CHUNKS)
    }

    pub fn log(&self) -> PathBuf {
        self.generations().root(self.generation()).join(LOG)
    }

    pub fn runs(&self) -> PathBuf {
        self.generations().runs(self.generation())
    }

    pub fn run_cache(&self) -> PathBuf {
        self.path.join(CACHE)
    }

    /// Returns `None` if the file is missing or longer than `bytes_max`.
    pub(crate) fn read_scrub_position(&self, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
        match read_small(&*self.reserve, &self.path.join(SCRUB), bytes_max) {
            Ok(bytes) => Ok(bytes),
            Err(DirError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(DirError::Io { source, .. }) => Err(source),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    pub(crate) fn write_scrub_position(&self, bytes: Vec<u8>) -> io::Result<()> {
        match write_atomically(&*self.reserve, &self.path, SCRUB, bytes) {
            Err(DirError::Io { source, .. }) => Err(source),
            Err(error) => Err(io::Error::other(error)),
            Ok(()) => Ok(()),
        }
    }

    pub fn index(&self) -> PathBuf {
        self.path.join(INDEX)
    }
}

fn io(operation: &'static str, path: &Path, source: io::Error) -> DirError {
    DirError::Io { operation, path: path.to_owned(), source }
}

/// If flipping one bit makes a corrupt identity file valid, returns instructions for that fix. A server with a single disk has no
/// other way to recover.
fn correction(text: &[u8]) -> Option<String> {
    let corrected = |bit: usize| {
        let mut candidate = text.to_vec();
        candidate[bit / 8] ^= 1 << (bit % 8);
        DriveIdentity::decode(&candidate).ok()?;
        let number = candidate[..bit / 8].iter().filter(|byte| **byte == b'\n').count();
        let line = String::from_utf8_lossy(&candidate).lines().nth(number)?.trim().to_owned();
        Some(format!(". One bit has flipped: line {} must be `{line}`", number + 1))
    };
    (0..8 * text.len()).find_map(corrected)
}

fn load_reserve(files: &Arc<dyn FileSystem>, path: &Path) -> Result<Arc<Reserve>, DirError> {
    Reserve::load(files.clone(), path).map_err(|error| io("read the file", &path.join(RESERVE_FILE), error))
}

fn expect_drive(found: DirState, path: &Path) -> Result<(DriveIdentity, Vec<String>), DirError> {
    let path = path.to_owned();
    match found {
        DirState::Drive { identity, unknown } => Ok((identity, unknown)),
        DirState::Missing => Err(DirError::Missing(path)),
        DirState::Empty => Err(DirError::NotADrive(path)),
        DirState::Foreign(names) => Err(DirError::Foreign { path, names }),
        DirState::Corrupt(reason) => Err(DirError::Corrupt { file: path, reason }),
        DirState::Newer(found) => Err(DirError::Newer { path, found }),
    }
}

fn lock(files: &dyn FileSystem, path: &Path) -> Result<Arc<dyn File>, DirError> {
    let name = path.join(LOCK);
    let file = match files.create(&name) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists || is_read_only(&error) => {
            open_as_allowed(files, &name)
        }
        other => other,
    };
    let file = file.map_err(|e| io("open the lock", &name, e))?;
    match file.try_lock() {
        Ok(true) => Ok(file),
        Ok(false) => Err(DirError::Locked(path.to_owned())),
        Err(error) => Err(io("take the lock", &name, error)),
    }
}

/// Creates a directory and its missing ancestors, and syncs each parent to make the new entries durable.
fn create_dir_durably(files: &dyn FileSystem, path: &Path) -> Result<(), DirError> {
    let mut parents = Vec::new();
    for dir in path.ancestors().skip(1).filter(|dir| !dir.as_os_str().is_empty()) {
        parents.push(dir);
        if !matches!(files.list(dir), Err(error) if error.kind() == io::ErrorKind::NotFound) {
            break;
        }
    }
    files.create_dir_all(path).map_err(|e| io("create the directory", path, e))?;
    parents.into_iter().try_for_each(|dir| files.sync_dir(dir).map_err(|e| io("sync the directory", dir, e)))
}

fn create_subdirs(files: &dyn FileSystem, path: &Path, class: DriveClass) -> Result<(), DirError> {
    let subdirs: &[&str] = match class {
        DriveClass::Data => &[CHUNKS, LOG, RUNS, INDEX],
        DriveClass::Metadata => &[LOG, RUNS, CACHE],
    };
    for subdir in subdirs {
        let subdir = path.join(subdir);
        files.create_dir_all(&subdir).map_err(|e| io("create the directory", &subdir, e))?;
    }
    files.sync_dir(path).map_err(|e| io("sync the directory", path, e))
}

/// Returns `None` if the file is longer than `bytes_max`.
fn read_small(files: &dyn FileSystem, path: &Path, bytes_max: u64) -> Result<Option<Vec<u8>>, DirError> {
    let read = || -> io::Result<Option<Vec<u8>>> {
        let file = files.open_read_only(path)?;
        let length = file.len()?;
        if length > bytes_max {
            return Ok(None);
        }
        let mut bytes = vec![0; length as usize];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(Some(bytes))
    };
    read().map_err(|error| io("read the file", path, error))
}

/// Replaces a file atomically: write a temporary file, sync it, rename it, and sync the directory.
fn write_atomically(files: &dyn FileSystem, dir: &Path, name: &str, content: Vec<u8>) -> Result<(), DirError> {
    let (temporary, path) = (dir.join(format!("{name}.new")), dir.join(name));
    let write = || -> io::Result<()> {
        generation_dirs::unless_absent(files.remove(&temporary))?;
        let file = files.create(&temporary)?;
        file.write_all_vectored_at(&[Bytes::from(content)], 0)?;
        file.sync_data()?;
        files.rename(&temporary, &path)?;
        files.sync_dir(dir)
    };
    write().map_err(|error| io("write the file", &path, error))
}

#[cfg(test)]
mod tests;
