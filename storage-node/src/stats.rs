//! Drive statistics.

use cairn_core::latency::{Histogram, Latencies};
use cairn_journal::Usage;

use crate::scrub::ScrubProgress;

/// The space usage of the chunk journal. `live_bytes + dead_bytes + free_bytes` equals the space allocated in the file
/// system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SpaceUsage {
    /// Stored chunks, including their headers and padding.
    pub live_bytes: u64,
    /// Segment headers and footers, damaged records, and deleted data that could not be reclaimed.
    pub dead_bytes: u64,
    /// Preallocated and not yet written.
    pub free_bytes: u64,
    /// Holes punched in segments that still exist.
    pub punched_bytes: u64,
}

impl From<Usage> for SpaceUsage {
    fn from(usage: Usage) -> Self {
        let space = Self {
            live_bytes: usage.live_bytes,
            dead_bytes: usage.damaged_bytes + usage.overhead_bytes,
            free_bytes: usage.unused_bytes,
            punched_bytes: usage.punched_bytes,
        };
        assert_eq!(space.allocated_bytes(), usage.allocated_bytes(), "all allocated bytes are accounted for");
        space
    }
}

impl SpaceUsage {
    pub fn allocated_bytes(&self) -> u64 {
        self.live_bytes + self.dead_bytes + self.free_bytes
    }
}

/// The current queue depths of a drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Load {
    /// Bytes queued for the writer or being written.
    pub queued_bytes: u64,
    /// Puts waiting for space in the write queue.
    pub puts_waiting: usize,
    pub reads_in_flight: usize,
    pub reads_waiting: usize,
}

/// A drive's statistics. Each value is exact, but they are not read atomically together.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DriveStats {
    pub chunks: u64,
    pub space: SpaceUsage,
    /// Failed reads and writes since the drive was opened.
    pub errors: u64,
    pub load: Load,
    pub latencies: Latencies,
    /// `None` if no scrub pass has started.
    pub scrub: Option<ScrubProgress>,
}

#[derive(Debug, Default)]
pub(crate) struct LatencyHistograms {
    pub(crate) put: Histogram,
    pub(crate) get: Histogram,
    pub(crate) head: Histogram,
    pub(crate) read_back: Histogram,
    pub(crate) delete: Histogram,
    pub(crate) list: Histogram,
}

impl LatencyHistograms {
    pub(crate) fn latencies(&self) -> Latencies {
        Latencies {
            put: self.put.quantiles(),
            get: self.get.quantiles(),
            head: self.head.quantiles(),
            read_back: self.read_back.quantiles(),
            delete: self.delete.quantiles(),
            list: self.list.quantiles(),
        }
    }
}
