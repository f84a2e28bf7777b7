//! `cairn tables restore`.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, anyhow};
use cairn_admin_api::api::history::{
    BucketRequest, CreateSnapshotRequest, DiffRequest, KeyChange, MomentRequest, ResolvedMoment,
};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::shell::quote;
use cairn_admin_api::format::{bytes, counted, timestamp};
use cairn_core::WallTime;
use cairn_tables::restore::{Effect, Plan, Restore};
use cairn_tables::{Error, Identifier, PREFIX};
use clap::Args;
use serde::Serialize;

use super::noun;
use super::transport::HttpTransport;
use crate::commands::history::{MOMENTS, parse_moment};
use crate::commands::pasteable::with_connection;
use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Table, Text};

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Bucket name
    bucket: String,
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment, help = format!("The moment to return to. {MOMENTS}"))]
    to: String,
    /// Only this table or view, and the names that a rename links to it. Write sales.orders, or sales/orders.v2 if a part has a dot
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    table: Option<Identifier>,
    /// Only show the plan
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl RestoreArgs {
    /// The command that restores the same tables to `moment`.
    fn command(&self, moment: &str) -> String {
        let bucket = &self.bucket;
        // Escape backticks in the name: `with_connection` would take one for the end of the command, and not add `--endpoint`.
        let name = self.table.as_ref().map(|id| quote(&id.to_string()).replace('`', r"'$'\x60''"));
        let table = name.map(|name| format!(" --table {name}")).unwrap_or_default();
        format!("`cairn tables restore {bucket} --to {moment}{table}`")
    }
}

#[derive(Debug, Serialize)]
struct Report<'a> {
    to: ResolvedMoment,
    #[serde(flatten)]
    plan: &'a Plan,
    /// The snapshot that undoes the restore; null if nothing was changed.
    undo: Option<String>,
    /// The reasons, other than skipped tables, why the result may differ from the state at `to`.
    problems: Vec<String>,
}

impl Report<'_> {
    fn is_complete(&self) -> bool {
        self.plan.skipped.is_empty() && self.problems.is_empty()
    }
}

const HIDDEN_VERSIONS: &str = "only an administrator can see and restore removed files that had an Object Lock";

pub async fn run(args: RestoreArgs) -> anyhow::Result<ExitCode> {
    let RestoreArgs { bucket, connection, .. } = &args;
    let transport = HttpTransport::connect(&connection.client()?).await?;
    let moment = MomentRequest { bucket: bucket.clone(), at: args.to.clone() };
    let past = transport.admin(endpoints::RESOLVE_MOMENT, &moment).await?;
    let history = transport.admin(endpoints::GET_HISTORY, &BucketRequest { bucket: bucket.clone() }).await?;
    // The retry command uses the resolved moment, because an age such as `2h` would mean a later moment by then.
    let repeat = args.command(&past.at.moment());

    let mut progress = Progress::new();
    progress.message(&format!("comparing {bucket} with {}", past.at.moment()));
    let overwritten = &overwritten_keys(&transport, bucket, past.at).await?;
    let restore = Restore { present: transport.catalog(bucket)?, past: transport.catalog(&past.alias)?, overwritten };
    let plan = restore.plan(args.table.as_ref()).await.context("nothing was restored")?;
    drop(progress);
    let mut report = Report { to: past.at, plan: &plan, undo: None, problems: Vec::new() };
    let mut text = render_plan(bucket, past.at, &plan);
    if history.has_object_lock && !history.caller_is_administrator {
        text += &format!("Warning: {HIDDEN_VERSIONS}.\n");
        report.problems.push(HIDDEN_VERSIONS.to_owned());
    }
    if args.dry_run || plan.is_empty() {
        output::print(connection.json, &report, text)?;
        return Ok(output::exit_code(report.is_complete()));
    }
    output::print_interim(connection.json, &text);
    output::confirm(args.yes, &format!("Restore these tables of {bucket}?"))?;

    let snapshot = take_snapshot(&transport, bucket).await;
    let snapshot = snapshot.context("nothing was restored, because the snapshot for undoing it cannot be taken")?;
    let undo = format!("To undo the restore: {}", args.command(&snapshot));
    output::print_interim(connection.json, &with_connection(&format!("Created snapshot {snapshot}. {undo}")));
    let failures = execute(restore, &plan).await.map_err(|it| anyhow!("{}. {undo}", explain(&it, &plan, &repeat)))?;
    report.problems.extend(failures.iter().map(|error| format!("not restored: {error}")));

    let mut text = Text::default();
    if report.is_complete() {
        text.line("The restore is complete. It does not check the data files of that moment, so query the tables.");
    } else {
        text.line("The restore has ended, with these exceptions:");
        let skipped = plan.skipped.iter().map(|it| format!("skipped: {}", it.identifier));
        text.list(skipped.chain(report.problems.clone()).map(|line| output::escape(&line)));
    }
    let removal = format!("The snapshot keeps all objects of {bucket} until `cairn snapshot rm {bucket} {snapshot}`");
    text.line(with_connection(&format!("{undo}\n{removal}")));
    report.undo = Some(snapshot);
    output::print(connection.json, &report, String::from(text))?;
    Ok(output::exit_code(report.is_complete()))
}

async fn overwritten_keys(
    transport: &HttpTransport,
    bucket: &str,
    since: ResolvedMoment,
) -> anyhow::Result<BTreeSet<String>> {
    let prefix = Some(PREFIX.to_owned());
    let mut request = DiffRequest { bucket: bucket.to_owned(), from: since.moment(), to: None, prefix, after: None };
    let mut keys = BTreeSet::new();
    loop {
        let page = transport.admin(endpoints::DIFF_BUCKET, &request).await?;
        keys.extend(page.keys.into_iter().filter(|it| it.change == KeyChange::Changed).map(|it| it.key));
        request.to = Some(page.to.moment());
        request.after = page.next;
        if request.after.is_none() {
            return Ok(keys);
        }
    }
}

/// Takes a snapshot and returns its name. It is protected only if the caller is an administrator, because any other caller could
/// then not delete it.
async fn take_snapshot(transport: &HttpTransport, bucket: &str) -> anyhow::Result<String> {
    let history = transport.admin(endpoints::GET_HISTORY, &BucketRequest { bucket: bucket.to_owned() }).await?;
    let request = CreateSnapshotRequest {
        bucket: history.bucket,
        name: Some(format!("before-restore-{}", history.now.index)),
        at: None,
        protected: history.caller_is_administrator,
    };
    Ok(transport.admin(endpoints::CREATE_SNAPSHOT, &request).await?.name)
}

async fn execute(restore: Restore<'_>, plan: &Plan) -> Result<Vec<Error>, Error> {
    let files: u64 = plan.entries.iter().map(|entry| entry.files).sum();
    let state = Mutex::new((Progress::new(), files));
    let report = |copied: u64| {
        let (progress, remaining) = &mut *state.lock().unwrap_or_else(PoisonError::into_inner);
        *remaining = remaining.saturating_sub(copied);
        match *remaining {
            0 => progress.message("updating the catalog"),
            files => progress.remaining(files, &format!("{} to copy", counted(files, "file"))),
        }
    };
    report(0);
    restore.execute(plan, &report).await
}

fn explain(error: &Error, plan: &Plan, repeat: &str) -> String {
    if *error != Error::Stale {
        // Replace backticks in the error, because in our messages they mark commands.
        let reason = output::escape(&error.to_string()).replace('`', "'");
        return format!("the restore is incomplete: {}. To complete it: {repeat}", reason.trim_end_matches('.'));
    }
    let state = if plan.is_atomic { "" } else { ", and other tables may already be restored" };
    format!("the restore has stopped: a table has changed since the plan{state}. Stop its writers, and run {repeat}")
}

fn verb(effect: Effect) -> &'static str {
    match effect {
        Effect::Recreate => "recreate",
        Effect::Revert => "revert",
        Effect::Repair => "repair",
        Effect::Drop => "drop",
    }
}

fn render_plan(bucket: &str, to: ResolvedMoment, plan: &Plan) -> String {
    let moment = format!("{} ({})", to.moment(), timestamp(WallTime(to.time_ms)));
    let mut table = Table::new(&["ACTION", "KIND", "NAME", "FILES TO COPY", "SIZE"]).align_right(3..=4);
    for it in &plan.namespaces {
        table.row(&[verb(it.effect), "namespace", &output::escape(&it.namespace.to_string()), "-", "-"]);
    }
    for it in &plan.entries {
        table.row(&[
            verb(it.effect),
            noun(it.kind),
            &output::escape(&it.identifier.to_string()),
            &it.files.to_string(),
            &bytes(it.bytes),
        ]);
    }
    let mut text = Text::default();
    if plan.is_empty() && !plan.skipped.is_empty() {
        text.line(format!("Some tables of {bucket} cannot be restored from {moment}. No other table has changed."));
    } else if plan.is_empty() {
        text.line(format!("There is nothing to restore in {bucket} from {moment}."));
    } else {
        text.line(format!("A restore of {bucket} to {moment} makes these changes, and deletes no file:"));
        text.append(&table.render());
        text.line("First stop engines that are expiring snapshots, removing orphans or purging: they would delete files again.");
    }
    if !plan.is_atomic {
        text.line("Warning: this is too large for one atomic commit. Readers will see the tables change one by one.");
    }
    if !plan.skipped.is_empty() {
        text.line("Skipped, because of damage that already existed then. Choose an earlier moment for these:");
        text.list(plan.skipped.iter().map(|it| output::escape(&format!("{}: {}", it.identifier, it.reason))));
    }
    text.into()
}
