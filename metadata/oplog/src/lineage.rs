//! Selects the epoch from which recovery continues.
//!
//! An epoch is **proven** if one of its groups is found, because groups are written only after all the epoch's quorums
//! have synced its record. An epoch without groups appears to be an incomplete attempt. It is dropped only if one of
//! these conditions shows that no data is lost:
//!
//! - At most (copies - 1) drives of its drive set are missing, so any acknowledged group would have been found.
//! - Its record cannot be on enough drives of one of its quorums, so no group was ever written in it.
//! - An unrelated epoch is proven, and neither history was forced after they diverged. Both needed the same earlier
//!   quorums, where each recovery would see the other's record, so only one of them can have begun.
//!
//! An initial epoch without groups is also dropped if the drives do not record that the log was initialized.
//!
//! The next epoch lists a dropped epoch as an ancestor without valid groups. If the dropped epoch may have reached its quorums,
//! the next epoch's record is also synced on r drives of the dropped drive set. Otherwise a later recovery could find a group of
//! the dropped epoch, consider it proven, and miss the epochs that replaced it.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::{DriveId, EpochId};

use crate::drive_mask::DriveMask;
use crate::epoch::{ANCESTORS_MAX, Ancestor, EpochRecord};
use crate::group::GroupNumber;
use crate::recover::RecoveryDirectives;
use crate::rejection::RecoveryRejection;
use crate::scan::DriveScan;

/// The epoch to continue from, and the attempts to discard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Lineage {
    /// The newest proven epoch, or `None` for a new log.
    pub base: Option<EpochRecord>,
    pub dropped: Vec<Dropped>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Dropped {
    pub record: EpochRecord,
    /// Whether all quorums of the dropped epoch may have synced `record`, so that groups may have been written in it.
    pub may_have_begun: bool,
}

impl Lineage {
    /// Computes the ancestors of the next epoch: the base and its ancestors, with their groups up to `last`, and every other
    /// known epoch, with no valid groups.
    pub fn ancestors(&self, last: GroupNumber) -> Vec<Ancestor> {
        let mut known: BTreeSet<EpochId> = BTreeSet::new();
        let mut ancestors = Vec::new();
        if let Some(base) = &self.base {
            for ancestor in &base.ancestors {
                known.insert(ancestor.epoch);
                ancestors.push(truncate_ancestor(*ancestor, last));
            }
            known.insert(base.id);
        }
        for attempt in &self.dropped {
            for older in &attempt.record.ancestors {
                if known.insert(older.epoch) {
                    ancestors.push(Ancestor::void(older.epoch, older.forced));
                }
            }
            if known.insert(attempt.record.id) {
                ancestors.push(Ancestor::void(attempt.record.id, attempt.record.forced));
            }
        }
        if let Some(base) = &self.base {
            let own = Ancestor { epoch: base.id, first: base.kept.next(), last, forced: base.forced };
            ancestors.push(truncate_ancestor(own, last));
        }
        let surplus = ancestors.len().saturating_sub(ANCESTORS_MAX);
        ancestors.drain(..surplus);
        ancestors
    }
}

fn truncate_ancestor(ancestor: Ancestor, last: GroupNumber) -> Ancestor {
    let truncated = Ancestor { last: ancestor.last.min(last), ..ancestor };
    if truncated.first > truncated.last { Ancestor::void(truncated.epoch, truncated.forced) } else { truncated }
}

struct Candidate<'a> {
    record: &'a EpochRecord,
    holders: DriveMask,
    proven: bool,
}

/// Chooses the epoch to continue from, and the attempts to drop. `found` must not contain the records of other logs.
pub(crate) fn choose(
    found: &[DriveScan],
    initialized: bool,
    directives: &RecoveryDirectives,
) -> Result<Lineage, RecoveryRejection> {
    let mut candidates = collect_candidates(found)?;
    let descends = descent(&candidates);
    mark_proven(found, &mut candidates, &descends)?;
    let mut dropped = Vec::new();
    for abandoned in &directives.abandoned {
        if let Some(candidate) = candidates.remove(abandoned) {
            dropped.push(Dropped { record: candidate.record.clone(), may_have_begun: false });
        }
    }
    loop {
        let leaves: Vec<EpochId> = candidates
            .keys()
            .copied()
            .filter(|leaf| !candidates.keys().any(|other| descends.contains(&(*other, *leaf))))
            .collect();
        let Some(attempt) = leaves.iter().copied().find(|leaf| !candidates[leaf].proven) else {
            return select_base(found, directives, &candidates, &leaves, dropped);
        };
        let rival = candidates.iter().any(|(&other, rival)| {
            rival.proven
                && other != attempt
                && !descends.contains(&(attempt, other))
                && unforced_since_divergence(candidates[&attempt].record, rival.record)
        });
        let candidate = &candidates[&attempt];
        // Nothing is acknowledged before the log is initialized, so an incomplete initialization can always be dropped.
        let is_initial_attempt =
            !initialized && candidate.record.prior_quorums.is_empty() && candidate.record.kept.0 == 0;
        let may_have_begun = !is_initial_attempt && check_droppable(found, candidate, rival, directives)?;
        dropped.push(Dropped { record: candidate.record.clone(), may_have_begun });
        candidates.remove(&attempt);
    }
}

fn collect_candidates(found: &[DriveScan]) -> Result<BTreeMap<EpochId, Candidate<'_>>, RecoveryRejection> {
    let mut candidates: BTreeMap<EpochId, Candidate<'_>> = BTreeMap::new();
    for (position, scan) in found.iter().enumerate() {
        for record in &scan.epochs {
            let candidate = candidates.entry(record.id).or_insert_with(|| Candidate {
                record,
                holders: DriveMask::EMPTY,
                proven: false,
            });
            candidate.holders.insert(position);
            if candidate.record != record {
                let drives = candidate.holders.iter().map(|holder| found[holder].drive).collect();
                return Err(RecoveryRejection::Conflict { reason: format!("the record of {:?}", record.id), drives });
            }
        }
    }
    Ok(candidates)
}

/// Returns all (descendant, ancestor) pairs among the candidates.
fn descent(candidates: &BTreeMap<EpochId, Candidate<'_>>) -> BTreeSet<(EpochId, EpochId)> {
    let mut pairs = BTreeSet::new();
    for (&later, candidate) in candidates {
        let earlier = candidate.record.ancestors.iter().map(|ancestor| ancestor.epoch);
        pairs.extend(earlier.filter(|earlier| candidates.contains_key(earlier)).map(|earlier| (later, earlier)));
    }
    pairs
}

/// Marks the epochs that have groups as proven, and fails if a group belongs to an unknown epoch.
fn mark_proven(
    found: &[DriveScan],
    candidates: &mut BTreeMap<EpochId, Candidate<'_>>,
    descends: &BTreeSet<(EpochId, EpochId)>,
) -> Result<(), RecoveryRejection> {
    let mut with_groups: BTreeMap<EpochId, DriveMask> = BTreeMap::new();
    for (position, scan) in found.iter().enumerate() {
        let names = scan.groups.iter().map(|group| group.name).chain(scan.damaged.iter().copied());
        for name in names {
            with_groups.entry(name.epoch).or_default().insert(position);
        }
    }
    // To collect all known epochs, the newest records suffice, because each record also lists its ancestors' ancestors.
    let newest: Vec<EpochId> =
        candidates.keys().copied().filter(|epoch| !descends.iter().any(|(_, earlier)| earlier == epoch)).collect();
    let known: BTreeSet<EpochId> = newest
        .iter()
        .flat_map(|epoch| candidates[epoch].record.ancestors.iter().map(|ancestor| ancestor.epoch))
        .collect();
    for (epoch, holders) in with_groups {
        if let Some(candidate) = candidates.get_mut(&epoch) {
            candidate.proven = true;
        } else if !known.contains(&epoch) {
            let drives = holders.iter().map(|holder| found[holder].drive).collect();
            return Err(RecoveryRejection::UnknownEpoch { epoch, drives });
        }
    }
    Ok(())
}

/// Fails if the epoch `candidate`, of which no group was found, cannot be dropped safely. Otherwise returns whether groups may
/// have been written in it.
fn check_droppable(
    found: &[DriveScan],
    candidate: &Candidate<'_>,
    rival: bool,
    directives: &RecoveryDirectives,
) -> Result<bool, RecoveryRejection> {
    let record = candidate.record;
    let may_hold = |drive: DriveId| {
        found
            .iter()
            .enumerate()
            .find(|(_, scan)| scan.drive == drive)
            .is_none_or(|(position, scan)| candidate.holders.contains(position) || !scan.is_complete())
    };
    let may_have_begun = record.prior_quorums.iter().chain([&record.quorum]).all(|quorum| quorum.is_met(may_hold));
    if !may_have_begun || rival {
        return Ok(false);
    }
    let missing = record.missing(|drive| {
        let is_complete = found.iter().any(|scan| scan.drive == drive && scan.is_complete());
        is_complete || (directives.accept_loss && directives.declared_lost.contains(&drive))
    });
    if missing.len() > record.missing_max() {
        return Err(RecoveryRejection::TooManyMissing { epoch: record.id, missing, missing_max: record.missing_max() });
    }
    Ok(true)
}

/// Whether neither history contains a forced epoch after the point at which they diverged.
fn unforced_since_divergence(one: &EpochRecord, other: &EpochRecord) -> bool {
    let unforced = |a: &EpochRecord, b: &EpochRecord| {
        let shared: BTreeSet<EpochId> = b.ancestors.iter().map(|ancestor| ancestor.epoch).collect();
        !a.forced && !a.ancestors.iter().any(|ancestor| ancestor.forced && !shared.contains(&ancestor.epoch))
    };
    unforced(one, other) && unforced(other, one)
}

fn select_base(
    found: &[DriveScan],
    directives: &RecoveryDirectives,
    candidates: &BTreeMap<EpochId, Candidate<'_>>,
    leaves: &[EpochId],
    dropped: Vec<Dropped>,
) -> Result<Lineage, RecoveryRejection> {
    if let [_, _, ..] = leaves {
        let drives = |holders: DriveMask| holders.iter().map(|holder| found[holder].drive).collect();
        let epochs = leaves.iter().map(|leaf| (*leaf, drives(candidates[leaf].holders))).collect();
        return Err(RecoveryRejection::DivergentHistories { epochs });
    }
    let base = leaves.first().map(|leaf| candidates[leaf].record.clone());
    // Reject the log if a group belongs to an epoch that only a dropped attempt lists as an ancestor. That epoch began after the
    // base, and its record is missing from all available drives.
    let is_known = |epoch: EpochId| {
        base.as_ref().is_some_and(|base| base.id == epoch || base.descends_from(epoch))
            || dropped.iter().any(|attempt| {
                attempt.record.id == epoch
                    || (directives.abandoned.contains(&attempt.record.id) && attempt.record.descends_from(epoch))
            })
    };
    for scan in found {
        for group in &scan.groups {
            if !is_known(group.name.epoch) {
                return Err(RecoveryRejection::UnknownEpoch { epoch: group.name.epoch, drives: vec![scan.drive] });
            }
        }
    }
    Ok(Lineage { base, dropped })
}
