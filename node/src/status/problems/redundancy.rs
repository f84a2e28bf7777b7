//! Turns the findings of the verdict into problems: one for each cause, however many findings it has.

use std::collections::BTreeMap;

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::node::{Liveness, Node};
use cairn_admin_api::api::problem::{Problem, ProblemKind, Severity};
use cairn_admin_api::api::standby::StandbyRole;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::{FindingKind, SafetyFinding, SafetyLevel, Verdict};
use cairn_admin_api::format::capacity;
use cairn_core::fault::FaultKind;

use super::drives::{self, is_on_live_node, repair_step};

/// What a finding is blamed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// The position of a node in the status.
    Node(usize),
    /// The position of a drive in the status.
    Drive(usize),
    Other(ProblemKind),
}

pub(super) fn problems(status: &ClusterStatus) -> Vec<Problem> {
    let verdict = status.verdict();
    let by_cause = group_by_cause(status, &verdict);
    let has_broken_link = by_cause.contains_key(&Cause::Other(ProblemKind::LinkBroken));
    // A broken link lowers the margin of the metadata.
    let caveats = verdict.caveats().filter(|it| !(has_broken_link && it.kind == FindingKind::WeakMetadata));
    let mut problems: Vec<Problem> = caveats.map(|finding| limitation(&verdict, finding)).collect();
    // A read-only server would refuse the commands in all other steps, so give only the one that makes it writable.
    let stopped = verdict.findings.iter().find(|finding| finding.kind == FindingKind::ReadOnly);
    for (cause, findings) in &by_cause {
        let mut problem = match *cause {
            Cause::Node(index) => of_node(status, &status.nodes[index], findings),
            Cause::Drive(index) => drives::failure(status, &status.drives[index], findings),
            Cause::Other(kind) => of_kind(status, kind, findings),
        };
        if let Some(remedy) = stopped.and_then(|finding| finding.remedy.as_ref()) {
            problem.next.clone_from(remedy);
        }
        problems.push(problem);
    }
    for (index, node) in status.nodes.iter().enumerate() {
        if !node.is_alive() && !has_broken_link && !by_cause.contains_key(&Cause::Node(index)) {
            problems.push(absence_without_effect(status, node));
        }
    }
    for (index, drive) in status.drives.iter().enumerate() {
        if stopped.is_none() && !by_cause.contains_key(&Cause::Drive(index)) {
            problems.extend(drives::without_finding(status, drive));
        }
    }
    problems
}

/// Groups the findings that need attention, worst first. Leaves out those that only follow from another one.
fn group_by_cause<'a>(status: &ClusterStatus, verdict: &'a Verdict) -> BTreeMap<Cause, Vec<&'a SafetyFinding>> {
    let findings: Vec<&SafetyFinding> = verdict.findings.iter().filter(|it| !it.level.is_healthy()).collect();
    let is_stopped = findings.iter().any(|finding| finding.kind == FindingKind::ReadOnly);
    let explains_effects = |finding: &&SafetyFinding| {
        finding.subject.is_some() || matches!(finding.kind, FindingKind::ReadOnly | FindingKind::BrokenLink)
    };
    let has_failure = findings.iter().any(explains_effects) || missing_drive(status, verdict).is_some();
    let mut by_cause = BTreeMap::<Cause, Vec<&SafetyFinding>>::new();
    for finding in findings.into_iter().filter(|finding| !(has_failure && finding.is_effect)) {
        let cause = match cause_of(status, verdict, finding) {
            cause @ Cause::Other(ProblemKind::DataLost | ProblemKind::DataUnreadable) => cause,
            _ if is_stopped => Cause::Other(ProblemKind::WritesStopped),
            cause => cause,
        };
        by_cause.entry(cause).or_default().push(finding);
    }
    if by_cause.contains_key(&Cause::Other(ProblemKind::DataLost))
        && let Some(unreadable) = by_cause.remove(&Cause::Other(ProblemKind::DataUnreadable))
    {
        by_cause.entry(Cause::Other(ProblemKind::DataLost)).or_default().extend(unreadable);
    }
    by_cause
}

/// The position of the first drive whose absence makes new data less redundant than its profile, if that is so.
fn missing_drive(status: &ClusterStatus, verdict: &Verdict) -> Option<usize> {
    if verdict.findings.iter().all(|finding| finding.kind != FindingKind::ReducedWrites) {
        return None;
    }
    status.drives.iter().position(|drive| drive.has_failed() || (drive.state == DriveState::Lost && !drive.replaced))
}

fn cause_of(status: &ClusterStatus, verdict: &Verdict, finding: &SafetyFinding) -> Cause {
    if let Some(cause) = finding.subject.as_ref().and_then(|id| find_subject(status, id)) {
        return cause;
    }
    let blamed = match finding.kind {
        FindingKind::ReducedWrites => missing_drive(status, verdict).map(Cause::Drive),
        // Repair refuses to declare failed drives lost.
        FindingKind::RepairBlocked => verdict.failed_drives.first().and_then(|id| find_subject(status, id)),
        _ => None,
    };
    blamed.unwrap_or_else(|| Cause::Other(kind_of(finding)))
}

/// Finds the node or drive with this id. For a drive whose node is down, returns the node. Returns `None` for a metadata drive,
/// which the status does not list.
fn find_subject(status: &ClusterStatus, id: &str) -> Option<Cause> {
    let Some(drive) = status.drives.iter().position(|drive| drive.id == id) else {
        return status.nodes.iter().position(|node| node.id == id).map(Cause::Node);
    };
    match status.nodes.iter().position(|node| node.id == status.drives[drive].node && !node.responds()) {
        Some(node) => Some(Cause::Node(node)),
        None => Some(Cause::Drive(drive)),
    }
}

fn kind_of(finding: &SafetyFinding) -> ProblemKind {
    match finding.kind {
        _ if finding.level == SafetyLevel::Lost => ProblemKind::DataLost,
        _ if finding.level == SafetyLevel::MayBeUnreadable => ProblemKind::DataUnreadable,
        FindingKind::Diverged => ProblemKind::NodeDiverged,
        FindingKind::NodeDown => ProblemKind::NodeDown,
        FindingKind::BrokenLink => ProblemKind::LinkBroken,
        FindingKind::DriveFailed => ProblemKind::DriveFailed,
        FindingKind::ChunksMissing | FindingKind::RepairBlocked | FindingKind::Other => ProblemKind::DataDegraded,
        FindingKind::OnlyInBackup => ProblemKind::DataOnlyInBackup,
        FindingKind::RemoteData => ProblemKind::RemoteData,
        FindingKind::NotCopied => ProblemKind::MigrationUnfinished,
        FindingKind::BelowProfile | FindingKind::ReducedWrites => ProblemKind::DataBelowProfile,
        FindingKind::MetadataDegraded => ProblemKind::MetadataDegraded,
        FindingKind::Unchecked => ProblemKind::RedundancyUnknown,
        FindingKind::NoParity => ProblemKind::NoRedundancy,
        FindingKind::SharedDisk => ProblemKind::SharedDisk,
        FindingKind::NoVolume => ProblemKind::NotOnAVolume,
        FindingKind::WeakFilesystem => ProblemKind::WeakFilesystem,
        FindingKind::TooFewNodes => ProblemKind::DataOnTooFewNodes,
        FindingKind::NoNodeSurvived => ProblemKind::ProfileSurvivesNoNode,
        FindingKind::WritesNeedEveryNode => ProblemKind::WritesNeedEveryNode,
        FindingKind::WeakMetadata => ProblemKind::WeakMetadata,
        FindingKind::EarlierRelease => ProblemKind::NodeUnchecked,
        FindingKind::ReadOnly => ProblemKind::WritesStopped,
        FindingKind::NoWitness => ProblemKind::NoWitness,
    }
}

/// A finding that only describes the installation.
fn limitation(verdict: &Verdict, finding: &SafetyFinding) -> Problem {
    let next = match &finding.remedy {
        // During a failure, following the remedy could drain a drive that is needed.
        _ if verdict.level > SafetyLevel::Unknown => "Solve the other problems first.",
        Some(remedy) => remedy,
        None => {
            "To avoid that, add a drive on ext4 or XFS on a local disk, and drain this one (docs/how-to/filesystems.md)."
        }
    };
    Problem::new(kind_of(finding), Severity::Note, &finding.message, next)
}

pub(super) fn messages(findings: &[&SafetyFinding]) -> Vec<String> {
    findings.iter().map(|finding| finding.message.clone()).collect()
}

/// What follows from the failure of a node or a drive, as the end of a sentence.
pub(super) fn consequence(status: &ClusterStatus) -> &'static str {
    let refuses_uploads = capacity::lacks_drives_for_uploads(status);
    match status.verdict().level {
        level if level < SafetyLevel::AtRisk && refuses_uploads => "so uploads are refused",
        level if level < SafetyLevel::AtRisk => "so redundancy is reduced",
        SafetyLevel::AtRisk if refuses_uploads => "so uploads are refused, and one more failure can lose data",
        SafetyLevel::AtRisk => "so one more failure can lose data",
        _ => "and some data may depend on it",
    }
}

fn of_node(status: &ClusterStatus, node: &Node, findings: &[&SafetyFinding]) -> Problem {
    let name = node.name();
    let severity = Severity::of_level(status.verdict().level);
    let remedy = findings.iter().find_map(|finding| finding.remedy.clone()).unwrap_or_default();
    let problem = if node.diverged.is_some() {
        let message = format!("node {name} has diverged from the others, and serves no requests");
        Problem::new(ProblemKind::NodeDiverged, severity, message, remedy).with_details(messages(findings))
    } else if node.halted_at.is_some() {
        let message = format!("node {name} has halted because of a bug, and serves no requests");
        Problem::new(ProblemKind::NodeHalted, severity, message, remedy).with_details(messages(findings))
    } else {
        let state = if node.responds() { "starting or stopping" } else { "down" };
        let message = format!("node {name} is {state}, {}", consequence(status));
        let holds = findings.iter().filter(|it| it.kind == FindingKind::RepairBlocked).map(|it| it.message.clone());
        Problem::new(ProblemKind::NodeDown, severity, message, step_for_node(status, node)).with_details(holds)
    };
    Problem { since_ms: node.down_since_ms, ..problem.about(node) }
}

/// A node that is down, but neither votes nor has a drive in use.
fn absence_without_effect(status: &ClusterStatus, node: &Node) -> Problem {
    // If it has drives, they were declared lost and have been rebuilt, so its failure was reported before.
    let is_known = node.responds() || status.drives.iter().any(|drive| drive.node == node.id);
    let severity = if is_known { Severity::Note } else { Severity::Warning };
    let state = if node.responds() { "starting or stopping" } else { "down" };
    let message = format!("node {} is {state}, but no data depends on it", node.name());
    let problem = Problem::new(ProblemKind::NodeDown, severity, message, step_for_node(status, node));
    Problem { since_ms: node.down_since_ms, ..problem.about(node) }
}

fn step_for_node(status: &ClusterStatus, node: &Node) -> String {
    let name = node.name();
    if node.liveness == Liveness::NotReady {
        return format!(
            "Wait for node {name}. If it does not become ready, read its log: it may be in a restart loop."
        );
    }
    // The command names the node by id, because its replacement may have the same address.
    let remove = format!("`cairn node rm {} --gone --wait`", node.id);
    // Fewer than three nodes tolerate no failure.
    let replace = if status.nodes.len() <= 3 { "add a new node first (docs/how-to/cluster.md), and " } else { "" };
    if status.drives.iter().any(|drive| drive.node == node.id && drive.state != DriveState::Lost) {
        format!(
            "Start node {name}, or check the network and firewall if it is running. If it is permanently lost, {replace}run {remove}."
        )
    } else if status.data.stripes_lost > 0 && status.drives.iter().any(|it| it.node == node.id && it.chunks > 0) {
        format!(
            "Start node {name} if its drives still work, even if you have begun to remove it: they may have data that cannot \
             be rebuilt. If it is permanently lost, run {remove}."
        )
    } else {
        format!("Start node {name}, unless you have begun to remove it. To remove it, or to finish that, run {remove}.")
    }
}

/// The problem of findings that are not about one node or drive.
fn of_kind(status: &ClusterStatus, kind: ProblemKind, findings: &[&SafetyFinding]) -> Problem {
    let worst = findings[0];
    let mut details = messages(findings);
    // The messages of the first group may quote errors, or are too technical to stand alone.
    let message = match kind {
        ProblemKind::DataLost if has_lost_rows(findings) => {
            "a part of the metadata is lost, so some objects cannot be read"
        }
        ProblemKind::DataLost => "some objects cannot be read, because too much of their data is missing or damaged",
        ProblemKind::WritesStopped => "writes have stopped, because too few of the drives that hold the metadata work",
        ProblemKind::DataDegraded => "some data has less redundancy than it should until it is repaired",
        ProblemKind::MetadataDegraded => "the metadata has less redundancy than it should",
        ProblemKind::RedundancyUnknown => "the redundancy is being checked, so it is not known yet",
        _ => &details.remove(0),
    };
    let remedy = findings.iter().find_map(|finding| finding.remedy.clone());
    let next = match (kind, remedy) {
        (ProblemKind::DataLost | ProblemKind::DataUnreadable, remedy) => step_for_loss(status, findings, remedy),
        (_, Some(remedy)) => remedy,
        (ProblemKind::RedundancyUnknown, None) => "Run `cairn status` again in a minute.".to_owned(),
        (ProblemKind::MetadataDegraded, None) if findings.iter().all(|finding| finding.is_effect) => {
            "Wait for the missing copies to be restored. If they are not, check the free space of the drives."
                .to_owned()
        }
        (ProblemKind::MetadataDegraded, None) => {
            "Check the disks that hold the metadata (`dmesg`, `findmnt`), and restart their server.".to_owned()
        }
        (_, None) => repair_step(status),
    };
    let severity =
        if kind == ProblemKind::WritesStopped { Severity::Critical } else { Severity::of_level(worst.level) };
    Problem::new(kind, severity, message, next).with_details(details)
}

fn has_lost_rows(findings: &[&SafetyFinding]) -> bool {
    findings.iter().any(|finding| finding.kind == FindingKind::MetadataDegraded)
}

/// The steps that lose nothing come before those that give the data up.
fn step_for_loss(status: &ClusterStatus, findings: &[&SafetyFinding], remedy: Option<String>) -> String {
    let data = &status.data;
    let mut steps = Vec::new();
    if status.nodes.iter().any(|node| !node.responds()) {
        steps.push("First start the nodes that are down.");
    }
    if may_have_unread_data(status, has_lost_rows(findings)) {
        steps.push(
            "The disk of a failed drive may have the missing data. If it can still be read, mount it at the same path, read-only \
             if necessary, and restart its server.",
        );
    }
    steps.extend(remedy.as_deref());
    if data.stripes_lost + data.stripes_unreachable > 0 {
        steps.push(
            "`cairn unreadable` lists the objects that cannot be read. If no missing drive can return and downloading them fails, \
             upload them again from a replica or another copy, or delete them.",
        );
    } else if remedy.is_none() {
        steps.push(
            "Erase no disk. `cairn unreadable` lists the objects that cannot be read, once they have been checked.",
        );
    }
    if data.stripes_lost > 0 && status.standby.as_ref().is_some_and(|site| site.role == StandbyRole::Standby) {
        steps.push(
            "A standby does not fetch lost data again. Set up a new standby, or upload those objects again at the primary. With \
             versioning, also save the listed versions, and delete them there. Then run `cairn bucket purge-history BUCKET KEY` \
             here (BUCKET is one that `cairn bucket ls` shows, and KEY is the object's key), which discards all history of that key.",
        );
    }
    steps.join(" ")
}

/// Whether data or metadata is lost while a running node has a failed drive, whose disk may still have it.
fn may_have_unread_data(status: &ClusterStatus, has_lost_rows: bool) -> bool {
    let may_have_it = |drive: &Drive| match drive.state {
        DriveState::Lost => has_lost_rows || (status.data.stripes_lost > 0 && drive.chunks > 0),
        // A standalone server with too many failed drives may refuse to start again, so it must not be told to restart.
        _ => drive.has_failed() && (has_lost_rows || (status.data.stripes_unreachable > 0 && drive.address.is_some())),
    };
    // A restart would close the files of a detached drive for good.
    status.drives.iter().any(|drive| may_have_it(drive) && is_on_live_node(status, drive))
        && status.drives.iter().all(|drive| drive.fault != Some(FaultKind::Detached))
}
