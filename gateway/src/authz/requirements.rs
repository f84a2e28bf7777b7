//! The policy action and the ACL permission that each operation requires. Operations not listed here are restricted to
//! root.

use cairn_state_machine::rows::acl::Permission;
use cairn_state_machine::rows::replication::Stamp;

use self::Permission::{Read, ReadAcl, Write, WriteAcl};
use self::RequiredGrant::{Account, Bucket, Initiator, Object, Owner, UploadWriter};
use crate::authz::bucket_access::ObjectRef;
use crate::authz::request_context::RequestContext;
use crate::http::headers::text;
use crate::protocol::grants;

/// What the caller's account needs if the bucket policy does not grant the action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredGrant {
    /// The operation concerns the caller's own account.
    Account,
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
    /// The action, such as `s3:GetObject`.
    pub action: &'static str,
    /// The action if the request names a version.
    pub version_action: &'static str,
    pub grant: RequiredGrant,
    /// Whether the policy resource is an object and not the bucket.
    pub object: bool,
}

impl Requirement {
    pub fn action_for(&self, object: Option<ObjectRef<'_>>) -> &'static str {
        if object.is_some_and(|object| object.version.is_some()) { self.version_action } else { self.action }
    }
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

pub const PUT: Requirement = object("s3:PutObject", Bucket(Write));

pub const GET: Requirement = versioned("s3:GetObject", "s3:GetObjectVersion", Object(Read));

pub const LIST: Requirement = bucket("s3:ListBucket", Bucket(Read));

pub const LIST_VERSIONS: Requirement = bucket("s3:ListBucketVersions", Bucket(Read));

/// Not an action of AWS. It allows HeadBucket to a caller who may not list the whole bucket.
pub const HEAD_BUCKET: Requirement = bucket("s3:HeadBucket", Bucket(Read));

pub const DELETE: Requirement = versioned("s3:DeleteObject", "s3:DeleteObjectVersion", Bucket(Write));

pub const PUT_OBJECT_ACL: Requirement = versioned("s3:PutObjectAcl", "s3:PutObjectVersionAcl", Object(WriteAcl));

pub const PUT_OBJECT_TAGS: Requirement = versioned("s3:PutObjectTagging", "s3:PutObjectVersionTagging", Owner);

pub const DELETE_OBJECT_TAGS: Requirement = versioned("s3:DeleteObjectTagging", "s3:DeleteObjectVersionTagging", Owner);

pub const GET_OBJECT_TAGS: Requirement = versioned("s3:GetObjectTagging", "s3:GetObjectVersionTagging", Owner);

pub const GET_RETENTION: Requirement = object("s3:GetObjectRetention", Owner);

pub const GET_LEGAL_HOLD: Requirement = object("s3:GetObjectLegalHold", Owner);

pub const PUT_RETENTION: Requirement = object("s3:PutObjectRetention", Owner);

pub const PUT_LEGAL_HOLD: Requirement = object("s3:PutObjectLegalHold", Owner);

/// Required to delete an object under governance retention, or to shorten that retention.
pub const BYPASS_GOVERNANCE: Requirement = object("s3:BypassGovernanceRetention", Owner);

/// Required in addition for a replica, which is exempt from replication and carries its own time.
const REPLICATE_OBJECT: Requirement = object("s3:ReplicateObject", Owner);
const REPLICATE_DELETE: Requirement = object("s3:ReplicateDelete", Owner);

pub fn for_operation(operation: &str) -> Option<Requirement> {
    Some(match operation {
        "ListBuckets" => bucket("s3:ListAllMyBuckets", Account),
        "CreateBucket" => bucket("s3:CreateBucket", Account),
        "HeadBucket" | "ListObjects" | "ListObjectsV2" | "GetChanges" => LIST,
        "ListObjectVersions" => LIST_VERSIONS,
        "ListMultipartUploads" => bucket("s3:ListBucketMultipartUploads", Bucket(Read)),
        "DeleteBucket" => bucket("s3:DeleteBucket", Owner),
        "GetBucketLocation" => bucket("s3:GetBucketLocation", Owner),
        "GetBucketVersioning" => bucket("s3:GetBucketVersioning", Owner),
        "PutBucketVersioning" => bucket("s3:PutBucketVersioning", Owner),
        "GetBucketTagging" => bucket("s3:GetBucketTagging", Owner),
        "PutBucketTagging" | "DeleteBucketTagging" => bucket("s3:PutBucketTagging", Owner),
        "GetBucketAcl" => bucket("s3:GetBucketAcl", Bucket(ReadAcl)),
        "PutBucketAcl" => bucket("s3:PutBucketAcl", Bucket(WriteAcl)),
        "GetBucketCors" => bucket("s3:GetBucketCORS", Owner),
        "PutBucketCors" | "DeleteBucketCors" => bucket("s3:PutBucketCORS", Owner),
        "GetBucketPolicy" => bucket("s3:GetBucketPolicy", Owner),
        "GetBucketPolicyStatus" => bucket("s3:GetBucketPolicyStatus", Owner),
        "PutBucketPolicy" => bucket("s3:PutBucketPolicy", Owner),
        "DeleteBucketPolicy" => bucket("s3:DeleteBucketPolicy", Owner),
        "GetPublicAccessBlock" => bucket("s3:GetBucketPublicAccessBlock", Owner),
        "PutPublicAccessBlock" | "DeletePublicAccessBlock" => bucket("s3:PutBucketPublicAccessBlock", Owner),
        "GetBucketOwnershipControls" => bucket("s3:GetBucketOwnershipControls", Owner),
        "PutBucketOwnershipControls" | "DeleteBucketOwnershipControls" => {
            bucket("s3:PutBucketOwnershipControls", Owner)
        }
        "GetBucketEncryption" => bucket("s3:GetEncryptionConfiguration", Owner),
        "PutBucketEncryption" | "DeleteBucketEncryption" => bucket("s3:PutEncryptionConfiguration", Owner),
        "GetBucketLifecycleConfiguration" => bucket("s3:GetLifecycleConfiguration", Owner),
        "PutBucketLifecycleConfiguration" | "DeleteBucketLifecycle" => bucket("s3:PutLifecycleConfiguration", Owner),
        "GetBucketWebsite" => bucket("s3:GetBucketWebsite", Owner),
        "PutBucketWebsite" => bucket("s3:PutBucketWebsite", Owner),
        "DeleteBucketWebsite" => bucket("s3:DeleteBucketWebsite", Owner),
        "GetBucketReplication" => bucket("s3:GetReplicationConfiguration", Owner),
        "PutBucketReplication" | "DeleteBucketReplication" => bucket("s3:PutReplicationConfiguration", Owner),
        "GetBucketLogging" => bucket("s3:GetBucketLogging", Owner),
        "PutBucketLogging" => bucket("s3:PutBucketLogging", Owner),
        "GetBucketAbac" => bucket("s3:GetBucketAbac", Owner),
        "PutBucketAbac" => bucket("s3:PutBucketAbac", Owner),
        "ListenBucketNotification" => bucket("s3:ListenBucketNotification", Owner),
        "GetBucketNotificationConfiguration" => bucket("s3:GetBucketNotification", Owner),
        "PutBucketNotificationConfiguration" => bucket("s3:PutBucketNotification", Owner),
        "GetBucketRequestPayment" => bucket("s3:GetBucketRequestPayment", Owner),
        "PutBucketRequestPayment" => bucket("s3:PutBucketRequestPayment", Owner),
        "GetBucketAccelerateConfiguration" => bucket("s3:GetAccelerateConfiguration", Owner),
        "PutBucketAccelerateConfiguration" => bucket("s3:PutAccelerateConfiguration", Owner),
        "GetBucketAnalyticsConfiguration" | "ListBucketAnalyticsConfigurations" => {
            bucket("s3:GetAnalyticsConfiguration", Owner)
        }
        "DeleteBucketAnalyticsConfiguration" => bucket("s3:PutAnalyticsConfiguration", Owner),
        "GetBucketIntelligentTieringConfiguration" | "ListBucketIntelligentTieringConfigurations" => {
            bucket("s3:GetIntelligentTieringConfiguration", Owner)
        }
        "DeleteBucketIntelligentTieringConfiguration" => bucket("s3:PutIntelligentTieringConfiguration", Owner),
        "GetBucketInventoryConfiguration" | "ListBucketInventoryConfigurations" => {
            bucket("s3:GetInventoryConfiguration", Owner)
        }
        "DeleteBucketInventoryConfiguration" => bucket("s3:PutInventoryConfiguration", Owner),
        "GetBucketMetricsConfiguration" | "ListBucketMetricsConfigurations" => {
            bucket("s3:GetMetricsConfiguration", Owner)
        }
        "DeleteBucketMetricsConfiguration" => bucket("s3:PutMetricsConfiguration", Owner),
        "GetObjectLockConfiguration" => bucket("s3:GetBucketObjectLockConfiguration", Owner),
        "PutObjectLockConfiguration" => bucket("s3:PutBucketObjectLockConfiguration", Owner),
        "PutObject" | "CopyObject" | "CreateMultipartUpload" => PUT,
        "UploadPart" | "UploadPartCopy" | "CompleteMultipartUpload" => Requirement { grant: UploadWriter, ..PUT },
        "AbortMultipartUpload" => object("s3:AbortMultipartUpload", Initiator),
        "ListParts" => object("s3:ListMultipartUploadParts", Initiator),
        "DeleteObject" | "DeleteObjects" | "RenameObject" => DELETE,
        "GetReplicaMarker" | "PutReplicaMarker" => REPLICATE_OBJECT,
        "Commit" => bucket(cairn_iam::history::COMMIT, Owner),
        "GetObject" | "HeadObject" => GET,
        "GetObjectAttributes" => versioned("s3:GetObjectAttributes", "s3:GetObjectVersionAttributes", Object(Read)),
        "GetObjectAcl" => versioned("s3:GetObjectAcl", "s3:GetObjectVersionAcl", Object(ReadAcl)),
        "PutObjectAcl" => PUT_OBJECT_ACL,
        "GetObjectTagging" => GET_OBJECT_TAGS,
        "ListObjectAnnotations" => object("s3:ListObjectAnnotations", Owner),
        "PutObjectTagging" => PUT_OBJECT_TAGS,
        "DeleteObjectTagging" => DELETE_OBJECT_TAGS,
        "GetObjectRetention" => GET_RETENTION,
        "PutObjectRetention" => PUT_RETENTION,
        "GetObjectLegalHold" => GET_LEGAL_HOLD,
        "PutObjectLegalHold" => PUT_LEGAL_HOLD,
        _ => return None,
    })
}

/// The requirement for an S3 action, ignoring case.
pub fn for_action(action: &str) -> Option<Requirement> {
    // The operations whose action has another name.
    const OTHERS: &str = "ListBuckets ListObjects ListObjectVersions ListMultipartUploads ListParts GetBucketCors PutBucketCors \
        GetPublicAccessBlock PutPublicAccessBlock GetBucketEncryption PutBucketEncryption GetBucketLifecycleConfiguration \
        PutBucketLifecycleConfiguration GetObjectLockConfiguration PutObjectLockConfiguration";
    let action = cairn_iam::policy::s3_action(action)?;
    let operation = action.split_once(':')?.1.replace("ObjectVersion", "Object");
    let candidates = OTHERS.split(' ').chain([operation.as_str()]).filter_map(for_operation).chain([
        BYPASS_GOVERNANCE,
        HEAD_BUCKET,
        REPLICATE_DELETE,
    ]);
    candidates
        .flat_map(|it| [it, Requirement { action: it.version_action, ..it }])
        .find(|it| it.action == action)
        .or(Some(Requirement { object: action.contains("Object"), ..bucket(action, Owner) }))
}

/// Conditions of writes that compare with the existing object.
const IF_MATCH: &[&str] = &["if-match", "x-amz-if-match-last-modified-time", "x-amz-if-match-size"];

/// The additional requirements that follow from a request's operation and headers.
pub fn implied(requirement: &Requirement, request_context: &RequestContext<'_>) -> Vec<Requirement> {
    let headers = request_context.headers;
    let writes = requirement.action == PUT.action;
    let tags = request_context.new_tags.as_ref().map_or(headers.contains_key("x-amz-tagging"), |tags| !tags.is_empty());
    let conditional = IF_MATCH.iter().any(|name| headers.contains_key(*name))
        || headers.get_all(http::header::IF_NONE_MATCH).iter().any(|value| value != "*");
    let bypass = text(headers, "x-amz-bypass-governance-retention");
    let implied = [
        // The right to write includes setting the new object's ACL and tags, unless a policy denies that.
        (writes && grants::shares_in_headers(headers), Requirement { grant: requirement.grant, ..PUT_OBJECT_ACL }),
        (writes && tags, Requirement { grant: requirement.grant, ..PUT_OBJECT_TAGS }),
        (writes && headers.contains_key("x-amz-object-lock-mode"), PUT_RETENTION),
        (writes && headers.contains_key("x-amz-object-lock-legal-hold"), PUT_LEGAL_HOLD),
        // The result of a condition reveals something about the existing object. `If-None-Match: *` reveals only that it exists.
        (conditional && (writes || *requirement == DELETE), GET),
        (request_context.operation == "GetObjectAttributes", GET),
        // Events reveal what a listing with the same prefix does.
        (request_context.operation == "ListenBucketNotification", LIST),
        (bypass.is_some_and(|value| value.eq_ignore_ascii_case("true")), BYPASS_GOVERNANCE),
        (headers.contains_key(Stamp::HEADER), if writes { REPLICATE_OBJECT } else { REPLICATE_DELETE }),
    ];
    implied.into_iter().filter_map(|(applies, requirement)| applies.then_some(requirement)).collect()
}

/// Whether an operation with a request body changes an object that must already exist.
pub fn modifies_existing_object(operation: &str) -> bool {
    matches!(operation, "PutObjectAcl" | "PutObjectTagging" | "PutObjectRetention" | "PutObjectLegalHold")
}

/// Whether an operation on an object has the same result whether or not the object exists, unless it has a condition or a version.
pub fn ignores_existing_object(operation: &str) -> bool {
    let writes = for_operation(operation).is_some_and(|requirement| requirement.action == PUT.action);
    writes
        || matches!(
            operation,
            "DeleteObject" | "AbortMultipartUpload" | "ListParts" | "GetReplicaMarker" | "PutReplicaMarker"
        )
}

/// Actions that a policy cannot deny to the root of the owning account, so that a lockout can always be undone.
pub fn is_always_allowed_to_owner(action: &str) -> bool {
    matches!(action, "s3:GetBucketPolicy" | "s3:PutBucketPolicy" | "s3:DeleteBucketPolicy")
}
