//! Verifies signed tokens against a provider on loopback whose responses each test controls.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use cairn_core::clock::ManualClock;
use cairn_core::{Clock as _, LogIndex, WallTime};
use cairn_iam::entity::Stored;
use cairn_state_machine::rows::identity::provider::{GrantRules, LdapProvider, OidcProvider};
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId, EntityRow};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::SsoError;
use super::claims::Claims;
use super::jwt::Token;
use super::key_cache::{FETCH_INTERVAL_MIN, KEY_LIFETIME, KeyCache};

const NOW: u64 = 1_800_000_000;
const INVALID: &str = "InvalidIdentityToken";
const UNREACHABLE: &str = "IDPCommunicationError";

pub(super) fn ldap_settings(url: &str) -> LdapProvider {
    LdapProvider {
        url: url.to_owned(),
        start_tls: false,
        allow_plaintext: false,
        ca_pem: None,
        bind_dn: "cn=lookup,dc=test".to_owned(),
        encrypted_bind_password: Vec::new().into(),
        user_base: "dc=test".to_owned(),
        user_filter: "(uid={username})".to_owned(),
        username_attribute: "uid".to_owned(),
        group_base: None,
        group_filter: "(member={dn})".to_owned(),
        grants: GrantRules::default(),
    }
}

fn key_pair(id: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[id; 32]).unwrap()
}

fn public_key(id: u8) -> Value {
    json!({"kty": "OKP", "crv": "Ed25519", "kid": id.to_string(), "x": BASE64.encode(key_pair(id).public_key())})
}

fn encode(header: &Value, payload: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let signed = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(payload.to_string()));
    format!("{signed}.{}", BASE64.encode(sign(signed.as_bytes())))
}

fn sign(id: u8, payload: &Value) -> String {
    let header = json!({"alg": "EdDSA", "kid": id.to_string()});
    encode(&header, payload, |message| key_pair(id).sign(message).as_ref().to_vec())
}

/// Answers every request with `document`, which is both the discovery document and the key set.
struct Server {
    url: String,
    document: Arc<Mutex<Value>>,
    requests: Arc<Mutex<Vec<String>>>,
    task: tokio::task::JoinHandle<()>,
}

impl Server {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let document = json!({"issuer": url, "jwks_uri": format!("{url}/keys"), "keys": [public_key(1)]});
        let (document, requests) = (Arc::new(Mutex::new(document)), Arc::new(Mutex::new(Vec::new())));
        let (served, received) = (Arc::clone(&document), Arc::clone(&requests));
        let task = tokio::spawn(async move {
            loop {
                let (mut stream, mut request) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
                while stream.read_line(&mut request).await.unwrap() > 2 {}
                received.lock().unwrap().push(request);
                let response = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{}", served.lock().unwrap());
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        Self { url, document, requests, task }
    }

    fn set(&self, field: &str, value: Value) {
        self.document.lock().unwrap()[field] = value;
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

struct Fixture {
    server: Server,
    clock: Arc<ManualClock>,
    cache: KeyCache,
    provider: Stored,
    settings: OidcProvider,
}

impl Fixture {
    async fn new() -> Self {
        let (server, clock) = (Server::start().await, ManualClock::at(WallTime(NOW * 1000)));
        let settings =
            OidcProvider { issuer: server.url.clone(), client_ids: vec!["cairn".into()], ..Default::default() };
        let entity = Entity::new(EntityId::DEFAULT_ACCOUNT, "idp", Detail::User);
        let row = EntityRow {
            entity,
            created: WallTime(0),
            changed: LogIndex(1),
            sessions_revoked: None,
            counts: None,
            bytes: 0,
        };
        Self {
            server,
            cache: KeyCache::new(clock.clone()),
            clock,
            provider: Stored { id: EntityId(5000), row },
            settings,
        }
    }

    /// A valid payload with some claims replaced. A null removes the claim.
    fn payload(&self, changes: Value) -> Value {
        let mut payload = json!({"iss": self.server.url, "aud": "cairn", "sub": "alice", "exp": NOW + 3600});
        let claims = payload.as_object_mut().unwrap();
        claims.extend(changes.as_object().unwrap().clone());
        claims.retain(|_, value| !value.is_null());
        payload
    }

    async fn verify(&self, token: &str) -> Result<Claims, SsoError> {
        let bearer_token = Some("bearer-secret".to_owned().into());
        let payload = self.cache.verify(&self.provider, &self.settings, bearer_token, Token::parse(token)?).await?;
        Claims::check(payload, &self.settings, self.clock.wall())
    }

    async fn code(&self, token: &str) -> &'static str {
        self.verify(token).await.map_or_else(|error| error.code(), |_| "ok")
    }

    async fn code_with_key(&self, id: u8) -> &'static str {
        self.code(&sign(id, &self.payload(json!({})))).await
    }

    async fn claims(&self, changes: Value) -> Claims {
        self.verify(&sign(1, &self.payload(changes))).await.unwrap()
    }
}

#[tokio::test]
async fn issuer_audience_subject_and_times_are_checked() {
    let fixture = Fixture::new().await;
    for (changes, expected) in [
        (json!({}), "ok"),
        (json!({"aud": ["other", "cairn"], "nbf": NOW + 30}), "ok"),
        (json!({"exp": NOW}), "ExpiredTokenException"),
        (json!({"exp": null}), INVALID),
        (json!({"exp": "never"}), INVALID),
        (json!({"nbf": NOW + 600}), INVALID),
        (json!({"iss": format!("{}/", fixture.server.url)}), INVALID),
        (json!({"aud": "other", "azp": "cairn"}), INVALID),
        (json!({"aud": null}), INVALID),
        (json!({"sub": null}), INVALID),
        (json!({"sub": "a\nb"}), INVALID),
        (json!({"groups": vec!["g"; 1001]}), INVALID),
        (json!({"nested": vec![json!({}); 600]}), INVALID),
        (json!({"x".repeat(1000): vec!["g"; 500]}), INVALID),
        (json!({"padding": "x".repeat(20_000)}), INVALID),
    ] {
        assert_eq!(fixture.code(&sign(1, &fixture.payload(changes.clone()))).await, expected, "{changes}");
    }
}

#[tokio::test]
async fn forged_tokens_are_rejected() {
    let fixture = Fixture::new().await;
    let payload = fixture.payload(json!({}));
    let with_key = |id| move |message: &[u8]| key_pair(id).sign(message).as_ref().to_vec();
    let hmac_key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, key_pair(1).public_key().as_ref());
    let other_signature = key_pair(1).sign(b"other").as_ref().to_vec();
    for token in [
        encode(&json!({"alg": "none"}), &payload, |_| Vec::new()),
        encode(&json!({"alg": "EdDSA", "kid": "1"}), &payload, |_| Vec::new()),
        encode(&json!({"alg": "EdDSA", "kid": "1"}), &payload, |_| other_signature.clone()),
        encode(&json!({"alg": "HS256", "kid": "1"}), &payload, |it| ring::hmac::sign(&hmac_key, it).as_ref().to_vec()),
        encode(&json!({"alg": "ES256", "kid": "1"}), &payload, with_key(1)),
        encode(&json!({"alg": "EdDSA", "kid": "1", "crit": ["b64"]}), &payload, with_key(1)),
        encode(&json!({"alg": "EdDSA", "jwk": public_key(2)}), &payload, with_key(2)),
        String::new(),
        "a.b.c.d.e".to_owned(),
    ] {
        assert_eq!(fixture.code(&token).await, INVALID, "{token}");
    }
    assert_eq!(fixture.code(&encode(&json!({"alg": "EdDSA"}), &payload, with_key(1))).await, "ok");
}

#[tokio::test]
async fn unknown_key_is_fetched_at_a_bounded_rate() {
    let fixture = Fixture::new().await;
    let codes = tokio::join!(fixture.code_with_key(1), fixture.code_with_key(1), fixture.code_with_key(2));
    assert_eq!(codes, ("ok", "ok", INVALID));
    fixture.server.set("keys", json!([public_key(2)]));
    assert_eq!(fixture.code_with_key(2).await, INVALID);
    assert_eq!(fixture.server.requests().len(), 2);
    fixture.clock.advance(FETCH_INTERVAL_MIN);
    assert_eq!((fixture.code_with_key(2).await, fixture.code_with_key(1).await), ("ok", INVALID));
    assert_eq!(fixture.server.requests().len(), 4);
}

#[tokio::test]
async fn cached_keys_outlast_an_outage_only_for_their_lifetime() {
    let mut fixture = Fixture::new().await;
    assert_eq!(fixture.code_with_key(1).await, "ok");
    fixture.server.task.abort();
    assert!((&mut fixture.server.task).await.is_err());
    fixture.clock.advance(KEY_LIFETIME - Duration::from_secs(1));
    assert_eq!((fixture.code_with_key(2).await, fixture.code_with_key(1).await), (UNREACHABLE, "ok"));
    fixture.clock.advance(Duration::from_secs(1));
    assert_eq!(fixture.code_with_key(1).await, UNREACHABLE);
}

#[tokio::test]
async fn changed_settings_discard_the_cached_keys() {
    let mut fixture = Fixture::new().await;
    assert_eq!(fixture.code_with_key(1).await, "ok");
    fixture.server.set("keys", json!([public_key(2)]));
    fixture.provider.row.changed = LogIndex(2);
    assert_eq!(fixture.code_with_key(1).await, INVALID);
}

#[tokio::test]
async fn discovery_must_name_the_issuer_and_a_protected_key_set() {
    for (field, value) in [("issuer", "https://other.example.org"), ("jwks_uri", "http://192.0.2.1/keys")] {
        let fixture = Fixture::new().await;
        fixture.server.set(field, json!(value));
        assert_eq!((fixture.code_with_key(1).await, fixture.server.requests().len()), (UNREACHABLE, 1));
    }
}

#[tokio::test]
async fn bearer_token_is_sent_only_to_the_issuer() {
    let (fixture, other) = (Fixture::new().await, Server::start().await);
    fixture.server.set("jwks_uri", json!(other.url));
    assert_eq!(fixture.code_with_key(1).await, "ok");
    assert!(fixture.server.requests()[0].contains("Bearer bearer-secret"));
    assert!(!other.requests()[0].contains("bearer-secret"));
}

#[tokio::test]
async fn provider_of_another_account_cannot_reach_loopback() {
    for host in ["127.0.0.1", "localhost"] {
        let mut fixture = Fixture::new().await;
        fixture.provider.row.entity.account = EntityId(100_000_000_000);
        fixture.settings.issuer = fixture.server.url.replace("127.0.0.1", host);
        assert_eq!((fixture.code_with_key(1).await, fixture.server.requests().len()), (UNREACHABLE, 0));
    }
}

#[tokio::test]
async fn slow_providers_of_one_account_take_neither_all_fetches_nor_the_cached_keys_of_another() {
    let fixture = Fixture::new().await;
    assert_eq!(fixture.code_with_key(1).await, "ok");
    fixture.clock.advance(FETCH_INTERVAL_MIN);
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let issuer = format!("http://{}", silent.local_addr().unwrap());
    let settings = OidcProvider { issuer, named_by_administrator: Some(true), ..OidcProvider::default() };
    let mut hostile = fixture.provider.clone();
    hostile.row.entity.account = EntityId(100_000_000_000);
    let providers = Vec::from_iter((0..300).map(|id| Stored { id: EntityId(id), ..hostile.clone() }));
    let mut fetches = Vec::from_iter(providers.iter().map(|it| Box::pin(fixture.cache.discover(it, &settings, None))));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(fetches.iter_mut().all(|fetch| fetch.as_mut().poll(&mut context).is_pending()));

    fixture.server.set("keys", json!([public_key(2)]));
    assert_eq!(fixture.code_with_key(1).await, "ok");
    assert_eq!(fixture.code_with_key(2).await, "ok");
}

#[tokio::test]
async fn claims_cannot_add_values_to_checked_keys() {
    let mut fixture = Fixture::new().await;
    let changes = json!({"SUB": "root", "app_id": "x", "aud": ["x", "cairn"], "email": "a@b", "email_verified": false});
    let claims = fixture.claims(changes).await;
    let user = claims.user(fixture.provider.clone());
    let keys = user.trust_keys.0.iter().chain(&user.claims).filter(|(key, _)| !key.ends_with(":iss"));
    let keys: Vec<_> = keys.map(|(key, value)| format!("{key}={value}")).collect();
    assert_eq!(keys, ["idp:sub=alice", "idp:aud=cairn", "idp:app_id=cairn", "jwt:sub=alice", "jwt:aud=cairn"]);
    fixture.provider.row.entity.name = "aws".to_owned();
    assert!(claims.user(fixture.provider).trust_keys.0.is_empty());
}

#[tokio::test]
async fn session_tags_are_an_object_or_a_list_of_one() {
    let fixture = Fixture::new().await;
    let tags = json!({"principal_tags": {"team": ["a", "b"]}, "transitive_tag_keys": ["team"]});
    let expected = (vec![("team".to_owned(), "a".to_owned()), ("team".into(), "b".into())], vec!["team".to_owned()]);
    for (claim, expected) in [
        (tags.clone(), Some(expected.clone())),
        (json!([tags]), Some(expected)),
        (json!([tags, tags]), None),
        (json!({"principal_tags": {"team": [1]}}), None),
    ] {
        let claims = fixture.claims(json!({"https://aws.amazon.com/tags": claim})).await;
        assert_eq!(claims.session_tags().ok(), expected);
    }
}
