//! `cairn group`.

use cairn_admin_api::api::identity::{Change, CreateRequest, Kind};
use clap::{Args, Subcommand};

use super::{GrantArgs, Named, RemoveArgs, Scope};

#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// Create a group
    #[command(
        after_help = "Examples:\n  cairn group add developers --bucket builds --access read-write\n  cairn group add operators --policy CairnReadOnlyAccess"
    )]
    Add(GrantArgs),
    /// List groups
    #[command(after_help = "Example:\n  cairn group ls --json")]
    Ls(Scope),
    /// Show a group's members and policies
    #[command(after_help = "Example:\n  cairn group show developers")]
    Show(Named),
    /// Give a group access to a bucket, or change or remove that access
    #[command(after_help = "Example:\n  cairn group grant developers --bucket logs --access read-only")]
    Grant(GrantArgs),
    /// Add a user to a group
    #[command(after_help = "Example:\n  cairn group add-user developers ada")]
    AddUser(MemberArgs),
    /// Remove a user from a group
    #[command(after_help = "Example:\n  cairn group rm-user developers ada")]
    RmUser(MemberArgs),
    /// Remove a group that has no members
    #[command(after_help = "Example:\n  cairn group rm developers")]
    Rm(RemoveArgs),
}

#[derive(Debug, Args)]
pub struct MemberArgs {
    /// Name of the group
    group: String,
    /// Name of the user
    user: String,
    #[command(flatten)]
    scope: Scope,
}

pub async fn run(command: GroupCommand) -> anyhow::Result<()> {
    match command {
        GroupCommand::Add(GrantArgs { named, permissions }) => {
            let request = CreateRequest::new(named.request(Kind::Group));
            named.create(CreateRequest { changes: permissions.changes(), ..request }).await
        }
        GroupCommand::Ls(scope) => scope.list(Kind::Group).await,
        GroupCommand::Show(named) => named.show(Kind::Group).await,
        GroupCommand::Grant(args) => args.grant(Kind::Group).await,
        GroupCommand::AddUser(MemberArgs { group, user, scope }) => {
            let done = format!("Group {group} now includes");
            Named { name: user, scope }.change(Kind::User, vec![Change::JoinGroup(group)], &done).await
        }
        GroupCommand::RmUser(MemberArgs { group, user, scope }) => {
            let done = format!("Group {group} no longer includes");
            Named { name: user, scope }.change(Kind::User, vec![Change::LeaveGroup(group)], &done).await
        }
        GroupCommand::Rm(args) => args.remove(Kind::Group).await,
    }
}
