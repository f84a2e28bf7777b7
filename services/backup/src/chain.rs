//! The contents of a segment, and the check that consecutive segments belong to one history. Pure.
//!
//! A segment stores the hash of the log entry that precedes its first entry. A hash of the preceding file would not work: it
//! would change when two leaders ship the same entries in different files, or when a damaged file is written again.

use std::collections::BTreeMap;

use cairn_metadata::export::Entries;
use minicbor::bytes::{ByteArray, ByteVec};
use minicbor::{Decode, Encode};

use crate::error::BackupError;
use crate::name::{FileName, SegmentName, Timeline};

/// A segment without a `link` has the same encoding as [`Entries`].
#[derive(Debug, Encode, Decode)]
pub(crate) struct Segment {
    #[n(0)]
    pub frames: Vec<ByteVec>,
    #[n(1)]
    pub state_hash: Option<ByteArray<32>>,
    /// The hash of the preceding entry, if both the backup and the writer's log had it.
    #[n(2)]
    pub link: Option<ByteArray<32>>,
}

impl From<Segment> for Entries {
    fn from(segment: Segment) -> Self {
        Self { frames: segment.frames, hash: segment.state_hash }
    }
}

pub(crate) fn entry_hash(frame: &[u8]) -> ByteArray<32> {
    blake3::derive_key("cairn 2026 backup entry link v1", frame).into()
}

/// The hashes of the recent entries that the next segment may link to or repeat, each with the segment that it came from.
#[derive(Debug, Default)]
pub(crate) struct Chain(BTreeMap<(Timeline, u64), (ByteArray<32>, SegmentName)>);

impl Chain {
    /// Segments must be added in the order of their names.
    pub(crate) fn add(&mut self, name: SegmentName, segment: &Segment) -> Result<(), BackupError> {
        let before = name.first.0.saturating_sub(1);
        self.0 = self.0.split_off(&(name.timeline, before));
        let entries = (name.first.0..).zip(segment.frames.iter().map(|frame| entry_hash(frame)));
        for (index, hash) in segment.link.map(|link| (before, link)).into_iter().chain(entries) {
            let (known, other) = *self.0.entry((name.timeline, index)).or_insert((hash, name));
            if known != hash {
                let [first, second] = [other, name].map(|name| FileName::Segment(name).to_string());
                return Err(BackupError::Forked { first, second, index });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{LogIndex, WallTime};

    use super::*;

    /// Each letter is an entry.
    fn segment(entries: &str, link: Option<u8>) -> Segment {
        let frames = entries.bytes().map(|entry| vec![entry].into()).collect();
        Segment { frames, state_hash: Some([1; 32].into()), link: link.map(|entry| entry_hash(&[entry])) }
    }

    #[test]
    fn other_history_is_detected_by_its_link_or_its_overlap() {
        let follows_abc = |timeline, first, entries, link| {
            let name = |timeline, first| SegmentName {
                timeline: LogIndex(timeline),
                first: LogIndex(first),
                last: LogIndex(first + 2),
                time: WallTime(0),
            };
            let mut chain = Chain::default();
            chain.add(name(0, 1), &segment("abc", None)).unwrap();
            chain.add(name(timeline, first), &segment(entries, link)).is_ok()
        };
        assert!(follows_abc(0, 4, "def", Some(b'c')) && follows_abc(0, 2, "bcd", Some(b'a')));
        assert!(!follows_abc(0, 4, "def", Some(b'x')) && !follows_abc(0, 2, "bxd", None));
        assert!(follows_abc(1, 2, "xyz", None));
    }

    #[test]
    fn segment_without_a_link_has_the_encoding_of_the_first_release() {
        let entries = Entries::from(segment("abc", None));
        assert_eq!(minicbor::to_vec(segment("abc", None)).unwrap(), minicbor::to_vec(entries).unwrap());
    }
}
