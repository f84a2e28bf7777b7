//! `cairn node can-stop`: checks, or waits until, the cluster can do without a node.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, bail};
use cairn_admin_api::api::node::{CanStop, CanStopRequest};
use cairn_admin_api::client::ClientError;
use cairn_admin_api::endpoints;
use cairn_loadgen::quantity::parse_duration;
use cairn_node::config::state_dir::read_nodes;
use clap::Args;
use tokio::time::Instant;

use super::POLL_INTERVAL;
use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Text};

/// How long `can-stop --wait` tolerates an unavailable cluster. A restarted node must replay its log before it responds.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(300);

/// How long the name of `--while-resolves` must fail to resolve, so that a restart of the DNS server does not end the wait.
const UNRESOLVED_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub struct CanStopArgs {
    /// The node: its name, one of its addresses, its id or a prefix of its id [default: the node on this machine]
    node: Option<String>,
    /// Wait until the node can be stopped
    #[arg(long)]
    wait: bool,
    /// With --wait: fail after this time, such as 10m
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "wait")]
    timeout: Option<Duration>,
    /// With --wait: fail when this host name no longer resolves. On Kubernetes, this detects that the cluster is being deleted
    #[arg(long, value_name = "HOST", requires = "wait")]
    while_resolves: Option<String>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(
    CanStopArgs { node, wait, timeout, while_resolves, connection }: CanStopArgs,
) -> anyhow::Result<ExitCode> {
    let client = connection.client()?;
    let request = CanStopRequest { node: node.map_or_else(|| local_node(&connection), Ok)? };
    let check = async || client.call(endpoints::CAN_STOP_NODE, &request).await;
    let result = tokio::select! {
        result = poll_can_stop(&check, wait) => result?,
        () = tokio::time::sleep(timeout.unwrap_or(Duration::MAX)) => bail!("timed out: node {} is still needed", request.node),
        error = name_removed(while_resolves) => return Err(error),
    };
    output::print(connection.json, &result, render_can_stop(&result))?;
    Ok(output::exit_code(result.safe))
}

/// The id of the only node that runs from the state directory.
fn local_node(connection: &ConnectionArgs) -> anyhow::Result<String> {
    if connection.endpoint.is_some() {
        bail!("with --endpoint, name the node; `cairn node ls` lists them");
    }
    let dir = connection.directory();
    match &read_nodes(&dir)?[..] {
        [node] => Ok(node.id.clone()),
        nodes => bail!("{} nodes run from {}: name one; `cairn node ls` lists them", nodes.len(), dir.display()),
    }
}

/// Completes when `host` has not resolved for [`UNRESOLVED_TIMEOUT`].
async fn name_removed(host: Option<String>) -> anyhow::Error {
    let Some(host) = host else { return std::future::pending().await };
    let mut last_resolved = Instant::now();
    loop {
        match tokio::net::lookup_host((host.as_str(), 0)).await.map(drop) {
            Ok(()) => last_resolved = Instant::now(),
            Err(error) if last_resolved.elapsed() >= UNRESOLVED_TIMEOUT => {
                return anyhow!("stopped waiting, because {host} does not resolve: {error}");
            }
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn poll_can_stop(check: &impl AsyncFn() -> Result<CanStop, ClientError>, wait: bool) -> anyhow::Result<CanStop> {
    let (mut progress, mut last_response) = (Progress::new(), Instant::now());
    loop {
        match check().await {
            Ok(result) if result.safe || !wait => return Ok(result),
            Ok(result) => {
                last_response = Instant::now();
                progress.message(&format!("waiting: {}. {}", result.reasons.join("; "), result.next.join(" ")));
            }
            Err(error) if wait && is_transient(&error) && last_response.elapsed() < UNAVAILABLE_TIMEOUT => {
                progress.message(&format!("waiting for the cluster to respond: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether the error is expected while a node restarts.
fn is_transient(error: &ClientError) -> bool {
    error.should_try_another_node() || matches!(error, ClientError::NoQuorum(_))
}

fn render_can_stop(result: &CanStop) -> String {
    let mut text = Text::default();
    text.line(match result.safe {
        true => format!("YES: all data stays readable and writable without node {}", result.name),
        false => format!("NO: node {} is needed", result.name),
    });
    text.list(&result.reasons);
    for step in &result.next {
        text.line(step);
    }
    text.into()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn can_stop_waits_for_a_restart_but_not_forever() {
        let unreachable =
            || ClientError::Unreachable { endpoint: "http://10.0.0.1:9000".to_owned(), reason: "refused".to_owned() };
        let (start, calls) = (Instant::now(), Cell::new(0));
        let restarting = async || {
            calls.set(calls.get() + 1);
            if calls.get() < 10 {
                Err(unreachable())
            } else {
                Ok(CanStop { safe: calls.get() > 20, ..CanStop::default() })
            }
        };
        assert!(poll_can_stop(&restarting, true).await.unwrap().safe);
        assert!(start.elapsed() < UNAVAILABLE_TIMEOUT);
        let down = async || Err(unreachable());
        let start = Instant::now();
        assert!(poll_can_stop(&down, false).await.is_err() && start.elapsed() < POLL_INTERVAL);
        let error = poll_can_stop(&down, true).await.unwrap_err().to_string();
        assert!(error.contains("10.0.0.1:9000") && start.elapsed() >= UNAVAILABLE_TIMEOUT, "{error}");
    }
}
