//! Repeats deletes that are visible in the page cache but not durable.
//!
//! ```text
//! punch, then a failed sync   the page cache shows a hole, but the device still has the record
//! the next start              would list a record that reads cannot find, or omit one that reappears later
//! ```
//!
//! These deletes were acknowledged, so recovery repeats and syncs them before it reports records or writes a footer. Zeros alone
//! do not prove a delete; it takes a hole, or a zeroed envelope in front of the record's other bytes.

use std::io;

use super::scan::{Scan, State};
use crate::files::File;
use crate::format::{BLOCK_BYTES, Decoded, ENVELOPE_BYTES, Entry, EntryKind, Envelope, SegmentKey, block_start};
use crate::location::RecordLocation;
use crate::punch::punch;

/// Marks the records that are intact on the device but deleted in the page cache.
pub(super) fn mark_deleted(file: &dyn File, on_device: &mut Scan) {
    for piece in on_device.pieces.iter_mut().filter(|piece| piece.state == State::Intact) {
        match was_deleted(file, &piece.entry) {
            Ok(true) => piece.state = State::DeleteNotDurable,
            Ok(false) => {}
            Err(_) => piece.state = State::Unreadable,
        }
    }
}

/// Repeats the deletes. The caller syncs the file.
pub(super) fn redo(file: &dyn File, key: &SegmentKey, entries: &[Entry]) -> io::Result<()> {
    for gone in entries.iter().filter(|entry| entry.kind == EntryKind::Gone) {
        if was_deleted(file, gone)? {
            punch(file, key, RecordLocation { segment: key.ordinal, offset: gone.offset, length: gone.length })?;
        }
    }
    Ok(())
}

/// Whether the page cache shows the result of [`punch`]: a hole, or a zeroed envelope followed by the rest of the
/// record.
fn was_deleted(file: &dyn File, entry: &Entry) -> io::Result<bool> {
    let block_end = block_start(entry.offset) + BLOCK_BYTES;
    let mut front = vec![0; entry.length.min(block_end - entry.offset) as usize];
    file.read_exact_at(&mut front, entry.offset)?;
    if Envelope::peek(&front) != Decoded::Zero {
        return Ok(false);
    }
    if front[ENVELOPE_BYTES..].iter().any(|&byte| byte != 0) {
        return Ok(true);
    }
    match file.next_data(entry.offset) {
        Ok(data) => Ok(data.is_none_or(|data| data >= block_end)),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(false),
        Err(error) => Err(error),
    }
}
