//! The node and drive tables, and the report of a node without a quorum.

use std::process::ExitCode;

use cairn_admin_api::api::drive::{Drive, DriveCondition};
use cairn_admin_api::api::node::Node;
use cairn_admin_api::api::problem::ProblemKind;
use cairn_admin_api::api::quorum::NoQuorumReport;
use cairn_admin_api::client::ClientError;
use cairn_admin_api::format::advice::error_summary;
use cairn_admin_api::format::bytes;

use super::{Table, Text, exit_code, or_dash, print};

/// If `error` is a no-quorum report, prints it followed by `details`. Returns any other error.
pub fn print_no_quorum(
    json: bool,
    error: ClientError,
    details: fn(&NoQuorumReport) -> String,
) -> anyhow::Result<ExitCode> {
    let ClientError::NoQuorum(report) = error else { return Err(error.into()) };
    let mut text = Text::default();
    text.line(format!("NO QUORUM: {} [{}]", report.quorum.summary(), ProblemKind::NoQuorum.name()));
    text.list(&report.reasons);
    text.line("What to do:");
    text.list(&report.remedies);
    text.line(&report.stale);
    text.line("");
    text.append(&details(&report));
    print(json, &report, text.into())?;
    Ok(exit_code(false))
}

/// The node's Raft role, or `None` if it is not a member.
pub fn raft_role(node: &Node) -> Option<&'static str> {
    match (node.is_leader, node.is_voter) {
        (true, _) => Some("leader"),
        (false, true) => Some("voter"),
        (false, false) => node.member.map(|_| "learner"),
    }
}

pub fn node_table(nodes: &[Node]) -> String {
    let first = usize::from(nodes.iter().all(|node| node.name.is_none()));
    let mut table = Table::new(&["NAME", "ADDRESS", "STATE", "S3", "ZONE", "RAFT", "DRIVES", "ID"][first..]);
    for node in nodes {
        let cells: [&str; 8] = [
            &or_dash(node.name.as_ref()),
            &or_dash(node.address.as_ref()),
            &node.state(),
            &or_dash(node.s3.as_ref()),
            &node.zone,
            &or_dash(raft_role(node).or(node.storage_only.then_some("storage-only"))),
            &node.drives.to_string(),
            &node.id,
        ];
        table.row(&cells[first..]);
    }
    table.render()
}

pub fn drive_table(drives: &[Drive]) -> String {
    // In a cluster, show each drive's node, because different nodes may use the same path.
    let in_cluster = drives.iter().any(|drive| drive.address.is_some());
    let mut header = vec!["DRIVE", "ID", "STATE", "CHUNKS", "DATA", "GARBAGE", "FREE", "PROBLEM"];
    // Omit the error columns while all drives are healthy, to keep the table narrow.
    let has_errors =
        drives.iter().any(|drive| error_summary(drive).is_some() || drive.condition == Some(DriveCondition::Returning));
    if has_errors {
        header.splice(7..7, ["READ", "WRITE", "CHECKSUM", "CONDITION"]);
    }
    if in_cluster {
        header.insert(1, "NODE");
    }
    let has_classes = drives.iter().any(|drive| drive.class.is_some());
    if has_classes {
        header.insert(2 + usize::from(in_cluster), "CLASS");
    }
    let mut table = Table::new(&header);
    for drive in drives {
        let mut cells = vec![
            drive.path.clone(),
            drive.id.clone(),
            drive.state.to_string(),
            drive.chunks.to_string(),
            bytes(drive.bytes),
            bytes(drive.garbage_bytes),
            or_dash(drive.available_bytes.map(bytes)),
            drive.problem.clone().or_else(|| error_summary(drive)).unwrap_or_default(),
        ];
        if has_errors {
            let counts =
                [drive.read_errors, drive.write_errors, drive.checksum_errors()].map(|count| count.to_string());
            cells.splice(7..7, counts.into_iter().chain([or_dash(drive.condition)]));
        }
        if in_cluster {
            cells.insert(1, drive.node_name().unwrap_or(&drive.node).to_owned());
        }
        if has_classes {
            cells.insert(2 + usize::from(in_cluster), or_dash(drive.class.as_ref()));
        }
        table.row(&cells.iter().map(String::as_str).collect::<Vec<_>>());
    }
    let chunks_column = 3 + usize::from(in_cluster) + usize::from(has_classes);
    table.align_right(chunks_column..=chunks_column + if has_errors { 6 } else { 3 }).render()
}
