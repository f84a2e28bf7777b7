//! The contents and encoding of one log entry.

use std::net::IpAddr;

use bytes::Bytes;
use cairn_core::request::PrincipalName;
use cairn_core::{SessionId, WallTime};
use minicbor::{Decode, Encode};

use crate::operation::Operation;
use crate::row::{read_cbor, write_cbor};
use crate::rows::trail::Note;

/// The newest state machine version that this release supports.
pub const STATE_MACHINE_VERSION: u8 = RELEASE_0_5_VERSION;
/// The oldest state machine version that this release can apply (ADR 0140).
pub const STATE_MACHINE_VERSION_MIN: u8 = RELEASE_0_3_VERSION;
/// The state machine version of release 0.5.0, which is not released yet.
pub const RELEASE_0_5_VERSION: u8 = 14;
/// The state machine version of release 0.4.0. It is frozen: a change of behavior or format needs a new version.
pub const RELEASE_0_4_VERSION: u8 = 13;
/// The state machine version of release 0.3.0.
pub const RELEASE_0_3_VERSION: u8 = 12;

/// Large enough for a DeleteObjects request plus the stripe operations around it.
pub const PROPOSAL_OPERATIONS_MAX: usize = 4096;

/// Version and bucket ids contain the operation's 16-bit ordinal within its entry.
pub const ENTRY_OPERATIONS_MAX: usize = 65_536;

/// The payload of one log entry.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Batch {
    /// The state machine version that must apply this entry. An unsupported version stops the node.
    #[n(0)]
    pub machine_version: u8,
    /// The leader's wall clock when it created the batch.
    #[n(1)]
    pub time: WallTime,
    #[n(2)]
    pub proposals: Vec<Proposal>,
    /// A quorum-confirmed lower bound of the time, by which object locks expire. Never later than `time`; `None` if
    /// equal to it.
    #[n(3)]
    pub confirmed_time: Option<WallTime>,
}

/// One request of one session. Its operations are applied in order.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Proposal {
    /// Identifies the request so that retries are deduplicated. `None` is allowed only for idempotent operations
    /// ([`Operation::needs_no_session`]), which may be proposed before a session exists.
    #[n(0)]
    pub request: Option<RequestId>,
    #[n(1)]
    pub operations: Vec<Operation>,
    /// The clients on whose behalf the operations were proposed. Recorded for auditing and in the change feed.
    #[n(2)]
    pub authors: Option<Vec<Author>>,
}

/// Large enough for any access key id.
pub const AUTHOR_BYTES_MAX: usize = 128;

/// The client that requested some consecutive operations of a proposal.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Author {
    /// The position of this author's first operation. Its operations end where the next author's begin.
    #[n(0)]
    pub first: u16,
    /// The access key that signed the request. Empty for an anonymous request, `None` for an internal operation.
    #[n(1)]
    pub key: Option<String>,
    /// The owner of that key. This field and the following ones are written only from version 13.
    #[n(2)]
    pub principal: Option<PrincipalName>,
    /// The address of the client.
    #[n(3)]
    pub source: Option<IpAddr>,
    /// The record for the audit trail.
    #[n(4)]
    pub note: Option<Box<Note>>,
}

impl Author {
    /// An author with only the fields that every version has.
    pub fn new(first: u16, key: Option<String>) -> Self {
        Self { first, key, principal: None, source: None, note: None }
    }

    pub fn is_bounded(&self) -> bool {
        self.key.as_ref().is_none_or(|key| key.len() <= AUTHOR_BYTES_MAX)
            && self.principal.as_ref().is_none_or(PrincipalName::is_bounded)
            && self.note.as_ref().is_none_or(|note| note.is_bounded())
    }

    /// An upper bound of its encoded size.
    pub fn weight(&self) -> usize {
        8 + self.key.as_ref().map_or(0, String::len)
            + self.principal.as_ref().map_or(1, PrincipalName::weight)
            + self.source.map_or(1, |_| 20)
            + self.note.as_ref().map_or(0, |note| note.weight())
    }

    pub fn is_valid_list(authors: &[Self], operations: usize) -> bool {
        let ascending = authors.windows(2).all(|pair| pair[0].first < pair[1].first);
        let within = authors.iter().all(|author| usize::from(author.first) < operations);
        !authors.is_empty() && ascending && within && authors.iter().all(Self::is_bounded)
    }
}

impl Proposal {
    /// The access key on whose behalf the operation at this position was proposed.
    pub fn author(&self, operation: usize) -> Option<&str> {
        self.author_at(operation)?.key.as_deref()
    }

    pub fn author_at(&self, operation: usize) -> Option<&Author> {
        let authors = self.authors.as_deref().unwrap_or_default();
        let begun = authors.partition_point(|author| usize::from(author.first) <= operation);
        authors[..begun].last()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RequestId {
    #[n(0)]
    pub session: SessionId,
    /// Increases by one with each request of the session.
    #[n(1)]
    pub number: u64,
    /// The lowest request number that still awaits a response. Lower numbers are no longer applied.
    #[n(2)]
    pub lowest_pending: u64,
}

/// Why an entry cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidBatch {
    /// The log is corrupt, and the node must stop.
    #[error("malformed entry: {0}")]
    Malformed(String),
    /// The entry requires a newer release.
    #[error(
        "entry requires state machine version {found}, but this release supports up to {STATE_MACHINE_VERSION}: \
     upgrade this node"
    )]
    UnsupportedVersion { found: u8 },
}

impl Batch {
    /// The time against which object locks are evaluated.
    pub fn lock_time(&self) -> WallTime {
        self.confirmed_time.map_or(self.time, |confirmed_time| confirmed_time.min(self.time))
    }

    /// Encodes the batch as CBOR (`docs/formats/operations.md`). The first field, the state machine version, also
    /// versions the format.
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(256);
        write_cbor(self, &mut bytes);
        Bytes::from(bytes)
    }

    /// Decodes a batch. The version is checked first, because a newer entry may contain unknown operations.
    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidBatch> {
        let mut peek = minicbor::Decoder::new(bytes);
        let machine_version =
            peek.array().and_then(|_| peek.u8()).map_err(|e| InvalidBatch::Malformed(e.to_string()))?;
        if machine_version > STATE_MACHINE_VERSION {
            return Err(InvalidBatch::UnsupportedVersion { found: machine_version });
        }
        read_cbor(bytes).map_err(InvalidBatch::Malformed)
    }
}
