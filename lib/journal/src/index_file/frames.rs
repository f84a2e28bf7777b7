//! Reads and appends the frames of an index file.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::files::File;
use crate::format::{BLOCK_BYTES, Chain, Frame, IndexHeader};

pub(super) fn corrupt(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// An index file and the end of its synced frames.
#[derive(Debug, Clone)]
pub(super) struct FrameFile {
    pub file: Arc<dyn File>,
    pub end: u64,
    pub chain: Chain,
}

impl FrameFile {
    pub fn empty(file: Arc<dyn File>) -> Self {
        Self { file, end: BLOCK_BYTES, chain: Chain::default() }
    }

    /// Writes and syncs frames. Recovery ignores them until [`Self::commit`], so an error leaves the file valid.
    pub fn append(&mut self, frames: &[Frame]) -> io::Result<()> {
        if frames.is_empty() {
            return Ok(());
        }
        let bytes = Bytes::from(frames.iter().map(|frame| &frame.bytes()[..]).collect::<Vec<_>>().concat());
        let end = self.end + bytes.len() as u64;
        self.file.write_all_vectored_at(&[bytes], self.end)?;
        self.file.sync_data()?;
        (self.end, self.chain) = (end, frames.iter().fold(self.chain, Chain::then));
        Ok(())
    }

    /// Overwrites and syncs the header. This needs no free space.
    pub fn commit(&self, changed: Vec<u32>) -> io::Result<()> {
        self.file.write_all_vectored_at(&[IndexHeader { end: self.end, chain: self.chain, changed }.encode()], 0)?;
        self.file.sync_data()
    }

    pub fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.file.read_exact_at(&mut bytes, range.start)?;
        Ok(Bytes::from(bytes))
    }

    /// Reads the frames that fit in `bytes_max`, and at least one.
    pub fn read_frames(&self, start: u64, bytes_max: u64) -> io::Result<Vec<Frame>> {
        let mut bytes = self.read(start..self.end.min(start + bytes_max.max(4)))?;
        let first = Frame::peek(&bytes).filter(|&length| start + length as u64 <= self.end);
        let first = first.ok_or_else(|| corrupt("a frame has an invalid length"))?;
        if first > bytes.len() {
            bytes = self.read(start..start + first as u64)?;
        }
        let mut frames = Vec::new();
        while let Some(length) = Frame::peek(&bytes).filter(|&length| length <= bytes.len()) {
            frames.push(Frame::decode(bytes.split_to(length)).ok_or_else(|| corrupt("a frame is corrupt"))?);
        }
        Ok(frames)
    }
}
