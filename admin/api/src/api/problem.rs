//! The list of problems. The responding node makes it; the headline, the exit code, the alerts, the metrics and the console only
//! display it (`docs/design/administration.md#problems`).

mod kind;

use std::cmp::Reverse;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::kind::ProblemKind;
use super::drive::Drive;
use super::node::Node;
use super::status::ClusterStatus;
use super::verdict::SafetyLevel;

/// Something that is wrong, or that an operator should know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// A stable name, such as `drive-nearly-full`, which `cairn explain` accepts. Later releases add names.
    pub name: String,
    /// How urgent it is.
    pub severity: Severity,
    /// The drive, node, target or job that it is about, if it is about one.
    #[serde(default)]
    pub subject: Option<Subject>,
    /// What is wrong, and what follows from it. In a `warning` or a `critical` problem, which alerts send, it quotes no error
    /// message and no object key.
    pub message: String,
    /// What was seen, such as error messages.
    #[serde(default)]
    pub details: Vec<String>,
    /// What to do.
    pub next: String,
    /// When it began, in milliseconds since the Unix epoch; null if no running process saw it begin.
    #[serde(default)]
    pub since_ms: Option<u64>,
}

/// How urgent a problem is. `warning` and `critical` make `cairn status` exit with 3, and send an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// A possible improvement, which only `cairn status --verbose` shows.
    Hint,
    /// A limitation, or a fault that may pass by itself.
    Note,
    /// An operator must act before something worse happens.
    Warning,
    /// Data is lost, one more failure can lose it, or requests fail.
    #[serde(other)]
    Critical,
}

display_as_json!(Severity);

/// What a problem is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Subject {
    /// Its name in messages.
    pub name: String,
    /// The id of a drive or a node, and otherwise the same as `name`.
    pub id: String,
}

impl Severity {
    pub fn needs_attention(self) -> bool {
        self >= Self::Warning
    }

    /// The severity of a problem that causes this level of the verdict.
    pub fn of_level(level: SafetyLevel) -> Self {
        if level.is_healthy() {
            Self::Note
        } else if level < SafetyLevel::AtRisk {
            Self::Warning
        } else {
            Self::Critical
        }
    }
}

impl From<&Drive> for Subject {
    fn from(drive: &Drive) -> Self {
        Self { name: drive.label.clone(), id: drive.id.clone() }
    }
}

impl From<&Node> for Subject {
    fn from(node: &Node) -> Self {
        Self { name: node.name().to_owned(), id: node.id.clone() }
    }
}

impl From<&str> for Subject {
    fn from(name: &str) -> Self {
        Self { name: name.to_owned(), id: name.to_owned() }
    }
}

impl Problem {
    /// `message` is a clause without a period, and `next` consists of whole sentences.
    pub fn new(kind: ProblemKind, severity: Severity, message: impl Into<String>, next: impl Into<String>) -> Self {
        Self {
            name: kind.name().to_owned(),
            severity,
            subject: None,
            message: message.into(),
            details: Vec::new(),
            next: next.into(),
            since_ms: None,
        }
    }

    #[must_use]
    pub fn about(self, subject: impl Into<Subject>) -> Self {
        Self { subject: Some(subject.into()), ..self }
    }

    #[must_use]
    pub fn with_details(mut self, details: impl IntoIterator<Item = String>) -> Self {
        self.details.extend(details);
        self
    }

    /// `None` for a problem that a later release has added.
    pub fn kind(&self) -> Option<ProblemKind> {
        ProblemKind::from_name(&self.name)
    }

    pub fn is(&self, kind: ProblemKind) -> bool {
        self.name == kind.name()
    }

    /// Whether the level of the verdict already accounts for this problem.
    pub fn is_about_redundancy(&self) -> bool {
        self.kind().is_some_and(ProblemKind::is_about_redundancy)
    }
}

/// The whole problem on one line.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if !self.details.is_empty() {
            write!(f, " ({})", self.details.join("; "))?;
        }
        write!(f, ". {}", self.next)
    }
}

impl ClusterStatus {
    /// Ranks the problems and stores them. Also sets the fields that repeat parts of the list for older clients.
    pub fn set_problems(&mut self, mut problems: Vec<Problem>) {
        problems.sort_by_cached_key(|it| (Reverse(it.severity), it.kind().is_none(), it.kind(), it.subject.clone()));
        let is_in_reasons = |problem: &Problem| problem.severity.needs_attention() && problem.is_about_redundancy();
        self.advice = problems.iter().filter(|it| !is_in_reasons(it)).map(Problem::to_string).collect();
        self.verdict.get_or_insert_default().needs_attention = problems.iter().any(|it| it.severity.needs_attention());
        self.problems = Some(problems);
    }

    /// The problems, worst first.
    pub fn problems(&self) -> Vec<Problem> {
        self.problems.clone().unwrap_or_else(|| self.problems_of_earlier_release())
    }

    /// A server of release 0.3.0 sends no list, and it keeps running for a while after its program file has been upgraded.
    fn problems_of_earlier_release(&self) -> Vec<Problem> {
        const NEXT: &str = "For advice, ask a node that runs this release, or use the program of the server's release.";
        let verdict = self.verdict();
        let mut messages = verdict.problems();
        messages.extend(verdict.lapses.iter().map(|lapse| lapse.message.clone()));
        if self.capacity.is_full() {
            messages.push("a drive is full".to_owned());
        }
        let severity = if messages.is_empty() { Severity::Note } else { Severity::Warning };
        messages.extend(verdict.caveats().map(|finding| finding.message.clone()));
        messages.extend(self.advice.iter().cloned());
        let message = "the responding node runs an earlier release, which makes fewer checks";
        vec![Problem::new(ProblemKind::NodeUnchecked, severity, message, NEXT).with_details(messages)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_of_a_later_release_is_kept_and_needs_attention() {
        let json = r#"{"name": "moon-missing", "severity": "cosmic", "message": "m", "next": "n", "phase": 3}"#;
        let known = Problem::new(ProblemKind::SharedDisk, Severity::Note, "shared", "Move it.");
        let mut status = ClusterStatus::default();
        status.set_problems(vec![known, serde_json::from_str(json).unwrap()]);
        assert_eq!(status.problems()[0].name, "moon-missing");
        assert!(status.verdict().needs_attention);
    }
}
