//! Tracks which ranges of the reserve file are in use. No I/O.

use std::collections::BTreeMap;
use std::ops::Range;

use super::table::{DATA_START, EXTENTS_MAX};
use super::{LOG_SHARE_BYTES, ReserveUsage};

/// Extents begin and end at multiples of this.
pub(super) const UNIT_BYTES: u64 = 64 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    /// The operation log and small files: may use any free range.
    Log,
    /// Runs: must leave [`LOG_SHARE_BYTES`] to the log.
    Run,
}

impl Class {
    pub fn of(name: &str) -> Self {
        if name.rsplit('/').nth(1) == Some("runs") { Self::Run } else { Self::Log }
    }
}

#[derive(Debug, Default)]
pub(super) struct Allocator {
    usage: ReserveUsage,
    /// The ends of the extents in use, by their starts.
    used: BTreeMap<u64, u64>,
}

impl Allocator {
    pub fn usage(&self) -> ReserveUsage {
        self.usage
    }

    pub fn free_bytes(&self) -> u64 {
        self.usage.size_bytes.saturating_sub(DATA_START + self.usage.used_bytes)
    }

    /// Sets the size, but not below the end of the last extent. Returns the size that was set.
    pub fn set_size(&mut self, bytes: u64) -> u64 {
        let last_end = self.used.last_key_value().map_or(0, |(_, end)| *end);
        self.usage.size_bytes = (bytes - bytes % UNIT_BYTES).max(last_end);
        self.usage.size_bytes
    }

    /// Marks an extent that the table lists as used. Returns false if it is out of bounds or overlaps another.
    pub fn claim(&mut self, class: Class, extent: &Range<u64>) -> bool {
        let inside = DATA_START <= extent.start && extent.start < extent.end && extent.end <= self.usage.size_bytes;
        let valid = inside && self.used.range(..extent.end).next_back().is_none_or(|(_, end)| *end <= extent.start);
        if valid {
            self.used.insert(extent.start, extent.end);
            self.count(class, |bytes| bytes + (extent.end - extent.start));
        }
        valid
    }

    /// Appends at least `bytes` to a file's extents, lowest addresses first so that the end of the reserve stays free.
    /// Returns false, and changes nothing, if there is not enough space.
    pub fn extend(&mut self, class: Class, extents: &mut Vec<Range<u64>>, bytes: u64) -> bool {
        let bytes = bytes.next_multiple_of(UNIT_BYTES);
        let kept = if class == Class::Run { LOG_SHARE_BYTES.saturating_sub(self.usage.log_bytes) } else { 0 };
        if bytes > self.free_bytes().saturating_sub(kept) {
            return false;
        }
        let (mut found, mut left, mut at) = (Vec::new(), bytes, DATA_START);
        for (&start, &end) in self.used.iter().chain([(&self.usage.size_bytes, &0)]) {
            let taken = left.min(start - at);
            if taken > 0 {
                found.push(at..at + taken);
            }
            (left, at) = (left - taken, end);
        }
        assert_eq!(left, 0, "the gaps add up to the free bytes");
        if self.used.len() + found.len() > EXTENTS_MAX {
            return false;
        }
        for extent in found {
            match extents.last_mut() {
                Some(last) if last.end == extent.start => {
                    last.end = extent.end;
                    self.used.insert(last.start, last.end);
                }
                _ => {
                    self.used.insert(extent.start, extent.end);
                    extents.push(extent);
                }
            }
        }
        self.count(class, |used| used + bytes);
        true
    }

    /// Frees a file's extents beyond its first `bytes`.
    pub fn trim(&mut self, class: Class, extents: &mut Vec<Range<u64>>, bytes: u64) {
        let kept = first_bytes(extents, bytes);
        for extent in extents.iter() {
            self.used.remove(&extent.start);
        }
        self.used.extend(kept.iter().map(|extent| (extent.start, extent.end)));
        let freed = total_bytes(extents) - total_bytes(&kept);
        self.count(class, |used| used - freed);
        *extents = kept;
    }

    fn count(&mut self, class: Class, change: impl Fn(u64) -> u64) {
        self.usage.used_bytes = change(self.usage.used_bytes);
        if class == Class::Log {
            self.usage.log_bytes = change(self.usage.log_bytes);
        }
    }
}

pub(super) fn total_bytes(extents: &[Range<u64>]) -> u64 {
    extents.iter().map(|extent| extent.end - extent.start).sum()
}

/// The whole units that hold the first `bytes` of a file.
pub(super) fn first_bytes(extents: &[Range<u64>], bytes: u64) -> Vec<Range<u64>> {
    locate(extents, 0..bytes.next_multiple_of(UNIT_BYTES))
}

/// The ranges of the reserve file that hold a range of a file, in order.
pub(super) fn locate(extents: &[Range<u64>], range: Range<u64>) -> Vec<Range<u64>> {
    let (mut found, mut at) = (Vec::new(), 0);
    for extent in extents {
        let next = at + (extent.end - extent.start);
        let (start, end) = (range.start.max(at), range.end.min(next));
        if start < end {
            found.push(extent.start + (start - at)..extent.start + (end - at));
        }
        at = next;
    }
    found
}
