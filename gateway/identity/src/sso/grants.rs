//! Maps the groups that a provider reports for a user to groups and policies of the default account.

use cairn_iam::builtin;
use cairn_iam::entity::{self, Stored};
use cairn_state_machine::RowSource;
use cairn_state_machine::rows::identity::provider::GrantRules;
use cairn_state_machine::rows::identity::{EntityId, EntityKind};

use super::SsoError;
use crate::error::{IdentityError, Result, invalid};
use crate::names;

const RULES_MAX: usize = 256;

/// The most groups and policies of one session. All of them are evaluated for each request.
const GRANTS_MAX: usize = 32;

/// Yields each rule as a value that the provider reports, and the kind and name of the group or policy that it maps to.
fn each_rule(rules: &GrantRules) -> impl Iterator<Item = (&str, EntityKind, &str)> {
    let lists = [(EntityKind::Group, &rules.groups), (EntityKind::Policy, &rules.policies)];
    lists.into_iter().flat_map(|(kind, list)| list.iter().map(move |(value, name)| (&**value, kind, &**name)))
}

/// A built-in policy takes precedence over a managed policy of the same name.
fn find(rows: &dyn RowSource, kind: EntityKind, name: &str) -> Result<Option<Stored>> {
    if names::entity_name(kind, name).is_err() {
        return Ok(None);
    }
    Ok(match builtin::find(name).filter(|_| kind == EntityKind::Policy) {
        Some(id) => entity::get(rows, id)?,
        None => entity::find(rows, EntityId::DEFAULT_ACCOUNT, kind, name)?,
    })
}

/// Rejects rules that name something that does not exist, or that can grant nothing.
pub(super) fn check(rows: &dyn RowSource, rules: &GrantRules) -> Result<()> {
    match each_rule(rules).count() {
        0 if !rules.by_name => return Err(invalid("map at least one value to a group or policy, or map by name")),
        0..=RULES_MAX => {}
        _ => return Err(invalid(format!("a provider has at most {RULES_MAX} mappings"))),
    }
    for (_, kind, name) in each_rule(rules) {
        find(rows, kind, name)?.ok_or_else(|| IdentityError::NotFound(format!("{kind} {name}")))?;
    }
    Ok(())
}

/// The groups and policies that `values` map to. `equal` compares values as the provider does.
pub(super) fn resolve(
    rows: &dyn RowSource,
    rules: &GrantRules,
    values: &[&str],
    equal: fn(&str, &str) -> bool,
) -> Result<Vec<EntityId>, SsoError> {
    let mut grants = Vec::new();
    for value in values {
        let before = grants.len();
        for (_, kind, name) in each_rule(rules).filter(|rule| equal(rule.0, value)) {
            // Deny the login if a mapped group or policy was deleted, because it may have contained a `Deny`.
            let missing = SsoError::Denied("the provider maps this user to a group or policy that no longer exists");
            grants.push(find(rows, kind, name)?.ok_or(missing)?.id);
        }
        for kind in [EntityKind::Group, EntityKind::Policy] {
            if rules.by_name && grants.len() == before {
                grants.extend(find(rows, kind, value)?.filter(|found| equal(&found.name, value)).map(|found| found.id));
            }
        }
    }
    grants.sort_unstable();
    grants.dedup();
    match grants.len() {
        0 => Err(SsoError::Denied("none of the user's groups is mapped to a group or policy")),
        1..=GRANTS_MAX => Ok(grants),
        _ => Err(SsoError::Denied("the user is mapped to too many groups and policies")),
    }
}
