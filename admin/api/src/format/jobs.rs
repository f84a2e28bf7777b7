//! Describes repair jobs.

use crate::api::repair::{RepairJob, RepairJobKind};
use crate::format::{bytes, counted, duration};

/// The jobs that have work left, except garbage collection, which normally waits for the next checkpoint.
pub fn active(jobs: &[RepairJob]) -> impl Iterator<Item = &RepairJob> {
    jobs.iter().filter(|job| job.chunks_left > 0 && job.kind != RepairJobKind::Collect)
}

pub fn all_blocked(jobs: &[RepairJob]) -> bool {
    active(jobs).next().is_some() && active(jobs).all(|job| job.blocked_by.is_some())
}

/// The name of a job in text output. JSON and metrics use the identifier of the [`RepairJobKind`].
pub fn name(kind: RepairJobKind) -> String {
    match kind {
        RepairJobKind::Collect => "delete garbage".to_owned(),
        RepairJobKind::Recode => "re-encode".to_owned(),
        _ => kind.to_string(),
    }
}

/// For example, `drain: 120 chunks left (1.2 GiB), 80.0 MiB/s, about 15 s`.
pub fn summary(job: &RepairJob) -> String {
    format!("{}: {}", name(job.kind), remaining(job))
}

/// The summary without the name.
pub fn remaining(job: &RepairJob) -> String {
    let unit = match job.kind {
        RepairJobKind::Rebuild | RepairJobKind::Drain | RepairJobKind::Rebalance | RepairJobKind::Collect => "chunk",
        RepairJobKind::Recode | RepairJobKind::Compact => "stripe",
        RepairJobKind::Profile | RepairJobKind::Transition => "object",
        RepairJobKind::Pack => "small object",
    };
    let estimate_text = match (&job.blocked_by, job.bytes_per_second, job.seconds_left) {
        (Some(reason), ..) => format!(", waiting: {reason}"),
        (None, Some(rate), Some(seconds)) => format!(", {}/s, {}", bytes(rate), duration::estimate(seconds)),
        _ => String::new(),
    };
    format!("{} left ({}){estimate_text}", counted(job.chunks_left, unit), bytes(job.bytes_left))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_shows_estimate_or_blocking_reason() {
        let job = RepairJob {
            kind: RepairJobKind::Drain,
            chunks_done: 3,
            bytes_done: 3 << 20,
            chunks_left: 120,
            bytes_left: 120 << 20,
            percent_done: 2,
            bytes_per_second: Some(8 << 20),
            seconds_left: Some(15),
            blocked_by: None,
        };
        assert_eq!(summary(&job), "drain: 120 chunks left (120.0 MiB), 8.0 MiB/s, about 15 s");
        let stalled = RepairJob { bytes_per_second: None, seconds_left: None, ..job.clone() };
        assert_eq!(summary(&stalled), "drain: 120 chunks left (120.0 MiB)");
        let blocked = RepairJob { blocked_by: Some("no drive has space".to_owned()), ..job };
        assert_eq!(summary(&blocked), "drain: 120 chunks left (120.0 MiB), waiting: no drive has space");
        assert!(
            all_blocked(std::slice::from_ref(&blocked))
                && !all_blocked(&[blocked.clone(), stalled])
                && !all_blocked(&[])
        );
        assert_eq!(active(&[RepairJob { chunks_left: 0, ..blocked }]).count(), 0);
    }
}
