//! Evaluates a request against the access configuration of a bucket (owner, policy, ACL, public access block) in one metadata view.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::lock::ShardedRwLock;
use cairn_core::{BucketId, LogIndex};
use cairn_iam::policy::{Caller, Policy, PolicyKind, S3_ARN_PREFIX};
use cairn_iam::{ANONYMOUS, Denial, Principal, PrincipalKind, Reason, Request, ResourceGrant, Verdict, acl};
use cairn_metadata::{View, query};
use cairn_objects::transfer;
use cairn_state_machine::RowError;
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::acl::{Acl, Grant, Grantee, Permission};
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind, Ownership, PublicAccessBlock};
use cairn_state_machine::rows::foreign_id::IdPrefix;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::object::{Attributes, ObjectRow};
use cairn_state_machine::rows::upload::UploadId;

use crate::authz::decision::ObjectInputs;
use crate::authz::request_context::RequestContext;
use crate::http::headers::text;
use crate::http::request_notes::{self, LoggedBucket};
use crate::operations::requirements::{self, RequiredGrant, Requirement};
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
    is_owner_only: bool,
    bytes: usize,
}

/// Caches access configurations by bucket id and the log index of their last change, so an entry never becomes stale.
#[derive(Debug, Default)]
pub struct AccessConfigCache(ShardedRwLock<CachedConfigs>);

#[derive(Debug, Default)]
struct CachedConfigs {
    configs: BTreeMap<(BucketId, Option<LogIndex>), Arc<AccessConfig>>,
    bytes: usize,
}

impl AccessConfigCache {
    /// The bucket's server access logging, if it has any. An unreadable configuration gives `None` instead of an error, so that
    /// root's request to repair it does not fail too.
    pub fn logged(&self, view: &View, id: BucketId, row: &BucketRow) -> Option<Arc<LoggedBucket>> {
        // Enabling logging sets `access_changed`, so a bucket without it has no logging and needs no lookup.
        row.access_changed?;
        self.get(view, id, row).ok()?.logged.clone()
    }

    pub fn get(&self, view: &View, id: BucketId, row: &BucketRow) -> Result<BucketAccess, GatewayError> {
        let key = (id, row.access_changed);
        let cached = self.0.read().configs.get(&key).cloned();
        let config = match cached {
            Some(config) => config,
            None => {
                let (config, mut cached) = (Arc::new(AccessConfig::read(view, id, row)?), self.0.write());
                if cached.bytes > CACHE_BYTES_MAX {
                    *cached = CachedConfigs::default();
                }
                cached.bytes += config.bytes;
                cached.configs.insert(key, Arc::clone(&config));
                config
            }
        };
        Ok(BucketAccess {
            view: view.clone(),
            present: None,
            id,
            versioning: row.versioning,
            id_prefix: row.id_prefix,
            config,
        })
    }
}

/// The access configuration of a bucket, and the view in which its objects are looked up.
#[derive(Debug)]
pub struct BucketAccess {
    view: View,
    /// The current rows, if `view` shows the past.
    present: Option<View>,
    id: BucketId,
    versioning: Versioning,
    id_prefix: Option<IdPrefix>,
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
    /// The id of the multipart upload that the request names, if any.
    pub upload: Option<&'a str>,
}

impl AccessConfig {
    pub fn read(view: &View, id: BucketId, row: &BucketRow) -> Result<Self, GatewayError> {
        let corrupt = |_| RowError::Corrupt { key: row.name.to_string(), reason: "the owner is not an account".into() };
        let account = row.owner.parse().map_err(corrupt)?;
        let (arn, owner, block) =
            (format!("{S3_ARN_PREFIX}{}", row.name), row.owner.clone(), PublicAccessBlock::default());
        let is_owner_only = row.is_owner_only.is_some();
        let mut config = Self {
            arn,
            owner,
            account,
            acl: None,
            policy: None,
            block,
            ownership: None,
            logged: None,
            is_owner_only,
            bytes: 512,
        };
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

    /// Whether the bucket's policy or ACL grants something to anyone, and the public access block does not override it.
    pub fn is_public(&self) -> bool {
        let by_acl =
            self.acls_enabled() && !self.block.ignore_acls && self.acl().is_some_and(|acl| acl::is_public(&acl.grants));
        let by_policy = !self.block.restrict && self.policy().is_some_and(Policy::is_public);
        by_acl || by_policy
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

/// Whether a bucket is public, as GetBucketPolicyStatus reports it.
pub fn is_public(view: &View, id: BucketId, row: &BucketRow) -> Result<bool, GatewayError> {
    // Setting a policy or an ACL sets `access_changed`.
    Ok(row.access_changed.is_some() && AccessConfig::read(view, id, row)?.is_public())
}

/// If a user or a role of `account` lacks the permission to set the ACL `public-read`, the command that grants it.
fn public_acl_advice(denial: &Denial, account: EntityId) -> Option<String> {
    let is_acl_action = matches!(denial.action.as_str(), "s3:PutObjectAcl" | "s3:PutObjectVersionAcl");
    if !is_acl_action || denial.reason != Reason::NoIdentityPolicy {
        return None;
    }
    let (bucket, _) = denial.resource.strip_prefix(S3_ARN_PREFIX)?.split_once('/')?;
    let (kind, name) = match denial.caller.split_once(":user/") {
        Some((_, path)) => ("user", path.rsplit('/').next()?),
        None => ("role", denial.caller.split_once(":assumed-role/")?.1.split_once('/')?.0),
    };
    let account = if account == EntityId::DEFAULT_ACCOUNT { String::new() } else { format!(" --account {account}") };
    Some(format!(
        "An administrator can allow public files with `cairn {kind} grant {name}{account} --bucket {bucket} --access \
         read-write-public`. That also allows reading, writing and deleting every object in the bucket. To limit it to one folder, \
         use --bucket {bucket}/FOLDER."
    ))
}

fn attributes_of(row: &ObjectRow) -> Option<Attributes> {
    row.object().map(|(attributes, _)| attributes.clone())
}

impl BucketAccess {
    /// The access configuration of a deleted bucket, which has no policy and no ACL. The cache is bypassed, because it may still
    /// have the former ones.
    pub(super) fn of_deleted(view: &View, id: BucketId, row: &BucketRow) -> Result<Self, GatewayError> {
        Ok(Self {
            view: view.clone(),
            present: None,
            id,
            versioning: row.versioning,
            id_prefix: row.id_prefix,
            config: Arc::new(AccessConfig::read(view, id, row)?),
        })
    }

    /// Keeps the bucket's current access configuration, but looks up objects in the earlier view `past`.
    pub(super) fn in_past(self, past: View) -> Self {
        Self { view: past, present: Some(self.view), ..self }
    }

    /// The version that a request reaches. `None` also if the key or version id is malformed.
    fn row(&self, view: &View, object_ref: ObjectRef<'_>) -> Result<Option<ObjectRow>, GatewayError> {
        let Ok(key) = names::key(object_ref.key.to_owned()) else { return Ok(None) };
        let Some(choice) = query::resolve_version(view, (self.id, self.id_prefix), &key, object_ref.version)? else {
            return Ok(None);
        };
        Ok(query::version(view, self.id, &key, choice)?)
    }

    /// The attributes of a version. `None` for a delete marker.
    pub(super) fn object(&self, object_ref: ObjectRef<'_>) -> Result<Option<Attributes>, GatewayError> {
        Ok(self.row(&self.view, object_ref)?.as_ref().and_then(attributes_of))
    }

    /// The id of the version that a request reads, if the request does not name it by that id. Policies for that version must
    /// still apply. This happens if an alias reaches a version that is no longer current, or if the null version is named by its
    /// log position.
    pub(super) fn unnamed_version(&self, object_ref: ObjectRef<'_>) -> Result<Option<String>, GatewayError> {
        let row = match (object_ref.version, &self.present) {
            (None, None) => None,
            (Some(_), _) => self.row(&self.view, object_ref)?,
            (None, Some(present)) => {
                let current = self.row(present, object_ref)?.map(|row| row.version);
                self.row(&self.view, object_ref)?.filter(|row| row.object().is_some() && current != Some(row.version))
            }
        };
        let id = row.map(|row| row.id());
        Ok(id.filter(|id| object_ref.version != Some(id.as_str())))
    }

    /// A read of a past version must also be allowed by the version's later attributes, which this returns. If the version still
    /// exists, they are its current ones. If it was removed, they are its last ones, and also a copy without tags and public
    /// grants, because its owner can no longer revoke those. `None` if a policy needs the last tags and they cannot be found.
    fn later_attributes(
        &self,
        object_ref: ObjectRef<'_>,
        inputs: ObjectInputs,
    ) -> Result<Option<Vec<Attributes>>, GatewayError> {
        let Some(present) = self.present.as_ref().filter(|_| inputs != ObjectInputs::None) else {
            return Ok(Some(Vec::new()));
        };
        let Some(past) = self.row(&self.view, object_ref)? else { return Ok(Some(Vec::new())) };
        let key = names::key(object_ref.key.to_owned())?;
        if let Some(today) = query::version(present, self.id, &key, VersionChoice::Exactly(past.version))? {
            return Ok(Some(Vec::from_iter(attributes_of(&today))));
        }
        let last = query::last_row(present, self.id, &key, &past)?;
        let Some(attributes) = attributes_of(last.as_ref().unwrap_or(&past)) else { return Ok(Some(Vec::new())) };
        let mut private = Attributes { tags: None, ..attributes.clone() };
        private.acl.iter_mut().for_each(|acl| acl.grants.retain(|grant| matches!(grant.grantee, Grantee::User(_))));
        Ok((last.is_some() || inputs == ObjectInputs::Acl).then(|| vec![attributes, private]))
    }

    /// Called after a request was allowed as sent. Checks that the caller could also read the same version by its id and with its
    /// later attributes, so that an alias cannot bypass a policy.
    fn require_equivalents(
        &self,
        requirement: &Requirement,
        named: ObjectRef<'_>,
        attributes: Option<&Attributes>,
        request_context: &RequestContext<'_>,
    ) -> Result<(), GatewayError> {
        let deny = |subject, reason| Err(self.denial(requirement, Some(subject), request_context, reason, true));
        let inputs = self.object_inputs(requirement, request_context.principal);
        let Some(later) = self.later_attributes(named, inputs)? else {
            return deny(named, Reason::Rule("a policy tests tags, and the last tags of this version cannot be found"));
        };
        for attributes in &later {
            let verdict = self.evaluate(requirement, Some(named), Some(attributes), request_context)?;
            if !verdict.allowed {
                return deny(named, verdict.reason);
            }
        }
        let Some(version) = self.unnamed_version(named)? else { return Ok(()) };
        let by_id = ObjectRef { version: Some(&version), ..named };
        // Policies of unversioned buckets rarely allow version actions such as `s3:GetObjectVersion`. In such a bucket, refuse
        // only on an explicit `Deny`, unless the request itself names a version.
        let needs_allow = self.versioning != Versioning::Off || named.version.is_some();
        for attributes in later.iter().map(Some).chain([attributes]) {
            let verdict = self.evaluate(requirement, Some(by_id), attributes, request_context)?;
            if verdict.is_explicit_deny() || (needs_allow && !verdict.allowed) {
                return deny(by_id, verdict.reason);
            }
        }
        Ok(())
    }

    /// Fails if a `Deny` statement applies to an action on the bucket.
    pub(super) fn require_no_deny(
        &self,
        requirement: &Requirement,
        request_context: &RequestContext<'_>,
    ) -> Result<(), GatewayError> {
        let verdict = self.evaluate(requirement, None, None, request_context)?;
        if verdict.is_explicit_deny() {
            return Err(self.denial(requirement, None, request_context, verdict.reason, true));
        }
        Ok(())
    }

    /// The account that initiated an upload. `None` if there is no such upload.
    fn initiator(&self, object_ref: Option<ObjectRef<'_>>) -> Result<Option<String>, GatewayError> {
        let parse = |object_ref: ObjectRef<'_>| {
            Some((names::key(object_ref.key.to_owned()).ok()?, UploadId::from_client(object_ref.upload?)?))
        };
        let Some((key, upload)) = object_ref.and_then(parse) else { return Ok(None) };
        Ok(query::upload(&self.view, self.id, &key, upload)?.map(|row| row.initiator))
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

    /// Like [`Self::evaluate`], but returns a denial as an error. On success it returns the object's attributes, if it read them.
    pub(super) fn require(
        &self,
        requirement: &Requirement,
        object_ref: Option<ObjectRef<'_>>,
        request_context: &RequestContext<'_>,
    ) -> Result<Option<Attributes>, GatewayError> {
        let (subject, attributes) =
            (object_ref.filter(|_| requirement.object), self.attributes(requirement, object_ref, request_context)?);
        let verdict = self.evaluate(requirement, subject, attributes.as_ref(), request_context)?;
        if let Some(object_ref) = subject.filter(|_| verdict.allowed) {
            self.require_equivalents(requirement, object_ref, attributes.as_ref(), request_context)?;
        }
        if let (RequiredGrant::Object(_), Some(object_ref), None) = (requirement.grant, subject, &attributes)
            && !verdict.is_explicit_deny()
        {
            // Only a caller who may list the object may learn that it is absent. Policies can restrict listings by prefix, so
            // evaluate a listing whose prefix is the object's key.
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
        let allows_public_acls = self.acls_enabled() && !self.block.block_acls && !self.block.ignore_acls;
        if allows_public_acls && text(request_context.headers, "x-amz-acl") == Some("public-read") {
            denial.advice = public_acl_advice(&denial, self.account);
        }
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

    /// Evaluates a requirement for the bucket, or for the object `subject`. An absent object is treated as owned by the bucket's
    /// owner.
    pub(super) fn evaluate(
        &self,
        requirement: &Requirement,
        subject: Option<ObjectRef<'_>>,
        attributes: Option<&Attributes>,
        request_context: &RequestContext<'_>,
    ) -> Result<Verdict, GatewayError> {
        let (principal, action) = (request_context.principal, requirement.action_for(subject));
        let is_owner = principal.account() == Some(self.account);
        if self.is_owner_only && !principal.is_root() && !(is_owner && principal.kind() == PrincipalKind::Account) {
            let rule =
                "the bucket's access settings have changed at the other site, so it serves only its owner for now";
            return Ok(Verdict { allowed: false, reason: Reason::Rule(rule) });
        }
        let (account, public) = match requirement.grant {
            RequiredGrant::Account | RequiredGrant::Owner => (is_owner, false),
            // A WRITE grant can add a delete marker, but it cannot destroy a version.
            RequiredGrant::Bucket(_) if action == requirements::DELETE.version_action => (is_owner, false),
            RequiredGrant::UploadWriter | RequiredGrant::Initiator => {
                let initiator = if is_owner { None } else { self.initiator(subject)? };
                // Treat a missing upload as the caller's own, so that a caller with write access gets NoSuchUpload instead of
                // AccessDenied.
                let own =
                    initiator.as_deref().is_none_or(|initiator| initiator == principal.owner_id().unwrap_or(ANONYMOUS));
                let signed_initiator = own && initiator.is_some() && principal.account().is_some();
                let (account, public) = self.grants(self.acl(), principal, Permission::Write);
                let as_initiator = requirement.grant == RequiredGrant::Initiator && signed_initiator;
                // Ignore a public grant if the caller is in the bucket's account and must be the initiator. Only the initiating
                // account is recorded, so the grant would open one user's uploads to all other users of that account.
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
        // The root of the owning account may always read and change the bucket policy, so that a policy cannot lock it out.
        let is_exempt =
            is_owner && principal.kind() == PrincipalKind::Account && requirements::is_policy_action(action);
        let policy = self.policy().filter(|_| !is_exempt);
        let only_deny = !is_owner && self.block.restrict && policy.is_some_and(Policy::is_public);
        let context = request_context.for_object(subject.and_then(|object_ref| object_ref.version), attributes);
        let request = Request { action, resource: &self.resource(subject), account: self.account, context: &context };
        let grant = ResourceGrant { policy, only_deny, account, public };
        let verdict = principal.evaluate(&request, grant);
        for name in context.copy_sources.iter().skip(1).filter(|_| verdict.allowed) {
            let context = &RequestContext { copy_sources: vec![name.clone()], ..context.clone() };
            let verdict = principal.evaluate(&Request { context, ..request }, grant);
            if verdict.is_explicit_deny() {
                return Ok(verdict);
            }
        }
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
