//! `cairn secret`: rotates the peer secret, shows its fingerprints, and installs it on a node that missed a rotation.

use std::path::PathBuf;

use cairn_admin_api::api::secret::{RotateSecretRequest, SecretStatus};
use cairn_admin_api::{Empty, endpoints};
use clap::Subcommand;

use crate::connection::{ConnectionArgs, state_directory};
use crate::output::{self, Table, Text, or_dash};

#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    /// Revoke all join tokens, temporary keys and console logins, for example after a leak
    ///
    /// Replaces the peer secret while the cluster runs. Then it ends all temporary keys and console logins, so their clients must log
    /// in again. Access keys keep working: the command lists what it has not revoked. An interrupted rotation can be repeated.
    ///
    /// Exit code: 0 if the secret was replaced, 1 if not. The nodes stay connected in both cases.
    #[command(
        after_help = "Examples:\n  cairn secret rotate\n  cairn secret rotate --without 10.0.0.3:7000    # skip a node that is down"
    )]
    Rotate {
        /// Skip these nodes, which must be down. Each needs `cairn secret renew` before it can reconnect
        #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
        without: Vec<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// List the fingerprints of the secrets that each node accepts
    #[command(after_help = "Example:\n  cairn secret status")]
    Status(ConnectionArgs),
    /// Install the current secret on a local node that missed a rotation or lost its cluster.json
    #[command(after_help = "Example:\n  cairn secret renew --token $(ssh one cairn node token)")]
    Renew {
        /// Join token, from `cairn node token` on another node
        #[arg(long, value_name = "TOKEN", env = "CAIRN_JOIN_TOKEN", hide_env_values = true)]
        token: String,
        /// State directory of the node on this machine [default: as for `cairn status`]
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

pub async fn run(command: SecretCommand) -> anyhow::Result<()> {
    let mut text = Text::default();
    match command {
        SecretCommand::Status(args) => {
            let status = args.client()?.call(endpoints::GET_SECRET, &Empty {}).await?;
            output::print(args.json, &status, render(&status))
        }
        SecretCommand::Rotate { without, connection } => {
            let status = connection.client()?.call(endpoints::ROTATE_SECRET, &RotateSecretRequest { without }).await?;
            if !status.nodes.is_empty() {
                text.line("the peer secret was rotated");
                text.append(&render(&status));
                text.line("earlier join tokens cannot add a node: `cairn node token` prints a new one");
            }
            if status.ended_sessions {
                text.line("all temporary keys and console logins have ended, and an earlier token cannot be used to forge one");
            } else if status.not_revoked.is_empty() {
                text.line("earlier join tokens are not yet revoked: upgrade the servers, finalize the upgrade, and rotate again");
            }
            if !status.not_revoked.is_empty() {
                text.line("\nNot revoked:");
                status.not_revoked.iter().for_each(|remaining| text.line(format!("- {}", output::escape(remaining))));
            }
            output::print(connection.json, &status, text.into())
        }
        SecretCommand::Renew { token, dir, json } => {
            let renewed = cairn_node::setup::renew::run(&state_directory(dir), &token).await?;
            text.line(format!("wrote the current secret to {}", renewed.cluster_file.display()));
            text.line("start the node again");
            output::print(json, &renewed, text.into())
        }
    }
}

fn render(status: &SecretStatus) -> String {
    let mut table = Table::new(&["ADDRESS", "ID", "FINGERPRINT"]);
    for node in &status.nodes {
        let fingerprints = match (&node.problem, &node.fingerprints[..]) {
            (Some(problem), _) => problem.clone(),
            (None, [current, previous]) => {
                format!("{current} (still accepts {previous}: run `cairn secret rotate` again)")
            }
            (None, fingerprints) => fingerprints.join(", "),
        };
        table.row(&[&or_dash(node.address.as_ref()), &node.node, &fingerprints]);
    }
    table.render()
}
