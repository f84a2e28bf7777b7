//! `cairn doctor`: finds problems in the cluster status, in probes of each node and in local key files, and suggests fixes.

mod nodes;

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use cairn_admin_api::api::quorum::{NoQuorumReport, Quorum};
use cairn_admin_api::api::status::{ClusterStatus, undecryptable_keys_advice};
use cairn_admin_api::client::{Client, ClientError};
use cairn_admin_api::format::{advice, backup, capacity, consumer, durability};
use cairn_admin_api::{Empty, endpoints};
use cairn_node::config::permissions;
use cairn_node::config::state_dir::read_nodes;
use serde::Serialize;

use super::kms;
use super::pasteable::with_connection;
use crate::connection::{ConnectionArgs, across_restart};
use crate::output::{self, Text};

/// Above this number of object versions, skip the check for missing master keys, because it reads every version.
const KEY_SCAN_VERSIONS_MAX: u64 = 1_000_000;

#[derive(Debug, Default, Serialize)]
struct Report {
    /// Whether there are no problems. Warnings and advice do not count.
    healthy: bool,
    problems: Vec<String>,
    /// Fixes for the problems whose description does not include one.
    remedies: Vec<String>,
    /// Conditions that need attention although nothing has failed.
    warnings: Vec<String>,
    advice: Vec<String>,
    /// Where the nodes keep their metadata.
    metadata: Vec<String>,
    /// Whether the next drive failure is repaired without an operator, and what to do if not.
    healing: Option<String>,
    /// The voter counts, if there is no quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    quorum: Option<Quorum>,
}

impl Report {
    fn add(&mut self, (problems, advice): (Vec<String>, Vec<String>)) {
        self.healthy &= problems.is_empty();
        self.problems.extend(problems);
        self.advice.extend(advice);
    }
}

impl From<NoQuorumReport> for Report {
    fn from(report: NoQuorumReport) -> Self {
        let NoQuorumReport { stale, quorum, mut reasons, remedies, .. } = report;
        reasons.insert(0, format!("no quorum: {}", quorum.summary()));
        Self { problems: reasons, remedies, warnings: vec![stale], quorum: Some(quorum), ..Self::default() }
    }
}

pub async fn run(args: ConnectionArgs) -> anyhow::Result<ExitCode> {
    let report = match check_cluster(&args.client()?).await {
        Ok((mut report, status)) => {
            if args.endpoint.is_none() {
                let dir = args.directory();
                report.add((permissions::check(&dir), Vec::from_iter(shared_device_advice(&dir, &status)?)));
            }
            report
        }
        Err(ClientError::NoQuorum(report)) => Report::from(*report),
        Err(error) => return Err(error.into()),
    };
    output::print(args.json, &report, with_connection(&render(&report)))?;
    Ok(output::exit_code(report.healthy))
}

async fn check_cluster(client: &Client) -> Result<(Report, ClusterStatus), ClientError> {
    let status = across_restart(|| client.call(endpoints::GET_STATUS, &Empty {})).await?;
    let mut report = check_status(&status);
    let rollback = cairn_admin_api::format::recovery::warning(&status).or_else(|| advice::quarantine_warning(&status));
    report.add((Vec::from_iter(rollback), Vec::new()));
    report.add((status.repair.restarted_tasks.iter().map(ToString::to_string).collect(), Vec::new()));
    report.warnings.extend(status.repair.paused.then(|| cairn_repair::status::jobs::PAUSED.to_owned()));
    for job in &status.repair.stalled_jobs {
        if job.is_problem {
            report.add((vec![job.message.clone()], Vec::new()));
        } else {
            report.warnings.push(job.message.clone());
        }
    }
    let probes = client.call(endpoints::CHECK_NODES, &Empty {}).await?;
    report.add(nodes::check(&probes));
    report.add((Vec::from_iter(status.clock.problem()), Vec::new()));
    report.warnings.extend(status.clock.warning());
    let is_new = |line: &&String| {
        [&report.problems, &report.remedies, &report.warnings, &report.advice].iter().all(|lines| !lines.contains(line))
    };
    let other_advice: Vec<String> = status.advice.iter().filter(is_new).cloned().collect();
    report.advice.extend(other_advice);
    if let Err(error) = check_master_keys(client, &status, &mut report).await {
        report.warnings.push(format!("the master keys could not be checked: {error}"));
    }
    Ok((report, status))
}

async fn check_master_keys(client: &Client, status: &ClusterStatus, report: &mut Report) -> Result<(), ClientError> {
    let keys = client.call(endpoints::GET_KMS, &Empty {}).await?;
    report.add((kms::node_problems(&keys), Vec::new()));
    report.warnings.extend(kms::warning(&keys));
    if status.stored.versions > KEY_SCAN_VERSIONS_MAX {
        report
            .advice
            .push("run `cairn kms status` to check that no master key is missing; it reads all metadata".into());
        return Ok(());
    }
    let usage = client.call(endpoints::GET_KMS_USAGE, &Empty {}).await?;
    report.add((kms::usage_problems(&keys, &usage), Vec::new()));
    Ok(())
}

fn check_status(status: &ClusterStatus) -> Report {
    let verdict = status.verdict();
    let backups = |lapsed: bool| status.backups.iter().filter(move |it| it.lapsed == lapsed).filter_map(backup::advice);
    let mut report = Report {
        healthy: !verdict.needs_attention,
        problems: verdict
            .problems()
            .into_iter()
            .chain(verdict.lapses.iter().map(|lapse| lapse.message.clone()))
            .collect(),
        remedies: advice::remedies(status),
        warnings: advice::damage_warnings(status).chain(backups(false)).collect(),
        advice: advice::metadata_advice(status),
        metadata: advice::metadata_locations(status),
        healing: status.durability.as_ref().map(|estimate| durability::healing(status, estimate)),
        quorum: None,
    };
    report.add((backups(true).collect(), Vec::new()));
    report.warnings.extend(consumer::warnings(&status.transfers).iter().map(|warning| output::escape(warning)));
    report.warnings.extend(verdict.caveats().map(|finding| match &finding.remedy {
        // Show the remedy for a warning only if the cluster is healthy. During a failure, following it could drain a needed
        // drive.
        Some(remedy) if verdict.level.is_healthy() => format!("{}. {remedy}", finding.message),
        _ => finding.message.clone(),
    }));
    report.add((Vec::from_iter(undecryptable_keys_advice(status.undecryptable_access_keys)), Vec::new()));
    let findings = if status.capacity.is_full() { &mut report.problems } else { &mut report.warnings };
    findings.extend(capacity::findings(&status.capacity));
    report.remedies.extend(capacity::remedy(&status.capacity));
    report
}

/// Warns if the key files in `dir` are on the same device as one of this machine's drives.
fn shared_device_advice(dir: &Path, status: &ClusterStatus) -> anyhow::Result<Option<String>> {
    let device = dir.metadata().with_context(|| dir.display().to_string())?.dev();
    let local = read_nodes(dir)?;
    let mut drives = status.drives.iter().filter(|drive| local.iter().any(|node| node.id == drive.node));
    Ok(drives.find(|drive| drive.device == Some(device)).map(|drive| {
        let (dir, drive) = (dir.display(), &drive.label);
        format!(
            "the key files in {dir} are on the same disk as the drive {drive}: move them to a disk that holds no data"
        )
    }))
}

fn render(report: &Report) -> String {
    let mut text = Text::default();
    text.line(match (report.healthy, report.warnings.is_empty()) {
        (true, true) => "No problems found.",
        (true, false) => "No problems found, but there are warnings.",
        (false, _) => "Problems:",
    });
    text.list(&report.problems);
    for (heading, items) in [
        ("What to do:", &report.remedies),
        ("Warnings:", &report.warnings),
        ("Advice:", &report.advice),
        ("Metadata:", &report.metadata),
        ("Healing:", &Vec::from_iter(report.healing.clone())),
    ] {
        if !items.is_empty() {
            text.line(heading);
            text.list(items);
        }
    }
    text.into()
}

#[cfg(test)]
mod tests {
    use cairn_admin_api::api::drive::{Drive, DriveState};
    use cairn_admin_api::api::status::ExcludedDrive;
    use cairn_admin_api::api::verdict::{SafetyLevel, SafetyMargin, Verdict};

    use super::*;

    fn set_verdict(status: &mut ClusterStatus, level: SafetyLevel, data_margin: Option<i32>) {
        let margin = |drives| SafetyMargin { drives, ..SafetyMargin::default() };
        status.verdict =
            Some(Verdict { level, data: margin(data_margin), metadata: margin(Some(0)), ..Verdict::default() });
    }

    /// A healthy cluster with one drive on each of these devices.
    fn cluster(devices: &[u64]) -> ClusterStatus {
        let mut status = ClusterStatus::default();
        set_verdict(&mut status, SafetyLevel::Safe, Some(0));
        for (number, &device) in devices.iter().enumerate() {
            status.metadata.log_drives.push(number.to_string());
            status.drives.push(Drive {
                id: number.to_string(),
                label: format!("disk-{number}"),
                available_bytes: Some(0),
                device: Some(device),
                ..Drive::default()
            });
        }
        status
    }

    #[test]
    fn full_drive_is_not_recommended_for_replacement() {
        let mut status = cluster(&[1, 2, 3]);
        status
            .metadata
            .excluded_drives
            .insert("0".into(), ExcludedDrive { reason: "disk full".into(), out_of_space: true });
        (status.drives[1].problem, status.drives[1].out_of_space) = (Some("disk full".into()), true);
        status.drives[2].problem = Some("I/O error".into());
        let replace: Vec<bool> =
            check_status(&status).remedies.iter().map(|remedy| remedy.contains("replace")).collect();
        assert_eq!(replace, [false, false, true]);
    }

    #[test]
    fn restart_is_discouraged_only_if_a_detached_drive_may_be_needed() {
        let mut status = cluster(&[1, 2, 3]);
        status.drives[0].problem = Some("it was moved".into());
        status.drives[0].fault = Some(cairn_core::fault::FaultKind::Detached);
        status.data.stripes_needing_a_drive = 1;
        for margin in [None, Some(0)] {
            set_verdict(&mut status, SafetyLevel::Unprotected, margin);
            let remedies = check_status(&status).remedies;
            assert_eq!((remedies.len(), remedies[0].contains("do not restart")), (1, margin.is_none()));
        }
    }

    #[test]
    fn read_only_drive_that_may_be_needed_is_kept_attached() {
        let mut status = cluster(&[1, 2, 3]);
        status.drives[0].problem = Some("I/O error".into());
        for margin in [None, Some(0)] {
            set_verdict(&mut status, SafetyLevel::Unprotected, margin);
            assert_eq!(check_status(&status).remedies[0].contains("keep it attached"), margin.is_none());
        }
    }

    #[test]
    fn stripes_that_wait_for_re_encoding_call_for_a_drive() {
        let mut status = cluster(&[1, 2, 3]);
        set_verdict(&mut status, SafetyLevel::Degraded, None);
        (status.drives[0].state, status.drives[0].chunks) = (DriveState::Lost, 1);
        assert!(check_status(&status).remedies[0].starts_with("Wait for repair"));
        status.data.stripes_to_reencode = 1;
        assert!(check_status(&status).remedies[0].contains("`cairn drive add DIR`"));
    }
}
