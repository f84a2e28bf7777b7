//! The actions on inline policies, managed policies, their versions and their attachments.

use cairn_iam::entity::Stored;
use cairn_state_machine::rows::identity::{EntityKind, LinkRow, PolicyVersion};

use super::actions::noun;
use super::paging::{self, LARGE_ITEMS_MAX, Paging};
use super::xml::Xml;
use super::{Call, entities};
use crate::error::{IdentityError, Result, invalid};
use crate::{Access, Page, PolicyRef};

/// The largest `AttachmentCount` that is reported. Counting reads every attachment, so it needs a bound.
const COUNTED_ATTACHMENTS_MAX: usize = 1000;

/// The prefix of a page marker that points into the built-in policies, which are listed first. Other markers are policy names,
/// which cannot contain a colon.
const BUILTIN_MARKER: &str = "aws:";

pub(super) fn put_inline(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    let (name, document) = (call.parameters.required("PolicyName")?, call.parameters.required("PolicyDocument")?);
    access.put_inline_policy(call.kind, &entities::name(access, call)?, name, document)
}

pub(super) fn get_inline(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let holder = entities::name(access, call)?;
    let (name, document) = access.get_inline_policy(call.kind, &holder, call.parameters.required("PolicyName")?)?;
    xml.text(&format!("{}Name", noun(call.kind)), &holder);
    xml.text("PolicyName", &name);
    xml.policy("PolicyDocument", &document);
    Ok(())
}

pub(super) fn delete_inline(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    access.delete_inline_policy(call.kind, &entities::name(access, call)?, call.parameters.required("PolicyName")?)
}

pub(super) fn list_inline(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let names = entities::open(access, call)?.row.entity.inline_policies.into_iter().map(|(name, _)| name).collect();
    let names = Paging::new(&call.parameters)?.select(names, String::as_str, xml);
    xml.strings("PolicyNames", &names);
    Ok(())
}

fn policy(call: &Call) -> Result<PolicyRef<'_>> {
    call.parameters.required("PolicyArn").map(PolicyRef::Arn)
}

pub(super) fn set_attachment(access: &mut Access<'_>, call: &Call, attached: bool) -> Result<()> {
    access.set_attachment(call.kind, &entities::name(access, call)?, policy(call)?, attached)
}

pub(super) fn list_attached(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let (holder, prefix) = (entities::open(access, call)?, entities::path_prefix(call));
    let attached = entities::referenced(access, &holder.attached_policies)?;
    let attached = attached.iter().filter(|it| it.path.starts_with(prefix)).map(|it| (it.arn(), it.name.clone()));
    let attached = Paging::new(&call.parameters)?.select(attached.collect(), |it: &(String, String)| &it.0, xml);
    xml.list("AttachedPolicies", attached, |xml, (arn, name)| {
        xml.text("PolicyName", &name);
        xml.text("PolicyArn", &arn);
    });
    Ok(())
}

fn attachments(access: &Access<'_>, policy: &Stored) -> Result<usize> {
    Ok(LinkRow::sources(access.view(), (access.account(), policy.id), None, COUNTED_ATTACHMENTS_MAX)?.len())
}

pub(super) fn get(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let policy = entities::open(access, call)?;
    let count = attachments(access, &policy)?;
    xml.element("Policy", |xml| {
        entities::write_with_tags(xml, &policy);
        xml.text("AttachmentCount", &count.to_string());
    });
    Ok(())
}

/// Whether a listing asks only for permissions boundaries, which Cairn does not have.
fn only_boundaries(call: &Call) -> Result<bool> {
    let usage = call.parameters.one_of("PolicyUsageFilter", &["PermissionsPolicy", "PermissionsBoundary"])?;
    Ok(usage == Some("PermissionsBoundary"))
}

/// A page of the built-in policies followed by the account's own.
fn page(access: &Access<'_>, call: &Call) -> Result<Page> {
    let scope = call.parameters.one_of("Scope", &["All", "AWS", "Local"])?;
    let (Paging { after, limit }, prefix) = (Paging::new(&call.parameters)?, entities::path_prefix(call));
    let (limit, own_after) = (limit.min(LARGE_ITEMS_MAX), after.filter(|it| !it.starts_with(BUILTIN_MARKER)));
    let marker = |policy: &Stored| format!("{BUILTIN_MARKER}{}", policy.id);
    let mut builtin =
        if scope == Some("Local") || own_after.is_some() { Vec::new() } else { access.builtin_policies()? };
    builtin.retain(|it| it.path.starts_with(prefix) && after.is_none_or(|after| marker(it).as_str() > after));
    builtin.truncate(limit);
    // This call also authorizes the listing, so it is made even if none of the account's policies are needed.
    let room = if scope == Some("AWS") { 0 } else { limit - builtin.len() };
    let own = access.list(EntityKind::Policy, prefix, own_after, room)?;
    let next = if room > 0 { own.next } else { builtin.get(limit - 1).map(marker) };
    builtin.extend(own.entities);
    Ok(Page { entities: builtin, next })
}

pub(super) fn list(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let (only_attached, only_boundaries) =
        (call.parameters.parsed("OnlyAttached")? == Some(true), only_boundaries(call)?);
    let (page, mut listed) = (page(access, call)?, Vec::new());
    for policy in page.entities.iter().filter(|_| !only_boundaries) {
        let count = attachments(access, policy)?;
        listed.extend((count > 0 || !only_attached).then_some((policy, count)));
    }
    xml.list("Policies", listed, |xml, (policy, count)| {
        entities::write(xml, policy);
        xml.text("AttachmentCount", &count.to_string());
    });
    paging::write_next(page.next.as_deref(), xml);
    Ok(())
}

pub(super) fn list_holders(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let (Paging { after, limit }, prefix) = (Paging::new(&call.parameters)?, entities::path_prefix(call));
    let filter = call.parameters.one_of("EntityFilter", &["User", "Group", "Role"])?;
    let policy = entities::open(access, call)?;
    let page = if only_boundaries(call)? { Page::default() } else { access.referrers(&policy, after, limit)? };
    for kind in [EntityKind::User, EntityKind::Group, EntityKind::Role] {
        let (noun, of_kind) = (noun(kind), page.entities.iter().filter(|it| it.kind() == kind));
        let holders = of_kind.filter(|it| it.path.starts_with(prefix) && filter.is_none_or(|filter| filter == noun));
        xml.list(&format!("Policy{noun}s"), holders, |xml, holder| {
            xml.text(&format!("{noun}Name"), &holder.name);
            xml.text(&format!("{noun}Id"), &holder.unique_id());
        });
    }
    paging::write_next(page.next.as_deref(), xml);
    Ok(())
}

fn version_number(call: &Call) -> Result<u32> {
    let number = call.parameters.required("VersionId")?.strip_prefix('v').and_then(|digits| digits.parse().ok());
    number.ok_or_else(|| invalid("invalid VersionId; an example is v1"))
}

fn write_version(xml: &mut Xml, version: &PolicyVersion, is_default: bool) {
    xml.text("VersionId", &format!("v{}", version.number));
    xml.text("IsDefaultVersion", &is_default.to_string());
    xml.time("CreateDate", version.created);
}

pub(super) fn create_version(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let is_default = call.parameters.parsed("SetAsDefault")?.unwrap_or(false);
    let version =
        access.create_policy_version(policy(call)?, call.parameters.required("PolicyDocument")?, is_default)?;
    xml.element("PolicyVersion", |xml| write_version(xml, &version, is_default));
    Ok(())
}

pub(super) fn get_version(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let (number, (_, managed)) = (version_number(call)?, access.open_policy(policy(call)?, &call.action)?);
    let version =
        managed.version(number).ok_or_else(|| IdentityError::NotFound(format!("policy version v{number}")))?;
    xml.element("PolicyVersion", |xml| {
        write_version(xml, version, number == managed.default_version);
        xml.policy("Document", &version.document);
    });
    Ok(())
}

pub(super) fn list_versions(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let (_, managed) = access.open_policy(policy(call)?, &call.action)?;
    // Newest first, as in AWS.
    let keyed = managed.versions.iter().map(|version| (format!("{:010}", u32::MAX - version.number), version));
    let versions = Paging::new(&call.parameters)?.select(keyed.collect::<Vec<_>>(), |it| &it.0, xml);
    xml.list("Versions", versions, |xml, (_, it)| write_version(xml, it, it.number == managed.default_version));
    Ok(())
}

pub(super) fn set_default_version(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    access.set_default_policy_version(policy(call)?, version_number(call)?)
}

pub(super) fn delete_version(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    access.delete_policy_version(policy(call)?, version_number(call)?)
}
