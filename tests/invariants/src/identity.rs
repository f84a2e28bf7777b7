//! Invariant 18: entities, their names, their links and their access keys agree.

use std::collections::BTreeMap;

use crate::Loaded;
use crate::ledgers::compare;
use cairn_state_machine::rows::identity::{EntityId, EntityKind, EntityNameRow, Link, LinkRow, LinkSource};

/// The names, links and counts are exactly those that follow from the entities and the access keys.
pub(crate) fn identity_indexes_match(rows: &Loaded, violations: &mut Vec<String>) {
    let (mut names, mut links, mut counts) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::<_, [u64; 6]>::new());
    for (id, row) in &rows.entities {
        let entity = &row.entity;
        if names.insert(entity.name_key(), EntityNameRow { id: *id }).is_some() {
            violations.push(format!("two entities are called {}", entity.name));
        }
        for (target, _) in entity.references() {
            links.insert(Link { account: entity.account, target, source: LinkSource::Entity(*id) }, LinkRow);
        }
        counts.entry(entity.account).or_default();
        if *id != EntityId::DEFAULT_ACCOUNT {
            counts.entry(entity.name_key().account).or_default()[entity.kind() as usize] += 1;
        }
    }
    for (id, key) in rows.access_keys.iter().filter(|(_, key)| !key.retired) {
        let account = rows.entities.get(&key.owner).map_or(key.owner, |owner| owner.entity.account);
        links.insert(Link { account, target: key.owner, source: LinkSource::Key(id.clone()) }, LinkRow);
    }
    let mut bytes = BTreeMap::<_, u64>::new();
    for entity in rows.entities.values().map(|row| &row.entity) {
        entity
            .charged_account()
            .into_iter()
            .for_each(|id| *bytes.entry(id).or_default() += entity.encoded_len() as u64);
    }
    for key in rows.access_keys.values() {
        let account = rows.entities.get(&key.owner).and_then(|owner| owner.entity.charged_account());
        if let (Some(account), Some(policy)) = (account, &key.policy) {
            *bytes.entry(account).or_default() += policy.len() as u64;
        }
    }
    let recorded = rows.entities.iter().filter(|(_, row)| row.bytes > 0).map(|(id, row)| (*id, row.bytes));
    compare(&bytes, &recorded.collect(), violations);
    compare(&names, &rows.entity_names, violations);
    compare(&links, &rows.links, violations);
    compare(&counts, &rows.entities.iter().filter_map(|(id, row)| Some((*id, row.counts?))).collect(), violations);
}

/// Every group, attached policy and key owner exists, and a root key is enabled.
pub(crate) fn identity_references_exist(rows: &Loaded, violations: &mut Vec<String>) {
    let describe = |id| rows.entities.get(&id).map(|row| (row.entity.account, row.entity.kind()));
    for (id, row) in &rows.entities {
        for (target, kind) in row.entity.references() {
            if !target.is_builtin() && describe(target) != Some((row.entity.account, kind)) {
                violations.push(format!("entity {id} refers to the missing {kind} {target}"));
            }
        }
    }
    for (id, key) in &rows.access_keys {
        if !matches!(describe(key.owner), Some((_, EntityKind::Account | EntityKind::User))) {
            violations.push(format!("access key {id} has no owner"));
        }
    }
    for id in rows.limits.keys().filter(|id| describe(**id).is_none()) {
        violations.push(format!("the missing entity {id} has limits"));
    }
    if !rows.entities.is_empty() && !rows.access_keys.values().any(|key| key.is_root() && key.active) {
        violations.push("no root key is enabled".into());
    }
}
