//! The ACL operations, and the initial ACLs of new buckets and objects. [`cairn_iam::acl`] evaluates ACLs.

use cairn_iam::acl::{self, CannedAcl};
use cairn_iam::entity;
use cairn_metadata::View;
use cairn_state_machine::Outcome;
use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::acl::{Acl, Grant, Grantee};
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind, Ownership};
use cairn_state_machine::rows::identity::EntityKind;
use http::HeaderMap;
use s3s::dto::{
    AccessControlPolicy, GetBucketAclOutput, GetObjectAclOutput, Owner, PutBucketAclInput, PutObjectAclInput,
};
use s3s::{S3Error, S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::bucket_access::BucketAccess;
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::{GatewayError, unexpected};
use crate::protocol::grants::{self, RequestedAcl};

/// Checks that every grantee is an existing account.
fn validate_grantees(view: &View, grants: &[Grant]) -> Result<(), GatewayError> {
    for grant in grants {
        let Grantee::User(id) = &grant.grantee else { continue };
        let account = id.parse().ok().map(|id| entity::get(view, id)).transpose()?.flatten();
        account
            .filter(|account| account.kind() == EntityKind::Account)
            .ok_or_else(|| s3_error!(InvalidArgument, "Invalid id"))?;
    }
    Ok(())
}

/// Rejects public grants if `BlockPublicAcls` is set.
fn check_public_access_block(bucket_access: &BucketAccess, grants: &[Grant]) -> S3Result<()> {
    if bucket_access.block.block_acls && acl::is_public(grants) {
        return Err(s3_error!(AccessDenied, "Public ACLs are blocked by the BlockPublicAcls setting."));
    }
    Ok(())
}

impl Context {
    pub async fn new_bucket_acl(&self, owner: &str, headers: &HeaderMap) -> Result<Option<Acl>, GatewayError> {
        let Some(requested_acl) = grants::from_headers(headers)? else { return Ok(None) };
        let grants = grants(&requested_acl, owner, owner);
        validate_grantees(&self.client.read().await?, &grants)?;
        Ok(acl::to_stored(owner, owner, grants))
    }
}

impl Decision {
    /// The ACL of a new object. The writer's account owns the object, except that the bucket owner owns objects written by root
    /// or anonymously.
    pub fn new_object_acl(&self, headers: &HeaderMap) -> Result<Option<Acl>, GatewayError> {
        let principal = self.principal();
        let from_headers = grants::from_headers(headers)?;
        if from_headers.is_none() && principal.is_root() {
            return Ok(None);
        }
        let bucket_owner = self.target().row.owner.clone();
        let writer = principal.owner_id().filter(|_| !principal.is_root()).unwrap_or(&bucket_owner).to_owned();
        if from_headers.is_none() && writer == bucket_owner {
            return Ok(None);
        }
        let bucket_access = self.bucket_access()?;
        if !bucket_access.acls_enabled() {
            // With ACLs disabled, the only accepted ACL is full control for the bucket owner.
            return match from_headers.is_none_or(|from_headers| is_owner_only(&from_headers, &bucket_owner)) {
                true => Ok(None),
                false => Err(not_supported().into()),
            };
        }
        let requested_acl = from_headers.unwrap_or(RequestedAcl::Canned(CannedAcl::Private));
        let granted = grants(&requested_acl, &writer, &bucket_owner);
        check_public_access_block(&bucket_access, &granted)?;
        validate_grantees(self.view(), &granted)?;
        match bucket_access.ownership {
            Some(Ownership::OwnerPreferred)
                if requested_acl == RequestedAcl::Canned(CannedAcl::BucketOwnerFullControl) =>
            {
                Ok(None)
            }
            _ => Ok(acl::to_stored(&writer, &bucket_owner, granted)),
        }
    }
}

/// The ACL that a PUT specifies, in its headers or in its body.
fn requested_acl(headers: &HeaderMap, document: Option<&AccessControlPolicy>, owner: &str) -> S3Result<RequestedAcl> {
    match (grants::from_headers(headers)?, document) {
        (Some(_), Some(_)) => Err(s3_error!(UnexpectedContent, "This request does not support content")),
        (Some(requested_acl), None) => Ok(requested_acl),
        (None, None) => Err(s3_error!(MissingSecurityHeader)),
        (None, Some(document)) => {
            let grants = grants::from_document(document)?;
            match document.owner.as_ref().and_then(|owner| owner.id.as_deref()) {
                None => Err(s3_error!(MalformedACLError, "The ACL must have an Owner with an ID.")),
                Some(named) if named != owner => Err(s3_error!(AccessDenied, "The owner in an ACL cannot be changed.")),
                Some(_) => Ok(RequestedAcl::Grants(grants)),
            }
        }
    }
}

fn not_supported() -> S3Error {
    s3_error!(AccessControlListNotSupported, "The bucket does not allow ACLs")
}

/// Whether an ACL gives full control to the bucket owner and nothing to others.
fn is_owner_only(requested_acl: &RequestedAcl, bucket_owner: &str) -> bool {
    match requested_acl {
        RequestedAcl::Canned(canned) => *canned == CannedAcl::BucketOwnerFullControl,
        RequestedAcl::Grants(grants) => *grants == acl::canned_grants(CannedAcl::Private, bucket_owner, bucket_owner),
    }
}

fn grants(requested_acl: &RequestedAcl, owner: &str, bucket_owner: &str) -> Vec<Grant> {
    match requested_acl {
        RequestedAcl::Canned(canned) => acl::canned_grants(*canned, owner, bucket_owner),
        RequestedAcl::Grants(grants) => grants.clone(),
    }
}

/// Converts an ACL for a response. If the bucket has ACLs disabled, the stored ACL is ignored and only the owner is listed.
fn to_s3(bucket_access: &BucketAccess, acl: Option<&Acl>) -> (Owner, Vec<s3s::dto::Grant>) {
    grants::acl_to_s3(acl.filter(|_| bucket_access.acls_enabled()), &bucket_access.owner)
}

/// Validates the ACL in a request and returns its stored form. `owner` is the object's owner; `None` means the bucket's owner.
fn requested(
    decision: &Decision,
    headers: &HeaderMap,
    document: Option<&AccessControlPolicy>,
    owner: Option<&str>,
) -> Result<Option<Acl>, GatewayError> {
    let bucket_access = decision.bucket_access()?;
    if !bucket_access.acls_enabled() {
        return Err(not_supported().into());
    }
    let owner = owner.unwrap_or(&bucket_access.owner);
    let grants = grants(&requested_acl(headers, document, owner)?, owner, &bucket_access.owner);
    check_public_access_block(&bucket_access, &grants)?;
    validate_grantees(decision.view(), &grants)?;
    Ok(acl::to_stored(owner, &bucket_access.owner, grants))
}

pub fn get_bucket_acl(decision: &Decision) -> Result<GetBucketAclOutput, GatewayError> {
    let bucket_access = decision.bucket_access()?;
    let (owner, grants) = to_s3(&bucket_access, bucket_access.acl());
    Ok(GetBucketAclOutput { grants: Some(grants), owner: Some(owner) })
}

pub async fn put_bucket_acl(
    mut authorized: AuthorizedWrite,
    input: PutBucketAclInput,
    headers: &HeaderMap,
) -> Result<(), GatewayError> {
    let change = |decision: &Decision| {
        let id = decision.bucket();
        Ok(match requested(decision, headers, input.access_control_policy.as_ref(), None)? {
            Some(acl) => Operation::PutBucketConfig { id, config: BucketConfig::Acl(acl) },
            None => Operation::RemoveBucketConfig { id, kind: ConfigKind::Acl },
        })
    };
    authorized.change_bucket(change).await
}

pub fn get_object_acl(decision: &Decision) -> Result<GetObjectAclOutput, GatewayError> {
    let (owner, grants) = to_s3(&decision.bucket_access()?, decision.object()?.attributes.acl.as_ref());
    Ok(GetObjectAclOutput { grants: Some(grants), owner: Some(owner), ..GetObjectAclOutput::default() })
}

/// PutObjectAcl. The object keeps its owner.
pub async fn put_object_acl(
    mut authorized: AuthorizedWrite,
    input: PutObjectAclInput,
    headers: &HeaderMap,
) -> Result<(), GatewayError> {
    let change = |decision: &Decision| {
        let found = decision.object()?;
        let owner = found.attributes.acl.as_ref().and_then(|acl| acl.owner.as_deref());
        let acl = requested(decision, headers, input.access_control_policy.as_ref(), owner)?;
        Ok(Operation::SetObjectAcl { bucket: found.bucket, key: found.key, version: decision.version()?, acl })
    };
    match authorized.commit(change).await? {
        Outcome::AttributesUpdated { .. } => Ok(()),
        other => Err(unexpected("the ACL of an object", &other)),
    }
}
