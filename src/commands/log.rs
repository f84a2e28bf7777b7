//! `cairn log tail`: prints the operation log, one line per operation.

use std::io;

use cairn_admin_api::api::WAIT_SECONDS_MAX;
use cairn_admin_api::api::log::{LogChange, LogOutcome, LogRequest, is_bucket_filter};
use cairn_admin_api::endpoints;
use clap::{Args, Subcommand};

use crate::connection::ConnectionArgs;
use crate::output::{self, escape};

#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Print operations, oldest first, with their index, time, principal and outcome
    ///
    /// By default the log retains seven days, 1 GiB or 5 % of a drive, whichever is least. The server's --log-retention-days and
    /// --log-retention-mib change that.
    #[command(
        after_help = "Examples:\n  cairn log tail                               # the last 100 entries\n  cairn log tail --from 0 --json               # all retained entries, as JSON Lines\n  cairn log tail --follow --bucket photos"
    )]
    Tail(TailArgs),
}

#[derive(Debug, Args)]
pub struct TailArgs {
    /// Start at this log index [default: the last 100 entries]
    #[arg(long, value_name = "INDEX")]
    from: Option<u64>,
    /// Keep printing new entries until interrupted
    #[arg(long)]
    follow: bool,
    /// Show only operations on this bucket. A name also matches deleted buckets of that name
    #[arg(long, value_name = "NAME|ID")]
    bucket: Option<String>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(command: LogCommand) -> anyhow::Result<()> {
    let LogCommand::Tail(TailArgs { from, follow, bucket, connection }) = command;
    let client = connection.client()?;
    anyhow::ensure!(bucket.as_deref().is_none_or(is_bucket_filter), "--bucket is not a valid bucket name or id");
    let mut request = LogRequest { from, bucket, wait: 0 };
    loop {
        let page = client.call(endpoints::READ_LOG, &request).await?;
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
        if at_end && !follow {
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
