//! The last rules for a standalone server: how many of its registered drives may be missing, and which are declared lost.

use std::collections::BTreeSet;
use std::ops::ControlFlow::Continue;

use cairn_core::{DriveId, Geometry};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};

use super::{Rule, refuse, stripes_needing};
use crate::drives::topology::{DrivePlan, MissingDrive};
use crate::start::evidence::{Evidence, MissingDrivePolicy, OpenLog, Registry};
use crate::start::failure::StartRefusal;

/// Decides what to do about missing drives. `is_waiting` means that the present drives are up to date, but the server is
/// read-only until the log's missing drives return or are given up.
pub(super) fn plan(evidence: &Evidence, log: &OpenLog, registry: &Registry, is_waiting: bool) -> Rule<DrivePlan> {
    let Evidence { dirs, policy, .. } = evidence;
    let dispensable = match (is_waiting, log.is_read_only) {
        (true, _) => log.missing.iter().copied().collect(),
        (false, true) => BTreeSet::new(),
        (false, false) => dropped_and_unneeded(evidence, log, registry)?,
    };
    let is_given_up = |drive: DriveId| policy.directives.declared_lost.contains(&drive);
    let mut missing = Vec::new();
    for (&drive, row) in registry.drives.iter().filter(|(_, row)| Some(row.node) == dirs.node && !is_gone(row)) {
        // An unusable drive counts as failing rather than missing, unless the log has continued without it.
        let is_failing = dirs.is_unusable(drive) && (log.is_read_only || !dispensable.contains(&drive));
        if !dirs.present.contains(&drive) && !is_failing {
            // Missing drives do not prevent a start during a recovery: the recovered rows may name drives that were later drained
            // and detached, and adoption finds their data.
            let is_needed = !registry.empty.contains(&drive)
                && !dispensable.contains(&drive)
                && (!registry.is_recovering || is_given_up(drive));
            missing.push(MissingDrive { drive, label: row.label.clone(), is_needed });
        }
    }
    let tolerated = require_enough_drives(evidence, registry, &missing)?;

    let mut plan = DrivePlan::default();
    for drive in missing {
        let is_dispensable = dispensable.contains(&drive.drive);
        if log.is_read_only {
            plan.absent.push(drive);
        } else if policy.missing_drives == MissingDrivePolicy::Skip || registry.is_recovering {
            if is_given_up(drive.drive) || is_dispensable { &mut plan.lost } else { &mut plan.absent }.push(drive);
        } else if is_dispensable || !dirs.unusable.contains(&None) {
            // A directory with an unreadable identity may be any of the missing drives. If there is one, declare a drive lost
            // only if the log has dropped it and no stripe needs it.
            plan.lost.push(drive);
        }
    }

    // The drives record only the server's initial number of drives, so use the present number if it is higher.
    let total = dirs.total.max(dirs.present.len() + dirs.unusable.len() + plan.absent.len());
    let by_count = if policy.directives.accept_loss { total } else { Geometry::standard_for(total).tolerance() };
    // Raise the limit by the attached drives that are no longer needed, because it does not matter if those fail to open.
    let is_attached = |drive: DriveId| dirs.present.contains(&drive) || dirs.is_unusable(drive);
    let retired = registry.empty.iter().filter(|drive| is_gone(&registry.drives[drive]) && is_attached(**drive));
    let unneeded = retired.count() + dispensable.iter().filter(|drive| dirs.is_unusable(**drive)).count();
    plan.failing_max = by_count.max(tolerated) + unneeded;
    Continue(plan)
}

fn is_gone(row: &DriveRow) -> bool {
    matches!(row.state, DriveState::Lost | DriveState::Removed)
}

/// The failed drives that a writable log has dropped, if no stripe needs them.
///
/// They are found by comparing the registered drives with the log's drive set. This also finds drives that an earlier start
/// dropped from the log, if it crashed before declaring them lost.
fn dropped_and_unneeded(evidence: &Evidence, log: &OpenLog, registry: &Registry) -> Rule<BTreeSet<DriveId>> {
    let present = &evidence.dirs.present;
    let is_reduced = log.drive_set.len() <= registry.parity || log.was_forced;
    if !is_reduced || !log.drive_set.is_subset(present) || registry.is_recovering {
        return Continue(BTreeSet::new());
    }
    let failed = registry.drives.iter().filter(|(drive, row)| !is_gone(row) && !present.contains(drive));
    let failed: BTreeSet<DriveId> = failed.map(|(drive, _)| *drive).collect();
    let is_unneeded = failed.is_subset(&evidence.unneeded) || stripes_needing(evidence, &failed)? == 0;
    Continue(if is_unneeded { failed } else { BTreeSet::new() })
}

/// Refuses a start whose data needs the missing drives. Returns the number of drives that the data can do without.
fn require_enough_drives(evidence: &Evidence, registry: &Registry, missing: &[MissingDrive]) -> Rule<usize> {
    let Evidence { dirs, policy, .. } = evidence;
    // Lost drives that are still being rebuilt count too. Declaring more drives lost than the data survives would discard data that
    // the missing drives still hold.
    let is_rebuilding = |(drive, row): &(&DriveId, &DriveRow)| {
        row.state == DriveState::Lost
            && !row.is_former()
            && !registry.empty.contains(drive)
            && !dirs.present.contains(drive)
    };
    let rebuilding: Vec<_> = registry.drives.iter().filter(is_rebuilding).collect();
    let failing = registry.drives.iter().filter(|(drive, row)| !is_gone(row) && dirs.is_unusable(**drive)).count();
    let needed: Vec<&MissingDrive> = missing.iter().filter(|drive| drive.is_needed).collect();
    let is_tolerated = needed.len() + rebuilding.len() + failing <= registry.tolerance;
    if needed.is_empty() || is_tolerated || policy.directives.accept_loss {
        return Continue(registry.tolerance);
    }
    // Check the actual stripes before refusing: they may have more parity than STANDARD, or be in different drive classes.
    let failed = needed.iter().map(|missing| missing.drive).collect();
    if policy.missing_drives == MissingDrivePolicy::Skip && stripes_needing(evidence, &failed)? == 0 {
        return Continue(needed.len() + failing);
    }
    let rebuilding = rebuilding
        .iter()
        .map(|(drive, row)| format!("{} (drive {drive}, lost earlier and not yet rebuilt)", row.label));
    let missing = needed.iter().map(|drive| drive.label.clone()).chain(rebuilding).collect();
    refuse(StartRefusal::TooManyMissing { missing, tolerated: registry.tolerance })
}
