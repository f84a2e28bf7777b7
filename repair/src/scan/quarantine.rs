//! A summary, by session, of the quarantined chunks that a scan of the drives has found. The state machine decides which
//! chunks are quarantined and refuses to condemn them; see [`cairn_state_machine::rows::quarantine`].

use std::collections::BTreeMap;

use cairn_core::{SessionId, WriteId};
use cairn_metadata::Client;
use cairn_state_machine::rows::quarantine::{QuarantineReason, QuarantineRow, quarantine_reason};
use cairn_state_machine::rows::session::SessionRow;
use cairn_state_machine::{Operation, Outcome, Row, RowError, RowSource};

use crate::error::RepairError;

/// The most sessions in a summary. Omitted sessions appear in a later summary, once the listed ones have been purged.
pub const SESSIONS_MAX: usize = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuarantinedSession {
    /// The strongest reason among its chunks.
    pub reason: QuarantineReason,
    pub chunks: u64,
    pub bytes: u64,
    /// The highest write counter among its chunks.
    pub last_counter: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quarantine {
    /// At most [`SESSIONS_MAX`] sessions.
    pub sessions: BTreeMap<SessionId, QuarantinedSession>,
    /// Whether there may be more: the summary is full, or the scan did not see every chunk.
    pub incomplete: bool,
}

impl Quarantine {
    /// Counts an unreferenced chunk if it is quarantined, and returns whether it is.
    pub fn count(&mut self, rows: &impl RowSource, write: WriteId, bytes: u64) -> Result<bool, RowError> {
        let Some(reason) = quarantine_reason(rows, write)? else { return Ok(false) };
        self.add(write.session, QuarantinedSession { reason, chunks: 1, bytes, last_counter: write.counter });
        Ok(true)
    }

    pub fn merge(&mut self, other: Self) {
        self.incomplete |= other.incomplete;
        for (id, session) in other.sessions {
            self.add(id, session);
        }
    }

    /// If the summary overflows, drops the session with the largest id. A dropped session thus never returns with a partial
    /// count.
    fn add(&mut self, id: SessionId, found: QuarantinedSession) {
        let session = self.sessions.entry(id).or_insert(QuarantinedSession { chunks: 0, bytes: 0, ..found });
        session.reason = session.reason.max(found.reason);
        session.chunks += found.chunks;
        session.bytes += found.bytes;
        session.last_counter = session.last_counter.max(found.last_counter);
        if self.sessions.len() > SESSIONS_MAX {
            self.sessions.pop_last();
            self.incomplete = true;
        }
    }

    /// Drops the sessions that are not quarantined in `newer`, which was read after the scan. The scan mistakes a session that
    /// was registered while it ran for an unknown one.
    pub fn recheck(&mut self, newer: &impl RowSource) -> Result<(), RowError> {
        for (session, found) in std::mem::take(&mut self.sessions) {
            if quarantine_reason(newer, WriteId { session, counter: found.last_counter })?.is_some() {
                self.sessions.insert(session, found);
            }
        }
        Ok(())
    }

    pub fn chunks(&self) -> u64 {
        self.sessions.values().map(|session| session.chunks).sum()
    }

    /// Rechecks the quarantined chunks of a scan. If they show a metadata rollback that the log does not record yet, records it
    /// and returns `true`. That quarantines more chunks, so the caller must repeat the scan.
    pub(crate) async fn detect_rollback(&mut self, client: &Client) -> Result<bool, RepairError> {
        if self.sessions.is_empty() {
            return Ok(false);
        }
        let view = client.read().await?;
        self.recheck(&view)?;
        let has_evidence = self.sessions.values().any(|session| session.reason != QuarantineReason::NearRollback);
        let recorded = QuarantineRow::get(&view, &())?.unwrap_or_default().rollback_before;
        let own = SessionRow::get(&view, &client.session())?;
        drop(view);
        if !has_evidence || own.is_some_and(|own| own.registered <= recorded) {
            return Ok(false);
        }
        suspect_rollback(client).await?;
        Ok(true)
    }
}

/// Quarantines the last writes of all sessions that are older than the client's.
async fn suspect_rollback(client: &Client) -> Result<(), RepairError> {
    match client.propose(vec![Operation::SuspectRollback]).await?.pop() {
        Some(Outcome::Rejected(rejection)) => Err(RepairError::Rejected(rejection)),
        _ => Ok(()),
    }
}
