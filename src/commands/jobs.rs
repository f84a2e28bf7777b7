//! `cairn jobs`: lists, shows, pauses and resumes background jobs.

use anyhow::Context as _;
use cairn_admin_api::api::jobs::{JobList, JobName, JobReport};
use cairn_admin_api::format::{background, counted, duration};
use cairn_admin_api::{Empty, endpoints};
use clap::{Args, Subcommand};

use crate::connection::ConnectionArgs;
use crate::output::{self, Table, Text};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct JobsArgs {
    #[command(subcommand)]
    command: Option<JobsCommand>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Subcommand)]
enum JobsCommand {
    /// List all background jobs (the default)
    #[command(after_help = "Examples:\n  cairn jobs ls\n  cairn jobs ls --json")]
    Ls(ConnectionArgs),
    /// Show a job's progress, its last error, and its state on each node
    #[command(after_help = "Example:\n  cairn jobs show expiration")]
    Show(JobArgs),
    /// Pause a job on all nodes, after its current step
    ///
    /// The pause lasts across restarts. Some jobs cannot be paused; `cairn jobs show` gives the reason.
    #[command(after_help = "Example:\n  cairn jobs pause expiration")]
    Pause(JobArgs),
    /// Let a paused job continue where it stopped
    #[command(after_help = "Example:\n  cairn jobs resume expiration")]
    Resume(JobArgs),
}

#[derive(Debug, Args)]
struct JobArgs {
    /// Name of the job, as in `cairn jobs ls`
    name: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(args: JobsArgs) -> anyhow::Result<()> {
    match args.command.unwrap_or(JobsCommand::Ls(args.connection)) {
        JobsCommand::Ls(connection) => {
            let list = fetch(&connection).await?;
            output::print(connection.json, &list, render_list(&list))
        }
        JobsCommand::Show(job) => show(&job).await,
        JobsCommand::Pause(job) => {
            job.connection.client()?.call(endpoints::PAUSE_JOB, &JobName { name: job.name.clone() }).await?;
            show(&job).await
        }
        // Show the job afterwards, because something else, such as `cairn repair pause`, may still keep it from running.
        JobsCommand::Resume(job) => {
            job.connection.client()?.call(endpoints::RESUME_JOB, &JobName { name: job.name.clone() }).await?;
            show(&job).await
        }
    }
}

async fn fetch(connection: &ConnectionArgs) -> anyhow::Result<JobList> {
    let list = connection.client()?.call(endpoints::LIST_JOBS, &Empty {}).await?;
    for node in &list.missing_nodes {
        output::notice(background::missing(node));
    }
    Ok(list)
}

async fn show(args: &JobArgs) -> anyhow::Result<()> {
    let list = fetch(&args.connection).await?;
    let job = list.jobs.iter().find(|job| job.status.name == args.name);
    let job = job.with_context(|| background::unknown(&args.name))?;
    output::print(args.connection.json, job, render_job(job))
}

fn render_list(list: &JobList) -> String {
    let mut table = Table::new(&["JOB", "STATE", "NODE", "FAILURES", "DETAIL"]);
    for job in &list.jobs {
        let status = &job.status;
        let failures = status.failures.to_string();
        let detail = output::escape(background::detail(status));
        table.row(&[&status.name, background::state(status), &background::location(job), &failures, &detail]);
    }
    table.align_right(3..=3).render()
}

fn render_job(job: &JobReport) -> String {
    let status = &job.status;
    let mut text = Text::default();
    text.field("Job", format!("{}: {}", status.name, job.description));
    text.field("State", background::state(status));
    if let Some(reason) = &status.reason {
        text.field("Reason", output::escape(reason));
    }
    if let Some(position) = &status.position {
        let origin = if status.resumed { " (continued after a restart or a change of leader)" } else { "" };
        text.field("Position", format!("{}{origin}", output::escape(position)));
    }
    text.field("Steps", status.steps.to_string());
    text.field("Failures", format!("{}, including {}", status.failures, counted(status.panics, "panic")));
    if let (Some(error), Some(age)) = (&status.last_error, status.last_error_age_seconds) {
        text.field("", format!("the last one {} ago: {}", duration::elapsed(age), output::escape(error)));
    }
    if let Some(reason) = &job.cannot_pause {
        text.field("Pause", format!("not possible: {reason}"));
    }
    if !job.nodes.is_empty() {
        let mut table = Table::new(&["NODE", "STATE", "FAILURES", "DETAIL"]);
        for node in &job.nodes {
            let detail = output::escape(background::detail(&node.status));
            table.row(&[&node.node, background::state(&node.status), &node.status.failures.to_string(), &detail]);
        }
        text.line("");
        text.append(&table.align_right(2..=2).render());
    }
    text.into()
}
