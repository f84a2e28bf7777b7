//! The HTTP/1 server: accepts connections, enforces their limits, and shuts them down.
//!
//! The listener always accepts. At the limit, [`Slots`] decides which connection is evicted. One watchdog per listener
//! enforces all timeouts and reclaims memory, so that requests need no timers. See `docs/reference/limits.md`.

mod connection;
mod linger;
mod metered;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::admission::Slots;
use cairn_objects::throttle::Throttle;
use cairn_objects::transfer::Transfer;
use futures::future::{AbortHandle, Abortable, BoxFuture};
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::connection::Connection;
use self::linger::{LingeringStream, UnreadBody};
use self::metered::Metered;
use crate::http::budgets::Budgets;
use crate::http::metrics::{RequestMetrics, Resource};
use crate::http::peer::Peer;
use crate::http::response_batching::ResponseBatcher;
use crate::http::tls::{self, Tls};

/// How often the watchdog runs. Timeouts count its rounds instead of elapsed time, so that a pause of the server does not make
/// clients time out.
const WATCHDOG_INTERVAL: Duration = Duration::from_millis(250);

/// The most rounds that the watchdog skips while this listener has no connection. It cannot stop entirely, because requests from
/// the console use the same budgets.
const IDLE_ROUNDS_MAX: u32 = 20;

/// The maximum number of request headers. S3 allows 2 KiB of metadata, which may be hundreds of short pairs.
const HEADERS_MAX: usize = 512;

/// The size of one socket read, which also limits a request head. An upload that waits for memory holds up to three such buffers,
/// which no memory budget covers, so only a few connections get the large size.
const LARGE_READ_BYTES: usize = 256 * 1024;
const SMALL_READ_BYTES: usize = 64 * 1024;

/// `TCP_NOTSENT_LOWAT`. Without it, the kernel buffers megabytes for each slow client, outside every memory budget, and
/// the data has left the CPU caches by the time it is sent.
const UNSENT_BYTES_MAX: u32 = 128 * 1024;

/// How long open connections may still send a request after the listener has closed. A busy client then gets `Connection: close`
/// with its next response, instead of having the connection closed just as it sends a request.
const LAST_REQUEST_TIMEOUT: Duration = Duration::from_millis(100);

/// How long to wait after `accept` has failed.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The length of the kernel's accept queue. With the default of 128, a burst of connections makes other clients retransmit.
const BACKLOG: i32 = 4096;

/// Accepting pauses while this many evicted connections have not closed yet.
const CLOSING_MAX: usize = 64;

/// The configurable bounds of a listener; see [`GatewayConfig`](crate::GatewayConfig).
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub connections_max: usize,
    /// How many connections get large receive buffers.
    pub large_connections_max: usize,
    /// How long a connection may have no request in progress.
    pub idle_timeout: Duration,
    /// How far a body may lag behind the minimum rate.
    pub transfer_timeout: Duration,
    /// How long running requests may take to finish at shutdown.
    pub shutdown_grace: Duration,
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
    let server = Arc::new(Server {
        service,
        tls,
        limits,
        large_connections: Semaphore::new(limits.large_connections_max),
        batcher: ResponseBatcher::default(),
        throttle: Arc::default(),
        connections: Slots::new(limits.connections_max),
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

    /// Starts a task for a new connection, unless it is rejected.
    fn admit(self: &Arc<Self>, stream: TcpStream, peer: Peer, watcher: Watcher, running: &mut JoinSet<()>) {
        let (task, registration) = AbortHandle::new_pair();
        let connection = Connection::new(peer.address.into(), task, &self.throttle);
        let metrics = &self.service.metrics().limits;
        let Some(slot) = self.connections.admit(peer.address.into(), connection.clone()) else {
            metrics.rejections(Resource::Connection).inc();
            return;
        };
        if slot.displaced {
            metrics.evictions(Resource::Connection).inc();
        }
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
            let has_body = !request.body().is_end_stream();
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
        let builder = builder(if large.is_ok() { LARGE_READ_BYTES } else { SMALL_READ_BYTES });
        let ended = match &self.tls {
            None => watcher.watch(builder.serve_connection(TokioIo::new(stream), service_for(peer))).await,
            Some(tls) => match tls.accept(stream).await {
                Ok(stream) => {
                    let service = service_for(Peer { tls_version: tls::version(&stream), ..peer });
                    watcher.watch(builder.serve_connection(TokioIo::new(stream), service)).await
                }
                Err(error) => return tracing::debug!(%error, "the TLS handshake failed"),
            },
        };
        if let Err(error) = ended {
            // Clients disconnect all the time, so this is not a warning.
            tracing::debug!(?error, "connection ended with an error");
        }
    }

    async fn respond(
        &self,
        mut request: Request<Incoming>,
        peer: Peer,
        connection: &Connection,
    ) -> Response<Metered<s3s::Body>> {
        let transfer = connection.begin_request();
        request.extensions_mut().insert(peer);
        let response = self.service.handle(request, Arc::clone(&transfer)).await;
        connection.set_last_share(transfer.share());
        response.map(|body| Metered::new(body, transfer))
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
                // Count a panic in a response body. It happens after the status was sent, so the handler cannot catch it.
                if ended.is_err_and(|error| error.is_panic()) {
                    server.service.metrics().limits.panics.inc();
                }
            }
            // Pause accepting while too many evicted connections are closing: each keeps its descriptor until its task runs.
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
fn builder(read_bytes: usize) -> http1::Builder {
    let mut builder = http1::Builder::new();
    // Disable hyper's timeout for the request head, because the watchdog enforces it.
    builder.header_read_timeout(None).max_headers(HEADERS_MAX).max_buf_size(read_bytes);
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
