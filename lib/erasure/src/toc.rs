//! A stripe's table of contents, which lists its extents and the objects for which they were written.
//!
//! It is stored at the end of the stripe's data and erasure-coded with it:
//!
//! ```text
//! data bytes   | extents ... | zeros | entries | trailer (64 bytes) |
//! ```
//!
//! Repair reads it to rewrite a stripe. After a disaster it locates backup files and moved extents, and lets objects be salvaged
//! as files. It cannot replace the metadata: it has no object attributes or encryption keys, and does not say whether a write was
//! committed. The layout is in `docs/formats/stripe.md`.

use std::ops::Range;

use cairn_core::units::{EXTENT_BYTES_MAX, OBJECT_KEY_BYTES_MAX, STRIPE_EXTENTS_MAX};
use cairn_core::{BucketId, ExtentId, ObjectKey, StripeId, VersionId, WriteId};
use minicbor::{Decode, Encode};

/// The newest version. It is written only for a stripe with a compressed extent, because a reader of version 1 would mistake the
/// compressed bytes for the object's.
pub const TOC_VERSION: u8 = 2;

pub const TRAILER_BYTES: usize = 64;

const MAGIC: [u8; 8] = *b"cairntoc";

/// The offset of the trailer's checksum, which covers the entries and the preceding trailer bytes.
const CHECKSUM_AT: usize = TRAILER_BYTES - CHECKSUM_BYTES;
const CHECKSUM_BYTES: usize = 16;

/// An upper bound on an entry's encoded size, excluding the key.
const ENTRY_FIXED_BYTES_MAX: usize = 120;

/// An upper bound on the size of all entries.
const ENTRIES_BYTES_MAX: usize = STRIPE_EXTENTS_MAX * (ENTRY_FIXED_BYTES_MAX + OBJECT_KEY_BYTES_MAX);

/// An extent and the object for which it was written.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct TocEntry {
    #[n(0)]
    pub extent: ExtentId,
    #[n(1)]
    pub bucket: BucketId,
    #[n(2)]
    pub key: ObjectKey,
    /// `None` for a first write, whose version is assigned at commit.
    #[n(3)]
    pub version: Option<VersionId>,
    /// The part number, in a multipart upload.
    #[n(4)]
    pub part: Option<u16>,
    /// The extent's offset in the object or part.
    #[n(5)]
    pub object_offset: u64,
    /// The extent's offset in the stripe's data.
    #[n(6)]
    pub offset: u64,
    /// The stored length.
    #[n(7)]
    pub length: u64,
    /// `None` if the extent is not object data.
    #[n(8)]
    pub origin: Option<Origin>,
}

/// The facts about an extent's original write that are needed to salvage objects without the metadata. Rewrites keep them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Origin {
    /// Whether the object or part ends with this extent.
    #[n(0)]
    pub is_last: bool,
    #[n(1)]
    pub is_encrypted: bool,
    /// The same for all extents of a streamed object or part. `None` if the extent is the only one.
    #[n(2)]
    pub write: Option<WriteId>,
    /// The length before compression. `None` if the extent is not compressed.
    #[n(3)]
    pub logical_length: Option<u32>,
}

impl Origin {
    /// For an extent that is a whole object or part.
    pub fn whole(is_encrypted: bool) -> Self {
        Self { is_last: true, is_encrypted, write: None, logical_length: None }
    }
}

impl TocEntry {
    /// An id that the extents of one write of an object or part share, and that no other extent has.
    pub fn write_id(&self) -> ExtentId {
        self.origin.and_then(|origin| origin.write).map_or(self.extent, |write| ExtentId { write, ordinal: 0 })
    }

    pub fn is_last(&self) -> bool {
        self.origin.is_some_and(|origin| origin.is_last)
    }

    pub fn is_encrypted(&self) -> bool {
        self.origin.is_some_and(|origin| origin.is_encrypted)
    }

    /// `None` if the extent is not compressed.
    pub fn logical_length(&self) -> Option<u32> {
        self.origin?.logical_length
    }

    /// An upper bound on the encoded size of an entry with this key.
    pub(crate) fn bytes_max(key: &ObjectKey) -> usize {
        ENTRY_FIXED_BYTES_MAX + key.as_str().len()
    }
}

/// A table of contents that cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidToc {
    /// The input is too short. Retry with the last `bytes` bytes of the stripe's data.
    #[error("the table of contents takes the last {bytes} bytes of the stripe's data")]
    Truncated { bytes: usize },
    /// Written by a newer release. The stripe is not damaged.
    #[error(
        "table of contents has version {found}, but this release supports up to {TOC_VERSION}; run a newer release"
    )]
    Newer { found: u8 },
    /// The data is not this stripe's table of contents. If the chunk checksums matched, it was written incorrectly.
    #[error("malformed table of contents: {0}")]
    Malformed(&'static str),
}

#[derive(Debug, Default)]
pub(crate) struct TocWriter {
    entries: Vec<u8>,
    count: u32,
    has_compressed: bool,
}

impl TocWriter {
    pub(crate) fn push(&mut self, entry: &TocEntry) {
        let before = self.entries.len();
        minicbor::encode(entry, &mut self.entries).expect("writing to memory does not fail");
        let taken = self.entries.len() - before;
        assert!(taken <= TocEntry::bytes_max(&entry.key), "an entry of {taken} bytes is longer than was reserved");
        self.count += 1;
        self.has_compressed |= entry.logical_length().is_some();
    }

    pub(crate) fn bytes(&self) -> usize {
        self.entries.len() + TRAILER_BYTES
    }

    /// Appends the entries and the trailer to `out`.
    pub(crate) fn finish(&self, stripe: StripeId, out: &mut Vec<u8>) {
        let mut trailer = [0; TRAILER_BYTES];
        trailer[..8].copy_from_slice(&MAGIC);
        trailer[8] = if self.has_compressed { TOC_VERSION } else { 1 };
        trailer[12..16].copy_from_slice(&self.count.to_be_bytes());
        trailer[16..20].copy_from_slice(&(self.entries.len() as u32).to_be_bytes());
        trailer[24..40].copy_from_slice(&stripe.0.to_bytes());
        let checksum = checksum(&self.entries, &trailer);
        trailer[CHECKSUM_AT..].copy_from_slice(&checksum);
        out.extend_from_slice(&self.entries);
        out.extend_from_slice(&trailer);
    }
}

/// Decodes the table from `tail`, the end of the stripe's data. A few KiB usually suffice; otherwise
/// [`InvalidToc::Truncated`] gives the required length.
pub fn read_toc(stripe: StripeId, tail: &[u8]) -> Result<Vec<TocEntry>, InvalidToc> {
    let Some((before, trailer)) = tail.split_last_chunk::<TRAILER_BYTES>() else {
        return Err(InvalidToc::Truncated { bytes: TRAILER_BYTES });
    };
    if trailer[..8] != MAGIC {
        return Err(InvalidToc::Malformed("bad magic"));
    }
    match trailer[8] {
        0 => return Err(InvalidToc::Malformed("invalid version")),
        1..=TOC_VERSION => {}
        found => return Err(InvalidToc::Newer { found }),
    }
    let u32_at = |at: usize| u32::from_be_bytes([trailer[at], trailer[at + 1], trailer[at + 2], trailer[at + 3]]);
    let (count, length) = (u32_at(12) as usize, u32_at(16) as usize);
    if count > STRIPE_EXTENTS_MAX || length > ENTRIES_BYTES_MAX {
        return Err(InvalidToc::Malformed("too many entries"));
    }
    if before.len() < length {
        return Err(InvalidToc::Truncated { bytes: length + TRAILER_BYTES });
    }
    let entries = &before[before.len() - length..];
    if checksum(entries, trailer) != trailer[CHECKSUM_AT..] {
        return Err(InvalidToc::Malformed("checksum mismatch"));
    }
    if trailer[24..40] != stripe.0.to_bytes() {
        return Err(InvalidToc::Malformed("wrong stripe id"));
    }
    let mut decoder = minicbor::Decoder::new(entries);
    let mut read: Vec<TocEntry> = Vec::with_capacity(count);
    let mut used: Range<u64> = 0..0;
    for _ in 0..count {
        let entry: TocEntry = decoder.decode().map_err(|_| InvalidToc::Malformed("entry"))?;
        if entry.offset < used.end || entry.length.max(entry.logical_length().map_or(0, u64::from)) > EXTENT_BYTES_MAX {
            return Err(InvalidToc::Malformed("extents that overlap or are too long"));
        }
        let end = entry.offset.checked_add(entry.length).ok_or(InvalidToc::Malformed("extent end overflows"))?;
        used = entry.offset..end;
        read.push(entry);
    }
    if decoder.position() != entries.len() {
        return Err(InvalidToc::Malformed("trailing bytes after the last entry"));
    }
    Ok(read)
}

fn checksum(entries: &[u8], trailer: &[u8; TRAILER_BYTES]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = blake3::Hasher::new_derive_key("cairn 2026 stripe table of contents v1");
    hasher.update(entries).update(&trailer[..CHECKSUM_AT]);
    let mut truncated = [0; CHECKSUM_BYTES];
    truncated.copy_from_slice(&hasher.finalize().as_bytes()[..CHECKSUM_BYTES]);
    truncated
}

#[cfg(test)]
mod tests;
