//! `cairn notification` and `cairn replication`. To change a rule, they read the bucket's whole configuration with an S3 request,
//! edit it, and write it back.

use std::process::ExitCode;

use anyhow::{Context as _, anyhow, ensure};
use cairn_admin_api::Empty;
use cairn_admin_api::api::consumer::{ConsumerKind, ListConsumersRequest, VerifyReplicaRequest};
use cairn_admin_api::api::target::{notification_arn, target_in_arn};
use cairn_admin_api::client::{Client, ClientError, HttpRequest};
use cairn_core::BucketName;
use cairn_s3_client::xml::{Element, to_xml};
use clap::{Args, Subcommand};
use http::Method;
use serde_json::json;

use super::status::{self, StatusArgs};
use crate::connection::ConnectionArgs;
use crate::output::{self, Table, escape};

#[derive(Debug, Args)]
pub struct RuleArgs {
    /// The bucket
    bucket: String,
    /// The name of the target
    target: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// The bucket
    bucket: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Subcommand)]
pub enum NotificationCommand {
    /// Send a bucket's events to a webhook, NATS or Kafka target
    ///
    /// Replaces a rule that has the same target, prefix and suffix.
    #[command(
        after_help = "Examples:\n  cairn notification add photos hooks\n  cairn notification add photos hooks --event s3:ObjectCreated:Put --prefix raw/ --suffix .jpg"
    )]
    Add {
        #[command(flatten)]
        rule: RuleArgs,
        /// An event type; can be repeated
        #[arg(long = "event", value_name = "TYPE", default_values = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"])]
        events: Vec<String>,
        /// Only keys that begin with this
        #[arg(long, default_value = "", hide_default_value = true)]
        prefix: String,
        /// Only keys that end with this
        #[arg(long, default_value = "", hide_default_value = true)]
        suffix: String,
    },
    /// List a bucket's notification rules
    #[command(after_help = "Example:\n  cairn notification ls photos")]
    Ls(ListArgs),
    /// Remove a bucket's rules for a target, and discard the events that it has not received
    #[command(after_help = "Example:\n  cairn notification rm photos hooks")]
    Rm(RuleArgs),
    /// Show the lag, progress and last error of notifications
    ///
    /// Exit code: 0 on success, 3 if there is an error, a gap or a failure, or --wait timed out, 1 on failure.
    #[command(after_help = "Examples:\n  cairn notification status\n  cairn notification status photos --wait")]
    Status {
        /// Only this bucket
        bucket: Option<String>,
        #[command(flatten)]
        options: StatusArgs,
    },
}

#[derive(Debug, Subcommand)]
pub enum ReplicationCommand {
    /// Replicate a bucket's existing and new objects to an S3 target
    ///
    /// Replaces a rule that has the same target and prefix.
    #[command(
        after_help = "Examples:\n  cairn replication add photos site-b\n  cairn replication add photos site-b --prefix raw/ --deletes"
    )]
    Add {
        #[command(flatten)]
        rule: RuleArgs,
        /// Only keys that begin with this
        #[arg(long, default_value = "", hide_default_value = true)]
        prefix: String,
        /// Also replicate deletes. A verification then also reports the keys that only the replica has
        #[arg(long)]
        deletes: bool,
    },
    /// List a bucket's replication rules
    #[command(after_help = "Example:\n  cairn replication ls photos")]
    Ls(ListArgs),
    /// Remove a bucket's rules for a target. The replica keeps its objects
    #[command(after_help = "Example:\n  cairn replication rm photos site-b")]
    Rm(RuleArgs),
    /// Show the lag, progress and last error of replication
    ///
    /// Exit code: 0 on success, 3 if there is an error, a gap, a failure or a difference, or --wait timed out, 1 on failure.
    #[command(after_help = "Examples:\n  cairn replication status\n  cairn replication status photos --wait")]
    Status {
        /// Only this bucket
        bucket: Option<String>,
        #[command(flatten)]
        options: StatusArgs,
    },
    /// Compare a bucket with its replica, and report or repair the differences
    ///
    /// The comparison runs on the server, and continues if this command is interrupted. For keys that are known to be delivered, it
    /// compares only the sizes and ETags in the two listings. After a rollback, a failed key or a remaining difference it is always deep.
    ///
    /// With --repair, it first waits for a comparison, lists what would be deleted or overwritten, and asks. The repair spares
    /// objects that have been written at the replica since.
    ///
    /// Exit code: 0 on success, 3 if differences remain after --wait, 1 on failure.
    #[command(
        after_help = "Examples:\n  cairn replication verify photos site-b --wait\n  cairn replication verify photos site-b --deep --repair"
    )]
    Verify {
        #[command(flatten)]
        rule: RuleArgs,
        /// Request every key, to also find metadata, tags and locks that others have changed at the replica
        #[arg(long)]
        deep: bool,
        /// Make the replica match the bucket
        #[arg(long)]
        repair: bool,
        /// Show the progress, and then the differences
        #[arg(long)]
        wait: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

pub async fn notification(command: NotificationCommand) -> anyhow::Result<ExitCode> {
    let kind = ConsumerKind::Notification;
    match command {
        NotificationCommand::Add { rule, events, prefix, suffix } => {
            let filters = [("prefix", prefix), ("suffix", suffix)].into_iter().filter(|(_, value)| !value.is_empty());
            let filters: Vec<_> = filters.map(|(name, value)| json!({ "Name": name, "Value": value })).collect();
            let mut new = json!({ "Queue": notification_arn(&rule.target), "Events": events });
            if !filters.is_empty() {
                new["Filter"] = json!({ "S3Key": { "FilterRules": filters } });
            }
            change(kind, &rule, Some(to_xml("QueueConfiguration", &new))).await
        }
        NotificationCommand::Ls(args) => list(kind, args).await,
        NotificationCommand::Rm(rule) => change(kind, &rule, None).await,
        NotificationCommand::Status { bucket, options } => {
            status::run(ListConsumersRequest { bucket, ..Default::default() }, Some(kind), options).await
        }
    }
}

pub async fn replication(command: ReplicationCommand) -> anyhow::Result<ExitCode> {
    let kind = ConsumerKind::Replication;
    match command {
        ReplicationCommand::Add { rule, prefix, deletes } => {
            let new = json!({
                "Status": "Enabled",
                "Filter": { "Prefix": prefix },
                "ExistingObjectReplication": { "Status": "Enabled" },
                "DeleteMarkerReplication": { "Status": if deletes { "Enabled" } else { "Disabled" } },
                "Destination": { "Bucket": format!("arn:aws:s3:::{}", rule.target) },
            });
            change(kind, &rule, Some(to_xml("Rule", &new))).await
        }
        ReplicationCommand::Ls(args) => list(kind, args).await,
        ReplicationCommand::Rm(rule) => change(kind, &rule, None).await,
        ReplicationCommand::Status { bucket, options } => {
            status::run(ListConsumersRequest { bucket, ..Default::default() }, Some(kind), options).await
        }
        ReplicationCommand::Verify { rule: RuleArgs { bucket, target, connection }, deep, repair, wait, yes } => {
            let client = connection.client()?;
            let mut request =
                VerifyReplicaRequest { bucket, target, repair: false, plan: None, deep: deep.then_some(true) };
            if repair {
                request.plan = Some(status::confirm_plan(&client, &request, yes, connection.json).await?);
                request.repair = true;
            }
            status::verify(&client, &request, wait, connection.json).await
        }
    }
}

fn arn_of(rule: &Element) -> Option<&str> {
    ["Destination/Bucket", "Queue", "Topic", "CloudFunction"].iter().find_map(|path| rule.text(path))
}

/// The name of the target in a rule's ARN.
fn target_of(rule: &Element) -> Option<&str> {
    target_in_arn(arn_of(rule)?)
}

/// The filter of a rule, in a form that does not depend on how the server writes it.
fn filter_of(rule: &Element) -> Vec<(String, &str)> {
    let keys = rule.get("Filter/S3Key").into_iter().flat_map(|keys| &keys.children);
    let mut parts: Vec<_> = keys.filter_map(|it| Some((it.text("Name")?.to_lowercase(), it.text("Value")?))).collect();
    parts.extend(
        ["Prefix", "Filter/Prefix", "Filter/And/Prefix"]
            .iter()
            .filter_map(|path| Some(("prefix".to_owned(), rule.text(path)?))),
    );
    parts.retain(|(_, value)| !value.is_empty());
    parts.extend(rule.get("Filter/And").or(rule.get("Filter/Tag")).map(|_| ("tags".to_owned(), "")));
    parts.sort();
    parts
}

async fn send(
    client: &Client,
    method: Method,
    bucket: &BucketName,
    kind: ConsumerKind,
    body: String,
) -> Result<Vec<u8>, ClientError> {
    let request = HttpRequest::s3(method, format!("/{bucket}"), format!("{kind}="), body.into());
    Ok(client.send_any(&request).await?.1.into())
}

async fn read(client: &Client, bucket: &BucketName, kind: ConsumerKind) -> anyhow::Result<Element> {
    match send(client, Method::GET, bucket, kind, String::new()).await {
        Ok(body) => Element::parse(&body).context("the response of the server is malformed"),
        Err(error) if error.has_s3_code("ReplicationConfigurationNotFoundError") => {
            Ok(to_xml("ReplicationConfiguration", &json!({ "Role": "" })))
        }
        Err(error) => Err(error.into()),
    }
}

async fn list(kind: ConsumerKind, ListArgs { bucket, connection }: ListArgs) -> anyhow::Result<ExitCode> {
    let configuration = read(&connection.client()?, &BucketName::new(&bucket)?, kind).await?;
    let (mut rules, mut table) = (Vec::new(), Table::new(&["TARGET", "ARN", "FILTER", "SENDS"]));
    for rule in &configuration.children {
        let (Some(target), Some(arn)) = (target_of(rule), arn_of(rule)) else { continue };
        // In S3's older schema, a rule has no `Filter` element, and replicates delete markers by default.
        let has_deletes =
            rule.text("DeleteMarkerReplication/Status").map_or(rule.get("Filter").is_none(), |it| it == "Enabled");
        let sends = match kind {
            ConsumerKind::Notification => rule.all("Event").map(|event| event.content.as_str()).collect(),
            ConsumerKind::Replication if rule.text("Status") != Some("Enabled") => Vec::new(),
            ConsumerKind::Replication if has_deletes => vec!["objects", "deletes"],
            ConsumerKind::Replication => vec!["objects"],
        };
        let describe = |(name, value): (String, &str)| if value.is_empty() { name } else { format!("{name}={value}") };
        let filter: Vec<_> = filter_of(rule).into_iter().map(describe).collect();
        table.row(&[target, &escape(arn), &escape(&filter.join(" ")), &escape(&sends.join(","))]);
        rules.push(json!({ "target": target, "arn": arn, "filter": filter, "sends": sends }));
    }
    output::print(connection.json, &rules, table.render_or(&format!("{bucket} has no {kind} rules")))?;
    Ok(ExitCode::SUCCESS)
}

/// Adds advice about targets to a rejected rule. S3 reports an unsuitable target only as InvalidArgument.
fn with_advice(error: ClientError, kind: ConsumerKind) -> anyhow::Error {
    if !error.has_s3_code("InvalidArgument") {
        return error.into();
    }
    let replica = match kind {
        ConsumerKind::Notification => "",
        ConsumerKind::Replication => ". Each replica needs a target of its own: see `cairn target add --help`",
    };
    anyhow!(
        "{error}\nAn administrator can list the targets, and the local buckets that may use them, with `cairn target ls`{replica}"
    )
}

/// Adds `new`, replacing a rule with the same target and filter. If `new` is `None`, removes all rules of the target.
async fn change(kind: ConsumerKind, args: &RuleArgs, new: Option<Element>) -> anyhow::Result<ExitCode> {
    let (client, bucket, target) = (args.connection.client()?, BucketName::new(&args.bucket)?, &args.target);
    let is_replication = kind == ConsumerKind::Replication;
    let mut configuration = read(&client, &bucket, kind).await?;
    let (before, rules) = (configuration.children.len(), &mut configuration.children);
    rules.retain(|rule| {
        target_of(rule) != Some(target) || new.as_ref().is_some_and(|new| filter_of(new) != filter_of(rule))
    });
    let text = match new {
        Some(mut new) => {
            if is_replication {
                let highest = rules.iter().filter_map(|rule| rule.text("Priority")?.parse::<i64>().ok()).max();
                new.children.push(to_xml("Priority", &json!(highest.unwrap_or(0).saturating_add(1))));
            }
            rules.push(new);
            format!("{bucket} has a {kind} rule for {target}; `cairn {kind} status {bucket}` shows its progress\n")
        }
        None => {
            ensure!(rules.len() < before, "{bucket} has no {kind} rule for {target}");
            format!("removed the {kind} rules of {bucket} for {target}\n")
        }
    };
    match is_replication && configuration.get("Rule").is_none() {
        true => send(&client, Method::DELETE, &bucket, kind, String::new()).await?,
        false => send(&client, Method::PUT, &bucket, kind, configuration.to_string())
            .await
            .map_err(|it| with_advice(it, kind))?,
    };
    output::print(args.connection.json, &Empty {}, text)?;
    Ok(ExitCode::SUCCESS)
}
