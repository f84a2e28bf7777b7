//! The single-threaded writer, which makes all changes to a journal.
//!
//! Durability ordering:
//!
//! ```text
//! a segment's first record    requires  create, allocate, header written, file synced, directory synced
//! acknowledging an append     requires  its group and all earlier groups written and synced
//! a group's durable end       requires  the previous group acknowledged
//! a segment's footer          requires  all its groups and punches synced
//! the next segment            requires  the footer synced
//! the clean shutdown marker   requires  all of the above
//! ```
//!
//! When small groups follow each other, the space ahead of them is filled with zeros. The first sync of a preallocated, unwritten
//! block must also commit the filesystem's own journal, which costs twice as much as the data sync. Overwriting the zeros avoids
//! that cost.
//!
//! After a failed write or sync, the state of the device is unknown, and even a successful retry does not show that the data is
//! durable. The writer is then poisoned: it rejects writes until recovery has read the segment with direct I/O.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::fault::Fault;
use cairn_core::{Clock, checks};

use crate::error::JournalError;
use crate::files::{Allocation, File, is_full};
use crate::format::{
    BLOCK_BYTES, Decoded, DurableEnd, Entry, EntryKind, Envelope, Footer, Frame, Group, SegmentHeader, SegmentKey,
    Summary, is_small, record_offset, round_up_to_block,
};
use crate::index_file::IndexFile;
use crate::location::RecordLocation;
use crate::name::RecordName;
use crate::options::Options;
use crate::punch::punch;
use crate::punch_batch::{BatchFinder, DeleteCandidates, PunchBatch};
use crate::reader::Reader;
use crate::record::Append;
use crate::seal::seal;
use crate::sealed::{is_empty, read_footer};
use crate::segments::{Segment, SegmentUsage, Segments};

/// Bounds the size of a group header.
pub const GROUP_RECORDS_MAX: usize = 1024;

/// The most bytes in one group, which bounds how long its first record waits for the others to be written. A group of one record
/// may be larger.
pub const GROUP_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Bounds the in-memory entry list and the footer that recovery reads.
const SEGMENT_RECORDS_MAX: usize = 64 * 1024;

/// Only groups up to this size get the space ahead of them filled with zeros. For larger ones, writing the blocks twice costs
/// more than the faster sync saves.
const SMALL_GROUP_BYTES_MAX: u64 = 16 * 1024;

static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

#[derive(Debug)]
pub(crate) struct ActiveSegment {
    pub segment: Arc<Segment>,
    pub file: Arc<dyn File>,
    /// The offset of the next group.
    pub end: u64,
    pub zeroed_end: u64,
    /// Whether the last group was small, in which case the next is expected to be small too.
    pub after_small: bool,
    pub entries: Vec<Entry>,
    pub entries_bytes: usize,
    /// Whether the last group is a clean shutdown marker.
    pub clean: bool,
    /// Whether `entries` may differ from the file, for example after a failed punch. If so, the index file omits the segment.
    pub in_doubt: bool,
}

impl ActiveSegment {
    pub fn new(segment: Arc<Segment>, file: Arc<dyn File>, end: u64, entries: Vec<Entry>, clean: bool) -> Self {
        let entries_bytes = entries.iter().map(|entry| Entry::encoded_bytes(entry.name_bytes().len())).sum();
        Self { segment, file, end, zeroed_end: end, after_small: false, entries, entries_bytes, clean, in_doubt: false }
    }

    fn length(&self) -> u64 {
        self.segment.counts().length
    }

    fn mark_deleted(&mut self, location: RecordLocation) {
        // A record that recovery rejected is either absent from `entries` or listed as damaged. Leave it that way.
        if let Ok(at) = self.entries.binary_search_by_key(&location.offset, |entry| entry.offset)
            && self.entries[at].kind == EntryKind::Record
        {
            self.entries[at].kind = EntryKind::Gone;
        }
    }

    /// Whether the next group, ending at `group_end`, benefits from zero-fill.
    fn is_small(&self, group_end: u64) -> bool {
        group_end - self.end <= SMALL_GROUP_BYTES_MAX
    }

    /// If the space after this group should be filled with zeros, returns the end of that range. It is filled only if this group
    /// and the previous one are small, and the zeros from last time are used up.
    fn zero_fill_end(&self, group_end: u64, zero_fill_bytes: u64) -> Option<u64> {
        let small = self.after_small && self.is_small(group_end);
        let zeroed_end = (group_end + zero_fill_bytes).min(self.length());
        (small && group_end > self.zeroed_end && zeroed_end > group_end).then_some(zeroed_end)
    }

    /// Whether a group fits, leaving space for the footer.
    fn has_space(&self, group_bytes: u64, entries_bytes: usize) -> bool {
        self.end + group_bytes + Footer::stored_bytes(self.entries_bytes + entries_bytes) <= self.length()
    }

    /// The number of records at the front of the queue that fit in one group.
    fn count_fitting(&self, queue: &VecDeque<Append>) -> usize {
        let count_max = queue.len().min(GROUP_RECORDS_MAX).min(SEGMENT_RECORDS_MAX.saturating_sub(self.entries.len()));
        let (mut entries_bytes, mut records_bytes) = (0, 0);
        for (count, append) in queue.iter().take(count_max).enumerate() {
            entries_bytes += Entry::encoded_bytes(append.name.as_bytes().len());
            records_bytes = record_offset(records_bytes, append.length()) + append.stored_bytes();
            let group_bytes = Group::header_bytes(entries_bytes) + round_up_to_block(records_bytes);
            if !self.has_space(group_bytes, entries_bytes) || (count > 0 && records_bytes > GROUP_BYTES_MAX) {
                return count;
            }
        }
        count_max
    }
}

#[derive(Debug)]
pub(crate) struct Writer {
    segments: Arc<Segments>,
    options: Options,
    zero_fill_bytes: u64,
    active: Option<ActiveSegment>,
    next_ordinal: u32,
    next_sequence: u64,
    durable: DurableEnd,
    /// The next sequence number at the last call of [`Self::confirm_if_idle`].
    idle_at: u64,
    /// Segments with punches since the last [`Self::sync`].
    punched: BTreeSet<u32>,
    /// Removed segments whose removal has not yet been made durable by a sync of the directory.
    removed: Vec<u32>,
    /// Segment files that recovery could not identify because of read errors.
    pub unreadable: BTreeSet<u32>,
    batch_finder: BatchFinder,
    index: Option<IndexFile>,
    poisoned: Option<Fault>,
}

impl Writer {
    pub fn new(
        segments: Arc<Segments>,
        options: Options,
        active: Option<ActiveSegment>,
        next_ordinal: u32,
        next_sequence: u64,
        index: Option<IndexFile>,
    ) -> Self {
        let durable = active
            .as_ref()
            .map_or(DurableEnd::default(), |a| DurableEnd { segment: a.segment.key.ordinal, offset: a.end });
        // Do not fill with zeros on a copy-on-write filesystem. There the zeros would use up the preallocated space, and the real
        // data would need new blocks.
        let copies_on_write = matches!(segments.files.allocation(&segments.dir), Ok(Allocation::CopyOnWrite));
        Self {
            zero_fill_bytes: if copies_on_write { 0 } else { options.zero_fill_bytes() },
            poisoned: options.unwritable.clone(),
            segments,
            options,
            active,
            next_ordinal,
            next_sequence,
            durable,
            idle_at: next_sequence,
            punched: BTreeSet::new(),
            removed: Vec::new(),
            unreadable: BTreeSet::new(),
            batch_finder: BatchFinder::default(),
            index,
        }
    }

    /// The largest record, including padding, that fits in a new segment.
    pub fn record_bytes_max(&self) -> u64 {
        self.options.record_bytes_max()
    }

    pub fn poisoned(&self) -> Option<&Fault> {
        self.poisoned.as_ref()
    }

    pub fn clock(&self) -> &dyn Clock {
        &*self.options.clock
    }

    /// Whether the record is in a group that has been synced.
    pub fn is_durable(&self, location: RecordLocation) -> bool {
        DurableEnd { segment: location.segment, offset: location.end() } <= self.durable
    }

    /// Writes and syncs one group of at least one record from the front of the queue, and returns the locations. If the
    /// allocation, the write or the sync fails, these records have left the queue and may or may not be stored. Other errors
    /// leave the queue unchanged.
    pub fn append_some(&mut self, queue: &mut VecDeque<Append>) -> Result<Vec<RecordLocation>, JournalError> {
        self.check_not_poisoned()?;
        let first = queue.front().expect("there is something to append");
        let first_bytes = first.stored_bytes();
        if first_bytes > self.record_bytes_max() {
            return Err(JournalError::TooLarge { length: first.length(), length_max: self.record_bytes_max() });
        }
        if !self.options.filesystem.preallocates {
            // Without preallocation, check the free space for every group, or the segment could grow into the reserve.
            self.plan_segment(first_bytes)?;
        }
        let mut count = self.active.as_ref().map_or(0, |active| active.count_fitting(queue));
        if count == 0 {
            self.roll(first_bytes)?;
            count = self.active.as_ref().map_or(0, |active| active.count_fitting(queue));
        }
        assert!(count > 0, "a new segment holds a record that is not too large");
        let appends: Vec<Append> = queue.drain(..count).collect();
        self.write_group(&appends, false)
    }

    /// Like [`Self::append_some`], but may use three quarters of the reserve. Writes one group, so it may return fewer locations
    /// than there are copies.
    pub fn append_copies(&mut self, mut copies: VecDeque<Append>) -> Result<Vec<RecordLocation>, JournalError> {
        let reserve_bytes = self.options.reserve_bytes;
        self.options.reserve_bytes /= 4;
        let appended = self.append_some(&mut copies);
        self.options.reserve_bytes = reserve_bytes;
        appended
    }

    /// Writes the clean shutdown marker, or seals the segment if the marker does not fit.
    pub fn close(&mut self) -> Result<(), JournalError> {
        self.sync()?;
        match &self.active {
            Some(active) if !active.clean => {
                if active.has_space(Group::header_bytes(0), 0) {
                    // Ignore a full disk: without the marker, the next start merely verifies more data.
                    match self.write_group(&[], true) {
                        Err(JournalError::Full { .. }) => Ok(()),
                        written => written.map(drop),
                    }
                } else {
                    self.seal_active()
                }
            }
            _ => Ok(()),
        }
    }

    /// See [`crate::JournalHandle::confirm_if_idle`].
    pub fn confirm_if_idle(&mut self) -> Result<(), JournalError> {
        let is_idle = self.idle_at == self.next_sequence;
        self.idle_at = self.next_sequence;
        let is_unconfirmed = self.active.as_ref().is_some_and(|active| !active.clean && !active.entries.is_empty());
        if is_idle && is_unconfirmed && self.poisoned.is_none() { self.close() } else { Ok(()) }
    }

    /// Makes all punches durable.
    pub fn sync(&mut self) -> Result<(), JournalError> {
        self.check_not_poisoned()?;
        self.sync_removals()?;
        while let Some(&ordinal) = self.punched.first() {
            self.sync_punches(ordinal)?;
        }
        if let Some(index) = &self.index {
            let unsettled = index.unsettled();
            self.settle(&unsettled);
        }
        Ok(())
    }

    /// See [`IndexFile::settle`].
    fn settle(&mut self, ordinals: &[u32]) {
        let is_synced = |ordinal: &u32| !self.punched.contains(ordinal);
        assert!(ordinals.iter().all(is_synced), "punches are synced before the index file records them");
        if let Some(index) = &mut self.index {
            index.settle(ordinals);
        }
    }

    fn sync_punches(&mut self, ordinal: u32) -> Result<(), JournalError> {
        if self.punched.contains(&ordinal) {
            match self.segments.file(RecordLocation { segment: ordinal, offset: 0, length: 0 }) {
                Ok((_, file)) => {
                    if let Err(source) = file.sync_data() {
                        return self.poison("sync", self.segments.path(ordinal), source);
                    }
                }
                Err(JournalError::Gone(_)) => {}
                // Leave the segment in `punched`, so that the next sync tries again.
                Err(error) => return Err(error),
            }
            self.punched.remove(&ordinal);
        }
        Ok(())
    }

    /// Lists a segment as changed in the index file, after making room in that list.
    fn list_as_changed(&mut self, ordinal: u32) -> Result<(), JournalError> {
        let Some(index) = &self.index else { return Ok(()) };
        let oldest = index.to_settle_before(ordinal);
        for &old in &oldest {
            self.sync_punches(old)?;
        }
        self.settle(&oldest);
        match &mut self.index {
            Some(index) => index.list_as_changed(ordinal),
            None => Ok(()),
        }
    }

    /// See [`crate::Journal::inspect_at_next_start`].
    pub fn inspect_at_next_start(&mut self, ordinal: u32) {
        if let Some(active) = self.active.as_mut().filter(|active| active.segment.key.ordinal == ordinal) {
            active.in_doubt = true;
        } else if let Err(error) = self.check_not_poisoned().and_then(|()| self.list_as_changed(ordinal)) {
            tracing::debug!(segment = ordinal, %error, "cannot list the segment as changed in the index file");
        } else if let Some(index) = &mut self.index {
            index.keep_listed(ordinal);
        }
    }

    /// See [`crate::Journal::punch`].
    pub fn punch(&mut self, location: RecordLocation, expected: &RecordName) -> Result<bool, JournalError> {
        self.check_not_poisoned()?;
        let punched = self.try_punch(location, expected);
        if !matches!(punched, Ok(true)) {
            self.inspect_at_next_start(location.segment);
        }
        punched
    }

    fn try_punch(&mut self, location: RecordLocation, expected: &RecordName) -> Result<bool, JournalError> {
        let read = Reader::new(self.segments.clone()).read_header(location, expected);
        let (segment, file) = match read {
            Ok(_) => self.segments.file(location)?,
            Err(JournalError::Gone(_)) => return Ok(false),
            // The record's envelope is corrupt, so verify its name against the segment's list of records instead.
            Err(error @ JournalError::Damaged { .. }) => {
                let (segment, file) = self.segments.file(location)?;
                if !self.is_listed(&file, location, expected) {
                    self.segments.update(&segment, |counts| counts.mark_damaged(location.stored_bytes()));
                    return Err(error);
                }
                (segment, file)
            }
            Err(error) => return Err(error),
        };
        self.list_as_changed(location.segment)?;
        let failed = |source| JournalError::io("punch", &self.segments.path(location.segment), source);
        // Mark the segment as needing a sync before the punch, because even a failed punch may take effect.
        self.punched.insert(location.segment);
        let freed_bytes = punch(&*file, &segment.key, location).map_err(failed)?;
        if let Some(active) = self.active.as_mut().filter(|active| active.segment.key.ordinal == location.segment) {
            active.mark_deleted(location);
        }
        self.account_punched(&segment, &file, &[location], freed_bytes);
        Ok(true)
    }

    /// See [`crate::Journal::find_punch_batch`].
    pub fn find_punch_batch(&mut self, location: RecordLocation, candidates: &DeleteCandidates) -> Option<PunchBatch> {
        self.batch_finder.find(&self.segments, location, candidates)
    }

    /// See [`crate::Journal::punch_batch`].
    pub fn punch_batch(&mut self, batch: &PunchBatch) -> Result<(), JournalError> {
        self.check_not_poisoned()?;
        let (segment, file) = match self.segments.file(batch.locations()[0]) {
            Err(JournalError::Gone(_)) => return Ok(()),
            found => found?,
        };
        let ordinal = segment.key.ordinal;
        let blocks = batch.blocks();
        assert!(segment.counts().sealed, "a batch is punched only in a sealed segment");
        assert!(batch.locations().iter().all(|it| !is_small(it.length)), "a batch has no record that shares a block");
        let length = blocks.end - blocks.start;
        self.list_as_changed(ordinal)?;
        self.punched.insert(ordinal);
        let punched = match file.punch(blocks.start, length) {
            Err(error) if is_full(&error) => {
                batch.locations().iter().map(|location| punch(&*file, &segment.key, *location)).sum()
            }
            punched => punched.map(|()| length),
        };
        let freed_bytes = match punched {
            Ok(freed_bytes) => freed_bytes,
            Err(source) => {
                self.inspect_at_next_start(ordinal);
                return Err(JournalError::io("punch", &self.segments.path(ordinal), source));
            }
        };
        self.account_punched(&segment, &file, batch.locations(), freed_bytes);
        Ok(())
    }

    /// Updates the accounting for punched records, and removes a sealed segment that is now empty.
    fn account_punched(
        &mut self,
        segment: &Segment,
        file: &Arc<dyn File>,
        locations: &[RecordLocation],
        freed_bytes: u64,
    ) {
        if let Some(index) = &mut self.index {
            index.record_deletes(segment.key.ordinal, locations);
        }
        let counts = self.segments.update(segment, |counts| {
            counts.has_deletes = true;
            // The caller may delete a record that recovery rejected and so never counted. The counts are then too low until the
            // next start, and must not underflow.
            counts.live_records = counts.live_records.saturating_sub(locations.len() as u64);
            counts.live_bytes =
                counts.live_bytes.saturating_sub(locations.iter().map(RecordLocation::stored_bytes).sum());
            let held_bytes = counts.live_bytes + counts.damaged_bytes;
            counts.punched_bytes = (counts.punched_bytes + freed_bytes).min(counts.end.saturating_sub(held_bytes));
        });
        let seems_empty = counts.sealed && counts.live_records == 0;
        // Only log a failure to remove the segment. The records are deleted anyway, and an error would make the owner add them to
        // its index again.
        if seems_empty && let Err(error) = self.remove_if_empty(file, segment.key.ordinal) {
            tracing::warn!(%error, "failed to remove an empty segment; it will be removed at the next start");
        }
    }

    fn remove_if_empty(&mut self, file: &Arc<dyn File>, ordinal: u32) -> Result<(), JournalError> {
        let read_error = |source| JournalError::io("read the footer of", &self.segments.path(ordinal), source);
        if is_empty(file, ordinal).map_err(read_error)? {
            self.remove_segments(&[ordinal])?;
        }
        Ok(())
    }

    /// Whether the active entry list or the footer has this record at this location.
    fn is_listed(&self, file: &Arc<dyn File>, location: RecordLocation, expected: &RecordName) -> bool {
        let is_match = |entry: &Entry| {
            entry.kind == EntryKind::Record
                && entry.name == Some(*expected)
                && (entry.offset, entry.length) == (location.offset, location.length)
        };
        match self.active.as_ref().filter(|active| active.segment.key.ordinal == location.segment) {
            Some(active) => active.entries.iter().any(is_match),
            None => match file.len().and_then(|length| read_footer(&**file, location.segment, length)) {
                Ok(Decoded::Valid(footer)) => footer.entries.iter().any(is_match),
                Ok(Decoded::Zero | Decoded::Invalid | Decoded::Newer(_)) | Err(_) => false,
            },
        }
    }

    /// Durably removes segments, skipping the active one and missing ones. Returns the number removed.
    pub fn remove_segments(&mut self, ordinals: &[u32]) -> Result<usize, JournalError> {
        self.check_not_poisoned()?;
        let active = self.active.as_ref().map(|active| active.segment.key.ordinal);
        let mut removed = 0;
        for &ordinal in ordinals.iter().filter(|&&ordinal| Some(ordinal) != active) {
            if self.segments.get(ordinal).is_none() && !self.unreadable.contains(&ordinal) {
                continue;
            }
            let path = self.segments.path(ordinal);
            // Remove the file before the table entry, so that the segment remains readable if the removal fails.
            self.segments.files.remove(&path).map_err(|source| JournalError::io("remove", &path, source))?;
            self.segments.remove(ordinal);
            self.unreadable.remove(&ordinal);
            self.batch_finder.forget(ordinal);
            self.removed.push(ordinal);
            removed += 1;
        }
        self.sync_removals()?;
        Ok(removed)
    }

    /// Syncs the directory after segments were removed. Until this succeeds, a crash may bring such a segment back, without its
    /// latest punches.
    fn sync_removals(&mut self) -> Result<(), JournalError> {
        if !self.removed.is_empty() {
            let dir = &self.segments.dir;
            self.segments.files.sync_dir(dir).map_err(|source| JournalError::io("sync directory", dir, source))?;
            let removed = std::mem::take(&mut self.removed);
            if let Some(index) = &mut self.index {
                index.forget(&removed);
            }
        }
        Ok(())
    }

    pub fn remove_segments_below(&mut self, ordinal: u32) -> Result<usize, JournalError> {
        let all = self.segments.ordinals().into_iter().chain(self.unreadable.iter().copied());
        self.remove_segments(&all.filter(|&other| other < ordinal).collect::<Vec<_>>())
    }

    pub fn start_segment(&mut self) -> Result<(), JournalError> {
        self.check_not_poisoned()?;
        self.roll(BLOCK_BYTES)
    }

    fn write_group(&mut self, appends: &[Append], clean: bool) -> Result<Vec<RecordLocation>, JournalError> {
        let written = self.options.clock.wall();
        let active = self.active.as_mut().expect("the caller ensured an active segment");
        let key = active.segment.key;
        let entries_bytes: usize = appends.iter().map(|a| Entry::encoded_bytes(a.name.as_bytes().len())).sum();
        // `filled` is the end of the data so far, and `at` the earliest offset of the next record.
        let mut filled = active.end + Group::header_bytes(entries_bytes);
        let mut at = filled;
        let mut parts = Vec::with_capacity(1 + 3 * appends.len());
        parts.push(Bytes::new());
        let mut entries = Vec::with_capacity(appends.len());
        for (append, sequence) in appends.iter().zip((0..).map(|number| self.next_sequence.wrapping_add(number))) {
            let offset = record_offset(at, append.length());
            parts.extend(padding(filled, offset));
            let envelope = Envelope {
                name: append.name,
                offset,
                sequence,
                written,
                header_bytes: append.header.len() as u32,
                body_bytes: append.body_bytes as u32,
            };
            let entry = envelope.entry();
            parts.push(envelope.encode(&key, &append.header));
            parts.extend(append.body.iter().filter(|part| !part.is_empty()).cloned());
            filled = offset + entry.length;
            at = offset + entry.stored_bytes();
            entries.push(entry);
        }
        let end = round_up_to_block(filled);
        parts.extend(padding(filled, end));
        let group =
            Group { offset: active.end, first_sequence: self.next_sequence, durable: self.durable, clean, entries };
        parts[0] = Bytes::from(group.encode(&key));
        assert_eq!(group.end(), end, "a group ends where its last record's last block does");
        self.assert_writable(&group, &parts);
        let large = group.entries.iter().filter(|entry| !is_small(entry.length));
        self.allocate_extents(large.flat_map(|entry| [entry.offset, entry.end()]).chain([end]))?;
        let active = self.active.as_mut().expect("the segment is still active");
        let zeroed_end = if clean { None } else { active.zero_fill_end(end, self.zero_fill_bytes) };
        let cached = end - group.offset <= self.options.cached_bytes_max;
        parts.extend(zeros(zeroed_end.map_or(0, |zeroed_end| zeroed_end - end)));
        let written = match cached {
            true => active.file.write_all_vectored_at(&parts, group.offset),
            false => active.file.write_all_vectored_at_direct(&parts, group.offset),
        };
        if let Err(source) = written {
            return self.poison("write", self.segments.path(key.ordinal), source);
        }
        if let Err(source) = active.file.sync_data() {
            return self.poison("sync", self.segments.path(key.ordinal), source);
        }

        // The group is durable and can be acknowledged.
        active.after_small = active.is_small(end);
        active.end = end;
        active.zeroed_end = zeroed_end.unwrap_or(active.zeroed_end);
        active.clean = clean;
        active.entries_bytes += entries_bytes;
        self.next_sequence = self.next_sequence.wrapping_add(appends.len() as u64);
        self.durable = DurableEnd { segment: key.ordinal, offset: end };
        let location =
            |entry: &Entry| RecordLocation { segment: key.ordinal, offset: entry.offset, length: entry.length };
        let locations: Vec<RecordLocation> = group.entries.iter().map(location).collect();
        self.segments.update(&active.segment, |counts| {
            counts.end = end;
            counts.live_records += locations.len() as u64;
            counts.live_bytes += locations.iter().map(RecordLocation::stored_bytes).sum::<u64>();
        });
        active.entries.extend(group.entries);
        Ok(locations)
    }

    /// Asserts the conditions for writing a group, whose encoded form is `parts`.
    fn assert_writable(&self, group: &Group, parts: &[Bytes]) {
        let active = self.active.as_ref().expect("the segment is still active");
        let (key, end) = (active.segment.key, group.end());
        assert!(self.poisoned.is_none(), "nothing is written after a failed write or sync");
        assert!(end <= active.length(), "the group fits in its segment");
        let is_first = group.offset == BLOCK_BYTES && self.durable.segment < key.ordinal;
        let is_next = self.durable == DurableEnd { segment: key.ordinal, offset: group.offset };
        assert!(is_first || is_next, "a group starts a new segment, or starts at the durable end");
        let bytes: usize = parts.iter().map(Bytes::len).sum();
        assert_eq!(group.offset + bytes as u64, end, "the data of a group is as long as its header says");
        let is_synced = self.punched.is_empty() && self.removed.is_empty();
        assert!(!group.clean || is_synced, "all deletes are synced before the clean shutdown marker");
        if checks::is_expensive_enabled() {
            let decoded = Group::decode(&parts[0], key.ordinal, group.offset, active.length());
            assert_eq!(decoded, Decoded::Valid((key, group.clone())), "recovery can decode every group header");
        }
    }

    /// Where segments are not preallocated, allocates the space for the next write, as one filesystem extent up to each offset in
    /// `ends`. Running out of space here, unlike in the write, does not poison the journal. Separate extents also let btrfs free
    /// a record's space when it is punched.
    fn allocate_extents(&mut self, ends: impl IntoIterator<Item = u64>) -> Result<(), JournalError> {
        if self.options.filesystem.preallocates {
            return Ok(());
        }
        let Some(active) = &self.active else { return Ok(()) };
        let mut start = active.end;
        for end in ends {
            if end <= start {
                continue;
            }
            match active.file.allocate_range(start, end - start) {
                Ok(()) => start = end,
                Err(source) if is_full(&source) => return Err(self.full(0)),
                Err(source) => return self.poison("allocate", self.segments.path(active.segment.key.ordinal), source),
            }
        }
        Ok(())
    }

    /// Seals the active segment and starts one that holds a record of this size. If there is no space for the new one, the old
    /// one stays active, and can still accept smaller records.
    fn roll(&mut self, record_bytes: u64) -> Result<(), JournalError> {
        let segment_bytes = self.plan_segment(record_bytes)?;
        self.seal_active()?;
        let shortest = self.options.fitting_segment_bytes(0, record_bytes, 0);
        match self.create_segment(segment_bytes) {
            // Another program took the space after it was measured. A short segment may still fit in the drive's metadata
            // reserve.
            Err(JournalError::Full { .. }) if shortest < segment_bytes => self.create_segment(shortest),
            begun => begun,
        }
    }

    fn create_segment(&mut self, segment_bytes: u64) -> Result<(), JournalError> {
        assert!(self.active.is_none(), "a segment is sealed before the next one is created");
        let ordinal = self.next_ordinal;
        self.next_ordinal = ordinal.checked_add(1).expect("segment ordinals do not overflow");
        let path = self.segments.path(ordinal);
        let file = match self.segments.files.create(&path) {
            Ok(file) => file,
            Err(source) if is_full(&source) => return Err(self.full(segment_bytes)),
            Err(source) => return self.poison("create", path, source),
        };
        match self.init_segment(&*file, ordinal, segment_bytes) {
            Ok(key) => {
                let has_own_extents = !self.options.filesystem.preallocates && self.options.filesystem.reports_holes;
                let counts = SegmentUsage {
                    length: segment_bytes,
                    end: BLOCK_BYTES,
                    has_own_extents,
                    ..SegmentUsage::default()
                };
                let segment = Segment::new(key, counts);
                self.segments.insert(segment.clone());
                self.segments.keep_open(ordinal, file.clone());
                self.active = Some(ActiveSegment::new(segment, file, BLOCK_BYTES, Vec::new(), false));
                Ok(())
            }
            // Another program took the space after it was measured. Only an empty file was created, so remove it and do not
            // poison the journal.
            Err(("allocate", source)) if is_full(&source) => match self.segments.files.remove(&path) {
                Ok(()) => Err(self.full(segment_bytes)),
                Err(source) => self.poison("remove", path, source),
            },
            Err((operation, source)) => self.poison(operation, path, source),
        }
    }

    fn init_segment(
        &self,
        file: &dyn File,
        ordinal: u32,
        segment_bytes: u64,
    ) -> Result<SegmentKey, (&'static str, io::Error)> {
        let mut nonce = [0; 16];
        self.options.entropy.fill(&mut nonce);
        let header = SegmentHeader {
            key: SegmentKey { ordinal, nonce },
            owner: self.options.owner,
            segment_bytes,
            created: self.options.clock.wall(),
        };
        let sized = if self.options.filesystem.preallocates {
            file.allocate(segment_bytes)
        } else {
            file.truncate(segment_bytes).and_then(|()| file.allocate(BLOCK_BYTES))
        };
        sized.map_err(|source| ("allocate", source))?;
        file.write_all_vectored_at(&[Bytes::from(header.encode())], 0).map_err(|source| ("write", source))?;
        file.sync_data().map_err(|source| ("sync", source))?;
        self.segments.files.sync_dir(&self.segments.dir).map_err(|source| ("sync directory of", source))?;
        Ok(header.key)
    }

    /// Seals the active segment, if there is one, and removes it if all its records are gone.
    pub fn seal_active(&mut self) -> Result<(), JournalError> {
        if let Some(active) = &self.active {
            let footer_end = active.end + Footer::stored_bytes(active.entries_bytes);
            self.allocate_extents([footer_end])?;
        }
        let Some(active) = self.active.take() else { return Ok(()) };
        let key = active.segment.key;
        // The count can be lower than the list, because a record that is found damaged stays listed.
        let listed = active.entries.iter().filter(|entry| entry.kind == EntryKind::Record).count() as u64;
        assert!(active.segment.counts().live_records <= listed, "the footer lists every live record");
        // Sync punches first. If the footer survived a crash and they did not, it would list an existing record as
        // deleted.
        if self.punched.remove(&key.ordinal)
            && let Err(source) = active.file.sync_data()
        {
            return self.poison("sync", self.segments.path(key.ordinal), source);
        }
        let sealed = seal(&*active.file, key, self.options.owner, active.end, self.next_sequence, &active.entries);
        let length = match sealed {
            Ok(length) => length,
            Err(source) => return self.poison("seal", self.segments.path(key.ordinal), source),
        };
        let SegmentUsage { punched_bytes, .. } = self.segments.update(&active.segment, |counts| {
            counts.length = length;
            counts.end = length;
            counts.sealed = true;
        });
        if listed == 0 {
            self.remove_segments(&[key.ordinal])?;
        } else if let Some(index) = &mut self.index
            && !active.in_doubt
            && active.entries.iter().all(|entry| entry.kind != EntryKind::Damaged)
        {
            let records = active.entries.len() as u32;
            let summary = Summary { key, length, next_sequence: self.next_sequence, punched_bytes, records };
            index.add_summary(Frame::summary(&summary, &active.entries));
        }
        Ok(())
    }

    /// See [`crate::Journal::check`].
    pub fn check(&mut self) -> Result<(), JournalError> {
        let Segments { files, dir, .. } = &*self.segments;
        files.verify(dir).map_err(|source| JournalError::io("check", dir, source))?;
        self.plan_segment(0).map(drop)
    }

    /// The length of the next segment, if there is space for one that holds a record of this length.
    fn plan_segment(&self, record_bytes: u64) -> Result<u64, JournalError> {
        let Segments { files, dir, .. } = &*self.segments;
        let space = files.space(dir).map_err(|source| JournalError::io("get the free space of", dir, source))?;
        let free_bytes = space.available_bytes.saturating_sub(self.options.reserve_bytes);
        let segment_bytes =
            self.options.fitting_segment_bytes(self.segments.usage().live_bytes, record_bytes, free_bytes);
        let required_bytes = segment_bytes.saturating_add(self.options.reserve_bytes);
        if space.available_bytes.saturating_add(files.reserved_bytes()) < required_bytes {
            return Err(JournalError::Full {
                path: dir.clone(),
                available_bytes: space.available_bytes,
                required_bytes,
            });
        }
        Ok(segment_bytes)
    }

    fn full(&self, segment_bytes: u64) -> JournalError {
        let required_bytes = segment_bytes.saturating_add(self.options.reserve_bytes);
        JournalError::Full { path: self.segments.dir.clone(), available_bytes: 0, required_bytes }
    }

    fn check_not_poisoned(&self) -> Result<(), JournalError> {
        match &self.poisoned {
            Some(cause) => Err(JournalError::Poisoned(cause.clone())),
            None => Ok(()),
        }
    }

    fn poison<T>(&mut self, operation: &'static str, path: PathBuf, source: io::Error) -> Result<T, JournalError> {
        let error = JournalError::io(operation, &path, source);
        tracing::error!(%error, "journal I/O failed; it rejects writes until it is reopened. Check the drive");
        self.poisoned = Some(error.fault());
        Err(error)
    }
}

/// Zeros for the gap between two offsets, if there is one.
fn padding(from: u64, to: u64) -> Option<Bytes> {
    (from < to).then(|| Bytes::from_static(&ZEROS[..(to - from) as usize]))
}

fn zeros(length: u64) -> Vec<Bytes> {
    let step = ZEROS.len() as u64;
    let part = |n: u64| Bytes::from_static(&ZEROS[..(length - n * step).min(step) as usize]);
    (0..length.div_ceil(step)).map(part).collect()
}
