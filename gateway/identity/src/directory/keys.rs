//! Access keys of users and of account roots. A secret key is returned only by the request that generates it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use cairn_core::WallTime;
use cairn_iam::PrincipalKind;
use cairn_iam::condition_keys::KeyValues;
use cairn_iam::entity::{self, Stored};
use cairn_iam::policy::PolicyKind;
use cairn_state_machine::Row;
use cairn_state_machine::batch::RELEASE_0_4_VERSION;
use cairn_state_machine::operation::IdentityChange;
use cairn_state_machine::rows::access_key::{AccessKeyRow, KEY_POLICY_BYTES_MAX};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::identity::{EntityId, EntityKind, LinkRow, LinkSource};
use minicbor::bytes::ByteVec;
use zeroize::Zeroizing;

use super::Access;
use crate::error::{IdentityError, Result, invalid};
use crate::names;

/// An upper bound on the number of keys of one owner, so that one page lists them all.
const LISTED_KEYS_MAX: usize = 1000;

/// Whose keys a request is about.
#[derive(Debug, Clone, Copy)]
pub enum KeyOwner<'a> {
    User(&'a str),
    /// The root of the current account.
    Account,
    /// The user or the account root that signed the request.
    Caller,
}

/// What limits a key. For an existing key, `None` keeps the present value.
#[derive(Debug, Clone, Default)]
pub struct KeyLimits {
    pub expires: Option<WallTime>,
    /// The key may do only what both this policy and its user's permissions allow.
    pub policy: Option<String>,
}

pub struct NewKey {
    pub owner: Stored,
    pub access_key: String,
    pub secret_key: Zeroizing<String>,
}

cairn_core::opaque_debug!(NewKey, access_key);

impl Access<'_> {
    fn open_owner(&mut self, owner: KeyOwner<'_>, action: &str) -> Result<Stored> {
        let is_own_account = self.principal().account() == Some(self.account);
        match (owner, self.principal().kind(), self.principal().entity()) {
            (KeyOwner::User(name), ..) => self.open(EntityKind::User, name, action),
            (KeyOwner::Caller, PrincipalKind::User, Some(user)) if is_own_account => {
                self.open(EntityKind::User, &user.name.clone(), action)
            }
            (KeyOwner::Account, kind, _) | (KeyOwner::Caller, kind @ PrincipalKind::Account, _) => {
                let account = entity::require(&self.view, self.account)?;
                // Root keys bypass policies, so no policy may let a user manage them. Listing them is exempt: it reveals no
                // secret.
                if is_own_account && kind != PrincipalKind::Account && action != "iam:ListAccessKeys" {
                    return Err(self.deny(
                        action,
                        &account.arn(),
                        "only the root of an account can manage its root keys",
                    ));
                }
                self.authorize(action, &account.arn(), KeyValues::default())?;
                Ok(account)
            }
            (KeyOwner::Caller, ..) => Err(invalid("a user name is required, because the caller is not a user")),
        }
    }

    pub fn create_key(&mut self, owner: KeyOwner<'_>, limits: &KeyLimits) -> Result<NewKey> {
        let owner = self.open_owner(owner, "iam:CreateAccessKey")?;
        self.add_key(owner, limits)
    }

    /// Creates an account with a first root key.
    pub fn create_account(&mut self, name: &str) -> Result<NewKey> {
        let account = self.create(name, "/", Vec::new(), cairn_state_machine::rows::identity::Detail::Account)?;
        self.add_key(account, &KeyLimits::default())
    }

    fn add_key(&mut self, owner: Stored, limits: &KeyLimits) -> Result<NewKey> {
        self.check_limits(limits)?;
        let (entropy, mut id, mut secret) = (&*self.directory.entropy, [0; 8], Zeroizing::new([0; 30]));
        entropy.fill(&mut id);
        entropy.fill(&mut *secret);
        let (access_key, secret_key) =
            (format!("AKIA{}", hex::encode_upper(id)), Zeroizing::new(BASE64.encode(&secret[..])));
        self.push_key(&owner, &access_key, &secret_key, limits.clone());
        Ok(NewKey { owner, access_key, secret_key })
    }

    fn check_limits(&self, KeyLimits { expires, policy }: &KeyLimits) -> Result<()> {
        if let Some(policy) = policy {
            self.check_key_policy(policy)?;
        }
        if expires.is_some_and(|expires| expires <= self.now || expires > WallTime::LATEST) {
            return Err(invalid("the expiry time must be in the future, and before the year 10000"));
        }
        Ok(())
    }

    pub fn check_key_policy(&self, policy: &str) -> Result<()> {
        // An earlier release would ignore the policy, and give the key all permissions of its user.
        if ClusterRow::version(&self.view)? < RELEASE_0_4_VERSION {
            return Err(invalid("a key can be restricted only after `cairn upgrade finalize`"));
        }
        if policy.len() > KEY_POLICY_BYTES_MAX {
            return Err(IdentityError::LimitExceeded(format!(
                "the policy of a key has at most {KEY_POLICY_BYTES_MAX} bytes"
            )));
        }
        self.parse_policy(policy, PolicyKind::Identity).map(drop)
    }

    fn push_key(&mut self, owner: &Stored, id: &str, secret: &str, limits: KeyLimits) {
        let encrypted = self.directory.secrets.encrypt(id, secret, &*self.directory.entropy);
        self.push_encrypted_key(owner, id, encrypted.expect("the secret was generated or validated").into(), limits);
    }

    fn push_encrypted_key(&mut self, owner: &Stored, id: &str, encrypted_secret: ByteVec, limits: KeyLimits) {
        let KeyLimits { expires, policy } = limits;
        let (id, owner, created) = (id.to_owned(), owner.id, self.now);
        self.changes.push(IdentityChange::AddKey { id, owner, encrypted_secret, created, expires, policy });
    }

    /// Gives a user a key with a chosen id and secret. If the user has that key with another secret, the secret is replaced, which
    /// ends the key's sessions. An existing key keeps its status.
    pub fn import_key(&mut self, user: &str, id: &str, secret: &str, limits: &KeyLimits) -> Result<()> {
        let owner = self.open_owner(KeyOwner::User(user), "iam:CreateAccessKey")?;
        names::access_key(id).and(names::secret_key(secret)).and(self.check_limits(limits))?;
        let existing = AccessKeyRow::get(&self.view, &id.to_owned())?;
        if existing.as_ref().is_none_or(|key| key.owner != owner.id) {
            self.check_chosen_id(user, id)?;
        }
        let Some(key) = existing else {
            self.push_key(&owner, id, secret, limits.clone());
            return Ok(());
        };
        if key.owner != owner.id {
            return Err(IdentityError::AlreadyExists(format!("access key {id}")));
        }
        let limits =
            KeyLimits { expires: limits.expires.or(key.expires), policy: limits.policy.clone().or(key.policy.clone()) };
        let is_same_secret = self.has_secret(id, &key, secret);
        if is_same_secret && limits.expires == key.expires && limits.policy == key.policy {
            return Ok(());
        }
        self.delete_key(Some(KeyOwner::User(user)), id)?;
        if is_same_secret {
            // Keep the old ciphertext. A new one would look like a changed secret, and fail requests that are already verified.
            self.push_encrypted_key(&owner, id, key.encrypted_secret, limits);
        } else {
            self.push_key(&owner, id, secret, limits);
        }
        self.changes.extend((!key.active).then(|| IdentityChange::SetKeyActive(id.to_owned(), false)));
        Ok(())
    }

    /// Replaces the secret or the policy of a user's key, or both. That ends the key's sessions.
    pub fn replace_key(&mut self, id: &str, secret: Option<&str>, policy: Option<String>) -> Result<()> {
        let (owner, key) = self.open_key(None, id, "iam:CreateAccessKey")?;
        if owner.kind() != EntityKind::User {
            return Err(invalid("a root key cannot be restricted or get another secret; see `cairn key add --help`"));
        }
        let secret = match secret {
            Some(secret) => Zeroizing::new(secret.to_owned()),
            None => {
                self.directory.secrets.decrypt(id, &key.encrypted_secret).map_err(|error| invalid(error.to_string()))?
            }
        };
        self.import_key(&owner.name, id, &secret, &KeyLimits { expires: None, policy })
    }

    /// The required suffix of the key ids that the caller chooses; empty in the default account. Ids are unique in the cluster,
    /// so without the suffix a tenant could discover or claim the ids of other accounts.
    pub fn key_id_suffix(&self) -> String {
        if self.principal().account() == Some(EntityId::DEFAULT_ACCOUNT) {
            return String::new();
        }
        format!("@{}", self.account())
    }

    fn check_chosen_id(&self, user: &str, id: &str) -> Result<()> {
        let suffix = self.key_id_suffix();
        if id.ends_with(&suffix) {
            return Ok(());
        }
        Err(invalid(format!(
            "a chosen access key must end with {suffix} in this account; `cairn key add {user}` generates one, and an administrator of \
             the default account can choose any"
        )))
    }

    /// Like [`Self::import_key`], and disables the key in the same change.
    pub fn import_disabled_key(&mut self, user: &str, id: &str, secret: &str, limits: &KeyLimits) -> Result<()> {
        self.open_owner(KeyOwner::User(user), "iam:UpdateAccessKey")?;
        self.import_key(user, id, secret, limits)?;
        self.changes.push(IdentityChange::SetKeyActive(id.to_owned(), false));
        Ok(())
    }

    /// Whether this is the secret of a key. The hashes are compared in constant time.
    pub fn has_secret(&self, id: &str, key: &AccessKeyRow, secret: &str) -> bool {
        let stored = self.directory.secrets.decrypt(id, &key.encrypted_secret);
        stored.is_ok_and(|stored| blake3::hash(stored.as_bytes()) == blake3::hash(secret.as_bytes()))
    }

    /// The owner and its keys, ordered by id.
    pub fn list_keys(&mut self, owner: KeyOwner<'_>) -> Result<(Stored, Vec<(String, AccessKeyRow)>)> {
        let (owner, mut keys) = (self.open_owner(owner, "iam:ListAccessKeys")?, Vec::new());
        for source in LinkRow::sources(&self.view, (owner.account, owner.id), None, LISTED_KEYS_MAX)? {
            let LinkSource::Key(id) = source else { continue };
            let row = AccessKeyRow::require(&self.view, &id)?;
            keys.push((id, row));
        }
        Ok((owner, keys))
    }

    /// Whether the secret of a key was encrypted with this cluster's secret. If not, the key cannot be used.
    pub fn is_decryptable(&self, id: &str, key: &AccessKeyRow) -> bool {
        self.directory.secrets.decrypt(id, &key.encrypted_secret).is_ok()
    }

    /// Authorizes `action` on the owner of a key, and returns both. With `owner`, the key must belong to it. Without, the key may
    /// belong to anyone in the current account.
    pub fn open_key(&mut self, owner: Option<KeyOwner<'_>>, id: &str, action: &str) -> Result<(Stored, AccessKeyRow)> {
        let key = AccessKeyRow::get(&self.view, &id.to_owned())?.filter(|key| !key.retired);
        let actual = key.as_ref().map(|key| entity::require(&self.view, key.owner)).transpose()?;
        let not_found = || IdentityError::NotFound(format!("access key {}", id.chars().take(128).collect::<String>()));
        let owner = match (owner, actual.filter(|actual| actual.account == self.account)) {
            (Some(owner), _) => self.open_owner(owner, action)?,
            (None, Some(user)) if user.kind() == EntityKind::User => {
                self.open_owner(KeyOwner::User(&user.name), action)?
            }
            (None, Some(_)) => self.open_owner(KeyOwner::Account, action)?,
            (None, None) => return Err(not_found()),
        };
        let key = key.filter(|key| key.owner == owner.id).ok_or_else(not_found)?;
        Ok((owner, key))
    }

    /// Disabling a key also ends the sessions that were created with it.
    pub fn set_key_active(&mut self, owner: Option<KeyOwner<'_>>, id: &str, active: bool) -> Result<()> {
        self.open_key(owner, id, "iam:UpdateAccessKey")?;
        self.changes.push(IdentityChange::SetKeyActive(id.to_owned(), active));
        Ok(())
    }

    pub fn delete_key(&mut self, owner: Option<KeyOwner<'_>>, id: &str) -> Result<()> {
        let (_, key) = self.open_key(owner, id, "iam:DeleteAccessKey")?;
        let remove = if key.is_root() { IdentityChange::RetireKey } else { IdentityChange::RemoveKey };
        self.changes.push(remove(id.to_owned()));
        Ok(())
    }
}
