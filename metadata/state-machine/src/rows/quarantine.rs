//! The quarantine: which chunks that no stripe references must be kept until an operator purges them.
//!
//! After a rollback of the metadata, everything written since the rollback point looks orphaned. Such chunks are recognized
//! by their write ids, because the metadata remembers the sessions that ended:
//!
//! ```text
//! counters of an ended session    0 ........ settled_below ........ unseen_from ........
//!                                   orphans    orphans, unless a      written after a renewal that
//!                                              rollback is suspected  the metadata does not have
//! any counter of a session that is neither alive nor ended: written after a registration that the metadata does not have
//! ```

use cairn_core::{LogIndex, SessionId, WriteId};
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::rows::session::SessionRow;
use crate::source::{RowError, RowSource};

/// How many ended sessions are remembered, which takes about 15 MB of rows. Each start of a process uses two sessions. Once a
/// session is forgotten, its orphans are quarantined.
pub const ENDED_SESSIONS_MAX: u32 = 1 << 18;

/// The low bits of a write counter, which count the writes between two renewals.
const COUNTER_SEQUENCE_BITS: u32 = 24;

/// The first write counter that a session may use after it was renewed at `index`. The high bits of a counter thus show the last
/// renewal that its writer had seen. `None` if the distance from `registered` does not fit in those bits.
pub fn first_counter_after_renewal(registered: LogIndex, index: LogIndex) -> Option<u64> {
    let distance = index.0.saturating_sub(registered.0);
    (distance < 1 << (63 - COUNTER_SEQUENCE_BITS)).then_some(distance << COUNTER_SEQUENCE_BITS)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuarantineReason {
    /// The write's session may have been alive at a rollback point, and may have committed the write afterwards.
    NearRollback,
    /// It was written after a renewal of its session that the metadata does not have.
    LostRenewal,
    UnknownSession,
}

/// A session that has ended, or an unknown session whose chunks an operator has purged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct EndedSessionRow {
    /// The index at which it was registered.
    #[n(0)]
    pub registered: LogIndex,
    /// Unreferenced chunks below this counter are never quarantined. It is the session's last write watermark, unless an
    /// operator's purge has raised it.
    #[n(1)]
    pub settled_below: u64,
    /// The session cannot have reached this counter without a renewal that the metadata does not have.
    #[n(2)]
    pub unseen_from: u64,
}

impl Row for EndedSessionRow {
    const TABLE: Table = Table::EndedSession;
    type Key = SessionId;

    cbor_row!();
}

/// One of the [`ENDED_SESSIONS_MAX`] slots of a ring. A session is forgotten when its slot is used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct EndedSessionSlotRow {
    #[n(0)]
    pub session: SessionId,
}

impl Row for EndedSessionSlotRow {
    const TABLE: Table = Table::EndedSessionSlot;
    type Key = u32;

    cbor_row!();
}

/// The state of the quarantine. An absent row means the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct QuarantineRow {
    #[n(0)]
    pub next_slot: u32,
    /// Sessions registered before this index may have been alive at a rollback point.
    #[n(1)]
    pub rollback_before: LogIndex,
}

impl Row for QuarantineRow {
    const TABLE: Table = Table::Quarantine;
    type Key = ();

    cbor_row!();
}

impl QuarantineRow {
    /// Why an unreferenced chunk with this write counter is quarantined, given what is known of its session, which is not
    /// alive. `None` for an ordinary orphan.
    pub(crate) fn reason(&self, session: Option<&EndedSessionRow>, counter: u64) -> Option<QuarantineReason> {
        match session {
            None => Some(QuarantineReason::UnknownSession),
            Some(ended) if counter < ended.settled_below => None,
            Some(ended) if counter >= ended.unseen_from => Some(QuarantineReason::LostRenewal),
            Some(ended) => (ended.registered < self.rollback_before).then_some(QuarantineReason::NearRollback),
        }
    }
}

/// Why an unreferenced chunk of this write is quarantined; `None` if it is not. Take the view `rows` after listing the chunk: in
/// an older view, a newly registered session would look unknown.
pub fn quarantine_reason(
    rows: &(impl RowSource + ?Sized),
    write: WriteId,
) -> Result<Option<QuarantineReason>, RowError> {
    if SessionRow::get(rows, &write.session)?.is_some() {
        return Ok(None);
    }
    let state = QuarantineRow::get(rows, &())?.unwrap_or_default();
    Ok(state.reason(EndedSessionRow::get(rows, &write.session)?.as_ref(), write.counter))
}
