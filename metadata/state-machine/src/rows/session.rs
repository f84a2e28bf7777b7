//! Sessions, their request deduplication slots, and leases.

use cairn_core::{LogIndex, NodeId, SessionId};
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::key::Key;
use crate::row::{Row, Table, cbor_row};

/// The size of the deduplication window. A request this far above the lowest pending one must wait.
pub const SESSION_SLOTS: u64 = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum SessionKind {
    #[n(0)]
    Gateway,
    /// Runs repair and garbage collection.
    #[n(1)]
    Repair,
}

/// The ids of repair sessions are at least this, and all others are lower. Only repair sessions write or move backup files,
/// so a recovery finds them by listing this range of chunk names.
pub const REPAIR_SESSION_MIN: SessionId = SessionId(0xFF << 56);

impl SessionKind {
    /// Turns random bits into the id of a session of this kind.
    pub const fn session_id(self, random: u64) -> SessionId {
        match self {
            Self::Gateway => SessionId(random.rem_euclid(REPAIR_SESSION_MIN.0)),
            Self::Repair => SessionId(random | REPAIR_SESSION_MIN.0),
        }
    }
}

/// A live session: one client of the state machine during one run of its process.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct SessionRow {
    #[n(0)]
    pub kind: SessionKind,
    #[n(1)]
    pub node: NodeId,
    #[n(2)]
    pub registered: LogIndex,
    /// The index of the latest renewal. An `EndSession` from another node must carry it, so that a newer renewal prevents the
    /// end.
    #[n(3)]
    pub renewed: LogIndex,
    /// The session will commit no write with a lower counter.
    #[n(4)]
    pub write_watermark: u64,
    /// The session will read no view with a lower index.
    #[n(5)]
    pub read_watermark: LogIndex,
    /// Requests with a lower number are no longer applied.
    #[n(6)]
    pub completed_below: u64,
}

impl Row for SessionRow {
    const TABLE: Table = Table::Session;
    type Key = SessionId;

    cbor_row!();
}

/// The stored outcomes of one request, returned if the request is retried.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SlotRow {
    /// The request number. The slot number is this modulo [`SESSION_SLOTS`].
    #[n(0)]
    pub number: u64,
    /// CBOR-encoded.
    #[n(1)]
    pub outcomes: ByteVec,
}

impl Row for SlotRow {
    const TABLE: Table = Table::Slot;
    type Key = (SessionId, u16);

    fn weight(&self) -> usize {
        24 + self.outcomes.len()
    }

    cbor_row!();
}

/// An exclusive role. It is released when its session ends, never by a timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct LeaseRow {
    #[n(0)]
    pub holder: SessionId,
    #[n(1)]
    pub since: LogIndex,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
#[repr(u8)]
pub enum Lease {
    /// Held by the repair leader, which changes drive states, plans repair and collects garbage.
    #[n(0)]
    Repair = 0,
    /// Held by the daemon that delivers notifications.
    #[n(1)]
    Events = 1,
}

impl Key for Lease {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        [Self::Repair, Self::Events].into_iter().find(|lease| bytes == [*lease as u8])
    }
}

impl Row for LeaseRow {
    const TABLE: Table = Table::Lease;
    type Key = Lease;

    cbor_row!();
}
