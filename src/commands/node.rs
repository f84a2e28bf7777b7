//! `cairn node`: runs a cluster node, and lists, inspects, drains and removes nodes.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use cairn_admin_api::api::drive::Drive;
use cairn_admin_api::api::node::find_node;
use cairn_admin_api::api::node::{CanStop, CanStopRequest, Node, NodeRemoval, RemoveNodeRequest};
use cairn_admin_api::client::{Client, ClientError};
use cairn_admin_api::format::{bytes, counted};
use cairn_admin_api::{Empty, endpoints};
use cairn_node::config::access_log::AccessLogConfig;
use cairn_node::config::console::ConsoleSettings;
use cairn_node::runtime::node_process::{self, NodeOptions};
use cairn_state_machine::STATE_MACHINE_VERSION;
use clap::{Args, Subcommand};
use serde::Serialize;
use tokio::time::Instant;

use super::drain::{self, DrainArgs};
use crate::connection::{ConnectionArgs, NODE_DIR_DEFAULT};
use crate::output::cluster::{drive_table, node_table, print_no_quorum, raft_role};
use crate::output::{self, Progress, Text, or_dash};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long `can-stop --wait` tolerates an unavailable cluster. A restarted node must replay its log before it responds.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct NodeArgs {
    #[command(subcommand)]
    pub(super) command: Option<NodeCommand>,
    /// Node configuration file (node.toml)
    #[arg(long, value_name = "FILE", required = true)]
    config: Option<PathBuf>,
    /// Master keys for encryption at rest; overrides `master_keys` in node.toml. Keep the file off the data drives, and use the
    /// same keys on every node that serves S3
    #[arg(long, value_name = "FILE")]
    master_keys: Option<PathBuf>,
    #[command(flatten)]
    access_log: AccessLogConfig,
    #[command(flatten)]
    console: ConsoleSettings,
    /// Bootstrap the cluster, unless this node or a reachable seed is already a member
    #[arg(long)]
    form: bool,
    /// Fault injection: add this offset to the wall clock
    #[arg(long, hide = true, value_name = "SECONDS", default_value_t = 0)]
    clock_ahead: u64,
    /// For upgrade tests: support only state machine versions up to this one
    #[arg(long, hide = true, value_name = "VERSION", default_value_t = STATE_MACHINE_VERSION,
        value_parser = clap::value_parser!(u8).range(1..=i64::from(STATE_MACHINE_VERSION)))]
    state_machine_version: u8,
    /// Exit when standard input closes, so that the node does not outlive its parent process
    #[arg(long, hide = true)]
    exit_on_stdin_close: bool,
}

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List nodes with their state and Raft role
    ///
    /// Exit code: 0 on success, 3 if there is no quorum and the list may be stale, 1 if no node responds.
    #[command(after_help = "Example:\n  cairn node ls --json")]
    Ls(ConnectionArgs),
    /// Print a token for joining this node's cluster
    ///
    /// The token contains the cluster secret, so keep it private. `cairn secret rotate` invalidates it.
    #[command(after_help = "Example:\n  ssh one cairn node token")]
    Token {
        /// Configuration directory of a node on this machine
        #[arg(long, value_name = "DIR", env = "CAIRN_DIR", default_value = NODE_DIR_DEFAULT)]
        dir: PathBuf,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a node's addresses, Raft role and drives
    #[command(after_help = "Examples:\n  cairn node show 10.0.0.2:7000\n  cairn node show 4f7a")]
    Show {
        /// The node: one of its addresses, its id or a prefix of its id
        node: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Check whether all data stays readable and writable if a node is stopped
    ///
    /// Exit code: 0 if it is safe, 3 if it is not, 1 if the node is unknown or no node responds (for five minutes with --wait).
    #[command(
        after_help = "Examples:\n  cairn node can-stop 4f7a\n  cairn node can-stop 10.0.0.2:7000 --wait && ssh two systemctl restart cairn-node"
    )]
    CanStop {
        /// The node: one of its addresses, its id or a prefix of its id
        node: String,
        /// Wait until the node can be stopped
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Move all data off a node's drives
    ///
    /// Shows the plan and asks for confirmation. The node continues to serve requests and to vote until it is stopped.
    #[command(
        after_help = "Examples:\n  cairn node drain 10.0.0.2:7000 --wait\n  cairn node drain 10.0.0.2:7000 --undo"
    )]
    Drain {
        /// The node: one of its addresses, its id or a prefix of its id
        node: String,
        #[command(flatten)]
        args: DrainArgs,
    },
    /// Remove a node from the cluster permanently
    ///
    /// The node must be down, and its data must be rebuilt on other nodes first. Its drives can rejoin only after they are erased.
    ///
    /// Exit code: 0 if the node was removed, 3 while its data is being rebuilt (run the command again, or use --wait), 1 on error.
    #[command(after_help = "Examples:\n  cairn node remove 4f7a\n  cairn node remove 4f7a --gone --wait --yes")]
    Remove(RemoveArgs),
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The node: one of its addresses, its id or a prefix of its id
    node: String,
    /// Declare the node's drives lost now instead of after the grace period
    #[arg(long)]
    gone: bool,
    /// Wait until the data is rebuilt and the node is removed
    #[arg(long)]
    wait: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Serialize)]
struct NodeDetails {
    #[serde(flatten)]
    node: Node,
    /// In JSON, `drives` is the count from [`Node`].
    #[serde(rename = "drives_in_detail")]
    drives: Vec<Drive>,
}

/// Runs a node until it shuts down.
pub async fn serve(args: NodeArgs) -> anyhow::Result<()> {
    let NodeArgs { config, master_keys, form, clock_ahead, state_machine_version, exit_on_stdin_close, .. } = args;
    let config = config.context("--config is required")?;
    node_process::run(NodeOptions {
        config,
        master_keys,
        access_log: args.access_log,
        console: args.console,
        form,
        clock_ahead,
        state_machine_version,
        exit_on_stdin_close,
    })
    .await
}

/// Runs a node with default options.
pub async fn serve_config(config: PathBuf) -> anyhow::Result<()> {
    serve(NodeArgs {
        command: None,
        config: Some(config),
        master_keys: None,
        access_log: AccessLogConfig::default(),
        console: ConsoleSettings::default(),
        form: false,
        clock_ahead: 0,
        state_machine_version: STATE_MACHINE_VERSION,
        exit_on_stdin_close: false,
    })
    .await
}

pub async fn run(command: NodeCommand) -> anyhow::Result<ExitCode> {
    match command {
        NodeCommand::Ls(args) => match args.client()?.call(endpoints::GET_STATUS, &Empty {}).await {
            Ok(status) => output::print(args.json, &status.nodes, node_table(&status.nodes))?,
            Err(error) => return print_no_quorum(args.json, error, |report| node_table(&report.nodes)),
        },
        NodeCommand::Token { dir, json } => {
            let token = cairn_node::setup::join::token(&dir)?;
            output::print(json, &serde_json::json!({ "token": token }), format!("{token}\n"))?;
        }
        NodeCommand::Show { node, connection } => {
            let details = details(&connection.client()?, &node).await?;
            output::print(connection.json, &details, render_details(&details))?;
        }
        NodeCommand::CanStop { node, wait, connection } => {
            let (client, request) = (connection.client()?, CanStopRequest { node });
            let result = poll_can_stop(&async || client.call(endpoints::CAN_STOP_NODE, &request).await, wait).await?;
            output::print(connection.json, &result, render_can_stop(&result))?;
            return Ok(output::exit_code(result.safe));
        }
        NodeCommand::Drain { node, args } => drain::run(node, args, drain::Scope::Node).await?,
        NodeCommand::Remove(args) => {
            let removal = remove(&args).await?;
            output::print(args.connection.json, &removal, render_removal(&removal))?;
            return Ok(output::exit_code(removal.removed));
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn details(client: &Client, name: &str) -> anyhow::Result<NodeDetails> {
    let status = client.call(endpoints::GET_STATUS, &Empty {}).await?;
    let node = find_node(&status.nodes, name)?.clone();
    let drives = status.drives.into_iter().filter(|drive| drive.node == node.id).collect();
    Ok(NodeDetails { node, drives })
}

async fn poll_can_stop(check: &impl AsyncFn() -> Result<CanStop, ClientError>, wait: bool) -> anyhow::Result<CanStop> {
    let (mut progress, mut last_response) = (Progress::new(), Instant::now());
    loop {
        match check().await {
            Ok(result) if result.safe || !wait => return Ok(result),
            Ok(result) => {
                last_response = Instant::now();
                progress.message(&format!("waiting: {}", result.reasons.join("; ")));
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

async fn remove(args: &RemoveArgs) -> anyhow::Result<NodeRemoval> {
    let client = args.connection.client()?;
    let NodeDetails { node, drives } = details(&client, &args.node).await?;
    let chunks: u64 = drives.iter().map(|drive| drive.chunks).sum();
    if args.gone && chunks > 0 {
        let (name, size) = (node.name(), bytes(drives.iter().map(|drive| drive.bytes).sum()));
        eprintln!(
            "node {name} stores {} ({size}), which will be rebuilt on other nodes if enough drives remain; otherwise add drives. \
             Its drives can rejoin only after they are erased.",
            counted(chunks, "chunk")
        );
        output::confirm(args.yes, "Declare its drives lost?")?;
    }
    // Use the full id: a prefix could match another node once this one is removed.
    let request = RemoveNodeRequest { node: node.id, gone: args.gone };
    let mut progress = Progress::new();
    loop {
        let removal = client.call(endpoints::REMOVE_NODE, &request).await?;
        if removal.removed || !args.wait {
            return Ok(removal);
        }
        progress.remaining(removal.chunks_left, &format!("{} left to rebuild", counted(removal.chunks_left, "chunk")));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn render_details(NodeDetails { node, drives }: &NodeDetails) -> String {
    let mut text = Text::default();
    text.field("Address", or_dash(node.address.as_ref()));
    text.field("S3", or_dash(node.s3.as_ref()));
    text.field("Id", &node.id);
    text.field("State", node.liveness.to_string());
    text.field("Zone", if node.zone.is_empty() { "-" } else { &node.zone });
    let role = raft_role(node).zip(node.member).map(|(role, member)| format!("{role} (member {member})"));
    text.field("Raft", role.as_deref().unwrap_or("not a member"));
    text.line("");
    text.append(&drive_table(drives));
    text.into()
}

fn render_can_stop(result: &CanStop) -> String {
    let mut text = Text::default();
    text.line(match result.safe {
        true => format!("YES: all data stays readable and writable without node {}", result.name),
        false => format!("NO: node {} is needed", result.name),
    });
    text.list(&result.reasons);
    text.into()
}

fn render_removal(NodeRemoval { name, removed, chunks_left, .. }: &NodeRemoval) -> String {
    if *removed {
        return format!("node {name} was removed from the cluster\n");
    }
    let chunks = counted(chunks_left, "chunk");
    format!("{chunks} of node {name} must be rebuilt first: run this command again later, or use --wait\n")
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
