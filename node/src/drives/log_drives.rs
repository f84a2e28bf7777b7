//! Reconciles the drives that hold the operation log with the drive states in the metadata.
//!
//! Lost and removed drives leave the log's drive set, and new drives join it. The number of copies follows from the
//! profiles and the number of voters. Runs are stored on the same drives as the log. A drive that is no longer needed
//! is closed once it holds neither. Metadata drives have no state in the metadata: one that fails or is missing leaves at
//! once, and `layout` decides whether the others take the log.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::metadata::{MetadataLayout, MetadataLocation};
use cairn_admin_api::format::bytes;
use cairn_core::lock::Mutex;
use cairn_core::{ChunkStore as _, DriveId, NodeId};
use cairn_journal::files::reserve::Reserves;
use cairn_journal::{FileSystem as _, WriterMode};
use cairn_metadata::{Client, MetadataNode, query};
use cairn_oplog::{OpLog, Reconfiguration, ReconfigureError, copies_wanted};
use cairn_repair::scan::drive_states;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState};
use cairn_state_machine::{RowError, RowSource};
use cairn_storage_node::{DriveClass, DriveDir, GenerationDirs, device};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::drives::layout::{self, LogLocation};
use crate::drives::local::LocalDrives;
use crate::drives::locked::LockedDrives;
use crate::drives::metadata_drives::{self, MetadataDrives};
use crate::drives::witness::WitnessFile;
use crate::faults::FaultRecord;

/// The interval between reconciliations. It can be long, because a lost drive does not block the log meanwhile.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(5);

/// A drive is considered hung if checking it, or writing its marker file, takes longer than this.
const IO_TIMEOUT: Duration = Duration::from_secs(30);

/// The problem of a metadata drive that was absent when its node received a new member id.
pub const FOREIGN_LOG: &str = "it holds an earlier log of this node, and must be emptied";

/// A reconciliation failed and will be retried.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    #[error(transparent)]
    Rows(#[from] RowError),
    #[error("cannot change the drives of the operation log: {0}")]
    Change(#[from] ReconfigureError),
    #[error("no data drive can record which drives hold the operation log: {0}")]
    Marker(std::io::Error),
}

/// What one reconciliation leaves for the next, and for the status.
#[derive(Debug, Default)]
struct ReconcileState {
    /// The data drives that `mark` last updated, and whether it recorded that the metadata is on metadata drives.
    marked: Option<(BTreeSet<DriveId>, bool)>,
    metadata_drives_needed: Option<usize>,
    /// The metadata drives that are too small for durable copies of the metadata, and the size that each would need.
    too_small: BTreeMap<DriveId, u64>,
    /// The data drives of a cluster node that the log lacks for its copies, and could not add.
    left_out: BTreeSet<DriveId>,
}

#[derive(Debug)]
pub struct LogDrives {
    log: OpLog,
    metadata: MetadataNode,
    client: Client,
    node: NodeId,
    generation: u64,
    /// A lower bound for the number of drive losses to survive, regardless of the profiles. `None` on a standalone
    /// server.
    min_parity: Option<u8>,
    reserves: Arc<Reserves>,
    /// The data drives.
    local: Mutex<BTreeMap<DriveId, LogLocation>>,
    /// The data drives that this start has dropped because they fail repeatedly.
    dropped: BTreeSet<DriveId>,
    metadata_drives: Arc<MetadataDrives>,
    witness: Option<Arc<WitnessFile>>,
    /// The drives that are on hard disks.
    rotational: Mutex<BTreeSet<DriveId>>,
    writer_mode: WriterMode,
    /// Held during a reconciliation.
    progress: tokio::sync::Mutex<ReconcileState>,
    wake: Notify,
}

/// The desired drive set and number of copies.
#[derive(Debug, PartialEq, Eq)]
struct Plan {
    leaving: BTreeSet<DriveId>,
    staying: BTreeSet<DriveId>,
    copies: u8,
}

#[derive(Debug, Clone, Copy)]
struct Snapshot<'a> {
    node: NodeId,
    drives: &'a BTreeMap<DriveId, DriveRow>,
    parity: u8,
    voters: usize,
    local: &'a BTreeSet<DriveId>,
    /// Drives that the log has stopped using because of errors.
    failed: &'a BTreeSet<DriveId>,
    standalone: bool,
}

impl Plan {
    fn compute(snapshot: Snapshot<'_>) -> Self {
        let is_retired = |drive: &DriveId, row: &DriveRow| match row.state {
            DriveState::Removed => true,
            // In a cluster, keep the log on a lost drive that is present and working. After a long outage of the node, all its
            // drives may be in that state, because they stay lost until repair has scanned them.
            DriveState::Lost => {
                snapshot.standalone || !snapshot.local.contains(drive) || snapshot.failed.contains(drive)
            }
            _ => false,
        };
        // A drive that was moved to another node leaves too.
        let leaves = |drive: &DriveId, row: &DriveRow| row.node != snapshot.node || is_retired(drive, row);
        let (leaving, staying): (Vec<_>, Vec<_>) = snapshot.drives.iter().partition(|(drive, row)| leaves(drive, row));
        let mut leaving: BTreeSet<DriveId> = leaving.into_iter().map(|(drive, _)| *drive).collect();
        let staying = staying.into_iter().map(|(drive, _)| *drive).chain(snapshot.local.iter().copied());
        let mut staying: BTreeSet<DriveId> = staying.filter(|drive| !leaving.contains(drive)).collect();
        if staying.is_empty() {
            // Keep the log on the usable drives: a fully drained node remains a Raft member until it is removed, and has no other
            // place for its log.
            let is_usable = |drive: &DriveId| snapshot.local.contains(drive) && !snapshot.failed.contains(drive);
            (staying, leaving) = leaving.into_iter().partition(is_usable);
        }
        let may_fail = u8::try_from(snapshot.voters.saturating_sub(1) / 2).unwrap_or(u8::MAX);
        Self { copies: copies_wanted(snapshot.parity, may_fail, staying.len()), leaving, staying }
    }
}

impl LogDrives {
    /// Creates a reconciler without data drives. `min_parity` is `None` on a standalone server.
    pub fn new(
        log: OpLog,
        metadata: MetadataNode,
        reserves: Arc<Reserves>,
        (locked, writer_mode): (&LockedDrives, WriterMode),
        client: Client,
        min_parity: Option<u8>,
    ) -> Self {
        Self {
            log,
            metadata,
            client,
            node: locked.node(),
            generation: locked.generation(),
            min_parity,
            reserves,
            local: Mutex::default(),
            dropped: locked
                .dirs()
                .iter()
                .filter(|dir| dir.dropped().is_some())
                .map(|dir| dir.identity().drive)
                .collect(),
            metadata_drives: locked.metadata().clone(),
            witness: locked.witness().cloned(),
            rotational: Mutex::default(),
            writer_mode,
            progress: tokio::sync::Mutex::default(),
            wake: Notify::new(),
        }
    }

    /// Gives a new data drive the metadata reserve that the others have, so that its free space is not overstated at first.
    pub async fn allocate_reserve(&self, dir: &DriveDir) {
        let size = self.local.lock().values().map(|drive| drive.reserve.usage().size_bytes).max().unwrap_or(0);
        let reserve = dir.reserve().clone();
        if let Err(error) = self.blocking(move || reserve.resize(size, u64::MAX)).await.and_then(|resized| resized) {
            tracing::warn!(%error, path = %dir.path().display(), "cannot allocate the metadata reserve; will retry");
        }
    }

    /// Makes a local data drive available to the log.
    pub fn add(&self, dir: &DriveDir) {
        let local = LogLocation::of(dir);
        // Virtual disks are left out, because most are reported as rotational whatever they are stored on.
        let is_hard_disk = |disk: &device::Disk| disk.rotational && disk.name.starts_with("sd");
        if self.writer_mode == WriterMode::Thread && device::locate(local.id, dir.path()).disks.iter().any(is_hard_disk)
        {
            self.rotational.lock().insert(local.id);
        }
        self.reserves.insert(local.reserve.clone());
        self.local.lock().insert(local.id, local);
        self.wake.notify_one();
    }

    pub fn add_metadata_drive(&self, dir: Arc<DriveDir>) {
        self.reserves.insert(dir.reserve().clone());
        self.metadata_drives.insert(dir);
    }

    /// Retires the metadata drive that was at `path`, so that its copies are not expected on a new drive there.
    pub async fn retire_metadata_drive(&self, path: &Path) {
        let old = self.metadata_drives.usable().into_iter().chain(self.metadata_drives.failed());
        let old: BTreeSet<DriveId> = old.filter(|dir| dir.path() == path).map(|dir| dir.identity().drive).collect();
        old.iter().for_each(|drive| self.metadata_drives.fail(*drive, "its directory is empty"));
        if !old.is_empty()
            && let Err(error) = self.reconcile().await
        {
            tracing::warn!(%error, "cannot remove a lost metadata drive from the operation log; will retry");
        }
        self.log.release_drives(&old).await;
    }

    fn usable_metadata_drives(&self) -> Vec<LogLocation> {
        self.metadata_drives.usable().iter().map(|dir| LogLocation::of(dir)).collect()
    }

    fn all_drives(&self) -> Vec<LogLocation> {
        let data: Vec<LogLocation> = self.local.lock().values().cloned().collect();
        [data, self.usable_metadata_drives()].concat()
    }

    pub async fn reconcile(&self) -> Result<(), ReconcileError> {
        let mut progress = self.progress.lock().await;
        let result = self.reconcile_with(&mut progress).await;
        self.publish(&progress);
        self.refresh_witness().await;
        result
    }

    /// Records the log's epoch in the witness file if the epoch is new, and recreates the file if it has disappeared.
    async fn refresh_witness(&self) {
        if let Some(witness) = &self.witness {
            witness.enable();
            self.log.refresh_witness().await;
        }
    }

    async fn reconcile_with(&self, progress: &mut ReconcileState) -> Result<(), ReconcileError> {
        let stats = self.log.stats();
        let current = layout::class_of(&stats.epoch.quorum, &self.all_drives());
        for failure in stats.failures.iter().filter(|failure| !failure.is_full()) {
            self.metadata_drives.fail(failure.drive, &failure.source);
        }
        let holds_runs = self.check_metadata_drives(current).await;
        let (local, fast) = (self.local.lock().clone(), self.usable_metadata_drives());
        let ids: BTreeSet<DriveId> = local.keys().copied().collect();
        let failed: BTreeSet<DriveId> = stats.failed.into_iter().collect();
        let status = self.metadata.status();
        let Plan { mut leaving, staying, copies } = {
            let view = self.client.read_stale();
            let mut drives = drive_states(&view)?;
            // A drive that was dropped for failing repeatedly counts as removed here, so the log leaves it without a grace
            // period.
            drives
                .iter_mut()
                .filter(|(drive, _)| self.dropped.contains(drive))
                .for_each(|(_, row)| row.state = DriveState::Removed);
            Plan::compute(Snapshot {
                node: self.node,
                drives: &drives,
                parity: parity(&view)?.max(self.min_parity.unwrap_or(0)),
                voters: status.members.iter().filter(|member| member.is_voter).count(),
                local: &ids,
                failed: &failed,
                standalone: self.is_standalone(),
            })
        };
        let data: Vec<LogLocation> = local.into_values().filter(|drive| staying.contains(&drive.id)).collect();

        let needed = layout::metadata_drives_needed(copies, data.len());
        progress.metadata_drives_needed = Some(needed);
        progress.too_small.clear();
        if current == DriveClass::Data && fast.len() >= needed {
            progress.too_small = self.too_small(&fast, layout::durable_bytes_needed(status.rows.run_bytes)).await;
        }
        let durable: Vec<_> =
            fast.iter().filter(|drive| !progress.too_small.contains_key(&drive.id)).cloned().collect();
        let uses_metadata_drives = !self.metadata_drives.is_cache_only() && durable.len() >= needed;
        let (available, staying, copies) = match uses_metadata_drives {
            true => (&durable, durable.iter().map(|drive| drive.id).collect(), copies.max(2)),
            false => (&data, staying, copies),
        };
        leaving.extend(stats.epoch.quorum.drive_set.iter().filter(|drive| !staying.contains(drive)));
        if uses_metadata_drives {
            self.mark(progress, true).await?;
        }
        let available = available.iter().map(LogLocation::log_drive).collect();
        let changed = self.log.reconfigure(Reconfiguration { available, leaving, copies_wanted: copies }).await;
        progress.left_out = if uses_metadata_drives { BTreeSet::new() } else { self.left_out(&data, copies) };
        match &changed {
            Err(ReconfigureError::Drive(failure)) => {
                self.metadata_drives.fail(failure.drive, &failure.source);
            }
            Err(ReconfigureError::Foreign { drive }) => self.metadata_drives.fail(*drive, FOREIGN_LOG),
            _ => {}
        }
        changed?;

        let (locations, cache) = layout::run_locations(&self.log.stats().epoch.quorum, &[data, fast].concat());
        if locations.copies > 0 {
            self.metadata.set_run_locations(locations);
        }
        if self.metadata_drives.is_configured() {
            self.metadata.set_run_cache(cache).await;
            let was_used = current == DriveClass::Metadata || holds_runs || self.metadata.needs_former_run_locations();
            self.mark(progress, uses_metadata_drives || was_used).await?;
        }
        Ok(())
    }

    /// The `wanted` drives that the log of a cluster node does not use, although it has fewer than `copies`.
    fn left_out(&self, wanted: &[LogLocation], copies: u8) -> BTreeSet<DriveId> {
        let epoch = self.log.stats().epoch;
        if self.is_standalone() || epoch.quorum.copies >= copies {
            return BTreeSet::new();
        }
        wanted.iter().map(|drive| drive.id).filter(|&drive| !epoch.quorum.contains(drive)).collect()
    }

    /// Marks metadata drives that are gone or hung as failed. Returns whether the others hold durable copies of runs.
    async fn check_metadata_drives(&self, class: DriveClass) -> bool {
        let mut holds_runs = false;
        for dir in self.metadata_drives.usable() {
            let drive = dir.identity().drive;
            if let Some(reason) = dir.dropped() {
                self.metadata_drives.fail(drive, reason);
                continue;
            }
            let checked = self.blocking(move || metadata_drives::check(&dir, class == DriveClass::Data)).await;
            match checked.map_err(|error| error.to_string()).and_then(|checked| checked) {
                Ok(holds) => holds_runs |= holds,
                Err(problem) => self.metadata_drives.fail(drive, problem),
            }
        }
        holds_runs
    }

    async fn too_small(&self, drives: &[LogLocation], bytes_needed: u64) -> BTreeMap<DriveId, u64> {
        let mut too_small = BTreeMap::new();
        for LogLocation { id, dir, reserve, .. } in drives.iter().cloned() {
            let space = self.blocking(move || reserve.space(&dir)).await.and_then(|space| space);
            if !space.is_ok_and(|space| space.total_bytes >= bytes_needed) {
                too_small.insert(id, bytes_needed);
            }
        }
        too_small
    }

    /// Records on the data drives whether the node needs its metadata drives, so that a start without them is refused.
    async fn mark(&self, progress: &mut ReconcileState, is_elsewhere: bool) -> Result<(), ReconcileError> {
        let local = self.local.lock().clone();
        let marked = Some((local.keys().copied().collect(), is_elsewhere));
        if progress.marked == marked {
            return Ok(());
        }
        let (mut done, mut failed) = (false, None);
        for LogLocation { id, dir, reserve, .. } in local.into_values() {
            let set = self.blocking(move || metadata_drives::set_marker(&*reserve, &dir, is_elsewhere)).await;
            match set.and_then(|set| set) {
                Ok(()) => done = true,
                Err(error) => {
                    tracing::warn!(drive = %id, %error, "cannot record on a drive where the operation log is");
                    failed = Some(error);
                }
            }
        }
        if let Some(error) = failed.filter(|_| !done) {
            return Err(ReconcileError::Marker(error));
        }
        progress.marked = marked;
        Ok(())
    }

    /// Fails if `work` does not finish in time.
    async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> std::io::Result<T> {
        match self.writer_mode {
            WriterMode::Task => Ok(work()),
            WriterMode::Thread => Ok(tokio::time::timeout(IO_TIMEOUT, tokio::task::spawn_blocking(work)).await??),
        }
    }

    /// Publishes where the metadata is stored without waiting for a reconciliation, which a read-only node never runs.
    pub fn publish_initial_location(&self) {
        self.publish(&ReconcileState::default());
    }

    fn publish(&self, progress: &ReconcileState) {
        let (epoch, drives, cache) = (self.log.stats().epoch, self.all_drives(), self.metadata.run_cache());
        let layout = match layout::class_of(&epoch.quorum, &drives) {
            DriveClass::Metadata => MetadataLayout::MetadataDrives,
            DriveClass::Data if cache.directories.is_empty() => MetadataLayout::DataDrives,
            DriveClass::Data => MetadataLayout::Cached,
        };
        let mut metadata_drives = self.metadata_drives.describe();
        for drive in metadata_drives.iter_mut().filter(|drive| drive.problem.is_none()) {
            let too_small = progress.too_small.iter().find(|(id, _)| drive.id == Some(id.to_string()));
            let too_small =
                too_small.map(|(_, needed)| format!("it is only a cache: durable copies need {}", bytes(*needed)));
            let directory = cache.directories.iter().find(|(path, _)| path.parent() == Some(Path::new(&drive.path)));
            let uncached = directory.and_then(|(_, problem)| problem.as_ref());
            drive.problem = uncached.map(|problem| format!("it cannot cache all rows: {problem}")).or(too_small);
        }
        let is_marked = progress.marked.as_ref().is_some_and(|(_, is_elsewhere)| *is_elsewhere);
        let members = drives.iter().filter(|drive| epoch.quorum.contains(drive.id));
        let needs_former = self.metadata.needs_former_run_locations();
        let in_use = drives.iter().filter(|drive| needs_former || epoch.quorum.contains(drive.id));
        let rotational = self.rotational.lock().clone();
        let needed = progress.metadata_drives_needed.filter(|_| !self.metadata_drives.is_cache_only());
        self.metadata_drives.set_location(MetadataLocation {
            layout,
            copies: epoch.quorum.copies,
            log_paths: members.clone().map(|drive| drive.dir.display().to_string()).collect(),
            drives_in_use: in_use.map(|drive| drive.id.to_string()).collect(),
            moving: self.metadata.runs_to_move() > 0 || (is_marked && layout != MetadataLayout::MetadataDrives),
            runs: cache.runs as u64,
            cached_runs: cache.cached_runs as u64,
            metadata_drives,
            metadata_drives_needed: needed.map(|needed| u8::try_from(needed).unwrap_or(u8::MAX)),
            rotational: members.clone().any(|drive| rotational.contains(&drive.id)),
        });
    }

    fn is_standalone(&self) -> bool {
        self.min_parity.is_none()
    }

    /// Closes drives that the log no longer uses and that are either removed, or permanently lost and fully rebuilt.
    async fn release_unused(&self, local_drives: &LocalDrives) -> Result<(), ReconcileError> {
        let mut unused = BTreeSet::new();
        let may_return = |drive| {
            local_drives
                .opened()
                .iter()
                .any(|open| open.drive() == drive && (open.writable().is_ok() || open.is_hung()))
        };
        {
            let view = self.client.read_stale();
            let quorum = self.log.stats().epoch.quorum.clone();
            for (drive, row) in drive_states(&view)?.into_iter().filter(|(drive, _)| !quorum.contains(*drive)) {
                let is_retired = match row.state {
                    DriveState::Removed => true,
                    // Keep a lost drive open, because it returns to service if it works again. The exceptions are a replaced
                    // drive and, on a standalone server, a drive with errors, which is closed so that its disk can be unmounted.
                    DriveState::Lost
                        if local_drives.is_replaced(drive) || (self.is_standalone() && !may_return(drive)) =>
                    {
                        DriveLedgerRow::get(&view, &drive)?.is_none_or(|ledger| ledger.chunks == 0)
                    }
                    _ => false,
                };
                if is_retired {
                    unused.insert(drive);
                }
            }
        }
        let mut failed = self.metadata_drives.failed();
        failed.retain(|dir| !self.log.stats().epoch.quorum.contains(dir.identity().drive));
        unused.extend(failed.iter().map(|dir| dir.identity().drive));
        // Close no drive while runs are still being moved: runs are opened on demand, which fails on a closed drive.
        if !unused.is_empty() && self.metadata.needs_former_run_locations() {
            return Ok(());
        }
        self.log.release_drives(&unused).await;
        for dir in failed {
            self.reserves.forget(dir.reserve());
            self.metadata_drives.release(dir.identity().drive);
        }
        for drive in unused {
            if let Some(local) = self.local.lock().remove(&drive) {
                self.reserves.forget(&local.reserve);
            }
            local_drives.release(drive).await;
        }
        Ok(())
    }

    /// Deletes the logs and runs of earlier generations if the recovery is finished. Returns whether it is.
    async fn delete_earlier_generations(&self) -> Result<bool, RowError> {
        let (current, row) = (self.generation, RecoveryRow::get(&self.client.read_stale(), &())?);
        if !row.is_some_and(|row| row.generation.0 == current && row.finished.is_some()) {
            return Ok(false);
        }
        for LogLocation { dir, reserve, .. } in self.all_drives() {
            let deleted =
                self.blocking(move || GenerationDirs(reserve).delete(|generation| generation < current)).await;
            if let Err(error) = deleted.and_then(|deleted| deleted) {
                tracing::warn!(%error, path = %dir.display(), "cannot delete the log of an earlier generation; the next start retries");
            }
        }
        Ok(true)
    }

    /// Adds the damaged copies that were found in the log and the runs to the error counts of their drives.
    fn count_damage(&self, faults: &FaultRecord) {
        self.log
            .take_damaged_copies()
            .into_iter()
            .for_each(|(drive, copies)| faults.count_damaged_metadata(drive, copies));
        for path in self.metadata.take_damaged_run_copies() {
            if let Some(drive) = self.all_drives().iter().find(|drive| path.starts_with(&drive.dir)) {
                faults.count_damaged_metadata(drive.id, 1);
            }
        }
    }

    /// Reconciles and releases unused drives periodically, until `stop` is cancelled.
    pub async fn run(self: Arc<Self>, local_drives: Arc<LocalDrives>, stop: CancellationToken) {
        let mut last_error = String::new();
        let mut has_earlier_generations = self.generation > 0;
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                () = self.wake.notified() => {}
                () = self.client.idle().sleep(RECONCILE_INTERVAL) => {}
            }
            self.count_damage(local_drives.faults());
            let result = tokio::select! {
                biased;
                () = stop.cancelled() => break,
                result = async {
                    has_earlier_generations = has_earlier_generations && !self.delete_earlier_generations().await?;
                    self.reconcile().await?;
                    self.release_unused(&local_drives).await
                } => result,
            };
            local_drives.set_left_out_of_log(self.progress.lock().await.left_out.clone());
            match result {
                Ok(()) => last_error.clear(),
                Err(error) => {
                    let message = error.to_string();
                    if message != last_error {
                        tracing::warn!(%error, "cannot reconcile the drives of the operation log; will retry");
                        last_error = message;
                    }
                }
            }
        }
        self.refresh_witness().await;
    }
}

/// The highest parity of any profile.
pub fn parity(rows: &impl RowSource) -> Result<u8, RowError> {
    let highest = query::storage_classes(rows)?.iter().map(|(_, row)| row.geometry.tolerance()).max();
    Ok(u8::try_from(highest.unwrap_or(0)).unwrap_or(u8::MAX))
}

#[cfg(test)]
mod tests {
    use cairn_core::{LogIndex, WallTime};

    use super::*;

    fn drives(states: &[(u64, DriveState)]) -> BTreeMap<DriveId, DriveRow> {
        let row = |state| DriveRow {
            node: NodeId(1),
            weight: 1,
            state,
            since: LogIndex(0),
            changed: WallTime(0),
            label: String::new(),
            class: None,
        };
        states.iter().map(|&(id, state)| (DriveId(id), row(state))).collect()
    }

    fn ids(ids: &[u64]) -> BTreeSet<DriveId> {
        ids.iter().map(|&id| DriveId(id)).collect()
    }

    #[test]
    fn lost_drives_leave_unless_their_node_has_returned() {
        let rows = drives(&[
            (1, DriveState::Active),
            (2, DriveState::Lost),
            (3, DriveState::Removed),
            (4, DriveState::Active),
        ]);
        let (local, failed) = (ids(&[1, 2, 3, 5]), ids(&[]));
        let snapshot = Snapshot {
            node: NodeId(1),
            drives: &rows,
            parity: 2,
            voters: 1,
            local: &local,
            failed: &failed,
            standalone: true,
        };
        let plan = Plan { leaving: ids(&[2, 3]), staying: ids(&[1, 4, 5]), copies: 3 };
        assert_eq!(Plan::compute(snapshot), plan, "drive 4 is missing but not declared lost");
        let plan = Plan { leaving: ids(&[3]), staying: ids(&[1, 2, 4, 5]), copies: 2 };
        assert_eq!(Plan::compute(Snapshot { standalone: false, voters: 3, ..snapshot }), plan);
        let failed = ids(&[2]);
        assert_eq!(Plan::compute(Snapshot { standalone: false, failed: &failed, ..snapshot }).leaving, ids(&[2, 3]));
        let rows = drives(&[(1, DriveState::Removed), (2, DriveState::Removed)]);
        let (local, failed) = (ids(&[1, 2]), ids(&[2]));
        let drained =
            Plan::compute(Snapshot { drives: &rows, local: &local, failed: &failed, standalone: false, ..snapshot });
        assert_eq!(
            (drained.staying, drained.leaving),
            (ids(&[1]), ids(&[2])),
            "a fully drained node keeps a drive for its log"
        );
        let rows = drives(&[(1, DriveState::Active), (4, DriveState::Active)]);
        let plan = Plan::compute(Snapshot { node: NodeId(9), drives: &rows, local: &ids(&[1, 5]), ..snapshot });
        assert_eq!((plan.leaving, plan.staying), (ids(&[1, 4]), ids(&[5])), "the drives have moved to another node");
    }
}
