//! Issues temporary credentials.
//!
//! A session that is created with temporary credentials inherits their session policies and transitive tags, expires no later
//! than they do, and ends when they are revoked. In AWS, session policies are not inherited, so a restricted session can escape
//! its restrictions by assuming a role again.

use core::ops::RangeInclusive;

use cairn_core::WallTime;
use cairn_iam::condition_keys::KeyValues;
use cairn_iam::entity::{Arn, Stored};
use cairn_iam::policy::{Policy, PolicyKind};
use cairn_iam::session::{Session, SessionPolicy, Subject, TemporaryCredentials};
use cairn_iam::{Denial, Reason, Request, ResourceGrant};
use cairn_state_machine::rows::identity::{Detail, EntityId, EntityKind};

use crate::error::{IdentityError, Result, invalid};
use crate::{Access, names};

pub const SESSION_SECONDS_MIN: u32 = 900;

/// The default duration of a role session, and the lowest maximum that a role may have.
pub const ROLE_SESSION_SECONDS: u32 = 3600;

/// The longest role session, and the default duration for GetSessionToken.
pub const SESSION_SECONDS_MAX: u32 = 12 * 3600;

/// The longest duration for GetSessionToken.
const USER_SESSION_SECONDS_MAX: u32 = 36 * 3600;

const SESSION_POLICY_BYTES_MAX: usize = 4096;
const SESSION_POLICY_ARNS_MAX: usize = 10;

/// How many roles and providers a chain of sessions may pass through.
const ANCESTORS_MAX: usize = 8;

/// The parameters that all ways of getting a session share.
#[derive(Debug, Clone, Default)]
pub struct SessionRequest {
    pub duration_seconds: Option<u32>,
    pub policy: Option<String>,
    pub policy_arns: Vec<String>,
    pub tags: Vec<(String, String)>,
    pub transitive_tag_keys: Vec<String>,
}

#[derive(Debug, Clone, Copy)]
pub struct RoleRequest<'a> {
    pub role_arn: &'a str,
    pub session_name: &'a str,
    pub external_id: Option<&'a str>,
}

/// A user whom an identity provider has authenticated.
#[derive(Debug, Clone)]
pub struct ExternalUser {
    pub provider: Stored,
    /// Identifies the user within the provider.
    pub name: String,
    /// Condition keys for the session's whole life, such as `jwt:sub`.
    pub claims: Vec<(String, String)>,
    /// Further condition keys for the trust policy, such as `ISSUER:aud`.
    pub trust_keys: KeyValues,
}

#[derive(Debug)]
pub struct Issued {
    pub credentials: TemporaryCredentials,
    /// The ARN and the unique id that GetCallerIdentity returns for the new session.
    pub arn: String,
    pub unique_id: String,
}

impl Access<'_> {
    /// Issues credentials with the permissions of the caller's permanent key.
    pub fn get_session_token(&mut self, request: &SessionRequest) -> Result<Issued> {
        if self.principal().session().is_some() || self.principal().key().is_none() {
            return Err(self.deny("sts:GetSessionToken", "*", "GetSessionToken requires a permanent access key"));
        }
        if !request.tags.is_empty() {
            return Err(invalid("GetSessionToken accepts no session tags"));
        }
        let seconds = duration(request, SESSION_SECONDS_MAX, SESSION_SECONDS_MIN..=USER_SESSION_SECONDS_MAX)?;
        let session = self.new_session(Subject::KeyOwner, self.account(), seconds, request)?;
        self.issue(session)
    }

    /// Issues temporary credentials with the caller's permissions, restricted by `policy`. They expire no later than the caller's
    /// own.
    pub fn vend(&mut self, policy: String, redirect: Option<String>) -> Result<Issued> {
        let mut session = match self.principal().session() {
            Some(session) => session.clone(),
            None => self.new_session(Subject::KeyOwner, self.account(), SESSION_SECONDS_MAX, &Default::default())?,
        };
        session.policies.push(SessionPolicy { inline: Some(policy), ..SessionPolicy::default() });
        let expires = session.expires.min(WallTime(self.now().as_millis() + 1000 * u64::from(SESSION_SECONDS_MAX)));
        self.issue(Session { expires, chained: true, redirect, ..session })
    }

    /// Issues credentials for a role whose trust policy accepts the caller.
    pub fn assume_role(&mut self, role: RoleRequest<'_>, request: &SessionRequest) -> Result<Issued> {
        if self.principal().has_restricted_key() {
            return Err(self.deny("sts:AssumeRole", "*", "a restricted key cannot assume a role"));
        }
        names::tags(&request.tags)?;
        self.assume(role, request, None)
    }

    /// Issues credentials for a role whose trust policy accepts a user of an identity provider of the role's account. `request.tags`
    /// must come from the provider.
    pub fn assume_role_as(
        &mut self,
        user: &ExternalUser,
        role: RoleRequest<'_>,
        request: &SessionRequest,
    ) -> Result<Issued> {
        request.tags.iter().try_for_each(|(key, value)| names::tag(key, value))?;
        self.assume(role, request, Some(user))
    }

    /// Issues credentials with the permissions of `grants`, which are groups and managed policies of the provider's account.
    pub fn federate(&mut self, user: &ExternalUser, grants: Vec<EntityId>, request: &SessionRequest) -> Result<Issued> {
        let seconds = duration(request, ROLE_SESSION_SECONDS, SESSION_SECONDS_MIN..=SESSION_SECONDS_MAX)?;
        let subject = Subject::Federated { provider: user.provider.id, name: user.name.clone(), grants };
        let session = self.new_session(subject, user.provider.account, seconds, request)?;
        let external_user = Some(user.name.clone());
        self.issue(Session { claims: user.claims.clone(), origin_key: None, external_user, ..session })
    }

    fn assume(
        &mut self,
        target: RoleRequest<'_>,
        request: &SessionRequest,
        user: Option<&ExternalUser>,
    ) -> Result<Issued> {
        let RoleRequest { role_arn, session_name, external_id } = target;
        names::name("session", session_name, 64)?;
        let arn =
            Arn::parse(role_arn, self.account()).filter(|arn| arn.kind == EntityKind::Role && role_arn.len() <= 2048);
        let arn = arn.ok_or_else(|| invalid("invalid role ARN; an example is arn:aws:iam::000000000000:role/NAME"))?;
        let action = if user.is_some() { "sts:AssumeRoleWithWebIdentity" } else { "sts:AssumeRole" };
        let caller = user.map_or(self.principal().arn(), |user| &user.name).to_owned();
        let disclose = user.is_none() && arn.account == self.principal().account();
        let denied = |action: &str, reason| {
            let (caller, action, resource) = (caller.clone(), action.to_owned(), role_arn.to_owned());
            IdentityError::from(Box::new(Denial { caller, action, resource, reason, disclose, advice: None }))
        };
        let role =
            arn.resolve(self.view())?.filter(|role| user.is_none_or(|user| user.provider.account == role.account));
        let role = role.ok_or_else(|| denied(action, Reason::Rule("the role does not exist")))?;
        let Detail::Role(settings) = &role.detail else { unreachable!("it was looked up as a role") };

        let mut keys = user.map(|user| user.trust_keys.clone()).unwrap_or_default();
        keys.add("sts:RoleSessionName", session_name);
        external_id.into_iter().for_each(|id| keys.add("sts:ExternalId", id));
        request.transitive_tag_keys.iter().for_each(|key| keys.add("sts:TransitiveTagKeys", key));
        keys.add_request_tags(&request.tags);
        keys.add_resource_tags(&role.tags);
        let (context, resource) = (self.context_with(keys), role.arn());
        let trust = Policy::parse(&settings.trust_policy, PolicyKind::Trust, role.account, self.directory.meter)?;
        let inherits_tags = self.principal().session().is_some_and(|parent| !parent.transitive_tag_keys.is_empty());
        for action in
            [action].into_iter().chain((inherits_tags || !request.tags.is_empty()).then_some("sts:TagSession"))
        {
            let request = Request { action, resource: &resource, account: role.account, context: &context };
            let verdict = match user {
                Some(user) => trust.evaluate_federated(&user.provider.arn(), &request),
                None => self
                    .principal()
                    .evaluate(&request, ResourceGrant { policy: Some(&trust), ..ResourceGrant::default() }),
            };
            if !verdict.allowed {
                return Err(denied(action, verdict.reason));
            }
        }

        let seconds = duration(request, ROLE_SESSION_SECONDS, SESSION_SECONDS_MIN..=settings.session_seconds_max)?;
        let subject = Subject::Role { role: role.id, session_name: session_name.to_owned() };
        let mut session = self.new_session(subject, role.account, seconds, request)?;
        if let Some(user) = user {
            (session.claims, session.ancestors, session.origin_key) =
                (user.claims.clone(), vec![user.provider.id], None);
            session.external_user = Some(user.name.clone());
        }
        self.issue(session)
    }

    /// Builds a session in `account`. If the caller has a session, the new one inherits its restrictions and ends no later.
    fn new_session(
        &self,
        subject: Subject,
        account: EntityId,
        seconds: u32,
        request: &SessionRequest,
    ) -> Result<Session> {
        let has_key =
            |tags: &[(String, String)], key: &str| tags.iter().any(|(other, _)| other.eq_ignore_ascii_case(key));
        if !request.transitive_tag_keys.iter().all(|key| has_key(&request.tags, key)) {
            return Err(invalid("a transitive tag key must be the key of a session tag"));
        }
        let expires = WallTime(self.now().as_millis() / 1000 * 1000 + 1000 * u64::from(seconds));
        let mut session = Session {
            issued_at: self.view().index(),
            issued: self.now(),
            expires: self.principal().key().and_then(|key| key.expires).map_or(expires, |limit| limit.min(expires)),
            subject,
            origin_key: self.principal().permanent_key().map(str::to_owned),
            ancestors: Vec::new(),
            policies: self.session_policy(account, request)?.into_iter().collect(),
            tags: request.tags.clone(),
            transitive_tag_keys: request.transitive_tag_keys.clone(),
            claims: Vec::new(),
            chained: false,
            redirect: None,
            external_user: self.principal().session().and_then(|parent| parent.external_user.clone()),
        };
        let Some(parent) = self.principal().session() else { return Ok(session) };
        if parent.transitive_tag_keys.iter().any(|key| has_key(&request.tags, key)) {
            return Err(invalid("a session tag cannot replace a transitive tag of the calling session"));
        }
        let is_transitive = |key: &str| parent.transitive_tag_keys.iter().any(|other| other.eq_ignore_ascii_case(key));
        session.tags.extend(parent.tags.iter().filter(|(key, _)| is_transitive(key)).cloned());
        session.transitive_tag_keys.extend_from_slice(&parent.transitive_tag_keys);
        session
            .policies
            .extend(parent.policies.iter().map(|policy| SessionPolicy { inherited: true, ..policy.clone() }));
        session
            .ancestors
            .extend(parent.ancestors.iter().copied().chain(self.principal().entity().map(|entity| entity.id)));
        if session.ancestors.len() > ANCESTORS_MAX {
            return Err(IdentityError::LimitExceeded(format!("at most {ANCESTORS_MAX} roles can be chained")));
        }
        Ok(Session { expires: session.expires.min(parent.expires), chained: true, ..session })
    }

    fn session_policy(&self, account: EntityId, request: &SessionRequest) -> Result<Option<SessionPolicy>> {
        let too_long = request.policy.as_ref().is_some_and(|policy| policy.len() > SESSION_POLICY_BYTES_MAX);
        if too_long || request.policy_arns.len() > SESSION_POLICY_ARNS_MAX {
            return Err(invalid(format!(
                "a session has at most {SESSION_POLICY_ARNS_MAX} managed policies and an inline policy of {SESSION_POLICY_BYTES_MAX} bytes"
            )));
        }
        let mut policy = SessionPolicy { inline: request.policy.clone(), managed: Vec::new(), inherited: false };
        if let Some(document) = &policy.inline {
            self.parse_policy(document, PolicyKind::Identity)?;
        }
        for text in &request.policy_arns {
            let arn = Arn::parse(text, account)
                .filter(|arn| arn.kind == EntityKind::Policy && arn.account.is_none_or(|it| it == account));
            let found = arn.map(|arn| arn.resolve(self.view())).transpose()?.flatten();
            policy.managed.push(
                found.ok_or_else(|| invalid("a session policy ARN does not name a policy of the role's account"))?.id,
            );
        }
        Ok(Some(policy).filter(|policy| *policy != SessionPolicy::default()))
    }

    fn issue(&self, session: Session) -> Result<Issued> {
        let credentials =
            self.directory.credentials.sessions(self.view())?.issue(&session, &*self.directory.entropy)?;
        let rows = (self.view() as _, self.view().index());
        let principal = cairn_iam::Principal::load(rows, &credentials.access_key, Some(session), self.directory.meter)?;
        Ok(Issued { credentials, arn: principal.arn().to_owned(), unique_id: principal.unique_id().to_owned() })
    }
}

fn duration(request: &SessionRequest, default: u32, allowed: RangeInclusive<u32>) -> Result<u32> {
    let seconds = Some(request.duration_seconds.unwrap_or(default)).filter(|seconds| allowed.contains(seconds));
    seconds.ok_or_else(|| invalid(format!("DurationSeconds must be between {} and {}", allowed.start(), allowed.end())))
}
