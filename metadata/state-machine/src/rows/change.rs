//! The change feed: one row for each change of a key, written by the operation that makes the change (invariant 24).
//!
//! History also uses the change rows as its time index and its expiry queue. They hold no reference to content.

use cairn_core::request::PrincipalName;
use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId, WallTime};
use minicbor::{Decode, Encode};

use crate::row::{Row, Table, cbor_row};
use crate::rows::clock::StoredDate;
use crate::rows::foreign_id::{ForeignId, format_version_id};
use crate::rows::history::PastId;
use crate::rows::limit::HistoryPayers;
use crate::rows::object::{Etag, ObjectRow};
use crate::rows::replication::Stamp;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Event {
    #[n(0)]
    Put,
    /// A version that shares the content of another: a copy, a rename or a restore.
    #[n(1)]
    Copy,
    #[n(2)]
    CompleteUpload,
    /// A version or a delete marker was removed.
    #[n(3)]
    Delete,
    /// A delete marker was added.
    #[n(4)]
    DeleteMarker,
    #[n(5)]
    Tags,
    #[n(6)]
    Acl,
    #[n(7)]
    Retention,
    #[n(8)]
    LegalHold,
    #[n(9)]
    TagsRemoved,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct VersionSummary {
    #[n(0)]
    pub version: VersionId,
    #[n(1)]
    pub null: bool,
    /// `None` for a delete marker.
    #[n(2)]
    pub size: Option<u64>,
    /// `None` also for an encrypted object, whose ETag cannot be derived without its data key.
    #[n(3)]
    pub etag: Option<Etag>,
    #[n(4)]
    pub foreign_id: Option<ForeignId>,
}

impl VersionSummary {
    pub fn of(row: &ObjectRow) -> Self {
        let attributes = row.object().map(|(attributes, _)| attributes);
        let etag = attributes.filter(|it| it.encryption.is_none()).map(|it| it.etag);
        let size = attributes.map(|it| it.size);
        Self { version: row.version, null: row.null, size, etag, foreign_id: row.foreign_id.clone() }
    }

    /// The version id that clients see.
    pub fn id(&self) -> String {
        format_version_id(self.version, self.null, self.foreign_id.as_ref())
    }
}

/// The object that a listing shows for the key after the change.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Current {
    #[n(0)]
    Absent,
    #[n(1)]
    Subject,
    #[n(2)]
    Other(#[n(0)] VersionSummary),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ChangeRow {
    #[n(0)]
    pub time: StoredDate,
    #[n(1)]
    pub event: Event,
    #[n(2)]
    pub key: ObjectKey,
    /// The version that was added, changed or removed.
    #[n(3)]
    pub subject: VersionSummary,
    #[n(4)]
    pub current: Current,
    /// The past rows that the change made; at most two. They may have been released since.
    #[n(5)]
    pub past: Vec<PastId>,
    #[n(6)]
    pub by_rewind: bool,
    /// The access key that signed the request. Empty if it was anonymous, `None` for lifecycle rules and rewinds.
    #[n(7)]
    pub author: Option<String>,
    /// The ordinal of the `Atomic` operation in the same entry whose member made the change.
    #[n(8)]
    pub group: Option<u16>,
    /// The stamp that another site sent with the change.
    #[n(9)]
    pub replica: Option<Stamp>,
    /// Set if a migration made the change.
    #[n(10)]
    pub imported: Option<bool>,
    #[n(11)]
    pub payers: Option<HistoryPayers>,
    /// The time in the key's stamp after a local change, if it is later than `time`. It is stored here because the key's own row
    /// may be gone by the time the change is replicated.
    #[n(12)]
    pub stamp_time: Option<WallTime>,
    /// If the change came from another site, the index at which its round began.
    #[n(13)]
    pub round: Option<LogIndex>,
    /// The owner of the key in `author`, from version 13.
    #[n(14)]
    pub principal: Option<PrincipalName>,
    /// The term in which this site, as the primary of a pair, made the change. It is omitted in the first term. From version 13.
    #[n(15)]
    pub term: Option<u64>,
}

impl ChangeRow {
    /// Whether a lifecycle rule made this delete. No flag records that, so it is inferred by excluding all other sources.
    pub fn by_lifecycle(&self) -> bool {
        let is_internal = self.author.is_none() && !self.by_rewind && self.imported.is_none() && self.round.is_none();
        is_internal && matches!(self.event, Event::Delete | Event::DeleteMarker)
    }

    pub fn current(&self) -> Option<&VersionSummary> {
        match &self.current {
            Current::Absent => None,
            Current::Subject => Some(&self.subject),
            Current::Other(other) => Some(other),
        }
    }

    /// The position of the change's atomic group. `position` is that of the change itself.
    pub fn group_at(&self, position: VersionId) -> Option<VersionId> {
        self.group.map(|ordinal| VersionId { ordinal, ..position })
    }

    /// What the row counts against the history limit and against quotas.
    pub fn bytes(&self) -> u64 {
        self.weight() as u64
    }
}

/// The position after every operation of an entry.
pub fn end_of(index: LogIndex) -> VersionId {
    VersionId { index, ordinal: u16::MAX }
}

impl ChangeRow {
    /// The smallest row key after the change at `position`.
    pub fn key_after(bucket: BucketId, position: VersionId) -> Vec<u8> {
        let mut key = Self::lookup_key(&(bucket, position));
        key.push(0);
        key
    }
}

impl Row for ChangeRow {
    const TABLE: Table = Table::Change;
    type Key = (BucketId, VersionId);

    fn weight(&self) -> usize {
        let optional =
            self.author.as_ref().map_or(0, String::len) + self.replica.map_or(0, |_| 24) + self.round.map_or(0, |_| 16);
        let optional =
            optional + self.principal.as_ref().map_or(0, PrincipalName::weight) + self.term.map_or(0, |_| 16);
        let other = if let Current::Other(other) = &self.current { other.foreign_id.as_ref() } else { None };
        let ids = ForeignId::weight(self.subject.foreign_id.as_ref()) + ForeignId::weight(other);
        128 + 28 * self.past.len() + self.key.as_str().len() + optional + ids + HistoryPayers::weight(self.payers)
    }

    cbor_row!();
}
