//! The quarantine in the admin API and the CLI: lists the chunks that a rollback of the metadata may have orphaned, and
//! purges them once an operator confirms.
//!
//! A listing carries a token that names each session and its last write. A purge takes that token, so it covers nothing that
//! was found later.

use bytes::Bytes;
use cairn_core::WriteId;
use cairn_metadata::Client;
use cairn_repair::meter::Redundancy;
use cairn_repair::quarantine::SESSIONS_MAX;
use cairn_state_machine::operation::RepairOrder;
use cairn_state_machine::rows::quarantine::QuarantineReason;
use cairn_state_machine::{Operation, Outcome};
use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::admin::{Admin, json, refusal};

/// `GET` lists the quarantine.
pub const QUARANTINE_PATH: &str = "/.cairn/v1/quarantine";

/// `POST` with the `token` of a listing purges what that listing showed.
pub const PURGE_PATH: &str = "/.cairn/v1/quarantine/purge";

/// The quarantine as the last census found it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quarantine {
    /// The number of quarantined chunks.
    pub chunks: u64,
    /// Their size.
    pub bytes: u64,
    /// Whether a census has finished and has examined every chunk of every drive in use.
    pub complete: bool,
    /// The sessions that wrote them.
    pub sessions: Vec<Session>,
    /// Confirms a purge of these sessions; empty if there are none.
    pub token: String,
}

/// The quarantined chunks of one session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The session's id.
    pub id: String,
    /// `unknown-session`, `lost-renewal` or `near-rollback`.
    pub reason: String,
    /// The number of chunks.
    pub chunks: u64,
    /// Their size.
    pub bytes: u64,
}

impl Quarantine {
    /// From the result of a census.
    pub fn of(census: &Redundancy) -> Self {
        let found = &census.quarantine.sessions;
        let sessions = found.iter().map(|(id, session)| {
            let reason = match session.reason {
                QuarantineReason::UnknownSession => "unknown-session",
                QuarantineReason::LostRenewal => "lost-renewal",
                QuarantineReason::NearRollback => "near-rollback",
            };
            Session { id: id.to_string(), reason: reason.to_owned(), chunks: session.chunks, bytes: session.bytes }
        });
        let writes: Vec<_> = found
            .iter()
            .map(|(&session, found)| WriteId { session, counter: found.last_counter }.to_string())
            .collect();
        Self {
            chunks: census.quarantine.chunks(),
            bytes: found.values().map(|session| session.bytes).sum(),
            complete: census.as_of_index.is_some() && !census.quarantine.incomplete,
            sessions: sessions.collect(),
            token: writes.join("."),
        }
    }

    /// One sentence for `status` and `doctor`; `None` if nothing is quarantined.
    pub fn warning(&self) -> Option<String> {
        (self.chunks > 0).then(|| format!("{}; see `cairn repair quarantine ls`", self.summary()))
    }

    /// The totals as one sentence.
    pub fn summary(&self) -> String {
        let (chunks, bytes) = (self.chunks, crate::format::bytes(self.bytes));
        format!("{chunks} chunks ({bytes}) are quarantined because the metadata may have been rolled back")
    }
}

/// The last write of each session that a token names.
fn parse_token(token: &str) -> Option<Vec<WriteId>> {
    let writes: Vec<_> = token.split('.').map(|write| write.parse().ok()).collect::<Option<_>>()?;
    (writes.len() <= SESSIONS_MAX).then_some(writes)
}

/// Handles `GET quarantine`.
pub async fn list(admin: &Admin) -> (StatusCode, Bytes) {
    match admin.status().await {
        Ok(status) => json(StatusCode::OK, &status.quarantine),
        Err(error) => refusal(StatusCode::SERVICE_UNAVAILABLE, error),
    }
}

/// Handles `POST quarantine/purge`, and starts the census that condemns the chunks.
pub async fn purge(client: &Client, query: &str) -> (StatusCode, Bytes) {
    let token = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "token");
    let Some(writes) = token.and_then(|(_, token)| parse_token(&token)) else {
        return refusal(StatusCode::BAD_REQUEST, "token: expected the token of a quarantine listing".to_owned());
    };
    let purges = writes.iter().copied().map(Operation::PurgeQuarantine);
    let outcomes = match client.propose(purges.chain([Operation::OrderRepair(RepairOrder::Run)]).collect()).await {
        Ok(outcomes) => outcomes,
        Err(error) => return refusal(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    };
    for (write, outcome) in writes.iter().zip(outcomes) {
        if let Outcome::Refused(why) = outcome {
            return refusal(StatusCode::CONFLICT, format!("session {} was not purged: {why}", write.session));
        }
    }
    json(StatusCode::OK, &serde_json::json!({ "done": true }))
}

#[cfg(test)]
mod tests {
    use cairn_core::SessionId;
    use cairn_state_machine::MapRows;

    use super::*;

    #[test]
    fn token_names_the_last_write_of_each_listed_session() {
        let write = |session, counter| WriteId { session: SessionId(session), counter };
        let mut census = Redundancy::default();
        for write in [write(1, 300), write(1, 7), write(2, 1 << 40)] {
            census.quarantine.count(&MapRows::default(), write, 10).unwrap();
        }
        assert_eq!(parse_token(&Quarantine::of(&census).token), Some(vec![write(1, 300), write(2, 1 << 40)]));
        for malformed in ["", "all", "0000000000000001", "0000000000000001-x"] {
            assert_eq!(parse_token(malformed), None);
        }
    }
}
