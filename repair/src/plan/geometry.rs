//! Decides which stripes to re-encode so that their geometry fits the available drives. The tolerance is
//! never reduced.
//!
//! ```text
//! a degraded stripe, and too few drives to rebuild it --after a delay--> a narrower geometry (4+2 -> 2+2)
//! a narrow stripe, and enough drives for a wider one ---after a delay--> wider, up to the profile's geometry
//! a stripe that needs the files of detached drives ----at once--------> a narrower geometry, unless it can be rebuilt
//! a stripe with less parity than its profile ----------at once--------> the profile's parity
//! ```
//!
//! Delays are measured from the times in the drive rows, so they do not restart when another daemon takes over. This module does
//! no I/O: it maps the drives and the time to an action for each stripe, and the plan decides whether there is space for it. An
//! operator's request for a scan or a rebalance waives the delays for all earlier drive changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::{DriveId, Geometry, WallTime};
use cairn_placement::{Layout, UsableDrives};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};

use crate::config::RepairConfig;

/// Chooses the action for a stripe, based on which drives are usable and how long they have been in their states.
#[derive(Debug, Clone)]
pub struct GeometryPolicy {
    standard: Geometry,
    others: BTreeMap<ProfileId, Geometry>,
    /// Active drives that respond and accept writes.
    usable: BTreeSet<DriveId>,
    detached: BTreeSet<DriveId>,
    /// When each active drive became active, newest first.
    activated: Vec<WallTime>,
    /// When each drive that is not active last changed its state, newest first.
    deactivated: Vec<WallTime>,
    /// The profiles whose drive class has enough drives and failure domains for their stripes.
    classes: BTreeMap<ProfileId, ClassDrives>,
    now: WallTime,
    critical_delay: Duration,
    normal_delay: Duration,
}

/// The number of usable drives in a class, and when each active one became active, newest first.
#[derive(Debug, Clone)]
struct ClassDrives {
    usable: usize,
    activated: Vec<WallTime>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StripeAction {
    /// No action is needed, or none is possible until a drive responds.
    Keep,
    /// Every missing position has a target drive.
    Rebuild,
    /// Re-encode its live extents in this geometry.
    Reshape(Geometry),
    /// Re-encode it later, if the drives stay as they are.
    Deferred {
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

impl GeometryPolicy {
    /// `accepts_writes` reports whether an active drive responds and is writable.
    pub fn new(
        standard: Geometry,
        drives: &BTreeMap<DriveId, DriveRow>,
        accepts_writes: impl Fn(DriveId) -> bool,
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
            usable: active.filter(|&drive| accepts_writes(drive)).collect(),
            detached: BTreeSet::new(),
            activated: changed(true),
            deactivated: changed(false),
            classes: BTreeMap::new(),
            now,
            critical_delay: config.critical_reshape_delay,
            normal_delay: config.reshape_delay,
        }
    }

    /// Adds the geometries of profiles other than STANDARD.
    pub fn with_profiles(self, profiles: impl IntoIterator<Item = (ProfileId, Geometry)>) -> Self {
        Self { others: profiles.into_iter().collect(), ..self }
    }

    /// Adds the detached drives. Their chunks count as missing, but stay readable through open files until the node restarts.
    pub fn with_detached(self, detached: BTreeSet<DriveId>) -> Self {
        Self { detached, ..self }
    }

    pub fn has_detached(&self, row: &StripeRow) -> bool {
        row.positions.iter().any(|placed| self.detached.contains(&placed.drive))
    }

    /// Adds the profiles' drive classes. An intact stripe is never widened to more chunks than its class has drives.
    pub fn with_classes(mut self, layout: &Layout, drives: &BTreeMap<DriveId, DriveRow>) -> Self {
        for &profile in self.others.keys().filter(|&&id| layout.drive_class(id).is_some() && !layout.lacks_drives(id)) {
            let own = drives.iter().filter(|(drive, _)| layout.belongs(profile, **drive));
            let mut activated: Vec<WallTime> = own.clone().map(|(_, row)| row.changed).collect();
            activated.sort_unstable_by(|a, b| b.cmp(a));
            let usable = own.filter(|(drive, _)| self.usable.contains(drive)).count();
            self.classes.insert(profile, ClassDrives { usable, activated });
        }
        self
    }

    /// The geometry that a new stripe of the same profile would get.
    fn new_geometry(&self, row: &StripeRow) -> Option<Geometry> {
        let usable = self.classes.get(&row.profile()).map_or(self.usable.len(), |class| class.usable);
        self.profile_geometry(row).fit(usable)
    }

    /// If a stripe has more chunks than its class has drives: a geometry that fits them and tolerates as many losses.
    pub fn narrowed_to_class(&self, row: &StripeRow) -> Option<Geometry> {
        self.classes.get(&row.profile()).filter(|class| class.usable < row.positions.len())?;
        self.new_geometry(row).filter(|to| to.tolerance() >= row.shape.geometry.tolerance())
    }

    fn profile_geometry(&self, row: &StripeRow) -> Geometry {
        self.others.get(&row.profile()).copied().unwrap_or(self.standard)
    }

    /// Whether an intact stripe has full redundancy in a geometry other than its profile's.
    pub fn is_reshaped(&self, row: &StripeRow) -> bool {
        let (geometry, profile_geometry) = (row.shape.geometry, self.profile_geometry(row));
        geometry.k() != profile_geometry.k() && geometry.tolerance() >= profile_geometry.tolerance()
    }

    /// The geometry that a new stripe of the same profile would get, if it tolerates more losses than this stripe.
    pub fn with_more_parity(&self, row: &StripeRow) -> Option<Geometry> {
        self.new_geometry(row).filter(|to| to.tolerance() > row.shape.geometry.tolerance())
    }

    /// The drives that new chunks may go to.
    pub fn usable(&self) -> &BTreeSet<DriveId> {
        &self.usable
    }

    /// Like [`Self::decide`], but re-encodes an intact stripe without delay in two cases: the stripe gains parity, or it
    /// `must_move` to a class with too few drives for its geometry.
    pub(crate) fn action(&self, row: &StripeRow, missing: &[u8], unreachable: &[u8], must_move: bool) -> StripeAction {
        if missing.is_empty() && unreachable.is_empty() {
            if let Some(to) = self.with_more_parity(row) {
                return StripeAction::Reshape(to);
            }
            if must_move && let Some(to) = self.narrowed_to_class(row) {
                return StripeAction::Reshape(to);
            }
        }
        self.decide(row, missing, unreachable)
    }

    /// Chooses the action for a stripe with the given missing and unreachable positions.
    pub fn decide(&self, row: &StripeRow, missing: &[u8], unreachable: &[u8]) -> StripeAction {
        let geometry = row.shape.geometry;
        let margin = geometry.margin(missing.iter().chain(unreachable).copied());
        let is_gone = |position: &u8| !self.detached.contains(&row.positions[usize::from(*position)].drive);
        if margin < 0 && !geometry.is_decodable(missing.iter().chain(unreachable).copied().filter(is_gone)) {
            return StripeAction::Keep;
        }
        // Never reduce the tolerance: another object that shares the data may require it.
        let is_as_strong = |to: &Geometry| to.tolerance() >= geometry.tolerance();
        if missing.is_empty() {
            return match self.new_geometry(row).filter(is_as_strong) {
                Some(to) if to.k() > geometry.k() && unreachable.is_empty() => self.reshape_after(
                    self.sufficient_since(row.profile(), to.positions()),
                    self.normal_delay,
                    to,
                    false,
                ),
                _ => StripeAction::Keep,
            };
        }
        let holders: BTreeSet<DriveId> = (0u8..)
            .zip(&row.positions)
            .filter(|(position, _)| !missing.contains(position))
            .map(|(_, placed)| placed.drive)
            .collect();
        // Count the usable drives without a chunk of this stripe. Iterate over the holders, because there may be a thousand
        // drives.
        let free = self.usable.len() - holders.iter().filter(|&drive| self.usable.contains(drive)).count();
        if free >= missing.len() {
            return StripeAction::Rebuild;
        }
        let delay = if margin == 0 { self.critical_delay } else { self.normal_delay };
        // Re-encode at once if more drives are detached than STANDARD tolerates. The operation log can drop them only when they
        // are empty, and until then a restart fails.
        let is_urgent = margin < 0 || (self.detached.len() > self.standard.tolerance() && self.has_detached(row));
        // A degraded stripe may use the drives of any class.
        match self.profile_geometry(row).fit(self.usable.len()).filter(is_as_strong) {
            Some(to) if to.tolerance() > geometry.tolerance() => StripeAction::Reshape(to),
            Some(to) if to.positions() < geometry.positions() && is_urgent => StripeAction::Reshape(to),
            Some(to) if to.positions() < geometry.positions() => {
                self.reshape_after(self.short_since(geometry.positions()), delay, to, free > 0)
            }
            _ => StripeAction::NeedsDrive { rebuild: free > 0 },
        }
    }

    fn reshape_after(&self, since: Option<WallTime>, delay: Duration, to: Geometry, rebuild: bool) -> StripeAction {
        let Some(since) = since else {
            // `since` is `None` if the drive states in the log do not justify a new geometry. The real obstacle is then that some
            // active drives accept no writes.
            return StripeAction::NeedsDrive { rebuild };
        };
        let elapsed = Duration::from_millis(self.now.0.saturating_sub(since.0));
        match delay.checked_sub(elapsed) {
            None | Some(Duration::ZERO) => StripeAction::Reshape(to),
            Some(after) => StripeAction::Deferred { after, rebuild },
        }
    }

    /// Since when fewer than `positions` drives have been active, or `None` if there are enough. If one drive is lacking, that is
    /// the time at which the last drive left; if two are lacking, the time of the departure before it; and so on.
    fn short_since(&self, positions: usize) -> Option<WallTime> {
        let short = positions.checked_sub(self.activated.len()).filter(|&short| short > 0)?;
        Some(self.deactivated.get(short - 1).copied().unwrap_or_default())
    }

    /// Since when at least `positions` drives have been active, or `None` if there are fewer. If more are active, the ones that
    /// became active last are ignored.
    fn sufficient_since(&self, profile: ProfileId, positions: usize) -> Option<WallTime> {
        let activated = self.classes.get(&profile).map_or(&self.activated, |class| &class.activated);
        let spare = activated.len().checked_sub(positions)?;
        Some(activated.get(spare).copied().unwrap_or_default())
    }
}

/// Whether the `selected` drives give a stripe the same drive class, and the same tolerance of node and zone failures, as `all`
/// drives would. The geometry is `exact`, or by default the profile's.
pub(crate) fn is_sufficient(
    layout: &Layout,
    profile: ProfileId,
    exact: Option<Geometry>,
    all: impl Iterator<Item = DriveId>,
    selected: &UsableDrives,
) -> bool {
    let active = all.filter(|drive| layout.is_active(*drive)).collect();
    let (_, own) = layout.select(profile, active, exact.map_or(0, |geometry| geometry.positions()));
    let absent = own.iter().filter(|drive| !selected.contains(*drive)).collect();
    layout.without_if_safe(own, &absent, exact.unwrap_or(layout.geometry(profile))).iter().eq(selected.iter())
}
