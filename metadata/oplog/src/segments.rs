//! Tracks which segments of a drive's journal are still needed. A segment can be removed when all its groups are below the floor,
//! which is the first group that has not been purged.

use std::collections::BTreeMap;

use crate::group::GroupNumber;

#[derive(Debug, Clone, Default)]
pub(crate) struct SegmentUsage {
    /// The highest valid group in each segment.
    pub highest: BTreeMap<u32, GroupNumber>,
    /// The newest segment with a completed write. Writes complete in order, so the contents of all earlier segments are
    /// known.
    pub newest: u32,
    /// The segment that contains the current epoch record, if the drive has it.
    pub epoch: Option<u32>,
    pub rewrite: Option<Rewrite>,
}

/// The progress of replacing all segments of a drive. See `rewrite`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rewrite {
    Wanted,
    /// The segments before this one remain to be replaced.
    Below(u32),
}

impl SegmentUsage {
    pub fn record_group(&mut self, segment: u32, number: GroupNumber) {
        self.newest = self.newest.max(segment);
        let highest = self.highest.entry(segment).or_default();
        *highest = number.max(*highest);
    }

    /// Records the segment that now contains the current epoch record.
    pub fn record_epoch(&mut self, segment: u32) {
        self.newest = self.newest.max(segment);
        self.epoch = Some(segment);
    }

    /// Lists the segments that are still needed once the groups below `floor` are purged. Returns `None` if the drive does not
    /// have the current epoch record.
    pub fn reclaim(&self, drive: usize, floor: GroupNumber) -> Option<Reclaim> {
        let needed = self.highest.iter().filter(|(_, highest)| **highest >= floor).map(|(segment, _)| *segment);
        self.epoch.map(|epoch_segment| Reclaim { drive, below: self.newest, needed: needed.collect(), epoch_segment })
    }
}

/// The segments before `below` that are not in `needed` may be removed.
#[derive(Debug)]
pub(crate) struct Reclaim {
    pub drive: usize,
    pub below: u32,
    pub needed: Vec<u32>,
    pub epoch_segment: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_without_completed_writes_is_not_removed() {
        let mut segments = SegmentUsage { epoch: Some(1), ..SegmentUsage::default() };
        segments.record_group(1, GroupNumber(4));
        segments.record_group(1, GroupNumber(3));
        segments.record_group(2, GroupNumber(9));
        let reclaim = segments.reclaim(0, GroupNumber(5)).unwrap();
        assert_eq!((reclaim.below, reclaim.needed), (2, vec![2]), "segment 3 may have writes in flight");
        assert_eq!(segments.reclaim(0, GroupNumber(4)).unwrap().needed, [1, 2]);
        assert!(SegmentUsage::default().reclaim(0, GroupNumber(4)).is_none());
    }
}
