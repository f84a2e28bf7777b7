//! Derives warnings from the cluster status, and advice on what an operator can do about each problem.

use std::collections::BTreeMap;

use cairn_core::chunk_store::REPLACED_MARKER;
use cairn_core::fault::FaultKind;

use crate::api::drive::{Drive, DriveState};
use crate::api::metadata::MetadataLocation;
use crate::api::node::{Liveness, Node};
use crate::api::quarantine::Quarantine;
use crate::api::standby::StandbyRole;
use crate::api::status::{ClusterStatus, ExcludedDrive};
use crate::api::verdict::{FindingKind, SafetyLevel};
use crate::format::{bytes, counted};

pub const ADD_DRIVE: &str = "`cairn drive add DIR` (DIR is an empty directory on a new disk)";

pub const RESUME_REPAIR: &str = "Repair is paused: run `cairn repair resume`.";

const READ_FAILED_DISK: &str = "The disk of a failed drive may have the missing data. If it can still be read, mount it at the same \
    path, read-only if necessary, and restart its server.";

/// What an operator should do about the problems in `status`. Remedies for causes come before those for their consequences.
pub fn remedies(status: &ClusterStatus) -> Vec<String> {
    let verdict = status.verdict();
    let finding = |kind: FindingKind| verdict.findings.iter().find(|it| it.kind == kind);
    // If running nodes cannot reach each other, healthy nodes and drives look failed. In that case, give remedies only for those
    // that are the subject of a finding.
    let is_at_fault = |id: &String| {
        finding(FindingKind::BrokenLink).is_none() || verdict.findings.iter().any(|it| it.subject.as_ref() == Some(id))
    };
    let mut remedies: Vec<String> = status
        .nodes
        .iter()
        .filter(|node| !node.is_alive() && node.diverged.is_none() && node.halted_at.is_none())
        .filter(|node| is_at_fault(&node.id))
        .map(|node| for_node(status, node))
        .collect();
    // A read-only server would refuse the commands in all other remedies, so give only the one that makes it writable.
    if let Some(remedy) = finding(FindingKind::ReadOnly).and_then(|it| it.remedy.clone()) {
        return vec![remedy];
    }
    // This comes first, because the remedies that follow give the data up.
    remedies.extend(may_have_unread_data(status).then(|| READ_FAILED_DISK.to_owned()));
    remedies.extend(verdict.findings.iter().filter(|it| !it.level.is_healthy()).filter_map(|it| it.remedy.clone()));
    remedies.dedup();
    remedies.extend(
        status.drives.iter().filter(|it| is_at_fault(&it.id)).filter_map(|drive| for_failed_drive(status, drive)),
    );
    let offers_a_drive = finding(FindingKind::ReducedWrites).is_some()
        || status.drives.iter().any(|drive| drive.has_failed() && is_on_live_node(status, drive));
    let ClusterStatus { data, repair, .. } = status;
    let mut add = |applies: bool, remedy: &str| remedies.extend(applies.then(|| remedy.to_owned()));
    add(
        data.stripes_lost + data.stripes_unreachable > 0,
        "`cairn unreadable` lists the objects that cannot be read. If no missing drive can return and downloading them fails, upload them again from a replica or another copy, or delete them.",
    );
    add(
        data.stripes_lost > 0 && status.standby.as_ref().is_some_and(|site| site.role == StandbyRole::Standby),
        "A standby does not fetch lost data again. Set up a new standby, or upload those objects again at the primary. With versioning, also save the listed versions, and delete them there. Then run `cairn bucket purge-history BUCKET KEY` here (BUCKET is one that `cairn bucket ls` shows, and KEY is the object's key), which discards all history of that key.",
    );
    add(
        data.stripes_needing_a_drive + repair.waiting_for_a_drive > 0 && !offers_a_drive,
        &format!("Repair has no drive to rebuild on: add one with {ADD_DRIVE}."),
    );
    add(repair.paused && !verdict.level.is_healthy(), RESUME_REPAIR);
    let is_idle = repair.chunks_planned + repair.stripes_planned == 0;
    let unrebuilt =
        status.drives.iter().find(|drive| drive.state == DriveState::Lost && drive.chunks > 0 && !drive.replaced);
    if let Some(lost) = unrebuilt.filter(|_| is_idle && data.stripes_to_reencode > 0) {
        let replace = match is_on_live_node(status, lost) {
            true => format!(", or replace the lost one with {}", replace_command(lost)),
            false => String::new(),
        };
        remedies.push(format!(
            "Too few drives remain to rebuild the widest stripes: add a drive with {ADD_DRIVE}{replace}. Otherwise they are re-encoded later."
        ));
    }
    remedies.extend(status.drives.iter().filter(|drive| drive.stranded).map(for_stranded));
    if remedies.is_empty() && !verdict.level.is_healthy() {
        remedies.push(
            "Wait for repair to finish checking and rebuilding: `cairn repair status` shows its progress.".to_owned(),
        );
    }
    remedies.extend(for_lapses(status));
    remedies
}

/// Whether data or metadata is lost while a running node has a failed drive, whose disk may still have it.
fn may_have_unread_data(status: &ClusterStatus) -> bool {
    let findings = status.verdict().findings;
    let has_lost_rows =
        findings.iter().any(|it| it.kind == FindingKind::MetadataDegraded && it.level == SafetyLevel::Lost);
    let may_have_it = |drive: &Drive| match drive.state {
        DriveState::Lost => has_lost_rows || (status.data.stripes_lost > 0 && drive.chunks > 0),
        // A standalone server with too many failed drives may refuse to start again, so it must not be told to restart.
        _ => drive.has_failed() && (has_lost_rows || (status.data.stripes_unreachable > 0 && drive.address.is_some())),
    };
    // A restart would close the files of a detached drive for good.
    status.drives.iter().any(|drive| may_have_it(drive) && is_on_live_node(status, drive))
        && status.drives.iter().all(|drive| drive.fault != Some(FaultKind::Detached))
}

/// The remedies for the protections that have lapsed.
pub fn for_lapses(status: &ClusterStatus) -> Vec<String> {
    let mut remedies: Vec<String> = status.verdict().lapses.into_iter().map(|lapse| lapse.remedy).collect();
    remedies.dedup();
    remedies
}

/// What to do with the lost drives of a standalone server that have been rebuilt.
pub fn for_lost_drives(drives: &[Drive]) -> impl Iterator<Item = String> {
    drives.iter().filter(|drive| drive.state == DriveState::Lost && drive.chunks == 0).map(|Drive { label, id, .. }| {
        format!(
            "{label} is lost, and no data depends on it: replace it with `cairn drive replace {id} DIR` (DIR is an empty directory on a new disk), or remove it with `cairn drive drain {id} --wait`"
        )
    })
}

fn for_node(status: &ClusterStatus, node: &Node) -> String {
    let name = node.name();
    if node.liveness == Liveness::NotReady {
        return format!(
            "Node {name} is starting or stopping. If that persists, read its log: it may be in a restart loop."
        );
    }
    // The command names the node by id, because its replacement may have the same address.
    let remove = format!("`cairn node rm {} --gone --wait`", node.id);
    if status.drives.iter().any(|drive| drive.node == node.id && drive.state != DriveState::Lost) {
        format!(
            "Start node {name}, or check the network and firewall if it is running. If it is permanently lost, run {remove}."
        )
    } else if status.data.stripes_lost > 0 && status.drives.iter().any(|it| it.node == node.id && it.chunks > 0) {
        format!(
            "Start node {name} if its drives still work, even if you have begun to remove it: they may have data that cannot \
             be rebuilt. If it is permanently lost, run {remove}."
        )
    } else {
        format!("Start node {name}, unless you have begun to remove it. To remove it, or to finish that, run {remove}.")
    }
}

fn is_on_live_node(status: &ClusterStatus, drive: &Drive) -> bool {
    status.nodes.iter().all(|node| node.id != drive.node || node.is_alive())
}

/// The option that sends a command to the node of a drive, so that it works on any machine.
fn node_option(drive: &Drive) -> String {
    drive.address.as_ref().map_or_else(String::new, |_| format!(" --node {}", drive.node))
}

/// Advice for moving a working drive's data to a new disk. `cairn drive add` may offer a wider geometry. The operator must
/// decline it, or too few drives would remain for the drain.
pub fn for_moving(drive: &Drive) -> String {
    format!("run {}, keep the geometry, and run `cairn drive drain {}`", add_command(drive), drive.id)
}

/// The command that adds a new drive to the node of `drive`.
fn add_command(drive: &Drive) -> String {
    format!("`cairn drive add DIR{}` (DIR is an empty directory on a new disk)", node_option(drive))
}

/// The command that replaces `drive`. It names the drive by id, because a path may need quotes or match several drives.
pub fn replace_command(drive: &Drive) -> String {
    format!("`cairn drive replace {} DIR{}` (DIR is an empty directory on a new disk)", drive.id, node_option(drive))
}

/// The remedy for a drive that has a problem or is excluded from the operation log. `None` if its node is down, because the
/// remedy for the node covers the drive.
fn for_failed_drive(status: &ClusterStatus, drive: &Drive) -> Option<String> {
    let excluded = status.metadata.excluded_drives.get(&drive.id);
    let has_failed = drive.state != DriveState::Lost && (drive.problem.is_some() || excluded.is_some());
    (has_failed && is_on_live_node(status, drive)).then(|| for_drive(status, drive, excluded))
}

fn for_drive(status: &ClusterStatus, drive: &Drive, excluded: Option<&ExcludedDrive>) -> String {
    let id = &drive.id;
    let name = &drive.label;
    if (drive.problem.is_none() || drive.out_of_space) && excluded.is_none_or(|excluded| excluded.out_of_space) {
        return format!(
            "{name} ran out of space: free some on its filesystem (docs/how-to/capacity.md), and restart its server if this persists."
        );
    }
    let replace = format!("run {}", replace_command(drive));
    let fault = drive.fault;
    let is_detached = fault == Some(FaultKind::Detached);
    let verdict = status.verdict();
    let is_tolerated = verdict.data.drives.min(verdict.metadata.drives) >= Some(0);
    let is_storage_only = status.nodes.iter().any(|node| node.id == drive.node && node.storage_only);
    // Runs are copied after the log has moved, and a damaged one is never copied.
    let is_moving = |node: &Node| node.id == drive.node && node.metadata.as_ref().is_some_and(|it| it.moving);
    let is_empty = drive.chunks == 0 && verdict.metadata.drives >= Some(0) && !status.nodes.iter().any(is_moving);
    match drive.available_bytes {
        _ if is_detached && is_tolerated => format!(
            "{name} is detached from its path. If it was only moved or unmounted, stop its server, put it back and start again. Otherwise {replace}."
        ),
        _ if is_detached => format!(
            "{name} is detached from its path, and may be needed. If it was deleted, a restart closes its files for good, so let repair copy from them first: run {}, and do not restart until `cairn status` exits with 0. If it was only moved or unmounted, stop its server, put it back and start again.",
            add_command(drive)
        ),
        None if fault == Some(FaultKind::OutdatedCopy) => format!(
            "{name} is a copy that may be outdated. Stop its server, put the original back if it still exists, remove the file {REPLACED_MARKER} from it, and start again."
        ),
        None if fault == Some(FaultKind::Damaged) => format!(
            "{name} is damaged. Replace the drive: {replace}. To reuse the disk, check that `cairn unreadable` lists no objects, then empty the directory and pass it as DIR."
        ),
        None if is_empty => format!(
            "{name} is missing, and has no data: check that its disk is mounted (`findmnt`), and restart its server once it is. If you have removed the disk, run `cairn drive drain {id} --wait`, or {replace}."
        ),
        None => format!(
            "{name} is missing: check that its disk is mounted (`findmnt`), and restart its server once it is. If the disk has failed, {replace}."
        ),
        Some(_) if is_empty && fault == Some(FaultKind::Failed) => {
            format!(
                "{name} has failed, and has no data left. Remove it with `cairn drive drain {id} --wait`, or {replace}. If the cause is gone, run `cairn drive clear {id}` instead."
            )
        }
        Some(_) if is_storage_only => format!(
            "Check the disk of {name} (`cairn drive identify {id}`, `dmesg`). Some data may need it, so keep it attached, {}. Only if it cannot be read, {replace}. If the cause is gone, run `cairn drive clear {id}` instead.",
            for_moving(drive)
        ),
        Some(_) if !is_tolerated || status.repair.hold_reason.is_some() || verdict.level == SafetyLevel::Lost => {
            format!(
                "Check the disk of {name} (`cairn drive identify {id}`, `dmesg`). Some data may need it, so keep it attached, and {replace}. If the cause is gone, run `cairn drive clear {id}` instead."
            )
        }
        Some(_) => format!(
            "Check the disk of {name} (`cairn drive identify {id}`, `dmesg`), and run `cairn drive clear {id}` if the cause is gone. Otherwise {replace}."
        ),
    }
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

/// One warning for each drive that has had errors, unless it has been replaced or has a problem with its own remedy.
pub fn damage_warnings(status: &ClusterStatus) -> impl Iterator<Item = String> {
    status.drives.iter().filter(|drive| !drive.replaced && !drive.stranded && !drive.has_failed()).filter_map(|drive| {
        // A storage-only node replaces only a drive that has failed.
        let is_storage_only = status.nodes.iter().any(|node| node.id == drive.node && node.storage_only);
        let replacement = if is_storage_only && drive.state != DriveState::Lost {
            for_moving(drive)
        } else {
            format!("run {}", replace_command(drive))
        };
        Some(format!(
            "{} {}: check the disk and consider replacing it. To do so, {replacement}. To keep it, run `cairn drive clear {}`",
            drive.label,
            error_summary(drive)?,
            drive.id
        ))
    })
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
    by_node(status, |location| Some(location.summary()))
}

/// How the nodes could place their metadata better.
pub fn metadata_advice(status: &ClusterStatus) -> Vec<String> {
    by_node(status, MetadataLocation::advice).into_iter().chain(quorum_advice(status)).collect()
}

/// Warns if the cluster can be stopped by drive failures that, according to the verdict, the metadata survives. The verdict only
/// requires that a complete log remains, but a voter stops once it has too few drives to write all copies of its log.
fn quorum_advice(status: &ClusterStatus) -> Option<String> {
    let failures_to_stop = |node: &Node| {
        let location = node.metadata.as_ref()?;
        let copies = usize::from(location.copies);
        Some(copies.min(location.log_paths.len().checked_sub(copies)? + 1))
    };
    let voters = status.nodes.iter().filter(|node| node.is_voter);
    let mut by_voter = voters.map(failures_to_stop).collect::<Option<Vec<usize>>>()?;
    by_voter.sort_unstable();
    let failures: usize = by_voter.iter().take(by_voter.len().div_ceil(2)).sum();
    let verdict = status.verdict();
    let survived = usize::try_from(verdict.metadata.drives?).ok()?;
    (status.nodes.len() > 1 && verdict.level.is_healthy() && (1..=survived).contains(&failures)).then(|| {
        format!(
            "the metadata survives the loss of {}, but losing {failures} at once can stop the cluster until a drive returns or you run `cairn recover`. More drives on each voter raise that number",
            counted(survived, "drive")
        )
    })
}

/// Applies `line` to each node. Returns each distinct result once, with the nodes that it applies to.
fn by_node(status: &ClusterStatus, line: impl Fn(&MetadataLocation) -> Option<String>) -> Vec<String> {
    let mut lines: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (line, node) in status.nodes.iter().filter_map(|node| Some((line(node.metadata.as_ref()?)?, node))) {
        lines.entry(line).or_default().push(node.name());
    }
    let with_nodes = |(line, nodes): (String, Vec<&str>)| match status.nodes.len() {
        1 => line,
        all if all == nodes.len() => format!("every node: {line}"),
        _ => format!("{}: {line}", nodes.join(", ")),
    };
    lines.into_iter().map(with_nodes).collect()
}

/// Warns about quarantined chunks, except during an unfinished recovery, whose own warning covers them.
pub fn quarantine_warning(status: &ClusterStatus) -> Option<String> {
    let quarantine = &status.quarantine;
    (quarantine.chunks > 0 && status.unfinished_recovery().is_none())
        .then(|| format!("{}; see `cairn repair quarantine ls`", quarantine_summary(quarantine)))
}

pub fn quarantine_summary(quarantine: &Quarantine) -> String {
    let (chunks, size) = (counted(quarantine.chunks, "chunk"), bytes(quarantine.bytes));
    let verb = if quarantine.chunks == 1 { "is" } else { "are" };
    format!("{chunks} ({size}) {verb} quarantined because the metadata may have been rolled back")
}
