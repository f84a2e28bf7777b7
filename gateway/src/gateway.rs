//! Assembles the gateway from its layers and serves it.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::FaultReporter;
use cairn_core::share::FairSemaphore;
use cairn_core::units::{EXTENT_BYTES_MAX, MIB};
use cairn_core::{Clock, ClusterId, Drives, Entropy, NodeId};
use cairn_erasure::CodingPool;
use cairn_iam::SecretCipher;
use cairn_identity::Directory;
use cairn_identity::login::Logins;
use cairn_identity::query::QueryApi;
use cairn_identity::sso::Sso;
use cairn_metadata::Client;
use cairn_objects::budget::{BUDGET_BYTES_MIN, MemoryBudget};
use cairn_objects::remote::MigrationSource;
use cairn_objects::{MasterKeys, ObjectStore, StoreConfig};
use cairn_state_machine::rows::lifecycle::Day;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use ipnet::IpNet;
use prometheus_client::registry::Registry;
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::service::{S3Service, S3ServiceBuilder};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::authn::access_keys::{self, AccessKeyCache};
use crate::authn::key_use::KeyUse;
use crate::authn::{Authenticator, s3s_config};
use crate::authz::Authorizer;
use crate::authz::read_through::Sources;
use crate::context::Context;
use crate::frontend::{self, Frontend, FrontendHandler};
use crate::http::budgets::Budgets;
use crate::http::host::Hosts;
use crate::http::metrics::RequestMetrics;
use crate::http::rate_limit::ClientRateLimiter;
use crate::http::request_id::RequestIds;
use crate::http::server::{self, Handler, Limits};
use crate::http::shutdown::Shutdown;
use crate::http::tls::Tls;
use crate::protocol::alias::BucketOrAlias;
use crate::recording::bucket_logs::{BucketLogs, Delivery};
use crate::recording::record::RequestObserver;
use crate::recording::recorder::Recorder;
use crate::recording::running::RunningRequests;
use crate::recording::sampler::TraceSampler;
use crate::request::admin_route::diagnostics::Diagnostics;
use crate::request::admin_route::{AdminApi, AdminRoute};
use crate::request::admission::Admission;
use crate::request::catalog_route::CatalogRoute;
use crate::request::dispatch::Dispatcher;
use crate::request::fast_path::FastPath;
use crate::request::query_route::QueryRoute;
use crate::request::rate_limits::RateLimits;
use crate::request::route::Routes;
use crate::request::service::{RequestBody, Service};
use crate::request::subresource::Subresources;
use crate::s3::bucket::changes::ChangeFeed;
use crate::web::console::ConsoleAddress;
use crate::web::{WebContext, cors};

#[derive(Debug, Clone)]
pub struct GatewayConfig {
    /// The region that buckets report, and that CreateBucket must name. `None` reports `us-east-1`, and accepts any region.
    pub region: Option<String>,
    /// Whether a signature may name a region other than `region`.
    pub accepts_other_regions: bool,
    /// The origins that may send any request to a bucket without CORS rules. Each can contain one `*`.
    pub cors_origins: Vec<String>,
    /// Base domains for virtual-hosted requests, in addition to `localhost`.
    pub domains: Vec<String>,
    /// The other host names of the S3 endpoint and of the console. No website is served at them.
    pub own_names: Vec<String>,
    /// Whether the root key is publicly known. The admin APIs then accept only known host names.
    pub has_public_key: bool,
    /// Whether SigV2 is accepted. Older clients use it for presigned URLs.
    pub signature_v2: bool,
    /// The peers whose `X-Forwarded-For` and `X-Forwarded-Proto` headers describe the client.
    pub trusted_proxies: Vec<IpNet>,
    /// The size of each memory budget: for writes, for reads, for parsing documents and for buffered responses. The write budget
    /// is split between large bodies and all other bodies. No budget is below [`BUDGET_BYTES_MIN`].
    pub memory_bytes_max: u64,
    /// Added to the budget for large bodies.
    pub extra_upload_bytes: u64,
    /// A further limit on the budgets for parsing, for buffered responses, for tables and for the state of requests.
    pub document_bytes_max: u64,
    /// The size at which objects are split into extents, at most [`EXTENT_BYTES_MAX`].
    pub extent_bytes_max: u64,
    /// How long a request waits for memory before it fails with SlowDown.
    pub memory_timeout: Duration,
    /// The most client connections at a time. A quarter as many requests may wait on the change feeds of buckets.
    pub connections_max: usize,
    /// How many connections get large receive buffers.
    pub large_connections_max: usize,
    /// How long a connection may stay open without a request in progress.
    pub idle_timeout: Duration,
    /// How far a request or response body may fall behind the minimum transfer rate.
    pub transfer_timeout: Duration,
    /// How long to keep serving after shutdown begins, so that load balancers notice. Applies only if readiness is
    /// being polled.
    pub drain_delay: Duration,
    /// How long running requests may take to finish after `drain_delay`.
    pub shutdown_grace: Duration,
    /// `None` serves plain HTTP.
    pub tls: Option<Arc<Tls>>,
    /// Where a browser that opens `/` is sent.
    pub console: Option<ConsoleAddress>,
    /// The public URL of this endpoint, without a path, if the host of a request does not give it.
    pub s3_url: Option<String>,
    /// Each observer receives the record of every request.
    pub observers: Vec<Arc<dyn RequestObserver>>,
    /// `None` traces no request.
    pub sampler: Option<Arc<dyn TraceSampler>>,
    /// How long the server access log of a bucket is collected before it is delivered.
    pub bucket_logging_interval: Duration,
    /// The length of a day in lifecycle rules.
    pub lifecycle_day: Day,
    /// The keys that encrypt data keys. Without one, only SSE-C is available.
    pub master_keys: MasterKeys,
}

impl GatewayConfig {
    pub fn hosts(&self) -> Hosts {
        Hosts::new(&self.domains).with_own_names(&self.own_names)
    }
}

impl Default for GatewayConfig {
    fn default() -> Self {
        Self {
            region: None,
            accepts_other_regions: false,
            cors_origins: Vec::new(),
            domains: Vec::new(),
            own_names: Vec::new(),
            has_public_key: false,
            signature_v2: true,
            trusted_proxies: Vec::new(),
            memory_bytes_max: 256 * MIB,
            extra_upload_bytes: 0,
            document_bytes_max: 256 * MIB,
            extent_bytes_max: EXTENT_BYTES_MAX,
            memory_timeout: Duration::from_secs(20),
            connections_max: 4096,
            large_connections_max: 256,
            idle_timeout: Duration::from_secs(30),
            transfer_timeout: Duration::from_secs(60),
            // The delay covers several readiness probes at one per second. With the grace period, it stays below the 30 s after
            // which Kubernetes kills a container by default.
            drain_delay: Duration::from_secs(5),
            shutdown_grace: Duration::from_secs(20),
            tls: None,
            console: None,
            s3_url: None,
            observers: Vec::new(),
            sampler: None,
            bucket_logging_interval: Duration::from_secs(60),
            lifecycle_day: Day::default(),
            master_keys: MasterKeys::default(),
        }
    }
}

#[derive(Clone)]
pub struct GatewayDeps {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The cluster secret, which encrypts the secrets of access keys.
    pub secret: [u8; 32],
    pub client: Client,
    pub drives: Arc<Drives>,
    pub pool: CodingPool,
    /// Receives reports of chunks that could not be read.
    pub faults: Arc<dyn FaultReporter>,
    pub admin: Arc<dyn AdminApi>,
    pub directory: Arc<Directory>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
}

cairn_core::opaque_debug!(GatewayDeps, cluster, node);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("invalid region {0:?}: use only lower-case letters, digits and hyphens")]
    Region(String),
}

#[derive(Debug, Clone)]
pub struct Gateway {
    service: Arc<Service>,
    limits: Limits,
    tls: Option<Arc<Tls>>,
}

/// Builds the layers of a gateway.
struct Assembly<'a> {
    config: &'a GatewayConfig,
    deps: &'a GatewayDeps,
    hosts: Hosts,
    budgets: Arc<Budgets>,
}

impl<'a> Assembly<'a> {
    fn new(config: &'a GatewayConfig, deps: &'a GatewayDeps) -> Self {
        let (transfers, documents) = (config.memory_bytes_max, config.memory_bytes_max.min(config.document_bytes_max));
        let small = (transfers / 8).max(BUDGET_BYTES_MIN);
        let large = transfers.saturating_sub(small) + config.extra_upload_bytes;
        let [request, tables, read, stream, write, parse, reply] =
            [documents, documents, transfers, large, small, documents, documents]
                .map(|bytes| MemoryBudget::new(bytes, config.memory_timeout));
        let budgets = Arc::new(Budgets { request, tables, read, stream, write, parse, reply });
        Self { config, deps, hosts: config.hosts(), budgets }
    }

    fn service(self) -> Result<Service, ConfigError> {
        let (config, GatewayDeps { node, secret, client, admin, directory, clock, entropy, .. }) =
            (self.config, self.deps);
        let invalid_region = || ConfigError::Region(config.region.clone().unwrap_or_default());
        let signed_region = config.region.clone().filter(|_| !config.accepts_other_regions);
        let s3_config = s3s_config::build(signed_region.as_deref()).ok_or_else(invalid_region)?;
        let context = Arc::new(self.start_object_store());
        let request_metrics = RequestMetrics::default();
        let admission = self.admission(signed_region, &context, &request_metrics);
        let recorder = Arc::new(self.recorder(&context, &admission.authorizer));
        let shutdown = Shutdown::new(config.drain_delay, Arc::clone(clock));
        let (s3, verified) = self.s3_services(Arc::new(s3_config), &context, &admission, &shutdown);
        Ok(Service {
            web: WebContext {
                client: client.clone(),
                hosts: self.hosts.clone(),
                configs: Arc::clone(&admission.authorizer.configs),
                s3: s3.clone(),
            },
            s3,
            verified,
            diagnostics: Diagnostics { api: Arc::clone(admin), cipher: SecretCipher::new(secret) },
            query: QueryRoute {
                api: QueryApi::new(Arc::clone(directory), Sso::new(Arc::clone(directory), Arc::clone(clock))),
                authenticator: Arc::clone(&admission.authenticator),
                rate_limits: admission.rate_limits.clone(),
            },
            catalog: CatalogRoute {
                logins: Logins::new(Arc::clone(directory)),
                directory: Arc::clone(directory),
                entropy: Arc::clone(entropy),
                s3_url: config.s3_url.clone(),
            },
            authenticator: Arc::clone(&admission.authenticator),
            fast_path: FastPath { admission, context },
            ids: RequestIds::new(*node, &**entropy),
            client: client.clone(),
            shutdown,
            clock: Arc::clone(clock),
            hosts: self.hosts,
            has_public_key: config.has_public_key,
            console: config.console.clone(),
            default_cors: cors::default_rule(config.cors_origins.clone()),
            trusted_proxies: config.trusted_proxies.clone(),
            request_metrics,
            recorder,
            budgets: self.budgets,
        })
    }

    /// Starts the object store, and returns it in the `Context` that the S3 operations use.
    fn start_object_store(&self) -> Context {
        let GatewayDeps { secret, client, drives, pool, faults, clock, entropy, .. } = self.deps.clone();
        let store = StoreConfig {
            read_budget: self.budgets.read.clone(),
            write_budget: self.budgets.write.clone(),
            stream_budget: self.budgets.stream.clone(),
            extent_bytes_max: self.config.extent_bytes_max,
            master_keys: self.config.master_keys.clone(),
        };
        let objects = ObjectStore::start(store, client.clone(), drives, pool, faults, Arc::clone(&clock), entropy);
        Context {
            sources: Sources::default(),
            objects: Arc::new(objects),
            client,
            clock,
            region: self.config.region.clone(),
            lifecycle_day: self.config.lifecycle_day,
            token_mac: hmac::KeyInit::new_from_slice(&secret).expect("HMAC takes a key of any length"),
        }
    }

    fn admission(&self, signed_region: Option<String>, context: &Context, metrics: &RequestMetrics) -> Admission {
        let GatewayDeps { secret, client, clock, .. } = self.deps;
        let authenticator = Arc::new(Authenticator {
            keys: Arc::new(AccessKeyCache::new(client.clone(), secret, Arc::clone(clock))),
            key_use: KeyUse::new(client.clone()),
            region: signed_region,
            budgets: Arc::clone(&self.budgets),
            allow_sigv2: self.config.signature_v2,
            hosts: self.hosts.clone(),
            clock: Arc::clone(clock),
        });
        let sources = context.sources.clone();
        let authorizer =
            Authorizer { configs: Arc::default(), client: client.clone(), clock: Arc::clone(clock), sources };
        let limiter = Arc::new(ClientRateLimiter::new(Arc::clone(clock)));
        let rate_limits = RateLimits { limiter, client: client.clone(), metrics: metrics.limits.clone() };
        Admission { authenticator, authorizer, rate_limits }
    }

    fn recorder(&self, context: &Arc<Context>, authorizer: &Authorizer) -> Recorder {
        let (context, configs) = (Arc::clone(context), Arc::clone(&authorizer.configs));
        let delivery = Delivery { context, configs, entropy: Arc::clone(&self.deps.entropy) };
        Recorder {
            observers: self.config.observers.clone(),
            sampler: self.config.sampler.clone(),
            running: RunningRequests::new(self.hosts.clone()),
            bucket_logs: BucketLogs::new(delivery, self.config.bucket_logging_interval),
            authorizer: authorizer.clone(),
            hosts: self.hosts.clone(),
            clock: Arc::clone(&self.deps.clock),
        }
    }

    /// Builds two instances of s3s. The first verifies signatures and has Cairn's own routes. The second serves requests whose
    /// signature has already been verified.
    fn s3_services(
        &self,
        s3_config: Arc<S3Config>,
        context: &Arc<Context>,
        admission: &Admission,
        shutdown: &Shutdown,
    ) -> (S3Service, S3Service) {
        let builder = || {
            let mut builder = S3ServiceBuilder::new(Dispatcher(Arc::clone(context)));
            builder.set_config(Arc::new(StaticConfigProvider::new(Arc::clone(&s3_config))));
            builder.set_host(self.hosts.clone());
            builder.set_validation(BucketOrAlias);
            builder.set_auth(access_keys::SecretProvider(Arc::clone(&admission.authenticator.keys)));
            builder.set_access(admission.clone());
            builder
        };
        let verified = builder().build();
        let mut signed = builder();
        let admin = AdminRoute {
            api: Arc::clone(&self.deps.admin),
            client: self.deps.client.clone(),
            rate_limits: admission.rate_limits.clone(),
            authenticator: Arc::clone(&admission.authenticator),
        };
        let waiters = FairSemaphore::new(self.config.connections_max.div_ceil(4)).with_reserve();
        let feed = ChangeFeed { authorizer: admission.authorizer.clone(), waiters, shutdown: shutdown.token() };
        let subresources = Subresources { admission: admission.clone(), feed, context: Arc::clone(context) };
        signed.set_route(Routes { admin, subresources, verified: verified.clone() });
        (signed.build(), verified)
    }
}

impl Gateway {
    /// Must be called within a Tokio runtime, because it starts the batcher.
    pub fn new(config: GatewayConfig, deps: GatewayDeps) -> Result<Self, ConfigError> {
        let service = Arc::new(Assembly::new(&config, &deps).service()?);
        let GatewayConfig {
            connections_max,
            large_connections_max,
            idle_timeout,
            transfer_timeout,
            shutdown_grace,
            ..
        } = config;
        let limits = Limits { connections_max, large_connections_max, idle_timeout, transfer_timeout, shutdown_grace };
        Ok(Self { service, limits, tls: config.tls })
    }

    /// Handles one request without a connection. Used by simulations.
    pub async fn handle<B: RequestBody>(&self, request: http::Request<B>) -> s3s::HttpResponse {
        self.service.respond_to(request, Arc::default()).await
    }

    /// The rate limiter. In a cluster, nodes exchange the demand that it measures, so that each gets its part of a limit.
    pub fn rate_limiter(&self) -> &Arc<ClientRateLimiter> {
        &self.service.fast_path.admission.rate_limits.limiter
    }

    pub fn metrics(&self) -> &RequestMetrics {
        &self.service.request_metrics
    }

    /// Lets requests reach the keys that migrations have not copied yet. Only the first call has an effect.
    pub fn set_migration_source(&self, source: Arc<dyn MigrationSource>) {
        self.service.fast_path.context.sources.0.get_or_init(|| source);
    }

    pub fn objects(&self) -> &Arc<ObjectStore> {
        &self.service.fast_path.context.objects
    }

    pub fn master_keys(&self) -> &MasterKeys {
        self.service.fast_path.context.objects.keys().master_keys()
    }

    pub fn register_record_metrics(&self, registry: &mut Registry) {
        self.service.recorder.register(registry);
    }

    pub fn running_requests(&self) -> Arc<RunningRequests> {
        Arc::clone(&self.service.recorder.running)
    }

    /// The number of single sign-on logins, by protocol and result.
    pub fn sso_logins(&self) -> Vec<(&'static str, &'static str, u64)> {
        self.service.query.api.sso().logins()
    }

    /// Whether the gateway can serve requests, and the reason if it cannot.
    pub async fn ready(&self) -> Result<(), String> {
        self.service.ready().await
    }

    /// Like [`Self::ready`], but records that a load balancer is polling.
    pub async fn probe_ready(&self) -> Result<(), String> {
        self.service.probe_ready().await
    }

    /// Starts reporting "not ready" and closing each connection after its response. Requests are still served.
    pub fn begin_shutdown(&self) {
        self.service.shutdown.begin();
    }

    /// Stops waiting for load balancers to notice the shutdown.
    pub fn skip_drain_delay(&self) {
        self.service.shutdown.skip_delay();
    }

    pub fn tls(&self) -> Option<&Tls> {
        self.tls.as_deref()
    }

    /// Serves a front end until `shutdown` completes, then lets its running requests finish within the grace period.
    pub fn serve_frontend(
        &self,
        listener: TcpListener,
        frontend: Arc<dyn Frontend>,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, usize> {
        let handler = Arc::new(FrontendHandler::new(frontend, Arc::clone(&self.service)));
        let limits = Limits { connections_max: frontend::CONNECTIONS_MAX, large_connections_max: 0, ..self.limits };
        server::serve(listener, (handler, self.tls.clone()), Box::pin(shutdown), limits)
    }

    /// Serves connections until `shutdown` completes and the drain delay has passed, then lets running requests finish
    /// within the grace period, and delivers the remaining server access logs. Returns the number of connections that
    /// were aborted.
    pub fn serve(
        &self,
        listener: TcpListener,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, usize> {
        let service = Arc::clone(&self.service);
        let drained = async move {
            shutdown.await;
            service.shutdown.drained().await;
        };
        let handler_and_tls = (Arc::clone(&self.service) as Arc<dyn Handler>, self.tls.clone());
        let serving = server::serve(listener, handler_and_tls, Box::pin(drained), self.limits);
        let (recorder, served) = (Arc::clone(&self.service.recorder), CancellationToken::new());
        Box::pin(async move {
            let serving = serving.inspect(|_| served.cancel());
            futures::future::join(serving, recorder.bucket_logs.run(&served)).await.0
        })
    }
}
