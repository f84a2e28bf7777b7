//! Tests of `status`.

pub mod health;
mod jobs;

use std::collections::BTreeMap;

use cairn_core::{Geometry, LogIndex, WallTime};
use cairn_repair::lease::Leadership;
use cairn_repair::status::health::count::HealthReport;
use cairn_repair::status::health::{Health, Unavailable};
use cairn_repair::status::{Redundancy, StatusTracker};

fn count(found: &mut Redundancy, missing: &[u8], unreachable: &[u8]) {
    let geometry = Geometry::standard_for(6);
    found.count(geometry, missing, unreachable, Health::of(geometry, missing, unreachable));
}

#[test]
fn stripes_are_counted_by_remaining_redundancy() {
    let mut found = Redundancy::default();
    for missing in [0, 0, 1, 2, 3] {
        count(&mut found, &[0, 1, 2][..missing], &[]);
    }
    assert_eq!(found.stripes, 5);
    assert_eq!(found.stripes_by_margin, BTreeMap::from([(2, 2), (1, 1), (0, 1)]));
    assert_eq!((found.stripes_degraded, found.stripes_lost, found.positions_missing), (3, 1, 6));
}

#[test]
fn unreachable_positions_are_at_risk_but_not_lost() {
    let mut found = Redundancy::default();
    for (missing, unreachable) in [(0, 1), (1, 1), (1, 2), (0, 6), (3, 1)] {
        let (missing, others) = [0, 1, 2, 3, 4, 5].split_at(missing);
        count(&mut found, missing, &others[..unreachable]);
    }
    assert_eq!(found.stripes_by_margin, BTreeMap::from([(1, 1), (0, 1)]));
    assert_eq!((found.stripes_unreachable, found.stripes_lost, found.stripes_degraded), (2, 1, 5));
    assert_eq!((found.positions_missing, found.positions_unreachable), (5, 11));
}

#[test]
fn findings_are_cleared_when_leadership_is_lost() {
    let status = StatusTracker::default();
    status.set_leadership(Leadership::Leading);
    let mut unavailable = Unavailable::default();
    unavailable.add_unresponsive_drive(cairn_core::DriveId(1), WallTime(5));
    let found = Redundancy { as_of_index: Some(LogIndex(9)), stripes: 3, ..Redundancy::default() };
    status.publish(found.clone(), unavailable);
    status.publish_health_report(HealthReport::default());
    assert_eq!(status.redundancy().degraded_since, Some(WallTime(5)));
    assert!(status.health_report().is_some());
    status.publish(found, Unavailable::default());
    status.publish_health_report(HealthReport::default());
    assert!(status.health_report().is_none(), "a stale count is discarded");
    status.update(|progress| progress.passes += 1);
    status.set_leadership(Leadership::Leading);
    assert_eq!(status.redundancy().stripes, 3);
    status.set_leadership(Leadership::Unknown);
    assert_eq!(status.redundancy(), Redundancy::default());
    assert!(status.unavailable().is_empty());
    assert_eq!(status.progress().passes, 1, "counters are kept");
}
