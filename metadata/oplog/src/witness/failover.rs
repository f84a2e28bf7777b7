//! Decides whether the log of a cluster member may continue without a write quorum, such as on one of two drives (ADR 0162).
//!
//! A member that forgets an entry or a vote can break Raft for the whole cluster, so no operator overrides this decision. Three
//! conditions make it safe:
//!
//! 1. The remaining drives have every acknowledged group of their epoch. Recovery has checked that before it returns a
//!    [`ReadOnlyLog`], and the witness rules out a damaged end.
//! 2. The log has not left that epoch on other drives. That would have needed a vote of the witness for those drives.
//! 3. The dropped drives can never start by themselves. They are fewer than a write quorum, so they would need the witness too, and
//!    it votes against them first. This holds even if the witness is lost later, or a release that ignores it is started.

use std::collections::BTreeSet;

use cairn_core::DriveId;

use super::WitnessRecord;
use crate::epoch::EpochRecord;
use crate::recover::{Decision, ReadOnlyLog, RecoveryParams, StartPlan, decide};
use crate::scan::DriveScan;

/// Plans a start without the drives that prevent a write quorum. Returns `None` if that is not known to be safe. `log` is the
/// decision for `found` and `params`.
pub(crate) fn plan(
    found: &[DriveScan],
    params: &RecoveryParams,
    log: &ReadOnlyLog,
    record: &WitnessRecord,
) -> Option<Box<StartPlan>> {
    if !record.is_current(&log.base, log.kept.last) {
        return None;
    }
    let mut params = params.clone();
    let mut missing = log.missing.clone();
    // After an interrupted change of the drive set, several quorums may be unmet. Each round drops more drives, so the loop ends.
    loop {
        let dropped = &mut params.directives.declared_lost;
        if missing.iter().all(|drive| dropped.contains(drive)) {
            return None;
        }
        dropped.extend(missing);
        let mut survivors = log.base.quorum.drive_set.iter().filter(|drive| !dropped.contains(drive));
        if !survivors.all(|drive| record.drives.contains(drive)) {
            return None;
        }
        if has_write_quorum(dropped, found, &log.base) {
            return None;
        }
        match decide(found, &params) {
            Decision::Start(plan) => return Some(plan),
            Decision::ReadOnly(log) => missing = log.missing,
            Decision::Reject(_) => return None,
        }
    }
}

/// Whether `drives` are a write quorum of `base`, or of an attempt that followed it. That is possible only if some of them are
/// unwritable: recovery can read those, so it does not count them as missing.
fn has_write_quorum(drives: &BTreeSet<DriveId>, found: &[DriveScan], base: &EpochRecord) -> bool {
    for epoch in found.iter().flat_map(|scan| &scan.epochs) {
        let is_base_or_attempt = epoch.identity == base.identity && !base.descends_from(epoch.id);
        if is_base_or_attempt && epoch.quorum.is_met(|drive| drives.contains(&drive)) {
            return true;
        }
    }
    false
}
