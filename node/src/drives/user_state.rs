//! Chooses the state directory of a standalone server whose settings name none (`docs/reference/temporary-server.md`).
//!
//! For a user who cannot use `/var/lib/cairn`, each server gets a state directory of its own. It is found by the cluster id on
//! the drives, so the drives can be moved. It also records their paths, so that a start can recognize a copy of a drive, or an
//! empty directory where a drive used to be.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cairn_admin_api::format::shell::quote;
use cairn_journal::files::real::RealFs;
use cairn_platform::process::has_exited;
use cairn_storage_node::{DriveIdentity, Formation};
use rustix::process::geteuid;

use crate::config::cluster_file::{ClusterFile, ClusterFileError};
use crate::config::node::DEFAULT_STATE_DIR;
use crate::config::state_dir::{CLUSTER_FILE, RunningNode, StateFileError, read_nodes};
use crate::config::{checksum, key_files, takeover};
use crate::drives::remembered;

/// A JSON array with the paths of the drives at the last start.
const PATHS_FILE: &str = "drive-paths.json";

#[derive(Debug, thiserror::Error)]
pub enum UserStateError {
    #[error(transparent)]
    File(#[from] StateFileError),
    #[error(transparent)]
    Cluster(#[from] ClusterFileError),
    #[error(
        "{copy} is a copy of {original}, and two servers cannot share a state directory: copy that too, with `cp -Rp {} NEW`, and add \
         --state NEW, where NEW is a new directory",
        quote(&.state.to_string_lossy())
    )]
    CopiedDrive { copy: PathBuf, original: PathBuf, state: PathBuf },
    #[error(
        "the keys of {drive} are not in {root}, and this user cannot use {DEFAULT_STATE_DIR}: start the server as the user who created \
         it, or name its state directory with --state. If that is lost, name a new one and list every drive, including those that were \
         added later: objects are kept, but access keys are not"
    )]
    NoKeys { drive: PathBuf, root: PathBuf },
    #[error(
        "{0} belongs to another user, and its keys are not in {DEFAULT_STATE_DIR}: start the server as that user, or name the state \
         directory with --state"
    )]
    OtherUser(PathBuf),
}

/// The parent of this user's state directories.
fn root() -> Option<PathBuf> {
    let below_home = if std::env::consts::OS == "macos" { "Library/Application Support" } else { ".local/state" };
    let configured = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
    let default = std::env::home_dir().map(|home| home.join(below_home));
    configured.into_iter().chain(default).find(|dir| dir.is_absolute()).map(|dir| dir.join("cairn"))
}

/// This user's state directories, ordered by when their drive paths were last written, newest first.
pub fn list() -> Result<Vec<PathBuf>, StateFileError> {
    let Some(root) = root().filter(|root| root.is_dir()) else { return Ok(Vec::new()) };
    let listed = root.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut states: Vec<PathBuf> = listed.map_err(|source| StateFileError { path: root, source })?;
    states.retain(|state| state.is_dir());
    states.sort_by_cached_key(|state| state.join(PATHS_FILE).metadata().and_then(|file| file.modified()).ok());
    states.reverse();
    Ok(states)
}

/// The state directories whose server is running. The process ids in `nodes.json` are checked, because a killed server leaves
/// that file behind.
pub fn running() -> Vec<PathBuf> {
    let is_alive = |node: &RunningNode| !has_exited(node.pid);
    let states = list().into_iter().flatten().map(|state| state.read_link().unwrap_or(state));
    states.filter(|state| read_nodes(state).is_ok_and(|nodes| nodes.iter().any(is_alive))).collect()
}

fn formed_drive(path: &Path) -> Option<DriveIdentity> {
    remembered::identity(&*RealFs::shared(), path).filter(|drive| drive.state == Formation::Formed)
}

pub fn read_paths(state: &Path) -> Result<Vec<PathBuf>, StateFileError> {
    let path = state.join(PATHS_FILE);
    let paths = match std::fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        text => text.and_then(|text| checksum::decode(&text)),
    };
    paths.map_err(|source| StateFileError { path, source })
}

/// This user's state directory for these drives, if there is one. Changes nothing.
pub fn find(drives: &[PathBuf]) -> Result<Option<PathBuf>, UserStateError> {
    let states = list()?;
    if states.is_empty() {
        return Ok(None);
    }
    let formed: Vec<_> = drives.iter().filter_map(|path| Some((path, formed_drive(path)?))).collect();
    for state in states {
        let known = read_paths(&state)?.into_iter().chain(remembered::paths(&state));
        let (listed, others): (Vec<_>, Vec<_>) = known.partition(|path| remembered::contains(drives, path));
        let is_own = match (formed.first(), ClusterFile::read_if_present(&state.join(CLUSTER_FILE))) {
            (None, _) => !listed.is_empty(),
            (Some((_, drive)), Ok(file)) => file.is_some_and(|file| file.cluster == drive.cluster),
            (Some(_), Err(_)) if listed.is_empty() => false,
            (Some(_), Err(error)) => return Err(error.into()),
        };
        if !is_own {
            continue;
        }
        for original in others {
            let id = formed_drive(&original).map(|drive| drive.drive);
            if let Some(&(copy, _)) = formed.iter().find(|(_, drive)| Some(drive.drive) == id) {
                return Err(UserStateError::CopiedDrive { copy: copy.clone(), original, state });
            }
        }
        return Ok(Some(state));
    }
    Ok(None)
}

/// Chooses the state directory, and changes nothing. With `form`, the directory of an earlier server at these paths is not
/// reused, because that server's drives may still exist elsewhere.
pub fn choose(drives: &[PathBuf], form: bool) -> Result<PathBuf, UserStateError> {
    let formed = drives.iter().find(|path| formed_drive(path).is_some());
    let found = find(drives)?;
    let is_system = found.is_none() && is_for_this_user(Path::new(DEFAULT_STATE_DIR));
    if let Some(state) = found.filter(|_| !form || formed.is_some()) {
        return Ok(state);
    }
    match (root().filter(|_| !is_system), formed) {
        (None, Some(drive)) if may_have_keys_of_another_user(drive) => Err(UserStateError::OtherUser(drive.clone())),
        (None, _) => Ok(DEFAULT_STATE_DIR.into()),
        (Some(root), Some(drive)) => Err(UserStateError::NoKeys { drive: drive.clone(), root }),
        (Some(root), None) => Ok(unused_directory(&root, drives)),
    }
}

/// Whether this drive's keys may be in another user's state directory. A start with `sudo` would not find them, and would create
/// new ones. Checks the owner of the files, because the mount point often has a different owner.
fn may_have_keys_of_another_user(drive: &Path) -> bool {
    let entries = drive.read_dir().into_iter().flatten().filter_map(|entry| entry.ok()?.metadata().ok());
    let is_foreign = entries.filter(std::fs::Metadata::is_file).any(|file| file.uid() != geteuid().as_raw());
    is_foreign && !Path::new(DEFAULT_STATE_DIR).join(CLUSTER_FILE).exists()
}

/// Whether this user should use the state directory `dir`. The user's own directory qualifies even if it is read-only or links to
/// an unmounted disk: a server that switched to a new one would format the mount points of its missing drives.
fn is_for_this_user(dir: &Path) -> bool {
    let is_owned = dir.metadata().map_or(dir.is_symlink(), |dir| dir.uid() == geteuid().as_raw());
    is_owned || geteuid().is_root() || key_files::require_writable(dir).is_ok()
}

/// A path for a new state directory. Its name includes a hash of a drive's full path, so that two servers that start at the same
/// time do not choose the same one.
fn unused_directory(root: &Path, drives: &[PathBuf]) -> PathBuf {
    let drive = drives.iter().map(|path| key_files::resolve(path)).min().unwrap_or_default();
    let name = drive.file_name().unwrap_or_default().to_string_lossy();
    let mut hash = blake3::hash(drive.as_os_str().as_encoded_bytes());
    loop {
        let state = root.join(format!("{name:.32}-{}", &hash.to_hex()[..12]));
        if !state.exists() {
            return state;
        }
        hash = blake3::hash(hash.as_bytes());
    }
}

/// Records the paths of the listed and the locked drives, if `state` is one of this user's state directories.
pub fn record_paths(state: &Path, drives: &[PathBuf]) -> Result<(), StateFileError> {
    if state.parent() != root().as_deref() {
        return Ok(());
    }
    let mut paths: Vec<PathBuf> = drives.iter().map(|path| key_files::resolve(path)).collect();
    // Record the unresolved paths too, because a link cannot be resolved while its disk is unmounted.
    paths.extend(drives.iter().filter_map(|path| std::path::absolute(path).ok()));
    paths.sort();
    paths.dedup();
    if read_paths(state).is_ok_and(|recorded| recorded == paths) {
        return Ok(());
    }
    let path = state.join(PATHS_FILE);
    let temporary = path.with_extension("new");
    let write = || key_files::replace(&path, &temporary, &checksum::encode(&paths)?);
    write().map_err(|source| StateFileError { path, source })
}

/// Links the state directory of a MinIO takeover into this user's state directories, so that commands find it.
pub fn link(state: &Path) -> io::Result<()> {
    // Create no link inside a MinIO drive, which can be the home directory in the container image.
    let Some(root) = root().filter(|root| !root.ancestors().any(takeover::has_minio)) else { return Ok(()) };
    let state = key_files::resolve(state);
    let link = root.join(format!("takeover-{}", &blake3::hash(state.as_os_str().as_encoded_bytes()).to_hex()[..12]));
    key_files::create_directory(&root, 0o700)?;
    if link.is_symlink() { Ok(()) } else { std::os::unix::fs::symlink(state, link) }
}
