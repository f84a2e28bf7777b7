//! Lists the chunks that a rollback of the metadata may have orphaned, and purges them once an operator confirms.
//!
//! A listing carries a token that names each session and its last write. A purge takes that token, so it covers nothing that
//! was found later.

use std::sync::Arc;

use cairn_admin_api::Empty;
use cairn_admin_api::api::quarantine::{PurgeRequest, Quarantine, QuarantinedSession};
use cairn_core::WriteId;
use cairn_metadata::Client;
use cairn_repair::scan::quarantine::SESSIONS_MAX;
use cairn_repair::status::Redundancy;
use cairn_state_machine::operation::RepairCommand;
use cairn_state_machine::rows::quarantine::QuarantineReason;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::{Operation, Outcome};

use super::error::{Result, conflict, invalid};
use super::status::StatusService;

pub(super) async fn get(status: Arc<StatusService>, _: Empty) -> Result<Quarantine> {
    Ok(status.cluster().await?.quarantine)
}

/// Also starts the reconciliation scan that marks the purged chunks as garbage.
pub(super) async fn purge(client: Client, request: PurgeRequest) -> Result<Empty> {
    let writes =
        parse_token(&request.token).ok_or_else(|| invalid("token: expected the token of a quarantine listing"))?;
    // Adoption and salvage look only at quarantined chunks.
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

pub(super) fn summarize(scan: &Redundancy) -> Quarantine {
    let found = &scan.quarantine.sessions;
    let sessions = found.iter().map(|(id, session)| {
        let reason = match session.reason {
            QuarantineReason::UnknownSession => "unknown-session",
            QuarantineReason::LostRenewal => "lost-renewal",
            QuarantineReason::NearRollback => "near-rollback",
        };
        QuarantinedSession {
            id: id.to_string(),
            reason: reason.to_owned(),
            chunks: session.chunks,
            bytes: session.bytes,
        }
    });
    let writes: Vec<_> =
        found.iter().map(|(&session, found)| WriteId { session, counter: found.last_counter }.to_string()).collect();
    Quarantine {
        chunks: scan.quarantine.chunks(),
        bytes: found.values().map(|session| session.bytes).sum(),
        complete: scan.as_of_index.is_some() && !scan.quarantine.incomplete,
        sessions: sessions.collect(),
        token: writes.join("."),
    }
}

/// The last write of each session that a token names.
fn parse_token(token: &str) -> Option<Vec<WriteId>> {
    let writes: Vec<_> = token.split('.').map(|write| write.parse().ok()).collect::<Option<_>>()?;
    (writes.len() <= SESSIONS_MAX).then_some(writes)
}

#[cfg(test)]
mod tests {
    use cairn_core::SessionId;
    use cairn_state_machine::MapRows;

    use super::*;

    #[test]
    fn token_names_the_last_write_of_each_listed_session() {
        let write = |session, counter| WriteId { session: SessionId(session), counter };
        let mut scan = Redundancy::default();
        for write in [write(1, 300), write(1, 7), write(2, 1 << 40)] {
            scan.quarantine.count(&MapRows::default(), write, 10).unwrap();
        }
        assert_eq!(parse_token(&summarize(&scan).token), Some(vec![write(1, 300), write(2, 1 << 40)]));
        for malformed in ["", "all", "0000000000000001", "0000000000000001-x"] {
            assert_eq!(parse_token(malformed), None);
        }
    }
}
