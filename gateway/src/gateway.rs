//! The gateway as a whole: its parts put together, and served.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::units::{EXTENT_BYTES_MAX, MIB};
use cairn_core::{Clock, ClusterId, Drives, Entropy, NodeId};
use cairn_erasure::{CodingPool, Faults};
use cairn_iam::SecretCipher;
use cairn_metadata::Client;
use cairn_objects::budget::MemoryBudget;
use cairn_objects::{MasterKeys, ObjectStore, StoreConfig};
use cairn_state_machine::rows::lifecycle::Day;
use futures::future::BoxFuture;
use s3s::config::StaticConfigProvider;

use s3s::service::S3ServiceBuilder;
use tokio::net::TcpListener;

use crate::authn::access_keys::{self, AccessKeyCache};
use crate::authn::{Authenticator, s3s_config};
use crate::authz::Authorizer;
use crate::context::Context;
use crate::http::budgets::Budgets;
use crate::http::host::Hosts;
use crate::http::metrics::RequestMetrics;
use crate::http::request_id::RequestIds;
use crate::http::server::{self, Handler, Limits};
use crate::http::shutdown::Shutdown;
use crate::http::tls::Tls;
use crate::request::admin_route::diagnostics::Diagnostics;
use crate::request::admin_route::{AdminApi, AdminRoute};
use crate::request::admission::Admission;
use crate::request::dispatch::Dispatcher;
use crate::request::fast_path::FastPath;
use crate::request::route::Routes;
use crate::request::service::{RequestBody, Service};
use crate::web::WebContext;

/// What can be chosen.
#[derive(Debug, Clone)]
pub struct GatewayConfig {
    /// The region that signatures must name and buckets must ask for; none accepts any.
    pub region: Option<String>,
    /// Domains below which the first label is a bucket, besides `localhost`.
    pub domains: Vec<String>,
    /// Whether signatures of version 2 are accepted, with which older clients sign addresses.
    pub signature_v2: bool,
    /// The size of each memory budget: for writes, for reads, for parsing documents and for buffered responses.
    pub memory_bytes_max: u64,
    /// The longest extent that an object is cut into, at most [`EXTENT_BYTES_MAX`].
    pub extent_bytes_max: u64,
    /// How long a request waits for memory before it is told to come back later.
    pub memory_timeout: Duration,
    /// The most client connections at a time.
    pub connections_max: usize,
    /// How long a connection may stay open without a request in progress.
    pub idle_timeout: Duration,
    /// How far a request or response body may fall behind the minimum transfer rate.
    pub transfer_timeout: Duration,
    /// How long it goes on serving when it is told to stop, where somebody polls whether it is ready: until balancers have noticed.
    pub drain_delay: Duration,
    /// How long running requests may take to finish then.
    pub shutdown_grace: Duration,
    /// The certificate to serve with; none serves in plain text.
    pub tls: Option<Arc<Tls>>,
    /// How long the days of lifecycle rules are.
    pub lifecycle_day: Day,
    /// What data keys are sealed with, where it is not a customer's key. Without any only those encrypt.
    pub master_keys: MasterKeys,
}

impl Default for GatewayConfig {
    fn default() -> Self {
        Self {
            region: None,
            domains: Vec::new(),
            signature_v2: true,
            memory_bytes_max: 256 * MIB,
            extent_bytes_max: EXTENT_BYTES_MAX,
            memory_timeout: Duration::from_secs(20),
            connections_max: 4096,
            idle_timeout: Duration::from_secs(30),
            transfer_timeout: Duration::from_secs(60),
            // Three questions or so of one that asks every second, and no more than whoever stops containers waits for as a rule.
            drain_delay: Duration::from_secs(5),
            shutdown_grace: Duration::from_secs(20),
            tls: None,
            lifecycle_day: Day::default(),
            master_keys: MasterKeys::default(),
        }
    }
}

/// What a gateway needs of its surroundings.
#[derive(Clone)]
pub struct GatewayDeps {
    /// Which cluster it serves.
    pub cluster: ClusterId,
    /// Where it runs.
    pub node: NodeId,
    /// The cluster's secret, with which access keys are sealed.
    pub secret: [u8; 32],
    /// The metadata.
    pub client: Client,
    /// The drives.
    pub drives: Arc<Drives>,
    /// Where coding runs.
    pub pool: CodingPool,
    /// Who wants to know of chunks that reads had to do without.
    pub faults: Arc<dyn Faults>,
    /// What answers the administration's requests.
    pub admin: Arc<dyn AdminApi>,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Randomness.
    pub entropy: Arc<dyn Entropy>,
}

impl core::fmt::Debug for GatewayDeps {
    /// Without the secret.
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let Self { cluster, node, .. } = self;
        f.debug_struct("Surroundings").field("cluster", cluster).field("node", node).finish_non_exhaustive()
    }
}

/// A gateway cannot be made this way: mend the configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// Not a region's name.
    #[error("{0:?} is not a region: lower-case letters, digits and hyphens")]
    Region(String),
}

/// A gateway. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Gateway {
    service: Arc<Service>,
    limits: Limits,
    tls: Option<Arc<Tls>>,
}

impl Gateway {
    /// Puts a gateway together. Must be called on a runtime: the packer starts here.
    pub fn new(config: GatewayConfig, surroundings: GatewayDeps) -> Result<Self, ConfigError> {
        let GatewayDeps { cluster, node, secret, client, drives, pool, faults, admin, clock, entropy } = surroundings;
        let invalid_region = || ConfigError::Region(config.region.clone().unwrap_or_default());
        let s3_config = s3s_config::build(config.region.as_deref()).ok_or_else(invalid_region)?;
        let budget = || MemoryBudget::new(config.memory_bytes_max, config.memory_timeout);
        let owner = cairn_iam::cluster_owner(cluster);
        let budgets = Arc::new(Budgets { read: budget(), write: budget(), parse: budget(), reply: budget() });
        let hosts = Hosts::new(&config.domains);
        let store = StoreConfig {
            read_budget: budgets.read.clone(),
            write_budget: budgets.write.clone(),
            extent_bytes_max: config.extent_bytes_max,
            master_keys: config.master_keys,
        };
        let objects =
            ObjectStore::start(store, client.clone(), drives, pool, faults, Arc::clone(&clock), Arc::clone(&entropy));
        let context = Context {
            objects,
            client: client.clone(),
            clock: Arc::clone(&clock),
            cluster,
            owner: owner.clone(),
            region: config.region.clone(),
            lifecycle_day: config.lifecycle_day,
        };
        let keys = Arc::new(AccessKeyCache::new(client.clone(), SecretCipher::new(&secret), Arc::clone(&clock)));
        let (front, s3_config) = (Dispatcher(Arc::new(context)), Arc::new(s3_config));
        let authenticator = Arc::new(Authenticator {
            keys: Arc::clone(&keys),
            cluster,
            owner,
            region: config.region,
            allow_sigv2: config.signature_v2,
            hosts: hosts.clone(),
            clock: Arc::clone(&clock),
        });
        let authorizer = Authorizer { cluster, client: client.clone(), clock: Arc::clone(&clock) };
        let admission = Admission { authenticator: Arc::clone(&authenticator), authorizer };
        let builder = || {
            let mut builder = S3ServiceBuilder::new(front.clone());
            builder.set_config(Arc::new(StaticConfigProvider::new(Arc::clone(&s3_config))));
            builder.set_host(hosts.clone());
            builder.set_auth(access_keys::SecretProvider(Arc::clone(&keys)));
            builder.set_access(admission.clone());
            builder
        };
        let verified = builder().build();
        let mut signed = builder();
        let diagnostics = Diagnostics { api: Arc::clone(&admin), sealer: SecretCipher::new(&secret) };
        let admin = AdminRoute::new(admin, Arc::clone(&keys), hosts.clone());
        signed.set_route(Routes { admin, verified: verified.clone() });
        let s3 = signed.build();
        let service = Service {
            web: WebContext { client: client.clone(), hosts: hosts.clone(), s3: s3.clone() },
            s3,
            verified,
            diagnostics,
            fast_path: FastPath { admission, context: front.0 },
            authenticator,
            ids: RequestIds::new(node, &*entropy),
            client,
            leaving: Shutdown::new(config.drain_delay, Arc::clone(&clock)),
            clock,
            hosts,
            traffic: RequestMetrics::default(),
            budgets,
        };
        let service = Arc::new(service);
        let GatewayConfig { connections_max, idle_timeout, transfer_timeout, shutdown_grace, .. } = config;
        let limits = Limits { connections_max, idle_timeout, transfer_timeout, shutdown_grace };
        Ok(Self { service, limits, tls: config.tls })
    }

    /// Answers one request without a connection: for simulations.
    pub async fn handle<B: RequestBody>(&self, request: http::Request<B>) -> s3s::HttpResponse {
        self.service.respond_to(request, Arc::default()).await
    }

    /// What passed through it, counted.
    pub fn metrics(&self) -> &RequestMetrics {
        &self.service.traffic
    }

    /// Whether requests can be answered, and if not, why.
    pub async fn ready(&self) -> Result<(), String> {
        self.service.ready().await
    }

    /// The same for whoever may send requests by the answer.
    pub async fn probe_ready(&self) -> Result<(), String> {
        self.service.probe_ready().await
    }

    /// From now on it says that it is not ready, and ends connections with their answers. It goes on answering.
    pub fn begin_shutdown(&self) {
        self.service.leaving.begin();
    }

    /// Balancers get no more time to notice that it leaves.
    pub fn skip_drain_delay(&self) {
        self.service.leaving.skip_delay();
    }

    /// The certificate that it serves with.
    pub fn tls(&self) -> Option<&Tls> {
        self.tls.as_deref()
    }

    /// Serves connections until `shutdown` is done and balancers have noticed; running requests may finish within the configured
    /// time. Says how many connections had to be cut.
    pub fn serve(
        &self,
        listener: TcpListener,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, usize> {
        let service = Arc::clone(&self.service);
        let left = async move {
            shutdown.await;
            service.leaving.drained().await;
        };
        let guarded = (Arc::clone(&self.service) as Arc<dyn Handler>, self.tls.clone());
        server::serve(listener, guarded, Box::pin(left), self.limits)
    }
}
