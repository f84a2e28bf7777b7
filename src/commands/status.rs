//! `cairn status`: whether the data is safe and, if it is not, why and what to do. `--verbose` adds the details.

mod degraded;
pub mod doctor;

use std::process::ExitCode;

use cairn_admin_api::api::drive::{Drive, DriveState};
use cairn_admin_api::api::problem::{Problem, Severity};
use cairn_admin_api::api::repair::{RepairJob, RepairJobKind};
use cairn_admin_api::api::standby::StandbyRole;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::{FindingKind, SafetyLevel};
use cairn_admin_api::format::problem::since;
use cairn_admin_api::format::{
    advice, backup, bytes, capacity, consumer, counted, counted_phrase, durability, jobs, safety,
};
use cairn_admin_api::{Empty, endpoints};

use super::pasteable::with_connection;
use crate::connection::{ConnectionArgs, across_restart};
use crate::output::cluster::{drive_table, node_table, print_no_quorum};
use crate::output::{self, Text};

#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    /// Also show hints, every finding, the metadata, repair, backups, the durability estimate and the drives
    #[arg(long, short)]
    verbose: bool,
    #[command(flatten)]
    pub connection: ConnectionArgs,
}

pub async fn run(args: StatusArgs) -> anyhow::Result<ExitCode> {
    let StatusArgs { verbose, connection: args } = args;
    let client = args.client()?;
    let status = match across_restart(|| client.call(endpoints::GET_STATUS, &Empty {})).await {
        Ok(status) => status,
        Err(error) => {
            return print_no_quorum(args.json, error, |report| {
                node_table(&report.nodes) + "\n" + &drive_table(&report.drives)
            });
        }
    };
    let text = if verbose { render_verbose(&status) } else { render(&status) };
    output::print(args.json, &status, with_connection(&text))?;
    Ok(output::exit_code(!status.verdict().needs_attention))
}

/// The default output. It has at most five lines if the cluster is healthy and has no warnings.
fn render(status: &ClusterStatus) -> String {
    let mut text = Text::default();
    let verdict = status.verdict();
    let problems = status.problems();
    add_problems(&mut text, status, &problems);

    let metadata = match verdict.metadata.spare_drives() {
        Some(drives) if Some(drives) < verdict.data.spare_drives() => {
            format!("; the metadata {}", safety::margin(drives.into()))
        }
        _ => String::new(),
    };
    text.field("Data", format!("{} (STANDARD is {}){metadata}", redundancy(status), status.standard));
    if !verdict.level.is_healthy() {
        add_objects(&mut text, status);
    }
    add_stored(&mut text, status);
    let label = if status.nodes.len() > 1 { "Nodes" } else { "Drives" };
    let members = if status.nodes.len() > 1 { nodes_summary(status) } else { drives_summary(status) };
    let active = jobs::active(&status.repair.jobs);
    if verdict.level.is_healthy() {
        // Hide a blocked re-encoding job: in a healthy cluster it is normal for stripes to wait a day before they are re-encoded.
        let is_deferred = |job: &RepairJob| job.kind == RepairJobKind::Recode && job.blocked_by.is_some();
        let running = active.filter(|job| !is_deferred(job)).map(jobs::summary);
        text.field(label, running.fold(members, |line, job| format!("{line}; {job}")));
    } else {
        text.field(label, members);
        for line in active.map(jobs::summary).chain(durability::pending_loss(status)) {
            text.field("Repair", line);
        }
    }
    for data in status.backups.iter().filter(|it| !it.paused).filter_map(|it| it.data).filter(|data| data.enabled) {
        text.field("Backup", backup::data_summary(&data));
    }
    status
        .backups
        .iter()
        .filter(|it| it.enabled)
        .filter_map(backup::omission)
        .for_each(|omission| text.field("Backup", omission));
    add_standby(&mut text, status);
    add_steps(&mut text, &problems, Severity::Note);
    text.into()
}

fn add_standby(text: &mut Text, status: &ClusterStatus) {
    if let Some(pair) = status.standby.as_ref().filter(|pair| pair.role != StandbyRole::Unpaired) {
        text.field("Standby", cairn_admin_api::format::standby::summary(pair));
    }
}

/// Adds the headline, and the problems that need attention.
fn add_problems(text: &mut Text, status: &ClusterStatus, problems: &[Problem]) {
    text.line(output::escape(&safety::headline(status)));
    for problem in problems.iter().filter(|problem| problem.severity.needs_attention()) {
        let since =
            problem.since_ms.map(|since_ms| format!("; {}", since(since_ms, status.as_of_ms))).unwrap_or_default();
        text.list([output::escape(&format!("{}{since} [{}]", problem.message, problem.name))]);
        for detail in &problem.details {
            text.line(format!("    {}", output::escape(detail)));
        }
    }
}

/// Adds the lesser problems down to the severity `least`, and then the steps for those that need attention.
fn add_steps(text: &mut Text, problems: &[Problem], least: Severity) {
    let mut steps = Vec::new();
    for problem in problems.iter().filter(|problem| problem.severity >= least) {
        if !problem.severity.needs_attention() {
            let label = if problem.severity == Severity::Note { "Note" } else { "Hint" };
            text.field(label, output::escape(&format!("{problem} [{}]", problem.name)));
        } else if !steps.contains(&&problem.next) {
            steps.push(&problem.next);
        }
    }
    for step in steps {
        text.field("Next", output::escape(step));
    }
}

fn render_verbose(status: &ClusterStatus) -> String {
    let mut text = Text::default();
    let problems = status.problems();
    add_problems(&mut text, status, &problems);
    text.line("");
    for finding in status.verdict().problems() {
        let is_shown = |problem: &Problem| problem.message == finding || problem.details.contains(&finding);
        if !problems.iter().any(is_shown) {
            text.field("Finding", output::escape(&finding));
        }
    }
    add_data(&mut text, status);
    add_objects(&mut text, status);
    add_metadata(&mut text, status);
    if status.nodes.len() > 1 {
        add_nodes(&mut text, status);
    }
    add_stored(&mut text, status);
    add_repair(&mut text, status);
    for (it, label) in status.backups.iter().zip(["Backup", ""]) {
        text.field(label, format!("{}: {}", it.target, backup::summary(it)));
        it.data
            .iter()
            .filter(|_| !it.paused)
            .for_each(|data| text.field("", format!("object data: {}", backup::data_summary(data))));
    }
    add_standby(&mut text, status);
    if let Some(summary) = consumer::summary(&status.transfers) {
        let is_paused = status.unfinished_recovery().is_some();
        text.field("Transfers", if is_paused { "paused during the recovery".to_owned() } else { summary });
    }
    if let Some(estimate) = &status.durability {
        text.field("Healing", durability::healing(status, estimate));
        text.field("Estimate", durability::summary(estimate));
        text.field("", durability::assumptions(estimate));
    }
    add_steps(&mut text, &problems, Severity::Hint);
    text.line("");
    text.append(&drive_table(&status.drives));
    text.into()
}

fn add_objects(text: &mut Text, status: &ClusterStatus) {
    let is_weak = |kind| matches!(kind, FindingKind::BelowProfile | FindingKind::ReducedWrites);
    let has_weak_stripes = status.verdict().findings.iter().any(|finding| is_weak(finding.kind));
    text.append(&degraded::render(&status.degraded, has_weak_stripes, status.as_of_ms));
}

fn add_stored(text: &mut Text, status: &ClusterStatus) {
    let stored = &status.stored;
    let mut parts = vec![capacity::stored(stored)];
    if stored.compression_saved_bytes > 0 {
        parts.push(format!("compression saves {}", bytes(stored.compression_saved_bytes)));
    }
    if capacity::lacks_drives_for_uploads(status) {
        parts.push("UPLOADS ARE REFUSED, because too few drives work".to_owned());
    } else if let Some(usable) = capacity::usable_bytes(status) {
        parts.push(format!("room for {} more", bytes(usable)));
    }
    if let Some(stranded) = capacity::stranded_bytes(status) {
        let reason = capacity::stranded_advice(status).unwrap_or_else(|| "on too few drives".to_owned());
        parts.push(format!("{} of free space is stranded {reason}", bytes(stranded)));
    }
    text.field("Stored", parts.join("; "));
}

/// Continues `survives the loss of 2 more drives` with ever larger units, as in `, or 1 node, but not of a zone`.
fn alternatives(units: &[(Option<u8>, &str)]) -> String {
    let mut text = String::new();
    for (count, unit) in units {
        match count {
            None => {}
            Some(0) => return format!("{text}, but not of a {unit}"),
            Some(count) => text += &format!(", or {}", counted(count, unit)),
        }
    }
    text
}

fn redundancy(status: &ClusterStatus) -> String {
    let margin = status.verdict().data;
    match margin.drives {
        _ if status.verdict().level == SafetyLevel::Lost => "some data is lost".to_owned(),
        None => "is waiting for the redundancy check".to_owned(),
        Some(..0) if status.verdict().depends_on_backup() => {
            "is read from the backup where the drives lack it".to_owned()
        }
        Some(..0) if status.verdict().level <= SafetyLevel::AtRisk => "some data is only on failing disks".to_owned(),
        Some(..0) => "some data may be unreadable until its drives return".to_owned(),
        Some(_) if !status.has_chunks() && status.stored.versions == 0 => "nothing is stored yet".to_owned(),
        Some(_) if !status.has_chunks() && status.stored.bytes_in_metadata == 0 => {
            "no object has data on the drives".to_owned()
        }
        Some(0) => safety::margin(0),
        Some(drives) => {
            let nodes = margin.nodes.filter(|_| status.nodes.len() > 1);
            match safety::machines_first(drives as usize, nodes.map(usize::from), margin.zones.map(usize::from)) {
                Some(units) => format!("survives the loss of {units}"),
                None => safety::margin(drives) + &alternatives(&[(nodes, "node")]),
            }
        }
    }
}

fn add_data(text: &mut Text, status: &ClusterStatus) {
    let data = &status.data;
    let redundancy = redundancy(status);
    // Omit the number of stripes until a repair scan has counted them, because a zero would suggest data loss.
    let is_counted = data.stripes > 0 || !status.has_chunks();
    let stripes = if is_counted { counted(data.stripes, "stripe") + ", " } else { String::new() };
    text.field("Data", format!("{redundancy} ({stripes}STANDARD is {})", status.standard));
    if data.stripes_narrow > 0 {
        let narrow = counted_phrase(data.stripes_narrow, "stripe is", "stripes are");
        text.field("", format!("{narrow} complete, but narrower or wider than the profile"));
    }
    if data.stripes_to_reencode > 0 {
        text.field("", format!("{} will be re-encoded", counted(data.stripes_to_reencode, "stripe")));
    }
}

fn add_metadata(text: &mut Text, status: &ClusterStatus) {
    let metadata = &status.metadata;
    let replicas = match metadata.voters {
        0 | 1 => String::new(),
        voters => format!("replicated to {voters} voters; the reporting node stores "),
    };
    let line = format!(
        "{} ({replicas}{} of the log on {}, at index {})",
        safety::margin(status.verdict().metadata.drives.unwrap_or(0)),
        counted(metadata.copies, "copy"),
        counted(metadata.log_drives.len(), "drive"),
        metadata.applied_index
    );
    text.field("Metadata", line);
    if status.nodes.iter().flat_map(|node| &node.metadata).any(|location| !location.metadata_drives.is_empty()) {
        for line in advice::metadata_locations(status) {
            text.field("", line);
        }
    }
    if metadata.under_replicated_parts > 0 {
        text.field("", "copying log entries to other drives");
    }
}

fn drives_summary(status: &ClusterStatus) -> String {
    // A drive that the operation log has dropped has failed too, even if no chunk has been written to it since.
    let is_dropped = |drive: &Drive| status.metadata.excluded_drives.get(&drive.id).is_some_and(|it| !it.out_of_space);
    let working = status
        .drives
        .iter()
        .filter(|drive| drive.state != DriveState::Lost && !drive.has_failed() && !is_dropped(drive));
    format!("{} of {} working", working.count(), status.drives.iter().filter(|drive| !drive.replaced).count())
}

fn nodes_summary(status: &ClusterStatus) -> String {
    let metadata = &status.metadata;
    let margin = status.verdict().metadata;
    let storage_only = match status.nodes.iter().filter(|node| node.storage_only).count() {
        0 => String::new(),
        count => format!(" ({count} storage-only)"),
    };
    let needs_every_node = capacity::node_needed_for_uploads(status).is_some()
        || status.verdict().findings.iter().any(|it| it.kind == FindingKind::WritesNeedEveryNode);
    let writes = match margin.nodes.unwrap_or(0) {
        0 => "writes stop if a voter fails".to_owned(),
        _ if needs_every_node => "uploads can stop if one fails".to_owned(),
        nodes => format!("writes survive the loss of {nodes} more{}", alternatives(&[(margin.zones, "zone")])),
    };
    format!(
        "{} of {} alive{storage_only}, {} (target {}), {writes}",
        status.nodes.iter().filter(|node| node.is_alive()).count(),
        status.nodes.len(),
        counted(metadata.voters, "voter"),
        metadata.voters_target,
    )
}

fn add_nodes(text: &mut Text, status: &ClusterStatus) {
    text.field("Nodes", nodes_summary(status));
    for node in status.nodes.iter().filter(|node| !node.is_alive()) {
        text.field("", format!("{} is {}", node.name(), node.liveness));
    }
}

fn add_repair(text: &mut Text, status: &ClusterStatus) {
    let repair = &status.repair;
    let activity = match (repair.chunks_planned, repair.waiting_for_a_drive) {
        (0, 0) if repair.stripes_planned > 0 => format!("{} to re-encode", counted(repair.stripes_planned, "stripe")),
        (0, 0) if jobs::all_blocked(&repair.jobs) => "waiting".to_owned(),
        (0, 0) if jobs::active(&repair.jobs).next().is_some() => "moving data".to_owned(),
        (0, 0) if status.data.as_of_index.is_none() => "is waiting for the redundancy check".to_owned(),
        (0, 0) if status.verdict().level == SafetyLevel::Lost => "cannot rebuild the lost data".to_owned(),
        (0, 0) if status.data.stripes_degraded > 0 => "waiting".to_owned(),
        (0, 0) if !repair.stalled_jobs.is_empty() => "no data is being moved".to_owned(),
        (0, 0) => "nothing to do".to_owned(),
        (0, waiting) => format!("{} waiting for a drive", counted(waiting, "chunk")),
        (planned, _) => format!("{} to rebuild", counted(planned, "chunk")),
    };
    let (chunks, size) = (counted(repair.chunks_rebuilt, "chunk"), bytes(repair.bytes_rebuilt));
    text.field("Repair", format!("{activity} ({chunks}, {size} rebuilt since startup)"));
    for job in jobs::active(&repair.jobs) {
        text.field("", jobs::summary(job));
    }
    if let Some(line) = durability::pending_loss(status) {
        text.field("", line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfers_are_shown_as_paused_during_a_recovery() {
        let mut status = ClusterStatus::default();
        status.transfers.migrations = 1;
        assert!(render_verbose(&status).contains("Transfers 1 migration"));
        status.recovery = Some(cairn_admin_api::api::recovery::Recovery::default());
        assert!(render_verbose(&status).contains("Transfers paused"));
    }

    #[test]
    fn delay_from_a_reboot_is_only_in_the_verbose_status() {
        let shown = |late_seconds| {
            let mut status = ClusterStatus::default();
            status.clock.late_seconds = late_seconds;
            status.set_problems(status.clock.findings().collect());
            [render(&status), render_verbose(&status)].map(|text| text.contains("confirm-clock"))
        };
        assert_eq!([180, 24 * 3600].map(shown), [[false, true], [true, true]]);
    }

    #[test]
    fn lost_data_has_its_own_headline() {
        let mut status = ClusterStatus::default();
        status.data.as_of_index = Some(1);
        status.verdict.get_or_insert_default().level = SafetyLevel::Degraded;
        assert!(render(&status).starts_with("NOT FULLY REDUNDANT"));
        status.data.stripes_lost = 1;
        status.verdict.get_or_insert_default().level = SafetyLevel::Lost;
        let text = render_verbose(&status);
        assert!(text.starts_with("DATA LOST") && text.contains("cannot rebuild the lost data"), "{text}");
    }
}
