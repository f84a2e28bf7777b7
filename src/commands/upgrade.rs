//! `cairn upgrade`: shows which release each node runs, and finalizes an upgrade.

use cairn_admin_api::api::upgrade::{FinalizeUpgradeRequest, UpgradeStatus};
use cairn_admin_api::{Empty, endpoints};
use clap::Subcommand;

use crate::connection::ConnectionArgs;
use crate::output::{self, Table, Text, or_dash};

#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show the release of each node, and whether an upgrade can be finalized
    #[command(after_help = "Example:\n  cairn upgrade status")]
    Status(ConnectionArgs),
    /// Enable the features of the new release; this rules out a rollback
    ///
    /// Raises the state machine version. Every node must be running the new release. Shows the plan and asks for confirmation.
    ///
    /// Exit code: 0 if the upgrade is finalized or there is none, 1 if not.
    #[command(
        after_help = "Examples:\n  cairn upgrade finalize\n  cairn upgrade finalize --yes --json    # for scripts"
    )]
    Finalize {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

pub async fn run(command: UpgradeCommand) -> anyhow::Result<()> {
    let (UpgradeCommand::Status(connection) | UpgradeCommand::Finalize { connection, .. }) = &command;
    let client = connection.client()?;
    let status = client.call(endpoints::GET_STATUS, &Empty {}).await?.upgrade;
    let (UpgradeCommand::Finalize { yes, .. }, Some(version)) = (&command, status.target) else {
        return output::print(connection.json, &status, render(&status));
    };
    anyhow::ensure!(status.blockers.is_empty(), "cannot finalize the upgrade: {}", status.blockers.join("; "));
    match (connection.json, yes) {
        (false, _) => output::println(render(&status)),
        (true, false) => output::notice(render(&status)),
        (true, true) => warn(&status),
    }
    output::confirm(*yes, "Finalize the upgrade? No node can return to the previous release afterwards.")?;
    let status = client.call(endpoints::FINALIZE_UPGRADE, &FinalizeUpgradeRequest { version }).await?;
    warn(&status);
    let text = format!("The upgrade is finalized: state machine version {} is in use.\n", status.version);
    output::print(connection.json, &status, text)
}

fn warn(status: &UpgradeStatus) {
    for warning in &status.warnings {
        output::notice(format_args!("warning: {warning}"));
    }
}

fn render(UpgradeStatus { version, target, blockers, nodes, warnings }: &UpgradeStatus) -> String {
    let mut table = Table::new(&["NODE", "RELEASE", "SUPPORTS"]);
    for node in nodes {
        // A standalone server has no address, so its name is its id.
        let name = if nodes.len() == 1 && node.name == node.node { "this server" } else { &node.name };
        table.row(&[name, &or_dash(node.release.as_ref()), &or_dash(node.version_max)]);
    }
    let mut text = Text::default();
    text.append(&table.render());
    text.line("");
    text.line(format!("State machine version {version} is in use."));
    text.line(match target {
        None => "There is no upgrade to finalize.".to_owned(),
        Some(target) if blockers.is_empty() => {
            format!(
                "All nodes support version {target}. They can be rolled back until `cairn upgrade finalize` enables it."
            )
        }
        Some(target) => format!("The upgrade to version {target} can be rolled back, and cannot be finalized yet:"),
    });
    text.list(blockers);
    for warning in warnings {
        text.line(format!("warning: {warning}"));
    }
    text.into()
}
