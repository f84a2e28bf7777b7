//! A standalone server as one site of a pair, the link that leads to it, and the comparison of two sites.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::api::standby::StandbyStatus;
use cairn_core::entropy::SeededEntropy;
use cairn_core::lock::Mutex;
use cairn_core::{Clock, Entropy, WallTime};
use cairn_gateway::{Gateway, GatewayConfig};
use cairn_harness::object_mix::MixRequest;
use cairn_http_client::HttpError;
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::config::credentials::Credentials;
use cairn_node::drives::dev_layout;
use cairn_node::start::NodeRuntime;
use cairn_node::start::root_key::RootKeySources;
use cairn_objects::MasterKeys;
use cairn_repair::RepairConfig;
use cairn_s3_client::S3Transport;
use cairn_state_machine::Row;
use cairn_state_machine::rows::standby::PeerRow;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::client::Client;
use crate::cluster::clock::MachineClock;
use crate::cluster::key_service::KeyServiceLink;
use crate::cluster::latency::Latency;
use crate::cluster::power::{Power, PoweredFiles};

pub const CUSTOMER_KEY: [(&str, &str); 3] = [
    ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
    ("x-amz-server-side-encryption-customer-key", "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="),
    ("x-amz-server-side-encryption-customer-key-md5", "cLyPS3KoaSFGi/joRB3OUQ=="),
];

/// Is called with a request and its response, and returns what the sender receives instead. `None` drops the response.
pub type Tamper = Box<dyn FnMut(&Bytes, Bytes) -> Option<Bytes> + Send>;

#[derive(Default)]
pub struct LinkState {
    gateway: Option<(Gateway, Power)>,
    pub is_cut: bool,
    pub delay: Duration,
    /// With `Some(n)`, every nth request loses its response, and is delivered again later.
    pub faulty: Option<u64>,
    /// How many of the next requests are dropped without an error, as by a firewall that has restarted.
    pub silent: u64,
    /// Whether a large response takes 15 seconds.
    pub is_slow: bool,
    pub tamper: Option<Tamper>,
    requests: u64,
    pub response_bytes: usize,
}

#[derive(Default)]
pub struct Link(pub Mutex<LinkState>);

cairn_core::opaque_debug!(Link);

impl Link {
    pub fn disconnect(&self) {
        self.0.lock().gateway = None;
    }
}

async fn deliver(
    (gateway, power): (Gateway, Power),
    request: http::Request<Bytes>,
    delay: Duration,
) -> Option<http::Response<Bytes>> {
    sleep(delay).await;
    let (head, body) =
        timeout(Duration::from_secs(20), gateway.handle(request.map(Full::new))).await.ok()?.into_parts();
    let response = http::Response::from_parts(head, body.collect().await.ok()?.to_bytes());
    (!power.is_off()).then_some(response)
}

impl S3Transport for Link {
    fn send(&self, request: http::Request<Bytes>) -> BoxFuture<'_, Result<http::Response<Bytes>, HttpError>> {
        let mut state = self.0.lock();
        state.requests += 1;
        if state.silent > 0 {
            state.silent -= 1;
            return Box::pin(std::future::pending());
        }
        let is_slow = state.is_slow;
        let (gateway, delay) = (state.gateway.clone().filter(|_| !state.is_cut), state.delay);
        let is_faulty = state.faulty.is_some_and(|every| state.requests.is_multiple_of(every));
        let exchange = async move {
            let (head, mut body) = deliver(gateway.clone()?, request.clone(), delay).await?.into_parts();
            if is_faulty {
                tokio::spawn(deliver(gateway?, request, 20 * delay));
                return None;
            }
            sleep(if is_slow && body.len() > 100_000 { Duration::from_secs(15) } else { delay }).await;
            let mut state = self.0.lock();
            state.response_bytes += body.len();
            if let Some(tamper) = &mut state.tamper {
                body = tamper(request.body(), body)?;
            }
            Some(http::Response::from_parts(head, body))
        };
        Box::pin(async { exchange.await.ok_or_else(|| HttpError::Transport("connection reset".into())) })
    }
}

pub struct Site {
    pub files: FaultyFs,
    pub cluster: ClusterFile,
    pub clock: Arc<MachineClock>,
    pub entropy: Arc<dyn Entropy>,
    pub master_keys: MasterKeys,
    pub incoming: Arc<Link>,
    outgoing: Arc<dyn S3Transport>,
    drives: u16,
    /// The root key in the site's settings: its first one, and after a pairing the site key.
    pub key: Credentials,
    running: Option<(NodeRuntime, Power)>,
}

impl Site {
    pub fn new(seed: u64, drives: u16, incoming: Arc<Link>, outgoing: Arc<dyn S3Transport>) -> Self {
        let entropy = SeededEntropy::new(!seed ^ u64::from(drives) << 40);
        // The sites' clocks differ by hours.
        let clock = MachineClock::new((entropy.next_u64() % 20_000_000) as i64, 100);
        let master_keys = KeyServiceLink::default().master_keys(true, None, clock.clone());
        let (files, cluster, key) = (
            FaultyFs::new(seed, FaultPlan::default()),
            ClusterFile::generate(&*entropy),
            Credentials::generate(&*entropy),
        );
        Self { files, cluster, clock, entropy, master_keys, incoming, outgoing, drives, key, running: None }
    }

    pub async fn start(&mut self) {
        let (dir, power) = (Path::new("/data"), Power::default());
        let files = PoweredFiles {
            files: self.files.clone(),
            disks: Default::default(),
            latency: Latency::new(0),
            power: power.clone(),
        };
        let mut env = crate::world::World::new(0).environment(self.clock.clone());
        (env.files, env.entropy, env.s3_transport) =
            (Arc::new(files), self.entropy.clone(), Some(self.outgoing.clone()));
        let plan = dev_layout::plan(&self.files, dir, Some(self.drives)).unwrap();
        let key = RootKeySources { from_env: Some(self.key.clone()), ..RootKeySources::default() };
        // Use the smallest extents, so that even small objects need a manifest.
        let gateway =
            GatewayConfig { master_keys: self.master_keys.clone(), extent_bytes_max: 0, ..GatewayConfig::default() };
        let started = NodeRuntime::start_dev(env, dir, &plan, &self.cluster, key, RepairConfig::default(), gateway);
        let runtime = Box::pin(started).await.unwrap();
        self.incoming.0.lock().gateway = Some((runtime.gateway().clone(), power.clone()));
        self.running = Some((runtime, power));
    }

    pub async fn cut_power(&mut self) {
        let (runtime, power) = self.running.take().unwrap();
        power.cut();
        self.incoming.disconnect();
        self.files.crash();
        // The power is already cut, so stopping the runtime only ends its tasks and writes nothing.
        drop(timeout(Duration::from_secs(60), Box::pin(runtime.stop())).await);
    }

    pub fn rot_chunks(&self) {
        for drive in 1..=self.drives {
            assert!(self.files.rot(Path::new(&format!("/data/drive-{drive}/chunks")), 1.0) > 0);
        }
    }

    pub fn log(&self) -> &cairn_metadata::Client {
        self.running.as_ref().unwrap().0.client()
    }

    pub fn cipher(&self) -> cairn_iam::SecretCipher {
        cairn_iam::SecretCipher::new(self.cluster.secret.expose())
    }

    /// Reads the site key, as commands on the server read it from `site-key.json`.
    pub fn site_key(&self) -> Credentials {
        Credentials::site_key(&self.log().read_stale(), &self.cipher()).unwrap().unwrap()
    }

    /// The key of the messages between the sites, or the secret of a token that has not been used.
    pub fn pair_secret(&self) -> [u8; 32] {
        let storage_key = blake3::derive_key("cairn 2027 keys of paired sites v1", self.cluster.secret.expose());
        let peer = PeerRow::require(&self.log().read_stale(), &()).unwrap();
        cairn_iam::secrets::decrypt(&storage_key, &[], &peer.encrypted_key).unwrap()[..].try_into().unwrap()
    }

    /// The headers of a compliance lock that ends after this many seconds, by this site's clock.
    pub fn lock_for(&self, seconds: u64) -> [(&'static str, String); 2] {
        let until = cairn_admin_api::format::timestamp(WallTime((self.clock.wall().0 / 1000 + seconds) * 1000));
        [("x-amz-object-lock-mode", "COMPLIANCE".into()), ("x-amz-object-lock-retain-until-date", until)]
    }

    /// Restarts the site with another root key in its settings.
    pub async fn restart_with(&mut self, key: Credentials) {
        self.cut_power().await;
        self.key = key;
        self.start().await;
    }

    /// A client with the site's own key.
    pub fn own(&self) -> Client {
        Client { gateway: self.running.as_ref().unwrap().0.gateway().clone(), credentials: self.key.clone() }
    }

    pub async fn status(&self) -> StandbyStatus {
        status(&self.own()).await
    }

    pub fn audit(&self) {
        assert_eq!(cairn_invariants::check(&self.log().read_stale()).unwrap(), []);
    }
}

/// Calls the admin API, with GET if `request` is null and POST otherwise. On failure, the error has the response.
pub async fn admin(client: &Client, path: &str, request: Value) -> Result<Value, String> {
    let (method, body) = if request.is_null() { ("GET", Bytes::new()) } else { ("POST", request.to_string().into()) };
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    match Box::pin(client.send(method, &format!("/.cairn/v1/{path}"), query, body)).await {
        (200..300, body) => Ok(serde_json::from_slice(&body).unwrap_or_default()),
        (code, body) => Err(format!("{code} {}", String::from_utf8_lossy(&body))),
    }
}

/// `line` is like `GET /bucket/key?tagging=`.
pub async fn s3(
    client: &Client,
    line: &str,
    headers: &[(&str, &str)],
    body: impl Into<Bytes>,
) -> (u16, http::HeaderMap, Bytes) {
    let (method, target) = line.split_once(' ').unwrap();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    Box::pin(client.request(MixRequest { method, path, query, headers, body: body.into(), key: None })).await
}

pub async fn get(client: &Client, target: &str) -> Result<String, u16> {
    let (code, _, body) = s3(client, &format!("GET {target}"), &[], "").await;
    if code == 200 { Ok(String::from_utf8_lossy(&body).into()) } else { Err(code) }
}

pub fn elements<'t>(text: &'t str, name: &str) -> Vec<&'t str> {
    text.split(&format!("<{name}>")).skip(1).map(|rest| rest.split(&format!("</{name}>")).next().unwrap()).collect()
}

/// Each version and delete marker, as `KEY?versionId=ID DATE ETAG`, and whether it is the newest of its key.
pub async fn versions(client: &Client, bucket: &str) -> Result<Vec<(String, bool)>, u16> {
    let text = get(client, &format!("/{bucket}?versions=")).await?.replace("DeleteMarker>", "Version>");
    let describe = |entry| {
        let [key, id, date, etag, latest] =
            ["Key", "VersionId", "LastModified", "ETag", "IsLatest"].map(|name| elements(entry, name).concat());
        (format!("{}?versionId={id} {date} {etag}", key.replace('@', "%40")), latest == "true")
    };
    Ok(elements(&text, "Version").into_iter().map(describe).collect())
}

pub async fn invite(primary: &Client) -> Value {
    admin(primary, "standby/allow", json!({ "url": "http://b.invalid", "own_url": "http://a.invalid" })).await.unwrap()
}

pub async fn status(client: &Client) -> StandbyStatus {
    serde_json::from_value(admin(client, "standby", Value::Null).await.unwrap()).unwrap()
}

/// Waits until a site claims that the standby has everything that the primary has now.
pub async fn wait_for_sync(client: &Client) {
    let started = Instant::now();
    loop {
        let status = status(client).await;
        if !status.first_copy && status.lag_seconds + 2 < started.elapsed().as_secs() {
            return;
        }
        assert!(started.elapsed().as_secs() < 300, "the standby does not catch up: {status:?}");
        sleep(Duration::from_millis(500)).await;
    }
}

/// Everything that a client can read, except the storage classes, which each site chooses.
pub async fn contents(client: &Client) -> Vec<String> {
    let mut lines = vec![admin(client, "identities?kind=user", Value::Null).await.unwrap().to_string()];
    for bucket in elements(&get(client, "/").await.unwrap(), "Name") {
        for setting in [
            "versioning",
            "object-lock",
            "tagging",
            "policy",
            "acl",
            "lifecycle",
            "encryption",
            "notification",
            "cors",
            "logging",
        ] {
            lines.push(format!("{bucket} {setting} {:?}", get(client, &format!("/{bucket}?{setting}=")).await));
        }
        for (version, is_latest) in versions(client, bucket).await.unwrap() {
            let target = format!("/{bucket}/{}", version.split(' ').next().unwrap());
            let key: &[_] = if version.starts_with("customer") { &CUSTOMER_KEY } else { &[] };
            let (code, headers, body) = s3(client, &format!("GET {target}"), key, "").await;
            assert!(matches!(code, 200 | 405), "{target}: {code} {body:?}");
            let is_shared = |name: &str| {
                ["etag", "content-type", "x-amz-meta", "x-amz-object-lock", "x-amz-server"]
                    .iter()
                    .any(|it| name.starts_with(it))
            };
            let headers = BTreeMap::from_iter(
                headers.iter().map(|(name, value)| (name.as_str(), value)).filter(|(name, _)| is_shared(name)),
            );
            lines.push(format!(
                "{bucket} {version} {is_latest} {headers:?} {:?}",
                (code == 200).then(|| blake3::hash(&body))
            ));
            for part in ["?acl=&", "?tagging=&"] {
                lines.push(format!("{target} {:?}", get(client, &target.replace('?', part)).await));
            }
        }
    }
    lines
}

pub async fn assert_equal(one: &Client, other: &Client) {
    assert_same_contents(&contents(one).await, &contents(other).await);
}

pub fn assert_same_contents(one: &[String], other: &[String]) {
    one.iter().zip(other).for_each(|(one, other)| assert_eq!(one, other));
    assert_eq!(one.len(), other.len());
}
