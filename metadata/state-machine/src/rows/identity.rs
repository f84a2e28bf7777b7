//! Accounts, users, groups, roles, managed policies and identity providers, together called entities.
//!
//! ```text
//! EntityNameRow   (account, kind, lower-case name) -> id
//! EntityRow       id -> the entity, with the ids of its groups and attached policies
//! LinkRow         (account, target, source): the reverse of those ids, and the access keys of a user or account
//! ```
//! The state machine keeps these three tables consistent. It stores policy documents without interpreting them.

pub mod builtin;
pub mod provider;

use core::fmt;
use core::ops::ControlFlow;
use core::str::FromStr;

use cairn_core::{LogIndex, WallTime};
use minicbor::{Decode, Encode};

use self::provider::Provider;
use crate::key::{Key, KeyPart as _, struct_key};
use crate::row::{Row, Table, cbor_row, prefix_end};
use crate::source::{RowError, RowSource};

pub const NAME_BYTES_MAX: usize = 255;
pub const ENTITY_BYTES_MAX: usize = 160 * 1024;
pub const GROUPS_PER_USER_MAX: usize = 16;
pub const ATTACHED_POLICIES_MAX: usize = 20;
pub const KEYS_PER_USER_MAX: usize = 10;

/// How many entities the default account may have, including the other accounts.
pub const DEFAULT_ACCOUNT_ENTITIES_MAX: u64 = 1_000_000;
/// How many entities any other account may have. Every node stores them, and no quota covers them.
pub const ACCOUNT_ENTITIES_MAX: u64 = 10_000;
/// The limit on the total size of the entities in an account other than the default account.
pub const ACCOUNT_BYTES_MAX: usize = 16 << 20;

/// The id of an entity. It is chosen at random, and does not change when the entity is renamed.
///
/// The id of an account is also its AWS account id, and its owner id in S3. It is displayed with 12 digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct EntityId(#[n(0)] pub u64);

struct_key!(EntityId: 0);

impl EntityId {
    /// The account that exists from the start. Its access keys are the root keys of the cluster.
    pub const DEFAULT_ACCOUNT: Self = Self(0);

    /// Whether this is the id of a built-in policy, which has no row.
    pub fn is_builtin(self) -> bool {
        (1..1000).contains(&self.0)
    }

    /// Whether this id is in the range that [`Self::from_random`] uses for accounts, or is the default account.
    pub fn is_account(self) -> bool {
        self.0 >> 63 == 0 && !self.is_builtin()
    }

    /// Derives an id for a new entity from random bits.
    pub fn from_random(kind: EntityKind, random: u64) -> Self {
        match kind {
            EntityKind::Account => Self((random % 900_000_000_000).saturating_add(100_000_000_000)),
            _ => Self(random | 1 << 63),
        }
    }
}

impl fmt::Display for EntityId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012}", self.0)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an account id has 12 digits")]
pub struct InvalidAccountId;

impl FromStr for EntityId {
    type Err = InvalidAccountId;

    /// Parses an account id.
    fn from_str(text: &str) -> Result<Self, InvalidAccountId> {
        let valid = text.len() == 12 && text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse().ok().filter(|_| valid).map(Self).ok_or(InvalidAccountId)
    }
}

/// The discriminant is part of the key of [`EntityNameRow`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntityKind {
    Account = 0,
    User = 1,
    Group = 2,
    Role = 3,
    Policy = 4,
    Provider = 5,
}

impl EntityKind {
    pub const ALL: [Self; 6] = [Self::Account, Self::User, Self::Group, Self::Role, Self::Policy, Self::Provider];
}

impl fmt::Display for EntityKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["account", "user", "group", "role", "policy", "identity provider"][*self as usize])
    }
}

/// The part of an entity that a client can change.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Entity {
    /// The account that it belongs to. An account belongs to itself.
    #[n(0)]
    pub account: EntityId,
    /// Unique within the account and the kind, ignoring ASCII case.
    #[n(1)]
    pub name: String,
    /// Begins and ends with `/`, and is part of the ARN.
    #[n(2)]
    pub path: String,
    #[n(3)]
    pub detail: Detail,
    #[n(4)]
    pub tags: Vec<(String, String)>,
    /// The names and documents of its inline policies, ordered by name.
    #[n(5)]
    pub inline_policies: Vec<(String, String)>,
    /// Managed policies of the same account, and built-in policies.
    #[n(6)]
    pub attached_policies: Vec<EntityId>,
    /// The groups of a user.
    #[n(7)]
    pub groups: Vec<EntityId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Detail {
    #[n(0)]
    Account,
    #[n(1)]
    User,
    #[n(2)]
    Group,
    #[n(3)]
    Role(#[n(0)] Role),
    #[n(4)]
    Policy(#[n(0)] ManagedPolicy),
    #[n(5)]
    Provider(#[n(0)] Box<Provider>),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Role {
    /// The policy that says who may assume the role.
    #[n(0)]
    pub trust_policy: String,
    #[n(1)]
    pub description: String,
    #[n(2)]
    pub session_seconds_max: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ManagedPolicy {
    #[n(0)]
    pub description: String,
    /// Oldest first.
    #[n(1)]
    pub versions: Vec<PolicyVersion>,
    /// The number of the version that is in effect.
    #[n(2)]
    pub default_version: u32,
    /// The highest number that a version has had. Numbers are not reused.
    #[n(3)]
    pub last_version: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PolicyVersion {
    #[n(0)]
    pub number: u32,
    #[n(1)]
    pub document: String,
    #[n(2)]
    pub created: WallTime,
}

impl ManagedPolicy {
    pub fn new(description: String, document: String, created: WallTime) -> Self {
        let versions = vec![PolicyVersion { number: 1, document, created }];
        Self { description, versions, default_version: 1, last_version: 1 }
    }

    pub fn version(&self, number: u32) -> Option<&PolicyVersion> {
        self.versions.iter().find(|version| version.number == number)
    }

    /// The document that is in effect. The state machine rejects a policy without one.
    pub fn document(&self) -> &str {
        self.version(self.default_version).map_or("", |version| &version.document)
    }
}

impl Entity {
    /// An entity without tags, policies or groups.
    pub fn new(account: EntityId, name: impl Into<String>, detail: Detail) -> Self {
        let (tags, inline_policies, attached_policies, groups) = Default::default();
        Self { account, name: name.into(), path: "/".into(), detail, tags, inline_policies, attached_policies, groups }
    }

    pub fn kind(&self) -> EntityKind {
        match self.detail {
            Detail::Account => EntityKind::Account,
            Detail::User => EntityKind::User,
            Detail::Group => EntityKind::Group,
            Detail::Role(_) => EntityKind::Role,
            Detail::Policy(_) => EntityKind::Policy,
            Detail::Provider(_) => EntityKind::Provider,
        }
    }

    pub fn name_key(&self) -> EntityName {
        EntityName::new(self.account, self.kind(), &self.name)
    }

    /// The entities that it refers to.
    pub fn references(&self) -> impl Iterator<Item = (EntityId, EntityKind)> {
        let policies = self.attached_policies.iter().map(|id| (*id, EntityKind::Policy));
        policies.chain(self.groups.iter().map(|id| (*id, EntityKind::Group)))
    }

    /// The account whose size limit it counts against.
    pub fn charged_account(&self) -> Option<EntityId> {
        Some(self.name_key().account).filter(|account| *account != EntityId::DEFAULT_ACCOUNT)
    }

    pub fn encoded_len(&self) -> usize {
        let mut bytes = Vec::new();
        crate::row::write_cbor(self, &mut bytes);
        bytes.len()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct EntityRow {
    #[n(0)]
    pub entity: Entity,
    #[n(1)]
    pub created: WallTime,
    /// The index of its last change. For an account, also of the last change of a group, role, policy or provider in it.
    #[n(2)]
    pub changed: LogIndex,
    /// Temporary credentials that derive from this entity are invalid if they were issued before this index. The time is
    /// only for display: the clocks of gateways differ.
    #[n(3)]
    pub sessions_revoked: Option<(LogIndex, WallTime)>,
    /// For an account, how many entities of each [`EntityKind`] it has. The default account counts the other accounts.
    #[n(4)]
    pub counts: Option<[u64; 6]>,
    /// For an account other than the default one, the encoded size of the entities in it and of the policies of their keys.
    #[n(5)]
    pub bytes: u64,
}

impl Row for EntityRow {
    const TABLE: Table = Table::Entity;
    type Key = EntityId;

    fn weight(&self) -> usize {
        128 + self.entity.encoded_len()
    }

    cbor_row!();
}

/// The key of [`EntityNameRow`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntityName {
    /// The account in which the name is unique. Account names are stored under the default account.
    pub account: EntityId,
    pub kind: EntityKind,
    /// In lower case.
    pub name: String,
}

impl Key for EntityName {
    fn write(&self, out: &mut Vec<u8>) {
        self.account.write_part(out);
        out.push(self.kind as u8);
        self.name.write(out);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (account, kind, name): (_, u8, _) = Key::read(bytes)?;
        Some(Self { account, kind: *EntityKind::ALL.get(usize::from(kind))?, name })
    }
}

impl EntityName {
    pub fn new(account: EntityId, kind: EntityKind, name: &str) -> Self {
        let account = if kind == EntityKind::Account { EntityId::DEFAULT_ACCOUNT } else { account };
        Self { account, kind, name: name.to_ascii_lowercase() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct EntityNameRow {
    #[n(0)]
    pub id: EntityId,
}

impl EntityNameRow {
    /// Visits the names of one kind in order, beginning after `after`.
    pub fn scan_after(
        rows: &(impl RowSource + ?Sized),
        (account, kind): (EntityId, EntityKind),
        after: &str,
        visit: &mut dyn FnMut(EntityName, Self) -> ControlFlow<()>,
    ) -> Result<(), RowError> {
        let key = |name| Self::lookup_key(&EntityName::new(account, kind, name));
        scan_after(rows, &key(""), key(after), visit)
    }
}

impl Row for EntityNameRow {
    const TABLE: Table = Table::EntityName;
    type Key = EntityName;

    cbor_row!();
}

/// The key of [`LinkRow`]: `source` refers to `target`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    /// The account of the source. Built-in policies are shared, so this groups the links to them by account.
    pub account: EntityId,
    pub target: EntityId,
    pub source: LinkSource,
}

impl Key for Link {
    fn write(&self, out: &mut Vec<u8>) {
        self.account.write_part(out);
        self.target.write_part(out);
        self.source.write(out);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (account, target, source) = Key::read(bytes)?;
        Some(Self { account, target, source })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkSource {
    /// A member of a group, or an entity that a policy is attached to.
    Entity(EntityId),
    /// An access key of a user or an account.
    Key(String),
}

impl Key for LinkSource {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Entity(id) => {
                out.push(0);
                id.write(out);
            }
            Self::Key(id) => {
                out.push(1);
                id.write(out);
            }
        }
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [0, id @ ..] => Key::read(id).map(Self::Entity),
            [1, id @ ..] => Key::read(id).map(Self::Key),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct LinkRow;

impl LinkRow {
    /// The common prefix of the keys of all links to `target`.
    pub fn prefix(account: EntityId, target: EntityId) -> Vec<u8> {
        [&[Table::Link as u8][..], &account.0.to_be_bytes(), &target.0.to_be_bytes()].concat()
    }

    /// Up to `limit` sources that refer to `target`, in order, beginning after `after`.
    pub fn sources(
        rows: &(impl RowSource + ?Sized),
        (account, target): (EntityId, EntityId),
        after: Option<LinkSource>,
        limit: usize,
    ) -> Result<Vec<LinkSource>, RowError> {
        let prefix = Self::prefix(account, target);
        let after = after.map_or_else(|| prefix.clone(), |source| Self::lookup_key(&Link { account, target, source }));
        let mut sources = Vec::new();
        scan_after(rows, &prefix, after, &mut |link: Link, Self| {
            sources.push(link.source);
            if sources.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(sources)
    }
}

impl Row for LinkRow {
    const TABLE: Table = Table::Link;
    type Key = Link;

    cbor_row!();
}

/// Visits the rows under `prefix` whose keys are greater than `after`.
fn scan_after<R: Row>(
    rows: &(impl RowSource + ?Sized),
    prefix: &[u8],
    mut after: Vec<u8>,
    visit: &mut dyn FnMut(R::Key, R) -> ControlFlow<()>,
) -> Result<(), RowError> {
    after.push(0);
    R::scan_between(rows, &after, prefix_end(prefix).as_deref(), visit)
}
