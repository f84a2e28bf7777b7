//! A key service like Vault, which each machine can fail to reach, and a rewrap of data keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use cairn_core::Clock;
use cairn_core::entropy::SeededEntropy;
use cairn_core::lock::Mutex;
use cairn_harness::object_mix::MASTER_KEYS;
use cairn_objects::MasterKeys;
use cairn_objects::encryption::KeyManager;
use cairn_objects::encryption::key_service::{ExternalKeys, GeneratedKey, KeyService, KeyServiceError};
use cairn_objects::encryption::rewrap::KeyScan;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, sleep_until};
use zeroize::Zeroizing;

pub const DEFAULT_KEY: &str = "transit";
pub const REWRAP_KEY: &str = "rotated";

/// How long a node caches data keys. It is shorter than most outages, so that an outage affects requests.
const CACHE_TIME: Duration = Duration::from_secs(1);

/// The latency of the key service. It lets other requests overtake a request that waits for a key.
const LATENCY: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, Copy)]
pub struct Outage {
    pub until: Instant,
    /// Whether requests hang instead of failing.
    pub is_silent: bool,
}

/// One machine's connection to the service. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct KeyServiceLink {
    outage: Arc<Mutex<Option<Outage>>>,
    generated: Arc<AtomicU8>,
}

impl KeyServiceLink {
    pub fn set_outage(&self, outage: Option<Outage>) {
        *self.outage.lock() = outage;
    }

    /// Master keys that use this key service, and also the key file if `has_key_file`.
    pub fn master_keys(&self, has_key_file: bool, default_key: Option<&str>, clock: Arc<dyn Clock>) -> MasterKeys {
        let mut keys = if has_key_file { MasterKeys::parse(MASTER_KEYS).unwrap() } else { MasterKeys::default() };
        let external = ExternalKeys::new(Box::new(self.clone()), default_key.map(Into::into), CACHE_TIME, clock);
        keys.external = Some(Arc::new(external));
        keys
    }
}

impl KeyService for KeyServiceLink {
    fn address(&self) -> &'static str {
        "http://vault.invalid"
    }

    fn generate<'a>(&'a self, master: &'a str) -> BoxFuture<'a, Result<GeneratedKey, KeyServiceError>> {
        Box::pin(async move {
            let ciphertext = vec![self.generated.fetch_add(1, Ordering::Relaxed)];
            let plaintext = self.decrypt(master, &ciphertext).await?;
            Ok(GeneratedKey { plaintext, ciphertext, version: 1 })
        })
    }

    fn decrypt<'a>(
        &'a self,
        master: &'a str,
        ciphertext: &'a [u8],
    ) -> BoxFuture<'a, Result<Zeroizing<[u8; 32]>, KeyServiceError>> {
        let outage = self.outage.lock().filter(|outage| Instant::now() < outage.until);
        Box::pin(async move {
            match outage {
                Some(Outage { until, is_silent: true }) => sleep_until(until).await,
                Some(_) => return Err(KeyServiceError::Unavailable("connection refused".into())),
                None => sleep(LATENCY).await,
            }
            Ok(Zeroizing::new(blake3::derive_key(master, ciphertext)))
        })
    }
}

/// One pass of a rewrap. The admin API's rewrap is not used, because it reads the rows on another thread. Returns `None` after a
/// fault.
pub async fn rewrap(log: cairn_metadata::Client, keys: MasterKeys, seed: u64) -> Option<()> {
    let keys = KeyManager::new(keys, SeededEntropy::new(seed));
    let stored = KeyScan::default().step(&log.read_stale(), usize::MAX).ok()?;
    for stored in stored.into_iter().filter(|stored| stored.master.name != REWRAP_KEY) {
        log.propose(vec![keys.rewrap(stored, REWRAP_KEY).await.ok()?]).await.ok()?;
    }
    Some(())
}
