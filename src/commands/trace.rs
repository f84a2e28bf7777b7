//! `cairn trace`: prints the requests of all nodes as they end, one line for each.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::time::Duration;

use cairn_admin_api::api::trace::{InvalidStatusFilter, StatusFilter, TraceNode, TraceRecord, TraceRequest};
use cairn_admin_api::client::Client;
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, counted};
use cairn_loadgen::quantity::parse_duration;
use clap::Args;

use crate::connection::ConnectionArgs;
use crate::output::{self, escape};

#[derive(Debug, Args)]
pub struct TraceArgs {
    /// Show only requests for this bucket
    #[arg(long, value_name = "NAME")]
    bucket: Option<String>,
    /// Show only requests of this user or role. An ARN or an access key id also works
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Show only this status, such as 403, or this class, such as 5xx
    #[arg(long, value_parser = parse_status)]
    status: Option<String>,
    /// Show only requests that failed, were aborted, or were denied in part
    #[arg(long)]
    errors: bool,
    /// Show only requests that took at least this long, such as 500ms
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    min_duration: Option<Duration>,
    /// Stop after this many requests
    #[arg(long, value_name = "N")]
    count: Option<NonZeroUsize>,
    /// Stop after this time, such as 30s [default: run until interrupted]
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
    time_limit: Option<Duration>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

fn parse_status(text: &str) -> Result<String, InvalidStatusFilter> {
    text.parse::<StatusFilter>().map(|_| text.to_owned())
}

pub async fn run(args: TraceArgs) -> anyhow::Result<()> {
    let TraceArgs { bucket, user, status, errors, min_duration, count, time_limit, connection } = args;
    let client = connection.client()?;
    let min_duration_micros = u64::try_from(min_duration.unwrap_or_default().as_micros()).unwrap_or(u64::MAX);
    let mut request = TraceRequest { cursor: None, bucket, user, status, errors, min_duration_micros };
    let first = client.call(endpoints::GET_TRACE, &request).await?;
    let mut output = Output { json: connection.json, missing: BTreeSet::new() };
    output.nodes(&first.nodes)?;
    let total = counted(first.nodes.len(), "node");
    output::notice(format_args!("tracing requests on {} of {total}", first.nodes.len() - output.missing.len()));
    request.cursor = Some(first.cursor);
    let following = follow(&client, request, &mut output, count.map_or(usize::MAX, NonZeroUsize::get));
    match tokio::time::timeout(time_limit.unwrap_or(Duration::MAX), following).await {
        Ok(Err(error)) if error.downcast_ref::<io::Error>().is_none_or(|it| it.kind() != io::ErrorKind::BrokenPipe) => {
            Err(error)
        }
        _ => Ok(()),
    }
}

async fn follow(
    client: &Client,
    mut request: TraceRequest,
    output: &mut Output,
    mut left: usize,
) -> anyhow::Result<()> {
    while left > 0 {
        let mut page = client.call(endpoints::GET_TRACE, &request).await?;
        page.records.truncate(left);
        left -= page.records.len();
        output.nodes(&page.nodes)?;
        output::print_lines(output.json, &page.records, |record| escape(&render(record)))?;
        request.cursor = Some(page.cursor);
    }
    Ok(())
}

struct Output {
    json: bool,
    /// The nodes that have been reported as unreachable.
    missing: BTreeSet<String>,
}

impl Output {
    /// Prints a notice for each node whose requests may be missing from the trace. With `--json`, the number of dropped records
    /// is also printed as a JSON line, as in the access log.
    fn nodes(&mut self, nodes: &[TraceNode]) -> io::Result<()> {
        for TraceNode { id, address, name, error, dropped, interrupted } in nodes {
            let name = name.as_ref().or(address.as_ref()).unwrap_or(id);
            match error {
                Some(error) if self.missing.insert(id.clone()) => {
                    output::notice(format_args!("node {name} is not traced: {}", escape(error)));
                }
                None if self.missing.remove(id) => output::notice(format_args!("node {name} is traced now")),
                _ => {}
            }
            if *interrupted {
                output::notice(format_args!(
                    "node {name} restarted or was not polled in time; requests may be missing"
                ));
            }
            if *dropped > 0 {
                let records = counted(dropped, "record");
                output::notice(format_args!("node {name} dropped {records} because the trace was read too slowly"));
                if self.json {
                    writeln!(io::stdout(), "{}", serde_json::json!({ "dropped": dropped, "node": id }))?;
                }
            }
        }
        Ok(())
    }
}

fn render(record: &TraceRecord) -> String {
    let TraceRecord { time, request_id, status, .. } = record;
    let (caller, target) = (record.caller().unwrap_or("-"), record.target());
    let (source, operation) =
        (record.source.as_deref().unwrap_or("-"), record.operation.as_ref().unwrap_or(&record.method));
    let (millis, size) = (record.duration_micros as f64 / 1000.0, bytes(record.received_bytes + record.sent_bytes));
    let mut line =
        format!("{time} {request_id} {status} {millis:>7.1} ms {size:>9} {source} {caller} {operation} {target}");
    line.extend(record.error_code.as_ref().map(|code| format!(" {code}")));
    line.extend(record.aborted.then_some(" (aborted)"));
    line.extend(record.reason.as_ref().map(|reason| format!(": {reason}")));
    line
}
