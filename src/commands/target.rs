//! `cairn target`: the servers that receive notifications and replicas, or that a migration reads.

mod rules;
mod status;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use cairn_admin_api::api::consumer::{ConsumerRequest, ListConsumersRequest};
use cairn_admin_api::api::target::{PutTargetRequest, RemoveTargetRequest, Target, TargetKind, TargetRequest};
use cairn_admin_api::client::Client;
use cairn_admin_api::format::timestamp;
use cairn_admin_api::{Empty, endpoints};
use cairn_core::WallTime;
use cairn_loadgen::quantity::parse_size;
use cairn_node::config::secret::Secret;
use cairn_s3_client::S3Url;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Subcommand};

pub use self::rules::{NotificationCommand, ReplicationCommand, notification, replication};
use crate::connection::ConnectionArgs;
use crate::output::{self, Table, Text};

#[derive(Debug, Subcommand)]
pub enum TargetCommand {
    /// Add a webhook, a NATS subject, a Kafka topic, an S3 server, or files to migrate
    ///
    /// The server first connects to the target and checks the credentials. It stores them encrypted, and never shows them again.
    #[command(
        after_help = "Examples:\n  cairn target add hooks webhook https://app.example.org/events --secret-file signing.key\n  cairn target add bus nats nats://10.0.0.5:4222/s3.events --token-file nats.token\n  cairn target add log kafka kafka://10.0.0.6:9092,10.0.0.7:9092/s3-events\n  cairn target add site-b s3 https://b.example.org/photos --user ACCESS_KEY --secret-file - --bandwidth 50MiB\n  cairn target add old files '/old/disk{1..4}'"
    )]
    Add(Box<AddArgs>),
    /// List the targets
    #[command(after_help = "Example:\n  cairn target ls")]
    Ls(ConnectionArgs),
    /// Connect to a target, and check its credentials
    #[command(after_help = "Example:\n  cairn target test hooks")]
    Test(NameArgs),
    /// Remove a target that no bucket uses
    #[command(after_help = "Example:\n  cairn target rm hooks")]
    Rm {
        /// After a takeover, remove it although MinIO's files may have objects that were not copied
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        args: NameArgs,
    },
    /// Show the lag, progress and last error of each bucket and target
    ///
    /// Exit code: 0 on success, 3 if there is an error, a gap, a failure or a difference, or --wait timed out, 1 on failure.
    #[command(after_help = "Examples:\n  cairn target status\n  cairn target status site-b --bucket photos --wait")]
    Status {
        /// Only this target
        name: Option<String>,
        /// Only this bucket
        #[arg(long)]
        bucket: Option<String>,
        #[command(flatten)]
        options: status::StatusArgs,
    },
    /// List, clear or retry the changes that could not be delivered
    ///
    /// Also shows an error that holds back all changes, such as a missing permission. With --json, it goes to standard error.
    #[command(
        after_help = "Examples:\n  cairn target failures site-b photos\n  cairn target failures site-b photos --retry\n  cairn target failures hooks photos --clear"
    )]
    Failures(FailuresArgs),
}

#[derive(Debug, Args)]
pub struct NameArgs {
    /// The target
    name: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Args)]
pub struct AddArgs {
    /// The name by which buckets refer to it
    name: String,
    /// Its protocol
    #[arg(value_parser = PossibleValuesParser::new(["webhook", "nats", "kafka", "s3", "files"]).try_map(|kind| serde_json::from_value::<TargetKind>(kind.into())))]
    kind: TargetKind,
    /// https://HOST/PATH, nats[+tls]://HOST[:PORT]/SUBJECT, kafka[+tls]://HOST:PORT[,...]/TOPIC, or https://HOST[/BUCKET[/PREFIX]].
    /// For files, all of MinIO's drives, separated by commas, or one directory whose subdirectories are the buckets
    url: String,
    /// The access key for S3, or the user name for NATS or Kafka [default: CAIRN_TARGET_USER]
    #[arg(long)]
    user: Option<String>,
    /// A file, or - for standard input, with the secret key, the password, or the key that signs the requests to a webhook
    /// [default: CAIRN_TARGET_SECRET]
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// A file, or -, with a bearer token for a webhook, a token for NATS, or a session token for S3 [default: CAIRN_TARGET_TOKEN]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The region of an S3 server [default: us-east-1]
    #[arg(long)]
    region: Option<String>,
    /// The SASL mechanism for Kafka
    #[arg(long, value_name = "MECHANISM", value_parser = ["plain", "scram-sha-256", "scram-sha-512"])]
    sasl: Option<String>,
    /// CA certificates (PEM) for verifying the target [default: the system's roots]
    #[arg(long, value_name = "FILE")]
    target_ca: Option<PathBuf>,
    /// The account whose buckets may use it [default: the default account]
    #[arg(long)]
    account: Option<String>,
    /// Allow only this local bucket to use it (a remote bucket belongs in the URL); can be repeated [default: *, all buckets of the account]
    #[arg(long = "bucket", value_name = "BUCKET")]
    buckets: Vec<String>,
    /// The most events that are sent at a time [default: 100]
    #[arg(long, value_name = "COUNT")]
    batch_size: Option<u16>,
    /// The most bytes per second for an S3 server or files, such as 50MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    bandwidth: Option<u64>,
    /// Replace the settings of an existing target, for example to rotate its credentials. Only --account and --bucket are kept
    #[arg(long)]
    replace: bool,
    /// Save it without connecting to it, for example if it is not running yet
    #[arg(long)]
    skip_test: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Args)]
pub struct FailuresArgs {
    /// The target
    name: String,
    /// The bucket
    bucket: String,
    /// Empty the list without sending anything, and acknowledge the gaps
    #[arg(long)]
    clear: bool,
    /// Replicate the keys again. Notifications cannot be retried
    #[arg(long, conflicts_with = "clear")]
    retry: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(command: TargetCommand) -> anyhow::Result<ExitCode> {
    match command {
        TargetCommand::Add(args) => add(*args).await?,
        TargetCommand::Ls(connection) => {
            let targets = connection.client()?.call(endpoints::LIST_TARGETS, &Empty {}).await?;
            output::print(connection.json, &targets, render(&targets))?;
        }
        TargetCommand::Test(NameArgs { name, connection }) => {
            let target = connection.client()?.call(endpoints::TEST_TARGET, &TargetRequest { name }).await?;
            let text = format!("the target {} works: {}\n{}", target.name, target.url, advice(&target));
            output::print(connection.json, &target, text)?;
        }
        TargetCommand::Rm { force, args: NameArgs { name, connection } } => {
            let text = format!("removed the target {name}\n");
            let response =
                connection.client()?.call(endpoints::REMOVE_TARGET, &RemoveTargetRequest { name, force }).await?;
            output::print(connection.json, &response, text)?;
        }
        TargetCommand::Status { name, bucket, options } => {
            return status::run(ListConsumersRequest { bucket, target: name, after: None }, None, options).await;
        }
        TargetCommand::Failures(args) => failures(args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Reads a secret from a file. No option takes the secret itself, because other users can read command lines.
pub(super) fn secret(file: PathBuf) -> anyhow::Result<String> {
    let secret = Secret::read(if file == Path::new("-") { Path::new("/dev/stdin") } else { &file });
    Ok(secret.with_context(|| format!("cannot read {}", file.display()))?.expose().to_owned())
}

async fn add(args: AddArgs) -> anyhow::Result<()> {
    let read =
        |path: PathBuf| std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()));
    let request = PutTargetRequest {
        name: args.name,
        kind: args.kind,
        url: args.url,
        account: args.account,
        buckets: args.buckets,
        user: args.user.or_else(|| variable("CAIRN_TARGET_USER")),
        secret: args.secret_file.map(secret).transpose()?.or_else(|| variable("CAIRN_TARGET_SECRET")),
        token: args.token_file.map(secret).transpose()?.or_else(|| variable("CAIRN_TARGET_TOKEN")),
        region: args.region,
        ca_pem: args.target_ca.map(read).transpose()?,
        sasl: args.sasl,
        batch_size: args.batch_size,
        bandwidth: args.bandwidth,
        replace: args.replace,
        skip_test: args.skip_test,
    };
    let target = args.connection.client()?.call(endpoints::PUT_TARGET, &request).await?;
    let Target { name, arn, .. } = &target;
    let text = if args.skip_test {
        format!(
            "the target {name} is saved; its ARN is {arn}\nit was not tested; to test it, run `cairn target test {name}`\n"
        )
    } else {
        format!("the target {name} works and is saved; its ARN is {arn}\n{}", advice(&target))
    };
    output::print(args.connection.json, &target, text)
}

/// The next steps to print after a successful test. For S3 and Kafka it notes that the test did not try to write.
fn advice(target: &Target) -> String {
    let name = &target.name;
    let mut text = Text::default();
    match target.kind {
        TargetKind::S3 | TargetKind::Files => {
            // Replication requires a bucket in the URL.
            if S3Url::parse(&target.url).is_ok_and(|url| url.bucket.is_some()) {
                text.line(format!("to replicate to it, run `cairn replication add BUCKET {name}` (BUCKET is your choice from `cairn bucket ls`)"));
                text.line("  only listing was tested; `cairn replication status` then shows whether writes succeed");
            }
            text.line(format!("to migrate from it, begin with `cairn migrate plan {name}`"));
        }
        TargetKind::Kafka => {
            text.line(
                "writing was not tested; after you add a rule, `cairn notification status` shows whether it succeeds",
            );
        }
        TargetKind::Webhook | TargetKind::Nats => {}
    }
    text.into()
}

fn render(targets: &[Target]) -> String {
    let mut table = Table::new(&["NAME", "URL", "ARN", "ACCOUNT", "BUCKETS"]);
    for Target { name, url, arn, account, buckets, .. } in targets {
        table.row(&[name, url, arn, account, &if buckets.is_empty() { "all".to_owned() } else { buckets.join(",") }]);
    }
    table.render_or("there are no targets: see `cairn target add --help`")
}

async fn failures(FailuresArgs { name, bucket, clear, retry, connection }: FailuresArgs) -> anyhow::Result<()> {
    let client = connection.client()?;
    let request = ConsumerRequest { bucket, target: name };
    if clear || retry {
        let (endpoint, text) = match clear {
            true => (endpoints::CLEAR_FAILURES, "the failures and gaps are cleared\n"),
            false => (
                endpoints::RETRY_FAILURES,
                "the keys will be sent again; `cairn replication status --wait` waits for that\n",
            ),
        };
        return output::print(connection.json, &client.call(endpoint, &request).await?, text.to_owned());
    }
    let failures = client.call(endpoints::LIST_FAILURES, &request).await?;
    let mut table = Table::new(&["TIME", "KEY", "REASON"]);
    for it in &failures {
        table.row(&[&timestamp(WallTime(it.time_ms)), &output::escape(&it.key), &output::escape(&it.reason)]);
    }
    let mut text = Text::default();
    if !failures.is_empty() {
        text.append(&table.render());
    }
    match current_error(&client, request).await? {
        Some(error) if connection.json => output::notice(error),
        Some(error) => text.line(error),
        None if failures.is_empty() => text.line("there are no failures"),
        None => {}
    }
    output::print(connection.json, &failures, text.into())
}

/// Describes the error of a change that is still being retried, and is therefore not in the failure list.
async fn current_error(client: &Client, consumer: ConsumerRequest) -> anyhow::Result<Option<String>> {
    let request = ListConsumersRequest { bucket: Some(consumer.bucket), target: Some(consumer.target), after: None };
    let page = match client.call(endpoints::LIST_CONSUMERS, &request).await {
        // A user who may read the failure list may still lack the separate permission to list consumers.
        Err(error) if error.status() == Some(403) => {
            return Ok(Some(format!("cannot check whether sending fails now: {error}")));
        }
        page => page?,
    };
    Ok(page.consumers.iter().find_map(|it| {
        let error = output::escape(it.last_error.as_ref()?);
        Some(format!("sending fails and is being retried: {}", error.trim_end_matches('.')))
    }))
}
