//! The set of runs that make up the store at an index. A checkpoint record contains it, and it is all that is needed to
//! open the store.

use core::fmt;
use core::str::FromStr;

use cairn_core::LogIndex;
use minicbor::{Decode, Encode};

use crate::run::format::RunHash;

/// Bounds decoding. Compaction normally keeps the count far lower.
pub const RUNS_MAX: usize = 64;

pub const RUN_SET_BYTES_MAX: usize = 8 * 1024;

pub const RUN_SET_VERSION: u8 = 1;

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

/// Describes a run well enough to find it, verify it and plan compactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RunRef {
    #[n(0)]
    pub id: RunId,
    /// The run covers the log indexes in `(after, index]`.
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
}

/// Contiguous runs from the start of the log to an index.
#[derive(Debug, Clone, PartialEq, Eq, Default, Encode, Decode)]
pub struct RunSet {
    /// Log replay starts after this index.
    #[n(0)]
    index: LogIndex,
    /// Newest first.
    #[n(1)]
    runs: Vec<RunRef>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRunSet {
    /// The checkpoint record is damaged.
    #[error("malformed run set: {0}")]
    Malformed(String),
    /// Written by a newer release.
    #[error("run set has version {found}, but this release supports up to {RUN_SET_VERSION}; run a newer release")]
    Newer { found: u8 },
}

impl RunSet {
    /// Validates that the runs, newest first, cover the log from its start to `index` without gaps.
    pub fn new(index: LogIndex, runs: Vec<RunRef>) -> Result<Self, InvalidRunSet> {
        let malformed = |reason: &str| InvalidRunSet::Malformed(reason.to_owned());
        if runs.len() > RUNS_MAX {
            return Err(malformed("too many runs"));
        }
        let mut expected = index;
        for run in &runs {
            if run.index != expected || run.after >= run.index {
                return Err(malformed("runs are not contiguous"));
            }
            if run.tombstones > run.entries {
                return Err(malformed("more tombstones than entries"));
            }
            expected = run.after;
        }
        if expected != LogIndex(0) {
            return Err(malformed("no run covers the start of the log"));
        }
        let mut ids: Vec<_> = runs.iter().map(|run| run.id).collect();
        ids.sort_unstable();
        if ids.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(malformed("duplicate run id"));
        }
        Ok(Self { index, runs })
    }

    /// The set before the first flush.
    pub fn empty() -> Self {
        Self::default()
    }

    pub fn index(&self) -> LogIndex {
        self.index
    }

    pub fn runs(&self) -> &[RunRef] {
        &self.runs
    }

    pub fn contains(&self, id: RunId) -> bool {
        self.runs.iter().any(|run| run.id == id)
    }

    /// A version byte, then CBOR with numbered fields.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![RUN_SET_VERSION];
        minicbor::encode(self, &mut bytes).expect("encoding to a Vec cannot fail");
        assert!(bytes.len() <= RUN_SET_BYTES_MAX, "an encoded set of {} bytes", bytes.len());
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidRunSet> {
        let malformed = |reason: String| InvalidRunSet::Malformed(reason);
        if bytes.len() > RUN_SET_BYTES_MAX {
            return Err(malformed("too long".to_owned()));
        }
        let (&version, rest) = bytes.split_first().ok_or_else(|| malformed("empty".to_owned()))?;
        if version > RUN_SET_VERSION {
            return Err(InvalidRunSet::Newer { found: version });
        }
        if version == 0 {
            return Err(malformed("version zero".to_owned()));
        }
        let mut decoder = minicbor::Decoder::new(rest);
        let set: Self = decoder.decode().map_err(|error| malformed(error.to_string()))?;
        if decoder.position() != rest.len() {
            return Err(malformed("trailing bytes".to_owned()));
        }
        Self::new(set.index, set.runs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(crate) fn run(id: u64, after: u64, index: u64) -> RunRef {
        RunRef {
            id: RunId(id),
            after: LogIndex(after),
            index: LogIndex(index),
            file_bytes: u64::MAX,
            entries: u64::MAX,
            tombstones: 1,
            hash: RunHash([0xFF; 32]),
        }
    }

    #[test]
    fn run_set_round_trips_at_maximum_size() {
        let all = (0..RUNS_MAX as u64).map(|n| run(u64::MAX - n, u64::MAX - 1 - n, u64::MAX - n));
        let mut runs: Vec<_> = all.collect();
        runs.last_mut().unwrap().after = LogIndex(0);
        for set in [RunSet::empty(), RunSet::new(LogIndex(u64::MAX), runs).unwrap()] {
            assert_eq!(RunSet::decode(&set.encode()).unwrap(), set);
        }
    }

    #[test]
    fn gaps_overlaps_and_duplicates_are_rejected() {
        assert!(RunSet::new(LogIndex(9), vec![run(1, 5, 9), run(2, 0, 5)]).is_ok());
        for (index, runs) in [
            (9, vec![run(1, 5, 9), run(2, 0, 4)]),
            (9, vec![run(1, 5, 9), run(2, 1, 5)]),
            (8, vec![run(1, 0, 9)]),
            (9, vec![run(1, 5, 9), run(1, 0, 5)]),
            (9, vec![run(2, 0, 5), run(1, 5, 9)]),
            (1, vec![]),
        ] {
            assert!(RunSet::new(LogIndex(index), runs.clone()).is_err(), "{runs:?}");
        }
    }

    #[test]
    fn invalid_bytes_are_rejected() {
        let bytes = RunSet::new(LogIndex(9), vec![run(1, 0, 9)]).unwrap().encode();
        for length in 0..bytes.len() {
            assert!(matches!(RunSet::decode(&bytes[..length]), Err(InvalidRunSet::Malformed(_))), "{length}");
        }
        let mut longer = bytes.clone();
        longer.push(0);
        assert!(RunSet::decode(&longer).is_err());
        let mut newer = bytes.clone();
        newer[0] = 2;
        let error = RunSet::decode(&newer).unwrap_err();
        assert_eq!(error, InvalidRunSet::Newer { found: 2 });
        assert!(error.to_string().contains("version 2") && error.to_string().contains("up to 1"));
        assert!(RunSet::decode(&[0; 3]).is_err());
        assert!(RunSet::decode(&vec![1; RUN_SET_BYTES_MAX + 1]).is_err());
        // A huge declared array length must not cause an allocation.
        assert!(RunSet::decode(&[1, 0x82, 0, 0x9b, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]).is_err());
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
