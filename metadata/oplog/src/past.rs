//! The past: the entries that a checkpoint covers. A start does not read their groups (ADR 0155).
//!
//! The group with the checkpoint has a [`Summary`], whose marks divide the past into sections. A read of an old entry finds its group
//! from the headers of one section.
//!
//! ```text
//! entries   | section 1      | section 2      | section 3  | replayed at the start ...
//! groups    ^ mark 1         ^ mark 2         ^ mark 3     ^ replay_from      ^ checkpoint, with the summary
//! ```

use std::collections::{BTreeMap, VecDeque};

use minicbor::{Decode, Encode};

use crate::contents::EntrySpan;
use crate::group::{GroupHead, GroupNumber};
use crate::record::RecordHead;

const MARKS_MAX: u64 = 256;

/// An upper bound on the encoded size of a summary and of `replay_from`.
pub const SUMMARY_BYTES_MAX: usize = 32 + 19 * MARKS_MAX as usize;

/// The fewest groups in a section other than the last. It is small in tests, so that short logs have several sections.
const SECTION_GROUPS_MIN: u64 = if cfg!(test) { 3 } else { 64 };

/// The entry `index` is in `group`. All earlier entries are in that group or in earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Mark {
    #[n(0)]
    pub index: u64,
    #[n(1)]
    pub group: GroupNumber,
}

/// What a start needs to know about the groups that it does not read.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Summary {
    /// The first entry that the checkpoint does not cover.
    #[n(0)]
    pub next_index: u64,
    /// In ascending order. The first is the first live entry.
    #[n(1)]
    pub marks: Vec<Mark>,
}

impl Summary {
    /// Chooses evenly spaced marks from `candidates`, which are in ascending order, for the groups before `replay_from`.
    pub fn new(next_index: u64, candidates: impl Iterator<Item = Mark>, replay_from: GroupNumber) -> Self {
        let mut marks: Vec<Mark> = Vec::new();
        for candidate in candidates.take_while(|mark| mark.group < replay_from) {
            let (Some(first), Some(last)) = (marks.first(), marks.last()) else {
                marks.push(candidate);
                continue;
            };
            let distance = (replay_from.0 - first.group.0).div_ceil(MARKS_MAX).max(SECTION_GROUPS_MIN);
            if candidate.group.0 - last.group.0 >= distance {
                marks.push(candidate);
            }
        }
        Self { next_index, marks }
    }

    pub fn is_valid(&self, replay_from: GroupNumber) -> bool {
        self.marks.len() as u64 <= MARKS_MAX
            && self.marks.is_sorted_by(|a, b| a.index < b.index && a.group <= b.group)
            && self.marks.last().is_none_or(|last| last.index < self.next_index && last.group < replay_from)
    }
}

/// The live entries before those that the start has replayed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Past {
    /// The start of each section, and then the end of the last one. Empty if there is no section.
    marks: VecDeque<Mark>,
}

impl Past {
    /// The entries from the first of `marks` up to `end`, which is excluded. Groups before `floor` have been purged since the marks
    /// were made.
    pub fn new(marks: &[Mark], end: Mark, floor: GroupNumber) -> Self {
        let mut past = Self::default();
        for mark in marks.iter().filter(|mark| mark.index < end.index) {
            past.marks.push_back(Mark { group: mark.group.max(floor), ..*mark });
        }
        if !past.marks.is_empty() {
            past.marks.push_back(end);
        }
        past
    }

    /// The start of each section.
    pub fn starts(&self) -> impl Iterator<Item = Mark> {
        self.marks.iter().copied().take(self.marks.len().saturating_sub(1))
    }

    pub fn first(&self) -> Option<Mark> {
        self.marks.front().copied()
    }

    /// The index after the last entry.
    pub fn end(&self) -> Option<u64> {
        self.marks.back().map(|end| end.index)
    }

    /// Removes the sections that have no entry after `up_to_index`.
    pub fn purge(&mut self, up_to_index: u64) {
        while self.marks.get(1).is_some_and(|end| end.index <= up_to_index + 1) {
            self.marks.pop_front();
        }
        if self.marks.len() == 1 {
            self.marks.clear();
        }
    }

    /// The section that contains an entry, with none of its headers read yet.
    pub fn section(&self, index: u64) -> Option<Section> {
        let after = self.marks.partition_point(|mark| mark.index <= index);
        let (start, end) = (*self.marks.get(after.checked_sub(1)?)?, *self.marks.get(after)?);
        Some(Section { start, end: end.index, known_from: end.index, unread: end.group.next(), spans: BTreeMap::new() })
    }

    /// The lowest index up to which a purge removes every section that may need `group`.
    pub fn index_to_purge(&self, group: GroupNumber) -> Option<u64> {
        let last_needing = self.starts().take_while(|start| start.group <= group).count().checked_sub(1)?;
        Some(self.marks[last_needing + 1].index - 1)
    }
}

/// The groups of the entries between two marks, as far as they are known.
///
/// The headers are read backward. An entry can occur in several groups if it was truncated and replaced, and the last occurrence is the
/// live one. So a header that cannot be read hides only the entries before it.
#[derive(Debug, Clone)]
pub struct Section {
    start: Mark,
    end: u64,
    /// The entries from this one up to `end` are in `spans`.
    known_from: u64,
    /// The headers from this group on have been read.
    unread: GroupNumber,
    spans: BTreeMap<u64, EntrySpan>,
}

impl Section {
    pub fn contains(&self, index: u64) -> bool {
        (self.start.index..self.end).contains(&index)
    }

    /// `None` until enough headers have been added.
    pub fn find(&self, index: u64) -> Option<EntrySpan> {
        let (_, span) = self.spans.range(..=index).next_back()?;
        (index - span.first_index < span.count).then_some(*span)
    }

    /// The group whose header must be added next, or `None` if all have been.
    pub fn next_group(&self) -> Option<GroupNumber> {
        (self.unread > self.start.group).then(|| self.unread.previous())
    }

    pub fn add(&mut self, head: &GroupHead) {
        assert_eq!(Some(head.number), self.next_group(), "headers are added backward, without a gap");
        self.unread = head.number;
        for (ordinal, record) in head.records.iter().enumerate().rev() {
            if let RecordHead::Append { first_index, lengths, .. } = record
                && *first_index < self.known_from
            {
                let count = (lengths.len() as u64).min(self.known_from - first_index);
                self.spans
                    .insert(*first_index, EntrySpan { first_index: *first_index, count, group: head.number, ordinal });
                self.known_from = *first_index;
            }
        }
    }
}
