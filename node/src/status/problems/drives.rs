//! The problems of single drives, and the step for each state of a drive.

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::node::Node;
use cairn_admin_api::api::problem::{Problem, ProblemKind, Severity};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::{FindingKind, SafetyFinding, SafetyLevel};
use cairn_admin_api::format::advice::{
    ADD_DRIVE, add_command, drive_argument, error_summary, for_moving, for_stranded, replace_command,
};
use cairn_admin_api::format::counted;
use cairn_core::chunk_store::REPLACED_MARKER;
use cairn_core::fault::FaultKind;

use super::redundancy::{consequence, messages};

/// From this many damaged chunks and metadata records on, a disk counts as deteriorating. One bad block can damage two.
const DAMAGED_MIN: u64 = 5;

/// The same for failed reads. It is higher, because one bad sector is read several times before it is repaired.
const READ_ERRORS_MIN: u64 = 20;

pub(super) const RESUME_REPAIR: &str = "Run `cairn repair resume`.";

pub(super) fn is_on_live_node(status: &ClusterStatus, drive: &Drive) -> bool {
    status.nodes.iter().all(|node| node.id != drive.node || node.is_alive())
}

fn is_on_storage_only_node(status: &ClusterStatus, drive: &Drive) -> bool {
    status.nodes.iter().any(|node| node.id == drive.node && node.storage_only)
}

/// Whether the drive or the operation log on it has stopped only for lack of space.
fn is_only_full(status: &ClusterStatus, drive: &Drive) -> bool {
    let excluded = status.metadata.excluded_drives.get(&drive.id);
    drive.state != DriveState::Lost
        && (drive.out_of_space || (drive.problem.is_none() && excluded.is_some()))
        && excluded.is_none_or(|excluded| excluded.out_of_space)
}

/// The problem of a drive on a running node to which the verdict's `findings` are due.
pub(super) fn failure(status: &ClusterStatus, drive: &Drive, findings: &[&SafetyFinding]) -> Problem {
    let name = &drive.label;
    let verdict = status.verdict();
    let severity = Severity::of_level(verdict.level);
    if is_only_full(status, drive) {
        let message = format!("{name} ran out of space, {}", consequence(status));
        let next =
            "Free some space on its filesystem (docs/how-to/capacity.md), and restart its server if this persists.";
        return Problem::new(ProblemKind::DriveFull, severity, message, next)
            .about(drive)
            .with_details(messages(findings));
    }
    let state = match (drive.state, drive.fault) {
        (DriveState::Lost, _) => {
            let state = if drive.replaced { "replaced" } else { "lost" };
            match drive.chunks {
                0 => format!("is {state}"),
                chunks => format!("is {state}, with {} not rebuilt", counted(chunks, "chunk")),
            }
        }
        (_, Some(FaultKind::Missing)) => "is missing or not mounted".to_owned(),
        (_, Some(FaultKind::Detached)) => "was deleted, moved or unmounted".to_owned(),
        (_, Some(FaultKind::Hung | FaultKind::Unreachable)) => "does not respond".to_owned(),
        _ => "has failed".to_owned(),
    };
    let reduced = verdict.findings.iter().find(|finding| finding.kind == FindingKind::ReducedWrites);
    let next = if drive.stranded {
        for_stranded(drive)
    } else if drive.state != DriveState::Lost {
        step_for_failed(status, drive)
    } else if let Some(remedy) = reduced.and_then(|finding| finding.remedy.clone()).filter(|_| !drive.replaced) {
        remedy
    } else {
        step_for_lost(status, drive)
    };
    // The message already says how much of a lost drive remains to be rebuilt.
    let is_new = |finding: &&SafetyFinding| drive.state != DriveState::Lost || finding.kind != FindingKind::DriveFailed;
    // For a detached drive, these findings would only repeat the message.
    let repeats = |finding: &&SafetyFinding| {
        drive.fault == Some(FaultKind::Detached)
            && matches!(finding.kind, FindingKind::DriveFailed | FindingKind::MetadataDegraded)
    };
    let details = messages(&findings.iter().copied().filter(|it| is_new(it) && !repeats(it)).collect::<Vec<_>>());
    let message = format!("{name} {state}, {}", consequence(status));
    let problem = Problem::new(ProblemKind::DriveFailed, severity, message, next).about(drive).with_details(details);
    Problem { since_ms: drive.failed_since_ms, ..problem }
}

/// The problem of a drive that does not reduce redundancy, but that an operator has yet to remove.
pub(super) fn without_finding(status: &ClusterStatus, drive: &Drive) -> Option<Problem> {
    let name = &drive.label;
    let (message, next) = if drive.stranded {
        (format!("{name} cannot be emptied"), for_stranded(drive))
    } else if drive.state == DriveState::Lost && drive.chunks == 0 && is_on_live_node(status, drive) {
        let replace = replace_command(status, drive);
        let next = if is_on_storage_only_node(status, drive) {
            // Such a node cannot record that a lost drive was replaced, so the operator must remove it. The command has the id,
            // because the path selects the new drive if that is mounted at the same place.
            format!(
                "If you have a new disk for it, run {replace}, unless you already have. In any case, then remove the lost drive with `cairn drive drain {} --wait`.",
                drive.id
            )
        } else {
            let drive = drive_argument(status, drive);
            format!("Replace it with {replace}, or remove it with `cairn drive drain {drive} --wait`.")
        };
        (format!("{name} is lost, and no data depends on it"), next)
    } else {
        return None;
    };
    // Repair can finish before an alert is due, and the death of a disk must not pass unnoticed.
    let severity = if drive.replaced || drive.stranded { Severity::Note } else { Severity::Warning };
    Some(Problem::new(ProblemKind::DriveFailed, severity, message, next).about(drive))
}

/// What repair needs in order to restore the redundancy.
pub(super) fn repair_step(status: &ClusterStatus) -> String {
    if status.repair.paused {
        RESUME_REPAIR.to_owned()
    } else if lacks_a_drive(status) {
        format!("Repair has no drive to rebuild on: add one with {ADD_DRIVE}.")
    } else {
        "Wait for repair to finish checking and rebuilding: `cairn repair status` shows its progress.".to_owned()
    }
}

/// The counts of repair are from its last scan, which may be older than the replacement of a drive.
fn lacks_a_drive(status: &ClusterStatus) -> bool {
    let is_empty = |drive: &Drive| drive.state == DriveState::Active && drive.problem.is_none() && drive.chunks == 0;
    let is_just_replaced = status.drives.iter().any(|drive| drive.replaced) && status.drives.iter().any(is_empty);
    status.data.stripes_needing_a_drive + status.repair.waiting_for_a_drive > 0 && !is_just_replaced
}

fn step_for_lost(status: &ClusterStatus, drive: &Drive) -> String {
    let is_idle = status.repair.chunks_planned + status.repair.stripes_planned == 0;
    if !is_idle || status.data.stripes_to_reencode == 0 {
        return repair_step(status);
    }
    if drive.replaced {
        let is_missing = |other: &&Drive| !other.replaced && (other.state == DriveState::Lost || other.has_failed());
        return match status.drives.iter().find(is_missing) {
            Some(other) => format!("The widest stripes are rebuilt once {} is back or replaced too.", other.label),
            None => repair_step(status),
        };
    }
    let is_whole_node = status.drives.iter().all(|it| it.node != drive.node || it.state == DriveState::Lost);
    let returned = match is_whole_node && drive.problem.is_none() && !status.is_standalone() {
        true => "If its node has just returned, wait a minute, and check the status again. ",
        false => "",
    };
    format!(
        "{returned}Too few drives remain to rebuild the widest stripes: replace the lost one with {}. Otherwise they are re-encoded later.",
        replace_command(status, drive)
    )
}

/// The step for a drive that has a fault or is excluded from the operation log, and has not been declared lost.
fn step_for_failed(status: &ClusterStatus, drive: &Drive) -> String {
    let (name, argument) = (&drive.label, drive_argument(status, drive));
    let replace = format!("run {}", replace_command(status, drive));
    let fault = drive.fault;
    let is_detached = fault == Some(FaultKind::Detached);
    let verdict = status.verdict();
    let is_tolerated = verdict.data.drives.min(verdict.metadata.drives) >= Some(0);
    // Runs are copied after the log has moved, and a damaged one is never copied.
    let is_moving = |node: &Node| node.id == drive.node && node.metadata.as_ref().is_some_and(|it| it.moving);
    let is_empty = drive.chunks == 0 && verdict.metadata.drives >= Some(0) && !status.nodes.iter().any(is_moving);
    match drive.available_bytes {
        _ if is_detached && is_tolerated => format!(
            "{name} is detached from its path. If it was only moved or unmounted, stop its server, put it back and start again. Otherwise {replace}."
        ),
        _ if is_detached => format!(
            "{name} is detached from its path, and may be needed. If it was deleted, a restart closes its files for good, so let repair copy from them first: run {}, and do not restart until `cairn status` exits with 0. If it was only moved or unmounted, stop its server, put it back and start again.",
            add_command(status, drive)
        ),
        None if fault == Some(FaultKind::OutdatedCopy) => format!(
            "{name} is a copy that may be outdated. Stop its server, put the original back if it still exists, remove the file {REPLACED_MARKER} from it, and start again."
        ),
        None if fault == Some(FaultKind::Damaged) => format!(
            "{name} is damaged. Replace the drive: {replace}. To reuse the disk, check that `cairn unreadable` lists no objects, then empty the directory and pass it as DIR."
        ),
        None if is_empty && fault == Some(FaultKind::Unreachable) => format!(
            "If you have just added {name}, check the status again in a minute. Otherwise check that its disk is mounted (`findmnt`), and restart its server once it is. If you have removed the disk, run `cairn drive drain {argument} --wait`, or {replace}."
        ),
        None if is_empty => format!(
            "{name} is missing, and has no data: check that its disk is mounted (`findmnt`), and restart its server once it is. If you have removed the disk, run `cairn drive drain {argument} --wait`, or {replace}."
        ),
        None => format!(
            "{name} is missing: check that its disk is mounted (`findmnt`), and restart its server once it is. If the disk has failed, {replace}."
        ),
        Some(_) if is_empty && fault == Some(FaultKind::Failed) => {
            format!(
                "{name} has failed, and has no data left. Remove it with `cairn drive drain {argument} --wait`, or {replace}. If the cause is gone, run `cairn drive clear {argument}` instead."
            )
        }
        Some(_) if is_on_storage_only_node(status, drive) => format!(
            "Check the disk of {name} (`cairn drive identify {argument}`, `dmesg`). Some data may need it, so keep it attached, {}. Only if it cannot be read, {replace}. If the cause is gone, run `cairn drive clear {argument}` instead.",
            for_moving(status, drive)
        ),
        Some(_) if !is_tolerated || status.repair.hold_reason.is_some() || verdict.level == SafetyLevel::Lost => {
            format!(
                "Check the disk of {name} (`cairn drive identify {argument}`, `dmesg`). Some data may need it, so keep it attached, and {replace}. If the cause is gone, run `cairn drive clear {argument}` instead."
            )
        }
        Some(_) => format!(
            "Check the disk of {name} (`cairn drive identify {argument}`, `dmesg`), and run `cairn drive clear {argument}` if the cause is gone. Otherwise {replace}."
        ),
    }
}

/// One problem for each working drive that has had errors since they were last cleared.
pub(super) fn with_errors(status: &ClusterStatus) -> Vec<Problem> {
    let verdict = status.verdict();
    let mut problems = Vec::new();
    for drive in &status.drives {
        let has_finding = verdict.findings.iter().any(|finding| finding.subject.as_ref() == Some(&drive.id));
        if has_finding || drive.state == DriveState::Lost || drive.stranded || drive.has_failed() {
            continue;
        }
        let Some(errors) = error_summary(drive) else { continue };
        // A storage-only node replaces only a drive that has failed.
        let replace = match is_on_storage_only_node(status, drive) {
            true => for_moving(status, drive),
            false => format!("run {}", replace_command(status, drive)),
        };
        let (name, argument) = (&drive.label, drive_argument(status, drive));
        let clear = format!("`cairn drive clear {argument}`");
        let is_deteriorating = drive.checksum_errors() >= DAMAGED_MIN || drive.read_errors >= READ_ERRORS_MIN;
        let next = if drive.state == DriveState::Draining {
            "Wait for its drain to finish: `cairn repair status` shows the progress.".to_owned()
        } else if is_deteriorating {
            format!(
                "Replace it while it still works: {replace}. If the cause was not the disk and is gone, run {clear} instead."
            )
        } else {
            format!("Check the disk. To keep it, run {clear}. To replace it, {replace}.")
        };
        let (severity, message) = match is_deteriorating {
            true => (Severity::Warning, format!("{name} {errors}, so its disk may soon fail")),
            false => (Severity::Note, format!("{name} {errors}")),
        };
        problems.push(Problem::new(ProblemKind::DriveErrors, severity, message, next).about(drive));
    }
    problems
}
