//! `drives.json` in the state directory: the drives that were added or retired while the node ran, so that its settings need not
//! change.
//!
//! A record is used only if the settings list one of its paths. A node that is started on copies of the drives at other paths
//! therefore never opens the originals, even with a copy of the state directory. The file says only where to look: a drive is
//! identified by its contents.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use cairn_core::NodeId;
use cairn_journal::FileSystem;
use cairn_storage_node::{DirState, DriveClass, DriveDir, DriveIdentity, Formation};
use serde::{Deserialize, Serialize};

use crate::config::node::NodeConfig;
use crate::config::{checksum, key_files, state_dir};
use crate::drives::markers::drill;
use crate::terminal;

const FILE: &str = "drives.json";

const VERSION: u32 = 1;

#[derive(Debug, thiserror::Error)]
pub enum RememberedError {
    #[error("cannot read {file}: {error}. Restore the file, or delete it and list all drives in the settings")]
    Unreadable { file: PathBuf, error: io::Error },
    #[error(
        "none of this node's drives is present, and {retired} is no longer one of them. Mount the disks that {file} names. To \
         start as a new node on the listed directories, delete that file"
    )]
    NoDrives { file: PathBuf, retired: PathBuf },
}

#[derive(Debug, Serialize, Deserialize)]
struct Contents {
    version: u32,
    /// Several nodes can share a state directory.
    nodes: Vec<Record>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    node: NodeId,
    /// The paths that the settings have named.
    listed: BTreeSet<PathBuf>,
    added: BTreeSet<PathBuf>,
    /// The listed or added paths at which no drive is expected any more.
    retired: BTreeSet<PathBuf>,
}

impl Record {
    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.listed.iter().chain(&self.added)
    }
}

fn read(state: &Path) -> io::Result<Vec<Record>> {
    let text = match std::fs::read(state.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        // Ignore an inaccessible state directory here. It is reported when the key files are read.
        Err(_) if !state.join(".").is_dir() => return Ok(Vec::new()),
        text => text?,
    };
    match checksum::decode(&text)? {
        Contents { version: VERSION, nodes } => Ok(nodes),
        Contents { version, .. } => Err(io::Error::other(format!("this release does not support version {version}"))),
    }
}

/// The paths of all added drives. Touches no drive, and leaves it to [`resolve`] to report an unreadable file.
pub fn added(state: &Path) -> impl Iterator<Item = PathBuf> {
    read(state).unwrap_or_default().into_iter().flat_map(|record| record.added)
}

/// Like [`added`], but with the listed paths too. Retired paths are among them.
pub fn paths(state: &Path) -> Vec<PathBuf> {
    read(state).unwrap_or_default().iter().flat_map(Record::paths).cloned().collect()
}

/// Whether `path` is one of `paths`, after symbolic links are resolved.
pub fn contains<'a>(paths: impl IntoIterator<Item = &'a PathBuf>, path: &Path) -> bool {
    let path = key_files::resolve(path);
    paths.into_iter().any(|other| key_files::resolve(other) == path)
}

pub fn identity(files: &dyn FileSystem, path: &Path) -> Option<DriveIdentity> {
    match DriveDir::inspect(files, path) {
        Ok(DirState::Drive { identity, .. }) => Some(identity),
        // An error is ignored here, because it is reported when the directory is opened.
        _ => None,
    }
}

/// The directories to open: the `listed` ones and the added ones, without retired ones that hold no drive. Changes nothing.
pub fn resolve(
    files: &dyn FileSystem,
    config: &NodeConfig,
    listed: &[PathBuf],
) -> Result<Vec<PathBuf>, RememberedError> {
    let file = config.state.join(FILE);
    let records = read(&config.state).map_err(|error| RememberedError::Unreadable { file: file.clone(), error })?;
    if records.is_empty() || drill::find_marked(files, listed).is_some() {
        return Ok(listed.to_vec());
    }
    let mut found: Vec<DriveIdentity> = listed.iter().filter_map(|path| identity(files, path)).collect();
    let is_own = |record: &&Record| found.iter().any(|drive| drive.node == record.node);
    let applies = |record: &&Record| {
        (found.is_empty() || is_own(record)) && listed.iter().any(|path| contains(record.paths(), path))
    };
    let Some(record) = records.iter().rfind(applies) else {
        for path in records.iter().filter(is_own).flat_map(|record| record.added.difference(&record.retired)) {
            if identity(files, path).is_some_and(|added| found.iter().all(|drive| drive.drive != added.drive)) {
                terminal::notice(format_args!(
                    "{} is not opened, because the listed drives were moved or copied since it was added. If they were moved, list it too",
                    path.display()
                ));
            }
        }
        return Ok(listed.to_vec());
    };
    let mut dirs = listed.to_vec();
    for path in &record.added {
        if contains(dirs.iter().chain(&config.metadata_drives), path) {
            continue;
        }
        match DriveDir::inspect(files, path) {
            Ok(DirState::Drive { identity, .. })
                if identity.node == record.node && identity.class == DriveClass::Data =>
            {
                // Skip an added path if a copy of the same drive was already found: a listed path takes precedence.
                if found.iter().all(|drive| drive.drive != identity.drive) {
                    found.push(identity);
                    dirs.push(path.clone());
                }
            }
            // Skip a path that now holds something else. If its former drive is still needed, the status reports it as missing.
            Ok(DirState::Drive { .. } | DirState::Foreign(_)) => {}
            _ => dirs.push(path.clone()),
        }
    }
    if found.iter().any(|drive| drive.node == record.node && drive.state == Formation::Formed) {
        dirs.retain(|path| !contains(&record.retired, path) || identity(files, path).is_some());
        return Ok(dirs);
    }
    // No existing drive was found, so the start may format every directory: return only the listed ones. A cluster node formats
    // without asking, so refuse a retired path while added drives are still expected.
    match listed.iter().find(|path| contains(&record.retired, path)) {
        Some(retired) if config.is_cluster_node() && !record.added.is_subset(&record.retired) => {
            Err(RememberedError::NoDrives { file, retired: retired.clone() })
        }
        _ => Ok(listed.to_vec()),
    }
}

#[derive(Debug)]
pub enum Change {
    Add(PathBuf),
    Retire(PathBuf),
    /// Exactly these paths are in use.
    InUse(BTreeSet<PathBuf>),
}

/// Durably changes the record of the node that has the drives at `open`. Touches no drive, since one may hang.
pub async fn record(state: Option<&Path>, node: NodeId, open: Vec<PathBuf>, change: Change) -> io::Result<()> {
    let Some(state) = state.map(Path::to_owned) else { return Ok(()) };
    tokio::task::spawn_blocking(move || write(&state, node, &open, change)).await?
}

fn write(state: &Path, node: NodeId, open: &[PathBuf], change: Change) -> io::Result<()> {
    let file = state.join(FILE);
    let only_updates = matches!(change, Change::InUse(_));
    if only_updates && !file.try_exists()? {
        return Ok(());
    }
    let open: BTreeSet<PathBuf> = open.iter().map(std::path::absolute).collect::<io::Result<_>>()?;
    let _lock = state_dir::lock(state)?;
    let mut nodes = read(state)?;
    let is_own = |record: &Record| record.node == node && record.paths().any(|path| open.contains(path));
    let before = nodes.iter().rposition(is_own).map(|at| nodes.remove(at));
    let mut record = match &before {
        Some(record) => record.clone(),
        None if only_updates => return Ok(()),
        None => Record { node, listed: BTreeSet::new(), added: BTreeSet::new(), retired: BTreeSet::new() },
    };
    record.listed.extend(open.difference(&record.added).cloned());
    match change {
        Change::Add(path) => {
            record.retired.remove(&path);
            record.added.insert(path);
        }
        Change::Retire(path) => {
            record.retired.insert(std::path::absolute(path)?);
        }
        Change::InUse(paths) => {
            record.retired =
                record.paths().chain(&record.retired).filter(|path| !paths.contains(*path)).cloned().collect();
        }
    }
    if before.as_ref() == Some(&record) {
        return Ok(());
    }
    nodes.push(record);
    let temporary = state.join(".drives.json.new");
    key_files::replace(&file, &temporary, &checksum::encode(&Contents { version: VERSION, nodes })?)
}

#[cfg(test)]
mod tests;
