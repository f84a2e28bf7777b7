//! Parses and validates the table of an identity, and reads the secrets of its keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use cairn_admin_api::api::identity::{BucketAccess, ImportedKey, Kind};
use cairn_admin_api::grant::Scope;
use cairn_iam::builtin;
use cairn_iam::policy::PolicyKind;
use cairn_identity::sts::{ROLE_SESSION_SECONDS, SESSION_SECONDS_MAX};
use cairn_identity::{INLINE_BYTES_MAX, names};
use cairn_state_machine::rows::identity::{ATTACHED_POLICIES_MAX, EntityKind, GROUPS_PER_USER_MAX, KEYS_PER_USER_MAX};
use serde_json::{Value, json};

use super::{Inline, Origin, WantedIdentity, document_field};
use crate::document;
use crate::source::{Fields, Node, Parsed};

/// The read limit for a secret file, which could be an endless device. No secret is this long.
const SECRET_FILE_BYTES_MAX: u64 = 4096;

/// The names that the file has defined so far.
#[derive(Debug, Default)]
pub struct Names {
    pub buckets: BTreeSet<String>,
    /// Keys of the form `KIND NAME`, as [`Self::identity`] builds them.
    identities: BTreeSet<String>,
    keys: BTreeSet<String>,
}

impl Names {
    fn identity(kind: Kind, name: &str) -> String {
        format!("{kind} {}", name.to_lowercase())
    }

    /// Parses a list of at most `max` identities that are defined in the file, or built in.
    fn references(&self, list: &Node<'_>, kind: Kind, max: usize) -> Parsed<Vec<String>> {
        let items = list.items()?;
        list.require(items.len() <= max, format!("at most {max} are allowed"))?;
        let reference = |item: &Node<'_>| {
            let name = item.string()?;
            let is_builtin = kind == Kind::Policy && builtin::find(name).is_some();
            let is_known = is_builtin || self.identities.contains(&Self::identity(kind, name));
            item.require(is_known, format!("{kind} {name} is not in the file")).map(|()| name.to_owned())
        };
        items.iter().map(reference).collect()
    }
}

impl WantedIdentity {
    /// The paths of secrets are relative to `directory`.
    pub fn parse(kind: Kind, node: &Node<'_>, defined: &mut Names, directory: &Path) -> Parsed<Self> {
        let (entity_kind, known) = match kind {
            Kind::Policy => (EntityKind::Policy, "document description imported"),
            Kind::Group => (EntityKind::Group, "access policies inline_policies imported"),
            Kind::User => (EntityKind::User, "access policies inline_policies groups keys imported"),
            Kind::Role => (
                EntityKind::Role,
                "access policies inline_policies trust trusted_users description session_seconds_max",
            ),
        };
        node.check(names::entity_name(entity_kind, node.key))?;
        node.require(kind != Kind::Policy || builtin::find(node.key).is_none(), "a built-in policy has this name")?;
        let is_new = defined.identities.insert(Names::identity(kind, node.key));
        node.require(is_new, format!("another {kind} has this name; names ignore case"))?;
        let fields = node.fields(known)?;
        let keys = fields.entries("keys")?;
        node.require(keys.len() <= KEYS_PER_USER_MAX, format!("a user has at most {KEYS_PER_USER_MAX} keys"))?;
        let imported =
            fields.parse("imported", |it| it.value.as_bool().ok_or_else(|| it.problem("expected true or false")))?;
        Ok(Self {
            origin: if imported == Some(true) { Origin::Adopted } else { Origin::Local },
            document: parse_document(kind, node, &fields, defined)?,
            description: fields.parse("description", |field| {
                field.check(names::description(field.string()?)).and(field.string()).map(str::to_owned)
            })?,
            session_seconds_max: fields.parse("session_seconds_max", |field| {
                let range = ROLE_SESSION_SECONDS..=SESSION_SECONDS_MAX;
                let seconds = u32::try_from(field.number()?).ok().filter(|seconds| range.contains(seconds));
                seconds.ok_or_else(|| field.problem(format!("expected {} to {}", range.start(), range.end())))
            })?,
            policies: fields.parse("policies", |it| defined.references(it, Kind::Policy, ATTACHED_POLICIES_MAX))?,
            groups: fields.parse("groups", |it| defined.references(it, Kind::Group, GROUPS_PER_USER_MAX))?,
            inline: parse_inline(node, &fields, defined)?,
            has_access: fields.get("access").is_some(),
            has_inline_policies: fields.get("inline_policies").is_some(),
            keys: keys.iter().map(|key| parse_key(key, defined, directory)).collect::<Parsed<_>>()?,
            ..Self::named(kind, node.key)
        })
    }
}

fn parse_document(kind: Kind, node: &Node<'_>, fields: &Fields<'_>, defined: &Names) -> Parsed<Option<Value>> {
    match (kind, fields.get(document_field(kind)), fields.get("trusted_users")) {
        (Kind::User | Kind::Group, ..) => Ok(None),
        (Kind::Policy, Some(field), _) => document::parse(field, PolicyKind::Identity).map(Some),
        (Kind::Policy, None, _) => Err(node.problem("a policy needs a document")),
        (Kind::Role, Some(field), None) => document::parse(field, PolicyKind::Trust).map(Some),
        (Kind::Role, None, Some(field)) => {
            // An ARN without an account refers to the account of the role.
            let users = defined.references(field, Kind::User, usize::MAX)?;
            let users: Value = users.iter().map(|user| format!("arn:aws:iam:::user/{user}")).collect();
            let statement = json!({"Effect": "Allow", "Principal": {"AWS": users}, "Action": "sts:AssumeRole"});
            document::validate(field, &cairn_admin_api::grant::document(&[statement]), PolicyKind::Trust).map(Some)
        }
        (Kind::Role, ..) => Err(node.problem("a role needs either trust or trusted_users")),
    }
}

fn parse_inline(node: &Node<'_>, fields: &Fields<'_>, defined: &Names) -> Parsed<BTreeMap<String, Inline>> {
    let mut policies = BTreeMap::new();
    let mut add = |entry: &Node<'_>, name: String, document| {
        let is_new = policies.insert(name.to_lowercase(), Inline { name, document }).is_none();
        entry.require(is_new, "another entry of access or inline_policies sets the same policy")
    };
    for entry in fields.entries("access")? {
        let scope = entry.check(Scope::parse(entry.key))?;
        let bucket = scope.bucket.as_str();
        entry.require(defined.buckets.contains(bucket), format!("bucket {bucket} is not in the file"))?;
        let access = serde_json::from_value(entry.string()?.into()).ok().filter(|it| *it != BucketAccess::None);
        let access = access.ok_or_else(|| {
            entry.problem(r#"expected "read-only", "read-write", "read-write-public", "write-only" or "replica""#)
        })?;
        add(&entry, scope.policy_name(), document::validate(&entry, &scope.policy(access), PolicyKind::Identity)?)?;
    }
    for entry in fields.entries("inline_policies")? {
        entry.check(names::name("policy", entry.key, 128))?;
        add(&entry, entry.key.to_owned(), document::parse(&entry, PolicyKind::Identity)?)?;
    }
    let bytes: usize = policies.values().map(|policy| policy.name.len() + policy.document.to_string().len()).sum();
    let message = format!("access and inline_policies need {bytes} bytes, but the limit is {INLINE_BYTES_MAX}");
    node.require(bytes <= INLINE_BYTES_MAX, message).map(|()| policies)
}

fn parse_key(node: &Node<'_>, defined: &mut Names, directory: &Path) -> Parsed<ImportedKey> {
    node.check(names::access_key(node.key))?;
    node.require(defined.keys.insert(node.key.to_owned()), "another user has this access key")?;
    let fields = node.fields("secret_env secret_file")?;
    let secret_key = match (fields.get("secret_env"), fields.get("secret_file")) {
        (Some(field), None) => {
            // The error omits the variable's name, in case `secret_env` holds the secret itself by mistake.
            let secret = std::env::var(field.string()?).ok().filter(|secret| !secret.is_empty());
            secret.ok_or_else(|| field.problem("this environment variable is not set"))?
        }
        (None, Some(field)) => {
            let path = directory.join(field.string()?);
            let text = File::open(&path).and_then(|file| io::read_to_string(file.take(SECRET_FILE_BYTES_MAX)));
            let text = text.map_err(|error| field.problem(format!("cannot read {}: {error}", path.display())))?;
            text.trim_end_matches(['\r', '\n']).to_owned()
        }
        _ => return Err(node.problem("a key needs either secret_env or secret_file")),
    };
    let key =
        ImportedKey { access_key: node.key.to_owned(), secret_key, expires_ms: None, disabled: false, policy: None };
    node.check(names::secret_key(&key.secret_key)).map(|()| key)
}
