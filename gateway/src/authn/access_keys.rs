//! Cache of access keys, their decrypted secrets and their signing keys.
//!
//! A cached secret is valid only while its row is unchanged, so a changed or removed key stops working on a node as
//! soon as that node applies the log entry. The row is read again only when the applied index has advanced.
//!
//! A partitioned node applies nothing. Local rows are therefore trusted for only [`KEY_CACHE_TTL`] after the last
//! linearizable read. If the next such read fails, no key is accepted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_core::{Clock, LogIndex, MonotonicTime};
use cairn_iam::SecretCipher;
use cairn_metadata::{Client, View};
use cairn_state_machine::Row;
use cairn_state_machine::rows::access_key::{ACCESS_KEY_ID_BYTES_MAX, AccessKeyRow};
use s3s::auth::{S3Auth, SecretKey};
use s3s::{S3Result, s3_error};

use crate::authn::sigv4::fast_verify::SigV4Signature;
use crate::authn::sigv4::signing_key::SigningKey;

/// Capacity of the cache. It is cleared when full.
const CACHED_KEYS_MAX: usize = 1024;

/// The longest time for which a removed key can still work on some node. It exceeds the duration of an election, so
/// that elections cause no additional failures here.
pub const KEY_CACHE_TTL: Duration = Duration::from_secs(10);

pub struct AccessKeyCache {
    client: Client,
    cipher: SecretCipher,
    clock: Arc<dyn Clock>,
    cached: Mutex<BTreeMap<String, CachedKey>>,
    /// Start of the last successful linearizable read. The local rows are at least this recent.
    last_sync: Mutex<Option<MonotonicTime>>,
}

struct CachedKey {
    row: Arc<AccessKeyRow>,
    /// The applied index at which the row was read.
    read_at: LogIndex,
    /// Decrypted on first use.
    secret: Option<SecretKey>,
    /// The signing key of the last valid signature.
    signing: Option<CachedSigningKey>,
}

struct CachedSigningKey {
    day: String,
    region: String,
    key: SigningKey,
}

impl AccessKeyCache {
    pub fn new(client: Client, cipher: SecretCipher, clock: Arc<dyn Clock>) -> Self {
        Self { client, cipher, clock, cached: Mutex::default(), last_sync: Mutex::default() }
    }

    fn cached(&self) -> MutexGuard<'_, BTreeMap<String, CachedKey>> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the local rows are recent enough for authentication.
    fn is_fresh(&self) -> bool {
        let last_sync = *self.last_sync.lock().unwrap_or_else(PoisonError::into_inner);
        last_sync.is_some_and(|last_sync| self.clock.elapsed().since(last_sync) < KEY_CACHE_TTL)
    }

    /// Performs a linearizable read and records its time.
    async fn read_linearizable(&self) -> S3Result<View> {
        let now = self.clock.elapsed();
        let view = self.client.read().await.map_err(|error| s3_error!(ServiceUnavailable, "{error}"))?;
        let mut last_sync = self.last_sync.lock().unwrap_or_else(PoisonError::into_inner);
        *last_sync = (*last_sync).max(Some(now));
        Ok(view)
    }

    /// Returns the row of a key. Uses the local rows while they are fresh, but confirms with a linearizable read before
    /// it returns `None`.
    pub async fn row(&self, id: &str) -> S3Result<Option<Arc<AccessKeyRow>>> {
        if id.is_empty() || id.len() > ACCESS_KEY_ID_BYTES_MAX {
            return Ok(None);
        }
        let (fresh, now) = (self.is_fresh(), self.client.applied_index());
        if let Some(cached) = self.cached().get(id).filter(|cached| fresh && cached.read_at == now) {
            return Ok(Some(Arc::clone(&cached.row)));
        }
        let id = id.to_owned();
        if fresh {
            let local = self.client.read_stale();
            if let Some(row) = AccessKeyRow::get(&local, &id).map_err(read_error)? {
                return Ok(Some(self.insert(id, local.index(), row)));
            }
        }
        let view = self.read_linearizable().await?;
        let row = AccessKeyRow::get(&view, &id).map_err(read_error)?;
        Ok(row.map(|row| self.insert(id, view.index(), row)))
    }

    pub async fn verify_signature(&self, signature: &SigV4Signature<'_>) -> S3Result<bool> {
        let SigV4Signature { access_key: id, day, region, .. } = *signature;
        let Some(row) = self.row(id).await? else { return Ok(false) };
        let is_current = |cached: &CachedKey| Arc::ptr_eq(&cached.row, &row);
        let cached_key = |cached: &CachedKey| {
            let signing = cached.signing.as_ref().filter(|signing| signing.day == day && signing.region == region);
            signing.map(|signing| signing.key.clone())
        };
        let cached_key = self.cached().get(id).filter(|cached| is_current(cached)).and_then(cached_key);
        if let Some(key) = cached_key {
            return Ok(signature.verify(&key));
        }
        let key = SigningKey::derive(self.decrypt_secret(id, &row)?.expose(), day, region);
        let valid = signature.verify(&key);
        if valid && let Some(cached) = self.cached().get_mut(id).filter(|cached| is_current(cached)) {
            cached.signing = Some(CachedSigningKey { day: day.to_owned(), region: region.to_owned(), key });
        }
        Ok(valid)
    }

    fn insert(&self, id: String, read_at: LogIndex, row: AccessKeyRow) -> Arc<AccessKeyRow> {
        let mut cached = self.cached();
        if let Some(cached) = cached.get_mut(&id)
            && *cached.row == row
        {
            cached.read_at = cached.read_at.max(read_at);
            return Arc::clone(&cached.row);
        }
        if cached.len() >= CACHED_KEYS_MAX {
            cached.clear();
        }
        let row = Arc::new(row);
        cached.insert(id, CachedKey { row: Arc::clone(&row), read_at, secret: None, signing: None });
        row
    }

    fn decrypt_secret(&self, id: &str, row: &Arc<AccessKeyRow>) -> S3Result<SecretKey> {
        let is_current = |cached: &CachedKey| Arc::ptr_eq(&cached.row, row);
        if let Some(secret) =
            self.cached().get(id).filter(|cached| is_current(cached)).and_then(|cached| cached.secret.clone())
        {
            return Ok(secret);
        }
        let secret = self.cipher.decrypt(id, &row.encrypted_secret).map_err(|error| {
            // Any client can trigger this. The start, `cairn status` and a metric report such keys.
            tracing::debug!(%error, "an access key cannot be decrypted");
            s3_error!(InvalidAccessKeyId, "The server cannot decrypt this access key. Ask its operator to reissue it.")
        })?;
        let secret = SecretKey::from(secret.as_str());
        if let Some(cached) = self.cached().get_mut(id).filter(|cached| is_current(cached)) {
            cached.secret = Some(secret.clone());
        }
        Ok(secret)
    }
}

fn read_error(error: cairn_state_machine::RowError) -> s3s::S3Error {
    tracing::error!(%error, "cannot read access keys");
    s3_error!(InternalError)
}

cairn_core::opaque_debug!(AccessKeyCache);

#[derive(Debug, Clone)]
pub struct SecretProvider(pub Arc<AccessKeyCache>);

#[async_trait::async_trait]
impl S3Auth for SecretProvider {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        let row = self.0.row(access_key).await?.ok_or_else(|| s3_error!(InvalidAccessKeyId))?;
        self.0.decrypt_secret(access_key, &row)
    }
}
