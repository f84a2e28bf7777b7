//! The logical state of the log: the live entries, the group that stores each of them, and the latest control record of
//! each kind. The same code applies records during normal operation and during recovery.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::group::GroupNumber;
use crate::past::{Mark, Past, Summary};
use crate::record::{LogRecord, RecordHead};

/// The entries of one append that have not been truncated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntrySpan {
    pub first_index: u64,
    /// The number of entries that remain, counted from `first_index`.
    pub count: u64,
    pub group: GroupNumber,
    /// The position of the append among the group's records.
    pub ordinal: usize,
}

/// The state that results from applying the log's records. It takes about 60 bytes for each append that is not yet purged.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Contents {
    /// The live entries before those in `spans`.
    past: Past,
    spans: BTreeMap<u64, EntrySpan>,
    next_index: Option<u64>,
    purged: Option<(u64, Bytes)>,
    vote: Option<Bytes>,
    committed: Option<Bytes>,
    checkpoint: Option<Bytes>,
}

/// An append does not continue the log. It was not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("cannot append entry {found}: the next index is {expected}")]
pub struct NotConsecutive {
    pub found: u64,
    pub expected: u64,
}

impl Contents {
    pub fn apply(&mut self, record: &RecordHead, group: GroupNumber, ordinal: usize) -> Result<(), NotConsecutive> {
        match record {
            RecordHead::Append { first_index, lengths, .. } => {
                self.append(EntrySpan { first_index: *first_index, count: lengths.len() as u64, group, ordinal })?;
            }
            RecordHead::Truncate { from_index } => self.truncate(*from_index),
            RecordHead::Vote { payload } => self.vote = Some(payload.0.clone()),
            RecordHead::Committed { payload } => self.committed = Some(payload.0.clone()),
            RecordHead::Checkpoint { payload } => self.checkpoint = Some(payload.0.clone()),
            RecordHead::Purge { up_to_index, payload } => self.purge(*up_to_index, payload.0.clone()),
        }
        let ends_at_next = self.last_index().is_none_or(|last| Some(last + 1) == self.next_index);
        assert!(ends_at_next, "the next index follows the last live entry");
        Ok(())
    }

    fn append(&mut self, span: EntrySpan) -> Result<(), NotConsecutive> {
        if let Some(expected) = self.next_index.filter(|&next| next != span.first_index) {
            return Err(NotConsecutive { found: span.first_index, expected });
        }
        let next = span.first_index.checked_add(span.count);
        let next = next.ok_or(NotConsecutive { found: span.first_index, expected: 0 })?;
        self.next_index = Some(next);
        if span.count > 0 {
            self.spans.insert(span.first_index, span);
        }
        // During recovery, an append may be replayed after the purge that removed it.
        self.drop_purged();
        Ok(())
    }

    fn truncate(&mut self, from_index: u64) {
        if self.next_index.is_none_or(|next| next <= from_index) {
            return;
        }
        assert!(self.past.end().is_none_or(|end| end <= from_index), "no entry that a checkpoint covers is truncated");
        self.next_index = Some(from_index);
        self.spans.split_off(&from_index);
        if let Some(mut last) = self.spans.last_entry() {
            let span = last.get_mut();
            span.count = span.count.min(from_index - span.first_index);
        }
        // The remainder of the last append may already have been purged.
        self.drop_purged();
    }

    fn purge(&mut self, up_to_index: u64, payload: Bytes) {
        if self.purged.as_ref().is_some_and(|(before, _)| *before > up_to_index) {
            return;
        }
        self.purged = Some((up_to_index, payload));
        self.drop_purged();
        if self.next_index.is_some_and(|next| next <= up_to_index) {
            self.next_index = Some(up_to_index + 1);
        }
    }

    fn drop_purged(&mut self) {
        let Some(&(up_to_index, _)) = self.purged.as_ref() else { return };
        self.past.purge(up_to_index);
        while let Some(first) = self.spans.first_entry() {
            let span = first.get();
            if span.first_index + span.count > up_to_index + 1 {
                break;
            }
            first.remove();
        }
    }

    /// Adds the entries before those that were replayed, after a replay that began at the group `replay_from`.
    pub fn add_past(&mut self, summary: &Summary, replay_from: GroupNumber, floor: GroupNumber) {
        let end = self.spans.first_key_value().map_or(summary.next_index, |(&first, _)| first);
        self.past = Past::new(&summary.marks, Mark { index: end, group: replay_from }, floor);
        if self.next_index.is_none() {
            let after_purge = self.purged.as_ref().map_or(0, |(up_to_index, _)| up_to_index + 1);
            self.next_index = Some(end.max(after_purge));
        }
        self.drop_purged();
    }

    /// For a checkpoint that covers the entries up to `index`, returns the first group that a start must read, which is at most
    /// `replay_from_max`, and the summary of the earlier ones. `None` if that would not shorten the replay.
    pub fn summarize(&self, index: u64, replay_from_max: GroupNumber) -> Option<(GroupNumber, Summary)> {
        let is_live = self.first_index()? <= index && index <= self.last_index()?;
        if !is_live || self.past.end().is_some_and(|end| index + 1 < end) {
            return None;
        }
        let replay_from = match self.find(index + 1) {
            Some(uncovered) => uncovered.group.min(replay_from_max),
            None => replay_from_max,
        };
        let replayed = self.spans.values().map(|span| Mark { index: span.first_index, group: span.group });
        Some((replay_from, Summary::new(index + 1, self.past.starts().chain(replayed), replay_from)))
    }

    pub const fn past(&self) -> &Past {
        &self.past
    }

    /// Ends replay. Afterwards the next index is known even if all entries were purged.
    pub fn finish_replay(&mut self) {
        if let (None, Some((up_to_index, _))) = (self.next_index, &self.purged) {
            self.next_index = Some(up_to_index + 1);
        }
    }

    pub fn first_index(&self) -> Option<u64> {
        let first = match self.past.first() {
            Some(mark) => mark.index,
            None => *self.spans.first_key_value()?.0,
        };
        Some(self.purged.as_ref().map_or(first, |(up_to, _)| first.max(up_to + 1)))
    }

    /// The index at which the next append must start, or `None` if the log has never had entries.
    pub fn next_index(&self) -> Option<u64> {
        self.next_index
    }

    pub fn last_index(&self) -> Option<u64> {
        match self.spans.last_key_value() {
            Some((_, span)) => Some(span.first_index + span.count - 1),
            None => Some(self.past.end()? - 1),
        }
    }

    /// `None` if the entry is not live, or is in the past.
    pub fn find(&self, index: u64) -> Option<EntrySpan> {
        if self.purged.as_ref().is_some_and(|(up_to, _)| index <= *up_to) {
            return None;
        }
        let (_, span) = self.spans.range(..=index).next_back()?;
        (index - span.first_index < span.count).then_some(*span)
    }

    /// Whether the live entries have no gap, and their groups are in order. Scans all of them.
    pub fn is_consecutive(&self) -> bool {
        let mut pairs = self.spans.values().zip(self.spans.values().skip(1));
        pairs.all(|(span, next)| span.first_index + span.count == next.first_index && span.group <= next.group)
    }

    /// The first group that may contain a live entry.
    pub fn first_group(&self) -> Option<GroupNumber> {
        match self.past.first() {
            Some(mark) => Some(mark.group),
            None => Some(self.spans.first_key_value()?.1.group),
        }
    }

    /// The lowest index up to which the log must be purged so that `group` is no longer needed. The result is never an index that
    /// is already purged, because groups are released only when a new purge is written.
    pub fn index_to_purge(&self, group: GroupNumber) -> Option<u64> {
        let last = self.spans.values().rfind(|span| span.group <= group);
        last.map(|span| span.first_index + span.count - 1)
            .or(self.past.index_to_purge(group))
            .or(self.first_index())
            .or(self.next_index)
    }

    pub fn vote(&self) -> Option<&Bytes> {
        self.vote.as_ref()
    }

    pub fn committed(&self) -> Option<&Bytes> {
        self.committed.as_ref()
    }

    pub fn checkpoint(&self) -> Option<&Bytes> {
        self.checkpoint.as_ref()
    }

    /// The index and payload of the latest purge.
    pub fn purged(&self) -> Option<(u64, &Bytes)> {
        self.purged.as_ref().map(|(up_to, payload)| (*up_to, payload))
    }

    /// Returns the latest control records. A purge may remove the groups that store them, so they are written again in
    /// the same group as the purge.
    pub fn control_records(&self) -> Vec<LogRecord> {
        let vote = self.vote.clone().map(|payload| LogRecord::Vote { payload });
        let committed = self.committed.clone().map(|payload| LogRecord::Committed { payload });
        let checkpoint = self.checkpoint.clone().map(|payload| LogRecord::Checkpoint { payload });
        let purged = self.purged.clone().map(|(up_to_index, payload)| LogRecord::Purge { up_to_index, payload });
        [vote, committed, checkpoint, purged].into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests;
