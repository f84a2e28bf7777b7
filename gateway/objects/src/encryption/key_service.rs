//! Master keys that are held by an external key service, such as Vault.
//!
//! ```text
//! master key (never leaves the service) -> intermediate key (cached briefly) -> data key of an object
//! ```
//! The service generates an intermediate key and returns it with its ciphertext. A node wraps data keys with it until it expires,
//! and stores the ciphertext with each of them. Objects that were written together therefore cost one request to write, list or read.

use core::fmt::Debug;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::share::FairSemaphore;
use cairn_core::{Clock, DataKey, Entropy, MonotonicTime};
use cairn_state_machine::rows::encryption::WRAPPED_KEY_BYTES_MAX;
use futures::future::BoxFuture;
use tokio::sync::OnceCell;
use zeroize::Zeroizing;

use crate::encryption::keys::WrappingKey;
use crate::transfer;

/// The longest that an S3 request waits for one key, including the wait for one of the `CONCURRENT_REQUESTS_MAX` slots.
pub const TIMEOUT: Duration = Duration::from_secs(5);

const CONCURRENT_REQUESTS_MAX: usize = 64;

/// The cache size. It covers several pages of a listing, even if no two objects share an intermediate key.
const CACHED_KEYS_MAX: usize = 4096;

/// The first byte of a data key that is wrapped with an intermediate key.
const MARKER: u8 = 0x80;

/// The two operations that Cairn needs from a key service. Neither may create a master key.
pub trait KeyService: Debug + Send + Sync {
    /// Where the service is, for operators.
    fn address(&self) -> &str;

    /// Generates a key, and encrypts it with the latest version of a master key.
    fn generate<'a>(&'a self, master: &'a str) -> BoxFuture<'a, Result<GeneratedKey, KeyServiceError>>;

    fn decrypt<'a>(
        &'a self,
        master: &'a str,
        ciphertext: &'a [u8],
    ) -> BoxFuture<'a, Result<Zeroizing<[u8; 32]>, KeyServiceError>>;
}

pub struct GeneratedKey {
    pub plaintext: Zeroizing<[u8; 32]>,
    pub ciphertext: Vec<u8>,
    /// The version of the master key.
    pub version: u32,
}

cairn_core::opaque_debug!(GeneratedKey);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyServiceError {
    /// The master key or its version does not exist, is disabled, or did not produce the ciphertext.
    #[error("the key service cannot use the master key: {0}")]
    NoKey(String),
    #[error("the key service denies access: {0}")]
    Denied(String),
    #[error("the key service is unavailable: {0}")]
    Unavailable(String),
}

/// The stored form of a data key that is wrapped with an intermediate key (docs/formats/encrypted-secrets.md).
#[derive(Debug)]
pub struct Envelope<'a> {
    /// The version of the master key.
    pub version: u32,
    wrapped: &'a [u8],
    ciphertext: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// Returns `None` for a data key that is wrapped with a key from the key file, or with a customer key.
    pub fn parse(stored: &'a [u8]) -> Option<Self> {
        let (version, rest) = stored.strip_prefix(&[MARKER])?.split_first_chunk::<4>()?;
        let (length, rest) = rest.split_first()?;
        let (wrapped, ciphertext) = rest.split_at_checked(usize::from(*length))?;
        Some(Self { version: u32::from_be_bytes(*version), wrapped, ciphertext })
    }

    fn encode(&self) -> Vec<u8> {
        let length = u8::try_from(self.wrapped.len()).expect("a wrapped data key has 73 bytes");
        [&[MARKER][..], &self.version.to_be_bytes()[..], &[length][..], self.wrapped, self.ciphertext].concat()
    }
}

#[derive(Debug)]
struct IntermediateKey {
    wrapping: WrappingKey,
    ciphertext: Vec<u8>,
    version: u32,
}

/// Concurrent requests for one key share a cell, so that only one of them calls the service.
type Cell = Arc<OnceCell<Arc<IntermediateKey>>>;

/// The name of a master key and the ciphertext of an intermediate key. `None` selects the key that currently wraps new data keys.
type CacheKey = (String, Option<Vec<u8>>);

/// A key service with its cache of intermediate keys.
#[derive(Debug)]
pub struct ExternalKeys {
    service: Box<dyn KeyService>,
    /// The name of the default master key. If it is set, it replaces the first key in the key file as the default.
    pub default_key: Option<String>,
    lifetime: Duration,
    clock: Arc<dyn Clock>,
    cache: Mutex<BTreeMap<CacheKey, (MonotonicTime, Cell)>>,
    slots: FairSemaphore,
    requests: AtomicU64,
    failures: AtomicU64,
}

impl ExternalKeys {
    /// An intermediate key is used for `lifetime` after it was requested.
    pub fn new(
        service: Box<dyn KeyService>,
        default_key: Option<String>,
        lifetime: Duration,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let (cache, slots) = (Mutex::default(), FairSemaphore::new(CONCURRENT_REQUESTS_MAX));
        Self { service, default_key, lifetime, clock, cache, slots, requests: 0.into(), failures: 0.into() }
    }

    pub fn service(&self) -> &dyn KeyService {
        &*self.service
    }

    /// The number of requests that were sent for keys that were not cached.
    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// The number of times that a key could not be obtained because the service was unavailable or denied access.
    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// Makes a rotation or a revocation in the service take effect at once.
    pub fn clear_cache(&self) {
        self.cache.lock().clear();
    }

    pub(super) async fn wrap(
        &self,
        master: &str,
        data: &DataKey,
        entropy: &dyn Entropy,
    ) -> Result<Vec<u8>, KeyServiceError> {
        let generate = async {
            let GeneratedKey { plaintext, ciphertext, version } = self.service.generate(master).await?;
            let wrapping = WrappingKey::from_intermediate_key(&plaintext);
            let key = Arc::new(IntermediateKey { wrapping, ciphertext, version });
            // Also cache the key under its ciphertext, so that reading these objects needs no request. `set` fails only if it is
            // already there.
            drop(self.cell((master.to_owned(), Some(key.ciphertext.clone()))).set(key.clone()));
            Ok(key)
        };
        let key = self.get((master.to_owned(), None), Box::pin(generate)).await?;
        let wrapped = key.wrapping.wrap(data, entropy);
        let stored = Envelope { version: key.version, wrapped: &wrapped, ciphertext: &key.ciphertext }.encode();
        if stored.len() > WRAPPED_KEY_BYTES_MAX {
            return Err(KeyServiceError::NoKey("its ciphertext is too long to be stored".to_owned()));
        }
        Ok(stored)
    }

    pub(super) async fn unwrap_key(&self, master: &str, stored: &Envelope<'_>) -> Result<DataKey, KeyServiceError> {
        let decrypt = async {
            let plaintext = self.service.decrypt(master, stored.ciphertext).await?;
            let wrapping = WrappingKey::from_intermediate_key(&plaintext);
            Ok(Arc::new(IntermediateKey { wrapping, ciphertext: stored.ciphertext.to_vec(), version: stored.version }))
        };
        let key = self.get((master.to_owned(), Some(stored.ciphertext.to_vec())), Box::pin(decrypt)).await?;
        key.wrapping.unwrap_key(stored.wrapped).ok_or_else(|| KeyServiceError::NoKey("it returned another key".into()))
    }

    /// Returns a cached key, or else runs `request`. Failures are not cached.
    async fn get(
        &self,
        key: CacheKey,
        request: BoxFuture<'_, Result<Arc<IntermediateKey>, KeyServiceError>>,
    ) -> Result<Arc<IntermediateKey>, KeyServiceError> {
        let cell = self.cell(key);
        let fetch = cell.get_or_try_init(|| async move {
            let _slot = self.slots.acquire(transfer::share(), 1).await;
            self.requests.fetch_add(1, Ordering::Relaxed);
            request.await
        });
        let result = match tokio::time::timeout(TIMEOUT, fetch).await {
            Ok(result) => result.cloned(),
            Err(_) => Err(KeyServiceError::Unavailable(format!("no response within {TIMEOUT:?}"))),
        };
        if matches!(result, Err(KeyServiceError::Denied(_) | KeyServiceError::Unavailable(_))) {
            self.failures.fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    fn cell(&self, key: CacheKey) -> Cell {
        let (now, mut cache) = (self.clock.elapsed(), self.cache.lock());
        if let Some((_, cell)) = cache.get(&key).filter(|(created, _)| now.since(*created) < self.lifetime) {
            return cell.clone();
        }
        // Drop expired keys, and the empty cells that failed requests have left. Otherwise requests with unknown key ids could
        // fill the cache and evict valid keys.
        cache.retain(|_, (created, cell)| {
            now.since(*created) < self.lifetime && (cell.initialized() || Arc::strong_count(cell) > 1)
        });
        if cache.len() >= CACHED_KEYS_MAX {
            cache.pop_first();
        }
        let cell = Cell::default();
        cache.insert(key, (now, cell.clone()));
        cell
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn envelope_format_is_stable() {
        let stored = Envelope { version: 3, wrapped: b"key", ciphertext: b"vault:v3:x" }.encode();
        assert_eq!(stored, b"\x80\0\0\0\x03\x03keyvault:v3:x");
        assert_eq!(Envelope::parse(&stored).unwrap().encode(), stored);
        assert!(Envelope::parse(&stored[..8]).is_none() && Envelope::parse(&[1; 73]).is_none());
    }
}
