//! Reads records by location, without waiting for the writer.
//!
//! A location may be stale, because a record can be punched or its segment removed at any time. Every header read
//! therefore verifies the name, and the owner's checksums detect a body that has become zeros.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::Buffers;

use crate::error::JournalError;
use crate::files::File;
use crate::format::{BLOCK_BYTES, Envelope, Look, SegmentKey};
use crate::name::RecordName;
use crate::place::Place;
use crate::record::{Record, RecordHead, RecordInfo};
use crate::segments::Segments;
use crate::stretch;
use crate::usage::Usage;

/// Reads a journal's records. Cheap to clone and thread-safe.
#[derive(Debug, Clone)]
pub struct Reader {
    segments: Arc<Segments>,
}

impl Reader {
    pub(crate) fn new(segments: Arc<Segments>) -> Self {
        Self { segments }
    }

    /// Reads a range of a record without verification. Blocks.
    ///
    /// Fails with [`JournalError::Gone`] if the segment was removed, or [`JournalError::Io`]. Panics if the range
    /// exceeds the record.
    pub fn read(&self, place: Place, range: Range<u64>) -> Result<Bytes, JournalError> {
        let (_, file) = self.segments.file(place)?;
        self.fetch(&*file, place, range)
    }

    /// Like [`Self::read`], with direct I/O if supported, so that large one-time reads do not evict hot data.
    pub fn read_once(&self, place: Place, range: Range<u64>) -> Result<Bytes, JournalError> {
        let (_, file) = self.segments.file(place)?;
        let mut buffer = Buffers::shared().take(length_of(place, &range));
        match file.read_exact_at_device(buffer.room(), place.offset + range.start) {
            Ok(()) => Ok(buffer.into_bytes()),
            Err(source) if source.kind() == std::io::ErrorKind::Unsupported => self.fetch(&*file, place, range),
            Err(source) => Err(self.failed(place, source)),
        }
    }

    /// Hints that a range of the record will be read soon. Does not block.
    pub fn will_read(&self, place: Place, range: Range<u64>) {
        let length = length_of(place, &range) as u64;
        if let Some((_, file)) = self.segments.file_if_open(place.segment).filter(|_| length > 0) {
            file.will_read(place.offset + range.start, length);
        }
    }

    /// Like [`Self::read`], but never blocks. Returns `None` on a cache miss or any error; the caller then uses
    /// [`Self::read`] on a blocking thread.
    pub fn read_cached(&self, place: Place, range: Range<u64>) -> Option<Bytes> {
        let (_, file) = self.segments.file_if_open(place.segment)?;
        self.fetch_cached(&*file, place, range)
    }

    /// Reads a record's header and verifies its checksum and name. Blocks.
    ///
    /// Fails with [`JournalError::Gone`], [`JournalError::WrongName`], [`JournalError::Damaged`],
    /// [`JournalError::Newer`] or [`JournalError::Io`].
    pub fn read_head(&self, place: Place, expected: &RecordName) -> Result<RecordHead, JournalError> {
        let (segment, file) = self.segments.file(place)?;
        let front = self.fetch(&*file, place, 0..place.length.min(BLOCK_BYTES))?;
        let front = match Envelope::peek(&front) {
            Look::Sound(needed) if needed > front.len() && needed as u64 <= place.length => {
                self.fetch(&*file, place, 0..needed as u64)?
            }
            _ => front,
        };
        self.judge(&segment.key, place, expected, &front)
    }

    /// Like [`Self::read_header`], but returns `None` instead of blocking.
    pub fn read_head_cached(&self, place: Place, expected: &RecordName) -> Option<Result<RecordHead, JournalError>> {
        let (segment, file) = self.segments.file_if_open(place.segment)?;
        let front = self.fetch_cached(&*file, place, 0..place.length.min(BLOCK_BYTES))?;
        let front = match Envelope::peek(&front) {
            Look::Sound(needed) if needed > front.len() && needed as u64 <= place.length => {
                self.fetch_cached(&*file, place, 0..needed as u64)?
            }
            _ => front,
        };
        Some(self.judge(&segment.key, place, expected, &front))
    }

    /// Reads a whole record and verifies its header. Blocks; fails like [`Self::read_header`].
    pub fn read_record(&self, place: Place, expected: &RecordName) -> Result<Record, JournalError> {
        let (segment, file) = self.segments.file(place)?;
        let bytes = self.fetch(&*file, place, 0..place.length)?;
        self.split(&segment.key, place, expected, &bytes)
    }

    /// Like [`Self::read_record`], but returns `None` instead of blocking.
    pub fn read_record_cached(&self, place: Place, expected: &RecordName) -> Option<Result<Record, JournalError>> {
        let (segment, file) = self.segments.file_if_open(place.segment)?;
        let bytes = self.fetch_cached(&*file, place, 0..place.length)?;
        Some(self.split(&segment.key, place, expected, &bytes))
    }

    /// Like [`Self::read_record`], with direct I/O, for scrub and repair. Fails with an [`JournalError::Io`] of kind
    /// `Unsupported` if direct I/O is not available.
    pub fn read_record_device(&self, place: Place, expected: &RecordName) -> Result<Record, JournalError> {
        let (segment, file) = self.segments.file(place)?;
        let mut buffer = Buffers::shared().take(length_of(place, &(0..place.length)));
        file.read_exact_at_device(buffer.room(), place.offset).map_err(|source| self.failed(place, source))?;
        self.split(&segment.key, place, expected, &buffer.into_bytes())
    }

    /// Whether the device can read the first block of the location's segment, the oldest or the newest. Blocks.
    pub fn answers(&self, place: Place) -> bool {
        let all = self.segments();
        let asked = [Some(place.segment), all.first().copied(), all.last().copied()];
        let read = |file: &dyn File| {
            let mut block = [0; BLOCK_BYTES as usize];
            match file.read_exact_at_device(&mut block, 0) {
                Err(error) if error.kind() == std::io::ErrorKind::Unsupported => file.read_exact_at(&mut block, 0),
                read => read,
            }
        };
        let answers = |segment| {
            let file = self.segments.file(Place { segment, ..place });
            file.is_ok_and(|(_, file)| read(&*file).is_ok())
        };
        asked.into_iter().flatten().any(answers)
    }

    pub fn dir(&self) -> &Path {
        &self.segments.dir
    }

    pub fn usage(&self) -> Usage {
        self.segments.usage()
    }

    /// The ordinals of all segments, in ascending order.
    pub fn segments(&self) -> Vec<u32> {
        self.segments.ordinals()
    }

    /// Whether a record is eligible for a [`PunchBatch`](crate::PunchBatch). Does not block.
    pub fn may_join_a_stretch(&self, place: Place) -> bool {
        stretch::may_join(&self.segments, place)
    }

    fn fetch(&self, file: &dyn File, place: Place, range: Range<u64>) -> Result<Bytes, JournalError> {
        let mut buffer = Buffers::shared().take(length_of(place, &range));
        file.read_exact_at(buffer.room(), place.offset + range.start).map_err(|source| self.failed(place, source))?;
        Ok(buffer.into_bytes())
    }

    fn fetch_cached(&self, file: &dyn File, place: Place, range: Range<u64>) -> Option<Bytes> {
        let mut buffer = Buffers::shared().take(length_of(place, &range));
        match file.read_exact_at_cached(buffer.room(), place.offset + range.start) {
            Ok(true) => Some(buffer.into_bytes()),
            Ok(false) | Err(_) => None,
        }
    }

    fn failed(&self, place: Place, source: std::io::Error) -> JournalError {
        JournalError::io("read", &self.segments.path(place.segment), source)
    }

    fn split(&self, key: &SegmentKey, at: Place, name: &RecordName, bytes: &Bytes) -> Result<Record, JournalError> {
        let head = self.judge(key, at, name, bytes)?;
        let body = bytes.slice(head.info.body_start as usize..);
        Ok(Record { head, body })
    }

    fn judge(&self, key: &SegmentKey, at: Place, name: &RecordName, front: &Bytes) -> Result<RecordHead, JournalError> {
        let head = match look_at_head(key, at.offset, front) {
            Look::Sound(head) => head,
            Look::Zero => return Err(JournalError::Gone(at)),
            Look::Bad => return Err(JournalError::Damaged { place: at, what: "envelope or header" }),
            Look::Newer(newer) => return Err(JournalError::newer(&self.segments.path(at.segment), newer)),
        };
        if head.info.name != *name {
            let (expected, found) = (Box::new(*name), Box::new(head.info.name));
            return Err(JournalError::WrongName { place: at, expected, found });
        }
        if head.info.place != at {
            return Err(JournalError::Damaged { place: at, what: "length" });
        }
        Ok(head)
    }
}

fn length_of(place: Place, range: &Range<u64>) -> usize {
    assert!(range.start <= range.end && range.end <= place.length, "a range inside the record");
    usize::try_from(range.end - range.start).expect("a record's length fits in memory")
}

/// Decodes and verifies the envelope, name and header at a segment offset.
pub(crate) fn look_at_head(key: &SegmentKey, offset: u64, front: &Bytes) -> Look<RecordHead> {
    let envelope = match Envelope::decode(front, key, offset) {
        Look::Sound(envelope) => envelope,
        Look::Zero => return Look::Zero,
        Look::Bad => return Look::Bad,
        Look::Newer(newer) => return Look::Newer(newer),
    };
    let body_start = envelope.body_start();
    let length = body_start + u64::from(envelope.body_bytes);
    let info = RecordInfo {
        name: envelope.name,
        place: Place { segment: key.ordinal, offset, length },
        sequence: envelope.sequence,
        body_start,
    };
    let head = front.slice((body_start - u64::from(envelope.head_bytes)) as usize..body_start as usize);
    Look::Sound(RecordHead { info, written: envelope.written, head })
}
