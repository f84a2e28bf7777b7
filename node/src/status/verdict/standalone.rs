//! The verdict's findings about a standalone server that has lost half of its drives, or could not continue if it did (ADR 0115).

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::verdict::FindingKind;
use cairn_admin_api::api::verdict::SafetyLevel::{AtRisk, Safe};
use cairn_admin_api::format::advice::{ADD_DRIVE, drive_argument, replace_command};
use cairn_admin_api::format::counted;
use cairn_core::DriveId;

use super::{Findings, Observations, shortfall};

pub(super) fn check(seen: &Observations<'_>, findings: &mut Findings) {
    if seen.read_only.is_none() {
        check_new_data(seen, findings);
        check_witness(seen, findings);
        match hung_log_drive(seen) {
            Some(drive) => report_hung_log(seen, drive, findings),
            None => check_stalled_log(seen, findings),
        }
    }
}

fn check_stalled_log(seen: &Observations<'_>, findings: &mut Findings) {
    if seen.is_log_stalled {
        let message = "writes have stopped, because a disk of the operation log is slow or hangs".to_owned();
        let remedy = "Check the disks (`dmesg`), and run `cairn status` again in a minute.";
        findings.add_with_remedy(FindingKind::ReadOnly, AtRisk, message, remedy);
    }
}

fn check_new_data(seen: &Observations<'_>, findings: &mut Findings) {
    let Some((class, copies)) = &seen.plain_copies else { return };
    let message = match copies.tolerance() {
        0 => "NEW DATA HAS NO REDUNDANCY: only one drive is left, and all data is lost if it fails".to_owned(),
        tolerance => format!(
            "NEW DATA HAS REDUCED REDUNDANCY: too few drives are left for {class}, so it is stored as {copies} and survives the loss of {}",
            counted(tolerance, "drive")
        ),
    };
    let is_lost = |drive: &&Drive| drive.state == DriveState::Lost && !drive.replaced;
    let failed = || seen.status.drives.iter().filter(|drive| is_lost(drive) || drive.has_failed());
    let commands = failed().map(|drive| replace_command(seen.status, drive));
    let command = commands.reduce(|first, next| format!("{first}, and {next}"));
    let command = command.unwrap_or_else(|| ADD_DRIVE.to_owned());
    let with_errors = failed().find(|drive| drive.write_errors > 0);
    let take_back = with_errors.map_or("restart the server".to_owned(), |drive| {
        format!("run `cairn drive clear {}`", drive_argument(seen.status, drive))
    });
    let remedy = format!("Run {command}. If the old disk works again, {take_back} instead.");
    findings.add_with_remedy(FindingKind::ReducedWrites, shortfall(copies.tolerance() as i32), message, remedy);
}

/// The hung drive that a standalone server's log needs for its write quorum. Nothing can be committed then, not even the
/// replacement of that drive.
fn hung_log_drive(seen: &Observations<'_>) -> Option<DriveId> {
    let log = seen.reports.values().next()?.log.as_ref()?;
    if seen.status.nodes.len() > 1 || log.drives.len() - log.failed.len() >= usize::from(log.copies) {
        return None;
    }
    log.drives.iter().copied().find(|drive| seen.hung_drives.contains(drive))
}

fn report_hung_log(seen: &Observations<'_>, drive: DriveId, findings: &mut Findings) {
    let message = format!("writes have stopped, because the operation log waits for {drive}");
    let remedy = format!(
        "Check the disk of {} (`dmesg`). If writes do not resume within a minute, disconnect or unmount it, and restart the server.",
        seen.names.drive(drive)
    );
    findings.add_with_remedy(FindingKind::ReadOnly, AtRisk, message, remedy);
}

fn check_witness(seen: &Observations<'_>, findings: &mut Findings) {
    let Some(problem) = &seen.witness_problem else { return };
    let Some(log) = seen.reports.values().find_map(|report| report.log.as_ref()) else { return };
    let failures = (log.drives.len() + 1).saturating_sub(usize::from(log.copies));
    // `failures` is the number of failed drives that cost the log its write quorum. A witness helps only if a copy of each entry
    // survives that many, so otherwise there is nothing to report.
    if failures >= usize::from(log.copies) {
        return;
    }
    let (cause, remedy) = problem.describe();
    let message = format!("writes would stop after the loss of {}, because {cause}", counted(failures, "drive"));
    findings.add_with_remedy(FindingKind::NoWitness, Safe, message, remedy);
}
