//! The bytes on disk. Each structure has a file of its own here; `docs/formats/journal.md` has the offset tables.
//!
//! Every structure is recognised by a magic number and judged by a checksum whose place and extent are the same in all
//! versions, so that a newer version is told from damage: only a sound checksum makes a version number believable.

mod entry;
mod envelope;
mod fields;
mod footer;
mod group;
mod layout;
mod segment;
#[cfg(test)]
mod tests;

pub(crate) use entry::{Entry, EntryKind};
pub(crate) use envelope::{ENVELOPE_BYTES, Envelope};
pub(crate) use footer::Footer;
pub(crate) use group::{DurableEnd, Group};
pub use layout::BLOCK_BYTES;
pub(crate) use layout::{STEP_BYTES, begin, block_of, is_small, stored_bytes, whole_blocks};
pub(crate) use segment::SegmentHeader;

/// The version of every structure, but for lists in which records share blocks.
const VERSION: u8 = 1;

/// The version of a group header or footer that lists a record which begins inside a block. Others stay as they were, so
/// that a journal without such records can be read by the release before.
const VERSION_SHARED: u8 = 2;

/// How many bytes of a blake3 are kept: 128 bits are far beyond what chance can hit.
pub(crate) const CHECKSUM_BYTES: usize = 16;

/// Tells one segment's structures from those of any other that ever was, on this drive or elsewhere.
pub(crate) type Nonce = [u8; 16];

/// What bytes turned out to be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Look<T> {
    /// Sound, and what it says.
    Sound(T),
    /// Nothing but zeros.
    Zero,
    /// Not this structure, or not sound.
    Bad,
    /// Sound, and of a later version.
    Newer(Newer),
}

/// A structure that a later release wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Newer {
    pub found: u8,
    /// The newest version of that structure that is known here.
    pub known: u8,
}

/// Binds structures to their segment: a copy of one in another segment, or elsewhere in the same, is not sound.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentKey {
    pub ordinal: u32,
    pub nonce: Nonce,
}

/// The checksum of a structure. The context keeps one kind of structure from passing for another.
fn checksum(context: &str, parts: &[&[u8]]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = blake3::Hasher::new_derive_key(context);
    for part in parts {
        hasher.update(part);
    }
    let mut kept = [0; CHECKSUM_BYTES];
    kept.copy_from_slice(&hasher.finalize().as_bytes()[..CHECKSUM_BYTES]);
    kept
}

/// The file name of a segment.
pub(crate) fn segment_file_name(ordinal: u32) -> String {
    format!("{ordinal:010}.segment")
}

/// The ordinal of a segment's file name; `None` for any other name.
pub(crate) fn segment_ordinal(name: &str) -> Option<u32> {
    let digits = name.strip_suffix(".segment")?;
    let all_digits = digits.len() == 10 && digits.bytes().all(|byte| byte.is_ascii_digit());
    if all_digits { digits.parse().ok() } else { None }
}
