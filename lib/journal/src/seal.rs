//! Seals a segment: writes the footer after the last record, truncates the file there and syncs it.
//!
//! ```text
//! | header | group | group | ...           | preallocated |
//! | header | group | group | ... | footer |
//! ```
//!
//! The footer is written into preallocated space before the truncation frees the rest, so sealing needs no free space. After a
//! crash between the two steps, the file does not end in a footer, and recovery scans and seals it again.

use std::io;

use bytes::Bytes;

use crate::files::File;
use crate::format::{Entry, Footer, SegmentKey};
use crate::options::OwnerKind;

/// Seals a segment whose records end at `end`, and returns the new file length.
pub(crate) fn seal(
    file: &dyn File,
    key: SegmentKey,
    owner: OwnerKind,
    end: u64,
    next_sequence: u64,
    entries: &[Entry],
) -> io::Result<u64> {
    let footer = Bytes::from(Footer::encode(key, owner, end, next_sequence, entries));
    let length = end + footer.len() as u64;
    file.write_all_vectored_at(&[footer], end)?;
    file.truncate(length)?;
    file.sync_data()?;
    Ok(length)
}
