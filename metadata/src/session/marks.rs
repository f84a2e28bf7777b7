//! Computes a session's write and read low watermarks from its outstanding tickets and views. Pure.
//!
//! ```text
//! tickets  7   9 10     next 12   -> write watermark  7: uncommitted chunks with counter 3 are orphans
//! views   @40 @52       rows @60  -> read watermark  40: no view needs garbage created at or before index 40
//! ```

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::LogIndex;
use cairn_state_machine::rows::quarantine::first_counter_after_renewal;

/// The counter bits that are preserved across a jump, so that the low bits stay evenly distributed.
const RUNNING_BITS: u64 = 0xFFFF;

/// The watermarks that a session publishes in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Published {
    /// The session will commit no write with a lower counter.
    pub(crate) commits_from: u64,
    /// The session will read at no lower index.
    pub(crate) reads_from: LogIndex,
}

/// A session's outstanding tickets and views.
#[derive(Debug)]
pub(crate) struct Marks {
    registered: LogIndex,
    next_counter: u64,
    /// The next write jumps to this counter. Jumping earlier would give an idle session a new watermark to publish
    /// after every renewal.
    counter_min: u64,
    tickets: BTreeSet<u64>,
    views: BTreeMap<LogIndex, u32>,
    /// The published read watermark, or the registration index. No view may be opened below it.
    floor: LogIndex,
}

impl Marks {
    pub(crate) fn new(registered: LogIndex) -> Self {
        Self {
            registered,
            next_counter: 1,
            counter_min: 0,
            tickets: BTreeSet::new(),
            views: BTreeMap::new(),
            floor: registered,
        }
    }

    /// Records that a renewal was committed at `index` or later. Subsequent counters encode this, so metadata that is
    /// rolled back to before the renewal can recognize their chunks.
    pub(crate) fn renewed(&mut self, index: LogIndex) {
        self.counter_min = first_counter_after_renewal(self.registered, index).unwrap_or(self.counter_min);
    }

    /// Allocates a counter. Even with the jumps half of the range remains, which cannot be exhausted at a million per
    /// second.
    pub(crate) fn next_counter(&mut self) -> u64 {
        if self.next_counter < self.counter_min {
            self.next_counter = self.counter_min | (self.next_counter & RUNNING_BITS);
        }
        let counter = self.next_counter;
        self.next_counter += 1;
        counter
    }

    pub(crate) fn begin_write(&mut self) -> u64 {
        let counter = self.next_counter();
        self.tickets.insert(counter);
        counter
    }

    pub(crate) fn end_write(&mut self, counter: u64) {
        assert!(self.tickets.remove(&counter), "a ticket must end exactly once");
    }

    pub(crate) fn open_view(&mut self, index: LogIndex) {
        assert!(index >= self.floor, "view at {index} is below the published watermark {}", self.floor);
        *self.views.entry(index).or_default() += 1;
    }

    pub(crate) fn close_view(&mut self, index: LogIndex) {
        let count = self.views.get_mut(&index).expect("a view must be closed exactly once");
        *count -= 1;
        if *count == 0 {
            self.views.remove(&index);
        }
    }

    /// The watermarks that could be published when the rows are at `applied`.
    pub(crate) fn publishable(&self, applied: LogIndex) -> Published {
        Published {
            commits_from: self.tickets.first().copied().unwrap_or(self.next_counter),
            reads_from: self.views.first_key_value().map_or(applied.max(self.floor), |(&oldest, _)| oldest),
        }
    }

    /// Call before proposing the watermarks. They are binding from now on.
    pub(crate) fn promise(&mut self, published: Published) {
        assert!(self.tickets.first().is_none_or(|&oldest| oldest >= published.commits_from));
        assert!(self.views.first_key_value().is_none_or(|(&oldest, _)| oldest >= published.reads_from));
        self.floor = self.floor.max(published.reads_from);
    }

    /// The numbers of outstanding tickets and views.
    pub(crate) fn outstanding(&self) -> (usize, usize) {
        (self.tickets.len(), self.views.values().map(|&count| count as usize).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outstanding_tickets_and_views_hold_watermarks_back() {
        let mut marks = Marks::new(LogIndex(10));
        let at = |marks: &Marks| marks.publishable(LogIndex(60));
        assert_eq!(at(&marks), Published { commits_from: 1, reads_from: LogIndex(60) });
        let first = marks.begin_write();
        marks.next_counter();
        let second = marks.begin_write();
        marks.open_view(LogIndex(52));
        marks.open_view(LogIndex(40));
        marks.open_view(LogIndex(40));
        assert_eq!(at(&marks), Published { commits_from: first, reads_from: LogIndex(40) });
        marks.end_write(first);
        marks.close_view(LogIndex(40));
        assert_eq!(at(&marks), Published { commits_from: second, reads_from: LogIndex(40) });
        marks.close_view(LogIndex(40));
        marks.close_view(LogIndex(52));
        marks.end_write(second);
        assert_eq!(at(&marks), Published { commits_from: second + 1, reads_from: LogIndex(60) });
        assert_eq!(marks.outstanding(), (0, 0));
    }

    #[test]
    fn counter_jumps_with_the_first_write_after_a_renewal() {
        let mut marks = Marks::new(LogIndex(10));
        marks.renewed(LogIndex(13));
        assert_eq!(marks.publishable(LogIndex(60)).commits_from, 1);
        let floor = |index| first_counter_after_renewal(LogIndex(10), LogIndex(index)).unwrap();
        assert!((floor(13)..floor(14)).contains(&marks.next_counter()));
    }

    #[test]
    #[should_panic(expected = "below the published watermark")]
    fn view_below_published_watermark_panics() {
        let mut marks = Marks::new(LogIndex(10));
        let published = marks.publishable(LogIndex(60));
        marks.promise(published);
        marks.open_view(LogIndex(59));
    }
}
