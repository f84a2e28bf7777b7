//! Rules for files that hold keys: they are stored on no data drive, readable by their owner only, and durable before use.
//!
//! Also loads the cluster file of `cairn dev` and `cairn server`, which create it themselves.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

use cairn_core::{ClusterId, Entropy};
use cairn_storage_node::{DriveDir, DriveIdentity, Formation};

use crate::config::cluster_file::{ClusterFile, ClusterFileError};
use crate::config::cluster_secret::ClusterSecret;
use crate::config::credentials::Credentials;
use crate::config::join_token::SharedSecret;
use crate::config::state_dir::CLUSTER_FILE;

/// A key file or its directory is on a data drive, so a stolen drive would carry its own keys.
#[derive(Debug, thiserror::Error)]
#[error(
    "{path} is inside the drive {drive}: keys must not be stored on a data drive. Choose a location outside it, preferably on another disk",
    path = path.display(),
    drive = drive.display()
)]
pub struct InsideDrive {
    pub path: PathBuf,
    pub drive: PathBuf,
}

/// Refuses a path that is inside one of `drives`, or inside any other formatted drive. `path` and `drives` need not exist yet.
pub fn require_outside_drives(path: &Path, drives: &[PathBuf]) -> Result<(), InsideDrive> {
    let real = resolve(path);
    let named = drives.iter().map(PathBuf::as_path).find(|drive| real.starts_with(resolve(drive)));
    match named.or_else(|| real.ancestors().find(|dir| DriveDir::identity_path(dir).exists())) {
        Some(drive) => Err(InsideDrive { path: path.to_owned(), drive: drive.to_owned() }),
        None => Ok(()),
    }
}

/// Applies [`require_outside_drives`] to a state directory and to its key files, which may be symbolic links.
pub fn require_state_outside_drives(dir: &Path, drives: &[PathBuf]) -> Result<(), InsideDrive> {
    let paths = [dir.to_owned(), dir.join(CLUSTER_FILE), Credentials::path_in(dir)];
    paths.iter().try_for_each(|path| require_outside_drives(path, drives))
}

/// Resolves symbolic links in the part of a path that exists, and `..` in the rest.
pub(crate) fn resolve(path: &Path) -> PathBuf {
    let mut real = PathBuf::new();
    for component in std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).components() {
        if component == Component::ParentDir {
            real.pop();
        } else {
            real.push(component);
            real = real.canonicalize().unwrap_or(real);
        }
    }
    real
}

/// Creates a directory and its missing parents, and makes each of them durable in its parent.
pub fn create_directory(dir: &Path, mode: u32) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let missing: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
    fs::DirBuilder::new().recursive(true).mode(mode).create(&dir)?;
    missing.into_iter().try_for_each(sync_parent)
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{path} is not writable by user {user}: {source}. {remedy}",
    remedy = ownership_remedy(),
    path = path.display(),
    user = rustix::process::geteuid().as_raw()
)]
pub struct NotWritable {
    path: PathBuf,
    source: io::Error,
}

impl NotWritable {
    pub fn is_denied(&self) -> bool {
        self.source.kind() == io::ErrorKind::PermissionDenied
    }
}

fn ownership_remedy() -> String {
    if !crate::config::host::is_image() {
        return "Change its owner or permissions, or choose another directory (for the key files, with --state)"
            .to_owned();
    }
    let owner = format!("{}:{}", rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    format!(
        "Mount a writable volume there. For a directory of the host, run `sudo chown -R {owner} DIR` on the host; for a named volume, \
         `docker run --rm -v VOLUME:/volume busybox chown -R {owner} /volume`"
    )
}

/// Refuses a directory in which this process cannot create files. If it does not exist, it must be possible to create it.
pub fn require_writable(dir: &Path) -> Result<(), NotWritable> {
    let existing = resolve(dir).ancestors().find(|dir| dir.exists()).unwrap_or(dir).join("");
    let checked = rustix::fs::access(&existing, rustix::fs::Access::WRITE_OK | rustix::fs::Access::EXEC_OK);
    checked.map_err(|error| NotWritable { path: dir.to_owned(), source: error.into() })
}

/// Writes and syncs a temporary file with mode 0600. The caller gives it its final name and then calls [`sync_parent`].
pub fn write_temporary(path: &Path, content: &[u8]) -> io::Result<()> {
    // Remove any leftover file first, because the mode is set only when a file is created.
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(content)?;
    file.sync_all()
}

/// Replaces `path` atomically and durably with a private file. `temporary` must be in the same directory.
pub fn replace(path: &Path, temporary: &Path, content: &[u8]) -> io::Result<()> {
    write_temporary(temporary, content)?;
    fs::rename(temporary, path)?;
    sync_parent(path)
}

/// Makes the directory entry of a path durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    fs::File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Loads the cluster file that belongs to these drives from a state directory, or creates it with the configured
/// secret or a new one.
///
/// No existing file is overwritten. If the drives are new, the file of an earlier cluster is renamed, because its drives may
/// still exist.
pub fn load_or_create_cluster_file(
    dir: &Path,
    drives: impl IntoIterator<Item = DriveIdentity>,
    configured: Option<&SharedSecret>,
    entropy: &dyn Entropy,
) -> Result<ClusterFile, ClusterFileError> {
    let path = dir.join(CLUSTER_FILE);
    let drive = drives.into_iter().max_by_key(|drive| drive.state == Formation::Formed);
    let formed = drive.filter(|drive| drive.state == Formation::Formed);
    match (ClusterFile::read_if_present(&path)?, formed) {
        (Some(file), _) if drive.is_some_and(|drive| drive.cluster == file.cluster) => {
            return configured.iter().try_for_each(|secret| secret.require_match(&file, &path)).map(|()| file);
        }
        (Some(file), Some(drive)) => {
            return Err(ClusterFileError::OtherCluster { path, found: file.cluster, expected: drive.cluster });
        }
        (Some(file), None) => {
            let archived = dir.join(format!("cluster-{}.json", file.cluster));
            fs::rename(&path, &archived).map_err(|source| ClusterFileError::File { path: path.clone(), source })?;
            tracing::info!(path = %archived.display(), "renamed the cluster file of an earlier cluster");
        }
        (None, Some(_)) if configured.is_none() => tracing::warn!(
            path = %path.display(),
            "the cluster file is missing: continuing with a new secret. Objects are not affected. \
             Existing access keys are refused until the old file is restored"
        ),
        (None, _) => {}
    }
    let cluster = drive.map_or_else(|| ClusterId(entropy.next_u128()), |drive| drive.cluster);
    let secret = configured.map_or_else(|| ClusterSecret::generate(entropy), |configured| configured.secret().clone());
    let file = ClusterFile::new(cluster, secret);
    file.write(&path)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use cairn_core::entropy::SystemEntropy;

    use super::*;

    #[test]
    fn new_cluster_keeps_the_file_of_an_earlier_one() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] =
            [(); 2].map(|()| load_or_create_cluster_file(dir.path(), [], None, &SystemEntropy).unwrap());
        assert!(first.cluster != second.cluster && first.secret != second.secret);
        assert_eq!(ClusterFile::read(&dir.path().join(format!("cluster-{}.json", first.cluster))).unwrap(), first);
    }

    #[test]
    fn dangling_link_to_a_cluster_file_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("unmounted", dir.path().join(CLUSTER_FILE)).unwrap();
        assert!(load_or_create_cluster_file(dir.path(), [], None, &SystemEntropy).is_err());
    }

    #[test]
    fn leftover_temporary_file_does_not_keep_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("leftover");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        write_temporary(&path, b"key").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
