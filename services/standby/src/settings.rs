//! Reads a site's identities and settings, and plans the ordinary operations that make them equal to another site's.

use std::collections::BTreeMap;

use cairn_core::{BucketId, LogIndex};
use cairn_iam::SecretCipher;
use cairn_identity::sso::ProviderCipher;
use cairn_metadata::View;
use cairn_state_machine::operation::{BucketSettings, IdentityChange, Received, TargetChange};
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::config::BucketConfigRow;
use cairn_state_machine::rows::history::{HistoryRow, bucket_prefix};
use cairn_state_machine::rows::identity::provider::Provider;
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId, EntityKind, EntityRow};
use cairn_state_machine::rows::limit::{LimitRow, LimitScope};
use cairn_state_machine::rows::owner::OwnerRow;
use cairn_state_machine::rows::standby::{Base, Site};
use cairn_state_machine::rows::target::{TargetKind, TargetRow};
use cairn_state_machine::{Operation, Row, Table};
use minicbor::bytes::ByteVec;

use crate::error::{invalid_response, refused};
use crate::protocol::{Catalog, SentEntity, SentKey};
use crate::{Result, Standby, parts};

/// An entity refers only to entities of the kinds that come earlier in this list.
const CREATION_ORDER: [EntityKind; 6] = [
    EntityKind::Account,
    EntityKind::Policy,
    EntityKind::Provider,
    EntityKind::Group,
    EntityKind::Role,
    EntityKind::User,
];

pub(crate) fn bucket(view: &View, id: BucketId, row: BucketRow) -> Result<BucketSettings> {
    let BucketRow { name, owner, created, versioning, lock, quota, rate_limit, is_owner_only, .. } = row;
    let (history, feed) =
        HistoryRow::get(view, &id)?.map_or((None, None), |history| (history.configured(), history.feed));
    let configs = BucketConfigRow::with_prefix(view, &bucket_prefix(Table::BucketConfig, id))?;
    let configs = configs.into_iter().map(|(_, row)| row.config).filter(|config| config.kind().is_copied()).collect();
    Ok(BucketSettings {
        name,
        owner,
        created,
        versioning,
        lock,
        quota,
        rate_limit,
        history,
        feed,
        configs,
        is_owner_only,
    })
}

/// For each bucket, including deleted ones, the indexes at which it was last equal at both sites in the current epoch. The result
/// is for the other site: it has that site's bucket ids, and `local` and `peer` are swapped.
pub(crate) fn bases(view: &View, site: &Site) -> Result<BTreeMap<BucketId, Base>> {
    let reverse = |(id, history): (BucketId, HistoryRow)| {
        let base = history.tracking.filter(|tracking| tracking.epoch == Some(site.tokens.epoch))?.base?;
        Some((base.peer_bucket, Base { local: base.peer, peer: base.local, peer_bucket: id }))
    };
    Ok(HistoryRow::all(view)?.into_iter().filter_map(reverse).collect())
}

/// The secrets of an identity provider, and the URL that they are bound to.
fn provider_secrets(entity: &mut Entity) -> (&str, Vec<&mut ByteVec>) {
    let Detail::Provider(provider) = &mut entity.detail else { return ("", Vec::new()) };
    match &mut **provider {
        Provider::Oidc(it) => {
            (&it.issuer, it.encrypted_bearer_token.iter_mut().chain(&mut it.encrypted_client_secret).collect())
        }
        Provider::Ldap(it) => (&it.url, vec![&mut it.encrypted_bind_password]),
    }
}

/// An access key of the primary is not copied if it has the id of this site's own key.
pub(crate) fn is_site_key(view: &View, id: &String) -> Result<bool> {
    Ok(AccessKeyRow::get(view, id)?.is_some_and(|row| row.is_site_key.is_some() && !row.retired))
}

/// A change, and the account that is named if it is rejected.
pub(crate) type AccountChange = (EntityId, Received);

pub(crate) fn setting(account: EntityId, operation: impl Into<Operation>) -> AccountChange {
    (account, Received::Setting(Box::new(operation.into())))
}

impl Standby {
    /// The access keys to copy. A key that this site cannot decrypt is omitted: it does not work here either, and the status
    /// reports it.
    pub(crate) fn keys(&self, view: &View) -> Result<BTreeMap<String, SentKey>> {
        let cipher = SecretCipher::new(&self.deps.cluster_secret);
        let copied = AccessKeyRow::all(view)?.into_iter().filter(|(_, row)| !row.retired && row.is_site_key.is_none());
        let decrypt = |(id, row): (String, AccessKeyRow)| {
            let secret = cipher.decrypt(&id, &row.encrypted_secret).ok()?.to_string();
            let AccessKeyRow { owner, created, expires, active, policy, .. } = row;
            Some((id, SentKey { owner, secret, created, expires, active, policy }))
        };
        Ok(copied.filter_map(decrypt).collect())
    }

    pub(crate) fn encrypt_secret(&self, id: &str, secret: &str) -> Result<ByteVec> {
        Ok(SecretCipher::new(&self.deps.cluster_secret)
            .encrypt(id, secret, &*self.deps.entropy)
            .map_err(refused)?
            .into())
    }

    pub(crate) fn catalog(&self, view: &View, site: &Site) -> Result<Catalog> {
        let mut catalog = Catalog { keys: self.keys(view)?, bases: bases(view, site)?, ..Catalog::default() };
        let cipher = ProviderCipher::new(&self.deps.cluster_secret);
        for (id, EntityRow { mut entity, created, sessions_revoked, .. }) in EntityRow::all(view)? {
            let (url, secrets) = provider_secrets(&mut entity);
            for secret in secrets {
                *secret = cipher.decrypt(url, secret).map_err(refused)?.as_bytes().to_vec().into();
            }
            let (sessions_revoked, limits) =
                (sessions_revoked.map(|(_, time)| time), LimitRow::get(view, &id)?.unwrap_or_default());
            catalog.entities.insert(id, SentEntity { entity: Box::new(entity), created, sessions_revoked, limits });
        }
        catalog.bucket_limits =
            OwnerRow::all(view)?.into_iter().filter_map(|(owner, row)| Some((owner, row.bucket_limit?))).collect();
        catalog.default_history = ClusterRow::require(view, &())?.default_history;
        for (name, row) in TargetRow::all(view)? {
            if TargetKind::of_consumer(false).contains(&row.kind) && catalog.entities.contains_key(&row.account) {
                let encrypted_settings = self.deps.targets.export(&name, &row).map_err(refused)?.into();
                catalog.targets.insert(name, TargetRow { encrypted_settings, changed: LogIndex(0), users: 0, ..row });
            }
        }
        for (id, row) in BucketRow::all(view)?.into_iter().filter(|(_, row)| row.filling.is_none()) {
            catalog.buckets.insert(id, bucket(view, id, row)?);
        }
        Ok(catalog)
    }

    /// Plans the changes that make this site's identities equal to `wanted`. Access keys are removed first and added last, so
    /// that no key works while its permissions are only half copied.
    pub(crate) fn plan_identities(&self, view: &View, own: &Catalog, wanted: &Catalog) -> Result<Vec<AccountChange>> {
        let is_same = |a: &SentKey, b: &SentKey| {
            (a.owner, &a.secret, a.expires, &a.policy) == (b.owner, &b.secret, b.expires, &b.policy)
        };
        let mut changes = Vec::new();
        for (id, key) in &own.keys {
            let account = own.account_of(key.owner);
            match wanted.keys.get(id) {
                Some(other) if is_same(key, other) => {}
                // Retire a root key, so that a node that has the key in its environment does not add it again.
                None if key.owner == EntityId::DEFAULT_ACCOUNT => {
                    changes.push(setting(account, IdentityChange::RetireKey(id.clone())))
                }
                _ => changes.push(setting(account, IdentityChange::RemoveKey(id.clone()))),
            }
        }
        self.plan_entities(view, own, wanted, &mut changes)?;
        for (id, key @ &SentKey { owner, created, expires, active, .. }) in &wanted.keys {
            let account = wanted.account_of(owner);
            let kept = own.keys.get(id).filter(|own| is_same(own, key));
            if kept.is_none() {
                if is_site_key(view, id)? {
                    continue;
                }
                let encrypted_secret = self.encrypt_secret(id, &key.secret)?;
                let id = id.clone();
                changes.push(match owner {
                    EntityId::DEFAULT_ACCOUNT => setting(account, Operation::PutRootKey { id, encrypted_secret }),
                    _ => setting(
                        account,
                        IdentityChange::AddKey {
                            id,
                            owner,
                            encrypted_secret,
                            expires,
                            created,
                            policy: key.policy.clone(),
                        },
                    ),
                });
            }
            // A key that has just been added is active.
            let is_active_here = kept.is_none_or(|own| own.active);
            if is_active_here != active {
                changes.push(setting(account, IdentityChange::SetKeyActive(id.clone(), active)));
            }
        }
        for owner in own.bucket_limits.keys().chain(wanted.bucket_limits.keys()) {
            let limit = wanted.bucket_limits.get(owner);
            if own.bucket_limits.get(owner) != limit {
                changes.push(setting(parts::owner(owner), Operation::SetBucketLimit(owner.clone(), limit.copied())));
            }
        }
        if own.default_history != wanted.default_history {
            changes.push(setting(EntityId::DEFAULT_ACCOUNT, Operation::SetDefaultHistory(wanted.default_history)));
        }
        Ok(changes)
    }

    fn plan_entities(
        &self,
        view: &View,
        own: &Catalog,
        wanted: &Catalog,
        changes: &mut Vec<AccountChange>,
    ) -> Result<()> {
        // First free the names of renamed and deleted entities, because other entities may take those names.
        for (id, SentEntity { entity, .. }) in &own.entities {
            // No client can choose a name with a space.
            let (account, name) = (entity.account, format!("deleted {id}"));
            if entity.name != name && wanted.entities.get(id).is_none_or(|other| other.entity.name != entity.name) {
                changes.push(setting(
                    account,
                    IdentityChange::Update(*id, self.encrypt_entity(Entity { name, ..(**entity).clone() })?),
                ));
            }
        }
        for kind in CREATION_ORDER {
            for (&id, sent) in wanted.entities.iter().filter(|(_, sent)| sent.entity.kind() == kind) {
                let (account, own) = (sent.entity.account, own.entities.get(&id));
                let entity = || self.encrypt_entity((*sent.entity).clone());
                match own {
                    None => changes.push(setting(account, IdentityChange::Create(id, entity()?, sent.created))),
                    Some(own) if own.entity != sent.entity => {
                        changes.push(setting(account, IdentityChange::Update(id, entity()?)))
                    }
                    Some(_) => {}
                }
                if let Some(time) = sent.sessions_revoked
                    && own.is_none_or(|own| own.sessions_revoked != Some(time))
                {
                    changes.push((account, Received::RevokeSessions(id, time)));
                }
                if own.map_or_else(LimitRow::default, |own| own.limits) != sent.limits {
                    changes.push(setting(account, Operation::SetLimits(LimitScope::Entity(id), sent.limits)));
                }
            }
        }
        for kind in CREATION_ORDER.into_iter().rev() {
            for (id, SentEntity { entity, .. }) in
                own.entities.iter().filter(|(id, own)| own.entity.kind() == kind && !wanted.entities.contains_key(id))
            {
                // Keep a deleted account, without its keys, for as long as it owns a bucket that is retained for its history.
                if OwnerRow::get(view, &id.to_string())?.is_none_or(|owner| owner.buckets == 0) {
                    changes.push(setting(entity.account, IdentityChange::Delete(*id)));
                }
            }
        }
        Ok(())
    }

    fn encrypt_entity(&self, mut entity: Entity) -> Result<Box<Entity>> {
        let (url, secrets) = provider_secrets(&mut entity);
        for secret in secrets {
            let text = str::from_utf8(secret).map_err(|_| invalid_response())?;
            *secret = ProviderCipher::new(&self.deps.cluster_secret).encrypt(url, text, &*self.deps.entropy).into();
        }
        Ok(Box::new(entity))
    }

    /// Plans the addition or replacement of one of the primary's targets.
    pub(crate) fn plan_target(&self, view: &View, name: &String, row: &TargetRow) -> Result<AccountChange> {
        let encrypted_settings = self.deps.targets.import(name, row).map_err(refused)?.into();
        let (account, row) = (row.account, TargetRow { encrypted_settings, ..row.clone() });
        let existing = TargetRow::get(view, name)?;
        if existing.iter().chain([&row]).any(|it| !TargetKind::of_consumer(false).contains(&it.kind)) {
            return Err(refused(format_args!(
                "the standby has an S3 target named {name}; give the primary's target another name"
            )));
        }
        let change = match existing {
            Some(existing) => TargetChange::Replace(existing.changed, row),
            None => TargetChange::Add(row),
        };
        Ok(setting(account, Operation::Target(name.clone(), change)))
    }
}
