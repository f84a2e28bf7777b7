//! Scans a segment that has no valid footer.
//!
//! The scan follows the group headers. After an invalid header it continues block by block, and in steps within blocks
//! of small records. Each record can be identified by its envelope, so a lost group header loses no record.

use std::cell::Cell;
use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::source::Source;
use super::{BodyReader, Owner};
use crate::format::{
    BLOCK_BYTES, Entry, EntryKind, Envelope, Group, Look, Newer, STEP_BYTES, SegmentKey, block_of, is_small,
};
use crate::reader::look_at_head;
use crate::record::RecordHead;

/// More read errors than this in one segment indicate a failing device, and recovery is aborted.
const UNREADABLE_MAX: usize = 64;

/// The read size while searching for the next valid structure.
const WINDOW_BYTES: u64 = 1024 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// A record that passed all required checks.
    Sound,
    /// A punched record.
    Gone,
    /// A record whose punch is visible in the page cache but did not reach the device.
    Undone,
    /// A corrupt record or byte range.
    Bad,
    /// The read failed.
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
pub(super) enum Stop {
    Newer(Newer),
    Failed(io::Error),
}

pub(super) struct Scanner<'a> {
    source: &'a Source<'a>,
    key: SegmentKey,
    /// Verifies record bodies. `None` if they are known to be durable.
    owner: Option<&'a mut dyn Owner>,
    scan: Scan,
    window: Option<(u64, Bytes)>,
    /// The last block read for a record, or `None` for its data if the read failed. Small records share it.
    shared: Option<(u64, Option<Bytes>)>,
    /// Whether the previous block held nothing valid, in which case reads use a large window.
    lost: bool,
    unreadable: usize,
}

/// Scans from an offset to the end of the segment.
pub(super) fn scan<'a>(
    source: &'a Source<'a>,
    key: SegmentKey,
    from: u64,
    owner: Option<&'a mut dyn Owner>,
) -> Result<Scan, Stop> {
    let mut scanner = Scanner::new(source, key, owner);
    scanner.run(from)?;
    Ok(scanner.scan)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Search {
    Found(SegmentKey),
    /// No valid group was found, and some blocks were unreadable.
    Unread,
    /// No valid group exists.
    Nothing,
}

/// Recovers the key of a segment with a damaged header from its first valid group.
pub(super) fn find_key(source: &Source<'_>, ordinal: u32) -> Result<Search, Stop> {
    let key = SegmentKey { ordinal, nonce: [0; 16] };
    let mut scanner = Scanner::new(source, key, None);
    scanner.lost = true;
    let mut at = BLOCK_BYTES;
    while let Some(block_at) = source.next_block(at).map_err(Stop::Failed)? {
        if let Some(block) = scanner.block(block_at)?
            && let Some((key, _)) = scanner.group(block_at, &block)?
        {
            return Ok(Search::Found(key));
        }
        at = block_at + BLOCK_BYTES;
    }
    Ok(if scanner.unreadable > 0 { Search::Unread } else { Search::Nothing })
}

impl<'a> Scanner<'a> {
    fn new(source: &'a Source<'a>, key: SegmentKey, owner: Option<&'a mut dyn Owner>) -> Self {
        Self { source, key, owner, scan: Scan::default(), window: None, shared: None, lost: false, unreadable: 0 }
    }

    fn run(&mut self, from: u64) -> Result<(), Stop> {
        let mut at = from;
        while let Some(block_at) = self.source.next_block(at).map_err(Stop::Failed)? {
            at = self.step(block_at)?;
            assert!(at > block_at, "the scan makes progress");
        }
        Ok(())
    }

    /// Processes whatever starts at this block and returns the next offset.
    fn step(&mut self, at: u64) -> Result<u64, Stop> {
        let Some(block) = self.block(at)? else {
            self.stray(at, State::Unreadable);
            return Ok(at + BLOCK_BYTES);
        };
        if block.iter().all(|&byte| byte == 0) {
            // Probably zero-fill, which spans many blocks.
            self.lost = true;
            return Ok(at + BLOCK_BYTES);
        }
        self.scan.clean_end = None;
        if let Some((key, group)) = self.group(at, &block)?
            && key == self.key
        {
            self.lost = false;
            return self.take_group(&group);
        }
        if let Some(head) = self.record(at, Some(block.clone()))? {
            let place = head.info.place;
            if !is_small(place.length) && place.end() <= self.source.end {
                self.lost = false;
                let state = self.verify(&head)?;
                self.push(entry_of(&head), state);
                return Ok(place.end());
            }
        }
        self.lost = !self.small_records(at, &block)?;
        if self.lost {
            self.stray(at, State::Bad);
        }
        Ok(at + BLOCK_BYTES)
    }

    /// Finds the small records in a block whose group header is lost, and returns whether any is intact. Any of them
    /// may be deleted or damaged.
    fn small_records(&mut self, at: u64, block: &Bytes) -> Result<bool, Stop> {
        let key = self.key;
        let mut beginnings = Vec::new();
        let mut end = 0;
        for begin in Envelope::beginnings(block, &key) {
            if begin < end {
                continue;
            }
            let head = match look_at_head(&key, at + begin as u64, &block.slice(begin..)) {
                Look::Sound(head) if begin + head.info.place.length as usize <= block.len() => Some(head),
                Look::Newer(newer) => return Err(Stop::Newer(newer)),
                Look::Sound(_) | Look::Zero | Look::Bad => None,
            };
            end = head.as_ref().map_or(end, |head| begin + head.info.place.length as usize);
            beginnings.push((at + begin as u64, head));
        }
        let any_sound = beginnings.iter().any(|(_, head)| head.is_some());
        for (offset, head) in beginnings.into_iter().filter(|_| any_sound) {
            match head {
                Some(head) => {
                    let state = self.verify(&head)?;
                    self.push(entry_of(&head), state);
                }
                None => self.scan.pieces.push(Piece { entry: nothing_known(offset, STEP_BYTES), state: State::Bad }),
            }
        }
        Ok(any_sound)
    }

    fn take_group(&mut self, group: &Group) -> Result<u64, Stop> {
        let end = group.end();
        if group.durable.segment == self.key.ordinal {
            self.scan.durable = self.scan.durable.max(group.durable.offset);
        }
        self.scan.next_sequence = self.scan.next_sequence.max(group.first_sequence);
        self.scan.clean_end = group.clean.then_some(end);
        for entry in &group.entries {
            let state = self.judge(entry)?;
            self.push(*entry, state);
        }
        Ok(end)
    }

    /// Checks a record listed in a group header.
    fn judge(&mut self, entry: &Entry) -> Result<State, Stop> {
        let begin = block_of(entry.offset);
        let block = match &self.shared {
            Some((at, block)) if *at == begin => block.clone(),
            _ => self.attempt(begin, BLOCK_BYTES)?,
        };
        self.shared = Some((begin, block.clone()));
        let Some(block) = block else { return Ok(State::Unreadable) };
        let front = block.slice((entry.offset - begin) as usize..);
        if Envelope::peek(&front) == Look::Zero {
            return Ok(State::Gone);
        }
        match self.record(entry.offset, Some(front))? {
            Some(head) if entry_of(&head) == *entry => self.verify(&head),
            // `record` returns `None` for both read errors and corruption.
            _ if self.unreadable_at(entry) => Ok(State::Unreadable),
            _ => Ok(State::Bad),
        }
    }

    /// Whether reading a multi-block envelope and header fails.
    fn unreadable_at(&self, entry: &Entry) -> bool {
        let front_bytes = entry.info(self.key.ordinal).map_or(0, |info| info.body_start);
        front_bytes > BLOCK_BYTES && self.source.read(entry.offset, front_bytes).is_err()
    }

    /// Returns the record header at an offset, if it is valid.
    fn record(&mut self, at: u64, front: Option<Bytes>) -> Result<Option<RecordHead>, Stop> {
        let Some(front) = front else { return Ok(None) };
        let Look::Sound(needed) = Envelope::peek(&front) else { return Ok(None) };
        let front = if needed <= front.len() {
            front
        } else if at + needed as u64 > self.source.end {
            return Ok(None);
        } else {
            match self.attempt(at, needed as u64)? {
                Some(front) => front,
                None => return Ok(None),
            }
        };
        match look_at_head(&self.key, at, &front) {
            Look::Sound(head) => Ok(Some(head)),
            Look::Newer(newer) => Err(Stop::Newer(newer)),
            Look::Zero | Look::Bad => Ok(None),
        }
    }

    /// Asks the owner to verify the body, if required.
    fn verify(&mut self, head: &RecordHead) -> Result<State, Stop> {
        let Some(owner) = &mut self.owner else { return Ok(State::Sound) };
        let (source, body_at) = (self.source, head.info.place.offset + head.info.body_start);
        let read = move |range: Range<u64>| source.read(body_at + range.start, range.end - range.start);
        let body = BodyReader { bytes: head.info.body_bytes(), failed: Cell::new(false), read: &read };
        let sound = owner.verify(head, &body);
        if body.failed.get() {
            self.count_unreadable(io::Error::other("a record's body cannot be read"))?;
            return Ok(State::Unreadable);
        }
        Ok(if sound { State::Sound } else { State::Bad })
    }

    /// Returns the valid group header at a block. It may belong to another segment.
    fn group(&mut self, at: u64, block: &Bytes) -> Result<Option<(SegmentKey, Group)>, Stop> {
        let Some(header_bytes) = Group::peek(block, self.source.end - at) else { return Ok(None) };
        let header = if header_bytes == BLOCK_BYTES {
            block.clone()
        } else {
            match self.attempt(at, header_bytes)? {
                Some(header) => header,
                None => return Ok(None),
            }
        };
        match Group::decode(&header, self.key.ordinal, at, self.source.end) {
            Look::Sound(found) => Ok(Some(found)),
            Look::Newer(newer) => Err(Stop::Newer(newer)),
            Look::Zero | Look::Bad => Ok(None),
        }
    }

    /// Reads one block, through the window while searching.
    fn block(&mut self, at: u64) -> Result<Option<Bytes>, Stop> {
        if let Some((start, window)) = &self.window
            && let Some(skip) = at.checked_sub(*start)
            && skip + BLOCK_BYTES <= window.len() as u64
        {
            return Ok(Some(window.slice(skip as usize..(skip + BLOCK_BYTES) as usize)));
        }
        if self.lost {
            let length = WINDOW_BYTES.min(self.source.end - at);
            if let Ok(window) = self.source.read(at, length) {
                let block = window.slice(..BLOCK_BYTES as usize);
                self.window = Some((at, window));
                return Ok(Some(block));
            }
            // The window contains a bad block. Fall back to single blocks.
        }
        self.attempt(at, BLOCK_BYTES)
    }

    /// Returns `None` on a read error, or fails after too many.
    fn attempt(&mut self, at: u64, length: u64) -> Result<Option<Bytes>, Stop> {
        match self.source.read(at, length) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) => {
                self.count_unreadable(error)?;
                Ok(None)
            }
        }
    }

    fn count_unreadable(&mut self, error: io::Error) -> Result<(), Stop> {
        self.unreadable += 1;
        if self.unreadable > UNREADABLE_MAX { Err(Stop::Failed(error)) } else { Ok(()) }
    }

    fn push(&mut self, entry: Entry, state: State) {
        self.scan.next_sequence = self.scan.next_sequence.max(entry.sequence.saturating_add(1));
        self.scan.pieces.push(Piece { entry, state });
    }

    /// Records an unrecognized block, merging it with the preceding range if possible.
    fn stray(&mut self, at: u64, state: State) {
        self.scan.clean_end = None;
        if let Some(last) = self.scan.pieces.last_mut()
            && last.entry.name.is_none()
            && last.state == state
            && last.entry.offset + last.entry.length == at
        {
            last.entry.length += BLOCK_BYTES;
            return;
        }
        self.scan.pieces.push(Piece { entry: nothing_known(at, BLOCK_BYTES), state });
    }
}

fn nothing_known(offset: u64, length: u64) -> Entry {
    Entry { sequence: 0, offset, length, head_bytes: 0, name: None, kind: EntryKind::Damaged }
}

fn entry_of(head: &RecordHead) -> Entry {
    Entry {
        sequence: head.info.sequence,
        offset: head.info.place.offset,
        length: head.info.place.length,
        head_bytes: head.head.len() as u32,
        name: Some(head.info.name),
        kind: EntryKind::Record,
    }
}
