//! What an operator can do about each problem in a status.

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::node::{Liveness, Node};
use cairn_admin_api::api::status::{ClusterStatus, ExcludedDrive};

/// The remedies, causes before consequences.
pub fn remedies(status: &ClusterStatus) -> Vec<String> {
    let mut remedies: Vec<String> = status.nodes.iter().filter(|node| !node.is_alive()).map(for_node).collect();
    // Drives of a node that is down need no remedy of their own.
    let is_on_live_node = |drive: &&Drive| status.nodes.iter().all(|node| node.id != drive.node || node.is_alive());
    let has_failed = |drive: &&Drive| {
        drive.state != DriveState::Lost
            && (drive.problem.is_some() || status.metadata.excluded_drives.contains_key(&drive.id))
    };
    let remedy = |drive: &Drive| for_drive(drive, status.metadata.excluded_drives.get(&drive.id));
    remedies.extend(status.drives.iter().filter(is_on_live_node).filter(has_failed).map(remedy));
    let (data, repair) = (&status.data, &status.repair);
    let mut add = |applies: bool, remedy: &str| remedies.extend(applies.then(|| remedy.to_owned()));
    add(
        data.stripes_lost + data.stripes_unreachable > 0,
        "`cairn unreadable` lists the objects that cannot be read. They become readable when their drives return; otherwise restore them from a backup.",
    );
    add(
        data.stripes_needing_a_drive + repair.waiting_for_a_drive > 0,
        "Repair has no drive to rebuild on: add one with `cairn drive add DIR`.",
    );
    add(repair.paused && !status.fully_redundant, "Repair is paused: run `cairn repair resume`.");
    if remedies.is_empty() && !status.fully_redundant {
        remedies.push(
            "Wait for repair to finish checking and rebuilding: `cairn repair status` shows its progress.".to_owned(),
        );
    }
    remedies
}

fn for_node(node: &Node) -> String {
    let name = node.name();
    if node.liveness == Liveness::NotReady {
        return format!(
            "Node {name} is starting or stopping. If that persists, read its log: it may be in a restart loop."
        );
    }
    format!(
        "Start node {name}, or check the network and firewall if it is running. If it is permanently lost, run `cairn node remove {name} --gone`."
    )
}

/// The remedy for a drive that has a problem, or that the operation log has excluded.
fn for_drive(drive: &Drive, excluded: Option<&ExcludedDrive>) -> String {
    let name = &drive.label;
    if (drive.problem.is_none() || drive.out_of_space) && excluded.is_none_or(|excluded| excluded.out_of_space) {
        return format!(
            "{name} ran out of space: free some on its filesystem (docs/operations/capacity.md), and restart its server if this persists."
        );
    }
    let replace = format!("mount a new disk and run `cairn drive replace {name} DIR` on its machine");
    match drive.available_bytes {
        None => format!(
            "{name} is missing: check that its disk is mounted (`findmnt`), and restart its server once it is. If the disk has failed, {replace}."
        ),
        Some(_) => format!(
            "Check the disk of {name} (`cairn drive identify {name}`, `dmesg`), and restart its server if the cause is gone. Otherwise {replace}."
        ),
    }
}
