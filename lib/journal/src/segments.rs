//! The table of segments shared by the readers and the writer, with space accounting and a cache of open files.

use std::collections::{BTreeMap, HashMap};
use std::ops::{Add, Sub};
use std::path::PathBuf;
use std::sync::Arc;

use cairn_core::lock::{Mutex, MutexGuard, RwLock};

use crate::error::JournalError;
use crate::files::{File, FileSystem};
use crate::format::{SegmentKey, segment_file_name};
use crate::location::RecordLocation;
use crate::usage::Usage;

/// Space accounting for one segment. `length` is the file's length, and `end` the end of the written part.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SegmentUsage {
    pub length: u64,
    pub end: u64,
    pub live_records: u64,
    pub live_bytes: u64,
    pub punched_bytes: u64,
    pub damaged_bytes: u64,
    pub has_deletes: bool,
    /// Whether each large record was allocated as a separate filesystem extent, so that punching it frees its space on btrfs.
    /// False for segments that an earlier process wrote, for which this is not known.
    pub has_own_extents: bool,
    /// A sealed segment receives no more appends and is removed with its last record.
    pub sealed: bool,
}

impl SegmentUsage {
    /// Adds this segment to the totals, or subtracts it.
    fn account(&self, totals: &mut Usage, apply: fn(u64, u64) -> u64) {
        let held = self.live_bytes + self.punched_bytes + self.damaged_bytes;
        assert!(held <= self.end && self.end <= self.length, "segment accounting is within its length");
        *totals = Usage {
            segments: apply(totals.segments, 1),
            length_bytes: apply(totals.length_bytes, self.length),
            live_records: apply(totals.live_records, self.live_records),
            live_bytes: apply(totals.live_bytes, self.live_bytes),
            punched_bytes: apply(totals.punched_bytes, self.punched_bytes),
            damaged_bytes: apply(totals.damaged_bytes, self.damaged_bytes),
            overhead_bytes: apply(totals.overhead_bytes, self.end - held),
            unused_bytes: apply(totals.unused_bytes, self.length - self.end),
        };
    }

    pub fn mark_damaged(&mut self, stored_bytes: u64) {
        if self.live_records > 0 && self.live_bytes >= stored_bytes {
            self.live_records -= 1;
            self.live_bytes -= stored_bytes;
            self.damaged_bytes += stored_bytes;
        }
    }
}

#[derive(Debug)]
pub(crate) struct Segment {
    pub key: SegmentKey,
    counts: Mutex<SegmentUsage>,
}

impl Segment {
    pub fn new(key: SegmentKey, counts: SegmentUsage) -> Arc<Self> {
        Arc::new(Self { key, counts: Mutex::new(counts) })
    }

    pub fn counts(&self) -> SegmentUsage {
        *self.counts.lock()
    }
}

/// All segments of one journal. Its locks are never held across a system call.
#[derive(Debug)]
pub(crate) struct Segments {
    pub files: Arc<dyn FileSystem>,
    pub dir: PathBuf,
    table: RwLock<BTreeMap<u32, Arc<Segment>>>,
    /// The total usage of all segments in `table`. It is kept current, because every response to a write reports it.
    totals: Mutex<Usage>,
    open: Mutex<OpenFiles>,
}

impl Segments {
    pub fn new(files: Arc<dyn FileSystem>, dir: PathBuf, open_files_max: usize) -> Self {
        let open = OpenFiles { max: open_files_max, tick: 0, files: HashMap::new() };
        Self { files, dir, table: RwLock::default(), totals: Mutex::default(), open: Mutex::new(open) }
    }

    pub fn path(&self, ordinal: u32) -> PathBuf {
        self.dir.join(segment_file_name(ordinal))
    }

    pub fn get(&self, ordinal: u32) -> Option<Arc<Segment>> {
        self.table.read().get(&ordinal).cloned()
    }

    pub fn insert(&self, segment: Arc<Segment>) {
        segment.counts().account(&mut self.totals.lock(), u64::add);
        let before = self.table.write().insert(segment.key.ordinal, segment);
        assert!(before.is_none(), "ordinals are not reused");
    }

    /// Removes a segment from the table. Reads that already hold its file can finish.
    pub fn remove(&self, ordinal: u32) -> Option<Arc<Segment>> {
        let segment = self.table.write().remove(&ordinal);
        if let Some(segment) = &segment {
            segment.counts().account(&mut self.totals.lock(), u64::sub);
        }
        self.open_files().files.remove(&ordinal);
        segment
    }

    pub fn ordinals(&self) -> Vec<u32> {
        self.table.read().keys().copied().collect()
    }

    /// Changes a segment's counts and returns them. Only the writer changes counts and the table.
    pub fn update(&self, segment: &Segment, change: impl FnOnce(&mut SegmentUsage)) -> SegmentUsage {
        let (before, mut after) = (segment.counts(), segment.counts());
        change(&mut after);
        *segment.counts.lock() = after;
        if self.get(segment.key.ordinal).is_some() {
            let mut totals = self.totals.lock();
            before.account(&mut totals, u64::sub);
            after.account(&mut totals, u64::add);
        }
        after
    }

    pub fn usage(&self) -> Usage {
        *self.totals.lock()
    }

    /// Returns a location's segment and file, opening the file if necessary.
    pub fn file(&self, location: RecordLocation) -> Result<(Arc<Segment>, Arc<dyn File>), JournalError> {
        let segment = self.get(location.segment).ok_or(JournalError::Gone(location))?;
        if let Some(file) = self.open_files().get(location.segment) {
            return Ok((segment, file));
        }
        let path = self.path(location.segment);
        let file = match self.files.open(&path) {
            Ok(file) => file,
            // The segment was removed concurrently.
            Err(_) if self.get(location.segment).is_none() => return Err(JournalError::Gone(location)),
            Err(source) => return Err(JournalError::io("open", &path, source)),
        };
        self.keep_open(location.segment, file.clone());
        Ok((segment, file))
    }

    /// Like [`Self::file`], but only if the file is already open.
    pub fn file_if_open(&self, ordinal: u32) -> Option<(Arc<Segment>, Arc<dyn File>)> {
        let segment = self.get(ordinal)?;
        let file = self.open_files().get(ordinal)?;
        Some((segment, file))
    }

    pub fn keep_open(&self, ordinal: u32, file: Arc<dyn File>) {
        // Close the evicted file after the lock is released.
        let _closed = self.open_files().insert(ordinal, file);
        // If the segment was removed while a reader opened it, close the file again, because an open file keeps its blocks
        // allocated.
        if self.get(ordinal).is_none() {
            self.open_files().files.remove(&ordinal);
        }
    }

    fn open_files(&self) -> MutexGuard<'_, OpenFiles> {
        self.open.lock()
    }
}

/// An LRU cache of open files, because a drive can have more segments than the process has descriptors.
#[derive(Debug)]
struct OpenFiles {
    max: usize,
    tick: u64,
    files: HashMap<u32, (Arc<dyn File>, u64)>,
}

impl OpenFiles {
    fn get(&mut self, ordinal: u32) -> Option<Arc<dyn File>> {
        self.tick += 1;
        let (file, used) = self.files.get_mut(&ordinal)?;
        *used = self.tick;
        Some(file.clone())
    }

    fn insert(&mut self, ordinal: u32, file: Arc<dyn File>) -> Option<Arc<dyn File>> {
        self.tick += 1;
        let mut closed = None;
        if self.files.len() >= self.max && !self.files.contains_key(&ordinal) {
            let oldest = self.files.iter().min_by_key(|(_, (_, used))| *used).map(|(&oldest, _)| oldest);
            closed = oldest.and_then(|oldest| self.files.remove(&oldest)).map(|(file, _)| file);
        }
        self.files.insert(ordinal, (file, self.tick));
        closed
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};

    #[test]
    fn removed_segment_is_not_cached_by_slow_reader() {
        let files = FaultyFs::new(1, FaultPlan::default());
        files.create_dir_all(Path::new("/journal")).unwrap();
        let segments = Segments::new(files.shared(), PathBuf::from("/journal"), 4);
        let file = files.create(&segments.path(1)).unwrap();
        segments.insert(Segment::new(SegmentKey { ordinal: 1, nonce: [7; 16] }, SegmentUsage::default()));
        segments.keep_open(1, file.clone());
        assert!(segments.file_if_open(1).is_some());
        assert!(segments.remove(1).is_some());
        segments.keep_open(1, file);
        assert!(segments.open_files().files.is_empty());
    }
}
