//! Entities and access keys. Keeps their names unique, their references valid and their links complete (invariant 18).
//!
//! The guard of a request fails if a `changed` index that it checks has advanced. So every change that can reduce a permission
//! advances one: that of the user's access keys if a user changes, and that of the account if a group, role or policy does.

use std::rc::Rc;

use cairn_core::WallTime;
use minicbor::bytes::ByteVec;

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::apply::{capacity, standby};
use crate::arithmetic::{OutOfRange, total};
use crate::batch::RELEASE_0_4_VERSION;
use crate::operation::IdentityChange;
use crate::outcome::{Outcome, Rejection};
use crate::row::Row;
use crate::rows::access_key::{
    ACCESS_KEY_ID_BYTES_MAX, AccessKeyRow, ENCRYPTED_SECRET_BYTES_MAX, KEY_POLICY_BYTES_MAX,
};
use crate::rows::identity::{
    ACCOUNT_BYTES_MAX, ACCOUNT_ENTITIES_MAX, ATTACHED_POLICIES_MAX, DEFAULT_ACCOUNT_ENTITIES_MAX, Detail,
    ENTITY_BYTES_MAX, Entity, EntityId, EntityKind, EntityNameRow, EntityRow, GROUPS_PER_USER_MAX, KEYS_PER_USER_MAX,
    Link, LinkRow, LinkSource, NAME_BYTES_MAX,
};
use crate::rows::limit::LimitRow;
use crate::rows::login::{LoginId, REVOKED_LOGIN_RETENTION_MS, RevokedLoginRow};
use crate::rows::owner::OwnerRow;

const ROOT: EntityId = EntityId::DEFAULT_ACCOUNT;

/// How many rows of expired logins one revocation deletes.
const LOGINS_COLLECTED_MAX: usize = 16;

pub(crate) fn apply(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    changes: &[IdentityChange],
) -> Result<Outcome, Stop> {
    for change in changes {
        match change {
            IdentityChange::Create(id, entity, created) => create(rows, context, *id, entity, *created),
            IdentityChange::Update(id, entity) => update(rows, context, *id, entity),
            IdentityChange::Delete(id) => delete(rows, context, *id),
            IdentityChange::RevokeSessions(id) => revoke_sessions(rows, context, *id, context.time),
            IdentityChange::AddKey { id, owner, encrypted_secret, expires, created, policy } => {
                let key = new_key(context, *owner, encrypted_secret);
                add_key(
                    rows,
                    context,
                    id,
                    AccessKeyRow { expires: *expires, created: *created, policy: policy.clone(), ..key },
                )
            }
            IdentityChange::SetKeyActive(id, active) => set_key_active(rows, context, id, *active),
            IdentityChange::RemoveKey(id) => dispensable_key(rows, id).and_then(|_| remove_key(rows, id)).map(drop),
            IdentityChange::RetireKey(id) => dispensable_key(rows, id).and_then(|_| retire_key(rows, context, id)),
            IdentityChange::RecordKeyUse(id) => match rows.get::<AccessKeyRow>(id)? {
                Some(key) => rows.put(id, AccessKeyRow { last_used: Some(context.time), ..(*key).clone() }),
                None => Ok(()),
            },
            IdentityChange::RevokeLogin(id) => revoke_login(rows, context, *id),
        }?;
    }
    Ok(Outcome::Done)
}

pub(crate) fn revoke_sessions(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: EntityId,
    time: WallTime,
) -> Result<(), Stop> {
    let row = EntityRow { sessions_revoked: Some((context.index, time)), ..(*existing(rows, id)?).clone() };
    put_changed(rows, context, id, row)
}

/// Records a revoked login. It also deletes several expired rows, so the table needs no other garbage collection.
fn revoke_login(rows: &mut Transaction<'_>, context: &Context<'_>, id: LoginId) -> Result<(), Stop> {
    let is_obsolete = |id: LoginId| id.expires.0.saturating_add(REVOKED_LOGIN_RETENTION_MS) < context.lock_time.0;
    if is_obsolete(id) || rows.get::<RevokedLoginRow>(&id)?.is_some() {
        return Err(Rejection::Conflict.into());
    }
    for (key, _) in rows.first::<RevokedLoginRow>(&[RevokedLoginRow::TABLE as u8], LOGINS_COLLECTED_MAX)? {
        if is_obsolete(RevokedLoginRow::parse_key(&key)?) {
            rows.remove_at::<RevokedLoginRow>(&key)?;
        }
    }
    rows.put(&id, RevokedLoginRow)
}

pub(crate) fn create_default_account(rows: &mut Transaction<'_>, context: &Context<'_>) -> Result<(), Stop> {
    insert(rows, context, ROOT, &Entity::new(ROOT, "default", Detail::Account), context.time)
}

fn existing(rows: &mut Transaction<'_>, id: EntityId) -> Result<Rc<EntityRow>, Stop> {
    rows.get::<EntityRow>(&id)?.ok_or_else(|| unknown("user, group, role, policy or account"))
}

fn limit(what: &str, limit: usize) -> Stop {
    Rejection::LimitExceeded { what: what.into(), limit: limit as u64 }.into()
}

fn in_use(by: &str) -> Stop {
    Rejection::EntityInUse { by: by.into() }.into()
}

fn validate(entity: &Entity) -> Result<(), Stop> {
    let kind = entity.kind();
    let has_policies = !entity.attached_policies.is_empty() || !entity.inline_policies.is_empty();
    if entity.name.is_empty() || entity.name.len() > NAME_BYTES_MAX {
        Err(malformed("the name is empty or too long"))
    } else if has_policies && !matches!(kind, EntityKind::User | EntityKind::Group | EntityKind::Role) {
        Err(malformed("only users, groups and roles have policies"))
    } else if !entity.groups.is_empty() && kind != EntityKind::User {
        Err(malformed("only users are members of groups"))
    } else if matches!(&entity.detail, Detail::Policy(policy) if policy.version(policy.default_version).is_none()) {
        Err(malformed("the default version of the policy does not exist"))
    } else if entity.groups.len() > GROUPS_PER_USER_MAX {
        Err(limit("groups per user", GROUPS_PER_USER_MAX))
    } else if entity.attached_policies.len() > ATTACHED_POLICIES_MAX {
        Err(limit("attached policies", ATTACHED_POLICIES_MAX))
    } else if entity.encoded_len() > ENTITY_BYTES_MAX {
        Err(limit("bytes per entity", ENTITY_BYTES_MAX))
    } else {
        Ok(())
    }
}

fn create(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: EntityId,
    entity: &Entity,
    created: WallTime,
) -> Result<(), Stop> {
    if id.is_builtin() || (entity.kind() == EntityKind::Account) != (entity.account == id) {
        return Err(malformed("the id does not fit the kind of entity"));
    }
    if rows.get::<EntityRow>(&id)?.is_some() {
        return Err(Rejection::Conflict.into());
    }
    insert(rows, context, id, entity, created)?;
    count(rows, context, entity, 1)
}

fn insert(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: EntityId,
    entity: &Entity,
    created: WallTime,
) -> Result<(), Stop> {
    index(rows, context, id, entity, None)?;
    let counts = (entity.kind() == EntityKind::Account).then_some([0; 6]);
    let (entity, changed) = (entity.clone(), context.index);
    rows.put(&id, EntityRow { entity, created, changed, sessions_revoked: None, counts, bytes: 0 })
}

fn count(rows: &mut Transaction<'_>, context: &Context<'_>, entity: &Entity, delta: i64) -> Result<(), Stop> {
    let id = entity.name_key().account;
    let account = rows.get::<EntityRow>(&id)?.ok_or_else(|| unknown("account"))?;
    let mut counts = account.counts.ok_or_else(|| unknown("account"))?;
    let max = if id == ROOT { DEFAULT_ACCOUNT_ENTITIES_MAX } else { ACCOUNT_ENTITIES_MAX };
    if delta > 0 && total(counts)? >= max && !context.is_checked_by_primary() {
        return Err(limit("users, groups, roles and policies per account", max as usize));
    }
    let count = &mut counts[entity.kind() as usize];
    *count = count.checked_add_signed(delta).ok_or(OutOfRange::Underflow)?;
    rows.put(&id, EntityRow { counts: Some(counts), ..(*account).clone() })
}

/// Adds the size of an entity to its account, or subtracts it.
fn charge(rows: &mut Transaction<'_>, entity: &Entity, sign: i64) -> Result<(), Stop> {
    let Some(id) = entity.charged_account() else { return Ok(()) };
    charge_bytes(rows, id, sign.saturating_mul(entity.encoded_len() as i64))
}

/// Like [`charge`], for the policy of a restricted key.
fn charge_key(rows: &mut Transaction<'_>, key: &AccessKeyRow, sign: i64) -> Result<(), Stop> {
    let Some(policy) = &key.policy else { return Ok(()) };
    let Some(id) = existing(rows, key.owner)?.entity.charged_account() else { return Ok(()) };
    charge_bytes(rows, id, sign.saturating_mul(policy.len() as i64))
}

fn charge_bytes(rows: &mut Transaction<'_>, id: EntityId, change: i64) -> Result<(), Stop> {
    let account = rows.get::<EntityRow>(&id)?.ok_or_else(|| unknown("account"))?;
    let bytes = account.bytes.checked_add_signed(change);
    let bytes = bytes.ok_or(OutOfRange::Underflow)?;
    rows.put(&id, EntityRow { bytes, ..(*account).clone() })
}

/// Called only after growth, because a forced promotion can leave an account above its limit, and it must be able to shrink.
fn check_account_size(rows: &mut Transaction<'_>, context: &Context<'_>, entity: &Entity) -> Result<(), Stop> {
    let Some(id) = entity.charged_account() else { return Ok(()) };
    if existing(rows, id)?.bytes > ACCOUNT_BYTES_MAX as u64 && !context.is_checked_by_primary() {
        return Err(limit("bytes of users, groups, roles and policies per account", ACCOUNT_BYTES_MAX));
    }
    Ok(())
}

/// Adds the name and the links of an entity. The references that it had `before` are known to be valid, and are not read
/// again, so that an entity with many large policies stays within the operation's budget.
fn index(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: EntityId,
    entity: &Entity,
    before: Option<&Entity>,
) -> Result<(), Stop> {
    validate(entity)?;
    charge(rows, entity, 1)?;
    if before.is_none_or(|before| before.encoded_len() < entity.encoded_len()) {
        check_account_size(rows, context, entity)?;
    }
    if rows.get::<EntityNameRow>(&entity.name_key())?.is_some() {
        return Err(Rejection::NameTaken.into());
    }
    rows.put(&entity.name_key(), EntityNameRow { id })?;
    for reference @ (target, kind) in entity.references() {
        let known = before.is_some_and(|before| before.references().any(|old| old == reference));
        if !(known || (kind == EntityKind::Policy && target.is_builtin())) {
            check_reference(rows, context, entity.account, reference)?;
        }
        rows.put(&Link { account: entity.account, target, source: LinkSource::Entity(id) }, LinkRow)?;
    }
    Ok(())
}

fn check_reference(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    account: EntityId,
    (target, kind): (EntityId, EntityKind),
) -> Result<(), Stop> {
    // A standby can receive all references of an entity at once, and reading their rows could exceed the operation's budget.
    if context.is_checked_by_primary() && !rows.keys::<EntityRow>(&EntityRow::key(&target), 1)?.is_empty() {
        return Ok(());
    }
    let row = existing(rows, target)?;
    if row.entity.kind() != kind || row.entity.account != account {
        return Err(malformed("a group or policy must belong to the same account"));
    }
    Ok(())
}

fn unindex(rows: &mut Transaction<'_>, id: EntityId, entity: &Entity) -> Result<(), Stop> {
    for (target, _) in entity.references() {
        rows.remove::<LinkRow>(&Link { account: entity.account, target, source: LinkSource::Entity(id) })?;
    }
    charge(rows, entity, -1)?;
    rows.remove::<EntityNameRow>(&entity.name_key())
}

fn update(rows: &mut Transaction<'_>, context: &Context<'_>, id: EntityId, entity: &Entity) -> Result<(), Stop> {
    let row = existing(rows, id)?;
    if (row.entity.account, row.entity.kind()) != (entity.account, entity.kind()) {
        return Err(malformed("the account and the kind of an entity cannot change"));
    }
    if context.machine_version >= RELEASE_0_4_VERSION && entity.encoded_len() > row.entity.encoded_len() {
        capacity::admit_row(rows)?;
    }
    unindex(rows, id, &row.entity)?;
    index(rows, context, id, entity, Some(&row.entity))?;
    put_changed(rows, context, id, EntityRow { entity: entity.clone(), ..(*row).clone() })
}

/// Stores a changed entity, and invalidates the authorization decisions that depend on it.
fn put_changed(rows: &mut Transaction<'_>, context: &Context<'_>, id: EntityId, row: EntityRow) -> Result<(), Stop> {
    let (account, kind) = (row.entity.account, row.entity.kind());
    rows.put(&id, EntityRow { changed: context.index, ..row })?;
    if kind != EntityKind::User {
        return touch_account(rows, context, account);
    }
    touch_keys(rows, context, account, id)
}

/// Makes the gateways reload every principal that derives from an entity, including the root of an account.
pub(crate) fn invalidate_principals(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: EntityId,
) -> Result<(), Stop> {
    let row = existing(rows, id)?;
    if row.entity.kind() != EntityKind::User {
        touch_account(rows, context, row.entity.account)?;
    }
    // Skip the cluster's root keys: no limit applies to them, so their principals need no reload.
    match row.entity.kind() {
        EntityKind::Account | EntityKind::User if id != ROOT => touch_keys(rows, context, row.entity.account, id),
        _ => Ok(()),
    }
}

fn touch_keys(rows: &mut Transaction<'_>, context: &Context<'_>, account: EntityId, id: EntityId) -> Result<(), Stop> {
    for key in keys_of(rows, account, id)? {
        let row = rows.require::<AccessKeyRow>(&key)?;
        rows.put(&key, AccessKeyRow { changed: context.index, ..(*row).clone() })?;
    }
    Ok(())
}

fn touch_account(rows: &mut Transaction<'_>, context: &Context<'_>, id: EntityId) -> Result<(), Stop> {
    let row = rows.require::<EntityRow>(&id)?;
    rows.put(&id, EntityRow { changed: context.index, ..(*row).clone() })
}

fn delete(rows: &mut Transaction<'_>, context: &Context<'_>, id: EntityId) -> Result<(), Stop> {
    let row = existing(rows, id)?;
    let (account, kind) = (row.entity.account, row.entity.kind());
    if id == ROOT {
        return Err(in_use("the cluster's root keys"));
    }
    if row.counts.is_some_and(|counts| counts != [0; 6]) {
        return Err(in_use("its users, groups, roles, policies or identity providers"));
    }
    if kind == EntityKind::Account {
        if rows.get::<OwnerRow>(&id.to_string())?.is_some_and(|owner| owner.buckets > 0) {
            return Err(in_use("its buckets"));
        }
        rows.remove::<OwnerRow>(&id.to_string())?;
    }
    if matches!(kind, EntityKind::Account | EntityKind::User) {
        for key in keys_of(rows, account, id)? {
            remove_key(rows, &key)?;
        }
    } else if !rows.keys::<LinkRow>(&LinkRow::prefix(account, id), 1)?.is_empty() {
        return Err(in_use(if kind == EntityKind::Group { "its members" } else { "users, groups or roles" }));
    } else {
        touch_account(rows, context, account)?;
    }
    unindex(rows, id, &row.entity)?;
    count(rows, context, &row.entity, -1)?;
    if rows.get::<LimitRow>(&id)?.is_some() {
        rows.remove::<LimitRow>(&id)?;
    }
    rows.remove::<EntityRow>(&id)
}

fn keys_of(rows: &mut Transaction<'_>, account: EntityId, owner: EntityId) -> Result<Vec<String>, Stop> {
    let mut keys = Vec::new();
    for (key, _) in rows.all::<LinkRow>(&LinkRow::prefix(account, owner))? {
        if let LinkSource::Key(id) = LinkRow::parse_key(&key)?.source {
            keys.push(id);
        }
    }
    Ok(keys)
}

fn new_key(context: &Context<'_>, owner: EntityId, encrypted_secret: &ByteVec) -> AccessKeyRow {
    AccessKeyRow {
        encrypted_secret: encrypted_secret.clone(),
        owner,
        created: context.time,
        generation: context.index,
        changed: context.index,
        active: true,
        expires: None,
        last_used: None,
        retired: false,
        is_site_key: None,
        policy: None,
    }
}

fn put_key(rows: &mut Transaction<'_>, id: &String, key: AccessKeyRow) -> Result<(), Stop> {
    if id.is_empty() || id.len() > ACCESS_KEY_ID_BYTES_MAX {
        return Err(malformed("the access key id is empty or too long"));
    }
    if key.encrypted_secret.is_empty() || key.encrypted_secret.len() > ENCRYPTED_SECRET_BYTES_MAX {
        return Err(malformed("the encrypted secret is empty or too long"));
    }
    let link = key_link(rows, id, key.owner)?;
    rows.put(&link, LinkRow)?;
    rows.put(id, key)
}

fn key_link(rows: &mut Transaction<'_>, id: &str, owner: EntityId) -> Result<Link, Stop> {
    Ok(Link { account: existing(rows, owner)?.entity.account, target: owner, source: LinkSource::Key(id.to_owned()) })
}

fn add_key(rows: &mut Transaction<'_>, context: &Context<'_>, id: &String, key: AccessKeyRow) -> Result<(), Stop> {
    let owner = existing(rows, key.owner)?;
    if !matches!(owner.entity.kind(), EntityKind::Account | EntityKind::User) {
        return Err(malformed("only users and accounts have access keys"));
    }
    if key.is_root() && key.expires.is_some() {
        return Err(malformed("a root key cannot expire"));
    }
    if key.policy.is_some() && owner.entity.kind() != EntityKind::User {
        return Err(malformed("a root key cannot be restricted"));
    }
    if key.policy.as_ref().is_some_and(|policy| policy.len() > KEY_POLICY_BYTES_MAX) {
        return Err(limit("bytes in the policy of an access key", KEY_POLICY_BYTES_MAX));
    }
    // When the primary removes a root key, a standby keeps it as retired. The primary may then reuse the id, so on a standby a
    // retired key does not count as taken.
    let is_received = standby::site(rows)?.is_some_and(|site| site.state.role.receives());
    if rows.get::<AccessKeyRow>(id)?.is_some_and(|row| !(row.retired && is_received)) {
        return Err(Rejection::NameTaken.into());
    }
    if rows.keys::<LinkRow>(&LinkRow::prefix(owner.entity.account, key.owner), KEYS_PER_USER_MAX)?.len()
        == KEYS_PER_USER_MAX
    {
        return Err(limit("access keys", KEYS_PER_USER_MAX));
    }
    charge_key(rows, &key, 1)?;
    if key.policy.is_some() {
        check_account_size(rows, context, &owner.entity)?;
    }
    put_key(rows, id, key)
}

/// Adds a root key, or replaces its secret and enables it. The number of keys is not limited here, so that an operator can
/// always regain access.
pub(crate) fn put_root_key(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: &String,
    encrypted_secret: &ByteVec,
) -> Result<Outcome, Stop> {
    let new = new_key(context, ROOT, encrypted_secret);
    let key = match rows.get::<AccessKeyRow>(id)? {
        Some(key) if !key.is_root() => return Err(Rejection::NameTaken.into()),
        Some(key) if key.active && key.is_site_key.is_some() => return Err(Rejection::NameTaken.into()),
        Some(key) if key.active && key.encrypted_secret == *encrypted_secret => return Ok(Outcome::Done),
        Some(key) => AccessKeyRow { created: key.created, ..new },
        None => new,
    };
    put_key(rows, id, key).map(|()| Outcome::Done)
}

/// Stores the site key under an unused id, and retires the previous one.
pub(super) fn put_site_key(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: &String,
    encrypted_secret: &ByteVec,
) -> Result<(), Stop> {
    if rows.get::<AccessKeyRow>(id)?.is_some() {
        return Err(Rejection::NameTaken.into());
    }
    for other in keys_of(rows, ROOT, ROOT)? {
        if rows.require::<AccessKeyRow>(&other)?.is_site_key.is_some() {
            retire_key(rows, context, &other)?;
        }
    }
    put_key(rows, id, AccessKeyRow { is_site_key: Some(true), ..new_key(context, ROOT, encrypted_secret) })
}

fn existing_key(rows: &mut Transaction<'_>, id: &String) -> Result<Rc<AccessKeyRow>, Stop> {
    rows.get::<AccessKeyRow>(id)?.filter(|key| !key.retired).ok_or_else(|| unknown("access key"))
}

/// Reads a key that is about to be disabled or removed. Rejects the operation if it is the site key, or the last active root key.
fn dispensable_key(rows: &mut Transaction<'_>, id: &String) -> Result<Rc<AccessKeyRow>, Stop> {
    let key = existing_key(rows, id)?;
    if !key.is_root() {
        return Ok(key);
    }
    if key.is_site_key.is_some() {
        return Err(in_use("this site, as its site key; replace it with `cairn standby set --new-site-key`"));
    }
    for other in keys_of(rows, ROOT, ROOT)?.iter().filter(|other| *other != id) {
        if rows.require::<AccessKeyRow>(other)?.active {
            return Ok(key);
        }
    }
    Err(Rejection::LastRootKey.into())
}

fn set_key_active(rows: &mut Transaction<'_>, context: &Context<'_>, id: &String, active: bool) -> Result<(), Stop> {
    let key = match active {
        true => existing_key(rows, id)?,
        false => dispensable_key(rows, id)?,
    };
    if key.active == active {
        return Ok(());
    }
    rows.put(id, AccessKeyRow { active, generation: context.index, changed: context.index, ..(*key).clone() })
}

/// Returns the row that it has removed.
fn remove_key(rows: &mut Transaction<'_>, id: &String) -> Result<Rc<AccessKeyRow>, Stop> {
    let key = existing_key(rows, id)?;
    let link = key_link(rows, id, key.owner)?;
    charge_key(rows, &key, -1)?;
    rows.remove::<LinkRow>(&link)?;
    rows.remove::<AccessKeyRow>(id).map(|()| key)
}

fn retire_key(rows: &mut Transaction<'_>, context: &Context<'_>, id: &String) -> Result<(), Stop> {
    let (key, index) = (Rc::unwrap_or_clone(remove_key(rows, id)?), context.index);
    rows.put(id, AccessKeyRow { active: false, retired: true, generation: index, changed: index, ..key })
}
