//! `mc admin policy`.

use cairn_admin_api::api::identity::Kind;
use cairn_admin_api::format::timestamp;
use cairn_iam::builtin;
use cairn_identity::{Access, IdentityError, PolicyRef};
use cairn_state_machine::rows::identity::{Detail, EntityKind, ManagedPolicy};
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, LISTING_BYTES_MAX, check_count, referrers};
use crate::admin::identity::{self, Attempt};
use crate::api_error::{Result, conflict, invalid};

/// The policy name in a request to change or remove a policy. Rejects the name of a built-in policy.
fn own_name(call: &Call) -> Result<&str> {
    let name = call.required("name")?;
    builtin::find(name)
        .map_or(Ok(name), |_| Err(conflict(format_args!("the built-in policy {name} cannot be changed"))))
}

/// Creates a policy, or makes the document its new default version.
pub(super) async fn put(call: Call) -> Result<Value> {
    let (name, document) = (own_name(&call)?, str::from_utf8(&call.body).map_err(invalid)?);
    call.run(|access| {
        let policy = ManagedPolicy::new(String::new(), document.to_owned(), access.now());
        match access.create(name, "/", Vec::new(), Detail::Policy(policy)) {
            Err(IdentityError::AlreadyExists(_)) => identity::add_version(access, name, document),
            // The caller may lack permission to create a policy and still be allowed to change it, so try that.
            Err(denied @ IdentityError::Denied(_)) => match identity::add_version(access, name, document) {
                Err(IdentityError::Denied(_) | IdentityError::NotFound(_)) => Err(denied),
                added => added,
            },
            created => created.map(drop),
        }
        .map(|()| Value::Null)
    })
    .await
}

fn document(access: &mut Access<'_>, policy: PolicyRef<'_>) -> Attempt<Value> {
    access.open_policy(policy, "iam:GetPolicy")?;
    let (_, managed) = access.open_policy(policy, "iam:GetPolicyVersion")?;
    serde_json::from_str(managed.document()).map_err(|error| IdentityError::Invalid(error.to_string()))
}

pub(super) async fn get(call: Call) -> Result<Value> {
    let name = call.required("name")?;
    let document = call.run(|access| document(access, PolicyRef::Name(name))).await?;
    Ok(if call.optional("v") == Some("2") { json!({"PolicyName": name, "Policy": document}) } else { document })
}

pub(super) async fn list(call: Call) -> Result<Value> {
    let listed = call.list(EntityKind::Policy, |access, policy| document(access, PolicyRef::Arn(&policy.arn())));
    listed.await.map(Value::Object)
}

pub(super) async fn remove(call: Call) -> Result<Value> {
    let name = own_name(&call)?;
    call.run(|access| access.delete(EntityKind::Policy, name, true).map(|_| Value::Null)).await
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Attachment {
    policies: Vec<String>,
    user: String,
    group: String,
}

pub(super) async fn attach(call: Call) -> Result<Value> {
    set_attachments(call, true).await
}

pub(super) async fn detach(call: Call) -> Result<Value> {
    set_attachments(call, false).await
}

async fn set_attachments(call: Call, attached: bool) -> Result<Value> {
    let Attachment { policies, user, group } = call.json()?;
    let (kind, name) = match (user.is_empty(), group.is_empty(), policies.is_empty()) {
        (false, true, false) => (EntityKind::User, user),
        (true, false, false) => (EntityKind::Group, group),
        _ => return Err(invalid("name at least one policy, and either a user or a group")),
    };
    check_count(policies.len())?;
    call.run(|access| {
        for policy in &policies {
            access.set_attachment(kind, &name, PolicyRef::Name(policy), attached)?;
        }
        Ok(Value::Null)
    })
    .await
}

fn policy_mapping(access: &mut Access<'_>, policy: PolicyRef<'_>) -> Attempt<Value> {
    let (policy, _) = access.open_policy(policy, "iam:ListEntitiesForPolicy")?;
    let (users, groups) = referrers(access, &policy)?;
    let is_attached = !users.is_empty() || !groups.is_empty();
    Ok(if is_attached { json!({"policy": policy.name, "users": users, "groups": groups}) } else { Value::Null })
}

fn group_mapping(access: &mut Access<'_>, name: &str) -> Attempt<Value> {
    Ok(json!({"group": name, "policies": identity::describe(access, Kind::Group, name)?.policies}))
}

fn user_mapping(access: &mut Access<'_>, name: &str) -> Attempt<Value> {
    let user = identity::describe(access, Kind::User, name)?;
    let groups = user.groups.iter().map(|group| group_mapping(access, group)).collect::<Attempt<Value>>()?;
    Ok(json!({"user": name, "policies": user.policies, "memberOfMappings": groups}))
}

/// The attachments of the given users, groups and policies, or else of all policies.
pub(super) async fn entities(call: Call) -> Result<Value> {
    let (mut users, mut groups, mut policies) = (Vec::new(), Vec::new(), Vec::new());
    let user_names = call.repeated("user")?;
    let group_names = call.repeated("group")?;
    let policy_names = call.repeated("policy")?;
    // `scan` retries only calls that change something, so the closure runs once and can append to the lists. A single scan reads
    // everything, so that requests do not hold partial results while they wait for their turn.
    call.scan(|access| {
        let mut bytes = 0;
        let mut count = |mapping: Value| -> Attempt<Value> {
            bytes += mapping.to_string().len();
            if bytes > LISTING_BYTES_MAX {
                return identity::refuse("the list is too long for one response; give fewer names");
            }
            Ok(mapping)
        };
        for name in &user_names {
            users.push(count(user_mapping(access, name)?)?);
        }
        for name in &group_names {
            groups.push(count(group_mapping(access, name)?)?);
        }
        for name in &policy_names {
            policies.push(count(policy_mapping(access, PolicyRef::Name(name))?)?);
        }
        Ok(())
    })
    .await?;
    if users.is_empty() && groups.is_empty() && policies.is_empty() {
        let all = call.list(EntityKind::Policy, |access, policy| policy_mapping(access, PolicyRef::Arn(&policy.arn())));
        policies.extend(all.await?.into_values());
    }
    policies.retain(|mapping| !mapping.is_null());
    let now = timestamp(call.status.clock.wall());
    Ok(json!({"timestamp": now, "userMappings": users, "groupMappings": groups, "policyMappings": policies}))
}
