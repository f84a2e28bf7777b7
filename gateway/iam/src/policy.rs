//! Parsing, validation and evaluation of bucket policies.
//!
//! Policies fail closed. A policy with any unsupported element is rejected when it is stored, so evaluation never skips
//! a statement. A condition on an unknown value satisfies `Deny` statements but not `Allow` statements. An evaluation
//! that exceeds its [step budget](crate::matching) denies the request.
//!
//! A statement applies if its principals, actions, resources and conditions all match. An explicit deny overrides any
//! allow.

mod condition;

use serde_json::{Map, Value};

use self::condition::Condition;
use crate::condition_keys::{self, ConditionContext};
use crate::matching::{CostMeter, StepBudget, wildcard_match};
use crate::principal::{Identity, is_user_id};

/// The maximum size of a policy document, as in S3.
pub const POLICY_BYTES_MAX: usize = 20 * 1024;

const ARN_PREFIX: &str = "arn:aws:s3:::";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    NoMatch,
    /// An `Allow` statement applies, and no `Deny` statement does.
    Allow,
    /// An explicit deny, which overrides all other permissions.
    Deny,
}

/// An entry of a statement's `Principal` or `NotPrincipal`.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Principal {
    Everyone,
    /// A user id.
    User(String),
    /// An access key id.
    Key(String),
    /// An AWS service. It never matches, but is accepted so that policies copied from AWS remain valid.
    Service,
}

/// Wildcard patterns. `inverted` is set for `NotAction` and `NotResource`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Patterns {
    patterns: Vec<String>,
    inverted: bool,
}

impl Patterns {
    fn matches(&self, text: &str, steps: &mut StepBudget) -> bool {
        self.patterns.iter().any(|pattern| wildcard_match(pattern, text, steps)) != self.inverted
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Statement {
    allows: bool,
    principals: Vec<Principal>,
    not_principal: bool,
    actions: Patterns,
    resources: Patterns,
    conditions: Vec<Condition>,
}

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

fn parse_strings(value: &Value, field: &str) -> Result<Vec<String>, PolicyError> {
    let text = |value: &Value| match value {
        // Variable substitution is not implemented. Matching the text literally would change the policy's meaning.
        Value::String(text) if text.contains("${") => Err(malformed("Policy variables are not implemented.")),
        Value::String(text) => Ok(text.clone()),
        _ => Err(malformed(&format!("{field} must be a string or a list of strings."))),
    };
    match value {
        Value::Array(values) if !values.is_empty() => values.iter().map(text).collect(),
        Value::Array(_) => Err(malformed(&format!("{field} is empty."))),
        value => Ok(vec![text(value)?]),
    }
}

/// Removes the member `name` or `Not{name}`, exactly one of which must exist. The flag is true for the negated form.
fn take_either(members: &mut Map<String, Value>, name: &str) -> Result<(Value, bool), PolicyError> {
    match (members.remove(name), members.remove(&format!("Not{name}"))) {
        (Some(value), None) => Ok((value, false)),
        (None, Some(value)) => Ok((value, true)),
        _ => Err(malformed(&format!("A statement must have exactly one of {name} and Not{name}."))),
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
        for text in parse_strings(value, "Principal")? {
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
            return Err(malformed("Sid must be a string."));
        }
        let allows = match members.remove("Effect") {
            Some(Value::String(effect)) if effect == "Allow" => true,
            Some(Value::String(effect)) if effect == "Deny" => false,
            _ => return Err(malformed("Effect must be Allow or Deny.")),
        };
        let (principal, not_principal) = take_either(&mut members, "Principal")?;
        if not_principal && allows {
            return Err(malformed("Allow with NotPrincipal is not supported."));
        }
        let principals = principals(&principal)?;
        let (action, inverted) = take_either(&mut members, "Action")?;
        let mut actions = Patterns { patterns: Vec::new(), inverted };
        for action in parse_strings(&action, "Action")? {
            let lower = action.to_ascii_lowercase();
            let name = if lower == "*" { Some("*") } else { lower.strip_prefix("s3:") };
            actions.patterns.push(name.ok_or_else(|| malformed("Policy has invalid action"))?.to_owned());
        }
        let (resource, inverted) = take_either(&mut members, "Resource")?;
        let mut resources = Patterns { patterns: Vec::new(), inverted };
        for resource in parse_strings(&resource, "Resource")? {
            let pattern = if resource == "*" { Some("*") } else { resource.strip_prefix(ARN_PREFIX) };
            let pattern = pattern.ok_or_else(|| malformed("Policy has invalid resource"))?;
            if !wildcard_match(pattern.split('/').next().unwrap_or_default(), bucket, &mut StepBudget::new(meter)) {
                return Err(malformed("Policy has invalid resource"));
            }
            resources.patterns.push(pattern.to_owned());
        }
        let conditions = members.remove("Condition").map_or(Ok(Vec::new()), |value| condition::parse(&value))?;
        match members.keys().next() {
            Some(name) => Err(malformed(&format!("Unknown field {name}"))),
            None => Ok(Self { allows, principals, not_principal, actions, resources, conditions }),
        }
    }

    fn matches_principal(&self, identity: &Identity) -> bool {
        let matches = |principal: &Principal| match (principal, identity) {
            (Principal::Everyone, _) => true,
            (Principal::User(named), Identity::User { id, .. }) => named.eq_ignore_ascii_case(id),
            (Principal::Key(named), Identity::User { access_key, .. }) => named == access_key,
            (Principal::Service, _) | (_, Identity::Anonymous) => false,
        };
        self.principals.iter().any(matches) != self.not_principal
    }

    /// `action` is in lower case.
    fn applies(
        &self,
        identity: &Identity,
        action: &str,
        resource: &str,
        context: &dyn ConditionContext,
        steps: &mut StepBudget,
    ) -> bool {
        self.matches_principal(identity)
            && self.actions.matches(action, steps)
            && self.resources.matches(resource, steps)
            && self.conditions.iter().all(|condition| condition.evaluate(context, steps).unwrap_or(!self.allows))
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
            return Err(malformed("Id must be a string."));
        }
        let statements = match members.remove("Statement") {
            Some(Value::Array(statements)) if !statements.is_empty() => statements,
            Some(single @ Value::Object(_)) => vec![single],
            _ => return Err(malformed("Missing required field Statement")),
        };
        if let Some(name) = members.keys().next() {
            return Err(malformed(&format!("Unknown field {name}")));
        }
        let statements = statements.into_iter().map(|statement| Statement::parse(statement, bucket, meter));
        Ok(Self { statements: statements.collect::<Result<_, PolicyError>>()?, meter })
    }

    /// Evaluates the policy. `action` has no `s3:` prefix, and `resource` is `bucket` or `bucket/key`.
    pub fn effect(&self, identity: &Identity, action: &str, resource: &str, context: &dyn ConditionContext) -> Effect {
        let (action, mut steps, mut effect) =
            (action.to_ascii_lowercase(), StepBudget::new(self.meter), Effect::NoMatch);
        for statement in &self.statements {
            let applies = statement.applies(identity, &action, resource, context, &mut steps);
            if steps.is_exhausted() {
                tracing::debug!(resource, "denied: evaluating the bucket policy exceeded its step budget");
                return Effect::Deny;
            }
            match (applies, statement.allows) {
                (true, false) => return Effect::Deny,
                (true, true) => effect = Effect::Allow,
                (false, _) => {}
            }
        }
        effect
    }

    /// Whether some statement allows `action` to `identity`, ignoring resources and conditions.
    pub fn may_allow(&self, identity: &Identity, action: &str) -> bool {
        let (action, mut steps) = (action.to_ascii_lowercase(), StepBudget::new(self.meter));
        let mut allowing =
            self.statements.iter().filter(|statement| statement.allows && statement.matches_principal(identity));
        allowing.any(|statement| statement.actions.matches(&action, &mut steps)) && !steps.is_exhausted()
    }

    /// Whether some statement allows access to everyone without restricting the source address.
    pub fn is_public(&self) -> bool {
        let open =
            |statement: &Statement| statement.conditions.iter().all(|condition| !condition.restricts_source_ip());
        self.statements
            .iter()
            .any(|statement| statement.allows && statement.principals.contains(&Principal::Everyone) && open(statement))
    }

    /// Whether evaluation needs the tags of the existing object.
    pub fn reads_object_tags(&self) -> bool {
        let mut conditions = self.statements.iter().flat_map(|statement| &statement.conditions);
        conditions.any(|condition| condition_keys::is_existing_object_tag(condition.key()))
    }
}
