//! Summarizes the lowest margins of a set of stripes under given [`Conditions`], and derives a lower bound on the margins after
//! those conditions have changed. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_core::{DriveId, Geometry, StripeId};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::stripe::StripeRow;

use super::Conditions;

/// The margin of the stripes of each profile and geometry. Empty if there are no stripes.
pub type Margins = BTreeMap<(ProfileId, Geometry), Margin>;

/// How many more failures of each kind every stripe survives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Margin {
    /// Negative if a stripe may be unreadable already.
    pub drives: i32,
    /// Failures of physical disks. `disks`, `nodes` and `zones` are `None` if a drive has moved to another such failure domain
    /// since the stripes were counted.
    pub disks: Option<usize>,
    pub nodes: Option<usize>,
    /// Also `None` if there is only one zone.
    pub zones: Option<usize>,
}

#[derive(Debug, Clone)]
pub struct Summary {
    conditions: Arc<Conditions>,
    groups: BTreeMap<(ProfileId, Geometry), Group>,
}

#[derive(Debug, Clone)]
struct Group {
    least: Margin,
    /// The drives whose chunks were counted as intact.
    drives: BTreeSet<DriveId>,
    /// The most chunks that one stripe has on one node.
    node_chunks_max: usize,
}

impl Summary {
    pub fn new(conditions: Conditions) -> Self {
        Self { conditions: Arc::new(conditions), groups: BTreeMap::new() }
    }

    pub(super) fn conditions(&self) -> &Conditions {
        &self.conditions
    }

    pub fn add(&mut self, id: StripeId, row: &StripeRow) {
        let (conditions, geometry) = (&*self.conditions, row.shape.geometry);
        let missing = conditions.missing_positions(id, row);
        let intact = || (0..).zip(&row.positions).map(|(at, placed)| (!missing.contains(&at)).then_some(placed.drive));
        let nodes: Vec<_> = intact().map(|drive| Some(conditions.node(drive?))).collect();
        let margin = Margin {
            drives: geometry.margin(missing.iter().copied()),
            disks: Some(geometry.domains_survived(intact().map(|drive| Some(conditions.disk(drive?))))),
            nodes: Some(geometry.domains_survived(nodes.iter().copied())),
            zones: (!conditions.zones.is_empty())
                .then(|| geometry.domains_survived(intact().map(|drive| Some(conditions.zone(drive?))))),
        };
        let empty = Group { least: margin, drives: BTreeSet::new(), node_chunks_max: 0 };
        let group = self.groups.entry((row.profile(), geometry)).or_insert(empty);
        group.least = group.least.least(margin);
        group.drives.extend(intact().flatten());
        let chunks = nodes.iter().flatten().map(|node| nodes.iter().flatten().filter(|other| *other == node).count());
        group.node_chunks_max = chunks.fold(group.node_chunks_max, usize::max);
    }

    /// The margins under the conditions `now`. They are exact if `now` equals the summary's own conditions. Otherwise they are a
    /// lower bound, which assumes that all new failures have hit the weakest stripe.
    pub fn margins(&self, now: &Conditions) -> Margins {
        let before = self.conditions();
        let damaged = now.new_damage_max(before);
        let bound = |group: &Group| {
            let by_node = group.new_failures(before, now, Conditions::node);
            let lost_chunks = match &by_node {
                Some(nodes) => nodes.iter().map(|&drives| drives.min(group.node_chunks_max)).sum(),
                None => group.drives.iter().filter(|drive| now.has_failed(**drive)).count(),
            };
            let drives = group.least.drives - (lost_chunks + damaged) as i32;
            let less =
                |least: Option<usize>, hit: Option<Vec<usize>>| Some(least?.saturating_sub(hit?.len() + damaged));
            Margin {
                drives,
                disks: match now.disks.is_empty() {
                    true => Some(drives.max(0) as usize),
                    false => less(group.least.disks, group.new_failures(before, now, Conditions::disk)),
                },
                nodes: less(group.least.nodes, by_node),
                zones: less(group.least.zones, group.new_failures(before, now, Conditions::zone)),
            }
        };
        self.groups.iter().map(|(key, group)| (*key, bound(group))).collect()
    }
}

impl Group {
    /// The number of newly failed drives in each failure domain that has any. `None` if a drive has changed its domain.
    fn new_failures<'c, D: Ord>(
        &self,
        before: &'c Conditions,
        now: &'c Conditions,
        domain: fn(&'c Conditions, DriveId) -> D,
    ) -> Option<Vec<usize>> {
        let mut failures = BTreeMap::new();
        for &drive in &self.drives {
            if now.has_failed(drive) {
                *failures.entry(domain(before, drive)).or_default() += 1;
            } else if domain(before, drive) != domain(now, drive) {
                return None;
            }
        }
        Some(failures.into_values().collect())
    }
}

impl Margin {
    /// The minimum of each field. A field that is unknown in either margin stays unknown.
    #[must_use]
    pub fn least(self, other: Self) -> Self {
        Self {
            drives: self.drives.min(other.drives),
            disks: self.disks.min(other.disks),
            nodes: self.nodes.min(other.nodes),
            zones: self.zones.min(other.zones),
        }
    }
}
