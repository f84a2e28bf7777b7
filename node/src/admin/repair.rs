//! Commands for the repair daemon. They are written to the log, where the coordinator sees them within a second.

use cairn_admin_api::Empty;
use cairn_admin_api::api::repair::RepairCommand;
use cairn_metadata::Client;
use cairn_state_machine::Operation;
use cairn_state_machine::operation::RepairCommand;

use super::error::{Result, commit};

pub(super) async fn control(client: Client, command: RepairCommand) -> Result<Empty> {
    let order = match command {
        RepairCommand::Pause => RepairCommand::Pause(true),
        RepairCommand::Resume => RepairCommand::Pause(false),
        RepairCommand::Run => RepairCommand::Run,
        RepairCommand::Throttle { bytes_per_second, automatic } => RepairCommand::Throttle {
            bytes_per_second: bytes_per_second.filter(|&limit| limit > 0),
            ignore_client_load: !automatic,
        },
        RepairCommand::StartRebalance => RepairCommand::Rebalance,
        RepairCommand::StopRebalance => RepairCommand::StopRebalancing(None),
    };
    commit(&client, vec![Operation::ControlRepair(order)]).await?;
    Ok(Empty {})
}
