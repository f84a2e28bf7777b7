//! Accounts, users, groups, roles and policies. Each handler is one `Directory::run`, whose methods authorize their own actions.

pub(super) mod check;
mod documents;
pub(super) mod keys;

use std::sync::Arc;

use cairn_admin_api::Empty;
use cairn_admin_api::api::identity::{
    AccountRequest, BucketAccess, Change, ChangeRequest, Changed, CreateRequest, Document, Identity, IdentityPage,
    IdentityRequest, InlinePolicy, Kind, ListAccountsRequest, ListRequest, RootKey, Summary,
};
use cairn_admin_api::grant::Scope;
use cairn_iam::builtin;
use cairn_iam::entity::{self, Stored};
use cairn_identity::sts::ROLE_SESSION_SECONDS;
use cairn_identity::{
    Access, Caller, Directory, IdentityError, KeyLimits, KeyOwner, POLICY_VERSIONS_MAX, Page, PolicyRef,
};
use cairn_metadata::query;
use cairn_state_machine::rows::identity::{Detail, EntityKind, ManagedPolicy, Role};

use crate::api_error::{Result, invalid};

const PAGE_MAX: usize = 1000;

const CHANGES_MAX: usize = 100;

/// The key of the tag that marks what was imported from MinIO.
const IMPORTED_TAG: &str = "cairn:imported";

/// The result of one attempt within `Directory::run`.
pub(super) type Attempt<T> = cairn_identity::Result<T>;

pub(super) fn refuse<T>(message: impl Into<String>) -> Attempt<T> {
    Err(IdentityError::Invalid(message.into()))
}

fn entity_kind(kind: Kind) -> EntityKind {
    match kind {
        Kind::User => EntityKind::User,
        Kind::Group => EntityKind::Group,
        Kind::Role => EntityKind::Role,
        Kind::Policy => EntityKind::Policy,
    }
}

fn policy_ref(text: &str) -> PolicyRef<'_> {
    if text.starts_with("arn:") { PolicyRef::Arn(text) } else { PolicyRef::Name(text) }
}

fn select_account(access: &mut Access<'_>, account: Option<&str>) -> Attempt<()> {
    account.map_or(Ok(()), |name| access.use_account(name).map(drop))
}

fn summary(stored: &Stored) -> Summary {
    let description = match &stored.detail {
        Detail::Role(role) => role.description.clone(),
        Detail::Policy(policy) => policy.description.clone(),
        _ => String::new(),
    };
    let created_ms = (!stored.id.is_builtin()).then(|| stored.row.created.as_millis());
    Summary { name: stored.name.clone(), id: stored.unique_id(), arn: stored.arn(), created_ms, description }
}

fn page(Page { entities, next }: Page) -> IdentityPage {
    IdentityPage { identities: entities.iter().map(summary).collect(), next }
}

pub(super) async fn list(directory: Arc<Directory>, caller: Caller, request: ListRequest) -> Result<IdentityPage> {
    let limit = request.limit.unwrap_or(PAGE_MAX);
    if !(1..=PAGE_MAX).contains(&limit) {
        return Err(invalid(format_args!("limit must be between 1 and {PAGE_MAX}")));
    }
    let listed = directory.run(&caller, |access| {
        select_account(access, request.account.as_deref())?;
        let mut listed = access.list(entity_kind(request.kind), "/", request.after.as_deref(), limit)?;
        if request.kind == Kind::Policy && request.after.is_none() {
            listed.entities = [access.builtin_policies()?, listed.entities].concat();
        }
        Ok(listed)
    });
    Ok(page(listed.await?))
}

pub(super) async fn get(directory: Arc<Directory>, caller: Caller, request: IdentityRequest) -> Result<Identity> {
    let described = directory.run(&caller, |access| {
        select_account(access, request.account.as_deref())?;
        describe(access, request.kind, &request.name)
    });
    Ok(described.await?)
}

/// Requires every action with which the IAM API would return the same information.
pub(super) fn describe(access: &mut Access<'_>, kind: Kind, name: &str) -> Attempt<Identity> {
    let actions = match kind {
        Kind::User => "GetUser ListUserPolicies GetUserPolicy ListAttachedUserPolicies ListGroupsForUser",
        Kind::Group => "GetGroup ListGroupPolicies GetGroupPolicy ListAttachedGroupPolicies",
        Kind::Role => "GetRole ListRolePolicies GetRolePolicy ListAttachedRolePolicies",
        Kind::Policy => "GetPolicy GetPolicyVersion ListEntitiesForPolicy",
    };
    let opened = actions.split(' ').map(|action| open(access, kind, name, &format!("iam:{action}")));
    let stored = opened.collect::<Attempt<Vec<_>>>()?.swap_remove(0);
    let names = |ids: &[_]| -> Attempt<Vec<String>> {
        ids.iter().map(|id| Ok(entity::require(access.view(), *id)?.row.entity.name)).collect()
    };
    let inline = stored.inline_policies.iter().cloned().map(|(name, document)| InlinePolicy { name, document });
    let mut identity = Identity {
        summary: summary(&stored),
        groups: names(&stored.groups)?,
        policies: names(&stored.attached_policies)?,
        inline_policies: inline.collect(),
        sessions_revoked_ms: stored.row.sessions_revoked.map(|(_, time)| time.as_millis()),
        imported: stored.tags.iter().any(|(key, _)| key.eq_ignore_ascii_case(IMPORTED_TAG)),
        ..Identity::default()
    };
    match &stored.detail {
        Detail::User => identity.keys = keys::of_owner(access, KeyOwner::User(name))?,
        Detail::Role(role) => {
            identity.document = Some(role.trust_policy.clone());
            identity.session_seconds_max = Some(role.session_seconds_max);
        }
        Detail::Policy(policy) => {
            identity.document = Some(policy.document().to_owned());
            identity.version = Some(policy.default_version);
        }
        _ => {}
    }
    if matches!(kind, Kind::Group | Kind::Policy) {
        let Page { entities, next } = access.referrers(&stored, None, PAGE_MAX)?;
        identity.used_by = entities.iter().map(|user| format!("{} {}", user.kind(), user.name)).collect();
        identity.used_by.sort();
        identity.used_by_more = next.is_some();
    }
    Ok(identity)
}

fn open(access: &mut Access<'_>, kind: Kind, name: &str, action: &str) -> Attempt<Stored> {
    match kind {
        Kind::Policy => Ok(access.open_policy(policy_ref(name), action)?.0),
        _ => access.open(entity_kind(kind), name, action),
    }
}

pub(super) async fn create(directory: Arc<Directory>, caller: Caller, request: CreateRequest) -> Result<Changed> {
    let created = directory.run(&caller, |access| {
        select_account(access, request.account.as_deref())?;
        let detail = new_detail(access, &request)?;
        let stored = access.create(&request.name, "/", Vec::new(), detail)?;
        apply_all(access, (request.kind, &stored.name), stored.arn(), &request.changes)
    });
    Ok(created.await?)
}

fn new_detail(access: &mut Access<'_>, request: &CreateRequest) -> Attempt<Detail> {
    let document = request.document.as_ref().map(|document| documents::text(access, document)).transpose()?;
    match (request.kind, document, request.description.clone(), request.session_seconds_max) {
        (Kind::User, None, None, None) => Ok(Detail::User),
        (Kind::Group, None, None, None) => Ok(Detail::Group),
        (Kind::Role, Some(trust_policy), description, seconds) => Ok(Detail::Role(Role {
            trust_policy,
            description: description.unwrap_or_default(),
            session_seconds_max: seconds.unwrap_or(ROLE_SESSION_SECONDS),
        })),
        (Kind::Policy, ..) if builtin::find(&request.name).is_some() => {
            Err(IdentityError::AlreadyExists(format!("the built-in policy {}", request.name)))
        }
        (Kind::Policy, Some(document), description, None) => {
            Ok(Detail::Policy(ManagedPolicy::new(description.unwrap_or_default(), document, access.now())))
        }
        (kind @ (Kind::Role | Kind::Policy), None, ..) => refuse(format!("a {kind} needs a document")),
        (kind, ..) => refuse(format!("the request has a field that a {kind} does not have")),
    }
}

pub(super) async fn change(directory: Arc<Directory>, caller: Caller, request: ChangeRequest) -> Result<Changed> {
    // Each change is authorized separately, so a request without changes would not be authorized at all.
    if request.changes.is_empty() {
        return Err(invalid("the request has no changes"));
    }
    let changed = directory.run(&caller, |access| {
        let ChangeRequest { kind, name, account, changes } = &request;
        select_account(access, account.as_deref())?;
        let found = entity::find(access.view(), access.account(), entity_kind(*kind), name)?;
        apply_all(access, (*kind, name), found.map_or_else(|| name.clone(), |found| found.arn()), changes)
    });
    Ok(changed.await?)
}

fn apply_all(access: &mut Access<'_>, (kind, name): (Kind, &str), arn: String, changes: &[Change]) -> Attempt<Changed> {
    if changes.len() > CHANGES_MAX {
        return refuse(format!("a request has at most {CHANGES_MAX} changes"));
    }
    if changes.iter().filter(|change| matches!(change, Change::SetDocument(Document::Trust { .. }))).count() > 1 {
        return refuse("a request generates at most one trust policy");
    }
    let account = access.account().to_string();
    let mut changed = Changed { name: name.to_owned(), arn, account, key: None, warnings: Vec::new() };
    let (holder, has_policies) = (entity_kind(kind), kind != Kind::Policy);
    for change in changes {
        match change {
            Change::Grant { bucket, access: level } if has_policies => {
                let scope = Scope::parse(bucket).or_else(|error| refuse(error.to_string()))?;
                changed.warnings.extend(grant(access, (holder, name), &scope, *level)?);
            }
            Change::PutInline(policy) if has_policies => {
                access.put_inline_policy(holder, name, &policy.name, &policy.document)?
            }
            Change::DeleteInline(policy) if has_policies => access.delete_inline_policy(holder, name, policy)?,
            Change::Attach(policy) if has_policies => access.set_attachment(holder, name, policy_ref(policy), true)?,
            Change::Detach(policy) if has_policies => access.set_attachment(holder, name, policy_ref(policy), false)?,
            Change::JoinGroup(group) if kind == Kind::User => access.set_membership(group, name, true)?,
            Change::LeaveGroup(group) if kind == Kind::User => access.set_membership(group, name, false)?,
            Change::AddKey { expires_in_seconds, policy } if kind == Kind::User && changed.key.is_none() => {
                changed.key = Some(keys::add(access, name, *expires_in_seconds, policy.clone())?);
            }
            Change::ImportKey(key) if kind == Kind::User => {
                let import = if key.disabled { Access::import_disabled_key } else { Access::import_key };
                let limits =
                    KeyLimits { expires: key.expires_ms.map(cairn_core::WallTime), policy: key.policy.clone() };
                import(access, name, &key.access_key, &key.secret_key, &limits)?
            }
            Change::SetDocument(document) if matches!(kind, Kind::Role | Kind::Policy) => {
                let text = documents::text(access, document)?;
                if kind == Kind::Role { set_trust(access, name, text)? } else { add_version(access, name, &text)? }
            }
            Change::RevokeSessions if matches!(kind, Kind::User | Kind::Role) => {
                access.revoke_sessions(holder, name)?
            }
            Change::MarkImported if kind != Kind::Role => {
                access.tag(holder, name, &[(IMPORTED_TAG.to_owned(), "minio".to_owned())])?
            }
            _ => return refuse(format!("one of the changes cannot be applied to this {kind}")),
        }
    }
    Ok(changed)
}

/// Sets the access to a bucket. Returns a warning if the bucket is missing or belongs to another account, which is no secret.
fn grant(
    access: &mut Access<'_>,
    (kind, name): (EntityKind, &str),
    scope: &Scope,
    level: BucketAccess,
) -> Attempt<Option<String>> {
    if level == BucketAccess::None {
        return access.delete_inline_policy(kind, name, &scope.policy_name()).map(|()| None);
    }
    access.put_inline_policy(kind, name, &scope.policy_name(), &scope.policy(level))?;
    let bucket = &scope.bucket;
    Ok(match query::bucket_by_name(access.view(), bucket)? {
        None => Some(format!("bucket {bucket} does not exist yet, and this grant does not allow creating it")),
        Some((_, row)) if row.owner != access.account().to_string() => {
            Some(format!("bucket {bucket} belongs to another account, whose bucket policy must also allow the access"))
        }
        Some(_) => None,
    })
}

fn set_trust(access: &mut Access<'_>, name: &str, document: String) -> Attempt<()> {
    let mut stored = access.open(EntityKind::Role, name, "iam:UpdateAssumeRolePolicy")?;
    if let Detail::Role(role) = &mut stored.row.entity.detail {
        role.trust_policy = document;
    }
    access.save(&stored)
}

pub(super) fn add_version(access: &mut Access<'_>, name: &str, document: &str) -> Attempt<()> {
    let (_, policy) = access.open_policy(policy_ref(name), "iam:CreatePolicyVersion")?;
    let oldest = policy.versions.iter().find(|version| version.number != policy.default_version);
    if let Some(oldest) = oldest.filter(|_| policy.versions.len() >= POLICY_VERSIONS_MAX) {
        access.delete_policy_version(policy_ref(name), oldest.number)?;
    }
    access.create_policy_version(policy_ref(name), document, true).map(drop)
}

pub(super) async fn remove(directory: Arc<Directory>, caller: Caller, request: IdentityRequest) -> Result<Empty> {
    let removed = directory.run(&caller, |access| {
        select_account(access, request.account.as_deref())?;
        access.delete(entity_kind(request.kind), &request.name, true).map(|_| Empty {})
    });
    Ok(removed.await?)
}

pub(super) async fn list_accounts(
    directory: Arc<Directory>,
    caller: Caller,
    ListAccountsRequest { after }: ListAccountsRequest,
) -> Result<IdentityPage> {
    Ok(page(directory.run(&caller, |access| access.list(EntityKind::Account, "/", after.as_deref(), PAGE_MAX)).await?))
}

pub(super) async fn get_account(
    directory: Arc<Directory>,
    caller: Caller,
    request: AccountRequest,
) -> Result<Identity> {
    let described = directory.run(&caller, |access| {
        let summary = summary(&access.use_account(&request.name)?);
        Ok(Identity { summary, keys: keys::of_owner(access, KeyOwner::Account)?, ..Identity::default() })
    });
    Ok(described.await?)
}

pub(super) async fn add_account(directory: Arc<Directory>, caller: Caller, request: AccountRequest) -> Result<RootKey> {
    Ok(keys::root_key(&directory.run(&caller, |access| access.create_account(&request.name)).await?))
}

pub(super) async fn remove_account(
    directory: Arc<Directory>,
    caller: Caller,
    request: AccountRequest,
) -> Result<Empty> {
    let removed = directory.run(&caller, |access| {
        let account = access.use_account(&request.name)?;
        access.delete(EntityKind::Account, &account.name, true).map(|_| Empty {})
    });
    Ok(removed.await?)
}
