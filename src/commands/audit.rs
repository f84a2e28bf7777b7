//! `cairn audit`: begins one, waits for it, prints what it found.

use std::fmt::Write;
use std::time::Duration;

use cairn_core::clock::SystemClock;

use crate::cli::AuditArgs;
use crate::client::{self, Question, Target};
use crate::output::progress::Progress;
use crate::output::status;
use cairn_node::admin::audit;
use cairn_node::admin::audit::{AUDIT_PATH, Begun, Drive, Report};

/// How long one question waits for the end: no longer than somebody who watches wants to see nothing new.
const WAIT: Duration = Duration::from_secs(1);

/// Has an audit made, by the first node that answers; the one that has begun it finishes it.
pub async fn run(args: &AuditArgs) -> anyhow::Result<Report> {
    let targets = Target::find(&args.server)?;
    let clock = SystemClock::start();
    let query = if args.physical { "physical=1" } else { "" };
    let (target, answer) = client::first_of(&targets, Question::change(AUDIT_PATH, query), &*clock).await?;
    let mut told: Begun = serde_json::from_slice(&answer)?;
    let mut progress = Progress::shown();
    loop {
        match told.progress {
            audit::Progress::Done(report) => return Ok(*report),
            audit::Progress::Failed { reason } => anyhow::bail!("the audit broke off: {reason}"),
            audit::Progress::Counting { rows } => progress.say(&format!("{rows} rows counted")),
            audit::Progress::Comparing { stripes } => {
                progress.say(&format!("{stripes} stripes compared with the drives"));
            }
        }
        let query = format!("id={}&wait={}", told.id, WAIT.as_secs());
        told = serde_json::from_slice(&client::ask(target, Question::get(AUDIT_PATH, &query), &*clock).await?)?;
    }
}

/// The report for a person.
pub fn show(report: &Report) -> String {
    let mut text = String::new();
    let mut line = |said: String| writeln!(text, "{said}").expect("a string takes every line");
    line(if report.balanced { "BALANCED".to_owned() } else { "DOES NOT BALANCE".to_owned() });
    for imbalance in &report.imbalances {
        line(format!("  - {}: the ledger says {}, and there is {}", imbalance.of, imbalance.kept, imbalance.counted));
    }
    if report.more {
        line("  - and more, which is not told".to_owned());
    }
    for (drive, problem) in report.drives.iter().filter_map(|drive| Some((drive, problem(drive)?))) {
        line(format!("  - drive {} ({}): {problem}", drive.id, drive.label));
    }
    let inventories = report.drives.iter().filter_map(|drive| drive.inventory.as_ref());
    let quarantined: u64 = inventories.map(|inventory| inventory.quarantined).sum();
    if quarantined > 0 {
        line(format!("  - {quarantined} chunks that no row names are quarantined; see `cairn repair quarantine ls`"));
    }
    line(String::new());
    line(format!(
        "{} rows at index {} in {:.1} s: {} stripes, {} extents, {} of them with {} in the metadata",
        report.rows,
        report.index,
        report.took_ms as f64 / 1000.0,
        report.stripes,
        report.extents,
        report.extents_in_metadata,
        status::bytes(report.bytes_in_metadata)
    ));
    for bucket in &report.buckets {
        let (name, bytes) = (&bucket.name, status::bytes(bucket.bytes));
        line(format!("  bucket {name}: {} objects, {} versions, {bytes}", bucket.objects, bucket.versions));
    }
    for drive in &report.drives {
        let (bytes, garbage) = (status::bytes(drive.bytes), status::bytes(drive.garbage_bytes));
        let (id, label, state) = (&drive.id, &drive.label, &drive.state);
        let counted = format!("{} chunks, {bytes}; garbage: {} chunks, {garbage}", drive.chunks, drive.garbage_chunks);
        let held = drive.inventory.as_ref().map_or_else(String::new, |held| {
            let (present, unnamed) = (held.present, held.unnamed);
            format!("; the drive has {present} of them, {} of the garbage, {unnamed} that no row names", held.garbage)
        });
        line(format!("  drive {id} ({label}, {state}): {counted}{held}"));
    }
    text
}

/// What is wrong with what a drive holds.
fn problem(drive: &Drive) -> Option<String> {
    let held = drive.inventory.as_ref()?;
    match (&held.problem, held.missing) {
        (Some(problem), _) => Some(format!("could not be compared: {problem}")),
        (None, 0) => None,
        (None, missing) => Some(format!("{missing} chunks are missing")),
    }
}
