//! The state of a pair of sites in words.

use super::duration::elapsed;
use crate::api::problem::{Problem, ProblemKind, Severity};
use crate::api::standby::{StandbyRole, StandbyStatus, UnsentSnapshot};

/// The role and the lag.
pub fn summary(status: &StandbyStatus) -> String {
    let (peer, time) = (&status.peer, elapsed(status.lag_seconds));
    let lag = if status.first_copy {
        format!("has been making its first copy for {time}")
    } else {
        format!("is {time} behind")
    };
    match status.role {
        StandbyRole::Inviting => format!("this site waits for {peer} to follow it"),
        StandbyRole::Primary => format!("this site is the primary; its standby {peer} {lag}"),
        StandbyRole::Stopped => format!("this site has stopped its writes, so that {peer} can become the primary"),
        StandbyRole::Standby => format!("this site is the standby of {peer}, and {lag}"),
        StandbyRole::Candidate => format!("this site is taking over from {peer}"),
        StandbyRole::Fenced => {
            format!("this site is fenced, because {peer} was promoted, or one of the two was rolled back")
        }
        StandbyRole::Unpaired => format!("this site is no longer paired with {peer}"),
    }
}

/// What an operator must do if the site stays in a role in which it neither accepts writes nor follows the primary.
pub fn remedy(role: StandbyRole) -> Option<&'static str> {
    match role {
        StandbyRole::Fenced => Some(
            "Run `cairn standby follow` to make this site the standby. If it should be the primary, run `cairn standby promote --force`.",
        ),
        StandbyRole::Stopped => {
            Some("If the other site is lost and has not become the primary, run `cairn standby promote --force` here.")
        }
        _ => None,
    }
}

/// What blocks the standby or a bucket.
pub fn obstacles(status: &StandbyStatus) -> Vec<String> {
    let mut lines =
        Vec::from_iter(status.problem.iter().map(|problem| format!("the standby cannot follow: {problem}")));
    for name in &status.read_only {
        lines.push(format!("bucket {name} is read-only until its unfinished changes are undone"));
    }
    lines
}

/// How to read the writes that the other site never received.
pub fn unsent_writes(UnsentSnapshot { bucket, deleted, snapshot, alias }: &UnsentSnapshot) -> Problem {
    let removal = match deleted {
        true => format!("cairn bucket purge-history {bucket} --deleted"),
        false => format!("cairn snapshot rm {bucket} {snapshot}"),
    };
    let message = format!("bucket {bucket} may have had writes that the other site never received");
    let next = format!(
        "Read them at this site with `aws s3 ls s3://{alias}`, copy what you need to the primary, and then run `{removal}`."
    );
    Problem::new(ProblemKind::StandbyUnsentWrites, Severity::Note, message, next).about(bucket.as_str())
}

/// The obstacles and the unsent writes, one on each line.
pub fn advice(status: &StandbyStatus) -> Vec<String> {
    let mut lines = obstacles(status);
    lines.extend(status.unsent.iter().map(|unsent| unsent_writes(unsent).to_string()));
    lines
}
