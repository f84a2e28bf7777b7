//! The chunk stores of this process: opening, scrubbing and closing them.
//!
//! ```text
//! opened at startup or added later -> in every drive set -> removed in the metadata -> closed; the disk can be detached
//! ```
//!
//! A drive that cannot be opened is represented by a placeholder that returns the error. Its chunks may be intact, so
//! it is not declared lost; reads use the other drives.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::metadata::MetadataDrive;
use cairn_admin_api::format::counted;
use cairn_backup::store::StoreContext;
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::idle::IdleTracker;
use cairn_core::lock::Mutex;
use cairn_core::task::essential;
use cairn_core::{ChunkError, ChunkName, ChunkStore, DriveId, Drives, NodeId};
use cairn_journal::files::capabilities::FsCapabilities;
use cairn_journal::{FileSystem, WriterMode};
use cairn_metadata::MetadataNode;
use cairn_repair::scan::damage::{DamageReport, DamageSet};
use cairn_storage_node::{
    DamageSink, DirState, Drive, DriveDir, DriveOptions, FailedDrive, IndexKind, OpenError, Scrub, ScrubConfig, device,
};
use futures::future::join_all;
use tokio::time::Instant;

use crate::config::host::MountReport;
use crate::drives::fullness_log::FullnessLog;
use crate::drives::locked::LockedDrives;
use crate::drives::locked::UnusableDir;
use crate::drives::metadata_drives::MetadataDrives;
use crate::drives::opening::open_all;
use crate::drives::read_only::ReadOnlyMode;
use crate::drives::remembered::{self, Change};
use crate::drives::report::{LogReport, StorageReport, disk_names};
use crate::drives::topology::{MissingDrive, label};
use crate::drives::witness::{WitnessFile, WitnessProblem};
use crate::environment::Environment;
use crate::faults::FaultRecord;
use crate::file_limit;

/// How often each drive checks that its path still names its files.
const MONITOR_INTERVAL: Duration = Duration::from_secs(1);

/// A drive counts as hung if a log write has waited this long for it, although another drive has finished the same write. On an
/// idle server, a status request waits a little longer than this, so that it can name the hung drive.
pub const LOG_HANG_TIMEOUT: Duration = Duration::from_secs(18);

const READS_PER_DRIVE_MAX: usize = 64;

/// The rate of the scrub that runs at once if the stored record of drive faults was lost, to find the damage again.
const URGENT_SCRUB_BYTES_PER_SECOND: u64 = 50 << 20;

/// Before the drives are reopened, they are checked by reading a chunk. This is the timeout of that check.
const REOPEN_CHECK_TIMEOUT: Duration = Duration::from_secs(15);

/// How often a server that is read-only tests whether its unwritable disks work again.
const WRITE_PROBE_INTERVAL: Duration = Duration::from_secs(10);

const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The drives that this process opened at startup or added later.
#[derive(Debug)]
pub struct LocalDrives {
    entries: Mutex<Vec<OpenDrive>>,
    failed: Vec<Arc<FailedDrive>>,
    /// The drive sets returned by `stores`, which are kept up to date.
    sets: Mutex<Vec<Arc<Drives>>>,
    /// Kept here so that their locks are released together with those of the data drives.
    metadata: Arc<MetadataDrives>,
    witness: Option<Arc<WitnessFile>>,
    read_only: Option<ReadOnlyMode>,
    notices: Vec<String>,
    disks: Mutex<BTreeMap<DriveId, Vec<String>>>,
    mounts: Mutex<BTreeMap<DriveId, MountReport>>,
    failed_since: FailureTimes,
    /// The drives that the log needs, and could not add.
    left_out_of_log: Mutex<BTreeSet<DriveId>>,
    faults: Arc<FaultRecord>,
    /// Set when the monitors start.
    idle: Mutex<IdleTracker>,
    node: NodeId,
    state_dir: Option<PathBuf>,
    files: Arc<dyn FileSystem>,
    threads: StoreContext,
}

/// When each drive stopped accepting writes.
type FailureTimes = Arc<Mutex<BTreeMap<DriveId, Instant>>>;

#[derive(Debug)]
struct OpenDrive {
    drive: Arc<Drive>,
    /// The store that readers and writers get for this drive. Normally it is the drive itself. A replaced drive that might start
    /// working again is hidden behind a placeholder.
    published: Arc<dyn ChunkStore>,
    scrub: Option<Scrub>,
    added: bool,
    replaced: bool,
}

/// More drives failed to open than the data survives, so most reads would fail. Nothing was changed on them.
#[derive(Debug, thiserror::Error)]
#[error("{} cannot be used, and at most {tolerated} may be missing: {}", counted(failed.len(), "drive"), failed.join("; "))]
pub struct TooManyFailed {
    /// The path and the error of each drive.
    pub failed: Vec<String>,
    pub tolerated: usize,
}

/// Why the errors of a drive were not cleared.
#[derive(Debug, thiserror::Error)]
pub enum ClearError {
    #[error("the drive has been replaced, so its errors cannot be cleared")]
    Replaced,
    #[error(
        "nothing was changed, because {0} is detached or cannot be read, and the node must open all of its drives again to use the \
         cleared one. First mount or replace that drive: see `cairn status`"
    )]
    Unsafe(String),
}

impl LocalDrives {
    /// Opens all drives in parallel. Fails if more than `failing_max` are unusable or missing.
    pub async fn open(
        env: &Environment,
        locked: &LockedDrives,
        missing: &[MissingDrive],
        failing_max: usize,
    ) -> Result<Self, TooManyFailed> {
        let (mut entries, mut placeholders, mut notices) = (Vec::new(), Vec::new(), Vec::new());
        let (mut failed, mut unneeded) = (Vec::new(), Vec::new());
        for UnusableDir { path, drive, reason } in locked.unusable() {
            failed.push(format!("{}: {reason}", path.display()));
            let Some(drive) = *drive else { continue };
            let error = OpenError::Directory { drive, reason: reason.clone() };
            placeholders.push(Arc::new(FailedDrive::new(drive, path, error)));
        }
        for MissingDrive { drive, label, is_needed } in missing {
            if *is_needed { &mut failed } else { &mut unneeded }.push(format!("{label} (drive {drive}) is missing"));
            let reason = locked
                .reason_at(label)
                .cloned()
                .unwrap_or_else(|| Fault::new(FaultKind::Missing, "the drive is missing"));
            let error = OpenError::Directory { drive: *drive, reason };
            placeholders.push(Arc::new(FailedDrive::new(*drive, Path::new(label), error)));
        }
        let dirs: Vec<_> = locked.dirs().iter().chain(locked.moved()).cloned().collect();
        for (dir, opened) in dirs.iter().zip(open_all(env, &dirs, &drive_options(env, dirs.len())).await) {
            match opened {
                Ok(drive) => {
                    entries.push(OpenDrive {
                        published: drive.clone(),
                        drive,
                        scrub: None,
                        added: false,
                        replaced: false,
                    });
                }
                Err(error) => {
                    let drive = FailedDrive::new(dir.identity().drive, dir.path(), error);
                    failed.push(format!("{}: {}", dir.path().display(), drive.reason()));
                    placeholders.push(Arc::new(drive));
                }
            }
        }
        if failed.len() > failing_max {
            return Err(TooManyFailed { failed, tolerated: failing_max });
        }
        notices.extend(failed.iter().chain(&unneeded).map(|failed| format!("a drive cannot be used: {failed}")));
        notices.extend(dirs.iter().filter_map(|dir| Some(format!("{}: {}", dir.path().display(), dir.unwritable()?))));
        let metadata = locked.metadata().clone();
        notices.extend(metadata.describe().iter().filter_map(MetadataDrive::warning));
        let mut drives = Self {
            entries: Mutex::new(entries),
            failed: placeholders,
            sets: Mutex::default(),
            witness: locked.witness().cloned(),
            read_only: locked.read_only().cloned(),
            metadata,
            notices,
            disks: Mutex::default(),
            mounts: Mutex::default(),
            failed_since: Arc::default(),
            left_out_of_log: Mutex::default(),
            faults: env.faults.clone(),
            idle: Mutex::default(),
            node: locked.node(),
            state_dir: env.state_dir.clone(),
            files: env.files.clone(),
            threads: env.backup_context(),
        };
        drives.opened().iter().for_each(|drive| drives.record_disks(drive.dir(), drive.filesystem(), env));
        drives.metadata.usable().iter().for_each(|dir| drives.record_metadata_disks(dir, env));
        drives.notices.extend(drives.mounts().notices());
        Ok(drives)
    }

    pub fn mounts(&self) -> MountReport {
        MountReport::merged(self.mounts.lock().values())
    }

    pub fn record_metadata_disks(&self, dir: &DriveDir, env: &Environment) {
        self.record_disks(dir, FsCapabilities::assumed(&**dir.files(), dir.path()), env);
    }

    /// Records a drive's physical disks right after it is opened, because a disk may hang later. Simulated drives have none.
    fn record_disks(&self, dir: &DriveDir, filesystem: FsCapabilities, env: &Environment) {
        if env.writer_mode == WriterMode::Thread {
            let location = device::locate(dir.identity().drive, dir.path());
            if let Some(mount) = location.mount.as_ref().filter(|_| !env.is_temporary) {
                self.mounts
                    .lock()
                    .insert(dir.identity().drive, env.host.check(dir.path(), mount, filesystem.preallocates));
            }
            let names = disk_names(dir, location);
            self.disks.lock().insert(dir.identity().drive, names);
        }
        if let Some(witness) = &self.witness {
            witness.add_drive(dir);
        }
    }

    /// Needs no I/O. `metadata` is this node's Raft member, if it has one.
    pub fn report(&self, metadata: Option<&MetadataNode>) -> StorageReport {
        let fault = |store: &dyn ChunkStore| Some((store.drive(), store.writable().err()?));
        let mut faults: BTreeMap<_, _> = self.failed.iter().filter_map(|drive| fault(&**drive)).collect();
        faults.extend(self.entries.lock().iter().filter_map(|entry| fault(&*entry.published)));
        for (drive, waited) in metadata.into_iter().flat_map(hung_log_writes) {
            if self.entries.lock().iter().any(|entry| entry.drive.drive() == drive) {
                let message = format!("a write has hung for {} s", waited.as_secs());
                faults.entry(drive).or_insert_with(|| Fault::new(FaultKind::Hung, message));
            }
        }
        let disks = self.disks.lock().clone();
        let mut log = metadata.map(|node| LogReport::new(node, &faults));
        // The log itself knows only the failures of its current drives. A drive with a fault is reported already.
        if let Some(log) = &mut log {
            for &drive in self.left_out_of_log.lock().iter().filter(|drive| !faults.contains_key(drive)) {
                log.excluded.entry(drive).or_insert_with(|| "it could not be written there".to_owned());
            }
        }
        // The log moves off a detached drive before the runs do. Until the runs have moved too, report them as having deleted
        // files, because a restart would lose their copies on that drive.
        if let Some((log, location)) = log.as_mut().zip(self.metadata.location())
            && location.moving
            && self.opened().iter().any(|drive| drive.is_detached())
        {
            log.runs_with_deleted_files = log.runs_with_deleted_files.max(location.runs).max(1);
        }
        let failed_for_ms = self
            .failed_since
            .lock()
            .iter()
            .map(|(drive, since)| (*drive, since.elapsed().as_millis() as u64))
            .collect();
        let scrubs = self.opened().into_iter().map(|drive| (drive.drive(), drive.stats().scrub));
        let scrubs =
            scrubs.filter_map(|(drive, scrub)| scrub.map(|scrub| (drive, (scrub.pass, scrub.finished)))).collect();
        let unwritable = self.opened().into_iter().filter(|drive| drive.dir().unwritable().is_some());
        StorageReport {
            unwritable: unwritable.map(|drive| drive.drive()).collect(),
            mounts: self.mounts(),
            scrubs,
            disks,
            unused: BTreeMap::new(),
            log,
            failed_for_ms,
            faults,
            errors: self.faults.errors(),
        }
    }

    pub(super) fn set_left_out_of_log(&self, drives: BTreeSet<DriveId>) {
        *self.left_out_of_log.lock() = drives;
    }

    /// The problem of a standalone server's witness.
    pub fn witness_problem(&self) -> Option<WitnessProblem> {
        self.witness.as_ref().filter(|witness| witness.is_standalone())?.problem()
    }

    /// The problem of a cluster node's witness.
    pub fn member_witness_problem(&self) -> Option<WitnessProblem> {
        self.witness.as_ref().filter(|witness| !witness.is_standalone())?.problem()
    }

    pub fn witness_warning(&self) -> Option<String> {
        let problem = self.witness_problem().filter(|problem| matches!(problem, WitnessProblem::SharesDisk(_)))?;
        let (cause, remedy) = problem.describe();
        Some(format!("Writes would stop after the loss of half of the drives, because {cause}. {remedy}"))
    }

    /// The drives with a write that has not returned for a long time.
    pub fn hung(&self, metadata: &MetadataNode) -> Vec<DriveId> {
        let stores = self.opened().into_iter().filter(|drive| drive.is_hung()).map(|drive| drive.drive());
        stores.chain(hung_log_writes(metadata).map(|(drive, _)| drive)).collect()
    }

    /// Why a standalone server is read-only.
    pub fn read_only(&self) -> Option<&ReadOnlyMode> {
        self.read_only.as_ref()
    }

    pub fn read_only_remedy(&self) -> Option<String> {
        let mode = self.read_only()?;
        let opened = self.opened();
        let mut data_drives = self.failed.iter().map(|drive| drive.drive()).chain(opened.iter().map(|it| it.drive()));
        Some(mode.remedy(data_drives.find(|drive| mode.missing.contains(drive))))
    }

    /// Completes when the disk of an unwritable drive accepts writes again.
    pub async fn became_writable(&self) {
        loop {
            tokio::time::sleep(WRITE_PROBE_INTERVAL).await;
            for drive in self.opened() {
                let dir = drive.dir().clone();
                let probed = self.threads.run_blocking(drive.dir().path(), move || Ok(dir.has_become_writable())).await;
                if matches!(probed, Ok(true)) {
                    return;
                }
            }
        }
    }

    pub fn metadata(&self) -> &MetadataDrives {
        &self.metadata
    }

    /// Returns a new set of the local drives, including placeholders. Drives that are added or closed later are
    /// reflected in it.
    pub fn stores(&self) -> Arc<Drives> {
        let set = Drives::new([]);
        self.fill(&set);
        set
    }

    /// Like [`Self::stores`], but adds the drives to a `set` that had to be created before they were open.
    pub fn fill(&self, set: &Arc<Drives>) {
        let failed = self.failed.iter().map(|drive| drive.clone() as Arc<dyn ChunkStore>);
        self.entries
            .lock()
            .iter()
            .map(|entry| entry.published.clone())
            .chain(failed)
            .for_each(|store| set.insert(store));
        self.sets.lock().push(set.clone());
    }

    pub fn opened(&self) -> Vec<Arc<Drive>> {
        self.entries.lock().iter().map(|entry| entry.drive.clone()).collect()
    }

    pub fn added(&self) -> Vec<Arc<Drive>> {
        self.entries.lock().iter().filter(|entry| entry.added).map(|entry| entry.drive.clone()).collect()
    }

    pub fn failed(&self) -> Vec<(DriveId, PathBuf)> {
        self.failed.iter().map(|drive| (drive.drive(), drive.path().to_owned())).collect()
    }

    /// The number of damaged chunks on each drive that has any.
    pub fn damaged(&self) -> BTreeMap<DriveId, u64> {
        let counts = self.faults.errors().into_iter().map(|(drive, errors)| (drive, errors.checksum));
        counts.filter(|(_, damaged)| *damaged > 0).collect()
    }

    /// Writes the fault record to the drives whose copy is outdated.
    pub async fn store_faults(&self) {
        join_all(self.opened().into_iter().map(|drive| self.faults.store_on(drive))).await;
    }

    /// Resets a drive's error counts. Returns whether the drive had failed, in which case the process reopens all drives.
    pub async fn clear(&self, drive: DriveId) -> Result<bool, ClearError> {
        if self.is_replaced(drive) {
            return Err(ClearError::Replaced);
        }
        let opened = self.opened();
        let is_in_service = opened.iter().any(|open| open.drive() == drive && open.writable().is_ok())
            || self.metadata.usable().iter().any(|dir| dir.identity().drive == drive);
        let must_reopen = !is_in_service || self.faults.has_write_failure(drive);
        if must_reopen {
            self.require_reopenable().await?;
        }
        self.faults.clear(drive);
        self.store_faults().await;
        if must_reopen {
            self.faults.request_reopen();
        }
        Ok(must_reopen)
    }

    /// Fails if reopening the drives is unsafe: the files of a detached drive could not be opened again, and a start without an
    /// unreadable drive may be refused.
    async fn require_reopenable(&self) -> Result<(), ClearError> {
        let unreadable = self.unreadable(REOPEN_CHECK_TIMEOUT).await;
        let is_obstacle = |open: &&Arc<Drive>| {
            open.is_detached()
                || open.is_hung()
                || (unreadable.contains(&open.drive()) && !self.is_replaced(open.drive()))
        };
        self.opened().iter().find(is_obstacle).map_or(Ok(()), |obstacle| Err(ClearError::Unsafe(label(obstacle.dir()))))
    }

    /// Completes when write errors have left no drive that accepts chunks. Writes then need the drives to be reopened.
    pub async fn last_drive_failed(&self) {
        loop {
            self.idle().sleep(MONITOR_INTERVAL).await;
            let opened = self.opened();
            let has_just_failed =
                |drive: &Arc<Drive>| drive.dir().dropped().is_none() && self.faults.has_write_failure(drive.drive());
            if opened.iter().all(|drive| drive.has_failed()) && opened.iter().any(has_just_failed) {
                if self.require_reopenable().await.is_ok() {
                    return;
                }
                tokio::time::sleep(REOPEN_CHECK_TIMEOUT).await;
            }
        }
    }

    pub(crate) fn faults(&self) -> &FaultRecord {
        &self.faults
    }

    /// Warnings for the operator from opening the drives.
    pub fn notices(&self) -> &[String] {
        &self.notices
    }

    /// The number of drives, including those that could not be opened.
    pub fn count(&self) -> usize {
        self.entries.lock().len() + self.failed.len()
    }

    /// Starts the periodic scrub and the health monitor of every drive. Damage is reported to repair.
    pub fn start_scrubs(&self, env: &Environment, idle: IdleTracker) {
        *self.idle.lock() = idle;
        let damaged = self.faults.damage.snapshot();
        for entry in &mut *self.entries.lock() {
            assert!(entry.scrub.is_none(), "the scrub is already running");
            entry.drive.set_counted_damage(damaged.keys().copied());
            entry.scrub = Some(start_scrub(&entry.drive, env));
            if self.faults.is_lost() {
                entry.drive.scrub_now(URGENT_SCRUB_BYTES_PER_SECOND);
            }
            monitor(&entry.drive, self.faults.clone(), self.failed_since.clone(), self.idle());
        }
    }

    pub fn idle(&self) -> IdleTracker {
        self.idle.lock().clone()
    }

    /// The drives that cannot read any of their first chunks from the device in time. This check is needed because the log's
    /// writes do not reach every drive.
    pub async fn unreadable(&self, timeout: Duration) -> Vec<DriveId> {
        let checks = self.opened().into_iter().map(|drive| async move {
            let responds = tokio::time::timeout(timeout, returns_a_chunk(&drive)).await.unwrap_or(false);
            (!responds).then(|| drive.drive())
        });
        join_all(checks).await.into_iter().flatten().collect()
    }

    /// Checks each drive's files now, if the drive monitors have delayed their checks because the server was idle.
    pub async fn check_if_delayed(&self) {
        let idle = self.idle();
        let is_delayed = idle.delays_polls();
        idle.wake();
        if is_delayed {
            let drives = self.opened();
            let checks = join_all(drives.iter().map(|drive| drive.check_files()));
            if tokio::time::timeout(MONITOR_INTERVAL, checks).await.is_err() {
                tracing::debug!("a drive is slow to check its files; its monitor will report the result");
            }
        }
    }

    /// Adds a drive while the process runs.
    pub fn add(&self, drive: Arc<Drive>, env: &Environment) {
        self.record_disks(drive.dir(), drive.filesystem(), env);
        self.faults.watch(drive.dir());
        self.publish(drive.clone());
        let scrub = Some(start_scrub(&drive, env));
        monitor(&drive, self.faults.clone(), self.failed_since.clone(), self.idle());
        self.entries.lock().push(OpenDrive { published: drive.clone(), drive, scrub, added: true, replaced: false });
    }

    /// Records a change of the drives for later starts.
    pub async fn remember(&self, change: Change) -> std::io::Result<()> {
        let open = self.opened().iter().map(|drive| drive.dir().path().to_owned()).collect();
        remembered::record(self.state_dir.as_deref(), self.node, open, change).await
    }

    /// Lets later starts skip the path of a drive that is no longer needed, unless another drive now uses the path.
    pub async fn retire_path(&self, drive: DriveId, path: &str) {
        let is_taken = self.opened().iter().any(|open| open.drive() != drive && label(open.dir()) == path);
        if !is_taken && let Err(error) = self.remember(Change::Retire(path.into())).await {
            tracing::warn!(path, %error, "cannot record that a drive is no longer used; remove it from the settings");
        }
    }

    pub fn substitute(&self, store: Arc<FailedDrive>) {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.iter_mut().find(|entry| entry.drive.drive() == store.drive()) {
            entry.replaced = true;
            // Keep a permanently failed drive readable. It cannot return to service, and may have the only good copy of a block.
            if entry.drive.is_detached() || (entry.drive.has_failed() && !entry.drive.is_hung()) {
                return;
            }
            entry.published = store.clone();
        }
        self.publish(store);
    }

    /// Whether `drive` may still be attached at `path` although this process does not read it. That happens to a replaced drive:
    /// it may hang, so it is not opened again until the next start.
    pub async fn is_attached_but_unread(&self, drive: DriveId, path: &Path) -> bool {
        if self.entries.lock().iter().any(|entry| entry.drive.drive() == drive && !entry.replaced) {
            return false;
        }
        let (files, dir) = (self.files.clone(), path.to_owned());
        let inspect = self.threads.run_blocking(path, move || Ok(DriveDir::inspect(&*files, &dir)));
        let found = tokio::time::timeout(REOPEN_CHECK_TIMEOUT, inspect).await;
        // If the disk fails or hangs, assume that the drive is there, because the disk may work again.
        let Ok(Ok(Ok(state))) = found else { return true };
        matches!(state, DirState::Drive { identity, .. } if identity.drive == drive)
    }

    pub fn is_replaced(&self, drive: DriveId) -> bool {
        self.entries.lock().iter().any(|entry| entry.drive.drive() == drive && entry.replaced)
    }

    fn publish(&self, store: Arc<dyn ChunkStore>) {
        self.sets.lock().iter().for_each(|set| set.insert(store.clone()));
    }

    /// Closes a drive that is no longer needed, so that its disk can be detached. Does nothing if it is not open.
    pub async fn release(&self, drive: DriveId) {
        let path = self.opened().iter().find(|open| open.drive() == drive).map(|open| label(open.dir()));
        let Some(path) = path else { return };
        self.retire_path(drive, &path).await;
        self.mounts.lock().remove(&drive);
        let entry = self.entries.lock().extract_if(.., |entry| entry.drive.drive() == drive).next();
        let Some(OpenDrive { drive, published, scrub, .. }) = entry else { return };
        self.sets.lock().iter().for_each(|set| set.remove_if_same(&published));
        match close_drive(drive, scrub).await {
            Ok(()) => tracing::info!(path, "closed a drive that is no longer used; its disk can be detached"),
            Err(error) => {
                tracing::info!(path, %error, "released a drive that is no longer used, but could not close it cleanly")
            }
        }
    }

    /// Closes every drive, so that the next start needs no recovery scan. A failure on one drive does not affect the
    /// others.
    pub async fn close(&self) -> anyhow::Result<()> {
        self.store_faults().await;
        self.metadata.close();
        let entries = std::mem::take(&mut *self.entries.lock());
        let closing = entries.into_iter().map(|OpenDrive { drive, scrub, .. }| async move {
            let path = drive.dir().path().display().to_string();
            close_drive(drive, scrub).await.err().map(|error| format!("{path}: {error}"))
        });
        let failed: Vec<String> = join_all(closing).await.into_iter().flatten().collect();
        anyhow::ensure!(failed.is_empty(), "drives could not be closed: {}", failed.join("; "));
        Ok(())
    }
}

/// The drives on which a log write hangs. A chunk store does not notice a hang while only the log writes to its disk.
fn hung_log_writes(metadata: &MetadataNode) -> impl Iterator<Item = (DriveId, Duration)> + use<> {
    metadata.status().log.awaited.into_iter().filter(|(_, waited)| *waited >= LOG_HANG_TIMEOUT)
}

/// Closes one drive. If that fails or times out, the next open recovers it.
async fn close_drive(drive: Arc<Drive>, scrub: Option<Scrub>) -> Result<(), ChunkError> {
    let id = drive.drive();
    let closing = async {
        if let Some(scrub) = scrub {
            scrub.stop().await;
        }
        drive.close().await
    };
    let timed_out = |_| Err(ChunkError::Unavailable(id, Arc::from(format!("timed out after {CLOSE_TIMEOUT:?}"))));
    tokio::time::timeout(CLOSE_TIMEOUT, closing).await.unwrap_or_else(timed_out)
}

/// The options for each drive of a node that has `drives` drives.
pub fn drive_options(env: &Environment, drives: usize) -> DriveOptions {
    let index = env
        .index_cache_mib
        .map_or(IndexKind::Memory, |mib| IndexKind::Sled { cache_bytes: u64::from(mib.get()) << 20 });
    let head_cache_bytes = env.memory.head_cache as usize;
    let default = DriveOptions::default();
    let initial_segment_bytes = env.initial_segment_bytes(default.initial_segment_bytes);
    let open_segments_max = match env.writer_mode {
        WriterMode::Thread => file_limit::open_segments_max(drives),
        WriterMode::Task => default.open_segments_max,
    };
    DriveOptions {
        writer_mode: env.writer_mode,
        index,
        head_cache_bytes,
        initial_segment_bytes,
        open_segments_max,
        page_cache_bytes: env.memory.page_cache_bytes() / drives.max(1) as u64,
        // Flash is fastest with many concurrent reads, but the CPU must keep up with them, so scale with the coding threads.
        reads_max: (2 * env.coding_pool().width()).clamp(default.reads_max, READS_PER_DRIVE_MAX),
        ..default
    }
}

fn start_scrub(drive: &Arc<Drive>, env: &Environment) -> Scrub {
    let sink = Arc::new(RepairSink(env.faults.damage.clone()));
    Scrub::start(&env.jobs, drive.clone(), ScrubConfig::default(), sink, env.clock.clone())
}

/// Whether the drive returns any of its first chunks, or is empty. On a dead disk, these reads cause enough errors to mark the
/// drive as failed, so that repair begins.
async fn returns_a_chunk(drive: &Drive) -> bool {
    let Ok(chunks) = drive.list(None, DriveOptions::default().faults_max as usize).await else { return false };
    for chunk in &chunks {
        if !matches!(drive.read_back(chunk.name).await, Err(ChunkError::Unavailable(..))) {
            return true;
        }
    }
    chunks.is_empty()
}

/// Monitors a drive's files and free space while it is open.
fn monitor(drive: &Arc<Drive>, faults: Arc<FaultRecord>, failed_since: FailureTimes, idle: IdleTracker) {
    let drive = Arc::downgrade(drive);
    tokio::spawn(essential("drive monitor", async move {
        let mut fullness = FullnessLog::default();
        loop {
            idle.sleep(MONITOR_INTERVAL).await;
            let Some(drive) = drive.upgrade() else { return };
            let started = Instant::now();
            let is_open = drive.check_files().await;
            if drive.writable().is_ok() {
                failed_since.lock().remove(&drive.drive());
            } else {
                failed_since.lock().entry(drive.drive()).or_insert(started);
                // Wake an idle server, so that supervision and failover are not delayed.
                idle.wake();
            }
            faults.store_on(drive.clone()).await;
            if !is_open {
                return;
            }
            if drive.writable().is_ok()
                && let Err(error) = drive.confirm_if_idle().await
            {
                tracing::debug!(%error, "cannot confirm the last write to a drive");
            }
            if !drive.is_detached() {
                fullness.observe(drive.dir().path(), &drive.health(), Instant::now());
            }
        }
    }));
}

/// Forwards damage from a scrub to repair. The scrub read the device, so no second check is needed.
#[derive(Debug)]
struct RepairSink(Arc<DamageSet>);

impl DamageSink for RepairSink {
    fn damaged(&self, chunk: ChunkName, drive: DriveId, error: &ChunkError) {
        // Only corruption counts: an I/O error does not show that the chunk is lost. Repair checks later whether the
        // chunk is referenced.
        if !matches!(error, ChunkError::Damaged { .. }) {
            self.0.request_survey(chunk);
        } else if !self.0.record(DamageReport::new(chunk, None)) {
            tracing::warn!(%chunk, %drive, "too many damaged chunks to track; the next scrub will report this one again");
        }
    }
}
