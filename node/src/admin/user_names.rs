//! How the log and the usage reports name a user.

use cairn_iam::entity::Stored;
use cairn_state_machine::rows::identity::EntityId;

/// Adds the account to a user's name, except for the default account. Users of different accounts can share a name.
pub(super) fn qualified(user: &str, account: &str) -> String {
    if account.parse().ok() == Some(EntityId::DEFAULT_ACCOUNT) { user.to_owned() } else { format!("{account}/{user}") }
}

pub(super) fn of_entity(entity: &Stored) -> String {
    qualified(if entity.id.is_account() { "root" } else { &entity.name }, &entity.account.to_string())
}
