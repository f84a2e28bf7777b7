//! Stores an operator's repair command in the repair settings row.

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::operation::RepairCommand;
use crate::outcome::{Outcome, Rejection};
use crate::rows::repair::RepairSettingsRow;

pub(crate) fn apply_command(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    command: RepairCommand,
) -> Result<Outcome, Stop> {
    let mut settings = rows.get::<RepairSettingsRow>(&())?.map_or_else(RepairSettingsRow::default, |row| *row);
    match command {
        RepairCommand::Pause(paused) => settings.paused = paused,
        RepairCommand::Throttle { bytes_per_second: Some(0), .. } => {
            return Err(malformed("the rate limit must not be zero; pause repair instead"));
        }
        RepairCommand::Throttle { bytes_per_second, ignore_client_load } => {
            (settings.bytes_per_second, settings.ignore_client_load) = (bytes_per_second, ignore_client_load);
        }
        RepairCommand::Run => settings.scan_requested = Some(context.index),
        RepairCommand::Rebalance => settings.rebalance = Some(context.index),
        RepairCommand::StopRebalancing(requested_at) => {
            if requested_at.is_some() && requested_at != settings.rebalance {
                return Err(Rejection::Conflict.into());
            }
            settings.rebalance = None;
        }
    }
    rows.put(&(), settings)?;
    Ok(Outcome::Done)
}
