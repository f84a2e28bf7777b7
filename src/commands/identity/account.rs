//! `cairn account`.

use cairn_admin_api::api::identity::{AccountRequest, ListAccountsRequest};
use cairn_admin_api::endpoints;
use clap::{Args, Subcommand};

use super::render;
use crate::commands::env::server_variables;
use crate::connection::ConnectionArgs;
use crate::output;

#[derive(Debug, Subcommand)]
pub enum AccountCommand {
    /// Create an account with a root key
    ///
    /// An account has its own buckets, users, groups, roles and policies. Its root controls those, but not the cluster or other
    /// accounts. The secret key is shown only once.
    #[command(after_help = "Example:\n  cairn account add research --json")]
    Add(AccountArgs),
    /// List accounts
    #[command(after_help = "Example:\n  cairn account ls")]
    Ls(ConnectionArgs),
    /// Show an account and its root keys
    #[command(after_help = "Example:\n  cairn account show research")]
    Show(AccountArgs),
    /// Remove an account that has no buckets, users, groups, roles or policies
    #[command(after_help = "Example:\n  cairn account rm research")]
    Rm {
        #[command(flatten)]
        account: AccountArgs,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub struct AccountArgs {
    /// Name of the account, or the id of an existing one
    name: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(command: AccountCommand) -> anyhow::Result<()> {
    match command {
        AccountCommand::Add(AccountArgs { name, connection }) => {
            let client = connection.client()?;
            let (target, created) = client.call_any(endpoints::CREATE_ACCOUNT, &AccountRequest { name }).await?;
            let heading = format!("Created account {} ({}) with a root key", created.name, created.id);
            let text = render::new_key(&heading, &created.key, server_variables(&connection, target));
            output::print(connection.json, &created, text)
        }
        AccountCommand::Ls(connection) => list(&connection).await,
        AccountCommand::Show(args) => show(&args).await,
        AccountCommand::Rm { account, yes } => {
            show(&account).await?;
            let AccountArgs { name, connection } = account;
            output::confirm(yes, &format!("Remove account {name} and its root keys?"))?;
            connection.client()?.call(endpoints::DELETE_ACCOUNT, &AccountRequest { name: name.clone() }).await?;
            output::notice(format_args!("removed account {name}"));
            Ok(())
        }
    }
}

async fn list(connection: &ConnectionArgs) -> anyhow::Result<()> {
    let (client, request) = (connection.client()?, |after| ListAccountsRequest { after });
    let accounts = client.call_paged(endpoints::LIST_ACCOUNTS, request, |page| (page.identities, page.next)).await?;
    output::print(connection.json, &accounts, render::list("account", &accounts))
}

async fn show(AccountArgs { name, connection }: &AccountArgs) -> anyhow::Result<()> {
    let account = connection.client()?.call(endpoints::GET_ACCOUNT, &AccountRequest { name: name.clone() }).await?;
    output::print(connection.json, &account, render::identity(&account))
}
