//! Plans the copies that spread a stripe over more nodes or zones (`docs/design/failure-domains.md`). Does no I/O.
//!
//! ```text
//! chunks of an 8+4 stripe on each node     6 6 0  ->  5 6 1  ->  4 6 2  ->  4 5 3  ->  4 4 4
//! ```
//!
//! A stripe is **exposed** if it does not survive the failure domain of its profile. That happens if it was written or rebuilt
//! while too few nodes or zones were up. A plan is made only if it reaches its goal, and no step of it lowers the number of nodes or
//! zones that the stripe survives, except that a stripe may give up a second node to survive a zone. Spreading therefore ends, and
//! can be interrupted after any step.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::domain::{Limits, Survived};
use cairn_core::lock::Mutex;
use cairn_core::{DriveId, Drives, FailureDomain, Geometry, Scheme, StripeId};
use cairn_placement::Layout;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::stripe::StripeRow;

use crate::plan::relocation::PositionMove;
use crate::throttle::headroom::{room_bytes, spare_bytes};

#[derive(Debug)]
pub struct Spreader {
    layout: Arc<Layout>,
    /// The active drives that are up.
    space: BTreeMap<DriveId, FreeSpace>,
    is_one_node: bool,
    is_node_down: bool,
    /// Caches the limits that a new stripe would get on the drives with room.
    tightest: Mutex<BTreeMap<(ProfileId, Geometry), Option<Limits>>>,
}

/// How many bytes repair may add to a drive.
#[derive(Debug, Clone, Copy, Default)]
pub struct FreeSpace {
    /// Until the drive is nearly full. This limits re-encoding, and moves that no failure domain requires.
    pub room_bytes: u64,
    /// Until only the clients' margin is left. This limits the copies that a failure domain requires, because they take only the
    /// space that the write would have taken with all nodes up.
    pub spare_bytes: u64,
}

/// What a plan makes a stripe survive.
#[derive(Debug, Clone, Copy)]
enum Goal {
    Required(FailureDomain),
    /// As much as a new stripe would.
    Optional(Survived),
}

impl Goal {
    fn survived(self) -> Survived {
        match self {
            Self::Required(domain) => Survived::required_by(domain),
            Self::Optional(survived) => survived,
        }
    }

    /// Whether a step may change what the stripe survives from `before` to `after`.
    fn allows(self, before: Survived, after: Survived) -> bool {
        match self {
            // The only zone with space for a chunk may have a single node, which then holds two.
            Self::Required(FailureDomain::Zone) => after.nodes >= before.nodes.min(1) && after.zones >= before.zones,
            Self::Required(_) | Self::Optional(_) => after.is_at_least(before),
        }
    }
}

/// Why an exposed stripe can be neither copied nor re-encoded now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// Copying may suffice when the node returns.
    NodeDown,
    /// The cluster has too few nodes or zones for the profile.
    TooFewDomains,
    Space,
}

impl Spreader {
    pub fn new(layout: Arc<Layout>, space: BTreeMap<DriveId, FreeSpace>) -> Self {
        let is_one_node = layout.shape(layout.expected_drives(None)).domains(FailureDomain::Node) <= 1;
        let is_node_down = !layout.drives_of_absent_nodes(&space.keys().copied().collect()).is_empty();
        Self { layout, space, is_one_node, is_node_down, tightest: Mutex::default() }
    }

    /// Takes the free space from the last reports of the drives.
    pub fn measure(layout: Arc<Layout>, drives: &Drives) -> Self {
        let mut space = BTreeMap::new();
        for drive in layout.active_drives().iter() {
            let Ok(store) = drives.get(drive) else { continue };
            let health = store.health();
            match &health.writable {
                Ok(()) if health.total_bytes > 0 => space
                    .insert(drive, FreeSpace { room_bytes: room_bytes(&health), spare_bytes: spare_bytes(&health) }),
                Err(fault) if fault.is_full() => space.insert(drive, FreeSpace::default()),
                _ => None,
            };
        }
        Self::new(layout, space)
    }

    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The drives that may receive chunks of a profile, and have at least this much room.
    pub fn drives_with_room(&self, profile: ProfileId, bytes: u64) -> impl Iterator<Item = DriveId> {
        self.space
            .keys()
            .copied()
            .filter(move |&drive| self.space_for(profile, drive).is_some_and(|it| it.room_bytes >= bytes))
    }

    /// Whether the drive had any room when it was measured.
    pub(crate) fn had_room(&self, drive: DriveId) -> bool {
        self.space.get(&drive).is_some_and(|space| space.room_bytes > 0)
    }

    /// `None` if the drive may not receive chunks of the profile.
    fn space_for(&self, profile: ProfileId, drive: DriveId) -> Option<FreeSpace> {
        let is_in_class = self.layout.lacks_drives(profile) || self.layout.belongs(profile, drive);
        if is_in_class { self.space.get(&drive).copied() } else { None }
    }

    fn has_room(&self, row: &StripeRow, drive: DriveId) -> bool {
        self.space_for(row.profile(), drive).is_some_and(|it| it.room_bytes >= row.shape.chunk_bytes.into())
    }

    fn has_spare(&self, row: &StripeRow, drive: DriveId) -> bool {
        self.space_for(row.profile(), drive).is_some_and(|it| it.spare_bytes >= row.shape.chunk_bytes.into())
    }

    fn survived(&self, geometry: Geometry, drives: &[DriveId]) -> Survived {
        let locations: Vec<_> = drives.iter().map(|&drive| self.layout.location(drive)).collect();
        Survived {
            nodes: geometry.domains_survived(locations.iter().map(|location| location.map(|(node, _)| node))),
            zones: geometry.domains_survived(locations.iter().map(|location| location.map(|(_, zone)| zone))),
        }
    }

    /// The failure domains that the stripe should survive and does not, largest first.
    fn exposed_to(&self, row: &StripeRow) -> Vec<FailureDomain> {
        let domain = self.layout.scheme(row.profile()).domain;
        if domain == FailureDomain::Drive {
            return Vec::new();
        }
        let survived = self.survived(row.shape.geometry, &drives_of(row));
        domain.and_smaller().filter(|&domain| !survived.is_at_least(Survived::required_by(domain))).collect()
    }

    pub fn is_exposed(&self, row: &StripeRow) -> bool {
        !self.exposed_to(row).is_empty()
    }

    /// The size of the chunks of an exposed stripe that are too many.
    pub fn excess_bytes(&self, row: &StripeRow) -> u64 {
        let [in_zones, on_nodes] = self.layout.ring().exposure(row.shape.geometry, &drives_of(row));
        let is_for_zones = self.layout.scheme(row.profile()).domain == FailureDomain::Zone;
        u64::from(if is_for_zones { in_zones } else { on_nodes }) * u64::from(row.shape.chunk_bytes)
    }

    /// The copies after which an exposed stripe survives its failure domain or, if that is a zone and impossible, at least a node.
    pub fn required_moves(&self, stripe: StripeId, row: &StripeRow) -> Option<Vec<PositionMove>> {
        let parity = row.shape.geometry.parity();
        let positions = row.shape.geometry.positions();
        self.exposed_to(row).into_iter().find_map(|domain| {
            let zone = if domain == FailureDomain::Zone { parity } else { positions };
            let limits = Limits { zone, node: parity };
            self.moves(stripe, row, limits, Goal::Required(domain), &|drive| self.has_spare(row, drive))
        })
    }

    /// The copies after which a stripe survives as many nodes and zones as a new one of its geometry would.
    pub fn optional_moves(&self, stripe: StripeId, row: &StripeRow) -> Option<Vec<PositionMove>> {
        if self.is_one_node {
            return None;
        }
        let profile = row.profile();
        let geometry = row.shape.geometry;
        let tightest = || self.layout.limits(profile, &self.layout.shape(self.drives_with_room(profile, 1)), geometry);
        let limits = (*self.tightest.lock().entry((profile, geometry)).or_insert_with(tightest))?;
        let goal = Goal::Optional(limits.survived(geometry));
        let moves = self.moves(stripe, row, limits, goal, &|drive| self.has_room(row, drive));
        moves.filter(|moves| !moves.is_empty())
    }

    /// Moves chunks out of the domains that exceed the `limits`, until the stripe survives the `goal`.
    fn moves(
        &self,
        stripe: StripeId,
        row: &StripeRow,
        limits: Limits,
        goal: Goal,
        has_space: &dyn Fn(DriveId) -> bool,
    ) -> Option<Vec<PositionMove>> {
        let geometry = row.shape.geometry;
        let mut drives = drives_of(row);
        let mut moves: Vec<PositionMove> = Vec::new();
        while !self.survived(geometry, &drives).is_at_least(goal.survived()) {
            let unmoved = (0..drives.len() as u8).filter(|&position| moves.iter().all(|it| it.position != position));
            let mut steps = unmoved.filter_map(|position| {
                let to = self.target(stripe, row, &drives, position, limits, has_space)?;
                let mut after = drives.clone();
                after[usize::from(position)] = to;
                let is_safe = goal.allows(self.survived(geometry, &drives), self.survived(geometry, &after));
                is_safe.then_some((PositionMove { position, to: Some(to) }, after))
            });
            // With local groups, it matters which of a domain's chunks leaves.
            let (step, after) = match geometry.local_groups() {
                0 => steps.next()?,
                _ => steps.min_by_key(|(_, after)| self.layout.ring().exposure(geometry, after))?,
            };
            moves.push(step);
            drives = after;
        }
        Some(moves)
    }

    /// A drive within the `limits` for the chunk at `position`. `None` if there is none, or if its own drive is within them.
    fn target(
        &self,
        stripe: StripeId,
        row: &StripeRow,
        drives: &[DriveId],
        position: u8,
        limits: Limits,
        has_space: &dyn Fn(DriveId) -> bool,
    ) -> Option<DriveId> {
        let geometry = row.shape.geometry;
        let others: Vec<(u8, DriveId)> = (0..).zip(drives.iter().copied()).filter(|(at, _)| *at != position).collect();
        let located: Vec<_> =
            others.iter().filter_map(|&(at, drive)| Some((at, self.layout.location(drive)?))).collect();
        let fits = |mut held: Vec<u8>, limit: usize| {
            held.push(position);
            held.len() <= limit && (limit > geometry.parity() || geometry.is_decodable(held))
        };
        let is_within = |drive: DriveId| {
            let Some((node, zone)) = self.layout.location(drive) else { return false };
            let on_node = located.iter().filter(|(_, other)| other.0 == node).map(|(at, _)| *at).collect();
            let in_zone = located.iter().filter(|(_, other)| other.1 == zone).map(|(at, _)| *at).collect();
            fits(on_node, limits.node) && fits(in_zone, limits.zone)
        };
        if is_within(drives[usize::from(position)]) {
            return None;
        }
        let is_eligible = |drive| has_space(drive) && is_within(drive);
        self.layout.ring().next(stripe, geometry, position, &others, &is_eligible)
    }

    /// The scheme in which to re-encode an exposed stripe that has no [`Self::required_moves`].
    pub fn narrowed(&self, row: &StripeRow) -> Result<Scheme, Obstacle> {
        self.fit_on_drives_with_room(row, &self.exposed_to(row))
    }

    /// If a stripe has a chunk on a draining drive, and would exceed its limit on the remaining drives that have space: the
    /// scheme in which to re-encode it.
    pub fn narrowed_for_drain(&self, row: &StripeRow) -> Option<Scheme> {
        let domain = self.layout.scheme(row.profile()).domain;
        if domain == FailureDomain::Drive || !row.positions.iter().any(|placed| self.layout.is_draining(placed.drive)) {
            return None;
        }
        let mut remaining = self.layout.expected_drives_of(row.profile());
        // A drive that does not respond counts, because the drain can wait for it.
        remaining.retain(|&drive| {
            let is_full = self.space.contains_key(&drive) && !self.has_spare(row, drive);
            !is_full || row.positions.iter().any(|placed| placed.drive == drive)
        });
        if self.layout.shape(remaining).holds(Scheme { geometry: row.shape.geometry, domain }) {
            return None;
        }
        self.fit_on_drives_with_room(row, &[domain]).ok()
    }

    /// Fits the stripe for the first of the `domains` that allows it.
    fn fit_on_drives_with_room(&self, row: &StripeRow, domains: &[FailureDomain]) -> Result<Scheme, Obstacle> {
        if self.is_node_down {
            return Err(Obstacle::NodeDown);
        }
        // Never reduce the tolerance: another object that shares the data may require it.
        let own = row.shape.geometry;
        let of_profile = self.layout.geometry(row.profile());
        let geometry = if of_profile.tolerance() >= own.tolerance() { of_profile } else { own };
        let fit = |room_min: u64| {
            let shape = self.layout.shape(self.drives_with_room(row.profile(), room_min));
            domains.iter().find_map(|&domain| shape.fit(Scheme { geometry, domain }))
        };
        match fit(1) {
            Some(scheme) => Ok(scheme),
            None if fit(0).is_some() => Err(Obstacle::Space),
            None => Err(Obstacle::TooFewDomains),
        }
    }
}

fn drives_of(row: &StripeRow) -> Vec<DriveId> {
    row.positions.iter().map(|placed| placed.drive).collect()
}

/// Whether the move of a chunk to the drive `to` keeps the limit of the stripe's failure domain, or at least exceeds it no further.
pub fn keeps_limit(layout: &Layout, row: &StripeRow, position: u8, to: DriveId) -> bool {
    let others: Vec<(u8, DriveId)> = (0..).zip(drives_of(row)).filter(|(at, _)| *at != position).collect();
    let source = layout.location(row.positions[usize::from(position)].drive);
    let target = layout.location(to);
    layout.scheme(row.profile()).domain.and_smaller().all(|domain| {
        let stays_in_domain = source.zip(target).is_some_and(|(source, target)| match domain {
            FailureDomain::Zone => source.1 == target.1,
            FailureDomain::Node | FailureDomain::Drive => source.0 == target.0,
        });
        stays_in_domain || layout.ring().admits(Scheme { geometry: row.shape.geometry, domain }, position, to, &others)
    })
}
