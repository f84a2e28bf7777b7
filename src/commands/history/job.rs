//! `cairn bucket rewind`, `fork` and `job`.

use std::process::ExitCode;

use cairn_admin_api::api::history::{
    BucketRequest, ForkRequest, HistoryJob, HistoryJobKind, HistoryJobState, JobRequest, PlanRewindRequest, RewindPlan,
    StartRewindRequest,
};
use cairn_admin_api::client::{Client, ClientError};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, counted, counted_phrase, timestamp};
use cairn_core::WallTime;
use clap::Args;

use super::restore::with_backup_advice;
use super::{MOMENTS, describe_key, parse_moment};
use crate::commands::pasteable::with_connection;
use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Text};

#[derive(Debug, Args)]
pub struct RewindArgs {
    /// Bucket name
    bucket: String,
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment, help = format!("The moment to return to. {MOMENTS}"))]
    to: String,
    /// Only keys with this prefix
    #[arg(long)]
    prefix: Option<String>,
    /// Only show the plan
    #[arg(long, conflicts_with_all = ["yes", "wait"])]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Show progress until the rewind ends
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Args)]
pub struct ForkArgs {
    /// The bucket to fork
    bucket: String,
    /// The name of the new bucket
    new: String,
    #[arg(long, value_name = "MOMENT", value_parser = parse_moment, help = format!("{MOMENTS} [default: now]"))]
    at: Option<String>,
    /// Show progress until the fork is complete
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Args)]
pub struct JobArgs {
    /// Bucket name; for a fork, that of the new bucket
    bucket: String,
    /// Show progress until the job ends
    #[arg(long)]
    wait: bool,
    /// Stop the job. What it has done remains
    #[arg(long, conflicts_with = "wait")]
    cancel: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn rewind(args: RewindArgs) -> anyhow::Result<ExitCode> {
    let RewindArgs { bucket, to, prefix, dry_run, yes, wait, connection } = args;
    let client = connection.client()?;
    let request = PlanRewindRequest { bucket: bucket.clone(), to: to.clone(), prefix: prefix.clone(), after: None };
    let plan = match plan(&client, request).await {
        Ok(plan) => plan,
        Err(error) => return Err(with_backup_advice(&client, error, &bucket, prefix.as_deref(), Some(&to)).await),
    };
    let (text, to) = (render_plan(&bucket, prefix.as_deref(), &plan), plan.to.moment());
    if dry_run || plan.restore + plan.delete == 0 {
        output::print(connection.json, &plan, text)?;
        return Ok(ExitCode::SUCCESS);
    }
    output::print_interim(connection.json, &text);
    output::confirm(yes, &format!("Rewind {bucket}?"))?;
    let job = client.call(endpoints::START_REWIND, &StartRewindRequest { bucket: bucket.clone(), to, prefix }).await?;
    report((&client, connection.json), &bucket, job, wait, Some(plan.restore + plan.delete)).await
}

async fn plan(client: &Client, mut request: PlanRewindRequest) -> Result<RewindPlan, ClientError> {
    let (mut plan, mut progress) = (client.call(endpoints::PLAN_REWIND, &request).await?, Progress::new());
    while plan.next.is_some() {
        progress.message(&format!("planning: {} so far", counted(plan.restore + plan.delete, "key")));
        (request.to, request.after) = (plan.to.moment(), plan.next.take());
        plan.add(client.call(endpoints::PLAN_REWIND, &request).await?);
    }
    Ok(plan)
}

fn render_plan(bucket: &str, prefix: Option<&str>, plan: &RewindPlan) -> String {
    let subject = prefix.map_or_else(|| bucket.to_owned(), |prefix| format!("{bucket}/{}*", output::escape(prefix)));
    let (mut text, moment) = (Text::default(), plan.to.moment());
    let keys = plan.restore + plan.delete;
    if keys == 0 {
        return format!("Nothing in {subject} differs from {moment}.\n");
    }
    let (restore, restore_bytes) = (counted(plan.restore, "key"), bytes(plan.restore_bytes));
    let (delete, delete_bytes) = (counted(plan.delete, "key"), bytes(plan.delete_bytes));
    text.line(format!(
        "A rewind of {subject} to {moment} restores {restore} ({restore_bytes}) and deletes {delete} ({delete_bytes}):"
    ));
    plan.sample.iter().for_each(|key| text.line(format!("  {}", describe_key(key))));
    if let more @ 1.. = keys.saturating_sub(plan.sample.len() as u64) {
        text.line(format!("  and {more} more"));
    }
    text.append(&warnings(bucket, plan));
    text.into()
}

pub(super) fn warnings(bucket: &str, plan: &RewindPlan) -> String {
    let (mut text, moment) = (Text::default(), plan.to.moment());
    if plan.public > 0 {
        let objects = counted_phrase(plan.public, "object gets", "objects get");
        text.line(format!("Warning: {objects} a public ACL back."));
    }
    if plan.changes_tables {
        text.line(with_connection(&format!(
            "Warning: this changes Iceberg tables, and damages those that an engine is writing. Stop all engines first, or use \
             `cairn tables restore {bucket} --to {moment}`."
        )));
    }
    if plan.exceeds_quota() {
        text.line(
            "Warning: a quota will refuse some of the keys. The operator can raise it: see `cairn limit set --help`.",
        );
    }
    text.into()
}

pub async fn fork(ForkArgs { bucket, new, at, wait, connection }: ForkArgs) -> anyhow::Result<ExitCode> {
    let client = connection.client()?;
    let job = client.call(endpoints::FORK_BUCKET, &ForkRequest { bucket, name: new.clone(), at }).await?;
    report((&client, connection.json), &new, job, wait, None).await
}

pub async fn show(JobArgs { bucket, wait, cancel, connection }: JobArgs) -> anyhow::Result<ExitCode> {
    let client = connection.client()?;
    let job = if cancel {
        client.call(endpoints::CANCEL_HISTORY_JOB, &BucketRequest { bucket: bucket.clone() }).await?
    } else {
        client.call(endpoints::GET_HISTORY_JOB, &JobRequest { bucket: bucket.clone(), wait: None }).await?
    };
    report((&client, connection.json), &bucket, job, wait, None).await
}

/// Prints a job, after waiting for its end if `wait` is set. `planned` is the number of keys that it is expected to change.
async fn report(
    (client, json): (&Client, bool),
    bucket: &str,
    mut job: HistoryJob,
    wait: bool,
    planned: Option<u64>,
) -> anyhow::Result<ExitCode> {
    let (mut progress, started_ms) = (Progress::new(), job.started_ms);
    while wait && job.state == HistoryJobState::Running {
        let request = JobRequest { bucket: bucket.to_owned(), wait: Some(2) };
        job = client.call(endpoints::GET_HISTORY_JOB, &request).await?;
        anyhow::ensure!(job.started_ms == started_ms, "the job has ended, and {bucket} already has a new one");
        match (job.state, planned) {
            (HistoryJobState::Running, Some(keys)) => {
                progress.remaining(keys.saturating_sub(job.done), &describe(&job))
            }
            (HistoryJobState::Running, None) => progress.message(&describe(&job)),
            _ => {}
        }
    }
    drop(progress);
    let mut text = Text::default();
    text.line(describe(&job));
    text.list(job.exceptions.iter().map(|text| output::escape(text)));
    if job.state == HistoryJobState::Running {
        text.line(format!("To follow it: cairn bucket job {bucket} --wait"));
    }
    if let Some(undo) = &job.undo {
        let prefix = format!(" --prefix '{}'", output::escape(&job.prefix).replace('\'', r"'\''"));
        let prefix = if job.prefix.is_empty() { "" } else { &prefix };
        text.line(format!("To undo it: cairn bucket rewind {bucket} --to {undo}{prefix}"));
        text.line(match job.undo_expires_ms {
            Some(time) => format!("That snapshot expires at {}.", timestamp(WallTime(time))),
            None => "That snapshot does not expire, so delete it when you have checked the result.".to_owned(),
        });
    }
    output::print(json, &job, text.into())?;
    Ok(output::exit_code(!wait || (job.state == HistoryJobState::Finished && job.refused == 0)))
}

pub fn describe(job: &HistoryJob) -> String {
    let HistoryJob { state, source_index, done, skipped, refused, .. } = job;
    let mut text = match job.kind {
        HistoryJobKind::Rewind => format!("Rewind to i{source_index} {state}: {} changed", counted(done, "key")),
        HistoryJobKind::Fork => format!("Fork at i{source_index} {state}: {} copied", counted(done, "version")),
    };
    for (count, what) in [(skipped, "skipped because of newer writes"), (refused, "refused")] {
        text.extend((*count > 0).then(|| format!(", {count} {what}")));
    }
    if job.awaits_recovery {
        text.push_str("; it continues after `cairn recover finish`");
    }
    if job.is_paused {
        text.push_str("; it is paused until an administrator runs `cairn jobs resume rewind-and-fork`");
    }
    text
}
