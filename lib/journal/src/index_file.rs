//! The index file: a disposable list of the live records of all sealed segments, so that a start need not open them.
//!
//! A segment has one summary, followed by frames that list its later deletes. The header lists the **changed**
//! segments, whose frames may be out of date; a start reads their footers instead.
//!
//! ```text
//! a summary                          requires  the segment's footer and punches synced
//! a punch in a summarized segment    requires  a synced header that lists it as changed, or the file durably removed
//! a frame of deletes                 requires  those punches synced
//! a header                           requires  the frames that it commits synced
//! a header without a changed segment requires  its deletes committed, or the segment durably removed
//! ```
//!
//! After any crash, the file is therefore either invalid or gives the same records as the footers. If it cannot be
//! updated, it is removed.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::error::JournalError;
use crate::files::is_full;
use crate::format::{BLOCK_BYTES, Frame, IndexHeader};
use crate::location::RecordLocation;
use crate::options::IndexFileOptions;
use crate::segments::Segments;

mod frames;
mod load;

use frames::FrameFile;
pub(crate) use load::LoadedIndex;

pub(crate) const FILE_NAME: &str = "segments.index";

/// The new index file that a compaction in progress writes.
pub(crate) const NEW_FILE_NAME: &str = "segments.index.new";

/// The size of the reads and writes at startup.
const TRANSFER_BYTES: u64 = 4 * 1024 * 1024;

/// How many segments are [settled](IndexFile::settle) at once to make room in a full list of changed segments. Appends wait while
/// these segments are synced.
const SETTLE_BATCH: usize = 16;

/// If there is no space to compact the index file, it is removed once its garbage is this many times the amount that triggers a
/// compaction.
const GARBAGE_FACTOR_MAX: u64 = 4;

#[derive(Debug)]
pub(crate) struct IndexFile {
    segments: Arc<Segments>,
    options: IndexFileOptions,
    /// The free space that a compaction must leave.
    reserve_bytes: u64,
    /// `None` until the first summary, and after the file was discarded.
    contents: Option<Contents>,
    /// Whether a discarded index file has yet to be durably removed. Until then it may exist, or reappear after a crash.
    removal_pending: bool,
    /// Summaries that are not yet written, and their size.
    queued: Vec<Frame>,
    queued_bytes: u64,
}

#[derive(Debug)]
struct Contents {
    file: FrameFile,
    summarized: BTreeMap<u32, SegmentFrames>,
    /// The size of the frames in `summarized`. All others are garbage.
    live_bytes: u64,
    /// The segments that may differ from their frames. The durable header lists all of them, and possibly more.
    changed: BTreeMap<u32, Change>,
    /// Counts deletes, to find the segments that were changed least recently.
    tick: u64,
    compaction: Option<Compaction>,
}

#[derive(Debug, Clone, Copy)]
struct SegmentFrames {
    /// The segment's frames before this offset in the index file are obsolete, because a newer summary replaced them.
    start: u64,
    bytes: u64,
}

#[derive(Debug)]
enum Change {
    /// Exactly the records at these offsets were deleted. The list needs no bound: it takes less memory than the journal's owner
    /// freed by dropping these records from its index.
    Deletes { offsets: Vec<u32>, tick: u64 },
    /// The changes are not known, so they cannot be written as a frame. The segment stays in the list of changed segments until
    /// it is removed, or a later start reads its footer.
    Unknown,
}

/// A compaction in progress, which copies the live frames to a new file.
#[derive(Debug)]
struct Compaction {
    target: FrameFile,
    copied_end: u64,
}

impl IndexFile {
    /// Continues the loaded index file. If none was loaded, removes any file with the index file's name.
    pub fn start(
        segments: Arc<Segments>,
        options: IndexFileOptions,
        reserve_bytes: u64,
        loaded: Option<&LoadedIndex>,
    ) -> Self {
        let contents = loaded.map(Contents::from_loaded);
        let removal_pending = contents.is_none();
        let mut index =
            Self { segments, options, reserve_bytes, contents, removal_pending, queued: Vec::new(), queued_bytes: 0 };
        index.try_remove();
        // Sync the directory and commit again: the previous process may have left a header, a rename or a segment's removal only
        // in the page cache.
        index.update(|contents, segments| {
            if contents.changed.len() > IndexHeader::CHANGED_MAX {
                return Err(io::Error::other("too many segments have changed"));
            }
            remove_if_exists(segments, NEW_FILE_NAME)?;
            segments.files.sync_dir(&segments.dir)?;
            contents.commit()
        });
        index
    }

    /// Queues a segment's summary during startup. The queue is written when it is large, or by [`Self::finish_start`].
    pub fn queue_summary(&mut self, summary: Frame) {
        self.queued_bytes += summary.stored_bytes();
        self.queued.push(summary);
        if self.queued_bytes >= TRANSFER_BYTES {
            self.write_queued();
        }
    }

    /// Ends the startup. `removed` are the segments that it has durably removed. A compaction that is due runs to its end here,
    /// because with frequent restarts an incremental one would never finish.
    pub fn finish_start(&mut self, removed: &[u32]) {
        self.write_queued();
        self.forget(removed);
        while self.contents.as_ref().is_some_and(|contents| contents.compaction.is_some()) {
            self.compact(TRANSFER_BYTES);
        }
    }

    /// Adds the summary of a segment that was just sealed.
    pub fn add_summary(&mut self, summary: Frame) {
        let bytes = summary.stored_bytes();
        self.queued.push(summary);
        self.write_queued();
        self.compact(bytes);
    }

    fn write_queued(&mut self) {
        let summaries = std::mem::take(&mut self.queued);
        self.queued_bytes = 0;
        if summaries.is_empty() {
            return;
        }
        if self.contents.is_none() && self.try_remove() {
            match self.segments.files.create(&self.segments.dir.join(FILE_NAME)) {
                Ok(file) => self.contents = Some(Contents::new(FrameFile::empty(file))),
                Err(error) => self.discard(&error),
            }
        }
        self.update(|contents, segments| {
            let is_new = contents.file.end == BLOCK_BYTES;
            match contents.add_summaries(&summaries) {
                // The disk is full. Keep the file, because the summaries that it already has remain valid.
                Err(error) if is_full(&error) && !is_new => {
                    tracing::warn!(dir = %segments.dir.display(), %error, "cannot extend the index file; the next start will read more segments");
                    Ok(())
                }
                Err(error) => Err(error),
                Ok(()) if is_new => contents.commit().and_then(|()| segments.files.sync_dir(&segments.dir)),
                Ok(()) => contents.commit(),
            }
        });
    }

    /// If the list of changed segments has no room for `ordinal`, the segments to sync and [settle](Self::settle) first.
    pub fn to_settle_before(&self, ordinal: u32) -> Vec<u32> {
        let is_full = |contents: &Contents| {
            contents.needs_listing(ordinal) && contents.changed.len() >= self.options.changed_segments_max
        };
        if self.contents.as_ref().is_some_and(is_full) {
            self.unsettled().into_iter().take(SETTLE_BATCH).collect()
        } else {
            Vec::new()
        }
    }

    /// The changed segments whose deletes are known, least recently changed first.
    pub fn unsettled(&self) -> Vec<u32> {
        let known = |(&ordinal, change): (&u32, &Change)| match change {
            Change::Deletes { tick, .. } => Some((*tick, ordinal)),
            Change::Unknown => None,
        };
        let mut ordinals: Vec<_> = self.contents.iter().flat_map(|it| &it.changed).filter_map(known).collect();
        ordinals.sort_unstable();
        ordinals.into_iter().map(|(_, ordinal)| ordinal).collect()
    }

    /// Commits the deletes in these segments, which the caller has synced, and stops listing them as changed.
    pub fn settle(&mut self, ordinals: &[u32]) {
        if ordinals.is_empty() {
            return;
        }
        let mut bytes = 0;
        self.update(|contents, segments| contents.settle(ordinals, segments).map(|appended| bytes = appended));
        self.compact(bytes);
    }

    /// Durably lists a segment as changed, so that the next start does not trust its frames. If this fails, the caller must not
    /// change the segment.
    pub fn list_as_changed(&mut self, ordinal: u32) -> Result<(), JournalError> {
        let changed_max = self.options.changed_segments_max;
        self.update(|contents, _| {
            if !contents.needs_listing(ordinal) {
                return Ok(());
            }
            if contents.changed.len() >= changed_max {
                return Err(io::Error::other("too many segments had errors"));
            }
            contents.changed.insert(ordinal, Change::Deletes { offsets: Vec::new(), tick: contents.tick });
            contents.commit()
        });
        self.remove().map_err(|source| JournalError::io("remove", &self.segments.dir.join(FILE_NAME), source))
    }

    /// Records successful punches in a segment that is listed as changed or has no summary.
    pub fn record_deletes(&mut self, ordinal: u32, locations: &[RecordLocation]) {
        let Some(contents) = &mut self.contents else { return };
        assert!(!contents.needs_listing(ordinal), "a segment is listed as changed before it is punched");
        if let Some(Change::Deletes { offsets, tick }) = contents.changed.get_mut(&ordinal) {
            offsets.extend(locations.iter().map(|location| location.offset as u32));
            contents.tick += 1;
            *tick = contents.tick;
        }
    }

    /// Marks a segment's changes as unknown, so that it stays in the list of changed segments.
    pub fn keep_listed(&mut self, ordinal: u32) {
        if let Some(change) = self.contents.as_mut().and_then(|contents| contents.changed.get_mut(&ordinal)) {
            *change = Change::Unknown;
        }
    }

    /// Turns the frames of durably removed segments into garbage.
    pub fn forget(&mut self, ordinals: &[u32]) {
        let Some(contents) = &mut self.contents else { return };
        let bytes = ordinals.iter().map(|&ordinal| contents.forget(ordinal)).sum();
        self.compact(bytes);
    }

    /// Starts or continues a compaction. Each step copies more than twice the `bytes` that were just appended or became garbage,
    /// so that the copy catches up with the growing file.
    fn compact(&mut self, bytes: u64) {
        let (step_bytes, reserve_bytes) = (self.options.compaction_step_bytes, self.reserve_bytes);
        self.update(|contents, segments| {
            contents.start_compaction_if_due(segments, step_bytes, reserve_bytes)?;
            contents.continue_compaction(segments, step_bytes + 2 * bytes)
        });
    }

    /// Applies a change if there is a file, and discards the file if that fails.
    fn update(&mut self, change: impl FnOnce(&mut Contents, &Segments) -> io::Result<()>) {
        if let Some(contents) = &mut self.contents
            && let Err(error) = change(contents, &self.segments)
        {
            self.discard(&error);
        }
    }

    fn discard(&mut self, error: &io::Error) {
        tracing::warn!(dir = %self.segments.dir.display(), %error, "cannot update the index file and will remove it; the next start will be slower");
        (self.contents, self.removal_pending) = (None, true);
        self.try_remove();
    }

    fn try_remove(&mut self) -> bool {
        let removed = self.remove();
        if let Err(error) = &removed {
            tracing::warn!(dir = %self.segments.dir.display(), %error, "cannot remove the index file; deletes fail until it is removed");
        }
        removed.is_ok()
    }

    /// Completes a pending removal.
    fn remove(&mut self) -> io::Result<()> {
        if self.removal_pending {
            remove_if_exists(&self.segments, FILE_NAME)?;
            remove_if_exists(&self.segments, NEW_FILE_NAME)?;
            self.segments.files.sync_dir(&self.segments.dir)?;
            self.removal_pending = false;
        }
        Ok(())
    }
}

impl Contents {
    fn new(file: FrameFile) -> Self {
        Self { file, summarized: BTreeMap::new(), live_bytes: 0, changed: BTreeMap::new(), tick: 0, compaction: None }
    }

    fn from_loaded(loaded: &LoadedIndex) -> Self {
        let mut contents = Self::new(loaded.file.clone());
        for (&ordinal, stored) in &loaded.stored {
            contents
                .summarized
                .insert(ordinal, SegmentFrames { start: stored.frame.start, bytes: stored.stored_bytes });
            contents.live_bytes += stored.stored_bytes;
            if !stored.trusted {
                contents.changed.insert(ordinal, Change::Unknown);
            }
        }
        contents
    }

    fn commit(&self) -> io::Result<()> {
        self.file.commit(self.changed.keys().copied().collect())
    }

    fn needs_listing(&self, ordinal: u32) -> bool {
        self.summarized.contains_key(&ordinal) && !self.changed.contains_key(&ordinal)
    }

    /// Stops tracking a segment, and returns the size of its frames, which are now garbage.
    fn forget(&mut self, ordinal: u32) -> u64 {
        self.changed.remove(&ordinal);
        let bytes = self.summarized.remove(&ordinal).map_or(0, |frames| frames.bytes);
        self.live_bytes -= bytes;
        bytes
    }

    fn add_summaries(&mut self, summaries: &[Frame]) -> io::Result<()> {
        let start = self.file.end;
        self.file.append(summaries)?;
        for summary in summaries {
            self.forget(summary.ordinal());
            self.summarized.insert(summary.ordinal(), SegmentFrames { start, bytes: summary.stored_bytes() });
            self.live_bytes += summary.stored_bytes();
        }
        Ok(())
    }

    /// Returns the number of bytes appended.
    fn settle(&mut self, ordinals: &[u32], segments: &Segments) -> io::Result<u64> {
        let mut frames = Vec::new();
        for &ordinal in ordinals {
            match (self.changed.remove(&ordinal), self.summarized.get_mut(&ordinal), segments.get(ordinal)) {
                (Some(Change::Deletes { offsets, .. }), Some(stored), Some(segment)) => {
                    let frame = Frame::deletes(ordinal, &offsets, segment.counts().punched_bytes);
                    stored.bytes += frame.stored_bytes();
                    frames.push(frame);
                }
                // The segment was removed, but that could not be synced. A crash may bring it back without its latest punches, so
                // keep it listed as changed.
                _ => {
                    self.changed.insert(ordinal, Change::Unknown);
                }
            }
        }
        let bytes = frames.iter().map(Frame::stored_bytes).sum();
        self.live_bytes += bytes;
        self.file.append(&frames)?;
        self.commit().map(|()| bytes)
    }

    fn start_compaction_if_due(&mut self, segments: &Segments, step_bytes: u64, reserve_bytes: u64) -> io::Result<()> {
        let garbage_bytes = self.file.end - BLOCK_BYTES - self.live_bytes;
        let threshold = self.live_bytes + step_bytes;
        if self.compaction.is_some() || garbage_bytes <= threshold {
            return Ok(());
        }
        if segments.files.space(&segments.dir)?.available_bytes >= BLOCK_BYTES + threshold + reserve_bytes {
            let target = FrameFile::empty(segments.files.create(&segments.dir.join(NEW_FILE_NAME))?);
            self.compaction = Some(Compaction { target, copied_end: BLOCK_BYTES });
        } else if garbage_bytes > GARBAGE_FACTOR_MAX * threshold {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "there is no space to compact it"));
        }
        Ok(())
    }

    fn continue_compaction(&mut self, segments: &Segments, bytes_max: u64) -> io::Result<()> {
        let Some(Compaction { target, copied_end }) = &mut self.compaction else { return Ok(()) };
        let mut live = Vec::new();
        for frame in self.file.read_frames(*copied_end, bytes_max)? {
            let is_live = self.summarized.get(&frame.ordinal()).is_some_and(|frames| frames.start <= *copied_end);
            *copied_end += frame.stored_bytes();
            if is_live {
                live.push(frame);
            }
        }
        target.append(&live)?;
        if *copied_end < self.file.end {
            return Ok(());
        }
        self.file = target.clone();
        self.compaction = None;
        // Every frame of a segment in the new file is current, because summaries are replaced only during startup, before any
        // compaction.
        for frames in self.summarized.values_mut() {
            frames.start = BLOCK_BYTES;
        }
        self.commit()?;
        segments.files.rename(&segments.dir.join(NEW_FILE_NAME), &segments.dir.join(FILE_NAME))?;
        segments.files.sync_dir(&segments.dir)
    }
}

/// Removes a file from the journal's directory. A directory of that name is left alone: it cannot be loaded as an index file, so
/// it is harmless.
fn remove_if_exists(segments: &Segments, name: &str) -> io::Result<()> {
    match segments.files.remove(&segments.dir.join(name)) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory) => Ok(()),
        removed => removed,
    }
}
