//! The listing of the quarantined chunks.
//!
//! A listing carries a token that names each session and its last write. A purge takes that token, so it covers nothing that
//! was found later.

use cairn_admin_api::api::quarantine::{Quarantine, QuarantinedSession};
use cairn_core::WriteId;
use cairn_repair::scan::quarantine::SESSIONS_MAX;
use cairn_repair::status::Redundancy;
use cairn_state_machine::rows::quarantine::QuarantineReason;

pub fn summarize(scan: &Redundancy) -> Quarantine {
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
pub fn parse_token(token: &str) -> Option<Vec<WriteId>> {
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
