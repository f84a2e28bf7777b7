//! Lists the chunks that a rollback of the metadata may have orphaned, and purges them once an operator confirms.

use std::sync::Arc;

use cairn_admin_api::Empty;
use cairn_admin_api::api::quarantine::{PurgeRequest, Quarantine};
use cairn_metadata::Client;
use cairn_state_machine::operation::RepairCommand;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::{Operation, Outcome};

use crate::api_error::{Result, conflict, invalid};
use crate::status::StatusService;
use crate::status::quarantine::parse_token;

pub(super) async fn get(status: Arc<StatusService>, _: Empty) -> Result<Quarantine> {
    Ok(status.cluster().await?.quarantine)
}

/// Also starts the reconciliation scan that marks the purged chunks as garbage.
pub(super) async fn purge(client: Client, request: PurgeRequest) -> Result<Empty> {
    let writes =
        parse_token(&request.token).ok_or_else(|| invalid("token: expected the token of a quarantine listing"))?;
    // A recovery still needs the quarantine, because adoption and salvage look only at quarantined chunks.
    if RecoveryRow::unfinished(&client.read().await?)?.is_some() {
        return Err(conflict("a recovery is unfinished: `cairn recover finish` purges the quarantine"));
    }
    let purges = writes.iter().copied().map(Operation::PurgeQuarantine);
    let outcomes = client.propose(purges.chain([Operation::ControlRepair(RepairCommand::Run)]).collect()).await?;
    for (write, outcome) in writes.iter().zip(outcomes) {
        if let Outcome::Rejected(rejection) = outcome {
            return Err(conflict(format_args!("session {} was not purged: {rejection}", write.session)));
        }
    }
    Ok(Empty {})
}
