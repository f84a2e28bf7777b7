//! The policy action and the ACL permission that each operation requires. Operations not listed here are restricted to
//! root.

use cairn_state_machine::rows::acl::Permission;

use self::Permission::{Read, ReadAcl, Write, WriteAcl};
use self::RequiredGrant::{Bucket, Initiator, Object, Owner, Signature, UploadWriter};
use crate::authz::request_context::RequestContext;
use crate::http::headers::text;
use crate::protocol::grants;

/// What is required if no policy statement matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredGrant {
    /// Any authenticated user.
    Signature,
    /// This permission on the bucket.
    Bucket(Permission),
    /// This permission on the object.
    Object(Permission),
    /// The bucket owner, or the initiator of the upload if it has WRITE permission on the bucket.
    UploadWriter,
    /// The bucket owner or the initiator of the upload.
    Initiator,
    Owner,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Requirement {
    /// The action, without `s3:`.
    pub action: &'static str,
    /// The action if the request names a version.
    pub version_action: &'static str,
    pub grant: RequiredGrant,
    /// Whether the policy resource is an object and not the bucket.
    pub object: bool,
}

const fn bucket(action: &'static str, grant: RequiredGrant) -> Requirement {
    Requirement { action, version_action: action, grant, object: false }
}

const fn object(action: &'static str, grant: RequiredGrant) -> Requirement {
    Requirement { action, version_action: action, grant, object: true }
}

const fn versioned(action: &'static str, version_action: &'static str, grant: RequiredGrant) -> Requirement {
    Requirement { action, version_action, grant, object: true }
}

pub const PUT: Requirement = object("PutObject", Bucket(Write));

pub const GET: Requirement = versioned("GetObject", "GetObjectVersion", Object(Read));

pub const LIST: Requirement = bucket("ListBucket", Bucket(Read));

pub const DELETE: Requirement = versioned("DeleteObject", "DeleteObjectVersion", Bucket(Write));

pub const PUT_OBJECT_ACL: Requirement = versioned("PutObjectAcl", "PutObjectVersionAcl", Object(WriteAcl));

pub const PUT_OBJECT_TAGS: Requirement = versioned("PutObjectTagging", "PutObjectVersionTagging", Owner);

pub const GET_OBJECT_TAGS: Requirement = versioned("GetObjectTagging", "GetObjectVersionTagging", Owner);

pub const PUT_RETENTION: Requirement = object("PutObjectRetention", Owner);

pub const PUT_LEGAL_HOLD: Requirement = object("PutObjectLegalHold", Owner);

/// Required to delete an object under governance retention, or to shorten that retention.
pub const BYPASS_GOVERNANCE: Requirement = object("BypassGovernanceRetention", Owner);

pub fn for_operation(operation: &str) -> Option<Requirement> {
    Some(match operation {
        "ListBuckets" => bucket("ListAllMyBuckets", Signature),
        "CreateBucket" => bucket("CreateBucket", Signature),
        "HeadBucket" | "ListObjects" | "ListObjectsV2" => LIST,
        "ListObjectVersions" => bucket("ListBucketVersions", Bucket(Read)),
        "ListMultipartUploads" => bucket("ListBucketMultipartUploads", Bucket(Read)),
        "DeleteBucket" => bucket("DeleteBucket", Owner),
        "GetBucketLocation" => bucket("GetBucketLocation", Owner),
        "GetBucketVersioning" => bucket("GetBucketVersioning", Owner),
        "PutBucketVersioning" => bucket("PutBucketVersioning", Owner),
        "GetBucketTagging" => bucket("GetBucketTagging", Owner),
        "PutBucketTagging" | "DeleteBucketTagging" => bucket("PutBucketTagging", Owner),
        "GetBucketAcl" => bucket("GetBucketAcl", Bucket(ReadAcl)),
        "PutBucketAcl" => bucket("PutBucketAcl", Bucket(WriteAcl)),
        "GetBucketCors" => bucket("GetBucketCORS", Owner),
        "PutBucketCors" | "DeleteBucketCors" => bucket("PutBucketCORS", Owner),
        "GetBucketPolicy" => bucket("GetBucketPolicy", Owner),
        "GetBucketPolicyStatus" => bucket("GetBucketPolicyStatus", Owner),
        "PutBucketPolicy" => bucket("PutBucketPolicy", Owner),
        "DeleteBucketPolicy" => bucket("DeleteBucketPolicy", Owner),
        "GetPublicAccessBlock" => bucket("GetBucketPublicAccessBlock", Owner),
        "PutPublicAccessBlock" | "DeletePublicAccessBlock" => bucket("PutBucketPublicAccessBlock", Owner),
        "GetBucketOwnershipControls" => bucket("GetBucketOwnershipControls", Owner),
        "PutBucketOwnershipControls" | "DeleteBucketOwnershipControls" => bucket("PutBucketOwnershipControls", Owner),
        "GetBucketEncryption" => bucket("GetEncryptionConfiguration", Owner),
        "PutBucketEncryption" | "DeleteBucketEncryption" => bucket("PutEncryptionConfiguration", Owner),
        "GetBucketLifecycleConfiguration" => bucket("GetLifecycleConfiguration", Owner),
        "PutBucketLifecycleConfiguration" | "DeleteBucketLifecycle" => bucket("PutLifecycleConfiguration", Owner),
        "GetBucketWebsite" => bucket("GetBucketWebsite", Owner),
        "PutBucketWebsite" => bucket("PutBucketWebsite", Owner),
        "DeleteBucketWebsite" => bucket("DeleteBucketWebsite", Owner),
        "GetBucketReplication" => bucket("GetReplicationConfiguration", Owner),
        "DeleteBucketReplication" => bucket("PutReplicationConfiguration", Owner),
        "GetBucketLogging" => bucket("GetBucketLogging", Owner),
        "PutBucketLogging" => bucket("PutBucketLogging", Owner),
        "GetBucketAbac" => bucket("GetBucketAbac", Owner),
        "PutBucketAbac" => bucket("PutBucketAbac", Owner),
        "GetBucketNotificationConfiguration" => bucket("GetBucketNotification", Owner),
        "PutBucketNotificationConfiguration" => bucket("PutBucketNotification", Owner),
        "GetBucketRequestPayment" => bucket("GetBucketRequestPayment", Owner),
        "PutBucketRequestPayment" => bucket("PutBucketRequestPayment", Owner),
        "GetBucketAccelerateConfiguration" => bucket("GetAccelerateConfiguration", Owner),
        "PutBucketAccelerateConfiguration" => bucket("PutAccelerateConfiguration", Owner),
        "GetBucketAnalyticsConfiguration" | "ListBucketAnalyticsConfigurations" => {
            bucket("GetAnalyticsConfiguration", Owner)
        }
        "DeleteBucketAnalyticsConfiguration" => bucket("PutAnalyticsConfiguration", Owner),
        "GetBucketIntelligentTieringConfiguration" | "ListBucketIntelligentTieringConfigurations" => {
            bucket("GetIntelligentTieringConfiguration", Owner)
        }
        "DeleteBucketIntelligentTieringConfiguration" => bucket("PutIntelligentTieringConfiguration", Owner),
        "GetBucketInventoryConfiguration" | "ListBucketInventoryConfigurations" => {
            bucket("GetInventoryConfiguration", Owner)
        }
        "DeleteBucketInventoryConfiguration" => bucket("PutInventoryConfiguration", Owner),
        "GetBucketMetricsConfiguration" | "ListBucketMetricsConfigurations" => bucket("GetMetricsConfiguration", Owner),
        "DeleteBucketMetricsConfiguration" => bucket("PutMetricsConfiguration", Owner),
        "GetObjectLockConfiguration" => bucket("GetBucketObjectLockConfiguration", Owner),
        "PutObjectLockConfiguration" => bucket("PutBucketObjectLockConfiguration", Owner),
        "PutObject" | "CopyObject" | "CreateMultipartUpload" => PUT,
        "UploadPart" | "UploadPartCopy" | "CompleteMultipartUpload" => Requirement { grant: UploadWriter, ..PUT },
        "AbortMultipartUpload" => object("AbortMultipartUpload", Initiator),
        "ListParts" => object("ListMultipartUploadParts", Initiator),
        "DeleteObject" | "DeleteObjects" => DELETE,
        "GetObject" | "HeadObject" => GET,
        "GetObjectAttributes" => versioned("GetObjectAttributes", "GetObjectVersionAttributes", Object(Read)),
        "GetObjectAcl" => versioned("GetObjectAcl", "GetObjectVersionAcl", Object(ReadAcl)),
        "PutObjectAcl" => PUT_OBJECT_ACL,
        "GetObjectTagging" => GET_OBJECT_TAGS,
        "ListObjectAnnotations" => object("ListObjectAnnotations", Owner),
        "PutObjectTagging" => PUT_OBJECT_TAGS,
        "DeleteObjectTagging" => versioned("DeleteObjectTagging", "DeleteObjectVersionTagging", Owner),
        "GetObjectRetention" => object("GetObjectRetention", Owner),
        "PutObjectRetention" => PUT_RETENTION,
        "GetObjectLegalHold" => object("GetObjectLegalHold", Owner),
        "PutObjectLegalHold" => PUT_LEGAL_HOLD,
        _ => return None,
    })
}

/// Conditions of writes that compare with the existing object.
const IF_MATCH: &[&str] = &["if-match", "x-amz-if-match-last-modified-time", "x-amz-if-match-size"];

/// The additional requirements that follow from a request's headers.
pub fn implied(requirement: &Requirement, request_context: &RequestContext<'_>) -> Vec<Requirement> {
    let headers = request_context.headers;
    let writes = requirement.action == PUT.action;
    let tags =
        request_context.copied_tags.as_ref().map_or(headers.contains_key("x-amz-tagging"), |tags| !tags.is_empty());
    let conditional = IF_MATCH.iter().any(|name| headers.contains_key(*name));
    let bypass = text(headers, "x-amz-bypass-governance-retention");
    let implied = [
        // The right to write includes setting the new object's ACL and tags, unless a policy denies that.
        (writes && grants::is_in_headers(headers), Requirement { grant: requirement.grant, ..PUT_OBJECT_ACL }),
        (writes && tags, Requirement { grant: requirement.grant, ..PUT_OBJECT_TAGS }),
        (writes && headers.contains_key("x-amz-object-lock-mode"), PUT_RETENTION),
        (writes && headers.contains_key("x-amz-object-lock-legal-hold"), PUT_LEGAL_HOLD),
        // The result of a condition reveals something about the existing object.
        (conditional && (writes || *requirement == DELETE), GET),
        (bypass.is_some_and(|value| value.eq_ignore_ascii_case("true")), BYPASS_GOVERNANCE),
    ];
    implied.into_iter().filter_map(|(applies, requirement)| applies.then_some(requirement)).collect()
}

/// Whether an operation with a request body changes an object that must already exist.
pub fn modifies_existing_object(operation: &str) -> bool {
    matches!(operation, "PutObjectAcl" | "PutObjectTagging" | "PutObjectRetention" | "PutObjectLegalHold")
}

/// Actions that a policy cannot deny to the bucket owner, so that a lockout can always be undone.
pub fn is_always_allowed_to_owner(action: &str) -> bool {
    matches!(action, "GetBucketPolicy" | "PutBucketPolicy" | "DeleteBucketPolicy")
}
