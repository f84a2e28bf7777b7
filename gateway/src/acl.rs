//! Access control lists of buckets and objects: told, set, and given to what is new. What they mean stands in
//! [`crate::authority`].

use core::ops::ControlFlow;

use cairn_core::ClusterId;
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

use crate::authority::authorized::Authorized;
use crate::authority::decision::Decision;
use crate::authority::lists::{self, Asked, Canned};
use crate::authority::situation::{Situation, owner_of};
use crate::authority::{Identity, cluster_owner, user_id};
use crate::fault::Fault;
use crate::front::Core;
use crate::outcome::unexpected;

/// Everybody who is granted something must be somebody.
fn judge_known(cluster: ClusterId, view: &View, grants: &[Grant]) -> Result<(), Fault> {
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
fn judge_allowed(situation: &Situation, grants: &[Grant]) -> S3Result<()> {
    if situation.block.block_acls && lists::is_public(grants) {
        return Err(s3_error!(AccessDenied, "Public access control lists are blocked."));
    }
    Ok(())
}

impl Core {
    /// The list of a bucket that is about to be made.
    pub async fn acl_of_new_bucket(&self, owner: &str, headers: &HeaderMap) -> Result<Option<Acl>, Fault> {
        let Some(asked) = lists::of_headers(headers)? else { return Ok(None) };
        let grants = grants(&asked, owner, owner);
        judge_known(self.cluster, &self.stripes.client.read().await?, &grants)?;
        Ok(lists::kept(owner, owner, grants))
    }
}

impl Decision {
    /// The list of an object that is about to be made. It belongs to whoever makes it; what nobody signed, and what root
    /// makes, belongs to the owner of the bucket.
    pub fn acl_of_new_object(&self, headers: &HeaderMap) -> Result<Option<Acl>, Fault> {
        let identity = self.identity();
        let said = lists::of_headers(headers)?;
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
        let situation = self.situation()?;
        if !situation.lists_count() {
            // Nothing may be said of who owns it or may do what but what is so anyway.
            return match said.is_none_or(|said| gives_to(&said, &bucket_owner)) {
                true => Ok(None),
                false => Err(not_supported().into()),
            };
        }
        let asked = said.unwrap_or(Asked::Canned(Canned::Private));
        let given = grants(&asked, &writer, &bucket_owner);
        judge_allowed(&situation, &given)?;
        judge_known(self.cluster(), self.view(), &given)?;
        match situation.ownership {
            Some(Ownership::OwnerPreferred) if asked == Asked::Canned(Canned::BucketOwnerFullControl) => Ok(None),
            _ => Ok(lists::kept(&writer, &bucket_owner, given)),
        }
    }
}

/// What a request that sets a list says: in its headers or its body.
fn asked(headers: &HeaderMap, document: Option<&AccessControlPolicy>, owner: &str) -> S3Result<Asked> {
    match (lists::of_headers(headers)?, document) {
        (Some(_), Some(_)) => Err(s3_error!(UnexpectedContent, "This request does not support content")),
        (Some(asked), None) => Ok(asked),
        (None, None) => Err(s3_error!(MissingSecurityHeader)),
        (None, Some(document)) => {
            let named = document.owner.as_ref().and_then(|owner| owner.id.as_deref());
            if named.is_some_and(|named| named != owner) {
                return Err(s3_error!(AccessDenied, "The owner of a list cannot be changed."));
            }
            Ok(Asked::Grants(lists::of_document(document)?))
        }
    }
}

/// What a client hears who speaks of lists where they count for nothing.
fn not_supported() -> S3Error {
    s3_error!(AccessControlListNotSupported, "The bucket does not allow ACLs")
}

/// Whether a list gives everything to the owner of the bucket, and nothing to anybody else.
fn gives_to(asked: &Asked, bucket_owner: &str) -> bool {
    match asked {
        Asked::Canned(canned) => *canned == Canned::BucketOwnerFullControl,
        Asked::Grants(grants) => *grants == lists::grants_of(Canned::Private, bucket_owner, bucket_owner),
    }
}

fn grants(asked: &Asked, owner: &str, bucket_owner: &str) -> Vec<Grant> {
    match asked {
        Asked::Canned(canned) => lists::grants_of(*canned, owner, bucket_owner),
        Asked::Grants(grants) => grants.clone(),
    }
}

/// Renders an ACL. ACLs are ignored in a bucket whose owner is enforced.
fn shown(decision: &Decision, situation: &Situation, acl: Option<&Acl>) -> (Owner, Vec<s3s::dto::Grant>) {
    lists::shown(acl.filter(|_| situation.lists_count()), &situation.owner, &decision.cluster_owner())
}

/// Validates the ACL in a request and returns it as it is stored. `owner` owns the object, if that is not the bucket's owner.
fn requested(
    decision: &Decision,
    headers: &HeaderMap,
    document: Option<&AccessControlPolicy>,
    owner: Option<&str>,
) -> Result<Option<Acl>, Fault> {
    let situation = decision.situation()?;
    if !situation.lists_count() {
        return Err(not_supported().into());
    }
    let owner = owner.unwrap_or(&situation.owner);
    let grants = grants(&asked(headers, document, owner)?, owner, &situation.owner);
    judge_allowed(&situation, &grants)?;
    judge_known(decision.cluster(), decision.view(), &grants)?;
    Ok(lists::kept(owner, &situation.owner, grants))
}

/// GetBucketAcl.
pub fn of_bucket(decision: &Decision) -> Result<GetBucketAclOutput, Fault> {
    let situation = decision.situation()?;
    let (owner, grants) = shown(decision, &situation, situation.acl());
    Ok(GetBucketAclOutput { grants: Some(grants), owner: Some(owner) })
}

/// PutBucketAcl.
pub async fn put_of_bucket(
    mut authorized: Authorized,
    input: PutBucketAclInput,
    headers: &HeaderMap,
) -> Result<(), Fault> {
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
pub fn of_object(decision: &Decision) -> Result<GetObjectAclOutput, Fault> {
    let (owner, grants) = shown(decision, &decision.situation()?, decision.object()?.attributes.acl.as_ref());
    Ok(GetObjectAclOutput { grants: Some(grants), owner: Some(owner), ..GetObjectAclOutput::default() })
}

/// PutObjectAcl. The object keeps its owner.
pub async fn put_of_object(
    mut authorized: Authorized,
    input: PutObjectAclInput,
    headers: &HeaderMap,
) -> Result<(), Fault> {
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
