//! Repair commands and their effect on the repair settings.

use cairn_state_machine::operation::RepairCommand;
use cairn_state_machine::rows::repair::RepairSettingsRow;

use super::*;

fn settings(harness: &Harness) -> RepairSettingsRow {
    RepairSettingsRow::get(&harness.rows, &()).unwrap().unwrap_or_default()
}

#[test]
fn repair_commands_are_independent_and_idempotent() {
    let mut harness = Harness::bootstrapped().0;
    let send = |harness: &mut Harness, command| harness.one(REPAIR, Operation::ControlRepair(command));
    assert_eq!(send(&mut harness, RepairCommand::Pause(true)), Outcome::Done);
    let throttle = RepairCommand::Throttle { bytes_per_second: Some(9), ignore_client_load: false };
    for _ in 0..2 {
        assert_eq!(send(&mut harness, throttle), Outcome::Done);
    }
    let found = settings(&harness);
    assert_eq!((found.paused, found.bytes_per_second, found.rebalance), (true, Some(9), None));
    let zero = RepairCommand::Throttle { bytes_per_second: Some(0), ignore_client_load: false };
    assert!(matches!(rejection(&send(&mut harness, zero)), Some(Rejection::Malformed { .. })));
    assert_eq!(send(&mut harness, RepairCommand::Pause(false)), Outcome::Done);
    assert_eq!(settings(&harness).bytes_per_second, Some(9), "resuming preserves the rate limit");
}

#[test]
fn finishing_rebalance_does_not_cancel_newer_request() {
    let mut harness = Harness::bootstrapped().0;
    let send = |harness: &mut Harness, command| harness.one(REPAIR, Operation::ControlRepair(command));
    send(&mut harness, RepairCommand::Rebalance);
    let first = settings(&harness).rebalance;
    assert!(first.is_some());
    send(&mut harness, RepairCommand::Rebalance);
    assert_eq!(rejection(&send(&mut harness, RepairCommand::StopRebalancing(first))), Some(&Rejection::Conflict));
    let second = settings(&harness).rebalance;
    assert_ne!(second, first);
    assert_eq!(send(&mut harness, RepairCommand::StopRebalancing(second)), Outcome::Done);
    assert_eq!(settings(&harness).rebalance, None);
    assert_eq!(send(&mut harness, RepairCommand::StopRebalancing(None)), Outcome::Done);
}
