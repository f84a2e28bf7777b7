//! Handles one HTTP request: routing, panic recovery, memory accounting and metrics.
//!
//! ```text
//! CORS preflight, website, health, IAM and STS, the Iceberg catalog
//! anything else -> verify the signature -+-> fast path ------------+-> admission -> operation -> finish the response
//!                                        +-> s3s (route, dispatch) +
//!                                        +-> POST form -> s3s -----+
//! ```

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::request::RequestScope;
use cairn_core::{Clock, MonotonicTime};
use cairn_metadata::Client;
use cairn_objects::budget::OutOfMemory;
use cairn_objects::transfer::{self, Transfer};
use cairn_state_machine::rows::cors::CorsRule;
use cairn_state_machine::rows::standby::{Pairing, Site};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, StatusCode, header, request};
use hyper::body::Incoming;
use ipnet::IpNet;
use s3s::service::S3Service;
use s3s::{Body, HttpResponse, s3_error};

use crate::authn::session_token::SessionToken;
use crate::authn::{Authenticator, Verification};
use crate::http::body::document::MaybeDocument;
use crate::http::body::paced::Paced;
use crate::http::body::{BodyError, BodyMonitor, MonitoredBody};
use crate::http::budgets::Budgets;
use crate::http::buffered;
use crate::http::host::Hosts;
use crate::http::metrics::{self, CompletedRequest, RequestMetrics};
use crate::http::peer::Peer;
use crate::http::request_id::RequestIds;
use crate::http::request_notes;
use crate::http::server::Handler;
use crate::http::shutdown::Shutdown;
use crate::protocol::anonymous_body;
use crate::protocol::error::GatewayError;
use crate::protocol::error_document::{RequestSummary, ResponseContext};
use crate::protocol::names::DEFAULT_REGION;
use crate::protocol::response::{self, call};
use crate::recording::recorder::{Recorder, Recording};
use crate::request::admin_route::diagnostics::{self, Diagnostics};
use crate::request::catalog_route::{self, CatalogRoute};
use crate::request::fast_path::{FastPath, SimpleRead};
use crate::request::health::HealthCheck;
use crate::request::query_route::{self, QueryRoute};
use crate::request::{admin_route, normalize, route};
use crate::s3::object::raw_headers::{self, NonAsciiHeaders};
use crate::s3::post_object;
use crate::web::console::{self, ConsoleAddress};
use crate::web::website_host::WebsiteHost;
use crate::web::{WebContext, cors, website};

const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// The node reports that it is not ready once a write to its Raft log has hung this long. Even a busy hard disk is much faster.
const LOG_WAIT_MAX: Duration = Duration::from_secs(10);

/// The maximum number of times that a GET is re-executed after its response did not fit in the memory budget.
const REPEATS_MAX: usize = 3;

/// The most query parameters in a request. Each takes about a hundred bytes outside the memory budgets. The limit leaves room for
/// a presigned URL with 500 metadata fields.
const QUERY_PARAMETERS_MAX: usize = 1000;

/// The APIs that share the port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Api {
    S3,
    /// IAM and STS.
    Query,
    Catalog,
    /// Cairn's admin API and MinIO's.
    Admin,
}

#[derive(Debug)]
pub struct Service {
    /// The s3s service that verifies SigV4 signatures and then dispatches.
    pub s3: S3Service,
    /// The s3s service for requests whose signature is already verified.
    pub verified: S3Service,
    /// Serves diagnostics when there is no quorum.
    pub diagnostics: Diagnostics,
    pub fast_path: FastPath,
    pub query: QueryRoute,
    pub catalog: CatalogRoute,
    pub authenticator: Arc<Authenticator>,
    pub web: WebContext,
    pub ids: RequestIds,
    /// Used by the readiness check.
    pub client: Client,
    pub clock: Arc<dyn Clock>,
    pub hosts: Hosts,
    /// Whether the root key is the well-known default key.
    pub has_public_key: bool,
    pub console: Option<ConsoleAddress>,
    /// The CORS rule for buckets that have no CORS configuration.
    pub default_cors: Option<CorsRule>,
    pub trusted_proxies: Vec<IpNet>,
    pub request_metrics: RequestMetrics,
    pub recorder: Arc<Recorder>,
    /// The memory that requests may hold.
    pub budgets: Arc<Budgets>,
    pub shutdown: Shutdown,
}

pub trait RequestBody:
    http_body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + Unpin + 'static
{
}

impl<B: http_body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + Unpin + 'static> RequestBody
    for B
{
}

fn declared_bytes(response: &HttpResponse) -> u64 {
    let declared = response.headers().get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
    declared.unwrap_or_else(|| http_body::Body::size_hint(response.body()).lower())
}

/// s3s reports every failure to read a request body as an internal error. Replaces that response with the real cause, which the
/// monitor has recorded.
fn explain_body_error(http_response: HttpResponse, monitor: &BodyMonitor) -> HttpResponse {
    match monitor.error() {
        // `TooLarge` from the monitor always means an oversized document. The default conversion would report an oversized
        // object.
        Some(BodyError::TooLarge) if http_response.status().is_server_error() => {
            response::from_error(s3_error!(MaxMessageLengthExceeded))
        }
        Some(body_error) if http_response.status().is_server_error() => response::from_error(body_error.clone().into()),
        _ => http_response,
    }
}

impl Service {
    /// Handles one request from a connection or a simulation. Every failure becomes a response.
    pub fn respond_to<B: RequestBody>(
        &self,
        request: Request<B>,
        transfer: Arc<Transfer>,
    ) -> BoxFuture<'_, HttpResponse> {
        let (mut parts, incoming) = request.into_parts();
        if !self.trusted_proxies.is_empty()
            && let Some(peer) = parts.extensions.get_mut::<Peer>()
        {
            *peer = peer.behind(&self.trusted_proxies, &parts.headers);
        }
        let monitor = Arc::new(BodyMonitor::default());
        parts.extensions.insert(Arc::clone(&monitor));
        let body = if incoming.is_end_stream() {
            monitor.end();
            // Wrap even an empty body, so that the monitor verifies the checksums that the client declared for it.
            Body::http_body_unsync(MonitoredBody::new(
                http_body_util::Empty::new(),
                Arc::clone(&monitor),
                Arc::clone(&transfer),
            ))
        } else {
            let monitored = MonitoredBody::new(incoming, Arc::clone(&monitor), Arc::clone(&transfer));
            let body = MaybeDocument::Streaming(monitored, Arc::clone(&self.budgets));
            Body::http_body_unsync(Paced::new(body, Arc::clone(&monitor)))
        };
        // Erase the body type, so that the rest is compiled only once.
        self.respond_boxed(Request::from_parts(parts, body), monitor, transfer)
    }

    fn respond_boxed(
        &self,
        request: Request<Body>,
        monitor: Arc<BodyMonitor>,
        transfer: Arc<Transfer>,
    ) -> BoxFuture<'_, HttpResponse> {
        let id = self.ids.next();
        Box::pin(async move {
            let started = self.clock.elapsed();
            let summary = RequestSummary::from_request(&request);
            let context = ResponseContext { request: &summary, hosts: &self.hosts, region: self.region(), id };
            let recording = self.recorder.begin(&request, &summary, &monitor, Arc::clone(&transfer), id, started);
            let source = request.extensions().get::<Peer>().map(|peer| peer.address.to_canonical());
            let scope = RequestScope { source, ..recording.scope(transfer) };
            scope.run(self.respond_and_record(request, &monitor, context, recording, started)).await
        })
    }

    async fn respond(
        &self,
        request: Request<Body>,
        monitor: &Arc<BodyMonitor>,
        context: ResponseContext<'_>,
    ) -> HttpResponse {
        let (head, body) = request.into_parts();
        let account =
            |response| buffered::account(response::finish(response, context), monitor, &self.budgets.reply, None);
        // The targets `host:port` and `*` are valid HTTP. Everything below assumes a path.
        if !head.uri.path().starts_with('/') {
            let error = response::from_error(s3_error!(InvalidURI, "The request target must have a path."));
            return account(error).expect("an error is always sent");
        }
        if head.uri.query().is_some_and(|query| {
            query.len() >= QUERY_PARAMETERS_MAX && query.split('&').nth(QUERY_PARAMETERS_MAX).is_some()
        }) {
            let error = response::from_error(s3_error!(InvalidURI, "The query has too many parameters."));
            return account(error).expect("an error is always sent");
        }
        transfer::wait_if_throttled().await;
        let cors_request = cors::CorsRequest::from_request(&self.web, &head.method, &head.uri, &head.headers);
        let cors_request = cors_request.filter(|_| head.method != Method::OPTIONS && self.api(&head) == Api::S3);
        let repeatable = buffered::repeatable(&head, monitor);
        // There must be no await between building a response and reserving its memory, or unaccounted responses could pile up.
        let accounted = account(self.route(Request::from_parts(head, body), monitor).await);
        let mut http_response = match accounted {
            Ok(http_response) => http_response,
            Err(length) => match Box::pin(self.repeat(repeatable, length, monitor, context)).await {
                Ok(http_response) => http_response,
                Err(error) => {
                    account(response::from_error(GatewayError::from(error).into())).expect("an error is always sent")
                }
            },
        };
        if let Some(cors_request) = cors_request {
            Box::pin(cors::annotate(&self.web, &cors_request, self.default_cors.as_ref(), &mut http_response)).await;
        }
        // Under a bandwidth limit, pace every response except a short error document. An error with a streamed body is paced too,
        // because it is a website's error page, which can be an object of any size.
        if monitor.pacer().is_some() && (http_response.status().is_success() || http_response.body().bytes().is_none())
        {
            return http_response.map(|body| Body::http_body_unsync(Paced::new(body, Arc::clone(monitor))));
        }
        http_response
    }

    /// Called after a response of `length` bytes was dropped for lack of memory. Waits for that memory, then executes the request
    /// again.
    async fn repeat(
        &self,
        head: Option<Box<request::Parts>>,
        mut length: u64,
        monitor: &Arc<BodyMonitor>,
        context: ResponseContext<'_>,
    ) -> Result<HttpResponse, OutOfMemory> {
        let head = head.ok_or(OutOfMemory)?;
        let budget = &self.budgets.reply;
        for _ in 0..REPEATS_MAX {
            let request = buffered::repeat(&head, monitor).ok_or(OutOfMemory)?;
            // Reserve an eighth more, because the response may be larger this time.
            let bytes = length + length / 8;
            let memory = budget.reserve(bytes).await?;
            let response = response::finish(self.route(request, monitor).await, context);
            match buffered::account(response, monitor, budget, Some((bytes, memory))) {
                Ok(response) => return Ok(response),
                Err(grown) => length = grown,
            }
        }
        Err(OutOfMemory)
    }

    async fn route(&self, request: Request<Body>, monitor: &BodyMonitor) -> HttpResponse {
        // Look for a website first: at its host, every path names a page.
        let website_host = match WebsiteHost::of_request(&self.web, request.headers(), request.uri()) {
            Ok(website_host) => website_host,
            Err(error) => return response::from_error(GatewayError::from(error).into()),
        };
        if *request.method() == Method::OPTIONS {
            monitor.set_operation(metrics::PREFLIGHT);
            let (head, _body) = request.into_parts();
            if website_host.is_some() {
                request_notes::website();
            }
            if self.api(&head) != Api::S3 {
                return response::from_error(cors::forbidden("CORSResponse: CORS applies only to the S3 API."));
            }
            let preflight = cors::preflight(&self.web, &head.uri, &head.headers, self.default_cors.as_ref());
            return Box::pin(preflight).await.unwrap_or_else(response::from_error);
        }
        if let Some(host) = website_host {
            monitor.set_operation(metrics::WEBSITE);
            return Box::pin(website::serve(&self.web, &host, &request.into_parts().0)).await;
        }
        let redirect = self.console.as_ref().and_then(|address| console::redirect(address, &self.hosts, &request));
        if let Some(response) = redirect {
            monitor.set_operation(metrics::WEBSITE);
            return response;
        }
        if let Some(response) = self.health(&request).await {
            monitor.set_operation(metrics::HEALTH);
            return response;
        }
        self.s3(request, monitor).await
    }

    async fn respond_and_record(
        &self,
        request: Request<Body>,
        monitor: &Arc<BodyMonitor>,
        context: ResponseContext<'_>,
        recording: Recording<'_>,
        started: MonotonicTime,
    ) -> HttpResponse {
        let _in_flight = self.request_metrics.begin();
        let summary = context.request;
        // The panic hook has logged the message. Shared state is behind locks that tolerate poisoning.
        let routed = AssertUnwindSafe(self.respond(request, monitor, context)).catch_unwind().await;
        let mut http_response = routed.unwrap_or_else(|_| {
            self.request_metrics.limits.panics.inc();
            tracing::error!(operation = monitor.operation().unwrap_or_default(), "a request handler panicked");
            response::finish(response::from_error(s3_error!(InternalError)), context)
        });
        if !monitor.has_ended()
            || self.shutdown.is_draining()
            || self.is_for_other_site(&summary.method, http_response.status())
        {
            // The connection cannot be reused if the body is unread or the gateway is shutting down. Without this
            // header, the client would send its next request on a closing connection.
            http_response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        // Set `Date` here, because hyper's cached value stays in the future after the clock steps back. SDKs set their signing
        // time by this header, so all their requests would be refused as skewed.
        http_response.headers_mut().insert(header::DATE, crate::protocol::error::http_date(self.clock.wall()));
        let latency = self.clock.elapsed().since(started);
        self.request_metrics.record(CompletedRequest {
            operation: monitor.operation(),
            bucket: recording.bucket(),
            status: http_response.status().as_u16(),
            latency,
            received_bytes: monitor.received_bytes(),
            sent_bytes: if summary.method == Method::HEAD { 0 } else { declared_bytes(&http_response) },
        });
        // Do not log the query or the headers, which can contain a signature.
        tracing::debug!(
            method = %summary.method,
            path = summary.uri.path(),
            operation = monitor.operation().unwrap_or_default(),
            status = http_response.status().as_u16(),
            micros = latency.as_micros() as u64,
            "request completed"
        );
        recording.finish(http_response)
    }

    /// Determines which API a request is for. Routing and CORS both use this result, because a non-S3 request can appear to name
    /// a bucket: an IAM request by its host, and a MinIO admin request by its path.
    fn api(&self, head: &request::Parts) -> Api {
        if query_route::is_match(&self.hosts, head) {
            Api::Query
        } else if catalog_route::is_match(&self.hosts, head) {
            Api::Catalog
        } else if admin_route::is_match(&self.hosts, &head.uri, &head.headers) {
            Api::Admin
        } else {
            Api::S3
        }
    }

    pub fn region(&self) -> &str {
        self.fast_path.context.region.as_deref().unwrap_or(DEFAULT_REGION)
    }

    async fn s3(&self, request: Request<Body>, monitor: &BodyMonitor) -> HttpResponse {
        let (mut head, body) = request.into_parts();
        let api = self.api(&head);
        match api {
            Api::Query => return Box::pin(self.query.serve(head, body, monitor)).await,
            Api::Catalog => return Box::pin(catalog_route::serve(self, head, body, monitor)).await,
            Api::Admin | Api::S3 => {}
        }
        if let Some(is_admitted) = self.diagnostics.api.admits_site(&head) {
            monitor.set_operation(metrics::ADMINISTRATION);
            let serving = admin_route::serve_site(&*self.diagnostics.api, is_admitted, body, monitor);
            return Box::pin(serving).await.unwrap_or_else(response::from_error);
        }
        if let Some(response) = admin_route::refuse_minio(&*self.diagnostics.api, &self.hosts, &head) {
            monitor.set_operation(metrics::ADMINISTRATION);
            return response.map(Body::from);
        }
        if let Err(error) = admin_route::signature::check(&self.hosts, &head, monitor.has_ended(), self.has_public_key)
        {
            monitor.set_operation(metrics::ADMINISTRATION);
            return response::from_error(error);
        }
        if let Some(token) = SessionToken::from_request(&head) {
            head.extensions.insert(token);
        }
        if diagnostics::is_match(&head)
            && api == Api::Admin
            && let Some(response) = Box::pin(diagnostics::serve(self, &head, monitor)).await
        {
            return response;
        }
        let http_response = match self.authenticator.verify(&mut head, monitor.has_ended(), route::is_routed).await {
            Ok(verification)
                if verification != Verification::Form
                    && head.method == Method::POST
                    && head.uri.query().is_none_or(str::is_empty)
                    && !route::is_routed(&self.hosts, &head.method, &head.uri, &head.headers) =>
            {
                Err(post_object::not_a_form(&self.hosts, &head))
            }
            Ok(Verification::SigV4) => match SimpleRead::from_request(&head, &self.hosts) {
                Some(read) => Box::pin(self.fast_path.serve(read, &head, monitor)).await,
                None => Ok(call(&self.verified, Request::from_parts(head, body)).await),
            },
            Ok(Verification::SigV2) => {
                normalize::join_lists(&mut head.headers);
                raw_headers::escape_metadata(&mut head.headers);
                // Skip reads: their content headers are not stored, and a read takes `NonAsciiHeaders` as its `response-*`
                // overrides.
                if !matches!(head.method, Method::GET | Method::HEAD)
                    && let Some(texts) = NonAsciiHeaders::take(&mut head.headers)
                {
                    head.extensions.insert(texts);
                }
                Ok(call(&self.verified, Request::from_parts(head, body)).await)
            }
            Ok(Verification::Deferred) => Ok(call(&self.s3, Request::from_parts(head, body)).await),
            Ok(Verification::Anonymous) => match anonymous_body::decode(&mut head, body) {
                Ok(body) => Ok(call(&self.s3, Request::from_parts(head, body)).await),
                Err(error) => Err(error),
            },
            Ok(Verification::Form) => {
                // Account for the form as a streamed upload, not as a buffered document. The fields before the file are small
                // enough to need no memory reservation.
                monitor.stream();
                Box::pin(post_object::post(&self.authenticator, &self.verified, Request::from_parts(head, body))).await
            }
            Err(error) => Err(error),
        };
        explain_body_error(http_response.unwrap_or_else(response::from_error), monitor)
    }

    async fn health(&self, request: &Request<Body>) -> Option<HttpResponse> {
        let check = HealthCheck::from_request(request)?;
        if self.hosts.bucket_name(request.headers(), request.uri()).is_some() {
            return None;
        }
        let ready = async {
            self.probe_ready().await?;
            if check != HealthCheck::Primary {
                return Ok(());
            }
            self.check_primary()
        };
        Some(Box::pin(check.respond(ready)).await)
    }

    fn check_primary(&self) -> Result<(), String> {
        let Some(site) = Site::read(&self.client.read_stale()).map_err(|error| error.to_string())? else {
            return Ok(());
        };
        if !site.is_primary() || self.diagnostics.api.is_superseded() {
            Err("this site is not the primary".to_owned())
        } else if site.pairing == Pairing::Paired && self.client.read_only().is_some() {
            Err("this site cannot write its log, so the other site may have replaced it".to_owned())
        } else {
            Ok(())
        }
    }

    /// Whether a response may refuse a write that the other site would accept. On a new connection, the client can get there.
    fn is_for_other_site(&self, method: &Method, status: StatusCode) -> bool {
        matches!(status, StatusCode::FORBIDDEN | StatusCode::SERVICE_UNAVAILABLE)
            && !matches!(*method, Method::GET | Method::HEAD)
            && self.check_primary().is_err()
    }

    /// Like [`Self::ready`], but records that a load balancer is polling.
    pub async fn probe_ready(&self) -> Result<(), String> {
        self.shutdown.record_probe();
        self.ready().await
    }

    /// The gateway is ready if it is not shutting down, no Raft log write hangs, and a linearizable metadata read succeeds.
    pub async fn ready(&self) -> Result<(), String> {
        if self.shutdown.is_draining() {
            return Err("shutting down".to_owned());
        }
        let waited = self.client.log_wait();
        if waited >= LOG_WAIT_MAX {
            return Err(format!("a write to the drives has hung for {} s", waited.as_secs()));
        }
        match tokio::time::timeout(READY_TIMEOUT, self.client.read()).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(format!("cannot read metadata: {error}")),
            Err(_) => Err(format!("metadata read timed out after {} s", READY_TIMEOUT.as_secs())),
        }
    }
}

impl Handler for Service {
    fn handle(&self, request: Request<Incoming>, transfer: Arc<Transfer>) -> BoxFuture<'_, HttpResponse> {
        self.respond_to(request, transfer)
    }

    fn metrics(&self) -> &RequestMetrics {
        &self.request_metrics
    }

    fn budgets(&self) -> Option<&Budgets> {
        Some(&self.budgets)
    }
}
