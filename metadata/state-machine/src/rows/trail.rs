//! The audit trail: a record of each change of identities, settings and hardware (ADR 0154).
//!
//! ```text
//! TrailRow            log position -> record
//! TrailIndexRow       (share, log position): the records of one account and topic
//! TrailLedgerRow      share -> the size of its records
//! TrailStartRow       where the oldest record is
//! SecurityEventsRow   copies of the latest records for which an alert is sent
//! ```
//! The proposer of an operation describes it in a [`Note`], and the state machine stores that note if the operation succeeds. The
//! wording is therefore not part of the state machine's frozen behavior.

use std::net::IpAddr;

use cairn_core::request::PrincipalName;
use cairn_core::{BucketId, LogIndex, VersionId, WallTime};
use minicbor::{Decode, Encode};

use crate::key::{KeyPart, struct_key};
use crate::row::{Row, Table, cbor_row};
use crate::rows::clock::StoredDate;
use crate::rows::identity::EntityId;

/// Large enough for the summary of the largest bucket policy.
pub const NOTE_TEXT_BYTES_MAX: usize = 24 * 1024;

/// The limit on the name of an operation and of a bucket in a note.
pub const NOTE_NAME_BYTES_MAX: usize = 64;

/// The size of each share of the default account. Enough for about 100,000 typical records.
pub const DEFAULT_ACCOUNT_SHARE_BYTES: u64 = 32 << 20;

/// The size of each share of any other account.
pub const ACCOUNT_SHARE_BYTES: u64 = 4 << 20;

pub const SECURITY_EVENTS_MAX: usize = 32;

/// The text of a security event is cut at this length, so that several fit in one message.
pub const SECURITY_EVENT_TEXT_BYTES_MAX: usize = 400;

/// The position before every operation.
pub const FIRST_POSITION: VersionId = VersionId { index: LogIndex(0), ordinal: 0 };

/// Applications may often change a bucket's settings or their own keys. Those records have separate shares, so that a flood of them
/// cannot displace the records of administrators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Topic {
    #[n(0)]
    Administration = 0,
    #[n(1)]
    Buckets = 1,
    /// The access keys of users, but not root keys.
    #[n(2)]
    UserKeys = 2,
    /// Replaces the topic of every record that is written while a node is full. Such a node has only its reserve left, and many
    /// changes are still admitted. This share is small, so a flood of them cannot use up the reserve, and drops no earlier record.
    #[n(3)]
    WhileFull = 3,
}

impl Topic {
    pub const ALL: [Self; 4] = [Self::Administration, Self::Buckets, Self::UserKeys, Self::WhileFull];
}

impl KeyPart for Topic {
    fn write_part(&self, out: &mut Vec<u8>) {
        out.push(*self as u8);
    }

    fn read_part(bytes: &mut &[u8]) -> Option<Self> {
        Self::ALL.get(usize::from(u8::read_part(bytes)?)).copied()
    }
}

/// The records that compete for the same space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TrailShare {
    pub account: EntityId,
    pub topic: Topic,
}

struct_key!(TrailShare: account, topic);

impl TrailShare {
    pub fn bytes_max(self) -> u64 {
        let bytes =
            if self.account == EntityId::DEFAULT_ACCOUNT { DEFAULT_ACCOUNT_SHARE_BYTES } else { ACCOUNT_SHARE_BYTES };
        if self.topic == Topic::WhileFull { bytes / 64 } else { bytes }
    }
}

/// What the proposer of a change wants recorded about it. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Note {
    /// The account that owns what is changed. The cluster belongs to the default account.
    #[n(0)]
    pub account: EntityId,
    /// The name of the operation, as in the log.
    #[n(1)]
    pub operation: String,
    /// What is changed, in words.
    #[n(2)]
    pub text: String,
    /// How long the record is kept. Each record has its own period, so a later change of the setting cannot shorten it.
    #[n(3)]
    pub keep_days: u32,
    /// Whether the change can weaken the protection of the cluster, so that an alert is sent.
    #[n(4)]
    pub is_security_event: bool,
    #[n(5)]
    pub bucket: Option<(BucketId, String)>,
    #[n(6)]
    pub topic: Topic,
}

impl Note {
    pub fn share(&self) -> TrailShare {
        TrailShare { account: self.account, topic: self.topic }
    }

    pub fn is_bounded(&self) -> bool {
        self.text.len() <= NOTE_TEXT_BYTES_MAX
            && self.operation.len() <= NOTE_NAME_BYTES_MAX
            && self.bucket.as_ref().is_none_or(|(_, name)| name.len() <= NOTE_NAME_BYTES_MAX)
    }

    /// An upper bound of its encoded size.
    pub fn weight(&self) -> usize {
        48 + self.operation.len() + self.text.len() + self.bucket.as_ref().map_or(0, |(_, name)| name.len())
    }
}

/// Cuts `text` to at most `bytes` bytes, and marks it if something is left out.
pub fn shorten(text: &mut String, bytes: usize) {
    const MARK: &str = "...";
    if text.len() > bytes {
        let mut end = bytes.saturating_sub(MARK.len());
        while !text.is_char_boundary(end) {
            end = end.saturating_sub(1);
        }
        text.truncate(end);
        text.push_str(MARK);
    }
}

/// The key is the position of the operation in the log.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TrailRow {
    #[n(0)]
    pub time: StoredDate,
    #[n(1)]
    pub note: Note,
    /// The access key that signed the request. Empty if it was anonymous, `None` for a change by the server itself.
    #[n(2)]
    pub access_key: Option<String>,
    #[n(3)]
    pub principal: Option<PrincipalName>,
    #[n(4)]
    pub source: Option<IpAddr>,
    /// Set if this row marks a gap: this many records of the share, up to and including this position, were dropped because
    /// it was full. The note of a gap has no operation and no text.
    #[n(5)]
    pub dropped: Option<u64>,
}

impl TrailRow {
    /// What the record and its index row count against its share.
    pub fn bytes(&self) -> u64 {
        self.weight() as u64
    }
}

impl Row for TrailRow {
    const TABLE: Table = Table::Trail;
    type Key = VersionId;

    fn weight(&self) -> usize {
        let key = self.access_key.as_ref().map_or(0, String::len);
        96 + self.note.weight() + key + self.principal.as_ref().map_or(0, PrincipalName::weight)
    }

    cbor_row!();
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct TrailIndexRow;

impl TrailIndexRow {
    /// The common prefix of the keys of a share.
    pub fn prefix(share: TrailShare) -> Vec<u8> {
        let mut prefix = vec![Table::TrailIndex as u8];
        share.write_part(&mut prefix);
        prefix
    }
}

impl Row for TrailIndexRow {
    const TABLE: Table = Table::TrailIndex;
    type Key = (TrailShare, VersionId);

    cbor_row!();
}

/// Exists while the share has a record, even if its account was deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct TrailLedgerRow {
    #[n(0)]
    pub bytes: u64,
    /// The share has no record before this position. Scans begin here, to skip the tombstones of removed records.
    #[n(1)]
    pub start: VersionId,
    /// When a gap in the share last became a security event.
    #[n(2)]
    pub gap_reported: Option<WallTime>,
}

impl Row for TrailLedgerRow {
    const TABLE: Table = Table::TrailLedger;
    type Key = TrailShare;

    cbor_row!();
}

/// Like [`TrailLedgerRow::start`], for all shares. Absent until a record has been removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct TrailStartRow {
    #[n(0)]
    pub start: VersionId,
}

impl Row for TrailStartRow {
    const TABLE: Table = Table::TrailStart;
    type Key = ();

    cbor_row!();
}

/// The queue from which alerts are sent. It has copies of the records, so that filling the trail cannot suppress an alert.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct SecurityEventsRow {
    /// The number of events so far, including those that are no longer in `latest`.
    #[n(0)]
    pub count: u64,
    /// Oldest first; at most [`SECURITY_EVENTS_MAX`].
    #[n(1)]
    pub latest: Vec<TrailRow>,
}

impl Row for SecurityEventsRow {
    const TABLE: Table = Table::SecurityEvents;
    type Key = ();

    fn weight(&self) -> usize {
        32 + self.latest.iter().map(TrailRow::weight).sum::<usize>()
    }

    cbor_row!();
}
