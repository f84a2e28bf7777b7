//! The built-in managed policies. Every account can attach them, and none can change them.

use cairn_core::{LogIndex, WallTime};
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId, EntityRow, ManagedPolicy};

/// The name, description and allowed actions of each policy. Its id is its position, counted from 1, so entries may only be
/// appended.
const POLICIES: &[(&str, &str, &[&str])] = &[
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

pub fn ids() -> impl Iterator<Item = EntityId> {
    (1..=POLICIES.len() as u64).map(EntityId)
}

/// Looks up a policy by name, ignoring case.
pub fn find(name: &str) -> Option<EntityId> {
    ids().zip(POLICIES).find(|(_, policy)| policy.0.eq_ignore_ascii_case(name)).map(|(id, _)| id)
}

/// The row that a built-in policy would have.
pub(crate) fn row(id: EntityId) -> Option<EntityRow> {
    let (name, description, actions) = POLICIES.get(usize::try_from(id.0).ok()?.checked_sub(1)?)?;
    let statement = serde_json::json!({"Effect": "Allow", "Action": actions, "Resource": "*"});
    let document = format!(r#"{{"Version":"2012-10-17","Statement":[{statement}]}}"#);
    let policy = ManagedPolicy::new((*description).to_owned(), document, WallTime(0));
    let entity = Entity::new(EntityId::DEFAULT_ACCOUNT, *name, Detail::Policy(policy));
    Some(EntityRow {
        entity,
        created: WallTime(0),
        changed: LogIndex(0),
        sessions_revoked: None,
        counts: None,
        bytes: 0,
    })
}
