//! Decides which stripes to re-encode so that their geometry fits the available drives. The tolerance is
//! never reduced.
//!
//! ```text
//! a degraded stripe, and too few drives to rebuild it --after a delay--> a narrower geometry (4+2 -> 2+2)
//! a narrow stripe, and enough drives for a wider one ---after a delay--> wider, up to the profile's geometry
//! a stripe that needs the files of detached drives ----at once--------> a narrower geometry, unless it can be rebuilt
//! a stripe with less parity than its profile ----------at once--------> the profile's parity
//! an exposed stripe that copying cannot spread --------after a delay--> a geometry that survives its failure domain
//! a stripe that a drain would expose ------------------at once--------> the same
//! ```
//!
//! Delays are measured from the times in the drive rows, so they do not restart when another daemon takes over. This module does
//! no I/O: it maps the drives and the time to an action for each stripe, and the plan decides whether there is space for it. An
//! operator's request for a scan or a rebalance waives the delays for all earlier drive changes. Widening has no delay
//! while space is short.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::{DriveId, FailureDomain, Geometry, Scheme, StripeId, WallTime};
use cairn_placement::{Layout, UsableDrives};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};

use crate::config::RepairConfig;
use crate::plan::space::{DriveHeadroom, may_borrow};
use crate::plan::spread::{Obstacle, Spreader};

/// Chooses the action for a stripe, based on which drives are usable and how long they have been in their states.
#[derive(Debug)]
pub struct GeometryPolicy {
    spreader: Spreader,
    /// Active drives that respond and accept writes.
    usable: BTreeSet<DriveId>,
    detached: BTreeSet<DriveId>,
    /// How much each nearly full drive can lend to a stripe that frees as much on it.
    lendable: BTreeMap<DriveId, u64>,
    is_space_short: bool,
    /// When each active drive became active, newest first.
    activated: Vec<WallTime>,
    /// When each drive that is not active last changed its state, newest first.
    deactivated: Vec<WallTime>,
    profiles: BTreeMap<ProfileId, ProfileDrives>,
    now: WallTime,
    critical_delay: Duration,
    normal_delay: Duration,
}

/// What the drives allow for the stripes of one profile.
#[derive(Debug, Clone)]
struct ProfileDrives {
    /// The profile's scheme, with a smaller failure domain if the cluster has too few nodes or zones even when all are up.
    scheme: Scheme,
    /// Whether the profile has a drive class, with enough drives and failure domains for its stripes.
    is_confined: bool,
    /// The number of its drives that are usable, and the geometry that fits them.
    usable: usize,
    on_usable: Option<Geometry>,
    /// The geometry that fits those of them that are not nearly full.
    on_drives_with_room: Option<Geometry>,
    /// When each of its active drives became active, newest first.
    activated: Vec<WallTime>,
}

/// The geometry in which a stripe is re-encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReshapeTarget {
    pub geometry: Geometry,
    /// See [`Reshape::fitted_for`](super::Reshape::fitted_for).
    pub fitted_for: Option<FailureDomain>,
}

impl ReshapeTarget {
    pub fn on_all_drives(geometry: Geometry) -> Self {
        Self { geometry, fitted_for: None }
    }

    pub fn on_drives_with_room(Scheme { geometry, domain }: Scheme) -> Self {
        Self { geometry, fitted_for: Some(domain) }
    }
}

/// How a complete stripe is made to survive the failure domain of its profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exposure {
    /// It survives that domain already.
    None,
    /// The repair stream copies the chunks that are too many.
    Copy,
    Reencode(Scheme),
    /// It would have to be re-encoded, but only an upgrade has chosen the failure domain.
    NeedsConsent,
    Blocked(Obstacle),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StripeAction {
    /// No action is needed, or none is possible until a drive responds.
    Keep,
    /// Every missing position has a target drive.
    Rebuild,
    /// Re-encode its live extents in this geometry.
    Reshape(ReshapeTarget),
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
        spreader: Spreader,
        drives: &BTreeMap<DriveId, DriveRow>,
        accepts_writes: impl Fn(DriveId) -> bool,
        now: WallTime,
        config: &RepairConfig,
    ) -> Self {
        let layout = spreader.layout();
        let changed = |is_selected: &dyn Fn(DriveId, &DriveRow) -> bool| {
            let rows = drives.iter().filter(|(drive, row)| is_selected(**drive, row));
            let mut changed: Vec<WallTime> = rows.map(|(_, row)| row.changed).collect();
            changed.sort_unstable_by(|a, b| b.cmp(a));
            changed
        };
        let active = drives.iter().filter(|(_, row)| row.state == DriveState::Active).map(|(&drive, _)| drive);
        let usable: BTreeSet<DriveId> = active.filter(|&drive| accepts_writes(drive)).collect();
        let mut profiles = BTreeMap::new();
        for (profile, _) in layout.profiles() {
            let is_confined = layout.drive_class(profile).is_some() && !layout.lacks_drives(profile);
            let is_own = |drive: DriveId| !is_confined || layout.belongs(profile, drive);
            let wanted = layout.scheme(profile);
            let attainable = layout.shape(layout.expected_drives_of(profile)).fit_or_lower(wanted);
            let scheme = Scheme { domain: attainable.map_or(FailureDomain::Drive, |it| it.domain), ..wanted };
            let own = layout.shape(usable.iter().copied().filter(|&drive| is_own(drive)));
            let with_room = layout.shape(spreader.drives_with_room(profile, 1));
            let found = ProfileDrives {
                scheme,
                is_confined,
                usable: own.drives(),
                on_usable: own.fit(scheme).map(|it| it.geometry),
                on_drives_with_room: with_room.fit(scheme).map(|it| it.geometry),
                activated: changed(&|drive, row| row.state == DriveState::Active && is_own(drive)),
            };
            profiles.insert(profile, found);
        }
        Self {
            usable,
            detached: BTreeSet::new(),
            lendable: BTreeMap::new(),
            is_space_short: false,
            activated: changed(&|_, row| row.state == DriveState::Active),
            deactivated: changed(&|_, row| row.state != DriveState::Active),
            profiles,
            spreader,
            now,
            critical_delay: config.critical_reshape_delay,
            normal_delay: config.reshape_delay,
        }
    }

    /// Adds the space of the usable drives. `is_space_short` ends the delay before narrow stripes are widened.
    pub fn with_space(self, drives: &[DriveHeadroom], is_space_short: bool) -> Self {
        let nearly_full = drives.iter().filter(|drive| drive.room_bytes == 0);
        let lendable = nearly_full.map(|drive| (drive.drive, drive.lendable_bytes())).collect();
        Self { lendable, is_space_short, ..self }
    }

    /// Adds the detached drives. Their chunks count as missing, but stay readable through open files until the node restarts.
    pub fn with_detached(self, detached: BTreeSet<DriveId>) -> Self {
        Self { detached, ..self }
    }

    pub fn has_detached(&self, row: &StripeRow) -> bool {
        row.positions.iter().any(|placed| self.detached.contains(&placed.drive))
    }

    pub fn spreader(&self) -> &Spreader {
        &self.spreader
    }

    /// A profile that was created during the scan is treated like STANDARD.
    fn drives_of(&self, row: &StripeRow) -> &ProfileDrives {
        self.profiles.get(&row.profile()).unwrap_or(&self.profiles[&ProfileId::STANDARD])
    }

    /// The geometry that a new stripe of the same profile would get. Nearly full drives are left out if the profile survives a
    /// node or a zone without them.
    fn new_geometry(&self, row: &StripeRow) -> Option<ReshapeTarget> {
        let ProfileDrives { scheme, on_usable, on_drives_with_room, .. } = *self.drives_of(row);
        match on_drives_with_room {
            Some(geometry) if scheme.domain > FailureDomain::Drive => {
                Some(ReshapeTarget::on_drives_with_room(Scheme { geometry, ..scheme }))
            }
            _ => on_usable.map(ReshapeTarget::on_all_drives),
        }
    }

    /// The geometry to which an intact stripe can be widened.
    fn widened(&self, row: &StripeRow) -> Option<ReshapeTarget> {
        let ProfileDrives { scheme, on_usable, .. } = *self.drives_of(row);
        let own = row.shape.geometry;
        let is_wider = |to: Geometry| to.k() > own.k() && to.tolerance() >= own.tolerance();
        let widest = on_usable.filter(|&to| is_wider(to))?;
        if scheme.domain == FailureDomain::Drive {
            return Some(ReshapeTarget::on_all_drives(widest));
        }
        // Count only the drives that can take the new chunks, so that the work never waits for a node that is full.
        let chunk_bytes = u64::from(row.shape.chunk_bytes);
        let lenders =
            self.lendable.iter().filter(|(drive, bytes)| **bytes >= chunk_bytes && may_borrow(row, widest, **drive));
        let drives = self.spreader.drives_with_room(row.profile(), 1).chain(lenders.map(|(drive, _)| *drive));
        let fitted = self.spreader.layout().shape(drives.collect::<BTreeSet<_>>()).fit(scheme)?;
        is_wider(fitted.geometry).then(|| ReshapeTarget::on_drives_with_room(fitted))
    }

    /// If a stripe is too wide for the drives of its class: a geometry that fits them and tolerates as many losses.
    fn narrowed_to_class(&self, row: &StripeRow) -> Option<ReshapeTarget> {
        let drives = self.drives_of(row);
        if !drives.is_confined || drives.usable >= row.positions.len() {
            return None;
        }
        self.new_geometry(row).filter(|to| to.geometry.tolerance() >= row.shape.geometry.tolerance())
    }

    /// The geometry for a stripe that lacks chunks. It may use the drives of any class, and exceeds the limit of its failure
    /// domain if too few domains are up. `None` if the drives are too few, or would become nearly full.
    fn for_degraded(&self, row: &StripeRow, is_urgent: bool) -> Option<ReshapeTarget> {
        let ProfileDrives { scheme, on_drives_with_room, .. } = *self.drives_of(row);
        let on_usable = self.spreader.layout().shape(self.usable.iter().copied()).fit_or_lower(scheme)?;
        let has_too_few_domains = self.drives_of(row).on_usable.is_none();
        if is_urgent || scheme.domain == FailureDomain::Drive || has_too_few_domains {
            return Some(ReshapeTarget::on_all_drives(on_usable.geometry));
        }
        Some(ReshapeTarget::on_drives_with_room(Scheme { geometry: on_drives_with_room?, ..scheme }))
    }

    /// Whether an intact stripe has full redundancy in a geometry other than its profile's.
    pub fn is_reshaped(&self, row: &StripeRow) -> bool {
        let geometry = row.shape.geometry;
        let profile_geometry = self.drives_of(row).scheme.geometry;
        geometry.k() != profile_geometry.k() && geometry.tolerance() >= profile_geometry.tolerance()
    }

    /// The geometry that a new stripe of the same profile would get, if it tolerates more losses than this stripe.
    fn with_more_parity(&self, row: &StripeRow) -> Option<ReshapeTarget> {
        self.new_geometry(row).filter(|to| to.geometry.tolerance() > row.shape.geometry.tolerance())
    }

    /// The drives that new chunks may go to.
    pub fn usable(&self) -> &BTreeSet<DriveId> {
        &self.usable
    }

    /// Whether a stripe survives its failure domain, and if not, what makes it do so. A stripe that lacks chunks, or has one on a
    /// draining drive, is examined only after the rebuild or the drain.
    pub fn exposure(&self, stripe: StripeId, row: &StripeRow, missing: &[u8]) -> Exposure {
        let layout = self.spreader.layout();
        if !missing.is_empty()
            || !self.spreader.is_exposed(row)
            || row.positions.iter().any(|placed| layout.is_draining(placed.drive))
        {
            return Exposure::None;
        }
        if self.spreader.required_moves(stripe, row).is_some() {
            return Exposure::Copy;
        }
        match self.spreader.narrowed(row) {
            Ok(scheme) if layout.is_domain_chosen(row.profile()) => Exposure::Reencode(scheme),
            Ok(_) => Exposure::NeedsConsent,
            Err(obstacle) => Exposure::Blocked(obstacle),
        }
    }

    /// Like [`Self::decide`], with the further reasons to re-encode an intact stripe. It `must_move` if it is outside its drive
    /// class during a rebalance.
    pub fn action(
        &self,
        row: &StripeRow,
        missing: &[u8],
        unreachable: &[u8],
        exposure: Exposure,
        must_move: bool,
    ) -> StripeAction {
        if !missing.is_empty() || !unreachable.is_empty() {
            return self.decide(row, missing, unreachable);
        }
        if let Some(to) = self.with_more_parity(row) {
            return StripeAction::Reshape(to);
        }
        if must_move && let Some(to) = self.narrowed_to_class(row) {
            return StripeAction::Reshape(to);
        }
        if let Some(scheme) = self.spreader.narrowed_for_drain(row) {
            return StripeAction::Reshape(ReshapeTarget::on_drives_with_room(scheme));
        }
        match exposure {
            // Widening only saves space, so it waits for the copies.
            Exposure::Copy => StripeAction::Keep,
            Exposure::Reencode(scheme) => {
                let layout = self.spreader.layout();
                let to = ReshapeTarget::on_drives_with_room(scheme);
                let with_lost_drives = layout.shape(layout.active_or_lost_drives());
                if !with_lost_drives.holds(Scheme { geometry: row.shape.geometry, ..scheme }) {
                    return StripeAction::Reshape(to);
                }
                // Copying may suffice once a failed drive is replaced, or a node that has returned has freed its obsolete chunks.
                let last_change = self.activated.first().max(self.deactivated.first()).copied();
                self.reshape_after(last_change, self.critical_delay, to, false)
            }
            Exposure::None | Exposure::NeedsConsent | Exposure::Blocked(_) => self.decide(row, missing, unreachable),
        }
    }

    /// Chooses the action for a stripe with the given missing and unreachable positions.
    pub fn decide(&self, row: &StripeRow, missing: &[u8], unreachable: &[u8]) -> StripeAction {
        let geometry = row.shape.geometry;
        let margin = geometry.margin(missing.iter().chain(unreachable).copied());
        let is_gone = |position: &u8| !self.detached.contains(&row.positions[usize::from(*position)].drive);
        if margin < 0 && !geometry.is_decodable(missing.iter().chain(unreachable).copied().filter(is_gone)) {
            return StripeAction::Keep;
        }
        if missing.is_empty() {
            if !unreachable.is_empty() {
                return StripeAction::Keep;
            }
            let Some(to) = self.widened(row) else { return StripeAction::Keep };
            let delay = if self.is_space_short { Duration::ZERO } else { self.normal_delay };
            return self.reshape_after(self.sufficient_since(row, to.geometry.positions()), delay, to, false);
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
        let standard = self.spreader.layout().standard;
        let is_urgent = margin < 0 || (self.detached.len() > standard.tolerance() && self.has_detached(row));
        let needs_drive = StripeAction::NeedsDrive { rebuild: free > 0 };
        let Some(to) = self.for_degraded(row, is_urgent) else { return needs_drive };
        if to.geometry.tolerance() > geometry.tolerance() {
            return StripeAction::Reshape(to);
        }
        // Never reduce the tolerance: another object that shares the data may require it.
        if to.geometry.tolerance() < geometry.tolerance() || to.geometry.positions() >= geometry.positions() {
            return needs_drive;
        }
        if is_urgent {
            return StripeAction::Reshape(to);
        }
        self.reshape_after(self.short_since(geometry.positions()), delay, to, free > 0)
    }

    fn reshape_after(
        &self,
        since: Option<WallTime>,
        delay: Duration,
        to: ReshapeTarget,
        rebuild: bool,
    ) -> StripeAction {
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
    fn sufficient_since(&self, row: &StripeRow, positions: usize) -> Option<WallTime> {
        let activated = &self.drives_of(row).activated;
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
    // A scheme for drives is not narrowed for the sake of a node or a zone.
    let scheme = exact.map_or(layout.scheme(profile), |geometry| Scheme { geometry, domain: FailureDomain::Drive });
    layout.without_if_safe(own, &absent, scheme).iter().eq(selected.iter())
}
