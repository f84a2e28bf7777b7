//! The part of the verdict about the metadata, which survives as long as a majority of the voters have a complete log.

use std::collections::{BTreeMap, BTreeSet};

use cairn_admin_api::api::node::Node;
use cairn_admin_api::api::verdict::SafetyLevel::{AtRisk, Degraded, Unprotected};
use cairn_admin_api::api::verdict::{FindingKind, SafetyMargin};
use cairn_admin_api::format::counted;
use cairn_core::DriveId;
use cairn_state_machine::rows::profile::ProfileId;

use super::{Findings, Observations, links, saturate};

/// How many more drive failures destroy the node's log, once `also_failed` have failed. 0 unless it is a working voter.
fn copies_left(seen: &Observations<'_>, node: &Node, also_failed: &BTreeSet<DriveId>) -> usize {
    if !node.is_voter || !node.is_alive() || node.storage_only || node.diverged.is_some() {
        return 0;
    }
    if links::is_cut_from_leader(seen, node) || seen.is_silent_voter(node) {
        return 0;
    }
    // A voter that is alive, but has sent no report, has at least one copy.
    let Some(report) = seen.reports.get(&node.id) else { return 1 };
    let Some(log) = &report.log else { return 0 };
    // A node cannot start with `copies` or more of its log's drives missing. So a failed drive counts as a lost copy, even after
    // its entries have been copied to other drives.
    let lacks_a_copy = log.copies > 1 && log.under_replicated_parts + log.runs_with_deleted_files > 0;
    let further = log.drives.difference(&log.failed).filter(|drive| also_failed.contains(drive)).count();
    // Count at least one copy of each run: the node can read its runs, even if only from a drive that the log no longer uses.
    let uncopied = log.run_copies.map_or(0, |copies| log.copies.saturating_sub(copies.max(1)));
    usize::from(log.copies).saturating_sub(log.failed.len().max(lacks_a_copy.into()).max(uncopied.into()) + further)
}

fn majority(seen: &Observations<'_>) -> usize {
    seen.status.metadata.voters / 2 + 1
}

/// How many more drive failures the metadata survives after those in `also_failed`, or -1. Assumes that they hit the voters with
/// the fewest copies.
pub(super) fn drives_survived(seen: &Observations<'_>, also_failed: &BTreeSet<DriveId>) -> i32 {
    let survived_without = |ignored: BTreeSet<&str>| {
        let nodes = seen.status.nodes.iter().filter(|node| !ignored.contains(node.id.as_str()));
        let mut copies: Vec<usize> = nodes.map(|node| copies_left(seen, node, also_failed)).collect();
        copies.sort_unstable();
        copies.iter().rev().skip(majority(seen) - 1).sum::<usize>() as i32 - 1
    };
    // A broken link between two followers does no harm until something else fails, so it can lower the result only to zero.
    survived_without(BTreeSet::new()).min(survived_without(links::unreliable_voters(seen)).max(0))
}

pub(super) fn margin(seen: &Observations<'_>) -> SafetyMargin {
    let mut by_zone = BTreeMap::<&str, usize>::new();
    let unreliable = links::unreliable_voters(seen);
    for node in &seen.status.nodes {
        let counts = copies_left(seen, node, &BTreeSet::new()) > 0 && !unreliable.contains(node.id.as_str());
        *by_zone.entry(&node.zone).or_default() += usize::from(counts);
    }
    let mut zones: Vec<usize> = by_zone.into_values().collect();
    zones.sort_unstable();
    let remaining_voters = |lost_zones: usize| zones.iter().rev().skip(lost_zones).sum::<usize>();
    let zones_survived = (1..zones.len()).take_while(|&lost| remaining_voters(lost) >= majority(seen)).count();
    SafetyMargin {
        drives: Some(drives_survived(seen, &BTreeSet::new())),
        nodes: Some(saturate(remaining_voters(0).saturating_sub(majority(seen)))),
        zones: (zones.len() > 1).then_some(saturate(zones_survived)),
    }
}

pub(super) fn check(seen: &Observations<'_>, findings: &mut Findings) {
    let mut of_logs = Findings::default();
    check_logs(seen, &mut of_logs);
    let has_log_failure = !of_logs.0.is_empty();
    findings.0.append(&mut of_logs.0);
    check_margin(seen, has_log_failure, findings);
}

/// Reports each log that is read-only, has lost a drive or lacks copies.
fn check_logs(seen: &Observations<'_>, findings: &mut Findings) {
    let nodes = &seen.status.nodes;
    let mut problems = Vec::new();
    if let Some(read_only) = &seen.read_only {
        match &seen.read_only_remedy {
            Some(remedy) => findings.add_with_remedy(FindingKind::ReadOnly, Degraded, read_only.to_string(), remedy),
            None => findings.add(FindingKind::MetadataDegraded, Degraded, read_only.to_string()),
        }
        // The log counts no copy on an unwritable drive, but nothing is wrong with those copies.
        if seen.has_only_unwritable_drives_failed() {
            return;
        }
    }
    for (node, log) in nodes.iter().filter_map(|node| Some((node, seen.reports.get(&node.id)?.log.as_ref()?))) {
        let owner = if nodes.len() > 1 { format!(" of node {}", node.name()) } else { String::new() };
        let unexplained = log.failed.iter().filter(|drive| !log.excluded.contains_key(drive));
        for drive in unexplained {
            let message = format!("the operation log{owner} has lost its copies on {drive}");
            findings.add_failure(FindingKind::MetadataDegraded, &drive.to_string(), message);
        }
        for (drive, reason) in &log.excluded {
            let message = format!("the operation log{owner} does not use {drive}: {reason}");
            let id = drive.to_string();
            let has_failed = seen.status.drives.iter().any(|drive| drive.id == id && drive.has_failed());
            if has_failed || seen.status.metadata.excluded_drives.contains_key(&id) {
                findings.add_failure(FindingKind::MetadataDegraded, &id, message);
            } else {
                // Give the remedy here. It cannot be derived from the status, which lists only the repair leader's excluded
                // drives.
                let remedy = format!("Check the disks{owner} and their free space, and then restart that node.");
                findings.add_with_remedy(FindingKind::MetadataDegraded, Degraded, message, remedy);
            }
        }
        if log.under_replicated_parts > 0 && log.copies == 1 {
            problems.push(format!("the operation log{owner} is damaged; do not kill the server until it is repaired"));
        } else if log.under_replicated_parts > 0 {
            problems
                .push(format!("the operation log{owner} has entries on fewer than {}", counted(log.copies, "drive")));
        }
        if log.runs_with_deleted_files > 0 {
            let runs = counted(log.runs_with_deleted_files, "metadata run");
            problems.push(format!("files of {runs}{owner} were deleted from a drive and are being restored"));
        } else if log.run_copies.is_some() {
            problems.push(format!("some metadata runs{owner} are on fewer than {}", counted(log.copies, "drive")));
        }
    }
    problems.into_iter().for_each(|problem| findings.add_effect(FindingKind::MetadataDegraded, Degraded, problem));
}

/// Reports metadata that survives fewer failures than the data.
fn check_margin(seen: &Observations<'_>, has_log_failure: bool, findings: &mut Findings) {
    let nodes = &seen.status.nodes;
    let voters = || nodes.iter().filter(|node| node.is_voter);
    let has_failure = has_log_failure
        || nodes.iter().any(|node| node.halted_at.is_some() || node.metadata_error.is_some())
        || voters().any(|node| copies_left(seen, node, &BTreeSet::new()) == 0);

    let survived = drives_survived(seen, &BTreeSet::new());
    let wanted = seen.profiles_in_use().into_iter().map(|profile| seen.tolerance(profile)).max().unwrap_or(0);
    let is_exact = voters().all(|node| !node.is_alive() || seen.reports.contains_key(&node.id));
    if has_failure && survived == 0 && seen.tolerance(ProfileId::STANDARD) > 0 {
        findings.add_effect(
            FindingKind::MetadataDegraded,
            AtRisk,
            "the metadata may not survive another failure".to_owned(),
        );
    } else if !has_failure && is_exact && survived < wanted && seen.plain_copies.is_none() {
        let message = match survived {
            0 if nodes.len() > 1 => "one drive failure can stop the metadata, although the data has parity".to_owned(),
            0 => "the metadata has no redundancy, although the data has parity".to_owned(),
            _ => format!(
                "the metadata survives the loss of {}, but the profiles provide for {wanted}",
                counted(survived, "drive")
            ),
        };
        let working = seen.status.drives.iter().filter(|drive| !super::is_unavailable(drive)).count();
        if nodes.len() == 1 && working as i32 > wanted {
            let remedy = "Wait for the metadata to be copied to more drives, which starts within seconds.";
            return findings.add_with_remedy(FindingKind::WeakMetadata, super::shortfall(survived), message, remedy);
        }
        let remedy = match nodes.len() {
            1 => "The metadata is copied to more drives as soon as they are added or replaced.",
            _ => {
                "Add drives to the voters with `cairn drive add DIR` (DIR is an empty directory on a new disk), or add nodes until there are three or five voters."
            }
        };
        findings.add_with_remedy(FindingKind::WeakMetadata, Unprotected, message, remedy);
    }
}
