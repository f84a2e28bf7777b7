//! Opens and locks the drive directories of a process, and formats new ones.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::anyhow;
use cairn_admin_api::format::shell::quote;
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::lock::Mutex;
use cairn_core::{ClusterId, DriveId, Geometry, NodeId};
use cairn_oplog::DriveFailure;
use cairn_storage_node::{DirError, DirState, DriveClass, DriveDir, DriveIdentity, Formation, Slot, require_capacity};
use tokio::time::Instant;

use crate::config::cluster_file::ClusterFile;
use crate::config::cluster_secret::ClusterSecret;
use crate::config::node::MetadataDriveSettings;
use crate::drives::dev_layout::{self, Plan};
use crate::drives::discovery::Discovery;
use crate::drives::metadata_drives::{MetadataDriveError, MetadataDrives};
use crate::drives::read_only::ReadOnlyMode;
use crate::drives::watchdog::Watchdog;
use crate::drives::witness::WitnessFile;
use crate::environment::Environment;

/// How long to wait for a directory lock, which the last reader of a closed drive may still hold.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

const LOCK_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The data drives that were added since the start. The references are weak, so that a closed drive does not stay locked.
pub type AddedDirs = Arc<Mutex<Vec<Weak<DriveDir>>>>;

#[derive(Debug)]
pub struct LockedDrives {
    dirs: Vec<Arc<DriveDir>>,
    moved: Vec<Arc<DriveDir>>,
    added: AddedDirs,
    metadata: Arc<MetadataDrives>,
    /// Set only when a server starts to serve. Offline commands use none, because they may run on copies of the drives.
    witness: Option<Arc<WitnessFile>>,
    read_only: Option<ReadOnlyMode>,
    unusable: Vec<UnusableDir>,
    /// Directories of a standalone server whose identity cannot be read. Their drives already count as missing.
    unidentified: Vec<UnusableDir>,
    secret: ClusterSecret,
    total: u16,
}

#[derive(Debug, Clone)]
pub struct UnusableDir {
    pub path: PathBuf,
    /// The drive's id, if it could be read.
    pub drive: Option<DriveId>,
    pub reason: Fault,
}

/// A failure to open the drives. It does not implement `Display`; convert it to an [`anyhow::Error`] to print it.
#[derive(Debug)]
pub enum LockError {
    Dir(DirError),
    Other(anyhow::Error),
}

impl From<DirError> for LockError {
    fn from(error: DirError) -> Self {
        Self::Dir(error)
    }
}

impl From<anyhow::Error> for LockError {
    fn from(error: anyhow::Error) -> Self {
        Self::Other(error)
    }
}

impl From<LockError> for anyhow::Error {
    fn from(error: LockError) -> Self {
        match error {
            LockError::Dir(error) => error.into(),
            LockError::Other(error) => error,
        }
    }
}

impl LockedDrives {
    fn new(dirs: Vec<Arc<DriveDir>>, unusable: Vec<UnusableDir>, secret: &ClusterSecret, total: u16) -> Self {
        Self {
            dirs,
            moved: Vec::new(),
            added: Arc::default(),
            metadata: Arc::default(),
            witness: None,
            read_only: None,
            unusable,
            unidentified: Vec::new(),
            secret: secret.clone(),
            total,
        }
    }

    /// Opens the existing drives of `cairn dev` and formats the new ones.
    pub fn open_dev(env: &Environment, dir: &Path, plan: &Plan, file: &ClusterFile) -> Result<Self, LockError> {
        let mut dirs = Vec::new();
        let fail = |number: u16, drive: Option<DriveId>, reason: Fault| UnusableDir {
            path: dev_layout::path(dir, number),
            drive,
            reason,
        };
        let mut unusable: Vec<UnusableDir> =
            plan.failing.iter().map(|(number, reason)| fail(*number, None, reason.clone())).collect();
        let tolerated = Geometry::standard_for(usize::from(plan.total)).tolerance();
        for &(number, identity) in &plan.present {
            match DriveDir::open(env.files.clone(), &dev_layout::path(dir, number)) {
                Ok(opened) => dirs.push(Arc::new(opened)),
                Err(error @ DirError::Io { .. })
                    if plan.bootstrapped && plan.to_format.len() + unusable.len() < tolerated =>
                {
                    unusable.push(fail(number, Some(identity.drive), error.fault()));
                }
                Err(error) => return Err(error.into()),
            }
        }
        for (path, _) in &plan.added {
            dirs.push(Arc::new(DriveDir::open(env.files.clone(), path)?));
        }
        if dirs.is_empty() && !plan.present.is_empty() {
            return Err(anyhow!("none of the drives can be opened").into());
        }
        let (cluster, node) = (file.cluster, standalone_node(env, &dirs, file.cluster)?);
        plan.to_format.iter().try_for_each(|&number| require_capacity(&*env.files, &dev_layout::path(dir, number)))?;
        for &number in &plan.to_format {
            // Mark a replacement as formed from the start. Otherwise a later start that finds only replacements
            // would bootstrap a new cluster on them.
            let state = if plan.bootstrapped { Formation::Formed } else { Formation::Forming };
            let slot = Some(Slot { number, of: plan.total });
            let identity = DriveIdentity { slot, ..env.new_drive_identity(cluster, node, state) };
            let path = dev_layout::path(dir, number);
            dirs.push(Arc::new(DriveDir::format(env.files.clone(), &path, identity)?));
        }
        Ok(Self::new(dirs, unusable, &file.secret, plan.total))
    }

    /// Opens the existing drives of `cairn server`, and formats new ones during a bootstrap.
    pub fn open_server(env: &Environment, discovery: &Discovery, file: &ClusterFile) -> Result<Self, LockError> {
        let (mut dirs, mut unusable) = (Vec::new(), Vec::new());
        for (path, identity) in &discovery.present {
            match DriveDir::open(env.files.clone(), path).and_then(|opened| Ok((opened.member_record()?, opened))) {
                Ok((record, opened)) => {
                    refuse_member(path, &record)?;
                    dirs.push(Arc::new(opened));
                }
                Err(error @ (DirError::Io { .. } | DirError::Corrupt { .. })) if discovery.bootstrapped => {
                    let reason = error.fault();
                    unusable.push(UnusableDir { path: path.clone(), drive: Some(identity.drive), reason });
                }
                Err(error) => return Err(error.into()),
            }
        }
        if let Some(UnusableDir { reason, .. }) = unusable.first().filter(|_| dirs.is_empty()) {
            return Err(anyhow!("none of the drives can be opened: {reason}").into());
        }
        let (cluster, node) = (file.cluster, standalone_node(env, &dirs, file.cluster)?);
        let count = u16::try_from(discovery.present.len() + discovery.to_format.len()).unwrap_or(u16::MAX);
        for (number, path) in (1..).zip(&discovery.to_format) {
            let slot = Some(Slot { number, of: count });
            let identity = DriveIdentity { slot, ..env.new_drive_identity(cluster, node, Formation::Forming) };
            dirs.push(Arc::new(DriveDir::format(env.files.clone(), path, identity)?));
        }
        // Missing drives still count, so use the number recorded at formatting, unless more drives are present now.
        let recorded = dirs.iter().filter_map(|dir| dir.identity().slot).map(|slot| slot.of).max().unwrap_or(0);
        let unidentified = discovery.skipped.iter().filter(|dir| dir.io_error).map(|dir| UnusableDir {
            path: dir.path.clone(),
            drive: None,
            reason: Fault::new(dir.reason.kind, format!("{} {}", dir.path.display(), dir.reason)),
        });
        Ok(Self {
            unidentified: unidentified.collect(),
            ..Self::new(dirs, unusable, &file.secret, recorded.max(count))
        })
    }

    /// Why the directory at the registered path of a missing drive cannot be used, if that is known.
    pub fn reason_at(&self, label: &str) -> Option<&Fault> {
        let is_at_label =
            |dir: &&UnusableDir| std::path::absolute(&dir.path).is_ok_and(|path| path == Path::new(label));
        self.unidentified.iter().chain(&self.unusable).find(is_at_label).map(|dir| &dir.reason)
    }

    /// Opens the drives of a cluster node, and formats them if the node is new. Nothing is formatted next to existing
    /// drives, because an empty directory may be an unmounted disk.
    pub fn open_node(
        env: &Environment,
        paths: &[PathBuf],
        cluster: ClusterId,
        secret: &ClusterSecret,
    ) -> Result<Self, LockError> {
        let NodeDirs { dirs, mut unusable, mut blank } = NodeDirs::inspect(env, paths)?;
        let mut seen = BTreeSet::new();
        for dir in &dirs {
            dir.require(cluster)?;
            if !seen.insert(dir.identity().drive) {
                return Err(anyhow!("{} is a copy of another drive", dir.path().display()).into());
            }
        }
        let node = majority_node(&dirs.iter().map(|dir| dir.identity().node).collect::<Vec<_>>());
        let (mut dirs, moved): (Vec<_>, Vec<_>) = dirs.into_iter().partition(|dir| Some(dir.identity().node) == node);
        if dirs.iter().any(|dir| dir.identity().state == Formation::Formed) {
            let reason = |path: &Path, reason| {
                let path = quote(&path.to_string_lossy());
                format!(
                    "{reason}: mount its disk, or format it with `cairn drive replace {path} {path}`, or if it is an additional drive with `cairn drive add {path}`"
                )
            };
            unusable.extend(blank.drain(..).map(|(path, description)| UnusableDir {
                reason: Fault::new(FaultKind::Missing, reason(&path, description)),
                path,
                drive: None,
            }));
        } else if let Some(UnusableDir { path, reason, .. }) = unusable.first() {
            return Err(LockError::Other(anyhow!(
                "cannot initialize a new node while an unreadable directory may hold one of its drives: {}: {reason}. \
                 Make it readable; or, if it is damaged and the other nodes are healthy, erase it to join as a new node",
                path.display()
            )));
        }
        let node = node.unwrap_or_else(|| NodeId(env.entropy.next_u64().max(1)));
        blank.iter().try_for_each(|(path, _)| require_capacity(&*env.files, path))?;
        for (path, _) in blank {
            let identity = env.new_drive_identity(cluster, node, Formation::Forming);
            dirs.push(Arc::new(DriveDir::format(env.files.clone(), &path, identity)?));
        }
        Ok(Self { moved, ..Self::new(dirs, unusable, secret, u16::try_from(paths.len()).unwrap_or(u16::MAX)) })
    }

    /// Opens the metadata drives, and formats them if the node is new. Call it before opening the log, even on a node without
    /// metadata drives.
    pub fn with_metadata_drives(self, env: &Environment, settings: &MetadataDriveSettings) -> Result<Self, LockError> {
        match MetadataDrives::open(env, settings, &self.dirs) {
            Ok(metadata) => Ok(Self { metadata: Arc::new(metadata), ..self }),
            Err(MetadataDriveError::Dir(error)) => Err(error.into()),
            Err(error) => Err(LockError::Other(error.into())),
        }
    }

    /// Reads the faults that the drives have stored, and counts their errors from now on.
    pub(crate) fn load_faults(&self, env: &Environment, may_drop_drives: bool) {
        env.faults.load(&self.dirs);
        self.log_dirs().iter().chain(&self.moved).for_each(|dir| env.faults.watch(dir));
        if may_drop_drives {
            env.faults.drop_failing_drives(&self.log_dirs(), self.total.into());
        }
    }

    /// Adds a standalone server's witness in the state directory, unless there already is a witness.
    pub fn with_witness(self, env: &Environment, watchdog: Option<Arc<Watchdog>>) -> Self {
        let Some(state_dir) = env.state_dir.as_ref().filter(|_| self.witness.is_none()) else { return self };
        self.with_witness_file(WitnessFile::new(env.files.clone(), state_dir).with_watchdog(watchdog))
    }

    pub fn with_witness_file(self, witness: WitnessFile) -> Self {
        self.log_dirs().iter().for_each(|dir| witness.add_drive(dir));
        Self { witness: Some(Arc::new(witness)), ..self }
    }

    pub fn witness(&self) -> Option<&Arc<WitnessFile>> {
        self.witness.as_ref()
    }

    pub fn read_only(&self) -> Option<&ReadOnlyMode> {
        self.read_only.as_ref()
    }

    pub fn set_read_only(&mut self, mode: ReadOnlyMode) {
        self.read_only = Some(mode);
    }

    /// Treats the drives on which the log has failed as unusable, unless no data drive would remain. Unwritable drives stay, because
    /// the log does not try to write to them, and they are still read.
    pub fn exclude(&mut self, failed: &[DriveFailure]) {
        let unwritable = self.unwritable();
        let failed: Vec<&DriveFailure> = failed.iter().filter(|failure| !unwritable.contains(&failure.drive)).collect();
        if self.dirs.iter().all(|dir| failed.iter().any(|failure| failure.drive == dir.identity().drive)) {
            return;
        }
        for DriveFailure { drive, source } in failed {
            self.metadata.fail(*drive, source);
            if let Some(position) = self.dirs.iter().position(|dir| dir.identity().drive == *drive) {
                let path = self.dirs.remove(position).path().to_owned();
                self.unusable.push(UnusableDir { path, drive: Some(*drive), reason: source.fault() });
            }
        }
    }

    /// Whether this is one of the usable data drives.
    pub fn has(&self, drive: DriveId) -> bool {
        self.dirs.iter().any(|dir| dir.identity().drive == drive)
    }

    pub fn cluster(&self) -> ClusterId {
        self.dirs[0].identity().cluster
    }

    pub fn node(&self) -> NodeId {
        self.dirs[0].identity().node
    }

    /// The generation of the cluster that the node is in. Valid once the node's start has determined it.
    pub fn generation(&self) -> u64 {
        self.dirs[0].generation()
    }

    /// The directories of the data drives and metadata drives that are configured but not in use.
    pub fn missing(&self) -> Vec<PathBuf> {
        let metadata = self.metadata.describe().into_iter().filter(|drive| drive.id.is_none());
        self.unusable.iter().map(|dir| dir.path.clone()).chain(metadata.map(|drive| drive.path.into())).collect()
    }

    /// The cluster secret, from the cluster file. No drive stores it.
    pub fn secret(&self) -> &ClusterSecret {
        &self.secret
    }

    /// The data drives.
    pub fn dirs(&self) -> &[Arc<DriveDir>] {
        &self.dirs
    }

    pub fn writable_dirs(&self) -> Vec<Arc<DriveDir>> {
        self.dirs.iter().filter(|dir| dir.unwritable().is_none()).cloned().collect()
    }

    /// The data and metadata drives whose disks accept no writes.
    pub fn unwritable(&self) -> BTreeSet<DriveId> {
        self.log_dirs().iter().filter(|dir| dir.unwritable().is_some()).map(|dir| dir.identity().drive).collect()
    }

    pub fn added(&self) -> &AddedDirs {
        &self.added
    }

    pub fn metadata(&self) -> &Arc<MetadataDrives> {
        &self.metadata
    }

    /// Every drive that may hold this node's log and durable runs: the data drives, and then the metadata drives.
    pub fn log_dirs(&self) -> Vec<Arc<DriveDir>> {
        self.dirs.iter().cloned().chain(self.metadata.usable()).collect()
    }

    /// Drives moved here from another node. Their chunks are served, and their logs are ignored.
    pub fn moved(&self) -> &[Arc<DriveDir>] {
        &self.moved
    }

    pub fn unusable(&self) -> &[UnusableDir] {
        &self.unusable
    }

    /// The total number of drives, including unavailable ones.
    pub fn total(&self) -> u16 {
        self.total
    }

    /// Whether the node has been part of a running cluster.
    pub fn is_formed(&self) -> bool {
        self.dirs.iter().any(|dir| dir.identity().state == Formation::Formed)
    }

    /// Records on every drive that the cluster exists. Call this only after the metadata has registered them all.
    pub fn mark_formed(&self) -> anyhow::Result<()> {
        for dir in &self.dirs {
            dir.mark_formed()?;
        }
        Ok(())
    }
}

/// Retries `open` while a directory is still locked by this process or a killed predecessor.
pub async fn retry_while_locked<T>(open: impl Fn() -> Result<T, LockError>) -> anyhow::Result<T> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match open() {
            Err(LockError::Dir(DirError::Locked(_))) if Instant::now() < deadline => {
                tokio::time::sleep(LOCK_RETRY_DELAY).await;
            }
            opened => return Ok(opened?),
        }
    }
}

/// The node id of a standalone server: that of its drives, which must belong to this cluster, or a new one.
fn standalone_node(env: &Environment, dirs: &[Arc<DriveDir>], cluster: ClusterId) -> Result<NodeId, DirError> {
    dirs.iter().try_for_each(|dir| dir.require(cluster))?;
    let known = dirs.iter().max_by_key(|dir| dir.identity().state == Formation::Formed);
    Ok(known.map_or_else(|| NodeId(env.entropy.next_u64().max(1)), |dir| dir.identity().node))
}

/// The node that most of the drives belong to; on a tie, that of the first drive. The remaining drives were moved here.
pub(crate) fn majority_node(nodes: &[NodeId]) -> Option<NodeId> {
    let count = |node: NodeId| nodes.iter().filter(|other| **other == node).count();
    // `max_by_key` returns the last of equal elements, hence the reversal.
    nodes.iter().rev().copied().max_by_key(|node| count(*node))
}

/// The result of inspecting a node's directories.
#[derive(Default)]
struct NodeDirs {
    dirs: Vec<Arc<DriveDir>>,
    unusable: Vec<UnusableDir>,
    /// Missing and empty directories, with a description.
    blank: Vec<(PathBuf, &'static str)>,
}

impl NodeDirs {
    fn inspect(env: &Environment, paths: &[PathBuf]) -> Result<Self, DirError> {
        let mut result = Self::default();
        for path in paths {
            let drive = match DriveDir::inspect(&*env.files, path) {
                Ok(DirState::Missing) => Err("the directory does not exist"),
                Ok(DirState::Empty) => Err("the directory is empty"),
                Ok(DirState::Drive { identity, .. }) if identity.class == DriveClass::Metadata => {
                    return Err(DirError::MetadataDrive(path.clone()));
                }
                Ok(DirState::Drive { identity, .. }) => Ok(Some(identity.drive)),
                // For any other state, go on to open the directory, which fails with a more precise error.
                Ok(_) | Err(DirError::Io { .. }) => Ok(None),
                Err(error) => return Err(error),
            };
            let drive = match drive {
                Ok(drive) => drive,
                Err(reason) => {
                    result.blank.push((path.clone(), reason));
                    continue;
                }
            };
            // A corrupt member record makes the drive unusable. An I/O error in reading it does not, because the code that uses
            // the record later skips such a drive.
            let opened = DriveDir::open(env.files.clone(), path).and_then(|dir| match dir.member_record() {
                Err(error @ DirError::Corrupt { .. }) => Err(error),
                _ => Ok(dir),
            });
            match opened {
                Ok(dir) => result.dirs.push(Arc::new(dir)),
                Err(error @ (DirError::Io { .. } | DirError::Corrupt { .. })) => {
                    result.unusable.push(UnusableDir { path: path.clone(), drive, reason: error.fault() });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(result)
    }
}

/// Refuses the drive of a cluster node, for a standalone server.
pub fn refuse_member(path: &Path, record: &cairn_storage_node::MemberRecord) -> anyhow::Result<()> {
    if record.is_cluster_node() {
        anyhow::bail!(
            "{} belongs to a cluster node: start it with --peers, or with its configuration file",
            path.display()
        );
    }
    Ok(())
}
