//! The principal: the authenticated caller of a request, with all policies that apply to it, parsed.
//!
//! A principal is a snapshot of the rows at one log index. [`Principal::refresh`] reloads it only if the `changed` index of its
//! access key or account is later than that. [`Principal::guard`] lets the state machine make the same check when it applies a
//! write.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_core::request::{PRINCIPAL_NAME_BYTES_MAX, PrincipalName};
use cairn_core::share::Share;
use cairn_core::{LogIndex, WallTime};
use cairn_state_machine::operation::Guard;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::cluster::CredentialSalt;
use cairn_state_machine::rows::identity::{Detail, EntityId, EntityKind, EntityRow};
use cairn_state_machine::rows::limit::{LimitRow, LimitScope, RateLimit};
use cairn_state_machine::rows::trail::shorten;
use cairn_state_machine::{Row, RowError, RowSource};

use crate::condition_keys::{ConditionValue, is_session_claim};
use crate::entity::{self, Stored};
use crate::matching::CostMeter;
use crate::policy::{Policy, PolicyError, PolicyKind};
use crate::session::{Session, SessionPolicy, Subject};

/// The name of the caller of an unsigned request.
pub const ANONYMOUS: &str = "anonymous";

/// The limit on the estimated memory of one principal's parsed policies, enough for a few hundred ordinary ones. It also bounds
/// the time that loading a principal takes.
const POLICIES_BYTES_MAX: usize = 1 << 20;

/// The caller of a request. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Principal(pub(crate) Option<Arc<Authenticated>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PrincipalKind {
    Anonymous,
    /// The root of an account. It needs no identity policy.
    Account,
    User,
    AssumedRole,
    /// A user of an identity provider who has not assumed a role.
    Federated,
}

#[derive(Debug)]
pub(crate) struct Authenticated {
    pub kind: PrincipalKind,
    pub account: EntityId,
    owner_id: String,
    /// The account, user, role or provider.
    pub entity: Stored,
    pub arn: String,
    /// The ARN of `entity`, which differs from `arn` for a role session.
    pub entity_arn: String,
    unique_id: String,
    pub policies: Vec<NamedPolicy>,
    /// One element for each [`SessionPolicy`].
    pub session_policies: Vec<Vec<NamedPolicy>>,
    /// The policy of a restricted key. It also restricts the sessions that the key creates.
    pub key_policy: Option<NamedPolicy>,
    credential: Credential,
    /// `None` for a simulated principal.
    recorded_name: Option<Arc<PrincipalName>>,
    /// The permanent key that signed the request or created the session.
    key: Option<AccessKeyRow>,
    /// The accounts of the entities that were read. A change of such an entity also raises its account's `changed` index.
    accounts: Vec<EntityId>,
    rate_limits: Vec<(LimitScope, RateLimit)>,
    /// The estimated memory of the entity and the policies.
    bytes: usize,
    loaded_at: LogIndex,
    /// The last log index at which this principal was verified to be unchanged.
    verified_at: AtomicU64,
    pub meter: CostMeter,
}

#[derive(Debug, Clone)]
struct Credential {
    access_key: String,
    session: Option<Arc<Session>>,
    /// For a session, the index of the salt with which its token was decrypted. The token's own `issued_at` cannot serve instead,
    /// because a forger chooses it.
    salt_since: Option<LogIndex>,
}

impl Credential {
    fn has_outdated_salt(&self, rows: &dyn RowSource) -> Result<bool, RowError> {
        Ok(self.session.is_some() && CredentialSalt::read(rows)?.map(|salt| salt.since) > self.salt_since)
    }

    fn permanent_key(&self) -> Option<&String> {
        self.session.as_ref().map_or(Some(&self.access_key), |session| session.origin_key.as_ref())
    }
}

#[derive(Debug)]
pub(crate) struct NamedPolicy {
    /// The name that explains a decision to the user, such as `inline policy backup of user app`.
    pub name: Arc<str>,
    pub policy: Policy,
}

/// Why a credential is not accepted.
#[derive(Debug, thiserror::Error)]
pub enum CredentialError {
    #[error("the access key does not exist")]
    UnknownKey,
    #[error("the access key is disabled")]
    KeyDisabled,
    #[error("the access key has expired")]
    KeyExpired,
    #[error("the session token is missing or invalid")]
    InvalidToken,
    #[error("the session token has expired")]
    TokenExpired,
    #[error("the session has been revoked, or the key, user, role or provider that it came from has been removed")]
    SessionRevoked,
    #[error("the policies of the caller are too large in total; an administrator must detach some")]
    TooManyPolicies,
    /// A stored policy cannot be parsed, because a newer release wrote it.
    #[error("{name} cannot be evaluated: {error}")]
    Policy { name: Arc<str>, error: PolicyError },
    #[error(transparent)]
    Rows(#[from] RowError),
}

struct Loader<'r> {
    rows: &'r dyn RowSource,
    meter: CostMeter,
    policies: Vec<NamedPolicy>,
    managed: Vec<EntityId>,
    bytes: usize,
}

impl<'r> Loader<'r> {
    fn new(rows: &'r dyn RowSource, meter: CostMeter) -> Self {
        Self { rows, meter, policies: Vec::new(), managed: Vec::new(), bytes: 0 }
    }

    fn parse(&mut self, name: String, document: &str, account: EntityId) -> Result<(), CredentialError> {
        // Estimate the memory of the parsed policy. Each list value is a separate allocation, so count the commas.
        let (name, bytes) = (Arc::from(name), 512 + document.len() + 96 * document.matches(',').count());
        self.bytes += bytes;
        if self.bytes > POLICIES_BYTES_MAX {
            return Err(CredentialError::TooManyPolicies);
        }
        match Policy::parse(document, PolicyKind::Identity, account, self.meter) {
            Ok(policy) => self.policies.push(NamedPolicy { name, policy }),
            Err(error) => return Err(CredentialError::Policy { name, error }),
        }
        Ok(())
    }

    /// Adds a managed policy, or all policies of a user, group or role.
    fn add(&mut self, holder: &Stored) -> Result<(), CredentialError> {
        if let Detail::Policy(policy) = &holder.detail {
            self.managed.push(holder.id);
            return self.parse(format!("policy {}", holder.name), policy.document(), holder.account);
        }
        for (name, document) in &holder.inline_policies {
            self.parse(format!("inline policy {name} of {} {}", holder.kind(), holder.name), document, holder.account)?;
        }
        for (id, _) in holder.references() {
            if !self.managed.contains(&id) {
                self.add(&entity::require(self.rows, id)?)?;
            }
        }
        Ok(())
    }

    /// Adds the groups and policies that a session token names. If one of them was deleted, the session counts as revoked,
    /// because continuing without that policy could drop a `Deny`.
    fn add_named(&mut self, ids: &[EntityId]) -> Result<(), CredentialError> {
        ids.iter().try_for_each(|id| self.add(&entity::get(self.rows, *id)?.ok_or(CredentialError::SessionRevoked)?))
    }

    fn session_policy(
        &mut self,
        policy: &SessionPolicy,
        account: EntityId,
    ) -> Result<Vec<NamedPolicy>, CredentialError> {
        if let Some(document) = &policy.inline {
            self.parse("the session policy".to_owned(), document, account)?;
        }
        self.add_named(&policy.managed)?;
        Ok(std::mem::take(&mut self.policies))
    }
}

impl Authenticated {
    fn load(
        rows: &dyn RowSource,
        index: LogIndex,
        credential: Credential,
        meter: CostMeter,
    ) -> Result<Self, CredentialError> {
        if credential.has_outdated_salt(rows)? {
            return Err(CredentialError::SessionRevoked);
        }
        let session = credential.session.as_deref();
        let key = match (credential.permanent_key().map(|id| AccessKeyRow::get(rows, id)).transpose()?, session) {
            (None, _) => None,
            (Some(None), None) => return Err(CredentialError::UnknownKey),
            (Some(Some(key)), None) if key.retired => return Err(CredentialError::UnknownKey),
            (Some(Some(key)), None) if !key.active => return Err(CredentialError::KeyDisabled),
            (Some(Some(key)), None) => Some(key),
            (Some(Some(key)), Some(session)) if key.active && key.generation <= session.issued_at => Some(key),
            (Some(_), Some(_)) => return Err(CredentialError::SessionRevoked),
        };
        let subject = session.map_or(&Subject::KeyOwner, |session| &session.subject);
        let owner = key.as_ref().map(|key| key.owner);
        let id = match subject {
            Subject::KeyOwner => owner.ok_or(CredentialError::InvalidToken)?,
            Subject::Role { role: id, .. } | Subject::Federated { provider: id, .. } => *id,
        };
        let (mut accounts, mut limited) = (Vec::new(), BTreeSet::new());
        let mut read = |id| {
            let stored = entity::get(rows, id)?.ok_or(CredentialError::SessionRevoked)?;
            // Revoking the sessions of an account revokes those of its users and roles.
            for row in [&stored.row, &entity::require(rows, stored.account)?.row] {
                if session.zip(row.sessions_revoked).is_some_and(|(session, (at, _))| session.issued_at < at) {
                    return Err(CredentialError::SessionRevoked);
                }
            }
            if !accounts.contains(&stored.account) {
                accounts.push(stored.account);
            }
            limited.extend([stored.id, stored.account]);
            Ok(stored)
        };
        let entity = read(id)?;
        let mut ancestors = Vec::new();
        for ancestor in session.iter().flat_map(|session| session.ancestors.iter().chain(&owner)) {
            ancestors.push(read(*ancestor)?);
        }
        let recorded_name = Some(Arc::new(recorded_name(&entity, &ancestors, session)));
        let mut loader = Loader::new(rows, meter);
        loader.add(&entity)?;
        let mut principal = Self::of_entity(entity, credential.clone(), index, meter);
        let (account, name) = (principal.account, &principal.entity.name);
        match subject {
            Subject::KeyOwner => {}
            Subject::Role { session_name, .. } => {
                principal.arn = format!("arn:aws:sts::{account}:assumed-role/{name}/{session_name}");
                principal.unique_id = format!("{}:{session_name}", principal.unique_id);
            }
            Subject::Federated { name: user, grants, .. } => {
                loader.add_named(grants)?;
                principal.arn = format!("arn:aws:sts::{account}:federated-user/{name}/{user}");
                principal.entity_arn = principal.arn.clone();
                principal.unique_id = format!("{}:{user}", principal.unique_id);
            }
        }
        let policies = std::mem::take(&mut loader.policies);
        for policy in session.iter().flat_map(|session| &session.policies) {
            principal.session_policies.push(loader.session_policy(policy, account)?);
        }
        if let Some(document) = key.as_ref().and_then(|key| key.policy.as_ref()) {
            loader.parse("the policy of the access key".to_owned(), document, account)?;
            principal.key_policy = loader.policies.pop();
        }
        // The permanent key of an account's root depends on no policy. Leave the account out of its guard, so that a change in
        // the account does not force its writes to be retried.
        accounts.retain(|_| session.is_some() || principal.kind != PrincipalKind::Account);
        if id != EntityId::DEFAULT_ACCOUNT {
            principal.rate_limits = rate_limits(rows, limited)?;
        }
        principal.bytes += loader.bytes;
        Ok(Self { policies, key, accounts, recorded_name, ..principal })
    }

    /// A principal without any policy.
    fn of_entity(entity: Stored, credential: Credential, index: LogIndex, meter: CostMeter) -> Self {
        let kind = match entity.kind() {
            EntityKind::Account => PrincipalKind::Account,
            EntityKind::Role => PrincipalKind::AssumedRole,
            EntityKind::Provider => PrincipalKind::Federated,
            EntityKind::User | EntityKind::Group | EntityKind::Policy => PrincipalKind::User,
        };
        Self {
            kind,
            account: entity.account,
            owner_id: entity.account.to_string(),
            arn: entity.arn(),
            entity_arn: entity.arn(),
            unique_id: entity.unique_id(),
            bytes: entity.encoded_len(),
            entity,
            policies: Vec::new(),
            session_policies: Vec::new(),
            key_policy: None,
            credential,
            recorded_name: None,
            key: None,
            accounts: Vec::new(),
            rate_limits: Vec::new(),
            loaded_at: index,
            verified_at: AtomicU64::new(index.0),
            meter,
        }
    }

    fn is_unchanged(&self, rows: &dyn RowSource) -> Result<bool, RowError> {
        if let Some(id) = self.credential.permanent_key()
            && AccessKeyRow::get(rows, id)?.is_none_or(|key| key.changed > self.loaded_at)
        {
            return Ok(false);
        }
        if self.credential.has_outdated_salt(rows)? {
            return Ok(false);
        }
        for id in &self.accounts {
            if EntityRow::get(rows, id)?.is_none_or(|account| account.changed > self.loaded_at) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub fn session(&self) -> Option<&Session> {
        self.credential.session.as_deref()
    }
}

fn rate_limits(rows: &dyn RowSource, entities: BTreeSet<EntityId>) -> Result<Vec<(LimitScope, RateLimit)>, RowError> {
    let mut limits = Vec::new();
    for id in entities {
        let rate = LimitRow::get(rows, &id)?.map(|row| row.rate).filter(|rate| *rate != RateLimit::default());
        limits.extend(rate.map(|rate| (LimitScope::Entity(id), rate)));
    }
    Ok(limits)
}

/// Names the person or program behind a credential. `entity` has its permissions, and `ancestors` has the identity provider, the
/// roles and the key's owner from which a session derives.
fn recorded_name(entity: &Stored, ancestors: &[Stored], session: Option<&Session>) -> PrincipalName {
    let origin_key = session.and_then(|session| session.origin_key.clone());
    let is_provider = |stored: &&Stored| stored.kind() == EntityKind::Provider;
    let origin = match &origin_key {
        Some(_) => ancestors.last(),
        None => ancestors.iter().find(is_provider),
    };
    let origin = origin.unwrap_or(entity);
    let user = match (origin.kind(), session) {
        (EntityKind::Account, _) => "root".to_owned(),
        (EntityKind::Provider, Some(Session { subject: Subject::Federated { name, .. }, .. }))
        | (EntityKind::Provider, Some(Session { external_user: Some(name), .. })) => {
            format!("sso/{}/{name}", origin.name)
        }
        (EntityKind::Provider, _) => format!("sso/{}", origin.name),
        // These names mean the root of an account, the server itself and an unsigned request.
        _ if ["root", "cairn", ANONYMOUS].iter().any(|name| origin.name.eq_ignore_ascii_case(name)) => {
            format!("user/{}", origin.name)
        }
        _ => origin.name.clone(),
    };
    let role = match session.map(|session| &session.subject) {
        Some(Subject::Role { session_name, .. }) => {
            Some(qualified(entity.account, format!("{}/{session_name}", entity.name)))
        }
        _ => None,
    };
    PrincipalName { user: qualified(origin.account, user), account: origin.account.0, origin_key, role }
}

/// Puts the account before a name, except for the default account.
fn qualified(account: EntityId, name: String) -> String {
    let mut name = if account == EntityId::DEFAULT_ACCOUNT { name } else { format!("{account}/{name}") };
    shorten(&mut name, PRINCIPAL_NAME_BYTES_MAX);
    name
}

impl Principal {
    pub const ANONYMOUS: Self = Self(None);

    /// Loads the principal of an access key, or of the session that was issued with it, from the rows at `index`. The
    /// session must have been decrypted with the salt of those rows. The cost of parsing and evaluating its policies is reported to `meter`. Expiry is checked by [`Self::check_expiry`].
    pub fn load(
        (rows, index): (&dyn RowSource, LogIndex),
        access_key: &str,
        session: Option<Session>,
        meter: CostMeter,
    ) -> Result<Self, CredentialError> {
        let salt_since = if session.is_some() { CredentialSalt::read(rows)?.map(|salt| salt.since) } else { None };
        let credential = Credential { access_key: access_key.to_owned(), session: session.map(Arc::new), salt_since };
        Authenticated::load(rows, index, credential, meter).map(|loaded| Self(Some(Arc::new(loaded))))
    }

    /// A principal with the permissions of an account, user, group or role, for evaluating hypothetical requests. The state
    /// machine rejects any write that carries its guard.
    pub fn simulate(rows: &dyn RowSource, entity: Stored, meter: CostMeter) -> Result<Self, CredentialError> {
        let mut loader = Loader::new(rows, meter);
        loader.add(&entity)?;
        let credential = Credential { access_key: String::new(), session: None, salt_since: None };
        let principal = Authenticated::of_entity(entity, credential, LogIndex(0), meter);
        Ok(Self(Some(Arc::new(Authenticated {
            policies: loader.policies,
            bytes: principal.bytes + loader.bytes,
            ..principal
        }))))
    }

    /// The same caller according to the rows at `index`. Fails if its credential has been revoked in the meantime.
    pub fn refresh(&self, (rows, index): (&dyn RowSource, LogIndex)) -> Result<Self, CredentialError> {
        let Some(old) = &self.0 else { return Ok(Self::ANONYMOUS) };
        if self.is_current_at(index) || (index > old.loaded_at && old.is_unchanged(rows)?) {
            old.verified_at.fetch_max(index.0, Ordering::Relaxed);
            return Ok(self.clone());
        }
        let new = Authenticated::load(rows, index, old.credential.clone(), old.meter)?;
        // The signature was verified with the old secret, so fail if the key's secret or owner has changed. Do not compare the
        // key's `generation`: that also changes when a key is enabled again, which leaves the signature valid. For a session,
        // `load` has already checked the key.
        let keys = old.key.as_ref().zip(new.key.as_ref()).filter(|_| old.session().is_none());
        if keys.is_some_and(|(old, new)| old.encrypted_secret != new.encrypted_secret || old.owner != new.owner) {
            return Err(CredentialError::UnknownKey);
        }
        Ok(Self(Some(Arc::new(new))))
    }

    /// Whether this principal is known to be up to date at `index`, without reading a row.
    pub fn is_current_at(&self, index: LogIndex) -> bool {
        self.0.as_ref().is_none_or(|it| (it.loaded_at.0..=it.verified_at.load(Ordering::Relaxed)).contains(&index.0))
    }

    /// Fails if the session or the access key has expired at `now`. A credential has to be valid only when a request starts.
    pub fn check_expiry(&self, now: WallTime) -> Result<(), CredentialError> {
        if self.session().is_some_and(|session| session.expires <= now) {
            return Err(CredentialError::TokenExpired);
        }
        match self.key().and_then(|key| key.expires) {
            Some(expires) if expires <= now && self.session().is_some() => Err(CredentialError::TokenExpired),
            Some(expires) if expires <= now => Err(CredentialError::KeyExpired),
            _ => Ok(()),
        }
    }

    /// The precondition for a write that was authorized for this principal from the rows at `decided_at`.
    pub fn guard(&self, decided_at: LogIndex) -> Guard {
        let entities = self.0.as_ref().map(|it| it.accounts.clone()).unwrap_or_default();
        Guard { decided_at, access_key: self.permanent_key().map(str::to_owned), bucket: None, object: None, entities }
    }

    pub fn kind(&self) -> PrincipalKind {
        self.0.as_ref().map_or(PrincipalKind::Anonymous, |it| it.kind)
    }

    /// Whether this is the cluster's root, which no policy restricts. A session of that root with a session policy does not
    /// count.
    pub fn is_root(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.entity.id == EntityId::DEFAULT_ACCOUNT && it.session_policies.is_empty())
    }

    /// Whether the principal has all permissions of its entity, because neither its key nor its session has a policy.
    pub fn is_unrestricted(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.session_policies.is_empty() && it.key_policy.is_none())
    }

    /// Whether it uses a restricted key, or a session that such a key has created.
    pub fn has_restricted_key(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.key_policy.is_some())
    }

    /// How the log, the audit trail and the change feed name it. `None` if it is anonymous.
    pub fn recorded_name(&self) -> Option<Arc<PrincipalName>> {
        self.0.as_ref()?.recorded_name.clone()
    }

    pub fn account(&self) -> Option<EntityId> {
        self.0.as_ref().map(|it| it.account)
    }

    /// The share of a node's limited resources that the principal's requests are charged to. All keys and sessions of one user,
    /// role or identity provider use the same share.
    pub fn share(&self) -> Share {
        self.0.as_ref().map_or(Share::ANONYMOUS, |it| Share::new(it.account.0, it.entity.id.0))
    }

    /// The id of its account as text. This is what S3 calls the canonical user id: accounts own buckets and objects.
    pub fn owner_id(&self) -> Option<&str> {
        self.0.as_ref().map(|it| it.owner_id.as_str())
    }

    /// The account, user, role or identity provider whose permissions it has.
    pub fn entity(&self) -> Option<&Stored> {
        self.0.as_ref().map(|it| &it.entity)
    }

    /// Its ARN, or [`ANONYMOUS`].
    pub fn arn(&self) -> &str {
        self.0.as_ref().map_or(ANONYMOUS, |it| &it.arn)
    }

    /// The value of `aws:userid`.
    pub fn unique_id(&self) -> &str {
        self.0.as_ref().map_or(ANONYMOUS, |it| &it.unique_id)
    }

    /// The access key id that signed the request, which may be a temporary one.
    pub fn access_key(&self) -> Option<&str> {
        self.0.as_ref().map(|it| it.credential.access_key.as_str())
    }

    /// The id of the permanent access key that signed the request or created its session.
    pub fn permanent_key(&self) -> Option<&str> {
        self.0.as_ref()?.credential.permanent_key().map(String::as_str)
    }

    /// The row of [`Self::permanent_key`].
    pub fn key(&self) -> Option<&AccessKeyRow> {
        self.0.as_ref()?.key.as_ref()
    }

    pub fn session(&self) -> Option<&Session> {
        self.0.as_ref()?.session()
    }

    /// The rate limits of the principal's entity, of the user and roles from which its session derives, and of their accounts.
    /// The root of the default account has none.
    pub fn rate_limits(&self) -> &[(LimitScope, RateLimit)] {
        self.0.as_ref().map_or(&[], |it| &it.rate_limits)
    }

    pub(crate) fn all_policies(&self) -> impl Iterator<Item = &NamedPolicy> {
        self.0
            .iter()
            .flat_map(|it| it.policies.iter().chain(it.session_policies.iter().flatten()).chain(&it.key_policy))
    }

    /// Whether evaluating its policies needs the tags of the existing object.
    pub fn reads_object_tags(&self) -> bool {
        self.all_policies().any(|named| named.policy.reads_object_tags())
    }

    /// An estimate of the memory that it occupies.
    pub fn weight(&self) -> usize {
        1024 + self.0.as_ref().map_or(0, |it| it.bytes)
    }

    /// The value of a condition key that describes the caller, or `None` for any other key. `key` is in lower case. A request
    /// cannot influence these values.
    pub(crate) fn condition_value(&self, key: &str) -> Option<ConditionValue> {
        let (it, session) = (self.0.as_deref(), self.session());
        let value = match key {
            "aws:username" => it.filter(|it| it.kind == PrincipalKind::User).map(|it| it.entity.name.clone()),
            "aws:userid" => Some(self.unique_id().to_owned()),
            "aws:principalarn" => it.map(|it| it.entity_arn.clone()),
            "aws:principalaccount" => Some(self.owner_id().unwrap_or(ANONYMOUS).to_owned()),
            "aws:principaltype" => {
                Some(["Anonymous", "Account", "User", "AssumedRole", "FederatedUser"][self.kind() as usize].to_owned())
            }
            "aws:tokenissuetime" => session.map(|session| (session.issued.as_millis() / 1000).to_string()),
            "aws:multifactorauthpresent" => session.map(|_| "false".to_owned()),
            _ if is_session_claim(key) => {
                return Some(ConditionValue::find(session.map_or(&[], |session| &session.claims), key));
            }
            _ => {
                let tag = key.strip_prefix("aws:principaltag/")?;
                // A session tag overrides the entity's tag with the same key.
                return Some(match ConditionValue::find(session.map_or(&[], |session| &session.tags), tag) {
                    ConditionValue::Absent => ConditionValue::find(it.map_or(&[], |it| &it.entity.tags), tag),
                    values => values,
                });
            }
        };
        Some(value.into())
    }
}
