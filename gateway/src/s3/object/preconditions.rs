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

/// The same for the source of a copy.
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

/// Rejects a write's condition that names nothing, which is what an unset variable in a script produces.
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

#[cfg(test)]
mod tests {
    use core::fmt::Display;

    use s3s::dto::TimestampFormat;

    use super::*;

    const TAG: &str = "25f9e794323b453885f5181f1b624d0b";

    /// Sun, 06 Nov 1994 08:49:37.500 GMT: the half second must not count.
    const MODIFIED: WallTime = WallTime(784_111_777_500);
    /// Two seconds later.
    const NOW: WallTime = WallTime(784_111_779_500);
    const SAME: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
    const LATER: &str = "Sun, 06 Nov 1994 08:49:38 GMT";
    const EARLIER: &str = "Sun, 06 Nov 1994 08:49:36 GMT";

    fn headers(prefix: &str, sent: &[(&str, &dyn Display)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in sent {
            let name = HeaderName::try_from(format!("{prefix}{name}")).unwrap();
            headers.append(name, value.to_string().parse().unwrap());
        }
        headers
    }

    fn verdict(prefix: &str, sent: &[(&str, &dyn Display)]) -> &'static str {
        let names = if prefix.is_empty() { &READ_HEADERS } else { &COPY_SOURCE_HEADERS };
        let conditions = ReadConditions::from_headers(&headers(prefix, sent), names);
        match conditions.evaluate(&parse(TAG).unwrap(), MODIFIED, NOW) {
            Ok(()) => "200",
            Err(GatewayError::Object(ObjectError::PreconditionFailed)) => "412",
            Err(GatewayError::NotModified { .. }) => "304",
            Err(other) => panic!("{other}"),
        }
    }

    #[test]
    fn read_conditions_follow_rfc_9110() {
        let quoted = format!("\"{TAG}\"");
        let (weak, listed) = (format!("W/{quoted}"), format!("\"x, y\" ,{quoted},\"z\""));
        type Case<'a> = (&'a [(&'a str, &'a dyn Display)], &'a str);
        let cases: &[Case<'_>] = &[
            (&[], "200"),
            (&[("if-match", &quoted)], "200"),
            (&[("if-match", &TAG)], "200"),
            (&[("if-match", &"\"other\"")], "412"),
            (&[("if-match", &"*")], "200"),
            (&[("if-match", &weak)], "412"),
            (&[("if-match", &listed)], "200"),
            (&[("if-match", &"\"x\""), ("if-match", &quoted)], "200"),
            (&[("if-match", &"")], "412"),
            (&[("if-none-match", &quoted)], "304"),
            (&[("if-none-match", &weak)], "304"),
            (&[("if-none-match", &listed)], "304"),
            (&[("if-none-match", &format!("x, {TAG}"))], "304"),
            (&[("if-none-match", &"*")], "304"),
            (&[("if-none-match", &"\"other\"")], "200"),
            (&[("if-none-match", &format!("\"unclosed, {TAG}"))], "200"),
            (&[("if-modified-since", &SAME)], "304"),
            (&[("if-modified-since", &"Sun, 06 Nov 1994 08:49:39 GMT")], "304"),
            (&[("if-modified-since", &"Mon, 07 Nov 1994 08:49:37 GMT")], "200"),
            (&[("if-modified-since", &EARLIER)], "200"),
            (&[("if-modified-since", &"Sunday, 06-Nov-94 08:49:37 GMT")], "304"),
            (&[("if-modified-since", &"Sun Nov  6 08:49:37 1994")], "304"),
            (&[("if-modified-since", &"yesterday")], "200"),
            (&[("if-modified-since", &SAME), ("if-modified-since", &SAME)], "200"),
            (&[("if-unmodified-since", &SAME)], "200"),
            (&[("if-unmodified-since", &EARLIER)], "412"),
            (&[("if-unmodified-since", &"never")], "200"),
            (&[("if-match", &quoted), ("if-unmodified-since", &EARLIER)], "200"),
            (&[("if-none-match", &"\"other\""), ("if-modified-since", &LATER)], "200"),
            (&[("if-none-match", &quoted), ("if-modified-since", &EARLIER)], "304"),
        ];
        for (sent, expected) in cases {
            let description: Vec<_> = sent.iter().map(|(name, value)| format!("{name}: {value}")).collect();
            assert_eq!(verdict("", sent), *expected, "{description:?}");
            assert_eq!(verdict("x-amz-copy-source-", sent), *expected, "copy source: {description:?}");
        }
    }

    #[test]
    fn if_range_requires_exact_match() {
        let quoted = format!("\"{TAG}\"");
        for (sent, applies) in [
            (None, true),
            (Some(quoted.clone()), true),
            (Some(format!("W/{quoted}")), false),
            (Some("\"other\"".into()), false),
            (Some(SAME.into()), true),
            (Some(LATER.into()), false),
        ] {
            let sent = sent.map(|sent| headers("", &[("if-range", &sent)])).unwrap_or_default();
            assert_eq!(range_applies(&sent, &parse(TAG).unwrap(), MODIFIED), applies, "{sent:?}");
        }
    }

    #[test]
    fn foreign_etags_do_not_parse() {
        assert_eq!(parse(&format!("{TAG}-12")).unwrap().parts, Some(12));
        for foreign in ["", "abc", &TAG[1..], &format!("{TAG}-"), &format!("{TAG}-x"), &format!("{TAG}-99999999")] {
            assert_eq!(parse(foreign), None, "{foreign}");
        }
    }

    #[test]
    fn conditions_of_writes_are_translated() {
        let foreign = S3Condition::ETag(ETag::Strong("foreign".into()));
        assert_eq!(for_put(Some(&foreign), None).unwrap().if_match, Some(EtagCondition::OneOf(vec![])));
        assert_eq!(for_put(None, Some(&S3Condition::Any)).unwrap().if_none_match, Some(EtagCondition::Any));
        assert_eq!(for_put(None, Some(&foreign)).unwrap().if_none_match, Some(EtagCondition::OneOf(vec![])));
        assert!(for_put(None, None).unwrap().is_empty());
        let date = Timestamp::parse(TimestampFormat::HttpDate, SAME).unwrap();
        let deleted = for_delete(None, Some(5), Some(&date)).unwrap();
        assert_eq!((deleted.size, deleted.modified), (Some(5), Some(WallTime(784_111_777_000))));
    }
}
