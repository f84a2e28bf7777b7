//! The names of backup files. A listing of them says what can be restored, so no file has to be rewritten as the backup grows.

use std::fmt;

use cairn_core::{LogIndex, WallTime, WriteId};
use cairn_metadata::export::RunRef;
use cairn_state_machine::rows::pack::PackFile;

/// The file that marks a location as the backup of one cluster under one key.
pub const LABEL_NAME: &str = "cairn-backup";

/// The name prefix of the claim files and the rival files.
pub(crate) const OWNER_PREFIX: &str = "owner-";
pub(crate) const POINT_PREFIX: &str = "point-";

/// Every name outside [`PACK_DIRECTORY`] begins with one of these.
pub(crate) const PREFIXES: [&str; 6] = [LABEL_NAME, "base-", "log-", "run-", OWNER_PREFIX, POINT_PREFIX];

/// Packs can far outnumber the other files, so they have their own directory, which is listed in pages.
pub(crate) const PACK_DIRECTORY: &str = "packs";

/// The names sort in the same order as the pack ids.
pub fn pack_name(file: &PackFile) -> String {
    format!("{PACK_DIRECTORY}/{}-{}", hex::encode(file.id.to_bytes()), hex::encode(file.salt))
}

pub(crate) fn parse_pack_name(name: &str, bytes: u64) -> Option<PackFile> {
    let (id, salt) = name.strip_prefix(PACK_DIRECTORY)?.strip_prefix('/')?.split_once('-')?;
    let decode = |text| <[u8; 16]>::try_from(hex::decode(text).ok()?).ok();
    let file = PackFile { id: WriteId::from_bytes(decode(id)?), salt: decode(salt)?, bytes: bytes.try_into().ok()? };
    (pack_name(&file) == name).then_some(file)
}

/// Whether an object with this key is a pack of some backup.
pub fn is_pack_key(key: &str) -> bool {
    key.rfind(PACK_DIRECTORY).is_some_and(|start| parse_pack_name(&key[start..], 0).is_some())
}

/// Identifies a history: 0, the log index of the latest recovery or rollback, or the number that a change of owner chose.
pub(crate) type Timeline = LogIndex;

/// Names a run by the first half of its hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RunName(pub u128);

impl RunName {
    pub(crate) fn of(run: &RunRef) -> Self {
        Self(u128::from_be_bytes(*run.hash.0.first_chunk().expect("a hash has 32 bytes")))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BaseName {
    pub timeline: Timeline,
    /// The first entry that the base does not contain.
    pub next: LogIndex,
    pub time: WallTime,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentName {
    pub timeline: Timeline,
    pub first: LogIndex,
    pub last: LogIndex,
    /// No entry of the segment is later than this.
    pub time: WallTime,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PieceName {
    pub run: RunName,
    pub block: u32,
    /// The first block of the following piece; `None` in the last one.
    pub next: Option<u32>,
}

/// A log index that can be restored onto new drives, because the backup has its object data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DataPoint {
    pub timeline: LogIndex,
    pub index: LogIndex,
    pub time: WallTime,
    /// False if some of the data had no copy.
    pub is_complete: bool,
}

/// See [`crate::owner`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClaimName {
    pub timeline: Timeline,
    pub sequence: u64,
    pub token: u64,
    /// The backup's hold when the claim was written: object data that was deleted up to this log index may be gone from the
    /// drives.
    pub hold: LogIndex,
}

/// The name of a file that a copy of the cluster writes when another copy has already claimed the timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RivalName {
    pub timeline: Timeline,
    /// The newest log index that the refused copy had backed up.
    pub last: LogIndex,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FileName {
    Label,
    Base(BaseName),
    Segment(SegmentName),
    Piece(PieceName),
    Claim(ClaimName),
    Rival(RivalName),
    Point(DataPoint),
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Label => f.write_str(LABEL_NAME),
            Self::Point(DataPoint { timeline, index, time, is_complete }) => {
                let state = if is_complete { "complete" } else { "incomplete" };
                write!(f, "point-{:015}-{:015}-{:013}-{state}", timeline.0, index.0, time.0)
            }
            Self::Base(BaseName { timeline, next, time }) => {
                write!(f, "base-{:015}-{:015}-{:013}", timeline.0, next.0, time.0)
            }
            Self::Segment(SegmentName { timeline, first, last, time }) => {
                write!(f, "log-{:015}-{:015}-{:015}-{:013}", timeline.0, first.0, last.0, time.0)
            }
            Self::Piece(PieceName { run, block, next }) => {
                write!(f, "run-{:032x}-{block}-{}", run.0, next.unwrap_or(0))
            }
            Self::Claim(ClaimName { timeline, sequence, token, hold }) => {
                write!(f, "{OWNER_PREFIX}{:015}-{sequence:015}-{token:016x}-{:015}", timeline.0, hold.0)
            }
            Self::Rival(RivalName { timeline, last }) => {
                write!(f, "{OWNER_PREFIX}{:015}-rival-{:015}", timeline.0, last.0)
            }
        }
    }
}

impl FileName {
    /// `None` for the files that all timelines share.
    pub(crate) fn timeline(&self) -> Option<Timeline> {
        match *self {
            Self::Base(BaseName { timeline, .. })
            | Self::Segment(SegmentName { timeline, .. })
            | Self::Point(DataPoint { timeline, .. })
            | Self::Claim(ClaimName { timeline, .. })
            | Self::Rival(RivalName { timeline, .. }) => Some(timeline),
            Self::Label | Self::Piece(_) => None,
        }
    }

    /// Returns `None` for anything that a backup would not have written. Such files are left alone.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        // Accept only log indexes of up to 48 bits, so that arithmetic on a parsed index cannot overflow.
        let index = |text: &str| text.parse().ok().filter(|index| *index < 1 << 48).map(LogIndex);
        let time = |text: &str| text.parse().ok().map(WallTime);
        let name = match text.split('-').collect::<Vec<_>>()[..] {
            ["base", timeline, next, at] => {
                Self::Base(BaseName { timeline: index(timeline)?, next: index(next)?, time: time(at)? })
            }
            ["log", timeline, first, last, at] => {
                let (timeline, first) = (index(timeline)?, index(first)?);
                let last = index(last).filter(|last| *last >= first)?;
                Self::Segment(SegmentName { timeline, first, last, time: time(at)? })
            }
            ["run", run, block, next] => {
                let (run, block) = (RunName(u128::from_str_radix(run, 16).ok()?), block.parse().ok()?);
                Self::Piece(PieceName { run, block, next: Some(next.parse().ok()?).filter(|next| *next > block) })
            }
            ["owner", timeline, "rival", last] => {
                Self::Rival(RivalName { timeline: index(timeline)?, last: index(last)? })
            }
            ["owner", timeline, sequence, token, hold] => Self::Claim(ClaimName {
                timeline: index(timeline)?,
                sequence: index(sequence)?.0,
                token: u64::from_str_radix(token, 16).ok()?,
                hold: index(hold)?,
            }),
            ["point", timeline, last, at, state] => Self::Point(DataPoint {
                timeline: index(timeline)?,
                index: index(last)?,
                time: time(at)?,
                is_complete: state == "complete",
            }),
            _ => Self::Label,
        };
        (name.to_string() == text).then_some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        for text in [
            "cairn-backup",
            "point-000000000000001-000000000000041-1767225600000-incomplete",
            "base-000000000000000-000000000000041-1767225600000",
            "log-001085000000000-001085000000004-001085000000009-1767225600000",
            "run-000000000000000000000000000000ab-0-1024",
            "run-000000000000000000000000000000ab-1024-0",
            "owner-000000000000001-000000000000007-00000000000000ab-000000000000041",
            "owner-000000000000001-rival-000000000000041",
        ] {
            assert_eq!(FileName::parse(text).unwrap().to_string(), text);
        }
    }

    #[test]
    fn other_names_are_not_parsed() {
        for text in [
            "",
            "holiday.jpg",
            "base-0-41-1767225600000",
            "base-999999999999999-000000000000041-1767225600000",
            "log-000000000000000-000000000000009-000000000000004-1767225600000",
            "run-000000000000000000000000000000ab-7-7",
            "run-000000000000000000000000000000ab-0-1024.tmp",
        ] {
            assert_eq!(FileName::parse(text), None, "{text}");
        }
    }
}
