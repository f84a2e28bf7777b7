//! Says in one sentence whether the data is safe.

use cairn_core::Geometry;

use crate::api::drive::{Drive, DriveState};
use crate::api::status::ClusterStatus;
use crate::format::counted;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    Safe,
    /// The redundancy is not known yet, and nothing is known to be wrong.
    Checking,
    Warning,
    Critical,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Safety {
    pub level: Level,
    pub sentence: String,
}

impl Safety {
    pub fn of(status: &ClusterStatus) -> Self {
        let (level, sentence) = redundancy(status);
        let capacity = &status.capacity;
        let (level, suffix) = match level {
            _ if capacity.data_refused || !capacity.full_nodes.is_empty() => {
                (Level::Critical, ". Storage is full, and new data is refused")
            }
            Level::Safe | Level::Checking if capacity.is_full() => (Level::Warning, ". A drive is full"),
            Level::Safe if status.nodes.iter().any(|node| !node.is_alive()) => (Level::Warning, ". A node is down"),
            _ => (level, ""),
        };
        Self { level, sentence: sentence + suffix }
    }
}

/// How many drive failures the STANDARD storage class tolerates.
pub fn standard_tolerance(status: &ClusterStatus) -> Option<u8> {
    status.standard.parse::<Geometry>().ok()?.tolerance().try_into().ok()
}

/// How many more drives can fail without loss of data, if that is known. Without any stripe, this is what the first one will get.
pub fn data_margin(status: &ClusterStatus) -> Option<u8> {
    match status.data.survives_drives? {
        u8::MAX => standard_tolerance(status),
        margin => {
            // With inline objects, `margin` is limited by the metadata, which has already counted the failures.
            let stripes = status.data.stripes_by_margin.keys().next().copied().unwrap_or(margin);
            Some(margin.min(stripes.saturating_sub(uncounted_failures(status))))
        }
    }
}

/// The failed drives whose chunks the last scan still found: it ran before the failure, or read them through files that are open.
fn uncounted_failures(ClusterStatus { data, drives, .. }: &ClusterStatus) -> u8 {
    let has_failed =
        |drive: &&Drive| drive.state == DriveState::Lost || (drive.problem.is_some() && !drive.out_of_space);
    let failed = drives.iter().filter(has_failed).filter(|drive| drive.chunks > 0);
    let on_lost_drives = drives.iter().filter(|drive| drive.state == DriveState::Lost).map(|drive| drive.chunks).sum();
    let uncounted = match data.chunks_missing + data.chunks_unreachable {
        0 => failed.count(),
        // The scan has counted only drives that are lost.
        counted if counted <= on_lost_drives => failed.filter(|drive| drive.state != DriveState::Lost).count(),
        _ => 0,
    };
    uncounted.try_into().unwrap_or(u8::MAX)
}

fn redundancy(status: &ClusterStatus) -> (Level, String) {
    let data = &status.data;
    let margin = data_margin(status).map(|margin| margin.min(status.metadata.survives_drives));
    let has_failure = status.nodes.iter().any(|node| !node.is_alive())
        || status.drives.iter().any(|drive| drive.problem.is_some())
        || status.reasons.len() > usize::from(data.as_of_index.is_none());
    let subject = if status.stored.versions == 0 { "Your data will be safe" } else { "Your data is safe" };
    let (level, sentence) = match (status.fully_redundant, margin) {
        _ if data.stripes_lost > 0 => (Level::Critical, "Some of your data is lost"),
        _ if data.stripes_unreachable > 0 => (Level::Critical, "Some of your data cannot be read until drives return"),
        _ if data.survives_drives.is_some_and(|margin| uncounted_failures(status) > margin) => {
            (Level::Critical, "More drives have failed than your data tolerates: some of it may be lost")
        }
        (_, None) if has_failure => {
            (Level::Warning, "The cluster needs attention, and its redundancy is not known yet")
        }
        (_, None) => (Level::Checking, "The redundancy of your data is being checked"),
        (true, Some(0)) => (Level::Warning, "Your data has no redundancy: one drive failure can lose it"),
        (true, Some(1)) => return (Level::Safe, format!("{subject}: any one drive can fail without loss")),
        (true, Some(drives)) => return (Level::Safe, format!("{subject}: any {drives} drives can fail without loss")),
        (false, Some(0)) => (Level::Critical, "Your data is at risk: one more drive failure can lose some of it"),
        // The scan may be older than the latest failure.
        (false, Some(drives)) if data.stripes_degraded > 0 => {
            let drives = counted(drives, "more drive");
            return (
                Level::Warning,
                format!("Redundancy is reduced: at the last check, {drives} could fail without loss"),
            );
        }
        (false, Some(_)) => (Level::Warning, "The cluster needs attention: your data may not be fully redundant"),
    };
    (level, sentence.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn safety(change: impl FnOnce(&mut ClusterStatus)) -> Safety {
        let mut status = ClusterStatus { standard: "4+2".into(), ..ClusterStatus::default() };
        (status.data.survives_drives, status.data.as_of_index) = (Some(2), Some(1));
        (status.metadata.survives_drives, status.stored.versions) = (2, 1);
        change(&mut status);
        status.fully_redundant = status.reasons.is_empty();
        Safety::of(&status)
    }

    #[test]
    fn margin_is_the_lower_of_data_and_metadata() {
        assert_eq!(safety(|_| {}).sentence, "Your data is safe: any 2 drives can fail without loss");
        assert!(safety(|status| status.metadata.survives_drives = 1).sentence.contains("any one drive"));
        assert!(safety(|status| status.data.survives_drives = Some(u8::MAX)).sentence.contains("any 2 drives"));
    }

    #[test]
    fn failures_that_the_scan_has_not_seen_reduce_the_margin() {
        let after = |failures| {
            safety(|status| {
                let failed = Drive { problem: Some("missing".into()), chunks: 1, ..Drive::default() };
                (status.drives, status.reasons) = (vec![failed; failures], vec!["a drive failed".into()]);
            })
        };
        assert_eq!([1, 2, 3].map(|failures| after(failures).level), [Level::Warning, Level::Critical, Level::Critical]);
        assert!(after(2).sentence.contains("one more drive failure") && after(3).sentence.contains("may be lost"));
    }

    #[test]
    fn failures_beside_a_lost_drive_reduce_the_margin() {
        let failed = Drive { problem: Some("missing".into()), chunks: 5, ..Drive::default() };
        let drives = vec![Drive { state: DriveState::Lost, ..failed.clone() }, failed];
        let mut status = ClusterStatus { drives, ..ClusterStatus::default() };
        (status.data.survives_drives, status.data.chunks_missing) = (Some(2), 5);
        assert_eq!(data_margin(&status), Some(1));
        (status.data.survives_drives, status.data.chunks_unreachable) = (Some(1), 5);
        assert_eq!(data_margin(&status), Some(1));
    }

    #[test]
    fn drive_that_was_just_replaced_reduces_the_margin() {
        let drives = vec![Drive { state: DriveState::Lost, chunks: 5, ..Drive::default() }];
        let mut status = ClusterStatus { drives, ..ClusterStatus::default() };
        status.data.survives_drives = Some(2);
        assert_eq!(data_margin(&status), Some(1));
    }

    #[test]
    fn data_is_not_called_safe_unless_it_is_known_to_be() {
        assert_eq!(safety(|status| status.data.survives_drives = None).level, Level::Checking);
        assert_eq!(safety(|status| status.data.survives_drives = Some(0)).level, Level::Warning);
        assert_eq!(safety(|status| status.reasons.push("a drive failed".into())).level, Level::Warning);
        assert_eq!(safety(|status| status.data.stripes_lost = 1).level, Level::Critical);
        assert_eq!(safety(|status| status.data.stripes_unreachable = 1).level, Level::Critical);
        assert_eq!(safety(|status| status.capacity.data_refused = true).level, Level::Critical);
    }
}
