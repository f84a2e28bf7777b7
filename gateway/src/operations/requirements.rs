//! The policy action and the ACL permission that an operation requires. Requirements that are also used outside the table of
//! operations are named constants.

use cairn_state_machine::rows::acl::Permission;

use self::Permission::{Read, Write, WriteAcl};
use self::RequiredGrant::{Bucket, Object, Owner};

/// The ownership or ACL permission that the caller's account needs if the bucket policy does not grant the action.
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

pub(super) const fn bucket(action: &'static str, grant: RequiredGrant) -> Requirement {
    Requirement { action, version_action: action, grant, object: false }
}

pub(super) const fn object(action: &'static str, grant: RequiredGrant) -> Requirement {
    Requirement { action, version_action: action, grant, object: true }
}

pub(super) const fn versioned(action: &'static str, version_action: &'static str, grant: RequiredGrant) -> Requirement {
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

/// Required to store the metadata entry that marks an object as a replica.
pub const REPLICATE_OBJECT: Requirement = object("s3:ReplicateObject", Owner);
/// No request needs it, but policies for replication name it.
const REPLICATE_DELETE: Requirement = object("s3:ReplicateDelete", Owner);

pub fn for_operation(operation: &str) -> Option<Requirement> {
    super::find(operation).ok().map(|spec| spec.requirement)
}

/// The requirement for an S3 action, ignoring case.
pub fn for_action(action: &str) -> Option<Requirement> {
    let action = cairn_iam::policy::s3_action(action)?;
    let candidates = super::all().map(|spec| spec.requirement).chain([
        BYPASS_GOVERNANCE,
        HEAD_BUCKET,
        REPLICATE_OBJECT,
        REPLICATE_DELETE,
    ]);
    candidates
        .flat_map(|it| [it, Requirement { action: it.version_action, ..it }])
        .find(|it| it.action == action)
        .or(Some(Requirement { object: action.contains("Object"), ..bucket(action, Owner) }))
}

/// Whether an action reads or changes the bucket policy. A policy cannot grant these to another account, or deny them to the root
/// of the owning account, so that a lockout can always be undone.
pub fn is_policy_action(action: &str) -> bool {
    matches!(action, "s3:GetBucketPolicy" | "s3:PutBucketPolicy" | "s3:DeleteBucketPolicy")
}
