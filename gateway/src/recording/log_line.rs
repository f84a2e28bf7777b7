//! The format of a record in an S3 server access log: 26 fields, separated by spaces, with `-` for an unknown value.

use std::sync::Arc;
use std::time::Duration;

use cairn_state_machine::rows::foreign_id::FOREIGN_ID_BYTES_MAX;
use http::{Uri, Version};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use time::macros::format_description;

use crate::http::query_string::{self, Pair};
use crate::http::request_notes::{LoggedBucket, Notes};
use crate::http::{metrics, url_encoding};
use crate::operations;
use crate::recording::record::{KEY_BYTES_MAX, RequestRecord, bounded};
use crate::s3::bucket::logging::format_time;

/// What is percent-encoded in a quoted field, so that a client can neither end the field nor forge a line.
const QUOTED: &AsciiSet = &CONTROLS.add(b'"').add(b'\\');
const UNQUOTED: &AsciiSet = &QUOTED.add(b' ').add(b'\'').add(b'[').add(b']');

/// The fields of a log line that `RequestRecord` lacks. The URI and the referer may still contain credentials.
#[derive(Debug)]
pub struct LogDetails {
    pub uri: Uri,
    pub version: Version,
    pub host: Option<String>,
    pub referer: Option<String>,
    pub header_signature: Option<&'static str>,
    pub is_copy: bool,
    pub acl_required: bool,
    /// The time until the response began.
    pub latency: Duration,
    pub object_size: Option<u64>,
}

/// The fields in which the lines of one request differ.
struct Access<'a> {
    operation: &'a str,
    key: Option<&'a str>,
    status: u16,
    error_code: Option<&'a str>,
}

/// Produces a request's access log lines: one for the bucket, one per key of a multi-key request, and one per copy source.
pub fn for_each(
    record: &RequestRecord,
    details: &LogDetails,
    notes: &Notes,
    emit: &mut dyn FnMut(&Arc<LoggedBucket>, &str),
) {
    if notes.logged.is_none() && notes.logged_sources.is_empty() {
        return;
    }
    let pairs = query_string::pairs(details.uri.query().unwrap_or_default()).unwrap_or_default();
    let operation = &operation(record, details, &pairs);
    let (status, error_code) = (record.status, record.error_code.as_deref());
    let whole = Access { operation, key: record.key.as_deref(), status, error_code };
    let mut log = |bucket: &Arc<LoggedBucket>, access: &Access<'_>, pairs: Option<&[Pair<'_>]>| {
        emit(bucket, &line(bucket, record, details, access, pairs));
    };
    if let Some(bucket) = &notes.logged {
        log(bucket, &whole, Some(&pairs));
        for result in &notes.key_results {
            let (key, error_code) = (Some(result.key.as_str()), result.error_code.as_deref());
            log(bucket, &Access { operation: result.operation, key, status: result.status, error_code }, None);
        }
    }
    for ((_, key), bucket) in &notes.logged_sources {
        log(bucket, &Access { operation: &format!("{operation}_GET"), key: Some(key), ..whole }, None);
    }
}

/// The operation as AWS names it, such as `REST.PUT.OBJECT`.
fn operation(record: &RequestRecord, details: &LogDetails, pairs: &[Pair<'_>]) -> String {
    // A rejected request has no operation, so derive the logged name from the query. If there are several subresources, use the
    // first in alphabetical order.
    let logged = operations::all().filter_map(|spec| spec.subresource.zip(spec.log_name));
    let subresource = logged.filter(|(name, _)| pairs.iter().any(|pair| pair.name == *name)).min();
    let resource = match (subresource.map(|(_, resource)| resource), record.key.is_some()) {
        (Some("UPLOAD"), _) if record.method == "PUT" => "PART",
        (Some("TAGGING"), true) => "OBJECT_TAGGING",
        (Some(resource), _) => resource,
        (None, true) => "OBJECT",
        (None, false) => "BUCKET",
    };
    let is_copy = details.is_copy && record.method == "PUT" && matches!(resource, "OBJECT" | "PART");
    let api = if record.operation.as_deref() == Some(metrics::WEBSITE) { "WEBSITE" } else { "REST" };
    format!("{api}.{}.{resource}", if is_copy { "COPY" } else { &record.method })
}

/// Signatures, tokens and SSE-C keys can all be passed in the query.
pub fn may_be_secret(parameter: &str) -> bool {
    let name = parameter.to_ascii_lowercase();
    name.starts_with("x-amz-")
        || ["signature", "accesskey", "token", "password", "secret"].iter().any(|word| name.contains(word))
}

fn request_line(record: &RequestRecord, details: &LogDetails, pairs: &[Pair<'_>]) -> String {
    let kept: Vec<&str> = pairs.iter().filter(|pair| !may_be_secret(&pair.name)).map(|pair| pair.raw).collect();
    let (separator, query) = (if kept.is_empty() { "" } else { "?" }, bounded(&kept.join("&"), KEY_BYTES_MAX));
    format!("{} {}{separator}{query} {:?}", record.method, record.path, details.version)
}

pub fn plain(value: Option<&str>) -> String {
    value.filter(|value| !value.is_empty()).map_or("-".into(), |value| utf8_percent_encode(value, UNQUOTED).collect())
}

pub fn quoted(value: Option<&str>) -> String {
    format!("\"{}\"", utf8_percent_encode(value.unwrap_or("-"), QUOTED))
}

fn number(value: Option<u64>) -> String {
    value.map_or("-".into(), |value| value.to_string())
}

/// Formats one line. `pairs` is the parsed query. It is `None` in the extra line for a copy source or for one key of a multi-key
/// request, which has no URI, sizes or times, as in AWS.
fn line(
    bucket: &LoggedBucket,
    record: &RequestRecord,
    details: &LogDetails,
    access: &Access<'_>,
    pairs: Option<&[Pair<'_>]>,
) -> String {
    let parameter = |name: &str| Some(&*pairs?.iter().find(|pair| pair.name == name)?.value);
    let in_query = parameter("X-Amz-Signature").map(|_| "SigV4").or(parameter("Signature").map(|_| "SigV2"));
    let auth_type = details.header_signature.map(|_| "AuthHeader").or(in_query.map(|_| "QueryString"));
    let requester = record.caller.as_ref().and_then(|caller| {
        let account = caller.account.as_deref()?;
        Some(if caller.arn == format!("arn:aws:iam::{account}:root") { account } else { &caller.arn })
    });
    let measure = |value: Option<u64>| number(value.filter(|_| pairs.is_some()));
    let time = format_description!("[day]/[month repr:short]/[year]:[hour]:[minute]:[second] +0000");
    let fields = [
        bucket.account.to_string(),
        bucket.name.to_string(),
        format!("[{}]", format_time(record.time, time)),
        plain(record.source.map(|address| address.to_string()).as_deref()),
        plain(requester),
        record.id.to_string(),
        plain(Some(access.operation)),
        plain(access.key.map(url_encoding::encode).as_deref()),
        quoted(pairs.map(|pairs| request_line(record, details, pairs)).as_deref()),
        access.status.to_string(),
        plain(access.error_code),
        measure(Some(record.sent_bytes).filter(|bytes| *bytes > 0)),
        measure(details.object_size),
        measure(Some(record.duration.as_millis() as u64)),
        measure(Some(details.latency.as_millis() as u64)),
        // Omit the referer's query, which contains a signature if the referring page was opened with a presigned URL.
        quoted(details.referer.as_deref().and_then(|referer| referer.split('?').next())),
        quoted(record.user_agent.as_deref()),
        plain(parameter("versionId").map(|id| bounded(id, FOREIGN_ID_BYTES_MAX)).as_deref()),
        record.id.extended(),
        plain(details.header_signature.or(in_query)),
        // The cipher suite.
        plain(None),
        plain(auth_type),
        plain(details.host.as_deref()),
        // The TLS version, the access point, and whether an ACL was required.
        format!("- - {}\n", if details.acl_required { "Yes" } else { "-" }),
    ];
    fields.join(" ")
}
