//! Cache of principals, their secrets and their signing keys, by access key.
//!
//! A cached principal is checked against the rows whenever the applied index has advanced, so a revoked credential stops working on
//! a node as soon as that node applies the log entry.
//!
//! A partitioned node applies nothing, so local rows are trusted for only [`KEY_CACHE_TTL`] after the last linearizable read. If
//! the next such read fails, no key is accepted. A key or a signature is rejected only after a linearizable read, never on the
//! basis of possibly stale rows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::ShardedRwLock;
use cairn_core::{Clock, LogIndex, MonotonicTime};
use cairn_iam::session::{CredentialSecret, SessionCipher};
use cairn_iam::{CredentialError, Principal, SecretCipher};
use cairn_metadata::{Client, View};
use cairn_objects::transfer;
use cairn_state_machine::rows::access_key::ACCESS_KEY_ID_BYTES_MAX;
use s3s::auth::{S3Auth, SecretKey};
use s3s::{S3Result, s3_error};

use crate::authn::session_token::SessionToken;
use crate::authn::sigv4::fast_verify::SigV4Signature;
use crate::authn::sigv4::signing_key::SigningKey;
use crate::http::request_notes;
use crate::protocol::error::GatewayError;

/// The estimated memory of the cache: about ten thousand typical users. It is cleared when full.
const CACHE_BYTES_MAX: usize = 64 << 20;

/// The estimated memory of an entry without a principal.
const ENTRY_BYTES: usize = 1024;

/// The longest time for which a removed key can still work on a partitioned node. It is longer than a leader election, so that
/// authentication keeps working during one.
pub const KEY_CACHE_TTL: Duration = Duration::from_secs(10);

pub struct AccessKeyCache {
    client: Client,
    cipher: SecretCipher,
    credentials: CredentialSecret,
    clock: Arc<dyn Clock>,
    cached: ShardedRwLock<Entries>,
    /// Start of the last successful linearizable read. The local rows are at least this recent.
    last_sync: ShardedRwLock<Option<MonotonicTime>>,
}

#[derive(Default)]
struct Entries {
    by_id: BTreeMap<String, CachedKey>,
    bytes: usize,
}

#[derive(Default)]
struct CachedKey {
    /// The principal and, for a temporary key, the session token that it was loaded from.
    principal: Option<(Principal, Option<SessionToken>)>,
    bytes: usize,
    secret: Option<CachedSecret>,
}

struct CachedSecret {
    /// The generation of the permanent key. `None` for a temporary key, whose secret never changes.
    generation: Option<LogIndex>,
    secret: SecretKey,
    /// The day, the region and the signing key of the last valid signature.
    signing: Option<(String, String, SigningKey)>,
}

impl Entries {
    /// Returns the entry of a key, creating it if necessary. `bytes` is the size of a principal that the caller is about to store
    /// in it.
    fn entry(&mut self, id: &str, bytes: Option<usize>) -> &mut CachedKey {
        if self.bytes > CACHE_BYTES_MAX {
            *self = Self::default();
        }
        let entry = self.by_id.entry(id.to_owned()).or_default();
        let bytes = bytes.map_or(entry.bytes.max(ENTRY_BYTES), |bytes| ENTRY_BYTES + bytes);
        self.bytes = self.bytes - entry.bytes + bytes;
        entry.bytes = bytes;
        entry
    }

    fn secret(&self, id: &str, generation: Option<LogIndex>) -> Option<&CachedSecret> {
        self.by_id.get(id)?.secret.as_ref().filter(|secret| secret.generation == generation)
    }
}

impl AccessKeyCache {
    pub fn new(client: Client, cluster_secret: &[u8; 32], clock: Arc<dyn Clock>) -> Self {
        let (cipher, credentials) = (SecretCipher::new(cluster_secret), CredentialSecret::new(cluster_secret));
        Self {
            client,
            cipher,
            credentials,
            clock,
            cached: ShardedRwLock::default(),
            last_sync: ShardedRwLock::default(),
        }
    }

    /// Whether the local rows are recent enough for authentication.
    fn is_fresh(&self) -> bool {
        let last_sync = *self.last_sync.read();
        last_sync.is_some_and(|last_sync| self.clock.elapsed().since(last_sync) < KEY_CACHE_TTL)
    }

    /// Performs a linearizable read, which brings the local rows up to date, and records its time.
    pub(super) async fn read_linearizable(&self) -> S3Result<View> {
        let now = self.clock.elapsed();
        let view = self.client.read().await.map_err(|error| s3_error!(ServiceUnavailable, "{error}"))?;
        let mut last_sync = self.last_sync.write();
        *last_sync = (*last_sync).max(Some(now));
        Ok(view)
    }

    /// Returns the principal of a key. Uses the local rows while they are fresh, but confirms with a linearizable read before
    /// it rejects the key or returns an expired one.
    pub async fn principal(&self, id: &str, token: Option<&SessionToken>) -> Result<Principal, GatewayError> {
        let cached = self.cached.read().by_id.get(id).and_then(|entry| entry.principal.clone());
        let cached = cached.filter(|(_, cached)| cached.as_ref() == token).map(|(principal, _)| principal);
        if self.is_fresh() {
            let local = match cached.as_ref().filter(|cached| cached.is_current_at(self.client.applied_index())) {
                Some(current) => Ok(current.clone()),
                None => self.resolve(&self.client.read_stale(), id, token, cached.as_ref()),
            };
            if let Ok(principal) = local
                && principal.check_expiry(self.clock.wall()).is_ok()
            {
                return Ok(principal);
            }
        }
        let view = Box::pin(self.read_linearizable()).await?;
        Ok(self.resolve(&view, id, token, cached.as_ref())?)
    }

    fn resolve(
        &self,
        view: &View,
        id: &str,
        token: Option<&SessionToken>,
        cached: Option<&Principal>,
    ) -> Result<Principal, CredentialError> {
        let principal = match cached.map(|cached| (cached, cached.refresh((view, view.index())))) {
            Some((cached, Ok(_))) if cached.is_current_at(view.index()) => return Ok(cached.clone()),
            Some((_, Ok(refreshed))) => refreshed,
            // If the refresh fails, load the principal from scratch: the key may still be valid with a new secret.
            Some((_, Err(_))) | None => self.load(view, id, token)?,
        };
        let bytes = principal.weight() + token.map_or(0, |token| 2 * token.as_str().len());
        self.cached.write().entry(id, Some(bytes)).principal = Some((principal.clone(), token.cloned()));
        Ok(principal)
    }

    /// Loads a principal without using the cache.
    fn load(&self, view: &View, id: &str, token: Option<&SessionToken>) -> Result<Principal, CredentialError> {
        if id.is_empty() || id.len() > ACCESS_KEY_ID_BYTES_MAX {
            return Err(CredentialError::UnknownKey);
        }
        let open = |token: &SessionToken| {
            self.credentials.sessions(view)?.open(id, token.as_str()).ok_or(CredentialError::InvalidToken)
        };
        let session = token.map(open);
        Principal::load((view, view.index()), id, session.transpose()?, transfer::charge)
    }

    /// A temporary key from before a rotation has an id that is no longer recognized, and is refused as unknown.
    async fn secret_owner(&self, id: &str) -> Result<SecretOwner, GatewayError> {
        if SessionCipher::may_be_temporary(id) {
            let sessions = self.credentials.sessions(&self.client.read_stale())?;
            if sessions.is_temporary(id) {
                return Ok(SecretOwner::Temporary(sessions));
            }
        }
        self.principal(id, None).await.map(SecretOwner::Permanent)
    }

    /// Whether a signature is valid according to the local rows. `false` is not final: the rows may lack the key's new secret.
    pub async fn verify_signature(&self, signature: &SigV4Signature<'_>) -> S3Result<bool> {
        let SigV4Signature { access_key: id, day, region, .. } = *signature;
        let owner = match self.secret_owner(id).await {
            Err(GatewayError::Credential(_)) => return Ok(false),
            other => other?,
        };
        let generation = owner.generation();
        let cached_key = self.cached.read().secret(id, generation).and_then(|secret| {
            secret
                .signing
                .as_ref()
                .filter(|signing| signing.0 == day && signing.1 == region)
                .map(|signing| signing.2.clone())
        });
        if let Some(key) = cached_key {
            return Ok(signature.verify(&key));
        }
        let Ok(secret) = self.secret_of(id, &owner) else { return Ok(false) };
        let key = SigningKey::derive(secret.expose(), day, region);
        let valid = signature.verify(&key);
        if valid {
            let signing = Some((day.to_owned(), region.to_owned(), key));
            self.cached.write().entry(id, None).secret = Some(CachedSecret { generation, secret, signing });
        }
        Ok(valid)
    }

    /// The secret of a key after a linearizable read. A signature that does not match it can safely be refused.
    pub async fn secret(&self, id: &str) -> Result<SecretKey, GatewayError> {
        Box::pin(self.read_linearizable()).await?;
        self.local_secret(id).await
    }

    async fn local_secret(&self, id: &str) -> Result<SecretKey, GatewayError> {
        let owner = self.secret_owner(id).await?;
        request_notes::access_key(id);
        Ok(self.secret_of(id, &owner)?)
    }

    fn secret_of(&self, id: &str, owner: &SecretOwner) -> S3Result<SecretKey> {
        let key = match owner {
            SecretOwner::Temporary(sessions) => return Ok(sessions.secret(id).as_str().into()),
            SecretOwner::Permanent(principal) => principal.key().expect("a principal without a session has a key"),
        };
        let generation = owner.generation();
        if let Some(cached) = self.cached.read().secret(id, generation) {
            return Ok(cached.secret.clone());
        }
        let secret = self.cipher.decrypt(id, &key.encrypted_secret).map_err(|error| {
            // Log at debug level, because any client can trigger this. Startup, `cairn status` and a metric report such keys.
            tracing::debug!(%error, "an access key cannot be decrypted");
            s3_error!(InvalidAccessKeyId, "The server cannot decrypt this access key. Ask its operator for a new one.")
        })?;
        let secret = SecretKey::from(secret.as_str());
        self.cached.write().entry(id, None).secret =
            Some(CachedSecret { generation, secret: secret.clone(), signing: None });
        Ok(secret)
    }
}

/// Where the secret of an access key comes from.
enum SecretOwner {
    Permanent(Principal),
    Temporary(SessionCipher),
}

impl SecretOwner {
    fn generation(&self) -> Option<LogIndex> {
        match self {
            Self::Permanent(principal) => principal.key().map(|key| key.generation),
            Self::Temporary(_) => None,
        }
    }
}

cairn_core::opaque_debug!(AccessKeyCache);

/// Gives s3s the secret from the local rows. That is safe because `Authenticator::verify` has either confirmed the signature with
/// that secret, or brought the rows up to date.
#[derive(Debug, Clone)]
pub struct SecretProvider(pub Arc<AccessKeyCache>);

#[async_trait::async_trait]
impl S3Auth for SecretProvider {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        Ok(self.0.local_secret(access_key).await?)
    }
}
