//! The conditions of a policy statement. Each has an operator, a condition key and a list of values.
//!
//! ```text
//! "Condition": {"StringLike": {"s3:prefix": ["a/*", "b/*"]}, "IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}
//! ```
//!
//! All conditions of a statement must hold. A condition holds if any of its values matches or, with a negated operator,
//! if none does.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::condition_keys::{self, ConditionContext, ConditionValue};
use crate::matching::{BULK_BYTES_PER_STEP, StepBudget, escaped_match, unescape};
use crate::policy::pattern::Pattern;
use crate::policy::{Parser, PolicyError, PolicyKind, malformed};

/// The steps charged for the allocations of one condition key lookup, and again for each value that it finds.
const LOOKUP_STEPS: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equals,
    EqualsIgnoreCase,
    Like,
    Number(Order),
    Date(Order),
    Bool,
    Address,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

/// Whether any or all values of a multivalued key must match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Quantifier {
    Any,
    All,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    /// Tests whether the key is absent.
    Null,
    Compare {
        comparison: Comparison,
        negated: bool,
        if_exists: bool,
        quantifier: Option<Quantifier>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    operator: Operator,
    key: String,
    values: Vec<Pattern>,
}

fn operator(name: &str) -> Option<Operator> {
    let (quantifier, rest) = match name.split_once(':') {
        None => (None, name),
        Some(("ForAnyValue", rest)) => (Some(Quantifier::Any), rest),
        Some(("ForAllValues", rest)) => (Some(Quantifier::All), rest),
        Some(_) => return None,
    };
    let (rest, if_exists) = rest.strip_suffix("IfExists").map_or((rest, false), |rest| (rest, true));
    let (comparison, negated) = match rest {
        "Null" if name == "Null" => return Some(Operator::Null),
        "StringEquals" => (Comparison::Equals, false),
        "StringNotEquals" => (Comparison::Equals, true),
        "StringEqualsIgnoreCase" => (Comparison::EqualsIgnoreCase, false),
        "StringNotEqualsIgnoreCase" => (Comparison::EqualsIgnoreCase, true),
        "StringLike" | "ArnLike" | "ArnEquals" => (Comparison::Like, false),
        "StringNotLike" | "ArnNotLike" | "ArnNotEquals" => (Comparison::Like, true),
        "NumericEquals" => (Comparison::Number(Order::Equal), false),
        "NumericNotEquals" => (Comparison::Number(Order::Equal), true),
        "NumericLessThan" => (Comparison::Number(Order::Less), false),
        "NumericLessThanEquals" => (Comparison::Number(Order::LessOrEqual), false),
        "NumericGreaterThan" => (Comparison::Number(Order::Greater), false),
        "NumericGreaterThanEquals" => (Comparison::Number(Order::GreaterOrEqual), false),
        "DateEquals" => (Comparison::Date(Order::Equal), false),
        "DateNotEquals" => (Comparison::Date(Order::Equal), true),
        "DateLessThan" => (Comparison::Date(Order::Less), false),
        "DateLessThanEquals" => (Comparison::Date(Order::LessOrEqual), false),
        "DateGreaterThan" => (Comparison::Date(Order::Greater), false),
        "DateGreaterThanEquals" => (Comparison::Date(Order::GreaterOrEqual), false),
        "Bool" => (Comparison::Bool, false),
        "IpAddress" => (Comparison::Address, false),
        "NotIpAddress" => (Comparison::Address, true),
        _ => return None,
    };
    Some(Operator::Compare { comparison, negated, if_exists, quantifier })
}

pub(super) fn parse(value: &Value, parser: &Parser<'_>) -> Result<Vec<Condition>, PolicyError> {
    let Value::Object(operators) = value else { return Err(malformed("must be an object")) };
    let mut conditions = Vec::new();
    for (name, keys) in operators {
        let operator = operator(name).ok_or_else(|| malformed("unknown condition operator").at(name))?;
        let Value::Object(keys) = keys else { return Err(malformed("must be an object").at(name)) };
        // Reject an operator without keys, or the statement would apply without the condition that its author intended.
        if keys.is_empty() {
            return Err(malformed("must have a condition key").at(name));
        }
        for (key, values) in keys {
            let values = parse_values(operator, key, values, parser).map_err(|error| error.at(key).at(name))?;
            conditions.push(Condition { operator, key: key.clone(), values });
        }
    }
    Ok(conditions)
}

fn parse_values(
    operator: Operator,
    key: &str,
    values: &Value,
    parser: &Parser<'_>,
) -> Result<Vec<Pattern>, PolicyError> {
    if !(condition_keys::is_supported(key) || (parser.kind == PolicyKind::Trust && condition_keys::is_claim(key))) {
        return Err(malformed("unknown condition key"));
    }
    super::one_or_many(values, |value| {
        let text = match value {
            Value::String(text) => text.clone(),
            Value::Bool(_) | Value::Number(_) => value.to_string(),
            _ => return Err(malformed("must be a string, a number or a boolean")),
        };
        if !is_valid_value(operator, &text) {
            return Err(malformed("the value does not have the type that the operator compares"));
        }
        // The source of a copy may be written with a leading slash, and is compared without it.
        let is_copy_source = key.eq_ignore_ascii_case("s3:x-amz-copy-source");
        parser.pattern(text.strip_prefix('/').filter(|_| is_copy_source).unwrap_or(&text))
    })
}

/// Whether `value` has the type that the operator compares. Otherwise the condition could never hold.
fn is_valid_value(operator: Operator, value: &str) -> bool {
    match operator {
        Operator::Null => matches!(value, "true" | "false"),
        Operator::Compare { comparison, .. } => match comparison {
            Comparison::Number(_) => parse_number(value).is_some(),
            Comparison::Date(_) => parse_timestamp(value).is_some(),
            Comparison::Bool => matches!(value.to_ascii_lowercase().as_str(), "true" | "false"),
            Comparison::Address => parse_network(value).is_some(),
            Comparison::Equals | Comparison::EqualsIgnoreCase | Comparison::Like => true,
        },
    }
}

fn parse_number(text: &str) -> Option<f64> {
    text.parse::<f64>().ok().filter(|value| value.is_finite())
}

/// Parses epoch seconds or an RFC 3339 timestamp into seconds since the Unix epoch.
fn parse_timestamp(text: &str) -> Option<f64> {
    parse_number(text).or_else(|| Some(OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp() as f64))
}

/// Parses a CIDR block or a single address.
fn parse_network(text: &str) -> Option<IpNet> {
    match text.split_once('/') {
        Some((address, bits)) => IpNet::new(address.parse().ok()?, bits.parse().ok()?).ok(),
        None => text.parse::<IpAddr>().ok().map(IpNet::from),
    }
}

/// Whether a network is too small or too private to count as public access. The limits are those of AWS.
fn is_restricted(network: IpNet) -> bool {
    match network {
        IpNet::V4(network) => network.prefix_len() >= 8,
        IpNet::V6(network) => {
            network.prefix_len() >= 32 || (network.network().is_unique_local() && network.prefix_len() >= 7)
        }
    }
}

fn compare_numbers(order: Order, a: f64, b: f64) -> bool {
    match order {
        Order::Equal => a == b,
        Order::Less => a < b,
        Order::LessOrEqual => a <= b,
        Order::Greater => a > b,
        Order::GreaterOrEqual => a >= b,
    }
}

fn compare(comparison: Comparison, actual: &str, value: &[u8], steps: &mut StepBudget) -> bool {
    let cost = match comparison {
        Comparison::Like => 0,
        Comparison::Equals => value.len() / BULK_BYTES_PER_STEP,
        // Both sides are parsed or converted.
        _ => actual.len() + value.len(),
    };
    if !steps.spend(1 + cost) {
        return false;
    }
    match comparison {
        Comparison::Like => return escaped_match(value, actual, steps),
        Comparison::Equals => {
            return value.len() == actual.len() && value.iter().copied().map(unescape).eq(actual.bytes());
        }
        _ => {}
    }
    let value: Vec<u8> = value.iter().copied().map(unescape).collect();
    let value = &*String::from_utf8_lossy(&value);
    let both = |read: fn(&str) -> Option<f64>| read(actual).zip(read(value));
    match comparison {
        Comparison::EqualsIgnoreCase => actual.to_lowercase() == value.to_lowercase(),
        Comparison::Like | Comparison::Equals => unreachable!("handled above"),
        Comparison::Number(order) => both(parse_number).is_some_and(|(a, b)| compare_numbers(order, a, b)),
        Comparison::Date(order) => both(parse_timestamp).is_some_and(|(a, b)| compare_numbers(order, a, b)),
        Comparison::Bool => actual.eq_ignore_ascii_case(value),
        Comparison::Address => actual
            .parse::<IpAddr>()
            .ok()
            .zip(parse_network(value))
            .is_some_and(|(address, network)| network.contains(&address)),
    }
}

/// The cost of a key lookup: its values are copied, and an `s3:` key may require parsing the query or the tags.
pub(super) fn lookup_steps(key: &str, context: &dyn ConditionContext, actual: &ConditionValue) -> usize {
    let parsed = match key.get(..3).is_some_and(|space| space.eq_ignore_ascii_case("s3:")) {
        true => context.parsed_bytes(),
        false => 0,
    };
    let copied = match actual {
        ConditionValue::Values(values) => {
            values.iter().map(|value| LOOKUP_STEPS + value.len() / BULK_BYTES_PER_STEP).sum()
        }
        ConditionValue::Absent | ConditionValue::Unknown => 0,
    };
    LOOKUP_STEPS + parsed / 2 + copied
}

impl Condition {
    /// The condition keys whose values it needs.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.values.iter().flat_map(Pattern::keys).chain([self.key.as_str()])
    }

    /// Evaluates the condition. Returns `None` if the key's value is unknown or the budget is exhausted.
    pub fn evaluate(&self, context: &dyn ConditionContext, steps: &mut StepBudget) -> Option<bool> {
        if steps.is_exhausted() {
            return None;
        }
        let context_value = context.get(&self.key);
        steps.spend(lookup_steps(&self.key, context, &context_value));
        let Operator::Compare { comparison, negated, if_exists, quantifier } = self.operator else {
            let absent = match context_value {
                ConditionValue::Absent => "true",
                ConditionValue::Values(_) => "false",
                ConditionValue::Unknown => return None,
            };
            return Some(self.values.iter().any(|value| value.literal() == Some(absent)));
        };
        let actual = match context_value {
            ConditionValue::Unknown => return None,
            // The key is absent, so it matches no value, and a negated operator holds. With a quantifier, the key counts as an
            // empty set: `ForAllValues` holds and `ForAnyValue` does not, even if the operator is negated.
            ConditionValue::Absent => return Some(if_exists || quantifier.map_or(negated, |it| it == Quantifier::All)),
            ConditionValue::Values(actual) => actual,
        };
        let mut values = Vec::with_capacity(self.values.len());
        for value in &self.values {
            values.extend(value.expand(context, steps).ok()?);
        }
        let matches = |actual: &String| {
            !steps.is_exhausted() && values.iter().any(|value| compare(comparison, actual, value, steps)) != negated
        };
        Some(match quantifier {
            None | Some(Quantifier::Any) => actual.iter().any(matches),
            Some(Quantifier::All) => actual.iter().all(matches),
        })
    }

    /// Whether the condition limits access to a range of source addresses, or to something that no request has, such as a VPC.
    pub fn restricts_callers(&self) -> bool {
        // Only a plain comparison can restrict callers. The other operators can be true when the key is absent.
        let Operator::Compare {
            comparison,
            negated: false,
            if_exists: false,
            quantifier: None | Some(Quantifier::Any),
        } = self.operator
        else {
            return false;
        };
        // Only `aws:SourceIp` counts as an address, because the client chooses the value of any other key.
        let tests_address = comparison == Comparison::Address && self.key.eq_ignore_ascii_case("aws:SourceIp");
        let is_narrow = |value: &Pattern| value.literal().and_then(parse_network).is_some_and(is_restricted);
        (tests_address && self.values.iter().all(is_narrow)) || condition_keys::is_always_absent(&self.key)
    }
}
