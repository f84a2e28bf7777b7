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

use cairn_core::{DriveId, EpochId};
use cairn_journal::{JournalError, JournalHandle, Shell};

use crate::drive_log::{DriveLog, LookError};
use crate::drive_set::{DRIVES_MAX, DriveSet};
use crate::epoch::EpochRecord;
use crate::error::{DriveFailure, OpLogError};
use crate::group::GroupNumber;
use crate::mending::{BATCH_GROUPS, copy, look_after};
use crate::oplog::{RunningDrive, Shared, carry_out, close_drive};
use crate::options::LogDrive;
use crate::pipeline::{Effects, Members, Progress};
use crate::roster::{Choice, Quorum};
use crate::segments::SegmentUse;
use crate::start::epoch_append;

/// How long appends may be paused for the drives that must sync the epoch record, as a multiple of `hedge_after`.
const PAUSE_PATIENCES: u32 = 3;

/// The number of catch-up rounds before appends are paused.
const ROUNDS_WHILE_WRITING: u32 = 4;

/// The number of copy passes before reconfiguration fails.
const COPY_PASSES: u32 = 8;

/// The requested configuration.
#[derive(Debug, Clone, Default)]
pub struct RosterChange {
    /// Available drives, in order of preference. They may already be members.
    pub here: Vec<LogDrive>,
    /// Drives that were declared lost or removed. Their groups are copied to other drives before they leave.
    pub leaving: BTreeSet<DriveId>,
    /// The current value of [`crate::copies_wanted`].
    pub copies_wanted: u8,
}

/// Why reconfiguration failed. The log continues unchanged unless it has stopped.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ChangeError {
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
    everything: bool,
}

/// See [`crate::OpLog::reconfigure`].
pub(crate) async fn change(
    shared: &Arc<Shared>,
    change: RosterChange,
) -> Result<Option<Arc<EpochRecord>>, ChangeError> {
    let _one = shared.changing().lock().await;
    let Some(plan) = plan(shared, &change)? else { return Ok(None) };
    tracing::info!(drives = ?plan.quorum.roster, copies = plan.quorum.copies, "reconfiguring the operation log's drives");
    let mut joining = DriveSet::EMPTY;
    for drive in plan.joining {
        joining.insert(admit(shared, drive).await?);
    }
    let members = |shared: &Shared| Members {
        drives: shared.pipeline().members_of(&plan.quorum, joining),
        copies: plan.quorum.copies_len(),
    };
    if plan.everything {
        copy_most(shared, || members(shared)).await?;
    }
    // Block segment reclamation, which could rewrite the record of the old epoch.
    let _reclaims = shared.reclaiming().lock().await;
    let pause = Pause::begin(shared);
    shared.until(|pipeline| pipeline.is_still() || pipeline.stopped().is_some()).await;
    if plan.everything {
        // Copy the groups written since the last round.
        copy_all(shared, || members(shared)).await?;
    }
    check(shared, &plan.quorum, joining)?;
    let attempt = shared.pipeline().attempt(plan.quorum.clone());
    let epoch = attempt.ok_or(ChangeError::TooMany("abandoned epochs"))?;
    write(shared, &epoch, joining, joining, false).await?;
    let others = {
        let pipeline = shared.pipeline();
        pipeline.flight.healthy().iter().copied().filter(|drive| !joining.contains(*drive)).collect()
    };
    write(shared, &epoch, others, DriveSet::EMPTY, true).await?;
    let first = pause.switch();
    shared.until(|pipeline| pipeline.flight.acknowledged() >= first || pipeline.stopped().is_some()).await;
    running(shared)?;
    Ok(Some(epoch))
}

/// See [`crate::OpLog::release_drives`].
pub(crate) async fn let_go(shared: &Arc<Shared>, drives: &BTreeSet<DriveId>) {
    let _one = shared.changing().lock().await;
    for (position, running) in shared.drives().into_iter().enumerate() {
        let counts = shared.pipeline().epoch.quorum.contains(running.id);
        if counts || !running.is_open() || !drives.contains(&running.id) {
            continue;
        }
        // Reads in progress keep their own reference to the drive.
        shared.put_away(position);
        if let Some(handle) = running.handle() {
            close_drive(running.id, handle).await;
        }
    }
}

/// Computes the new drive set. Returns `None` if it equals the current one.
fn plan(shared: &Shared, change: &RosterChange) -> Result<Option<Plan>, ChangeError> {
    running(shared)?;
    let (base, healthy) = {
        let pipeline = shared.pipeline();
        (pipeline.epoch.quorum.clone(), pipeline.flight.healthy().to_vec())
    };
    let healthy = healthy.into_iter().map(|drive| shared.drive(drive).id);
    // A drive that failed is not used again until the next restart.
    let fails = |drive: DriveId| shared.find(drive).is_some_and(|(_, running)| running.is_poisoned());
    let fresh = |drive: &&LogDrive| !base.contains(drive.id) && !fails(drive.id);
    let living: Vec<DriveId> = healthy.chain(change.here.iter().filter(fresh).map(|drive| drive.id)).collect();
    let none = BTreeSet::new();
    let choice =
        Choice { living: &living, failing: &none, leaving: &change.leaving, copies_wanted: change.copies_wanted };
    let too_few = ChangeError::TooFewDrives { what: "new drive set", healthy: 0, copies: 1 };
    let quorum = choice.quorum(Some(&base), EpochId(shared.entropy().next_u64())).ok_or(too_few)?;
    if quorum.roster == base.roster && quorum.copies == base.copies {
        return Ok(None);
    }
    let joins = |drive: &&LogDrive| quorum.contains(drive.id) && !base.contains(drive.id);
    let joining: Vec<LogDrive> = change.here.iter().filter(joins).cloned().collect();
    Ok(Some(Plan { everything: !quorum.inherits(&base), quorum, joining }))
}

/// Fails if the log has stopped or is closing.
fn running(shared: &Shared) -> Result<(), ChangeError> {
    let pipeline = shared.pipeline();
    match pipeline.stopped() {
        Some(stopped) => Err(stopped.clone().into()),
        None if pipeline.closing => Err(OpLogError::Closed.into()),
        None => Ok(()),
    }
}

/// Fails unless both the current and the new drive set have a write quorum.
fn check(shared: &Shared, quorum: &Quorum, joining: DriveSet) -> Result<(), ChangeError> {
    running(shared)?;
    let pipeline = shared.pipeline();
    let base = &pipeline.epoch.quorum;
    for (what, quorum, joining) in [("current drive set", base, DriveSet::EMPTY), ("new drive set", quorum, joining)] {
        if !pipeline.can_hold(quorum, joining) {
            let healthy = pipeline.members_of(quorum, joining).len();
            return Err(ChangeError::TooFewDrives { what, healthy, copies: quorum.copies_len() });
        }
    }
    Ok(())
}

/// Opens or creates the journal of a joining drive, without writing records to it.
async fn admit(shared: &Arc<Shared>, drive: LogDrive) -> Result<usize, ChangeError> {
    let id = drive.id;
    if let Some((position, running)) = shared.find(id)
        && running.handle().is_some()
    {
        return Ok(position);
    }
    if shared.drives_len() >= DRIVES_MAX {
        return Err(ChangeError::TooMany("drives"));
    }
    let (options, entropy) = (shared.options().clone(), shared.entropy().clone());
    let look = move || {
        let (mut log, finding) = DriveLog::look(drive, &options, &entropy)?;
        log.begin().map_err(LookError::Failed)?;
        Ok((log, finding))
    };
    let looked = match shared.shell() {
        Shell::Task => look(),
        Shell::Thread => match tokio::task::spawn_blocking(look).await {
            Ok(looked) => looked,
            // The runtime is shutting down, or the task panicked.
            Err(_) => return Err(OpLogError::Closed.into()),
        },
    };
    let (log, finding) = looked.map_err(|error| match error {
        LookError::Failed(source) => ChangeError::Drive(DriveFailure { drive: id, source }),
        LookError::Fatal(error) => error.into(),
    })?;
    let epoch = shared.pipeline().epoch.clone();
    let known = |found: &EpochRecord| found.id == epoch.id || epoch.descends_from(found.id);
    if finding.is_foreign(&epoch.identity) || !finding.epochs.iter().all(known) {
        return Err(ChangeError::Foreign { drive: id });
    }
    let (dir, (_, journal, places)) = (log.dir(), log.into_parts());
    let journal = journal.expect("the journal was just created");
    // The drive's old groups are void or have enough copies elsewhere, so its segments may be reclaimed.
    let highest = places.highest(|name| epoch.counts(name));
    let newest = highest.keys().copied().max().unwrap_or(0);
    let reader = Some(journal.reader().clone());
    let handle = JournalHandle::start(journal, shared.shell(), &format!("log-{id}"), JournalHandle::QUEUE_BYTES);
    let handle = handle.map_err(|source| ChangeError::Drive(DriveFailure { drive: id, source: Arc::new(source) }))?;
    let position =
        shared.admit(RunningDrive::new(id, reader, Some(handle)), dir, SegmentUse { highest, newest, epoch: None });
    tokio::spawn(look_after(Arc::downgrade(shared), position));
    Ok(position)
}

/// Copies acknowledged groups while appends continue. Each round covers the groups written during the previous one and
/// so is shorter. The remainder is copied during the pause.
async fn copy_most(shared: &Arc<Shared>, members: impl Fn() -> Members) -> Result<(), ChangeError> {
    for _ in 0..ROUNDS_WHILE_WRITING {
        let last = shared.pipeline().flight.acknowledged();
        copy_up_to(shared, last, &members).await?;
    }
    Ok(())
}

/// Copies until every acknowledged group is on enough of `members`.
async fn copy_all(shared: &Arc<Shared>, members: impl Fn() -> Members) -> Result<(), ChangeError> {
    for _ in 0..COPY_PASSES {
        let last = shared.pipeline().flight.acknowledged();
        copy_up_to(shared, last, &members).await?;
        let members = members();
        if shared.pipeline().lies_on(members) {
            return Ok(());
        }
    }
    Err(ChangeError::NotCopied)
}

/// Adds one copy of each under-replicated group up to `last`.
async fn copy_up_to(
    shared: &Arc<Shared>,
    last: GroupNumber,
    members: &impl Fn() -> Members,
) -> Result<(), ChangeError> {
    let mut behind = GroupNumber::ZERO;
    while behind < last {
        running(shared)?;
        let members = members();
        let mut lacking = shared.pipeline().lacking(members, behind, BATCH_GROUPS, shared.clock().elapsed());
        lacking.retain(|short| short.name.number <= last);
        if lacking.is_empty() {
            break;
        }
        behind = copy(shared, lacking).await;
    }
    Ok(())
}

/// Writes the epoch record to the drives in `to`. Waits until all `joining` drives have synced it and, if `quorums` is
/// set, until each of the epoch's quorums has.
async fn write(
    shared: &Arc<Shared>,
    epoch: &Arc<EpochRecord>,
    to: DriveSet,
    joining: DriveSet,
    quorums: bool,
) -> Result<(), ChangeError> {
    {
        let mut pipeline = shared.pipeline();
        to.iter().for_each(|position| pipeline.asks(position));
    }
    for position in to.iter() {
        let running = shared.drive(position);
        let handle = running.handle().expect("the drive is open for writing");
        let (called, id) = (shared.clone(), epoch.id);
        let answered = move |result| {
            let mut effects = Effects::default();
            called.pipeline().took(position, id, result, called.clock().elapsed(), &mut effects);
            carry_out(&called, effects);
            called.progressed();
        };
        if let Err(error) = handle.submit(epoch_append(epoch), answered.clone()) {
            answered(Err(Arc::new(error)));
        }
    }
    // Wait briefly for all drives, then longer for the required ones. A slow drive can rejoin later.
    let patience = shared.patience().late;
    let all =
        shared.until(|pipeline| matches!(pipeline.progress(joining, quorums), Progress::Written | Progress::Failed));
    if tokio::time::timeout(patience, all).await.is_err() {
        let enough = shared.until(|pipeline| pipeline.progress(joining, quorums) != Progress::UnderWay);
        // A timeout is detected by the check below.
        tokio::time::timeout(patience * PAUSE_PATIENCES, enough).await.unwrap_or_default();
    }
    if let Progress::Written | Progress::Enough = shared.pipeline().progress(joining, quorums) {
        return Ok(());
    }
    running(shared)?;
    for position in joining.iter() {
        let running = shared.drive(position);
        if let Some(why) = running.handle().and_then(JournalHandle::poisoned) {
            let source = Arc::new(JournalError::Poisoned(why));
            return Err(ChangeError::Drive(DriveFailure { drive: running.id, source }));
        }
    }
    Err(ChangeError::NotSynced { epoch: epoch.id })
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
        carry_out(self.0, effects);
        first
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        let mut effects = Effects::default();
        self.0.pipeline().resume(self.0.clock().elapsed(), &mut effects);
        carry_out(self.0, effects);
    }
}
