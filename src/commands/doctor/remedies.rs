//! What an operator can do about each problem in a status.

use cairn_node::admin::status::probe::NOT_READY;
use cairn_node::admin::status::{Drive, Node, Status};

/// How the journal and the operating system describe a lack of space. A status carries the errors of drives only as text.
const NO_SPACE: [&str; 5] = ["disk full", "reserve are full", "no storage space", "No space left", "quota exceeded"];

/// The remedies, causes before consequences.
pub fn remedies(status: &Status) -> Vec<String> {
    let mut remedies: Vec<String> = status.nodes.iter().filter(|node| !node.is_alive()).map(for_node).collect();
    // The drives of a node that is down need nothing but their node.
    let is_on_live_node = |drive: &&Drive| status.nodes.iter().all(|node| node.id != drive.node || node.is_alive());
    let has_failed = |drive: &&Drive| {
        drive.state != "lost" && (drive.problem.is_some() || status.metadata.drives_left.contains_key(&drive.id))
    };
    let remedy = |drive: &Drive| for_drive(drive, status.metadata.drives_left.get(&drive.id));
    remedies.extend(status.drives.iter().filter(is_on_live_node).filter(has_failed).map(remedy));
    let (data, repair) = (&status.data, &status.repair);
    let mut add = |applies: bool, remedy: &str| remedies.extend(applies.then(|| remedy.to_owned()));
    add(
        data.stripes_lost + data.stripes_unreachable > 0,
        "`cairn unreadable` lists the objects that cannot be read. They are back when their drives are; otherwise restore them from a backup.",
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
    if node.standing == NOT_READY {
        return format!(
            "Node {name} is starting or stopping. If that persists, read its log: it may be in a restart loop."
        );
    }
    format!(
        "Start node {name}, or check the network and firewall if it is running. If it is gone for good, run `cairn node remove {name} --gone`."
    )
}

/// The remedy for a drive that has a problem, or that the log has left for the reason `left_by_log`.
fn for_drive(drive: &Drive, left_by_log: Option<&String>) -> String {
    let name = &drive.label;
    if drive.problem.iter().chain(left_by_log).all(|why| NO_SPACE.iter().any(|text| why.contains(text))) {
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
