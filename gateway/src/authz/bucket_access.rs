//! Everything about a bucket that decides who may do what, in one view of the rows.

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

/// What is known of a bucket.
#[derive(Debug)]
pub struct BucketAccess {
    view: View,
    id: BucketId,
    name: String,
    /// Who owns it.
    pub owner: String,
    acl: Option<Acl>,
    policy: Option<Policy>,
    /// What is kept from the public.
    pub block: PublicAccessBlock,
    /// Who owns what others put; lists count where nothing was said.
    pub ownership: Option<Ownership>,
}

/// An object that somebody asks for.
#[derive(Debug, Clone, Copy)]
pub struct ObjectRef<'a> {
    /// Its key.
    pub key: &'a str,
    /// Its version, if one is named.
    pub version: Option<&'a str>,
    /// Its multipart upload, if one is named.
    pub upload: Option<&'a str>,
}

fn config(view: &View, id: BucketId, kind: ConfigKind) -> Result<Option<BucketConfig>, GatewayError> {
    Ok(BucketConfigRow::get(view, &(id, kind))?.map(|row| row.config))
}

/// The owner of a bucket. What was written here before there were users is the name of a key; such a bucket belongs to the
/// owner of the cluster.
pub fn owner_of(row: &BucketRow, cluster_owner: &str) -> String {
    if is_user_id(&row.owner) { row.owner.clone() } else { cluster_owner.to_owned() }
}

impl BucketAccess {
    /// Reads it.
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
    pub(super) fn object(&self, wanted: ObjectRef<'_>) -> Result<Option<Attributes>, GatewayError> {
        let (Ok(key), Ok(choice)) = (names::key(wanted.key.to_owned()), names::version(wanted.version)) else {
            return Ok(None);
        };
        let row = query::version(&self.view, self.id, &key, choice)?;
        Ok(row.and_then(|row| row.object().map(|(attributes, _)| attributes.clone())))
    }

    /// Who initiated an upload. `None` if there is no such upload.
    fn initiator(&self, wanted: Option<ObjectRef<'_>>) -> Result<Option<String>, GatewayError> {
        let parse =
            |wanted: ObjectRef<'_>| Some((names::key(wanted.key.to_owned()).ok()?, wanted.upload?.parse().ok()?));
        let Some((key, upload)) = wanted.and_then(parse) else { return Ok(None) };
        Ok(query::upload(&self.view, self.id, &key, UploadId(upload))?.map(|row| row.initiator))
    }

    /// Which attributes of the existing object are read to decide a demand.
    pub(super) fn object_inputs(&self, demand: &Requirement) -> ObjectInputs {
        if demand.object && self.policy.as_ref().is_some_and(Policy::reads_object_tags) {
            ObjectInputs::AclAndTags
        } else if matches!(demand.need, RequiredGrant::Object(_)) {
            ObjectInputs::Acl
        } else {
            ObjectInputs::None
        }
    }

    /// Whether a demand is met for a caller who is not root. For an absent object, `true` only permits reporting its absence.
    pub(super) fn allows(
        &self,
        demand: &Requirement,
        wanted: Option<ObjectRef<'_>>,
        facts: &RequestContext<'_>,
    ) -> Result<bool, GatewayError> {
        let identity = facts.identity;
        let about = wanted.filter(|_| demand.object);
        let object = match about.filter(|_| self.object_inputs(demand) != ObjectInputs::None) {
            Some(wanted) => self.object(wanted)?,
            None => None,
        };
        let (attributes, version) = (object.as_ref(), about.and_then(|wanted| wanted.version));
        let action = match version {
            Some(_) => demand.version_action,
            None => demand.action,
        };
        let mine = identity.id() == Some(self.owner.as_str());
        let effect = self.effect(identity, action, about, &facts.for_object(version, attributes));
        if effect == Effect::Deny && !(mine && requirements::is_always_allowed_to_owner(action)) {
            return Ok(false);
        }
        if let (RequiredGrant::Object(_), Some(_), None) = (demand.need, about, attributes) {
            // Whether there is such an object is for whoever may list it to know: policies may narrow what is listed by
            // its prefix, and the longest prefix that shows an object is its key.
            let facts = about.map(|wanted| facts.for_listing(wanted.key));
            let facts = facts.expect("an object that was looked for has a key");
            return self.allows(&requirements::LIST, None, &facts);
        }
        let restricted = self.block.restrict && self.policy.as_ref().is_some_and(Policy::is_public);
        if effect == Effect::Allow && (mine || !restricted) {
            return Ok(true);
        }
        let granted = match demand.need {
            RequiredGrant::Signature => identity.id().is_some(),
            RequiredGrant::Owner => mine,
            // A WRITE grant can add a delete marker, but it cannot destroy a version.
            RequiredGrant::Bucket(_) if action == requirements::DELETE.version_action => mine,
            RequiredGrant::UploadWriter | RequiredGrant::Initiator if mine => true,
            RequiredGrant::UploadWriter | RequiredGrant::Initiator => {
                let initiator = self.initiator(about)?;
                // A writer may learn that an upload does not exist.
                let own = initiator.as_deref().is_none_or(|initiator| initiator == identity.id().unwrap_or(ANONYMOUS));
                let signed_initiator = own && initiator.is_some() && identity.id().is_some();
                (demand.need == RequiredGrant::Initiator && signed_initiator)
                    || (own && self.grants(self.acl.as_ref(), identity, Permission::Write))
            }
            RequiredGrant::Bucket(permission) => mine || self.grants(self.acl.as_ref(), identity, permission),
            RequiredGrant::Object(permission) => {
                let acl = attributes.and_then(|attributes| attributes.acl.as_ref());
                let owner = acl.and_then(|acl| acl.owner.as_deref()).filter(|_| self.acls_enabled());
                match owner {
                    None if mine => true,
                    Some(owner) if identity.id() == Some(owner) => true,
                    _ => self.grants(acl, identity, permission),
                }
            }
        };
        Ok(granted)
    }

    /// The bucket's list.
    pub fn acl(&self) -> Option<&Acl> {
        self.acl.as_ref()
    }

    /// The bucket's policy.
    pub fn policy(&self) -> Option<&Policy> {
        self.policy.as_ref()
    }

    /// Whether a grant is for the owner.
    pub fn is_owner_grant(&self, grant: &Grant) -> bool {
        matches!(&grant.grantee, Grantee::User(id) if *id == self.owner)
    }

    /// Whether lists mean anything here.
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
        about: Option<ObjectRef<'_>>,
        facts: &RequestContext<'_>,
    ) -> Effect {
        let Some(policy) = &self.policy else { return Effect::NoMatch };
        let resource = match about {
            Some(wanted) => format!("{}/{}", self.name, wanted.key),
            None => self.name.clone(),
        };
        policy.effect(identity, action, &resource, facts)
    }

    /// Whether the policy might allow an action to some object: which one, the body of the request says.
    pub fn may_allow(&self, identity: &Identity, action: &str) -> bool {
        self.policy.as_ref().is_some_and(|policy| policy.may_allow(identity, action))
    }
}
