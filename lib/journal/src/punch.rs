//! Deletes one record without affecting its neighbors.
//!
//! ```text
//! | large record      | small, small, small | small (the last) |
//!   its blocks          its envelope          the whole block
//!   are punched         is overwritten        is punched
//! ```

use std::io;

use bytes::Bytes;

use crate::files::{File, is_full};
use crate::format::{BLOCK_BYTES, ENVELOPE_BYTES, Envelope, SegmentKey, block_start, is_small};
use crate::location::RecordLocation;

static ZEROS: [u8; ENVELOPE_BYTES] = [0; ENVELOPE_BYTES];

/// Deletes a record whose identity the caller has verified. Returns the number of bytes freed.
pub(crate) fn punch(file: &dyn File, key: &SegmentKey, location: RecordLocation) -> io::Result<u64> {
    if !is_small(location.length) || is_last(file, key, location)? {
        let begin = block_start(location.offset);
        let length = location.end() - begin;
        match file.punch(begin, length) {
            // Punching can fail on a full filesystem, because the hole may need another block for the file's extent tree. Then
            // overwrite the envelope instead.
            Err(error) if error.kind() == io::ErrorKind::Unsupported || is_full(&error) => {}
            result => return result.map(|()| length),
        }
    }
    // Without a hole, the blocks stay allocated, and an envelope of zeros marks the record as deleted. Nothing else is
    // overwritten, so if a crash loses this write, the whole record is still intact.
    file.write_all_vectored_at(&[Bytes::from_static(&ZEROS)], location.offset)?;
    Ok(0)
}

/// Whether a small record is the last live one in its block. Scanning the block for envelopes avoids reading the segment's list
/// of records.
fn is_last(file: &dyn File, key: &SegmentKey, location: RecordLocation) -> io::Result<bool> {
    let mut block = [0; BLOCK_BYTES as usize];
    let begin = block_start(location.offset);
    file.read_exact_at(&mut block, begin)?;
    let own = location.offset..location.offset + location.length;
    Ok(Envelope::candidate_offsets(&block, key).all(|at| own.contains(&(begin + at as u64))))
}
