//! Inspects the directories given to `cairn server` and plans the start. Inspection changes nothing, so a refused start
//! leaves the directories untouched.
//!
//! ```text
//! drives of one cluster and one machine        -> start, in any order and under any paths
//! a missing, empty or damaged directory        -> start without it, and warn
//! only empty directories                       -> refuse, unless --form is given
//! another cluster's drive, a copy, other files -> refuse
//! ```
//!
//! An empty directory next to existing drives is never formatted automatically, because it may be an unmounted disk.
//! `cairn drive replace` formats it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cairn_core::DriveId;
use cairn_core::fault::{Fault, FaultKind};
use cairn_journal::files::FileSystem;
use cairn_platform::device::is_media_error;
use cairn_storage_node::{DirError, DirState, DriveClass, DriveDir, DriveIdentity, Formation};

/// The directories do not allow a start. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// A directory does not hold a drive that this release can open.
    #[error(transparent)]
    Dir(#[from] DirError),
    /// No drive can be read, and this is the error of the first.
    #[error(
        "{0}. Check the disk, its cable and the kernel's log. If the filesystem has shut down after an error, unmount it, mount it \
         again with `-o ro`, and start the server (docs/how-to/disk-errors.md)"
    )]
    Unreadable(Fault),
    /// A directory is listed twice, possibly under different paths.
    #[error("{first} and {second} are the same directory")]
    ListedTwice { first: PathBuf, second: PathBuf },
    #[error("{first} and {second} are drives of different clusters")]
    TwoClusters { first: PathBuf, second: PathBuf },
    #[error("{first} and {second} are drives of different machines of the same cluster")]
    TwoNodes { first: PathBuf, second: PathBuf },
    #[error("{first} and {second} hold the same drive: one of them is a copy; move it away")]
    Duplicate { first: PathBuf, second: PathBuf },
    /// There is no drive, although the server has run before.
    #[error(
        "none of these directories holds a drive: {}. Are the disks mounted? To create a new cluster on \
         them, use --form, or another --state if the earlier server is still in use. For a throw-away server, run `cairn dev --temp`",
        list(.0)
    )]
    NoDrives(Vec<PathBuf>),
    #[error("{path} is a drive of an existing cluster: start without --form")]
    AlreadyBootstrapped { path: PathBuf },
    #[error("the creation of a cluster on these directories was interrupted: start again with --form")]
    BootstrapInterrupted,
}

pub(super) fn list(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
}

#[derive(Debug, PartialEq, Eq)]
pub struct Discovery {
    pub present: Vec<(PathBuf, DriveIdentity)>,
    pub to_format: Vec<PathBuf>,
    /// The directories that the server starts without.
    pub skipped: Vec<SkippedDir>,
    /// Whether the cluster was already created. If so, an empty operation log means that the log was lost, not that it is new.
    pub bootstrapped: bool,
}

/// A directory that holds no usable drive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkippedDir {
    pub path: PathBuf,
    pub reason: Fault,
    /// Whether the directory returned an I/O error or is damaged. If so, it is unknown which of the node's drives it holds.
    pub io_error: bool,
}

/// Inspects the directories and plans the start.
pub fn discover(files: &dyn FileSystem, paths: &[PathBuf], form: bool) -> Result<Discovery, DiscoveryError> {
    require_distinct(paths)?;
    let mut discovery =
        Discovery { present: Vec::new(), to_format: Vec::new(), skipped: Vec::new(), bootstrapped: false };
    let mut damaged = None;
    for path in paths {
        let skipped = |reason, io_error| SkippedDir { path: path.clone(), reason, io_error };
        let missing = |message: &str| skipped(Fault::new(FaultKind::Missing, message), false);
        match DriveDir::inspect(files, path) {
            Ok(DirState::Drive { identity, .. }) if identity.class == DriveClass::Metadata => {
                return Err(DirError::MetadataDrive(path.clone()).into());
            }
            Ok(DirState::Drive { identity, .. }) => discovery.present.push((path.clone(), identity)),
            Ok(DirState::Missing | DirState::Empty) if form => discovery.to_format.push(path.clone()),
            Ok(DirState::Missing) => discovery.skipped.push(missing("does not exist")),
            Ok(DirState::Empty) => discovery.skipped.push(missing("is empty")),
            Ok(DirState::Foreign(names)) => return Err(DirError::Foreign { path: path.clone(), names }.into()),
            Ok(DirState::Corrupt(detail)) => {
                discovery.skipped.push(skipped(Fault::new(detail.kind, format!("is damaged: {detail}")), true));
                damaged.get_or_insert(DirError::Corrupt { file: path.clone(), reason: detail });
            }
            Ok(DirState::Newer(version)) => {
                return Err(DirError::Newer { path: path.clone(), found: version }.into());
            }
            Err(error @ DirError::Io { .. }) if !form => {
                discovery.skipped.push(skipped(error.fault(), true));
                damaged.get_or_insert(error);
            }
            Err(error) => return Err(error.into()),
        }
    }
    require_one_node(&discovery.present)?;
    let bootstrapped = discovery.present.iter().find(|(_, identity)| identity.state == Formation::Formed);
    // Skip a damaged drive only if another drive shows that the cluster exists. Otherwise it may be the last drive of a cluster,
    // and a new cluster must not be created in its place.
    if let Some(error) = damaged.filter(|_| bootstrapped.is_none()) {
        let is_disk_error = matches!(&error, DirError::Io { source, .. } if is_media_error(source));
        return Err(if is_disk_error { DiscoveryError::Unreadable(error.fault()) } else { error.into() });
    }
    match bootstrapped {
        Some((path, _)) if form => return Err(DiscoveryError::AlreadyBootstrapped { path: path.clone() }),
        Some(_) => discovery.bootstrapped = true,
        None if form => {}
        None if discovery.present.is_empty() => return Err(DiscoveryError::NoDrives(paths.to_vec())),
        None => return Err(DiscoveryError::BootstrapInterrupted),
    }
    discovery.to_format.iter().try_for_each(|path| cairn_storage_node::require_capacity(files, path))?;
    Ok(discovery)
}

/// Refuses a directory that is listed twice, including under different paths.
pub fn require_distinct(paths: &[PathBuf]) -> Result<(), DiscoveryError> {
    let mut seen: BTreeMap<PathBuf, &Path> = BTreeMap::new();
    for path in paths {
        // A path that does not exist yet cannot be canonicalized, so compare its absolute form.
        let resolved = std::fs::canonicalize(path).or_else(|_| std::path::absolute(path));
        let resolved = resolved.unwrap_or_else(|_| path.clone());
        if let Some(first) = seen.insert(resolved, path) {
            return Err(DiscoveryError::ListedTwice { first: first.to_owned(), second: path.clone() });
        }
    }
    Ok(())
}

/// Refuses drives of different clusters or nodes, and copies of a drive.
pub fn require_one_node(drives: &[(PathBuf, DriveIdentity)]) -> Result<(), DiscoveryError> {
    let mut seen: BTreeMap<DriveId, &Path> = BTreeMap::new();
    let Some((first_path, first)) = drives.first() else { return Ok(()) };
    for (path, identity) in drives {
        let both = || (first_path.clone(), path.clone());
        if identity.cluster != first.cluster {
            let (first, second) = both();
            return Err(DiscoveryError::TwoClusters { first, second });
        }
        if identity.node != first.node {
            let (first, second) = both();
            return Err(DiscoveryError::TwoNodes { first, second });
        }
        if let Some(other) = seen.insert(identity.drive, path) {
            return Err(DiscoveryError::Duplicate { first: other.to_owned(), second: path.clone() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cairn_core::{ClusterId, NodeId, WallTime};
    use cairn_journal::files::real::RealFs;

    use super::*;

    fn format_drive(path: &Path, cluster: u128, node: u64, drive: u64, state: Formation) {
        let identity = DriveIdentity {
            cluster: ClusterId(cluster),
            node: NodeId(node),
            drive: DriveId(drive),
            state,
            created: WallTime(0),
            slot: None,
            class: DriveClass::Data,
        };
        let files: Arc<dyn FileSystem> = Arc::new(RealFs);
        DriveDir::format(files, path, identity).unwrap();
    }

    fn four_drives(home: &Path) -> Vec<PathBuf> {
        let paths: Vec<PathBuf> = (1..=4).map(|number| home.join(format!("disk-{number}"))).collect();
        paths.iter().zip(1..).for_each(|(path, drive)| format_drive(path, 7, 1, drive, Formation::Formed));
        paths
    }

    #[test]
    fn drives_are_identified_by_content_and_empty_directories_are_skipped() {
        let home = tempfile::tempdir().unwrap();
        let mut paths = four_drives(home.path());
        std::fs::remove_dir_all(&paths[3]).unwrap();
        paths.push(home.path().join("empty"));
        std::fs::create_dir(&paths[4]).unwrap();
        paths.reverse();
        let discovery = discover(&RealFs, &paths, false).unwrap();
        assert!(discovery.bootstrapped && discovery.to_format.is_empty());
        let ids: Vec<u64> = discovery.present.iter().map(|(_, identity)| identity.drive.0).collect();
        assert_eq!(ids, [3, 2, 1]);
        let reason: Vec<&str> = discovery.skipped.iter().map(|skipped| &*skipped.reason.message).collect();
        assert_eq!(reason, ["is empty", "does not exist"]);
        assert!(!paths[1].exists(), "inspection must not create directories");
    }

    #[test]
    fn bootstrap_needs_the_flag_and_no_existing_cluster() {
        let home = tempfile::tempdir().unwrap();
        let empty = vec![home.path().join("a"), home.path().join("b")];
        assert!(matches!(discover(&RealFs, &empty, false), Err(DiscoveryError::NoDrives(_))));
        let unreadable = [home.path().join("file")];
        std::fs::write(&unreadable[0], b"").unwrap();
        let error = discover(&RealFs, &unreadable, false).unwrap_err();
        assert!(matches!(error, DiscoveryError::Dir(DirError::Io { .. })), "must not advise --form: {error}");
        assert_eq!(discover(&RealFs, &empty, true).unwrap().to_format, empty);
        format_drive(&empty[0], 7, 1, 1, Formation::Forming);
        assert!(matches!(discover(&RealFs, &empty, false), Err(DiscoveryError::BootstrapInterrupted)));
        let again = discover(&RealFs, &empty, true).unwrap();
        assert_eq!((again.present.len(), again.to_format.len()), (1, 1));
        let mut with_existing = four_drives(home.path());
        with_existing.push(home.path().join("c"));
        assert!(matches!(discover(&RealFs, &with_existing, true), Err(DiscoveryError::AlreadyBootstrapped { .. })));
    }

    #[test]
    fn mismatched_directories_are_refused_by_path() {
        let home = tempfile::tempdir().unwrap();
        let paths = four_drives(home.path());
        let with = |more: PathBuf| [&paths[..], &[more]].concat();
        let assert_mentions = |error: DiscoveryError, words: [&str; 2]| {
            let line = error.to_string();
            assert!(words.iter().all(|word| line.contains(word)) && !line.contains('\n'), "{line}");
        };
        let other_cluster = home.path().join("stranger");
        format_drive(&other_cluster, 8, 1, 9, Formation::Formed);
        assert_mentions(
            discover(&RealFs, &with(other_cluster), false).unwrap_err(),
            ["stranger", "different clusters"],
        );
        let other_node = home.path().join("neighbour");
        format_drive(&other_node, 7, 2, 9, Formation::Formed);
        assert_mentions(discover(&RealFs, &with(other_node), false).unwrap_err(), ["neighbour", "different machines"]);
        let copy = home.path().join("copy");
        format_drive(&copy, 7, 1, 2, Formation::Formed);
        assert_mentions(discover(&RealFs, &with(copy), false).unwrap_err(), ["disk-2", "copy"]);
        let link = home.path().join("link");
        std::os::unix::fs::symlink(&paths[0], &link).unwrap();
        assert_mentions(discover(&RealFs, &with(link), false).unwrap_err(), ["link", "the same directory"]);
        let foreign = home.path().join("foreign");
        std::fs::create_dir(&foreign).unwrap();
        std::fs::write(foreign.join("holiday.jpg"), b"mine").unwrap();
        assert_mentions(discover(&RealFs, &with(foreign), false).unwrap_err(), ["foreign", "holiday.jpg"]);
    }
}
