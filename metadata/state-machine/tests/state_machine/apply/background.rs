//! The pauses and cursors of background jobs, and the settings of alerts.

use cairn_state_machine::rows::alert::{ALERT_SETTINGS_BYTES_MAX, AlertSettingsRow};
use cairn_state_machine::rows::background::{JOB_CURSOR_BYTES_MAX, JOBS_MAX, JobCursorRow, PausedJobsRow};
use cairn_state_machine::rows::session::Lease;

use super::*;

fn save(job: &str, bytes: usize) -> Operation {
    Operation::SaveJobCursor(job.into(), vec![7; bytes].into())
}

/// Sets and clears the rows of background jobs and alerts in a copy of `harness`, checking each step. `harness` may be in any
/// state.
pub(super) fn exercise(harness: &Harness) -> Harness {
    let mut harness = harness.clone();
    assert_eq!(harness.one(REPAIR, Operation::TakeLease { lease: Lease::Repair, session: REPAIR }), Outcome::Done);
    assert_eq!(harness.one(GATEWAY, save("job", 1)), Outcome::Rejected(Rejection::LeaseHeld));
    for bytes in [JOB_CURSOR_BYTES_MAX, 1, 0, 0] {
        let is_set = bytes > 0;
        assert_eq!(harness.one(REPAIR, save("job", bytes)), Outcome::Done);
        assert_eq!(harness.get::<JobCursorRow>(&"job".into()).map(|row| row.cursor.len()), is_set.then_some(bytes));
        assert_eq!(harness.one(GATEWAY, Operation::PauseJob("job".into(), is_set)), Outcome::Done);
        assert_eq!(harness.get::<PausedJobsRow>(&()).map(|row| row.names), is_set.then(|| vec!["job".to_owned()]));
    }
    let set_alert = |bytes| {
        Operation::SetAlerts(AlertSettingsRow {
            alerts: [("a".into(), vec![7; bytes].into())].into(),
            ..Default::default()
        })
    };
    assert_ne!(harness.one(GATEWAY, set_alert(ALERT_SETTINGS_BYTES_MAX)), Outcome::Done);
    assert_eq!(harness.one(GATEWAY, set_alert(ALERT_SETTINGS_BYTES_MAX - 100)), Outcome::Done);
    assert_eq!(harness.one(GATEWAY, set_alert(1)), Outcome::Rejected(Rejection::Conflict));
    harness
}

#[test]
fn pauses_and_cursors_are_bounded() {
    let mut harness = exercise(&Harness::bootstrapped().0);
    let mut is_accepted = |operation| harness.one(REPAIR, operation) == Outcome::Done;
    assert!(!is_accepted(save("job", JOB_CURSOR_BYTES_MAX + 1)));
    assert!(!is_accepted(save("", 1)));
    assert!(!is_accepted(Operation::PauseJob("x".repeat(33), true)));
    for number in (0..=JOBS_MAX).chain([0]) {
        assert_eq!(is_accepted(save(&number.to_string(), JOB_CURSOR_BYTES_MAX)), number < JOBS_MAX);
        assert_eq!(is_accepted(Operation::PauseJob(number.to_string(), true)), number < JOBS_MAX);
    }
}
