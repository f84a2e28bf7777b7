//! The actions on users, groups and roles, and those that all kinds of entity share.

use cairn_iam::PrincipalKind;
use cairn_iam::condition_keys::KeyValues;
use cairn_iam::entity::{self, Arn, Stored};
use cairn_state_machine::rows::identity::{
    ACCOUNT_ENTITIES_MAX, ATTACHED_POLICIES_MAX, DEFAULT_ACCOUNT_ENTITIES_MAX, Detail, EntityId, EntityKind,
    GROUPS_PER_USER_MAX, KEYS_PER_USER_MAX, ManagedPolicy, Role,
};

use super::actions::noun;
use super::paging::{self, LARGE_ITEMS_MAX, Paging};
use super::xml::Xml;
use super::{Call, providers};
use crate::error::{IdentityError, Result, invalid};
use crate::sts::ROLE_SESSION_SECONDS;
use crate::{Access, POLICY_VERSIONS_MAX, PolicyRef};

/// The name of the entity that a call acts on, in the caller's account. A call identifies a policy or provider by its ARN.
pub(super) fn name(access: &Access<'_>, call: &Call) -> Result<String> {
    if !matches!(call.kind, EntityKind::Policy | EntityKind::Provider) {
        return call.parameters.required(&format!("{}Name", noun(call.kind))).map(str::to_owned);
    }
    let parameter = format!("{}Arn", noun(call.kind));
    let arn = Arn::parse(call.parameters.required(&parameter)?, access.account()).filter(|arn| arn.kind == call.kind);
    let arn = arn.ok_or_else(|| invalid(format!("the value of {parameter} is invalid")))?;
    crate::names::entity_name(arn.kind, arn.name)?;
    if arn.account.is_none() {
        return Err(access.deny(&call.action, &arn.to_string(), "a built-in policy cannot be changed"));
    }
    let is_visible = |found: &Stored| found.kind() == EntityKind::Policy || providers::settings(found).is_some();
    match arn.resolve(access.view())?.filter(|found| found.account == access.account() && is_visible(found)) {
        Some(found) => Ok(found.row.entity.name),
        None => {
            access.authorize(&call.action, &arn.to_string(), KeyValues::default())?;
            Err(IdentityError::NotFound(format!("{} {arn}", call.kind)))
        }
    }
}

/// Authorizes a call on the entity that it is about, and returns the entity.
pub(super) fn open(access: &mut Access<'_>, call: &Call) -> Result<Stored> {
    if call.kind == EntityKind::Policy {
        return Ok(access.open_policy(PolicyRef::Arn(call.parameters.required("PolicyArn")?), &call.action)?.0);
    }
    access.open(call.kind, &name(access, call)?, &call.action)
}

/// Like [`open`], for actions in which a missing `UserName` means the caller.
fn open_or_caller(access: &mut Access<'_>, call: &Call) -> Result<Stored> {
    let implied = call.kind == EntityKind::User && call.parameters.get("UserName").is_none();
    match (access.principal().kind(), access.principal().entity().filter(|_| implied).cloned()) {
        (PrincipalKind::User, Some(user)) => access.open(EntityKind::User, &user.name, &call.action),
        (PrincipalKind::Account, Some(account)) => {
            access.authorize(&call.action, &account.arn(), KeyValues::default())?;
            Ok(account)
        }
        _ => open(access, call),
    }
}

/// Writes an entity as listings show it. The root of an account appears as a user without a name.
pub(super) fn write(xml: &mut Xml, stored: &Stored) {
    if stored.kind() == EntityKind::Account {
        xml.text("UserId", &stored.unique_id());
    } else {
        xml.text("Path", &stored.path);
        xml.text(&format!("{}Name", noun(stored.kind())), &stored.name);
        xml.text(&format!("{}Id", noun(stored.kind())), &stored.unique_id());
    }
    xml.text("Arn", &stored.arn());
    xml.time("CreateDate", stored.row.created);
    let description = match &stored.detail {
        Detail::Role(role) => {
            xml.policy("AssumeRolePolicyDocument", &role.trust_policy);
            xml.text("MaxSessionDuration", &role.session_seconds_max.to_string());
            role.description.as_str()
        }
        Detail::Policy(policy) => {
            xml.text("DefaultVersionId", &format!("v{}", policy.default_version));
            xml.text("IsAttachable", "true");
            xml.time("UpdateDate", policy.versions.last().map_or(stored.row.created, |version| version.created));
            policy.description.as_str()
        }
        _ => "",
    };
    if !description.is_empty() {
        xml.text("Description", description);
    }
}

pub(super) fn write_with_tags(xml: &mut Xml, stored: &Stored) {
    write(xml, stored);
    if !stored.tags.is_empty() {
        xml.tags(&stored.tags);
    }
}

pub(super) fn create(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let parameters = &call.parameters;
    let description = || parameters.get("Description").unwrap_or_default().to_owned();
    let detail = match call.kind {
        EntityKind::Group => Detail::Group,
        EntityKind::Role => Detail::Role(Role {
            trust_policy: parameters.required("AssumeRolePolicyDocument")?.to_owned(),
            description: description(),
            session_seconds_max: parameters.parsed("MaxSessionDuration")?.unwrap_or(ROLE_SESSION_SECONDS),
        }),
        EntityKind::Policy => {
            let document = parameters.required("PolicyDocument")?.to_owned();
            Detail::Policy(ManagedPolicy::new(description(), document, access.now()))
        }
        _ => Detail::User,
    };
    let name = parameters.required(&format!("{}Name", noun(call.kind)))?;
    let tags = if call.kind == EntityKind::Group { Vec::new() } else { parameters.tags()? };
    let created = access.create(name, parameters.get("Path").unwrap_or("/"), tags, detail)?;
    xml.element(noun(call.kind), |xml| {
        write_with_tags(xml, &created);
        if call.kind == EntityKind::Policy {
            xml.text("AttachmentCount", "0");
        }
    });
    Ok(())
}

pub(super) fn get(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let stored = open_or_caller(access, call)?;
    xml.element(noun(call.kind), |xml| write_with_tags(xml, &stored));
    Ok(())
}

pub(super) fn delete(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    access.delete(call.kind, &name(access, call)?, false).map(drop)
}

pub(super) fn path_prefix(call: &Call) -> &str {
    call.parameters.get("PathPrefix").unwrap_or("/")
}

pub(super) fn list(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let Paging { after, limit } = Paging::new(&call.parameters)?;
    let limit = if call.kind == EntityKind::Role { limit.min(LARGE_ITEMS_MAX) } else { limit };
    let page = access.list(call.kind, path_prefix(call), after, limit)?;
    xml.list(&format!("{}s", noun(call.kind)), &page.entities, write);
    paging::write_next(page.next.as_deref(), xml);
    Ok(())
}

pub(super) fn rename(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    let new_name = call.parameters.get(&format!("New{}Name", noun(call.kind)));
    access.rename(call.kind, &name(access, call)?, new_name, call.parameters.get("NewPath"))
}

pub(super) fn tag(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    access.tag(call.kind, &name(access, call)?, &call.parameters.tags()?)
}

pub(super) fn untag(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    access.untag(call.kind, &name(access, call)?, &call.parameters.list("TagKeys", ""))
}

pub(super) fn list_tags(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let tags = Paging::new(&call.parameters)?.select(open(access, call)?.row.entity.tags, |tag| &tag.0, xml);
    xml.tags(&tags);
    Ok(())
}

pub(super) fn get_group(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let (Paging { after, limit }, group) = (Paging::new(&call.parameters)?, open(access, call)?);
    let members = access.referrers(&group, after, limit)?;
    xml.element("Group", |xml| write(xml, &group));
    xml.list("Users", &members.entities, write);
    paging::write_next(members.next.as_deref(), xml);
    Ok(())
}

pub(super) fn set_membership(access: &mut Access<'_>, call: &Call, member: bool) -> Result<()> {
    access.set_membership(&name(access, call)?, call.parameters.required("UserName")?, member)
}

/// Reads the groups or attached policies of an entity. It checks no permission, so the entity must come from [`open`].
pub(super) fn referenced(access: &Access<'_>, ids: &[EntityId]) -> Result<Vec<Stored>> {
    ids.iter().map(|id| Ok(entity::require(access.view(), *id)?)).collect()
}

pub(super) fn list_groups_for_user(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let user = open(access, call)?;
    let groups = Paging::new(&call.parameters)?.select(referenced(access, &user.groups)?, |group| &group.name, xml);
    xml.list("Groups", &groups, write);
    Ok(())
}

fn change_role(access: &mut Access<'_>, call: &Call, change: impl FnOnce(&mut Role)) -> Result<Stored> {
    let mut stored = open(access, call)?;
    let Detail::Role(role) = &mut stored.row.entity.detail else { unreachable!("it was looked up as a role") };
    change(role);
    access.save(&stored).map(|()| stored)
}

pub(super) fn update_role(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    let (description, seconds) = (call.parameters.get("Description"), call.parameters.parsed("MaxSessionDuration")?);
    let change = |role: &mut Role| {
        description.into_iter().for_each(|text| text.clone_into(&mut role.description));
        role.session_seconds_max = seconds.unwrap_or(role.session_seconds_max);
    };
    change_role(access, call, change).map(drop)
}

pub(super) fn update_role_description(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let description = call.parameters.required("Description")?;
    let changed = change_role(access, call, |role| description.clone_into(&mut role.description))?;
    xml.element("Role", |xml| write(xml, &changed));
    Ok(())
}

pub(super) fn update_trust_policy(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    let document = call.parameters.required("PolicyDocument")?;
    change_role(access, call, |role| document.clone_into(&mut role.trust_policy)).map(drop)
}

pub(super) fn account_summary(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    access.authorize(&call.action, "*", KeyValues::default())?;
    let counts = entity::require(access.view(), access.account())?.row.counts.unwrap_or_default();
    // All kinds of entity count against one limit.
    let is_default = access.account() == EntityId::DEFAULT_ACCOUNT;
    let quota = if is_default { DEFAULT_ACCOUNT_ENTITIES_MAX } else { ACCOUNT_ENTITIES_MAX };
    let entries = [
        ("Users", counts[EntityKind::User as usize]),
        ("Groups", counts[EntityKind::Group as usize]),
        ("Roles", counts[EntityKind::Role as usize]),
        ("Policies", counts[EntityKind::Policy as usize]),
        ("Providers", counts[EntityKind::Provider as usize]),
        ("UsersQuota", quota),
        ("GroupsQuota", quota),
        ("RolesQuota", quota),
        ("PoliciesQuota", quota),
        ("AccessKeysPerUserQuota", KEYS_PER_USER_MAX as u64),
        ("GroupsPerUserQuota", GROUPS_PER_USER_MAX as u64),
        ("AttachedPoliciesPerUserQuota", ATTACHED_POLICIES_MAX as u64),
        ("AttachedPoliciesPerGroupQuota", ATTACHED_POLICIES_MAX as u64),
        ("AttachedPoliciesPerRoleQuota", ATTACHED_POLICIES_MAX as u64),
        ("VersionsPerPolicyQuota", POLICY_VERSIONS_MAX as u64),
    ];
    xml.element("SummaryMap", |xml| {
        for (key, value) in entries {
            xml.element("entry", |xml| {
                xml.text("key", key);
                xml.text("value", &value.to_string());
            });
        }
    });
    Ok(())
}

/// Responds to a listing of something that Cairn does not have, with an empty element named `list`.
pub(super) fn none(access: &mut Access<'_>, call: &Call, xml: &mut Xml, list: &str) -> Result<()> {
    call.parameters.ignore(&["AssignmentStatus", "Marker", "MaxItems", "ServiceName"]);
    match call.kind {
        EntityKind::Account => access.authorize(&call.action, "*", KeyValues::default())?,
        _ => drop(open_or_caller(access, call)?),
    }
    xml.strings(list, &[]);
    paging::write_next(None, xml);
    Ok(())
}

pub(super) fn no_login_profile(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    Err(IdentityError::NotFound(format!("a login profile of {}", open_or_caller(access, call)?.name)))
}
