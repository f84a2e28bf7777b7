//! Access keys: from a row's sealed secret to what a signature is checked with.
//!
//! An opened secret is kept as long as the row it came from: each use compares the sealed bytes with the row's, so a key
//! that was changed or removed stops working with the entry that says so, on each node once that has applied it. The row itself
//! is read again only when the rows have moved on: each request looks at it twice.
//!
//! A node that is cut off applies nothing. So rows are believed for [`KEY_CACHE_TTL`] after the log was asked, and then it is asked again:
//! where it does not answer, no key is good any more.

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

/// The most keys that are remembered. More than that are read and opened again.
const KNOWN_MAX: usize = 1024;

/// The longest that a key goes on working somewhere after it was removed. Longer than an election, so that none is noticed here that
/// is not noticed elsewhere.
pub const KEY_CACHE_TTL: Duration = Duration::from_secs(10);

/// Looks up access keys.
pub struct AccessKeyCache {
    client: Client,
    sealer: SecretCipher,
    clock: Arc<dyn Clock>,
    known: Mutex<BTreeMap<String, Known>>,
    /// When the log was asked last that has answered: the rows here are at least as new as that.
    asked: Mutex<Option<Elapsed>>,
}

struct Known {
    row: Arc<AccessKeyRow>,
    /// The rows' index at which it was so.
    read_at: LogIndex,
    /// Once somebody has signed with it.
    secret: Option<SecretKey>,
    /// What the last right signature was made with.
    signing: Option<Signing>,
}

struct Signing {
    day: String,
    region: String,
    key: SigningKey,
}

impl AccessKeyCache {
    /// Keys from these rows, opened with this sealer.
    pub fn new(client: Client, sealer: SecretCipher, clock: Arc<dyn Clock>) -> Self {
        Self { client, sealer, clock, known: Mutex::default(), asked: Mutex::default() }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<String, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the rows here are new enough to say who may come in.
    fn are_believed(&self) -> bool {
        let asked = *self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        asked.is_some_and(|asked| self.clock.elapsed().since(asked) < KEY_CACHE_TTL)
    }

    /// The rows as the log has them now.
    async fn ask(&self) -> S3Result<View> {
        let now = self.clock.elapsed();
        let view = self.client.read().await.map_err(|error| s3_error!(ServiceUnavailable, "{error}"))?;
        let mut asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        *asked = (*asked).max(Some(now));
        Ok(view)
    }

    /// The row of a key; `None` where there is none. Looks at the rows as they are here while they are new enough, and again
    /// linearizably before it says that a key is not there.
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

    /// Whether a signature is that of the key which it names.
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
    tracing::error!(%error, "access keys cannot be read");
    s3_error!(InternalError)
}

impl core::fmt::Debug for AccessKeyCache {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("AccessKeys(..)")
    }
}

/// What s3s asks.
#[derive(Debug, Clone)]
pub struct SecretProvider(pub Arc<AccessKeyCache>);

#[async_trait::async_trait]
impl S3Auth for SecretProvider {
    async fn get_secret_key(&self, access_key: &str) -> S3Result<SecretKey> {
        let row = self.0.row(access_key).await?.ok_or_else(|| s3_error!(InvalidAccessKeyId))?;
        self.0.open(access_key, &row)
    }
}
