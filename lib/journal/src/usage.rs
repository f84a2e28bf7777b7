//! Space accounting for a journal. Its owner can check its own totals against these.

/// `length_bytes` is the sum of the live, punched, damaged, overhead and unused bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    pub segments: u64,
    pub length_bytes: u64,
    pub live_records: u64,
    /// Space used by live records, including padding.
    pub live_bytes: u64,
    /// Space freed by punching, including group headers inside batches.
    pub punched_bytes: u64,
    /// Space used by damaged records. It is freed with their segment.
    pub damaged_bytes: u64,
    /// Headers, footers, gaps, and deleted records whose blocks could not be freed.
    pub overhead_bytes: u64,
    /// Preallocated but not yet written.
    pub unused_bytes: u64,
}

impl Usage {
    pub fn allocated_bytes(&self) -> u64 {
        self.length_bytes - self.punched_bytes
    }
}

/// A sealed segment from which records were deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SparseSegment {
    pub ordinal: u32,
    pub length: u64,
    pub live_bytes: u64,
    /// The most space that rewriting the segment can free.
    pub dead_bytes: u64,
    /// The part of that space for which no hole was punched, such as the headers of groups whose records were all deleted.
    pub unpunched_bytes: u64,
}
