//! Looks up entities, including the built-in policies, and converts between entities and ARNs.

use cairn_state_machine::rows::identity::{Entity, EntityId, EntityKind, EntityName, EntityNameRow, EntityRow};
use cairn_state_machine::{Row, RowError, RowSource};

use crate::builtin;

const ARN_PREFIX: &str = "arn:aws:iam::";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    pub id: EntityId,
    pub row: EntityRow,
}

impl core::ops::Deref for Stored {
    type Target = Entity;

    fn deref(&self) -> &Entity {
        &self.row.entity
    }
}

impl Stored {
    pub fn arn(&self) -> String {
        if self.id.is_builtin() { format!("{ARN_PREFIX}aws:policy/{}", self.name) } else { arn(self) }
    }

    /// The unique id that AWS APIs show, such as `UserId`.
    pub fn unique_id(&self) -> String {
        match self.kind() {
            EntityKind::Account => self.id.to_string(),
            kind => format!("{}{:017X}", ["", "AIDA", "AGPA", "AROA", "ANPA", "AIPA"][kind as usize], self.id.0),
        }
    }
}

pub fn get(rows: &dyn RowSource, id: EntityId) -> Result<Option<Stored>, RowError> {
    let row = if id.is_builtin() { builtin::row(id) } else { EntityRow::get(rows, &id)? };
    Ok(row.map(|row| Stored { id, row }))
}

/// Reads an entity that another row refers to.
pub fn require(rows: &dyn RowSource, id: EntityId) -> Result<Stored, RowError> {
    get(rows, id)?.ok_or_else(|| RowError::missing::<EntityRow>(&EntityRow::lookup_key(&id)))
}

/// Looks up a name, ignoring case. Built-in policies are not found.
pub fn find(rows: &dyn RowSource, account: EntityId, kind: EntityKind, name: &str) -> Result<Option<Stored>, RowError> {
    EntityNameRow::get(rows, &EntityName::new(account, kind, name))?.map(|row| require(rows, row.id)).transpose()
}

/// The resource type in an ARN.
fn resource_type(kind: EntityKind) -> &'static str {
    ["root", "user", "group", "role", "policy", "oidc-provider"][kind as usize]
}

/// The ARN of an entity that is not a built-in policy.
pub fn arn(entity: &Entity) -> String {
    Arn { account: Some(entity.account), kind: entity.kind(), path: &entity.path, name: &entity.name }.to_string()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arn<'a> {
    /// `None` for a built-in policy.
    pub account: Option<EntityId>,
    pub kind: EntityKind,
    pub path: &'a str,
    pub name: &'a str,
}

impl<'a> Arn<'a> {
    /// An empty account field means `own_account`, as in other S3 servers.
    pub fn parse(text: &'a str, own_account: EntityId) -> Option<Self> {
        let (account, resource) = text.strip_prefix(ARN_PREFIX)?.split_once(':')?;
        let (named_type, rest) = resource.split_at(resource.find('/').unwrap_or(resource.len()));
        let kind = EntityKind::ALL.into_iter().find(|kind| resource_type(*kind) == named_type)?;
        let account = match account {
            "" => Some(own_account),
            "aws" if kind == EntityKind::Policy => None,
            digits => Some(digits.parse().ok()?),
        };
        let (path, name) = match kind {
            EntityKind::Account => ("/", rest),
            // The name of a provider is a URL, which may contain slashes.
            EntityKind::Provider => rest.split_at_checked(1)?,
            _ => rest.split_at(rest.rfind('/')? + 1),
        };
        (name.is_empty() == (kind == EntityKind::Account)).then_some(Self { account, kind, path, name })
    }

    /// The entity that has this ARN.
    pub fn resolve(&self, rows: &dyn RowSource) -> Result<Option<Stored>, RowError> {
        let found = match self.account {
            None => builtin::find(self.name).map(|id| require(rows, id)).transpose()?,
            Some(account) if self.kind == EntityKind::Account => get(rows, account)?,
            Some(account) => find(rows, account, self.kind, self.name)?,
        };
        Ok(found.filter(|found| found.path == self.path))
    }
}

impl core::fmt::Display for Arn<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let account = self.account.map_or_else(|| "aws".to_owned(), |account| account.to_string());
        write!(f, "{ARN_PREFIX}{account}:{}", resource_type(self.kind))?;
        if self.kind == EntityKind::Account { Ok(()) } else { write!(f, "{}{}", self.path, self.name) }
    }
}
