//! The built-in managed policies. Every account can attach them, and none can change them.

use cairn_core::{LogIndex, WallTime};
use cairn_state_machine::rows::identity::builtin::{POLICIES, policy};
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId, EntityRow, ManagedPolicy};

pub fn ids() -> impl Iterator<Item = EntityId> {
    (1..=POLICIES.len() as u64).map(EntityId)
}

/// Looks up a policy by name, ignoring case.
pub fn find(name: &str) -> Option<EntityId> {
    ids().zip(POLICIES).find(|(_, policy)| policy.0.eq_ignore_ascii_case(name)).map(|(id, _)| id)
}

/// The row that a built-in policy would have.
pub(crate) fn row(id: EntityId) -> Option<EntityRow> {
    let (name, description, actions) = policy(id)?;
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
