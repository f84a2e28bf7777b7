//! Names of nodes and drives for operators: a node by its name or else its address, a drive by its path.
//!
//! A drive of a cluster is `NODE:PATH`, because machines tend to use the same paths. Every name that is printed is accepted as
//! an argument. Addresses and paths are stored in the metadata, so they are known while a node is down.

use std::collections::BTreeMap;
use std::path::Path;

use cairn_core::{DriveId, NodeId};
use cairn_repair::scan::drive_states;
use cairn_state_machine::rows::topology::{DriveRow, DriveState, NodeRow};
use cairn_state_machine::{Row, RowError, RowSource};

const ID_DIGITS: usize = 16;

#[derive(Debug, Clone, Default)]
pub struct Names {
    addresses: BTreeMap<NodeId, String>,
    names: BTreeMap<NodeId, String>,
    drives: BTreeMap<DriveId, DriveRow>,
}

/// An argument does not identify exactly one drive.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FindDriveError {
    #[error("no drive matches {0:?}: `cairn drive ls` lists them")]
    Unknown(String),
    #[error("{name:?} matches several drives; use the full name or the id of one: {}", matches.join(", "))]
    Ambiguous { name: String, matches: Vec<String> },
}

impl Names {
    pub fn read(rows: &impl RowSource) -> Result<Self, RowError> {
        let nodes = registered_nodes(rows)?;
        let names = nodes.iter().filter_map(|(node, row)| Some((*node, row.name.clone()?))).collect();
        let addresses = nodes.into_iter().filter_map(|(node, row)| Some((node, row.address?)));
        Ok(Self { addresses: addresses.collect(), names, drives: drive_states(rows)? })
    }

    pub fn address(&self, node: NodeId) -> Option<&str> {
        self.addresses.get(&node).map(String::as_str)
    }

    /// `None` for a standalone server.
    pub fn name(&self, node: NodeId) -> Option<&str> {
        self.names.get(&node).map(String::as_str).or(self.address(node))
    }

    pub fn node(&self, node: NodeId) -> String {
        self.name(node).map_or_else(|| node.to_string(), str::to_owned)
    }

    /// The path of a drive, prefixed in a cluster with the name of its node; the id if no path is known.
    pub fn drive(&self, drive: DriveId) -> String {
        let Some(row) = self.drives.get(&drive).filter(|row| !row.label.is_empty()) else { return drive.to_string() };
        self.name(row.node).map_or_else(|| row.label.clone(), |node| format!("{node}:{}", row.label))
    }

    /// Replaces the ids of known nodes and drives by their names. For messages from lower layers, which know only ids. Ids inside
    /// backticked commands are kept, because a name may need quotes or match several drives.
    pub fn replace_ids(&self, text: &str) -> String {
        let name = |word: &str| {
            let word = Some(word).filter(|word| word.len() == ID_DIGITS)?;
            let drive = word.parse().ok().filter(|drive| self.drives.contains_key(drive));
            drive.map(|drive| self.drive(drive)).or_else(|| self.name(word.parse().ok()?).map(str::to_owned))
        };
        let is_separator = |character: char| !character.is_ascii_alphanumeric();
        let mut is_command = false;
        let replace = |piece: &str| {
            let (word, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
            let name = name(word).filter(|_| !is_command);
            is_command ^= separator == "`";
            name.unwrap_or_else(|| word.to_owned()) + separator
        };
        text.split_inclusive(is_separator).map(replace).collect()
    }

    /// Finds a drive by its id, or by its path or the last components of it, optionally prefixed with `NODE:`. Removed drives
    /// never match; with `node`, only drives of that node do. A lost drive whose path a drive in service on the same node has taken
    /// matches only by id.
    pub fn find_drive(&self, name: &str, node: Option<NodeId>) -> Result<(DriveId, &DriveRow), FindDriveError> {
        let is_match = |drive: &DriveId, row: &DriveRow| {
            let on_node = [self.name(row.node), self.address(row.node)]
                .into_iter()
                .find_map(|node| name.strip_prefix(node?)?.strip_prefix(':'));
            let path = on_node.unwrap_or(name).trim_start_matches("./");
            let label = Path::new(&row.label);
            let is_named =
                label.ends_with(path) || crate::config::takeover::outer(label).is_some_and(|dir| dir.ends_with(path));
            drive.to_string() == name || (!path.is_empty() && is_named)
        };
        let is_candidate =
            |row: &DriveRow| row.state != DriveState::Removed && node.is_none_or(|node| node == row.node);
        let found: Vec<_> =
            self.drives.iter().filter(|(drive, row)| is_candidate(row) && is_match(drive, row)).collect();
        // Only a drive with the same node and path supersedes a lost drive. An operator who means the lost drive must not be
        // given an unrelated healthy drive.
        let is_superseded = |row: &DriveRow| {
            let is_successor = |other: &DriveRow| {
                other.state != DriveState::Lost && other.node == row.node && other.label == row.label
            };
            row.state == DriveState::Lost && found.iter().any(|(_, other)| is_successor(other))
        };
        let found: Vec<_> = found.iter().copied().filter(|(_, row)| !is_superseded(row)).collect();
        match found[..] {
            [] => Err(FindDriveError::Unknown(name.to_owned())),
            [(drive, row)] => Ok((*drive, row)),
            _ => Err(FindDriveError::Ambiguous {
                name: name.to_owned(),
                matches: found.iter().map(|(drive, _)| format!("{} ({drive})", self.drive(**drive))).collect(),
            }),
        }
    }
}

/// All nodes, with unique names. If several nodes share a name, as a pod and its replacement do, the beginning of each id is
/// appended. If all share one name, they are on one machine, and the name is dropped in favor of their addresses.
pub fn registered_nodes(rows: &impl RowSource) -> Result<Vec<(NodeId, NodeRow)>, RowError> {
    let mut nodes = NodeRow::all(rows)?;
    let mut counts = BTreeMap::<String, usize>::new();
    nodes.iter().filter_map(|(_, row)| row.name.clone()).for_each(|name| *counts.entry(name).or_default() += 1);
    for (id, row) in &mut nodes {
        if let Some(name) = row.name.take_if(|name| counts[name] > 1) {
            row.name = (counts.len() > 1).then(|| format!("{name}.{:.8}", id.to_string()));
        }
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use cairn_core::{LogIndex, WallTime};

    use super::*;

    fn names() -> Names {
        let row = |node, label: &str, state| DriveRow {
            node: NodeId(node),
            weight: 1,
            state,
            since: LogIndex(1),
            changed: WallTime(0),
            label: label.to_owned(),
            class: None,
        };
        Names {
            names: BTreeMap::new(),
            addresses: [(NodeId(11), "10.0.0.1:7000".to_owned()), (NodeId(12), "[::2]:7000".to_owned())].into(),
            drives: BTreeMap::from([
                (DriveId(1), row(11, "/m1/c", DriveState::Active)),
                (DriveId(2), row(11, "/m2/c", DriveState::Draining)),
                (DriveId(3), row(12, "/m1/c", DriveState::Active)),
                (DriveId(4), row(12, "/m2/c", DriveState::Removed)),
            ]),
        }
    }

    #[test]
    fn a_drive_is_found_by_its_printed_name_its_id_or_a_unique_path_suffix() {
        let names = names();
        let find = |name: &str| names.find_drive(name, None).map(|(drive, _)| drive);
        for drive in [1, 2, 3].map(DriveId) {
            assert_eq!((find(&names.drive(drive)), find(&drive.to_string())), (Ok(drive), Ok(drive)));
        }
        for name in ["/m2/c", "/m2/c/", "m2/c", "./m2/c", "10.0.0.1:7000:m2/c"] {
            assert_eq!(find(name), Ok(DriveId(2)), "{name}");
        }
        for name in ["", "2/c", "/c", "10.0.0.1:7000:", "[::2]:7000:/m2/c"] {
            assert_eq!(find(name), Err(FindDriveError::Unknown(name.to_owned())));
        }
        assert!(matches!(find("/m1/c"), Err(FindDriveError::Ambiguous { matches, .. }) if matches.len() == 2));
        assert_eq!(names.find_drive("c", Some(NodeId(12))).unwrap().0, DriveId(3));
    }

    #[test]
    fn a_reused_path_names_the_drive_in_service() {
        let mut names = names();
        let lost = DriveRow { state: DriveState::Lost, ..names.drives[&DriveId(2)].clone() };
        names.drives.insert(DriveId(5), lost.clone());
        assert_eq!(names.find_drive("m2/c", None).unwrap().0, DriveId(2));
        assert_eq!(names.find_drive(&DriveId(5).to_string(), None).unwrap().0, DriveId(5));
        names.drives.insert(DriveId(6), DriveRow { node: NodeId(12), ..lost });
        assert!(matches!(names.find_drive("m2/c", None), Err(FindDriveError::Ambiguous { .. })));
    }

    #[test]
    fn commands_keep_their_ids() {
        let command = format!("`cairn drive drain {}`", DriveId(3));
        assert_eq!(names().replace_ids(&format!("{command} on {}", NodeId(11))), format!("{command} on 10.0.0.1:7000"));
    }

    #[test]
    fn only_known_ids_are_replaced_in_messages() {
        let text = format!("node {}: drive {}, «{}»", NodeId(11), DriveId(3), NodeId(99));
        assert_eq!(names().replace_ids(&text), format!("node 10.0.0.1:7000: drive [::2]:7000:/m1/c, «{}»", NodeId(99)));
    }
}
