//! The directories from which this process may migrate: those that it has taken over, and those under `--import-dir`.
//!
//! An administrator of the store may have no rights on the machine, so a target's address cannot open any other directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_admin_api::api::problem::{Problem, ProblemKind, Severity};
use cairn_apply::MinioImport;
use cairn_core::WallTime;
use cairn_core::lock::Mutex;
use cairn_migration::OpenDrives;
use cairn_minio_drives::{CAIRN_DIRECTORY, Drives, Error, Kind, Secrets};
use cairn_storage_node::DriveDir;

use crate::config::import::{self, ImportSettings};
use crate::config::key_files::{self, resolve};
use crate::config::node::NodeConfig;
use crate::config::{ranges, takeover};

/// The name of the target that a takeover migrates from.
pub const TAKEOVER_TARGET: &str = "minio";

/// A target address that means the directories on which the server was started. It contains no paths, so that the directories can
/// be mounted elsewhere.
pub const TAKEOVER_ADDRESS: &str = "takeover";

const RESERVE_PERCENT_DEFAULT: u8 = 10;

/// The share of the space that a migration leaves free if it prunes the source. It is smaller than the default because a source
/// file is deleted only after it was copied, so copying must work on a nearly full disk.
const RESERVE_PERCENT_PRUNING: u8 = 2;

/// Directories are opened again after this time, to notice a drive that has returned or a MinIO that was started.
const REOPEN_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Imports {
    config: NodeConfig,
    secrets: Secrets,
    open: Mutex<BTreeMap<String, (Instant, Arc<Drives>)>>,
    protected: Mutex<BTreeSet<PathBuf>>,
    /// Held while MinIO's files are compared with the takeover, so that a disk that hangs blocks only one thread.
    pub(crate) comparing: Arc<tokio::sync::Mutex<()>>,
    /// Whether the state directory is on a drive.
    pub(crate) has_keys_on_drive: bool,
}

impl Imports {
    pub fn new(config: &NodeConfig) -> anyhow::Result<Self> {
        if config.taken_over.is_empty() && config.import.dirs.is_empty() {
            return Ok(Self::default());
        }
        let has_keys_on_drive = takeover::has_keys_on_drive(config);
        let imports =
            Self { config: config.clone(), secrets: config.import.secrets()?, has_keys_on_drive, ..Self::default() };
        imports.protect([config.all_drives(), config.named_files.clone(), vec![config.state.clone()]].concat());
        imports.protect(import::minio_secret_files());
        Ok(imports)
    }

    pub(crate) fn reserve_percent(&self, is_pruning: bool) -> u8 {
        self.config.import.reserve_percent.unwrap_or(if is_pruning {
            RESERVE_PERCENT_PRUNING
        } else {
            RESERVE_PERCENT_DEFAULT
        })
    }

    pub(crate) fn keys_problem(&self) -> Option<Problem> {
        if !self.has_keys_on_drive {
            return None;
        }
        let message =
            format!("the keys in {} are on a data drive, and are lost or stolen with it", self.config.state.display());
        let next = "To move them, restart the server with --state and a directory on another disk or volume.";
        Some(Problem::new(ProblemKind::KeyFileExposed, Severity::Note, message, next))
    }

    /// Whether the only copy of the cluster secret is on a data drive, as far as the settings show.
    pub(crate) fn has_keys_only_on_drive(&self) -> bool {
        self.has_keys_on_drive && self.config.cluster_secret.is_none()
    }

    /// Fails if MinIO still runs, because clients would write to two servers. Drives that cannot be opened do not prevent a
    /// start, because they may no longer be needed.
    pub(crate) fn require_minio_stopped(&self) -> Result<(), Error> {
        self.open_taken_over().ok().flatten().as_ref().map_or(Ok(()), require_stopped)
    }

    /// Like [`OpenDrives::open`] for the taken-over drives, but works while MinIO runs. `None` if MinIO's files are gone.
    pub(crate) fn open_taken_over(&self) -> Result<Option<Drives>, Error> {
        self.paths(TAKEOVER_ADDRESS).ok().map(|paths| Drives::open(&paths, self.secrets.clone())).transpose()
    }

    fn paths(&self, address: &str) -> Result<Vec<PathBuf>, String> {
        if address == TAKEOVER_ADDRESS {
            if !self.config.taken_over.iter().any(|dir| takeover::has_minio(dir)) {
                return Err("none of this server's directories has MinIO's files".to_owned());
            }
            // Keep empty directories, which are missing MinIO drives. Skip those that were added as Cairn drives.
            let is_added = |dir: &Path| DriveDir::identity_path(dir).exists();
            return Ok(self.config.taken_over.iter().filter(|dir| !is_added(dir)).cloned().collect());
        }
        let mut paths = Vec::new();
        for pattern in address.split(',') {
            for text in ranges::expand(pattern)? {
                let path = resolve(Path::new(&text));
                if !text.starts_with('/') || !self.config.import.dirs.iter().any(|dir| path.starts_with(resolve(dir))) {
                    return Err(format!("{text} is not an absolute path under the server's --import-dir"));
                }
                paths.push(path);
            }
        }
        Ok(paths)
    }

    pub(crate) fn state_dir(&self) -> &Path {
        &self.config.state
    }

    /// Keeps these files and directories from being read as objects, and from being pruned.
    pub(crate) fn protect(&self, paths: impl IntoIterator<Item = PathBuf>) {
        for path in paths {
            if self.protected.lock().insert(path) {
                self.open.lock().clear();
            }
        }
    }

    /// Refuses a path that overlaps with Cairn's own files. Only the paths are compared here; an overlap through another mount or
    /// a hard link is detected later, when the source is read.
    fn require_no_own_files(path: &Path, own: &BTreeSet<PathBuf>) -> Result<(), String> {
        let mut own = own.iter().map(|own| resolve(own));
        let overlaps = |own: &PathBuf| {
            path.starts_with(own) || (own.starts_with(path) && !own.starts_with(path.join(CAIRN_DIRECTORY)))
        };
        match own.find(overlaps).or(key_files::require_outside_drives(path, &[]).err().map(|inside| inside.drive)) {
            Some(own) => Err(format!("{} overlaps with {}, which belongs to Cairn", path.display(), own.display())),
            None => Ok(()),
        }
    }
}

fn require_stopped(drives: &Drives) -> Result<(), Error> {
    let running = |server| Error::Unavailable(format!("{server}: stop it first"));
    drives.running_server().map(running).map_or(Ok(()), Err)
}

/// Reads the identities on MinIO's drives for a CLI command. Only the user's file permissions restrict the paths.
pub fn read_identities(drives: &[PathBuf], root_user: Option<&str>, now: WallTime) -> anyhow::Result<MinioImport> {
    let expanded: Result<Vec<_>, _> = drives.iter().map(|drive| ranges::expand(&drive.to_string_lossy())).collect();
    let drives = Vec::from_iter(expanded.map_err(anyhow::Error::msg)?.concat().into_iter().map(PathBuf::from));
    let drives = Drives::open(&drives, ImportSettings::default().secrets()?)?;
    anyhow::ensure!(drives.layout().kind != Kind::Plain, "this directory is not a drive of MinIO");
    Ok(MinioImport::from_tables(drives.identities()?, root_user, now))
}

impl OpenDrives for Imports {
    fn open(&self, address: &str) -> Result<Arc<Drives>, Error> {
        let mut open = self.open.lock();
        open.retain(|_, (opened, _)| opened.elapsed() < REOPEN_INTERVAL);
        if let Some((_, drives)) = open.get(address) {
            return Ok(drives.clone());
        }
        drop(open);
        let paths = self.paths(address).map_err(Error::Unavailable)?;
        let mut drives = Drives::open(&paths, self.secrets.clone())?;
        if drives.layout().kind != Kind::Erasure {
            let own = self.protected.lock().clone();
            if drives.layout().kind == Kind::Plain {
                paths.iter().try_for_each(|path| Self::require_no_own_files(path, &own)).map_err(Error::Unavailable)?;
            }
            drives.protect(&own);
        }
        let drives = Arc::new(drives);
        require_stopped(&drives)?;
        self.open.lock().insert(address.to_owned(), (Instant::now(), drives.clone()));
        Ok(drives)
    }
}
