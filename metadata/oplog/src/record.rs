//! The records that Raft and the checkpointer store in the log. This crate interprets only entry indexes; payloads are
//! opaque.

use bytes::Bytes;
use minicbor::{Decode, Encode};

use crate::group::{GROUP_BODY_BYTES_MAX, finish128};

pub const APPEND_ENTRIES_MAX: usize = 65_536;

/// The size limit of a control record's payload (vote, committed, checkpoint or purge). A checkpoint lists the LSM
/// tree's runs at about 60 bytes each.
pub const CONTROL_BYTES_MAX: usize = 128 << 10;

/// A record of the log. Payloads are limited to [`CONTROL_BYTES_MAX`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogRecord {
    /// Consecutive entries. They must continue from the last entry, unless the log has never had any.
    Append {
        first_index: u64,
        /// Must not be empty.
        entries: Vec<Bytes>,
    },
    Truncate {
        from_index: u64,
    },
    /// The Raft vote. Supersedes the previous one.
    Vote {
        payload: Bytes,
    },
    /// The commit position. Supersedes the previous one.
    Committed {
        payload: Bytes,
    },
    /// The complete set of runs that make up the state at some index. Supersedes the previous checkpoint.
    Checkpoint {
        payload: Bytes,
    },
    /// Removes the entries up to and including `up_to_index`. Supersedes the previous purge.
    Purge {
        up_to_index: u64,
        /// The caller's description of the last purged entry.
        payload: Bytes,
    },
}

/// The part of a record that is stored in the group's header.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RecordHead {
    /// The entry data is stored in the group's body.
    #[n(0)]
    Append {
        #[n(0)]
        first_index: u64,
        #[n(1)]
        lengths: Vec<u32>,
        /// A 128-bit BLAKE3 hash of the concatenated entries.
        #[n(2)]
        #[cbor(with = "minicbor::bytes")]
        hash: [u8; 16],
    },
    #[n(1)]
    Truncate {
        #[n(0)]
        from_index: u64,
    },
    #[n(2)]
    Vote {
        #[n(0)]
        payload: Payload,
    },
    #[n(3)]
    Committed {
        #[n(0)]
        payload: Payload,
    },
    #[n(4)]
    Checkpoint {
        #[n(0)]
        payload: Payload,
    },
    #[n(5)]
    Purge {
        #[n(0)]
        up_to_index: u64,
        #[n(1)]
        payload: Payload,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Payload(pub Bytes);

impl<C> Encode<C> for Payload {
    fn encode<W: minicbor::encode::Write>(
        &self,
        e: &mut minicbor::Encoder<W>,
        _: &mut C,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        e.bytes(&self.0)?.ok()
    }
}

impl<'b, C> Decode<'b, C> for Payload {
    fn decode(d: &mut minicbor::Decoder<'b>, _: &mut C) -> Result<Self, minicbor::decode::Error> {
        let bytes = d.bytes()?;
        if bytes.len() > CONTROL_BYTES_MAX {
            return Err(minicbor::decode::Error::message("payload too long"));
        }
        Ok(Self(Bytes::copy_from_slice(bytes)))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{what} is {found}, which exceeds the operation log's limit of {max}")]
pub struct TooLarge {
    pub what: &'static str,
    pub found: u64,
    pub max: u64,
}

impl LogRecord {
    /// Splits the record into its header and body parts, and hashes the entries.
    pub fn split(self) -> Result<(RecordHead, Vec<Bytes>), TooLarge> {
        let bounded = |payload: Bytes| {
            let found = payload.len();
            let too_large =
                TooLarge { what: "control record size", found: found as u64, max: CONTROL_BYTES_MAX as u64 };
            if found > CONTROL_BYTES_MAX { Err(too_large) } else { Ok(Payload(payload)) }
        };
        let head = match self {
            Self::Append { first_index, entries } => return split_append(first_index, entries),
            Self::Truncate { from_index } => RecordHead::Truncate { from_index },
            Self::Vote { payload } => RecordHead::Vote { payload: bounded(payload)? },
            Self::Committed { payload } => RecordHead::Committed { payload: bounded(payload)? },
            Self::Checkpoint { payload } => RecordHead::Checkpoint { payload: bounded(payload)? },
            Self::Purge { up_to_index, payload } => RecordHead::Purge { up_to_index, payload: bounded(payload)? },
        };
        Ok((head, Vec::new()))
    }
}

fn split_append(first_index: u64, entries: Vec<Bytes>) -> Result<(RecordHead, Vec<Bytes>), TooLarge> {
    assert!(!entries.is_empty(), "an append must contain at least one entry");
    if entries.len() > APPEND_ENTRIES_MAX {
        let found = entries.len() as u64;
        return Err(TooLarge { what: "append entry count", found, max: APPEND_ENTRIES_MAX as u64 });
    }
    let bytes: u64 = entries.iter().map(|entry| entry.len() as u64).sum();
    if bytes > GROUP_BODY_BYTES_MAX as u64 {
        return Err(TooLarge { what: "append size", found: bytes, max: GROUP_BODY_BYTES_MAX as u64 });
    }
    let mut hasher = blake3::Hasher::new();
    let mut lengths = Vec::with_capacity(entries.len());
    for entry in &entries {
        hasher.update(entry);
        lengths.push(u32::try_from(entry.len()).expect("the total size was checked"));
    }
    let head = RecordHead::Append { first_index, lengths, hash: finish128(&hasher) };
    Ok((head, entries))
}

impl RecordHead {
    /// The length of this record's part of the group's body.
    pub fn body_bytes(&self) -> u64 {
        match self {
            Self::Append { lengths, .. } => lengths.iter().map(|&length| u64::from(length)).sum(),
            _ => 0,
        }
    }

    /// An upper bound on the encoded size of this header.
    pub fn head_bytes_max(&self) -> usize {
        const FRAME: usize = 64;
        FRAME
            + match self {
                Self::Append { lengths, .. } => lengths.len() * 5,
                Self::Truncate { .. } => 0,
                Self::Vote { payload }
                | Self::Committed { payload }
                | Self::Checkpoint { payload }
                | Self::Purge { payload, .. } => payload.0.len(),
            }
    }

    /// Checks the record's part of the body against its length and hash.
    pub fn verify(&self, body: &[u8]) -> bool {
        match self {
            Self::Append { hash, .. } => self.body_bytes() == body.len() as u64 && crate::group::hash128(body) == *hash,
            _ => body.is_empty(),
        }
    }

    /// The inverse of [`LogRecord::split`]. `body` must have been verified.
    pub fn join(&self, body: &Bytes) -> LogRecord {
        match self {
            Self::Append { first_index, .. } => {
                LogRecord::Append { first_index: *first_index, entries: self.entries(body) }
            }
            Self::Truncate { from_index } => LogRecord::Truncate { from_index: *from_index },
            Self::Vote { payload } => LogRecord::Vote { payload: payload.0.clone() },
            Self::Committed { payload } => LogRecord::Committed { payload: payload.0.clone() },
            Self::Checkpoint { payload } => LogRecord::Checkpoint { payload: payload.0.clone() },
            Self::Purge { up_to_index, payload } => {
                LogRecord::Purge { up_to_index: *up_to_index, payload: payload.0.clone() }
            }
        }
    }

    /// Splits the verified body of an append into entries. Returns nothing for other records.
    pub fn entries(&self, body: &Bytes) -> Vec<Bytes> {
        let Self::Append { lengths, .. } = self else { return Vec::new() };
        assert_eq!(self.body_bytes(), body.len() as u64, "the body was verified");
        let mut at = 0;
        let mut entries = Vec::with_capacity(lengths.len());
        for &length in lengths {
            let end = at + length as usize;
            entries.push(body.slice(at..end));
            at = end;
        }
        entries
    }
}
