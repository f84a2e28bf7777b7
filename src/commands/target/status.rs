//! The state of consumers, and the comparison of a bucket with its replica.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use cairn_admin_api::api::consumer::{
    Consumer, ConsumerKind, ConsumerPage, ListConsumersRequest, ReplicaDifferenceKind, VerifyReplicaRequest,
};
use cairn_admin_api::client::Client;
use cairn_admin_api::endpoints;
use cairn_admin_api::format::consumer;
use cairn_loadgen::quantity::parse_duration;
use clap::Args;

use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Table, Text, escape};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Wait until everything that was written before this command is sent, and comparisons and retries have finished
    #[arg(long)]
    wait: bool,
    /// How long to wait
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration, requires = "wait")]
    timeout: Duration,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Fetches all pages of consumers, and keeps those of `kind`, if it is set. The result has the log index of the first page.
async fn list(
    client: &Client,
    mut request: ListConsumersRequest,
    kind: Option<ConsumerKind>,
) -> anyhow::Result<ConsumerPage> {
    let mut all = client.call(endpoints::LIST_CONSUMERS, &request).await?;
    while all.next.is_some() {
        request.after = all.next;
        let page = client.call(endpoints::LIST_CONSUMERS, &request).await?;
        all.consumers.extend(page.consumers);
        all.next = page.next;
    }
    all.consumers.retain(|it| kind.is_none_or(|kind| it.kind == kind));
    Ok(all)
}

pub async fn run(
    request: ListConsumersRequest,
    kind: Option<ConsumerKind>,
    args: StatusArgs,
) -> anyhow::Result<ExitCode> {
    let (client, started, mut progress) = (args.connection.client()?, Instant::now(), Progress::new());
    let ConsumerPage { index, mut consumers, .. } = list(&client, request.clone(), kind).await?;
    anyhow::ensure!(!args.wait || !consumers.is_empty(), "there is nothing to wait for: no bucket has such a rule");
    let is_behind = |it: &&Consumer| args.wait && (it.lag_changes > 0 && it.cursor_index <= index || it.is_busy());
    while let Some(behind) = consumers.iter().find(is_behind) {
        let error = behind.last_error.as_ref().map(|error| format!(" ({})", escape(error)));
        progress.message(&format!(
            "waiting for {} to {}: {}",
            behind.bucket,
            behind.target,
            consumer::state(behind) + &error.unwrap_or_default()
        ));
        if started.elapsed() >= args.timeout {
            output::notice(format_args!("{} has not caught up within {:?}", behind.target, args.timeout));
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        consumers = list(&client, request.clone(), kind).await?.consumers;
    }
    drop(progress);
    output::print(args.connection.json, &consumers, render(&consumers))?;
    Ok(output::exit_code(consumers.iter().all(|it| !is_behind(&it) && consumer::problems(it).is_empty())))
}

fn render(consumers: &[Consumer]) -> String {
    if consumers.is_empty() {
        return "no bucket has such a rule: see `cairn notification add --help` and `cairn replication add --help`\n"
            .to_owned();
    }
    let (mut table, mut text) = (Table::new(&["BUCKET", "TARGET", "STATE", "LAG", "SENT"]), Text::default());
    for it in consumers {
        table.row(&[&it.bucket, &it.target, &consumer::state(it), &consumer::lag(it), &consumer::sent(it)]);
    }
    text.append(&table.render());
    for it in consumers {
        text.list(
            consumer::problems(it).iter().map(|problem| format!("{} to {}: {}", it.bucket, it.target, escape(problem))),
        );
    }
    text.into()
}

/// Starts a comparison, and with `wait` follows it to its end.
async fn compare(client: &Client, request: &VerifyReplicaRequest, wait: bool) -> anyhow::Result<Consumer> {
    let mut progress = Progress::new();
    let mut current = client.call(endpoints::VERIFY_REPLICA, request).await?;
    let poll = ListConsumersRequest {
        bucket: Some(request.bucket.clone()),
        target: Some(request.target.clone()),
        after: None,
    };
    while let Some(running) = current.comparison.as_ref().filter(|it| wait && !it.finished) {
        let error = current.last_error.as_ref().map(|error| format!("; retrying after: {}", escape(error)));
        progress.message(&(consumer::comparison(running) + &error.unwrap_or_default()));
        tokio::time::sleep(POLL_INTERVAL).await;
        current =
            list(client, poll.clone(), None).await?.consumers.pop().context("the replication rule was removed")?;
    }
    Ok(current)
}

/// Verifies the replica, and asks before a repair may delete or overwrite anything there. Returns the id of the plan.
pub async fn confirm_plan(
    client: &Client,
    request: &VerifyReplicaRequest,
    yes: bool,
    json: bool,
) -> anyhow::Result<String> {
    let plan = compare(client, request, true).await?.comparison.filter(|it| it.is_plan());
    let plan = plan.context("another comparison has replaced this one; repeat the command")?;
    let at_risk = plan.different.saturating_sub(plan.missing);
    if at_risk == 0 {
        return Ok(plan.id);
    }
    let listed = plan.differences.iter().filter_map(|it| match it.kind {
        ReplicaDifferenceKind::Missing => None,
        ReplicaDifferenceKind::Extra => Some(format!("delete    {}", escape(&it.key))),
        ReplicaDifferenceKind::Different => Some(format!("overwrite {}", escape(&it.key))),
    });
    let listed = Vec::from_iter(listed);
    let unlisted = at_risk.saturating_sub(listed.len() as u64);
    let mut text = Text::default();
    text.line(consumer::plan(&plan));
    text.list(listed);
    text.list((unlisted > 0).then(|| format!("and {unlisted} more")));
    text.line("The replica may have the only copy of these. Unless its bucket has versioning, they are lost for good.");
    output::print_interim(json, &String::from(text));
    output::confirm(yes, &format!("Repair the replica at {}?", request.target))?;
    Ok(plan.id)
}

pub async fn verify(
    client: &Client,
    request: &VerifyReplicaRequest,
    wait: bool,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let current = compare(client, request, wait).await?;
    let (comparison, mut text) =
        (current.comparison.as_ref().context("the comparison was cancelled")?, Text::default());
    if comparison.finished {
        text.line(consumer::comparison(comparison));
        text.list(comparison.differences.iter().map(|it| format!("{:<9} {}", it.kind, escape(&it.key))));
        let unlisted = comparison.different.saturating_sub(comparison.differences.len() as u64);
        text.list((unlisted > 0).then(|| format!("and {unlisted} more")));
        if comparison.repair && comparison.repaired < comparison.different {
            text.line("the repair has left keys that failed, or that its plan did not cover; repeat the command");
        }
        if comparison.by_listings {
            text.line("listings show sizes and ETags; --deep also compares the metadata, tags and lock of every key");
        }
    } else {
        text.line("the comparison is running; `cairn replication status` shows its progress");
    }
    output::print(json, &current, text.into())?;
    Ok(output::exit_code(!comparison.finished || comparison.repaired >= comparison.different))
}
