//! The life of one request, from its head to its response.
//!
//! ```text
//! health, CORS preflight, website
//! anything else -> verify the signature -+-> fast path ------------+-> admission -> operation -> finish the response
//!                                        +-> s3s (route, dispatch) +
//!                                        +-> POST form -> s3s -----+
//! ```

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::Clock;
use cairn_metadata::{Client, authorship};
use cairn_objects::budget::OutOfMemory;
use cairn_objects::transfer::{self, Transfer};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, StatusCode, Version, header, request};
use hyper::body::Incoming;
use s3s::service::S3Service;
use s3s::{Body, HttpResponse, s3_error};

use crate::authn::{Authenticator, Verification};
use crate::http::body::document::MaybeDocument;
use crate::http::body::{BodyMonitor, MonitoredBody};
use crate::http::budgets::Budgets;
use crate::http::buffered;
use crate::http::host::{self, Hosts};
use crate::http::metrics::{self, CompletedRequest, RequestMetrics};
use crate::http::request_id::{self, RequestId, RequestIds};
use crate::http::server::Handler;
use crate::http::shutdown::Shutdown;
use crate::protocol::error::GatewayError;
use crate::protocol::error_document::{RequestSummary, ResponseContext};
use crate::protocol::names::DEFAULT_REGION;
use crate::protocol::response::{self, call};
use crate::request::admin_route::diagnostics::{self, Diagnostics};
use crate::request::fast_path::{FastPath, SimpleRead};
use crate::request::{normalize, route};
use crate::s3::object::raw_headers::NonAsciiHeaders;
use crate::s3::post_object;
use crate::web::{WebContext, cors, website};

/// How long the question whether the server is ready may take.
const READY_PATIENCE: Duration = Duration::from_secs(2);

/// How often a GET is executed again for lack of memory. More than once only if its result keeps growing.
const REPEATS_MAX: usize = 3;

/// Answers requests.
#[derive(Debug)]
pub struct Service {
    /// What verifies signatures of version 4 and dispatches.
    pub s3: S3Service,
    /// What dispatches requests whose caller is known.
    pub verified: S3Service,
    /// Serves diagnostics when there is no quorum.
    pub diagnostics: Diagnostics,
    /// What answers those of them that only read or write an object.
    pub fast_path: FastPath,
    /// Verifies signatures.
    pub authenticator: Arc<Authenticator>,
    /// Serves CORS and websites.
    pub web: WebContext,
    /// Names requests.
    pub ids: RequestIds,
    /// Says whether metadata can be read.
    pub client: Client,
    /// Times requests.
    pub clock: Arc<dyn Clock>,
    /// Which hosts name buckets.
    pub hosts: Hosts,
    /// Counts requests.
    pub traffic: RequestMetrics,
    /// The memory that requests may hold.
    pub budgets: Arc<Budgets>,
    /// Whether it is about to end.
    pub leaving: Shutdown,
}

/// A body as requests bring it.
pub trait RequestBody:
    http_body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + Unpin + 'static
{
}

impl<B: http_body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + Unpin + 'static> RequestBody
    for B
{
}

/// The length of an answer's body, as it says itself.
fn declared_bytes(answer: &HttpResponse) -> u64 {
    let said = answer.headers().get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
    said.unwrap_or_else(|| http_body::Body::size_hint(answer.body()).lower())
}

/// A short answer for people and probes.
fn in_words(status: StatusCode, text: String) -> HttpResponse {
    let mut answer = HttpResponse::new(Body::from(text));
    *answer.status_mut() = status;
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    answer
}

impl Service {
    /// Answers one request, from a connection or from a simulation. Whatever happens, there is an answer.
    pub fn respond_to<B: RequestBody>(
        &self,
        request: Request<B>,
        transfer: Arc<Transfer>,
    ) -> BoxFuture<'_, HttpResponse> {
        let (mut parts, incoming) = request.into_parts();
        host::fill_host_header(&mut parts);
        let watch = Arc::new(BodyMonitor::default());
        parts.extensions.insert(Arc::clone(&watch));
        let body = if incoming.is_end_stream() {
            watch.end();
            // s3s sees that there is nothing to read; the watch judges an empty body all the same.
            Body::http_body_unsync(MonitoredBody::new(
                http_body_util::Empty::new(),
                Arc::clone(&watch),
                Arc::clone(&transfer),
            ))
        } else {
            let watched = MonitoredBody::new(incoming, Arc::clone(&watch), Arc::clone(&transfer));
            Body::http_body_unsync(MaybeDocument::Streaming(watched, Arc::clone(&self.budgets)))
        };
        // From here on nothing depends on where the body comes from, so it is compiled once and not for each caller.
        self.answer_boxed(Request::from_parts(parts, body), watch, transfer)
    }

    fn answer_boxed(
        &self,
        request: Request<Body>,
        watch: Arc<BodyMonitor>,
        transfer: Arc<Transfer>,
    ) -> BoxFuture<'_, HttpResponse> {
        let id = self.ids.next();
        let answering = request_id::scope(id, authorship::of_request(self.answer_watched(request, watch, id)));
        Box::pin(transfer::scope(transfer, answering))
    }

    /// The finished response to a request.
    async fn respond(
        &self,
        request: Request<Body>,
        watch: &Arc<BodyMonitor>,
        asked: ResponseContext<'_>,
    ) -> HttpResponse {
        let (head, body) = request.into_parts();
        let account = |response| {
            buffered::account(
                response::finish(response, asked),
                &asked.request.method,
                watch,
                &self.budgets.reply,
                None,
            )
        };
        // The targets `host:port` and `*` are valid HTTP. Everything below assumes a path.
        if !head.uri.path().starts_with('/') {
            let error = response::from_error(s3_error!(InvalidURI, "The request target must have a path."));
            return account(error).expect("an error is always sent");
        }
        transfer::pace().await;
        let page = cors::CorsRequest::from_request(&self.web, &head.method, &head.uri, &head.headers);
        let page = page.filter(|_| head.method != Method::OPTIONS);
        let repeatable = buffered::repeatable(&head, watch);
        // Nothing may wait between building a response and accounting for it.
        let accounted = account(self.route(Request::from_parts(head, body), watch).await);
        let mut answered = match accounted {
            Ok(answered) => answered,
            Err(length) => match Box::pin(self.repeat(repeatable, length, watch, asked)).await {
                Ok(answered) => answered,
                Err(error) => {
                    account(response::from_error(GatewayError::from(error).into())).expect("an error is always sent")
                }
            },
        };
        if let Some(page) = page {
            Box::pin(cors::annotate(&self.web, &page, &mut answered)).await;
        }
        answered
    }

    /// Waits for the memory of a result of `length` bytes that had to be dropped, and executes its request again.
    async fn repeat(
        &self,
        head: Option<Box<request::Parts>>,
        mut length: u64,
        watch: &Arc<BodyMonitor>,
        asked: ResponseContext<'_>,
    ) -> Result<HttpResponse, OutOfMemory> {
        let (head, budget) = (head.ok_or(OutOfMemory)?, &self.budgets.reply);
        for _ in 0..REPEATS_MAX {
            // The result may have grown in the meantime.
            let bytes = length + length / 8;
            let memory = budget.reserve(bytes).await?;
            let response = response::finish(self.route(buffered::repeat(&head), watch).await, asked);
            match buffered::account(response, &head.method, watch, budget, Some((bytes, memory))) {
                Ok(response) => return Ok(response),
                Err(grown) => length = grown,
            }
        }
        Err(OutOfMemory)
    }

    /// Passes a request to its handler.
    async fn route(&self, request: Request<Body>, watch: &BodyMonitor) -> HttpResponse {
        match self.health(&request).await {
            Some(answer) => {
                watch.set_operation(metrics::HEALTH);
                answer
            }
            None if *request.method() == Method::OPTIONS => {
                watch.set_operation(metrics::PREFLIGHT);
                Box::pin(cors::preflight(&self.web, request.uri(), request.headers()))
                    .await
                    .unwrap_or_else(response::from_error)
            }
            None => match self.hosts.website_bucket(request.headers(), request.uri()) {
                Some(bucket) => {
                    watch.set_operation(metrics::WEBSITE);
                    Box::pin(website::serve(&self.web, &bucket, &request.into_parts().0)).await
                }
                None => self.s3(request, watch).await,
            },
        }
    }

    async fn answer_watched(&self, request: Request<Body>, watch: Arc<BodyMonitor>, id: RequestId) -> HttpResponse {
        let begun = self.clock.elapsed();
        let _under_way = self.traffic.begin();
        let remembered = RequestSummary::from_request(&request);
        let keeps_connections = request.version() < Version::HTTP_2;
        let asked = ResponseContext { request: &remembered, hosts: &self.hosts, region: self.here(), id };
        // The panic hook has logged the message. Shared state is behind locks that tolerate poisoning.
        let routed = AssertUnwindSafe(self.respond(request, &watch, asked)).catch_unwind().await;
        let mut answered = routed.unwrap_or_else(|_| {
            self.traffic.limits.panics.inc();
            tracing::error!(operation = watch.operation().unwrap_or_default(), "a request handler panicked");
            response::finish(response::from_error(s3_error!(InternalError)), asked)
        });
        if keeps_connections && (!watch.has_ended() || self.leaving.is_draining()) {
            // The rest of the body stands before the next request, or there will be nobody to answer that. A client that is not told
            // would send it into a connection that is being closed.
            answered.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        let took = self.clock.elapsed().since(begun);
        self.traffic.record(CompletedRequest {
            operation: watch.operation(),
            status: answered.status().as_u16(),
            took,
            received_bytes: watch.received_bytes(),
            sent_bytes: declared_bytes(&answered),
        });
        // Neither the query nor a header: a presigned URL's signature must not reach a log.
        tracing::debug!(
            method = %remembered.method,
            path = remembered.uri.path(),
            operation = watch.operation().unwrap_or_default(),
            status = answered.status().as_u16(),
            micros = took.as_micros() as u64,
            "answered"
        );
        answered
    }

    /// The region that clients hear of.
    fn here(&self) -> &str {
        self.authenticator.region.as_deref().unwrap_or(DEFAULT_REGION)
    }

    async fn s3(&self, request: Request<Body>, watch: &BodyMonitor) -> HttpResponse {
        let (mut head, body) = request.into_parts();
        if diagnostics::is_match(&head)
            && let Some(response) = Box::pin(diagnostics::serve(self, &head, watch)).await
        {
            return response;
        }
        let answered = match self.authenticator.verify(&mut head, watch.has_ended(), route::is_routed).await {
            Ok(Verification::SigV4) => match SimpleRead::from_request(&head, &self.hosts) {
                Some(read) => Box::pin(self.fast_path.serve(read, &head, watch)).await,
                None => Ok(call(&self.verified, Request::from_parts(head, body)).await),
            },
            Ok(Verification::SigV2) => {
                normalize::join_metadata(&mut head.headers);
                // The content headers of a read are not stored, and must not be mistaken for `response-*` overrides.
                if !matches!(head.method, Method::GET | Method::HEAD)
                    && let Some(texts) = NonAsciiHeaders::take(&mut head.headers)
                {
                    head.extensions.insert(texts);
                }
                Ok(call(&self.verified, Request::from_parts(head, body)).await)
            }
            Ok(Verification::Deferred) => Ok(call(&self.s3, Request::from_parts(head, body)).await),
            Ok(Verification::Form) => {
                Box::pin(post_object::post(&self.authenticator, &self.verified, Request::from_parts(head, body))).await
            }
            Err(error) => Err(error),
        };
        let answered = answered.unwrap_or_else(response::from_error);
        // s3s calls every body that it cannot read an internal error; the watch knows better.
        match watch.error() {
            Some(fault) if answered.status().is_server_error() => response::from_error(fault.clone().into()),
            _ => answered,
        }
    }

    /// Health, for whoever comes without a signature: `/health/...` could be an object, and to a signed request it is.
    async fn health(&self, request: &Request<Body>) -> Option<HttpResponse> {
        let path = request.uri().path();
        let which = path.strip_prefix("/health/")?;
        let signed = request.headers().contains_key(header::AUTHORIZATION) || request.uri().query().is_some();
        let object = self.hosts.bucket_name(request.headers(), request.uri()).is_some();
        if signed || object || !matches!(*request.method(), Method::GET | Method::HEAD) {
            return None;
        }
        match which {
            "live" => Some(in_words(StatusCode::OK, "live\n".to_owned())),
            "ready" => Some(match self.probe_ready().await {
                Ok(()) => in_words(StatusCode::OK, "ready\n".to_owned()),
                Err(why) => in_words(StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")),
            }),
            _ => None,
        }
    }

    /// The same as [`Self::ready`], for whoever may send requests by the answer.
    pub async fn probe_ready(&self) -> Result<(), String> {
        self.leaving.record_probe();
        self.ready().await
    }

    /// Whether requests can be answered: whether the metadata can be read, as of now. Says why not.
    pub async fn ready(&self) -> Result<(), String> {
        if self.leaving.is_draining() {
            return Err("it was told to end".to_owned());
        }
        match tokio::time::timeout(READY_PATIENCE, self.client.read()).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(format!("the metadata cannot be read: {error}")),
            Err(_) => Err(format!("the metadata could not be read within {} s", READY_PATIENCE.as_secs())),
        }
    }
}

impl Handler for Service {
    fn handle(&self, request: Request<Incoming>, transfer: Arc<Transfer>) -> BoxFuture<'_, HttpResponse> {
        self.respond_to(request, transfer)
    }

    fn metrics(&self) -> &RequestMetrics {
        &self.traffic
    }

    fn budgets(&self) -> &Budgets {
        &self.budgets
    }
}
