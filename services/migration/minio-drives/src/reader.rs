//! Reads a range of a version, one part at a time: the stored bytes are decrypted, then decompressed.

use std::ops::Range;
use std::sync::Arc;
use std::{fmt, iter};

use bytes::Bytes;

use crate::blocks::Blocks;
use crate::error::{Result, unreadable};
use crate::version::{Location, Part};
use crate::{Drives, Version, dare, s2};

/// Yields exactly the plaintext of a range in blocks of at most 1 MiB, or ends with an error.
pub struct Reader(Blocks);

impl Drives {
    /// A compressed part is read from its start, so prefer one long range to many short ones.
    pub fn read(self: &Arc<Self>, version: &Version, range: Range<u64>) -> Result<Reader> {
        Reader::new(version, range)
    }
}

impl Reader {
    pub(crate) fn new(version: &Version, range: Range<u64>) -> Result<Self> {
        if let Some(reason) = &version.unreadable {
            return Err(unreadable(reason));
        }
        let location = version.location.clone().ok_or_else(|| unreadable("a delete marker has no content"))?;
        let mut pieces = Vec::new();
        let mut offset = 0;
        let mut stored_offset = 0;
        for part in &version.parts {
            let within = range.start.saturating_sub(offset)..range.end.saturating_sub(offset).min(part.plaintext_size);
            if !within.is_empty() {
                pieces.push((*part, stored_offset, within));
            }
            offset += part.plaintext_size;
            stored_offset += part.stored.size;
        }
        if range.start > range.end || range.end > offset {
            return Err(unreadable(format_args!("the range {range:?} is not within its {offset} bytes")));
        }
        let object_key = version.object_key.clone();
        let is_compressed = version.is_compressed;
        let read_part = move |(part, stored_offset, range): (Part, u64, Range<u64>)| {
            let stored = |range: Range<u64>| match location.clone() {
                Location::Shards(shards) => Ok(shards.read(part.stored, range)),
                Location::File(file) => file.read(stored_offset + range.start..stored_offset + range.end),
            };
            let decrypted = |range| match &object_key {
                Some(key) => dare::decrypt(key.of_part(part.stored.number), part.decrypted_size, range, stored),
                None => stored(range),
            };
            if is_compressed { Ok(s2::decompress(decrypted(0..part.decrypted_size)?, range)) } else { decrypted(range) }
        };
        let parts = pieces.into_iter().map(read_part);
        Ok(Self(Box::new(parts.flat_map(|blocks| blocks.unwrap_or_else(|error| Box::new(iter::once(Err(error))))))))
    }
}

impl Iterator for Reader {
    type Item = Result<Bytes>;

    fn next(&mut self) -> Option<Result<Bytes>> {
        Some(self.0.next()?.inspect_err(|_| self.0 = Box::new(iter::empty())))
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").finish_non_exhaustive()
    }
}
