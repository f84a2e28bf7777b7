//! Version ids that are not log positions (invariant 33).
//!
//! ```text
//! version                              its id                    found through
//! in an ordinary bucket                its position              the id itself
//! imported by a migration              the source's id           a ForeignIdRow
//! written to such a bucket afterwards  IdPrefix and position     the id itself
//! ```
//! The position always determines the order and names the row.

use std::sync::Arc;

use cairn_core::{BucketId, ClusterId, ObjectKey, VersionId};
use minicbor::{Decode, Decoder, Encode, Encoder, decode, encode};

use crate::row::{Row, Table, cbor_row};
use crate::rows::history::NEWEST;
use crate::rows::object::{ObjectRow, POSITION_BYTES};

/// The limit of S3.
pub const FOREIGN_ID_BYTES_MAX: usize = 1024;

/// The length of an id that is made from an [`IdPrefix`].
const UUID_BYTES: usize = 36;

/// The version id that clients see. All responses, events and pages format it with this function.
pub(crate) fn format_version_id(version: VersionId, null: bool, foreign_id: Option<&ForeignId>) -> String {
    match foreign_id {
        Some(id) => id.as_str().to_owned(),
        None if null => "null".to_owned(),
        None => version.to_string(),
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignId(Arc<str>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a version id must have 1 to 1,024 visible ASCII characters")]
pub struct InvalidForeignId;

impl ForeignId {
    /// Also refuses `null`, which names the null version.
    pub fn new(text: &str) -> Result<Self, InvalidForeignId> {
        let is_valid = (1..=FOREIGN_ID_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_graphic())
            && text != "null";
        if is_valid { Ok(Self(text.into())) } else { Err(InvalidForeignId) }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Parses the log position from an id that has the form of [`IdPrefix::id_at`]. Any UUID parses, so the caller must check
    /// that the version at that position really has this id.
    pub fn position(&self) -> Option<VersionId> {
        self.0.get(14..).filter(|_| self.0.len() == UUID_BYTES)?.replace('-', "").parse().ok()
    }

    /// What an optional id adds to the weight of a row.
    pub fn weight(id: Option<&Self>) -> usize {
        id.map_or(0, |id| 8 + id.0.len())
    }

    fn hash(&self) -> u64 {
        first_64_bits(blake3::hash(self.0.as_bytes()))
    }
}

fn first_64_bits(hash: blake3::Hash) -> u64 {
    u64::from_be_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

impl<C> Encode<C> for ForeignId {
    fn encode<W: encode::Write>(&self, encoder: &mut Encoder<W>, _: &mut C) -> Result<(), encode::Error<W::Error>> {
        encoder.str(&self.0)?.ok()
    }
}

impl<C> Decode<'_, C> for ForeignId {
    fn decode(decoder: &mut Decoder<'_>, _: &mut C) -> Result<Self, decode::Error> {
        Self::new(decoder.str()?).map_err(decode::Error::message)
    }
}

/// The first 48 bits of the ids of a bucket's new versions. Without a prefix, a new id could equal an id imported from another
/// cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct IdPrefix(#[n(0)] u64);

impl IdPrefix {
    pub fn new(cluster: ClusterId, migration: VersionId) -> Self {
        Self(first_64_bits(blake3::hash(format!("{cluster}/{migration}").as_bytes())) >> 16)
    }

    /// The prefix and the position in the form of a UUID, which applications written for MinIO may expect.
    pub fn id_at(self, position: VersionId) -> ForeignId {
        let mut text = format!("{:012x}{position}", self.0);
        for at in [20, 16, 12, 8] {
            text.insert(at, '-');
        }
        ForeignId(text.into())
    }

    /// The inverse of [`Self::id_at`].
    pub fn position_of(self, id: &ForeignId) -> Option<VersionId> {
        id.position().filter(|position| self.id_at(*position) == *id)
    }
}

/// The bucket, the object key, a hash of the id, and the version's position.
pub type ForeignIdKey = (BucketId, ObjectKey, (u64, VersionId));

/// An index entry from an id to a version that may have that id. The row exists as long as the version does, or history keeps the
/// version's last row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ForeignIdRow {}

impl ForeignIdRow {
    /// `None` if the version needs no index row, because its log position can be read from its id.
    pub fn key_of(bucket: BucketId, key: &ObjectKey, row: &ObjectRow) -> Option<ForeignIdKey> {
        let id = row.foreign_id.as_ref().filter(|id| id.position() != Some(row.version))?;
        Some((bucket, key.clone(), (id.hash(), row.version)))
    }

    /// The common prefix of the rows for one id. An id has several rows only if its version was removed and imported again, or if
    /// hashes collide.
    pub fn prefix(bucket: BucketId, key: &ObjectKey, id: &ForeignId) -> Vec<u8> {
        let mut prefix = Self::lookup_key(&(bucket, key.clone(), (id.hash(), NEWEST)));
        prefix.truncate(prefix.len().saturating_sub(POSITION_BYTES));
        prefix
    }
}

impl Row for ForeignIdRow {
    const TABLE: Table = Table::ForeignId;
    type Key = ForeignIdKey;

    cbor_row!();
}
