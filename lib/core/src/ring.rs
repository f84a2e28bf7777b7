//! Placement of new data by consistent hashing.
//!
//! Each drive has a number of points on a ring, proportional to its weight. A stripe's id hashes to a starting point,
//! and the stripe takes drives in ring order from there. Adding or removing a drive therefore moves only that drive's
//! share.
//!
//! Positions are spread over zones first, then nodes, then drives. The limit per zone, and within it per node, is the
//! [smallest](Ring::limits) that lets all positions be placed and the largest domain be filled, which minimizes the effect of
//! losing either. The limits are nested, so taking the first drives that fit is a greedy choice over a matroid: it always succeeds,
//! and adding or removing one drive changes at most one drive of a stripe.
//!
//! ```text
//!        stripe
//!          v
//!  --b---a-+--c--c---a---b---d---c--     4 positions, 2 zones {a b} {c d}: c, a, b, d
//! ```
//!
//! For a local reconstruction code it also matters which position is on which of these drives: see [`Ring::arrange`].
//!
//! The ring chooses targets for new data and for rebalancing. The actual location of data is recorded in the stripe's
//! row.

use std::collections::BTreeMap;

use crate::domain::{ClusterShape, DomainSize, FailureDomain, Limits, Scheme, least_limit};
use crate::geometry::Geometry;
use crate::ids::{DriveId, NodeId, StripeId};
use crate::lock::RwLock;

/// The number of ring points of a drive of average weight. A drive's share of the data deviates from its weight by about
/// 1/sqrt(points), which is 3%. The points take 12 KiB of memory per drive.
const POINTS_PER_DRIVE: u64 = 1024;

/// The fast path of `place` visits at most this many ring points per position. That is far more than it needs if all drives are
/// usable, and far fewer than the ring has.
const STEPS_PER_POSITION: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RingDrive {
    pub drive: DriveId,
    pub node: NodeId,
    /// The failure domain above the node. Nodes without a configured zone share the empty zone.
    pub zone: String,
    /// The drive's relative share of the data. A drive of weight 0 receives none.
    pub weight: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{wanted} drives are required, but only {usable} are usable")]
pub struct TooFewDrives {
    pub wanted: usize,
    pub usable: usize,
}

/// The placement ring. It is immutable and rebuilt when the topology changes.
///
/// Shares follow the weights unless a drive's fair share approaches one position per stripe. Regardless of weight, a
/// drive holds at most one position of a stripe, and zones and nodes stay within their limits.
#[derive(Debug)]
pub struct Ring {
    /// Sorted by id.
    drives: Vec<Member>,
    node_zones: Vec<u32>,
    zones: usize,
    /// Points in ascending order; `owners` holds the drive index of each.
    points: Vec<u64>,
    owners: Vec<u32>,
    /// Caches the limits of each geometry when all drives are usable.
    limits: RwLock<BTreeMap<Geometry, Option<Limits>>>,
}

#[derive(Debug, Clone)]
struct Member {
    id: DriveId,
    node: u32,
    zone: u32,
    weight: u32,
}

impl Ring {
    /// Builds the ring. Drives may be in any order but must be distinct.
    pub fn new(drives: impl IntoIterator<Item = RingDrive>) -> Self {
        let mut listed: Vec<RingDrive> = drives.into_iter().filter(|drive| drive.weight > 0).collect();
        listed.sort_by_key(|drive| drive.drive);
        assert!(listed.windows(2).all(|pair| pair[0].drive != pair[1].drive), "drives are distinct");

        let mut zones: Vec<&str> = listed.iter().map(|drive| drive.zone.as_str()).collect();
        zones.sort_unstable();
        zones.dedup();
        let mut nodes: Vec<(&str, NodeId)> = listed.iter().map(|drive| (drive.zone.as_str(), drive.node)).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let number = |found: Result<usize, usize>| found.expect("collected from the same drives above") as u32;
        let node_zones = nodes.iter().map(|(zone, _)| number(zones.binary_search(zone))).collect();
        let members: Vec<Member> = listed
            .iter()
            .map(|drive| Member {
                id: drive.drive,
                node: number(nodes.binary_search(&(drive.zone.as_str(), drive.node))),
                zone: number(zones.binary_search(&drive.zone.as_str())),
                weight: drive.weight,
            })
            .collect();

        let total: u64 = listed.iter().map(|drive| u64::from(drive.weight)).sum();
        let budget = POINTS_PER_DRIVE * listed.len() as u64;
        let mut points = Vec::with_capacity(budget as usize + listed.len());
        for (owner, drive) in listed.iter().enumerate() {
            let share = u128::from(drive.weight) * u128::from(budget);
            let count = ((share + u128::from(total) / 2) / u128::from(total)).max(1) as usize;
            points.extend(points_of(drive.drive, count).into_iter().map(|point| (point, owner as u32)));
        }
        points.sort_unstable();
        let zones = zones.len();
        let (points, owners) = points.into_iter().unzip();
        Self { drives: members, node_zones, zones, points, owners, limits: RwLock::default() }
    }

    /// The number of usable drives.
    pub fn count(&self, usable: &dyn Fn(DriveId) -> bool) -> usize {
        self.drives.iter().filter(|drive| usable(drive.id)).count()
    }

    /// The usable drives, by node and zone.
    pub fn shape(&self, usable: &dyn Fn(DriveId) -> bool) -> ClusterShape {
        let mut node_drives = vec![0; self.node_zones.len()];
        for drive in self.drives.iter().filter(|drive| usable(drive.id)) {
            node_drives[drive.node as usize] += 1;
        }
        ClusterShape::new(self.node_zones.iter().zip(node_drives))
    }

    /// The most chunks that a new stripe has in any zone and on any node, if `usable` is the shape of the usable drives. `None` if
    /// those are too few.
    ///
    /// The sizes of the domains are those of the whole ring, so that the limits do not become smaller while a large node is down.
    pub fn limits(&self, usable: &ClusterShape, geometry: Geometry) -> Option<Limits> {
        let mut zones = vec![DomainSize::default(); self.zones];
        let mut nodes = vec![DomainSize::default(); self.node_zones.len()];
        for drive in &self.drives {
            for size in [&mut zones[drive.zone as usize], &mut nodes[drive.node as usize]] {
                size.drives += 1;
                size.weight += u64::from(drive.weight);
            }
        }
        usable.limits(geometry, Limits { zone: least_limit(&zones, geometry), node: least_limit(&nodes, geometry) })
    }

    /// Chooses a distinct drive for each position, within the [limits](Self::limits) of the usable drives. If they
    /// [hold](ClusterShape::holds) the geometry for a failure domain, the [arranged](Self::arrange) stripe survives that domain.
    pub fn place(
        &self,
        stripe: StripeId,
        geometry: Geometry,
        usable: &dyn Fn(DriveId) -> bool,
    ) -> Result<Vec<DriveId>, TooFewDrives> {
        // Fast path: try the limits per zone and node that were computed for all drives. The usable drives cannot allow tighter
        // limits, so a placement within these is optimal. This calls `usable` only for the drives that the walk visits.
        if let Some(limits) = self.limits_of_all(geometry) {
            let positions = geometry.positions();
            let walk = self.walk(stripe).take(positions * STEPS_PER_POSITION);
            if let Some(placed) = self.select(walk, positions, limits, |owner| usable(self.drives[owner].id)) {
                return Ok(placed);
            }
        }
        self.place_exhaustive(stripe, geometry, usable)
    }

    fn limits_of_all(&self, geometry: Geometry) -> Option<Limits> {
        if let Some(limits) = self.limits.read().get(&geometry) {
            return *limits;
        }
        let limits = self.limits(&self.shape(&|_| true), geometry);
        self.limits.write().insert(geometry, limits);
        limits
    }

    /// Slow path: checks every drive and computes the limits for the usable ones.
    fn place_exhaustive(
        &self,
        stripe: StripeId,
        geometry: Geometry,
        usable: &dyn Fn(DriveId) -> bool,
    ) -> Result<Vec<DriveId>, TooFewDrives> {
        // Call `usable` once for each drive, because its result may change.
        let free: Vec<bool> = self.drives.iter().map(|drive| usable(drive.id)).collect();
        let shape = self.shape(&|drive| self.index_of(drive).is_some_and(|index| free[index]));
        let wanted = geometry.positions();
        let limits = self.limits(&shape, geometry).ok_or(TooFewDrives { wanted, usable: shape.drives() })?;
        let placed = self.select(self.walk(stripe), wanted, limits, |owner| free[owner]);
        Ok(placed.expect("the limits were chosen so that every position finds a drive"))
    }

    /// Takes the first usable drives on the walk that stay within the limits, or returns `None` if there are too few.
    fn select(
        &self,
        mut walk: impl Iterator<Item = usize>,
        positions: usize,
        limits: Limits,
        free: impl Fn(usize) -> bool,
    ) -> Option<Vec<DriveId>> {
        let mut selected: Vec<&Member> = Vec::with_capacity(positions);
        while selected.len() < positions {
            let owner = walk.next()?;
            let drive = &self.drives[owner];
            let (mut in_zone, mut on_node, mut taken) = (0, 0, false);
            for other in &selected {
                in_zone += usize::from(other.zone == drive.zone);
                on_node += usize::from(other.node == drive.node);
                taken |= other.id == drive.id;
            }
            if !taken && in_zone < limits.zone && on_node < limits.node && free(owner) {
                selected.push(drive);
            }
        }
        Some(selected.into_iter().map(|drive| drive.id).collect())
    }

    /// Orders the result of [`Self::place`] by position, so that each zone and node holds chunks of as many local groups
    /// as possible. The loss of a domain is then decodable whenever it holds no more chunks than the stripe has parity.
    pub fn arrange(&self, geometry: Geometry, drives: Vec<DriveId>) -> Vec<DriveId> {
        if geometry.local_groups() == 0 {
            return drives;
        }
        let members: Vec<&Member> =
            drives.iter().map(|&drive| self.member(drive).expect("the ring chose it")).collect();
        // Group the drives by zone and node. Order the groups as the ring walk found them, which varies by stripe, so that no
        // zone or node always gets the parity.
        let mut sorted = members.clone();
        sorted.sort_by_cached_key(|drive| {
            let zone = members.iter().position(|other| other.zone == drive.zone);
            (zone, members.iter().position(|other| other.node == drive.node))
        });
        (0..sorted.len() as u8).map(|position| sorted[geometry.spread_rank(position)].id).collect()
    }

    /// Chooses a drive for `position` of a stripe whose other positions are on `taken`, preferring the zone and then the
    /// node whose loss would leave the largest margin. A node whose loss the stripe would not survive comes last, whatever its
    /// zone. Returns `None` if no other drive is usable.
    pub fn next(
        &self,
        stripe: StripeId,
        geometry: Geometry,
        position: u8,
        taken: &[(u8, DriveId)],
        usable: &dyn Fn(DriveId) -> bool,
    ) -> Option<DriveId> {
        let cost = |held: &[u8]| {
            // On a tie, prefer the zone or node that holds the fewest chunks of this position's local group, so that each group
            // stays spread out.
            let of_group = held.iter().filter(|&&other| geometry.group_of(other) == geometry.group_of(position));
            (-geometry.margin(held.iter().copied().chain([position])), held.len(), of_group.count())
        };
        let (mut zones, mut nodes) = (vec![cost(&[]); self.zones], vec![cost(&[]); self.node_zones.len()]);
        for (costs, domains) in [&mut zones, &mut nodes].into_iter().zip(self.by_domain(taken.iter().copied())) {
            domains.iter().for_each(|(&domain, held)| costs[domain as usize] = cost(held));
        }
        let cost_of = |drive: &Member| {
            let free = usable(drive.id) && taken.iter().all(|&(_, other)| other != drive.id);
            let of_zone = zones[drive.zone as usize];
            let of_node = nodes[drive.node as usize];
            let node_is_fatal = of_node.0 > 0;
            free.then_some((node_is_fatal, of_zone, of_node))
        };
        let costs: Vec<_> = self.drives.iter().map(cost_of).collect();
        let least = costs.iter().flatten().min().copied()?;
        self.walk(stripe).find(|&owner| costs[owner] == Some(least)).map(|owner| self.drives[owner].id)
    }

    /// Measures how badly a stripe is spread. For each zone, counts the chunks by which its loss would exceed what the stripe can
    /// decode, and likewise for each node. Returns the sums for zones and for nodes. `drives` is ordered by position.
    pub fn exposure(&self, geometry: Geometry, drives: &[DriveId]) -> [u32; 2] {
        let excess = |held: Vec<u8>| geometry.margin(held).min(0).unsigned_abs();
        self.by_domain((0..).zip(drives.iter().copied())).map(|domains| domains.into_values().map(excess).sum())
    }

    /// Whether the stripe stays within the scheme's limit in the failure domain of `drive`, if that receives `position`. The other
    /// positions are on `taken`.
    pub fn admits(&self, scheme: Scheme, position: u8, drive: DriveId, taken: &[(u8, DriveId)]) -> bool {
        let domain_of = |drive: DriveId| {
            let member = self.member(drive)?;
            match scheme.domain {
                FailureDomain::Drive => None,
                FailureDomain::Node => Some(member.node),
                FailureDomain::Zone => Some(member.zone),
            }
        };
        let Some(domain) = domain_of(drive) else { return true };
        let held = taken.iter().filter(|(_, other)| domain_of(*other) == Some(domain)).map(|(at, _)| *at);
        scheme.geometry.is_decodable(held.chain([position]))
    }

    /// The positions in each zone and on each node. Drives that are no longer on the ring do not count.
    fn by_domain(&self, placed: impl Iterator<Item = (u8, DriveId)>) -> [BTreeMap<u32, Vec<u8>>; 2] {
        let [mut zones, mut nodes]: [BTreeMap<u32, Vec<u8>>; 2] = Default::default();
        for (position, drive) in placed.filter_map(|(position, drive)| Some((position, self.member(drive)?))) {
            zones.entry(drive.zone).or_default().push(position);
            nodes.entry(drive.node).or_default().push(position);
        }
        [zones, nodes]
    }

    fn member(&self, drive: DriveId) -> Option<&Member> {
        self.index_of(drive).map(|index| &self.drives[index])
    }

    fn index_of(&self, drive: DriveId) -> Option<usize> {
        self.drives.binary_search_by_key(&drive, |member| member.id).ok()
    }

    /// The owners of all points in ring order, starting at the stripe's point.
    fn walk(&self, stripe: StripeId) -> impl Iterator<Item = usize> {
        let hash = blake3::derive_key("cairn 2026 placement ring stripe v1", &stripe.0.to_bytes());
        let [a, b, c, d, e, f, g, h, ..] = hash;
        let start = self.points.partition_point(|&point| point < u64::from_be_bytes([a, b, c, d, e, f, g, h]));
        let (before, after) = self.owners.split_at(start);
        after.iter().chain(before).map(|&owner| owner as usize)
    }
}

/// The first `count` points of a drive. They are a prefix of a fixed sequence, so a weight change preserves most
/// placements.
fn points_of(drive: DriveId, count: usize) -> Vec<u64> {
    let mut bytes = vec![0; count * 8];
    blake3::Hasher::new_derive_key("cairn 2026 placement ring drive v1")
        .update(&drive.to_bytes())
        .finalize_xof()
        .fill(&mut bytes);
    let (points, _) = bytes.as_chunks::<8>();
    points.iter().map(|point| u64::from_be_bytes(*point)).collect()
}

#[cfg(test)]
mod tests;
