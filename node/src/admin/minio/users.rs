//! `mc admin user`. A user of MinIO is a user with an access key whose id is the user's name.

use cairn_admin_api::api::identity::{KeyAction, Kind};
use cairn_identity::{Access, IdentityError, KeyLimits, KeyOwner, PolicyRef};
use cairn_state_machine::rows::identity::{Detail, EntityKind};
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, check_count};
use super::keys::change_key;
use crate::admin::identity::{self, Attempt, refuse};
use crate::api_error::{Result, invalid};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NewUser {
    secret_key: String,
    /// Names, separated by commas.
    policy: String,
    status: String,
}

/// Creates a user, or replaces its secret.
pub(super) async fn add(call: Call) -> Result<Value> {
    let (name, NewUser { secret_key, policy, status }) = (call.required("accessKey")?, call.json()?);
    if !matches!(&*status, "" | "enabled") {
        return Err(invalid("a user cannot be added as disabled; add it, and then disable it"));
    }
    let policies: Vec<&str> = policy.split(',').filter(|policy| !policy.is_empty()).collect();
    check_count(policies.len())?;
    call.run(|access| {
        let user = match access.open(EntityKind::User, name, "iam:CreateAccessKey") {
            Err(IdentityError::NotFound(_)) => access.create(name, "/", Vec::new(), Detail::User),
            opened => opened,
        }?;
        // User names ignore case, but access keys do not. Refuse a name that differs only in case, because its key would be a
        // second login for the existing user.
        if user.name != name {
            return Err(IdentityError::AlreadyExists(format!("user {}", user.name)));
        }
        access.import_key(name, name, &secret_key, &KeyLimits::default())?;
        for policy in &policies {
            access.set_attachment(EntityKind::User, name, PolicyRef::Name(policy), true)?;
        }
        Ok(Value::Null)
    })
    .await
}

fn describe(access: &mut Access<'_>, name: &str) -> Attempt<Value> {
    let user = identity::describe(access, Kind::User, name)?;
    let status = if user.keys.iter().any(|key| key.active) { "enabled" } else { "disabled" };
    Ok(json!({"policyName": user.policies.join(","), "memberOf": user.groups, "status": status}))
}

pub(super) async fn get(call: Call) -> Result<Value> {
    let name = call.required("accessKey")?;
    call.run(|access| describe(access, name)).await
}

pub(super) async fn list(call: Call) -> Result<Value> {
    call.list(EntityKind::User, |access, user| describe(access, &user.name)).await.map(Value::Object)
}

/// Disabling a user disables all its keys. Enabling it enables only the key named after the user, because the others may have
/// been disabled after a leak.
pub(super) async fn set_status(call: Call) -> Result<Value> {
    let name = call.required("accessKey")?;
    let enable = match call.required("status")? {
        "enabled" => true,
        "disabled" => false,
        _ => return Err(invalid("the status must be enabled or disabled")),
    };
    call.run(|access| {
        let (_, keys) = access.list_keys(KeyOwner::User(name))?;
        if !enable {
            keys.iter().try_for_each(|(id, _)| change_key(access, id, KeyAction::Disable))?;
        } else if keys.iter().any(|(id, _)| id == name) {
            change_key(access, name, KeyAction::Enable)?;
        } else {
            return refuse(format!("user {name} has no key of that name; use `mc admin accesskey enable`"));
        }
        Ok(Value::Null)
    })
    .await
}

pub(super) async fn remove(call: Call) -> Result<Value> {
    let name = call.required("accessKey")?;
    call.run(|access| access.delete(EntityKind::User, name, true).map(|_| Value::Null)).await
}
