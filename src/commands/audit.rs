//! `cairn audit`: starts an audit, polls it until it finishes, and prints the report.

use std::process::ExitCode;

use cairn_admin_api::api::audit::{AuditProgress, AuditReport, AuditRequest, AuditedDrive, StartAuditRequest};
use cairn_admin_api::endpoints;
use cairn_node::format::bytes;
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
            AuditProgress::Counting { rows } => progress.message(&format!("{rows} rows counted")),
            AuditProgress::Comparing { stripes } => {
                progress.message(&format!("{stripes} stripes compared with the drives"))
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

fn render(report: &AuditReport) -> String {
    let mut text = Text::default();
    text.line(if report.consistent { "CONSISTENT" } else { "NOT CONSISTENT" });
    text.list(
        report.mismatches.iter().map(|mismatch| {
            format!("{}: recorded {}, found {}", mismatch.subject, mismatch.recorded, mismatch.counted)
        }),
    );
    text.list(report.truncated.then_some("further mismatches are omitted"));
    text.list(report.drives.iter().filter_map(drive_problem));
    let quarantined: u64 = report.drives.iter().filter_map(|drive| Some(drive.inventory.as_ref()?.quarantined)).sum();
    if quarantined > 0 {
        text.list([format!("{quarantined} chunks are quarantined; see `cairn repair quarantine ls`")]);
    }
    text.line("");
    text.line(format!(
        "{} rows at index {} in {:.1} s: {} stripes, {} extents, of which {} are inline ({})",
        report.rows,
        report.index,
        report.took_ms as f64 / 1000.0,
        report.stripes,
        report.extents,
        report.extents_in_metadata,
        bytes(report.bytes_in_metadata)
    ));
    for bucket in &report.buckets {
        let (name, size) = (&bucket.name, bytes(bucket.bytes));
        text.line(format!("  bucket {name}: {} objects, {} versions, {size}", bucket.objects, bucket.versions));
    }
    for drive in &report.drives {
        let AuditedDrive { id, label, state, chunks, garbage_chunks, .. } = drive;
        let (size, garbage) = (bytes(drive.bytes), bytes(drive.garbage_bytes));
        let on_disk = drive.inventory.as_ref().map_or_else(String::new, |found| {
            format!(
                "; on disk: {} referenced, {} garbage, {} unreferenced",
                found.present, found.garbage, found.unreferenced
            )
        });
        text.line(format!("  drive {label} ({id}, {state}): {chunks} chunks, {size}; garbage: {garbage_chunks} chunks, {garbage}{on_disk}"));
    }
    text.into()
}

fn drive_problem(drive: &AuditedDrive) -> Option<String> {
    let inventory = drive.inventory.as_ref()?;
    let problem = match (&inventory.problem, inventory.missing) {
        (Some(problem), _) => format!("could not be checked: {problem}"),
        (None, 0) => return None,
        (None, missing) => format!("{missing} chunks are missing"),
    };
    Some(format!("drive {} ({}): {problem}", drive.label, drive.id))
}
