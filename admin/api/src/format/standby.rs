//! The state of a pair of sites in words.

use super::duration::elapsed;
use crate::api::problem::{Problem, ProblemKind, Severity};
use crate::api::standby::{RolledBackSite, StandbyRole, StandbyStatus, UnsentSnapshot};

/// The role and the lag.
pub fn summary(status: &StandbyStatus) -> String {
    let (peer, time) = (&status.peer, elapsed(status.lag_seconds));
    let lag = if status.first_copy {
        format!("has been making its first copy for {time}")
    } else {
        format!("is {time} behind")
    };
    let behind = match status.rolled_back {
        Some(RolledBackSite::This) => {
            Some(format!("this site has gone back to an earlier state, and {peer} has newer data"))
        }
        Some(RolledBackSite::Other) => {
            Some(format!("{peer} has gone back to an earlier state, and this site has newer data"))
        }
        None => None,
    };
    match (status.role, behind) {
        (StandbyRole::Primary, Some(behind)) => return format!("this site is the primary, but {behind}"),
        (StandbyRole::Standby, Some(behind)) => return format!("neither site is the primary, because {behind}"),
        (StandbyRole::Fenced, Some(behind)) => return format!("this site is fenced, because {behind}"),
        _ => {}
    }
    match status.role {
        StandbyRole::Inviting => format!("this site waits for {peer} to follow it"),
        StandbyRole::Primary if status.two_primaries => {
            format!(
                "this site is a primary, and so was {peer} when it last responded; neither copies the other's writes"
            )
        }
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

/// What follows from the age of the permissions at a site that is not the primary.
pub fn old_permissions(status: &StandbyStatus) -> String {
    let age = elapsed(status.permissions_age_seconds);
    format!("the keys and permissions at this site are {age} old, so it still allows what has been revoked since then")
}

/// What an operator must do, if the pair or one of its buckets needs a decision.
pub fn remedy(status: &StandbyStatus) -> Option<String> {
    let text = match (status.role, status.rolled_back) {
        (StandbyRole::Primary, _) if status.two_primaries => {
            "Send clients to only one of the sites. If the other site has ended the pairing, run `cairn standby rm` here. \
             Otherwise, run `cairn status` there to see why it cannot write its log."
        }
        (StandbyRole::Fenced, Some(RolledBackSite::This)) => {
            "Run `cairn standby follow` to make this site the standby."
        }
        (StandbyRole::Fenced | StandbyRole::Standby, Some(RolledBackSite::Other)) => {
            "Run `cairn standby promote --force` here, and then `cairn standby follow` at the other site."
        }
        (StandbyRole::Fenced, None) => {
            "Run `cairn standby follow` to make this site the standby. If it should be the primary, run `cairn standby promote --force`. \
             If the other site has ended the pairing, run `cairn standby rm --force` instead; both sites then accept writes."
        }
        (StandbyRole::Primary | StandbyRole::Standby, Some(RolledBackSite::This)) => {
            "Run `cairn standby promote --force` at the other site, and then `cairn standby follow` here."
        }
        (StandbyRole::Primary, Some(RolledBackSite::Other)) => "Run `cairn standby follow` at the other site.",
        (StandbyRole::Stopped, _) => {
            "If the other site is lost and has not become the primary, run `cairn standby promote --force` here."
        }
        (StandbyRole::Standby | StandbyRole::Candidate, _) => return None,
        _ => {
            let bucket = status.owner_only.first()?;
            return Some(format!(
                "Bucket {bucket} received new access settings before the promotion, but not the objects of that time. Check that its \
                 objects may be shared. Then set its policy again with `aws s3api put-bucket-policy`, or run `aws s3api \
                 delete-bucket-policy --bucket {bucket}` if it should have none."
            ));
        }
    };
    Some(text.to_owned())
}

/// What blocks the standby or a bucket.
pub fn obstacles(status: &StandbyStatus) -> Vec<String> {
    let mut lines =
        Vec::from_iter(status.problem.iter().map(|problem| format!("the standby cannot follow: {problem}")));
    for name in &status.owner_only {
        lines.push(format!(
            "bucket {name} serves only its owner, because its access settings are newer than its objects"
        ));
    }
    for name in &status.read_only {
        lines.push(format!("bucket {name} is read-only until its unfinished changes are undone"));
    }
    lines
}

/// How to read the writes that the other site never received.
pub fn unsent_writes(UnsentSnapshot { bucket, bucket_id, deleted, snapshot, alias }: &UnsentSnapshot) -> Problem {
    let removal = match deleted {
        true => format!(
            "`cairn bucket purge-history {bucket} --deleted --id {bucket_id}`, which gives up all snapshots of the deleted bucket"
        ),
        false => format!("`cairn snapshot rm {bucket} {snapshot}`"),
    };
    let message = if snapshot.starts_with("unsent-arrived-") {
        format!(
            "bucket {bucket} may have received changes just before this site was promoted, which only a snapshot shows"
        )
    } else if snapshot.starts_with("unsent-locked-") {
        format!(
            "the other site has removed versions of bucket {bucket} before the end of their compliance locks, because of a wrong clock \
             or an intruder; a snapshot keeps them until the locks end"
        )
    } else {
        format!("bucket {bucket} may have had writes that the other site never received")
    };
    let next = format!(
        "Read the snapshot of the whole bucket at this site with `aws s3 ls s3://{alias}`, copy what you need to the primary, and then \
         run {removal}."
    );
    Problem::new(ProblemKind::StandbyUnsentWrites, Severity::Note, message, next).about(bucket.as_str())
}

/// The obstacles and the unsent writes, one on each line.
pub fn advice(status: &StandbyStatus) -> Vec<String> {
    let mut lines = obstacles(status);
    lines.extend(status.unsent.iter().map(|unsent| unsent_writes(unsent).to_string()));
    lines
}
