//! Live requests. A trace is a series of polls, each of which continues at the cursor of the previous one.

use core::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One poll. A record must match all filters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TraceRequest {
    /// The cursor of the previous page. Without it, the nodes start recording and the response is immediate.
    pub cursor: Option<String>,
    /// Only requests for this bucket.
    pub bucket: Option<String>,
    /// Only requests of this user name, role name, ARN or access key id.
    pub user: Option<String>,
    /// Only this status, such as `403`, or this class, such as `5xx`.
    pub status: Option<String>,
    /// Only requests that failed, were aborted, or were denied in part.
    #[serde(default)]
    pub errors: bool,
    /// Only requests that took at least this many microseconds.
    #[serde(default)]
    pub min_duration_micros: u64,
}

/// The requests that ended since the cursor.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TracePage {
    /// Where the next poll continues.
    pub cursor: String,
    /// The matching records, in the order in which the requests ended.
    pub records: Vec<TraceRecord>,
    /// Every node of the cluster.
    pub nodes: Vec<TraceNode>,
}

/// The state of the trace on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TraceNode {
    /// Its id.
    pub id: String,
    /// Its peer address; null for a standalone server.
    pub address: Option<String>,
    /// The node's name, if it has one that is unique.
    pub name: Option<String>,
    /// Why it is missing from this page, if it is.
    pub error: Option<String>,
    /// How many records were overwritten before this poll could read them. They may not have matched the filters.
    pub dropped: u64,
    /// Whether an unknown number of records is missing, because the node restarted or was not polled for too long.
    pub interrupted: bool,
}

/// One request. The lines of the JSON access log have the same form.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TraceRecord {
    /// When it arrived, such as `2026-11-21T12:00:00.000Z`.
    pub time: String,
    /// The value of `x-amz-request-id`.
    pub request_id: String,
    /// The id of the node that served it.
    pub node: String,
    /// The client's IP address.
    pub source: Option<String>,
    /// The caller's ARN, or `anonymous`; null if the request was not authenticated.
    pub arn: Option<String>,
    /// The name of the user or role, or `root`.
    pub user: Option<String>,
    /// The caller's account.
    pub account: Option<String>,
    /// The access key id, if that key exists.
    pub access_key: Option<String>,
    /// The operation; null if the request was rejected before that was known.
    pub operation: Option<String>,
    /// The HTTP method.
    pub method: String,
    /// The path, without the query.
    pub path: String,
    /// The bucket.
    pub bucket: Option<String>,
    /// The object key.
    pub key: Option<String>,
    /// The ARN of the identity that an IAM or admin request acts on.
    pub resource: Option<String>,
    /// The HTTP status, or 499 if the connection ended before the response began.
    pub status: u16,
    /// The code of the error response.
    pub error_code: Option<String>,
    /// Why the request, or a part of it, was denied. This can be more detailed than the error that the client received.
    pub reason: Option<String>,
    /// The action to which `reason` refers. It is present only if policies have denied the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub denied_action: Option<String>,
    /// The ARN of the resource of that action.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub denied_resource: Option<String>,
    /// The time until the last byte was sent or the request was aborted.
    pub duration_micros: u64,
    /// The bytes read from the request body.
    pub received_bytes: u64,
    /// The bytes of the response body that were written to the connection.
    pub sent_bytes: u64,
    /// Whether the response was not sent completely.
    pub aborted: bool,
    /// The `User-Agent` header.
    pub user_agent: Option<String>,
}

impl TraceRecord {
    /// The most readable name of the caller, if any is known.
    pub fn caller(&self) -> Option<&str> {
        [&self.user, &self.arn, &self.access_key].into_iter().find_map(Option::as_deref)
    }

    /// The object, bucket or identity that the request acts on, or else its path.
    pub fn target(&self) -> String {
        match (&self.bucket, &self.key) {
            (Some(bucket), Some(key)) => format!("{bucket}/{key}"),
            (Some(bucket), None) => bucket.clone(),
            (None, _) => self.resource.as_ref().unwrap_or(&self.path).clone(),
        }
    }
}

/// A status such as `403`, or a class such as `5xx`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusFilter(core::ops::RangeInclusive<u16>);

#[derive(Debug, thiserror::Error)]
#[error("expected a status such as 403, or a class such as 5xx")]
pub struct InvalidStatusFilter;

impl StatusFilter {
    pub fn matches(&self, status: u16) -> bool {
        self.0.contains(&status)
    }
}

impl FromStr for StatusFilter {
    type Err = InvalidStatusFilter;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (first, others) = text.strip_suffix("xx").map_or((text.to_owned(), 0), |class| (format!("{class}00"), 99));
        let first: u16 = first.parse().ok().filter(|status| (100..600).contains(status)).ok_or(InvalidStatusFilter)?;
        Ok(Self(first..=first + others))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_filter_is_a_status_or_a_class() {
        assert_eq!(
            ["403", "5xx"].map(|text| text.parse().ok()),
            [403..=403, 500..=599].map(|it| Some(StatusFilter(it)))
        );
        for text in ["", "xx", "40", "40x", "6xx", "55xx"] {
            assert!(text.parse::<StatusFilter>().is_err(), "{text}");
        }
    }
}
