//! `cairn policy`.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use cairn_admin_api::api::identity::{Change, CheckRequest, CreateRequest, Decision, Kind};
use cairn_admin_api::endpoints;
use clap::{ArgGroup, Args, Subcommand};

use super::{Named, RemoveArgs, Scope, read_document};
use crate::output;

#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// Create a managed policy from a JSON document
    #[command(after_help = "Example:\n  cairn policy add home-directories home.json")]
    Add {
        #[command(flatten)]
        named: Named,
        /// The document, or - for standard input
        file: PathBuf,
        /// What the policy is for
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
    },
    /// Replace the document of a managed policy
    ///
    /// The document becomes a new default version and takes effect at once. A policy keeps five versions; the oldest is deleted.
    #[command(after_help = "Example:\n  cairn policy update home-directories home.json")]
    Update {
        #[command(flatten)]
        named: Named,
        /// The document, or - for standard input
        file: PathBuf,
    },
    /// List built-in and managed policies
    #[command(after_help = "Example:\n  cairn policy ls --json")]
    Ls(Scope),
    /// Show a policy's document and what it is attached to
    #[command(after_help = "Example:\n  cairn policy show CairnReadOnlyAccess")]
    Show(Named),
    /// Attach a policy to a user, group or role
    #[command(after_help = "Example:\n  cairn policy attach home-directories --group developers")]
    Attach(AttachArgs),
    /// Detach a policy from a user, group or role
    #[command(after_help = "Example:\n  cairn policy detach AmazonS3FullAccess --user app")]
    Detach(AttachArgs),
    /// Show whether a request would be allowed, and which statement decides
    ///
    /// Evaluates the identity policies, the bucket policy and the ACLs with the code that authorizes real requests.
    ///
    /// Exit code: 0 if the request is allowed, 1 if it is denied or cannot be checked, 2 on a usage error.
    #[command(
        after_help = "Examples:\n  cairn policy check app GetObject photos/a.jpg\n  cairn policy check app s3:ListBucket photos --context s3:prefix=2026/\n  cairn policy check role/ci PutObject arn:aws:s3:::builds/a --context aws:SourceIp=10.0.0.7 --json"
    )]
    Check(CheckArgs),
    /// Remove a managed policy that is not attached
    #[command(after_help = "Example:\n  cairn policy rm home-directories")]
    Rm(RemoveArgs),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("holder").required(true))]
pub struct AttachArgs {
    /// Name or ARN of the policy
    policy: String,
    /// Name of a user
    #[arg(long, value_name = "NAME", group = "holder")]
    user: Option<String>,
    /// Name of a group
    #[arg(long, value_name = "NAME", group = "holder")]
    group: Option<String>,
    /// Name of a role
    #[arg(long, value_name = "NAME", group = "holder")]
    role: Option<String>,
    #[command(flatten)]
    scope: Scope,
}

#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Name of a user, or role/NAME or group/NAME
    user: String,
    /// An action, such as GetObject, s3:ListBucket or cairn:GetStatus
    action: String,
    /// BUCKET, BUCKET/KEY, an ARN, or * for a cairn: action
    resource: String,
    /// The value of a condition key; repeatable [default: only the current time]
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    context: Vec<(String, String)>,
    #[command(flatten)]
    scope: Scope,
}

fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("expected KEY=VALUE")
}

pub async fn run(command: PolicyCommand) -> anyhow::Result<ExitCode> {
    match command {
        PolicyCommand::Add { named, file, description } => {
            let (document, request) = (Some(read_document(&file)?), CreateRequest::new(named.request(Kind::Policy)));
            named.create(CreateRequest { document, description, ..request }).await?;
        }
        PolicyCommand::Update { named, file } => {
            named.change(Kind::Policy, vec![Change::SetDocument(read_document(&file)?)], "Updated").await?;
        }
        PolicyCommand::Ls(scope) => scope.list(Kind::Policy).await?,
        PolicyCommand::Show(named) => named.show(Kind::Policy).await?,
        PolicyCommand::Attach(args) => set_attachment(args, true).await?,
        PolicyCommand::Detach(args) => set_attachment(args, false).await?,
        PolicyCommand::Check(args) => return check(args).await,
        PolicyCommand::Rm(args) => args.remove(Kind::Policy).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn set_attachment(
    AttachArgs { policy, user, group, role, scope }: AttachArgs,
    attach: bool,
) -> anyhow::Result<()> {
    let holders = [(Kind::User, user), (Kind::Group, group), (Kind::Role, role)];
    let (kind, name) =
        holders.into_iter().find_map(|(kind, name)| Some((kind, name?))).context("use --user, --group or --role")?;
    let (done, change) = if attach {
        (format!("Attached {policy} to"), Change::Attach(policy))
    } else {
        (format!("Detached {policy} from"), Change::Detach(policy))
    };
    Named { name, scope }.change(kind, vec![change], &done).await
}

async fn check(CheckArgs { user, action, resource, context, scope }: CheckArgs) -> anyhow::Result<ExitCode> {
    let (kind, name) = match user.split_once('/') {
        Some(("role", name)) => (Kind::Role, name),
        Some(("group", name)) => (Kind::Group, name),
        Some(("user", name)) => (Kind::User, name),
        _ => (Kind::User, user.as_str()),
    };
    let request = CheckRequest { kind, name: name.to_owned(), account: scope.account, action, resource, context };
    let decision = scope.connection.client()?.call(endpoints::CHECK_ACCESS, &request).await?;
    let Decision { allowed, principal, action, resource, reason, .. } = &decision;
    let (verdict, may) = if *allowed { ("allowed", "may") } else { ("denied", "may not") };
    let text = format!("{verdict}: {principal} {may} perform {action} on {resource} because {reason}");
    output::print(scope.connection.json, &decision, output::escape(&text) + "\n")?;
    Ok(if *allowed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
