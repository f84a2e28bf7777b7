//! `mc admin group`.

use cairn_admin_api::api::identity::Kind;
use cairn_identity::IdentityError;
use cairn_state_machine::rows::identity::{Detail, EntityKind};
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, check_count, referrers};
use crate::admin::identity;
use crate::api_error::{Result, invalid};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Update {
    group: String,
    members: Option<Vec<String>>,
    group_status: String,
    is_remove: bool,
}

/// Adds members to a group, which is created if necessary, or removes them. Removing no members deletes the group.
pub(super) async fn update(call: Call) -> Result<Value> {
    let Update { group, members, group_status, is_remove } = call.json()?;
    if !matches!(&*group_status, "" | "enabled") {
        return Err(invalid("disabled groups are not supported; detach the group's policies instead"));
    }
    let members = members.unwrap_or_default();
    check_count(members.len())?;
    call.run(|access| {
        if !is_remove {
            match access.open(EntityKind::Group, &group, "iam:AddUserToGroup") {
                Err(IdentityError::NotFound(_)) => access.create(&group, "/", Vec::new(), Detail::Group),
                opened => opened,
            }?;
        } else if members.is_empty() {
            access.delete(EntityKind::Group, &group, true)?;
        }
        members.iter().try_for_each(|user| access.set_membership(&group, user, !is_remove)).map(|()| Value::Null)
    })
    .await
}

pub(super) async fn get(call: Call) -> Result<Value> {
    let name = call.required("group")?;
    call.run(|access| {
        let policies = identity::describe(access, Kind::Group, name)?.policies;
        let group = access.open(EntityKind::Group, name, "iam:GetGroup")?;
        let (members, _) = referrers(access, &group)?;
        Ok(json!({"name": group.name, "status": "enabled", "members": members, "policy": policies.join(",")}))
    })
    .await
}

pub(super) async fn list(call: Call) -> Result<Value> {
    Ok(call.list(EntityKind::Group, |_, _| Ok(Value::Null)).await?.into_iter().map(|(name, _)| name).collect())
}
