//! Inspects the directories given to `cairn server` and plans the start. Inspection changes nothing, so a refused start
//! leaves the directories untouched.
//!
//! ```text
//! drives of one cluster and one machine        -> start, in any order and under any paths
//! a missing, empty or unreadable directory     -> start without it, and warn
//! only empty directories                       -> refuse, unless --form is given
//! another cluster's drive, a copy, other files -> refuse
//! ```
//!
//! An empty directory next to existing drives is never formatted automatically, because it may be an unmounted disk.
//! `cairn drive replace` formats it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cairn_core::DriveId;
use cairn_journal::files::Files;
use cairn_storage_node::{DirError, DriveDir, Formation, Identity, Inspect};

use crate::drives::dev_layout::in_one_line;

/// The directories do not allow a start. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A directory does not hold a drive that this release can open.
    #[error(transparent)]
    Dir(#[from] DirError),
    /// A directory is listed twice, possibly under different paths.
    #[error("{first} and {second} are the same directory")]
    NamedTwice { first: PathBuf, second: PathBuf },
    /// The drives belong to different clusters.
    #[error("{first} and {second} are drives of different clusters")]
    TwoClusters { first: PathBuf, second: PathBuf },
    /// The drives belong to different nodes.
    #[error("{first} and {second} are drives of different machines of the same cluster")]
    TwoNodes { first: PathBuf, second: PathBuf },
    /// One directory is a copy of another.
    #[error("{first} and {second} hold the same drive: one of them is a copy; move it away")]
    Copy { first: PathBuf, second: PathBuf },
    /// There is no drive, and `--form` was not given.
    #[error(
        "none of these directories holds a drive: {}. Are the disks mounted? To create a new cluster on \
         them, use --form",
        list(.0)
    )]
    NothingHere(Vec<PathBuf>),
    /// `--form` was given, but a cluster exists.
    #[error("{path} is a drive of an existing cluster: start without --form")]
    Formed { path: PathBuf },
    /// An earlier bootstrap was interrupted.
    #[error("the creation of a cluster on these directories was interrupted: start again with --form")]
    Unfinished,
}

fn list(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
}

/// What to do with each directory.
#[derive(Debug, PartialEq, Eq)]
pub struct Found {
    /// The existing drives.
    pub present: Vec<(PathBuf, Identity)>,
    /// The directories to format for a new cluster.
    pub fresh: Vec<PathBuf>,
    /// The directories that the server starts without.
    pub without: Vec<Without>,
    /// Whether the cluster exists. If so, an empty log means that it was lost.
    pub formed: bool,
}

/// A directory that holds no usable drive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Without {
    pub path: PathBuf,
    pub why: String,
    /// Whether it returned an I/O error, in which case it may hold any of the drives.
    pub fails: bool,
}

/// Inspects the directories and plans the start.
pub fn look(files: &dyn Files, paths: &[PathBuf], form: bool) -> Result<Found, StartError> {
    named_once(paths)?;
    let mut found = Found { present: Vec::new(), fresh: Vec::new(), without: Vec::new(), formed: false };
    for path in paths {
        let without = |why: &str, fails| Without { path: path.clone(), why: why.to_owned(), fails };
        match DriveDir::inspect(files, path) {
            Ok(Inspect::Drive { identity, .. }) => found.present.push((path.clone(), identity)),
            Ok(Inspect::Missing | Inspect::Empty) if form => found.fresh.push(path.clone()),
            Ok(Inspect::Missing) => found.without.push(without("does not exist", false)),
            Ok(Inspect::Empty) => found.without.push(without("is empty", false)),
            Ok(Inspect::Foreign(names)) => return Err(DirError::Foreign { path: path.clone(), names }.into()),
            Ok(Inspect::Corrupt(what)) => return Err(DirError::Corrupt { file: path.clone(), what }.into()),
            Ok(Inspect::Newer(version)) => {
                return Err(DirError::Newer { path: path.clone(), found: version }.into());
            }
            Err(error @ DirError::Io { .. }) if !form => found.without.push(without(&in_one_line(&error), true)),
            Err(error) => return Err(error.into()),
        }
    }
    belong_together(&found.present)?;
    let formed = found.present.iter().find(|(_, identity)| identity.state == Formation::Formed);
    match formed {
        Some((path, _)) if form => return Err(StartError::Formed { path: path.clone() }),
        Some(_) => found.formed = true,
        None if form => {}
        None if found.present.is_empty() => return Err(StartError::NothingHere(paths.to_vec())),
        None => return Err(StartError::Unfinished),
    }
    found.fresh.iter().try_for_each(|path| cairn_storage_node::require_capacity(files, path))?;
    Ok(found)
}

/// Refuses a directory that is listed twice, including under different paths.
pub fn named_once(paths: &[PathBuf]) -> Result<(), StartError> {
    let mut seen: BTreeMap<PathBuf, &Path> = BTreeMap::new();
    for path in paths {
        // A path that does not exist yet cannot be canonicalized, so compare its absolute form.
        let resolved = std::fs::canonicalize(path).or_else(|_| std::path::absolute(path));
        let resolved = resolved.unwrap_or_else(|_| path.clone());
        if let Some(first) = seen.insert(resolved, path) {
            return Err(StartError::NamedTwice { first: first.to_owned(), second: path.clone() });
        }
    }
    Ok(())
}

/// Refuses drives of different clusters or nodes, and copies of a drive.
pub fn belong_together(drives: &[(PathBuf, Identity)]) -> Result<(), StartError> {
    let mut seen: BTreeMap<DriveId, &Path> = BTreeMap::new();
    let Some((first_path, first)) = drives.first() else { return Ok(()) };
    for (path, identity) in drives {
        let both = || (first_path.clone(), path.clone());
        if identity.cluster != first.cluster {
            let (first, second) = both();
            return Err(StartError::TwoClusters { first, second });
        }
        if identity.node != first.node {
            let (first, second) = both();
            return Err(StartError::TwoNodes { first, second });
        }
        if let Some(other) = seen.insert(identity.drive, path) {
            return Err(StartError::Copy { first: other.to_owned(), second: path.clone() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cairn_core::{ClusterId, NodeId, WallTime};
    use cairn_journal::files::real::RealFiles;

    use super::*;

    fn make(path: &Path, cluster: u128, node: u64, drive: u64, state: Formation) {
        let identity = Identity {
            cluster: ClusterId(cluster),
            node: NodeId(node),
            drive: DriveId(drive),
            state,
            created: WallTime(0),
            slot: None,
        };
        let files: Arc<dyn Files> = Arc::new(RealFiles);
        DriveDir::format(files, path, identity).unwrap();
    }

    fn four(home: &Path) -> Vec<PathBuf> {
        let paths: Vec<PathBuf> = (1..=4).map(|number| home.join(format!("disk-{number}"))).collect();
        paths.iter().zip(1..).for_each(|(path, drive)| make(path, 7, 1, drive, Formation::Formed));
        paths
    }

    #[test]
    fn drives_are_identified_by_content_and_empty_directories_are_skipped() {
        let home = tempfile::tempdir().unwrap();
        let mut paths = four(home.path());
        std::fs::remove_dir_all(&paths[3]).unwrap();
        paths.push(home.path().join("empty"));
        std::fs::create_dir(&paths[4]).unwrap();
        paths.reverse();
        let found = look(&RealFiles, &paths, false).unwrap();
        assert!(found.formed && found.fresh.is_empty());
        let ids: Vec<u64> = found.present.iter().map(|(_, identity)| identity.drive.0).collect();
        assert_eq!(ids, [3, 2, 1]);
        let why: Vec<&str> = found.without.iter().map(|without| &*without.why).collect();
        assert_eq!(why, ["is empty", "does not exist"]);
        assert!(!paths[1].exists(), "inspection must not create directories");
    }

    #[test]
    fn bootstrap_needs_the_flag_and_no_existing_cluster() {
        let home = tempfile::tempdir().unwrap();
        let empty = vec![home.path().join("a"), home.path().join("b")];
        assert!(matches!(look(&RealFiles, &empty, false), Err(StartError::NothingHere(_))));
        assert_eq!(look(&RealFiles, &empty, true).unwrap().fresh, empty);
        make(&empty[0], 7, 1, 1, Formation::Forming);
        assert!(matches!(look(&RealFiles, &empty, false), Err(StartError::Unfinished)));
        let again = look(&RealFiles, &empty, true).unwrap();
        assert_eq!((again.present.len(), again.fresh.len()), (1, 1));
        let mut beside = four(home.path());
        beside.push(home.path().join("c"));
        assert!(matches!(look(&RealFiles, &beside, true), Err(StartError::Formed { .. })));
    }

    #[test]
    fn mismatched_directories_are_refused_by_path() {
        let home = tempfile::tempdir().unwrap();
        let paths = four(home.path());
        let with = |more: PathBuf| [&paths[..], &[more]].concat();
        let named = |error: StartError, words: [&str; 2]| {
            let line = error.to_string();
            assert!(words.iter().all(|word| line.contains(word)) && !line.contains('\n'), "{line}");
        };
        let stranger = home.path().join("stranger");
        make(&stranger, 8, 1, 9, Formation::Formed);
        named(look(&RealFiles, &with(stranger), false).unwrap_err(), ["stranger", "different clusters"]);
        let neighbour = home.path().join("neighbour");
        make(&neighbour, 7, 2, 9, Formation::Formed);
        named(look(&RealFiles, &with(neighbour), false).unwrap_err(), ["neighbour", "different machines"]);
        let copy = home.path().join("copy");
        make(&copy, 7, 1, 2, Formation::Formed);
        named(look(&RealFiles, &with(copy), false).unwrap_err(), ["disk-2", "copy"]);
        let link = home.path().join("link");
        std::os::unix::fs::symlink(&paths[0], &link).unwrap();
        named(look(&RealFiles, &with(link), false).unwrap_err(), ["link", "the same directory"]);
        let foreign = home.path().join("foreign");
        std::fs::create_dir(&foreign).unwrap();
        std::fs::write(foreign.join("holiday.jpg"), b"mine").unwrap();
        named(look(&RealFiles, &with(foreign), false).unwrap_err(), ["foreign", "holiday.jpg"]);
    }
}
