//! The on-disk format, with one submodule per structure. `docs/formats/journal.md` has the offset tables.
//!
//! Every structure has a magic number and a checksum whose position and coverage are the same in all versions. A
//! version number is trusted only if the checksum matches, which distinguishes a newer version from corruption.

mod entry;
mod envelope;
mod fields;
mod footer;
mod group;
mod index_file;
mod layout;
mod segment;
#[cfg(test)]
mod tests;

pub(crate) use entry::{Entry, EntryKind};
pub(crate) use envelope::{ENVELOPE_BYTES, Envelope};
pub(crate) use footer::Footer;
pub(crate) use group::{DurableEnd, Group};
pub(crate) use index_file::{Chain, Frame, FrameContent, IndexHeader, Summary};
pub use layout::BLOCK_BYTES;
pub(crate) use layout::{STEP_BYTES, block_start, is_small, record_offset, round_up_to_block, stored_bytes};
pub(crate) use segment::SegmentHeader;

/// The format version of all structures, except those that need [`VERSION_SHARED`].
const VERSION: u8 = 1;

/// The version of a group header or footer that lists a record starting inside a block. Other lists keep version 1.
const VERSION_SHARED: u8 = 2;

/// Checksums are BLAKE3 truncated to 128 bits.
pub(crate) const CHECKSUM_BYTES: usize = 16;

/// A random value that distinguishes a segment's structures from those of every other segment on any drive.
pub(crate) type Nonce = [u8; 16];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Decoded<T> {
    Valid(T),
    Zero,
    /// Corrupt, or a different structure.
    Invalid,
    /// Intact, but of a newer version.
    Newer(Newer),
}

/// The version of a structure written by a newer release, and the latest supported one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Newer {
    pub found: u8,
    pub known: u8,
}

/// Binds structures to their segment, so that a misdirected copy is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentKey {
    pub ordinal: u32,
    pub nonce: Nonce,
}

/// `context` differs for each kind of structure, so that one kind never passes as another.
fn checksum(context: &str, parts: &[&[u8]]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = blake3::Hasher::new_derive_key(context);
    for part in parts {
        hasher.update(part);
    }
    let mut truncated = [0; CHECKSUM_BYTES];
    truncated.copy_from_slice(&hasher.finalize().as_bytes()[..CHECKSUM_BYTES]);
    truncated
}

pub(crate) fn segment_file_name(ordinal: u32) -> String {
    format!("{ordinal:010}.segment")
}

/// `None` if this is not the name of a segment's file.
pub fn segment_ordinal(name: &str) -> Option<u32> {
    let digits = name.strip_suffix(".segment")?;
    let all_digits = digits.len() == 10 && digits.bytes().all(|byte| byte.is_ascii_digit());
    if all_digits { digits.parse().ok() } else { None }
}
