//! Repair commands and their effect on the repair settings.

use super::*;
use crate::operation::RepairOrder;
use crate::rows::repair::RepairWishesRow;

fn wishes(lab: &Lab) -> RepairWishesRow {
    RepairWishesRow::get(&lab.rows, &()).unwrap().unwrap_or_default()
}

#[test]
fn repair_commands_are_independent_and_idempotent() {
    let mut lab = Lab::formed().0;
    let send = |lab: &mut Lab, command| lab.one(REPAIR, Operation::OrderRepair(command));
    assert_eq!(send(&mut lab, RepairOrder::Pause(true)), Outcome::Done);
    let throttle = RepairOrder::Throttle { bytes_per_second: Some(9), regardless: false };
    for _ in 0..2 {
        assert_eq!(send(&mut lab, throttle), Outcome::Done);
    }
    let found = wishes(&lab);
    assert_eq!((found.paused, found.bytes_per_second, found.rebalance), (true, Some(9), None));
    let nothing = RepairOrder::Throttle { bytes_per_second: Some(0), regardless: false };
    assert!(matches!(refusal(&send(&mut lab, nothing)), Some(Refusal::Malformed { .. })));
    assert_eq!(send(&mut lab, RepairOrder::Pause(false)), Outcome::Done);
    assert_eq!(wishes(&lab).bytes_per_second, Some(9), "resuming preserves the rate limit");
}

#[test]
fn finishing_rebalance_does_not_cancel_newer_request() {
    let mut lab = Lab::formed().0;
    let send = |lab: &mut Lab, command| lab.one(REPAIR, Operation::OrderRepair(command));
    send(&mut lab, RepairOrder::Rebalance);
    let first = wishes(&lab).rebalance;
    assert!(first.is_some());
    send(&mut lab, RepairOrder::Rebalance);
    assert_eq!(refusal(&send(&mut lab, RepairOrder::StopRebalancing(first))), Some(&Refusal::Changed));
    let second = wishes(&lab).rebalance;
    assert_ne!(second, first);
    assert_eq!(send(&mut lab, RepairOrder::StopRebalancing(second)), Outcome::Done);
    assert_eq!(wishes(&lab).rebalance, None);
    assert_eq!(send(&mut lab, RepairOrder::StopRebalancing(None)), Outcome::Done);
}
