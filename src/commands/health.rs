//! `cairn health`: a health check for containers and scripts that needs no credentials.

use std::time::Duration;

use anyhow::anyhow;
use cairn_admin_api::client::{ClientError, Trust, check_health};
use cairn_loadgen::quantity::parse_duration;
use cairn_node::config::sources::Settings;
use cairn_node::config::state_dir::read_nodes;
use cairn_node::config::tls;
use clap::Args;
use serde_json::json;
use tokio::time::Instant;

use crate::connection::ConnectionArgs;
use crate::output;

/// Longer than the server's own wait for a quorum, and shorter than the timeout of the image's health check.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);

const RETRY_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
#[command(mut_arg("endpoint", |arg| arg.help("URL of the S3 port or the metrics port [default: the server on this machine]")))]
pub struct HealthArgs {
    /// Check only that the process responds, which a cluster node also does while it starts
    #[arg(long)]
    live: bool,
    /// Repeat the check until it succeeds, for at most this long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(args: HealthArgs) -> anyhow::Result<()> {
    let started = Instant::now();
    let result = loop {
        let result = tokio::time::timeout(ATTEMPT_TIMEOUT, check(&args)).await;
        match result.unwrap_or_else(|_| Err(anyhow!("no response within {} s", ATTEMPT_TIMEOUT.as_secs()))) {
            Err(_) if args.wait.is_some_and(|wait| started.elapsed() < wait) => tokio::time::sleep(RETRY_DELAY).await,
            result => break result,
        }
    };
    let reason = result.as_ref().err().map(ToString::to_string);
    let text = match &result {
        Ok(()) if args.live => "live\n",
        Ok(()) => "ready\n",
        Err(_) => "",
    };
    output::print(args.connection.json, &json!({"healthy": result.is_ok(), "reason": reason}), text.to_owned())?;
    result
}

/// Returns the result of the health check at the first endpoint that responds.
async fn check(HealthArgs { live, connection, .. }: &HealthArgs) -> anyhow::Result<()> {
    let (endpoints, trust) = match &connection.endpoint {
        Some(endpoint) => (vec![endpoint.clone()], Trust::System),
        // Skip TLS verification: the certificate may not name a local address, and the request carries no secret.
        None => (local_endpoints(connection)?, Trust::Insecure),
    };
    let (trust, mut unreachable) = (connection.ca.clone().map_or(trust, Trust::Authorities), None);
    for endpoint in endpoints {
        match check_health(&endpoint, trust.clone(), *live, ATTEMPT_TIMEOUT).await {
            Err(error @ ClientError::Unreachable { .. }) => unreachable = unreachable.or(Some(error)),
            verdict => return Ok(verdict?),
        }
    }
    Err(unreachable.map_or_else(
        || anyhow!("no server serves S3 from {}, or it is still starting", connection.directory().display()),
        Into::into,
    ))
}

/// The addresses at which the local server may listen. They are partly guessed: the server records its address only once it is
/// ready, and its flags are not known here.
fn local_endpoints(connection: &ConnectionArgs) -> anyhow::Result<Vec<String>> {
    let nodes = read_nodes(&connection.directory())?;
    let has_no_gateway = !nodes.is_empty() && nodes.iter().all(|node| node.s3.is_empty());
    let recorded = nodes.into_iter().map(|node| node.metrics.map_or(node.s3, |metrics| tls::endpoint(metrics, false)));
    let mut endpoints: Vec<String> = recorded.filter(|endpoint| !endpoint.is_empty()).collect();
    if has_no_gateway {
        let advice = "this node serves no S3: start it with --metrics, and check that address";
        return if endpoints.is_empty() { Err(anyhow!(advice)) } else { Ok(endpoints) };
    }
    if connection.dir.is_none() && std::env::var_os("CAIRN_DIR").is_none_or(|dir| dir.is_empty()) {
        let config = match Settings::from_environment().resolve() {
            Ok(config) => config,
            // Settings that are valid for the server can fail to resolve here, without its flags or a file that only it can read.
            // Fall back to the recorded endpoints.
            Err(_) if !endpoints.is_empty() => return Ok(endpoints),
            Err(error) => return Err(error.into()),
        };
        if config.listen.is_some() || endpoints.is_empty() {
            let has_tls = config.tls.is_some();
            endpoints.extend([has_tls, true].map(|has_tls| tls::endpoint(config.s3_address(), has_tls)));
        }
    }
    endpoints.dedup();
    Ok(endpoints)
}
