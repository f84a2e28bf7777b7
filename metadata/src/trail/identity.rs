//! Describes changes of accounts, users, groups, roles, policies, identity providers and access keys.

use cairn_state_machine::operation::IdentityChange;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::identity::provider::{GrantRules, Provider};
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId, EntityKind, EntityRow, builtin};
use cairn_state_machine::rows::limit::LimitRow;

use super::{Change, Describer, bucket, duration, list, quote, quote_all, quote_or_none, tags};

/// Looks up entities in the rows, and among those that the operation itself creates.
#[derive(Clone, Copy)]
struct Entities<'a> {
    describer: Describer<'a>,
    changes: &'a [IdentityChange],
}

impl Describer<'_> {
    pub(super) fn identities(self, changes: &[IdentityChange]) -> Option<Change> {
        let entities = Entities { describer: self, changes };
        let described = Vec::from_iter(changes.iter().filter_map(|change| entities.describe(change)));
        // A request changes a single account. If it creates that account, its first change says so, and belongs to the cluster.
        Some(Change {
            account: described.first()?.account,
            bucket: None,
            is_security_event: described.iter().any(|change| change.is_security_event),
            is_about_user_key: described.iter().all(|change| change.is_about_user_key),
            text: Vec::from_iter(described.into_iter().map(|change| change.text)).join("; "),
        })
    }

    pub(super) fn root_key(self, id: &String) -> Change {
        let verb = if self.get::<AccessKeyRow>(id).is_some() { "set a new secret for" } else { "added" };
        Change::of_cluster(format!("{verb} root key {} from the settings of a node or of the primary site", quote(id)))
            .with_alert()
    }

    pub(super) fn revoked_sessions(self, id: EntityId) -> Change {
        self.entities().about(id, |name| format!("ended the temporary keys of {name}"))
    }

    pub(super) fn entity_limits(self, id: EntityId, limits: LimitRow) -> Change {
        self.entities().about(id, |name| format!("gave {name} {}", bucket::limits(limits)))
    }

    pub(super) fn bucket_limit(self, owner: &str, limit: Option<u64>) -> Change {
        let limit = limit.map_or_else(|| "the default".to_owned(), |limit| limit.to_string());
        match owner.parse() {
            Ok(account) => self.entities().about(account, |name| format!("set the bucket limit of {name} to {limit}")),
            Err(_) => Change::of_cluster(format!("set the bucket limit of all accounts to {limit}")),
        }
    }

    fn entities(&self) -> Entities<'_> {
        Entities { describer: *self, changes: &[] }
    }
}

fn name_of(entity: &Entity) -> String {
    format!("{} {}", entity.kind(), quote(&entity.name))
}

impl Entities<'_> {
    fn get(self, id: EntityId) -> Option<Entity> {
        let created = self.changes.iter().find_map(|change| match change {
            IdentityChange::Create(created, entity, _) if *created == id => Some((**entity).clone()),
            _ => None,
        });
        created.or_else(|| self.describer.get::<EntityRow>(&id).map(|row| row.entity))
    }

    fn name(self, id: EntityId) -> String {
        match builtin::policy(id) {
            Some((name, ..)) => format!("policy {name}"),
            None => self.get(id).map_or_else(|| format!("identity {id}"), |entity| name_of(&entity)),
        }
    }

    /// A change in the account of an entity. `text` receives the entity's kind and name.
    fn about(self, id: EntityId, text: impl FnOnce(String) -> String) -> Change {
        let account = self.get(id).map_or(EntityId::DEFAULT_ACCOUNT, |entity| entity.account);
        Change::of_account(account, text(self.name(id)))
    }

    /// A change of a key. `owner` is `None` if the key's row is unknown.
    fn about_key(self, verb: &str, id: &str, owner: Option<EntityId>) -> Change {
        let id = quote(id);
        match owner {
            None => Change::of_cluster(format!("{verb} access key {id}")),
            Some(EntityId::DEFAULT_ACCOUNT) => Change::of_cluster(format!("{verb} root key {id}")),
            Some(owner) if owner.is_account() => self.about(owner, |name| format!("{verb} root key {id} of {name}")),
            Some(owner) => Change {
                is_about_user_key: true,
                ..self.about(owner, |name| format!("{verb} access key {id} of {name}"))
            },
        }
    }

    fn owner_of(self, key: &String) -> Option<EntityId> {
        let added = self.changes.iter().find_map(|change| match change {
            IdentityChange::AddKey { id, owner, .. } if id == key => Some(*owner),
            _ => None,
        });
        added.or_else(|| self.describer.get::<AccessKeyRow>(key).map(|row| row.owner))
    }

    /// Whether the operation adds a key after its last removal.
    fn ends_with_added_key(self, key: &String) -> bool {
        let last = self.changes.iter().rev().find_map(|change| match change {
            IdentityChange::AddKey { id, .. } if id == key => Some(true),
            IdentityChange::RemoveKey(id) if id == key => Some(false),
            _ => None,
        });
        last == Some(true)
    }

    fn describe(self, change: &IdentityChange) -> Option<Change> {
        Some(match change {
            IdentityChange::Create(id, entity, _) if entity.kind() == EntityKind::Account => {
                Change::of_cluster(format!("created {} with the id {id}", name_of(entity)))
            }
            IdentityChange::Create(_, entity, _) => {
                let mut sentences = vec![format!("created {}", name_of(entity))];
                sentences.extend(self.differences(None, entity));
                Change::of_account(entity.account, sentences.join("; "))
            }
            IdentityChange::Update(id, entity) => {
                let mut sentences = self.differences(self.get(*id).as_ref(), entity);
                if sentences.is_empty() {
                    sentences.push(format!("saved {} unchanged", name_of(entity)));
                }
                Change::of_account(entity.account, sentences.join("; "))
            }
            IdentityChange::Delete(id) if id.is_account() => {
                Change::of_cluster(format!("deleted {} with the id {id}", self.name(*id)))
            }
            IdentityChange::Delete(id) => self.about(*id, |name| format!("deleted {name}")),
            IdentityChange::RevokeSessions(id) => self.describer.revoked_sessions(*id),
            IdentityChange::AddKey { id, owner, policy, expires, .. } => {
                let is_replaced = self.describer.get::<AccessKeyRow>(id).is_some_and(|key| !key.retired);
                let mut change = self.about_key(if is_replaced { "replaced" } else { "added" }, id, Some(*owner));
                if let Some(policy) = policy {
                    change.text.push_str(&format!(", restricted by a policy {}", self.describer.policy(policy)));
                }
                if expires.is_some() {
                    change.text.push_str(", with an expiry time");
                }
                Change { is_security_event: *owner == EntityId::DEFAULT_ACCOUNT, ..change }
            }
            IdentityChange::SetKeyActive(id, true) => {
                let owner = self.owner_of(id);
                let is_security_event = owner.is_none_or(|owner| owner == EntityId::DEFAULT_ACCOUNT);
                Change { is_security_event, ..self.about_key("enabled", id, owner) }
            }
            IdentityChange::SetKeyActive(id, false) => self.about_key("disabled", id, self.owner_of(id)),
            // A key gets a new secret or policy by being removed and added again. The addition describes both.
            IdentityChange::RemoveKey(id) if self.ends_with_added_key(id) => return None,
            IdentityChange::RemoveKey(id) | IdentityChange::RetireKey(id) => {
                self.about_key("removed", id, self.owner_of(id))
            }
            IdentityChange::RecordKeyUse(_) | IdentityChange::RevokeLogin(_) => return None,
        })
    }

    /// One sentence for each difference. `before` is `None` for a new entity.
    fn differences(self, before: Option<&Entity>, after: &Entity) -> Vec<String> {
        let mut sentences = self.detail_differences(before.map(|before| &before.detail), after);
        let empty = Entity::new(after.account, after.name.clone(), Detail::User);
        let before = before.unwrap_or(&empty);
        let name = name_of(after);
        if before.name != after.name {
            sentences.push(format!("renamed {} to {}", name_of(before), quote(&after.name)));
        }
        if before.path != after.path {
            sentences.push(format!("set the path of {name} to {}", quote(&after.path)));
        }
        for group in missing(&after.groups, &before.groups) {
            sentences.push(format!("added {name} to {}", self.name(*group)));
        }
        for group in missing(&before.groups, &after.groups) {
            sentences.push(format!("removed {name} from {}", self.name(*group)));
        }
        for policy in missing(&after.attached_policies, &before.attached_policies) {
            sentences.push(format!("attached {} to {name}", self.name(*policy)));
        }
        for policy in missing(&before.attached_policies, &after.attached_policies) {
            sentences.push(format!("detached {} from {name}", self.name(*policy)));
        }
        for (policy, document) in missing(&after.inline_policies, &before.inline_policies) {
            sentences.push(format!(
                "gave {name} the inline policy {} {}",
                quote(policy),
                self.describer.policy(document)
            ));
        }
        for (policy, _) in &before.inline_policies {
            if after.inline_policies.iter().all(|(kept, _)| kept != policy) {
                sentences.push(format!("removed the inline policy {} from {name}", quote(policy)));
            }
        }
        if before.tags != after.tags {
            let tags = if self.describer.is_brief { "(too long to record)".to_owned() } else { tags(&after.tags) };
            sentences.push(format!("set the tags of {name} to {tags}"));
        }
        sentences
    }

    fn detail_differences(self, before: Option<&Detail>, after: &Entity) -> Vec<String> {
        let (name, mut sentences) = (name_of(after), Vec::new());
        match &after.detail {
            _ if before == Some(&after.detail) => {}
            Detail::Account | Detail::User | Detail::Group => {}
            Detail::Role(role) => {
                let before = if let Some(Detail::Role(before)) = before { Some(before) } else { None };
                if before.is_none_or(|before| before.trust_policy != role.trust_policy) {
                    sentences
                        .push(format!("set the trust policy of {name} {}", self.describer.policy(&role.trust_policy)));
                }
                if before.is_some_and(|before| before.session_seconds_max != role.session_seconds_max) {
                    sentences.push(format!(
                        "limited the sessions of {name} to {}",
                        duration(role.session_seconds_max.into())
                    ));
                }
                if before.is_some_and(|before| before.description != role.description) {
                    sentences.push(format!("changed the description of {name}"));
                }
            }
            Detail::Policy(policy) => {
                let before = if let Some(Detail::Policy(before)) = before { Some(before) } else { None };
                if before.is_none_or(|before| before.default_version != policy.default_version) {
                    let statements = self.describer.policy(policy.document());
                    sentences
                        .push(format!("put version {} of {name} into effect {statements}", policy.default_version));
                } else {
                    sentences.push(format!("changed the versions of {name} that are not in effect"));
                }
            }
            Detail::Provider(provider) => {
                sentences.push(format!("configured {name} {}", provider_settings(provider, self.describer.is_brief)))
            }
        }
        sentences
    }
}

/// The elements of `these` that are not in `others`.
fn missing<'t, T: PartialEq>(these: &'t [T], others: &'t [T]) -> impl Iterator<Item = &'t T> {
    these.iter().filter(move |element| !others.contains(element))
}

fn provider_settings(provider: &Provider, is_brief: bool) -> String {
    let grants = |rules| if is_brief { "(too long to record)".to_owned() } else { grants(rules) };
    match provider {
        Provider::Oidc(oidc) => format!(
            "with the issuer {}{}, the client ids {}, the claim {} and the grants {}",
            quote(&oidc.issuer),
            if oidc.key_set.is_some() { " and its own key set" } else { "" },
            quote_all(&oidc.client_ids),
            quote_or_none(&oidc.grant_claim),
            grants(&oidc.grants)
        ),
        Provider::Ldap(ldap) => format!(
            "with the server {}, the users below {} and the grants {}",
            quote(&ldap.url),
            quote(&ldap.user_base),
            grants(&ldap.grants)
        ),
    }
}

fn grants(GrantRules { groups, policies, by_name }: &GrantRules) -> String {
    let mut rules = Vec::from_iter(by_name.then(|| "by name".to_owned()));
    rules.extend(groups.iter().map(|(value, group)| format!("{} to group {}", quote(value), quote(group))));
    rules.extend(policies.iter().map(|(value, policy)| format!("{} to policy {}", quote(value), quote(policy))));
    list(rules)
}
