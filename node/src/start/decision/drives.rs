//! The last decision of a standalone server: how many of its registered drives may be missing, and which are declared lost.
//!
//! A registered drive that is in use but not present is either **failing**, if its directory is there but unusable, or **missing**.
//! Such a drive is **dispensable** if the log does without it and no stripe needs it.

use std::collections::BTreeSet;

use cairn_core::{DriveId, Geometry};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};

use crate::drives::topology::{DrivePlan, MissingDrive};
use crate::start::evidence::{Evidence, MissingDrivePolicy, OpenLog, Registry};
use crate::start::failure::StartRefusal;

#[derive(Debug, PartialEq, Eq)]
pub enum NoPlan {
    /// Count the stripes that cannot be read without these drives, and ask again.
    CountStripes(BTreeSet<DriveId>),
    Refuse(StartRefusal),
}

/// `is_waiting` means that the present drives are up to date, but the server is read-only until the log's missing drives return or
/// are given up.
pub fn plan(evidence: &Evidence, log: &OpenLog, registry: &Registry, is_waiting: bool) -> Result<DrivePlan, NoPlan> {
    let dispensable = if is_waiting {
        log.missing_set()
    } else if log.is_read_only {
        BTreeSet::new()
    } else {
        dropped_and_unneeded(evidence, log, registry)?
    };
    let drives = Drives { evidence, log, registry, dispensable };
    let missing = drives.missing();
    let tolerated = drives.require_enough(&missing)?;
    let mut plan = DrivePlan::default();
    for drive in missing {
        match drives.treatment(drive.drive) {
            Treatment::DeclareLost => plan.lost.push(drive),
            Treatment::RunWithout => plan.absent.push(drive),
            Treatment::CountAsFailing => {}
        }
    }
    plan.failing_max = drives.failing_max(plan.absent.len(), tolerated);
    Ok(plan)
}

fn is_gone(row: &DriveRow) -> bool {
    matches!(row.state, DriveState::Lost | DriveState::Removed)
}

fn is_needed_by_a_stripe(evidence: &Evidence, drives: &BTreeSet<DriveId>) -> Result<bool, NoPlan> {
    match evidence.stripes.get(drives) {
        Some(stripes) => Ok(*stripes > 0),
        None => Err(NoPlan::CountStripes(drives.clone())),
    }
}

/// The failed drives that a writable log has dropped, if no stripe needs them.
///
/// They are found by comparing the registered drives with the log's drive set. This also finds drives that an earlier start
/// dropped from the log, if it crashed before declaring them lost.
fn dropped_and_unneeded(evidence: &Evidence, log: &OpenLog, registry: &Registry) -> Result<BTreeSet<DriveId>, NoPlan> {
    let present = &evidence.dirs.present;
    let is_reduced = log.drive_set.len() <= registry.parity || log.was_forced;
    if !is_reduced || !log.drive_set.is_subset(present) || registry.is_recovering {
        return Ok(BTreeSet::new());
    }
    let mut failed = BTreeSet::new();
    for (drive, row) in &registry.drives {
        if !is_gone(row) && !present.contains(drive) {
            failed.insert(*drive);
        }
    }
    let is_known_to_be_unneeded = failed.is_subset(&evidence.unneeded);
    if !is_known_to_be_unneeded && is_needed_by_a_stripe(evidence, &failed)? {
        return Ok(BTreeSet::new());
    }
    Ok(failed)
}

/// What a start does about a missing drive.
enum Treatment {
    DeclareLost,
    RunWithout,
    /// The drive is taken for one of the unusable directories.
    CountAsFailing,
}

struct Drives<'a> {
    evidence: &'a Evidence,
    log: &'a OpenLog,
    registry: &'a Registry,
    dispensable: BTreeSet<DriveId>,
}

impl Drives<'_> {
    /// Whether `--without` names the drive.
    fn is_given_up(&self, drive: DriveId) -> bool {
        self.evidence.policy.directives.declared_lost.contains(&drive)
    }

    fn missing(&self) -> Vec<MissingDrive> {
        let dirs = &self.evidence.dirs;
        let mut missing = Vec::new();
        for (&drive, row) in &self.registry.drives {
            if Some(row.node) != dirs.node || is_gone(row) || dirs.present.contains(&drive) {
                continue;
            }
            // An unusable drive counts as failing rather than missing, unless the log has continued without it.
            let has_log_continued = !self.log.is_read_only && self.dispensable.contains(&drive);
            if dirs.is_unusable(drive) && !has_log_continued {
                continue;
            }
            missing.push(MissingDrive { drive, label: row.label.clone(), is_needed: self.is_needed(drive) });
        }
        missing
    }

    /// Whether the absence of a drive counts against the number of failures that the data survives.
    fn is_needed(&self, drive: DriveId) -> bool {
        if self.registry.empty.contains(&drive) || self.dispensable.contains(&drive) {
            return false;
        }
        // Recovered rows may name drives that were later drained and detached. Adoption finds their data.
        if self.registry.is_recovering {
            return self.is_given_up(drive);
        }
        true
    }

    fn treatment(&self, drive: DriveId) -> Treatment {
        // A read-only log cannot record that a drive is lost.
        if self.log.is_read_only {
            return Treatment::RunWithout;
        }
        if self.dispensable.contains(&drive) {
            return Treatment::DeclareLost;
        }
        if self.evidence.policy.missing_drives == MissingDrivePolicy::Skip || self.registry.is_recovering {
            return if self.is_given_up(drive) { Treatment::DeclareLost } else { Treatment::RunWithout };
        }
        // A directory with an unreadable identity may be any of the missing drives.
        if self.evidence.dirs.unusable.contains(&None) { Treatment::CountAsFailing } else { Treatment::DeclareLost }
    }

    /// Refuses a start whose data needs the missing drives. Returns the number of drives that the data can do without.
    fn require_enough(&self, missing: &[MissingDrive]) -> Result<usize, NoPlan> {
        let (Evidence { dirs, policy, .. }, registry) = (self.evidence, self.registry);
        // Lost drives that are still being rebuilt count too. Declaring more drives lost than the data survives would discard data
        // that the missing drives still hold.
        let mut rebuilding = Vec::new();
        let mut failing = 0;
        for (drive, row) in &registry.drives {
            let has_absent_chunks = !registry.empty.contains(drive) && !dirs.present.contains(drive);
            if row.state == DriveState::Lost && !row.is_former() && has_absent_chunks {
                rebuilding.push(format!("{} (drive {drive}, lost earlier and not yet rebuilt)", row.label));
            }
            if !is_gone(row) && dirs.is_unusable(*drive) {
                failing += 1;
            }
        }
        let needed = Vec::from_iter(missing.iter().filter(|drive| drive.is_needed));
        let is_tolerated = needed.len() + rebuilding.len() + failing <= registry.tolerance;
        if needed.is_empty() || is_tolerated || policy.directives.accept_loss {
            return Ok(registry.tolerance);
        }
        // Check the actual stripes before refusing: they may have more parity than STANDARD, or be in different drive classes.
        let failed = needed.iter().map(|missing| missing.drive).collect();
        if policy.missing_drives == MissingDrivePolicy::Skip && !is_needed_by_a_stripe(self.evidence, &failed)? {
            return Ok(needed.len() + failing);
        }
        let missing = needed.iter().map(|drive| drive.label.clone()).chain(rebuilding).collect();
        Err(NoPlan::Refuse(StartRefusal::TooManyMissing { missing, tolerated: registry.tolerance }))
    }

    /// How many drives may fail to open.
    fn failing_max(&self, absent: usize, tolerated: usize) -> usize {
        let Evidence { dirs, policy, .. } = self.evidence;
        // The drives record only the server's initial number of drives, so use the present number if it is higher.
        let total = dirs.total.max(dirs.present.len() + dirs.unusable.len() + absent);
        let by_count = if policy.directives.accept_loss { total } else { Geometry::standard_for(total).tolerance() };
        // It does not matter if an attached drive that is no longer needed fails to open.
        let mut unneeded = self.dispensable.iter().filter(|drive| dirs.is_unusable(**drive)).count();
        for drive in &self.registry.empty {
            let is_attached = dirs.present.contains(drive) || dirs.is_unusable(*drive);
            if is_gone(&self.registry.drives[drive]) && is_attached {
                unneeded += 1;
            }
        }
        by_count.max(tolerated) + unneeded
    }
}
