//! `cairn bucket changes`: prints a bucket's change feed, one line per change.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::client::HttpRequest;
use cairn_admin_api::format::bytes;
use cairn_core::BucketName;
use cairn_gateway::url_encoding;
use clap::Args;
use http::Method;
use serde::Deserialize;
use serde_json::Value;

use crate::commands::history::parse_moment;
use crate::connection::ConnectionArgs;
use crate::output::{self, escape};

/// The longest wait that the server accepts.
const WAIT_SECONDS: u64 = 20;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct ChangesArgs {
    /// Bucket name
    bucket: String,
    /// Where to start: a cursor, `earliest`, `now`, a snapshot, a time, an age such as 10m, or a log index such as i4711
    #[arg(long, value_name = "CURSOR", value_parser = parse_moment, default_value = "earliest")]
    after: String,
    /// Show only keys that start with this
    #[arg(long)]
    prefix: Option<String>,
    /// Keep printing new changes until interrupted, and reconnect when the server is unavailable
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Deserialize)]
struct Page {
    /// Not typed, so that `--json` passes on the fields of newer servers.
    changes: Vec<Value>,
    cursor: String,
    more: bool,
}

pub async fn run(ChangesArgs { bucket, mut after, prefix, follow, connection }: ChangesArgs) -> anyhow::Result<()> {
    let (client, path) = (connection.client()?, format!("/{}", BucketName::new(bucket)?));
    let encode = |text: &str| url_encoding::encode(text).replace('/', "%2F");
    let prefix = prefix.map_or_else(String::new, |prefix| format!("&prefix={}", encode(&prefix)));
    // Do not long-poll in the first request: it must quickly turn `now` into a fixed cursor, so that a retry misses no change.
    let (mut wait, mut has_cursor, mut is_failing) = (0, false, false);
    loop {
        let query = format!("after={}&cairn-changes={prefix}&wait={wait}", encode(&after));
        let page: Page = match client.send_any(&HttpRequest::s3(Method::GET, path.clone(), query, Bytes::new())).await {
            Ok((_, body)) => serde_json::from_slice(&body)?,
            Err(error) if follow && has_cursor && error.should_try_another_node() => {
                if !std::mem::replace(&mut is_failing, true) {
                    output::notice(format_args!("{error}; retrying from cursor {after}"));
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            Err(error) if has_cursor => return Err(anyhow::Error::new(error).context(format!("after cursor {after}"))),
            Err(error) => return Err(error.into()),
        };
        match output::print_lines(connection.json, &page.changes, render) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
            result => result?,
        }
        if !page.more && !follow {
            output::notice(format_args!("to continue, use --after {}", page.cursor));
            return Ok(());
        }
        (after, has_cursor, is_failing) = (page.cursor, true, false);
        wait = if follow { WAIT_SECONDS } else { 0 };
    }
}

fn render(change: &Value) -> String {
    let text = |name: &str| escape(change[name].as_str().unwrap_or("-"));
    let size = change["version"]["size"].as_u64().map_or_else(String::new, |size| format!(" ({})", bytes(size)));
    format!("{} {} {:<15} {}{size}", text("cursor"), text("time"), text("event"), text("key"))
}
