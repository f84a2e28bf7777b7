//! The record of one request. Every field is bounded, and none contains a secret.

use core::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::WallTime;
use cairn_core::share::Share;
use cairn_iam::{Principal, PrincipalKind};
use serde_json::Value;

use crate::http::request_id::RequestId;

/// The limit on a name or a header value.
pub const NAME_BYTES_MAX: usize = 256;

/// The limit on a key or a path. It is the length of the longest valid key.
pub const KEY_BYTES_MAX: usize = 1024;

/// The limit on the reason for a denial. It is large because the text first names the caller's ARN and the object's key.
pub const REASON_BYTES_MAX: usize = 2048;

/// The status of a request whose connection ended before the response began. nginx uses the same number.
pub const NO_RESPONSE: u16 = 499;

/// Receives the record of every request while it is active. Both methods run in the request's task and must not block.
pub trait RequestObserver: Debug + Send + Sync {
    fn is_active(&self) -> bool;
    fn observe(&self, record: &Arc<RequestRecord>);
    /// Its label in the metrics.
    fn name(&self) -> &'static str;
    /// The number of records that it has dropped.
    fn dropped(&self) -> u64;
}

#[derive(Debug, Clone)]
pub struct RequestRecord {
    /// When the head of the request arrived.
    pub time: WallTime,
    pub id: RequestId,
    pub source: Option<IpAddr>,
    /// `None` if authentication failed or did not take place.
    pub caller: Option<RecordedCaller>,
    /// The user or role to which the record's memory is charged while it waits in a consumer's queue.
    pub share: Share,
    /// The access key id of the request. It is also recorded if the key exists but authentication failed.
    pub access_key: Option<String>,
    /// `None` if the request was rejected before its operation was known.
    pub operation: Option<String>,
    pub method: String,
    /// Without the query, which can contain a signature.
    pub path: String,
    pub bucket: Option<String>,
    pub key: Option<String>,
    /// The ARN of the identity that an IAM or admin request acts on.
    pub resource: Option<String>,
    pub status: u16,
    pub error_code: Option<String>,
    /// Why the request, or a part of it, was denied.
    pub reason: Option<String>,
    /// The action and the resource to which `reason` refers, if policies have denied the request.
    pub denied_action: Option<String>,
    pub denied_resource: Option<String>,
    /// Until the last byte of the response was written, or the request was aborted.
    pub duration: Duration,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// Whether the response was not sent completely.
    pub aborted: bool,
    pub user_agent: Option<String>,
}

#[derive(Debug, Clone)]
pub struct RecordedCaller {
    /// `anonymous` for an unsigned request.
    pub arn: String,
    /// The name of the user, the role or the federated user, or `root`.
    pub user: Option<String>,
    pub account: Option<String>,
}

impl From<&Principal> for RecordedCaller {
    fn from(principal: &Principal) -> Self {
        let user = match principal.kind() {
            PrincipalKind::Anonymous => None,
            PrincipalKind::Account => Some("root"),
            PrincipalKind::User | PrincipalKind::AssumedRole => principal.entity().map(|entity| entity.name.as_str()),
            PrincipalKind::Federated => principal.arn().rsplit('/').next(),
        };
        Self {
            arn: bounded(principal.arn(), KEY_BYTES_MAX),
            user: user.map(|user| bounded(user, NAME_BYTES_MAX)),
            account: principal.owner_id().map(str::to_owned),
        }
    }
}

impl RequestRecord {
    /// An estimate of its size, in memory or as JSON.
    pub fn weight(&self) -> usize {
        let caller =
            self.caller.as_ref().map_or(0, |caller| caller.arn.len() + caller.user.as_ref().map_or(0, String::len));
        let texts = [
            &self.access_key,
            &self.operation,
            &self.key,
            &self.resource,
            &self.error_code,
            &self.reason,
            &self.denied_action,
            &self.denied_resource,
            &self.user_agent,
        ];
        640 + caller + self.path.len() + texts.into_iter().flatten().map(String::len).sum::<usize>()
    }
}

pub fn bounded(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].to_owned()
}

/// The code and the message of an error response: XML for S3, IAM and STS, and JSON for the admin API.
pub fn parse_error(document: &Bytes) -> (Option<String>, Option<String>) {
    let text = String::from_utf8_lossy(document);
    let json = serde_json::from_str::<Value>(&text).ok();
    let field = |name: &str| match &json {
        Some(json) => json.get(name.to_ascii_lowercase())?.as_str(),
        None => Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0),
    };
    // Cut the message at the first bracket. What follows may quote a condition of a POST policy, with a session token or SSE-C
    // key.
    let message = field("Message").and_then(|message| message.split(['[', '{']).next());
    let message =
        message.map(|message| bounded(&message.trim_end_matches([':', ' ']).replace("&apos;", "'"), REASON_BYTES_MAX));
    (field("Code").map(|code| bounded(code, NAME_BYTES_MAX)), message)
}
