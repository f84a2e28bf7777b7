//! Describes the drives of storage classes, for `cairn status`, `cairn profile` and the console.

use crate::api::drive::{Drive, DriveState};
use crate::api::problem::{Problem, ProblemKind, Severity};
use crate::api::profile::ClassUsage;
use crate::api::status::ClusterStatus;
use crate::format::advice::drive_argument;
use crate::format::{counted, counted_phrase};

/// Advice for re-encoding stripes according to their profiles. It tells the operator to do so for every bucket, because a
/// stripe's row does not say which buckets use it.
pub const APPLY_PROFILES: &str =
    "`cairn profile apply BUCKET CLASS` (BUCKET is each one in `cairn bucket ls`, and CLASS is its storage class)";

/// For example, `6 hdd`.
pub fn drives(usage: &ClassUsage) -> String {
    usage.drive_class.as_ref().map_or_else(|| "all".to_owned(), |class| format!("{} {class}", usage.drives))
}

fn note(message: String, next: String) -> Problem {
    Problem::new(ProblemKind::DriveClassUnusable, Severity::Note, message, next)
}

/// What is wrong with the drive class of a storage class.
pub fn problem(class: &str, usage: &ClassUsage) -> Option<Problem> {
    let drive_class = usage.drive_class.as_ref()?;
    let message = if usage.lacks_drives {
        let drives = counted(usage.drives, "active drive");
        format!(
            "drive class {drive_class} has {drives}: too few for the parity of {class}, or on too few nodes or zones. New {class} \
             data goes to all drives, and transitions to it wait"
        )
    } else if usage.full {
        format!("drive class {drive_class} is full: new {class} data is refused with 507, and transitions to it wait")
    } else {
        return None;
    };
    let next = format!(
        "Add drives with `cairn drive set-class {drive_class} DRIVE` (DRIVE is your choice from `cairn drive ls`), and run `cairn rebalance apply`."
    );
    Some(note(message, next).about(class))
}

pub fn problems(status: &ClusterStatus) -> Vec<Problem> {
    let mut problems: Vec<Problem> = status.classes.iter().filter_map(|(class, usage)| problem(class, usage)).collect();
    if status.data.stripes_misplaced > 0 && !status.repair.rebalancing {
        let stripes = counted_phrase(status.data.stripes_misplaced, "stripe has", "stripes have");
        problems.push(note(
            format!("{stripes} chunks outside the drive class of the profile"),
            format!(
                "`cairn rebalance apply` moves them, or, if they have more parity than the profile, {APPLY_PROFILES}."
            ),
        ));
    }
    let is_used =
        |drive: &&Drive| status.classes.values().any(|it| it.drive_class.is_none() || it.drive_class == drive.class);
    let unused: Vec<_> =
        status.drives.iter().filter(|drive| drive.state == DriveState::Active && !is_used(drive)).collect();
    if let Some(first) = unused.first()
        && let Some(class) = status.classes.values().find_map(|usage| usage.drive_class.as_ref())
    {
        let drives = counted_phrase(unused.len() as u64, "drive is", "drives are");
        let drive = drive_argument(status, first);
        problems.push(note(
            format!("{drives} in no profile's drive class, such as {}", first.label),
            format!("Assign one, for example with `cairn drive set-class {class} {drive}`, or see `cairn profile add --help`."),
        ));
    }
    problems
}
