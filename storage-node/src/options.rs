//! The configuration of a drive.

use cairn_core::chunk::CHUNK_BYTES_MAX;
use cairn_core::units::{GIB, MIB};
use cairn_journal::{JournalHandle, Options, WriterMode};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IndexKind {
    /// Under 32 bytes per chunk, rebuilt from the journal at each open. This is the fastest kind, and the only one that
    /// works in simulation.
    Memory,
    /// Uses bounded memory at the cost of a few microseconds per operation. For drives with very many chunks.
    Sled {
        /// The size of sled's cache. sled's total memory usage is about twice this.
        cache_bytes: u64,
    },
}

#[derive(Debug, Clone)]
pub struct DriveOptions {
    /// Whether I/O runs on dedicated threads or, for simulation, on the current task.
    pub writer_mode: WriterMode,
    pub index: IndexKind,
    /// The segment size. `None` derives it from the drive's size, with smaller segments while the drive is nearly
    /// empty.
    pub segment_bytes: Option<u64>,
    /// The segment size while the drive is nearly empty. A segment is longer if its first chunk would not fit.
    pub initial_segment_bytes: u64,
    /// The space that the chunk journal leaves free for metadata and its reserve. `None` means one segment plus 5% of
    /// the drive, with the latter capped at 1 GiB.
    pub reserve_bytes: Option<u64>,
    pub queue_bytes: u64,
    /// The memory limit of the chunk header cache.
    pub head_cache_bytes: usize,
    /// This drive's share of the page cache. The range of a long read is cached only if it is read again before this many bytes
    /// of other data have been read.
    pub page_cache_bytes: u64,
    /// The most segment files that stay open. Each takes up to two descriptors.
    pub open_segments_max: usize,
    /// The most concurrent device reads. Each occupies a thread.
    pub reads_max: usize,
    /// The most puts of each size class, and separately the most reads, that may wait for admission. Further calls fail with `Busy`. This
    /// bounds the memory held by callers of a hung drive.
    pub waiting_max: usize,
    /// The drive becomes read-only after this many chunks fail to be read or deleted. Bad blocks do not count, and one failed
    /// write is enough.
    pub faults_max: u64,
}

impl Default for DriveOptions {
    fn default() -> Self {
        Self {
            writer_mode: WriterMode::Thread,
            index: IndexKind::Memory,
            segment_bytes: None,
            initial_segment_bytes: Self::SEGMENT_BYTES_MIN,
            reserve_bytes: None,
            queue_bytes: JournalHandle::QUEUE_BYTES,
            head_cache_bytes: 8 << 20,
            page_cache_bytes: GIB,
            open_segments_max: 64,
            reads_max: 16,
            waiting_max: 1024,
            faults_max: 16,
        }
    }
}

impl DriveOptions {
    /// The smallest default segment size, which fits the largest chunk and its header.
    const SEGMENT_BYTES_MIN: u64 = 32 * MIB;

    pub(crate) fn segment_bytes(&self, drive_bytes: u64) -> u64 {
        const { assert!(Self::SEGMENT_BYTES_MIN > CHUNK_BYTES_MAX as u64 + 2 * MIB) };
        self.segment_bytes.unwrap_or_else(|| Options::segment_bytes_for(drive_bytes).max(Self::SEGMENT_BYTES_MIN))
    }

    pub(crate) fn segment_bytes_first(&self) -> u64 {
        self.segment_bytes.unwrap_or(self.initial_segment_bytes)
    }

    pub(crate) fn reserve_bytes(&self, drive_bytes: u64) -> u64 {
        self.reserve_bytes.unwrap_or_else(|| self.segment_bytes(drive_bytes) + (drive_bytes / 20).min(GIB))
    }
}
