//! Tests of `scan::drive_timers`.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::{DriveId, LogIndex, MonotonicTime, NodeId, WallTime};
use cairn_repair::scan::drive_timers::DriveStateTimers;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};

const DRIVE: DriveId = DriveId(3);

fn row(since: u64, changed: u64) -> DriveRow {
    let (node, state) = (NodeId(1), DriveState::Lost);
    DriveRow {
        node,
        weight: 1,
        state,
        since: LogIndex(since),
        changed: WallTime(changed),
        label: String::new(),
        class: None,
    }
}

fn at(seconds: u64) -> MonotonicTime {
    MonotonicTime(Duration::from_secs(seconds))
}

#[test]
fn future_timestamp_is_capped_at_first_observation() {
    let (mut timers, ahead) = (DriveStateTimers::default(), row(7, 900_000));
    assert_eq!(timers.changed_at(DRIVE, &ahead, WallTime(50_000)), WallTime(900_000), "not observed yet");
    timers.observe(&BTreeMap::from([(DRIVE, ahead.clone())]), at(100));
    assert_eq!(timers.changed_at(DRIVE, &ahead, WallTime(50_000)), WallTime(50_000));
    timers.observe(&BTreeMap::from([(DRIVE, ahead.clone())]), at(108));
    assert_eq!(timers.changed_at(DRIVE, &ahead, WallTime(58_000)), WallTime(50_000));
    let again = row(9, 900_000);
    timers.observe(&BTreeMap::from([(DRIVE, again.clone())]), at(110));
    assert_eq!(timers.changed_at(DRIVE, &again, WallTime(60_000)), WallTime(60_000), "the state changed again");
    assert_eq!(
        timers.changed_at(DRIVE, &ahead, WallTime(60_000)),
        WallTime(900_000),
        "this state is not the one observed"
    );
}

#[test]
fn plausible_timestamp_is_kept() {
    let (mut timers, row) = (DriveStateTimers::default(), row(7, 20_000));
    timers.observe(&BTreeMap::from([(DRIVE, row.clone())]), at(100));
    assert_eq!(timers.changed_at(DRIVE, &row, WallTime(50_000)), WallTime(20_000), "the change predates this daemon");
    timers.observe(&BTreeMap::new(), at(101));
    assert_eq!(timers.changed_at(DRIVE, &row, WallTime(51_000)), WallTime(20_000), "the drive is no longer tracked");
}
