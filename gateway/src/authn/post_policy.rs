//! The POST policy: the conditions that the signer of a form places on its fields.
//!
//! ```text
//! {"expiration": "2026-01-01T12:00:00.000Z",
//!  "conditions": [{"acl": "private"}, ["eq", "$key", "a"], ["starts-with", "$key", "a"], ["content-length-range", 0, 9]]}
//! ```
//! Evaluation fails closed: the whole document must parse, every condition must hold, and every form field must appear
//! in a condition. Field names are case-insensitive, and values are case-sensitive.

use core::ops::RangeInclusive;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_core::WallTime;
use cairn_core::units::PUT_BYTES_MAX;
use cairn_objects::checksum;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::protocol::form::Form;
use crate::protocol::names;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Condition {
    /// The field name in lower case.
    field: String,
    value: String,
    prefix: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostPolicy {
    expires: WallTime,
    conditions: Vec<Condition>,
    /// The allowed size of the file in bytes.
    pub length: RangeInclusive<u64>,
}

fn invalid(message: &str) -> S3Error {
    let code = S3ErrorCode::Custom("InvalidPolicyDocument".into());
    let mut error = S3Error::with_message(code, format!("Invalid Policy: {message}"));
    error.set_status_code(http::StatusCode::BAD_REQUEST);
    error
}

fn policy_violation(message: &str) -> S3Error {
    s3_error!(AccessDenied, "Invalid according to Policy: {}", names::xml_text(message.to_owned()))
}

pub fn parse(encoded: &str) -> S3Result<PostPolicy> {
    let document = BASE64.decode(encoded.trim()).map_err(|_| invalid("The policy is not valid base64."))?;
    let document: Value = serde_json::from_slice(&document).map_err(|_| invalid("Invalid JSON."))?;
    let Value::Object(mut members) = document else { return Err(invalid("The policy must be a JSON object.")) };
    let expires = members.remove("expiration").ok_or_else(|| invalid("Policy missing expiration."))?;
    let expires = expires.as_str().and_then(parse_timestamp).ok_or_else(|| invalid("Invalid 'expiration' value."))?;
    let list = members.remove("conditions").ok_or_else(|| invalid("Policy missing conditions."))?;
    let Value::Array(list) = list else { return Err(invalid("Invalid 'conditions' value: must be a List.")) };
    if let Some(name) = members.keys().next() {
        return Err(invalid(&names::xml_text(format!("Unexpected: '{name}'"))));
    }
    let mut policy = PostPolicy { expires, conditions: Vec::with_capacity(list.len()), length: 0..=PUT_BYTES_MAX };
    list.iter().try_for_each(|condition| policy.add(condition))?;
    Ok(policy)
}

/// Parses a UTC timestamp in the only format that S3 accepts.
fn parse_timestamp(text: &str) -> Option<WallTime> {
    let utc = text.ends_with('Z') && text.as_bytes().get(10) == Some(&b'T');
    let time = utc.then(|| OffsetDateTime::parse(text, &Rfc3339).ok()).flatten()?;
    Some(WallTime(u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok()?))
}

/// Parses a length given as a JSON number or string.
fn length(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

impl PostPolicy {
    fn add(&mut self, condition: &Value) -> S3Result<()> {
        match condition {
            Value::Object(pairs) => {
                let mut pairs = pairs.iter();
                let (Some((field, Value::String(value))), None) = (pairs.next(), pairs.next()) else {
                    return Err(invalid(
                        "Invalid Simple-Condition: Simple-Conditions must have exactly one property specified.",
                    ));
                };
                self.add_condition(field, value, false);
                Ok(())
            }
            Value::Array(triple) => {
                let [Value::String(operator), first, second] = triple.as_slice() else {
                    return Err(invalid("Invalid Condition: expected a list of three elements."));
                };
                let operator = operator.to_ascii_lowercase();
                match (operator.as_str(), first, second) {
                    ("content-length-range", min, max) => {
                        let range = length(min).zip(length(max)).filter(|(min, max)| min <= max);
                        let (min, max) = range.ok_or_else(|| invalid("Invalid content-length-range."))?;
                        // Every condition must hold, so several ranges are intersected.
                        self.length = min.max(*self.length.start())..=max.min(*self.length.end());
                        Ok(())
                    }
                    ("eq" | "starts-with", Value::String(field), Value::String(value)) => {
                        let field = field
                            .strip_prefix('$')
                            .ok_or_else(|| invalid("Invalid Condition: a field name must begin with a dollar sign."))?;
                        self.add_condition(field, value, operator == "starts-with");
                        Ok(())
                    }
                    _ => Err(invalid("Invalid Condition: unknown operator or invalid operands.")),
                }
            }
            _ => Err(invalid("Invalid Condition: expected an object or a list.")),
        }
    }

    fn add_condition(&mut self, field: &str, value: &str, prefix: bool) {
        let (field, value) = (field.to_ascii_lowercase(), value.to_owned());
        self.conditions.push(Condition { field, value, prefix });
    }

    /// Checks the expiration and all conditions against a form sent to `bucket`.
    pub fn evaluate(&self, form: &Form, bucket: &str, now: WallTime) -> S3Result<()> {
        if now > self.expires {
            return Err(policy_violation("Policy expired."));
        }
        for Condition { field, value, prefix } in &self.conditions {
            // The bucket comes from the URL, regardless of any `bucket` field.
            let sent = if field == "bucket" { Some(bucket) } else { form.field(field) };
            // A field with an empty `starts-with` condition may be omitted.
            let holds = sent.map_or(*prefix && value.is_empty(), |sent| match prefix {
                true => sent.starts_with(value),
                false => sent == value,
            });
            if !holds {
                let operator = if *prefix { "starts-with" } else { "eq" };
                return Err(policy_violation(&format!(
                    "Policy Condition failed: [\"{operator}\", \"${field}\", \"{value}\"]"
                )));
            }
        }
        let named = |name: &str| self.conditions.iter().any(|condition| condition.field == name);
        let fields = form.fields.iter().map(|(name, _)| name.as_str()).chain(["bucket"]);
        match fields.filter(|name| !needs_no_condition(name)).find(|name| !named(name)) {
            Some(extra) => Err(policy_violation(&format!("Extra input fields: {extra}"))),
            None => Ok(()),
        }
    }
}

/// Signature fields, `x-ignore-*` fields and checksums need no condition. A checksum can only cause a file to be
/// rejected.
fn needs_no_condition(name: &str) -> bool {
    let checksum = name.strip_prefix("x-amz-checksum-").and_then(checksum::parse_kind).is_some();
    matches!(name, "awsaccesskeyid" | "signature" | "x-amz-signature" | "policy")
        || name.starts_with("x-ignore-")
        || checksum
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: WallTime = WallTime(1_767_268_800_000);

    fn policy(conditions: &str) -> S3Result<PostPolicy> {
        document(&format!("{{\"expiration\": \"2026-01-01T12:00:00.000Z\", \"conditions\": {conditions}}}"))
    }

    fn document(text: &str) -> S3Result<PostPolicy> {
        parse(&BASE64.encode(text))
    }

    fn form(fields: &[(&str, &str)]) -> Form {
        let fields = fields.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        Form { fields, ..Form::default() }
    }

    fn code<T>(result: S3Result<T>) -> Option<String> {
        result.err().map(|error| error.code().as_str().to_owned())
    }

    #[test]
    fn malformed_policy_is_rejected() {
        for text in [
            "",
            "[]",
            "{\"conditions\": []}",
            "{\"expiration\": \"2026-01-01T12:00:00Z\"}",
            "{\"EXPIRATION\": \"2026-01-01T12:00:00Z\", \"conditions\": []}",
            "{\"expiration\": \"2026-01-01T12:00:00Z\", \"CONDITIONS\": []}",
            "{\"expiration\": \"2026-01-01T12:00:00Z\", \"conditions\": [], \"more\": 1}",
            "{\"expiration\": \"2026-01-01 12:00:00Z\", \"conditions\": []}",
            "{\"expiration\": \"2026-01-01T12:00:00+00:00\", \"conditions\": []}",
            "{\"expiration\": 5, \"conditions\": []}",
        ] {
            assert_eq!(code(document(text)).as_deref(), Some("InvalidPolicyDocument"), "{text}");
        }
        for conditions in [
            "{}",
            "[{}]",
            "[{\"a\": \"1\", \"b\": \"2\"}]",
            "[{\"a\": 1}]",
            "[[\"eq\", \"key\", \"a\"]]",
            "[[\"ends-with\", \"$key\", \"a\"]]",
            "[[\"eq\", \"$key\"]]",
            "[[\"content-length-range\", 0]]",
            "[[\"content-length-range\", -1, 0]]",
            "[[\"content-length-range\", 2, 1]]",
            "[5]",
        ] {
            assert_eq!(code(policy(conditions)).as_deref(), Some("InvalidPolicyDocument"), "{conditions}");
        }
        assert_eq!(code(parse("?")).as_deref(), Some("InvalidPolicyDocument"));
    }

    #[test]
    fn every_condition_must_hold_and_every_field_needs_one() {
        let valid = &[("key", "user/a"), ("acl", "private"), ("policy", "x"), ("x-ignore-me", "y")][..];
        let conditions = "[{\"bucket\": \"b\"}, [\"starts-with\", \"$Key\", \"user/\"], {\"aCL\": \"private\"}]";
        let check = |conditions: &str, fields: &[(&str, &str)], bucket: &str, now: u64| {
            code(policy(conditions).unwrap().evaluate(&form(fields), bucket, WallTime(NOW.0 + now)))
        };
        assert_eq!(check(conditions, valid, "b", 0), None);
        let denied = Some("AccessDenied".to_owned());
        assert_eq!(check(conditions, valid, "b", 1), denied, "expired");
        assert_eq!(check(conditions, valid, "c", 0), denied, "another bucket");
        assert_eq!(
            check(conditions, &[("key", "User/a"), ("acl", "private")], "b", 0),
            denied,
            "values are case-sensitive"
        );
        assert_eq!(check(conditions, &[("key", "user/a")], "b", 0), denied, "a field is missing");
        let more = [valid, &[("x-amz-meta-a", "1")]].concat();
        assert_eq!(check(conditions, &more, "b", 0), denied, "extra field");
        let checksum = [valid, &[("x-amz-checksum-crc32", "AAAAAA==")]].concat();
        assert_eq!(check(conditions, &checksum, "b", 0), None, "a checksum needs no condition");
        let algorithm = [valid, &[("x-amz-checksum-type", "FULL_OBJECT")]].concat();
        assert_eq!(check(conditions, &algorithm, "b", 0), denied);
        let anywhere = "[[\"starts-with\", \"$key\", \"\"]]";
        assert_eq!(check(anywhere, &[("key", "k")], "b", 0), denied, "no bucket is named");
        let open = "[{\"bucket\": \"b\"}, [\"starts-with\", \"$key\", \"\"], [\"starts-with\", \"$acl\", \"\"]]";
        assert_eq!(check(open, &[("key", "k")], "b", 0), None, "a field with an empty prefix is optional");
        assert_eq!(check(&open.replace("starts-with", "eq"), &[("key", "k")], "b", 0), denied);
        let spoofed = [valid, &[("bucket", "b")]].concat();
        assert_eq!(check(conditions, &spoofed, "c", 0), denied, "the bucket comes from the URL");
    }

    #[test]
    fn length_ranges_are_intersected() {
        let of = |conditions: &str| policy(conditions).unwrap().length;
        assert_eq!(of("[]"), 0..=PUT_BYTES_MAX);
        assert_eq!(of("[[\"content-length-range\", 5, \"9\"]]"), 5..=9);
        assert_eq!(of("[[\"content-length-range\", 5, 9], [\"Content-Length-Range\", 1, 7]]"), 5..=7);
    }
}
