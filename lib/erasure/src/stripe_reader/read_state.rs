//! The state of one degraded read: which chunks failed and which data is in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use cairn_core::ChunkError;

use crate::stripe_placement::PositionFault;

/// The positions whose faults one read has reported. Clones share the set, so a hedged read reports each fault once.
#[derive(Debug, Clone, Default)]
pub(super) struct ReportedFaults(Arc<AtomicU32>);

impl ReportedFaults {
    /// Marks a position as reported. Returns true the first time.
    pub(super) fn mark_reported(&self, position: u8) -> bool {
        let bit = 1 << position;
        self.0.fetch_or(bit, Ordering::Relaxed) & bit == 0
    }
}

#[derive(Debug, Default)]
pub(super) struct ReadState {
    faults: BTreeMap<u8, PositionFault>,
    /// Positions that are skipped because they are slow, not because they failed.
    late: BTreeSet<u8>,
    reported: ReportedFaults,
    held: BTreeMap<u8, Held>,
    /// Whether the read rebuilds a chunk, so that reading little matters more than finishing early.
    pub(super) is_rebuild: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Held {
    pub(super) range: Range<u32>,
    pub(super) bytes: Bytes,
}

impl Held {
    /// `range` must be within the held range.
    pub(super) fn slice(&self, range: Range<u32>) -> Bytes {
        assert!(self.range.start <= range.start && range.end <= self.range.end, "the range is in memory");
        self.bytes.slice((range.start - self.range.start) as usize..(range.end - self.range.start) as usize)
    }
}

impl ReadState {
    pub(super) fn with_reported(reported: ReportedFaults) -> Self {
        Self { reported, ..Self::default() }
    }

    pub(super) fn for_rebuild() -> Self {
        Self { is_rebuild: true, ..Self::default() }
    }

    /// Records a fault. Returns true if it should be reported.
    pub(super) fn fail(&mut self, fault: PositionFault) -> bool {
        let position = fault.position;
        self.faults.entry(position).or_insert(fault);
        self.reported.mark_reported(position)
    }

    pub(super) fn skip_slow(&mut self, position: u8) {
        self.late.insert(position);
    }

    pub(super) fn hold(&mut self, position: u8, range: Range<u32>, bytes: Bytes) {
        self.held.insert(position, Held { range, bytes });
    }

    pub(super) fn held(&self, position: u8) -> Option<&Held> {
        self.held.get(&position)
    }

    /// Whether the position failed or is skipped as slow.
    pub(super) fn is_excluded(&self, position: u8) -> bool {
        self.faults.contains_key(&position) || self.late.contains(&position)
    }

    /// Whether the position is corrupt, in which case its other blocks may be intact.
    pub(super) fn is_corrupt(&self, position: u8) -> bool {
        self.faults.get(&position).is_some_and(|fault| matches!(fault.error, ChunkError::Damaged { .. }))
    }

    /// A copy in which corrupt chunks are eligible again, for reading other blocks.
    pub(super) fn without_corruption(&self) -> Self {
        let mut faults = self.faults.clone();
        faults.retain(|&position, _| !self.is_corrupt(position));
        Self { faults, late: self.late.clone(), reported: self.reported.clone(), held: self.held.clone(), ..*self }
    }

    /// Adds the faults of another state. Existing faults take precedence.
    pub(super) fn merge(&mut self, other: &Self) {
        for (&position, fault) in &other.faults {
            self.faults.entry(position).or_insert_with(|| fault.clone());
        }
    }

    pub(super) fn faults(&self) -> Vec<PositionFault> {
        self.faults.values().cloned().collect()
    }
}
