//! Conditional requests. Conditions on reads are evaluated here. Conditions on writes are only translated, and the
//! state machine evaluates them when it applies the write.

use std::time::UNIX_EPOCH;

use cairn_core::WallTime;
use cairn_objects::ObjectError;
use cairn_state_machine::operation::{Conditions, EtagCondition};
use cairn_state_machine::rows::object::Etag;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use s3s::dto::{ETag, ETagCondition as S3Condition, Timestamp};
use s3s::{S3Result, s3_error};

use crate::protocol::error::GatewayError;

/// The conditional headers of a read, in the field order of [`ReadConditions`].
pub static READ_HEADERS: [HeaderName; 4] =
    [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_MODIFIED_SINCE, header::IF_UNMODIFIED_SINCE];

/// The conditional headers for the source of a copy, in the field order of [`ReadConditions`].
pub static COPY_SOURCE_HEADERS: [HeaderName; 4] = [
    HeaderName::from_static("x-amz-copy-source-if-match"),
    HeaderName::from_static("x-amz-copy-source-if-none-match"),
    HeaderName::from_static("x-amz-copy-source-if-modified-since"),
    HeaderName::from_static("x-amz-copy-source-if-unmodified-since"),
];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReadConditions {
    pub if_match: Option<EtagCondition>,
    pub if_none_match: Option<EtagCondition>,
    /// `If-Modified-Since`, in seconds since 1970.
    pub if_modified_since: Option<u64>,
    /// `If-Unmodified-Since`, in seconds since 1970.
    pub if_unmodified_since: Option<u64>,
}

impl ReadConditions {
    /// Parses [`READ_HEADERS`] or [`COPY_SOURCE_HEADERS`]. Invalid dates are ignored, as RFC 9110 requires.
    pub fn from_headers(headers: &HeaderMap, names: &[HeaderName; 4]) -> Self {
        let [if_match, if_none_match, if_modified_since, if_unmodified_since] = names;
        let date = |name: &HeaderName| {
            let mut values = headers.get_all(name).iter();
            let (only, None) = (values.next()?, values.next()) else { return None };
            seconds_of_text(only.to_str().ok()?)
        };
        Self {
            if_match: tags(headers, if_match, Comparison::Strong),
            if_none_match: tags(headers, if_none_match, Comparison::Weak),
            if_modified_since: date(if_modified_since),
            if_unmodified_since: date(if_unmodified_since),
        }
    }

    /// Evaluates in the order of RFC 9110, section 13.2.2: an ETag condition takes precedence over the corresponding
    /// date.
    pub fn evaluate(&self, etag: &Etag, modified: WallTime, now: WallTime) -> Result<(), GatewayError> {
        let seconds = modified.as_millis() / 1000;
        if let Some(condition) = &self.if_match {
            if !matches(condition, etag) {
                return Err(ObjectError::PreconditionFailed.into());
            }
        } else if self.if_unmodified_since.is_some_and(|since| seconds > since) {
            return Err(ObjectError::PreconditionFailed.into());
        }
        let cached = match (&self.if_none_match, self.if_modified_since) {
            (Some(cached), _) => matches(cached, etag),
            // A date in the future is invalid and is ignored.
            (None, Some(since)) => seconds <= since && since <= now.as_millis() / 1000,
            (None, None) => false,
        };
        if cached { Err(GatewayError::NotModified { etag: *etag, modified }) } else { Ok(()) }
    }
}

/// Evaluates `If-Range`: the range applies only if the object still matches the client's copy.
pub fn range_applies(headers: &HeaderMap, etag: &Etag, modified: WallTime) -> bool {
    let Some(condition) = headers.get(header::IF_RANGE) else { return true };
    let Ok(condition) = condition.to_str() else { return false };
    match seconds_of_text(condition) {
        Some(seconds) => seconds == modified.as_millis() / 1000,
        None => matches(&EtagCondition::OneOf(list(condition, Comparison::Strong)), etag),
    }
}

/// The ETag comparison of RFC 9110. Weak ETags never match in a strong comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Strong,
    Weak,
}

/// Parses all occurrences of an ETag list header. ETags that Cairn cannot have produced are dropped.
fn tags(headers: &HeaderMap, name: &HeaderName, comparison: Comparison) -> Option<EtagCondition> {
    let mut lines = headers.get_all(name).iter().peekable();
    lines.peek()?;
    let mut etags = Vec::new();
    for line in lines.map(HeaderValue::to_str) {
        match line.map(str::trim) {
            Ok("*") => return Some(EtagCondition::Any),
            Ok(line) => etags.extend(list(line, comparison)),
            Err(_) => {}
        }
    }
    Some(EtagCondition::OneOf(etags))
}

/// Parses one list of ETags, which may be quoted, weak or unquoted.
fn list(line: &str, comparison: Comparison) -> Vec<Etag> {
    let mut etags = Vec::new();
    let mut rest = line;
    loop {
        rest = rest.trim_start_matches([' ', '\t', ',']);
        if rest.is_empty() {
            return etags;
        }
        let (weak, unmarked) = match rest.strip_prefix("W/") {
            Some(unmarked) => (true, unmarked),
            None => (false, rest),
        };
        let tag = match unmarked.strip_prefix('"') {
            Some(quoted) => {
                let Some((tag, after)) = quoted.split_once('"') else { return etags };
                rest = after;
                tag
            }
            None => {
                let (tag, after) = unmarked.split_once(',').unwrap_or((unmarked, ""));
                rest = after;
                tag.trim_end()
            }
        };
        if !weak || comparison == Comparison::Weak {
            etags.extend(parse(tag));
        }
    }
}

fn matches(condition: &EtagCondition, etag: &Etag) -> bool {
    match condition {
        EtagCondition::Any => true,
        EtagCondition::OneOf(tags) => tags.contains(etag),
    }
}

/// Parses an HTTP date into Unix time.
fn seconds_of_text(text: &str) -> Option<u64> {
    let time = httpdate::parse_http_date(text.trim()).ok()?;
    Some(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
}

fn seconds_of(time: &Timestamp) -> u64 {
    let time = time::OffsetDateTime::from(time.clone());
    u64::try_from(time.unix_timestamp()).unwrap_or(0)
}

/// Parses a Cairn ETag: 32 hex digits with an optional `-N` part count.
pub fn parse(tag: &str) -> Option<Etag> {
    let (digits, parts) = match tag.split_once('-') {
        Some((digits, parts)) => (digits, Some(parts.parse().ok()?)),
        None => (tag, None),
    };
    let mut md5 = [0; 16];
    hex::decode_to_slice(digits, &mut md5).ok()?;
    Some(Etag { md5, parts })
}

/// Rejects a write condition with an empty value, which is what an unset variable in a script produces.
pub fn require_value(name: &str, value: &[u8]) -> S3Result<()> {
    let value = value.trim_ascii();
    if value.strip_prefix(b"W/").unwrap_or(value).iter().all(|byte| b"\"', \t".contains(byte)) {
        return Err(s3_error!(
            InvalidArgument,
            "The condition {name} is empty, so it cannot protect the object. Give it a value, or omit it."
        ));
    }
    Ok(())
}

/// Translates a write condition. An ETag in a foreign format matches no version.
fn condition(sent: &S3Condition) -> EtagCondition {
    match sent {
        S3Condition::Any => EtagCondition::Any,
        S3Condition::ETag(tag) => EtagCondition::OneOf(parse(tag.value()).into_iter().collect()),
    }
}
pub fn for_put(if_match: Option<&S3Condition>, if_none_match: Option<&S3Condition>) -> S3Result<Conditions> {
    Ok(Conditions {
        if_match: if_match.map(condition),
        if_none_match: if_none_match.map(condition),
        ..Conditions::default()
    })
}

pub fn for_delete(
    if_match: Option<&S3Condition>,
    size: Option<i64>,
    modified: Option<&Timestamp>,
) -> S3Result<Conditions> {
    let size = size.map(u64::try_from).transpose();
    let size = size.map_err(|_| s3_error!(InvalidArgument, "The size must not be negative."))?;
    let modified = modified.map(|time| WallTime(seconds_of(time) * 1000));
    Ok(Conditions { if_match: if_match.map(condition), size, modified, ..Conditions::default() })
}

/// Converts the ETag of a DeleteObjects entry into a condition.
pub fn from_etag(tag: &ETag) -> S3Result<S3Condition> {
    require_value("ETag", tag.value().as_bytes())?;
    Ok(S3Condition::ETag(tag.clone()))
}
