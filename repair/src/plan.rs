//! Repair work described as data. A plan is built from one view, validated before it runs, and safe to run twice.

pub mod drain;
pub mod geometry;
pub mod rebalance;
pub mod relocation;

use std::collections::HashSet;
use std::time::Duration;

use cairn_core::stripe::LARGE_BLOCK_BYTES;
use cairn_core::units::{MIB, STRIPE_EXTENTS_MAX};
use cairn_core::{ChunkName, DriveId, Geometry, StripeId};
use cairn_state_machine::rows::stripe::StripeRow;

pub use relocation::Relocation;

/// A stripe whose missing positions are to be rebuilt. They are rebuilt sequentially, or two could be placed on one
/// drive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rebuild {
    pub stripe: StripeId,
    /// Its row at planning time, which is the expected value for the compare-and-set.
    pub row: StripeRow,
    /// Positions that cannot be read.
    pub missing: Vec<u8>,
}

impl Rebuild {
    /// How many further losses the stripe tolerates. This is the primary sort key.
    pub fn margin(&self) -> i32 {
        self.row.shape.geometry.m() as i32 - self.missing.len() as i32
    }

    /// Least redundancy first, then oldest.
    fn rank(&self) -> (i32, StripeId) {
        (self.margin(), self.stripe)
    }

    pub fn memory_bytes(&self) -> u64 {
        decode_memory_bytes(&self.row)
    }
}

/// The memory needed to decode one chunk from k others.
fn decode_memory_bytes(row: &StripeRow) -> u64 {
    (row.shape.geometry.k() as u64 + 1) * u64::from(row.shape.chunk_bytes)
}

/// A chunk that no stripe references.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Orphan {
    pub chunk: ChunkName,
    pub drive: DriveId,
}

/// A stripe whose live extents are to be re-encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reshape {
    pub stripe: StripeId,
    /// Its row at planning time.
    pub row: StripeRow,
    /// How many further losses it tolerates.
    pub margin: u8,
    pub extents: u32,
    pub bytes: u64,
    pub to: Geometry,
}

impl Reshape {
    /// Least redundancy first, then oldest.
    fn rank(&self) -> (u8, StripeId) {
        (self.margin, self.stripe)
    }

    /// Whether it has less redundancy than its geometry provides.
    pub fn is_degraded(&self) -> bool {
        usize::from(self.margin) < self.row.shape.geometry.m()
    }

    /// The memory needed for the old stripe's data and the new chunks.
    pub fn memory_bytes(&self) -> u64 {
        self.row.shape.data_bytes() + self.peak_bytes()
    }

    /// The disk space of the new chunks. The old ones are freed later by garbage collection.
    pub fn peak_bytes(&self) -> u64 {
        self.bytes.div_ceil(self.to.k() as u64) * self.to.positions() as u64
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// Stripes to rebuild, least redundancy first.
    pub rebuilds: Vec<Rebuild>,
    /// Stripes to re-encode, least redundancy first.
    pub reshapes: Vec<Reshape>,
    /// The time until the next delayed re-encoding is due, if any.
    pub reshape_due: Option<Duration>,
    /// Intact stripes with positions to move. These run after all work that restores redundancy.
    pub relocations: Vec<Relocation>,
    pub orphans: Vec<Orphan>,
    /// Whether more work was found than fits. The next pass plans the rest.
    pub truncated: bool,
}

/// Maximum rebuilds per plan. Plans take memory and become stale.
pub const PLAN_REBUILDS_MAX: usize = 16 * 1024;

pub const PLAN_RESHAPES_MAX: usize = 16 * 1024;

/// Maximum live bytes per batch, unless a single stripe has more.
const BATCH_BYTES_MAX: u64 = 8 * MIB;

/// Maximum bytes read into memory per batch, including dead data.
const BATCH_READ_BYTES_MAX: u64 = 16 * MIB;

pub const PLAN_ORPHANS_MAX: usize = 16 * 1024;

impl Plan {
    /// Adds a stripe with missing positions. If the plan overflows, the stripes with the least redundancy are kept.
    pub fn rebuild(&mut self, stripe: StripeId, row: &StripeRow, missing: &[u8]) {
        if missing.is_empty() {
            return;
        }
        self.rebuilds.push(Rebuild { stripe, row: row.clone(), missing: missing.to_vec() });
        if self.rebuilds.len() == 2 * PLAN_REBUILDS_MAX {
            self.truncated |= keep_lowest(&mut self.rebuilds, PLAN_REBUILDS_MAX, Rebuild::rank);
        }
    }

    /// Adds a stripe to re-encode. If the plan overflows, the stripes with the least redundancy are kept.
    pub fn reshape(&mut self, reshape: Reshape) {
        self.reshapes.push(reshape);
        if self.reshapes.len() == 2 * PLAN_RESHAPES_MAX {
            self.truncated |= keep_lowest(&mut self.reshapes, PLAN_RESHAPES_MAX, Reshape::rank);
        }
    }

    /// Adds an intact stripe with positions to move.
    pub fn relocate(&mut self, relocation: Relocation) {
        if self.relocations.len() == relocation::PLAN_RELOCATIONS_MAX {
            self.truncated = true;
            return;
        }
        self.relocations.push(relocation);
    }

    /// Records that a delayed re-encoding is due after `after`.
    pub fn schedule_reshape(&mut self, after: Duration) {
        self.reshape_due = Some(self.reshape_due.map_or(after, |due| due.min(after)));
    }

    /// Truncates the re-encodings to fit into `free_bytes`, and returns those removed.
    pub fn truncate_reshapes(&mut self, free_bytes: u64) -> Vec<Reshape> {
        let mut left = free_bytes;
        let fits = self.reshapes.iter().take_while(|reshape| {
            let rest = left.checked_sub(reshape.peak_bytes());
            left = rest.unwrap_or(left);
            rest.is_some()
        });
        let fitting = fits.count();
        self.reshapes.split_off(fitting)
    }

    pub fn condemn(&mut self, orphan: Orphan) {
        if self.orphans.len() == PLAN_ORPHANS_MAX {
            self.truncated = true;
            return;
        }
        self.orphans.push(orphan);
    }

    /// Sorts by least redundancy and then age, and truncates to the limits.
    pub fn sort(&mut self) {
        self.truncated |= keep_lowest(&mut self.rebuilds, PLAN_REBUILDS_MAX, Rebuild::rank);
        self.truncated |= keep_lowest(&mut self.reshapes, PLAN_RESHAPES_MAX, Reshape::rank);
        self.rebuilds.sort_unstable_by_key(Rebuild::rank);
        self.reshapes.sort_unstable_by_key(Reshape::rank);
    }

    pub fn positions(&self) -> u64 {
        self.rebuilds.iter().map(|rebuild| rebuild.missing.len() as u64).sum()
    }
}

/// Keeps the `capacity` items of lowest rank, in any order. Returns whether any were dropped.
fn keep_lowest<T, K: Ord>(list: &mut Vec<T>, capacity: usize, rank: impl Fn(&T) -> K) -> bool {
    let more = list.len() > capacity;
    if more {
        list.select_nth_unstable_by_key(capacity, rank);
        list.truncate(capacity);
    }
    more
}

/// Groups stripes into batches in plan order. Packed stripes may be combined; a stripe with one large extent stays
/// alone.
pub fn batches(reshapes: Vec<Reshape>) -> Vec<Vec<Reshape>> {
    let mut batches: Vec<Vec<Reshape>> = Vec::new();
    let (mut extents, mut bytes, mut read) = (0, 0, 0);
    for reshape in reshapes {
        let own = (reshape.extents as usize, reshape.bytes, reshape.row.shape.data_bytes());
        let shares = |other: &Reshape| {
            let alone = |reshape: &Reshape| reshape.row.shape.block_bytes == LARGE_BLOCK_BYTES;
            let target = |reshape: &Reshape| (reshape.to, reshape.row.profile);
            !alone(other) && !alone(&reshape) && target(other) == target(&reshape)
        };
        let fits = extents + own.0 <= STRIPE_EXTENTS_MAX
            && bytes + own.1 <= BATCH_BYTES_MAX
            && read + own.2 <= BATCH_READ_BYTES_MAX;
        match batches.last_mut() {
            Some(batch) if fits && batch.last().is_some_and(shares) => {
                (extents, bytes, read) = (extents + own.0, bytes + own.1, read + own.2);
                batch.push(reshape);
            }
            _ => {
                (extents, bytes, read) = own;
                batches.push(vec![reshape]);
            }
        }
    }
    batches
}

/// Why a plan failed validation. This indicates a bug in the planner.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// A position is out of range or listed twice.
    #[error("{0} has invalid positions: {1:?}")]
    NoSuchPositions(StripeId, Vec<u8>),
    /// More positions are missing than can be rebuilt.
    #[error("{0} is missing too many positions to rebuild: {1:?}")]
    Lost(StripeId, Vec<u8>),
    #[error("{0} is planned twice")]
    Duplicate(StripeId),
    /// A re-encoding would keep the geometry or reduce the redundancy.
    #[error("re-encoding {0} as {1} would not improve it")]
    NoImprovement(StripeId, Geometry),
    /// A planned stripe references a chunk listed as an orphan.
    #[error("{0} is condemned although its stripe references it")]
    CondemnsLiveChunk(ChunkName),
}

/// Validates a plan independently of the planner.
pub fn check(plan: &Plan) -> Result<(), PlanError> {
    let mut seen = HashSet::new();
    let mut live = HashSet::new();
    for Rebuild { stripe, row, missing } in &plan.rebuilds {
        let distinct: HashSet<u8> = missing.iter().copied().collect();
        if distinct.len() != missing.len() || distinct.iter().any(|&at| usize::from(at) >= row.positions.len()) {
            return Err(PlanError::NoSuchPositions(*stripe, missing.clone()));
        }
        if missing.len() > row.shape.geometry.m() {
            return Err(PlanError::Lost(*stripe, missing.clone()));
        }
        if !seen.insert(*stripe) {
            return Err(PlanError::Duplicate(*stripe));
        }
        live.extend((0u8..).zip(&row.positions).filter_map(|(at, _)| row.chunk(*stripe, at)));
    }
    for Reshape { stripe, row, to, .. } in &plan.reshapes {
        if to.m() < row.shape.geometry.m() || *to == row.shape.geometry {
            return Err(PlanError::NoImprovement(*stripe, *to));
        }
        if !seen.insert(*stripe) {
            return Err(PlanError::Duplicate(*stripe));
        }
        live.extend((0u8..).zip(&row.positions).filter_map(|(at, _)| row.chunk(*stripe, at)));
    }
    for Relocation { stripe, row, positions, .. } in &plan.relocations {
        let positions: Vec<u8> = positions.iter().map(|leaving| leaving.position).collect();
        let distinct: HashSet<u8> = positions.iter().copied().collect();
        if distinct.len() != positions.len() || distinct.iter().any(|&at| usize::from(at) >= row.positions.len()) {
            return Err(PlanError::NoSuchPositions(*stripe, positions));
        }
        if !seen.insert(*stripe) {
            return Err(PlanError::Duplicate(*stripe));
        }
        live.extend((0u8..).zip(&row.positions).filter_map(|(at, _)| row.chunk(*stripe, at)));
    }
    match plan.orphans.iter().find(|orphan| live.contains(&orphan.chunk)) {
        Some(orphan) => Err(PlanError::CondemnsLiveChunk(orphan.chunk)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{Geometry, SessionId, StripeShape, WriteId};
    use cairn_state_machine::rows::stripe::PlacedChunk;

    use super::relocation::PositionMove;
    use super::*;
    use crate::status::jobs::JobKind;

    fn stripe(counter: u64) -> (StripeId, StripeRow) {
        let write = WriteId { session: SessionId(1), counter };
        let shape = StripeShape { geometry: Geometry::new(2, 2).unwrap(), chunk_bytes: 64, block_bytes: 4096 };
        let positions = (0..4).map(|drive| PlacedChunk { drive: DriveId(drive), write }).collect();
        (StripeId(write), StripeRow { shape, positions, profile: None })
    }

    #[test]
    fn least_redundant_stripe_comes_first() {
        let mut plan = Plan::default();
        let (degraded, row) = stripe(1);
        plan.rebuild(degraded, &row, &[3]);
        let (critical, row) = stripe(2);
        plan.rebuild(critical, &row, &[0, 1]);
        let (intact, row) = stripe(3);
        plan.rebuild(intact, &row, &[]);
        plan.sort();
        assert_eq!(plan.rebuilds.iter().map(|rebuild| rebuild.stripe).collect::<Vec<_>>(), [critical, degraded]);
        assert_eq!(plan.positions(), 3);
        assert_eq!(check(&plan), Ok(()));
    }

    #[test]
    fn invalid_plans_fail_the_check() {
        let (id, row) = stripe(1);
        let mut plan = Plan::default();
        plan.rebuild(id, &row, &[1]);
        let mut twice = plan.clone();
        twice.rebuilds.push(plan.rebuilds[0].clone());
        assert_eq!(check(&twice), Err(PlanError::Duplicate(id)));
        for invalid in [vec![4], vec![1, 1]] {
            let mut outside = plan.clone();
            outside.rebuilds[0].missing.clone_from(&invalid);
            assert_eq!(check(&outside), Err(PlanError::NoSuchPositions(id, invalid)));
        }
        let mut lost = plan.clone();
        lost.rebuilds[0].missing = vec![0, 1, 2];
        assert_eq!(check(&lost), Err(PlanError::Lost(id, vec![0, 1, 2])));
        let live = row.chunk(id, 3).unwrap();
        plan.condemn(Orphan { chunk: live, drive: DriveId(3) });
        assert_eq!(check(&plan), Err(PlanError::CondemnsLiveChunk(live)));
    }

    fn reshape(counter: u64, margin: u8, extents: u32, bytes: u64) -> Reshape {
        let (stripe, row) = stripe(counter);
        Reshape { stripe, row, margin, extents, bytes, to: Geometry::new(4, 2).unwrap() }
    }

    #[test]
    fn reshape_without_benefit_is_invalid() {
        let mut plan = Plan::default();
        plan.reshape(reshape(1, 0, 1, 10));
        assert_eq!(check(&plan), Ok(()));
        for to in ["2+2", "4+1"] {
            let to: Geometry = to.parse().unwrap();
            plan.reshapes[0].to = to;
            assert_eq!(check(&plan), Err(PlanError::NoImprovement(plan.reshapes[0].stripe, to)));
        }
        plan.reshapes[0].to = Geometry::new(1, 2).unwrap();
        let (id, row) = stripe(1);
        plan.rebuild(id, &row, &[0]);
        assert_eq!(check(&plan), Err(PlanError::Duplicate(id)), "rebuilt and re-encoded at once");
    }

    #[test]
    fn reshapes_are_truncated_to_free_space_by_priority() {
        let mut plan = Plan::default();
        for (counter, margin) in [(1, 2), (2, 0), (3, 1), (4, 0)] {
            plan.reshape(reshape(counter, margin, 1, 400));
        }
        plan.sort();
        let order = |plan: &Plan| plan.reshapes.iter().map(|reshape| reshape.stripe.0.counter).collect::<Vec<_>>();
        assert_eq!(order(&plan), [2, 4, 3, 1]);
        assert_eq!(plan.reshapes[0].peak_bytes(), 600);
        assert_eq!(plan.clone().truncate_reshapes(2400), []);
        let left = plan.truncate_reshapes(1799);
        assert_eq!(left.iter().map(Reshape::is_degraded).collect::<Vec<_>>(), [true, false]);
        assert_eq!(order(&plan), [2, 4]);
        assert_eq!(plan.truncate_reshapes(0).len(), 2);
    }

    #[test]
    fn batches_combine_small_stripes_within_limits() {
        let shape = |found: Vec<Vec<Reshape>>| found.iter().map(Vec::len).collect::<Vec<_>>();
        let small = |counter| reshape(counter, 0, 100, MIB);
        assert_eq!(shape(batches((0..20).map(small).collect())), [8, 8, 4], "eight MiB");
        let tiny = |counter| reshape(counter, 0, 400, 4096);
        assert_eq!(shape(batches((0..5).map(tiny).collect())), [2, 2, 1], "a thousand extents");
        let mut sparse: Vec<Reshape> = (0..5).map(|counter| reshape(counter, 0, 1, 10)).collect();
        sparse.iter_mut().for_each(|reshape| reshape.row.shape.chunk_bytes = 3 << 20);
        assert_eq!(shape(batches(sparse)), [2, 2, 1], "dead data is read too");
        let mut mixed: Vec<Reshape> = (0..4).map(small).collect();
        mixed[1].row.shape.block_bytes = LARGE_BLOCK_BYTES;
        assert_eq!(shape(batches(mixed)), [1, 1, 2]);
        assert_eq!(shape(batches(vec![reshape(1, 0, 1024, 9 * MIB)])), [1], "a single stripe always fits");
        assert!(batches(Vec::new()).is_empty());
    }

    #[test]
    fn stripe_cannot_be_both_relocated_and_rebuilt() {
        let (id, row) = stripe(1);
        let mut plan = Plan::default();
        let leaving = |position| PositionMove { position, to: None };
        let (positions, job) = (vec![leaving(0), leaving(3)], JobKind::Drain);
        plan.relocate(Relocation { stripe: id, row: row.clone(), positions, job });
        assert_eq!(check(&plan), Ok(()));
        let mut outside = plan.clone();
        outside.relocations[0].positions = vec![leaving(4)];
        assert_eq!(check(&outside), Err(PlanError::NoSuchPositions(id, vec![4])));
        plan.rebuild(id, &row, &[1]);
        assert_eq!(check(&plan), Err(PlanError::Duplicate(id)));
        plan.rebuilds.clear();
        plan.condemn(Orphan { chunk: row.chunk(id, 0).unwrap(), drive: DriveId(0) });
        assert!(matches!(check(&plan), Err(PlanError::CondemnsLiveChunk(_))), "the chunk is still referenced");
    }

    #[test]
    fn truncated_plan_keeps_least_redundant_stripes() {
        let mut plan = Plan::default();
        let many = 3 * PLAN_REBUILDS_MAX as u64;
        for counter in 0..many {
            let (id, row) = stripe(counter);
            plan.rebuild(id, &row, if counter % 1000 == 999 { &[0, 1] } else { &[0] });
            plan.reshape(Reshape { margin: u8::from(counter % 1000 != 999), ..reshape(counter, 0, 1, 1) });
            assert!(plan.rebuilds.len() < 2 * PLAN_REBUILDS_MAX && plan.reshapes.len() < 2 * PLAN_RESHAPES_MAX);
        }
        plan.sort();
        assert!(plan.truncated);
        assert_eq!((plan.rebuilds.len(), plan.reshapes.len()), (PLAN_REBUILDS_MAX, PLAN_RESHAPES_MAX));
        let critical = (many / 1000) as usize;
        let expected = (1..=critical as u64).map(|nth| nth * 1000 - 1).chain(0..5);
        let rebuilt = plan.rebuilds.iter().map(|rebuild| rebuild.stripe.0.counter);
        assert!(rebuilt.take(critical + 5).eq(expected.clone()));
        assert!(plan.reshapes.iter().map(|reshape| reshape.stripe.0.counter).take(critical + 5).eq(expected));
        let mut short = Plan::default();
        let (id, row) = stripe(1);
        short.rebuild(id, &row, &[0]);
        short.sort();
        assert!(!short.truncated);
    }
}
