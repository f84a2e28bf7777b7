//! The actions on access keys. Without a `UserName`, they are about the caller's own keys.

use cairn_core::WallTime;
use cairn_iam::entity::Stored;
use cairn_state_machine::rows::identity::EntityKind;

use super::Call;
use super::paging::Paging;
use super::xml::Xml;
use crate::error::{Result, invalid};
use crate::{Access, KeyLimits, KeyOwner};

fn owner(call: &Call) -> KeyOwner<'_> {
    call.parameters.get("UserName").map_or(KeyOwner::Caller, KeyOwner::User)
}

fn write_owner(xml: &mut Xml, owner: &Stored) {
    if owner.kind() == EntityKind::User {
        xml.text("UserName", &owner.name);
    }
}

fn write(xml: &mut Xml, owner: &Stored, id: &str, active: bool, created: WallTime) {
    write_owner(xml, owner);
    xml.text("AccessKeyId", id);
    xml.text("Status", if active { "Active" } else { "Inactive" });
    xml.time("CreateDate", created);
}

pub(super) fn create(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let key = access.create_key(owner(call), &KeyLimits::default())?;
    xml.element("AccessKey", |xml| {
        write(xml, &key.owner, &key.access_key, true, access.now());
        xml.text("SecretAccessKey", &key.secret_key);
    });
    Ok(())
}

pub(super) fn list(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let (owner, keys) = access.list_keys(owner(call))?;
    let keys = Paging::new(&call.parameters)?.select(keys, |key| &key.0, xml);
    xml.list("AccessKeyMetadata", keys, |xml, (id, key)| write(xml, &owner, &id, key.active, key.created));
    Ok(())
}

pub(super) fn update(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    let active = match call.parameters.required("Status")? {
        "Active" => true,
        "Inactive" => false,
        _ => return Err(invalid("Status must be Active or Inactive")),
    };
    access.set_key_active(Some(owner(call)), call.parameters.required("AccessKeyId")?, active)
}

pub(super) fn delete(access: &mut Access<'_>, call: &Call, _: &mut Xml) -> Result<()> {
    access.delete_key(Some(owner(call)), call.parameters.required("AccessKeyId")?)
}

pub(super) fn last_used(access: &mut Access<'_>, call: &Call, xml: &mut Xml) -> Result<()> {
    let (owner, key) = access.open_key(None, call.parameters.required("AccessKeyId")?, &call.action)?;
    write_owner(xml, &owner);
    xml.element("AccessKeyLastUsed", |xml| {
        key.last_used.into_iter().for_each(|time| xml.time("LastUsedDate", time));
        xml.text("ServiceName", "N/A");
        xml.text("Region", "N/A");
    });
    Ok(())
}
