//! Policies of buckets: read, judged, and asked.
//!
//! A policy fails closed. What is not understood as a whole is refused when it is put, so that no statement of a policy
//! that stands is passed over; and what a condition asks for and nobody knows allows nothing, and denies. An
//! evaluation that exceeds its [step budget](crate::matching) denies as well.
//!
//! ```text
//! statement: effect + principals + actions + resources + conditions; it speaks where all of them fit
//! policy:    one that denies counts more than any that allow; where none speaks it is silent
//! ```

mod condition;

use serde_json::{Map, Value};

use self::condition::Condition;
use crate::condition_keys::{self, ConditionContext};
use crate::matching::{CostMeter, StepBudget, wildcard_match};
use crate::principal::{Identity, is_user_id};

/// The longest policy: what S3 allows.
pub const POLICY_BYTES_MAX: usize = 20 * 1024;

/// What resources of S3 begin with.
const ARN: &str = "arn:aws:s3:::";

/// What a policy says to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Nothing.
    NoMatch,
    /// It may be.
    Allow,
    /// It may not be, whatever else allows it.
    Deny,
}

/// Whom a statement is about.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Principal {
    Everyone,
    /// A user's id.
    User(String),
    /// A user's access key.
    Key(String),
    /// A service of AWS, which never asks here. Policies that come from there name some, to deliver logs for example.
    Service,
}

/// Patterns, and whether it is what fits none of them that is meant.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Patterns {
    patterns: Vec<String>,
    inverted: bool,
}

impl Patterns {
    fn fit(&self, text: &str, steps: &mut StepBudget) -> bool {
        self.patterns.iter().any(|pattern| wildcard_match(pattern, text, steps)) != self.inverted
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Statement {
    allows: bool,
    principals: Vec<Principal>,
    everyone_but: bool,
    actions: Patterns,
    resources: Patterns,
    conditions: Vec<Condition>,
}

/// A policy.
#[derive(Debug, Clone)]
pub struct Policy {
    statements: Vec<Statement>,
    meter: CostMeter,
}

/// A policy document is invalid. The message is meant for its author.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PolicyError(String);

fn malformed(message: &str) -> PolicyError {
    PolicyError(message.to_owned())
}

fn texts(value: &Value, what: &str) -> Result<Vec<String>, PolicyError> {
    let text = |value: &Value| match value {
        // Variables would have to be put in place of themselves, and are not.
        Value::String(text) if text.contains("${") => Err(malformed("Policy variables are not implemented.")),
        Value::String(text) => Ok(text.clone()),
        _ => Err(malformed(&format!("{what} must be a text or a list of texts."))),
    };
    match value {
        Value::Array(values) if !values.is_empty() => values.iter().map(text).collect(),
        Value::Array(_) => Err(malformed(&format!("{what} is empty."))),
        value => Ok(vec![text(value)?]),
    }
}

/// One of two members, of which exactly one must be there.
fn either(members: &mut Map<String, Value>, name: &str) -> Result<(Value, bool), PolicyError> {
    match (members.remove(name), members.remove(&format!("Not{name}"))) {
        (Some(value), None) => Ok((value, false)),
        (None, Some(value)) => Ok((value, true)),
        _ => Err(malformed(&format!("A statement has either {name} or Not{name}."))),
    }
}

fn principals(value: &Value) -> Result<Vec<Principal>, PolicyError> {
    let named = match value {
        Value::String(text) if text == "*" => return Ok(vec![Principal::Everyone]),
        Value::Object(kinds) if !kinds.is_empty() => kinds,
        _ => return Err(malformed("Invalid principal in policy")),
    };
    let mut principals = Vec::new();
    for (kind, value) in named {
        for text in texts(value, "Principal")? {
            principals.push(match (kind.as_str(), text.as_str()) {
                ("AWS", "*") => Principal::Everyone,
                ("Service", name) if name.ends_with(".amazonaws.com") => Principal::Service,
                ("AWS" | "CanonicalUser", id) if is_user_id(id) => Principal::User(id.to_owned()),
                ("AWS", arn) if arn.starts_with("arn:aws:iam::") => {
                    let user = arn.split_once(":user/").map(|(_, user)| user).filter(|user| !user.contains('*'));
                    let user = user.ok_or_else(|| malformed("Invalid principal in policy"))?;
                    match is_user_id(user) {
                        true => Principal::User(user.to_owned()),
                        false => Principal::Key(user.to_owned()),
                    }
                }
                _ => return Err(malformed("Invalid principal in policy")),
            });
        }
    }
    Ok(principals)
}

impl Statement {
    fn parse(value: Value, bucket: &str, meter: CostMeter) -> Result<Self, PolicyError> {
        let Value::Object(mut members) = value else { return Err(malformed("A statement must be an object.")) };
        if members.remove("Sid").is_some_and(|sid| !sid.is_string()) {
            return Err(malformed("Sid must be a text."));
        }
        let allows = match members.remove("Effect") {
            Some(Value::String(effect)) if effect == "Allow" => true,
            Some(Value::String(effect)) if effect == "Deny" => false,
            _ => return Err(malformed("Effect must be Allow or Deny.")),
        };
        let (principal, everyone_but) = either(&mut members, "Principal")?;
        if everyone_but && allows {
            return Err(malformed("Allow with NotPrincipal is not supported."));
        }
        let principals = principals(&principal)?;
        let (action, inverted) = either(&mut members, "Action")?;
        let mut actions = Patterns { patterns: Vec::new(), inverted };
        for action in texts(&action, "Action")? {
            let lower = action.to_ascii_lowercase();
            let name = if lower == "*" { Some("*") } else { lower.strip_prefix("s3:") };
            actions.patterns.push(name.ok_or_else(|| malformed("Policy has invalid action"))?.to_owned());
        }
        let (resource, inverted) = either(&mut members, "Resource")?;
        let mut resources = Patterns { patterns: Vec::new(), inverted };
        for resource in texts(&resource, "Resource")? {
            let pattern = if resource == "*" { Some("*") } else { resource.strip_prefix(ARN) };
            let pattern = pattern.ok_or_else(|| malformed("Policy has invalid resource"))?;
            if !wildcard_match(pattern.split('/').next().unwrap_or_default(), bucket, &mut StepBudget::new(meter)) {
                return Err(malformed("Policy has invalid resource"));
            }
            resources.patterns.push(pattern.to_owned());
        }
        let conditions = members.remove("Condition").map_or(Ok(Vec::new()), |value| condition::parse(&value))?;
        match members.keys().next() {
            Some(name) => Err(malformed(&format!("Unknown field {name}"))),
            None => Ok(Self { allows, principals, everyone_but, actions, resources, conditions }),
        }
    }

    fn is_about(&self, identity: &Identity) -> bool {
        let is = |principal: &Principal| match (principal, identity) {
            (Principal::Everyone, _) => true,
            (Principal::User(named), Identity::User { id, .. }) => named.eq_ignore_ascii_case(id),
            (Principal::Key(named), Identity::User { access_key, .. }) => named == access_key,
            (Principal::Service, _) | (_, Identity::Anonymous) => false,
        };
        self.principals.iter().any(is) != self.everyone_but
    }

    /// `action` is in lower case.
    fn speaks(
        &self,
        identity: &Identity,
        action: &str,
        resource: &str,
        facts: &dyn ConditionContext,
        steps: &mut StepBudget,
    ) -> bool {
        self.is_about(identity)
            && self.actions.fit(action, steps)
            && self.resources.fit(resource, steps)
            && self.conditions.iter().all(|condition| condition.holds(facts, steps).unwrap_or(!self.allows))
    }
}

impl Policy {
    /// Parses the policy of `bucket`. The cost of parsing it, and of each evaluation, is reported to `meter`.
    pub fn parse(document: &str, bucket: &str, meter: CostMeter) -> Result<Self, PolicyError> {
        if document.len() > POLICY_BYTES_MAX {
            return Err(malformed("Normalized policy document exceeds the maximum allowed size of 20480 bytes"));
        }
        // Parsing a byte costs at least as much as two steps of matching.
        meter(2 * document.len());
        let document: Value = serde_json::from_str(document)
            .map_err(|_| malformed("Policies must be valid JSON and the first byte must be '{'"))?;
        let Value::Object(mut members) = document else {
            return Err(malformed("Policies must be valid JSON and the first byte must be '{'"));
        };
        match members.remove("Version").as_ref().map(Value::as_str) {
            None | Some(Some("2012-10-17" | "2008-10-17")) => {}
            _ => return Err(malformed("The policy must contain a valid version string")),
        }
        if members.remove("Id").is_some_and(|id| !id.is_string()) {
            return Err(malformed("Id must be a text."));
        }
        let statements = match members.remove("Statement") {
            Some(Value::Array(statements)) if !statements.is_empty() => statements,
            Some(one @ Value::Object(_)) => vec![one],
            _ => return Err(malformed("Missing required field Statement")),
        };
        if let Some(name) = members.keys().next() {
            return Err(malformed(&format!("Unknown field {name}")));
        }
        let statements = statements.into_iter().map(|statement| Statement::parse(statement, bucket, meter));
        Ok(Self { statements: statements.collect::<Result<_, PolicyError>>()?, meter })
    }

    /// What it says to a request. `action` is without `s3:`, `resource` the bucket, or the bucket, a slash and the key.
    pub fn effect(&self, identity: &Identity, action: &str, resource: &str, facts: &dyn ConditionContext) -> Effect {
        let (action, mut steps, mut effect) =
            (action.to_ascii_lowercase(), StepBudget::new(self.meter), Effect::NoMatch);
        for statement in &self.statements {
            let speaks = statement.speaks(identity, &action, resource, facts, &mut steps);
            if steps.is_exhausted() {
                tracing::debug!(resource, "denied: evaluating the bucket policy exceeded its step budget");
                return Effect::Deny;
            }
            match (speaks, statement.allows) {
                (true, false) => return Effect::Deny,
                (true, true) => effect = Effect::Allow,
                (false, _) => {}
            }
        }
        effect
    }

    /// Whether it might allow an action to somebody, whatever the resource and the conditions.
    pub fn may_allow(&self, identity: &Identity, action: &str) -> bool {
        let (action, mut steps) = (action.to_ascii_lowercase(), StepBudget::new(self.meter));
        let mut allowing = self.statements.iter().filter(|one| one.allows && one.is_about(identity));
        allowing.any(|one| one.actions.fit(&action, &mut steps)) && !steps.is_exhausted()
    }

    /// Whether it allows anything to everybody, from wherever they come.
    pub fn is_public(&self) -> bool {
        let open = |one: &Statement| one.conditions.iter().all(|condition| !condition.restricts_source_ip());
        self.statements.iter().any(|one| one.allows && one.principals.contains(&Principal::Everyone) && open(one))
    }

    /// Whether a condition asks for the tags of the object, so that they must be known.
    pub fn reads_object_tags(&self) -> bool {
        let mut conditions = self.statements.iter().flat_map(|one| &one.conditions);
        conditions.any(|condition| condition_keys::is_existing_object_tag(condition.key()))
    }
}
