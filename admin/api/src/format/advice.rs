//! The commands and phrases that the status shares with other commands.

use std::collections::BTreeMap;

use crate::api::drive::{Drive, DriveState};
use crate::api::node::find_node;
use crate::api::quarantine::Quarantine;
use crate::api::status::ClusterStatus;
use crate::format::{bytes, counted, shell};

pub const ADD_DRIVE: &str = "`cairn drive add DIR` (DIR is an empty directory on a new disk)";

/// How a command names a drive: by its path, or by its id if the path needs quotes or another drive has it too.
pub fn drive_argument<'a>(status: &ClusterStatus, drive: &'a Drive) -> &'a str {
    let is_unique = status.drives.iter().filter(|other| other.label == drive.label).count() == 1;
    if is_unique && drive.path.starts_with('/') && shell::quote(&drive.label) == drive.label {
        &drive.label
    } else {
        &drive.id
    }
}

/// The option that sends a command to the node of a drive, so that it works on any machine.
fn node_option(status: &ClusterStatus, drive: &Drive) -> String {
    let Some(name) = drive.node_name() else { return String::new() };
    let is_unique = find_node(&status.nodes, name).is_ok_and(|node| node.id == drive.node);
    format!(" --node {}", if is_unique && shell::quote(name) == name { name } else { &drive.node })
}

/// Advice for moving a working drive's data to a new disk. `cairn drive add` may offer a wider geometry. The operator must
/// decline it, or too few drives would remain for the drain.
pub fn for_moving(status: &ClusterStatus, drive: &Drive) -> String {
    let (add, drive) = (add_command(status, drive), drive_argument(status, drive));
    format!("run {add}, keep the geometry, and run `cairn drive drain {drive}`")
}

/// The command that adds a new drive to the node of `drive`.
pub fn add_command(status: &ClusterStatus, drive: &Drive) -> String {
    format!("`cairn drive add DIR{}` (DIR is an empty directory on a new disk)", node_option(status, drive))
}

/// The command that adds a new drive to the node with the least free space.
pub fn add_to_fullest_node(status: &ClusterStatus) -> String {
    let free_on_its_node = |drive: &&Drive| {
        let of_node = status.drives.iter().filter(|other| other.node == drive.node);
        of_node.filter_map(|other| other.available_bytes).fold(0, u64::saturating_add)
    };
    let active = status.drives.iter().filter(|drive| drive.state == DriveState::Active);
    active.min_by_key(free_on_its_node).map_or(ADD_DRIVE.to_owned(), |drive| add_command(status, drive))
}

pub fn replace_command(status: &ClusterStatus, drive: &Drive) -> String {
    let (node, drive) = (node_option(status, drive), drive_argument(status, drive));
    format!("`cairn drive replace {drive} DIR{node}` (DIR is an empty directory on a new disk)")
}

/// The errors of a drive since they were last cleared, if it has had any.
pub fn error_summary(drive: &Drive) -> Option<String> {
    let counts = [
        (drive.damaged_chunks, "damaged chunk"),
        (drive.damaged_metadata, "damaged metadata record"),
        (drive.read_errors, "read error"),
        (drive.write_errors, "write error"),
    ];
    let counts: Vec<String> =
        counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, what)| counted(count, what)).collect();
    (!counts.is_empty()).then(|| format!("returned {}", counts.join(", ")))
}

/// What to do with a drive whose remaining chunks cannot be moved.
pub fn for_stranded(drive: &Drive) -> String {
    let Drive { label, id, .. } = drive;
    let situation = match drive.state {
        DriveState::Lost => {
            "may have the only intact copy of unreadable objects: if its disk can still be read, attach it, read-only if necessary, and restart its server. Otherwise delete"
        }
        _ => "has only parts of unreadable objects left, which cannot be moved. Try to download them. Then delete",
    };
    format!(
        "{label} {situation} those objects or upload them again, or remove the drive regardless with `cairn drive abandon {id}`."
    )
}

/// Where the nodes keep their metadata.
pub fn metadata_locations(status: &ClusterStatus) -> Vec<String> {
    let mut nodes_by_line: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for node in &status.nodes {
        if let Some(location) = &node.metadata {
            nodes_by_line.entry(location.summary()).or_default().push(node.name());
        }
    }
    let with_nodes = |(line, nodes): (String, Vec<&str>)| match status.nodes.len() {
        1 => line,
        all if all == nodes.len() => format!("every node: {line}"),
        _ => format!("{}: {line}", nodes.join(", ")),
    };
    nodes_by_line.into_iter().map(with_nodes).collect()
}

pub fn quarantine_summary(quarantine: &Quarantine) -> String {
    let (chunks, size) = (counted(quarantine.chunks, "chunk"), bytes(quarantine.bytes));
    let verb = if quarantine.chunks == 1 { "is" } else { "are" };
    format!("{chunks} ({size}) {verb} quarantined because the metadata may have been rolled back")
}
