//! Serves a front end, such as the console, on its own listener, with the gateway's TLS, connection limits and timeouts.
//!
//! A front end has no privileges. It reaches the gateway with signed requests, like any other client, but without a socket.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_core::request::RequestScope;
use cairn_iam::Principal;
use cairn_identity::Caller;
use cairn_identity::sso::Sso;
use cairn_metadata::principal;
pub use cairn_objects::budget::Reservation;
pub use cairn_objects::transfer::reserve_thread;
use cairn_objects::transfer::{self, Transfer};
use futures::channel::mpsc;
use futures::future::BoxFuture;
use futures::{FutureExt as _, SinkExt as _, StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::body::Incoming;
pub use s3s::Body;

use crate::authz::request_context::connection_keys;
pub use crate::http::body::BodyError;
pub use crate::http::body::document::read_response;
use crate::http::body::document::{self, with_sized_error};
use crate::http::budgets::{Budgets, principal_bytes};
use crate::http::buffered;
use crate::http::metrics::RequestMetrics;
pub use crate::http::peer::Peer;
use crate::http::server::Handler;
use crate::request::service::Service;
use crate::web::website_host::WebsiteHost;

/// The most connections to a front end.
pub const CONNECTIONS_MAX: usize = 256;

pub trait Frontend: Send + Sync + 'static {
    fn handle(self: Arc<Self>, request: Request<Body>, client: Client) -> BoxFuture<'static, Response<Body>>;
}

/// The client of one request to a front end.
#[derive(Debug)]
pub struct Client {
    /// Its address, taking trusted proxies into account.
    pub peer: Peer,
    has_tls: bool,
    service: Arc<Service>,
    transfer: Arc<Transfer>,
    /// The bytes of internal responses for which no memory has been reserved yet. `None` if the front end reserves it.
    unreserved: Option<AtomicU64>,
}

/// Writes the body of [`Client::stream`].
#[derive(Debug)]
pub struct BodySender(mpsc::Sender<Bytes>);

impl BodySender {
    /// Returns when the connection has taken the frame.
    pub async fn send(&mut self, frame: Bytes) {
        self.0.send(frame).await.expect("the producer is dropped with the body");
    }
}

impl Client {
    /// Serves a request as if the client had sent it to the S3 endpoint, and reads the response. The request's body is in memory,
    /// or is that of the client's own request.
    pub async fn call(&self, request: Request<Body>, bytes_max: u64) -> Result<Response<Bytes>, BodyError> {
        let is_read = request.method() == Method::GET;
        // Give the subrequest its own transfer, so that its log record counts only its own bytes. That is impossible if its body
        // is streamed from the client, whose progress belongs to the client's transfer.
        let is_in_memory = request.body().bytes().is_some();
        let transfer = if is_in_memory { Arc::new(self.transfer.subrequest()) } else { Arc::clone(&self.transfer) };
        let (head, body) = self.respond(request, Arc::clone(&transfer)).await.into_parts();
        let body = read_response(body, transfer, bytes_max).await?;
        if is_read {
            self.retain(body.len() as u64)?;
        }
        Ok(Response::from_parts(head, body))
    }

    /// Reserves memory for the response to an internal request until the front end's page has been sent, because a page can be
    /// built from any number of them. Fails instead of waiting, because the request may already hold memory of this budget.
    fn retain(&self, bytes: u64) -> Result<(), BodyError> {
        let Some(unreserved) = &self.unreserved else { return Ok(()) };
        if unreserved.fetch_add(bytes, Ordering::Relaxed) + bytes > buffered::UNRESERVED_BYTES_MAX {
            let bytes = unreserved.swap(0, Ordering::Relaxed);
            self.transfer.hold(self.try_reserve(bytes).ok_or(BodyError::OutOfMemory)?);
        }
        Ok(())
    }

    /// Like [`Self::call`], for a response whose body is passed on to the client.
    pub async fn forward(&self, request: Request<Body>) -> Response<Body> {
        self.respond(request, Arc::clone(&self.transfer)).await
    }

    /// Like [`Self::call`], for a response whose body the front end reads frame by frame.
    pub async fn open(&self, request: Request<Body>) -> Response<Body> {
        let transfer = Arc::new(self.transfer.subrequest());
        self.respond(request, Arc::clone(&transfer)).await.map(|body| {
            let counted = body.inspect_ok(move |data| transfer.advance(data.len()));
            Body::http_body_unsync(StreamBody::new(counted.map_ok(Frame::data)))
        })
    }

    /// A client for the producer of a [stream](Self::stream). It keeps no memory reserved for the responses that it returns, so
    /// the producer must reserve what it keeps.
    pub fn detach(&self) -> Self {
        Self { service: Arc::clone(&self.service), transfer: Arc::clone(&self.transfer), unreserved: None, ..*self }
    }

    /// A response body that is produced while the client reads it, on behalf of this request. An error aborts the response.
    pub fn stream<F, E>(&self, produce: impl FnOnce(BodySender) -> F) -> Body
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: core::error::Error + Send + Sync + 'static,
    {
        let (sender, frames) = mpsc::channel(0);
        let producer = transfer::scope(Arc::clone(&self.transfer)).run(produce(BodySender(sender)));
        let failure = producer.map(|result| stream::iter(result.err().map(Err))).flatten_stream();
        let frames = stream::select(frames.map(Ok::<Bytes, E>), failure).map_ok(Frame::data);
        Body::http_body_unsync(StreamBody::new(frames.boxed()))
    }

    /// Reserves memory for the state of this request, without waiting.
    pub fn try_reserve(&self, bytes: u64) -> Option<Reservation> {
        self.service.budgets.request.try_reserve(bytes)
    }

    /// Like [`Self::try_reserve`], but only while half of the budget stays free.
    pub fn try_reserve_optional(&self, bytes: u64) -> Option<Reservation> {
        self.service.budgets.request.try_reserve_optional(bytes)
    }

    /// Waits for memory for the metadata of Iceberg tables. The request must not already hold any.
    pub async fn reserve_for_tables(&self, bytes: u64) -> Result<Reservation, BodyError> {
        let reservation = self.service.budgets.tables.reserve(bytes).await.map_err(|_| BodyError::OutOfMemory)?;
        transfer::take_turn().await;
        Ok(reservation)
    }

    async fn respond(&self, mut request: Request<Body>, transfer: Arc<Transfer>) -> Response<Body> {
        request.extensions_mut().insert(self.peer);
        self.service.respond_to(request.map(with_sized_error), transfer).await
    }

    /// Reads the body of the client's request, subject to the listener's timeouts and the memory budgets.
    pub async fn read(&self, body: Body, bytes_max: u64) -> Result<Bytes, BodyError> {
        let form = document::read_form(body, &self.transfer, &self.service.budgets, bytes_max).await?;
        // Take a turn, because handling a form can cost as much as a listing, and a client can submit many at once.
        transfer::take_turn().await;
        Ok(form)
    }

    /// Charges the request to the share of a principal that has logged in. Called before the body is read.
    pub fn admit(&self, principal: &Principal) -> Result<(), BodyError> {
        transfer::set_share(principal.share());
        if let Some(bytes) = principal_bytes(principal) {
            self.transfer.hold(self.try_reserve(bytes).ok_or(BodyError::OutOfMemory)?);
        }
        Ok(())
    }

    /// Adds the condition keys of the client's connection to its principal, and records it as the author of the request.
    pub fn caller(&self, principal: Principal) -> Caller {
        principal::set(principal.access_key().unwrap_or_default(), principal.recorded_name());
        Caller { principal, context: connection_keys(&HeaderMap::new(), Some(self.peer), self.service.clock.wall()) }
    }

    /// Whether the gateway's own listeners use TLS.
    pub fn has_tls(&self) -> bool {
        self.has_tls
    }

    pub fn sso(&self) -> &Sso {
        self.service.query.api.sso()
    }

    /// The JSON status report of [`AdminApi::report_without_quorum`](crate::AdminApi::report_without_quorum). `None` means that
    /// there is a quorum, and that the local rows are now up to date. This method checks no permission.
    pub async fn report_without_quorum(&self) -> Option<Bytes> {
        self.service.diagnostics.api.report_without_quorum().await
    }
}

/// Connects a listener to a front end.
pub(crate) struct FrontendHandler {
    frontend: Arc<dyn Frontend>,
    service: Arc<Service>,
    /// Separate metrics that are never exported, so that this listener does not overwrite the S3 listener's gauges.
    metrics: RequestMetrics,
}

impl FrontendHandler {
    pub fn new(frontend: Arc<dyn Frontend>, service: Arc<Service>) -> Self {
        Self { frontend, service, metrics: RequestMetrics::default() }
    }
}

fn failure(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = Response::new(Body::from(text.to_owned()));
    *response.status_mut() = status;
    response
}

impl Handler for FrontendHandler {
    fn handle(&self, request: Request<Incoming>, transfer: Arc<Transfer>) -> BoxFuture<'_, Response<Body>> {
        let (mut head, body) = request.into_parts();
        // Browsers share cookies between the ports of a host, so the pages of a website must never share a host with a login.
        let refusal = match WebsiteHost::of_request(&self.service.web, &head.headers, &head.uri) {
            Ok(None) => None,
            Ok(Some(_)) => Some(failure(StatusCode::FORBIDDEN, "this host name belongs to a website; use another one")),
            Err(error) => Some(failure(StatusCode::SERVICE_UNAVAILABLE, &format!("cannot read metadata: {error}"))),
        };
        if let Some(response) = refusal {
            return Box::pin(std::future::ready(response));
        }
        let peer: Peer = head.extensions.remove().expect("the server records the peer of every request");
        let (has_tls, peer) = (peer.secure, peer.behind(&self.service.trusted_proxies, &head.headers));
        let client = Client {
            peer,
            has_tls,
            service: Arc::clone(&self.service),
            transfer: Arc::clone(&transfer),
            unreserved: Some(AtomicU64::new(0)),
        };
        let handled = Arc::clone(&self.frontend).handle(Request::from_parts(head, body.into()), client);
        let responding = async move {
            transfer::wait_if_throttled().await;
            // The panic hook has logged the message.
            let Ok(response) = AssertUnwindSafe(handled).catch_unwind().await else {
                self.service.request_metrics.limits.panics.inc();
                return failure(StatusCode::INTERNAL_SERVER_ERROR, "internal error; see the server's log");
            };
            // A large page counts against its caller's memory until it is sent, and is replaced by an error if there is none.
            // That cannot hide a completed change, because the response to a change is too small to need a reservation.
            buffered::account(response, &Arc::default(), &self.service.budgets.reply, None).unwrap_or_else(|_| {
                failure(StatusCode::SERVICE_UNAVAILABLE, "too many responses are in progress; try again")
            })
        };
        Box::pin(
            RequestScope { source: Some(peer.address.to_canonical()), ..transfer::scope(transfer) }.run(responding),
        )
    }

    fn metrics(&self) -> &RequestMetrics {
        &self.metrics
    }

    /// `None`, because requests use the gateway's budgets, and the gateway's own watchdog reclaims that memory.
    fn budgets(&self) -> Option<&Budgets> {
        None
    }
}
