//! The set of runs that make up the store at an index. A checkpoint record contains it, and it is all that is needed to
//! open the store.
//!
//! A small set lists its runs. A large one names a manifest, which is a run whose rows describe the other runs, and lists
//! only what has changed since that was written.

use core::fmt;
use core::str::FromStr;

use cairn_core::LogIndex;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::bloom;
use crate::run::format::{INDEX_BLOCK_ENTRIES, RunHash};

/// Flushes wait at this many levels. Compaction normally keeps the count far lower.
pub const LEVELS_MAX: usize = 64;

pub const RUN_SET_BYTES_MAX: usize = 8 * 1024;

pub const RUN_SET_VERSION: u8 = 2;

/// 64 random bits, so that the files of an interrupted attempt never collide with a later one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct RunId(#[n(0)] pub u64);

impl RunId {
    const PREFIX: &str = "run-";

    /// Returns `None` if the name is not that of a run file.
    pub fn from_file_name(name: &str) -> Option<Self> {
        name.strip_prefix(Self::PREFIX)?.parse().ok()
    }

    pub fn file_name(self) -> String {
        format!("{}{self}", Self::PREFIX)
    }
}

impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "run {self}")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a run id must have 16 hexadecimal digits")]
pub struct InvalidRunId;

impl FromStr for RunId {
    type Err = InvalidRunId;

    fn from_str(text: &str) -> Result<Self, InvalidRunId> {
        let digits = text.len() == 16 && text.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
        if !digits {
            return Err(InvalidRunId);
        }
        u64::from_str_radix(text, 16).map(Self).map_err(|_| InvalidRunId)
    }
}

/// Describes a run well enough to find it, verify it and locate its blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RunRef {
    #[n(0)]
    pub id: RunId,
    /// The run's rows were written by log indexes in `(after, index]`.
    #[n(1)]
    pub after: LogIndex,
    #[n(2)]
    pub index: LogIndex,
    #[n(3)]
    pub file_bytes: u64,
    /// The number of entries, including tombstones.
    #[n(4)]
    pub entries: u64,
    #[n(5)]
    pub tombstones: u64,
    #[n(6)]
    pub hash: RunHash,
    #[n(7)]
    pub data_blocks: u32,
}

/// Blocks are numbered in file order: data blocks, index blocks, filter blocks.
impl RunRef {
    pub(crate) fn first_index_block(&self) -> usize {
        self.data_blocks as usize
    }

    pub(crate) fn index_blocks(&self) -> usize {
        self.first_index_block().div_ceil(INDEX_BLOCK_ENTRIES)
    }

    pub(crate) fn first_filter_block(&self) -> usize {
        self.first_index_block() + self.index_blocks()
    }

    pub(crate) fn blocks(&self) -> usize {
        self.first_filter_block() + bloom::filter_bytes(self.entries).div_ceil(bloom::FILTER_BLOCK_BYTES)
    }

    pub(crate) fn validate(&self) -> Result<(), InvalidRunSet> {
        let counts = self.tombstones <= self.entries && (1..=self.entries).contains(&self.data_blocks.into());
        if counts && self.entries < self.file_bytes { Ok(()) } else { Err(malformed("a run's counts are impossible")) }
    }
}

/// A run and its place in the tree.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RunEntry {
    #[n(0)]
    pub run: RunRef,
    #[n(1)]
    pub level: LogIndex,
    #[n(2)]
    pub first: ByteVec,
    #[n(3)]
    pub last: ByteVec,
    /// Whether the file also has rows before `first`, which a merge has already consumed.
    #[n(4)]
    pub trimmed: bool,
}

/// Adjacent levels that are merged into the oldest of them. A level is named by the log index after which its changes begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Merge {
    #[n(0)]
    pub newest: LogIndex,
    #[n(1)]
    pub oldest: LogIndex,
}

impl Merge {
    pub(crate) fn includes(&self, level: LogIndex) -> bool {
        (self.oldest..=self.newest).contains(&level)
    }
}

/// The runs that together contain all rows as of one log index.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct RunSet {
    /// Log replay starts after this index.
    #[n(0)]
    pub(crate) index: LogIndex,
    #[n(1)]
    pub(crate) manifest: Option<RunRef>,
    /// Runs that were added, or whose place in the tree has changed, since the manifest was written.
    #[n(2)]
    pub(crate) changed: Vec<RunEntry>,
    /// Runs of the manifest that are no longer part of the set.
    #[n(3)]
    pub(crate) removed: Vec<RunId>,
    /// The merges that have begun and have further steps to run, newest first.
    #[n(4)]
    pub(crate) merges: Vec<Merge>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRunSet {
    /// The checkpoint record is damaged.
    #[error("malformed run set: {0}")]
    Malformed(String),
    /// Written by another release.
    #[error("run set has version {found}, but this release supports only {RUN_SET_VERSION}")]
    Unsupported { found: u8 },
}

pub(crate) fn malformed(reason: impl fmt::Display) -> InvalidRunSet {
    InvalidRunSet::Malformed(reason.to_string())
}

impl RunSet {
    /// The set before the first flush.
    pub fn empty() -> Self {
        Self::default()
    }

    pub fn index(&self) -> LogIndex {
        self.index
    }

    /// The manifest: the run whose rows list the other runs.
    pub fn manifest(&self) -> Option<&RunRef> {
        self.manifest.as_ref()
    }

    /// A version byte, then CBOR with numbered fields.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![RUN_SET_VERSION];
        minicbor::encode(self, &mut bytes).expect("encoding to a Vec cannot fail");
        bytes
    }

    /// Checks the encoding. The runs are checked against each other when the set is opened.
    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidRunSet> {
        if bytes.len() > RUN_SET_BYTES_MAX {
            return Err(malformed("too long"));
        }
        let (&version, rest) = bytes.split_first().ok_or_else(|| malformed("empty"))?;
        if version != RUN_SET_VERSION {
            return Err(InvalidRunSet::Unsupported { found: version });
        }
        let mut decoder = minicbor::Decoder::new(rest);
        let set: Self = decoder.decode().map_err(malformed)?;
        if decoder.position() != rest.len() {
            return Err(malformed("trailing bytes"));
        }
        set.manifest.iter().try_for_each(RunRef::validate)?;
        Ok(set)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn entry(id: u64, level: u64, first: &str, last: &str) -> RunEntry {
        let run = RunRef {
            id: RunId(id),
            after: LogIndex(level),
            index: LogIndex(level + 1),
            file_bytes: 1000,
            entries: 10,
            tombstones: 1,
            hash: RunHash([0xFF; 32]),
            data_blocks: 1,
        };
        let key = |key: &str| key.as_bytes().to_vec().into();
        RunEntry { run, level: LogIndex(level), first: key(first), last: key(last), trimmed: false }
    }

    fn set() -> RunSet {
        RunSet {
            index: LogIndex(9),
            manifest: Some(entry(1, 0, "a", "b").run),
            changed: vec![entry(2, 5, "a", "b")],
            removed: vec![RunId(3)],
            merges: vec![Merge { newest: LogIndex(5), oldest: LogIndex(0) }],
        }
    }

    #[test]
    fn run_set_round_trips() {
        for set in [RunSet::empty(), set()] {
            assert_eq!(RunSet::decode(&set.encode()).unwrap(), set);
        }
    }

    #[test]
    fn invalid_bytes_are_rejected() {
        let bytes = set().encode();
        for length in 0..bytes.len() {
            assert!(matches!(RunSet::decode(&bytes[..length]), Err(InvalidRunSet::Malformed(_))), "{length}");
        }
        let mut longer = bytes.clone();
        longer.push(0);
        assert!(RunSet::decode(&longer).is_err());
        for found in [0, 1, 3] {
            let other = [&[found], &bytes[1..]].concat();
            assert_eq!(RunSet::decode(&other), Err(InvalidRunSet::Unsupported { found }));
        }
        assert!(RunSet::decode(&vec![2; RUN_SET_BYTES_MAX + 1]).is_err());
        // A huge declared array length must not cause an allocation.
        assert!(RunSet::decode(&[2, 0x85, 0, 0xf6, 0x9b, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]).is_err());
    }

    #[test]
    fn only_run_file_names_are_parsed() {
        let id = RunId(0xAB);
        assert_eq!(id.file_name(), "run-00000000000000ab");
        assert_eq!(RunId::from_file_name(&id.file_name()), Some(id));
        for other in ["run-", "run-ab", "run-00000000000000AB", "run-00000000000000ab.tmp", "00000000000000ab"] {
            assert_eq!(RunId::from_file_name(other), None, "{other}");
        }
    }
}
