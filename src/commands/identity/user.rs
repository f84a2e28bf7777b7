//! `cairn user`.

use std::time::Duration;

use cairn_admin_api::api::identity::{Change, CreateRequest, Kind};
use cairn_loadgen::quantity::parse_duration;
use clap::Subcommand;

use super::{GrantArgs, Named, Permissions, RemoveArgs, Scope, add_key};

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user with permissions and an access key
    ///
    /// The user can do nothing but what --bucket, --policy and --group allow. --bucket covers objects only: not the bucket's settings,
    /// policy or ACL, and not creating it. Only read-write-public allows making an object public. The secret key is shown only once.
    #[command(
        after_help = "Examples:\n  cairn user add app --bucket photos --access read-write\n  cairn user add backup --bucket archive/db --access write-only --expires 90d --json\n  cairn user add monitor --policy CairnReadOnlyAccess\n  cairn user add ada --group developers --no-key"
    )]
    Add {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        permissions: Permissions,
        /// Add the user to a group; repeatable
        #[arg(long, value_name = "NAME")]
        group: Vec<String>,
        /// Lifetime of the key, such as 12h or 90d [default: unlimited]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        expires: Option<Duration>,
        /// Do not create an access key
        #[arg(long, conflicts_with = "expires")]
        no_key: bool,
    },
    /// List users
    #[command(after_help = "Examples:\n  cairn user ls\n  cairn user ls --account research --json")]
    Ls(Scope),
    /// Show a user's keys, groups and policies
    #[command(after_help = "Example:\n  cairn user show app")]
    Show(Named),
    /// Give a user access to a bucket, or change or remove that access
    ///
    /// A grant replaces the earlier one for the same bucket and prefix.
    #[command(
        after_help = "Examples:\n  cairn user grant app --bucket logs --access read-only\n  cairn user grant app --bucket logs --access none"
    )]
    Grant(GrantArgs),
    /// Invalidate the temporary credentials that a user has obtained
    #[command(after_help = "Example:\n  cairn user revoke-sessions app")]
    RevokeSessions(Named),
    /// Remove a user with its keys and inline policies
    ///
    /// Shows the user and asks first. Buckets and objects belong to the account, and remain.
    #[command(after_help = "Example:\n  cairn user rm app")]
    Rm(RemoveArgs),
}

pub async fn run(command: UserCommand) -> anyhow::Result<()> {
    match command {
        UserCommand::Add { named, permissions, group, expires, no_key } => {
            let mut changes = permissions.changes();
            changes.extend(group.into_iter().map(Change::JoinGroup));
            changes.extend((!no_key).then(|| add_key(expires, None)));
            named.create(CreateRequest { changes, ..CreateRequest::new(named.request(Kind::User)) }).await
        }
        UserCommand::Ls(scope) => scope.list(Kind::User).await,
        UserCommand::Show(named) => named.show(Kind::User).await,
        UserCommand::Grant(args) => args.grant(Kind::User).await,
        UserCommand::RevokeSessions(named) => {
            named.change(Kind::User, vec![Change::RevokeSessions], "Revoked the sessions of").await
        }
        UserCommand::Rm(args) => args.remove(Kind::User).await,
    }
}
