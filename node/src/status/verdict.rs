//! Decides whether the data is safe. [`assess`] is pure, and is the only code that does so (docs/adr/0103-one-verdict.md).

mod backup;
mod domains;
mod links;
mod metadata;
mod standalone;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::node::{DIVERGED_REMEDY, Node};
use cairn_admin_api::api::repair::RepairJobKind;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::SafetyLevel::{AtRisk, Degraded, Lost, MayBeUnreadable, Safe, Unknown, Unprotected};
use cairn_admin_api::api::verdict::{FindingKind, Lapse, SafetyFinding, SafetyLevel, SafetyMargin, Verdict};
use cairn_admin_api::format::advice::ADD_DRIVE;
use cairn_admin_api::format::{advice, counted, counted_phrase, safety};
use cairn_core::fault::FaultKind;
use cairn_core::{ClusterShape, DriveId, Geometry, Scheme};
use cairn_metadata::NoWriteQuorum;
use cairn_repair::margins::{Margin, Margins};
use cairn_state_machine::rows::profile::ProfileId;

use super::problems::owner;
use crate::config::host::MountReport;
use crate::drives::names::Names;
use crate::drives::report::StorageReport;
use crate::drives::witness::WitnessProblem;

const LOST_ROWS_REMEDY: &str = "Keep all drives attached. Do not delete or upload the affected objects, because that stops the server. If \
    a disk has failed or was replaced, it may have an intact copy (docs/how-to/disk-errors.md). If the error persists, \
    stop the server, and run `cairn recover --scan` with its drives and its --state.";

pub(super) struct Observations<'a> {
    /// The nodes and drives after all probes, and the counts of the last reconciliation scan.
    pub status: &'a ClusterStatus,
    /// How many further failures the stripes survive, given those in `status`. `None` if they have not been counted yet.
    pub margins: Option<Margins>,
    pub profiles: BTreeMap<ProfileId, ProfileFacts>,
    /// False until an upgrade from release 0.4.0 is finalized.
    pub stores_domains: bool,
    /// The buckets whose data is being moved to another profile.
    pub profile_changes: Vec<(String, ProfileId)>,
    /// The report of each node that responds, by node id.
    pub reports: BTreeMap<String, StorageReport>,
    /// The result of [`shared_disks`].
    pub disks: BTreeMap<DriveId, DriveId>,
    /// Faults that readers have reported and repair has not examined yet.
    pub faults_waiting: usize,
    /// Why there is no report from the repair leader.
    pub leader_problem: Option<String>,
    /// Why the metadata is read-only.
    pub read_only: Option<NoWriteQuorum>,
    pub read_only_remedy: Option<String>,
    /// A storage class whose new stripes are plain copies, and their geometry.
    pub plain_copies: Option<(String, Geometry)>,
    /// Why STANDARD, which has no parity, should not be changed to [`first_parity`] yet.
    pub parity_obstacle: Option<String>,
    pub witness_problem: Option<WitnessProblem>,
    /// The hung drives of the node that produces this verdict. Those of other nodes are not included.
    pub hung_drives: Vec<DriveId>,
    /// Drives that were in the state lost during the last scan, and work again, so that reads can use them.
    pub returning_drives: Vec<DriveId>,
    /// Whether the log entry that was proposed to wake an idle server's drives is overdue.
    pub is_log_stalled: bool,
    /// Whether this node, the only voter, has no intact copy of some rows.
    pub has_lost_rows: bool,
    /// The ids of pairs of running nodes, of which one cannot reach the other.
    pub broken_links: Vec<[String; 2]>,
    pub names: Names,
    pub lapses: Vec<Lapse>,
}

pub(super) struct ProfileFacts {
    pub class: String,
    pub scheme: Scheme,
    /// The drives that it would use if nothing had failed.
    pub shape: ClusterShape,
}

#[derive(Default)]
struct Findings(Vec<SafetyFinding>);

impl Findings {
    fn add(&mut self, kind: FindingKind, level: SafetyLevel, message: String) {
        self.0.push(SafetyFinding::new(kind, level, message));
    }

    fn add_with_remedy(&mut self, kind: FindingKind, level: SafetyLevel, message: String, remedy: impl Into<String>) {
        self.0.push(SafetyFinding { remedy: Some(remedy.into()), ..SafetyFinding::new(kind, level, message) });
    }

    /// Adds the failure of the node or drive with this id.
    fn add_failure(&mut self, kind: FindingKind, id: &str, message: String) {
        self.0.push(SafetyFinding { subject: Some(id.to_owned()), ..SafetyFinding::new(kind, Degraded, message) });
    }

    /// Adds a finding that normally results from a failed node or drive, and marks it as an effect, which a summary may omit. A
    /// finding worse than `AtRisk`, such as unreadable data, is never marked.
    fn add_effect(&mut self, kind: FindingKind, level: SafetyLevel, message: String) {
        self.0.push(SafetyFinding { is_effect: level <= AtRisk, ..SafetyFinding::new(kind, level, message) });
    }

    /// Adds the failure of a node that has a remedy of its own.
    fn add_for_node(&mut self, kind: FindingKind, level: SafetyLevel, node: &Node, message: String, remedy: String) {
        let (subject, remedy) = (Some(node.id.clone()), Some(remedy));
        self.0.push(SafetyFinding { subject, remedy, ..SafetyFinding::new(kind, level, message) });
    }

    fn level(&self) -> SafetyLevel {
        self.0.iter().map(|finding| finding.level).max().unwrap_or(Safe)
    }
}

/// Reports objects that are still only in the source files of a migration. Those files are neither repaired nor backed up, and
/// may be on the same disks with less parity.
fn check_imports(status: &ClusterStatus, findings: &mut Findings) {
    if let buckets @ 1.. = status.transfers.buckets_in_files {
        let message = format!(
            "objects of {} are still only in the source files, which this verdict does not cover",
            counted(buckets, "bucket")
        );
        findings.add_with_remedy(FindingKind::NotCopied, Unprotected, message, "See `cairn migrate status`.");
    }
}

pub(super) fn assess(seen: &Observations<'_>) -> Verdict {
    let (status, mut findings) = (seen.status, Findings::default());
    let metadata = metadata::margin(seen);
    let data = data_margin(seen, metadata);
    backup::check(status, &mut findings);
    check_excess(
        seen,
        data.drives.filter(|_| !backup::covers_all_losses(status)).into_iter().chain(metadata.drives),
        &mut findings,
    );
    check_imports(status, &mut findings);
    standalone::check(seen, &mut findings);
    links::check(seen, &mut findings);
    check_nodes(seen, &mut findings);
    check_scan(seen, &mut findings);
    check_drives(seen, &mut findings);
    check_profiles(seen, &mut findings);
    domains::check_data(seen, &mut findings);
    check_disks(seen, &mut findings);
    check_mounts(seen, &mut findings);
    metadata::check(seen, &mut findings);

    // The checks above do not depend on each other. The following two findings matter only if nothing worse was found.
    if let Some(finding) = incomplete_stripes(seen)
        && finding.level > findings.level()
    {
        findings.0.push(finding);
    }
    if findings.level().is_healthy() {
        domains::check_profiles(seen, metadata, &mut findings);
    }
    let level = findings.level();
    let Findings(mut findings) = findings;
    findings.sort_by_key(|finding| Reverse((finding.level, finding.kind == FindingKind::NoVolume)));
    // Replace ids with names, except in the reason for being read-only, because `--without` needs the ids.
    for finding in findings.iter_mut().filter(|it| seen.read_only.is_none() || it.kind != FindingKind::ReadOnly) {
        finding.message = seen.names.replace_ids(&finding.message);
    }
    Verdict {
        level,
        // The list of problems decides this, once it has been made.
        needs_attention: !level.is_healthy(),
        lapses: seen.lapses.clone(),
        findings,
        data,
        metadata,
        failed_drives: status.drives.iter().filter(|it| is_unavailable(it)).map(|drive| drive.id.clone()).collect(),
    }
}

impl Observations<'_> {
    fn tolerance(&self, profile: ProfileId) -> i32 {
        self.profiles.get(&profile).map_or(0, |it| it.scheme.geometry.tolerance() as i32)
    }

    fn stripes(&self) -> impl Iterator<Item = (ProfileId, Geometry, Margin)> {
        self.margins.iter().flatten().map(|(&(profile, geometry), &margin)| (profile, geometry, margin))
    }

    /// Whether the node is a voter that acknowledges no entries, by its own report or that of the current Raft leader. A former
    /// leader whose log hangs may not know that it was replaced, so its view of the others is not used.
    fn is_silent_voter(&self, node: &Node) -> bool {
        let own_log = self.reports.get(&node.id).and_then(|report| report.log.as_ref());
        if node.is_voter && self.status.metadata.voters > 1 && own_log.is_some_and(|log| log.is_stalled) {
            return true;
        }
        let leader = self.status.nodes.iter().find(|node| node.is_leader);
        let log = leader.and_then(|leader| self.reports.get(&leader.id)?.log.as_ref());
        log.is_some_and(|log| log.silent_voters.iter().any(|voter| voter.to_string() == node.id))
    }

    /// Whether the cluster has no Raft leader at present, so that it is unknown which voters work. A leader that merely sent no
    /// report does not count: it gets a finding of its own.
    fn is_electing(&self) -> bool {
        let has_stepped_down = |leader: &String| {
            self.reports.get(leader).and_then(|report| report.log.as_ref()).is_some_and(|log| !log.is_leader)
        };
        self.status.metadata.voters > 1 && self.status.metadata.leader.as_ref().is_none_or(has_stepped_down)
    }

    /// Whether the only failures of a standalone server are drives that were opened for reading, and no read has failed.
    fn has_only_unwritable_drives_failed(&self) -> bool {
        let ClusterStatus { nodes, drives, data, .. } = self.status;
        let Some(report) = self.reports.values().next().filter(|_| nodes.len() == 1) else { return false };
        let is_unwritable = |drive: &Drive| drive.id.parse().is_ok_and(|id| report.unwritable.contains(&id));
        let is_readable = |drive: &Drive| {
            let has_errors = drive.read_errors + drive.damaged_chunks + drive.damaged_metadata > 0;
            !has_errors && (!is_unavailable(drive) || (is_unwritable(drive) && drive.fault == Some(FaultKind::Failed)))
        };
        !report.unwritable.is_empty()
            && drives.iter().all(is_readable)
            && report.log.as_ref().is_some_and(|log| log.failed.is_subset(&report.unwritable))
            && data.stripes_lost + data.stripes_in_backup + data.stripes_unreachable == 0
    }

    /// STANDARD, and the profiles that have stripes.
    fn profiles_in_use(&self) -> BTreeSet<ProfileId> {
        self.stripes().map(|(profile, ..)| profile).chain([ProfileId::STANDARD]).collect()
    }
}

fn is_unavailable(drive: &Drive) -> bool {
    drive.state == DriveState::Lost || drive.has_failed()
}

fn saturate(count: usize) -> u8 {
    u8::try_from(count).unwrap_or(u8::MAX)
}

fn data_margin(seen: &Observations<'_>, metadata: SafetyMargin) -> SafetyMargin {
    let scan = &seen.status.data;
    let mut margin = match seen.stripes().map(|(.., margin)| margin).reduce(Margin::least) {
        Some(Margin { drives, nodes, zones, .. }) => {
            SafetyMargin { drives: Some(drives), nodes: nodes.map(saturate), zones: zones.map(saturate) }
        }
        None if seen.margins.is_none() => return SafetyMargin::default(),
        None => SafetyMargin { drives: Some(seen.tolerance(ProfileId::STANDARD)), nodes: None, zones: None },
    };
    // The last scan may have found damage that the margins do not include.
    if scan.stripes_lost + scan.stripes_in_backup + scan.stripes_unreachable > 0 {
        margin.drives = margin.drives.min(Some(-1));
    } else if let Some(&least) = scan.stripes_by_margin.keys().next().filter(|_| scan.stripes_degraded > 0) {
        margin.drives = margin.drives.min(Some(least.into()));
    }
    if seen.status.stored.bytes_in_metadata > 0 {
        // Inline objects are only as redundant as the metadata.
        margin.drives = margin.drives.min(metadata.drives);
        margin.nodes = margin.nodes.min(metadata.nodes);
        margin.zones = margin.zones.min(metadata.zones);
    }
    SafetyMargin {
        nodes: margin.nodes.min(margin.spare_drives()),
        zones: margin.zones.min(margin.spare_drives()),
        ..margin
    }
}

fn check_excess(seen: &Observations<'_>, mut margins: impl Iterator<Item = i32>, findings: &mut Findings) {
    if !margins.any(|margin| margin < 0) {
        return;
    }
    let status = seen.status;
    if seen.has_only_unwritable_drives_failed() {
        let message =
            "some data is only on disks that accept no writes. They can still be read, but may soon fail entirely";
        return findings.add(FindingKind::ChunksMissing, AtRisk, message.to_owned());
    }
    let failed = status.drives.iter().filter(|it| it.has_failed() || (is_unavailable(it) && it.chunks > 0)).count();
    let mut message = match failed {
        0 => "more may be damaged or unavailable than some of the data tolerates".to_owned(),
        _ => format!("{} failed, and some of the data may be unreadable", counted(failed, "drive")),
    };
    if status.nodes.len() == 1 && status.drives.iter().any(Drive::has_failed) {
        message += ". The server may refuse its next start: before a restart, copy out what is still readable \
                    (docs/how-to/one-machine.md)";
    }
    findings.add(FindingKind::ChunksMissing, MayBeUnreadable, message);
}

fn check_nodes(seen: &Observations<'_>, findings: &mut Findings) {
    for node in &seen.status.nodes {
        let name = node.name();
        if let Some(seen) = &node.diverged {
            let message = format!("node {name} has diverged: {seen}");
            let remedy = format!("{DIVERGED_REMEDY}.");
            findings.add_for_node(FindingKind::Diverged, SafetyLevel::Diverged, node, message, remedy);
            continue;
        }
        if let Some(index) = node.halted_at {
            let message = format!("node {name} has halted, because applying log entry {index} panicked");
            let remedy = "The other nodes have applied the entry: start the halted node with their release. If it has that already, \
                          stop it, run `cairn recover rejoin` with its settings, and start it.";
            findings.add_for_node(FindingKind::MetadataDegraded, Degraded, node, message, remedy.to_owned());
            continue;
        }
        if let Some(error) = &node.metadata_error {
            let message = format!("{} cannot read or write a part of its metadata: {error}", owner(seen.status, node));
            let (level, remedy) = match seen.has_lost_rows {
                true => (SafetyLevel::Lost, LOST_ROWS_REMEDY),
                false => {
                    (Degraded, "If one of its drives has failed, replace that. Otherwise free some space on them.")
                }
            };
            findings.add_with_remedy(FindingKind::MetadataDegraded, level, message, remedy);
        }
        let is_in_use = |drive: &Drive| drive.node == node.id && drive.state != DriveState::Lost;
        if !node.is_voter && !seen.status.drives.iter().any(is_in_use) {
            continue;
        }
        if !node.responds() && links::is_affected(seen, &node.id) {
            continue;
        }
        if !node.is_alive() {
            let state = if node.responds() { "starting or stopping" } else { "down" };
            findings.add_failure(FindingKind::NodeDown, &node.id, format!("node {name} is {state}"));
        } else if node.is_voter && node.storage_only {
            let message = format!("node {name} is a voter, but runs as a storage-only node");
            findings.add_with_remedy(FindingKind::NodeDown, Degraded, message, "Start it with its previous roles.");
        } else if seen.is_silent_voter(node) && !links::is_affected(seen, &node.id) {
            let message = format!("node {name} is running, but acknowledges no log entries");
            let remedy = format!(
                "Check whether a disk of node {name} hangs (`dmesg`). If one does, disconnect or unmount it. Then restart that node."
            );
            findings.add_with_remedy(FindingKind::MetadataDegraded, Degraded, message, remedy);
        } else if !seen.reports.contains_key(&node.id) {
            let message = format!("node {name} has not reported its disks and its log");
            findings.add_with_remedy(
                FindingKind::EarlierRelease,
                Unprotected,
                message,
                "Run `cairn status` again in a minute.",
            );
        }
    }
}

fn check_scan(seen: &Observations<'_>, findings: &mut Findings) {
    let scan = &seen.status.data;
    if let Some(problem) = &seen.leader_problem {
        findings.add_effect(FindingKind::Unchecked, Unknown, problem.clone());
    } else if scan.as_of_index.is_none() || seen.margins.is_none() || seen.stripes().any(|(.., it)| it.disks.is_none())
    {
        findings.add_effect(FindingKind::Unchecked, Unknown, "the redundancy check has not finished".to_owned());
    } else if seen.is_electing() {
        findings.add_effect(FindingKind::Unchecked, Unknown, "the voters are electing a leader".to_owned());
    }
    let degraded =
        scan.stripes_degraded.saturating_sub(scan.stripes_lost + scan.stripes_in_backup + scan.stripes_unreachable);
    // The scan counts the chunks of a detached drive as missing. Do not report them as lost, because they may still be copied
    // out, or the drive may be mounted again.
    let is_detached = |drive: &Drive| drive.chunks > 0 && drive.fault == Some(FaultKind::Detached);
    let (loss, lack) = if seen.status.drives.iter().any(is_detached) {
        (MayBeUnreadable, "too few chunks without the detached drives".to_owned())
    } else if let Some(drive) = seen.returning_drives.first() {
        (MayBeUnreadable, format!("too few chunks without {drive}, which responds again and has not been checked yet"))
    } else {
        (Lost, "too few chunks to be read".to_owned())
    };
    let counts = [
        (loss, scan.stripes_lost, "stripe has", "stripes have", lack.as_str()),
        (
            MayBeUnreadable,
            scan.stripes_unreachable,
            "stripe",
            "stripes",
            "may be unreadable, because drives are unreachable or damaged chunks are still being examined",
        ),
        (Degraded, degraded, "stripe is", "stripes are", "degraded"),
        (
            Degraded,
            scan.stripes_needing_a_drive,
            "stripe needs",
            "stripes need",
            "a drive or free space to be repaired",
        ),
        (Degraded, seen.faults_waiting as u64, "chunk was", "chunks were", "reported as damaged and not checked yet"),
    ];
    for (level, count, one, many, rest) in counts.into_iter().filter(|(_, count, ..)| *count > 0) {
        findings.add_effect(FindingKind::ChunksMissing, level, format!("{} {rest}", counted_phrase(count, one, many)));
    }
    if let Some(reason) = &seen.status.repair.hold_reason {
        findings.add(FindingKind::RepairBlocked, Degraded, reason.clone());
    }
}

fn check_drives(seen: &Observations<'_>, findings: &mut Findings) {
    let status = seen.status;
    let only_lost_remain = status.data.stripes_lost > 0 && status.data.stripes_degraded <= status.data.stripes_lost;
    let is_hopeless = only_lost_remain && seen.returning_drives.is_empty();
    let outlook = if is_hopeless { "cannot be rebuilt" } else { "must still be rebuilt" };
    for drive in &status.drives {
        let message = match (drive.state, &drive.problem) {
            (DriveState::Lost, _) if drive.chunks > 0 => {
                format!("{} of {} {outlook}", counted(drive.chunks, "chunk"), drive.label)
            }
            (DriveState::Draining, _) if drive.chunks == 0 || drive.out_of_space => continue,
            _ if links::explains_failure(seen, drive) => continue,
            // A node that is down is one finding, whatever the number of its drives.
            (_, Some(problem)) if status.nodes.iter().all(|node| node.id != drive.node || node.responds()) => {
                format!("{}: {problem}", drive.label)
            }
            _ => continue,
        };
        findings.add_failure(FindingKind::DriveFailed, &drive.id, message);
    }
}

/// The safety level of data that tolerates fewer failures than it should.
fn shortfall(margin: i32) -> SafetyLevel {
    if margin > 0 { Degraded } else { AtRisk }
}

/// Advice on getting weaker stripes re-encoded as `wanted`, given that `usable` drives accept writes.
fn reencoding_remedy(status: &ClusterStatus, wanted: Geometry, usable: usize) -> String {
    if usable <= wanted.tolerance() {
        let step = match status.drives.iter().any(is_unavailable) {
            true => "the data is re-encoded as soon as the failed ones are back or replaced",
            false => &format!("run {ADD_DRIVE}"),
        };
        return format!("The redundancy of {wanted} takes at least {} working drives: {step}.", wanted.tolerance() + 1);
    }
    let job = status.repair.jobs.iter().find(|job| job.kind == RepairJobKind::Recode);
    match job.and_then(|job| job.blocked_by.as_ref()) {
        Some(reason) => format!("Re-encoding as {wanted} is waiting: {reason}."),
        None => format!("Wait for the data to be re-encoded as {wanted}: `cairn repair status` shows the progress."),
    }
}

fn is_usable(drive: &Drive) -> bool {
    drive.state == DriveState::Active && drive.problem.is_none()
}

/// The scheme to recommend for a profile without parity, if there are enough drives.
pub(super) fn first_parity(status: &ClusterStatus) -> Option<Scheme> {
    let usable_on =
        |node: &Node| status.drives.iter().filter(|drive| drive.node == node.id && is_usable(drive)).count();
    let default = ClusterShape::new(status.nodes.iter().map(|node| (&node.zone, usable_on(node)))).default_scheme();
    (default.geometry.tolerance() > 0).then_some(default)
}

/// Stripes that survive fewer failures than their geometry provides for.
fn incomplete_stripes(seen: &Observations<'_>) -> Option<SafetyFinding> {
    let incomplete = seen.stripes().filter(|(_, geometry, margin)| margin.drives < geometry.tolerance() as i32);
    let least = incomplete.map(|(.., margin)| margin.drives).min()?;
    let message = format!("some data lacks chunks, and {}", safety::margin(least));
    Some(SafetyFinding { is_effect: true, ..SafetyFinding::new(FindingKind::ChunksMissing, shortfall(least), message) })
}

fn check_profiles(seen: &Observations<'_>, findings: &mut Findings) {
    let usable = seen.status.drives.iter().filter(|drive| is_usable(drive)).count();
    let remedy = |wanted: Geometry| reencoding_remedy(seen.status, wanted, usable);
    let in_use = seen.profiles_in_use();
    let only_lost_remain = seen.status.data.stripes_lost > 0 && seen.status.data.stripes_to_reencode == 0;
    for (id, ProfileFacts { class, scheme: Scheme { geometry: wanted, .. }, .. }) in &seen.profiles {
        let weaker = || seen.stripes().filter(|(_, geometry, _)| geometry.tolerance() < wanted.tolerance());
        for (_, geometry, margin) in weaker().filter(|(profile, ..)| profile == id) {
            let message = format!("{class} is {wanted}, but some of its data is still stored as {geometry}");
            if margin.drives < 0 || only_lost_remain || (seen.plain_copies.is_some() && usable <= wanted.tolerance()) {
                // Give no remedy here, because another finding, about unreadable data or the redundancy of new data, already
                // gives it.
                findings.add_effect(FindingKind::BelowProfile, shortfall(margin.drives), message);
            } else {
                findings.add_with_remedy(FindingKind::BelowProfile, shortfall(margin.drives), message, remedy(*wanted));
            }
        }
        // A stripe's row does not name its buckets, so any weaker stripe may hold data of a bucket that is changing profile.
        if let Some((bucket, _)) = seen.profile_changes.iter().find(|(_, profile)| profile == id)
            && let Some((_, geometry, _)) = weaker().find(|(profile, ..)| profile != id)
        {
            let message = format!("bucket {bucket} uses {class}, but may still have data that is stored as {geometry}");
            findings.add_with_remedy(FindingKind::BelowProfile, Degraded, message, remedy(*wanted));
        }
        if wanted.tolerance() == 0 && in_use.contains(id) {
            let message = format!("{class} is {wanted}, which has no redundancy: a drive failure loses data");
            let better = first_parity(seen.status).map(|scheme| scheme.geometry);
            let remedy = match (*id == ProfileId::STANDARD, better, &seen.parity_obstacle) {
                (true, None, _) => format!("Run {ADD_DRIVE}, which offers to mirror the data."),
                (true, Some(_), Some(obstacle)) => format!("{obstacle}."),
                (true, Some(better), None) => format!("Run `cairn profile set-default {better}`."),
                (false, None, _) => format!("Add a drive with {ADD_DRIVE}, and run `cairn profile add {class} 1+1`."),
                (false, Some(better), _) => format!("Run `cairn profile add {class} {better}`."),
            };
            findings.add_with_remedy(FindingKind::NoParity, Unprotected, message, remedy);
        }
    }
}

fn check_mounts(seen: &Observations<'_>, findings: &mut Findings) {
    let mounts = MountReport::merged(seen.reports.values().map(|report| &report.mounts));
    for node in &seen.status.nodes {
        let Some(warning) = seen.reports.get(&node.id).and_then(|report| report.mounts.transient_warning()) else {
            continue;
        };
        let warning = if node.address.is_some() { format!("on node {}, {warning}", node.name()) } else { warning };
        findings.add_with_remedy(FindingKind::NoVolume, Unprotected, warning, MountReport::TRANSIENT_REMEDY.to_owned());
    }
    for weakness in mounts.weaknesses {
        findings.add(FindingKind::WeakFilesystem, Safe, weakness);
    }
}

fn check_disks(seen: &Observations<'_>, findings: &mut Findings) {
    let drives: BTreeSet<DriveId> =
        seen.status.drives.iter().filter(|it| !is_unavailable(it)).filter_map(|drive| drive.id.parse().ok()).collect();
    let holds_log = |drive| seen.reports.values().flat_map(|it| &it.log).any(|log| log.drives.contains(drive));
    let mut groups = BTreeMap::<DriveId, BTreeSet<DriveId>>::new();
    for (drive, disk) in seen.disks.iter().filter(|(drive, _)| drives.contains(drive) || holds_log(drive)) {
        groups.entry(*disk).or_default().insert(*drive);
    }
    groups.retain(|_, group| group.len() > 1);
    let is_fatal = seen.stripes().any(|(.., margin)| margin.disks == Some(0))
        || groups.values().any(|group| drives.is_subset(group) || metadata::drives_survived(seen, group) < 0);
    let describe = |group: &BTreeSet<DriveId>| match *group == drives {
        true => format!("all {} drives share one disk", drives.len()),
        false => {
            let names: BTreeSet<String> = group.iter().map(|drive| seen.names.drive(*drive)).collect();
            format!("{} share one disk", Vec::from_iter(names).join(", "))
        }
    };
    let Some(largest) = groups.values().max_by_key(|group| group.len()) else { return };
    let others = match groups.len() - 1 {
        0 => String::new(),
        count => format!(" (other drives share {count} more)"),
    };
    let (level, effect) = if is_fatal { (Unprotected, "can lose data") } else { (Safe, "counts as several") };
    let message = format!("{}{others}, so a disk failure {effect}", describe(largest));
    let is_shared =
        |drive: &&Drive| !is_unavailable(drive) && drive.id.parse().is_ok_and(|id: DriveId| largest.contains(&id));
    let remedy = match seen.status.drives.iter().rfind(is_shared) {
        Some(drive) => {
            format!("To give a drive its own disk, {}.", advice::for_moving(seen.status, drive))
        }
        None => "Give each metadata drive its own disk (docs/how-to/metadata-drives.md).".to_owned(),
    };
    findings.add_with_remedy(FindingKind::SharedDisk, level, message, remedy);
}

/// Groups the drives that share a disk, and maps each of them to one drive that represents its group. A drive that spans several
/// disks merges their groups.
pub(super) fn shared_disks(reports: &BTreeMap<String, StorageReport>) -> BTreeMap<DriveId, DriveId> {
    let (mut first_on_disk, mut groups) = (BTreeMap::new(), BTreeMap::new());
    for (&drive, disks) in reports.values().flat_map(|report| &report.disks) {
        for disk in disks {
            let first = *first_on_disk.entry(disk).or_insert(drive);
            if first != drive {
                let [kept, joined] = [first, drive].map(|drive| *groups.entry(drive).or_insert(drive));
                groups.values_mut().filter(|group| **group == joined).for_each(|group| *group = kept);
            }
        }
    }
    groups
}
