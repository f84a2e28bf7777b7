//! The problems of backups, targets, the standby, background jobs and other services of the whole cluster.

use cairn_admin_api::api::alert::Alert;
use cairn_admin_api::api::backup::BackupTarget;
use cairn_admin_api::api::consumer::{ConsumerTotals, Transfers};
use cairn_admin_api::api::problem::Severity::{Note, Warning};
use cairn_admin_api::api::problem::{Problem, ProblemKind, Subject};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::{Lapse, Protection};
use cairn_admin_api::format::advice::quarantine_summary;
use cairn_admin_api::format::problem::{job_paused, task_restarted, undecryptable_keys};
use cairn_admin_api::format::{backup, counted, duration, standby, tiers};

use super::drives::RESUME_REPAIR;

/// A target that works, but is further behind than this, is noted.
const LAG_SECONDS_MAX: u64 = 15 * 60;

pub(super) fn problems(status: &ClusterStatus) -> Vec<Problem> {
    let mut problems = of_protections(status);
    problems.extend(of_migrations(&status.transfers));
    problems.extend(status.standby.iter().flat_map(|pair| &pair.unsent).map(standby::unsent_writes));
    problems.extend(undecryptable_keys(status.undecryptable_access_keys));
    problems.extend(of_rollback(status));
    problems.extend(of_paused_repair(status));
    problems.extend(status.repair.stalled_jobs.iter().map(|stalled| job_paused(&stalled.job)));
    problems.extend(status.repair.restarted_tasks.iter().map(task_restarted));
    problems.extend(tiers::problems(status));
    for Alert { name, error, .. } in &status.alerts {
        if let Some(error) = error {
            let message = format!("the alert {name} could not be delivered: {error}");
            let next = "Check its receiver, and run `cairn alert test`.";
            problems.push(Problem::new(ProblemKind::AlertFailing, Note, message, next).about(name.as_str()));
        }
    }
    problems
}

/// A protection that does not work is a note at first. Once it has lapsed, that note becomes the detail of a warning.
fn of_protections(status: &ClusterStatus) -> Vec<Problem> {
    let mut problems: Vec<Problem> = Vec::new();
    for lapse in &status.verdict().lapses {
        let problem = of_lapse(status, lapse);
        // For example, the replicas of several buckets at one target.
        match problems.iter_mut().find(|other| other.name == problem.name && other.subject == problem.subject) {
            Some(other) => other.details.push(problem.message),
            None => problems.push(problem),
        }
    }
    for note in faults(status) {
        match problems.iter_mut().find(|lapse| lapse.name == note.name && lapse.subject == note.subject) {
            Some(lapse) => lapse.details.push(note.message),
            None => problems.push(note),
        }
    }
    // The backup on the drives fails whenever they refuse new data, which has a problem of its own.
    let drive_backup = Subject::from(BackupTarget::Drives.to_string().as_str());
    let is_effect = |it: &Problem| it.is(ProblemKind::BackupBehind) && it.subject.as_ref() == Some(&drive_backup);
    problems.retain(|problem| !(status.capacity.refuses_data() && is_effect(problem)));
    problems
}

fn of_lapse(status: &ClusterStatus, Lapse { protection, subject, message, remedy }: &Lapse) -> Problem {
    let kind = match protection {
        Protection::Backup | Protection::Other => ProblemKind::BackupBehind,
        Protection::Replication => ProblemKind::TargetBehind,
        Protection::Scrub => ProblemKind::ScrubOverdue,
        Protection::Certificate => ProblemKind::CertificateExpiring,
        Protection::Standby => ProblemKind::StandbyBehind,
    };
    let drive = status.drives.iter().find(|drive| drive.id == *subject).map(Subject::from);
    let node = status.nodes.iter().find(|node| node.id == *subject).map(Subject::from);
    Problem::new(kind, Warning, message, remedy).about(drive.or(node).unwrap_or_else(|| subject.as_str().into()))
}

/// What is wrong with the backups, the targets and the standby, however long it has lasted.
fn faults(status: &ClusterStatus) -> Vec<Problem> {
    let mut notes = Vec::new();
    // An unfinished recovery pauses the external backup.
    for backup in status.backups.iter().filter(|backup| !backup.paused || status.unfinished_recovery().is_none()) {
        if let Some(message) = backup::advice(backup) {
            let note = Problem::new(ProblemKind::BackupBehind, Note, message, "See `cairn backup status`.");
            notes.push(note.about(backup.target.to_string().as_str()));
        }
    }
    notes.extend(status.transfers.targets.iter().filter_map(of_target));
    if let Some(pair) = &status.standby {
        for message in standby::obstacles(pair) {
            let note = Problem::new(ProblemKind::StandbyBehind, Note, message, "See `cairn standby status`.");
            notes.push(note.about(pair.role.to_string().as_str()));
        }
    }
    notes
}

fn of_target(totals: &ConsumerTotals) -> Option<Problem> {
    let mut parts = Vec::new();
    if let Some(error) = &totals.last_error {
        parts.push(format!("failing for {} ({error})", counted(totals.failing, "bucket")));
    }
    if totals.lag_seconds > LAG_SECONDS_MAX {
        parts.push(format!("{} behind", duration::elapsed(totals.lag_seconds)));
    }
    parts.extend(if_any(totals.gaps, "bucket", "with a gap"));
    parts.extend(if_any(totals.failures, "key", "could not be sent"));
    parts.extend(if_any(totals.differences, "key", "differed in the last verification"));
    if parts.is_empty() {
        return None;
    }
    let target = totals.target.as_str();
    let message = format!("target {target}: {}", parts.join("; "));
    let next = format!("Remove the cause that `cairn target status {target}` shows.");
    Some(Problem::new(ProblemKind::TargetBehind, Note, message, next).about(target))
}

fn of_migrations(transfers: &Transfers) -> Option<Problem> {
    let mut parts = Vec::from_iter(if_any(transfers.migrations_failing, "migration", "paused or failing"));
    parts.extend(if_any(transfers.migration_findings, "migrated key", "failed or different"));
    if parts.is_empty() {
        return None;
    }
    Some(Problem::new(ProblemKind::MigrationUnfinished, Note, parts.join("; "), "See `cairn migrate status`."))
}

fn if_any(count: u64, noun: &str, rest: &str) -> Option<String> {
    (count > 0).then(|| format!("{} {rest}", counted(count, noun)))
}

/// An unfinished recovery, or else the chunks that were quarantined without one.
fn of_rollback(status: &ClusterStatus) -> Option<Problem> {
    match status.unfinished_recovery() {
        Some(recovery) if recovery.drill => {
            let message =
                "this cluster is a restore drill: it frees no space, and writes to no external backup or target";
            let next = "When you have checked the data, stop the server and delete its drives.";
            Some(Problem::new(ProblemKind::RecoveryUnfinished, Note, message, next))
        }
        // The problem `data-only-in-backup` then has the same step.
        Some(_) if status.verdict().depends_on_backup() => None,
        Some(recovery) => {
            let message = format!("the recovery to {} is unfinished, so no space is freed", recovery.recovered_at);
            let next = "Read the report of `cairn recover status`, and then run `cairn recover finish`.";
            Some(Problem::new(ProblemKind::RecoveryUnfinished, Warning, message, next))
        }
        None if status.quarantine.chunks > 0 => {
            let next = "If newer metadata exists, restore it (docs/reference/rare-cases.md). Otherwise run `cairn repair quarantine \
                        purge`, which lists the chunks and then deletes them permanently.";
            Some(Problem::new(ProblemKind::ChunksQuarantined, Warning, quarantine_summary(&status.quarantine), next))
        }
        None => None,
    }
}

fn of_paused_repair(status: &ClusterStatus) -> Option<Problem> {
    if !status.repair.paused {
        return None;
    }
    let severity = if status.verdict().level.is_healthy() { Note } else { Warning };
    let message = "repair is paused, so no data is rebuilt or moved";
    Some(Problem::new(ProblemKind::JobPaused, severity, message, RESUME_REPAIR).about("repair"))
}
