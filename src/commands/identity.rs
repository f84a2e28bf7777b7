//! `cairn user`, `key`, `group`, `role`, `policy` and `account`: the arguments, calls and output that they share.

pub mod account;
pub mod group;
pub mod key;
pub mod policy;
mod render;
pub mod role;
pub mod user;

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use cairn_admin_api::api::identity::{
    BucketAccess, Change, ChangeRequest, Changed, CreateRequest, Document, IdentityRequest, Kind, ListRequest,
};
use cairn_admin_api::endpoints;
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};

use crate::connection::ConnectionArgs;
use crate::output;

/// How much of a policy file is read. It is more than the server accepts for any policy.
const DOCUMENT_BYTES_MAX: u64 = 256 * 1024;

/// The server and the account that a command applies to.
#[derive(Debug, Args)]
pub struct Scope {
    /// Name or id of the account [default: the caller's own]
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// One user, group, role or policy.
#[derive(Debug, Args)]
pub struct Named {
    /// Its name
    name: String,
    #[command(flatten)]
    scope: Scope,
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    #[command(flatten)]
    named: Named,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Args)]
pub struct Permissions {
    /// Give access to the objects of a bucket, or to those below PREFIX/; repeatable
    #[arg(long, value_name = "BUCKET[/PREFIX]", requires = "access")]
    bucket: Vec<String>,
    /// What may be done with those objects; `replica` is for the key of a cluster that replicates to them, and `none` removes an earlier grant
    #[arg(long, requires = "bucket", value_parser = access_parser(ACCESS_LEVELS))]
    access: Option<BucketAccess>,
    /// Attach a managed or built-in policy; repeatable
    #[arg(long, value_name = "NAME")]
    policy: Vec<String>,
}

const ACCESS_LEVELS: [&str; 6] = ["read-only", "read-write", "read-write-public", "write-only", "replica", "none"];

fn access_parser(levels: impl IntoIterator<Item = &'static str>) -> impl TypedValueParser<Value = BucketAccess> {
    PossibleValuesParser::new(levels).try_map(|level| serde_json::from_value(level.into()))
}

impl Permissions {
    fn changes(&self) -> Vec<Change> {
        let grant = |bucket: &String| self.access.map(|access| Change::Grant { bucket: bucket.clone(), access });
        self.bucket.iter().filter_map(grant).chain(self.policy.iter().cloned().map(Change::Attach)).collect()
    }
}

#[derive(Debug, Args)]
pub struct GrantArgs {
    #[command(flatten)]
    named: Named,
    #[command(flatten)]
    permissions: Permissions,
}

impl GrantArgs {
    async fn grant(self, kind: Kind) -> anyhow::Result<()> {
        let changes = self.permissions.changes();
        anyhow::ensure!(!changes.is_empty(), "nothing to grant: use --bucket with --access, or --policy");
        self.named.change(kind, changes, "Changed the permissions of").await
    }
}

impl Scope {
    async fn list(&self, kind: Kind) -> anyhow::Result<()> {
        let client = self.connection.client()?;
        let request = |after| ListRequest { kind, account: self.account.clone(), after, limit: None };
        let listed =
            client.call_paged(endpoints::LIST_IDENTITIES, request, |page| (page.identities, page.next)).await?;
        output::print(self.connection.json, &listed, render::list(&kind.to_string(), &listed))
    }

    fn server_variables(&self) -> anyhow::Result<BTreeMap<&'static str, String>> {
        let targets = self.connection.local_targets()?;
        super::env::server_variables(&self.connection, targets.first().context("no local node serves S3")?)
    }
}

impl Named {
    fn request(&self, kind: Kind) -> IdentityRequest {
        IdentityRequest { kind, name: self.name.clone(), account: self.scope.account.clone() }
    }

    async fn show(&self, kind: Kind) -> anyhow::Result<()> {
        let connection = &self.scope.connection;
        let identity = connection.client()?.call(endpoints::GET_IDENTITY, &self.request(kind)).await?;
        output::print(connection.json, &identity, render::identity(&identity))
    }

    async fn create(&self, request: CreateRequest) -> anyhow::Result<()> {
        let created = self.scope.connection.client()?.call(endpoints::CREATE_IDENTITY, &request).await?;
        self.report(request.kind, &created, "Created")
    }

    /// Applies `changes`, and prints `done` followed by the kind and the name, as in "Changed the permissions of user ada".
    async fn change(&self, kind: Kind, changes: Vec<Change>, done: &str) -> anyhow::Result<()> {
        let request = ChangeRequest { kind, name: self.name.clone(), account: self.scope.account.clone(), changes };
        let changed = self.scope.connection.client()?.call(endpoints::CHANGE_IDENTITY, &request).await?;
        self.report(kind, &changed, done)
    }

    fn report(&self, kind: Kind, changed: &Changed, done: &str) -> anyhow::Result<()> {
        let Changed { name, arn, account, key, warnings } = changed;
        warnings.iter().for_each(|warning| output::notice(format_args!("warning: {warning}")));
        let mut value = serde_json::json!({ (kind.to_string()): name, "arn": arn, "account": account });
        let mut text = format!("{done} {kind} {name} ({arn})\n");
        if let Some(key) = key {
            value["access_key"] = key.access_key.as_str().into();
            value["secret_key"] = key.secret_key.as_str().into();
            value["expires_ms"] = key.expires_ms.into();
            text = render::new_key(&text, key, self.scope.server_variables());
        }
        output::print(self.scope.connection.json, &value, text)
    }
}

impl RemoveArgs {
    async fn remove(self, kind: Kind) -> anyhow::Result<()> {
        let (client, request) = (self.named.scope.connection.client()?, self.named.request(kind));
        let identity = client.call(endpoints::GET_IDENTITY, &request).await?;
        output::print(self.named.scope.connection.json, &identity, render::identity(&identity))?;
        let name = &identity.summary.name;
        output::confirm(self.yes, &format!("Remove {kind} {name} and everything that belongs to it?"))?;
        client.call(endpoints::REMOVE_IDENTITY, &request).await?;
        output::notice(format_args!("removed {kind} {name}"));
        Ok(())
    }
}

fn add_key(expires: Option<Duration>, policy: Option<String>) -> Change {
    Change::AddKey { expires_in_seconds: expires.map(|lifetime| lifetime.as_secs()), policy }
}

/// Reads a policy from a file, or from standard input if the path is `-`.
fn read_document(path: &Path) -> anyhow::Result<Document> {
    read_policy(path).map(Document::Text)
}

fn read_policy(path: &Path) -> anyhow::Result<String> {
    let mut text = String::new();
    let read = if path == Path::new("-") {
        std::io::stdin().take(DOCUMENT_BYTES_MAX).read_to_string(&mut text)
    } else {
        std::fs::File::open(path).and_then(|file| file.take(DOCUMENT_BYTES_MAX).read_to_string(&mut text))
    };
    read.with_context(|| path.display().to_string())?;
    Ok(text)
}
