//! `cairn node`: lists, inspects, drains and removes nodes, and converts a standalone server.

mod can_stop;
mod convert;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use cairn_admin_api::api::drive::Drive;
use cairn_admin_api::api::node::find_node;
use cairn_admin_api::api::node::{Node, NodeRemoval, RemoveNodeRequest};
use cairn_admin_api::api::profile::SurvivalChange;
use cairn_admin_api::client::Client;
use cairn_admin_api::format::{bytes, counted, jobs, safety};
use cairn_admin_api::{Empty, endpoints};
use clap::{Args, Subcommand};
use serde::Serialize;

use super::client;
use super::drain::{self, DrainArgs};
use crate::connection::{ConnectionArgs, state_directory};
use crate::output::cluster::{drive_table, node_table, print_no_quorum, raft_role};
use crate::output::{self, Progress, Text, or_dash};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List nodes with their state and Raft role
    ///
    /// Exit code: 0 on success, 3 if there is no quorum and the list may be stale, 1 if no node responds.
    #[command(after_help = "Example:\n  cairn node ls --json")]
    Ls(ConnectionArgs),
    /// Print a token for joining this node's cluster
    ///
    /// To add a machine, or to recreate the files of a node that has lost its state directory, start `cairn server` there with its
    /// drives, --peers, and the token as its cluster secret.
    ///
    /// The token contains the cluster secret, so keep it private. `cairn secret rotate` invalidates it.
    #[command(
        after_help = "Examples:\n  ssh one cairn node token\n  CAIRN_CLUSTER_SECRET=cairn-join-1-... cairn server /srv/disk-1 /srv/disk-2 --peers 10.0.0.1"
    )]
    Token {
        /// State directory of a node on this machine [default: as for `cairn status`]
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a node's addresses, Raft role and drives
    #[command(after_help = "Examples:\n  cairn node show 10.0.0.2:7000\n  cairn node show 4f7a")]
    Show {
        /// The node: its name, one of its addresses, its id or a prefix of its id
        node: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Check whether all data stays readable and writable if a node is stopped
    ///
    /// Exit code: 0 if it is safe, 3 if it is not, 1 if the node is unknown, no node responds (for five minutes with --wait) or
    /// the wait is abandoned.
    #[command(
        after_help = "Examples:\n  cairn node can-stop 4f7a\n  cairn node can-stop --wait && systemctl restart cairn"
    )]
    CanStop(can_stop::CanStopArgs),
    /// Move all data off a node's drives
    ///
    /// Shows the plan and asks for confirmation. The node keeps its other roles until it is stopped.
    #[command(
        after_help = "Examples:\n  cairn node drain 10.0.0.2:7000 --wait\n  cairn node drain 10.0.0.2:7000 --undo"
    )]
    Drain {
        /// The node: its name, one of its addresses, its id or a prefix of its id
        node: String,
        #[command(flatten)]
        args: DrainArgs,
    },
    /// Remove a node from the cluster permanently
    ///
    /// The node must be down, and its data must be rebuilt on other nodes first. Its drives can rejoin only after they are erased.
    ///
    /// Exit code: 0 if the node was removed, 3 while its data is being rebuilt (run the command again, or use --wait), 1 on error.
    #[command(after_help = "Examples:\n  cairn node rm 4f7a\n  cairn node rm 4f7a --gone --wait --yes")]
    Rm(RemoveArgs),
    /// Convert a stopped standalone server into the first node of a cluster
    ///
    /// Give the server's settings with all of its drives, and the address at which other nodes will reach it. The data stays in
    /// place. Writes node.toml and cluster.json. This cannot be undone.
    #[command(
        after_help = "Examples:\n  cairn node convert --config /etc/cairn/cairn.toml --dir /var/lib/cairn --peer-listen 10.0.0.1:7000\n  cairn node convert /srv/disk-1 /srv/disk-2 --dir /var/lib/cairn --peer-listen 10.0.0.1:7000 --run"
    )]
    Convert(Box<convert::ConvertArgs>),
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The node: its name, one of its addresses, its id or a prefix of its id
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
    /// Renamed in JSON, because the flattened [`Node`] already has a field `drives`, with the number of drives.
    #[serde(rename = "drives_in_detail")]
    drives: Vec<Drive>,
}

pub fn run(command: NodeCommand) -> anyhow::Result<ExitCode> {
    match command {
        NodeCommand::Ls(args) => client(list(args)),
        NodeCommand::Token { dir, json } => client(async move {
            let token = cairn_node::setup::token::run(&state_directory(dir))?;
            output::print(json, &serde_json::json!({ "token": token }), format!("{token}\n"))?;
            Ok(ExitCode::SUCCESS)
        }),
        NodeCommand::Show { node, connection } => client(async move {
            let details = details(&connection.client()?, &node).await?;
            output::print(connection.json, &details, render_details(&details))?;
            Ok(ExitCode::SUCCESS)
        }),
        NodeCommand::CanStop(args) => client(can_stop::run(args)),
        NodeCommand::Drain { node, args } => client(async move {
            drain::run(node, args, drain::Scope::Node).await?;
            Ok(ExitCode::SUCCESS)
        }),
        NodeCommand::Rm(args) => client(async move {
            let removal = remove(&args).await?;
            output::print(args.connection.json, &removal, render_removal(&removal))?;
            Ok(output::exit_code(removal.removed))
        }),
        NodeCommand::Convert(args) => convert::run(&args),
    }
}

async fn list(args: ConnectionArgs) -> anyhow::Result<ExitCode> {
    match args.client()?.call(endpoints::GET_STATUS, &Empty {}).await {
        Ok(status) => output::print(args.json, &status.nodes, node_table(&status.nodes))?,
        Err(error) => return print_no_quorum(args.json, error, |report| node_table(&report.nodes)),
    }
    Ok(ExitCode::SUCCESS)
}

async fn details(client: &Client, name: &str) -> anyhow::Result<NodeDetails> {
    let status = client.call(endpoints::GET_STATUS, &Empty {}).await?;
    let node = find_node(&status.nodes, name)?.clone();
    let drives = status.drives.into_iter().filter(|drive| drive.node == node.id).collect();
    Ok(NodeDetails { node, drives })
}

async fn remove(args: &RemoveArgs) -> anyhow::Result<NodeRemoval> {
    let client = args.connection.client()?;
    let NodeDetails { node, drives } = details(&client, &args.node).await?;
    let chunks: u64 = drives.iter().map(|drive| drive.chunks).sum();
    // Use the full id: a prefix could match another node once this one is removed.
    let mut request = RemoveNodeRequest { node: node.id.clone(), gone: args.gone, ..RemoveNodeRequest::default() };
    // A server of release 0.4.0 has no plan. The removal itself reports every other reason for an error.
    let plan = client.call(endpoints::REMOVE_NODE, &RemoveNodeRequest { plan_only: true, ..request.clone() }).await;
    let profiles = plan.map(|plan| plan.profiles).unwrap_or_default();
    if !drives.is_empty() && !profiles.is_empty() {
        eprintln!("With all nodes up, before and after the removal of node {}:", node.name());
        profiles.iter().flat_map(safety::change_lines).for_each(|line| eprintln!("  {line}"));
    }
    let nodes = client.call(endpoints::GET_STATUS, &Empty {}).await?.nodes;
    if !node.storage_only && nodes.iter().filter(|it| !it.storage_only).count() == 3 {
        output::notice(
            "warning: only two nodes will hold the metadata, so the cluster survives the loss of a node again only after you add one",
        );
    }
    request.allow_lower_redundancy = SurvivalChange::lowers_any(&profiles);
    if args.gone && chunks > 0 {
        let (name, size) = (node.name(), bytes(drives.iter().map(|drive| drive.bytes).sum()));
        eprintln!(
            "node {name} stores {} ({size}), which will be rebuilt on other nodes if enough drives remain; otherwise add drives. \
             Do not erase its drives until it is removed: data that cannot be rebuilt is readable again if it returns.",
            counted(chunks, "chunk")
        );
        output::confirm(args.yes, "Declare its drives lost?")?;
    } else if request.allow_lower_redundancy {
        output::confirm(args.yes, "Continue?")?;
    }
    let mut progress = Progress::new();
    loop {
        let removal = client.call(endpoints::REMOVE_NODE, &request).await?;
        if removal.removed || !args.wait {
            return Ok(removal);
        }
        let status = client.call(endpoints::GET_STATUS, &Empty {}).await?;
        drain::require_movable(&client, status.drives.iter().filter(|drive| drive.node == request.node)).await?;
        let obstacle = jobs::active(&status.repair.jobs).find_map(|job| job.blocked_by.as_ref());
        let obstacle = obstacle.map(|reason| format!("; waiting: {reason}")).unwrap_or_default();
        progress.remaining(
            removal.chunks_left,
            &format!("{} left to rebuild{obstacle}", counted(removal.chunks_left, "chunk")),
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn render_details(NodeDetails { node, drives }: &NodeDetails) -> String {
    let mut text = Text::default();
    if let Some(name) = &node.name {
        text.field("Name", name);
    }
    text.field("Address", or_dash(node.address.as_ref()));
    text.field("S3", or_dash(node.s3.as_ref()));
    text.field("Id", &node.id);
    text.field("State", node.state());
    text.field("Zone", if node.zone.is_empty() { "-" } else { &node.zone });
    let role = raft_role(node).zip(node.member).map(|(role, member)| format!("{role} (member {member})"));
    text.field("Raft", role.as_deref().unwrap_or(if node.storage_only { "storage-only" } else { "not a member" }));
    text.line("");
    text.append(&drive_table(drives));
    text.into()
}

fn render_removal(NodeRemoval { name, removed, chunks_left, .. }: &NodeRemoval) -> String {
    if *removed {
        return format!("node {name} was removed from the cluster\n");
    }
    let chunks = counted(chunks_left, "chunk");
    format!("{chunks} of node {name} must be rebuilt first: run this command again later, or use --wait\n")
}
