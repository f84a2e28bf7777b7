//! `cairn log tail`: prints the operation log, one line per operation.

use std::io;

use cairn_admin_api::api::WAIT_SECONDS_MAX;
use cairn_admin_api::api::log::{LogChange, LogOutcome, LogPage, LogRequest, is_bucket_filter};
use cairn_admin_api::client::Client;
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{duration, parse_timestamp};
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
    /// --log-retention-mib change that.
    #[command(
        after_help = "Examples:\n  cairn log tail                               # the last 100 changes\n  cairn log tail --bucket photos --key cat.jpg # who deleted this?\n  cairn log tail --user app --since 2h\n  cairn log tail --from 0 --all --json         # all retained entries, as JSON Lines\n  cairn log tail --follow --bucket photos"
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
    /// Show only changes by this user or access key id
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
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

/// The last 100 matching changes. The log can be read only forwards, so this steps back from its end in ever larger ranges.
async fn last_changes(client: &Client, mut request: LogRequest) -> anyhow::Result<LogPage> {
    const COUNT: usize = 100;
    let applied = client.call(endpoints::READ_LOG, &request).await?.applied;
    let (mut changes, mut end, mut length) = (Vec::new(), applied + 1, COUNT as u64);
    while changes.len() < COUNT && end > 0 {
        let mut start = end.saturating_sub(length);
        let (mut earlier, mut next) = (Vec::new(), start);
        while next < end {
            request.from = Some(next);
            let page = client.call(endpoints::READ_LOG, &request).await?;
            if page.from > next {
                // Nothing older is retained.
                start = 0;
            }
            earlier.extend(page.changes.into_iter().filter(|change| change.index < end));
            earlier.drain(..(earlier.len() + changes.len()).saturating_sub(COUNT));
            next = page.next.max(next + 1);
        }
        changes.splice(..0, earlier);
        (end, length) = (start, 4 * length);
    }
    Ok(LogPage { from: end, next: applied + 1, applied, changes })
}

pub async fn run(command: LogCommand) -> anyhow::Result<()> {
    let LogCommand::Tail(TailArgs { from, since, key, user, all, follow, bucket, connection }) = command;
    let client = connection.client()?;
    anyhow::ensure!(bucket.as_deref().is_none_or(is_bucket_filter), "--bucket is not a valid bucket name or id");
    if user.is_some() {
        output::notice(
            "a user's name does not match changes by deleted or temporary keys; give the key's id for those",
        );
    }
    let mut request = LogRequest { from, since_ms: since, key, user, hide_internal: !all, bucket, wait: 0 };
    let mut has_printed = false;
    loop {
        let page = match request.from.or(since) {
            Some(_) => client.call(endpoints::READ_LOG, &request).await?,
            None => last_changes(&client, request.clone()).await?,
        };
        if let Some(from) = request.from.filter(|from| *from < page.from && *from <= page.applied) {
            output::notice(format_args!(
                "the log starts at index {}; earlier entries from {from} are no longer retained",
                page.from
            ));
        }
        match output::print_lines(connection.json, &page.changes, render) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
            result => result?,
        }
        let at_end = page.next > page.applied;
        has_printed |= !page.changes.is_empty();
        if at_end && !follow {
            if !has_printed && !connection.json {
                output::notice("no change in the retained log matches");
            }
            return Ok(());
        }
        request.from = Some(page.next);
        request.wait = if at_end { WAIT_SECONDS_MAX } else { 0 };
    }
}

fn render(change: &LogChange) -> String {
    let time = change.time.as_deref().unwrap_or("-");
    let mut line = format!("{:>8} {time:<24} {:<21} {}", change.index, escape(change.principal()), change.operation);
    if let Some(bucket) = change.bucket.as_ref().or(change.bucket_id.as_ref()) {
        line.push_str(&format!(" {bucket}"));
        if let Some(object) = &change.object {
            line.push_str(&format!("/{}", escape(object)));
        }
    }
    if !change.detail.is_empty() {
        line.push_str(&format!(" {}", escape(&change.detail)));
    }
    match change.outcome {
        LogOutcome::Done => {}
        LogOutcome::Refused => line.push_str(&format!(" REFUSED: {}", change.refusal.as_deref().unwrap_or_default())),
        LogOutcome::Unknown => line.push_str(" (outcome unknown)"),
    }
    line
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
