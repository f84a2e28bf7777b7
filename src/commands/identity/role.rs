//! `cairn role`.

use std::path::PathBuf;
use std::time::Duration;

use cairn_admin_api::api::identity::{Change, CreateRequest, Document, Kind};
use cairn_loadgen::quantity::parse_duration;
use clap::{Args, Subcommand};

use super::{GrantArgs, Named, Permissions, RemoveArgs, Scope, read_document};

#[derive(Debug, Subcommand)]
pub enum RoleCommand {
    /// Create a role
    ///
    /// A role has no keys. Callers that its trust policy names obtain temporary credentials with `aws sts assume-role` or
    /// `aws sts assume-role-with-web-identity`.
    #[command(
        after_help = "Examples:\n  cairn role add restore --trust-user ada --bucket archive --access read-only\n  cairn role add ci --trust-oidc https://ci.example.org --subject repo:shop:* --bucket builds --access read-write\n  cairn role add auditor --trust-file trust.json --policy AmazonS3ReadOnlyAccess"
    )]
    Add {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        trust: Trust,
        #[command(flatten)]
        permissions: Permissions,
        /// What the role is for
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        /// Longest session, from 1h to 12h [default: 1h]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        max_session: Option<Duration>,
    },
    /// List roles
    #[command(after_help = "Example:\n  cairn role ls --json")]
    Ls(Scope),
    /// Show a role's trust policy and permissions
    #[command(after_help = "Example:\n  cairn role show ci")]
    Show(Named),
    /// Give a role access to a bucket, or change or remove that access
    #[command(after_help = "Example:\n  cairn role grant ci --bucket cache --access read-write")]
    Grant(GrantArgs),
    /// Replace who may assume a role
    ///
    /// Existing sessions continue until they expire, or until `cairn role revoke-sessions`.
    #[command(after_help = "Example:\n  cairn role set-trust restore --trust-user ada --trust-user grace")]
    SetTrust {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        trust: Trust,
    },
    /// Invalidate all temporary credentials of a role
    #[command(after_help = "Example:\n  cairn role revoke-sessions ci")]
    RevokeSessions(Named),
    /// Remove a role and end its sessions
    #[command(after_help = "Example:\n  cairn role rm ci")]
    Rm(RemoveArgs),
}

#[derive(Debug, Args)]
pub struct Trust {
    /// Let this user assume the role; repeatable. Name a user of another account by its ARN
    #[arg(long, value_name = "NAME", required_unless_present_any = ["trust_oidc", "trust_file"])]
    trust_user: Vec<String>,
    /// Let tokens of this OpenID Connect provider assume the role (see `cairn sso`)
    #[arg(long, value_name = "ISSUER", requires = "subject")]
    trust_oidc: Option<String>,
    /// The `sub` claim that such a token must have, where * and ? are wildcards; repeatable
    #[arg(long, value_name = "SUB", requires = "trust_oidc")]
    subject: Vec<String>,
    /// Read the trust policy from a JSON file, or from standard input with -
    #[arg(long, value_name = "FILE", conflicts_with_all = ["trust_user", "trust_oidc", "subject"])]
    trust_file: Option<PathBuf>,
}

impl Trust {
    fn document(self) -> anyhow::Result<Document> {
        match &self.trust_file {
            Some(path) => read_document(path),
            None => Ok(Document::Trust { users: self.trust_user, issuer: self.trust_oidc, subjects: self.subject }),
        }
    }
}

pub async fn run(command: RoleCommand) -> anyhow::Result<()> {
    match command {
        RoleCommand::Add { named, trust, permissions, description, max_session } => {
            let request = CreateRequest {
                document: Some(trust.document()?),
                description,
                session_seconds_max: max_session.map(|max| max.as_secs().try_into().unwrap_or(u32::MAX)),
                changes: permissions.changes(),
                ..CreateRequest::new(named.request(Kind::Role))
            };
            named.create(request).await
        }
        RoleCommand::Ls(scope) => scope.list(Kind::Role).await,
        RoleCommand::Show(named) => named.show(Kind::Role).await,
        RoleCommand::Grant(args) => args.grant(Kind::Role).await,
        RoleCommand::SetTrust { named, trust } => {
            named.change(Kind::Role, vec![Change::SetDocument(trust.document()?)], "Replaced the trust policy of").await
        }
        RoleCommand::RevokeSessions(named) => {
            named.change(Kind::Role, vec![Change::RevokeSessions], "Revoked the sessions of").await
        }
        RoleCommand::Rm(args) => args.remove(Kind::Role).await,
    }
}
