//! Puts the verdict into words.

use cairn_core::Geometry;

use crate::api::status::ClusterStatus;
use crate::api::verdict::{FindingKind, Protection, SafetyLevel, Verdict};
use crate::format::counted;

/// The first line of `cairn status`.
pub fn headline(verdict: &Verdict) -> String {
    match lapses(verdict) {
        Some(lapses) if verdict.level.is_healthy() => format!("NEEDS ATTENTION: {lapses}"),
        Some(lapses) => format!("{}; {lapses}", redundancy_headline(verdict)),
        None => redundancy_headline(verdict),
    }
}

fn lapses(verdict: &Verdict) -> Option<String> {
    let mut phrases = Vec::from_iter(verdict.lapses.iter().map(|lapse| match lapse.protection {
        Protection::Backup => "a backup is behind",
        Protection::Replication => "a replica is behind",
        Protection::Scrub => "a scrub is overdue",
        Protection::Standby => "the two sites are not in sync",
        Protection::Certificate => "a certificate must be renewed",
        Protection::Other => &lapse.message,
    }));
    phrases.dedup();
    (!phrases.is_empty()).then(|| phrases.join(", "))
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
    let sentence = match (verdict.level, verdict.data.drives.min(verdict.metadata.drives)) {
        (SafetyLevel::Safe, Some(drives @ 2..)) => &format!("{subject}: any {drives} drives can fail without loss"),
        (SafetyLevel::Safe, _) => &format!("{subject}: any one drive can fail without loss"),
        (SafetyLevel::Unprotected, _) => &format!("Healthy, but {}", limitation(&verdict)),
        (SafetyLevel::Unknown, _) => "The redundancy of your data is being checked",
        (SafetyLevel::Degraded, Some(drives)) => {
            &format!("The cluster is not fully redundant: {} can fail without loss", counted(drives, "more drive"))
        }
        (SafetyLevel::Degraded, None) => "The cluster is not fully redundant",
        (SafetyLevel::AtRisk, _) if verdict.depends_on_backup() => {
            "Your data is at risk: some of it is only in the backup"
        }
        (SafetyLevel::AtRisk, _) => "Your data is at risk: one more drive failure can lose some or all of it",
        (SafetyLevel::MayBeUnreadable, _) if !names_a_failure(&verdict) => "Some of your data may be unreadable",
        (SafetyLevel::MayBeUnreadable, _) => "More drives have failed than your data tolerates: some of it may be lost",
        (SafetyLevel::Diverged, _) => "A node has diverged: its metadata differs from that of the others",
        (SafetyLevel::Lost, _) => "Some of your data is lost",
    };
    let sentence = match lapses(&verdict) {
        Some(lapses) if verdict.level.is_healthy() => &format!("Needs attention: {lapses}"),
        _ => sentence,
    };
    match &status.capacity {
        capacity if capacity.refuses_data() => format!("{sentence}. Storage is full, and new data is refused"),
        capacity if capacity.is_full() => format!("{sentence}. A drive is full"),
        _ => sentence.to_owned(),
    }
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
