//! What makes the data less safe than it looks: from what a running server says of itself, what its nodes answer, and what lies open on
//! this machine.

pub mod remedies;

use cairn_node::config::state_dir::{StateFileError, read_nodes};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cairn_core::Clock as _;
use cairn_core::clock::SystemClock;
use serde::{Deserialize, Serialize};

use crate::cli::AdminArgs;
use crate::client::target::usual_directory;
use crate::client::{self, AskError, Target};
use cairn_node::admin::STATUS_PATH;
use cairn_node::admin::doctor::{Examined, NODES_PATH};
use cairn_node::admin::status::certificates;
use cairn_node::admin::status::quorum::{NoQuorumReport, Quorum};
use cairn_node::admin::status::{Drive, Status};

/// What was found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Whether nothing is wrong now.
    pub sound: bool,
    /// What is wrong now, in sentences.
    pub wrong: Vec<String>,
    /// What to do about it, where the sentence does not say so itself.
    pub remedies: Vec<String>,
    /// What needs attention although nothing fails now.
    pub warnings: Vec<String>,
    /// What would be better, in sentences.
    pub advice: Vec<String>,
    /// The voters, if there is no quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum: Option<Quorum>,
}

/// Looks through a status.
pub fn examine(status: &Status) -> Report {
    let mut advice = Vec::new();
    let live: Vec<&Drive> = status.drives.iter().filter(|drive| drive.state != "lost").collect();
    let mut devices: BTreeMap<(&str, u64), Vec<&Drive>> = BTreeMap::new();
    for drive in &live {
        if let Some(device) = drive.device {
            devices.entry((&drive.node, device)).or_default().push(drive);
        }
    }
    for together in devices.values().filter(|together| together.len() > 1) {
        let names = together.iter().map(|drive| drive.label.as_str()).collect::<Vec<_>>().join(", ");
        let on_log = together.iter().filter(|drive| status.metadata.roster.contains(&drive.id)).count();
        let log = if on_log > 1 { " and of the operation log" } else { "" };
        advice.push(format!(
            "{names} share one device: chunks of one stripe{log} lie there side by side, and are lost together with it"
        ));
    }
    for drive in &live {
        let lacks = drive.engine.iter().flat_map(|engine| &engine.filesystem_lacks);
        advice.extend(lacks.map(|lacks| format!("the filesystem of {}: {lacks}", drive.label)));
    }
    if status.nodes.len() == 1 && live.len() < 3 {
        advice.push(format!("{} drives: with three one may be lost, with six any two", live.len()));
    }
    advice.extend(cairn_node::config::permissions::undecryptable_keys_advice(status.undecryptable_access_keys));
    let mut report = Report {
        sound: status.fully_redundant && !status.capacity.is_full(),
        wrong: status.reasons.clone(),
        remedies: remedies::remedies(status),
        warnings: status.damage_warnings().collect(),
        advice,
        quorum: None,
    };
    let findings = if status.capacity.is_full() { &mut report.wrong } else { &mut report.warnings };
    findings.extend(status.capacity.findings());
    report.remedies.extend(status.capacity.remedy());
    report
}

impl From<NoQuorumReport> for Report {
    fn from(report: NoQuorumReport) -> Self {
        let NoQuorumReport { stale, quorum, mut reasons, remedies, .. } = report;
        reasons.insert(0, format!("no quorum: {}", quorum.summary()));
        Self { wrong: reasons, remedies, warnings: vec![stale], quorum: Some(quorum), ..Self::default() }
    }
}

impl Report {
    /// Takes in what else is wrong now.
    pub fn add(&mut self, (wrong, advice): (Vec<String>, Vec<String>)) {
        self.sound &= wrong.is_empty();
        self.wrong.extend(wrong);
        self.advice.extend(advice);
    }
}

/// Asks a server, and looks at what lies on this machine.
pub async fn run(args: &AdminArgs) -> anyhow::Result<Report> {
    let (targets, clock) = (Target::find(args)?, SystemClock::start());
    let of_cluster = async {
        let status: Status = serde_json::from_slice(&client::any(&targets, STATUS_PATH, &*clock).await?)?;
        let mut report = examine(&status);
        report.add((Vec::from_iter(status.quarantine.warning()), Vec::new()));
        let found: Vec<Examined> = serde_json::from_slice(&client::any(&targets, NODES_PATH, &*clock).await?)?;
        report.add(cairn_node::admin::doctor::judge(&found));
        report.add(certificates::judge(found.iter().map(|node| (node.name(), node.certificates)), clock.wall()));
        anyhow::Ok((report, status))
    };
    let (mut report, status) = match of_cluster.await {
        Ok(found) => found,
        Err(error) => {
            return match error.downcast()? {
                AskError::NoQuorum(report) => Ok(Report::from(*report)),
                error => Err(error.into()),
            };
        }
    };
    if args.endpoint.is_none() {
        let dir = args.dir.clone().unwrap_or_else(usual_directory);
        report.add((
            cairn_node::config::permissions::examine(&dir),
            shared_device_advice(&dir, &status)?.into_iter().collect(),
        ));
    }
    Ok(report)
}

/// The report for people.
pub fn show(report: &Report) -> String {
    let mut text = String::new();
    let mut line = |line: &str| writeln!(text, "{line}").expect("a string takes every line");
    line(match (report.sound, report.warnings.is_empty()) {
        (true, true) => "Nothing is wrong now.",
        (true, false) => "Nothing is failing now, but there are warnings.",
        (false, _) => "Something is wrong now:",
    });
    report.wrong.iter().for_each(|wrong| line(&format!("  - {wrong}")));
    for (heading, items) in
        [("What to do:", &report.remedies), ("Warnings:", &report.warnings), ("Advice:", &report.advice)]
    {
        if !items.is_empty() {
            line(heading);
            items.iter().for_each(|item| line(&format!("  - {item}")));
        }
    }
    text
}

/// Reports a state directory that is outside the drives' directories but on the same filesystem as one of them.
fn shared_device_advice(dir: &Path, status: &Status) -> Result<Option<String>, StateFileError> {
    let unreadable = |error: std::io::Error| StateFileError { path: dir.to_owned(), source: error };
    let (device, local) = (dir.metadata().map_err(unreadable)?.dev(), read_nodes(dir)?);
    let mut drives = status.drives.iter().filter(|drive| local.iter().any(|node| node.id == drive.node));
    Ok(drives.find(|drive| drive.device == Some(device)).map(|drive| {
        let (dir, drive) = (dir.display(), &drive.label);
        format!(
            "the key files in {dir} are on the same disk as the drive {drive}: move them to a disk that holds no data"
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(devices: &[u64]) -> Status {
        let drives: Vec<serde_json::Value> = devices
            .iter()
            .enumerate()
            .map(|(number, device)| {
                serde_json::json!({
                    "id": format!("{number}"), "label": format!("disk-{number}"), "node": "n", "state": "active",
                    "problem": null, "chunks": 0, "bytes": 0, "garbage_bytes": 0, "allocated_bytes": 0,
                    "available_bytes": 0, "errors": 0, "device": device,
                })
            })
            .collect();
        serde_json::from_value(serde_json::json!({
            "version": "", "cluster": "", "fully_redundant": true, "reasons": [], "standard": "4+2",
            "data": {
                "survives_drives": 2, "stripes": 0, "stripes_by_margin": {}, "stripes_exposed": 0, "stripes_lost": 0,
                "stripes_unreachable": 0, "stripes_reshaped": 0, "stripes_to_reshape": 0, "stripes_needing_a_drive": 0,
                "chunks_missing": 0, "chunks_unreachable": 0, "as_of_index": 1,
            },
            "metadata": {
                "survives_drives": 2, "survives_nodes": 0, "voters": 1, "voters_wanted": 1, "leader": null, "copies": 3,
                "roster": ["0", "1", "2", "3", "4", "5"], "applied_index": 1, "run_index": 0,
            },
            "stored": {"buckets": 0, "objects": 0, "versions": 0, "bytes": 0, "bytes_in_metadata": 0},
            "nodes": [],
            "drives": drives,
            "repair": {
                "planned": 0, "waiting_for_a_drive": 0, "stripes_planned": 0, "stripes_recoded": 0, "held": null,
                "chunks_rebuilt": 0, "bytes_rebuilt": 0, "objects_packed": 0, "chunks_collected": 0,
                "orphans_condemned": 0, "failures": 0, "last_failure": null,
            },
        }))
        .unwrap()
    }

    #[test]
    fn a_full_drive_is_not_to_be_replaced() {
        let mut status = status(&[1, 2, 3]);
        let full = cairn_journal::JournalError::Full { path: "log".into(), available_bytes: 0, required_bytes: 1 };
        status.metadata.drives_left.insert("0".into(), full.to_string());
        status.drives[1].problem = Some(std::io::Error::from(rustix::io::Errno::NOSPC).to_string());
        status.drives[2].problem = Some(std::io::Error::from(rustix::io::Errno::IO).to_string());
        let replace: Vec<bool> = examine(&status).remedies.iter().map(|remedy| remedy.contains("replace")).collect();
        assert_eq!(replace, [false, false, true]);
    }

    #[test]
    fn drives_of_one_device_are_named_and_are_no_failure() {
        let report = examine(&status(&[1, 2, 3, 4, 5, 5]));
        assert!(report.sound);
        assert_eq!(report.advice.len(), 1, "{report:?}");
        assert!(report.advice[0].starts_with("disk-4, disk-5 share one device"), "{report:?}");
        assert!(report.advice[0].contains("operation log"));
        assert!(examine(&status(&[1, 2, 3, 4, 5, 6])).advice.is_empty());
    }
}
