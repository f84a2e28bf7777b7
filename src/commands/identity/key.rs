//! `cairn key`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use cairn_admin_api::api::identity::{
    AddRootKeyRequest, BucketAccess, ChangeKeyRequest, Key, KeyAction, Kind, ListKeysRequest,
};
use cairn_admin_api::{endpoints, grant};
use cairn_loadgen::quantity::parse_duration;
use cairn_node::config::credentials::Credentials;
use cairn_node::config::state_dir;
use cairn_state_machine::rows::owner::DEFAULT_OWNER;
use clap::{Args, Subcommand};

use super::{ACCESS_LEVELS, Named, Scope, access_parser, add_key, read_policy, render};
use crate::connection::ConnectionArgs;
use crate::output;

#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Create another access key for a user, or a root key
    ///
    /// To rotate a key without downtime, add a key, switch the clients to it, and remove the old one. A new root key of the cluster
    /// is also written to the credentials.json that the command used.
    ///
    /// With --bucket or --policy, the key is restricted: it can do only what both its user and that restriction allow. It cannot
    /// manage identities or assume a role.
    #[command(
        after_help = "Examples:\n  cairn key add app\n  cairn key add app --expires 30d --json\n  cairn key add app --bucket photos --access read-only\n  cairn key add app --policy uploads.json\n  cairn key add --root\n  cairn key add --root --account research"
    )]
    Add {
        /// Name of the user
        #[arg(required_unless_present = "root")]
        user: Option<String>,
        /// Create a root key of the account
        #[arg(long, conflicts_with_all = ["user", "expires", "bucket", "policy"])]
        root: bool,
        /// Lifetime of the key, such as 12h or 90d [default: unlimited]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        expires: Option<Duration>,
        #[command(flatten)]
        restriction: Restriction,
        #[command(flatten)]
        scope: Scope,
    },
    /// List access keys with their status, expiry and last use
    ///
    /// Last use is recorded at most once an hour.
    #[command(after_help = "Examples:\n  cairn key ls\n  cairn key ls app --json\n  cairn key ls --root")]
    Ls {
        /// Name of a user [default: the root and all users of the account]
        user: Option<String>,
        /// List only the root keys
        #[arg(long, conflicts_with = "user")]
        root: bool,
        #[command(flatten)]
        scope: Scope,
    },
    /// Refuse a key until it is enabled, and end the sessions that it created
    #[command(after_help = "Example:\n  cairn key disable AKIA0123456789ABCDEF")]
    Disable {
        #[command(flatten)]
        key: KeyArgs,
        /// Proceed even if this key signs the request
        #[arg(long)]
        force: bool,
    },
    /// Accept a disabled key again
    #[command(after_help = "Example:\n  cairn key enable AKIA0123456789ABCDEF")]
    Enable(KeyArgs),
    /// Remove a key, and end the sessions that it created
    ///
    /// Shows the key and asks first. The last usable root key of the cluster cannot be removed.
    #[command(after_help = "Example:\n  cairn key rm AKIA0123456789ABCDEF")]
    Rm {
        #[command(flatten)]
        key: KeyArgs,
        /// Proceed even if this key signs the request
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub struct Restriction {
    /// Restrict the key to the objects of a bucket, or to those below PREFIX/
    #[arg(long, value_name = "BUCKET[/PREFIX]", requires = "access")]
    bucket: Option<String>,
    /// What the key may do with those objects, if its user may
    #[arg(long, requires = "bucket", value_parser = access_parser(ACCESS_LEVELS.into_iter().filter(|level| *level != "none")))]
    access: Option<BucketAccess>,
    /// Restrict the key with the policy in this JSON file; - reads standard input
    #[arg(long, value_name = "FILE", conflicts_with = "bucket")]
    policy: Option<PathBuf>,
}

impl Restriction {
    fn policy(&self) -> anyhow::Result<Option<String>> {
        if let (Some(bucket), Some(access)) = (&self.bucket, self.access) {
            return Ok(Some(grant::Scope::parse(bucket)?.policy(access)));
        }
        self.policy.as_deref().map(read_policy).transpose()
    }
}

#[derive(Debug, Args)]
pub struct KeyArgs {
    /// The access key, which may belong to any account
    access_key: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(command: KeyCommand) -> anyhow::Result<()> {
    match command {
        KeyCommand::Add { user: Some(name), expires, restriction, scope, .. } => {
            let policy = restriction.policy()?;
            let done = if policy.is_some() { "Created a restricted key for" } else { "Created a key for" };
            Named { name, scope }.change(Kind::User, vec![add_key(expires, policy)], done).await
        }
        KeyCommand::Add { user: None, scope, .. } => add_root(scope).await,
        KeyCommand::Ls { user, root, scope } => list(user, root, scope).await,
        KeyCommand::Disable { key, force } => set_active(&key, false, force).await,
        KeyCommand::Enable(key) => set_active(&key, true, false).await,
        KeyCommand::Rm { key, force, yes } => remove(&key, force, yes).await,
    }
}

async fn add_root(scope: Scope) -> anyhow::Result<()> {
    let (connection, request) = (&scope.connection, AddRootKeyRequest { account: scope.account.clone() });
    let created = connection.client()?.call(endpoints::ADD_ROOT_KEY, &request).await?;
    let heading = format!("Created a root key of account {} ({})", created.name, created.id);
    output::print(connection.json, &created, render::new_key(&heading, &created.key, scope.server_variables()))?;
    let dir = connection.directory();
    // Save the new key in the local credentials file. Later commands then sign with it, and can remove the old key.
    if created.id == DEFAULT_OWNER && connection.endpoint.is_none() && matches!(Credentials::read(&dir), Ok(Some(_))) {
        let key =
            Credentials { access_key: created.key.access_key.clone(), secret_key: created.key.secret_key.clone() };
        state_dir::save_root_key(&dir, &key).context("the key was created, but not saved")?;
        output::notice(format_args!("{} now has the new key", Credentials::path_in(&dir).display()));
    }
    Ok(())
}

async fn list(user: Option<String>, root: bool, Scope { account, connection }: Scope) -> anyhow::Result<()> {
    let client = connection.client()?;
    let request = |after| ListKeysRequest { account: account.clone(), user: user.clone(), root, after };
    let keys = client.call_paged(endpoints::LIST_ACCESS_KEYS, request, |page| (page.keys, page.next)).await?;
    output::print(connection.json, &keys, render::keys(&keys))
}

impl KeyArgs {
    async fn change(&self, action: KeyAction, force: bool, dry_run: bool) -> anyhow::Result<Key> {
        let request = ChangeKeyRequest { access_key: self.access_key.clone(), action, force, dry_run };
        Ok(self.connection.client()?.call(endpoints::CHANGE_ACCESS_KEY, &request).await?)
    }

    fn print(&self, key: &Key) -> anyhow::Result<()> {
        output::print(self.connection.json, key, render::keys(std::slice::from_ref(key)))
    }
}

async fn set_active(args: &KeyArgs, active: bool, force: bool) -> anyhow::Result<()> {
    let before = args.change(if active { KeyAction::Enable } else { KeyAction::Disable }, force, false).await?;
    args.print(&Key { active, ..before })
}

async fn remove(args: &KeyArgs, force: bool, yes: bool) -> anyhow::Result<()> {
    let key = args.change(KeyAction::Remove, force, true).await?;
    args.print(&key)?;
    output::confirm(yes, "Remove this key?")?;
    args.change(KeyAction::Remove, force, false).await?;
    output::notice(format_args!("removed key {}", key.access_key));
    Ok(())
}
