//! The metadata drives of a node: opening, formatting and checking them. `layout` decides what they hold.
//!
//! ```text
//! a metadata drive of this node                       -> use it
//! missing or empty, and the node is new               -> format it
//! missing, empty, unreadable or without an identity   -> start without it, and say so
//! a data drive, another node's drive, or other files  -> refuse
//! ```
//!
//! They are not registered in the metadata, because only their own node uses them. As with data drives, an empty directory
//! beside existing drives may be an unmounted disk, so only `cairn drive add` formats it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_admin_api::api::metadata::{MetadataDrive, MetadataLocation};
use cairn_admin_api::format::shell::quote;
use cairn_core::lock::Mutex;
use cairn_core::{ClusterId, DriveId, NodeId};
use cairn_jobs::error_chain;
use cairn_journal::FileSystem;
use cairn_lsm::RunId;
use cairn_storage_node::{
    DirError, DirState, DriveClass, DriveDir, DriveIdentity, Formation, METADATA_ELSEWHERE, require_capacity,
};

use crate::config::node::MetadataDriveSettings;
use crate::environment::Environment;

/// The directories do not allow a start. No existing drive was changed.
#[derive(Debug, thiserror::Error)]
pub enum MetadataDriveError {
    #[error(transparent)]
    Dir(#[from] DirError),
    #[error(
        "{} is a metadata drive of another node, or of this machine before its data drives were replaced: check the mounts \
         of all drives, or empty it if that node no longer exists",
        .0.display()
    )]
    OtherNode(PathBuf),
    #[error("{} is a copy of another metadata drive: move it away", .0.display())]
    Duplicate(PathBuf),
    #[error(
        "{} records that this node keeps its metadata on metadata drives, but --metadata-drives is not set. To stop using \
         them, start with --metadata-drives and --metadata-cache-only, and wait until `cairn status --verbose` shows that the metadata has \
         moved. If it has already moved while that drive was absent, one such start corrects the record, even if the \
         directories no longer exist. If they are lost, list them regardless (docs/how-to/metadata-drives.md)",
        .0.display()
    )]
    SettingRemoved(PathBuf),
    #[error(
        "the operation log is on metadata drives, and none that holds it is present: reattach them and start again. If they \
         are permanently lost, run `cairn recover --scan`, or `cairn restore --from URL --key-file FILE` \
         (URL is an external backup, and FILE is its key). The log on the data \
         drives is outdated, so no drive can be declared lost (docs/how-to/metadata-drives.md)"
    )]
    LogMissing,
}

#[derive(Debug)]
struct Slot {
    /// A drive that has a problem stays locked until nothing refers to it.
    dir: Option<Arc<DriveDir>>,
    problem: Option<String>,
}

#[derive(Debug, Default)]
pub struct MetadataDrives {
    cache_only: bool,
    slots: Mutex<BTreeMap<PathBuf, Slot>>,
    /// Where the metadata was at the last reconciliation.
    location: Mutex<Option<MetadataLocation>>,
}

impl MetadataDrives {
    /// Opens the metadata drives of the node that owns the drives in `data`.
    pub fn open(
        env: &Environment,
        settings: &MetadataDriveSettings,
        data: &[Arc<DriveDir>],
    ) -> Result<Self, MetadataDriveError> {
        if settings.dirs.is_empty()
            && let Some(dir) = data.iter().find(|dir| is_marked(dir))
        {
            return Err(MetadataDriveError::SettingRemoved(dir.path().to_owned()));
        }
        let owner = data[0].identity();
        let is_new = data.iter().all(|dir| dir.identity().state == Formation::Forming);
        let mut slots: BTreeMap<PathBuf, Slot> = BTreeMap::new();
        for path in &settings.dirs {
            let opened = DriveDir::inspect(&*env.files, path).and_then(|state| match state {
                DirState::Missing | DirState::Empty if is_new => format(env, path, owner.cluster, owner.node),
                DirState::Drive { identity, .. } if identity.class == DriveClass::Data => {
                    Err(DirError::DataDrive(path.clone()))
                }
                _ => DriveDir::open(env.files.clone(), path),
            });
            let problem = |problem: &str| Slot { dir: None, problem: Some(with_remedy(problem, path)) };
            let slot = match opened {
                Ok(dir) => {
                    dir.require(owner.cluster)?;
                    if dir.identity().node != owner.node {
                        return Err(MetadataDriveError::OtherNode(path.clone()));
                    }
                    if slots.values().any(|slot| slot.id() == Some(dir.identity().drive)) {
                        return Err(MetadataDriveError::Duplicate(path.clone()));
                    }
                    Slot { dir: Some(Arc::new(dir)), problem: None }
                }
                Err(DirError::Missing(_)) => problem("the directory does not exist"),
                Err(DirError::NotADrive(_)) => problem("the directory is empty"),
                Err(error @ (DirError::Io { .. } | DirError::Corrupt { .. })) if !is_new => {
                    problem(&error_chain(&error))
                }
                Err(error) => return Err(error.into()),
            };
            slots.insert(path.clone(), slot);
        }
        Ok(Self { cache_only: settings.cache_only, slots: Mutex::new(slots), location: Mutex::default() })
    }

    pub fn is_cache_only(&self) -> bool {
        self.cache_only
    }

    pub fn is_configured(&self) -> bool {
        !self.slots.lock().is_empty()
    }

    /// Whether the drives in `data` record that the metadata is on metadata drives, and none of those has a log. Valid once the
    /// node's generation is determined. Blocks.
    pub fn is_log_missing(&self, data: &[Arc<DriveDir>]) -> bool {
        let has_log = |dir: &Arc<DriveDir>| dir.reserve().list(&dir.log()).is_ok_and(|files| !files.is_empty());
        data.iter().any(|dir| is_marked(dir)) && !self.usable().iter().any(has_log)
    }

    /// The configured directory that `path` names, if any.
    pub fn find(&self, path: &Path) -> Option<PathBuf> {
        let resolve = |path: &Path| std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let configured: Vec<PathBuf> = self.slots.lock().keys().cloned().collect();
        configured.into_iter().find(|dir| resolve(dir) == resolve(path))
    }

    pub fn usable(&self) -> Vec<Arc<DriveDir>> {
        self.slots.lock().values().filter(|slot| slot.problem.is_none()).filter_map(|slot| slot.dir.clone()).collect()
    }

    /// The drives that have a problem and are still locked.
    pub fn failed(&self) -> Vec<Arc<DriveDir>> {
        self.slots.lock().values().filter(|slot| slot.problem.is_some()).filter_map(|slot| slot.dir.clone()).collect()
    }

    /// Stops using a drive until the next start. Does nothing if it is not a usable metadata drive.
    pub fn fail(&self, drive: DriveId, problem: impl ToString) {
        for (path, slot) in
            self.slots.lock().iter_mut().filter(|(_, slot)| slot.id() == Some(drive) && slot.problem.is_none())
        {
            let problem = slot.problem.insert(with_remedy(&problem.to_string(), path)).as_str();
            tracing::warn!(path = %path.display(), problem, "a metadata drive is no longer used");
        }
    }

    /// Unlocks a failed drive.
    pub fn release(&self, drive: DriveId) {
        self.slots.lock().values_mut().filter(|slot| slot.id() == Some(drive)).for_each(|slot| slot.dir = None);
    }

    /// Puts a newly formatted drive in the place of whatever its directory held before.
    pub fn insert(&self, dir: Arc<DriveDir>) {
        self.slots.lock().insert(dir.path().to_owned(), Slot { dir: Some(dir), problem: None });
    }

    /// Unlocks all drives. Call it after the log is closed.
    pub fn close(&self) {
        let dirs = std::mem::take(&mut *self.slots.lock()).into_values().filter_map(|slot| slot.dir);
        // A drive that is detached gets a last check, because a copy of it may have appeared at its path in the meantime.
        dirs.filter(|dir| dir.detached().is_some()).for_each(|dir| dir.check());
    }

    pub fn describe(&self) -> Vec<MetadataDrive> {
        let describe = |(path, slot): (&PathBuf, &Slot)| MetadataDrive {
            path: path.display().to_string(),
            id: slot.id().map(|id| id.to_string()),
            problem: slot.problem.clone(),
        };
        self.slots.lock().iter().map(describe).collect()
    }

    /// `None` until the log is open.
    pub fn location(&self) -> Option<MetadataLocation> {
        self.location.lock().clone()
    }

    pub fn set_location(&self, location: MetadataLocation) {
        *self.location.lock() = Some(location);
    }
}

impl Slot {
    fn id(&self) -> Option<DriveId> {
        self.dir.as_ref().map(|dir| dir.identity().drive)
    }
}

fn with_remedy(problem: &str, path: &Path) -> String {
    format!(
        "{problem}; format an empty directory there with `cairn drive add {}` on its node. If the drive was only unavailable, mount its disk \
         and restart the node instead",
        quote(&path.to_string_lossy())
    )
}

pub fn format(env: &Environment, path: &Path, cluster: ClusterId, node: NodeId) -> Result<DriveDir, DirError> {
    require_capacity(&*env.files, path)?;
    // Unlike a data drive, this one skips the state `Forming`: only data drives decide whether a cluster exists.
    let identity = env.new_drive_identity(cluster, node, Formation::Formed);
    DriveDir::format(env.files.clone(), path, DriveIdentity { class: DriveClass::Metadata, ..identity })
}

/// Fails if the drive is detached. Creates its run cache directory if that is missing, and empties it unless `is_cache`. Returns
/// whether the drive holds a durable copy of a run. Blocks.
pub fn check(dir: &DriveDir, is_cache: bool) -> Result<bool, String> {
    let (files, cache) = (dir.reserve(), dir.run_cache());
    dir.check();
    if let Some(reason) = dir.detached() {
        return Err(reason.to_string());
    }
    let tidied = match files.list(&cache) {
        Ok(entries) if !is_cache => entries.iter().try_for_each(|entry| files.remove(&cache.join(&entry.name))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => files.create_dir_all(&cache),
        listed => listed.map(drop),
    };
    if let Err(error) = tidied {
        tracing::debug!(path = %cache.display(), %error, "cannot tidy the cache directory; will retry");
    }
    Ok(files.list(&dir.runs()).is_ok_and(|runs| runs.iter().any(|run| RunId::from_file_name(&run.name).is_some())))
}

/// Whether a data drive records that the metadata is on metadata drives.
pub(crate) fn is_marked(dir: &DriveDir) -> bool {
    super::markers::is_present(&**dir.reserve(), dir.path(), METADATA_ELSEWHERE)
}

/// Records on a data drive whether its node needs its metadata drives to start. Blocks.
pub fn set_marker(files: &dyn FileSystem, dir: &Path, is_elsewhere: bool) -> io::Result<()> {
    let path = dir.join(METADATA_ELSEWHERE);
    let (changed, unchanged) = match is_elsewhere {
        true => (files.create(&path).map(drop), io::ErrorKind::AlreadyExists),
        false => (files.remove(&path), io::ErrorKind::NotFound),
    };
    match changed {
        Err(error) if error.kind() == unchanged => Ok(()),
        changed => changed.and_then(|()| files.sync_dir(dir)),
    }
}
