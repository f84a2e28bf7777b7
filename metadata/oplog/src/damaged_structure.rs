//! Reads a log whose groups of entries are intact, although an epoch record, or a header or footer of the journal, is damaged on
//! too many drives.
//!
//! In that case nothing proves that the damaged blocks did not hold a later, acknowledged group. Such a log is therefore opened
//! only if an operator accepts the possible loss, and only to be copied into a new generation. It is never written.

use std::collections::BTreeMap;

use cairn_core::EpochId;

use crate::epoch::{Ancestor, EpochRecord, LogIdentity};
use crate::quorum::Quorum;
use crate::recover::{Decision, RecoveryDirectives, RecoveryParams, decide};
use crate::rejection::RecoveryRejection;
use crate::scan::DriveScan;

/// Returns the scans as they would be without the damage that caused `rejection`, or `None` if recovery would still reject them,
/// for example because a group is missing. `has_intact_end(position)` tells whether all damage on that drive precedes its newest
/// group.
pub(crate) fn overlook_damage(
    found: &[DriveScan],
    has_intact_end: impl Fn(usize) -> bool,
    rejection: &RecoveryRejection,
    params: &RecoveryParams,
) -> Option<Vec<DriveScan>> {
    let mut scans = found.to_vec();
    for (position, scan) in scans.iter_mut().enumerate() {
        scan.incomplete &= !has_intact_end(position);
    }
    match rejection {
        RecoveryRejection::TooManyMissing { .. } => {}
        RecoveryRejection::UnknownEpoch { drives, .. } => {
            let holders: Vec<_> = found.iter().filter(|scan| drives.contains(&scan.drive)).collect();
            let epoch = infer_epoch(&holders, params.identity)?;
            for scan in scans.iter_mut().filter(|scan| drives.contains(&scan.drive)) {
                scan.epochs = vec![epoch.clone()];
            }
        }
        _ => return None,
    }
    let directives = RecoveryDirectives { accept_loss: false, abandoned: [].into(), ..params.directives.clone() };
    let decision = decide(&scans, &RecoveryParams { directives, ..params.clone() });
    (!matches!(decision, Decision::Reject(_))).then_some(scans)
}

/// Reconstructs the lost record of the newest epoch from the names of the groups. Returns `None` if two epochs have groups with
/// the same number, because only the lost record could tell which of them is valid.
fn infer_epoch(scans: &[&DriveScan], identity: LogIdentity) -> Option<EpochRecord> {
    let mut epochs = BTreeMap::<EpochId, Ancestor>::new();
    let groups = || scans.iter().flat_map(|scan| &scan.groups);
    for name in
        groups().map(|group| &group.name).chain(scans.iter().flat_map(|scan| scan.unread.iter().chain(&scan.damaged)))
    {
        let only_this = Ancestor { epoch: name.epoch, first: name.number, last: name.number, forced: false };
        let epoch = epochs.entry(name.epoch).or_insert(only_this);
        epoch.first = epoch.first.min(name.number);
        epoch.last = epoch.last.max(name.number);
    }
    let mut ancestors: Vec<Ancestor> = epochs.into_values().collect();
    ancestors.sort_by_key(|ancestor| ancestor.first);
    if !ancestors.is_sorted_by(|earlier, later| earlier.last < later.first) {
        return None;
    }
    let newest = ancestors.pop()?;
    let mut drive_set: Vec<_> = scans.iter().map(|scan| scan.drive).collect();
    drive_set.sort_unstable();
    Some(EpochRecord {
        id: newest.epoch,
        identity,
        ancestors,
        kept: newest.first.previous(),
        floor: groups().map(|group| group.floor).min()?,
        quorum: Quorum { epoch: newest.epoch, copies: 1, drive_set },
        prior_quorums: Vec::new(),
        forced: false,
    })
}
