//! Checks, while the journal is open, that the next start can tell which records a segment has.

use super::scan::{ScanError, State, scan};
use super::source::{ReadMode, Source};
use crate::error::JournalError;
use crate::format::{BLOCK_BYTES, Decoded, Entry, EntryKind, Footer};
use crate::location::RecordLocation;
use crate::record::RecordInfo;
use crate::segments::Segments;

/// See [`crate::Reader::list_on_device`].
pub(crate) fn list_on_device(segments: &Segments, ordinal: u32) -> Result<Vec<RecordInfo>, JournalError> {
    let at = |offset, length| RecordLocation { segment: ordinal, offset, length };
    let (segment, file) = segments.file(at(0, 0))?;
    // Everything before `counts.end` is durable and no longer changes.
    let counts = segment.counts();
    let source = Source::new(&*file, ReadMode::Direct, counts.end);
    let unreadable = |error| JournalError::io("read", &segments.path(ordinal), error);
    let entries: Vec<Entry> = if counts.sealed {
        let damaged = || JournalError::Damaged { location: at(0, source.end), reason: "footer" };
        let last = source.read(source.end - BLOCK_BYTES, BLOCK_BYTES).map_err(unreadable)?;
        let start = Footer::peek(&last, source.end).ok_or_else(damaged)?;
        let bytes = source.read(start, source.end - start).map_err(unreadable)?;
        let Decoded::Valid(footer) = Footer::decode(&bytes, ordinal, start) else { return Err(damaged()) };
        footer.entries
    } else {
        let found = scan(&source, segment.key, BLOCK_BYTES, None).map_err(|stop| match stop {
            ScanError::Newer(newer) => JournalError::newer(&segments.path(ordinal), newer),
            ScanError::Failed(error) => unreadable(error),
        })?;
        let kind = |state| match state {
            State::Intact => EntryKind::Record,
            State::Gone | State::DeleteNotDurable => EntryKind::Gone,
            State::Corrupt | State::Unreadable => EntryKind::Damaged,
        };
        found.pieces.into_iter().map(|piece| Entry { kind: kind(piece.state), ..piece.entry }).collect()
    };
    let info = |entry: &Entry| {
        let damaged = JournalError::Damaged { location: at(entry.offset, entry.length), reason: "envelope or header" };
        entry.info(ordinal).filter(|_| entry.kind == EntryKind::Record).ok_or(damaged)
    };
    entries.iter().filter(|entry| entry.kind != EntryKind::Gone).map(info).collect()
}
