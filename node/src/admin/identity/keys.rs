//! Access keys. A secret key is returned only by the request that generates it.

use std::sync::Arc;

use cairn_admin_api::api::identity::{
    AddRootKeyRequest, ChangeKeyRequest, ImportedKey, Key, KeyAction, KeyComparison, KeyPage, ListKeysRequest, NewKey,
    RootKey,
};
use cairn_core::WallTime;
use cairn_iam::entity::{self, Stored};
use cairn_identity::{Access, Caller, Directory, IdentityError, KeyLimits, KeyOwner};
use cairn_state_machine::Row;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::identity::EntityKind;

use super::{Attempt, refuse, select_account};
use crate::api_error::Result;

/// The most users whose keys are on one page.
const PAGE_USERS_MAX: usize = 200;

fn describe(access: &Access<'_>, owner: &Stored, id: &str, row: &AccessKeyRow) -> Key {
    Key {
        access_key: id.to_owned(),
        user: (owner.kind() == EntityKind::User).then(|| owner.name.clone()),
        active: row.active,
        expired: row.expires.is_some_and(|expires| expires <= access.now()),
        undecryptable: !access.is_decryptable(id, row),
        site_key: row.is_site_key.is_some(),
        created_ms: row.created.as_millis(),
        expires_ms: row.expires.map(WallTime::as_millis),
        last_used_ms: row.last_used.map(WallTime::as_millis),
        policy: row.policy.clone(),
    }
}

pub(super) fn of_owner(access: &mut Access<'_>, owner: KeyOwner<'_>) -> Attempt<Vec<Key>> {
    let (owner, keys) = access.list_keys(owner)?;
    Ok(keys.iter().map(|(id, row)| describe(access, &owner, id, row)).collect())
}

fn new_key(key: &cairn_identity::NewKey, expires_ms: Option<u64>) -> NewKey {
    NewKey { access_key: key.access_key.clone(), secret_key: key.secret_key.to_string(), expires_ms }
}

pub(super) fn root_key(key: &cairn_identity::NewKey) -> RootKey {
    RootKey { name: key.owner.name.clone(), id: key.owner.unique_id(), key: new_key(key, None) }
}

pub(super) fn add(
    access: &mut Access<'_>,
    user: &str,
    expires_in_seconds: Option<u64>,
    policy: Option<String>,
) -> Attempt<NewKey> {
    let now = access.now().as_millis();
    let expires_ms = expires_in_seconds.map(|seconds| now.saturating_add(seconds.saturating_mul(1000)));
    let limits = KeyLimits { expires: expires_ms.map(WallTime), policy };
    Ok(new_key(&access.create_key(KeyOwner::User(user), &limits)?, expires_ms))
}

pub async fn add_root(directory: Arc<Directory>, caller: Caller, request: AddRootKeyRequest) -> Result<RootKey> {
    let created = directory.run(&caller, |access| {
        select_account(access, request.account.as_deref())?;
        access.create_key(KeyOwner::Account, &KeyLimits::default())
    });
    Ok(root_key(&created.await?))
}

pub async fn list(directory: Arc<Directory>, caller: Caller, request: ListKeysRequest) -> Result<KeyPage> {
    let listed = directory.run(&caller, |access| {
        select_account(access, request.account.as_deref())?;
        let owner = match (&request.user, request.root, &request.after) {
            (None, false, after) => return list_all(access, after.as_deref()),
            (None, true, None) => KeyOwner::Account,
            (Some(user), false, None) => KeyOwner::User(user),
            _ => return refuse("only one of user, root and after can be given"),
        };
        Ok(KeyPage { keys: of_owner(access, owner)?, next: None })
    });
    Ok(listed.await?)
}

fn list_all(access: &mut Access<'_>, after: Option<&str>) -> Attempt<KeyPage> {
    let users = access.list(EntityKind::User, "/", after, PAGE_USERS_MAX)?;
    let mut keys = if after.is_none() { of_owner(access, KeyOwner::Account)? } else { Vec::new() };
    for user in &users.entities {
        keys.extend(of_owner(access, KeyOwner::User(&user.name))?);
    }
    Ok(KeyPage { keys, next: users.next })
}

/// Tests whether a key has a given secret. That allows guessing, so the caller must be allowed to create keys for the key's
/// owner, in which case a correct guess gains it nothing.
pub async fn compare(directory: Arc<Directory>, caller: Caller, request: ImportedKey) -> Result<KeyComparison> {
    let compared = directory.run(&caller, |access| {
        let id = &request.access_key;
        // A plan compares each key before it changes anything, so this is where it learns that an import would be refused.
        if let Some(policy) = &request.policy {
            access.check_key_policy(policy)?;
        }
        let (owner, row) = access.open_key(None, id, "iam:CreateAccessKey")?;
        let same_secret = access.has_secret(id, &row, &request.secret_key);
        Ok(KeyComparison { key: describe(access, &owner, id, &row), same_secret })
    });
    Ok(compared.await?)
}

/// Returns the key as it was before the change.
pub async fn change(directory: Arc<Directory>, caller: Caller, request: ChangeKeyRequest) -> Result<Key> {
    Ok(directory.run(&caller, |access| change_key(access, &request)).await?)
}

pub fn change_key(access: &mut Access<'_>, request: &ChangeKeyRequest) -> Attempt<Key> {
    let ChangeKeyRequest { access_key: id, action, force, dry_run } = request;
    // Only a caller with `cairn:GetAccount` can reach the keys of other accounts. For other callers, the key is unknown.
    if access.caller().authorize_cluster("cairn:GetAccount").is_ok()
        && let Some(row) = AccessKeyRow::get(access.view(), id)?
    {
        let account = entity::require(access.view(), row.owner)?.account;
        access.use_account(&account.to_string())?;
    }
    let permission = if *action == KeyAction::Remove { "iam:DeleteAccessKey" } else { "iam:UpdateAccessKey" };
    let (owner, row) = access.open_key(None, id, permission)?;
    if *action != KeyAction::Enable {
        // The state machine keeps one enabled root key, but cannot tell whether that one can be decrypted. Clients must not be
        // left with the site key, which fails at the other site.
        let is_usable = |key: &Key| key.access_key != *id && key.active && !key.undecryptable && !key.site_key;
        if row.is_root() && !of_owner(access, KeyOwner::Account)?.iter().any(is_usable) {
            return Err(IdentityError::InUse(format!("{id} is the last usable root key: add another one first")));
        }
        if !force && access.principal().permanent_key() == Some(id.as_str()) {
            let message = format!("{id} signs this request: use another key, or --force");
            return Err(IdentityError::InUse(message));
        }
    }
    match action {
        _ if *dry_run => {}
        KeyAction::Remove => access.delete_key(None, id)?,
        KeyAction::Enable | KeyAction::Disable => access.set_key_active(None, id, *action == KeyAction::Enable)?,
    }
    Ok(describe(access, &owner, id, &row))
}
