//! Computes how many node and zone failures the stripes tolerate. A failed node loses all of its drives.

use std::collections::BTreeMap;

use cairn_core::{DriveId, Geometry, NodeId};
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::topology::{DriveRow, NodeRow};
use cairn_state_machine::{RowError, RowSource};

/// The failure domains of each drive, and the lowest tolerance seen so far.
#[derive(Debug, Default)]
pub struct FailureDomains {
    /// The node and zone number of each drive, indexed by drive number. The last slot is for unknown drives.
    places: Vec<[u32; 2]>,
    zoned: bool,
    nodes: Option<u8>,
    zones: Option<u8>,
}

impl FailureDomains {
    pub fn new(rows: &impl RowSource, drives: &BTreeMap<DriveId, DriveRow>) -> Result<Self, RowError> {
        let mut zones: BTreeMap<NodeId, String> = BTreeMap::new();
        NodeRow::scan(rows, &[Table::Node as u8], |node, row| {
            zones.insert(node, row.zone);
            core::ops::ControlFlow::Continue(())
        })?;
        let mut numbers: BTreeMap<&str, u32> = BTreeMap::new();
        for zone in zones.values() {
            let next = numbers.len() as u32;
            numbers.entry(zone).or_insert(next);
        }
        let place = |node: &NodeId| {
            let number = zones.range(..node).count() as u32;
            [number, zones.get(node).map_or(u32::MAX, |zone| numbers[zone.as_str()])]
        };
        let places = drives.values().map(|row| place(&row.node)).chain([[u32::MAX; 2]]).collect();
        Ok(Self { places, zoned: numbers.len() > 1, ..Self::default() })
    }

    /// Accounts for a stripe that has its positions on `drives`.
    pub fn add_stripe(&mut self, geometry: Geometry, drives: &[usize], is_unavailable: impl Fn(u8) -> bool) {
        for level in 0..=usize::from(self.zoned) {
            let domain =
                |(position, &drive): (u8, &usize)| (!is_unavailable(position)).then(|| self.places[drive][level]);
            let losses = geometry.domains_survived((0..).zip(drives).map(domain)) as u8;
            let least = if level == 0 { &mut self.nodes } else { &mut self.zones };
            *least = Some(least.map_or(losses, |least| least.min(losses)));
        }
    }

    /// The number of node failures that every stripe tolerates. `None` if there are no stripes.
    pub fn nodes(&self) -> Option<u8> {
        self.nodes
    }

    /// The number of zone failures that every stripe tolerates. `None` if there is only one zone.
    pub fn zones(&self) -> Option<u8> {
        self.zones
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{LogIndex, WallTime};
    use cairn_state_machine::MapRows;
    use cairn_state_machine::rows::topology::DriveState;

    use super::super::tests::stripe;
    use super::*;
    use crate::scan::drive_numbers::DriveNumbers;

    #[test]
    fn least_tolerant_stripe_determines_the_result() {
        let mut rows = MapRows::default();
        let mut drives = BTreeMap::new();
        for (node, zone) in [(1, "a"), (2, "a"), (3, "b"), (4, "b")] {
            let row =
                NodeRow { zone: zone.into(), joined: WallTime(0), voter: None, no_vote_since: None, address: None };
            rows.0.insert(NodeRow::key(&NodeId(node)), row.encode());
            for drive in [node, node + 10] {
                let (since, changed) = (LogIndex(1), WallTime(0));
                let row = DriveRow {
                    node: NodeId(node),
                    weight: 1,
                    state: DriveState::Active,
                    since,
                    changed,
                    label: String::new(),
                    class: None,
                };
                drives.insert(DriveId(drive), row);
            }
        }
        let mut domains = FailureDomains::new(&rows, &drives).unwrap();
        assert_eq!((domains.nodes(), domains.zones()), (None, None));
        let numbers = DriveNumbers::new(&drives);
        let on = |drives| numbers.of(&stripe(1, drives).1).collect::<Vec<_>>();
        let (geometry, spread) = (Geometry::standard_for(4), on([1, 2, 3, 4]));
        domains.add_stripe(geometry, &spread, |_| false);
        assert_eq!((domains.nodes(), domains.zones()), (Some(2), Some(1)));
        domains.add_stripe(geometry, &spread, |position| position == 0);
        assert_eq!((domains.nodes(), domains.zones()), (Some(1), Some(0)), "zone b can no longer fail");
        domains.add_stripe(geometry, &on([1, 11, 3, 13]), |_| false);
        assert_eq!((domains.nodes(), domains.zones()), (Some(1), Some(0)));
    }
}
