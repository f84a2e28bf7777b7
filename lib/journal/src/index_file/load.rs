//! Reads the index file at startup, and changes nothing.
//!
//! The file is read twice, so that it need not fit in memory. The first pass verifies all of it, because a corrupt
//! frame may hide deletes in any segment. The second pass fetches the records in segment order.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::frames::{FrameFile, corrupt};
use super::{FILE_NAME, TRANSFER_BYTES};
use crate::format::{BLOCK_BYTES, Chain, Decoded, Entry, Frame, FrameContent, IndexHeader, Summary};
use crate::options::OwnerKind;
use crate::sealed::read_footer;
use crate::segments::Segments;

/// Two summaries up to this far apart are fetched with one read. On a hard disk, reading the gap is faster than a seek.
const GAP_BYTES_MAX: u64 = 1024 * 1024;

/// The combined frames of one segment.
#[derive(Debug)]
pub(super) struct StoredSegment {
    summary: Summary,
    /// The position of the summary's frame.
    pub frame: Range<u64>,
    /// The total size of the summary's frame and the segment's later frames.
    pub stored_bytes: u64,
    live_records: u32,
    deleted: Vec<u32>,
    /// Whether the segment can be loaded without opening it.
    pub trusted: bool,
}

/// A verified index file.
#[derive(Debug)]
pub(crate) struct LoadedIndex {
    pub(super) file: FrameFile,
    /// The indexed segments, without those whose files are no longer in the journal's directory.
    pub(super) stored: BTreeMap<u32, StoredSegment>,
    /// The highest segment ordinal in any frame. A new segment needs a higher one, or the next start would discard the index file
    /// as stale.
    pub last_ordinal: Option<u32>,
    /// Summaries that were read ahead.
    fetched: BTreeMap<u32, Bytes>,
}

impl LoadedIndex {
    /// `ordinals` are the segments in the directory, in ascending order. After an error the file must be discarded.
    pub fn load(segments: &Segments, owner: OwnerKind, ordinals: &[u32]) -> io::Result<Self> {
        let file = segments.files.open(&segments.dir.join(FILE_NAME))?;
        let mut block = [0; BLOCK_BYTES as usize];
        file.read_exact_at(&mut block, 0)?;
        let header = IndexHeader::decode(&block).ok_or_else(|| corrupt("the header is corrupt"))?;
        let file = FrameFile { file, end: header.end, chain: header.chain };
        let mut index = Self { file, stored: BTreeMap::new(), last_ordinal: None, fetched: BTreeMap::new() };
        let (mut at, mut chain) = (BLOCK_BYTES, Chain::default());
        while at < header.end {
            for frame in index.file.read_frames(at, TRANSFER_BYTES)? {
                index.last_ordinal = index.last_ordinal.max(Some(frame.ordinal()));
                if ordinals.binary_search(&frame.ordinal()).is_ok() {
                    index.apply(&frame, at).ok_or_else(|| corrupt("a frame is invalid"))?;
                }
                (at, chain) = (at + frame.stored_bytes(), chain.then(&frame));
            }
        }
        if chain != header.chain {
            return Err(corrupt("the frames do not match the header"));
        }
        for (ordinal, stored) in &mut index.stored {
            // A segment without live records will be removed, so do not take the index file's word for that: the start must open
            // the segment to confirm it.
            stored.trusted = stored.deleted.len() < stored.live_records as usize && !header.changed.contains(ordinal);
            stored.deleted.sort_unstable();
        }
        index.check_newest(segments, owner)?;
        Ok(index)
    }

    fn apply(&mut self, frame: &Frame, at: u64) -> Option<()> {
        let (ordinal, stored_bytes) = (frame.ordinal(), frame.stored_bytes());
        match frame.content()? {
            FrameContent::Summary { summary, live_records } => {
                let (frame, deleted) = (at..at + stored_bytes, Vec::new());
                let stored = StoredSegment { summary, frame, stored_bytes, live_records, deleted, trusted: false };
                self.stored.insert(ordinal, stored);
            }
            FrameContent::Deletes { offsets, punched_bytes } => {
                let stored = self.stored.get_mut(&ordinal)?;
                stored.deleted.extend(offsets);
                stored.summary.punched_bytes = punched_bytes;
                stored.stored_bytes += stored_bytes;
            }
        }
        Some(())
    }

    /// Detects an index file from another journal, or a stale one whose ordinals were reused. Checking the newest summary is
    /// enough: an ordinal is reused only after all higher ones were removed, so if any summary describes the wrong segment, the
    /// newest does too.
    fn check_newest(&self, segments: &Segments, owner: OwnerKind) -> io::Result<()> {
        let Some(StoredSegment { summary, .. }) = self.stored.values().rfind(|stored| stored.trusted) else {
            return Ok(());
        };
        let file = segments.files.open(&segments.path(summary.key.ordinal))?;
        match read_footer(&*file, summary.key.ordinal, file.len()?)? {
            Decoded::Valid(footer) if footer.trailer.key == summary.key && footer.trailer.owner == owner => Ok(()),
            _ => Err(corrupt("the newest segment that it lists has another footer")),
        }
    }

    pub fn is_trusted(&self, ordinal: u32) -> bool {
        self.stored.get(&ordinal).is_some_and(|stored| stored.trusted)
    }

    /// Returns the summary and the live records of a trusted segment. Calls must be in ascending order.
    pub fn segment(&mut self, ordinal: u32) -> io::Result<(Summary, Vec<Entry>)> {
        if !self.fetched.contains_key(&ordinal) {
            self.fetch_from(ordinal)?;
        }
        let frame = self.fetched.remove(&ordinal).and_then(Frame::decode).filter(|frame| frame.ordinal() == ordinal);
        let mut entries = frame.and_then(|frame| frame.entries()).ok_or_else(|| corrupt("a summary is corrupt"))?;
        let stored = &self.stored[&ordinal];
        entries.retain(|entry| stored.deleted.binary_search(&(entry.offset as u32)).is_err());
        Ok((stored.summary, entries))
    }

    /// Reads ahead the summaries of the segments from `first` on. They are read in file order, which differs from segment order
    /// where a summary was replaced.
    fn fetch_from(&mut self, first: u32) -> io::Result<()> {
        let (mut wanted, mut wanted_bytes) = (Vec::new(), 0);
        for (&ordinal, stored) in self.stored.range(first..).filter(|(_, stored)| stored.trusted) {
            wanted.push((ordinal, stored.frame.clone()));
            wanted_bytes += stored.frame.end - stored.frame.start;
            if wanted_bytes >= TRANSFER_BYTES {
                break;
            }
        }
        wanted.sort_unstable_by_key(|(_, frame)| frame.start);
        let mut rest = &wanted[..];
        while let Some((_, Range { start, .. })) = rest.first() {
            let is_near = |pair: &&[(u32, Range<u64>)]| {
                pair[1].1.start - pair[0].1.end <= GAP_BYTES_MAX && pair[1].1.start - start <= 2 * TRANSFER_BYTES
            };
            let (run, later) = rest.split_at(1 + rest.windows(2).take_while(is_near).count());
            let bytes = self.file.read(*start..run[run.len() - 1].1.end)?;
            for (ordinal, frame) in run {
                // Copy the frame, so that the whole read buffer, with the gaps between frames, does not stay in memory.
                let frame = &bytes[(frame.start - start) as usize..(frame.end - start) as usize];
                self.fetched.insert(*ordinal, Bytes::copy_from_slice(frame));
            }
            rest = later;
        }
        Ok(())
    }
}
