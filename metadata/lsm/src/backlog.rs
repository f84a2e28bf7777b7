//! Backpressure: how far flushes and merges are behind the writer, and how much the writer must slow down.

use std::time::Duration;

use crate::store::LsmStore;

/// Writes are delayed once the unflushed rows amount to this many memtables.
const DELAY_MEMTABLES: u64 = 4;

/// New writes are refused once the unflushed rows amount to this many memtables.
const REFUSE_MEMTABLES: u64 = 16;

/// Writes are delayed once the tree has this many levels, well before it has so many that flushes must wait.
const DELAY_LEVELS: usize = 40;

/// The write rate when delays begin, in memtables per minute. The rate halves with each additional memtable, and with every two
/// additional levels.
const MEMTABLES_PER_MINUTE: u64 = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backlog {
    unflushed_bytes: u64,
    memtable_bytes: u64,
    levels: usize,
}

impl Backlog {
    /// How long a write of this size should wait.
    pub fn delay(&self, bytes: u64) -> Option<Duration> {
        let by_memtables = (self.unflushed_bytes / self.memtable_bytes).checked_sub(DELAY_MEMTABLES);
        let by_levels = self.levels.checked_sub(DELAY_LEVELS).map(|excess| excess as u64 / 2);
        let halvings = by_memtables.max(by_levels)?.min(63);
        let bytes_per_minute = (self.memtable_bytes.saturating_mul(MEMTABLES_PER_MINUTE) >> halvings).max(1);
        Some(Duration::from_micros(bytes.saturating_mul(60_000_000) / bytes_per_minute))
    }

    /// Whether new writes must be refused to bound memory.
    pub fn is_full(&self) -> bool {
        self.unflushed_bytes / self.memtable_bytes >= REFUSE_MEMTABLES
    }
}

impl LsmStore {
    /// How far flushes and merges are behind. The store cannot refuse a committed log entry, so the caller must use this to slow
    /// down writes before they are committed.
    pub fn backlog(&self) -> Backlog {
        let sources = self.shared.sources();
        Backlog {
            unflushed_bytes: sources.memtables().map(|memtable| memtable.stats().content_bytes).sum(),
            memtable_bytes: self.shared.options.sizes.memtable_bytes,
            levels: sources.tree.levels.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_with_the_backlog_until_writes_are_refused() {
        let backlog =
            |memtables: u64, levels| Backlog { unflushed_bytes: memtables << 20, memtable_bytes: 1 << 20, levels };
        let delay_ms = |memtables, levels| backlog(memtables, levels).delay(1 << 20).map(|delay| delay.as_millis());
        assert_eq!(delay_ms(3, 39), None);
        assert_eq!([delay_ms(4, 0), delay_ms(0, 40)], [Some(3750); 2]);
        assert_eq!([delay_ms(6, 40), delay_ms(4, 44)], [Some(15_000); 2]);
        assert!(delay_ms(1000, 64).is_some());
        assert!(!backlog(15, 64).is_full() && backlog(16, 0).is_full());
    }
}
