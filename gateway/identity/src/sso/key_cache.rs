//! Fetches and caches the signing keys and the endpoints of OpenID Connect providers.
//!
//! A token that no cached key verifies causes a new fetch, because the provider may have rotated its keys. Anyone can send such a
//! token, so each provider has one fetch at a time and a minimum interval. Tokens that the cached keys verify never wait for a fetch.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::clock::MonotonicTime;
use cairn_core::{Clock, LogIndex};
use cairn_http_client::{HttpClient, HttpError, TrustError};
use cairn_iam::entity::Stored;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::identity::provider::OidcProvider;
use http::{Request, StatusCode, Uri, header};
use serde_json::Value;
use tokio::sync::Semaphore;
use zeroize::Zeroizing;

use super::SsoError;
use super::jwt::{KeySet, KeySetError, Object, Token};
use super::settings::{is_loopback, is_protected, tls_config};

/// How long a key that the provider has withdrawn can still be accepted.
pub(super) const KEY_LIFETIME: Duration = Duration::from_secs(10 * 60);

pub(super) const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(5);

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const RESPONSE_BYTES_MAX: usize = 256 * 1024;
const PROVIDERS_MAX: usize = 256;

/// How many logins may wait for the fetch of one provider.
const WAITERS_MAX: usize = 256;

/// The most concurrent fetches for all accounts other than the default, whose providers the operator has not chosen.
const UNTRUSTED_FETCHES_MAX: usize = 32;

const BAD_SIGNATURE: SsoError = SsoError::InvalidToken("no key of the provider verifies its signature");

#[derive(Debug)]
pub(super) struct KeyCache {
    clock: Arc<dyn Clock>,
    /// With the time of the last use.
    providers: Mutex<BTreeMap<EntityId, (Arc<Entry>, MonotonicTime)>>,
    untrusted_fetches: Arc<Semaphore>,
}

#[derive(Debug)]
struct Entry {
    /// The version of the provider's settings that the keys were fetched with.
    changed: LogIndex,
    /// Whether the provider belongs to the default account.
    is_trusted: bool,
    discovered: Mutex<Option<(Arc<Discovered>, MonotonicTime)>>,
    /// When the last fetch ended, and whether it succeeded. It is locked during a fetch.
    last_fetch: Arc<tokio::sync::Mutex<Option<(MonotonicTime, bool)>>>,
    waiters: Semaphore,
}

/// What a provider publishes about itself.
#[derive(Debug)]
pub(super) struct Discovered {
    keys: KeySet,
    /// Absent for a provider that logs in no people, such as Kubernetes.
    pub authorization_endpoint: Option<Uri>,
    pub token_endpoint: Option<Uri>,
    pub has_groups_scope: bool,
}

impl Entry {
    fn fresh(&self, now: MonotonicTime) -> Option<Arc<Discovered>> {
        let (discovered, fetched) = lock(&self.discovered).clone()?;
        (now.since(fetched) < KEY_LIFETIME).then_some(discovered)
    }

    fn verify(&self, token: &Token<'_>, now: MonotonicTime) -> Option<Object> {
        token.verify(&self.fresh(now)?.keys)
    }
}

impl KeyCache {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, providers: Mutex::default(), untrusted_fetches: Arc::new(Semaphore::new(UNTRUSTED_FETCHES_MAX)) }
    }

    /// Returns the payload of a token that the provider has signed.
    pub async fn verify(
        &self,
        provider: &Stored,
        settings: &OidcProvider,
        bearer_token: Option<Zeroizing<String>>,
        token: Token<'_>,
    ) -> Result<Object, SsoError> {
        if let Some(json) = &settings.key_set {
            return KeySet::parse(json.as_bytes()).ok().and_then(|keys| token.verify(&keys)).ok_or(BAD_SIGNATURE);
        }
        let entry = self.entry(provider);
        if let Some(payload) = entry.verify(&token, self.clock.elapsed()) {
            return Ok(payload);
        }
        let succeeded = self.refresh(&entry, settings, bearer_token).await?;
        entry.verify(&token, self.clock.elapsed()).ok_or(if succeeded {
            BAD_SIGNATURE
        } else {
            SsoError::Communication
        })
    }

    pub async fn discover(
        &self,
        provider: &Stored,
        settings: &OidcProvider,
        bearer_token: Option<Zeroizing<String>>,
    ) -> Result<Arc<Discovered>, SsoError> {
        let entry = self.entry(provider);
        if entry.fresh(self.clock.elapsed()).is_none() {
            self.refresh(&entry, settings, bearer_token).await?;
        }
        entry.fresh(self.clock.elapsed()).ok_or(SsoError::Communication)
    }

    fn entry(&self, provider: &Stored) -> Arc<Entry> {
        let (mut providers, now) = (lock(&self.providers), self.clock.elapsed());
        let entry = providers.remove(&provider.id).filter(|(entry, _)| entry.changed == provider.row.changed);
        let entry = entry.map(|(entry, _)| entry).unwrap_or_else(|| {
            Arc::new(Entry {
                changed: provider.row.changed,
                is_trusted: provider.account == EntityId::DEFAULT_ACCOUNT,
                discovered: Mutex::default(),
                last_fetch: Arc::default(),
                waiters: Semaphore::new(WAITERS_MAX),
            })
        });
        if providers.len() >= PROVIDERS_MAX {
            let evicted = providers.iter().min_by_key(|(_, (entry, used))| (entry.is_trusted, *used));
            let evicted = evicted.map(|(id, _)| *id).expect("the cache is full");
            providers.remove(&evicted);
        }
        providers.insert(provider.id, (Arc::clone(&entry), now));
        entry
    }

    /// Fetches the keys, unless that was done a moment ago. Returns whether the latest fetch succeeded.
    async fn refresh(
        &self,
        entry: &Arc<Entry>,
        settings: &OidcProvider,
        bearer_token: Option<Zeroizing<String>>,
    ) -> Result<bool, SsoError> {
        let (issuer, ca_pem) = (settings.issuer.clone(), settings.ca_pem.clone());
        let fetch = Fetch { issuer, ca_pem, bearer_token, is_trusted: entry.is_trusted };
        let _waiter = entry.waiters.try_acquire().map_err(|_| SsoError::Throttled)?;
        let mut last_fetch = Arc::clone(&entry.last_fetch).lock_owned().await;
        if let Some((ended, succeeded)) = *last_fetch
            && self.clock.elapsed().since(ended) < FETCH_INTERVAL_MIN
        {
            return Ok(succeeded);
        }
        let permit = (!entry.is_trusted).then(|| Arc::clone(&self.untrusted_fetches).try_acquire_owned());
        let permit = permit.transpose().map_err(|_| SsoError::Throttled)?;
        let (entry, clock) = (Arc::clone(entry), Arc::clone(&self.clock));
        // A separate task, so that a client cannot cancel the fetch by disconnecting.
        let task = tokio::spawn(async move {
            let (result, issuer) = (fetch.discover().await, &fetch.issuer);
            let (now, succeeded) = (clock.elapsed(), result.is_ok());
            match result {
                Ok(discovered) => *lock(&entry.discovered) = Some((Arc::new(discovered), now)),
                Err(error) => tracing::warn!(%issuer, %error, "cannot fetch the keys of an OpenID Connect provider"),
            }
            *last_fetch = Some((now, succeeded));
            drop(permit);
            succeeded
        });
        task.await.map_err(|_| SsoError::Communication)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Trust(#[from] TrustError),
    #[error("the issuer and its jwks_uri must be https URLs, unless both are loopback addresses")]
    Url,
    #[error("invalid request: {0}")]
    Request(#[from] http::Error),
    #[error("{0}: {1}")]
    Http(Uri, HttpError),
    #[error("{0} returned {1}")]
    Status(Uri, StatusCode),
    #[error("the discovery document is not JSON, or its issuer differs from the configured one")]
    Discovery,
    #[error("invalid key set: {0}")]
    KeySet(#[from] KeySetError),
}

struct Fetch {
    issuer: String,
    ca_pem: Option<String>,
    bearer_token: Option<Zeroizing<String>>,
    is_trusted: bool,
}

impl Fetch {
    async fn discover(&self) -> Result<Discovered, FetchError> {
        let tls = tls_config(self.ca_pem.as_deref())?;
        let client = if self.is_trusted { HttpClient::with_tls(tls) } else { HttpClient::public_only(tls) };
        let discovery = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let discovery = discovery.parse::<Uri>().ok().filter(is_protected).ok_or(FetchError::Url)?;
        let document = serde_json::from_slice::<Value>(&self.get(&client, &discovery, true).await?).ok();
        let document = document.filter(|document| document["issuer"] == self.issuer).ok_or(FetchError::Discovery)?;
        let url = |name: &str| {
            let url = document[name].as_str()?.parse::<Uri>().ok()?;
            (is_protected(&url) && (!is_loopback(&url) || is_loopback(&discovery))).then_some(url)
        };
        let keys = url("jwks_uri").ok_or(FetchError::Url)?;
        let is_issuer = keys.scheme() == discovery.scheme() && keys.authority() == discovery.authority();
        Ok(Discovered {
            keys: KeySet::parse(&self.get(&client, &keys, is_issuer).await?)?,
            authorization_endpoint: url("authorization_endpoint"),
            token_endpoint: url("token_endpoint"),
            has_groups_scope: document["scopes_supported"].as_array().is_some_and(|all| all.contains(&"groups".into())),
        })
    }

    async fn get(&self, client: &HttpClient, uri: &Uri, is_issuer: bool) -> Result<Bytes, FetchError> {
        let mut request = Request::get(uri).header(header::USER_AGENT, "cairn");
        if let Some(token) = self.bearer_token.as_ref().filter(|_| is_issuer) {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", token.as_str()));
        }
        let request = request.body(Bytes::new())?;
        match client.send(request, REQUEST_TIMEOUT, RESPONSE_BYTES_MAX).await {
            Ok(response) if response.status() == StatusCode::OK => Ok(response.into_body()),
            Ok(response) => Err(FetchError::Status(uri.clone(), response.status())),
            Err(error) => Err(FetchError::Http(uri.clone(), error)),
        }
    }
}
