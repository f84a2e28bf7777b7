//! Puts the verdict into words.

use cairn_core::{FailureDomain, Geometry};

use crate::api::problem::{Problem, ProblemKind};
use crate::api::profile::{Survival, SurvivalChange};
use crate::api::status::ClusterStatus;
use crate::api::verdict::{FindingKind, SafetyLevel, Verdict};
use crate::format::counted;

/// The first line of `cairn status`.
pub fn headline(status: &ClusterStatus) -> String {
    let verdict = status.verdict();
    let mut problems = beyond_the_level(status);
    let full = problems.iter().position(|it| it.is(ProblemKind::DriveFull)).map(|index| problems.remove(index));
    let headline = if problems.is_empty() {
        redundancy_headline(&verdict)
    } else if verdict.level.is_healthy() {
        format!("NEEDS ATTENTION: {}", titles(&problems))
    } else {
        format!("{}; {}", redundancy_headline(&verdict), titles(&problems))
    };
    match full {
        Some(full) if verdict.level.is_healthy() && problems.is_empty() => format!("FULL: {}", full.message),
        Some(full) => format!("FULL: {}; {headline}", full.message),
        None => headline,
    }
}

/// The problems that need attention, and that the words for the level of the verdict do not cover.
fn beyond_the_level(status: &ClusterStatus) -> Vec<Problem> {
    let is_healthy = status.verdict().level.is_healthy();
    let mut problems = status.problems();
    problems.retain(|it| it.severity.needs_attention() && (is_healthy || !it.is_about_redundancy()));
    problems
}

fn titles(problems: &[Problem]) -> String {
    let mut titles = Vec::new();
    for problem in problems {
        let title = match problem.kind() {
            Some(kind) => kind.title(),
            None => &problem.message,
        };
        if !titles.contains(&title) {
            titles.push(title);
        }
    }
    titles.join(", ")
}

fn redundancy_headline(verdict: &Verdict) -> String {
    let headline = match verdict.level {
        SafetyLevel::Safe => "SAFE: fully redundant",
        SafetyLevel::Unprotected => return format!("HEALTHY, but {}", limitation(verdict)),
        SafetyLevel::Unknown => "UNKNOWN: the redundancy is being checked",
        SafetyLevel::Degraded => "NOT FULLY REDUNDANT",
        SafetyLevel::AtRisk if verdict.depends_on_backup() => "AT RISK: some data is only in the backup",
        SafetyLevel::AtRisk => "AT RISK: one more drive failure can lose data",
        SafetyLevel::MayBeUnreadable if !names_a_failure(verdict) => "DATA MAY BE UNREADABLE",
        SafetyLevel::MayBeUnreadable => "TOO MANY DRIVES HAVE FAILED",
        SafetyLevel::Diverged => "DIVERGED: the nodes do not have the same metadata",
        SafetyLevel::Lost => "DATA LOST: some objects cannot be read",
    };
    headline.to_owned()
}

/// Whether a drive or a node has failed, as opposed to being full or having some bad blocks.
fn names_a_failure(verdict: &Verdict) -> bool {
    verdict.findings.iter().any(|finding| match finding.kind {
        FindingKind::DriveFailed => finding.subject.as_ref().is_some_and(|drive| verdict.failed_drives.contains(drive)),
        kind => kind == FindingKind::NodeDown && finding.subject.is_some(),
    })
}

fn limitation(verdict: &Verdict) -> &'static str {
    match verdict.findings.first().map(|finding| finding.kind) {
        Some(FindingKind::NoVolume) => "NOT ON A VOLUME: data or keys will be lost with the container",
        Some(FindingKind::NoParity) => "without redundancy: the data has no parity",
        Some(FindingKind::SharedDisk) => "not protected against a disk failure",
        Some(FindingKind::NoNodeSurvived) => "not protected against the loss of a node",
        Some(FindingKind::WeakMetadata) => "the metadata has less redundancy than the data",
        Some(FindingKind::NotCopied) => "some objects have not been copied from their source yet",
        Some(FindingKind::RemoteData) => "remote data has only one copy",
        _ => "not fully checked",
    }
}

/// The level as a label.
pub fn label(level: SafetyLevel) -> &'static str {
    match level {
        SafetyLevel::Safe => "Complete",
        SafetyLevel::Unprotected => "Limited",
        SafetyLevel::Unknown => "Unknown",
        SafetyLevel::Degraded => "Reduced",
        SafetyLevel::AtRisk => "At risk",
        SafetyLevel::MayBeUnreadable => "Exceeded",
        SafetyLevel::Diverged => "Diverged",
        SafetyLevel::Lost => "Data lost",
    }
}

/// The verdict as a sentence, for the console and `cairn top`.
pub fn sentence(status: &ClusterStatus) -> String {
    let verdict = status.verdict();
    let subject = if status.stored.versions == 0 { "Your data will be safe" } else { "Your data is safe" };
    let nodes = nodes_survived(status);
    let sentence = match (verdict.level, verdict.data.drives.min(verdict.metadata.drives)) {
        (SafetyLevel::Safe, Some(drives)) if nodes > 0 => &format!(
            "{subject}: any {}, or {}, can fail without loss",
            counted(nodes, "node"),
            counted(drives, "drive")
        ),
        (SafetyLevel::Safe, Some(drives @ 2..)) => &format!("{subject}: any {drives} drives can fail without loss"),
        (SafetyLevel::Safe, _) => &format!("{subject}: any one drive can fail without loss"),
        (SafetyLevel::Unprotected, _) => &format!("Healthy, but {}", limitation(&verdict)),
        (SafetyLevel::Unknown, _) => "The redundancy of your data is being checked",
        (SafetyLevel::Degraded, Some(drives)) if status.nodes.len() > 1 && verdict.data.nodes == Some(0) => &format!(
            "Your data is not fully redundant: {} can fail without loss, but not a node",
            counted(drives, "more drive")
        ),
        (SafetyLevel::Degraded, Some(drives)) => {
            &format!("Your data is not fully redundant: {} can fail without loss", counted(drives, "more drive"))
        }
        (SafetyLevel::Degraded, None) => "Your data is not fully redundant",
        (SafetyLevel::AtRisk, _) if verdict.depends_on_backup() => {
            "Your data is at risk: some of it is only in the backup"
        }
        (SafetyLevel::AtRisk, _) => "Your data is at risk: one more drive failure can lose some or all of it",
        (SafetyLevel::MayBeUnreadable, _) if !names_a_failure(&verdict) => "Some of your data may be unreadable",
        (SafetyLevel::MayBeUnreadable, _) => "More drives have failed than your data tolerates: some of it may be lost",
        (SafetyLevel::Diverged, _) => "A node has diverged: its metadata differs from that of the others",
        (SafetyLevel::Lost, _) => "Some of your data is lost",
    };
    let problems = beyond_the_level(status);
    if problems.is_empty() {
        sentence.to_owned()
    } else if verdict.level.is_healthy() {
        format!("Needs attention: {}", titles(&problems))
    } else {
        format!("{sentence}; {}", titles(&problems))
    }
}

/// How many nodes both the data and the metadata survive. Until there is data, the STANDARD profile stands for it.
pub fn nodes_survived(status: &ClusterStatus) -> usize {
    let verdict = status.verdict();
    let of_standard = || status.classes.get("STANDARD")?.survival.as_ref()?.nodes;
    let data = verdict.data.nodes.map(usize::from).or_else(of_standard).unwrap_or(0);
    data.min(verdict.metadata.nodes.unwrap_or(0).into())
}

/// The failures that are survived, largest unit first, as in `any 1 node, or 4 drives`. `None` unless a node is survived.
pub fn machines_first(drives: usize, nodes: Option<usize>, zones: Option<usize>) -> Option<String> {
    let Some(nodes @ 1..) = nodes else { return None };
    let nodes = counted(nodes, "node");
    let drives = counted(drives, "drive");
    Some(match zones {
        None => format!("any {nodes}, or {drives}"),
        Some(0) => format!("any {nodes}, or {drives}, but not of a zone"),
        Some(zones) => format!("any {}, {nodes}, or {drives}", counted(zones, "zone")),
    })
}

/// What a profile may lose, for a table. `drives` is used if the server has sent no `survival`.
pub fn profile_tolerance(drives: usize, survival: Option<&Survival>) -> String {
    let Some(Survival { drives, nodes, zones, .. }) = survival.cloned() else { return tolerance(drives) };
    match machines_first(drives, nodes, zones) {
        Some(text) => text,
        None if nodes.is_some() && drives > 0 => format!("{}, but not of a node", counted(drives, "drive")),
        None => tolerance(drives),
    }
}

/// A profile's geometry, and the narrower one in which a cluster writes it, if any.
pub fn written_geometry(geometry: &str, survival: Option<&Survival>) -> String {
    match survival.filter(|it| it.nodes.is_some() && it.geometry != geometry) {
        Some(narrowed) => format!("{geometry}, written as {}", narrowed.geometry),
        None => geometry.to_owned(),
    }
}

/// What a profile may lose, as the rest of a sentence.
fn profile_survival(survival: &Survival) -> String {
    match survival.drives {
        0 => margin(0),
        drives => format!("survives the loss of {}", profile_tolerance(drives, Some(survival))),
    }
}

/// The lines of a plan that say what a profile survives before and after. Empty on a standalone server.
pub fn change_lines(change: &SurvivalChange) -> Vec<String> {
    let SurvivalChange { class, before, after } = change;
    if after.nodes.is_none() {
        return Vec::new();
    }
    let mut lines = Vec::new();
    let describe = |it: &Survival| format!("{class} is written as {}, and {}", it.geometry, profile_survival(it));
    match before {
        Some(before) if before == after => lines.push(format!("before and afterwards, {}", describe(after))),
        Some(before) => {
            lines.push(format!("before, {}", describe(before)));
            lines.push(format!("afterwards, {}", describe(after)));
            if before.geometry != after.geometry {
                lines.push(format!("all existing data of {class} may have to be re-encoded as {}", after.geometry));
            }
        }
        None => lines.push(describe(after)),
    }
    lines.extend(warnings(change));
    lines
}

/// The lines of a plan that say what a profile loses.
pub fn warnings(change: &SurvivalChange) -> Vec<String> {
    let SurvivalChange { class, before, after } = change;
    let mut lines = Vec::new();
    if let Some(lost) = change.lost_domain() {
        let unit = if after.domain == FailureDomain::Drive { FailureDomain::Node } else { lost };
        lines.push(format!("{class} WILL NO LONGER BE PROTECTED against the loss of a {unit}"));
    }
    if after.stops_uploads && !before.as_ref().is_some_and(|before| before.stops_uploads) {
        lines.push(format!("UPLOADS TO {class} WILL STOP while the {} with the most drives is down", after.domain));
    }
    lines
}

/// How many more drive failures something survives, as the rest of a sentence.
pub fn margin(drives: i32) -> String {
    if drives > 0 {
        format!("survives the loss of {}", counted(drives, "more drive"))
    } else {
        "has no redundancy".to_owned()
    }
}

/// How many drives a geometry may lose, as the rest of a sentence.
pub fn survival(drives: usize) -> String {
    if drives > 0 { format!("survives the loss of {}", counted(drives, "drive")) } else { margin(0) }
}

/// How many drives a geometry may lose, for a table.
pub fn tolerance(drives: usize) -> String {
    if drives > 0 { counted(drives, "drive") } else { "no redundancy".to_owned() }
}

/// How many nodes or zones may be lost, as in `survives the loss of 1 node`. `unit` is the noun in the singular.
pub fn losses(count: usize, unit: &str) -> String {
    if count > 0 { counted(count, unit) } else { format!("no {unit}") }
}

/// The findings that a startup banner shows. It omits those that are normal just after a start.
pub fn banner_lines(verdict: &Verdict) -> impl Iterator<Item = String> {
    use FindingKind::{BelowProfile, DriveFailed, NoParity, ReducedWrites, SharedDisk};
    let lacks_drives = verdict.findings.iter().any(|it| it.kind == ReducedWrites);
    let lasting = verdict.findings.iter().filter(move |it| {
        matches!(it.kind, BelowProfile | NoParity | ReducedWrites | SharedDisk)
            || (lacks_drives && it.kind == DriveFailed)
    });
    lasting.map(|finding| format!("  safety       {}", finding.message))
}

/// How many drive failures the STANDARD storage class tolerates.
pub fn standard_tolerance(status: &ClusterStatus) -> Option<u8> {
    status.standard.parse::<Geometry>().ok()?.tolerance().try_into().ok()
}
