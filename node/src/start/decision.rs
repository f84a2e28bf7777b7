//! May these drives start, and how? [`decide`] answers that from [`Evidence`] alone, for every kind of process and for the simulator.
//!
//! ```text
//! generation -> markers -> log --failed----> copy it, exclude drives, ask for a new member id, or fail
//!                           +--read-only--> refuse, serve reads, or fail over
//!                           +--writable---> registered drives -> refuse, or serve
//! ```
//!
//! The first rule that applies decides. A rule that lacks a fact answers [`Decision::Observe`]. The caller does what the answer says,
//! updates the evidence, and asks again. `docs/design/start.md` has the table that the tests check.

mod drives;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Break, Continue};

use cairn_core::DriveId;
use cairn_oplog::{OpLogError, RecoveryRejection};

use crate::drives::read_only::ReadOnlyReason;
use crate::drives::topology::DrivePlan;
use crate::metadata_store::StoreError;
use crate::start::evidence::{Evidence, Kind, Marker, OpenLog};
use crate::start::failure::StartRefusal;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Observe(Fact),
    Refuse(StartRefusal),
    /// Report the error with which the log failed to open.
    Fail,
    /// Applying a log entry panics. Keep the process running, and report that entry.
    Halt,

    // Only for a standalone server.
    /// Copy what is left of the log into a new generation.
    CopyRemainder,
    /// Open the log again without the drives that failed while it was opened.
    ExcludeFailed,
    /// Open the log again without its missing drives.
    FailOver,
    /// The failover could not be recorded in the witness, for this reason. Open the log again with all its drives.
    CancelFailover(String),
    /// Use the log, and read the registered drives.
    UseLog,
    /// Like [`Self::UseLog`], with a warning: the operator has made the log continue without a write quorum, and no witness
    /// confirms that these drives are current.
    UseUnconfirmedLog,
    /// Like [`Self::UseLog`], but serve only reads.
    ReadOnly(ReadOnlyReason),
    Serve(DrivePlan),

    // Only for a cluster node.
    Adopt(u64),
    ServeChunks,
    /// The member has diverged at this log index.
    WaitForOperator(u64),
    /// Obtain a new member id, and delete the log.
    DiscardLog,
    /// A drive that was unusable has returned. Unlock the drives, and begin the start again with it.
    Reopen,
    /// Ask for a new member id, and meanwhile offer the unusable log to a recovery.
    AskForReadmission,
    /// The cluster has assigned this new member id. Check that the old log has not diverged, and continue under the new id.
    Rejoin(u64),
    CatchUp,
}

/// A fact that [`decide`] still needs. The caller observes it, and stores it in [`Evidence`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fact {
    OwnMetadata,
    Marker,
    NewId,
    Log,
    ReturnedDrive,
    Absent,
    LastChange,
    LeftBehind,
    Stripes(BTreeSet<DriveId>),
}

/// `Break` ends the evaluation of the rules.
type Rule<T = ()> = ControlFlow<Decision, T>;

pub(super) fn decide(evidence: &Evidence) -> Decision {
    let (Break(decision) | Continue(decision)) = apply_rules(evidence);
    decision
}

fn apply_rules(evidence: &Evidence) -> Rule<Decision> {
    require_current_generation(evidence)?;
    if evidence.kind == Kind::StorageOnly {
        return Continue(Decision::ServeChunks);
    }
    match observed(&evidence.round.marker, Fact::Marker)? {
        Some(Marker::Abandoned(file)) => return refuse(StartRefusal::Abandoned(file.clone())),
        Some(Marker::Rejoin) => return Continue(Decision::DiscardLog),
        Some(Marker::Diverged { index }) => return Continue(Decision::WaitForOperator(*index)),
        None => {}
    }
    let is_member = evidence.kind == Kind::Member;
    let new_id = if is_member { *observed(&evidence.new_id, Fact::NewId)? } else { None };
    let log = match observed(&evidence.round.log, Fact::Log)? {
        Ok(log) => log,
        Err(error) if is_member => return member_without_log(evidence, error),
        Err(error) => return standalone_without_log(evidence, error),
    };
    match new_id {
        Some(member) => return Continue(Decision::Rejoin(member)),
        None if log.is_halted => return Continue(Decision::Halt),
        None if is_member => return Continue(Decision::CatchUp),
        None => {}
    }
    let log_use = standalone_with_log(evidence, log)?;
    let Some(registry) = &evidence.round.registry else { return Continue(log_use) };
    let is_waiting = matches!(&log_use, Decision::ReadOnly(reason) if *reason != ReadOnlyReason::Full);
    Continue(Decision::Serve(drives::plan(evidence, log, registry, is_waiting)?))
}

fn observed<T>(value: &Option<T>, fact: Fact) -> Rule<&T> {
    value.as_ref().map_or(Break(Decision::Observe(fact)), Continue)
}

fn refuse<T>(refusal: StartRefusal) -> Rule<T> {
    Break(Decision::Refuse(refusal))
}

fn stripes_needing(evidence: &Evidence, failed: &BTreeSet<DriveId>) -> Rule<u64> {
    observed(&evidence.round.stripes.get(failed).copied(), Fact::Stripes(failed.clone())).map_continue(|count| *count)
}

/// After a recovery of the cluster, the node adopts the new generation. If it has metadata of its own, which may be newer than
/// what was recovered, it needs an operator's consent first (ADR 0082).
fn require_current_generation(evidence: &Evidence) -> Rule {
    let Some(newer) = evidence.record.superseded_by.filter(|_| evidence.kind != Kind::Standalone) else {
        return Continue(());
    };
    if evidence.kind == Kind::Member
        && evidence.record.consent != Some(newer)
        && let Some(metadata) = observed(&evidence.own_metadata, Fact::OwnMetadata)?
    {
        return refuse(StartRefusal::Superseded { newer, metadata: metadata.clone() });
    }
    Break(Decision::Adopt(newer))
}

/// If a member's log is unusable, the other nodes have the data. The log is deleted only after a quorum has assigned a new id.
fn member_without_log(evidence: &Evidence, error: &StoreError) -> Rule<Decision> {
    if !error.is_unusable() {
        return Continue(Decision::Fail);
    }
    match observed(&evidence.round.returned_drive, Fact::ReturnedDrive)? {
        Some(path) if evidence.has_reopened => refuse(StartRefusal::DriveReturned(path.clone())),
        Some(_) => Continue(Decision::Reopen),
        None => Continue(Decision::AskForReadmission),
    }
}

fn standalone_without_log(evidence: &Evidence, error: &StoreError) -> Rule<Decision> {
    let accepts_loss = evidence.policy.directives.accept_loss;
    if accepts_loss && !evidence.round.is_copy && error.has_remainder() {
        // Accepting damage to the log does not give up the changes on an absent or unreadable drive. Refuse unless each such
        // drive was declared lost.
        if matches!(
            error.rejection(),
            Some(RecoveryRejection::DamagedStructure { .. } | RecoveryRejection::Hole { .. })
        ) {
            let declared_lost = evidence.declared_lost();
            let absent = observed(&evidence.round.absent, Fact::Absent)?;
            if !absent.is_subset(&declared_lost) {
                return refuse(StartRefusal::AbsentNotGivenUp(absent | &declared_lost));
            }
        }
        return Continue(Decision::CopyRemainder);
    }
    Continue(match error {
        _ if !evidence.may_fail_over => Decision::Fail,
        // If the log could not write its new epoch, try again without the drives that failed. Not with `--accept-loss`: it copies
        // the old log, and a disk that fails writes can often still be read.
        StoreError::Log(OpLogError::NotStarted { failed, .. }) if !accepts_loss => {
            let failed: BTreeSet<DriveId> = failed.iter().map(|failure| failure.drive).collect();
            let can_exclude = !failed.is_disjoint(&evidence.dirs.for_log) && !evidence.dirs.present.is_subset(&failed);
            if can_exclude { Decision::ExcludeFailed } else { Decision::Fail }
        }
        StoreError::Log(OpLogError::Witness(cause)) if !evidence.dropped.is_empty() => {
            Decision::CancelFailover(cause.to_string())
        }
        _ => Decision::Fail,
    })
}

/// Decides how to use an open log. The hard case is that only half of the drives are present, such as one of two: they have the
/// complete log, but no write quorum. They continue alone only if they are known to be current, and if dropping the others loses
/// nothing (ADR 0115).
fn standalone_with_log(evidence: &Evidence, log: &OpenLog) -> Rule<Decision> {
    let missing: BTreeSet<DriveId> = log.missing.iter().copied().collect();
    if evidence.may_fail_over && log.was_forced && evidence.dropped.is_empty() && !log.is_witnessed {
        return Continue(Decision::UseUnconfirmedLog);
    }
    if !evidence.may_fail_over || !log.is_read_only || missing.is_subset(&evidence.declared_lost()) {
        return Continue(Decision::UseLog);
    }
    let read_only = |reason| Continue(Decision::ReadOnly(reason));
    // If the log's missing drives are merely full, they are still attached, so the server cannot have continued on them alone.
    // The check below for a stale log is then unnecessary.
    if missing.is_subset(&log.full) {
        return read_only(ReadOnlyReason::Full);
    }
    let is_confirmed = log.is_witnessed && log.is_witness_independent;
    if !is_confirmed && evidence.policy.previous_run.epoch != log.epoch {
        let last_change = *observed(&evidence.round.last_change, Fact::LastChange)?;
        return refuse(StartRefusal::MayBeStale { missing: log.missing.clone(), is_torn: log.is_torn, last_change });
    }
    if !missing.is_disjoint(&log.full) {
        return read_only(ReadOnlyReason::Full);
    }
    if let Some(path) = observed(&evidence.round.left_behind, Fact::LeftBehind)? {
        return refuse(StartRefusal::LeftBehind { path: path.clone(), missing: log.missing.clone() });
    }
    match (stripes_needing(evidence, &missing)?, &evidence.vote_error) {
        (stripes @ 1.., _) => read_only(ReadOnlyReason::Unreadable { stripes }),
        (0, Some(error)) => read_only(ReadOnlyReason::VoteFailed(error.clone())),
        _ if missing.is_subset(&evidence.policy.previous_run.given_up) => Break(Decision::FailOver),
        _ if !is_confirmed => read_only(ReadOnlyReason::NoWitness),
        _ if !evidence.auto_heal => read_only(ReadOnlyReason::AutoHealOff),
        _ => Break(Decision::FailOver),
    }
}
