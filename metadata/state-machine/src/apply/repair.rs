//! Stores an operator's repair command in the repair settings row.

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::operation::RepairOrder;
use crate::outcome::{Outcome, Refusal};
use crate::rows::repair::RepairWishesRow;
use crate::source::RowSource;

pub(crate) fn apply_command<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    context: &Context<'_>,
    command: RepairOrder,
) -> Result<Outcome, Stop> {
    let mut wishes = rows.get::<RepairWishesRow>(&())?.map_or_else(RepairWishesRow::default, |row| *row);
    match command {
        RepairOrder::Pause(paused) => wishes.paused = paused,
        RepairOrder::Throttle { bytes_per_second: Some(0), .. } => {
            return Err(malformed("the rate limit must not be zero; pause repair instead"));
        }
        RepairOrder::Throttle { bytes_per_second, regardless } => {
            (wishes.bytes_per_second, wishes.regardless) = (bytes_per_second, regardless);
        }
        RepairOrder::Run => wishes.called = Some(context.index),
        RepairOrder::Rebalance => wishes.rebalance = Some(context.index),
        RepairOrder::StopRebalancing(asked) => {
            if asked.is_some() && asked != wishes.rebalance {
                return Err(Refusal::Changed.into());
            }
            wishes.rebalance = None;
        }
    }
    rows.put(&(), wishes)?;
    Ok(Outcome::Done)
}
