//! Evaluates the access configuration of a bucket (owner, policy, ACL, public access block) in one metadata view.

use cairn_core::BucketId;
use cairn_iam::policy::{Effect, Policy};
use cairn_iam::{ANONYMOUS, Identity, acl, is_user_id};
use cairn_metadata::{View, query};
use cairn_objects::transfer;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::acl::{Acl, Grant, Grantee, Permission};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind, Ownership, PublicAccessBlock};
use cairn_state_machine::rows::object::Attributes;
use cairn_state_machine::rows::upload::UploadId;

use crate::authz::decision::ObjectInputs;
use crate::authz::request_context::RequestContext;
use crate::authz::requirements::{self, RequiredGrant, Requirement};
use crate::protocol::error::GatewayError;
use crate::protocol::names;

#[derive(Debug)]
pub struct BucketAccess {
    view: View,
    id: BucketId,
    name: String,
    pub owner: String,
    acl: Option<Acl>,
    policy: Option<Policy>,
    pub block: PublicAccessBlock,
    /// The Object Ownership setting. ACLs are enabled if there is none.
    pub ownership: Option<Ownership>,
}

#[derive(Debug, Clone, Copy)]
pub struct ObjectRef<'a> {
    pub key: &'a str,
    pub version: Option<&'a str>,
    /// Its multipart upload, if one is named.
    pub upload: Option<&'a str>,
}

fn config(view: &View, id: BucketId, kind: ConfigKind) -> Result<Option<BucketConfig>, GatewayError> {
    Ok(BucketConfigRow::get(view, &(id, kind))?.map(|row| row.config))
}

/// The owner of a bucket. A bucket created before users existed records an access key instead, and belongs to root.
pub fn owner_of(row: &BucketRow, cluster_owner: &str) -> String {
    if is_user_id(&row.owner) { row.owner.clone() } else { cluster_owner.to_owned() }
}

impl BucketAccess {
    pub fn read(view: View, id: BucketId, row: &BucketRow, cluster_owner: &str) -> Result<Self, GatewayError> {
        let acl = match config(&view, id, ConfigKind::Acl)? {
            Some(BucketConfig::Acl(acl)) => Some(acl),
            _ => None,
        };
        let policy = match config(&view, id, ConfigKind::Policy)? {
            Some(BucketConfig::Policy(document)) => {
                Some(Policy::parse(&document, row.name.as_str(), transfer::charge)?)
            }
            _ => None,
        };
        let block = match config(&view, id, ConfigKind::PublicAccess)? {
            Some(BucketConfig::PublicAccess(block)) => block,
            _ => PublicAccessBlock::default(),
        };
        let ownership = match config(&view, id, ConfigKind::Ownership)? {
            Some(BucketConfig::Ownership(ownership)) => Some(ownership),
            _ => None,
        };
        let (name, owner) = (row.name.as_str().to_owned(), owner_of(row, cluster_owner));
        Ok(Self { view, id, name, owner, acl, policy, block, ownership })
    }

    /// The attributes of a version. `None` for a delete marker, and if the key or version id is malformed.
    pub(super) fn object(&self, object_ref: ObjectRef<'_>) -> Result<Option<Attributes>, GatewayError> {
        let (Ok(key), Ok(choice)) = (names::key(object_ref.key.to_owned()), names::version(object_ref.version)) else {
            return Ok(None);
        };
        let row = query::version(&self.view, self.id, &key, choice)?;
        Ok(row.and_then(|row| row.object().map(|(attributes, _)| attributes.clone())))
    }

    /// Who initiated an upload. `None` if there is no such upload.
    fn initiator(&self, object_ref: Option<ObjectRef<'_>>) -> Result<Option<String>, GatewayError> {
        let parse = |object_ref: ObjectRef<'_>| {
            Some((names::key(object_ref.key.to_owned()).ok()?, object_ref.upload?.parse().ok()?))
        };
        let Some((key, upload)) = object_ref.and_then(parse) else { return Ok(None) };
        Ok(query::upload(&self.view, self.id, &key, UploadId(upload))?.map(|row| row.initiator))
    }

    /// Which attributes of the existing object are read to evaluate a requirement.
    pub(super) fn object_inputs(&self, requirement: &Requirement) -> ObjectInputs {
        if requirement.object && self.policy.as_ref().is_some_and(Policy::reads_object_tags) {
            ObjectInputs::AclAndTags
        } else if matches!(requirement.grant, RequiredGrant::Object(_)) {
            ObjectInputs::Acl
        } else {
            ObjectInputs::None
        }
    }

    /// Whether a caller other than root meets a requirement. For an absent object, `true` only permits reporting its
    /// absence.
    pub(super) fn allows(
        &self,
        requirement: &Requirement,
        object_ref: Option<ObjectRef<'_>>,
        request_context: &RequestContext<'_>,
    ) -> Result<bool, GatewayError> {
        let identity = request_context.identity;
        let subject = object_ref.filter(|_| requirement.object);
        let object = match subject.filter(|_| self.object_inputs(requirement) != ObjectInputs::None) {
            Some(object_ref) => self.object(object_ref)?,
            None => None,
        };
        let (attributes, version) = (object.as_ref(), subject.and_then(|object_ref| object_ref.version));
        let action = match version {
            Some(_) => requirement.version_action,
            None => requirement.action,
        };
        let is_owner = identity.id() == Some(self.owner.as_str());
        let effect = self.effect(identity, action, subject, &request_context.for_object(version, attributes));
        if effect == Effect::Deny && !(is_owner && requirements::is_always_allowed_to_owner(action)) {
            return Ok(false);
        }
        if let (RequiredGrant::Object(_), Some(_), None) = (requirement.grant, subject, attributes) {
            // Only callers who may list the object may learn that it is absent. Policies can restrict listings by
            // prefix, and the longest prefix that matches an object is its key.
            let request_context = subject.map(|object_ref| request_context.for_listing(object_ref.key));
            let request_context = request_context.expect("an object that was looked up has a key");
            return self.allows(&requirements::LIST, None, &request_context);
        }
        let restricted = self.block.restrict && self.policy.as_ref().is_some_and(Policy::is_public);
        if effect == Effect::Allow && (is_owner || !restricted) {
            return Ok(true);
        }
        let granted = match requirement.grant {
            RequiredGrant::Signature => identity.id().is_some(),
            RequiredGrant::Owner => is_owner,
            // A WRITE grant can add a delete marker, but it cannot destroy a version.
            RequiredGrant::Bucket(_) if action == requirements::DELETE.version_action => is_owner,
            RequiredGrant::UploadWriter | RequiredGrant::Initiator if is_owner => true,
            RequiredGrant::UploadWriter | RequiredGrant::Initiator => {
                let initiator = self.initiator(subject)?;
                // A writer may learn that an upload does not exist.
                let own = initiator.as_deref().is_none_or(|initiator| initiator == identity.id().unwrap_or(ANONYMOUS));
                let signed_initiator = own && initiator.is_some() && identity.id().is_some();
                (requirement.grant == RequiredGrant::Initiator && signed_initiator)
                    || (own && self.grants(self.acl.as_ref(), identity, Permission::Write))
            }
            RequiredGrant::Bucket(permission) => is_owner || self.grants(self.acl.as_ref(), identity, permission),
            RequiredGrant::Object(permission) => {
                let acl = attributes.and_then(|attributes| attributes.acl.as_ref());
                let owner = acl.and_then(|acl| acl.owner.as_deref()).filter(|_| self.acls_enabled());
                match owner {
                    None if is_owner => true,
                    Some(owner) if identity.id() == Some(owner) => true,
                    _ => self.grants(acl, identity, permission),
                }
            }
        };
        Ok(granted)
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

    fn grants(&self, acl: Option<&Acl>, identity: &Identity, permission: Permission) -> bool {
        self.acls_enabled() && acl.is_some_and(|acl| acl::permits(acl, identity, permission, self.block.ignore_acls))
    }

    fn effect(
        &self,
        identity: &Identity,
        action: &str,
        subject: Option<ObjectRef<'_>>,
        request_context: &RequestContext<'_>,
    ) -> Effect {
        let Some(policy) = &self.policy else { return Effect::NoMatch };
        let resource = match subject {
            Some(object_ref) => format!("{}/{}", self.name, object_ref.key),
            None => self.name.clone(),
        };
        policy.effect(identity, action, &resource, request_context)
    }

    /// Whether the policy might allow an action on some object. Used when the keys are in the request body.
    pub fn may_allow(&self, identity: &Identity, action: &str) -> bool {
        self.policy.as_ref().is_some_and(|policy| policy.may_allow(identity, action))
    }
}
