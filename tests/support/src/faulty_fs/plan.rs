//! The kinds and probabilities of injected faults.

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FileOperation {
    Read,
    /// Writing, allocating, punching, truncating.
    Write,
    /// A file sync. On failure, pending writes stay visible but may never reach the device.
    Sync,
    /// Creating, renaming or removing a file.
    Name,
    SyncDir,
}

/// A write that is acknowledged but not stored correctly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SilentFault {
    /// The old data remains on the device.
    Lost,
    /// The data overwrites another location, in this file or another.
    Misdirected,
}

/// Fault probabilities (0 to 1) and disk properties. By default nothing fails.
#[derive(Debug, Clone, PartialEq)]
pub struct FaultPlan {
    pub read_error: f64,
    /// A failed write may be partly applied.
    pub write_error: f64,
    pub sync_error: f64,
    /// A read succeeds with the data of another place, in this file or another.
    pub misdirected_read: f64,
    /// A read succeeds, but one of its pages has the content from before the page's last write.
    pub stale_read: f64,
    /// The probability that a cached read misses.
    pub cache_miss: f64,
    pub capacity_bytes: u64,
    /// Simulates another program that has filled the disk and takes each block that is freed. No file can be created or grow.
    pub filled: bool,
    /// Simulates a filesystem that was remounted read-only. Every change and every sync fails, and so does opening a file for
    /// writing.
    pub read_only: bool,
    pub device_reads: bool,
    pub punches: bool,
    /// Whether a power failure can leave a hole partly punched. Filesystems punch large holes in several steps.
    pub tears_holes: bool,
    /// Simulates a faulty `SEEK_DATA` that reports every file as one hole.
    pub false_holes: bool,
}

impl Default for FaultPlan {
    fn default() -> Self {
        Self {
            read_error: 0.0,
            write_error: 0.0,
            sync_error: 0.0,
            misdirected_read: 0.0,
            stale_read: 0.0,
            cache_miss: 0.0,
            capacity_bytes: 1 << 40,
            filled: false,
            read_only: false,
            device_reads: true,
            punches: true,
            tears_holes: false,
            false_holes: false,
        }
    }
}
