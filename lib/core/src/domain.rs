//! Failure domains: which geometry a set of drives can hold, so that a stripe survives the loss of a node or a zone.
//!
//! A stripe survives the loss of a domain if no domain holds more of its chunks than it has parity chunks. The widest stripe that
//! fits is therefore the sum, over all domains, of the smaller of the parity and the domain's drives.
//!
//! ```text
//! drives on each node   6 6 6     6 6     4 4 2
//! 8+4 for nodes         8+4       4+4     6+4
//! ```
//!
//! [`ClusterShape::fit`] is the only function that makes this decision. The state machine calls it too, so its results for a given
//! state machine version must never change.

use core::fmt;
use core::str::FromStr;
use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::geometry::Geometry;

/// With fewer zones, the voters lose their quorum with one of them, so no profile is given the domain `Zone` unasked.
const ZONES_MIN: usize = 3;

/// The largest unit whose loss a stripe survives. A stripe that survives a zone also survives a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize, Deserialize)]
#[cbor(index_only)]
#[serde(rename_all = "snake_case")]
pub enum FailureDomain {
    #[default]
    #[n(0)]
    Drive,
    #[n(1)]
    Node,
    #[n(2)]
    Zone,
}

impl FailureDomain {
    /// This domain and the smaller ones, largest first.
    pub fn and_smaller(self) -> impl Iterator<Item = Self> {
        [Self::Zone, Self::Node, Self::Drive].into_iter().filter(move |domain| *domain <= self)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Drive => "drive",
            Self::Node => "node",
            Self::Zone => "zone",
        }
    }
}

impl fmt::Display for FailureDomain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for FailureDomain {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::Zone.and_smaller().find(|domain| domain.name() == text);
        found.ok_or_else(|| format!("{text:?} is not a failure domain: use drive, node or zone"))
    }
}

/// A geometry, and the failure domain whose loss its stripes survive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scheme {
    pub geometry: Geometry,
    pub domain: FailureDomain,
}

/// The most chunks of one stripe in any zone, and on any node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub zone: usize,
    pub node: usize,
}

/// How many nodes, and how many zones, a stripe can lose.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Survived {
    pub nodes: usize,
    pub zones: usize,
}

impl Survived {
    pub fn is_at_least(self, other: Self) -> bool {
        self.nodes >= other.nodes && self.zones >= other.zones
    }

    /// The least that a stripe with this failure domain survives.
    pub fn required_by(domain: FailureDomain) -> Self {
        Self { nodes: usize::from(domain >= FailureDomain::Node), zones: usize::from(domain == FailureDomain::Zone) }
    }
}

impl Limits {
    const ONE: Self = Self { zone: 1, node: 1 };

    /// What every stripe within these limits survives, if its chunks are [arranged](crate::Ring::arrange).
    pub fn survived(self, geometry: Geometry) -> Survived {
        // A local reconstruction code can lose as many chunks as it has parity, but only in one domain.
        let survived = |limit: usize| (geometry.tolerance() / limit).max(usize::from(limit <= geometry.parity()));
        Survived { nodes: survived(self.node), zones: survived(self.zone) }
    }
}

/// A set of drives, reduced to their number on each node of each zone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterShape {
    zones: Vec<Vec<usize>>,
}

impl ClusterShape {
    /// `nodes` yields the zone and the number of drives of each node. A node may have none.
    pub fn new<Z: Ord>(nodes: impl IntoIterator<Item = (Z, usize)>) -> Self {
        let mut zones = BTreeMap::<Z, Vec<usize>>::new();
        for (zone, drives) in nodes {
            zones.entry(zone).or_default().push(drives);
        }
        Self { zones: zones.into_values().collect() }
    }

    pub fn drives(&self) -> usize {
        self.zones.iter().flatten().sum()
    }

    /// The number of nodes, including those without drives.
    pub fn nodes(&self) -> usize {
        self.zones.iter().map(Vec::len).sum()
    }

    /// The number of zones, including those without drives.
    pub fn zones(&self) -> usize {
        self.zones.len()
    }

    /// The number of drives in each domain that has any.
    fn sizes(&self, domain: FailureDomain) -> Vec<usize> {
        let mut sizes: Vec<usize> = match domain {
            FailureDomain::Drive => vec![1; self.drives()],
            FailureDomain::Node => self.zones.iter().flatten().copied().collect(),
            FailureDomain::Zone => self.zones.iter().map(|nodes| nodes.iter().sum()).collect(),
        };
        sizes.retain(|&drives| drives > 0);
        sizes
    }

    /// The number of domains that have drives.
    pub fn domains(&self, domain: FailureDomain) -> usize {
        self.sizes(domain).len()
    }

    /// The most chunks of one stripe that fit within the limits.
    fn width(&self, limits: Limits) -> usize {
        let in_zone = |nodes: &Vec<usize>| nodes.iter().map(|&drives| drives.min(limits.node)).sum::<usize>();
        self.zones.iter().map(|nodes| in_zone(nodes).min(limits.zone)).sum()
    }

    /// Whether the drives hold a stripe of the scheme at its full width.
    pub fn holds(&self, Scheme { geometry, domain }: Scheme) -> bool {
        let parity = geometry.parity();
        let positions = geometry.positions();
        let limits = match domain {
            FailureDomain::Drive => Limits { zone: positions, node: positions },
            FailureDomain::Node => Limits { zone: positions, node: parity },
            FailureDomain::Zone => Limits { zone: parity, node: parity },
        };
        self.width(limits) >= positions
    }

    /// The widest scheme that the drives hold, with the failure domain and the tolerance of `wanted` (invariant 9).
    pub fn fit(&self, wanted: Scheme) -> Option<Scheme> {
        for positions in (1..=wanted.geometry.positions().min(self.drives())).rev() {
            let narrowed = Scheme { geometry: wanted.geometry.narrowed_to(positions)?, ..wanted };
            if self.holds(narrowed) {
                return Some(narrowed);
            }
        }
        None
    }

    /// Like [`Self::fit`], but falls back to a smaller failure domain if there are too few of the wanted kind.
    pub fn fit_or_lower(&self, wanted: Scheme) -> Option<Scheme> {
        wanted.domain.and_smaller().find_map(|domain| self.fit(Scheme { domain, ..wanted }))
    }

    /// The largest failure domain that `geometry` survives here without being narrowed for it.
    pub fn largest_domain(&self, geometry: Geometry) -> FailureDomain {
        // A lack of drives narrows the stripe in every domain.
        let geometry = geometry.narrowed_to(self.drives()).unwrap_or(geometry);
        let mut domains = self.largest_unasked().and_smaller();
        domains.find(|&domain| self.holds(Scheme { geometry, domain })).unwrap_or_default()
    }

    fn largest_unasked(&self) -> FailureDomain {
        if self.zones.len() >= ZONES_MIN { FailureDomain::Zone } else { FailureDomain::Node }
    }

    /// Whether enough drives remain for a stripe when any one of the scheme's failure domains is down.
    pub fn stays_writable(&self, Scheme { geometry, domain }: Scheme) -> bool {
        let largest = self.sizes(domain).into_iter().max().unwrap_or(0);
        geometry.narrowed_to(self.drives() - largest).is_some()
    }

    /// The scheme of a new installation with these drives.
    pub fn default_scheme(&self) -> Scheme {
        let widest = |domain: FailureDomain, must_stay_writable: bool| {
            let schemes = Geometry::STANDARD.into_iter().rev().map(|geometry| Scheme { geometry, domain });
            schemes.filter(|&scheme| self.holds(scheme)).find(|&it| !must_stay_writable || self.stays_writable(it))
        };
        widest(self.largest_unasked(), true)
            .or_else(|| widest(FailureDomain::Node, true))
            .or_else(|| widest(FailureDomain::Node, false))
            .unwrap_or(Scheme { geometry: Geometry::standard_for(self.drives()), domain: FailureDomain::Drive })
    }

    /// A scheme that survives a node, for a profile that has `geometry` and survives only drives. It keeps the geometry if it can.
    /// It keeps the parity too, because data that several objects share is never re-encoded with less.
    pub fn surviving_a_node(&self, geometry: Geometry) -> Option<Scheme> {
        let unchanged = Scheme { geometry, domain: self.largest_domain(geometry) };
        if unchanged.domain >= FailureDomain::Node {
            return Some(unchanged);
        }
        let default = self.default_scheme();
        if default.domain >= FailureDomain::Node && default.geometry.tolerance() >= geometry.tolerance() {
            return Some(default);
        }
        let narrowed = self.fit(Scheme { geometry, domain: FailureDomain::Node })?.geometry;
        Some(Scheme { geometry: narrowed, domain: self.largest_domain(narrowed) })
    }

    /// The smallest limits from `least` on, for zones and then for nodes, within which a stripe fits. A smaller limit for zones is
    /// never chosen if the stripe would then not survive a node. `None` if the drives are too few.
    pub(crate) fn limits(&self, geometry: Geometry, least: Limits) -> Option<Limits> {
        let positions = geometry.positions();
        let survives_node = self.holds(Scheme { geometry, domain: FailureDomain::Node });
        let node_max = if survives_node { geometry.parity() } else { positions };
        let zone = (least.zone..=positions).find(|&zone| self.width(Limits { zone, node: node_max }) >= positions)?;
        let node = (least.node.min(zone)..=node_max).find(|&node| self.width(Limits { zone, node }) >= positions)?;
        Some(Limits { zone, node })
    }

    /// What a stripe of this geometry survives if it is spread as widely as possible. `None` if the drives are too few.
    pub fn survived_at_best(&self, geometry: Geometry) -> Option<Survived> {
        Some(self.limits(geometry, Limits::ONE)?.survived(geometry))
    }
}

/// The drives of one node or zone.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DomainSize {
    pub drives: usize,
    pub weight: u64,
}

/// The smallest limit that lets the largest of the `domains` take its share of the data. It never exceeds the parity.
///
/// With one chunk on each of four nodes, a node that is four times as large as the others could use only a quarter of its space.
/// A limit is too small if it costs more than a tenth of the data that the largest limit would allow.
pub(crate) fn least_limit(domains: &[DomainSize], geometry: Geometry) -> usize {
    let Some(largest) = domains.iter().max_by_key(|domain| domain.weight) else { return 1 };
    let total: u64 = domains.iter().map(|domain| domain.weight).sum();
    let positions = geometry.positions();
    // The data that fits is bounded by all space, and by the space for the chunks that the largest domain may not take.
    let capacity = |limit: usize| {
        let by_others = (total - largest.weight) as f64 / (positions - limit) as f64;
        by_others.min(total as f64 / positions as f64)
    };
    let limit_max = geometry.parity().min(largest.drives).max(1);
    (1..limit_max).find(|&limit| capacity(limit) >= 0.9 * capacity(limit_max)).unwrap_or(limit_max)
}

#[cfg(test)]
mod tests {
    use FailureDomain::{Drive, Node, Zone};

    use super::*;

    fn nodes(drives: &[usize]) -> ClusterShape {
        ClusterShape::new(drives.iter().map(|&drives| ("", drives)))
    }

    fn scheme(geometry: &str, domain: FailureDomain) -> Scheme {
        Scheme { geometry: geometry.parse().unwrap(), domain }
    }

    #[test]
    fn one_node_gets_the_default_for_its_number_of_drives() {
        for drives in 0..20 {
            assert_eq!(
                nodes(&[drives]).default_scheme(),
                Scheme { geometry: Geometry::standard_for(drives), domain: Drive }
            );
        }
    }

    #[test]
    fn default_survives_a_node_even_if_writes_stop_without_one() {
        let shape = nodes(&[1, 1, 0]);
        assert_eq!(shape.default_scheme(), scheme("1+1", Node));
        assert!(!shape.stays_writable(scheme("1+1", Node)));
    }

    #[test]
    fn default_survives_a_zone_only_with_three_zones() {
        let zones = |names: &str| ClusterShape::new(names.chars().map(|zone| (zone, 2))).default_scheme();
        assert_eq!(zones("aabbcc"), scheme("8+4", Zone));
        assert_eq!(zones("aaaabc"), scheme("4+2", Zone));
        assert_eq!(zones("aaabbb"), scheme("8+4", Node));
    }

    #[test]
    fn largest_domain_needs_the_full_width() {
        let domain = |drives: &[usize], geometry: &str| nodes(drives).largest_domain(geometry.parse().unwrap());
        assert_eq!(domain(&[6, 6, 6], "8+4"), Node);
        assert_eq!(domain(&[6, 6, 6], "12+2"), Drive);
        assert_eq!(domain(&[6, 6, 6], "1+0"), Drive);
        assert_eq!(domain(&[4, 4, 2], "6+3"), Drive);
        assert_eq!(domain(&[1; 5], "4+2"), Node, "3+2 is written for lack of drives");
    }

    #[test]
    fn scheme_that_survives_a_node_keeps_the_parity() {
        let better = |drives: &[usize], geometry: &str| nodes(drives).surviving_a_node(geometry.parse().unwrap());
        assert_eq!(better(&[2, 2, 2], "2+2"), Some(scheme("2+2", Node)));
        assert_eq!(better(&[4, 4, 2], "10+2"), Some(scheme("4+2", Node)));
        assert_eq!(better(&[4, 4, 1, 1], "6+3"), Some(scheme("5+3", Node)));
        assert_eq!(better(&[6, 0, 0], "4+2"), None);
    }

    #[test]
    fn local_groups_shrink_before_the_code_becomes_reed_solomon() {
        let fitted = |drives: &[usize]| nodes(drives).fit(scheme("12+2+2", Node)).map(|it| it.geometry.to_string());
        assert_eq!(fitted(&[6; 4]).unwrap(), "12+2+2");
        assert_eq!(fitted(&[6; 3]).unwrap(), "8+2+2");
        assert_eq!(fitted(&[6, 3]).unwrap(), "3+3");
        assert_eq!(fitted(&[16]), None);
    }

    #[test]
    fn profile_for_zones_keeps_the_limit_for_nodes_in_one_zone() {
        assert_eq!(nodes(&[6, 6]).fit_or_lower(scheme("8+4", Zone)), Some(scheme("4+4", Node)));
    }

    #[test]
    fn balance_between_zones_never_costs_the_survival_of_a_node() {
        let shape = ClusterShape::new([("a", 6), ("b", 6), ("b", 6)]);
        assert_eq!(shape.limits("8+4".parse().unwrap(), Limits::ONE), Some(Limits { zone: 8, node: 4 }));
    }

    #[test]
    fn limit_is_raised_only_for_a_much_larger_domain() {
        let table: [(&str, &[usize], usize); 6] = [
            ("2+2", &[4, 1, 1, 1], 2),
            ("2+2", &[9, 8, 8, 8], 1),
            ("2+2", &[8, 8, 8, 8, 1], 1),
            ("2+1", &[4, 1, 1], 1),
            ("8+4", &[24, 2, 2, 2, 2, 2, 2], 4),
            ("8+4", &[12], 1),
        ];
        for (geometry, nodes, expected) in table {
            let sizes = Vec::from_iter(nodes.iter().map(|&drives| DomainSize { drives, weight: drives as u64 }));
            assert_eq!(least_limit(&sizes, geometry.parse().unwrap()), expected, "{geometry} on {nodes:?}");
        }
    }
}
