//! What a session still writes and reads, and what it may therefore publish. Pure.
//!
//! ```text
//! tickets  7   9 10     next 12   -> commits_from 7: chunks written under 3 are orphans for certain
//! views   @40 @52       rows @60  -> reads_from  40: garbage that came at 40 or before is in nobody's way
//! ```

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::LogIndex;
use cairn_state_machine::rows::quarantine::first_counter_after_renewal;

/// The bits of the counter that keep running when it jumps, so that its low bits stay evenly distributed.
const RUNNING_BITS: u64 = 0xFFFF;

/// What a session has said, or may say, in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Published {
    /// Below this counter it commits nothing more.
    pub(crate) commits_from: u64,
    /// Below this index it reads nothing more.
    pub(crate) reads_from: LogIndex,
}

/// The tickets and views that are out.
#[derive(Debug)]
pub(crate) struct Marks {
    registered: LogIndex,
    next_counter: u64,
    /// The next write jumps to this counter. Not before, or an idle session would always have a new mark to publish.
    counter_min: u64,
    tickets: BTreeSet<u64>,
    views: BTreeMap<LogIndex, u32>,
    /// No view is opened below this any more: what was published, or where the session began.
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

    /// The log has committed a renewal at `index` or later. Counters say so from now on, which lets metadata that is rolled
    /// back to before the renewal recognize their chunks.
    pub(crate) fn renewed(&mut self, index: LogIndex) {
        self.counter_min = first_counter_after_renewal(self.registered, index).unwrap_or(self.counter_min);
    }

    /// A counter never given before. The jumps leave half of all counters, which last for ever at a million a second.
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
        assert!(self.tickets.remove(&counter), "a ticket ends once");
    }

    pub(crate) fn open_view(&mut self, index: LogIndex) {
        assert!(index >= self.floor, "a view at {index} below what was published, {}", self.floor);
        *self.views.entry(index).or_default() += 1;
    }

    pub(crate) fn close_view(&mut self, index: LogIndex) {
        let count = self.views.get_mut(&index).expect("a view closes once");
        *count -= 1;
        if *count == 0 {
            self.views.remove(&index);
        }
    }

    /// What holds now that rows are applied up to an index.
    pub(crate) fn publishable(&self, applied: LogIndex) -> Published {
        Published {
            commits_from: self.tickets.first().copied().unwrap_or(self.next_counter),
            reads_from: self.views.first_key_value().map_or(applied.max(self.floor), |(&oldest, _)| oldest),
        }
    }

    /// This much is about to be said: what was promised is held to from now on.
    pub(crate) fn promise(&mut self, published: Published) {
        assert!(self.tickets.first().is_none_or(|&oldest| oldest >= published.commits_from));
        assert!(self.views.first_key_value().is_none_or(|(&oldest, _)| oldest >= published.reads_from));
        self.floor = self.floor.max(published.reads_from);
    }

    /// How many tickets and views are out: for whoever closes a session.
    pub(crate) fn outstanding(&self) -> (usize, usize) {
        (self.tickets.len(), self.views.values().map(|&count| count as usize).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_out_holds_the_marks_back() {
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
    #[should_panic(expected = "below what was published")]
    fn a_view_below_a_promise_is_a_defect() {
        let mut marks = Marks::new(LogIndex(10));
        let published = marks.publishable(LogIndex(60));
        marks.promise(published);
        marks.open_view(LogIndex(59));
    }
}
