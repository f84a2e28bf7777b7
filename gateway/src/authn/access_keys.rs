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

use cairn_core::{Clock, Elapsed, LogIndex};
use cairn_iam::SecretCipher;
use cairn_metadata::{Client, View};
use cairn_state_machine::Row;
use cairn_state_machine::rows::access_key::{ACCESS_KEY_ID_BYTES_MAX, AccessKeyRow};
use s3s::auth::{S3Auth, SecretKey};
use s3s::{S3Result, s3_error};

use crate::authn::sigv4::fast_verify::SigV4Signature;
use crate::authn::sigv4::signing_key::SigningKey;

/// Capacity of the cache. It is cleared when full.
const KNOWN_MAX: usize = 1024;

/// The longest time for which a removed key can still work on some node. It exceeds the duration of an election, so
/// that elections cause no additional failures here.
pub const KEY_CACHE_TTL: Duration = Duration::from_secs(10);

/// Looks up access keys.
pub struct AccessKeyCache {
    client: Client,
    sealer: SecretCipher,
    clock: Arc<dyn Clock>,
    known: Mutex<BTreeMap<String, Known>>,
    /// Start of the last successful linearizable read. The local rows are at least this recent.
    asked: Mutex<Option<Elapsed>>,
}

struct Known {
    row: Arc<AccessKeyRow>,
    /// The applied index at which the row was read.
    read_at: LogIndex,
    /// Decrypted on first use.
    secret: Option<SecretKey>,
    /// The signing key of the last valid signature.
    signing: Option<Signing>,
}

struct Signing {
    day: String,
    region: String,
    key: SigningKey,
}

impl AccessKeyCache {
    pub fn new(client: Client, sealer: SecretCipher, clock: Arc<dyn Clock>) -> Self {
        Self { client, sealer, clock, known: Mutex::default(), asked: Mutex::default() }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<String, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the local rows are recent enough for authentication.
    fn are_believed(&self) -> bool {
        let asked = *self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        asked.is_some_and(|asked| self.clock.elapsed().since(asked) < KEY_CACHE_TTL)
    }

    /// Performs a linearizable read and records its time.
    async fn ask(&self) -> S3Result<View> {
        let now = self.clock.elapsed();
        let view = self.client.read().await.map_err(|error| s3_error!(ServiceUnavailable, "{error}"))?;
        let mut asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        *asked = (*asked).max(Some(now));
        Ok(view)
    }

    /// Returns the row of a key. Uses the local rows while they are fresh, but confirms with a linearizable read before
    /// it returns `None`.
    pub async fn row(&self, id: &str) -> S3Result<Option<Arc<AccessKeyRow>>> {
        if id.is_empty() || id.len() > ACCESS_KEY_ID_BYTES_MAX {
            return Ok(None);
        }
        let (believed, now) = (self.are_believed(), self.client.applied_index());
        if let Some(known) = self.known().get(id).filter(|known| believed && known.read_at == now) {
            return Ok(Some(Arc::clone(&known.row)));
        }
        let id = id.to_owned();
        if believed {
            let here = self.client.read_stale();
            if let Some(row) = AccessKeyRow::get(&here, &id).map_err(unreadable)? {
                return Ok(Some(self.remember(id, here.index(), row)));
            }
        }
        let view = self.ask().await?;
        let row = AccessKeyRow::get(&view, &id).map_err(unreadable)?;
        Ok(row.map(|row| self.remember(id, view.index(), row)))
    }

    /// Whether the signature was made with the access key that it names.
    pub async fn verify_signature(&self, usual: &SigV4Signature<'_>) -> S3Result<bool> {
        let SigV4Signature { access_key: id, day, region, .. } = *usual;
        let Some(row) = self.row(id).await? else { return Ok(false) };
        let is_it = |known: &Known| Arc::ptr_eq(&known.row, &row);
        let kept = |known: &Known| {
            let signing = known.signing.as_ref().filter(|signing| signing.day == day && signing.region == region);
            signing.map(|signing| signing.key.clone())
        };
        let kept = self.known().get(id).filter(|known| is_it(known)).and_then(kept);
        if let Some(key) = kept {
            return Ok(usual.verify(&key));
        }
        let key = SigningKey::derive(self.open(id, &row)?.expose(), day, region);
        let right = usual.verify(&key);
        if right && let Some(known) = self.known().get_mut(id).filter(|known| is_it(known)) {
            known.signing = Some(Signing { day: day.to_owned(), region: region.to_owned(), key });
        }
        Ok(right)
    }

    fn remember(&self, id: String, read_at: LogIndex, row: AccessKeyRow) -> Arc<AccessKeyRow> {
        let mut known = self.known();
        if let Some(known) = known.get_mut(&id)
            && *known.row == row
        {
            known.read_at = known.read_at.max(read_at);
            return Arc::clone(&known.row);
        }
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        let row = Arc::new(row);
        known.insert(id, Known { row: Arc::clone(&row), read_at, secret: None, signing: None });
        row
    }

    fn open(&self, id: &str, row: &Arc<AccessKeyRow>) -> S3Result<SecretKey> {
        let is_it = |known: &Known| Arc::ptr_eq(&known.row, row);
        if let Some(secret) = self.known().get(id).filter(|known| is_it(known)).and_then(|known| known.secret.clone()) {
            return Ok(secret);
        }
        let secret = self.sealer.decrypt(id, &row.sealed_secret).map_err(|error| {
            // Any client can trigger this. The start, `cairn status` and a metric report such keys.
            tracing::debug!(%error, "an access key cannot be decrypted");
            s3_error!(InvalidAccessKeyId, "The server cannot decrypt this access key. Ask its operator to reissue it.")
        })?;
        let secret = SecretKey::from(secret.as_str());
        if let Some(known) = self.known().get_mut(id).filter(|known| is_it(known)) {
            known.secret = Some(secret.clone());
        }
        Ok(secret)
    }
}

fn unreadable(error: cairn_state_machine::RowError) -> s3s::S3Error {
    tracing::error!(%error, "cannot read access keys");
    s3_error!(InternalError)
}

impl core::fmt::Debug for AccessKeyCache {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("AccessKeyCache(..)")
    }
}

/// Supplies secret keys to s3s.
#[derive(Debug, Clone)]
pub struct SecretProvider(pub Arc<AccessKeyCache>);

#[async_trait::async_trait]
impl S3Auth for SecretProvider {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        let row = self.0.row(access_key).await?.ok_or_else(|| s3_error!(InvalidAccessKeyId))?;
        self.0.open(access_key, &row)
    }
}
