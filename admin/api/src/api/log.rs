//! The operation log as a list of changes, with the time, principal and outcome of each.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Selects a page of the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LogRequest {
    /// The first log index; by default, the last 100 entries.
    pub from: Option<u64>,
    /// Instead of `from`: begin at this time, in milliseconds since the Unix epoch.
    pub since_ms: Option<u64>,
    /// Only changes to objects whose key has this prefix.
    pub key: Option<String>,
    /// Only changes by this user, role or access key id, including those with temporary keys that were obtained from it.
    pub user: Option<String>,
    /// Only changes that a client has requested or that affect an object.
    #[serde(default)]
    pub hide_internal: bool,
    /// Only changes to the bucket with this name or id.
    pub bucket: Option<String>,
    /// How many seconds to wait if there is no entry at `from` yet; at most 20.
    #[serde(default)]
    pub wait: u64,
    /// Read the audit trail instead of the log. It has the changes of identities, settings and hardware, and is kept much longer.
    /// A server of release 0.3.0 refuses this parameter, even if it is false.
    pub audit: Option<bool>,
    /// For the audit trail: end before this index. Without `from` and `since_ms`, this selects the last page before it.
    pub before: Option<u64>,
}

/// The changes of up to 1 MiB of log entries, or of a single larger entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogPage {
    /// The first index of this page. It is later than requested if the log has been truncated.
    pub from: u64,
    /// The first index of the next page.
    pub next: u64,
    /// The last index that the reporting node has applied.
    pub applied: u64,
    /// The changes, in log order.
    pub changes: Vec<LogChange>,
    /// Whether this is a page of the audit trail. A caller outside the default account can read only the trail of its own account.
    #[serde(default)]
    pub audit: bool,
}

/// One operation in the log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogChange {
    /// The index of its log entry.
    pub index: u64,
    /// Its position within that entry.
    pub ordinal: u32,
    /// The leader's wall clock time, such as `2026-11-21T12:00:00.000Z`; null for Raft's own entries.
    pub time: Option<String>,
    /// The Raft term; 0 in the audit trail.
    pub term: u64,
    /// The access key of the request, or `anonymous`; null for internal operations.
    pub access_key: Option<String>,
    /// The user behind that key, even if it is temporary: a name, `root` or `sso/PROVIDER/NAME`, after `ACCOUNT/` for a user of
    /// another account than the default one. Before the upgrade to release 0.4, it is null for a temporary or deleted key.
    pub user: Option<String>,
    /// If the key is temporary, the permanent key from which it was obtained.
    pub origin_key: Option<String>,
    /// The role that the user had assumed, as `ROLE/SESSION`.
    pub assumed_role: Option<String>,
    /// The IP address of the client.
    pub source: Option<String>,
    /// For a change in the audit trail, the id of the account that it concerns.
    pub account: Option<String>,
    /// For a change in the audit trail, what was changed, in words.
    pub description: Option<String>,
    /// The gateway or repair session that proposed it.
    pub session: Option<String>,
    /// The kind and node of that session, while the session exists.
    pub role: Option<String>,
    /// The name of the operation.
    pub operation: String,
    /// The bucket name, if it is still known.
    pub bucket: Option<String>,
    /// The bucket id.
    pub bucket_id: Option<String>,
    /// The object key.
    pub object: Option<String>,
    /// Further arguments, as `name=value` pairs.
    pub detail: String,
    /// Whether it took effect.
    pub outcome: LogOutcome,
    /// Why it was refused.
    pub refusal: Option<String>,
}

impl LogChange {
    /// The user or the access key of the request, or else the session that proposed it, or else `cairn`.
    pub fn principal(&self) -> &str {
        [&self.user, &self.access_key, &self.role, &self.session]
            .into_iter()
            .find_map(Option::as_deref)
            .unwrap_or("cairn")
    }

    /// Whether the change was made with a temporary key that was obtained from a permanent key or for a role.
    pub fn is_temporary(&self) -> bool {
        self.origin_key.is_some() || self.assumed_role.is_some()
    }

    /// How the client has reached the server, such as `key AKIA..., from 10.0.0.7`. `None` if the log does not say.
    pub fn credentials(&self) -> Option<String> {
        let mut parts = Vec::from_iter(self.assumed_role.as_ref().map(|role| format!("as role {role}")));
        match (&self.access_key, &self.origin_key) {
            (Some(key), Some(origin)) => parts.push(format!("temporary key {key} of {origin}")),
            (Some(key), None) if self.user.is_some() => parts.push(format!("key {key}")),
            _ => {}
        }
        parts.extend(self.source.as_ref().map(|source| format!("from {source}")));
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}

/// The outcome of an operation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogOutcome {
    /// It took effect.
    #[default]
    Done,
    /// It changed nothing.
    Refused,
    /// The operation is too old: the reporting node no longer retains its outcome.
    Unknown,
}

display_as_json!(LogOutcome);

/// The `operation` of a record that says that earlier records of the audit trail were dropped.
pub const TRAIL_GAP: &str = "AuditTrailGap";

/// Whether a string could be the name or id of a bucket.
pub fn is_bucket_filter(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    !text.is_empty() && text.len() <= 255 && text.bytes().all(is_allowed)
}
