//! Commands for the repair daemon. They are written to the log, where the repair leader sees them within a second.

use cairn_admin_api::Empty;
use cairn_admin_api::api::repair::RepairCommand;
use cairn_metadata::Client;
use cairn_state_machine::{Operation, operation};

use crate::api_error::{Result, commit};

pub(super) async fn control(client: Client, command: RepairCommand) -> Result<Empty> {
    let command = match command {
        RepairCommand::Pause => operation::RepairCommand::Pause(true),
        RepairCommand::Resume => operation::RepairCommand::Pause(false),
        RepairCommand::Run => operation::RepairCommand::Run,
        RepairCommand::Throttle { bytes_per_second, automatic } => operation::RepairCommand::Throttle {
            bytes_per_second: bytes_per_second.filter(|&limit| limit > 0),
            ignore_client_load: !automatic,
        },
        RepairCommand::StartRebalance => operation::RepairCommand::Rebalance,
        RepairCommand::StopRebalance => operation::RepairCommand::StopRebalancing(None),
    };
    commit(&client, vec![Operation::ControlRepair(command)]).await?;
    Ok(Empty {})
}
