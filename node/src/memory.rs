//! Divides the memory budget of a process among its caches and buffers. No I/O.
//!
//! Every part is a limit, and nothing is allocated until it is used.

use cairn_admin_api::format::{bytes, counted};
use cairn_core::units::{GIB, MIB, TIB};
use cairn_lsm::LsmSizes;
use cairn_objects::budget::BUDGET_BYTES_MIN;

pub const MEMORY_BYTES_MIN: u64 = 512 * MIB;

/// A larger budget is refused as a mistake in the settings.
pub const MEMORY_BYTES_MAX: u64 = 64 * TIB;

/// The program itself, the buffer pool, and the small caches and queues of fixed size.
const FIXED_BYTES: u64 = 96 * MIB;

/// With this budget for uploads, one user can write twenty objects of 10 MiB at once at 8+4.
const UPLOAD_BYTES_WANTED: u64 = 448 * MIB;

/// Memory per byte of memtable size: two memtables (active and frozen), each up to three times its keys and values.
const MEMTABLES: u64 = 6;

/// The chunk index takes 17 bytes per chunk, and 29 after many rebuilds.
const CHUNK_INDEX_BYTES_PER_CHUNK: u64 = 29;

/// Memory for two rows. Each needs 1.25 bytes of Bloom filter; the rest is for the runs' footers and the index blocks in use.
const FILTER_BYTES_PER_TWO_ROWS: u64 = 3;

/// Memory for two rows if all filters and index blocks are cached, assuming keys of about 50 bytes.
const INDEX_BYTES_PER_TWO_ROWS: u64 = 9;

/// The sizes of all caches and buffers, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryPlan {
    pub total: u64,
    /// The gateway has one budget of this size for uploads, and another for downloads.
    pub transfers: u64,
    /// The gateway has three budgets of this size: for parsing requests, for buffered responses, and for the metadata of tables.
    pub documents: u64,
    /// The budget for requests from other nodes. Together with `transfers`, it also bounds the drives' queues.
    pub peer_requests: u64,
    pub repair: u64,
    pub log_cache: u64,
    pub log_queue: u64,
    pub memtable: u64,
    pub block_cache: u64,
    /// The filters and index blocks of the metadata.
    pub index_cache: u64,
    /// Each drive's cache of chunk headers.
    pub head_cache: u64,
    /// The size limits of the LSM tree that do not depend on the memory budget. A simulation lowers them.
    pub tree: LsmSizes,
    /// The rest of the budget, shared by `index_cache` and the drives' chunk indexes and header caches.
    indexes: u64,
    /// The memory that the process may use, if known.
    machine: Option<u64>,
}

/// The amounts of stored data that determine how much memory a node needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stored {
    /// Entries in the runs of the metadata.
    pub rows: u64,
    pub drives: u64,
    pub chunks: u64,
    /// The size of each drive's cache, if the chunk indexes are on disk.
    pub chunk_index_cache: Option<u64>,
}

impl Stored {
    /// The size that the index cache needs so that lookups of new keys rarely read from disk.
    pub fn filter_bytes(&self) -> u64 {
        self.rows * FILTER_BYTES_PER_TWO_ROWS / 2
    }

    pub fn chunk_index_bytes(&self) -> u64 {
        self.chunk_index_cache.map_or(self.chunks * CHUNK_INDEX_BYTES_PER_CHUNK, |cache| cache * self.drives)
    }
}

impl MemoryPlan {
    /// Divides `total`. Each part has a standard size, but gets at most a fixed fraction of a small total. Some parts also get at
    /// least a fixed fraction of a large total. The indexes get whatever remains.
    pub fn new(total: u64) -> Self {
        assert!((MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX).contains(&total), "the configuration validates the budget");
        let up_to = |standard: u64, divisor: u64| standard.min(total / divisor);
        let mut plan = Self {
            total,
            // If the total is below 720 MiB, `transfers` shrinks so that `documents` can have its minimum.
            transfers: up_to(256 * MIB, 6).min(total / 4 - 60 * MIB).max(total / 32),
            documents: up_to(256 * MIB, 32).max(BUDGET_BYTES_MIN),
            peer_requests: up_to(256 * MIB, 12),
            repair: up_to(160 * MIB, 9).max(total / 64).min(GIB),
            log_cache: up_to(32 * MIB, 48),
            log_queue: up_to(64 * MIB, 24),
            // A larger memtable would take longer to replay at a start.
            memtable: up_to(LsmSizes::default().memtable_bytes, 96),
            block_cache: up_to(16 * MIB, 96).max(total / 256),
            head_cache: up_to(4 * MIB, 384).max(total / 4096),
            index_cache: 0,
            tree: LsmSizes::default(),
            indexes: 0,
            machine: None,
        };
        plan.indexes = total - plan.parts().iter().map(|(_, bytes)| bytes).sum::<u64>();
        plan.index_cache = (plan.indexes / 2).max(plan.indexes.min(256 * MIB));
        plan
    }

    /// The plan at which all buffers have their standard sizes, for simulations and benchmarks.
    pub fn standard() -> Self {
        Self::new(8 * GIB)
    }

    /// The default plan for a process that may use `machine_bytes`. It leaves part of that memory to the page cache.
    pub fn for_machine(machine_bytes: u64) -> Self {
        Self::new((machine_bytes / 4 * 3).clamp(MEMORY_BYTES_MIN, MEMORY_BYTES_MAX))
    }

    /// Records how much memory the process may use, so that [`Self::warning`] can report a budget that exceeds it.
    pub fn on_machine(self, machine_bytes: Option<u64>) -> Self {
        Self { machine: machine_bytes, ..self }
    }

    /// The parts by name. They add up to the total.
    pub fn parts(&self) -> [(&'static str, u64); 12] {
        [
            ("uploads", self.transfers),
            ("downloads", self.transfers),
            ("documents", 2 * self.documents),
            ("tables", self.documents),
            ("peer_requests", self.peer_requests),
            ("repair", self.repair),
            ("log", self.log_cache + self.log_queue),
            ("memtables", MEMTABLES * self.memtable),
            ("block_cache", self.block_cache),
            ("fixed", FIXED_BYTES),
            ("index_cache", self.index_cache),
            ("drives", self.indexes - self.index_cache),
        ]
    }

    /// How much data the page cache may hold. The budget is not subtracted, because most of it is normally unused.
    pub fn page_cache_bytes(&self) -> u64 {
        self.machine.unwrap_or(self.total)
    }

    /// The limit on client connections: one for each MiB of the budget. A stalled upload holds about a quarter of a MiB.
    pub fn connections_max(&self) -> usize {
        (self.total / MIB) as usize
    }

    /// The limit on connections with large receive buffers, which take about a MiB each.
    pub fn large_connections_max(&self) -> usize {
        (self.total / 32 / MIB) as usize
    }

    pub fn lsm_sizes(&self) -> LsmSizes {
        LsmSizes {
            memtable_bytes: self.memtable,
            block_cache_bytes: self.block_cache as usize,
            index_cache_bytes: self.index_cache as usize,
            ..self.tree
        }
    }

    pub fn filters_fit(&self, stored: &Stored) -> bool {
        stored.filter_bytes() <= self.index_cache
    }

    /// Whether the chunk indexes fit the budget. They may use the part of `index_cache` that the rows cannot fill.
    pub fn chunk_index_fits(&self, stored: &Stored) -> bool {
        self.index_bytes_needed(stored) <= self.indexes
    }

    fn index_bytes_needed(&self, stored: &Stored) -> u64 {
        let cached = self.index_cache.min(stored.rows * INDEX_BYTES_PER_TWO_ROWS / 2);
        stored.chunk_index_bytes() + stored.drives * self.head_cache + cached
    }

    /// What large uploads may borrow from the indexes until the next start. The indexes keep half of their free space to grow into.
    pub fn bytes_lent_to_uploads(&self, stored: &Stored) -> u64 {
        let unused = self.indexes.saturating_sub(self.index_bytes_needed(stored));
        UPLOAD_BYTES_WANTED.saturating_sub(self.transfers).min(unused / 2)
    }

    fn limit_warning(&self) -> Option<String> {
        Some(format!(
            "has a memory budget of {}, but its machine or cgroup allows only {}, so it may run out of memory. \
             Give it more memory, or lower CAIRN_MEMORY, to no less than 512MiB",
            bytes(self.total),
            bytes(self.machine.filter(|&limit| limit < self.total)?)
        ))
    }

    /// Says that the budget is too large for the machine, or else what does not fit and which budget would be enough.
    pub fn warning(&self, stored: &Stored) -> Option<String> {
        if let Some(warning) = self.limit_warning() {
            return Some(warning);
        }
        let head_caches = stored.drives * self.head_cache;
        let problem = if !self.chunk_index_fits(stored) && head_caches > stored.chunk_index_bytes() {
            let (drives, caches) = (counted(stored.drives, "drive"), bytes(head_caches));
            format!("it has {drives}, whose caches take up to {caches}, so it may run out of memory")
        } else if !self.chunk_index_fits(stored) {
            format!("its chunk index takes up to {}, so it may run out of memory", bytes(stored.chunk_index_bytes()))
        } else if !self.filters_fit(stored) {
            let (needed, cache) = (bytes(stored.filter_bytes()), bytes(self.index_cache));
            format!("its metadata filters need {needed} but their cache has {cache}, which slows writes")
        } else {
            return None;
        };
        let is_enough = |gib: &u64| {
            let plan = Self::new(gib * GIB);
            plan.filters_fit(stored) && plan.chunk_index_fits(stored)
        };
        let gib = (self.total / GIB + 1..MEMORY_BYTES_MAX / GIB).find(is_enough).unwrap_or(MEMORY_BYTES_MAX / GIB);
        Some(format!(
            "has outgrown its memory budget of {}: {problem}. Restart it with --memory {gib}GiB or more",
            bytes(self.total)
        ))
    }

    pub fn banner_line(&self) -> String {
        let (total, indexes) = (bytes(self.total), bytes(self.indexes));
        format!("  memory       used as needed, within a budget of {total}, of which {indexes} for indexes")
    }
}

#[cfg(test)]
mod tests {
    use cairn_gateway::GatewayConfig;

    use super::*;

    #[test]
    fn parts_add_up_to_every_budget_and_leave_room_for_indexes() {
        let small = (MEMORY_BYTES_MIN..16 * GIB).step_by(7 * MIB as usize + 1);
        for total in small.chain([TIB, MEMORY_BYTES_MAX]) {
            let plan = MemoryPlan::new(total);
            assert_eq!(plan.parts().iter().map(|(_, bytes)| bytes).sum::<u64>(), total);
            assert!(plan.transfers >= 2 * BUDGET_BYTES_MIN, "large and small uploads have a budget each");
            assert!(plan.peer_requests >= cairn_cluster::ListenerOptions::MEMORY_BYTES_MIN as u64, "{plan:?}");
            assert_eq!(plan.warning(&Stored { rows: 100_000, drives: 6, chunks: 100_000, ..Stored::default() }), None);
        }
    }

    #[test]
    fn memory_of_the_catalog_is_a_part_of_the_budget() {
        for (total, tables) in [(MEMORY_BYTES_MIN, BUDGET_BYTES_MIN), (8 * GIB, 256 * MIB)] {
            assert!(MemoryPlan::new(total).parts().contains(&("tables", tables)));
        }
    }

    #[test]
    fn data_path_has_its_standard_sizes_from_a_machine_of_2_gib_on() {
        let standard = LsmSizes::default();
        for gib in 2..=24 {
            let plan = MemoryPlan::for_machine(gib * GIB);
            let sizes = plan.lsm_sizes();
            assert_eq!(sizes.memtable_bytes, standard.memtable_bytes);
            assert!(sizes.block_cache_bytes >= standard.block_cache_bytes, "{plan:?}");
            assert!(sizes.index_cache_bytes >= standard.index_cache_bytes, "{plan:?}");
            assert!(plan.transfers >= GatewayConfig::default().memory_bytes_max, "{plan:?}");
            assert!(plan.repair >= 160 * MIB, "{plan:?}");
        }
        assert_eq!(MemoryPlan::for_machine(256 * MIB).total, MEMORY_BYTES_MIN);
    }

    #[test]
    fn uploads_borrow_only_what_the_indexes_do_not_need() {
        let lent = |gib, chunks| {
            MemoryPlan::new(gib * GIB).bytes_lent_to_uploads(&Stored { drives: 12, chunks, ..Stored::default() })
        };
        assert_eq!([lent(2, 0), lent(2, 30_000_000), lent(64, 0)], [192 * MIB, 0, 0]);
    }

    #[test]
    fn budget_larger_than_the_machine_is_reported() {
        let plan = MemoryPlan::new(TIB).on_machine(Some(24 * GIB));
        let warning = plan.warning(&Stored::default()).unwrap();
        assert!(warning.contains("allows only 24.0 GiB"), "{warning}");
        for limit in [Some(TIB), None] {
            assert_eq!(MemoryPlan::new(TIB).on_machine(limit).warning(&Stored::default()), None);
        }
    }

    #[test]
    fn warning_names_what_does_not_fit_and_the_smallest_budget_that_is_enough() {
        let rows = Stored { rows: 5_000_000_000, drives: 12, ..Stored::default() };
        let chunks = Stored { chunks: 300_000_000, drives: 12, ..Stored::default() };
        for (stored, cause, gib) in
            [(rows, "filters need 7.0 GiB", 17), (chunks, "chunk index takes up to 8.1 GiB", 11)]
        {
            let warning = MemoryPlan::new(4 * GIB).warning(&stored).unwrap();
            assert!(warning.contains(cause) && warning.contains(&format!("--memory {gib}GiB")), "{warning}");
            assert_eq!(MemoryPlan::new(gib * GIB).warning(&stored), None);
        }
        let empty = MemoryPlan::new(MEMORY_BYTES_MIN).warning(&Stored { drives: 16, ..Stored::default() }).unwrap();
        assert!(empty.contains("it has 16 drives"), "{empty}");
        assert_eq!(MemoryPlan::new(4 * GIB).warning(&Stored { chunk_index_cache: Some(64 * MIB), ..chunks }), None);
    }
}
