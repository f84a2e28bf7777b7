//! Reads a segment during recovery, through the page cache or directly from the device.

use std::cell::Cell;
use std::io;

use bytes::Bytes;

use crate::files::File;
use crate::format::BLOCK_BYTES;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadMode {
    /// Sufficient for data that is known to be synced.
    Cached,
    /// Required for data that may not be synced, because a failed sync leaves bytes in the page cache that the device never
    /// received.
    Direct,
}

pub(super) struct Source<'a> {
    pub file: &'a dyn File,
    pub mode: ReadMode,
    /// The file's length, rounded down to whole blocks.
    pub end: u64,
    /// Set if direct I/O was unsupported and the page cache was used instead.
    pub used_page_cache: Cell<bool>,
}

impl<'a> Source<'a> {
    pub fn new(file: &'a dyn File, mode: ReadMode, file_bytes: u64) -> Self {
        Self { file, mode, end: file_bytes - file_bytes % BLOCK_BYTES, used_page_cache: Cell::new(false) }
    }

    pub fn read(&self, offset: u64, length: u64) -> io::Result<Bytes> {
        assert!(offset + length <= self.end, "a read inside the segment");
        let mut bytes = vec![0; usize::try_from(length).expect("no part of a segment is longer than memory")];
        match self.mode {
            ReadMode::Cached => self.file.read_exact_at(&mut bytes, offset)?,
            ReadMode::Direct => match self.file.read_exact_at_direct(&mut bytes, offset) {
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    self.used_page_cache.set(true);
                    self.file.read_exact_at(&mut bytes, offset)?;
                }
                result => result?,
            },
        }
        Ok(Bytes::from(bytes))
    }

    /// The first block from `at` on that is not in a hole, or `at` itself without `SEEK_DATA`. ZFS has reported false holes, so
    /// the block at `at` is skipped only if it reads as zeros.
    pub fn next_block(&self, at: u64) -> io::Result<Option<u64>> {
        if at >= self.end {
            return Ok(None);
        }
        let data = match self.file.next_data(at) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Some(at),
            result => result?,
        };
        let block = data.map(|data| data - data % BLOCK_BYTES);
        if block != Some(at) && !self.read(at, BLOCK_BYTES).is_ok_and(|bytes| bytes.iter().all(|&byte| byte == 0)) {
            return Ok(Some(at));
        }
        Ok(block.filter(|&block| block < self.end))
    }
}
