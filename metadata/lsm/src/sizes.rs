//! The sizes that shape an LSM tree. Tests and benchmarks scale them down, to reach the shape of a large tree with few rows.

use cairn_core::units::{GIB, MIB};

use crate::run_set::RUN_SET_BYTES_MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LsmSizes {
    /// The memtable size at which the caller should flush. It also sizes the memtable's filter and the backpressure limits. It is
    /// kept small because a start replays this much of the log, at about 50 ms per MiB, and should take less than a second.
    pub memtable_bytes: u64,
    /// A run is closed when its rows reach this size. It bounds the time and the space that one compaction step takes.
    pub run_bytes: u64,
    /// The cache of data blocks. It is small because the page cache also holds them.
    pub block_cache_bytes: usize,
    /// The cache of footers, index blocks and filter blocks. The filters take 1.25 bytes per row.
    pub index_cache_bytes: usize,
    /// The number of run files that stay open between reads.
    pub open_files: usize,
    /// If an encoded run set would be longer than this, its list of runs is written to a manifest instead.
    pub run_set_bytes: usize,
}

impl Default for LsmSizes {
    fn default() -> Self {
        Self {
            memtable_bytes: 16 * MIB,
            run_bytes: 32 * MIB,
            block_cache_bytes: 16 << 20,
            index_cache_bytes: 256 << 20,
            open_files: 1024,
            run_set_bytes: RUN_SET_BYTES_MAX,
        }
    }
}

impl LsmSizes {
    /// The default sizes divided by `divisor`. A tree with `1 / divisor` of the rows then has the same number of runs, so the
    /// limits that count runs are not scaled. Neither is the block size, which depends on the devices.
    pub fn divided_by(divisor: u32) -> Self {
        let full = Self::default();
        Self {
            memtable_bytes: full.memtable_bytes / u64::from(divisor),
            run_bytes: full.run_bytes / u64::from(divisor),
            block_cache_bytes: full.block_cache_bytes / divisor as usize,
            index_cache_bytes: full.index_cache_bytes / divisor as usize,
            ..full
        }
    }

    pub(crate) fn validate(&self) {
        assert!((64..=GIB).contains(&self.run_bytes), "run_bytes must be between 64 bytes and 1 GiB");
        assert!(self.memtable_bytes > 0, "memtable_bytes must be at least 1");
        assert!(self.run_set_bytes <= RUN_SET_BYTES_MAX, "a run set must fit into a checkpoint");
    }

    /// The most entries in one run. With tiny rows, this bounds the memory for the key hashes from which the run's filter is
    /// built.
    pub(crate) fn run_entries(&self) -> u64 {
        self.run_bytes / 64
    }

    /// The number of tombstones that justifies a purge: skipping them takes about as long as rewriting one run.
    pub(crate) fn purge_tombstones(&self) -> u64 {
        self.run_bytes.div_ceil(256)
    }
}
