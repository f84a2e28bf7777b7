//! Deletes that only the kernel knows of.
//!
//! ```text
//! punch, a sync that fails    the kernel shows nothing, the device still has the record
//! the next start              would list a record that no reader finds, or deny one that comes back later
//! ```
//!
//! These deletes were acknowledged. So what was deleted from a segment is deleted once more, and synced this time, before
//! anybody is told and before a footer vouches for it. Zeros alone are no proof of a delete: nothing is taken away that
//! does not bear its marks.

use std::io;

use super::scan::{Scan, State};
use crate::files::File;
use crate::format::{BLOCK_BYTES, ENVELOPE_BYTES, Entry, EntryKind, Envelope, Look, SegmentKey, block_of};
use crate::place::Place;
use crate::punch::punch;

/// Marks what the device has, and the kernel shows as deleted.
pub(super) fn mark(file: &dyn File, on_device: &mut Scan) {
    for piece in on_device.pieces.iter_mut().filter(|piece| piece.state == State::Sound) {
        match was_deleted(file, &piece.entry) {
            Ok(true) => piece.state = State::Undone,
            Ok(false) => {}
            Err(_) => piece.state = State::Unreadable,
        }
    }
}

/// Deletes again what was deleted. The caller syncs the file.
pub(super) fn redo(file: &dyn File, key: &SegmentKey, entries: &[Entry]) -> io::Result<()> {
    for gone in entries.iter().filter(|entry| entry.kind == EntryKind::Gone) {
        if was_deleted(file, gone)? {
            punch(file, key, Place { segment: key.ordinal, offset: gone.offset, length: gone.length })?;
        }
    }
    Ok(())
}

/// Whether the kernel shows what [`punch`] leaves behind: a hole, or an envelope of zeros before what it was the envelope of.
fn was_deleted(file: &dyn File, entry: &Entry) -> io::Result<bool> {
    let block_end = block_of(entry.offset) + BLOCK_BYTES;
    let mut front = vec![0; entry.length.min(block_end - entry.offset) as usize];
    file.read_exact_at(&mut front, entry.offset)?;
    if Envelope::peek(&front) != Look::Zero {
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
