//! The state of a pair of sites in words.

use super::duration::elapsed;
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

/// What blocks the standby or a bucket, and how to read the writes that the other site never received.
pub fn advice(status: &StandbyStatus) -> Vec<String> {
    let mut lines =
        Vec::from_iter(status.problem.iter().map(|problem| format!("the standby cannot follow: {problem}")));
    lines.extend(
        status
            .read_only
            .iter()
            .map(|name| format!("bucket {name} is read-only until its unfinished changes are undone")),
    );
    for UnsentSnapshot { bucket, deleted, snapshot, alias } in &status.unsent {
        let removal = match deleted {
            true => format!("cairn bucket purge-history {bucket} --deleted"),
            false => format!("cairn snapshot rm {bucket} {snapshot}"),
        };
        lines.push(format!(
            "bucket {bucket} may have had writes that the other site never received. Read them at this site with \
             `aws s3 ls s3://{alias}`, copy what you need to the primary, and then run `{removal}`"
        ));
    }
    lines
}
