//! One policy, group, user or role of a setup file. A field is `None` if the file omits it, and is then not changed.
//!
//! The name of an identity that is imported from MinIO may collide with an unrelated identity on the server. An import therefore
//! marks the identities that it creates, and an existing identity counts as the wanted one only if both the name and the mark
//! match.

mod parse;

use std::collections::{BTreeMap, BTreeSet};

use cairn_admin_api::api::identity::{
    Change, ChangeKeyRequest, ChangeRequest, CreateRequest, Document, Identity, IdentityRequest, ImportedKey,
    InlinePolicy, KeyAction, Kind,
};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::timestamp;
use cairn_admin_api::grant::Scope;
use cairn_core::WallTime;
use serde_json::Value;

pub use self::parse::Names;
use crate::plan::Plan;
use crate::transport::{self, Result, ServerError, Transport, admin_request, optional};
use crate::{document, text};

/// Each kind of identity and the name of its TOML table. An identity refers only to kinds that are listed earlier.
pub const TABLES: [(Kind, &str); 4] =
    [(Kind::Policy, "policies"), (Kind::Group, "groups"), (Kind::User, "users"), (Kind::Role, "roles")];

/// The most changes that the admin API accepts in one request.
const CHANGES_MAX: usize = 100;

/// The name of the inline policy of a user that was created for a service account of MinIO.
pub const SERVICE_ACCOUNT_POLICY: &str = "minio-service-account";

/// The origin that an existing identity with the same name must have to count as the wanted identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The existing identity must not be marked as imported from MinIO.
    Local,
    /// The existing identity must be marked as imported from MinIO.
    Imported,
    /// Any identity, because the operator chose to adopt existing ones. The identity is then marked as imported.
    Adopted,
}

#[derive(Debug)]
pub struct WantedIdentity {
    pub kind: Kind,
    pub name: String,
    pub origin: Origin,
    /// The document of a policy, or the trust policy of a role.
    pub document: Option<Value>,
    pub description: Option<String>,
    pub session_seconds_max: Option<u32>,
    pub policies: Option<Vec<String>>,
    pub groups: Option<Vec<String>>,
    /// The inline policies of `access` and `inline_policies`, by their name in lower case.
    pub inline: BTreeMap<String, Inline>,
    pub has_access: bool,
    pub has_inline_policies: bool,
    pub keys: Vec<ImportedKey>,
    /// For each access key of a MinIO service account in `keys`: the other user to whom an earlier import may have given that
    /// key, and from whom it may be moved.
    pub former_holders: BTreeMap<String, String>,
    /// What a plan shows in place of a secret that it sets.
    pub secret_label: &'static str,
}

#[derive(Debug)]
pub struct Inline {
    pub name: String,
    pub document: Value,
}

impl Inline {
    fn read(identity: &Identity) -> Result<BTreeMap<String, Self>> {
        let read = |InlinePolicy { name, document }: &InlinePolicy| {
            Ok((
                name.to_lowercase(),
                Self { name: name.clone(), document: document::from_server(document.as_bytes())? },
            ))
        };
        identity.inline_policies.iter().map(read).collect()
    }

    /// The field name and value for this policy in a file. A grant for a bucket that `is_listed` accepts goes in `access`, and
    /// any other policy in `inline_policies`.
    fn field(&self, is_listed: impl Fn(&str) -> bool) -> (String, Value) {
        match Scope::of_policy(&self.name, &self.document).filter(|(scope, _)| is_listed(scope.bucket.as_str())) {
            Some((scope, access)) => (format!("access.{}", text::key(&scope.to_string())), access.to_string().into()),
            None => (format!("inline_policies.{}", text::key(&self.name)), document::display(&self.document)),
        }
    }
}

fn document_field(kind: Kind) -> &'static str {
    if kind == Kind::Role { "trust" } else { "document" }
}

fn read_document(identity: &Identity) -> Result<Option<Value>> {
    identity.document.as_ref().map(|text| document::from_server(text.as_bytes())).transpose()
}

/// A list of names as a file states it; `None` if it is empty.
fn name_list(names: &[String]) -> Option<Value> {
    (!names.is_empty()).then(|| names.iter().cloned().collect::<BTreeSet<_>>().into_iter().collect())
}

/// The names that are not among the `others`. Names ignore case.
fn missing(names: &[String], others: &[String]) -> Vec<String> {
    names.iter().filter(|name| !others.iter().any(|other| other.eq_ignore_ascii_case(name))).cloned().collect()
}

/// Whether an import created this identity. Release 0.2.0 did not set `imported`, so the users that it created for service
/// accounts are recognized by their inline policy and access key.
fn is_imported(identity: &Identity) -> bool {
    let has_policy = identity.inline_policies.iter().any(|policy| policy.name == SERVICE_ACCOUNT_POLICY);
    let has_key = identity.keys.iter().any(|key| key.access_key.eq_ignore_ascii_case(&identity.summary.name));
    identity.imported || (has_policy && has_key)
}

async fn read(server: &dyn Transport, kind: Kind, name: &str) -> Result<Option<Identity>> {
    let request = IdentityRequest { kind, name: name.to_owned(), account: None };
    optional(transport::admin(server, endpoints::GET_IDENTITY, &request).await)
}

impl WantedIdentity {
    /// An identity without any settings, so that applying it only ensures that it exists.
    pub fn named(kind: Kind, name: &str) -> Self {
        let (document, description, session_seconds_max, policies, groups, inline, keys) = Default::default();
        let (name, has_access, has_inline_policies) = (name.to_owned(), false, false);
        Self {
            kind,
            name,
            origin: Origin::Local,
            document,
            description,
            session_seconds_max,
            policies,
            groups,
            inline,
            has_access,
            has_inline_policies,
            keys,
            former_holders: BTreeMap::new(),
            secret_label: "(new secret)",
        }
    }

    pub async fn plan(&self, server: &dyn Transport) -> Result<Plan> {
        let (kind, name) = (self.kind, &self.name);
        let current = read(server, kind, name).await?;
        let (exists, current) = (current.is_some(), current.unwrap_or_default());
        let (mut plan, mut changes) = (Plan::new(kind, name, exists), Vec::new());
        changes.extend(self.plan_origin(&mut plan, exists.then_some(&current))?);
        self.plan_fixed_fields(&mut plan, exists.then_some(&current));
        let document = self.document.as_ref().map(|document| Document::Text(document.to_string()));
        let [before, after] = [&read_document(&current)?, &self.document].map(|it| it.as_ref().map(document::display));
        if plan.differs(document_field(kind), before, after) && exists {
            changes.extend(document.clone().map(Change::SetDocument));
        }
        type Constructor = fn(String) -> Change;
        let lists: [(_, _, _, Constructor, Constructor); 2] = [
            ("policies", &self.policies, &current.policies, Change::Detach, Change::Attach),
            ("groups", &self.groups, &current.groups, Change::LeaveGroup, Change::JoinGroup),
        ];
        for (field, wanted, current, remove, add) in lists {
            let Some(wanted) = wanted else { continue };
            let (removed, added) = (missing(current, wanted), missing(wanted, current));
            if !(removed.is_empty() && added.is_empty()) {
                plan.differs(field, name_list(current), name_list(wanted));
                changes.extend(removed.into_iter().map(remove).chain(added.into_iter().map(add)));
            }
        }
        self.plan_inline(&mut plan, &mut changes, &Inline::read(&current)?);
        for key in &self.keys {
            changes.extend(self.plan_key(server, &mut plan, key).await?);
        }
        let mut requests = changes.chunks(CHANGES_MAX).map(<[Change]>::to_vec);
        if !exists {
            let request = CreateRequest {
                document,
                description: self.description.clone(),
                session_seconds_max: self.session_seconds_max,
                changes: requests.next().unwrap_or_default(),
                ..CreateRequest::new(IdentityRequest { kind, name: name.clone(), account: None })
            };
            plan.push(admin_request(endpoints::CREATE_IDENTITY, &request)?);
        }
        for changes in requests {
            let request = ChangeRequest { kind, name: name.clone(), account: None, changes };
            plan.push(admin_request(endpoints::CHANGE_IDENTITY, &request)?);
        }
        Ok(plan)
    }

    fn plan_origin(&self, plan: &mut Plan, current: Option<&Identity>) -> Result<Option<Change>> {
        let refuse = |reason: &str| Err(ServerError::Impossible(reason.to_owned()));
        match (self.origin, current.map(is_imported)) {
            (Origin::Local, Some(true)) => refuse(
                "imported from MinIO, where someone else may have chosen the name. Use another name in the file. If the \
                 imported one is meant, add `imported = true` to its table",
            ),
            (Origin::Imported, Some(false)) => refuse(
                "already here, and not marked as imported. Remove or rename each on one side. If each name means the same on both \
                 sides, as after an import with release 0.2.0, add --adopt and check the plan",
            ),
            (Origin::Local, _) | (_, Some(true)) => Ok(None),
            (Origin::Imported | Origin::Adopted, _) => {
                plan.differs("imported", None, Some(true.into()));
                let kept = current.filter(|_| !self.has_access && !self.has_inline_policies && self.inline.is_empty());
                for policy in kept.iter().flat_map(|it| &it.inline_policies) {
                    plan.warnings.push(format!("it keeps the permissions of its inline policy {}", policy.name));
                }
                Ok(Some(Change::MarkImported))
            }
        }
    }

    /// Whether the access key `id` may be moved to this user from its current `holder`. It may only if an earlier import of the
    /// same service account gave it to `holder`.
    fn may_move_key(&self, id: &str, holder: &str, same_secret: bool) -> bool {
        // Release 0.2.0 named a service account's user after its access key id. A MinIO user can choose any id, including the
        // name of an unrelated user here, so a matching name counts only if the secret matches too.
        let is_named_after_id = id.eq_ignore_ascii_case(holder) && same_secret;
        self.former_holders.get(id).is_some_and(|former| former.eq_ignore_ascii_case(holder) || is_named_after_id)
    }

    /// Plans the fields that the admin API sets only when it creates an identity.
    fn plan_fixed_fields(&self, plan: &mut Plan, current: Option<&Identity>) {
        let description = current.map(|it| it.summary.description.clone().into());
        let seconds = current.map(|it| it.session_seconds_max.into());
        for (field, wanted, current) in [
            ("description", self.description.clone().map(Value::from), description),
            ("session_seconds_max", self.session_seconds_max.map(Value::from), seconds),
        ] {
            if current.is_none() {
                plan.differs(field, None, wanted);
            } else if wanted.is_some() && wanted != current {
                plan.warnings.push(format!("{field} differs, but is set only when the {} is created", self.kind));
            }
        }
    }

    /// Deletions come first, so that the total size of the policies stays within its limit.
    fn plan_inline(&self, plan: &mut Plan, changes: &mut Vec<Change>, current: &BTreeMap<String, Inline>) {
        for (key, old) in current.iter().filter(|(key, _)| !self.inline.contains_key(*key)) {
            let is_grant = Scope::of_policy(&old.name, &old.document).is_some();
            if if is_grant { self.has_access } else { self.has_inline_policies } {
                let (field, value) = old.field(|_| true);
                plan.differs(&field, Some(value), None);
                changes.push(Change::DeleteInline(key.clone()));
            }
        }
        for (key, new) in &self.inline {
            let old = current.get(key);
            if old.is_none_or(|old| old.document != new.document) {
                let (field, value) = new.field(|_| true);
                if !plan.differs(&field, old.map(|old| old.field(|_| true).1), Some(value)) {
                    plan.warnings.push(format!(
                        "{field} is from an earlier release, and gains the actions that such a grant has now"
                    ));
                }
                let (name, document) = (new.name.clone(), new.document.to_string());
                changes.push(Change::PutInline(InlinePolicy { name, document }));
            }
        }
    }

    async fn plan_key(&self, server: &dyn Transport, plan: &mut Plan, key: &ImportedKey) -> Result<Option<Change>> {
        let (id, field) = (&key.access_key, format!("keys.{}", text::key(&key.access_key)));
        let (mut key, mut differs) = (key.clone(), false);
        let current = optional(transport::admin(server, endpoints::COMPARE_ACCESS_KEY, &key).await)?;
        if let Some(current) = &current {
            match &current.key.user {
                Some(user) if user.eq_ignore_ascii_case(&self.name) => {}
                Some(user) if self.may_move_key(id, user, current.same_secret) => {
                    let (before, after) = (user.as_str().into(), self.name.as_str().into());
                    differs = plan.differs(&format!("{field}.user"), Some(before), Some(after));
                    let lost =
                        "so no policy of that user or with its name applies to the key any longer, not even a Deny";
                    plan.warnings.push(format!("access key {id} moves here from user {user}, {lost}"));
                    let (access_key, action) = (id.clone(), KeyAction::Remove);
                    let request = ChangeKeyRequest { access_key, action, force: false, dry_run: false };
                    plan.push(admin_request(endpoints::CHANGE_ACCESS_KEY, &request)?);
                }
                holder => {
                    let taken =
                        holder.as_ref().map_or("is a root key".into(), |user| format!("belongs to user {user}"));
                    let reason = format!("access key {id} {taken}. Remove one of the two keys with this id");
                    return Err(ServerError::Impossible(reason));
                }
            }
            if (!current.key.active && !key.disabled) || (current.key.expired && key.expires_ms.is_none()) {
                plan.warnings.push(format!("access key {id} is {}, and stays so", current.key.status()));
            }
            // Moving a key creates it again, so carry over its disabled state, its expiry and its restriction.
            if differs {
                key.disabled |= !current.key.active;
                key.expires_ms = key.expires_ms.or(current.key.expires_ms);
                key.policy = key.policy.take().or(current.key.policy.clone());
            }
        }
        let old = current.as_ref().map(|current| &current.key);
        if current.as_ref().is_none_or(|current| !current.same_secret) {
            differs |= plan.differs(&field, old.map(|_| "(old secret)".into()), Some(self.secret_label.into()));
        }
        if key.disabled {
            differs |= plan.differs(&format!("{field}.active"), old.map(|old| old.active.into()), Some(false.into()));
        }
        if key.expires_ms.is_some() {
            let [before, after] = [old.and_then(|old| old.expires_ms), key.expires_ms]
                .map(|time| time.map(|time| timestamp(WallTime(time)).into()));
            differs |= plan.differs(&format!("{field}.expires"), before, after);
        }
        if key.policy.is_some() {
            let display = |policy: Option<&String>| -> Result<Option<Value>> {
                policy.map(|text| Ok(document::display(&document::from_server(text.as_bytes())?))).transpose()
            };
            let before = display(old.and_then(|old| old.policy.as_ref()))?;
            differs |= plan.differs(&format!("{field}.policy"), before, display(key.policy.as_ref())?);
        }
        Ok(differs.then_some(Change::ImportKey(key)))
    }
}

/// The lines of an identity's TOML table; `None` if the identity is gone. `buckets` names all exported buckets.
pub async fn export(
    server: &dyn Transport,
    (kind, name): (Kind, &str),
    buckets: &BTreeSet<String>,
) -> Result<Option<Vec<String>>> {
    let Some(identity) = read(server, kind, name).await? else { return Ok(None) };
    let fields = [
        ("imported", is_imported(&identity).then_some(Value::Bool(true))),
        ("description", Some(&*identity.summary.description).filter(|it| !it.is_empty()).map(Value::from)),
        ("session_seconds_max", identity.session_seconds_max.map(Value::from)),
        ("policies", name_list(&identity.policies)),
        ("groups", name_list(&identity.groups)),
        (document_field(kind), read_document(&identity)?.as_ref().map(document::display)),
    ];
    let mut lines = Vec::from_iter(fields.iter().filter_map(|(field, it)| Some(text::assignment(field, it.as_ref()?))));
    for inline in Inline::read(&identity)?.values() {
        let (field, value) = inline.field(|bucket| buckets.contains(bucket));
        lines.push(text::assignment(&field, &value));
    }
    for key in &identity.keys {
        let id = text::key(&key.access_key);
        // A file cannot state a restriction, so it would create the key with all permissions of its user.
        lines.push(match key.policy {
            None => format!(r#"# keys.{id} = {{ secret_env = "..." }}"#),
            Some(_) => format!("# The key {id} is restricted. For such keys, see `cairn key add`."),
        });
    }
    Ok(Some(lines))
}
