//! Journal configuration and segment sizing.

use std::fmt;
use std::sync::Arc;

use cairn_core::fault::Fault;
use cairn_core::units::{KIB, MIB};
use cairn_core::{Clock, Entropy};

use crate::files::capabilities::FsCapabilities;
use crate::format::{BLOCK_BYTES, IndexHeader};

/// Identifies the use of a journal. It is stored in every segment, so that chunks are never read as an operation log.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct OwnerKind(pub [u8; 8]);

impl fmt::Display for OwnerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let printable = self.0.iter().copied().take_while(|&byte| byte != 0);
        printable.flat_map(std::ascii::escape_default).try_for_each(|byte| write!(f, "{}", char::from(byte)))
    }
}

impl fmt::Debug for OwnerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The segment header, one group header and a one-block footer.
const SEGMENT_OVERHEAD_BYTES: u64 = 3 * BLOCK_BYTES;

/// The ratio of live data to the size of a new segment.
const LIVE_PER_SEGMENT: u64 = 16;

/// A new segment takes at most the free space divided by this, so that one segment does not tie up the last of the space.
const FREE_PER_SEGMENT: u64 = 8;

/// The length of a new segment when space is scarce.
const SHORT_SEGMENT_BYTES: u64 = 2 * MIB;

/// The maximum amount of zero-filling per write.
const ZERO_FILL_BYTES_MAX: u64 = 256 * 1024;

/// The limits of the index file, from which a journal starts without opening its sealed segments.
#[derive(Debug, Clone, Copy)]
pub struct IndexFileOptions {
    /// The most segments whose deletes are not yet in the index file. A start after a crash must open these segments.
    pub changed_segments_max: usize,
    /// The minimum number of bytes that one step of the index file's compaction reads, while appends wait. No compaction starts
    /// for less garbage than this.
    pub compaction_step_bytes: u64,
}

impl Default for IndexFileOptions {
    fn default() -> Self {
        Self { changed_segments_max: 256, compaction_step_bytes: MIB }
    }
}

#[derive(Debug, Clone)]
pub struct Options {
    pub owner: OwnerKind,
    /// The maximum length of new segments: a multiple of the block size and at least [`Options::SEGMENT_BYTES_MIN`].
    pub segment_bytes: u64,
    /// The minimum length of new segments. They are sized to a sixteenth of the live data, between this and
    /// `segment_bytes`, so that a small journal preallocates little.
    pub initial_segment_bytes: u64,
    /// The free space that must remain after a segment is allocated.
    pub reserve_bytes: u64,
    /// The number of segment files kept open for reading.
    pub open_files_max: usize,
    /// Groups up to this size go through the page cache, because they may be read soon. Larger ones use direct I/O.
    pub cached_bytes_max: u64,
    /// Whether to keep an index file. A journal that has one must always be opened with it, or the file becomes stale.
    pub index_file: Option<IndexFileOptions>,
    /// Whether the owner ever deletes single records. If not, a start trusts the footers, and reads no record of a sealed segment.
    pub deletes_records: bool,
    pub filesystem: FsCapabilities,
    /// If set, the journal is opened without any write or sync, and rejects all changes for this reason. The records at its end may
    /// then not be durable.
    pub unwritable: Option<Fault>,
    /// The source of the timestamps in records, on which nothing depends.
    pub clock: Arc<dyn Clock>,
    /// Provides segment nonces, which must be unique.
    pub entropy: Arc<dyn Entropy>,
}

impl Options {
    /// The smallest segment size, for tests. It holds the headers, the footer and a few small records.
    pub const SEGMENT_BYTES_MIN: u64 = 16 * BLOCK_BYTES;
    /// The largest and default segment size: large enough that new segments are rarely needed, small enough to scan quickly in
    /// recovery.
    pub const SEGMENT_BYTES_MAX: u64 = 256 * MIB;

    /// The defaults: segments of 256 MiB, no reserve, 256 open files, groups of up to 64 KiB cached, no index file.
    pub fn new(owner: OwnerKind, clock: Arc<dyn Clock>, entropy: Arc<dyn Entropy>) -> Self {
        Self {
            owner,
            segment_bytes: Self::SEGMENT_BYTES_MAX,
            initial_segment_bytes: Self::SEGMENT_BYTES_MAX,
            reserve_bytes: 0,
            open_files_max: 256,
            cached_bytes_max: 64 * KIB,
            index_file: None,
            deletes_records: true,
            filesystem: FsCapabilities::ALL,
            unwritable: None,
            clock,
            entropy,
        }
    }

    /// The segment size for a drive: a 256th of it, between 8 MiB and 256 MiB, so that unused preallocation is negligible. The
    /// caller must raise the result if its largest record needs more.
    pub fn segment_bytes_for(drive_bytes: u64) -> u64 {
        (drive_bytes / 256).next_multiple_of(MIB).clamp(8 * MIB, Self::SEGMENT_BYTES_MAX)
    }

    /// The largest record, including padding, that fits in a segment.
    pub(crate) fn record_bytes_max(&self) -> u64 {
        self.segment_bytes - SEGMENT_OVERHEAD_BYTES
    }

    /// The length of the next segment, given the live data and the size of its first record.
    pub(crate) fn next_segment_bytes(&self, live_bytes: u64, record_bytes: u64) -> u64 {
        let share = (live_bytes / LIVE_PER_SEGMENT).next_multiple_of(MIB);
        let needed = record_bytes.next_multiple_of(BLOCK_BYTES) + SEGMENT_OVERHEAD_BYTES;
        share.max(self.initial_segment_bytes).max(needed).min(self.segment_bytes)
    }

    /// Like [`Self::next_segment_bytes`], but shorter when free space is low.
    pub(crate) fn fitting_segment_bytes(&self, live_bytes: u64, record_bytes: u64, free_bytes: u64) -> u64 {
        let share = free_bytes / FREE_PER_SEGMENT / BLOCK_BYTES * BLOCK_BYTES;
        let needed = record_bytes.next_multiple_of(BLOCK_BYTES) + SEGMENT_OVERHEAD_BYTES;
        self.next_segment_bytes(live_bytes, record_bytes).min(share.max(SHORT_SEGMENT_BYTES).max(needed))
    }

    /// How far the segment is filled with zeros ahead of small groups at a time. The amount is small, so that it adds little
    /// latency and most of a short segment is not written twice.
    pub(crate) fn zero_fill_bytes(&self) -> u64 {
        (self.segment_bytes / 16).min(ZERO_FILL_BYTES_MAX).next_multiple_of(BLOCK_BYTES)
    }

    pub(crate) fn assert_valid(&self) {
        assert!(self.initial_segment_bytes.is_multiple_of(BLOCK_BYTES), "segments are whole blocks");
        assert!(self.initial_segment_bytes >= Self::SEGMENT_BYTES_MIN, "segments of at least 64 KiB");
        assert!(self.segment_bytes.is_multiple_of(BLOCK_BYTES), "segments are whole blocks");
        assert!(self.segment_bytes >= Self::SEGMENT_BYTES_MIN, "segments of at least 64 KiB");
        assert!(self.segment_bytes <= Self::SEGMENT_BYTES_MAX, "segments of at most 256 MiB");
        assert!(self.open_files_max > 0, "at least one segment can be open");
        let fits = |index: IndexFileOptions| (1..=IndexHeader::CHANGED_MAX).contains(&index.changed_segments_max);
        assert!(self.index_file.is_none_or(fits), "the changed segments fit in the index file's header");
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::WallTime;
    use cairn_core::clock::ManualClock;
    use cairn_core::entropy::SeededEntropy;

    use super::*;

    #[test]
    fn segment_size_scales_with_live_data_and_fits_record() {
        let options = Options::new(OwnerKind(*b"test\0\0\0\0"), ManualClock::at(WallTime(1)), SeededEntropy::new(1));
        assert_eq!(options.next_segment_bytes(0, 1), 256 * MIB, "segments have a fixed size by default");
        let options = Options { initial_segment_bytes: 4 * MIB, ..options };
        options.assert_valid();
        assert_eq!(options.next_segment_bytes(0, 1), 4 * MIB);
        assert_eq!(options.next_segment_bytes(65 * MIB, 1), 5 * MIB);
        assert_eq!(options.next_segment_bytes(u64::MAX / 2, 1), 256 * MIB);
        assert_eq!(options.next_segment_bytes(0, 8 * MIB), 8 * MIB + 3 * BLOCK_BYTES);
        assert_eq!(options.next_segment_bytes(0, options.record_bytes_max()), 256 * MIB);
        assert_eq!(options.fitting_segment_bytes(u64::MAX / 2, 1, 80 * MIB), 10 * MIB);
        assert_eq!(options.fitting_segment_bytes(0, 1, 0), 2 * MIB);
        assert_eq!(options.fitting_segment_bytes(0, 8 * MIB, 0), 8 * MIB + 3 * BLOCK_BYTES);
    }
}
