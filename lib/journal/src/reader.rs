//! Reads records by location, without waiting for the writer.
//!
//! A location may be stale, because a record can be punched or its segment removed at any time. Every header read
//! therefore verifies the name, and the owner's checksums detect a body that has become zeros.

use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::Buffers;

use crate::error::JournalError;
use crate::files::{DelayPoint, File};
use crate::format::{BLOCK_BYTES, Decoded, Envelope, SegmentKey};
use crate::location::RecordLocation;
use crate::name::RecordName;
use crate::punch_batch;
use crate::record::{Record, RecordHeader, RecordInfo};
use crate::sealed::read_footer;
use crate::segments::{SegmentUsage, Segments};
use crate::usage::{SparseSegment, Usage};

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
    pub fn read(&self, location: RecordLocation, range: Range<u64>) -> Result<Bytes, JournalError> {
        let (_, file) = self.segments.file(location)?;
        self.fetch(&*file, location, range)
    }

    /// Like [`Self::read`], with direct I/O if possible. That is faster for a long read, and evicts nothing from the page cache.
    pub fn read_uncached(&self, location: RecordLocation, range: Range<u64>) -> Result<Bytes, JournalError> {
        let (_, file) = self.segments.file(location)?;
        self.fetch_uncached(&*file, location, range)
    }

    /// Like [`Self::read`], but never blocks. Returns `None` on a cache miss or any error; the caller then uses
    /// [`Self::read`] on a blocking thread.
    pub fn read_cached(&self, location: RecordLocation, range: Range<u64>) -> Option<Bytes> {
        let (_, file) = self.segments.file_if_open(location.segment)?;
        self.fetch_cached(&*file, location, range)
    }

    /// Reads a record's header and verifies its checksum and name. Blocks.
    ///
    /// Fails with [`JournalError::Gone`], [`JournalError::WrongName`], [`JournalError::Damaged`],
    /// [`JournalError::Newer`] or [`JournalError::Io`].
    pub fn read_header(&self, location: RecordLocation, expected: &RecordName) -> Result<RecordHeader, JournalError> {
        Ok(self.read_front(location, expected, BLOCK_BYTES, Self::fetch)?.header)
    }

    /// Like [`Self::read_header`], in one read if the header ends within the first `bytes` of the record.
    pub fn read_header_within(
        &self,
        location: RecordLocation,
        expected: &RecordName,
        bytes: u64,
    ) -> Result<RecordHeader, JournalError> {
        Ok(self.read_front(location, expected, bytes.max(BLOCK_BYTES), Self::fetch)?.header)
    }

    /// Like [`Self::read_header_within`], with direct I/O if possible. The result has the part of the body that is within `bytes`.
    pub fn read_front_uncached(
        &self,
        location: RecordLocation,
        expected: &RecordName,
        bytes: u64,
    ) -> Result<Record, JournalError> {
        self.read_front(location, expected, bytes.max(BLOCK_BYTES), Self::fetch_uncached)
    }

    fn read_front(
        &self,
        location: RecordLocation,
        expected: &RecordName,
        bytes: u64,
        fetch: impl Fn(&Self, &dyn File, RecordLocation, Range<u64>) -> Result<Bytes, JournalError>,
    ) -> Result<Record, JournalError> {
        let (segment, file) = self.segments.file(location)?;
        let front = fetch(self, &*file, location, 0..location.length.min(bytes))?;
        let front = match Envelope::peek(&front) {
            Decoded::Valid(needed) if needed > front.len() && needed as u64 <= location.length => {
                fetch(self, &*file, location, 0..needed as u64)?
            }
            _ => front,
        };
        self.split(&segment.key, location, expected, &front)
    }

    /// Like [`Self::read_header`], but returns `None` instead of blocking.
    pub fn read_header_cached(
        &self,
        location: RecordLocation,
        expected: &RecordName,
    ) -> Option<Result<RecordHeader, JournalError>> {
        let (segment, file) = self.segments.file_if_open(location.segment)?;
        let front = self.fetch_cached(&*file, location, 0..location.length.min(BLOCK_BYTES))?;
        let front = match Envelope::peek(&front) {
            Decoded::Valid(needed) if needed > front.len() && needed as u64 <= location.length => {
                self.fetch_cached(&*file, location, 0..needed as u64)?
            }
            _ => front,
        };
        Some(self.verify_header(&segment.key, location, expected, &front))
    }

    /// Reads a whole record and verifies its header. Blocks; fails like [`Self::read_header`].
    pub fn read_record(&self, location: RecordLocation, expected: &RecordName) -> Result<Record, JournalError> {
        let (segment, file) = self.segments.file(location)?;
        let bytes = self.fetch(&*file, location, 0..location.length)?;
        self.split(&segment.key, location, expected, &bytes)
    }

    /// Like [`Self::read_record`], but returns `None` instead of blocking.
    pub fn read_record_cached(
        &self,
        location: RecordLocation,
        expected: &RecordName,
    ) -> Option<Result<Record, JournalError>> {
        let (segment, file) = self.segments.file_if_open(location.segment)?;
        let bytes = self.fetch_cached(&*file, location, 0..location.length)?;
        Some(self.split(&segment.key, location, expected, &bytes))
    }

    /// Like [`Self::read_record`], with direct I/O, for scrub and repair. Fails with a [`JournalError::Io`] of kind
    /// `Unsupported` if direct I/O is not available.
    pub fn read_record_direct(&self, location: RecordLocation, expected: &RecordName) -> Result<Record, JournalError> {
        let (segment, file) = self.segments.file(location)?;
        let mut buffer = Buffers::shared().take(length_of(location, &(0..location.length)));
        file.read_exact_at_direct(buffer.as_full_slice(), location.offset)
            .map_err(|source| self.read_error(location, source))?;
        self.split(&segment.key, location, expected, &buffer.into_bytes())
    }

    /// Lists the records that a restart would find in a segment, reading from the device instead of the page cache. Verifies the
    /// footer or, if there is none yet, all record headers. Blocks.
    ///
    /// Fails with [`JournalError::Damaged`] if a restart would report damage. May also fail with [`JournalError::Gone`] or
    /// [`JournalError::Io`].
    pub fn list_on_device(&self, segment: u32) -> Result<Vec<RecordInfo>, JournalError> {
        crate::recovery::verify::list_on_device(&self.segments, segment)
    }

    /// Tells a bad block from a failed device: returns whether the first block of the location's segment, or of the oldest or
    /// newest segment, is readable. Blocks.
    pub fn is_device_readable(&self, location: RecordLocation) -> bool {
        let all = self.segments();
        let probes = [Some(location.segment), all.first().copied(), all.last().copied()];
        let read = |file: &dyn File| {
            let mut block = [0; BLOCK_BYTES as usize];
            match file.read_exact_at_direct(&mut block, 0) {
                Err(error) if error.kind() == ErrorKind::Unsupported => file.read_exact_at(&mut block, 0),
                read => read,
            }
        };
        let is_device_readable = |segment| {
            let file = self.segments.file(RecordLocation { segment, ..location });
            file.is_ok_and(|(_, file)| read(&*file).is_ok())
        };
        probes.into_iter().flatten().any(is_device_readable)
    }

    /// Runs `calls`, with the delays of a [simulated disk](crate::FileSystem::simulated_delay) before and after.
    pub async fn simulate<T>(&self, calls: impl FnOnce() -> T) -> T {
        if let Some(delay) = self.segments.files.simulated_delay(self.dir(), DelayPoint::BeforeCalls) {
            delay.await;
        }
        let result = calls();
        if let Some(delay) = self.segments.files.simulated_delay(self.dir(), DelayPoint::AfterCalls) {
            delay.await;
        }
        result
    }

    /// The sealed segments from which records were deleted, oldest first.
    pub fn sparse_segments(&self) -> Vec<SparseSegment> {
        let sparse = |ordinal| {
            let counts = self.segments.get(ordinal)?.counts();
            let SegmentUsage { length, live_bytes, .. } = counts;
            let dead_bytes = length - live_bytes - if counts.has_own_extents { counts.punched_bytes } else { 0 };
            (counts.sealed && counts.has_deletes && counts.damaged_bytes == 0).then_some(SparseSegment {
                dead_bytes,
                unpunched_bytes: (length - live_bytes).saturating_sub(counts.punched_bytes),
                ordinal,
                length,
                live_bytes,
            })
        };
        self.segments.ordinals().into_iter().filter_map(sparse).collect()
    }

    /// The records that a segment had when it was sealed, or none if its footer is damaged.
    pub fn sealed_records(&self, ordinal: u32) -> Result<Vec<RecordInfo>, JournalError> {
        let start = RecordLocation { segment: ordinal, offset: 0, length: 0 };
        let (segment, file) = self.segments.file(start)?;
        Ok(
            match read_footer(&*file, ordinal, segment.counts().length)
                .map_err(|source| self.read_error(start, source))?
            {
                Decoded::Valid(footer) => footer.entries.iter().filter_map(|entry| entry.info(ordinal)).collect(),
                Decoded::Zero | Decoded::Invalid | Decoded::Newer(_) => Vec::new(),
            },
        )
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
    pub fn can_batch_punch(&self, location: RecordLocation) -> bool {
        punch_batch::is_eligible(&self.segments, location)
    }

    fn fetch(&self, file: &dyn File, location: RecordLocation, range: Range<u64>) -> Result<Bytes, JournalError> {
        let mut buffer = Buffers::shared().take(length_of(location, &range));
        file.read_exact_at(buffer.as_full_slice(), location.offset + range.start)
            .map_err(|source| self.read_error(location, source))?;
        Ok(buffer.into_bytes())
    }

    fn fetch_uncached(
        &self,
        file: &dyn File,
        location: RecordLocation,
        range: Range<u64>,
    ) -> Result<Bytes, JournalError> {
        match file.read_direct(location.offset + range.start, length_of(location, &range)) {
            Err(source) if matches!(source.kind(), ErrorKind::Unsupported | ErrorKind::OutOfMemory) => {
                self.fetch(file, location, range)
            }
            read => read.map_err(|source| self.read_error(location, source)),
        }
    }

    fn fetch_cached(&self, file: &dyn File, location: RecordLocation, range: Range<u64>) -> Option<Bytes> {
        let mut buffer = Buffers::shared().take(length_of(location, &range));
        match file.read_exact_at_cached(buffer.as_full_slice(), location.offset + range.start) {
            Ok(true) => Some(buffer.into_bytes()),
            Ok(false) | Err(_) => None,
        }
    }

    fn read_error(&self, location: RecordLocation, source: std::io::Error) -> JournalError {
        JournalError::io("read", &self.segments.path(location.segment), source)
    }

    fn split(
        &self,
        key: &SegmentKey,
        at: RecordLocation,
        name: &RecordName,
        bytes: &Bytes,
    ) -> Result<Record, JournalError> {
        let header = self.verify_header(key, at, name, bytes)?;
        let body = bytes.slice(header.info.body_start as usize..);
        Ok(Record { header, body })
    }

    fn verify_header(
        &self,
        key: &SegmentKey,
        at: RecordLocation,
        name: &RecordName,
        front: &Bytes,
    ) -> Result<RecordHeader, JournalError> {
        let header = match decode_header(key, at.offset, front) {
            Decoded::Valid(header) => header,
            Decoded::Zero => return Err(JournalError::Gone(at)),
            Decoded::Invalid => return Err(JournalError::Damaged { location: at, reason: "envelope or header" }),
            Decoded::Newer(newer) => return Err(JournalError::newer(&self.segments.path(at.segment), newer)),
        };
        if header.info.name != *name {
            let (expected, found) = (Box::new(*name), Box::new(header.info.name));
            return Err(JournalError::WrongName { location: at, expected, found });
        }
        if header.info.location != at {
            return Err(JournalError::Damaged { location: at, reason: "length" });
        }
        Ok(header)
    }
}

fn length_of(location: RecordLocation, range: &Range<u64>) -> usize {
    assert!(range.start <= range.end && range.end <= location.length, "the range must be inside the record");
    usize::try_from(range.end - range.start).expect("a record's length fits in memory")
}

/// Decodes and verifies the envelope, name and header at a segment offset.
pub(crate) fn decode_header(key: &SegmentKey, offset: u64, front: &Bytes) -> Decoded<RecordHeader> {
    let envelope = match Envelope::decode(front, key, offset) {
        Decoded::Valid(envelope) => envelope,
        Decoded::Zero => return Decoded::Zero,
        Decoded::Invalid => return Decoded::Invalid,
        Decoded::Newer(newer) => return Decoded::Newer(newer),
    };
    let body_start = envelope.body_start();
    let length = body_start + u64::from(envelope.body_bytes);
    let info = RecordInfo {
        name: envelope.name,
        location: RecordLocation { segment: key.ordinal, offset, length },
        sequence: envelope.sequence,
        body_start,
    };
    let header = front.slice((body_start - u64::from(envelope.header_bytes)) as usize..body_start as usize);
    Decoded::Valid(RecordHeader { info, written_at: envelope.written, header })
}
