//! `cairn bucket`: adds, lists and removes buckets.

mod changes;

use std::process::ExitCode;

use anyhow::Context as _;
use cairn_admin_api::api::bucket::{Bucket, Compression, ListBucketsRequest, SetCompressionRequest};
use cairn_admin_api::api::website::describe_host;
use cairn_admin_api::client::{Client, ClientError, HttpRequest};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, counted, timestamp};
use cairn_core::{BucketName, WallTime};
use clap::Subcommand;
use http::Method;
use serde_json::json;

use super::history;
use crate::connection::ConnectionArgs;
use crate::output::{self, Table};

#[derive(Debug, Subcommand)]
pub enum BucketCommand {
    /// Create a bucket
    ///
    /// It belongs to the caller's account. The command also succeeds if that account has the bucket already.
    #[command(after_help = "Example:\n  cairn bucket add photos")]
    Add {
        /// Bucket name
        bucket: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// List buckets with their exact object counts, sizes and quotas, and whether they are public
    #[command(after_help = "Examples:\n  cairn bucket ls\n  cairn bucket ls --endpoint http://127.0.0.1:9000 --json")]
    Ls(ConnectionArgs),
    /// Show the usage of one bucket
    ///
    /// To set its quota, use `cairn limit`.
    #[command(after_help = "Example:\n  cairn bucket show photos --json")]
    Show {
        /// Bucket name
        bucket: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Remove an empty bucket and its configuration
    ///
    /// Incomplete uploads are aborted. Its history and snapshots cannot be read unless `cairn bucket undelete` brings it back.
    #[command(after_help = "Example:\n  cairn bucket rm photos")]
    Rm {
        /// Bucket name
        bucket: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show or set whether a bucket's new objects are compressed
    ///
    /// Clients see the same bytes, sizes and ETags. Existing objects stay as they are. `cairn status` shows the space that is saved.
    #[command(after_help = "Examples:\n  cairn bucket compression logs on\n  cairn bucket compression logs --json")]
    Compression {
        /// Bucket name
        bucket: String,
        /// The new setting [default: show the current one]
        #[arg(value_parser = ["on", "off"])]
        setting: Option<String>,
        /// With `on`: also compress encrypted objects. Their stored lengths then reveal something about their content
        #[arg(long, requires = "setting")]
        encrypted: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Print a bucket's changes in order, each with the cursor from which to continue
    ///
    /// The bucket needs history or a feed: see `cairn bucket history`.
    #[command(
        after_help = "Examples:\n  cairn bucket changes photos\n  cairn bucket changes photos --after now --follow --json   # JSON Lines\n  cairn bucket changes photos --after monday --prefix 2026/"
    )]
    Changes(changes::ChangesArgs),
    #[command(flatten)]
    History(history::HistoryCommand),
}

pub async fn run(command: BucketCommand) -> anyhow::Result<ExitCode> {
    match command {
        BucketCommand::Add { bucket, connection } => add(&parse_name(&bucket)?, &connection).await?,
        BucketCommand::Rm { bucket, yes, connection } => remove(&parse_name(&bucket)?, yes, &connection).await?,
        BucketCommand::Ls(args) => {
            let buckets = list(&args).await?;
            output::print(args.json, &buckets, render(&buckets))?;
        }
        BucketCommand::Show { bucket, connection } => {
            let bucket = find(&connection, &bucket).await?;
            let mut text = render(std::slice::from_ref(&bucket));
            if !bucket.hosts.is_empty() {
                let hosts = bucket.hosts.iter().map(|host| describe_host(host, &bucket.unserved_hosts));
                text += &format!("\nHost names of its website: {}\n", Vec::from_iter(hosts).join(", "));
            }
            output::print(connection.json, &bucket, text)?;
        }
        BucketCommand::Compression { bucket, setting, encrypted, connection } => {
            let bucket = compression(&connection, bucket, setting.as_deref(), encrypted).await?;
            let (name, compression) = (&bucket.name, bucket.compression);
            let state = if compression == Compression::Off { "off" } else { "on" };
            let text = format!("Compression is {state} for bucket {name}. {}\n", compression.describe());
            output::print(connection.json, &bucket, text)?;
        }
        BucketCommand::Changes(args) => changes::run(args).await?,
        BucketCommand::History(command) => return history::run(command).await,
    }
    Ok(ExitCode::SUCCESS)
}

pub(super) fn parse_name(name: &str) -> anyhow::Result<BucketName> {
    BucketName::new(name).with_context(|| format!("{name:?} is not a valid bucket name"))
}

/// Sends an S3 request for the bucket itself.
async fn send(client: &Client, method: Method, bucket: &BucketName) -> Result<(), ClientError> {
    let request = HttpRequest::s3(method, format!("/{bucket}"), String::new(), Vec::new().into());
    client.send_any(&request).await.map(drop)
}

/// Whether the bucket exists and the caller may access it.
async fn exists(client: &Client, bucket: &BucketName) -> Result<bool, ClientError> {
    match send(client, Method::HEAD, bucket).await {
        Err(error) if matches!(error.status(), Some(403 | 404)) => Ok(false),
        result => result.map(|()| true),
    }
}

async fn add(bucket: &BucketName, connection: &ConnectionArgs) -> anyhow::Result<()> {
    let client = connection.client()?;
    // Check first: in the default region, CreateBucket also succeeds if the caller already owns the bucket.
    let existed = exists(&client, bucket).await?;
    let created = match send(&client, Method::PUT, bucket).await {
        Err(error) if error.has_s3_code("BucketAlreadyOwnedByYou") => false,
        result => result.map(|()| !existed).with_context(|| format!("cannot create bucket {bucket}"))?,
    };
    let text = if created { format!("Created bucket {bucket}\n") } else { format!("Bucket {bucket} exists already\n") };
    output::print(connection.json, &json!({"name": bucket.as_str(), "created": created}), text)
}

async fn remove(bucket: &BucketName, yes: bool, connection: &ConnectionArgs) -> anyhow::Result<()> {
    let client = connection.client()?;
    output::confirm(
        yes,
        &format!(
            "Remove bucket {bucket}? Incomplete uploads are aborted, and any history and snapshots become unreadable."
        ),
    )?;
    match send(&client, Method::DELETE, bucket).await {
        Err(error) if error.has_s3_code("NoSuchBucket") => anyhow::bail!("there is no bucket {bucket}"),
        Err(error) if error.has_s3_code("BucketNotEmpty") => anyhow::bail!(
            "bucket {bucket} is not empty: first delete its objects and their versions with an S3 client. `cairn bucket show {bucket}` counts them"
        ),
        result => result.with_context(|| format!("cannot remove bucket {bucket}"))?,
    }
    output::print(
        connection.json,
        &json!({"name": bucket.as_str()}),
        format!("Removed bucket {bucket}. If it has history, `cairn bucket undelete {bucket}` brings it back.\n"),
    )
}

pub(super) async fn list(connection: &ConnectionArgs) -> anyhow::Result<Vec<Bucket>> {
    let client = connection.client()?;
    let request = |after| ListBucketsRequest { after, from: None, limit: None };
    Ok(client.call_paged(endpoints::LIST_BUCKETS, request, |page| (page.buckets, page.next)).await?)
}

async fn find(connection: &ConnectionArgs, name: &str) -> anyhow::Result<Bucket> {
    let bucket = list(connection).await?.into_iter().find(|bucket| bucket.name == name);
    bucket.with_context(|| format!("there is no bucket {name}"))
}

/// Applies the setting, if there is one, and returns the bucket.
async fn compression(
    connection: &ConnectionArgs,
    bucket: String,
    setting: Option<&str>,
    encrypted: bool,
) -> anyhow::Result<Bucket> {
    let compression = match (setting, encrypted) {
        (None, _) => return find(connection, &bucket).await,
        (Some("on"), false) => Compression::On,
        (Some("on"), true) => Compression::Encrypted,
        (Some(_), false) => Compression::Off,
        (Some(_), true) => {
            anyhow::bail!("--encrypted goes with `on`. To stop compressing only encrypted objects, use `on` without it")
        }
    };
    Ok(connection.client()?.call(endpoints::SET_COMPRESSION, &SetCompressionRequest { bucket, compression }).await?)
}

fn render(buckets: &[Bucket]) -> String {
    let mut table =
        Table::new(&["BUCKET", "OBJECTS", "VERSIONS", "SIZE", "HISTORY", "QUOTA", "VERSIONING", "ACCESS", "CREATED"]);
    for bucket in buckets {
        let objects = bucket.quota_objects.map(|objects| counted(objects, "object"));
        let quotas: Vec<String> = bucket.quota_bytes.map(bytes).into_iter().chain(objects).collect();
        let quota = if quotas.is_empty() { "-".to_owned() } else { quotas.join(", ") };
        let versioning = format!("{}{}", bucket.versioning, if bucket.object_lock { ", object lock" } else { "" });
        let access = if bucket.public { "PUBLIC" } else { "private" };
        let access = format!("{access}{}", if bucket.website { ", website" } else { "" });
        table.row(&[
            &format!("{}{}", bucket.name, if bucket.filling { " (filling)" } else { "" }),
            &bucket.objects.to_string(),
            &bucket.versions.to_string(),
            &bytes(bucket.bytes),
            &bucket.history_bytes.map_or_else(|| "off".to_owned(), bytes),
            &quota,
            &versioning,
            &access,
            &timestamp(WallTime(bucket.created_ms)),
        ]);
    }
    table.align_right(1..=5).render_or("there are no buckets")
}
