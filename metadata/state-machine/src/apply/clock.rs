//! Records and reads the corrections of the log's dates.

use std::rc::Rc;

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::outcome::Outcome;
use crate::rows::clock::{ClockRow, SHIFTS_MAX, TimeChange};

pub(crate) fn correct(rows: &mut Transaction<'_>, context: &Context<'_>, change: &TimeChange) -> Result<Outcome, Stop> {
    if change.shifts.len() > SHIFTS_MAX {
        return Err(malformed("too many corrections of the time"));
    }
    let mut row = Rc::unwrap_or_clone(read(rows)?);
    row.record(context.index, context.time, change);
    rows.put(&(), row).map(|()| Outcome::Done)
}

pub(crate) fn read(rows: &mut Transaction<'_>) -> Result<Rc<ClockRow>, Stop> {
    Ok(rows.get(&())?.unwrap_or_default())
}
