//! Parsing, validation and evaluation of one policy: a bucket policy, an identity or session policy, or a trust policy.
//!
//! Policies fail closed. A policy with any unsupported element is rejected when it is stored, so evaluation never skips
//! a statement. A condition on an unknown value satisfies `Deny` statements but not `Allow` statements. An evaluation
//! that exceeds its [step budget](crate::matching) denies the request.
//!
//! A statement applies if its principals, actions, resources and conditions all match. An explicit deny overrides any
//! allow. [`Principal::evaluate`](crate::Principal::evaluate) combines the results of all policies.

mod actions;
mod condition;
mod document;
mod pattern;
mod principals;

use core::fmt;
use std::sync::Arc;

use cairn_state_machine::batch::RELEASE_0_4_VERSION;
use cairn_state_machine::rows::identity::EntityId;
use serde_json::{Map, Value};

pub use self::actions::s3_action;
use self::condition::Condition;
use self::pattern::Pattern;
use self::principals::Named;
pub use self::principals::{Caller, Grant};
use crate::condition_keys;
use crate::evaluation::Request;
use crate::matching::{CostMeter, StepBudget, escaped_match, may_match_below, wildcard_match};

/// The maximum size of a policy document, as for bucket policies in S3.
pub const POLICY_BYTES_MAX: usize = 20 * 1024;

pub const S3_ARN_PREFIX: &str = "arn:aws:s3:::";

/// Where a policy is used, which determines the elements that it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicyKind<'a> {
    /// The policy of the bucket with this name.
    Bucket(&'a str),
    /// A policy of a user, group, role or session. It names no principal.
    Identity,
    /// The trust policy of a role. It names no resource.
    Trust,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    NoMatch,
    /// An `Allow` statement applies, and no `Deny` statement does.
    Allow(StatementId, Grant),
    /// An explicit deny, which overrides all other permissions.
    Deny(StatementId),
    /// The step budget is exhausted. This counts as an explicit deny.
    TooComplex,
}

/// Names a statement by its position, counted from 1, and by its `Sid`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatementId {
    pub number: usize,
    pub sid: Option<Arc<str>>,
}

impl fmt::Display for StatementId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "statement {}", self.number)?;
        self.sid.iter().try_for_each(|sid| write!(f, " ({sid})"))
    }
}

/// The values of an element. `inverted` is set for `NotPrincipal`, `NotAction` and `NotResource`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Element<T> {
    values: Vec<T>,
    inverted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Statement {
    sid: Option<Arc<str>>,
    allows: bool,
    principals: Option<Element<Named>>,
    /// In lower case.
    actions: Element<String>,
    resources: Option<Element<Pattern>>,
    conditions: Vec<Condition>,
}

#[derive(Debug, Clone)]
pub struct Policy {
    statements: Vec<Statement>,
    is_trust_policy: bool,
    reads_object_tags: bool,
    meter: CostMeter,
}

/// A policy document is invalid. The message is meant for its author.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{position}{}{problem}", if position.is_empty() { "" } else { ": " })]
pub struct PolicyError {
    /// The path of the element, such as `Statement[1].Action[0]`. Empty if the problem is the document as a whole.
    pub position: String,
    pub problem: String,
}

impl PolicyError {
    /// Prepends the name or the index of the enclosing element to the position.
    fn at(self, parent: &str) -> Self {
        let separator = if self.position.is_empty() || self.position.starts_with('[') { "" } else { "." };
        Self { position: format!("{parent}{separator}{}", self.position), ..self }
    }
}

fn malformed(problem: impl Into<String>) -> PolicyError {
    PolicyError { position: String::new(), problem: problem.into() }
}

/// Parses a value, or each element of a list that is not empty.
fn one_or_many<T>(value: &Value, parse: impl Fn(&Value) -> Result<T, PolicyError>) -> Result<Vec<T>, PolicyError> {
    let element = |(index, value)| parse(value).map_err(|error| error.at(&format!("[{index}]")));
    match value {
        Value::Array(values) if values.is_empty() => Err(malformed("must not be empty")),
        Value::Array(values) => values.iter().enumerate().map(element).collect(),
        value => Ok(vec![parse(value)?]),
    }
}

fn strings<T>(value: &Value, parse: impl Fn(&str) -> Result<T, PolicyError>) -> Result<Vec<T>, PolicyError> {
    one_or_many(value, |value| parse(value.as_str().ok_or_else(|| malformed("must be a string"))?))
}

fn members<'v>(value: &'v Value, known: &[&str]) -> Result<&'v Map<String, Value>, PolicyError> {
    let members = value.as_object().ok_or_else(|| malformed("must be a JSON object"))?;
    match members.keys().find(|name| !known.contains(&name.as_str())) {
        Some(name) => Err(malformed(format!("unknown element; expected one of {}", known.join(", "))).at(name)),
        None => Ok(members),
    }
}

/// Parses the member `name` or `Not{name}`, exactly one of which must exist.
fn element<T>(
    members: &Map<String, Value>,
    name: &str,
    parse: impl Fn(&Value) -> Result<Vec<T>, PolicyError>,
) -> Result<Element<T>, PolicyError> {
    let negated = format!("Not{name}");
    let (value, used) = match (members.get(name), members.get(&negated)) {
        (Some(value), None) => (value, name),
        (None, Some(value)) => (value, negated.as_str()),
        _ => return Err(malformed(format!("must have exactly one of {name} and {negated}"))),
    };
    Ok(Element { values: parse(value).map_err(|error| error.at(used))?, inverted: used != name })
}

struct Parser<'a> {
    kind: PolicyKind<'a>,
    /// The account that an ARN with an empty account field refers to.
    account: EntityId,
    has_variables: bool,
    meter: CostMeter,
}

impl Parser<'_> {
    fn pattern(&self, text: &str) -> Result<Pattern, PolicyError> {
        // AWS would match the text literally, which is never what the author wanted.
        if text.contains("${") && !self.has_variables {
            return Err(malformed(r#"policy variables require "Version": "2012-10-17""#));
        }
        Pattern::parse(text)
    }

    fn resource(&self, text: &str) -> Result<Pattern, PolicyError> {
        if text != "*" && !(text.starts_with("arn:") && (text.matches(':').count() >= 5 || text.ends_with('*'))) {
            return Err(malformed(format!("{text} is not an ARN; an example is {S3_ARN_PREFIX}bucket/*")));
        }
        if let PolicyKind::Bucket(bucket) = self.kind {
            let named = text.strip_prefix(S3_ARN_PREFIX).and_then(|rest| rest.split('/').next());
            if text != "*"
                && !named.is_some_and(|named| wildcard_match(named, bucket, &mut StepBudget::new(self.meter)))
            {
                return Err(malformed(format!("{text} is not in the bucket {bucket}")));
            }
        }
        match text.strip_prefix("arn:aws:iam:::") {
            Some(rest) => self.pattern(&format!("arn:aws:iam::{}:{rest}", self.account)),
            None => self.pattern(text),
        }
    }

    fn statement(&self, value: &Value) -> Result<Statement, PolicyError> {
        let mut known = vec!["Sid", "Effect", "Action", "NotAction", "Condition"];
        let (has_principals, has_resources) = (self.kind != PolicyKind::Identity, self.kind != PolicyKind::Trust);
        known.extend(["Principal", "NotPrincipal"].into_iter().filter(|_| has_principals));
        known.extend(["Resource", "NotResource"].into_iter().filter(|_| has_resources));
        let members = members(value, &known)?;
        let sid = members.get("Sid").map(|sid| sid.as_str().ok_or_else(|| malformed("must be a string").at("Sid")));
        let allows = match members.get("Effect").and_then(Value::as_str) {
            Some("Allow") => true,
            Some("Deny") => false,
            _ => return Err(malformed("must be Allow or Deny").at("Effect")),
        };
        if allows && members.contains_key("NotPrincipal") {
            return Err(malformed("is supported only with Deny").at("NotPrincipal"));
        }
        let principals = || element(members, "Principal", |value| principals::parse(value, self.account));
        let resources = || element(members, "Resource", |value| strings(value, |text| self.resource(text)));
        let conditions = members.get("Condition").map_or(Ok(Vec::new()), |value| condition::parse(value, self));
        Ok(Statement {
            sid: sid.transpose()?.filter(|sid| !sid.is_empty()).map(Arc::from),
            allows,
            principals: has_principals.then(principals).transpose()?,
            actions: element(members, "Action", |value| strings(value, |text| actions::parse(text, self.kind)))?,
            resources: has_resources.then(resources).transpose()?,
            conditions: conditions.map_err(|error| error.at("Condition"))?,
        })
    }
}

impl Statement {
    fn grant(&self, caller: Caller<'_>) -> Option<Grant> {
        let Some(Element { values, inverted }) = &self.principals else { return Some(Grant::Direct) };
        let grant = values.iter().filter_map(|named| named.grant(caller)).max();
        // Naming an account in `NotPrincipal` exempts only its root, as in AWS.
        if *inverted { (grant < Some(Grant::Direct)).then_some(Grant::Direct) } else { grant }
    }

    fn matches_action(&self, action: &str, steps: &mut StepBudget) -> bool {
        self.actions.values.iter().any(|pattern| wildcard_match(pattern, action, steps)) != self.actions.inverted
    }

    /// Whether the statement covers the request's resource. `None` if that depends on a policy variable with an unknown value.
    fn matches_resource(&self, request: &Request<'_>, steps: &mut StepBudget) -> Option<bool> {
        let Some(Element { values, inverted }) = &self.resources else { return Some(true) };
        // Most patterns start with `S3_ARN_PREFIX`. Strip it from both sides, so that it is not matched byte by byte.
        let in_s3 = request.resource.strip_prefix(S3_ARN_PREFIX);
        for pattern in values {
            let Some(pattern) = pattern.expand(request.context, steps).ok()? else { continue };
            let (pattern, text) =
                pattern.strip_prefix(S3_ARN_PREFIX.as_bytes()).zip(in_s3).unwrap_or((&pattern, request.resource));
            if escaped_match(pattern, text, steps) {
                return Some(!inverted);
            }
        }
        Some(*inverted)
    }

    fn applies(&self, request: &Request<'_>, steps: &mut StepBudget) -> bool {
        let if_unknown = self.allows == request.context.is_provisional();
        self.matches_action(request.action, steps)
            && self.matches_resource(request, steps).unwrap_or(if_unknown)
            && self.conditions.iter().all(|condition| condition.evaluate(request.context, steps).unwrap_or(if_unknown))
    }

    /// Whether the resources may include an ARN that starts with the request's resource.
    fn may_match_below(&self, request: &Request<'_>, steps: &mut StepBudget) -> bool {
        let Some(Element { values, inverted }) = &self.resources else { return true };
        let is_listed = values.iter().any(|pattern| match pattern.expand(request.context, steps) {
            // `NotResource` exempts the requested prefix only if a single pattern covers every ARN with that prefix.
            Ok(Some(pattern)) if *inverted => {
                pattern.ends_with(b"*") && escaped_match(&pattern, request.resource, steps)
            }
            Ok(Some(pattern)) => may_match_below(&pattern, request.resource),
            Ok(None) => false,
            Err(pattern::Unknown) => !inverted,
        });
        is_listed != *inverted
    }

    fn condition_keys(&self) -> impl Iterator<Item = &str> {
        let resources = self.resources.iter().flat_map(|resources| &resources.values);
        resources.flat_map(Pattern::keys).chain(self.conditions.iter().flat_map(Condition::keys))
    }
}

impl Policy {
    /// Parses a policy of `account`. The cost of parsing it, and of each evaluation, is reported to `meter`.
    pub fn parse(
        document: &str,
        kind: PolicyKind<'_>,
        account: EntityId,
        meter: CostMeter,
    ) -> Result<Self, PolicyError> {
        if document.len() > POLICY_BYTES_MAX {
            return Err(malformed(format!("the policy is longer than {POLICY_BYTES_MAX} bytes")));
        }
        // Parsing a byte costs at least as much as two steps of matching.
        meter(2 * document.len());
        let document = document::parse(document).map_err(|error| malformed(format!("invalid JSON: {error}")))?;
        let members = members(&document, &["Version", "Id", "Statement"])?;
        let has_variables = match members.get("Version").map(Value::as_str) {
            Some(Some("2012-10-17")) => true,
            None | Some(Some("2008-10-17")) => false,
            _ => return Err(malformed("must be 2012-10-17").at("Version")),
        };
        if members.get("Id").is_some_and(|id| !id.is_string()) {
            return Err(malformed("must be a string").at("Id"));
        }
        let parser = Parser { kind, account, has_variables, meter };
        let statements = members.get("Statement").ok_or_else(|| malformed("is missing"));
        let statements = statements.and_then(|value| one_or_many(value, |value| parser.statement(value)));
        let statements = statements.map_err(|error| error.at("Statement"))?;
        let mut sids = std::collections::BTreeSet::new();
        let repeated =
            statements.iter().position(|statement| statement.sid.as_ref().is_some_and(|sid| !sids.insert(sid)));
        if let Some(index) = repeated.filter(|_| kind == PolicyKind::Identity) {
            return Err(malformed("must be unique").at(&format!("Statement[{index}].Sid")));
        }
        let reads_object_tags =
            statements.iter().flat_map(Statement::condition_keys).any(condition_keys::is_existing_object_tag);
        Ok(Self { statements, is_trust_policy: kind == PolicyKind::Trust, reads_object_tags, meter })
    }

    /// Checks that the policy may be stored at this state machine version. A node of an earlier release would refuse every request
    /// that depends on a policy which it cannot parse.
    pub fn check_version(&self, machine_version: u8) -> Result<(), PolicyError> {
        if machine_version < RELEASE_0_4_VERSION {
            let mut named = self.statements.iter().flat_map(|statement| &statement.actions.values);
            if let Some(action) = named.find(|action| actions::needs_release_0_4(action)) {
                return Err(malformed(format!("the action {action} is available after `cairn upgrade finalize`")));
            }
        }
        Ok(())
    }

    /// Whether an `Allow` statement matches an action in lower case, whatever its resources and conditions are.
    pub(crate) fn has_allow_for(&self, action: &str) -> bool {
        let mut steps = StepBudget::new(self.meter);
        self.statements.iter().any(|statement| statement.allows && statement.matches_action(action, &mut steps))
    }

    pub fn budget(&self) -> StepBudget {
        StepBudget::new(self.meter)
    }

    /// Evaluates this policy alone. The action must be in lower case.
    pub fn effect(&self, caller: Caller<'_>, request: &Request<'_>, steps: &mut StepBudget) -> Effect {
        let mut allowed: Option<(usize, Grant)> = None;
        let id = |index: usize| StatementId { number: index + 1, sid: self.statements[index].sid.clone() };
        for (index, statement) in self.statements.iter().enumerate() {
            let grant = statement.grant(caller).filter(|_| statement.applies(request, steps));
            match grant {
                _ if steps.is_exhausted() => return Effect::TooComplex,
                Some(_) if !statement.allows => return Effect::Deny(id(index)),
                Some(grant) if allowed.is_none_or(|(_, best)| grant > best) => allowed = Some((index, grant)),
                _ => {}
            }
        }
        allowed.map_or(Effect::NoMatch, |(index, grant)| Effect::Allow(id(index), grant))
    }

    /// The first `Deny` statement that may apply to an ARN that starts with the request's resource. The action must be in lower case.
    /// The result is valid only if `steps` is not exhausted.
    pub(crate) fn find_deny_below(
        &self,
        caller: Caller<'_>,
        request: &Request<'_>,
        steps: &mut StepBudget,
    ) -> Option<StatementId> {
        let index = self.statements.iter().position(|statement| {
            !statement.allows
                && statement.grant(caller).is_some()
                && statement.matches_action(request.action, steps)
                && statement.may_match_below(request, steps)
                && statement.conditions.iter().all(|it| it.evaluate(request.context, steps).unwrap_or(true))
        })?;
        Some(StatementId { number: index + 1, sid: self.statements[index].sid.clone() })
    }

    /// Whether some statement allows `action` to `caller`, ignoring resources and conditions.
    pub fn may_allow(&self, caller: Caller<'_>, action: &str) -> bool {
        let (action, mut steps) = (action.to_ascii_lowercase(), self.budget());
        let mut allowing =
            self.statements.iter().filter(|statement| statement.allows && statement.grant(caller).is_some());
        allowing.any(|statement| statement.matches_action(&action, &mut steps)) && !steps.is_exhausted()
    }

    /// Whether some statement allows access to everyone without a condition that restricts the callers.
    pub fn is_public(&self) -> bool {
        self.statements.iter().any(|statement| {
            statement.allows
                && statement.principals.iter().any(|principals| principals.values.contains(&Named::Everyone))
                && !statement.conditions.iter().any(Condition::restricts_callers)
        })
    }

    pub fn is_trust_policy(&self) -> bool {
        self.is_trust_policy
    }

    /// Whether evaluation needs the tags of the existing object.
    pub fn reads_object_tags(&self) -> bool {
        self.reads_object_tags
    }
}
