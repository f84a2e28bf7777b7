//! `cairn repair quarantine`: lists and purges chunks that a metadata rollback may have orphaned.

use cairn_admin_api::api::quarantine::{PurgeRequest, Quarantine};
use cairn_admin_api::format::{advice, bytes, counted};
use cairn_admin_api::{Empty, endpoints};
use clap::Subcommand;

use crate::connection::ConnectionArgs;
use crate::output::{self, Table};

#[derive(Debug, Subcommand)]
pub enum QuarantineCommand {
    /// List quarantined chunks by the session that wrote them, as of the last repair scan
    #[command(after_help = "Examples:\n  cairn repair quarantine ls\n  cairn repair quarantine ls --json")]
    Ls(ConnectionArgs),
    /// Delete quarantined chunks permanently
    ///
    /// Lists the chunks and asks for confirmation. Do this only if no newer copy of the metadata will be restored. Sessions and later
    /// writes that are not in the list stay quarantined.
    #[command(
        after_help = "Examples:\n  cairn repair quarantine purge\n  cairn repair quarantine purge --yes --json --token TOKEN    # for scripts"
    )]
    Purge {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Purge only if the quarantine is unchanged since `ls --json` returned this token
        #[arg(long)]
        token: Option<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

pub async fn run(command: QuarantineCommand) -> anyhow::Result<()> {
    let (QuarantineCommand::Ls(connection) | QuarantineCommand::Purge { connection, .. }) = &command;
    let client = connection.client()?;
    let listing = client.call(endpoints::GET_QUARANTINE, &Empty {}).await?;
    output::print(connection.json, &listing, render(&listing))?;
    let QuarantineCommand::Purge { yes, token, .. } = command else { return Ok(()) };
    anyhow::ensure!(
        token.is_none_or(|token| token == listing.token),
        "the quarantine has changed since that token was listed; nothing was purged"
    );
    if listing.chunks > 0 {
        output::confirm(
            yes,
            "Delete these chunks? Newer metadata that references them will be unable to read its objects.",
        )?;
        client.call(endpoints::PURGE_QUARANTINE, &PurgeRequest { token: listing.token }).await?;
        output::notice(format_args!(
            "purged {}; garbage collection will free the space",
            counted(listing.chunks, "chunk")
        ));
    }
    Ok(())
}

fn render(quarantine: &Quarantine) -> String {
    let mut text = "Nothing is quarantined\n".to_owned();
    if quarantine.chunks > 0 {
        let mut table = Table::new(&["SESSION", "CHUNKS", "SIZE", "REASON"]);
        for session in &quarantine.sessions {
            table.row(&[&session.id, &session.chunks.to_string(), &bytes(session.bytes), &session.reason]);
        }
        text = format!("{}\n\n{}", advice::quarantine_summary(quarantine), table.render());
    }
    if !quarantine.complete {
        text.push_str(
            "The count is incomplete: a scan is in progress, a drive is unreachable, or there is too much to list\n",
        );
    }
    text
}
