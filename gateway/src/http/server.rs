//! The HTTP server: accepts connections, enforces their limits, and shuts them down.
//!
//! The listener always accepts. At the limit, [`Slots`] decides which connection is evicted. One watchdog per listener
//! enforces all timeouts and reclaims memory, so that requests need no timers. See `docs/reference/limits.md`.

mod connection;
mod linger;
mod metered;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::admission::{Slot, Slots};
use cairn_objects::throttle::Throttle;
use cairn_objects::transfer::{StreamOccupant, Transfer};
use futures::future::{AbortHandle, Abortable, BoxFuture};
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::connection::{Connection, StreamExecutor};
use self::linger::{LingeringStream, UnreadBody};
use self::metered::Metered;
use crate::http::budgets::Budgets;
use crate::http::metrics::{RequestMetrics, Resource};
use crate::http::peer::Peer;
use crate::http::response_batching::ResponseBatcher;
use crate::http::tls::{self, Tls};

/// How often the watchdog runs. It counts rounds and not time, so a stall of the server is not held against clients.
const WATCHDOG_INTERVAL: Duration = Duration::from_millis(250);

/// The rounds that the watchdog skips while there is no connection. Requests from the console use the budgets without one.
const IDLE_ROUNDS_MAX: u32 = 20;

/// The maximum number of request headers. S3 allows 2 KiB of metadata, which may be hundreds of short pairs.
const HEADERS_MAX: usize = 512;

/// How much a connection receives ahead of its requests. This memory is in no budget, so few connections get large buffers.
#[derive(Debug, Clone, Copy)]
struct ReceiveBuffers {
    /// The size of one HTTP/1 read, which also limits a request head. An upload that waits for memory holds up to three.
    read_bytes: usize,
    /// The HTTP/2 window. It is fixed, because a client can drive an adaptive one to 16 MiB.
    window_bytes: u32,
}

const LARGE_BUFFERS: ReceiveBuffers = ReceiveBuffers { read_bytes: 256 * 1024, window_bytes: 1024 * 1024 };
const SMALL_BUFFERS: ReceiveBuffers = ReceiveBuffers { read_bytes: 64 * 1024, window_bytes: 128 * 1024 };

/// `TCP_NOTSENT_LOWAT`. Without it, the kernel buffers megabytes for each slow client, outside every memory budget, and
/// the data has left the CPU caches by the time it is sent.
const UNSENT_BYTES_MAX: u32 = 128 * 1024;

/// The maximum size of an HTTP/2 request head.
const HEADER_BYTES_MAX: u32 = 64 * 1024;

/// The maximum number of concurrent streams on one HTTP/2 connection.
const STREAMS_MAX: u32 = 128;

/// How long open connections may send one more request after the listener has closed. A busy client then gets
/// `Connection: close` with a response, and its next request does not race with the closing of an idle connection.
const LAST_REQUEST_TIMEOUT: Duration = Duration::from_millis(100);

/// How long to wait after `accept` has failed.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The length of the kernel's accept queue. With the default of 128, a burst of connections makes other clients retransmit.
const BACKLOG: i32 = 4096;

/// The most evicted connections that may not have closed yet.
const CLOSING_MAX: usize = 64;

/// The configurable bounds of a listener; see [`GatewayConfig`](crate::GatewayConfig).
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The most connections, and the most HTTP/2 streams beyond the first of each connection.
    pub connections_max: usize,
    /// How many connections get large receive buffers.
    pub large_connections_max: usize,
    /// How long a connection may have no request in progress.
    pub idle_timeout: Duration,
    /// How far a body may lag behind the minimum rate.
    pub transfer_timeout: Duration,
    /// How long running requests may take to finish at shutdown.
    pub shutdown_grace: Duration,
    pub http2: bool,
}

pub trait Handler: Send + Sync + 'static {
    fn handle(&self, request: Request<Incoming>, transfer: Arc<Transfer>) -> BoxFuture<'_, s3s::HttpResponse>;
    /// The metrics to which the server reports connections, evictions and timeouts.
    fn metrics(&self) -> &RequestMetrics;
    /// The budgets from which the watchdog reclaims memory.
    fn budgets(&self) -> Option<&Budgets>;
}

/// What the connections of one listener share.
struct Server {
    service: Arc<dyn Handler>,
    tls: Option<Arc<Tls>>,
    limits: Limits,
    large_connections: Semaphore,
    batcher: ResponseBatcher,
    throttle: Arc<Throttle>,
    connections: Slots<Connection>,
    streams: Slots<StreamOccupant>,
    connected: Notify,
    stopping: CancellationToken,
}

/// Serves connections until `shutdown` completes, then lets running requests finish within the grace period. Returns
/// the number of connections that were aborted.
pub fn serve(
    listener: TcpListener,
    (service, tls): (Arc<dyn Handler>, Option<Arc<Tls>>),
    shutdown: BoxFuture<'static, ()>,
    limits: Limits,
) -> BoxFuture<'static, usize> {
    let (connections, streams) = (Slots::new(limits.connections_max), Slots::new(limits.connections_max));
    let server = Arc::new(Server {
        service,
        tls,
        limits,
        large_connections: Semaphore::new(limits.large_connections_max),
        batcher: ResponseBatcher::default(),
        throttle: Arc::default(),
        connections,
        streams,
        connected: Notify::new(),
        stopping: CancellationToken::new(),
    });
    Box::pin(async move {
        let renewal = async {
            match server.tls.clone() {
                Some(tls) => tls.reload_periodically().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            never = server.watchdog() => match never {},
            () = renewal => unreachable!("the certificate reload loop never ends"),
            aborted = accept_all(listener, &server, shutdown) => aborted,
        }
    })
}

impl Server {
    async fn watchdog(&self) -> Infallible {
        let metrics = &self.service.metrics().limits;
        let budgets: Vec<_> = self.service.budgets().into_iter().flat_map(Budgets::all).collect();
        loop {
            tokio::time::sleep(WATCHDOG_INTERVAL).await;
            self.throttle.tick();
            let connections = self.connections.occupants();
            connections.iter().for_each(|connection| connection.sample(WATCHDOG_INTERVAL, &self.limits, metrics));
            let evicted = budgets.iter().map(|budget| budget.reclaim(WATCHDOG_INTERVAL)).sum();
            metrics.evictions(Resource::Memory).inc_by(evicted);
            metrics.connections.set(connections.len() as i64);
            let reserved: u64 = budgets.iter().map(|budget| budget.reserved()).sum();
            metrics.reserved_bytes.set(reserved as i64);
            if connections.is_empty() && reserved == 0 {
                let started = tokio::time::Instant::now();
                tokio::time::timeout(IDLE_ROUNDS_MAX * WATCHDOG_INTERVAL, self.connected.notified())
                    .await
                    .unwrap_or_default();
                let skipped = started.elapsed().div_duration_f32(WATCHDOG_INTERVAL) as u32;
                (0..skipped.min(IDLE_ROUNDS_MAX)).for_each(|_| self.throttle.tick());
            }
        }
    }

    fn record_admission<T>(&self, slot: Option<Slot<T>>, resource: Resource) -> Option<Slot<T>> {
        let metrics = &self.service.metrics().limits;
        match &slot {
            None => _ = metrics.rejections(resource).inc(),
            Some(slot) if slot.displaced => _ = metrics.evictions(resource).inc(),
            Some(_) => {}
        }
        slot
    }

    /// Starts a task for a new connection, unless it is rejected.
    fn admit(self: &Arc<Self>, stream: TcpStream, peer: Peer, watcher: Watcher, running: &mut JoinSet<()>) {
        let (task, registration) = AbortHandle::new_pair();
        let connection = Connection::new(peer.address.into(), task, &self.throttle);
        let slot = self.connections.admit(peer.address.into(), connection.clone());
        let Some(slot) = self.record_admission(slot, Resource::Connection) else { return };
        self.connected.notify_one();
        let serving = Box::pin(Arc::clone(self).serve_connection(stream, peer, connection, watcher));
        running.spawn(async move {
            if Abortable::new(serving, registration).await.is_err() {
                tracing::debug!(peer = %peer.address, "closed a connection that timed out or was evicted");
            }
            drop(slot);
        });
    }

    async fn serve_connection(
        self: Arc<Self>,
        stream: TcpStream,
        peer: Peer,
        connection: Connection,
        watcher: Watcher,
    ) {
        let (server, batching) = (Arc::clone(&self), self.batcher.register());
        let unread_body = UnreadBody::default();
        let stream = LingeringStream::new(stream, unread_body.clone(), self.stopping.clone());
        let respond = move |request: Request<Incoming>, peer: Peer| {
            // HTTP/2 resets only the stream of a rejected request.
            let has_body = request.version() != Version::HTTP_2 && !request.body().is_end_stream();
            let unread_body = unread_body.clone();
            let (server, connection, yield_point) = (Arc::clone(&server), connection.clone(), batching.yield_point());
            async move {
                let response = server.respond(request, peer, &connection).await;
                unread_body.set(has_body && !response.status().is_success());
                yield_point.await;
                Ok::<_, Infallible>(response)
            }
        };
        let service_for = move |peer: Peer| service_fn(move |request: Request<Incoming>| respond(request, peer));
        let large = self.large_connections.try_acquire();
        let builder = builder(if large.is_ok() { LARGE_BUFFERS } else { SMALL_BUFFERS });
        let builder = if self.limits.http2 { builder } else { builder.http1_only() };
        let ended = match &self.tls {
            None => watcher.watch(builder.serve_connection(TokioIo::new(stream), service_for(peer)).into_owned()).await,
            Some(tls) => match tls.accept(stream).await {
                Ok(stream) => {
                    let service = service_for(Peer { tls_version: tls::version(&stream), ..peer });
                    watcher.watch(builder.serve_connection(TokioIo::new(stream), service).into_owned()).await
                }
                Err(error) => Err(error.into()),
            },
        };
        if let Err(error) = ended {
            // Clients disconnect all the time, so this is not a warning.
            tracing::debug!(error, "connection ended with an error");
        }
    }

    async fn respond(
        &self,
        mut request: Request<Incoming>,
        peer: Peer,
        connection: &Connection,
    ) -> Response<Metered<s3s::Body>> {
        let (transfer, concurrent) = connection.begin_request();
        // The connection's own slot covers one request at a time.
        let mut slot = None;
        if concurrent && request.version() == Version::HTTP_2 {
            slot = self.record_admission(
                self.streams.admit(peer.address.into(), StreamOccupant(Arc::clone(&transfer))),
                Resource::Stream,
            );
            if slot.is_none() {
                // No body, because sending one would wait for the client and need the slot that was just denied.
                let mut unavailable = Response::new(Metered::new(s3s::Body::empty(), transfer, None));
                *unavailable.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                return unavailable;
            }
        }
        request.extensions_mut().insert(peer);
        let response = self.service.handle(request, Arc::clone(&transfer)).await;
        connection.set_last_share(transfer.share());
        response.map(|body| Metered::new(body, transfer, slot))
    }
}

async fn accept_all(listener: TcpListener, server: &Arc<Server>, mut shutdown: BoxFuture<'static, ()>) -> usize {
    if let Err(error) = SockRef::from(&listener).listen(BACKLOG) {
        tracing::warn!(%error, "cannot increase the listen backlog");
    }
    let graceful = GracefulShutdown::new();
    let mut running = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            () = &mut shutdown => break,
            Some(ended) = running.join_next(), if !running.is_empty() => {
                // A panic in a response body, after the status was sent.
                if ended.is_err_and(|error| error.is_panic()) {
                    server.service.metrics().limits.panics.inc();
                }
            }
            // An evicted connection keeps its descriptor until its task has run.
            (stream, peer) = accept(&listener, server.tls.is_some()), if running.len() < server.limits.connections_max + CLOSING_MAX => {
                server.admit(stream, peer, graceful.watcher(), &mut running);
            }
        }
    }
    drop(listener);
    server.stopping.cancel();
    let last = tokio::time::timeout(LAST_REQUEST_TIMEOUT, join_all(&mut running)).await;
    last.unwrap_or_default();
    let finished = async {
        graceful.shutdown().await;
        join_all(&mut running).await;
    };
    if tokio::time::timeout(server.limits.shutdown_grace, finished).await.is_ok() {
        return 0;
    }
    let aborted = running.len();
    tracing::warn!(aborted, "aborted connections whose requests did not finish within the shutdown grace period");
    running.shutdown().await;
    aborted
}

async fn join_all(running: &mut JoinSet<()>) {
    while running.join_next().await.is_some() {}
}

/// hyper's `pipeline_flush` stays off. It copies every body into one buffer that keeps its peak size for the life of
/// the connection, and S3 clients do not pipeline.
fn builder(buffers: ReceiveBuffers) -> auto::Builder<StreamExecutor> {
    let mut builder = auto::Builder::new(StreamExecutor);
    // The watchdog bounds the time for a head.
    builder.http1().header_read_timeout(None).max_headers(HEADERS_MAX).max_buf_size(buffers.read_bytes);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .initial_connection_window_size(buffers.window_bytes)
        .initial_stream_window_size(buffers.window_bytes);
    builder
}

async fn accept(listener: &TcpListener, secure: bool) -> (TcpStream, Peer) {
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                // Disable Nagle's algorithm, so that the last segment of a response does not wait for an ACK.
                if let Err(error) = stream.set_nodelay(true) {
                    tracing::debug!(%error, "connection closed before it was served");
                    continue;
                }
                if let Err(error) = cairn_platform::network::limit_unsent_bytes(&stream, UNSENT_BYTES_MAX) {
                    tracing::debug!(%error, "cannot set TCP_NOTSENT_LOWAT");
                }
                return (stream, Peer::new(peer.ip(), secure));
            }
            Err(error) => {
                // Out of file descriptors, or the client reset the connection. Neither is fatal, and the pause prevents
                // a busy loop.
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            }
        }
    }
}
