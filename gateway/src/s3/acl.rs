//! Access control lists of buckets and objects: told, set, and given to what is new. What they mean stands in
//! [`cairn_iam::principal`].

use core::ops::ControlFlow;

use cairn_core::ClusterId;
use cairn_iam::acl::{self, CannedAcl};
use cairn_iam::{Identity, cluster_owner, user_id};
use cairn_metadata::View;
use cairn_state_machine::Outcome;
use cairn_state_machine::operation::Operation;
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::acl::{Acl, Grant, Grantee};
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind, Ownership};
use http::HeaderMap;
use s3s::dto::{
    AccessControlPolicy, GetBucketAclOutput, GetObjectAclOutput, Owner, PutBucketAclInput, PutObjectAclInput,
};
use s3s::{S3Error, S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::bucket_access::{BucketAccess, owner_of};
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::{GatewayError, unexpected};
use crate::protocol::grants::{self, RequestedAcl};

/// Everybody who is granted something must be somebody.
fn judge_known(cluster: ClusterId, view: &View, grants: &[Grant]) -> Result<(), GatewayError> {
    let root = cluster_owner(cluster);
    let mut unknown: Vec<&str> = grants
        .iter()
        .filter_map(|grant| match &grant.grantee {
            Grantee::User(id) if *id != root => Some(id.as_str()),
            _ => None,
        })
        .collect();
    if !unknown.is_empty() {
        AccessKeyRow::scan(view, &[Table::AccessKey as u8], |key, _| {
            let id = user_id(cluster, &key);
            unknown.retain(|wanted| *wanted != id);
            if unknown.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    if unknown.is_empty() { Ok(()) } else { Err(s3_error!(InvalidArgument, "Invalid id").into()) }
}

/// Nothing for the public where that is blocked.
fn judge_allowed(bucket_access: &BucketAccess, grants: &[Grant]) -> S3Result<()> {
    if bucket_access.block.block_acls && acl::is_public(grants) {
        return Err(s3_error!(AccessDenied, "Public access control lists are blocked."));
    }
    Ok(())
}

impl Context {
    /// The list of a bucket that is about to be made.
    pub async fn new_bucket_acl(&self, owner: &str, headers: &HeaderMap) -> Result<Option<Acl>, GatewayError> {
        let Some(asked) = grants::from_headers(headers)? else { return Ok(None) };
        let grants = grants(&asked, owner, owner);
        judge_known(self.cluster, &self.client.read().await?, &grants)?;
        Ok(acl::to_stored(owner, owner, grants))
    }
}

impl Decision {
    /// The list of an object that is about to be made. It belongs to whoever makes it; what nobody signed, and what root
    /// makes, belongs to the owner of the bucket.
    pub fn new_object_acl(&self, headers: &HeaderMap) -> Result<Option<Acl>, GatewayError> {
        let identity = self.identity();
        let said = grants::from_headers(headers)?;
        if said.is_none() && identity.is_root() {
            return Ok(None);
        }
        let bucket_owner = owner_of(&self.target().row, &self.cluster_owner());
        let writer = match identity {
            Identity::User { id, root: false, .. } => id.clone(),
            Identity::User { root: true, .. } | Identity::Anonymous => bucket_owner.clone(),
        };
        if said.is_none() && writer == bucket_owner {
            return Ok(None);
        }
        let bucket_access = self.bucket_access()?;
        if !bucket_access.acls_enabled() {
            // Nothing may be said of who owns it or may do what but what is so anyway.
            return match said.is_none_or(|said| gives_to(&said, &bucket_owner)) {
                true => Ok(None),
                false => Err(not_supported().into()),
            };
        }
        let asked = said.unwrap_or(RequestedAcl::Canned(CannedAcl::Private));
        let given = grants(&asked, &writer, &bucket_owner);
        judge_allowed(&bucket_access, &given)?;
        judge_known(self.cluster(), self.view(), &given)?;
        match bucket_access.ownership {
            Some(Ownership::OwnerPreferred) if asked == RequestedAcl::Canned(CannedAcl::BucketOwnerFullControl) => {
                Ok(None)
            }
            _ => Ok(acl::to_stored(&writer, &bucket_owner, given)),
        }
    }
}

/// What a request that sets a list says: in its headers or its body.
fn asked(headers: &HeaderMap, document: Option<&AccessControlPolicy>, owner: &str) -> S3Result<RequestedAcl> {
    match (grants::from_headers(headers)?, document) {
        (Some(_), Some(_)) => Err(s3_error!(UnexpectedContent, "This request does not support content")),
        (Some(asked), None) => Ok(asked),
        (None, None) => Err(s3_error!(MissingSecurityHeader)),
        (None, Some(document)) => {
            let named = document.owner.as_ref().and_then(|owner| owner.id.as_deref());
            if named.is_some_and(|named| named != owner) {
                return Err(s3_error!(AccessDenied, "The owner of a list cannot be changed."));
            }
            Ok(RequestedAcl::Grants(grants::from_document(document)?))
        }
    }
}

/// What a client hears who speaks of lists where they count for nothing.
fn not_supported() -> S3Error {
    s3_error!(AccessControlListNotSupported, "The bucket does not allow ACLs")
}

/// Whether a list gives everything to the owner of the bucket, and nothing to anybody else.
fn gives_to(asked: &RequestedAcl, bucket_owner: &str) -> bool {
    match asked {
        RequestedAcl::Canned(canned) => *canned == CannedAcl::BucketOwnerFullControl,
        RequestedAcl::Grants(grants) => *grants == acl::canned_grants(CannedAcl::Private, bucket_owner, bucket_owner),
    }
}

fn grants(asked: &RequestedAcl, owner: &str, bucket_owner: &str) -> Vec<Grant> {
    match asked {
        RequestedAcl::Canned(canned) => acl::canned_grants(*canned, owner, bucket_owner),
        RequestedAcl::Grants(grants) => grants.clone(),
    }
}

/// Renders an ACL. ACLs are ignored in a bucket whose owner is enforced.
fn shown(decision: &Decision, bucket_access: &BucketAccess, acl: Option<&Acl>) -> (Owner, Vec<s3s::dto::Grant>) {
    grants::acl_to_s3(acl.filter(|_| bucket_access.acls_enabled()), &bucket_access.owner, &decision.cluster_owner())
}

/// Validates the ACL in a request and returns it as it is stored. `owner` owns the object, if that is not the bucket's owner.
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
    let grants = grants(&asked(headers, document, owner)?, owner, &bucket_access.owner);
    judge_allowed(&bucket_access, &grants)?;
    judge_known(decision.cluster(), decision.view(), &grants)?;
    Ok(acl::to_stored(owner, &bucket_access.owner, grants))
}

/// GetBucketAcl.
pub fn get_bucket_acl(decision: &Decision) -> Result<GetBucketAclOutput, GatewayError> {
    let bucket_access = decision.bucket_access()?;
    let (owner, grants) = shown(decision, &bucket_access, bucket_access.acl());
    Ok(GetBucketAclOutput { grants: Some(grants), owner: Some(owner) })
}

/// PutBucketAcl.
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

/// GetObjectAcl.
pub fn get_object_acl(decision: &Decision) -> Result<GetObjectAclOutput, GatewayError> {
    let (owner, grants) = shown(decision, &decision.bucket_access()?, decision.object()?.attributes.acl.as_ref());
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
        Ok(Operation::SetObjectAcl { bucket: found.bucket, key: found.key, version: decision.target().version()?, acl })
    };
    match authorized.commit(change).await? {
        Outcome::Amended { .. } => Ok(()),
        other => Err(unexpected("the ACL of an object", &other)),
    }
}
