//! Targets: the servers that receive notifications and replicas, or that a migration reads. Their credentials can be set, but
//! never read.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The protocol of a target.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TargetKind {
    /// An HTTP endpoint: `https://HOST/PATH`.
    #[default]
    Webhook,
    /// A subject of a NATS JetStream stream: `nats[+tls]://HOST[:PORT]/SUBJECT`.
    Nats,
    /// A Kafka topic: `kafka[+tls]://HOST:PORT[,HOST:PORT...]/TOPIC`.
    Kafka,
    /// An S3 server: `https://HOST[/BUCKET[/PREFIX]]`. Replication requires the bucket.
    S3,
    /// MinIO's drives or a directory tree, as the source of migrations: `/PATH[,/PATH...]`, under each gateway's `--import-dir`.
    Files,
}

display_as_json!(TargetKind);

/// The ARN of a target in a notification rule. It omits the target's kind, which a bucket's owner cannot look up.
pub fn notification_arn(target: &str) -> String {
    format!("arn:cairn:sqs::{target}:queue")
}

/// The name of the target in the ARN of a notification or replication rule.
pub fn target_in_arn(arn: &str) -> Option<&str> {
    let is_account_id = |field: &str| field.len() == 12 && field.bytes().all(|byte| byte.is_ascii_digit());
    // The target's name is in the account field. If that field is empty or an AWS account id, use the last field.
    let account =
        arn.split(':').nth(4).filter(|it| !(it.is_empty() || arn.starts_with("arn:aws:") && is_account_id(it)));
    account.or(arn.rsplit(':').next())
}

/// Adds or replaces a target.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutTargetRequest {
    /// The name by which buckets refer to it.
    pub name: String,
    /// Its protocol.
    pub kind: TargetKind,
    /// Its address, without credentials.
    pub url: String,
    /// The account whose buckets may use it. If omitted, an existing target keeps its account, and a new one gets the default
    /// account.
    pub account: Option<String>,
    /// The local buckets that may use it, or `*` for all buckets of the account. If omitted, an existing target keeps its list,
    /// and a new one gets `*`.
    #[serde(default)]
    pub buckets: Vec<String>,
    /// The access key for S3, or the user name for NATS or Kafka.
    pub user: Option<String>,
    /// The secret key for S3, the password for NATS or Kafka, or the key that signs the requests to a webhook.
    pub secret: Option<String>,
    /// The bearer token for a webhook, the token for NATS, or the session token for S3.
    pub token: Option<String>,
    /// The region in the signatures for S3. The default is `us-east-1`.
    pub region: Option<String>,
    /// The certificate authorities to trust instead of the system's, in PEM format.
    pub ca_pem: Option<String>,
    /// The SASL mechanism for Kafka: `plain`, `scram-sha-256` or `scram-sha-512`.
    pub sasl: Option<String>,
    /// The most events that are sent at a time. The default is 100.
    pub batch_size: Option<u16>,
    /// The most bytes per second that are transferred to or from an S3 target.
    pub bandwidth: Option<u64>,
    /// Whether to replace the address, credentials and limits of an existing target of this name. Its consumers continue.
    #[serde(default)]
    pub replace: bool,
    /// Whether to save the target without testing the connection first.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub skip_test: bool,
}

cairn_core::opaque_debug!(PutTargetRequest, name);

/// Names a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TargetRequest {
    /// The target's name.
    pub name: String,
}

/// Removes a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveTargetRequest {
    /// The target's name.
    pub name: String,
    /// Whether to remove the target of a takeover even if MinIO's files may have objects that were not copied.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub force: bool,
}

/// A target, without its credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Target {
    /// The name by which buckets refer to it.
    pub name: String,
    /// Its protocol.
    pub kind: TargetKind,
    /// Its address.
    pub url: String,
    /// How a notification or replication configuration names it.
    pub arn: String,
    /// The account whose buckets may use it.
    pub account: String,
    /// The only buckets that may use it. If empty, all buckets of the account may.
    pub buckets: Vec<String>,
}
