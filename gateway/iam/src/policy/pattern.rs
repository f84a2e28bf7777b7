//! Resources and condition values, which may contain policy variables such as `${aws:username}`.
//!
//! The value of a variable is inserted literally: a `*` in a tag or a claim is not a wildcard.

use std::borrow::Cow;

use crate::condition_keys::{self, ConditionContext, ConditionValue};
use crate::matching::{StepBudget, escape};
use crate::policy::{PolicyError, condition, malformed};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Pattern {
    Plain(String),
    Template(Vec<Part>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Part {
    Text(Vec<u8>),
    Variable { key: String, default: Option<String> },
}

/// The value of a variable is in a request body that has not been read, or the step budget is exhausted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unknown;

fn variable(text: &str) -> Result<Part, PolicyError> {
    if let [special @ (b'*' | b'?' | b'$')] = text.as_bytes() {
        return Ok(Part::Text(vec![escape(*special)]));
    }
    let (key, default) = match text.split_once(',') {
        Some((key, default)) => {
            let default = default.trim().strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
            (key.trim(), Some(default.ok_or_else(|| malformed("the default of a variable must be in single quotes"))?))
        }
        None => (text, None),
    };
    if !condition_keys::is_supported(key) {
        return Err(malformed(format!("unknown policy variable {key}")));
    }
    Ok(Part::Variable { key: key.to_owned(), default: default.map(str::to_owned) })
}

impl Pattern {
    pub fn parse(mut text: &str) -> Result<Self, PolicyError> {
        let mut parts = Vec::new();
        while let Some((before, rest)) = text.split_once("${") {
            let (name, after) = rest.split_once('}').ok_or_else(|| malformed("a policy variable is not closed"))?;
            parts.extend([Part::Text(before.into()), variable(name)?]);
            text = after;
        }
        if parts.is_empty() {
            return Ok(Self::Plain(text.to_owned()));
        }
        parts.push(Part::Text(text.into()));
        Ok(Self::Template(parts))
    }

    /// Its text, if it has no variables.
    pub fn literal(&self) -> Option<&str> {
        match self {
            Self::Plain(text) => Some(text),
            Self::Template(_) => None,
        }
    }

    /// The condition keys of its variables.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        let parts = if let Self::Template(parts) = self { &parts[..] } else { &[] };
        parts.iter().filter_map(|part| if let Part::Variable { key, .. } = part { Some(key.as_str()) } else { None })
    }

    /// Substitutes the variables, and escapes the wildcards in their values. Returns `None` if a variable has no value or several
    /// values, in which case the pattern matches nothing.
    pub fn expand(
        &self,
        context: &dyn ConditionContext,
        steps: &mut StepBudget,
    ) -> Result<Option<Cow<'_, [u8]>>, Unknown> {
        let parts = match self {
            Self::Plain(text) => return Ok(Some(text.as_bytes().into())),
            Self::Template(parts) => parts,
        };
        let mut expanded = Vec::new();
        for part in parts {
            match part {
                Part::Text(text) => expanded.extend_from_slice(text),
                Part::Variable { key, default } => {
                    let value = context.get(key);
                    let cost = condition::lookup_steps(key, context, &value);
                    let text = match (&value, default) {
                        (ConditionValue::Values(values), _) if values.len() == 1 => &values[0],
                        (ConditionValue::Absent, Some(default)) => default,
                        (ConditionValue::Unknown, _) => return Err(Unknown),
                        _ => return steps.spend(cost).then_some(None).ok_or(Unknown),
                    };
                    if !steps.spend(cost + text.len()) {
                        return Err(Unknown);
                    }
                    expanded.extend(text.bytes().map(escape));
                }
            }
        }
        Ok(Some(expanded.into()))
    }
}
