//! Decides which stripes to re-encode so that their geometry fits the available drives. The number of parity chunks is
//! never reduced.
//!
//! ```text
//! a degraded stripe, and too few drives to rebuild it --after a delay--> a narrower geometry (4+2 -> 2+2)
//! a narrow stripe, and enough drives for a wider one ---after a delay--> wider, up to the profile's geometry
//! ```
//!
//! Delays are measured from the times in the drive rows, so they do not restart when another daemon takes over. Pure:
//! it maps the drives and the time to an action for each stripe. The plan decides whether there is space to carry it
//! out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::{DriveId, Geometry, WallTime};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};

use crate::config::RepairConfig;

/// The geometries that the drives allow, and since when.
#[derive(Debug, Clone)]
pub struct Fitting {
    /// The geometry of the STANDARD profile.
    standard: Geometry,
    /// The geometries of the other profiles.
    others: BTreeMap<ProfileId, Geometry>,
    /// Active drives that respond and accept writes.
    usable: BTreeSet<DriveId>,
    /// When each active drive became active, newest first.
    came: Vec<WallTime>,
    /// When each other drive last changed state, newest first.
    left: Vec<WallTime>,
    now: WallTime,
    exposed_after: Duration,
    rest_after: Duration,
}

/// The action for a stripe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Judgement {
    /// None is needed, or none is possible until a drive responds.
    Keep,
    /// Every missing position has a target drive.
    Rebuild,
    /// Re-encode its live extents in this geometry.
    Reshape(Geometry),
    /// Re-encode it later, if the drives stay as they are.
    Later {
        /// The remaining delay.
        after: Duration,
        /// Whether some missing positions can be rebuilt in the meantime.
        rebuild: bool,
    },
    /// It is degraded and cannot be fully repaired without another drive.
    NeedsDrive {
        /// Whether some missing positions can be rebuilt.
        rebuild: bool,
    },
}

impl Fitting {
    /// `accepts_writes` reports whether an active drive responds and is writable.
    pub fn new(
        standard: Geometry,
        drives: &BTreeMap<DriveId, DriveRow>,
        takes: impl Fn(DriveId) -> bool,
        now: WallTime,
        config: &RepairConfig,
    ) -> Self {
        let changed = |active: bool| {
            let rows = drives.values().filter(|row| (row.state == DriveState::Active) == active);
            let mut changed: Vec<WallTime> = rows.map(|row| row.changed).collect();
            changed.sort_unstable_by(|a, b| b.cmp(a));
            changed
        };
        let active = drives.iter().filter(|(_, row)| row.state == DriveState::Active).map(|(&drive, _)| drive);
        Self {
            standard,
            others: BTreeMap::new(),
            usable: active.filter(|&drive| takes(drive)).collect(),
            came: changed(true),
            left: changed(false),
            now,
            exposed_after: config.reshape_exposed_after,
            rest_after: config.reshape_rest_after,
        }
    }

    /// Adds the geometries of profiles other than STANDARD.
    pub fn knowing(self, profiles: impl IntoIterator<Item = (ProfileId, Geometry)>) -> Self {
        Self { others: profiles.into_iter().collect(), ..self }
    }

    /// The geometry of a stripe's profile.
    fn asked(&self, row: &StripeRow) -> Geometry {
        self.others.get(&row.profile()).copied().unwrap_or(self.standard)
    }

    /// Whether an intact stripe has full redundancy in a geometry other than its profile's.
    pub fn is_reshaped(&self, row: &StripeRow) -> bool {
        let (geometry, asked) = (row.shape.geometry, self.asked(row));
        geometry.k() != asked.k() && geometry.m() >= asked.m()
    }

    /// The drives that new chunks may go to.
    pub fn usable(&self) -> &BTreeSet<DriveId> {
        &self.usable
    }

    /// Chooses the action for a stripe with the given missing positions and number of unreachable ones.
    pub fn judge(&self, row: &StripeRow, missing: &[u8], unreachable: usize) -> Judgement {
        let geometry = row.shape.geometry;
        let away = missing.len() + unreachable;
        if away > geometry.m() {
            return Judgement::Keep;
        }
        // Never reduce m: another object that shares the data may require it.
        let fits = self.asked(row).fit(self.usable.len()).filter(|to| to.m() >= geometry.m());
        if missing.is_empty() {
            return match fits {
                Some(to) if to.k() > geometry.k() && unreachable == 0 => {
                    self.once(self.stood_since(to.positions()), self.rest_after, to, false)
                }
                _ => Judgement::Keep,
            };
        }
        let holders: BTreeSet<DriveId> = (0u8..)
            .zip(&row.positions)
            .filter(|(position, _)| !missing.contains(position))
            .map(|(_, placed)| placed.drive)
            .collect();
        // Iterate over the holders, not the usable drives, of which there may be a thousand.
        let free = self.usable.len() - holders.iter().filter(|&drive| self.usable.contains(drive)).count();
        if free >= missing.len() {
            return Judgement::Rebuild;
        }
        let delay = if away == geometry.m() { self.exposed_after } else { self.rest_after };
        match fits {
            Some(to) if to.k() < geometry.k() => self.once(self.short_since(geometry.positions()), delay, to, free > 0),
            _ => Judgement::NeedsDrive { rebuild: free > 0 },
        }
    }

    fn once(&self, since: Option<WallTime>, delay: Duration, to: Geometry, rebuild: bool) -> Judgement {
        let Some(since) = since else {
            // The drive states do not justify a change; the obstacle is that some active drives accept no writes.
            return Judgement::NeedsDrive { rebuild };
        };
        let stood = Duration::from_millis(self.now.0.saturating_sub(since.0));
        match delay.checked_sub(stood) {
            None | Some(Duration::ZERO) => Judgement::Reshape(to),
            Some(after) => Judgement::Later { after, rebuild },
        }
    }

    /// Since when fewer than `positions` drives have been active, or `None` if there are enough. A shortfall of one
    /// dates from the latest departure, a shortfall of two from the one before it, and so on.
    fn short_since(&self, positions: usize) -> Option<WallTime> {
        let short = positions.checked_sub(self.came.len()).filter(|&short| short > 0)?;
        Some(self.left.get(short - 1).copied().unwrap_or_default())
    }

    /// Since when at least `positions` drives have been active, or `None` if there are fewer. Changes among additional
    /// drives do not count.
    fn stood_since(&self, positions: usize) -> Option<WallTime> {
        let spare = self.came.len().checked_sub(positions)?;
        Some(self.came.get(spare).copied().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests;
