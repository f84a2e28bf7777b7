//! Online reconfiguration: changes the drive set of a running log by starting a new epoch, under the same rules as at
//! startup. Each step on the left requires the condition on the right to be durable first:
//!
//! ```text
//! write the epoch to any drive   every acknowledged group is on r drives of the new set (if a drive leaves or r grows)
//! write it to an old drive       it is on every joining drive
//! write its first group          it is on r drives of both the old and the new set; no older group is in flight
//! acknowledge a group in it      its first group is on r drives, so that every recovery finds the epoch
//! ```
//!
//! Groups are copied while appends continue. Appends pause only while the epoch record is written, for about three
//! syncs. If the record is not synced in time, the log continues in its current epoch. No group of the new epoch exists
//! in that case, so recovery treats it as an incomplete attempt.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_core::task::essential;
use cairn_core::{DriveId, EpochId};
use cairn_journal::{JournalError, JournalHandle, WriterMode};

use crate::drive_log::{DriveLog, ScanError};
use crate::drive_mask::{DRIVES_MAX, DriveMask};
use crate::epoch::EpochRecord;
use crate::error::{DriveFailure, OpLogError};
use crate::group::GroupNumber;
use crate::oplog::{OpenDrive, Shared, apply_effects, close_drive};
use crate::options::LogDrive;
use crate::pipeline::{Effects, EpochProgress, ReplicationGoal};
use crate::quorum::{DriveSelection, Quorum};
use crate::rereplication::{BATCH_GROUPS, copy, monitor_drive};
use crate::segments::SegmentUsage;
use crate::start::epoch_append;
use crate::witness::check_proven_loss;

/// How long appends may be paused for the drives that must sync the epoch record, as a multiple of `hedge_after`.
const PAUSE_TIMEOUT_FACTOR: u32 = 3;

/// The number of catch-up rounds before appends are paused.
const CATCH_UP_ROUNDS: u32 = 4;

const COPY_PASSES_MAX: u32 = 8;

#[derive(Debug, Clone, Default)]
pub struct Reconfiguration {
    /// Available drives, in order of preference. They may already be members.
    pub available: Vec<LogDrive>,
    /// Drives that were declared lost or removed. Their groups are copied to other drives before they leave.
    pub leaving: BTreeSet<DriveId>,
    /// The current value of [`crate::copies_wanted`].
    pub copies_wanted: u8,
}

/// Why reconfiguration failed. The log continues unchanged unless it has stopped.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ReconfigureError {
    #[error(transparent)]
    Log(#[from] OpLogError),
    /// The current or the new drive set has too few healthy drives. Wait for them, or declare them lost at startup.
    #[error("{what}: {healthy} drives are healthy, {copies} are required")]
    TooFewDrives {
        /// Which drive set is affected.
        what: &'static str,
        healthy: usize,
        copies: usize,
    },
    /// A joining drive failed. Retry without it.
    #[error("{0}")]
    Drive(DriveFailure),
    /// Retry without this drive.
    #[error("drive {drive} contains a different operation log, or a divergent history of this one")]
    Foreign { drive: DriveId },
    /// A limit on the number of drives or failed epochs was reached. A restart resets the counts.
    #[error("too many operation log reconfigurations since startup ({0}); restart the node")]
    TooMany(&'static str),
    /// The affected groups have been logged. Retry when the drives are healthy.
    #[error("part of the operation log could not be copied to the new drives")]
    NotCopied,
    /// The operation can be retried.
    #[error("timed out writing epoch {epoch} to a quorum of drives")]
    NotSynced { epoch: EpochId },
}

struct Plan {
    quorum: Quorum,
    /// Drives that are not in the current drive set.
    joining: Vec<LogDrive>,
    /// Whether every group must be on enough drives of the new set before the epoch is written.
    copy_required: bool,
}

/// See [`crate::OpLog::reconfigure`].
pub(crate) async fn reconfigure(
    shared: &Arc<Shared>,
    request: Reconfiguration,
) -> Result<Option<Arc<EpochRecord>>, ReconfigureError> {
    let _guard = shared.reconfigure_lock.lock().await;
    let Some(plan) = plan(shared, &request)? else { return Ok(None) };
    tracing::info!(drives = ?plan.quorum.drive_set, copies = plan.quorum.copies, "reconfiguring the operation log's drives");
    let mut joining = DriveMask::EMPTY;
    for drive in plan.joining {
        joining.insert(open_joining_drive(shared, drive).await?);
    }
    let goal = |shared: &Shared| ReplicationGoal {
        drives: shared.pipeline().members_of(&plan.quorum, joining),
        copies: plan.quorum.copies_len(),
    };
    if plan.copy_required {
        catch_up(shared, || goal(shared)).await?;
    }
    // Block segment reclamation, which could rewrite the record of the old epoch.
    let _reclaims = shared.reclaim_lock.lock().await;
    let pause = Pause::begin(shared);
    shared.wait_until(|pipeline| pipeline.is_drained() || pipeline.stopped().is_some()).await;
    if plan.copy_required {
        // Copy the groups that were written between the last round of `catch_up` and the pause.
        copy_all(shared, || goal(shared)).await?;
    }
    ensure_quorums(shared, &plan.quorum, joining)?;
    let attempt = shared.pipeline().begin_attempt(plan.quorum.clone());
    let epoch = attempt.ok_or(ReconfigureError::TooMany("abandoned epochs"))?;
    write_epoch(shared, &epoch, joining, joining, false).await?;
    let others = {
        let pipeline = shared.pipeline();
        pipeline.tracker.healthy().iter().copied().filter(|drive| !joining.contains(*drive)).collect()
    };
    write_epoch(shared, &epoch, others, DriveMask::EMPTY, true).await?;
    let first = pause.switch();
    shared.wait_until(|pipeline| pipeline.tracker.acknowledged() >= first || pipeline.stopped().is_some()).await;
    ensure_running(shared)?;
    Ok(Some(epoch))
}

/// See [`crate::OpLog::release_drives`].
pub(crate) async fn release_drives(shared: &Arc<Shared>, drives: &BTreeSet<DriveId>) {
    let _guard = shared.reconfigure_lock.lock().await;
    for (position, drive) in shared.drives().into_iter().enumerate() {
        let is_member = shared.pipeline().epoch.quorum.contains(drive.id);
        if is_member || !drive.is_open() || !drives.contains(&drive.id) {
            continue;
        }
        // Reads in progress keep their own reference to the drive.
        shared.release(position);
        if let Some(handle) = drive.handle() {
            close_drive(drive.id, handle).await;
        }
    }
}

/// Computes the new drive set. Returns `None` if it equals the current one.
fn plan(shared: &Shared, request: &Reconfiguration) -> Result<Option<Plan>, ReconfigureError> {
    ensure_running(shared)?;
    let (base, healthy) = {
        let pipeline = shared.pipeline();
        (pipeline.epoch.quorum.clone(), pipeline.tracker.healthy().to_vec())
    };
    let healthy = healthy.into_iter().map(|drive| shared.drive(drive).id);
    // A drive that failed is not used again until the next restart.
    let has_failed = |drive: DriveId| shared.find(drive).is_some_and(|(_, open_drive)| open_drive.is_poisoned());
    let fresh = |drive: &&LogDrive| !base.contains(drive.id) && !has_failed(drive.id);
    let available: Vec<DriveId> = healthy.chain(request.available.iter().filter(fresh).map(|drive| drive.id)).collect();
    let none = BTreeSet::new();
    let selection = DriveSelection {
        available: &available,
        failing: &none,
        leaving: &request.leaving,
        copies_wanted: request.copies_wanted,
    };
    let too_few = ReconfigureError::TooFewDrives { what: "new drive set", healthy: 0, copies: 1 };
    let quorum = selection.quorum(Some(&base), EpochId(shared.entropy.next_u64())).ok_or(too_few)?;
    if quorum.drive_set == base.drive_set && quorum.copies == base.copies {
        return Ok(None);
    }
    let joins = |drive: &&LogDrive| quorum.contains(drive.id) && !base.contains(drive.id);
    let joining: Vec<LogDrive> = request.available.iter().filter(joins).cloned().collect();
    Ok(Some(Plan { copy_required: !quorum.inherits(&base), quorum, joining }))
}

fn ensure_running(shared: &Shared) -> Result<(), ReconfigureError> {
    let pipeline = shared.pipeline();
    match pipeline.stopped() {
        Some(stopped) => Err(stopped.clone().into()),
        None if pipeline.closing => Err(OpLogError::Closed.into()),
        None => Ok(()),
    }
}

/// Fails unless both the current and the new drive set have a write quorum.
fn ensure_quorums(shared: &Shared, quorum: &Quorum, joining: DriveMask) -> Result<(), ReconfigureError> {
    ensure_running(shared)?;
    let pipeline = shared.pipeline();
    let base = &pipeline.epoch.quorum;
    for (what, quorum, joining) in [("current drive set", base, DriveMask::EMPTY), ("new drive set", quorum, joining)] {
        if !pipeline.has_quorum(quorum, joining) {
            let healthy = pipeline.members_of(quorum, joining).len();
            return Err(ReconfigureError::TooFewDrives { what, healthy, copies: quorum.copies_len() });
        }
    }
    Ok(())
}

/// Opens or creates the journal of a joining drive, without writing records to it.
async fn open_joining_drive(shared: &Arc<Shared>, drive: LogDrive) -> Result<usize, ReconfigureError> {
    let id = drive.id;
    if let Some((position, open_drive)) = shared.find(id)
        && open_drive.handle().is_some()
    {
        return Ok(position);
    }
    if shared.drives_len() >= DRIVES_MAX {
        return Err(ReconfigureError::TooMany("drives"));
    }
    let (options, entropy) = (shared.options.clone(), shared.entropy.clone());
    let open_journal = move || {
        let (mut log, scan) = DriveLog::scan(drive, &options, &entropy)?;
        log.ensure_journal().map_err(ScanError::Failed)?;
        Ok((log, scan))
    };
    let opened = match shared.writer_mode {
        WriterMode::Task => open_journal(),
        WriterMode::Thread => match tokio::task::spawn_blocking(open_journal).await {
            Ok(opened) => opened,
            // The runtime is shutting down, or the task panicked.
            Err(_) => return Err(OpLogError::Closed.into()),
        },
    };
    let (log, scan) = opened.map_err(|error| match error {
        ScanError::Failed(source) => ReconfigureError::Drive(DriveFailure { drive: id, source }),
        ScanError::Fatal(error) => error.into(),
    })?;
    let epoch = shared.pipeline().epoch.clone();
    let known = |found: &EpochRecord| found.id == epoch.id || epoch.descends_from(found.id);
    if scan.is_foreign(&epoch.identity) || !scan.epochs.iter().all(known) {
        return Err(ReconfigureError::Foreign { drive: id });
    }
    if shared.recorder.is_some() {
        check_proven_loss(&[scan], &epoch)
            .map_err(|rejection| OpLogError::Rejected { rejection, failed: Vec::new() })?;
    }
    let dir = log.dir();
    let rewrite = log.rewrite;
    let (_, journal, locations) = log.into_parts();
    let journal = journal.expect("the journal was just created");
    // The drive's old groups are void or have enough copies elsewhere, so its segments may be reclaimed.
    let highest = locations.highest(|name| epoch.includes(name));
    let newest = highest.keys().copied().max().unwrap_or(0);
    let reader = Some(journal.reader().clone());
    let handle = JournalHandle::start(journal, shared.writer_mode, &format!("log-{id}"), JournalHandle::QUEUE_BYTES);
    let handle =
        handle.map_err(|source| ReconfigureError::Drive(DriveFailure { drive: id, source: Arc::new(source) }))?;
    let position = shared.admit(
        OpenDrive::new(id, reader, Some(handle)),
        dir,
        SegmentUsage { highest, newest, epoch: None, rewrite },
    );
    tokio::spawn(essential("log drive monitor", monitor_drive(Arc::downgrade(shared), position)));
    Ok(position)
}

/// Copies acknowledged groups while appends continue. Each round covers the groups written during the previous one and
/// so is shorter. The remainder is copied during the pause.
async fn catch_up(shared: &Arc<Shared>, goal: impl Fn() -> ReplicationGoal) -> Result<(), ReconfigureError> {
    for _ in 0..CATCH_UP_ROUNDS {
        let last = shared.pipeline().tracker.acknowledged();
        copy_up_to(shared, last, &goal).await?;
    }
    Ok(())
}

/// Copies groups until every acknowledged one is on `goal.copies` of the drives in `goal`.
async fn copy_all(shared: &Arc<Shared>, goal: impl Fn() -> ReplicationGoal) -> Result<(), ReconfigureError> {
    for _ in 0..COPY_PASSES_MAX {
        let last = shared.pipeline().tracker.acknowledged();
        copy_up_to(shared, last, &goal).await?;
        let goal = goal();
        if shared.pipeline().is_replicated_on(goal) {
            return Ok(());
        }
    }
    Err(ReconfigureError::NotCopied)
}

/// Adds one copy of each under-replicated group up to `last`.
async fn copy_up_to(
    shared: &Arc<Shared>,
    last: GroupNumber,
    goal: &impl Fn() -> ReplicationGoal,
) -> Result<(), ReconfigureError> {
    let mut after = GroupNumber::ZERO;
    while after < last {
        ensure_running(shared)?;
        let goal = goal();
        let mut under_replicated =
            shared.pipeline().under_replicated_on(goal, after, BATCH_GROUPS, shared.clock().elapsed());
        under_replicated.retain(|group| group.name.number <= last);
        if under_replicated.is_empty() {
            break;
        }
        after = copy(shared, under_replicated).await;
    }
    Ok(())
}

/// Writes the epoch record to the drives in `to`. Waits until all `joining` drives have synced it and, if `quorums` is
/// set, until each of the epoch's quorums has.
async fn write_epoch(
    shared: &Arc<Shared>,
    epoch: &Arc<EpochRecord>,
    to: DriveMask,
    joining: DriveMask,
    quorums: bool,
) -> Result<(), ReconfigureError> {
    {
        let mut pipeline = shared.pipeline();
        for position in to.iter() {
            pipeline.on_epoch_submitted(position);
        }
    }
    for position in to.iter() {
        let open_drive = shared.drive(position);
        let handle = open_drive.handle().expect("the drive is open for writing");
        let (shared_handle, id) = (shared.clone(), epoch.id);
        let on_written = move |result| {
            let mut effects = Effects::default();
            shared_handle.pipeline().on_epoch_written(
                position,
                id,
                result,
                shared_handle.clock().elapsed(),
                &mut effects,
            );
            apply_effects(&shared_handle, effects);
            shared_handle.notify_progress();
        };
        if let Err(error) = handle.submit(epoch_append(epoch), on_written.clone()) {
            on_written(Err(Arc::new(error)));
        }
    }
    // Wait briefly for all drives, then longer for the required ones. A slow drive can rejoin later.
    let hedge_after = shared.timeouts().hedge;
    let all = shared.wait_until(|pipeline| {
        matches!(pipeline.progress(joining, quorums), EpochProgress::Written | EpochProgress::Failed)
    });
    if tokio::time::timeout(hedge_after, all).await.is_err() {
        let enough = shared.wait_until(|pipeline| pipeline.progress(joining, quorums) != EpochProgress::Pending);
        // The timeout can be ignored here: the check of the progress below then returns an error.
        tokio::time::timeout(hedge_after * PAUSE_TIMEOUT_FACTOR, enough).await.unwrap_or_default();
    }
    if let EpochProgress::Written | EpochProgress::QuorumReached = shared.pipeline().progress(joining, quorums) {
        return Ok(());
    }
    ensure_running(shared)?;
    for position in joining.iter() {
        let open_drive = shared.drive(position);
        if let Some(reason) = open_drive.handle().and_then(JournalHandle::poisoned) {
            let source = Arc::new(JournalError::Poisoned(reason));
            return Err(ReconfigureError::Drive(DriveFailure { drive: open_drive.id, source }));
        }
    }
    Err(ReconfigureError::NotSynced { epoch: epoch.id })
}

/// Prevents new groups from being formed. If it is dropped without `switch`, the log resumes in its current epoch.
struct Pause<'a>(&'a Arc<Shared>);

impl<'a> Pause<'a> {
    fn begin(shared: &'a Arc<Shared>) -> Self {
        shared.pipeline().pause();
        Self(shared)
    }

    /// Switches to the new epoch and returns the number of its first group.
    fn switch(self) -> GroupNumber {
        let mut effects = Effects::default();
        let first = self.0.pipeline().switch(self.0.clock().elapsed(), &mut effects);
        apply_effects(self.0, effects);
        first
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        let mut effects = Effects::default();
        self.0.pipeline().resume(self.0.clock().elapsed(), &mut effects);
        apply_effects(self.0, effects);
    }
}
