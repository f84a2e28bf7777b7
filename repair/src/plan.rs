//! Repair work described as data. A plan is built by one scan, validated before it runs, and safe to run twice.

pub mod drain;
pub mod geometry;
pub mod rebalance;
pub mod relocation;
pub mod space;
pub mod spread;

use std::collections::HashSet;
use std::time::Duration;

use cairn_core::stripe::LARGE_BLOCK_BYTES;
use cairn_core::units::{MIB, STRIPE_EXTENTS_MAX};
use cairn_core::{ChunkName, DriveId, FailureDomain, Geometry, StripeId};
use cairn_state_machine::rows::stripe::StripeRow;

use self::geometry::ReshapeTarget;
use crate::scan::broken::Rescue;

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
    /// Set if `to` was fitted to the drives that are not nearly full, for this failure domain. The new stripe then uses no other
    /// drive, unless it frees as much there.
    pub fitted_for: Option<FailureDomain>,
}

impl Reshape {
    pub(crate) fn without_size(
        stripe: StripeId,
        row: StripeRow,
        missing: &[u8],
        unreachable: &[u8],
        target: ReshapeTarget,
    ) -> Self {
        let margin = row.shape.geometry.margin(missing.iter().chain(unreachable).copied()).max(0) as u8;
        Self { stripe, row, margin, extents: 0, bytes: 0, to: target.geometry, fitted_for: target.fitted_for }
    }

    /// Least redundancy first, then oldest.
    fn rank(&self) -> (u8, StripeId) {
        (self.margin, self.stripe)
    }

    /// Whether it has less redundancy than its geometry provides.
    pub fn is_degraded(&self) -> bool {
        usize::from(self.margin) < self.row.shape.geometry.tolerance()
    }

    /// Whether the stripe has lost chunks, or has no parity and is about to gain some. Such a stripe is rewritten to any usable
    /// drives, without waiting for drives that spread it better.
    pub(crate) fn is_endangered(&self) -> bool {
        self.is_degraded() || (self.margin == 0 && self.gains_redundancy())
    }

    pub(crate) fn gains_redundancy(&self) -> bool {
        self.to.tolerance() > usize::from(self.margin)
    }

    /// The disk space of the new chunks. The old ones are freed later by garbage collection.
    pub fn peak_bytes(&self) -> u64 {
        self.bytes.div_ceil(self.to.k() as u64) * self.to.positions() as u64
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// Rescues run first, because their extents have no redundancy.
    pub rescues: Vec<Rescue>,
    /// Stripes to re-encode, least redundancy first.
    pub reshapes: Vec<Reshape>,
    /// The time until the next delayed re-encoding is due, if any.
    pub reshape_due: Option<Duration>,
    pub orphans: Vec<Orphan>,
    /// Whether more work was found than fits into one plan.
    pub truncated: bool,
}

/// Bounds the re-encodings of one plan, because a long plan takes memory and becomes stale before it is executed.
pub const PLAN_RESHAPES_MAX: usize = 16 * 1024;

/// Maximum live bytes per batch, unless a single stripe has more.
const BATCH_BYTES_MAX: u64 = 8 * MIB;

/// Maximum bytes read into memory per batch, including dead data.
const BATCH_READ_BYTES_MAX: u64 = 16 * MIB;

pub const PLAN_ORPHANS_MAX: usize = 16 * 1024;

impl Plan {
    /// Adds a stripe to re-encode. If the plan overflows, the stripes with the least redundancy are kept.
    pub fn reshape(&mut self, reshape: Reshape) {
        self.reshapes.push(reshape);
        if self.reshapes.len() == 2 * PLAN_RESHAPES_MAX {
            self.truncated |= keep_lowest(&mut self.reshapes, PLAN_RESHAPES_MAX, Reshape::rank);
        }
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
        self.truncated |= keep_lowest(&mut self.reshapes, PLAN_RESHAPES_MAX, Reshape::rank);
        self.reshapes.sort_unstable_by_key(Reshape::rank);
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

/// Groups stripes into batches in plan order. Shared stripes may be combined; a stripe with one large extent stays
/// alone.
pub fn batches(reshapes: Vec<Reshape>) -> Vec<Vec<Reshape>> {
    batches_except(reshapes, |reshape| reshape.row.shape.block_bytes == LARGE_BLOCK_BYTES)
}

/// Groups stripes into batches in plan order, except those that must stay `alone`.
pub(crate) fn batches_except(reshapes: Vec<Reshape>, alone: fn(&Reshape) -> bool) -> Vec<Vec<Reshape>> {
    let mut batches: Vec<Vec<Reshape>> = Vec::new();
    let (mut extents, mut bytes, mut read) = (0, 0, 0);
    for reshape in reshapes {
        let own = (reshape.extents as usize, reshape.bytes, reshape.row.shape.data_bytes());
        let shares = |other: &Reshape| {
            let target =
                |reshape: &Reshape| (reshape.to, reshape.fitted_for, reshape.row.profile, reshape.is_endangered());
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
    #[error("{0} is planned twice")]
    Duplicate(StripeId),
    /// A re-encoding would keep the geometry without spreading the stripe, or reduce the redundancy.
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
    for Reshape { stripe, row, to, fitted_for, .. } in &plan.reshapes {
        let is_unchanged = *to == row.shape.geometry && fitted_for.is_none();
        if to.tolerance() < row.shape.geometry.tolerance() || is_unchanged {
            return Err(PlanError::NoImprovement(*stripe, *to));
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
