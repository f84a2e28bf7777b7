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
use s3s::{S3Error, S3Result, s3_error};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::protocol::error::custom_error;
use crate::protocol::form::Form;
use crate::protocol::{checksum_headers, names};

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
    custom_error(http::StatusCode::BAD_REQUEST, "InvalidPolicyDocument", format!("Invalid Policy: {message}"))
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
                            .ok_or_else(|| policy_violation("A field name must begin with a dollar sign."))?;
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
                // Check every type in a list, because a browser uses the last one: `image/png,text/html` would be rendered as
                // HTML. An item without a slash is not a type, but the rest of a parameter such as `codecs=vp8,opus`.
                true if field == "content-type" => {
                    let mut types = sent.split(',').filter(|item| item.contains('/'));
                    sent.starts_with(value) && types.all(|item| item.trim_start().starts_with(value))
                }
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
    matches!(name, "awsaccesskeyid" | "signature" | "x-amz-signature" | "policy")
        || name.starts_with("x-ignore-")
        || checksum_headers::kind_of_header(name).is_some()
}
