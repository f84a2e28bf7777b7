//! Computes a session's write and read low watermarks from its outstanding tickets and views. Pure.
//!
//! ```text
//! tickets  7   9 10     next 12   -> write watermark  7: uncommitted chunks with counter 3 are orphans
//! views   @40 @52       rows @60  -> read watermark  40: no view needs garbage created at or before index 40
//! ```

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::LogIndex;
use cairn_state_machine::rows::quarantine::first_counter_after_renewal;

/// After a renewal, the write counter jumps ahead (see [`WriteTracker::renewed`]). The jump keeps these low bits, so that they
/// stay evenly distributed.
const PRESERVED_BITS: u64 = 0xFFFF;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermarks {
    /// The session will commit no write with a lower counter.
    pub write_watermark: u64,
    /// The session will read at no lower index.
    pub read_watermark: LogIndex,
}

/// A session's outstanding tickets.
#[derive(Debug)]
pub struct WriteTracker {
    registered: LogIndex,
    next_counter: u64,
    /// The next write raises `next_counter` to at least this value. Raising it at the renewal itself would advance the write
    /// watermark, so that an idle session would have to renew again and again.
    counter_min: u64,
    tickets: BTreeSet<u64>,
}

impl WriteTracker {
    pub fn new(registered: LogIndex) -> Self {
        Self { registered, next_counter: 1, counter_min: 0, tickets: BTreeSet::new() }
    }

    /// Records that a renewal was committed at `index` or later. Later write counters encode the index, so metadata that is
    /// rolled back to before the renewal can recognize the chunks of those writes.
    pub fn renewed(&mut self, index: LogIndex) {
        self.counter_min = first_counter_after_renewal(self.registered, index).unwrap_or(self.counter_min);
    }

    /// Allocates a counter. It cannot overflow: the jumps after renewals leave half of the range, too much to use up at a million
    /// writes per second.
    pub fn next_counter(&mut self) -> u64 {
        if self.next_counter < self.counter_min {
            self.next_counter = self.counter_min | (self.next_counter & PRESERVED_BITS);
        }
        let counter = self.next_counter;
        self.next_counter += 1;
        counter
    }

    pub fn begin_write(&mut self) -> u64 {
        let watermark = self.watermark();
        let counter = self.next_counter();
        assert!(counter >= watermark, "no write begins below the write watermark");
        self.tickets.insert(counter);
        counter
    }

    pub fn end_write(&mut self, counter: u64) {
        assert!(self.tickets.remove(&counter), "a ticket must end exactly once");
    }

    /// The write watermark: the counter of the oldest ticket, or the next counter if there is none. It never decreases.
    pub fn watermark(&self) -> u64 {
        self.tickets.first().copied().unwrap_or(self.next_counter)
    }

    pub fn outstanding(&self) -> usize {
        self.tickets.len()
    }
}

/// One shard of a session's open views. The session's read watermark is the minimum over all shards.
#[derive(Debug)]
pub struct ViewTracker {
    views: BTreeMap<LogIndex, u32>,
    /// The published read watermark, or the registration index. No view may be opened below it.
    floor: LogIndex,
}

impl ViewTracker {
    pub fn new(registered: LogIndex) -> Self {
        Self { views: BTreeMap::new(), floor: registered }
    }

    pub fn open_view(&mut self, index: LogIndex) {
        assert!(index >= self.floor, "view at {index} is below the published watermark {}", self.floor);
        *self.views.entry(index).or_default() += 1;
    }

    pub fn close_view(&mut self, index: LogIndex) {
        let count = self.views.get_mut(&index).expect("a view must be closed exactly once");
        *count -= 1;
        if *count == 0 {
            self.views.remove(&index);
        }
    }

    /// The watermark that could be published when the rows are at `applied`.
    pub fn watermark(&self, applied: LogIndex) -> LogIndex {
        self.views.first_key_value().map_or(applied.max(self.floor), |(&oldest, _)| oldest)
    }

    /// Call before proposing `published` as the read watermark. From now on, no view may be opened below it.
    pub fn commit_to(&mut self, published: LogIndex) {
        assert!(self.views.first_key_value().is_none_or(|(&oldest, _)| oldest >= published));
        assert!(published >= self.floor, "the read watermark never moves back");
        self.floor = published;
    }

    pub fn outstanding(&self) -> usize {
        self.views.values().map(|&count| count as usize).sum()
    }
}
