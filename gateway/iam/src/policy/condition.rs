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
use crate::matching::{BULK_BYTES_PER_STEP, StepBudget, wildcard_match};
use crate::policy::{PolicyError, malformed};

/// The cost of the allocations that a lookup makes, and of those for each value that it finds.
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
        quantifier: Quantifier,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    operator: Operator,
    key: String,
    values: Vec<String>,
}

fn operator(name: &str) -> Option<Operator> {
    let (quantifier, rest) = match name.split_once(':') {
        None => (Quantifier::Any, name),
        Some(("ForAnyValue", rest)) => (Quantifier::Any, rest),
        Some(("ForAllValues", rest)) => (Quantifier::All, rest),
        Some(_) => return None,
    };
    let (rest, if_exists) = rest.strip_suffix("IfExists").map_or((rest, false), |rest| (rest, true));
    let (comparison, negated) = match rest {
        "Null" if name == "Null" => return Some(Operator::Null),
        "StringEquals" | "ArnEquals" => (Comparison::Equals, false),
        "StringNotEquals" | "ArnNotEquals" => (Comparison::Equals, true),
        "StringEqualsIgnoreCase" => (Comparison::EqualsIgnoreCase, false),
        "StringNotEqualsIgnoreCase" => (Comparison::EqualsIgnoreCase, true),
        "StringLike" | "ArnLike" => (Comparison::Like, false),
        "StringNotLike" | "ArnNotLike" => (Comparison::Like, true),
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

pub fn parse(value: &Value) -> Result<Vec<Condition>, PolicyError> {
    let Value::Object(operators) = value else { return Err(malformed("Condition must be an object.")) };
    let mut conditions = Vec::new();
    for (name, keys) in operators {
        let operator = operator(name).ok_or_else(|| malformed(&format!("Invalid Condition type : {name}")))?;
        let Value::Object(keys) = keys else { return Err(malformed("A condition must be an object.")) };
        for (key, values) in keys {
            if !condition_keys::is_supported(key) {
                return Err(malformed(&format!("Policy has an invalid condition key: {key}")));
            }
            let values = match values {
                Value::Array(values) => values.iter().map(text).collect::<Result<Vec<_>, PolicyError>>()?,
                one => vec![text(one)?],
            };
            let valid = !values.is_empty() && values.iter().all(|value| is_valid_value(operator, value));
            if !valid {
                return Err(malformed(&format!("Invalid value for condition {name}")));
            }
            conditions.push(Condition { operator, key: key.clone(), values });
        }
    }
    Ok(conditions)
}

fn text(value: &Value) -> Result<String, PolicyError> {
    match value {
        Value::String(text) if !text.contains("${") => Ok(text.clone()),
        Value::Bool(bool) => Ok(bool.to_string()),
        Value::Number(parse_number) => Ok(parse_number.to_string()),
        _ => Err(malformed("A condition value must be a string, a number or a boolean.")),
    }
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

fn compare_numbers(order: Order, a: f64, b: f64) -> bool {
    match order {
        Order::Equal => a == b,
        Order::Less => a < b,
        Order::LessOrEqual => a <= b,
        Order::Greater => a > b,
        Order::GreaterOrEqual => a >= b,
    }
}

fn compare(comparison: Comparison, actual: &str, value: &str, steps: &mut StepBudget) -> bool {
    let cost = match comparison {
        Comparison::Like => 0,
        Comparison::Equals | Comparison::Bool => value.len() / BULK_BYTES_PER_STEP,
        // Both sides are parsed or converted.
        _ => actual.len() + value.len(),
    };
    if !steps.spend(1 + cost) {
        return false;
    }
    let both = |read: fn(&str) -> Option<f64>| read(actual).zip(read(value));
    match comparison {
        Comparison::Equals => actual == value,
        Comparison::EqualsIgnoreCase => actual.to_lowercase() == value.to_lowercase(),
        Comparison::Like => wildcard_match(value, actual, steps),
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
fn lookup_steps(key: &str, context: &dyn ConditionContext, actual: &ConditionValue) -> usize {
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
    pub fn key(&self) -> &str {
        &self.key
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
            return Some(self.values.iter().any(|value| value == absent));
        };
        let actual = match context_value {
            ConditionValue::Unknown => return None,
            // An absent key matches no value.
            ConditionValue::Absent => return Some(negated || if_exists || quantifier == Quantifier::All),
            ConditionValue::Values(actual) => actual,
        };
        let matches = |actual: &String| {
            !steps.is_exhausted()
                && self.values.iter().any(|value| compare(comparison, actual, value, steps)) != negated
        };
        Some(match quantifier {
            Quantifier::Any => actual.iter().any(matches),
            Quantifier::All => actual.iter().all(matches),
        })
    }

    /// Whether the condition limits access to a range of source addresses.
    pub fn restricts_source_ip(&self) -> bool {
        let addresses = matches!(
            self.operator,
            Operator::Compare {
                comparison: Comparison::Address,
                negated: false,
                if_exists: false,
                quantifier: Quantifier::Any
            }
        );
        // Any other key is chosen by the client, and `ForAllValues` holds for a key that is absent.
        addresses
            && self.key.eq_ignore_ascii_case("aws:SourceIp")
            && self.values.iter().all(|value| parse_network(value).is_some_and(|network| network.prefix_len() >= 8))
    }
}
