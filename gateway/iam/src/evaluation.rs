//! Combines identity policies, session policies, the resource's policy and its ACL, in the order that AWS uses.
//!
//! ```text
//! the cluster's root                                          allowed
//! a Deny statement in any policy                              denied
//! a restricted key's policy without a matching Allow          denied
//! a session policy without a matching Allow                   denied, unless the resource's policy names that very session
//! same account:  an identity policy, or a grant to the caller or to everyone in the resource's policy or ACL
//! other account: an identity policy, and a grant in the resource's policy or ACL
//! ```
//! The root of an account counts as having an identity policy that allows everything. An anonymous caller needs a grant to everyone.

use core::fmt;
use std::sync::Arc;

use cairn_state_machine::rows::identity::EntityId;

use crate::condition_keys::{ConditionContext, ConditionValue, is_session_claim};
use crate::matching::StepBudget;
use crate::policy::{Caller, Effect, Grant, Policy, StatementId};
use crate::principal::{NamedPolicy, Principal, PrincipalKind};

/// One action on one resource.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The name of the action with its service prefix, such as `s3:GetObject`.
    pub action: &'a str,
    /// An ARN, or `*` for an action that has no resource.
    pub resource: &'a str,
    /// The account that owns the resource.
    pub account: EntityId,
    pub context: &'a dyn ConditionContext,
}

impl fmt::Debug for Request<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.action, self.resource)
    }
}

/// The permissions that come from the resource itself: its policy, its owner and its ACL.
#[derive(Debug, Clone, Copy, Default)]
pub struct ResourceGrant<'a> {
    /// A bucket policy or a trust policy.
    pub policy: Option<&'a Policy>,
    /// Disregards the `Allow` statements of `policy`.
    pub only_deny: bool,
    /// Whether the caller's account owns the resource or has a grant in its ACL.
    pub account: bool,
    /// Whether an ACL grants the action to everyone, or to all authenticated callers.
    pub public: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    pub allowed: bool,
    pub reason: Reason,
}

/// What decided a request. It is displayed as a clause that can follow "because".
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    Root,
    AccountRoot,
    Acl,
    /// A statement allows or denies the request.
    Statement {
        policy: Arc<str>,
        statement: StatementId,
        allows: bool,
    },
    NoIdentityPolicy,
    NoSessionPolicy,
    NoKeyPolicy,
    NoResourceGrant,
    NotTrusted,
    /// An evaluation exceeded its step budget.
    TooComplex,
    /// A rule that no policy can override.
    Rule(&'static str),
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Statement { policy, statement, allows } => {
                return write!(f, "{statement} of {policy} {} it", if *allows { "allows" } else { "denies" });
            }
            Self::Root => "the cluster's root may do everything",
            Self::AccountRoot => "the caller is the root of an account that has access",
            Self::Acl => "a public ACL allows it",
            Self::NoIdentityPolicy => "no identity policy allows it",
            Self::NoSessionPolicy => "no session policy allows it",
            Self::NoKeyPolicy => "the access key is restricted, and its policy does not allow it",
            Self::NoResourceGrant => "no policy or ACL of the resource grants it to the caller",
            Self::NotTrusted => "the trust policy of the role does not allow it",
            Self::TooComplex => "the policies are too expensive to evaluate for this request",
            Self::Rule(rule) => rule,
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{caller} is not authorized to perform {action} on {resource} because {reason}")]
pub struct Denial {
    pub caller: String,
    pub action: String,
    pub resource: String,
    pub reason: Reason,
    /// Whether the caller may learn the reason. The policies of another account are not disclosed.
    pub disclose: bool,
    /// How the request can be allowed, in whole sentences.
    pub advice: Option<String>,
}

impl Denial {
    pub fn new(principal: &Principal, request: &Request<'_>, reason: Reason) -> Box<Self> {
        let (caller, action, resource) = (principal.arn().into(), request.action.into(), request.resource.into());
        let disclose = principal.account() == Some(request.account);
        Box::new(Self { caller, action, resource, reason, disclose, advice: None })
    }
}

impl Verdict {
    fn allow(reason: Reason) -> Self {
        Self { allowed: true, reason }
    }

    fn deny(reason: Reason) -> Self {
        Self { allowed: false, reason }
    }

    /// Whether a `Deny` statement applies, or might apply.
    pub fn is_explicit_deny(&self) -> bool {
        matches!(self.reason, Reason::Statement { allows: false, .. } | Reason::TooComplex)
    }
}

/// A context that adds the condition keys of the caller and of the resource's account. They override the request's keys.
struct Context<'a>(&'a Principal, &'a Request<'a>);

impl ConditionContext for Context<'_> {
    fn get(&self, key: &str) -> ConditionValue {
        match key.to_ascii_lowercase().as_str() {
            "aws:resourceaccount" | "s3:resourceaccount" => Some(self.1.account.to_string()).into(),
            // A caller with an account is never a service. The only service, access log delivery, has no account and sets these
            // keys itself.
            "aws:principalisawsservice" | "aws:viaawsservice" if self.0.account().is_some() => {
                Some("false".to_owned()).into()
            }
            lower => self.0.condition_value(lower).unwrap_or_else(|| self.1.context.get(key)),
        }
    }

    fn parsed_bytes(&self) -> usize {
        self.1.context.parsed_bytes()
    }

    fn is_provisional(&self) -> bool {
        self.1.context.is_provisional()
    }
}

/// The context of a session policy that a chained session has inherited from its parent. That policy was written for the parent's
/// name, tags and claims, but the child chooses its own. These values therefore count as unknown, which satisfies `Deny`
/// statements but no `Allow` statement.
struct Inherited<'a>(&'a Principal, &'a dyn ConditionContext);

impl ConditionContext for Inherited<'_> {
    fn get(&self, key: &str) -> ConditionValue {
        self.0.condition_value(&key.to_ascii_lowercase()).map_or_else(|| self.1.get(key), |_| ConditionValue::Unknown)
    }

    fn parsed_bytes(&self) -> usize {
        self.1.parsed_bytes()
    }

    fn is_provisional(&self) -> bool {
        self.1.is_provisional()
    }
}

/// The context for evaluating a resource's policy. If the resource belongs to another account, the caller's claims count as
/// unknown: that account did not choose the caller's identity provider, which can assert anything.
struct OfResource<'a>(&'a Principal, &'a Request<'a>);

impl ConditionContext for OfResource<'_> {
    fn get(&self, key: &str) -> ConditionValue {
        let Self(principal, request) = self;
        let is_foreign_claim = principal.account() != Some(request.account)
            && principal.session().is_some_and(|session| !session.claims.is_empty())
            && is_session_claim(&key.to_ascii_lowercase());
        if is_foreign_claim { ConditionValue::Unknown } else { request.context.get(key) }
    }

    fn parsed_bytes(&self) -> usize {
        self.1.context.parsed_bytes()
    }

    fn is_provisional(&self) -> bool {
        self.1.context.is_provisional()
    }
}

/// Evaluates all `policies`. Returns the first `Deny` as an error; otherwise the first `Allow`, if there is one.
fn any_allows(
    policies: &[NamedPolicy],
    request: &Request<'_>,
    steps: &mut StepBudget,
) -> Result<Option<Reason>, Reason> {
    let mut allowed = None;
    for NamedPolicy { name, policy, .. } in policies {
        let reason = |statement, allows| Reason::Statement { policy: Arc::clone(name), statement, allows };
        match policy.effect(Caller::Holder, request, steps) {
            Effect::Deny(statement) => return Err(reason(statement, false)),
            Effect::TooComplex => return Err(Reason::TooComplex),
            Effect::Allow(statement, _) if allowed.is_none() => allowed = Some(reason(statement, true)),
            Effect::Allow(..) | Effect::NoMatch => {}
        }
    }
    Ok(allowed)
}

impl Principal {
    pub fn evaluate(&self, request: &Request<'_>, grant: ResourceGrant<'_>) -> Verdict {
        // The cluster's root bypasses all policies except trust policies: it may assume only the roles that trust it.
        if self.is_root() && !grant.policy.is_some_and(Policy::is_trust_policy) {
            return Verdict::allow(Reason::Root);
        }
        let (context, action) = (Context(self, request), request.action.to_ascii_lowercase());
        self.decide(&Request { action: &action, context: &context, ..*request }, grant).unwrap_or_else(Verdict::deny)
    }

    /// Authorizes a request for a resource that has no policy and no ACL, such as an IAM entity or the cluster.
    pub fn authorize(&self, request: &Request<'_>) -> Result<(), Box<Denial>> {
        let grant = ResourceGrant { account: self.account() == Some(request.account), ..ResourceGrant::default() };
        self.require(request, grant)
    }

    /// Whether [`Self::authorize`] could allow an action on some resource. This grants nothing: it rejects a caller early, when
    /// finding out the resource is expensive.
    pub fn may_be_allowed(&self, action: &str) -> bool {
        let action = action.to_ascii_lowercase();
        self.kind() == PrincipalKind::Account
            || self.0.iter().flat_map(|it| &it.policies).any(|named| named.policy.has_allow_for(&action))
    }

    /// Like [`Self::evaluate`], but returns a denial as an error.
    pub fn require(&self, request: &Request<'_>, grant: ResourceGrant<'_>) -> Result<(), Box<Denial>> {
        let verdict = self.evaluate(request, grant);
        if verdict.allowed { Ok(()) } else { Err(Denial::new(self, request, verdict.reason)) }
    }

    fn decide(&self, request: &Request<'_>, grant: ResourceGrant<'_>) -> Result<Verdict, Reason> {
        let of_resource = Request { context: &OfResource(self, request), ..*request };
        let by_resource = match grant.policy {
            Some(policy) => policy.grant(Caller::Principal(self), &of_resource)?.filter(|_| !grant.only_deny),
            None => None,
        };
        let level = by_resource.as_ref().map(|(_, level)| *level);
        let direct = match by_resource {
            Some((reason, level)) if level >= Grant::Direct => Some(reason),
            _ => grant.public.then_some(Reason::Acl),
        };
        let Some(it) = &self.0 else { return direct.map(Verdict::allow).ok_or(Reason::NoResourceGrant) };

        let mut steps = StepBudget::new(it.meter);
        let by_identity = any_allows(&it.policies, request, &mut steps)?;
        let by_identity = by_identity.or((it.kind == PrincipalKind::Account).then_some(Reason::AccountRoot));
        let mut within_session = true;
        let inherited = Request { context: &Inherited(self, request.context), ..*request };
        for (policies, source) in it.session_policies.iter().zip(it.session().iter().flat_map(|it| &it.policies)) {
            within_session &=
                any_allows(policies, if source.inherited { &inherited } else { request }, &mut steps)?.is_some();
        }
        let within_key =
            it.key_policy.is_none() || any_allows(it.key_policy.as_slice(), request, &mut steps)?.is_some();
        let same_account = it.account == request.account;
        // An `Allow` in the resource's policy that names this very session overrides the session policies. That does not hold for
        // a chained session, or a restricted session could escape its limits by creating a child with the allowed name.
        let names_session = level == Some(Grant::Session) && it.session().is_some_and(|session| !session.chained);
        let allowed = match (by_identity, direct) {
            _ if level.is_none() && grant.policy.is_some_and(Policy::is_trust_policy) => {
                return Err(Reason::NotTrusted);
            }
            (Some(reason), _) if grant.account || grant.public || level.is_some() => reason,
            (_, Some(reason)) if same_account => reason,
            (Some(_), _) => return Err(Reason::NoResourceGrant),
            (None, _) => return Err(Reason::NoIdentityPolicy),
        };
        if !within_key {
            Err(Reason::NoKeyPolicy)
        } else if within_session || (same_account && names_session) {
            Ok(Verdict::allow(allowed))
        } else {
            Err(Reason::NoSessionPolicy)
        }
    }

    /// Finds a `Deny`, in the principal's policies or the bucket policy, that may apply to an ARN that starts with the request's
    /// resource.
    pub fn find_deny_below(&self, request: &Request<'_>, bucket_policy: Option<&Policy>) -> Option<Reason> {
        let context = Context(self, request);
        let action = request.action.to_ascii_lowercase();
        let find = |name: &str, policy: &Policy, caller, context: &dyn ConditionContext, steps: &mut StepBudget| {
            let found = policy.find_deny_below(caller, &Request { action: &action, context, ..*request }, steps);
            let reason = found.map(|statement| Reason::Statement { policy: name.into(), statement, allows: false });
            if steps.is_exhausted() { Some(Reason::TooComplex) } else { reason }
        };
        let caller = Caller::Principal(self);
        let with_caller = Request { context: &context, ..*request };
        let of_resource = OfResource(self, &with_caller);
        bucket_policy
            .and_then(|policy| find("the bucket policy", policy, caller, &of_resource, &mut policy.budget()))
            .or_else(|| {
                let it = self.0.as_ref()?;
                let mut steps = StepBudget::new(it.meter);
                let mut find_in = |policies: &[NamedPolicy], context: &dyn ConditionContext| {
                    policies
                        .iter()
                        .find_map(|named| find(&named.name, &named.policy, Caller::Holder, context, &mut steps))
                };
                find_in(&it.policies, &context).or_else(|| find_in(it.key_policy.as_slice(), &context)).or_else(|| {
                    it.session_policies.iter().zip(&it.session()?.policies).find_map(|(policies, source)| match source
                        .inherited
                    {
                        true => find_in(policies, &Inherited(self, &context)),
                        false => find_in(policies, &context),
                    })
                })
            })
    }

    /// Whether its identity policies, and the policy of its key, allow `action` on some resource under some condition.
    pub fn may_allow(&self, action: &str) -> bool {
        let Some(it) = &self.0 else { return false };
        let allows = |named: &NamedPolicy| named.policy.may_allow(Caller::Holder, action);
        it.kind == PrincipalKind::Account
            || (it.policies.iter().any(allows) && it.key_policy.as_ref().is_none_or(allows))
    }
}

impl Policy {
    /// Evaluates a resource's policy. Returns the `Allow` statement that applies, if any, or a `Deny` as an error.
    fn grant(&self, caller: Caller<'_>, request: &Request<'_>) -> Result<Option<(Reason, Grant)>, Reason> {
        let name = if self.is_trust_policy() { "the trust policy" } else { "the bucket policy" };
        let reason = |statement, allows| Reason::Statement { policy: name.into(), statement, allows };
        match self.effect(caller, request, &mut self.budget()) {
            Effect::Deny(statement) => Err(reason(statement, false)),
            Effect::TooComplex => Err(Reason::TooComplex),
            Effect::Allow(statement, level) => Ok(Some((reason(statement, true), level))),
            Effect::NoMatch => Ok(None),
        }
    }

    /// Evaluates a bucket policy for a service, such as `logging.s3.amazonaws.com`. An `Allow` statement must name the service.
    pub fn evaluate_service(&self, service: &str, request: &Request<'_>) -> Verdict {
        let (context, action) = (Context(&Principal::ANONYMOUS, request), request.action.to_ascii_lowercase());
        match self.grant(Caller::Service(service), &Request { action: &action, context: &context, ..*request }) {
            Ok(Some((reason, Grant::Direct))) => Verdict::allow(reason),
            Ok(_) => Verdict::deny(Reason::NoResourceGrant),
            Err(reason) => Verdict::deny(reason),
        }
    }

    /// Evaluates a trust policy for a caller whom the identity provider with the ARN `provider` has authenticated.
    pub fn evaluate_federated(&self, provider: &str, request: &Request<'_>) -> Verdict {
        let (context, action) = (Context(&Principal::ANONYMOUS, request), request.action.to_ascii_lowercase());
        match self.grant(Caller::Federated(provider), &Request { action: &action, context: &context, ..*request }) {
            Ok(Some((reason, Grant::Direct))) => Verdict::allow(reason),
            Ok(_) => Verdict::deny(Reason::NotTrusted),
            Err(reason) => Verdict::deny(reason),
        }
    }
}
