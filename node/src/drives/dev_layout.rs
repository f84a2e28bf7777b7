//! Plans the start of `cairn dev` from the `drive-N` directories that exist. Planning changes nothing, so a refused
//! start leaves the directories untouched.
//!
//! ```text
//! no drives yet          -> bootstrap a cluster in new directories
//! all drives present     -> resume
//! up to m drives missing -> resume, and replace the missing drives with new ones
//! more than m missing    -> refuse, and list them
//! ```
//!
//! A drive that returns I/O errors is not treated as missing: the server runs without it, but does not declare it lost.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cairn_core::fault::Fault;
use cairn_core::{ClusterId, DriveId, Geometry};
use cairn_journal::files::FileSystem;
use cairn_storage_node::{DirError, DirState, DriveDir, DriveIdentity, Formation};

use crate::config::credentials::Credentials;
use crate::drives::discovery::list;

const DEFAULT_DRIVE_COUNT: u16 = 6;

/// The directories do not allow a start. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum DevLayoutError {
    #[error(transparent)]
    Dir(#[from] DirError),
    /// The parent directory cannot be listed.
    #[error("{path}: {source}")]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("{first} and {second} are drives of different clusters")]
    TwoClusters { first: PathBuf, second: PathBuf },
    #[error("{first} and {second} hold the same drive: one of them is a copy; move it away")]
    Duplicate { first: PathBuf, second: PathBuf },
    #[error("{path} is damaged: {reason}. Move the directory away, and the next start replaces the drive")]
    Damaged { path: PathBuf, reason: Fault },
    /// More drives are missing than the data survives.
    #[error(
        "{} of {total} drives are missing, but at most {tolerated} may be: {}. Restore them; nothing was changed",
        missing.len(), list(missing)
    )]
    TooManyMissing { missing: Vec<PathBuf>, total: u16, tolerated: usize },
    /// A cluster existed here, but all its drives are missing.
    #[error(
        "{credentials} exists, but all drives are missing: restore the drives, or remove that file to create a \
     new cluster"
    )]
    AllMissing {
        /// The file that shows that a cluster existed.
        credentials: PathBuf,
    },
    #[error("{dir} was created with {total} drives; --drives {requested} cannot change that")]
    DriveCountMismatch { dir: PathBuf, total: u16, requested: u16 },
}

#[derive(Debug, PartialEq, Eq)]
pub struct Plan {
    pub total: u16,
    pub present: Vec<(u16, DriveIdentity)>,
    /// The drives from `cairn drive add` that are present.
    pub added: Vec<(PathBuf, DriveIdentity)>,
    pub to_format: Vec<u16>,
    /// The numbers of the unreadable drives, with their errors. Together with `to_format` there are at most m.
    pub failing: Vec<(u16, Fault)>,
    /// Whether the cluster was already created. If so, an empty operation log means that the log was lost, not that it is new.
    pub bootstrapped: bool,
}

pub fn path(dir: &Path, number: u16) -> PathBuf {
    dir.join(format!("drive-{number}"))
}

/// Inspects the directories below `dir` and plans the start.
pub fn plan(files: &dyn FileSystem, dir: &Path, requested: Option<u16>) -> Result<Plan, DevLayoutError> {
    plan_with_added(files, dir, requested, Vec::new())
}

/// Like [`plan`], with the drives from `cairn drive add`. If there are any, missing drives are not replaced automatically, and
/// the check that enough drives remain is left to the metadata.
pub fn plan_with_added(
    files: &dyn FileSystem,
    dir: &Path,
    requested: Option<u16>,
    added: Vec<(PathBuf, DriveIdentity)>,
) -> Result<Plan, DevLayoutError> {
    let mut numbers: Vec<u16> = match files.list(dir) {
        Ok(entries) => entries.iter().filter_map(|entry| entry.name.strip_prefix("drive-")?.parse().ok()).collect(),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        Err(source) => return Err(DevLayoutError::Unreadable { path: dir.to_owned(), source }),
    };
    numbers.extend(1..=requested.unwrap_or(DEFAULT_DRIVE_COUNT));
    numbers.sort_unstable();
    numbers.dedup();
    let mut drives = BTreeMap::new();
    let mut failing = Vec::new();
    for number in numbers {
        let path = path(dir, number);
        let found = match DriveDir::inspect(files, &path) {
            Err(error @ DirError::Io { .. }) => {
                failing.push((number, error));
                continue;
            }
            found => found?,
        };
        match found {
            DirState::Missing | DirState::Empty => {}
            DirState::Drive { identity, .. } => {
                drives.insert(number, identity);
            }
            DirState::Foreign(names) => return Err(DirError::Foreign { path, names }.into()),
            DirState::Corrupt(reason) => return Err(DevLayoutError::Damaged { path, reason }),
            DirState::Newer(found) => return Err(DirError::Newer { path, found }.into()),
        }
    }
    require_one_cluster(dir, &drives)?;
    let bootstrapped = !added.is_empty() || drives.values().any(|identity| identity.state == Formation::Formed);
    let total = drives.values().filter_map(|identity| identity.slot).map(|slot| slot.of).max();
    let total = total.or(requested).unwrap_or(DEFAULT_DRIVE_COUNT);
    let (present, mut missing): (Vec<u16>, Vec<u16>) = {
        let extra = drives.keys().copied().filter(|&number| number > total);
        let is_readable = |number: &u16| failing.iter().all(|(other, _)| other != number);
        (1..=total).chain(extra).filter(is_readable).partition(|number| drives.contains_key(number))
    };
    if let Some(requested) = requested.filter(|&requested| requested != total) {
        return Err(DevLayoutError::DriveCountMismatch { dir: dir.to_owned(), total, requested });
    }
    if !added.is_empty() {
        missing.clear();
    } else if bootstrapped {
        let tolerated = Geometry::standard_for(usize::from(total)).tolerance();
        if missing.len() > tolerated {
            let missing = missing.into_iter().map(|number| path(dir, number)).collect();
            return Err(DevLayoutError::TooManyMissing { missing, total, tolerated });
        }
        if missing.len() + failing.len() > tolerated && !failing.is_empty() {
            return Err(failing.swap_remove(0).1.into());
        }
    } else if !failing.is_empty() {
        return Err(failing.swap_remove(0).1.into());
    } else if drives.is_empty() {
        let credentials = Credentials::path_in(dir);
        if files.open(&credentials).is_ok() {
            return Err(DevLayoutError::AllMissing { credentials });
        }
    }
    let present = present.into_iter().filter_map(|number| Some((number, *drives.get(&number)?))).collect();
    let failing = failing.into_iter().map(|(number, error)| (number, error.fault())).collect();
    Ok(Plan { total, present, added, to_format: missing, failing, bootstrapped })
}

fn require_one_cluster(dir: &Path, drives: &BTreeMap<u16, DriveIdentity>) -> Result<(), DevLayoutError> {
    let mut first: Option<(u16, ClusterId)> = None;
    let mut seen: BTreeMap<DriveId, u16> = BTreeMap::new();
    for (&number, identity) in drives {
        let (first_number, cluster) = *first.get_or_insert((number, identity.cluster));
        if cluster != identity.cluster {
            return Err(DevLayoutError::TwoClusters { first: path(dir, first_number), second: path(dir, number) });
        }
        if let Some(other) = seen.insert(identity.drive, number) {
            return Err(DevLayoutError::Duplicate { first: path(dir, other), second: path(dir, number) });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cairn_core::entropy::SystemEntropy;
    use cairn_core::{NodeId, WallTime};
    use cairn_journal::files::real::RealFs;
    use cairn_storage_node::Slot;

    use super::*;

    fn identity(cluster: u128, number: u16, total: u16, state: Formation) -> DriveIdentity {
        DriveIdentity {
            cluster: ClusterId(cluster),
            node: NodeId(1),
            drive: DriveId(u64::from(number)),
            state,
            created: WallTime(0),
            slot: Some(Slot { number, of: total }),
            class: cairn_storage_node::DriveClass::Data,
        }
    }

    fn format_drive(dir: &Path, number: u16, identity: DriveIdentity) {
        let files: Arc<dyn FileSystem> = Arc::new(RealFs);
        DriveDir::format(files, &path(dir, number), identity).unwrap();
    }

    fn layout_with(total: u16, missing: &[u16], state: Formation) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for number in (1..=total).filter(|number| !missing.contains(number)) {
            format_drive(dir.path(), number, identity(7, number, total, state));
        }
        dir
    }

    fn numbers(plan: &Plan) -> Vec<u16> {
        plan.present.iter().map(|(number, _)| *number).collect()
    }

    #[test]
    fn empty_directory_is_bootstrapped() {
        let dir = tempfile::tempdir().unwrap();
        let plan = plan(&RealFs, &dir.path().join("not there"), None).unwrap();
        assert_eq!((plan.total, plan.present, plan.bootstrapped), (6, vec![], false));
        assert_eq!(plan.to_format, [1, 2, 3, 4, 5, 6]);
    }

    #[test]
    fn up_to_m_drives_may_be_missing() {
        for missing in [vec![], vec![3], vec![5, 6], vec![1, 2]] {
            let dir = layout_with(6, &missing, Formation::Formed);
            let plan = plan(&RealFs, dir.path(), None).unwrap();
            assert_eq!((plan.total, plan.bootstrapped, &plan.to_format), (6, true, &missing));
            assert_eq!(plan.present.len(), 6 - missing.len());
        }
        let dir = layout_with(6, &[1, 4, 6], Formation::Formed);
        let message = plan(&RealFs, dir.path(), None).unwrap_err().to_string();
        for number in [1, 4, 6] {
            assert!(message.contains(&path(dir.path(), number).display().to_string()), "{message}");
        }
    }

    #[test]
    fn unreadable_drive_counts_toward_m_and_is_not_replaced() {
        let fail = |dir: &Path, number: u16| {
            let json = path(dir, number).join("drive.json");
            std::fs::remove_file(&json).unwrap();
            std::fs::create_dir(&json).unwrap();
        };
        let dir = layout_with(6, &[5], Formation::Formed);
        fail(dir.path(), 2);
        let found = plan(&RealFs, dir.path(), None).unwrap();
        assert_eq!((numbers(&found), found.to_format), (vec![1, 3, 4, 6], vec![5]));
        assert!(
            matches!(&found.failing[..], [(2, reason)] if reason.message.contains("drive-2")),
            "{:?}",
            found.failing
        );
        fail(dir.path(), 6);
        let message = plan(&RealFs, dir.path(), None).unwrap_err().to_string();
        assert!(message.contains("drive-2"), "three unavailable drives exceed m = 2: {message}");
        let dir = layout_with(6, &[], Formation::Forming);
        fail(dir.path(), 2);
        assert!(plan(&RealFs, dir.path(), None).is_err(), "no bootstrap on a failing disk");
    }

    #[test]
    fn interrupted_bootstrap_resumes() {
        let dir = layout_with(6, &[2, 3, 4, 5, 6], Formation::Forming);
        let plan = plan(&RealFs, dir.path(), None).unwrap();
        assert_eq!((plan.total, plan.bootstrapped, numbers(&plan)), (6, false, vec![1]));
        assert_eq!(plan.to_format, [2, 3, 4, 5, 6]);
    }

    #[test]
    fn different_drive_count_is_refused() {
        let dir = layout_with(4, &[], Formation::Formed);
        assert!(plan(&RealFs, dir.path(), Some(4)).is_ok());
        assert!(plan(&RealFs, dir.path(), None).is_ok_and(|plan| plan.total == 4));
        assert!(matches!(plan(&RealFs, dir.path(), Some(6)), Err(DevLayoutError::DriveCountMismatch { .. })));
    }

    #[test]
    fn foreign_and_copied_drives_are_refused() {
        let dir = layout_with(6, &[6], Formation::Formed);
        format_drive(dir.path(), 6, identity(8, 6, 6, Formation::Formed));
        assert!(matches!(plan(&RealFs, dir.path(), None), Err(DevLayoutError::TwoClusters { .. })));
        let dir = layout_with(6, &[6], Formation::Formed);
        format_drive(dir.path(), 6, identity(7, 5, 6, Formation::Formed));
        assert!(matches!(plan(&RealFs, dir.path(), None), Err(DevLayoutError::Duplicate { .. })));
    }

    #[test]
    fn cluster_with_all_drives_missing_is_not_bootstrapped_again() {
        let dir = tempfile::tempdir().unwrap();
        Credentials::generate(&SystemEntropy).write(dir.path()).unwrap();
        assert!(matches!(plan(&RealFs, dir.path(), None), Err(DevLayoutError::AllMissing { .. })));
    }
}
