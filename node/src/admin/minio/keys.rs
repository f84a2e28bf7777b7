//! `mc admin accesskey` and `mc admin user svcacct`. A service account of MinIO is a further access key of a user.

use cairn_admin_api::api::identity::{ChangeKeyRequest, KeyAction};
use cairn_admin_api::format::timestamp;
use cairn_core::WallTime;
use cairn_iam::PrincipalKind;
use cairn_iam::entity::Stored;
use cairn_identity::{Access, IdentityError, KeyLimits, KeyOwner};
use cairn_state_machine::Row as _;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::identity::EntityKind;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::call::Call;
use crate::admin::identity::{self, Attempt};
use crate::api_error::{Result, invalid};

/// MinIO writes "never" as the Unix epoch.
const NEVER: WallTime = WallTime(0);

/// The request body. MinIO's `name` and `description` fields are ignored, because Cairn does not store them.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NewKey {
    target_user: String,
    access_key: String,
    secret_key: String,
    policy: Value,
    expiration: Option<String>,
}

fn parse_expiry(text: &str) -> Result<WallTime> {
    let seconds = OffsetDateTime::parse(text, &Rfc3339).map_err(invalid)?.unix_timestamp();
    u64::try_from(seconds)
        .map(|seconds| WallTime(seconds * 1000))
        .map_err(|_| invalid("the expiry time is in the past"))
}

/// Whether this looks like an id that `mc` generates when `--access-key` is not given. The server may change such an id, because
/// `mc` prints the one from the response.
fn is_generated_by_mc(id: &str) -> bool {
    id.len() == 20 && id.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit())
}

/// The text of a key's own policy, if the request has one.
fn key_policy(policy: &Value) -> Option<String> {
    (!policy.is_null()).then(|| policy.to_string())
}

pub(super) async fn add(call: Call) -> Result<Value> {
    let NewKey { target_user, access_key, secret_key, policy, expiration } = call.json()?;
    let expires = expiration.as_deref().map(parse_expiry).transpose()?.filter(|expires| *expires != NEVER);
    let limits = KeyLimits { expires, policy: key_policy(&policy) };
    let principal = &call.caller.principal;
    let is_own = target_user.is_empty() || principal.access_key() == Some(&target_user);
    let user = match principal.entity().filter(|_| principal.kind() == PrincipalKind::User) {
        _ if !is_own => &target_user,
        Some(user) => &user.name,
        None => {
            return Err(invalid(
                "the caller is not a user: name a user, or add a root key with `cairn key add --root`",
            ));
        }
    };
    call.run(|access| {
        let (id, secret) = if access_key.is_empty() && secret_key.is_empty() {
            let key = access.create_key(KeyOwner::User(user), &limits)?;
            (key.access_key, key.secret_key.to_string())
        } else {
            let mut access_key = access_key.clone();
            if is_generated_by_mc(&access_key) {
                access_key.push_str(&access.key_id_suffix());
            }
            access.import_key(user, &access_key, &secret_key, &limits)?;
            // `import_key` would replace the secret of an existing key, so fail in that case. Nothing has been committed yet.
            if AccessKeyRow::get(access.view(), &access_key)?.is_some() {
                return Err(IdentityError::AlreadyExists(format!("access key {access_key}")));
            }
            (access_key, secret_key.clone())
        };
        let expiration = timestamp(expires.unwrap_or(NEVER));
        Ok(json!({"credentials": {"accessKey": id, "secretKey": secret, "expiration": expiration}}))
    })
    .await
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Update {
    new_secret_key: String,
    new_status: String,
    new_policy: Value,
    new_name: String,
    new_description: String,
    new_expiration: Value,
}

pub(super) async fn update(call: Call) -> Result<Value> {
    let (id, update): (_, Update) = (call.required("accessKey")?, call.json()?);
    let policy = key_policy(&update.new_policy);
    let action = match &*update.new_status {
        "" => None,
        "on" | "enabled" => Some(KeyAction::Enable),
        "off" | "disabled" => Some(KeyAction::Disable),
        _ => return Err(invalid("the status must be on or off")),
    };
    let secret = Some(update.new_secret_key.as_str()).filter(|secret| !secret.is_empty());
    let has_others =
        !(update.new_name.is_empty() && update.new_description.is_empty() && update.new_expiration.is_null());
    if has_others || (action.is_none() && secret.is_none() && policy.is_none()) {
        return Err(invalid("only the secret, the policy and the status of an access key can be changed"));
    }
    call.run(|access| {
        if secret.is_some() || policy.is_some() {
            access.replace_key(id, secret, policy.clone())?;
        }
        action.map_or(Ok(()), |action| change_key(access, id, action)).map(|()| Value::Null)
    })
    .await
}

/// Like `cairn key` without `--force`: the key that signs the request cannot be disabled or removed.
pub(super) fn change_key(access: &mut Access<'_>, id: &str, action: KeyAction) -> Attempt<()> {
    let request = ChangeKeyRequest { access_key: id.to_owned(), action, force: false, dry_run: false };
    identity::keys::change_key(access, &request).map(drop)
}

pub(super) async fn remove(call: Call) -> Result<Value> {
    let id = call.required("accessKey")?;
    call.run(|access| change_key(access, id, KeyAction::Remove).map(|()| Value::Null)).await
}

fn describe(owner: &Stored, id: &str, key: &AccessKeyRow) -> Value {
    json!({
        "accessKey": id,
        "parentUser": owner.name,
        "accountStatus": if key.active { "on" } else { "off" },
        "impliedPolicy": key.policy.is_none(),
        "policy": key.policy.as_deref().unwrap_or_default(),
        "expiration": key.expires.map(timestamp),
        "userType": "Service Account",
        "userProvider": "builtin",
    })
}

pub(super) async fn get(call: Call) -> Result<Value> {
    let id = call.required("accessKey")?;
    call.run(|access| access.open_key(None, id, "iam:ListAccessKeys").map(|(owner, key)| describe(&owner, id, &key)))
        .await
}

/// The owner's name and its service accounts: all its keys but the one named after the owner, which is the user's login.
fn of_owner(access: &mut Access<'_>, owner: KeyOwner<'_>) -> Attempt<(String, Value)> {
    let (owner, keys) = access.list_keys(owner)?;
    let mut listed = Vec::new();
    for (id, key) in keys.iter().filter(|(id, _)| *id != owner.name) {
        let mut description = describe(&owner, id, key);
        // In a list, MinIO gives every key an expiry time. Some releases of `mc` crash without one.
        description["expiration"] = timestamp(key.expires.unwrap_or(NEVER)).into();
        listed.push(description);
    }
    Ok((owner.row.entity.name, listed.into()))
}

pub(super) async fn list(call: Call) -> Result<Value> {
    let user = call.optional("user").filter(|user| call.caller.principal.access_key() != Some(user));
    let (_, keys) = call.run(|access| of_owner(access, user.map_or(KeyOwner::Caller, KeyOwner::User))).await?;
    Ok(json!({ "accounts": keys }))
}

/// Temporary credentials are not stored, so none are listed.
pub(super) async fn list_by_user(call: Call) -> Result<Value> {
    let (users, mut listed) = (call.repeated("users")?, Map::new());
    if call.optional("all") == Some("true") {
        listed =
            call.list(EntityKind::User, |access, user| Ok(of_owner(access, KeyOwner::User(&user.name))?.1)).await?;
    } else if users.is_empty() {
        listed.extend([call.run(|access| of_owner(access, KeyOwner::Caller)).await?]);
    }
    for user in users {
        listed.extend([call.run(|access| of_owner(access, KeyOwner::User(user))).await?]);
    }
    let has_keys = !matches!(call.optional("listType"), Some("users-only" | "sts-only"));
    Ok(listed.into_iter().map(|(user, keys)| (user, json!({"serviceAccounts": has_keys.then_some(keys)}))).collect())
}
