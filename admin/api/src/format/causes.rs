//! Reduces the findings of a verdict to their causes: one for each node or drive, however many findings it has.

use cairn_core::WallTime;

use crate::api::drive::{Drive, DriveState};
use crate::api::node::Node;
use crate::api::status::ClusterStatus;
use crate::api::verdict::{FindingKind, SafetyFinding};
use crate::format::{counted, duration, timestamp};

const DAY_SECONDS: u64 = 24 * 3600;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject<'a> {
    Node(&'a Node),
    Drive(&'a Drive),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cause<'a> {
    /// The node that is down, or the drive that has failed.
    pub subject: Option<Subject<'a>>,
    pub message: String,
    /// When the failure began, in milliseconds since the Unix epoch; `None` if no running process saw it begin.
    pub since_ms: Option<u64>,
}

impl Cause<'_> {
    /// For example, `node 10.0.0.3:7000 is down, since 14:02 UTC (3 min ago)`.
    pub fn describe(&self, now_ms: u64) -> String {
        let Some(since_ms) = self.since_ms else { return self.message.clone() };
        let seconds = now_ms.saturating_sub(since_ms) / 1000;
        let time = timestamp(WallTime(since_ms)).replace('T', " ");
        let start = if seconds < DAY_SECONDS { "YYYY-MM-DD ".len() } else { 0 };
        let time = &time[start.."YYYY-MM-DD hh:mm".len()];
        format!("{}, since {time} UTC ({} ago)", self.message, duration::elapsed(seconds))
    }
}

/// The causes of the findings that need attention, worst first.
pub fn causes(status: &ClusterStatus) -> Vec<Cause<'_>> {
    let mut findings = status.verdict().findings;
    findings.retain(|finding| !finding.level.is_healthy());
    let has_failure = findings.iter().any(|finding| finding.subject.is_some());
    let mut causes: Vec<Cause<'_>> = Vec::new();
    for finding in findings.into_iter().filter(|finding| !(has_failure && finding.is_effect)) {
        let subject = finding.subject.as_ref().and_then(|id| find_subject(status, id));
        if subject.is_none() || causes.iter().all(|cause| cause.subject != subject) {
            causes.push(cause(subject, finding));
        }
    }
    causes.extend(status.verdict().lapses.into_iter().map(|lapse| Cause {
        subject: None,
        message: lapse.message,
        since_ms: None,
    }));
    causes
}

/// Finds the node or drive with this id. For a drive whose node is down, returns the node. Returns `None` for a metadata drive,
/// which `status.drives` does not list.
fn find_subject<'a>(status: &'a ClusterStatus, id: &str) -> Option<Subject<'a>> {
    let drive = status.drives.iter().find(|drive| drive.id == id);
    let node_id = drive.map_or(id, |drive| &drive.node);
    let node = status.nodes.iter().find(|node| node.id == node_id && (drive.is_none() || !node.responds()));
    node.map(Subject::Node).or(drive.map(Subject::Drive))
}

fn cause(subject: Option<Subject<'_>>, finding: SafetyFinding) -> Cause<'_> {
    let mut cause = Cause { subject, message: finding.message, since_ms: None };
    match subject {
        Some(Subject::Node(node)) => {
            if finding.kind != FindingKind::NodeDown {
                cause.message = format!("node {} is down", node.name());
            }
            cause.since_ms = node.down_since_ms;
        }
        Some(Subject::Drive(drive)) => {
            if drive.state == DriveState::Lost && finding.kind == FindingKind::DriveFailed {
                let state = if drive.replaced { "replaced" } else { "lost" };
                cause.message =
                    format!("{} is {state}, with {} not rebuilt", drive.label, counted(drive.chunks, "chunk"));
            }
            cause.since_ms = drive.failed_since_ms;
        }
        None => {}
    }
    cause
}
