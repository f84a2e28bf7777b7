//! The operations that all kinds of entity share: create, read, list, change, tag and delete.

use core::ops::ControlFlow;

use cairn_core::LogIndex;
use cairn_iam::condition_keys::KeyValues;
use cairn_iam::entity::{self, Arn, Stored};
use cairn_iam::policy::PolicyKind;
use cairn_state_machine::operation::IdentityChange;
use cairn_state_machine::rows::identity::{
    Detail, Entity, EntityId, EntityKind, EntityName, EntityNameRow, EntityRow, LinkRow, LinkSource,
};

use super::Access;
use crate::error::{IdentityError, Result, invalid};
use crate::names;
use crate::sts::{ROLE_SESSION_SECONDS, SESSION_SECONDS_MAX};

/// The most entities that one request reads for a page.
const PAGE_MAX: usize = 1000;

/// The most bytes of entities that one request reads for a page.
const PAGE_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Clone, Default)]
pub struct Page {
    pub entities: Vec<Stored>,
    /// The marker from which the next page starts; `None` at the end. A page can be short or empty although more follow.
    pub next: Option<String>,
}

/// The name of an action on one kind of entity, such as `iam:CreateUser`. Accounts are managed with `cairn:` actions.
pub(super) fn action(verb: &str, kind: EntityKind, noun: &str) -> String {
    let service = if kind == EntityKind::Account { "cairn" } else { "iam" };
    let kind = ["Account", "User", "Group", "Role", "Policy", "OpenIDConnectProvider"][kind as usize];
    format!("{service}:{verb}{kind}{noun}")
}

impl Access<'_> {
    /// Looks up a name, including the changes of this request, without authorization.
    pub(super) fn lookup(&mut self, kind: EntityKind, name: &str) -> Result<Option<Stored>> {
        let key = EntityName::new(self.account, kind, name);
        for change in &self.changes {
            if let IdentityChange::Create(id, entity, _) | IdentityChange::Update(id, entity) = change
                && entity.name_key() == key
            {
                let row = entity::get(&self.view, *id)?.map_or_else(|| self.new_row(entity), |stored| stored.row);
                return Ok(Some(Stored { id: *id, row: EntityRow { entity: (**entity).clone(), ..row } }));
            }
        }
        let found = entity::find(&self.view, self.account, kind, name)?;
        self.read.extend(found.as_ref().map(|found| found.id));
        Ok(found)
    }

    fn new_row(&self, entity: &Entity) -> EntityRow {
        EntityRow {
            entity: entity.clone(),
            created: self.now,
            changed: LogIndex(0),
            sessions_revoked: None,
            counts: None,
            bytes: 0,
        }
    }

    /// Authorizes `action` on an entity and returns the entity. `keys` are further condition keys.
    pub fn open_with(&mut self, kind: EntityKind, name: &str, action: &str, mut keys: KeyValues) -> Result<Stored> {
        names::entity_name(kind, name)?;
        let found = self.lookup(kind, name)?;
        let absent = || Arn { account: Some(self.account), kind, path: "/", name }.to_string();
        keys.add_resource_tags(found.as_ref().map_or(&[], |found| &found.tags));
        self.authorize(action, &found.as_ref().map_or_else(absent, Stored::arn), keys)?;
        found.ok_or_else(|| IdentityError::NotFound(format!("{kind} {name}")))
    }

    /// Authorizes `action` on an entity and returns the entity.
    pub fn open(&mut self, kind: EntityKind, name: &str, action: &str) -> Result<Stored> {
        self.open_with(kind, name, action, KeyValues::default())
    }

    /// Validates and records a changed entity that was returned by [`Self::open`].
    pub fn save(&mut self, stored: &Stored) -> Result<()> {
        self.validate(stored)?;
        let earlier = self.changes.iter_mut().find_map(|change| match change {
            IdentityChange::Create(id, entity, _) | IdentityChange::Update(id, entity) if *id == stored.id => {
                Some(entity)
            }
            _ => None,
        });
        match earlier {
            Some(entity) => **entity = stored.row.entity.clone(),
            None => self.changes.push(IdentityChange::Update(stored.id, Box::new(stored.row.entity.clone()))),
        }
        Ok(())
    }

    fn validate(&self, entity: &Entity) -> Result<()> {
        names::entity(entity)?;
        match &entity.detail {
            Detail::Role(role) if !(ROLE_SESSION_SECONDS..=SESSION_SECONDS_MAX).contains(&role.session_seconds_max) => {
                Err(invalid(format!(
                    "the maximum session duration must be between {ROLE_SESSION_SECONDS} and {SESSION_SECONDS_MAX} seconds"
                )))
            }
            Detail::Role(role) => self.parse_policy(&role.trust_policy, PolicyKind::Trust).map(drop),
            Detail::Policy(policy) => self.parse_policy(policy.document(), PolicyKind::Identity).map(drop),
            _ => Ok(()),
        }
    }

    /// Creates an entity in the current account, or a new account. Its policies and groups are added by further operations, which
    /// have their own permissions.
    pub fn create(&mut self, name: &str, path: &str, tags: Vec<(String, String)>, detail: Detail) -> Result<Stored> {
        let mut entity = Entity { path: path.to_owned(), tags, ..Entity::new(self.account, name, detail) };
        let kind = entity.kind();
        let id = EntityId::from_random(kind, self.directory.entropy.next_u64());
        if kind == EntityKind::Account {
            entity.account = id;
        }
        names::entity(&entity)?;
        let mut keys = KeyValues::default();
        keys.add_request_tags(&entity.tags);
        if !entity.tags.is_empty() {
            self.authorize(&action("Tag", kind, ""), &entity::arn(&entity), keys.clone())?;
        }
        self.authorize(&action("Create", kind, ""), &entity::arn(&entity), keys)?;
        self.validate(&entity)?;
        // Reject the name of a built-in policy, because commands and MinIO's API identify a policy by name alone.
        if kind == EntityKind::Policy && cairn_iam::builtin::find(name).is_some() {
            return Err(IdentityError::AlreadyExists(format!("built-in policy {name}")));
        }
        if self.lookup(kind, name)?.is_some() {
            return Err(IdentityError::AlreadyExists(format!("{kind} {name}")));
        }
        let row = self.new_row(&entity);
        self.changes.push(IdentityChange::Create(id, Box::new(entity), self.now));
        Ok(Stored { id, row })
    }

    /// Changes the name or the path of a user or a group. The caller needs the permission for both the old and the new ARN.
    pub fn rename(
        &mut self,
        kind: EntityKind,
        name: &str,
        new_name: Option<&str>,
        new_path: Option<&str>,
    ) -> Result<()> {
        let action = action("Update", kind, "");
        let mut stored = self.open(kind, name, &action)?;
        let entity = &mut stored.row.entity;
        new_name.into_iter().for_each(|name| name.clone_into(&mut entity.name));
        new_path.into_iter().for_each(|path| path.clone_into(&mut entity.path));
        names::entity(entity)?;
        let mut keys = KeyValues::default();
        keys.add_resource_tags(&stored.tags);
        self.authorize(&action, &stored.arn(), keys)?;
        if self.lookup(kind, &stored.name)?.is_some_and(|other| other.id != stored.id) {
            return Err(IdentityError::AlreadyExists(format!("{kind} {}", stored.name)));
        }
        self.save(&stored)
    }

    /// Deletes an entity. With `cascade`, its own keys, policies and memberships go with it. Without, it must have none, as in AWS.
    /// A group with members and a policy that is attached are never deleted.
    pub fn delete(&mut self, kind: EntityKind, name: &str, cascade: bool) -> Result<Stored> {
        let stored = self.open(kind, name, &action("Delete", kind, ""))?;
        let linked = !LinkRow::sources(&self.view, (stored.account, stored.id), None, 1)?.is_empty();
        let has_keys = linked && matches!(kind, EntityKind::User | EntityKind::Account);
        let has_versions = matches!(&stored.detail, Detail::Policy(policy) if policy.versions.len() > 1);
        // A cascading delete requires the same permissions as deleting each of these parts separately.
        let parts = [
            (has_keys, "access keys", "iam:DeleteAccessKey".to_owned()),
            (!stored.inline_policies.is_empty(), "inline policies", action("Delete", kind, "Policy")),
            (!stored.attached_policies.is_empty(), "attached policies", action("Detach", kind, "Policy")),
            (has_versions, "versions other than the default", "iam:DeletePolicyVersion".to_owned()),
        ];
        let still_has =
            |what| Err(IdentityError::InUse(format!("{kind} {name} cannot be deleted while it has {what}")));
        if linked && !has_keys {
            return still_has(if kind == EntityKind::Group {
                "members"
            } else {
                "attachments to users, groups or roles"
            });
        }
        for (_, what, action) in parts.into_iter().filter(|part| part.0 && kind != EntityKind::Account) {
            if !cascade {
                return still_has(what);
            }
            self.open(kind, name, &action)?;
        }
        for group in &stored.groups {
            if !cascade {
                return still_has("group memberships");
            }
            self.open(EntityKind::Group, &entity::require(&self.view, *group)?.name, "iam:RemoveUserFromGroup")?;
        }
        self.changes.push(IdentityChange::Delete(stored.id));
        Ok(stored)
    }

    /// Lists the entities of one kind whose path begins with `path_prefix`, ordered by name. `after` is [`Page::next`].
    pub fn list(&self, kind: EntityKind, path_prefix: &str, after: Option<&str>, limit: usize) -> Result<Page> {
        let action = if kind == EntityKind::Policy { "iam:ListPolicies".to_owned() } else { action("List", kind, "s") };
        let arn = Arn { account: Some(self.account), kind, path: path_prefix, name: "" };
        self.authorize(&action, &arn.to_string(), KeyValues::default())?;
        // Entities are filtered by path only after their names were read, so with a path prefix read as many names as allowed.
        let (mut names, wanted) = (Vec::new(), if path_prefix.len() > 1 { PAGE_MAX } else { limit.min(PAGE_MAX) });
        EntityNameRow::scan_after(&self.view, (self.account, kind), after.unwrap_or_default(), &mut |key, row| {
            names.push((key.name, row.id));
            if names.len() > wanted { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        self.page(names, path_prefix, limit)
    }

    /// Lists the members of a group, or the entities that a policy is attached to. This checks no permission: `target` must come
    /// from [`Self::open`].
    pub fn referrers(&self, target: &Stored, after: Option<&str>, limit: usize) -> Result<Page> {
        let after = after.map(|text| text.parse().map_err(|_| invalid("invalid marker"))).transpose()?;
        let after = after.map(|id| LinkSource::Entity(EntityId(id)));
        let sources = LinkRow::sources(&self.view, (self.account, target.id), after, limit.min(PAGE_MAX) + 1)?;
        let ids = sources.into_iter().filter_map(|source| match source {
            LinkSource::Entity(id) => Some((id.0.to_string(), id)),
            LinkSource::Key(_) => None,
        });
        self.page(ids.collect(), "", limit)
    }

    /// Reads the `candidates` until a page is full. Each is paired with the marker that continues the listing after it.
    fn page(&self, candidates: Vec<(String, EntityId)>, path_prefix: &str, limit: usize) -> Result<Page> {
        let (mut page, mut bytes, mut previous) = (Page::default(), 0, None);
        for (read, (marker, id)) in candidates.into_iter().enumerate() {
            let stored = entity::require(&self.view, id)?;
            let matches = stored.path.starts_with(path_prefix);
            if (matches && page.entities.len() >= limit) || read == PAGE_MAX || bytes > PAGE_BYTES_MAX {
                return Ok(Page { next: previous, ..page });
            }
            bytes += stored.encoded_len();
            page.entities.extend(matches.then_some(stored));
            previous = Some(marker);
        }
        Ok(page)
    }

    /// Adds tags, or replaces those with the same keys.
    pub fn tag(&mut self, kind: EntityKind, name: &str, tags: &[(String, String)]) -> Result<()> {
        names::tags(tags)?;
        let mut keys = KeyValues::default();
        keys.add_request_tags(tags);
        let mut stored = self.open_with(kind, name, &action("Tag", kind, ""), keys)?;
        let existing = &mut stored.row.entity.tags;
        existing.retain(|(key, _)| !tags.iter().any(|(new, _)| new.eq_ignore_ascii_case(key)));
        existing.extend_from_slice(tags);
        self.save(&stored)
    }

    pub fn untag(&mut self, kind: EntityKind, name: &str, tag_keys: &[String]) -> Result<()> {
        let keys = KeyValues(tag_keys.iter().map(|key| ("aws:TagKeys".to_owned(), key.clone())).collect());
        let mut stored = self.open_with(kind, name, &action("Untag", kind, ""), keys)?;
        stored.row.entity.tags.retain(|(key, _)| !tag_keys.iter().any(|removed| removed.eq_ignore_ascii_case(key)));
        self.save(&stored)
    }

    /// Adds a user to a group or removes it. Repeating either has no effect.
    pub fn set_membership(&mut self, group: &str, user: &str, member: bool) -> Result<()> {
        let group =
            self.open(EntityKind::Group, group, if member { "iam:AddUserToGroup" } else { "iam:RemoveUserFromGroup" })?;
        names::entity_name(EntityKind::User, user)?;
        let mut user =
            self.lookup(EntityKind::User, user)?.ok_or_else(|| IdentityError::NotFound(format!("user {user}")))?;
        user.row.entity.groups.retain(|id| *id != group.id);
        user.row.entity.groups.extend(member.then_some(group.id));
        self.save(&user)
    }

    /// Invalidates all temporary credentials that have been derived from a user, role, provider or account.
    pub fn revoke_sessions(&mut self, kind: EntityKind, name: &str) -> Result<()> {
        let stored = self.open(kind, name, &action("Revoke", kind, "Sessions"))?;
        self.changes.push(IdentityChange::RevokeSessions(stored.id));
        Ok(())
    }
}
