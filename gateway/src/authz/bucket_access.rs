//! Evaluates a request against the access configuration of a bucket (owner, policy, ACL, public access block) in one metadata view.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use cairn_core::{BucketId, LogIndex};
use cairn_iam::policy::{Caller, Policy, PolicyKind, S3_ARN_PREFIX};
use cairn_iam::{ANONYMOUS, Denial, Principal, PrincipalKind, Reason, Request, ResourceGrant, Verdict, acl};
use cairn_metadata::{View, query};
use cairn_objects::transfer;
use cairn_state_machine::RowError;
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::acl::{Acl, Grant, Grantee, Permission};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind, Ownership, PublicAccessBlock};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::object::Attributes;
use cairn_state_machine::rows::upload::UploadId;

use crate::authz::decision::ObjectInputs;
use crate::authz::request_context::RequestContext;
use crate::authz::requirements::{self, RequiredGrant, Requirement};
use crate::http::request_notes::{self, LoggedBucket};
use crate::protocol::error::GatewayError;
use crate::protocol::names;

/// The estimated memory of an [`AccessConfigCache`]. It is cleared when full.
const CACHE_BYTES_MAX: usize = 16 << 20;

/// The access configuration of a bucket, with its policy parsed.
#[derive(Debug)]
pub struct AccessConfig {
    arn: String,
    pub owner: String,
    pub account: EntityId,
    acl: Option<Acl>,
    policy: Option<Policy>,
    pub block: PublicAccessBlock,
    /// The Object Ownership setting. ACLs are enabled if there is none.
    pub ownership: Option<Ownership>,
    logged: Option<Arc<LoggedBucket>>,
    bytes: usize,
}

/// Access configurations by bucket and by the index of their last change, which together determine them.
#[derive(Debug, Default)]
pub struct AccessConfigCache(Mutex<CachedConfigs>);

#[derive(Debug, Default)]
struct CachedConfigs {
    configs: BTreeMap<(BucketId, Option<LogIndex>), Arc<AccessConfig>>,
    bytes: usize,
}

impl AccessConfigCache {
    /// The bucket's server access logging, if it has any. An unreadable configuration logs nothing, so that root can still repair it.
    pub fn logged(&self, view: &View, id: BucketId, row: &BucketRow) -> Option<Arc<LoggedBucket>> {
        // Enabling logging sets this index, so most buckets need no lookup.
        row.access_changed?;
        self.get(view, id, row).ok()?.logged.clone()
    }

    pub fn get(&self, view: &View, id: BucketId, row: &BucketRow) -> Result<BucketAccess, GatewayError> {
        let (key, lock) = ((id, row.access_changed), || self.0.lock().unwrap_or_else(PoisonError::into_inner));
        let cached = lock().configs.get(&key).cloned();
        let config = match cached {
            Some(config) => config,
            None => {
                let (config, mut cached) = (Arc::new(AccessConfig::read(view, id, row)?), lock());
                if cached.bytes > CACHE_BYTES_MAX {
                    *cached = CachedConfigs::default();
                }
                cached.bytes += config.bytes;
                cached.configs.insert(key, Arc::clone(&config));
                config
            }
        };
        Ok(BucketAccess { view: view.clone(), present: None, id, config })
    }
}

/// The access configuration of a bucket, and the view in which its objects are looked up.
#[derive(Debug)]
pub struct BucketAccess {
    view: View,
    /// Today's rows, if `view` shows the past.
    present: Option<View>,
    id: BucketId,
    config: Arc<AccessConfig>,
}

impl core::ops::Deref for BucketAccess {
    type Target = AccessConfig;

    fn deref(&self) -> &AccessConfig {
        &self.config
    }
}

#[derive(Debug, Clone, Copy)]
pub struct ObjectRef<'a> {
    pub key: &'a str,
    pub version: Option<&'a str>,
    /// Its multipart upload, if one is named.
    pub upload: Option<&'a str>,
}

impl AccessConfig {
    pub fn read(view: &View, id: BucketId, row: &BucketRow) -> Result<Self, GatewayError> {
        let corrupt = |_| RowError::Corrupt { key: row.name.to_string(), reason: "the owner is not an account".into() };
        let account = row.owner.parse().map_err(corrupt)?;
        let (arn, owner, block) =
            (format!("{S3_ARN_PREFIX}{}", row.name), row.owner.clone(), PublicAccessBlock::default());
        let mut config =
            Self { arn, owner, account, acl: None, policy: None, block, ownership: None, logged: None, bytes: 512 };
        for kind in ConfigKind::ACCESS {
            match BucketConfigRow::get(view, &(id, kind))?.map(|row| row.config) {
                Some(BucketConfig::Acl(acl)) => {
                    config.bytes += 4 * acl.weight();
                    config.acl = Some(acl);
                }
                Some(BucketConfig::Policy(document)) => {
                    config.bytes += 4 * document.len();
                    let kind = PolicyKind::Bucket(row.name.as_str());
                    config.policy = Some(Policy::parse(&document, kind, account, transfer::charge)?);
                }
                Some(BucketConfig::PublicAccess(block)) => config.block = block,
                Some(BucketConfig::Ownership(ownership)) => config.ownership = Some(ownership),
                Some(BucketConfig::Logging(logging)) => {
                    config.bytes += 4 * logging.weight();
                    let name = row.name.clone();
                    config.logged = Some(Arc::new(LoggedBucket { id, name, account, config: logging }));
                }
                _ => {}
            }
        }
        Ok(config)
    }

    pub fn acl(&self) -> Option<&Acl> {
        self.acl.as_ref()
    }

    pub fn policy(&self) -> Option<&Policy> {
        self.policy.as_ref()
    }

    pub fn is_owner_grant(&self, grant: &Grant) -> bool {
        matches!(&grant.grantee, Grantee::User(id) if *id == self.owner)
    }

    /// Whether ACLs take effect in this bucket.
    pub fn acls_enabled(&self) -> bool {
        self.ownership != Some(Ownership::OwnerEnforced)
    }

    /// Whether `acl` grants a permission to the caller's account, and whether it grants it publicly.
    fn grants(&self, acl: Option<&Acl>, principal: &Principal, permission: Permission) -> (bool, bool) {
        let Some(acl) = acl.filter(|_| self.acls_enabled()) else { return (false, false) };
        let account = principal.owner_id();
        (
            account.is_some_and(|account| acl::permits_account(acl, account, permission)),
            !self.block.ignore_acls && acl::permits_public(acl, account.is_some(), permission),
        )
    }

    /// Whether the caller might be allowed to delete some object. Used when the keys are not in the request's path.
    pub fn may_allow_delete(&self, principal: &Principal) -> bool {
        let may_allow = |action: &str| {
            self.policy.as_ref().is_some_and(|policy| policy.may_allow(Caller::Principal(principal), action))
                || (principal.may_allow(action)
                    && (principal.kind() != PrincipalKind::Account || principal.account() == Some(self.account)))
        };
        self.grants(self.acl(), principal, Permission::Write) != (false, false)
            || may_allow(requirements::DELETE.action)
            || may_allow(requirements::DELETE.version_action)
    }
}

impl BucketAccess {
    /// A deleted bucket has no policy and no ACL. The cache may still have its former ones.
    pub(super) fn of_deleted(view: &View, id: BucketId, row: &BucketRow) -> Result<Self, GatewayError> {
        Ok(Self { view: view.clone(), present: None, id, config: Arc::new(AccessConfig::read(view, id, row)?) })
    }

    /// Today's configuration, with the objects of an earlier view.
    pub(super) fn in_past(self, past: View) -> Self {
        Self { view: past, present: Some(self.view), ..self }
    }

    /// What a version of the past must be allowed with too, so that a tag or a grant that was taken back allows nothing: today's
    /// attributes if it still exists, and otherwise no tags and no public grants. `None` unless the view shows the past.
    fn attributes_today(&self, object_ref: ObjectRef<'_>) -> Result<Option<Attributes>, GatewayError> {
        let Some(present) = &self.present else { return Ok(None) };
        let (key, choice) = (names::key(object_ref.key.to_owned())?, names::version(object_ref.version)?);
        let Some(past) = query::version(&self.view, self.id, &key, choice)? else { return Ok(None) };
        let today = query::version(present, self.id, &key, VersionChoice::Exactly(past.version))?;
        let mut attributes = today.as_ref().unwrap_or(&past).object().map(|(attributes, _)| attributes.clone());
        if let Some(Attributes { tags, acl, .. }) = attributes.as_mut().filter(|_| today.is_none()) {
            *tags = None;
            acl.iter_mut().for_each(|acl| acl.grants.retain(|grant| matches!(grant.grantee, Grantee::User(_))));
        }
        Ok(attributes)
    }

    /// The attributes of a version. `None` for a delete marker, and if the key or version id is malformed.
    pub(super) fn object(&self, object_ref: ObjectRef<'_>) -> Result<Option<Attributes>, GatewayError> {
        let (Ok(key), Ok(choice)) = (names::key(object_ref.key.to_owned()), names::version(object_ref.version)) else {
            return Ok(None);
        };
        let row = query::version(&self.view, self.id, &key, choice)?;
        Ok(row.and_then(|row| row.object().map(|(attributes, _)| attributes.clone())))
    }

    /// The account that initiated an upload. `None` if there is no such upload.
    fn initiator(&self, object_ref: Option<ObjectRef<'_>>) -> Result<Option<String>, GatewayError> {
        let parse = |object_ref: ObjectRef<'_>| {
            Some((names::key(object_ref.key.to_owned()).ok()?, object_ref.upload?.parse().ok()?))
        };
        let Some((key, upload)) = object_ref.and_then(parse) else { return Ok(None) };
        Ok(query::upload(&self.view, self.id, &key, UploadId(upload))?.map(|row| row.initiator))
    }

    /// Which attributes of the existing object are read to evaluate a requirement.
    pub(super) fn object_inputs(&self, requirement: &Requirement, principal: &Principal) -> ObjectInputs {
        if requirement.object && (self.policy().is_some_and(Policy::reads_object_tags) || principal.reads_object_tags())
        {
            ObjectInputs::AclAndTags
        } else if matches!(requirement.grant, RequiredGrant::Object(_)) {
            ObjectInputs::Acl
        } else {
            ObjectInputs::None
        }
    }

    /// Like [`Self::evaluate`], but returns a denial as an error, and otherwise the attributes that it read.
    pub(super) fn require(
        &self,
        requirement: &Requirement,
        object_ref: Option<ObjectRef<'_>>,
        request_context: &RequestContext<'_>,
    ) -> Result<Option<Attributes>, GatewayError> {
        let (subject, attributes) =
            (object_ref.filter(|_| requirement.object), self.attributes(requirement, object_ref, request_context)?);
        let mut verdict = self.evaluate(requirement, subject, attributes.as_ref(), request_context)?;
        if let Some(object_ref) = subject.filter(|_| verdict.allowed && attributes.is_some())
            && let Some(today) = self.attributes_today(object_ref)?
        {
            verdict = self.evaluate(requirement, subject, Some(&today), request_context)?;
        }
        if let (RequiredGrant::Object(_), Some(object_ref), None) = (requirement.grant, subject, &attributes)
            && !verdict.is_explicit_deny()
        {
            // Only callers who may list the object may learn that it is absent. Policies can restrict listings by
            // prefix, and the longest prefix that matches an object is its key.
            let listing =
                self.evaluate(&requirements::LIST, None, None, &request_context.for_listing(object_ref.key))?;
            if listing.allowed {
                return Ok(None);
            }
            if verdict.allowed {
                let rule =
                    Reason::Rule("the object does not exist, and only a caller with s3:ListBucket may learn that");
                return Err(self.denial(requirement, subject, request_context, rule, false));
            }
        }
        if verdict.allowed {
            Ok(attributes)
        } else {
            Err(self.denial(requirement, subject, request_context, verdict.reason, true))
        }
    }

    fn denial(
        &self,
        requirement: &Requirement,
        subject: Option<ObjectRef<'_>>,
        request_context: &RequestContext<'_>,
        reason: Reason,
        disclose: bool,
    ) -> GatewayError {
        let (action, resource) = (requirement.action_for(subject), &self.resource(subject));
        let request = Request { action, resource, account: self.account, context: request_context };
        let mut denial = Denial::new(request_context.principal, &request, reason);
        denial.disclose &= disclose;
        denial.into()
    }

    /// The attributes of the existing object, if the evaluation needs them.
    pub(super) fn attributes(
        &self,
        requirement: &Requirement,
        object_ref: Option<ObjectRef<'_>>,
        request_context: &RequestContext<'_>,
    ) -> Result<Option<Attributes>, GatewayError> {
        let needed =
            requirement.object && self.object_inputs(requirement, request_context.principal) != ObjectInputs::None;
        let Some(object_ref) = object_ref.filter(|_| needed) else { return Ok(None) };
        Ok(self.object(object_ref)?.or_else(|| request_context.remote.cloned()))
    }

    fn resource(&self, subject: Option<ObjectRef<'_>>) -> String {
        subject.map_or_else(|| self.arn.clone(), |object_ref| [&self.arn, "/", object_ref.key].concat())
    }

    /// Evaluates a requirement for the bucket, or for the object `subject`. An absent object counts as one of the bucket's owner.
    pub(super) fn evaluate(
        &self,
        requirement: &Requirement,
        subject: Option<ObjectRef<'_>>,
        attributes: Option<&Attributes>,
        request_context: &RequestContext<'_>,
    ) -> Result<Verdict, GatewayError> {
        let (principal, action) = (request_context.principal, requirement.action_for(subject));
        let is_owner = principal.account() == Some(self.account);
        let (account, public) = match requirement.grant {
            RequiredGrant::Account | RequiredGrant::Owner => (is_owner, false),
            // A WRITE grant can add a delete marker, but it cannot destroy a version.
            RequiredGrant::Bucket(_) if action == requirements::DELETE.version_action => (is_owner, false),
            RequiredGrant::UploadWriter | RequiredGrant::Initiator => {
                let initiator = if is_owner { None } else { self.initiator(subject)? };
                // A writer may learn that an upload does not exist.
                let own =
                    initiator.as_deref().is_none_or(|initiator| initiator == principal.owner_id().unwrap_or(ANONYMOUS));
                let signed_initiator = own && initiator.is_some() && principal.account().is_some();
                let (account, public) = self.grants(self.acl(), principal, Permission::Write);
                let as_initiator = requirement.grant == RequiredGrant::Initiator && signed_initiator;
                // A public grant must not open the uploads of one user to the other users of the bucket's account.
                (
                    is_owner || as_initiator || (own && account),
                    own && public && !(is_owner && requirement.grant == RequiredGrant::Initiator),
                )
            }
            RequiredGrant::Bucket(permission) => {
                let (account, public) = self.grants(self.acl(), principal, permission);
                (is_owner || account, public)
            }
            RequiredGrant::Object(permission) => {
                let acl = attributes.and_then(|attributes| attributes.acl.as_ref());
                let owner = acl.and_then(|acl| acl.owner.as_deref()).filter(|_| self.acls_enabled());
                let (account, public) = self.grants(acl, principal, permission);
                (account || owner.map_or(is_owner, |owner| principal.owner_id() == Some(owner)), public)
            }
        };
        // No bucket policy can lock out the root of the owning account.
        let is_exempt =
            is_owner && principal.kind() == PrincipalKind::Account && requirements::is_always_allowed_to_owner(action);
        let policy = self.policy().filter(|_| !is_exempt);
        let only_deny = !is_owner && self.block.restrict && policy.is_some_and(Policy::is_public);
        let context = request_context.for_object(subject.and_then(|object_ref| object_ref.version), attributes);
        let request = Request { action, resource: &self.resource(subject), account: self.account, context: &context };
        let grant = ResourceGrant { policy, only_deny, account, public };
        let verdict = principal.evaluate(&request, grant);
        if self.logged.is_some()
            && verdict.allowed
            && (public || (account && !is_owner))
            && !principal
                .evaluate(&request, ResourceGrant { account: account && is_owner, public: false, ..grant })
                .allowed
        {
            request_notes::acl_required();
        }
        Ok(verdict)
    }
}
