//! `cairn kms`: shows and reloads the master keys, and rewraps data keys after a rotation.

use std::num::NonZeroU32;
use std::process::ExitCode;

use cairn_admin_api::api::kms::{
    KeyUsage, KmsStatus, PlanRewrapRequest, Rewrap, RewrapPlan, RewrapRequest, StartRewrapRequest,
};
use cairn_admin_api::format::counted;
use cairn_admin_api::format::problem::{keys_differ, missing_keys, of_key_sources, of_key_usage};
use cairn_admin_api::{Empty, endpoints};
use clap::{Args, Subcommand};

use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Table, Text, or_dash};

/// How long each poll waits for the result, and therefore how often the progress is updated.
const POLL_SECONDS: u64 = 1;

#[derive(Debug, Subcommand)]
pub enum KmsCommand {
    /// List the master keys of each node, and count the versions and uploads that each key protects
    ///
    /// Exit code: 0 if all gateways have the same keys, none is missing and Vault works, 3 if not, 1 if no node responds.
    #[command(after_help = "Example:\n  cairn kms status")]
    Status(ConnectionArgs),
    /// Make every node read its master key file again, and discard the keys that it has cached from Vault
    ///
    /// Exit code: 0 if every node has reloaded the same keys, 3 if not, 1 if no node responds.
    #[command(after_help = "Example:\n  cairn kms reload")]
    Reload(ConnectionArgs),
    /// Move all objects and uploads from one master key to another, without rewriting their data
    ///
    /// Every gateway must have the new key. The rewrap runs on a node, and continues if this command is interrupted. If it is stopped
    /// or the node restarts, run the command again to resume it.
    ///
    /// Exit code: 0 if the old key is now unused or after --dry-run, 3 if something still depends on it, 1 on failure.
    #[command(
        after_help = "Examples:\n  cairn kms rewrap --from 2026-01 --to 2026-12 --dry-run\n  cairn kms rewrap --from 2026-01 --to 2026-12\n  cairn kms rewrap --from cairn --to cairn    # to the latest version of a key in Vault"
    )]
    Rewrap(RewrapArgs),
    /// Stop a running rewrap
    ///
    /// Exit code: 0 if every node has responded, 3 if not, 1 if no node responds.
    #[command(after_help = "Example:\n  cairn kms stop")]
    Stop(ConnectionArgs),
}

#[derive(Debug, Args)]
pub struct RewrapArgs {
    /// The old master key
    #[arg(long, value_name = "KEY")]
    from: String,
    /// The new master key, in the key file or in Vault
    #[arg(long, value_name = "KEY")]
    to: String,
    /// The most data keys to rewrap per second
    #[arg(long, value_name = "N", default_value = "2000")]
    rate: NonZeroU32,
    /// Check the nodes and show what would be rewrapped, without changing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(command: KmsCommand) -> anyhow::Result<ExitCode> {
    match command {
        KmsCommand::Status(args) => {
            let client = args.client()?;
            let status = client.call(endpoints::GET_KMS, &Empty {}).await?;
            let usage = client.call(endpoints::GET_KMS_USAGE, &Empty {}).await?;
            let mut text = render_nodes(&status);
            text.line("");
            text.append(&render_usage(&usage));
            let (missing, problems) = (missing_keys(&status, &usage), of_key_usage(&status, &usage));
            text.list(problems.iter().map(ToString::to_string));
            let json = serde_json::json!({ "nodes": status.nodes, "usage": usage, "missing": missing });
            output::print(args.json, &json, text.into())?;
            Ok(output::exit_code(is_healthy(&status) && problems.is_empty()))
        }
        KmsCommand::Reload(args) => {
            let status = args.client()?.call(endpoints::RELOAD_KMS, &Empty {}).await?;
            output::print(args.json, &status, render_nodes(&status).into())?;
            Ok(output::exit_code(is_healthy(&status)))
        }
        KmsCommand::Stop(args) => {
            let status = args.client()?.call(endpoints::STOP_REWRAP, &Empty {}).await?;
            output::print(args.json, &status, render_nodes(&status).into())?;
            Ok(output::exit_code(status.nodes.iter().all(|node| node.problem.is_none())))
        }
        KmsCommand::Rewrap(args) => rewrap(args).await,
    }
}

async fn rewrap(RewrapArgs { from, to, rate, dry_run, connection }: RewrapArgs) -> anyhow::Result<ExitCode> {
    let (client, mut text) = (connection.client()?, Text::default());
    if dry_run {
        let request = PlanRewrapRequest { from, to };
        let plan = client.call(endpoints::PLAN_REWRAP, &request).await?;
        text.line(format!("would rewrap {} from {} to {}", dependents(&plan), request.from, request.to));
        text.list(defaults(&plan, &request.from));
        output::print(connection.json, &plan, text.into())?;
        return Ok(ExitCode::SUCCESS);
    }
    // Remember which node starts the rewrap, because only that node can be polled for its progress.
    let request = StartRewrapRequest { from, to, keys_per_second: rate };
    let (target, mut rewrap) = client.call_any(endpoints::START_REWRAP, &request).await?;
    let mut progress = Progress::new();
    while !rewrap.is_finished() {
        if let Some(remaining) = rewrap.remaining {
            progress.remaining(remaining, &summary(&rewrap));
        }
        rewrap = client.call_target(target, endpoints::GET_REWRAP, &RewrapRequest { wait: POLL_SECONDS }).await?;
    }
    drop(progress);
    let Some(left) = &rewrap.result else { anyhow::bail!("{}. Run the command again to resume", summary(&rewrap)) };
    let Rewrap { from, to, unreadable, .. } = &rewrap;
    text.line(summary(&rewrap));
    text.line(match (left.old_key_unused, left.vault_version.filter(|_| from == to)) {
        (true, None) => format!("{from} is unused and can be removed. Keep it in the backup of your keys"),
        (true, Some(version)) => {
            format!(
                "earlier versions of {from} are unused: its min_decryption_version can be set to {version}. \
                 Do not trim them while a backup has earlier points"
            )
        }
        (false, _) => format!("{from} is still in use and must be kept:"),
    });
    if left.versions + left.uploads > 0 {
        let cause = match unreadable {
            0 => "clients are still writing with it".to_owned(),
            _ => format!("{} could not be unwrapped: restore the key", counted(unreadable, "data key")),
        };
        text.list([format!("it protects {}; {cause}", dependents(left))]);
    }
    text.list(defaults(left, from));
    output::print(connection.json, &rewrap, text.into())?;
    Ok(output::exit_code(left.old_key_unused))
}

fn dependents(plan: &RewrapPlan) -> String {
    format!("{} and {}", counted(plan.versions, "version"), counted(plan.uploads, "upload"))
}

/// Describes the nodes and buckets whose default key is still `from`, so that their new objects would use it too.
fn defaults(plan: &RewrapPlan, from: &str) -> Vec<String> {
    let nodes = plan.default_of_nodes.iter().map(|node| {
        format!("{from} is the default key of node {node}: change the first line of its key file, or vault.default_key")
    });
    let buckets = plan.default_of_buckets.iter().map(|bucket| {
        format!("{from} is the default key of bucket {bucket}: change it with `aws s3api put-bucket-encryption`")
    });
    nodes.chain(buckets).collect()
}

fn summary(rewrap: &Rewrap) -> String {
    let done = format!("rewrapped {} from {} to {}", counted(rewrap.rewrapped, "data key"), rewrap.from, rewrap.to);
    match (&rewrap.failure, &rewrap.result, rewrap.remaining) {
        (Some(failure), ..) => format!("{done}, and ended early: {failure}"),
        (None, Some(_), _) => done,
        (None, None, Some(remaining)) => format!("{done}; {remaining} to go"),
        (None, None, None) => format!("counting the data keys under {}", rewrap.from),
    }
}

fn is_healthy(status: &KmsStatus) -> bool {
    status.is_uniform() && status.nodes.iter().all(|node| node.problem.is_none()) && node_problems(status).is_empty()
}

/// Describes each node that cannot read its key file or use Vault.
fn node_problems(status: &KmsStatus) -> Vec<String> {
    let mut lines = Vec::new();
    for keys in &status.nodes {
        lines.extend(of_key_sources(keys).iter().map(|problem| format!("node {}: {problem}", keys.node)));
    }
    lines
}

fn render_nodes(status: &KmsStatus) -> Text {
    let (mut table, mut notes) = (Table::new(&["NODE", "DEFAULT", "KEY FILE", "VAULT"]), node_problems(status));
    for node in &status.nodes {
        let keys: Vec<String> = node.keys.iter().map(|key| format!("{} ({})", key.name, key.fingerprint)).collect();
        let keys = or_dash((!keys.is_empty()).then(|| keys.join(", ")));
        table.row(&[&node.node, &or_dash(node.default_key.as_ref()), &keys, &or_dash(node.vault.as_ref())]);
        let note = node.problem.clone().or_else(|| node.rewrap.as_ref().map(summary));
        notes.extend(note.map(|note| format!("node {}: {note}", node.node)));
    }
    notes.extend(keys_differ(status).map(|problem| problem.to_string()));
    let mut text = Text::default();
    text.append(&table.render());
    text.list(notes);
    text
}

fn render_usage(usage: &[KeyUsage]) -> String {
    let mut table = Table::new(&["KEY", "STORED IN", "VERSIONS", "UPLOADS"]);
    for key in usage {
        let place =
            key.vault_version.map_or_else(|| "key file".to_owned(), |version| format!("Vault, version {version}"));
        table.row(&[&key.name, &place, &key.versions.to_string(), &key.uploads.to_string()]);
    }
    table.align_right(2..=3).render()
}
