//! The format of a group, the unit of group commit.
//!
//! A group is one journal record. It has identical bytes on every drive, so it can be copied unchanged and compared by
//! digest.
//!
//! ```text
//! journal record   name = 'g', epoch, number     header = version, GroupHead (CBOR)     body = concatenated entries
//! ```
//!
//! The journal's checksum covers the header. The header contains one hash per append, which together cover the body.

use core::fmt;

use bytes::Bytes;
use cairn_core::EpochId;
use cairn_journal::RecordName;
use minicbor::{Decode, Encode};

use crate::past::Summary;
use crate::record::RecordHead;

/// The format version that this release writes, and the newest that it can read.
pub const GROUP_VERSION: u8 = 1;

/// The journal's limit for a record header.
pub const GROUP_HEAD_BYTES_MAX: usize = 1 << 20;

/// The most entry data in one group. The journal would allow 64 MiB, but a large group delays the following ones, and this is
/// enough for full throughput.
pub const GROUP_BODY_BYTES_MAX: usize = 16 << 20;

/// The sequence number of a group. It is unique only within an epoch: if recovery discards the last groups, the next epoch reuses
/// their numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Encode, Decode)]
#[cbor(transparent)]
pub struct GroupNumber(#[n(0)] pub u64);

impl GroupNumber {
    /// Precedes the first group.
    pub const ZERO: Self = Self(0);

    /// Cannot overflow in practice: a million groups per second would take half a million years.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Saturates at zero.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl fmt::Display for GroupNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for GroupNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {self}")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupName {
    pub epoch: EpochId,
    pub number: GroupNumber,
}

impl fmt::Display for GroupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.epoch, self.number)
    }
}

impl fmt::Debug for GroupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {self}")
    }
}

/// The name of a record in the log's journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StoredName {
    Epoch(EpochId),
    Group(GroupName),
}

impl StoredName {
    /// Encodes the name as a type letter followed by big-endian ids.
    pub fn encode(self) -> RecordName {
        let mut bytes = Vec::with_capacity(17);
        match self {
            Self::Epoch(epoch) => {
                bytes.push(b'e');
                bytes.extend_from_slice(&epoch.to_bytes());
            }
            Self::Group(name) => {
                bytes.push(b'g');
                bytes.extend_from_slice(&name.epoch.to_bytes());
                bytes.extend_from_slice(&name.number.0.to_be_bytes());
            }
        }
        RecordName::new(&bytes)
    }

    /// Returns `None` for an unknown name.
    pub fn decode(name: &RecordName) -> Option<Self> {
        let (&kind, ids) = name.as_bytes().split_first()?;
        match kind {
            b'e' => Some(Self::Epoch(EpochId::from_bytes(ids.try_into().ok()?))),
            b'g' => {
                let (epoch, number) = ids.split_at_checked(EpochId::BYTES)?;
                Some(Self::Group(GroupName {
                    epoch: EpochId::from_bytes(epoch.try_into().ok()?),
                    number: GroupNumber(u64::from_be_bytes(number.try_into().ok()?)),
                }))
            }
            _ => None,
        }
    }
}

/// A 128-bit BLAKE3 hash of a group's header. It covers the body too, since the header contains the body's hashes.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct GroupDigest(pub [u8; 16]);

impl GroupDigest {
    /// `head` is the encoded header.
    pub fn of(head: &[u8]) -> Self {
        Self(hash128(head))
    }
}

impl fmt::Debug for GroupDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "digest {:032x}", u128::from_be_bytes(self.0))
    }
}

/// BLAKE3 truncated to 128 bits, which is sufficient to detect accidental corruption.
pub(crate) fn hash128(bytes: &[u8]) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(bytes);
    finish128(&hasher)
}

pub(crate) fn finish128(hasher: &blake3::Hasher) -> [u8; 16] {
    let mut hash = [0; 16];
    hash.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    hash
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct GroupHead {
    #[n(0)]
    pub epoch: EpochId,
    #[n(1)]
    pub number: GroupNumber,
    /// The *durable end*: the last group that had been acknowledged when this group was formed.
    #[n(2)]
    pub acknowledged: GroupNumber,
    /// The first group that is still needed once this one is acknowledged. Earlier groups may then be removed.
    ///
    /// It is at most `acknowledged + 1`. If it were higher, recovery could not tell whether the groups between `acknowledged` and
    /// `floor` were purged or lost.
    #[n(3)]
    pub floor: GroupNumber,
    /// The records in order. Entry data is stored in the body.
    #[n(4)]
    pub records: Vec<RecordHead>,
    /// The first group that a start must read if it keeps this one. Like the floor, it is at most `acknowledged + 1`. If it is absent,
    /// the start reads all groups.
    #[n(5)]
    pub replay_from: Option<GroupNumber>,
    /// Present in each group that sets a new `replay_from`. Such a group also repeats the control records.
    #[n(6)]
    pub summary: Option<Summary>,
}

/// Why a group header could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GroupDecodeError {
    /// The group was written by a newer release.
    #[error("an operation log group has format version {found}, but this release supports up to {GROUP_VERSION}")]
    Newer { found: u8 },
    /// The group is corrupt. Another drive may have an intact copy.
    #[error("malformed group header: {0}")]
    Malformed(String),
}

impl GroupHead {
    pub const fn name(&self) -> GroupName {
        GroupName { epoch: self.epoch, number: self.number }
    }

    pub fn body_bytes(&self) -> u64 {
        self.records.iter().map(RecordHead::body_bytes).sum()
    }

    pub fn encode(&self) -> Bytes {
        let mut bytes = vec![GROUP_VERSION];
        minicbor::encode(self, &mut bytes).expect("writing to memory cannot fail");
        assert!(bytes.len() <= GROUP_HEAD_BYTES_MAX, "the pipeline limits the size of a group");
        bytes.into()
    }

    /// Rejects a newer version, truncated or oversized input, trailing bytes and inconsistent fields.
    pub fn decode(bytes: &[u8]) -> Result<Self, GroupDecodeError> {
        let malformed = |reason: &dyn fmt::Display| GroupDecodeError::Malformed(reason.to_string());
        if bytes.len() > GROUP_HEAD_BYTES_MAX {
            return Err(malformed(&"too long"));
        }
        let (&version, body) = bytes.split_first().ok_or_else(|| malformed(&"empty"))?;
        if version > GROUP_VERSION {
            return Err(GroupDecodeError::Newer { found: version });
        }
        if version == 0 {
            return Err(malformed(&"version 0"));
        }
        let mut decoder = minicbor::Decoder::new(body);
        let head: Self = decoder.decode().map_err(|e| malformed(&e))?;
        if decoder.position() != body.len() {
            return Err(malformed(&"trailing bytes"));
        }
        if head.number.0 == 0 || head.number.0 == u64::MAX || head.acknowledged >= head.number {
            return Err(malformed(&"the durable end does not precede the group"));
        }
        if head.floor.0 == 0 || head.floor > head.acknowledged.next() {
            return Err(malformed(&"the floor is beyond the durable end"));
        }
        let replay_from = head.replay_from.unwrap_or_default();
        if replay_from > head.acknowledged.next() || head.summary.as_ref().is_some_and(|it| !it.is_valid(replay_from)) {
            return Err(malformed(&"the summary of the past is inconsistent"));
        }
        if head.records.iter().any(|record| matches!(record, RecordHead::Purge { up_to_index: u64::MAX, .. })) {
            return Err(malformed(&"no index follows the purged entries"));
        }
        if head.body_bytes() > GROUP_BODY_BYTES_MAX as u64 {
            return Err(malformed(&"the body is too large"));
        }
        Ok(head)
    }

    /// Checks a body against the lengths and hashes in this header.
    pub fn verify(&self, body: &[u8]) -> bool {
        let mut rest = body;
        for record in &self.records {
            let length = usize::try_from(record.body_bytes()).expect("the length was checked when decoding");
            let Some((part, remainder)) = rest.split_at_checked(length) else { return false };
            if !record.verify(part) {
                return false;
            }
            rest = remainder;
        }
        rest.is_empty()
    }
}

#[cfg(test)]
mod tests;
