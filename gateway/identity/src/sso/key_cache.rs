//! Fetches and caches the signing keys and the endpoints of OpenID Connect providers.
//!
//! A token that no cached key verifies causes a new fetch, because the provider may have rotated its keys. Anyone can send such a
//! token, so each provider has one fetch at a time and a minimum interval. Tokens that the cached keys verify never wait for a fetch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::clock::MonotonicTime;
use cairn_core::lock::Mutex;
use cairn_core::share::{FairSemaphore, Holdings, Share, ShareAccount};
use cairn_core::{Clock, LogIndex};
use cairn_http_client::{HttpClient, HttpError, Reach, TrustError};
use cairn_iam::entity::Stored;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::identity::provider::OidcProvider;
use http::{Request, Response, StatusCode, Uri, header};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};
use zeroize::Zeroizing;

use super::SsoError;
use super::jwt::{KeySet, KeySetError, Object, Token};
use super::settings::{is_loopback, is_protected, tls_config};

/// How long fetched keys are cached, and so how long a key that the provider has withdrawn can still be accepted.
pub(super) const KEY_LIFETIME: Duration = Duration::from_secs(10 * 60);

pub(super) const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(5);

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const RESPONSE_BYTES_MAX: usize = 256 * 1024;
const PROVIDERS_MAX: usize = 256;

const FETCHES_MAX: usize = 32;

/// How long a login waits for its turn to fetch signing keys. It exceeds the timeouts of the two HTTP requests of one fetch.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(12);

const DEFAULT_ACCOUNT: ShareAccount = ShareAccount::Id(EntityId::DEFAULT_ACCOUNT.0);

const BAD_SIGNATURE: SsoError = SsoError::InvalidToken("no key of the provider verifies its signature");

#[derive(Debug)]
pub(super) struct KeyCache {
    clock: Arc<dyn Clock>,
    /// The entry of each provider, and the time of its last use.
    providers: Mutex<BTreeMap<EntityId, (Arc<Entry>, MonotonicTime)>>,
    fetches: FairSemaphore,
}

#[derive(Debug)]
struct Entry {
    /// The version of the provider's settings that the keys were fetched with.
    changed: LogIndex,
    share: Share,
    discovered: Mutex<Option<(Arc<Discovered>, MonotonicTime)>>,
    /// When the last fetch ended, and whether it succeeded. It is locked during a fetch.
    last_fetch: Arc<tokio::sync::Mutex<Option<(MonotonicTime, bool)>>>,
}

/// What a provider publishes about itself.
#[derive(Debug)]
pub(super) struct Discovered {
    keys: KeySet,
    /// `None` for a provider without interactive logins, such as Kubernetes.
    pub authorization_endpoint: Option<Uri>,
    pub token_endpoint: Option<Uri>,
    pub has_groups_scope: bool,
    /// Which network addresses a request to these endpoints may connect to.
    pub reach: Reach,
}

impl Entry {
    fn fresh(&self, now: MonotonicTime) -> Option<Arc<Discovered>> {
        let (discovered, fetched) = self.discovered.lock().clone()?;
        (now.since(fetched) < KEY_LIFETIME).then_some(discovered)
    }

    fn verify(&self, token: &Token<'_>, now: MonotonicTime) -> Option<Object> {
        token.verify(&self.fresh(now)?.keys)
    }
}

impl KeyCache {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, providers: Mutex::default(), fetches: FairSemaphore::new(FETCHES_MAX).with_reserve() }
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
        let (mut providers, now) = (self.providers.lock(), self.clock.elapsed());
        let entry = providers.remove(&provider.id).filter(|(entry, _)| entry.changed == provider.row.changed);
        let entry = entry.map(|(entry, _)| entry).unwrap_or_else(|| {
            Arc::new(Entry {
                changed: provider.row.changed,
                share: Share::new(provider.account.0, provider.id.0),
                discovered: Mutex::default(),
                last_fetch: Arc::default(),
            })
        });
        if providers.len() >= PROVIDERS_MAX {
            let mut held = Holdings::default();
            providers.values().for_each(|(entry, _)| held.add(entry.share, 1));
            let evicted =
                providers.iter().max_by_key(|(_, (entry, used))| (held.of_account(entry.share), now.since(*used)));
            let evicted = evicted.map(|(id, _)| *id).expect("the cache is full");
            providers.remove(&evicted);
        }
        providers.insert(provider.id, (Arc::clone(&entry), now));
        entry
    }

    /// Fetches the keys, unless a fetch ended within [`FETCH_INTERVAL_MIN`]. Returns whether the latest fetch succeeded.
    async fn refresh(
        &self,
        entry: &Arc<Entry>,
        settings: &OidcProvider,
        bearer_token: Option<Zeroizing<String>>,
    ) -> Result<bool, SsoError> {
        let fetch = Fetch::new(entry.share.account, settings, bearer_token);
        let deadline = Instant::now() + QUEUE_TIMEOUT;
        let last_fetch = timeout_at(deadline, Arc::clone(&entry.last_fetch).lock_owned()).await;
        let mut last_fetch = last_fetch.map_err(|_| SsoError::Throttled)?;
        if let Some((ended, succeeded)) = *last_fetch
            && self.clock.elapsed().since(ended) < FETCH_INTERVAL_MIN
        {
            return Ok(succeeded);
        }
        let permit =
            timeout_at(deadline, self.fetches.acquire(entry.share, 1)).await.map_err(|_| SsoError::Throttled)?;
        let (entry, clock) = (Arc::clone(entry), Arc::clone(&self.clock));
        // A separate task, so that a client cannot cancel the fetch by disconnecting.
        let task = tokio::spawn(async move {
            let (result, issuer) = (fetch.discover().await, &fetch.issuer);
            let (now, succeeded) = (clock.elapsed(), result.is_ok());
            match result {
                Ok(discovered) => *entry.discovered.lock() = Some((Arc::new(discovered), now)),
                Err(error) => tracing::warn!(%issuer, %error, "cannot fetch the keys of an OpenID Connect provider"),
            }
            *last_fetch = Some((now, succeeded));
            drop(permit);
            succeeded
        });
        task.await.map_err(|_| SsoError::Communication)
    }
}

/// Fetches the keys of a provider of the default account, without caching them.
pub(super) async fn test(settings: &OidcProvider, bearer_token: Option<Zeroizing<String>>) -> Result<(), FetchError> {
    Fetch::new(DEFAULT_ACCOUNT, settings, bearer_token).discover().await.map(drop)
}

#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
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
    reach: Reach,
    /// Whether the addresses allowed for the URLs in the discovery document depend on where that document came from. It is false
    /// for a provider saved before state machine version 11, whose URLs are all limited by `reach`.
    checks_referrals: bool,
}

impl Fetch {
    fn new(account: ShareAccount, settings: &OidcProvider, bearer_token: Option<Zeroizing<String>>) -> Self {
        let is_named = settings.named_by_administrator.unwrap_or(account == DEFAULT_ACCOUNT);
        Self {
            issuer: settings.issuer.clone(),
            ca_pem: settings.ca_pem.clone(),
            bearer_token,
            reach: if is_named { Reach::Any } else { Reach::Public },
            checks_referrals: settings.named_by_administrator.is_some(),
        }
    }

    async fn discover(&self) -> Result<Discovered, FetchError> {
        let tls = tls_config(self.ca_pem.as_deref())?;
        let discovery = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let discovery = discovery.parse::<Uri>().ok().filter(is_protected).ok_or(FetchError::Url)?;
        let response = self.get(&HttpClient::with_tls(tls.clone(), self.reach), &discovery, true).await?;
        let reach = if self.checks_referrals { Reach::referred_by(&response) } else { self.reach };
        let document = serde_json::from_slice::<Value>(response.body()).ok();
        let document = document.filter(|document| document["issuer"] == self.issuer).ok_or(FetchError::Discovery)?;
        let url = |name: &str| {
            let url = document[name].as_str()?.parse::<Uri>().ok()?;
            (is_protected(&url) && (!is_loopback(&url) || is_loopback(&discovery))).then_some(url)
        };
        let keys = url("jwks_uri").ok_or(FetchError::Url)?;
        let is_issuer = keys.scheme() == discovery.scheme() && keys.authority() == discovery.authority();
        Ok(Discovered {
            keys: KeySet::parse(self.get(&HttpClient::with_tls(tls, reach), &keys, is_issuer).await?.body())?,
            reach,
            authorization_endpoint: url("authorization_endpoint"),
            token_endpoint: url("token_endpoint"),
            has_groups_scope: document["scopes_supported"].as_array().is_some_and(|all| all.contains(&"groups".into())),
        })
    }

    async fn get(&self, client: &HttpClient, uri: &Uri, is_issuer: bool) -> Result<Response<Bytes>, FetchError> {
        let mut request = Request::get(uri).header(header::USER_AGENT, "cairn");
        if let Some(token) = self.bearer_token.as_ref().filter(|_| is_issuer) {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", token.as_str()).into_bytes());
        }
        let request = request.body(Bytes::new())?;
        match client.send(request, REQUEST_TIMEOUT, RESPONSE_BYTES_MAX).await {
            Ok(response) if response.status() == StatusCode::OK => Ok(response),
            Ok(response) => Err(FetchError::Status(uri.clone(), response.status())),
            Err(error) => Err(FetchError::Http(uri.clone(), error)),
        }
    }
}
