//! The encoding of Raft's state in the operation log. Specified in `docs/formats/raft.md`.
//!
//! ```text
//! entry       version (1) | kind (1) | term (8) | index (8) | blank: nothing; batch or membership: CBOR
//! everything else (vote, committed, purged, checkpoint)       version (1) | CBOR with numbered fields
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use cairn_core::{NodeId, WallTime};
use cairn_oplog::LogRecord;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

/// The version that this release writes, and the newest that it reads.
pub const VERSION: u8 = 1;

pub const ENTRY_HEADER_BYTES: usize = 18;

/// Maximum number of voters and learners in a group.
pub(crate) const MEMBERS_MAX: usize = 64;

pub const PURGE_POINTS_MAX: usize = 256;

/// A log record cannot be decoded. Records are never skipped, so the node stops.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// A newer release wrote it: start that release, or a newer one.
    #[error("{what} has format version {found}, but this release reads only up to {VERSION}; start a newer release")]
    Newer { what: &'static str, found: u8 },
    /// The record is invalid although it passed the log's checksums, which indicates a bug.
    #[error("malformed {what}: {reason}")]
    Malformed { what: &'static str, reason: String },
}

fn malformed(what: &'static str, reason: impl ToString) -> FormatError {
    FormatError::Malformed { what, reason: reason.to_string() }
}

/// The term and index of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Position {
    #[cbor(n(0), decode_with = "decode_counter")]
    pub term: u64,
    #[cbor(n(1), decode_with = "decode_counter")]
    pub index: u64,
}

/// The largest term or index that is accepted, because openraft increments them without an overflow check. No real cluster
/// reaches it.
const COUNTER_MAX: u64 = u64::MAX - (1 << 16);

fn decode_counter<C>(decoder: &mut minicbor::Decoder<'_>, _: &mut C) -> Result<u64, minicbor::decode::Error> {
    let counter = Some(decoder.u64()?).filter(|counter| *counter <= COUNTER_MAX);
    counter.ok_or_else(|| minicbor::decode::Error::message("a term or an index is out of range"))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum EntryKind {
    /// A new leader's first entry.
    Blank = 0,
    Batch = 1,
    Membership = 2,
}

/// Returns a buffer with space for the header. Append the payload; the header is filled in when the entry gets its
/// position.
pub fn begin_entry(capacity: usize) -> Vec<u8> {
    let mut frame = Vec::with_capacity(ENTRY_HEADER_BYTES + capacity);
    frame.resize(ENTRY_HEADER_BYTES, 0);
    frame
}

/// Whether an entry already has its header, as replicated entries do.
pub(super) fn has_header(frame: &[u8]) -> bool {
    frame.first() == Some(&VERSION)
}

/// Fills in an entry's header, in place unless the buffer is shared. Does nothing if the header is already correct.
pub fn finish_entry(frame: Bytes, kind: EntryKind, position: Position) -> Bytes {
    assert!(frame.len() >= ENTRY_HEADER_BYTES, "an entry must have space for its header");
    if read_entry_header(&frame).is_ok_and(|found| found == (kind, position)) {
        return frame;
    }
    let mut frame = frame.try_into_mut().unwrap_or_else(|shared| BytesMut::from(&shared[..]));
    let mut head = &mut frame[..ENTRY_HEADER_BYTES];
    head.put_u8(VERSION);
    head.put_u8(kind as u8);
    head.put_u64(position.term);
    head.put_u64(position.index);
    frame.freeze()
}

pub fn read_entry_header(frame: &[u8]) -> Result<(EntryKind, Position), FormatError> {
    let what = "log entry";
    let head = frame.first_chunk::<ENTRY_HEADER_BYTES>().ok_or_else(|| malformed(what, "truncated header"))?;
    let [version, kind, t0, t1, t2, t3, t4, t5, t6, t7, i0, i1, i2, i3, i4, i5, i6, i7] = *head;
    check_version(what, version)?;
    let kind = match kind {
        0 => EntryKind::Blank,
        1 => EntryKind::Batch,
        2 => EntryKind::Membership,
        other => return Err(malformed(what, format!("unknown kind {other}"))),
    };
    let position = Position {
        term: u64::from_be_bytes([t0, t1, t2, t3, t4, t5, t6, t7]),
        index: u64::from_be_bytes([i0, i1, i2, i3, i4, i5, i6, i7]),
    };
    if position.term.max(position.index) > COUNTER_MAX {
        return Err(malformed(what, "its term or index is out of range"));
    }
    if kind == EntryKind::Blank && frame.len() != ENTRY_HEADER_BYTES {
        return Err(malformed(what, "blank entry with a payload"));
    }
    Ok((kind, position))
}

fn check_version(what: &'static str, version: u8) -> Result<(), FormatError> {
    match version {
        VERSION => Ok(()),
        0 => Err(malformed(what, "version 0")),
        found => Err(FormatError::Newer { what, found }),
    }
}

#[derive(Debug)]
pub(crate) enum StoredEntry<'a> {
    Blank,
    Batch(&'a [u8]),
    Membership(MembershipRecord),
}

/// Decodes a stored entry. A batch is left encoded.
pub(crate) fn decode_entry(frame: &[u8]) -> Result<(Position, StoredEntry<'_>), FormatError> {
    let (kind, position) = read_entry_header(frame)?;
    let payload = &frame[ENTRY_HEADER_BYTES..];
    let entry = match kind {
        EntryKind::Blank => StoredEntry::Blank,
        EntryKind::Batch => StoredEntry::Batch(payload),
        EntryKind::Membership => StoredEntry::Membership(MembershipRecord::decode_body(payload)?),
    };
    Ok((position, entry))
}

/// A record stored as a version byte followed by CBOR.
pub trait StoredRecord: Encode<()> + for<'b> Decode<'b, ()> {
    /// The name used in error messages.
    const WHAT: &'static str;

    /// Checks invariants that decoding does not enforce.
    fn validate(&self) -> Result<(), String> {
        Ok(())
    }

    fn to_bytes(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        minicbor::encode(self, &mut bytes).expect("writing to a Vec cannot fail");
        bytes.into()
    }

    /// The inverse of [`Self::to_bytes`]. Rejects newer versions, truncated input and trailing bytes.
    fn from_bytes(bytes: &[u8]) -> Result<Self, FormatError> {
        let (&version, body) = bytes.split_first().ok_or_else(|| malformed(Self::WHAT, "empty"))?;
        check_version(Self::WHAT, version)?;
        Self::decode_body(body)
    }

    /// Decodes the CBOR without a version byte. In an entry the version is in the header.
    fn decode_body(body: &[u8]) -> Result<Self, FormatError> {
        let mut decoder = minicbor::Decoder::new(body);
        let value: Self = decoder.decode().map_err(|error| malformed(Self::WHAT, error))?;
        if decoder.position() != body.len() {
            return Err(malformed(Self::WHAT, "trailing bytes"));
        }
        value.validate().map_err(|reason| malformed(Self::WHAT, reason))?;
        Ok(value)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct StoredVote {
    #[cbor(n(0), decode_with = "decode_counter")]
    pub term: u64,
    #[n(1)]
    pub voted_for: u64,
    /// Whether the candidate is known to have won.
    #[n(2)]
    pub committed: bool,
}

impl StoredRecord for StoredVote {
    const WHAT: &'static str = "vote";
}

/// The last committed or last purged entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct StoredPosition {
    #[n(0)]
    pub(crate) last: Position,
}

impl StoredRecord for StoredPosition {
    const WHAT: &'static str = "log position";
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct MembershipRecord {
    /// One set of voters, or two during joint consensus. A quorum is a majority of each.
    #[n(0)]
    pub voters: Vec<Vec<u64>>,
    /// All members, including learners.
    #[n(1)]
    pub members: Vec<Member>,
}

impl MembershipRecord {
    /// Each member's id, its node, and whether it votes.
    pub(crate) fn to_list(&self) -> Vec<(u64, NodeId, bool)> {
        let votes = |id: u64| self.voters.iter().flatten().any(|voter| *voter == id);
        self.members.iter().map(|member| (member.id, member.node, votes(member.id))).collect()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Member {
    #[n(0)]
    pub id: u64,
    #[n(1)]
    pub node: NodeId,
}

impl StoredRecord for MembershipRecord {
    const WHAT: &'static str = "membership";

    fn validate(&self) -> Result<(), String> {
        if self.voters.len() > 2 || self.members.len() > MEMBERS_MAX {
            return Err(format!("{} sets of voters, {} members", self.voters.len(), self.members.len()));
        }
        if self.voters.iter().any(Vec::is_empty) {
            return Err("a set of voters is empty".into());
        }
        let known = |id: &u64| self.members.iter().any(|member| member.id == *id);
        match self.voters.iter().flatten().find(|id| !known(id)) {
            Some(unknown) => Err(format!("voter {unknown} is not a member")),
            None => Ok(()),
        }
    }
}

/// The position of an earlier flush, up to which the log can be purged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PurgePoint {
    /// The last entry included in that flush.
    #[n(0)]
    pub last: Position,
    /// The date of that entry.
    #[n(1)]
    pub time: WallTime,
    /// Total bytes of entries since the log was created.
    #[n(2)]
    pub log_bytes: u64,
}

/// The state, other than the rows, that a restart needs to resume from a set of runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct AppliedState {
    #[n(0)]
    pub last: Option<Position>,
    #[n(1)]
    pub membership: Option<(Position, MembershipRecord)>,
    /// The state hash: a BLAKE3 chain over the index and effects of every entry. Compared between members, and between
    /// runs of a simulation.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub effects_hash: [u8; 32],
    /// The time of the last batch. Only a correction sets it back.
    #[n(3)]
    pub time: WallTime,
    /// Total bytes of entries since the log was created.
    #[n(4)]
    pub log_bytes: u64,
    /// The highest confirmed time since a retain-until date was last set, if it is before `time`.
    #[n(5)]
    pub confirmed: Option<WallTime>,
    /// The index of the last entry that a backup needs.
    #[n(6)]
    pub last_change: Option<u64>,
    /// The first entry of each of the latest terms, oldest first, so that histories can be compared after the log is purged.
    #[n(10)]
    pub term_starts: Option<Vec<Position>>,
}

impl AppliedState {
    pub(crate) fn confirmed_time(&self) -> WallTime {
        self.confirmed.unwrap_or(self.time)
    }
}

/// A checkpoint: the current set of runs and the applied state at their index.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct CheckpointRecord {
    #[n(0)]
    pub run_set: ByteVec,
    #[n(1)]
    pub applied: AppliedState,
    /// The purge points within the retained log, oldest first.
    #[n(2)]
    pub purge_points: Vec<PurgePoint>,
}

impl StoredRecord for CheckpointRecord {
    const WHAT: &'static str = "mark";

    fn validate(&self) -> Result<(), String> {
        if let Some((_, membership)) = &self.applied.membership {
            membership.validate()?;
        }
        if self.purge_points.len() > PURGE_POINTS_MAX {
            return Err(format!("too many purge points: {}", self.purge_points.len()));
        }
        let ordered = self.purge_points.windows(2).all(|pair| pair[0].last.index < pair[1].last.index);
        if ordered { Ok(()) } else { Err("purge points are out of order".into()) }
    }
}

impl CheckpointRecord {
    /// The records of a new log that begins at this checkpoint, whose only voter is `voter`.
    pub(crate) fn initial_records(&self, voter: u64) -> Vec<LogRecord> {
        let last = self.applied.last.expect("a checkpoint has an index");
        let position = StoredPosition { last }.to_bytes();
        vec![
            LogRecord::Vote { payload: StoredVote { term: last.term, voted_for: voter, committed: false }.to_bytes() },
            LogRecord::Checkpoint { payload: self.to_bytes() },
            LogRecord::Committed { payload: position.clone() },
            LogRecord::Purge { up_to_index: last.index, payload: position },
        ]
    }
}

impl MembershipRecord {
    pub(crate) fn sole_voter(id: u64, node: NodeId) -> Self {
        Self { voters: vec![vec![id]], members: vec![Member { id, node }] }
    }
}
