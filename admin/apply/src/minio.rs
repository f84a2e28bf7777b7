//! Turns the archive of `mc admin cluster iam export` into a [`Setup`].
//!
//! Whatever Cairn cannot express is left out and reported, so that no key gets more access than it had.

mod policy;
#[cfg(test)]
mod tests;
mod zip;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use cairn_admin_api::api::identity::{ImportedKey, Kind};
use cairn_admin_api::format::parse_timestamp;
use cairn_core::WallTime;
use cairn_iam::builtin;
use cairn_identity::names;
use cairn_state_machine::rows::access_key::KEY_POLICY_BYTES_MAX;
use cairn_state_machine::rows::identity::{ATTACHED_POLICIES_MAX, EntityKind, GROUPS_PER_USER_MAX, KEYS_PER_USER_MAX};
use serde_json::{Value, json};

pub(crate) use self::policy::{proxy_note, translate_bucket_policy};
use crate::identity::{Inline, Origin, SERVICE_ACCOUNT_POLICY, WantedIdentity};
use crate::setup::{InvalidFile, Setup};

const TABLES: [&str; 7] =
    ["policies", "groups", "group_mappings", "users", "user_mappings", "svcaccts", "stsuser_mappings"];

/// The entries of one file of the archive, by name. They stay untyped, because a serde error could quote a secret.
type Table = BTreeMap<String, Value>;

/// The error is the reason why the identity or policy is not imported.
type Imported<T = ()> = Result<T, String>;

/// The identities of an archive.
#[derive(Debug)]
pub struct MinioImport {
    pub setup: Setup,
    /// What is not imported, or only in part, and why.
    pub omitted: Vec<String>,
}

#[derive(Debug, Clone)]
struct TranslatedPolicy {
    /// The policy's name in Cairn. `None` if no statement is left after the translation.
    name: Option<String>,
    statements: Vec<Value>,
}

#[derive(Debug, Default)]
struct Importer {
    identities: BTreeMap<(u8, String), WantedIdentity>,
    omitted: Vec<String>,
    /// `None` for a policy that cannot be imported without losing a Deny.
    policies: BTreeMap<String, Option<TranslatedPolicy>>,
    /// All policy statements that apply to each imported user, including those of its groups.
    statements: BTreeMap<String, Vec<Value>>,
}

fn text<'a>(entry: &'a Value, field: &str) -> &'a str {
    entry[field].as_str().unwrap_or_default()
}

fn is_enabled(entry: &Value) -> bool {
    matches!(text(entry, "status"), "enabled" | "on")
}

fn require(condition: bool, reason: impl ToString) -> Imported {
    if condition { Ok(()) } else { Err(reason.to_string()) }
}

fn key(id: &str, entry: &Value) -> Imported<ImportedKey> {
    let secret_key = text(entry, "secretKey").to_owned();
    names::access_key(id).and(names::secret_key(&secret_key)).map_err(|error| error.to_string())?;
    Ok(ImportedKey {
        access_key: id.to_owned(),
        secret_key,
        expires_ms: None,
        disabled: !is_enabled(entry),
        policy: None,
    })
}

/// The name of the user that is created for the service account `id` of `parent`; at most 64 characters. Any MinIO user can
/// choose `id`, so it is only hashed: a chosen name could match a user in a setup file, a principal in a policy, or a path under
/// `${aws:username}`.
fn service_account_user(parent: &str, id: &str) -> String {
    let readable: String = parent.chars().filter(|it| it.is_ascii_alphanumeric() || "_.@-".contains(*it)).collect();
    format!("minio-{readable:.41}-{}", &blake3::hash(format!("{parent}/{id}").as_bytes()).to_hex()[..16])
}

impl MinioImport {
    /// Reads the archive at `path`. It does not say who MinIO's root is, so the caller names it in `root_user`; that user's
    /// service accounts get access to S3 only. Keys that have expired by `now` are left out.
    pub fn read(path: &Path, root_user: Option<&str>, now: WallTime) -> Result<Self, InvalidFile> {
        let invalid = |reason: &dyn ToString| InvalidFile(format!("{}: {}", path.display(), reason.to_string()));
        let mut archive = Vec::new();
        let read = File::open(path).and_then(|file| file.take(zip::BYTES_MAX as u64 + 1).read_to_end(&mut archive));
        if read.map_err(|error| invalid(&error))? > zip::BYTES_MAX {
            return Err(invalid(&format!("it is longer than {} MiB", zip::BYTES_MAX >> 20)));
        }
        let table = |name: &str| {
            let name = format!("iam-assets/{name}.json");
            let content = zip::file(&archive, &name).map_err(|error| invalid(&error))?;
            let missing = || {
                invalid(&format!(
                    "it has no {name}; create it with `mc admin cluster iam export ALIAS` (ALIAS is your name for the server in `mc alias ls`)"
                ))
            };
            let parsed = serde_json::from_slice::<Option<Table>>(&content.ok_or_else(missing)?);
            parsed.map(Option::unwrap_or_default).map_err(|_| invalid(&format!("{name} is malformed")))
        };
        let tables = TABLES.into_iter().map(|name| Ok((name, table(name)?))).collect::<Result<_, InvalidFile>>()?;
        Ok(Self::from_tables(tables, root_user, now))
    }

    /// Like [`Self::read`], but takes the parsed files of an archive, keyed by name.
    pub fn from_tables(mut tables: BTreeMap<&str, Table>, root_user: Option<&str>, now: WallTime) -> Self {
        let mut table = |name: &str| tables.remove(name).unwrap_or_default();
        let mut importer = Importer::default();
        for (name, document) in table("policies") {
            let added = importer.add_policy(&name, &document);
            let added = importer.report("policy", &name, added);
            importer.policies.insert(name, added);
        }
        let (groups, group_policies) = (table("groups"), table("group_mappings"));
        let (mut users, user_policies) = (table("users"), table("user_mappings"));
        let mut memberships = BTreeMap::<_, Vec<_>>::new();
        for (name, group) in &groups {
            let added = importer.add_group(name, group, group_policies.get(name));
            let statements = importer.report("group", name, added);
            for member in group["members"].as_array().into_iter().flatten().filter_map(Value::as_str) {
                memberships.entry(member).or_default().push((name.as_str(), statements.clone()));
                // MinIO denies everything to the members of a disabled group, also what their own policies allow.
                if let Some(user) = users.get_mut(member).filter(|user| is_enabled(user) && !is_enabled(group)) {
                    user["status"] = "disabled".into();
                    importer.omitted.push(format!("the access of user {member}: its group {name} is disabled"));
                }
            }
        }
        for (name, user) in &users {
            let groups = memberships.remove(name.as_str()).unwrap_or_default();
            let added = importer.add_user(name, user, user_policies.get(name), groups);
            importer.report("user", name, added);
        }
        let everything = json!({"Effect": "Allow", "Action": "s3:*", "Resource": "*"});
        importer.statements.extend(root_user.map(|name| (name.to_owned(), vec![everything])));
        for (id, account) in table("svcaccts") {
            let added = importer.add_service_account(&id, &account, users.get(text(&account, "parent")), now);
            importer.report("service account", &id, added);
        }
        let external = (group_policies.keys().filter(|name| !groups.contains_key(*name)).cloned())
            .chain(user_policies.keys().filter(|name| !users.contains_key(*name)).cloned())
            .chain(table("stsuser_mappings").into_keys());
        let reason = "it belongs to an identity provider; set up single sign-on instead";
        importer.omitted.extend(external.map(|name| format!("the attachment of policies to {name}: {reason}")));
        Self { setup: Setup::of_identities(importer.identities.into_values()), omitted: importer.omitted }
    }
}

impl Importer {
    fn report<T>(&mut self, kind: &str, name: &str, result: Imported<T>) -> Option<T> {
        result.map_err(|reason| self.omitted.push(format!("{kind} {name}: {reason}"))).ok()
    }

    /// The sort key of an identity: policies, then groups, then users, so that each refers only to earlier ones.
    fn position(kind: Kind, name: &str) -> (u8, String) {
        (u8::from(kind != Kind::Policy) + u8::from(kind == Kind::User), name.to_lowercase())
    }

    fn insert(&mut self, kind: EntityKind, identity: WantedIdentity) -> Imported {
        let secret_label = "(the same secret as in MinIO)";
        let identity = WantedIdentity { origin: Origin::Imported, secret_label, ..identity };
        names::entity_name(kind, &identity.name).map_err(|error| error.to_string())?;
        let position = Self::position(identity.kind, &identity.name);
        require(!self.identities.contains_key(&position), format!("another {kind} has this name; names ignore case"))?;
        self.identities.insert(position, identity);
        Ok(())
    }

    fn translate(&mut self, subject: &str, original: &Value) -> Imported<Vec<Value>> {
        let mut notes = Vec::new();
        let statements = policy::translate(original, &mut notes)?;
        self.omitted.extend(notes.iter().map(|note| format!("part of {subject}: {note}")));
        Ok(statements)
    }

    fn add_policy(&mut self, name: &str, original: &Value) -> Imported<TranslatedPolicy> {
        let is_predefined = policy::is_predefined(name, original);
        // The predefined policies and `diagnostics` exist on every MinIO server, used or not, so do not report what their
        // translation omits. `diagnostics` has no S3 action; it is reported for each identity that it is attached to.
        let is_diagnostics = name == "diagnostics" && !original.to_string().contains("\"s3:");
        let statements = match is_predefined || is_diagnostics {
            true => policy::translate(original, &mut Vec::new())?,
            false => self.translate(&format!("policy {name}"), original)?,
        };
        let name = if !is_predefined && builtin::find(name).is_some() { format!("minio-{name}") } else { name.into() };
        if !is_predefined && !statements.is_empty() {
            let document = Some(policy::document(&statements)?);
            self.insert(EntityKind::Policy, WantedIdentity { document, ..WantedIdentity::named(Kind::Policy, &name) })?;
        }
        Ok(TranslatedPolicy { name: (!statements.is_empty()).then_some(name), statements })
    }

    /// Builds a user or group with the policies that `mapping` attaches to it, and also returns their statements. Unknown policy
    /// names are skipped, as in MinIO.
    fn holder(&mut self, kind: Kind, name: &str, mapping: Option<&Value>) -> Imported<(WantedIdentity, Vec<Value>)> {
        let (mut attached, mut statements) = (BTreeSet::new(), Vec::new());
        for policy_name in mapping.map_or("", |mapping| text(mapping, "policy")).split(',').map(str::trim) {
            let Some(policy) = self.policies.get(policy_name) else { continue };
            let policy = policy.clone().ok_or_else(|| format!("its policy {policy_name} is not imported"))?;
            if policy.name.is_none() {
                self.omitted.push(format!("policy {policy_name} of {kind} {name}: Cairn has none of its permissions"));
            }
            attached.extend(policy.name);
            statements.extend(policy.statements);
        }
        require(attached.len() <= ATTACHED_POLICIES_MAX, format!("it has over {ATTACHED_POLICIES_MAX} policies"))?;
        let policies = Some(attached.into_iter().collect());
        Ok((WantedIdentity { policies, ..WantedIdentity::named(kind, name) }, statements))
    }

    fn add_group(&mut self, name: &str, group: &Value, mapping: Option<&Value>) -> Imported<Vec<Value>> {
        if !is_enabled(group) && mapping.is_some() {
            self.omitted.push(format!("the policies of group {name}: the group is disabled"));
        }
        let (identity, statements) = self.holder(Kind::Group, name, mapping.filter(|_| is_enabled(group)))?;
        self.insert(EntityKind::Group, identity).map(|()| statements)
    }

    fn add_user(
        &mut self,
        name: &str,
        user: &Value,
        mapping: Option<&Value>,
        groups: Vec<(&str, Option<Vec<Value>>)>,
    ) -> Imported {
        require(groups.len() <= GROUPS_PER_USER_MAX, format!("it is in over {GROUPS_PER_USER_MAX} groups"))?;
        let (mut identity, mut statements) = self.holder(Kind::User, name, mapping)?;
        identity.groups = Some(groups.iter().map(|(group, _)| (*group).to_owned()).collect());
        for (group, inherited) in groups {
            statements.extend(inherited.ok_or_else(|| format!("its group {group} is not imported"))?);
        }
        identity.keys.push(key(name, user)?);
        self.insert(EntityKind::User, identity)?;
        self.statements.insert(name.to_owned(), statements);
        Ok(())
    }

    /// A service account becomes a key of its parent user, restricted by its own policy if it has one. It becomes a separate user
    /// only if that is impossible: the parent is MinIO's root or has too many keys, or the policy is too large.
    fn add_service_account(&mut self, id: &str, account: &Value, user: Option<&Value>, now: WallTime) -> Imported {
        let (parent, mut key) = (text(account, "parent"), key(id, account)?);
        let hint =
            if user.is_none() { "; if that is MinIO's root user, see --root-user of `cairn migrate iam`" } else { "" };
        let inherited = self.statements.get(parent).ok_or_else(|| format!("its parent {parent} is not imported{hint}"));
        let mut statements = inherited?.clone();
        key.disabled |= user.is_some_and(|user| !is_enabled(user));
        // MinIO writes "never" as the Unix epoch or as the year 1.
        let expiry = account["expiration"].as_str().filter(|it| !it.starts_with("1970-") && !it.starts_with("0001-"));
        let expiry = expiry.map(|it| parse_timestamp(it).ok_or("its expiry time is malformed")).transpose()?;
        require(expiry.is_none_or(|expiry| expiry > now), "it has expired")?;
        key.expires_ms = expiry.map(WallTime::as_millis);
        let user_name = service_account_user(parent, id);
        let own_policy = &account["sessionPolicy"];
        // MinIO ignores a service account's own policy only if it is completely blank. A policy with a version and no statement
        // allows nothing.
        let has_policy = !policy::statements(own_policy).is_empty() || !text(own_policy, "Version").is_empty();
        let mut restriction = None;
        if has_policy {
            let own = self.translate(&format!("service account {id}"), own_policy)?;
            require(own.iter().any(|it| it["Effect"] == "Allow"), "its policy has no permission that Cairn has too")?;
            restriction = Some(policy::document(&own)?.to_string());
            statements = policy::intersect(&statements, &own);
        }
        if let Some(holder) = user.and(self.identities.get_mut(&Self::position(Kind::User, parent)))
            && holder.keys.len() < KEYS_PER_USER_MAX
            && restriction.as_ref().is_none_or(|policy| policy.len() <= KEY_POLICY_BYTES_MAX)
        {
            key.policy = restriction;
            holder.keys.push(key);
            holder.former_holders.insert(id.to_owned(), user_name);
            return Ok(());
        }
        require(statements.iter().any(|it| it["Effect"] == "Allow"), "it has no permission that its parent has too")?;
        // In the policies of a service account, `${aws:username}` means the parent user.
        let text = policy::document(&statements)?.to_string().replace("${aws:username}", parent);
        require(!text.to_lowercase().contains("\"aws:user"), "a condition tests the name of its parent")?;
        let document = text.parse().map_err(|_| "the name of its parent is invalid")?;
        let mut identity = WantedIdentity { keys: vec![key], ..WantedIdentity::named(Kind::User, &user_name) };
        // An earlier import may have given this key to the parent user. That cannot be so if the parent is MinIO's root, which is
        // never imported: a user of that name here is unrelated, and must keep its keys.
        identity.former_holders.insert(id.to_owned(), if user.is_some() { parent.to_owned() } else { user_name });
        let name = SERVICE_ACCOUNT_POLICY.to_owned();
        identity.inline.insert(name.clone(), Inline { name, document });
        self.insert(EntityKind::User, identity)
    }
}
