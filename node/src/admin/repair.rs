//! Commands for the repair daemon. They are written to the log, where the coordinator sees them within a second.

use cairn_admin_api::Empty;
use cairn_admin_api::api::repair::RepairCommand;
use cairn_metadata::Client;
use cairn_state_machine::Operation;
use cairn_state_machine::operation::RepairOrder;

use super::error::{Result, commit};

pub(super) async fn control(client: Client, command: RepairCommand) -> Result<Empty> {
    let order = match command {
        RepairCommand::Pause => RepairOrder::Pause(true),
        RepairCommand::Resume => RepairOrder::Pause(false),
        RepairCommand::Run => RepairOrder::Run,
        RepairCommand::Throttle { bytes_per_second, automatic } => RepairOrder::Throttle {
            bytes_per_second: bytes_per_second.filter(|&limit| limit > 0),
            regardless: !automatic,
        },
        RepairCommand::StartRebalance => RepairOrder::Rebalance,
        RepairCommand::StopRebalance => RepairOrder::StopRebalancing(None),
    };
    commit(&client, vec![Operation::OrderRepair(order)]).await?;
    Ok(Empty {})
}
