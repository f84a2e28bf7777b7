//! The built-in managed policies. They have no rows, but rows refer to them by id.

use super::EntityId;

/// The name, description and allowed actions of each policy. Its id is its position, counted from 1, so entries may only be
/// appended.
pub const POLICIES: &[(&str, &str, &[&str])] = &[
    (
        "AdministratorAccess",
        "All actions. In the default account, this includes the administration of the cluster.",
        &["*"],
    ),
    ("AmazonS3FullAccess", "All S3 actions on all buckets of the account.", &["s3:*"]),
    ("AmazonS3ReadOnlyAccess", "Reads and lists all buckets of the account.", &["s3:Get*", "s3:List*"]),
    (
        "IAMFullAccess",
        "Manages users, groups, roles and policies, and can therefore grant itself any permission.",
        &["iam:*"],
    ),
    ("IAMReadOnlyAccess", "Reads users, groups, roles and policies.", &["iam:Get*", "iam:List*", "iam:Simulate*"]),
    ("CairnFullAccess", "Administers the cluster.", &["cairn:*"]),
    (
        "CairnReadOnlyAccess",
        "Inspects the cluster and its identities without changing them or reading object data.",
        &["cairn:Get*", "cairn:List*", "cairn:Plan*", "cairn:Check*", "iam:Get*", "iam:List*", "iam:Simulate*"],
    ),
    ("readwrite", "As in MinIO: all S3 actions on all buckets of the account.", &["s3:*"]),
    ("readonly", "As in MinIO: reads all objects, but cannot list them.", &["s3:GetBucketLocation", "s3:GetObject"]),
    ("writeonly", "As in MinIO: uploads objects to all buckets of the account.", &["s3:PutObject"]),
    ("consoleAdmin", "As in MinIO: all actions, like AdministratorAccess.", &["*"]),
];

/// The entry of [`POLICIES`] with this id.
pub fn policy(id: EntityId) -> Option<&'static (&'static str, &'static str, &'static [&'static str])> {
    POLICIES.get(usize::try_from(id.0).ok()?.checked_sub(1)?)
}
