//! Alerts: messages that are sent when the data safety verdict changes. An alert's URL can be set, but never read.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::verdict::Protection;

/// What a receiver gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlertFormat {
    /// A JSON object with the fields `event`, `cluster`, `host` and `text`.
    Json,
    /// A JSON object with only the field `text`.
    Slack,
    /// Plain text.
    Ntfy,
    /// Sends no messages. Instead, the URL gets a GET request every minute while all is well.
    Heartbeat,
}

display_as_json!(AlertFormat);

impl std::str::FromStr for AlertFormat {
    type Err = serde_json::Error;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        serde_json::from_value(name.into())
    }
}

/// Adds an alert, after a test message has been delivered.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddAlertRequest {
    /// `http[s]://HOST[:PORT][/PATH]`.
    pub url: String,
    /// The default is the name of the format.
    pub name: Option<String>,
    /// The default is `ntfy` or `slack` if the host's name contains that word, and otherwise `json`.
    pub format: Option<AlertFormat>,
    /// A bearer token.
    pub token: Option<String>,
    /// The certificate authorities to trust instead of the system's, in PEM format.
    pub ca_pem: Option<String>,
}

cairn_core::opaque_debug!(AddAlertRequest, name);

/// Names an alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AlertRequest {
    /// The alert's name.
    pub name: String,
}

/// Sets the threshold beyond which a protection, such as the backup or the scrub, counts as lapsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ThresholdRequest {
    /// The protection.
    pub protection: Protection,
    /// How long the protection may be behind; for certificates, how long they must remain valid. From a second to a year.
    pub seconds: u64,
}

/// An alert, without its URL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Alert {
    /// Its name.
    pub name: String,
    /// The message format; null if the alert's settings cannot be decrypted.
    pub format: Option<AlertFormat>,
    /// Why the last attempt to reach the receiver failed.
    pub error: Option<String>,
}

/// The alerts and the thresholds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Alerts {
    /// In the order of their names.
    pub alerts: Vec<Alert>,
    /// The threshold in seconds beyond which each protection counts as lapsed, by the protection's name.
    pub thresholds: BTreeMap<String, u64>,
}
