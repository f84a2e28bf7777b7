//! Scans a segment that has no valid footer.
//!
//! The scan follows the group headers. After an invalid header it tries each block, and within a block each offset at which a
//! small record can start. Each record can be identified by its envelope, so a lost group header loses no record.

use std::cell::Cell;
use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::source::Source;
use super::{BodyReader, RecoveryHandler};
use crate::format::{
    BLOCK_BYTES, Decoded, Entry, EntryKind, Envelope, Group, Newer, STEP_BYTES, SegmentKey, block_start, is_small,
};
use crate::reader::decode_header;
use crate::record::RecordHeader;

/// More read errors than this in one segment indicate a failing device, and recovery is aborted.
const UNREADABLE_MAX: usize = 64;

/// Most blocks of an open segment are zeros. Comparing them with this is much faster than testing each byte.
static ZERO_BLOCK: [u8; BLOCK_BYTES as usize] = [0; BLOCK_BYTES as usize];

/// The read size while searching for the next valid structure.
const WINDOW_BYTES: u64 = 1024 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// A record that passed all required checks.
    Intact,
    /// A punched record.
    Gone,
    /// A record whose punch is visible in the page cache but did not reach the device.
    DeleteNotDurable,
    /// A corrupt record or byte range.
    Corrupt,
    Unreadable,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Piece {
    pub entry: Entry,
    pub state: State,
}

#[derive(Debug, Default)]
pub(super) struct Scan {
    /// In offset order.
    pub pieces: Vec<Piece>,
    /// The highest durable end in this segment that one of its groups records.
    pub durable: u64,
    /// Greater than every record's sequence number.
    pub next_sequence: u64,
    /// The end of the clean shutdown marker, if nothing follows it.
    pub clean_end: Option<u64>,
}

#[derive(Debug)]
pub(super) enum ScanError {
    Newer(Newer),
    Failed(io::Error),
}

pub(super) struct Scanner<'a> {
    source: &'a Source<'a>,
    key: SegmentKey,
    /// Verifies record bodies. `None` if they are known to be durable.
    handler: Option<&'a mut dyn RecoveryHandler>,
    scan: Scan,
    window: Option<(u64, Bytes)>,
    /// The offset and data of the last block that was read for a record, kept because small records share blocks. The data is
    /// `None` if the read failed.
    last_block: Option<(u64, Option<Bytes>)>,
    /// Whether the previous block held nothing valid, in which case reads use a large window.
    searching: bool,
    unreadable: usize,
}

/// Scans from an offset to the end of the segment.
pub(super) fn scan<'a>(
    source: &'a Source<'a>,
    key: SegmentKey,
    from: u64,
    handler: Option<&'a mut dyn RecoveryHandler>,
) -> Result<Scan, ScanError> {
    let mut scanner = Scanner::new(source, key, handler);
    scanner.run(from)?;
    Ok(scanner.scan)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeySearch {
    Found(SegmentKey),
    /// No valid group was found, and some blocks were unreadable.
    Unreadable,
    /// No valid group exists.
    NotFound,
}

/// Recovers the key of a segment with a damaged header from its first valid group.
pub(super) fn find_key(source: &Source<'_>, ordinal: u32) -> Result<KeySearch, ScanError> {
    let key = SegmentKey { ordinal, nonce: [0; 16] };
    let mut scanner = Scanner::new(source, key, None);
    scanner.searching = true;
    let mut at = BLOCK_BYTES;
    while let Some(block_at) = source.next_block(at).map_err(ScanError::Failed)? {
        if let Some(block) = scanner.block(block_at)?
            && let Some((key, _)) = scanner.group(block_at, &block)?
        {
            return Ok(KeySearch::Found(key));
        }
        at = block_at + BLOCK_BYTES;
    }
    Ok(if scanner.unreadable > 0 { KeySearch::Unreadable } else { KeySearch::NotFound })
}

impl<'a> Scanner<'a> {
    fn new(source: &'a Source<'a>, key: SegmentKey, handler: Option<&'a mut dyn RecoveryHandler>) -> Self {
        Self {
            source,
            key,
            handler,
            scan: Scan::default(),
            window: None,
            last_block: None,
            searching: false,
            unreadable: 0,
        }
    }

    fn run(&mut self, from: u64) -> Result<(), ScanError> {
        let mut at = from;
        while let Some(block_at) = self.source.next_block(at).map_err(ScanError::Failed)? {
            at = self.step(block_at)?;
            assert!(at > block_at, "the scan makes progress");
        }
        Ok(())
    }

    /// Processes whatever starts at this block and returns the next offset.
    fn step(&mut self, at: u64) -> Result<u64, ScanError> {
        let Some(block) = self.block(at)? else {
            self.push_unrecognized(at, State::Unreadable);
            return Ok(at + BLOCK_BYTES);
        };
        if ZERO_BLOCK.starts_with(&block) {
            // This is probably the start of a long range that the writer filled with zeros in advance, so switch to large reads.
            self.searching = true;
            return Ok(at + BLOCK_BYTES);
        }
        self.scan.clean_end = None;
        if let Some((key, group)) = self.group(at, &block)?
            && key == self.key
        {
            self.searching = false;
            return self.scan_group(&group);
        }
        if let Some(header) = self.record(at, Some(block.clone()))? {
            let location = header.info.location;
            if !is_small(location.length) && location.end() <= self.source.end {
                self.searching = false;
                let state = self.verify(&header)?;
                self.push(entry_of(&header), state);
                return Ok(location.end());
            }
        }
        self.searching = !self.small_records(at, &block)?;
        if self.searching {
            self.push_unrecognized(at, State::Corrupt);
        }
        Ok(at + BLOCK_BYTES)
    }

    /// Searches a block whose group header is lost for small records, and returns whether any has a valid header. The whole block
    /// is searched, because a deleted or damaged record may precede intact ones.
    fn small_records(&mut self, at: u64, block: &Bytes) -> Result<bool, ScanError> {
        let key = self.key;
        let mut found = Vec::new();
        let mut end = 0;
        for begin in Envelope::candidate_offsets(block, &key) {
            if begin < end {
                continue;
            }
            let fits = |length: u64| is_small(length) && begin + length as usize <= block.len();
            let header = match decode_header(&key, at + begin as u64, &block.slice(begin..)) {
                Decoded::Valid(header) if fits(header.info.location.length) => Some(header),
                Decoded::Newer(newer) => return Err(ScanError::Newer(newer)),
                Decoded::Valid(_) | Decoded::Zero | Decoded::Invalid => None,
            };
            end = header.as_ref().map_or(end, |header| begin + header.info.location.length as usize);
            found.push((at + begin as u64, header));
        }
        let any_intact = found.iter().any(|(_, header)| header.is_some());
        if !any_intact {
            return Ok(false);
        }
        for (offset, header) in found {
            match header {
                Some(header) => {
                    let state = self.verify(&header)?;
                    self.push(entry_of(&header), state);
                }
                None => {
                    self.scan.pieces.push(Piece { entry: unnamed_entry(offset, STEP_BYTES), state: State::Corrupt })
                }
            }
        }
        Ok(true)
    }

    fn scan_group(&mut self, group: &Group) -> Result<u64, ScanError> {
        let end = group.end();
        if group.durable.segment == self.key.ordinal {
            self.scan.durable = self.scan.durable.max(group.durable.offset);
        }
        self.scan.next_sequence = self.scan.next_sequence.max(group.first_sequence);
        self.scan.clean_end = group.clean.then_some(end);
        for entry in &group.entries {
            let state = self.check_entry(entry)?;
            self.push(*entry, state);
        }
        Ok(end)
    }

    /// Checks a record listed in a group header.
    fn check_entry(&mut self, entry: &Entry) -> Result<State, ScanError> {
        let begin = block_start(entry.offset);
        let block = match &self.last_block {
            Some((at, block)) if *at == begin => block.clone(),
            _ => self.try_read(begin, BLOCK_BYTES)?,
        };
        self.last_block = Some((begin, block.clone()));
        let Some(block) = block else { return Ok(State::Unreadable) };
        let front = block.slice((entry.offset - begin) as usize..);
        if Envelope::peek(&front) == Decoded::Zero {
            return Ok(State::Gone);
        }
        match self.record(entry.offset, Some(front))? {
            Some(header) if entry_of(&header) == *entry => self.verify(&header),
            // `record` returns `None` for both read errors and corruption, so read again to tell them apart.
            _ if self.unreadable_at(entry) => Ok(State::Unreadable),
            _ => Ok(State::Corrupt),
        }
    }

    /// Whether the record's envelope and header span several blocks, and reading them fails.
    fn unreadable_at(&self, entry: &Entry) -> bool {
        let front_bytes = entry.info(self.key.ordinal).map_or(0, |info| info.body_start);
        front_bytes > BLOCK_BYTES && self.source.read(entry.offset, front_bytes).is_err()
    }

    /// Returns the record header at an offset, if it is valid.
    fn record(&mut self, at: u64, front: Option<Bytes>) -> Result<Option<RecordHeader>, ScanError> {
        let Some(front) = front else { return Ok(None) };
        let Decoded::Valid(needed) = Envelope::peek(&front) else { return Ok(None) };
        let front = if needed <= front.len() {
            front
        } else if at + needed as u64 > self.source.end {
            return Ok(None);
        } else {
            match self.try_read(at, needed as u64)? {
                Some(front) => front,
                None => return Ok(None),
            }
        };
        match decode_header(&self.key, at, &front) {
            Decoded::Valid(header) => Ok(Some(header)),
            Decoded::Newer(newer) => Err(ScanError::Newer(newer)),
            Decoded::Zero | Decoded::Invalid => Ok(None),
        }
    }

    /// Asks the owner to verify the body, if required.
    fn verify(&mut self, header: &RecordHeader) -> Result<State, ScanError> {
        let Some(handler) = &mut self.handler else { return Ok(State::Intact) };
        let (source, body_at) = (self.source, header.info.location.offset + header.info.body_start);
        let read = move |range: Range<u64>| source.read(body_at + range.start, range.end - range.start);
        let body = BodyReader { bytes: header.info.body_bytes(), failed: Cell::new(false), read: &read };
        let intact = handler.verify(header, &body);
        if body.failed.get() {
            self.count_unreadable(io::Error::other("a record's body cannot be read"))?;
            return Ok(State::Unreadable);
        }
        Ok(if intact { State::Intact } else { State::Corrupt })
    }

    /// Returns the valid group header at a block. It may belong to another segment.
    fn group(&mut self, at: u64, block: &Bytes) -> Result<Option<(SegmentKey, Group)>, ScanError> {
        let Some(header_bytes) = Group::peek(block, self.source.end - at) else { return Ok(None) };
        let header = if header_bytes == BLOCK_BYTES {
            block.clone()
        } else {
            match self.try_read(at, header_bytes)? {
                Some(header) => header,
                None => return Ok(None),
            }
        };
        match Group::decode(&header, self.key.ordinal, at, self.source.end) {
            Decoded::Valid(found) => Ok(Some(found)),
            Decoded::Newer(newer) => Err(ScanError::Newer(newer)),
            Decoded::Zero | Decoded::Invalid => Ok(None),
        }
    }

    /// Reads one block. While the scan searches for a valid structure, it reads [`WINDOW_BYTES`] at once and serves blocks from
    /// them.
    fn block(&mut self, at: u64) -> Result<Option<Bytes>, ScanError> {
        if let Some((start, window)) = &self.window
            && let Some(skip) = at.checked_sub(*start)
            && skip + BLOCK_BYTES <= window.len() as u64
        {
            return Ok(Some(window.slice(skip as usize..(skip + BLOCK_BYTES) as usize)));
        }
        if self.searching {
            let length = WINDOW_BYTES.min(self.source.end - at);
            if let Ok(window) = self.source.read(at, length) {
                let block = window.slice(..BLOCK_BYTES as usize);
                self.window = Some((at, window));
                return Ok(Some(block));
            }
            // The window contains a bad block. Fall back to single blocks.
        }
        self.try_read(at, BLOCK_BYTES)
    }

    /// Returns `None` on a read error, or fails after too many.
    fn try_read(&mut self, at: u64, length: u64) -> Result<Option<Bytes>, ScanError> {
        match self.source.read(at, length) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) => {
                self.count_unreadable(error)?;
                Ok(None)
            }
        }
    }

    fn count_unreadable(&mut self, error: io::Error) -> Result<(), ScanError> {
        self.unreadable += 1;
        if self.unreadable > UNREADABLE_MAX { Err(ScanError::Failed(error)) } else { Ok(()) }
    }

    fn push(&mut self, entry: Entry, state: State) {
        self.scan.next_sequence = self.scan.next_sequence.max(entry.sequence.saturating_add(1));
        self.scan.pieces.push(Piece { entry, state });
    }

    /// Records an unrecognized block, merging it with the preceding range if possible.
    fn push_unrecognized(&mut self, at: u64, state: State) {
        self.scan.clean_end = None;
        if let Some(last) = self.scan.pieces.last_mut()
            && last.entry.name.is_none()
            && last.state == state
            && last.entry.offset.is_multiple_of(BLOCK_BYTES)
            && last.entry.offset + last.entry.length == at
        {
            last.entry.length += BLOCK_BYTES;
            return;
        }
        self.scan.pieces.push(Piece { entry: unnamed_entry(at, BLOCK_BYTES), state });
    }
}

fn unnamed_entry(offset: u64, length: u64) -> Entry {
    Entry { sequence: 0, offset, length, header_bytes: 0, name: None, kind: EntryKind::Damaged }
}

fn entry_of(header: &RecordHeader) -> Entry {
    Entry {
        sequence: header.info.sequence,
        offset: header.info.location.offset,
        length: header.info.location.length,
        header_bytes: header.header.len() as u32,
        name: Some(header.info.name),
        kind: EntryKind::Record,
    }
}
