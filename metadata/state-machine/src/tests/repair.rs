//! Examples of repair commands, repair settings and the quarantine.

use cairn_core::{LogIndex, SessionId};

use super::{Examples, write};
use crate::operation::{Operation, RepairOrder};
use crate::rows::quarantine::{EndedSessionRow, EndedSessionSlotRow, QuarantineRow};
use crate::rows::repair::RepairWishesRow;

pub(super) fn rows(on: &mut impl Examples) {
    let wishes = RepairWishesRow {
        paused: true,
        bytes_per_second: Some(50 << 20),
        regardless: true,
        rebalance: Some(LogIndex(70)),
        called: Some(LogIndex(71)),
    };
    on.row("repair_settings", &(), wishes);
    on.row("repair_default_settings", &(), RepairWishesRow::default());
    let ended = EndedSessionRow { registered: LogIndex(4), settled_below: 12, unseen_from: 1 << 24 };
    on.row("ended_session", &SessionId(5), ended);
    on.row("ended_session_slot", &7, EndedSessionSlotRow { session: SessionId(5) });
    on.row("quarantine", &(), QuarantineRow { next_slot: 8, rollback_before: LogIndex(70) });
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    let throttle = |bytes_per_second, regardless| RepairOrder::Throttle { bytes_per_second, regardless };
    let orders = [
        ("repair_pause", RepairOrder::Pause(true)),
        ("repair_throttle", throttle(Some(50 << 20), false)),
        ("repair_unbounded", throttle(None, true)),
        ("repair_run", RepairOrder::Run),
        ("rebalance", RepairOrder::Rebalance),
        ("rebalance_stop", RepairOrder::StopRebalancing(None)),
        ("rebalance_done", RepairOrder::StopRebalancing(Some(LogIndex(70)))),
    ];
    let quarantine =
        [("suspect_rollback", Operation::SuspectRollback), ("purge_quarantine", Operation::PurgeQuarantine(write(3)))];
    orders.into_iter().map(|(name, order)| (name, Operation::OrderRepair(order))).chain(quarantine).collect()
}
