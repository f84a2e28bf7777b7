//! `cairn audit`: starts an audit, polls it until it finishes, and prints the report.

use std::process::ExitCode;

use cairn_admin_api::api::audit::{AuditProgress, AuditReport, AuditRequest, AuditedDrive, StartAuditRequest};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, counted, counted_phrase};
use clap::Args;

use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Text};

/// How long each poll waits for the result, and therefore how often the progress is updated.
const POLL_SECONDS: u64 = 1;

#[derive(Debug, Args)]
pub struct AuditArgs {
    /// Also check the chunks on the drives
    #[arg(long)]
    physical: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(AuditArgs { physical, connection }: AuditArgs) -> anyhow::Result<ExitCode> {
    let client = connection.client()?;
    // An audit id is valid only on the node that started it.
    let (target, mut audit) = client.call_any(endpoints::START_AUDIT, &StartAuditRequest { physical }).await?;
    let mut progress = Progress::new();
    let report = loop {
        match audit.progress {
            AuditProgress::Done(report) => break report,
            AuditProgress::Failed { reason } => anyhow::bail!("the audit failed: {reason}"),
            AuditProgress::Counting { rows: 0 } => {}
            AuditProgress::Counting { rows } => progress.message(&format!("{} counted", counted(rows, "row"))),
            AuditProgress::Comparing { stripes } => {
                progress.message(&format!("{} compared with the drives", counted(stripes, "stripe")))
            }
        }
        audit = client
            .call_target(target, endpoints::GET_AUDIT, &AuditRequest { id: audit.id, wait: POLL_SECONDS })
            .await?;
    };
    drop(progress);
    output::print(connection.json, &report, render(&report))?;
    Ok(output::exit_code(report.consistent))
}

/// The first line of the report. A drive that could not be checked makes the audit incomplete, not inconsistent.
fn headline(report: &AuditReport) -> String {
    if report.consistent {
        return "CONSISTENT".to_owned();
    }
    let inventories = || report.drives.iter().filter_map(|drive| drive.inventory.as_ref());
    if !report.mismatches.is_empty() || report.truncated || inventories().any(|found| found.missing > 0) {
        return "NOT CONSISTENT".to_owned();
    }
    let unchecked = inventories().filter(|found| found.problem.is_some()).count();
    format!("INCOMPLETE: {} could not be checked; no mismatch was found elsewhere", counted(unchecked, "drive"))
}

fn render(report: &AuditReport) -> String {
    let mut text = Text::default();
    text.line(headline(report));
    text.list(
        report.mismatches.iter().map(|mismatch| {
            format!("{}: recorded {}, found {}", mismatch.subject, mismatch.recorded, mismatch.counted)
        }),
    );
    text.list(report.truncated.then_some("further mismatches are omitted"));
    text.list(report.drives.iter().filter_map(drive_problem));
    let quarantined: u64 = report.drives.iter().filter_map(|drive| Some(drive.inventory.as_ref()?.quarantined)).sum();
    if quarantined > 0 {
        let chunks = counted_phrase(quarantined, "chunk is", "chunks are");
        text.list([format!("{chunks} quarantined; see `cairn repair quarantine ls`")]);
    }
    text.line("");
    text.line(format!(
        "{} at index {} in {:.1} s: {}, {}, of which {} inline ({})",
        counted(report.rows, "row"),
        report.index,
        report.took_ms as f64 / 1000.0,
        counted(report.stripes, "stripe"),
        counted(report.extents, "extent"),
        counted_phrase(report.extents_in_metadata, "is", "are"),
        bytes(report.bytes_in_metadata)
    ));
    for bucket in &report.buckets {
        let (name, size) = (&bucket.name, bytes(bucket.bytes));
        let (objects, versions) = (counted(bucket.objects, "object"), counted(bucket.versions, "version"));
        text.line(format!("  bucket {name}: {objects}, {versions}, {size}"));
    }
    for drive in &report.drives {
        let AuditedDrive { id, label, state, chunks, garbage_chunks, .. } = drive;
        let (chunks, garbage_chunks) = (counted(chunks, "chunk"), counted(garbage_chunks, "chunk"));
        let (size, garbage) = (bytes(drive.bytes), bytes(drive.garbage_bytes));
        let on_disk = drive.inventory.as_ref().map_or_else(String::new, |found| {
            format!(
                "; on disk: {} referenced, {} garbage, {} unreferenced",
                found.present, found.garbage, found.unreferenced
            )
        });
        text.line(format!(
            "  {label} ({id}, {state}): {chunks}, {size}; garbage: {garbage_chunks}, {garbage}{on_disk}"
        ));
    }
    text.into()
}

fn drive_problem(drive: &AuditedDrive) -> Option<String> {
    let inventory = drive.inventory.as_ref()?;
    let problem = match (&inventory.problem, inventory.missing) {
        (Some(problem), _) => format!("could not be checked: {problem}"),
        (None, 0) => return None,
        (None, missing) => format!("{} missing", counted_phrase(missing, "chunk is", "chunks are")),
    };
    Some(format!("drive {} ({}): {problem}", drive.label, drive.id))
}
