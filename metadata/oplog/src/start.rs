//! Executes the recovery plan. Each step on the left requires the condition on the right to be durable first:
//!
//! ```text
//! force an epoch                 the witness, if there is one, has voted for its drives
//! write the epoch to any drive   every kept group is on r drives of the new drive set
//! write it to an old drive       it is on every joining drive
//! write its first group          it is on r drives of its own quorum and of each prior quorum
//! open the log                   its first group is on r drives, so that every later recovery finds the epoch
//! ```
//!
//! If a drive fails, it is excluded and the decision is made again, taking into account the copies and epoch records
//! written so far. All functions block.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_core::{DriveId, Entropy, EpochId};
use cairn_journal::{Append, JournalError, WriterMode};

use crate::damaged_structure::overlook_damage;
use crate::drive_log::{DriveLog, ScanError, StoredGroup};
use crate::drive_mask::DriveMask;
use crate::epoch::{EpochRecord, LogIdentity};
use crate::error::{DriveFailure, OpLogError};
use crate::group::{GroupHead, GroupName, GroupNumber, StoredName};
use crate::options::{LogDrive, Options};
use crate::recover::{Decision, GroupCopy, KeptGroups, RecoveryParams, StartPlan, decide};
use crate::rejection::RecoveryRejection;
use crate::scan::{DriveScan, ScannedGroup};
use crate::witness::{LogState, Witness, WitnessRecord, check_proven_loss, failover};

/// The most bytes of copied groups in one write.
const COPY_BYTES_MAX: usize = 8 << 20;

/// A recovered log, writable or read-only.
#[derive(Debug)]
pub(crate) struct Started {
    pub drives: Vec<DriveLog>,
    pub kept: KeptGroups,
    /// The new epoch, or the existing one if the log is read-only.
    pub epoch: EpochRecord,
    /// The drives that synced the new epoch. Empty if the log is read-only.
    pub has_epoch: DriveMask,
    pub foreign: Vec<DriveId>,
    pub failed: Vec<DriveFailure>,
    /// See [`crate::StartReport::only_read`].
    pub only_read: BTreeSet<DriveId>,
    pub copied: usize,
    pub read_only: bool,
    /// If the log is read-only because a quorum is not met, the unavailable drives of that quorum.
    pub unmet: Vec<DriveId>,
    pub is_witnessed: bool,
    /// What the witness should contain now.
    pub record: Option<WitnessRecord>,
}

/// Scans the drives, makes the recovery decision and executes it.
pub(crate) fn start(
    drives: Vec<LogDrive>,
    identity: LogIdentity,
    options: &Options,
    entropy: &Arc<dyn Entropy>,
    writer_mode: WriterMode,
) -> Result<Started, OpLogError> {
    let recovery = Recovery::scan_drives(drives, options, entropy, writer_mode)?;
    // Recovery excludes a full drive like a failed one. Report it as full and not as missing, so that the operator frees space
    // instead of declaring the drive lost, which can lose data.
    decide_and_start(recovery, identity, options, entropy).map_err(|error| match error {
        OpLogError::Rejected { failed, .. } | OpLogError::NotStarted { failed, .. }
            if failed.iter().any(DriveFailure::is_full) =>
        {
            OpLogError::Full { failed }
        }
        other => other,
    })
}

fn decide_and_start(
    mut recovery: Recovery,
    identity: LogIdentity,
    options: &Options,
    entropy: &Arc<dyn Entropy>,
) -> Result<Started, OpLogError> {
    // Each retry excludes a drive or corrupt copies, so the loop ends. The limit guards against drives that keep
    // corrupting data during recovery.
    let rounds = 64 + recovery.logs.len();
    let mut epoch = EpochId(0);
    let witness = if options.directives.accept_loss { None } else { options.witness.as_deref() };
    if let Some(witness) = witness {
        recovery.record = recovery.read_witness(witness, &identity);
    }
    for _ in 0..rounds {
        epoch = EpochId(entropy.next_u64());
        let params = RecoveryParams {
            identity,
            initialized: options.initialized,
            failing: recovery.failed.iter().map(|failure| failure.drive).collect(),
            copies_wanted: options.copies_wanted,
            new_epoch: epoch,
            directives: options.directives.clone(),
        };
        let mut decision = decide(&recovery.scans, &params);
        let overlooked = recovery.overlook_damage(&decision, &params);
        if overlooked.is_some() {
            decision = decide(&recovery.scans, &params);
        }
        let base = recovery.base_of(&decision);
        if witness.is_some()
            && let Some(base) = &base
            && let Some(last) = last_kept(&decision)
        {
            match recovery.check_against_witness(base, last, options) {
                Ok(is_witnessed) => recovery.is_witnessed = is_witnessed,
                Err(rejection) => decision = Decision::Reject(rejection),
            }
        }
        let may_discard = |base| check_proven_loss(&recovery.scans, base).is_err();
        let read_only = options.read_only || (options.bypasses_witness && base.as_ref().is_some_and(may_discard));
        decision = require_end(decision, options);
        // `DamagedStructure` reports only a possible loss. If the log is rejected even when that damage is ignored, keep the
        // other rejection, because it reports a known loss.
        if let Some(drives) = overlooked
            && !matches!(decision, Decision::Reject(_))
            && !(options.directives.accept_loss && read_only)
        {
            decision = Decision::Reject(RecoveryRejection::DamagedStructure { drives });
        }
        if options.fails_over && !read_only {
            decision = recovery.try_failover(decision, &params, witness);
        }
        match decision {
            Decision::Reject(rejection) => return Err(OpLogError::Rejected { rejection, failed: recovery.failed }),
            Decision::ReadOnly(read_only_log) => {
                let started = recovery.finish(&identity, read_only_log.kept, read_only_log.base, DriveMask::EMPTY);
                return Ok(Started { unmet: read_only_log.missing, ..started });
            }
            Decision::Start(plan) if read_only => {
                let StartPlan { kept, epoch, .. } = *plan;
                return Ok(recovery.finish(&identity, kept, base.unwrap_or(epoch), DriveMask::EMPTY));
            }
            Decision::Start(plan) => {
                if let Some(has_epoch) = recovery.execute_with_witness(&plan, base.as_ref(), witness)? {
                    let StartPlan { kept, epoch, .. } = *plan;
                    return Ok(recovery.finish(&identity, kept, epoch, has_epoch));
                }
            }
        }
    }
    Err(OpLogError::NotStarted { epoch, failed: recovery.failed })
}

fn last_kept(decision: &Decision) -> Option<GroupNumber> {
    match decision {
        Decision::Start(plan) => Some(plan.kept.last),
        Decision::ReadOnly(log) => Some(log.kept.last),
        Decision::Reject(_) => None,
    }
}

fn require_end(decision: Decision, options: &Options) -> Decision {
    let Some(last) = last_kept(&decision) else { return decision };
    if last < options.acknowledged_min { Decision::Reject(RecoveryRejection::Shortened { last }) } else { decision }
}

struct Recovery {
    logs: Vec<DriveLog>,
    scans: Vec<DriveScan>,
    failed: Vec<DriveFailure>,
    copied: usize,
    parallel: bool,
    is_witnessed: bool,
    record: Option<WitnessRecord>,
}

impl Recovery {
    fn scan_drives(
        drives: Vec<LogDrive>,
        options: &Options,
        entropy: &Arc<dyn Entropy>,
        writer_mode: WriterMode,
    ) -> Result<Self, OpLogError> {
        let parallel = writer_mode == WriterMode::Thread;
        let ids: Vec<DriveId> = drives.iter().map(|drive| drive.id).collect();
        let scanned = map_drives(drives, parallel, |drive| DriveLog::scan(drive, options, entropy));
        let mut recovery = Self {
            logs: Vec::new(),
            scans: Vec::new(),
            failed: Vec::new(),
            copied: 0,
            parallel,
            is_witnessed: false,
            record: None,
        };
        for (drive, scanned) in ids.into_iter().zip(scanned) {
            match scanned {
                Ok((log, scan)) => {
                    recovery.logs.push(log);
                    recovery.scans.push(scan);
                    if let Some(reason) = options.unwritable.get(&drive) {
                        recovery.record_failure(drive, Arc::new(JournalError::Poisoned(reason.clone())));
                    }
                }
                Err(ScanError::Failed(source)) => recovery.record_failure(drive, source),
                Err(ScanError::Fatal(error)) => return Err(error),
            }
        }
        Ok(recovery)
    }

    /// Reads the witness file. If the scan found a partly written record at the end of a drive's log, notes that in the file: the
    /// scan has truncated the record, so the next start could not detect it.
    fn read_witness(&self, witness: &dyn Witness, identity: &LogIdentity) -> Option<WitnessRecord> {
        let mut record = witness.read(identity)?;
        if self.logs.iter().any(|log| log.was_torn && record.must_record_torn_end(log.drive.id)) {
            record.state = LogState::Torn;
            // The start can continue although this write failed. Drives that have a write quorum do not need the witness. Drives
            // that have none must write to the witness before they force an epoch, and fail there.
            if let Err(error) = witness.vote(&record) {
                tracing::warn!(%error, "cannot record in the witness that the end of the operation log was damaged");
            }
        }
        Some(record)
    }

    /// Rejects a log that may lack acknowledged groups. Otherwise returns whether the witness confirms that the log ends at
    /// `last`. A log that [fails over](Options::fails_over) consults the record only for that.
    fn check_against_witness(
        &self,
        base: &EpochRecord,
        last: GroupNumber,
        options: &Options,
    ) -> Result<bool, RecoveryRejection> {
        check_proven_loss(&self.scans, base)?;
        match &self.record {
            Some(record) if !options.fails_over => record.confirms(&self.scans, base, last),
            _ => Ok(false),
        }
    }

    /// Replaces the decision for a read-only log with a start on the remaining drives, if the witness allows that.
    fn try_failover(&self, decision: Decision, params: &RecoveryParams, witness: Option<&dyn Witness>) -> Decision {
        let Decision::ReadOnly(log) = &decision else { return decision };
        let missing = &log.missing;
        if let Some(record) = &self.record
            && witness.is_some_and(Witness::is_independent)
            && let Some(plan) = failover::plan(&self.scans, params, log, record)
        {
            tracing::warn!(?missing, "the operation log has no write quorum; continuing on the remaining drives");
            return Decision::Start(plan);
        }
        tracing::warn!(?missing, record = ?self.record, "the witness does not let the operation log continue on the remaining drives");
        decision
    }

    /// If the log was rejected only because a drive's segment structure is damaged, clears that damage from the scans, so that
    /// the decision can be made again without it. Returns the damaged drives.
    fn overlook_damage(&mut self, decision: &Decision, params: &RecoveryParams) -> Option<Vec<DriveId>> {
        let Decision::Reject(rejection) = decision else { return None };
        let scans = overlook_damage(&self.scans, |position| self.logs[position].has_intact_end, rejection, params)?;
        let damaged = scans.iter().zip(&self.scans).filter(|(new, old)| new != old).map(|(new, _)| new.drive).collect();
        self.scans = scans;
        Some(damaged)
    }

    /// The existing epoch from which the decision continues. `None` for a new log or a rejection.
    fn base_of(&self, decision: &Decision) -> Option<EpochRecord> {
        match decision {
            Decision::Start(plan) => {
                self.scans.iter().flat_map(|scan| &scan.epochs).find(|it| Some(it.id) == plan.base).cloned()
            }
            Decision::ReadOnly(log) => Some(log.base.clone()),
            Decision::Reject(_) => None,
        }
    }

    fn record_failure(&mut self, drive: DriveId, source: Arc<JournalError>) {
        tracing::warn!(%drive, error = %source, "the operation log stopped using a drive after an I/O error");
        self.failed.push(DriveFailure { drive, source });
    }

    fn has_failed(&self, position: usize) -> bool {
        self.failed.iter().any(|failure| failure.drive == self.scans[position].drive)
    }

    fn exclude(&mut self, failures: Vec<(usize, Arc<JournalError>)>) {
        let positions: BTreeSet<usize> = failures.iter().map(|(position, _)| *position).collect();
        for (position, source) in failures {
            self.record_failure(self.scans[position].drive, source);
        }
        for position in positions.into_iter().rev() {
            self.logs.remove(position);
            self.scans.remove(position);
        }
    }

    /// Like [`Self::execute`], but also updates the witness, if there is one: it votes for a forced epoch before any drive is
    /// written, and records the new epoch once that has started.
    fn execute_with_witness(
        &mut self,
        plan: &StartPlan,
        base: Option<&EpochRecord>,
        witness: Option<&dyn Witness>,
    ) -> Result<Option<DriveMask>, OpLogError> {
        if plan.epoch.forced
            && let Some(witness) = witness
            && let Some(base) = base
        {
            let vote = WitnessRecord::vote_for(&plan.epoch, base, self.record.as_ref());
            witness.vote(&vote).map_err(|error| OpLogError::Witness(Arc::new(error)))?;
            self.record = Some(vote);
        }
        let Some(has_epoch) = self.execute(plan)? else { return Ok(None) };
        if let Some(witness) = witness {
            let record = WitnessRecord::of(&plan.epoch);
            witness.record(&record);
            self.record = Some(record);
        }
        Ok(Some(has_epoch))
    }

    /// Returns the drives that synced the new epoch, or `None` if a drive or a copy turned out to be bad and the plan must be
    /// made again. Fails if too few drives sync the epoch or its first group.
    fn execute(&mut self, plan: &StartPlan) -> Result<Option<DriveMask>, OpLogError> {
        if !self.copy(&plan.copies) {
            return Ok(None);
        }
        let Some(has_epoch) = self.write_epoch(plan)? else { return Ok(None) };
        self.write_first_group(plan, has_epoch)?;
        Ok(Some(has_epoch))
    }

    fn copy(&mut self, copies: &[GroupCopy]) -> bool {
        let targets: BTreeSet<usize> = copies.iter().map(|copy| copy.to).collect();
        let mut is_complete = true;
        for target in targets {
            let mut batch: Vec<StoredGroup> = Vec::new();
            let mut bytes = 0;
            for copy in copies.iter().filter(|copy| copy.to == target) {
                // The scan has not read the past, which may have many corrupt groups. Find them all in one round.
                let Some(group) = self.read(copy.name, copy.from) else {
                    is_complete = false;
                    continue;
                };
                bytes += group.body.len() + group.head_bytes.len();
                batch.push(group);
                if bytes >= COPY_BYTES_MAX {
                    bytes = 0;
                    if !self.write_copies(target, std::mem::take(&mut batch)) {
                        return false;
                    }
                }
            }
            if !self.write_copies(target, batch) {
                return false;
            }
        }
        is_complete
    }

    fn write_copies(&mut self, target: usize, batch: Vec<StoredGroup>) -> bool {
        if batch.is_empty() {
            return true;
        }
        let records = batch.iter().map(|group| (StoredName::Group(group.head.name()), group.to_append())).collect();
        if let Err(source) = self.logs[target].append(records) {
            self.exclude(vec![(target, source)]);
            return false;
        }
        self.copied += batch.len();
        for group in batch {
            let StoredGroup { head, head_bytes, .. } = group;
            let name = head.name();
            self.scans[target].groups.push(ScannedGroup::of(&head, &head_bytes));
            self.scans[target].damaged.retain(|damaged| *damaged != name);
        }
        true
    }

    /// Reads the first intact copy of a group, and marks the corrupt copies that it encounters.
    fn read(&mut self, name: GroupName, from: DriveMask) -> Option<StoredGroup> {
        for position in from.iter() {
            match self.logs[position].read_group(name) {
                Ok(group) => return Some(group),
                Err(detail) => {
                    let scan = &mut self.scans[position];
                    tracing::warn!(drive = %scan.drive, %name, detail, "operation log group is corrupt");
                    scan.groups.retain(|group| group.name != name);
                    scan.unread.retain(|unread| *unread != name);
                    scan.damaged.push(name);
                }
            }
        }
        None
    }

    /// Writes the epoch record to the joining drives, and then to all other members of its quorums. Returns `None` if a
    /// joining drive fails.
    fn write_epoch(&mut self, plan: &StartPlan) -> Result<Option<DriveMask>, OpLogError> {
        let quorums = || plan.epoch.prior_quorums.iter().chain([&plan.epoch.quorum]);
        let members: DriveMask = (0..self.logs.len())
            .filter(|&position| quorums().any(|quorum| quorum.contains(self.scans[position].drive)))
            .filter(|&position| !self.has_failed(position))
            .collect();
        let mut has_epoch = DriveMask::EMPTY;
        let failures = self.write_epoch_to(&plan.epoch, plan.joining, &mut has_epoch);
        if !failures.is_empty() {
            self.exclude(failures);
            return Ok(None);
        }
        let others = members.iter().filter(|&position| !plan.joining.contains(position)).collect();
        for (position, source) in self.write_epoch_to(&plan.epoch, others, &mut has_epoch) {
            self.record_failure(self.scans[position].drive, source);
        }
        let taken: BTreeSet<DriveId> = has_epoch.iter().map(|position| self.scans[position].drive).collect();
        if quorums().all(|quorum| quorum.is_met(|drive| taken.contains(&drive))) {
            return Ok(Some(has_epoch));
        }
        Err(OpLogError::NotStarted { epoch: plan.epoch.id, failed: self.failed.clone() })
    }

    fn write_epoch_to(
        &mut self,
        epoch: &EpochRecord,
        to: DriveMask,
        has_epoch: &mut DriveMask,
    ) -> Vec<(usize, Arc<JournalError>)> {
        let record = epoch_append(epoch);
        let logs: Vec<(usize, &mut DriveLog)> =
            self.logs.iter_mut().enumerate().filter(|(position, _)| to.contains(*position)).collect();
        let results = map_drives(logs, self.parallel, |(position, log)| {
            (position, log.append(vec![(StoredName::Epoch(epoch.id), record.clone())]))
        });
        let mut failures = Vec::new();
        for (position, result) in results {
            match result {
                Ok(()) => {
                    has_epoch.insert(position);
                    self.scans[position].epochs.push(epoch.clone());
                }
                Err(source) => failures.push((position, source)),
            }
        }
        failures
    }

    /// Writes the epoch's first group, which is empty. Its presence proves to a later recovery that all quorums synced the epoch.
    fn write_first_group(&mut self, plan: &StartPlan, has_epoch: DriveMask) -> Result<(), OpLogError> {
        let epoch = &plan.epoch;
        let head = GroupHead {
            epoch: epoch.id,
            number: epoch.kept.next(),
            acknowledged: epoch.kept,
            floor: epoch.floor,
            records: Vec::new(),
            replay_from: plan.kept.replay_from,
            summary: None,
        };
        let name = StoredName::Group(head.name());
        let record = Append::new(name.encode(), head.encode(), Vec::new());
        let mut members = has_epoch.iter().filter(|&position| epoch.quorum.contains(self.scans[position].drive));
        let mut synced = 0;
        while synced < epoch.quorum.copies_len() {
            let wanted: DriveMask = members.by_ref().take(epoch.quorum.copies_len() - synced).collect();
            if wanted.is_empty() {
                return Err(OpLogError::NotStarted { epoch: epoch.id, failed: self.failed.clone() });
            }
            let logs: Vec<(usize, &mut DriveLog)> =
                self.logs.iter_mut().enumerate().filter(|(position, _)| wanted.contains(*position)).collect();
            let results =
                map_drives(logs, self.parallel, |(position, log)| (position, log.append(vec![(name, record.clone())])));
            for (position, result) in results {
                match result {
                    Ok(()) => synced += 1,
                    Err(source) => {
                        let drive = self.scans[position].drive;
                        tracing::warn!(%drive, error = %source, "the operation log stopped using a drive after an I/O error");
                        self.failed.push(DriveFailure { drive, source });
                    }
                }
            }
        }
        Ok(())
    }

    fn finish(self, identity: &LogIdentity, kept: KeptGroups, epoch: EpochRecord, has_epoch: DriveMask) -> Started {
        let foreign = self.scans.iter().filter(|scan| scan.is_foreign(identity)).map(|scan| scan.drive).collect();
        let writable = has_epoch.iter().filter(|&position| !self.has_failed(position)).collect();
        let is_only_read = |&position: &usize| self.has_failed(position) && self.scans[position].is_complete();
        let only_read = (0..self.scans.len()).filter(is_only_read).map(|position| self.scans[position].drive).collect();
        Started {
            only_read,
            has_epoch: writable,
            drives: self.logs,
            kept,
            read_only: has_epoch.is_empty(),
            epoch,
            foreign,
            failed: self.failed,
            copied: self.copied,
            unmet: Vec::new(),
            is_witnessed: self.is_witnessed,
            record: self.record,
        }
    }
}

/// Stores the epoch record in the journal record's header, which the journal's checksum covers.
pub(crate) fn epoch_append(epoch: &EpochRecord) -> Append {
    Append::new(StoredName::Epoch(epoch.id).encode(), epoch.encode().into(), Vec::new())
}

/// Applies `act` to each item, in parallel threads or, for deterministic simulation, sequentially.
fn map_drives<I: Send, T: Send>(items: Vec<I>, parallel: bool, act: impl Fn(I) -> T + Sync) -> Vec<T> {
    if !parallel || items.len() < 2 {
        return items.into_iter().map(act).collect();
    }
    let act = &act;
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(move || act(item))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(|p| std::panic::resume_unwind(p))).collect()
    })
}
