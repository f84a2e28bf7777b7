//! Orders of an operator, and what is left of them in the rows.

use super::*;
use crate::operation::RepairOrder;
use crate::rows::repair::RepairWishesRow;

fn wishes(lab: &Lab) -> RepairWishesRow {
    RepairWishesRow::get(&lab.rows, &()).unwrap().unwrap_or_default()
}

#[test]
fn each_order_changes_what_it_is_about_and_comes_twice_without_harm() {
    let mut lab = Lab::formed().0;
    let order = |lab: &mut Lab, order| lab.one(REPAIR, Operation::OrderRepair(order));
    assert_eq!(order(&mut lab, RepairOrder::Pause(true)), Outcome::Done);
    let throttle = RepairOrder::Throttle { bytes_per_second: Some(9), regardless: false };
    for _ in 0..2 {
        assert_eq!(order(&mut lab, throttle), Outcome::Done);
    }
    let found = wishes(&lab);
    assert_eq!((found.paused, found.bytes_per_second, found.rebalance), (true, Some(9), None));
    let nothing = RepairOrder::Throttle { bytes_per_second: Some(0), regardless: false };
    assert!(matches!(refusal(&order(&mut lab, nothing)), Some(Refusal::Malformed { .. })));
    assert_eq!(order(&mut lab, RepairOrder::Pause(false)), Outcome::Done);
    assert_eq!(wishes(&lab).bytes_per_second, Some(9), "a pause says nothing of the speed");
}

#[test]
fn who_has_finished_does_not_end_what_was_asked_for_since() {
    let mut lab = Lab::formed().0;
    let order = |lab: &mut Lab, order| lab.one(REPAIR, Operation::OrderRepair(order));
    order(&mut lab, RepairOrder::Rebalance);
    let first = wishes(&lab).rebalance;
    assert!(first.is_some());
    order(&mut lab, RepairOrder::Rebalance);
    assert_eq!(refusal(&order(&mut lab, RepairOrder::StopRebalancing(first))), Some(&Refusal::Changed));
    let second = wishes(&lab).rebalance;
    assert_ne!(second, first);
    assert_eq!(order(&mut lab, RepairOrder::StopRebalancing(second)), Outcome::Done);
    assert_eq!(wishes(&lab).rebalance, None);
    assert_eq!(order(&mut lab, RepairOrder::StopRebalancing(None)), Outcome::Done);
}
