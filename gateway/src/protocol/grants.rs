//! ACLs in requests and responses: canned names, grant headers and XML documents. `cairn-iam` evaluates them.

use cairn_iam::acl::{CannedAcl, canned_grants};
use cairn_state_machine::rows::acl::{Acl, GRANTS_MAX, Grant, Grantee, Permission};
use cairn_state_machine::rows::owner::DEFAULT_OWNER;
use http::HeaderMap;
use s3s::dto::{AccessControlPolicy, Grant as S3Grant, Grantee as S3Grantee, Owner, Permission as S3Permission, Type};
use s3s::{S3Result, s3_error};

pub const EVERYONE: &str = "http://acs.amazonaws.com/groups/global/AllUsers";
const AUTHENTICATED: &str = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers";
const LOG_DELIVERY: &str = "http://acs.amazonaws.com/groups/s3/LogDelivery";

const GRANT_HEADERS: &[(&str, Permission)] = &[
    ("x-amz-grant-full-control", Permission::FullControl),
    ("x-amz-grant-read", Permission::Read),
    ("x-amz-grant-read-acp", Permission::ReadAcl),
    ("x-amz-grant-write", Permission::Write),
    ("x-amz-grant-write-acp", Permission::WriteAcl),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestedAcl {
    Canned(CannedAcl),
    Grants(Vec<Grant>),
}

fn canned(name: &str) -> S3Result<CannedAcl> {
    Ok(match name {
        "private" => CannedAcl::Private,
        "public-read" => CannedAcl::PublicRead,
        "public-read-write" => CannedAcl::PublicReadWrite,
        "authenticated-read" => CannedAcl::AuthenticatedRead,
        "bucket-owner-read" => CannedAcl::BucketOwnerRead,
        "bucket-owner-full-control" => CannedAcl::BucketOwnerFullControl,
        "log-delivery-write" => CannedAcl::LogDeliveryWrite,
        "aws-exec-read" => return Err(s3_error!(NotImplemented, "The canned ACL {name} is not implemented.")),
        _ => return Err(s3_error!(InvalidArgument, "{name} is not a valid canned ACL.")),
    })
}

fn is_in_headers(headers: &HeaderMap) -> bool {
    headers.contains_key("x-amz-acl") || GRANT_HEADERS.iter().any(|(name, _)| headers.contains_key(*name))
}

/// Whether the headers give access to anyone but the writer and the bucket's owner. Only that needs the permission to set an ACL:
/// many clients send `x-amz-acl: private` with every write.
pub fn shares_in_headers(headers: &HeaderMap) -> bool {
    headers.get_all("x-amz-acl").iter().any(|value| value != "private" && value != "bucket-owner-full-control")
        || GRANT_HEADERS.iter().any(|(name, _)| headers.contains_key(*name))
}

pub fn from_headers(headers: &HeaderMap) -> S3Result<Option<RequestedAcl>> {
    if !is_in_headers(headers) {
        return Ok(None);
    }
    let text = |value: &http::HeaderValue| {
        let text = value.to_str().map(str::to_owned);
        text.map_err(|_| s3_error!(InvalidArgument, "ACL headers must be ASCII."))
    };
    // A policy condition on this header must have seen the value that takes effect.
    if headers.get_all("x-amz-acl").iter().count() > 1 {
        return Err(s3_error!(InvalidArgument, "A request can have only one x-amz-acl header."));
    }
    let named = headers.get("x-amz-acl").map(|value| canned(&text(value)?)).transpose()?;
    let mut grants = Vec::new();
    for (name, permission) in GRANT_HEADERS {
        for value in headers.get_all(*name) {
            for part in text(value)?.split(',').map(str::trim).filter(|part| !part.is_empty()) {
                grants.push(Grant { grantee: grantee_in_header(part)?, permission: *permission });
            }
        }
    }
    if grants.len() > GRANTS_MAX {
        return Err(s3_error!(MalformedACLError));
    }
    match (named, grants.is_empty()) {
        (Some(_), false) => {
            Err(s3_error!(InvalidRequest, "Specifying both Canned ACLs and Header Grants is not allowed"))
        }
        (Some(named), true) => Ok(Some(RequestedAcl::Canned(named))),
        (None, false) => Ok(Some(RequestedAcl::Grants(grants))),
        (None, true) => Ok(None),
    }
}

/// `id="..."`, `uri="..."` or `emailAddress="..."`.
fn grantee_in_header(text: &str) -> S3Result<Grantee> {
    let invalid = || s3_error!(InvalidArgument, "Argument format not recognized");
    let (kind, value) = text.split_once('=').ok_or_else(invalid)?;
    let value = value.trim().trim_matches('"');
    match kind.trim().to_ascii_lowercase().as_str() {
        "id" => Ok(Grantee::User(value.to_owned())),
        "uri" => group(value),
        "emailaddress" => Err(s3_error!(UnresolvableGrantByEmailAddress)),
        _ => Err(invalid()),
    }
}

fn group(uri: &str) -> S3Result<Grantee> {
    match uri {
        EVERYONE => Ok(Grantee::Everyone),
        AUTHENTICATED => Ok(Grantee::Authenticated),
        LOG_DELIVERY => Ok(Grantee::LogDelivery),
        _ => Err(s3_error!(InvalidArgument, "Invalid group uri")),
    }
}

pub fn from_document(document: &AccessControlPolicy) -> S3Result<Vec<Grant>> {
    let grants = document.grants.as_deref().unwrap_or_default();
    if grants.len() > GRANTS_MAX {
        return Err(s3_error!(MalformedACLError));
    }
    grants.iter().map(grant_in_document).collect()
}

fn grant_in_document(grant: &S3Grant) -> S3Result<Grant> {
    let malformed = || s3_error!(MalformedACLError);
    let grantee = grant.grantee.as_ref().ok_or_else(malformed)?;
    let permission = match grant.permission.as_ref().map(S3Permission::as_str) {
        Some(S3Permission::FULL_CONTROL) => Permission::FullControl,
        Some(S3Permission::READ) => Permission::Read,
        Some(S3Permission::READ_ACP) => Permission::ReadAcl,
        Some(S3Permission::WRITE) => Permission::Write,
        Some(S3Permission::WRITE_ACP) => Permission::WriteAcl,
        _ => return Err(malformed()),
    };
    let grantee = match (grantee.type_.as_str(), &grantee.id, &grantee.uri) {
        (Type::CANONICAL_USER, Some(id), _) => Grantee::User(id.clone()),
        (Type::GROUP, _, Some(uri)) => group(uri)?,
        (Type::AMAZON_CUSTOMER_BY_EMAIL, ..) => return Err(s3_error!(UnresolvableGrantByEmailAddress)),
        _ => return Err(malformed()),
    };
    Ok(Grant { grantee, permission })
}

/// The `DisplayName` that S3 responses show for an account.
fn display_name(id: &str) -> String {
    if id == DEFAULT_OWNER { "cairn".to_owned() } else { id.to_owned() }
}

pub fn owner_to_s3(id: &str) -> Owner {
    Owner { display_name: Some(display_name(id)), id: Some(id.to_owned()) }
}

pub fn acl_to_s3(acl: Option<&Acl>, bucket_owner: &str) -> (Owner, Vec<S3Grant>) {
    let owner = acl.and_then(|acl| acl.owner.as_deref()).unwrap_or(bucket_owner);
    let private;
    let grants = match acl {
        Some(acl) => &acl.grants,
        None => {
            private = canned_grants(CannedAcl::Private, owner, bucket_owner);
            &private
        }
    };
    let mut grants: Vec<&Grant> = grants.iter().collect();
    grants.sort_by_key(|grant| sort_key(grant));
    let grants = grants.into_iter().map(grant_to_s3).collect();
    (owner_to_s3(owner), grants)
}

/// A fixed display order, independent of how the ACL was set. Groups come first, so that public grants are not
/// overlooked. Within each kind of grantee, FULL_CONTROL comes last.
fn sort_key(grant: &Grant) -> (u8, u8) {
    let grantee = match grant.grantee {
        Grantee::Everyone => 0,
        Grantee::Authenticated => 1,
        Grantee::LogDelivery => 2,
        Grantee::User(_) => 3,
    };
    let permission = match grant.permission {
        Permission::Read => 0,
        Permission::Write => 1,
        Permission::ReadAcl => 2,
        Permission::WriteAcl => 3,
        Permission::FullControl => 4,
    };
    (grantee, permission)
}

fn grant_to_s3(grant: &Grant) -> S3Grant {
    let of_group = |uri: &str| S3Grantee {
        display_name: None,
        email_address: None,
        id: None,
        type_: Type::from_static(Type::GROUP),
        uri: Some(uri.to_owned()),
    };
    let grantee = match &grant.grantee {
        Grantee::User(id) => S3Grantee {
            display_name: Some(display_name(id)),
            email_address: None,
            id: Some(id.clone()),
            type_: Type::from_static(Type::CANONICAL_USER),
            uri: None,
        },
        Grantee::Everyone => of_group(EVERYONE),
        Grantee::Authenticated => of_group(AUTHENTICATED),
        Grantee::LogDelivery => of_group(LOG_DELIVERY),
    };
    let permission = S3Permission::from_static(match grant.permission {
        Permission::FullControl => S3Permission::FULL_CONTROL,
        Permission::Read => S3Permission::READ,
        Permission::ReadAcl => S3Permission::READ_ACP,
        Permission::Write => S3Permission::WRITE,
        Permission::WriteAcl => S3Permission::WRITE_ACP,
    });
    S3Grant { grantee: Some(grantee), permission: Some(permission) }
}
