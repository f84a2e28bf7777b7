//! Plans the next epoch: its drive set, the copies to make before writing it, and the quorums that must sync it.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::DriveId;

use super::{Decision, GroupCopy, KeptGroups, ReadOnlyLog, RecoveryParams, StartPlan};
use crate::drive_mask::DriveMask;
use crate::epoch::{EpochRecord, PRIOR_QUORUMS_MAX};
use crate::group::GroupNumber;
use crate::lineage::Lineage;
use crate::quorum::{DriveSelection, Quorum};
use crate::rejection::RecoveryRejection;
use crate::scan::DriveScan;

pub(super) fn plan_next_epoch(
    found: &[DriveScan],
    usable: DriveMask,
    params: &RecoveryParams,
    lineage: &Lineage,
    kept: KeptGroups,
    durable: GroupNumber,
) -> Result<Decision, RecoveryRejection> {
    let directives = &params.directives;
    let leaving: BTreeSet<DriveId> = directives.replaced.union(&directives.declared_lost).copied().collect();
    // The groups of an unwritable drive may not be durable, so from here on it is only a source of copies.
    let writable: DriveMask =
        usable.iter().filter(|&position| !params.failing.contains(&found[position].drive)).collect();
    let available: DriveMask = writable.iter().filter(|&position| !leaving.contains(&found[position].drive)).collect();
    let position_of: BTreeMap<DriveId, usize> =
        writable.iter().map(|position| (found[position].drive, position)).collect();
    let is_available = |drive: DriveId| position_of.get(&drive).is_some_and(|&position| available.contains(position));
    let base = lineage.base.as_ref();
    let mut available_ids: Vec<DriveId> = available.iter().map(|position| found[position].drive).collect();
    if let Some(base) = base.filter(|base| directives.keep_drive_set && base.quorum.is_met(is_available)) {
        available_ids.retain(|drive| base.quorum.contains(*drive));
    }
    let selection = DriveSelection {
        available: &available_ids,
        failing: &params.failing,
        leaving: &leaving,
        copies_wanted: params.copies_wanted,
    };
    let quorum =
        selection.quorum(base.map(|base| &base.quorum), params.new_epoch).ok_or(RecoveryRejection::NoDrives)?;

    // A drive that was declared lost but is present may still be written to satisfy the old quorum.
    let present = |drive: DriveId| position_of.contains_key(&drive);
    let (prior_quorums, forced) = plan_prior_quorums(lineage, params, present)?;
    let mut unmet = prior_quorums.iter().find(|prior_quorum| !prior_quorum.is_met(present));
    if unmet.is_none() && !quorum.is_met(is_available) {
        unmet = Some(&quorum);
    }
    let missing_of = |unmet: &Quorum| {
        let missing: Vec<_> = unmet.drive_set.iter().copied().filter(|&drive| !is_available(drive)).collect();
        // If no member is missing, report the failing drives: even outside the drive set, they count toward the number of copies.
        if missing.is_empty() { params.failing.iter().copied().collect() } else { missing }
    };
    if let (Some(unmet), Some(base)) = (unmet, base) {
        let missing = missing_of(unmet);
        let read_only_log = ReadOnlyLog { base: base.clone(), kept, unmet_quorum: unmet.clone(), missing };
        return Ok(Decision::ReadOnly(Box::new(read_only_log)));
    }
    if let Some(unmet) = unmet {
        let missing = missing_of(unmet);
        return Err(RecoveryRejection::CannotInitialize { missing, missing_max: unmet.copies_len() - 1 });
    }
    if base.is_none() && params.failing.len() >= quorum.copies_len() {
        let missing = params.failing.iter().copied().collect();
        return Err(RecoveryRejection::CannotInitialize { missing, missing_max: quorum.copies_len() - 1 });
    }

    let copy_all = base.is_some_and(|base| must_copy_everything(found, base, &quorum, &position_of));
    let copies = plan_copies(found, &kept, durable, copy_all, &quorum, &position_of);
    let joins = |position: usize| quorum.contains(found[position].drive) && found[position].is_blank();
    let joining = available.iter().filter(|&position| joins(position)).collect();
    let epoch = EpochRecord {
        id: params.new_epoch,
        identity: params.identity,
        ancestors: lineage.ancestors(kept.last),
        kept: kept.last,
        floor: kept.floor,
        quorum,
        prior_quorums,
        forced,
    };
    Ok(Decision::Start(Box::new(StartPlan { base: base.map(|base| base.id), kept, copies, joining, epoch })))
}

/// Returns the older quorums that must also sync the new epoch: that of the epoch it continues, and that of each abandoned
/// attempt in which groups may have been written. Also returns whether the epoch is forced, which means that a loss is accepted,
/// or that drives declared lost were left out of one of these quorums.
fn plan_prior_quorums(
    lineage: &Lineage,
    params: &RecoveryParams,
    present: impl Fn(DriveId) -> bool + Copy,
) -> Result<(Vec<Quorum>, bool), RecoveryRejection> {
    let directives = &params.directives;
    let mut forced = directives.accept_loss;
    let mut prior_quorums = Vec::new();
    let older = lineage.base.iter().map(|base| &base.quorum);
    let attempts = lineage.dropped.iter().filter(|attempt| attempt.may_have_begun);
    for old in older.chain(attempts.map(|attempt| &attempt.record.quorum)) {
        let reduced = if old.is_met(present) { Some(old.clone()) } else { old.without(&directives.declared_lost) };
        forced |= reduced.as_ref() != Some(old);
        let is_listed = |quorum: &Quorum| {
            prior_quorums.iter().any(|w: &Quorum| w.copies == quorum.copies && w.drive_set == quorum.drive_set)
        };
        if let Some(reduced) = reduced.filter(|reduced| !is_listed(reduced)) {
            prior_quorums.push(reduced);
        }
    }
    if prior_quorums.len() > PRIOR_QUORUMS_MAX {
        return Err(RecoveryRejection::TooManyAttempts { found: prior_quorums.len(), max: PRIOR_QUORUMS_MAX });
    }
    Ok((prior_quorums, forced))
}

/// Whether every acknowledged group must be checked for r copies on the new drive set, because its copies on the old set may no
/// longer be enough. This is the case if a drive leaves or has lost data, or if r grows.
fn must_copy_everything(
    found: &[DriveScan],
    base: &EpochRecord,
    quorum: &Quorum,
    position_of: &BTreeMap<DriveId, usize>,
) -> bool {
    let lost_data = base
        .quorum
        .drive_set
        .iter()
        .filter_map(|drive| position_of.get(drive))
        .any(|&position| !found[position].is_complete());
    lost_data || !quorum.inherits(&base.quorum)
}

fn plan_copies(
    found: &[DriveScan],
    kept: &KeptGroups,
    durable: GroupNumber,
    copy_all: bool,
    quorum: &Quorum,
    position_of: &BTreeMap<DriveId, usize>,
) -> Vec<GroupCopy> {
    let members: Vec<usize> = quorum.drive_set.iter().filter_map(|drive| position_of.get(drive)).copied().collect();
    let member_set: DriveMask = members.iter().copied().collect();
    let damaged: BTreeSet<_> = found.iter().flat_map(|scan| scan.damaged.iter().copied()).collect();
    let mut copies = Vec::new();
    for group in &kept.groups {
        let needs_check = copy_all || group.name.number > durable || damaged.contains(&group.name);
        // A group of the past that has no copy left is purged after the start.
        if !needs_check || group.holders.is_empty() {
            continue;
        }
        let held = group.holders.intersection(member_set).len();
        let targets = members.iter().copied().filter(|&member| !group.holders.contains(member));
        let missing_copies = quorum.copies_len().saturating_sub(held);
        copies.extend(targets.take(missing_copies).map(|to| GroupCopy { name: group.name, from: group.holders, to }));
    }
    copies
}
