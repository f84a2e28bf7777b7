//! `cairn log tail`: prints the operation log, one line per operation. For the time before the log begins, it prints the audit trail.

use std::io;

use cairn_admin_api::api::WAIT_SECONDS_MAX;
use cairn_admin_api::api::log::{LogChange, LogOutcome, LogPage, LogRequest, is_bucket_filter};
use cairn_admin_api::client::{Client, ClientError};
use cairn_admin_api::format::{duration, parse_timestamp};
use cairn_admin_api::{ErrorCode, endpoints};
use cairn_core::Clock;
use cairn_core::clock::SystemClock;
use clap::{Args, Subcommand};

use crate::connection::ConnectionArgs;
use crate::output::{self, escape};

#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Print changes, oldest first, with their index, time, user and outcome
    ///
    /// By default the log retains seven days, 1 GiB or 5 % of a drive, whichever is least. The server's --log-retention-days and
    /// --log-retention-mib change that. Changes of identities, settings and hardware are also in the audit trail, which keeps them
    /// for a year. Outside the default account, this command shows the audit trail of your own account.
    #[command(
        after_help = "Examples:\n  cairn log tail                               # the last 100 changes\n  cairn log tail --bucket photos --key cat.jpg # who deleted this?\n  cairn log tail --user app --since 2h\n  cairn log tail --audit --since 30d           # who changed keys and settings?\n  cairn log tail --from 0 --all --json         # all retained entries, as JSON Lines\n  cairn log tail --follow --bucket photos"
    )]
    Tail(TailArgs),
}

#[derive(Debug, Args)]
pub struct TailArgs {
    /// Start at this log index [default: the last 100 changes that match]
    #[arg(long, value_name = "INDEX")]
    from: Option<u64>,
    /// Start this long ago, such as 2h, or at a time such as 2026-12-25T18:00:00Z
    #[arg(long, value_name = "TIME", conflicts_with = "from", value_parser = parse_since)]
    since: Option<u64>,
    /// Show only changes to objects whose key begins with this
    #[arg(long, value_name = "PREFIX")]
    key: Option<String>,
    /// Show only changes by this user, role or access key id, including its temporary keys
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Show only the audit trail: changes of identities, settings and hardware
    #[arg(long, conflicts_with_all = ["key", "all"])]
    audit: bool,
    /// Also show the server's own housekeeping
    #[arg(long)]
    all: bool,
    /// Keep printing new entries until interrupted
    #[arg(long)]
    follow: bool,
    /// Show only operations on this bucket. A name also matches deleted buckets of that name
    #[arg(long, value_name = "NAME|ID")]
    bucket: Option<String>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

fn parse_since(text: &str) -> Result<u64, &'static str> {
    let ago = |seconds: u64| SystemClock::start().wall().as_millis().saturating_sub(seconds.saturating_mul(1000));
    let time = parse_timestamp(text)
        .map(|time| time.as_millis())
        .or_else(|| duration::parse(text.trim_end_matches(" ago")).ok().map(ago));
    time.ok_or("expected an age such as 2h, or a time such as 2026-12-25T18:00:00Z")
}

/// How many changes are printed unless a start is given.
const COUNT: usize = 100;

/// The last 100 matching changes.
async fn last_changes(client: &Client, request: &LogRequest) -> anyhow::Result<LogPage> {
    let mut page = client.call(endpoints::READ_LOG, request).await?;
    let mut has_trail = page.audit;
    if !page.audit {
        page = last_log_changes(client, request.clone(), page.applied).await?;
        has_trail = request.key.is_none();
    }
    while has_trail && page.changes.len() < COUNT && page.from > 0 {
        let request = LogRequest { before: Some(page.from), ..request.clone() };
        let Some(earlier) = read_trail(client, request).await? else { break };
        page.changes.splice(..0, earlier.changes);
        page.from = earlier.from;
    }
    if page.changes.len() >= COUNT {
        output::notice(format_args!("these are only the last {COUNT} changes; use --since or --from for more"));
    }
    page.changes.drain(..page.changes.len().saturating_sub(COUNT));
    Ok(page)
}

/// `None` if the server has no audit trail yet, and therefore refuses the request.
async fn read_trail(client: &Client, request: LogRequest) -> anyhow::Result<Option<LogPage>> {
    match client.call(endpoints::READ_LOG, &LogRequest { audit: Some(true), ..request }).await {
        Err(ClientError::Api(error)) if error.code == ErrorCode::InvalidRequest => Ok(None),
        page => Ok(Some(page?)),
    }
}

/// The log can be read only forwards, so this steps back from its end in ever larger ranges. If there are fewer than 100 changes,
/// the result begins where the log does.
async fn last_log_changes(client: &Client, mut request: LogRequest, applied: u64) -> anyhow::Result<LogPage> {
    let (mut changes, mut end, mut length) = (Vec::new(), applied + 1, COUNT as u64);
    let mut log_start = None;
    while changes.len() < COUNT && end > 0 && log_start.is_none() {
        let start = end.saturating_sub(length);
        let (mut earlier, mut next) = (Vec::new(), start);
        while next < end {
            request.from = Some(next);
            let page = client.call(endpoints::READ_LOG, &request).await?;
            if page.from > next {
                log_start = Some(page.from);
            }
            earlier.extend(page.changes.into_iter().filter(|change| change.index < end));
            earlier.drain(..(earlier.len() + changes.len()).saturating_sub(COUNT));
            next = page.next.max(next + 1);
        }
        changes.splice(..0, earlier);
        (end, length) = (start, 4 * length);
    }
    Ok(LogPage { from: log_start.unwrap_or(end), next: applied + 1, applied, changes, audit: false })
}

/// Prints the records of the audit trail from the start of `request` up to the index `before`. Returns whether there were any.
async fn print_trail(client: &Client, mut request: LogRequest, before: u64, json: bool) -> anyhow::Result<bool> {
    let mut has_printed = false;
    (request.before, request.wait) = (Some(before), 0);
    while let Some(page) = read_trail(client, request.clone()).await? {
        output::print_lines(json, &page.changes, render)?;
        has_printed |= !page.changes.is_empty();
        if page.next >= before || page.next > page.applied {
            break;
        }
        request.from = Some(page.next);
    }
    Ok(has_printed)
}

pub async fn run(command: LogCommand) -> anyhow::Result<()> {
    let LogCommand::Tail(arguments) = command;
    match tail(arguments).await {
        Err(error) if error.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == io::ErrorKind::BrokenPipe) => {
            Ok(())
        }
        result => result,
    }
}

async fn tail(
    TailArgs { from, since, key, user, audit, all, follow, bucket, connection }: TailArgs,
) -> anyhow::Result<()> {
    let client = connection.client()?;
    anyhow::ensure!(bucket.as_deref().is_none_or(is_bucket_filter), "--bucket is not a valid bucket name or id");
    let mut request = LogRequest {
        from,
        since_ms: since,
        key,
        user,
        hide_internal: !all,
        bucket,
        wait: 0,
        audit: audit.then_some(true),
        before: None,
    };
    let mut has_printed = false;
    loop {
        let page = match request.from.or(since) {
            Some(_) => client.call(endpoints::READ_LOG, &request).await?,
            None => last_changes(&client, &request).await?,
        };
        let has_skipped = request.from.map_or(since.is_some(), |from| from < page.from && from <= page.applied);
        if has_skipped && !page.audit {
            if let Some(from) = request.from {
                output::notice(format_args!(
                    "the log starts at index {}; earlier entries from {from} are no longer retained, except in the audit trail",
                    page.from
                ));
            }
            if request.key.is_none() {
                has_printed |= print_trail(&client, request.clone(), page.from, connection.json).await?;
            }
        }
        output::print_lines(connection.json, &page.changes, render)?;
        let at_end = page.next > page.applied;
        has_printed |= !page.changes.is_empty();
        if at_end && !follow {
            if !has_printed && !connection.json {
                let place = if page.audit { "the audit trail" } else { "the retained log" };
                output::notice(format_args!("no change in {place} matches"));
            }
            return Ok(());
        }
        request.from = Some(page.next);
        request.wait = if at_end { WAIT_SECONDS_MAX } else { 0 };
    }
}

fn render(change: &LogChange) -> String {
    let time = change.time.as_deref().unwrap_or("-");
    let mut line = format!("{:>8} {time:<24} {:<21} ", change.index, change.principal());
    // Put the credentials before any text that the client has chosen, which could imitate them.
    if let Some(credentials) = change.credentials().filter(|_| change.description.is_some() || change.is_temporary()) {
        line.push_str(&format!("[{credentials}] "));
    }
    line.push_str(&change.operation);
    if let Some(bucket) = change.bucket.as_ref().or(change.bucket_id.as_ref()) {
        line.push_str(&format!(" {bucket}"));
        if let Some(object) = &change.object {
            line.push_str(&format!("/{object}"));
        }
    }
    match &change.description {
        Some(description) => line.push_str(&format!(": {description}")),
        None if change.detail.is_empty() => {}
        None => line.push_str(&format!(" {}", change.detail)),
    }
    match change.outcome {
        LogOutcome::Done => {}
        LogOutcome::Refused => line.push_str(&format!(" REFUSED: {}", change.refusal.as_deref().unwrap_or_default())),
        LogOutcome::Unknown => line.push_str(" (outcome unknown)"),
    }
    escape(&line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_keys_are_escaped() {
        let change = LogChange {
            index: 7,
            time: Some("2026-11-21T12:00:00.000Z".into()),
            access_key: Some("AKIA".into()),
            operation: "PutObject".into(),
            bucket: Some("b".into()),
            object: Some("a\nb\u{1b}[31m".into()),
            detail: "bytes=1".into(),
            outcome: LogOutcome::Refused,
            refusal: Some("it exists".into()),
            ..LogChange::default()
        };
        assert_eq!(
            render(&change),
            "       7 2026-11-21T12:00:00.000Z AKIA                  PutObject b/a\\nb\\u{1b}[31m bytes=1 REFUSED: it exists"
        );
    }
}
